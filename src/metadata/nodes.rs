//! Node metadata: allocated node ids, registrations, node states, and the brokers' reports about their logs.
//!
//! ```text
//!              registered           unfenced                 shutting down
//!   (nothing) ───────────► FENCED ───────────► ACTIVE ─────────────────────► SHUTTING DOWN
//!                            ▲  ▲                │                                 │
//!                            │  └────────────────┴─────────────────────────────────┘
//!                            └─ removed                                   fenced
//! ```
//!
//! A removed node keeps its replica assignments. If the node returns, it reports those logs as after any other restart.
//! If an operator had removed it, it also awaits readmission, unless it returns with other disks.
//!
//! A node id stays allocated even after its node is removed. Only an active node can become a leader or join an ISR.

use super::hash::{Digest, DigestKind};
use super::record::FeatureLevel;
use super::saved_start::SavedStarts;
use crate::base::clock::WallMillis;
use crate::base::ids::{
    BrokerEpoch, DirectoryId, IncarnationId, LeaderEpoch, LogEnd, LogState, NodeId, Offset, PartitionIndex, TopicId,
};
use crate::config::Roles;
use crate::config::listener::Protocol;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A registered node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub id: NodeId,
    /// The broker epoch of this registration.
    pub epoch: BrokerEpoch,
    /// The controller's wall-clock time at registration, or 0 if unknown. It is used only to break ties in leader
    /// elections and to delay leader rebalancing, so it is left out of the metadata checksum.
    pub registered_at: WallMillis,
    pub registration: Registration,
    pub state: NodeState,
    /// Whether the node is being drained. A draining node gets no new partitions, and leads only if no other replica
    /// can. The flag survives re-registration.
    pub draining: bool,
    /// Whether an operator has removed or retired the node and not readmitted it. Such a node is always draining, and
    /// does not become a voter. The flag survives the removal and re-registration.
    pub awaits_readmission: bool,
    /// The log directories reported full since registration. If any is full, other nodes are preferred as leaders.
    pub full_log_dirs: Vec<String>,
    /// The log directories reported as failed since registration. The logs on them are missing from `strays`.
    pub failed_log_dirs: Vec<String>,
    /// Whether the broker has reported that all of its usable log directories are cordoned. Survives re-registration.
    pub is_cordoned: bool,
    /// The total size of the node's log disks, if it has been reported. Survives re-registration.
    pub disk_bytes: Option<u64>,
    /// The epoch of the node's last registration with a new or outdated disk. Survives removal and re-registration.
    pub disk_lost_in: Option<BrokerEpoch>,
    /// Whether the broker has reported that it serves the schema registry. The flag survives re-registration, so that
    /// `_schemas` stays protected while the broker restarts.
    pub has_schema_registry: bool,
    /// The node's stray replicas, whose topics are not in the cluster metadata. The list survives re-registration.
    pub strays: Arc<Strays>,
    /// The logs that the node has reported for leaderless partitions since it last registered.
    pub log_reports: Arc<LogReports>,
    /// The starts that the node has reported since it last registered, because the metadata may lack them.
    pub saved_starts: Arc<SavedStarts>,
}

/// The information that a node sends to the controller when it registers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registration {
    pub incarnation: IncarnationId,
    pub directories: Vec<DirectoryId>,
    pub boot: BootKind,
    pub roles: Roles,
    pub listeners: Vec<BrokerEndpoint>,
    /// The `host:port` that other nodes connect to.
    pub peer_address: String,
    /// The `host:port` that operators and admin tools connect to.
    pub admin_address: String,
    pub rack: Option<String>,
    pub version: String,
    pub max_feature_level: FeatureLevel,
    /// Whether the node has `dohle.remote.url`.
    pub has_remote_store: bool,
    /// When the data directory was created, which differs in a copy of its files (T8). Only a node with
    /// `dohle.remote.url` reports it, and only if its file system records it.
    pub directory_created_at: Option<WallMillis>,
    /// The brokers that the node knows from its earlier runs. The controller keeps only those that have never
    /// registered according to its metadata, which must therefore have been rolled back.
    pub remembered_brokers: Vec<NodeId>,
}

