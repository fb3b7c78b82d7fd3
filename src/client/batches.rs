//! The batches of one fetch, which are decompressed one at a time so that their size in memory is bounded.
//!
//! Control batches are dropped. So are the batches of the aborted transactions that a `read_committed` response lists.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::consumer::{Fetched, next_batch};
use super::limits::MAX_READER_BATCH_BYTES;
use super::{ClientError, TopicPartition};
use crate::base::fair_workers::FairWorkers;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::ledger::Owner;
use crate::kafka_wire::Records;
use crate::kafka_wire::messages::fetch::PartitionData;
use crate::record::{Batch, EndTxnMarker, Record, RecordIter, TxnOutcome};

/// A record, with the type of its timestamp and the leader epoch of its batch.
pub struct ConsumedRecord {
    pub record: Record,
    /// Whether the broker set the timestamp, instead of the producer.
    pub has_append_time: bool,
    pub leader_epoch: LeaderEpoch,
}

impl ConsumedRecord {
    /// Estimates the memory that the record needs once its headers are decoded.
    pub(crate) fn size(&self) -> usize {
        const OVERHEAD: usize = 64;
        let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, |bytes| bytes.len());
        let headers = OVERHEAD * self.record.headers.remaining() + self.record.headers.encoded_bytes();
        OVERHEAD + length(&self.record.key) + length(&self.record.value) + headers
    }
}

/// Where a reader decompresses and parses batches, whose cost their producer chooses.
#[derive(Clone)]
pub(crate) enum ReaderWorkers {
    /// On the reader's own thread. This suits a command, which serves only one user.
    Inline,
    /// On workers at which the reader's owner takes turns with other principals.
    Shared(Arc<FairWorkers>, Owner),
}

impl ReaderWorkers {
    /// Runs a job without effects, and returns its result.
    pub(crate) async fn compute<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        match self {
            Self::Inline => job(),
            Self::Shared(workers, owner) => Box::pin(workers.compute(owner, job)).await,
        }
    }
}

/// The batches that one fetch returned for one partition.
pub(super) struct FetchedBatches {
    pub(super) partition: TopicPartition,
    from: Offset,
    next: Offset,
    batches: VecDeque<Batch>,
    /// The batch that is being read, and its remaining records.
    current: Option<(Batch, RecordIter)>,
}

impl Fetched for FetchedBatches {
    /// Keeps the batches before a corrupt one. The next fetch then starts at that batch, and fails.
    fn decode(partition: &TopicPartition, from: Offset, part: &PartitionData) -> Result<Self, ClientError> {
        let mut fetched = Self::new(partition, from);
        match fetched.add_batches(part) {
            Err(error) if fetched.is_empty() => Err(error),
            _ => Ok(fetched),
        }
    }

    fn next_offset(&self) -> Offset {
        self.next
    }

    fn is_empty(&self) -> bool {
        self.next == self.from
    }
}

impl FetchedBatches {
    pub(super) fn new(partition: &TopicPartition, from: Offset) -> Self {
        Self { partition: partition.clone(), from, next: from, batches: VecDeque::new(), current: None }
    }

    /// Adds the batches of a response, up to the first that is corrupt.
    pub(super) fn add_batches(&mut self, part: &PartitionData) -> Result<(), ClientError> {
        let aborted = part.aborted_transactions.iter().flatten().map(|it| (it.first_offset, it.producer_id));
        let mut upcoming: BTreeSet<_> = aborted.collect();
        let mut aborting = BTreeSet::new();
        let mut bytes = part.records.as_ref().map(Records::bytes).cloned().unwrap_or_default();
        let corrupt = |offset, error| ClientError::undecodable(&self.partition, offset, error);
        while let Some(batch) = next_batch(&mut bytes).map_err(|error| corrupt(self.next, error))? {
            let header = *batch.header();
            batch.verify().map_err(|error| corrupt(header.base_offset, error))?;
            self.next = self.next.max(header.next_offset());
            while upcoming.first().is_some_and(|(first_offset, _)| *first_offset <= header.last_offset().0) {
                aborting.extend(upcoming.pop_first().map(|(_, producer)| producer));
            }
            if EndTxnMarker::from_batch(&batch).is_some_and(|marker| marker.outcome == TxnOutcome::Abort) {
                aborting.remove(&header.producer_id.0);
            }
            let is_aborted = header.attributes.is_transactional() && aborting.contains(&header.producer_id.0);
            if !header.attributes.is_control() && !is_aborted {
                self.batches.push_back(batch);
            }
        }
        Ok(())
    }

