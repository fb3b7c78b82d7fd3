//! Completes transactions by writing their commit or abort markers to all of their partitions.
//!
//! Markers are sent once the coordinator's decision is committed, and retried until every partition has one or was
//! deleted. If this broker stops being the coordinator, its successor starts again with all incomplete transactions. A
//! partition may therefore get a marker twice, which is harmless.
//!
//! The pending work is bounded, because each transactional id completes at most one transaction at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::{join_all, pending};
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::sleep;
use tracing::warn;

use super::markers::build_request;
use super::state_machine::{CompletionQueue, TxnCompletion};
use crate::base::executor::LocalFuture;
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex};
use crate::base::limits::{
    MAX_COMPLETING_TRANSACTIONS, MAX_MARKER_BACKOFF, MAX_MARKERS_PER_REQUEST, MIN_MARKER_BACKOFF,
};
use crate::base::mutants::Mutant;
use crate::broker::Broker;
use crate::broker::coordinators::HostedCoordinator;
use crate::coordinator::transaction::{MarkerRequest, TxnCoordinatorShard};
use crate::metadata::Image;
use crate::partition::Partition;
use crate::record::TransactionMarker;
use crate::wire::messages::write_txn_markers::WriteTxnMarkersResponse;
use crate::wire::{ErrorCode, Text};

/// A topic name and partition index.
type PartitionName = (Text, i32);

/// The result of one attempt to write a marker to a set of partitions.
#[derive(Default)]
struct Attempt {
    /// The partitions that have the marker or were deleted.
    done: Vec<PartitionName>,
    remaining: Vec<PartitionName>,
}

/// Concurrency limits for writing transaction markers. Retries have their own limit, as they may block for seconds.
struct Permits {
    first: Semaphore,
    retry: Semaphore,
}

/// Writes pending transaction markers until the broker stops. Uses another thread if possible, so Raft is not delayed.
pub(in crate::broker) async fn run(broker: Broker, completions: Arc<CompletionQueue>) {
    let Some(reactor) = broker.0.context.next_reactor() else { return complete_all(&broker, &completions).await };
    // Cancelling this task drops `_running`, which stops the task that is spawned on the reactor below.
    let (_running, stopped) = oneshot::channel::<()>();
    let begin = move || -> LocalFuture {
        Box::pin(async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = complete_all(&broker, &completions) => {}
            }
        })
    };
    reactor.run(Box::new(begin)).await;
    drop(reactor);
    pending().await
}

async fn complete_all(broker: &Broker, completions: &CompletionQueue) {
    let permits = || Semaphore::new(MAX_COMPLETING_TRANSACTIONS);
    let permits = Permits { first: permits(), retry: permits() };
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            () = completions.pushed.notified() => {
                in_flight.extend(completions.take().into_iter().map(|txn| complete(broker, &permits, txn)));
            }
            Some(()) = in_flight.next() => {}
        }
    }
}

/// Fetches producer ids on demand. Ending a transaction needs a new id if the producer's epoch is exhausted.
pub(in crate::broker) async fn refill_producer_ids(broker: Broker) {
    loop {
        broker.0.producer_ids.refill_needed.notified().await;
        if let Err(error) = broker.ensure_producer_ids().await {
            warn!(event = "producer_ids.allocation_failed", %error, "failed to fetch producer ids for transactions");
        }
    }
}

async fn complete(broker: &Broker, permits: &Permits, TxnCompletion { partition, epoch, markers }: TxnCompletion) {
    let Some(shard) = TxnCoordinatorShard::coordinators(broker).get(partition) else { return };
    let MarkerRequest { transactional_id, marker, partitions: mut remaining, after } = markers;
    let after = after.filter(|_| !Mutant::MarkersBeforeDecision.is_enabled());
    if !shard.wait_for_commit(epoch, after).await {
        return; // the next coordinator finds out whether the decision was committed
    }
    // Wait for the image that made this broker the coordinator. In an older one, a new topic would look deleted.
    drop(broker.images().wait_for(|image| has_reached(image, &shard.partition, epoch)).await);
    let (mut pause, mut semaphore) = (MIN_MARKER_BACKOFF, &permits.first);
    // Stop when the leader epoch changes, because another leader may have overwritten the commit or abort decision.
    while shard.is_leader_in(epoch) {
        let attempt = {
            let _permit = semaphore.acquire().await;
            send_markers(broker, &marker, remaining).await
        };
        if !attempt.done.is_empty() {
            let (id, done) = (&transactional_id, &attempt.done);
            shard.run_if_active(epoch, |transactions, env| transactions.on_markers_written(env, id, &marker, done));
        }
        remaining = attempt.remaining;
        if remaining.is_empty() || Mutant::MarkersTriedOnce.is_enabled() {
            return;
        }
        sleep(pause).await;
        (pause, semaphore) = ((2 * pause).min(MAX_MARKER_BACKOFF), &permits.retry);
    }
}

/// Returns whether the partition has reached leader epoch `epoch` in `image`, or has been deleted.
fn has_reached(image: &Image, partition: &Partition, epoch: LeaderEpoch) -> bool {
    let assigned = image.topics().get(partition.topic).and_then(|topic| topic.partition(partition.index));
    assigned.map_or_else(|| partition.is_removed(), |it| it.state.leader_epoch >= epoch)
}

/// Sends a marker to the leaders of these partitions.
async fn send_markers(broker: &Broker, marker: &TransactionMarker, partitions: Vec<PartitionName>) -> Attempt {
    let (mut attempt, by_leader) = group_by_leader(&broker.image(), partitions);
    let parts =
        by_leader.iter().flat_map(|(leader, all)| all.chunks(MAX_MARKERS_PER_REQUEST).map(|part| (*leader, part)));
    let requests =
        parts.map(async |(leader, part)| (part, broker.send_to_broker(leader, build_request(marker, part)).await));
    for (part, response) in join_all(requests).await {
        let written = response.map(|response| completed_partitions(&response)).unwrap_or_default();
        let (done, remaining) = part.iter().cloned().partition::<Vec<_>, _>(|name| written.contains(name));
        attempt.done.extend(done);
        attempt.remaining.extend(remaining);
    }
    attempt
}

/// Groups partitions by leader. A partition missing from the metadata was deleted, so it needs no marker.
fn group_by_leader(image: &Image, partitions: Vec<PartitionName>) -> (Attempt, BTreeMap<NodeId, Vec<PartitionName>>) {
    let (mut attempt, mut by_leader) = (Attempt::default(), BTreeMap::<_, Vec<_>>::new());
    for name in partitions {
        let topic = image.topics().named(&name.0);
        match topic.and_then(|topic| topic.partition(PartitionIndex(name.1))).map(|partition| partition.state.leader) {
            None => attempt.done.push(name),
            Some(None) => attempt.remaining.push(name),
            Some(Some(leader)) => by_leader.entry(leader).or_default().push(name),
        }
    }
    (attempt, by_leader)
}

fn completed_partitions(response: &WriteTxnMarkersResponse) -> Vec<PartitionName> {
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    let partitions = topics.flat_map(|topic| topic.partitions.iter().map(|partition| (&topic.name, partition)));
    let done = partitions.filter(|(_, partition)| is_completed(partition.error_code));
    done.map(|(topic, partition)| (topic.clone(), partition.partition_index)).collect()
}

/// Returns whether a marker write with this error code needs no retry. INVALID_PRODUCER_EPOCH counts as success,
/// because a partition that has seen a newer producer epoch has no open transaction from the old epoch.
fn is_completed(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::None | ErrorCode::InvalidProducerEpoch)
}
