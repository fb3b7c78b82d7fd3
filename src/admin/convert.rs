//! Converts metadata images and quorum state into admin API messages.

use std::fmt::Display;
use std::sync::Arc;

use crate::base::ids::{DirectoryId, NodeId, PartitionIndex, TopicId, Uuid};
use crate::broker::OfflineReplica;
use crate::config::listener::Protocol;
use crate::controller::{awaited_brokers, supported_levels};
use crate::grpc::admin as proto;
use crate::grpc::controller::{MemberState, QuorumState};
use crate::metadata::Image;
use crate::metadata::acls::{Acl, Operation};
use crate::metadata::configs::{ConfigScope, FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE, QUORUM_MEMBER};
use crate::metadata::nodes::{BrokerEndpoint, Node, NodeState};
use crate::metadata::partitions::Partition;
use crate::metadata::record::{FeatureLevel, RecordOrigin};
use crate::metadata::security::SecurityStage;
use crate::metadata::topics::Topic;
use crate::quorum::Member;
use crate::quorum::limits::MAX_VOTER_SILENCE;
use crate::server::http_auth::Caller;

fn listener(image: &Image, endpoint: &BrokerEndpoint) -> proto::Listener {
    let is_converted = endpoint.protocol == Protocol::Plaintext && image.security_stage() >= SecurityStage::Audit;
    let protocol = if is_converted { Protocol::SaslSsl } else { endpoint.protocol };
    let BrokerEndpoint { name, host, port, .. } = endpoint.clone();
    proto::Listener { name, host, port: port.into(), security_protocol: protocol.name().to_owned() }
}

/// Removes everything from a node that Kafka's Metadata API does not tell every client.
pub(super) fn public_node(node: proto::Node) -> proto::Node {
    let proto::Node { node_id, state, is_broker, listeners, rack, .. } = node;
    proto::Node { node_id, state, is_broker, listeners, rack, ..Default::default() }
}

pub(super) fn cluster(
    image: &Image,
    quorum: proto::QuorumStatus,
    responder_id: Option<NodeId>,
    offline: Vec<OfflineReplica>,
) -> proto::ClusterStatus {
    let cluster = image.cluster();
    let active = cluster.controller.filter(|_| quorum.leader.is_some());
    let active = active.map(|it| proto::Controller { node_id: it.node.0, epoch: it.epoch.0 });
    let mut partitions = proto::PartitionCounts::default();
    image.topics().iter().for_each(|topic| add_counts(image, topic, &mut partitions));
    let mut nodes = nodes(image);
    for node in nodes.iter_mut().filter(|node| quorum.unreachable.contains(&node.node_id)) {
        node.set_state(proto::NodeState::Unreachable);
    }
    for node in nodes.iter_mut().filter(|node| quorum.wiped.contains(&node.node_id)) {
        node.set_state(proto::NodeState::Wiped);
    }
    let awaiting = image.awaiting_recovery().count();
    proto::ClusterStatus {
        partitions_awaiting_recovery: awaiting as u64,
        awaited_brokers: awaited_brokers(image).filter(|_| awaiting > 0).map(|node| node.0).collect(),
        cluster_id: cluster.id.unwrap_or_default().to_string(),
        responder_id: responder_id.map(|node| node.0),
        applied_index: image.applied().0,
        feature_level: cluster.feature_level.0,
        controller: active,
        nodes,
        topics: image.topics().count() as u64,
        partitions: Some(partitions),
        offline_replicas: offline.into_iter().map(offline_replica).collect(),
        quorum: Some(quorum),
        strays: strays(image),
        security: None,
        findings: Vec::new(),
        opening_logs: 0,
        reported_index: None,
        displaced_leaders: count_displaced_leaders(image, |_| true),
        leaders_awaiting_moves: count_displaced_leaders(image, is_copying_to_preferred_leader),
    }
}

fn is_copying_to_preferred_leader(partition: &Partition) -> bool {
    partition.is_in(partition.preferred_leader(), partition.state.adding.without(partition.state.isr))
}

