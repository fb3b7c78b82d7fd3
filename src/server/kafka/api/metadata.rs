//! Metadata (3), versions 0-13. Brokers, topics, and who leads which partition, as this broker's image has them.
//!
//! By name, by id (10+), or all topics (null; in version 0 an empty list). An unknown name is created if the client
//! (4+) and `auto.create.topics.enable` allow it: it is still answered with UNKNOWN_TOPIC_OR_PARTITION, as in Kafka,
//! and the client asks again. Brokers are shown with their endpoints of the listener that the client is connected to,
//! fenced ones only for a moment longer (`broker/recently_fenced.rs`). The controller is the active controller's node
//! if clients can reach it, or else this broker: any broker forwards. While a broker may just have died the answer is
//! held for a moment: a stale one would cost the client a back-off.
//!
//! Answers per topic: UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID, INVALID_TOPIC_EXCEPTION, and what the controller
//! says about a topic to be created; per partition: LEADER_NOT_AVAILABLE (leader -1).

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::base::ids::PartitionIndex;
use crate::base::limits::KAFKA_AUTO_CREATE_PATIENCE_MS;
use crate::broker::{CONSUMER_OFFSETS, InternalTopic, TRANSACTION_STATE};
use crate::controller::{Command, CreateTopics, CreatedTopic, NewTopic, Refusal, Reply};
use crate::metadata::partitions::Partition;
use crate::metadata::topics::{INTERNAL_TOPICS, Topic};
use crate::server::kafka::access::{Named, Needs, Operation, Resource, View};
use crate::server::kafka::operations;
use crate::server::kafka::partitions;
use crate::server::kafka::repeated::once;
use crate::server::kafka::request_context::{Endpoint, RequestContext};
use crate::wire::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use crate::wire::{ErrorCode, Text};

pub const NEEDS: Needs = Needs::topic(Operation::Describe);

pub async fn answer(context: Rc<RequestContext>, request: MetadataRequest) -> MetadataResponse {
    let version = context.version();
    let view = context.settled_view().await;
    let mut topics = match request.topics {
        None => all(&view),
        Some(wanted) if wanted.is_empty() && version == 0 => all(&view),
        Some(wanted) => find_all(&view, version, wanted),
    };
    if request.allow_auto_topic_creation {
        create_internal(&context, &topics).await;
        if context.listener_context().creates_topics {
            create_unknown(&context, &mut topics).await;
        }
    }
    if request.include_topic_authorized_operations {
        let found = topics.iter_mut().filter(|topic| !topic.error_code.is_error());
        found.for_each(|topic| {
            let name = topic.name.as_deref().unwrap_or_default();
            topic.topic_authorized_operations = view.operations(Resource::Topic(name));
        });
    }
    let brokers = context.endpoints(view.nodes());
    MetadataResponse {
        cluster_authorized_operations: match request.include_cluster_authorized_operations {
            true => view.operations(Resource::Cluster),
            false => operations::NOT_ASKED_FOR,
        },
        cluster_id: view.cluster().id.map(|id| id.to_string().into()),
        controller_id: context.controller(&view, &brokers),
        brokers: brokers.into_iter().map(broker).collect(),
        topics,
        ..Default::default()
    }
}

fn all(view: &View) -> Vec<MetadataResponseTopic> {
    view.topics().map(|topic| described(view, topic)).collect()
}

/// Describes each requested topic once. The name is ignored where an id is given.
fn find_all(view: &View, version: i16, wanted: Vec<MetadataRequestTopic>) -> Vec<MetadataResponseTopic> {
    let key = |topic: &MetadataRequestTopic| (topic.topic_id, topic.name.clone().filter(|_| topic.topic_id.is_zero()));
    once(wanted, key).map(|topic| find(view, version, &topic)).collect()
}

fn find(view: &View, version: i16, wanted: &MetadataRequestTopic) -> MetadataResponseTopic {
    let by_id = version >= 10 && !wanted.topic_id.is_zero();
    let found = match &wanted.name {
        _ if by_id => view.topic(Named::Id(wanted.topic_id)).map_err(|error| error.code()),
        Some(name) => view.topic(Named::Name(name)).map_err(|error| partitions::code_of_name(name, &error)),
        None => Err(ErrorCode::InvalidTopicException),
    };
    let error_code = match found {
        Ok(topic) => return described(view, topic),
        Err(error_code) => error_code,
    };
    let name = if by_id { None } else { wanted.name.clone() };
    let name = if version < 12 { name.or_else(|| Some(Text::default())) } else { name };
    MetadataResponseTopic { error_code, name, topic_id: wanted.topic_id, ..Default::default() }
}

fn described(view: &View, topic: &Topic) -> MetadataResponseTopic {
    MetadataResponseTopic {
        error_code: ErrorCode::None,
        name: Some(Text::from(&*topic.name)),
        topic_id: topic.id.0,
        is_internal: topic.is_internal(),
        partitions: topic.partitions().map(|(index, partition)| partition_of(view, index, partition)).collect(),
        ..Default::default()
    }
}

fn partition_of(view: &View, index: PartitionIndex, partition: &Partition) -> MetadataResponsePartition {
    let state = &partition.state;
    let error_code = if state.leader.is_some() { ErrorCode::None } else { ErrorCode::LeaderNotAvailable };
    MetadataResponsePartition {
        error_code,
        partition_index: index.0,
        leader_id: state.leader.map_or(-1, |leader| leader.0),
        leader_epoch: state.leader_epoch.0,
        replica_nodes: partition.replicas.iter().map(|node| node.0).collect(),
        isr_nodes: partition.isr().map(|node| node.0).collect(),
        offline_replicas: partitions::offline(view, partition),
        ..Default::default()
    }
}

