//! `dohle user create|set-password|delete|list`.
//!
//! A password is never an argument, where other users of the machine could see it. It is not sent to the cluster
//! either: this command derives the SCRAM credentials from it.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

use super::dry_run::DryRun;
use super::listing::print_stream;
use super::render;
use super::target::AdminClient;
use crate::base::World;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::config::parse_properties;
use crate::grpc::admin::users_client::UsersClient;
use crate::grpc::admin::{DeleteUserRequest, ListUsersRequest, ScramKeys, User, UserCredentials};
use crate::host;
use crate::metadata::security::ADMIN_USER;
use crate::metadata::users::{ScramCredential, ScramMechanism};
use crate::security::scram::{self, DEFAULT_ITERATIONS};
use crate::security::secret::generate_password;

#[derive(Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user who can log in with SCRAM-SHA-256 or SCRAM-SHA-512
    #[command(after_help = "Examples:
  dohle user create alice                                      # Generate a password and print it once
  dohle user create bob --client-properties bob.properties     # Write the password to a file for Kafka's clients
  dohle user create dave --format librdkafka                   # Print the settings for kcat and other such clients
  dohle user create carol --password-stdin < carol.txt")]
    Create(PasswordArgs),
    /// Replace a user's password
    #[command(after_help = "Examples:\n  dohle user set-password alice --client-properties alice.properties")]
    SetPassword {
        #[command(flatten)]
        args: PasswordArgs,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// Delete a user's credentials; the user's ACLs and quotas remain
    #[command(after_help = "Examples:\n  dohle user delete alice")]
    Delete {
        /// Name of the user
        #[arg(value_parser = parse_user_name)]
        name: String,
        #[command(flatten)]
        dry_run: DryRun,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// List users
    #[command(after_help = "Examples:\n  dohle user list")]
    List,
}

#[derive(Args)]
pub(crate) struct PasswordArgs {
    /// Name of the user
    #[arg(value_parser = parse_user_name)]
    name: String,
    /// Read the password from the first line of standard input, instead of generating one
    #[arg(long)]
    password_stdin: bool,
    /// Write the user's settings for Kafka's clients and tools to this file, instead of printing the password
    #[arg(long, value_name = "FILE")]
    client_properties: Option<PathBuf>,
    /// Print the user's settings in this format, or write them to the file in it [default for a file: java]
    #[arg(long, value_enum)]
    format: Option<ClientFormat>,
    #[command(flatten)]
    dry_run: DryRun,
}

/// The family of clients for which settings are written.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq)]
enum ClientFormat {
    /// For Kafka's Java clients and tools, and for --command-config
    Java,
    /// For kcat, and for Confluent's clients for Python, Go, .NET and JavaScript
    Librdkafka,
}

/// The name of the CA's certificate in a node's data directory.
const CA_FILE: &str = "ca.pem";

/// The output of `create` and `set-password`.
#[derive(Serialize, Default)]
struct PasswordReport<'a> {
    name: &'a str,
    /// The password, unless the operator has supplied it or it is in a file.
    password: Option<&'a str>,
    client_properties: Option<String>,
    /// The file with the CA's certificate, to which a `client_properties` file for librdkafka refers.
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_file: Option<String>,
    /// The settings, if they were requested and are not in a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<String>,
}

/// Accepts a user name with or without Kafka's `User:` prefix, and returns it without.
pub(super) fn parse_user_name(text: &str) -> Result<String, &'static str> {
    match text.strip_prefix("User:").unwrap_or(text) {
        "" => Err("the user name is empty"),
        name => Ok(name.to_owned()),
    }
}

