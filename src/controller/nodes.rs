//! Handles the node lifecycle: id allocation, registration, fencing, shutdown, draining, full disks and removal.
//! Also allocates blocks of producer ids to brokers. No producer id is ever allocated twice.
//!
//! A node's state and the affected partitions change in the same batch. A fenced node is never in an ISR. The
//! controller draws no conclusion about a node's logs from a restart, because the node reports each of them when that
//! matters.
//!
//! As in Kafka, removing a node does not move its replicas, and a node that later registers with the same id takes them
//! over. `liveness.rs` decides when to fence a node.
//!
//! A service manager may start a removed node again. That node registers, because it may have the only copy of a
//! partition, but it stays drained until an operator readmits it. A node with other disks is a new one, and is not held
//! back. A node that is about to be removed can be put in the same state while it still runs, which is called retiring.

use super::draft::Draft;
use super::elections::{self, ChangePlan, Election, update_hosted};
use super::{Rejection, RejectionCode, remote_store};
use crate::base::ids::{BrokerEpoch, ClusterId, DirectoryId, MetadataIndex, NodeId, ProducerId};
use crate::metadata::configs::{ConfigScope, QUORUM_MEMBER};
use crate::metadata::nodes::{BootKind, Node, NodeState, Registration};
use crate::metadata::partitions::Partition;
use crate::metadata::{Image, MetadataRecord};
use std::collections::BTreeSet;

/// A request to register a newly started node process with the controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Register {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The broker epoch that the node read from its disk at startup. If it is not the node's latest epoch, either the
    /// request is a delayed one from an older process, or the disk holds outdated data.
    pub previous_epoch: Option<BrokerEpoch>,
    pub registration: Registration,
}

/// A fenced node's request to become active, so that it can lead partitions and join ISRs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unfence {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
    /// The index of the last metadata log entry that the node has applied.
    pub applied: MetadataIndex,
}

/// A request to fence a node that has failed, is unreachable or has closed its session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
}

/// A report of all of a node's log directories that are out of disk space, or have failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportLogDirs {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
    pub full: Vec<String>,
    pub failed: Vec<String>,
}

pub(super) fn allocate_id(draft: &mut Draft<'_>, directory: DirectoryId) -> NodeId {
    let nodes = draft.image().nodes();
    if let Some(node) = nodes.id_of(directory) {
        return node;
    }
    let node = nodes.next_id();
    draft.record(MetadataRecord::NodeIdAllocated { node, directory });
    node
}

pub(super) fn reserve_id(draft: &mut Draft<'_>, node: NodeId, directory: DirectoryId) {
    if node.0 >= 0 && draft.image().nodes().directory_of(node).is_none() {
        draft.record(MetadataRecord::NodeIdAllocated { node, directory });
    }
}

pub(super) fn register(draft: &mut Draft<'_>, request: &Register) -> Result<BrokerEpoch, Rejection> {
    validate(draft, request)?;
    let Register { node, previous_epoch, registration, .. } = request;
    let mut registration = registration.clone();
    let is_unknown = |other: &NodeId| other != node && draft.image().nodes().last_registration(*other).is_none();
    registration.remembered_brokers.retain(is_unknown);
    let is_registered = draft.image().nodes().get(*node).is_some();
    let before = draft.image().nodes().last_registration(*node).cloned();
    if let Some(before) = &before {
        if is_registered && before.registration.incarnation == registration.incarnation {
            return Ok(before.epoch); // the same incarnation is retrying after a lost response
        }
        if *previous_epoch != Some(before.epoch) {
            check_disconnected(draft, before)?;
        }
        if *previous_epoch < Some(before.epoch) {
            registration.boot = BootKind::Outdated;
        }
    }
    let directory = registration.directories[0];
    let owner = draft.image().nodes().directory_of(*node);
    if owner.is_none_or(|owner| !registration.directories.contains(&owner)) {
        draft.record(MetadataRecord::NodeIdAllocated { node: *node, directory });
    }
    if let Some(before) = &before {
        replace_incarnation(draft, before);
    }
    let index = BrokerEpoch(draft.env.index.0 as i64);
    let epoch = before.as_ref().map_or(index, |before| index.max(BrokerEpoch(before.epoch.0 + 1)));
    let replaces_removed_node =
        before.as_ref().is_some_and(|it| it.awaits_readmission && !it.registration.shares_disk_with(&registration));
    let at = draft.env.now;
    let registration = Box::new(registration);
    draft.record(MetadataRecord::NodeRegistered { node: *node, epoch, at, registration });
    if replaces_removed_node {
        draft.record(MetadataRecord::NodeReadmission { node: *node, is_awaited: false });
    }
    remote_store::note_registration(draft, *node, before.as_ref().map(|before| &before.registration));
    remote_store::expect_lost_store(draft, *node);
    Ok(epoch)
}

