//! What a node needs to know to start: its place in the cluster, its addresses and its folders, typed and checked
//! against each other.

use std::path::{Path, PathBuf};

use crate::base::ids::{ClusterId, NodeId};

use super::listener::{ADMIN_PORT, Address, Listener, PEER_PORT, Protocol, named_address};
use super::load::{File, Given, Resolved, load};
use super::problem::{Origin, Problem, has_errors, sort};
use super::refused;

const PROTOCOL_MAP: &str = "listener.security.protocol.map";
const PEER_LISTEN: &str = "dohle.peer.listen";
const PEER_ADVERTISED: &str = "dohle.peer.advertised";
const ADVERTISED_LISTENERS: &str = "advertised.listeners";
const ADMIN_LISTEN: &str = "dohle.admin.listen";
const DATA_DIR: &str = "dohle.data.dir";
const METADATA_LOG_DIR: &str = "metadata.log.dir";
const LOG_DIRS: &str = "log.dirs";
const CLUSTER_ID: &str = "dohle.cluster.id";
const SEEDS: &str = "dohle.seeds";
const QUORUM_VOTERS: &str = "controller.quorum.voters";
const QUORUM_SERVERS: &str = "controller.quorum.bootstrap.servers";
const INTER_BROKER_LISTENER: &str = "inter.broker.listener.name";

/// Where the data of a node lies that has not been told anything.
const DEFAULT_DATA_DIR: &str = "./dohle-data";
/// The folder of partitions in a data directory, if they have no other.
pub const LOG_FOLDER: &str = "log";

/// The configuration of one node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Unset: the cluster finds one.
    pub node_id: Option<NodeId>,
    pub roles: Roles,
    /// Where Kafka clients connect; none on a node that is a controller only.
    pub listeners: Vec<Listener>,
    pub peer_listen: Address,
    /// What other nodes are told, where that was set.
    pub peer_advertised: Option<Address>,
    pub admin_listen: Address,
    pub seeds: Seeds,
    /// Where the node's identity and the cluster's metadata lie.
    pub data_dir: PathBuf,
    /// Where they may still lie if no setting names `data_dir`: its default once did not follow the log dirs.
    pub former_data_dir: Option<PathBuf>,
    /// Where partitions lie: at least one folder.
    pub log_dirs: Vec<PathBuf>,
    /// What this machine is called, if that was looked up: what clients are told of a listener at every address.
    pub hostname: Option<String>,
    /// Everything else, by name.
    pub settings: Resolved,
}

/// What a node does; at least one of the two.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Roles {
    pub controller: bool,
    pub broker: bool,
}

/// How a node finds its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seeds {
    /// It is one.
    Alone,
    /// It founds one with these peers, or joins the one they have.
    Peers(Vec<Address>),
}

impl NodeConfig {
    /// Everything `dohle server` was told, in one step. With an error among the problems it must not be started with.
    pub fn load(
        file: Option<File<'_>>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: &[Given],
    ) -> (Self, Vec<Problem>) {
        let (settings, mut problems) = load(file, environment, flags);
        let (node, more) = Self::read(settings);
        problems.extend(more);
        sort(&mut problems);
        (node, problems)
    }

    /// Types what was resolved and checks it against itself; the same holds for its problems.
    pub fn read(settings: Resolved) -> (Self, Vec<Problem>) {
        let mut reading = Reading { settings: &settings, problems: Vec::new() };
        let roles = reading.roles();
        let listeners = reading.listeners(roles);
        let seeds = reading.seeds(roles);
        let peer_listen = reading.peer_listen(roles, &listeners, &seeds);
        let admin_listen = reading.admin_listen(&listeners, &peer_listen);
        reading.check_clashes(&listeners, &peer_listen, &admin_listen);
        reading.check_meant_to_be_alone(&seeds);
        reading.check_seeds_reach(&peer_listen, &seeds);
        reading.check_seeds_are_peers(&peer_listen, &listeners, &seeds);
        let peer_advertised = reading.peer_advertised();
        let (data_dir, log_dirs) = reading.folders();
        let is_default = settings.optional_text(DATA_DIR).is_some() || data_dir == Path::new(DEFAULT_DATA_DIR);
        let former_data_dir = (!is_default).then(|| PathBuf::from(DEFAULT_DATA_DIR));
        reading.problems.extend(refused::refusals(&settings));
        let problems = reading.problems;
        let id = settings.optional_number("node.id");
        let node_id = id.map(|id| NodeId(i32::try_from(id).expect("the table says that node.id is an int")));
        let node = Self {
            node_id,
            roles,
            listeners,
            peer_listen,
            peer_advertised,
            admin_listen,
            seeds,
            data_dir,
            former_data_dir,
            log_dirs,
            hostname: None,
            settings,
        };
        (node, problems)
    }