/// The way in which a node's previous process run ended. No election depends on it, because brokers report each log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BootKind {
    /// A clean shutdown, with all data flushed.
    Clean,
    /// The process did not stop cleanly, and the machine has not rebooted since.
    ProcessCrash,
    /// The process did not stop cleanly, and the machine has rebooted or the record of the run is unreadable.
    MachineCrash,
    /// The data directory has no record of the node's last registration, so it is new or an older copy. Only the
    /// controller can know this. It sets the value, and the broker reads it before it opens its logs.
    Outdated,
}

/// An advertised address at which Kafka clients can reach a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrokerEndpoint {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub protocol: Protocol,
}

/// The lifecycle state of a registered node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeState {
    /// The node leads no partitions and is in no ISR.
    Fenced,
    Active,
    /// The node gets no new partitions, and leads a partition only if no other replica can.
    ShuttingDown,
}

impl Node {
    pub(crate) fn is_active(&self) -> bool {
        self.state == NodeState::Active
    }

    pub fn is_fenced(&self) -> bool {
        self.state == NodeState::Fenced
    }

    /// Returns whether any of the node's log directories is full.
    pub fn is_full(&self) -> bool {
        !self.full_log_dirs.is_empty()
    }

    /// Returns whether the node is active, is not draining and has no full log directory, so it can take on more load.
    pub(crate) fn accepts_load(&self) -> bool {
        self.is_active() && !self.draining && !self.is_full()
    }

    /// Returns whether the node has the broker role, and can therefore host replicas.
    pub(crate) fn is_broker(&self) -> bool {
        self.registration.roles.broker
    }

    pub(crate) fn listener(&self, name: &str) -> Option<&BrokerEndpoint> {
        self.registration.listeners.iter().find(|listener| listener.name == name)
    }

    pub(super) fn digest(&self) -> Digest {
        let state = (self.state as u32) << 1 | u32::from(self.draining);
        let digest = Digest::new(DigestKind::Node).pair(self.id.0 as u32, state).word(self.epoch.0 as u64);
        let digest = self.full_log_dirs.iter().fold(digest, |digest, dir| digest.bytes(dir.as_bytes()));
        let digest = self.failed_log_dirs.iter().fold(digest, |it, dir| it.bytes(b"failed").bytes(dir.as_bytes()));
        let digest = self.disk_bytes.into_iter().fold(digest, Digest::word);
        let digest = self.disk_lost_in.map_or(digest, |epoch| digest.bytes(b"disk lost").word(epoch.0 as u64));
        let digest = if self.awaits_readmission { digest.bytes(b"awaits readmission") } else { digest };
        let digest = if self.is_cordoned { digest.bytes(b"cordoned") } else { digest };
        let digest = if self.has_schema_registry { digest.bytes(b"schema registry") } else { digest };
        self.registration.digest(digest_reports(digest, self))
    }
}

#[cfg(test)]
impl Registration {
    /// Returns a registration for node `number`, for use in tests.
    pub(crate) fn example(number: u8) -> Self {
        Self {
            incarnation: IncarnationId(crate::base::ids::Uuid([100 + number; 16])),
            directories: vec![DirectoryId(crate::base::ids::Uuid([number; 16]))],
            boot: BootKind::Clean,
            roles: Roles { controller: number == 1, broker: true },
            listeners: vec![BrokerEndpoint {
                name: "PLAINTEXT".to_owned(),
                host: format!("node-{number}"),
                port: 9092,
                protocol: Protocol::Plaintext,
            }],
            peer_address: format!("node-{number}:9093"),
            admin_address: format!("node-{number}:9094"),
            rack: None,
            version: "0.1.0".to_owned(),
            max_feature_level: FeatureLevel(1),
            has_remote_store: false,
            directory_created_at: None,
            remembered_brokers: Vec::new(),
        }
    }
}

impl Registration {
    /// Returns whether both registrations have a directory in common, and therefore belong to the same node.
    pub(crate) fn shares_disk_with(&self, other: &Self) -> bool {
        self.directories.iter().any(|directory| other.directories.contains(directory))
    }

    /// Returns whether this node runs from a copy of the files from which `earlier` ran.
    pub(crate) fn is_copy_of(&self, earlier: &Self) -> bool {
        let times = self.directory_created_at.zip(earlier.directory_created_at);
        self.shares_disk_with(earlier) && times.is_some_and(|(own, other)| own != other)
    }

