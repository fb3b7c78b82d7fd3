//! Injects faults (kill, stop, pause) into lab nodes and records them in the timeline.

use std::time::Duration;

use super::LabError;
use super::load::Load;
use super::processes::LabNodes;
use super::report::{Fault, LabEvent};
use crate::base::ids::NodeId;
use crate::client::Cluster;
use crate::wire::messages::metadata::MetadataRequest;

/// The timeout for looking up the active controller.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Injects a fault into a node, waits until the node is down, and records both in the timeline.
pub(super) async fn inject_fault(
    node: NodeId,
    fault: Fault,
    cluster: &Cluster,
    nodes: &mut LabNodes,
    load: &Load,
) -> Result<(), LabError> {
    let was_controller = Some(find_controller(cluster).await == Some(node));
    let (led, recorder) = (load.led_by(node), load.recorder());
    let event = LabEvent::FaultInjected { node, fault, led_partitions: led.len(), was_controller };
    recorder.lock().timeline.on_fault(recorder.now(), event, led);
    apply_fault(node, fault, nodes).await?;
    recorder.lock().timeline.on_node_down(recorder.now());
    Ok(())
}

/// Kills, stops or pauses a node without recording the fault.
pub(super) async fn apply_fault(node: NodeId, fault: Fault, nodes: &mut LabNodes) -> Result<(), LabError> {
    match fault {
        Fault::Killed => nodes.kill(node).await,
        Fault::Stopped => nodes.stop(node).await,
        Fault::Paused => nodes.pause(node, true),
    }
}

/// Returns the id of the active controller, or `None` if no broker responds or there is no active controller.
pub(super) async fn find_controller(cluster: &Cluster) -> Option<NodeId> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
    let response = cluster.call(&request, LOOKUP_TIMEOUT).await.ok()?;
    Some(NodeId(response.controller_id)).filter(|node| node.0 >= 0)
}

/// Restarts a node and records the restart in the timeline.
pub(super) fn restart(node: NodeId, nodes: &mut LabNodes, load: &Load) -> Result<(), LabError> {
    nodes.spawn(node)?;
    load.recorder().record(LabEvent::Restored { node });
    Ok(())
}
