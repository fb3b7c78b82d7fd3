//! Counts a broker's requests to the store, and remembers what has gone wrong, for metrics and diagnoses.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{error, warn};

use super::error::RemoteError;
use crate::base::cooldown::Cooldown;
use crate::base::sync::Mutex;

/// The most damaged objects that are remembered and logged. A store that has lost everything has many more.
const MAX_DAMAGED_OBJECTS: usize = 100;

/// How long damage is remembered after the last read that found it. Retention may have dropped the object since.
const DAMAGE_MEMORY: Duration = Duration::from_secs(3600);

/// The pause between two warnings about failed requests, because an outage fails all of them.
const FAILURE_WARNING_PAUSE: Duration = Duration::from_secs(10);

/// A kind of request to the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Operation {
    Put,
    Get,
    List,
    Delete,
}

impl Operation {
    pub const ALL: [Self; 4] = [Self::Put, Self::Get, Self::List, Self::Delete];

    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::List => "list",
            Self::Delete => "delete",
        }
    }
}

/// The live counters of one broker.
#[derive(Default)]
pub struct RemoteStats(Mutex<State>);

#[derive(Default)]
struct State {
    operations: [OperationCounts; Operation::ALL.len()],
    bytes_read: u64,
    bytes_written: u64,
    last_error: Option<(String, Instant)>,
    failure_warning: Cooldown<Instant>,
    damaged_reads: u64,
    damaged: BTreeMap<String, Damage>,
}

struct Damage {
    error: RemoteError,
    /// The place in the object at which the read failed. The blocks at other places may be intact.
    position: u64,
    found_at: Instant,
}

/// The values of [`RemoteStats`] at one moment.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RemoteCounts {
    /// The counts of every operation, in the order of [`Operation::ALL`].
    pub operations: Vec<(Operation, OperationCounts)>,
    pub bytes_read: u64,
    pub bytes_written: u64,
    pub last_error: Option<LastError>,
    /// How many reads have found an object corrupt or missing.
    pub damaged_reads: u64,
    /// The objects that were recently found corrupt or missing, and have not been read successfully since.
    pub damaged: Vec<DamagedObject>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct OperationCounts {
    pub requests: u64,
    /// The requests that failed. A request for an object that does not exist is not among them.
    pub errors: u64,
}

/// The most recent request that failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastError {
    pub message: String,
    pub age: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DamagedObject {
    pub key: String,
    pub error: RemoteError,
}

impl RemoteStats {
    pub fn snapshot(&self) -> RemoteCounts {
        let mut state = self.0.lock();
        state.forget_old_damage();
        let last_error = state.last_error.clone().map(|(message, at)| LastError { message, age: at.elapsed() });
        let damaged =
            state.damaged.iter().map(|(key, damage)| DamagedObject { key: key.clone(), error: damage.error.clone() });
        RemoteCounts {
            operations: Operation::ALL.into_iter().zip(state.operations).collect(),
            bytes_read: state.bytes_read,
            bytes_written: state.bytes_written,
            last_error,
            damaged_reads: state.damaged_reads,
            damaged: damaged.collect(),
        }
    }

    pub(super) fn count_request(&self, operation: Operation) {
        self.0.lock().operations[operation as usize].requests += 1;
    }

    pub(super) fn count_read(&self, bytes: usize) {
        self.0.lock().bytes_read += bytes as u64;
    }

    pub(super) fn count_written(&self, bytes: usize) {
        self.0.lock().bytes_written += bytes as u64;
    }

    pub(super) fn report_failure(&self, operation: Operation, message: &str) {
        let now = Instant::now();
        let is_warning_due = {
            let mut state = self.0.lock();
            state.operations[operation as usize].errors += 1;
            state.last_error = Some((message.to_owned(), now));
            state.failure_warning.try_start(now, FAILURE_WARNING_PAUSE)
        };
        if is_warning_due {
            warn!(event = "remote.request_failed", error = message, "a request to the remote store failed");
        }
    }

    pub(super) fn is_damaged(&self, key: &str) -> bool {
        self.0.lock().damaged.contains_key(key)
    }

    /// Records the result of reading and verifying an object, or the block at `position` in it.
    pub(super) fn report_read(&self, key: &str, position: u64, error: Option<&RemoteError>) {
        match error {
            None => {
                let mut state = self.0.lock();
                if state.damaged.get(key).is_some_and(|damage| damage.position == position) {
                    state.damaged.remove(key);
                }
            }
            Some(RemoteError::Unavailable(_)) => {}
            Some(error) => self.report_damage(key, position, error),
        }
    }

    /// Readers retry for as long as an object is damaged, so only the first report is logged.
    fn report_damage(&self, key: &str, position: u64, error: &RemoteError) {
        let is_new = {
            let mut state = self.0.lock();
            state.damaged_reads += 1;
            state.forget_old_damage();
            if state.damaged.len() >= MAX_DAMAGED_OBJECTS && !state.damaged.contains_key(key) {
                return;
            }
            let damage = Damage { error: error.clone(), position, found_at: Instant::now() };
            state.damaged.insert(key.to_owned(), damage).is_none()
        };
        if is_new {
            error!(event = "remote.object_damaged", key, %error, "found a damaged object in the remote store");
        }
    }
}

impl State {
    fn forget_old_damage(&mut self) {
        self.damaged.retain(|_, damage| damage.found_at.elapsed() < DAMAGE_MEMORY);
    }
}
