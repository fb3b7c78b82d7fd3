//! Limits the number of a port's clients that are in a TLS handshake, or have not logged in yet.
//!
//! A new client always gets a slot. If none is free, the oldest handshake of the address with the most handshakes is
//! closed. Stalled connections therefore cannot keep users out, and a flood from one address displaces only itself.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, MutexGuard};

use tokio::sync::oneshot;

use crate::base::network::client_network;
use crate::base::sync::Mutex;

/// The handshakes in progress on all listeners of a port. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct HandshakeSlots(Arc<Mutex<Slots>>);

#[derive(Default)]
struct Slots {
    /// The handshakes of each address, oldest first. Dropping a sender evicts its handshake.
    by_address: BTreeMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>,
    count: usize,
    next_id: u64,
}

/// A permit for one handshake. Dropping it frees the slot.
pub(crate) struct HandshakeSlot {
    slots: HandshakeSlots,
    address: IpAddr,
    id: u64,
    eviction: oneshot::Receiver<()>,
}

impl HandshakeSlots {
    /// Takes a slot, and evicts another handshake if more than `capacity` are then in progress.
    pub fn acquire(&self, address: IpAddr, capacity: usize) -> HandshakeSlot {
        let address = client_network(address);
        let (sender, eviction) = oneshot::channel();
        let mut slots = self.lock();
        let id = slots.next_id;
        slots.by_address.entry(address).or_default().insert(id, sender);
        (slots.next_id, slots.count) = (id + 1, slots.count + 1);
        if slots.count > capacity {
            let oldest = slots.by_address.iter().filter_map(|(address, handshakes)| {
                Some((handshakes.len(), Reverse(*handshakes.first_key_value()?.0), *address))
            });
            if let Some((_, Reverse(id), address)) = oldest.max() {
                slots.remove(address, id);
            }
        }
        HandshakeSlot { slots: self.clone(), address, id, eviction }
    }

    pub fn count(&self) -> usize {
        self.lock().count
    }

    fn lock(&self) -> MutexGuard<'_, Slots> {
        self.0.lock()
    }
}

impl Slots {
    fn remove(&mut self, address: IpAddr, id: u64) {
        let Some(handshakes) = self.by_address.get_mut(&address) else { return };
        self.count -= usize::from(handshakes.remove(&id).is_some());
        if handshakes.is_empty() {
            self.by_address.remove(&address);
        }
    }
}

impl HandshakeSlot {
    /// Waits until this handshake must make room for a newer one.
    pub async fn evicted(&mut self) {
        let _ = (&mut self.eviction).await; // nothing is ever sent
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.slots.lock().remove(self.address, self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn flood_from_one_network_displaces_only_its_own_oldest_handshakes() {
        let slots = HandshakeSlots::default();
        let addresses = ["10.0.0.1", "2001:db8::1", "2001:db8::2", "2001:db8::3", "10.0.0.2"];
        let mut held = addresses.map(|address| slots.acquire(address.parse().unwrap(), 3));
        assert_eq!(
            held.each_mut().map(|slot| slot.evicted().now_or_never().is_some()),
            [false, true, true, false, false]
        );
        assert_eq!(slots.count(), 3);
        drop(held);
        assert_eq!(slots.count(), 0);
    }
}
