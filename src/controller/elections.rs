//! Elections: what becomes of a partition when its ISR, its replicas' nodes or its rules change.
//!
//! Every change of a partition goes through [`Judge::settle`], so that ISR, ELR, leader and epochs always move
//! together.
//!
//! ```text
//!   who leads, first that exists                              afterwards
//!   1  the leader, while it is in the ISR and not fenced      ISR stays
//!   2  first able replica of the ISR                          ISR stays
//!   3  first able replica of the ELR, if the ISR is empty     ISR = it
//!   4  the only replica, or the most complete one once all    ISR = it, RECOVERING
//!      have reported their log ends, if ISR and ELR are empty
//!   5  the most complete able replica, if unclean election    ISR = it, RECOVERING, ELR empty
//!      is allowed
//!   6  none; the last leader is remembered
//! ```
//!
//! The most complete replica has the highest last epoch, and among those the highest end offset. Below feature level 3
//! brokers do not report log ends, so rule 4 takes the last known leader and rule 5 the first able replica.
//!
//! After a recovery of the metadata, rule 3 does not apply, and rules 4 and 5 wait for all brokers (`recovery.rs`).
//!
//! A replica is able if its node is registered and active and the replica is not offline. Among able ones, those come
//! first whose node has room on its disks and is not being drained. A leader that is to move (it is full, drained or
//! shuts down) comes after the others of the ISR.
//!
//! Otherwise the order is that of the replica list, with one exception. Clients that have found a broker dead do not
//! connect to it for some seconds, even when it is back: a partition that it led would seem offline to them. So nodes
//! that have registered only lately come after the others, and among them the one that registered first is taken.

use super::draft::{Changes, Draft};
use super::{PartitionOutcome, Refusal, Refused, recovery, upgrades};
use crate::base::clock::WallMillis;
use crate::base::ids::{BrokerEpoch, LogEnd, NodeId, PartitionIndex, TopicId};
use crate::base::limits::{ELECTIONS_PER_DECISION_MAX, RETURNED_LATELY_MS};
use crate::base::mutants::Mutant;
use crate::metadata::nodes::{Node, NodeState};
use crate::metadata::partitions::{Partition, PartitionState, Recovery, ReplicaSet};
use crate::metadata::record::{FeatureLevel, PartitionChange};
use crate::metadata::reports::LogEnds;
use crate::metadata::{Fact, Image};
use std::sync::Arc;
use std::time::Duration;

/// What is to become of a partition, before a leader is elected.
pub(super) struct Plan {
    pub isr: ReplicaSet,
    /// Replicas that may have lost committed records: they leave the ELR.
    pub lost: ReplicaSet,
    /// Whether they may have lost all, so that not even the last known leader counts.
    pub wiped: bool,
    pub offline: ReplicaSet,
    pub recovery: Recovery,
    /// Replicas that have everything that is committed on their disks, as far as they are counted on.
    pub flushed: ReplicaSet,
    pub election: Election,
}

/// Which replica is preferred as leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Election {
    /// The present leader.
    Keep,
    /// Another member of the ISR.
    Move,
    /// The first of the replica list.
    Preferred,
    /// The present leader; if no replica can lead cleanly, then any active one.
    Unclean,
}

impl Plan {
    /// The partition's own state is kept; what has changed is its nodes or its configuration.
    pub fn same(partition: &Partition, election: Election) -> Self {
        let PartitionState { isr, offline, recovery, flushed, .. } = partition.state;
        Self { isr, lost: ReplicaSet::EMPTY, wiped: false, offline, recovery, flushed, election }
    }
}

/// Judges the partitions of one topic.
pub(super) struct Judge<'a> {
    image: &'a Image,
    now: WallMillis,
    topic: TopicId,
    pub min_insync_replicas: usize,
    unclean: bool,
    /// Whether the topic's durability is `fsync`.
    flushes: bool,
}

/// Which replicas of a partition can do what.
struct Able {
    /// Not fenced: a leader can stay.
    serving: ReplicaSet,
    /// Active: can become leader.
    active: ReplicaSet,
    /// Active, with room on its disks, and not being drained: should become leader.
    willing: ReplicaSet,
}

