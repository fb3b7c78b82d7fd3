//! Shares the thread of an HTTP port between its callers.
//!
//! Each connection is a task, and so is each HTTP/2 stream. They run in nested [`Turns`]:
//!
//! ```text
//! thread ─┬─ a principal ─────────────────────────────── a connection ── its tasks
//!         └─ all without a login ── a source address ─── a connection ── its tasks
//! ```
//!
//! At each level, those that are busy take turns. More streams therefore give a connection no more time, more
//! connections give a principal or an address no more, and more addresses take nothing from the principals. A health
//! probe or a login waits for a turn of each busy address, and of each busy connection from its own address.
//!
//! A connection belongs to the first principal who logs in on it. Handlers must follow the rule in `base/turns.rs`.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use futures_util::future::maybe_done;
use tracing::error;

use super::credentials::ConnectionInfo;
use crate::base::executor::{BoxFuture, Executor, Task};
use crate::base::ledger::Owner;
use crate::base::network::client_network;
use crate::base::sync::Mutex;
use crate::base::turns::Turns;

/// The tasks of one connection's streams. A stream that its client has reset no longer counts against HTTP/2's limit of
/// open streams, but its task remains until its next turn. This limit is four times as high, and further streams are
/// reset.
const MAX_STREAM_TASKS: usize = 400;

/// The turns of one port. Clones share them.
#[derive(Clone)]
pub(super) struct Scheduler {
    executor: Arc<dyn Executor>,
    /// The connections without a login are one owner here, which is `Owner::CLUSTER`.
    principals: Turns,
    addresses: Turns,
}

/// The tasks of one connection. Dropping this cancels those of its streams.
pub(super) struct ConnectionTasks {
    turns: Arc<ConnectionTurns>,
    streams: Arc<Mutex<Vec<Task>>>,
}

/// The executor with which hyper starts the streams of one connection.
#[derive(Clone)]
pub(super) struct StreamSpawner {
    turns: Arc<ConnectionTurns>,
    /// The reference is weak because each stream has a clone of the spawner, and would otherwise keep itself running.
    streams: Weak<Mutex<Vec<Task>>>,
}

/// The place of one connection in the turns of its port.
struct ConnectionTurns {
    port: Scheduler,
    info: Arc<ConnectionInfo>,
    address: Owner,
    /// Turns with a single owner. They keep all but one of a busy connection's tasks out of the lines above.
    own: Turns,
}

impl Scheduler {
    pub fn new(executor: Arc<dyn Executor>) -> Self {
        Self { executor, principals: Turns::default(), addresses: Turns::default() }
    }

    pub fn add_connection(&self, info: &Arc<ConnectionInfo>) -> ConnectionTasks {
        let address = Owner::new(&client_network(info.address.ip()).to_string());
        let turns = ConnectionTurns { port: self.clone(), info: Arc::clone(info), address, own: Turns::default() };
        ConnectionTasks { turns: Arc::new(turns), streams: Arc::default() }
    }
}

impl ConnectionTasks {
    pub fn stream_spawner(&self) -> StreamSpawner {
        StreamSpawner { turns: Arc::clone(&self.turns), streams: Arc::downgrade(&self.streams) }
    }

