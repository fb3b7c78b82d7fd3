//! A lease that limits how long a broker acts as a leader without contact with the active controller.
//!
//! Safety does not depend on the lease, because records acknowledged by all in-sync replicas are safe anyway. But a
//! leader that only its clients can reach would accept `acks=1` records that are certain to be lost, and make
//! `acks=all` producers time out. Once the lease expires and no follower is connected, the leader rejects writes so
//! that producers look for the new leader.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use crate::base::time::Millis;

/// The broker's lease from the active controller. Once it expires, isolated leaders stop serving requests.
pub struct Lease {
    expires_at: AtomicU64,
    renewed: Notify,
}

impl Default for Lease {
    /// Creates a lease that has not been granted yet. It counts as neither held nor expired until it is first renewed.
    fn default() -> Self {
        Self { expires_at: AtomicU64::new(u64::MAX), renewed: Notify::new() }
    }
}

impl Lease {
    /// Extends the lease. Call this only after hearing from a controller that a quorum has confirmed as active.
    pub fn renew(&self, now: Millis, session_timeout_ms: u32) {
        self.expires_at.store(now.plus(session_timeout_ms.into()).0, Ordering::Relaxed);
        self.renewed.notify_waiters();
    }

    /// Waits for the next renewal, which shows that this broker and the active controller can reach each other.
    pub(crate) async fn wait_for_renewal(&self) {
        self.renewed.notified().await;
    }

    /// Returns whether the lease has been granted and has not expired.
    pub(crate) fn is_held(&self, now: Millis) -> bool {
        let until = self.expires_at.load(Ordering::Relaxed);
        until != u64::MAX && now.0 < until
    }

    pub(crate) fn is_expired(&self, now: Millis) -> bool {
        now.0 >= self.expires_at.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_starts_on_first_renewal_and_expires_unless_renewed() {
        let lease = Lease::default();
        assert!(!lease.is_expired(Millis(1_000_000)) && !lease.is_held(Millis(0)));
        lease.renew(Millis(1_000), 3_000);
        assert!(!lease.is_expired(Millis(3_999)) && lease.is_expired(Millis(4_000)));
        assert!(lease.is_held(Millis(3_999)) && !lease.is_held(Millis(4_000)));
        lease.renew(Millis(4_000), 3_000);
        assert!(!lease.is_expired(Millis(4_000)));
    }
}
