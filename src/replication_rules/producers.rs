//! Per-partition state of idempotent and transactional producers, used to detect duplicates and track transactions.
//!
//! ```text
//!   producer 7, epoch 2        seq 0..4   5..9   10..10  11..19  20..20     next: 21
//!   at offset                  100        107    112     113     140
//!                              └──────────── the last five batches ────────────┘
//! ```
//!
//! A batch that matches one of the last five is a duplicate (a producer has at most five requests in flight). It is not
//! appended, and gets the original's response once the original is committed (R14). Followers record batches too, so
//! that the next leader has the same state. Any other batch with a used sequence is rejected as out of order, as in
//! Kafka. It may be a late retry, but it may also carry new records, and acknowledging those would lose them.
//!
//! Transaction markers and transactional offset commits are recorded, but have no sequence. A marker is validated by
//! its epochs alone (`check_marker`). Transactions are verified with the coordinator in `verifications.rs`.
//!
//! The state always matches the log. A producer or coordinator epoch decreases only if the leader had dropped or
//! ignored the producer's state (`copied.rs`), and the followers then lower it too. At the producer limit, a new
//! producer evicts the longest idle ones. A producer with an open transaction or an uncommitted batch is never evicted.
//!
//! To rebuild the state at startup, call `begin_import`, then `import` for each snapshot row, then `record` for each
//! batch after the snapshot.

mod copied;

use std::collections::{BTreeMap, BTreeSet};

use super::markers::{LastMarker, MarkerHistory};
use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::base::ledger::Charge;
use crate::base::time::Millis;
use crate::record::{AbortedTransaction, EndTxnMarker, TransactionMarker, TxnOutcome};

/// Lets a partition exceed its producer limit by `limit / EVICTION_SLACK_DIVISOR`, so that it can evict in bulk.
const EVICTION_SLACK_DIVISOR: usize = 16;

/// The `offset_delta` of a snapshot row that describes a producer's last marker, and not a batch.
const MARKER_ROW: i32 = -1;

/// The `offset_delta` of the snapshot row that names the highest producer id whose marker may have been forgotten.
const FORGOTTEN_ROW: i32 = -2;

/// The producer id, epoch and first sequence number of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerStamp {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// `None` if the batch has no sequence numbers.
    pub first_sequence: Option<Sequence>,
}

/// The batch header fields that producer state tracking needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchInfo {
    /// Ignored when checking for duplicates, which happens before the batch is assigned offsets.
    pub base_offset: Offset,
    pub last_offset_delta: i32,
    /// `None` for producers without idempotence.
    pub stamp: Option<ProducerStamp>,
    pub max_timestamp: i64,
    pub is_control: bool,
    /// The transaction marker of a control batch, unless compaction has removed it.
    pub marker: Option<EndTxnMarker>,
    pub is_transactional: bool,
}

/// The result of checking a group of batches against the producer state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchCheck {
    Append,
    /// All batches are already in the log. Respond with their original offsets once `last_offset` is committed.
    Duplicate {
        base_offset: Offset,
        last_offset: Offset,
        timestamp: i64,
    },
    /// OUT_OF_ORDER_SEQUENCE_NUMBER: the batch does not start at the producer's next sequence number.
    OutOfOrderSequence {
        expected: Sequence,
    },
    /// INVALID_PRODUCER_EPOCH: the producer has already written to this partition with a newer epoch.
    InvalidProducerEpoch {
        current: ProducerEpoch,
    },
    /// The partition is at its producer limit, and no producer can be evicted yet. The client should retry.
    TooManyProducers,
}

/// The error for a write from a producer or transaction coordinator whose epoch is stale.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum FencedError {
    #[error("the write was fenced by the producer's current epoch {current}")]
    ByProducer { current: ProducerEpoch },
    #[error("the write was fenced by the transaction coordinator's current epoch {current}")]
    ByCoordinator { current: i32 },
}

