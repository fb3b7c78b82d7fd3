//! A group member that uses the classic protocol. The group leader assigns the partitions, and every membership change
//! starts a new generation that all members must join.

use std::collections::BTreeMap;

use bytes::Bytes;
use dohle::base::ids::PartitionIndex;
use dohle::client::{BrokerConnection, ClientError};
use dohle::kafka_wire::consumer_protocol::{ConsumerAssignment, PROTOCOL_TYPE};
use dohle::kafka_wire::messages::heartbeat::HeartbeatRequest;
use dohle::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use dohle::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use dohle::kafka_wire::{ErrorCode, Text};
use tokio::time::Instant;

use super::members::{
    GROUP, GroupSession, Member, REBALANCE_MS, REQUEST_TIMEOUT, SESSION_MS, SLOW_REQUEST_TIMEOUT, check_code,
};
use super::{PARTITIONS, TOPIC};

const CONSUMER: Text = Text::from_static(PROTOCOL_TYPE);
const ROUND_ROBIN: Text = Text::from_static("roundrobin");
/// The encoded consumer subscription: version 0, one topic, no user data.
const SUBSCRIPTION: Bytes = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff");

impl Member<'_> {
    /// Joins the next generation, then fetches the committed offsets of the assigned partitions.
    pub async fn join_classic(&mut self, coordinator: BrokerConnection) -> Result<GroupSession, ClientError> {
        let joined = self.join(&coordinator).await?;
        let assigned = self.sync(&coordinator, &joined).await?;
        let positions = self.fetch_offsets(&coordinator, &assigned).await?;
        Ok(GroupSession::new(coordinator, joined.generation_id, positions))
    }

    /// Sends JoinGroup and waits for the next generation. Retries if the response only assigns a member id (KIP-394).
    async fn join(&mut self, coordinator: &BrokerConnection) -> Result<JoinGroupResponse, ClientError> {
        loop {
            let protocol = JoinGroupRequestProtocol { name: ROUND_ROBIN, metadata: SUBSCRIPTION, ..Default::default() };
            let request = JoinGroupRequest {
                group_id: GROUP,
                session_timeout_ms: SESSION_MS,
                rebalance_timeout_ms: REBALANCE_MS,
                member_id: self.id.clone(),
                protocol_type: CONSUMER,
                protocols: vec![protocol],
                ..Default::default()
            };
            let response = coordinator.call(&request, SLOW_REQUEST_TIMEOUT).await?;
            if response.error_code != ErrorCode::MemberIdRequired {
                check_code("JoinGroup", response.error_code)?;
                return Ok(response);
            }
            self.id = response.member_id;
        }
    }

    async fn sync(
        &self,
        coordinator: &BrokerConnection,
        joined: &JoinGroupResponse,
    ) -> Result<Vec<PartitionIndex>, ClientError> {
        let generation = joined.generation_id;
        let request = SyncGroupRequest {
            group_id: GROUP,
            generation_id: generation,
            member_id: self.id.clone(),
            protocol_type: Some(CONSUMER),
            protocol_name: Some(ROUND_ROBIN),
            assignments: if joined.leader == self.id { assign(joined) } else { Vec::new() },
            ..Default::default()
        };
        let sent = Instant::now();
        let response = coordinator.call(&request, SLOW_REQUEST_TIMEOUT).await?;
        check_code("SyncGroup", response.error_code)?;
        let assigned = decode_assignment(response.assignment);
        self.log(format_args!("joined generation {generation} as {} and owns {assigned:?}", self.id));
        self.cluster.check(self.cluster.group().on_assigned(
            self.slot,
            &self.id,
            generation,
            &assigned,
            self.renew_session(sent),
        ));
        Ok(assigned)
    }

    pub async fn heartbeat_classic(&self, session: &GroupSession) -> Result<(), ClientError> {
        let (generation_id, member_id) = (session.generation, self.id.clone());
        let request = HeartbeatRequest { group_id: GROUP, generation_id, member_id, ..Default::default() };
        let sent = Instant::now();
        check_code("Heartbeat", session.coordinator.call(&request, REQUEST_TIMEOUT).await?.error_code)?;
        self.cluster.group().on_heartbeat(self.slot, self.renew_session(sent));
        Ok(())
    }
}

/// Assigns the partitions to the members round-robin. Only the group leader calls this.
fn assign(joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
    let mut assigned: BTreeMap<&Text, Vec<i32>> = BTreeMap::new();
    for (index, member) in (0..PARTITIONS).zip(joined.members.iter().cycle()) {
        assigned.entry(&member.member_id).or_default().push(index);
    }
    let assignment = |(member, partitions): (&Text, Vec<i32>)| {
        let partitions = vec![(Text::from_static(TOPIC), partitions)];
        let assignment = ConsumerAssignment { partitions, ..Default::default() }.encode(0);
        SyncGroupRequestAssignment { member_id: member.clone(), assignment, ..Default::default() }
    };
    assigned.into_iter().map(assignment).collect()
}

fn decode_assignment(assignment: Bytes) -> Vec<PartitionIndex> {
    let assignment = ConsumerAssignment::decode(assignment).expect("the group leader encoded a valid assignment");
    assignment.partitions.into_iter().flat_map(|(_, partitions)| partitions).map(PartitionIndex).collect()
}
