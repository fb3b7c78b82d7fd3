//! The state shared by the handlers of one listener: the broker, and workers for tasks that would block a reactor.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use tokio::sync::watch;

use super::fetch::SessionCache;
use super::metrics::PortMetrics;
use super::produce::schema_validation::SchemaIdCache;
use crate::base::World;
use crate::base::executor::Worker;
use crate::base::fair_workers::FairWorkers;
use crate::base::ids::NodeId;
use crate::base::ledger::{Charge, Owner, SharedLedger};
use crate::broker::Broker;
use crate::config::{RACK_AWARE_SELECTOR, ResolvedConfig, key};
use crate::kafka_wire::Text;
use crate::record::check::{DeferredBatch, SchemaIds};
use crate::record::{Batch, RecordError};
use crate::server::registry::SchemaRegistry;
use crate::server::security::NodeSecurity;

/// Threads that compress at a high level. Each may hold one decompressed batch in memory.
const HIGH_LEVEL_THREADS: usize = 4;

/// The total by which the results of a [`DecompressionPool`] may exceed the size of their requests. A batch of 100
/// bytes can grow to `max.message.bytes` if its topic uses another codec, and is held until its whole group is ready.
/// The total fits the largest batch, so a retry succeeds once the other results have been appended.
const MAX_BATCH_GROWTH_BYTES: u64 = 256 << 20;

/// Size of the memory pool for requests. A Kafka connection draws on it once the connection buffers more than
/// `REQUEST_ALLOWANCE_BYTES`, and waits if the pool is empty.
pub(super) const MAX_REQUEST_MEMORY_BYTES: usize = 256 * 1024 * 1024;

/// Total partitions in all fetch sessions, at about 500 bytes each. Further clients are served without a session.
pub(super) const MAX_FETCH_SESSION_PARTITIONS: u64 = 1_000_000;

/// The broker and settings for the handlers of one listener. Clones share all mutable state.
#[derive(Clone)]
pub struct ListenerContext {
    broker: Broker,
    /// The listener's name. Metadata responses give each broker's address for the listener with this name.
    pub listener: String,
    /// Whether the broker had to guess its advertised address. If so, it advertises the address the client dialled.
    pub is_address_guessed: bool,
    /// Whether admin ports relay the connections. These get the brokers' peer addresses, and never auto-create topics.
    pub is_relayed: bool,
    /// The worker for requests about whole log directories. Reads of a log use `Partition::reader` instead.
    pub cold_reads: Arc<dyn Worker>,
    pub decompression: Arc<DecompressionPool>,
    /// The worker that compiles clients' regular expressions, which can take tens of milliseconds.
    pub regex_worker: Arc<FairWorkers>,
    /// The fetch sessions, shared by all listeners because a client may continue its session on another one.
    pub sessions: SessionCache,
    pub metrics: PortMetrics,
    pub security: NodeSecurity,
    /// Signals a change of the metadata that may have ended some logins.
    pub(super) login_changes: watch::Sender<()>,
    pub schema_registry: SchemaRegistry,
    pub(crate) schema_id_cache: SchemaIdCache,
    /// The maximum size of the records in a Fetch response (`fetch.max.bytes`).
    pub max_fetch_bytes: usize,
    /// Whether Metadata requests may create missing topics (`auto.create.topics.enable`).
    pub auto_create_topics: bool,
    /// The value of `broker.rack`.
    pub rack: Option<Text>,
    /// Whether `replica.selector.class` names the rack-aware selector.
    pub is_rack_aware: bool,
}

