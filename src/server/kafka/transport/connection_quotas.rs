//! Limits on the number of connections (in total, per listener, per address) and on the rate of accepting them.
//!
//! As in Kafka, a connection over the broker's or the listener's limit waits until another one closes, and one over the
//! rate limit is delayed. In both cases the listener stops accepting other connections. A connection over the limit for
//! its IP address is closed; `max.connections.per.ip.overrides` sets that limit for specific addresses.
//!
//! Each connection is charged to its principal, who may use only a share of the broker's and the listener's limits
//! (`base/ledger.rs`). A connection beyond that share is closed, because waiting would hold up the listener.
//!
//! All limits can change at runtime. If the broker's limit, which covers all listeners, drops below the number of open
//! connections, those idle for longest are closed. Listener and address limits apply only to new connections.

mod address_rates;
mod limits;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use self::address_rates::AddressRates;
use super::timeouts::LastUse;
use crate::base::cooldown::Cooldown;
use crate::base::ledger::{Ledger, LimitExceeded, Owner, Usage};
use crate::base::sync::Mutex;
use crate::metadata::quotas::Quotas;

pub use limits::ConnectionLimits;
use limits::{MAX_CONNECTIONS, MAX_PER_IP};

/// The connection limits of a broker, and the connections that count against them. Clones share their state.
#[derive(Clone)]
pub struct ConnectionQuotas(Arc<Shared>);

/// The connection quotas as they apply to one listener.
pub(crate) struct ListenerQuota {
    listener: String,
    quotas: ConnectionQuotas,
}

/// A permit for one open connection. Dropping it frees capacity for another connection.
pub(crate) struct ConnectionSlot {
    id: u64,
    ip: IpAddr,
    owner: Owner,
    listener: String,
    handle: Arc<SlotHandle>,
    quotas: ConnectionQuotas,
}

/// The reason why a connection is closed instead of served.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ConnectionRejection {
    #[error("its address has reached {MAX_PER_IP}")]
    AddressLimit,
    #[error("its address has exceeded its connection_creation_rate quota")]
    AddressRate,
    #[error(transparent)]
    Share(LimitExceeded),
}

/// The number of rejections for one reason, and when the next one may be logged.
#[derive(Default)]
struct RejectionCount {
    count: u64,
    log_cooldown: Cooldown<Instant>,
}

struct Shared {
    state: Mutex<QuotaState>,
    /// Notified when a connection has closed or the limits have changed.
    changed: Notify,
}

/// The limits, the open connections, and their counts per listener and per address.
struct QuotaState {
    limits: ConnectionLimits,
    connections: BTreeMap<u64, OpenConnection>,
    next_id: u64,
    listeners: BTreeMap<String, ListenerState>,
    per_address: BTreeMap<IpAddr, usize>,
    ledger: Ledger,
    rate: RateLimiter,
    address_rates: AddressRates,
    rejections: BTreeMap<&'static str, RejectionCount>,
}

struct ListenerState {
    ledger: Ledger,
    rate: RateLimiter,
}

struct OpenConnection {
    handle: Arc<SlotHandle>,
    is_evicted: bool,
}

struct SlotHandle {
    last_use: LastUse,
    evict: Notify,
    is_plaintext: AtomicBool,
}

impl ConnectionQuotas {
    pub fn new(limits: ConnectionLimits) -> Self {
        limits.warn_about_host_names();
        let unused = || ListenerState { ledger: Ledger::new("listener_connections"), rate: RateLimiter::default() };
        let listeners = limits.listeners().map(|name| (name.to_owned(), unused())).collect();
        let state = QuotaState {
            ledger: Ledger::new(limits.resource()),
            limits,
            connections: BTreeMap::new(),
            next_id: 0,
            listeners,
            per_address: BTreeMap::new(),
            rate: RateLimiter::default(),
            address_rates: AddressRates::default(),
            rejections: BTreeMap::new(),
        };
        Self(Arc::new(Shared { state: Mutex::new(state), changed: Notify::new() }))
    }

    /// Returns the quota of a listener. Panics if the listener is unknown.
    pub(crate) fn for_listener(&self, listener: &str) -> ListenerQuota {
        assert!(self.state().listeners.contains_key(listener), "no connection limits exist for this listener");
        ListenerQuota { listener: listener.to_owned(), quotas: self.clone() }
    }

    /// Replaces the limits, and closes connections if there are too many now.
    pub(crate) fn set_limits(&self, limits: ConnectionLimits) {
        let mut state = self.state();
        if state.limits != limits {
            limits.warn_about_host_names();
            state.limits = limits;
            state.evict_excess();
            self.0.changed.notify_waiters();
        }
    }

