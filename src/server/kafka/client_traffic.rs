//! Counts the requests, the bytes and the throttled time of each client, for `dohle top`.
//!
//! A client is a principal, a client id and an IP address. Each connection has counters that only it writes, so a
//! request takes no lock. The connection joins its client at its first request, and leaves its totals there when it
//! closes. A measurement therefore includes connections that open or close while it runs.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::base::sync::Mutex;
use crate::grpc::admin::ClientRates;
use crate::kafka_wire::RequestHeader;
use crate::security::Principal;

/// Clients whose traffic a broker counts separately, and the part of a client id that it keeps.
const MAX_TRACKED_CLIENTS: usize = 10_000;
const MAX_TRACKED_CLIENT_ID_BYTES: usize = 255;

/// How long a broker keeps the counters of a client without connections. It exceeds the longest measurement.
const CLOSED_CLIENT_RETENTION: Duration = Duration::from_secs(15);

/// The size of the length prefix, which request frames no longer have when they are counted.
const LENGTH_PREFIX_BYTES: usize = 4;

/// The minimum time between two searches for expired clients, so that new connections do not each scan a full table.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The clients of a broker. Clones share the table.
#[derive(Clone, Default)]
pub(crate) struct ClientTable(Arc<Mutex<TableState>>);

#[derive(Default)]
struct TableState {
    clients: BTreeMap<ClientKey, TrackedClient>,
    next_connection: u64,
    expired_at: Option<Instant>,
}

/// A client's principal, client id and address. `None` stands for all clients that did not fit in the table.
type ClientKey = Option<Arc<(Principal, String, IpAddr)>>;

/// The number of requests, request bytes, response bytes, and microseconds of throttling.
type Totals = [u64; 4];

struct TrackedClient {
    /// The number of the client's first connection. A client that expires and returns gets another one.
    serial: u64,
    open: BTreeMap<u64, Arc<Counters>>,
    closed: Totals,
    last_close: Instant,
}

/// The counters of one connection. The alignment keeps the counters of different reactors in different cache lines.
#[derive(Default)]
#[repr(align(64))]
struct Counters {
    requests: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    /// The connection locks this only when its throttling starts or ends.
    throttled: Mutex<ThrottledTime>,
}

/// The time for which quotas have muted a connection. A measurement includes the current period, which can outlast it.
#[derive(Default)]
struct ThrottledTime {
    ended: Duration,
    since: Option<Instant>,
}

impl ThrottledTime {
    fn total(&self) -> Duration {
        self.ended + self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

/// Counts the traffic of one connection. Dropping it records that the connection has closed.
pub(crate) struct TrafficMeter {
    table: ClientTable,
    address: IpAddr,
    counters: Arc<Counters>,
    /// The connection's client and number, from its first request on.
    entry: Option<(ClientKey, u64)>,
    is_throttled: Cell<bool>,
}

impl ClientTable {
    pub fn meter(&self, address: IpAddr) -> TrafficMeter {
        TrafficMeter {
            table: self.clone(),
            address: address.to_canonical(),
            counters: Arc::default(),
            entry: None,
            is_throttled: Cell::new(false),
        }
    }

    /// Waits for `duration`, and returns the rates of the clients that had traffic in that time.
    pub async fn measure(&self, duration: Duration) -> Vec<ClientRates> {
        let before: BTreeMap<u64, Totals> = self.lock().clients.values().map(|it| (it.serial, it.totals())).collect();
        let start = Instant::now();
        sleep(duration).await;
        let after: Vec<_> = self.lock().clients.iter().map(|(key, it)| (key.clone(), it.serial, it.totals())).collect();
        let seconds = start.elapsed().as_secs_f64();
        let to_rates = |(key, serial, new): (ClientKey, u64, Totals)| {
            let old = before.get(&serial).copied().unwrap_or_default();
            if new == old {
                return None;
            }
            let [requests, bytes_in, bytes_out, throttled_micros] =
                std::array::from_fn(|i| new[i].saturating_sub(old[i]) as f64 / seconds);
            let (principal, client_id, address) = match key.as_deref() {
                Some((principal, id, address)) => (principal.as_str().to_owned(), id.clone(), address.to_string()),
                None => (String::new(), "(others)".to_owned(), String::new()),
            };
            let throttled_ms = throttled_micros / 1_000.0;
            Some(ClientRates { principal, client_id, address, requests, bytes_in, bytes_out, throttled_ms })
        };
        after.into_iter().filter_map(to_rates).collect()
    }

    /// Adds a connection to a client. Returns the key under which it is counted, and its number.
    fn add(&self, key: ClientKey, counters: Arc<Counters>) -> (ClientKey, u64) {
        let mut table = self.lock();
        let now = Instant::now();
        if table.expired_at.is_none_or(|at| now - at >= EXPIRY_INTERVAL) {
            table.clients.retain(|_, it| !it.open.is_empty() || now - it.last_close < CLOSED_CLIENT_RETENTION);
            table.expired_at = Some(now);
        }
        let key =
            if table.clients.len() < MAX_TRACKED_CLIENTS || table.clients.contains_key(&key) { key } else { None };
        let number = table.next_connection;
        table.next_connection += 1;
        let new = || TrackedClient { serial: number, open: BTreeMap::new(), closed: [0; 4], last_close: now };
        table.clients.entry(key.clone()).or_insert_with(new).open.insert(number, counters);
        (key, number)
    }

    fn lock(&self) -> MutexGuard<'_, TableState> {
        self.0.lock()
    }
}

impl TrackedClient {
    fn totals(&self) -> Totals {
        self.open.values().fold(self.closed, |totals, counters| counters.add_to(totals))
    }
}

impl Counters {
    fn add_to(&self, totals: Totals) -> Totals {
        let own = [
            self.requests.load(Ordering::Relaxed),
            self.bytes_in.load(Ordering::Relaxed),
            self.bytes_out.load(Ordering::Relaxed),
            self.throttled.lock().total().as_micros() as u64,
        ];
        std::array::from_fn(|i| totals[i] + own[i])
    }
}

/// Adds to a counter that has only one writer, which is cheaper than an atomic addition.
fn increase(counter: &AtomicU64, amount: usize) {
    counter.store(counter.load(Ordering::Relaxed) + amount as u64, Ordering::Relaxed);
}

impl TrafficMeter {
    pub fn on_request(&mut self, principal: &Principal, frame: &Bytes) {
        if self.entry.is_none() {
            self.register(principal, frame);
        }
        increase(&self.counters.requests, 1);
        increase(&self.counters.bytes_in, LENGTH_PREFIX_BYTES + frame.len());
    }

