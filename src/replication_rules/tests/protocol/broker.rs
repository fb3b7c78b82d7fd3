//! A mock broker with one replica: its state machine, in-memory log, producer state and waiting requests.

use super::client::{Entry, Request};
use crate::base::ids::*;
use crate::base::time::Millis;
use crate::replication_rules::follower::Follower;
use crate::replication_rules::leader::Leader;
use crate::replication_rules::producers::{ProducerRow, Producers, Rollback};
use crate::replication_rules::waiters::ProduceWaiters;
use crate::replication_rules::{EpochEnd, EpochLookup, LogOffsets, StreamId};

/// The part of a mock broker's state that survives a process crash.
#[derive(Clone, Default)]
pub(super) struct Log {
    pub(super) entries: Vec<Entry>,
    /// The `(epoch, start offset)` pairs, including epochs without entries.
    pub(super) epochs: Vec<(LeaderEpoch, Offset)>,
    pub(super) flushed: usize,
    pub(super) high_watermark_checkpoint: Offset,
    snapshot: Vec<ProducerRow>,
    snapshot_at: usize,
    /// The offset of the snapshot from which the producer state was last rebuilt.
    rebuilt_from: usize,
}

impl Log {
    pub(super) fn end(&self) -> Offset {
        Offset(self.entries.len() as i64)
    }

    pub(super) fn ends(&self) -> LogOffsets {
        LogOffsets::new(Offset(0), self.end(), Offset(self.flushed as i64))
    }

    pub(super) fn append(&mut self, entry: Entry) {
        assert!(self.epochs.last().is_none_or(|(epoch, _)| *epoch <= entry.leader_epoch), "leader epoch decreased");
        if self.epochs.last().is_none_or(|(epoch, _)| *epoch < entry.leader_epoch) {
            self.epochs.push((entry.leader_epoch, self.end()));
        }
        self.entries.push(entry);
    }

    pub(super) fn truncate(&mut self, to: Offset) {
        self.entries.truncate(to.0 as usize);
        self.flushed = self.flushed.min(self.entries.len());
        self.epochs.retain(|(_, start)| *start < to);
        if self.snapshot_at > self.entries.len() {
            self.snapshot_at = 0;
            self.snapshot.clear();
        }
    }

    pub(super) fn take_snapshot(&mut self, producers: &Producers) {
        self.snapshot = producers.export();
        self.snapshot_at = self.entries.len();
    }

    pub(super) fn rebuilt_from(&self) -> Offset {
        Offset(self.rebuilt_from as i64)
    }

    /// Rebuilds the producer state from the snapshot and the log entries after it.
    pub(super) fn rebuild_producers(&mut self, high_watermark: Offset, now: Millis) -> Producers {
        self.rebuilt_from = self.snapshot_at;
        let mut producers = Producers::new(usize::MAX);
        producers.begin_import(Offset(self.snapshot_at as i64));
        self.snapshot.iter().for_each(|row| producers.import(row, now));
        for (at, entry) in self.entries.iter().enumerate().skip(self.snapshot_at) {
            producers.record(&entry.batch(Offset(at as i64)), Offset(0), now);
        }
        producers.on_high_watermark(high_watermark);
        producers
    }
}

impl EpochLookup for Log {
    fn end_offset_for(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let index = self.epochs.iter().rposition(|(known, _)| *known <= epoch)?;
        let end = self.epochs.get(index + 1).map_or_else(|| self.end(), |(_, start)| *start);
        Some(EpochEnd { epoch: self.epochs[index].0, end })
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|entry| entry.leader_epoch)
    }

    fn compacted_to(&self) -> Offset {
        Offset(0)
    }

    fn expired_to(&self) -> Offset {
        Offset(0)
    }
}

pub(super) enum Role {
    Down,
    Follower(Follower),
    Leader(Leader),
}

pub(super) struct Broker {
    pub(super) id: NodeId,
    pub(super) epoch: BrokerEpoch,
    pub(super) role: Role,
    pub(super) log: Log,
    pub(super) producers: Producers,
    pub(super) waiters: ProduceWaiters<Request>,
    /// The index of the last metadata version that this broker applied.
    pub(super) applied: usize,
    pub(super) leader: Option<NodeId>,
    pub(super) stream: Option<StreamId>,
    pub(super) open_at: Option<Millis>,
    pub(super) wake_at: Option<Millis>,
    /// Whether the machine crashed and the broker has not registered since, so its log may be incomplete.
    pub(super) lost_tail: bool,
    /// The last observed leader epoch and high watermark. The high watermark never decreases within an epoch.
    pub(super) observed: (LeaderEpoch, Offset),
}

impl Broker {
    pub(super) fn new(id: NodeId) -> Self {
        Self {
            id,
            epoch: BrokerEpoch(i64::from(id.0)),
            role: Role::Down,
            log: Log::default(),
            producers: Producers::new(usize::MAX),
            waiters: ProduceWaiters::default(),
            applied: 0,
            leader: None,
            stream: None,
            open_at: None,
            wake_at: None,
            lost_tail: false,
            observed: (LeaderEpoch(-1), Offset(0)),
        }
    }

    /// Starts a new broker process on the existing log.
    pub(super) fn start(&mut self, epoch: BrokerEpoch, applied: usize, now: Millis) {
        let high_watermark = self.log.high_watermark_checkpoint.min(self.log.end());
        self.role = Role::Follower(Follower::new(self.log.ends(), high_watermark));
        self.producers = self.log.rebuild_producers(high_watermark, now);
        self.epoch = epoch;
        self.applied = applied;
        self.lost_tail = false;
    }

    pub(super) fn crash(&mut self) {
        self.role = Role::Down;
        self.waiters = ProduceWaiters::default();
        (self.leader, self.stream, self.open_at, self.wake_at) = (None, None, None, None);
    }

    pub(super) fn is_up(&self) -> bool {
        !matches!(self.role, Role::Down)
    }

    pub(super) fn high_watermark(&self) -> Offset {
        match &self.role {
            Role::Down => Offset(0),
            Role::Follower(follower) => follower.high_watermark(),
            Role::Leader(leader) => leader.high_watermark(),
        }
    }

    pub(super) fn truncate(&mut self, to: Offset, now: Millis) {
        self.log.truncate(to);
        if self.producers.truncate_to(to) == Rollback::RebuildNeeded {
            self.producers = self.log.rebuild_producers(self.high_watermark(), now);
        }
    }
}
