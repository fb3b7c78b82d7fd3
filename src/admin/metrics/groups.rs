//! The consumer group metrics of kafka_exporter, and the counts of group events. Only a group's coordinator reports
//! them.
//!
//! Lag needs the end offsets of partitions that other brokers lead. They are fetched only during a scrape. If a leader
//! does not respond in time, the lag of its partitions is omitted, and so is every sum that would include that lag.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::ids::{NodeId, PartitionIndex};
use crate::broker::Broker;
use crate::kafka_wire::internal_topics::consumer_offsets::offset_commit::OffsetCommitKey;
use crate::kafka_wire::messages::list_offsets::ListOffsetsResponse;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;
use crate::telemetry::Exposition;

/// The committed offsets and the length of a group id in a scrape. Clients control both, and could otherwise make a
/// scrape arbitrarily large.
const MAX_METRIC_OFFSETS: usize = 100_000;
const MAX_METRIC_LABEL_BYTES: usize = 255;

/// How long scrapes reuse the end offsets of partitions, so that frequent scrapes put little load on other brokers.
const METRIC_END_OFFSETS_MAX_AGE: Duration = Duration::from_secs(2);

/// A committed offset. In a list, the offsets of one group and topic are adjacent.
pub(super) type CommittedOffset = (OffsetCommitKey, i64);

/// A leader, and the indexes of the partitions of each topic to ask it about.
pub(super) type LeaderQuery = (NodeId, Vec<(Text, Vec<i32>)>);

/// The end offsets that a recent scrape fetched.
#[derive(Default)]
pub(super) struct EndOffsetCache {
    /// The partitions that were queried on each leader.
    queried: BTreeMap<NodeId, BTreeMap<Text, BTreeSet<i32>>>,
    /// When the leaders had responded or timed out. `None` while the queries are in progress.
    fetched_at: Option<Instant>,
    offsets: BTreeMap<Text, BTreeMap<i32, i64>>,
}

impl EndOffsetCache {
    /// Returns the queries for the end offsets of `committed`, or `None` if they were just made. Failed queries are not
    /// repeated either, so that waiting scrapes do not each wait for a dead broker.
    pub fn plan(&mut self, image: &Image, committed: &[CommittedOffset]) -> Option<Vec<LeaderQuery>> {
        let mut queried: BTreeMap<NodeId, BTreeMap<Text, BTreeSet<i32>>> = BTreeMap::new();
        for (key, _) in committed {
            let partition = image.topics().named(&key.topic).and_then(|it| it.partition(PartitionIndex(key.partition)));
            if let Some(leader) = partition.and_then(|partition| partition.state.leader) {
                queried.entry(leader).or_default().entry(key.topic.clone()).or_default().insert(key.partition);
            }
        }
        if queried == self.queried && self.fetched_at.is_some_and(|at| at.elapsed() < METRIC_END_OFFSETS_MAX_AGE) {
            return None;
        }
        *self = Self { queried, ..Self::default() };
        let list = |(topic, indexes): (&Text, &BTreeSet<i32>)| (topic.clone(), indexes.iter().copied().collect());
        Some(self.queried.iter().map(|(leader, topics)| (*leader, topics.iter().map(list).collect())).collect())
    }

    /// Stores the responses to the queries that [`Self::plan`] returned.
    pub fn store(&mut self, responses: Vec<ListOffsetsResponse>) {
        self.fetched_at = Some(Instant::now());
        for topic in responses.into_iter().flat_map(|response| response.topics) {
            let known = topic.partitions.iter().filter(|it| it.error_code == ErrorCode::None);
            let offsets = self.offsets.entry(topic.name.detached()).or_default();
            offsets.extend(known.map(|it| (it.partition_index, it.offset)));
        }
    }

    /// Returns the lag, if it is known. It is never negative, although a commit may be newer than a cached end offset.
    fn lag(&self, (key, committed): &CommittedOffset) -> Option<i64> {
        let end = self.offsets.get(&key.topic)?.get(&key.partition)?;
        (*committed >= 0).then(|| end.saturating_sub(*committed).max(0))
    }
}

/// Drops the offsets that exceed the limits of a scrape. A group keeps either all of its offsets for a topic or none,
/// so that sums are complete.
pub(super) fn apply_limits(offsets: &mut Vec<CommittedOffset>) {
    offsets.retain(|(key, _)| key.group.as_bytes().len() <= MAX_METRIC_LABEL_BYTES);
    if let Some(first_dropped) = offsets.get(MAX_METRIC_OFFSETS) {
        let last_kept = offsets[..MAX_METRIC_OFFSETS].iter().rposition(|it| !has_same_topic(it, first_dropped));
        offsets.truncate(last_kept.map_or(0, |position| position + 1));
    }
}

