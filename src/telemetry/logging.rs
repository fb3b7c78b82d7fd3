//! Where log events go: readable lines for people, one JSON object a line for programs.
//!
//! The log level can be changed while the node runs (`server/kafka/loggers.rs`): a restart would end the very state
//! that somebody wants to look into. An event below the level costs no more for that.

use std::io;
use std::sync::{PoisonError, RwLock};

use tracing::subscriber::Interest;
use tracing::{Metadata, Subscriber, callsite, dispatcher};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry;

/// How events are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    Text { colours: bool },
    Json,
}

/// The least important events that are still written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    /// The level of this process; none if `start_logging` has not made its log, as in the simulator.
    pub fn current() -> Option<Self> {
        dispatcher::get_default(|log| log.downcast_ref::<Threshold>().map(Threshold::level))
    }

    /// Makes this the level of the process, until it ends.
    pub fn make_current(self) {
        dispatcher::get_default(|log| {
            if let Some(Threshold(level)) = log.downcast_ref() {
                *level.write().unwrap_or_else(PoisonError::into_inner) = self;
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

/// Writes the events of this process to standard error, from now on. Only the first call of a process counts.
pub fn start_logging(format: LogFormat, level: LogLevel) {
    let lines = fmt::layer().with_writer(io::stderr).with_target(false);
    let layer = match format {
        LogFormat::Text { colours } => lines.with_ansi(colours).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_current_span(false).with_span_list(false).boxed(),
    };
    // A second node in one process, as tests have it, keeps the first one's log.
    drop(tracing::subscriber::set_global_default(registry().with(layer).with(Threshold(RwLock::new(level)))));
}

/// Decides which events are written. `tracing` remembers the answer for each place in the code.
struct Threshold(RwLock<LogLevel>);

impl Threshold {
    fn level(&self) -> LogLevel {
        *self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn passes(&self, event: &Metadata<'_>) -> bool {
        let most = match event.target() {
            ours if ours.starts_with("dohle") => LevelFilter::TRACE,
            // Here it logs what its calls also return, such as that Raft has stopped when a node does.
            raft if raft.starts_with("openraft::raft::") => LevelFilter::OFF,
            raft if raft.starts_with("openraft") => LevelFilter::ERROR,
            // What our libraries say below `warn` is for their developers.
            _ => LevelFilter::WARN,
        };
        *event.level() <= self.level().filter().min(most)
    }
}

impl<S: Subscriber> Layer<S> for Threshold {
    fn register_callsite(&self, event: &'static Metadata<'static>) -> Interest {
        if self.passes(event) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, event: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.passes(event)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level().filter())
    }
}
