//! Builds and validates [`NodeConfig`], the typed startup configuration: roles, addresses, seeds and directories.

use std::path::{Path, PathBuf};

use crate::base::ids::{ClusterId, NodeId};
use crate::base::object_store::StoreUrl;

use super::key_name::{KeyName, key};
use super::listener::{ADMIN_PORT, Address, ListenerConfig, PEER_PORT, Protocol, SCHEMA_REGISTRY_PORT, parse_listener};
use super::load::{ConfigFile, RawSetting, ResolvedConfig, load};
use super::problem::{Origin, Problem, has_errors, sort};
use super::{sasl, unsupported_security};

const ROLES: KeyName<Vec<String>> = key!("process.roles");
const LISTENERS: KeyName<Vec<String>> = key!("listeners");
const CONTROLLER_LISTENERS: KeyName<Vec<String>> = key!("controller.listener.names");
const PROTOCOL_MAP: KeyName<String> = key!("listener.security.protocol.map");
const PEER_LISTEN: KeyName<String> = key!("dohle.peer.listen");
const PEER_ADVERTISED: KeyName<String> = key!("dohle.peer.advertised");
const ADVERTISED_LISTENERS: KeyName<Vec<String>> = key!("advertised.listeners");
const ADMIN_LISTEN: KeyName<String> = key!("dohle.admin.listen");
const SCHEMA_REGISTRY_LISTEN: KeyName<String> = key!("dohle.schema.registry.listen");
const DATA_DIR: KeyName<String> = key!("dohle.data.dir");
const METADATA_LOG_DIR: KeyName<String> = key!("metadata.log.dir");
const LOG_DIRS: KeyName<Vec<String>> = key!("log.dirs");
const CLUSTER_ID: KeyName<String> = key!("dohle.cluster.id");
const SEEDS: KeyName<Vec<String>> = key!("dohle.seeds");
const QUORUM_VOTERS: KeyName<Vec<String>> = key!("controller.quorum.voters");
const QUORUM_SERVERS: KeyName<Vec<String>> = key!("controller.quorum.bootstrap.servers");
const INTER_BROKER_LISTENER: KeyName<String> = key!("inter.broker.listener.name");
const INTER_BROKER_PROTOCOL: KeyName<String> = key!("security.inter.broker.protocol");
const SECURE: KeyName<bool> = key!("dohle.secure");
const SECRET_FILE: KeyName<String> = key!("dohle.secret.file");
const REMOTE_URL: KeyName<String> = key!("dohle.remote.url");

/// The data directory that is used if no key sets one.
const DEFAULT_DATA_DIR: &str = "./dohle-data";
/// The end of the error for a setting with which Kafka protects the connections between nodes.
const PEER_SECRET_ADVICE: &str = "nodes authenticate each other with a secret file; create one with `dohle secret \
     create`, and set dohle.secret.file on every node";
/// The subdirectory of the data directory that stores partitions if `log.dirs` is empty.
pub(crate) const LOG_SUBDIR: &str = "log";

/// The configuration of one node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The configured node id. If `None`, the cluster assigns one.
    pub node_id: Option<NodeId>,
    pub roles: Roles,
    /// The listeners for Kafka clients. Empty on a controller-only node.
    pub listeners: Vec<ListenerConfig>,
    pub peer_listen: Address,
    /// The address advertised to other nodes, if configured.
    pub peer_advertised: Option<Address>,
    pub admin_listen: Address,
    /// The address of the schema registry's REST API, or `None` if this node does not serve it.
    pub schema_registry_listen: Option<Address>,
    pub seeds: SeedConfig,
    /// The directory for the node's identity and the cluster metadata.
    pub data_dir: PathBuf,
    /// The directories that store partitions. Never empty.
    pub log_dirs: Vec<PathBuf>,
    /// The machine's host name, if known. Listeners that bind all interfaces advertise this name.
    pub hostname: Option<String>,
    /// The configured path of the cluster's secret file.
    pub secret_file: Option<PathBuf>,
    /// Whether the node should lock its cluster, or `None` if the configuration does not say.
    pub is_secure: Option<bool>,
    /// All settings, by key name.
    pub settings: ResolvedConfig,
}