/// Validates a registration against the cluster and the other registered nodes.
fn validate(draft: &Draft<'_>, request: &Register) -> Result<(), Rejection> {
    let image = draft.image();
    let Register { cluster, node, registration, .. } = request;
    let directories = &registration.directories;
    if let Some(expected) = image.cluster().id.filter(|expected| expected != cluster) {
        return Err(
            RejectionCode::InconsistentClusterId.because(format!("expected cluster id {expected}, but got {cluster}"))
        );
    }
    if registration.max_feature_level < image.cluster().feature_level {
        let level = image.cluster().feature_level;
        let supported = registration.max_feature_level;
        let reason =
            format!("node {node} supports feature level {supported}, but the cluster needs {level}: upgrade the node");
        return Err(RejectionCode::UnsupportedVersion.because(reason));
    }
    let distinct: BTreeSet<_> = directories.iter().collect();
    if node.0 < 0 || directories.is_empty() || distinct.len() != directories.len() {
        let reason = "a registration needs a non-negative node id and one or more distinct directory ids";
        return Err(RejectionCode::InvalidRegistration.because(reason));
    }
    let shared = |other: &&Node| {
        other.id != *node && other.registration.directories.iter().any(|directory| distinct.contains(directory))
    };
    if let Some(other) = image.nodes().iter().find(shared) {
        let reason = format!("node {node} has the same directory id as node {}: was a disk copied?", other.id);
        return Err(RejectionCode::InvalidRegistration.because(reason));
    }
    let Some(before) = image.nodes().get(*node) else { return Ok(()) };
    if is_alive(draft, before) && !before.registration.shares_disk_with(registration) {
        return Err(RejectionCode::DuplicateBrokerRegistration.because(describe_duplicate_id(before)));
    }
    Ok(())
}

/// Returns the error message for a process whose node id belongs to `holder`. Depending on timing, the controller
/// rejects that process, or the process stops because `holder` has replaced its registration.
pub(crate) fn describe_duplicate_id(holder: &Node) -> String {
    format!(
        "Another broker is registered with that broker id: node {} is running at {}; give this node a different id",
        holder.id, holder.registration.peer_address
    )
}

/// Fails if the process that last registered with this node id is still connected. This prevents a delayed request from
/// an older, dead process from replacing the registration of the running process.
fn check_disconnected(draft: &Draft<'_>, previous: &Node) -> Result<(), Rejection> {
    if !(draft.env.is_connected)(previous) {
        return Ok(());
    }
    let reason = format!(
        "Another broker is registered with that broker id: node {} is running at {}, and this disk has no record of \
         that registration; was the disk copied?",
        previous.id, previous.registration.peer_address
    );
    Err(RejectionCode::DuplicateBrokerRegistration.because(reason))
}

/// Returns whether the node is unfenced or connected. A node that has just registered is fenced but alive.
fn is_alive(draft: &Draft<'_>, node: &Node) -> bool {
    !node.is_fenced() || (draft.env.is_connected)(node)
}

/// Fences a node's previous process, and forgets what that process reported about the health of its replicas.
fn replace_incarnation(draft: &mut Draft<'_>, before: &Node) {
    let node = before.id;
    if !before.is_fenced() {
        draft.record(MetadataRecord::NodeFenced { node, epoch: before.epoch });
    }
    let disconnected = find_disconnected(draft);
    update_hosted(draft, node, |_, _, partition| {
        Some(plan_departure(partition, node, &disconnected).with_online(partition.only(node)))
    });
}

/// Returns the nodes that are not fenced yet, although they have no session with this controller.
fn find_disconnected(draft: &Draft<'_>) -> Vec<NodeId> {
    let unfenced = draft.image().nodes().iter().filter(|node| !node.is_fenced());
    unfenced.filter(|node| !(draft.env.is_connected)(node)).map(|node| node.id).collect()
}

/// Plans the removal from the ISR of a node that is fenced or shutting down.
fn plan_departure(partition: &Partition, node: NodeId, disconnected: &[NodeId]) -> ChangePlan {
    let mut plan = ChangePlan::new(partition, Election::Keep);
    if partition.is_in(node, plan.isr) {
        plan.isr = plan.isr.without(partition.only(node));
        plan.disconnected = disconnected.iter().fold(plan.disconnected, |set, other| set.with(partition.only(*other)));
    }
    plan
}