    /// The same node with its identity and metadata in another folder.
    pub fn with_data_dir(&self, data_dir: &Path) -> Self {
        let is_log_dir_inside = self.settings.list(LOG_DIRS).is_empty();
        let log_dirs = if is_log_dir_inside { vec![data_dir.join(LOG_FOLDER)] } else { self.log_dirs.clone() };
        Self { data_dir: data_dir.to_owned(), log_dirs, ..self.clone() }
    }

    /// Names all folders by paths that mean the same wherever they are read.
    pub fn make_paths_absolute(&mut self, absolute: impl Fn(&Path) -> PathBuf) {
        let paths = self.log_dirs.iter_mut().chain(&mut self.former_data_dir).chain([&mut self.data_dir]);
        paths.for_each(|path| *path = absolute(path));
    }

    /// The id that this node gives to a cluster that it founds, if it was told one.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.settings.optional_text(CLUSTER_ID)?.parse().ok()
    }

    /// The host at which clients on other machines are told to find this node, or rather the one that Kafka's other
    /// brokers would be told.
    pub fn advertised_host(&self) -> Option<&str> {
        let of_brokers = self.settings.optional_text(INTER_BROKER_LISTENER);
        let is_for_brokers =
            |listener: &&Listener| of_brokers.is_some_and(|name| name.eq_ignore_ascii_case(&listener.name));
        let mut listeners = self.listeners.iter().filter(is_for_brokers).chain(&self.listeners);
        // What clients on this very machine are told is of no use to other nodes.
        let is_told_outside = |address: &&Address| !address.is_loopback();
        let advertised = listeners.find_map(|listener| listener.advertised.as_ref().filter(is_told_outside));
        advertised.map(|address| address.host.as_str())
    }
}

/// Settings being read, and what was wrong with them.
struct Reading<'a> {
    settings: &'a Resolved,
    problems: Vec<Problem>,
}

impl<'a> Reading<'a> {
    fn error(&mut self, key: &str, text: impl Into<String>) {
        self.problems.push(Problem::error(self.settings.origin(key).clone(), text));
    }

    fn warn(&mut self, key: &str, text: impl Into<String>) {
        self.problems.push(Problem::warning(self.settings.origin(key).clone(), text));
    }

    fn roles(&mut self) -> Roles {
        let named = |role: &str| self.settings.list("process.roles").iter().any(|named| named == role);
        let roles = Roles { controller: named("controller"), broker: named("broker") };
        if !roles.controller && !roles.broker {
            self.error("process.roles", "process.roles is empty: expected broker, controller or both");
        }
        roles
    }

    /// Where other nodes connect. Without a setting, the port is no more open than those for clients.
    fn peer_listen(&self, roles: Roles, listeners: &[Listener], seeds: &Seeds) -> Address {
        if let Some(named) = self.named_peer_listen() {
            return named;
        }
        let usual = Address { host: self.host_of_listeners(), port: PEER_PORT };
        // Other founders look for this node at the port in their seeds, so it must not move to a free one.
        let is_looked_for = roles.controller && matches!(seeds, Seeds::Peers(_));
        let taken: Vec<&Address> = listeners.iter().map(|listener| &listener.bind).collect();
        if is_looked_for { usual } else { free(usual, &taken) }
    }

