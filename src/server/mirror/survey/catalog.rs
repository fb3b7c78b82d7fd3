//! Reads the topics, settings and ACLs of a mirror's source from one of its brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use super::acls::{SourceAcls, convert_acls};
use super::names::is_kafka_internal;
use super::not_copied::make_printable;
use super::settings::{OmittedSettings, choose_settings};
use crate::base::error::HintedError;
use crate::base::ids::{NodeId, TopicId};
use crate::base::quote::excerpt;
use crate::client::{BrokerConnection, ClientError, KafkaCluster};
use crate::controller::SourceTopic;
use crate::kafka_wire::messages::describe_acls::DescribeAclsRequest;
use crate::kafka_wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult,
};
use crate::kafka_wire::messages::metadata::{MetadataRequest, MetadataResponse};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::topics::check_name;

/// The timeout of a request whose response can have megabytes.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of a request whose response is small.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The topics in one DescribeConfigs request. Each takes about 2 KB in the response.
const TOPICS_PER_REQUEST: usize = 250;

/// The most topics that one mirror selects. Their settings take about 1 KB of memory each.
const MAX_TOPICS: usize = 40_000;

/// The most brokers of the source that are queried.
const MAX_BROKERS: usize = 1_000;

/// The longest cluster id. Kafka's have 22 bytes, and hosted services add a prefix or use a host name.
const MAX_CLUSTER_ID_BYTES: usize = 255;

/// The resource type of a topic in DescribeConfigs.
const TOPIC_RESOURCE: i8 = 2;

/// The code that matches anything in each field of an ACL filter.
const ANY: i8 = 1;

/// The selected topics, as one broker of the source knows them.
#[derive(Default)]
pub(crate) struct Catalog {
    pub cluster_id: String,
    /// The brokers that this broker believes to be alive.
    pub brokers: Vec<NodeId>,
    /// The topics whose settings are known, by name.
    pub topics: BTreeMap<String, SourceTopic>,
    /// The reason for each other topic.
    pub unreadable: BTreeMap<String, String>,
    pub omitted: OmittedSettings,
}

/// Returns the source's cluster id.
pub(crate) async fn read_cluster_id(source: &KafkaCluster) -> Result<String, HintedError> {
    let request = MetadataRequest { topics: Some(Vec::new()), allow_auto_topic_creation: false, ..Default::default() };
    find_cluster_id(&source.call(&request, QUERY_TIMEOUT).await?)
}

fn find_cluster_id(response: &MetadataResponse) -> Result<String, HintedError> {
    if response.error_code.is_error() {
        return Err(HintedError::new(format!("the source did not describe itself: {}", response.error_code)));
    }
    let is_valid = |id: &&str| (1..=MAX_CLUSTER_ID_BYTES).contains(&id.len()) && !id.contains(char::is_control);
    let id = response.cluster_id.as_deref().filter(is_valid);
    id.map(str::to_owned).ok_or_else(|| HintedError::new("the source has no valid cluster id"))
}

/// Returns the source's live brokers.
pub(crate) async fn list_brokers(source: &KafkaCluster) -> Result<Vec<NodeId>, HintedError> {
    source.refresh(&[]).await?;
    Ok(source.brokers().into_keys().take(MAX_BROKERS).collect())
}

/// Connects to the first of `brokers` that responds.
pub(crate) async fn dial_any(
    source: &KafkaCluster,
    brokers: &[NodeId],
) -> Result<(NodeId, BrokerConnection), HintedError> {
    let mut last_error = ClientError::NoAddress;
    for broker in brokers {
        match source.dial(*broker).await {
            Ok(connection) => return Ok((*broker, connection)),
            Err(error) => last_error = error,
        }
    }
    Err(HintedError::from(last_error).or_hint("check that this cluster can reach the source's advertised listeners"))
}

/// Returns a catalog that has only the cluster id and the brokers.
pub(crate) async fn read_identity(connection: &BrokerConnection) -> Result<Catalog, HintedError> {
    let request = MetadataRequest { topics: Some(Vec::new()), allow_auto_topic_creation: false, ..Default::default() };
    let (catalog, _) = select_topics(&connection.call(&request, QUERY_TIMEOUT).await?, &|_: &str| false)?;
    Ok(catalog)
}