    /// Returns the next record at or after the fetch offset.
    pub(super) fn next_record(&mut self) -> Result<Option<ConsumedRecord>, ClientError> {
        let corrupt = |offset, error| ClientError::undecodable(&self.partition, offset, error);
        loop {
            if let Some((batch, records)) = &mut self.current {
                for record in records {
                    let record = record.map_err(|error| corrupt(batch.header().base_offset, error))?;
                    if record.offset >= self.from {
                        let has_append_time = batch.header().attributes.has_append_time();
                        let leader_epoch = batch.header().leader_epoch;
                        return Ok(Some(ConsumedRecord { record, has_append_time, leader_epoch }));
                    }
                }
            }
            self.current = None;
            let Some(batch) = self.batches.pop_front() else { return Ok(None) };
            let records = batch.decode_records(MAX_READER_BATCH_BYTES);
            let records = records.map_err(|error| corrupt(batch.header().base_offset, error))?;
            self.current = Some((batch, records));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{LeaderEpoch, PartitionIndex, ProducerEpoch, ProducerId};
    use crate::kafka_wire::messages::fetch::AbortedTransaction;
    use crate::record::BatchBuilder;

    #[test]
    fn skips_markers_and_only_the_aborted_transactions() {
        let (epoch, now) = (ProducerEpoch(0), WallMillis(0));
        let data = |id| BatchBuilder::transactional(ProducerId(id), epoch, 0).record(now, None, None, &[]).build();
        let marker = |id, outcome| EndTxnMarker { outcome, coordinator_epoch: 0 }.batch(ProducerId(id), epoch, now);
        let (abort, commit) = (TxnOutcome::Abort, TxnOutcome::Commit);
        let batches = [data(1), marker(1, commit), data(1), data(2), marker(1, abort), data(1), marker(1, commit)];
        let mut bytes = Vec::new();
        for (offset, mut batch) in (0..).zip(batches) {
            batch.assign(Offset(offset), LeaderEpoch(0));
            batch.parts().into_iter().for_each(|part| bytes.extend_from_slice(part));
        }
        let aborted = AbortedTransaction { producer_id: 1, first_offset: 2, ..Default::default() };
        let records = Some(Bytes::from(bytes).into());
        let part = PartitionData { records, aborted_transactions: Some(vec![aborted]), ..Default::default() };
        let partition = TopicPartition::new(&"orders".into(), PartitionIndex(0));
        let mut fetched = FetchedBatches::decode(&partition, Offset(0), &part).unwrap();
        let offsets: Vec<_> = std::iter::from_fn(|| Some(fetched.next_record().unwrap()?.record.offset.0)).collect();
        assert_eq!((offsets, fetched.next_offset()), (vec![0, 3, 5], Offset(7)));
    }

    #[test]
    fn damaged_base_offset_is_an_error_instead_of_a_gap() {
        let mut bytes = Vec::new();
        for offset in [0, 900, 2] {
            let mut batch = BatchBuilder::new().record(WallMillis(0), None, None, &[]).build();
            batch.assign(Offset(offset), LeaderEpoch(0));
            batch.parts().into_iter().for_each(|part| bytes.extend_from_slice(part));
        }
        let part = PartitionData { records: Some(Bytes::from(bytes).into()), ..Default::default() };
        let partition = TopicPartition::new(&"orders".into(), PartitionIndex(0));
        assert_eq!(FetchedBatches::decode(&partition, Offset(0), &part).unwrap().next_offset(), Offset(1));
        let error = FetchedBatches::decode(&partition, Offset(1), &part).err().unwrap();
        assert!(error.to_string().starts_with("failed to decode the batch at offset 1 of orders-0"), "{error}");
    }
}
