//! Nodes: which ids are given out, which runs are registered, and what they may do.
//!
//! ```text
//!              registered           unfenced                 shutting down
//!   (nothing) ───────────► FENCED ───────────► ACTIVE ─────────────────────► SHUTTING DOWN
//!                            ▲  ▲                │                                 │
//!                            │  └────────────────┴─────────────────────────────────┘
//!                            └─ removed                                   fenced
//! ```
//!
//! The replicas of a removed node stay assigned to it. Should it come back after all, they are judged by its last
//! registration, as after any other absence.
//!
//! Invariants: an id that was given out stays given out, also when its node is removed; only an active node leads
//! or joins an ISR anew.

use super::hash::{Digest, Noun};
use super::record::FeatureLevel;
use super::reports::{self, LogEnds, Strays};
use crate::base::clock::WallMillis;
use crate::base::ids::{BrokerEpoch, DirectoryId, IncarnationId, NodeId};
use crate::config::Roles;
use crate::config::listener::Protocol;
use imbl::OrdMap;
use std::sync::Arc;

/// A registered node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub id: NodeId,
    /// Of this registration.
    pub epoch: BrokerEpoch,
    /// When it was registered, by the wall clock of the controller that decided it; 0 if that is not known any more.
    /// Not a part of the hash: only a preference among equals depends on it.
    pub registered_at: WallMillis,
    pub registration: Registration,
    pub state: NodeState,
    /// Leads only what no other node can, and gets no new partitions. Stays when the node registers again.
    pub draining: bool,
    /// Full log dirs, of this registration. As long as there are any, the node leads only what no other node can.
    pub full_log_dirs: Vec<String>,
    /// How large the disks of its log dirs are together, if it has said so. Stays when the node registers again.
    pub disk_bytes: Option<u64>,
    /// The replicas that the node has set aside. They are kept when it registers again.
    pub strays: Arc<Strays>,
    /// The log ends that this registration has reported for leaderless partitions.
    pub log_ends: Arc<LogEnds>,
}

/// What a run of a node says about itself when it joins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registration {
    pub incarnation: IncarnationId,
    pub directories: Vec<DirectoryId>,
    pub boot: Boot,
    pub roles: Roles,
    pub listeners: Vec<Listener>,
    /// host:port for other nodes.
    pub peer_address: String,
    /// host:port for people and their tools.
    pub admin_address: String,
    pub rack: Option<String>,
    pub version: String,
    pub feature_level_max: FeatureLevel,
}

/// How the run before this one ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Boot {
    /// Everything was flushed.
    Clean,
    /// The process died; what it had written is still in the page cache.
    ProcessCrash,
    /// The page cache is gone, or there is no proof that it is not.
    MachineCrash,
}

/// Where Kafka's clients reach a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listener {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub protocol: Protocol,
}

/// Where in its life a node is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeState {
    /// Leads nothing and is in no ISR.
    Fenced,
    Active,
    /// Leads only what no other node can, and gets no new partitions.
    ShuttingDown,
}

impl Node {
    pub fn is_active(&self) -> bool {
        self.state == NodeState::Active
    }

    pub fn is_fenced(&self) -> bool {
        self.state == NodeState::Fenced
    }

    /// Whether a disk of it has no room left.
    pub fn is_full(&self) -> bool {
        !self.full_log_dirs.is_empty()
    }

    /// Whether it should lead, where it can.
    pub fn is_willing(&self) -> bool {
        self.is_active() && !self.draining && !self.is_full()
    }

    /// Whether replicas can be put here.
    pub fn is_broker(&self) -> bool {
        self.registration.roles.broker
    }

    pub fn listener(&self, name: &str) -> Option<&Listener> {
        self.registration.listeners.iter().find(|listener| listener.name == name)
    }

    pub(super) fn digest(&self) -> Digest {
        let state = (self.state as u32) << 1 | u32::from(self.draining);
        let digest = Digest::of(Noun::Node).pair(self.id.0 as u32, state).word(self.epoch.0 as u64);
        let digest = self.full_log_dirs.iter().fold(digest, |digest, dir| digest.bytes(dir.as_bytes()));
        let digest = self.disk_bytes.into_iter().fold(digest, Digest::word);
        self.registration.digest(reports::digest(digest, &self.strays, &self.log_ends))
    }
}