/// Counts the selected partitions that should return to their preferred leader. A draining or full node gets none back.
fn count_displaced_leaders(image: &Image, is_selected: fn(&Partition) -> bool) -> u64 {
    let is_displaced = |partition: &Partition| {
        let preferred = partition.preferred_leader();
        partition.state.leader != Some(preferred) && image.nodes().get(preferred).is_some_and(Node::accepts_load)
    };
    let partitions = image.topics().iter().flat_map(Topic::partitions);
    partitions.filter(|(_, partition)| is_selected(partition) && is_displaced(partition)).count() as u64
}

pub(super) fn strays(image: &Image) -> Vec<proto::StrayTopic> {
    image.nodes().iter().flat_map(strays_on_node).collect()
}

fn strays_on_node(node: &Node) -> impl Iterator<Item = proto::StrayTopic> {
    node.strays.iter().map(|(id, topic)| proto::StrayTopic {
        topic_id: id.to_string(),
        name: topic.name.clone(),
        node_id: node.id.0,
        partitions: topic.partitions.keys().map(|index| index.0).collect(),
        bytes: topic.bytes,
    })
}

pub(super) fn upgrade(image: &Image, quorum: &QuorumState) -> proto::UpgradeStatus {
    let to_level =
        |it: &MemberState| Some((NodeId(it.member.as_ref()?.node_id), it.max_feature_level.map(FeatureLevel)));
    let controllers: Vec<_> = quorum.voters.iter().chain(&quorum.learners).filter_map(to_level).collect();
    let nodes = supported_levels(image, &controllers).into_iter().map(|(node, level)| proto::NodeVersion {
        node_id: node.0,
        version: image.nodes().get(node).map(|node| node.registration.version.clone()),
        max_feature_level: level.0,
    });
    proto::UpgradeStatus { feature_level: image.cluster().feature_level.0, nodes: nodes.collect() }
}

pub(super) fn offline_replica(replica: OfflineReplica) -> proto::OfflineReplica {
    let OfflineReplica { topic, index, reason, .. } = replica;
    proto::OfflineReplica { topic: topic.to_string(), partition: index.0, reason: reason.to_string() }
}

pub(super) fn nodes(image: &Image) -> Vec<proto::Node> {
    image.nodes().iter().map(|it| node(image, it)).collect()
}

pub(super) fn node(image: &Image, node: &Node) -> proto::Node {
    let registration = &node.registration;
    let listeners = registration.listeners.iter();
    let mut replicas = 0;
    let mut leaders = 0;
    let mut impaired_replicas = 0;
    for (_, _, partition) in image.topics().hosted_by(node.id) {
        replicas += 1;
        leaders += u64::from(partition.state.leader == Some(node.id));
        impaired_replicas += u64::from(partition.is_in(node.id, partition.state.impaired));
    }
    proto::Node {
        sole_deleted_replicas: image.restorable().count_sole_copies(image.nodes(), node.id),
        unclaimed_strays: image.count_unclaimed_strays(node.id),
        is_barred_from_quorum: is_barred_from_quorum(image, node.id),
        node_id: node.id.0,
        broker_epoch: node.epoch.0,
        state: node_state(node.state).into(),
        draining: node.draining,
        awaits_readmission: node.awaits_readmission,
        is_controller: registration.roles.controller,
        is_broker: registration.roles.broker,
        listeners: listeners.map(|endpoint| listener(image, endpoint)).collect(),
        peer_address: registration.peer_address.clone(),
        admin_address: registration.admin_address.clone(),
        rack: registration.rack.clone(),
        version: registration.version.clone(),
        replicas,
        leaders,
        impaired_replicas,
        full_log_dirs: node.full_log_dirs.clone(),
        disk_bytes: node.disk_bytes,
        leader_throttled_rate: image.configs().throttle_rate(node.id, LEADER_THROTTLED_RATE),
        follower_throttled_rate: image.configs().throttle_rate(node.id, FOLLOWER_THROTTLED_RATE),
    }
}

/// Counts a removed node's partitions: in total, those that are offline, and those below the minimum ISR size.
pub(super) fn removal_impact(image: &Image, id: NodeId) -> proto::RemovedNode {
    let mut removed = proto::RemovedNode { node_id: id.0, ..Default::default() };
    for (topic, _, partition) in image.topics().hosted_by(id) {
        let min_insync_replicas = image.configs().min_insync_replicas(topic.id);
        let count_if = |condition| u64::from(has_condition(partition, condition, min_insync_replicas));
        removed.replicas += 1;
        removed.under_min_isr += count_if(proto::Condition::UnderMinIsr);
        removed.offline += count_if(proto::Condition::Offline);
    }
    removed
}

