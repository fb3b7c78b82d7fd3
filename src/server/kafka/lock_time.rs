//! Limits the share of time for which one principal's slow requests hold the locks of the coordinators.
//!
//! Limits on sizes bound one call into a coordinator, but a tiny request can repeat a call that visits a whole group or
//! transaction. Other network threads wait for that lock, so taking turns at each thread does not help.
//!
//! A call that takes at least [`MIN_SLOW_CALL`] therefore adds a multiple of its time to its principal's debt, which is
//! paid as time passes. While the debt exceeds [`CREDIT`], the principal's requests to coordinators wait before they
//! start, and hold no lock. They wait in three places:
//!
//! - In their connection's read buffer ([`ConnectionPause`]), so that pipelined requests keep their order.
//! - On a background reactor, because many requests may have been queued there before the debt arose.
//! - Before each query of a request that reads many groups.
//!
//! Only requests like the slow ones wait, which means those with the same [`CallKind`]. The sessions of a principal's
//! other groups would otherwise expire. A deadline for each request cannot serve instead, because a client could then
//! start one slow call on each of its connections whenever the deadline passes. A client can also invent groups, so
//! all of its requests wait once [`MAX_SLOW_KINDS`] have been slow.
//!
//! Only CPU time counts. A call also takes long if its append waits for the disk, or if its thread waits for a core.
//! The principal has not caused that, and pausing it would hold back its heartbeats until the machine has recovered.
//!
//! Reading a thread's CPU time is a system call, so the broker only does that for [`MEASURING_TIME`] after any call has
//! taken long. An ordinary call costs two readings of the clock, and takes no lock here. As with turns, the cluster's
//! own owner is exempt. In the simulator, a call uses no CPU time, so no request ever waits here.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, Sleep, sleep_until};
use tracing::warn;

use crate::base::cooldown::Cooldown;
use crate::base::executor::Executor;
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::kafka_wire::reader::Reader;
use crate::kafka_wire::{ApiKey, RequestHeader};

/// Shorter calls are free, however many there are, because others wait for only one of them at a time.
const MIN_SLOW_CALL: Duration = Duration::from_millis(10);

/// How long CPU time is measured after a call that took long. The call that starts such a period is free, so the period
/// is far longer than any call.
const MEASURING_TIME: Duration = Duration::from_secs(60);

/// The debt for each unit of time in a slow call. A principal can thus hold the locks for a quarter of the time.
const DEBT_FACTOR: u32 = 4;

/// The debt that causes no pause. It lets a large group rebalance at full speed.
const CREDIT: Duration = Duration::from_secs(2);

/// The limit of one pause. It is below the shortest default session timeout, so that a single slow call does not cost
/// the principal its members.
const MAX_PAUSE: Duration = Duration::from_secs(3);

/// The number of slow kinds from which all requests of a principal wait, and how long a kind counts as slow. The
/// first slow call of a kind has not waited, so these limit how often a principal can exceed its share.
const MAX_SLOW_KINDS: usize = 10;
const SLOW_KIND_TIME: Duration = Duration::from_secs(60);

/// The minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The APIs that wait during a pause. ListGroups and ListTransactions need not, because they read in short steps.
const PAUSED_APIS: &[ApiKey] = &[
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::OffsetDelete,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::DescribeGroups,
    ApiKey::DeleteGroups,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::ConsumerGroupDescribe,
    ApiKey::ShareGroupHeartbeat,
    ApiKey::ShareGroupDescribe,
    ApiKey::StreamsGroupHeartbeat,
    ApiKey::StreamsGroupDescribe,
    ApiKey::AlterShareGroupOffsets,
    ApiKey::DeleteShareGroupOffsets,
    ApiKey::InitProducerId,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
    ApiKey::DescribeTransactions,
];

/// The APIs that a group's members need, whose kind includes the group. Their requests start with its id.
///
/// Newer versions of OffsetFetch start with a list of groups instead. They wait before the query for each group.
const MEMBER_APIS: &[ApiKey] = &[
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::ShareGroupHeartbeat,
    ApiKey::StreamsGroupHeartbeat,
];

