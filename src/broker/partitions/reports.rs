//! Builds the broker's reports about its replicas: their health, and the logs of partitions without a leader.
//!
//! Neither report takes the lock of a partition on a stalled disk, because a hung call may be holding it.

use std::collections::{BTreeMap, BTreeSet};

use super::{OfflineCause, Partitions, find_assigned};
use crate::base::ids::{LogEnd, LogState};
use crate::broker::storage::copies::PartitionKey;
use crate::controller::ReplicaHealth;
use crate::metadata::Image;
use crate::metadata::nodes::{LogReport, LogReports};
use crate::metadata::partitions::Partition as Assigned;

impl Partitions {
    /// Returns the replicas whose health differs from what `image` records, by their actual health.
    pub fn health_changes(&self, image: &Image) -> BTreeMap<ReplicaHealth, Vec<PartitionKey>> {
        let stalled = self.stalled_replicas();
        let mut keys: BTreeSet<PartitionKey> = self.offline.borrow().keys().chain(&stalled).copied().collect();
        {
            let watched = self.watched();
            keys.extend(watched.damaged.iter().chain(&watched.flagged));
        }
        let mut changes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for key in keys {
            let Some((_, assigned)) = find_assigned(image, key, self.context.me) else { continue };
            let health = self.health_of(key, assigned, stalled.contains(&key));
            if health != ReplicaHealth::recorded(assigned, self.context.me) {
                changes.entry(health).or_default().push(key);
            }
        }
        changes
    }

    fn health_of(&self, key: PartitionKey, assigned: &Assigned, is_stalled: bool) -> ReplicaHealth {
        let is_recorded_offline = assigned.is_in(self.context.me, assigned.state.offline);
        let damaged = self.get(key.0, key.1).filter(|partition| partition.is_damaged());
        match (self.offline_cause(key), damaged) {
            (Some(OfflineCause::Unusable | OfflineCause::FailedInUse), _) => ReplicaHealth::Offline,
            (Some(OfflineCause::Delayed), _) if is_recorded_offline => ReplicaHealth::Offline,
            // A damaged replica keeps serving until it can be rebuilt, which begins with leaving the ISR.
            (_, Some(it)) if self.can_spare(assigned) && self.log_dirs.can_rebuild(&it) => ReplicaHealth::Offline,
            (_, Some(_)) => ReplicaHealth::Impaired,
            _ if is_stalled => ReplicaHealth::Impaired,
            _ => ReplicaHealth::Online,
        }
    }

    /// Returns whether the partition can do without this replica's log until it has been copied again.
    ///
    /// The controller leaves an impaired replica in the ISR only while the min ISR needs it. Its log is then one of the
    /// copies that `acks=all` promises, so such logs are replaced one at a time, once no further replica can join.
    ///
    /// The metadata must already show the damage. That puts the reports of all replicas in one order, so replicas that
    /// are damaged at the same time cannot each rely on the others.
    fn can_spare(&self, assigned: &Assigned) -> bool {
        if ReplicaHealth::recorded(assigned, self.context.me) == ReplicaHealth::Online {
            return false;
        }
        let is_first_in_line = assigned.state.isr == assigned.all()
            && assigned.state.impaired.first_position() == assigned.position(self.context.me);
        self.has_source(assigned) && (is_first_in_line || !assigned.is_in(self.context.me, assigned.state.isr))
    }

    /// Returns a report for each replica of a partition that has no leader in `image`. A replica is left out only while
    /// a responsive disk is opening its log.
    pub fn log_reports(&self, image: &Image) -> LogReports {
        let leaderless = self.watched().leaderless.clone();
        let stalled = if leaderless.is_empty() { BTreeSet::new() } else { self.stalled_replicas() };
        let report = |key: PartitionKey| {
            let (_, assigned) =
                find_assigned(image, key, self.context.me).filter(|(_, it)| it.state.leader.is_none())?;
            let (state, end) = if stalled.contains(&key) { (LogState::Unreadable, None) } else { self.describe(key)? };
            Some((key, LogReport { leader_epoch: assigned.state.leader_epoch, state, end }))
        };
        leaderless.into_iter().filter_map(report).collect()
    }

    fn describe(&self, key: PartitionKey) -> Option<(LogState, Option<LogEnd>)> {
        if let Some(partition) = self.get(key.0, key.1) {
            return Some((self.log_dirs.state_of(&partition), Some(partition.end_with_epoch())));
        }
        if self.offline_cause(key).is_some() {
            return Some((LogState::Unreadable, None));
        }
        self.watched().missing.contains(&key).then_some((LogState::Missing, None))
    }

    /// Returns the replicas that use a stalled disk, or are waiting for one.
    fn stalled_replicas(&self) -> BTreeSet<PartitionKey> {
        let mut keys = BTreeSet::new();
        for (disk, queue) in self.queues.iter().enumerate().filter(|(disk, _)| self.log_dirs.is_stalled(*disk)) {
            keys.extend(self.log_dirs.keys_in_use(disk));
            keys.extend(queue.pending_opens().into_iter().filter(|key| self.get(key.0, key.1).is_none()));
        }
        keys
    }

    /// Returns the number of open replicas that are damaged.
    pub(crate) fn damaged_count(&self) -> usize {
        let keys = self.watched().damaged.clone();
        keys.into_iter().filter(|key| self.get(key.0, key.1).is_some_and(|it| it.is_damaged())).count()
    }
}
