//! Makes principals take turns at a reactor.
//!
//! A runtime polls its ready tasks in order, and looks for I/O only after dozens of them. A principal with hundreds of
//! costly tasks would therefore delay everyone else by hundreds of polls.
//!
//! [`Turns`] adds up the time that each owner spends in polls. Once that reaches [`SLICE`], the owner's futures wait in
//! a line, and only the first one is scheduled. It yields, so that the runtime looks for I/O and runs the other ready
//! tasks, and then starts a new slice. An owner thus delays the others by one slice and one poll at a time.
//!
//! That is not enough where one poll can take seconds, because another owner's request needs several polls, and each
//! would wait for a long one. With [`Turns::with_pauses`], an owner that overran its slice therefore pauses for as long
//! as the overrun took, or until no other owner has a future on the reactor.
//!
//! An owner can keep its own line as long as it likes, so its futures may be polled seconds after they are woken. Hence
//! the rule for all code that they can reach:
//!
//! > A future that runs in a principal's turns never holds, and is never granted while it sleeps, a lock or permit that
//! > another principal needs, beyond its own fair share.
//!
//! Tokio's `Mutex`, `Semaphore`, bounded channels and `notify_one` all hand over to the first waiter, whether or not it
//! runs. Principals must therefore not share them, and use one of these instead:
//!
//! - A queue or a share of their own: a `FairQueue` that limits the share of each principal, or a `Ledger`.
//! - `Reactor::run` and `Worker::submit`, whose queues take a waiting item without polling its sender.
//! - A separate task that does the work or holds the permits, while callers only wait for a result, as in `SharedWork`.
//! - A check that never waits, and is repeated after `notify_waiters` or a change of a `watch`.
//!
//! A node also works for a principal apart from its connections: it writes markers, and handles the requests that other
//! brokers send on that principal's behalf. Such work takes turns in the same way, through [`run_for`].
//!
//! In the simulator, no time passes during a poll, so no future ever waits here.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout_at};

use super::ledger::Owner;
use super::sync::Mutex;

/// How long an owner may run before it yields. A yield costs a system call, which is negligible in comparison.
pub(crate) const SLICE: Duration = Duration::from_millis(1);

/// An overrun below this causes no pause, because timers are too coarse for it. Most slices end with such an overrun.
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// The limit of one pause. A poll also seems long if the process was suspended, which is not the owner's fault.
const MAX_PAUSE: Duration = Duration::from_secs(5);

thread_local! {
    /// The turns of [`run_for`]. They belong to the thread, because a task does not know which reactor runs it.
    static DETACHED_WORK: Turns = Turns::default();
}

/// Runs work that this node does for `owner` apart from its connections, in that owner's turns at the current thread.
/// The cluster's work does not wait for turns, and neither do its connections.
///
/// Wrap a whole task or request. Calls must not be nested, because the outer one would wait in line behind the inner
/// one, and would then never poll it.
pub(crate) async fn run_for<F: Future + Unpin>(owner: &Owner, work: F) -> F::Output {
    if owner.is_cluster() {
        return work.await;
    }
    let turns = DETACHED_WORK.with(Turns::clone);
    turns.run(owner, work).await
}

/// The owners that have futures on one reactor. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Turns {
    entries: Arc<Mutex<BTreeMap<Owner, Entry>>>,
    /// Notified when the last future of an owner ends. It is `None` if owners never pause.
    departures: Option<Arc<Notify>>,
}

#[derive(Default)]
struct Entry {
    /// The number of the owner's futures. The entry is removed with the last one, unless the owner owes a pause.
    futures: usize,
    slice: Arc<OwnerSlice>,
}

/// The state that the futures of one owner share.
#[derive(Default)]
struct OwnerSlice {
    /// The time spent in polls since the owner last yielded. Only the reactor's thread uses it.
    spent_nanos: AtomicU64,
    /// The line of futures that wait for a new slice. Tokio grants this lock in the order of arrival.
    line: tokio::sync::Mutex<()>,
    /// When the pause for the owner's last overrun ends.
    pause_end: Mutex<Option<Instant>>,
}

/// Keeps an owner's entry alive for one future.
struct Member {
    turns: Turns,
    owner: Owner,
    slice: Arc<OwnerSlice>,
}

impl Turns {
    /// Creates turns in which an owner pauses after an overrun. They suit futures that are single requests. An idle
    /// connection is a future too, so on a data reactor an owner would pause for others that have nothing to do.
    pub(crate) fn with_pauses() -> Self {
        Self { entries: Arc::default(), departures: Some(Arc::default()) }
    }

