//! Reads the offsets of the source's groups, with a few requests to each coordinator.
//!
//! A coordinator that was replaced without knowing it reports old offsets. They are safe to store, but an application
//! would repeat input after a planned promotion. Its successor lists the same groups, so a reading in which two brokers
//! list one group fails. So does a reading in which no broker lists a group that still has offsets.

use std::collections::{BTreeMap, BTreeSet};

use super::brokers::{REQUEST_TIMEOUT, SourceBrokers, check_code};
use super::reading::{SourceGroup, SourceGroups};
use crate::base::error::HintedError;
use crate::base::ids::{NodeId, Offset, PartitionIndex};
use crate::base::quote::excerpt;
use crate::client::{KafkaCluster, TopicPartition};
use crate::kafka_wire::messages::describe_cluster::DescribeClusterResponse;
use crate::kafka_wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsResponse,
};
use crate::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use crate::kafka_wire::messages::list_groups::{ListGroupsRequest, ListGroupsResponse};
use crate::kafka_wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponse,
};
use crate::kafka_wire::{ApiKey, ErrorCode, Text};
use crate::server::mirror::survey::{NameMatcher, group_list};

/// The last version of OffsetFetch that identifies topics by name.
const MAX_TOPIC_NAME_VERSION: i16 = 9;

const MAX_GROUPS_PER_REQUEST: usize = 100;

/// The most partitions that one request names, for all its groups together.
const MAX_NAMED_PER_REQUEST: usize = 20_000;

/// The memory for one reading. Each group and each offset counts as `ENTRY_BYTES`, besides its strings.
const MAX_READING_BYTES: usize = 128 * 1024 * 1024;
const ENTRY_BYTES: usize = 128;

const FORBIDDEN: &str = "the source denies access to it; grant the mirror's user Describe on it, or exclude it";
const UNSUPPORTED: &str = "the source cannot report the offsets of share groups; exclude it with `dohle mirror alter`";

const INCOMPLETE: &str = "the source may hide groups; grant the mirror's user Describe on the cluster, or copy no \
    groups with `--exclude-groups '.*'`";

/// Selects the offsets to read.
pub(super) struct GroupQuery<'a> {
    pub filter: &'a NameMatcher,
    pub topics: &'a BTreeSet<Text>,
    /// The groups that had committed offsets in the last applied checkpoint.
    pub known: &'a BTreeSet<Text>,
    /// Whether the source must confirm that it lists all of its groups.
    pub needs_complete_list: bool,
    /// The partitions in which to look for the offsets of open transactions.
    pub stable: Vec<(Text, Vec<i32>)>,
}

/// A reading in progress.
pub(super) struct GroupReader<'a> {
    topics: &'a BTreeSet<Text>,
    /// The groups whose offsets have yet to arrive, with their coordinators.
    awaited: BTreeMap<Text, (NodeId, SourceGroup)>,
    groups: SourceGroups,
    bytes: usize,
}

