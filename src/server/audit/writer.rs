//! The task that moves audit events from the backlog to the files, and reports when it cannot.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{error, info, warn};

use super::backlog::QueuedEvent;
use super::files::AuditFiles;
use super::floods::SUMMARY_INTERVAL;
use super::{AuditLog, offline};
use crate::base::cooldown::Cooldown;
use crate::base::executor::{Task, Worker};
use crate::base::sync::Mutex;
use crate::telemetry::{Condition, Health};

/// The pause after each write. It bounds how many syncs clients can cause on a disk that Raft may share.
const WRITE_PAUSE: Duration = Duration::from_millis(50);

/// The pause after a write has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long a write may make no progress before the log counts as failing. Its total duration does not count, or a
/// client could make a working log fail by giving it much to write.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the progress of a write is checked.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How often an idle log looks for expired segments.
const IDLE_INTERVAL: Duration = Duration::from_secs(3_600);

/// How long a stopping node waits for the last events to be written.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The running writer of a node's audit log. Dropping it stops the writer at once.
pub(crate) struct AuditWriter {
    log: AuditLog,
    is_stopping: watch::Sender<bool>,
    task: Task,
}

struct WriterTask {
    log: AuditLog,
    health: Health,
    worker: Arc<dyn Worker>,
    dir: PathBuf,
    has_progressed: Arc<AtomicBool>,
    /// Only the worker's jobs lock this, one after another.
    job: Arc<Mutex<WriteJob>>,
    /// The number of lost events at the time of the last warning.
    logged_losses: u64,
    loss_warning_cooldown: Cooldown<Instant>,
}

struct WriteJob {
    log: AuditLog,
    files: AuditFiles,
    /// The data directory, until the events of offline commands have been moved from it to the log.
    import_from: Option<PathBuf>,
    /// The events that have left the backlog's queue, and are not on disk yet.
    unwritten: VecDeque<QueuedEvent>,
}

impl AuditWriter {
    pub(super) fn start(log: AuditLog, files: AuditFiles, data_dir: &Path, health: Health) -> Self {
        let executor = &log.0.world.executor;
        let dir = files.dir().to_owned();
        let has_progressed = Arc::clone(&files.has_progressed);
        let job =
            WriteJob { log: log.clone(), files, import_from: Some(data_dir.to_owned()), unwritten: VecDeque::new() };
        let writer = WriterTask {
            log: log.clone(),
            health,
            worker: executor.worker("audit-write"),
            dir,
            has_progressed,
            job: Arc::new(Mutex::new(job)),
            logged_losses: 0,
            loss_warning_cooldown: Cooldown::default(),
        };
        let (is_stopping, receiver) = watch::channel(false);
        let task = executor.spawn("audit.writer", Box::pin(writer.run(receiver)));
        Self { log, is_stopping, task }
    }

    /// Writes the remaining events and summaries. It does not wait for a log that is known to be failing.
    pub async fn stop(self) {
        self.is_stopping.send_replace(true);
        let is_working = self.log.status().error.is_none();
        if is_working {
            // The backlog shows below whether the writer has finished.
            let _ = timeout(STOP_TIMEOUT, self.task.join()).await;
        }
        let bytes = self.log.0.backlog.lock().bytes();
        if bytes > 0 {
            warn!(event = "audit.unwritten_at_stop", bytes, "stopped before all audit events were written");
        }
    }
}

impl WriterTask {
    async fn run(mut self, mut is_stopping: watch::Receiver<bool>) {
        let shared = Arc::clone(&self.log.0);
        let mut summaries_due: Option<Instant> = None;
        loop {
            let is_last_round = *is_stopping.borrow();
            if is_last_round || summaries_due.is_some_and(|due| Instant::now() >= due) {
                shared.backlog.lock().summarise();
                summaries_due = None;
            }
            let is_written = self.write().await;
            self.warn_about_losses();
            if is_last_round {
                return;
            }

            if summaries_due.is_none() && shared.backlog.lock().is_counting() {
                summaries_due = Some(Instant::now() + SUMMARY_INTERVAL);
            }
            let wake_at = summaries_due.unwrap_or_else(|| Instant::now() + IDLE_INTERVAL);
            let wait_for_work = async {
                if !is_written {
                    return sleep(RETRY_PAUSE).await;
                }
                sleep(WRITE_PAUSE).await;
                tokio::select! {
                    biased;
                    () = shared.wake.notified() => {}
                    () = sleep_until(wake_at) => {}
                }
            };
            tokio::select! {
                biased;
                changed = is_stopping.changed() => if changed.is_err() {
                    return;
                },
                () = wait_for_work => {}
            }
        }
    }