/// Lists the topics that `is_selected` accepts, without their settings.
pub(crate) async fn list_topics(
    source: &KafkaCluster,
    is_selected: &dyn Fn(&str) -> bool,
) -> Result<Vec<SourceTopic>, HintedError> {
    let request = MetadataRequest { topics: None, allow_auto_topic_creation: false, ..Default::default() };
    let (_, listed) = select_topics(&source.call(&request, LIST_TIMEOUT).await?, is_selected)?;
    Ok(listed)
}

/// Reads the topics that `is_selected` accepts, apart from Kafka's internal ones.
pub(crate) async fn read_catalog(
    connection: &BrokerConnection,
    is_selected: &(dyn Fn(&str) -> bool + Sync),
) -> Result<Catalog, HintedError> {
    let request = MetadataRequest { topics: None, allow_auto_topic_creation: false, ..Default::default() };
    let (mut catalog, listed) = select_topics(&connection.call(&request, LIST_TIMEOUT).await?, is_selected)?;
    for topics in listed.chunks(TOPICS_PER_REQUEST) {
        let resources = topics.iter().map(to_resource).collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let response = connection.call(&request, LIST_TIMEOUT).await?;
        add_topics(&mut catalog, topics, &response.results);
    }
    Ok(catalog)
}

/// Returns a catalog that has no topics yet, and the topics whose settings must be read.
fn select_topics(
    response: &MetadataResponse,
    is_selected: &dyn Fn(&str) -> bool,
) -> Result<(Catalog, Vec<SourceTopic>), HintedError> {
    let brokers = response.brokers.iter().take(MAX_BROKERS).map(|broker| NodeId(broker.node_id)).collect();
    let mut catalog = Catalog { cluster_id: find_cluster_id(response)?, brokers, ..Catalog::default() };
    let mut listed = Vec::new();
    for topic in &response.topics {
        let name = topic.name.as_deref().unwrap_or_default();
        if is_kafka_internal(name) || !is_selected(name) {
            continue;
        }
        if listed.len() + catalog.unreadable.len() >= MAX_TOPICS {
            let error = HintedError::new(format!("more than {MAX_TOPICS} of the source's topics match"));
            return Err(error.with_hint("select fewer topics with `--topics` or `--exclude-topics`"));
        }
        let problem = if check_name(name).is_err() {
            "its name is not valid".to_owned()
        } else if topic.error_code.is_error() {
            format!("the source did not describe it: {}", topic.error_code)
        } else if topic.topic_id.is_zero() || topic.partitions.is_empty() {
            "the source reports no topic id or no partitions for it".to_owned()
        } else {
            let partition_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
            let id = TopicId(topic.topic_id);
            listed.push(SourceTopic { name: name.to_owned(), id, partition_count, configs: BTreeMap::new() });
            continue;
        };
        catalog.unreadable.insert(excerpt(name).to_string(), problem);
    }
    listed.sort_by(|left, right| left.name.cmp(&right.name));
    Ok((catalog, listed))
}

fn to_resource(topic: &SourceTopic) -> DescribeConfigsResource {
    DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: Text::from(topic.name.as_str()),
        configuration_keys: None,
        ..Default::default()
    }
}

/// Adds each of `topics` to the catalog, either with its settings or as unreadable.
fn add_topics(catalog: &mut Catalog, topics: &[SourceTopic], results: &[DescribeConfigsResult]) {
    let by_name: BTreeMap<&str, &DescribeConfigsResult> =
        results.iter().map(|result| (result.resource_name.as_str(), result)).collect();
    for topic in topics {
        let settings = match by_name.get(topic.name.as_str()) {
            None => Err(HintedError::new("the source did not report its settings")),
            Some(result) if result.error_code == ErrorCode::TopicAuthorizationFailed => {
                Err(HintedError::new("its settings cannot be read without the DESCRIBE_CONFIGS permission"))
            }
            Some(result) if result.error_code.is_error() => {
                Err(HintedError::new(format!("its settings could not be read: {}", result.error_code)))
            }
            Some(result) => choose_settings(&topic.name, &result.configs, &mut catalog.omitted),
        };
        match settings {
            Ok(configs) => {
                catalog.topics.insert(topic.name.clone(), SourceTopic { configs, ..topic.clone() });
            }
            Err(error) => {
                catalog.unreadable.insert(topic.name.clone(), make_printable(&error.message));
            }
        }
    }
}

