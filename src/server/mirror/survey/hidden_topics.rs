//! Finds the selected topics that the source hides from the mirror's user.
//!
//! A Metadata request for all topics omits those that the user may not describe, and reports no error for them.
//! DescribeLogDirs needs only Describe on the cluster, and names every replica that is online. A replica can outlive
//! its topic, so a Metadata request then names each topic that is in doubt.
//!
//! The source denies a name whether or not the topic exists. A deleted topic therefore counts as hidden until every
//! broker has applied the deletion. It does not count for longer, because neither Kafka nor Dohle lists strays or the
//! files of deleted topics. A source without an authorizer hides nothing, and is not searched.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::catalog::{LIST_TIMEOUT, has_no_authorizer, list_brokers};
use super::names::is_kafka_internal;
use super::not_copied::NotCopied;
use super::sizes::{BROKER_TIMEOUT, CONCURRENT_BROKERS};
use crate::base::error::HintedError;
use crate::base::ids::NodeId;
use crate::client::{BrokerConnection, KafkaCluster};
use crate::kafka_wire::messages::describe_cluster::DescribeClusterRequest;
use crate::kafka_wire::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use crate::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use crate::kafka_wire::{ApiKey, ErrorCode, Text};
use crate::metadata::topics::check_name;

/// The most topics in doubt. A valid name has at most 249 bytes, so they take less than 3 MB.
const MAX_CANDIDATES: usize = 10_000;

/// The pause after a search. It grows with the source, which then lists at most 5,000 replicas a second on average.
const PAUSE_PER_REPLICA: Duration = Duration::from_micros(200);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The first version of DescribeCluster that lists the brokers that are down. Kafka has had it since 4.0.
const FENCED_BROKERS_VERSION: i16 = 2;

const HIDDEN: &str = "the source hides it; grant the mirror's user Read and DescribeConfigs on it, and remove any \
                      DENY that covers it, or exclude it";

const DENIED: &str = "the source does not list its replicas; grant the mirror's user Describe on the cluster";
const FAILED_DISK: &str = "a disk of the source has failed; compare the topics of both clusters";
const OFFLINE_REPLICA: &str = "a replica of the source is offline; repair it, or compare the topics of both clusters";
const BROKER_DOWN: &str = "a broker of the source is down; start it, or compare the topics of both clusters";
const SILENT: &str = "a broker of the source did not list its replicas; check that broker and its disks";
const UNLISTED_BROKERS: &str = "the source does not list brokers that are down; check that all of them are running";
const UNSUPPORTED: &str = "the source lacks DescribeLogDirs; compare the topics of both clusters";
const TOO_MANY: &str = "there are too many to check; select fewer topics with `--topics` or `--exclude-topics`";

/// The result of a search.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct HiddenTopics {
    /// The topics that the user may not describe.
    pub denied: BTreeSet<String>,
    /// A topic that was created or revealed after the caller listed the topics.
    pub appeared: Option<String>,
    /// The reason why there may be others.
    doubt: Option<String>,
    replica_count: usize,
}

impl HiddenTopics {
    /// Returns the result that stands for a search which was not possible.
    pub(crate) fn unknown(reason: &str) -> Self {
        Self { doubt: Some(reason.to_owned()), ..Self::default() }
    }

    pub(crate) fn list_denied(&self) -> Vec<NotCopied> {
        self.denied.iter().map(|name| NotCopied::topic(name, HIDDEN)).collect()
    }

    pub(crate) fn describe_doubt(&self) -> Option<String> {
        self.doubt.as_ref().map(|reason| format!("hidden topics cannot be ruled out, because {reason}"))
    }

    /// Returns the entry for the doubt. It is not serious, because no topic is known to be missing.
    pub(crate) fn note_doubt(&self) -> Option<NotCopied> {
        self.describe_doubt().map(|reason| NotCopied::note("any hidden topic", &reason))
    }

