//! Producers: which batch of which one is already in the log, and whose transactions are open.
//!
//! ```text
//!   producer 7, epoch 2        seq 0..4   5..9   10..10  11..19  20..20     next: 21
//!   at offset                  100        107    112     113     140
//!                              └──────────── the last five batches ────────────┘
//! ```
//!
//! A batch that is one of the last five is a duplicate: it is not appended, and answered as the original was, once the
//! high watermark has passed the original (R14). Five, because a producer has at most five requests in flight. Leader
//! and followers record every batch they append, so that the next leader knows what the last one knew.
//!
//! Any other batch with a used sequence is rejected as out of order, as in Kafka. It may be a late retry, but it may
//! also carry new records, and acknowledging those would lose them.
//!
//! The marker that ends a transaction has no sequence, and neither have offsets that are committed in one: both are
//! recorded, but not by sequence. A marker is judged by its epochs alone (`check_marker`).
//!
//! Invariants: what is recorded is what the log holds; a producer with an open transaction or an uncommitted batch is
//! never forgotten; the epoch of a producer never falls, nor does that of its coordinator.
//!
//! The number of producers is bounded. At the limit, a new producer evicts those that have been idle the longest.
//!
//! Rebuilt at start in this order: `import_from` and `import` for the snapshot and its rows, then `record` for every
//! batch of the log after it.
//!
//! Absent on purpose: whether a coordinator knows of a transaction (`verifications.rs`); the other checks of produced
//! batches (`record/check.rs`).

use std::collections::BTreeMap;

pub use super::sequences::Sequence;
use super::sequences::{Mark, Window};
use super::transactions::Transactions;
use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::base::time::Millis;
use crate::record::{AbortedTransaction, EndTxnMarker, TransactionMarker, TxnOutcome};

/// The limit may be exceeded by this fraction of it, so that many producers are forgotten at once.
const SURPLUS_PART: usize = 16;

/// Who sent a batch, and its place among the sender's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// `None` if the records are not numbered.
    pub first_sequence: Option<Sequence>,
}

/// A batch's header, as far as it is judged here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchInfo {
    /// Not looked at by `check`: the batch has no offset yet.
    pub base_offset: Offset,
    pub last_offset_delta: i32,
    /// `None` for producers without idempotence.
    pub stamp: Option<Stamp>,
    pub max_timestamp: i64,
    pub is_control: bool,
    /// What a control batch says, unless compaction has emptied it.
    pub marker: Option<EndTxnMarker>,
    pub is_transactional: bool,
}

/// What is to be done with batches that are judged together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Append,
    /// All are in the log already. Answer with these once the high watermark is past `last_offset`.
    Duplicate {
        base_offset: Offset,
        last_offset: Offset,
        timestamp: i64,
    },
    /// OUT_OF_ORDER_SEQUENCE_NUMBER.
    OutOfOrderSequence {
        expected: Sequence,
    },
    /// INVALID_PRODUCER_EPOCH: a later incarnation has written here.
    InvalidProducerEpoch {
        current: ProducerEpoch,
    },
    /// The partition is at its producer limit, and none of them can be evicted yet. The client should retry.
    TooManyProducers,
}

/// Who has come since somebody who wants to write in the name of a producer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Fenced {
    #[error("the producer has written here in epoch {current}")]
    ByProducer { current: ProducerEpoch },
    #[error("a transaction coordinator of epoch {current} has written here")]
    ByCoordinator { current: i32 },
}

/// One row of a producer snapshot, in the columns of Kafka's.
///
/// Kafka writes one row per producer and so remembers one batch after a restart. Here a producer has a row for each
/// batch of its window, oldest first: a reader that keeps one row per producer, as Kafka does, ends up with the newest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerRow {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// -1: no numbered batch in this epoch yet. `last_offset` is that of a marker then, or -1.
    pub last_sequence: i32,
    pub last_offset: Offset,
    pub offset_delta: i32,
    pub timestamp: i64,
    pub coordinator_epoch: i32,
    /// -1: none is open.
    pub current_txn_first_offset: Offset,
}