/// The roles of a node. At least one is set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Roles {
    pub controller: bool,
    pub broker: bool,
}

/// The peers through which a node bootstraps or joins its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SeedConfig {
    /// The node forms a single-node cluster.
    Alone,
    /// The node bootstraps a cluster with these peers, or joins their existing cluster.
    Peers(Vec<Address>),
}

impl NodeConfig {
    /// Loads and validates the configuration from all sources. The node must not start if any problem is an error.
    pub fn load(
        file: Option<ConfigFile<'_>>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: &[RawSetting],
    ) -> (Self, Vec<Problem>) {
        let (settings, mut problems) = load(file, environment, flags);
        let (node, more) = Self::from_settings(settings);
        problems.extend(more);
        sort(&mut problems);
        (node, problems)
    }

    /// Builds and validates the configuration. The node must not start if any returned problem is an error.
    pub(crate) fn from_settings(settings: ResolvedConfig) -> (Self, Vec<Problem>) {
        let mut validator = Validator { settings: &settings, problems: Vec::new() };
        let roles = validator.roles();
        let listeners = validator.listeners(roles);
        let seeds = validator.seeds(roles);
        let peer_listen = validator.peer_listen(roles, &listeners, &seeds);
        let admin_listen = validator.admin_listen(&listeners, &peer_listen);
        let schema_registry_listen = validator.schema_registry_listen(roles);
        validator.check_port_conflicts(&listeners, &peer_listen, &admin_listen, schema_registry_listen.as_ref());
        validator.check_zookeeper_config(&seeds);
        validator.check_peer_reachable(&peer_listen, &seeds);
        validator.check_seed_ports(&peer_listen, &listeners, &seeds);
        let peer_advertised = validator.peer_advertised();
        let (data_dir, log_dirs) = validator.directories();
        validator.check_inter_broker_protocol();
        validator.check_min_isr();
        validator.check_remote_url();
        let is_secure = validator.is_secure(&listeners);
        validator.problems.extend(unsupported_security::validate(&settings));
        validator.problems.extend(validate_authorizer(&settings));
        validator.problems.extend(sasl::validate(&settings, &listeners, is_secure == Some(true)));
        let problems = validator.problems;
        let id = settings.optional_number(key!("node.id"));
        let node_id = id.map(|id| {
            NodeId(i32::try_from(id).expect("node.id should fit in an i32, because it is declared as an int key"))
        });
        let node = Self {
            node_id,
            roles,
            listeners,
            peer_listen,
            peer_advertised,
            admin_listen,
            schema_registry_listen,
            seeds,
            data_dir,
            log_dirs,
            hostname: None,
            secret_file: settings.optional_text(SECRET_FILE).map(PathBuf::from),
            is_secure,
            settings,
        };
        (node, problems)
    }

    /// Converts the paths of the directories and the secret file to absolute paths.
    pub(crate) fn make_paths_absolute(&mut self, absolute: impl Fn(&Path) -> PathBuf) {
        let paths = self.log_dirs.iter_mut().chain([&mut self.data_dir]);
        paths.chain(&mut self.secret_file).for_each(|path| *path = absolute(path));
    }

    /// Returns the configured id for a new cluster, if any.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.settings.optional_text(CLUSTER_ID)?.parse().ok()
    }

    /// Returns the URL of the object store, if it is valid and this node is a broker. It contains no credentials.
    pub fn remote_url(&self) -> Option<&str> {
        self.settings.optional_text(REMOTE_URL).filter(|url| self.roles.broker && StoreUrl::parse(url).is_ok())
    }

    /// Returns the first advertised host that is not a loopback address, preferring the inter-broker listener.
    pub(crate) fn advertised_host(&self) -> Option<&str> {
        let inter_broker = self.settings.optional_text(INTER_BROKER_LISTENER);
        let is_for_brokers =
            |listener: &&ListenerConfig| inter_broker.is_some_and(|name| name.eq_ignore_ascii_case(&listener.name));
        let mut listeners = self.listeners.iter().filter(is_for_brokers).chain(&self.listeners);
        // Other nodes cannot reach a loopback address.
        let is_external = |address: &&Address| !address.is_loopback();
        let advertised = listeners.find_map(|listener| listener.advertised.as_ref().filter(is_external));
        advertised.map(|address| address.host.as_str())
    }
}

