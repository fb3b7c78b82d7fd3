//! Which broker coordinates something: the one that leads its partition of the internal topic.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::warn;

use super::{Coordinators, Core, InternalTopic, Shard};
use crate::base::ids::NodeId;
use crate::base::limits::COORDINATOR_FOUND_MS_MAX;
use crate::broker::Broker;
use crate::coordinator::group::Groups;
use crate::coordinator::partition_of;
use crate::coordinator::transaction::Transactions;
use crate::metadata::Image;
use crate::wire::ErrorCode;

/// A core that brokers run.
pub trait Hosted: Core {
    /// Its shards on this broker.
    fn coordinators(broker: &Broker) -> &Arc<Coordinators<Self>>;
}

impl Hosted for Groups {
    fn coordinators(broker: &Broker) -> &Arc<Coordinators<Self>> {
        &broker.0.groups
    }
}

impl Hosted for Transactions {
    fn coordinators(broker: &Broker) -> &Arc<Coordinators<Self>> {
        &broker.0.transactions
    }
}

impl Broker {
    /// The coordinator of a group or transactional id, if it may be here.
    pub fn coordinator<C: Hosted>(&self, id: &str) -> Result<Arc<Shard<C>>, ErrorCode> {
        let image = self.image();
        let topic = image.topics().named(C::TOPIC.name).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let index = partition_of(id, topic.partition_count());
        C::coordinators(self).get(index).ok_or(ErrorCode::NotCoordinator)
    }

    /// All coordinators of a kind that are active here.
    pub fn coordinators<C: Hosted>(&self) -> Vec<Arc<Shard<C>>> {
        C::coordinators(self).all().into_iter().filter(|shard| shard.is_led_here()).collect()
    }

    /// The broker that coordinates a group or transactional id. The first who asks makes the topic. While the one that
    /// led last may just have died, waits a little for the next one.
    pub async fn find_coordinator<C: Hosted>(&self, id: &str) -> Option<NodeId> {
        if let Err(error) = self.with_internal_topic(C::TOPIC).await {
            warn!(event = "internal_topic.missing", topic = C::TOPIC.name, %error, "its clients have to wait");
            return None;
        }
        let is_well = |node: &NodeId| !self.0.context.suspects.contains(*node, self.0.context.now());
        let mut images = self.images();
        let led = images.wait_for(|image| leader_for(image, C::TOPIC, id).as_ref().is_some_and(is_well));
        drop(timeout(Duration::from_millis(COORDINATOR_FOUND_MS_MAX), led).await);
        leader_for(&self.image(), C::TOPIC, id).filter(is_well)
    }
}

fn leader_for(image: &Image, topic: &InternalTopic, id: &str) -> Option<NodeId> {
    let topic = image.topics().named(topic.name)?;
    let leader = topic.partition(partition_of(id, topic.partition_count()))?.state.leader?;
    image.nodes().is_active(leader).then_some(leader)
}
