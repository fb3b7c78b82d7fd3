//! The `Configs` service, which shows and changes the settings of the cluster, nodes, topics and groups.
//!
//! Requests are relayed to Kafka's DescribeConfigs and IncrementalAlterConfigs handlers, which check the caller's ACLs,
//! validate the values, and withhold passwords.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::ValueEnum;
use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::min_isr;
use super::relay::Relay;
use super::session::RelaySession;
use crate::base::ids::NodeId;
use crate::broker::limits::COMMAND_TIMEOUT;
use crate::client::{BrokerConnection, ClientError};
use crate::config::{Key, table};
use crate::grpc::admin::configs_server::Configs;
use crate::grpc::admin::{
    AlterConfigRequest, AlteredConfig, CappedMinIsr, ConfigEntry, ConfigValue, Configuration, DescribeConfigRequest,
    NodeLogLevel, SetLogLevelRequest,
};
use crate::grpc::join_hints;
use crate::kafka_wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
};
use crate::kafka_wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;
use crate::metadata::acls::{CLUSTER_NAME, Operation, ResourceType};
use crate::metadata::configs::MIN_INSYNC_REPLICAS;
use crate::server::http_auth::Caller;
use crate::telemetry::LogLevel;

/// Keys in one request of the `Configs` service. Each is looked up on the thread that all callers share.
const MAX_ADMIN_CONFIG_KEYS: usize = 100;

// The operation codes of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// The resource type of a broker's log level in IncrementalAlterConfigs.
const BROKER_LOGGER: i8 = 8;

/// A function that looks up a key in one of the tables of keys.
type FindKey = fn(&str) -> Option<&'static Key>;

