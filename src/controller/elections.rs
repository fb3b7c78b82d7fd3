//! Elects partition leaders when the ISR, the state of a node or the topic configuration changes.
//!
//! Every partition change goes through [`Elector::resolve`], so the ISR, ELR, leader and epochs are always updated
//! together.
//!
//! While the ISR has members, one of them leads. They have stayed open since they joined, so no report is needed, and a
//! failover takes a single metadata record. Once the ISR is empty, `election_rule.rs` decides.
//!
//! A replica is active if it is not offline and its node is registered and active. Impaired replicas are tried last,
//! and replicas on nodes that have free disk space and are not draining are tried first. A leader that is full,
//! draining or shutting down ranks below the other ISR members.
//!
//! Otherwise, replicas are tried in assignment order, except that recently registered nodes rank last, in order of
//! registration. Clients avoid a failed broker for several seconds even if it is already back, so partitions led by a
//! broker that has just restarted would appear offline.

use super::draft::{Changes, Draft};
use super::election_rule::{self, Basis, Contest, Replica, Unclean, Verdict};
use super::{PartitionOutcome, Rejection, RejectionCode};
use crate::base::clock::WallMillis;
use crate::base::ids::{BrokerEpoch, NodeId, PartitionIndex, TopicId};
use crate::base::mutants::Mutant;
use crate::metadata::nodes::{LogReports, Node, NodeState};
use crate::metadata::partitions::{LeaderRecovery, MAX_REPLICAS, Partition, PartitionState, ReplicaSet};
use crate::metadata::record::PartitionChange;
use crate::metadata::{Image, MetadataRecord};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long leader elections avoid a broker that has just restarted. Clients that failed to connect while it was down
/// may still be backing off. librdkafka waits up to 10 s, and resets its backoff after 10 s without a retry.
const RESTART_COOLDOWN: Duration = Duration::from_secs(15);

/// Maximum leader changes per step of a preferred leader election, so that brokers and clients can keep up.
const MAX_ELECTIONS_PER_DECISION: usize = 2_000;

/// The intended state of a partition, which is the input to a leader election.
pub(super) struct ChangePlan {
    pub isr: ReplicaSet,
    /// The replicas whose nodes have no session with the controller, and will probably be fenced soon.
    pub disconnected: ReplicaSet,
    pub offline: ReplicaSet,
    pub impaired: ReplicaSet,
    pub recovery: LeaderRecovery,
    /// Replicas that have flushed all committed records to disk. Only ISR and ELR members stay in this set.
    pub flushed: ReplicaSet,
    pub election: Election,
    /// Whether the partition gets a new leader epoch even if its leader stays the same.
    pub bumps_leader_epoch: bool,
}

/// The policy for choosing a partition's leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Election {
    /// Keep the current leader if possible.
    Keep,
    /// Move leadership to another ISR member if possible.
    Move,
    /// Elect the first replica in the assignment if possible.
    Preferred,
    /// Keep the current leader if possible. Otherwise elect the best running replica, even if it may lack records.
    Unclean,
}

impl ChangePlan {
    /// Creates an election input from the partition's current state. Used after a node or the configuration changes.
    pub fn new(partition: &Partition, election: Election) -> Self {
        let PartitionState { isr, offline, impaired, recovery, flushed, .. } = partition.state;
        let disconnected = ReplicaSet::EMPTY;
        Self { isr, disconnected, offline, impaired, recovery, flushed, election, bumps_leader_epoch: false }
    }

    /// Returns the plan with `replicas` neither offline nor impaired.
    pub fn with_online(self, replicas: ReplicaSet) -> Self {
        Self { offline: self.offline.without(replicas), impaired: self.impaired.without(replicas), ..self }
    }
}

/// A helper that computes the new leader, ISR and ELR for the partitions of one topic.
pub(super) struct Elector<'a> {
    image: &'a Image,
    now: WallMillis,
    topic: TopicId,
    pub min_insync_replicas: Option<usize>,
    unclean: bool,
    /// Whether the topic's durability is `fsync`.
    uses_fsync: bool,
    /// Whether a recovery must wait for a broker. It is computed at most once, because that visits all nodes.
    has_awaited_broker: OnceCell<bool>,
}