/// One row of a producer snapshot, with the same fields as in Kafka.
///
/// Kafka writes one row per producer, and so remembers only one batch after a restart. Dohle writes a row for each
/// recent batch, oldest first, so a reader that keeps one row per producer ends up with the newest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerRow {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// The producer's last sequence number in its epoch. If -1, `last_offset` is a transaction marker's offset or -1.
    pub last_sequence: i32,
    pub last_offset: Offset,
    pub offset_delta: i32,
    pub timestamp: i64,
    pub coordinator_epoch: i32,
    /// The first offset of the producer's open transaction, or -1 if there is none.
    pub current_txn_first_offset: Offset,
}

/// A transaction that has records in the log, but no marker yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnendedTransaction {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    pub first_offset: Offset,
    /// The offset of the transaction's last batch so far.
    pub last_offset: Offset,
}

/// The result of rolling back the in-memory producer state after a log truncation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(crate) enum Rollback {
    Done,
    /// The earlier state is no longer in memory. Import the snapshot and replay the log.
    RebuildNeeded,
}

/// The state of all producers of one partition.
#[derive(Debug)]
pub struct Producers {
    by_id: BTreeMap<ProducerId, ProducerState>,
    transactions: OngoingTransactions,
    limit: usize,
    /// The offset of the imported snapshot. Batches before it were not replayed.
    imported_to: Offset,
    /// The end of the batches that another cluster may have written. Their state decides no request (`copied.rs`).
    copied_end: Option<Offset>,
    history: MarkerHistory,
}

#[derive(Debug)]
struct ProducerState {
    epoch: ProducerEpoch,
    window: BatchWindow,
    /// The offset of the first batch recorded for this producer.
    first_offset: Offset,
    /// The offset of the producer's last batch without sequence numbers, such as a marker.
    last_unsequenced: Option<Offset>,
    last_marker: LastMarker,
    coordinator_epoch: i32,
    current_txn_first_offset: Option<Offset>,
    /// When this producer last appended. Producer expiry uses this time, because record timestamps can be arbitrary.
    appended_at: Millis,
    /// The charge to the producer's principal for this state, if this replica admitted the producer as the leader.
    charge: Option<Charge>,
}

