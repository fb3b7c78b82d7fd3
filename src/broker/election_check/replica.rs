//! One broker's replica: a log in memory, the real state machine, and the broker's rules for the log's state.

use std::mem;

use super::model::{Outage, Settings};
use crate::base::ids::{LeaderEpoch, LogEnd, LogState, Offset};
use crate::replication_rules::follower::Follower;
use crate::replication_rules::leader::Leader;
use crate::replication_rules::{EpochEnd, EpochLookup, LogOffsets};

#[derive(Clone, Default)]
pub(super) struct Log {
    /// The leader epoch of each record. Together with the offset, it identifies the record.
    pub records: Vec<LeaderEpoch>,
    /// Each leader epoch with its start offset. The last epoch may have no records.
    pub epochs: Vec<(LeaderEpoch, usize)>,
    pub flushed: usize,
}

impl Log {
    pub fn end(&self) -> Offset {
        Offset(self.records.len() as i64)
    }

    pub fn offsets(&self) -> LogOffsets {
        LogOffsets::new(Offset(0), self.end(), Offset(self.flushed as i64))
    }

    /// Returns the end that the broker reports, which follows `end_with_epoch` of the real log.
    pub fn end_with_epoch(&self) -> LogEnd {
        let epoch = self.epochs.last().map_or(LogEnd::EMPTY.epoch, |(epoch, _)| *epoch);
        LogEnd { epoch, offset: self.end() }
    }

    pub fn begin_epoch(&mut self, epoch: LeaderEpoch) {
        self.drop_empty_epoch();
        self.epochs.push((epoch, self.records.len()));
    }

    fn drop_empty_epoch(&mut self) {
        let end = self.records.len();
        self.epochs.retain(|(_, start)| *start < end);
    }

    /// Copies the leader's remaining records. Like a real follower, it also copies an epoch that has no records.
    pub fn catch_up_with(&mut self, leader: Self) {
        assert!(leader.records.starts_with(&self.records), "the leader accepted a follower whose log has diverged");
        self.records = leader.records;
        self.epochs = leader.epochs;
    }

    pub fn truncate(&mut self, to: usize) {
        self.lose_tail(to);
        self.drop_empty_epoch();
    }

    /// Keeps only the first `kept` records. An epoch that starts at the new end survives, because it has its own file.
    fn lose_tail(&mut self, kept: usize) {
        self.records.truncate(kept);
        self.epochs.retain(|(_, start)| *start <= kept);
        self.flushed = self.flushed.min(kept);
    }
}

impl EpochLookup for Log {
    fn end_offset_for(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let index = self.epochs.iter().rposition(|(known, _)| *known <= epoch)?;
        let end = self.epochs.get(index + 1).map_or(self.records.len(), |(_, start)| *start);
        Some(EpochEnd { epoch: self.epochs[index].0, end: Offset(end as i64) })
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.records.last().copied()
    }

    fn compacted_to(&self) -> Offset {
        Offset(0)
    }

    fn expired_to(&self) -> Offset {
        Offset(0)
    }
}

#[derive(Clone)]
pub(super) enum Role {
    Stopped { high_watermark: Offset },
    Follower(Follower),
    Leader(Leader),
}

#[derive(Clone)]
pub(super) struct Replica {
    pub role: Role,
    pub log: Log,
    pub state: LogState,
    /// Whether a log exists. A log that is gone is replaced only once the partition has a leader.
    pub has_log: bool,
    /// Whether the replica has ever lost a record or its log. The broker does not know this.
    pub has_lost_data: bool,
}

impl Replica {
    pub fn new() -> Self {
        let role = Role::Stopped { high_watermark: Offset(0) };
        Self { role, log: Log::default(), state: LogState::Intact, has_log: true, has_lost_data: false }
    }

    pub fn is_running(&self) -> bool {
        !matches!(self.role, Role::Stopped { .. })
    }

    pub fn high_watermark(&self) -> Offset {
        match &self.role {
            Role::Stopped { high_watermark } => *high_watermark,
            Role::Follower(follower) => follower.high_watermark(),
            Role::Leader(leader) => leader.high_watermark(),
        }
    }

    /// Stops the replica, and returns the state machine that it was running.
    pub fn stop(&mut self) -> Role {
        let high_watermark = self.high_watermark();
        mem::replace(&mut self.role, Role::Stopped { high_watermark })
    }

    /// Returns whether `outage` would take anything from this replica.
    pub fn loses_data_in(&self, outage: Outage) -> bool {
        match outage {
            Outage::Clean => false,
            Outage::Crash { kept, .. } => kept < self.log.records.len(),
            Outage::Wipe => true,
        }
    }

    /// Opens the log after `outage`. `is_listed_as_flushed` is set if the metadata's `flushed` set has the replica.
    pub fn start(&mut self, outage: Outage, is_listed_as_flushed: bool, settings: Settings) {
        self.has_lost_data |= self.loses_data_in(outage);
        match outage {
            Outage::Clean => self.log.flushed = self.log.records.len(),
            Outage::Crash { kept, .. } => self.log.lose_tail(kept),
            Outage::Wipe => {
                self.log = Log::default();
                self.has_log = false;
            }
        }
        let ceiling = match outage {
            Outage::Clean => LogState::Intact,
            Outage::Crash { .. } if is_listed_as_flushed => LogState::Intact,
            Outage::Crash { has_evidence: true, .. } => LogState::Truncated,
            Outage::Crash { .. } if settings.trusts_page_cache => LogState::Intact,
            Outage::Crash { .. } => LogState::MaybeTruncated,
            Outage::Wipe => LogState::Missing,
        };
        self.state = self.state.min(ceiling);

        // The saved high watermark can be lost together with the tail, so a loss does not always leave evidence.
        let high_watermark = self.high_watermark().min(self.log.end());
        self.role = Role::Follower(Follower::new(self.log.offsets(), high_watermark));
    }
}
