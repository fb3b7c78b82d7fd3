//! Tracks idempotent producers (`replication_rules/producers.rs`), verifies transactional appends and writes
//! transaction markers. The transaction coordinator, not this module, decides whether a transaction commits or aborts.
//!
//! ```text
//!   produce:  begin_verification ──► query the coordinator ──► mark_verified ──► produce opens the transaction
//!   end:      append_marker ──► commit_waiter ──► `read_committed` consumers can read past the transaction
//! ```
//!
//! A client's batch never opens a transaction that is unknown to its coordinator, because that transaction would never
//! end. A marker is rejected if its producer or coordinator has been fenced.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, LogEnd, Offset, ProducerEpoch, ProducerId};
use crate::base::mutants::Mutant;
use crate::base::time::to_millis;
use crate::log::{ProducerEntry, ProducerVisitor};
use crate::metadata::mirrors::PartitionWriter;
use crate::partition::effects::PostUnlock;
use crate::partition::limits::MAX_PRODUCERS_PER_PARTITION;
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::{Moment, NotLeaderReason, PartitionError};
use crate::record::{AbortedTransaction, Batch, BatchHeader, EndTxnMarker, NO_SEQUENCE, TransactionMarker};
use crate::replication_rules::leader::Acks;
use crate::replication_rules::markers::MarkerEvidence;
use crate::replication_rules::producers::{
    BatchInfo, ProducerRow, ProducerStamp, Producers, Rollback, Sequence, UnendedTransaction,
};
use crate::replication_rules::verifications::VerificationGuard;

/// How long an open transaction must have been idle before its leader queries the coordinators. Most
/// transactions end much sooner. The value affects only the number of requests, and how long a transaction can hang.
const OLD_TRANSACTION_IDLE: Duration = Duration::from_secs(10);

