//! Completes transactions by writing their commit or abort markers to all of their partitions.
//!
//! Markers are sent once the coordinator's decision is committed, and retried until every partition has one or is
//! absent from the metadata. The coordinator keeps the markers of absent partitions, and requests them again if those
//! return. If this broker stops being the coordinator, its successor starts again with all incomplete transactions. A
//! partition may therefore get a marker twice, which is harmless.
//!
//! The pending work is bounded, because the coordinator requests each marker of each partition only once at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::markers::{MAX_MARKERS_PER_REQUEST, build_request, coordinator_epoch};
use super::state_machine::{CompletionQueue, TxnCompletion};
use crate::base::ids::{LogEnd, NodeId, PartitionIndex};
use crate::base::mutants::Mutant;
use crate::broker::Broker;
use crate::coordinator::transaction::{MarkerRequest, PartitionId, TxnCoordinatorShard};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::write_txn_markers::{WritableTxnMarkerPartitionResult, WriteTxnMarkersResponse};
use crate::metadata::Image;

/// Maximum number of transactions whose markers are written concurrently. Further transactions are queued.
const MAX_COMPLETING_TRANSACTIONS: usize = 256;

/// The first backoff before retrying failed transaction markers, which then doubles. It is short, because
/// `read_committed` consumers wait for the markers.
const MIN_MARKER_BACKOFF: Duration = Duration::from_millis(20);

/// The longest backoff. It bounds how long a transaction stays open after its partition has become available again.
const MAX_MARKER_BACKOFF: Duration = Duration::from_millis(500);

/// The result of one attempt to write a marker to a set of partitions.
#[derive(Default)]
struct Attempt {
    written: Vec<PartitionId>,
    /// Where the marker ends in those partitions that have stored it.
    ends: Vec<(PartitionId, LogEnd)>,
    /// The partitions that are not in this broker's metadata.
    absent: Vec<PartitionId>,
    remaining: Vec<PartitionId>,
    /// The open transactions that the leaders of remaining partitions will end only after a confirmation.
    unconfirmed: Vec<(PartitionId, LogEnd)>,
}

/// Concurrency limits for writing transaction markers. Retries have their own limit, as they may block for seconds.
struct Permits {
    first: Semaphore,
    retry: Semaphore,
}