/// Returns the configured address of the schema registry's REST API.
pub(crate) fn schema_registry_listen(settings: &ResolvedConfig) -> Option<Address> {
    let text = settings.optional_text(SCHEMA_REGISTRY_LISTEN).filter(|text| !text.is_empty())?;
    Address::parse(text, SCHEMA_REGISTRY_PORT)
}

/// Extracts typed values from the settings and collects the problems that it finds.
struct Validator<'a> {
    settings: &'a ResolvedConfig,
    problems: Vec<Problem>,
}

impl<'a> Validator<'a> {
    fn error<T>(&mut self, key: KeyName<T>, text: impl Into<String>) {
        self.problems.push(Problem::error(self.settings.origin(key).clone(), text));
    }

    fn warn<T>(&mut self, key: KeyName<T>, text: impl Into<String>) {
        self.problems.push(Problem::warning(self.settings.origin(key).clone(), text));
    }

    fn roles(&mut self) -> Roles {
        let has_role = |role: &str| self.settings.list(ROLES).iter().any(|has_role| has_role == role);
        let roles = Roles { controller: has_role("controller"), broker: has_role("broker") };
        if !roles.controller && !roles.broker {
            self.error(ROLES, "process.roles is empty: expected broker, controller or both");
        }
        roles
    }

    /// Returns the address to listen on for other nodes. Unless configured, its host is taken from `listeners`.
    fn peer_listen(&self, roles: Roles, listeners: &[ListenerConfig], seeds: &SeedConfig) -> Address {
        if let Some(named) = self.explicit_peer_listen() {
            return named;
        }
        let preferred = Address { host: self.listener_host(), port: PEER_PORT };
        // An initial voter must keep the default port even if it is taken, because the other seeds connect to it.
        let is_fixed = roles.controller && matches!(seeds, SeedConfig::Peers(_));
        let taken: Vec<&Address> = listeners.iter().map(|listener| &listener.bind).collect();
        if is_fixed { preferred } else { next_free_address(preferred, &taken) }
    }

    /// Returns the configured address for node-to-node traffic: `dohle.peer.listen`, or else the controller listener.
    fn explicit_peer_listen(&self) -> Option<Address> {
        let explicit = self.settings.optional_text(PEER_LISTEN);
        let explicit = explicit.map(|text| {
            Address::parse(text, PEER_PORT)
                .expect("dohle.peer.listen should have been validated when the configuration was loaded")
        });
        let reserved = self.controller_listeners();
        let named = || self.settings.list(LISTENERS).iter().filter_map(|text| parse_listener(text, "PLAINTEXT"));
        explicit.or_else(|| named().find(|(name, _)| reserved.contains(name)).map(|(_, address)| address))
    }

    /// Returns the address advertised to peers: `dohle.peer.advertised`, or else that of the controller listener. Skips
    /// `localhost` listeners, which are common in copied configs but unreachable from other machines.
    fn peer_advertised(&self) -> Option<Address> {
        if let Some(explicit) = self.settings.optional_text(PEER_ADVERTISED) {
            return Address::parse(explicit, PEER_PORT);
        }
        let reserved = self.controller_listeners();
        let is_usable = |address: &Address| !address.is_wildcard() && !address.is_loopback() && address.port != 0;
        let advertised = self.settings.list(ADVERTISED_LISTENERS).iter();
        let mut advertised = advertised.filter_map(|text| parse_listener(text, "PLAINTEXT"));
        advertised.find(|(name, address)| reserved.contains(name) && is_usable(address)).map(|(_, address)| address)
    }

