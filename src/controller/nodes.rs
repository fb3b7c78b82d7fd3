//! Nodes: get an id, register, are unfenced and fenced, shut down, are drained, have no room left, and are removed.
//!
//! Invariants: what a node's new state means for partitions is decided in the same decision; a fenced node is in no
//! ISR; a replica whose log may have lost its end is in no ELR.
//! Absent on purpose: when a node is to be fenced (`liveness.rs`); moving the replicas of a node that is removed, which
//! Kafka does not do either: they stay assigned to it, and one that comes back under its id takes them up.

use super::draft::Draft;
use super::elections::{Election, Plan, settle_hosted};
use super::{Refusal, Refused, recovery, upgrades};
use crate::base::ids::{BrokerEpoch, ClusterId, DirectoryId, MetadataIndex, NodeId};
use crate::metadata::Fact;
use crate::metadata::nodes::{Boot, Node, NodeState, Registration};
use crate::metadata::partitions::ReplicaSet;
use crate::metadata::record::FeatureLevel;
use std::collections::BTreeSet;

/// A run of a node joins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Register {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The epoch that the run before this one got, as it is noted on the disk. If it is not the last one given out,
    /// the disk is older than it should be, and what it says about how that run ended is not believed; or this run is
    /// older, and its request comes late.
    pub previous_epoch: Option<BrokerEpoch>,
    pub registration: Registration,
}

/// A fenced node wants to lead and follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unfence {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
    /// How far it has read the log.
    pub applied: MetadataIndex,
}

/// A node is dead, cannot be reached, or has said goodbye.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
}

/// These log dirs of a node have no room left, and all others have some.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportFull {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
    pub log_dirs: Vec<String>,
}

pub(super) fn allocate_id(draft: &mut Draft<'_>, directory: DirectoryId) -> NodeId {
    let nodes = draft.image().nodes();
    if let Some(node) = nodes.id_of(directory) {
        return node;
    }
    let node = nodes.next_id();
    draft.record(Fact::NodeIdAllocated { node, directory });
    node
}

pub(super) fn reserve_id(draft: &mut Draft<'_>, node: NodeId, directory: DirectoryId) {
    if node.0 >= 0 && draft.image().nodes().directory_of(node).is_none() {
        draft.record(Fact::NodeIdAllocated { node, directory });
    }
}

pub(super) fn register(draft: &mut Draft<'_>, request: &Register) -> Result<BrokerEpoch, Refused> {
    check(draft, request)?;
    let Register { node, previous_epoch, registration, .. } = request;
    let mut registration = registration.clone();
    let is_registered = draft.image().nodes().get(*node).is_some();
    let before = draft.image().nodes().last_registration(*node).cloned();
    if let Some(before) = &before {
        if is_registered && before.registration.incarnation == registration.incarnation {
            return Ok(before.epoch); // the answer to its first request was lost
        }
        if *previous_epoch != Some(before.epoch) {
            check_is_over(draft, before)?;
            registration.boot = Boot::MachineCrash;
        }
    }
    let directory = registration.directories[0];
    let owner = draft.image().nodes().directory_of(*node);
    if owner.is_none_or(|owner| !registration.directories.contains(&owner)) {
        draft.record(Fact::NodeIdAllocated { node: *node, directory });
    }
    if let Some(before) = &before {
        replace(draft, before, &registration, *previous_epoch < Some(before.epoch));
    }
    let index = BrokerEpoch(draft.env.index.0 as i64);
    let epoch = before.map_or(index, |before| index.max(BrokerEpoch(before.epoch.0 + 1)));
    let (at, registration) = (draft.env.now, Box::new(registration));
    draft.record(Fact::NodeRegistered { node: *node, epoch, at, registration });
    Ok(epoch)
}