impl<'a> Judge<'a> {
    pub fn of(draft: &'a Draft<'_>, topic: TopicId) -> Self {
        let (image, now) = (draft.image(), draft.env.now);
        let min_insync_replicas = image.configs().min_insync_replicas(topic);
        let unclean = image.configs().unclean_leader_election(topic);
        Self { image, now, topic, min_insync_replicas, unclean, flushes: image.configs().commits_are_flushed(topic) }
    }

    /// Settles a partition and gathers the change, if there is one.
    pub fn change(&self, changes: &mut Changes, index: PartitionIndex, partition: &Partition, plan: &Plan) {
        if let Some(state) = self.settle(index, partition, plan) {
            changes.add(self.topic, PartitionChange { partition: index, state });
        }
    }

    /// Like `settle`, but there is a new partition epoch even if nothing else changes: what a leader has asked for
    /// before is settled with that.
    pub fn settle_anew(&self, index: PartitionIndex, partition: &Partition, plan: &Plan) -> PartitionState {
        let now = &partition.state;
        let unchanged = || PartitionState { partition_epoch: now.partition_epoch.next(), ..*now };
        self.settle(index, partition, plan).unwrap_or_else(unchanged)
    }

    /// The state that follows from a plan; none if nothing changes.
    pub fn settle(&self, index: PartitionIndex, partition: &Partition, plan: &Plan) -> Option<PartitionState> {
        let old = &partition.state;
        let mut new = PartitionState { isr: plan.isr, offline: plan.offline, recovery: plan.recovery, ..*old };
        new.elr = old.elr.without(plan.lost).without(plan.isr);
        let clean = self.elect(index, partition, &mut new, plan.election);
        // After a recovery, the log ends show which replicas are missing.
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
        // Without `fsync`, what the ISR commits next may be in memory only; but the ELR does not take part in that.
        new.flushed = plan.flushed.and(if self.flushes { new.isr.with(new.elr) } else { new.elr });
        if !clean {
            new.flushed = ReplicaSet::EMPTY; // what its leader takes for committed may be in memory only, too
        }
        if new == *old {
            return None;
        }
        if new.leader != old.leader {
            new.leader_epoch = old.leader_epoch.next(); // R11
        }
        if !clean {
            new.unclean_epoch = Some(new.leader_epoch); // R3
        }
        new.partition_epoch = old.partition_epoch.next();
        Some(new)
    }

    /// Finds a leader for `new`, whose ISR and ELR are as planned. False if it may lack committed records.
    fn elect(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        new: &mut PartitionState,
        election: Election,
    ) -> bool {
        let able = self.able(partition, new.offline);
        if let Some(place) = self.leader_from_isr(partition, new, election, &able) {
            lead(partition, new, place);
            return true;
        }
        if !new.isr.is_empty() {
            // The ISR's members have every committed record, so no other replica may lead: they will come back or be
            // fenced.
            nobody_leads(new);
            return true;
        }
        if let Some(place) = self.first(partition, new.elr, &able).filter(|_| !partition.awaits_recovery()) {
            lead(partition, new, place);
            new.isr = ReplicaSet::at(place);
            return true;
        }
        let Some(place) = self.last_resort(index, partition, new, election, &able) else {
            nobody_leads(new);
            return true;
        };
        lead(partition, new, place);
        new.isr = ReplicaSet::at(place);
        new.recovery = Recovery::Recovering;
        false
    }