pub(super) async fn read_groups(
    source: &KafkaCluster,
    brokers: &SourceBrokers,
    query: &GroupQuery<'_>,
) -> Result<SourceGroups, HintedError> {
    // The permission is checked on both sides of the listing, because it may be granted or revoked in between.
    let mut reader = GroupReader::new(query.topics);
    reader.check_permission(brokers, query).await?;

    // The members are read before the offsets, so the offsets of a group that appears empty are its last ones.
    let requests = brokers.for_each(&ListGroupsRequest::default());
    let mut receive = |node: NodeId, response: ListGroupsResponse| reader.add_listed(node, &response, query.filter);
    brokers.send_all(requests, i16::MAX, &mut receive).await?;
    reader.check_permission(brokers, query).await?;

    let unlisted = query.known.iter().filter(|id| !reader.awaited.contains_key(*id) && query.filter.matches(id));
    let unlisted: BTreeSet<Text> = unlisted.cloned().collect();
    if !unlisted.is_empty() {
        reader.add_unlisted(source, &unlisted).await?;
    }

    // Open transactions come first, so that the offsets of one that commits in between are read too.
    let ids = reader.list_awaited(false);
    for topics in divide_partitions(&query.stable) {
        let named: usize = topics.iter().map(|topic| topic.partition_indexes.len()).sum();
        let groups_per_request = (MAX_NAMED_PER_REQUEST / named.max(1)).clamp(1, MAX_GROUPS_PER_REQUEST);
        for (node, ids) in &ids {
            // Each request repeats the partitions for each of its groups, so only one is built at a time.
            for chunk in ids.chunks(groups_per_request) {
                let requests = vec![(*node, build_offset_fetch(chunk, Some(topics.as_slice())))];
                let mut receive = |_: NodeId, response: OffsetFetchResponse| reader.add_unstable(&response);
                brokers.send_all(requests, MAX_TOPIC_NAME_VERSION, &mut receive).await?;
            }
        }
    }

    let mut requests = Vec::new();
    for (node, ids) in &ids {
        requests.extend(ids.chunks(MAX_GROUPS_PER_REQUEST).map(|chunk| (*node, build_offset_fetch(chunk, None))));
    }
    let mut receive = |_: NodeId, response: OffsetFetchResponse| reader.add_committed(&response);
    brokers.send_all(requests, MAX_TOPIC_NAME_VERSION, &mut receive).await?;
    if let Some(id) = unlisted.iter().find(|id| reader.groups.by_id.contains_key(*id)) {
        return Err(moving(id));
    }

    let mut requests = Vec::new();
    for (node, ids) in reader.list_awaited(true) {
        if !brokers.connection(node)?.supports(ApiKey::DescribeShareGroupOffsets, 0) {
            for id in ids {
                reader.awaited.remove(&id);
                reader.groups.unreadable.insert(id, UNSUPPORTED);
            }
            continue;
        }
        for chunk in ids.chunks(MAX_GROUPS_PER_REQUEST) {
            let to_group = |id: &Text| DescribeShareGroupOffsetsRequestGroup {
                group_id: id.clone(),
                topics: None,
                ..Default::default()
            };
            let groups = chunk.iter().map(to_group).collect();
            requests.push((node, DescribeShareGroupOffsetsRequest { groups, ..Default::default() }));
        }
    }
    let mut receive = |_: NodeId, response: DescribeShareGroupOffsetsResponse| reader.add_share_starts(&response);
    brokers.send_all(requests, i16::MAX, &mut receive).await?;
    reader.finish()
}

/// Builds a request for all committed offsets, or for the offsets that open transactions have in `stable`.
///
/// The first must not wait for stability, because an exactly-once application nearly always has an open transaction.
/// The second must name its partitions, or it would overlook those in which the group has never committed before.
fn build_offset_fetch(ids: &[Text], stable: Option<&[OffsetFetchRequestTopics]>) -> OffsetFetchRequest {
    let topics = stable.map(<[OffsetFetchRequestTopics]>::to_vec);
    let to_group =
        |id: &Text| OffsetFetchRequestGroup { group_id: id.clone(), topics: topics.clone(), ..Default::default() };
    let groups = ids.iter().map(to_group).collect();
    OffsetFetchRequest { groups, require_stable: stable.is_some(), ..Default::default() }
}

/// Divides partitions into parts that each fit into one request.
pub(super) fn divide_partitions(partitions: &[(Text, Vec<i32>)]) -> Vec<Vec<OffsetFetchRequestTopics>> {
    let mut parts: Vec<Vec<OffsetFetchRequestTopics>> = Vec::new();
    let mut room = 0;
    for (name, indexes) in partitions {
        for chunk in indexes.chunks(MAX_NAMED_PER_REQUEST) {
            let partition_indexes = chunk.to_vec();
            let topic = OffsetFetchRequestTopics { name: name.clone(), partition_indexes, ..Default::default() };
            match parts.last_mut() {
                Some(part) if chunk.len() <= room => part.push(topic),
                _ => {
                    parts.push(vec![topic]);
                    room = MAX_NAMED_PER_REQUEST;
                }
            }
            room -= chunk.len();
        }
    }
    parts
}

