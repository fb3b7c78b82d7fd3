//! The advice on how topics are spread over the brokers.
//!
//! Racks and replica lists can make an even spread impossible. Advice is therefore given only if its command would
//! change something, which for `dohle rebalance apply` means that the planner has such a plan.

use std::collections::BTreeMap;

use super::finding::{Finding, Resource};
use super::ids::Id;
use super::state::ClusterState;
use crate::base::ids::{NodeId, PartitionIndex};
use crate::metadata::Image;
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;

/// The replication factor to suggest. It is the lowest at which a topic accepts writes while one node is down.
const SUGGESTED_REPLICAS: usize = 3;

/// The number of a topic's partitions that each broker leads.
type LeaderCounts = BTreeMap<NodeId, usize>;

/// The planned preferred leader of each partition that a rebalance would change.
type PlannedLeaders<'a> = BTreeMap<(&'a str, PartitionIndex), NodeId>;

pub(super) fn check(state: &ClusterState, findings: &mut Vec<Finding>) {
    let image = &*state.image;
    if !is_settled(image) {
        return;
    }
    let brokers = find_eligible_brokers(image);
    let user_topics = || state.topics().filter(|topic| !image.is_internal_topic(&topic.name));
    findings.extend(user_topics().filter_map(|topic| check_replicas(topic, brokers.len())));

    let mut planned = PlannedLeaders::new();
    for step in state.plan.iter() {
        let leader = step.replicas.iter().flatten().next();
        planned.extend(leader.map(|leader| ((step.topic.as_str(), step.partition), *leader)));
    }
    findings.extend(user_topics().filter_map(|topic| check_leaders(topic, &brokers, &planned)));
    for id in brokers.into_iter().filter(|id| is_empty(image, *id)) {
        let planned = state.plan.iter().filter(|step| step.replicas.iter().flatten().any(|node| *node == id)).count();
        if planned > 0 {
            let sentence = format!("Node {id} has no replicas, because partitions do not move by themselves.");
            let finding = Finding::new(Id::NodeEmpty, Resource::Node(id), sentence);
            findings.push(finding.with_evidence("planned replicas", planned).with_command(&["rebalance", "apply"]));
        }
    }
}

/// Returns whether a rebalance plan could lead to advice. Planning is slow, and an even cluster does not need it.
pub(super) fn needs_plan(image: &Image) -> bool {
    let brokers = find_eligible_brokers(image);
    let is_skewed = |topic: &Topic| skew(&count_leaders(topic, &brokers, |_, it| Some(it.preferred_leader()))) > 1;
    let mut user_topics = image.topics().iter().filter(|topic| !image.is_internal_topic(&topic.name));
    is_settled(image) && (brokers.iter().any(|id| is_empty(image, *id)) || user_topics.any(is_skewed))
}

/// Returns whether all brokers are up, and no replica is catching up or moving. Until then, an imbalance is expected.
fn is_settled(image: &Image) -> bool {
    let are_brokers_up = image.nodes().iter().all(|node| !node.is_broker() || node.is_active());
    let mut partitions = image.topics().iter().flat_map(Topic::partitions);
    are_brokers_up && partitions.all(|(_, it)| !it.is_under_replicated() && !it.is_reassigning())
}

fn find_eligible_brokers(image: &Image) -> Vec<NodeId> {
    image.nodes().assignable().filter(|node| node.accepts_load()).map(|node| node.id).collect()
}

fn is_empty(image: &Image, id: NodeId) -> bool {
    image.topics().hosted_by(id).next().is_none()
}

fn check_replicas(topic: &Topic, brokers: usize) -> Option<Finding> {
    let single = topic.partitions().filter(|(_, partition)| partition.replicas.len() == 1).count();
    if single == 0 || brokers < 2 {
        return None;
    }
    let name = &*topic.name;
    let sentence = format!("{name} has only one replica, so the loss of one disk loses records.");

    // The command sets the factor of every partition, and must not take replicas from those that have more.
    let highest = topic.partitions().map(|(_, partition)| partition.original_replicas().count()).max()?;
    let factor = SUGGESTED_REPLICAS.min(brokers).max(highest).to_string();
    let finding = Finding::new(Id::OneReplica, Resource::Topic(name.to_owned()), sentence)
        .with_evidence("partitions with one replica", single)
        .with_named_command(&["topic", "set-replication-factor"], &[name, &factor]);
    Some(Finding { count: Some(single as u64), ..finding })
}

fn check_leaders(topic: &Topic, brokers: &[NodeId], planned: &PlannedLeaders<'_>) -> Option<Finding> {
    let name = &*topic.name;
    let current = count_leaders(topic, brokers, |_, partition| partition.state.leader);
    if skew(&current) <= 1 {
        return None;
    }

    // An election moves no data, so it comes first.
    let preferred = count_leaders(topic, brokers, |_, partition| Some(partition.preferred_leader()));
    let rebalanced = count_leaders(topic, brokers, |index, partition| {
        Some(planned.get(&(name, index)).copied().unwrap_or_else(|| partition.preferred_leader()))
    });
    let are_preferred_eligible = topic.partitions().all(|(_, it)| brokers.contains(&it.preferred_leader()));
    let command: &[&str] = if are_preferred_eligible && skew(&preferred) <= 1 {
        &["partition", "elect", "--all"]
    } else if skew(&rebalanced) < skew(&preferred) && skew(&rebalanced) < skew(&current) {
        &["rebalance", "apply"]
    } else {
        return None;
    };

    let (busiest, most) = current.iter().max_by_key(|(_, leaders)| **leaders)?;
    let (idlest, fewest) = current.iter().min_by_key(|(_, leaders)| **leaders)?;
    let sentence =
        format!("The leaders of {name} are uneven: node {busiest} leads {most}, and node {idlest} leads {fewest}.");
    let finding = Finding::new(Id::LeadersSkewed, Resource::Topic(name.to_owned()), sentence);
    Some(finding.with_evidence("partitions", topic.partition_count()).with_command(command))
}

fn count_leaders(
    topic: &Topic,
    brokers: &[NodeId],
    leader_of: impl Fn(PartitionIndex, &Partition) -> Option<NodeId>,
) -> LeaderCounts {
    // One partition cannot be spread, and clusters with very many topics have mostly those.
    if topic.partition_count() < 2 {
        return LeaderCounts::new();
    }
    let mut counts: LeaderCounts = brokers.iter().map(|id| (*id, 0)).collect();
    for leader in topic.partitions().filter_map(|(index, partition)| leader_of(index, partition)) {
        counts.entry(leader).and_modify(|leaders| *leaders += 1);
    }
    counts
}

/// Returns how many more partitions the busiest broker leads than the idlest.
fn skew(counts: &LeaderCounts) -> usize {
    counts.values().max().zip(counts.values().min()).map_or(0, |(most, fewest)| most - fewest)
}