/// Returns whether a node is fenced or stopping. It cannot be relied on then, even if it is still a voter or in an ISR.
fn is_inactive(image: &Image, node: NodeId) -> bool {
    image.nodes().get(node).is_some_and(|it| !it.is_active())
}

/// Counts the voters that can fail without losing the quorum, beyond those that have a problem or are down.
fn count_spare_voters(quorum: &proto::QuorumStatus, is_down: impl Fn(NodeId) -> bool) -> u32 {
    if quorum.leader.is_none() || quorum.is_reconfiguring {
        return 0;
    }
    let available = quorum.voters.iter().filter(|it| it.problem.is_none() && !is_down(NodeId(it.node_id))).count();
    let majority = quorum.voters.len() / 2 + 1;
    available.saturating_sub(majority) as u32
}

/// Predicts which new problems stopping a node would cause for partitions and the quorum.
pub(super) fn stop_impact(image: &Image, id: NodeId, quorum: &proto::QuorumStatus) -> proto::CanStopReply {
    let is_down = |node: NodeId| node != id && (is_inactive(image, node) || quorum.unreachable.contains(&node.0));
    let tolerance = count_spare_voters(quorum, is_down);
    let is_voter = quorum.voters.iter().any(|voter| voter.problem.is_none() && voter.node_id == id.0);
    let keeps_quorum = quorum.leader.is_some() && !quorum.is_reconfiguring && (!is_voter || tolerance > 0);
    let failure_tolerance = tolerance.saturating_sub(is_voter.into());

    // A stable quorum of one or two voters needs all of them, however long the caller waits.
    let is_minimal_quorum = quorum.leader.is_some() && !quorum.is_reconfiguring && quorum.voters.len() < 3;
    let mut impact = proto::CanStopReply { node_id: id.0, keeps_quorum, failure_tolerance, ..Default::default() };
    impact.has_controller = quorum.leader.is_some();
    impact.is_worth_waiting = !keeps_quorum && !is_minimal_quorum;
    for (topic, _, partition) in image.topics().hosted_by(id) {
        let state = &partition.state;
        if !partition.is_in(id, state.isr) {
            continue;
        }
        // An ELR member may have lost records since it left the ISR, so only the ISR is sure to have a successor.
        let others = state.isr.without(partition.only(id)).without(state.offline);
        let remaining = partition.members(others).filter(|node| !is_down(*node)).count();
        let min_isr = partition.effective_min_isr(image.configs().min_insync_replicas(topic.id));
        let falls_below_min_isr = state.isr.len() >= min_isr && remaining < min_isr;
        impact.under_min_isr += u64::from(falls_below_min_isr);
        impact.offline += u64::from(remaining == 0);

        // At best, all other replicas will be in sync.
        let at_best = partition.replicas.len() - 1;
        impact.is_worth_waiting |= (falls_below_min_isr && at_best >= min_isr) || (remaining == 0 && at_best > 0);
    }
    impact
}

pub(super) fn node_state(state: NodeState) -> proto::NodeState {
    match state {
        NodeState::Fenced => proto::NodeState::Fenced,
        NodeState::Active => proto::NodeState::Active,
        NodeState::ShuttingDown => proto::NodeState::ShuttingDown,
    }
}

