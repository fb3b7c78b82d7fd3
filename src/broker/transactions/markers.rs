//! Handles WriteTxnMarkers from coordinators and administrators for the partitions that this broker leads.
//!
//! A replaced coordinator can still be sending the marker of a transaction that its successor has completed, and that
//! marker could end the producer's next transaction. The successor's marker normally fences it, but an unclean election
//! can lose that marker. A leader that knows of the unclean election also knows of the successor, which was elected
//! earlier, so it checks its metadata too.
//!
//! A marker without an epoch bump must also fit the open transaction (`replication_rules/markers.rs`).
//!
//! Markers for `__consumer_offsets` go through the group coordinator, which then applies the transaction's offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Transactions;
use crate::base::ids::{LeaderEpoch, LogEnd, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::base::steps::run_each;
use crate::broker::Broker;
use crate::broker::coordinators::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::broker::limits::COORDINATOR_COMMIT_TIMEOUT;
use crate::broker::peers::requests::PeerRequest;
use crate::coordinator::Reply;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::transaction::{MarkerRequest, PartitionId, TXN_VERSION_2};
use crate::kafka_wire::messages::write_txn_markers::{
    ConfirmedTransaction, PreviousMarker, WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopic, WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use crate::kafka_wire::{ApiKey, ErrorCode, Text};
use crate::metadata::Image;
use crate::partition::{NotLeaderReason, Partition, PartitionError};
use crate::record::TransactionMarker;
use crate::replication_rules::markers::MarkerEvidence;
use crate::replication_rules::producers::UnendedTransaction;

/// The API that the log line of a rejected marker names.
const API: ApiKey = ApiKey::WriteTxnMarkers;

/// Maximum number of partitions in a coordinator's request to write markers, so that a large transaction cannot exceed
/// the size limit of a peer message. A leader writes this many at once, so only an administrator's request has markers
/// that wait for the commit of others.
pub(super) const MAX_MARKERS_PER_REQUEST: usize = 1_000;

/// One partition in a request to write markers.
struct MarkerTarget {
    /// The position of the marker in the request, and that of the topic in the marker.
    marker_position: usize,
    topic_position: usize,
    index: PartitionIndex,
    evidence: MarkerEvidence,
}

/// The result of sending a marker to a leader.
enum MarkerOutcome {
    /// The marker is committed, and ends at this position.
    Written(LogEnd),
    /// The marker was due at this position, but would have ended an earlier transaction whose outcome is unknown.
    LeftOut(LogEnd),
    /// There is no marker to record, and none should be sent again.
    Settled,
    /// The coordinator must first confirm that the marker belongs to the open transaction that ends at this position.
    Unconfirmed(LogEnd),
}

impl PeerRequest for WriteTxnMarkersRequest {
    const VERSION: i16 = 2;

    async fn handle(self, _version: i16, _owner: &Owner, broker: &Broker) -> WriteTxnMarkersResponse {
        broker.transactions().write_markers(self, "a coordinator").await
    }
}

/// Builds the request that writes a marker to these partitions, and lists them in the same order. `coordinator` is the
/// sender's partition of `__transaction_state`.
pub(super) fn build_request(
    image: &Image,
    coordinator: PartitionIndex,
    MarkerRequest { marker, previous, follows_loss, .. }: &MarkerRequest,
    partitions: &[PartitionId],
    confirmed: &BTreeMap<PartitionId, LogEnd>,
) -> WriteTxnMarkersRequest {
    let mut topics = Vec::new();
    for partitions in partitions.chunk_by(|one, next| one.0 == next.0) {
        let (id, _) = partitions[0];
        let to_previous = |partition @ (_, index): &PartitionId| {
            let (leader_epoch, end_offset) = LogEnd::to_fields(Some(*previous.get(partition)?));
            Some(PreviousMarker { partition_index: index.0, leader_epoch, end_offset, ..Default::default() })
        };
        let to_confirmed = |partition @ (_, index): &PartitionId| {
            let (leader_epoch, end_offset) = LogEnd::to_fields(Some(*confirmed.get(partition)?));
            Some(ConfirmedTransaction { partition_index: index.0, leader_epoch, end_offset, ..Default::default() })
        };
        topics.push(WritableTxnMarkerTopic {
            name: image.topics().get(id).map(|topic| Text::from(&*topic.name)).unwrap_or_default(),
            partition_indexes: partitions.iter().map(|(_, index)| index.0).collect(),
            previous_markers: partitions.iter().filter_map(to_previous).collect(),
            confirmed: partitions.iter().filter_map(to_confirmed).collect(),
            topic_id: id.0,
            ..Default::default()
        });
    }
    let marker = WritableTxnMarker {
        producer_id: marker.producer.0,
        producer_epoch: marker.epoch.0,
        transaction_result: marker.is_commit,
        topics,
        coordinator_epoch: marker.coordinator_epoch,
        coordinator_index: coordinator.0,
        follows_loss: *follows_loss,
        transaction_version: i8::try_from(marker.version).unwrap_or(i8::MAX),
        ..Default::default()
    };
    WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() }
}

/// Returns the evidence that a request has for each partition of a topic.
fn collect_evidence(topic: &WritableTxnMarkerTopic) -> BTreeMap<i32, MarkerEvidence> {
    let mut evidence: BTreeMap<i32, MarkerEvidence> = BTreeMap::new();
    for it in &topic.previous_markers {
        evidence.entry(it.partition_index).or_default().previous = LogEnd::from_fields(it.leader_epoch, it.end_offset);
    }
    for it in &topic.confirmed {
        evidence.entry(it.partition_index).or_default().confirmed = LogEnd::from_fields(it.leader_epoch, it.end_offset);
    }
    evidence
}

/// Lists the partitions of the marker at `marker_position`. `led` is the result of its leadership check.
fn list_targets(
    marker_position: usize,
    marker: &WritableTxnMarker,
    led: &BTreeMap<PartitionId, LogEnd>,
) -> Vec<MarkerTarget> {
    let mut targets = Vec::new();
    for (topic_position, topic) in marker.topics.iter().enumerate() {
        let by_partition = collect_evidence(topic);
        for index in topic.partition_indexes.iter().copied().map(PartitionIndex) {
            let evidence = MarkerEvidence {
                follows_loss: marker.follows_loss,
                led: led.get(&(TopicId(topic.topic_id), index)).copied(),
                ..by_partition.get(&index.0).copied().unwrap_or_default()
            };
            targets.push(MarkerTarget { marker_position, topic_position, index, evidence });
        }
    }
    targets
}

fn to_result(index: PartitionIndex, error_code: ErrorCode, end: Option<LogEnd>) -> WritableTxnMarkerPartitionResult {
    let (marker_epoch, marker_end) = LogEnd::to_fields(end);
    WritableTxnMarkerPartitionResult {
        partition_index: index.0,
        error_code,
        marker_epoch,
        marker_end,
        ..Default::default()
    }
}

/// Groups the results of all partitions by marker and topic. They must be in the order of the request.
fn build_response(
    request: &WriteTxnMarkersRequest,
    results: Vec<WritableTxnMarkerPartitionResult>,
) -> WriteTxnMarkersResponse {
    let mut results = results.into_iter();
    let mut markers = Vec::with_capacity(request.markers.len());
    for marker in &request.markers {
        let mut topics = Vec::with_capacity(marker.topics.len());
        for topic in &marker.topics {
            let partitions = results.by_ref().take(topic.partition_indexes.len()).collect();
            topics.push(WritableTxnMarkerTopicResult { name: topic.name.clone(), partitions, ..Default::default() });
        }
        markers.push(WritableTxnMarkerResult { producer_id: marker.producer_id, topics, ..Default::default() });
    }
    WriteTxnMarkersResponse { markers, ..Default::default() }
}

/// Returns the epoch of a transaction coordinator, which is the leader epoch of its partition of `__transaction_state`.
pub(super) fn coordinator_epoch(image: &Image, index: PartitionIndex) -> Option<i32> {
    let partition = image.topics().named(TRANSACTION_STATE.name)?.partition(index)?;
    Some(partition.state.leader_epoch.0)
}

impl Transactions<'_> {
    /// Writes transaction markers to partitions that this broker leads, and waits until each write commits or fails.
    /// `client` identifies the sender when a rejected marker is logged.
    pub(crate) async fn write_markers(self, request: WriteTxnMarkersRequest, client: &str) -> WriteTxnMarkersResponse {
        // Only a coordinator's marker can wait for this check, and a coordinator sends one marker in each request.
        let mut targets = Vec::new();
        for (position, marker) in request.markers.iter().enumerate() {
            let led = self.check_leadership(marker).await;
            targets.extend(list_targets(position, marker, &led));
        }

        let markers = request.markers.as_slice();
        let start = move |target: MarkerTarget| self.write_marker(&markers[target.marker_position], target, client);
        let skip = |target: MarkerTarget| to_result(target.index, ErrorCode::RequestTimedOut, None);
        let results = run_each(targets.into_iter(), MAX_MARKERS_PER_REQUEST, start, skip).await;
        build_response(&request, results)
    }

    /// Writes a marker to one of its partitions.
    async fn write_marker(
        self,
        request: &WritableTxnMarker,
        target: MarkerTarget,
        client: &str,
    ) -> WritableTxnMarkerPartitionResult {
        let marker = TransactionMarker {
            producer: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
            coordinator_epoch: request.coordinator_epoch,
            is_commit: request.transaction_result,
            version: request.transaction_version.into(),
        };
        let coordinator = PartitionIndex(request.coordinator_index);
        let topic = &request.topics[target.topic_position];
        let found = self.find_partition(&topic.name, (TopicId(topic.topic_id), target.index));
        let mut outcome = match &found {
            Ok(partition) if request.if_hanging => {
                let ending = self.end_if_hanging(partition, marker, request.accept_loss, request.validate_only);
                Box::pin(ending).await.map(|()| MarkerOutcome::Settled)
            }
            Ok(partition) => self.append_marker(partition, coordinator, marker, target.evidence).await,
            Err(error) => Err(error.clone()),
        };

        // An administrator does not retry after a mirror's rejection, and this broker may have missed a promotion.
        let is_refused = coordinator.0 < 0 && matches!(outcome, Err(PartitionError::Mirrored { .. }));
        if is_refused && let Ok(partition) = &found {
            let is_current = Box::pin(self.broker.sync_metadata_together()).await;
            outcome = Err(partition.confirm_rejection(is_current));
        }

        let is_left_out = matches!(outcome, Ok(MarkerOutcome::LeftOut(_)));
        let is_contradicted = request.if_hanging && matches!(outcome, Err(PartitionError::ContradictsStore));
        let has_commit = request.if_hanging && matches!(outcome, Err(PartitionError::UnprovenCommit));
        let (error_code, end) = match outcome {
            Ok(MarkerOutcome::Written(end) | MarkerOutcome::LeftOut(end)) => (ErrorCode::None, Some(end)),
            Ok(MarkerOutcome::Settled) => (ErrorCode::None, None),
            Ok(MarkerOutcome::Unconfirmed(end)) => (ErrorCode::ConcurrentTransactions, Some(end)),
            Err(error) => (error.logged_code(API, client, &topic.name, target.index.0), None),
        };
        let result = to_result(target.index, error_code, end);
        WritableTxnMarkerPartitionResult { has_commit, is_contradicted, is_left_out, ..result }
    }

    /// Returns the ends of the open transactions that a marker without an epoch bump would end, if the controller then
    /// confirms this broker's metadata. No successor of a leader that is still in its epoch can have stored the marker.
    ///
    /// A lease is enough for an abort. It exposes nothing, and a later batch that it hides in a replaced leader's log
    /// was already lost in the election.
    async fn check_leadership(self, request: &WritableTxnMarker) -> BTreeMap<PartitionId, LogEnd> {
        let mut ends = BTreeMap::new();
        if i16::from(request.transaction_version) >= TXN_VERSION_2 || request.coordinator_index < 0 {
            return ends;
        }
        let producer = ProducerId(request.producer_id);
        for topic in &request.topics {
            let evidence = collect_evidence(topic);
            for index in &topic.partition_indexes {
                let id = (TopicId(topic.topic_id), PartitionIndex(*index));
                if let Ok(partition) = self.find_partition(&topic.name, id)
                    && let Ok(epoch) = partition.require_leader()
                    && let Some(open) = partition.open_transaction(producer)
                {
                    let end = LogEnd { epoch, offset: open.last_offset.plus(1) };
                    let evidence = evidence.get(index).copied().unwrap_or_default();
                    let accepts = |led| partition.accepts_evidence(producer, end, &MarkerEvidence { led, ..evidence });

                    // The check is useless if the coordinator has confirmed the transaction, or must do so anyway.
                    if request.follows_loss || (partition.holds_lease() && !accepts(None) && accepts(Some(end))) {
                        ends.insert(id, end);
                    }
                }
            }
        }

        let is_current = if ends.is_empty() {
            true
        } else if request.follows_loss {
            // The coordinator cannot confirm the marker in the controller's place, so wait for a slow controller too.
            Box::pin(self.broker.sync_metadata()).await
        } else {
            !request.transaction_result || Box::pin(self.broker.sync_metadata_together()).await
        };
        if is_current { ends } else { BTreeMap::new() }
    }

    /// Appends a marker to one partition and waits for it to commit, unless it may belong to another transaction.
    async fn append_marker(
        self,
        partition: &Arc<Partition>,
        coordinator: PartitionIndex,
        marker: TransactionMarker,
        evidence: MarkerEvidence,
    ) -> Result<MarkerOutcome, PartitionError> {
        // Only the current leader can detect that it has lost the previous marker.
        let leader_epoch = partition.require_leader()?;
        if evidence.shows_newer_leader(leader_epoch) {
            return Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Superseded });
        }
        self.check_coordinator(coordinator, marker.coordinator_epoch)?;
        if let Err(error) = partition.check_local_marker(marker.producer) {
            if coordinator.0 < 0 {
                return Err(error); // an administrator must not see a success
            }
            return Box::pin(self.skip_mirrored(partition, leader_epoch, marker.producer)).await;
        }

        // An adopted transaction may be a clone's, with the same producer id and epoch, so only an administrator can
        // commit it. The abort of an outdated producer exposes nothing, and is reported.
        let may_end_adopted = coordinator.0 < 0 || (evidence.follows_loss && !marker.is_commit);
        let is_earlier = |open: &UnendedTransaction| {
            !marker.may_cover(open.epoch) || partition.has_lost_marker(open, evidence.previous)
        };
        if let Some(open) = partition.open_transaction(marker.producer)
            && (is_earlier(&open) || (!may_end_adopted && partition.is_adopted(&open)))
        {
            // The marker is not known to belong to any batch here, so it can be left out if need be.
            let has_ended = Box::pin(self.end_earlier(partition, open, &marker)).await?;

            // A replaced leader must not leave the marker out, because its successor may have batches that need it.
            if !has_ended && !Box::pin(self.broker.sync_metadata()).await {
                return Err(PartitionError::RequestTimedOut);
            }

            // If this replica has followed another leader since, a truncation may have reopened an older transaction.
            if partition.require_leader()? != leader_epoch {
                return Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Resigned });
            }
            if !has_ended {
                if marker.is_commit && !is_earlier(&open) && fits_after_loss(partition, &open, &marker, evidence) {
                    partition.record_unproven_commit(open);
                }
                self.refuse_producers(vec![(Arc::clone(partition), open)]);
                if coordinator.0 < 0 {
                    return Err(PartitionError::UnknownTransaction); // an administrator must not see a success
                }

                // Another unclean election may bring back a log with batches of the marker's transaction. They end in
                // an earlier leader epoch, so this position keeps the producer's next transaction from joining them.
                let offset = partition.end_with_epoch().offset;
                return Ok(MarkerOutcome::LeftOut(LogEnd { epoch: leader_epoch, offset }));
            }
        }

        let open = partition.open_transaction(marker.producer);
        if coordinator.0 < 0 {
            // Kafka's tool takes any adopted transaction for a hanging one, although its commit may be recorded.
            if !marker.is_commit && open.is_some_and(|open| partition.is_adopted(&open)) {
                Box::pin(self.end_if_hanging(partition, marker, false, false)).await?;
                return Ok(MarkerOutcome::Settled);
            }
            return Box::pin(self.append_operator_marker(partition, open, marker)).await.map(MarkerOutcome::Written);
        }

        // With an epoch bump, the epoch identifies the transaction, so the marker needs no evidence.
        if marker.version >= TXN_VERSION_2 {
            let end = self.append_in_epoch(partition, leader_epoch, marker).await?;
            if let Some(open) = open.filter(|_| evidence.follows_loss && !marker.is_commit) {
                self.report_abort_after_loss(partition, &open);
            }
            return Ok(MarkerOutcome::Written(end));
        }

        if let Some(open) = open {
            let end = LogEnd { epoch: leader_epoch, offset: open.last_offset.plus(1) };

            // A replaced leader that missed the marker may have added a batch of the next transaction. If both logs
            // have lost what followed, they look the same as after an interrupted commit that included that batch.
            let is_in_doubt =
                evidence.follows_loss && marker.is_commit && partition.may_precede_unclean_election(&open);
            match !is_in_doubt && partition.accepts_evidence(marker.producer, end, &evidence) {
                true => {}
                false if evidence.follows_loss && evidence.led != Some(end) => {
                    return Err(PartitionError::RequestTimedOut);
                }
                false if evidence.follows_loss => {
                    self.report_unknown(&(Arc::clone(partition), open));
                    return Ok(MarkerOutcome::Settled);
                }
                false => return Ok(MarkerOutcome::Unconfirmed(end)),
            }
        }
        let end = self.append_marker_if_unchanged(partition, open, marker).await?;
        if let Some(open) = open.filter(|open| partition.is_adopted(open)) {
            self.report_abort_after_loss(partition, &open);
        }
        Ok(MarkerOutcome::Written(end))
    }

    /// Acknowledges a coordinator's marker for a mirrored partition without appending it. A producer can add such a
    /// partition to its transaction, but has no open batch there, and the coordinator would otherwise retry for ever.
    async fn skip_mirrored(
        self,
        partition: &Arc<Partition>,
        leader_epoch: LeaderEpoch,
        producer: ProducerId,
    ) -> Result<MarkerOutcome, PartitionError> {
        partition.check_skipped_marker(producer)?;

        // If this broker has missed a promotion, another leader may have batches that need the marker.
        if !self.broker.sync_metadata_together().await {
            return Err(PartitionError::RequestTimedOut);
        }
        await_commit(partition.skip_marker(leader_epoch, producer)?).await?;
        Ok(MarkerOutcome::Settled)
    }

    /// Appends a marker to the log that this broker leads in `leader_epoch`, and returns its end once it is committed.
    async fn append_in_epoch(
        self,
        partition: &Arc<Partition>,
        leader_epoch: LeaderEpoch,
        marker: TransactionMarker,
    ) -> Result<LogEnd, PartitionError> {
        if *partition.name == *CONSUMER_OFFSETS.name {
            // The marker waits while the group coordinator loads, and the log may be replaced in that time.
            let checked = Arc::clone(partition);
            let is_same_log = move || checked.require_leader() == Ok(leader_epoch);
            let at = self.append_offsets_marker(partition.index, marker, is_same_log).await?;
            return Ok(LogEnd { epoch: leader_epoch, offset: at.plus(1) });
        }
        let (epoch, at) = partition.append_marker(&marker)?;
        wait_for_commit(partition, epoch, at).await?;
        Ok(LogEnd { epoch, offset: at.plus(1) })
    }

    /// Fails if the metadata shows that the coordinator of this partition of `__transaction_state` has left `epoch`. An
    /// administrator's marker names no partition, and passes.
    fn check_coordinator(self, index: PartitionIndex, epoch: i32) -> Result<(), PartitionError> {
        match coordinator_epoch(&self.broker.image(), index) {
            Some(current) if current > epoch && !Mutant::ReplacedCoordinatorAccepted.is_enabled() => {
                Err(PartitionError::CoordinatorFenced { current })
            }
            _ => Ok(()),
        }
    }

    /// Returns the local replica of a partition. If the topic id is zero, `name` selects the topic.
    fn find_partition(self, name: &str, (id, index): PartitionId) -> Result<Arc<Partition>, PartitionError> {
        let id = if id.0.is_zero() { self.broker.image().topics().named(name).map(|topic| topic.id) } else { Some(id) };
        self.broker.partition(id.ok_or(PartitionError::UnknownTopicOrPartition)?, index)
    }

    /// Appends a marker if `open` still describes its producer's transaction, and returns its end once it is committed.
    pub(super) async fn append_marker_if_unchanged(
        self,
        partition: &Arc<Partition>,
        open: Option<UnendedTransaction>,
        marker: TransactionMarker,
    ) -> Result<LogEnd, PartitionError> {
        if *partition.name == *CONSUMER_OFFSETS.name {
            let epoch = partition.require_leader()?;
            let checked = Arc::clone(partition);
            let is_unchanged =
                move || checked.require_leader() == Ok(epoch) && checked.open_transaction(marker.producer) == open;
            let at = self.append_offsets_marker(partition.index, marker, is_unchanged).await?;
            return Ok(LogEnd { epoch, offset: at.plus(1) });
        }
        let (epoch, at) = partition.append_marker_if_unchanged(open, &marker)?;
        wait_for_commit(partition, epoch, at).await?;
        Ok(LogEnd { epoch, offset: at.plus(1) })
    }

    /// Appends a marker through the group coordinator. `is_wanted` runs under the coordinator's lock, so nothing else
    /// is appended between it and the marker. Returns the marker's offset.
    async fn append_offsets_marker(
        self,
        index: PartitionIndex,
        marker: TransactionMarker,
        is_wanted: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<Offset, PartitionError> {
        let no_replica = PartitionError::NotLeader { leader: None, reason: NotLeaderReason::NoReplica };
        let shard = self.broker.coordinators().shard_at::<GroupCoordinatorShard>(index).ok_or(no_replica)?;
        let ended = shard.submit(move |groups, env| {
            if !is_wanted() {
                return Reply::now(Err(ErrorCode::InvalidTxnState));
            }
            match groups.end_transaction(env, &marker) {
                Ok(at) => Reply { response: Ok(at), after: Some(at) },
                Err(error) => Reply::now(Err(error.code())),
            }
        });
        // The sender of WriteTxnMarkers expects partition leader errors, not coordinator errors.
        let to_leader_error =
            |code| if code == ErrorCode::NotCoordinator { ErrorCode::NotLeaderOrFollower } else { code };
        ended.await.flatten().map_err(|code| PartitionError::Coordinator { code: to_leader_error(code) })
    }
}