impl<'a> GroupReader<'a> {
    pub(super) fn new(topics: &'a BTreeSet<Text>) -> Self {
        Self { topics, awaited: BTreeMap::new(), groups: SourceGroups::default(), bytes: 0 }
    }

    /// Checks with every broker that it lists all groups, because each has its own copy of the ACLs.
    async fn check_permission(&mut self, brokers: &SourceBrokers, query: &GroupQuery<'_>) -> Result<(), HintedError> {
        if !query.needs_complete_list {
            return Ok(());
        }
        let mut requests = Vec::new();
        for (node, request) in brokers.for_each(&group_list::build_request()) {
            if brokers.connection(node)?.supports(ApiKey::DescribeCluster, 0) {
                requests.push((node, request));
            } else {
                self.add_permission(None)?;
            }
        }
        let mut receive = |_: NodeId, response: DescribeClusterResponse| self.add_permission(Some(&response));
        brokers.send_all(requests, i16::MAX, &mut receive).await
    }

    /// Takes a broker's response, or `None` for a broker that lacks DescribeCluster. Failing the reading for such a
    /// broker would leave every group without offsets, and would set no mark.
    pub(super) fn add_permission(&mut self, response: Option<&DescribeClusterResponse>) -> Result<(), HintedError> {
        let Some(response) = response else {
            self.groups.hidden = Some(group_list::UNVERIFIABLE);
            return Ok(());
        };
        check_code("its cluster", response.error_code)?;
        if !group_list::is_complete(response) {
            self.groups.hidden = Some(INCOMPLETE);
        }
        Ok(())
    }

    pub(super) fn add_listed(
        &mut self,
        node: NodeId,
        response: &ListGroupsResponse,
        filter: &NameMatcher,
    ) -> Result<(), HintedError> {
        check_code("its groups", response.error_code)?;
        for listed in response.groups.iter().filter(|listed| filter.matches(&listed.group_id)) {
            self.charge(&listed.group_id)?;
            let group = SourceGroup {
                is_share_group: listed.group_type.eq_ignore_ascii_case("share") || listed.protocol_type == "share",
                has_members: !["Empty", "Dead"].iter().any(|state| listed.group_state.eq_ignore_ascii_case(state)),
                ..Default::default()
            };
            if self.awaited.insert(listed.group_id.detached(), (node, group)).is_some() {
                return Err(moving(&listed.group_id));
            }
        }
        Ok(())
    }

    /// Awaits the offsets of groups that no broker has listed. They were deleted, or are between two coordinators.
    async fn add_unlisted(&mut self, source: &KafkaCluster, ids: &BTreeSet<Text>) -> Result<(), HintedError> {
        let request = FindCoordinatorRequest { coordinator_keys: ids.iter().cloned().collect(), ..Default::default() };
        for found in source.call(&request, REQUEST_TIMEOUT).await?.coordinators {
            let Some(id) = ids.get(&found.key) else { continue };
            self.awaited.insert(id.clone(), (NodeId(found.node_id), SourceGroup::default()));
            if found.error_code.is_error() {
                self.take_awaited(id, found.error_code)?;
            }
        }
        Ok(())
    }

    fn list_awaited(&self, is_share_group: bool) -> BTreeMap<NodeId, Vec<Text>> {
        let mut ids: BTreeMap<NodeId, Vec<Text>> = BTreeMap::new();
        for (id, (node, group)) in &self.awaited {
            if group.is_share_group == is_share_group {
                ids.entry(*node).or_default().push(id.clone());
            }
        }
        ids
    }

    /// Notes the partitions in which open transactions have offsets. The groups' committed offsets must follow.
    pub(super) fn add_unstable(&mut self, response: &OffsetFetchResponse) -> Result<(), HintedError> {
        let names = self.topics;
        for fetched in &response.groups {
            let Some(node) = self.awaited.get(&fetched.group_id).map(|(node, _)| *node) else { continue };
            let Some((id, mut group)) = self.take_awaited(&fetched.group_id, fetched.error_code)? else { continue };
            for topic in &fetched.topics {
                let Some(name) = names.get(&topic.name) else { continue };
                for entry in &topic.partitions {
                    let partition = TopicPartition::new(name, PartitionIndex(entry.partition_index));
                    if entry.error_code == ErrorCode::UnstableOffsetCommit {
                        self.charge("")?;
                        group.unstable.insert(partition);
                    } else {
                        check_code(&partition, entry.error_code)?;
                    }
                }
            }
            self.awaited.insert(id, (node, group));
        }
        Ok(())
    }