#[cfg(test)]
impl Registration {
    /// An example registration of the node with this number, for the tests of any module.
    pub fn example(number: u8) -> Self {
        Self {
            incarnation: IncarnationId(crate::base::ids::Uuid([100 + number; 16])),
            directories: vec![DirectoryId(crate::base::ids::Uuid([number; 16]))],
            boot: Boot::Clean,
            roles: Roles { controller: number == 1, broker: true },
            listeners: vec![Listener {
                name: "PLAINTEXT".to_owned(),
                host: format!("node-{number}"),
                port: 9092,
                protocol: Protocol::Plaintext,
            }],
            peer_address: format!("node-{number}:9093"),
            admin_address: format!("node-{number}:9094"),
            rack: None,
            version: "0.1.0".to_owned(),
            feature_level_max: FeatureLevel(1),
        }
    }
}

impl Registration {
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
        let digest = self.rack.iter().fold(digest, |digest, rack| digest.bytes(rack.as_bytes()));
        digest.bytes(self.version.as_bytes()).word(u64::from(self.feature_level_max.0))
    }
}

/// All nodes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Nodes {
    /// Every id ever given out, and the directory it belongs to.
    ids: OrdMap<NodeId, DirectoryId>,
    registered: OrdMap<NodeId, Arc<Node>>,
    /// The last registrations of those that were removed. Not a part of the hash, which says what is so now.
    removed: OrdMap<NodeId, Arc<Node>>,
}

impl Nodes {
    pub fn get(&self, id: NodeId) -> Option<&Node> {
        self.registered.get(&id).map(Arc::as_ref)
    }

    /// The last registration of this node, also if it was removed since.
    pub fn last_registration(&self, id: NodeId) -> Option<&Node> {
        self.get(id).or_else(|| self.removed.get(&id).map(Arc::as_ref))
    }

    /// The last registrations of removed nodes, by id.
    pub(super) fn removed(&self) -> impl Iterator<Item = &Node> {
        self.removed.values().map(Arc::as_ref)
    }

    /// The registered nodes, by id.
    pub fn iter(&self) -> impl Iterator<Item = &Node> {
        self.registered.values().map(Arc::as_ref)
    }

    pub fn is_active(&self, id: NodeId) -> bool {
        self.get(id).is_some_and(Node::is_active)
    }

    /// Every id ever given out, and the directory it belongs to.
    pub fn ids(&self) -> impl Iterator<Item = (NodeId, DirectoryId)> {
        self.ids.iter().map(|(node, directory)| (*node, *directory))
    }

    pub fn directory_of(&self, id: NodeId) -> Option<DirectoryId> {
        self.ids.get(&id).copied()
    }

    /// Whether a node has an id and has never registered, as controllers do that are no brokers.
    pub fn has_only_id(&self, id: NodeId) -> bool {
        self.ids.contains_key(&id) && self.last_registration(id).is_none()
    }

    /// The id that was given to this directory.
    pub fn id_of(&self, directory: DirectoryId) -> Option<NodeId> {
        self.ids().find(|(_, owner)| *owner == directory).map(|(node, _)| node)
    }

    /// An id that was never given out. The first node is 1.
    pub fn next_id(&self) -> NodeId {
        NodeId(self.ids.keys().next_back().map_or(1, |last| (last.0 + 1).max(1)))
    }

    pub(super) fn give_id(&mut self, node: NodeId, directory: DirectoryId) -> Option<DirectoryId> {
        self.ids.insert(node, directory)
    }

    pub(super) fn put(&mut self, node: Node) -> Option<Arc<Node>> {
        self.removed.remove(&node.id);
        self.registered.insert(node.id, Arc::new(node))
    }

    pub(super) fn remove(&mut self, id: NodeId) -> Option<Arc<Node>> {
        let node = self.registered.remove(&id)?;
        self.removed.insert(id, Arc::new(Node { draining: false, ..Node::clone(&node) }));
        Some(node)
    }
}

/// The digest of an id that was given out.
pub(super) fn digest_of_id(node: NodeId, directory: DirectoryId) -> Digest {
    Digest::of(Noun::NodeId).word(node.0 as u64).bytes(&directory.0.0)
}
