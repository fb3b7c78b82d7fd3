//! The metrics that Kafka reports as a rate or an average instead of a counter.
//!
//! They are computed from the counters at this scrape and at an earlier one, so a node that is not scraped does no work
//! for them. The first scrape omits them.

use std::time::Duration;

use tokio::time::Instant;

use crate::quorum::RaftCounts;
use crate::telemetry::Exposition;

/// The minimum period of a metric that is a rate or an average. A shorter one would mostly measure the scrape itself.
const MIN_METRIC_WINDOW: Duration = Duration::from_secs(10);

/// The values of the counters at one scrape.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    pub at: Instant,
    /// The total time for which the average reactor has been busy. `None` on a node that is not a broker.
    pub reactor_busy: Option<Duration>,
    /// `None` on a node that is not a controller.
    pub raft: Option<RaftCounts>,
}

/// Two earlier readings that are at least [`MIN_METRIC_WINDOW`] apart.
#[derive(Default)]
pub(super) struct RateWindow {
    older: Option<Reading>,
    newer: Option<Reading>,
}

impl RateWindow {
    /// Records a reading, and writes the rates since the start of the window.
    pub fn write(&mut self, now: Reading, out: &mut Exposition) {
        if self.newer.is_none_or(|newer| now.at - newer.at >= MIN_METRIC_WINDOW) {
            self.older = self.newer.replace(now);
        }
        if let Some(start) = self.older.or(self.newer).filter(|start| start.at < now.at) {
            write_rates(&start, &now, out);
        }
    }
}

fn write_rates(start: &Reading, now: &Reading, out: &mut Exposition) {
    let seconds = (now.at - start.at).as_secs_f64();
    if let (Some(before), Some(after)) = (start.reactor_busy, now.reactor_busy) {
        // A reactor adds its busy time in steps, so the difference can slightly exceed a short window.
        let idle = (1.0 - after.saturating_sub(before).as_secs_f64() / seconds).max(0.0);
        out.gauge(
            "kafka_network_socketserver_networkprocessoravgidle_percent",
            "Recent idle time of the threads that serve clients, from 0 to 1.",
        )
        .value(idle);
        out.gauge(
            "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
            "Equal to the network processors' idle time, because the same threads handle the requests.",
        )
        .value(idle);
    }
    if let (Some(before), Some(after)) = (start.raft, now.raft) {
        let committed = (after.committed_entries - before.committed_entries) as f64;
        out.gauge("kafka_server_raftmetrics_append_records_rate", "Raft entries committed per second as the leader.")
            .value(committed / seconds);
        out.gauge("kafka_server_raftmetrics_fetch_records_rate", "Raft entries received per second from the leader.")
            .value((after.received_entries - before.received_entries) as f64 / seconds);
        let mut latency = out.gauge(
            "kafka_server_raftmetrics_commit_latency_avg",
            "Milliseconds to commit and apply a Raft entry. Absent if this node has recently committed none.",
        );
        if committed > 0.0 {
            latency.value((after.commit_time - before.commit_time).as_secs_f64() * 1000.0 / committed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_time_since_an_earlier_scrape() {
        let (start, mut window) = (Instant::now(), RateWindow::default());
        let mut scrape = |seconds, busy_seconds, committed_entries| {
            let commit_time = Duration::from_millis(125 * committed_entries);
            let raft = Some(RaftCounts { committed_entries, commit_time, ..Default::default() });
            let (at, reactor_busy) = (start + Duration::from_secs(seconds), Some(Duration::from_secs(busy_seconds)));
            let mut out = Exposition::default();
            window.write(Reading { at, reactor_busy, raft }, &mut out);
            let text = out.into_text();
            let samples = text.lines().filter(|line| !line.starts_with('#'));
            samples.filter_map(|line| line.split(' ').nth(1)).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(scrape(0, 100, 8), "");
        assert_eq!(scrape(12, 103, 32), "0.75 0.75 2 0 125");
        assert_eq!(scrape(16, 108, 32), "0.5 0.5 1.5 0 125", "a frequent scrape should not shorten the window");
        assert_eq!(scrape(32, 108, 32), "0.75 0.75 0 0");
    }
}