/// The replicas of a partition, grouped by their suitability as leader.
struct Suitability {
    /// Replicas that are not fenced, and may therefore remain leader.
    serving: ReplicaSet,
    /// Replicas that may become leader, because their node is neither fenced nor shutting down.
    active: ReplicaSet,
    /// The active replicas that are not impaired.
    healthy: ReplicaSet,
    /// The healthy replicas whose node has free disk space and is not having its replicas moved to other nodes.
    favored: ReplicaSet,
}

impl<'a> Elector<'a> {
    pub fn new(draft: &'a Draft<'_>, topic: TopicId) -> Self {
        Self::at(draft.image(), draft.env.now, topic)
    }

    fn at(image: &'a Image, now: WallMillis, topic: TopicId) -> Self {
        let min_insync_replicas = image.configs().min_insync_replicas(topic);
        let unclean = image.configs().unclean_leader_election(topic);
        let uses_fsync = image.configs().commits_are_flushed(topic);
        Self { image, now, topic, min_insync_replicas, unclean, uses_fsync, has_awaited_broker: OnceCell::new() }
    }

    fn has_awaited_broker(&self) -> bool {
        let has_silent_broker = || silent_brokers(self.image).next().is_some();
        *self
            .has_awaited_broker
            .get_or_init(|| has_silent_broker() || !self.image.nodes().forgotten_brokers().is_empty())
    }

    /// Computes the partition's new state and adds it to `changes` if it differs from the current state.
    pub fn update(&self, changes: &mut Changes, index: PartitionIndex, partition: &Partition, plan: &ChangePlan) {
        if let Some(state) = self.resolve(index, partition, plan) {
            changes.add(self.topic, PartitionChange { partition: index, state });
        }
    }

    /// Computes the partition's new leader, ISR and ELR, and bumps the partition epoch even if they are unchanged. This
    /// invalidates any ISR change that the leader still has in flight.
    pub fn resolve_and_bump(&self, index: PartitionIndex, partition: &Partition, plan: &ChangePlan) -> PartitionState {
        let state = &partition.state;
        let unchanged = || PartitionState { partition_epoch: state.partition_epoch.next(), ..*state };
        self.resolve(index, partition, plan).unwrap_or_else(unchanged)
    }

    /// Computes the partition state that results from `plan`. Returns `None` if nothing changes.
    pub fn resolve(&self, index: PartitionIndex, partition: &Partition, plan: &ChangePlan) -> Option<PartitionState> {
        let old = &partition.state;
        let min_isr = partition.effective_min_isr(self.min_insync_replicas);
        let usable = self.classify(partition, plan);

        // Settle the ISR first, because the leader comes from it. The members that leave it have every record that was
        // committed so far. They join the ELR before the election, which turns to the ELR if the ISR is empty.
        let isr = narrow_isr(plan, &usable, min_isr);
        let mut new =
            PartitionState { isr, offline: plan.offline, impaired: plan.impaired, recovery: plan.recovery, ..*old };
        new.elr = old.elr.with(old.isr).without(isr);

        let basis = self.elect(index, partition, &mut new, plan.election, &usable);

        // The ELR ends when commits resume, or when an unclean election has replaced the history that it refers to.
        let keeps_elr = new.isr.len() < min_isr && basis != Basis::Unclean;
        new.elr = if keeps_elr { new.elr.without(new.isr) } else { ReplicaSet::EMPTY };

        // Without `fsync`, only ELR members stay flushed: the ISR may commit further records that are only in memory.
        new.flushed = plan.flushed.and(if self.uses_fsync { new.isr.with(new.elr) } else { new.elr });
        if basis != Basis::Intact {
            new.flushed = ReplicaSet::EMPTY; // even the new leader's log may be unflushed
        }

        // Compare before the epochs are raised, or every evaluation would look like a change.
        if new == *old {
            return None;
        }

        // Losing the leader starts a new epoch too. `evaluate` uses that epoch to recognize the reports that were made
        // after the log stopped growing.
        if new.leader != old.leader || plan.bumps_leader_epoch {
            new.leader_epoch = old.leader_epoch.next(); // rule R11: a new leader gets a new epoch

            // A leader recovery belongs to one epoch. A leader without followers never reports its end, so every later
            // election would otherwise look unclean too.
            new.recovery = if basis == Basis::Unclean { LeaderRecovery::Recovering } else { LeaderRecovery::Recovered };
        }

        // Only an intact log proves that no committed record was lost. After any other election, a follower that has
        // more than the leader must be allowed to truncate below its high watermark, or it could never rejoin.
        if basis != Basis::Intact {
            new.unclean_epoch = Some(new.leader_epoch); // rule R3: followers may have to truncate committed records
        }

        // A new partition epoch invalidates the ISR changes that the leader has proposed for the old state.
        new.partition_epoch = old.partition_epoch.next();
        Some(new)
    }

