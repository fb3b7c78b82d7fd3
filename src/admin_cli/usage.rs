//! The sizes, offsets and rates that `dohle topic list`, `dohle topic describe` and `dohle top` show.
//!
//! Brokers report counters, so a rate is the difference between two samples. A figure that a partition's leader did not
//! report is unknown, and so is every sum that would include it. Tables show it as `?`, and JSON as `null`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep_until, timeout};

use super::target::AdminClient;
use crate::cli_core::error::CliError;
use crate::grpc::Streaming;
use crate::grpc::admin::logs_client::LogsClient;
use crate::grpc::admin::{DescribeLogsRequest, LogStats, RemoteLogStats, TopicLogs, TopicSummary};
use crate::grpc::limits::{LOG_STATS_TIMEOUT, MAX_PEER_MESSAGE_BYTES};

/// The time between the two samples of `--rates`.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const RATE_COLUMNS: [&str; 3] = ["RECORDS-IN/S", "BYTES-IN/S", "BYTES-OUT/S"];

/// The figures of some topics at one time, by topic id.
pub(super) struct Sample {
    pub(super) taken_at: Instant,
    pub(super) topics: BTreeMap<String, TopicLogs>,
}

impl Sample {
    pub(super) async fn take(admin: &AdminClient, request: &DescribeLogsRequest) -> Result<Self, CliError> {
        let mut client = LogsClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
        // The leaders read their counters when the call starts, however long it then waits for one of them.
        let taken_at = Instant::now();
        let topics = admin.call_stream(client.describe(request.clone())).await?;
        Ok(Self { taken_at, topics: topics.into_iter().map(|topic| (topic.topic_id.clone(), topic)).collect() })
    }

    /// Like `take`, but returns an empty sample if the node is slow or busy.
    async fn take_or_empty(admin: &AdminClient, request: &DescribeLogsRequest) -> Self {
        let sample = timeout(2 * LOG_STATS_TIMEOUT, Self::take(admin, request)).await.ok().and_then(Result::ok);
        sample.unwrap_or_else(|| Self { taken_at: Instant::now(), topics: BTreeMap::new() })
    }

    /// Returns the figures of one topic, or `None` if they are unavailable.
    pub(super) async fn take_topic(admin: &AdminClient, name: &str) -> Option<TopicLogs> {
        let request = DescribeLogsRequest { topic: Some(name.to_owned()), include_internal: true };
        Self::take_or_empty(admin, &request).await.topics.into_values().next()
    }

    fn log(&self, topic_id: &str, partition: i32) -> Option<&LogStats> {
        let logs = &self.topics.get(topic_id)?.logs;
        logs.binary_search_by_key(&partition, |log| log.partition).ok().map(|position| &logs[position])
    }
}

/// The figures of a partition or of a whole topic.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize)]
pub(super) struct Usage {
    pub(super) size_bytes: Option<u64>,
    /// The distance from the start offset to the end offset.
    pub(super) records: Option<i64>,
    pub(super) rates: Option<Rates>,
}

/// The traffic of clients, per second.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize)]
pub(super) struct Rates {
    pub(super) records_in: f64,
    pub(super) bytes_in: f64,
    pub(super) bytes_out: f64,
}

impl Usage {
    fn plus(self, other: Self) -> Self {
        Self {
            size_bytes: self.size_bytes.zip(other.size_bytes).map(|(a, b)| a + b),
            records: self.records.zip(other.records).map(|(a, b)| a + b),
            rates: self.rates.zip(other.rates).map(|(a, b)| Rates {
                records_in: a.records_in + b.records_in,
                bytes_in: a.bytes_in + b.bytes_in,
                bytes_out: a.bytes_out + b.bytes_out,
            }),
        }
    }

    /// Returns the bytes per second in both directions, or -1 if they are unknown, so that they sort last.
    pub(super) fn traffic(&self) -> f64 {
        self.rates.map_or(-1.0, |rates| rates.bytes_in + rates.bytes_out)
    }

    pub(super) fn size_cell(&self) -> String {
        or_unknown(self.size_bytes.map(|bytes| format_bytes(bytes as f64)))
    }

    /// Returns the cells under `RATE_COLUMNS`.
    pub(super) fn rate_cells(&self) -> [String; 3] {
        let cells =
            |it: Rates| [format!("{:.0}", it.records_in), format_bytes(it.bytes_in), format_bytes(it.bytes_out)];
        self.rates.map_or_else(|| ["?"; 3].map(str::to_owned), cells)
    }
}

/// The sums of a tiered topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(super) struct RemoteUsage {
    pub(super) remote_bytes: Option<u64>,
    pub(super) pending_bytes: Option<u64>,
}

impl RemoteUsage {
    fn of(topic: &TopicLogs) -> Option<Self> {
        let parts: Vec<RemoteLogStats> = topic.logs.iter().filter_map(|log| log.remote).collect();
        let is_complete = parts.len() == topic.partition_count as usize;
        let remote_bytes: u64 = parts.iter().map(|part| part.size_bytes).sum();
        let pending_bytes: u64 = parts.iter().map(|part| part.pending_bytes).sum();
        (!parts.is_empty()).then_some(Self {
            remote_bytes: is_complete.then_some(remote_bytes),
            pending_bytes: is_complete.then_some(pending_bytes),
        })
    }
}

