//! DescribeProducers (61), version 0. Lists the idempotent producers that a replica tracks, each with its last batch.
//! Followers serve this request too, so that hanging transactions can be found by comparing replicas.
//!
//! Errors (per partition): INVALID_TOPIC_EXCEPTION, UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER;
//! MESSAGE_TOO_LARGE if the producers do not fit in the budget that all partitions of the request share.

use crate::kafka_wire::budget::{ResponseBudget, ResponseTooLarge, entry_bytes};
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

/// The budget of a response, which is smaller than the default because the response is built on the reactor. It fits
/// over 500,000 producers: 1,000 in each of the 500 partitions that `kafka-transactions find-hanging` lists at once.
const MAX_DESCRIBED_PRODUCER_BYTES: usize = 32 * 1024 * 1024;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Read);

pub(crate) fn handle(context: &RequestContext, request: DescribeProducersRequest) -> DescribeProducersResponse {
    let budget = ResponseBudget::new(MAX_DESCRIBED_PRODUCER_BYTES);
    let topics = dedup(request.topics, |topic| topic.name.clone()).map(|topic| describe_topic(context, topic, &budget));
    DescribeProducersResponse { topics: topics.collect(), ..Default::default() }
}

fn describe_topic(context: &RequestContext, topic: TopicRequest, budget: &ResponseBudget) -> TopicResponse {
    let partition = |partition_index| {
        let response = PartitionResponse { partition_index, ..Default::default() };
        match list_producers(context, &topic.name, partition_index, budget) {
            Ok(rows) => PartitionResponse { active_producers: rows.iter().map(to_state).collect(), ..response },
            Err(error_code) => {
                let is_too_large = error_code == ResponseTooLarge::CODE;
                let message: Text = if is_too_large {
                    Text::from_static(ResponseTooLarge::MESSAGE)
                } else {
                    error_code.message().into()
                };
                PartitionResponse { error_code, error_message: Some(message), ..response }
            }
        }
    };
    let partitions = dedup(topic.partition_indexes, |index| *index).map(partition).collect();
    TopicResponse { name: topic.name.clone(), partitions, ..Default::default() }
}

fn list_producers(
    context: &RequestContext,
    topic: &Text,
    index: i32,
    budget: &ResponseBudget,
) -> Result<Vec<ProducerRow>, ErrorCode> {
    if check_name(topic).is_err() {
        return Err(ErrorCode::InvalidTopicException);
    }
    let found = partitions::find(context, TopicRef::Name(topic), index);
    let partition = found.map_err(|error| partitions::report_error(context, topic, index, &error))?;
    let reserve = |producers: usize| budget.reserve(producers * entry_bytes::<ProducerState>(0));
    partition.try_active_producers(reserve).map_err(|_| ResponseTooLarge::CODE)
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
