//! Recovers from a lost quorum by making one stopped node the only voter, using its own metadata or a backup.
//!
//! A recovery gives the cluster a new [`RecoveryId`]. The id is part of the identity that every peer call carries, so
//! Raft groups from before and after a recovery never exchange votes or entries. Each of the other nodes finds the new
//! id by probing its seeds and former controllers. It then leaves its old metadata store behind and joins as a broker.
//!
//! The new store is written next to the old one, and replacing `node.toml` commits the recovery. A crash at any point
//! leaves the node either unchanged or recovered.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;
use tokio::time::sleep;
use tracing::warn;

use super::control::ControlServices;
use super::error::StartError;
use super::identity::{DirectoryStage, IdentityError, NodeIdentity, check_data_formats};
use super::security::SavedState;
use super::{QUORUM_STATUS_TIMEOUT, lock_data_directory};
use crate::base::World;
use crate::base::data_format::FormatMismatch;
use crate::base::error::HintedError;
use crate::base::ids::{ClusterIdentity, DirectoryId, NodeId, RecoveryId};
use crate::broker::ControllerLink;
use crate::config::LOG_SUBDIR;
use crate::controller::awaited_brokers;
use crate::log::LogDir;
use crate::metadata::Image;
use crate::metadata::recovery::{highest_leader_epoch, recovered_image};
use crate::metadata::security::SecurityStage;
pub use crate::quorum::Backup;
use crate::quorum::limits::REDISCOVERY_INTERVAL;
use crate::quorum::{Bootstrap, Controller, Member, Roster, StoredMetadata, create_store, find_recovery};
use crate::server::audit::record_offline;
use crate::telemetry::{Condition, Health};

/// How often a healthy Raft leader checks whether the cluster was recovered without it, in `REDISCOVERY_INTERVAL`s.
const HEALTHY_PROBE_ROUNDS: u64 = 10;

/// The most topics that a summary names as rejecting writes. It counts all of them.
const MAX_LISTED_TOPICS: usize = 1_000;

/// What an operator can do about topics that have fewer replicas left than their min ISR.
const MIN_ISR_REMEDY: &str = "start an empty node with the id of each lost node, or accept fewer copies until then \
                              with `dohle config set min.insync.replicas=1 --topic NAME`";

/// An error that aborted a disaster recovery. The data directory is still usable as before.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("directory {} is in use by a running node", .0.display())]
    NodeIsRunning(PathBuf),
    #[error("{} holds no metadata", .0.display())]
    NoMetadata(PathBuf),
    #[error("failed to read or write {}: {}", .path.display(), .cause.message)]
    Io { path: PathBuf, cause: HintedError },
    #[error(transparent)]
    Format(#[from] FormatMismatch),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{} does not record a node id", .0.display())]
    UnknownNode(PathBuf),
    #[error("the backup belongs to cluster {backup}, but the data directory to cluster {directory}")]
    OtherCluster { backup: ClusterIdentity, directory: String },
    #[error("the cluster still has a quorum, which node {0} leads")]
    QuorumIsAlive(NodeId),
    #[error("node {0} is not one of the other voters")]
    NotAVoter(NodeId),
    #[error("the system clock is too far in the future to derive a leader epoch from it")]
    ClockTooLate,
}

impl RecoveryError {
    /// Returns what the operator can do about the error, unless its cause has the hints.
    pub fn hint(&self) -> Option<&'static str> {
        let hint = match self {
            Self::NodeIsRunning(_) => "stop the node first",
            Self::NoMetadata(_) => "use the directory with a voter's node.toml, or run `dohle metadata restore`",
            Self::UnknownNode(_) => "add --node-id with the id that this node had",
            Self::OtherCluster { .. } => {
                "check both paths. If the cluster was bootstrapped again by accident, see docs/recovery.md"
            }
            Self::QuorumIsAlive(_) => {
                "start this node normally, and it will rejoin. To roll the metadata back on purpose, stop all \
                 controllers first"
            }
            Self::NotAVoter(_) => "remove it from --wait-for. Brokers are always waited for",
            Self::ClockTooLate => "correct the clock",
            Self::Format(error) => error.hint(),
            Self::Identity(error) => error.hint()?,
            Self::Io { .. } => return None,
        };
        Some(hint)
    }
}

impl From<RecoveryError> for HintedError {
    fn from(error: RecoveryError) -> Self {
        let message = error.to_string();
        match error {
            RecoveryError::Io { cause, .. } => Self { message, hints: cause.hints },
            _ => Self { message, hints: Vec::from_iter(error.hint().map(str::to_owned)) },
        }
    }
}