/// Returns the request for the ACLs on the resources with this name, or for all ACLs.
fn build_acl_request(resource_name_filter: Option<Text>) -> DescribeAclsRequest {
    DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    }
}

/// Returns true only if the source confirms that it has no authorizer.
pub(super) async fn has_no_authorizer(connection: &BrokerConnection) -> bool {
    // Only the error code matters. Any name keeps the response small.
    let request = build_acl_request(Some(Text::from_static("dohle-mirror")));
    let response = connection.call(&request, QUERY_TIMEOUT).await;
    response.is_ok_and(|response| response.error_code == ErrorCode::SecurityDisabled)
}

/// Reads all ACLs. Returns `None` if the source has no authorizer, which is not the same as having no ACLs.
pub(crate) async fn read_acls(connection: &BrokerConnection) -> Result<Option<SourceAcls>, HintedError> {
    let request = build_acl_request(None);
    let response = connection.call(&request, LIST_TIMEOUT).await?;
    match response.error_code {
        ErrorCode::None => Ok(Some(convert_acls(&response.resources))),
        ErrorCode::SecurityDisabled => Ok(None),
        ErrorCode::ClusterAuthorizationFailed => {
            Err(HintedError::new("they cannot be read without the DESCRIBE permission on the source's cluster"))
        }
        code => Err(HintedError::new(format!("they could not be read: {code}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;
    use crate::kafka_wire::messages::describe_configs::DescribeConfigsResourceResult;
    use crate::kafka_wire::messages::metadata::{MetadataResponsePartition, MetadataResponseTopic};

    fn list(names: &[&str]) -> (Catalog, Vec<SourceTopic>) {
        let topic = |name: &&str| MetadataResponseTopic {
            name: Some((*name).into()),
            topic_id: Uuid([1; 16]),
            partitions: vec![MetadataResponsePartition::default(); 2],
            ..Default::default()
        };
        let topics = names.iter().map(topic).collect();
        let response = MetadataResponse { cluster_id: Some("source".into()), topics, ..Default::default() };
        select_topics(&response, &|name: &str| name != "excluded").unwrap()
    }

    #[test]
    fn internal_excluded_and_invalid_topics_are_not_selected() {
        let (catalog, listed) = list(&["orders", "__consumer_offsets", "excluded", "../x", "_schemas"]);
        let listed: Vec<(&str, u32)> = listed.iter().map(|it| (it.name.as_str(), it.partition_count)).collect();
        assert_eq!(listed, [("_schemas", 2), ("orders", 2)]);
        assert_eq!(Vec::from_iter(catalog.unreadable.keys()), ["../x"]);
    }

    #[test]
    fn a_topic_without_readable_settings_is_not_offered_for_copying() {
        let setting = |(name, value): (&str, &str)| DescribeConfigsResourceResult {
            name: name.into(),
            value: Some(value.into()),
            ..Default::default()
        };
        let result = |name: &str, error_code: ErrorCode| DescribeConfigsResult {
            resource_name: name.into(),
            error_code,
            configs: vec![setting(("cleanup.policy", "compact")), setting(("retention.ms", "-1"))],
            ..Default::default()
        };
        let (mut catalog, listed) = list(&["denied", "missing", "orders"]);
        let results = [result("orders", ErrorCode::None), result("denied", ErrorCode::TopicAuthorizationFailed)];
        add_topics(&mut catalog, &listed, &results);
        assert_eq!(Vec::from_iter(catalog.topics.keys()), ["orders"]);
        assert_eq!(catalog.topics["orders"].configs["cleanup.policy"], "compact");
        assert_eq!(Vec::from_iter(catalog.unreadable.keys()), ["denied", "missing"]);
    }
}
