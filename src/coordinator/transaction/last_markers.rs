//! Remembers where each partition has stored a producer's last markers, so that a leader can notice and repair a loss.
//!
//! A partition that has lost committed records may still have a transaction open that has long ended. Its producer's
//! next marker would end that transaction too, and could expose aborted records. With transaction version 2, the
//! producer epoch shows that these are two transactions. Older clients keep their epoch, so the position of the last
//! marker is the only evidence: a transaction whose batches all lie before it has ended.
//!
//! That transaction has the outcome of the first marker that was stored after its last batch. Three positions divide
//! the log so that this outcome is usually known, however many markers were lost:
//!
//! ```text
//!   ── forgotten ──┬── only aborts ──┬── only commits ──┬── no marker yet ──►
//!            aborts_after      commits_after           last
//! ```
//!
//! Each history is a record of its own, because a producer may have written to far more partitions than its current
//! transaction includes. It is written atomically with the record after which the marker is never sent again. A marker
//! that is repeated after a failover is therefore never compared with its own position, and counts only once.
//!
//! Leader epochs can repeat after the metadata was lost. That loss also fences every producer, so no new batch is ever
//! compared with a position from before it.

use std::collections::BTreeMap;

use super::metadata::{Decision, PartitionId, TXN_VERSION_2, TxnMetadata};
use crate::base::ids::{LogEnd, ProducerEpoch, ProducerId};

/// A producer, and a partition that it has written to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MarkerKey {
    pub producer: ProducerId,
    pub partition: PartitionId,
}

/// The position of a marker in a partition that needs it no longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MarkerPosition {
    /// The marker ends at this position, and has ended whatever its producer had open.
    Stored(LogEnd),
    /// The marker was due at this position, but proves nothing about the batches before it.
    LeftOut(LogEnd),
    /// The partition has refused the marker, and has named no position.
    Unknown,
}

/// The markers of one producer in one partition. [`LogEnd::EMPTY`] stands for a marker that does not exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OutcomeHistory {
    /// The end of the last marker.
    pub last: LogEnd,
    /// All markers after this position are commits.
    pub commits_after: LogEnd,
    /// All markers after this position, up to `commits_after`, are aborts.
    pub aborts_after: LogEnd,
    /// All markers after this position have bumped the producer epoch.
    pub bumps_after: LogEnd,
    /// The producer epochs of the first and the last of those markers.
    pub bump_epochs: Option<(ProducerEpoch, ProducerEpoch)>,
    /// An operator's marker may have ended the batches before this position, with either outcome. It is recorded before
    /// it is appended, so it may not exist. That is why it has no part in the other positions.
    pub operator_end: LogEnd,
    /// Whether a transaction has ended since `last` without a position.
    pub has_gap: bool,
    /// The producer epoch of the last commit marker that bumped the epoch, and the end of the marker before it.
    pub bumped_commit: Option<(ProducerEpoch, LogEnd)>,
}

/// The part of a [`OutcomeHistory`] in which a batch ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Span {
    Forgotten,
    Aborts,
    Commits,
    AfterLastMarker,
}

impl OutcomeHistory {
    pub const EMPTY: Self = Self {
        last: LogEnd::EMPTY,
        commits_after: LogEnd::EMPTY,
        aborts_after: LogEnd::EMPTY,
        bumps_after: LogEnd::EMPTY,
        bump_epochs: None,
        operator_end: LogEnd::EMPTY,
        has_gap: false,
        bumped_commit: None,
    };

    pub fn span_of(&self, end: LogEnd) -> Span {
        if end < self.aborts_after {
            Span::Forgotten
        } else if end < self.commits_after {
            Span::Aborts
        } else if end < self.last {
            Span::Commits
        } else {
            Span::AfterLastMarker
        }
    }

    /// Returns the history after the producer's next marker.
    pub fn with_marker(mut self, decision: Decision, position: MarkerPosition) -> Self {
        if decision.is_commit && decision.version >= TXN_VERSION_2 && !self.has_gap {
            self.bumped_commit = Some((decision.producer.epoch, self.last));
        }

        let (end, follows_last) = match position {
            MarkerPosition::Stored(end) => (end, !self.has_gap && end >= self.last),
            MarkerPosition::LeftOut(end) => (end, false),
            MarkerPosition::Unknown => return Self { has_gap: true, ..self },
        };
        if decision.version < TXN_VERSION_2 {
            self.bumps_after = end;
            self.bump_epochs = None;
        } else {
            let epoch = decision.producer.epoch;
            let (first, last) = self.bump_epochs.unwrap_or((epoch, epoch));
            self.bump_epochs = Some((first.min(epoch), last.max(epoch)));
        }
        if !follows_last {
            self.aborts_after = end;
            self.commits_after = end;
        } else if !decision.is_commit {
            // An abort that follows another one extends their run. One that follows a commit begins a new run.
            if self.commits_after < self.last {
                self.aborts_after = self.last;
            }
            self.commits_after = end;
        }
        Self { last: end, has_gap: false, ..self }
    }
}

/// The histories that the coordinator's log holds.
#[derive(Default)]
pub(super) struct LastMarkers {
    histories: BTreeMap<MarkerKey, OutcomeHistory>,
    /// The number of histories of each producer that has any. Every update of a transaction needs it for its charges.
    counts: BTreeMap<ProducerId, usize>,
}

impl LastMarkers {
    pub fn histories(&self) -> &BTreeMap<MarkerKey, OutcomeHistory> {
        &self.histories
    }

    pub fn insert(&mut self, key: MarkerKey, history: OutcomeHistory) {
        if self.histories.insert(key, history).is_none() {
            *self.counts.entry(key.producer).or_default() += 1;
        }
    }

    pub fn remove(&mut self, key: MarkerKey) {
        if self.histories.remove(&key).is_none() {
            return;
        }
        match self.count(key.producer) - 1 {
            0 => self.counts.remove(&key.producer),
            remaining => self.counts.insert(key.producer, remaining),
        };
    }

    pub fn history(&self, key: MarkerKey) -> OutcomeHistory {
        self.histories.get(&key).copied().unwrap_or(OutcomeHistory::EMPTY)
    }

    /// Returns the end of a partition's log just after a producer's last marker.
    pub fn get(&self, producer: ProducerId, partition: PartitionId) -> Option<LogEnd> {
        let last = self.history(MarkerKey { producer, partition }).last;
        (last != LogEnd::EMPTY).then_some(last)
    }

    /// Returns the number of partitions in which a producer has a history.
    pub fn count(&self, producer: ProducerId) -> usize {
        self.counts.get(&producer).copied().unwrap_or(0)
    }

    /// Returns the known positions of a producer's last markers in these partitions.
    pub fn find_all(&self, producer: ProducerId, partitions: &[PartitionId]) -> BTreeMap<PartitionId, LogEnd> {
        partitions.iter().filter_map(|partition| Some((*partition, self.get(producer, *partition)?))).collect()
    }
}

/// A marker that its partition needs no longer, and that the coordinator's log does not show yet.
#[derive(Clone, Copy)]
pub(super) struct UnsavedMarker {
    pub decision: Decision,
    pub position: MarkerPosition,
    pub is_deferred: bool,
}

impl UnsavedMarker {
    /// Returns whether no coordinator sends the marker to `partition` again once `txn` is in the log.
    pub fn is_settled_by(&self, txn: &TxnMetadata, partition: PartitionId) -> bool {
        if self.is_deferred { !txn.has_deferred_marker(partition) } else { txn.decision().is_none() }
    }
}
