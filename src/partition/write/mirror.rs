//! Appends a mirror's batches at the offsets that they have at the source, and keeps all other writers out. The rules
//! M1 to M9 are in `server/mirror/mod.rs`.
//!
//! | Writer      | Clients, coordinators, DeleteRecords | This cluster's markers | Otherwise                      |
//! |-------------|--------------------------------------|------------------------|--------------------------------|
//! | `Clients`   | yes                                  | yes                    |                                |
//! | `Demotion`  | no                                   | of open transactions   |                                |
//! | `Mirror`    | no                                   | no                     | copied batches, aborts in gaps |
//! | `Promotion` | not yet                              | no                     | aborts                         |
//!
//! A disaster recovery can lose a promotion, so a mirrored log may have open transactions of this cluster. Their
//! markers wait for the next promotion, which does not abort them.
//!
//! The source has validated the copied batches. Their sequences and timestamps are not checked again, because its
//! compaction and retention leave holes that no producer could. Followers copy them like any other batches.
//!
//! No checksum covers a base offset, so recovery trusts a gap before the last records only in a compacted topic. In any
//! other, an empty batch ends each gap, as it does after a truncation. Recovery thus needs to know nothing of mirrors.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, LogEnd, Offset, ProducerId};
use crate::base::mutants::Mutant;
use crate::base::time::to_millis;
use crate::log::MAX_BASE_OFFSET;
use crate::metadata::Image;
use crate::metadata::mirrors::PartitionWriter;
use crate::partition::effects::PostUnlock;
use crate::partition::limits::MAX_PRODUCERS_PER_PARTITION;
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::{Moment, NotLeaderReason, PartitionError};
use crate::record::{Batch, BatchHeader, EndTxnMarker, RecordError, TxnOutcome};
use crate::replication_rules::leader::Acks;
use crate::replication_rules::producers::UnendedTransaction;

/// How long a partition remembers a copied producer that has already expired at the source. A first copy brings the
/// producers of the topic's whole history at once, which would otherwise all stay for `producer.id.expiration.ms`.
const COPIED_PRODUCER_IDLE: Duration = Duration::from_secs(600);

/// The coordinator epoch of the mirror's own abort markers. It fences no coordinator of either cluster.
const NO_COORDINATOR_EPOCH: i32 = -1;

/// The state of a leader's log at one moment, as far as a mirror needs it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MirrorPosition {
    pub leader_epoch: LeaderEpoch,
    pub writer: PartitionWriter,
    pub start: Offset,
    pub end: Offset,
    pub high_watermark: Offset,
    pub last_stable: Offset,
    /// The number of transactions that have no marker in the log, whether committed or not.
    pub open_transactions: usize,
    /// Whether the log starts at its end.
    pub is_empty: bool,
    pub is_compacted: bool,
    /// The topic's `delete.retention.ms`, or 0 if it is not compacted.
    pub delete_retention_ms: u64,
}

impl Partition {
    /// Takes the partition's writer from the metadata. Call this before applying a role from the same image (M2).
    pub(crate) fn update_writer(self: &Arc<Self>, image: &Image) {
        let mirrors = image.mirrors();
        let link = mirrors.topic(self.topic);

        let adopted_end = image.topics().get(self.topic).and_then(|it| it.partition(self.index)?.state.adopted_end);
        if adopted_end.is_some() {
            self.lock().adopted_end = adopted_end;
        }

        // An adoption creates the partition, so any promotion is later.
        let promoted_end = link.and_then(|link| link.progress(self.index).promoted_end);
        if let Some(end) = promoted_end.or(adopted_end) {
            self.set_copied_end(end);
        }

        let mirror = link.and_then(|link| mirrors.get(link.mirror));
        self.set_writer(mirrors.writer(self.topic, self.index), mirror.map(|mirror| Arc::clone(&mirror.name)));
    }

