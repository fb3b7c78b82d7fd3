//! Merges one page of audit events from each node into a reply.
//!
//! Each node's events stay in the order of their sequence numbers, even if its clock was set back. A single cursor for
//! each node therefore separates the events that the caller has received from the others.

use std::collections::VecDeque;

use crate::base::error::HintedError;
use crate::grpc::admin::{AuditEvent, AuditSource, ListAuditReply};
use crate::grpc::controller::ScanAuditReply;

/// The result of reading a node's audit log after a cursor.
pub(super) struct NodePage {
    pub node_id: i32,
    pub after_sequence: u64,
    pub page: Result<ScanAuditReply, HintedError>,
}

pub(super) fn merge_pages(pages: Vec<NodePage>) -> ListAuditReply {
    // A node with more to read may have events that precede the later ones of other nodes. Those must wait for the next
    // call. The node that sets this horizon has its whole page returned, so every call makes progress.
    let unfinished = pages.iter().filter_map(|it| it.page.as_ref().ok()).filter(|page| !page.is_at_end);
    let horizon_ms = unfinished.map(|page| page.latest_time_ms).min();

    let mut sources = Vec::new();
    let mut queues = Vec::new();
    for NodePage { node_id, after_sequence, page } in pages {
        let source = AuditSource { node_id, sequence: after_sequence, ..Default::default() };
        match page {
            Ok(page) => {
                let mut events = page.events;
                let is_too_late = |event: &AuditEvent| horizon_ms.is_some_and(|horizon| event.time_ms > horizon);
                let first_held = events.iter().position(is_too_late).unwrap_or(events.len());
                let sequence =
                    events.get(first_held).map_or(page.next_sequence, |held| held.sequence.saturating_sub(1));
                events.truncate(first_held);
                queues.push(VecDeque::from(events));
                sources.push(AuditSource {
                    sequence,
                    write_error: page.write_error,
                    lost_events: page.lost_events,
                    was_reset: page.was_reset,
                    records_losses: page.records_losses,
                    records_removals: page.records_removals,
                    ..source
                });
            }
            Err(error) => sources.push(AuditSource { read_error: Some(error.to_string()), ..source }),
        }
    }

    let mut events = Vec::new();
    while let Some(event) = pop_earliest(&mut queues) {
        events.push(event);
    }
    ListAuditReply { events, sources, has_more: horizon_ms.is_some() }
}

fn pop_earliest(queues: &mut [VecDeque<AuditEvent>]) -> Option<AuditEvent> {
    let candidates = queues.iter_mut().filter(|queue| !queue.is_empty());
    candidates.min_by_key(|queue| queue[0].time_ms)?.pop_front()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the next `size` events of a node whose events have these times, and sequence numbers from 1.
    fn read(node_id: i32, times: &[i64], after_sequence: u64, size: usize) -> NodePage {
        let all = (1..).zip(times);
        let all = all.map(|(sequence, &time_ms)| AuditEvent { sequence, time_ms, node: node_id, ..Default::default() });
        let events: Vec<_> = all.skip(after_sequence as usize).take(size).collect();
        let next_sequence = after_sequence + events.len() as u64;
        let page = ScanAuditReply {
            next_sequence,
            is_at_end: next_sequence == times.len() as u64,
            latest_time_ms: events.iter().map(|event| event.time_ms).max().unwrap_or(i64::MIN),
            events,
            ..Default::default()
        };
        NodePage { node_id, after_sequence, page: Ok(page) }
    }

    fn list_times(logs: &[&[i64]], size: usize) -> Vec<i64> {
        let mut cursors = vec![0; logs.len()];
        let mut times = Vec::new();
        loop {
            let pages = (0..logs.len()).map(|node| read(node as i32, logs[node], cursors[node], size));
            let reply = merge_pages(pages.collect());
            times.extend(reply.events.iter().map(|event| event.time_ms));
            cursors = reply.sources.iter().map(|source| source.sequence).collect();
            if !reply.has_more {
                return times;
            }
        }
    }

    #[test]
    fn pages_of_any_size_give_each_event_once_in_order() {
        for size in 1..7 {
            let times = list_times(&[&[1, 2, 3, 3, 9], &[], &[3, 7, 8, 20], &[0, 30]], size);
            assert_eq!(times, [0, 1, 2, 3, 3, 3, 7, 8, 9, 20, 30], "with pages of {size}");
        }
    }

    #[test]
    fn a_clock_that_was_set_back_loses_no_event() {
        for size in 1..5 {
            let mut times = list_times(&[&[5, 50, 6, 7], &[10, 1, 11, 2]], size);
            times.sort_unstable();
            assert_eq!(times, [1, 2, 5, 6, 7, 10, 11, 50], "with pages of {size}");
        }
    }

    #[test]
    fn an_unreadable_node_keeps_its_cursor_and_holds_back_nothing() {
        let failed = NodePage { node_id: 2, after_sequence: 7, page: Err(HintedError::new("frozen")) };
        let reply = merge_pages(vec![read(1, &[1, 2], 0, 5), failed]);
        assert_eq!((reply.events.len(), reply.has_more), (2, false));
        assert_eq!((reply.sources[1].sequence, reply.sources[1].read_error.as_deref()), (7, Some("frozen")));
    }
}
