//! Completes transactions by writing their commit or abort markers to all of their partitions.
//!
//! Markers are sent once the coordinator's decision is committed, and retried until every partition has one or is
//! absent from the metadata. The coordinator keeps the markers of absent partitions, and requests them again if those
//! return. If this broker stops being the coordinator, its successor starts again with all incomplete transactions. A
//! partition may therefore get a marker twice, which is harmless.
//!
//! The pending work is bounded, because the coordinator requests each marker of each partition only once at a time.
//!
//! A principal chooses how many markers it causes, at little cost to itself. Its transactions therefore run in its
//! turns at this thread and at the leaders' (`base/turns.rs`), and wait only in its own queues (`marker_queues.rs`).
//! This reorders no markers, because a partition joins a producer's next transaction only after it has the last marker.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::marker_queues::MarkerQueues;
use super::markers::{MAX_MARKERS_PER_REQUEST, build_request, coordinator_epoch};
use super::state_machine::{CompletionQueue, TxnCompletion};
use crate::base::executor::Task;
use crate::base::ids::{LeaderEpoch, LogEnd, NodeId};
use crate::base::mutants::Mutant;
use crate::base::turns::run_for;
use crate::broker::{Broker, Shard};
use crate::coordinator::transaction::{MarkerPosition, MarkerRequest, PartitionId, TxnCoordinatorShard};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarkerPartitionResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use crate::metadata::Image;

/// The first backoff before retrying failed transaction markers, which then doubles. It is short, because
/// `read_committed` consumers wait for the markers.
const MIN_MARKER_BACKOFF: Duration = Duration::from_millis(20);

/// The longest backoff. It bounds how long a transaction stays open after its partition has become available again.
const MAX_MARKER_BACKOFF: Duration = Duration::from_millis(500);

/// The result of one attempt to write a marker to a set of partitions.
#[derive(Default)]
struct Attempt {
    written: Vec<PartitionId>,
    /// The position of the marker in each of those partitions.
    positions: Vec<(PartitionId, MarkerPosition)>,
    /// The partitions that are not in this broker's metadata.
    absent: Vec<PartitionId>,
    remaining: Vec<PartitionId>,
    /// The open transactions that the leaders of remaining partitions will end only after a confirmation.
    unconfirmed: Vec<(PartitionId, LogEnd)>,
}

/// Sends the markers of one transaction.
struct MarkerSender<'a> {
    broker: &'a Broker,
    queues: &'a MarkerQueues,
    shard: &'a Shard<TxnCoordinatorShard>,
    /// The leader epoch in which the coordinator requested the markers.
    epoch: LeaderEpoch,
    request: &'a MarkerRequest,
    /// The open transactions that the coordinator has confirmed as this marker's.
    confirmed: BTreeMap<PartitionId, LogEnd>,
    is_retry: bool,
}

/// Writes pending transaction markers until the broker stops.
pub(in crate::broker) async fn run(broker: Broker, completions: Arc<CompletionQueue>) {
    let queues = Arc::new(MarkerQueues::new());
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            () = completions.pushed.notified() => {
                for completion in completions.take() {
                    in_flight.push(spawn_completion(&broker, &queues, completion).join());
                }
            }
            Some(()) = in_flight.next() => {}
        }
    }
}

/// Starts the task of one transaction. In a common task, the runtime could not serve connections between two of them,
/// and one principal's transactions could use up the budget that the runtime gives to each poll.
fn spawn_completion(broker: &Broker, queues: &Arc<MarkerQueues>, completion: TxnCompletion) -> Task {
    let handle = broker.clone();
    let queues = Arc::clone(queues);
    let task = async move {
        let owner = completion.markers.owner.clone();
        let work = pin!(complete(&handle, &queues, completion));
        run_for(&owner, work).await;
    };
    broker.world().executor.spawn("transaction.markers", Box::pin(task))
}

