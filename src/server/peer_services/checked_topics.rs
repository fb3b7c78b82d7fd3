//! Remembers the replicas of the topics that this broker has reported as unread (`admin/topic_readers.rs`).
//!
//! A restore checks for readers again after it has replaced such a topic. The replicas are closed by then, so their
//! traffic counters are kept here. Clients are never refused, so an admin node that dies leaves nothing to undo.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::base::ids::TopicId;
use crate::base::sync::Mutex;
use crate::grpc::controller::FoundReader;
use crate::partition::Traffic;

/// How many topics are remembered. Each is needed for a few seconds, and one that was forgotten counts as read.
const MAX_CHECKED_TOPICS: usize = 64;

/// The traffic counters of a topic's replicas, by partition index.
pub(super) type ReplicaTraffic = BTreeMap<i32, Arc<Traffic>>;

/// The topics that were last found unread, oldest first.
#[derive(Clone, Default)]
pub(crate) struct CheckedTopics(Arc<Mutex<VecDeque<(TopicId, ReplicaTraffic)>>>);

impl CheckedTopics {
    /// Looks for a reader of `partitions` among a topic's `open` replicas, and remembers them if there is none.
    pub(super) fn check(&self, topic: TopicId, partitions: &[i32], open: ReplicaTraffic) -> FoundReader {
        let found = find_reader(partitions, Some(&open));
        if found == FoundReader::default() {
            let mut topics = self.0.lock();
            topics.retain(|(id, _)| *id != topic);
            if topics.len() == MAX_CHECKED_TOPICS {
                topics.pop_front();
            }
            topics.push_back((topic, open));
        }
        found
    }

    /// Looks for a reader of `partitions` among the replicas that [`Self::check`] has remembered.
    pub(super) fn check_again(&self, topic: TopicId, partitions: &[i32]) -> FoundReader {
        let topics = self.0.lock();
        let remembered = topics.iter().find(|(id, _)| *id == topic);
        find_reader(partitions, remembered.map(|(_, replicas)| replicas))
    }
}

fn find_reader(partitions: &[i32], replicas: Option<&ReplicaTraffic>) -> FoundReader {
    let mut found = FoundReader::default();
    for index in partitions {
        match replicas.and_then(|replicas| replicas.get(index)) {
            Some(traffic) if traffic.has_reader() => found.read_partition = Some(*index),
            Some(_) => {}
            None => found.closed_partition = Some(*index),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    fn topic(number: u8) -> TopicId {
        TopicId(Uuid([number; 16]))
    }

    #[test]
    fn a_read_after_the_first_check_is_found_once_the_replica_is_gone() {
        let checked = CheckedTopics::default();
        let traffic = Arc::new(Traffic::default());
        let open = ReplicaTraffic::from([(3, Arc::clone(&traffic))]);
        assert_eq!(checked.check(topic(1), &[3], open), FoundReader::default());
        assert_eq!(checked.check_again(topic(1), &[3]), FoundReader::default());

        traffic.note_reader();
        drop(traffic);

        // The first check of a concurrent restore finds the replica closed, and must not erase what is known of it.
        assert_eq!(checked.check(topic(1), &[3], ReplicaTraffic::new()).closed_partition, Some(3));
        assert_eq!(checked.check_again(topic(1), &[3]).read_partition, Some(3));
    }

    #[test]
    fn a_replica_that_is_not_remembered_is_never_called_unread() {
        let checked = CheckedTopics::default();
        assert_eq!(checked.check_again(topic(0), &[0]).closed_partition, Some(0));

        for number in 0..=MAX_CHECKED_TOPICS as u8 {
            checked.check(topic(number), &[0], ReplicaTraffic::from([(0, Arc::default())]));
        }
        assert_eq!(checked.check_again(topic(0), &[0]).closed_partition, Some(0));
        assert_eq!(checked.check_again(topic(1), &[0]), FoundReader::default());

        // This partition was added after the first check.
        assert_eq!(checked.check_again(topic(1), &[0, 1]).closed_partition, Some(1));
    }
}
