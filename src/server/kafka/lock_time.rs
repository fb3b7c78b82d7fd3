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

use tokio::time::{Instant, Sleep, sleep_until};
use tracing::warn;

use crate::base::cooldown::Cooldown;
use crate::base::executor::Executor;
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::kafka_wire::ApiKey;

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
    ApiKey::AlterShareGroupOffsets,
    ApiKey::DeleteShareGroupOffsets,
    ApiKey::InitProducerId,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
    ApiKey::DescribeTransactions,
];

/// The debts of all principals on one broker.
pub(super) struct LockTime {
    executor: Arc<dyn Executor>,
    created_at: Instant,
    /// The second, counted from `created_at`, before which the CPU time of calls is measured.
    measure_until: AtomicU64,
    /// Whether `paid_at` has entries. Requests check nothing else while it is false.
    has_debts: AtomicBool,
    /// The time at which each principal will have paid its debt.
    paid_at: Mutex<BTreeMap<Owner, Instant>>,
    warnings: Mutex<Cooldown<Instant>>,
}

impl LockTime {
    pub(super) fn new(executor: Arc<dyn Executor>) -> Self {
        Self {
            executor,
            created_at: Instant::now(),
            measure_until: AtomicU64::new(0),
            has_debts: AtomicBool::new(false),
            paid_at: Mutex::default(),
            warnings: Mutex::default(),
        }
    }

    /// Returns the timer for one call that `owner` makes into a coordinator.
    pub(super) fn timer(self: &Arc<Self>, owner: &Owner) -> LockTimer {
        LockTimer((!owner.is_cluster()).then(|| (Arc::clone(self), owner.clone())))
    }

    /// Returns until when a request of `owner` with this API key must wait, or `None` if it may start now.
    pub(super) fn find_pause_end(&self, owner: &Owner, api: i16) -> Option<Instant> {
        if !self.has_debts.load(Ordering::Relaxed) || !PAUSED_APIS.iter().any(|paused| paused.number() == api) {
            return None;
        }
        let now = Instant::now();
        let mut paid_at = self.paid_at.lock();
        paid_at.retain(|_, at| *at > now);
        self.has_debts.store(!paid_at.is_empty(), Ordering::Relaxed);

        let debt = paid_at.get(owner)?.duration_since(now);
        (debt > CREDIT).then(|| now + (debt - CREDIT))
    }

    /// Waits until a request may start. Another request of `owner` may start first and cause a new pause.
    pub(super) async fn wait(&self, owner: &Owner, api: i16) {
        while let Some(end) = self.find_pause_end(owner, api) {
            sleep_until(end).await;
        }
    }

    fn is_measuring(&self, now: Instant) -> bool {
        now.duration_since(self.created_at).as_secs() < self.measure_until.load(Ordering::Relaxed)
    }

    fn start_measuring(&self) {
        let until = self.created_at.elapsed() + MEASURING_TIME;
        self.measure_until.store(until.as_secs(), Ordering::Relaxed);
    }

    fn charge(&self, owner: &Owner, held: Duration) {
        if held < MIN_SLOW_CALL {
            return;
        }
        let now = Instant::now();
        let mut paid_at = self.paid_at.lock();
        let old_debt = paid_at.get(owner).map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        let debt = (old_debt + held * DEBT_FACTOR).min(CREDIT + MAX_PAUSE);
        paid_at.insert(owner.clone(), now + debt);
        self.has_debts.store(true, Ordering::Relaxed);
        drop(paid_at);

        if debt > CREDIT && self.warnings.lock().try_start(now, WARNING_INTERVAL) {
            warn!(
                event = "coordinator.principal_paused",
                principal = %owner.as_str().escape_debug(),
                wait_ms = (debt - CREDIT).as_millis() as u64,
                "delayed a principal's requests because its earlier ones kept the coordinators busy for too long"
            );
        }
    }
}

/// Charges one call to its principal. It is empty if that principal is exempt.
pub(super) struct LockTimer(Option<(Arc<LockTime>, Owner)>);