/// Unfences a node and returns whether it is active. The node must have applied its own registration first.
pub(super) fn unfence(draft: &mut Draft<'_>, request: &Unfence) -> Result<bool, Rejection> {
    let Unfence { node, epoch, applied } = *request;
    let known = draft.node(node, epoch)?;
    if !known.is_fenced() {
        return Ok(known.is_active());
    }
    if (applied.0 as i64) < epoch.0 {
        return Ok(false);
    }
    draft.record(MetadataRecord::NodeUnfenced { node, epoch });
    elections::resume_after_recovery(draft);
    elections::retry_leaderless(draft, node);
    Ok(true)
}

/// Fences a node, removes it from every ISR, and elects new leaders for its partitions where possible. See replication
/// rule R12.
pub(super) fn fence(draft: &mut Draft<'_>, request: &Fence) -> Result<(), Rejection> {
    let Fence { node, epoch } = *request;
    if draft.node(node, epoch)?.is_fenced() {
        return Ok(());
    }
    draft.record(MetadataRecord::NodeFenced { node, epoch });
    let disconnected = find_disconnected(draft);
    update_hosted(draft, node, |_, _, partition| {
        // An election may have been waiting for this node's report.
        let is_affected = partition.is_in(node, partition.state.isr) || partition.state.leader.is_none();
        is_affected.then(|| plan_departure(partition, node, &disconnected))
    });
    Ok(())
}

/// Starts a controlled shutdown. Returns the number of partitions that no other replica can lead.
pub(super) fn shut_down(draft: &mut Draft<'_>, node: NodeId, epoch: BrokerEpoch) -> Result<usize, Rejection> {
    match draft.node(node, epoch)?.state {
        NodeState::Fenced => return Ok(0),
        NodeState::ShuttingDown => {}
        NodeState::Active => {
            draft.record(MetadataRecord::NodeShuttingDown { node, epoch });
            let nodes = draft.image().nodes().clone();
            let disconnected = find_disconnected(draft);
            update_hosted(draft, node, |_, _, partition| {
                let plan = plan_departure(partition, node, &disconnected);
                let has_active = partition.members(plan.isr).any(|other| nodes.is_active(other));
                (has_active && plan.isr != partition.state.isr).then_some(plan)
            });
            // An election may have been waiting for this node's report.
            elections::retry_leaderless(draft, node);
        }
    }
    let hosted = draft.image().topics().hosted_by(node);
    Ok(hosted.filter(|(_, _, partition)| partition.state.leader == Some(node)).count())
}

pub(super) fn drain(draft: &mut Draft<'_>, node: NodeId, draining: bool) -> Result<(), Rejection> {
    if draft.registered(node)?.draining == draining {
        return Ok(());
    }
    if draft.registered(node)?.awaits_readmission {
        return Err(RejectionCode::InvalidRequest.because(describe_awaited_readmission(node)));
    }
    draft.record(MetadataRecord::NodeDraining { node, draining });
    if draining {
        move_leaders(draft, node);
    }
    Ok(())
}

/// Drains a node until it is readmitted. Unlike an ordinary drain, this also stops moves that were planned earlier, and
/// keeps the node from becoming a voter.
pub(super) fn retire(draft: &mut Draft<'_>, node: NodeId) -> Result<(), Rejection> {
    if !draft.registered(node)?.awaits_readmission {
        draft.record(MetadataRecord::NodeReadmission { node, is_awaited: true });
        move_leaders(draft, node);
    }
    Ok(())
}

fn move_leaders(draft: &mut Draft<'_>, node: NodeId) {
    update_hosted(draft, node, |_, _, partition| {
        (partition.state.leader == Some(node)).then(|| ChangePlan::new(partition, Election::Move))
    });
}

/// Records which log directories are full or have failed. If a leader is out of space, tries to elect another replica.
///
/// The ISR is unchanged: a full replica is still readable, and misses no records while nothing is appended.
pub(super) fn report_log_dirs(draft: &mut Draft<'_>, request: &ReportLogDirs) -> Result<(), Rejection> {
    let ReportLogDirs { node, epoch, full, failed } = request;
    let known = draft.node(*node, *epoch)?;
    if known.full_log_dirs == *full && known.failed_log_dirs == *failed {
        return Ok(());
    }
    draft.record(MetadataRecord::NodeLogDirs {
        node: *node,
        epoch: *epoch,
        full: full.clone(),
        failed: failed.clone(),
    });
    let nodes = draft.image().nodes().clone();
    update_hosted(draft, *node, |_, _, partition| {
        let leader = partition.state.leader.and_then(|leader| nodes.get(leader))?;
        leader.is_full().then(|| ChangePlan::new(partition, Election::Move))
    });
    Ok(())
}

