//! Membership of a consumer group, with the classic protocol and the `range` assignor.
//!
//! These are the defaults of Java's consumer and of librdkafka, so the member can share a group with them. It can also
//! join a KIP-848 group. A KIP-848 member would be shorter, but it would convert a classic group by joining it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use tokio::time::{Instant, sleep};

use super::limits::MAX_DECODED_GROUP_BYTES;
use super::{BrokerConnection, ClientError, Coordinator, KafkaCluster, backoff};
use crate::base::ids::{Offset, PartitionIndex};
use crate::kafka_wire::consumer_protocol::{ConsumerAssignment, ConsumerSubscription, PROTOCOL_TYPE};
use crate::kafka_wire::messages::heartbeat::HeartbeatRequest;
use crate::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponseMember};
use crate::kafka_wire::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use crate::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use crate::kafka_wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use crate::kafka_wire::{ErrorCode, Request, Text};

const ASSIGNOR: Text = Text::from_static("range");

/// The defaults of `session.timeout.ms` and `max.poll.interval.ms` in Java's consumer.
const SESSION_TIMEOUT_MS: i32 = 45_000;
const REBALANCE_TIMEOUT_MS: i32 = 300_000;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of JoinGroup and SyncGroup, which wait for the other members.
const JOIN_TIMEOUT: Duration = Duration::from_millis(REBALANCE_TIMEOUT_MS as u64 + 5_000);
/// How long to retry a request while the coordinator is moving or loading.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The last version of OffsetFetch and OffsetCommit that identifies topics by name. It is not below the latest version
/// of the other requests in this module.
const MAX_VERSION: i16 = 9;

/// An offset for each of some partitions of one topic.
pub(super) type PartitionOffsets = BTreeMap<PartitionIndex, Offset>;

/// A group member that subscribes to one topic.
pub(super) struct Membership {
    cluster: KafkaCluster,
    group: Text,
    topic: Text,
    member_id: Text,
    generation: i32,
    coordinator: Option<BrokerConnection>,
}

impl Membership {
    pub(super) fn new(cluster: &KafkaCluster, group: Text, topic: Text) -> Self {
        Self { cluster: cluster.clone(), group, topic, member_id: Text::default(), generation: -1, coordinator: None }
    }

    /// Joins the group, waits for the rebalance, and returns the assigned partitions.
    pub(super) async fn join(&mut self) -> Result<Vec<PartitionIndex>, ClientError> {
        loop {
            let result = self.try_join().await;
            if let Some(partitions) = self.unless_rebalancing(result)? {
                return Ok(partitions);
            }
            sleep(backoff(1)).await;
        }
    }

    async fn try_join(&mut self) -> Result<Vec<PartitionIndex>, ClientError> {
        let request = JoinGroupRequest {
            group_id: self.group.clone(),
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            member_id: self.member_id.clone(),
            protocol_type: Text::from_static(PROTOCOL_TYPE),
            protocols: vec![JoinGroupRequestProtocol {
                name: ASSIGNOR,
                metadata: encode_subscription(&self.topic),
                ..Default::default()
            }],
            ..Default::default()
        };
        let joined = self.call(&request, JOIN_TIMEOUT, |response| response.error_code).await?;
        if matches!(joined.error_code, ErrorCode::None | ErrorCode::MemberIdRequired) {
            self.member_id = joined.member_id.detached();
        }
        self.check(joined.error_code)?;
        self.generation = joined.generation_id;
        let request = SyncGroupRequest {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            protocol_type: Some(Text::from_static(PROTOCOL_TYPE)),
            protocol_name: Some(ASSIGNOR),
            assignments: self.assign(joined.members).await?,
            ..Default::default()
        };
        let synced = self.call(&request, JOIN_TIMEOUT, |response| response.error_code).await?;
        self.check(synced.error_code)?;
        let assignment = ConsumerAssignment::decode_within(synced.assignment, &mut { MAX_DECODED_GROUP_BYTES });
        let assignment = assignment.map_err(|error| malformed(&error))?;
        let own = assignment.partitions.into_iter().filter(|(topic, _)| *topic == self.topic);
        Ok(own.flat_map(|(_, partitions)| partitions).map(PartitionIndex).collect())
    }