impl Producers {
    pub fn new(limit: usize) -> Self {
        let (transactions, history) = (OngoingTransactions::default(), MarkerHistory::default());
        Self { by_id: BTreeMap::new(), transactions, limit, imported_to: Offset(0), copied_end: None, history }
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn contains(&self, id: ProducerId) -> bool {
        self.find_own(id).is_some()
    }

    /// Holds `charge` for as long as the producer has state here.
    pub(crate) fn hold_charge(&mut self, id: ProducerId, charge: Charge) {
        if let Some(producer) = self.by_id.get_mut(&id) {
            drop(producer.charge.replace(charge));
        }
    }

    /// Checks batches from one or more requests as a group, without recording any of them.
    pub fn check(&self, batches: &[BatchInfo], high_watermark: Offset) -> BatchCheck {
        let mut first_duplicate = None;
        let mut last = BatchCheck::Append;
        for (index, batch) in batches.iter().enumerate() {
            let Some(stamp) = batch.stamp else { continue };
            let result = self.check_one(&batches[..index], &stamp, batch.last_offset_delta, high_watermark);
            match (result, first_duplicate) {
                (BatchCheck::Duplicate { base_offset, .. }, None) if index == 0 => first_duplicate = Some(base_offset),
                // No single result fits a mix of duplicates and new batches. The caller must check each separately.
                (BatchCheck::Duplicate { .. }, None) | (BatchCheck::Append, Some(_)) => {
                    return BatchCheck::OutOfOrderSequence { expected: stamp.first_sequence.unwrap_or(Sequence(0)) };
                }
                (BatchCheck::Duplicate { .. }, Some(_)) | (BatchCheck::Append, None) => {}
                (rejection, _) => return rejection,
            }
            last = result;
        }
        match (last, first_duplicate) {
            (BatchCheck::Duplicate { last_offset, timestamp, .. }, Some(base_offset)) => {
                BatchCheck::Duplicate { base_offset, last_offset, timestamp }
            }
            _ => last,
        }
    }

    /// Returns whether a batch skips sequences of a producer that has written no records at or after `offset`. Such a
    /// batch cannot be a duplicate, because it follows all of that producer's batches in the log.
    pub(crate) fn skips_sequences_since(&self, stamp: &ProducerStamp, offset: Offset) -> bool {
        let Some(producer) = self.find_own(stamp.id) else { return false };
        let Some(first_sequence) = stamp.first_sequence else { return false };
        let last_batch = self.own_batches(producer).last();
        let last_offset = last_batch.map_or(producer.last_offset(), |batch| batch.last_offset);
        if last_offset >= offset || stamp.epoch < producer.epoch {
            return false;
        }
        match last_batch.filter(|_| stamp.epoch == producer.epoch) {
            Some(batch) => batch.last_sequence.plus(1).is_before(first_sequence),
            None => first_sequence != Sequence(0),
        }
    }

    /// Checks that the producer epoch is not stale. This is the only check for transactional offset commits.
    pub(crate) fn check_epoch(&self, id: ProducerId, epoch: ProducerEpoch) -> Result<(), FencedError> {
        match self.find_own(id) {
            Some(producer) if epoch < producer.epoch => Err(FencedError::ByProducer { current: producer.epoch }),
            _ => Ok(()),
        }
    }

    /// Checks that a marker may be appended. Duplicates are allowed, because a coordinator may retry a written marker.
    pub(crate) fn check_marker(&self, marker: &TransactionMarker) -> Result<(), FencedError> {
        self.check_epoch(marker.producer, marker.epoch)?;
        let Some(producer) = self.find_own(marker.producer) else { return Ok(()) };

        // Since transaction version 2, a marker bumps the epoch. A marker with the current epoch is therefore a
        // duplicate or late, and must not end a transaction that has begun since.
        let is_late =
            marker.version >= 2 && marker.epoch == producer.epoch && producer.current_txn_first_offset.is_some();
        if is_late {
            return Err(FencedError::ByProducer { current: producer.epoch });
        }

        // A replaced coordinator can still be sending the marker of a transaction that its successor has completed.
        // That marker could end the producer's next transaction.
        if marker.coordinator_epoch < producer.coordinator_epoch {
            return Err(FencedError::ByCoordinator { current: producer.coordinator_epoch });
        }
        Ok(())
    }

    /// Records a batch that the leader has validated. If the batch aborts a transaction, returns that transaction.
    pub fn record(&mut self, batch: &BatchInfo, high_watermark: Offset, at: Millis) -> Option<AbortedTransaction> {
        self.history.skip_to(batch.base_offset);
        self.history.continue_at(batch.base_offset.plus(i64::from(batch.last_offset_delta) + 1));
        let stamp = batch.stamp?;
        let hard_limit = self.limit.saturating_add(self.limit / EVICTION_SLACK_DIVISOR);
        if self.by_id.len() >= hard_limit && !self.by_id.contains_key(&stamp.id) {
            self.evict(batch, high_watermark);
        }

        // A marker advances the epoch too. That is how a partition learns that the coordinator has fenced a producer.
        let is_continuation = batch.is_transactional && stamp.first_sequence.is_some_and(|first| first != Sequence(0));
        let may_be_forgotten = is_continuation || self.history.may_have_forgotten(stamp.id);
        let last_marker = if may_be_forgotten { LastMarker::Unknown } else { LastMarker::None };
        let new_state = || ProducerState { last_marker, ..ProducerState::new(stamp.epoch, batch.base_offset, at) };
        let producer = self.by_id.entry(stamp.id).or_insert_with(new_state);
        producer.appended_at = at;
        producer.set_epoch(stamp.epoch);
        if batch.is_control {
            return producer.end_transaction(&stamp, batch, &mut self.transactions);
        }

        match stamp.first_sequence {
            Some(first_sequence) => producer.window.push(batch.metadata(first_sequence)),
            None => producer.last_unsequenced = Some(batch.base_offset),
        }

        // Only the first batch opens the transaction. The last stable offset cannot pass that batch until the
        // transaction's marker is committed.
        if batch.is_transactional && producer.current_txn_first_offset.is_none() {
            producer.current_txn_first_offset = Some(batch.base_offset);
            self.transactions.begin(batch.base_offset);
        }
        None
    }

    /// Returns the producer epoch of the producer's open transaction, if it has one.
    pub(crate) fn transaction_epoch(&self, id: ProducerId) -> Option<ProducerEpoch> {
        self.open_transaction(id).map(|open| open.epoch)
    }

    pub(crate) fn open_transaction(&self, id: ProducerId) -> Option<UnendedTransaction> {
        self.by_id.get(&id)?.open_transaction(id)
    }

    pub(crate) fn last_marker(&self, id: ProducerId) -> LastMarker {
        self.find_own(id).map_or(LastMarker::Unknown, |producer| self.history.check(producer.last_marker))
    }

    /// Records that the log continues at `offset`, even if this state has not seen all batches before it.
    pub(crate) fn skip_to(&mut self, offset: Offset) {
        self.history.skip_to(offset);
    }

    pub(crate) fn has_open_transaction(&self) -> bool {
        !self.transactions.open.is_empty()
    }

    pub(crate) fn count_open_transactions(&self) -> usize {
        self.transactions.open.len()
    }

    /// Returns all open transactions, ordered by producer id.
    pub(crate) fn open_transactions(&self) -> impl Iterator<Item = UnendedTransaction> {
        self.by_id.iter().filter_map(|(id, producer)| producer.open_transaction(*id))
    }

    /// Returns the open transactions whose producers have appended nothing for `idle_ms`.
    pub(crate) fn idle_transactions(&self, now: Millis, idle_ms: u64) -> Vec<UnendedTransaction> {
        if !self.has_open_transaction() {
            return Vec::new();
        }
        let idle = self.by_id.iter().filter(|(_, producer)| now.ms_since(producer.appended_at) >= idle_ms);
        idle.filter_map(|(id, producer)| producer.open_transaction(*id)).collect()
    }

    /// Returns the producer whose open transaction holds back the last stable offset, and how long it has been idle.
    pub(crate) fn blocker(&self, now: Millis) -> Option<(ProducerId, u64)> {
        let first = self.transactions.first()?;
        let (id, producer) =
            self.by_id.iter().find(|(_, producer)| producer.current_txn_first_offset == Some(first))?;
        Some((*id, now.ms_since(producer.appended_at)))
    }

    /// Completes transactions whose markers are now committed. Returns whether the first unstable offset changed.
    pub(crate) fn on_high_watermark(&mut self, high_watermark: Offset) -> bool {
        let before = self.transactions.first();
        self.transactions.commit(high_watermark);
        self.transactions.first() != before
    }

    /// Returns the offset up to which `read_committed` consumers may read. The result is at least `log_start`, because
    /// the first records of an open transaction may have been deleted.
    pub(crate) fn last_stable_offset(&self, high_watermark: Offset, log_start: Offset) -> Offset {
        self.transactions.first().unwrap_or(high_watermark).min(high_watermark).max(log_start)
    }

    /// Discards the state of batches at or after `end`, after the log was truncated.
    pub(crate) fn truncate_to(&mut self, end: Offset) -> Rollback {
        // A producer whose first batch was truncated had no state before it, so removing the producer is exact.
        self.by_id.retain(|_, producer| producer.first_offset < end);
        self.history.truncate_to(end);

        // The state in memory is not enough if a truncated marker reopens its transaction, or if the log now ends
        // before the imported snapshot, which includes the effects of truncated batches.
        let may_reopen = !self.transactions.truncate_to(end) || self.history.has_forgotten_from(end);
        let is_known = !may_reopen && end >= self.imported_to;
        let mut rollback = if is_known { Rollback::Done } else { Rollback::RebuildNeeded };

        // A producer's epoch and next sequence can be rolled back only to a batch that is still in its window. A batch
        // without sequences, such as a marker, may have changed an epoch whose old value is not kept.
        for producer in self.by_id.values_mut() {
            let truncated = producer.window.truncate_to(end);
            let unsequenced_truncated = producer.last_unsequenced.is_some_and(|at| at >= end);
            if unsequenced_truncated || (truncated && producer.window.is_empty()) {
                rollback = Rollback::RebuildNeeded;
            }
            producer.current_txn_first_offset = producer.current_txn_first_offset.filter(|first| *first < end);
        }
        rollback
    }

    /// Removes producers that have been idle for `idle_ms`, unless they have an uncommitted batch or open transaction.
    pub(crate) fn expire(&mut self, now: Millis, idle_ms: u64, high_watermark: Offset) {
        self.remove_unpinned(high_watermark, |producer| now.ms_since(producer.appended_at) >= idle_ms);
    }

    fn remove_unpinned(&mut self, high_watermark: Offset, is_expired: impl Fn(&ProducerState) -> bool) {
        self.by_id.retain(|id, producer| {
            let is_kept = producer.is_pinned(high_watermark) || !is_expired(producer);
            if !is_kept {
                self.history.forget(*id, producer.last_marker);
            }
            is_kept
        });
    }

    /// Returns the rows of a snapshot. The rows about markers come before their producer's batches, so that a reader
    /// that keeps one row per producer drops them.
    pub(crate) fn snapshot_rows(&self) -> Vec<ProducerRow> {
        let forgotten = self.history.forgotten_to.map(|producer_id| ProducerRow {
            producer_id,
            producer_epoch: ProducerEpoch(0),
            last_sequence: -1,
            last_offset: Offset(-1),
            offset_delta: FORGOTTEN_ROW,
            timestamp: -1,
            coordinator_epoch: -1,
            current_txn_first_offset: Offset(-1),
        });
        let mut rows = Vec::from_iter(forgotten);
        for (id, state) in &self.by_id {
            rows.extend(state.marker_row(*id, self.history.check(state.last_marker)));
            rows.extend(state.rows(*id));
        }
        rows
    }

    /// Returns the rows of the producers' recent batches, sorted by producer id.
    pub(crate) fn export(&self) -> Vec<ProducerRow> {
        self.by_id.iter().flat_map(|(id, producer)| producer.rows(*id)).collect()
    }

    /// Returns the row of each producer's last batch, sorted by producer id.
    pub(crate) fn last_rows(&self) -> Vec<ProducerRow> {
        self.by_id.iter().filter_map(|(id, producer)| producer.rows(*id).last()).collect()
    }

    /// Starts importing a snapshot that was taken at `offset`.
    pub(crate) fn begin_import(&mut self, offset: Offset) {
        self.imported_to = offset;
        self.history.continue_at(offset);
    }

    /// Restores one producer from a snapshot row. `at` is the time of the producer's last append.
    pub(crate) fn import(&mut self, row: &ProducerRow, at: Millis) {
        if row.offset_delta == FORGOTTEN_ROW && row.last_sequence < 0 {
            self.history.forget(row.producer_id, LastMarker::Unknown);
            return;
        }

        // The producer's first offset is unknown. Use -1 so that a truncation never drops the producer as newly added.
        let new_state = || ProducerState::new(row.producer_epoch, Offset(-1), at);
        let producer = self.by_id.entry(row.producer_id).or_insert_with(new_state);
        producer.appended_at = at;
        producer.set_epoch(row.producer_epoch);
        producer.coordinator_epoch = row.coordinator_epoch;
        producer.current_txn_first_offset = Some(row.current_txn_first_offset).filter(|first| first.0 >= 0);
        if let Some(first) = producer.current_txn_first_offset {
            self.transactions.begin(first);
        }
        if row.offset_delta == MARKER_ROW && row.last_sequence < 0 {
            let is_known = row.last_offset.0 >= 0;
            producer.last_marker = if is_known { LastMarker::At(row.last_offset) } else { LastMarker::Unknown };
        } else if row.last_offset.0 >= 0 && row.last_sequence >= 0 {
            producer.window.push(BatchEntry {
                last_sequence: Sequence(row.last_sequence),
                last_offset: row.last_offset,
                offset_delta: row.offset_delta,
                timestamp: row.timestamp,
            });
        } else if row.last_offset.0 >= 0 {
            producer.last_unsequenced = Some(row.last_offset);
        }
    }

    fn check_one(&self, prior: &[BatchInfo], stamp: &ProducerStamp, delta: i32, high_watermark: Offset) -> BatchCheck {
        let Some(first_sequence) = stamp.first_sequence else { return BatchCheck::Append };

        // The earlier batches of the same append are not recorded yet, but this batch must continue from them.
        let before = prior.iter().rev().find_map(|batch| {
            let same = batch.stamp.filter(|other| other.id == stamp.id)?;
            Some((same.epoch, same.first_sequence.map(|first| first.plus(batch.last_offset_delta))))
        });
        let existing = self.find_own(stamp.id).map(|producer| (producer.epoch, self.own_batches(producer)));
        let recorded = existing.map(|(epoch, batches)| (epoch, batches.last().map(|batch| batch.last_sequence)));
        let state = before.or(recorded);
        let Some((epoch, last_sequence)) = state else {
            return self.check_capacity(prior.len(), high_watermark);
        };

        if stamp.epoch < epoch {
            return BatchCheck::InvalidProducerEpoch { current: epoch };
        }

        // Look for a duplicate before checking the sequence. A retry repeats an old sequence, and would otherwise be
        // rejected although its records are in the log.
        if let Some((recorded_epoch, batches)) = existing
            && recorded_epoch == stamp.epoch
            && let Some(original) = batches.iter().find(|batch| batch.has_sequences(first_sequence, delta))
        {
            return original.as_duplicate();
        }

        // A new epoch starts at sequence 0 (KIP-360), even if a transaction marker was already written in it.
        let last_in_epoch = if stamp.epoch == epoch { last_sequence } else { None };
        let expected = last_in_epoch.map_or(Sequence(0), |last| last.plus(1));
        match first_sequence == expected {
            true => BatchCheck::Append,
            false => BatchCheck::OutOfOrderSequence { expected },
        }
    }

    /// Checks that the partition has room for a new producer. `earlier` is the number of preceding batches in the same
    /// append; each is assumed to add a producer too. As in Kafka, a new producer may start at any sequence number,
    /// because it may be an old producer whose state has expired or been deleted.
    fn check_capacity(&self, earlier: usize, high_watermark: Offset) -> BatchCheck {
        let surplus = (self.by_id.len() + earlier + 1).saturating_sub(self.limit);
        let evictable = self.by_id.values().filter(|producer| !producer.is_pinned(high_watermark));
        match evictable.take(surplus).count() == surplus {
            true => BatchCheck::Append,
            false => BatchCheck::TooManyProducers,
        }
    }

    /// Evicts the producers whose last batches are the oldest, to make room for the producer of `batch`.
    ///
    /// Followers and recovery do not know the leader's high watermark at the time of the append. They can still evict
    /// in log order, because `check_capacity` passed on the leader only if enough of the oldest producers were
    /// committed. Markers and transactional offset commits skip that check, so they evict only producers known to be
    /// safe to drop.
    fn evict(&mut self, batch: &BatchInfo, high_watermark: Offset) {
        let was_admitted = batch.stamp.is_some_and(|stamp| stamp.first_sequence.is_some());
        let is_evictable = |producer: &ProducerState| match was_admitted || producer.window.is_empty() {
            true => !producer.is_pinned(high_watermark.max(batch.base_offset)),
            false => !producer.is_pinned(high_watermark),
        };
        let idle = self.by_id.iter().filter(|(_, producer)| is_evictable(producer));
        // Evict producers without a retryable batch first. Markers can add such producers without a capacity check.
        let mut idle: Vec<_> = idle.map(|(id, state)| (!state.window.is_empty(), state.last_offset(), *id)).collect();
        idle.sort_unstable();
        let surplus = (self.by_id.len() + 1).saturating_sub(self.limit);
        for (.., id) in idle.into_iter().take(surplus) {
            if let Some(producer) = self.by_id.remove(&id) {
                self.history.forget(id, producer.last_marker);
            }
        }
    }
}

impl ProducerState {
    fn new(epoch: ProducerEpoch, first_offset: Offset, now: Millis) -> Self {
        Self {
            epoch,
            window: BatchWindow::default(),
            first_offset,
            last_unsequenced: None,
            last_marker: LastMarker::None,
            coordinator_epoch: -1,
            current_txn_first_offset: None,
            appended_at: now,
            charge: None,
        }
    }

