//! Defines [`Env`], the inputs to a controller decision, and [`Draft`], which collects a command's metadata records and
//! applies them to a private copy of the metadata image.

use super::{Rejection, RejectionCode};
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{BrokerEpoch, MetadataIndex, NodeId, PartitionIndex, RecoveryId, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::base::rng::Rng;
use crate::config::internal_topics::InternalTopic;
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::Node;
use crate::metadata::partitions::Partition;
use crate::metadata::record::{FeatureLevel, PartitionChange};
use crate::metadata::remote::{RemoteLog, RemoteRecord};
use crate::metadata::{Image, MetadataRecord};
use std::collections::BTreeMap;

pub(super) struct Draft<'a> {
    pub env: &'a Env<'a>,
    image: Image,
    records: Vec<MetadataRecord>,
    /// The random number generators for new topic ids: one for the high 64 bits and one for the low 64 bits.
    id_rngs: [Rng; 2],
}

impl<'a> Draft<'a> {
    pub fn new(image: &Image, env: &'a Env<'a>) -> Self {
        let id_rngs = [Rng::new((env.seed >> 64) as u64), Rng::new(env.seed as u64)];
        Self { env, image: image.clone(), records: Vec::new(), id_rngs }
    }

    /// Returns the metadata image, including the effect of the records collected so far.
    pub fn image(&self) -> &Image {
        &self.image
    }

    pub fn record(&mut self, record: MetadataRecord) {
        self.image.apply(self.env.index, &record);
        self.records.push(record);
    }

    /// Adds one metadata record for a topic's changed remote logs, unless there are none. `None` drops a log.
    pub fn record_remote_logs(
        &mut self,
        topic: TopicId,
        logs: impl IntoIterator<Item = (PartitionIndex, Option<RemoteLog>)>,
    ) {
        let logs: Vec<_> = logs.into_iter().collect();
        if !logs.is_empty() {
            self.record(MetadataRecord::Remote(RemoteRecord::LogsChanged { topic, logs }));
        }
    }

    /// Adds metadata records for the partition changes: per topic, at most one for state and one for replica lists.
    pub(crate) fn record_changes(&mut self, changes: Changes) {
        for (topic, changes) in changes.states {
            self.record(MetadataRecord::PartitionsChanged { topic, changes });
        }
        for (topic, partitions) in changes.replicas {
            self.record(MetadataRecord::PartitionsReassigned { topic, partitions });
        }
    }

    /// Runs a step of a command that may fail on its own, and discards its records if it does.
    pub(crate) fn attempt(&mut self, step: impl FnOnce(&mut Self) -> Result<(), Rejection>) -> Result<(), Rejection> {
        let image = self.image.clone();
        let record_count = self.records.len();
        let outcome = step(self);
        if outcome.is_err() {
            self.image = image;
            self.records.truncate(record_count);
        }
        outcome
    }

    pub(crate) fn records(&self) -> &[MetadataRecord] {
        &self.records
    }

    pub(crate) fn into_records(self) -> Vec<MetadataRecord> {
        self.records
    }

    /// Validates a configuration entry.
    pub(crate) fn check_config(&self, scope: &ConfigScope, key: &str, value: &str) -> Result<(), HintedError> {
        (self.env.check_config)(scope, key, value)
    }

    /// Looks up a partition by topic name and index.
    pub(crate) fn find_partition(
        &self,
        topic: &str,
        index: PartitionIndex,
    ) -> Result<(TopicId, &Partition), Rejection> {
        let unknown = |what: String| RejectionCode::UnknownTopicOrPartition.because(format!("No such {what}"));
        let topic = self.image.topics().named(topic).ok_or_else(|| unknown(format!("topic as {topic}")))?;
        let partition =
            topic.partition(index).ok_or_else(|| unknown(format!("partition as {}-{index}", topic.name)))?;
        Ok((topic.id, partition))
    }

    /// Looks up a registered node. Fails unless `epoch` is its current broker epoch.
    pub(crate) fn node(&self, node: NodeId, epoch: BrokerEpoch) -> Result<&Node, Rejection> {
        let registered = self.registered(node)?;
        if registered.epoch == epoch {
            return Ok(registered);
        }
        let current = registered.epoch;
        Err(RejectionCode::StaleBrokerEpoch
            .because(format!("node {node} is registered with epoch {current}, not {epoch}")))
    }

