//! The differences between two metadata images, which let a broker process only what has changed.
//!
//! A delta lists what changed, but not the old or new values, because its readers have both images.

use super::configs::ConfigScope;
use super::mirrors::MirrorRecord;
use super::remote::RemoteRecord;
use super::topics::Topic;
use super::{Image, MetadataRecord};
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use std::collections::{BTreeMap, BTreeSet};

/// The parts of the metadata that differ between two images.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Delta {
    /// Whether any cluster-wide metadata changed, such as the feature level or the active controller.
    pub cluster: bool,
    pub nodes: BTreeSet<NodeId>,
    pub topics: BTreeMap<TopicId, TopicDelta>,
    /// The scopes whose settings changed, and the topics in which a partition may have a new writer (M2) or may have
    /// ceased to be tiered (T4).
    pub configs: BTreeSet<ConfigScope>,
    pub acls: bool,
    pub users: bool,
    pub quotas: bool,
}

/// The changes to one topic.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TopicDelta {
    /// Whether the topic was deleted. If so, look it up in the older of the two metadata images. The newer image
    /// has it too if the topic has been restored since, perhaps under another name.
    pub deleted: bool,
    /// The partitions that were created or changed, or whose remote log was changed.
    pub partitions: BTreeSet<PartitionIndex>,
}

impl Delta {
    /// Compares two images. Used when a node receives a snapshot instead of individual batches.
    pub fn between(old: &Image, new: &Image) -> Self {
        let scopes = old.configs().scopes().chain(new.configs().scopes());
        let node_ids = old.nodes().iter().chain(new.nodes().iter()).map(|node| node.id);
        let mut delta = Self {
            cluster: old.cluster() != new.cluster(),
            nodes: node_ids.filter(|id| old.nodes().get(*id) != new.nodes().get(*id)).collect(),
            topics: BTreeMap::new(),
            configs: scopes.filter(|scope| !old.configs().entries(scope).eq(new.configs().entries(scope))).collect(),
            // Comparing two `Arc`s is cheap if they share their value, as they do unless it has changed.
            acls: old.acls() != new.acls(),
            users: old.users() != new.users(),
            quotas: old.quotas() != new.quotas(),
        };
        // A topic with a new name was deleted and restored in between. Its logs must be closed before they are renamed.
        let is_deleted = |topic: &&Topic| new.topics().get(topic.id).is_none_or(|now| now.name != topic.name);
        for topic in old.topics().iter().filter(is_deleted) {
            delta.topics.entry(topic.id).or_default().deleted = true;
        }
        for topic in new.topics().iter() {
            let partitions = changed_partitions(old.topics().get(topic.id), topic);
            if !partitions.is_empty() {
                delta.topics.entry(topic.id).or_default().partitions = partitions;
            }
        }
        let mirrored = new.mirrors().changed_topics(old.mirrors()).into_iter();
        delta.configs.extend(mirrored.filter(|topic| has_new_writer(old, new, *topic)).map(ConfigScope::Topic));
        for (topic, indexes) in new.remote().changed_logs(old.remote()) {
            if new.topics().get(topic).is_none() {
                continue;
            }
            if old.is_tiered(topic) != new.is_tiered(topic) {
                delta.configs.insert(ConfigScope::Topic(topic));
            }
            delta.topics.entry(topic).or_default().partitions.extend(indexes);
        }
        delta
    }

    /// Returns what the records change.
    pub(crate) fn of(records: &[MetadataRecord]) -> Self {
        let mut delta = Self::default();
        records.iter().for_each(|record| delta.add(record));
        delta
    }

