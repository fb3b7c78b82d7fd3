//! Pauses and resumes a simulated process, like SIGSTOP or a VM migration. Its clocks keep running during the pause.
//!
//! A paused process neither reads nor writes its sockets, so requests wait in the buffers. Tasks that libraries spawn
//! themselves, such as the Raft engine, keep running but cannot reach the network.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

/// Pauses and resumes the tasks of a simulated process: `close` acts like SIGSTOP, and `open` like SIGCONT.
#[derive(Clone, Default)]
pub struct Gate(Arc<Mutex<GateState>>);

#[derive(Default)]
struct GateState {
    is_closed: bool,
    waiting: Vec<Waker>,
}

impl Gate {
    pub fn close(&self) {
        self.lock().is_closed = true;
    }

    pub fn open(&self) {
        let waiting = {
            let mut state = self.lock();
            state.is_closed = false;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    pub fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Returns `Pending` while the simulated process is paused, and wakes the task when the process resumes.
    pub fn poll_open(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.is_closed {
            state.waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Wraps `task` so that it makes no progress while the simulated process is paused.
    pub fn wrap<F: Future<Output = ()> + ?Sized>(&self, task: Pin<Box<F>>) -> Gated<F> {
        Gated { gate: self.clone(), task }
    }

    fn lock(&self) -> MutexGuard<'_, GateState> {
        self.0.lock().expect("lock poisoned")
    }
}

/// One gate for each log directory of a machine. While a gate is closed, that directory's disk hangs.
#[derive(Clone, Default)]
pub struct DiskGates(Arc<Mutex<BTreeMap<PathBuf, Gate>>>);

impl DiskGates {
    pub fn get(&self, dir: &Path) -> Gate {
        self.0.lock().expect("lock poisoned").entry(dir.to_owned()).or_default().clone()
    }

    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn is_any_closed(&self) -> bool {
        self.0.lock().expect("lock poisoned").values().any(Gate::is_closed)
    }
}

pub struct Gated<F: ?Sized> {
    gate: Gate,
    task: Pin<Box<F>>,
}

impl<F: Future<Output = ()> + ?Sized> Future for Gated<F> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.gate.poll_open(cx));
        self.task.as_mut().poll(cx)
    }
}
