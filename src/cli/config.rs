//! `dohle config list|explain|check`. These commands work without a running node.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::server::read_file;
use super::{Console, Exit, Output};
use crate::base::World;
use crate::config::{ConfigFile, Scope, load, report};
use crate::host;

#[derive(Args)]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    output: Output,
}

#[derive(Subcommand)]
enum ConfigCommand {
    /// List all configuration keys with their type, scope and default
    List {
        /// List only the keys with this scope
        #[arg(long, value_enum)]
        scope: Option<ScopeArg>,
    },
    /// Describe a configuration key, and show its effective value and where it is set
    Explain {
        /// Name of a server, topic or group key, such as log.retention.hours
        key: String,
        /// Configuration file to read the value from
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Validate a configuration file; exit with status 1 if it has errors
    Check {
        /// Configuration file, in Kafka's server.properties format or TOML
        file: PathBuf,
    },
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
    let format = args.output.into();
    let report = match args.command {
        ConfigCommand::List { scope } => report::list(scope.map(Scope::from), format),
        ConfigCommand::Explain { key, config } => {
            let text = match config.as_deref().map(|path| (path, read_file(path, world, console))) {
                Some((path, Some(text))) => Some((path.display().to_string(), text)),
                Some((_, None)) => return Exit::Failed,
                None => None,
            };
            let file = text.as_ref().map(|(name, text)| ConfigFile { name, text });
            let (settings, _) = load(file, host::environment(), &[]);
            let report = report::explain(&key, &settings, format);
            if report.has_errors {
                console.print_error(&report.output.trim_end(), args.output);
                return Exit::Failed;
            }
            report
        }
        ConfigCommand::Check { file } => {
            let Some(text) = read_file(&file, world, console) else { return Exit::Failed };
            report::check(ConfigFile { name: &file.display().to_string(), text: &text }, format)
        }
    };
    console.print(&report.output);
    if report.has_errors { Exit::Failed } else { Exit::Success }
}
