//! Starts an election as soon as the leader's process is seen to die, without waiting for the election timeout.
//!
//! Each voter keeps a connection open to every other voter, which elections also reuse. The operating system closes the
//! connection when the remote process dies. If the leader's port then refuses two connection attempts, an election
//! starts immediately. If the leader is only unreachable, the normal Raft timeout applies.
//!
//! This only affects when an election starts. Raft still decides who wins and what is committed, so a false alarm costs
//! no more than an election. Because of these early elections, nothing may rely on a leader lease.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::future::{join_all, pending};
use tokio::time::sleep;
use tracing::info;

use super::handle::Quorum;
use crate::base::World;
use crate::base::executor::Task;
use crate::base::limits::{VOTER_CONNECT_TIMEOUT, VOTER_RECONNECT};
use crate::base::network::Network;
use crate::quorum::liveness::port_probe::{PortStatus, probe_port};
use crate::quorum::membership::raft_members::PeerVoter;

impl Quorum {
    /// Spawns the task that keeps connections to the other voters and starts an election when the leader dies.
    pub fn spawn_crash_watcher(&self, world: &World) -> Task {
        world
            .executor
            .spawn_essential("quorum.crash_election", Box::pin(watch_voters(Arc::clone(&world.network), self.clone())))
    }
}

/// Watches the other voters, for as long as this node is a controller.
async fn watch_voters(network: Arc<dyn Network>, quorum: Quorum) {
    loop {
        let voters = quorum.other_voters();
        let watching = async {
            join_all(voters.iter().map(|voter| watch_voter(&network, &quorum, voter))).await;
            pending::<()>().await
        };
        tokio::select! {
            biased;
            is_running = quorum.other_voters_changed(&voters) => if !is_running {
                return;
            },
            () = watching => {}
        }
    }
}

async fn watch_voter(network: &Arc<dyn Network>, quorum: &Quorum, voter: &PeerVoter) -> Infallible {
    let mut disconnected = false;
    loop {
        // A connection that was never made is no evidence that a process died.
        disconnected |= voter.peer.wait_for_close(VOTER_CONNECT_TIMEOUT).await.is_ok();
        // A dying process may still accept connections briefly. In that case, the next iteration probes again.
        if disconnected && probe_port(Arc::clone(network), voter.address.clone()).await == PortStatus::Refused {
            info!(event = "quorum.peer_died", voter = %voter.id, "detected that another controller's process died");
            quorum.campaign_against(voter.id).await;
            disconnected = false;
        }
        sleep(VOTER_RECONNECT).await;
    }
}