/// Whether what is in memory was enough to undo the truncated batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Rollback {
    Done,
    /// The truncated batches had pushed out what came before them: import and record again.
    RebuildNeeded,
}

/// The producers of one partition.
#[derive(Debug)]
pub struct Producers {
    known: BTreeMap<ProducerId, Producer>,
    transactions: Transactions,
    count_max: usize,
    /// What happened before this offset is known from a snapshot only.
    imported_to: Offset,
}

#[derive(Clone, Debug)]
struct Producer {
    epoch: ProducerEpoch,
    window: Window,
    /// The first batch seen when nothing was known of this producer.
    since: Offset,
    /// The last batch that the window does not have: a marker, or one whose records are not numbered.
    last_unnumbered: Option<Offset>,
    coordinator_epoch: i32,
    current_txn_first_offset: Option<Offset>,
    /// R14: idle time is counted from here, not from the records' own timestamps, which may be of any year.
    appended_at: Millis,
}

impl Producers {
    pub fn new(count_max: usize) -> Self {
        Self { known: BTreeMap::new(), transactions: Transactions::default(), count_max, imported_to: Offset(0) }
    }

    pub fn len(&self) -> usize {
        self.known.len()
    }

    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    pub fn knows(&self, id: ProducerId) -> bool {
        self.known.contains_key(&id)
    }

    /// Judges batches together, of one request or of several: nothing is recorded before all of them may be appended.
    pub fn check(&self, batches: &[BatchInfo], high_watermark: Offset) -> Verdict {
        let mut first_duplicate = None;
        let mut last = Verdict::Append;
        for (place, batch) in batches.iter().enumerate() {
            let Some(stamp) = batch.stamp else { continue };
            let verdict = self.judge(&batches[..place], &stamp, batch.last_offset_delta, high_watermark);
            match (verdict, first_duplicate) {
                (Verdict::Duplicate { base_offset, .. }, None) if place == 0 => first_duplicate = Some(base_offset),
                // Some are in the log and some are not, and no single answer fits: each is to be judged by itself.
                (Verdict::Duplicate { .. }, None) | (Verdict::Append, Some(_)) => {
                    return Verdict::OutOfOrderSequence { expected: stamp.first_sequence.unwrap_or(Sequence(0)) };
                }
                (Verdict::Duplicate { .. }, Some(_)) | (Verdict::Append, None) => {}
                (refusal, _) => return refusal,
            }
            last = verdict;
        }
        match (last, first_duplicate) {
            (Verdict::Duplicate { last_offset, timestamp, .. }, Some(base_offset)) => {
                Verdict::Duplicate { base_offset, last_offset, timestamp }
            }
            _ => last,
        }
    }

    /// Whether no later incarnation of a producer has written here: all that is asked of offsets in a transaction.
    pub fn check_epoch(&self, id: ProducerId, epoch: ProducerEpoch) -> Result<(), Fenced> {
        match self.known.get(&id) {
            Some(producer) if epoch < producer.epoch => Err(Fenced::ByProducer { current: producer.epoch }),
            _ => Ok(()),
        }
    }

    /// Whether a marker may be appended. One that is repeated may: its coordinator does not know that it is there.
    pub fn check_marker(&self, marker: &TransactionMarker) -> Result<(), Fenced> {
        self.check_epoch(marker.producer, marker.epoch)?;
        let Some(producer) = self.known.get(&marker.producer) else { return Ok(()) };
        // From version 2 on a marker brings the next epoch. With the present one it has come before, or it is late:
        // then it must not end the transaction that has begun since.
        let is_late =
            marker.version >= 2 && marker.epoch == producer.epoch && producer.current_txn_first_offset.is_some();
        if is_late {
            return Err(Fenced::ByProducer { current: producer.epoch });
        }
        if marker.coordinator_epoch < producer.coordinator_epoch {
            return Err(Fenced::ByCoordinator { current: producer.coordinator_epoch });
        }
        Ok(())
    }

