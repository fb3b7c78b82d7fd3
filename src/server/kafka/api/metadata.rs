//! Metadata (3), versions 0-13. Returns brokers, topics and partition leaders from this broker's metadata image.
//!
//! Topics are requested by name or id (v10+); null (in v0, an empty list) means all. An unknown topic is created if the
//! client (v4+) and `auto.create.topics.enable` allow it. As in Kafka, the client still gets UNKNOWN_TOPIC_OR_PARTITION
//! and retries. If a broker may have just died, the response is briefly delayed, as stale metadata causes a backoff.
//!
//! Endpoints are for the listener that the client connected to. Fenced brokers stay listed only briefly
//! (`broker/peers/recently_fenced.rs`). The controller id is the active controller if clients can reach it, and
//! otherwise this broker, since any broker forwards requests.
//!
//! Errors:
//! - Per topic: UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID, INVALID_TOPIC_EXCEPTION, or an error from auto-creation.
//! - Per topic: TOPIC_AUTHORIZATION_FAILED if the client may not describe it, or may not create it when it is missing.
//! - Per partition: LEADER_NOT_AVAILABLE, with leader -1.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::create_topics::create_automatically;
use crate::base::ids::PartitionIndex;
use crate::config::internal_topics::InternalTopic;
use crate::controller::{NewTopic, RejectionCode};
use crate::kafka_wire::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;
use crate::server::kafka::auth::{Authorized, MetadataView, NOT_REQUESTED, Operation, Permission, Resource, TopicRef};
use crate::server::kafka::request::context::{Endpoint, RequestContext};
use crate::server::kafka::request::fields::dedup;
use crate::server::kafka::request::partitions;

/// How long a request waits for a missing topic to be created automatically. The client retries if it takes longer.
const KAFKA_AUTO_CREATE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Describe);

/// The errors of the names that were not found. A topic keeps its error in this response even if it has been created.
type TopicErrors = BTreeMap<Text, ErrorCode>;

pub(crate) async fn handle(context: Rc<RequestContext>, request: MetadataRequest) -> MetadataResponse {
    let version = context.version();
    let requested = request.topics.filter(|requested| version > 0 || !requested.is_empty());

    // Topics are created first, so that neither the descriptions nor their image are held while the controller works.
    let may_create = request.allow_auto_topic_creation && !context.listener_context().is_relayed;
    let errors = match &requested {
        Some(requested) if may_create => create_missing(&context, requested).await,
        _ => TopicErrors::new(),
    };
    let view = context.settled_view().await;
    let mut topics = match requested {
        Some(requested) => find_all(&view, version, requested, &errors),
        None => describe_all(&view),
    };
    if request.include_topic_authorized_operations {
        // As in Kafka, a topic need not exist for the client to learn what it may do with that name.
        for topic in topics.iter_mut().filter(|topic| topic.error_code != ErrorCode::TopicAuthorizationFailed) {
            if let Some(name) = topic.name.as_deref().filter(|name| !name.is_empty()) {
                topic.topic_authorized_operations = view.authorized_operations(Resource::Topic(name));
            }
        }
    }
    let brokers = context.endpoints(view.nodes());
    MetadataResponse {
        cluster_authorized_operations: match request.include_cluster_authorized_operations {
            true => view.authorized_operations(Resource::Cluster),
            false => NOT_REQUESTED,
        },
        cluster_id: view.cluster().id.map(|id| id.to_string().into()),
        controller_id: context.controller_id(&view, &brokers),
        brokers: brokers.into_iter().map(to_broker).collect(),
        topics,
        ..Default::default()
    }
}

fn describe_all(view: &MetadataView) -> Vec<MetadataResponseTopic> {
    view.topics().map(|topic| describe_topic(view, topic)).collect()
}

/// Describes each requested topic once. If the request gives both a topic's id and its name, the id is used.
fn find_all(
    view: &MetadataView,
    version: i16,
    requested: Vec<MetadataRequestTopic>,
    errors: &TopicErrors,
) -> Vec<MetadataResponseTopic> {
    let key = |topic: &MetadataRequestTopic| (topic.topic_id, topic.name.clone().filter(|_| topic.topic_id.is_zero()));
    dedup(requested, key).map(|topic| find(view, version, &topic, errors)).collect()
}

