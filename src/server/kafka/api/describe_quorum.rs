//! DescribeQuorum (55), versions 0-2. Returns the controller quorum's leader, members and their log end offsets.
//!
//! Any broker forwards the request to the active controller. Kafka presents its metadata log as the partition
//! `__cluster_metadata-0`, so Raft indexes are converted to end offsets (index + 1) and the term is the leader epoch. A
//! voter is caught up if it has all of the leader's entries; otherwise its last caught-up time is reported as unknown.
//! Observers are the non-voting controllers. Brokers are omitted because only their sessions track their progress.
//!
//! Errors:
//! - UNKNOWN_TOPIC_OR_PARTITION for any other partition.
//! - REQUEST_TIMED_OUT if no controller is active.

use std::rc::Rc;

use crate::base::clock::WallMillis;
use crate::base::ids::Uuid;
use crate::grpc::controller::{MemberState, QuorumState};
use crate::kafka_wire::messages::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, Listener, Node, PartitionResult, ReplicaState, TopicResult,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::limits::KAFKA_QUORUM_TIMEOUT;
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;

const TOPIC: &str = "__cluster_metadata";

/// The controller listener name in the response. This is the name that Kafka clusters usually use.
const LISTENER: &str = "CONTROLLER";

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Describe);

pub(crate) async fn handle(context: Rc<RequestContext>, request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    let result = describe(&context, &request).await;
    result.unwrap_or_else(|ApiError { code, message }| DescribeQuorumResponse {
        error_code: code,
        error_message: Some(message),
        ..Default::default()
    })
}

async fn describe(
    context: &RequestContext,
    request: &DescribeQuorumRequest,
) -> Result<DescribeQuorumResponse, ApiError> {
    let authorized = context.authorize_one(Resource::Cluster)?;
    if !is_metadata_partition(request) {
        return Ok(reject_partitions(request));
    }
    let broker = context.broker(&authorized);
    let state = broker.describe_quorum(KAFKA_QUORUM_TIMEOUT).await?;
    Ok(build_response(&state, broker.world().clock.now()))
}

fn is_metadata_partition(request: &DescribeQuorumRequest) -> bool {
    let [topic] = &request.topics[..] else { return false };
    let [partition] = &topic.partitions[..] else { return false };
    *topic.topic_name == *TOPIC && partition.partition_index == 0
}

/// Fails every requested partition. Kafka does this if a request lists a partition other than the metadata log.
fn reject_partitions(request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    let unknown = |partition_index| PartitionResult {
        partition_index,
        error_code: ErrorCode::UnknownTopicOrPartition,
        error_message: Some(ErrorCode::UnknownTopicOrPartition.message().into()),
        ..Default::default()
    };
    let topics = request.topics.iter().map(|topic| TopicResult {
        topic_name: topic.topic_name.clone(),
        partitions: topic.partitions.iter().map(|partition| unknown(partition.partition_index)).collect(),
        ..Default::default()
    });
    DescribeQuorumResponse { topics: topics.collect(), ..Default::default() }
}

fn build_response(state: &QuorumState, now: WallMillis) -> DescribeQuorumResponse {
    let leader = state.voters.iter().find(|voter| node_id(voter) == state.leader);
    let end = leader.and_then(|leader| leader.last_index);
    let partition = PartitionResult {
        leader_id: state.leader,
        leader_epoch: i32::try_from(state.term).unwrap_or(i32::MAX),
        high_watermark: offset_after(Some(state.committed)),
        current_voters: state.voters.iter().map(|voter| replica_state(voter, end, now)).collect(),
        observers: state.learners.iter().map(|learner| replica_state(learner, end, now)).collect(),
        ..Default::default()
    };
    let topic = TopicResult { topic_name: Text::from_static(TOPIC), partitions: vec![partition], ..Default::default() };
    let nodes = state.voters.iter().chain(&state.learners).map(to_node).collect();
    DescribeQuorumResponse { topics: vec![topic], nodes, ..Default::default() }
}

fn replica_state(voter: &MemberState, end: Option<u64>, now: WallMillis) -> ReplicaState {
    let directory = voter.member.as_ref().and_then(|member| <[u8; 16]>::try_from(&member.directory_id[..]).ok());
    let last_contact = voter.last_contact_ms_ago.map_or(-1, |ago| now.0.saturating_sub_unsigned(ago));
    ReplicaState {
        replica_id: node_id(voter),
        replica_directory_id: directory.map_or(Uuid::ZERO, Uuid),
        log_end_offset: offset_after(voter.last_index),
        last_fetch_timestamp: last_contact,
        last_caught_up_timestamp: if voter.last_index >= end { last_contact } else { -1 },
        ..Default::default()
    }
}

fn offset_after(index: Option<u64>) -> i64 {
    index.map_or(0, |index| i64::try_from(index).unwrap_or(i64::MAX).saturating_add(1))
}

fn to_node(voter: &MemberState) -> Node {
    let address = voter.member.as_ref().and_then(|member| member.address.rsplit_once(':'));
    let listener = address.map(|(host, port)| Listener {
        name: Text::from_static(LISTENER),
        host: host.trim_matches(['[', ']']).into(),
        port: port.parse().unwrap_or(0),
        ..Default::default()
    });
    Node { node_id: node_id(voter), listeners: listener.into_iter().collect(), ..Default::default() }
}

fn node_id(voter: &MemberState) -> i32 {
    voter.member.as_ref().map_or(-1, |member| member.node_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::controller::Member;

    #[test]
    fn lagging_voter_has_no_caught_up_timestamp() {
        let voter = |node_id: i32, last_index, last_contact_ms_ago| {
            let directory_id = vec![node_id as u8; 16].into();
            let member = Some(Member { node_id, directory_id, address: format!("[::1]:{node_id}") });
            MemberState { max_feature_level: None, member, last_index, last_contact_ms_ago }
        };
        let voters = vec![voter(1, Some(9), Some(0)), voter(2, Some(9), Some(5)), voter(3, Some(7), Some(5))];
        let state = QuorumState {
            leader: 1,
            term: 4,
            committed: 9,
            voters: [voters, vec![voter(4, None, None)]].concat(),
            learners: vec![voter(5, Some(9), Some(0))],
            ..Default::default()
        };
        let response = build_response(&state, WallMillis(1_000));
        let partition = &response.topics[0].partitions[0];
        assert_eq!((partition.leader_id, partition.leader_epoch, partition.high_watermark), (1, 4, 10));
        let summary = |voter: &ReplicaState| {
            (voter.replica_id, voter.log_end_offset, voter.last_fetch_timestamp, voter.last_caught_up_timestamp)
        };
        let voters: Vec<_> = partition.current_voters.iter().map(summary).collect();
        assert_eq!(voters, [(1, 10, 1_000, 1_000), (2, 10, 995, 995), (3, 8, 995, -1), (4, 0, -1, -1)]);
        assert_eq!(partition.observers.iter().map(summary).collect::<Vec<_>>(), [(5, 10, 1_000, 1_000)]);
        let listener = &response.nodes[2].listeners[0];
        assert_eq!((&*listener.host, listener.port), ("::1", 3));
    }
}
