//! `dohle user create|set-password|delete|list`.
//!
//! A password is never an argument, where other users of the machine could see it. It is not sent to the cluster
//! either: this command derives the SCRAM credentials from it.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;

use super::dry_run::DryRun;
use super::listing::print_stream;
use super::render;
use super::target::AdminClient;
use crate::base::World;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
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
    #[command(flatten)]
    dry_run: DryRun,
}

/// The output of `create` and `set-password`.
#[derive(Serialize)]
struct PasswordReport<'a> {
    name: &'a str,
    /// The password, unless the operator has supplied it or it is in a file.
    password: Option<&'a str>,
    client_properties: Option<String>,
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
    let password = if args.password_stdin { read_password()? } else { generate_password(&*world.entropy) };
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
        let report = PasswordReport { name: &user.name, password: None, client_properties: None };
        return Ok(render(&report, output, |_| format!("would {action} user {}\n", printable(&user.name))));
    }
    if user.name == ADMIN_USER {
        console.eprintln("note: put the new password in the client.properties file of each node's data directory");
    }
    let done = format!("{action} user {}", printable(&user.name));
    if let Some(path) = &args.client_properties {
        let text = client_properties(&user.name, &password, user.ca_certificate.as_deref());
        world.disk.replace_private(&host::absolute(path), text.as_bytes()).map_err(|error| {
            let hint = "run `dohle user set-password` with another file";
            let message = format!("{done}, but failed to write {}: {error}", path.display());
            CliError::failed(message).with_hint(hint)
        })?;
    }
    let client_properties = args.client_properties.map(|path| path.display().to_string());
    let password = Some(password.as_str()).filter(|_| !args.password_stdin && client_properties.is_none());
    Ok(render(&PasswordReport { name: &user.name, password, client_properties }, output, |report| match report {
        PasswordReport { password: Some(password), .. } => format!("{done}\npassword (shown only once): {password}\n"),
        PasswordReport { client_properties: Some(path), .. } => format!("{done}\nwrote {path}\n"),
        _ => format!("{done}\n"),
    }))
}

fn read_password() -> Result<String, CliError> {
    let line = host::read_stdin_line().ok().and_then(|text| text.lines().next().map(str::to_owned));
    let message = "standard input has no password";
    let hint = "pipe one in, or omit --password-stdin to generate one";
    line.filter(|line| !line.is_empty()).ok_or_else(|| CliError::usage(message).with_hint(hint))
}

fn derive(mechanism: ScramMechanism, password: &str, world: &World) -> ScramKeys {
    let mut random = [0; 32];
    world.entropy.fill(&mut random);
    let salt = scram::new_salt(random);
    let salted = scram::salt_password(mechanism, password, &salt, DEFAULT_ITERATIONS);
    let ScramCredential { salt, iterations, stored_key, server_key } =
        scram::credential(mechanism, &salted, &salt, DEFAULT_ITERATIONS);
    ScramKeys { salt: salt.into(), iterations, stored_key: stored_key.into(), server_key: server_key.into() }
}

/// Returns the settings with which Kafka's Java clients log in.
fn client_properties(name: &str, password: &str, ca_certificate: Option<&str>) -> String {
    let [name, password] = [name, password].map(|text| text.replace('\\', r"\\").replace('"', "\\\""));
    let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
    let jaas = format!("{module} required username=\"{name}\" password=\"{password}\";");
    let mut settings =
        vec![("security.protocol", "SASL_SSL"), ("sasl.mechanism", "SCRAM-SHA-512"), ("sasl.jaas.config", &jaas)];
    if let Some(pem) = ca_certificate {
        settings.extend([("ssl.truststore.type", "PEM"), ("ssl.truststore.certificates", pem.trim_end())]);
    }
    settings.into_iter().map(|(key, value)| format!("{key}={}\n", escape_property(value))).collect()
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