    /// Records where the log ended at its last promotion or adoption. Call this before clients may write (M8).
    pub fn set_copied_end(&self, end: LogEnd) {
        let mut state = self.lock();
        if state.copied_end != Some(end) {
            state.copied_end = Some(end);
            state.ignore_copied_producers();
        }
    }

    /// Sets the only writer that the leader accepts. Rejections name `mirror`.
    pub fn set_writer(self: &Arc<Self>, writer: PartitionWriter, mirror: Option<Arc<str>>) {
        let previous = {
            let mut state = self.lock();
            state.mirror = mirror;
            state.writer
        };
        if previous == writer {
            return;
        }
        self.with_state(|state, effects| {
            state.writer = writer;

            // A transaction may have ended since it was verified, because its marker was not appended here.
            state.verifications.invalidate_all();

            // Producers expire at another age, and a coordinator must find out whether it may be active.
            state.request_maintenance(self, effects);
            state.wake_readers(effects);
        });
    }

    /// Fails unless clients may write here, should this replica lead.
    pub(crate) fn check_client_writes(&self) -> Result<(), PartitionError> {
        self.lock().check_client_writes()
    }

    /// Returns the error for a request that has failed with `Mirrored` (M2). `is_current` is whether a controller has
    /// confirmed this broker's metadata since then. Clients do not retry `Mirrored`, so it must not be outdated.
    pub(crate) fn confirm_rejection(&self, is_current: bool) -> PartitionError {
        match self.check_client_writes() {
            Err(error) if is_current => error,
            _ => PartitionError::UnconfirmedWriter,
        }
    }

    /// Fails unless this cluster's coordinators and operators may append a marker for `producer`.
    pub(crate) fn check_local_marker(&self, producer: ProducerId) -> Result<(), PartitionError> {
        self.lock().check_local_marker(producer)
    }

    /// Fails with a retriable error if the log needs a coordinator's marker for `producer`, which it cannot take yet.
    pub fn check_skipped_marker(&self, producer: ProducerId) -> Result<(), PartitionError> {
        if self.open_transaction(producer).is_some() { Err(PartitionError::RequestTimedOut) } else { Ok(()) }
    }

