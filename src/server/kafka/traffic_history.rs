//! Keeps an hour of a broker's traffic in memory, so that the console's charts do not start empty.
//!
//! Each broker samples only its own counters, so the history causes no network traffic. A sample visits the partitions
//! only if a client has sent a request since the last one, or the metadata has changed. The cost on an idle broker
//! therefore does not depend on its number of partitions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::metrics::RequestTimes;
use crate::base::executor::Reactor;
use crate::base::ids::MetadataIndex;
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::grpc::admin::TrafficSample;
use crate::grpc::limits::PRODUCE_LATENCY_BOUNDS_SECONDS;
use crate::partition::{TrafficCounts, TrafficKind};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The samples of one hour. Together they need at most about 130 KiB.
const MAX_SAMPLES: usize = 360;

/// Partitions that are summed before other tasks may run.
const PARTITIONS_PER_YIELD: usize = 1_024;

/// A broker's latest samples, oldest first. Clones share the same samples.
#[derive(Clone, Default)]
pub(crate) struct TrafficHistory(Arc<Mutex<VecDeque<Interval>>>);

struct Interval {
    start: Instant,
    end: Instant,
    /// The sample without its age and duration, which are computed when it is read.
    sample: TrafficSample,
}

impl TrafficHistory {
    /// Returns the samples, oldest first.
    pub fn samples(&self) -> Vec<TrafficSample> {
        let intervals = self.0.lock();
        let now = Instant::now();
        let age_ms = |time: Instant| now.saturating_duration_since(time).as_millis() as u64;

        // A duration is the difference of two rounded ages, so that rounding leaves no gap between two samples.
        let describe = |Interval { start, end, sample }: &Interval| TrafficSample {
            age_ms: age_ms(*end),
            duration_ms: age_ms(*start) - age_ms(*end),
            ..sample.clone()
        };
        intervals.iter().map(describe).collect()
    }

    fn push(&self, interval: Interval) {
        let mut intervals = self.0.lock();
        if intervals.len() == MAX_SAMPLES {
            intervals.pop_front();
        }
        intervals.push_back(interval);
    }
}

/// Returns what clients have produced and fetched on a broker since it started. Only partitions have counters, because
/// reactors would contend for those of a whole broker.
pub(crate) async fn sum_traffic(broker: &Broker) -> TrafficCounts {
    let mut total = broker.traffic_of_deleted();
    let partitions = broker.partitions();
    for chunk in partitions.chunks(PARTITIONS_PER_YIELD) {
        chunk.iter().for_each(|partition| total += partition.traffic.counts());
        yield_now().await;
    }
    total
}

/// Adds a sample to `history` after each interval. The work is done on `reactor`, because this task shares its thread
/// with Raft.
pub(super) async fn record(broker: Broker, times: RequestTimes, history: TrafficHistory, reactor: Arc<dyn Reactor>) {
    let mut sampler = Sampler {
        broker,
        times,
        history,
        sampled_at: Instant::now(),
        request_count: 0,
        totals: Totals::default(),
        metadata_index: None,
        under_replicated: 0,
    };
    loop {
        sleep(SAMPLE_INTERVAL).await;
        let take_sample = move || async move {
            sampler.take_sample().await;
            sampler
        };
        let Some(returned) = reactor.run_to_completion(take_sample).await else { return };
        sampler = returned;
    }
}

/// The sources of the samples, and their values at the last one.
struct Sampler {
    broker: Broker,
    times: RequestTimes,
    history: TrafficHistory,
    sampled_at: Instant,
    request_count: u64,
    totals: Totals,
    /// The index of the metadata in which `under_replicated` was counted.
    metadata_index: Option<MetadataIndex>,
    under_replicated: u64,
}

