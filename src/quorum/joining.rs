//! What a node asks of the controllers of a cluster that it joins: an id, and a place among them.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::roster::{Roster, id};
use super::seeds::{Seed, Seeds, call};
use super::types::Member;
use crate::base::World;
use crate::base::ids::{ClusterIdentity, DirectoryId, NodeId};
use crate::base::limits::{SEED_ROUND_MS, STILL_WAITING_MS};
use crate::net::Peer;
use crate::rpc::controller as proto;
use proto::controller_client::ControllerClient;

/// Asks a cluster for a node id. Asked again, it gives the same one: it belongs to the directory.
pub async fn allocate_node_id(world: &World, roster: &Roster, directory: DirectoryId) -> NodeId {
    let addresses: Vec<String> = roster.controllers.iter().map(|member| member.address.clone()).collect();
    let controllers = Seeds::new(world, &addresses);
    let mut said = Said::default();
    loop {
        for controller in controllers.iter() {
            if let Some(node) = ask_for_node_id(&controller.peer, roster.cluster, directory).await {
                return node;
            }
        }
        said.still_waiting(&format!(
            "no active controller gives out a node id at {}; if they are elsewhere, set dohle.peer.advertised there",
            addresses.join(", ")
        ));
        sleep(Duration::from_millis(SEED_ROUND_MS)).await;
    }
}

async fn ask_for_node_id(peer: &Peer, cluster: ClusterIdentity, directory: DirectoryId) -> Option<NodeId> {
    let request = proto::SubmitRequest {
        cluster_id: cluster.encode(),
        origin: None,
        command: Some(proto::submit_request::Command::AllocateNodeId(proto::AllocateNodeId {
            directory_id: id(directory.0),
        })),
    };
    let ask = |channel| async { ControllerClient::new(channel).submit(request).await };
    match call(peer, ask).await {
        Ok(proto::SubmitReply { result: Some(proto::submit_reply::Result::NodeId(node)), .. }) => Some(NodeId(node)),
        Ok(_) | Err(_) => None,
    }
}

/// Asks for a place among the controllers, at these addresses and wherever those who answer see the active one.
/// `runs_raft`: the node can be let in. Whether there is a place for it to vote; nothing if no active controller was
/// reached.
pub async fn ask_for_place(
    world: &World,
    cluster: ClusterIdentity,
    mut addresses: Vec<String>,
    me: &Member,
    runs_raft: bool,
) -> Option<bool> {
    use proto::apply_reply::Result as Applied;
    let request = proto::ApplyRequest { cluster_id: cluster.encode(), member: Some(me.to_message()), runs_raft };
    let mut asked = 0;
    while let Some(address) = addresses.get(asked).cloned() {
        asked += 1;
        let controllers = Seeds::new(world, std::slice::from_ref(&address));
        for Seed { peer, .. } in controllers.iter().filter(|_| address != me.address) {
            let ask = |channel| async { ControllerClient::new(channel).apply(request.clone()).await };
            match call(peer, ask).await.ok().and_then(|reply| reply.result) {
                Some(Applied::HasPlace(has_place)) => return Some(has_place),
                Some(Applied::NotActive(proto::NotActive { leader_address }))
                    if !leader_address.is_empty() && !addresses.contains(&leader_address) =>
                {
                    addresses.push(leader_address);
                }
                Some(Applied::NotActive(_)) | None => {}
            }
        }
    }
    None
}

/// When waiting was last logged: it is at once, but not in every round.
#[derive(Default)]
pub(super) struct Said {
    last: Option<Instant>,
}

impl Said {
    pub(super) fn still_waiting(&mut self, missing: &str) {
        debug!(missing, "waiting");
        if self.last.is_none_or(|last| last.elapsed() >= Duration::from_millis(STILL_WAITING_MS)) {
            self.last = Some(Instant::now());
            info!(event = "bootstrap.waiting", missing, "looking for the cluster");
        }
    }
}
