//! One state of the search: the metadata and three replicas, with the steps that lead to the next states.

use std::sync::Arc;
use std::time::Duration;

use super::model::{Bounds, MIN_ISR, Outage, REPLICAS, Settings, Step, Violation};
use super::replica::{Log, Replica, Role};
use crate::base::clock::WallMillis;
use crate::base::ids::{
    ClusterId, ClusterIdentity, IncarnationId, LeaderEpoch, LogState, MetadataIndex, NodeId, Offset, PartitionIndex,
    RecoveryId, TopicId, Uuid,
};
use crate::base::ledger::Owner;
use crate::base::time::{Millis, to_millis};
use crate::controller::{
    AlterPartition, AlterPartitions, Command, CreateCluster, CreateTopics, Defaults, ElectLeaders, ElectionKind, Env,
    Fence, IsrMember, NewTopic, Register, Unfence, decide,
};
use crate::metadata::Image;
use crate::metadata::nodes::{LogReport, LogReports, Node, Registration};
use crate::metadata::partitions::{LeaderRecovery, Partition, PartitionState};
use crate::metadata::record::FeatureLevel;
use crate::replication_rules::effect::{FollowerEffect, FollowerId, LeaderEffect};
use crate::replication_rules::follower::{DataAction, DataHeader, FollowerEffects, Leadership, Watermarks};
use crate::replication_rules::isr::{BrokerStatus, IsrPolicy, IsrProposal, ProposalOutcome, ReplicaInfo};
use crate::replication_rules::leader::{Leader, LeaderAssignment, LeaderEffects};
use crate::replication_rules::{Durability, StreamId};

/// The id of the cluster. Its value does not affect the search.
const CLUSTER: ClusterId = ClusterId(Uuid([0x4d; 16]));
/// The only topic. Its name does not affect the search.
const TOPIC_NAME: &str = "orders";
/// The topic's only partition. Elections treat each partition separately, so one is enough.
const INDEX: PartitionIndex = PartitionIndex(0);

/// The time that a follower may lag. It is so long that only [`Step::Lag`] exceeds it.
const MAX_LAG: Duration = Duration::from_secs(1_000);
/// A time after which a leader has ended its backoff from a rejected proposal.
const BACKOFF: Duration = Duration::from_secs(1);
/// The controller's time between commands. No node then counts as recently registered, which the key could not express.
const COMMAND_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct Cluster {
    settings: Settings,
    /// The steps that are still allowed.
    pub remaining: Bounds,
    /// Most steps leave the metadata unchanged, so states share it.
    image: Arc<Image>,
    index: MetadataIndex,
    topic: TopicId,
    /// A copy of the partition's entry in `image`.
    pub partition: Partition,
    pub replicas: [Replica; REPLICAS],
    /// The ISR proposal that is on its way to the controller.
    pub proposal: Option<IsrProposal>,
    /// The records that have been below a leader's high watermark, except those that an election was allowed to lose.
    pub committed: Vec<LeaderEpoch>,
    now: Millis,
}

pub(super) fn node_at(position: usize) -> NodeId {
    NodeId(position as i32 + 1)
}

impl Cluster {
    /// Creates a cluster in which all replicas run, are in sync and have empty logs.
    pub fn new(settings: Settings, bounds: Bounds) -> Self {
        let nodes: Vec<NodeId> = (0..REPLICAS).map(node_at).collect();
        let mut cluster = Self {
            settings,
            remaining: bounds,
            image: Arc::default(),
            index: MetadataIndex(1),
            topic: TopicId::default(),
            partition: Partition { replicas: nodes.as_slice().into(), state: PartitionState::default() },
            replicas: std::array::from_fn(|_| Replica::new()),
            proposal: None,
            committed: Vec::new(),
            now: Millis(0),
        };
        let identity = ClusterIdentity { id: CLUSTER, ..Default::default() };
        let create = CreateCluster { cluster: identity, initial_voters: vec![], configs: vec![], security: None };
        cluster.run_controller(&Command::CreateCluster(create));
        for position in 0..REPLICAS {
            cluster.run_controller(&cluster.register_command(position));
            cluster.run_controller(&cluster.unfence_command(position));
            cluster.replicas[position].start(Outage::Clean, false, settings);
        }

        let mut configs = vec![("min.insync.replicas".to_owned(), MIN_ISR.to_string())];
        if settings.durability == Durability::Fsync {
            configs.push(("durability".to_owned(), "fsync".to_owned()));
        }
        let assignments = vec![(INDEX, nodes)];
        let topic = NewTopic { name: TOPIC_NAME.into(), partitions: -1, replication_factor: -1, assignments, configs };
        cluster.run_controller(&Command::CreateTopics(CreateTopics { topics: vec![topic] }));
        cluster.topic = cluster.image.topics().named(TOPIC_NAME).expect("the topic should have been created").id;
        cluster.publish_metadata();
        cluster
    }

