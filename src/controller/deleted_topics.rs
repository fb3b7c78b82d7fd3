//! Keeps deleted topics for a grace period, and restores or purges them.
//!
//! Nothing is committed to a deleted topic, so the members of its last ISR and ELR have received all committed records.
//! A restored partition starts in a new leader epoch, without a leader, and with those replicas as its ELR. From there,
//! it is like any other partition without a leader (`election_rule.rs`). Both epochs continue, so a request from before
//! the deletion is rejected as stale.
//!
//! The clock decides only when a topic is purged. A topic can be restored until its purge is committed.

use super::draft::Draft;
use super::{Rejection, RejectionCode, topics};
use crate::base::clock::WallMillis;
use crate::base::ids::TopicId;
use crate::base::ledger::{Ledger, Usage};
use crate::metadata::configs::{ConfigScope, TOPIC_DELETE_GRACE};
use crate::metadata::deleted::Deletion;
use crate::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use crate::metadata::record::PartitionChange;
use crate::metadata::{Image, MetadataRecord};

/// How many of the topics that one principal has deleted can be restored, and how many partitions they may have in
/// total. A broker needs several syncs to set each replica aside. Beyond these limits, the oldest are purged.
///
/// The limits are not shares of a total, because one principal's deletions would then shorten the grace period of
/// another's. The total is bounded by the size of the metadata, in which a deleted topic still counts.
const MAX_RESTORABLE_TOPICS: usize = 1_000;
const MAX_RESTORABLE_PARTITIONS: usize = 10_000;

/// Deletes a topic. It stays restorable if the cluster has a grace period and the topic is within the size limit.
pub(super) fn delete(draft: &mut Draft<'_>, topic: TopicId, partition_count: usize) {
    let default_ms = draft.env.defaults.delete_grace_ms;
    let now = draft.env.now;
    if let Some(expires_at) = grace_period_end(draft.image(), default_ms, partition_count, now) {
        let deleter = draft.env.caller.clone();
        let deletion = Deletion { sequence: draft.env.index.0, deleted_at: now, expires_at, deleter };
        draft.record(MetadataRecord::TopicSoftDeleted { topic, deletion });
    } else {
        draft.record(MetadataRecord::TopicDeleted { topic });
    }
}

/// Returns until when a topic that is deleted `now` can be restored, or `None` if it gets no grace period.
pub(crate) fn grace_period_end(
    image: &Image,
    default_ms: i64,
    partitions: usize,
    now: WallMillis,
) -> Option<WallMillis> {
    let configured = image.configs().value(&ConfigScope::Cluster, TOPIC_DELETE_GRACE);
    let grace_ms = configured.and_then(|it| it.trim().parse().ok()).unwrap_or(default_ms);
    let is_kept = grace_ms > 0 && partitions <= MAX_RESTORABLE_PARTITIONS;
    is_kept.then(|| WallMillis(now.0.saturating_add(grace_ms)))
}

/// Purges the oldest topics that the caller has deleted, until the rest are within the limits on topics and partitions.
pub(super) fn enforce_limits(draft: &mut Draft<'_>) {
    let mut own = draft.image().restorable().oldest_first();
    own.retain(|it| it.deletion.deleter == draft.env.caller);
    let mut partitions = 0;
    let mut excess = Vec::new();
    for (newer, deleted) in own.into_iter().rev().enumerate() {
        partitions += deleted.topic.partition_count();
        if newer >= MAX_RESTORABLE_TOPICS || partitions > MAX_RESTORABLE_PARTITIONS {
            excess.push(deleted.topic.id);
        }
    }
    excess.into_iter().for_each(|topic| draft.record(MetadataRecord::TopicPurged { topic }));
}

/// Lists how much of its limits on restorable topics each principal uses.
pub(super) fn usage(image: &Image) -> Vec<Usage> {
    let mut topics = Ledger::new("restorable_topics");
    let mut partitions = Ledger::new("restorable_partitions");
    for deleted in image.restorable().iter() {
        topics.add(&deleted.deletion.deleter, 1);
        partitions.add(&deleted.deletion.deleter, deleted.topic.partition_count() as u64);
    }
    [topics.usage(MAX_RESTORABLE_TOPICS as u64), partitions.usage(MAX_RESTORABLE_PARTITIONS as u64)].concat()
}

pub(super) fn purge_expired(draft: &mut Draft<'_>) {
    let expired = draft.image().restorable().iter().filter(|it| it.deletion.expires_at <= draft.env.now);
    let expired: Vec<TopicId> = expired.map(|it| it.topic.id).collect();
    expired.into_iter().for_each(|topic| draft.record(MetadataRecord::TopicPurged { topic }));
}

/// Purges deleted topics. Skips those that are already gone, so that a repeated request succeeds.
pub(super) fn purge(draft: &mut Draft<'_>, topics: &[TopicId]) -> Result<(), Rejection> {
    for &topic in topics {
        if let Some(existing) = draft.image().topics().get(topic) {
            let reason = format!("topic {} (id {topic}) is not deleted, so nothing was purged", existing.name);
            return Err(RejectionCode::PolicyViolation.because(reason));
        }
        if draft.image().restorable().get(topic).is_some() {
            draft.record(MetadataRecord::TopicPurged { topic });
        }
    }
    Ok(())
}

pub(super) fn restore(draft: &mut Draft<'_>, topic: TopicId) -> Result<(), Rejection> {
    // A repeated request succeeds, because the response to the first one may have been lost.
    if draft.image().topics().get(topic).is_some() {
        return Ok(());
    }
    let Some(deleted) = draft.image().restorable().get(topic) else {
        return Err(RejectionCode::UnknownTopicId.because(format!("no deleted topic with id {topic} is still kept")));
    };
    topics::check_new_name(draft, &deleted.topic.name)?;
    let changes = deleted.topic.partitions().map(|(partition, it)| PartitionChange { partition, state: restored(it) });
    let changes = changes.collect();
    draft.record(MetadataRecord::TopicRestored { topic, changes });
    super::schema_registry::configure_topic(draft);
    Ok(())
}

/// Returns the state in which a partition of a deleted topic is restored.
pub(crate) fn restored(partition: &Partition) -> PartitionState {
    let old = partition.state;
    PartitionState {
        isr: ReplicaSet::EMPTY,
        elr: old.isr.with(old.elr),
        // The brokers report the health of their replicas again when they open them.
        offline: ReplicaSet::EMPTY,
        impaired: ReplicaSet::EMPTY,
        leader: None,
        last_known_leader: old.leader.or(old.last_known_leader),
        leader_epoch: old.leader_epoch.next(),
        partition_epoch: old.partition_epoch.next(),
        ..old
    }
}
