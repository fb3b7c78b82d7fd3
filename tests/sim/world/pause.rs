//! A process that does not run for a while and then goes on as if nothing had happened (SIGSTOP, a virtual machine that
//! is moved): its clocks go on, it does not.
//!
//! Its sockets are neither read nor written, so requests wait in their buffers. Tasks that libraries spawn themselves,
//! such as Raft's engine, keep running, but cannot reach the network.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

/// Lets the tasks of a process run, or not.
#[derive(Clone, Default)]
pub struct Gate(Arc<Mutex<Standing>>);

#[derive(Default)]
struct Standing {
    is_closed: bool,
    waiting: Vec<Waker>,
}

impl Gate {
    pub fn close(&self) {
        self.lock().is_closed = true;
    }

    pub fn open(&self) {
        let waiting = {
            let mut standing = self.lock();
            standing.is_closed = false;
            std::mem::take(&mut standing.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    pub fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Returns `Pending` while the gate is closed, and wakes the task when it opens.
    pub fn poll_open(&self, cx: &Context<'_>) -> Poll<()> {
        let mut standing = self.lock();
        if standing.is_closed {
            standing.waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// A task that runs only while the gate is open.
    pub fn behind<F: Future<Output = ()> + ?Sized>(&self, task: Pin<Box<F>>) -> Gated<F> {
        Gated { gate: self.clone(), task }
    }

    fn lock(&self) -> MutexGuard<'_, Standing> {
        self.0.lock().expect("nobody panics at the gate")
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
