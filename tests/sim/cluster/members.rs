//! Members of a consumer group: they find the coordinator, join, consume and commit. They come and go by seed, with and
//! without a word. By seed too, they speak the classic protocol (`classic_member`), that of KIP-848
//! (`consumer_member`), or some the one and some the other.
//!
//! Where the clients' workload is transactions, they also process what they consume, and commit their offsets with the
//! results (KIP-447): whoever gets a partition next has to wait until it is decided how far the one before has come.

use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex, Uuid};
use dohle::client::{ClientError, Cluster as Client, Connection, Consumer, Fetched, TopicPartition};
use dohle::wire::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use dohle::wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use dohle::wire::{ErrorCode, Text};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::client;
use super::groups::{Positions, SESSION};
use super::transactions::{OF_GROUPS, Seat, Span, Work, find_coordinator};
use super::{Cluster, GroupProtocol, Phase, TOPIC, Workload};
use crate::world::Machine;
use crate::world::dice::Dice;

pub(super) const GROUP: Text = Text::from_static("group");

/// How many take part at most.
const SEATS: usize = 3;
/// Nodes are configured to have the same for members that do not name theirs.
pub(super) const SESSION_MS: i32 = 2_000;
pub(super) const REBALANCE_MS: i32 = 3_000;
/// How long the transactions of members may take.
const TIMEOUTS_MS: [i32; 2] = [1_000, 3_000];
const HEARTBEAT: Duration = Duration::from_millis(300);
/// How long a coordinator may take that answers at once, and one that waits for others.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
pub(super) const REBALANCE_PATIENCE: Duration = Duration::from_secs(5);

/// Has members consume the topic until all is consumed.
pub async fn consume(cluster: Arc<Cluster>, machine: Machine, dice: Dice) -> turmoil::Result {
    let client = client(&machine, "group");
    while cluster.phase() < Phase::Storm {
        sleep(Duration::from_millis(50)).await;
    }
    take_seats(&cluster, &client, &dice).await;
    Ok(())
}

/// Has a group consume the topic until all is consumed.
pub async fn take_seats(cluster: &Cluster, client: &Client, dice: &Dice) {
    let seats = (0..SEATS).map(|seat| one_after_another(cluster, client, seat, dice.fork()));
    seats.collect::<FuturesUnordered<_>>().collect::<Vec<()>>().await;
}

/// Whoever goes is followed by another, but for the last one; the first seat is always taken again.
async fn one_after_another(cluster: &Cluster, client: &Client, seat: usize, dice: Dice) {
    while cluster.phase() <= Phase::Draining {
        cluster.group().on_outside(seat);
        sleep(Duration::from_millis(dice.between(0, 2_000))).await;
        let goes_at = Instant::now() + Duration::from_millis(dice.between(500, 12_000));
        let is_classic = match cluster.plan.group_protocol {
            GroupProtocol::Classic => true,
            GroupProtocol::Consumer => false,
            GroupProtocol::Mixed => dice.chance(50),
        };
        let id = Text::default();
        let mut member = Member { cluster, client, dice: &dice, seat, goes_at, is_classic, id, work: None };
        member.live().await;
        cluster.group().on_outside(seat);
        if member.vanishes() {
            return cluster.group().on_gone(seat);
        }
        if cluster.phase() <= Phase::Draining && dice.chance(50) {
            drop(member.leave().await); // if that fails too, its session ends by itself
        }
        if seat > 0 && dice.chance(20) {
            return cluster.group().on_gone(seat);
        }
    }
}

pub(super) struct Member<'a> {
    pub cluster: &'a Cluster,
    client: &'a Client,
    pub dice: &'a Dice,
    pub seat: usize,
    goes_at: Instant,
    is_classic: bool,
    /// As the coordinator calls it; empty until it has joined.
    pub id: Text,
    /// With what it processes, if it does.
    work: Option<Work<'a>>,
}

/// A member's part in the group.
pub(super) struct Part {
    pub coordinator: Connection,
    /// The generation of the group, or the member's epoch.
    pub generation: i32,
    pub positions: Positions,
}