pub(super) async fn run(
    command: UserCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = UsersClient::new(admin.channel());
    let (args, is_new) = match command {
        UserCommand::List => {
            print_stream(client.list(ListUsersRequest {}), format_users, admin, output, console).await?;
            return Ok(String::new());
        }
        UserCommand::Delete { name, dry_run, yes } => {
            let validate_only = dry_run.is_set();
            console.confirm(&format!("Delete the credentials of user {}?", printable(&name)), yes || validate_only)?;
            let user = admin.call(client.delete(DeleteUserRequest { name, validate_only })).await?;
            let verb = if validate_only { "would delete" } else { "deleted" };
            return Ok(render(&user, output, |user| format!("{verb} user {}\n", printable(&user.name))));
        }
        UserCommand::Create(args) => (args, true),
        UserCommand::SetPassword { args, yes } => {
            let question =
                format!("Replace the password of user {}? The old one stops working.", printable(&args.name));
            console.confirm(&question, yes || args.dry_run.is_set())?;
            (args, false)
        }
    };
    let validate_only = args.dry_run.is_set();
    if let Some(path) = &args.client_properties {
        check_destination(world, path, &args.name, is_new)?;
    }
    let password = if args.password_stdin { read_password()? } else { generate_password(&*world.entropy) };
    if args.format == Some(ClientFormat::Librdkafka) {
        check_unescaped_value("user name", &args.name)?;
        check_unescaped_value("password", &password)?;
    }
    let [sha256, sha512] = [ScramMechanism::Sha256, ScramMechanism::Sha512].map(|it| derive(it, &password, world));
    let credentials =
        UserCredentials { name: args.name.clone(), sha256: Some(sha256), sha512: Some(sha512), validate_only };
    let (user, action) = if is_new {
        (admin.call(client.create(credentials)).await?, "created")
    } else {
        (admin.call(client.set_password(credentials)).await?, "changed the password of")
    };
    if validate_only {
        let action = if is_new { "create" } else { "change the password of" };
        let report = PasswordReport { name: &user.name, ..PasswordReport::default() };
        return Ok(render(&report, output, |_| format!("would {action} user {}\n", printable(&user.name))));
    }
    if user.name == ADMIN_USER {
        console.eprintln("note: put the new password in the client.properties file of each node's data directory");
    }
    let done = format!("{action} user {}", printable(&user.name));
    let ca_certificate = user.ca_certificate.as_deref();
    let mut report = PasswordReport { name: &user.name, ..PasswordReport::default() };
    if let Some(path) = &args.client_properties {
        let format = args.format.unwrap_or(ClientFormat::Java);
        let written = write_settings(world, path, format, (&user.name, &password), ca_certificate);
        report.ca_file = written.map_err(|error| {
            let hint = "run `dohle user set-password` with another file";
            let message = format!("{done}, but failed to write {}: {error}", path.display());
            CliError::failed(message).with_hint(hint)
        })?;
        report.client_properties = Some(path.display().to_string());
    } else {
        report.password = (!args.password_stdin).then_some(password.as_str());
        report.settings = args.format.map(|format| match format {
            ClientFormat::Java => client_properties(&user.name, &password, ca_certificate),
            ClientFormat::Librdkafka => librdkafka_properties(&user.name, &password, ca_certificate.map(|_| CA_FILE)),
        });
    }

    // Standard output has only the settings, so that it can be redirected to a file.
    if report.settings.is_some() && output == Output::Table {
        console.eprintln(&done);
        if args.format == Some(ClientFormat::Librdkafka) && ca_certificate.is_some() {
            console.eprintln(&format!("note: copy {CA_FILE} from a node's data directory to the client"));
        }
    }
    let has_settings = report.settings.is_some() || report.client_properties.is_some();
    if has_settings && ca_certificate.is_none() && output == Output::Table {
        console.eprintln(&format_missing_ca(args.format));
    }
    Ok(render(&report, output, |report| format_report(&done, report)))
}

fn format_missing_ca(format: Option<ClientFormat>) -> String {
    let remedy = match format {
        Some(ClientFormat::Librdkafka) => "set ssl.ca.location",
        Some(ClientFormat::Java) | None => "add ssl.truststore.type=PEM, and set ssl.truststore.location",
    };
    format!("note: the cluster has no CA yet; once it is secured, {remedy} to a copy of {CA_FILE}")
}

/// Fails if the settings cannot be written to `path`, or would replace something other than the user's old password.
/// A file may have the only copy of a password, because the cluster stores none.
fn check_destination(world: &World, path: &Path, name: &str, is_new_user: bool) -> Result<(), CliError> {
    let file = path.display();
    let hint = "choose another file with --client-properties";
    let unusable = |error: std::io::Error| CliError::failed(format!("cannot write {file}: {error}")).with_hint(hint);
    host::check_creatable(path).map_err(unusable)?;
    let contents = world.disk.read(path).map_err(unusable)?.unwrap_or_default();
    if contents.is_empty() || (!is_new_user && has_login_of(&String::from_utf8_lossy(&contents), name)) {
        return Ok(());
    }
    let message = if is_new_user {
        format!("{file} already exists")
    } else {
        format!("{file} already exists, and does not have the settings of user {}", printable(name))
    };
    Err(CliError::refused(message).with_hint(format!("{hint}, or delete this one")))
}

/// Returns whether `settings`, in either format, log in as the user `name`.
fn has_login_of(settings: &str, name: &str) -> bool {
    if settings.lines().any(|line| line.strip_prefix("sasl.username=") == Some(name)) {
        return true;
    }
    let option = format!(" username=\"{}\"", escape_jaas_value(name));
    let properties = parse_properties(settings).unwrap_or_default();
    properties.get("sasl.jaas.config").is_some_and(|jaas| jaas.contains(&option))
}

fn format_report(done: &str, report: &PasswordReport<'_>) -> String {
    match report {
        PasswordReport { settings: Some(settings), .. } => settings.clone(),
        PasswordReport { password: Some(password), .. } => format!("{done}\npassword (shown only once): {password}\n"),
        PasswordReport { client_properties, ca_file, .. } => {
            let files = client_properties.iter().chain(ca_file);
            let lines: String = files.map(|path| format!("wrote {path}\n")).collect();
            format!("{done}\n{lines}")
        }
    }
}

