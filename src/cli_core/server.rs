//! `dohle server`: runs a node until it receives SIGTERM or Ctrl-C.

use std::path::{Path, PathBuf};
use std::pin::pin;

use clap::{Args, ValueEnum};
use tracing::{info, warn};

use super::console::{Console, Exit, Output, UNOPTIMISED_WARNING};
use crate::base::World;
use crate::base::error::HintedError;
use crate::config::{ConfigFile, Level, NodeConfig, Origin, Problem, RawSetting, problem, table};
use crate::host;
use crate::node::RunningNode;
use crate::telemetry::{LogFormat, LogLevel, start_logging};

#[derive(Args)]
#[command(after_help = "\
Every setting can also be given in the configuration file, or as an environment variable DOHLE_<KEY> with dots
replaced by underscores. Flags override environment variables, which override the file.
Run `dohle config list` to see all keys.")]
pub(crate) struct ServerArgs {
    /// Configuration file, in Kafka's server.properties format or TOML
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory [default: the first entry of log.dirs, or ./dohle-data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Id of this node [default: assigned by the cluster; 1 in a new cluster]
    #[arg(long, value_name = "N")]
    node_id: Option<String>,
    /// Comma-separated roles of this node [default: controller,broker]
    #[arg(long, value_name = "ROLES")]
    roles: Option<String>,
    /// Peer addresses of the initial nodes, in the same order on every node; the first one bootstraps the cluster. To
    /// join an existing cluster, list any of its nodes
    #[arg(long, value_name = "HOST:PORT,…")]
    seeds: Option<String>,
    /// Listen address for Kafka clients [default: :9092]
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Listen address for other nodes [default: port 9093 on the --listen host]
    #[arg(long, value_name = "ADDR")]
    peer_listen: Option<String>,
    /// Listen address for the admin API and health checks [default: port 9094 on the --listen host]
    #[arg(long, value_name = "ADDR")]
    admin_listen: Option<String>,
    /// Listen address for the schema registry, such as :8081 [default: off]
    #[arg(long, value_name = "ADDR")]
    schema_registry_listen: Option<String>,
    /// Address that Kafka clients should connect to, if it differs from --listen
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Require TLS, a SCRAM login and ACLs; creates a secret file, an admin user and client.properties in the data
    /// directory
    #[arg(long)]
    secure: bool,
    /// Secret file of the cluster, from its first node or from `dohle secret create`; implies --secure unless
    /// listeners or an authorizer are configured for security
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    /// Set any configuration key (repeatable)
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Format of the log written to stderr
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = LogFormatArg::Text)]
    log: LogFormatArg,
    /// Minimum log level; change it at runtime with `dohle node set-log-level`
    #[arg(long, value_enum, default_value_t = LogLevel::Info, value_name = "LEVEL")]
    #[arg(env = "DOHLE_LOG_LEVEL", ignore_case = true)]
    log_level: LogLevel,
}

#[derive(Clone, Copy, ValueEnum)]
enum LogFormatArg {
    Text,
    Json,
}

impl ServerArgs {
    /// Returns the settings from command-line flags, and the problems found in `--set` arguments.
    fn overrides(&self) -> (Vec<RawSetting>, Vec<Problem>) {
        let flags = [
            ("--data-dir", &self.data_dir),
            ("--node-id", &self.node_id),
            ("--roles", &self.roles),
            ("--seeds", &self.seeds),
            ("--listen", &self.listen),
            ("--peer-listen", &self.peer_listen),
            ("--admin-listen", &self.admin_listen),
            ("--schema-registry-listen", &self.schema_registry_listen),
            ("--advertise", &self.advertise),
            ("--secure", &self.secure.then(|| "true".to_owned())),
            ("--secret-file", &self.secret_file),
        ];
        let flags = flags.into_iter().filter_map(|(flag, value)| Some(RawSetting::flag(flag, value.as_deref()?)));
        let mut overrides = flags.collect::<Vec<_>>();
        let mut problems = Vec::new();
        for set in &self.set {
            match RawSetting::from_set_arg(set) {
                Ok(setting) => overrides.push(setting),
                Err(problem) => problems.push(problem),
            }
        }
        (overrides, problems)
    }

    fn log_format(&self) -> LogFormat {
        match self.log {
            LogFormatArg::Text => LogFormat::Text { colours: host::stderr_has_colour() },
            LogFormatArg::Json => LogFormat::Json,
        }
    }
}