impl<'a> Member<'a> {
    async fn live(&mut self) {
        while !self.is_over() {
            let Err(error) = self.take_part().await else { return };
            self.note(format_args!("is out of the group: {error}"));
            self.cluster.group().on_outside(self.seat);
            match error.code() {
                Some(ErrorCode::RebalanceInProgress) => continue,
                Some(ErrorCode::UnknownMemberId) => self.id = Text::default(),
                _ => {}
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// One goes without a word when no other comes any more: only the end of its session frees its partitions.
    fn vanishes(&self) -> bool {
        self.seat == SEATS - 1 && self.cluster.phase() == Phase::Draining
    }

    /// Nobody else goes once all is calm.
    fn is_over(&self) -> bool {
        let phase = self.cluster.phase();
        phase > Phase::Draining || self.vanishes() || phase <= Phase::Storm && self.goes_at <= Instant::now()
    }

    /// Takes part until it has to join again, or goes.
    async fn take_part(&mut self) -> Result<(), ClientError> {
        if self.cluster.workload == Workload::Transactions {
            self.work = Some(self.begin_work().await?);
        }
        let coordinator = self.find_coordinator().await?;
        let part = match self.is_classic {
            true => self.join_classic(coordinator).await?,
            false => self.join_consumers(coordinator).await?,
        };
        self.consume(part).await
    }

    /// What its last transaction has left open is aborted now if it takes the same id, and else when its time is over.
    async fn begin_work(&self) -> Result<Work<'a>, ClientError> {
        let mut id = format!("seat-{}", self.seat);
        if self.dice.chance(50) {
            id = format!("{id}-{:x}", self.dice.number());
        }
        Work::begin(self.cluster, self.client, self.dice, id.as_str().into(), *self.dice.pick(&TIMEOUTS_MS)).await
    }

    pub async fn find_coordinator(&self) -> Result<Connection, ClientError> {
        let found = find_coordinator(self.client, OF_GROUPS, &GROUP).await?;
        self.client.refresh(&[Text::from_static(TOPIC)]).await?;
        self.client.dial(found).await
    }

    /// Where the group is in these partitions. Waits a while for whoever had them and is about to commit.
    pub async fn fetch_offsets(
        &self,
        from: &Connection,
        assigned: &[PartitionIndex],
    ) -> Result<Positions, ClientError> {
        let deadline = Instant::now() + SESSION / 2;
        loop {
            match self.fetch_offsets_once(from, assigned).await {
                Err(error) if error.code() == Some(ErrorCode::UnstableOffsetCommit) && Instant::now() < deadline => {
                    sleep(Duration::from_millis(50)).await;
                }
                fetched => return fetched,
            }
        }
    }

    async fn fetch_offsets_once(
        &self,
        from: &Connection,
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
        let require_stable = self.work.is_some();
        let request = OffsetFetchRequest { groups: vec![group], require_stable, ..Default::default() };
        let answer = from.call(&request, PATIENCE).await?;
        let group = answer.groups.first().ok_or(ClientError::Unanswered)?;
        accepted("OffsetFetch", group.error_code)?;
        let mut positions = Positions::new();
        for shown in group.topics.iter().flat_map(|topic| &topic.partitions) {
            accepted("OffsetFetch", shown.error_code)?;
            // Where nothing is committed, which is said with -1, one begins at the start.
            let (index, offset) = (PartitionIndex(shown.partition_index), Offset(shown.committed_offset.max(0)));
            self.cluster.hold(self.cluster.group().on_shown(&before, index, offset));
            positions.insert(index, offset);
        }
        self.note(format_args!("begins at {positions:?}"));
        Ok(positions)
    }

    async fn consume(&mut self, mut part: Part) -> Result<(), ClientError> {
        let mut consumer = self.consumer(&part);
        let mut committed = part.positions.clone();
        let mut heartbeat_at = Instant::now() + HEARTBEAT;
        while !self.is_over() {
            tokio::select! {
                biased;
                () = sleep_until(heartbeat_at) => {
                    self.stand_still().await;
                    heartbeat_at = Instant::now() + HEARTBEAT;
                    if committed != part.positions {
                        match self.work.is_some() {
                            true => self.process(&part, &committed).await?,
                            false => self.commit_as_member(&part).await?,
                        }
                        self.note(format_args!("has committed {:?}", part.positions));
                        self.cluster.group().on_committed(&part.positions);
                        committed.clone_from(&part.positions);
                    }
                    if self.heartbeat(&mut part).await? {
                        consumer = self.consumer(&part);
                        committed.clone_from(&part.positions);
                    }
                }
                fetched = consumer.next(), if !part.positions.is_empty() => {
                    let cannot_read = |error: &_| self.cluster.violated(format!("the group cannot read on: {error}"));
                    self.on_fetched(&mut part.positions, &fetched.inspect_err(cannot_read)?);
                }
            }
        }
        Ok(())
    }

    fn consumer(&self, part: &Part) -> Consumer {
        Consumer::assign(self.client, part.positions.iter().map(|(index, offset)| (partition(*index), *offset)))
    }

    /// Whether it has other partitions now.
    async fn heartbeat(&self, part: &mut Part) -> Result<bool, ClientError> {
        match self.is_classic {
            true => self.heartbeat_classic(part).await.map(|()| false),
            false => self.heartbeat_consumers(part).await,
        }
    }

    /// Now and then it does nothing for longer than its session lasts, and then goes on as if nothing had happened.
    async fn stand_still(&self) {
        if self.cluster.phase() <= Phase::Storm && self.dice.chance(3) {
            self.note(format_args!("stands still"));
            sleep(Duration::from_millis(self.dice.between(500, 8_000))).await;
        }
    }

    fn on_fetched(&self, positions: &mut Positions, fetched: &Fetched) {
        let index = fetched.partition.index;
        let Some(first) = fetched.records.first() else { return };
        self.cluster.hold(self.cluster.group().on_delivered(index, (first.offset, fetched.next)));
        positions.insert(index, fetched.next);
    }

    /// In a classic group, nobody commits whose generation is known to be over.
    async fn commit_as_member(&mut self, part: &Part) -> Result<(), ClientError> {
        let is_over = self.cluster.group().generation() > Some(part.generation);
        self.commit(part).await?;
        if is_over && self.cluster.plan.group_protocol == GroupProtocol::Classic {
            self.cluster
                .violated(format!("{} has committed in generation {}, which was over", self.id, part.generation));
        }
        Ok(())
    }

    /// A request that was not answered may arrive later than the next one, as long as this is the same member.
    async fn commit(&mut self, part: &Part) -> Result<(), ClientError> {
        let position = |(index, offset): (&PartitionIndex, &Offset)| OffsetCommitRequestPartition {
            partition_index: index.0,
            committed_offset: offset.0,
            ..Default::default()
        };
        let topic = OffsetCommitRequestTopic {
            name: Text::from_static(TOPIC),
            topic_id: self.topic_id(),
            partitions: part.positions.iter().map(position).collect(),
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: GROUP,
            generation_id_or_member_epoch: part.generation,
            member_id: self.id.clone(),
            topics: vec![topic],
            ..Default::default()
        };
        let answer =
            part.coordinator.call(&request, REBALANCE_PATIENCE).await.inspect_err(|_| self.id = Text::default())?;
        let mut partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|partition| accepted("OffsetCommit", partition.error_code))
    }

    /// Processes what was delivered since the last commit, and commits that.
    async fn process(&mut self, part: &Part, committed: &Positions) -> Result<(), ClientError> {
        let span = |(input, next): (&PartitionIndex, &Offset)| {
            let from = committed.get(input).copied().filter(|from| from < next)?;
            Some(Span { input: *input, from, next: *next })
        };
        let spans: Vec<_> = part.positions.iter().filter_map(span).collect();
        let seat = Seat { group: GROUP, member: self.id.clone(), generation: part.generation };
        let work = self.work.as_mut().expect("only those who can process do");
        while !work.process(&spans, &seat).await? {}
        Ok(())
    }

    async fn leave(&self) -> Result<(), ClientError> {
        if !self.is_classic {
            return self.leave_consumers().await;
        }
        let member = MemberIdentity { member_id: self.id.clone(), ..Default::default() };
        let request = LeaveGroupRequest { group_id: GROUP, members: vec![member], ..Default::default() };
        accepted("LeaveGroup", self.find_coordinator().await?.call(&request, PATIENCE).await?.error_code)
    }

    pub fn topic_id(&self) -> Uuid {
        self.client.topic(TOPIC).map(|topic| topic.id.0).unwrap_or_default()
    }

    pub fn note(&self, what: std::fmt::Arguments<'_>) {
        self.cluster.trace.of("group").event(format_args!("seat {} {what}", self.seat));
    }
}

fn partition(index: PartitionIndex) -> TopicPartition {
    TopicPartition::new(&Text::from_static(TOPIC), index)
}

pub(super) fn accepted(what: &str, code: ErrorCode) -> Result<(), ClientError> {
    let refused = || ClientError::Refused { what: what.to_owned(), code, message: code.message().to_owned() };
    if code.is_error() { Err(refused()) } else { Ok(()) }
}
