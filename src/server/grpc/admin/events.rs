//! The `Events` service, which records cluster changes, counts them for metrics and streams them to clients.
//!
//! Events have consecutive sequence numbers, and the last [`MAX_RETAINED_EVENTS`] are retained. A reader that falls
//! further behind never blocks the node. It misses events instead, and sees a gap in the sequence numbers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::stream;
use futures_util::stream::{BoxStream, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::yield_now;
use tonic::{Request, Response, Status};

use super::{AdminServices, changes};
use crate::base::clock::WallClock;
use crate::base::ids::NodeId;
use crate::base::limits::{EVENT_BATCH_SIZE, MAX_EVENT_READERS, MAX_RETAINED_EVENTS};
use crate::broker::Broker;
use crate::metadata::partitions::{LeaderRecovery, Partition};
use crate::metadata::{Delta, Image};
use crate::rpc::admin::event::Kind;
use crate::rpc::admin::events_server::Events;
use crate::rpc::admin::{Event, WatchRequest};

#[tonic::async_trait]
impl Events for AdminServices {
    type WatchStream = BoxStream<'static, Result<Event, Status>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let history = Arc::clone(&self.state()?.history);
        let too_many = |_| {
            Status::resource_exhausted(format!("this node has reached its limit of {MAX_EVENT_READERS} event readers"))
        };
        let permit = Arc::clone(&history.readers).try_acquire_owned().map_err(too_many)?;
        let reader = EventReader { history, last_read: 0, follow: request.into_inner().follow, _permit: permit };
        let events = stream::unfold(reader, |mut reader| async move { Some((Ok(reader.next().await?), reader)) });
        Ok(Response::new(events.boxed()))
    }
}

/// A bounded buffer of the most recent events.
pub(super) struct EventHistory {
    buffer: Mutex<VecDeque<Event>>,
    /// The sequence number of the latest event, or 0 if there is none.
    latest: watch::Sender<u64>,
    readers: Arc<Semaphore>,
}

impl EventHistory {
    pub(super) fn new() -> Self {
        let readers = Arc::new(Semaphore::new(MAX_EVENT_READERS));
        Self { buffer: Mutex::default(), latest: watch::Sender::new(0), readers }
    }

    /// Appends events, dropping the oldest ones beyond [`MAX_RETAINED_EVENTS`].
    fn add(&self, events: impl Iterator<Item = Event>) {
        let mut sequence = *self.latest.borrow();
        let mut buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        for event in events {
            sequence += 1;
            if buffer.len() == MAX_RETAINED_EVENTS {
                buffer.pop_front();
            }
            buffer.push_back(Event { sequence, ..event });
        }
        drop(buffer);
        self.latest.send_replace(sequence);
    }

    /// Returns the oldest retained event with a sequence number above `last_read`.
    fn after(&self, last_read: u64) -> Option<Event> {
        let buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        let first = buffer.front()?.sequence;
        let index = (last_read + 1).saturating_sub(first);
        buffer.get(usize::try_from(index).ok()?).cloned()
    }
}

/// One client's stream of events.
struct EventReader {
    history: Arc<EventHistory>,
    last_read: u64,
    follow: bool,
    _permit: OwnedSemaphorePermit,
}

impl EventReader {
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.history.after(self.last_read) {
                self.last_read = event.sequence;
                return Some(event);
            }
            if !self.follow {
                return None;
            }
            let mut latest = self.history.latest.subscribe();
            latest.wait_for(|latest| *latest > self.last_read).await.ok()?;
        }
    }
}

/// A task that compares consecutive metadata images, records the changes as events and counts them for metrics.
pub(super) struct EventRecorder {
    pub history: Arc<EventHistory>,
    pub changes: Arc<Mutex<ChangeCounts>>,
    pub node: NodeId,
    pub broker: Option<Broker>,
    pub clock: Arc<dyn WallClock>,
}

impl EventRecorder {
    /// Records changes until the sender of `images` is dropped.
    pub(super) async fn run(self, mut images: watch::Receiver<Arc<Image>>) {
        let mut old = Arc::clone(&images.borrow_and_update());
        while images.changed().await.is_ok() {
            let new = Arc::clone(&images.borrow_and_update());
            if self.broker.as_ref().is_none_or(|broker| has_caught_up(broker, &old)) {
                self.record_changes(&old, &new).await;
            }
            old = new;
        }
    }

