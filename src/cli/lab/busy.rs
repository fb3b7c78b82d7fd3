//! Generates the CPU load of the `saturated` scenario, so that the nodes must compete for processor time.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep_until};

use super::LabError;
use super::processes::io_error;
use crate::cli::{Console, Exit};
use crate::host::{self, Child};

/// The interval at which the `--beside` command is started.
const COMMAND_INTERVAL: Duration = Duration::from_secs(10);

/// Arguments of `dohle busy`, a helper process that only burns CPU.
#[derive(Args)]
pub(in crate::cli) struct BusyArguments {
    /// Exit when this parent process exits
    #[arg(long, value_name = "PROCESS")]
    die_with: u32,
}

/// Spins until the process is killed or its parent exits.
pub(in crate::cli) fn run(arguments: &BusyArguments, console: &mut Console) -> Exit {
    if let Err(error) = host::die_with_parent(arguments.die_with) {
        console.eprintln(&format!("error: failed to watch parent process {}: {error}", arguments.die_with));
        return Exit::Failed;
    }
    loop {
        std::hint::spin_loop();
    }
}

/// Keeps every CPU busy until the deadline. Also starts `extra_command`, if given, every ten seconds.
pub(super) async fn saturate_cpus(deadline: Instant, extra_command: Option<&str>, dir: &Path) -> Result<(), LabError> {
    let log = dir.join("beside.log");
    let busy = ["busy".to_owned(), "--die-with".to_owned(), host::id().to_string()];
    let busy: Result<Vec<Child>, _> = (0..host::cpu_count()).map(|_| Child::start(&busy, &log)).collect();
    let _busy = busy.map_err(io_error("start the CPU load processes"))?;
    let mut started = Vec::new();
    let mut next = Instant::now();
    while next < deadline {
        if let Some(command) = extra_command {
            started.push(Child::shell(command, &log).map_err(io_error("start the `--beside` command"))?);
        }
        next += COMMAND_INTERVAL;
        sleep_until(next.min(deadline)).await;
    }
    Ok(())
}
