//! Elects partition leaders when the ISR, the state of a node or the topic configuration changes.
//!
//! Every partition change goes through [`Elector::resolve`], so the ISR, ELR, leader and epochs are always updated
//! together.
//!
//! ```text
//!   new leader (the first rule that matches)                     result
//!   1  the current leader, if it is in the ISR and not fenced    ISR unchanged
//!   2  the first active replica in the ISR                       ISR unchanged
//!   3  the first active replica in the ELR, if the ISR is empty  ISR = leader
//!   4  if ISR and ELR are empty: the only replica, or the most   ISR = leader, RECOVERING
//!      complete one once all have reported their log ends
//!   5  the most complete active replica, if unclean election     ISR = leader, RECOVERING, ELR empty
//!      is allowed
//!   6  no leader                                                 the last leader is remembered
//! ```
//!
//! The most complete replica has the highest last epoch, with ties broken by end offset.
//!
//! After a metadata recovery, rule 3 does not apply, and rules 4 and 5 wait for all brokers
//! ([`resume_after_recovery`]). After a deleted topic is restored, rules 3 and 4 apply only to replicas that have
//! reported a log, and rule 5 only on an operator's request ([`Elector::pick_after_restore`]).
//!
//! A replica is active if it is not offline and its node is registered and active. Replicas on nodes that have free
//! disk space and are not draining are tried first. A leader that is full, draining or shutting down ranks below the
//! other ISR members.
//!
//! Otherwise, replicas are tried in assignment order, except that recently registered nodes rank last, in order of
//! registration. Clients avoid a failed broker for several seconds even if it is already back, so partitions led by a
//! broker that has just restarted would appear offline.

use super::draft::{Changes, Draft};
use super::{PartitionOutcome, Rejection, RejectionCode};
use crate::base::clock::WallMillis;
use crate::base::ids::{BrokerEpoch, LogEnd, NodeId, PartitionIndex, TopicId};
use crate::base::limits::{MAX_ELECTIONS_PER_DECISION, RESTART_COOLDOWN};
use crate::base::mutants::Mutant;
use crate::metadata::nodes::{LogEnds, Node, NodeState};
use crate::metadata::partitions::{LeaderRecovery, MAX_REPLICAS, Partition, PartitionState, ReplicaSet};
use crate::metadata::record::PartitionChange;
use crate::metadata::{Image, MetadataRecord};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The intended state of a partition, which is the input to a leader election.
pub(super) struct ChangePlan {
    pub isr: ReplicaSet,
    /// Replicas that may have lost committed records. They are removed from the ELR.
    pub lost: ReplicaSet,
    /// Whether the replicas in `lost` may have lost their entire log. If so, they cannot remain `last_known_leader`.
    pub wiped: bool,
    pub offline: ReplicaSet,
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
    /// Keep the current leader if possible. If no ISR or ELR member can lead, elect a replica that may lack records.
    Unclean,
}

impl ChangePlan {
    /// Creates an election input from the partition's current state. Used after a node or the configuration changes.
    pub fn new(partition: &Partition, election: Election) -> Self {
        let PartitionState { isr, offline, recovery, flushed, .. } = partition.state;
        let lost = ReplicaSet::EMPTY;
        Self { isr, lost, wiped: false, offline, recovery, flushed, election, bumps_leader_epoch: false }
    }
}

/// A helper that computes the new leader, ISR and ELR for the partitions of one topic.
pub(super) struct Elector<'a> {
    image: &'a Image,
    now: WallMillis,
    topic: TopicId,
    pub min_insync_replicas: usize,
    unclean: bool,
    /// Whether the topic's durability is `fsync`.
    uses_fsync: bool,
}

/// The replicas of a partition, grouped by their suitability as leader.
struct Suitability {
    /// Replicas that are not fenced, and may therefore remain leader.
    serving: ReplicaSet,
    /// Replicas that may become leader, because their node is neither fenced nor shutting down.
    active: ReplicaSet,
    /// The replicas that elections try first: their node is active, has free disk space and is not having its replicas
    /// moved to other nodes.
    favored: ReplicaSet,
}

