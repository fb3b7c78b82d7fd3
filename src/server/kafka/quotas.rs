//! Enforces client quotas by throttling connections (KIP-219).
//!
//! A client that has exceeded a quota still gets its response at once, with `throttle_time_ms` set. Its connection is
//! then *muted*: no further request is taken from it for that long. This also slows clients that ignore the field, and
//! producers with acks=0, which get no response.
//!
//! | Quota | Charged | When exceeded |
//! |---|---|---|
//! | `producer_byte_rate` | each Produce request's size, on arrival | muted |
//! | `consumer_byte_rate` | each Fetch response's size | the next fetch returns no data; muted |
//! | `request_percentage` | the time that the connection uses on any reactor | muted |
//! | `controller_mutation_rate` | partitions created or deleted | THROTTLING_QUOTA_EXCEEDED (KIP-599); muted |
//!
//! A client could escape muting by sending each request on a new connection. The first request that a connection
//! charges to a quota is therefore *held* until the quota's earlier debt is paid.
//!
//! `security/quota.rs` selects the quotas and keeps their balances.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::info;

use super::request::api_error::ApiError;
use super::transport::disconnect::DisconnectReason;
use crate::base::cooldown::Cooldown;
use crate::base::sync::Mutex;
use crate::config::{ResolvedConfig, key};
use crate::kafka_wire::{ApiKey, ErrorCode, RequestHeader, Text};
use crate::metadata::limits::MAX_PARTITIONS_PER_REQUEST;
use crate::metadata::quotas::QuotaKind::{
    ConsumerByteRate, ControllerMutationRate, ProducerByteRate, RequestPercentage,
};
use crate::metadata::quotas::{QuotaKind, Quotas};
use crate::security::Principal;
use crate::security::quota::{self, Buckets, Limit, TokenBucket, Windows};
use crate::server::relay::ADMIN_CLIENT_ID;

/// How long a connection's first request may be held in memory because of a quota. Most clients give up after 30 s.
const MAX_QUOTA_HOLD: Duration = Duration::from_secs(30);

/// Minimum time between two log lines about the same kind of quota. The metrics count every throttled request.
const THROTTLE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The shortest time for which a client is throttled. `throttle_time_ms` cannot express a shorter delay, so such a
/// delay is carried over to the next request.
const MIN_THROTTLE: Duration = Duration::from_millis(1);

/// The client quotas of one broker. Clones share their state.
#[derive(Clone)]
pub struct ClientQuotas(Arc<Shared>);

struct Shared {
    /// Whether any quota is configured. Requests check nothing else while it is false.
    is_enabled: AtomicBool,
    quotas: watch::Sender<Arc<Quotas>>,
    windows: Windows,
    mutation_windows: Windows,
    /// The instant from which the quotas' token buckets measure time.
    started_at: Instant,
    buckets: Mutex<Buckets>,
    throttling: Mutex<Vec<Throttling>>,
}

/// How much one kind of quota has throttled clients.
#[derive(Clone)]
pub(crate) struct Throttling {
    pub kind: QuotaKind,
    pub count: u64,
    pub total: Duration,
    log_cooldown: Cooldown<Instant>,
}

impl ClientQuotas {
    pub(crate) fn new(settings: &ResolvedConfig) -> Self {
        let windows =
            |count, seconds| Windows { count: settings.number(count) as f64, seconds: settings.number(seconds) as f64 };
        let unused = |kind: &QuotaKind| Throttling {
            kind: *kind,
            count: 0,
            total: Duration::ZERO,
            log_cooldown: Cooldown::default(),
        };
        Self(Arc::new(Shared {
            is_enabled: AtomicBool::new(false),
            quotas: watch::Sender::new(Arc::default()),
            windows: windows(key!("quota.window.num"), key!("quota.window.size.seconds")),
            mutation_windows: windows(
                key!("controller.quota.window.num"),
                key!("controller.quota.window.size.seconds"),
            ),
            started_at: Instant::now(),
            buckets: Mutex::default(),
            throttling: Mutex::new(QuotaKind::FOR_CLIENTS.iter().map(unused).collect()),
        }))
    }

