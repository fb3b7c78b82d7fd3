//! Finds the coordinator of a group or transactional id, which is the leader of its internal topic partition.

use std::sync::Arc;

use tokio::time::timeout;
use tracing::warn;

use super::{Coordinators, InternalTopic, Shard, StateMachine};
use crate::base::ids::NodeId;
use crate::base::limits::FIND_COORDINATOR_TIMEOUT;
use crate::broker::Broker;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::partition_for;
use crate::coordinator::transaction::TxnCoordinatorShard;
use crate::metadata::Image;
use crate::wire::ErrorCode;

/// A kind of coordinator that every broker hosts.
pub trait HostedCoordinator: StateMachine {
    /// Returns the shards of this kind on `broker`.
    fn coordinators(broker: &Broker) -> &Arc<Coordinators<Self>>;
}

impl HostedCoordinator for GroupCoordinatorShard {
    fn coordinators(broker: &Broker) -> &Arc<Coordinators<Self>> {
        &broker.0.groups
    }
}

impl HostedCoordinator for TxnCoordinatorShard {
    fn coordinators(broker: &Broker) -> &Arc<Coordinators<Self>> {
        &broker.0.transactions
    }
}

impl Broker {
    /// Returns the local shard for a group or transactional id, if this broker has a replica of its partition.
    pub fn coordinator<C: HostedCoordinator>(&self, id: &str) -> Result<Arc<Shard<C>>, ErrorCode> {
        let image = self.image();
        let topic = image.topics().named(C::TOPIC.name).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let index = partition_for(id, topic.partition_count());
        C::coordinators(self).get(index).ok_or(ErrorCode::NotCoordinator)
    }

    /// Returns all shards of one kind whose partitions this broker leads.
    pub fn coordinators<C: HostedCoordinator>(&self) -> Vec<Arc<Shard<C>>> {
        C::coordinators(self).all().into_iter().filter(|shard| shard.is_leader()).collect()
    }

    /// Returns the broker that coordinates a group or transactional id, creating the internal topic on first use. If
    /// the current leader is suspected to be dead, waits briefly for a new one.
    pub async fn find_coordinator<C: HostedCoordinator>(&self, id: &str) -> Option<NodeId> {
        if let Err(error) = self.ensure_internal_topic(C::TOPIC).await {
            warn!(
                event = "internal_topic.create_failed",
                topic = C::TOPIC.name,
                %error,
                "failed to create an internal topic"
            );
            return None;
        }
        let is_healthy = |node: &NodeId| !self.0.context.suspects.contains(*node, self.0.context.now());
        let mut images = self.images();
        let has_leader = images.wait_for(|image| leader_for(image, C::TOPIC, id).as_ref().is_some_and(is_healthy));
        drop(timeout(FIND_COORDINATOR_TIMEOUT, has_leader).await);
        leader_for(&self.image(), C::TOPIC, id).filter(is_healthy)
    }
}

fn leader_for(image: &Image, topic: &InternalTopic, id: &str) -> Option<NodeId> {
    let topic = image.topics().named(topic.name)?;
    let leader = topic.partition(partition_for(id, topic.partition_count()))?.state.leader?;
    image.nodes().is_active(leader).then_some(leader)
}
