//! Has the transactions that a coordinator of this node has decided about end in all their partitions.
//!
//! A marker is written once the decision is committed, and tried again until each partition has it or is no more, as
//! long as this node coordinates: the next coordinator begins anew, with all that are not complete. A partition may get
//! a marker twice; the second one changes nothing.
//!
//! What waits here is bounded by what coordinators know: a transactional id has one transaction that ends at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join_all, pending};
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::sleep;
use tracing::warn;

use super::endings::{Ending, Endings};
use super::markers::request_of;
use crate::base::executor::LocalFuture;
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex};
use crate::base::limits::{
    MARKERS_PAUSE_MS_MAX, MARKERS_PAUSE_MS_MIN, MARKERS_TOGETHER_MAX, TRANSACTIONS_ENDED_TOGETHER_MAX,
};
use crate::base::mutants::Mutant;
use crate::broker::Broker;
use crate::broker::coordinators::Hosted;
use crate::coordinator::transaction::{MarkersToWrite, Transactions};
use crate::metadata::Image;
use crate::partition::Partition;
use crate::record::TransactionMarker;
use crate::wire::messages::write_txn_markers::WriteTxnMarkersResponse;
use crate::wire::{ErrorCode, Text};

/// A partition as transactions name it.
type Named = (Text, i32);

/// What became of an attempt to write a marker.
#[derive(Default)]
struct Attempt {
    /// These have their marker, or are no more.
    done: Vec<Named>,
    left: Vec<Named>,
}

/// Bounds the attempts under way. Repeated ones may each wait for seconds, and must not hold up other transactions.
struct Turns {
    first: Semaphore,
    repeated: Semaphore,
}

/// Runs for ever; on a reactor, if there is one: each transaction passes here, and Raft must not wait for them.
pub(in crate::broker) async fn run(broker: Broker, endings: Arc<Endings>) {
    let Some(reactor) = broker.0.context.reactor() else { return end_all(&broker, &endings).await };
    // Dropped with this task, which ends the one on the reactor.
    let (_running, stopped) = oneshot::channel::<()>();
    let begin = move || -> LocalFuture {
        Box::pin(async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = end_all(&broker, &endings) => {}
            }
        })
    };
    reactor.run(Box::new(begin)).await;
    drop(reactor);
    pending().await
}

async fn end_all(broker: &Broker, endings: &Endings) {
    let turns = || Semaphore::new(TRANSACTIONS_ENDED_TOGETHER_MAX);
    let turns = Turns { first: turns(), repeated: turns() };
    let mut under_way = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            () = endings.more.notified() => {
                under_way.extend(endings.take().into_iter().map(|ending| end(broker, &turns, ending)));
            }
            Some(()) = under_way.next() => {}
        }
    }
}

/// Fetches ids for producers when a coordinator has found none: a transaction at the last epoch ends with a new id.
/// Runs for ever.
pub(in crate::broker) async fn have_producer_ids(broker: Broker) {
    loop {
        broker.0.producer_ids.wanted.notified().await;
        if let Err(error) = broker.have_producer_ids().await {
            warn!(event = "producer_ids.missing", %error, "a transaction cannot end before there are some");
        }
    }
}

async fn end(broker: &Broker, turns: &Turns, Ending { partition, epoch, markers }: Ending) {
    let Some(shard) = Transactions::coordinators(broker).get(partition) else { return };
    let MarkersToWrite { transactional_id, marker, partitions: mut left, after } = markers;
    let after = after.filter(|_| !Mutant::MarkersBeforeDecision.lives());
    if !shard.has_committed(epoch, after).await {
        return; // the next coordinator knows whether it was decided
    }
    // Partitions take their roles before the image is published. In an older one, a new topic would pass for deleted.
    drop(broker.images().wait_for(|image| has_reached(image, &shard.partition, epoch)).await);
    let (mut pause_ms, mut turn) = (MARKERS_PAUSE_MS_MIN, &turns.first);
    // In another epoch, something else may have been committed at the same place of the log.
    while shard.is_led_in(epoch) {
        let attempt = {
            let _turn = turn.acquire().await;
            write(broker, &marker, left).await
        };
        if !attempt.done.is_empty() {
            let (id, done) = (&transactional_id, &attempt.done);
            shard.tell(epoch, |transactions, env| transactions.markers_written(env, id, &marker, done));
        }
        left = attempt.left;
        if left.is_empty() || Mutant::MarkersTriedOnce.lives() {
            return;
        }
        sleep(Duration::from_millis(pause_ms)).await;
        (pause_ms, turn) = ((2 * pause_ms).min(MARKERS_PAUSE_MS_MAX), &turns.repeated);
    }
}

/// Whether an image knows of this leader epoch of a partition, or of its deletion.
fn has_reached(image: &Image, partition: &Partition, epoch: LeaderEpoch) -> bool {
    let assigned = image.topics().get(partition.topic).and_then(|topic| topic.partition(partition.index));
    assigned.map_or_else(|| partition.is_removed(), |it| it.state.leader_epoch >= epoch)
}

/// Has the leaders of these partitions write a marker.
async fn write(broker: &Broker, marker: &TransactionMarker, partitions: Vec<Named>) -> Attempt {
    let (mut attempt, by_leader) = led(&broker.image(), partitions);
    let parts = by_leader.iter().flat_map(|(leader, all)| all.chunks(MARKERS_TOGETHER_MAX).map(|part| (*leader, part)));
    let asked = parts.map(async |(leader, part)| (part, broker.ask_broker(leader, request_of(marker, part)).await));
    for (part, response) in join_all(asked).await {
        let written = response.map(|response| written(&response)).unwrap_or_default();
        let (done, left) = part.iter().cloned().partition::<Vec<_>, _>(|named| written.contains(named));
        attempt.done.extend(done);
        attempt.left.extend(left);
    }
    attempt
}

/// Which broker leads which partitions. Those that are no more are done: a coordinator adds none that it does not know.
fn led(image: &Image, partitions: Vec<Named>) -> (Attempt, BTreeMap<NodeId, Vec<Named>>) {
    let (mut attempt, mut by_leader) = (Attempt::default(), BTreeMap::<_, Vec<_>>::new());
    for named in partitions {
        let topic = image.topics().named(&named.0);
        match topic.and_then(|topic| topic.partition(PartitionIndex(named.1))).map(|partition| partition.state.leader) {
            None => attempt.done.push(named),
            Some(None) => attempt.left.push(named),
            Some(Some(leader)) => by_leader.entry(leader).or_default().push(named),
        }
    }
    (attempt, by_leader)
}

fn written(response: &WriteTxnMarkersResponse) -> Vec<Named> {
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    let partitions = topics.flat_map(|topic| topic.partitions.iter().map(|partition| (&topic.name, partition)));
    let done = partitions.filter(|(_, partition)| ends_it(partition.error_code));
    done.map(|(topic, partition)| (topic.clone(), partition.partition_index)).collect()
}

/// Whether the transaction has ended in a partition that says so. One that knows a later epoch of the producer takes no
/// marker of this one any more, and has nothing of it open.
fn ends_it(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::None | ErrorCode::InvalidProducerEpoch)
}