    /// Applies the quotas of a new metadata image to all connections, including those that are muted.
    pub(crate) fn set(&self, quotas: &Arc<Quotas>) {
        if Arc::ptr_eq(&self.0.quotas.borrow(), quotas) {
            return;
        }
        if !quotas.limits_clients() {
            *lock(&self.0.buckets) = Buckets::default();
        }
        self.0.is_enabled.store(quotas.limits_clients(), Ordering::Relaxed);
        self.0.quotas.send_replace(Arc::clone(quotas));
    }

    /// Returns the number of quota values that are in effect.
    pub(crate) fn configured(&self) -> usize {
        self.0.quotas.borrow().len()
    }

    pub(crate) fn bucket_count(&self) -> usize {
        lock(&self.0.buckets).len()
    }

    pub(crate) fn throttling(&self) -> Vec<Throttling> {
        lock(&self.0.throttling).clone()
    }

    /// Charges work that the broker does on a client's behalf, and returns how long the next such work must wait.
    pub(super) fn charge_delegated(
        &self,
        kind: QuotaKind,
        principal: &Principal,
        client_id: &str,
        amount: usize,
    ) -> Duration {
        let quotas = Arc::clone(&self.0.quotas.borrow());
        let account = self.account(&quotas, kind, principal.name(), client_id);
        let debt = self.charge(account.as_ref(), amount as f64);
        // A charge of nothing only reads the debt, which has been counted already.
        if amount > 0 && !debt.is_zero() {
            self.record_throttle(kind, principal, client_id, debt);
        }
        debt
    }

    fn account(&self, quotas: &Quotas, kind: QuotaKind, user: &str, client_id: &str) -> Option<Account> {
        let quota = quota::select(quotas, kind, user, client_id)?;
        let windows = if kind == ControllerMutationRate { self.0.mutation_windows } else { self.0.windows };
        let limit = Limit::new(kind, quota.value, windows);
        let bucket = lock(&self.0.buckets).get(&quota, limit, self.0.started_at.elapsed());
        Some(Account { kind, bucket, limit })
    }

    /// Charges the partitions that a request on the admin port creates or deletes to the `controller_mutation_rate`
    /// quota. If the quota is used up, charges nothing and returns how long the user must wait.
    pub(crate) fn admit_admin_mutations(&self, user: &str, partitions: usize) -> Result<AdminMutations, Duration> {
        let quotas = Arc::clone(&self.0.quotas.borrow());
        let account = self.account(&quotas, ControllerMutationRate, user, ADMIN_CLIENT_ID);
        let cost = self.charge_mutations(account.as_ref(), partitions, true).inspect_err(|debt| {
            self.record_throttle(ControllerMutationRate, &Principal::user(user), ADMIN_CLIENT_ID, *debt);
        })?;
        Ok(AdminMutations { quotas: self.clone(), account, cost })
    }

    /// Charges partitions to an account's `controller_mutation_rate`, for all ports, and returns the amount charged. If
    /// `is_strict` is set and the account is in debt, charges nothing and fails with the time until the debt is paid.
    fn charge_mutations(&self, account: Option<&Account>, partitions: usize, is_strict: bool) -> Result<f64, Duration> {
        let debt = self.charge(account, 0.0);
        if is_strict && partitions > 0 && !debt.is_zero() {
            return Err(debt);
        }
        let cost = partitions.min(MAX_PARTITIONS_PER_REQUEST) as f64;
        self.charge(account, cost);
        Ok(cost)
    }

    /// Charges `amount` to an account, and returns how long the client must wait to be within the quota again. Returns
    /// zero if that is less than a millisecond, or if the client has no such quota.
    fn charge(&self, account: Option<&Account>, amount: f64) -> Duration {
        let Some(account) = account else { return Duration::ZERO };
        let debt = account.bucket.charge(account.limit, amount, self.0.started_at.elapsed());
        if debt < MIN_THROTTLE { Duration::ZERO } else { debt }
    }