    /// Finds a leader that may lack committed records.
    fn last_resort(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        new: &PartitionState,
        election: Election,
        able: &Able,
    ) -> Option<usize> {
        let is_unclean_allowed = self.unclean || election == Election::Unclean;
        if partition.awaits_recovery() && election != Election::Unclean {
            return self.after_recovery(index, partition, new, able);
        }
        let compares_logs =
            self.image.cluster().feature_level >= FeatureLevel::DATA_PROTECTION && !Mutant::LastLeaderElected.lives();
        if compares_logs && partition.replicas.len() > 1 {
            // The last leader is forgotten when it returns with an empty disk. Its log then counts as missing.
            let has_every_log = able.active == partition.all() && new.last_known_leader.is_some();
            let may_elect = is_unclean_allowed || new.elr.is_empty() && has_every_log;
            return self.most_complete(index, partition, election, able).filter(|_| may_elect);
        }
        if new.elr.is_empty() {
            let known = match new.last_known_leader {
                _ if partition.replicas.len() == 1 => ReplicaSet::at(0),
                Some(node) => partition.only(node),
                None => ReplicaSet::EMPTY,
            };
            if let Some(place) = known.and(able.active).first_place() {
                return Some(place);
            }
        }
        if !is_unclean_allowed {
            return None;
        }
        // What is being added may have copied nothing yet.
        let of_settled = self.first(partition, able.active.without(new.adding), able);
        of_settled.or_else(|| self.first(partition, able.active, able))
    }

    /// Finds the first leader after a recovery of the metadata. One replica that was complete according to that
    /// metadata must still exist. Otherwise the records are on a lost disk, or on a broker that has yet to register.
    fn after_recovery(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        new: &PartitionState,
        able: &Able,
    ) -> Option<usize> {
        let last_leader = new.last_known_leader.map_or(ReplicaSet::EMPTY, |node| partition.only(node));
        let has_log = |node| self.reported_end(node, index, partition).is_some_and(|end| end != LogEnd::MISSING);
        let is_ready = recovery::awaited_brokers(self.image).next().is_none()
            && partition
                .members(partition.all().without(able.active))
                .all(|node| self.image.nodes().get(node).is_none());
        // A last leader that has crashed is trusted only if it can be compared with all other replicas.
        let trusted = if able.active == partition.all() { new.elr.with(last_leader) } else { new.elr };
        let may_elect =
            partition.members(if self.unclean { able.active } else { trusted.and(able.active) }).any(has_log);
        self.most_complete(index, partition, Election::Keep, able).filter(|_| is_ready && may_elect)
    }

    /// Returns the log end that a node has reported for a partition without a leader.
    fn reported_end(&self, node: NodeId, index: PartitionIndex, partition: &Partition) -> Option<LogEnd> {
        // Logs can still change while the partition has a leader, and losing the leader starts a new epoch.
        let (leader_epoch, end) = self.image.nodes().get(node)?.log_ends.get(&(self.topic, index))?;
        (partition.state.leader.is_none() && *leader_epoch == partition.state.leader_epoch).then_some(*end)
    }

    /// Finds the active replica with the most complete log. Returns `None` until every active replica has reported.
    fn most_complete(
        &self,
        index: PartitionIndex,
        partition: &Partition,
        election: Election,
        able: &Able,
    ) -> Option<usize> {
        let reported_end = |node: NodeId| Some((node, self.reported_end(node, index, partition)?));
        // A broker with a full disk may be unable to open its log. That must not block an operator's request.
        let is_full = |node| election == Election::Unclean && self.image.nodes().get(node).is_some_and(Node::is_full);
        let awaited = partition.members(able.active).filter(|node| !is_full(*node) || reported_end(*node).is_some());
        let ends: Vec<(NodeId, LogEnd)> = awaited.map(reported_end).collect::<Option<_>>()?;
        let best = ends.iter().map(|(_, end)| *end).max()?;
        let most_complete = ends.iter().filter(|(_, end)| *end == best).map(|(node, _)| *node);
        self.first(partition, partition.set_of(most_complete).ok()?, able)
    }

    /// Finds the member of the ISR that leads.
    fn leader_from_isr(
        &self,
        partition: &Partition,
        new: &PartitionState,
        election: Election,
        able: &Able,
    ) -> Option<usize> {
        let leader = new.leader.map_or(ReplicaSet::EMPTY, |node| partition.only(node));
        let present = leader.and(new.isr).and(able.serving).first_place();
        let preferred = ReplicaSet::at(0).and(new.isr).and(able.willing).first_place();
        match election {
            Election::Preferred => preferred.or(present),
            Election::Move => self.best_known(partition, new.isr.and(able.willing)).or(present),
            Election::Keep | Election::Unclean => present,
        }
        .or_else(|| self.first(partition, new.isr, able))
    }