    fn open_transaction(&self, producer: ProducerId) -> Option<UnendedTransaction> {
        let first_offset = self.current_txn_first_offset?;
        Some(UnendedTransaction { producer, epoch: self.epoch, first_offset, last_offset: self.last_offset() })
    }

    /// Moves to another producer epoch and resets the sequences. An older epoch appears in the log only if the leader
    /// had dropped this producer's state. The next leader must recognize the retries of such a batch too, as in Kafka.
    fn set_epoch(&mut self, epoch: ProducerEpoch) {
        if epoch != self.epoch {
            self.epoch = epoch;
            self.window = BatchWindow::default();
        }
    }

    /// Applies a control batch, and returns the transaction that it aborts, if any.
    fn end_transaction(
        &mut self,
        stamp: &ProducerStamp,
        batch: &BatchInfo,
        transactions: &mut OngoingTransactions,
    ) -> Option<AbortedTransaction> {
        self.last_unsequenced = Some(batch.base_offset);
        self.last_marker = LastMarker::At(batch.base_offset);
        if let Some(marker) = batch.marker {
            self.coordinator_epoch = marker.coordinator_epoch;
        }

        // A marker finds no open transaction if it is a duplicate, or if the producer added this partition but never
        // wrote to it. Such a marker aborts nothing.
        let first = self.current_txn_first_offset.take()?;
        let last_stable = transactions.end(first, batch.base_offset);
        let is_aborted = batch.marker.is_some_and(|marker| marker.outcome == TxnOutcome::Abort);
        is_aborted.then_some(AbortedTransaction { producer: stamp.id, first, last: batch.base_offset, last_stable })
    }