/// The owner of a set of settings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Resource<'a> {
    Cluster,
    Node(NodeId),
    Topic(&'a str),
    Group(&'a str),
}

impl<'a> Resource<'a> {
    fn parse(topic: Option<&'a str>, group: Option<&'a str>, node: Option<i32>) -> Result<Self, Status> {
        match (topic, group, node) {
            (None, None, None) => Ok(Self::Cluster),
            (Some(topic), None, None) => Ok(Self::Topic(topic)),
            (None, Some(group), None) => Ok(Self::Group(group)),
            (None, None, Some(node)) => Ok(Self::Node(NodeId(node))),
            _ => Err(Status::invalid_argument("a request can name only one topic, group or node")),
        }
    }

    /// Returns the resource's type code and name in Kafka's protocol.
    fn to_kafka(self) -> (i8, Text) {
        match self {
            Self::Topic(name) => (2, name.into()),
            Self::Cluster => (4, Text::default()),
            Self::Node(node) => (4, node.to_string().into()),
            Self::Group(name) => (32, name.into()),
        }
    }

    fn key_finder(self) -> FindKey {
        match self {
            Self::Cluster | Self::Node(_) => table::server_key,
            Self::Topic(_) => table::topic_key,
            Self::Group(_) => table::group_key,
        }
    }

    /// Fails if there are too many keys, or if one of them does not exist for this kind of resource. Kafka ignores such
    /// keys when it describes or deletes them, which would hide a spelling mistake.
    fn check_keys(self, names: &[&String]) -> Result<(), Status> {
        if names.len() > MAX_ADMIN_CONFIG_KEYS {
            return Err(Status::invalid_argument(format!("a request can have at most {MAX_ADMIN_CONFIG_KEYS} keys")));
        }
        let (kind, keys): (_, Vec<_>) = match self {
            Self::Cluster | Self::Node(_) => ("server", table::server().collect()),
            Self::Topic(_) => ("topic", table::topic().iter().collect()),
            Self::Group(_) => ("group", table::group().iter().collect()),
        };
        let find = self.key_finder();
        let Some(name) = names.iter().find(|name| find(name).is_none()) else { return Ok(()) };
        let name: String = name.chars().take(100).collect(); // The search for a similar name is quadratic.
        let hint = match (table::topic_key(&name), table::group_key(&name)) {
            (Some(_), _) => "it is a topic key, so select a topic with --topic".to_owned(),
            (_, Some(_)) => "it is a group key, so select a group with --group".to_owned(),
            _ => table::nearest(&name, keys.into_iter())
                .map_or_else(|| "run `dohle config list`".to_owned(), |nearest| format!("did you mean {nearest}?")),
        };
        Err(Status::invalid_argument(join_hints(format!("{name:?} is not a {kind} key"), [hint])))
    }

    /// Converts the result of a Kafka request about the given `keys` of this resource.
    fn check_result(self, code: ErrorCode, message: Option<Text>, keys: &[&String]) -> Result<(), Status> {
        let message = message.map_or_else(|| code.message().to_owned(), |message| message.to_string());
        match (code, self) {
            (ErrorCode::None, _) => Ok(()),
            (ErrorCode::UnknownTopicOrPartition, Self::Topic(name)) => {
                Err(Status::not_found(join_hints(format!("topic {name} does not exist"), ["run `dohle topic list`"])))
            }
            (ErrorCode::BrokerIdNotRegistered, Self::Node(node)) => Err(unknown_node(node)),
            (ErrorCode::InvalidConfig | ErrorCode::InvalidRequest | ErrorCode::InvalidTopicException, _) => {
                let key = match keys {
                    [key] => Some(key.as_str()),
                    _ => table::split_key_names(&message).find(|word| keys.iter().any(|key| key == word)),
                };
                let hint = key.map(|key| format!("run `dohle config explain {key}`"));
                Err(Status::invalid_argument(join_hints(message, hint)))
            }
            _ => Err(ClientError::Rejected { resource: "configuration".to_owned(), code, message }.into()),
        }
    }
}

/// Replaces each value that has a unit with its plain number, which is the only form that the controller accepts.
pub(super) fn convert_units(settings: &mut BTreeMap<String, String>, find: FindKey) -> Result<(), Status> {
    for (name, value) in settings {
        let Some(key) = find(name) else { continue };
        let plain = key.convert_unit(value).map_err(|error| Status::invalid_argument(error.message))?;
        *value = plain.into_owned();
    }
    Ok(())
}

fn list_changed_keys(request: &AlterConfigRequest) -> Vec<&String> {
    let AlterConfigRequest { set, unset, append, subtract, .. } = request;
    set.keys().chain(unset).chain(append.keys()).chain(subtract.keys()).collect()
}

fn unknown_node(node: NodeId) -> Status {
    Status::not_found(join_hints(format!("broker {node} is not registered"), ["run `dohle node list`"]))
}

pub(super) struct ConfigsService {
    pub node: NodeHandle,
    pub relay: Arc<Relay>,
}

impl Configs for ConfigsService {
    async fn describe(&self, request: Request<DescribeConfigRequest>) -> Result<Response<Configuration>, Status> {
        let DescribeConfigRequest { topic, group, node_id, keys } = request.get_ref();
        let resource = Resource::parse(topic.as_deref(), group.as_deref(), *node_id)?;
        self.authorize_config(&request, Operation::DescribeConfigs, resource)?;
        resource.check_keys(&keys.iter().collect::<Vec<_>>())?;
        let own = self.node.state()?.services.node;
        self.relay
            .run_session(request, move |session, request| describe(session, request, own))
            .await
            .map(Response::new)
    }

    async fn alter(&self, mut request: Request<AlterConfigRequest>) -> Result<Response<AlteredConfig>, Status> {
        let AlterConfigRequest { topic, group, node_id, .. } = request.get_ref();
        let resource = Resource::parse(topic.as_deref(), group.as_deref(), *node_id)?;
        self.authorize_config(&request, Operation::AlterConfigs, resource)?;
        let keys = list_changed_keys(request.get_ref());
        if keys.is_empty() {
            return Err(Status::invalid_argument("the request has no key to set or unset"));
        }
        resource.check_keys(&keys)?;
        let group = group.clone();
        let find_key = resource.key_finder();
        convert_units(&mut request.get_mut().set, find_key)?;
        let own = self.node.state()?.services.node;
        let capped_min_isr = self.find_capped_topics(&request).await?;
        let altered = self.relay.run_session(request, move |session, request| alter(session, request, own)).await?;
        let checked = self.node.state()?.services.broker.as_ref().zip(group).filter(|_| !altered.validate_only);
        let status = checked.and_then(|(broker, group)| broker.share_groups().check_dead_letter_topic(&group));
        let (dead_letter_problem, dead_letter_denial) = status.map(|it| (it.problem, it.denial)).unwrap_or_default();
        Ok(Response::new(AlteredConfig { capped_min_isr, dead_letter_problem, dead_letter_denial, ..altered }))
    }

    async fn set_log_level(&self, request: Request<SetLogLevelRequest>) -> Result<Response<NodeLogLevel>, Status> {
        let names: Vec<String> = LogLevel::value_variants().iter().map(|level| level.name()).collect();
        if !names.contains(&request.get_ref().level) {
            return Err(Status::invalid_argument(format!("the log level must be one of {}", names.join(", "))));
        }
        self.relay.run_session(request, set_log_level).await.map(Response::new)
    }
}

impl ConfigsService {
    /// Returns the topics to which the request gives a `min.insync.replicas` above their replication factor.
    async fn find_capped_topics(&self, request: &Request<AlterConfigRequest>) -> Result<Option<CappedMinIsr>, Status> {
        let AlterConfigRequest { topic, group, node_id, set, unset, .. } = request.get_ref();
        let caller = Caller::of(request)?;
        let topic = topic.clone();
        let value = set.get(MIN_INSYNC_REPLICAS).cloned();
        let is_changed = value.is_some() || unset.iter().any(|key| key == MIN_INSYNC_REPLICAS);
        if !is_changed || group.is_some() || node_id.is_some() {
            return Ok(None);
        }
        let find = move |image: &Image| min_isr::find_capped(image, &caller, topic.as_deref(), value.as_deref());
        self.node.read_on_worker(&self.node.image()?, find).await
    }

    /// Makes the same check as Kafka's handler, with an error that names the missing permission.
    fn authorize_config<T>(&self, request: &Request<T>, operation: Operation, of: Resource<'_>) -> Result<(), Status> {
        let (kind, name) = match of {
            Resource::Cluster | Resource::Node(_) => (ResourceType::Cluster, CLUSTER_NAME),
            Resource::Topic(name) => (ResourceType::Topic, name),
            Resource::Group(name) => (ResourceType::Group, name),
        };
        Caller::of(request)?.require(&*self.node.image()?, operation, kind, name)
    }
}

async fn describe(session: RelaySession, request: DescribeConfigRequest, own: NodeId) -> Result<Configuration, Status> {
    let DescribeConfigRequest { topic, group, node_id, keys } = &request;
    let resource = Resource::parse(topic.as_deref(), group.as_deref(), *node_id)?;
    let only = if let Resource::Node(node) = resource { Some(node) } else { None };
    let (broker, connection) = dial_broker(&session, own, only).await?;
    // For the cluster, Kafka lists only the keys that were set at runtime. A broker knows the other values too.
    let described = if resource == Resource::Cluster { Resource::Node(broker) } else { resource };
    let (resource_type, resource_name) = described.to_kafka();
    let configuration_keys = (!keys.is_empty()).then(|| keys.iter().map(|key| key.as_str().into()).collect());
    let resources =
        vec![DescribeConfigsResource { resource_type, resource_name, configuration_keys, ..Default::default() }];
    let query = DescribeConfigsRequest { resources, include_synonyms: true, ..Default::default() };
    let result = connection.call(&query, COMMAND_TIMEOUT).await?.results.pop().ok_or(ClientError::NoResponse)?;
    resource.check_result(result.error_code, result.error_message, &keys.iter().collect::<Vec<_>>())?;
    let mut entries: Vec<_> = result.configs.iter().map(|it| to_entry(it, resource)).collect();
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Configuration { responder_id: broker.0, entries })
}

