//! Kills, stops or pauses the nodes of the `dohle lab` test cluster, and records these faults for the report. Also
//! generates the CPU load of the `saturated` scenario.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep_until};

use super::LabError;
use super::load::Load;
use super::processes::{LabNodes, io_error};
use super::report::{FaultReport, LabEvent};
use crate::base::ids::NodeId;
use crate::cli_core::console::{Console, Exit};
use crate::client::KafkaCluster;
use crate::host::{self, Child};
use crate::kafka_wire::messages::metadata::MetadataRequest;

/// The timeout for looking up the active controller.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Applies `fault` to a node and waits until the node is down. Records both events for the lab's report.
pub(super) async fn inject_fault(
    node: NodeId,
    fault: FaultReport,
    cluster: &KafkaCluster,
    nodes: &mut LabNodes,
    load: &Load,
) -> Result<(), LabError> {
    let was_controller = Some(find_controller(cluster).await == Some(node));
    let led = load.led_by(node);
    let recorder = load.recorder();
    let event = LabEvent::FaultInjected { node, fault, led_partitions: led.len(), was_controller };
    recorder.lock().timeline.on_fault(recorder.now(), event, led);
    apply_fault(node, fault, nodes).await?;
    recorder.lock().timeline.on_node_down(recorder.now());
    Ok(())
}

/// Applies `fault` to a node, without recording this for the lab's report.
pub(super) async fn apply_fault(node: NodeId, fault: FaultReport, nodes: &mut LabNodes) -> Result<(), LabError> {
    match fault {
        FaultReport::Killed => nodes.kill(node).await,
        FaultReport::Stopped => nodes.stop(node).await,
        FaultReport::Paused => nodes.pause(node, true),
        FaultReport::CutOff => nodes.cut_off(node, true).await,
    }
}

/// Returns the id of the active controller, or `None` if no broker responds or there is no active controller.
pub(super) async fn find_controller(cluster: &KafkaCluster) -> Option<NodeId> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
    let response = cluster.call(&request, LOOKUP_TIMEOUT).await.ok()?;
    Some(NodeId(response.controller_id)).filter(|node| node.0 >= 0)
}

/// Restarts a node and records the restart for the lab's report.
pub(super) fn restart(node: NodeId, nodes: &mut LabNodes, load: &Load) -> Result<(), LabError> {
    nodes.spawn(node)?;
    load.recorder().record(LabEvent::Restored { node });
    Ok(())
}

/// How often the `saturated` scenario starts the shell command given with `--load-command`.
const COMMAND_INTERVAL: Duration = Duration::from_secs(10);

/// Arguments of `dohle busy`, a helper process that only burns CPU.
#[derive(Args)]
pub(crate) struct BusyArguments {
    /// Exit when this parent process exits
    #[arg(long, value_name = "PROCESS")]
    die_with: u32,
}

/// Spins until the process is killed or its parent exits.
pub(crate) fn run_busy(arguments: &BusyArguments, console: &mut Console) -> Exit {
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
    let log = dir.join("cpu-load.log");
    let busy = ["busy".to_owned(), "--die-with".to_owned(), host::id().to_string()];
    let busy: Result<Vec<Child>, _> = (0..host::cpu_count()).map(|_| Child::start(&busy, &log)).collect();
    let _busy = busy.map_err(io_error("start the CPU load processes"))?;
    let mut started = Vec::new();
    let mut next = Instant::now();
    while next < deadline {
        if let Some(command) = extra_command {
            started.push(Child::shell(command, &log).map_err(io_error("start the `--load-command` command"))?);
        }
        next += COMMAND_INTERVAL;
        sleep_until(next.min(deadline)).await;
    }
    Ok(())
}
