//! Shares the worker that hashes passwords between client addresses.
//!
//! A check first waits for one of its address's slots, and then for one of the worker's. Addresses therefore take
//! turns, and a flood of logins from one address delays another address by only a few checks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::network::client_network;
use crate::base::sync::Mutex;

/// The most password checks that may be queued or running on the worker at the same time. The limit is low because a
/// queued check runs even if its client has disconnected.
const MAX_QUEUED_PASSWORD_CHECKS: usize = 4;

/// Password checks of one client address that may be ahead of another address's check. Two keep the worker busy.
const MAX_PASSWORD_CHECKS_PER_ADDRESS: usize = 2;

/// The password checks that wait for the worker.
pub(super) struct PasswordQueue {
    /// The slots of each address. They exist only while that address has a check in progress.
    address_slots: Mutex<BTreeMap<IpAddr, Weak<Semaphore>>>,
    worker_slots: Arc<Semaphore>,
}

impl PasswordQueue {
    pub fn new() -> Self {
        Self { address_slots: Mutex::default(), worker_slots: Arc::new(Semaphore::new(MAX_QUEUED_PASSWORD_CHECKS)) }
    }

    /// Waits until a check may be handed to the worker. The caller must hold the permits until the check has finished.
    pub async fn wait_for_turn(&self, from: IpAddr) -> Option<[OwnedSemaphorePermit; 2]> {
        let address_slot = self.slots_of(client_network(from)).acquire_owned().await.ok()?;
        Some([address_slot, Arc::clone(&self.worker_slots).acquire_owned().await.ok()?])
    }

    fn slots_of(&self, address: IpAddr) -> Arc<Semaphore> {
        let mut all = self.address_slots.lock();
        all.get(&address).and_then(Weak::upgrade).unwrap_or_else(|| {
            let slots = Arc::new(Semaphore::new(MAX_PASSWORD_CHECKS_PER_ADDRESS));
            all.retain(|_, slots| slots.strong_count() > 0);
            all.insert(address, Arc::downgrade(&slots));
            slots
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_flood_delays_another_address_by_only_a_few_checks() {
        let queue = PasswordQueue::new();
        // The flood comes from five IPv6 networks with 100 addresses each. The real user arrives last.
        let flood = (0..500).map(|index| IpAddr::from([0x2001, 0xdb8, 0, index % 5, 0, 0, 0, index]));
        let user = IpAddr::from([10, 0, 0, 1]);
        let mut waiting: Vec<_> = flood.chain([user]).map(|from| (from, Box::pin(queue.wait_for_turn(from)))).collect();
        let mut served = Vec::new();
        while !waiting.is_empty() {
            let mut running = Vec::new();
            waiting.retain_mut(|(from, turn)| turn.now_or_never().map(|it| running.push((*from, it))).is_none());
            assert!((1..=MAX_QUEUED_PASSWORD_CHECKS).contains(&running.len()), "{} checks run", running.len());
            served.extend(running.into_iter().map(|(from, _)| from));
        }
        let position = served.iter().position(|from| *from == user).unwrap();
        assert!(position < 20, "the user waited for {position} checks");
        queue.slots_of(user);
        assert_eq!(queue.address_slots.lock().len(), 1, "idle addresses should be forgotten");
    }
}
