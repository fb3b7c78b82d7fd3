//! Looks up the timestamp of the first record at or after an offset. Kafka has no API for this, so it fetches a batch.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::{BrokerConnection, KafkaCluster, TopicPartition};
use crate::base::clock::WallMillis;
use crate::base::ids::{NodeId, Offset};
use crate::base::limits::MAX_BATCH_BYTES;
use crate::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use crate::record::Batch;

/// The last version of Fetch that identifies topics by name instead of by id.
const MAX_TOPIC_NAME_VERSION: i16 = 12;

/// How long a leader may wait for a record that it must first read from remote storage.
const REMOTE_WAIT_MS: i32 = 500;

/// The timestamp of the next record in each partition, or `None` where no record follows.
pub(crate) type NextTimestamps = BTreeMap<TopicPartition, Option<WallMillis>>;

impl KafkaCluster {
    /// Returns the timestamp of the first record at or after each offset, using the cached leaders. Omits the
    /// partitions that could not be read within `timeout`. Holds only one batch per leader in memory.
    pub(crate) async fn next_timestamps(
        &self,
        offsets: impl IntoIterator<Item = (TopicPartition, Offset)>,
        timeout: Duration,
    ) -> NextTimestamps {
        let deadline = Instant::now() + timeout;
        let mut by_leader: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for (partition, offset) in offsets {
            if let Some(leader) = self.leader(&partition) {
                by_leader.entry(leader.node).or_default().push((partition, offset));
            }
        }
        let queries = by_leader.into_iter().map(async |(leader, partitions)| {
            let mut found = NextTimestamps::new();
            let Ok(connection) = self.dial(leader).await else { return found };
            for (partition, offset) in partitions {
                let timestamp = next_timestamp(&connection, &partition, offset, deadline).await;
                found.extend(timestamp.map(|timestamp| (partition, timestamp)));
            }
            found
        });
        join_all(queries).await.into_iter().flatten().collect()
    }
}

/// Fetches batches until one has a record at or after `from`. Returns `Some(None)` if the partition ends before that,
/// and `None` after a failure.
async fn next_timestamp(
    connection: &BrokerConnection,
    partition: &TopicPartition,
    mut from: Offset,
    deadline: Instant,
) -> Option<Option<WallMillis>> {
    let mut max_wait_ms = 0;
    while Instant::now() < deadline {
        // A leader returns the first batch whole, even if it exceeds the limit.
        let index = partition.index.0;
        let fetch_offset = from.0;
        let part = FetchPartition { partition: index, fetch_offset, partition_max_bytes: 1, ..Default::default() };
        let topic = FetchTopic { topic: partition.topic.clone(), partitions: vec![part], ..Default::default() };
        let min_bytes = i32::from(max_wait_ms > 0);
        let request = FetchRequest { max_wait_ms, min_bytes, max_bytes: 1, topics: vec![topic], ..Default::default() };
        let response = connection.send_up_to(MAX_TOPIC_NAME_VERSION, &request, deadline).ok()?.recv().await.ok()?;
        let part = response.responses.first()?.partitions.first().filter(|part| !part.error_code.is_error())?;
        if from.0 >= part.high_watermark {
            return Some(None);
        }

        // Below the high watermark, an empty response means that the records are still loading.
        let mut records = part.records.as_ref()?.bytes().clone();
        if records.is_empty() && max_wait_ms == 0 {
            max_wait_ms = REMOTE_WAIT_MS;
            continue;
        }
        let batch = Batch::split_from(&mut records).ok()?;
        if !batch.header().attributes.is_control() {
            let mut records = batch.decode_records(MAX_BATCH_BYTES).ok()?.map_while(Result::ok);
            if let Some(record) = records.find(|record| record.offset >= from) {
                // A negative timestamp means that the producer has set none.
                return (record.timestamp.0 >= 0).then_some(Some(record.timestamp));
            }
        }
        from = batch.header().next_offset();
    }
    None
}