    /// The first of these that should lead, or else the first that can.
    fn first(&self, partition: &Partition, of: ReplicaSet, able: &Able) -> Option<usize> {
        let of_these = |able| self.best_known(partition, of.and(able));
        of_these(able.willing).or_else(|| of_these(able.active))
    }

    /// The first of these that clients have known for long enough, or else the one that they have known for longest.
    fn best_known(&self, partition: &Partition, of: ReplicaSet) -> Option<usize> {
        let candidates = || partition.members(of).filter_map(|node| self.image.nodes().get(node));
        let is_known = |node: &&Node| !has_returned_lately(node, self.now);
        let chosen = candidates().find(is_known).or_else(|| candidates().min_by_key(|node| node.epoch));
        partition.place(chosen?.id)
    }

    fn able(&self, partition: &Partition, offline: ReplicaSet) -> Able {
        let mut able = Able { serving: ReplicaSet::EMPTY, active: ReplicaSet::EMPTY, willing: ReplicaSet::EMPTY };
        for (place, node) in partition.replicas.iter().enumerate().filter(|(place, _)| !offline.has(*place)) {
            let Some(node) = self.image.nodes().get(*node) else { continue };
            let it = ReplicaSet::at(place);
            if node.state != NodeState::Fenced {
                able.serving = able.serving.with(it);
            }
            if node.state == NodeState::Active {
                able.active = able.active.with(it);
            }
            if node.is_willing() {
                able.willing = able.willing.with(it);
            }
        }
        able
    }
}

/// Whether a node has registered so lately that clients may still leave it alone.
pub(super) fn has_returned_lately(node: &Node, now: WallMillis) -> bool {
    now.apart(node.registered_at) < Duration::from_millis(RETURNED_LATELY_MS)
}

fn lead(partition: &Partition, new: &mut PartitionState, place: usize) {
    new.leader = Some(partition.replicas[place]);
    new.last_known_leader = None;
}

fn nobody_leads(new: &mut PartitionState) {
    new.last_known_leader = new.leader.or(new.last_known_leader);
    new.leader = None;
}

/// Settles every partition that has a replica on this node, each by a plan of its own.
pub(super) fn settle_hosted(
    draft: &mut Draft<'_>,
    node: NodeId,
    plan: impl Fn(TopicId, PartitionIndex, &Partition) -> Option<Plan>,
) {
    let mut changes = Changes::default();
    let mut judge: Option<Judge<'_>> = None;
    for (topic, index, partition) in draft.image().topics().hosted_by(node) {
        let Some(plan) = plan(topic.id, index, partition) else { continue };
        let judge = match &mut judge {
            Some(judge) if judge.topic == topic.id => judge,
            other => other.insert(Judge::of(draft, topic.id)),
        };
        judge.change(&mut changes, index, partition, &plan);
    }
    draft.record_changes(changes);
}

/// Settles every partition of a topic as it is: its rules have changed.
///
/// If it `begins_to_flush`, each gets a new partition epoch. A leader may have said that all is flushed when that was
/// promised before; it must not be heard now, when it was not promised in between.
pub(super) fn settle_topic(draft: &Draft<'_>, topic: TopicId, begins_to_flush: bool, changes: &mut Changes) {
    let judge = Judge::of(draft, topic);
    let partitions = draft.image().topics().get(topic).into_iter().flat_map(|topic| topic.partitions());
    for (index, partition) in partitions {
        let plan = Plan::same(partition, Election::Keep);
        if begins_to_flush {
            let state = judge.settle_anew(index, partition, &plan);
            changes.add(topic, PartitionChange { partition: index, state });
        } else {
            judge.change(changes, index, partition, &plan);
        }
    }
}