    /// Sets the leader of the partition state `new`. Returns `Basis::Intact` unless it may lack committed records.
    fn elect(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        new: &mut PartitionState,
        election: Election,
        usable: &Suitability,
    ) -> Basis {
        // Every ISR member has all committed records, so any of them can lead without a comparison of logs.
        if let Some(slot) = self.pick_from_isr(partition, new, election, usable) {
            set_leader(partition, new, slot);
            return Basis::Intact;
        }

        // Replicas report their logs only after they have seen that the leader is gone. An election from an empty ISR
        // therefore takes two changes: one removes the leader, and the reports cause the next (`report_logs`). If the
        // ISR still has members, the partition waits until they are active again or fenced.
        let has_reports = new.isr.is_empty() && new.leader.is_none();
        clear_leader(new);
        if !has_reports {
            return Basis::Intact;
        }

        // The ISR is empty, so the ELR and the reports decide. If the verdict is to wait, the partition stays offline,
        // which loses no records.
        let Verdict::Elect { mut best, basis } = self.evaluate(index, partition, new, election) else {
            return Basis::Intact;
        };
        let last_leader = new.last_known_leader.map_or(ReplicaSet::EMPTY, |node| partition.only(node));
        if Mutant::LastLeaderElected.is_enabled()
            && basis != Basis::Intact
            && !last_leader.and(usable.active).is_empty()
        {
            best = last_leader;
        }

        // Among equal logs, the last leader's is preferred. Another replica may have missed a deletion of records.
        let preferred = last_leader.and(best).and(usable.favored).first_position();
        let Some(slot) = preferred.or_else(|| self.pick(partition, best, usable)) else { return Basis::Intact };

        // The other logs may be shorter or may have diverged, so the leader is the only ISR member. The others join
        // once they have caught up with it (rule R8).
        set_leader(partition, new, slot);
        new.isr = ReplicaSet::at(slot);
        basis
    }

    /// Applies the election rule to a partition whose ISR is empty.
    fn evaluate(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        state: &PartitionState,
        election: Election,
    ) -> Verdict {
        // A report counts only if it was made in the current leader epoch, which has no leader. An older one describes
        // a log that may have been appended to or truncated since.
        let describe = |id: &NodeId| {
            let Some(node) = self.image.nodes().get(*id) else { return Replica::Removed };
            let report = node.log_reports.get(&(self.topic, index));
            match report.filter(|report| report.leader_epoch == state.leader_epoch) {
                _ if !node.is_active() || partition.is_in(*id, state.offline) => Replica::Down,
                Some(report) => Replica::Reported { state: report.state, end: report.end },
                None => Replica::Silent,
            }
        };
        let replicas: Vec<Replica> = partition.replicas.iter().map(describe).collect();

        let unclean = match election {
            Election::Unclean => Unclean::Requested,
            _ if self.unclean => Unclean::Enabled,
            _ => Unclean::Disabled,
        };

        election_rule::evaluate(&Contest {
            replicas: &replicas,
            elr: state.elr,
            min_isr: partition.effective_min_isr(self.min_insync_replicas),
            unclean,
            is_elr_outdated: state.awaits_recovery,
            may_lack_replicas: state.awaits_recovery && self.has_awaited_broker(),
        })
    }

