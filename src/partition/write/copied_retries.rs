//! Recognizes a batch that its producer has already written before a promotion or an adoption (M8).
//!
//! The producer id, the epoch and the sequences do not prove that a batch is a retry of a copied one, because two
//! clusters can allocate the same id. The leader therefore reads the copied batch's header, and compares the two. If
//! that shows neither the same records nor different ones, it refuses the batch. Acknowledging it could lose its
//! records, and appending it could store them twice.
//!
//! The error is a timeout, so the producer retries until it gives up, and then reports that the outcome is unknown.
//! After an error that it does not retry, it would renumber its other batches, which may have been copied too.

use crate::base::ids::Offset;
use crate::partition::PartitionError;
use crate::partition::state::PartitionInner;
use crate::record::{Batch, BatchHeader, Codec};
use crate::replication_rules::producers::{BatchCheck, BatchInfo};

/// The result of comparing a client's batch with a copied one that has the same producer and sequences.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Comparison {
    Same,
    Different,
    Unknown,
}

impl PartitionInner {
    /// Returns the result for `batch` if it repeats a copied one, or `None` if it does not.
    ///
    /// This may wait for the disk, but only for one header, and only for the few batches that have the sequences of a
    /// producer's last five copied ones.
    pub(super) fn find_copied_original(
        &mut self,
        batch: &Batch,
        info: &BatchInfo,
    ) -> Result<Option<BatchCheck>, PartitionError> {
        let found = self.producers.find_copied(info);
        let Some(BatchCheck::Duplicate { base_offset, .. }) = found else { return Ok(None) };
        let stored = self.read_local_header(base_offset)?;
        match stored.map_or(Comparison::Unknown, |stored| compare(&stored, batch)) {
            Comparison::Same => Ok(found),
            Comparison::Different => Ok(None),
            Comparison::Unknown => Err(PartitionError::PossibleRetry { offset: base_offset }),
        }
    }

    /// Returns the header of the batch that starts at `offset`, if the local log still has it as it was appended.
    fn read_local_header(&mut self, offset: Offset) -> Result<Option<BatchHeader>, PartitionError> {
        if offset < self.log.log_start() {
            return Ok(None);
        }
        let header = self.log.find_batch(offset)?.map(|(_, header)| header);
        let is_compacted =
            |header: &BatchHeader| header.count <= header.last_offset_delta || header.delete_horizon().is_some();
        Ok(header.filter(|header| header.base_offset == offset && !is_compacted(header)))
    }
}

fn compare(stored: &BatchHeader, sent: &Batch) -> Comparison {
    // The checksum covers the time of the append, if the topic records that.
    let mut sent = sent.clone();
    if stored.attributes.has_append_time() {
        sent.set_append_time(stored.max_timestamp);
    }
    let sent = sent.header();

    // No broker changes the first record's timestamp, even if it stamps the batch with the time of the append.
    if stored.base_timestamp != sent.base_timestamp {
        return Comparison::Different;
    }
    if stored.crc == sent.crc && stored.length == sent.length {
        return Comparison::Same;
    }

    // The checksum also differs if a broker has recompressed one of the batches, or has stamped only the new one.
    let is_plain = matches!(stored.attributes.codec(), Ok(Codec::None));
    if is_plain && stored.attributes == sent.attributes { Comparison::Different } else { Comparison::Unknown }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::record::BatchBuilder;

    fn build(timestamp: i64, value: &[u8]) -> Batch {
        BatchBuilder::new().record(WallMillis(timestamp), None, Some(value), &[]).build()
    }

    fn stamp(mut batch: Batch, now: i64) -> Batch {
        batch.set_append_time(WallMillis(now));
        batch
    }

    #[test]
    fn only_evidence_makes_a_batch_a_retry_or_a_new_one() {
        for (stored, sent, expected) in [
            (build(1, b"a"), build(1, b"a"), Comparison::Same),
            (build(1, b"a"), build(2, b"a"), Comparison::Different),
            (build(1, b"a"), build(1, b"b"), Comparison::Different),
            (stamp(build(1, b"a"), 5), stamp(build(2, b"a"), 6), Comparison::Different),
            (stamp(build(1, b"a"), 5), stamp(build(1, b"a"), 6), Comparison::Same),
            (stamp(build(1, b"a"), 5), stamp(build(1, b"b"), 6), Comparison::Different),
            (build(1, b"a"), stamp(build(1, b"a"), 6), Comparison::Unknown),
        ] {
            assert_eq!(compare(stored.header(), &sent), expected, "{stored:?} and {sent:?}");
        }
    }
}