    /// Computes the assignments of all members. Only the group's leader receives a list of members.
    async fn assign(
        &self,
        members: Vec<JoinGroupResponseMember>,
    ) -> Result<Vec<SyncGroupRequestAssignment>, ClientError> {
        let subscribers = group_by_topic(members)?;
        self.cluster.refresh(&subscribers.keys().cloned().collect::<Vec<_>>()).await?;
        let mut assignments: BTreeMap<Text, ConsumerAssignment> = BTreeMap::new();
        for (topic, mut members) in subscribers {
            members.sort();
            let count = self.cluster.topic(&topic).map_or(0, |topic| topic.partitions.len());
            for (position, member) in members.iter().enumerate() {
                let partitions = assign_range(count, members.len(), position);
                assignments.entry(member.clone()).or_default().partitions.push((topic.clone(), partitions));
            }
        }
        let encode = |(member_id, assignment): (Text, ConsumerAssignment)| SyncGroupRequestAssignment {
            member_id,
            assignment: assignment.encode(0),
            ..Default::default()
        };
        Ok(assignments.into_iter().map(encode).collect())
    }

    /// Sends a heartbeat. Returns `false` if the member must join again.
    pub(super) async fn heartbeat(&mut self) -> Result<bool, ClientError> {
        let request = HeartbeatRequest {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            ..Default::default()
        };
        let response = self.call(&request, REQUEST_TIMEOUT, |response| response.error_code).await?;
        Ok(self.unless_rebalancing(self.check(response.error_code))?.is_some())
    }

    /// Fetches the group's committed offsets for the topic.
    pub(super) async fn committed(&mut self) -> Result<PartitionOffsets, ClientError> {
        let group = OffsetFetchRequestGroup { group_id: self.group.clone(), topics: None, ..Default::default() };
        let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };
        let response = self.call(&request, REQUEST_TIMEOUT, |it| first_error(it.groups.iter().map(|it| it.error_code)));
        let group = response.await?.groups.pop().ok_or(ClientError::NoResponse)?;
        self.check(group.error_code)?;
        let topics = group.topics.into_iter().filter(|topic| topic.name == self.topic);
        let partitions = topics.flat_map(|topic| topic.partitions).filter(|it| it.committed_offset >= 0);
        Ok(partitions.map(|it| (PartitionIndex(it.partition_index), Offset(it.committed_offset))).collect())
    }

    /// Commits offsets. Returns `false` if the coordinator rejected them because the member must join again.
    pub(super) async fn commit(&mut self, offsets: &PartitionOffsets) -> Result<bool, ClientError> {
        let partition = |(index, offset): (&PartitionIndex, &Offset)| OffsetCommitRequestPartition {
            partition_index: index.0,
            committed_offset: offset.0,
            ..Default::default()
        };
        let partitions = offsets.iter().map(partition).collect();
        let request = OffsetCommitRequest {
            group_id: self.group.clone(),
            generation_id_or_member_epoch: self.generation,
            member_id: self.member_id.clone(),
            topics: vec![OffsetCommitRequestTopic { name: self.topic.clone(), partitions, ..Default::default() }],
            ..Default::default()
        };
        let error_code = |response: &<OffsetCommitRequest as Request>::Response| {
            first_error(response.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code))
        };
        let response = self.call(&request, REQUEST_TIMEOUT, error_code).await?;
        Ok(self.unless_rebalancing(self.check(error_code(&response)))?.is_some())
    }

    /// Leaves the group. If that fails, the coordinator removes the member when its session expires.
    pub(super) async fn leave(self) {
        if self.member_id.is_empty() {
            return;
        }
        let member = MemberIdentity { member_id: self.member_id, ..Default::default() };
        let request = LeaveGroupRequest { group_id: self.group.clone(), members: vec![member], ..Default::default() };
        // The request needs a new connection, because an abandoned JoinGroup may still block the old one.
        let leave = async |coordinator: &Coordinator| coordinator.0.call(&request, REQUEST_TIMEOUT).await;
        let _ = self.cluster.with_coordinator(&self.group, Duration::ZERO, leave).await;
    }

    /// Sends a request to the coordinator, and retries it while the connection or `error_code` has a retriable error.
    async fn call<R: Request>(
        &mut self,
        request: &R,
        timeout: Duration,
        error_code: impl Fn(&R::Response) -> ErrorCode,
    ) -> Result<R::Response, ClientError> {
        let mut failures = 0;
        let mut deadline = None;
        loop {
            let connect = async |coordinator: &Coordinator| Ok(coordinator.0.clone());
            let connection = match self.coordinator.take().filter(BrokerConnection::is_open) {
                Some(connection) => connection,
                None => self.cluster.with_coordinator(&self.group, RETRY_TIMEOUT, connect).await?,
            };
            let send = async { connection.send_up_to(MAX_VERSION, request, Instant::now() + timeout)?.recv().await };
            let error = match send.await {
                Ok(response) if error_code(&response).is_retriable() => {
                    ClientError::rejected(&self.group, error_code(&response), None)
                }
                Err(error) if error.is_retriable() => error,
                result => {
                    self.coordinator = Some(connection);
                    return result;
                }
            };
            if Instant::now() >= *deadline.get_or_insert(Instant::now() + RETRY_TIMEOUT) {
                return Err(ClientError::Expired { last: Box::new(error) });
            }
            failures += 1;
            sleep(backoff(failures)).await;
        }
    }

    fn check(&self, code: ErrorCode) -> Result<(), ClientError> {
        super::coordinator::check_code(&self.group, code)
    }

    /// Returns `None` for the errors after which the member must join again.
    fn unless_rebalancing<T>(&mut self, result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
        match result.as_ref().err().and_then(ClientError::code) {
            Some(ErrorCode::UnknownMemberId) => self.member_id = Text::default(),
            Some(ErrorCode::MemberIdRequired | ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration) => {}
            _ => return result.map(Some),
        }
        Ok(None)
    }
}