    /// Runs `future` in the turns of `owner`. The caller must poll the result whenever it is woken, or drop it, because
    /// the owner's other futures may be waiting behind it.
    pub(crate) fn run<F: Future>(&self, owner: &Owner, future: F) -> impl Future<Output = F::Output> + use<F> {
        let member = self.join(owner);
        // An async block that pinned the future itself would reserve room for it twice.
        let mut future = Box::pin(future);
        async move {
            let slice = &member.slice;
            let output = loop {
                let run_until_spent = poll_fn(|cx| {
                    if slice.is_spent() {
                        return Poll::Ready(None);
                    }
                    let started = Instant::now();
                    let outcome = future.as_mut().poll(cx);
                    slice.charge(started.elapsed());
                    if member.turns.departures.is_some() {
                        slice.schedule_pause();
                    }
                    outcome.map(Some)
                });
                if let Some(output) = run_until_spent.await {
                    break output;
                }
                member.wait_for_next_slice().await;
            };

            // The entry must outlast the tasks that are ready now. Otherwise each of many futures that end in their
            // first poll would find a new entry, with a full slice.
            if slice.is_spent() {
                yield_now().await;
            }
            drop(member);
            output
        }
    }

    fn join(&self, owner: &Owner) -> Member {
        let mut entries = self.entries.lock();
        let entry = entries.entry(owner.clone()).or_default();
        entry.futures += 1;
        Member { turns: self.clone(), owner: owner.clone(), slice: Arc::clone(&entry.slice) }
    }
}

impl OwnerSlice {
    fn is_spent(&self) -> bool {
        Duration::from_nanos(self.spent_nanos.load(Ordering::Relaxed)) >= SLICE
    }

    fn charge(&self, time: Duration) {
        self.spent_nanos.fetch_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Starts a pause if the poll that has just ended overran the slice.
    fn schedule_pause(&self) {
        let spent = Duration::from_nanos(self.spent_nanos.load(Ordering::Relaxed));
        let overrun = spent.saturating_sub(SLICE);
        if overrun >= MIN_PAUSE {
            *self.pause_end.lock() = Some(Instant::now() + overrun.min(MAX_PAUSE));
        }
    }

    /// Returns the end of the owner's pause, unless it has passed.
    fn pending_pause_end(&self) -> Option<Instant> {
        let end: Option<Instant> = *self.pause_end.lock();
        end.filter(|end| *end > Instant::now())
    }
}

impl Member {
    /// Waits in line until the owner has time left.
    async fn wait_for_next_slice(&self) {
        let _first_in_line = self.slice.line.lock().await;
        // An earlier future may have started a slice and left some of it. If each future yielded, an owner with many
        // cheap ones would get a single poll for each costly poll of another owner.
        if self.slice.is_spent() {
            // The yield comes first, so that the reactor spawns the requests which arrived during a long poll.
            yield_now().await;
            self.pause().await;
            self.slice.spent_nanos.store(0, Ordering::Relaxed);
        }
    }

    /// Waits until the owner's pause has ended, or no other owner has a future.
    async fn pause(&self) {
        let Some(departures) = &self.turns.departures else { return };

        // A task that yields is queued again before the reactor spawns new tasks. The requests that arrived during the
        // long poll have therefore not joined yet, and the owner may only seem to be alone.
        if self.slice.pending_pause_end().is_some() && self.is_alone() {
            sleep(MIN_PAUSE).await;
        }

        while let Some(end) = self.slice.pending_pause_end() {
            let departure = departures.notified();
            if self.is_alone() || timeout_at(end, departure).await.is_err() {
                return;
            }
        }
    }