    /// Where other nodes connect if a setting says so: ours, or Kafka's listener for controllers.
    fn named_peer_listen(&self) -> Option<Address> {
        let ours = self.settings.optional_text(PEER_LISTEN);
        let ours = ours.map(|text| Address::parse(text, PEER_PORT).expect("the table's check let it through"));
        let kept = self.controller_listeners();
        let named = || self.settings.list("listeners").iter().filter_map(|text| named_address(text, "PLAINTEXT"));
        ours.or_else(|| named().find(|(name, _)| kept.contains(name)).map(|(_, address)| address))
    }

    /// What other nodes are told if a setting says so: ours, or what Kafka's says of the listener for controllers. Many
    /// copy that one with `localhost`, which is of no use to other nodes.
    fn peer_advertised(&self) -> Option<Address> {
        if let Some(ours) = self.settings.optional_text(PEER_ADVERTISED) {
            return Address::parse(ours, PEER_PORT);
        }
        let kept = self.controller_listeners();
        let is_told = |address: &Address| !address.is_wildcard() && !address.is_loopback() && address.port != 0;
        let advertised = self.settings.list(ADVERTISED_LISTENERS).iter();
        let mut advertised = advertised.filter_map(|text| named_address(text, "PLAINTEXT"));
        advertised.find(|(name, address)| kept.contains(name) && is_told(address)).map(|(_, address)| address)
    }

    /// Where administrators and probes connect. A listener that has the usual port, which Kafka leaves free, keeps it.
    fn admin_listen(&mut self, listeners: &[Listener], peer: &Address) -> Address {
        if let Some(text) = self.settings.optional_text(ADMIN_LISTEN) {
            return Address::parse(text, ADMIN_PORT).expect("the table's check let it through");
        }
        let usual = Address { host: self.host_of_listeners(), port: ADMIN_PORT };
        let taken: Vec<&Address> = listeners.iter().map(|listener| &listener.bind).chain([peer]).collect();
        let address = free(usual, &taken);
        if address.port != ADMIN_PORT {
            let has_moved = peer.port == ADMIN_PORT && self.named_peer_listen().is_none();
            let taker = if has_moved { PEER_LISTEN } else { "listeners" };
            self.warn("listeners", format!("{taker} takes port {ADMIN_PORT}, so {ADMIN_LISTEN} is {address}"));
        }
        address
    }

    /// The host at which Kafka's listeners are: every address if one of them is at every address, else the first one's.
    fn host_of_listeners(&self) -> String {
        let named = self.settings.list("listeners").iter().filter_map(|text| named_address(text, "PLAINTEXT"));
        let kept = self.controller_listeners();
        let (for_controllers, for_clients): (Vec<_>, Vec<_>) = named.partition(|(name, _)| kept.contains(name));
        let hosts = if for_clients.is_empty() { for_controllers } else { for_clients };
        let is_everywhere = hosts.iter().any(|(_, address)| address.is_wildcard());
        let first = hosts.into_iter().next().filter(|_| !is_everywhere);
        first.map(|(_, address)| address.host).unwrap_or_default()
    }

    /// Names of listeners that Kafka keeps for controllers.
    fn controller_listeners(&self) -> Vec<String> {
        self.settings.list("controller.listener.names").iter().map(|name| name.to_ascii_uppercase()).collect()
    }

    /// The listeners for clients, with what is advertised for each.
    fn listeners(&mut self, roles: Roles) -> Vec<Listener> {
        let mut listeners = Vec::new();
        let (for_clients, for_controllers) = self.client_addresses();
        for (name, bind) in for_clients {
            if listeners.iter().any(|known: &Listener| known.name == name) {
                self.error("listeners", format!("listeners has {name} twice: each listener needs a name of its own"));
            } else if let Some(protocol) = self.protocol(&name) {
                listeners.push(Listener { name, protocol, bind, advertised: None });
            }
        }
        self.advertise(&mut listeners, &for_controllers);
        for name in &for_controllers {
            self.check_controllers_protocol(name);
        }
        if !roles.broker {
            if !listeners.is_empty() && *self.settings.origin("listeners") != Origin::Default {
                self.warn(
                    "listeners",
                    "listeners opens nothing here: a node that is only a controller serves no clients",
                );
            }
            return Vec::new();
        }
        if listeners.is_empty() && !has_errors(&self.problems) {
            self.error("listeners", "listeners has nothing for clients: a broker needs one, such as PLAINTEXT://:9092");
        }
        for Listener { name, protocol, .. } in &listeners {
            self.check_served(name, *protocol);
        }
        listeners
    }