impl ListenerContext {
    /// Creates the state that all listeners share. [`Self::for_listener`] derives each listener's context from it.
    pub fn new(broker: Broker, metrics: PortMetrics, security: NodeSecurity) -> Self {
        let executor = &broker.world().executor;
        let settings = broker.settings();
        let size = |key| usize::try_from(settings.number(key)).unwrap_or(0);
        let selector = settings.optional_text(key!("replica.selector.class"));
        Self {
            listener: String::new(),
            is_address_guessed: false,
            is_relayed: false,
            cold_reads: executor.worker("cold-read"),
            decompression: Arc::new(DecompressionPool::new(&broker)),
            regex_worker: Arc::new(FairWorkers::new(vec![executor.worker("regex")])),
            sessions: metrics.fetch_sessions.clone(),
            metrics,
            schema_registry: SchemaRegistry::for_broker(&broker, security.clone()),
            security,
            login_changes: watch::Sender::new(()),
            schema_id_cache: SchemaIdCache::default(),
            max_fetch_bytes: size(key!("fetch.max.bytes")),
            auto_create_topics: settings.boolean(key!("auto.create.topics.enable")),
            rack: settings.optional_text(key!("broker.rack")).map(Text::from),
            is_rack_aware: selector.is_some_and(|name| name.eq_ignore_ascii_case(RACK_AWARE_SELECTOR)),
            broker,
        }
    }

    /// Returns the broker without an authorization check. Handlers must use `RequestContext::broker` instead.
    pub(crate) fn raw_broker(&self) -> &Broker {
        &self.broker
    }

    pub(crate) fn node(&self) -> NodeId {
        self.broker.node()
    }

    pub fn settings(&self) -> &ResolvedConfig {
        self.broker.settings()
    }

    pub(crate) fn world(&self) -> &World {
        self.broker.world()
    }

    /// Returns a copy of this context for the given listener.
    pub(crate) fn for_listener(&self, listener: String, is_address_guessed: bool) -> Self {
        Self { listener, is_address_guessed, ..self.clone() }
    }
}

/// Worker threads that decompress, validate and recompress large batches. Doing this work on a reactor would stall all
/// of the reactor's clients.
///
/// The pool does not preserve order. A connection waits for all its batches before it appends any (`dispatch.rs`).
pub struct DecompressionPool {
    ordinary: Arc<FairWorkers>,
    /// The workers that compress at a high level. One such batch can take minutes, so other work never waits for it.
    high_level: FairWorkers,
    growth: SharedLedger,
}

impl DecompressionPool {
    fn new(broker: &Broker) -> Self {
        let workers = (0..HIGH_LEVEL_THREADS).map(|_| broker.world().executor.worker("decompression"));
        Self {
            ordinary: Arc::clone(broker.decompression()),
            high_level: FairWorkers::new(workers.collect()),
            growth: SharedLedger::new("batch_growth_bytes"),
        }
    }

    /// Reserves memory for a result that is `bytes` larger than its input, if it fits into the share of `owner`.
    pub(crate) fn reserve_growth(&self, owner: &Owner, bytes: usize) -> Option<Charge> {
        self.growth.try_charge(owner, bytes as u64, MAX_BATCH_GROWTH_BYTES).ok()
    }

    pub(crate) async fn decompress(
        &self,
        owner: &Owner,
        batch: DeferredBatch,
    ) -> Result<(Batch, SchemaIds), RecordError> {
        let has_high_level = batch.recompression().is_some_and(|compression| compression.has_high_level());
        let workers = if has_high_level { &self.high_level } else { &*self.ordinary };

        // A panic on the worker would stop the node. Rethrow it here, so that it closes only the batch's connection.
        let job = move || catch_unwind(AssertUnwindSafe(|| batch.validate()));
        workers.call(owner, job).await.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_holds_only_its_share_of_grown_batches() {
        let workers = || FairWorkers::new(Vec::new());
        let pool = DecompressionPool {
            ordinary: Arc::new(workers()),
            high_level: workers(),
            growth: SharedLedger::new("test"),
        };
        let eve = Owner::new("User:eve");
        let held: Vec<_> = (0..1_000).map_while(|_| pool.reserve_growth(&eve, 1 << 20)).collect();
        assert!((1..256).contains(&held.len()), "{} MiB are held", held.len());
        assert!(pool.reserve_growth(&Owner::new("User:bob"), 1 << 20).is_some(), "others should have room");

        drop(held);
        assert!(pool.reserve_growth(&eve, 128 << 20).is_some(), "the largest batch should fit");
    }
}