    /// Returns why the source may have selected topics that the mirror cannot see.
    pub(crate) fn describe(&self) -> Option<String> {
        let Some(name) = self.denied.first() else { return self.describe_doubt() };
        let others = if self.denied.len() > 1 { " and others" } else { "" };
        Some(format!("the source hides topic {name}{others}"))
    }

    /// Returns the time that should pass before the next search.
    pub(crate) fn choose_pause(&self) -> Duration {
        PAUSE_PER_REPLICA.saturating_mul(u32::try_from(self.replica_count).unwrap_or(u32::MAX)).min(MAX_PAUSE)
    }
}

/// The names of the replicas that the caller does not know.
#[derive(Default)]
struct Candidates {
    names: BTreeSet<String>,
    /// The reason why there may be others.
    gap: Option<&'static str>,
    replica_count: usize,
}

/// Runs [`search`] on new connections. A failure becomes a doubt.
pub(crate) async fn connect_and_search(
    source: &KafkaCluster,
    known: &BTreeSet<Arc<str>>,
    is_missing: &(dyn Fn(&str) -> bool + Sync),
) -> HiddenTopics {
    let brokers = list_brokers(source).await.unwrap_or_default();
    let mut attempts = Vec::new();
    for broker in &brokers {
        attempts.push(timeout(BROKER_TIMEOUT, source.dial(*broker)));
    }
    let results = join_all(attempts).await;
    let mut connections = BTreeMap::new();
    for (broker, result) in brokers.into_iter().zip(results) {
        if let Ok(Ok(connection)) = result {
            connections.insert(broker, connection);
        }
    }
    let result = Box::pin(search(&connections, known, is_missing)).await;
    result.unwrap_or_else(|error| HiddenTopics::unknown(&format!("the search failed: {}", error.message)))
}

/// Searches for the topics that `is_missing` accepts. `known` has those that an earlier search has found.
///
/// A broker that does not list its replicas counts as one that is down, so that a disk which hangs there does not hold
/// back all group offsets. Fails if no broker lists them. A timeout closes that broker's connection.
pub(crate) async fn search(
    connections: &BTreeMap<NodeId, BrokerConnection>,
    known: &BTreeSet<Arc<str>>,
    is_missing: &(dyn Fn(&str) -> bool + Sync),
) -> Result<HiddenTopics, HintedError> {
    let all: Vec<BrokerConnection> = connections.values().cloned().collect();
    let mut chosen = all.first().ok_or_else(|| HintedError::new("no broker of the source responds"))?;
    if has_no_authorizer(chosen).await {
        return Ok(HiddenTopics::default());
    }

    let mut candidates = Candidates::default();
    if chosen.supports(ApiKey::DescribeLogDirs, 0) {
        let mut responder = None;
        let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
        for chunk in all.chunks(CONCURRENT_BROKERS) {
            let mut calls = Vec::new();
            for connection in chunk {
                calls.push(connection.call(&request, LIST_TIMEOUT));
            }
            for (connection, result) in chunk.iter().zip(join_all(calls).await) {
                if result.is_ok() {
                    responder = Some(connection);
                }
                candidates.add(result.as_ref().ok(), is_missing);
            }
        }
        chosen = responder.ok_or_else(|| HintedError::new("no broker of the source has listed its replicas"))?;
    } else {
        candidates.gap = Some(UNSUPPORTED);
    }
    if candidates.gap.is_none() {
        let registered = list_registered(chosen).await?;
        candidates.gap = find_broker_gap(registered.as_deref(), &|node: NodeId| connections.contains_key(&node));
    }
    candidates.add_known(known, is_missing);

    let mut response = MetadataResponse::default();
    if !candidates.names.is_empty() {
        let to_topic =
            |name: &String| MetadataRequestTopic { name: Some(Text::from(name.as_str())), ..Default::default() };
        let topics = Some(candidates.names.iter().map(to_topic).collect());
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        response = chosen.call(&request, LIST_TIMEOUT).await?;
    }
    candidates.classify(&response)
}