    /// Leaves out a coordinator's marker for `producer`, once a controller has confirmed this broker's metadata. The
    /// marker must not be acknowledged before the returned receiver, if there is one, reports a commit.
    pub fn skip_marker(
        &self,
        epoch: LeaderEpoch,
        producer: ProducerId,
    ) -> Result<Option<oneshot::Receiver<Result<(), PartitionError>>>, PartitionError> {
        if self.check_local_marker(producer).is_ok() {
            return Err(PartitionError::RequestTimedOut); // the coordinator's retry appends it
        }
        let position = self.mirror_position()?;
        if position.leader_epoch != epoch {
            return Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Resigned });
        }

        // An earlier attempt may have appended the marker, and the log can still lose it.
        let is_committed = position.high_watermark >= position.end;
        Ok(if is_committed { None } else { self.commit_waiter(epoch, position.end.plus(-1)) })
    }

    /// Returns the open transactions that clients may have written here after a promotion that the metadata has lost.
    /// Only a disaster recovery loses one, and that counts as an unclean election.
    pub fn list_possibly_local(&self) -> Vec<UnendedTransaction> {
        let mut open: Vec<UnendedTransaction> = self.lock().producers.open_transactions().collect();
        open.retain(|open| self.may_precede_unclean_election(open));
        open
    }

    /// Returns the leader epoch if this replica leads, and the partition is an ordinary one.
    pub(crate) fn epoch_if_writable(&self) -> Option<LeaderEpoch> {
        let state = self.lock();
        match &state.role {
            Role::Leading(leader) if state.writer == PartitionWriter::Clients => Some(leader.core.leader_epoch()),
            _ => None,
        }
    }

    /// Returns the state of the log, whatever its writer. Fails unless this replica leads and is not cut off.
    pub fn mirror_position(&self) -> Result<MirrorPosition, PartitionError> {
        let now = self.context.now();
        let state = self.lock();
        let leader = state.active_leader(self, now)?;
        let compaction = state.settings.cleanup.compact;
        let hides_transactions =
            state.writer == PartitionWriter::Promotion && Mutant::PromotionLeavesTransactionsOpen.is_enabled();
        Ok(MirrorPosition {
            leader_epoch: leader.leader_epoch(),
            writer: state.writer,
            start: state.start(),
            end: state.log.log_end(),
            high_watermark: leader.high_watermark(),
            last_stable: state.last_stable_offset(),
            open_transactions: if hides_transactions { 0 } else { state.producers.count_open_transactions() },
            is_empty: state.start() >= state.log.log_end(),
            is_compacted: compaction.is_some(),
            delete_retention_ms: compaction.map_or(0, |rules| rules.delete_retention_ms.unsigned_abs()),
        })
    }

    /// Appends the source's batches to a log that ends at `end`, and returns its new end (M1). There may be gaps before
    /// and between them. The caller must have verified their checksums.
    ///
    /// # Errors
    /// The log may have the first batches after an error, as it may after a failover. The caller continues at its end.
    /// - `NotLeader`: this replica does not lead in `epoch`, or the mirror is no longer the writer.
    /// - `OffsetOutOfRange`: the log does not end at `end`, or the first batch starts before that.
    /// - `Record`: a batch has impossible offsets, or overlaps the one before it.
    /// - `TooManyProducers`, `ProducerMemoryFull`: the batches would make the producer state too large.
    /// - `NotEnoughReplicas`, `NoSpace`, `OutOfResources`, `Storage`: as for any append.
    pub fn append_copied(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        end: Offset,
        mut batches: Vec<Batch>,
    ) -> Result<Offset, PartitionError> {
        check_offsets(&batches, end)?;
        for batch in &mut batches {
            batch.assign(batch.header().base_offset, epoch);
        }

        // A log rolls only between appends, so a long run of batches is written in pieces. Each takes the lock again,
        // which also lets readers and acknowledgements in.
        let (segment_bytes, is_compacted) = {
            let state = self.lock();
            state.check_mirror_append(self, epoch, PartitionWriter::Mirror)?;
            state.check_end(end)?;
            state.check_open_transactions(&batches)?;
            state.admit_copied_producers(self, &batches)?;
            (state.settings.log.segment_bytes as usize, state.settings.cleanup.compact.is_some())
        };
        let batches = if is_compacted { batches } else { close_gaps(batches, end) };
        let mut end = end;
        let mut rest = batches.as_slice();
        while !rest.is_empty() {
            let (piece, later) = rest.split_at(count_for_one_write(rest, segment_bytes));
            end = self.append_piece(epoch, end, piece)?;
            rest = later;
        }
        Ok(end)
    }

    /// Aborts all open transactions with markers from `end` on, because the source has deleted their outcomes (M4).
    /// Returns false, and appends nothing, if the markers would not all be below `before`.
    pub fn abort_in_gap(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        end: Offset,
        before: Offset,
    ) -> Result<bool, PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, effects| {
            state.check_mirror_append(self, epoch, PartitionWriter::Mirror)?;
            state.check_end(end)?;

            // Older records will follow. The current time would mislead searches by timestamp, and delay retention.
            let timestamp = state.log.max_timestamp().unwrap_or(moment.wall);
            let mut markers = state.build_aborts(timestamp, &BTreeSet::new());
            if markers.is_empty() {
                return Ok(true);
            }
            if end.plus(markers.len() as i64) > before {
                return Ok(false);
            }
            state.append(self, &mut markers, epoch, moment, effects)?;
            Ok(true)
        })
    }

    /// Moves the end of the log from `end` to `new_end`. An empty batch takes it to the followers and to recovery (M4).
    pub fn skip_to(self: &Arc<Self>, epoch: LeaderEpoch, end: Offset, new_end: Offset) -> Result<(), PartitionError> {
        if new_end == end {
            return Ok(());
        }
        let empty = Batch::empty_at(Offset(new_end.0.saturating_sub(1)), epoch);
        check_offsets(slice::from_ref(&empty), end)?;
        self.append_piece(epoch, end, slice::from_ref(&empty)).map(drop)
    }

    /// Deletes the records before the source's start offset, as far as they are committed. Unlike DeleteRecords, this
    /// works with any `cleanup.policy`. The start of a tiered partition moves a little later, through the metadata.
    pub fn follow_source_start(self: &Arc<Self>, start: Offset) -> Result<(), PartitionError> {
        let now = self.context.now();
        self.with_state(|state, effects| {
            let start = start.min(state.active_leader(self, now)?.high_watermark());
            state.check_writer(PartitionWriter::Mirror)?;
            if start > state.start() {
                state.request_start(self, start, effects)?;
                state.maintenance.was_trimmed = true;
                state.request_maintenance(self, effects);
            }
            Ok(())
        })
    }

    /// Aborts the open transactions, whose outcomes will never be copied (M7). Those of `local` producers stay open.
    pub fn abort_for_promotion(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        local: &BTreeSet<ProducerId>,
    ) -> Result<(), PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, effects| {
            state.check_mirror_append(self, epoch, PartitionWriter::Promotion)?;
            let mut markers = state.build_aborts(moment.wall, local);
            if !markers.is_empty() && !Mutant::PromotionLeavesTransactionsOpen.is_enabled() {
                state.append(self, &mut markers, epoch, moment, effects)?;
            }
            Ok(())
        })
    }

    /// Appends batches that have their offsets and their epoch in one write, and returns the new end of the log.
    fn append_piece(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        end: Offset,
        batches: &[Batch],
    ) -> Result<Offset, PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, effects| {
            state.check_mirror_append(self, epoch, PartitionWriter::Mirror)?;
            state.check_end(end)?;
            state.append_assigned(self, batches, moment, effects)?;
            Ok(state.log.log_end())
        })
    }
}

