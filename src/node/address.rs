//! Chooses the peer and admin addresses to advertise, including when the node binds a wildcard address.
//!
//! Other controllers persist the advertised peer address. The node therefore keeps advertising an auto-detected address
//! until its peer port changes or a seed shows that the node has moved.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::time::timeout;
use tracing::warn;

use super::identity::NodeIdentity;
use crate::base::World;
use crate::base::executor::BoxFuture;
use crate::base::network::{Connection, Listener, Network};
use crate::config::listener::Address;
use crate::config::{NodeConfig, SeedConfig};
use crate::quorum::limits::SEED_TIMEOUT;

/// Returns the peer address to advertise to other nodes.
pub(super) async fn advertised_peer(
    world: &World,
    config: &NodeConfig,
    known: Option<&NodeIdentity>,
    port: u16,
) -> String {
    if let Some(configured) = &config.peer_advertised {
        return configured.to_string();
    }
    let with_port = |host: &str| Address { host: host.to_owned(), port }.to_string();
    if !config.peer_listen.is_wildcard() {
        return with_port(&config.peer_listen.host);
    }
    let has_peers = |known: &&NodeIdentity| known.roster.controllers.len() > 1;
    let previous = known.filter(has_peers).and_then(|known| known.roster.by_directory(known.directory));
    let previous =
        previous.map(|previous| &previous.address).filter(|previous| previous.ends_with(&format!(":{port}")));
    let seeds = match &config.seeds {
        SeedConfig::Peers(seeds) => seeds.as_slice(),
        SeedConfig::Alone => &[],
    };
    if let Some(previous) = previous.filter(|previous| matches_seeds(previous, seeds)) {
        return previous.clone();
    }
    let probe = SeedProbe::run(world, seeds, port).await;
    let local = probe.local.or_else(|| world.network.own_address());
    if probe.own_seed.is_none()
        && let Some(previous) = previous
    {
        return previous.clone();
    }
    match (probe.own_seed, config.advertised_host(), local) {
        (Some(seed), ..) => seed.to_string(),
        (None, Some(advertised), _) => with_port(advertised),
        (None, None, Some(local)) => with_port(&local.to_string()),
        (None, None, None) => {
            if !seeds.is_empty() {
                warn!(
                    event = "node.peer_address_unknown",
                    "failed to detect the peer address because no seed is reachable. Advertising localhost, which \
                     other machines cannot reach. Set dohle.peer.advertised"
                );
            }
            with_port(LOCALHOST)
        }
    }
}

/// Returns true if `seeds` is empty or contains `previous`, the address that this node last advertised.
fn matches_seeds(previous: &str, seeds: &[Address]) -> bool {
    seeds.is_empty() || seeds.iter().any(|seed| seed.to_string() == previous)
}

/// Returns the admin address to advertise to operators and admin tools.
pub(super) fn advertised_admin(config: &NodeConfig, peer_address: &str, port: u16) -> String {
    let host = match Address::parse(peer_address, port) {
        Some(peer) if config.admin_listen.is_wildcard() => peer.host,
        _ => config.admin_listen.host.clone(),
    };
    Address { host, port }.to_string()
}

const LOCALHOST: &str = "127.0.0.1";

/// What this node learned about its own address by connecting to the seed nodes.
struct SeedProbe<'a> {
    /// The seed that refers to this node: it has this node's peer port and resolves to the local machine.
    own_seed: Option<&'a Address>,
    /// The local IP address of the first successful connection to a seed.
    local: Option<IpAddr>,
}

impl<'a> SeedProbe<'a> {
    async fn run(world: &World, seeds: &'a [Address], port: u16) -> Self {
        let mut probe = Self { own_seed: None, local: None };
        for seed in seeds {
            let address = seed.to_string();
            let result = timeout(SEED_TIMEOUT, world.network.connect(&address)).await;
            let Ok(Ok(connection)) = result else { continue };
            let (Ok(local), Ok(remote)) = (connection.local_addr(), connection.peer_addr()) else { continue };
            probe.local.get_or_insert(local.ip());
            if seed.port == port && local.ip() == remote.ip() {
                probe.own_seed = Some(seed);
                return probe;
            }
        }
        probe
    }
}

/// Returns a copy of `world` in which connecting to the `advertised` address reaches the local address `bound`.
///
/// A broker connects to its co-located controller through the advertised address, like any other controller. That
/// address may be unreachable from the node itself, for example if it is a container's published port, a name that only
/// other hosts can resolve, or an address from a previous network.
pub(crate) fn with_loopback(world: &World, advertised: &str, bound: SocketAddr) -> World {
    let ip = if bound.ip().is_unspecified() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { bound.ip() };
    let bound = SocketAddr::new(ip, bound.port()).to_string();
    let network = LoopbackNetwork { inner: Arc::clone(&world.network), advertised: advertised.to_owned(), bound };
    World { network: Arc::new(network), ..world.clone() }
}

struct LoopbackNetwork {
    inner: Arc<dyn Network>,
    advertised: String,
    bound: String,
}

impl Network for LoopbackNetwork {
    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.inner.listen(at)
    }

    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.inner.connect(if to == self.advertised { &self.bound } else { to })
    }

    fn own_address(&self) -> Option<IpAddr> {
        self.inner.own_address()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_address_must_be_among_the_seeds() {
        let seeds =
            |hosts: &[&str]| -> Vec<Address> { hosts.iter().filter_map(|host| Address::parse(host, 9093)).collect() };
        assert!(matches_seeds("a:9093", &[]));
        assert!(matches_seeds("a:9093", &seeds(&["b", "a"])));
        assert!(!matches_seeds("a:9093", &seeds(&["b", "c"])));
    }
}