    /// Returns the admin listen address. If a listener uses the default admin port, the next free port is chosen.
    fn admin_listen(&mut self, listeners: &[ListenerConfig], peer: &Address) -> Address {
        if let Some(text) = self.settings.optional_text(ADMIN_LISTEN) {
            return Address::parse(text, ADMIN_PORT)
                .expect("the admin address should have been validated when the configuration was loaded");
        }
        let preferred = Address { host: self.listener_host(), port: ADMIN_PORT };
        let taken: Vec<&Address> = listeners.iter().map(|listener| &listener.bind).chain([peer]).collect();
        let address = next_free_address(preferred, &taken);
        if address.port != ADMIN_PORT {
            let has_moved = peer.port == ADMIN_PORT && self.explicit_peer_listen().is_none();
            let owner = if has_moved { PEER_LISTEN.name() } else { LISTENERS.name() };
            self.warn(LISTENERS, format!("{owner} uses port {ADMIN_PORT}, so {ADMIN_LISTEN} was moved to {address}"));
        }
        address
    }

    fn schema_registry_listen(&mut self, roles: Roles) -> Option<Address> {
        let address = schema_registry_listen(self.settings)?;
        if !roles.broker {
            let text = format!("{SCHEMA_REGISTRY_LISTEN} needs the broker role; unset it on a controller-only node");
            self.error(SCHEMA_REGISTRY_LISTEN, text);
        }
        Some(address)
    }

    /// Returns the host of the first listener, or the wildcard host if any listener binds all interfaces.
    fn listener_host(&self) -> String {
        let named = self.settings.list(LISTENERS).iter().filter_map(|text| parse_listener(text, "PLAINTEXT"));
        let reserved = self.controller_listeners();
        let (for_controllers, for_clients): (Vec<_>, Vec<_>) = named.partition(|(name, _)| reserved.contains(name));
        let hosts = if for_clients.is_empty() { for_controllers } else { for_clients };
        let has_wildcard = hosts.iter().any(|(_, address)| address.is_wildcard());
        let first = hosts.into_iter().next().filter(|_| !has_wildcard);
        first.map(|(_, address)| address.host).unwrap_or_default()
    }

    /// Returns the uppercased names in `controller.listener.names`.
    fn controller_listeners(&self) -> Vec<String> {
        self.settings.list(CONTROLLER_LISTENERS).iter().map(|name| name.to_ascii_uppercase()).collect()
    }

    /// Returns the client listeners with their advertised addresses.
    fn listeners(&mut self, roles: Roles) -> Vec<ListenerConfig> {
        let mut listeners = Vec::new();
        let (for_clients, for_controllers) = self.client_addresses();
        for (name, bind) in for_clients {
            if listeners.iter().any(|known: &ListenerConfig| known.name == name) {
                self.error(LISTENERS, format!("listeners contains {name} twice: listener names must be unique"));
            } else if let Some(protocol) = self.protocol(&name) {
                listeners.push(ListenerConfig { name, protocol, bind, advertised: None });
            }
        }
        self.set_advertised(&mut listeners, &for_controllers);
        for name in &for_controllers {
            self.check_controller_protocol(name);
        }
        if !roles.broker {
            if !listeners.is_empty() && *self.settings.origin(LISTENERS) != Origin::Default {
                self.warn(LISTENERS, "listeners is ignored: a controller-only node does not serve clients");
            }
            return Vec::new();
        }
        if listeners.is_empty() && !has_errors(&self.problems) {
            self.error(LISTENERS, "listeners has no client listener: add one, such as PLAINTEXT://:9092");
        }
        listeners
    }

    /// Splits `listeners` into the client listeners and the names of the controller listeners.
    fn client_addresses(&mut self) -> (Vec<(String, Address)>, Vec<String>) {
        let reserved = self.controller_listeners();
        let mut for_clients = Vec::new();
        for (name, address) in self.parse_listeners(LISTENERS, "PLAINTEXT") {
            if !reserved.contains(&name) {
                for_clients.push((name, address));
            } else if let Some(peer) = self.explicit_peer_listen().filter(|peer| *peer != address) {
                self.warn(
                    LISTENERS,
                    format!("{name}://{address} is not opened: controllers use {PEER_LISTEN} ({peer})"),
                );
            }
        }
        (for_clients, reserved)
    }

