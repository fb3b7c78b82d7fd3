//! Collects current evidence for `Nodes/CanStop`.
//!
//! A script calls it right after it has stopped or restarted another node, when every stored view is out of date. The
//! controller counts a voter for a second after its last contact, a dead broker stays in the ISRs until it is fenced,
//! and this node's metadata can be behind. The check therefore waits for the controller's metadata, and probes the
//! other nodes itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;

use super::convert;
use super::handle::{JoinedNode, NodeHandle, probe_nodes};
use crate::base::ids::NodeId;
use crate::grpc::admin::QuorumStatus;
use crate::grpc::{join_hints, node_unavailable};
use crate::metadata::Image;

/// How long the check waits for this node to apply the metadata that the active controller has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns metadata that is at least as new as the call, and a quorum status that lists the unreachable nodes. Without
/// an active controller, the status is empty.
pub(super) async fn collect_evidence(node: &NodeHandle) -> Result<(Arc<Image>, QuorumStatus), Status> {
    let joined = node.state()?;
    let Some(state) = (joined.services.quorum)().await else { return Ok((node.image()?, QuorumStatus::default())) };

    let committed = state.committed;
    let mut images = joined.services.images.clone();
    let caught_up = async { images.wait_for(|image| image.applied().0 >= committed).await.is_ok() };
    if !timeout(CATCH_UP_TIMEOUT, caught_up).await.unwrap_or(false) {
        let message = "this node's metadata is behind that of the active controller";
        return Err(node_unavailable(join_hints(message, ["try again, or use --admin to connect to another node"])));
    }

    let image = node.image()?;
    let mut quorum = convert::quorum(&image, &state);
    quorum.unreachable = find_unreachable(joined, &image, &quorum).await;
    Ok((image, quorum))
}

/// Probes the other brokers and voters that count as running, and returns those that do not respond.
async fn find_unreachable(joined: &JoinedNode, image: &Image, quorum: &QuorumStatus) -> Vec<i32> {
    let mut addresses: BTreeMap<NodeId, String> = BTreeMap::new();
    for voter in quorum.voters.iter().filter(|voter| voter.problem.is_none()) {
        addresses.insert(NodeId(voter.node_id), voter.peer_address.clone());
    }
    for node in image.nodes().iter().filter(|node| node.is_active()) {
        addresses.insert(node.id, node.registration.peer_address.clone());
    }
    addresses.remove(&joined.services.node);
    probe_nodes(&joined.world, addresses).await
}