    fn last_offset(&self) -> Offset {
        self.window.last().map(|batch| batch.last_offset).max(self.last_unsequenced).unwrap_or(self.first_offset)
    }

    /// Returns whether the producer has an uncommitted batch or an open transaction, and so must not be removed.
    fn is_pinned(&self, high_watermark: Offset) -> bool {
        let in_flight = !self.window.is_empty() && self.last_offset() >= high_watermark;
        in_flight || self.current_txn_first_offset.is_some()
    }

    /// Returns the snapshot row that stores `last_marker`, unless that has its initial value.
    fn marker_row(&self, id: ProducerId, last_marker: LastMarker) -> Option<ProducerRow> {
        let last_offset = match last_marker {
            LastMarker::None => return None,
            LastMarker::At(offset) => offset,
            LastMarker::Unknown => Offset(-1),
        };
        let oldest = self.rows(id).next()?;
        Some(ProducerRow { last_sequence: -1, last_offset, offset_delta: MARKER_ROW, ..oldest })
    }

    fn rows(&self, id: ProducerId) -> impl Iterator<Item = ProducerRow> {
        // Compaction uses the row's last offset to decide which of the producer's batches to keep.
        let last_offset = self.last_unsequenced.unwrap_or(Offset(-1));
        let placeholder = BatchEntry { last_sequence: Sequence(-1), last_offset, offset_delta: 0, timestamp: -1 };
        let batches = if self.window.is_empty() { vec![placeholder] } else { self.window.batches().to_vec() };
        batches.into_iter().map(move |batch| ProducerRow {
            producer_id: id,
            producer_epoch: self.epoch,
            last_sequence: batch.last_sequence.0,
            last_offset: batch.last_offset,
            offset_delta: batch.offset_delta,
            timestamp: batch.timestamp,
            coordinator_epoch: self.coordinator_epoch,
            current_txn_first_offset: self.current_txn_first_offset.unwrap_or(Offset(-1)),
        })
    }
}

impl BatchInfo {
    fn metadata(&self, first_sequence: Sequence) -> BatchEntry {
        BatchEntry {
            last_sequence: first_sequence.plus(self.last_offset_delta),
            last_offset: self.base_offset.plus(i64::from(self.last_offset_delta)),
            offset_delta: self.last_offset_delta,
            timestamp: self.max_timestamp,
        }
    }
}

/// The transactions that have no committed marker yet. Each transaction is identified by its first offset.
///
/// ```text
///   producer 1     ├────────── M              M: its marker          last stable offset: where producer 1 began,
///   producer 2           ├────────────                               because its marker is not committed yet
///                      high watermark ▲
/// ```
///
/// Each transaction takes at most two offsets of memory, and is dropped once its marker is committed.
#[derive(Debug, Default)]
struct OngoingTransactions {
    /// The first offsets of transactions that have no marker yet.
    open: BTreeSet<Offset>,
    /// Maps a transaction's first offset to its marker's offset while the marker is uncommitted.
    ending: BTreeMap<Offset, Offset>,
}

impl OngoingTransactions {
    /// Returns the first offset of the oldest unfinished transaction.
    fn first(&self) -> Option<Offset> {
        let ending = self.ending.first_key_value().map(|(first, _)| *first);
        self.open.first().copied().into_iter().chain(ending).min()
    }

