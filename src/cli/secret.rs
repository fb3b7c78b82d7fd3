//! `dohle secret`, which creates, shows and changes a secret file. These commands work without a running node.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;

use crate::base::World;
use crate::cli_core::console::{Console, Exit, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::host;
use crate::security::secret::{ClusterSecret, MAX_PEER_SECRETS, PeerSecret};
use crate::tls::authority::{generate_secret, parse_secret};

#[derive(Args)]
pub(super) struct SecretArgs {
    #[command(subcommand)]
    command: SecretCommand,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    output: Output,
}

#[derive(Subcommand)]
enum SecretCommand {
    /// Create a secret file for a cluster
    Create {
        #[command(flatten)]
        file: FileArg,
        /// Succeed without a change if the file already exists and is valid
        #[arg(long)]
        if_not_exists: bool,
        /// Run the checks and show what would happen, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Show the fingerprints of the peer secrets in a file
    Show(FileArg),
    /// Add a new peer secret to a file, and keep the old one valid
    Rotate {
        #[command(flatten)]
        file: FileArg,
        /// Also replace the certificate authority; clients must trust the new one before nodes get the file
        #[arg(long)]
        new_ca: bool,
        /// Run the checks and show what would happen, without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Skip the confirmation prompt before replacing the certificate authority
        #[arg(short, long)]
        yes: bool,
    },
    /// Remove all but the newest peer secret from a file, once every node has loaded that secret
    Retire {
        #[command(flatten)]
        file: FileArg,
        /// Run the checks and show what would happen, without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// Print the certificate that clients must trust, in PEM format
    Ca(FileArg),
    /// Print the client settings that log in as `admin` with its first password
    ClientProperties(FileArg),
}

#[derive(Args)]
struct FileArg {
    /// Path of the secret file
    file: PathBuf,
}

pub(super) fn run(args: &SecretArgs, world: &World, console: &mut Console) -> Exit {
    let dry_run = matches!(
        args.command,
        SecretCommand::Create { dry_run: true, .. }
            | SecretCommand::Rotate { dry_run: true, .. }
            | SecretCommand::Retire { dry_run: true, .. }
    );
    let mut confirm = |question: String, yes: bool| console.confirm(&question, yes || dry_run);
    let (result, next_step) = match &args.command {
        SecretCommand::Create { file: FileArg { file }, if_not_exists, .. } => {
            (create(world, file, *if_not_exists, dry_run), "Copy the file to every node, and keep it private.")
        }
        SecretCommand::Show(arg) | SecretCommand::Ca(arg) | SecretCommand::ClientProperties(arg) => {
            (read(world, &arg.file), "")
        }
        SecretCommand::Rotate { file: FileArg { file }, new_ca: true, yes, .. } => (
            confirm(format!("Replace the certificate authority in {}?", file.display()), *yes)
                .and_then(|()| rotate(world, file, true, dry_run)),
            "First make every client trust the certificate from `dohle secret ca` as well as the old one.\nThen copy \
             the file to every node. Once all of them have loaded it, run `dohle secret retire`.",
        ),
        SecretCommand::Rotate { file: FileArg { file }, new_ca: false, .. } => (
            rotate(world, file, false, dry_run),
            "Copy the file to every node. Once all of them have loaded it, run `dohle secret retire`.",
        ),
        SecretCommand::Retire { file: FileArg { file }, yes, .. } => {
            let confirmed = confirm(format!("Remove the old peer secrets from {}?", file.display()), *yes);
            (confirmed.and_then(|()| retire(world, file, dry_run)), "Copy the file to every node.")
        }
    };
    match result {
        Ok(secret) if dry_run => console.print(&match (args.output, secret.peer_secrets.len()) {
            (Output::Table, count) => format!("the file would have {count} peer secret(s)\n"),
            (Output::Json, count) => format!("{}\n", json!({ "peer_secrets": count })),
        }),
        Ok(secret) => print_secret(args, &secret, next_step, console),
        Err(error) => {
            console.print_error(error, args.output);
            return Exit::Failed;
        }
    }
    Exit::Success
}

fn print_secret(args: &SecretArgs, secret: &ClusterSecret, next_step: &str, console: &mut Console) {
    let fingerprints: Vec<_> = secret.fingerprints().iter().map(ToString::to_string).collect();
    console.print(&match (args.output, &args.command) {
        (Output::Json, SecretCommand::ClientProperties(_)) => {
            format!("{}\n", json!({ "client_properties": secret.client_properties() }))
        }
        (Output::Table, SecretCommand::ClientProperties(_)) => secret.client_properties(),
        (Output::Json, _) => format!("{}\n", json!({ "fingerprints": fingerprints, "ca_pem": secret.ca_pem() })),
        (Output::Table, SecretCommand::Ca(_)) => secret.ca_pem(),
        (Output::Table, _) => {
            let mut table = TextTable::new(["FINGERPRINT", "STATE"]);
            for (index, fingerprint) in fingerprints.into_iter().enumerate() {
                table.push([fingerprint, if index == 0 { "newest" } else { "old" }.to_owned()]);
            }
            format!("{}\n", format!("{}\n{next_step}", table.render()).trim_end())
        }
    });
}

fn create(world: &World, path: &Path, if_not_exists: bool, dry_run: bool) -> Result<ClusterSecret, CliError> {
    match read_bytes(world, path)? {
        None => write(world, path, generate(world)?, dry_run),
        Some(_) if if_not_exists => read(world, path),
        Some(_) => {
            let message = format!("{} already exists", path.display());
            Err(CliError::failed(message).with_hint("use another path, or run `dohle secret rotate`"))
        }
    }
}

fn rotate(world: &World, path: &Path, new_ca: bool, dry_run: bool) -> Result<ClusterSecret, CliError> {
    let mut secret = read(world, path)?;
    if secret.peer_secrets.len() >= MAX_PEER_SECRETS {
        let message = format!("the file already has {MAX_PEER_SECRETS} peer secrets");
        return Err(CliError::failed(message).with_hint("copy it to every node, then run `dohle secret retire`"));
    }
    secret.peer_secrets.insert(0, PeerSecret::generate(&*world.entropy));
    if new_ca {
        ClusterSecret { ca_certificate: secret.ca_certificate, ca_key: secret.ca_key, .. } = generate(world)?;
    }
    write(world, path, secret, dry_run)
}

fn retire(world: &World, path: &Path, dry_run: bool) -> Result<ClusterSecret, CliError> {
    let mut secret = read(world, path)?;
    secret.peer_secrets.truncate(1);
    write(world, path, secret, dry_run)
}

fn generate(world: &World) -> Result<ClusterSecret, CliError> {
    generate_secret(world).map_err(|error| CliError::failed(format!("failed to generate a secret: {error}")))
}

fn read(world: &World, path: &Path) -> Result<ClusterSecret, CliError> {
    let hint = "create it with `dohle secret create`";
    let missing = || CliError::failed(format!("{} does not exist", path.display())).with_hint(hint);
    let bytes = read_bytes(world, path)?.ok_or_else(missing)?;
    parse_secret(&bytes).map_err(|error| CliError::failed(format!("failed to read {}: {error}", path.display())))
}

fn read_bytes(world: &World, path: &Path) -> Result<Option<Vec<u8>>, CliError> {
    world.disk.read(path).map_err(|error| CliError::failed(format!("failed to read {}: {error}", path.display())))
}

fn write(world: &World, path: &Path, secret: ClusterSecret, dry_run: bool) -> Result<ClusterSecret, CliError> {
    if dry_run {
        return Ok(secret);
    }
    let written = world.disk.replace_private(&host::absolute(path), secret.encode().as_bytes());
    written.map(|()| secret).map_err(|error| CliError::failed(format!("failed to write {}: {error}", path.display())))
}