    /// Picks a leader from the ISR, according to the `election` policy.
    fn pick_from_isr(
        &self,
        partition: &Partition,
        new: &PartitionState,
        election: Election,
        usable: &Suitability,
    ) -> Option<usize> {
        // A change of leader interrupts clients, so the current one may stay even while its node shuts down. An
        // impaired leader gives way only if a healthy member can take over.
        let leader = new.leader.map_or(ReplicaSet::EMPTY, |node| partition.only(node));
        let has_healthy_member = !new.isr.and(usable.healthy).is_empty();
        let replaced = if has_healthy_member { new.impaired } else { ReplicaSet::EMPTY };
        let current = leader.and(new.isr).and(usable.serving).without(replaced).first_position();

        // A request to move the leadership falls back to the current leader, so it never takes a partition offline.
        let preferred = ReplicaSet::at(0).and(new.isr).and(usable.favored).first_position();
        match election {
            Election::Preferred => preferred.or(current),
            Election::Move => self.pick_stable(partition, new.isr.and(usable.favored)).or(current),
            Election::Keep | Election::Unclean => current,
        }
        .or_else(|| self.pick(partition, new.isr, usable))
    }

    /// Picks the most suitable active replica in `set` as leader.
    fn pick(&self, partition: &Partition, set: ReplicaSet, usable: &Suitability) -> Option<usize> {
        let ranks = [usable.favored, usable.healthy, usable.active];
        ranks.into_iter().find_map(|rank| self.pick_stable(partition, set.and(rank)))
    }

    /// Picks the first replica in `set` whose broker has not registered within the last `RESTART_COOLDOWN`. If there is
    /// none, picks the replica whose broker registered first.
    fn pick_stable(&self, partition: &Partition, set: ReplicaSet) -> Option<usize> {
        let candidates = || partition.members(set).filter_map(|node| self.image.nodes().get(node));
        let is_stable = |node: &&Node| !registered_recently(node, self.now);
        let chosen = candidates().find(is_stable).or_else(|| candidates().min_by_key(|node| node.epoch));
        partition.position(chosen?.id)
    }

    fn classify(&self, partition: &Partition, plan: &ChangePlan) -> Suitability {
        let [mut serving, mut active, mut accepting] = [ReplicaSet::EMPTY; 3];
        for (slot, node) in partition.replicas.iter().enumerate().filter(|(slot, _)| !plan.offline.contains(*slot)) {
            let Some(node) = self.image.nodes().get(*node) else { continue };
            let replica = ReplicaSet::at(slot);
            if node.state != NodeState::Fenced {
                serving = serving.with(replica);
            }
            if node.state == NodeState::Active {
                active = active.with(replica);
            }
            if node.accepts_load() {
                accepting = accepting.with(replica);
            }
        }
        let healthy = active.without(plan.impaired);
        Suitability { serving, active, healthy, favored: healthy.and(accepting) }
    }
}

/// Returns the planned ISR without the members that would only delay commits or the next election.
fn narrow_isr(plan: &ChangePlan, usable: &Suitability, min_isr: usize) -> ReplicaSet {
    // When several nodes stop together, they are fenced one by one. The first would leave a sufficient ISR, and so miss
    // the ELR, although nothing can be committed after it. They all leave together instead.
    let connected = plan.isr.without(plan.disconnected);
    let isr = if connected.len() < min_isr { connected } else { plan.isr };

    // An impaired member holds up commits, but without it the ISR may be too small to commit at all.
    let healthy = isr.and(usable.healthy);
    if healthy.len() >= min_isr { isr.without(plan.impaired) } else { isr }
}

/// Returns the verdict of the election rule for a partition whose ISR is empty. Diagnoses use it to explain a wait.
pub fn evaluate_leaderless(image: &Image, topic: TopicId, index: PartitionIndex, partition: &Partition) -> Verdict {
    // The time only orders equally good candidates, which the verdict leaves open.
    Elector::at(image, WallMillis(0), topic).evaluate(index, partition, &partition.state, Election::Keep)
}