    /// Splits `listeners` into those for clients and the names of those that Kafka keeps for controllers.
    fn client_addresses(&mut self) -> (Vec<(String, Address)>, Vec<String>) {
        let kept = self.controller_listeners();
        let mut for_clients = Vec::new();
        for (name, address) in self.named_addresses("listeners", "PLAINTEXT") {
            if !kept.contains(&name) {
                for_clients.push((name, address));
            } else if let Some(peer) = self.named_peer_listen().filter(|peer| *peer != address) {
                self.warn(
                    "listeners",
                    format!("{name}://{address} is not opened: controllers meet on {PEER_LISTEN}, which is {peer}"),
                );
            }
        }
        (for_clients, kept)
    }

    fn named_addresses(&mut self, key: &str, understood: &str) -> Vec<(String, Address)> {
        let mut found = Vec::new();
        for text in self.settings.list(key) {
            match named_address(text, understood) {
                Some(named) => found.push(named),
                None => self.error(key, format!("{key} = {text:?}: expected NAME://HOST:PORT or HOST:PORT")),
            }
        }
        found
    }

    /// A listener that the map does not name speaks the protocol it is called like.
    fn protocol(&mut self, listener: &str) -> Option<Protocol> {
        let mapped = self.mapped(listener);
        let known = Protocol::named(mapped.unwrap_or(listener));
        if let (None, Some(protocol)) = (known, mapped) {
            let known = Protocol::ALL.map(Protocol::name).join(", ");
            self.error(PROTOCOL_MAP, format!("{listener} is mapped to {protocol:?}: expected one of {known}"));
        } else if known.is_none() {
            let advice = format!("add {listener}:PLAINTEXT to {PROTOCOL_MAP}");
            self.error("listeners", format!("listener {listener} has no protocol: {advice}"));
        }
        known
    }

