//! Fetches end offsets from partition leaders, to compute the lag in DescribeShareGroupOffsets.
//!
//! Brokers use ListOffsets for this, but support only the query for the latest offset. The admin port's
//! `LeaderLogs.Describe` also returns end offsets, but costs more: it measures every partition of a topic, and adds up
//! the sizes of all their segments.

use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::timeout;

use super::Peers;
use super::requests::PeerRequest;
use crate::base::ids::{NodeId, PartitionIndex};
use crate::base::ledger::Owner;
use crate::broker::Broker;
use crate::kafka_wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
    ListOffsetsTopicResponse,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::partition::Isolation;

/// How long a request waits for the end offsets of other brokers, before it reports the lag as unknown.
const END_OFFSETS_TIMEOUT: Duration = Duration::from_secs(1);

/// The timestamp that selects the latest offset.
const LATEST: i64 = -1;

impl Peers<'_> {
    /// Fetches the high watermarks of partitions, given by topic name and index, from `leader` (possibly this broker).
    /// Returns `None` if the leader does not respond in time.
    pub(crate) async fn fetch_end_offsets(
        self,
        leader: NodeId,
        partitions: Vec<(Text, Vec<i32>)>,
    ) -> Option<ListOffsetsResponse> {
        let query = |partition_index| ListOffsetsPartition { partition_index, timestamp: LATEST, ..Default::default() };
        let topics = partitions.into_iter().map(|(name, indexes)| ListOffsetsTopic {
            name,
            partitions: indexes.into_iter().map(query).collect(),
            ..Default::default()
        });
        let request =
            ListOffsetsRequest { replica_id: self.broker.node().0, topics: topics.collect(), ..Default::default() };
        timeout(END_OFFSETS_TIMEOUT, self.send(leader, &Owner::CLUSTER, request)).await.ok()?
    }
}

impl PeerRequest for ListOffsetsRequest {
    const VERSION: i16 = 6;

    async fn handle(self, _version: i16, _owner: &Owner, broker: &Broker) -> ListOffsetsResponse {
        let image = broker.image();
        let mut topics = Vec::with_capacity(self.topics.len());
        for ListOffsetsTopic { name, partitions: queries, .. } in self.topics {
            let topic = image.topics().named(&name).map(|topic| topic.id);
            let mut partitions = Vec::with_capacity(queries.len());
            for ListOffsetsPartition { partition_index, timestamp, .. } in queries {
                // A request may list very many partitions, so let the other tasks of this thread run in between.
                consume_budget().await;
                let partition = topic.and_then(|topic| broker.partition(topic, PartitionIndex(partition_index)).ok());
                let (error_code, offset) = match partition.map(|it| it.latest_offset(Isolation::ReadUncommitted)) {
                    _ if timestamp != LATEST => (ErrorCode::InvalidRequest, -1),
                    Some(Ok((offset, _))) => (ErrorCode::None, offset.0),
                    _ => (ErrorCode::OffsetNotAvailable, -1),
                };
                let defaults = ListOffsetsPartitionResponse::default();
                partitions.push(ListOffsetsPartitionResponse { partition_index, error_code, offset, ..defaults });
            }
            topics.push(ListOffsetsTopicResponse { name, partitions, ..Default::default() });
        }
        ListOffsetsResponse { topics, ..Default::default() }
    }
}
