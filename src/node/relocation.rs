//! What a node knows of the controllers: kept true while it runs, and on its disk for the next start.

use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use super::identity::Identity;
use crate::base::World;
use crate::base::limits::SEEDS_ASKED_AGAIN_MS;
use crate::broker::Broker;
use crate::config::NodeConfig;
use crate::quorum::{Bootstrap, Member, Quorum, SetOnce};

/// Keeps a broker in touch with the controllers. While it hears none of those that it knows, it is told of others: by
/// this node's own controller if there is one, or else by the seeds.
pub(super) async fn follow_controllers(world: World, bootstrap: Bootstrap, broker: Broker, quorum: SetOnce<Quorum>) {
    loop {
        if !broker.hears_controller() {
            let found = match quorum.get() {
                Ok(quorum) => quorum.leader().into_iter().collect(),
                Err(_) => bootstrap.controllers_among_seeds(&world).await,
            };
            found.into_iter().for_each(|controller| broker.look_for_controller_at(controller.address));
        } else if quorum.get().is_err() {
            // On a controller, `quorum::follow_controllers` does this.
            bootstrap.note_controllers(broker.controllers().iter().filter_map(Member::read).collect());
        }
        sleep(Duration::from_millis(SEEDS_ASKED_AGAIN_MS)).await;
    }
}

/// Writes down who the controllers are, whenever that changes.
pub(super) async fn keep_roster(world: World, config: NodeConfig, bootstrap: Bootstrap, mut identity: Identity) {
    let worker = world.executor.worker("identity");
    loop {
        identity.roster.controllers = bootstrap.controllers_after(&identity.roster.controllers).await;
        let (disk, data_dir, now) = (world.disk.clone(), config.data_dir.clone(), identity.clone());
        if let Err(error) = worker.call(move || now.write(&*disk, &data_dir)).await {
            warn!(event = "node.not_noted", %error, "the next start looks for the controllers where they were before");
        }
    }
}