/// Returns whether two offsets belong to the same group and topic.
fn has_same_topic((first, _): &CommittedOffset, (second, _): &CommittedOffset) -> bool {
    first.group == second.group && first.topic == second.topic
}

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
    let sizes = sizes.iter().filter(|(group, _)| group.as_bytes().len() <= MAX_METRIC_LABEL_BYTES);
    sizes.take(MAX_METRIC_OFFSETS).for_each(|(group, size)| members.sample(&[("consumergroup", group)], size));
}

pub(super) fn write_offsets(offsets: &[CommittedOffset], ends: &EndOffsetCache, out: &mut Exposition) {
    let mut gauge = |name, help, value: &dyn Fn(&CommittedOffset) -> Option<i64>| {
        let mut metric = out.gauge(name, help);
        for (key, value) in offsets.iter().filter_map(|it| Some((&it.0, value(it)?))) {
            metric
                .sample(&[("consumergroup", &key.group), ("topic", &key.topic), ("partition", &key.partition)], value);
        }
    };
    gauge("kafka_consumergroup_current_offset", "A group's committed offset.", &|it| Some(it.1));
    gauge("kafka_consumergroup_lag", "High watermark minus the group's committed offset.", &|it| ends.lag(it));
    gauge("kafka_consumergroup_uncommitted_offsets", "The lag, as Grafana's dashboards name it.", &|it| ends.lag(it));
}

pub(super) fn write_sums(offsets: &[CommittedOffset], ends: &EndOffsetCache, out: &mut Exposition) {
    let mut gauge = |name, help, value: &dyn Fn(&CommittedOffset) -> Option<i64>| {
        let mut metric = out.gauge(name, help);
        for partitions in offsets.chunk_by(has_same_topic) {
            // A negative offset stands for no position. Clients choose the offsets, so their sum may exceed 64 bits.
            let values = partitions.iter().filter(|it| it.1 >= 0).map(|it| value(it).map(i128::from));
            let sum = values.reduce(|sum, value| Some(sum? + value?)).flatten();
            if let (Some(sum), Some((key, _))) = (sum, partitions.first()) {
                metric.sample(&[("consumergroup", &key.group), ("topic", &key.topic)], sum);
            }
        }
    };
    gauge("kafka_consumergroup_current_offset_sum", "Sum of a group's offsets in a topic.", &|it| Some(it.1));
    gauge("kafka_consumergroup_lag_sum", "A group's lag in a topic, if all of it is known.", &|it| ends.lag(it));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(group: &str, partition: i32, offset: i64) -> CommittedOffset {
        (OffsetCommitKey { group: group.into(), topic: "t".into(), partition }, offset)
    }

    #[test]
    fn limits_keep_all_offsets_of_a_topic_or_none() {
        let mut offsets = vec![commit("a", 0, 0), commit(&"b".repeat(MAX_METRIC_LABEL_BYTES + 1), 0, 0)];
        offsets.extend(std::iter::repeat_n(commit("c", 0, 0), MAX_METRIC_OFFSETS));
        apply_limits(&mut offsets);
        assert_eq!(offsets.len(), 1);
    }

    #[test]
    fn sums_are_omitted_unless_every_lag_is_known() {
        let ends = EndOffsetCache { offsets: [("t".into(), [(0, 10), (1, 10)].into())].into(), ..Default::default() };
        let offsets = [
            [commit("ahead", 0, i64::MAX), commit("ahead", 1, i64::MAX)],
            [commit("partial", 0, 4), commit("partial", 2, 4)],
            [commit("unset", 0, 4), commit("unset", 1, -1)],
        ];
        let mut out = Exposition::default();
        write_sums(offsets.as_flattened(), &ends, &mut out);
        let text = out.into_text();
        let samples: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("kafka_consumergroup_")).collect();
        let expected = [
            r#"current_offset_sum{consumergroup="ahead",topic="t"} 18446744073709551614"#,
            r#"current_offset_sum{consumergroup="partial",topic="t"} 8"#,
            r#"current_offset_sum{consumergroup="unset",topic="t"} 4"#,
            r#"lag_sum{consumergroup="ahead",topic="t"} 0"#,
            r#"lag_sum{consumergroup="unset",topic="t"} 6"#,
        ];
        assert_eq!(samples, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn queries_are_repeated_only_after_the_cache_has_expired() {
        let (image, mut cache) = (Image::default(), EndOffsetCache::default());
        assert!(cache.plan(&image, &[]).is_some(), "the first scrape should query the leaders");
        assert!(cache.plan(&image, &[]).is_some(), "the queries of a cancelled scrape should be repeated");
        cache.store(Vec::new());
        assert!(cache.plan(&image, &[]).is_none(), "a recent result should be reused");
        tokio::time::advance(METRIC_END_OFFSETS_MAX_AGE).await;
        assert!(cache.plan(&image, &[]).is_some(), "an old result should be replaced");
    }
}