impl PartitionInner {
    /// Fails unless clients and coordinators may append and delete records (M2).
    pub(crate) fn check_client_writes(&self) -> Result<(), PartitionError> {
        match (self.writer, &self.mirror) {
            (PartitionWriter::Clients, _) => Ok(()),
            (PartitionWriter::Mirror | PartitionWriter::Demotion, Some(mirror)) => {
                Err(PartitionError::Mirrored { mirror: Arc::clone(mirror) })
            }
            // A topic that has outlived its mirror is always being promoted.
            (PartitionWriter::Promotion, _) | (_, None) => Err(PartitionError::BeingPromoted),
        }
    }

    /// Fails unless this cluster's coordinators and operators may append a marker for `producer` (M2).
    ///
    /// A demoted log must not grow once its transactions have ended. The other cluster takes over at that end, and its
    /// record at the offset of a later marker would never be copied.
    pub(crate) fn check_local_marker(&self, producer: ProducerId) -> Result<(), PartitionError> {
        if self.writer == PartitionWriter::Demotion && self.producers.open_transaction(producer).is_some() {
            return Ok(());
        }
        self.check_client_writes()
    }

    /// Ignores the producer state that comes from before a promotion or an adoption, if this replica leads (M8).
    ///
    /// Every new leader must call this, because a follower may have rebuilt that state. A leader never does.
    pub(crate) fn ignore_copied_producers(&mut self) {
        let Some(copied) = self.copied_end else { return };
        let Role::Leading(leader) = &self.role else { return };
        let mut own_start = copied.offset;

        // An unclean election may have chosen a log that missed the promotion, and has fewer or more copied batches.
        // An adoption counts as such an election. Whatever was written in a later leader epoch is this cluster's.
        if leader.core.unclean_epoch() > Some(copied.epoch) {
            let epochs = self.log.epochs();
            let later = epochs.iter().find(|entry| entry.epoch > copied.epoch);
            let later_start = later.map_or(self.log.log_end(), |entry| entry.start);

            // A log that has only later epochs may just have deleted the promotion, together with local batches.
            let previous = epochs.iter().rfind(|entry| entry.epoch <= copied.epoch);
            let has_missed_epoch = previous.is_some_and(|entry| entry.epoch < copied.epoch);
            own_start = if has_missed_epoch { later_start } else { own_start.min(later_start) };
        }
        self.producers.set_copied_end(own_start);
    }

