//! Chooses the brokers for the replicas of new partitions.
//!
//! Replicas are assigned round-robin across racks, and round-robin across the nodes within each rack:
//!
//! ```text
//!   rack a: 1 2    rack b: 3 4          p0   p1   p2   p3  | p4   p5
//!                              leader    1    3    2    4  |  1    3     every node leads equally many partitions
//!                            follower    3    2    4    1  |  4    1     each round pairs the nodes differently
//! ```
//!
//! Each partition starts one rack after the previous partition, which spreads leaders across racks. Its followers are
//! on the next racks, so it spans as many racks as possible. Followers shift by one after each round, so that all nodes
//! share the load of a failed node. The starting position is derived from the topic id, so small topics start on
//! different nodes and added partitions continue the sequence.
//!
//! Nodes without a rack are treated as one rack. If there are enough active nodes with free disk space, only those are
//! used. A fenced node is never the leader. Draining and cordoned nodes get no replicas. Nodes that are shutting
//! down get none either, unless the topic needs them to reach a replication factor that the cluster has chosen by
//! itself.

use super::nodes::describe_awaited_readmission;
use super::{Rejection, RejectionCode};
use crate::base::ids::{NodeId, TopicId};
use crate::metadata::Image;
use crate::metadata::nodes::{Node, NodeState};
use crate::metadata::partitions::{MAX_REPLICAS, Partition, PartitionState, ReplicaSet};
use std::collections::BTreeMap;
use std::ops::Range;

/// A validated replica assignment for new partitions, in which every partition has an active leader.
pub(super) struct Assignment {
    partitions: Vec<Partition>,
}

impl Assignment {
    /// Chooses replicas for the given range of partition indexes.
    pub fn automatic(
        image: &Image,
        topic: TopicId,
        partitions: Range<usize>,
        replication_factor: usize,
    ) -> Result<Self, Rejection> {
        let usable = image.nodes().assignable().filter(|node| node.state != NodeState::ShuttingDown);
        Self::place(image, topic, partitions, replication_factor, usable.collect())
    }

    /// Like [`Self::automatic`], for a replication factor that was derived from the number of brokers. That number
    /// includes brokers that are shutting down, so that a rolling restart neither fails nor weakens a new topic.
    pub fn with_capped_factor(
        image: &Image,
        topic: TopicId,
        partitions: Range<usize>,
        replication_factor: usize,
    ) -> Result<Self, Rejection> {
        Self::automatic(image, topic, partitions.clone(), replication_factor).or_else(|_| {
            Self::place(image, topic, partitions, replication_factor, image.nodes().assignable().collect())
        })
    }

    fn place(
        image: &Image,
        topic: TopicId,
        partitions: Range<usize>,
        replication_factor: usize,
        usable: Vec<&Node>,
    ) -> Result<Self, Rejection> {
        let active: Vec<&Node> = usable.iter().copied().filter(|node| node.is_active()).collect();
        if usable.len() < replication_factor {
            let count = usable.len();
            let reason = format!(
                "The target replication factor of {replication_factor} cannot be reached because only {count} \
                 broker(s) are registered and accept new replicas"
            );
            return Err(placement_error(replication_factor, &reason));
        }
        if active.is_empty() {
            let reason = "every active broker is being drained: stop draining one, or start another broker";
            return Err(placement_error(replication_factor, reason));
        }
        let not_full: Vec<&Node> = active.iter().copied().filter(|node| !node.is_full()).collect();
        let enough = [&not_full, &active].into_iter().find(|nodes| nodes.len() >= replication_factor);
        let placer = ReplicaPlacer::new(enough.unwrap_or(&usable), topic);
        let is_favored = |node: NodeId| image.nodes().get(node).is_some_and(Node::accepts_load);
        let build = |index| {
            let mut replicas = placer.replicas(index, replication_factor);
            if !replicas.iter().any(|node| image.nodes().is_active(*node)) {
                replicas[replication_factor - 1] = active[index % active.len()].id; // the leader must be active
            }
            // Sort the best leader to the front: prefer active nodes, and among them those that accept new load.
            replicas.sort_by_key(|node| (!image.nodes().is_active(*node), !is_favored(*node)));
            new_partition(image, &replicas)
        };
        Ok(Self { partitions: partitions.filter_map(build).collect() })
    }

    /// Validates a manual assignment. `factor` is the required replica count and defaults to that of the first
    /// partition.
    pub fn manual(image: &Image, replicas: &[&[NodeId]], factor: Option<usize>) -> Result<Self, Rejection> {
        let factor = factor.or_else(|| replicas.first().map(|first| first.len())).unwrap_or(0);
        let mut partitions = Vec::with_capacity(replicas.len());
        for nodes in replicas {
            check_replicas(image, nodes, factor)?;
            check_admitted(image, nodes.iter().copied())?;
            let no_leader = || RejectionCode::InvalidReplicaAssignment.because(ALL_BROKERS_FENCED);
            partitions.push(new_partition(image, nodes).ok_or_else(no_leader)?);
        }
        Ok(Self { partitions })
    }

    /// Returns the new partitions. If the topic's durability is `fsync`, their ISR members start out marked as flushed
    /// to disk, because their logs are empty.
    pub fn into_partitions(mut self, image: &Image, topic: TopicId) -> Vec<Partition> {
        if image.configs().commits_are_flushed(topic) {
            self.partitions.iter_mut().for_each(|partition| partition.state.flushed = partition.state.isr);
        }
        self.partitions
    }
}

