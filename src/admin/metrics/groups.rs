//! The consumer group metrics of kafka_exporter, and the counts of group events. Only a group's coordinator reports
//! them.
//!
//! The lag comes from `group_lag/`. If a leader does not respond in time, the lag of its partitions is omitted, and so
//! is every sum that would include that lag.

use std::time::Duration;

use crate::admin::group_lag::{GroupLag, Measurement, Position, Subscription};
use crate::broker::Broker;
use crate::coordinator::group::MAX_MONITORED_ID_BYTES;
use crate::kafka_wire::Text;
use crate::telemetry::Exposition;

/// How long a scrape waits for the lag. Prometheus abandons a scrape after 10 s by default.
pub(super) const MAX_LAG_WAIT: Duration = Duration::from_secs(5);

/// The groups whose members a scrape counts. Clients could otherwise make a scrape arbitrarily large.
const MAX_METRIC_GROUPS: usize = 100_000;

/// Computes the value of a sample for one partition, if that is known.
type PartitionValue<'a> = &'a dyn Fn(&Subscription, i32, &Position) -> Option<i64>;

pub(super) fn write_events(broker: &Broker, out: &mut Exposition) {
    let counts = broker.coordinators().group_event_counts();
    let mut events = out.counter("dohle_group_events_total", "Joins, leaves, evictions and rebalances of groups.");
    for ((event, reason), count) in &counts.by_kind_and_reason {
        events.sample(&[("event", event), ("reason", reason)], count);
    }
    out.counter("dohle_group_events_unlogged_total", "Group events that exceeded the log's rate limit.")
        .value(counts.unlogged);
}

pub(super) fn write_members(sizes: &[(Text, usize)], out: &mut Exposition) {
    let mut members = out.gauge("kafka_consumergroup_members", "Members of the group.");
    let sizes = sizes.iter().filter(|(group, _)| group.as_bytes().len() <= MAX_MONITORED_ID_BYTES);
    sizes.take(MAX_METRIC_GROUPS).for_each(|(group, size)| members.sample(&[("consumergroup", group)], size));
}

pub(super) fn write_lag(lag: Option<&GroupLag>, out: &mut Exposition) {
    let empty = Measurement::default();
    let measurement = lag.map_or(&empty, |lag| &lag.measurement);
    write_partitions(measurement, out);
    write_sums(measurement, out);
}

fn write_partitions(measurement: &Measurement, out: &mut Exposition) {
    let mut gauge = |name, help, value: PartitionValue<'_>| {
        let mut metric = out.gauge(name, help);
        for ((group, topic), subscription) in &measurement.subscriptions {
            for (partition, position) in &subscription.positions {
                if let Some(value) = value(subscription, *partition, position) {
                    metric.sample(&[("consumergroup", group), ("topic", topic), ("partition", partition)], value);
                }
            }
        }
    };

    // kafka_exporter's metrics omit share groups, whose start offset does not show how many records are finished.
    let offset: PartitionValue<'_> = &|it, _, position| (!it.is_share).then_some(position.offset);
    let lag: PartitionValue<'_> = &|it, index, position| measurement.lag(it, index, position).filter(|_| !it.is_share);
    let seconds: PartitionValue<'_> = &|it, index, position| Some(measurement.lag_seconds(it, index, position)? as i64);
    gauge("kafka_consumergroup_current_offset", "A group's committed offset.", offset);
    gauge("kafka_consumergroup_lag", "High watermark minus the group's committed offset.", lag);
    gauge("kafka_consumergroup_uncommitted_offsets", "The lag, as Grafana's dashboards name it.", lag);
    gauge("dohle_group_lag_seconds", "Age of the first record that a group has not read, by its timestamp.", seconds);
}

fn write_sums(measurement: &Measurement, out: &mut Exposition) {
    let mut gauge = |name, help, sum: &dyn Fn(&Subscription) -> Option<i128>| {
        let mut metric = out.gauge(name, help);
        for ((group, topic), subscription) in measurement.subscriptions.iter().filter(|(_, it)| !it.is_share) {
            if let Some(sum) = sum(subscription) {
                metric.sample(&[("consumergroup", group), ("topic", topic)], sum);
            }
        }
    };
    gauge("kafka_consumergroup_current_offset_sum", "Sum of a group's offsets in a topic.", &sum_offsets);
    let help = "A group's lag in a topic, including partitions without a commit, if all of it is known.";
    gauge("kafka_consumergroup_lag_sum", help, &|it| measurement.total_lag(it));
}

/// A negative offset stands for no position. Clients choose the offsets, so their sum may exceed 64 bits.
fn sum_offsets(subscription: &Subscription) -> Option<i128> {
    let offsets = subscription.positions.values().filter(|it| it.offset >= 0).map(|it| i128::from(it.offset));
    offsets.reduce(|sum, offset| sum + offset)
}
