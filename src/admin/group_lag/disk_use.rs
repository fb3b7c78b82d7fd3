//! Adds up the replicas on each disk that is short of space, so that a finding can show whether they are the cause.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::base::ids::{PartitionIndex, TopicId};
use crate::broker::Broker;

type ReplicaKey = (TopicId, PartitionIndex);

#[derive(Default)]
pub(crate) struct DiskUse {
    replicas: BTreeMap<ReplicaKey, u64>,
    /// The sum for each measured log directory, or `None` if the size of one of its replicas is unknown.
    directories: BTreeMap<Arc<Path>, Option<u64>>,
}

impl DiskUse {
    /// Returns the size of the replicas in a log directory, if it is known.
    pub fn replica_bytes(&self, directory: &Path) -> Option<u64> {
        *self.directories.get(directory)?
    }

    /// Measures the disks that are at least three quarters full, or that can count as nearly full with this value of
    /// `dohle.findings.disk.min.free.percent`. It visits every replica, so call it on a worker.
    pub(super) fn measure(broker: &Broker, min_free_percent: u64, previous: Option<&Self>) -> Self {
        let percent = min_free_percent.saturating_mul(5).div_ceil(2).clamp(25, 100);
        let disks = broker.disk_conditions().into_iter();
        let short = disks.filter(|disk| disk.space.is_some_and(|space| space.free <= space.total / 100 * percent));
        let mut usage = Self { directories: short.map(|disk| (disk.path, Some(0))).collect(), ..Self::default() };
        if !usage.directories.is_empty() {
            for replica in broker.partitions() {
                usage.add(&replica.log_dir(), (replica.topic, replica.index), replica.try_size(), previous);
            }
        }
        usage
    }

    /// Counts a replica. A busy or hung one has no `size` because it is locked, and keeps its previous size.
    fn add(&mut self, directory: &Path, key: ReplicaKey, size: Option<u64>, previous: Option<&Self>) {
        let Some(sum) = self.directories.get_mut(directory) else { return };
        let size = size.or_else(|| previous?.replicas.get(&key).copied());
        *sum = sum.zip(size).map(|(sum, size)| sum + size);
        self.replicas.extend(size.map(|size| (key, size)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    #[test]
    fn a_locked_replica_keeps_its_size_or_makes_the_sum_unknown() {
        let directory = Path::new("/a");
        let measure = |sizes: [Option<u64>; 2], previous: Option<&DiskUse>| {
            let mut usage = DiskUse::default();
            usage.directories.insert(directory.into(), Some(0));
            for (index, size) in (0..).zip(sizes) {
                usage.add(directory, (TopicId(Uuid([1; 16])), PartitionIndex(index)), size, previous);
            }
            usage
        };
        let first = measure([None, Some(5)], None);
        assert_eq!(first.replica_bytes(directory), None);
        assert_eq!(measure([Some(2), None], Some(&first)).replica_bytes(directory), Some(7));
    }
}
