//! Finds coordinators and sends group requests to them. Transaction requests are in `transactions.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::limits::MAX_DECODED_GROUP_BYTES;
use super::metadata::{address, by_topic};
use super::{BrokerConnection, ClientError, GroupView, KafkaCluster, TopicPartition};
use crate::base::ids::{Offset, PartitionIndex};
use crate::kafka_wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use crate::kafka_wire::messages::consumer_group_describe::ConsumerGroupDescribeRequest;
use crate::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
use crate::kafka_wire::messages::describe_groups::DescribeGroupsRequest;
use crate::kafka_wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use crate::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use crate::kafka_wire::messages::list_groups::ListGroupsRequest;
use crate::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use crate::kafka_wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponseGroup,
};
use crate::kafka_wire::messages::share_group_describe::ShareGroupDescribeRequest;
use crate::kafka_wire::messages::streams_group_describe::StreamsGroupDescribeRequest;
use crate::kafka_wire::{ErrorCode, Request, Text};

/// The timeout of a group coordinator request. Allows time for the coordinator to write to the offsets topic.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The last version of OffsetFetch and OffsetCommit that identifies topics by name instead of by id.
const MAX_TOPIC_NAME_VERSION: i16 = 9;

/// The maximum number of groups to describe in one request.
const MAX_DESCRIBE_GROUPS: usize = 1000;

/// A connection to a group or transaction coordinator.
pub(crate) struct Coordinator(pub(super) BrokerConnection);

/// The `key_type` values of FindCoordinator.
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

impl KafkaCluster {
    /// Runs `operation` on a group's coordinator. Retries if the coordinator has moved or is still loading.
    pub(crate) async fn with_coordinator<T>(
        &self,
        group: &Text,
        timeout: Duration,
        operation: impl AsyncFn(&Coordinator) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.retry_until(Instant::now() + timeout, || async {
            operation(&self.find_coordinator(GROUP_KEY, group).await?).await
        })
        .await
    }

    /// Like `with_coordinator`, but for the coordinator of a transactional id.
    pub(crate) async fn with_txn_coordinator<T>(
        &self,
        id: &Text,
        timeout: Duration,
        operation: impl AsyncFn(&Coordinator) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.retry_until(Instant::now() + timeout, || async {
            operation(&self.find_coordinator(TRANSACTION_KEY, id).await?).await
        })
        .await
    }

    async fn find_coordinator(&self, key_type: i8, key: &Text) -> Result<Coordinator, ClientError> {
        let request = FindCoordinatorRequest { key_type, coordinator_keys: vec![key.clone()], ..Default::default() };
        let response = self.call(&request, REQUEST_TIMEOUT).await?;
        match response.coordinators.first() {
            Some(found) if found.error_code.is_error() => Err(ClientError::rejected(key, found.error_code, None)),
            Some(found) => Ok(Coordinator(self.connect(&address(&found.host, found.port)).await?)),
            None => Err(ClientError::NoResponse),
        }
    }

    /// Runs `operation` on every broker, since any broker may be a coordinator, and concatenates the results.
    pub(crate) async fn with_all_coordinators<T>(
        &self,
        timeout: Duration,
        operation: impl AsyncFn(&Coordinator) -> Result<Vec<T>, ClientError>,
    ) -> Result<Vec<T>, ClientError> {
        let query_all = || async {
            self.refresh(&[]).await?;
            let brokers = self.brokers().into_keys();
            let results = brokers.map(async |broker| operation(&Coordinator(self.dial(broker).await?)).await);
            try_join_all(results).await
        };
        let results = self.retry_until(Instant::now() + timeout, query_all).await?;
        Ok(results.into_iter().flatten().collect())
    }
}

impl Coordinator {
    /// Returns the connection, for requests that have no method here.
    pub fn connection(&self) -> &BrokerConnection {
        &self.0
    }

    pub fn address(&self) -> &str {
        self.0.address()
    }

    /// Lists the ids of this coordinator's groups.
    pub async fn group_ids(&self) -> Result<Vec<Text>, ClientError> {
        let response = self.0.call(&ListGroupsRequest::default(), REQUEST_TIMEOUT).await?;
        check_code("ListGroups", response.error_code)?;
        Ok(response.groups.into_iter().map(|group| group.group_id).collect())
    }