    fn digest(&self, digest: Digest) -> Digest {
        let roles = u32::from(self.roles.controller) << 1 | u32::from(self.roles.broker);
        let digest = digest.bytes(&self.incarnation.0.0).pair(self.boot as u32, roles);
        let digest = digest.pair(self.directories.len() as u32, self.listeners.len() as u32);
        let digest = self.directories.iter().fold(digest, |digest, directory| digest.bytes(&directory.0.0));
        let digest = self.listeners.iter().fold(digest, |digest, listener| {
            let digest = digest.bytes(listener.name.as_bytes()).bytes(listener.host.as_bytes());
            digest.pair(u32::from(listener.port), listener.protocol as u32)
        });
        let digest = digest.bytes(self.peer_address.as_bytes()).bytes(self.admin_address.as_bytes());
        let digest = self.rack.as_ref().map_or(digest, |rack| digest.bytes(rack.as_bytes()));
        let digest = self.directory_created_at.map_or(digest, |at| digest.word(at.0 as u64));
        let digest = self.remembered_brokers.iter().fold(digest, |it, node| it.bytes(b"broker").word(node.0 as u64));
        digest.bytes(self.version.as_bytes()).pair(self.has_remote_store.into(), self.max_feature_level.0)
    }
}

/// The allocated node ids and the registrations of all nodes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Nodes {
    /// Every node id that was ever allocated, with the data directory that owns it.
    ids: OrdMap<NodeId, DirectoryId>,
    registered: OrdMap<NodeId, Arc<Node>>,
    /// The last registration of each removed node, until its id registers again. The metadata checksum omits it.
    removed: OrdMap<NodeId, Arc<Node>>,
    /// The number of registered nodes that serve the schema registry.
    pub(super) schema_registry_count: usize,
}

impl Nodes {
    /// Returns the brokers that may be assigned new replicas, including those that are down.
    pub(crate) fn assignable(&self) -> impl Iterator<Item = &Node> {
        self.iter().filter(|node| node.is_broker() && !node.draining && !node.is_cordoned)
    }

    /// Lowers a replication factor to the number of [assignable](Self::assignable) brokers, but not below 1.
    pub(crate) fn cap_replication_factor(&self, factor: usize) -> usize {
        factor.min(self.assignable().count()).max(1)
    }

    pub fn get(&self, id: NodeId) -> Option<&Node> {
        self.registered.get(&id).map(Arc::as_ref)
    }

    /// Returns the node's last registration, even if the node has since been removed.
    pub(crate) fn last_registration(&self, id: NodeId) -> Option<&Node> {
        self.get(id).or_else(|| self.removed.get(&id).map(Arc::as_ref))
    }

    /// Returns the last registrations of removed nodes, ordered by id.
    pub(super) fn removed(&self) -> impl Iterator<Item = &Node> {
        self.removed.values().map(Arc::as_ref)
    }

    /// Returns the registered nodes, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &Node> {
        self.registered.values().map(Arc::as_ref)
    }

    pub fn is_active(&self, id: NodeId) -> bool {
        self.get(id).is_some_and(Node::is_active)
    }

    /// Returns every node id that was ever allocated, with the data directory that owns it.
    pub fn ids(&self) -> impl Iterator<Item = (NodeId, DirectoryId)> {
        self.ids.iter().map(|(node, directory)| (*node, *directory))
    }

    pub(crate) fn directory_of(&self, id: NodeId) -> Option<DirectoryId> {
        self.ids.get(&id).copied()
    }

    /// Returns whether the node has an id but has never registered, as is the case for controller-only nodes.
    pub(crate) fn is_allocated_only(&self, id: NodeId) -> bool {
        self.ids.contains_key(&id) && self.last_registration(id).is_none()
    }

    /// Returns the node id that was allocated to `directory`.
    pub(crate) fn id_of(&self, directory: DirectoryId) -> Option<NodeId> {
        self.ids().find(|(_, owner)| *owner == directory).map(|(node, _)| node)
    }

    /// Returns the brokers that have joined after this metadata was saved, and that only other brokers remember.
    pub(crate) fn forgotten_brokers(&self) -> BTreeSet<NodeId> {
        let remembered = self.iter().flat_map(|node| &node.registration.remembered_brokers).copied();
        remembered.filter(|node| self.last_registration(*node).is_none()).collect()
    }

    /// Returns the next unallocated node id. Ids start at 1. A new node must not pass for a forgotten broker.
    pub(crate) fn next_id(&self) -> NodeId {
        let last = self.ids.keys().next_back().copied().max(self.forgotten_brokers().pop_last());
        NodeId(last.map_or(1, |last| last.0.saturating_add(1).max(1)))
    }

    pub(super) fn allocate_id(&mut self, node: NodeId, directory: DirectoryId) -> Option<DirectoryId> {
        self.ids.insert(node, directory)
    }

    pub(super) fn put(&mut self, node: Node) -> Option<Arc<Node>> {
        self.removed.remove(&node.id);
        self.schema_registry_count += usize::from(node.has_schema_registry);
        let before = self.registered.insert(node.id, Arc::new(node))?;
        self.schema_registry_count -= usize::from(before.has_schema_registry);
        Some(before)
    }

    pub(super) fn remove(&mut self, id: NodeId) -> Option<Arc<Node>> {
        let node = self.registered.remove(&id)?;
        self.schema_registry_count -= usize::from(node.has_schema_registry);
        let last = Node { draining: node.awaits_readmission, has_schema_registry: false, ..Node::clone(&node) };
        self.removed.insert(id, Arc::new(last));
        Some(node)
    }
}