pub(crate) fn run(args: &ServerArgs, world: &World, console: &mut Console) -> Exit {
    let Some((mut config, problems)) = load_config(args, world, console) else { return Exit::Usage };
    config.hostname = host::hostname();
    config.make_paths_absolute(host::absolute);
    start_logging(args.log_format(), args.log_level);
    if cfg!(unoptimised) {
        warn!(event = "process.unoptimised_build", "{UNOPTIMISED_WARNING}");
    }
    for problem in &problems {
        match problem.level {
            Level::Note => info!(event = "config.note", "{problem}"),
            Level::Warning | Level::Error => warn!(event = "config.warning", "{problem}"),
        }
    }
    if let Err(error) = host::raise_open_files_limit() {
        warn!(event = "process.file_limit_unchanged", %error, "failed to raise the open file limit");
    }
    let runtime = match host::control_runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            console.print_error(format!("failed to start the async runtime: {error}"), Output::Table);
            return Exit::Failed;
        }
    };
    match runtime.block_on(serve_ignoring_sighup(world, &config)) {
        Ok(()) => Exit::Success,
        Err(error) => {
            console.print_error(error, Output::Table);
            Exit::Failed
        }
    }
}

/// Runs the node. Ignores SIGHUP, so that rotating logs or closing the terminal does not stop the node.
async fn serve_ignoring_sighup(world: &World, config: &NodeConfig) -> Result<(), HintedError> {
    let log = || info!(event = "process.sighup_ignored", "ignored SIGHUP; use SIGTERM to stop the node");
    tokio::select! {
        biased;
        error = host::handle_sighup(log) => Err(format!("failed to handle SIGHUP: {error}").into()),
        result = serve(world, config) => result,
    }
}

async fn serve(world: &World, config: &NodeConfig) -> Result<(), HintedError> {
    let mut shutdown_signal = pin!(host::wait_for_stop_signal());
    let node = tokio::select! {
        biased;
        started = RunningNode::start(world, config) => started?,
        signal = &mut shutdown_signal => {
            let signal = signal.map_err(|error| error.to_string())?;
            info!(event = "node.stopped", signal, "received a shutdown signal during startup");
            return Ok(());
        }
    };
    let signal = tokio::select! {
        biased;
        reason = node.failed() => return Err(reason),
        signal = shutdown_signal => signal.map_err(|error| error.to_string())?,
        never = announce_ready(&node) => never,
    };
    info!(event = "node.stopping", signal, "received a shutdown signal, stopping the node");
    notify_supervisor("STOPPING=1");
    Box::pin(node.stop()).await;
    Ok(())
}

/// Waits until the node is ready, then logs this and notifies the service manager. The log message quotes two of
/// Kafka's startup messages verbatim, because test container libraries detect readiness by searching for them.
async fn announce_ready<Never>(node: &RunningNode) -> Never {
    node.ready().await;
    info!(
        event = "node.ready",
        "node is ready. For tools that wait for Kafka: Transitioning from RECOVERY to RUNNING. Kafka Server started"
    );
    notify_supervisor("READY=1");
    std::future::pending().await
}

fn notify_supervisor(state: &str) {
    if let Err(error) = host::notify_supervisor(state) {
        warn!(event = "supervisor.notify_failed", %error, state, "failed to notify the service manager");
    }
}

/// Loads the configuration and its warnings. On errors, prints all problems and returns `None`.
fn load_config(args: &ServerArgs, world: &World, console: &mut Console) -> Option<(NodeConfig, Vec<Problem>)> {
    let (overrides, mut problems) = args.overrides();
    let text = match &args.config {
        Some(path) => Some(read_file(path, world, console)?),
        None => None,
    };
    let name = args.config.as_deref().unwrap_or_else(|| Path::new("")).display().to_string();
    let file = text.as_deref().map(|text| ConfigFile { name: &name, text });
    let (config, load_problems) = NodeConfig::load(file, host::environment(), &overrides);
    problems.extend(load_problems);
    // Drop note-level problems, since `dohle config check` shows those. Keep the notes about environment variables,
    // because no other command reports them.
    problems.retain(|problem| problem.level > Level::Note || matches!(problem.origin, Origin::Variable(_)));
    if problem::has_errors(&problems) {
        for problem in &problems {
            let prefix = if problem.level == Level::Error { "error: " } else { "" };
            console.eprintln(&format!("{prefix}{problem}"));
        }
        let errors = problems.iter().filter(|problem| problem.level == Level::Error);
        let key = errors.flat_map(|error| table::split_key_names(&error.text)).find_map(table::server_key);
        if let Some(key) = key {
            console
                .eprintln(&format!("hint: run `dohle config explain {}` to see the valid values of the key", key.name));
        }
        return None;
    }
    Some((config, problems))
}

/// Reads a UTF-8 file, or prints an error and returns `None`.
pub(crate) fn read_file(path: &Path, world: &World, console: &mut Console) -> Option<String> {
    let reason = match world.disk.read(path) {
        Ok(Some(bytes)) => match String::from_utf8(bytes) {
            Ok(text) => return Some(text),
            Err(_) => "the file is not valid UTF-8".to_owned(),
        },
        Ok(None) => "file does not exist".to_owned(),
        Err(error) => error.to_string(),
    };
    console.print_error(format!("failed to read {}: {reason}", path.display()), Output::Table);
    None
}
