//! DescribeProducers (61), version 0. Lists the idempotent producers that a replica tracks, each with its last batch.
//! Followers serve this request too, so that hanging transactions can be found by comparing replicas.
//!
//! Errors (per partition): INVALID_TOPIC_EXCEPTION, UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER.

use crate::kafka_wire::messages::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState, TopicRequest, TopicResponse,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::topics::check_name;
use crate::replication_rules::producers::ProducerRow;
use crate::server::kafka::auth::{Operation, Permission, TopicRef};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;
use crate::server::kafka::request::partitions;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Read);

pub(crate) fn handle(context: &RequestContext, request: DescribeProducersRequest) -> DescribeProducersResponse {
    let topics = dedup(request.topics, |topic| topic.name.clone()).map(|topic| describe_topic(context, topic));
    DescribeProducersResponse { topics: topics.collect(), ..Default::default() }
}

fn describe_topic(context: &RequestContext, topic: TopicRequest) -> TopicResponse {
    let partition = |partition_index| {
        let response = PartitionResponse { partition_index, ..Default::default() };
        match list_producers(context, &topic.name, partition_index) {
            Ok(rows) => PartitionResponse { active_producers: rows.iter().map(to_state).collect(), ..response },
            Err(code) => PartitionResponse { error_code: code, error_message: Some(code.message().into()), ..response },
        }
    };
    let partitions = dedup(topic.partition_indexes, |index| *index).map(partition).collect();
    TopicResponse { name: topic.name.clone(), partitions, ..Default::default() }
}

fn list_producers(context: &RequestContext, topic: &Text, index: i32) -> Result<Vec<ProducerRow>, ErrorCode> {
    if check_name(topic).is_err() {
        return Err(ErrorCode::InvalidTopicException);
    }
    let partition = partitions::find(context, TopicRef::Name(topic), index);
    partition
        .map(|partition| partition.active_producers())
        .map_err(|error| partitions::report_error(context, topic, index, &error))
}

fn to_state(row: &ProducerRow) -> ProducerState {
    ProducerState {
        producer_id: row.producer_id.0,
        producer_epoch: row.producer_epoch.0.into(),
        last_sequence: row.last_sequence,
        last_timestamp: row.timestamp,
        coordinator_epoch: row.coordinator_epoch,
        current_txn_start_offset: row.current_txn_first_offset.0,
        ..Default::default()
    }
}
