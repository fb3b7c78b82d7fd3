//! The audit log of a node: who logged in, who was denied, who changed what, and who read records on the admin port.
//!
//! ```text
//!   the ports ─► floods.rs ─► backlog.rs ─► writer.rs ─► files.rs ─► reader.rs ─► dohle audit
//! ```
//!
//! 1. Recording an event only takes a lock and queues it. Only the log's own workers touch its files. A change or read
//!    needs an `Admission`, for which it waits only if its own principal has a large backlog and the log is working.
//! 2. Logins, denials and failures are summarised when they flood. A change or read that may have succeeded never is.
//! 3. Each event is charged to one principal, both in memory and in the files (`retention.rs`). When space runs out, a
//!    principal that floods the log loses only its own events.
//! 4. Every loss is counted, and is recorded as an event of the category `audit`.
//! 5. Events contain error codes but no error messages, because a message can quote its request.

mod backlog;
mod event;
mod files;
mod floods;
mod offline;
mod reader;
mod request;
mod retention;
mod writer;

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use self::backlog::Backlog;
pub use self::event::AuditEvent;
pub(crate) use self::event::{Actor, Category, Outcome, Port, describe_setting, describe_throttle, resource_name};
use self::files::{AuditFiles, FileLimits};
pub(crate) use self::floods::VARIOUS;
pub(crate) use self::offline::record_offline;
pub(crate) use self::request::{PartResult, RequestEvents};
pub(crate) use self::writer::AuditWriter;
use crate::base::World;
use crate::base::executor::Worker;
use crate::base::ids::NodeId;
use crate::base::ledger::Charge;
use crate::base::sync::Mutex;
use crate::config::{ResolvedConfig, key};
use crate::security::Principal;
use crate::telemetry::{Exposition, Health};

/// The subdirectory of the data directory that holds the files, unless `dohle.audit.dir` is set.
const DEFAULT_DIR: &str = "audit";

/// How long a read waits for the disk.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to a node's audit log. Clones share it.
#[derive(Clone)]
pub struct AuditLog(Arc<Shared>);

struct Shared {
    world: World,
    is_enabled: bool,
    configured_dir: Option<PathBuf>,
    limits: FileLimits,
    backlog: Mutex<Backlog>,
    /// Wakes the writer when an event has been recorded.
    wake: Notify,
    /// Wakes the requests that wait to be admitted.
    room: Notify,
    /// Why the files cannot be written at present.
    error: Mutex<Option<String>>,
    /// The sequence number of the last event on disk.
    last_sequence: AtomicU64,
    /// The directory and the worker that reads it. Set once the node has joined its cluster.
    source: OnceLock<(PathBuf, Arc<dyn Worker>)>,
}

/// Allows one change or read to run. It must be held until the request's events have been recorded.
pub(crate) struct Admission {
    log: AuditLog,
    charge: Charge,
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.charge.resize(0);
        self.log.0.room.notify_waiters();
    }
}

/// Consecutive events of one node.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct AuditPage {
    pub events: Vec<AuditEvent>,
    /// The value to pass as `after_sequence` to get the next page.
    pub next_sequence: u64,
    /// Whether the node had written no later event. A page can be empty without being the last one.
    pub is_at_end: bool,
}

/// The condition of a node's audit log.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct AuditStatus {
    /// The reason why the node writes no events at present.
    pub error: Option<String>,
    /// The events that did not fit in the backlog since the node started.
    pub lost_events: u64,
    pub last_sequence: u64,
}

impl AuditLog {
    /// Creates a log that keeps its events in memory until the node starts its writer.
    pub fn new(world: &World, settings: &ResolvedConfig) -> Self {
        let limits = FileLimits::new(
            settings.number(key!("dohle.audit.segment.bytes")).unsigned_abs(),
            settings.number(key!("dohle.audit.retention.bytes")).unsigned_abs(),
            settings.number(key!("dohle.audit.retention.ms")),
        );
        Self(Arc::new(Shared {
            world: world.clone(),
            is_enabled: settings.boolean(key!("dohle.audit.enable")),
            configured_dir: settings.optional_text(key!("dohle.audit.dir")).map(PathBuf::from),
            limits,
            backlog: Mutex::new(Backlog::new(backlog::MAX_BACKLOG_BYTES)),
            wake: Notify::new(),
            room: Notify::new(),
            error: Mutex::default(),
            last_sequence: AtomicU64::new(0),
            source: OnceLock::new(),
        }))
    }

