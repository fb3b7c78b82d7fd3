//! Queries partition leaders for start offsets, end offsets and offsets by timestamp, using ListOffsets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::cluster::QUERY_TIMEOUT;
use super::metadata::by_topic;
use super::{ClientError, KafkaCluster, TopicPartition, backoff};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex};
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

/// The timeout of a lookup by time, for which a leader may wait a few seconds for remote storage.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The offset to look up in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OffsetSpec {
    Earliest,
    /// The high watermark.
    Latest,
    /// The last stable offset, up to which a `read_committed` consumer can read.
    LastStable,
    /// The offset of the first record with this timestamp or a later one, or -1 if there is none.
    Timestamp(WallMillis),
}

impl OffsetSpec {
    /// Returns the value for the `timestamp` field of a ListOffsets request.
    fn timestamp(self) -> i64 {
        match self {
            Self::Latest | Self::LastStable => -1,
            Self::Earliest => -2,
            Self::Timestamp(time) => time.0,
        }
    }
}

/// The result of the offset lookup for each partition.
type Offsets = BTreeMap<TopicPartition, Result<Offset, ClientError>>;

impl KafkaCluster {
    /// Looks up an offset in each partition. Fails if any lookup fails.
    pub async fn offsets(
        &self,
        partitions: &[TopicPartition],
        spec: OffsetSpec,
        timeout: Duration,
    ) -> Result<BTreeMap<TopicPartition, Offset>, ClientError> {
        let offsets = self.try_offsets(partitions, spec, timeout).await;
        offsets.into_iter().map(|(partition, offset)| Ok((partition, offset?))).collect()
    }

    /// Looks up an offset in each partition, retrying until the timeout. Returns a separate result for each partition.
    pub(crate) async fn try_offsets(
        &self,
        partitions: &[TopicPartition],
        spec: OffsetSpec,
        timeout: Duration,
    ) -> Offsets {
        let deadline = Instant::now() + timeout;
        let mut offsets = self.query_leaders(partitions, spec).await;
        for failures in 1.. {
            let failed = offsets.iter().filter(|(_, offset)| offset.as_ref().is_err_and(ClientError::is_retriable));
            let failed: Vec<TopicPartition> = failed.map(|(partition, _)| partition.clone()).collect();
            if failed.is_empty() || Instant::now() + backoff(failures) >= deadline {
                break;
            }
            let topics: BTreeSet<&Text> = failed.iter().map(|partition| &partition.topic).collect();
            // If the metadata refresh fails, the next attempt uses the cached leaders.
            let _ = self.refresh(&topics.into_iter().cloned().collect::<Vec<_>>()).await;
            sleep(backoff(failures)).await;
            offsets.extend(self.query_leaders(&failed, spec).await);
        }
        offsets
    }

    /// Sends one ListOffsets request to each leader, covering all its partitions.
    async fn query_leaders(&self, partitions: &[TopicPartition], spec: OffsetSpec) -> Offsets {
        let mut offsets = Offsets::new();
        let mut by_leader: BTreeMap<NodeId, Vec<(TopicPartition, LeaderEpoch)>> = BTreeMap::new();
        for partition in partitions {
            match self.leader(partition) {
                Some(leader) => by_leader.entry(leader.node).or_default().push((partition.clone(), leader.epoch)),
                None => drop(offsets.insert(partition.clone(), Err(ClientError::NoLeader(partition.to_string())))),
            }
        }
        let queries = by_leader.into_iter().map(|(leader, partitions)| self.query_leader(leader, partitions, spec));
        offsets.extend(join_all(queries).await.into_iter().flatten());
        offsets
    }

    async fn query_leader(
        &self,
        leader: NodeId,
        partitions: Vec<(TopicPartition, LeaderEpoch)>,
        spec: OffsetSpec,
    ) -> Offsets {
        let fail_all = |error: &ClientError| {
            partitions.iter().map(|(partition, _)| (partition.clone(), Err(error.clone()))).collect()
        };
        let mut offsets: Offsets = fail_all(&ClientError::NoResponse);
        let topics = request_topics(&partitions, spec);
        let isolation_level = i8::from(spec == OffsetSpec::LastStable);
        let request = ListOffsetsRequest { replica_id: -1, isolation_level, topics, ..Default::default() };
        let timeout = if matches!(spec, OffsetSpec::Timestamp(_)) { SEARCH_TIMEOUT } else { QUERY_TIMEOUT };
        let query = async { self.dial(leader).await?.call(&request, timeout).await };
        let response = match query.await {
            Ok(response) => response,
            Err(error) => return fail_all(&error),
        };
        for topic in response.topics {
            for part in topic.partitions {
                let partition = TopicPartition::new(&topic.name, PartitionIndex(part.partition_index));
                let is_error = part.error_code.is_error();
                let error = is_error.then(|| ClientError::rejected(&partition, part.error_code, None));
                offsets.insert(partition, error.map_or(Ok(Offset(part.offset)), Err));
            }
        }
        offsets
    }
}

fn request_topics(partitions: &[(TopicPartition, LeaderEpoch)], spec: OffsetSpec) -> Vec<ListOffsetsTopic> {
    let partition = |(partition_index, epoch): (i32, LeaderEpoch)| ListOffsetsPartition {
        partition_index,
        current_leader_epoch: epoch.0,
        timestamp: spec.timestamp(),
        ..Default::default()
    };
    let topic = |(name, partitions): (Text, Vec<_>)| ListOffsetsTopic {
        name,
        partitions: partitions.into_iter().map(partition).collect(),
        ..Default::default()
    };
    by_topic(partitions.iter().cloned()).into_iter().map(topic).collect()
}