    pub(crate) fn registered(&self, node: NodeId) -> Result<&Node, Rejection> {
        let unknown =
            || RejectionCode::BrokerIdNotRegistered.because(format!("Broker ID {node} is not currently registered"));
        self.image.nodes().get(node).ok_or_else(unknown)
    }

    /// Generates an unused topic id. As in Kafka, the id is a version 4 UUID.
    pub(crate) fn generate_topic_id(&mut self) -> TopicId {
        loop {
            let [high, low] = self.id_rngs.each_mut().map(Rng::next_u64);
            let mut bytes = (u128::from(high) << 64 | u128::from(low)).to_be_bytes();
            bytes[6] = bytes[6] & 0x0f | 0x40;
            bytes[8] = bytes[8] & 0x3f | 0x80;
            let id = TopicId(Uuid(bytes));
            // An id with a leading dash would be mistaken for a command-line option.
            let is_unused = self.image.topics().get(id).is_none() && self.image.restorable().get(id).is_none();
            if !id.to_string().starts_with('-') && is_unused {
                return id;
            }
        }
    }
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

    /// Adds a partition's change from `before` to `after`, which may include a change to its replica list.
    pub fn replace(&mut self, topic: TopicId, partition: PartitionIndex, before: &Partition, after: Partition) {
        if before.replicas == after.replicas {
            self.add(topic, PartitionChange { partition, state: after.state });
        } else {
            self.replicas.entry(topic).or_default().push((partition, after));
        }
    }
}

/// The inputs to a controller decision other than the command and the metadata image.
pub struct Env<'a> {
    /// The expected index of the command's records in the metadata log, from which new epochs are derived. The actual
    /// index may be higher, but the epochs are still unique and increasing.
    pub index: MetadataIndex,
    /// The wall-clock time. Safety never depends on it: it only helps to choose among valid options, such as leaders.
    pub now: WallMillis,
    /// A random seed for generating topic ids, unique to this decision.
    pub seed: u128,
    /// The owner to which the command's use of the metadata is charged.
    pub caller: Owner,
    pub defaults: Defaults,
    /// Identifies the last time that an operator restored lost cluster metadata with `dohle quorum recover`.
    pub recovery: RecoveryId,
    /// The members of the controller quorum, including controller-only nodes, which the metadata image does not list.
    pub controllers: &'a [ControllerLevel],
    /// Returns whether the process that last registered as this node is connected to the controller, even if fenced.
    pub is_connected: &'a dyn Fn(&Node) -> bool,
    /// Validates the value of one configuration key.
    pub check_config: &'a dyn Fn(&ConfigScope, &str, &str) -> Result<(), HintedError>,
    /// Checks that the config values of one resource, such as a topic or broker, are consistent with each other.
    pub check_combined: &'a dyn Fn(&ConfigScope, &ConfigValues<'_>) -> Result<(), HintedError>,
    /// Returns the default value of a list-typed configuration key, or `None` for other keys.
    pub list_default: &'a dyn Fn(&ConfigScope, &str) -> Option<String>,
}

/// A controller and the highest feature level that it supports, if it has reported one.
pub type ControllerLevel = (NodeId, Option<FeatureLevel>);

/// All config values that are set on one resource, such as a topic or broker, by key.
pub type ConfigValues<'a> = BTreeMap<&'a str, &'a str>;

/// The defaults for creating and deleting topics, and for the size of the metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Defaults {
    /// The default partition count (`num.partitions`).
    pub partitions: usize,
    /// The configured partition count of each internal topic, in the order of `InternalTopic::ALL`.
    pub internal_partitions: [usize; InternalTopic::ALL.len()],
    /// The default replication factor (`default.replication.factor`).
    pub replication_factor: usize,
    /// Whether the default replication factor is lowered to the number of brokers. It is if the key is not set.
    pub is_factor_capped: bool,
    /// How long a deleted topic can be restored, unless the cluster sets `dohle.topic.delete.grace.ms`.
    pub delete_grace_ms: i64,
    /// The size beyond which users cannot grow the metadata, unless the cluster sets `dohle.metadata.max.bytes`.
    pub max_metadata_bytes: usize,
    /// The number of partitions that users may own, unless the cluster sets `dohle.tenant.max.partitions`.
    pub max_tenant_partitions: u64,
}
