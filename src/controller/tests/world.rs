//! A test harness that runs controller commands against an in-memory image, without Raft or brokers.

use super::invariants::InvariantChecker;
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{
    BrokerEpoch, ClusterId, ClusterIdentity, ControllerEpoch, DirectoryId, IncarnationId, MetadataIndex, NodeId,
    RecoveryId, Uuid,
};
use crate::base::ledger::Owner;
use crate::config::Roles;
use crate::controller::Decision;
use crate::controller::{
    Command, ControllerLevel, CreateCluster, Defaults, Env, Fence, Register, Rejection, Reply, Unfence, decide,
};
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::{Node, Registration};
use crate::metadata::record::{FeatureLevel, MetadataHeader};
use crate::metadata::recovery::{highest_leader_epoch, recovered_image};
use crate::metadata::{Image, MetadataBatch, MetadataRecord, codec};

pub(crate) const CLUSTER: ClusterId = ClusterId(Uuid([0x4d; 16]));

/// A metadata image with its log index and a simulated controller environment.
pub(crate) struct World {
    pub image: Image,
    pub index: MetadataIndex,
    pub invariants: InvariantChecker,
    /// The nodes that count as connected to the controller, even if they are fenced.
    pub connected: Vec<NodeId>,
    /// The nodes that have lost their session but are not fenced yet. All other unfenced nodes count as connected.
    pub disconnected: Vec<NodeId>,
    pub controllers: Vec<ControllerLevel>,
    pub now: WallMillis,
    /// The simulated time between commands. The default is long enough that no node counts as recently registered.
    pub step_ms: i64,
    pub recovery: RecoveryId,
    pub defaults: Defaults,
    /// The sender of the next commands.
    pub caller: Owner,
    commands: u128,
}

impl World {
    pub fn new() -> Self {
        Self {
            image: Image::default(),
            index: MetadataIndex(1),
            invariants: InvariantChecker::default(),
            connected: Vec::new(),
            disconnected: Vec::new(),
            controllers: Vec::new(),
            now: WallMillis(1_000_000),
            step_ms: 60_000,
            recovery: RecoveryId::default(),
            defaults: Defaults {
                partitions: 1,
                internal_partitions: [1, 1, 2, 1],
                replication_factor: 1,
                is_factor_capped: false,
                delete_grace_ms: 0,
                max_metadata_bytes: usize::MAX,
                max_tenant_partitions: u64::MAX,
            },
            caller: Owner::CLUSTER,
            commands: 0,
        }
    }

    /// Creates a bootstrapped cluster with `nodes` active brokers.
    pub fn with_nodes(nodes: i32) -> Self {
        let mut world = Self::new();
        let cluster = ClusterIdentity { id: CLUSTER, ..Default::default() };
        let create = CreateCluster { cluster, initial_voters: Vec::new(), configs: Vec::new(), security: None };
        world.run_ok(Command::CreateCluster(create));
        world.run_ok(Command::Activate { node: NodeId(1) });
        for node in 1..=nodes {
            world.join(registration(node), None);
        }
        world
    }

    /// Registers and unfences a node.
    pub fn join(&mut self, registration: Registration, previous_epoch: Option<BrokerEpoch>) {
        let node = node_of(&registration);
        self.run_ok(Command::Register(Register { cluster: CLUSTER, node, previous_epoch, registration }));
        let (epoch, applied) = (self.epoch(node), self.index);
        self.run_ok(Command::Unfence(Unfence { node, epoch, applied }));
    }

    /// Simulates `dohle quorum recover` after the loss of the given nodes.
    pub fn recover(&mut self, lost: &[NodeId]) {
        let next = RecoveryId::after(highest_leader_epoch(&self.image), 0, NodeId(0), 0).unwrap();
        self.image = recovered_image(&self.image, self.recovery, next, lost);
        (self.recovery, self.index) = (next, self.image.applied());
    }

    pub fn fence(&mut self, node: i32) {
        let node = NodeId(node);
        let epoch = self.epoch(node);
        self.run_ok(Command::Fence(Fence { node, epoch }));
    }

    /// Returns the node's broker epoch, or the invalid epoch 0 if the node is not registered.
    pub fn epoch(&self, node: NodeId) -> BrokerEpoch {
        self.image.nodes().get(node).map_or(BrokerEpoch(0), |node| node.epoch)
    }

