//! Simulated consumer group members, which find the coordinator, join, consume and commit.
//!
//! Members join and leave at random, with or without notifying the coordinator. Depending on the seed, they use the
//! classic protocol (`classic_member`), the KIP-848 protocol (`consumer_member`), or a mix of both. They can also be
//! the threads of a Kafka Streams application (`streams_member`).
//!
//! In the transactional workload, members also process the records and commit their offsets in the same transaction as
//! the results (KIP-447). A partition's next owner must then wait until the previous owner's transaction has ended.

use std::cell::Cell;
use std::time::Duration;

use dohle::base::ids::{NodeId, Offset, PartitionIndex, Uuid};
use dohle::broker::CONSUMER_OFFSETS;
use dohle::client::{BrokerConnection, ClientError, Consumer, FetchedRecords, KafkaCluster as Client, TopicPartition};
use dohle::kafka_wire::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use dohle::kafka_wire::{ErrorCode, Text};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until};

use super::groups::{Positions, SESSION_TIMEOUT};
use super::tasks::Tasks;
use super::transactions::{GROUP_KEY_TYPE, GroupIdentity, InputRange, TxnWriter, find_coordinator};
use super::{Cluster, GroupProtocol, Phase, TOPIC};
use crate::world::rng::SharedRng;

pub(super) const GROUP: Text = Text::from_static("group");

/// The maximum number of consumer group members that run at the same time.
const SLOTS: usize = 3;
/// The same for a streams group, in which three processes have two members each.
const STREAMS_SLOTS: usize = 6;
/// The session timeout. KIP-848 members do not send a timeout, so the nodes are also configured with this value.
pub(super) const SESSION_MS: i32 = 2_000;
pub(super) const REBALANCE_MS: i32 = 3_000;
/// The transaction timeouts that members choose from.
const TXN_TIMEOUTS_MS: [i32; 2] = [1_000, 3_000];
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);
/// The timeouts for requests that the coordinator handles immediately, and for those that wait for a rebalance.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const SLOW_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs several group members concurrently until the group has consumed every record.
pub async fn run_group(cluster: &Cluster, client: &Client, rng: &SharedRng) {
    let count = if cluster.workload.has_streams { STREAMS_SLOTS } else { SLOTS };
    let slots = (0..count).map(|slot| run_slot(cluster, client, slot, rng.fork()));
    slots.collect::<FuturesUnordered<_>>().collect::<Vec<()>>().await;
}

