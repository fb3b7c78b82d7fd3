//! Handles the Kafka requests that other brokers send to the peer port on their own behalf, and the connections
//! that admin ports relay for their callers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tonic::Status;

use super::client_traffic::ClientTable;
use super::metrics::{PortMetrics, RequestTimes};
use super::traffic_history::TrafficHistory;
use crate::base::executor::BoxFuture;
use crate::base::ledger::Usage;
use crate::base::network::Connection;
use crate::broker::Broker;
use crate::grpc::peer::KafkaRequest;
use crate::server::registry::SchemaRegistry;

/// A function that runs the handshake of a relayed connection, and passes the connection to a reactor.
type AcceptRelayed = Arc<dyn Fn(Connection) -> BoxFuture<'static, io::Result<()>> + Send + Sync>;

/// The handler of requests from other brokers.
#[derive(Clone)]
pub struct PeerRequestHandler {
    broker: Broker,
    relay: Option<AcceptRelayed>,
    schema_registry: Option<SchemaRegistry>,
    metrics: Option<PortMetrics>,
    clients: ClientTable,
    times: RequestTimes,
    traffic_history: TrafficHistory,
    started_at: Instant,
}

impl PeerRequestHandler {
    pub fn new(broker: Broker) -> Self {
        let clients = ClientTable::default();
        let times = RequestTimes::new(0);
        Self {
            broker,
            relay: None,
            schema_registry: None,
            metrics: None,
            clients,
            times,
            traffic_history: TrafficHistory::default(),
            started_at: Instant::now(),
        }
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.broker
    }

    pub(crate) fn clients(&self) -> &ClientTable {
        &self.clients
    }

    pub(crate) fn times(&self) -> &RequestTimes {
        &self.times
    }

    pub(crate) fn traffic_history(&self) -> &TrafficHistory {
        &self.traffic_history
    }

    /// Returns what each owner uses of this broker's shared totals.
    pub(crate) fn usage(&self) -> Vec<Usage> {
        self.metrics.as_ref().map(|metrics| metrics.usage(&self.broker)).unwrap_or_default()
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub(super) fn with_kafka_port(self, relay: AcceptRelayed, metrics: &PortMetrics) -> Self {
        let clients = metrics.clients.clone();
        Self { relay: Some(relay), metrics: Some(metrics.clone()), clients, times: metrics.times.clone(), ..self }
    }

    pub(super) fn with_schema_registry(self, registry: SchemaRegistry) -> Self {
        Self { schema_registry: Some(registry), ..self }
    }

    pub(crate) fn schema_registry(&self) -> Result<&SchemaRegistry, Status> {
        self.schema_registry.as_ref().ok_or_else(|| Status::unavailable("this broker has no Kafka port"))
    }

    /// Accepts a relayed connection. Closes it if the broker has no Kafka port.
    pub(crate) async fn accept_relayed(self, connection: Connection) -> io::Result<()> {
        self.relay.ok_or(io::ErrorKind::NotConnected)?(connection).await
    }

    /// Returns the broker, unless a request's cluster id shows that it comes from another cluster.
    pub(crate) fn broker_for(&self, cluster_id: &[u8]) -> Result<&Broker, Status> {
        if cluster_id != self.broker.cluster().0.0.as_slice() {
            return Err(Status::failed_precondition("the request's cluster id does not match this node's"));
        }
        Ok(&self.broker)
    }

    /// Handles one request and returns the encoded response.
    ///
    /// # Errors
    /// Rejects requests from another cluster.
    pub async fn handle(&self, request: KafkaRequest) -> Result<Bytes, Status> {
        let broker = self.broker_for(&request.cluster_id)?;
        broker.peers().handle_request(request).await
    }
}