    pub(super) fn add_committed(&mut self, response: &OffsetFetchResponse) -> Result<(), HintedError> {
        let names = self.topics;
        for fetched in &response.groups {
            let Some((id, mut group)) = self.take_awaited(&fetched.group_id, fetched.error_code)? else { continue };
            for topic in &fetched.topics {
                let Some(name) = names.get(&topic.name) else { continue };
                for entry in &topic.partitions {
                    let partition = TopicPartition::new(name, PartitionIndex(entry.partition_index));
                    check_code(&partition, entry.error_code)?;
                    self.add_offset(&mut group, partition, entry.committed_offset, entry.metadata.as_ref())?;
                }
            }
            self.keep(id, group);
        }
        Ok(())
    }

    fn add_share_starts(&mut self, response: &DescribeShareGroupOffsetsResponse) -> Result<(), HintedError> {
        let names = self.topics;
        for fetched in &response.groups {
            let Some((id, mut group)) = self.take_awaited(&fetched.group_id, fetched.error_code)? else { continue };
            for topic in &fetched.topics {
                let Some(name) = names.get(&topic.topic_name) else { continue };
                for entry in &topic.partitions {
                    let partition = TopicPartition::new(name, PartitionIndex(entry.partition_index));
                    check_code(&partition, entry.error_code)?;
                    self.add_offset(&mut group, partition, entry.start_offset, None)?;
                }
            }
            self.keep(id, group);
        }
        Ok(())
    }

    /// Handles the error code of a group. Returns the group if its offsets follow.
    fn take_awaited(&mut self, id: &Text, code: ErrorCode) -> Result<Option<(Text, SourceGroup)>, HintedError> {
        let Some((id, (_, group))) = self.awaited.remove_entry(id) else { return Ok(None) };
        let reason = match code {
            ErrorCode::None => return Ok(Some((id, group))),
            ErrorCode::GroupIdNotFound => return Ok(None),
            ErrorCode::GroupAuthorizationFailed => FORBIDDEN,
            ErrorCode::UnsupportedVersion if group.is_share_group => UNSUPPORTED,
            code => return check_code(format_args!("group {}", excerpt(&id)), code).map(|()| None),
        };
        self.groups.unreadable.insert(id, reason);
        Ok(None)
    }

    fn add_offset(
        &mut self,
        group: &mut SourceGroup,
        partition: TopicPartition,
        offset: i64,
        metadata: Option<&Text>,
    ) -> Result<(), HintedError> {
        if offset >= 0 {
            let metadata = metadata.filter(|text| !text.is_empty()).map(Text::detached).unwrap_or_default();
            self.charge(&metadata)?;
            group.offsets.insert(partition, (Offset(offset), metadata));
        }
        Ok(())
    }

    fn keep(&mut self, id: Text, group: SourceGroup) {
        if !group.offsets.is_empty() || !group.unstable.is_empty() {
            self.groups.by_id.insert(id, group);
        }
    }

    fn charge(&mut self, text: &str) -> Result<(), HintedError> {
        self.bytes += ENTRY_BYTES + text.len();
        if self.bytes > MAX_READING_BYTES {
            let error = HintedError::new("the source has too many matching groups and offsets");
            return Err(error.with_hint("choose fewer with `dohle mirror alter --groups`"));
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Result<SourceGroups, HintedError> {
        match self.awaited.keys().next() {
            Some(id) => Err(HintedError::new(format!("the source sent no offsets for group {}", excerpt(id)))),
            None => Ok(self.groups),
        }
    }
}

fn moving(id: &str) -> HintedError {
    let error = HintedError::new(format!("the source's brokers disagree on the coordinator of group {}", excerpt(id)));
    error.with_hint("try again, and if that goes on, check the source's brokers")
}