impl Partition {
    /// Appends a transaction marker and returns its leader epoch and offset. The transaction ends once that offset is
    /// committed (see `commit_waiter`). A retry after a lost response writes the marker again.
    ///
    /// # Errors
    /// Nothing is appended on error.
    /// - `InvalidProducerEpoch`: a newer producer epoch has written to this partition.
    /// - `CoordinatorFenced`: a newer coordinator has written to this partition.
    /// - `Mirrored`, `BeingPromoted`: the topic belongs to a mirror, and the marker ends no local transaction.
    /// - `NotLeader`, `NotEnoughReplicas`, `NoSpace`, `OutOfResources`, `Storage`: as for any append.
    pub fn append_marker(
        self: &Arc<Self>,
        marker: &TransactionMarker,
    ) -> Result<(LeaderEpoch, Offset), PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, effects| state.append_marker_as_leader(self, marker, moment, effects))
    }

    /// Like `append_marker`, but fails with `UnknownTransaction` if the producer's transaction has begun, grown or
    /// ended since `open` was read.
    pub fn append_marker_if_unchanged(
        self: &Arc<Self>,
        open: Option<UnendedTransaction>,
        marker: &TransactionMarker,
    ) -> Result<(LeaderEpoch, Offset), PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, effects| {
            // The outcome was decided without the partition's lock. A batch that has arrived since may belong to a
            // transaction that is still ongoing, which this marker must not end.
            if state.producers.open_transaction(marker.producer) != open {
                return Err(PartitionError::UnknownTransaction);
            }
            state.append_marker_as_leader(self, marker, moment, effects)
        })
    }

    /// Like `append_marker`, but for a partition that stores a coordinator's state. `epoch` is the leader epoch in
    /// which that state was loaded. Succeeds even with too few in-sync replicas.
    pub fn append_marker_in_epoch(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        marker: &TransactionMarker,
    ) -> Result<Offset, PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, effects| {
            state.check_leader_in(self, epoch, moment.now)?;
            state.append_marker(self, marker, epoch, moment, effects)
        })
    }

    /// Starts verifying with the coordinator that this partition is in the producer's transaction. Returns a token for
    /// completing the check, or `None` if no check is needed. `first` is the batch's first sequence number.
    ///
    /// An open transaction needs no check if this leader has appended to it. Otherwise it may have ended while the
    /// topic was deleted, and a batch with the same producer epoch may belong to the next transaction.
    pub fn begin_verification(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        first: Option<Sequence>,
    ) -> Option<VerificationGuard> {
        let mut state = self.lock();
        if state.is_open_in_own_epoch(producer, epoch) {
            return None;
        }
        state.verifications.start(producer, epoch, first)
    }

    /// Records the coordinator's confirmation that this partition is in the transaction. Has no effect if a marker or a
    /// batch of another producer epoch was appended since `guard` was created.
    ///
    /// If the producer has an open transaction from an older epoch, returns that and records nothing. A new batch would
    /// join it, so it must end first.
    pub fn mark_verified(&self, guard: VerificationGuard) -> Option<UnendedTransaction> {
        let mut state = self.lock();
        let older = state.producers.open_transaction(guard.producer).filter(|open| open.epoch < guard.epoch);
        if older.is_none() {
            state.verifications.confirm(guard);
        }
        older
    }

    pub fn open_transaction(&self, producer: ProducerId) -> Option<UnendedTransaction> {
        self.lock().producers.open_transaction(producer)
    }

    /// Records whether the outcome of `open` is unknown, unless that transaction has grown or ended.
    pub(crate) fn set_outcome_unknown(&self, open: UnendedTransaction, is_unknown: bool) {
        let mut state = self.lock();
        if state.producers.open_transaction(open.producer) == Some(open) {
            state.verifications.set_unknown(open, is_unknown);
        }
    }

    /// Records that a coordinator's commit fits the adopted transaction `open`, unless that has grown or ended.
    pub(crate) fn record_unproven_commit(&self, open: UnendedTransaction) {
        let mut state = self.lock();
        if state.producers.open_transaction(open.producer) == Some(open) {
            state.verifications.record_unproven_commit(open);
        }
    }

    pub(crate) fn has_unproven_commit(&self, open: UnendedTransaction) -> bool {
        self.lock().verifications.has_unproven_commit(open)
    }

    /// Lists the open transactions whose outcomes are unknown, if this replica leads. Returns `None` while the
    /// partition is locked, as by a hung write.
    pub(crate) fn try_list_unknown_outcomes(&self) -> Option<Vec<UnendedTransaction>> {
        let state = self.state.try_lock().ok()?;
        if state.role.as_leader(None).is_err() {
            return Some(Vec::new());
        }
        let is_open = |open: &UnendedTransaction| state.producers.open_transaction(open.producer) == Some(*open);
        Some(state.verifications.list_unknown().filter(is_open).collect())
    }

    /// Records that `open` has an unknown outcome and holds up a later transaction of its producer. Returns false if
    /// that was recorded a moment ago, or if the transaction has grown or ended.
    pub(crate) fn begin_rejecting(&self, open: UnendedTransaction) -> bool {
        let now = self.context.now();
        let mut state = self.lock();
        state.producers.open_transaction(open.producer) == Some(open) && state.verifications.begin_rejecting(open, now)
    }

    /// Returns whether `begin_rejecting` was called a moment ago for a transaction of this producer that is still open.
    pub(crate) fn is_rejecting(&self, producer: ProducerId) -> bool {
        let now = self.context.now();
        let state = self.lock();
        state.producers.open_transaction(producer).is_some_and(|open| state.verifications.is_rejecting(open, now))
    }

    /// Returns whether this replica is the leader, and appended the batch at `offset` in its current leader epoch.
    pub(crate) fn is_in_own_epoch(&self, offset: Offset) -> bool {
        self.lock().is_in_own_epoch(offset)
    }

    /// Returns the end of a transaction's last batch, unless that batch has been deleted.
    pub(crate) fn end_of(&self, open: &UnendedTransaction) -> Option<LogEnd> {
        let epoch = self.epoch_at(open.last_offset)?;
        Some(LogEnd { epoch, offset: open.last_offset.plus(1) })
    }

    /// Returns the end of a transaction's last batch, if this replica leads and may have lost what followed that batch.
    fn end_if_in_doubt(&self, open: &UnendedTransaction) -> Option<LogEnd> {
        let end = self.end_of(open)?;
        let state = self.lock();
        let leader = state.role.as_leader(None).ok()?;
        (leader.unclean_epoch() > Some(end.epoch)).then_some(end)
    }

    /// Returns whether an unclean election may have followed the last batch of `open`. An adoption counts as one, and
    /// its epoch is above those in the leader's log. The batch's epoch is unknown once it has been deleted.
    pub(crate) fn may_precede_unclean_election(&self, open: &UnendedTransaction) -> bool {
        let state = self.lock();
        let Ok(leader) = state.role.as_leader(None) else { return true };
        leader.unclean_epoch() > state.log.epoch_at(open.last_offset)
    }

    /// Returns whether `open` began before this log was adopted as a stray.
    pub(crate) fn is_adopted(&self, open: &UnendedTransaction) -> bool {
        let state = self.lock();
        let Some(adopted) = state.adopted_end else { return false };

        // After an unclean election of a shorter log, later leader epochs use offsets below the adopted end again.
        open.first_offset < adopted.offset && state.log.epoch_at(open.first_offset) <= Some(adopted.epoch)
    }

    /// Returns whether this leader has lost the marker of `open`, given where its producer's last marker was committed.
    pub(crate) fn has_lost_marker(&self, open: &UnendedTransaction, last_marker: Option<LogEnd>) -> bool {
        last_marker.is_some_and(|marker| self.end_if_in_doubt(open).is_some_and(|end| end < marker))
    }

    /// Returns whether this broker's session with the controller is still valid by its own clock.
    pub(crate) fn holds_lease(&self) -> bool {
        !self.context.lease.is_expired(self.context.now())
    }

    /// Returns whether a marker with this evidence may end its producer's open transaction, which ends at `open`.
    pub(crate) fn accepts_evidence(&self, producer: ProducerId, open: LogEnd, evidence: &MarkerEvidence) -> bool {
        evidence.allows(open, self.lock().producers.last_marker(producer))
    }

    /// Returns the open transactions that have not written to this partition for a while, if this replica leads it.
    /// Copied transactions are left out, because no coordinator of this cluster knows them.
    pub(crate) fn old_transactions(&self) -> Vec<UnendedTransaction> {
        let now = self.context.now();
        let state = self.lock();
        match state.role {
            Role::Leading(_) if matches!(state.writer, PartitionWriter::Clients | PartitionWriter::Demotion) => {
                state.producers.idle_transactions(now, to_millis(OLD_TRANSACTION_IDLE))
            }
            _ => Vec::new(),
        }
    }

    /// Returns the last batch of each known producer, ordered by producer id.
    pub fn active_producers(&self) -> Vec<ProducerRow> {
        self.lock().producers.last_rows()
    }

    /// Like [`Self::active_producers`], but copies nothing unless `admit` accepts the number of producers.
    pub fn try_active_producers<E>(&self, admit: impl FnOnce(usize) -> Result<(), E>) -> Result<Vec<ProducerRow>, E> {
        let state = self.lock();
        admit(state.producers.len())?;
        Ok(state.producers.last_rows())
    }
}

