//! Tracks when the coordinators' background task must wake up for the next deadline.

use tokio::sync::Notify;

use crate::base::sync::Mutex;
use crate::base::time::Millis;

/// The earliest deadline of any group or transaction coordinator on this broker.
#[derive(Default)]
pub(super) struct Alarm {
    at: Mutex<Option<Millis>>,
    pub rescheduled: Notify,
}

impl Alarm {
    pub fn schedule(&self, at: Millis) {
        let mut next = self.at.lock();
        if next.is_none_or(|next| at < next) {
            *next = Some(at);
            self.rescheduled.notify_one();
        }
    }

    pub fn next(&self) -> Option<Millis> {
        *self.at.lock()
    }

    /// Cancels the next wake-up of the coordinators' timer task. Each coordinator must then set its deadline again.
    pub fn reset(&self) {
        *self.at.lock() = None;
    }
}