    async fn record_changes(&self, old: &Image, new: &Image) {
        let (delta, timestamp_ms) = (Delta::between(old, new), self.clock.now().0);
        self.changes.lock().unwrap_or_else(PoisonError::into_inner).record(self.node, old, new, &delta);
        let event = |kind: Kind| Event { sequence: 0, timestamp_ms, applied_index: new.applied().0, kind: Some(kind) };
        let mut events = changes::between(old, new, &delta).map(event).peekable();
        while events.peek().is_some() {
            self.history.add(events.by_ref().take(EVENT_BATCH_SIZE));
            yield_now().await;
        }
    }
}

/// Returns whether the broker has replayed the metadata log up to its own registration. Event recording starts then.
fn has_caught_up(broker: &Broker, image: &Image) -> bool {
    let registered = image.nodes().get(broker.node()).map(|node| node.epoch);
    registered.is_some() && registered == broker.epoch()
}

/// Counts of the metadata changes that this node has observed since it started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ChangeCounts {
    /// The number of replicas removed from the ISRs of partitions that this node leads.
    pub isr_shrinks: u64,
    pub isr_expands: u64,
    /// The number of unclean leader elections while this node was the active controller.
    pub unclean_elections: u64,
}

impl ChangeCounts {
    pub fn record(&mut self, node_id: NodeId, old: &Image, new: &Image, delta: &Delta) {
        let is_active = new.cluster().controller.is_some_and(|active| active.node == node_id);
        for (id, changed) in &delta.topics {
            let (Some(before), Some(after)) = (old.topics().get(*id), new.topics().get(*id)) else { continue };
            for index in &changed.partitions {
                let (Some(before), Some(after)) = (before.partition(*index), after.partition(*index)) else { continue };
                self.record_partition(node_id, is_active, before, after);
            }
        }
    }

    fn record_partition(&mut self, node_id: NodeId, is_active: bool, before: &Partition, after: &Partition) {
        // An ISR is a set of positions in the replica list. Map the old ISR to the new list, in case it was reassigned.
        let (old_isr, new_isr) = (before.with_replicas(&after.replicas).state.isr, after.state.isr);
        if after.state.leader == Some(node_id) {
            self.isr_shrinks += old_isr.without(new_isr).len() as u64;
            self.isr_expands += new_isr.without(old_isr).len() as u64;
        }
        let is_elected = after.state.leader_epoch != before.state.leader_epoch && after.state.leader.is_some();
        if is_active && is_elected && after.state.recovery == LeaderRecovery::Recovering {
            self.unclean_elections += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(history: &Arc<EventHistory>, follow: bool) -> EventReader {
        let permit = Arc::clone(&history.readers).try_acquire_owned().expect("a reader permit should be available");
        EventReader { history: Arc::clone(history), last_read: 0, follow, _permit: permit }
    }

    fn dummy_events(count: usize) -> impl Iterator<Item = Event> {
        std::iter::repeat_n(Event::default(), count)
    }

    async fn sequences(mut reader: EventReader) -> Vec<u64> {
        let mut sequences = Vec::new();
        while let Some(event) = reader.next().await {
            sequences.push(event.sequence);
        }
        sequences
    }

    #[tokio::test]
    async fn non_following_reader_gets_only_the_retained_events() {
        let history = Arc::new(EventHistory::new());
        assert_eq!(sequences(reader(&history, false)).await, [0_u64; 0]);
        history.add(dummy_events(3));
        assert_eq!(sequences(reader(&history, false)).await, [1, 2, 3]);
        history.add(dummy_events(MAX_RETAINED_EVENTS));
        let buffer = sequences(reader(&history, false)).await;
        assert_eq!((buffer[0], buffer.len()), (4, MAX_RETAINED_EVENTS), "the oldest events should be dropped first");
    }

    #[tokio::test]
    async fn following_reader_waits_for_events_and_sees_a_gap_when_too_slow() {
        let history = Arc::new(EventHistory::new());
        let mut reader = reader(&history, true);
        let (first, ()) = tokio::join!(reader.next(), async { history.add(dummy_events(1)) });
        assert_eq!(first.map(|event| event.sequence), Some(1));
        history.add(dummy_events(MAX_RETAINED_EVENTS + 5));
        assert_eq!(reader.next().await.map(|event| event.sequence), Some(7), "events 2 to 6 should have been dropped");
    }
}
