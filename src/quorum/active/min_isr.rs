//! Warns when a change leaves a topic with fewer replicas than its `min.insync.replicas`.
//!
//! Such a topic accepts writes, because the minimum is capped at the replica count. It is therefore less durable than
//! its configuration suggests, and no client would notice.

use std::collections::BTreeSet;

use tracing::warn;

use crate::base::ids::{PartitionIndex, TopicId};
use crate::metadata::configs::{ConfigScope, MIN_INSYNC_REPLICAS};
use crate::metadata::{Image, MetadataRecord};

/// Returns the topics that `records` create, or whose `min.insync.replicas` they may change.
pub(super) fn affected_topics(image: &Image, records: &[MetadataRecord]) -> BTreeSet<TopicId> {
    let mut topics = BTreeSet::new();
    for record in records {
        match record {
            MetadataRecord::TopicCreated { topic, .. } => topics.extend([*topic]),
            MetadataRecord::ConfigSet { scope, .. } | MetadataRecord::ConfigUnset { scope, .. }
                if record.config_key() == Some(MIN_INSYNC_REPLICAS) =>
            {
                match scope {
                    ConfigScope::Topic(topic) => topics.extend([*topic]),
                    ConfigScope::Cluster => return image.topics().iter().map(|topic| topic.id).collect(),
                    ConfigScope::Node(_) | ConfigScope::Group(_) => {}
                }
            }
            _ => {}
        }
    }
    topics
}

/// Logs one warning if any of `topics` has too few replicas. The warning names one such topic and counts them all.
pub(super) fn warn_if_capped(image: &Image, topics: &BTreeSet<TopicId>) {
    let mut capped = topics.iter().filter_map(|id| {
        let topic = image.topics().get(*id)?;
        let replicas = topic.partition(PartitionIndex(0))?.replicas.len();
        // The default follows the replication factor, so only a configured value can exceed it.
        let min_isr = image.configs().min_insync_replicas(*id)?;
        (min_isr > replicas).then_some((&*topic.name, replicas, min_isr))
    });
    let Some((topic, replication_factor, min_insync_replicas)) = capped.next() else { return };
    let topics = 1 + capped.count();
    warn!(
        event = "topic.min_isr_capped",
        topic,
        replication_factor,
        min_insync_replicas,
        topics,
        "min.insync.replicas exceeds the replication factor, so writes are acknowledged with fewer replicas"
    );
}