    pub(super) fn add(&mut self, record: &MetadataRecord) {
        match record {
            MetadataRecord::ClusterCreated { .. }
            | MetadataRecord::FeatureLevelSet { .. }
            | MetadataRecord::FeatureSet { .. }
            | MetadataRecord::ControllerActivated { .. }
            | MetadataRecord::SecurityStageSet { .. }
            | MetadataRecord::TopicTombstones { .. }
            | MetadataRecord::PastNamesSet { .. }
            | MetadataRecord::TopicPurged { .. }
            | MetadataRecord::DeletedTopicRenamed { .. }
            | MetadataRecord::DeletedCopiesDropped { .. }
            | MetadataRecord::SchemaIdsSkipped { .. }
            | MetadataRecord::ProducerIdsAllocated { .. } => self.cluster = true,
            MetadataRecord::NodeIdAllocated { node, .. }
            | MetadataRecord::NodeRegistered { node, .. }
            | MetadataRecord::NodeFenced { node, .. }
            | MetadataRecord::NodeUnfenced { node, .. }
            | MetadataRecord::NodeShuttingDown { node, .. }
            | MetadataRecord::NodeDraining { node, .. }
            | MetadataRecord::NodeReadmission { node, .. }
            | MetadataRecord::NodeLogDirs { node, .. }
            | MetadataRecord::NodeCordoned { node, .. }
            | MetadataRecord::NodeDiskSize { node, .. }
            | MetadataRecord::NodeSchemaRegistry { node, .. }
            | MetadataRecord::NodeStrays { node, .. }
            | MetadataRecord::NodeLogReports { node, .. }
            | MetadataRecord::NodeSavedStarts { node, .. }
            | MetadataRecord::NodeRemoved { node } => {
                self.nodes.insert(*node);
            }
            MetadataRecord::TopicCreated { topic, .. } | MetadataRecord::ForeignEpochsSet { topic, .. } => {
                self.topics.entry(*topic).or_default();
            }
            MetadataRecord::TopicDeleted { topic } | MetadataRecord::TopicSoftDeleted { topic, .. } => {
                self.topics.entry(*topic).or_default().deleted = true;
            }
            MetadataRecord::PartitionsCreated { topic, first, partitions } => {
                let new = (first.0..).map(PartitionIndex).take(partitions.len());
                self.topics.entry(*topic).or_default().partitions.extend(new);
            }
            MetadataRecord::PartitionsChanged { topic, changes } | MetadataRecord::TopicRestored { topic, changes } => {
                let changed = changes.iter().map(|change| change.partition);
                self.topics.entry(*topic).or_default().partitions.extend(changed);
            }
            MetadataRecord::PartitionsReassigned { topic, partitions } => {
                let reassigned = partitions.iter().map(|(index, _)| *index);
                self.topics.entry(*topic).or_default().partitions.extend(reassigned);
            }
            MetadataRecord::ConfigSet { scope, .. } | MetadataRecord::ConfigUnset { scope, .. } => {
                self.configs.insert(scope.clone());
            }
            // Nothing on a broker depends on an owner.
            MetadataRecord::OwnerSet { .. } => {}
            MetadataRecord::AclCreated { .. } | MetadataRecord::AclDeleted { .. } => self.acls = true,
            MetadataRecord::CredentialChanged { .. } => self.users = true,
            MetadataRecord::QuotaChanged { .. } => self.quotas = true,
            MetadataRecord::Mirror(record) => self.add_mirror_record(record),
            MetadataRecord::Remote(RemoteRecord::LogsChanged { topic, logs }) => {
                if logs.iter().any(|(_, log)| log.is_none_or(|log| log.is_removed)) {
                    self.configs.insert(ConfigScope::Topic(*topic));
                }
                self.topics.entry(*topic).or_default().partitions.extend(logs.iter().map(|(index, _)| *index));
            }
            // The readers of the store's state compare the images with `Remote::is_same`.
            MetadataRecord::Remote(_) => {}
        }
    }

    /// Notes only the changes of writers. The readers of mirrors compare the images with `Mirrors::is_same`.
    fn add_mirror_record(&mut self, record: &MirrorRecord) {
        match record {
            MirrorRecord::TopicLinked { topic, .. } => {
                self.configs.insert(ConfigScope::Topic(*topic));
            }
            MirrorRecord::PhaseChanged { topics, .. } => {
                self.configs.extend(topics.iter().copied().map(ConfigScope::Topic));
            }
            MirrorRecord::ProgressChanged { topic, partitions } if partitions.iter().any(|it| it.1.is_promoted) => {
                self.configs.insert(ConfigScope::Topic(*topic));
            }
            MirrorRecord::ProgressChanged { .. }
            | MirrorRecord::Set(_)
            | MirrorRecord::Deleted { .. }
            | MirrorRecord::NamePromoted { .. }
            | MirrorRecord::AclSeen { .. }
            | MirrorRecord::LossChanged { .. } => {}
        }
    }
}

/// Returns whether a topic whose link has changed may have a partition with another writer.
fn has_new_writer(old: &Image, new: &Image, topic: TopicId) -> bool {
    match old.mirrors().topic(topic).zip(new.mirrors().topic(topic)) {
        Some((before, after)) if before.phase == after.phase => {
            after.changed_partitions(Some(before)).into_iter().any(|index| before.writer(index) != after.writer(index))
        }
        _ => true,
    }
}

fn changed_partitions(old: Option<&Topic>, new: &Topic) -> BTreeSet<PartitionIndex> {
    if old.is_some_and(|old| std::ptr::eq(old, new)) {
        return BTreeSet::new(); // unchanged topics are shared between images
    }
    let before = |index| old.and_then(|topic| topic.partition(index));
    new.partitions().filter(|(index, now)| before(*index) != Some(*now)).map(|(index, _)| index).collect()
}
