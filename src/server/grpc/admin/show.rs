//! Metadata as messages of the admin API: the only place where an image is converted for display.

use crate::base::ids::{DirectoryId, NodeId, PartitionIndex, Uuid};
use crate::base::limits::VOTER_SILENCE_MS_MAX;
use crate::broker::Offline;
use crate::controller::awaited_brokers;
use crate::controller::understood;
use crate::metadata::Image;
use crate::metadata::configs::{ConfigScope, FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE, QUORUM_MEMBER};
use crate::metadata::nodes::{Node, NodeState};
use crate::metadata::partitions::Partition;
use crate::metadata::record::FeatureLevel;
use crate::metadata::topics::Topic;
use crate::quorum::Member;
use crate::rpc::admin as proto;
use crate::rpc::controller::{MemberState, QuorumState};

pub(super) fn cluster(
    image: &Image,
    quorum: proto::QuorumStatus,
    answered_by: Option<NodeId>,
    offline: Vec<Offline>,
) -> proto::ClusterStatus {
    let cluster = image.cluster();
    let active = cluster.controller.filter(|_| quorum.leader.is_some());
    let active = active.map(|it| proto::Controller { node_id: it.node.0, epoch: it.epoch.0 });
    let mut partitions = proto::PartitionCounts::default();
    image.topics().iter().for_each(|topic| count(image, topic, &mut partitions));
    let mut nodes = nodes(image);
    for node in nodes.iter_mut().filter(|node| quorum.unreachable.contains(&node.node_id)) {
        node.set_state(proto::NodeState::Unreachable);
    }
    let awaiting = image.topics().iter().flat_map(Topic::partitions).filter(|(_, it)| it.awaits_recovery()).count();
    proto::ClusterStatus {
        partitions_awaiting_recovery: awaiting as u64,
        brokers_awaited: awaited_brokers(image).filter(|_| awaiting > 0).map(|node| node.0).collect(),
        cluster_id: cluster.id.unwrap_or_default().to_string(),
        answered_by: answered_by.map(|node| node.0),
        applied: image.applied().0,
        feature_level: cluster.feature_level.0,
        controller: active,
        nodes,
        topics: image.topics().count() as u64,
        partitions: Some(partitions),
        offline_replicas: offline.into_iter().map(offline_replica).collect(),
        quorum: Some(quorum),
        strays: image.nodes().iter().flat_map(strays).collect(),
    }
}

fn strays(node: &Node) -> impl Iterator<Item = proto::StrayTopic> {
    node.strays.iter().map(|(id, topic)| proto::StrayTopic {
        topic_id: id.to_string(),
        name: topic.name.clone(),
        node_id: node.id.0,
        partitions: topic.partitions.keys().map(|index| index.0).collect(),
        bytes: topic.bytes,
    })
}

pub(super) fn upgrade(image: &Image, quorum: &QuorumState) -> proto::Upgrade {
    let said = |it: &MemberState| Some((NodeId(it.member.as_ref()?.node_id), it.feature_level_max.map(FeatureLevel)));
    let controllers: Vec<_> = quorum.voters.iter().chain(&quorum.learners).filter_map(said).collect();
    let nodes = understood(image, &controllers).into_iter().map(|(node, level)| proto::NodeRelease {
        node_id: node.0,
        version: image.nodes().get(node).map(|node| node.registration.version.clone()),
        feature_level_max: level.0,
    });
    proto::Upgrade { feature_level: image.cluster().feature_level.0, nodes: nodes.collect() }
}

fn offline_replica(replica: Offline) -> proto::OfflineReplica {
    let Offline { topic, index, why, .. } = replica;
    proto::OfflineReplica { topic: topic.to_string(), partition: index.0, why: why.to_string() }
}

pub(super) fn nodes(image: &Image) -> Vec<proto::Node> {
    image.nodes().iter().map(|it| node(image, it)).collect()
}

pub(super) fn node(image: &Image, node: &Node) -> proto::Node {
    let registration = &node.registration;
    let listeners = registration.listeners.iter();
    let hosted = image.topics().hosted_by(node.id);
    let (replicas, leads) = hosted.fold((0, 0), |(replicas, leads), (_, _, partition)| {
        (replicas + 1, leads + u64::from(partition.state.leader == Some(node.id)))
    });
    proto::Node {
        node_id: node.id.0,
        broker_epoch: node.epoch.0,
        state: node_state(node.state).into(),
        draining: node.draining,
        is_controller: registration.roles.controller,
        is_broker: registration.roles.broker,
        listeners: listeners
            .map(|it| proto::Listener { name: it.name.clone(), host: it.host.clone(), port: it.port.into() })
            .collect(),
        peer_address: registration.peer_address.clone(),
        admin_address: registration.admin_address.clone(),
        rack: registration.rack.clone(),
        version: registration.version.clone(),
        replicas,
        leads,
        full_log_dirs: node.full_log_dirs.clone(),
        disk_bytes: node.disk_bytes,
        leader_throttled_rate: image.configs().copy_rate(node.id, LEADER_THROTTLED_RATE),
        follower_throttled_rate: image.configs().copy_rate(node.id, FOLLOWER_THROTTLED_RATE),
    }
}

