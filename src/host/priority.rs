//! The priorities of threads. `docs/architecture.md` states which work gets which.
//!
//! A thread inherits the priority of the thread that starts it, and cannot raise it again. The starter thread of
//! `workers.rs` therefore starts the threads of all reactors and workers, and each of them then lowers its own.

use std::cell::Cell;

/// How much a background thread's nice value is raised. It then gets about a tenth of a busy core, so it still makes
/// progress, and soon releases any lock that it shares with other threads.
pub(super) const BACKGROUND_NICE_INCREMENT: i32 = 10;

thread_local! {
    static BACKGROUND_NAME: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Returns the name of the calling thread if it has a low priority.
pub(super) fn background_thread_name() -> Option<&'static str> {
    BACKGROUND_NAME.get()
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    Normal,
    Background,
}

impl Priority {
    /// Gives this priority to the calling thread, which must have just started.
    pub fn apply(self, thread_name: &'static str) {
        BACKGROUND_NAME.set((self == Self::Background).then_some(thread_name));
        // On systems other than Linux, the nice value belongs to the whole process.
        if self == Self::Background && cfg!(target_os = "linux") {
            // A sandbox may forbid the call. The thread then works at its normal priority.
            let _ = rustix::process::nice(BACKGROUND_NICE_INCREMENT);
        }
    }
}