/// Converts the quorum state that the active controller reported.
pub(super) fn quorum(image: &Image, state: &QuorumState) -> proto::QuorumStatus {
    let applied = image.applied().0;
    let mut voters: Vec<_> = state.voters.iter().map(|it| voter(image, it)).collect();
    voters.sort_by(|one, other| (one.node_id, &one.directory_id).cmp(&(other.node_id, &other.directory_id)));
    // After a voter's disk is replaced, its old identity remains a learner for a few seconds. Hide that learner,
    // because the operator need not act on it.
    let is_healthy_voter = |node_id| voters.iter().any(|voter| voter.node_id == node_id && voter.problem.is_none());
    let learners = state.learners.iter().map(|it| learner(image, it));
    let learners = learners.filter(|it| it.problem.is_none() || !is_healthy_voter(it.node_id)).collect();
    let status = proto::QuorumStatus {
        leader: Some(state.leader),
        term: state.term,
        voters,
        learners,
        applied_index: applied,
        failure_tolerance: 0,
        is_reconfiguring: state.is_reconfiguring,
        unreachable: Vec::new(),
        wiped: Vec::new(),
        election_micros: state.election_micros.clone(),
    };

    // Contact does not prove that a voter can store entries. One whose disk hangs can stay in contact, but is fenced.
    let failure_tolerance = count_spare_voters(&status, |node| is_inactive(image, node));
    proto::QuorumStatus { failure_tolerance, ..status }
}

/// Builds the status of a quorum that has no leader. Lists the last known voters and the unreachable nodes.
pub(super) fn leaderless_quorum(image: &Image, voters: Vec<Member>, mut unreachable: Vec<i32>) -> proto::QuorumStatus {
    unreachable.sort_unstable();
    let voter = |member: Member| proto::Voter {
        node_id: member.node.0,
        directory_id: member.directory.to_string(),
        problem: unreachable.contains(&member.node.0).then(|| "the node is unreachable".to_owned()),
        peer_address: member.address,
    };
    let voters = voters.into_iter().map(voter).collect();
    proto::QuorumStatus { applied_index: image.applied().0, voters, unreachable, ..Default::default() }
}

fn voter(image: &Image, state: &MemberState) -> proto::Voter {
    let member = state.member.clone().unwrap_or_default();
    let directory = <[u8; 16]>::try_from(&member.directory_id[..]).map(Uuid).map(DirectoryId).unwrap_or_default();
    let is_in_contact = state.last_contact_ms_ago.is_some_and(|ago| u128::from(ago) <= MAX_VOTER_SILENCE.as_millis());
    proto::Voter {
        node_id: member.node_id,
        directory_id: directory.to_string(),
        problem: voter_problem(image.nodes().get(NodeId(member.node_id)), directory, is_in_contact).map(str::to_owned),
        peer_address: member.address,
    }
}

fn learner(image: &Image, state: &MemberState) -> proto::Voter {
    let mut learner = voter(image, state);
    let node = learner.node_id;
    if is_barred_from_quorum(image, NodeId(node)) {
        learner
            .problem
            .get_or_insert(format!("the node was removed as a voter; run `dohle quorum add {node}` to add it back"));
    }
    learner
}

fn is_barred_from_quorum(image: &Image, node: NodeId) -> bool {
    image.configs().value(&ConfigScope::Node(node), QUORUM_MEMBER) == Some("never")
}

/// Returns why a voter is not participating in the quorum, based on its node's registration, or `None` if healthy.
fn voter_problem(node: Option<&Node>, directory: DirectoryId, is_in_contact: bool) -> Option<&'static str> {
    let is_fenced = node.is_some_and(Node::is_fenced);
    let has_other_disk = node.is_some_and(|node| !node.registration.directories.contains(&directory));
    // Recent contact does not prove that the voter is healthy: its node may have just restarted with a new disk.
    if is_in_contact && (is_fenced || !has_other_disk) {
        None
    } else if has_other_disk {
        Some("the voter's disk was replaced; a node with the controller role will take over as voter")
    } else if is_fenced {
        Some("the node is down")
    } else {
        Some("the active controller has no contact with the node")
    }
}

pub(super) fn summary(image: &Image, topic: &Topic) -> proto::TopicSummary {
    let mut partitions = proto::PartitionCounts::default();
    add_counts(image, topic, &mut partitions);
    let mirror = image.mirrors().unpromoted(topic.id).and_then(|link| image.mirrors().get(link.mirror));
    proto::TopicSummary {
        name: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        replication_factor: replication_factor(topic),
        is_internal: image.is_internal_topic(&topic.name),
        partitions: Some(partitions),
        mirror: mirror.map(|mirror| mirror.name.to_string()),
    }
}

/// Returns the replication factor of the topic's first partition. Replicas that are being added do not count yet.
pub(super) fn replication_factor(topic: &Topic) -> u32 {
    topic.partition(PartitionIndex(0)).map_or(0, |partition| partition.original_replicas().count() as u32)
}