    fn is_alone(&self) -> bool {
        let entries = self.turns.entries.lock();
        entries.iter().all(|(owner, entry)| *owner == self.owner || entry.futures == 0)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let mut entries = self.turns.entries.lock();
        let entry = entries.get_mut(&self.owner).expect("an entry should exist while it has members");
        entry.futures -= 1;
        if entry.futures > 0 {
            return;
        }
        if let Some(departures) = &self.turns.departures {
            // An owner must not escape its pause by sending one request at a time. A later departure removes its entry.
            entries.retain(|_, entry| entry.futures > 0 || entry.slice.pending_pause_end().is_some());
            departures.notify_waiters();
        } else {
            entries.remove(&self.owner);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::future::pending;
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt;
    use tokio::task::JoinSet;
    use tokio::time::{advance, timeout};

    use super::*;

    /// Keeps the thread busy for one slice. The clock must not be paused.
    pub(crate) fn spend_slice() {
        let started = Instant::now();
        while started.elapsed() < SLICE {
            std::hint::spin_loop();
        }
    }

    #[tokio::test]
    async fn many_ready_futures_delay_another_owner_by_one_poll() {
        const FUTURES: usize = 100;
        let turns = Turns::default();
        let costly_polls = Arc::new(AtomicUsize::new(0));
        let mut attack = JoinSet::new();
        for _ in 0..FUTURES {
            let turns = turns.clone();
            let costly_polls = Arc::clone(&costly_polls);
            let costly = async move {
                spend_slice();
                costly_polls.fetch_add(1, Ordering::Relaxed);
            };
            // Each future joins only when its task starts, and ends in its first poll.
            attack.spawn(async move { turns.run(&Owner::new("User:mallory"), costly).await });
        }

        // A task that yields is woken together with those that wait for I/O, so it measures their delay.
        let count_longest_delay = async move {
            let mut seen = 0;
            let mut longest: usize = 0;
            while seen < FUTURES {
                let polls = costly_polls.load(Ordering::Relaxed);
                longest = longest.max(polls - seen);
                seen = polls;
                yield_now().await;
            }
            longest
        };
        let mut victim = JoinSet::new();
        victim.spawn(turns.run(&Owner::new("User:ada"), count_longest_delay));

        // The victim's own slice can end too, which costs it a further turn.
        let longest = victim.join_next().await.unwrap().unwrap();
        assert!(longest <= 3, "the victim waited for {longest} polls");
        attack.join_all().await;
        assert!(turns.entries.lock().is_empty(), "the entries should end with their futures");
    }

    #[tokio::test]
    async fn separate_tasks_of_one_owner_share_the_turns_of_their_thread() {
        const TASKS: usize = 100;
        let costly_polls = Arc::new(AtomicUsize::new(0));
        let mut attack = JoinSet::new();
        for _ in 0..TASKS {
            let costly_polls = Arc::clone(&costly_polls);
            let costly = Box::pin(async move {
                spend_slice();
                costly_polls.fetch_add(1, Ordering::Relaxed);
            });
            attack.spawn(async move { run_for(&Owner::new("User:mallory"), costly).await });
        }

        // The victim's task is the last in the runtime's queue.
        let count_polls = Box::pin(async move { costly_polls.load(Ordering::Relaxed) });
        let mut victim = JoinSet::new();
        victim.spawn(async move { run_for(&Owner::new("User:ada"), count_polls).await });
        let waited_for = victim.join_next().await.unwrap().unwrap();
        assert!(waited_for <= 3, "the victim waited for {waited_for} polls");
        attack.join_all().await;
    }

    const OVERRUN: Duration = Duration::from_secs(1);

    /// Runs a future that overruns its slice in a single poll, and returns how long the owner's next future waits.
    async fn measure_pause(turns: &Turns, overrun: Duration) -> Duration {
        let owner = Owner::new("User:mallory");
        // The paused clock advances in the first poll of `advance`.
        turns.run(&owner, async { advance(SLICE + overrun).now_or_never() }).await;
        let ended = Instant::now();
        turns.run(&owner, async { ended.elapsed() }).await
    }

    #[tokio::test(start_paused = true)]
    async fn an_owner_pauses_for_its_overrun_even_after_its_future_has_ended() {
        let turns = Turns::with_pauses();
        let other = turns.run(&Owner::new("User:ada"), pending::<()>());
        for (overrun, expected) in [(OVERRUN, OVERRUN), (10 * MAX_PAUSE, MAX_PAUSE)] {
            let pause = measure_pause(&turns, overrun).await;
            assert!((expected..expected + 5 * SLICE).contains(&pause), "the pause took {pause:?}");
        }
        drop(other);
        assert!(turns.entries.lock().is_empty(), "the entries should end with their pauses");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_when_the_owner_is_alone() {
        let turns = Turns::with_pauses();
        let pause = measure_pause(&turns, OVERRUN).await;
        assert!(pause < 5 * MIN_PAUSE, "the pause took {pause:?}");

        // The other owner leaves halfway through the pause.
        let other = timeout(OVERRUN + OVERRUN / 2, turns.run(&Owner::new("User:ada"), pending::<()>()));
        let turns_of_other = async move { other.await.is_err() };
        let (pause, _) = tokio::join!(measure_pause(&turns, OVERRUN), turns_of_other);
        assert!((OVERRUN / 4..OVERRUN * 3 / 4).contains(&pause), "the pause took {pause:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_owner_pauses_for_a_future_that_joins_just_after_its_yield() {
        let turns = Turns::with_pauses();
        let join_late = async {
            for _ in 0..10 {
                yield_now().await;
            }
            let other = turns.run(&Owner::new("User:ada"), pending::<()>());
            timeout(2 * OVERRUN, other).await.is_err()
        };
        let (pause, _) = tokio::join!(measure_pause(&turns, OVERRUN), join_late);
        assert!(pause >= OVERRUN, "the pause took {pause:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn owners_do_not_pause_by_default() {
        let turns = Turns::default();
        let _other = turns.run(&Owner::new("User:ada"), pending::<()>());
        assert_eq!(measure_pause(&turns, OVERRUN).await, Duration::ZERO);
    }

    #[tokio::test]
    async fn a_dropped_future_leaves_the_line() {
        let turns = Turns::default();
        let owner = Owner::new("User:ada");
        let mut first = Box::pin(turns.run(&owner, async {
            spend_slice();
            pending::<()>().await;
        }));
        // The first poll spends the slice, and the second one takes the front of the line.
        for _ in 0..2 {
            assert!(poll_fn(|cx| Poll::Ready(first.as_mut().poll(cx))).await.is_pending());
        }
        let mut second = Box::pin(turns.run(&owner, async { 7 }));
        assert!(poll_fn(|cx| Poll::Ready(second.as_mut().poll(cx))).await.is_pending());

        drop(first);
        assert_eq!(second.await, 7);
        assert!(turns.entries.lock().is_empty());
    }
}