impl<'a> Elector<'a> {
    pub fn new(draft: &'a Draft<'_>, topic: TopicId) -> Self {
        let (image, now) = (draft.image(), draft.env.now);
        let min_insync_replicas = image.configs().min_insync_replicas(topic);
        let unclean = image.configs().unclean_leader_election(topic);
        Self { image, now, topic, min_insync_replicas, unclean, uses_fsync: image.configs().commits_are_flushed(topic) }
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
        let mut new = PartitionState { isr: plan.isr, offline: plan.offline, recovery: plan.recovery, ..*old };
        new.elr = old.elr.without(plan.lost).without(plan.isr);
        let clean = self.elect(index, partition, &mut new, plan.election);
        // Forget a last known leader whose log was wiped, unless the partition awaits its first leader after a metadata
        // recovery. In that case, the reported log ends already show which logs are missing.
        if plan.wiped
            && !partition.awaits_recovery()
            && new.last_known_leader.is_some_and(|node| partition.only(node) == plan.lost)
        {
            new.last_known_leader = None;
        }
        let min_isr = partition.effective_min_isr(self.min_insync_replicas);
        new.elr = if new.isr.len() >= min_isr || !clean {
            ReplicaSet::EMPTY
        } else {
            old.elr.with(old.isr).without(new.isr).without(plan.lost)
        };
        // A replica that has not reported its restored log may lack the files, and would lead with an empty log.
        if partition.awaits_restore() && new.leader.is_some() {
            new.elr = new.elr.and(self.with_log(index, partition));
        }
        // Without `fsync`, only ELR members stay flushed: the ISR may commit further records that are only in memory.
        new.flushed = plan.flushed.and(if self.uses_fsync { new.isr.with(new.elr) } else { new.elr });
        if !clean {
            new.flushed = ReplicaSet::EMPTY; // after an unclean election, even the leader's log may be unflushed
        }
        if new == *old {
            return None;
        }
        if new.leader != old.leader || plan.bumps_leader_epoch {
            new.leader_epoch = old.leader_epoch.next(); // rule R11: a new leader gets a new epoch
        }
        if !clean {
            new.unclean_epoch = Some(new.leader_epoch); // rule R3: record the epoch of an unclean election
        }
        new.partition_epoch = old.partition_epoch.next();
        Some(new)
    }

    /// Elects a leader for the partition state `new`. Returns `false` if the leader may lack committed records.
    fn elect(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        new: &mut PartitionState,
        election: Election,
    ) -> bool {
        let usable = self.classify(partition, new.offline);
        if let Some(slot) = self.pick_from_isr(partition, new, election, &usable) {
            set_leader(partition, new, slot);
            return true;
        }
        if !new.isr.is_empty() {
            // Only ISR members are safe leaders, so stay leaderless until one is active again or all are fenced.
            clear_leader(new);
            return true;
        }
        let eligible = match partition.awaits_restore() {
            true => self.pick_after_restore(index, partition, new.elr, &usable),
            false => self.pick(partition, new.elr, &usable).filter(|_| !partition.awaits_recovery()),
        };
        if let Some(slot) = eligible {
            set_leader(partition, new, slot);
            new.isr = ReplicaSet::at(slot);
            return true;
        }
        let Some(slot) = self.pick_unclean(index, partition, new, election, &usable) else {
            clear_leader(new);
            return true;
        };
        set_leader(partition, new, slot);
        new.isr = ReplicaSet::at(slot);
        new.recovery = LeaderRecovery::Recovering;
        false
    }

    /// Picks a leader when no ISR or ELR member can lead. The new leader may lack committed records.
    fn pick_unclean(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        new: &PartitionState,
        election: Election,
        usable: &Suitability,
    ) -> Option<usize> {
        let is_unclean_allowed = self.unclean || election == Election::Unclean;
        if partition.awaits_recovery() && election != Election::Unclean {
            return self.pick_after_recovery(index, partition, new, usable);
        }
        if partition.awaits_restore() && election != Election::Unclean {
            // Rule 4. The last leader had all committed records, so its log must be among those that are compared.
            let last_leader = new.last_known_leader.map_or(ReplicaSet::EMPTY, |node| partition.only(node));
            let has_last_log = !last_leader.and(self.with_log(index, partition)).is_empty();
            let may_elect = new.elr.is_empty() && usable.active == partition.all() && has_last_log;
            return self.pick_most_complete(index, partition, election, usable).filter(|_| may_elect);
        }
        if partition.replicas.len() == 1 {
            // There are no logs to compare, so the election does not wait for a report.
            let may_elect = is_unclean_allowed || new.elr.is_empty();
            return usable.active.first_position().filter(|_| may_elect);
        }
        if Mutant::LastLeaderElected.is_enabled()
            && new.elr.is_empty()
            && let Some(last_leader) = new.last_known_leader
            && let Some(slot) = partition.only(last_leader).and(usable.active).first_position()
        {
            return Some(slot);
        }
        // The last known leader is cleared if it returns with an empty disk, so `None` means that a log is missing.
        let has_every_log = usable.active == partition.all() && new.last_known_leader.is_some();
        let may_elect = is_unclean_allowed || new.elr.is_empty() && has_every_log;
        self.pick_most_complete(index, partition, election, usable).filter(|_| may_elect)
    }

