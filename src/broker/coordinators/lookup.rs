//! Finds a coordinator without waiting, for requests that look up many ids and must not wait for each of them.

use super::{Coordinators, HostedCoordinator};
use crate::base::ids::NodeId;
use crate::coordinator::partition_for;

impl Coordinators<'_> {
    /// Returns the broker that coordinates a group or transactional id. Returns `None` wherever [`Self::find`] would
    /// wait: if the internal topic does not exist, or the id's partition has no leader that is believed to be alive.
    pub(crate) fn find_now<C: HostedCoordinator>(self, id: &str) -> Option<NodeId> {
        let image = self.broker.image();
        let topic = image.topics().named(C::TOPIC.name)?;
        let leader = topic.partition(partition_for(id, topic.partition_count()))?.state.leader?;
        let is_suspected = self.broker.0.context.suspects.contains(leader, self.broker.now());
        (image.nodes().is_active(leader) && !is_suspected).then_some(leader)
    }
}
