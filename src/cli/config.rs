//! `dohle config list|explain|check`. These commands work without a running node, although `explain` prefers
//! the values of a running cluster. `admin_cli/configs.rs` has the other subcommands, which need one.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::store_check::check_store;
use crate::admin_cli::{ClusterAccess, Owner, SettingCommand};
use crate::base::World;
use crate::base::error::HintedError;
use crate::cli_core::console::{Console, Exit};
use crate::cli_core::error::CliError;
use crate::cli_core::server::read_file;
use crate::config::{ConfigFile, Scope, load, report};
use crate::host;

#[derive(Args)]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
    #[command(flatten)]
    cluster: ClusterAccess,
}

#[derive(Subcommand)]
enum ConfigCommand {
    #[command(flatten)]
    Setting(SettingCommand),
    /// List all configuration keys with their type, scope and default
    List {
        /// List only the keys with this scope
        #[arg(long, value_enum)]
        scope: Option<ScopeArg>,
    },
    /// Describe a configuration key, and show its value in the running cluster and where it is set
    #[command(after_help = "\
If no cluster responds within two seconds, the command shows the local configuration and says so.

Examples:
  dohle config explain log.retention.ms
  dohle config explain retention.ms --topic orders
  dohle config explain num.partitions --config server.properties")]
    Explain(ExplainArgs),
    /// Validate a configuration file and try its object store; exit with status 1 if it has errors
    Check {
        /// Configuration file, in Kafka's server.properties format or TOML
        file: PathBuf,
    },
}

#[derive(Args)]
struct ExplainArgs {
    /// Name of a server, topic or group key, such as log.retention.hours
    key: String,
    /// Read the value from this configuration file, without contacting a cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["topic", "group", "node"])]
    config: Option<PathBuf>,
    #[command(flatten)]
    owner: Owner,
}

#[derive(Clone, Copy, ValueEnum)]
enum ScopeArg {
    ReadOnly,
    PerBroker,
    ClusterWide,
    Topic,
    Group,
}

impl From<ScopeArg> for Scope {
    fn from(scope: ScopeArg) -> Self {
        match scope {
            ScopeArg::ReadOnly => Self::ReadOnly,
            ScopeArg::PerBroker => Self::PerBroker,
            ScopeArg::ClusterWide => Self::ClusterWide,
            ScopeArg::Topic => Self::Topic,
            ScopeArg::Group => Self::Group,
        }
    }
}

pub(super) fn run(args: ConfigArgs, world: &World, console: &mut Console) -> Exit {
    let format = args.cluster.output().into();
    let report = match args.command {
        ConfigCommand::List { scope } => report::list(scope.map(Scope::from), format),
        ConfigCommand::Explain(explained) => return explain(explained, &args.cluster, world, console),
        ConfigCommand::Setting(command) => {
            let result = args.cluster.run(command, world, console);
            return result.map_or_else(|error| fail(error, &args.cluster, console), |()| Exit::Success);
        }
        ConfigCommand::Check { file } => {
            let Some(text) = read_file(&file, world, console) else { return Exit::Failed };
            let name = file.display().to_string();
            report::check_with(ConfigFile { name: &name, text: &text }, format, |config| check_store(config, world))
        }
    };
    console.print(&report.output);
    if report.has_errors { Exit::Failed } else { Exit::Success }
}

fn fail(error: CliError, cluster: &ClusterAccess, console: &mut Console) -> Exit {
    let exit = error.exit;
    console.print_error(error.or_outage_hint(), cluster.output());
    exit
}

fn explain(args: ExplainArgs, cluster: &ClusterAccess, world: &World, console: &mut Console) -> Exit {
    let ExplainArgs { key, config, owner } = args;
    let text = match config.as_deref().map(|path| (path, read_file(path, world, console))) {
        Some((path, Some(text))) => Some((path.display().to_string(), text)),
        Some((_, None)) => return Exit::Failed,
        None => None,
    };
    let file = text.as_ref().map(|(name, text)| ConfigFile { name, text });
    let (settings, _) = load(file, host::environment(), &[]);
    let format = cluster.output().into();
    let local = report::explain(&key, &settings, format);
    if local.has_errors {
        return fail(CliError::usage(local.output.trim_end()), cluster, console);
    }
    let is_local_enough = owner.is_cluster();
    let running = match config.is_none().then(|| cluster.look_up(&key, owner, world)) {
        Some(Ok(running)) => Ok(running),
        Some(Err(error)) if !is_local_enough => return fail(error, cluster, console),
        Some(Err(error)) => {
            // The reason must fit on one line. A colon would introduce the details on the following ones.
            let summary = error.message.lines().next().unwrap_or_default();
            Err(HintedError::new(summary.trim_end_matches(':')))
        }
        None => Err(HintedError::new("--config was given")),
    };
    let look_up = |found| running.as_ref().map(|running| running.values(&key, found)).map_err(HintedError::clone);
    console.print(&report::explain_running(&key, &settings, format, look_up).output);
    Exit::Success
}
