//! The client's handle to a cluster. Caches metadata, and sends requests that do not need a specific broker.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use super::metadata::{LeaderAndEpoch, MetadataCache, TopicPartition, TopicView};
use super::{BrokerConnection, ClientError, ClientRuntime};
use crate::base::ids::{LeaderEpoch, NodeId, Uuid};
use crate::base::sync::Mutex;
use crate::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use crate::kafka_wire::{Request, Text};

/// The connect timeout. It is short so that the client quickly moves on from an unresponsive broker.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The connect timeout with TLS or SASL, which need up to five more round trips.
const SECURED_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for requests that a broker handles from memory.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// A handle to a Kafka cluster. Clones share their state. Connections are opened lazily.
#[derive(Clone)]
pub struct KafkaCluster(Arc<ClusterInner>);

struct ClusterInner {
    runtime: ClientRuntime,
    bootstrap: Vec<String>,
    client_id: Text,
    /// The least time that connecting or a `call` is allowed to take.
    min_timeout: Duration,
    cache: Mutex<MetadataCache>,
    /// The broker currently used for requests that do not need a specific broker, such as Metadata.
    current: Mutex<CurrentBroker>,
}

#[derive(Default)]
struct CurrentBroker {
    connection: Option<BrokerConnection>,
    /// The number of times the client has switched brokers after a failure. Used to pick the next address to try.
    failovers: usize,
}

impl CurrentBroker {
    fn open_connection(&self) -> Option<BrokerConnection> {
        self.connection.clone().filter(BrokerConnection::is_open)
    }

    fn switch(&mut self) {
        *self = Self { connection: None, failovers: self.failovers + 1 };
    }
}

/// Switches to the next broker if an attempt to connect ends without a connection. That includes an attempt that its
/// caller drops, or callers with a shorter timeout than the connect timeout would wait for one silent broker forever.
struct ConnectAttempt<'a> {
    cluster: &'a KafkaCluster,
    /// The number of switches when the attempt began. Concurrent attempts to reach one broker cause only one more.
    failovers: usize,
}

impl Drop for ConnectAttempt<'_> {
    fn drop(&mut self) {
        let mut state = self.cluster.lock_current();
        if state.failovers == self.failovers && state.open_connection().is_none() {
            state.switch();
        }
    }
}

impl KafkaCluster {
    /// Creates a handle. `bootstrap` lists the `host:port` addresses of one or more brokers.
    pub fn new(runtime: ClientRuntime, bootstrap: Vec<String>, client_id: &str) -> Self {
        Self::with_min_timeout(runtime, bootstrap, client_id, Duration::ZERO)
    }

    /// Like `new`, for a cluster that may be far away. Connecting and each `call` may take at least `min_timeout`.
    pub(crate) fn with_min_timeout(
        runtime: ClientRuntime,
        bootstrap: Vec<String>,
        client_id: &str,
        min_timeout: Duration,
    ) -> Self {
        let client_id = Text::from(client_id);
        let inner = ClusterInner {
            runtime,
            bootstrap,
            client_id,
            min_timeout,
            cache: Mutex::default(),
            current: Mutex::default(),
        };
        Self(Arc::new(inner))
    }

    pub(super) fn runtime(&self) -> &ClientRuntime {
        &self.0.runtime
    }

    /// Returns the partition's leader from the cached metadata.
    pub fn leader(&self, partition: &TopicPartition) -> Option<LeaderAndEpoch> {
        self.cache().leader(partition)
    }

    /// Returns a topic from the cached metadata.
    pub fn topic(&self, name: &str) -> Option<TopicView> {
        self.cache().topic(name).cloned()
    }

    /// Returns a topic's id, or zero if the topic is unknown or the cluster does not support topic ids.
    pub(crate) fn topic_id(&self, name: &str) -> Uuid {
        self.cache().topic(name).map_or(Uuid::ZERO, |topic| topic.id.0)
    }

    /// Returns the live brokers and their addresses from the cached metadata.
    pub(crate) fn brokers(&self) -> BTreeMap<NodeId, String> {
        self.cache().brokers().clone()
    }

    /// Refreshes the cached metadata of the brokers and of `topics`.
    pub async fn refresh(&self, topics: &[Text]) -> Result<(), ClientError> {
        let response = self.call(&metadata_request(topics), QUERY_TIMEOUT).await?;
        self.cache().update(check_metadata(&response)?);
        Ok(())
    }