    pub fn run_ok(&mut self, command: Command) -> Reply {
        self.run(&command).1.unwrap_or_else(|error| panic!("{command:?}: {error}"))
    }

    /// Runs a command, encodes and decodes its records, applies them and checks the invariants.
    pub fn run(&mut self, command: &Command) -> (Vec<MetadataRecord>, Result<Reply, Rejection>) {
        self.commands += 1;
        self.now.0 += self.step_ms;
        let at = MetadataIndex(self.index.0 + 1);
        let env = Env {
            index: at,
            now: self.now,
            seed: self.commands.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835),
            caller: self.caller.clone(),
            defaults: self.defaults,
            recovery: self.recovery,
            controllers: &self.controllers,
            is_connected: &|node| self.is_connected(node),
            check_config: &check_config,
            check_combined: &|_, _| Ok(()),
            list_default: &list_default,
        };
        let Decision { records, reply } = decide(&self.image, command, &env);
        if records.is_empty() {
            return (records, reply);
        }
        let entry = codec::encode(&MetadataBatch { header: self.header(), records });
        let batch = codec::decode(at, entry).expect("failed to decode the encoded batch");
        let before = self.image.clone();
        self.image.apply_batch(at, &batch).expect("failed to apply the batch");
        self.index = at;
        // The invariant checker's model is no longer valid once a recovery has rolled back the metadata.
        if !self.recovery.has_happened() {
            self.invariants.check(&before, &self.image, command);
        }
        (batch.records, reply)
    }

    fn is_connected(&self, node: &Node) -> bool {
        if node.is_fenced() { self.connected.contains(&node.id) } else { !self.disconnected.contains(&node.id) }
    }

    fn header(&self) -> MetadataHeader {
        MetadataHeader {
            controller_epoch: ControllerEpoch(1),
            sequence: 0,
            wall: self.now,
            state_hash: self.image.hash(),
            feature_level: FeatureLevel::MAX,
            origins: Vec::new(),
        }
    }
}

/// Validates a few config keys, as a stand-in for the broker's full config validation.
fn check_config(_: &ConfigScope, key: &str, value: &str) -> Result<(), HintedError> {
    match key {
        "min.insync.replicas" | "retention.ms" if value.parse::<i64>().is_err() => {
            Err(HintedError::new(format!("{key} is a number, not {value:?}")))
        }
        "min.insync.replicas"
        | "retention.ms"
        | "retention.bytes"
        | "cleanup.policy"
        | "log.cleanup.policy"
        | "remote.storage.enable"
        | "remote.log.delete.on.disable"
        | "compression.type"
        | "durability"
        | "dohle.topic.delete.grace.ms"
        | "dohle.value.schema.validation"
        | "unclean.leader.election.enable"
        | "dohle.quorum.member"
        | "log.cleaner.threads" => Ok(()),
        _ => Err(HintedError::new(format!("there is no configuration {key}"))),
    }
}

fn list_default(_: &ConfigScope, key: &str) -> Option<String> {
    (key == "cleanup.policy").then(|| "delete".to_owned())
}

/// Returns the registration of a broker that starts for the first time.
pub(crate) fn registration(node: i32) -> Registration {
    Registration {
        incarnation: IncarnationId(text_id(&format!("run-{node}"))),
        directories: vec![DirectoryId(text_id(&format!("disk-{node}")))],
        roles: Roles { controller: true, broker: true },
        max_feature_level: FeatureLevel::MAX,
        ..Registration::example(node as u8)
    }
}

/// Extracts the node id from a registration's peer address.
fn node_of(registration: &Registration) -> NodeId {
    let digits = registration.peer_address.trim_start_matches("node-").split(':').next().expect("invalid peer address");
    NodeId(digits.parse().expect("the host should be node-ID"))
}

/// Builds a UUID from `text`, so that it is easy to recognize in test output.
pub(crate) fn text_id(text: &str) -> Uuid {
    let mut bytes = [b'.'; 16];
    bytes.iter_mut().zip(text.bytes()).for_each(|(byte, letter)| *byte = letter);
    Uuid(bytes)
}
