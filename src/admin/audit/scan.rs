//! Reads one page of matching events from this node's audit log, for its own admin port or for another node's.
//!
//! Requests from other nodes arrive on Raft's thread, so a thread of its own searches and encodes each page.
//! Raft's thread still sends the bytes, so the rate of pages is limited.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use crate::admin::handle::NodeHandle;
use crate::base::World;
use crate::grpc::admin::{self as proto, AuditFilter};
use crate::grpc::controller::audit_store_server::AuditStore;
use crate::grpc::controller::{EncodedAuditPage, ScanAuditReply, ScanAuditRequest};
use crate::security::Principal;
use crate::server::audit::{AuditEvent, AuditLog, VARIOUS};
use crate::server::lazy_reactor::LazyReactor;

/// The size of one read from the log. A page ends once its events have this size, so it can have up to twice as much.
/// The limit is low because Raft's thread sends the page.
const MAX_READ_BYTES: usize = 64 * 1024;
const MIN_READ_BYTES: usize = 4 * 1024;

/// How long a node searches for matching events before it returns a page, which may be empty.
const MAX_SCAN_TIME: Duration = Duration::from_millis(250);

/// The time between the starts of two searches for other nodes, however many clients read the log.
const PAGE_INTERVAL: Duration = Duration::from_millis(10);

/// Searches this node's audit log. Clones share one thread.
#[derive(Clone)]
pub(in crate::admin) struct AuditScanner {
    node: NodeHandle,
    thread: Arc<LazyReactor>,
    /// Each request of another node holds this for `PAGE_INTERVAL`.
    turn: Arc<Mutex<()>>,
}

impl AuditScanner {
    pub fn new(world: &World, node: NodeHandle) -> Self {
        Self { node, thread: Arc::new(LazyReactor::background(world, "audit-scan")), turn: Arc::default() }
    }

    pub(super) async fn scan_local(&self, request: ScanAuditRequest) -> Result<ScanAuditReply, Status> {
        let log = self.node.security()?.audit.clone();
        self.thread.call(move || read_page(log, request)).await
    }
}

impl AuditStore for AuditScanner {
    async fn scan(&self, request: Request<ScanAuditRequest>) -> Result<Response<EncodedAuditPage>, Status> {
        let request = request.into_inner();
        let services = &self.node.state()?.services;
        services.cluster.check_peer(&request.cluster_id)?;
        if request.node_id != services.node.0 {
            return Err(Status::failed_precondition(format!("its address belongs to node {}", services.node)));
        }
        let turn = self.turn.lock().await;
        sleep(PAGE_INTERVAL).await;
        drop(turn);

        let log = self.node.security()?.audit.clone();
        let encode = move || async move { read_page(log, request).await.map(|page| page.encode_to_vec()) };
        let page = self.thread.call(encode).await?;
        Ok(Response::new(EncodedAuditPage { page: page.into() }))
    }
}

async fn read_page(log: AuditLog, request: ScanAuditRequest) -> Result<ScanAuditReply, Status> {
    let filter = request.filter.unwrap_or_default();
    let since_ms = filter.since_ms.unwrap_or(i64::MIN);
    let max_bytes = (request.max_bytes as usize).clamp(MIN_READ_BYTES, MAX_READ_BYTES);
    let deadline = Instant::now() + MAX_SCAN_TIME;
    let mut reply =
        ScanAuditReply { next_sequence: request.after_sequence, latest_time_ms: i64::MIN, ..Default::default() };
    loop {
        let page = log.read(reply.next_sequence, since_ms, max_bytes).await;
        let page = page.map_err(|error| Status::unavailable(format!("failed to read the audit log: {error}")))?;

        // A node that lost its files numbers its events from the start again. The old cursor would hide them. The
        // last sequence number is 0 until the node has opened its files.
        if !reply.was_reset && (1..request.after_sequence).contains(&log.status().last_sequence) {
            reply.was_reset = true;
            reply.next_sequence = 0;
            continue;
        }

        // The search does not stop at `until_ms`, because the node's clock may have been set back afterwards, and
        // because a summary is written after the events that it counts.
        for event in page.events {
            reply.latest_time_ms = reply.latest_time_ms.max(event.time_ms);
            if event.category == "audit" {
                reply.records_losses |= event.action == "LoseEvents";
                reply.records_removals |= event.action == "RemoveEvents";
            }
            if is_match(&filter, &event) {
                reply.events.push(to_message(event));
            }
        }
        reply.next_sequence = page.next_sequence;
        reply.is_at_end = page.is_at_end;
        if reply.is_at_end || reply.encoded_len() >= max_bytes || Instant::now() >= deadline {
            break;
        }
    }
    let status = log.status();
    Ok(ScanAuditReply { write_error: status.error, lost_events: status.lost_events, ..reply })
}