/// Records a node's log ends, and holds the elections that were waiting for them.
pub(super) fn report_log_ends(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    log_ends: &Arc<LogEnds>,
) -> Result<(), Refused> {
    upgrades::require(draft, FeatureLevel::DATA_PROTECTION)?;
    if draft.node(node, epoch)?.log_ends != *log_ends {
        draft.record(Fact::NodeLogEnds { node, log_ends: Arc::clone(log_ends) });
        settle_hosted(draft, node, |_, _, partition| {
            partition.state.leader.is_none().then(|| Plan::same(partition, Election::Keep))
        });
    }
    Ok(())
}

/// Asks for elections, because an operator wants them or leaders are to go back where they belong.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElectLeaders {
    pub kind: ElectionKind,
    /// None: every partition that needs one, a bounded number at a time.
    pub partitions: Option<Vec<(String, PartitionIndex)>>,
}

/// Kafka's two kinds of election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ElectionKind {
    /// The first replica of the list leads again, if it is in the ISR.
    Preferred,
    /// Any active replica leads, even if committed records are lost.
    Unclean,
}

pub(super) fn elect(draft: &mut Draft<'_>, request: &ElectLeaders) -> Vec<PartitionOutcome> {
    let wanted = match &request.partitions {
        Some(partitions) => partitions.clone(),
        None => needing(draft, request.kind),
    };
    let mut results = Vec::with_capacity(wanted.len());
    for (topic, partition) in wanted {
        let outcome = elect_one(draft, &topic, partition, request.kind);
        results.push(PartitionOutcome { topic, partition, outcome });
    }
    results
}

/// The partitions that such an election would help.
fn needing(draft: &Draft<'_>, kind: ElectionKind) -> Vec<(String, PartitionIndex)> {
    let all = draft.image().topics().iter_by_name().flat_map(|topic| {
        let judge = Judge::of(draft, topic.id);
        let needing = topic.partitions().filter(move |(index, partition)| {
            is_needed(partition, kind) && elected(&judge, *index, partition, kind).is_some()
        });
        needing.map(|(index, _)| (topic.name.to_string(), index))
    });
    all.take(ELECTIONS_PER_DECISION_MAX).collect()
}

/// The state after the election, if it brings what was asked for.
fn elected(
    judge: &Judge<'_>,
    index: PartitionIndex,
    partition: &Partition,
    kind: ElectionKind,
) -> Option<PartitionState> {
    let (election, wanted) = match kind {
        ElectionKind::Preferred => (Election::Preferred, Some(partition.preferred_leader())),
        ElectionKind::Unclean => (Election::Unclean, None),
    };
    let state = judge.settle(index, partition, &Plan::same(partition, election))?;
    let leader = state.leader?;
    wanted.is_none_or(|wanted| wanted == leader).then_some(state)
}

fn is_needed(partition: &Partition, kind: ElectionKind) -> bool {
    match kind {
        ElectionKind::Preferred => partition.state.leader != Some(partition.preferred_leader()),
        ElectionKind::Unclean => partition.state.leader.is_none(),
    }
}

fn elect_one(draft: &mut Draft<'_>, name: &str, index: PartitionIndex, kind: ElectionKind) -> Result<(), Refused> {
    let (topic, partition) = draft.partition_named(name, index)?;
    if !is_needed(partition, kind) {
        return Err(
            Refusal::ElectionNotNeeded.explained(format!("partition {name}-{index} has the leader it should have"))
        );
    }
    let Some(state) = elected(&Judge::of(draft, topic), index, partition, kind) else {
        let preferred = partition.preferred_leader();
        return Err(match kind {
            ElectionKind::Preferred => Refusal::PreferredLeaderNotAvailable
                .explained(format!("node {preferred} cannot lead {name}-{index}: it is not active and in sync")),
            ElectionKind::Unclean => Refusal::EligibleLeadersNotAvailable
                .explained(format!("no replica of {name}-{index} is active, or one has not reported its log end yet")),
        });
    };
    let mut changes = Changes::default();
    changes.add(topic, PartitionChange { partition: index, state });
    draft.record_changes(changes);
    Ok(())
}