    /// Removes the idle producers, and returns the shortest time after which one may be removed.
    pub(crate) fn expire_producers(&mut self, moment: Moment) -> u64 {
        let idle_ms = self.settings.producer_idle_ms;
        let committed = self.role.high_watermark();
        self.producers.expire(moment.now, idle_ms, committed);

        let is_copying = self.writer == PartitionWriter::Mirror;
        let copied_end = if is_copying { Some(self.log.log_end()) } else { self.copied_end.map(|end| end.offset) };
        let copied_idle_ms = idle_ms.min(to_millis(COPIED_PRODUCER_IDLE));
        if let Some(end) = copied_end {
            // Kafka expires a producer by the timestamp of its last batch.
            let cutoff = WallMillis(moment.wall.0.saturating_sub_unsigned(idle_ms));
            self.producers.expire_copied(end, cutoff, moment.now, copied_idle_ms, committed);
        }
        self.recount_producers();
        if is_copying { copied_idle_ms } else { idle_ms }
    }

    fn check_writer(&self, expected: PartitionWriter) -> Result<(), PartitionError> {
        if self.writer != expected {
            return Err(PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::WriterChanged });
        }
        Ok(())
    }

    /// Fails unless `writer` may append in `epoch`. Nothing is appended that could not be committed.
    fn check_mirror_append(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
        writer: PartitionWriter,
    ) -> Result<(), PartitionError> {
        self.check_leader_in(partition, epoch, partition.context.now())?;
        self.check_writer(writer)?;
        Ok(self.role.as_leader(self.leader_hint)?.may_append(Acks::All)?)
    }

    fn check_end(&self, end: Offset) -> Result<(), PartitionError> {
        if self.log.log_end() == end { Ok(()) } else { Err(PartitionError::OffsetOutOfRange) }
    }

    /// Fails if `batches` would open more transactions than a partition may track. Their producers are never evicted.
    fn check_open_transactions(&self, batches: &[Batch]) -> Result<(), PartitionError> {
        let mut open_count = self.producers.count_open_transactions();
        let mut is_open_by_id = BTreeMap::new();
        for header in batches.iter().map(Batch::header) {
            if !header.has_producer() || !header.attributes.is_transactional() {
                continue;
            }
            let is_open = !header.attributes.is_control();
            let earlier = is_open_by_id.insert(header.producer_id, is_open);
            let was_open = earlier.unwrap_or_else(|| self.producers.open_transaction(header.producer_id).is_some());
            open_count = open_count + usize::from(is_open) - usize::from(was_open);
            if open_count > MAX_PRODUCERS_PER_PARTITION {
                return Err(PartitionError::TooManyProducers);
            }
        }
        Ok(())
    }

    /// Returns an abort marker for each open transaction, except for those of the `kept` producers.
    fn build_aborts(&self, timestamp: WallMillis, kept: &BTreeSet<ProducerId>) -> Vec<Batch> {
        let marker = EndTxnMarker { outcome: TxnOutcome::Abort, coordinator_epoch: NO_COORDINATOR_EPOCH };
        let aborted = self.producers.open_transactions().filter(|open| !kept.contains(&open.producer));
        aborted.map(|open| marker.batch(open.producer, open.epoch, timestamp)).collect()
    }

    /// Like `append`, for batches that already have their offsets and their epoch.
    fn append_assigned(
        &mut self,
        partition: &Arc<Partition>,
        batches: &[Batch],
        moment: Moment,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        if self.is_disk_full {
            return Err(PartitionError::NoSpace);
        }
        let marks = self.watermarks();
        let appended = self.log.append_as_follower(batches, moment.wall);
        self.on_appended(partition, appended, batches, marks, moment, effects)?;
        partition.traffic.on_append(batches);
        Ok(())
    }
}

