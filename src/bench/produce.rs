//! The benchmark's produce workload. One request per partition is encoded once and sent repeatedly.
//!
//! Each send patches the frame in place with the correlation id and, for an idempotent producer, the batch's sequence
//! number and checksum. No other producer writes to the topic, so every batch must be appended directly after the
//! previous one.

use std::collections::VecDeque;

use bytes::Bytes;

use super::driver::{DriverError, ResponseStats, SETUP_TIMEOUT, Workload, request_header};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use crate::client::{ClientError, KafkaCluster};
use crate::kafka_wire::header::ResponseHeader;
use crate::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use crate::kafka_wire::messages::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use crate::kafka_wire::{ApiKey, Frame, Message, Text, Writer};
use crate::record::{Batch, BatchBuilder};

/// The broker-side timeout set in each Produce request.
const TIMEOUT_MS: i32 = 30_000;

/// The byte position of the correlation id in a request frame, after the length, API key and version.
const CORRELATION_ID_POS: usize = 8;

/// The parameters from which the Produce requests are built.
pub(super) struct ProduceParams {
    pub(super) topic: Text,
    pub(super) id: TopicId,
    pub(super) producer: Option<(ProducerId, ProducerEpoch)>,
    pub(super) version: i16,
    pub(super) acks: i16,
    pub(super) records: u32,
    pub(super) record_bytes: usize,
    pub(super) now: WallMillis,
}

/// Requests a producer id and epoch for an idempotent producer.
pub(super) async fn init_producer_id(cluster: &KafkaCluster) -> Result<(ProducerId, ProducerEpoch), ClientError> {
    let request = InitProducerIdRequest { producer_id: -1, producer_epoch: -1, ..Default::default() };
    let response = cluster.call(&request, SETUP_TIMEOUT).await?;
    Ok((ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch)))
}

/// The produce workload of one connection.
pub(super) struct ProduceWorkload {
    version: i16,
    templates: Vec<RequestTemplate>,
    /// The index in `templates` of the next request to send. The requests are sent in round-robin order.
    next: usize,
    /// The index in `templates` of each in-flight request, oldest first.
    pending: VecDeque<usize>,
}

/// The pre-encoded Produce request for one partition.
struct RequestTemplate {
    partition: PartitionIndex,
    frame: Vec<u8>,
    /// The request's record batch, which starts at byte `batch_pos` of the frame.
    batch: Batch,
    batch_pos: usize,
    /// The base offset that the broker must assign to the next batch.
    next_offset: Offset,
}

impl ProduceWorkload {
    pub(super) fn new(params: &ProduceParams, partitions: &[PartitionIndex]) -> Self {
        let templates = partitions.iter().map(|partition| RequestTemplate::new(params, *partition)).collect();
        Self { version: params.version, templates, next: 0, pending: VecDeque::new() }
    }
}

impl Workload for ProduceWorkload {
    fn next_request(&mut self, correlation_id: i32) -> &[u8] {
        let index = self.next;
        self.next = (index + 1) % self.templates.len();
        self.pending.push_back(index);
        self.templates[index].next_frame(correlation_id)
    }

    fn check_response(&mut self, response: Bytes) -> Result<ResponseStats, DriverError> {
        let index = self.pending.pop_front().expect("every response should have a matching in-flight request");
        let template = &mut self.templates[index];
        let (_, response) = ResponseHeader::decode(ApiKey::Produce, self.version, response)?;
        let response = ProduceResponse::decode(self.version, response)?;
        let mut parts = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        let part = parts.find(|part| part.index == template.partition.0);
        let part = part.ok_or(DriverError::MissingPartition(template.partition))?;
        let partition = template.partition;
        if part.error_code.is_error() {
            return Err(DriverError::Rejected { partition, code: part.error_code });
        }
        let actual = part.base_offset;
        let expected = template.next_offset.0;
        if actual != expected {
            return Err(DriverError::WrongOffset { partition, actual, expected });
        }
        let count = template.batch.header().count;
        template.next_offset = template.next_offset.plus(i64::from(count));
        Ok(ResponseStats { records: count as u64, bytes: template.batch.size() as u64 })
    }
}

