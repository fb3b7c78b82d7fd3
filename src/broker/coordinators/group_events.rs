//! Logs and counts the events of a broker's group coordinators, and keeps the latest events of each group.
//!
//! Clients decide how many groups exist and how often they rebalance, so both the log rate and the memory are bounded.
//! The counters are always exact. The history stays on this broker when a group's coordinator moves.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tracing::info;

use crate::base::clock::WallMillis;
use crate::base::time::Millis;
use crate::coordinator::group::events::MAX_GROUP_EVENT_TEXT_BYTES;
use crate::coordinator::group::{GroupEvent, GroupEventKind};
use crate::kafka_wire::Text;

/// The number of recent events that a broker keeps of each group. This covers a few rebalances and fits on a screen.
const MAX_EVENTS_PER_GROUP: usize = 20;

/// Maximum memory for the recent events of all groups on a broker. Clients can create any number of groups.
const MAX_GROUP_HISTORY_BYTES: usize = 16 * 1024 * 1024;

/// A broker logs at most this many group events per interval, so that clients cannot flood its log.
const MAX_LOGGED_GROUP_EVENTS: usize = 200;

/// The interval to which `MAX_LOGGED_GROUP_EVENTS` applies. It lets a burst of events, as in a rebalance, be logged.
const GROUP_EVENT_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The estimated memory of an event, excluding its strings. It includes unused queue capacity and map entries.
const EVENT_OVERHEAD_BYTES: usize = 1_024;

/// The number of group events since the broker started.
#[derive(Clone, Default)]
pub(crate) struct GroupEventCounts {
    /// The counts by the codes of the event's kind and reason.
    pub by_kind_and_reason: BTreeMap<(&'static str, &'static str), u64>,
    /// The number of events that were not logged because of the rate limit.
    pub unlogged: u64,
}

/// The counters, the log rate limit and the recent events of all groups that a broker coordinates.
#[derive(Default)]
pub(super) struct GroupEventLog {
    pub counts: GroupEventCounts,
    groups: BTreeMap<Text, GroupHistory>,
    /// The group ids by the sequence number of their latest event. The first group is the next to be forgotten.
    by_age: BTreeMap<u64, Text>,
    last_sequence: u64,
    bytes: usize,
    /// The end of the current logging interval, and the number of lines logged in it.
    interval: (Millis, usize),
    /// The number of events since the last one that was logged.
    suppressed: u64,
}

#[derive(Default)]
struct GroupHistory {
    events: VecDeque<(WallMillis, GroupEvent)>,
    last_sequence: u64,
}

impl GroupEventLog {
    /// Counts and stores an event. Returns `None` if the rate limit forbids logging it, and otherwise the number of
    /// events that went unlogged since the previous log line.
    pub fn record(&mut self, event: &GroupEvent, now: Millis, wall: WallMillis) -> Option<u64> {
        let key = (event.kind.code(), event.cause.reason.code_and_text().0);
        *self.counts.by_kind_and_reason.entry(key).or_default() += 1;
        self.store(event, wall);
        if now >= self.interval.0 {
            self.interval = (now + GROUP_EVENT_LOG_INTERVAL, 0);
        }
        if self.interval.1 == MAX_LOGGED_GROUP_EVENTS {
            self.suppressed += 1;
            self.counts.unlogged += 1;
            return None;
        }
        self.interval.1 += 1;
        Some(std::mem::take(&mut self.suppressed))
    }

    /// Returns the stored events of a group, oldest first.
    pub fn recent(&self, group: &Text) -> Vec<(WallMillis, GroupEvent)> {
        self.groups.get(group).map(|history| history.events.iter().cloned().collect()).unwrap_or_default()
    }

    fn store(&mut self, event: &GroupEvent, wall: WallMillis) {
        // The id is copied once per group, because the event's id may share the buffer of a request.
        let id = self.groups.get_key_value(&event.group).map_or_else(|| event.group.detached(), |(id, _)| id.clone());
        let history = self.groups.entry(id.clone()).or_default();
        self.last_sequence += 1;
        self.by_age.remove(&std::mem::replace(&mut history.last_sequence, self.last_sequence));
        self.by_age.insert(self.last_sequence, id.clone());
        if history.events.len() == MAX_EVENTS_PER_GROUP {
            self.bytes -= history.events.pop_front().map_or(0, |(_, oldest)| estimate_bytes(&oldest));
        }
        history.events.push_back((wall, GroupEvent { group: id, ..event.clone() }));
        self.bytes += estimate_bytes(event);
        while self.bytes > MAX_GROUP_HISTORY_BYTES
            && let Some((_, id)) = self.by_age.pop_first()
        {
            let forgotten = self.groups.remove(&id).unwrap_or_default().events;
            self.bytes -= forgotten.iter().map(|(_, event)| estimate_bytes(event)).sum::<usize>();
        }
    }
}

