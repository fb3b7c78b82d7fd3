//! The audit events that wait in memory to be written, and the counts of those that did not fit.
//!
//! While the log is being written, the events of changes and reads are never dropped. Their memory is bounded by
//! admitting no further request of a principal that has too many. All other events share a fixed total.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use super::AuditEvent;
use super::floods::Floods;
use crate::base::ledger::{Charge, Owner, SharedLedger};

/// The memory for events that have not been written, which is enough for about 100,000 ordinary ones.
pub(super) const MAX_BACKLOG_BYTES: u64 = 32 << 20;

/// A principal's next request waits while its admitted requests and their unwritten events have this much memory.
const MAX_ADMITTED_BYTES: u64 = 8 << 20;

/// The memory of events that is expected for each byte of a running request, since a short name makes a whole event.
const EVENT_BYTES_PER_REQUEST_BYTE: u64 = 32;

/// The principals whose losses are counted separately. The losses of further ones share one count.
const MAX_PRINCIPALS_WITH_LOSSES: usize = 4_096;

/// An event that holds its share of the backlog until it has been written.
pub(super) struct QueuedEvent {
    pub event: AuditEvent,
    _charge: Charge,
}

pub(super) struct Backlog {
    max_bytes: u64,
    floods: Floods,
    queue: VecDeque<QueuedEvent>,
    ledger: SharedLedger,
    /// The events that may not be dropped. They are kept out of `ledger`, so that they take no room from others.
    guaranteed: SharedLedger,
    /// The events that running requests are expected to record.
    expected: SharedLedger,
    /// Whether the writer is running and is not failing.
    pub is_draining: bool,
    /// The losses that no event reports yet.
    unreported: BTreeMap<Owner, u64>,
    lost_events: u64,
}

impl Backlog {
    pub fn new(max_bytes: u64) -> Self {
        Self {
            max_bytes,
            floods: Floods::default(),
            queue: VecDeque::new(),
            ledger: SharedLedger::new("audit_backlog_bytes"),
            guaranteed: SharedLedger::new("guaranteed_audit_bytes"),
            expected: SharedLedger::new("expected_audit_bytes"),
            is_draining: false,
            unreported: BTreeMap::new(),
            lost_events: 0,
        }
    }

    /// Returns `None` if a request of `owner` must wait. Otherwise the charge must be held until it has been recorded.
    pub fn try_admit(&self, owner: &Owner, request_bytes: u64) -> Option<Charge> {
        let admitted = self.guaranteed.used_by(owner) + self.expected.used_by(owner);
        let must_wait = self.is_draining && admitted >= MAX_ADMITTED_BYTES;
        let expected = request_bytes.min(MAX_ADMITTED_BYTES) * EVENT_BYTES_PER_REQUEST_BYTE;
        (!must_wait).then(|| self.expected.charge(owner, expected))
    }

    pub fn record(&mut self, event: AuditEvent) {
        if self.floods.admit(&event) {
            self.push(event);
        }
    }

    fn push(&mut self, event: AuditEvent) {
        let owner = event.owner();
        let charge = if self.is_draining && !event.may_be_summarised() {
            Some(self.guaranteed.charge(&owner, event.memory()))
        } else {
            self.ledger.try_charge(&owner, event.memory(), self.max_bytes).ok()
        };
        if let Some(charge) = charge {
            self.queue.push_back(QueuedEvent { event, _charge: charge });
            return;
        }
        let has_room = self.unreported.len() < MAX_PRINCIPALS_WITH_LOSSES || self.unreported.contains_key(&owner);
        *self.unreported.entry(if has_room { owner } else { Owner::CLUSTER }).or_default() += event.count;
        self.lost_events += event.count;
    }

    /// Returns whether events have been counted since the last summaries.
    pub fn is_counting(&self) -> bool {
        !self.floods.is_empty()
    }

    /// Ends the interval in which floods are counted, and queues its summaries.
    pub fn summarise(&mut self) {
        for summary in mem::take(&mut self.floods).into_summaries() {
            self.push(summary);
        }
    }

    /// Removes the queued events, and adds one event for each principal that has lost some. Those additions may exceed
    /// the limit, so the caller must write them before it calls this again.
    pub fn take(&mut self, now_ms: i64) -> VecDeque<QueuedEvent> {
        let mut events = mem::take(&mut self.queue);
        for (owner, count) in mem::take(&mut self.unreported) {
            let detail = "events were dropped, because they could not be written in time";
            let event = AuditEvent { time_ms: now_ms, ..AuditEvent::gap("LoseEvents", &owner, count, detail) };
            let charge = self.ledger.charge(&Owner::CLUSTER, event.memory());
            events.push_back(QueuedEvent { event, _charge: charge });
        }
        events
    }

    pub fn lost_events(&self) -> u64 {
        self.lost_events
    }

    pub fn bytes(&self) -> u64 {
        self.ledger.used() + self.guaranteed.used()
    }
}
