//! The follower side of replication. Runs one lane (a task and its connection) for each leader.
//!
//! ```text
//!   Open effect ────────► the lane's pending opens ─► lane task: connects, opens streams, receives frames
//!   acknowledgements ───► the connection's outbox ──► FollowerFrames (polled by the connection)
//! ```
//!
//! A replica added by a reassignment uses a separate catch-up lane until it is in sync. That lane has its own thread on
//! both brokers, so it does not delay clients or other partitions.
//!
//! There is no task per partition. A partition that needs a stream is queued at most once per leader, and a lane exits
//! when it has no open or queued streams. When a connection ends, every partition with a stream on it is notified. Flow
//! control credit is returned for all received records, even those that are discarded.

mod connection;
mod lane;
mod outbox;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::BrokerView;
use crate::base::executor::{BoxFuture, Reactor, Task};
use crate::base::ids::{IncarnationId, NodeId, PartitionIndex, TopicId};
use crate::base::sync::Mutex;
use crate::partition::{BrokerContext, Partition};
use crate::peer_transport;
use lane::FollowerLane;

/// The client that replicates partitions from their leaders to this broker. Dropping it stops replication.
pub struct ReplicationFollower {
    shared: Arc<FollowerShared>,
}

/// The state shared by a follower's lanes (the tasks that each replicate from one leader).
struct FollowerShared {
    context: Arc<BrokerContext>,
    broker_view: Arc<dyn BrokerView>,
    /// The incarnation id of this broker process.
    incarnation: IncarnationId,
    /// A signal sent whenever the metadata image changes.
    metadata: watch::Sender<()>,
    lanes: Mutex<BTreeMap<LaneKey, LaneHandle>>,
    /// The reactor (event loop thread) reserved for new replicas that are copying the leader's log, if there is one.
    catch_up: Option<Arc<dyn Reactor>>,
}

/// Identifies a replication task by its leader, and by whether it serves new replicas or established ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LaneKey {
    leader: NodeId,
    kind: peer_transport::Lane,
}

/// A handle to the task that replicates from one leader. Dropping the handle stops the task.
struct LaneHandle {
    pending_opens: PendingOpens,
    wakeup: Arc<Notify>,
    _stop: oneshot::Sender<()>,
    _task: Task,
}

impl ReplicationFollower {
    pub fn new(context: Arc<BrokerContext>, broker_view: Arc<dyn BrokerView>, incarnation: IncarnationId) -> Self {
        let (metadata, lanes) = Default::default();
        let catch_up = context.next_reactor().map(|_| context.world.executor.reactor("catch-up-in"));
        Self { shared: Arc::new(FollowerShared { context, broker_view, incarnation, metadata, lanes, catch_up }) }
    }

    /// Opens a replication stream for `partition` after `after_ms` ([`crate::partition::PartitionEffect::Open`]). This
    /// may spawn a replication task, which runs on the caller's runtime if the node has no reactor threads.
    pub fn open(&self, partition: &Arc<Partition>, after_ms: u64) {
        self.shared.open(partition, after_ms);
    }

    /// Notifies all replication tasks that broker addresses and registrations may have changed.
    pub fn on_metadata(&self) {
        self.shared.metadata.send_replace(());
    }
}

impl Drop for ReplicationFollower {
    fn drop(&mut self) {
        // Break the reference cycle between `FollowerShared` and the lane tasks, which own each other.
        drop(std::mem::take(&mut *self.shared.lock()));
    }
}

impl FollowerShared {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<LaneKey, LaneHandle>> {
        self.lanes.lock()
    }

    /// Chooses the connection to the partition's leader, or returns `None` if there is no leader. A replica that a
    /// reassignment is adding uses a separate catch-up connection. So does a replica that this broker's metadata does
    /// not list yet. All other replicas use the regular connection.
    fn route(&self, partition: &Partition) -> Option<LaneKey> {
        let (leader, _) = partition.leader()?;
        let image = self.broker_view.image();
        let assigned = image.topics().get(partition.topic).and_then(|topic| topic.partition(partition.index));
        let is_new =
            assigned.is_some_and(|it| it.only(self.context.me).is_subset_of(it.state.adding.without(it.state.isr)));
        Some(LaneKey { leader, kind: if is_new { peer_transport::Lane::CatchUp } else { peer_transport::Lane::Live } })
    }

