//! Defines [`BrokerContext`], which gives partitions access to the broker's clocks, event loops and shared state.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::effects::PartitionEffects;
use super::error::PartitionError;
use super::full_log_dirs::FullLogDirs;
use super::limits::PRODUCER_RETRY_WINDOW;
use super::read::tail_memory::TailMemory;
use super::read::workers::ReadWorkers;
use super::roles::lease::Lease;
use super::roles::suspects::Suspects;
use super::roles::throttle::ReassignmentThrottle;
use super::tiering::cache::RemoteCache;
use super::write::producer_memory::ProducerMemory;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::cooldown::Cooldown;
use crate::base::executor::Reactor;
use crate::base::fair_workers::FairWorkers;
use crate::base::ids::NodeId;
use crate::base::sync::Mutex;
use crate::base::time::{Millis, to_millis};
use crate::remote::RemoteAccess;
use crate::replication_rules::StreamId;

/// The value of `BrokerContext::now` at process start. It leaves room for the times of batches that an earlier process
/// appended.
const START_TIME: Millis = Millis(to_millis(PRODUCER_RETRY_WINDOW));

/// Threads that decompress batches. Each thread may hold one decompressed batch in memory.
const DECOMPRESSION_THREADS: usize = 4;

/// The pause between two warnings about a lack of file descriptors or memory, which can fail every request.
const SHORTAGE_WARNING_PAUSE: Duration = Duration::from_secs(10);

/// The size of the cache of remote records, unless `with_remote_cache` sets it.
const DEFAULT_REMOTE_CACHE_BYTES: u64 = 256 << 20;

/// The state shared by all partitions on a broker.
pub struct BrokerContext {
    pub me: NodeId,
    pub world: World,
    pub effects: PartitionEffects,
    pub suspects: Suspects,
    pub lease: Lease,
    pub full_log_dirs: FullLogDirs,
    pub tail_memory: TailMemory,
    pub producer_memory: ProducerMemory,
    pub copy_throttle: ReassignmentThrottle,
    /// How often this broker has reported a transaction that may have been committed, but is open or aborted here.
    pub unknown_outcomes: AtomicU64,
    pub(super) read_workers: ReadWorkers,
    decompression: OnceLock<Arc<FairWorkers>>,
    remote: Option<Arc<RemoteAccess>>,
    /// The event loops that run replication. Their tasks own this context, so strong references would form a cycle.
    reactors: Vec<Weak<dyn Reactor>>,
    /// The counter that selects the next entry of `reactors`, in round-robin order.
    cursor: AtomicUsize,
    remote_cache: OnceLock<Arc<RemoteCache>>,
    remote_cache_bytes: u64,
    started: Instant,
    stream_counter: AtomicU64,
    shortage_warning: Mutex<Cooldown<Millis>>,
}

impl BrokerContext {
    pub fn new(me: NodeId, world: World) -> Self {
        Self {
            me,
            world,
            effects: PartitionEffects::default(),
            suspects: Suspects::default(),
            lease: Lease::default(),
            full_log_dirs: FullLogDirs::default(),
            tail_memory: TailMemory::default(),
            producer_memory: ProducerMemory::new(u64::MAX),
            copy_throttle: ReassignmentThrottle::default(),
            unknown_outcomes: AtomicU64::default(),
            read_workers: ReadWorkers::default(),
            decompression: OnceLock::new(),
            remote: None,
            reactors: Vec::new(),
            cursor: AtomicUsize::default(),
            remote_cache: OnceLock::new(),
            remote_cache_bytes: DEFAULT_REMOTE_CACHE_BYTES,
            started: Instant::now(),
            stream_counter: AtomicU64::default(),
            shortage_warning: Mutex::default(),
        }
    }

    /// Sets the event loops that run replication connections, so that other work in the process cannot delay them.
    pub fn with_reactors(self, reactors: &[Arc<dyn Reactor>]) -> Self {
        Self { reactors: reactors.iter().map(Arc::downgrade).collect(), ..self }
    }

    /// Sets the total of memory for producer state, which is otherwise unlimited.
    pub(crate) fn with_producer_memory(self, bytes: u64) -> Self {
        Self { producer_memory: ProducerMemory::new(bytes), ..self }
    }

