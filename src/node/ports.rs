//! Binds all of a node's ports before the node joins a cluster.
//!
//! A port conflict must fail startup before a cluster is bootstrapped or joined. Otherwise a retry with different
//! settings would continue with a cluster that the operator did not intend.

use std::convert::Infallible;
use std::net::SocketAddr;

use futures_util::future::join_all;
use tokio::time::sleep;
use tracing::warn;

use super::error::StartError;
use crate::base::World;
use crate::base::limits::ACCEPT_RETRY;
use crate::base::network::Listener;
use crate::config::NodeConfig;
use crate::config::listener::{Address, ListenerConfig, Protocol};
use crate::server::limits::MAX_STARTUP_HOLD;
use crate::server::security::NodeSecurity;
use crate::tls::{ServerTls, TlsError};

pub(super) struct Ports {
    pub admin: Port,
    pub peer: Port,
    /// The Kafka ports, in the order of the configured listeners.
    pub kafka: Vec<Port>,
    pub registry: Option<Port>,
}

/// A bound port. Incoming connections wait in the backlog until they are accepted.
pub(super) struct Port {
    pub listener: Box<dyn Listener>,
    /// The bound address, which has the actual port if port 0 was configured.
    pub address: SocketAddr,
    /// The TLS configuration of a Kafka port, which `load_tls` sets.
    pub tls: Option<ServerTls>,
}

impl Ports {
    pub async fn bind(world: &World, config: &NodeConfig) -> Result<Self, StartError> {
        let admin =
            Port::bind(world, "the admin port", ("--admin-listen", "dohle.admin.listen"), &config.admin_listen).await?;
        let peer =
            Port::bind(world, "the peer port", ("--peer-listen", "dohle.peer.listen"), &config.peer_listen).await?;
        let mut kafka = Vec::with_capacity(config.listeners.len());
        for listener in &config.listeners {
            kafka.push(Port::bind(world, "a Kafka listener", ("--listen", "listeners"), &listener.bind).await?);
        }
        let mut registry = None;
        if let Some(address) = &config.schema_registry_listen {
            registry = Some(
                Port::bind(
                    world,
                    "the schema registry",
                    ("--schema-registry-listen", "dohle.schema.registry.listen"),
                    address,
                )
                .await?,
            );
        }
        Ok(Self { admin, peer, kafka, registry })
    }
}

impl Port {
    /// Listens on `address`. An error mentions `port_name` and the `flag` and `key` that set the address.
    async fn bind(
        world: &World,
        port_name: &'static str,
        (flag, key): (&'static str, &'static str),
        address: &Address,
    ) -> Result<Self, StartError> {
        let address = address.to_string();
        let failed = |cause| StartError::Listen { port_name, flag, key, address: address.clone(), cause };
        let listener = world.network.listen(&address).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        Ok(Self { listener, address, tls: None })
    }

    /// Accepts and immediately closes every connection.
    async fn reject_connections(&mut self) -> Infallible {
        loop {
            if self.listener.accept().await.is_err() {
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Loads the certificates of the Kafka ports. `PLAINTEXT` listeners get one too, because securing the cluster makes
/// them use TLS. Returns the configurations, which the admin port may share.
pub(super) fn load_tls(
    world: &World,
    config: &NodeConfig,
    security: &NodeSecurity,
    ports: &mut [Port],
) -> Result<Vec<ServerTls>, TlsError> {
    let has_secret = security.cluster_secret().is_some();
    let mut loaded = Vec::new();
    for (ListenerConfig { name, protocol, .. }, port) in config.listeners.iter().zip(ports) {
        if *protocol == Protocol::SaslPlaintext {
            continue;
        }
        let needs_tls = *protocol != Protocol::Plaintext || has_secret;
        match ServerTls::new(world, &config.settings, name, *protocol, security.certificate.clone(), &loaded) {
            Ok(tls) if needs_tls && !has_secret && !tls.has_key_store() => {
                let hint = "set ssl.keystore.location, or start the node with --secure to generate a certificate";
                return Err(TlsError::new(format!("listener {name} uses {protocol}, but has no certificate"), hint));
            }
            Ok(tls) => loaded.push(port.tls.insert(tls).clone()),
            Err(error) if needs_tls => return Err(error),
            Err(TlsError { problem, .. }) => {
                warn!(event = "tls.settings_unusable", problem, "ignored invalid TLS settings of a plaintext listener");
            }
        }
    }
    Ok(loaded)
}

/// Leaves clients waiting briefly during startup. If startup takes longer, disconnects them so they try other nodes.
pub(super) async fn hold_clients<'a>(ports: impl Iterator<Item = &'a mut Port>) -> Infallible {
    sleep(MAX_STARTUP_HOLD).await;
    join_all(ports.map(Port::reject_connections)).await;
    std::future::pending().await // only reached if there are no ports
}