impl RequestTemplate {
    fn new(params: &ProduceParams, partition: PartitionIndex) -> Self {
        let batch = build_batch(params);
        let bytes = Bytes::from(batch.parts().map(|part| part.as_ref()).concat());
        let frame = encode_request(params, partition, bytes.clone());
        let batch_pos = frame.windows(bytes.len()).rposition(|part| part == bytes);
        let batch_pos = batch_pos.expect("the encoded request should contain the batch unchanged");
        Self { partition, frame, batch, batch_pos, next_offset: Offset(0) }
    }

    fn next_frame(&mut self, correlation_id: i32) -> &[u8] {
        self.frame[CORRELATION_ID_POS..][..4].copy_from_slice(&correlation_id.to_be_bytes());
        if self.batch.header().has_producer() {
            let [head, _] = self.batch.parts();
            self.frame[self.batch_pos..][..head.len()].copy_from_slice(head);
            // Sequence numbers wrap to 0 after `i32::MAX`.
            let next = i64::from(self.batch.header().base_sequence) + i64::from(self.batch.header().count);
            self.batch.set_base_sequence((next % (1 << 31)) as i32);
        }
        &self.frame
    }
}

fn build_batch(params: &ProduceParams) -> Batch {
    let mut builder = match params.producer {
        Some((id, epoch)) => BatchBuilder::idempotent(id, epoch, 0),
        None => BatchBuilder::new(),
    };
    for record in 0..params.records {
        // Vary the bytes, because disks that compress data would otherwise inflate the measured throughput.
        let byte = |at: usize| (at as u32).wrapping_add(record).wrapping_mul(2_654_435_761).to_be_bytes()[0];
        let value: Vec<u8> = (0..params.record_bytes).map(byte).collect();
        builder.push(params.now, None, Some(&value), &[]);
    }
    builder.build()
}

fn encode_request(params: &ProduceParams, partition: PartitionIndex, records: Bytes) -> Vec<u8> {
    let data = PartitionProduceData { index: partition.0, records: Some(records.into()), ..Default::default() };
    let topic = TopicProduceData {
        name: params.topic.clone(),
        topic_id: params.id.0,
        partition_data: vec![data],
        ..Default::default()
    };
    let request =
        ProduceRequest { acks: params.acks, timeout_ms: TIMEOUT_MS, topic_data: vec![topic], ..Default::default() };
    let header = request_header(ApiKey::Produce, params.version, 0);
    let frame = Frame::request(&mut Writer::new(), &header, &request).expect("failed to encode the Produce request");
    frame.segments().flat_map(|segment| segment.bytes().clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::RequestHeader;

    fn test_params(version: i16, producer: Option<(ProducerId, ProducerEpoch)>) -> ProduceParams {
        ProduceParams {
            topic: Text::from_static("t"),
            id: TopicId(crate::base::ids::Uuid([7; 16])),
            producer,
            version,
            acks: -1,
            records: 3,
            record_bytes: 10,
            now: WallMillis(1_000),
        }
    }

    fn decode_next(workload: &mut ProduceWorkload, correlation_id: i32) -> (RequestHeader, Batch) {
        let frame = Bytes::copy_from_slice(workload.next_request(correlation_id)).slice(4..);
        let (header, body) = RequestHeader::decode(frame).unwrap();
        let request = ProduceRequest::decode(header.version, body).unwrap();
        let mut records = request.topic_data[0].partition_data[0].records.as_ref().unwrap().bytes().clone();
        (header, Batch::split_from(&mut records).unwrap())
    }

    #[test]
    fn each_request_is_complete_and_has_its_own_correlation_id() {
        for version in [3, 9, 13] {
            let mut workload = ProduceWorkload::new(&test_params(version, None), &[PartitionIndex(0)]);
            for id in [5, 6] {
                let (header, batch) = decode_next(&mut workload, id);
                assert_eq!(header.correlation_id, id);
                assert_eq!(batch.header().count, 3);
                batch.verify().unwrap();
            }
        }
    }

    #[test]
    fn sequence_numbers_are_consecutive_and_wrap_around() {
        let producer = Some((ProducerId(9), ProducerEpoch(0)));
        let mut workload = ProduceWorkload::new(&test_params(13, producer), &[PartitionIndex(0)]);
        workload.templates[0].batch.set_base_sequence(i32::MAX - 4);
        for expected in [i32::MAX - 4, i32::MAX - 1, 1] {
            let (_, batch) = decode_next(&mut workload, 0);
            assert_eq!(batch.header().base_sequence, expected);
            batch.verify().unwrap();
        }
    }
}