/// The API of a request and, for [`MEMBER_APIS`], its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CallKind {
    api: ApiKey,
    /// A checksum of the group's id. A collision only makes more requests wait.
    group: Option<u32>,
}

impl CallKind {
    pub(super) fn new(api: ApiKey, group: Option<&str>) -> Self {
        let group = group.filter(|_| MEMBER_APIS.contains(&api));
        Self { api, group: group.map(|id| crc32c::crc32c(id.as_bytes())) }
    }

    /// Returns `None` if the header is invalid, which closes the connection anyway.
    fn read(frame: &Bytes) -> Option<Self> {
        let (header, body) = RequestHeader::decode(frame.clone()).ok()?;
        let group = Reader::new(body, header.api.is_flexible(header.version)).text("group_id").ok();
        Some(Self::new(header.api, group.as_deref()))
    }
}

/// The debt of one principal, and the requests that have caused it.
struct Debt {
    paid_at: Instant,
    /// The latest slow kinds, each with the time until which it counts as slow. The oldest comes first.
    slow: Vec<(CallKind, Instant)>,
}

impl Debt {
    fn delays(&self, kind: CallKind, now: Instant) -> bool {
        let current = || self.slow.iter().filter(|(_, until)| *until > now);
        current().count() >= MAX_SLOW_KINDS || current().any(|(slow, _)| *slow == kind)
    }

    fn add_kind(&mut self, kind: CallKind, now: Instant) {
        self.slow.retain(|(slow, _)| *slow != kind);
        if self.slow.len() == MAX_SLOW_KINDS {
            self.slow.remove(0);
        }
        self.slow.push((kind, now + SLOW_KIND_TIME));
    }
}

/// The debts of all principals on one broker.
pub(super) struct LockTime {
    executor: Arc<dyn Executor>,
    created_at: Instant,
    /// The second, counted from `created_at`, before which the CPU time of calls is measured.
    measure_until: AtomicU64,
    /// Whether any debt is unpaid. Requests check nothing else while it is false.
    has_debts: AtomicBool,
    /// The principals that have made slow calls recently.
    debts: Mutex<BTreeMap<Owner, Debt>>,
    warnings: Mutex<Cooldown<Instant>>,
}

impl LockTime {
    pub(super) fn new(executor: Arc<dyn Executor>) -> Self {
        Self {
            executor,
            created_at: Instant::now(),
            measure_until: AtomicU64::new(0),
            has_debts: AtomicBool::new(false),
            debts: Mutex::default(),
            warnings: Mutex::default(),
        }
    }

    /// Returns the timer for one call that `owner` makes into a coordinator.
    pub(super) fn timer(self: &Arc<Self>, owner: &Owner, kind: CallKind) -> LockTimer {
        LockTimer((!owner.is_cluster()).then(|| (Arc::clone(self), owner.clone(), kind)))
    }

    /// Like `find_pause_end`, for a request that has not been decoded.
    pub(super) fn find_frame_pause_end(&self, owner: &Owner, api: i16, frame: &Bytes) -> Option<Instant> {
        if !self.may_pause(api) {
            return None;
        }
        self.find_pause_end(owner, CallKind::read(frame)?)
    }

    /// Returns until when a request of `owner` must wait, or `None` if it may start now.
    pub(super) fn find_pause_end(&self, owner: &Owner, kind: CallKind) -> Option<Instant> {
        if !self.may_pause(kind.api.number()) {
            return None;
        }
        let now = Instant::now();
        let mut debts = self.debts.lock();
        debts.retain(|_, debt| debt.paid_at + SLOW_KIND_TIME > now);
        self.has_debts.store(debts.values().any(|debt| debt.paid_at > now), Ordering::Relaxed);

        let debt = debts.get(owner).filter(|debt| debt.delays(kind, now))?;
        let unpaid = debt.paid_at.saturating_duration_since(now);
        (unpaid > CREDIT).then(|| now + (unpaid - CREDIT))
    }

    /// Waits until a request may start. Another request of `owner` may start first and cause a new pause.
    pub(super) async fn wait(&self, owner: &Owner, kind: CallKind) {
        while let Some(end) = self.find_pause_end(owner, kind) {
            sleep_until(end).await;
        }
    }