    /// A batch was appended at this time, here or by the leader that sent it: it was judged there. Returns the
    /// transaction that was given up with it, if one was.
    pub fn record(&mut self, batch: &BatchInfo, high_watermark: Offset, at: Millis) -> Option<AbortedTransaction> {
        let stamp = batch.stamp?;
        let room = self.count_max.saturating_add(self.count_max / SURPLUS_PART);
        if self.known.len() >= room && !self.known.contains_key(&stamp.id) {
            self.evict(batch, high_watermark);
        }
        let fresh = || Producer::new(stamp.epoch, batch.base_offset, at);
        let producer = self.known.entry(stamp.id).or_insert_with(fresh);
        producer.appended_at = at;
        producer.enter(stamp.epoch);
        if batch.is_control {
            return producer.end_transaction(&stamp, batch, &mut self.transactions);
        }
        match stamp.first_sequence.filter(|_| stamp.epoch == producer.epoch) {
            Some(first_sequence) => producer.window.push(batch.mark(first_sequence)),
            None => producer.last_unnumbered = Some(batch.base_offset),
        }
        if batch.is_transactional && producer.current_txn_first_offset.is_none() {
            producer.current_txn_first_offset = Some(batch.base_offset);
            self.transactions.begin(batch.base_offset);
        }
        None
    }

    /// Whether this incarnation of a producer has begun a transaction here that has not ended.
    pub fn is_in_transaction(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.transaction_epoch(id) == Some(epoch)
    }

    /// In which epoch a producer has a transaction open, if it has.
    pub fn transaction_epoch(&self, id: ProducerId) -> Option<ProducerEpoch> {
        self.known.get(&id).filter(|it| it.current_txn_first_offset.is_some()).map(|it| it.epoch)
    }

    /// Everything below this offset is committed. Says whether `read_committed` consumers have waited for that behind a
    /// transaction.
    pub fn on_high_watermark(&mut self, high_watermark: Offset) -> bool {
        let before = self.transactions.first();
        self.transactions.commit(high_watermark);
        self.transactions.first() != before
    }

    /// Up to where `read_committed` consumers may read: where the first transaction begins whose end is not committed.
    /// It may begin before the log does, when records were deleted.
    pub fn last_stable_offset(&self, high_watermark: Offset, log_start: Offset) -> Offset {
        self.transactions.first().unwrap_or(high_watermark).min(high_watermark).max(log_start)
    }

    /// The log was truncated to `end`: forgets the batches from there on.
    pub fn truncate_to(&mut self, end: Offset) -> Rollback {
        self.known.retain(|_, producer| producer.since < end);
        let is_known = self.transactions.truncate_to(end) && end >= self.imported_to;
        let mut rollback = if is_known { Rollback::Done } else { Rollback::RebuildNeeded };
        for producer in self.known.values_mut() {
            let cut = producer.window.truncate_to(end);
            let unnumbered_cut = producer.last_unnumbered.is_some_and(|at| at >= end);
            if unnumbered_cut || (cut && producer.window.is_empty()) {
                rollback = Rollback::RebuildNeeded;
            }
            producer.current_txn_first_offset = producer.current_txn_first_offset.filter(|first| *first < end);
        }
        rollback
    }

    /// Forgets producers that have not written for `idle_ms`, but none with an uncommitted batch or an open
    /// transaction.
    pub fn expire(&mut self, now: Millis, idle_ms: u64, high_watermark: Offset) {
        self.known.retain(|_, producer| {
            producer.must_be_kept(high_watermark) || now.ms_since(producer.appended_at) < idle_ms
        });
    }

    /// The rows of a snapshot, in ascending order of producer.
    pub fn export(&self) -> Vec<ProducerRow> {
        self.known.iter().flat_map(|(id, producer)| producer.rows(*id)).collect()
    }

    /// A snapshot that was taken at this offset is about to be imported.
    pub fn import_from(&mut self, offset: Offset) {
        self.imported_to = offset;
    }