    /// Applies the quotas of `ip` entities to new connections.
    pub(crate) fn set_address_rates(&self, quotas: &Arc<Quotas>) {
        self.state().address_rates.set(quotas);
    }

    /// Closes the connections that were marked with [`ConnectionSlot::mark_plaintext`].
    pub(crate) fn evict_plaintext(&self) {
        for OpenConnection { handle, .. } in self.state().connections.values() {
            if handle.is_plaintext.load(Ordering::SeqCst) {
                handle.evict.notify_one();
            }
        }
    }

    /// Returns the number of open connections of each listener.
    pub(crate) fn open_connections(&self) -> Vec<(String, u64)> {
        self.state().listeners.iter().map(|(name, listener)| (name.clone(), listener.ledger.used())).collect()
    }

    /// Returns the number of open connections of each owner.
    pub(crate) fn usage(&self) -> Vec<Usage> {
        let state = self.state();
        state.ledger.usage(state.limits.for_principals() as u64)
    }

    /// Returns the number of refused connections for each reason.
    pub(crate) fn rejections(&self) -> Vec<(&'static str, u64)> {
        self.state().rejections.iter().map(|(reason, rejections)| (*reason, rejections.count)).collect()
    }

    fn state(&self) -> MutexGuard<'_, QuotaState> {
        self.0.state.lock()
    }
}

impl ListenerQuota {
    /// Waits until the rate and connection limits allow another connection, and returns its slot.
    pub async fn acquire(&self, ip: IpAddr, owner: &Owner) -> Result<ConnectionSlot, ConnectionRejection> {
        self.wait_for_rate().await;
        self.wait_for_slot(ip, owner).await
    }

    /// Counts a new connection against the quota of its address. If that is exceeded, returns how long to hold the
    /// connection before closing it.
    pub fn throttle_address(&self, ip: IpAddr) -> Option<Duration> {
        self.quotas.state().address_rates.throttle(ip.to_canonical(), Instant::now())
    }

    /// Counts a refused connection. Logs at most one a second for each reason, because a client can cause many.
    pub fn report_rejection(&self, from: SocketAddr, rejection: &ConnectionRejection) {
        let reason = match rejection {
            ConnectionRejection::AddressLimit => "address_limit",
            ConnectionRejection::AddressRate => "address_rate",
            ConnectionRejection::Share(_) => "principal_share",
        };
        let mut state = self.quotas.state();
        let rejections = state.rejections.entry(reason).or_default();
        rejections.count += 1;
        if !rejections.log_cooldown.try_start(Instant::now(), SECOND) {
            return;
        }
        drop(state);

        let listener = &self.listener;
        let reason = rejection.to_string();
        warn!(event = "kafka.too_many_connections", listener, %from, reason, "refused a connection");
    }

    /// Waits until the rate limits allow another connection.
    pub async fn wait_for_rate(&self) {
        let listener = &self.listener;
        let delay = self.quotas.state().delay(listener, Instant::now());
        if !delay.is_zero() {
            debug!(
                event = "kafka.accept_delayed",
                listener,
                ms = delay.as_millis(),
                "delayed a connection to enforce the rate limit"
            );
            sleep(delay).await;
        }
    }

    /// Waits until the connection limits allow another connection, and returns its slot.
    pub async fn wait_for_slot(&self, ip: IpAddr, owner: &Owner) -> Result<ConnectionSlot, ConnectionRejection> {
        let listener = &self.listener;
        let mut has_warned = false;
        loop {
            let mut changed = pin!(self.quotas.0.changed.notified());
            changed.as_mut().enable(); // register before checking the limits, so that no notification is missed
            if let Some(outcome) = self.try_acquire(ip.to_canonical(), owner) {
                return outcome;
            }
            if !std::mem::replace(&mut has_warned, true) {
                warn!(
                    event = "kafka.connection_limit_reached",
                    listener, "stopped accepting connections because the {MAX_CONNECTIONS} limit was reached"
                );
            }
            changed.await;
        }
    }

    /// Tries to acquire a slot. Returns `None` while the broker or the listener is at its connection limit.
    pub fn try_acquire(&self, ip: IpAddr, owner: &Owner) -> Option<Result<ConnectionSlot, ConnectionRejection>> {
        let mut state = self.quotas.state();
        if !state.has_capacity(&self.listener) {
            return None;
        }
        if state.per_address.get(&ip).copied().unwrap_or(0) >= state.limits.for_address(ip) {
            return Some(Err(ConnectionRejection::AddressLimit));
        }
        if let Err(rejection) = state.check_share(&self.listener, owner) {
            return Some(Err(ConnectionRejection::Share(rejection)));
        }
        let (id, handle) = state.register(&self.listener, ip, owner);
        let listener = self.listener.clone();
        Some(Ok(ConnectionSlot { id, ip, owner: owner.clone(), listener, handle, quotas: self.quotas.clone() }))
    }
}