/// Lists the source's brokers, including those that are down. Returns `None` if the source cannot do that.
async fn list_registered(connection: &BrokerConnection) -> Result<Option<Vec<NodeId>>, HintedError> {
    if !connection.supports(ApiKey::DescribeCluster, FENCED_BROKERS_VERSION) {
        return Ok(None);
    }
    let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
    let response = connection.call(&request, LIST_TIMEOUT).await?;
    let brokers = response.brokers.iter().map(|broker| NodeId(broker.broker_id)).collect();
    Ok((!response.error_code.is_error()).then_some(brokers))
}

/// Returns why a broker that was not queried may have replicas. The offline replicas in Metadata cannot replace
/// `registered`, because they do not reveal a broker that has only hidden topics.
fn find_broker_gap(registered: Option<&[NodeId]>, is_queried: &dyn Fn(NodeId) -> bool) -> Option<&'static str> {
    let Some(registered) = registered else { return Some(UNLISTED_BROKERS) };
    registered.iter().any(|node| !is_queried(*node)).then_some(BROKER_DOWN)
}

impl Candidates {
    /// Adds one broker's response, if it has sent one.
    fn add(&mut self, response: Option<&DescribeLogDirsResponse>, is_missing: &dyn Fn(&str) -> bool) {
        let Some(response) = response else {
            self.gap = self.gap.or(Some(SILENT));
            return;
        };

        // Before version 3, a denial has no error code, and only lacks the directories.
        if response.error_code.is_error() || response.results.is_empty() {
            self.gap = Some(DENIED);
        }
        for directory in &response.results {
            if directory.error_code.is_error() {
                self.gap = self.gap.or(Some(FAILED_DISK));
            }
            for topic in &directory.topics {
                self.replica_count += topic.partitions.len();
                let name = topic.name.as_str();
                if check_name(name).is_err() || is_kafka_internal(name) || !is_missing(name) {
                    continue;
                }
                if self.names.len() < MAX_CANDIDATES {
                    self.names.insert(name.to_owned());
                } else {
                    self.gap = self.gap.or(Some(TOO_MANY));
                }
            }
        }
        if response.has_offline_replicas {
            self.gap = self.gap.or(Some(OFFLINE_REPLICA));
        }
    }

    /// Adds the topics that were hidden earlier, unless a complete list of the replicas shows whether they still exist.
    fn add_known(&mut self, known: &BTreeSet<Arc<str>>, is_missing: &dyn Fn(&str) -> bool) {
        if self.gap.is_some() {
            self.names.extend(known.iter().filter(|name| is_missing(name)).map(|name| name.to_string()));
        }
    }