    fn begin(&mut self, first: Offset) {
        self.open.insert(first);
    }

    /// Records a transaction's marker. Returns the last stable offset that will apply once the marker is committed.
    fn end(&mut self, first: Offset, marker: Offset) -> Offset {
        self.open.remove(&first);
        self.ending.insert(first, marker);
        self.open.first().copied().unwrap_or(marker.plus(1))
    }

    /// Drops the transactions whose markers are below the high watermark.
    fn commit(&mut self, high_watermark: Offset) {
        self.ending.retain(|_, marker| *marker >= high_watermark);
    }

    /// Drops open transactions that start at or after `end`. Returns false if a marker was truncated, which reopens its
    /// transaction; the producer state must then be rebuilt from the log.
    fn truncate_to(&mut self, end: Offset) -> bool {
        self.open.retain(|first| *first < end);
        self.ending.values().all(|marker| *marker < end)
    }
}

/// The number of batches remembered per producer. A Kafka client has at most this many in flight to one broker.
const WINDOW_SIZE: usize = 5;

/// A record's sequence number within its producer epoch. It wraps to 0 after `i32::MAX`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Sequence(pub i32);

impl Sequence {
    pub fn plus(self, count: i32) -> Self {
        Self(self.0.wrapping_add(count) & i32::MAX)
    }

