//! The event trace of a run, with the time and source of each event. Two runs of a seed must write identical traces.

use std::fmt::Display;
use std::sync::{Arc, Mutex};

/// A handle for recording events. Clones share one trace, but each has its own source name.
#[derive(Clone, Default)]
pub struct Trace {
    lines: Arc<Mutex<Vec<String>>>,
    source: String,
}

impl Trace {
    /// Returns a handle to the same trace that attributes its events to `source`.
    pub fn with_source(&self, source: &str) -> Self {
        Self { lines: Arc::clone(&self.lines), source: source.to_owned() }
    }

    pub fn event(&self, message: impl Display) {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        self.event_at(now.as_micros(), message);
    }

    /// Records an event with an explicit time, for callers outside the simulated hosts.
    pub fn event_at(&self, micros: u128, message: impl Display) {
        let line = format!("{micros:>9} {:<7} {message}", self.source);
        self.lines.lock().expect("lock poisoned").push(line);
    }

    /// Records an event without a timestamp. The simulated clock is unavailable while no host is running, for example
    /// when the tasks of a killed process are dropped.
    pub fn untimed_event(&self, message: impl Display) {
        let line = format!("{:>9} {:<7} {message}", "-", self.source);
        self.lines.lock().expect("lock poisoned").push(line);
    }

    /// Returns the whole trace as text.
    pub fn text(&self) -> String {
        let mut text = self.lines.lock().expect("lock poisoned").join("\n");
        text.push('\n');
        text
    }
}