    /// Replaces the cached metadata with the newest that any broker has of `topics`, and returns those brokers. Unlike
    /// `refresh`, this can lower an epoch, as a restore from a backup does. It fails unless all brokers respond.
    pub(crate) async fn reload(&self, topics: &[Text]) -> Result<Vec<NodeId>, ClientError> {
        let request = metadata_request(topics);
        let nodes: Vec<NodeId> = self.brokers().into_keys().collect();
        let mut cache = MetadataCache::default();
        for node in &nodes {
            let connection = Box::pin(self.dial(*node)).await?;
            let response = connection.call(&request, QUERY_TIMEOUT.max(self.0.min_timeout)).await?;
            cache.update(check_metadata(&response)?);
        }
        *self.cache() = cache;
        Ok(nodes)
    }

    /// Caches the new leader that a broker named in an error response (KIP-951). Does nothing if `node` is -1.
    pub(crate) fn apply_hint(&self, partition: &TopicPartition, node: i32, epoch: i32, endpoint: Option<(&str, i32)>) {
        if node >= 0 {
            let leader = LeaderAndEpoch { node: NodeId(node), epoch: LeaderEpoch(epoch) };
            self.cache().apply_hint(partition, leader, endpoint);
        }
    }

    /// Opens a new connection to a broker.
    pub async fn dial(&self, node: NodeId) -> Result<BrokerConnection, ClientError> {
        let address = self.cache().brokers().get(&node).cloned().ok_or(ClientError::NoAddress)?;
        self.connect(&address).await
    }

    /// Sends a request to each broker in turn until one responds.
    pub async fn call<R: Request>(&self, request: &R, timeout: Duration) -> Result<R::Response, ClientError> {
        let timeout = timeout.max(self.0.min_timeout);
        let mut last_error = ClientError::NoAddress;
        for _ in 0..self.addresses().len() {
            last_error = match self.current_connection().await {
                Ok(connection) => match connection.call(request, timeout).await {
                    Ok(response) => return Ok(response),
                    Err(error) => {
                        self.fail_over(&connection);
                        error
                    }
                },
                Err(error) => error,
            };
        }
        Err(last_error)
    }

    /// Returns the connection to the current broker, and connects first if necessary.
    ///
    /// Concurrent callers each open their own connection, and then all use the first one that was established. If they
    /// waited for a single attempt instead, a caller that is no longer polled, such as an idle consumer, would block
    /// the others forever.
    async fn current_connection(&self) -> Result<BrokerConnection, ClientError> {
        let failovers = {
            let state = self.lock_current();
            if let Some(connection) = state.open_connection() {
                return Ok(connection);
            }
            state.failovers
        };
        let addresses = self.addresses();
        let address = addresses.get(failovers % addresses.len().max(1)).ok_or(ClientError::NoAddress)?;
        let _attempt = ConnectAttempt { cluster: self, failovers };
        let opened = self.connect(address).await?;
        let mut state = self.lock_current();
        let connection = state.open_connection().unwrap_or(opened);
        state.connection = Some(connection.clone());
        drop(state);
        Ok(connection)
    }

    fn lock_current(&self) -> MutexGuard<'_, CurrentBroker> {
        self.0.current.lock()
    }

    /// Makes later calls go to the next broker, because the current one may have stale metadata.
    pub(crate) fn switch_broker(&self) {
        self.lock_current().switch();
    }

    /// Switches to the next broker, unless a concurrent call has already done so.
    fn fail_over(&self, failed: &BrokerConnection) {
        let mut state = self.lock_current();
        if state.connection.as_ref().is_some_and(|current| current.ptr_eq(failed)) {
            state.switch();
        }
    }

    pub(super) async fn connect(&self, address: &str) -> Result<BrokerConnection, ClientError> {
        let is_plaintext = self.0.runtime.security.protocol() == "PLAINTEXT";
        let time_limit = if is_plaintext { CONNECT_TIMEOUT } else { SECURED_CONNECT_TIMEOUT };
        BrokerConnection::open(&self.0.runtime, address, &self.0.client_id, time_limit.max(self.0.min_timeout)).await
    }

    /// Returns the addresses to try: the last known live brokers, then the bootstrap addresses.
    fn addresses(&self) -> Vec<String> {
        let mut addresses: Vec<String> = self.cache().brokers().values().cloned().collect();
        let more = self.0.bootstrap.iter().filter(|address| !addresses.contains(address)).cloned().collect::<Vec<_>>();
        addresses.extend(more);
        addresses
    }

    fn cache(&self) -> MutexGuard<'_, MetadataCache> {
        self.0.cache.lock()
    }
}

fn metadata_request(topics: &[Text]) -> MetadataRequest {
    let to_topic = |name: &Text| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() };
    let requested = Some(topics.iter().map(to_topic).collect());
    MetadataRequest { topics: requested, allow_auto_topic_creation: false, ..Default::default() }
}

fn check_metadata(response: &MetadataResponse) -> Result<&MetadataResponse, ClientError> {
    if response.error_code.is_error() {
        return Err(ClientError::rejected("Metadata", response.error_code, None));
    }
    Ok(response)
}
