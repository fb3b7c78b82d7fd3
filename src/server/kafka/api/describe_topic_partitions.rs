//! DescribeTopicPartitions (75), version 0. Describes topics and their partitions, with pagination.
//!
//! Topics are sorted by name, and an empty list means all topics. A page holds up to the requested number of
//! partitions, capped by `max.request.partition.size.limit`. The cursor points to the first partition of the next page.
//!
//! Errors: UNKNOWN_TOPIC_OR_PARTITION or INVALID_TOPIC_EXCEPTION per topic; LEADER_NOT_AVAILABLE per partition.

use std::collections::BTreeSet;

use crate::base::ids::PartitionIndex;
use crate::config::key;
use crate::kafka_wire::messages::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;
use crate::partition::PartitionError;
use crate::server::kafka::auth::{MetadataView, NOT_REQUESTED, Operation, Permission, Resource, TopicRef};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::partitions;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Describe);

pub(crate) fn handle(
    context: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let limit = context.listener_context().settings().number(key!("max.request.partition.size.limit"));
    build_page(&context.view(), limit, request)
}

fn build_page(
    view: &MetadataView,
    limit: i64,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let mut remaining = i64::from(request.response_partition_limit).clamp(1, limit.max(1)) as usize;
    let from = request.cursor.unwrap_or_default();
    let mut page = DescribeTopicPartitionsResponse::default();
    for name in topic_names(view, request.topics.iter().map(|topic| &topic.name)) {
        if *name < *from.topic_name {
            continue;
        }
        let first = if *name == *from.topic_name { from.partition_index.max(0) } else { 0 };
        if remaining == 0 {
            page.next_cursor = Some(cursor(&name, first));
            break;
        }
        let topic = match view.topic(TopicRef::Name(&name)) {
            Ok(topic) => topic,
            Err(error) => {
                page.topics.push(topic_error(view, name, &error));
                continue;
            }
        };
        let described = describe_topic(view, topic, first as usize, remaining);
        let next = first as usize + described.partitions.len();
        remaining -= described.partitions.len();
        page.topics.push(described);
        if next < topic.partition_count() {
            page.next_cursor = Some(cursor(&name, next as i32));
            break;
        }
    }
    page
}

/// Returns the requested topic names, sorted and deduplicated, or all topic names if the request lists none.
fn topic_names<'a>(view: &MetadataView, requested: impl Iterator<Item = &'a Text>) -> BTreeSet<Text> {
    let requested: BTreeSet<Text> = requested.cloned().collect();
    if requested.is_empty() { view.topics().map(|topic| Text::from(&*topic.name)).collect() } else { requested }
}

fn cursor(name: &Text, partition_index: i32) -> Cursor {
    Cursor { topic_name: name.clone(), partition_index, ..Default::default() }
}

fn topic_error(view: &MetadataView, name: Text, error: &PartitionError) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code: partitions::topic_error_code(&name, error),
        topic_authorized_operations: match error {
            PartitionError::TopicUnauthorized => NOT_REQUESTED,
            _ => view.authorized_operations(Resource::Topic(&name)),
        },
        name: Some(name),
        ..Default::default()
    }
}

fn describe_topic(
    view: &MetadataView,
    topic: &Topic,
    first: usize,
    limit: usize,
) -> DescribeTopicPartitionsResponseTopic {
    let partitions = topic.partitions().skip(first).take(limit);
    DescribeTopicPartitionsResponseTopic {
        name: Some(Text::from(&*topic.name)),
        topic_id: topic.id.0,
        is_internal: view.is_internal_topic(&topic.name),
        partitions: partitions.map(|(index, partition)| to_partition(view, index, partition)).collect(),
        topic_authorized_operations: view.authorized_operations(Resource::Topic(&topic.name)),
        ..Default::default()
    }
}

fn to_partition(
    view: &MetadataView,
    index: PartitionIndex,
    partition: &Partition,
) -> DescribeTopicPartitionsResponsePartition {
    let state = &partition.state;
    DescribeTopicPartitionsResponsePartition {
        error_code: if state.leader.is_some() { ErrorCode::None } else { ErrorCode::LeaderNotAvailable },
        partition_index: index.0,
        leader_id: state.leader.map_or(-1, |leader| leader.0),
        leader_epoch: state.leader_epoch.0,
        replica_nodes: partition.replicas.iter().map(|node| node.0).collect(),
        isr_nodes: partition.isr().map(|node| node.0).collect(),
        eligible_leader_replicas: Some(partition.elr().map(|node| node.0).collect()),
        last_known_elr: Some(state.last_known_leader.iter().map(|node| node.0).collect()),
        offline_replicas: partitions::offline_replicas(view, partition),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::messages::describe_topic_partitions::TopicRequest;
    use crate::server::kafka::tests::fixtures;

    /// The topics and partition indexes on a page, and the start of the next page.
    type PageSummary = (Vec<(String, Vec<i32>)>, Option<(String, i32)>);

    fn fetch_page(names: &[&str], limit: i32, cursor: Option<Cursor>) -> (PageSummary, Option<Cursor>) {
        let topics = names.iter().map(|name| TopicRequest { name: (*name).into(), ..Default::default() }).collect();
        let request =
            DescribeTopicPartitionsRequest { topics, response_partition_limit: limit, cursor, ..Default::default() };
        let page = build_page(&fixtures::view(), 2000, request);
        let topics = page.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| partition.partition_index).collect();
            (topic.name.as_ref().unwrap().to_string(), partitions)
        });
        let next = page.next_cursor.as_ref().map(|cursor| (cursor.topic_name.to_string(), cursor.partition_index));
        ((topics.collect(), next), page.next_cursor)
    }

    #[test]
    fn pages_list_each_partition_once_in_order() {
        let entry = |name: &str, partitions: &[i32]| (name.to_owned(), partitions.to_vec());
        let (first, next) = fetch_page(&[], 2, None);
        assert_eq!(first, (vec![entry("orders", &[0, 1])], Some(("orders".to_owned(), 2))));
        let (second, next) = fetch_page(&[], 2, next);
        assert_eq!(second, (vec![entry("orders", &[2]), entry("traces", &[0])], None));
        assert_eq!(next, None);
    }

    #[test]
    fn unknown_topics_get_an_error_and_do_not_count_toward_the_limit() {
        let ((topics, next), _) = fetch_page(&["traces", "nowhere", "no where"], 1, None);
        assert_eq!(topics.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["no where", "nowhere", "traces"]);
        assert_eq!(next, None);
        let code = |name: &str| {
            topic_error(&fixtures::view(), name.into(), &PartitionError::UnknownTopicOrPartition).error_code
        };
        assert_eq!(code("nowhere"), ErrorCode::UnknownTopicOrPartition);
        assert_eq!(code("no where"), ErrorCode::InvalidTopicException);
    }
}
