//! Keeps consumers out of the replicas that a restore has reserved, and has the controller cancel that restore.
//! `admin/topic_readers.rs` explains the protocol.
//!
//! Only committed metadata ends a reservation, so a broker that was frozen or cut off keeps refusing. The consumers'
//! retries drive the requests to the controller, so a reservation that no consumer meets costs nothing.

use super::link::broker_origin;
use crate::base::ids::TopicId;
use crate::broker::Broker;
use crate::broker::limits::COMMAND_TIMEOUT;
use crate::controller::Command;
use crate::partition::{NotLeaderReason, Partition, PartitionError};

/// All clients retry this error, in a Fetch and in a ListOffsets request, and keep their positions.
const RESERVED: PartitionError = PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Reserved };

impl Broker {
    /// Records that a consumer may now get a position from `partition`. Fails while a restore may still replace it.
    pub(crate) fn admit_consumer(&self, partition: &Partition) -> Result<(), PartitionError> {
        if partition.readers.try_admit() {
            return Ok(());
        }

        // A request can hold the replica for longer than its topic has the name.
        let image = self.image();
        let Some(topic) = image.topics().named(&partition.name).filter(|it| it.id == partition.topic) else {
            return Err(RESERVED);
        };
        if topic.may_be_replaced_unread() {
            self.cancel_replacement(topic.id);
            return Err(RESERVED);
        }
        partition.readers.release();
        Ok(())
    }

    /// Starts a request to cancel the replacement of `topic`, unless one is in flight.
    fn cancel_replacement(&self, topic: TopicId) {
        let mut cancellations = self.controller().cancellations.lock();
        if cancellations.get(&topic).is_some_and(|task| !task.is_finished()) {
            return;
        }
        cancellations.retain(|_, task| !task.is_finished());

        let broker = self.clone();
        let request = async move {
            let command = Command::CancelReplacement { topic };
            let origin = broker_origin("CancelReplacement");
            // After a failure, the next consumer that is refused starts another request.
            drop(broker.submit(&command, &origin, COMMAND_TIMEOUT).await);
        };
        cancellations.insert(topic, self.world().executor.spawn("broker.cancel_replacement", Box::pin(request)));
    }
}
