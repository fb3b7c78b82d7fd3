//! A group member that uses the KIP-848 consumer protocol. The coordinator assigns the partitions, and heartbeats carry
//! all membership and assignment changes.

use std::collections::BTreeSet;

use dohle::base::ids::PartitionIndex;
use dohle::client::{BrokerConnection, ClientError};
use dohle::kafka_wire::Text;
use dohle::kafka_wire::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use tokio::time::Instant;

use super::TOPIC;
use super::groups::Positions;
use super::members::{GROUP, GroupSession, Member, REBALANCE_MS, REQUEST_TIMEOUT, check_code};

/// The member epochs that a heartbeat carries to join or leave the group.
pub(super) const JOIN_EPOCH: i32 = 0;
pub(super) const LEAVE_EPOCH: i32 = -1;

/// The optional fields to include in a heartbeat request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HeartbeatFields {
    Minimal,
    /// Includes the partitions that the member owns.
    Owned,
    /// Includes the member's partitions, its subscription and its rebalance timeout.
    All,
}

impl Member<'_> {
    /// Joins the group with a new member id. Partitions are assigned in later heartbeats.
    pub async fn join_kip848(&mut self, coordinator: BrokerConnection) -> Result<GroupSession, ClientError> {
        self.id = self.new_id();
        let mut session = GroupSession::new(coordinator, JOIN_EPOCH, Positions::new());
        self.heartbeat_kip848(&mut session).await?;
        Ok(session)
    }

    /// Sends a heartbeat and returns whether the assignment changed. If the response is lost, retries once with all
    /// fields set, as Kafka's clients do.
    pub async fn heartbeat_kip848(&self, session: &mut GroupSession) -> Result<bool, ClientError> {
        let before = owned(session);
        let mut sent = Instant::now();
        let result = match self
            .send_heartbeat(
                session,
                if session.generation == JOIN_EPOCH { HeartbeatFields::All } else { HeartbeatFields::Minimal },
            )
            .await
        {
            Err(error) if error.code().is_none() => {
                self.log(format_args!("got no heartbeat response, retrying: {error}"));
                session.coordinator = self.find_coordinator().await?;
                sent = Instant::now();
                self.send_heartbeat(session, HeartbeatFields::All).await?
            }
            result => result?,
        };
        self.record_assignment(session, &owned(session), sent);
        let mut assigned = result;
        while let Some(partitions) = assigned.filter(|partitions| *partitions != owned(session)) {
            self.log(format_args!("is member {} in epoch {} and owns {partitions:?}", self.id, session.generation));
            self.reconcile(session, &partitions, sent).await?;
            sent = Instant::now();
            assigned = self.send_heartbeat(session, HeartbeatFields::Owned).await?;
        }
        Ok(before != owned(session))
    }

    /// Drops the revoked partitions and fetches the committed offsets of the newly assigned ones.
    async fn reconcile(
        &self,
        session: &mut GroupSession,
        assigned: &BTreeSet<PartitionIndex>,
        sent: Instant,
    ) -> Result<(), ClientError> {
        session.positions.retain(|index, _| assigned.contains(index));
        self.record_assignment(session, assigned, sent);
        let new: Vec<_> = assigned.iter().filter(|index| !session.positions.contains_key(index)).copied().collect();
        if !new.is_empty() {
            session.positions.extend(self.fetch_offsets(&session.coordinator, &new).await?);
        }
        Ok(())
    }

    /// Records which partitions this member owns, and checks that no other member owns them. `sent` is the send time of
    /// the last heartbeat, from which the session timeout is counted.
    pub fn record_assignment(&self, session: &GroupSession, owned: &BTreeSet<PartitionIndex>, sent: Instant) {
        let owned: Vec<_> = owned.iter().copied().collect();
        let result =
            self.cluster.group().on_assigned(self.slot, &self.id, session.generation, &owned, self.renew_session(sent));
        self.cluster.check(result);
    }

    /// Sends one heartbeat and returns the new assignment, if the response contains one.
    async fn send_heartbeat(
        &self,
        session: &mut GroupSession,
        fields: HeartbeatFields,
    ) -> Result<Option<BTreeSet<PartitionIndex>>, ClientError> {
        let (is_full, with_owned) = (fields == HeartbeatFields::All, fields != HeartbeatFields::Minimal);
        let request = ConsumerGroupHeartbeatRequest {
            group_id: GROUP,
            member_id: self.id.clone(),
            member_epoch: session.generation,
            rebalance_timeout_ms: if is_full { REBALANCE_MS } else { -1 },
            subscribed_topic_names: is_full.then(|| vec![Text::from_static(TOPIC)]),
            topic_partitions: with_owned.then(|| self.topic_partitions(&owned(session))),
            ..Default::default()
        };
        let response = session.coordinator.call(&request, REQUEST_TIMEOUT).await?;
        check_code("ConsumerGroupHeartbeat", response.error_code)?;
        session.generation = response.member_epoch;
        Ok(response.assignment.map(assigned_partitions))
    }

    pub async fn leave_kip848(&self) -> Result<(), ClientError> {
        let (member_id, member_epoch) = (self.id.clone(), LEAVE_EPOCH);
        let request = ConsumerGroupHeartbeatRequest { group_id: GROUP, member_id, member_epoch, ..Default::default() };
        let response = self.find_coordinator().await?.call(&request, REQUEST_TIMEOUT).await?;
        check_code("ConsumerGroupHeartbeat", response.error_code)
    }

    fn topic_partitions(&self, owned: &BTreeSet<PartitionIndex>) -> Vec<TopicPartitions> {
        let partitions: Vec<i32> = owned.iter().map(|index| index.0).collect();
        let topic = TopicPartitions { topic_id: self.topic_id(), partitions, ..Default::default() };
        if owned.is_empty() { Vec::new() } else { vec![topic] }
    }
}

fn owned(session: &GroupSession) -> BTreeSet<PartitionIndex> {
    session.positions.keys().copied().collect()
}

fn assigned_partitions(assignment: Assignment) -> BTreeSet<PartitionIndex> {
    assignment.topic_partitions.into_iter().flat_map(|topic| topic.partitions).map(PartitionIndex).collect()
}