    fn may_pause(&self, api: i16) -> bool {
        self.has_debts.load(Ordering::Relaxed) && PAUSED_APIS.iter().any(|paused| paused.number() == api)
    }

    fn is_measuring(&self, now: Instant) -> bool {
        now.duration_since(self.created_at).as_secs() < self.measure_until.load(Ordering::Relaxed)
    }

    fn start_measuring(&self) {
        let until = self.created_at.elapsed() + MEASURING_TIME;
        self.measure_until.store(until.as_secs(), Ordering::Relaxed);
    }

    fn charge(&self, owner: &Owner, kind: CallKind, held: Duration) {
        if held < MIN_SLOW_CALL {
            return;
        }
        let now = Instant::now();
        let mut debts = self.debts.lock();
        let debt = debts.entry(owner.clone()).or_insert_with(|| Debt { paid_at: now, slow: Vec::new() });
        let unpaid = (debt.paid_at.saturating_duration_since(now) + held * DEBT_FACTOR).min(CREDIT + MAX_PAUSE);
        debt.paid_at = now + unpaid;
        debt.add_kind(kind, now);
        self.has_debts.store(true, Ordering::Relaxed);
        drop(debts);

        if unpaid > CREDIT && self.warnings.lock().try_start(now, WARNING_INTERVAL) {
            warn!(
                event = "coordinator.principal_paused",
                principal = %owner.as_str().escape_debug(),
                wait_ms = (unpaid - CREDIT).as_millis() as u64,
                "delayed a principal's requests because its earlier ones kept the coordinators busy for too long"
            );
        }
    }
}

/// Charges one call to its principal. It is empty if that principal is exempt.
pub(super) struct LockTimer(Option<(Arc<LockTime>, Owner, CallKind)>);

impl LockTimer {
    /// Runs `call`. The caller must hold the coordinator's lock already.
    pub(super) fn measure<T>(self, call: impl FnOnce() -> T) -> T {
        let Some((lock_time, owner, kind)) = self.0 else { return call() };
        let started = Instant::now();
        let cpu_time_before = lock_time.is_measuring(started).then(|| lock_time.executor.thread_cpu_time());
        let outcome = call();

        // A call cannot have used more CPU time than has passed.
        if started.elapsed() >= MIN_SLOW_CALL {
            lock_time.start_measuring();
            if let Some(before) = cpu_time_before {
                lock_time.charge(&owner, kind, lock_time.executor.thread_cpu_time().saturating_sub(before));
            }
        }
        outcome
    }
}

/// The wait of a connection whose next request may not start yet.
#[derive(Default)]
pub(super) struct ConnectionPause(RefCell<Option<Pin<Box<Sleep>>>>);

impl ConnectionPause {
    pub(super) fn start(&self, end: Instant) {
        *self.0.borrow_mut() = Some(Box::pin(sleep_until(end)));
    }