    /// Takes up a row of a snapshot, whose batch was appended at this time.
    pub fn import(&mut self, row: &ProducerRow, at: Millis) {
        // Where this producer began is unknown: no truncation may take the snapshot's first batch for it.
        let fresh = || Producer::new(row.producer_epoch, Offset(-1), at);
        let producer = self.known.entry(row.producer_id).or_insert_with(fresh);
        producer.appended_at = at;
        producer.enter(row.producer_epoch);
        producer.coordinator_epoch = row.coordinator_epoch;
        producer.current_txn_first_offset = Some(row.current_txn_first_offset).filter(|first| first.0 >= 0);
        if let Some(first) = producer.current_txn_first_offset {
            self.transactions.begin(first);
        }
        if row.last_offset.0 >= 0 && row.last_sequence >= 0 {
            producer.window.push(Mark {
                last_sequence: Sequence(row.last_sequence),
                last_offset: row.last_offset,
                offset_delta: row.offset_delta,
                timestamp: row.timestamp,
            });
        } else if row.last_offset.0 >= 0 {
            producer.last_unnumbered = Some(row.last_offset);
        }
    }

    fn judge(&self, earlier: &[BatchInfo], stamp: &Stamp, last_offset_delta: i32, high_watermark: Offset) -> Verdict {
        let Some(first_sequence) = stamp.first_sequence else { return Verdict::Append };
        let before = earlier.iter().rev().find_map(|batch| {
            let same = batch.stamp.filter(|other| other.id == stamp.id)?;
            Some((same.epoch, same.first_sequence.map(|first| first.plus(batch.last_offset_delta))))
        });
        let known = self.known.get(&stamp.id);
        let state = before.or_else(|| known.map(|producer| (producer.epoch, producer.window.last_sequence())));
        let Some((epoch, last_sequence)) = state else {
            return self.admit(earlier.len(), high_watermark);
        };
        if stamp.epoch < epoch {
            return Verdict::InvalidProducerEpoch { current: epoch };
        }
        if let Some(original) =
            known.and_then(|producer| producer.original(stamp.epoch, first_sequence, last_offset_delta))
        {
            return original;
        }
        // A new epoch starts at 0 (KIP-360); so does one of which only a transaction marker was written.
        let within = if stamp.epoch == epoch { last_sequence } else { None };
        let expected = within.map_or(Sequence(0), |last| last.plus(1));
        match first_sequence == expected {
            true => Verdict::Append,
            false => Verdict::OutOfOrderSequence { expected },
        }
    }

    /// A producer of which nothing is known may begin with any sequence, as in Kafka: its state may have expired, or
    /// its records been deleted, while it was alive.
    /// The `earlier` batches judged with it count as if each had a new producer.
    fn admit(&self, earlier: usize, high_watermark: Offset) -> Verdict {
        let surplus = (self.known.len() + earlier + 1).saturating_sub(self.count_max);
        let evictable = self.known.values().filter(|producer| !producer.must_be_kept(high_watermark));
        match evictable.take(surplus).count() == surplus {
            true => Verdict::Append,
            false => Verdict::TooManyProducers,
        }
    }

    /// Makes room for the producer of `batch` by evicting the producers whose last batches are the oldest.
    ///
    /// Followers and recovery do not know the high watermark that the leader had when it appended the batch, so age is
    /// measured by log position. The leader admitted the producer only because enough of the oldest were committed.
    /// Markers and transactional offsets are not subject to admission, so they evict only what is known to be safe.
    fn evict(&mut self, batch: &BatchInfo, high_watermark: Offset) {
        let was_admitted = batch.stamp.is_some_and(|stamp| stamp.first_sequence.is_some());
        let is_evictable = |producer: &Producer| match was_admitted || producer.window.is_empty() {
            true => !producer.must_be_kept(high_watermark.max(batch.base_offset)),
            false => !producer.must_be_kept(high_watermark),
        };
        let idle = self.known.iter().filter(|(_, producer)| is_evictable(producer));
        // First those that have no batch to repeat: markers bring producers that no leader has admitted.
        let mut idle: Vec<_> = idle.map(|(id, it)| (!it.window.is_empty(), it.last_offset(), *id)).collect();
        idle.sort_unstable();
        let surplus = (self.known.len() + 1).saturating_sub(self.count_max);
        for (.., id) in idle.into_iter().take(surplus) {
            self.known.remove(&id);
        }
    }
}