    fn parse_listeners(&mut self, key: KeyName<Vec<String>>, default_name: &str) -> Vec<(String, Address)> {
        let mut found = Vec::new();
        for text in self.settings.list(key) {
            match parse_listener(text, default_name) {
                Some(named) => found.push(named),
                None => self.error(key, format!("{key} = {text:?}: expected NAME://HOST:PORT or HOST:PORT")),
            }
        }
        found
    }

    /// Returns a listener's protocol. If the protocol map has no entry, the listener's name is used as the protocol.
    fn protocol(&mut self, listener: &str) -> Option<Protocol> {
        let mapped = self.mapped_protocol(listener);
        let known = Protocol::from_name(mapped.unwrap_or(listener));
        if let (None, Some(protocol)) = (known, mapped) {
            let known = Protocol::ALL.map(Protocol::name).join(", ");
            self.error(PROTOCOL_MAP, format!("{listener} is mapped to {protocol:?}: expected one of {known}"));
        } else if known.is_none() {
            let advice = format!("add {listener}:PLAINTEXT to {PROTOCOL_MAP}");
            self.error(LISTENERS, format!("listener {listener} has no protocol: {advice}"));
        }
        known
    }

    /// Looks up a listener in `listener.security.protocol.map`.
    fn mapped_protocol(&self, listener: &str) -> Option<&'a str> {
        let entries = self.settings.text(PROTOCOL_MAP).split(',');
        let mut entries = entries.map(|entry| entry.split_once(':').unwrap_or((entry, "")));
        let mapped = entries.find(|(name, _)| name.trim().eq_ignore_ascii_case(listener));
        mapped.map(|(_, protocol)| protocol.trim())
    }

    /// Rejects a controller listener that is set to TLS or SASL, unless a secret protects the peer port instead.
    fn check_controller_protocol(&mut self, listener: &str) {
        if let Some(protocol) = self.secure_protocol(listener).filter(|_| !self.has_secret()) {
            self.error(
                self.protocol_key(listener, CONTROLLER_LISTENERS),
                format!("listener {listener} is rejected: instead of {protocol}, {PEER_SECRET_ADVICE}"),
            );
        }
    }

    /// Rejects TLS or SASL between brokers, unless a secret protects the peer port instead.
    fn check_inter_broker_protocol(&mut self) {
        let protocol = self.settings.text(INTER_BROKER_PROTOCOL);
        if !protocol.is_empty() && !protocol.eq_ignore_ascii_case("PLAINTEXT") && !self.has_secret() {
            let text = format!("{INTER_BROKER_PROTOCOL} is rejected: instead of {protocol}, {PEER_SECRET_ADVICE}");
            self.error(INTER_BROKER_PROTOCOL, text);
        }
    }

    /// Returns a listener's protocol, unless it is PLAINTEXT.
    fn secure_protocol(&self, listener: &str) -> Option<Protocol> {
        let protocol = Protocol::from_name(self.mapped_protocol(listener).unwrap_or(listener));
        protocol.filter(|protocol| *protocol != Protocol::Plaintext)
    }

    fn has_secret(&self) -> bool {
        self.settings.boolean(SECURE) || self.settings.optional_text(SECRET_FILE).is_some()
    }

    /// Returns `dohle.secure`. A secret file implies it, unless the operator has configured security in Kafka's way.
    fn is_secure(&self, listeners: &[ListenerConfig]) -> Option<bool> {
        if *self.settings.origin(SECURE) != Origin::Default {
            return Some(self.settings.boolean(SECURE));
        }
        let is_configured = !self.settings.text(key!("authorizer.class.name")).is_empty()
            || listeners.iter().any(|listener| listener.protocol != Protocol::Plaintext)
            || self.controller_listeners().iter().any(|name| self.secure_protocol(name).is_some());
        self.has_secret().then_some(!is_configured)
    }

    /// Returns `listener.security.protocol.map` if it overrides the protocol in the listener's name, else `fallback`.
    fn protocol_key(&self, listener: &str, fallback: KeyName<Vec<String>>) -> KeyName<()> {
        let matches_name =
            Protocol::from_name(listener).is_some_and(|own| self.mapped_protocol(listener) == Some(own.name()));
        if matches_name || self.mapped_protocol(listener).is_none() {
            fallback.untyped()
        } else {
            PROTOCOL_MAP.untyped()
        }
    }

    fn set_advertised(&mut self, listeners: &mut [ListenerConfig], for_controllers: &[String]) {
        const KEY: KeyName<Vec<String>> = ADVERTISED_LISTENERS;
        let first = listeners.first().map_or("PLAINTEXT", |listener| &listener.name).to_owned();
        for (name, address) in self.parse_listeners(KEY, &first) {
            if for_controllers.contains(&name) {
                continue; // `peer_advertised` handles the controller listeners
            }
            let listener = listeners.iter_mut().find(|listener| listener.name == name);
            if address.host.is_empty() && listener.as_ref().is_some_and(|known| known.bind.port == address.port) {
                continue; // the entry only repeats the listener's default advertised address
            }
            if address.is_wildcard() || address.port == 0 {
                self.error(
                    KEY,
                    format!(
                        "{KEY} = {name}://{address}: clients cannot connect to this address; set a host and a port"
                    ),
                );
            } else if let Some(listener) = listener {
                listener.advertised = Some(address);
            } else {
                let names = listeners.iter().map(|listener| listener.name.as_str()).collect::<Vec<_>>().join(", ");
                let available = if names.is_empty() { "none" } else { names.as_str() };
                self.error(KEY, format!("{KEY} contains {name}, which is not in listeners ({available})"));
            }
        }
    }

    fn check_port_conflicts(
        &mut self,
        listeners: &[ListenerConfig],
        peer: &Address,
        admin: &Address,
        registry: Option<&Address>,
    ) {
        let mut taken: Vec<(&str, &Address)> = vec![(PEER_LISTEN.name(), peer), (ADMIN_LISTEN.name(), admin)];
        taken.extend(listeners.iter().map(|listener| (listener.name.as_str(), &listener.bind)));
        taken.extend(registry.map(|address| (SCHEMA_REGISTRY_LISTEN.name(), address)));
        for (index, (name, address)) in taken.iter().enumerate() {
            for (other, other_address) in &taken[..index] {
                if address.conflicts_with(other_address) {
                    let own_key = [ADMIN_LISTEN, SCHEMA_REGISTRY_LISTEN].into_iter().find(|key| key.name() == *name);
                    let key = own_key.map_or(LISTENERS.untyped(), |key| key.untyped());
                    self.error(key, format!("{name} ({address}) and {other} ({other_address}) cannot share a port"));
                }
            }
        }
    }

    fn seeds(&mut self, roles: Roles) -> SeedConfig {
        let entries = self.settings.list(SEEDS);
        if entries.is_empty() {
            return self.quorum_seeds(roles);
        }
        SeedConfig::Peers(self.parse_peers(SEEDS, entries.iter().map(String::as_str)))
    }

    /// Rejects a ZooKeeper-based config for several brokers that lacks `dohle.seeds`. Each would form its own cluster.
    fn check_zookeeper_config(&mut self, seeds: &SeedConfig) {
        let Some(origin) = self.settings.zookeeper.clone().filter(|_| *seeds == SeedConfig::Alone) else { return };
        let implies_cluster = |key: &KeyName<i64>| {
            *self.settings.origin(*key) != Origin::Default && self.settings.optional_number(*key) > Some(1)
        };
        let keys = [
            key!("default.replication.factor"),
            key!("offsets.topic.replication.factor"),
            key!("transaction.state.log.replication.factor"),
            key!("min.insync.replicas"),
            key!("node.id"),
        ];
        if let Some(key) = keys.into_iter().find(implies_cluster) {
            let text = format!(
                "{key} suggests a multi-broker cluster, but Dohle does not use ZooKeeper: set {SEEDS} (DOHLE_SEEDS) to \
                 the hosts of all brokers, in the same order on each. For a single broker, remove zookeeper.connect"
            );
            self.problems.push(Problem::error(origin, text));
        }
    }

    /// Derives the peers to contact at startup from `controller.quorum.*`. A controller listing only itself runs alone.
    fn quorum_seeds(&mut self, roles: Roles) -> SeedConfig {
        let voters = self.settings.list(QUORUM_VOTERS);
        let servers = self.settings.list(QUORUM_SERVERS);
        let peers = if voters.is_empty() {
            self.parse_peers(QUORUM_SERVERS, servers.iter().map(String::as_str))
        } else {
            let address_of = |voter: &'a String| voter.split_once('@').map_or(voter.as_str(), |(_, address)| address);
            self.parse_peers(QUORUM_VOTERS, voters.iter().map(address_of))
        };
        let own_port = self.explicit_peer_listen().map_or(PEER_PORT, |peer| peer.port);
        let is_itself = |only: &Address| !voters.is_empty() || only.is_loopback() && only.port == own_port;
        match peers.as_slice() {
            [] => SeedConfig::Alone,
            [only] if roles.controller && is_itself(only) => SeedConfig::Alone,
            _ => SeedConfig::Peers(peers),
        }
    }

    fn parse_peers<'b>(&mut self, key: KeyName<Vec<String>>, entries: impl Iterator<Item = &'b str>) -> Vec<Address> {
        let mut peers: Vec<Address> = Vec::new();
        for peer in entries.filter_map(|text| Address::parse(text, PEER_PORT)) {
            if peers.contains(&peer) {
                self.error(key, format!("{key} contains {peer} twice: a seed's position in the list is its node id"));
            }
            peers.push(peer);
        }
        peers
    }

    /// Reports an error if this node's address for node-to-node traffic defaults to loopback, although the
    /// configuration lists a cluster member on another machine, which could not connect to that address.
    fn check_peer_reachable(&mut self, peer: &Address, seeds: &SeedConfig) {
        let SeedConfig::Peers(seeds) = seeds else { return };
        let is_set = self.settings.optional_text(PEER_LISTEN).is_some();
        let remote = seeds.iter().find(|seed| !seed.is_loopback()).filter(|_| !is_set && peer.is_loopback());
        if let Some(seed) = remote {
            self.error(
                self.seeds_key(),
                format!(
                    "seed {seed} is on another machine and cannot reach this node at {peer}, an address derived from \
                     listeners; set {PEER_LISTEN} to a reachable address"
                ),
            );
        }
    }

    /// Warns if the configuration lists a cluster member with a Kafka client port instead of the node-to-node port.
    fn check_seed_ports(&mut self, peer: &Address, listeners: &[ListenerConfig], seeds: &SeedConfig) {
        let SeedConfig::Peers(seeds) = seeds else { return };
        let is_for_clients = |port: u16| port != peer.port && listeners.iter().any(|it| it.bind.port == port);
        if let Some(seed) = seeds.iter().find(|seed| is_for_clients(seed.port)) {
            let suggested = Address { host: seed.host.clone(), port: peer.port };
            let port = seed.port;
            self.warn(
                self.seeds_key(),
                format!(
                    "seed {seed} has this node's client port {port}; use the port of {PEER_LISTEN}, as in {suggested}"
                ),
            );
        }
    }

    /// Warns if topics with the default replication factor would have fewer replicas than `min.insync.replicas`.
    fn check_min_isr(&mut self) {
        let min_isr_key = key!("min.insync.replicas");
        let factor_key = key!("default.replication.factor");
        let min_isr = self.settings.number(min_isr_key);
        let factor = self.settings.number(factor_key);
        if min_isr > factor {
            let text = format!(
                "{min_isr_key}={min_isr} exceeds {factor_key}={factor}, so new topics acknowledge writes with fewer \
                 than {min_isr} replicas"
            );
            self.warn(min_isr_key, text);
        }
    }

    fn check_remote_url(&mut self) {
        let url = self.settings.optional_text(REMOTE_URL).filter(|url| !url.is_empty());
        if let Some(Err(reason)) = url.map(StoreUrl::parse) {
            self.error(REMOTE_URL, format!("{REMOTE_URL} is invalid: {reason}"));
        }
    }

    /// Returns the configuration key that listed the seeds, which are the nodes to contact at startup.
    fn seeds_key(&self) -> KeyName<Vec<String>> {
        let mut keys = [SEEDS, QUORUM_VOTERS].into_iter();
        keys.find(|key| !self.settings.list(*key).is_empty()).unwrap_or(QUORUM_SERVERS)
    }

    /// Returns the data directory and the log directories. The data directory defaults to the first of `log.dirs`.
    fn directories(&mut self) -> (PathBuf, Vec<PathBuf>) {
        let settings = self.settings;
        let named = settings.optional_text(DATA_DIR);
        let metadata_dir = settings.optional_text(METADATA_LOG_DIR);
        let entries = settings.list(LOG_DIRS);
        for (key, dir) in [(DATA_DIR, named), (METADATA_LOG_DIR, metadata_dir)] {
            dir.into_iter().for_each(|dir| self.warn_if_temporary(key, dir));
        }
        entries.iter().for_each(|dir| self.warn_if_temporary(LOG_DIRS, dir));
        if let (Some(named), Some(other)) = (named, metadata_dir)
            && named != other
        {
            let text = format!("{METADATA_LOG_DIR} is ignored: metadata is stored in {DATA_DIR} ({named})");
            self.warn(METADATA_LOG_DIR, text);
        }
        let first = entries.first().map(String::as_str);
        let data_dir = PathBuf::from(named.or(metadata_dir).or(first).unwrap_or(DEFAULT_DATA_DIR));
        let log_dirs = if entries.is_empty() {
            vec![data_dir.join(LOG_SUBDIR)]
        } else {
            entries.iter().map(PathBuf::from).collect()
        };
        (data_dir, log_dirs)
    }

    fn warn_if_temporary<T>(&mut self, key: KeyName<T>, dir: &str) {
        if dir == "/tmp" || dir.starts_with("/tmp/") {
            self.warn(key, format!("{key}: {dir} may be lost, because many systems clear /tmp at boot"));
        }
    }
}

