//! Handles WriteTxnMarkers from coordinators and administrators for the partitions that this broker leads.
//!
//! Markers for `__consumer_offsets` go through the group coordinator, which then applies the transaction's offsets.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::Transactions;
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use crate::base::mutants::Mutant;
use crate::broker::Broker;
use crate::broker::coordinators::CONSUMER_OFFSETS;
use crate::broker::limits::COORDINATOR_COMMIT_TIMEOUT;
use crate::broker::peers::requests::PeerRequest;
use crate::coordinator::Reply;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::transaction::PartitionId;
use crate::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopic,
    WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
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

/// Builds the request that writes `marker` to these partitions, and lists them in the same order.
pub(super) fn build_request(
    image: &Image,
    marker: &TransactionMarker,
    partitions: &[PartitionId],
) -> WriteTxnMarkersRequest {
    let mut topics: Vec<WritableTxnMarkerTopic> = Vec::new();
    for (id, index) in partitions {
        match topics.last_mut().filter(|topic| topic.topic_id == id.0) {
            Some(topic) => topic.partition_indexes.push(index.0),
            None => topics.push(WritableTxnMarkerTopic {
                name: image.topics().get(*id).map(|topic| Text::from(&*topic.name)).unwrap_or_default(),
                partition_indexes: vec![index.0],
                topic_id: id.0,
                ..Default::default()
            }),
        }
    }
    let marker = WritableTxnMarker {
        producer_id: marker.producer.0,
        producer_epoch: marker.epoch.0,
        transaction_result: marker.is_commit,
        topics,
        coordinator_epoch: marker.coordinator_epoch,
        transaction_version: i8::try_from(marker.version).unwrap_or(i8::MAX),
        ..Default::default()
    };
    WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() }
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
        let topics = join_all(request.topics.into_iter().map(
            async |WritableTxnMarkerTopic { name, partition_indexes, topic_id, .. }| {
                let partitions = join_all(partition_indexes.into_iter().map(async |partition_index| {
                    let id = TopicId(topic_id);
                    let index = PartitionIndex(partition_index);
                    let written = match if_hanging.then(|| self.find_partition(&name, (id, index))) {
                        None => self.append_marker(&name, (id, index), marker).await,
                        Some(Ok(partition)) => Box::pin(self.end_if_hanging(&partition, marker, validate_only)).await,
                        Some(Err(error)) => Err(error),
                    };
                    let to_code = |error: PartitionError| error.logged_code(API, client, &name, partition_index);
                    let error_code = written.map_or_else(to_code, |()| ErrorCode::None);
                    WritableTxnMarkerPartitionResult { partition_index, error_code, ..Default::default() }
                }));
                WritableTxnMarkerTopicResult { partitions: partitions.await, name, ..Default::default() }
            },
        ));
        WritableTxnMarkerResult { producer_id: request.producer_id, topics: topics.await, ..Default::default() }
    }

    /// Appends a marker to one partition and waits for it to commit.
    async fn append_marker(
        self,
        name: &str,
        (id, index): PartitionId,
        marker: TransactionMarker,
    ) -> Result<(), PartitionError> {
        if name == CONSUMER_OFFSETS.name {
            return self.append_offsets_marker(index, marker, || true).await;
        }
        let partition = self.find_partition(name, (id, index))?;
        let (epoch, at) = partition.append_marker(&marker)?;
        wait_for_commit(&partition, epoch, at).await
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
            return self.append_offsets_marker(partition.index, marker, is_unchanged).await;
        }
        let (epoch, at) = partition.append_marker_if_unchanged(open, &marker)?;
        wait_for_commit(partition, epoch, at).await
    }

    /// Appends a marker through the group coordinator. `is_wanted` runs under the coordinator's lock, so nothing else
    /// is appended between it and the marker.
    async fn append_offsets_marker(
        self,
        index: PartitionIndex,
        marker: TransactionMarker,
        is_wanted: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<(), PartitionError> {
        let no_replica = PartitionError::NotLeader { leader: None, reason: NotLeaderReason::NoReplica };
        let shard = self.broker.coordinators().shard_at::<GroupCoordinatorShard>(index).ok_or(no_replica)?;
        let ended = shard.submit(move |groups, env| {
            if !is_wanted() {
                return Reply::now(Err(ErrorCode::InvalidTxnState));
            }
            match groups.end_transaction(env, &marker) {
                Ok(at) => Reply { response: Ok(()), after: Some(at) },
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