    /// Starts to write events. The caller must hold the lock on `data_dir`. Returns `None` if the log is turned off.
    pub(crate) fn start(&self, data_dir: &Path, node: NodeId, health: Health) -> Option<AuditWriter> {
        let Shared { world, configured_dir, limits, source, .. } = &*self.0;
        let dir = configured_dir.clone().unwrap_or_else(|| data_dir.join(DEFAULT_DIR));
        source.get_or_init(|| (dir.clone(), world.executor.background_worker("audit-read")));
        if !self.is_enabled() {
            return None;
        }

        // This event shows a reader where a crash may have lost the last events, or the log may have been off.
        self.record(Actor::node().event(Category::Audit, "Start", "", Outcome::Ok, "the node started its audit log"));
        let files = AuditFiles::new(Arc::clone(&world.disk), dir, node, *limits);
        self.set_draining(true);
        Some(AuditWriter::start(self.clone(), files, data_dir, health))
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_enabled
    }

    /// Admits a request of `request_bytes`, unless the log must first catch up with the earlier ones of `principal`.
    pub(crate) fn try_admit(&self, principal: &Principal, request_bytes: u64) -> Option<Admission> {
        let owner = event::to_owner(principal);
        let charge = self.0.backlog.lock().try_admit(&owner, request_bytes)?;
        Some(Admission { log: self.clone(), charge })
    }

    /// Waits until `try_admit` succeeds. It does so as soon as the log fails or stops.
    pub(crate) async fn admit(&self, principal: &Principal, request_bytes: u64) -> Admission {
        loop {
            let room = self.0.room.notified();
            if let Some(admission) = self.try_admit(principal, request_bytes) {
                return admission;
            }
            room.await;
        }
    }

    fn set_draining(&self, is_draining: bool) {
        self.0.backlog.lock().is_draining = is_draining;
        self.0.room.notify_waiters();
    }

    /// Queues an event, and gives it the current time. This never waits for the disk.
    pub(crate) fn record(&self, event: AuditEvent) {
        if self.is_enabled() {
            let time_ms = self.0.world.clock.now().0;
            self.0.backlog.lock().record(AuditEvent { time_ms, ..event });
            self.0.wake.notify_one();
        }
    }

    /// Returns the events after `after_sequence` that are not older than `since_ms`, in order. The page ends with the
    /// event that reaches `max_bytes`. Fails with `TimedOut` if the disk hangs.
    pub async fn read(&self, after_sequence: u64, since_ms: i64, max_bytes: usize) -> io::Result<AuditPage> {
        let Some((dir, worker)) = self.0.source.get() else {
            return Ok(AuditPage { events: Vec::new(), next_sequence: after_sequence, is_at_end: true });
        };

        // A failed write is undone, so its events must stay hidden. Nothing is written before the end is known.
        let written = self.0.last_sequence.load(Ordering::Acquire);
        let last_sequence = if written == 0 { u64::MAX } else { written };
        let query = reader::Query { after_sequence, last_sequence, since_ms, max_bytes };
        let disk = Arc::clone(&self.0.world.disk);
        let dir = dir.clone();
        let read = worker.compute(move || reader::read(&*disk, &dir, &query));
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "the disk of the audit log does not respond");
        timeout(READ_TIMEOUT, read).await.map_err(timed_out)?
    }

    pub fn status(&self) -> AuditStatus {
        let turned_off = (!self.is_enabled()).then(|| "dohle.audit.enable is false".to_owned());
        let error = self.0.error.lock().clone().or(turned_off);
        let lost_events = self.0.backlog.lock().lost_events();
        AuditStatus { error, lost_events, last_sequence: self.0.last_sequence.load(Ordering::Acquire) }
    }

    pub(crate) fn write_metrics(&self, out: &mut Exposition) {
        let AuditStatus { error, lost_events, last_sequence } = self.status();
        let is_failing = self.is_enabled() && error.is_some();
        out.gauge("dohle_audit_failing", "1 while the audit log cannot be written.").value(u8::from(is_failing));
        out.counter(
            "dohle_audit_lost_events_total",
            "Audit events that were dropped because their principal's share of the backlog was full.",
        )
        .value(lost_events);
        let backlog_bytes = self.0.backlog.lock().bytes();
        out.gauge("dohle_audit_backlog_bytes", "Memory of the audit events that wait to be written.")
            .value(backlog_bytes);
        out.gauge("dohle_audit_last_sequence", "The sequence number of the last audit event on disk.")
            .value(last_sequence);
    }
}