impl Producer {
    fn new(epoch: ProducerEpoch, since: Offset, now: Millis) -> Self {
        Self {
            epoch,
            window: Window::default(),
            since,
            last_unnumbered: None,
            coordinator_epoch: -1,
            current_txn_first_offset: None,
            appended_at: now,
        }
    }

    /// A new epoch counts its sequences anew. An older one changes nothing: it was taken by a leader that had forgotten
    /// this producer.
    fn enter(&mut self, epoch: ProducerEpoch) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.window = Window::default();
        }
    }

    /// A control batch was appended.
    fn end_transaction(
        &mut self,
        stamp: &Stamp,
        batch: &BatchInfo,
        transactions: &mut Transactions,
    ) -> Option<AbortedTransaction> {
        self.last_unnumbered = Some(batch.base_offset);
        if let Some(marker) = batch.marker {
            self.coordinator_epoch = self.coordinator_epoch.max(marker.coordinator_epoch);
        }
        let first = self.current_txn_first_offset.take()?;
        let last_stable = transactions.end(first, batch.base_offset);
        let is_aborted = batch.marker.is_some_and(|marker| marker.outcome == TxnOutcome::Abort);
        is_aborted.then_some(AbortedTransaction { producer: stamp.id, first, last: batch.base_offset, last_stable })
    }

    fn original(&self, epoch: ProducerEpoch, first_sequence: Sequence, last_offset_delta: i32) -> Option<Verdict> {
        if epoch != self.epoch {
            return None;
        }
        let last_sequence = first_sequence.plus(last_offset_delta);
        let same = |mark: &&Mark| mark.last_sequence == last_sequence && mark.offset_delta == last_offset_delta;
        self.window.marks().iter().find(same).map(|mark| Verdict::Duplicate {
            base_offset: mark.base_offset(),
            last_offset: mark.last_offset,
            timestamp: mark.timestamp,
        })
    }

    fn last_offset(&self) -> Offset {
        self.window.last().map(|mark| mark.last_offset).max(self.last_unnumbered).unwrap_or(self.since)
    }

    /// Whether it must not be forgotten: its last batch is not committed, so not answered, or its transaction is open.
    fn must_be_kept(&self, high_watermark: Offset) -> bool {
        let in_flight = !self.window.is_empty() && self.last_offset() >= high_watermark;
        in_flight || self.current_txn_first_offset.is_some()
    }

    fn rows(&self, id: ProducerId) -> impl Iterator<Item = ProducerRow> {
        // The offset tells compaction which batch to keep for this producer's sake.
        let last_offset = self.last_unnumbered.unwrap_or(Offset(-1));
        let none = Mark { last_sequence: Sequence(-1), last_offset, offset_delta: 0, timestamp: -1 };
        let marks = if self.window.is_empty() { vec![none] } else { self.window.marks().to_vec() };
        marks.into_iter().map(move |mark| ProducerRow {
            producer_id: id,
            producer_epoch: self.epoch,
            last_sequence: mark.last_sequence.0,
            last_offset: mark.last_offset,
            offset_delta: mark.offset_delta,
            timestamp: mark.timestamp,
            coordinator_epoch: self.coordinator_epoch,
            current_txn_first_offset: self.current_txn_first_offset.unwrap_or(Offset(-1)),
        })
    }
}

impl BatchInfo {
    fn mark(&self, first_sequence: Sequence) -> Mark {
        Mark {
            last_sequence: first_sequence.plus(self.last_offset_delta),
            last_offset: self.base_offset.plus(i64::from(self.last_offset_delta)),
            offset_delta: self.last_offset_delta,
            timestamp: self.max_timestamp,
        }
    }
}
