//! The benchmark's fetch workload, which repeatedly reads each partition from offset 0 to the end.
//!
//! Every batch must have a valid checksum and directly follow the previous batch.

use bytes::{Bytes, BytesMut};

use super::driver::{DriverError, ResponseStats, Workload, request_header};
use crate::base::ids::{Offset, PartitionIndex};
use crate::kafka_wire::header::ResponseHeader;
use crate::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData};
use crate::kafka_wire::{ApiKey, Frame, Message, Records, Text, Writer};
use crate::record::{Batch, RecordError};

/// The Fetch version to send. This version uses topic names and works with every Kafka release in use.
const VERSION: i16 = 4;
const MAX_FETCH_BYTES: i32 = 50 * 1024 * 1024;
const MAX_PARTITION_BYTES: i32 = 1024 * 1024;
const MAX_WAIT_MS: i32 = 500;

/// The fetch workload of one connection.
pub(super) struct FetchWorkload {
    topic: Text,
    /// The next offset to fetch from each partition.
    next: Vec<(PartitionIndex, Offset)>,
    writer: Writer,
    frame: BytesMut,
}

impl FetchWorkload {
    pub(super) fn new(topic: &Text, partitions: &[PartitionIndex]) -> Self {
        let next = partitions.iter().map(|partition| (*partition, Offset(0))).collect();
        Self { topic: topic.clone(), next, writer: Writer::new(), frame: BytesMut::new() }
    }

    fn build_request(&self) -> FetchRequest {
        let to_partition = |(partition, offset): &(PartitionIndex, Offset)| FetchPartition {
            partition: partition.0,
            fetch_offset: offset.0,
            partition_max_bytes: MAX_PARTITION_BYTES,
            ..Default::default()
        };
        let partitions = self.next.iter().map(to_partition).collect();
        let topic = FetchTopic { topic: self.topic.clone(), partitions, ..Default::default() };
        FetchRequest {
            replica_id: -1,
            max_wait_ms: MAX_WAIT_MS,
            min_bytes: 1,
            max_bytes: MAX_FETCH_BYTES,
            topics: vec![topic],
            ..Default::default()
        }
    }
}

impl Workload for FetchWorkload {
    fn next_request(&mut self, correlation_id: i32) -> &[u8] {
        let header = request_header(ApiKey::Fetch, VERSION, correlation_id);
        let request = self.build_request();
        let frame = Frame::request(&mut self.writer, &header, &request).expect("failed to encode the Fetch request");
        self.frame.clear();
        frame.segments().for_each(|segment| self.frame.extend_from_slice(segment.bytes()));
        &self.frame
    }

    fn check_response(&mut self, response: Bytes) -> Result<ResponseStats, DriverError> {
        let (_, response) = ResponseHeader::decode(ApiKey::Fetch, VERSION, response)?;
        let response = FetchResponse::decode(VERSION, response)?;
        let mut stats = ResponseStats { records: 0, bytes: 0 };
        for part in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let entry = self.next.iter_mut().find(|(partition, _)| partition.0 == part.partition_index);
            let Some((partition, next)) = entry else { continue };
            let read = check_partition(*partition, *next, part)?;
            stats.records += (read.next.0 - next.0) as u64;
            stats.bytes += read.bytes;
            *next = if read.next.0 >= part.high_watermark { Offset(0) } else { read.next };
        }
        Ok(stats)
    }
}

/// The next offset and the number of bytes read, for one partition of a fetch response.
struct PartitionRead {
    next: Offset,
    bytes: u64,
}

fn check_partition(
    partition: PartitionIndex,
    from: Offset,
    part: &PartitionData,
) -> Result<PartitionRead, DriverError> {
    if part.error_code.is_error() {
        return Err(DriverError::Rejected { partition, code: part.error_code });
    }
    let corrupt = |cause| DriverError::CorruptBatch { partition, cause };
    let mut read = PartitionRead { next: from, bytes: 0 };
    let mut records = part.records.as_ref().map(Records::bytes).cloned().unwrap_or_default();
    while !records.is_empty() {
        let batch = match Batch::split_from(&mut records) {
            Ok(batch) => batch,
            Err(RecordError::Truncated { .. }) => break, // as in Kafka, the last batch may be truncated
            Err(cause) => return Err(corrupt(cause)),
        };
        batch.verify().map_err(corrupt)?;
        let header = batch.header();
        // The first batch may start before the fetch offset, but must contain it.
        if header.base_offset > read.next || header.next_offset() <= read.next {
            return Err(DriverError::WrongOffset { partition, actual: header.base_offset.0, expected: read.next.0 });
        }
        read.next = header.next_offset();
        read.bytes += batch.size() as u64;
    }
    Ok(read)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::record::BatchBuilder;

    fn batches(offsets: &[i64]) -> Vec<u8> {
        let batch = |offset: &i64| {
            let mut batch = BatchBuilder::new().record(WallMillis(1), None, Some(b"x"), &[]).build();
            batch.assign(Offset(*offset), crate::base::ids::LeaderEpoch(0));
            batch.parts().map(|part| part.to_vec()).concat()
        };
        offsets.iter().flat_map(batch).collect()
    }

    fn check_records(records: Vec<u8>) -> Result<PartitionRead, DriverError> {
        let part = PartitionData { records: Some(records.into()), high_watermark: 10, ..Default::default() };
        check_partition(PartitionIndex(0), Offset(4), &part)
    }

    #[test]
    fn batches_must_be_contiguous_and_intact() {
        assert_eq!(check_records(batches(&[4, 5, 6])).unwrap().next, Offset(7));
        let with_gap = check_records(batches(&[4, 6]));
        assert!(matches!(with_gap, Err(DriverError::WrongOffset { actual: 6, expected: 5, .. })));
        let too_early = check_records(batches(&[3, 4]));
        assert!(matches!(too_early, Err(DriverError::WrongOffset { actual: 3, expected: 4, .. })));
        let mut corrupted = batches(&[4]);
        *corrupted.last_mut().unwrap() ^= 1;
        assert!(matches!(check_records(corrupted), Err(DriverError::CorruptBatch { .. })));
        let truncated = batches(&[4, 5]);
        assert_eq!(check_records(truncated[..truncated.len() - 1].to_vec()).unwrap().next, Offset(5));
    }
}