/// What a removed node leaves behind: how many replicas are assigned to it, and how many of their partitions suffer.
pub(super) fn removed(image: &Image, id: NodeId) -> proto::RemovedNode {
    let mut removed = proto::RemovedNode { node_id: id.0, ..Default::default() };
    for (topic, _, partition) in image.topics().hosted_by(id) {
        let min_insync_replicas = image.configs().min_insync_replicas(topic.id);
        let one_if = |condition| u64::from(is_in(partition, condition, min_insync_replicas));
        removed.replicas += 1;
        removed.under_min_isr += one_if(proto::Condition::UnderMinIsr);
        removed.offline += one_if(proto::Condition::Offline);
    }
    removed
}

/// What would suffer without a node that does not suffer now.
pub(super) fn stopped(image: &Image, id: NodeId, quorum: &proto::QuorumStatus) -> proto::StopForecast {
    let votes = quorum.voters.iter().any(|voter| voter.node_id == id.0 && voter.problem.is_none());
    let keeps_quorum = quorum.leader.is_some() && !quorum.is_changing && (!votes || quorum.can_lose > 0);
    let can_lose = quorum.can_lose.saturating_sub(votes.into());
    let mut forecast = proto::StopForecast { node_id: id.0, keeps_quorum, can_lose, ..Default::default() };
    for (topic, _, partition) in image.topics().hosted_by(id) {
        let (state, own) = (&partition.state, partition.only(id));
        let min_isr = partition.effective_min_isr(image.configs().min_insync_replicas(topic.id));
        let falls_below = state.isr.len() >= min_isr && state.isr.without(own).len() < min_isr;
        let mut others = partition.members(state.isr.with(state.elr).without(own));
        let goes_offline = state.leader == Some(id) && !others.any(|node| image.nodes().is_active(node));
        forecast.under_min_isr += u64::from(falls_below);
        forecast.offline += u64::from(goes_offline);
    }
    forecast
}

pub(super) fn node_state(state: NodeState) -> proto::NodeState {
    match state {
        NodeState::Fenced => proto::NodeState::Fenced,
        NodeState::Active => proto::NodeState::Active,
        NodeState::ShuttingDown => proto::NodeState::ShuttingDown,
    }
}

/// The quorum as the active controller has described it, if there is one.
pub(super) fn quorum(image: &Image, state: &QuorumState) -> proto::QuorumStatus {
    let applied = image.applied().0;
    let mut voters: Vec<_> = state.voters.iter().map(|it| voter(image, it)).collect();
    voters.sort_by(|one, other| (one.node_id, &one.directory_id).cmp(&(other.node_id, &other.directory_id)));
    let present = voters.iter().filter(|voter| voter.problem.is_none()).count();
    let majority = voters.len() / 2 + 1;
    // The former disk of a node that votes again remains a learner for a few seconds, and needs no attention.
    let votes_again = |node_id| voters.iter().any(|voter| voter.node_id == node_id && voter.problem.is_none());
    let learners = state.learners.iter().map(|it| learner(image, it));
    let learners = learners.filter(|it| it.problem.is_none() || !votes_again(it.node_id)).collect();
    proto::QuorumStatus {
        leader: Some(state.leader),
        term: state.term,
        voters,
        learners,
        applied,
        can_lose: if state.is_changing { 0 } else { present.saturating_sub(majority) as u32 },
        is_changing: state.is_changing,
        unreachable: Vec::new(),
    }
}

/// Describes a quorum without a leader, from the last known voters and the nodes that did not answer a probe.
pub(super) fn lost_quorum(image: &Image, voters: Vec<Member>, mut unreachable: Vec<i32>) -> proto::QuorumStatus {
    unreachable.sort_unstable();
    let voter = |member: Member| proto::Voter {
        node_id: member.node.0,
        directory_id: member.directory.to_string(),
        problem: unreachable.contains(&member.node.0).then(|| "it is unreachable".to_owned()),
        peer_address: member.address,
    };
    let voters = voters.into_iter().map(voter).collect();
    proto::QuorumStatus { applied: image.applied().0, voters, unreachable, ..Default::default() }
}