/// Hashes a node id and the directory that owns it, for inclusion in the metadata checksum.
pub(super) fn node_id_digest(node: NodeId, directory: DirectoryId) -> Digest {
    Digest::new(DigestKind::NodeId).word(node.0 as u64).bytes(&directory.0.0)
}

/// One broker's stray replicas (replicas of topics that are not in the cluster metadata), by topic.
///
/// A *stray* is a replica of a topic that the metadata does not know. The broker sets it aside until an operator adopts
/// or purges it.
pub type Strays = BTreeMap<TopicId, StrayTopic>;

/// A broker's replicas of one topic that is not in the cluster metadata.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StrayTopic {
    pub name: String,
    pub bytes: u64,
    pub partitions: BTreeMap<PartitionIndex, LogEnd>,
    /// The log start offsets that are above 0.
    pub starts: BTreeMap<PartitionIndex, Offset>,
    /// Whether a log may begin with deleted records, because nothing confirms its start offset.
    pub has_unknown_start: bool,
    /// The defect of the first log that was copied from Kafka and differs from its list of segments.
    pub copy_error: Option<String>,
}

impl StrayTopic {
    pub(crate) fn start_of(&self, index: PartitionIndex) -> Offset {
        self.starts.get(&index).copied().unwrap_or_default()
    }
}

/// One broker's reports about its replicas of the partitions that have no leader.
pub type LogReports = BTreeMap<(TopicId, PartitionIndex), LogReport>;

/// A broker's report about its replica of a partition that has no leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogReport {
    /// The partition's leader epoch at the time of the report. The report is valid only in that epoch, because logs
    /// change while there is a leader.
    pub leader_epoch: LeaderEpoch,
    pub state: LogState,
    /// The end of the log that the replica would lead with, or `None` if no log is open.
    pub end: Option<LogEnd>,
}

/// Hashes a node's reports about its logs into `digest`.
fn digest_reports(mut digest: Digest, node: &Node) -> Digest {
    let with_end = |digest: Digest, index: &PartitionIndex, end: &LogEnd| {
        digest.pair(index.0 as u32, end.epoch.0 as u32).word(end.offset.0 as u64)
    };
    for (id, topic) in node.strays.iter() {
        digest = digest.bytes(&id.0.0).bytes(topic.name.as_bytes()).word(topic.bytes);
        digest = topic.partitions.iter().fold(digest, |digest, (index, end)| with_end(digest, index, end));
        digest = topic.starts.iter().fold(digest, |digest, (index, it)| digest.word(index.0 as u64).word(it.0 as u64));
        if topic.has_unknown_start {
            digest = digest.word(1);
        }
        if let Some(error) = &topic.copy_error {
            digest = digest.bytes(error.as_bytes());
        }
    }
    for ((id, index), report) in node.log_reports.iter() {
        digest = digest.bytes(&id.0.0).word(index.0 as u64).pair(report.leader_epoch.0 as u32, report.state as u32);
        digest = report.end.as_ref().map_or(digest, |end| with_end(digest, index, end));
    }
    for ((id, index), start) in node.saved_starts.iter() {
        digest = start.digest(digest.bytes(b"saved start").bytes(&id.0.0).word(index.0 as u64));
    }
    digest
}