/// Whether such a run may join at all.
fn check(draft: &Draft<'_>, request: &Register) -> Result<(), Refused> {
    let image = draft.image();
    let Register { cluster, node, registration, .. } = request;
    let directories = &registration.directories;
    if let Some(ours) = image.cluster().id.filter(|ours| ours != cluster) {
        return Err(Refusal::InconsistentClusterId.because(format!("this is cluster {ours}, not {cluster}")));
    }
    if registration.feature_level_max < image.cluster().feature_level {
        let (level, most) = (image.cluster().feature_level, registration.feature_level_max);
        let why = format!("the cluster is at feature level {level}, node {node} understands only {most}: upgrade it");
        return Err(Refusal::UnsupportedVersion.because(why));
    }
    let distinct: BTreeSet<_> = directories.iter().collect();
    if node.0 < 0 || directories.is_empty() || distinct.len() != directories.len() {
        let why =
            "a registration needs a node id that is not negative and at least one directory, each with its own id";
        return Err(Refusal::InvalidRegistration.because(why));
    }
    let shared = |other: &&Node| {
        other.id != *node && other.registration.directories.iter().any(|directory| distinct.contains(directory))
    };
    if let Some(other) = image.nodes().iter().find(shared) {
        let why = format!("a directory of node {node} belongs to node {}: was a disk copied?", other.id);
        return Err(Refusal::InvalidRegistration.because(why));
    }
    let Some(before) = image.nodes().get(*node) else { return Ok(()) };
    let same_disk = before.registration.directories.iter().any(|directory| distinct.contains(directory));
    if is_alive(draft, before) && !same_disk {
        let address = &before.registration.peer_address;
        let why = format!(
            "Another broker is registered with that broker id: node {node} runs at {address}, on another disk; start \
             this one with an id of its own"
        );
        return Err(Refusal::DuplicateBrokerRegistration.because(why));
    }
    Ok(())
}

/// A run is not replaced by one that knows nothing of it as long as it is heard: the other may be dead, and only its
/// request have been on the way until now.
fn check_is_over(draft: &Draft<'_>, run: &Node) -> Result<(), Refused> {
    if !(draft.env.hears)(run) {
        return Ok(());
    }
    let why = format!(
        "Another broker is registered with that broker id: node {} runs at {}, and this disk knows nothing of that \
         run; was it copied?",
        run.id, run.registration.peer_address
    );
    Err(Refusal::DuplicateBrokerRegistration.because(why))
}

/// One that has just registered is fenced, but as alive as any.
fn is_alive(draft: &Draft<'_>, node: &Node) -> bool {
    !node.is_fenced() || (draft.env.hears)(node)
}

/// The run before is over: it is fenced, and what the new run has lost no longer counts. A disk that
/// `is_outdated` may have been restored from a copy, so it may lack even the records that were flushed.
fn replace(draft: &mut Draft<'_>, before: &Node, registration: &Registration, is_outdated: bool) {
    let node = before.id;
    if !before.is_fenced() {
        draft.record(Fact::NodeFenced { node, epoch: before.epoch });
    }
    // A directory that is gone took its replicas with it, and it is not known here which: all of them are in doubt.
    let wiped = before.registration.directories.iter().any(|it| !registration.directories.contains(it));
    let crashed = registration.boot == Boot::MachineCrash;
    settle_hosted(draft, node, |_, _, partition| {
        let own = partition.only(node);
        let lost = wiped || is_outdated || crashed && !own.is_subset_of(partition.state.flushed);
        let lost = if lost { own } else { ReplicaSet::EMPTY };
        let isr = partition.state.isr.without(own);
        let offline = partition.state.offline.without(own);
        Some(Plan { isr, lost, wiped, offline, ..Plan::same(partition, Election::Keep) })
    });
}

/// False if the node has not read its own registration yet.
pub(super) fn unfence(draft: &mut Draft<'_>, request: &Unfence) -> Result<bool, Refused> {
    let Unfence { node, epoch, applied } = *request;
    let known = draft.node(node, epoch)?;
    if !known.is_fenced() {
        return Ok(known.is_active());
    }
    if (applied.0 as i64) < epoch.0 {
        return Ok(false);
    }
    draft.record(Fact::NodeUnfenced { node, epoch });
    recovery::resume(draft);
    settle_hosted(draft, node, |_, _, partition| {
        partition.state.leader.is_none().then(|| Plan::same(partition, Election::Keep))
    });
    Ok(true)
}

