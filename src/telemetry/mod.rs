//! A node's logs, metrics and readiness.
//!
//! Every log event at `info` or above has an `event = "noun.verb"` id for alerts and tests, which stays stable when the
//! message changes. Metrics are counted by each component and collected in `admin/metrics.rs`.

mod exposition;
mod health;
mod latencies;
mod logging;
mod recent_log;

pub use exposition::Exposition;
pub use health::{Condition, Health};
pub(crate) use latencies::Latencies;
pub(crate) use logging::{LogFormat, LogLevel, start_logging};
pub(crate) use recent_log::{RECENT_DEBUG_LOG, RECENT_LOG};
