//! Counts the requests, errors and connections of the Kafka port.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tokio::time::Instant;

use super::client_traffic::ClientTable;
use super::fetch::SessionCache;
use super::handshake_counts::HandshakeCounts;
use super::listener_context::MAX_BATCH_GROWTH_BYTES;
use super::quotas::ClientQuotas;
use super::transport::connection_quotas::ConnectionQuotas;
use super::transport::memory::MemoryBudget;
use super::transport::response_queue::CompletedRequest;
use crate::base::ledger::{SharedLedger, Usage};
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::kafka_wire::{ApiKey, ErrorCode};
use crate::server::handshake_slots::HandshakeSlots;
use crate::server::plaintext::{PlaintextClient, PlaintextClients};
use crate::telemetry::Latencies;
use crate::tls::ServerTls;

/// Failed logins that are logged per second, so that an attacker cannot flood the log. The metrics count all of them.
const MAX_LOGIN_FAILURE_LOGS_PER_SECOND: u64 = 10;

/// The metrics of all listeners combined. Clones share the same counters.
///
/// To add a metric, add a field here, update it through the listener's context, export it in
/// `admin/metrics.rs`, and test it in `tests/it/kafka_api/metrics.rs`.
#[derive(Clone)]
pub struct PortMetrics {
    pub times: RequestTimes,
    pub errors: RequestErrors,
    pub logins: LoginCounts,
    pub connection_quotas: ConnectionQuotas,
    pub(super) relayed_connections: ConnectionQuotas,
    pub(super) fetch_sessions: SessionCache,
    pub(super) memory: MemoryBudget,
    /// The memory for produced batches that have grown on a worker.
    pub(super) batch_growth: SharedLedger,
    pub client_quotas: ClientQuotas,
    pub(crate) handshakes: HandshakeCounts,
    pub(crate) handshake_slots: HandshakeSlots,
    /// The names and TLS configurations of the listeners.
    pub(crate) tls: Arc<[(String, ServerTls)]>,
    pub(crate) plaintext: PlaintextClients,
    pub(crate) clients: ClientTable,
    /// The number of produced batches that failed schema validation.
    pub(crate) schema_rejections: Arc<AtomicU64>,
    pub(crate) follower_fetches: Arc<FollowerFetches>,
}

/// The number of times that leaders have sent a consumer to a follower, and the bytes that followers have served.
#[derive(Default)]
pub(crate) struct FollowerFetches {
    pub redirects: AtomicU64,
    pub bytes: AtomicU64,
}

impl PortMetrics {
    /// Returns the clients that use a `PLAINTEXT` listener without TLS, or did so within the last minute.
    pub fn plaintext_clients(&self) -> Vec<PlaintextClient> {
        self.plaintext.list()
    }

    /// Returns what each owner uses of the totals of this port and its broker.
    pub(crate) fn usage(&self, broker: &Broker) -> Vec<Usage> {
        let mut usage = self.connection_quotas.usage();
        usage.extend(self.relayed_connections.usage());
        usage.extend(self.fetch_sessions.usage());
        usage.extend(self.memory.usage());
        usage.extend(self.batch_growth.usage(MAX_BATCH_GROWTH_BYTES));
        usage.extend(broker.share_groups().usage());
        usage.extend(broker.coordinator_usage());
        usage.extend(broker.producer_usage());
        usage.extend(broker.schema_usage());
        usage
    }
}

/// The error counts of all listeners, shared between clones. Only responses with errors take the lock.
#[derive(Clone, Default)]
pub struct RequestErrors(Arc<Mutex<BTreeMap<(ApiKey, ErrorCode), u64>>>);

impl RequestErrors {
    /// Adds the error counts of one response.
    pub fn record(&self, api: ApiKey, errors: BTreeMap<ErrorCode, u64>) {
        if errors.is_empty() {
            return;
        }
        let mut counts = self.0.lock();
        for (error, count) in errors {
            *counts.entry((api, error)).or_default() += count;
        }
    }

    pub(crate) fn counts(&self) -> BTreeMap<(ApiKey, ErrorCode), u64> {
        self.0.lock().clone()
    }
}

