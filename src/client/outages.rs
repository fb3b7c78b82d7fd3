//! Tracks the partitions that a reader cannot read, so that it can read the others and report these.
//!
//! ```text
//!   failing ──► reported ──► final
//!      └───────────┴──► cleared, when the leader responds again
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::ClientError;
use crate::base::ids::{Offset, PartitionIndex};

/// How long an ordinary failover may take. A reader reports no shorter failure of a leader, and waits no longer for a
/// partition that has no leader.
const FAILOVER_TIME: Duration = Duration::from_secs(3);

/// How long a reader waits for a leader to return metadata, offsets, or records that are known to exist.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// A partition that cannot be read.
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    pub partition: PartitionIndex,
    /// The offset at which reading stopped, if it had started.
    pub offset: Option<Offset>,
    pub error: ClientError,
    /// Whether the reader has given the partition up.
    pub is_final: bool,
    since: Instant,
}

impl Outage {
    fn has_no_leader(&self) -> bool {
        matches!(self.error, ClientError::NoLeader(_))
    }
}

#[derive(Default)]
pub(super) struct Outages {
    partitions: BTreeMap<PartitionIndex, Outage>,
    /// The partitions of the last report, and whether each was final.
    reported: Vec<(PartitionIndex, bool)>,
}

impl Outages {
    /// Records a failed attempt. An error that is not retriable gives the partition up.
    pub(super) fn record(&mut self, partition: PartitionIndex, offset: Option<Offset>, error: ClientError) {
        let earlier = self.partitions.get(&partition);
        let since = earlier.map_or_else(Instant::now, |outage| outage.since);
        let is_final = !error.is_retriable() || earlier.is_some_and(|outage| outage.is_final);
        self.partitions.insert(partition, Outage { partition, offset, error, is_final, since });
    }

    pub(super) fn clear(&mut self, partition: PartitionIndex) {
        self.partitions.remove(&partition);
    }

    /// Forgets the partitions that are not final, because the reader may no longer own them.
    pub(super) fn clear_waiting(&mut self) {
        self.partitions.retain(|_, outage| outage.is_final);
    }

    /// Gives up the partitions that have failed for too long.
    pub(super) fn give_up_overdue(&mut self) {
        for outage in self.partitions.values_mut() {
            let limit = if outage.has_no_leader() { FAILOVER_TIME } else { LEADER_TIMEOUT };
            outage.is_final |= outage.since.elapsed() >= limit;
        }
    }

    pub(super) fn give_up_all(&mut self) {
        self.partitions.values_mut().for_each(|outage| outage.is_final = true);
    }

    pub(super) fn is_final(&self, partition: PartitionIndex) -> bool {
        self.partitions.get(&partition).is_some_and(|outage| outage.is_final)
    }

    pub(super) fn has_final(&self) -> bool {
        self.partitions.values().any(|outage| outage.is_final)
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.partitions.values().any(|outage| !outage.is_final)
    }

    /// Returns the outages that the user should know of, if they have changed since the last report.
    pub(super) fn take_report(&mut self) -> Option<Vec<Outage>> {
        let is_notable = |it: &&Outage| it.is_final || it.has_no_leader() || it.since.elapsed() >= FAILOVER_TIME;
        let notable: Vec<&Outage> = self.partitions.values().filter(is_notable).collect();
        let summary: Vec<_> = notable.iter().map(|outage| (outage.partition, outage.is_final)).collect();
        if summary == self.reported {
            return None;
        }
        self.reported = summary;
        Some(notable.into_iter().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn report(outages: &mut Outages) -> Option<Vec<(i32, bool)>> {
        outages.give_up_overdue();
        Some(outages.take_report()?.iter().map(|outage| (outage.partition.0, outage.is_final)).collect())
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_without_a_leader_is_reported_and_given_up_sooner_than_a_slow_one() {
        let mut outages = Outages::default();
        outages.record(PartitionIndex(0), None, ClientError::NoLeader("orders-0".into()));
        outages.record(PartitionIndex(1), None, ClientError::NoAddress);
        assert_eq!(report(&mut outages), Some(vec![(0, false)]));
        assert_eq!(report(&mut outages), None);

        advance(FAILOVER_TIME).await;
        assert_eq!(report(&mut outages), Some(vec![(0, true), (1, false)]));

        advance(LEADER_TIMEOUT).await;
        outages.record(PartitionIndex(1), None, ClientError::NoAddress);
        outages.clear(PartitionIndex(0));
        assert_eq!(report(&mut outages), Some(vec![(1, true)]));
    }
}
