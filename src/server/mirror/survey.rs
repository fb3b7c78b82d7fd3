//! Lists what a mirror would copy from its source, how large that is, and what cannot be copied.
//!
//! A survey changes nothing in either cluster. It serves `dohle mirror create --dry-run`, and tests the address and the
//! credentials of a new mirror. The mirror's coordinator reads the source through the same submodules, so the two agree
//! on what is copied.

pub(super) mod acls;
pub(super) mod catalog;
pub(super) mod group_list;
pub(super) mod hidden_topics;
mod names;
pub(super) mod not_copied;
mod settings;
pub(super) mod sizes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::source::connect;
use crate::base::World;
use crate::base::counts::count_of;
use crate::base::error::HintedError;
use crate::base::ids::{NodeId, TopicId};
use crate::client::{BrokerConnection, ClientError, KafkaCluster};
pub use crate::coordinator::name_matcher::NameMatcher;
use crate::kafka_wire::messages::api_versions::ApiVersionsRequest;
use crate::kafka_wire::messages::describe_client_quotas::DescribeClientQuotasRequest;
use crate::kafka_wire::messages::describe_user_scram_credentials::DescribeUserScramCredentialsRequest;
use crate::kafka_wire::messages::list_groups::ListGroupsRequest;
use crate::kafka_wire::messages::list_transactions::ListTransactionsRequest;
use crate::kafka_wire::{ApiKey, Text};
use crate::metadata::Image;
use crate::metadata::mirrors::MirrorSpec;
use acls::SourceAcls;
use catalog::{LIST_TIMEOUT, dial_any, list_brokers, read_acls, read_catalog};
pub(super) use names::is_kafka_internal;
pub use not_copied::NotCopied;
use not_copied::{NAME_IN_USE, NO_AUTHORIZER};
use sizes::{measure, query_each};

/// How long a whole survey may take.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(60);

/// The first version of Fetch that names topics by id (M1).
const MIN_FETCH_VERSION: i16 = 13;

/// The version of ApiVersions that every broker since Kafka 2.4 understands.
const API_VERSIONS_VERSION: i16 = 3;

/// The memory for the ids of the listed groups.
const MAX_GROUP_ID_BYTES: usize = 2 * 1024 * 1024;

/// The topics, groups and ACLs that a mirror would copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Survey {
    pub cluster_id: String,
    pub topics: Vec<SurveyedTopic>,
    pub groups: Vec<String>,
    /// The number of ACLs that would be copied.
    pub acl_count: u32,
    /// The serious entries come first.
    pub not_copied: Vec<NotCopied>,
}

/// A matching topic of the source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SurveyedTopic {
    pub name: String,
    /// The topic's id at the source.
    pub id: TopicId,
    pub partition_count: u32,
    /// The sum of the partitions' ranges of offsets, which include gaps and markers.
    pub records: u64,
    /// The size of one replica of each partition, if the source reports it.
    pub size_bytes: Option<u64>,
    /// The settings that the copy would have.
    pub configs: BTreeMap<String, String>,
    /// Whether this cluster has a topic of that name.
    pub exists_here: bool,
}

/// The reason why a survey has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SurveyError {
    /// The source did not respond, so the same survey may succeed later.
    NoResponse(HintedError),
    /// The source cannot be mirrored with these settings.
    Refused(HintedError),
}

impl From<HintedError> for SurveyError {
    fn from(error: HintedError) -> Self {
        Self::Refused(error)
    }
}

impl From<ClientError> for SurveyError {
    fn from(error: ClientError) -> Self {
        let is_silent = matches!(error, ClientError::TimedOut { .. } | ClientError::Unreachable { .. });

        // A listener that expects another protocol, or a client certificate, closes the connection without a reason.
        let hint = "check the address, and that --source-config has the source's security.protocol, its CA, and a \
                    valid password or client certificate";
        let error = HintedError::from(error).or_hint(hint);
        if is_silent { Self::NoResponse(error.with_context("cannot reach the source")) } else { Self::Refused(error) }
    }
}

/// Surveys the source that `spec` names. Fails if it cannot be reached, is too old, is this cluster, or may hide groups
/// that the mirror selects.
pub async fn survey(world: &World, image: &Image, spec: &MirrorSpec) -> Result<Survey, SurveyError> {
    let result = timeout(SURVEY_TIMEOUT, Box::pin(survey_source(world, image, spec))).await;
    result.map_err(|_| SurveyError::NoResponse(HintedError::new("timed out listing what the source has")))?
}

