//! Replaces floods of logins, denials and failures with summaries.
//!
//! In each interval, the first few different events of a principal and category are written at once. Repetitions and
//! further events are only counted, and the counts are written when the interval ends. Failed logins are grouped by
//! address instead, because an attacker invents their names.

use std::collections::BTreeMap;
use std::time::Duration;

use super::AuditEvent;

/// How long events are counted before their summaries are written.
pub(super) const SUMMARY_INTERVAL: Duration = Duration::from_secs(10);

/// The different events of one source that are written in full in one interval.
pub(super) const MAX_DISTINCT_EVENTS: usize = 20;

/// The addresses whose failed logins are counted separately. All further ones share one count.
const MAX_ADDRESSES: usize = 256;

/// The pairs of a principal and a category that are counted. The events of further ones are written in full.
const MAX_PRINCIPALS: usize = 2_048;

/// The value of a summary's field in which its events differ.
pub(crate) const VARIOUS: &str = "*";

/// The counts of the current interval.
#[derive(Default)]
pub(super) struct Floods {
    by_principal: BTreeMap<(String, String), Source>,
    by_address: BTreeMap<String, Source>,
}

/// The events of one principal and category, or the failed logins of one address.
#[derive(Default)]
struct Source {
    /// The events that were written in full. Each one's `count` is the number of its repetitions.
    written: Vec<AuditEvent>,
    /// One summary for each port, action and result. Clients cannot invent any of these, so the list stays short.
    others: Vec<AuditEvent>,
}

impl Floods {
    /// Returns whether `event` must be written now. Otherwise it has been counted for a summary.
    pub fn admit(&mut self, event: &AuditEvent) -> bool {
        if !event.may_be_summarised() {
            return true;
        }
        if event.is_failed_login() {
            let has_room = self.by_address.len() < MAX_ADDRESSES || self.by_address.contains_key(&event.address);
            let address = if has_room { event.address.as_str() } else { VARIOUS };
            return self.by_address.entry(address.to_owned()).or_default().admit(event);
        }
        let key = (event.principal.clone(), event.category.clone());
        if self.by_principal.len() >= MAX_PRINCIPALS && !self.by_principal.contains_key(&key) {
            return true;
        }
        self.by_principal.entry(key).or_default().admit(event)
    }

    pub fn is_empty(&self) -> bool {
        self.by_principal.is_empty() && self.by_address.is_empty()
    }

    /// Returns the summaries of the interval. Each has the time span of the events that it counts.
    pub fn into_summaries(self) -> impl Iterator<Item = AuditEvent> {
        let sources = self.by_principal.into_values().chain(self.by_address.into_values());
        let summaries = sources.flat_map(|source| source.written.into_iter().chain(source.others));
        summaries.filter(|summary| summary.count > 0)
    }
}

impl Source {
    fn admit(&mut self, event: &AuditEvent) -> bool {
        let is_same_kind =
            |it: &AuditEvent| (&it.port, &it.action, &it.result) == (&event.port, &event.action, &event.result);
        let is_repetition = |it: &AuditEvent| is_same_kind(it) && variable_fields(it) == variable_fields(event);
        if let Some(summary) = self.written.iter_mut().find(|it| is_repetition(it)) {
            add_to_summary(summary, event);
            return false;
        }
        if self.written.len() < MAX_DISTINCT_EVENTS {
            self.written.push(AuditEvent { count: 0, ..event.clone() });
            return true;
        }
        match self.others.iter_mut().find(|it| is_same_kind(it)) {
            Some(summary) => add_to_summary(summary, event),
            None => self.others.push(event.clone()),
        }
        false
    }
}

fn variable_fields(event: &AuditEvent) -> [&String; 4] {
    [&event.principal, &event.address, &event.resource, &event.detail]
}

fn add_to_summary(summary: &mut AuditEvent, event: &AuditEvent) {
    if summary.count == 0 {
        // So far the summary has the time of the event that was written in full, which it does not count.
        summary.time_ms = event.time_ms;
    } else {
        // Events can arrive out of order, because several threads record them and the clock can be set back.
        summary.first_time_ms = Some(summary.earliest_time_ms().min(event.time_ms));
        summary.time_ms = summary.time_ms.max(event.time_ms);
    }
    summary.count += event.count;

    let fields = [&mut summary.principal, &mut summary.address, &mut summary.resource, &mut summary.detail];
    for (field, value) in fields.into_iter().zip(variable_fields(event)) {
        if field.as_str() != value.as_str() {
            VARIOUS.clone_into(field);
        }
    }
}
