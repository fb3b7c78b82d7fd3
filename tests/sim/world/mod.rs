//! The simulated side of every seam: one machine of a cluster that lives in one thread and obeys one seed.
//!
//! A [`Machine`] outlives the processes that run on it: its disk keeps what they wrote, and a crash of the process or
//! of the machine decides how much of that the next process finds. [`Machine::boot_process`] gives each process its
//! world.

pub mod dice;
pub mod disk;
pub mod logs;
pub mod network;
pub mod pause;
pub mod process;
pub mod store;
pub mod trace;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use dohle::base::World;
use dohle::base::executor::Failure;

use dice::Dice;
use disk::SimDisk;
use pause::Gate;
use trace::Trace;

/// One machine: a disk, a clock, the dice its processes throw, and the name its events go by.
pub struct Machine {
    pub disk: SimDisk,
    /// Closed while its process does not run.
    pub gate: Gate,
    /// Closed while the creation and removal of partition directories hangs.
    pub directory_gate: Gate,
    clock_set_by_ms: Arc<AtomicI64>,
    sync_latency_ms: Arc<AtomicU64>,
    pace: Option<Arc<Dice>>,
    bytes_per_ms: Option<u64>,
    dice: Dice,
    name: String,
    trace: Trace,
}

impl Machine {
    pub fn new(name: &str, dice: &Dice, trace: &Trace) -> Self {
        let disk = SimDisk::new(dice.fork(), trace.of(name));
        let (gate, clock_set_by_ms) = (Gate::default(), Arc::default());
        Self {
            disk,
            gate,
            directory_gate: Gate::default(),
            clock_set_by_ms,
            sync_latency_ms: Arc::default(),
            pace: None,
            bytes_per_ms: None,
            dice: dice.fork(),
            name: name.to_owned(),
            trace: trace.of(name),
        }
    }

    /// The same, with a disk that takes its time to sync.
    pub fn paced(self) -> Self {
        Self { pace: Some(Arc::new(self.dice.fork())), ..self }
    }

    /// The same, on a network that takes its time for what is large.
    pub fn on_thin_links(self, bytes_per_ms: u64) -> Self {
        Self { bytes_per_ms: Some(bytes_per_ms), ..self }
    }

    /// Sets the time that each sync of a log takes, in addition to the random stalls of a paced machine.
    pub fn set_sync_latency(&self, ms: u64) {
        self.sync_latency_ms.store(ms, Ordering::Relaxed);
    }

    /// Sets the wall clock, forward or back.
    pub fn set_clock_by(&self, ms: i64) {
        self.clock_set_by_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// The world of a new process on this machine. A process that ran here before can touch nothing any more.
    pub fn boot_process(&self) -> World {
        let disk = Arc::new(self.disk.handle_of_next_process());
        self.gate.open();
        World {
            network: Arc::new(network::SimNetwork {
                host: self.name.clone(),
                trace: self.trace.clone(),
                bytes_per_ms: self.bytes_per_ms,
                gate: self.gate.clone(),
            }),
            stores: Arc::new(store::JournalStores { disk: disk.clone() }),
            disk,
            executor: Arc::new(process::SimExecutor {
                gate: self.gate.clone(),
                directory_gate: self.directory_gate.clone(),
                pace: self.pace.clone(),
                sync_latency_ms: Arc::clone(&self.sync_latency_ms),
                failure: Failure::default(),
            }),
            clock: Arc::new(process::SimClock { set_by_ms: Arc::clone(&self.clock_set_by_ms) }),
            entropy: Arc::new(process::SimEntropy::new(self.dice.fork())),
        }
    }
}
