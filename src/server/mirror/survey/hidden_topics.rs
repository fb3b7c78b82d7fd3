//! Finds the selected topics that the source hides from the mirror's user.
//!
//! A Metadata request for all topics omits those that the user may not describe, and reports no error for them.
//! DescribeLogDirs needs only Describe on the cluster, and names every replica. A replica can outlive its topic, so a
//! Metadata request then names each topic that is in doubt.
//!
//! The source denies a name whether or not the topic exists. A leftover replica under a denied name therefore counts as
//! a hidden topic, which errs on the safe side.

use std::collections::BTreeSet;

use super::catalog::{LIST_TIMEOUT, dial_any, list_brokers};
use super::names::is_kafka_internal;
use super::not_copied::NotCopied;
use super::sizes::query_each;
use crate::base::error::HintedError;
use crate::client::KafkaCluster;
use crate::kafka_wire::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use crate::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use crate::kafka_wire::{ApiKey, ErrorCode, Text};
use crate::metadata::topics::check_name;

/// The most topics in doubt. A valid name has at most 249 bytes, so they take less than 3 MB.
const MAX_CANDIDATES: usize = 10_000;

const HIDDEN: &str = "the source hides it; grant the mirror's user Read and DescribeConfigs on it, or exclude it";
const APPEARED: &str = "it has only just appeared at the source; try again";

const DENIED: &str = "the source does not list its replicas; grant the mirror's user Describe on the cluster";
const FAILED_DISK: &str = "a disk of the source has failed; compare the topics of both clusters";
const UNSUPPORTED: &str = "the source lacks DescribeLogDirs; compare the topics of both clusters";

/// The result of a search.
#[derive(Default)]
pub(crate) struct HiddenTopics {
    /// The topics that the user may not describe.
    pub denied: Vec<NotCopied>,
    /// The topics that were created or revealed after the caller listed the topics.
    pub appeared: Vec<NotCopied>,
    /// Present if the source has not named all of its replicas.
    pub doubt: Option<NotCopied>,
}

/// The names of the replicas that the caller does not know.
#[derive(Default)]
struct Candidates {
    names: BTreeSet<String>,
    /// The reason why there may be others.
    gap: Option<&'static str>,
}

/// Searches for the topics that `is_missing` accepts. Fails if a broker does not respond, because a retry may help.
pub(crate) async fn search(
    source: &KafkaCluster,
    is_missing: &(dyn Fn(&str) -> bool + Sync),
) -> Result<HiddenTopics, HintedError> {
    let brokers = list_brokers(source).await?;
    let (_, connection) = dial_any(source, &brokers).await?;
    if !connection.supports(ApiKey::DescribeLogDirs, 0) {
        return Ok(HiddenTopics { doubt: Some(describe_doubt(UNSUPPORTED)), ..HiddenTopics::default() });
    }

    let mut candidates = Candidates::default();
    let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
    let silent = query_each(source, &brokers, &request, |response| candidates.add(&response, is_missing)).await;
    if silent > 0 {
        return Err(HintedError::new("a broker of the source did not list its replicas").with_hint("try again"));
    }
    if candidates.names.len() > MAX_CANDIDATES {
        let error = HintedError::new(format!("the source may hide more than {MAX_CANDIDATES} selected topics"));
        return Err(error.with_hint("select fewer topics with `--topics` or `--exclude-topics`"));
    }

    let mut response = MetadataResponse::default();
    if !candidates.names.is_empty() {
        let to_topic =
            |name: &String| MetadataRequestTopic { name: Some(Text::from(name.as_str())), ..Default::default() };
        let topics = Some(candidates.names.iter().map(to_topic).collect());
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        response = connection.call(&request, LIST_TIMEOUT).await?;
    }
    candidates.classify(&response)
}

/// Returns the entry that warns of topics which no search has found.
pub(super) fn describe_doubt(reason: &str) -> NotCopied {
    NotCopied::serious("any hidden topic", &format!("hidden topics cannot be ruled out, because {reason}"))
}

impl Candidates {
    fn add(&mut self, response: &DescribeLogDirsResponse, is_missing: &dyn Fn(&str) -> bool) {
        // Before version 3, a denial has no error code, and only lacks the directories.
        if response.error_code.is_error() || response.results.is_empty() {
            self.gap = Some(DENIED);
        }
        for directory in &response.results {
            if directory.error_code.is_error() {
                self.gap = self.gap.or(Some(FAILED_DISK));
            }
            for name in directory.topics.iter().map(|topic| topic.name.as_str()) {
                // One name beyond the limit is kept, to show that the limit was exceeded.
                let has_room = self.names.len() <= MAX_CANDIDATES;
                if has_room && check_name(name).is_ok() && !is_kafka_internal(name) && is_missing(name) {
                    self.names.insert(name.to_owned());
                }
            }
        }
    }

    /// Sorts the names by the response to a Metadata request for them.
    fn classify(mut self, response: &MetadataResponse) -> Result<HiddenTopics, HintedError> {
        let mut found = HiddenTopics { doubt: self.gap.map(describe_doubt), ..HiddenTopics::default() };
        for topic in &response.topics {
            let Some(name) = topic.name.as_deref().and_then(|name| self.names.take(name)) else { continue };
            match topic.error_code {
                ErrorCode::UnknownTopicOrPartition => {}
                ErrorCode::TopicAuthorizationFailed => found.denied.push(NotCopied::topic(&name, HIDDEN)),
                _ => found.appeared.push(NotCopied::topic(&name, APPEARED)),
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
        candidates.add(&replicas, &|name: &str| name != "copied");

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
        assert_eq!(found.denied, [NotCopied::topic("denied", HIDDEN)]);
        assert_eq!(found.appeared, [NotCopied::topic("new", APPEARED)]);
        assert_eq!(found.doubt, None);
    }

    #[test]
    fn a_denial_without_an_error_code_or_a_failed_disk_leaves_a_doubt() {
        let rows =
            [(DescribeLogDirsResponse::default(), DENIED), (list(&[], ErrorCode::KafkaStorageError), FAILED_DISK)];
        for (response, reason) in rows {
            let mut candidates = Candidates::default();
            candidates.add(&response, &|_: &str| true);
            assert_eq!(candidates.gap, Some(reason));
        }
    }
}