    fn record_throttle(&self, kind: QuotaKind, principal: &Principal, client_id: &str, time: Duration) {
        let mut all = lock(&self.0.throttling);
        let Some(throttling) = all.iter_mut().find(|throttling| throttling.kind == kind) else { return };
        throttling.count += 1;
        throttling.total = throttling.total.saturating_add(time);
        if !throttling.log_cooldown.try_start(Instant::now(), THROTTLE_LOG_INTERVAL) {
            return;
        }
        drop(all);
        info!(
            event = "kafka.client_throttled",
            quota = kind.name(),
            %principal,
            client_id = %quota::shorten(client_id).escape_debug(),
            throttle_ms = time.as_millis() as u64,
            "throttled a client that exceeded its quota"
        );
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// The quota enforcement of one connection.
pub(crate) struct Throttle {
    quotas: ClientQuotas,
    /// Absent while the cluster has no quotas.
    meter: RefCell<Option<Box<Meter>>>,
}

impl Throttle {
    pub fn new(quotas: ClientQuotas) -> Self {
        Self { quotas, meter: RefCell::default() }
    }

    /// Charges a new request to the client's quotas, and returns whether it may be handled now. If not, the connection
    /// is throttled, and must pass the same request again when the throttling ends.
    #[inline]
    pub fn admit(&self, principal: &Principal, frame: &Bytes) -> Result<bool, DisconnectReason> {
        let mut meter = self.meter.borrow_mut();
        if !self.quotas.0.is_enabled.load(Ordering::Relaxed) {
            *meter = None;
            return Ok(true);
        }
        meter.get_or_insert_with(|| Box::new(Meter::new(self.quotas.clone(), principal.clone()))).admit(frame)
    }

    #[inline]
    pub fn is_muted(&self) -> bool {
        self.meter.borrow().as_ref().is_some_and(|meter| meter.muted_until.is_some())
    }

    /// Starts measuring the connection's processing time for the `request_percentage` quota. Called whenever the
    /// connection's task wakes up.
    #[inline]
    pub fn resume(&self) {
        self.with_meter(Meter::start_clock);
    }

    /// Stops measuring the connection's processing time for the `request_percentage` quota. If the connection is
    /// throttled, arranges for its task to wake up when the throttling ends.
    #[inline]
    pub fn suspend(&self, cx: &mut Context<'_>) {
        if let Some(meter) = &mut *self.meter.borrow_mut() {
            meter.suspend(cx);
        }
    }

    /// Returns the `throttle_time_ms` for a response that is about to be sent: how long the connection stays muted.
    #[inline]
    pub fn throttle_time_ms(&self) -> i32 {
        self.with_meter(Meter::throttle_time_ms).unwrap_or(0)
    }

    /// Returns the most that one fetch should return, so that a consumer gets a steady flow instead of rare bursts.
    #[inline]
    pub fn max_fetch_bytes(&self) -> usize {
        let limit = self.with_meter(|meter| Some(meter.account(ConsumerByteRate)?.limit));
        limit.flatten().map_or(usize::MAX, |limit| limit.initial as usize)
    }

    /// Throttles the connection if earlier fetches have exceeded the `consumer_byte_rate` quota. Returns `true` in that
    /// case, and the Fetch response must then contain no records.
    #[inline]
    pub fn throttle_fetch(&self) -> bool {
        self.with_meter(|meter| meter.mute(ConsumerByteRate, meter.charge(ConsumerByteRate, 0.0))).unwrap_or(false)
    }

    #[inline]
    pub fn charge_fetch(&self, bytes: usize) {
        self.with_meter(|meter| meter.charge(ConsumerByteRate, bytes as f64));
    }

    /// Charges the partitions that a request creates or deletes to the `controller_mutation_rate` quota. Once the quota
    /// is exceeded, the remaining `items` fail with THROTTLING_QUOTA_EXCEEDED, if the request's version supports it.
    pub fn admit_mutations<T>(
        &self,
        header: &RequestHeader,
        items: &mut [Result<T, ApiError>],
        partitions: impl Fn(&T) -> usize,
    ) -> Mutations {
        let is_strict = !is_permissive_mutation(header);
        let mut mutations = Mutations { charged: Vec::new(), must_mute: !is_strict };
        self.with_meter(|meter| {
            for item in items {
                let Ok(admitted) = item else { continue };
                let account = meter.account(ControllerMutationRate);
                if let Ok(cost) = self.quotas.charge_mutations(account, partitions(admitted), is_strict) {
                    mutations.charged.push(cost);
                } else {
                    let code = ErrorCode::ThrottlingQuotaExceeded;
                    *item = Err(ApiError::new(code, code.message()));
                    // A client that only requested metadata must be able to go on producing to its other topics.
                    // A member of a streams group must be able to stay in it.
                    mutations.must_mute = !matches!(header.api, ApiKey::Metadata | ApiKey::StreamsGroupHeartbeat);
                }
            }
        });
        mutations
    }

    /// Refunds the `controller_mutation_rate` quota for partition creations and deletions that the controller rejected.
    /// May throttle the connection if the quota is still exceeded. `decided` has the controller's result for each item
    /// that `admit_mutations` accepted.
    pub fn settle_mutations<D>(
        &self,
        mutations: Mutations,
        decided: Result<&Vec<D>, &ApiError>,
        is_rejected: impl Fn(&D) -> bool,
    ) {
        self.with_meter(|meter| {
            let charged = mutations.charged.iter();
            let refund: f64 = match decided {
                Ok(decided) => charged.zip(decided).filter(|(_, it)| is_rejected(it)).map(|(cost, _)| cost).sum(),
                Err(error) if error.code == ErrorCode::RequestTimedOut => 0.0, // the command may still be applied
                Err(_) => charged.sum(),
            };
            let debt = meter.charge(ControllerMutationRate, -refund);
            if mutations.must_mute {
                meter.mute(ControllerMutationRate, debt);
            }
        });
    }

    /// Returns what a throttle on another thread needs to continue from this one, or `None` if there are no quotas.
    pub fn state(&self) -> Option<ThrottleState> {
        self.with_meter(|meter| ThrottleState {
            principal: meter.principal.clone(),
            client_id: meter.client_id.clone(),
            limits: meter.limits(),
            muted_until: meter.muted_until,
        })
    }

    /// Continues from the throttle of a connection, in order to charge a request that the connection has admitted.
    pub fn restore(&self, state: ThrottleState) {
        let mut meter = Meter::new(self.quotas.clone(), state.principal.clone());
        meter.client_id.clone_from(&state.client_id);
        meter.open_accounts();
        meter.merge(&state);
        *self.meter.borrow_mut() = Some(Box::new(meter));
    }

    /// Mutes the connection for as long as the throttle that has charged its request on another thread.
    pub fn merge(&self, state: &ThrottleState) {
        self.with_meter(|meter| meter.merge(state));
    }

    #[inline]
    fn with_meter<R>(&self, act: impl FnOnce(&mut Meter) -> R) -> Option<R> {
        let mut meter = self.meter.borrow_mut();
        let meter = meter.as_deref_mut()?;
        meter.apply_changes();
        Some(act(meter))
    }
}

/// The part of a [`Throttle`] that accompanies a request to another thread and back. The balances are shared already.
pub(crate) struct ThrottleState {
    principal: Principal,
    client_id: Option<Text>,
    /// The limits from which `muted_until` was calculated.
    limits: Vec<(QuotaKind, Limit)>,
    muted_until: Option<Instant>,
}

/// The partition creations or deletions that one request has charged to the `controller_mutation_rate` quota. They are
/// kept so that those which the controller rejects can be refunded.
#[must_use]
pub(crate) struct Mutations {
    charged: Vec<f64>,
    must_mute: bool,
}

/// The amount that one request on the admin port has charged to the `controller_mutation_rate` quota.
pub(crate) struct AdminMutations {
    quotas: ClientQuotas,
    account: Option<Account>,
    cost: f64,
}

impl AdminMutations {
    /// Takes the charge back, because the controller rejected the request.
    pub(crate) fn refund(self) {
        self.quotas.charge(self.account.as_ref(), -self.cost);
    }
}

/// Returns whether a request creates or deletes partitions in a version that predates THROTTLING_QUOTA_EXCEEDED.
fn is_permissive_mutation(header: &RequestHeader) -> bool {
    match header.api {
        ApiKey::CreateTopics => header.version < 6,
        ApiKey::DeleteTopics => header.version < 5,
        ApiKey::CreatePartitions => header.version < 3,
        _ => false,
    }
}

/// A quota that applies to a connection, and the token bucket that tracks its usage.
struct Account {
    kind: QuotaKind,
    bucket: Arc<TokenBucket>,
    limit: Limit,
}

/// The quotas that apply to one connection, and its throttling state. It exists only while the cluster has quotas.
struct Meter {
    quotas: ClientQuotas,
    changes: watch::Receiver<Arc<Quotas>>,
    principal: Principal,
    /// The client id of the latest request, or `None` before the first one.
    client_id: Option<Text>,
    accounts: Vec<Account>,
    /// The kinds of quota that this connection has already used. Only the first request for each kind has to wait for
    /// usage that other connections have run up.
    used: Vec<QuotaKind>,
    /// Whether a request is waiting for the throttling to end. It is already charged, and must not be charged again.
    is_holding: bool,
    /// The start of the processing time that has not yet been charged to the `request_percentage` quota.
    running_since: Option<Instant>,
    muted_until: Option<Instant>,
    /// Completes when the connection's throttling ends or the quotas change.
    alarm: Option<LocalBoxFuture<'static, ()>>,
}

impl Meter {
    fn new(quotas: ClientQuotas, principal: Principal) -> Self {
        Self {
            changes: quotas.0.quotas.subscribe(),
            quotas,
            principal,
            client_id: None,
            accounts: Vec::new(),
            used: Vec::new(),
            is_holding: false,
            running_since: None,
            muted_until: None,
            alarm: None,
        }
    }

    fn admit(&mut self, frame: &Bytes) -> Result<bool, DisconnectReason> {
        if std::mem::take(&mut self.is_holding) {
            return Ok(true);
        }
        let header = RequestHeader::decode(frame.clone()).ok().map(|(header, _)| header);
        let client_id = header.as_ref().and_then(|header| header.client_id.clone()).unwrap_or_default();
        if self.client_id.as_ref() != Some(&client_id) {
            self.client_id = Some(client_id.detached());
            self.used.clear();
            self.open_accounts();
        }
        self.apply_changes();
        let is_produce = header.as_ref().is_some_and(|header| header.api == ApiKey::Produce);
        self.hold_if_first(RequestPercentage)?;
        if header.as_ref().is_some_and(is_permissive_mutation) {
            self.hold_if_first(ControllerMutationRate)?;
        }
        if is_produce {
            self.hold_if_first(ProducerByteRate)?;
            let debt = self.charge(ProducerByteRate, frame.len() as f64);
            if !self.is_holding {
                self.mute(ProducerByteRate, debt);
            }
        }
        if !self.is_holding {
            self.throttle_reactor_time(); // requests without a response must be throttled too
        }
        Ok(!self.is_holding)
    }

    /// Delays the connection's first request under this kind of quota if other connections have already exceeded the
    /// quota. Returns an error if the delay would be longer than `MAX_QUOTA_HOLD`.
    fn hold_if_first(&mut self, kind: QuotaKind) -> Result<(), DisconnectReason> {
        if self.used.contains(&kind) {
            return Ok(());
        }
        self.used.push(kind);
        let debt = self.charge(kind, 0.0);
        self.is_holding |= self.mute(kind, debt);
        if debt > MAX_QUOTA_HOLD { Err(DisconnectReason::QuotaExceeded { quota: kind.name() }) } else { Ok(()) }
    }

    fn open_accounts(&mut self) {
        let quotas = Arc::clone(&self.changes.borrow_and_update());
        let user = self.principal.name();
        let client_id = self.client_id.as_deref().unwrap_or_default();
        let accounts =
            QuotaKind::FOR_CLIENTS.iter().filter_map(|kind| self.quotas.account(&quotas, *kind, user, client_id));
        self.accounts = accounts.collect();
        self.start_clock();
    }

    /// Applies any change of the cluster's quotas to this connection. If its own limits have changed, its throttling
    /// ends, because the delay was calculated from the old limits. Any remaining excess usage throttles its next
    /// request.
    fn apply_changes(&mut self) {
        if !self.changes.has_changed().unwrap_or(false) {
            return;
        }
        let before = self.limits();
        self.open_accounts();
        if self.limits() != before {
            self.muted_until = None;
        }
    }

    fn limits(&self) -> Vec<(QuotaKind, Limit)> {
        self.accounts.iter().map(|account| (account.kind, account.limit)).collect()
    }

    /// Takes over the throttling of another meter, unless it has ended or was calculated from other limits.
    fn merge(&mut self, state: &ThrottleState) {
        if self.limits() == state.limits {
            let remaining = state.muted_until.filter(|until| *until > Instant::now());
            self.muted_until = self.muted_until.max(remaining);
        }
    }

    fn account(&self, kind: QuotaKind) -> Option<&Account> {
        self.accounts.iter().find(|account| account.kind == kind)
    }

    /// Charges `amount` to a quota; see [`ClientQuotas::charge`].
    fn charge(&self, kind: QuotaKind, amount: f64) -> Duration {
        self.quotas.charge(self.account(kind), amount)
    }

    /// Stops taking requests from the connection for at least the duration `debt`. Returns `false` if `debt` is zero.
    fn mute(&mut self, kind: QuotaKind, debt: Duration) -> bool {
        if debt.is_zero() {
            return false;
        }
        let now = Instant::now();
        let added = (now + debt).saturating_duration_since(self.muted_until.map_or(now, |until| until.max(now)));
        self.muted_until = self.muted_until.max(Some(now + debt));
        if added >= MIN_THROTTLE {
            self.quotas.record_throttle(kind, &self.principal, self.client_id.as_deref().unwrap_or_default(), added);
        }
        true
    }

    fn start_clock(&mut self) {
        if self.account(RequestPercentage).is_some() {
            self.running_since.get_or_insert_with(Instant::now);
        }
    }

    /// Charges the connection's processing time to the `request_percentage` quota, and returns how long to throttle it.
    fn stop_clock(&mut self) -> Duration {
        let elapsed = self.running_since.take().map(|since| since.elapsed().as_secs_f64());
        elapsed.map_or(Duration::ZERO, |seconds| self.charge(RequestPercentage, seconds))
    }

    /// Throttles the connection if its processing time has exceeded the `request_percentage` quota.
    fn throttle_reactor_time(&mut self) {
        let debt = self.stop_clock();
        self.mute(RequestPercentage, debt);
        self.start_clock();
    }

    fn throttle_time_ms(&mut self) -> i32 {
        self.throttle_reactor_time();
        let Some(until) = self.muted_until else { return 0 };
        let ms = until.saturating_duration_since(Instant::now()).as_micros().div_ceil(1_000);
        i32::try_from(ms).unwrap_or(i32::MAX).max(1)
    }

    fn suspend(&mut self, cx: &mut Context<'_>) {
        while let Some(until) = self.muted_until {
            let alarm = self.alarm.get_or_insert_with(|| Box::pin(wait_for_unmute(until, self.changes.clone())));
            if alarm.as_mut().poll(cx).is_pending() {
                break;
            }
            self.alarm = None;
            self.apply_changes();
            self.muted_until = self.muted_until.filter(|until| *until > Instant::now());
            if self.muted_until.is_none() {
                cx.waker().wake_by_ref();
            }
        }
        self.stop_clock();
    }
}

async fn wait_for_unmute(until: Instant, mut changes: watch::Receiver<Arc<Quotas>>) {
    tokio::select! {
        biased;
        _ = changes.changed() => {}
        () = sleep_until(until) => {}
    }
}

#[cfg(test)]
mod tests;