    /// Writes the backlog, and returns whether that succeeded. A write that hangs is reported, but never abandoned.
    async fn write(&self) -> bool {
        let job = Arc::clone(&self.job);
        self.has_progressed.store(false, Ordering::Relaxed);
        let mut write = pin!(self.worker.call(move || job.lock().run()));
        let mut progressed_at = Instant::now();
        let result = loop {
            if let Ok(result) = timeout(PROGRESS_INTERVAL, &mut write).await {
                break result;
            }
            if self.has_progressed.swap(false, Ordering::Relaxed) {
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() >= STALL_TIMEOUT {
                self.set_error(Some("the disk does not respond".to_owned()));
                break write.await;
            }
        };
        self.set_error(result.as_ref().err().map(ToString::to_string));
        result.is_ok()
    }

    fn set_error(&self, error: Option<String>) {
        let dir = self.dir.display();
        let message = error.as_ref().map(|error| format!("failed to write to {dir}: {error}"));
        let was_failing = std::mem::replace(&mut *self.log.0.error.lock(), message).is_some();
        self.log.set_draining(error.is_none());
        self.health.set(Condition::AuditLog, error.is_none());
        match error {
            Some(error) if !was_failing => error!(
                event = "audit.write_failed",
                %dir, error,
                "failed to write the audit log; requests are still served, and their events wait in memory"
            ),
            None if was_failing => info!(event = "audit.write_resumed", %dir, "the audit log is being written again"),
            _ => {}
        }
    }

    fn warn_about_losses(&mut self) {
        let lost_events = self.log.status().lost_events;
        if lost_events > self.logged_losses && self.loss_warning_cooldown.try_start(Instant::now(), SUMMARY_INTERVAL) {
            let count = lost_events - self.logged_losses;
            warn!(event = "audit.events_lost", count, "dropped audit events that did not fit in the backlog");
            self.logged_losses = lost_events;
        }
    }
}

impl Drop for WriterTask {
    fn drop(&mut self) {
        self.log.set_draining(false);
    }
}

impl WriteJob {
    fn run(&mut self) -> io::Result<()> {
        let shared = Arc::clone(&self.log.0);
        let clock = &shared.world.clock;

        // Each step runs even if another fails. A full disk, for example, may have room once old segments are deleted.
        let mut imported = Ok(());
        if let Some(data_dir) = self.import_from.take() {
            imported = offline::import(&*shared.world.disk, &data_dir, &mut self.files, clock.now().0);
            self.import_from = imported.is_err().then_some(data_dir);
        }
        let written = self.write_unwritten().and_then(|()| {
            self.unwritten = shared.backlog.lock().take(clock.now().0);
            self.write_unwritten()
        });
        self.publish();
        let retained = self.files.apply_retention(clock.now().0);
        self.publish();
        written.and(imported).and(retained)
    }

    fn write_unwritten(&mut self) -> io::Result<()> {
        while !self.unwritten.is_empty() {
            let now_ms = self.log.0.world.clock.now().0;
            let count = self.files.append(&mut self.unwritten.iter().map(|queued| &queued.event), now_ms)?;
            self.unwritten.drain(..count);
            self.publish();
            self.log.0.room.notify_waiters();
            if !self.unwritten.is_empty() {
                // A large backlog must not fill the disk. `run` repeats this step, and reports an error that persists.
                drop(self.files.apply_retention(now_ms));
            }
        }
        Ok(())
    }

    /// Makes the events that have been written visible to readers.
    fn publish(&self) {
        self.log.0.last_sequence.store(self.files.last_sequence(), Ordering::Release);
    }
}