fn find(
    view: &MetadataView,
    version: i16,
    requested: &MetadataRequestTopic,
    errors: &TopicErrors,
) -> MetadataResponseTopic {
    let by_id = version >= 10 && !requested.topic_id.is_zero();
    let found = match &requested.name {
        _ if by_id => view.topic(TopicRef::Id(requested.topic_id)).map_err(|error| error.code()),
        Some(name) => match errors.get(name) {
            Some(error_code) => Err(*error_code),
            None => find_by_name(view, name),
        },
        None => Err(ErrorCode::InvalidTopicException),
    };
    let error_code = match found {
        Ok(topic) => return describe_topic(view, topic),
        Err(error_code) => error_code,
    };
    let name = if by_id { None } else { requested.name.clone() };
    let name = if version < 12 { name.or_else(|| Some(Text::default())) } else { name };
    MetadataResponseTopic { error_code, name, topic_id: requested.topic_id, ..Default::default() }
}

fn find_by_name<'a>(view: &'a MetadataView, name: &Text) -> Result<&'a Topic, ErrorCode> {
    view.topic(TopicRef::Name(name)).map_err(|error| partitions::topic_error_code(name, &error))
}

fn describe_topic(view: &MetadataView, topic: &Topic) -> MetadataResponseTopic {
    MetadataResponseTopic {
        error_code: ErrorCode::None,
        name: Some(Text::from(&*topic.name)),
        topic_id: topic.id.0,
        is_internal: view.is_internal_topic(&topic.name),
        partitions: topic.partitions().map(|(index, partition)| to_partition(view, index, partition)).collect(),
        ..Default::default()
    }
}

fn to_partition(view: &MetadataView, index: PartitionIndex, partition: &Partition) -> MetadataResponsePartition {
    let state = &partition.state;
    let error_code = if state.leader.is_some() { ErrorCode::None } else { ErrorCode::LeaderNotAvailable };
    MetadataResponsePartition {
        error_code,
        partition_index: index.0,
        leader_id: state.leader.map_or(-1, |leader| leader.0),
        leader_epoch: state.leader_epoch.0,
        replica_nodes: partition.replicas.iter().map(|node| node.0).collect(),
        isr_nodes: partition.isr().map(|node| node.0).collect(),
        offline_replicas: partitions::offline_replicas(view, partition),
        ..Default::default()
    }
}

fn to_broker(endpoint: Endpoint) -> MetadataResponseBroker {
    let Endpoint { node, host, port, rack } = endpoint;
    MetadataResponseBroker { node_id: node.0, host, port, rack, ..Default::default() }
}

/// Creates the topics that were requested by name and do not exist, if the client may create them.
async fn create_missing(context: &RequestContext, requested: &[MetadataRequestTopic]) -> TopicErrors {
    let view = context.view();
    let mut errors = TopicErrors::new();
    for name in requested.iter().filter(|topic| topic.topic_id.is_zero()).filter_map(|topic| topic.name.as_ref()) {
        if !errors.contains_key(name)
            && let Err(error_code) = find_by_name(&view, name)
        {
            errors.insert(name.clone(), error_code);
        }
    }
    let internal: Vec<_> = InternalTopic::ALL.into_iter().filter(|topic| view.is_internal_topic(topic.name)).collect();
    drop(view);

    let find_internal = |name: &str| internal.iter().copied().find(|topic| topic.name == name);
    let mut missing: Vec<(&Text, &mut ErrorCode)> = errors.iter_mut().collect();
    missing.retain(|(name, error_code)| {
        matches!(**error_code, ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidTopicException)
            && (context.listener_context().auto_create_topics || find_internal(name.as_str()).is_some())
    });
    if missing.is_empty() {
        return errors;
    }
    let names = missing.iter().map(|(name, _)| Ok(Text::clone(name))).collect();
    context.record_acl_version();
    let (names, authorized) = context.authorize_creation(names, Text::as_str);
    let mut allowed = Vec::new();
    for ((_, error_code), name) in missing.into_iter().zip(names) {
        match name {
            Err(error) => *error_code = error.code,
            Ok(name) if *error_code == ErrorCode::UnknownTopicOrPartition => allowed.push(name),
            Ok(_) => {}
        }
    }

    // Internal topics have special settings, as the defaults could lose their data.
    for topic in allowed.iter().filter_map(|name| find_internal(name)) {
        // The client retries whether or not the topic is created.
        drop(context.broker(&authorized).coordinators().ensure_internal_topic(topic).await);
    }
    allowed.retain(|name| find_internal(name).is_none());
    if !allowed.is_empty() {
        create_with_defaults(context, &allowed, authorized, &mut errors).await;
    }
    errors
}

