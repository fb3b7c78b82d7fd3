//! A bounded set of connection handshakes in progress. When it is full, a new handshake evicts an old one, so
//! unauthenticated clients cannot block new connections.
//!
//! If a full set stopped accepting connections, a few silent ones would keep real nodes and liveness probes waiting.
//! It drops the oldest handshake of the address that has the most instead, so a flood displaces only itself.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use futures_util::StreamExt;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;

use crate::base::executor::BoxFuture;
use crate::base::network::client_network;

pub(crate) struct Handshakes<T> {
    capacity: usize,
    /// The handshakes in progress. Each yields the remote address, its id and its result. The result is `None` if the
    /// handshake was evicted.
    running: FuturesUnordered<BoxFuture<'static, (IpAddr, u64, Option<T>)>>,
    /// The ids and abort handles of the handshakes from each remote address, oldest first.
    by_address: BTreeMap<IpAddr, VecDeque<(u64, AbortHandle)>>,
    next_id: u64,
}

impl<T: 'static> Handshakes<T> {
    pub fn new(capacity: usize) -> Self {
        Self { capacity, running: FuturesUnordered::new(), by_address: BTreeMap::new(), next_id: 0 }
    }

    /// Adds a handshake. If the set is full, this aborts the oldest handshake of the address that has the most. The
    /// next call to [`Self::next`] drops the aborted handshake.
    pub fn push(&mut self, from: IpAddr, handshake: impl Future<Output = T> + Send + 'static) {
        let from = client_network(from);
        if self.running.len() >= self.capacity {
            let rank = |queue: &&mut VecDeque<(u64, AbortHandle)>| (queue.len(), queue.front().map(|(id, _)| !*id));
            if let Some((_, oldest)) = self.by_address.values_mut().max_by_key(rank).and_then(VecDeque::pop_front) {
                oldest.abort();
            }
        }
        let id = self.next_id;
        let (handshake, handle) = abortable(handshake);
        self.next_id += 1;
        self.by_address.entry(from).or_default().push_back((id, handle));
        self.running.push(Box::pin(async move { (from, id, handshake.await.ok()) }));
    }

    /// Waits for the next handshake to finish. Never returns while the set is empty.
    pub async fn next(&mut self) -> T {
        loop {
            let Some((from, id, result)) = self.running.next().await else { return std::future::pending().await };
            let queue = self.by_address.entry(from).or_default();
            queue.retain(|(other, _)| *other != id);
            if queue.is_empty() {
                self.by_address.remove(&from);
            }
            if let Some(result) = result {
                return result;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_flood_displaces_only_its_own_oldest_handshakes() {
        let mut handshakes = Handshakes::new(4);
        let mut start = |host: u8| {
            let (finish, finished) = oneshot::channel::<()>();
            handshakes.push(IpAddr::from([10, 0, 0, host]), finished);
            assert!(handshakes.next().now_or_never().is_none());
            finish
        };
        let node = start(1);
        let flood: Vec<_> = (0..100).map(|_| start(2)).collect();
        assert!(!node.is_closed());
        let survivors: Vec<_> = (0..100).filter(|index| !flood[*index].is_closed()).collect();
        assert_eq!(survivors, [97, 98, 99]);
    }
}
