//! Collects the metadata records of a command in progress, and applies them to a private copy of the image.

use super::{Env, Rejection, RejectionCode};
use crate::base::ids::{BrokerEpoch, NodeId, PartitionIndex, TopicId, Uuid};
use crate::metadata::nodes::Node;
use crate::metadata::partitions::Partition;
use crate::metadata::record::PartitionChange;
use crate::metadata::{Image, MetadataRecord};
use std::collections::BTreeMap;

pub(super) struct Draft<'a> {
    pub env: &'a Env<'a>,
    image: Image,
    records: Vec<MetadataRecord>,
    /// The number of topic ids generated from the seed so far.
    generated_ids: u64,
}

impl<'a> Draft<'a> {
    pub fn new(image: &Image, env: &'a Env<'a>) -> Self {
        Self { env, image: image.clone(), records: Vec::new(), generated_ids: 0 }
    }

    /// Returns the image with all of this draft's records applied.
    pub fn image(&self) -> &Image {
        &self.image
    }

    pub fn record(&mut self, record: MetadataRecord) {
        self.image.apply(self.env.index, &record);
        self.records.push(record);
    }

    /// Records the partition changes, using at most one metadata record of each kind per topic.
    pub fn record_changes(&mut self, changes: Changes) {
        for (topic, changes) in changes.states {
            self.record(MetadataRecord::PartitionsChanged { topic, changes });
        }
        for (topic, partitions) in changes.replicas {
            self.record(MetadataRecord::PartitionsReassigned { topic, partitions });
        }
    }

    /// Drops the collected records. Used for `validate_only` requests.
    pub fn discard(&mut self) {
        self.records.clear();
    }

    pub fn into_records(self) -> Vec<MetadataRecord> {
        self.records
    }

    /// Looks up a partition by topic name and index.
    pub fn find_partition(&self, topic: &str, index: PartitionIndex) -> Result<(TopicId, &Partition), Rejection> {
        let unknown = |what: String| RejectionCode::UnknownTopicOrPartition.because(format!("No such {what}"));
        let topic = self.image.topics().named(topic).ok_or_else(|| unknown(format!("topic as {topic}")))?;
        let partition =
            topic.partition(index).ok_or_else(|| unknown(format!("partition as {}-{index}", topic.name)))?;
        Ok((topic.id, partition))
    }

    /// Looks up a registered node. Fails unless `epoch` is its current broker epoch.
    pub fn node(&self, node: NodeId, epoch: BrokerEpoch) -> Result<&Node, Rejection> {
        let registered = self.registered(node)?;
        if registered.epoch == epoch {
            return Ok(registered);
        }
        let current = registered.epoch;
        Err(RejectionCode::StaleBrokerEpoch
            .because(format!("node {node} is registered with epoch {current}, not {epoch}")))
    }

    pub fn registered(&self, node: NodeId) -> Result<&Node, Rejection> {
        let unknown =
            || RejectionCode::BrokerIdNotRegistered.because(format!("Broker ID {node} is not currently registered"));
        self.image.nodes().get(node).ok_or_else(unknown)
    }

    /// Generates an unused topic id. As in Kafka, the id is a version 4 UUID.
    pub fn generate_topic_id(&mut self) -> TopicId {
        loop {
            self.generated_ids += 1;
            let high = splitmix64((self.env.seed >> 64) as u64, self.generated_ids);
            let low = splitmix64(self.env.seed as u64, self.generated_ids);
            let mut bytes = (u128::from(high) << 64 | u128::from(low)).to_be_bytes();
            bytes[6] = bytes[6] & 0x0f | 0x40;
            bytes[8] = bytes[8] & 0x3f | 0x80;
            let id = TopicId(Uuid(bytes));
            // An id with a leading dash would be mistaken for a command-line option.
            if !id.to_string().starts_with('-') && self.image.topics().get(id).is_none() {
                return id;
            }
        }
    }
}

/// Returns the `count`-th number of the splitmix64 sequence that starts at `seed`.
fn splitmix64(seed: u64, count: u64) -> u64 {
    let mut z = seed.wrapping_add(count.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ z >> 31
}

/// Pending partition changes, grouped by topic.
#[derive(Default)]
pub(super) struct Changes {
    states: BTreeMap<TopicId, Vec<PartitionChange>>,
    /// The partitions whose replica list has changed.
    replicas: BTreeMap<TopicId, Vec<(PartitionIndex, Partition)>>,
}

impl Changes {
    pub fn add(&mut self, topic: TopicId, change: PartitionChange) {
        self.states.entry(topic).or_default().push(change);
    }

    /// Adds a change that may also affect the partition's replica list.
    pub fn replace(&mut self, topic: TopicId, partition: PartitionIndex, before: &Partition, after: Partition) {
        if before.replicas == after.replicas {
            self.add(topic, PartitionChange { partition, state: after.state });
        } else {
            self.replicas.entry(topic).or_default().push((partition, after));
        }
    }
}
