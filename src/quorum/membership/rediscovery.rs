//! Reconnects a controller to the quorum after address changes or a long absence.
//!
//! If one controller moves, the others learn its address from its requests (see `network.rs`). If all of them move,
//! none can send the first request, so a controller without a leader probes its seeds. It may also have been removed
//! from the quorum or never added, so it sends a join request as well.
//!
//! Only a seed's own address is trusted, because its addresses for other nodes may be as stale as ours.

use tokio::time::sleep;

use crate::base::World;
use crate::base::limits::REDISCOVERY_INTERVAL;
use crate::quorum::bootstrap::discovery::Bootstrap;
use crate::quorum::bootstrap::join::request_join;
use crate::quorum::raft::handle::Quorum;

/// Keeps track of the other controllers, for as long as this node is one.
pub async fn follow_controllers(world: World, bootstrap: Bootstrap, quorum: Quorum) {
    loop {
        if quorum.is_participating() {
            bootstrap.update_controllers(quorum.voters());
        } else if let Some(cluster) = bootstrap.cluster() {
            let among_seeds = bootstrap.controllers_among_seeds(&world).await;
            quorum.update_addresses(&among_seeds);
            // A node that has just rejoined has no Raft log yet, and may be its own only seed.
            let reported = bootstrap.roster().map(|roster| roster.controllers).unwrap_or_default();
            let known = among_seeds.into_iter().chain(quorum.voters()).chain(reported);
            let addresses = known.map(|controller| controller.address).collect();
            request_join(&world, cluster, addresses, quorum.myself(), true).await;
        }
        sleep(REDISCOVERY_INTERVAL).await;
    }
}
