//! Binds the ports of a node before the node starts, and hands the open sockets to it.
//!
//! The nodes must know each other's ports in advance. If a port were only tested and then released, another process
//! could take it before the node binds it again, which happens when many test suites start at once.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use crate::base::error::HintedError;
use crate::base::executor::BoxFuture;
use crate::base::network::{Connection, Listener, Network};
use crate::base::sync::Mutex;
use crate::config::listener::{ADMIN_PORT, KAFKA_PORT, SCHEMA_REGISTRY_PORT};

/// The distance between the Kafka ports of consecutive nodes, as in the lab.
const KAFKA_PORT_STEP: usize = 100;

/// The addresses on which a node listens.
#[derive(Clone, Copy)]
pub(super) struct NodeAddresses {
    pub(super) kafka: SocketAddr,
    pub(super) admin: SocketAddr,
    pub(super) registry: SocketAddr,
    pub(super) peer: SocketAddr,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PortChoice {
    /// The user has named this port, so no other will do.
    Required(u16),
    /// This port is used if it is free, and any other if not.
    Preferred(u16),
    Any,
}

/// Returns the choices for the Kafka, admin and registry ports of the node at `index`, given the value of `--port`.
fn choose_ports(named: Option<u16>, index: usize) -> [PortChoice; 3] {
    if named == Some(0) {
        return [PortChoice::Any; 3];
    }
    if index == 0 {
        let kafka = named.map_or(PortChoice::Preferred(KAFKA_PORT), PortChoice::Required);
        return [kafka, PortChoice::Preferred(ADMIN_PORT), PortChoice::Preferred(SCHEMA_REGISTRY_PORT)];
    }
    // Clients connect to every broker, but need only one admin port and one registry.
    let kafka = usize::from(named.unwrap_or(KAFKA_PORT)) + index * KAFKA_PORT_STEP;
    [u16::try_from(kafka).map_or(PortChoice::Any, PortChoice::Preferred), PortChoice::Any, PortChoice::Any]
}

/// A network whose listeners are already bound.
pub(super) struct BoundNetwork {
    inner: Arc<dyn Network>,
    /// The listeners that the node has not taken yet, by address.
    listeners: Mutex<BTreeMap<String, Box<dyn Listener>>>,
}

impl BoundNetwork {
    pub(super) fn new(inner: Arc<dyn Network>) -> Self {
        Self { inner, listeners: Mutex::new(BTreeMap::new()) }
    }

    /// Binds the ports of the node at `index`. `named` is the value of `--port`.
    pub(super) async fn bind_node(
        &self,
        host: IpAddr,
        named: Option<u16>,
        index: usize,
    ) -> Result<NodeAddresses, HintedError> {
        let [kafka, admin, registry] = choose_ports(named, index);
        Ok(NodeAddresses {
            kafka: self.bind(host, kafka).await?,
            admin: self.bind(host, admin).await?,
            registry: self.bind(host, registry).await?,
            // All nodes are in this process, so nothing else needs to find or reach the peer port.
            peer: self.bind(IpAddr::V4(Ipv4Addr::LOCALHOST), PortChoice::Any).await?,
        })
    }

    async fn bind(&self, host: IpAddr, choice: PortChoice) -> Result<SocketAddr, HintedError> {
        let port = match choice {
            PortChoice::Required(port) | PortChoice::Preferred(port) => port,
            PortChoice::Any => 0,
        };
        let wanted = SocketAddr::new(host, port);
        let mut bound = self.bind_address(wanted).await;
        if bound.is_err() && matches!(choice, PortChoice::Preferred(_)) {
            bound = self.bind_address(SocketAddr::new(host, 0)).await;
        }
        bound.map_err(|cause| {
            let hint = match cause.kind() {
                io::ErrorKind::AddrNotAvailable => "pass an address of this machine to --host",
                _ => "pass another --port, or --port 0 to pick a free one",
            };
            HintedError::new(format!("failed to listen on {wanted}: {cause}")).with_hint(hint)
        })
    }

    async fn bind_address(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = self.inner.listen(&address.to_string()).await?;
        let bound = listener.local_addr()?;
        self.listeners.lock().insert(bound.to_string(), listener);
        Ok(bound)
    }
}

impl Network for BoundNetwork {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let listener = self.listeners.lock().remove(address);
        let listener = listener.ok_or_else(|| io::Error::other("this address was not bound in advance"));
        Box::pin(std::future::ready(listener))
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.inner.connect(address)
    }
}

#[cfg(test)]
mod tests {
    use super::PortChoice::{Any, Preferred, Required};
    use super::*;
    use crate::host;

    #[test]
    fn only_the_port_that_the_user_named_is_required() {
        assert_eq!(choose_ports(None, 0), [Preferred(9092), Preferred(9094), Preferred(8081)]);
        assert_eq!(choose_ports(None, 2), [Preferred(9292), Any, Any]);
        assert_eq!(choose_ports(Some(7000), 0), [Required(7000), Preferred(9094), Preferred(8081)]);
        assert_eq!(choose_ports(Some(7000), 1), [Preferred(7100), Any, Any]);
        assert_eq!(choose_ports(Some(65500), 1), [Any; 3]);
        assert_eq!(choose_ports(Some(0), 0), [Any; 3]);
    }

    #[tokio::test]
    async fn a_port_stays_bound_and_only_a_required_one_is_not_replaced() {
        let network = BoundNetwork::new(host::world().network);
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let taken = network.bind(loopback, Any).await.unwrap();

        assert!(network.bind(loopback, Required(taken.port())).await.is_err());
        assert_ne!(network.bind(loopback, Preferred(taken.port())).await.unwrap(), taken);
        assert_eq!(network.listen(&taken.to_string()).await.unwrap().local_addr().unwrap(), taken);
    }
}
