//! The state shared by the handlers of one listener: the broker, and workers for tasks that would block a reactor.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::watch;
use tokio::time::Instant;

use super::background_reactor::BackgroundReactors;
use super::creation_attempts::CreationAttempts;
use super::fetch::SessionCache;
use super::lock_time::LockTime;
use super::metrics::PortMetrics;
use super::produce::growth::{GrowthMemory, GrowthReservation};
use super::produce::schema_validation::SchemaIdCache;
use crate::base::World;
use crate::base::executor::Worker;
use crate::base::fair_workers::FairWorkers;
use crate::base::ids::{ClusterId, NodeId};
use crate::base::ledger::{Owner, SharedLedger};
use crate::broker::Broker;
use crate::config::{RACK_AWARE_SELECTOR, ResolvedConfig, key};
use crate::kafka_wire::Text;
use crate::record::check::{DeferredBatch, SchemaIds};
use crate::record::{Batch, RecordError};
use crate::server::registry::SchemaRegistry;
use crate::server::security::NodeSecurity;

/// Threads that recompress batches. Each may hold one decompressed batch in memory.
const RECOMPRESSION_THREADS: usize = 4;

/// The total by which the results of a [`DecompressionPool`] may exceed the size of their requests. A batch of 100
/// bytes can grow to `max.message.bytes` if its topic uses another codec, and is held until it is appended.
/// A principal's share must fit the largest batch (`MAX_EXPANDED_BYTES`), or that batch could never be appended.
pub(super) const MAX_BATCH_GROWTH_BYTES: u64 = 256 << 20;