/// Returns whether the node registered so recently that clients may still be waiting to reconnect to it.
pub(super) fn registered_recently(node: &Node, now: WallMillis) -> bool {
    now.abs_diff(node.registered_at) < RESTART_COOLDOWN
}

fn set_leader(partition: &Partition, new: &mut PartitionState, slot: usize) {
    new.leader = Some(partition.replicas[slot]);
    new.last_known_leader = None;
    new.awaits_recovery = false;
}

fn clear_leader(new: &mut PartitionState) {
    new.last_known_leader = new.leader.or(new.last_known_leader);
    new.leader = None;
}

/// Updates each partition that has a replica on `node`. Skips the partitions for which `plan` returns `None`.
pub(super) fn update_hosted(
    draft: &mut Draft<'_>,
    node: NodeId,
    plan: impl Fn(TopicId, PartitionIndex, &Partition) -> Option<ChangePlan>,
) {
    let mut changes = Changes::default();
    let mut elector: Option<Elector<'_>> = None;
    for (topic, index, partition) in draft.image().topics().hosted_by(node) {
        let Some(plan) = plan(topic.id, index, partition) else { continue };
        let elector = match &mut elector {
            Some(elector) if elector.topic == topic.id => elector,
            other => other.insert(Elector::new(draft, topic.id)),
        };
        elector.update(&mut changes, index, partition, &plan);
    }
    draft.record_changes(changes);
}

/// Re-evaluates every partition of a topic after a configuration change.
///
/// If the change `enables_fsync`, all partition epochs are bumped. This invalidates a leader's delayed report that its
/// ISR has flushed, which may date from an earlier period in which `fsync` was enabled.
pub(super) fn update_topic(draft: &Draft<'_>, topic: TopicId, enables_fsync: bool, changes: &mut Changes) {
    let elector = Elector::new(draft, topic);
    let partitions = draft.image().topics().get(topic).into_iter().flat_map(|topic| topic.partitions());
    for (index, partition) in partitions {
        let plan = ChangePlan::new(partition, Election::Keep);
        if enables_fsync {
            let state = elector.resolve_and_bump(index, partition, &plan);
            changes.add(topic, PartitionChange { partition: index, state });
        } else {
            elector.update(changes, index, partition, &plan);
        }
    }
}

/// Records the state of a broker's logs, and runs the leader elections that waited for them.
pub(super) fn report_logs(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    log_reports: &Arc<LogReports>,
) -> Result<(), Rejection> {
    if draft.node(node, epoch)?.log_reports == *log_reports {
        return Ok(());
    }
    draft.record(MetadataRecord::NodeLogReports { node, log_reports: Arc::clone(log_reports) });
    retry_leaderless(draft, node);
    Ok(())
}

/// Runs the elections of the partitions that have a replica on `node` and no leader.
pub(super) fn retry_leaderless(draft: &mut Draft<'_>, node: NodeId) {
    update_hosted(draft, node, |_, _, partition| {
        partition.state.leader.is_none().then(|| ChangePlan::new(partition, Election::Keep))
    });
}

/// A request for leader elections, from an operator or from automatic leader rebalancing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElectLeaders {
    pub kind: ElectionKind,
    /// The partitions to elect leaders for. If `None`, the controller picks up to `MAX_ELECTIONS_PER_DECISION`
    /// partitions for which an election is needed and would succeed.
    pub partitions: Option<Vec<(String, PartitionIndex)>>,
}

/// The election type of Kafka's ElectLeaders API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ElectionKind {
    /// Elect the first replica in the assignment, if it is in the ISR.
    Preferred,
    /// Elect any active replica, even if committed records are lost.
    Unclean,
}