/// An outcome of SASL authentication that is counted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LoginEvent {
    Succeeded,
    Failed,
    Renewed,
    RenewalFailed,
    /// A connection was closed because its session had expired.
    Expired,
    /// A connection was closed because its credential had changed, or the cluster had been secured.
    Revoked,
}

/// The SASL outcomes of each listener, shared between clones.
#[derive(Clone, Default)]
pub struct LoginCounts(Arc<Mutex<LoginState>>);

#[derive(Default)]
struct LoginState {
    counts: BTreeMap<(LoginEvent, String), u64>,
    /// The start of the current second, and the number of failures in it.
    recent_failures: Option<(Instant, u64)>,
}

impl LoginCounts {
    pub(crate) fn record(&self, event: LoginEvent, listener: &str) {
        let mut state = self.0.lock();
        *state.counts.entry((event, listener.to_owned())).or_default() += 1;
    }

    pub(crate) fn get(&self, event: LoginEvent, listener: &str) -> u64 {
        let state = self.0.lock();
        state.counts.get(&(event, listener.to_owned())).copied().unwrap_or(0)
    }

    /// Returns whether another failure may be logged in the current second.
    pub(crate) fn may_log_failure(&self) -> bool {
        let mut state = self.0.lock();
        state.recent_failures.take_if(|(start, _)| start.elapsed() >= Duration::from_secs(1));
        let (_, count) = state.recent_failures.get_or_insert_with(|| (Instant::now(), 0));
        *count += 1;
        *count <= MAX_LOGIN_FAILURE_LOGS_PER_SECOND
    }
}

/// The length of a latency window. Quantiles use only the current and previous window, so that old requests do not mask
/// the current latency.
const WINDOW: Duration = Duration::from_secs(60);

/// The request latencies of all reactors. Clones share the same data.
///
/// Each reactor has its own statistics, whose lock is contended only by metric scrapes, so recording is cheap.
#[derive(Clone)]
pub struct RequestTimes(Arc<[Mutex<ByApi>]>);

/// A handle for recording the request latencies of one reactor.
#[derive(Clone)]
pub struct ReactorTimes {
    all: RequestTimes,
    reactor: usize,
}

type ByApi = BTreeMap<i16, ApiTimes>;

/// The request count and latencies of one API.
#[derive(Clone, Default)]
pub(crate) struct ApiTimes {
    pub count: u64,
    pub total: Duration,
    /// The start of the current window.
    window_start: Option<Instant>,
    /// The latencies of each `Phase`.
    current: [Latencies; 3],
    previous: [Latencies; 3],
    /// The total latencies of all windows before the current one.
    earlier: Latencies,
}

/// A part of the time between reading a request and passing its response to the write buffer.
#[derive(Clone, Copy)]
pub(crate) enum Phase {
    Total,
    /// The time until the response is ready or has to wait.
    Local,
    /// The rest, in which the response waits for replicas, records, another node or earlier responses.
    Remote,
}

impl RequestTimes {
    pub fn new(reactors: usize) -> Self {
        Self((0..reactors).map(|_| Mutex::default()).collect())
    }

    pub(crate) fn for_reactor(&self, reactor: usize) -> ReactorTimes {
        assert!(reactor < self.0.len(), "reactor index out of range");
        ReactorTimes { all: self.clone(), reactor }
    }

    /// Returns the statistics of each API that was used, summed over all reactors.
    pub(crate) fn by_api(&self) -> BTreeMap<ApiKey, ApiTimes> {
        let now = Instant::now();
        let mut sums: BTreeMap<ApiKey, ApiTimes> = BTreeMap::new();
        for reactor in &*self.0 {
            let mut apis = reactor.lock();
            for (api, times) in &mut *apis {
                let Some(api) = ApiKey::from_number(*api) else { continue };
                times.rotate_window(now);
                sums.entry(api).or_default().add(times);
            }
        }
        sums
    }

    /// Counts the completed requests of all APIs.
    pub(super) fn count_requests(&self) -> u64 {
        self.0.iter().map(|reactor| reactor.lock().values().map(|times| times.count).sum::<u64>()).sum()
    }