/// Returns whether an outdated producer's marker fits `open`, so that it did not end an earlier transaction.
fn fits_after_loss(
    partition: &Partition,
    open: &UnendedTransaction,
    marker: &TransactionMarker,
    evidence: MarkerEvidence,
) -> bool {
    if !evidence.follows_loss {
        return false;
    }
    if marker.version >= TXN_VERSION_2 {
        return open.epoch < marker.epoch;
    }

    // Only the position of the previous marker matters here, because the result ends no transaction.
    let end = LogEnd::EMPTY;
    let evidence = MarkerEvidence { led: Some(end), ..evidence };
    open.epoch == marker.epoch && partition.accepts_evidence(marker.producer, end, &evidence)
}

/// Waits until the marker at offset `at`, which was appended in leader epoch `epoch`, is committed.
async fn wait_for_commit(partition: &Arc<Partition>, epoch: LeaderEpoch, at: Offset) -> Result<(), PartitionError> {
    await_commit(partition.commit_waiter(epoch, at)).await
}

async fn await_commit(waiter: Option<oneshot::Receiver<Result<(), PartitionError>>>) -> Result<(), PartitionError> {
    let committed = waiter.filter(|_| !Mutant::MarkersNotAwaited.is_enabled());
    let Some(committed) = committed else { return Ok(()) };
    match timeout(COORDINATOR_COMMIT_TIMEOUT, committed).await {
        Ok(Ok(committed)) => committed,
        Ok(Err(_)) => Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Removed }),
        Err(_) => Err(PartitionError::RequestTimedOut),
    }
}
