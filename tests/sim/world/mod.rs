//! Simulated disks, networks, clocks and executors for the broker. They run on one thread and are driven by a seed.
//!
//! A [`Machine`] outlives the processes that run on it. Its disk keeps their writes, and the kind of crash determines
//! how many of those the next process sees. [`Machine::boot_process`] creates the `World` for each process.

pub mod disk;
pub mod logs;
pub mod network;
pub mod pause;
pub mod process;
pub mod remote_store;
pub mod rng;
pub mod store;
pub mod trace;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dohle::base::World;
use dohle::base::executor::{FailureSignal, LocalTaskFactory};
use dohle::base::object_store::{ObjectStore, ObjectStoreFactory};
use tokio::sync::mpsc;

use disk::SimDisk;
use pause::{DiskGates, Gate};
use remote_store::SimStore;
use rng::SharedRng;
use trace::Trace;

/// A simulated host, with its own disk, clock and random number generator.
pub struct Machine {
    pub disk: SimDisk,
    /// A switch that pauses the machine's process while it is closed, like SIGSTOP.
    pub gate: Gate,
    /// A switch that, while closed, makes every attempt to create or remove a partition directory hang. A process
    /// that starts in that time cannot open its logs either. It works only with [`Self::with_disk_stalls`].
    pub directory_gate: Gate,
    /// The switches that make single log directories hang. They work only with [`Self::with_disk_stalls`].
    pub disk_gates: DiskGates,
    pub sent: Arc<network::SentCounts>,
    pub damage: network::Damage,
    remote_store: OnceLock<SimStore>,
    aliases: OnceLock<BTreeMap<&'static str, &'static str>>,
    clock_offset_ms: Arc<AtomicI64>,
    sync_latency_ms: Arc<AtomicU64>,
    stall_rng: Option<Arc<SharedRng>>,
    bytes_per_ms: Option<u64>,
    rng: SharedRng,
    pub name: String,
    trace: Trace,
}

impl Machine {
    pub fn new(name: &str, rng: &SharedRng, trace: &Trace) -> Self {
        let disk = SimDisk::new(rng.fork(), trace.with_source(name));
        let (gate, clock_offset_ms) = (Gate::default(), Arc::default());
        Self {
            disk,
            gate,
            directory_gate: Gate::default(),
            disk_gates: DiskGates::default(),
            sent: Arc::default(),
            damage: network::Damage::default(),
            remote_store: OnceLock::new(),
            aliases: OnceLock::new(),
            clock_offset_ms,
            sync_latency_ms: Arc::default(),
            stall_rng: None,
            bytes_per_ms: None,
            rng: rng.fork(),
            name: name.to_owned(),
            trace: trace.with_source(name),
        }
    }

    /// Adds random delays to the machine's disk syncs.
    pub fn with_disk_stalls(self) -> Self {
        Self { stall_rng: Some(Arc::new(self.rng.fork())), ..self }
    }

    /// Limits the bandwidth of each of the machine's connections.
    pub fn with_bandwidth(self, bytes_per_ms: u64) -> Self {
        Self { bytes_per_ms: Some(bytes_per_ms), ..self }
    }

    /// Lets the machine's later processes reach an object store.
    pub fn connect_store(&self, store: &SimStore) {
        assert!(self.remote_store.set(store.clone()).is_ok(), "a machine has only one store");
    }

    /// Makes the machine's later processes resolve each key of `aliases` to the host that is its value.
    pub fn set_aliases(&self, aliases: BTreeMap<&'static str, &'static str>) {
        assert!(self.aliases.set(aliases).is_ok(), "a machine's aliases do not change");
    }

    /// Sets the latency of each log sync. It is added to the random delays of [`Self::with_disk_stalls`].
    pub fn set_sync_latency(&self, ms: u64) {
        self.sync_latency_ms.store(ms, Ordering::Relaxed);
    }

    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn has_slow_syncs(&self) -> bool {
        self.sync_latency_ms.load(Ordering::Relaxed) > 0
    }

    /// Moves the wall clock forward by `ms`, or backward if `ms` is negative.
    pub fn shift_clock(&self, ms: i64) {
        self.clock_offset_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Creates the simulated disk handle, network, clock and executor for a new process on this machine. The previous
    /// process loses access to the disk.
    pub fn boot_process(&self) -> World {
        self.boot(None)
    }

    /// Like [`Self::boot_process`], for a whole node. A node creates some of its reactors from tasks outside the host's
    /// `LocalSet`, for example when its Kafka port opens. This function must be called inside the `LocalSet`.
    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn boot_node_process(&self) -> World {
        self.boot(Some(process::start_spawner()))
    }

    fn boot(&self, spawner: Option<mpsc::Sender<LocalTaskFactory>>) -> World {
        let disk = Arc::new(self.disk.new_process_handle());
        self.gate.open();
        let object_stores: Arc<dyn ObjectStoreFactory> = match self.remote_store.get() {
            Some(store) => Arc::new(store.clone()),
            None => Arc::new(NoObjectStores),
        };
        World {
            network: Arc::new(network::SimNetwork {
                host: self.name.clone(),
                trace: self.trace.clone(),
                bytes_per_ms: self.bytes_per_ms,
                gate: self.gate.clone(),
                sent: Arc::clone(&self.sent),
                damage: self.damage.clone(),
                aliases: self.aliases.get().cloned().unwrap_or_default(),
            }),
            stores: Arc::new(store::JournalStores { disk: disk.clone() }),
            object_stores,
            disk,
            executor: Arc::new(process::SimExecutor {
                gate: self.gate.clone(),
                directory_gate: self.directory_gate.clone(),
                disk_gates: self.disk_gates.clone(),
                stall_rng: self.stall_rng.clone(),
                sync_latency_ms: Arc::clone(&self.sync_latency_ms),
                failure: FailureSignal::default(),
                spawner,
            }),
            clock: Arc::new(process::SimClock { offset_ms: Arc::clone(&self.clock_offset_ms) }),
            entropy: Arc::new(process::SimEntropy::new(self.rng.fork())),
        }
    }
}

/// The factory of a machine that can reach no object store.
struct NoObjectStores;

impl ObjectStoreFactory for NoObjectStores {
    fn open(&self, _url: &str) -> io::Result<Arc<dyn ObjectStore>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "the simulated machine has no object store"))
    }
}
