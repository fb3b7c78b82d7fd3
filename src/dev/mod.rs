//! `dohle dev`: a cluster for local development and for an application's tests.
//!
//! ```text
//!   bind the ─► start the ─► create the ─► print the ─► run the command, or ─► stop the ─► remove the temporary
//!   ports       nodes        topics        addresses    wait for a signal      nodes       directory
//! ```
//!
//! The nodes are ordinary nodes, but all of them run in this process, so none can outlive it. Use the lab to kill one.

mod arguments;
mod cluster;
mod directories;
mod endpoints;
mod ports;
mod settings;

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use crate::admin_cli::DevelopmentFile;
use crate::base::World;
use crate::cli_core::console::{Console, Output};
use crate::cli_core::error::CliError;
use crate::config::listener::KAFKA_PORT;
use crate::host::{self, Child, StopSignals};
use crate::telemetry::{LogFormat, start_logging};
pub(crate) use arguments::DevArguments;
use cluster::{Contents, DevCluster, NodePlan, plan_nodes};
use directories::DataDirs;
use endpoints::Endpoints;

/// How long a start may continue after a signal. Nodes that are dropped instead of stopped may still be writing to
/// their directories while those are removed.
const INTERRUPTED_START_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the command may take to end after a node has failed, before it is killed.
const COMMAND_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The exit codes with which a shell reports a command that it cannot run or find.
const COMMAND_NOT_EXECUTABLE: u8 = 126;
const COMMAND_NOT_FOUND: u8 = 127;

/// Runs `dohle dev`, and returns the exit code of the process.
pub(crate) fn run(arguments: &DevArguments, world: &World, console: &mut Console) -> u8 {
    start_logging(LogFormat::Text { colours: host::stderr_has_colour() }, arguments.log_level);
    // A small cluster also works within the usual limit.
    let _ = host::raise_open_files_limit();
    match run_in_directories(arguments, world, console) {
        Ok(code) => code,
        Err(error) => {
            let code = error.exit as u8;
            console.print_error(error, arguments.output);
            code
        }
    }
}

fn run_in_directories(arguments: &DevArguments, world: &World, console: &mut Console) -> Result<u8, CliError> {
    // Signals are caught before the temporary directory exists, so that none of them can leave it behind.
    let runtime = host::control_runtime().map_err(io_error("start the async runtime"))?;
    let mut signals = runtime.block_on(async { StopSignals::listen() }).map_err(io_error("handle signals"))?;
    let dirs = DataDirs::open(world, arguments.data_dir.as_deref(), arguments.nodes)?;
    arguments.validate(dirs.node_count)?;

    let result = runtime.block_on(Box::pin(run_cluster(arguments, world, &dirs, &mut signals, console)));

    // The nodes' remaining tasks must end before their directories are removed.
    drop(runtime);
    drop(dirs);
    result
}

async fn run_cluster(
    arguments: &DevArguments,
    world: &World,
    dirs: &DataDirs,
    signals: &mut StopSignals,
    console: &mut Console,
) -> Result<u8, CliError> {
    let file = arguments.apply.as_deref().map(|path| DevelopmentFile::load(path, dirs.node_count)).transpose()?;
    let plans = Box::pin(plan_nodes(arguments, world, dirs)).await?;
    print_warnings(arguments, &plans[0], console);

    let endpoints = Endpoints::new(&plans, &dirs.root);
    let contents = Contents { file: file.as_ref(), admin: &endpoints.admin, topics: &arguments.topics };
    let mut starting = Box::pin(DevCluster::start(world, &plans, &contents));
    let (cluster, warnings) = tokio::select! {
        biased;
        signal = signals.recv() => {
            if let Ok(Ok((cluster, _))) = timeout(INTERRUPTED_START_TIMEOUT, &mut starting).await {
                cluster.stop().await;
            }
            // A command that has not run must not appear to have succeeded.
            return Ok(if arguments.command.is_empty() { 0 } else { signal.exit_code() });
        }
        started = &mut starting => started?,
    };
    for warning in warnings {
        console.eprintln(&format!("warning: {warning}"));
    }

    let report = endpoints.render(arguments.output);
    let code = if arguments.command.is_empty() {
        console.print(&format!("{report}\n"));
        wait_for_stop(&cluster, signals, arguments.stop_on_eof).await?;
        0
    } else {
        // Standard output belongs to the command.
        console.eprintln(&report);
        run_command(arguments, &endpoints, &cluster, signals, console).await?
    };
    cluster.stop().await;
    Ok(code)
}

/// Prints the warnings of the first node, which has the same settings as the others.
fn print_warnings(arguments: &DevArguments, first: &NodePlan, console: &mut Console) {
    for warning in &first.warnings {
        console.eprintln(&warning.to_string());
    }
    let port = first.addresses.kafka.port();
    if arguments.port.is_none() && port != KAFKA_PORT && arguments.output == Output::Table {
        console.eprintln(&format!("warning: port {KAFKA_PORT} is in use, so clients must connect to port {port}"));
    }
}

/// Waits for a signal, or for the end of standard input if `stop_on_eof` is set. Fails if a node fails.
async fn wait_for_stop(cluster: &DevCluster, signals: &mut StopSignals, stop_on_eof: bool) -> Result<(), CliError> {
    tokio::select! {
        biased;
        reason = cluster.failed() => Err(CliError::failed(reason)),
        _ = signals.recv() => Ok(()),
        ended = discard_stdin(), if stop_on_eof => ended.map_err(io_error("read standard input")),
    }
}

/// Reads standard input until it ends or fails.
async fn discard_stdin() -> io::Result<()> {
    let mut lines = host::stdin_line_batches(1)?;
    while let Some(Ok(_)) = lines.recv().await {}
    Ok(())
}

/// Runs the command until it ends, and returns its exit code. Fails if a node fails.
///
/// A signal goes to the command and does not stop the cluster, because the command may need it to clean up.
async fn run_command(
    arguments: &DevArguments,
    endpoints: &Endpoints,
    cluster: &DevCluster,
    signals: &mut StopSignals,
    console: &mut Console,
) -> Result<u8, CliError> {
    let program = &arguments.command[0];
    let mut child = match Child::attached(program, &arguments.command[1..], &endpoints.variables()) {
        Ok(child) => child,
        Err(cause) => {
            console.print_error(format!("failed to run {program}: {cause}"), arguments.output);
            let is_missing = cause.kind() == io::ErrorKind::NotFound;
            return Ok(if is_missing { COMMAND_NOT_FOUND } else { COMMAND_NOT_EXECUTABLE });
        }
    };
    loop {
        let signal = tokio::select! {
            biased;
            reason = cluster.failed() => {
                let _ = timeout(COMMAND_STOP_TIMEOUT, child.stop()).await;
                return Err(CliError::failed(reason));
            }
            code = child.wait() => return code.map_err(io_error("wait for the command")),
            signal = signals.recv() => signal,
        };
        // Ctrl-C has already reached the command, and many test runners skip their cleanup if it arrives twice.
        if !signal.is_from_keyboard() {
            // This fails for a command that has changed its user, which is no reason to take its cluster away.
            let _ = child.forward(signal);
        }
    }
}

fn io_error(action: &'static str) -> impl Fn(io::Error) -> CliError {
    move |cause| CliError::failed(format!("failed to {action}: {cause}"))
}
