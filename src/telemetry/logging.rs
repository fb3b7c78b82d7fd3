//! Sets up logging, as human-readable text or as one JSON object per line.
//!
//! The log level can be changed at runtime (`server/kafka/configs/loggers.rs`), because a restart would destroy the
//! state being investigated. This adds no cost to disabled events.

use std::io;

use clap::ValueEnum;
use tracing::subscriber::Interest;
use tracing::{Metadata, Subscriber, callsite, dispatcher};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::{fmt, registry};

use super::recent_log::RingSelector;
use crate::base::sync::RwLock;

/// The output format of log events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogFormat {
    Text { colours: bool },
    Json,
}

/// The lowest severity that is logged. A greater level logs more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub(crate) enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    /// Returns the name that the command line and the admin API use.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the current log level, or `None` if `start_logging` was not called, as in the simulator.
    pub fn current() -> Option<Self> {
        dispatcher::get_default(|log| log.downcast_ref::<Threshold>().map(Threshold::level))
    }

    /// Sets the log level of the process. The change is not persisted.
    pub fn set_current(self) {
        dispatcher::get_default(|log| {
            if let Some(Threshold(level)) = log.downcast_ref() {
                *level.write() = self;
            }
        });
        callsite::rebuild_interest_cache();
    }

    fn filter(self) -> LevelFilter {
        match self {
            Self::Error => LevelFilter::ERROR,
            Self::Warn => LevelFilter::WARN,
            Self::Info => LevelFilter::INFO,
            Self::Debug => LevelFilter::DEBUG,
            Self::Trace => LevelFilter::TRACE,
        }
    }
}

/// Starts logging to standard error and to the rings of recent lines. Only the first call in a process has an effect.
pub(crate) fn start_logging(format: LogFormat, level: LogLevel) {
    let lines = fmt::layer().with_writer(io::stderr).with_target(false);
    let layer = match format {
        LogFormat::Text { colours } => lines.with_ansi(colours).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_current_span(false).with_span_list(false).boxed(),
    };
    let recent = fmt::layer().with_writer(RingSelector).with_target(false);
    let recent = recent.json().flatten_event(true).with_current_span(false).with_span_list(false);

    // The rings come first, so that they have an event even if writing it to standard error blocks.
    let subscriber = registry().with(recent).with(layer).with(Threshold(RwLock::new(level)));

    // Tests run several nodes in one process, and later nodes reuse the first node's subscriber.
    drop(tracing::subscriber::set_global_default(subscriber));
}

/// A log level filter that can change at runtime. `tracing` caches filter results, so a change must reset that cache.
struct Threshold(RwLock<LogLevel>);

impl Threshold {
    fn level(&self) -> LogLevel {
        *self.0.read()
    }

    fn is_enabled(&self, event: &Metadata<'_>) -> bool {
        *event.level() <= self.level().filter().min(max_level(event.target()))
    }
}

/// Returns the most detailed level at which the module `target` may log.
fn max_level(target: &str) -> LevelFilter {
    match target {
        ours if ours.starts_with("dohle") => LevelFilter::TRACE,
        // `openraft::raft` logs errors that it also returns, such as Raft having stopped during shutdown.
        raft if raft.starts_with("openraft::raft::") => LevelFilter::OFF,
        // This module's only error is that a heartbeat response arrived after Raft had stopped. If a failure stopped
        // Raft, `raft_core` logs that failure.
        "openraft::core::heartbeat::worker" => LevelFilter::OFF,
        raft if raft.starts_with("openraft") => LevelFilter::ERROR,
        // Library events below `warn` are only useful to the developers of those libraries.
        _ => LevelFilter::WARN,
    }
}

impl<S: Subscriber> Layer<S> for Threshold {
    fn register_callsite(&self, event: &'static Metadata<'static>) -> Interest {
        if self.is_enabled(event) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, event: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.is_enabled(event)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level().filter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_heartbeat_response_is_not_logged_but_a_raft_failure_is() {
        assert_eq!(max_level("openraft::core::heartbeat::worker"), LevelFilter::OFF);
        assert_eq!(max_level("openraft::core::raft_core"), LevelFilter::ERROR);
    }
}