    /// Sorts the names by the response to a Metadata request for them.
    fn classify(mut self, response: &MetadataResponse) -> Result<HiddenTopics, HintedError> {
        let doubt = self.gap.map(str::to_owned);
        let mut found = HiddenTopics { doubt, replica_count: self.replica_count, ..HiddenTopics::default() };
        for topic in &response.topics {
            let Some(name) = topic.name.as_deref().and_then(|name| self.names.take(name)) else { continue };
            match topic.error_code {
                ErrorCode::UnknownTopicOrPartition => {}
                ErrorCode::TopicAuthorizationFailed => {
                    found.denied.insert(name);
                }
                _ => found.appeared = Some(name),
            }
        }
        match self.names.first() {
            Some(name) => Err(HintedError::new(format!("the source did not describe topic {name}"))),
            None => Ok(found),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::messages::describe_log_dirs::{DescribeLogDirsResult, DescribeLogDirsTopic};
    use crate::kafka_wire::messages::metadata::MetadataResponseTopic;

    fn list(names: &[&str], error_code: ErrorCode) -> DescribeLogDirsResponse {
        let to_topic = |name: &&str| DescribeLogDirsTopic { name: Text::from(*name), ..Default::default() };
        let topics = names.iter().map(to_topic).collect();
        let results = vec![DescribeLogDirsResult { error_code, topics, ..Default::default() }];
        DescribeLogDirsResponse { results, ..Default::default() }
    }

    #[test]
    fn only_a_missing_topic_that_may_exist_counts() {
        let mut candidates = Candidates::default();
        let replicas = list(&["copied", "__consumer_offsets", "../x", "denied", "deleted", "new"], ErrorCode::None);
        candidates.add(Some(&replicas), &|name: &str| name != "copied");

        let to_topic = |(name, error_code): (&str, ErrorCode)| MetadataResponseTopic {
            name: Some(Text::from(name)),
            error_code,
            ..Default::default()
        };
        let codes = [
            ("denied", ErrorCode::TopicAuthorizationFailed),
            ("deleted", ErrorCode::UnknownTopicOrPartition),
            ("new", ErrorCode::None),
        ];
        let response = MetadataResponse { topics: Vec::from(codes.map(to_topic)), ..Default::default() };
        let found = candidates.classify(&response).unwrap();
        assert_eq!(found.list_denied(), [NotCopied::topic("denied", HIDDEN)]);
        assert_eq!(found.appeared.as_deref(), Some("new"));
        assert_eq!(found.doubt, None);
    }

    #[test]
    fn a_topic_that_was_hidden_stays_in_doubt_until_all_replicas_are_listed() {
        let known = BTreeSet::from(["excluded", "payroll"].map(Arc::<str>::from));
        for (gap, expected) in [(None, vec![]), (Some(BROKER_DOWN), vec!["payroll"])] {
            let mut candidates = Candidates { gap, ..Candidates::default() };
            candidates.add_known(&known, &|name: &str| name != "excluded");
            assert_eq!(Vec::from_iter(candidates.names.iter().map(String::as_str)), expected);
        }
    }

    #[test]
    fn a_silent_broker_leaves_a_doubt_and_the_others_still_count() {
        let mut candidates = Candidates::default();
        candidates.add(None, &|_: &str| true);
        candidates.add(Some(&list(&["payroll"], ErrorCode::None)), &|_: &str| true);
        assert_eq!((candidates.gap, candidates.names.len()), (Some(SILENT), 1));
    }

    #[test]
    fn only_a_list_of_all_brokers_rules_out_one_that_is_down() {
        let is_queried = |node: NodeId| node == NodeId(1);
        assert_eq!(find_broker_gap(Some([NodeId(1)].as_slice()), &is_queried), None);
        assert_eq!(find_broker_gap(Some([NodeId(1), NodeId(2)].as_slice()), &is_queried), Some(BROKER_DOWN));
        assert_eq!(find_broker_gap(None, &is_queried), Some(UNLISTED_BROKERS));
    }

    #[test]
    fn a_large_source_is_searched_less_often() {
        let pause = |replica_count: usize| HiddenTopics { replica_count, ..HiddenTopics::default() }.choose_pause();
        assert_eq!([100, 50_000, 1_000_000].map(|replicas| pause(replicas).as_secs()), [0, 10, 30]);
    }

    #[test]
    fn a_denial_without_an_error_code_or_an_unlisted_replica_leaves_a_doubt() {
        let offline = DescribeLogDirsResponse { has_offline_replicas: true, ..list(&[], ErrorCode::None) };
        let rows = [
            (DescribeLogDirsResponse::default(), DENIED),
            (list(&[], ErrorCode::KafkaStorageError), FAILED_DISK),
            (offline, OFFLINE_REPLICA),
        ];
        for (response, reason) in rows {
            let mut candidates = Candidates::default();
            candidates.add(Some(&response), &|_: &str| true);
            assert_eq!(candidates.gap, Some(reason));
        }
    }
}