    /// Counts all Produce requests so far by their total latency, in one bucket for each bound and one above the last.
    pub(crate) fn count_produce_latencies(&self, bounds_seconds: &[f64]) -> Vec<u64> {
        let mut all = Latencies::default();
        for reactor in &*self.0 {
            if let Some(times) = reactor.lock().get(&ApiKey::Produce.number()) {
                all.merge(&times.earlier);
                all.merge(&times.current[Phase::Total as usize]);
            }
        }
        all.count_by_bounds(bounds_seconds)
    }
}

impl ReactorTimes {
    /// Records the latency of requests that have completed at `now`.
    pub(crate) fn record_completed(&self, requests: impl Iterator<Item = CompletedRequest>, now: Instant) {
        let mut requests = requests.peekable();
        if requests.peek().is_none() {
            return;
        }
        let mut apis = self.all.0[self.reactor].lock();
        for request in requests {
            apis.entry(request.api).or_default().record(&request, now);
        }
    }
}

impl ApiTimes {
    /// Returns a latency quantile of recent requests. `thousandths` is 990 for the 99th percentile.
    pub fn quantile(&self, phase: Phase, thousandths: u64) -> Option<Duration> {
        let mut latest = self.current[phase as usize].clone();
        latest.merge(&self.previous[phase as usize]);
        latest.quantile(thousandths)
    }

    fn record(&mut self, request: &CompletedRequest, now: Instant) {
        let total = now.saturating_duration_since(request.arrived_at);
        let remote = request.waiting_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        self.rotate_window(now);
        self.count += 1;
        self.total += total;
        self.current[Phase::Total as usize].record(total);
        self.current[Phase::Local as usize].record(total.saturating_sub(remote));
        self.current[Phase::Remote as usize].record(remote);
    }

    fn rotate_window(&mut self, now: Instant) {
        let age = now.saturating_duration_since(*self.window_start.get_or_insert(now));
        if age >= WINDOW {
            let current = std::mem::take(&mut self.current);
            self.earlier.merge(&current[Phase::Total as usize]);
            self.previous = if age < 2 * WINDOW { current } else { Default::default() };
            self.window_start = Some(now);
        }
    }

    fn add(&mut self, other: &Self) {
        self.count += other.count;
        self.total += other.total;
        self.current.iter_mut().zip(&other.current).for_each(|(own, other)| own.merge(other));
        self.previous.iter_mut().zip(&other.previous).for_each(|(own, other)| own.merge(other));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn quantiles_expire_after_two_windows_but_counts_do_not() {
        let times = RequestTimes::new(2);
        let record = |reactor: usize, latency: u64| {
            let arrived_at = Instant::now() - Duration::from_millis(latency);
            let request = CompletedRequest { api: ApiKey::Metadata.number(), arrived_at, waiting_since: None };
            times.for_reactor(reactor).record_completed([request].into_iter(), Instant::now());
        };
        let snapshot = || {
            let metadata = times.by_api().remove(&ApiKey::Metadata).unwrap();
            (metadata.count, metadata.quantile(Phase::Total, 999).map(|latency| latency.as_millis()))
        };
        tokio::time::advance(Duration::from_secs(10)).await;
        record(0, 500);
        record(1, 5);
        assert_eq!(snapshot(), (2, Some(503)));
        tokio::time::advance(WINDOW).await;
        record(1, 7);
        assert_eq!(snapshot(), (3, Some(503)), "quantiles should include the previous window");
        tokio::time::advance(WINDOW).await;
        assert_eq!(snapshot(), (3, Some(7)));
        tokio::time::advance(2 * WINDOW).await;
        assert_eq!(snapshot(), (3, None));
    }

    #[tokio::test(start_paused = true)]
    async fn produce_latency_counts_include_expired_windows() {
        let times = RequestTimes::new(2);
        let (produce, fetch) = (ApiKey::Produce, ApiKey::Fetch);
        let requests = [(0, produce, 5), (0, produce, 6), (0, produce, 500), (1, produce, 50), (1, fetch, 5)];
        for (reactor, api, latency) in requests {
            tokio::time::advance(3 * WINDOW).await;
            let arrived_at = Instant::now() - Duration::from_millis(latency);
            let request = CompletedRequest { api: api.number(), arrived_at, waiting_since: None };
            times.for_reactor(reactor).record_completed([request].into_iter(), Instant::now());
        }
        assert_eq!(times.count_produce_latencies(&[0.001, 0.01, 0.1]), [0, 2, 1, 1]);
    }
}
