//! Closes client connections that are idle or too slow.
//!
//! Each connection has one timer, which traffic does not reset. It fires every few seconds and checks the timeouts.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use super::disconnect::DisconnectReason;

/// How long a Kafka connection may wait for memory in the middle of a request. Waiting connections already hold memory,
/// so they could deadlock without this timeout.
pub(super) const REQUEST_MEMORY_TIMEOUT: Duration = Duration::from_secs(10);

/// The base timeout for receiving a request, regardless of its size.
pub(super) const KAFKA_FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// The lowest rate at which a large request must arrive.
const MIN_REQUEST_BYTES_PER_SECOND: usize = 1024;

/// How often the broker checks whether a Kafka connection is idle or slow.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The event that a connection is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionState {
    /// Waiting for a handler to produce a response.
    Handling,
    /// Waiting for the client to read responses.
    Sending,
    /// Waiting for memory from the shared budget.
    AwaitingMemory,
    /// Waiting until a quota allows the next request, which has at least partly arrived.
    Throttled,
    /// Waiting for the next request.
    Idle,
    /// Waiting for the rest of a request.
    Receiving { received: usize },
}

/// The time when a connection was last used, to the microsecond. Clones share the value.
#[derive(Clone, Debug)]
pub struct LastUse {
    opened: Instant,
    micros: Arc<AtomicU64>,
}

/// The timeout state of one connection.
pub(crate) struct ConnectionTimeouts {
    max_idle: Option<Duration>,
    last_use: LastUse,
    /// What the connection is waiting for (the rest of a frame, or memory), and when the wait started.
    wait: Option<(WaitKind, Instant)>,
    timer: Pin<Box<Sleep>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitKind {
    Memory,
    Frame,
}

impl LastUse {
    pub fn now() -> Self {
        Self { opened: Instant::now(), micros: Arc::default() }
    }

    pub fn get(&self) -> Instant {
        self.opened + Duration::from_micros(self.micros.load(Ordering::Relaxed))
    }

    pub(crate) fn touch(&self) {
        let micros = u64::try_from(self.opened.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.micros.store(micros, Ordering::Relaxed);
    }
}

impl ConnectionTimeouts {
    pub fn new(max_idle: Option<Duration>, last_use: LastUse) -> Self {
        let timer = Box::pin(sleep_until(Self::next_check(Instant::now(), last_use.get(), max_idle)));
        Self { max_idle, last_use, wait: None, timer }
    }

    /// Records that bytes were read or written.
    pub fn record_activity(&self) {
        self.last_use.touch();
    }

    /// Resets the wait timer after a complete request, so that the next request gets a full timeout.
    pub fn on_request(&mut self) {
        self.wait = None;
    }

    /// Returns `Pending` until a timeout expires, and then the reason to disconnect.
    pub fn poll(&mut self, cx: &mut Context<'_>, state: ConnectionState) -> Poll<Result<(), DisconnectReason>> {
        loop {
            self.track_wait(state);
            ready!(self.timer.as_mut().poll(cx));
            let now = Instant::now();
            self.check(state, now)?;
            self.timer.as_mut().reset(Self::next_check(now, self.last_use.get(), self.max_idle));
        }
    }

    fn track_wait(&mut self, state: ConnectionState) {
        let kind = match state {
            ConnectionState::Handling
            | ConnectionState::Sending
            | ConnectionState::Throttled
            | ConnectionState::Idle => return self.wait = None,
            ConnectionState::AwaitingMemory => WaitKind::Memory,
            ConnectionState::Receiving { .. } => WaitKind::Frame,
        };
        if self.wait.is_none_or(|(before, _)| before != kind) {
            self.wait = Some((kind, Instant::now()));
        }
    }

    fn check(&self, state: ConnectionState, now: Instant) -> Result<(), DisconnectReason> {
        let waited = self.wait.map_or(Duration::ZERO, |(_, since)| now - since);
        match state {
            ConnectionState::Receiving { received } => {
                let size_allowance = Duration::from_secs((received / MIN_REQUEST_BYTES_PER_SECOND) as u64);
                if waited > KAFKA_FRAME_TIMEOUT + size_allowance {
                    return Err(DisconnectReason::SlowRequest { received });
                }
            }
            ConnectionState::AwaitingMemory if waited > REQUEST_MEMORY_TIMEOUT => {
                return Err(DisconnectReason::NoMemory);
            }
            ConnectionState::Handling => return Ok(()),
            ConnectionState::Sending
            | ConnectionState::Throttled
            | ConnectionState::Idle
            | ConnectionState::AwaitingMemory => {}
        }
        match self.max_idle {
            Some(max_idle) if now - self.last_use.get() >= max_idle => Err(DisconnectReason::Idle(max_idle)),
            _ => Ok(()),
        }
    }

    fn next_check(now: Instant, used_at: Instant, max_idle: Option<Duration>) -> Instant {
        let regular = now + CONNECTION_CHECK_INTERVAL;
        max_idle.map_or(regular, |max_idle| regular.min(used_at + max_idle))
    }
}