    /// What the map says that a listener speaks.
    fn mapped(&self, listener: &str) -> Option<&'a str> {
        let entries = self.settings.text(PROTOCOL_MAP).split(',');
        let mut entries = entries.map(|entry| entry.split_once(':').unwrap_or((entry, "")));
        let mapped = entries.find(|(name, _)| name.trim().eq_ignore_ascii_case(listener));
        mapped.map(|(_, protocol)| protocol.trim())
    }

    /// Refuses to open a listener in plain text that was to let in only some.
    fn check_served(&mut self, listener: &str, protocol: Protocol) {
        if protocol != Protocol::Plaintext {
            self.error(
                self.source_of_protocol(listener, "listeners"),
                format!(
                    "listener {listener} is refused: {protocol} is not served yet, only PLAINTEXT, by which everybody \
                     comes in; open that on a network that you trust, or behind a proxy that checks who connects"
                ),
            );
        }
    }

    /// Controllers talk to each other in plain text only: a listener of theirs that is set to TLS or SASL is refused.
    fn check_controllers_protocol(&mut self, listener: &str) {
        let protocol = Protocol::named(self.mapped(listener).unwrap_or(listener));
        if let Some(protocol) = protocol.filter(|protocol| *protocol != Protocol::Plaintext) {
            self.error(
                self.source_of_protocol(listener, "controller.listener.names"),
                format!(
                    "listener {listener} is refused: controllers meet on dohle.peer.listen, not by {protocol} but in \
                     plain text; keep that port on a network that you trust, and have {listener} speak PLAINTEXT"
                ),
            );
        }
    }

    /// The key that says what a listener speaks: the map, or `otherwise` the one that gives it the name of a protocol.
    fn source_of_protocol(&self, listener: &str, otherwise: &'static str) -> &'static str {
        let is_named_like_it = Protocol::named(listener).is_some_and(|own| self.mapped(listener) == Some(own.name()));
        if is_named_like_it || self.mapped(listener).is_none() { otherwise } else { PROTOCOL_MAP }
    }

    fn advertise(&mut self, listeners: &mut [Listener], for_controllers: &[String]) {
        const KEY: &str = ADVERTISED_LISTENERS;
        let first = listeners.first().map_or("PLAINTEXT", |listener| &listener.name).to_owned();
        for (name, address) in self.named_addresses(KEY, &first) {
            if for_controllers.contains(&name) {
                continue; // that is for other nodes (`peer_advertised`)
            }
            let listener = listeners.iter_mut().find(|listener| listener.name == name);
            if address.host.is_empty() && listener.as_ref().is_some_and(|known| known.bind.port == address.port) {
                continue; // to leave the host open is to say nothing
            }
            if address.is_wildcard() || address.port == 0 {
                self.error(
                    KEY,
                    format!("{KEY} = {name}://{address}: clients cannot dial that; name a host and a port"),
                );
            } else if let Some(listener) = listener {
                listener.advertised = Some(address);
            } else {
                let names: Vec<&str> = listeners.iter().map(|listener| listener.name.as_str()).collect();
                let has = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
                self.error(KEY, format!("{KEY} names {name}, which is not among listeners ({has})"));
            }
        }
    }

    fn check_clashes(&mut self, listeners: &[Listener], peer: &Address, admin: &Address) {
        let mut taken: Vec<(&str, &Address)> = vec![(PEER_LISTEN, peer), (ADMIN_LISTEN, admin)];
        taken.extend(listeners.iter().map(|listener| (listener.name.as_str(), &listener.bind)));
        for (place, (name, address)) in taken.iter().enumerate() {
            for (other, theirs) in &taken[..place] {
                if address.clashes_with(theirs) {
                    let key = if name.starts_with("dohle.") { name } else { "listeners" };
                    self.error(key, format!("{name} ({address}) and {other} ({theirs}) cannot share a port"));
                }
            }
        }
    }

    fn seeds(&mut self, roles: Roles) -> Seeds {
        let written = self.settings.list(SEEDS);
        if written.is_empty() {
            return self.quorum(roles);
        }
        Seeds::Peers(self.peers(SEEDS, written.iter().map(String::as_str)))
    }

    /// Brokers that were to meet in ZooKeeper would each found a cluster, and their clients would not notice at once.
    fn check_meant_to_be_alone(&mut self, seeds: &Seeds) {
        let Some(origin) = self.settings.zookeeper.clone().filter(|_| *seeds == Seeds::Alone) else { return };
        let hints_at_others =
            |key: &&str| *self.settings.origin(key) != Origin::Default && self.settings.optional_number(key) > Some(1);
        let keys = [
            "default.replication.factor",
            "offsets.topic.replication.factor",
            "transaction.state.log.replication.factor",
            "min.insync.replicas",
            "node.id",
        ];
        if let Some(key) = keys.into_iter().find(hints_at_others) {
            let text = format!(
                "by {key}, this is one of several brokers, which will not meet in ZooKeeper: set {SEEDS} (DOHLE_SEEDS) \
                 to the hosts of all, in the same order on each. If it is the only one, remove zookeeper.connect"
            );
            self.problems.push(Problem::error(origin, text));
        }
    }

    /// The controllers as Kafka's keys name them. One that names only itself founds a cluster of one.
    fn quorum(&mut self, roles: Roles) -> Seeds {
        let (voters, servers) = (self.settings.list(QUORUM_VOTERS), self.settings.list(QUORUM_SERVERS));
        let peers = if voters.is_empty() {
            self.peers(QUORUM_SERVERS, servers.iter().map(String::as_str))
        } else {
            let address_of = |voter: &'a String| voter.split_once('@').map_or(voter.as_str(), |(_, address)| address);
            self.peers(QUORUM_VOTERS, voters.iter().map(address_of))
        };
        let own_port = self.named_peer_listen().map_or(PEER_PORT, |peer| peer.port);
        let is_itself = |only: &Address| !voters.is_empty() || only.is_loopback() && only.port == own_port;
        match peers.as_slice() {
            [] => Seeds::Alone,
            [only] if roles.controller && is_itself(only) => Seeds::Alone,
            _ => Seeds::Peers(peers),
        }
    }

    fn peers<'b>(&mut self, key: &str, written: impl Iterator<Item = &'b str>) -> Vec<Address> {
        let mut peers: Vec<Address> = Vec::new();
        for peer in written.filter_map(|text| Address::parse(text, PEER_PORT)) {
            if peers.contains(&peer) {
                self.error(key, format!("{key} has {peer} twice: the place in the list is a node's number"));
            }
            peers.push(peer);
        }
        peers
    }

    /// A node that only its own machine can reach founds no cluster with others: they would wait for each other.
    fn check_seeds_reach(&mut self, peer: &Address, seeds: &Seeds) {
        let Seeds::Peers(seeds) = seeds else { return };
        let is_set = self.settings.optional_text(PEER_LISTEN).is_some();
        let elsewhere = seeds.iter().find(|seed| !seed.is_loopback()).filter(|_| !is_set && peer.is_loopback());
        if let Some(seed) = elsewhere {
            self.error(
                self.source_of_seeds(),
                format!(
                    "{seed} is another machine, from which nobody finds this node at {peer}, where it listens because \
                     listeners does: say with {PEER_LISTEN} where other nodes connect"
                ),
            );
        }
    }

    /// Clients and nodes have ports of their own, which are the same on all machines of most clusters.
    fn check_seeds_are_peers(&mut self, peer: &Address, listeners: &[Listener], seeds: &Seeds) {
        let Seeds::Peers(seeds) = seeds else { return };
        let is_for_clients = |port: u16| port != peer.port && listeners.iter().any(|it| it.bind.port == port);
        if let Some(seed) = seeds.iter().find(|seed| is_for_clients(seed.port)) {
            let (meant, port) = (Address { host: seed.host.clone(), port: peer.port }, seed.port);
            self.warn(
                self.source_of_seeds(),
                format!("{seed}: {port} is the port for Kafka clients here; seeds are peer ports, such as {meant}"),
            );
        }
    }

    /// The key that names the seeds.
    fn source_of_seeds(&self) -> &'static str {
        let mut keys = [SEEDS, QUORUM_VOTERS].into_iter();
        keys.find(|key| !self.settings.list(key).is_empty()).unwrap_or(QUORUM_SERVERS)
    }

    /// As in Kafka, metadata lies with the partitions unless a setting gives it a folder of its own.
    fn folders(&mut self) -> (PathBuf, Vec<PathBuf>) {
        let settings = self.settings;
        let (named, of_kafka) = (settings.optional_text(DATA_DIR), settings.optional_text(METADATA_LOG_DIR));
        let written = settings.list(LOG_DIRS);
        for (key, folder) in [(DATA_DIR, named), (METADATA_LOG_DIR, of_kafka)] {
            folder.into_iter().for_each(|folder| self.check_lasting(key, folder));
        }
        written.iter().for_each(|folder| self.check_lasting(LOG_DIRS, folder));
        if let (Some(named), Some(other)) = (named, of_kafka)
            && named != other
        {
            let text = format!("{METADATA_LOG_DIR} does nothing: metadata lies in {DATA_DIR}, which is {named}");
            self.warn(METADATA_LOG_DIR, text);
        }
        let first = written.first().map(String::as_str);
        let data_dir = PathBuf::from(named.or(of_kafka).or(first).unwrap_or(DEFAULT_DATA_DIR));
        let log_dirs = if written.is_empty() {
            vec![data_dir.join(LOG_FOLDER)]
        } else {
            written.iter().map(PathBuf::from).collect()
        };
        (data_dir, log_dirs)
    }

    fn check_lasting(&mut self, key: &str, folder: &str) {
        if folder == "/tmp" || folder.starts_with("/tmp/") {
            self.warn(key, format!("{key}: many systems empty /tmp when they start, and {folder} with it"));
        }
    }
}

/// The address, or the same with the next port that nothing else of this node takes.
fn free(usual: Address, taken: &[&Address]) -> Address {
    let at = |port| Address { host: usual.host.clone(), port };
    let mut ports = (usual.port..=u16::MAX).map(at);
    ports.find(|address| !taken.iter().any(|taken| address.clashes_with(taken))).unwrap_or(usual)
}