    pub fn on_response(&mut self, bytes: usize) {
        increase(&self.counters.bytes_out, bytes);
    }

    /// Notes whether a quota holds the connection back from now on.
    pub fn set_throttled(&self, is_throttled: bool) {
        if self.is_throttled.replace(is_throttled) != is_throttled {
            let mut time = self.counters.throttled.lock();
            let ended = time.total();
            *time = ThrottledTime { ended, since: is_throttled.then(Instant::now) };
        }
    }

    #[cold]
    fn register(&mut self, principal: &Principal, frame: &Bytes) {
        let client_id = RequestHeader::decode(frame.clone()).ok().and_then(|(header, _)| header.client_id);
        let client_id = client_id.as_deref().unwrap_or_default();
        let client_id = client_id[..client_id.floor_char_boundary(MAX_TRACKED_CLIENT_ID_BYTES)].to_owned();
        let key = Arc::new((principal.clone(), client_id, self.address));
        self.entry = Some(self.table.add(Some(key), Arc::clone(&self.counters)));
    }
}

impl Drop for TrafficMeter {
    fn drop(&mut self) {
        let Some((key, number)) = &self.entry else { return };
        if let Some(client) = self.table.lock().clients.get_mut(key) {
            client.open.remove(number);
            (client.closed, client.last_close) = (self.counters.add_to(client.closed), Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures_util::future::join;

    use super::*;

    /// Opens a connection that sends one request of 14 bytes plus the client id, and gets a response of 100 bytes.
    fn connect(table: &ClientTable, client_id: &str) -> TrafficMeter {
        let length = u16::try_from(client_id.len()).unwrap().to_be_bytes();
        let frame = [&[0, 18, 0, 0, 0, 0, 0, 1][..], &length, client_id.as_bytes()].concat(); // ApiVersions v0
        let mut meter = table.meter(Ipv4Addr::LOCALHOST.into());
        meter.on_request(&Principal::user("alice"), &frame.into());
        meter.on_response(100);
        meter
    }

    /// Returns the client ids and rates that a measurement of two seconds reports for the traffic of `act`.
    async fn measure(table: &ClientTable, act: impl FnOnce()) -> Vec<(String, [f64; 3])> {
        let (clients, ()) = join(table.measure(Duration::from_secs(2)), async { act() }).await;
        clients.into_iter().map(|it| (it.client_id, [it.requests, it.bytes_in, it.bytes_out])).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn rates_include_closed_connections_but_no_earlier_traffic() {
        let table = ClientTable::default();
        let (_idle, mut reader) = (connect(&table, "idle"), connect(&table, "reader"));
        let rates = measure(&table, || {
            (0..4).for_each(|_| drop(connect(&table, "cron")));
            reader.on_response(50);
            drop(reader);
        });
        assert_eq!(rates.await, [("cron".into(), [2.0, 36.0, 200.0]), ("reader".into(), [0.0, 0.0, 25.0])]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttled_client_is_reported_even_without_traffic() {
        let table = ClientTable::default();
        let meter = connect(&table, "loader");
        meter.set_throttled(true);
        assert_eq!(table.measure(Duration::from_secs(2)).await[0].throttled_ms, 1_000.0);
        meter.set_throttled(false);
        assert_eq!(table.measure(Duration::from_secs(2)).await.len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_expires_during_a_measurement_starts_at_zero() {
        let table = ClientTable::default();
        (0..5).for_each(|_| drop(connect(&table, "cron")));
        tokio::time::advance(CLOSED_CLIENT_RETENTION).await;
        assert_eq!(measure(&table, || drop(connect(&table, "cron"))).await, [("cron".into(), [0.5, 9.0, 50.0])]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_table_counts_further_clients_together_until_some_expire() {
        let table = ClientTable::default();
        (0..MAX_TRACKED_CLIENTS).for_each(|index| drop(connect(&table, &index.to_string())));
        let rates = measure(&table, || drop(["ab", "cd"].map(|id| connect(&table, id)))).await;
        assert_eq!(rates, [("(others)".into(), [1.0, 16.0, 100.0])]);
        tokio::time::advance(CLOSED_CLIENT_RETENTION).await;
        let rates = measure(&table, || drop(connect(&table, &"ü".repeat(200)))).await;
        assert_eq!((table.lock().clients.len(), &rates[0].0), (1, &"ü".repeat(127)));
    }
}