/// Writes pending transaction markers until the broker stops.
pub(in crate::broker) async fn run(broker: Broker, completions: Arc<CompletionQueue>) {
    complete_all(&broker, &completions).await;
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

async fn complete(broker: &Broker, permits: &Permits, completion: TxnCompletion) {
    let TxnCompletion { partition, epoch, mut markers } = completion;
    let Some(shard) = broker.coordinators().shard_at::<TxnCoordinatorShard>(partition) else { return };
    let mut remaining = std::mem::take(&mut markers.partitions);
    let MarkerRequest { transactional_id, marker, after, .. } = &markers;
    let after = after.filter(|_| !Mutant::MarkersBeforeDecision.is_enabled());
    if !shard.wait_for_commit(epoch, after).await {
        return; // the next coordinator finds out whether the decision was committed
    }
    let mut confirmed = BTreeMap::new();
    let mut pause = MIN_MARKER_BACKOFF;
    let mut semaphore = &permits.first;
    // Stop when the leader epoch changes, because another leader may have overwritten the commit or abort decision.
    while shard.is_leader_in(epoch) {
        let attempt = {
            let _permit = semaphore.acquire().await;
            send_markers(broker, partition, &markers, remaining, &confirmed).await
        };
        if !attempt.written.is_empty() || !attempt.absent.is_empty() {
            shard.run_if_active(epoch, |transactions, env| {
                transactions.on_markers_stored(transactional_id, marker, &attempt.ends);
                transactions.on_markers_sent(env, transactional_id, marker, &attempt.written, &attempt.absent);
            });
        }
        remaining = attempt.remaining;
        if remaining.is_empty() || Mutant::MarkersTriedOnce.is_enabled() {
            return;
        }

        // A partition joins the producer's next transaction only after it has this marker. What its leader has open
        // therefore belongs to this transaction, unless another coordinator has taken over and completed it.
        if !attempt.unconfirmed.is_empty() {
            let id = transactional_id.clone();
            if shard.submit(move |transactions, env| transactions.confirm_leadership(env, &id)).await == Ok(true) {
                confirmed.extend(attempt.unconfirmed);
            }
        }
        sleep(pause).await;
        (pause, semaphore) = ((2 * pause).min(MAX_MARKER_BACKOFF), &permits.retry);
    }
}

/// Sends a marker to the leaders of these partitions.
async fn send_markers(
    broker: &Broker,
    coordinator: PartitionIndex,
    request: &MarkerRequest,
    partitions: Vec<PartitionId>,
    confirmed: &BTreeMap<PartitionId, LogEnd>,
) -> Attempt {
    // A broker publishes its metadata after it has changed roles. Metadata from before this coordinator's election may
    // name a leader that an unclean election has replaced, and that would still commit the marker.
    let image = broker.image();
    if coordinator_epoch(&image, coordinator) < Some(request.marker.coordinator_epoch) {
        return Attempt { remaining: partitions, ..Attempt::default() };
    }

    let (mut attempt, by_leader) = group_by_leader(&image, partitions);
    let mut requests = Vec::new();
    for (leader, partitions) in &by_leader {
        for part in partitions.chunks(MAX_MARKERS_PER_REQUEST) {
            let markers = build_request(&image, coordinator, request, part, confirmed);
            let response = broker.peers().send(*leader, &request.owner, markers);
            requests.push(async move { (part, response.await) });
        }
    }
    drop(image); // a slow leader must not keep old metadata in memory

    for (part, response) in join_all(requests).await {
        // The results are in the order of the request. Without a response, no partition counts as written.
        let mut results = response.iter().flat_map(partition_results);
        for partition in part {
            let result = results.next();
            let code = result.map(|result| result.error_code);
            let end = result.and_then(|result| LogEnd::from_fields(result.marker_epoch, result.marker_end));
            let position = end.map(|end| (*partition, end));
            if code.is_some_and(|code| is_completed(code, request.follows_loss)) {
                attempt.written.push(*partition);
                attempt.ends.extend(position);
            } else {
                attempt.remaining.push(*partition);
                attempt.unconfirmed.extend(position);
            }
        }
    }
    attempt
}

/// Groups partitions by leader, and sets aside those that are absent or have no leader.
fn group_by_leader(image: &Image, partitions: Vec<PartitionId>) -> (Attempt, BTreeMap<NodeId, Vec<PartitionId>>) {
    let mut attempt = Attempt::default();
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    for id @ (topic, index) in partitions {
        let partition = image.topics().get(topic).and_then(|topic| topic.partition(index));
        match partition.map(|partition| partition.state.leader) {
            None if Mutant::AbsentMarkerDropped.is_enabled() => attempt.written.push(id),
            None => attempt.absent.push(id),
            Some(None) => attempt.remaining.push(id),
            Some(Some(leader)) => by_leader.entry(leader).or_default().push(id),
        }
    }
    (attempt, by_leader)
}

fn partition_results(response: &WriteTxnMarkersResponse) -> impl Iterator<Item = &WritableTxnMarkerPartitionResult> {
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    topics.flat_map(|topic| &topic.partitions)
}

/// Returns whether a marker write with this error code needs no retry. INVALID_PRODUCER_EPOCH counts as success,
/// because a partition that has seen a newer producer epoch has no open transaction from the old epoch.
///
/// A partition may also have a marker from a coordinator epoch that was lost with the metadata. No retry could succeed
/// then, and its leader reports the transaction if it is still open.
fn is_completed(code: ErrorCode, follows_loss: bool) -> bool {
    let has_lost_epoch = follows_loss && code == ErrorCode::TransactionCoordinatorFenced;
    has_lost_epoch || matches!(code, ErrorCode::None | ErrorCode::InvalidProducerEpoch)
}
