//! The `/metrics` endpoint for Prometheus. Metric names match those that Kafka dashboards expect.
//!
//! Each component keeps its own counters, and this module reads them only during a scrape. The counters are in:
//! - each partition, for produce and fetch traffic (`partition/traffic.rs`);
//! - `PortMetrics`, for client requests and connections (`server/kafka/metrics.rs`);
//! - `ChangeCounts`, for metadata changes (`metrics/change_counts.rs`);
//! - the quorum, for failovers and Raft traffic;
//! - the coordinators, which `CoordinatorSnapshot::collect` queries before the other metrics are gathered.
//!
//! To add a metric, extend one of the `write` functions, or add one and call it from `gather`. Use the name that the
//! JMX exporter derives from Kafka's: `kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec` becomes
//! `kafka_server_brokertopicmetrics_bytesin_total`. Metrics that Kafka lacks start with `dohle_`, unless kafka_exporter
//! has a name for them. Tests are in `tests/it/kafka_api/metrics.rs` and `tests/it/kafka_api/monitoring.rs`.
//!
//! Metrics are gathered on a worker, because all callers share the admin port's thread. Gathering is slow with many
//! partitions, and takes each partition's lock, which may be held during slow disk I/O.
//!
//! As in Kafka, each broker reports the partitions that it leads, so that sums across brokers are correct.

pub(super) mod change_counts;
mod cluster;
mod groups;
mod mirrors;
mod rates;
mod remote;
mod topics;
mod usage;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use super::findings::{self, ClusterState, Surveyor};
use super::group_lag::GroupLag;
use super::handle::{JoinedNode, NodeHandle, NodeServices};
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::disk::{Disk, OpenMode};
use crate::base::executor::{Executor, Worker};
use crate::base::ledger::Usage;
use crate::base::proc_status::parse_resident_bytes;
use crate::broker::{Broker, HostedCoordinator, VersionCounts};
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::steps::Page;
use crate::coordinator::transaction::TxnCoordinatorShard;
use crate::kafka_wire::messages::list_groups::ListedGroup;
use crate::kafka_wire::{ApiKey, Text};
use crate::metadata::Image;
use crate::partition::{Partition, TrafficCounts, TrafficKind};
use crate::server::http_auth::AdminGate;
use crate::server::kafka::PortMetrics;
use crate::server::kafka::metrics::{ApiTimes, LoginEvent, Phase};
use crate::server::peer_services::client_traffic::cluster_usage;
use crate::telemetry::Exposition;
use change_counts::ChangeCounter;
use rates::{RateWindow, Reading};

/// The content type by which Prometheus recognizes its text format.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The components that a scrape reads metrics from.
#[derive(Clone)]
struct MetricSources {
    node: NodeHandle,
    changes: ChangeCounter,
    surveyor: Surveyor,
    gate: Arc<AdminGate>,
    disk: Arc<dyn Disk>,
    executor: Arc<dyn Executor>,
    worker: Arc<dyn Worker>,
    /// When the admin port opened, which is one of the first things that the process does.
    started_at: WallMillis,
    /// Allows one scrape at a time, because each scrape lists all groups and partitions. A waiting scrape is cancelled
    /// if its client disconnects.
    scrapes: Arc<Mutex<ScrapeState>>,
}

/// The state that is kept from one scrape to the next.
#[derive(Default)]
struct ScrapeState {
    rates: RateWindow,
}

/// A scrape in progress, with the data that it has collected from the reactors and from other brokers.
struct Scrape {
    state: OwnedMutexGuard<ScrapeState>,
    snapshot: CoordinatorSnapshot,
    group_lag: Option<Arc<GroupLag>>,
    reactor_busy: Option<Duration>,
}