async fn alter(session: RelaySession, request: AlterConfigRequest, own: NodeId) -> Result<AlteredConfig, Status> {
    let AlterConfigRequest { topic, group, node_id, set, validate_only, unset, append, subtract } = &request;
    let resource = Resource::parse(topic.as_deref(), group.as_deref(), *node_id)?;
    let change = |config_operation: i8, name: &String, value: Option<&String>| AlterableConfig {
        name: name.as_str().into(),
        config_operation,
        value: value.map(|value| value.as_str().into()),
        ..Default::default()
    };
    let mut configs = Vec::new();
    for (operation, values) in [(SET, set), (APPEND, append), (SUBTRACT, subtract)] {
        configs.extend(values.iter().map(|(name, value)| change(operation, name, Some(value))));
    }
    configs.extend(unset.iter().map(|name| change(DELETE, name, None)));
    let (resource_type, resource_name) = resource.to_kafka();
    let resources = vec![AlterConfigsResource { resource_type, resource_name, configs, ..Default::default() }];
    let validate_only = *validate_only;
    let alter = IncrementalAlterConfigsRequest { resources, validate_only, ..Default::default() };
    let (_, connection) = dial_broker(&session, own, None).await?;
    if !validate_only {
        session.begin_change("the change may or may not take effect".to_owned());
    }
    let in_doubt = |error: ClientError| Status::unknown(join_hints(error, ["run `dohle cluster status`"]));
    let mut response = connection.call(&alter, 2 * COMMAND_TIMEOUT).await.map_err(in_doubt)?;
    session.end_change();
    let result = response.responses.pop().ok_or(ClientError::NoResponse)?;
    resource.check_result(result.error_code, result.error_message, &list_changed_keys(&request))?;
    let set = set.keys().chain(append.keys()).chain(subtract.keys()).cloned().collect();
    let unset = unset.clone();
    Ok(AlteredConfig {
        set,
        unset,
        validate_only,
        capped_min_isr: None,
        dead_letter_problem: None,
        dead_letter_denial: None,
    })
}