impl Sampler {
    async fn take_sample(&mut self) {
        let mut sample = TrafficSample::default();
        let request_count = self.times.count_requests();
        if request_count != self.request_count {
            self.request_count = request_count;
            let traffic = sum_traffic(&self.broker).await;
            sample = self.totals.advance(&Totals {
                records_in: traffic.get(TrafficKind::MessagesIn),
                bytes_in: traffic.get(TrafficKind::BytesIn),
                bytes_out: traffic.get(TrafficKind::BytesOut),
                produce_latency_counts: self.times.count_produce_latencies(&PRODUCE_LATENCY_BOUNDS_SECONDS),
            });
        }

        let image = self.broker.image();
        if self.metadata_index != Some(image.applied()) {
            self.metadata_index = Some(image.applied());
            let node = self.broker.node();
            let hosted = image.topics().hosted_by(node).map(|(_, _, partition)| partition);
            let led = hosted.filter(|partition| partition.state.leader == Some(node));
            self.under_replicated = led.filter(|partition| partition.is_under_replicated()).count() as u64;
        }
        sample.under_replicated_partitions = self.under_replicated;

        let end = Instant::now();
        self.history.push(Interval { start: self.sampled_at, end, sample });
        self.sampled_at = end;
    }
}

/// A broker's counters since its start.
#[derive(Default)]
struct Totals {
    records_in: u64,
    bytes_in: u64,
    bytes_out: u64,
    produce_latency_counts: Vec<u64>,
}

impl Totals {
    /// Raises the totals to a newer reading, and returns by how much they have grown.
    fn advance(&mut self, reading: &Self) -> TrafficSample {
        self.produce_latency_counts.resize(reading.produce_latency_counts.len(), 0);
        let buckets = self.produce_latency_counts.iter_mut().zip(&reading.produce_latency_counts);
        let mut produce_latency_counts: Vec<u64> = buckets.map(|(total, count)| raise(total, *count)).collect();
        while produce_latency_counts.last() == Some(&0) {
            produce_latency_counts.pop();
        }
        TrafficSample {
            records_in: raise(&mut self.records_in, reading.records_in),
            bytes_in: raise(&mut self.bytes_in, reading.bytes_in),
            bytes_out: raise(&mut self.bytes_out, reading.bytes_out),
            produce_latency_counts,
            ..TrafficSample::default()
        }
    }
}

/// Raises `total` to `reading`, and returns the increase. A reading is too low while the broker removes a replica. If
/// the total followed it down, the next sample would count all past traffic of that replica again.
fn raise(total: &mut u64, reading: u64) -> u64 {
    let increase = reading.saturating_sub(*total);
    *total += increase;
    increase
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_history_keeps_the_last_hour_without_gaps() {
        let history = TrafficHistory::default();
        for records_in in 0..400 {
            let start = Instant::now();
            tokio::time::advance(SAMPLE_INTERVAL + Duration::from_micros(700)).await;
            let sample = TrafficSample { records_in, ..TrafficSample::default() };
            history.push(Interval { start, end: Instant::now(), sample });
        }

        let samples = history.samples();
        assert_eq!((samples.len(), samples[0].records_in), (360, 40));
        assert_eq!((samples[0].age_ms + samples[0].duration_ms) / 1000, 3_600);
        assert_eq!(samples[359].age_ms, 0);
        for pair in samples.windows(2) {
            assert_eq!(pair[0].age_ms, pair[1].age_ms + pair[1].duration_ms);
        }
    }

    #[test]
    fn a_reading_that_is_too_low_causes_no_spike() {
        let mut totals = Totals::default();
        let mut advance = |records_in, counts: [u64; 3]| {
            let reading = Totals { records_in, produce_latency_counts: counts.to_vec(), ..Totals::default() };
            let sample = totals.advance(&reading);
            (sample.records_in, sample.produce_latency_counts)
        };
        assert_eq!(advance(100, [0, 2, 0]), (100, vec![0, 2]));
        assert_eq!(advance(10, [0, 2, 0]), (0, vec![]));
        assert_eq!(advance(105, [1, 2, 3]), (5, vec![1, 0, 3]));
    }
}