impl PartitionInner {
    /// Returns whether this replica leads a partition that has ever had an unclean election.
    pub(in crate::partition) fn may_have_lost_records(&self) -> bool {
        self.role.as_leader(None).is_ok_and(|leader| leader.unclean_epoch().is_some())
    }

    /// Returns whether the producer has an open transaction in `epoch`, to which this leader has appended.
    fn is_open_in_own_epoch(&self, producer: ProducerId, epoch: ProducerEpoch) -> bool {
        let open = self.producers.open_transaction(producer);
        open.is_some_and(|open| open.epoch == epoch && self.is_in_own_epoch(open.last_offset))
    }

    fn is_in_own_epoch(&self, offset: Offset) -> bool {
        matches!(self.role, Role::Leading(_)) && self.log.epochs().last().is_some_and(|epoch| offset >= epoch.start)
    }

    fn append_marker_as_leader(
        &mut self,
        partition: &Arc<Partition>,
        marker: &TransactionMarker,
        moment: Moment,
        effects: &mut PostUnlock,
    ) -> Result<(LeaderEpoch, Offset), PartitionError> {
        let leader = self.active_leader(partition, moment.now)?;
        leader.may_append(Acks::All)?;
        let epoch = leader.leader_epoch();
        Ok((epoch, self.append_marker(partition, marker, epoch, moment, effects)?))
    }

