//! The counters of joins, leaves, evictions and rebalances in the groups that a broker coordinates.

use crate::broker::Broker;
use crate::telemetry::Exposition;

pub(super) fn write(broker: &Broker, out: &mut Exposition) {
    let counts = broker.coordinators().group_event_counts();
    let mut events = out.counter("dohle_group_events_total", "Joins, leaves, evictions and rebalances of groups.");
    for ((event, reason), count) in &counts.by_kind_and_reason {
        events.sample(&[("event", event), ("reason", reason)], count);
    }
    out.counter("dohle_group_events_unlogged_total", "Group events that exceeded the log's rate limit.")
        .value(counts.unlogged);
}