/// The latest sample, and an earlier one if rates were requested.
pub(super) struct Measurement {
    pub(super) earlier: Option<Sample>,
    pub(super) latest: Sample,
}

impl Measurement {
    /// Measures without ever failing, because the figures only add to what a command shows.
    pub(super) async fn take(admin: &AdminClient, request: &DescribeLogsRequest, with_rates: bool) -> Self {
        let first = Sample::take_or_empty(admin, request).await;
        if !with_rates {
            return Self { earlier: None, latest: first };
        }
        sleep_until(first.taken_at + RATE_INTERVAL).await;
        Self { earlier: Some(first), latest: Sample::take_or_empty(admin, request).await }
    }

    pub(super) fn has_rates(&self) -> bool {
        self.earlier.is_some()
    }

    /// Returns the start and end offsets of a partition.
    pub(super) fn offsets(&self, topic_id: &str, partition: i32) -> (Option<i64>, Option<i64>) {
        self.latest.log(topic_id, partition).map(|log| (log.start_offset, log.end_offset)).unzip()
    }

    /// Returns the part of a partition that is in the remote store, if it is tiered and its leader has responded.
    pub(super) fn remote(&self, topic_id: &str, partition: i32) -> Option<RemoteLogStats> {
        self.latest.log(topic_id, partition)?.remote
    }

    /// Returns `None` unless a leader has reported that the topic is tiered.
    pub(super) fn remote_usage(&self, topic_id: &str) -> Option<RemoteUsage> {
        RemoteUsage::of(self.latest.topics.get(topic_id)?)
    }

    pub(super) fn partition(&self, topic_id: &str, partition: i32) -> Usage {
        let Some(log) = self.latest.log(topic_id, partition) else { return Usage::default() };
        let rates = self.earlier.as_ref().and_then(|earlier| {
            // Each leader has its own counters, so samples from different leader epochs cannot be compared.
            let old = earlier.log(topic_id, partition).filter(|old| old.leader_epoch == log.leader_epoch)?;
            let seconds = (self.latest.taken_at - earlier.taken_at).as_secs_f64();
            let rate = |new: u64, old: u64| Some(new.checked_sub(old)? as f64 / seconds);
            Some(Rates {
                records_in: rate(log.records_in, old.records_in)?,
                bytes_in: rate(log.bytes_in, old.bytes_in)?,
                bytes_out: rate(log.bytes_out, old.bytes_out)?,
            })
        });
        Usage { size_bytes: Some(log.size_bytes), records: Some(log.end_offset - log.start_offset), rates }
    }

    pub(super) fn topic(&self, topic_id: &str) -> Usage {
        let count = self.latest.topics.get(topic_id).map_or(0, |topic| topic.partition_count as i32);
        (0..count).map(|partition| self.partition(topic_id, partition)).reduce(Usage::plus).unwrap_or_default()
    }
}

/// A measurement of all topics whose latest sample is read one topic at a time, in the order of their names.
pub(super) struct MeasurementStream {
    /// The rest of the latest sample. `None` after its end, or if the node is slow or busy.
    unread: Option<Streaming<TopicLogs>>,
    /// The name of the last topic that was read, which is the only topic in `measurement.latest`.
    name: String,
    measurement: Measurement,
}

impl MeasurementStream {
    /// Starts the measurement. Rates need an earlier sample, which is held in memory.
    pub(super) async fn open(admin: &AdminClient, request: DescribeLogsRequest, with_rates: bool) -> Self {
        let earlier = if with_rates { Some(Sample::take_or_empty(admin, &request).await) } else { None };
        if let Some(earlier) = &earlier {
            sleep_until(earlier.taken_at + RATE_INTERVAL).await;
        }
        let mut client = LogsClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
        let latest = Sample { taken_at: Instant::now(), topics: BTreeMap::new() };
        let unread = timeout(2 * LOG_STATS_TIMEOUT, admin.call(client.describe(request))).await;
        Self {
            unread: unread.ok().and_then(Result::ok),
            name: String::new(),
            measurement: Measurement { earlier, latest },
        }
    }

    /// Returns the figures of `topic`, whose name must not sort before that of the previous call.
    pub(super) async fn topic(&mut self, topic: &TopicSummary, admin: &AdminClient) -> Result<Usage, CliError> {
        while let Some(unread) = self.unread.as_mut().filter(|_| self.name < topic.name) {
            let Some(logs) = admin.next_message(unread).await? else {
                self.unread = None;
                break;
            };
            self.name.clone_from(&logs.name);
            self.measurement.latest.topics = [(logs.topic_id.clone(), logs)].into();
        }
        Ok(self.measurement.topic(&topic.topic_id))
    }
}

/// Formats the size of one replica of each of a topic's partitions, for a confirmation prompt or a dry run.
pub(super) async fn fetch_size(admin: &AdminClient, name: &str) -> String {
    Sample::take_topic(admin, name).await.map_or_else(|| "unknown".to_owned(), |topic| format_topic_size(&topic))
}

