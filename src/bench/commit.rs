//! The benchmark's offset commit workload. Each request commits a group's offsets for all partitions.
//!
//! The group has no members, so only the commits are measured. The request is encoded once and sent repeatedly, because
//! brokers do not check whether an offset has changed.

use bytes::{Bytes, BytesMut};

use super::driver::{DriverError, ResponseStats, SETUP_TIMEOUT, Workload, request_header};
use crate::base::ids::{Offset, PartitionIndex};
use crate::client::{ClientError, KafkaCluster, TopicPartition};
use crate::kafka_wire::header::ResponseHeader;
use crate::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use crate::kafka_wire::{ApiKey, Frame, Message, RequestHeader, Text, Writer};

/// The OffsetCommit version to send. This version uses topic names and works with all recent Kafka releases.
const VERSION: i16 = 8;

/// The byte position of the correlation id in a request frame, after the length, API key and version.
const CORRELATION_ID_POS: usize = 8;

/// The offset commit workload of one connection.
pub(super) struct CommitWorkload {
    frame: BytesMut,
    partitions: u64,
}

impl CommitWorkload {
    pub(super) fn new(group: &Text, topic: &Text, partitions: &[PartitionIndex]) -> Self {
        let partition = |partition: &PartitionIndex| OffsetCommitRequestPartition {
            partition_index: partition.0,
            committed_offset: 1_000_000,
            ..Default::default()
        };
        let topic = OffsetCommitRequestTopic {
            name: topic.clone(),
            partitions: partitions.iter().map(partition).collect(),
            ..Default::default()
        };
        let request = OffsetCommitRequest { group_id: group.clone(), topics: vec![topic], ..Default::default() };
        let mut writer = Writer::new();
        let encoded =
            Frame::request(&mut writer, &header(0), &request).expect("failed to encode the OffsetCommit request");
        let mut frame = BytesMut::new();
        encoded.segments().for_each(|segment| frame.extend_from_slice(segment.bytes()));
        Self { frame, partitions: partitions.len() as u64 }
    }
}

impl Workload for CommitWorkload {
    fn next_request(&mut self, correlation_id: i32) -> &[u8] {
        self.frame[CORRELATION_ID_POS..][..4].copy_from_slice(&correlation_id.to_be_bytes());
        &self.frame
    }

    fn check_response(&mut self, response: Bytes) -> Result<ResponseStats, DriverError> {
        let (_, response) = ResponseHeader::decode(ApiKey::OffsetCommit, VERSION, response)?;
        let response = OffsetCommitResponse::decode(VERSION, response)?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        match partitions.find(|partition| partition.error_code.is_error()) {
            None => Ok(ResponseStats { records: self.partitions, bytes: 0 }),
            Some(failed) => {
                let partition = PartitionIndex(failed.partition_index);
                Err(DriverError::Rejected { partition, code: failed.error_code })
            }
        }
    }
}

fn header(correlation_id: i32) -> RequestHeader {
    request_header(ApiKey::OffsetCommit, VERSION, correlation_id)
}

/// Commits one offset, so that the group exists before measuring starts. Returns its coordinator's address.
pub(super) async fn prepare(
    cluster: &KafkaCluster,
    group: &Text,
    partition: &TopicPartition,
) -> Result<String, ClientError> {
    let first = [(partition.clone(), Offset(0))];
    cluster
        .with_coordinator(group, SETUP_TIMEOUT, async |coordinator| {
            coordinator.commit(group, first.iter().cloned().collect()).await?;
            Ok(coordinator.address().to_owned())
        })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::ErrorCode;
    use crate::kafka_wire::messages::offset_commit::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};

    fn check_with_code(error_code: ErrorCode) -> Result<ResponseStats, DriverError> {
        let partition = OffsetCommitResponsePartition { partition_index: 3, error_code, ..Default::default() };
        let topic = OffsetCommitResponseTopic { partitions: vec![partition], ..Default::default() };
        let response = OffsetCommitResponse { topics: vec![topic], ..Default::default() };
        let mut writer = Writer::new();
        let frame = Frame::response(&mut writer, &header(7), &response).unwrap();
        let bytes = frame.segments().map(|segment| segment.bytes().to_vec()).collect::<Vec<_>>().concat();
        let topic = Text::from_static("orders");
        CommitWorkload::new(&Text::from_static("readers"), &topic, &[PartitionIndex(3)])
            .check_response(Bytes::from(bytes).slice(4..))
    }

    #[test]
    fn each_request_is_complete_and_has_its_own_correlation_id() {
        let partitions = [PartitionIndex(0), PartitionIndex(1)];
        let mut workload =
            CommitWorkload::new(&Text::from_static("readers"), &Text::from_static("orders"), &partitions);
        for id in [5, 6] {
            let frame = Bytes::copy_from_slice(workload.next_request(id)).slice(4..);
            let (header, body) = RequestHeader::decode(frame).unwrap();
            let request = OffsetCommitRequest::decode(header.version, body).unwrap();
            assert_eq!((header.correlation_id, request.topics[0].partitions.len()), (id, 2));
        }
    }

    #[test]
    fn rejected_commit_fails_the_benchmark() {
        assert_eq!(check_with_code(ErrorCode::None).unwrap(), ResponseStats { records: 1, bytes: 0 });
        let result = check_with_code(ErrorCode::NotCoordinator);
        assert!(matches!(result, Err(DriverError::Rejected { partition: PartitionIndex(3), .. })), "{result:?}");
    }
}
