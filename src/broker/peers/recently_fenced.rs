//! Keeps recently fenced brokers in metadata responses for a short time.
//!
//! A client whose connection broke immediately requests metadata. If the dead broker were missing from that response,
//! librdkafka would decommission it before moving its partitions, and then move them by a slower path (0.3 to 0.9 s
//! instead of 0.1 s in version 2.12). Listing the dead broker is harmless, as the client has just lost its connection.
//!
//! There is at most one entry per broker, and entries expire automatically.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use crate::base::ids::NodeId;
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::metadata::nodes::Node;
use crate::metadata::{Delta, Image};

/// How long a fenced broker is still advertised, so that its clients can learn the new leaders and coordinators. Kafka
/// takes this long to detect a dead broker, and clients rely on that.
const FENCED_ADVERTISE_TIME: Duration = Duration::from_secs(9);

/// The time for which librdkafka caches a coordinator.
const COORDINATOR_CACHE_TIME: Duration = Duration::from_secs(15 * 60);

/// The time at which each recently fenced broker was fenced.
#[derive(Default)]
pub(crate) struct RecentlyFenced(Mutex<BTreeMap<NodeId, Millis>>);

impl RecentlyFenced {
    /// Records the brokers that a metadata change fenced or removed, and drops expired entries.
    pub(crate) fn on_metadata(&self, old: &Image, new: &Image, delta: &Delta, now: Millis) {
        let is_unfenced = |image: &Image, node: &NodeId| image.nodes().get(*node).is_some_and(|node| !node.is_fenced());
        let fenced = delta.nodes.iter().filter(|node| is_unfenced(old, node) && !is_unfenced(new, node));
        let mut fenced_at = self.lock();
        fenced_at.retain(|_, at| now.since(*at) < COORDINATOR_CACHE_TIME);
        fenced_at.extend(fenced.map(|node| (*node, now)));
    }

    /// Returns whether a broker is advertised to clients. Unfenced and very recently fenced brokers are advertised.
    pub(crate) fn is_advertised(&self, node: &Node, now: Millis) -> bool {
        !node.is_fenced() || self.lock().get(&node.id).is_some_and(|at| is_recent(*at, now))
    }

    /// Returns whether a broker was fenced recently enough that clients may still have it cached as a coordinator.
    pub(crate) fn may_be_cached(&self, now: Millis) -> bool {
        self.lock().values().any(|at| now.since(*at) < COORDINATOR_CACHE_TIME)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Millis>> {
        self.0.lock()
    }
}

fn is_recent(at: Millis, now: Millis) -> bool {
    now.since(at) < FENCED_ADVERTISE_TIME
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{BrokerEpoch, DirectoryId, MetadataIndex, Uuid};
    use crate::base::time::to_millis;
    use crate::metadata::MetadataRecord;
    use crate::metadata::nodes::Registration;

    const NODE: NodeId = NodeId(2);
    const EPOCH: BrokerEpoch = BrokerEpoch(5);

    /// Builds an image in which the node has registered, and then applies `records`.
    fn image(records: &[MetadataRecord]) -> Image {
        let registration = Box::new(Registration::example(2));
        let mut image = Image::default();
        image.apply(
            MetadataIndex(1),
            &MetadataRecord::NodeIdAllocated { node: NODE, directory: DirectoryId(Uuid([2; 16])) },
        );
        let registered = MetadataRecord::NodeRegistered { node: NODE, epoch: EPOCH, at: WallMillis(0), registration };
        image.apply(MetadataIndex(2), &registered);
        records.iter().for_each(|record| image.apply(MetadataIndex(3), record));
        image
    }

    #[test]
    fn fenced_broker_is_advertised_for_a_short_time() {
        let (recently_fenced, delta) = (RecentlyFenced::default(), Delta { nodes: [NODE].into(), ..Delta::default() });
        let unfenced = image(&[MetadataRecord::NodeUnfenced { node: NODE, epoch: EPOCH }]);
        let fenced = image(&[]);
        let is_listed =
            |image: &Image, at: u64| recently_fenced.is_advertised(image.nodes().get(NODE).unwrap(), Millis(at));
        assert!(is_listed(&unfenced, 0));
        assert!(!is_listed(&fenced, 0), "a broker that was never unfenced should not be advertised");
        recently_fenced.on_metadata(&unfenced, &fenced, &delta, Millis(1_000));
        assert!(is_listed(&fenced, 1_000 + to_millis(FENCED_ADVERTISE_TIME) - 1));
        assert!(!is_listed(&fenced, 1_000 + to_millis(FENCED_ADVERTISE_TIME)));
    }
}