    pub fn node(&self, position: usize) -> &Node {
        self.image.nodes().get(node_at(position)).expect("every node should be registered")
    }

    /// Returns whether the controller has a report from the replica for the current leader epoch.
    pub fn has_reported(&self, position: usize) -> bool {
        let report = self.node(position).log_reports.get(&(self.topic, INDEX));
        report.is_some_and(|report| report.leader_epoch == self.partition.state.leader_epoch)
    }

    /// Returns the leader and its position, if its broker is running.
    fn leader(&self) -> Option<(usize, &Leader)> {
        self.replicas.iter().enumerate().find_map(|(position, replica)| match &replica.role {
            Role::Leader(leader) => Some((position, leader)),
            _ => None,
        })
    }

    pub fn enabled_steps(&self) -> Vec<Step> {
        let state = &self.partition.state;
        let mut steps = Vec::new();
        if let Some((_, leader)) = self.leader() {
            let (log_end, _, follower_ends) = leader.progress();
            let is_in_isr = |node: NodeId| self.partition.is_in(node, state.isr);
            let caught_up = follower_ends.iter().filter(|(node, end)| *end == log_end && is_in_isr(*node));
            let has_lagging_member = caught_up.count() + 1 < state.isr.len();
            if self.remaining.lags > 0 && has_lagging_member && self.proposal.is_none() {
                steps.push(Step::Lag);
            }
            if self.remaining.appends > 0 {
                steps.push(Step::Append);
            }
        }
        if self.proposal.is_some() {
            steps.push(Step::ChangeIsr);
        }
        if state.isr.contains(0) && state.leader != Some(node_at(0)) {
            steps.push(Step::ElectPreferred);
        }
        for position in 0..REPLICAS {
            self.add_replica_steps(position, &mut steps);
        }
        steps
    }

    fn add_replica_steps(&self, position: usize, steps: &mut Vec<Step>) {
        let replica = &self.replicas[position];
        let log = &replica.log;
        if replica.is_running() {
            if matches!(replica.role, Role::Follower(_)) && self.leader().is_some() {
                steps.push(Step::Replicate(position));
            }
            if self.remaining.flushes > 0 && log.flushed < log.records.len() {
                steps.push(Step::Flush(position));
            }
            if self.remaining.stops > 0 {
                steps.push(Step::Stop(position));
            }
            return;
        }

        if !self.node(position).is_fenced() {
            steps.push(Step::Fence(position));
        }
        let mut outages = vec![Outage::Clean, Outage::Wipe];
        for kept in log.flushed..=log.records.len() {
            outages.extend([false, true].map(|has_evidence| Outage::Crash { kept, has_evidence }));
        }
        let allowed = outages.into_iter().filter(|outage| self.remaining.losses > 0 || !replica.loses_data_in(*outage));
        steps.extend(allowed.map(|outage| Step::Start(position, outage)));
    }