    fn append_marker(
        &mut self,
        partition: &Arc<Partition>,
        marker: &TransactionMarker,
        epoch: LeaderEpoch,
        moment: Moment,
        effects: &mut PostUnlock,
    ) -> Result<Offset, PartitionError> {
        self.check_local_marker(marker.producer)?;
        self.producers.check_marker(marker)?;
        let mut batch = marker.batch(moment.wall);
        let (at, _) = self.append(partition, slice::from_mut(&mut batch), epoch, moment, effects)?;
        Ok(at)
    }

    /// Checks that each transactional batch belongs to an open or verified transaction, and that the producer of each
    /// non-transactional batch has no open transaction, including one that an earlier batch in `batches` opens.
    pub(crate) fn check_transactions(&self, batches: &[BatchInfo]) -> Result<(), PartitionError> {
        for (index, batch) in batches.iter().enumerate() {
            let Some(stamp) = batch.stamp else { continue };
            let open_epoch = self.producers.transaction_epoch(stamp.id);
            let is_open = open_epoch == Some(stamp.epoch);
            let is_first = || batches[..index].iter().all(|earlier| earlier.stamp.is_none_or(|it| it.id != stamp.id));
            let opens =
                |earlier: &BatchInfo| earlier.is_transactional && earlier.stamp.is_some_and(|it| it.id == stamp.id);
            let is_confirmed = || self.verifications.is_confirmed(stamp.id, stamp.epoch);
            let is_verified = || self.is_open_in_own_epoch(stamp.id, stamp.epoch) || is_confirmed();
            match batch.is_transactional {
                // An election may have invalidated the confirmation. The batch's retry is verified again.
                true if self.may_have_lost_records() && !is_verified() => {
                    let reason = NotLeaderReason::OutdatedVerification;
                    return Err(PartitionError::NotLeader { leader: self.leader_hint, reason });
                }
                // The lock was not held during verification, so a marker may have invalidated the confirmation since.
                // The batch would then open a transaction that never ends.
                true if !is_open && !is_confirmed() => {
                    return Err(PartitionError::UnknownTransaction);
                }
                true if !is_open && is_first() => self.check_first_sequence(&stamp)?,
                false if open_epoch.is_some() || batches[..index].iter().any(opens) => {
                    return Err(PartitionError::OutsideTransaction);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Rejects a batch if an earlier batch of the same transaction was rejected and has to be retried first.
    ///
    /// Known producers skip this check, because their exact next sequence is already enforced. For them, the lowest
    /// verified sequence could be wrong: it may come from a delayed duplicate of an earlier transaction's batch.
    fn check_first_sequence(&self, stamp: &ProducerStamp) -> Result<(), PartitionError> {
        if self.producers.contains(stamp.id) && !self.continues_from_other_topic(stamp) {
            return Ok(());
        }
        let lowest = self.verifications.min_sequence(stamp.id, stamp.epoch);
        match lowest.filter(|lowest| stamp.first_sequence.is_some_and(|first| lowest.is_before(first))) {
            Some(Sequence(expected)) => Err(PartitionError::OutOfOrderSequence { expected }),
            None => Ok(()),
        }
    }

    /// Updates producer state and the aborted transaction index after an append. `committed` is the leader's high
    /// watermark.
    pub(crate) fn record_producers(&mut self, batches: &[Batch], committed: Offset, moment: Moment) {
        if matches!(self.role, Role::Following(_)) && Mutant::ProducersForgotten.is_enabled() {
            return;
        }
        let high_watermark = self.role.high_watermark();
        for batch in batches {
            // Date an uncommitted batch by the broker's clock, not its timestamp, since it was only just produced.
            let is_new = batch.header().last_offset() >= committed;
            let at = if is_new { moment.now } else { moment.to_monotonic(batch.header().max_timestamp) };

            // A `read_committed` consumer skips aborted records only if the index lists their transaction. Followers
            // keep the index too, because any of them may become the leader.
            let info = batch_info(batch);
            let aborted = self.producers.record(&info, high_watermark, at);
            let is_ignored = Mutant::CopiedAbortsIgnored.is_enabled() && self.writer == PartitionWriter::Mirror;
            let aborted = aborted.filter(|_| !is_ignored);
            if let Some(Err(error)) = aborted.map(|transaction| self.log.add_aborted(transaction)) {
                tracing::error!(event = "log.failed", %error, "failed to record an aborted transaction");
            }

            // A marker invalidates the producer's verifications, because they were for the transaction that it ends.
            // After any other transactional batch, the open transaction takes their place.
            if let Some(stamp) = info.stamp.filter(|_| info.is_transactional) {
                self.verifications.remove(stamp.id);
            }
        }
        self.recount_producers();
    }

    /// Writes a snapshot of producer state at the log end. If this fails, recovery just has to replay more of the log.
    pub(crate) fn write_snapshot(&mut self) {
        self.write_snapshot_at(self.log.log_end());
    }

    /// Writes a producer snapshot at `offset`. The producer state must reflect exactly the batches before `offset`.
    pub(crate) fn write_snapshot_at(&mut self, offset: Offset) {
        // The missing snapshot is what makes the next process load the state from the store (T6).
        if self.awaits_start_snapshot() {
            return;
        }
        self.producers.skip_to(offset); // the log may have been reset, or may continue after a gap
        let entries: Vec<ProducerEntry> = self.producers.snapshot_rows().into_iter().map(row_to_entry).collect();
        if let Err(error) = self.log.write_snapshot_at(offset, &entries)
            && !error.is_retriable()
        {
            tracing::warn!(event = "log.snapshot_failed", %error, "failed to write a producer snapshot");
        }
    }

    /// Rolls producer state back after the log was truncated to `end`.
    pub(crate) fn roll_back_producers(&mut self, end: Offset, moment: Moment) {
        if self.producers.truncate_to(end) == Rollback::RebuildNeeded {
            let mut loader = ProducerLoader::new(moment);
            match self.log.visit_producers(&mut loader) {
                Ok(()) => self.replace_producers(loader),
                Err(error) => self.log.fail(&error), // sequences cannot be validated against incomplete state
            }
        }
        self.recount_producers();
    }

    /// Replaces the producer state with the result of a replay.
    pub(crate) fn replace_producers(&mut self, loader: ProducerLoader) {
        // The replay treats every marker as uncommitted. Apply the high watermark, or transactions that ended long ago
        // would hold back the last stable offset.
        self.producers = loader.producers;
        self.producers.on_high_watermark(self.role.high_watermark());
    }
}

/// Extracts the batch fields that producer validation needs.
pub(crate) fn batch_info(batch: &Batch) -> BatchInfo {
    header_info(batch.header(), EndTxnMarker::from_batch(batch))
}

fn header_info(header: &BatchHeader, marker: Option<EndTxnMarker>) -> BatchInfo {
    BatchInfo {
        base_offset: header.base_offset,
        last_offset_delta: header.last_offset_delta,
        stamp: header.has_producer().then_some(ProducerStamp {
            id: header.producer_id,
            epoch: header.producer_epoch,
            first_sequence: (header.base_sequence != NO_SEQUENCE).then_some(Sequence(header.base_sequence)),
        }),
        max_timestamp: header.max_timestamp.0,
        is_control: header.attributes.is_control(),
        marker,
        is_transactional: header.attributes.is_transactional(),
    }
}

/// Rebuilds producer state from the log during recovery, before the partition accepts any produce request. See
/// replication rule R14.
pub struct ProducerLoader {
    pub producers: Producers,
    moment: Moment,
}

impl ProducerLoader {
    pub fn new(moment: Moment) -> Self {
        Self { producers: Producers::new(MAX_PRODUCERS_PER_PARTITION), moment }
    }

    /// Returns the contents of a snapshot at `offset`. Exactly the batches before it must have been visited.
    pub(crate) fn into_snapshot(mut self, offset: Offset) -> Vec<ProducerEntry> {
        self.producers.skip_to(offset);
        self.producers.snapshot_rows().into_iter().map(row_to_entry).collect()
    }
}

impl ProducerVisitor for ProducerLoader {
    fn visit_snapshot(&mut self, at: Offset, entries: Vec<ProducerEntry>) {
        *self = Self::new(self.moment);
        self.producers.begin_import(at);
        for entry in entries {
            self.producers.import(&entry_to_row(&entry), self.moment.to_monotonic(entry.timestamp));
        }
    }

    fn visit_log_start(&mut self, log_start: Offset) {
        *self = Self::new(self.moment);
        self.producers.skip_to(log_start);
        self.producers.begin_import(log_start);
    }

    fn visit_batch(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>) -> Option<AbortedTransaction> {
        // Pass 0 because the high watermark is not known during recovery. No producer expires until it is known.
        self.producers.record(&header_info(header, marker), Offset(0), self.moment.to_monotonic(header.max_timestamp))
    }
}

fn entry_to_row(entry: &ProducerEntry) -> ProducerRow {
    ProducerRow {
        producer_id: entry.id,
        producer_epoch: entry.epoch,
        last_sequence: entry.last_sequence,
        last_offset: entry.last_offset,
        offset_delta: entry.offset_delta,
        timestamp: entry.timestamp.0,
        coordinator_epoch: entry.coordinator_epoch,
        current_txn_first_offset: entry.txn_start.unwrap_or(Offset(-1)),
    }
}

fn row_to_entry(row: ProducerRow) -> ProducerEntry {
    ProducerEntry {
        id: row.producer_id,
        epoch: row.producer_epoch,
        last_sequence: row.last_sequence,
        last_offset: row.last_offset,
        offset_delta: row.offset_delta,
        timestamp: WallMillis(row.timestamp),
        coordinator_epoch: row.coordinator_epoch,
        txn_start: (row.current_txn_first_offset.0 >= 0).then_some(row.current_txn_first_offset),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{ProducerEpoch, ProducerId};
    use crate::base::time::Millis;
    use crate::record::BatchBuilder;

    /// Recovering a log with many short-lived producers must be fast and must not keep every producer in memory, even
    /// though the high watermark is unknown after a crash.
    #[test]
    fn recovery_respects_the_producer_limit() {
        let mut loader = ProducerLoader::new(Moment { now: Millis(1_000_000), wall: WallMillis(0) });
        let sample = BatchBuilder::new().record(WallMillis(0), None, None, &[]).build();
        for number in 0..15_000 {
            let mut header = *sample.header();
            header.base_offset = Offset(number);
            (header.producer_id, header.producer_epoch, header.base_sequence) =
                (ProducerId(number), ProducerEpoch(0), 0);
            loader.visit_batch(&header, None);
        }
        let (count, max) = (loader.producers.len(), MAX_PRODUCERS_PER_PARTITION);
        assert!((max..=max + max / 10).contains(&count), "recovery kept {count} producers");
    }
}