/// R12: the node leaves every ISR, and others lead its partitions where they can.
pub(super) fn fence(draft: &mut Draft<'_>, request: &Fence) -> Result<(), Refused> {
    let Fence { node, epoch } = *request;
    if draft.node(node, epoch)?.is_fenced() {
        return Ok(());
    }
    draft.record(Fact::NodeFenced { node, epoch });
    settle_hosted(draft, node, |_, _, partition| {
        let isr = partition.state.isr.without(partition.only(node));
        // An unclean election may have been waiting for this node's log end.
        let is_affected = isr != partition.state.isr || partition.state.leader.is_none();
        is_affected.then(|| Plan { isr, ..Plan::same(partition, Election::Keep) })
    });
    Ok(())
}

/// Has others lead what they can; returns how many partitions are left that only this node can lead.
pub(super) fn shut_down(draft: &mut Draft<'_>, node: NodeId, epoch: BrokerEpoch) -> Result<usize, Refused> {
    match draft.node(node, epoch)?.state {
        NodeState::Fenced => return Ok(0),
        NodeState::ShuttingDown => {}
        NodeState::Active => {
            draft.record(Fact::NodeShuttingDown { node, epoch });
            let nodes = draft.image().nodes().clone();
            settle_hosted(draft, node, |_, _, partition| {
                let isr = partition.state.isr.without(partition.only(node));
                let others = partition.members(isr).any(|other| nodes.is_active(other));
                (others && isr != partition.state.isr).then(|| Plan { isr, ..Plan::same(partition, Election::Keep) })
            });
        }
    }
    let hosted = draft.image().topics().hosted_by(node);
    Ok(hosted.filter(|(_, _, partition)| partition.state.leader == Some(node)).count())
}

pub(super) fn drain(draft: &mut Draft<'_>, node: NodeId, draining: bool) -> Result<(), Refused> {
    if draft.registered(node)?.draining == draining {
        return Ok(());
    }
    draft.record(Fact::NodeDraining { node, draining });
    if draining {
        settle_hosted(draft, node, |_, _, partition| {
            (partition.state.leader == Some(node)).then(|| Plan::same(partition, Election::Move))
        });
    }
    Ok(())
}

/// A leader that cannot append gives way to one that can, and one that can takes over from those that cannot. The ISR
/// stays: what is there can be read, and as long as nothing is written nothing is missing.
pub(super) fn report_full(draft: &mut Draft<'_>, request: &ReportFull) -> Result<(), Refused> {
    let ReportFull { node, epoch, log_dirs } = request;
    if draft.node(*node, *epoch)?.full_log_dirs == *log_dirs {
        return Ok(());
    }
    draft.record(Fact::NodeFull { node: *node, epoch: *epoch, log_dirs: log_dirs.clone() });
    let nodes = draft.image().nodes().clone();
    settle_hosted(draft, *node, |_, _, partition| {
        let leader = partition.state.leader.and_then(|leader| nodes.get(leader))?;
        leader.is_full().then(|| Plan::same(partition, Election::Move))
    });
    Ok(())
}

pub(super) fn report_disk_size(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    bytes: u64,
) -> Result<(), Refused> {
    upgrades::require(draft, FeatureLevel::DISK_SIZES)?;
    if draft.node(node, epoch)?.disk_bytes != Some(bytes) {
        draft.record(Fact::NodeDiskSize { node, bytes });
    }
    Ok(())
}

pub(super) fn remove(draft: &mut Draft<'_>, node: NodeId) -> Result<(), Refused> {
    if is_alive(draft, draft.registered(node)?) {
        return Err(Refusal::InvalidRequest.because(format!("node {node} is alive: stop it first")));
    }
    draft.record(Fact::NodeRemoved { node });
    recovery::resume(draft);
    Ok(())
}