    fn reactor(&self, kind: peer_transport::Lane) -> Option<Arc<dyn Reactor>> {
        if kind == peer_transport::Lane::CatchUp { self.catch_up.clone() } else { self.context.next_reactor() }
    }

    fn open(self: &Arc<Self>, partition: &Arc<Partition>, after_ms: u64) {
        // If there is no leader, the partition requests a stream again once the metadata names one.
        let Some(route) = self.route(partition) else { return };
        let due = Instant::now() + Duration::from_millis(after_ms);
        let mut lanes = self.lock();
        let entry = lanes.entry(route).or_insert_with(|| self.start_lane(route));
        entry.pending_opens.add(due, partition);
        entry.wakeup.notify_one();
    }

    /// Spawns the task that replicates from one leader and appends its records, on a reactor if there is one.
    fn start_lane(self: &Arc<Self>, route: LaneKey) -> LaneHandle {
        let wakeup = Arc::new(Notify::new());
        let lane = FollowerLane::new(Arc::clone(self), route, Arc::clone(&wakeup));
        let (stop, stopped) = oneshot::channel();
        let run = async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = lane.run() => {}
            }
        };
        let start: BoxFuture<'static, ()> = match self.reactor(route.kind) {
            Some(reactor) => Box::pin(async move { reactor.run(Box::new(move || Box::pin(run))).await }),
            None => Box::pin(run),
        };
        let task = self.context.world.executor.spawn("replication.follow", start);
        LaneHandle { pending_opens: PendingOpens::default(), wakeup, _stop: stop, _task: task }
    }

    /// Runs `act` on the handle of the replication task that `route` identifies, if that task exists.
    fn with_lane<T>(&self, route: LaneKey, act: impl FnOnce(&mut LaneHandle) -> T) -> Option<T> {
        self.lock().get_mut(&route).map(act)
    }

    /// Stops the connection task for `route` unless a partition is waiting to replicate. Returns whether it is gone.
    fn remove_if_idle(&self, route: LaneKey) -> bool {
        let mut lanes = self.lock();
        let idle = lanes.get(&route).is_none_or(|entry| entry.pending_opens.is_empty());
        if idle {
            lanes.remove(&route);
        }
        idle
    }
}

pub(super) type PartitionKey = (TopicId, PartitionIndex);

#[derive(Default)]
pub(super) struct PendingOpens {
    by_key: BTreeMap<PartitionKey, (Instant, Arc<Partition>)>,
    by_due: BTreeSet<(Instant, PartitionKey)>,
}

impl PendingOpens {
    /// Queues a partition, or updates its due time if it is already queued.
    pub(super) fn add(&mut self, due: Instant, partition: &Arc<Partition>) {
        let key = partition_key(partition);
        if let Some((previous, _)) = self.by_key.insert(key, (due, Arc::clone(partition))) {
            self.by_due.remove(&(previous, key));
        }
        self.by_due.insert((due, key));
    }

    /// Removes and returns up to `limit` partitions that are due at `now`.
    pub(super) fn take_due(&mut self, now: Instant, limit: usize) -> Vec<Arc<Partition>> {
        let mut due = Vec::new();
        while due.len() < limit
            && let Some((at, key)) = self.by_due.first().copied()
            && at <= now
        {
            self.by_due.pop_first();
            due.extend(self.by_key.remove(&key).map(|(_, partition)| partition));
        }
        due
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.by_due.first().map(|(due, _)| *due)
    }

    /// Keeps only the partitions for which `keep` is true.
    pub(super) fn retain(&mut self, keep: impl Fn(&Partition) -> bool) {
        self.by_key.retain(|_, (_, partition)| keep(partition));
        self.by_due.retain(|(_, key)| self.by_key.contains_key(key));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }
}

pub(super) fn partition_key(partition: &Partition) -> PartitionKey {
    (partition.topic, partition.index)
}