    /// Runs the future that reads and writes the connection.
    pub async fn run(&self, connection: BoxFuture<'static, ()>) {
        self.turns.run(connection).await;
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamSpawner {
    fn execute(&self, stream: F) {
        let Some(streams) = self.streams.upgrade() else { return };
        let mut tasks = streams.lock();
        tasks.retain(|task| !task.is_finished());
        if tasks.len() >= MAX_STREAM_TASKS {
            return;
        }

        let stream: BoxFuture<'static, ()> = Box::pin(stream);
        let turns = Arc::clone(&self.turns);
        let task = async move { turns.run(stream).await };
        tasks.push(self.turns.port.executor.spawn("http.stream", Box::pin(task)));
    }
}

impl ConnectionTurns {
    /// Runs one task of the connection, and moves it to the turns of a principal as soon as one logs in.
    async fn run(&self, task: BoxFuture<'static, ()>) {
        let Scheduler { principals, addresses, .. } = &self.port;
        let task = self.own.run(&Owner::CLUSTER, catch_panic(self.info.address, task));

        // The task may end just before it moves, and must then not be polled again.
        let mut task = pin!(maybe_done(task));
        let owner = match self.info.owner.get() {
            Some(owner) => owner,
            None => {
                let as_address = addresses.run(&self.address, task.as_mut());
                let without_login = principals.run(&Owner::CLUSTER, as_address);
                tokio::select! {
                    biased;
                    owner = self.info.owner.wait() => owner,
                    () = without_login => return,
                }
            }
        };
        principals.run(owner, task).await;
    }
}

/// Keeps a panic from stopping the node, so that a client cannot stop one node after another by retrying a request.
async fn catch_panic(address: SocketAddr, task: BoxFuture<'static, ()>) {
    if AssertUnwindSafe(task).catch_unwind().await.is_err() {
        error!(event = "admin.panicked", %address, "dropped an HTTP request after its handler panicked; this is a bug");
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use hyper::rt::Executor as _;
    use tokio::sync::oneshot;
    use tokio::task::yield_now;
    use tokio::time::advance;

    use super::*;
    use crate::base::executor::tests::TestExecutor;
    use crate::base::turns::SLICE;
    use crate::base::turns::tests::spend_slice;
    use crate::security::Principal;
    use crate::server::http_auth::credentials::PortKind;

    /// The tasks of a flood, each of which uses up a slice in every poll.
    const BUSY_TASKS: u8 = 100;

    /// Without turns, another task waits for all of them. With turns it waits for a few, and for some more if the
    /// operating system interrupts its own slice.
    const MAX_DELAY: usize = 25;

    fn create_scheduler() -> Scheduler {
        Scheduler::new(Arc::new(TestExecutor::default()))
    }

    fn connect(scheduler: &Scheduler, host: u8, user: Option<&str>) -> ConnectionTasks {
        let info = Arc::new(ConnectionInfo::new(PortKind::Admin, SocketAddr::from(([10, 0, 0, host], 1))));
        if let Some(user) = user {
            info.set_authenticated(&Principal::user(user));
        }
        scheduler.add_connection(&info)
    }

    /// Spreads busy streams over the connections of `flood`, and returns the longest delay of `victim`, in their polls.
    /// Each stream first logs in as `user`, if there is one.
    async fn measure_delay(flood: &[ConnectionTasks], user: Option<&'static str>, victim: &ConnectionTasks) -> usize {
        let polls = Arc::new(AtomicUsize::new(0));
        for connection in flood.iter().cycle().take(BUSY_TASKS.into()) {
            let info = Arc::clone(&connection.turns.info);
            let polls = Arc::clone(&polls);
            connection.stream_spawner().execute(async move {
                if let Some(user) = user {
                    info.set_authenticated(&Principal::user(user));
                    yield_now().await;
                }
                loop {
                    spend_slice();
                    polls.fetch_add(1, Ordering::Relaxed);
                    yield_now().await;
                }
            });
        }

        // A task that yields is woken together with those that wait for I/O, so it measures their delay.
        let (sender, result) = oneshot::channel();
        victim.stream_spawner().execute(async move {
            let mut seen = 0;
            let mut longest: usize = 0;
            while seen < 3 * usize::from(BUSY_TASKS) {
                let count = polls.load(Ordering::Relaxed);
                longest = longest.max(count - seen);
                seen = count;
                yield_now().await;
            }
            sender.send(longest).unwrap();
        });
        result.await.unwrap()
    }

    #[tokio::test]
    async fn a_principal_does_not_delay_a_new_connection_from_its_address() {
        let scheduler = create_scheduler();
        let flood: Vec<_> = (0..BUSY_TASKS).map(|_| connect(&scheduler, 1, None)).collect();
        let delay = measure_delay(&flood, Some("eve"), &connect(&scheduler, 1, None)).await;
        assert!(delay <= MAX_DELAY, "the connection waited for {delay} polls");
    }

    #[tokio::test]
    async fn an_address_does_not_delay_a_new_connection_from_another() {
        let scheduler = create_scheduler();
        let flood: Vec<_> = (0..BUSY_TASKS).map(|_| connect(&scheduler, 1, None)).collect();
        let delay = measure_delay(&flood, None, &connect(&scheduler, 2, None)).await;
        assert!(delay <= MAX_DELAY, "the connection waited for {delay} polls");
    }

    #[tokio::test]
    async fn many_addresses_do_not_delay_a_principal() {
        let scheduler = create_scheduler();
        let flood: Vec<_> = (0..BUSY_TASKS).map(|host| connect(&scheduler, host, None)).collect();
        let delay = measure_delay(&flood, None, &connect(&scheduler, 1, Some("bob"))).await;
        assert!(delay <= MAX_DELAY, "the principal waited for {delay} polls");
    }

    #[tokio::test]
    async fn many_streams_do_not_delay_another_connection_from_the_same_address() {
        let scheduler = create_scheduler();
        let flood = [connect(&scheduler, 1, None)];
        let delay = measure_delay(&flood, None, &connect(&scheduler, 1, None)).await;
        assert!(delay <= MAX_DELAY, "the connection waited for {delay} polls");
    }

    /// Spends more than half of a slice, on the paused clock.
    fn spend_most_of_slice() {
        // The clock advances in the first poll.
        assert!(advance(SLICE * 3 / 5).now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_may_end_in_the_poll_in_which_its_connection_logs_in() {
        let scheduler = create_scheduler();
        let neighbour = connect(&scheduler, 1, None);
        let stay_open = async {
            spend_most_of_slice();
            pending::<()>().await;
        };
        let mut open = Box::pin(neighbour.run(Box::pin(stay_open)));
        assert!(open.as_mut().now_or_never().is_none());

        // This uses up the slice of the address but not that of the connection, so the task yields after its end.
        let connection = connect(&scheduler, 1, None);
        let info = Arc::clone(&connection.turns.info);
        let log_in = async move {
            info.set_authenticated(&Principal::user("ada"));
            spend_most_of_slice();
        };
        connection.run(Box::pin(log_in)).await;
        assert!(connection.turns.info.has_authenticated());
    }

    #[tokio::test]
    async fn streams_are_limited_in_number_and_end_with_their_connection() {
        let connection = connect(&create_scheduler(), 1, None);
        let spawner = connection.stream_spawner();
        let start_stream = || {
            let (sender, receiver) = oneshot::channel::<()>();
            let own_spawner = spawner.clone();
            spawner.execute(async move {
                let _held = (receiver, own_spawner);
                pending::<()>().await;
            });
            sender
        };
        let mut streams: Vec<_> = (0..MAX_STREAM_TASKS).map(|_| start_stream()).collect();
        assert!(streams.iter().all(|stream| !stream.is_closed()));
        assert!(start_stream().is_closed(), "a stream beyond the limit should be dropped");

        drop(connection);
        for stream in &mut streams {
            stream.closed().await;
        }
    }

    #[tokio::test]
    async fn a_panic_ends_only_its_own_task() {
        let connection = connect(&create_scheduler(), 1, None);
        let handler = async { panic!("the handler has a bug") };
        let outcome = AssertUnwindSafe(connection.run(Box::pin(handler))).catch_unwind().await;
        assert!(outcome.is_ok(), "the panic should not reach the executor, which would stop the node");
    }
}