impl ConnectionSlot {
    /// Returns the connection's last-use timestamp, which determines the order of eviction.
    pub fn last_use(&self) -> LastUse {
        self.handle.last_use.clone()
    }

    /// Marks the connection as one that must close when the cluster starts to require TLS.
    pub fn mark_plaintext(&self) {
        self.handle.is_plaintext.store(true, Ordering::SeqCst);
    }

    /// Waits until this connection must close, because `max.connections` was lowered or TLS is now required.
    pub async fn evicted(&self) {
        self.handle.evict.notified().await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.quotas.state().unregister(self.id, &self.listener, self.ip, &self.owner);
        self.quotas.0.changed.notify_waiters();
    }
}

impl QuotaState {
    /// Counts a new connection against the rate limits, and returns how long it must wait.
    fn delay(&mut self, listener: &str, now: Instant) -> Duration {
        let own = self.listeners.get_mut(listener).expect("the listener is registered");
        let [broker_rate, listener_rate] = self.limits.max_rates(listener);
        self.rate.delay(broker_rate, now).max(own.rate.delay(listener_rate, now))
    }

    fn has_capacity(&self, listener: &str) -> bool {
        self.connections.len() < self.limits.for_broker()
            && self.listeners[listener].ledger.used() < self.limits.for_listener(listener) as u64
    }

    /// Checks that another connection of `owner` leaves room for other principals.
    fn check_share(&self, listener: &str, owner: &Owner) -> Result<(), LimitExceeded> {
        // As in Kafka, only the configured limits apply to the clients of an open cluster.
        if owner.is_cluster() {
            return Ok(());
        }
        self.ledger.check(owner, 1, self.limits.for_principals() as u64)?;
        self.listeners[listener].ledger.check(owner, 1, self.limits.for_listener(listener) as u64)
    }

    fn register(&mut self, listener: &str, ip: IpAddr, owner: &Owner) -> (u64, Arc<SlotHandle>) {
        let handle =
            SlotHandle { last_use: LastUse::now(), evict: Notify::new(), is_plaintext: AtomicBool::new(false) };
        let handle = Arc::new(handle);
        let id = self.next_id;
        self.next_id += 1;
        self.connections.insert(id, OpenConnection { handle: Arc::clone(&handle), is_evicted: false });
        self.listeners.get_mut(listener).expect("the listener is registered").ledger.add(owner, 1);
        self.ledger.add(owner, 1);
        *self.per_address.entry(ip).or_default() += 1;
        (id, handle)
    }

    fn unregister(&mut self, id: u64, listener: &str, ip: IpAddr, owner: &Owner) {
        self.connections.remove(&id);
        self.listeners.get_mut(listener).expect("a listener should outlive its connections").ledger.subtract(owner, 1);
        self.ledger.subtract(owner, 1);
        if let Some(count) = self.per_address.get_mut(&ip) {
            *count -= 1;
            if *count == 0 {
                self.per_address.remove(&ip);
            }
        }
    }

    /// Signals the connections over the broker's limit to close, starting with those idle for longest.
    fn evict_excess(&mut self) {
        let mut open: Vec<_> = self.connections.values_mut().filter(|connection| !connection.is_evicted).collect();
        let excess = open.len().saturating_sub(self.limits.for_broker());
        open.sort_by_key(|connection| connection.handle.last_use.get());
        for connection in open.into_iter().take(excess) {
            connection.is_evicted = true;
            connection.handle.evict.notify_one();
        }
    }
}

const SECOND: Duration = Duration::from_secs(1);

/// The connection rate limiter of one listener or of the broker.
///
/// Connections over the rate are delayed, never rejected. Each waits for at most one second, so even a rate of 0 does
/// not block a listener. Kafka has the same maximum delay (`quota.window.size.seconds`), but allows bursts of ten
/// seconds' worth.
#[derive(Default)]
pub(crate) struct RateLimiter {
    /// Each accepted connection moves this time forward. New connections must wait if it is too far in the future.
    spent_until: Option<Instant>,
}

impl RateLimiter {
    /// Counts a new connection, and returns how long it must wait.
    pub fn delay(&mut self, per_second: u32, now: Instant) -> Duration {
        let interval = SECOND / per_second.max(1);
        let spent_until = self.spent_until.map_or(now, |until| until.max(now).min(now + SECOND)) + interval;
        self.spent_until = Some(spent_until);
        spent_until.saturating_duration_since(now + SECOND)
    }
}

#[cfg(test)]
mod tests;