    /// Returns the workers that decompress batches for clients, whether the batches are new or stored.
    pub fn decompression(&self) -> &Arc<FairWorkers> {
        self.decompression.get_or_init(|| {
            let workers = (0..DECOMPRESSION_THREADS).map(|_| self.world.executor.worker("decompression"));
            Arc::new(FairWorkers::new(workers.collect()))
        })
    }

    /// Sets the access to the store of tiered topics.
    pub fn with_remote(self, remote: Option<RemoteAccess>) -> Self {
        Self { remote: remote.map(Arc::new), ..self }
    }

    /// Returns the access to the store of tiered topics, or `None` if this broker has no `dohle.remote.url`.
    pub fn remote(&self) -> Option<&Arc<RemoteAccess>> {
        self.remote.as_ref()
    }

    /// Sets the size of the cache of remote records.
    pub(crate) fn with_remote_cache(self, bytes: u64) -> Self {
        Self { remote_cache_bytes: bytes, ..self }
    }

    /// Returns the cache of remote records, which the first call creates. Fails on a broker without a store.
    pub(super) fn remote_cache(&self) -> Result<&Arc<RemoteCache>, PartitionError> {
        let access = self.remote().ok_or(PartitionError::RemoteUnavailable)?;
        Ok(self.remote_cache.get_or_init(|| Arc::new(RemoteCache::new(Arc::clone(access), self.remote_cache_bytes))))
    }

    /// Returns the bytes in the cache of remote records, and its numbers of hits and misses.
    pub fn cache_usage(&self) -> (u64, u64, u64) {
        self.remote_cache.get().map_or((0, 0, 0), |cache| cache.usage())
    }

    /// Returns all event loops that are still running.
    pub(crate) fn reactors(&self) -> Vec<Arc<dyn Reactor>> {
        self.reactors.iter().filter_map(Weak::upgrade).collect()
    }

    /// Returns the next event loop in round-robin order, or `None` if there are none.
    pub(crate) fn next_reactor(&self) -> Option<Arc<dyn Reactor>> {
        let cursor = self.cursor.fetch_add(1, Ordering::Relaxed);
        self.reactors.get(cursor % self.reactors.len().max(1))?.upgrade()
    }

    /// Returns the monotonic time. It starts at `START_TIME` so that times before process start are representable.
    pub fn now(&self) -> Millis {
        START_TIME.plus(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Reads the monotonic clock and the wall clock together.
    pub fn moment(&self) -> Moment {
        Moment { now: self.now(), wall: self.wall() }
    }

    /// Converts a time returned by `now` to an `Instant`.
    pub fn to_instant(&self, at: Millis) -> Instant {
        self.started + at.since(START_TIME)
    }

    /// Returns the first tick after `time`, where ticks occur every `interval` since the broker started.
    pub(super) fn next_tick(time: Millis, interval: Duration) -> Millis {
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(1);
        time.plus(interval_ms - time.ms_since(START_TIME) % interval_ms)
    }

    /// Returns a replication stream id that is unique in this process, across leader and follower streams.
    pub(crate) fn next_stream_id(&self) -> StreamId {
        StreamId(self.stream_counter.fetch_add(1, Ordering::Relaxed))
    }

    /// Warns that an operation on a log failed because the process ran out of file descriptors or memory.
    pub(crate) fn warn_out_of_resources(&self) {
        let is_due = self.shortage_warning.lock().try_start(self.now(), SHORTAGE_WARNING_PAUSE);
        if is_due {
            warn!(
                event = "log.out_of_resources",
                "a log operation ran out of file descriptors or memory; raise `ulimit -n` or the memory limit"
            );
        }
    }

    pub(super) fn wall(&self) -> WallMillis {
        self.world.clock.now()
    }
}

/// A simultaneous reading of the monotonic clock (used for expiry) and the wall clock (used for timestamps).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Moment {
    pub now: Millis,
    pub wall: WallMillis,
}

impl Moment {
    /// Converts the timestamp of a batch appended by another broker or an earlier process to monotonic time. Clients
    /// can set any timestamp, so the age is capped at `PRODUCER_RETRY_WINDOW`. Producers do not retry older batches.
    pub(super) fn to_monotonic(self, timestamp: WallMillis) -> Millis {
        let age = self.wall.ms_since(timestamp);
        Millis(self.now.0.saturating_sub(age.min(to_millis(PRODUCER_RETRY_WINDOW))))
    }
}
