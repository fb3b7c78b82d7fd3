//! Copies the broker's log messages into the simulation's event trace.
//!
//! This helps to debug a failed run, and makes the logs part of the determinism check. Error logs and panics are also
//! collected separately, because they would need an operator's attention.

use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

use super::trace::Trace;

/// Installs a global log subscriber and a panic hook that record into `trace`.
pub fn capture(trace: &Trace) -> CapturedErrors {
    let errors = CapturedErrors::default();
    let (captured, checks) = (errors.clone(), trace.with_source("CHECK"));
    std::panic::set_hook(Box::new(move |panic| {
        checks.untimed_event("panic");
        // Print now, because a second panic during unwinding would abort the process before anything is reported.
        let message = panic.to_string().replace('\n', " ");
        eprintln!("{message}");
        captured.push("?", message);
    }));
    let layer = TraceLayer { trace: trace.clone(), errors: errors.clone() };
    let filter = tracing_subscriber::filter::FilterFn::new(is_relevant);
    let subscriber = tracing_subscriber::registry().with(layer.with_filter(filter));
    tracing::subscriber::set_global_default(subscriber).expect("only one simulation may run per process");
    errors
}

/// Returns true for the broker's log events, and for the turmoil span that names the running host.
fn is_relevant(metadata: &Metadata<'_>) -> bool {
    if metadata.is_span() { metadata.name() == "node" } else { metadata.target().starts_with("dohle") }
}

/// The error logs and panics captured so far, as (host, message) pairs.
#[derive(Clone, Default)]
pub struct CapturedErrors(Arc<Mutex<Vec<(String, String)>>>);

impl CapturedErrors {
    fn push(&self, source: &str, message: String) {
        // A panic hook must not panic itself.
        if let Ok(mut captured) = self.0.lock() {
            captured.push((source.to_owned(), message));
        }
    }

    /// Returns the errors captured since the last call.
    pub fn take(&self) -> Vec<(String, String)> {
        std::mem::take(&mut self.0.lock().expect("lock poisoned"))
    }
}

struct TraceLayer {
    trace: Trace,
    errors: CapturedErrors,
}

/// The name of the simulated host that a span belongs to.
struct HostName(String);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for TraceLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut name = LogLine::default();
        attributes.record(&mut name);
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(HostName(name.value));
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut line = LogLine::default();
        event.record(&mut line);
        let host =
            context.lookup_current().and_then(|span| span.extensions().get::<HostName>().map(|host| host.0.clone()));
        let text = format!("{} {}{}", event.metadata().level(), line.value, line.rest);
        if *event.metadata().level() == Level::ERROR {
            self.errors.push(host.as_deref().unwrap_or_default(), text.clone());
        }
        match host {
            Some(host) => self.trace.with_source(&host).event(text),
            None => self.trace.untimed_event(text),
        }
    }
}

/// The fields of a `tracing` event or span, formatted as text. `value` holds the message or name, and `rest` holds all
/// other fields.
#[derive(Default)]
struct LogLine {
    value: String,
    rest: String,
}

impl Visit for LogLine {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let written = match field.name() {
            "message" | "name" => write!(self.value, "{value:?}"),
            other => write!(self.rest, " {other}={value:?}"),
        };
        written.expect("writing to a String cannot fail");
    }
}
