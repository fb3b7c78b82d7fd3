//! Reads the records of the schema registry, whose topic is compacted and so cannot be tiered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::contents::find_schemas_topic;
use crate::base::error::HintedError;
use crate::base::ids::{Offset, PartitionIndex, TopicId};
use crate::client::{EndPosition, KafkaCluster, OffsetSpec, ReadOptions, StartPosition, TopicPartition, TopicReader};
use crate::config::internal_topics::SCHEMAS;
use crate::coordinator::LogRecord;
use crate::coordinator::registry::noop_record;
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::server::mirror::ClusterReader;

/// The memory for the compacted records, each of which counts `RECORD_BYTES` besides its key and value. It leaves room
/// for the records of a full registry.
const MAX_SCHEMA_RECORD_BYTES: usize = 512 << 20;
const RECORD_BYTES: usize = 256;

const READ_TIMEOUT: Duration = Duration::from_secs(120);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The contents of `_schemas` up to an offset.
#[derive(Clone, Default)]
pub(crate) struct Schemas {
    /// `None` if there is no such topic.
    topic: Option<TopicId>,
    pub end: Offset,
    pub records: Arc<Vec<LogRecord>>,
}

/// Reads every record that was acknowledged before the call. Returns `known` if the topic has not grown since.
pub(crate) async fn read_schemas(
    cluster: &KafkaCluster,
    image: &Image,
    known: &Schemas,
) -> Result<Schemas, HintedError> {
    let Some(topic) = find_schemas_topic(image) else { return Ok(Schemas::default()) };
    let read = timeout(READ_TIMEOUT, Box::pin(read_topic(cluster, topic.id, known))).await;
    read.unwrap_or_else(|_| Err(HintedError::new("timed out reading the topic _schemas")))
}

async fn read_topic(cluster: &KafkaCluster, topic: TopicId, known: &Schemas) -> Result<Schemas, HintedError> {
    let name = Text::from(SCHEMAS.name);
    let index = PartitionIndex(0);
    let ends = ClusterReader::connect(cluster).await?.read_ends(&BTreeSet::from([name.clone()])).await?;
    let end = *ends.get(&(topic, index)).ok_or("the topic _schemas has been replaced")?;
    if known.topic == Some(topic) && known.end == end {
        return Ok(known.clone());
    }

    let options = ReadOptions {
        topic: name.clone(),
        partitions: vec![index],
        start: StartPosition::Offset(Offset(0)),
        group: None,
        commits_start: false,
        follow: false,
        // The registry applies the records of transactions at once, too.
        is_read_committed: false,
        max_records: None,
        auto_create: false,
    };
    let mut reader = Box::pin(TopicReader::open(cluster, options)).await?.with_end(Some(EndPosition::Offset(end)));

    // The reader stops without an error at the end of the leader that the client knows, which may have been replaced.
    let partitions = [TopicPartition::new(&name, index)];
    let leader_ends = Box::pin(cluster.offsets(&partitions, OffsetSpec::Latest, LOOKUP_TIMEOUT)).await?;
    if leader_ends.values().any(|leader_end| *leader_end < end) {
        return Err(HintedError::new("the leader of the topic _schemas has changed"));
    }

    let mut compacted = CompactedRecords::default();
    while let Some(chunk) = reader.next().await? {
        for consumed in chunk.records {
            let Some(key) = &consumed.record.key else { continue };
            compacted.add(key, consumed.record.value.as_deref())?;
        }
    }
    Ok(Schemas { topic: Some(topic), end, records: Arc::new(compacted.finish()) })
}

/// The last record of each key. Tombstones stay, because one can delete the value of another spelling of its key.
#[derive(Default)]
pub(super) struct CompactedRecords {
    /// The position among all records, and the value.
    by_key: BTreeMap<Bytes, (u64, Option<Bytes>)>,
    count: u64,
    bytes: usize,
}

impl CompactedRecords {
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), HintedError> {
        // Even a read can append such a record, which must not count as a change.
        if value.is_none() && noop_record().key == key {
            return Ok(());
        }
        let weigh = |value: Option<&[u8]>| RECORD_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        self.count += 1;
        self.bytes += weigh(value);

        // The bytes are copied, so that a record does not keep a whole response in memory.
        let entry = (self.count, value.map(Bytes::copy_from_slice));
        if let Some((_, replaced)) = self.by_key.insert(Bytes::copy_from_slice(key), entry) {
            self.bytes -= weigh(replaced.as_deref());
        }
        if self.bytes > MAX_SCHEMA_RECORD_BYTES {
            return Err(HintedError::new("the topic _schemas is too large for a backup"));
        }
        Ok(())
    }

    /// Returns the records in the order of the log.
    pub(super) fn finish(self) -> Vec<LogRecord> {
        let mut records: Vec<_> = self.by_key.into_iter().collect();
        records.sort_unstable_by_key(|(_, (position, _))| *position);
        records.into_iter().map(|(key, (_, value))| LogRecord { key, value }).collect()
    }
}