    /// Returns whether `self` precedes `other`, allowing for wraparound. The sequences must be close together.
    pub(crate) fn is_before(self, other: Self) -> bool {
        (1..i32::MAX / 2).contains(&self.distance_to(other))
    }

    fn distance_to(self, later: Self) -> i32 {
        later.0.wrapping_sub(self.0) & i32::MAX
    }
}

/// The sequence, offsets and timestamp of one appended batch.
#[derive(Clone, Copy, Debug)]
struct BatchEntry {
    pub last_sequence: Sequence,
    pub last_offset: Offset,
    pub offset_delta: i32,
    pub timestamp: i64,
}

impl BatchEntry {
    pub(crate) fn base_offset(&self) -> Offset {
        self.last_offset.plus(-i64::from(self.offset_delta))
    }

    fn has_sequences(&self, first: Sequence, offset_delta: i32) -> bool {
        self.last_sequence == first.plus(offset_delta) && self.offset_delta == offset_delta
    }

    fn as_duplicate(&self) -> BatchCheck {
        let Self { last_offset, timestamp, .. } = *self;
        BatchCheck::Duplicate { base_offset: self.base_offset(), last_offset, timestamp }
    }
}

/// A producer's most recent batches, oldest first. Stored inline because a partition may have many producers.
#[derive(Clone, Debug)]
struct BatchWindow {
    batches: [BatchEntry; WINDOW_SIZE],
    len: u8,
}

impl Default for BatchWindow {
    fn default() -> Self {
        let empty = BatchEntry { last_sequence: Sequence(-1), last_offset: Offset(-1), offset_delta: 0, timestamp: -1 };
        Self { batches: [empty; WINDOW_SIZE], len: 0 }
    }
}

impl BatchWindow {
    pub fn batches(&self) -> &[BatchEntry] {
        &self.batches[..usize::from(self.len)]
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn last(&self) -> Option<&BatchEntry> {
        self.batches().last()
    }

    pub fn push(&mut self, batch: BatchEntry) {
        if usize::from(self.len) == WINDOW_SIZE {
            self.batches.rotate_left(1);
            self.len -= 1;
        }
        self.batches[usize::from(self.len)] = batch;
        self.len += 1;
    }

    /// Removes the batches that end at or after `end`. Returns whether any were removed.
    pub fn truncate_to(&mut self, end: Offset) -> bool {
        let kept = self.batches().partition_point(|batch| batch.last_offset < end) as u8;
        let truncated = kept < self.len;
        self.len = kept;
        truncated
    }
}
