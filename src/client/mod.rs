//! A small Kafka client, used by Kafka's tools, `dohle lab`, the benchmarks and simulation tests, and by the admin
//! services, which reach the brokers through their peer ports.
//!
//! ```text
//!   Producer ──┐                      ┌── BrokerConnection ⇢ broker 1
//!              ├── ConnectionPool ────┤
//!   Consumer ──┘         │            └── BrokerConnection ⇢ broker 2
//!                  KafkaCluster: caches partition leaders, refreshed from any broker
//! ```
//!
//! A [`KafkaCluster`] caches broker addresses and partition leaders. Each [`Producer`] and [`Consumer`] is one task
//! with its own connections, so a waiting fetch never blocks a produce request. Both discover a new leader from the
//! hint in an error response (KIP-951), or by refreshing the metadata when a connection breaks or a broker stops
//! responding.
//!
//! The producer writes each partition's records in the order they were sent, and at most once, despite any failures. An
//! acknowledged record has been written. A failed record may or may not have been written.
//!
//! A `Coordinator` describes groups and transactions, changes committed offsets, and aborts transactions.
//!
//! The console commands use a `RecordWriter`, which adds Java's partitioner to the producer, and a `TopicReader`, which
//! adds decompression, `read_committed` and group membership to the consumer.
//!
//! The client has no transactional producer or metrics. Backoff has no jitter, because there are few clients and runs
//! must be repeatable.

mod error;
pub(crate) mod limits;
pub use error::ClientError;

mod security;
pub use security::ClientSecurity;
pub(crate) use security::{SecuredStream, is_loopback, start_tls};

mod connection;
pub use connection::{BrokerConnection, ResponseHandle};

mod metadata;
pub use metadata::{LeaderAndEpoch, PartitionView, TopicPartition, TopicView};

mod cluster;
pub use cluster::KafkaCluster;

mod pool;

mod producer;
pub use producer::{Delivery, Producer, ProducerOptions};
pub(crate) use producer::{NewRecord, WriteSettings};

mod writer;
pub(crate) use writer::{JAVA_BATCH_BYTES, RecordWriter};

mod consumer;
pub use consumer::{Consumer, FetchedRecords};

mod batches;
pub use batches::ConsumedRecord;
pub(crate) use batches::ReaderWorkers;

mod membership;

mod outages;
pub(crate) use outages::Outage;

mod reader;
pub(crate) use reader::{EndPosition, ReadOptions, ReaderEvent, RecordChunk, StartPosition, TopicReader};

mod share;
pub(crate) use share::ShareReader;
pub use share::{Acknowledgement, ShareDelivery, ShareMember};

mod offsets;
pub use offsets::OffsetSpec;

mod reset;
pub(crate) use reset::{LogRange, ResetTarget};

mod timestamps;

mod admin;
pub use admin::TopicSpec;

mod coordinator;
pub(crate) use coordinator::Coordinator;

mod groups;
pub use groups::{GroupView, MemberView};

mod streams_groups;
pub use streams_groups::{StreamsMemberView, TaskId, TaskSet, TopologyView};

mod transactions;
pub use transactions::TransactionView;
pub(crate) use transactions::{HangingCheck, TxnStartOffsets};

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::base::World;
use crate::base::clock::WallClock;
use crate::base::executor::Executor;
use crate::base::network::Network;

/// The parts of a [`World`] (the real or simulated environment) that a client needs, and its credentials.
#[derive(Clone)]
pub struct ClientRuntime {
    pub network: Arc<dyn Network>,
    pub executor: Arc<dyn Executor>,
    pub clock: Arc<dyn WallClock>,
    pub security: ClientSecurity,
    /// The bytes of large responses that all connections may be receiving at once, if that is limited.
    pub response_memory: Option<Arc<Semaphore>>,
}

impl From<&World> for ClientRuntime {
    fn from(world: &World) -> Self {
        let World { network, executor, clock, .. } = world.clone();
        Self { network, executor, clock, security: ClientSecurity::default(), response_memory: None }
    }
}

/// Returns the retry backoff after `failures` consecutive failures.
fn backoff(failures: u32) -> Duration {
    const INITIAL_MS: u64 = 20;
    const MAX_MS: u64 = 200;
    Duration::from_millis((INITIAL_MS << failures.saturating_sub(1).min(10)).min(MAX_MS))
}