pub(super) fn topic(image: &Image, topic: &Topic) -> proto::Topic {
    let partitions = topic.partitions().map(|(index, it)| partition(topic, index, it)).collect();
    proto::Topic { partitions, ..topic_without_partitions(image, topic) }
}

pub(super) fn topic_without_partitions(image: &Image, topic: &Topic) -> proto::Topic {
    let overrides = image.configs().entries(&ConfigScope::Topic(topic.id));
    proto::Topic {
        summary: Some(summary(image, topic)),
        partitions: Vec::new(),
        configs: overrides.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        owner: None,
    }
}

/// Returns the topic's partitions that match `condition`. Each is converted only when the iterator reaches it.
pub(super) fn iterate_partitions(
    image: Arc<Image>,
    id: TopicId,
    condition: proto::Condition,
) -> impl Iterator<Item = proto::Partition> {
    let min_insync_replicas = image.configs().min_insync_replicas(id);
    let mut indexes = (0..i32::MAX).map(PartitionIndex);
    std::iter::from_fn(move || {
        let topic = image.topics().get(id)?;
        loop {
            let index = indexes.next()?;
            let found = topic.partition(index)?;
            if has_condition(found, condition, min_insync_replicas) {
                return Some(partition(topic, index, found));
            }
        }
    })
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
        impaired: partition.members(state.impaired).map(|node| node.0).collect(),
        adding: partition.members(state.adding).map(|node| node.0).collect(),
        removing: partition.members(state.removing).map(|node| node.0).collect(),
    }
}

fn has_condition(partition: &Partition, condition: proto::Condition, min_insync_replicas: Option<usize>) -> bool {
    let in_sync = partition.state.isr.len();
    match condition {
        proto::Condition::Any => true,
        proto::Condition::UnderReplicated => partition.is_under_replicated(),
        proto::Condition::UnderMinIsr => in_sync < partition.effective_min_isr(min_insync_replicas),
        proto::Condition::Offline => partition.state.leader.is_none(),
        proto::Condition::Reassigned => partition.is_reassigning(),
    }
}

fn add_counts(image: &Image, topic: &Topic, counts: &mut proto::PartitionCounts) {
    let min_insync_replicas = image.configs().min_insync_replicas(topic.id);
    for (_, partition) in topic.partitions() {
        let count_if = |condition| u64::from(has_condition(partition, condition, min_insync_replicas));
        counts.total += 1;
        counts.under_replicated += count_if(proto::Condition::UnderReplicated);
        counts.under_min_isr += count_if(proto::Condition::UnderMinIsr);
        counts.offline += count_if(proto::Condition::Offline);
    }
}

/// Spells one of Kafka's names, such as `TRANSACTIONAL_ID`, as the admin API does: `transactional-id`.
pub(super) fn spell(value: impl Display) -> String {
    value.to_string().to_ascii_lowercase().replace('_', "-")
}

pub(super) fn acl(acl: &Acl) -> proto::Acl {
    proto::Acl {
        resource_type: spell(acl.resource_type),
        pattern_type: spell(acl.pattern_type),
        name: acl.name.to_string(),
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
        operation: spell(acl.operation),
        effect: spell(acl.effect),
    }
}

impl From<&RecordOrigin> for proto::ChangeOrigin {
    fn from(origin: &RecordOrigin) -> Self {
        let RecordOrigin { principal, api, client_id, address, reason, detection_ms, election_ms, .. } = origin.clone();
        Self { principal, api, client_id, address, reason, is_hidden: false, detection_ms, election_ms }
    }
}

/// Returns what `caller` may know about an origin. Other senders and their reasons need `Describe` on the cluster.
pub(super) fn visible_origin(origin: &RecordOrigin, caller: &Caller, current: &Image) -> proto::ChangeOrigin {
    if origin.principal == caller.principal.as_str() || caller.may_on_cluster(current, Operation::Describe) {
        return origin.into();
    }
    let RecordOrigin { principal, api, .. } = origin.clone();
    let is_hidden = !matches!(principal.as_str(), "" | "broker" | "node");
    proto::ChangeOrigin { api, is_hidden, ..Default::default() }
}