async fn survey_source(world: &World, image: &Image, spec: &MirrorSpec) -> Result<Survey, SurveyError> {
    let topic_matcher = NameMatcher::new(&spec.topics)?;
    let group_matcher = NameMatcher::new(&spec.groups)?;
    let source = connect(world, spec)?;

    // The first request keeps the client's error, which shows whether the source is silent or refuses the login.
    source.refresh(&[]).await?;
    let brokers = list_brokers(&source).await?;
    let (_, connection) = dial_any(&source, &brokers).await.map_err(SurveyError::NoResponse)?;
    check_version(&connection).await?;
    let catalog = read_catalog(&connection, &|name: &str| topic_matcher.matches(name)).await?;
    if image.cluster().id.is_some_and(|id| id.to_string() == catalog.cluster_id) {
        let error = HintedError::new("the source has the cluster id of this cluster");
        return Err(error.with_hint("give the address of a broker of the other cluster").into());
    }
    if !spec.groups.excludes_everything() {
        Box::pin(check_group_list(&source, &brokers)).await?;
    }

    let mut not_copied = catalog.omitted.list();
    not_copied.extend(catalog.unreadable.iter().map(|(name, reason)| NotCopied::topic(name, reason)));
    let is_listed = |name: &str| catalog.topics.contains_key(name) || catalog.unreadable.contains_key(name);
    let is_missing = |name: &str| !is_listed(name) && topic_matcher.matches(name);
    let hidden = Box::pin(hidden_topics::connect_and_search(&source, &BTreeSet::new(), &is_missing)).await;
    not_copied.extend(hidden.list_denied());
    not_copied.extend(hidden.note_doubt().map(|note| NotCopied { is_serious: true, ..note }));
    if !spec.groups.excludes_everything() && !connection.supports(ApiKey::DescribeCluster, 0) {
        not_copied.push(NotCopied::serious("any hidden group", group_list::UNVERIFIABLE));
    }
    let acl_count = survey_acls(read_acls(&connection).await, spec.copies_acls, &mut not_copied);
    not_copied.extend(survey_users_and_quotas(&connection).await);
    not_copied.extend(survey_transactions(&source, &brokers).await);
    let groups = survey_groups(&source, &brokers, &group_matcher, &mut not_copied).await;

    let counts: Vec<(Text, u32)> =
        catalog.topics.values().map(|topic| (Text::from(topic.name.as_str()), topic.partition_count)).collect();
    let sizes = measure(&source, &brokers, &counts).await;
    let mut topics = Vec::new();
    for topic in catalog.topics.into_values() {
        let size = sizes.get(topic.name.as_str()).copied().unwrap_or_default();
        let exists_here = image.topics().named(&topic.name).is_some();
        if exists_here {
            not_copied.push(NotCopied::topic(&topic.name, NAME_IN_USE));
        }
        topics.push(SurveyedTopic {
            name: topic.name,
            id: topic.id,
            partition_count: topic.partition_count,
            records: size.records,
            size_bytes: size.bytes,
            configs: topic.configs,
            exists_here,
        });
    }
    not_copied.sort_by_key(|item| !item.is_serious);
    Ok(Survey { cluster_id: catalog.cluster_id, topics, groups, acl_count, not_copied })
}

async fn check_version(connection: &BrokerConnection) -> Result<(), HintedError> {
    let request = ApiVersionsRequest {
        client_software_name: Text::from_static("dohle"),
        client_software_version: Text::from_static(env!("CARGO_PKG_VERSION")),
        ..Default::default()
    };
    let response = connection.send_up_to(API_VERSIONS_VERSION, &request, Instant::now() + LIST_TIMEOUT)?;
    let response = response.recv().await?;
    let fetch = response.api_keys.iter().find(|api| ApiKey::from_number(api.api_key) == Some(ApiKey::Fetch));
    if fetch.is_some_and(|fetch| fetch.max_version >= MIN_FETCH_VERSION) {
        return Ok(());
    }
    let error = HintedError::new("the source is too old, because it cannot serve records by topic id");
    Err(error.with_hint("upgrade the source to Kafka 3.1 or later"))
}

/// Fails if a broker may hide groups. One that does not respond is left to the checkpoints, which query them all.
async fn check_group_list(source: &KafkaCluster, brokers: &[NodeId]) -> Result<(), HintedError> {
    let mut may_hide_groups = false;
    query_each(source, brokers, &group_list::build_request(), |response| {
        may_hide_groups |= !response.error_code.is_error() && !group_list::is_complete(&response);
    })
    .await;
    if !may_hide_groups {
        return Ok(());
    }
    let error = HintedError::new("the source may hide groups from the mirror's user, so their offsets could be lost");
    Err(error.with_hint("grant the user Describe on the cluster, or copy no groups with `--exclude-groups '.*'`"))
}