fn estimate_bytes(event: &GroupEvent) -> usize {
    EVENT_OVERHEAD_BYTES + event.group.as_bytes().len() + event.cause.text_bytes()
}

/// Logs an event. The strings that clients chose are passed as values, which both log formats escape.
pub(super) fn log_event(event: &GroupEvent, suppressed: u64) {
    let GroupEvent { group, cause, generation, duration_ms, .. } = event;
    let group = &group[..group.floor_char_boundary(MAX_GROUP_EVENT_TEXT_BYTES)];
    let reason = cause.reason.code_and_text().0;
    let client_reason = cause.client_reason.as_deref();
    let label = cause.member.as_ref();
    let member = label.map(|it| it.id.as_str());
    let host = label.map(|it| it.host.as_str());
    let client_id = label.map(|it| it.client_id.as_str());
    let instance_id = label.and_then(|it| it.instance_id.as_deref());
    match event.kind {
        GroupEventKind::MemberJoined => info!(
            event = "group.member_joined",
            group, member, instance_id, client_id, host, reason, client_reason, suppressed, "a member joined a group"
        ),
        GroupEventKind::MemberLeft => info!(
            event = "group.member_left",
            group, member, instance_id, client_id, host, reason, client_reason, suppressed, "a member left a group"
        ),
        GroupEventKind::MemberEvicted => info!(
            event = "group.member_evicted",
            group, member, instance_id, client_id, host, reason, suppressed, "evicted a member from a group"
        ),
        GroupEventKind::RebalanceStarted => info!(
            event = "group.rebalance_started",
            group, generation, member, reason, client_reason, suppressed, "a group started to rebalance"
        ),
        GroupEventKind::RebalanceCompleted => info!(
            event = "group.rebalance_completed",
            group, generation, duration_ms, reason, suppressed, "a group completed a rebalance"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::to_millis;
    use crate::coordinator::group::Reason;

    fn record(log: &mut GroupEventLog, group: &str, generation: i32, now: u64) -> Option<u64> {
        let (kind, cause) = (GroupEventKind::RebalanceStarted, Reason::TopicsChanged.into());
        let event = GroupEvent { group: group.into(), kind, cause, generation, duration_ms: None };
        log.record(&event, Millis(now), WallMillis(0))
    }

    #[test]
    fn log_rate_is_limited_but_counters_and_history_are_current() {
        let (mut log, total) = (GroupEventLog::default(), MAX_LOGGED_GROUP_EVENTS as i32 + 7);
        let logged = (0..total).filter_map(|generation| record(&mut log, "g", generation, 0)).count();
        assert_eq!((logged, log.counts.unlogged), (MAX_LOGGED_GROUP_EVENTS, 7));
        assert_eq!(log.counts.by_kind_and_reason[&("rebalance_started", "topics_changed")], total as u64);
        let generations: Vec<i32> = log.recent(&"g".into()).iter().map(|(_, event)| event.generation).collect();
        assert_eq!(generations, Vec::from_iter(total - MAX_EVENTS_PER_GROUP as i32..total));
        assert_eq!(record(&mut log, "g", 0, to_millis(GROUP_EVENT_LOG_INTERVAL)), Some(7));
    }

    #[test]
    fn history_forgets_the_least_recently_active_groups() {
        let mut log = GroupEventLog::default();
        let name = |number: usize| format!("{number:030000}");
        let capacity = MAX_GROUP_HISTORY_BYTES / 30_000;
        for number in 0..2 * capacity {
            record(&mut log, &name(number), 0, 0);
            record(&mut log, "busy", 0, 0);
        }
        assert!(log.groups.len() <= capacity && log.by_age.len() == log.groups.len());
        let stored = |group: String| log.recent(&group.into()).len();
        assert_eq!([name(0), name(2 * capacity - 1), "busy".to_owned()].map(stored), [0, 1, MAX_EVENTS_PER_GROUP]);
    }
}