pub(super) fn elect(draft: &mut Draft<'_>, request: &ElectLeaders) -> Vec<PartitionOutcome> {
    let requested = match &request.partitions {
        Some(partitions) => partitions.clone(),
        None => find_electable(draft, request.kind),
    };
    let mut results = Vec::with_capacity(requested.len());
    for (topic, partition) in requested {
        let outcome = elect_one(draft, &topic, partition, request.kind);
        results.push(PartitionOutcome { topic, partition, outcome });
    }
    results
}

/// Returns up to `MAX_ELECTIONS_PER_DECISION` partitions for which a `kind` election is needed and would succeed.
fn find_electable(draft: &Draft<'_>, kind: ElectionKind) -> Vec<(String, PartitionIndex)> {
    let all = draft.image().topics().iter_by_name().flat_map(|topic| {
        let elector = Elector::new(draft, topic.id);
        let electable = topic.partitions().filter(move |(index, partition)| {
            is_needed(partition, kind) && try_elect(&elector, *index, partition, kind).is_some()
        });
        electable.map(|(index, _)| (topic.name.to_string(), index))
    });
    all.take(MAX_ELECTIONS_PER_DECISION).collect()
}

/// Returns the partition state after the election, or `None` if the requested leader cannot be elected.
fn try_elect(
    elector: &Elector<'_>,
    index: PartitionIndex,
    partition: &Partition,
    kind: ElectionKind,
) -> Option<PartitionState> {
    let (election, requested) = match kind {
        ElectionKind::Preferred => (Election::Preferred, Some(partition.preferred_leader())),
        ElectionKind::Unclean => (Election::Unclean, None),
    };
    let state = elector.resolve(index, partition, &ChangePlan::new(partition, election))?;
    let leader = state.leader?;
    requested.is_none_or(|requested| requested == leader).then_some(state)
}

fn is_needed(partition: &Partition, kind: ElectionKind) -> bool {
    match kind {
        ElectionKind::Preferred => partition.state.leader != Some(partition.preferred_leader()),
        ElectionKind::Unclean => partition.state.leader.is_none(),
    }
}

fn elect_one(draft: &mut Draft<'_>, name: &str, index: PartitionIndex, kind: ElectionKind) -> Result<(), Rejection> {
    let (topic, partition) = draft.find_partition(name, index)?;
    if !is_needed(partition, kind) {
        return Err(RejectionCode::ElectionNotNeeded
            .with_detail(format!("partition {name}-{index} already has a suitable leader")));
    }
    let Some(state) = try_elect(&Elector::new(draft, topic), index, partition, kind) else {
        let preferred = partition.preferred_leader();
        return Err(match kind {
            ElectionKind::Preferred => RejectionCode::PreferredLeaderNotAvailable
                .with_detail(format!("node {preferred} cannot lead {name}-{index}: it is inactive or out of sync")),
            ElectionKind::Unclean => RejectionCode::EligibleLeadersNotAvailable.with_detail(format!(
                "partition {name}-{index} has no running replica with a readable log, or one has not yet reported it"
            )),
        });
    };
    let mut changes = Changes::default();
    changes.add(topic, PartitionChange { partition: index, state });
    draft.record_changes(changes);
    Ok(())
}

/// Returns up to `MAX_ELECTIONS_PER_DECISION` partitions whose leadership should move back to the preferred replica.
///
/// Each leader change briefly interrupts clients, and another restart may follow soon. Leadership therefore moves only
/// when the preferred replica is in sync and none of the partition's brokers has registered recently.
pub(crate) fn find_imbalanced(image: &Image, now: WallMillis) -> Vec<(String, PartitionIndex)> {
    let nodes = |filter: &dyn Fn(&Node) -> bool| -> BTreeSet<NodeId> {
        image.nodes().iter().filter(|node| filter(node)).map(|node| node.id).collect()
    };
    let favored = nodes(&Node::accepts_load);
    let restarted = nodes(&|node| registered_recently(node, now));
    let is_due = |partition: &Partition| {
        let preferred = partition.preferred_leader();
        partition.state.leader.is_some_and(|leader| leader != preferred)
            && partition.state.isr.without(partition.state.impaired).contains(0)
            && favored.contains(&preferred)
            && !partition.replicas.iter().any(|node| restarted.contains(node))
    };
    let due = image.topics().iter_by_name().flat_map(|topic| {
        let due = topic.partitions().filter(|(_, partition)| is_due(partition));
        due.map(|(index, _)| (topic.name.to_string(), index))
    });
    due.take(MAX_ELECTIONS_PER_DECISION).collect()
}

