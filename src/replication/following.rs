//! The follower's side of replication: one lane to each leader that this node copies from.
//!
//! ```text
//!   effect Open ────────► pending opens of that leader's lane ─► its task: dials, greets, opens, takes frames
//!   effect Acknowledge ─► outbox of its connection ────────────► FollowerFrames   (polled by the connection)
//! ```
//!
//! What a reassignment brings is copied on a second lane, with a thread of its own at both ends, until it is in sync:
//! neither clients nor other partitions wait behind it.
//!
//! A partition that wants to be opened waits as an entry in a list; tasks belong to leaders, not to partitions. A lane
//! on which nothing is open and for which nothing waits ends by itself.
//!
//! Invariants: a partition waits for one leader at most once; when a connection ends, every stream on it is reported to
//! its partition; credit is granted again for all that a leader sends, whether it was of use or not.

mod connection;
mod lane;
mod outbox;
mod pending_opens;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::base::executor::{BoxFuture, Reactor, Task};
use crate::base::ids::{IncarnationId, NodeId};
use crate::net;
use crate::partition::{BrokerContext, Partition};
use crate::replica::effect::Ack;
use crate::replication::BrokerView;

use lane::Lane;
use outbox::Outbox;
use pending_opens::PendingOpens;

/// Follows the leaders of the partitions that this node has replicas of. Dropping it ends all lanes.
pub struct Following {
    shared: Arc<Shared>,
}

/// What the lanes have in common.
struct Shared {
    context: Arc<BrokerContext>,
    broker_view: Arc<dyn BrokerView>,
    /// Of this run of the node.
    incarnation: IncarnationId,
    /// Metadata has changed.
    metadata: watch::Sender<()>,
    lanes: Mutex<BTreeMap<Route, Entry>>,
    /// Where lanes of that kind run, if this node has reactors.
    catch_up: Option<Arc<dyn Reactor>>,
}

/// From which leader a partition is copied, and on which kind of lane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    leader: NodeId,
    kind: net::Lane,
}

/// The lane to one leader, as others reach it. It ends when this is dropped.
struct Entry {
    pending_opens: PendingOpens,
    wished: Arc<Notify>,
    /// Of the present connection.
    outbox: Option<Arc<Outbox>>,
    _wanted: oneshot::Sender<()>,
    _starting: Task,
}

impl Following {
    pub fn new(context: Arc<BrokerContext>, broker_view: Arc<dyn BrokerView>, incarnation: IncarnationId) -> Self {
        let (metadata, lanes) = Default::default();
        let catch_up = context.reactor().map(|_| context.world.executor.reactor("catch-up-in"));
        Self { shared: Arc::new(Shared { context, broker_view, incarnation, metadata, lanes, catch_up }) }
    }

    /// Does a [`crate::partition::PartitionEffect::Open`]. Without a reactor a new lane lives on the runtime this is
    /// called on.
    pub fn open(&self, partition: &Arc<Partition>, after_ms: u64) {
        self.shared.open(partition, after_ms);
    }

    /// Does a [`crate::partition::PartitionEffect::Acknowledge`].
    pub fn acknowledge(&self, partition: &Arc<Partition>, ack: &Ack) {
        let Some((leader, _)) = partition.leader() else { return };
        let outboxes = {
            let lanes = self.shared.lock();
            [net::Lane::Live, net::Lane::CatchUp].map(|kind| lanes.get(&Route { leader, kind })?.outbox.clone())
        };
        // The lane that does not have the stream ignores it.
        outboxes.iter().flatten().for_each(|outbox| outbox.acknowledge(ack));
    }

    /// The broker's image has changed: addresses and registrations may be others.
    pub fn on_metadata(&self) {
        self.shared.metadata.send_replace(());
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        // The tasks hold `Shared`, and it holds them: without this, neither would ever be dropped.
        drop(std::mem::take(&mut *self.shared.lock()));
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Route, Entry>> {
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A partition takes its role before the image is published: a replica that the image lacks is being added, too.
    fn route(&self, partition: &Partition) -> Option<Route> {
        let (leader, _) = partition.leader()?;
        let image = self.broker_view.image();
        let assigned = image.topics().get(partition.topic).and_then(|topic| topic.partition(partition.index));
        let is_new =
            assigned.is_some_and(|it| it.only(self.context.me).is_subset_of(it.state.adding.without(it.state.isr)));
        Some(Route { leader, kind: if is_new { net::Lane::CatchUp } else { net::Lane::Live } })
    }

    fn reactor(&self, kind: net::Lane) -> Option<Arc<dyn Reactor>> {
        if kind == net::Lane::CatchUp { self.catch_up.clone() } else { self.context.reactor() }
    }

    fn open(self: &Arc<Self>, partition: &Arc<Partition>, after_ms: u64) {
        // Without a leader there is nothing to do: metadata will name one, and then the partition asks again.
        let Some(route) = self.route(partition) else { return };
        let due = Instant::now() + Duration::from_millis(after_ms);
        let mut lanes = self.lock();
        let entry = lanes.entry(route).or_insert_with(|| self.start(route));
        entry.pending_opens.add(due, partition);
        entry.wished.notify_one();
    }

    /// Starts a lane, on a reactor where there is one: what comes on it is appended there.
    fn start(self: &Arc<Self>, route: Route) -> Entry {
        let wished = Arc::new(Notify::new());
        let lane = Lane::new(Arc::clone(self), route, Arc::clone(&wished));
        let (wanted, unwanted) = oneshot::channel();
        let run = async move {
            tokio::select! {
                biased;
                _ = unwanted => {}
                () = lane.run() => {}
            }
        };
        let start: BoxFuture<'static, ()> = match self.reactor(route.kind) {
            Some(reactor) => Box::pin(async move { reactor.run(Box::new(move || Box::pin(run))).await }),
            None => Box::pin(run),
        };
        let starting = self.context.world.executor.spawn("replication.follow", start);
        Entry { pending_opens: PendingOpens::default(), wished, outbox: None, _wanted: wanted, _starting: starting }
    }

    /// Runs `act` on the entry of the lane of this route, if there is one.
    fn with<T>(&self, route: Route, act: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.lock().get_mut(&route).map(act)
    }

    /// Ends a lane for which nothing waits; false if something does.
    fn end(&self, route: Route) -> bool {
        let mut lanes = self.lock();
        let idle = lanes.get(&route).is_none_or(|entry| entry.pending_opens.is_empty());
        if idle {
            lanes.remove(&route);
        }
        idle
    }
}
