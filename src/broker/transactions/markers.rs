//! Handles WriteTxnMarkers from coordinators and administrators for the partitions that this broker leads.
//!
//! A replaced coordinator can still be sending the marker of a transaction that its successor has completed, and that
//! marker could end the producer's next transaction. The successor's marker normally fences it, but an unclean election
//! can lose that marker. A leader that knows of the unclean election also knows of the successor, which was elected
//! earlier, so it checks its metadata too.
//!
//! Markers for `__consumer_offsets` go through the group coordinator, which then applies the transaction's offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::Transactions;
use crate::base::ids::{LeaderEpoch, LogEnd, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use crate::base::mutants::Mutant;
use crate::broker::Broker;
use crate::broker::coordinators::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::broker::limits::COORDINATOR_COMMIT_TIMEOUT;
use crate::broker::peers::requests::PeerRequest;
use crate::coordinator::Reply;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::transaction::PartitionId;
use crate::kafka_wire::messages::write_txn_markers::{
    PreviousMarker, WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopic, WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use crate::kafka_wire::{ApiKey, ErrorCode, Text};
use crate::metadata::Image;
use crate::partition::{NotLeaderReason, Partition, PartitionError};
use crate::record::TransactionMarker;
use crate::replication_rules::producers::UnendedTransaction;

/// The API that the log line of a rejected marker names.
const API: ApiKey = ApiKey::WriteTxnMarkers;

impl PeerRequest for WriteTxnMarkersRequest {
    const VERSION: i16 = 2;

    async fn handle(self, _version: i16, broker: &Broker) -> WriteTxnMarkersResponse {
        broker.transactions().write_markers(self, "a coordinator").await
    }
}

/// Builds the request that writes `marker` to these partitions, and lists them in the same order. `coordinator` is the
/// sender's partition of `__transaction_state`.
pub(super) fn build_request(
    image: &Image,
    coordinator: PartitionIndex,
    marker: &TransactionMarker,
    partitions: &[PartitionId],
    previous: &BTreeMap<PartitionId, LogEnd>,
) -> WriteTxnMarkersRequest {
    let mut topics = Vec::new();
    for partitions in partitions.chunk_by(|one, next| one.0 == next.0) {
        let (id, _) = partitions[0];
        let to_previous = |partition @ (_, index): &PartitionId| {
            let (leader_epoch, end_offset) = LogEnd::to_fields(Some(*previous.get(partition)?));
            Some(PreviousMarker { partition_index: index.0, leader_epoch, end_offset, ..Default::default() })
        };
        topics.push(WritableTxnMarkerTopic {
            name: image.topics().get(id).map(|topic| Text::from(&*topic.name)).unwrap_or_default(),
            partition_indexes: partitions.iter().map(|(_, index)| index.0).collect(),
            previous_markers: partitions.iter().filter_map(to_previous).collect(),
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
        transaction_version: i8::try_from(marker.version).unwrap_or(i8::MAX),
        ..Default::default()
    };
    WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() }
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
        let markers = join_all(request.markers.into_iter().map(|marker| self.write_marker(marker, client))).await;
        WriteTxnMarkersResponse { markers, ..Default::default() }
    }

    async fn write_marker(self, request: WritableTxnMarker, client: &str) -> WritableTxnMarkerResult {
        let marker = TransactionMarker {
            producer: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
            coordinator_epoch: request.coordinator_epoch,
            is_commit: request.transaction_result,
            version: request.transaction_version.into(),
        };
        let WritableTxnMarker { if_hanging, validate_only, .. } = request;
        let coordinator = PartitionIndex(request.coordinator_index);
        let topics = join_all(request.topics.into_iter().map(
            async |WritableTxnMarkerTopic { name, partition_indexes, previous_markers, topic_id, .. }| {
                let to_entry =
                    |it: PreviousMarker| (it.partition_index, LogEnd::from_fields(it.leader_epoch, it.end_offset));
                let previous: BTreeMap<i32, Option<LogEnd>> = previous_markers.into_iter().map(to_entry).collect();
                let partitions = join_all(partition_indexes.into_iter().map(async |partition_index| {
                    let id = (TopicId(topic_id), PartitionIndex(partition_index));
                    let previous = previous.get(&partition_index).copied().flatten();
                    let written = match self.find_partition(&name, id) {
                        Ok(partition) if if_hanging => {
                            Box::pin(self.end_if_hanging(&partition, marker, validate_only)).await.map(|()| None)
                        }
                        Ok(partition) => self.append_marker(&partition, coordinator, marker, previous).await.map(Some),
                        Err(error) => Err(error),
                    };

                    let (marker_epoch, marker_end) = LogEnd::to_fields(written.as_ref().ok().copied().flatten());
                    let to_code = |error: PartitionError| error.logged_code(API, client, &name, partition_index);
                    let error_code = written.map_or_else(to_code, |_| ErrorCode::None);
                    WritableTxnMarkerPartitionResult {
                        partition_index,
                        error_code,
                        marker_epoch,
                        marker_end,
                        ..Default::default()
                    }
                }));
                WritableTxnMarkerTopicResult { partitions: partitions.await, name, ..Default::default() }
            },
        ));
        WritableTxnMarkerResult { producer_id: request.producer_id, topics: topics.await, ..Default::default() }
    }

    /// Appends a marker to one partition, waits for it to commit, and returns where it ends. `previous` is the end of
    /// the producer's previous marker.
    async fn append_marker(
        self,
        partition: &Arc<Partition>,
        coordinator: PartitionIndex,
        marker: TransactionMarker,
        previous: Option<LogEnd>,
    ) -> Result<LogEnd, PartitionError> {
        // Only a leader can tell whether it has lost the previous marker.
        let leader_epoch = partition.require_leader()?;
        self.check_coordinator(coordinator, marker.coordinator_epoch)?;
        if let Some(open) = partition.open_transaction(marker.producer)
            && (!marker.may_cover(open.epoch) || partition.has_lost_marker(&open, previous))
        {
            Box::pin(self.end_earlier(partition, open, &marker)).await?;

            // If this replica has followed another leader since, a truncation may have reopened an older transaction.
            if partition.require_leader()? != leader_epoch {
                return Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Resigned });
            }
        }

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

    /// Appends a marker if `open` still describes its producer's transaction, and waits for the marker to commit.
    pub(super) async fn append_marker_if_unchanged(
        self,
        partition: &Arc<Partition>,
        open: UnendedTransaction,
        marker: TransactionMarker,
    ) -> Result<(), PartitionError> {
        if *partition.name == *CONSUMER_OFFSETS.name {
            let checked = Arc::clone(partition);
            let is_unchanged = move || checked.open_transaction(open.producer) == Some(open);
            return self.append_offsets_marker(partition.index, marker, is_unchanged).await.map(drop);
        }
        let (epoch, at) = partition.append_marker_if_unchanged(open, &marker)?;
        wait_for_commit(partition, epoch, at).await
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

/// Waits until the marker at offset `at`, which was appended in leader epoch `epoch`, is committed.
async fn wait_for_commit(partition: &Arc<Partition>, epoch: LeaderEpoch, at: Offset) -> Result<(), PartitionError> {
    let committed = partition.commit_waiter(epoch, at).filter(|_| !Mutant::MarkersNotAwaited.is_enabled());
    let Some(committed) = committed else { return Ok(()) };
    match timeout(COORDINATOR_COMMIT_TIMEOUT, committed).await {
        Ok(Ok(committed)) => committed,
        Ok(Err(_)) => Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Removed }),
        Err(_) => Err(PartitionError::RequestTimedOut),
    }
}