/// A disaster recovery that is prepared but not applied yet. Its data directory is locked.
pub struct PreparedRecovery {
    data_dir: PathBuf,
    identity: NodeIdentity,
    image: Image,
    pub summary: RecoverySummary,
    /// The name of the command in the audit log.
    action: &'static str,
    /// Whether the cluster may have been locked after the backup was taken, without a trace in the data directory.
    pub(crate) is_stage_unknown: bool,
    /// Whether the node must start locked, whatever security stage the metadata has.
    pub(crate) starts_locked: bool,
}

/// A summary of which metadata and replicas a disaster recovery keeps, and which it may lose.
#[derive(Serialize, Debug)]
pub struct RecoverySummary {
    pub cluster_id: String,
    /// The node that becomes the only voter.
    pub node_id: i32,
    /// The last entry of the metadata log that is kept.
    pub metadata_index: u64,
    /// The time after which metadata changes are lost, in milliseconds since 1970.
    pub metadata_time_ms: Option<i64>,
    pub topics: usize,
    /// Whether the data directory already has a metadata store, which the recovered metadata will replace.
    pub replaces_metadata: bool,
    /// The former voters that the recovery treats as permanently lost. Partitions do not wait for the replicas on them.
    pub lost_nodes: Vec<i32>,
    /// The brokers that must start, or be removed, before any partition gets a leader.
    pub awaited_brokers: Vec<i32>,
    /// The partitions that will come back online without the replicas that were on lost nodes.
    pub partitions_losing_replicas: Vec<String>,
    /// The partitions whose in-sync replicas were all on lost nodes. They stay offline.
    pub partitions_offline: Vec<String>,
    /// The topics that will reject writes with `acks=all`, if there are any.
    pub topics_rejecting_writes: Option<RejectingTopics>,
    /// The mirrors that will be paused, because the lost metadata may have promoted them.
    pub paused_mirrors: Vec<String>,
}

/// The topics with a partition that has fewer replicas left than its min ISR. A recovery never lowers that setting,
/// because only the operator can decide that fewer copies are acceptable.
#[derive(Serialize, Debug)]
pub struct RejectingTopics {
    pub count: usize,
    /// The first `MAX_LISTED_TOPICS` names. Internal topics come first, because all groups depend on them.
    pub names: Vec<String>,
    pub remedy: &'static str,
}

impl RejectingTopics {
    fn find(recovered: &Image) -> Option<Self> {
        let survives = |node: &NodeId| recovered.nodes().get(*node).is_some();
        let mut names = Vec::new();
        for topic in recovered.topics().iter_by_name() {
            let configured = recovered.configs().min_insync_replicas(topic.id);
            // A partition without a surviving replica is reported as offline, and a lower min ISR would not help it.
            let rejects_writes = topic.partitions().any(|(_, partition)| {
                let survivors = partition.replicas.iter().copied().filter(survives).count();
                survivors > 0 && survivors < partition.effective_min_isr(configured)
            });
            if rejects_writes {
                names.push(topic.name.to_string());
            }
        }
        let count = names.len();
        names.sort_by_key(|name| !recovered.is_internal_topic(name));
        names.truncate(MAX_LISTED_TOPICS);
        (count > 0).then_some(Self { count, names, remedy: MIN_ISR_REMEDY })
    }
}

impl PreparedRecovery {
    /// Prepares a recovery from the node's own metadata. The other voters count as lost, except those in `wait_for`.
    pub async fn from_survivor(world: &World, data_dir: &Path, wait_for: &[NodeId]) -> Result<Self, RecoveryError> {
        let no_metadata = || RecoveryError::NoMetadata(data_dir.to_owned());

        // Look for the identity before locking, because locking would create a file in a mistyped directory.
        if !NodeIdentity::exists(&*world.disk, data_dir).map_err(io_error(data_dir))? {
            return Err(no_metadata());
        }
        lock(world, data_dir).await?;
        let identity = NodeIdentity::read(&*world.disk, data_dir, None)?.ok_or_else(no_metadata)?;

        // Opening a store that does not exist would create an empty one. A store may also exist without having received
        // the cluster's first record. Recovering from either would give a cluster without its metadata.
        if !identity.has_store(&*world.disk, data_dir).map_err(io_error(data_dir))? {
            return Err(no_metadata());
        }
        let path = identity.store_path(data_dir);
        let metadata = world.stores.open(&path).and_then(|store| StoredMetadata::read(&*store));
        let metadata = metadata.map_err(io_error(&path))?;
        if metadata.image.cluster().id != Some(identity.roster.cluster.id) {
            return Err(no_metadata());
        }

        let others = metadata.voters.iter().map(|voter| voter.node).filter(|node| *node != identity.node);
        let mut lost: BTreeSet<NodeId> = others.collect();
        if let Some(unknown) = wait_for.iter().find(|node| !lost.contains(node)) {
            return Err(RecoveryError::NotAVoter(*unknown));
        }
        lost.retain(|node| !wait_for.contains(node));

        let source = Backup { cluster: identity.roster.cluster, metadata };
        Self::prepare(world, data_dir, identity, &source, &Vec::from_iter(lost)).await
    }

