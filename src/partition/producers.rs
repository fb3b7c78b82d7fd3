//! Producers' sequences, converted between the core that checks them (`replica/producers.rs`) and the log that stores
//! them.

use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::limits::PRODUCERS_PER_PARTITION_MAX;
use crate::base::mutants::Mutant;
use crate::log::{ProducerEntry, Visitor};
use crate::record::{AbortedTransaction, Batch, BatchHeader, EndTxnMarker, NO_SEQUENCE};
use crate::replica::producers::{BatchInfo, ProducerRow, Producers, Rollback, Sequence, Stamp};

use super::moment::Moment;
use super::state::{Partition, Role, State};

impl Partition {
    /// The producers that this replica remembers, each with its last batch, by id.
    pub fn active_producers(&self) -> Vec<ProducerRow> {
        let state = self.lock();
        let mut rows = state.producers.export();
        rows.reverse(); // of a producer's batches the newest first, which is the one that stays
        rows.dedup_by_key(|row| row.producer_id);
        rows.reverse();
        rows
    }
}

/// What the core checks of a batch.
pub(super) fn info_of(batch: &Batch) -> BatchInfo {
    info_of_header(batch.header(), EndTxnMarker::of(batch))
}

fn info_of_header(header: &BatchHeader, marker: Option<EndTxnMarker>) -> BatchInfo {
    BatchInfo {
        base_offset: header.base_offset,
        last_offset_delta: header.last_offset_delta,
        stamp: header.has_producer().then_some(Stamp {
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

/// Gathers what a log says about producers while it is opened (R14: before the first produce is taken).
pub struct ProducersFound {
    pub producers: Producers,
    moment: Moment,
}

impl ProducersFound {
    pub fn new(moment: Moment) -> Self {
        Self { producers: Producers::new(PRODUCERS_PER_PARTITION_MAX), moment }
    }
}

impl Visitor for ProducersFound {
    fn producers(&mut self, at: Offset, entries: Vec<ProducerEntry>) {
        self.producers.import_from(at);
        for entry in entries {
            self.producers.import(&row_of(&entry), self.moment.of(entry.timestamp));
        }
    }

    fn batch(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>) -> Option<AbortedTransaction> {
        // No high watermark is known yet; nothing is expired before one is.
        self.producers.record(&info_of_header(header, marker), Offset(0), self.moment.of(header.max_timestamp))
    }
}

impl State {
    /// Notes whose batches were appended, and which transactions were given up with them. `committed` is how far the
    /// leader knows the log to be committed.
    pub(super) fn record_producers(&mut self, batches: &[Batch], committed: Offset, moment: Moment) {
        if matches!(self.role, Role::Following(_)) && Mutant::ProducersForgotten.lives() {
            return;
        }
        let high_watermark = self.role.high_watermark();
        for batch in batches {
            // What is not committed yet was appended just now, whatever its producer says of the time.
            let is_new = batch.header().last_offset() >= committed;
            let at = if is_new { moment.now } else { moment.of(batch.header().max_timestamp) };
            let info = info_of(batch);
            let aborted = self.producers.record(&info, high_watermark, at);
            if let Some(Err(error)) = aborted.map(|transaction| self.log.add_aborted(transaction)) {
                tracing::error!(event = "log.failed", %error, "an aborted transaction could not be noted");
            }
            if let Some(stamp) = info.stamp.filter(|_| info.is_transactional) {
                self.verifications.forget(stamp.id);
            }
        }
    }

    /// Writes a producer snapshot at the log end. A failure only makes the next recovery longer.
    pub(super) fn keep_snapshot(&mut self) {
        self.keep_snapshot_at(self.log.log_end());
    }

    /// Writes a producer snapshot at `offset`, the first offset that `record_producers` has not seen.
    pub(super) fn keep_snapshot_at(&mut self, offset: Offset) {
        let entries: Vec<ProducerEntry> = self.producers.export().into_iter().map(entry_of).collect();
        if let Err(error) = self.log.write_snapshot_at(offset, &entries)
            && !error.is_retriable()
        {
            tracing::warn!(event = "log.snapshot_failed", %error, "a producer snapshot could not be written");
        }
    }

    /// The log was cut to end at `end`: so is what is known of producers.
    pub(super) fn roll_back_producers(&mut self, end: Offset, moment: Moment) {
        if self.producers.truncate_to(end) == Rollback::RebuildNeeded {
            let mut found = ProducersFound::new(moment);
            match self.log.visit_producers(&mut found) {
                Ok(()) => {
                    self.producers = found.producers;
                    self.producers.on_high_watermark(self.role.high_watermark());
                }
                Err(error) => self.log.fail(&error), // sequences that are not known must not be judged by
            }
        }
    }
}

fn row_of(entry: &ProducerEntry) -> ProducerRow {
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

fn entry_of(row: ProducerRow) -> ProducerEntry {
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

    /// After a crash nothing tells how much of a log is committed. A partition that many short-lived producers have
    /// written to must not take for ever to open because of that, nor remember all of them.
    #[test]
    fn recovery_remembers_as_many_producers_as_a_running_partition() {
        let mut found = ProducersFound::new(Moment { now: Millis(1_000_000), wall: WallMillis(0) });
        let sample = BatchBuilder::new().record(WallMillis(0), None, None, &[]).build();
        for number in 0..15_000 {
            let mut header = *sample.header();
            header.base_offset = Offset(number);
            (header.producer_id, header.producer_epoch, header.base_sequence) =
                (ProducerId(number), ProducerEpoch(0), 0);
            found.batch(&header, None);
        }
        let (known, most) = (found.producers.len(), PRODUCERS_PER_PARTITION_MAX);
        assert!((most..=most + most / 10).contains(&known), "{known} producers are remembered");
    }
}