pub(super) fn routes(
    node: NodeHandle,
    changes: ChangeCounter,
    surveyor: Surveyor,
    gate: Arc<AdminGate>,
    world: &World,
) -> Router {
    let worker = world.executor.background_worker("metrics");
    let disk = Arc::clone(&world.disk);
    let executor = Arc::clone(&world.executor);
    let started_at = world.clock.now();
    let sources =
        MetricSources { node, changes, surveyor, gate, disk, executor, worker, started_at, scrapes: Arc::default() };
    Router::new().route("/metrics", get(scrape)).with_state(sources)
}

async fn scrape(State(sources): State<MetricSources>) -> Response {
    // A handler runs in its caller's turns, so it must not hold the lock that all scrapes need (`base/turns.rs`).
    let executor = Arc::clone(&sources.executor);
    let response = executor.run_in_task("admin.scrape", Box::pin(run_scrape(sources))).await;
    response.unwrap_or_else(|| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

async fn run_scrape(sources: MetricSources) -> Response {
    // This can wait for frozen nodes, so it comes before the lock that other scrapes wait for.
    let surveyed = Box::pin(sources.surveyor.gather()).await.ok();
    let state = Arc::clone(&sources.scrapes).lock_owned().await;
    let mut scrape = Scrape { state, snapshot: CoordinatorSnapshot::default(), group_lag: None, reactor_busy: None };
    let worker = Arc::clone(&sources.worker);
    if let Ok(node) = sources.node.state()
        && let Some(broker) = &node.services.broker
    {
        scrape.snapshot = CoordinatorSnapshot::collect(broker).await;
        scrape.group_lag = node.group_lag.measure(broker, groups::MAX_LAG_WAIT).await;
        scrape.reactor_busy = measure_reactors(broker).await;
    }
    ([(CONTENT_TYPE, TEXT_FORMAT)], worker.call(move || gather(&sources, scrape, surveyed)).await).into_response()
}

/// Returns the total time for which the average reactor has been busy.
async fn measure_reactors(broker: &Broker) -> Option<Duration> {
    let measure = || async { Handle::current().metrics().worker_total_busy_duration(0) };
    let reactors = broker.reactors();
    let times = join_all(reactors.iter().map(|reactor| reactor.run_to_completion(measure))).await;
    let count = u32::try_from(times.len()).ok()?;
    times.into_iter().sum::<Option<Duration>>()?.checked_div(count)
}

/// Renders all metrics of this node. Only process metrics and findings exist until the node has joined its cluster.
fn gather(
    sources: &MetricSources,
    Scrape { mut state, snapshot, group_lag, reactor_busy }: Scrape,
    surveyed: Option<ClusterState>,
) -> String {
    let mut out = Exposition::default();
    write_process(&*sources.disk, &mut out);
    out.gauge("process_start_time_seconds", "Unix time at which the node started.").value(sources.started_at.0 / 1000);
    sources.gate.write_metrics(&mut out);
    if let Some(mut surveyed) = surveyed {
        findings::write_metric(&sources.surveyor.diagnose(&mut surveyed), &mut out);
        mirrors::write(&surveyed, &mut out);
    }
    if let Ok(JoinedNode { services, .. }) = sources.node.state() {
        let changes = sources.changes.counts();
        let image = Arc::clone(&services.images.borrow());
        let raft = services.controller.get().ok().map(|controller| controller.raft_counts());
        state.rates.write(Reading { at: Instant::now(), reactor_busy, raft }, &mut out);
        cluster::write(services, &image, &changes, &mut out);
        topics::write(services, &image, &mut out);
        usage::write(collect_usage(&sources.gate, services), &mut out);
        if image.has_schema_registry() {
            write_schema_registry(services, &mut out);
        }
        services.security.write_metrics(&mut out);
        services.security.authorizer.write_metrics(&mut out);
        if let Some(broker) = &services.broker {
            write_topics(broker, &image, &mut out);
            groups::write_events(broker, &mut out);
            groups::write_members(&snapshot.sizes, &mut out);
            groups::write_lag(group_lag.as_deref(), &mut out);
            write_coordinators(snapshot, &mut out);
            write_share_groups(broker, &mut out);
            out.gauge("dohle_log_dir_moves", "Replicas that are moving, or waiting to move, to another log directory.")
                .value(broker.storage().log_moves().len());
            if let Some(service) = &services.remote {
                remote::write(broker, service, &image, &mut out);
            }
        }
        if let Some(port) = &services.kafka {
            write_requests(port, &mut out);
            write_logins(port, &mut out);
            write_handshakes(port, &mut out);
            write_quotas(port, &mut out);
        }
    }
    out.into_text()
}

fn collect_usage(gate: &AdminGate, services: &NodeServices) -> Vec<Usage> {
    let mut usage = gate.usage();
    if let (Some(port), Some(broker)) = (&services.kafka, &services.broker) {
        usage.extend(port.usage(broker));
        usage.extend(cluster_usage(broker));
    }
    usage
}

fn write_schema_registry(services: &NodeServices, out: &mut Exposition) {
    let mut requests = out.counter(
        "dohle_schema_registry_requests_total",
        "Schema registry requests that this node received from clients, by the class of their HTTP status.",
    );
    for ((request, class), count) in services.schema_registry.request_counts() {
        requests.sample(&[("request", &request), ("status", &format!("{class}xx"))], count);
    }
    let Some(shard) = services.broker.as_ref().and_then(|broker| broker.coordinators().registry_shard()) else {
        return;
    };
    let counts = shard.counts();
    out.gauge("dohle_schema_registry_subjects", "Subjects in this broker's replica of the schema registry.")
        .value(counts.subjects);
    out.gauge("dohle_schema_registry_versions", "Subject versions in this broker's replica of the schema registry.")
        .value(counts.versions);
    out.gauge("dohle_schema_registry_schemas", "Distinct schemas in this broker's replica of the schema registry.")
        .value(counts.schemas);
}

fn write_share_groups(broker: &Broker, out: &mut Exposition) {
    let stats = broker.share_groups().stats();
    out.gauge("dohle_share_sessions", "Share consumers that have a session on this broker.").value(stats.sessions);
    out.gauge("dohle_share_partitions", "Partitions that this broker delivers, counted once for each share group.")
        .value(stats.partitions);
    let mut records = out.counter("dohle_share_records_total", "Records of share groups, by what happened to them.");
    for (event, count) in stats.records {
        records.sample(&[("event", &event)], count);
    }
}

/// The rate of the kernel clock ticks in which `/proc` reports CPU time.
const TICKS_PER_SECOND: f64 = 100.0;

/// Writes the process metrics. Omits any that cannot be read, for example on a system without `/proc`.
pub(crate) fn write_process(disk: &dyn Disk, out: &mut Exposition) {
    let mut version = out.gauge("dohle_build_info", "Always 1. The `version` label holds the Dohle version.");
    version.sample(&[("version", &env!("CARGO_PKG_VERSION"))], 1);
    if let Ok(descriptors) = disk.list(Path::new("/proc/self/fd")) {
        out.gauge("process_open_fds", "Open file descriptors.").value(descriptors.len());
    }
    if let Some(bytes) = read_text(disk, "/proc/self/status").as_deref().and_then(parse_resident_bytes) {
        out.gauge("process_resident_memory_bytes", "Resident memory in bytes.").value(bytes);
    }
    // User and system CPU time are fields 14 and 15. `read_numbers` starts at field 4, so they are at 10 and 11.
    if let Some([user, system]) = read_numbers(disk, "/proc/self/stat").as_ref().and_then(|all| all.get(10..12)) {
        let seconds = (user + system) as f64 / TICKS_PER_SECOND;
        out.counter("process_cpu_seconds_total", "User and system CPU time in seconds.").value(seconds);
    }
    // The first four numbers count system calls and their bytes, including those that the page cache served.
    if let Some([read, written]) = read_numbers(disk, "/proc/self/io").as_ref().and_then(|all| all.get(4..6)) {
        out.gauge("kafka_server_kafkaserver_linux_disk_read_bytes", "Total bytes read from disks.").value(read);
        out.gauge("kafka_server_kafkaserver_linux_disk_write_bytes", "Total bytes written to disks.").value(written);
    }
}

/// Reads a short `/proc` file. Uses a fixed-size buffer, because `/proc` does not report file sizes.
fn read_text(disk: &dyn Disk, path: &str) -> Option<String> {
    let mut text = [0; 4096];
    let read = disk.open(Path::new(path), OpenMode::Read).ok()?.read_at(&mut text, 0).ok()?;
    String::from_utf8(text[..read].to_vec()).ok()
}

/// Parses the numbers in a short `/proc` file.
fn read_numbers(disk: &dyn Disk, path: &str) -> Option<Vec<u64>> {
    let text = read_text(disk, path)?;
    let after_name = text.rsplit(')').next()?;
    Some(after_name.split_whitespace().filter_map(|word| word.parse::<i64>().ok()).map(|it| it as u64).collect())
}

/// The quantiles that Kafka reports, as pairs of a label and the quantile in thousandths.
const QUANTILES: [(&str, u64); 6] =
    [("0.50", 500), ("0.75", 750), ("0.95", 950), ("0.98", 980), ("0.99", 990), ("0.999", 999)];

fn write_phases(by_api: &BTreeMap<ApiKey, ApiTimes>, out: &mut Exposition) {
    for (phase, name, help) in phase_metrics() {
        let mut quantiles = out.gauge(name, help);
        for (api, times) in by_api {
            for (quantile, thousandths) in QUANTILES {
                let Some(latency) = times.quantile(phase, thousandths) else { continue };
                quantiles.sample(&[("request", api), ("quantile", &quantile)], milliseconds(latency));
            }
        }
    }
}

fn phase_metrics() -> [(Phase, &'static str, &'static str); 3] {
    [
        (
            Phase::Total,
            "kafka_network_requestmetrics_totaltimems",
            "Request latency over the last one to two minutes, in milliseconds.",
        ),
        (
            Phase::Local,
            "kafka_network_requestmetrics_localtimems",
            "The part of the request latency until the response is ready or starts to wait.",
        ),
        (
            Phase::Remote,
            "kafka_network_requestmetrics_remotetimems",
            "The part of the request latency spent waiting for replicas, records, other nodes or earlier responses.",
        ),
    ]
}

pub(crate) fn write_requests(port: &PortMetrics, out: &mut Exposition) {
    let by_api = port.times.by_api();
    let mut count = out.counter("kafka_network_requestmetrics_requests_total", "Completed requests.");
    by_api.iter().for_each(|(api, times)| count.sample(&[("request", api)], times.count));
    let mut count = out.gauge(
        "kafka_network_requestmetrics_requestspersec",
        "Completed requests, as Grafana's dashboards name them. Despite its name, this is a total.",
    );
    by_api.iter().for_each(|(api, times)| count.sample(&[("request", api)], times.count));
    write_phases(&by_api, out);
    let mut total = out.counter("dohle_request_seconds_total", "Total time spent on requests, in seconds.");
    by_api.iter().for_each(|(api, times)| total.sample(&[("request", api)], times.total.as_secs_f64()));
    let mut errors = out.counter("kafka_network_requestmetrics_errors_total", "Errors returned in responses.");
    for ((api, error), count) in port.errors.counts() {
        errors.sample(&[("request", &api), ("error", &error)], count);
    }
    out.counter("dohle_schema_validation_rejected_batches_total", "Produced batches that failed schema validation.")
        .value(port.schema_rejections.load(Ordering::Relaxed));
    out.counter("dohle_fetch_redirects_total", "Times that a consumer was sent to a follower in its rack.")
        .value(port.follower_fetches.redirects.load(Ordering::Relaxed));
    out.counter("dohle_follower_fetch_bytes_total", "Bytes of records that consumers have read from followers.")
        .value(port.follower_fetches.bytes.load(Ordering::Relaxed));
    let mut open = out.gauge("kafka_server_socket_server_metrics_connection_count", "Open client connections.");
    for (listener, connections) in port.connection_quotas.open_connections() {
        open.sample(&[("listener", &listener)], connections);
    }
    let mut refused = out.counter("dohle_refused_connections_total", "Kafka connections that a limit or quota closed.");
    for (reason, count) in port.connection_quotas.rejections() {
        refused.sample(&[("reason", &reason)], count);
    }
}

pub(crate) fn write_quotas(port: &PortMetrics, out: &mut Exposition) {
    let quotas = &port.client_quotas;
    let throttling = port.client_quotas.throttling();
    out.gauge("dohle_quotas", "Client quota values in effect on this broker.").value(quotas.configured());
    out.gauge("dohle_quota_buckets", "Token buckets that track the use of client quotas.").value(quotas.bucket_count());
    let mut count = out.counter("dohle_quota_throttles_total", "Times that a client quota muted a connection.");
    throttling.iter().for_each(|it| count.sample(&[("quota", &it.kind)], it.count));
    let mut total = out.counter("dohle_quota_throttle_seconds_total", "Time for which quotas muted connections.");
    throttling.iter().for_each(|it| total.sample(&[("quota", &it.kind)], it.total.as_secs_f64()));
}

fn write_handshakes(port: &PortMetrics, out: &mut Exposition) {
    let mut finished = out.counter("dohle_handshakes_total", "Finished TLS and SASL handshakes of Kafka clients.");
    for ((listener, outcome), count) in port.handshakes.by_outcome() {
        finished.sample(&[("listener", &listener), ("outcome", &outcome)], count);
    }
    out.gauge("dohle_handshakes_in_progress", "Kafka clients in a handshake.").value(port.handshake_slots.count());
    let connections: usize = port.plaintext_clients().iter().map(|client| client.connections).sum();
    out.gauge("dohle_plaintext_connections", "Connections to PLAINTEXT listeners without TLS.").value(connections);
    let mut expiry = out.gauge("dohle_tls_certificate_expiry_seconds", "Unix time at which a certificate expires.");
    for (listener, time) in port.tls.iter().filter_map(|(listener, tls)| Some((listener, tls.expiry()?))) {
        expiry.sample(&[("listener", listener)], time.0 / 1000);
    }
    let mut failures = out.counter("dohle_tls_reload_failures_total", "Failures to load changed certificate files.");
    for (listener, tls) in port.tls.iter().filter(|(_, tls)| tls.has_key_store()) {
        failures.sample(&[("listener", listener)], tls.failed_reloads());
    }
}

/// The name and help text of the metric for each login event. The names are Kafka's.
const LOGIN_METRICS: [(LoginEvent, &str, &str); 6] = [
    (
        LoginEvent::Succeeded,
        "kafka_server_socket_server_metrics_successful_authentication_total",
        "Successful SASL logins.",
    ),
    (LoginEvent::Failed, "kafka_server_socket_server_metrics_failed_authentication_total", "Failed SASL logins."),
    (
        LoginEvent::Renewed,
        "kafka_server_socket_server_metrics_successful_reauthentication_total",
        "Successful SASL re-authentications.",
    ),
    (
        LoginEvent::RenewalFailed,
        "kafka_server_socket_server_metrics_failed_reauthentication_total",
        "Failed SASL re-authentications.",
    ),
    (
        LoginEvent::Expired,
        "kafka_server_socket_server_metrics_expired_connections_killed_count",
        "Connections closed because their SASL session had expired.",
    ),
    (
        LoginEvent::Revoked,
        "dohle_revoked_sessions_total",
        "Connections closed because their user was changed or deleted, or because the cluster was secured.",
    ),
];

pub(crate) fn write_logins(port: &PortMetrics, out: &mut Exposition) {
    for (event, name, help) in LOGIN_METRICS {
        let mut metric = if name.ends_with("_total") { out.counter(name, help) } else { out.gauge(name, help) };
        for (listener, _) in port.connection_quotas.open_connections() {
            metric.sample(&[("listener", &listener)], port.logins.get(event, &listener));
        }
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

pub(crate) fn write_topics(broker: &Broker, image: &Image, out: &mut Exposition) {
    let partitions = broker.partitions();
    write_traffic(&partitions, broker.traffic_of_deleted(), out);
    write_logs(&partitions, image, out);
}

/// Writes the traffic of each topic and, as in Kafka, an unlabelled total for all topics.
fn write_traffic(partitions: &[Arc<Partition>], deleted: TrafficCounts, out: &mut Exposition) {
    let mut by_topic: BTreeMap<&str, TrafficCounts> = BTreeMap::new();
    let mut all = deleted;
    for partition in partitions {
        let counts = partition.traffic.counts();
        *by_topic.entry(&partition.name).or_default() += counts;
        all += counts;
    }
    for kind in TrafficKind::ALL {
        let (name, help) = name_and_help(kind);
        let mut metric = out.counter(name, help);
        metric.value(all.get(kind));
        by_topic.iter().for_each(|(topic, counts)| metric.sample(&[("topic", topic)], counts.get(kind)));
    }
}

fn name_and_help(kind: TrafficKind) -> (&'static str, &'static str) {
    match kind {
        TrafficKind::MessagesIn => ("kafka_server_brokertopicmetrics_messagesin_total", "Records produced by clients."),
        TrafficKind::BytesIn => ("kafka_server_brokertopicmetrics_bytesin_total", "Bytes produced by clients."),
        TrafficKind::BytesOut => ("kafka_server_brokertopicmetrics_bytesout_total", "Bytes fetched by clients."),
        TrafficKind::ProduceRequests => {
            ("kafka_server_brokertopicmetrics_totalproducerequests_total", "Batches received from producers.")
        }
        TrafficKind::FailedProduceRequests => (
            "kafka_server_brokertopicmetrics_failedproducerequests_total",
            "Produced batches that failed, excluding not-leader errors and duplicates.",
        ),
        TrafficKind::FetchRequests => {
            ("kafka_server_brokertopicmetrics_totalfetchrequests_total", "Partition reads for Fetch requests.")
        }
        TrafficKind::FailedFetchRequests => {
            ("kafka_server_brokertopicmetrics_failedfetchrequests_total", "Partition reads that failed.")
        }
    }
}

fn write_logs(partitions: &[Arc<Partition>], image: &Image, out: &mut Exposition) {
    let is_known = |partition: &&Arc<Partition>| image.topics().get(partition.topic).is_some();
    let known: Vec<_> = partitions.iter().filter(is_known).map(|it| (it, it.log_ends(), it.size())).collect();
    let mut size = out.gauge("kafka_log_log_size", "Size of the partition's log in bytes.");
    known.iter().for_each(|(it, _, bytes)| size.sample(&[("topic", &it.name), ("partition", &it.index)], bytes));
    let mut start = out.gauge("kafka_log_log_logstartoffset", "First offset in the partition's log.");
    known.iter().for_each(|(it, ..)| start.sample(&[("topic", &it.name), ("partition", &it.index)], it.start()));
    let mut end = out.gauge("kafka_log_log_logendoffset", "Offset of the partition's next record.");
    known.iter().for_each(|(it, ends, _)| end.sample(&[("topic", &it.name), ("partition", &it.index)], ends.end));
    let mut lag = out.gauge("kafka_cluster_partition_laststableoffsetlag", "High watermark minus last stable offset.");
    for (it, ..) in &known {
        lag.sample(&[("topic", &it.name), ("partition", &it.index)], it.last_stable_offset_lag());
    }
}

/// A snapshot of the groups, committed offsets and transaction states in a broker's coordinators.
#[derive(Default)]
pub(crate) struct CoordinatorSnapshot {
    groups: Vec<ListedGroup>,
    /// The number of members of each group.
    sizes: Vec<(Text, usize)>,
    states: Vec<&'static str>,
    /// The number of deferred markers of each transactional id that has any.
    deferred_markers: Vec<usize>,
    unknown_outcomes: u64,
    versions: VersionCounts,
}

impl CoordinatorSnapshot {
    pub async fn collect(broker: &Broker) -> Self {
        Self {
            groups: read_all(broker, list_all_groups).await,
            sizes: read_all(broker, GroupCoordinatorShard::group_sizes).await,
            states: read_all(broker, TxnCoordinatorShard::states).await,
            deferred_markers: read_all(broker, TxnCoordinatorShard::deferred_marker_counts).await,
            unknown_outcomes: broker.transactions().unknown_outcome_count(),
            versions: broker.transaction_versions(),
        }
    }
}

pub(crate) fn write_coordinators(
    CoordinatorSnapshot { groups, states, deferred_markers, unknown_outcomes, versions, .. }: CoordinatorSnapshot,
    out: &mut Exposition,
) {
    let mut metric =
        out.gauge("kafka_server_group_coordinator_metrics_group_count", "Groups that this broker coordinates.");
    for ((protocol, state), count) in count_by_key(groups.into_iter().map(|it| (it.group_type, it.group_state))) {
        metric.sample(&[("protocol", &protocol), ("state", &state)], count);
    }
    let mut metric = out.gauge("dohle_transactions", "Transactional ids that this broker coordinates, by state.");
    count_by_key(states).into_iter().for_each(|(state, count)| metric.sample(&[("state", &state)], count));
    out.gauge("dohle_transaction_deferred_markers", "Transaction markers that wait for a deleted or stray topic.")
        .value(deferred_markers.iter().sum::<usize>());
    out.counter(
        "dohle_transaction_unknown_outcomes_total",
        "Reports of transactions that may have been committed, but hang or were aborted.",
    )
    .value(unknown_outcomes);

    let mut started = out.counter(
        "dohle_transactions_started_total",
        "Transactions that this broker's coordinators have begun, by the version of their protocol.",
    );
    started.sample(&[("version", &1)], versions.version_1);
    started.sample(&[("version", &2)], versions.version_2);
    out.counter(
        "dohle_transactions_refused_total",
        "Transactions that were refused because of dohle.transaction.min.version.",
    )
    .value(versions.refused);
}

fn list_all_groups(groups: &GroupCoordinatorShard, first: Option<&Text>) -> Page<ListedGroup> {
    groups.list(&Default::default(), first)
}

/// Calls `read` on every active coordinator of type `C` and concatenates the results. Waiting for a busy coordinator
/// would block the admin port's thread, so this runs on a reactor thread instead.
async fn read_all<C: HostedCoordinator, T: Send + 'static, K: Send + 'static>(
    broker: &Broker,
    read: fn(&C, Option<&K>) -> Page<T, K>,
) -> Vec<T> {
    let Some(reactor) = broker.reactor() else { return Vec::new() };
    let shards = broker.coordinators().led_shards::<C>();
    let query = move || async move {
        // A coordinator that is still loading may be waiting for a dead broker, so it is skipped.
        let active = shards.iter().filter(|shard| shard.check_active().is_ok());
        let lists =
            active.cloned().map(|shard| shard.read_pages::<T, K, _>(move |machine, _, first| read(machine, first)));
        let results = join_all(lists).await;
        results.into_iter().flatten().flatten().collect::<Vec<T>>()
    };
    reactor.run_to_completion(query).await.unwrap_or_default()
}

fn count_by_key<K: Ord>(keys: impl IntoIterator<Item = K>) -> BTreeMap<K, usize> {
    let mut counts = BTreeMap::new();
    keys.into_iter().for_each(|key| *counts.entry(key).or_default() += 1);
    counts
}