    /// Prepares a recovery from a backup. `node` is needed only if the data directory does not record its node id.
    pub async fn from_backup(
        world: &World,
        data_dir: &Path,
        backup: &Backup,
        node: Option<NodeId>,
    ) -> Result<Self, RecoveryError> {
        // A mistyped path must not become a new data directory.
        world.disk.list(data_dir).map_err(io_error(data_dir))?;
        lock(world, data_dir).await?;

        // The disaster may have destroyed `node.toml` too, so a missing identity is rebuilt instead of being an error.
        let (identity, is_new) = match NodeIdentity::read(&*world.disk, data_dir, node) {
            Ok(Some(identity)) => (identity, false),
            Ok(None) | Err(IdentityError::Missing { .. }) => (new_identity(world, data_dir, backup, node)?, true),
            Err(error) => return Err(error.into()),
        };

        // The metadata of another cluster would not describe the logs in this directory.
        if !identity.roster.cluster.has_same_origin(backup.cluster) {
            let directory = identity.roster.cluster.to_string();
            return Err(RecoveryError::OtherCluster { backup: backup.cluster, directory });
        }

        // If the directory has also lost its security state, nothing shows whether the cluster was locked after the
        // backup. Restoring the backup's stage could then open the ports to everyone, so the operator must decide.
        let is_stage_unknown = is_new
            && backup.metadata.image.security_stage() < SecurityStage::Locked
            && SavedState::read(&*world.disk, data_dir).map_err(io_error(data_dir))? == SavedState::default();
        let prepared = Self::prepare(world, data_dir, identity, backup, &[]).await?;
        Ok(Self { action: "RestoreMetadata", is_stage_unknown, ..prepared })
    }

    async fn prepare(
        world: &World,
        data_dir: &Path,
        old: NodeIdentity,
        source: &Backup,
        lost: &[NodeId],
    ) -> Result<Self, RecoveryError> {
        // Query every node that the identity or the metadata names. If a quorum still exists, this recovery would
        // create a second active controller. The replies also reveal an earlier recovery that this one must supersede.
        let StoredMetadata { image, voters, .. } = &source.metadata;
        let controllers = old.roster.controllers.iter().chain(voters).map(|it| (it.node, &it.address));
        let brokers = image.nodes().iter().map(|node| (node.id, &node.registration.peer_address));
        let peers: Vec<_> = controllers.chain(brokers).collect();
        let recovery = old.roster.cluster.recovery.max(source.cluster.recovery);
        let addresses = peers.iter().map(|(_, address)| (*address).clone()).collect();
        let latest = check_quorum_is_lost(world, ClusterIdentity { recovery, ..source.cluster }, addresses).await?;

        // Include the logs' leader epochs: if `node.toml` is lost, they are the only trace of a later recovery.
        let on_disk = log_dirs(world, data_dir).into_iter().filter_map(|log_dir| log_dir.highest_leader_epoch());
        let highest_epoch = on_disk.fold(highest_leader_epoch(image).max(latest.epoch()), Ord::max);
        let recovery = RecoveryId::after(highest_epoch, world.clock.now().0, old.node, world.entropy.next_u64() as u32);
        let recovery = recovery.ok_or(RecoveryError::ClockTooLate)?;
        let image = recovered_image(image, source.cluster.recovery, recovery, lost);

        // A stale or empty address is harmless, because the node updates its own address when it starts.
        let address = peers.iter().find(|(node, _)| *node == old.node).map(|(_, address)| (*address).clone());
        let me = Member { node: old.node, directory: old.directory, address: address.unwrap_or_default() };
        let roster = Roster { cluster: ClusterIdentity { recovery, ..source.cluster }, controllers: vec![me] };

        let replaces_metadata = old.has_store(&*world.disk, data_dir).map_err(io_error(data_dir))?;
        let summary = RecoverySummary { replaces_metadata, ..RecoverySummary::new(source, &image, old.node, lost) };
        let identity = NodeIdentity { stage: DirectoryStage::Formatted, roster, ..old };
        let data_dir = data_dir.to_owned();
        Ok(Self {
            data_dir,
            identity,
            image,
            summary,
            action: "RecoverQuorum",
            is_stage_unknown: false,
            starts_locked: false,
        })
    }