/// Returns the brokers that may hold logs which they have not reported, because they are inactive or a disk has failed.
pub(super) fn silent_brokers(image: &Image) -> impl Iterator<Item = NodeId> {
    let has_reported_all = |node: &Node| node.is_active() && node.failed_log_dirs.is_empty();
    image.nodes().iter().filter(move |node| node.is_broker() && !has_reported_all(node)).map(|node| node.id)
}

/// Returns the brokers for which elections wait after the metadata is restored from an old copy. They include those
/// that joined after that copy was made, and that only other brokers remember.
pub(crate) fn awaited_brokers(image: &Image) -> impl Iterator<Item = NodeId> {
    silent_brokers(image).chain(image.nodes().forgotten_brokers())
}

/// Retries the elections that were postponed after a metadata restore. Call this after unfencing or removing a broker.
///
/// Metadata that was recovered from a minority or restored from a backup may be older than the logs, so neither its
/// ISRs nor its assignments can be trusted. No leader is elected until every registered broker has reported the stray
/// replicas on all of its disks. A broker that holds a stray replica of a partition is added to that partition. The
/// most complete replica then leads.
pub(super) fn resume_after_recovery(draft: &mut Draft<'_>) {
    if !draft.env.recovery.has_happened() {
        return;
    }

    // A partition that gains replicas is not elected in the same step, because their logs must be compared too.
    let mut changes = Changes::default();
    for topic in draft.image().topics().iter() {
        let elector = Elector::new(draft, topic.id);
        for (index, partition) in topic.partitions().filter(|(_, partition)| partition.state.awaits_recovery) {
            match with_stray_replicas(draft.image(), topic.id, index, partition) {
                Some(extended) => changes.replace(topic.id, index, partition, extended),
                None => elector.update(&mut changes, index, partition, &ChangePlan::new(partition, Election::Keep)),
            }
        }
    }
    draft.record_changes(changes);
}

/// Finds active brokers that store a log of the partition but are not among its replicas. Returns the partition with
/// them added as replicas and as eligible leader replicas (ELR), or `None` if no broker can be added.
///
/// Such brokers exist if the metadata was restored from a copy that predates a reassignment.
fn with_stray_replicas(image: &Image, id: TopicId, index: PartitionIndex, partition: &Partition) -> Option<Partition> {
    let holders = image.nodes().iter().filter(|node| {
        let has_stray = node.strays.get(&id).is_some_and(|stray| stray.partitions.contains_key(&index));
        has_stray && node.is_active() && partition.position(node.id).is_none()
    });
    let replicas = partition.replicas.iter().copied().chain(holders.map(|node| node.id));
    let replicas: Vec<NodeId> = replicas.take(MAX_REPLICAS).collect();
    (replicas.len() > partition.replicas.len()).then(|| {
        let mut extended = partition.with_replicas(&replicas);
        extended.state.elr = extended.state.elr.with(extended.all().without(partition.all()));
        extended.state.partition_epoch = extended.state.partition_epoch.next();
        extended
    })
}

/// Raises the initial leader epoch of new partitions if the cluster metadata was restored from an old copy. Brokers may
/// still hold logs of these partitions from before the restore, whose records must not be mistaken for new ones.
pub(super) fn skip_lost_epochs(draft: &Draft<'_>, partitions: &mut [Partition]) {
    let first_epoch = draft.env.recovery.epoch().next();
    for state in partitions.iter_mut().map(|partition| &mut partition.state) {
        if draft.env.recovery.has_happened() && state.leader_epoch < first_epoch {
            (state.leader_epoch, state.unclean_epoch) = (first_epoch, Some(first_epoch));
        }
    }
}