impl LockTimer {
    /// Runs `call`. The caller must hold the coordinator's lock already.
    pub(super) fn measure<T>(self, call: impl FnOnce() -> T) -> T {
        let Some((lock_time, owner)) = self.0 else { return call() };
        let started = Instant::now();
        let cpu_time_before = lock_time.is_measuring(started).then(|| lock_time.executor.thread_cpu_time());
        let outcome = call();

        // A call cannot have used more CPU time than has passed.
        if started.elapsed() >= MIN_SLOW_CALL {
            lock_time.start_measuring();
            if let Some(before) = cpu_time_before {
                lock_time.charge(&owner, lock_time.executor.thread_cpu_time().saturating_sub(before));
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
    use std::sync::mpsc::sync_channel;

    use tokio::time::{advance, pause};

    use super::*;
    use crate::base::executor::tests::StubExecutor;

    const COMMIT: i16 = ApiKey::OffsetCommit.number();

    #[tokio::test(start_paused = true)]
    async fn slow_calls_get_a_quarter_of_the_time() {
        const CALL: Duration = Duration::from_millis(100);
        let lock_time = LockTime::new(Arc::new(StubExecutor::default()));
        let eve = Owner::new("User:eve");
        let started = Instant::now();
        for _ in 0..100 {
            lock_time.wait(&eve, COMMIT).await;
            advance(CALL).await;
            lock_time.charge(&eve, CALL);
        }
        assert!((37..=40).contains(&started.elapsed().as_secs()), "the calls took {:?}", started.elapsed());

        assert!(lock_time.find_pause_end(&eve, COMMIT).is_some());
        assert_eq!(lock_time.find_pause_end(&eve, ApiKey::Produce.number()), None);
        assert_eq!(lock_time.find_pause_end(&Owner::new("User:bob"), COMMIT), None);
    }

    #[tokio::test]
    async fn calls_after_a_slow_one_are_charged_for_work_but_not_for_waiting() {
        let executor = Arc::new(StubExecutor::default());
        let lock_time = Arc::new(LockTime::new(Arc::<StubExecutor>::clone(&executor)));
        let owner = Owner::new("User:ada");

        // Each call blocks as an append to a stalled disk does.
        let (_sender, receiver) = sync_channel::<()>(1);
        let call = |cpu_time: Duration| {
            lock_time.timer(&owner).measure(|| {
                *executor.thread_cpu_time.lock() += cpu_time;
                receiver.recv_timeout(MIN_SLOW_CALL * 2).unwrap_err();
            });
        };

        // The first call is not measured, and the second only waits.
        call(CREDIT);
        call(Duration::ZERO);
        assert!(!lock_time.has_debts.load(Ordering::Relaxed));

        call(CREDIT);
        assert!(lock_time.find_pause_end(&owner, COMMIT).is_some());

        pause();
        advance(MEASURING_TIME).await;
        lock_time.timer(&owner).measure(|| ());
        assert!(!lock_time.is_measuring(Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn short_calls_are_free() {
        let lock_time = LockTime::new(Arc::new(StubExecutor::default()));
        let owner = Owner::new("User:ada");
        for _ in 0..10_000 {
            lock_time.charge(&owner, MIN_SLOW_CALL / 2);
        }
        assert_eq!(lock_time.find_pause_end(&owner, COMMIT), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_very_slow_call_causes_one_limited_pause_and_is_then_forgotten() {
        let lock_time = LockTime::new(Arc::new(StubExecutor::default()));
        let owner = Owner::new("User:ada");
        lock_time.charge(&owner, Duration::from_secs(60));
        assert_eq!(lock_time.find_pause_end(&owner, COMMIT), Some(Instant::now() + MAX_PAUSE));

        advance(MAX_PAUSE + CREDIT).await;
        assert_eq!(lock_time.find_pause_end(&owner, COMMIT), None);
        assert!(!lock_time.has_debts.load(Ordering::Relaxed));
    }
}