/// Creates topics with the cluster defaults, and records the controller's errors in `errors`.
async fn create_with_defaults(
    context: &RequestContext,
    names: &[Text],
    authorized: Authorized,
    errors: &mut TopicErrors,
) {
    let new_topic =
        |name: &Text| NewTopic { name: name.to_string(), partitions: -1, replication_factor: -1, ..Default::default() };
    let topics = names.iter().map(new_topic).collect();
    let results = create_automatically(context, topics, authorized, KAFKA_AUTO_CREATE_TIMEOUT).await;

    // A topic on which the controller has not decided stays unknown, so the client repeats its request.
    for topic in results.iter().flatten() {
        // It is not an error if another request created the topic first. The client finds it when it retries.
        let rejection =
            topic.outcome.as_ref().err().filter(|rejection| rejection.code != RejectionCode::TopicAlreadyExists);
        if let Some(rejection) = rejection {
            errors.insert(Text::from(&*topic.name), ErrorCode::from_number(rejection.code.number()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;
    use crate::server::kafka::tests::fixtures;

    fn query(version: i16, name: Option<&str>, topic_id: Uuid) -> MetadataResponseTopic {
        let requested = MetadataRequestTopic { topic_id, name: name.map(Text::from), ..Default::default() };
        find(&fixtures::view(), version, &requested, &TopicErrors::new())
    }

    #[test]
    fn finds_a_topic_by_name_and_by_id() {
        let by_name = query(13, Some("orders"), Uuid::ZERO);
        assert_eq!((by_name.error_code, by_name.topic_id), (ErrorCode::None, fixtures::ORDERS.0));
        assert_eq!(query(13, None, fixtures::ORDERS.0), by_name);
    }

    #[test]
    fn missing_topic_error_depends_on_the_lookup_key() {
        let code = |name, id| query(13, name, id).error_code;
        assert_eq!(code(Some("nowhere"), Uuid::ZERO), ErrorCode::UnknownTopicOrPartition);
        assert_eq!(code(Some("no where"), Uuid::ZERO), ErrorCode::InvalidTopicException);
        assert_eq!(code(None, Uuid([1; 16])), ErrorCode::UnknownTopicId);
        assert_eq!(code(None, Uuid::ZERO), ErrorCode::InvalidTopicException);
    }

    #[test]
    fn leaderless_partition_reports_an_error_and_offline_replicas() {
        let topic = query(13, Some("orders"), Uuid::ZERO);
        let status = |index: usize| (topic.partitions[index].error_code, topic.partitions[index].leader_id);
        assert_eq!(status(0), (ErrorCode::None, 1));
        assert_eq!(status(2), (ErrorCode::LeaderNotAvailable, -1));
        assert_eq!(topic.partitions[2].offline_replicas, [2]);
        assert_eq!(topic.partitions[2].leader_epoch, 5);
    }

    #[test]
    fn repeated_topics_are_described_once() {
        let topic =
            |name: &str, topic_id| MetadataRequestTopic { topic_id, name: Some(name.into()), ..Default::default() };
        let by_name = vec![topic("orders", Uuid::ZERO), topic("traces", Uuid::ZERO), topic("orders", Uuid::ZERO)];
        assert_eq!(find_all(&fixtures::view(), 13, by_name, &TopicErrors::new()).len(), 2);
        let by_id = vec![topic("a", fixtures::ORDERS.0), topic("b", fixtures::ORDERS.0)];
        assert_eq!(find_all(&fixtures::view(), 13, by_id, &TopicErrors::new()).len(), 1);
    }
}