    /// Describes those of this coordinator's groups whose ids pass `filter`. The partitions of the members of classic
    /// and streams groups are left out, because those of many groups could take ten times the memory of the response.
    pub async fn groups_where(&self, filter: impl Fn(&Text) -> bool) -> Result<Vec<GroupView>, ClientError> {
        let mut groups = Vec::new();
        let mut selected = self.group_ids().await?;
        selected.retain(filter);
        let mut pending: Vec<&[Text]> = selected.chunks(MAX_DESCRIBE_GROUPS).rev().collect();
        while let Some(ids) = pending.pop() {
            match self.describe_within(ids, 0).await {
                // The groups of a request share one size limit, so they may fit in two requests.
                Err(error) if ids.len() > 1 && error.code() == Some(ErrorCode::MessageTooLarge) => {
                    let (first, second) = ids.split_at(ids.len() / 2);
                    pending.extend([second, first]);
                }
                // One user's group must not keep the operator from listing the others.
                Err(error) if error.code() == Some(ErrorCode::MessageTooLarge) => {
                    groups.push(GroupView::too_large(ids[0].clone(), self.address()));
                }
                described => groups.extend(described?),
            }
        }
        Ok(groups)
    }

    /// Describes the given groups, omitting any that do not exist.
    pub async fn describe(&self, ids: &[Text]) -> Result<Vec<GroupView>, ClientError> {
        self.describe_within(ids, MAX_DECODED_GROUP_BYTES).await
    }

    /// Like `describe`, with a budget in bytes for the assignments of each classic or streams group.
    async fn describe_within(&self, ids: &[Text], budget: usize) -> Result<Vec<GroupView>, ClientError> {
        let (mut groups, consumers, mut committed) =
            tokio::try_join!(self.classic_groups(ids, budget), self.consumer_groups(ids), self.committed(ids))?;
        groups.extend(consumers);
        if groups.len() < ids.len() {
            groups.extend(self.streams_groups(ids, budget).await?);
        }
        for group in &mut groups {
            group.coordinator = self.0.address().to_owned();
            group.committed = committed.remove(&group.id).unwrap_or_default();
        }
        if groups.len() < ids.len() {
            groups.extend(self.share_groups(ids).await?);
        }
        Ok(groups)
    }

    /// Describes classic groups. Skips groups in state `Dead`, since older brokers use it for groups that do not exist.
    async fn classic_groups(&self, ids: &[Text], budget: usize) -> Result<Vec<GroupView>, ClientError> {
        let request = DescribeGroupsRequest { groups: ids.to_vec(), ..Default::default() };
        let response = self.0.call(&request, REQUEST_TIMEOUT).await?;
        let mut groups = Vec::new();
        for group in response.groups {
            if exists(&group.group_id, group.error_code)? && group.group_state != "Dead" {
                groups.push(GroupView::from_classic(group, budget));
            }
        }
        Ok(groups)
    }

    /// Sends a request, and returns `None` if the broker does not serve its API.
    async fn call_if_supported<R: Request>(&self, request: &R) -> Result<Option<R::Response>, ClientError> {
        match self.0.call(request, REQUEST_TIMEOUT).await {
            Err(ClientError::UnsupportedVersion { .. }) => Ok(None),
            response => response.map(Some),
        }
    }

    /// Describes consumer groups (KIP-848). The list is empty if the broker lacks ConsumerGroupDescribe.
    async fn consumer_groups(&self, ids: &[Text]) -> Result<Vec<GroupView>, ClientError> {
        let request = ConsumerGroupDescribeRequest { group_ids: ids.to_vec(), ..Default::default() };
        let Some(response) = self.call_if_supported(&request).await? else { return Ok(Vec::new()) };
        let mut groups = Vec::new();
        for group in response.groups {
            if exists(&group.group_id, group.error_code)? {
                groups.push(GroupView::from_consumer(group));
            }
        }
        Ok(groups)
    }

    /// Describes streams groups (KIP-1071). The list is empty if the broker lacks them, or has switched them off.
    async fn streams_groups(&self, ids: &[Text], budget: usize) -> Result<Vec<GroupView>, ClientError> {
        let request = StreamsGroupDescribeRequest { group_ids: ids.to_vec(), ..Default::default() };
        let Some(response) = self.call_if_supported(&request).await? else { return Ok(Vec::new()) };
        let mut groups = Vec::new();
        for group in response.groups {
            if group.error_code != ErrorCode::UnsupportedVersion && exists(&group.group_id, group.error_code)? {
                groups.push(GroupView::from_streams(group, budget));
            }
        }
        Ok(groups)
    }

