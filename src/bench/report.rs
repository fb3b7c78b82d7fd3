//! Formats benchmark results as a table or as JSON.

use std::time::Duration;

use serde::Serialize;

use super::driver::PhaseStats;
use crate::cli_core::console::TextTable;

/// The benchmark settings that are shown in the report.
#[derive(Clone, Serialize)]
pub(super) struct BenchPlan {
    pub(super) partitions: i32,
    pub(super) replication_factor: i16,
    pub(super) acks: i16,
    pub(super) produce_version: i16,
    pub(super) idempotent: bool,
    pub(super) connections: u16,
    pub(super) in_flight: u16,
    pub(super) records: u32,
    pub(super) record_bytes: u32,
}

pub(super) struct BenchReport {
    pub(super) plan: BenchPlan,
    pub(super) produced: PhaseResult,
    pub(super) consumed: Option<PhaseResult>,
    pub(super) committed: Option<PhaseResult>,
}

/// The measurements of one benchmark phase: produce, consume or commit.
pub(super) struct PhaseResult {
    pub(super) stats: PhaseStats,
    pub(super) seconds: u64,
    /// The brokers' resource usage, if `--pid` was given.
    pub(super) usage: Option<ResourceUsage>,
}

/// The brokers' CPU time during the measurement window, and their resident memory when the window ends.
#[derive(Clone, Copy)]
pub(super) struct ResourceUsage {
    pub(super) cpu: Duration,
    /// The CPU time that the kernel spent on page cache write-back during the measurement window.
    pub(super) write_back: Duration,
    pub(super) resident_bytes: u64,
}

/// The throughput, latency and CPU statistics computed for one phase.
#[derive(Serialize)]
struct PhaseSummary {
    requests: u64,
    requests_per_second: f64,
    records_per_second: f64,
    megabytes_per_second: f64,
    p50_us: Option<f64>,
    p99_us: Option<f64>,
    p999_us: Option<f64>,
    server_cpu_us_per_request: Option<f64>,
    server_cpu_seconds_per_gigabyte: Option<f64>,
    write_back_cpu_seconds_per_gigabyte: Option<f64>,
    server_resident_mib: Option<f64>,
}

impl PhaseResult {
    fn summarize(&self) -> PhaseSummary {
        let PhaseStats { requests, records, bytes, latencies } = &self.stats;
        let per_second = |count: u64| count as f64 / self.seconds as f64;
        let percentile = |thousandths| latencies.quantile(thousandths).map(|latency| latency.as_nanos() as f64 / 1e3);
        let per = |cpu: Duration, unit: f64, count: u64| cpu.as_secs_f64() * unit / (count as f64).max(1.0);
        let data_usage = self.usage.filter(|_| *bytes > 0); // offset commits carry no record bytes
        PhaseSummary {
            requests: *requests,
            requests_per_second: per_second(*requests),
            records_per_second: per_second(*records),
            megabytes_per_second: per_second(*bytes) / 1e6,
            p50_us: percentile(500),
            p99_us: percentile(990),
            p999_us: percentile(999),
            server_cpu_us_per_request: self.usage.map(|usage| per(usage.cpu, 1e6, *requests)),
            server_cpu_seconds_per_gigabyte: data_usage.map(|usage| per(usage.cpu, 1e9, *bytes)),
            write_back_cpu_seconds_per_gigabyte: data_usage.map(|usage| per(usage.write_back, 1e9, *bytes)),
            server_resident_mib: self.usage.map(|usage| usage.resident_bytes as f64 / (1024.0 * 1024.0)),
        }
    }
}