fn first_error(mut codes: impl Iterator<Item = ErrorCode>) -> ErrorCode {
    codes.find(|code| code.is_error()).unwrap_or(ErrorCode::None)
}

fn malformed(error: &impl ToString) -> ClientError {
    ClientError::Malformed { address: "a member of the group".to_owned(), cause: error.to_string() }
}

/// Encodes version 0 of a subscription: the version, the list of topics, and null user data.
fn encode_subscription(topic: &Text) -> Bytes {
    let mut bytes = Vec::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    bytes.put_i16(topic.len() as i16); // topic names are at most 249 bytes long
    bytes.put_slice(topic.as_bytes());
    bytes.put_i32(-1);
    bytes.into()
}

/// Returns the consecutive partitions of the member at `position`. The first members get one more if needed.
fn assign_range(partitions: usize, members: usize, position: usize) -> Vec<i32> {
    let start = |position: usize| (partitions / members * position + position.min(partitions % members)) as i32;
    (start(position)..start(position + 1)).collect()
}

/// Returns the ids of the members that subscribe to each topic. Fails if the subscriptions are malformed or too large.
fn group_by_topic(members: Vec<JoinGroupResponseMember>) -> Result<BTreeMap<Text, Vec<Text>>, ClientError> {
    let mut subscribers = BTreeMap::<Text, Vec<Text>>::new();
    let mut budget_bytes = MAX_DECODED_GROUP_BYTES;
    for member in members {
        let subscription = ConsumerSubscription::decode_within(member.metadata, &mut budget_bytes);
        for topic in subscription.map_err(|error| malformed(&error))?.topics {
            subscribers.entry(topic).or_default().push(member.member_id.clone());
        }
    }
    Ok(subscribers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subscriptions_of_a_group_share_one_budget() {
        let count: u32 = 150_000;
        let metadata = [&[0, 0][..], &count.to_be_bytes(), &vec![0; 2 * count as usize], &[0xff; 4]].concat();
        let member = JoinGroupResponseMember { metadata: metadata.into(), ..Default::default() };
        assert!(group_by_topic(vec![member.clone()]).is_ok(), "one such subscription should fit");
        assert!(group_by_topic(vec![member.clone(), member]).is_err(), "two should not fit");
    }

    #[test]
    fn ranges_cover_every_partition_once() {
        assert_eq!([0, 1, 2].map(|position| assign_range(5, 3, position)), [vec![0, 1], vec![2, 3], vec![4]]);
        assert_eq!([0, 1].map(|position| assign_range(1, 2, position)), [vec![0], vec![]]);
    }
}
