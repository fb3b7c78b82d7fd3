//! Keeps the node's list of controllers up to date, and persists it for the next start.

use tokio::time::sleep;
use tracing::warn;

use super::identity::NodeIdentity;
use crate::base::World;
use crate::base::limits::REDISCOVERY_INTERVAL;
use crate::broker::Broker;
use crate::config::NodeConfig;
use crate::quorum::{Bootstrap, Member, Quorum, SetOnce};

/// Keeps the broker connected to the controllers. If no known controller responds, gets new addresses from the local
/// controller, or from the seeds if there is none.
pub(super) async fn follow_controllers(world: World, bootstrap: Bootstrap, broker: Broker, quorum: SetOnce<Quorum>) {
    loop {
        if !broker.has_controller_contact() {
            let found = match quorum.get() {
                Ok(quorum) => quorum.leader().into_iter().collect(),
                Err(_) => bootstrap.controllers_among_seeds(&world).await,
            };
            found.into_iter().for_each(|controller| broker.add_controller_address(controller.address));
        } else if quorum.get().is_err() {
            // On a controller, `quorum::follow_controllers` updates the roster instead.
            bootstrap.update_controllers(broker.controllers().iter().filter_map(Member::from_message).collect());
        }
        sleep(REDISCOVERY_INTERVAL).await;
    }
}

/// Writes the list of controllers to `node.toml` whenever it changes.
pub(super) async fn persist_roster(world: World, config: NodeConfig, bootstrap: Bootstrap, mut identity: NodeIdentity) {
    let worker = world.executor.worker("identity");
    loop {
        identity.roster.controllers = bootstrap.wait_for_new_controllers(&identity.roster.controllers).await;
        let (disk, data_dir, current) = (world.disk.clone(), config.data_dir.clone(), identity.clone());
        if let Err(error) = worker.call(move || current.write(&*disk, &data_dir)).await {
            warn!(
                event = "node.state_write_failed",
                %error,
                "failed to persist the list of controllers. The next start will use their old addresses"
            );
        }
    }
}