/// Sends the level to the broker itself, because a log level is not part of the metadata.
async fn set_log_level(session: RelaySession, request: SetLogLevelRequest) -> Result<NodeLogLevel, Status> {
    let SetLogLevelRequest { node_id, level, validate_only } = request;
    let node = NodeId(node_id);
    let (_, connection) = dial_broker(&session, node, Some(node)).await?;

    let value = Some(level.as_str().into());
    let configs = vec![AlterableConfig { name: "root".into(), config_operation: SET, value, ..Default::default() }];
    let resource_name = node.to_string().into();
    let resource = AlterConfigsResource { resource_type: BROKER_LOGGER, resource_name, configs, ..Default::default() };
    let alter = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only, ..Default::default() };
    if !validate_only {
        session.begin_change("the log level may or may not have changed".to_owned());
    }
    let mut response = connection.call(&alter, COMMAND_TIMEOUT).await?;
    session.end_change();
    let result = response.responses.pop().ok_or(ClientError::NoResponse)?;
    Resource::Node(node).check_result(result.error_code, result.error_message, &[])?;
    Ok(NodeLogLevel { node_id, level, validate_only })
}

/// Connects to broker `only` or, without it, to any broker. This node, `own`, comes first, so that a caller who
/// repeats its requests here sees its own changes.
async fn dial_broker(
    session: &RelaySession,
    own: NodeId,
    only: Option<NodeId>,
) -> Result<(NodeId, BrokerConnection), Status> {
    let RelaySession { image, cluster: kafka, .. } = session;
    if let Some(node) = only.filter(|node| !image.nodes().get(*node).is_some_and(|it| it.is_broker())) {
        return Err(unknown_node(node));
    }
    kafka.refresh(&[]).await?;
    let mut brokers: Vec<NodeId> = kafka.brokers().into_keys().filter(|it| only.is_none_or(|o| o == *it)).collect();
    brokers.sort_by_key(|broker| *broker != own);
    let mut error = Status::unavailable(match only {
        Some(node) => format!("node {node} is down, and only that node knows its startup configuration and log level"),
        None => "no broker is up".to_owned(),
    });
    for broker in brokers {
        match kafka.dial(broker).await {
            Ok(connection) => return Ok((broker, connection)),
            Err(failure) => error = failure.into(),
        }
    }
    Err(error)
}

/// Returns the name of one of Kafka's configuration sources.
fn level_name(source: i8) -> &'static str {
    match source {
        1 => "topic",
        2 => "node",
        3 => "cluster",
        4 => "startup",
        8 => "group",
        _ => "default",
    }
}

fn to_entry(config: &DescribeConfigsResourceResult, resource: Resource<'_>) -> ConfigEntry {
    let to_value = |key: &Text, value: &Option<Text>, source| ConfigValue {
        value: value.as_ref().filter(|_| !config.is_sensitive).map(Text::to_string),
        level: level_name(source).to_owned(),
        key: key.to_string(),
    };
    let values = config.synonyms.iter().map(|it| to_value(&it.name, &it.value, it.source));
    // The responding broker's own settings do not apply to the cluster.
    let mut values = values.filter(|it| resource != Resource::Cluster || it.level != "node");
    // Kafka lists no synonym for some defaults.
    let default = config.value.clone().filter(|_| level_name(config.config_source) == "default");
    let ConfigValue { value, level, key } = values.next().unwrap_or_else(|| to_value(&config.name, &default, 0));
    ConfigEntry {
        name: config.name.to_string(),
        value,
        level,
        key,
        is_sensitive: config.is_sensitive,
        is_read_only: config.read_only,
        overridden: values.collect(),
    }
}