/// Returns whether `filter` selects `event`.
///
/// A field in which a summary's events differ matches any filter, because one of those events may have matched. A user
/// could otherwise hide an event from a search by causing a flood first. Summaries never mix categories, actions or
/// results. For the same reason, a summary matches a period that overlaps any part of its time span.
fn is_match(filter: &AuditFilter, event: &AuditEvent) -> bool {
    let equals = |wanted: &str, value: &str| wanted.is_empty() || wanted.eq_ignore_ascii_case(value);
    let is_user = Principal::name_of(&event.principal) == Some(filter.principal.as_str());
    let principal_matches = filter.principal.is_empty() || filter.principal == event.principal || is_user;
    filter.since_ms.is_none_or(|since| event.time_ms >= since)
        && filter.until_ms.is_none_or(|until| event.earliest_time_ms() <= until)
        && (event.principal == VARIOUS || principal_matches)
        && (event.address == VARIOUS || equals(&filter.address, &event.address))
        && equals(&filter.category, &event.category)
        && equals(&filter.result, &event.result)
        && (filter.action.is_empty() || event.action.to_lowercase().contains(&filter.action.to_lowercase()))
        && (event.resource == VARIOUS || event.resource.contains(&filter.resource))
}

fn to_message(event: AuditEvent) -> proto::AuditEvent {
    proto::AuditEvent {
        sequence: event.sequence,
        time_ms: event.time_ms,
        node: event.node,
        principal: event.principal,
        address: event.address,
        port: event.port,
        category: event.category,
        action: event.action,
        resource: event.resource,
        result: event.result,
        detail: event.detail,
        count: event.count,
        first_time_ms: event.first_time_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_of_a_filter_must_match() {
        let event = AuditEvent {
            time_ms: 100,
            principal: "User:alice".into(),
            address: "10.0.0.7".into(),
            category: "change".into(),
            action: "DeleteTopics".into(),
            resource: "TOPIC:orders".into(),
            result: "ok".into(),
            ..Default::default()
        };
        let accepts = |change: fn(&mut AuditFilter)| {
            let mut filter = AuditFilter::default();
            change(&mut filter);
            is_match(&filter, &event)
        };
        assert!(accepts(|_| ()));
        assert!(accepts(|it| it.principal = "alice".into()) && accepts(|it| it.principal = "User:alice".into()));
        assert!(!accepts(|it| it.principal = "ali".into()) && !accepts(|it| it.principal = "Alice".into()));
        assert!(accepts(|it| it.address = "10.0.0.7".into()) && !accepts(|it| it.address = "10.0.0".into()));
        assert!(accepts(|it| it.action = "delete".into()) && !accepts(|it| it.action = "create".into()));
        assert!(accepts(|it| it.resource = "orders".into()) && !accepts(|it| it.resource = "payroll".into()));
        assert!(accepts(|it| it.category = "change".into()) && !accepts(|it| it.category = "login".into()));
        assert!(accepts(|it| it.result = "ok".into()) && !accepts(|it| it.result = "denied".into()));
        assert!(accepts(|it| it.since_ms = Some(100)) && !accepts(|it| it.since_ms = Some(101)));
        assert!(accepts(|it| it.until_ms = Some(100)) && !accepts(|it| it.until_ms = Some(99)));
    }

    #[test]
    fn a_summary_matches_any_period_that_overlaps_its_time_span() {
        let summary = AuditEvent { first_time_ms: Some(100), time_ms: 200, count: 5, ..Default::default() };
        let accepts = |since_ms: i64, until_ms: i64| {
            let filter = AuditFilter { since_ms: Some(since_ms), until_ms: Some(until_ms), ..Default::default() };
            is_match(&filter, &summary)
        };
        assert!(accepts(0, 100));
        assert!(accepts(140, 160));
        assert!(accepts(200, 300));
        assert!(accepts(0, 300));
        assert!(!accepts(0, 99));
        assert!(!accepts(201, 300));
    }

    #[test]
    fn a_field_in_which_a_summary_differs_matches_any_filter() {
        let filter = AuditFilter {
            principal: "eve".into(),
            address: "10.0.0.7".into(),
            resource: "alice-secret".into(),
            ..Default::default()
        };
        let accepts = |principal: &str, address: &str, resource: &str| {
            let summary = AuditEvent {
                principal: principal.into(),
                address: address.into(),
                resource: resource.into(),
                ..Default::default()
            };
            is_match(&filter, &summary)
        };
        assert!(accepts("*", "10.0.0.7", "TOPIC:alice-secret"));
        assert!(accepts("User:eve", "*", "TOPIC:alice-secret"));
        assert!(accepts("User:eve", "10.0.0.7", "*"));

        // The summary's other fields must still match.
        assert!(!accepts("User:bob", "*", "*"));
        assert!(!accepts("*", "10.0.0.8", "*"));
        assert!(!accepts("*", "*", "TOPIC:orders"));

        // A client can name a resource `*`, but that does not make its event a summary.
        assert!(!accepts("User:eve", "10.0.0.7", "TOPIC:*"));
    }
}