/// Checks that the batches follow `end` and each other, and that followers and recovery will accept their offsets.
fn check_offsets(batches: &[Batch], end: Offset) -> Result<(), PartitionError> {
    if batches.first().is_some_and(|first| first.header().base_offset < end) {
        return Err(PartitionError::OffsetOutOfRange);
    }
    let mut end = end;
    for header in batches.iter().map(Batch::header) {
        let BatchHeader { base_offset, last_offset_delta, count, .. } = *header;
        if base_offset < end {
            return Err(RecordError::Overlap { end: end.0, next: base_offset.0 }.into());
        }
        let has_room_for_records = (0..=i64::from(last_offset_delta) + 1).contains(&i64::from(count));
        if last_offset_delta < 0 || !has_room_for_records || header.next_offset().0 > MAX_BASE_OFFSET {
            return Err(RecordError::OffsetRange { last_offset_delta, count }.into());
        }
        end = header.next_offset();
    }
    Ok(())
}

/// Inserts an empty batch at the end of each gap that is followed by records.
fn close_gaps(batches: Vec<Batch>, mut end: Offset) -> Vec<Batch> {
    let mut closed = Vec::with_capacity(batches.len());
    for batch in batches {
        let header = batch.header();
        if header.base_offset > end && header.count > 0 {
            closed.push(Batch::empty_at(header.base_offset.plus(-1), header.leader_epoch));
        }
        end = header.next_offset();
        closed.push(batch);
    }
    closed
}

/// Returns how many of the first batches fit into one segment together. That is at least one, unless there are none.
fn count_for_one_write(batches: &[Batch], segment_bytes: usize) -> usize {
    let mut bytes = 0;
    for (index, batch) in batches.iter().enumerate() {
        bytes += batch.size();
        if bytes > segment_bytes && index > 0 {
            return index;
        }
    }
    batches.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::BatchBuilder;

    fn batch_at(base: i64) -> Batch {
        let mut batch = BatchBuilder::new().record(WallMillis(0), None, None, &[]).build();
        batch.assign(Offset(base), LeaderEpoch(0));
        batch
    }

    #[test]
    fn copied_offsets_must_ascend_and_stay_in_the_range_that_recovery_accepts() {
        let check = |bases: &[i64]| {
            let batches: Vec<Batch> = bases.iter().copied().map(batch_at).collect();
            check_offsets(&batches, Offset(10))
        };
        assert_eq!(check(&[10, 11, 20, 1 << 40, MAX_BASE_OFFSET - 1]), Ok(()));
        assert_eq!(check(&[9]), Err(PartitionError::OffsetOutOfRange));
        assert_eq!(check(&[12, 12]), Err(RecordError::Overlap { end: 13, next: 12 }.into()));
        for base in [MAX_BASE_OFFSET, i64::MAX] {
            assert!(matches!(check(&[base]), Err(PartitionError::Record(_))), "{base} was accepted");
        }
    }

    #[test]
    fn a_write_fits_into_a_segment_unless_it_has_only_one_batch() {
        let batches = [0, 1, 2].map(batch_at);
        let size = batches[0].size();
        let counts = [1, 2 * size - 1, 2 * size, 9 * size].map(|bytes| count_for_one_write(&batches, bytes));
        assert_eq!(counts, [1, 1, 2, 3]);
    }
}