/// Writes a user's settings to `path`. Returns the path of the CA's certificate, if that needs a file of its own.
fn write_settings(
    world: &World,
    path: &Path,
    format: ClientFormat,
    (name, password): (&str, &str),
    ca_certificate: Option<&str>,
) -> std::io::Result<Option<String>> {
    let path = host::absolute(path);
    let mut ca_file = None;
    let text = match format {
        ClientFormat::Java => client_properties(name, password, ca_certificate),
        ClientFormat::Librdkafka => {
            // A value in kcat's file cannot have several lines, as a certificate does.
            if let Some(pem) = ca_certificate {
                let ca_path = format!("{}.{CA_FILE}", path.display());
                world.disk.replace(Path::new(&ca_path), pem.as_bytes())?;
                ca_file = Some(ca_path);
            }
            librdkafka_properties(name, password, ca_file.as_deref())
        }
    };
    world.disk.replace_private(&path, text.as_bytes())?;
    Ok(ca_file)
}

/// Fails if `value` would not survive in a file for librdkafka's clients, which has no escape sequences.
fn check_unescaped_value(what: &str, value: &str) -> Result<(), CliError> {
    if value.contains(char::is_control) || value.trim() != value {
        let message = format!("librdkafka's format cannot hold a {what} with control characters or outer spaces");
        return Err(CliError::usage(message).with_hint(format!("choose another {what}, or pass --format java")));
    }
    Ok(())
}

/// Returns the settings with which librdkafka's clients log in, as `kcat -F` reads them.
fn librdkafka_properties(name: &str, password: &str, ca_file: Option<&str>) -> String {
    let mut settings = vec![
        ("security.protocol", "SASL_SSL"),
        ("sasl.mechanism", "SCRAM-SHA-512"),
        ("sasl.username", name),
        ("sasl.password", password),
    ];
    settings.extend(ca_file.map(|path| ("ssl.ca.location", path)));
    settings.into_iter().map(|(key, value)| format!("{key}={value}\n")).collect()
}

fn read_password() -> Result<String, CliError> {
    let line = host::read_stdin_line().ok().and_then(|text| text.lines().next().map(str::to_owned));
    let message = "standard input has no password";
    let hint = "pipe one in, or omit --password-stdin to generate one";
    line.filter(|line| !line.is_empty()).ok_or_else(|| CliError::usage(message).with_hint(hint))
}

/// Derives the keys for a password with a new salt.
pub(super) fn derive(mechanism: ScramMechanism, password: &str, world: &World) -> ScramKeys {
    let mut random = [0; 32];
    world.entropy.fill(&mut random);
    derive_with_salt(mechanism, password, &scram::new_salt(random), DEFAULT_ITERATIONS)
}

pub(super) fn derive_with_salt(mechanism: ScramMechanism, password: &str, salt: &[u8], iterations: u32) -> ScramKeys {
    let salted = scram::salt_password(mechanism, password, salt, iterations);
    let ScramCredential { salt, iterations, stored_key, server_key } =
        scram::credential(mechanism, &salted, salt, iterations);
    ScramKeys { salt: salt.into(), iterations, stored_key: stored_key.into(), server_key: server_key.into() }
}

/// Returns the settings with which Kafka's Java clients log in.
fn client_properties(name: &str, password: &str, ca_certificate: Option<&str>) -> String {
    let [name, password] = [name, password].map(escape_jaas_value);
    let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
    let jaas = format!("{module} required username=\"{name}\" password=\"{password}\";");
    let mut settings =
        vec![("security.protocol", "SASL_SSL"), ("sasl.mechanism", "SCRAM-SHA-512"), ("sasl.jaas.config", &jaas)];
    if let Some(pem) = ca_certificate {
        settings.extend([("ssl.truststore.type", "PEM"), ("ssl.truststore.certificates", pem.trim_end())]);
    }
    settings.into_iter().map(|(key, value)| format!("{key}={}\n", escape_property(value))).collect()
}

fn escape_jaas_value(text: &str) -> String {
    text.replace('\\', r"\\").replace('"', "\\\"")
}

/// Escapes a value of a Java properties file. Java does not read such files as UTF-8.
fn escape_property(value: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(b'\\') => r"\\".to_owned(),
        Ok(b'\n') => r"\n".to_owned(),
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    value.encode_utf16().map(escape).collect()
}

fn format_users(users: &[User]) -> TextTable {
    let mut table = TextTable::new(["NAME", "MECHANISMS"]);
    for user in users {
        table.push([printable(&user.name), user.mechanisms.join(",")]);
    }
    table
}