async fn complete(broker: &Broker, queues: &MarkerQueues, completion: TxnCompletion) {
    let TxnCompletion { partition, epoch, mut markers } = completion;
    let Some(shard) = broker.coordinators().shard_at::<TxnCoordinatorShard>(partition) else { return };
    let mut remaining = std::mem::take(&mut markers.partitions);
    let MarkerRequest { transactional_id, marker, after, .. } = &markers;
    let after = after.filter(|_| !Mutant::MarkersBeforeDecision.is_enabled());
    if !shard.wait_for_commit(epoch, after).await {
        return; // the next coordinator finds out whether the decision was committed
    }
    let confirmed = BTreeMap::new();
    let mut sender =
        MarkerSender { broker, queues, shard: &shard, epoch, request: &markers, confirmed, is_retry: false };
    let mut pause = MIN_MARKER_BACKOFF;
    // Stop when the leader epoch changes, because another leader may have overwritten the commit or abort decision.
    while shard.is_leader_in(epoch) {
        let attempt = sender.send(remaining).await;
        if !attempt.written.is_empty() || !attempt.absent.is_empty() {
            shard.run_if_active(epoch, |transactions, env| {
                transactions.on_markers_stored(transactional_id, marker, &attempt.positions);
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
                sender.confirmed.extend(attempt.unconfirmed);
            }
        }
        sleep(pause).await;
        pause = (2 * pause).min(MAX_MARKER_BACKOFF);
        sender.is_retry = true;
    }
}

impl MarkerSender<'_> {
    /// Sends the marker to the leaders of these partitions.
    async fn send(&self, partitions: Vec<PartitionId>) -> Attempt {
        // The image is dropped at once, because a slow leader must not keep old metadata in memory.
        let (mut attempt, by_leader) = match self.usable_image() {
            Some(image) => group_by_leader(&image, partitions),
            None => return Attempt { remaining: partitions, ..Attempt::default() },
        };

        let mut requests = Vec::new();
        for (leader, partitions) in &by_leader {
            for part in partitions.chunks(MAX_MARKERS_PER_REQUEST) {
                requests.push(async move { (part, self.send_to(*leader, part).await) });
            }
        }

        for (part, response) in join_all(requests).await {
            // The results are in the order of the request. Without a response, no partition counts as written.
            let mut results = response.iter().flat_map(partition_results);
            for partition in part {
                let result = results.next();
                let code = result.map(|result| result.error_code);
                let end = result.and_then(|result| LogEnd::from_fields(result.marker_epoch, result.marker_end));
                if code.is_some_and(|code| is_completed(code, self.request.follows_loss)) {
                    attempt.written.push(*partition);
                    let position = match end {
                        Some(end) if result.is_some_and(|result| result.is_left_out) => MarkerPosition::LeftOut(end),
                        Some(end) => MarkerPosition::Stored(end),
                        None => MarkerPosition::Unknown,
                    };
                    attempt.positions.push((*partition, position));
                } else {
                    attempt.remaining.push(*partition);
                    attempt.unconfirmed.extend(end.map(|end| (*partition, end)));
                }
            }
        }
        attempt
    }

    /// Sends one request, once its owner has room for it.
    async fn send_to(&self, leader: NodeId, partitions: &[PartitionId]) -> Option<WriteTxnMarkersResponse> {
        let owner = &self.request.owner;
        let _turn = self.queues.wait_for_turn(owner, leader, partitions.len(), self.is_retry).await;
        let request = self.build_if_current(leader, partitions)?;
        self.broker.peers().send(leader, owner, request).await
    }

    /// Builds a request, unless the coordinator or one of the partitions has changed its leader during the wait for a
    /// turn. That wait can be long, and must not make a marker any more likely to reach a replaced leader.
    fn build_if_current(&self, leader: NodeId, partitions: &[PartitionId]) -> Option<WriteTxnMarkersRequest> {
        let image = self.usable_image()?;
        let has_same_leaders = partitions.iter().all(|id| find_leader(&image, *id) == Some(Some(leader)));
        if !has_same_leaders || !self.shard.is_leader_in(self.epoch) {
            return None;
        }
        Some(build_request(&image, self.shard.partition.index, self.request, partitions, &self.confirmed))
    }

    /// Returns the metadata, if it includes this coordinator's election.
    fn usable_image(&self) -> Option<Arc<Image>> {
        // A broker publishes its metadata after it has changed roles. Metadata from before this coordinator's election
        // may name a leader that an unclean election has replaced, and that would still commit the marker.
        let image = self.broker.image();
        let known_epoch = coordinator_epoch(&image, self.shard.partition.index);
        (known_epoch >= Some(self.request.marker.coordinator_epoch)).then_some(image)
    }
}

/// Returns a partition's leader, if it has one. The outer option is `None` if the partition is absent.
fn find_leader(image: &Image, (topic, index): PartitionId) -> Option<Option<NodeId>> {
    let partition = image.topics().get(topic)?.partition(index)?;
    Some(partition.state.leader)
}

/// Groups partitions by leader, and sets aside those that are absent or have no leader.
fn group_by_leader(image: &Image, partitions: Vec<PartitionId>) -> (Attempt, BTreeMap<NodeId, Vec<PartitionId>>) {
    let mut attempt = Attempt::default();
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    for id in partitions {
        match find_leader(image, id) {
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
