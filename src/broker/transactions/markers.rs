//! Writes markers into the partitions that this broker leads: those of coordinators and those of administrators.
//!
//! The markers of `__consumer_offsets` go through the coordinator of its groups, to which they make offsets count.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::asking::PeerRequest;
use crate::base::ids::{PartitionIndex, ProducerEpoch, ProducerId};
use crate::base::limits::COORDINATOR_COMMIT_MS_MAX;
use crate::base::mutants::Mutant;
use crate::broker::Broker;
use crate::broker::coordinators::{CONSUMER_OFFSETS, Hosted};
use crate::coordinator::Reply;
use crate::coordinator::group::Groups;
use crate::partition::{NotLeaderReason, PartitionError};
use crate::record::TransactionMarker;
use crate::wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopic,
    WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use crate::wire::{ApiKey, ErrorCode, Text};

const API: ApiKey = ApiKey::WriteTxnMarkers;

impl PeerRequest for WriteTxnMarkersRequest {
    const VERSION: i16 = 2;

    async fn answer(self, _version: i16, broker: &Broker) -> WriteTxnMarkersResponse {
        broker.write_markers(self, "a coordinator").await
    }
}

/// The request to write a marker into partitions, which need not be in any order.
pub(super) fn request_of(marker: &TransactionMarker, partitions: &[(Text, i32)]) -> WriteTxnMarkersRequest {
    let mut topics: Vec<WritableTxnMarkerTopic> = Vec::new();
    for (name, index) in partitions {
        match topics.last_mut().filter(|topic| topic.name == *name) {
            Some(topic) => topic.partition_indexes.push(*index),
            None => topics.push(WritableTxnMarkerTopic {
                name: name.clone(),
                partition_indexes: vec![*index],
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

impl Broker {
    /// Writes markers into partitions that are led here; returns when each is committed, or has failed. The log says
    /// which `client` was refused.
    pub async fn write_markers(&self, request: WriteTxnMarkersRequest, client: &str) -> WriteTxnMarkersResponse {
        let markers = join_all(request.markers.into_iter().map(|marker| self.write_marker(marker, client))).await;
        WriteTxnMarkersResponse { markers, ..Default::default() }
    }

    async fn write_marker(&self, asked: WritableTxnMarker, client: &str) -> WritableTxnMarkerResult {
        let marker = TransactionMarker {
            producer: ProducerId(asked.producer_id),
            epoch: ProducerEpoch(asked.producer_epoch),
            coordinator_epoch: asked.coordinator_epoch,
            is_commit: asked.transaction_result,
            version: asked.transaction_version.into(),
        };
        let topics = join_all(asked.topics.into_iter().map(
            async |WritableTxnMarkerTopic { name, partition_indexes, .. }| {
                let partitions = join_all(partition_indexes.into_iter().map(async |partition_index| {
                    let written = self.end_transaction(&name, PartitionIndex(partition_index), marker).await;
                    let refused = |error: PartitionError| error.logged_code(API, client, &name, partition_index);
                    let error_code = written.map_or_else(refused, |()| ErrorCode::None);
                    WritableTxnMarkerPartitionResult { partition_index, error_code, ..Default::default() }
                }));
                WritableTxnMarkerTopicResult { partitions: partitions.await, name, ..Default::default() }
            },
        ));
        WritableTxnMarkerResult { producer_id: asked.producer_id, topics: topics.await, ..Default::default() }
    }

    /// Ends a transaction in one partition; returns when that is committed.
    async fn end_transaction(
        &self,
        topic: &str,
        index: PartitionIndex,
        marker: TransactionMarker,
    ) -> Result<(), PartitionError> {
        if topic == CONSUMER_OFFSETS.name {
            return self.end_offsets(index, marker).await;
        }
        let id = self.image().topics().named(topic).map(|topic| topic.id);
        let partition = self.partition(id.ok_or(PartitionError::UnknownTopicOrPartition)?, index)?;
        let (epoch, at) = partition.append_marker(&marker)?;
        let committed = partition.when_committed(epoch, at).filter(|_| !Mutant::MarkersNotAwaited.lives());
        let Some(committed) = committed else { return Ok(()) };
        match timeout(Duration::from_millis(COORDINATOR_COMMIT_MS_MAX), committed).await {
            Ok(Ok(committed)) => committed,
            Ok(Err(_)) => Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Removed }),
            Err(_) => Err(PartitionError::RequestTimedOut),
        }
    }

    async fn end_offsets(&self, index: PartitionIndex, marker: TransactionMarker) -> Result<(), PartitionError> {
        let no_replica = PartitionError::NotLeader { leader: None, reason: NotLeaderReason::NoReplica };
        let shard = Groups::coordinators(self).get(index).ok_or(no_replica)?;
        let ended = shard.ask(move |groups, env| match groups.end_transaction(env, &marker) {
            Ok(at) => Reply { response: Ok(()), after: Some(at) },
            Err(error) => Reply::now(Err(error.code())),
        });
        // Whoever asks for a marker looks for a leader, not for a coordinator.
        let as_leader = |code| if code == ErrorCode::NotCoordinator { ErrorCode::NotLeaderOrFollower } else { code };
        ended.await.flatten().map_err(|code| PartitionError::ByCoordinator { code: as_leader(code) })
    }
}