    pub(super) fn is_active(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Ends the pause if its time has come, and arranges for the connection's task to be polled after that.
    pub(super) fn poll(&self, cx: &mut Context<'_>) {
        let ended = self.0.borrow_mut().take_if(|timer| timer.as_mut().poll(cx).is_ready());
        if ended.is_some() {
            cx.waker().wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;
    use crate::base::executor::tests::StubExecutor;

    const COMMIT: CallKind = CallKind { api: ApiKey::OffsetCommit, group: Some(7) };

    #[tokio::test(start_paused = true)]
    async fn slow_calls_get_a_quarter_of_the_time() {
        const CALL: Duration = Duration::from_millis(100);
        let lock_time = LockTime::new(Arc::new(StubExecutor::default()));
        let eve = Owner::new("User:eve");
        let started = Instant::now();
        for _ in 0..100 {
            lock_time.wait(&eve, COMMIT).await;
            advance(CALL).await;
            lock_time.charge(&eve, COMMIT, CALL);
        }
        assert!((37..=40).contains(&started.elapsed().as_secs()), "the calls took {:?}", started.elapsed());

        assert!(lock_time.find_pause_end(&eve, COMMIT).is_some());
        assert_eq!(lock_time.find_pause_end(&eve, CallKind::new(ApiKey::Produce, None)), None);
        assert_eq!(lock_time.find_pause_end(&Owner::new("User:bob"), COMMIT), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_group_does_not_delay_the_other_groups_of_its_principal() {
        let lock_time = LockTime::new(Arc::new(StubExecutor::default()));
        let owner = Owner::new("User:ada");
        lock_time.charge(&owner, CallKind::new(ApiKey::Heartbeat, Some("a")), CREDIT);

        // These are the starts of Heartbeat requests in version 0, and in version 4, which is flexible.
        let is_paused = |frame: &'static [u8]| {
            lock_time.find_frame_pause_end(&owner, ApiKey::Heartbeat.number(), &Bytes::from_static(frame)).is_some()
        };
        assert!(is_paused(&[0, 12, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, b'a']));
        assert!(is_paused(&[0, 12, 0, 4, 0, 0, 0, 1, 0, 0, 0, 2, b'a']));
        assert!(!is_paused(&[0, 12, 0, 4, 0, 0, 0, 1, 0, 0, 0, 2, b'b']));
        assert_eq!(lock_time.find_pause_end(&owner, CallKind::new(ApiKey::OffsetCommit, Some("a"))), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_group_for_each_slow_call_is_no_escape() {
        const CALL: Duration = Duration::from_millis(100);
        let lock_time = LockTime::new(Arc::new(StubExecutor::default()));
        let eve = Owner::new("User:eve");
        let started = Instant::now();
        for number in 0..1_000 {
            let kind = CallKind::new(ApiKey::JoinGroup, Some(format!("group-{number}").as_str()));
            lock_time.wait(&eve, kind).await;
            advance(CALL).await;
            lock_time.charge(&eve, kind, CALL);
        }
        assert!(started.elapsed().as_secs() >= 395, "the calls took {:?}", started.elapsed());
        assert_eq!(lock_time.debts.lock()[&eve].slow.len(), MAX_SLOW_KINDS);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_after_a_slow_one_are_charged_for_work_but_not_for_waiting() {
        let executor = Arc::new(StubExecutor::default());
        let lock_time = Arc::new(LockTime::new(Arc::<StubExecutor>::clone(&executor)));
        let owner = Owner::new("User:ada");

        // Time passes in each call, as in an append to a stalled disk. The first poll of `advance` moves the clock.
        let call = |cpu_time: Duration| {
            lock_time.timer(&owner, COMMIT).measure(|| {
                *executor.thread_cpu_time.lock() += cpu_time;
                assert!(advance(MIN_SLOW_CALL * 2).now_or_never().is_none());
            });
        };

        // The first call is not measured, and the second only waits.
        call(CREDIT);
        call(Duration::ZERO);
        assert!(!lock_time.has_debts.load(Ordering::Relaxed));

        call(CREDIT);
        assert!(lock_time.find_pause_end(&owner, COMMIT).is_some());

        advance(MEASURING_TIME).await;
        lock_time.timer(&owner, COMMIT).measure(|| ());
        assert!(!lock_time.is_measuring(Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn short_calls_are_free() {
        let lock_time = LockTime::new(Arc::new(StubExecutor::default()));
        let owner = Owner::new("User:ada");
        for _ in 0..10_000 {
            lock_time.charge(&owner, COMMIT, MIN_SLOW_CALL / 2);
        }
        assert_eq!(lock_time.find_pause_end(&owner, COMMIT), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_very_slow_call_causes_one_limited_pause_and_is_then_forgotten() {
        let lock_time = LockTime::new(Arc::new(StubExecutor::default()));
        let owner = Owner::new("User:ada");
        lock_time.charge(&owner, COMMIT, Duration::from_secs(60));
        assert_eq!(lock_time.find_pause_end(&owner, COMMIT), Some(Instant::now() + MAX_PAUSE));

        advance(MAX_PAUSE + CREDIT).await;
        assert_eq!(lock_time.find_pause_end(&owner, COMMIT), None);
        assert!(!lock_time.has_debts.load(Ordering::Relaxed));
    }
}