fn voter(image: &Image, state: &MemberState) -> proto::Voter {
    let member = state.member.clone().unwrap_or_default();
    let directory = <[u8; 16]>::try_from(&member.directory_id[..]).map(Uuid).map(DirectoryId).unwrap_or_default();
    let is_heard = state.heard_ms_ago.is_some_and(|ago| ago <= VOTER_SILENCE_MS_MAX);
    proto::Voter {
        node_id: member.node_id,
        directory_id: directory.to_string(),
        problem: voter_problem(image.nodes().get(NodeId(member.node_id)), directory, is_heard).map(str::to_owned),
        peer_address: member.address,
    }
}

fn learner(image: &Image, state: &MemberState) -> proto::Voter {
    let mut learner = voter(image, state);
    let node = learner.node_id;
    if image.configs().value(&ConfigScope::Node(NodeId(node)), QUORUM_MEMBER) == Some("never") {
        learner.problem.get_or_insert(format!("its vote was taken: `dohle quorum add {node}` gives it back"));
    }
    learner
}

/// Why a voter does not count, as far as its node's registration tells.
fn voter_problem(node: Option<&Node>, directory: DirectoryId, is_heard: bool) -> Option<&'static str> {
    let is_fenced = node.is_some_and(Node::is_fenced);
    let has_other_disk = node.is_some_and(|node| !node.registration.directories.contains(&directory));
    // A node can be back with another disk before its old self is missed.
    if is_heard && (is_fenced || !has_other_disk) {
        None
    } else if has_other_disk {
        Some("its disk was replaced, and its vote was on the old one: a node with the controller role takes its place")
    } else if is_fenced {
        Some("it is down")
    } else {
        Some("the active controller does not hear it")
    }
}

pub(super) fn summary(image: &Image, topic: &Topic) -> proto::TopicSummary {
    let mut partitions = proto::PartitionCounts::default();
    count(image, topic, &mut partitions);
    let first = topic.partition(PartitionIndex(0));
    proto::TopicSummary {
        name: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        replication_factor: first.map_or(0, |partition| partition.replicas.len() as u32),
        is_internal: topic.is_internal(),
        partitions: Some(partitions),
    }
}

pub(super) fn topic(image: &Image, topic: &Topic) -> proto::Topic {
    let set = image.configs().of(&ConfigScope::Topic(topic.id));
    proto::Topic {
        summary: Some(summary(image, topic)),
        partitions: topic.partitions().map(|(index, it)| partition(topic, index, it)).collect(),
        configs: set.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
    }
}

/// The partitions of a topic that are in this condition.
pub(super) fn partitions_in(image: &Image, topic: &Topic, condition: proto::Condition) -> Vec<proto::Partition> {
    let min_insync_replicas = image.configs().min_insync_replicas(topic.id);
    let all = topic.partitions();
    all.filter(|(_, it)| is_in(it, condition, min_insync_replicas))
        .map(|(index, it)| partition(topic, index, it))
        .collect()
}

fn partition(topic: &Topic, index: PartitionIndex, partition: &Partition) -> proto::Partition {
    let state = &partition.state;
    proto::Partition {
        topic: topic.name.to_string(),
        partition: index.0,
        leader: state.leader.map(|leader| leader.0),
        leader_epoch: state.leader_epoch.0,
        partition_epoch: state.partition_epoch.0,
        replicas: partition.replicas.iter().map(|node| node.0).collect(),
        isr: partition.isr().map(|node| node.0).collect(),
        elr: partition.elr().map(|node| node.0).collect(),
        offline: partition.members(state.offline).map(|node| node.0).collect(),
        adding: partition.members(state.adding).map(|node| node.0).collect(),
        removing: partition.members(state.removing).map(|node| node.0).collect(),
    }
}

fn is_in(partition: &Partition, condition: proto::Condition, min_insync_replicas: usize) -> bool {
    let in_sync = partition.state.isr.len();
    match condition {
        proto::Condition::Any => true,
        proto::Condition::UnderReplicated => partition.is_under_replicated(),
        proto::Condition::UnderMinIsr => in_sync < partition.effective_min_isr(min_insync_replicas),
        proto::Condition::Offline => partition.state.leader.is_none(),
        proto::Condition::Reassigned => partition.is_reassigned(),
    }
}

fn count(image: &Image, topic: &Topic, counts: &mut proto::PartitionCounts) {
    let min_insync_replicas = image.configs().min_insync_replicas(topic.id);
    for (_, partition) in topic.partitions() {
        let one_if = |condition| u64::from(is_in(partition, condition, min_insync_replicas));
        counts.total += 1;
        counts.under_replicated += one_if(proto::Condition::UnderReplicated);
        counts.under_min_isr += one_if(proto::Condition::UnderMinIsr);
        counts.offline += one_if(proto::Condition::Offline);
    }
}
