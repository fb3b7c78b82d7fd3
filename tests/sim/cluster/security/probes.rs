//! Tries to use every port of every node without TLS or credentials. Once the cluster has reported that it is locked,
//! no such request may be served, on an old connection or a new one, or after a restart (I25).

use std::io;
use std::time::Duration;

use dohle::base::World;
use dohle::base::network::Connection;
use dohle::client::{BrokerConnection, ClientRuntime};
use dohle::grpc::admin::ListNodesRequest;
use dohle::grpc::admin::nodes_client::NodesClient;
use dohle::grpc::controller::DescribeRequest;
use dohle::grpc::controller::security_client::SecurityClient;
use dohle::kafka_wire::Text;
use dohle::kafka_wire::messages::metadata::MetadataRequest;
use futures_util::future::join_all;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use super::{TIMEOUT, is_running};
use crate::cluster::Cluster;
use crate::cluster::node::{ADMIN_PORT, KAFKA_PORT, NAMES, PEER_PORT};
use crate::world::rng::SharedRng;

/// The first byte of a plaintext connection for control traffic between nodes.
const CONTROL_LANE: u8 = 0xd0;

#[derive(Clone, Copy, Debug)]
enum Port {
    Kafka,
    Admin,
    Peer,
}

/// An unauthenticated connection to a port.
enum Probe {
    Kafka(BrokerConnection),
    Admin(Channel),
    Peer(Channel),
}

pub async fn run(cluster: &Cluster, world: &World, rng: SharedRng) {
    let ports = NAMES.into_iter().flat_map(|host| [Port::Kafka, Port::Admin, Port::Peer].map(|port| (host, port)));
    join_all(ports.map(|(host, port)| probe_port(cluster, world, host, port, rng.fork()))).await;
}

async fn probe_port(cluster: &Cluster, world: &World, host: &str, port: Port, rng: SharedRng) {
    let (mut progress, mut kept) = (cluster.security.progress.subscribe(), None::<Probe>);
    while is_running(cluster) {
        let is_locked = cluster.security.is_locked();
        let attempt = async {
            let probe = match kept.take() {
                Some(probe) => probe,
                None => Probe::open(world, host, port).await?,
            };
            probe.is_served().await.then_some(probe)
        };
        kept = timeout(TIMEOUT, Box::pin(attempt)).await.ok().flatten();
        match (kept.is_some(), is_locked) {
            (true, true) => {
                return cluster.report_violation(format!("the {port:?} port of {host} is open in a locked cluster"));
            }
            (true, false) => cluster.security.model().count(match port {
                Port::Kafka => "served Kafka probes",
                Port::Admin => "served Admin probes",
                Port::Peer => "served Peer probes",
            }),
            (false, true) => cluster.security.model().count("refused probes"),
            (false, false) => {}
        }
        // The next probe is sent at once if the cluster reports progress.
        drop(timeout(Duration::from_millis(rng.between(200, 1_500)), progress.changed()).await);
    }
}

impl Probe {
    async fn open(world: &World, host: &str, port: Port) -> Option<Self> {
        let connect = async |port: u16| world.network.connect(&format!("{host}:{port}")).await.ok();
        match port {
            Port::Kafka => {
                let (runtime, address) = (ClientRuntime::from(world), format!("{host}:{KAFKA_PORT}"));
                let opened = BrokerConnection::open(&runtime, &address, &Text::from_static("probe"), TIMEOUT).await;
                opened.ok().map(Self::Kafka)
            }
            Port::Admin => grpc_channel(connect(ADMIN_PORT).await?).await.ok().map(Self::Admin),
            Port::Peer => {
                let mut connection = connect(PEER_PORT).await?;
                connection.write_u8(CONTROL_LANE).await.ok()?;
                grpc_channel(connection).await.ok().map(Self::Peer)
            }
        }
    }

    async fn is_served(&self) -> bool {
        match self {
            Self::Kafka(connection) => connection.call(&MetadataRequest::default(), TIMEOUT).await.is_ok(),
            Self::Admin(channel) => NodesClient::new(channel.clone()).list(ListNodesRequest {}).await.is_ok(),
            // The request names no cluster, so a handler that it reaches may reject it.
            Self::Peer(channel) => {
                match SecurityClient::new(channel.clone()).describe(DescribeRequest::default()).await {
                    Ok(_) => true,
                    Err(status) => status.code() == Code::FailedPrecondition,
                }
            }
        }
    }
}

/// Creates a gRPC channel over a connection. The channel never reconnects.
pub async fn grpc_channel(connection: Connection) -> Result<Channel, tonic::transport::Error> {
    let mut connection = Some(TokioIo::new(connection));
    let connector = tower::service_fn(move |_: http::Uri| {
        std::future::ready(connection.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    Endpoint::from_static("http://node").connect_with_connector(connector).await
}