    /// Runs one step, lets the brokers report, and checks the properties.
    pub fn apply(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Append => self.append(),
            Step::Replicate(position) => self.replicate(position)?,
            Step::Flush(position) => self.flush(position)?,
            Step::Lag => {
                self.remaining.lags -= 1;
                self.advance_time(MAX_LAG + Duration::from_millis(1));
            }
            Step::ChangeIsr => self.change_isr()?,
            Step::ElectPreferred => {
                self.submit(&Command::ElectLeaders(ElectLeaders { kind: ElectionKind::Preferred, partitions: None }))?;
            }
            Step::Stop(position) => {
                self.remaining.stops -= 1;
                self.replicas[position].stop();
            }
            Step::Fence(position) => {
                self.submit(&Command::Fence(Fence { node: node_at(position), epoch: self.node(position).epoch }))?;
            }
            Step::Start(position, outage) => self.start(position, outage)?,
        }
        for position in 0..REPLICAS {
            self.report(position)?;
        }
        self.check_availability()
    }

    fn append(&mut self) {
        self.remaining.appends -= 1;
        self.drive_leader(|leader, log, now, effects| {
            log.records.push(leader.leader_epoch());
            leader.on_appended(log.end(), now, effects);
        });
    }

    fn flush(&mut self, position: usize) -> Result<(), Violation> {
        self.remaining.flushes -= 1;
        let replica = &mut self.replicas[position];
        replica.log.flushed = replica.log.records.len();
        let Role::Follower(follower) = &mut replica.role else {
            self.drive_leader(|leader, log, now, effects| leader.on_flushed(log.end(), now, effects));
            return Ok(());
        };
        let mut effects = Vec::new();
        follower.on_flushed(replica.log.end(), &mut effects);
        self.run_follower_effects(position, effects)
    }

    fn advance_time(&mut self, duration: Duration) {
        self.now = self.now + duration;
        self.drive_leader(|leader, _, now, effects| leader.tick(now, effects));
    }

    /// Opens a new stream each time, so that the phase of the previous one need not be part of the key.
    fn replicate(&mut self, position: usize) -> Result<(), Violation> {
        let stream = StreamId(position as u64);
        let from = FollowerId { id: node_at(position), broker_epoch: self.node(position).epoch };
        let Replica { role: Role::Follower(follower), log, .. } = &mut self.replicas[position] else { return Ok(()) };
        let Some(request) = follower.open(stream, &*log) else { return Ok(()) };
        let response =
            self.drive_leader(|leader, log, now, effects| leader.on_open(from, &request, &*log, now, effects));
        let response = response.expect("replication should need a running leader");

        let (leader_position, leader) = self.leader().expect("replication should need a running leader");
        let leader_epoch = leader.leader_epoch();
        let watermarks = Watermarks::new(leader.high_watermark(), Offset(0));
        let leader_log = self.replicas[leader_position].log.clone();

        let Replica { role: Role::Follower(follower), log, .. } = &mut self.replicas[position] else { return Ok(()) };
        let mut effects = Vec::new();
        follower.on_opened(stream, response, &*log, &mut effects);
        let header = DataHeader::new(stream, leader_epoch, log.end());
        if follower.on_data(&header, &mut effects) == DataAction::Append {
            log.catch_up_with(leader_log);
            follower.on_appended(log.end(), watermarks, &mut effects);
        }
        self.run_follower_effects(position, effects)
    }

    fn run_follower_effects(&mut self, position: usize, effects: FollowerEffects) -> Result<(), Violation> {
        for effect in effects {
            match effect {
                FollowerEffect::Ack(ack) => {
                    self.drive_leader(|leader, _, now, effects| leader.on_ack(node_at(position), &ack, now, effects));
                }
                FollowerEffect::Truncate { to } => {
                    let replica = &mut self.replicas[position];
                    replica.log.truncate(to.0 as usize);
                    if let Role::Follower(follower) = &mut replica.role {
                        follower.on_truncated(to, &mut Vec::new());
                    }
                }
                FollowerEffect::Fault(_) if self.is_loss_tolerable() => return Err(Violation::FollowerFaulted),
                _ => {}
            }
        }
        Ok(())
    }

    /// Passes an event to the leader and runs its effects. Returns `None` if no leader is running.
    fn drive_leader<T>(
        &mut self,
        event: impl FnOnce(&mut Leader, &mut Log, Millis, &mut LeaderEffects) -> T,
    ) -> Option<T> {
        let (position, _) = self.leader()?;
        let Replica { role: Role::Leader(leader), log, .. } = &mut self.replicas[position] else { return None };
        let mut effects = Vec::new();
        let result = event(leader, log, self.now, &mut effects);
        self.run_leader_effects(position, effects);
        Some(result)
    }

    fn run_leader_effects(&mut self, position: usize, effects: LeaderEffects) {
        for effect in effects {
            match effect {
                LeaderEffect::HighWatermark(offset) if offset.0 as usize > self.committed.len() => {
                    self.committed = self.replicas[position].log.records[..offset.0 as usize].to_vec();
                }
                LeaderEffect::ProposeIsr(proposal) => self.proposal = Some(proposal),
                _ => {}
            }
        }
    }

    fn change_isr(&mut self) -> Result<(), Violation> {
        let proposal = self.proposal.take().expect("an ISR change should need a proposal");
        let leader = self.partition.state.leader.expect("a proposal should end with its leader epoch");
        let position = self.partition.position(leader).expect("the leader should be a replica");
        let change = AlterPartition {
            topic: self.topic,
            partition: INDEX,
            leader_epoch: proposal.leader_epoch,
            partition_epoch: proposal.partition_epoch,
            isr: proposal.isr.iter().map(|(node, epoch)| IsrMember { node: *node, epoch: *epoch }).collect(),
            recovery: LeaderRecovery::Recovered,
            flushed: proposal.flushed,
        };
        let request = AlterPartitions { leader, epoch: self.node(position).epoch, partitions: vec![change] };
        self.submit(&Command::AlterPartitions(request))?;

        // The leader learns of an accepted change from the metadata.
        if self.partition.state.partition_epoch == proposal.partition_epoch {
            self.drive_leader(|leader, _, now, effects| {
                leader.on_proposal_outcome(&proposal, ProposalOutcome::Rejected, now, effects);
            });
            self.advance_time(BACKOFF);
        }
        Ok(())
    }

    fn start(&mut self, position: usize, outage: Outage) -> Result<(), Violation> {
        self.remaining.losses -= u8::from(self.replicas[position].loses_data_in(outage));
        // A broker registers before it opens its logs, so it never sees the ISR membership of its previous process.
        self.submit(&self.register_command(position))?;
        let is_listed_as_flushed = self.partition.state.flushed.contains(position);
        self.replicas[position].start(outage, is_listed_as_flushed, self.settings);
        self.report(position)?;
        self.submit(&self.unfence_command(position))
    }

    fn register_command(&self, position: usize) -> Command {
        let node = node_at(position);
        let registration = Registration {
            incarnation: IncarnationId(Uuid(u128::from(self.index.0).to_be_bytes())),
            max_feature_level: FeatureLevel::MAX,
            ..Registration::example(node.0 as u8)
        };
        let previous_epoch = self.image.nodes().get(node).map(|previous| previous.epoch);
        Command::Register(Register { cluster: CLUSTER, node, previous_epoch, registration })
    }

    fn unfence_command(&self, position: usize) -> Command {
        Command::Unfence(Unfence { node: node_at(position), epoch: self.node(position).epoch, applied: self.index })
    }

    /// Reports a running replica's log, if the partition has no leader and the controller lacks the report.
    fn report(&mut self, position: usize) -> Result<(), Violation> {
        let replica = &self.replicas[position];
        if self.partition.state.leader.is_some() || !replica.is_running() || self.has_reported(position) {
            return Ok(());
        }
        let end = replica.has_log.then(|| replica.log.end_with_epoch());
        let report = LogReport { leader_epoch: self.partition.state.leader_epoch, state: replica.state, end };
        let log_reports = Arc::new(LogReports::from([((self.topic, INDEX), report)]));
        self.submit(&Command::ReportLogs { node: node_at(position), epoch: self.node(position).epoch, log_reports })
    }

    /// Runs a command, passes the new metadata to the running brokers, and checks any election that it caused.
    fn submit(&mut self, command: &Command) -> Result<(), Violation> {
        let previous_epoch = self.partition.state.leader_epoch;
        self.run_controller(command);
        let state = self.image_partition().state;
        if let Some(leader) = state.leader.filter(|_| state.leader_epoch != previous_epoch) {
            self.check_election(leader, state.unclean_epoch == Some(state.leader_epoch))?;
        }
        self.publish_metadata();
        Ok(())
    }

    fn run_controller(&mut self, command: &Command) {
        self.index = MetadataIndex(self.index.0 + 1);
        let env = Env {
            index: self.index,
            now: WallMillis(self.index.0 as i64 * to_millis(COMMAND_INTERVAL) as i64),
            seed: 1,
            caller: Owner::CLUSTER,
            defaults: Defaults {
                partitions: 1,
                internal_partitions: [1; 4],
                replication_factor: 1,
                is_factor_capped: false,
                delete_grace_ms: 0,
                max_metadata_bytes: usize::MAX,
                max_tenant_partitions: u64::MAX,
            },
            recovery: RecoveryId::default(),
            controllers: &[],
            is_connected: &|node| self.replicas[node.id.0 as usize - 1].is_running(),
            check_config: &|_, _, _| Ok(()),
            check_combined: &|_, _| Ok(()),
            list_default: &|_, _| None,
        };
        let decision = decide(&self.image, command, &env);
        assert!(decision.reply.is_ok(), "{command:?} was rejected: {:?}", decision.reply);
        for record in &decision.records {
            Arc::make_mut(&mut self.image).apply(self.index, record);
        }
    }

    fn image_partition(&self) -> &Partition {
        let topic = self.image.topics().get(self.topic).expect("the topic should exist");
        topic.partition(INDEX).expect("the partition should exist")
    }

    fn publish_metadata(&mut self) {
        self.partition = self.image_partition().clone();
        // The controller would reject a proposal from an earlier partition epoch, and the leader has given it up.
        let partition_epoch = self.partition.state.partition_epoch;
        self.proposal = self.proposal.take().filter(|proposal| proposal.partition_epoch == partition_epoch);
        for position in 0..REPLICAS {
            if self.replicas[position].is_running() {
                self.apply_metadata(position);
            }
        }
    }

    /// Gives a running replica the role that the metadata assigns to it.
    fn apply_metadata(&mut self, position: usize) {
        let state = self.partition.state;
        let assignment = (state.leader == Some(node_at(position))).then(|| self.assignment());
        let durability = self.settings.durability;
        let policy =
            IsrPolicy { min_insync_replicas: Some(MIN_ISR), durability, replica_lag_time_max_ms: to_millis(MAX_LAG) };
        let leadership = state.leader.map(|leader| Leadership {
            leader,
            leader_epoch: state.leader_epoch,
            unclean_epoch: state.unclean_epoch,
            is_being_added: false,
            is_in_isr: state.isr.contains(position),
        });

        let replica = &mut self.replicas[position];
        replica.has_log |= state.leader.is_some();
        if state.isr.contains(position) {
            replica.state = LogState::Intact;
        }
        let mut effects = Vec::new();
        let mut follower = match (replica.stop(), &assignment) {
            (Role::Leader(mut leader), Some(assignment)) if leader.leader_epoch() == state.leader_epoch => {
                leader.on_partition_changed(assignment, policy, self.now, &mut effects);
                replica.role = Role::Leader(leader);
                return self.run_leader_effects(position, effects);
            }
            (Role::Leader(leader), _) => leader.resign(),
            (Role::Follower(follower), _) => follower,
            (Role::Stopped { .. }, _) => unreachable!("only running brokers receive metadata"),
        };
        if let Some(assignment) = &assignment {
            replica.log.begin_epoch(state.leader_epoch);
            replica.role = Role::Leader(follower.lead(node_at(position), assignment, policy, self.now, &mut effects));
            return self.run_leader_effects(position, effects);
        }
        match leadership {
            Some(leadership) => follower.follow(leadership, &mut Vec::new()),
            None => follower.detach(),
        }
        replica.role = Role::Follower(follower);
    }

    fn assignment(&self) -> LeaderAssignment {
        let state = &self.partition.state;
        let describe = |position: usize| {
            let node = self.node(position);
            let status = BrokerStatus { broker_epoch: node.epoch, active: node.is_active(), disk_full: false };
            ReplicaInfo { id: node.id, in_isr: state.isr.contains(position), adding: false, status }
        };
        LeaderAssignment {
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
            unclean_epoch: state.unclean_epoch,
            replicas: (0..REPLICAS).map(describe).collect(),
            awaits_flush: self.settings.durability == Durability::Fsync && !state.isr.is_subset_of(state.flushed),
        }
    }

    /// Returns whether so few replicas have lost data that `acks=all` still promises every committed record.
    fn is_loss_tolerable(&self) -> bool {
        self.replicas.iter().filter(|replica| replica.has_lost_data).count() < MIN_ISR
    }

    /// Checks properties 1 and 2. A leader that has stopped unnoticed is checked against its last log.
    fn check_election(&mut self, leader: NodeId, has_unclean_epoch: bool) -> Result<(), Violation> {
        let position = self.partition.position(leader).expect("the leader should be a replica");
        let records = &self.replicas[position].log.records;
        let kept = self.committed.iter().zip(records).take_while(|(committed, stored)| committed == stored).count();
        if kept == self.committed.len() {
            return Ok(());
        }
        if !has_unclean_epoch {
            return Err(Violation::IntactLeaderLacksRecords);
        }
        if self.is_loss_tolerable() {
            return Err(Violation::RecordsLostTooEasily);
        }
        self.committed.truncate(kept);
        Ok(())
    }

    /// Checks property 3.
    fn check_availability(&self) -> Result<(), Violation> {
        let state = &self.partition.state;
        if state.leader.is_some() || !self.replicas.iter().all(Replica::is_running) {
            return Ok(());
        }
        let is_candidate =
            |position: usize| state.elr.contains(position) && self.replicas[position].state > LogState::Missing;
        if (0..REPLICAS).any(is_candidate) { Err(Violation::NoLeader) } else { Ok(()) }
    }
}