/// Returns the number of ACLs that would be copied, and lists the others.
fn survey_acls(
    acls: Result<Option<SourceAcls>, HintedError>,
    copies_acls: bool,
    not_copied: &mut Vec<NotCopied>,
) -> u32 {
    match acls {
        Ok(Some(acls)) if copies_acls => {
            not_copied.extend(acls.not_copied);
            return u32::try_from(acls.copied.len()).unwrap_or(u32::MAX);
        }
        Ok(Some(acls)) if acls == SourceAcls::default() => {}
        Ok(None) if copies_acls => not_copied.push(NotCopied::note("ACLs", NO_AUTHORIZER)),
        Ok(None) => {}
        Err(error) if copies_acls => not_copied.push(NotCopied::serious("ACLs", &error.message)),
        Ok(Some(_)) | Err(_) => not_copied.push(NotCopied::note("ACLs", "they are copied only with `--acls`")),
    }
    0
}

async fn survey_users_and_quotas(connection: &BrokerConnection) -> Vec<NotCopied> {
    let request = DescribeUserScramCredentialsRequest { users: None, ..Default::default() };
    let response = connection.call(&request, LIST_TIMEOUT).await.ok();
    let users = response.filter(|response| !response.error_code.is_error()).map(|response| response.results.len());

    let response = connection.call(&DescribeClientQuotasRequest::default(), LIST_TIMEOUT).await.ok();
    let response = response.filter(|response| !response.error_code.is_error());
    let quotas = response.map(|response| response.entries.map_or(0, |entries| entries.len()));

    let users = note_count(users, "SCRAM user", "the source does not reveal passwords; create the users here again");
    let quotas = note_count(quotas, "quota", "each cluster has its own quotas; set them here again");
    users.into_iter().chain(quotas).collect()
}

async fn survey_transactions(source: &KafkaCluster, brokers: &[NodeId]) -> Option<NotCopied> {
    let mut count = 0;
    let request = ListTransactionsRequest::default();
    let silent = query_each(source, brokers, &request, |response| count += response.transaction_states.len()).await;
    let reason = "a producer gets a new id here, and cannot commit a transaction that it began at the source";
    note_count((silent == 0).then_some(count), "transactional id", reason)
}

/// Returns the entry for something that is never copied, unless the source is known to have none of it.
fn note_count(count: Option<usize>, noun: &str, reason: &str) -> Option<NotCopied> {
    match count {
        Some(0) => None,
        Some(count) => Some(NotCopied::note(&count_of(count as u64, noun), reason)),
        None => Some(NotCopied::note(&format!("any {noun}s"), reason)),
    }
}

async fn survey_groups(
    source: &KafkaCluster,
    brokers: &[NodeId],
    matcher: &NameMatcher,
    not_copied: &mut Vec<NotCopied>,
) -> Vec<String> {
    let mut groups = BTreeSet::new();
    let mut bytes = 0;
    let mut has_error = false;
    let silent = query_each(source, brokers, &ListGroupsRequest::default(), |response| {
        has_error |= response.error_code.is_error();
        for group in response.groups.iter().filter(|group| matcher.matches(&group.group_id)) {
            bytes += group.group_id.len() + size_of::<String>();
            if bytes <= MAX_GROUP_ID_BYTES {
                groups.insert(group.group_id.to_string());
            }
        }
    })
    .await;
    if silent > 0 || has_error || bytes > MAX_GROUP_ID_BYTES {
        not_copied.push(NotCopied::note("some groups", "they are missing from this list, but the mirror looks again"));
    }
    groups.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acls_that_are_wanted_but_unreadable_are_serious() {
        let list = |acls: Result<Option<SourceAcls>, HintedError>, copies_acls: bool| {
            let mut not_copied = Vec::new();
            survey_acls(acls, copies_acls, &mut not_copied);
            not_copied.first().map(|item| item.is_serious)
        };
        assert_eq!(list(Err("denied".into()), true), Some(true));
        assert_eq!(list(Err("denied".into()), false), Some(false));
        assert_eq!(list(Ok(None), true), Some(false));
        assert_eq!(list(Ok(None), false), None);
        assert_eq!(list(Ok(Some(SourceAcls::default())), false), None);
    }

    #[test]
    fn an_unknown_count_is_not_taken_for_none() {
        let names = [Some(0), Some(2), None].map(|count| note_count(count, "quota", "").map(|item| item.name));
        assert_eq!(names, [None, Some("2 quotas".to_owned()), Some("any quotas".to_owned())]);
    }
}