    /// Picks a partition's first leader after lost cluster metadata was restored from a possibly outdated copy. Waits
    /// until all brokers are active and, unless unclean elections are enabled, a replica known to have all committed
    /// records has reported its log end. Electing earlier could lose records.
    fn pick_after_recovery(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        new: &PartitionState,
        usable: &Suitability,
    ) -> Option<usize> {
        let last_leader = new.last_known_leader.map_or(ReplicaSet::EMPTY, |node| partition.only(node));
        let has_log = |node| self.reported_end(node, index, partition).is_some_and(|end| end != LogEnd::MISSING);
        let is_removed = |node| self.image.nodes().get(node).is_none();
        let is_ready = awaited_brokers(self.image).next().is_none()
            && partition.members(partition.all().without(usable.active)).all(is_removed);
        // The last leader may have crashed, so trust its log only if all replicas are active and can be compared.
        let trusted = if usable.active == partition.all() { new.elr.with(last_leader) } else { new.elr };
        let may_elect =
            partition.members(if self.unclean { usable.active } else { trusted.and(usable.active) }).any(has_log);
        self.pick_most_complete(index, partition, Election::Keep, usable).filter(|_| is_ready && may_elect)
    }

    /// Picks the first leader of a restored partition from its ELR, once the active members have reported their logs.
    /// Returns `None` if none of them has a log.
    fn pick_after_restore(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        elr: ReplicaSet,
        usable: &Suitability,
    ) -> Option<usize> {
        let members = Suitability { active: usable.active.and(elr), ..*usable };
        // As in a manual election, a broker with a full disk is not awaited.
        let slot = self.pick_most_complete(index, partition, Election::Unclean, &members)?;
        // Among equal logs, the last leader's is preferred. Another replica may have missed a deletion of records.
        let end_of = |node| self.reported_end(node, index, partition);
        let last = partition.state.last_known_leader.filter(|node| end_of(*node) == end_of(partition.replicas[slot]));
        let slot = last.and_then(|node| partition.only(node).and(members.active).first_position()).unwrap_or(slot);
        self.with_log(index, partition).contains(slot).then_some(slot)
    }

    /// Returns the replicas of a leaderless partition whose brokers have reported that they have its log.
    fn with_log(&self, index: PartitionIndex, partition: &Partition) -> ReplicaSet {
        let has_log =
            |node: &NodeId| self.reported_end(*node, index, partition).is_some_and(|it| it != LogEnd::MISSING);
        partition.set_of(partition.replicas.iter().copied().filter(has_log)).unwrap_or_default()
    }

    /// Returns the last epoch and end offset that a broker has reported for its replica of a leaderless partition.
    fn reported_end(&self, node: NodeId, index: PartitionIndex, partition: &Partition) -> Option<LogEnd> {
        // Only reports from the current, leaderless epoch count, because logs can change while there is a leader.
        let (leader_epoch, end) = self.image.nodes().get(node)?.log_ends.get(&(self.topic, index))?;
        (partition.state.leader.is_none() && *leader_epoch == partition.state.leader_epoch).then_some(*end)
    }

    /// Finds the active replica with the most complete log. Returns `None` until all have reported their end offsets.
    fn pick_most_complete(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        election: Election,
        usable: &Suitability,
    ) -> Option<usize> {
        let reported_end = |node: NodeId| Some((node, self.reported_end(node, index, partition)?));
        // A manual unclean election does not wait for a broker with a full disk, which may be unable to open its log.
        let is_full = |node| election == Election::Unclean && self.image.nodes().get(node).is_some_and(Node::is_full);
        let awaited = partition.members(usable.active).filter(|node| !is_full(*node) || reported_end(*node).is_some());
        let ends: Vec<(NodeId, LogEnd)> = awaited.map(reported_end).collect::<Option<_>>()?;
        let best = ends.iter().map(|(_, end)| *end).max()?;
        let best_nodes = ends.iter().filter(|(_, end)| *end == best).map(|(node, _)| *node);
        self.pick(partition, partition.set_of(best_nodes).ok()?, usable)
    }

    /// Picks a leader from the ISR, according to the `election` policy.
    fn pick_from_isr(
        &self,
        partition: &Partition,
        new: &PartitionState,
        election: Election,
        usable: &Suitability,
    ) -> Option<usize> {
        let leader = new.leader.map_or(ReplicaSet::EMPTY, |node| partition.only(node));
        let current = leader.and(new.isr).and(usable.serving).first_position();
        let preferred = ReplicaSet::at(0).and(new.isr).and(usable.favored).first_position();
        match election {
            Election::Preferred => preferred.or(current),
            Election::Move => self.pick_stable(partition, new.isr.and(usable.favored)).or(current),
            Election::Keep | Election::Unclean => current,
        }
        .or_else(|| self.pick(partition, new.isr, usable))
    }