/// Runs a consumer group member and starts a new one whenever it exits. `slot` numbers the concurrent calls of this
/// function. All but number 0 may stop early at random, which shrinks the group.
async fn run_slot(cluster: &Cluster, client: &Client, slot: usize, rng: SharedRng) {
    while cluster.phase() <= Phase::Draining {
        cluster.group().on_unassigned(slot);
        sleep(Duration::from_millis(rng.between(0, 2_000))).await;
        let exit_at = Instant::now() + Duration::from_millis(rng.between(500, 12_000));
        let protocol = match cluster.plan.group_protocol {
            GroupProtocol::Classic => MemberProtocol::Classic,
            GroupProtocol::Mixed if rng.chance(50) => MemberProtocol::Classic,
            GroupProtocol::Consumer | GroupProtocol::Mixed => MemberProtocol::Consumer,
            GroupProtocol::Streams => MemberProtocol::Streams,
        };
        let mut member = Member {
            cluster,
            client,
            rng: &rng,
            slot,
            exit_at,
            protocol,
            id: Text::default(),
            knows_task_epochs: false,
            writer: None,
            coordinator: Cell::new(None),
            renewed_at: Cell::new(Instant::now()),
        };
        member.run().await;
        cluster.group().on_unassigned(slot);
        if member.exits_silently() {
            return cluster.group().on_slot_closed(slot);
        }
        if cluster.phase() <= Phase::Draining && rng.chance(50) {
            drop(member.leave().await); // if this fails, the session times out instead
        }
        if slot > 0 && rng.chance(20) {
            return cluster.group().on_slot_closed(slot);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MemberProtocol {
    Classic,
    Consumer,
    Streams,
}

pub(super) struct Member<'a> {
    pub cluster: &'a Cluster,
    client: &'a Client,
    pub rng: &'a SharedRng,
    pub slot: usize,
    exit_at: Instant,
    protocol: MemberProtocol,
    /// The member id, which is empty until the member has joined.
    pub id: Text,
    /// Whether a streams member learns of each task in the epoch in which it is assigned. After a failed heartbeat or a
    /// rejoin with the same id, the coordinator may have assigned it earlier.
    pub knows_task_epochs: bool,
    /// The member's transactional producer. `None` if this simulation run does not test transactions.
    writer: Option<TxnWriter<'a>>,
    /// The node that the member has last connected to as its coordinator.
    coordinator: Cell<Option<NodeId>>,
    /// The send time of the last request that certainly renewed the session, or else the member's start.
    renewed_at: Cell<Instant>,
}

/// A member's state from the time it joins the group until it must rejoin.
pub(super) struct GroupSession {
    pub coordinator: BrokerConnection,
    /// The group generation (classic protocol) or the member epoch (other protocols).
    pub generation: i32,
    pub positions: Positions,
    /// The tasks of a streams member. Other members have none.
    pub tasks: Tasks,
}

impl GroupSession {
    pub fn new(coordinator: BrokerConnection, generation: i32, positions: Positions) -> Self {
        Self { coordinator, generation, positions, tasks: Tasks::default() }
    }
}

impl<'a> Member<'a> {
    async fn run(&mut self) {
        while !self.should_exit() {
            let Err(error) = self.join_and_consume().await else { return };
            self.log(format_args!("dropped out of the group: {error}"));
            self.cluster.group().on_unassigned(self.slot);
            let is_streams = self.protocol == MemberProtocol::Streams;
            match error.code() {
                // Kafka Streams keeps the member id of a fenced thread, and replaces a thread that has failed.
                Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) if is_streams => {}
                _ if is_streams => self.id = Text::default(),
                Some(ErrorCode::RebalanceInProgress) => continue,
                Some(ErrorCode::UnknownMemberId) => self.id = Text::default(),
                _ => {}
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns whether this member should now exit without leaving the group, to test the session timeout. One member
    /// does this at the end of the run, after the producers have stopped.
    fn exits_silently(&self) -> bool {
        self.slot == SLOTS - 1 && self.cluster.phase() == Phase::Draining
    }

    /// Returns whether the member should stop consuming. It stops at the end of the run, or at a random time while
    /// faults are being injected.
    fn should_exit(&self) -> bool {
        let phase = self.cluster.phase();
        phase > Phase::Draining || self.exits_silently() || phase <= Phase::Faults && self.exit_at <= Instant::now()
    }

    /// Joins the group and consumes until the member must rejoin or exit.
    async fn join_and_consume(&mut self) -> Result<(), ClientError> {
        if self.cluster.workload.has_transactions() {
            self.writer = Some(self.init_writer().await?);
        }
        let coordinator = self.find_coordinator().await?;
        let session = match self.protocol {
            MemberProtocol::Classic => self.join_classic(coordinator).await?,
            MemberProtocol::Consumer => self.join_kip848(coordinator).await?,
            MemberProtocol::Streams => Box::pin(self.join_streams(coordinator)).await?,
        };
        self.consume(session).await
    }

    /// Starts a transactional producer for this group member. At random, it uses either a transactional id shared with
    /// the members that it replaces, or a new one. The shared id aborts a transaction left open under it. With a new
    /// id, that transaction must time out.
    async fn init_writer(&self) -> Result<TxnWriter<'a>, ClientError> {
        let mut id = format!("seat-{}", self.slot);
        if self.rng.chance(50) {
            id = format!("{id}-{:x}", self.rng.next_u64());
        }
        TxnWriter::init(self.cluster, self.client, self.rng, id.as_str().into(), *self.rng.pick(&TXN_TIMEOUTS_MS)).await
    }

    pub async fn find_coordinator(&self) -> Result<BrokerConnection, ClientError> {
        let found = find_coordinator(self.client, GROUP_KEY_TYPE, &GROUP).await?;
        self.client.refresh(&[Text::from_static(TOPIC)]).await?;
        let connection = self.client.dial(found).await?;
        self.coordinator.set(Some(found));
        Ok(connection)
    }

    /// Returns the earliest end of the session, given that a request that was sent at `sent` has just succeeded.
    ///
    /// As in Kafka, a coordinator that has been replaced without knowing it still accepts heartbeats. They renew
    /// nothing, because its successor counts each session from its own start.
    pub fn renew_session(&self, sent: Instant) -> Instant {
        let newest = self.cluster.newest_image();
        let partition = newest.topics().named(CONSUMER_OFFSETS.name).and_then(|it| it.partition(PartitionIndex(0)));
        if partition.and_then(|partition| partition.state.leader) == self.coordinator.get() {
            self.renewed_at.set(sent);
        }
        self.renewed_at.get() + SESSION_TIMEOUT
    }

    /// Fetches the committed offsets of these partitions, retrying briefly while a transactional commit is pending.
    pub async fn fetch_offsets(
        &self,
        coordinator: &BrokerConnection,
        assigned: &[PartitionIndex],
    ) -> Result<Positions, ClientError> {
        let deadline = Instant::now() + SESSION_TIMEOUT / 2;
        loop {
            match self.fetch_offsets_once(coordinator, assigned).await {
                Err(error) if error.code() == Some(ErrorCode::UnstableOffsetCommit) && Instant::now() < deadline => {
                    sleep(Duration::from_millis(50)).await;
                }
                fetched => return fetched,
            }
        }
    }

    async fn fetch_offsets_once(
        &self,
        coordinator: &BrokerConnection,
        assigned: &[PartitionIndex],
    ) -> Result<Positions, ClientError> {
        let topic = OffsetFetchRequestTopics {
            name: Text::from_static(TOPIC),
            topic_id: self.topic_id(),
            partition_indexes: assigned.iter().map(|index| index.0).collect(),
            ..Default::default()
        };
        let group = OffsetFetchRequestGroup { group_id: GROUP, topics: Some(vec![topic]), ..Default::default() };
        let before = self.cluster.group().committed();
        let require_stable = self.writer.is_some();
        let request = OffsetFetchRequest { groups: vec![group], require_stable, ..Default::default() };
        let response = coordinator.call(&request, REQUEST_TIMEOUT).await?;
        let group = response.groups.first().ok_or(ClientError::NoResponse)?;
        check_code("OffsetFetch", group.error_code)?;
        let mut positions = Positions::new();
        for fetched in group.topics.iter().flat_map(|topic| &topic.partitions) {
            check_code("OffsetFetch", fetched.error_code)?;
            // An offset of -1 means that nothing is committed, so start from 0.
            let (index, offset) = (PartitionIndex(fetched.partition_index), Offset(fetched.committed_offset.max(0)));
            self.cluster.check(self.cluster.group().on_offset_fetched(&before, index, offset));
            positions.insert(index, offset);
        }
        self.log(format_args!("starts at offsets {positions:?}"));
        Ok(positions)
    }

    async fn consume(&mut self, mut session: GroupSession) -> Result<(), ClientError> {
        let mut consumer = self.consumer(&session);
        let mut committed = session.positions.clone();
        let mut heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        while !self.should_exit() {
            tokio::select! {
                biased;
                () = sleep_until(heartbeat_at) => {
                    self.maybe_pause().await;
                    heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
                    if committed != session.positions {
                        match self.writer.is_some() {
                            true => self.process(&session, &committed).await?,
                            false => self.commit_as_member(&session).await?,
                        }
                        self.log(format_args!("committed offsets {:?}", session.positions));
                        self.cluster.group().on_committed(&session.positions);
                        committed.clone_from(&session.positions);
                    }
                    if self.heartbeat(&mut session).await? {
                        consumer = self.consumer(&session);
                        committed.clone_from(&session.positions);
                    }
                }
                fetched = consumer.next(), if !session.positions.is_empty() => {
                    let report_error = |error: &_| self.cluster.report_violation(format!(
                        "the group failed to fetch: {error}"
                    ));
                    self.on_fetched(&mut session.positions, &fetched.inspect_err(report_error)?);
                }
            }
        }
        Ok(())
    }

    fn consumer(&self, session: &GroupSession) -> Consumer {
        Consumer::assign(self.client, session.positions.iter().map(|(index, offset)| (partition(*index), *offset)))
    }

    /// Sends a heartbeat and returns whether the assignment changed.
    async fn heartbeat(&mut self, session: &mut GroupSession) -> Result<bool, ClientError> {
        match self.protocol {
            MemberProtocol::Classic => self.heartbeat_classic(session).await.map(|()| false),
            MemberProtocol::Consumer => self.heartbeat_kip848(session).await,
            MemberProtocol::Streams => Box::pin(self.heartbeat_streams(session)).await,
        }
    }

    /// Occasionally sleeps, possibly past the session timeout, so that the member resumes with stale state.
    async fn maybe_pause(&self) {
        if self.cluster.phase() <= Phase::Faults && self.rng.chance(3) {
            self.log(format_args!("pauses"));
            sleep(Duration::from_millis(self.rng.between(500, 8_000))).await;
        }
    }

    fn on_fetched(&self, positions: &mut Positions, fetched: &FetchedRecords) {
        let index = fetched.partition.index;
        let Some(first) = fetched.records.first() else { return };
        self.cluster.check(self.cluster.group().on_delivered(index, (first.offset, fetched.next)));
        positions.insert(index, fetched.next);
    }

    /// Commits the offsets, and checks that a classic group rejects a commit from a stale generation.
    async fn commit_as_member(&mut self, session: &GroupSession) -> Result<(), ClientError> {
        let is_stale = self.cluster.group().generation() > Some(session.generation);
        self.commit(session).await?;
        if is_stale && self.cluster.plan.group_protocol == GroupProtocol::Classic {
            self.cluster.report_violation(format!(
                "member {} committed offsets in stale generation {}",
                self.id, session.generation
            ));
        }
        Ok(())
    }

    /// Sends OffsetCommit. If no response arrives, the member discards its member id, so that the request cannot arrive
    /// late and overwrite a newer commit.
    async fn commit(&mut self, session: &GroupSession) -> Result<(), ClientError> {
        let request = self.commit_request(session.generation, &session.positions);
        let response = session
            .coordinator
            .call(&request, SLOW_REQUEST_TIMEOUT)
            .await
            .inspect_err(|_| self.id = Text::default())?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|partition| check_code("OffsetCommit", partition.error_code))
    }

    pub fn commit_request(&self, generation: i32, positions: &Positions) -> OffsetCommitRequest {
        let position = |(index, offset): (&PartitionIndex, &Offset)| OffsetCommitRequestPartition {
            partition_index: index.0,
            committed_offset: offset.0,
            ..Default::default()
        };
        let topic = OffsetCommitRequestTopic {
            name: Text::from_static(TOPIC),
            topic_id: self.topic_id(),
            partitions: positions.iter().map(position).collect(),
            ..Default::default()
        };
        OffsetCommitRequest {
            group_id: GROUP,
            generation_id_or_member_epoch: generation,
            member_id: self.id.clone(),
            topics: vec![topic],
            ..Default::default()
        }
    }

    /// Writes an output record for each record consumed since the last offset commit, and commits the new offsets in
    /// the same transaction. Retries if the transaction is aborted.
    async fn process(&mut self, session: &GroupSession, committed: &Positions) -> Result<(), ClientError> {
        let span = |(input, next): (&PartitionIndex, &Offset)| {
            let from = committed.get(input).copied().filter(|from| from < next)?;
            Some(InputRange { input: *input, from, next: *next })
        };
        let spans: Vec<_> = session.positions.iter().filter_map(span).collect();
        let member = GroupIdentity { group: GROUP, member: self.id.clone(), generation: session.generation };
        let writer = self.writer.as_mut().expect("the member has a transactional writer");
        while !writer.process(&spans, &member).await? {}
        Ok(())
    }

    async fn leave(&self) -> Result<(), ClientError> {
        match self.protocol {
            MemberProtocol::Classic => self.leave_classic().await,
            MemberProtocol::Consumer => self.leave_kip848().await,
            MemberProtocol::Streams => self.leave_streams().await,
        }
    }

    async fn leave_classic(&self) -> Result<(), ClientError> {
        let member = MemberIdentity { member_id: self.id.clone(), ..Default::default() };
        let request = LeaveGroupRequest { group_id: GROUP, members: vec![member], ..Default::default() };
        check_code("LeaveGroup", self.find_coordinator().await?.call(&request, REQUEST_TIMEOUT).await?.error_code)
    }

    /// Returns a new member id, for the protocols in which the client chooses it.
    pub fn new_id(&self) -> Text {
        format!("seat-{}-{:x}", self.slot, self.rng.next_u64()).into()
    }

    pub fn topic_id(&self) -> Uuid {
        self.client.topic(TOPIC).map(|topic| topic.id.0).unwrap_or_default()
    }

    pub fn log(&self, event: std::fmt::Arguments<'_>) {
        self.cluster.trace.with_source("group").event(format_args!("slot {} {event}", self.slot));
    }
}

fn partition(index: PartitionIndex) -> TopicPartition {
    TopicPartition::new(&Text::from_static(TOPIC), index)
}

pub(super) fn check_code(operation: &str, code: ErrorCode) -> Result<(), ClientError> {
    let error = || ClientError::Rejected { resource: operation.to_owned(), code, message: code.message().to_owned() };
    if code.is_error() { Err(error()) } else { Ok(()) }
}
