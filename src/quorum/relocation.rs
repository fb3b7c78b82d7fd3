//! Keeps a controller and the others in touch, whoever has moved or was away.
//!
//! A controller that moves alone is found by the requests that it sends, which say where it is (`network`). When all
//! have moved, none of them knows where to send the first one; but their seeds do, so these are asked as long as no
//! leader is heard. One that no leader talks to may also have lost its place, or never had one: then it asks to be let
//! in, and learns where it stands.
//!
//! Invariants: a seed is believed only about itself, because what it knows of others may be as old as what we know.

use std::time::Duration;

use tokio::time::sleep;

use super::bootstrap::Bootstrap;
use super::handle::Quorum;
use super::joining::ask_for_place;
use crate::base::World;
use crate::base::limits::SEEDS_ASKED_AGAIN_MS;

/// Keeps track of the other controllers, for as long as this node is one.
pub async fn follow_controllers(world: World, bootstrap: Bootstrap, quorum: Quorum) {
    loop {
        if quorum.takes_part() {
            bootstrap.note_controllers(quorum.voters());
        } else if let Some(cluster) = bootstrap.cluster() {
            let among_seeds = bootstrap.controllers_among_seeds(&world).await;
            quorum.locate(&among_seeds);
            // A node that has just rejoined has no Raft log yet, and may be its own only seed.
            let reported = bootstrap.roster().map(|roster| roster.controllers).unwrap_or_default();
            let known = among_seeds.into_iter().chain(quorum.voters()).chain(reported);
            let addresses = known.map(|controller| controller.address).collect();
            ask_for_place(&world, cluster, addresses, quorum.myself(), true).await;
        }
        sleep(Duration::from_millis(SEEDS_ASKED_AGAIN_MS)).await;
    }
}