    /// Picks an active replica from `set` as leader. Prefers nodes that have free disk space and are not draining.
    fn pick(&self, partition: &Partition, set: ReplicaSet, usable: &Suitability) -> Option<usize> {
        let pick_among = |usable| self.pick_stable(partition, set.and(usable));
        pick_among(usable.favored).or_else(|| pick_among(usable.active))
    }

    /// Picks the first replica in `set` whose broker has not registered within the last `RESTART_COOLDOWN`. If there is
    /// none, picks the replica whose broker registered first.
    fn pick_stable(&self, partition: &Partition, set: ReplicaSet) -> Option<usize> {
        let candidates = || partition.members(set).filter_map(|node| self.image.nodes().get(node));
        let is_stable = |node: &&Node| !registered_recently(node, self.now);
        let chosen = candidates().find(is_stable).or_else(|| candidates().min_by_key(|node| node.epoch));
        partition.position(chosen?.id)
    }

    fn classify(&self, partition: &Partition, offline: ReplicaSet) -> Suitability {
        let mut usable =
            Suitability { serving: ReplicaSet::EMPTY, active: ReplicaSet::EMPTY, favored: ReplicaSet::EMPTY };
        for (slot, node) in partition.replicas.iter().enumerate().filter(|(slot, _)| !offline.contains(*slot)) {
            let Some(node) = self.image.nodes().get(*node) else { continue };
            let replica = ReplicaSet::at(slot);
            if node.state != NodeState::Fenced {
                usable.serving = usable.serving.with(replica);
            }
            if node.state == NodeState::Active {
                usable.active = usable.active.with(replica);
            }
            if node.accepts_load() {
                usable.favored = usable.favored.with(replica);
            }
        }
        usable
    }
}

/// Returns whether the node registered so recently that clients may still be waiting to reconnect to it.
pub(super) fn registered_recently(node: &Node, now: WallMillis) -> bool {
    now.abs_diff(node.registered_at) < RESTART_COOLDOWN
}

fn set_leader(partition: &Partition, new: &mut PartitionState, slot: usize) {
    new.leader = Some(partition.replicas[slot]);
    new.last_known_leader = None;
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

/// Records the last epoch and end offset of a broker's logs, and runs the leader elections that waited for them.
pub(super) fn report_log_ends(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    log_ends: &Arc<LogEnds>,
) -> Result<(), Rejection> {
    if draft.node(node, epoch)?.log_ends != *log_ends {
        draft.record(MetadataRecord::NodeLogEnds { node, log_ends: Arc::clone(log_ends) });
        update_hosted(draft, node, |_, _, partition| {
            partition.state.leader.is_none().then(|| ChangePlan::new(partition, Election::Keep))
        });
    }
    Ok(())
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
                "partition {name}-{index} has no active replica, or a replica has not yet reported its log end offset"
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
    let (favored, restarted) = (nodes(&Node::accepts_load), nodes(&|node| registered_recently(node, now)));
    let is_due = |partition: &Partition| {
        let preferred = partition.preferred_leader();
        partition.state.leader.is_some_and(|leader| leader != preferred)
            && partition.state.isr.contains(0)
            && favored.contains(&preferred)
            && !partition.replicas.iter().any(|node| restarted.contains(node))
    };
    let due = image.topics().iter_by_name().flat_map(|topic| {
        let due = topic.partitions().filter(|(_, partition)| is_due(partition));
        due.map(|(index, _)| (topic.name.to_string(), index))
    });
    due.take(MAX_ELECTIONS_PER_DECISION).collect()
}

/// Returns the inactive brokers. After the metadata is restored from an old copy, elections wait for these brokers.
pub(crate) fn awaited_brokers(image: &Image) -> impl Iterator<Item = NodeId> {
    image.nodes().iter().filter(|node| node.is_broker() && !node.is_active()).map(|node| node.id)
}

/// Retries the elections that were postponed after a metadata restore. Call this after unfencing or removing a broker.
///
/// Metadata that was recovered from a minority or restored from a backup may be older than the logs, so neither its
/// ISRs nor its assignments can be trusted. No leader is elected until every registered broker is active, and has
/// therefore reported its stray replicas. A broker that holds a stray replica of a partition is added to that
/// partition. The most complete replica then leads.
pub(super) fn resume_after_recovery(draft: &mut Draft<'_>) {
    if !draft.env.recovery.has_happened() {
        return;
    }
    let mut changes = Changes::default();
    for topic in draft.image().topics().iter() {
        let elector = Elector::new(draft, topic.id);
        for (index, partition) in topic.partitions().filter(|(_, partition)| partition.awaits_recovery()) {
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
