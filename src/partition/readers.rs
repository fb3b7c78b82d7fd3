//! Remembers whether a consumer may have a position in a replica, and reserves an unread one for a restore that
//! replaces its topic (`admin/topic_readers.rs`).
//!
//! ```text
//!   Unread ──reserve──► Reserved
//!      └──admit──► Read ◄──release──┘
//! ```
//!
//! One atomic holds the state, so of a consumer and a reservation that race, exactly one wins. Relaxed ordering is
//! enough, because the state guards no other memory.

use std::sync::atomic::{AtomicU8, Ordering};

const UNREAD: u8 = 0;
const RESERVED: u8 = 1;
/// This state is final.
const READ: u8 = 2;

/// Whether a Kafka client may have got a position from a replica since this broker opened it.
#[derive(Default)]
pub(crate) struct Readers(AtomicU8);

impl Readers {
    /// Marks the replica as read, unless it is reserved. Returns whether the consumer may read it.
    pub(crate) fn try_admit(&self) -> bool {
        self.is_read() || self.leave_unread(READ)
    }

    /// Reserves the replica, unless it has been read. Returns whether it is now reserved.
    pub(crate) fn try_reserve(&self) -> bool {
        self.leave_unread(RESERVED)
    }

    /// Ends a reservation in favour of a consumer. The restore must no longer be able to commit.
    pub(crate) fn release(&self) {
        self.0.store(READ, Ordering::Relaxed);
    }

    pub(crate) fn is_read(&self) -> bool {
        self.0.load(Ordering::Relaxed) == READ
    }

    /// Moves an unread replica to `state`. Returns whether the replica is now in that state.
    fn leave_unread(&self, state: u8) -> bool {
        match self.0.compare_exchange(UNREAD, state, Ordering::Relaxed, Ordering::Relaxed) {
            Ok(_) => true,
            Err(current) => current == state,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_was_read_cannot_be_reserved() {
        let readers = Readers::default();
        assert!(!readers.is_read());
        assert!(readers.try_admit());
        assert!(!readers.try_reserve());
        assert!(readers.is_read());
        assert!(readers.try_admit(), "a failed reservation should not keep consumers out");
    }

    #[test]
    fn a_reserved_replica_stays_unread_until_it_is_released() {
        let readers = Readers::default();
        assert!(readers.try_reserve());
        assert!(!readers.try_admit());
        assert!(!readers.is_read());
        assert!(readers.try_reserve(), "a repeated or concurrent restore should share the reservation");

        readers.release();
        assert!(!readers.try_reserve());
        assert!(readers.try_admit());
    }
}