const ALL_BROKERS_FENCED: &str =
    "All brokers specified in the manual partition assignment for a partition are fenced or in controlled shutdown.";

fn placement_error(replication_factor: usize, reason: &str) -> Rejection {
    let reason = format!("Unable to replicate the partition {replication_factor} time(s): {reason}");
    RejectionCode::InvalidReplicationFactor.because(reason)
}

/// Fails if no broker is active to lead new partitions. During cluster startup, this failure is temporary.
pub(super) fn check_active_broker(image: &Image) -> Result<(), Rejection> {
    if image.nodes().iter().any(|node| node.is_broker() && node.is_active()) {
        return Ok(());
    }
    Err(RejectionCode::BrokerNotAvailable.because("no broker is active"))
}

/// Checks that the replication factor is within the supported range.
pub(super) fn check_factor(replication_factor: usize) -> Result<(), Rejection> {
    if (1..=MAX_REPLICAS).contains(&replication_factor) {
        return Ok(());
    }
    let reason = format!("the replication factor must be between 1 and {MAX_REPLICAS}, not {replication_factor}");
    Err(RejectionCode::InvalidReplicationFactor.because(reason))
}

pub(super) fn check_replicas(image: &Image, replicas: &[NodeId], factor: usize) -> Result<(), Rejection> {
    if replicas.len() > MAX_REPLICAS {
        return check_factor(replicas.len()); // fail early, because the duplicate check below is quadratic
    }
    let unknown = |node: &&NodeId| !image.nodes().get(**node).is_some_and(Node::is_broker);
    let duplicate = replicas.iter().enumerate().find(|(slot, node)| replicas[..*slot].contains(node));
    let reason = if replicas.is_empty() {
        "The manual partition assignment includes an empty replica list.".to_owned()
    } else if let Some((_, node)) = duplicate {
        format!("The manual partition assignment includes the broker {node} more than once.")
    } else if let Some(node) = replicas.iter().find(unknown) {
        format!("The manual partition assignment includes broker {node}, but no such broker is registered.")
    } else if replicas.len() != factor {
        format!(
            "The manual partition assignment includes a partition with {} replica(s), but this is not consistent with \
             previous partitions, which have {factor} replica(s).",
            replicas.len()
        )
    } else {
        return Ok(());
    };
    Err(RejectionCode::InvalidReplicaAssignment.because(reason))
}

/// Fails if one of the nodes that are to get a new replica awaits readmission. Unlike a drain, that also overrides a
/// manual assignment, because tools build theirs from the list of running brokers.
pub(super) fn check_admitted(image: &Image, mut nodes: impl Iterator<Item = NodeId>) -> Result<(), Rejection> {
    match nodes.find(|node| image.nodes().get(*node).is_some_and(|it| it.awaits_readmission)) {
        Some(node) => Err(RejectionCode::InvalidReplicaAssignment.because(describe_awaited_readmission(node))),
        None => Ok(()),
    }
}

/// Creates an empty partition with all active replicas in the ISR. Returns `None` if no replica is active.
fn new_partition(image: &Image, replicas: &[NodeId]) -> Option<Partition> {
    let active = |slot: &usize| image.nodes().is_active(replicas[*slot]);
    let isr = (0..replicas.len()).filter(active).fold(ReplicaSet::EMPTY, |set, slot| set.with(ReplicaSet::at(slot)));
    let leader = replicas[isr.first_position()?];
    let state = PartitionState { isr, leader: Some(leader), ..PartitionState::default() };
    Some(Partition { replicas: replicas.into(), state })
}

/// Assigns replicas to racks and nodes in round-robin order.
struct ReplicaPlacer {
    racks: Vec<Vec<NodeId>>,
    nodes: usize,
    /// The starting position of the round-robin, which selects the first rack and the first node within that rack.
    start: usize,
}

impl ReplicaPlacer {
    fn new(nodes: &[&Node], topic: TopicId) -> Self {
        let mut racks: BTreeMap<Option<&str>, Vec<NodeId>> = BTreeMap::new();
        for node in nodes {
            racks.entry(node.registration.rack.as_deref()).or_default().push(node.id);
        }
        let bytes = topic.0.0;
        let start = u32::from_le_bytes([bytes[12], bytes[13], bytes[14], bytes[15]]) as usize;
        Self { racks: racks.into_values().collect(), nodes: nodes.len(), start }
    }

    /// Returns `count` replicas for partition `index`, with the leader first.
    fn replicas(&self, index: usize, count: usize) -> Vec<NodeId> {
        assert!(count <= self.nodes, "cannot place {count} replicas on {} nodes", self.nodes);
        let racks = self.racks.len();
        let turn = self.start % self.nodes + index;
        let round = index / self.nodes;
        let mut replicas = Vec::with_capacity(count);
        for step in 0.. {
            if replicas.len() == count {
                break;
            }
            let rack = &self.racks[(turn + step) % racks];
            let lap = step / racks;
            if lap < rack.len() {
                let first = (turn + step % racks) / racks + if step % racks == 0 { 0 } else { round };
                replicas.push(rack[(first + offset_in_rack(lap, round, rack.len())) % rack.len()]);
            }
        }
        replicas
    }
}

/// Picks the node for a partition's next replica in a rack that already has `lap` of its replicas. Returns the node's
/// distance, in the rack's node list, from the node that holds the first of those replicas.
fn offset_in_rack(lap: usize, round: usize, rack_len: usize) -> usize {
    if lap == 0 { 0 } else { 1 + (lap - 1 + round) % (rack_len - 1) }
}