    /// Writes the new metadata store and switches the node to it.
    pub fn commit(&self, world: &World) -> Result<(), RecoveryError> {
        let Self { data_dir, identity, image, .. } = self;
        let commit = || {
            // The node opens its peer port before it reads the metadata, so it must find the stage in its own file.
            let stage = if self.starts_locked { SecurityStage::Locked } else { image.security_stage() };
            let saved = SavedState::read(&*world.disk, data_dir)?;
            if stage > saved.stage {
                SavedState { stage, ..saved }.write(&*world.disk, data_dir)?;
            }

            // Replacing `node.toml` commits the recovery, so it comes last, when the new store is durable.
            let store = world.stores.open(&identity.create_store_directory(&*world.disk, data_dir)?)?;
            create_store(&*store, image, &identity.roster.controllers[0])?;
            identity.write(&*world.disk, data_dir)
        };
        let RecoverySummary { metadata_index, lost_nodes, .. } = &self.summary;
        let detail = format!("keeps the metadata up to index {metadata_index}, without the nodes {lost_nodes:?}");
        record_offline(world, data_dir, self.action, &detail, commit).map_err(io_error(data_dir))
    }
}

impl RecoverySummary {
    fn new(source: &Backup, recovered: &Image, node: NodeId, lost: &[NodeId]) -> Self {
        let mut partitions_losing_replicas = Vec::new();
        let mut partitions_offline = Vec::new();
        let is_lost = |node: NodeId| recovered.nodes().get(node).is_none();
        let (internal, user): (Vec<_>, Vec<_>) =
            recovered.topics().iter_by_name().partition(|it| recovered.is_internal_topic(&it.name));
        for topic in user.into_iter().chain(internal) {
            for (index, partition) in topic.partitions().filter(|(_, it)| it.replicas.iter().copied().any(is_lost)) {
                let is_offline = partition.elr().all(is_lost);
                let list = if is_offline { &mut partitions_offline } else { &mut partitions_losing_replicas };
                list.push(format!("{}-{index}", topic.name));
            }
        }
        let paused = recovered.mirrors().iter().filter(|mirror| !mirror.is_promoted);
        Self {
            cluster_id: source.cluster.id.to_string(),
            node_id: node.0,
            metadata_index: source.metadata.image.applied().0,
            metadata_time_ms: source.metadata.as_of.map(|time| time.0),
            topics: recovered.topics().iter().count(),
            replaces_metadata: false,
            lost_nodes: lost.iter().map(|node| node.0).collect(),
            awaited_brokers: awaited_brokers(recovered).map(|node| node.0).collect(),
            partitions_losing_replicas,
            partitions_offline,
            topics_rejecting_writes: RejectingTopics::find(recovered),
            paused_mirrors: paused.map(|mirror| mirror.name.to_string()).collect(),
        }
    }
}

/// Returns the two places where recovery looks for partition logs: `data_dir` itself and its `LOG_SUBDIR` subdirectory.
/// Recovery does not read the `log.dirs` setting.
fn log_dirs(world: &World, data_dir: &Path) -> [LogDir; 2] {
    [data_dir, &data_dir.join(LOG_SUBDIR)].map(|path| LogDir::new(world.disk.clone(), path))
}

/// Creates an identity for a data directory that has lost its `node.toml`.
fn new_identity(
    world: &World,
    path: &Path,
    backup: &Backup,
    node: Option<NodeId>,
) -> Result<NodeIdentity, RecoveryError> {
    let meta = log_dirs(world, path).iter().find_map(|log_dir| log_dir.read_meta().transpose()).transpose();
    let meta = meta.map_err(|cause| RecoveryError::Io { path: path.to_owned(), cause: cause.into() })?;
    if let Some(meta) = meta.as_ref().filter(|meta| meta.cluster != backup.cluster.id.to_string()) {
        return Err(RecoveryError::OtherCluster { backup: backup.cluster, directory: meta.cluster.clone() });
    }
    let node = match (meta.map(|meta| meta.node), node) {
        (Some(stored), Some(requested)) if stored != requested => {
            let path = path.to_owned();
            let cluster = backup.cluster.id;
            return Err(IdentityError::NodeIdMismatch { path, stored, requested, cluster }.into());
        }
        (stored, requested) => stored.or(requested).ok_or_else(|| RecoveryError::UnknownNode(path.to_owned()))?,
    };
    let roster = Roster { cluster: backup.cluster, controllers: Vec::new() };
    Ok(NodeIdentity { stage: DirectoryStage::Formatted, node, directory: DirectoryId(world.entropy.uuid()), roster })
}