pub(super) fn report_disk_size(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    bytes: u64,
) -> Result<(), Rejection> {
    if draft.node(node, epoch)?.disk_bytes != Some(bytes) {
        draft.record(MetadataRecord::NodeDiskSize { node, bytes });
    }
    Ok(())
}

pub(super) fn report_cordoned(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    is_cordoned: bool,
) -> Result<(), Rejection> {
    if draft.node(node, epoch)?.is_cordoned != is_cordoned {
        draft.record(MetadataRecord::NodeCordoned { node, is_cordoned });
    }
    Ok(())
}

pub(super) fn remove(draft: &mut Draft<'_>, node: NodeId, must_be_empty: bool) -> Result<(), Rejection> {
    if is_alive(draft, draft.registered(node)?) {
        // The commands that wait for a node to stop recognize this message, and try again.
        return Err(RejectionCode::InvalidRequest.because(format!("node {node} is still running; stop it first")));
    }
    if must_be_empty {
        check_empty(draft.image(), node)?;
    }
    draft.record(MetadataRecord::NodeReadmission { node, is_awaited: true });
    draft.record(MetadataRecord::NodeRemoved { node });
    elections::resume_after_recovery(draft);
    elections::retry_leaderless(draft, node);
    Ok(())
}

/// Checks that the node's disks can be discarded. A client's own check is not enough, because a move, a restore or the
/// removal of another node can be committed between that check and this removal.
fn check_empty(image: &Image, node: NodeId) -> Result<(), Rejection> {
    let contents = if image.topics().hosted_by(node).next().is_some() {
        "replicas"
    } else if image.restorable().count_sole_copies(image.nodes(), node) > 0 {
        "the only complete copy of a deleted topic's partition"
    } else if image.count_unclaimed_strays(node) > 0 {
        "stray replicas that have been neither adopted nor purged"
    } else {
        return Ok(());
    };
    Err(RejectionCode::InvalidRequest.because(format!("node {node} has {contents}; keep its disks")))
}

/// Lets a retired node, or a removed node that has started again, take replicas and vote. Does nothing for any other.
pub(super) fn readmit(draft: &mut Draft<'_>, node: NodeId) -> Result<(), Rejection> {
    if !draft.registered(node)?.awaits_readmission {
        return Ok(());
    }
    draft.record(MetadataRecord::NodeReadmission { node, is_awaited: false });

    // This setting took the node out of the quorum. A removal deletes it, but a retired node still has it.
    let scope = ConfigScope::Node(node);
    if draft.image().configs().value(&scope, QUORUM_MEMBER) == Some("never") {
        draft.record(MetadataRecord::ConfigUnset { scope, key: QUORUM_MEMBER.to_owned() });
    }
    Ok(())
}

/// Returns the error message for a request that would give work to a node that awaits readmission.
pub(super) fn describe_awaited_readmission(node: NodeId) -> String {
    format!("node {node} was removed from the cluster: run `dohle node readmit {node}` first")
}

/// The number of producer ids in a block, as in Kafka. When a broker stops, the rest of its block is discarded.
const BLOCK_LEN: i64 = 1000;

/// A range of `len` producer ids, starting at `first`, that is reserved for one broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerIdBlock {
    pub first: ProducerId,
    pub len: i64,
}

impl ProducerIdBlock {
    /// The least number of ids that the adoption of `__transaction_state` skips. That is more than a clone is expected
    /// to allocate, and far less than a recovery skips, which must pass the ids of a forgotten adoption too.
    pub(crate) const MIN_SKIPPED_IDS: i64 = 1 << 28;
}

pub(super) fn allocate_producer_ids(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
) -> Result<ProducerIdBlock, Rejection> {
    draft.node(node, epoch)?;
    let first = draft.image().cluster().next_producer_id;
    let next = ProducerId(first.0 + BLOCK_LEN);
    draft.record(MetadataRecord::ProducerIdsAllocated { node, epoch, next });
    Ok(ProducerIdBlock { first, len: BLOCK_LEN })
}

/// Skips the producer ids that a clone of this cluster may have allocated. The distance is random, because the clone
/// may have skipped ids too.
pub(super) fn skip_producer_ids(draft: &mut Draft<'_>) {
    let random = (draft.env.seed as i64).rem_euclid(ProducerIdBlock::MIN_SKIPPED_IDS);
    let next = ProducerId(draft.image().cluster().next_producer_id.0 + ProducerIdBlock::MIN_SKIPPED_IDS + random);
    draft.record(MetadataRecord::ProducerIdsAllocated { node: NodeId(0), epoch: BrokerEpoch(0), next });
}