/// The number of one connection's batches that are at the workers together. It is enough to use all threads of a pool.
const MAX_OVERLAPPING_BATCHES: usize = 4;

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
    /// Whether a client may keep an offset that it gets, and use it in a later topic with the same name. This is false
    /// only for a relayed connection whose header does not set the flag.
    pub takes_positions: bool,
    /// The worker for requests about whole log directories. Reads of a log use `Partition::reader` instead.
    pub cold_reads: Arc<dyn Worker>,
    pub decompression: Arc<DecompressionPool>,
    /// The worker that compiles clients' regular expressions, which can take tens of milliseconds. It has the normal
    /// priority, because the heartbeats of consumers that subscribe to a pattern wait for it.
    pub regex_worker: Arc<FairWorkers>,
    /// The reactor for requests that may be costly.
    pub(super) background: Arc<BackgroundReactors>,
    /// The time for which each principal has held the locks of the coordinators.
    pub(super) lock_time: Arc<LockTime>,
    /// The recent attempts to create the internal topics of streams groups.
    pub(super) creation_attempts: Arc<CreationAttempts>,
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
    /// The value of `dohle.coordinator.max.id.bytes`.
    pub max_id_bytes: usize,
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
            takes_positions: true,
            cold_reads: executor.worker("cold-read"),
            decompression: Arc::new(DecompressionPool::new(&broker, metrics.batch_growth.clone())),
            regex_worker: Arc::new(FairWorkers::new(vec![executor.worker("regex")])),
            background: Arc::new(BackgroundReactors::start(broker.world())),
            lock_time: Arc::new(LockTime::new(Arc::clone(executor))),
            creation_attempts: Arc::default(),
            sessions: metrics.fetch_sessions.clone(),
            metrics,
            schema_registry: SchemaRegistry::for_broker(&broker, security.clone()),
            security,
            login_changes: watch::Sender::new(()),
            schema_id_cache: SchemaIdCache::default(),
            max_fetch_bytes: size(key!("fetch.max.bytes")),
            max_id_bytes: size(key!("dohle.coordinator.max.id.bytes")),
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

    pub(crate) fn cluster_id(&self) -> ClusterId {
        self.broker.cluster()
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
/// The workers finish in any order. A connection appends its batches in request order (`produce/append.rs`).
pub struct DecompressionPool {
    ordinary: Arc<FairWorkers>,
    /// The workers that recompress. One batch can take minutes, so mere decompression never waits for it.
    recompression: FairWorkers,
    growth: GrowthMemory,
}

/// A batch that a worker has yet to validate.
pub(crate) struct QueuedBatch {
    /// The batch's index among the appends of its group.
    pub index: usize,
    batch: DeferredBatch,
    /// The memory that an earlier attempt needed and did not get, or zero.
    missing_bytes: usize,
    /// See `growth::max_wait`.
    max_wait: Option<Duration>,
}

impl QueuedBatch {
    pub fn new(index: usize, batch: DeferredBatch, max_wait: Option<Duration>) -> Self {
        Self { index, batch, missing_bytes: 0, max_wait }
    }

    pub fn lacks_memory(&self) -> bool {
        self.missing_bytes > 0
    }
}

/// The result of validating a batch on a worker.
pub(crate) struct Decompressed {
    /// See [`QueuedBatch::index`].
    pub index: usize,
    pub result: Result<(Batch, SchemaIds), RecordError>,
    /// The memory reserved for the result, if it is larger than the batch that the client sent.
    pub growth: Option<GrowthReservation>,
}

impl DecompressionPool {
    fn new(broker: &Broker, growth: SharedLedger) -> Self {
        let workers = (0..RECOMPRESSION_THREADS).map(|_| broker.world().executor.worker("decompression"));
        Self {
            ordinary: Arc::clone(broker.decompression()),
            recompression: FairWorkers::new(workers.collect()),
            growth: GrowthMemory::new(growth, MAX_BATCH_GROWTH_BYTES),
        }
    }

    /// Waits for the memory that `queued` lacks, and adds the time to `waited`, which is the total of its group.
    /// Returns `None` if the total reaches the batch's limit first.
    ///
    /// The caller must release all earlier results first, because connections that wait while they hold memory could
    /// deadlock.
    pub(crate) async fn wait_for_memory(
        &self,
        owner: &Owner,
        queued: &QueuedBatch,
        waited: &mut Duration,
    ) -> Option<GrowthReservation> {
        let time_left = queued.max_wait.map(|limit| limit.saturating_sub(*waited));
        let started = Instant::now();
        let reserved = self.growth.reserve_within(owner, queued.missing_bytes, time_left).await;
        *waited += started.elapsed();
        reserved
    }

    /// Validates the batches a few at a time, so that other connections can use the workers too. Removes them from
    /// `queue` and returns their results in order, up to the first result for which `owner` has no memory.
    ///
    /// `reserved` is the memory that `wait_for_memory` returned for the first batch. With it, there is always a result.
    pub(crate) async fn decompress_while_memory_lasts(
        &self,
        owner: &Owner,
        queue: &mut VecDeque<QueuedBatch>,
        mut reserved: Option<GrowthReservation>,
    ) -> Vec<Decompressed> {
        let jobs = stream::iter(queue.iter()).map(|queued| self.decompress(owner, queued, reserved.take()));
        let mut jobs = jobs.buffered(MAX_OVERLAPPING_BATCHES);
        let mut results = Vec::new();
        let missing_bytes = loop {
            match jobs.next().await {
                Some(Ok(result)) => results.push(result),
                Some(Err(bytes)) => break bytes,
                None => break 0,
            }
        };

        // The results of later batches cannot be appended yet, so they are dropped to release their memory.
        drop(jobs);
        queue.drain(..results.len());
        if let Some(first) = queue.front_mut() {
            first.missing_bytes = missing_bytes;
        }
        results
    }

    /// Validates one batch. If there is no memory for the result, drops it and returns the number of bytes it needs.
    /// Validation is deterministic, so the next attempt needs exactly that many, and passes them as `reserved`.
    async fn decompress(
        &self,
        owner: &Owner,
        queued: &QueuedBatch,
        reserved: Option<GrowthReservation>,
    ) -> Result<Decompressed, usize> {
        let batch = queued.batch.clone(); // shares the request's bytes
        let sent_bytes = batch.size();
        let workers = if batch.recompression().is_some() { &self.recompression } else { &*self.ordinary };
        let result = workers.compute(owner, move || batch.validate()).await;

        // The memory for requests only covers the bytes that the client sent. The rest is reserved at once, because the
        // result may wait a long time for an earlier batch.
        let result_bytes = match &result {
            Ok((batch, _)) => batch.size(),
            Err(RecordError::Rejected(records)) => size_of_val(records.as_slice()),
            Err(_) => 0,
        };
        let growth_bytes = result_bytes.saturating_sub(sent_bytes);
        let growth = if growth_bytes > 0 && reserved.is_none() {
            Some(self.growth.try_reserve(owner, growth_bytes).ok_or(growth_bytes)?)
        } else {
            reserved
        };
        Ok(Decompressed { index: queued.index, result, growth })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::executor::tests::QueuedJobs;
    use crate::record::check::{BatchRules, InlineBudget, MAX_EXPANDED_BYTES, TimestampType, Validation, from_client};
    use crate::record::compression::Compression;
    use crate::record::{BatchBuilder, Codec};

    /// Returns a compressed batch of `count` records for a topic that stores them uncompressed.
    fn growing_batch(count: i32) -> DeferredBatch {
        let now = WallMillis(1_000);
        let value = vec![b'v'; 1_000];
        let mut builder = BatchBuilder::new();
        for _ in 0..count {
            builder = builder.record(now, None, Some(&value), &[]);
        }
        let batch = builder.build().recompress(Compression::new(Codec::Zstd), 1 << 20).unwrap();
        let sent: Vec<u8> = batch.parts().map(|part| &part[..]).concat();
        let rules = BatchRules {
            max_bytes: 1 << 20,
            keys_required: false,
            timestamps: TimestampType::Append,
            compression: Some(Compression::new(Codec::None)),
            check_compressed: true,
            schema_fields: &[],
            now,
        };
        match from_client(sent.into(), &rules, &mut InlineBudget::default()) {
            Ok(Validation::Deferred(batch)) => batch,
            other => panic!("the batch should be deferred: {other:?}"),
        }
    }

    fn queue_of(counts: &[i32]) -> VecDeque<QueuedBatch> {
        counts.iter().enumerate().map(|(index, count)| QueuedBatch::new(index, growing_batch(*count), None)).collect()
    }

    fn pool_with(jobs: &Arc<QueuedJobs>, ledger: &SharedLedger, total_bytes: u64) -> DecompressionPool {
        let worker = Arc::clone(jobs) as Arc<dyn Worker>;
        DecompressionPool {
            ordinary: Arc::new(FairWorkers::new(Vec::new())),
            recompression: FairWorkers::new(vec![worker; MAX_OVERLAPPING_BATCHES + 1]),
            growth: GrowthMemory::new(ledger.clone(), total_bytes),
        }
    }

    /// Polls `future` and runs its jobs, newest first. Returns `None` if it still waits after that.
    fn run<F: Future + Unpin>(jobs: &QueuedJobs, future: &mut F) -> Option<F::Output> {
        (0..100).find_map(|_| {
            let job = jobs.0.lock().pop();
            if let Some(job) = job {
                job();
            }
            (&mut *future).now_or_never()
        })
    }

    #[test]
    fn batches_overlap_but_keep_their_order_and_reserve_memory_at_once() {
        let queue = Arc::new(QueuedJobs::default());
        let ledger = SharedLedger::new("test");
        let pool = pool_with(&queue, &ledger, MAX_BATCH_GROWTH_BYTES);
        let eve = Owner::new("User:eve");
        let mut batches = queue_of(&[1, 2, 3, 4, 5]);
        let mut all = Box::pin(pool.decompress_while_memory_lasts(&eve, &mut batches, None));
        let run_newest_job = || {
            let job = queue.0.lock().pop().expect("a job should be queued");
            job();
        };

        // A `FuturesUnordered` may return before it has polled all of its futures.
        let mut poll = || (0..10).find_map(|_| all.as_mut().now_or_never());
        assert!(poll().is_none());
        assert_eq!(queue.0.lock().len(), MAX_OVERLAPPING_BATCHES);

        run_newest_job();
        assert!(poll().is_none());
        assert!(ledger.used() > 0, "a result that waits for earlier batches should be charged");

        for _ in 0..3 {
            run_newest_job();
            assert!(poll().is_none());
        }
        run_newest_job();
        let results = poll().expect("all batches should be done");
        let counts: Vec<i32> = results.into_iter().map(|it| it.result.unwrap().0.header().count).collect();
        assert_eq!(counts, [1, 2, 3, 4, 5]);
        assert_eq!(ledger.used(), 0);
    }

    #[test]
    fn a_batch_without_memory_waits_and_holds_none_while_it_waits() {
        let jobs = Arc::new(QueuedJobs::default());
        let ledger = SharedLedger::new("test");
        let pool = pool_with(&jobs, &ledger, 10_000);
        let eve = Owner::new("User:eve");
        let other_connection = pool.growth.try_reserve(&eve, 5_000).unwrap();
        let indexes = |results: Vec<Decompressed>| results.iter().map(|it| it.index).collect::<Vec<_>>();

        // Each record takes about 1,000 bytes, so only the second batch does not fit.
        let mut batches = queue_of(&[1, 6, 1]);
        let results = run(&jobs, &mut Box::pin(pool.decompress_while_memory_lasts(&eve, &mut batches, None)));
        assert_eq!(indexes(results.unwrap()), [0]);

        let mut rest = Box::pin(async {
            let mut waited = Duration::ZERO;
            let reserved = pool.wait_for_memory(&eve, &batches[0], &mut waited).await;
            pool.decompress_while_memory_lasts(&eve, &mut batches, reserved).await
        });
        assert!(run(&jobs, &mut rest).is_none());
        assert_eq!(ledger.used(), 5_000, "a connection that waits should hold no memory");

        drop(other_connection);
        assert_eq!(indexes(run(&jobs, &mut rest).unwrap()), [1, 2]);
        assert_eq!(ledger.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_batches_of_a_group_share_one_limit_on_their_wait() {
        let pool = pool_with(&Arc::new(QueuedJobs::default()), &SharedLedger::new("test"), 10_000);
        let eve = Owner::new("User:eve");
        let _other_connection = pool.growth.try_reserve(&eve, 5_000).unwrap();
        let max_wait = Some(Duration::from_secs(10));
        let mut queued = QueuedBatch { index: 0, batch: growing_batch(6), missing_bytes: 6_000, max_wait };

        let started = Instant::now();
        let mut waited = Duration::ZERO;
        for _ in 0..3 {
            assert!(pool.wait_for_memory(&eve, &queued, &mut waited).await.is_none());
        }
        assert_eq!(started.elapsed().as_secs(), 10);

        queued.missing_bytes = 1_000;
        let reserved = pool.wait_for_memory(&eve, &queued, &mut waited).await;
        assert!(reserved.is_some(), "a batch that fits should not fail");
    }

    #[test]
    fn the_largest_batch_fits_into_a_share() {
        // No codec makes its input a quarter larger.
        let largest = MAX_EXPANDED_BYTES + MAX_EXPANDED_BYTES / 4;
        assert!(Owner::new("User:eve").allowance(MAX_BATCH_GROWTH_BYTES, 0) >= largest as u64);
    }
}
