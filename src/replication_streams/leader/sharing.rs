//! Decides how many small frames a connection may have in flight.
//!
//! A follower handles frames in the order in which they arrive, so the turns of owners help only if a backlog stays on
//! the leader. Even a tiny frame can make the follower create files, and the credit for its bytes would let over
//! 100,000 of them get ahead of another owner's. A frame therefore uses a minimum of credit.
//!
//! That minimum also limits the frames per round trip, which slows down a distant follower with many busy partitions.
//! It is therefore high only while tenants compete.

use std::time::Duration;

use tokio::time::Instant;

use crate::base::ledger::Owner;

/// The least credit of a frame while tenants compete. It allows 512 frames in flight, which keeps a follower busy if a
/// round trip takes a few milliseconds.
const MIN_CONTESTED_CREDIT: u32 = 32 * 1024;

/// The least credit of a frame at other times. It allows 8,192 frames in flight, which suits a distant follower too,
/// and still bounds the wait of an internal topic or of a tenant that seldom writes.
const MIN_SHARED_CREDIT: u32 = 2 * 1024;

/// Two tenants compete if both send records within this time, and they are taken to do so for as long afterwards.
const COMPETITION_WINDOW: Duration = Duration::from_secs(10);

/// The owners that use one connection.
#[derive(Default)]
pub(super) struct Sharing {
    /// The owner of the first stream that was opened, and whether a stream of another owner has been opened since.
    first_owner: Option<Owner>,
    is_shared: bool,
    /// The tenant that has sent records last, and when.
    last_sender: Option<(Owner, Instant)>,
    contested_until: Option<Instant>,
}

impl Sharing {
    pub(super) fn on_open(&mut self, owner: &Owner) {
        let first_owner = self.first_owner.get_or_insert_with(|| owner.clone());
        self.is_shared |= *first_owner != *owner;
    }

    /// Returns whether the connection has carried the topics of two owners. Until then, frames have no minimum.
    pub(super) fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Notes that records of a topic of `tenant` are being sent.
    pub(super) fn on_records(&mut self, tenant: Owner, now: Instant) {
        if let Some((last_sender, sent_at)) = &self.last_sender
            && *last_sender != tenant
            && now < *sent_at + COMPETITION_WINDOW
        {
            self.contested_until = Some(now + COMPETITION_WINDOW);
        }
        self.last_sender = Some((tenant, now));
    }

    /// Returns the least credit that a frame uses if the connection is shared.
    pub(super) fn min_frame_credit(&self, now: Instant) -> u32 {
        let is_contested = self.contested_until.is_some_and(|until| now < until);
        if is_contested { MIN_CONTESTED_CREDIT } else { MIN_SHARED_CREDIT }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tenants_compete_only_while_both_send_records() {
        let start = Instant::now();
        let mut sharing = Sharing::default();
        let mut send = |tenant: &str, after: Duration| {
            sharing.on_records(Owner::new(tenant), start + after);
            sharing.min_frame_credit(start + after)
        };
        let half = COMPETITION_WINDOW / 2;

        assert_eq!(send("User:eve", Duration::ZERO), MIN_SHARED_CREDIT);
        assert_eq!(send("User:eve", half), MIN_SHARED_CREDIT, "a tenant should not compete with itself");
        assert_eq!(send("User:bob", half * 2), MIN_CONTESTED_CREDIT);
        assert_eq!(send("User:bob", half * 3), MIN_CONTESTED_CREDIT, "the other tenant may write again soon");
        assert_eq!(send("User:bob", half * 4), MIN_SHARED_CREDIT, "the other tenant has stopped");
        assert_eq!(send("User:eve", half * 6), MIN_SHARED_CREDIT, "the two did not write at the same time");
    }
}