impl BenchReport {
    pub(super) fn to_text(&self) -> String {
        let BenchPlan { partitions, replication_factor, acks, produce_version, idempotent, .. } = &self.plan;
        let BenchPlan { connections, in_flight, records, record_bytes, .. } = &self.plan;
        let acks = if *acks < 0 { "all".to_owned() } else { acks.to_string() };
        let kind = if *idempotent { "idempotent" } else { "non-idempotent" };
        let mut table = TextTable::new([
            "",
            "REQUESTS/S",
            "RECORDS/S",
            "MB/S",
            "P50 us",
            "P99 us",
            "P99.9 us",
            "CPU us/REQUEST",
            "CPU s/GB",
            "RSS MiB",
        ]);
        let mut footnotes = String::new();
        let consumed = self.consumed.as_ref();
        let committed = self.committed.as_ref();
        for (name, phase) in [("produce", Some(&self.produced)), ("consume", consumed), ("commit", committed)] {
            let Some(summary) = phase.map(PhaseResult::summarize) else { continue };
            table.push([
                name.to_owned(),
                format!("{:.0}", summary.requests_per_second),
                format!("{:.0}", summary.records_per_second),
                format!("{:.1}", summary.megabytes_per_second),
                format_cell(summary.p50_us, 0),
                format_cell(summary.p99_us, 0),
                format_cell(summary.p999_us, 0),
                format_cell(summary.server_cpu_us_per_request, 2),
                format_cell(summary.server_cpu_seconds_per_gigabyte, 3),
                format_cell(summary.server_resident_mib, 1),
            ]);
            if let Some(cpu) = summary.write_back_cpu_seconds_per_gigabyte {
                footnotes += &format!("{name}: kernel write-back used an additional {cpu:.3} CPU s/GB\n");
            }
        }
        format!(
            "{partitions} partitions, replication factor {replication_factor}, acks={acks}, Produce v{produce_version} \
             {kind}\n{connections} connections per broker, {in_flight} requests in flight each, {records} x \
             {record_bytes} B per request\n\n{}",
            table.render() + &footnotes
        )
    }

    pub(super) fn to_json(&self) -> String {
        #[derive(Serialize)]
        struct JsonReport<'a> {
            plan: &'a BenchPlan,
            produce: PhaseSummary,
            consume: Option<PhaseSummary>,
            commit: Option<PhaseSummary>,
        }
        let report = JsonReport {
            plan: &self.plan,
            produce: self.produced.summarize(),
            consume: self.consumed.as_ref().map(PhaseResult::summarize),
            commit: self.committed.as_ref().map(PhaseResult::summarize),
        };
        serde_json::to_string_pretty(&report).expect("the report should serialize to JSON") + "\n"
    }
}

fn format_cell(value: Option<f64>, digits: usize) -> String {
    value.map(|value| format!("{value:.digits$}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> BenchReport {
        let mut stats = PhaseStats { requests: 1000, records: 2000, bytes: 2_000_000_000, ..Default::default() };
        (0..1000).for_each(|_| stats.latencies.record(Duration::from_micros(100)));
        let (cpu, write_back) = (Duration::from_millis(5), Duration::from_millis(3));
        let usage = Some(ResourceUsage { cpu, write_back, resident_bytes: 3 << 20 });
        let plan = BenchPlan {
            partitions: 6,
            replication_factor: 1,
            acks: -1,
            produce_version: 13,
            idempotent: true,
            connections: 2,
            in_flight: 5,
            records: 2,
            record_bytes: 1000,
        };
        let consumed = Some(PhaseResult { stats: stats.clone(), seconds: 2, usage: None });
        let committed = Some(PhaseResult { stats: PhaseStats { bytes: 0, ..stats.clone() }, seconds: 2, usage });
        BenchReport { plan, produced: PhaseResult { stats, seconds: 2, usage }, consumed, committed }
    }

    #[test]
    fn summary_has_rates_per_second_request_and_gigabyte() {
        let summary = report().produced.summarize();
        assert_eq!(summary.requests_per_second, 500.0);
        assert_eq!(summary.megabytes_per_second, 1000.0);
        assert_eq!(summary.server_cpu_us_per_request, Some(5.0));
        assert_eq!(summary.server_cpu_seconds_per_gigabyte, Some(0.0025));
        assert_eq!(summary.write_back_cpu_seconds_per_gigabyte, Some(0.0015));
        assert_eq!(summary.server_resident_mib, Some(3.0));
    }

    #[test]
    fn resource_usage_is_omitted_without_pids() {
        let text = report().to_text();
        assert!(text.contains("acks=all, Produce v13 idempotent"), "{text}");
        let consumed = text.lines().find(|line| line.starts_with("consume")).unwrap();
        let cells: Vec<&str> = consumed.split_whitespace().collect();
        assert_eq!((cells[0], &cells[7..]), ("consume", &["-"; 3][..]), "{text}");
        let footnotes: Vec<&str> = text.lines().filter(|line| line.contains("write-back")).collect();
        assert_eq!(footnotes, ["produce: kernel write-back used an additional 0.002 CPU s/GB"]);
        let committed = text.lines().find(|line| line.starts_with("commit")).unwrap();
        assert!(committed.split_whitespace().any(|cell| cell == "5.00"), "{text}"); // CPU microseconds per request
        assert!(report().to_json().contains("\"server_cpu_us_per_request\": null"));
    }
}