/// Fails if the nodes at `addresses` report an active controller. Otherwise returns the id of the cluster's latest
/// known disaster recovery.
async fn check_quorum_is_lost(
    world: &World,
    mut cluster: ClusterIdentity,
    mut addresses: BTreeSet<String>,
) -> Result<RecoveryId, RecoveryError> {
    // If the cluster was recovered without this node, the quorum to look for is the one that this recovery created. Its
    // controllers reject calls that carry the older identity.
    if let Some(later) = find_recovery(world, cluster, addresses.clone()).await {
        cluster = later.cluster;
        addresses = later.controllers.into_iter().map(|member| member.address).collect();
    }

    // Each address gets its own link, so that an unresponsive one cannot use up the timeout of the others.
    let describe = async |address| {
        let link = ControllerLink::new(world.clone(), cluster, vec![address]);
        link.describe_quorum(QUORUM_STATUS_TIMEOUT).await.ok()
    };
    match futures_util::future::join_all(addresses.into_iter().map(describe)).await.into_iter().flatten().next() {
        Some(quorum) => Err(RecoveryError::QuorumIsAlive(NodeId(quorum.leader))),
        None => Ok(cluster.recovery),
    }
}

/// Locks the data directory. The data format is checked first, because locking creates a file.
async fn lock(world: &World, data_dir: &Path) -> Result<(), RecoveryError> {
    check_data_formats(world, log_dirs(world, data_dir).iter().map(LogDir::path))?;
    lock_data_directory(world, data_dir).await.map_err(|error| match error {
        StartError::DataDirectory { path, cause } => RecoveryError::Io { path, cause: HintedError::from_io(&cause) },
        _ => RecoveryError::NodeIsRunning(data_dir.to_owned()),
    })
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> RecoveryError {
    |cause: io::Error| RecoveryError::Io { path: path.to_owned(), cause: HintedError::from_io(&cause) }
}

/// Joins the new controller quorum if an operator ran a disaster recovery while this node was away. Call this before
/// starting Raft, so that the voters of the old quorum do not elect a second leader.
pub(super) async fn rejoin(
    world: &World,
    data_dir: &Path,
    bootstrap: &Bootstrap,
    identity: NodeIdentity,
) -> Result<NodeIdentity, StartError> {
    let Some(roster) = bootstrap.find_missed_recovery(world, &identity.roster).await else { return Ok(identity) };

    // A recovery that knew about ours would have a much higher epoch. Without that gap, the two were independent, and
    // only the operator can decide whose metadata to keep.
    let ours = identity.roster.cluster.recovery;
    let theirs = roster.cluster.recovery;
    if !theirs.supersedes(ours) {
        return Err(StartError::ConflictingRecovery { ours, theirs, node: roster.controllers[0].node });
    }

    // The new recovery id selects a new, empty store, so writing the identity is enough to leave the old metadata
    // behind.
    let identity = NodeIdentity { stage: DirectoryStage::Formatted, roster, ..identity };
    let failed = |cause| StartError::DataDirectory { path: data_dir.to_owned(), cause };
    identity.write(&*world.disk, data_dir).map_err(failed)?;
    bootstrap.mark_member(identity.roster.clone());
    warn!(event = "node.recovery_joined", recovery_id = %theirs, "this node is rejoining after a metadata recovery");
    Ok(identity)
}

/// Stops this node if it finds that a disaster recovery has replaced the controller quorum that it knows.
pub(super) async fn watch(world: World, health: Health, services: ControlServices) {
    for round in 1_u64.. {
        sleep(REDISCOVERY_INTERVAL).await;
        let Some(ours) = services.bootstrap.roster().filter(|_| health.is_met(Condition::Cluster)) else { continue };
        // A healthy quorum checks too: it may predate a recovery, and have replaced the voter that was recovered.
        let is_due = |leader: &Controller| leader.has_silent_voter() || round.is_multiple_of(HEALTHY_PROBE_ROUNDS);
        let leader = services.controller.get().ok().filter(|controller| controller.leader_term().is_leader);
        if (leader.is_some_and(is_due) || !health.is_met(Condition::QuorumLeader))
            && let Some(roster) = services.bootstrap.find_missed_recovery(&world, &ours).await
        {
            let recovery = roster.cluster.recovery;
            world.executor.failure().report(format!(
                "the metadata was recovered on another node (recovery {recovery}). Restart this node to rejoin"
            ));
            return std::future::pending().await;
        }
    }
}
