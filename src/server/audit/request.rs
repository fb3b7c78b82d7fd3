//! Turns the parts of one request into events.
//!
//! Consecutive parts with the same resource and result share an event until its detail is full. A request for thousands
//! of partitions therefore makes few events, and a long part cannot push another one out of a detail.

use super::event::{MAX_TEXT_BYTES, sanitize};
use super::{Actor, AuditLog, Category, Outcome};
use crate::base::sync::Mutex;

const SEPARATOR: &str = ", ";

/// The most parts of a list that are recorded if the request had no effect on their resource.
const MAX_REJECTED_PARTS: usize = 64;

/// Records the events of one request. The last one is recorded when this value is dropped.
pub(crate) struct RequestEvents {
    log: AuditLog,
    actor: Actor,
    category: Category,
    action: String,
    open: Mutex<Option<OpenEvent>>,
}

/// The result of one part of a request.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PartResult {
    pub outcome: Outcome,
    /// The name of the error code. It is empty if there is none.
    pub error: String,
}

/// An event that can take further parts.
struct OpenEvent {
    resource: String,
    result: PartResult,
    detail: String,
}

impl RequestEvents {
    pub fn new(log: &AuditLog, actor: Actor, category: Category, action: &str) -> Self {
        Self { log: log.clone(), actor, category, action: action.to_owned(), open: Mutex::new(None) }
    }

    /// Changes the category, for a request whose kind is known only after its handler has run.
    pub fn set_category(&mut self, category: Category) {
        self.category = category;
    }

    pub fn add(&self, resource: &str, detail: &str, result: &PartResult) {
        let detail = sanitize(detail, MAX_TEXT_BYTES);
        let mut open = self.open.lock();
        let has_room = |event: &OpenEvent| {
            event.detail.len() + detail.len() + result.error.len() + 2 * SEPARATOR.len() <= MAX_TEXT_BYTES
        };
        if let Some(event) = open.as_mut()
            && event.resource == resource
            && event.result == *result
            && has_room(event)
        {
            append(&mut event.detail, SEPARATOR, &detail);
            return;
        }
        let full = open.replace(OpenEvent { resource: resource.to_owned(), result: result.clone(), detail });
        self.record(full);
    }

    /// Adds several parts of one resource, such as its settings. The resource is recorded even if there are none.
    pub fn add_list(&self, resource: &str, details: impl Iterator<Item = String>, result: &PartResult) {
        let had_no_effect = matches!(result.outcome, Outcome::Denied | Outcome::Failed);
        let limit = if had_no_effect { MAX_REJECTED_PARTS } else { usize::MAX };
        let mut details = details.take(limit);
        self.add(resource, &details.next().unwrap_or_default(), result);
        for detail in details {
            self.add(resource, &detail, result);
        }
    }

    fn record(&self, event: Option<OpenEvent>) {
        let Some(OpenEvent { resource, result, mut detail }) = event else { return };
        append(&mut detail, ": ", &result.error);
        self.log.record(self.actor.event(self.category, &self.action, &resource, result.outcome, &detail));
    }
}

impl Drop for RequestEvents {
    fn drop(&mut self) {
        let last = self.open.lock().take();
        self.record(last);
    }
}

fn append(text: &mut String, separator: &str, addition: &str) {
    if !text.is_empty() && !addition.is_empty() {
        text.push_str(separator);
    }
    text.push_str(addition);
}