fn broker(endpoint: Endpoint) -> MetadataResponseBroker {
    let Endpoint { node, host, port, rack } = endpoint;
    MetadataResponseBroker { node_id: node.0, host, port, rack, ..Default::default() }
}

/// Creates the topics of coordinators if they were asked for: as ordinary ones, they would lose what they are for.
async fn create_internal(context: &RequestContext, topics: &[MetadataResponseTopic]) {
    let missing = topics.iter().filter(|topic| topic.error_code == ErrorCode::UnknownTopicOrPartition);
    for topic in missing {
        let is_meant = |internal: &&InternalTopic| topic.name.as_deref() == Some(internal.name);
        if let Some(internal) = [&CONSUMER_OFFSETS, &TRANSACTION_STATE].into_iter().find(is_meant)
            && let Ok(authorized) = context.authorize_one(Resource::Topic(internal.name))
        {
            // The client asks again, whatever came of it.
            drop(context.broker(&authorized).with_internal_topic(internal).await);
        }
    }
}

/// Creates the topics that were asked for by name and do not exist, with the defaults of the cluster.
async fn create_unknown(context: &RequestContext, topics: &mut [MetadataResponseTopic]) {
    let missing = topics.iter().filter(|topic| topic.error_code == ErrorCode::UnknownTopicOrPartition);
    let new_topic =
        |name: &str| NewTopic { name: name.to_owned(), partitions: -1, replication_factor: -1, ..Default::default() };
    let names = missing.filter_map(|topic| topic.name.as_deref()).filter(|name| !INTERNAL_TOPICS.contains(name));
    let new: Vec<_> = names.map(|name| Ok(new_topic(name))).collect();
    if new.is_empty() {
        return;
    }
    let create = Needs::topic(Operation::Create);
    let (new, authorized) = context.authorize_by(create, new, |topic: &NewTopic| Resource::Topic(&topic.name));
    let topics_wanted = new.into_iter().flatten().collect();
    let command = Command::CreateTopics(CreateTopics { topics: topics_wanted, validate_only: false });
    let created = match context.submit(&command, authorized, KAFKA_AUTO_CREATE_PATIENCE_MS).await {
        Ok(Reply::CreatedTopics(created)) => created,
        Ok(other) => unreachable!("CreateTopics is not answered by {other:?}"),
        Err(_) => return, // the client asks again
    };
    let created: BTreeMap<&str, &CreatedTopic> = created.iter().map(|topic| (&*topic.name, topic)).collect();
    for topic in topics.iter_mut().filter(|topic| topic.error_code == ErrorCode::UnknownTopicOrPartition) {
        let Some(created) = topic.name.as_deref().and_then(|name| created.get(name)) else { continue };
        // A topic that another request created first is no error: the client finds it when it asks again.
        let refused = created.outcome.as_ref().err().filter(|refused| refused.refusal != Refusal::TopicAlreadyExists);
        if let Some(refused) = refused {
            topic.error_code = ErrorCode::from_number(refused.refusal.code());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;
    use crate::server::kafka::api::fixtures;

    fn asked_for(version: i16, name: Option<&str>, topic_id: Uuid) -> MetadataResponseTopic {
        let wanted = MetadataRequestTopic { topic_id, name: name.map(Text::from), ..Default::default() };
        find(&fixtures::view(), version, &wanted)
    }

    #[test]
    fn a_topic_is_found_by_its_name_and_by_its_id() {
        let by_name = asked_for(13, Some("orders"), Uuid::ZERO);
        assert_eq!((by_name.error_code, by_name.topic_id), (ErrorCode::None, fixtures::ORDERS.0));
        assert_eq!(asked_for(13, None, fixtures::ORDERS.0), by_name);
    }

    #[test]
    fn what_is_not_found_is_told_by_what_it_was_asked_by() {
        let code = |name, id| asked_for(13, name, id).error_code;
        assert_eq!(code(Some("nowhere"), Uuid::ZERO), ErrorCode::UnknownTopicOrPartition);
        assert_eq!(code(Some("no where"), Uuid::ZERO), ErrorCode::InvalidTopicException);
        assert_eq!(code(None, Uuid([1; 16])), ErrorCode::UnknownTopicId);
        assert_eq!(code(None, Uuid::ZERO), ErrorCode::InvalidTopicException);
    }

    #[test]
    fn a_partition_without_a_leader_says_so_and_who_is_away() {
        let topic = asked_for(13, Some("orders"), Uuid::ZERO);
        let told = |at: usize| (topic.partitions[at].error_code, topic.partitions[at].leader_id);
        assert_eq!(told(0), (ErrorCode::None, 1));
        assert_eq!(told(2), (ErrorCode::LeaderNotAvailable, -1));
        assert_eq!(topic.partitions[2].offline_replicas, [2]);
        assert_eq!(topic.partitions[2].leader_epoch, 5);
    }

    #[test]
    fn repeated_topics_are_described_once() {
        let topic =
            |name: &str, topic_id| MetadataRequestTopic { topic_id, name: Some(name.into()), ..Default::default() };
        let by_name = vec![topic("orders", Uuid::ZERO), topic("traces", Uuid::ZERO), topic("orders", Uuid::ZERO)];
        assert_eq!(find_all(&fixtures::view(), 13, by_name).len(), 2);
        let by_id = vec![topic("a", fixtures::ORDERS.0), topic("b", fixtures::ORDERS.0)];
        assert_eq!(find_all(&fixtures::view(), 13, by_id).len(), 1);
    }
}