    /// Describes share groups, with their start offsets. The list is empty if the broker lacks ShareGroupDescribe.
    async fn share_groups(&self, ids: &[Text]) -> Result<Vec<GroupView>, ClientError> {
        let request = ShareGroupDescribeRequest { group_ids: ids.to_vec(), ..Default::default() };
        let Some(response) = self.call_if_supported(&request).await? else { return Ok(Vec::new()) };
        let mut groups = Vec::new();
        for group in response.groups {
            if exists(&group.group_id, group.error_code)? {
                let all = DescribeShareGroupOffsetsRequestGroup {
                    group_id: group.group_id.clone(),
                    topics: None,
                    ..Default::default()
                };
                let request = DescribeShareGroupOffsetsRequest { groups: vec![all], ..Default::default() };
                let offsets =
                    self.0.call(&request, REQUEST_TIMEOUT).await?.groups.pop().ok_or(ClientError::NoResponse)?;
                // A group remains after share groups have been switched off, but its offsets are then unavailable.
                if offsets.error_code != ErrorCode::UnsupportedVersion {
                    check_code("DescribeShareGroupOffsets", offsets.error_code)?;
                }
                groups.push(GroupView::from_share(group, offsets, self.0.address()));
            }
        }
        Ok(groups)
    }

    /// Fetches the committed offsets of each group.
    async fn committed(&self, ids: &[Text]) -> Result<BTreeMap<Text, BTreeMap<TopicPartition, Offset>>, ClientError> {
        let to_group = |id: &Text| OffsetFetchRequestGroup { group_id: id.clone(), topics: None, ..Default::default() };
        let request = OffsetFetchRequest { groups: ids.iter().map(to_group).collect(), ..Default::default() };
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let response = self.0.send_up_to(MAX_TOPIC_NAME_VERSION, &request, deadline)?.recv().await?;
        response.groups.into_iter().map(|group| Ok((group.group_id.clone(), parse_offsets(group)?))).collect()
    }

    /// Commits offsets for a group that has no members.
    pub async fn commit(&self, group: &Text, offsets: BTreeMap<TopicPartition, Offset>) -> Result<(), ClientError> {
        let partition = |(partition_index, offset): (i32, Offset)| OffsetCommitRequestPartition {
            partition_index,
            committed_offset: offset.0,
            ..Default::default()
        };
        let topic = |(name, partitions): (Text, Vec<_>)| OffsetCommitRequestTopic {
            name,
            partitions: partitions.into_iter().map(partition).collect(),
            ..Default::default()
        };
        let topics = by_topic(offsets).into_iter().map(topic).collect();
        let request = OffsetCommitRequest { group_id: group.clone(), topics, ..Default::default() };
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let response = self.0.send_up_to(MAX_TOPIC_NAME_VERSION, &request, deadline)?.recv().await?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|partition| check_code(group, partition.error_code))
    }

    /// Sets the start offsets of a share group that has no members.
    pub async fn restart_at(&self, group: &Text, offsets: BTreeMap<TopicPartition, Offset>) -> Result<(), ClientError> {
        let partition = |(partition_index, Offset(start_offset))| AlterShareGroupOffsetsRequestPartition {
            partition_index,
            start_offset,
            ..Default::default()
        };
        let topic = |(topic_name, partitions): (Text, Vec<_>)| AlterShareGroupOffsetsRequestTopic {
            topic_name,
            partitions: partitions.into_iter().map(partition).collect(),
            ..Default::default()
        };
        let topics = by_topic(offsets).into_iter().map(topic).collect();
        let request = AlterShareGroupOffsetsRequest { group_id: group.clone(), topics, ..Default::default() };
        let response = self.0.call(&request, REQUEST_TIMEOUT).await?;
        let codes = response.responses.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
        codes.chain([response.error_code]).try_for_each(|code| check_code(group, code))
    }

    /// Deletes an empty group and its offsets. Succeeds if the group does not exist.
    pub async fn delete(&self, group: &Text) -> Result<(), ClientError> {
        let request = DeleteGroupsRequest { groups_names: vec![group.clone()], ..Default::default() };
        let response = self.0.call(&request, REQUEST_TIMEOUT).await?;
        let result = response.results.first().ok_or(ClientError::NoResponse)?;
        exists(group, result.error_code).map(drop)
    }
}

pub(super) fn check_code(resource: impl ToString, code: ErrorCode) -> Result<(), ClientError> {
    if code.is_error() { Err(ClientError::rejected(resource, code, None)) } else { Ok(()) }
}

pub(super) fn exists(id: &Text, code: ErrorCode) -> Result<bool, ClientError> {
    match code {
        ErrorCode::GroupIdNotFound | ErrorCode::TransactionalIdNotFound => Ok(false),
        code => check_code(id, code).map(|()| true),
    }
}

fn parse_offsets(group: OffsetFetchResponseGroup) -> Result<BTreeMap<TopicPartition, Offset>, ClientError> {
    check_code(&group.group_id, group.error_code)?;
    let mut offsets = BTreeMap::new();
    for topic in group.topics {
        for partition in topic.partitions.into_iter().filter(|partition| partition.committed_offset >= 0) {
            let index = PartitionIndex(partition.partition_index);
            offsets.insert(TopicPartition::new(&topic.name, index), Offset(partition.committed_offset));
        }
    }
    Ok(offsets)
}
