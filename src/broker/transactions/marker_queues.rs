//! Limits the markers that this broker's coordinators have in flight, for each principal separately.
//!
//! There is no total. A marker is in flight until its partition commits it, which takes seconds if a replica has
//! stopped, so any total could be used up by principals whose markers cannot be written.
//!
//! The limit counts markers and not transactions, because the work on both brokers grows with the markers. It also
//! bounds how many of one principal's markers are ahead of another's in the replication of a leader.

use crate::base::fair_queue::{FairQueue, Turn};
use crate::base::ids::NodeId;
use crate::base::ledger::Owner;

/// The most markers that one queue has in flight. That keeps a leader busy while earlier markers are replicated.
const MAX_MARKERS_IN_FLIGHT: usize = 4_096;

/// A request with at most this many markers is small. It counts as this many, because it has a cost of its own.
const SMALL_REQUEST_MARKERS: usize = 16;

/// The key of a queue. One principal has several queues, because all clients of an open cluster are one principal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey {
    owner: Owner,
    /// A leader that does not respond must not delay the markers for the others.
    leader: NodeId,
    /// A few large transactions fill a queue, and small ones should not wait for them.
    is_large: bool,
    /// A marker that has failed is likely to block for seconds again.
    is_retry: bool,
}

pub(super) struct MarkerQueues(FairQueue<QueueKey>);

impl MarkerQueues {
    pub fn new() -> Self {
        Self(FairQueue::without_total_limit(MAX_MARKERS_IN_FLIGHT))
    }

    /// Waits until `owner` may send a request with this many markers to `leader`.
    pub async fn wait_for_turn(&self, owner: &Owner, leader: NodeId, markers: usize, is_retry: bool) -> Turn {
        let key = QueueKey { owner: owner.clone(), leader, is_large: markers > SMALL_REQUEST_MARKERS, is_retry };
        self.0.wait_for_weighted_turn(&key, markers.max(SMALL_REQUEST_MARKERS)).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_full_queue_holds_back_no_other_principal_leader_or_kind_of_request() {
        let queues = MarkerQueues::new();
        let mut in_flight: Vec<Turn> = Vec::new();
        let mut fill = |owner: &str, leader: NodeId, markers: usize, is_retry: bool| {
            let owner = Owner::new(owner);
            let before = in_flight.len();
            while let Some(turn) = queues.wait_for_turn(&owner, leader, markers, is_retry).now_or_never() {
                in_flight.push(turn);
            }
            in_flight.len() - before
        };
        assert_eq!(fill("User:eve", NodeId(1), 1_000, false), 4);
        assert_eq!(fill("User:eve", NodeId(1), 100, false), 0);

        assert_eq!(fill("User:bob", NodeId(1), 100, false), 40);
        assert_eq!(fill("User:eve", NodeId(2), 1_000, false), 4);
        assert_eq!(fill("User:eve", NodeId(1), 1_000, true), 4);
        assert_eq!(fill("User:eve", NodeId(1), 1, false), 256);
    }
}
