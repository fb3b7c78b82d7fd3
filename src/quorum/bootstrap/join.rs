//! The requests with which a joining node obtains a node id and membership in the controller quorum.

use std::time::Duration;

use proto::controller_client::ControllerClient;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::controller_roster::{Roster, encode_uuid};
use super::discovery::{Bootstrap, SEED_RETRY};
use super::seeds::{Seed, Seeds, call};
use crate::base::World;
use crate::base::cooldown::Cooldown;
use crate::base::ids::{ClusterIdentity, DirectoryId, NodeId};
use crate::grpc::controller as proto;
use crate::peer_transport::Peer;
use crate::quorum::limits::REDISCOVERY_INTERVAL;
use crate::quorum::raft::handle::Quorum;
use crate::quorum::raft::types::Member;

/// How often a node logs what it is still waiting for.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Requests a node id from the cluster, retrying until it succeeds. Retries for one data directory get the same id.
pub(crate) async fn allocate_node_id(world: &World, roster: &Roster, directory: DirectoryId) -> NodeId {
    let addresses: Vec<String> = roster.controllers.iter().map(|member| member.address.clone()).collect();
    let controllers = Seeds::new(world, &addresses);
    let mut wait_log = WaitLogger::default();
    loop {
        for controller in controllers.iter() {
            if let Some(node) = request_node_id(&controller.peer, roster.cluster, directory).await {
                return node;
            }
        }
        wait_log.log(&format!(
            "no active controller assigned a node id at {}; if these addresses are wrong, set dohle.peer.advertised on \
             the controllers",
            addresses.join(", ")
        ));
        sleep(SEED_RETRY).await;
    }
}

async fn request_node_id(peer: &Peer, cluster: ClusterIdentity, directory: DirectoryId) -> Option<NodeId> {
    let request = proto::SubmitRequest {
        cluster_id: cluster.encode(),
        origin: None,
        attempt: None,
        command: Some(proto::submit_request::Command::AllocateNodeId(proto::AllocateNodeId {
            directory_id: encode_uuid(directory.0),
        })),
    };
    let send = |channel| async { ControllerClient::new(channel).submit(request).await };
    match call(peer, send).await {
        Ok(proto::SubmitReply { result: Some(proto::submit_reply::Result::NodeId(node)), .. }) => Some(NodeId(node)),
        Ok(_) | Err(_) => None,
    }
}

/// Requests to join the quorum, trying each address and following redirects to the active controller.
///
/// `runs_raft` means that the node can be added as a learner. Returns whether there is a voter slot for the node, or
/// `None` if no active controller was reached.
pub(crate) async fn request_join(
    world: &World,
    cluster: ClusterIdentity,
    mut addresses: Vec<String>,
    me: &Member,
    runs_raft: bool,
) -> Option<bool> {
    use proto::join_quorum_reply::Result as JoinResult;
    let member = Some(me.to_message());
    let request = proto::JoinQuorumRequest { cluster_id: cluster.encode(), member, is_raft_running: runs_raft };
    let mut tried = 0;
    while let Some(address) = addresses.get(tried).cloned() {
        tried += 1;
        let controllers = Seeds::new(world, std::slice::from_ref(&address));
        for Seed { peer, .. } in controllers.iter().filter(|_| address != me.address) {
            let send = |channel| async { ControllerClient::new(channel).apply(request.clone()).await };
            match call(peer, send).await.ok().and_then(|reply| reply.result) {
                Some(JoinResult::HasVoterSlot(has_slot)) => return Some(has_slot),
                Some(JoinResult::NotActive(proto::NotActive { leader_address }))
                    if !leader_address.is_empty() && !addresses.contains(&leader_address) =>
                {
                    addresses.push(leader_address);
                }
                Some(JoinResult::NotActive(_)) | None => {}
            }
        }
    }
    None
}

/// A rate limiter for the log message that a node is still waiting for its cluster.
#[derive(Default)]
pub(crate) struct WaitLogger {
    cooldown: Cooldown<Instant>,
}

impl WaitLogger {
    pub(crate) fn log(&mut self, missing: &str) {
        debug!(missing, "waiting for the cluster");
        if self.cooldown.try_start(Instant::now(), WAIT_LOG_INTERVAL) {
            info!(event = "bootstrap.waiting", missing, "still waiting for the cluster");
        }
    }
}

/// Keeps the list of controllers and their addresses up to date while this node is a controller.
///
/// If one controller moves, the others learn its address from its requests (see `network.rs`). If all of them move,
/// none can send the first request, so a controller without a leader probes its seeds. It may also have been removed
/// from the quorum or never added, so it sends a join request as well.
///
/// A seed is trusted only about its own address, because its addresses for other nodes may be stale too.
pub(crate) async fn follow_controllers(world: World, bootstrap: Bootstrap, quorum: Quorum) {
    loop {
        if quorum.is_participating() {
            bootstrap.update_controllers(quorum.voters());
        } else if let Some(cluster) = bootstrap.cluster() {
            let among_seeds = bootstrap.controllers_among_seeds(&world).await;
            quorum.update_addresses(&among_seeds);
            // Also try the stored roster: a node that has just rejoined has no Raft log, and may have no other seed.
            let reported = bootstrap.roster().map(|roster| roster.controllers).unwrap_or_default();
            let known = among_seeds.into_iter().chain(quorum.voters()).chain(reported);
            let addresses = known.map(|controller| controller.address).collect();
            request_join(&world, cluster, addresses, quorum.myself(), true).await;
        }
        sleep(REDISCOVERY_INTERVAL).await;
    }
}