/// Returns `preferred`, with its port raised as far as needed to avoid a conflict with the `taken` addresses.
fn next_free_address(preferred: Address, taken: &[&Address]) -> Address {
    let at = |port| Address { host: preferred.host.clone(), port };
    let mut ports = (preferred.port..=u16::MAX).map(at);
    ports.find(|address| !taken.iter().any(|taken| address.conflicts_with(taken))).unwrap_or(preferred)
}

/// The only authorizer class that Dohle implements.
const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// Rejects other authorizer classes, whose rules would not be enforced, and super users that could never match.
fn validate_authorizer(settings: &ResolvedConfig) -> Vec<Problem> {
    let mut problems = Vec::new();
    let class = settings.text(key!("authorizer.class.name"));
    if !class.is_empty() && class != STANDARD_AUTHORIZER {
        let text = format!(
            "authorizer.class.name is rejected: Dohle cannot load Java classes such as {class}; set it to \
             {STANDARD_AUTHORIZER} to enforce ACLs"
        );
        problems.push(Problem::error(settings.origin::<String>(key!("authorizer.class.name")).clone(), text));
    }
    let mut users = settings.text(key!("super.users")).split(';').map(str::trim);
    if let Some(user) = users.find(|user| !user.is_empty() && !user.contains(':')) {
        let text = format!("super.users is rejected: {user:?} is not a principal; write User:{user}");
        problems.push(Problem::error(settings.origin::<String>(key!("super.users")).clone(), text));
    }
    problems
}