fn format_topic_size(topic: &TopicLogs) -> String {
    let format = |bytes: Option<u64>| bytes.map_or_else(|| "unknown".to_owned(), |bytes| format_bytes(bytes as f64));
    let is_complete = topic.logs.len() == topic.partition_count as usize;
    let local = format(is_complete.then(|| topic.logs.iter().map(|log| log.size_bytes).sum()));
    match RemoteUsage::of(topic) {
        Some(remote) => format!("{local} on disk and {} in the remote store", format(remote.remote_bytes)),
        None => local,
    }
}

pub(super) fn or_unknown(figure: Option<impl ToString>) -> String {
    figure.map_or_else(|| "?".to_owned(), |figure| figure.to_string())
}

/// Formats a size without a space, so that scripts can split a table's lines on whitespace.
pub(super) fn format_bytes(bytes: f64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)].map(|(unit, bits)| (unit, (1_u64 << bits) as f64));
    match units.into_iter().find(|(_, size)| bytes >= *size) {
        Some((unit, size)) => format!("{:.1}{unit}", bytes / size),
        None => format!("{bytes:.0}B"),
    }
}

/// Formats an age or another period without a space, so that scripts can split a table's lines on whitespace.
pub(super) fn format_age(ms: u64) -> String {
    match ms / 1_000 {
        ..10 => format!("{:.1}s", ms as f64 / 1_000.0),
        seconds @ 10..120 => format!("{seconds}s"),
        seconds @ 120..7_200 => format!("{}min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{}h", seconds / 3_600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a sample of a topic with two partitions. `logs` has the partition, leader epoch and bytes of each log.
    pub(in crate::admin_cli) fn sample(topic_id: &str, taken_at: Instant, logs: &[(i32, i32, u64)]) -> Sample {
        let log = |&(partition, leader_epoch, bytes): &(i32, i32, u64)| LogStats {
            partition,
            leader_epoch,
            size_bytes: bytes,
            start_offset: 5,
            end_offset: 30,
            records_in: bytes / 100,
            bytes_in: bytes,
            bytes_out: 2 * bytes,
            remote: None,
        };
        let topic = TopicLogs { partition_count: 2, logs: logs.iter().map(log).collect(), ..Default::default() };
        Sample { taken_at, topics: [(topic_id.to_owned(), topic)].into() }
    }

    fn measure(earlier: &[(i32, i32, u64)], latest: &[(i32, i32, u64)]) -> Measurement {
        let start = Instant::now();
        let latest = sample("id", start + Duration::from_secs(2), latest);
        Measurement { earlier: Some(sample("id", start, earlier)), latest }
    }

    #[test]
    fn only_a_short_age_has_a_fraction() {
        let ages = [0, 900, 9_400, 47_100, 120_000, 7_200_000, 172_800_000].map(format_age);
        assert_eq!(ages, ["0.0s", "0.9s", "9.4s", "47s", "2min", "2h", "2d"]);
    }

    #[test]
    fn a_rate_is_the_difference_between_two_samples() {
        let usage = measure(&[(0, 1, 1000), (1, 1, 0)], &[(0, 1, 3000), (1, 1, 2000)]).topic("id");
        let rates = Some(Rates { records_in: 20.0, bytes_in: 2000.0, bytes_out: 4000.0 });
        assert_eq!(usage, Usage { size_bytes: Some(5000), records: Some(50), rates });
        assert_eq!(usage.size_cell(), "4.9KiB");
        assert_eq!(usage.rate_cells(), ["20", "2.0KiB", "3.9KiB"]);
    }

    #[test]
    fn a_new_leader_makes_the_rate_unknown() {
        let measurement = measure(&[(0, 1, 0), (1, 1, 0)], &[(0, 1, 100), (1, 2, 100)]);
        assert!(measurement.partition("id", 0).rates.is_some(), "partition 0 has kept its leader");
        assert_eq!(measurement.topic("id"), Usage { size_bytes: Some(200), records: Some(50), rates: None });
    }

    #[test]
    fn the_size_of_a_tiered_topic_includes_the_store() {
        let log = LogStats { size_bytes: 100, ..LogStats::default() };
        let tiered = LogStats { remote: Some(RemoteLogStats { size_bytes: 1_024, ..Default::default() }), ..log };
        let format = |logs| format_topic_size(&TopicLogs { partition_count: 2, logs, ..Default::default() });
        assert_eq!(format(vec![log; 2]), "200B");
        assert_eq!(format(vec![tiered; 2]), "200B on disk and 2.0KiB in the remote store");
        assert_eq!(format(vec![tiered]), "unknown on disk and unknown in the remote store");
    }

    #[test]
    fn a_missing_partition_makes_the_sum_unknown() {
        let measurement = measure(&[], &[(1, 1, 100)]);
        assert_eq!(measurement.partition("id", 1).size_bytes, Some(100));
        assert_eq!([measurement.topic("id"), measurement.topic("other")], [Usage::default(); 2]);
    }
}
