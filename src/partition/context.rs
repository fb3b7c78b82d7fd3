//! What all partitions of a node share.

use super::copy_throttle::CopyThrottle;
use super::effects::PartitionEffects;
use super::full_log_dirs::FullLogDirs;
use super::lease::Lease;
use super::moment::Moment;
use super::suspects::Suspects;
use super::tail_memory::TailMemory;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::executor::Reactor;
use crate::base::ids::NodeId;
use crate::base::limits::PRODUCER_RETRIES_MS;
use crate::base::time::Millis;
use crate::replica::StreamId;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// What `BrokerContext::now` returns when the process starts.
const STARTED: Millis = Millis(PRODUCER_RETRIES_MS);

/// What all partitions of a node share.
pub struct BrokerContext {
    pub me: NodeId,
    pub world: World,
    pub effects: PartitionEffects,
    pub suspects: Suspects,
    pub lease: Lease,
    pub full_log_dirs: FullLogDirs,
    pub tail_memory: TailMemory,
    pub copy_throttle: CopyThrottle,
    /// Weak, because what runs on them holds this.
    reactors: Vec<Weak<dyn Reactor>>,
    /// Round-robin cursor over the reactors.
    turn: AtomicUsize,
    started: Instant,
    streams: AtomicU64,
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
            copy_throttle: CopyThrottle::default(),
            reactors: Vec::new(),
            turn: AtomicUsize::default(),
            started: Instant::now(),
            streams: AtomicU64::default(),
        }
    }

    /// Adds reactors, for connections to leaders: they must not wait for the rest of the process.
    pub fn on(self, reactors: &[Arc<dyn Reactor>]) -> Self {
        Self { reactors: reactors.iter().map(Arc::downgrade).collect(), ..self }
    }

    /// The next reactor, round-robin, if there is any.
    pub fn reactor(&self) -> Option<Arc<dyn Reactor>> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        self.reactors.get(turn % self.reactors.len().max(1))?.upgrade()
    }

    /// Monotonic time. It starts at `STARTED`, not at zero, so that there are times for what happened before this
    /// process.
    pub fn now(&self) -> Millis {
        STARTED.plus(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// The monotonic and the wall clock, read together.
    pub fn moment(&self) -> Moment {
        Moment { now: self.now(), wall: self.wall() }
    }

    /// The `Instant` at which `now` returns this.
    pub fn instant_of(&self, at: Millis) -> Instant {
        self.started + at.since(STARTED)
    }

    /// Returns the first tick after `time` of a timer that has fired every `interval` since the broker started.
    pub(super) fn next_tick(time: Millis, interval: Duration) -> Millis {
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(1);
        time.plus(interval_ms - time.ms_since(STARTED) % interval_ms)
    }

    /// An id that no stream of this process has had, on either side of any connection.
    pub fn fresh_stream(&self) -> StreamId {
        StreamId(self.streams.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn wall(&self) -> WallMillis {
        self.world.clock.now()
    }
}
