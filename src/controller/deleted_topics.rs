//! Keeps deleted topics for a grace period, and restores or purges them.
//!
//! Nothing is committed to a deleted topic, so the members of its last ISR and ELR have received all committed records.
//! A restored partition starts in a new leader epoch, without a leader, and with those replicas as its ELR. From there,
//! it is like any other partition without a leader (`election_rule.rs`). Both epochs continue, so a request from before
//! the deletion is rejected as stale. Topics that share a name use different leader epochs
//! (`metadata/foreign_epochs.rs`).
//!
//! A broker that is low on space may drop its own copies, which then do not join the ELR. A partition is *lost* once it
//! has no complete copy left. The topic is then restored only if the request accepts that loss. No replica of a lost
//! partition is eligible, so it takes an unclean election to give it a leader and to use its offsets again.
//!
//! The clock decides only when a topic is purged. A topic can be restored until its purge is committed.

use std::collections::{BTreeMap, BTreeSet};

use super::draft::Draft;
use super::{Rejection, RejectionCode, mirror_guards, remote_recovery, schema_registry, topics};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::base::ledger::{Ledger, Usage};
use crate::metadata::configs::{ConfigScope, TOPIC_DELETE_GRACE};
use crate::metadata::deleted::{Deletion, RestorableTopic};
use crate::metadata::foreign_epochs::ForeignEpochs;
use crate::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use crate::metadata::record::PartitionChange;
use crate::metadata::topics::Topic;
use crate::metadata::{Image, MetadataRecord};

/// How many of the topics that one principal has deleted can be restored, and how many partitions they may have in
/// total. A broker needs several syncs to set each replica aside. Beyond these limits, the oldest are purged.
///
/// The limits are not shares of a total, because one principal's deletions would then shorten the grace period of
/// another's. The total is bounded by the size of the metadata, in which a deleted topic still counts.
const MAX_RESTORABLE_TOPICS: usize = 1_000;
const MAX_RESTORABLE_PARTITIONS: usize = 10_000;

/// A topic may take a name in a leader epoch of at most `EPOCH_BASE + EPOCH_ALLOWANCE`. The epoch of the last recovery
/// of the metadata replaces the base if it is higher.
const EPOCH_BASE: i32 = 1 << 29;
const EPOCH_ALLOWANCE: i32 = 1 << 24;

/// Deletes a topic. It stays restorable if the cluster has a grace period and the topic is within the size limit.
pub(super) fn delete(draft: &mut Draft<'_>, topic: TopicId, partition_count: usize) {
    let default_ms = draft.env.defaults.delete_grace_ms;
    let now = draft.env.now;
    if let Some(expires_at) = grace_period_end(draft.image(), default_ms, partition_count, now) {
        let deleter = draft.env.caller.clone();
        let deletion =
            Deletion { sequence: draft.env.index.0, deleted_at: now, expires_at, deleter, predates_restore: false };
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
    let excess = without_needed_schemas(draft.image(), excess);
    excess.into_iter().for_each(|topic| draft.record(MetadataRecord::TopicPurged { topic }));
}

/// Removes `_schemas` from the topics to purge if a deleted topic that stays may need it.
fn without_needed_schemas(image: &Image, mut topics: Vec<TopicId>) -> Vec<TopicId> {
    let purged: BTreeSet<TopicId> = topics.iter().copied().collect();
    topics.retain(|topic| schema_registry::find_dependent(image, *topic, &purged).is_none());
    topics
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

/// Returns the deleted topics that are due to be purged.
pub(crate) fn list_expired_topics(image: &Image, now: WallMillis) -> Vec<TopicId> {
    let expired = image.restorable().iter().filter(|it| it.deletion.expires_at <= now);
    without_needed_schemas(image, expired.map(|it| it.topic.id).collect())
}

pub(super) fn purge_expired(draft: &mut Draft<'_>) {
    let expired = list_expired_topics(draft.image(), draft.env.now);
    expired.into_iter().for_each(|topic| draft.record(MetadataRecord::TopicPurged { topic }));
}

/// Purges deleted topics. Skips those that are already gone, so that a repeated request succeeds.
pub(super) fn purge(draft: &mut Draft<'_>, topics: &[TopicId]) -> Result<(), Rejection> {
    let purged: BTreeSet<TopicId> = topics.iter().copied().collect();
    for &topic in topics {
        if let Some(dependent) = schema_registry::find_dependent(draft.image(), topic, &purged) {
            return Err(RejectionCode::PolicyViolation.because(format!(
                "the deleted topic {0} may use these schema ids, which the registry would assign again: first run \
                 `dohle topic purge {0}`",
                dependent.topic.name
            )));
        }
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

/// Orders a broker to delete its copies of some partitions of deleted topics. Skips topics that are not deleted.
pub(super) fn drop_copies(
    draft: &mut Draft<'_>,
    node: NodeId,
    topics: &[(TopicId, Vec<PartitionIndex>)],
) -> Result<(), Rejection> {
    draft.registered(node)?;
    for (topic, requested) in topics {
        let Some(deleted) = draft.image().restorable().get(*topic) else { continue };
        let partitions: Vec<PartitionIndex> =
            requested.iter().copied().filter(|index| !deleted.is_dropped(node, *index)).collect();
        if !partitions.is_empty() {
            draft.record(MetadataRecord::DeletedCopiesDropped { topic: *topic, node, partitions });
        }
    }
    Ok(())
}

/// An assumption of the check for consumers, which must still hold when the restore is committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreCondition {
    /// There was nothing to replace. No other topic may have had the name last.
    NoOtherHolder,
    /// The topic to replace was found unread. It must still have this many partitions, all in their first partition
    /// epoch (`admin/topic_readers.rs`).
    StillUnread { partitions: u32 },
}

/// Restores a topic, under `new_name` if that is given. The topic `replaced`, which has the name, is deleted in the
/// same batch of records, so no client can create another topic in between. `accepted_losses` must list each lost
/// partition, so that a consent does not cover one that was lost after it was given.
pub(super) fn restore(
    draft: &mut Draft<'_>,
    topic: TopicId,
    new_name: Option<&str>,
    replaced: Option<TopicId>,
    accepted_losses: &[PartitionIndex],
    may_promote: bool,
    condition: Option<RestoreCondition>,
) -> Result<(), Rejection> {
    // A repeated request succeeds, because the response to the first one may have been lost.
    if let Some(existing) = draft.image().topics().get(topic) {
        if new_name.is_none_or(|name| name == &*existing.name) {
            return Ok(());
        }
        let reason = format!("the topic with id {topic} has already been restored under another name");
        return Err(RejectionCode::PolicyViolation.because(reason));
    }
    let Some(deleted) = draft.image().restorable().get(topic).cloned() else {
        return Err(RejectionCode::UnknownTopicId.because(format!("no deleted topic with id {topic} is still kept")));
    };
    let old_name: &str = &deleted.topic.name;
    let name = new_name.unwrap_or(old_name);

    // A coordinator would trust a user's records as its own state, or the registry would hand out schema ids again.
    let involves_internal = draft.image().is_internal_topic(name) || draft.image().is_internal_topic(old_name);
    if involves_internal && (name != old_name || replaced.is_some()) {
        let reason = "an internal topic cannot be renamed or replaced, and no other topic can take its name";
        return Err(RejectionCode::PolicyViolation.because(reason));
    }

    schema_registry::check_restore(draft.image(), &deleted)?;

    let lost = deleted.lost_partitions(draft.image().nodes());
    let accepted: BTreeSet<PartitionIndex> = accepted_losses.iter().copied().collect();
    if let Some(index) = lost.iter().find(|index| !accepted.contains(*index)) {
        let reason = format!("partition {index} has lost its last complete copy, and that loss was not accepted");
        return Err(RejectionCode::EligibleLeadersNotAvailable.because(reason));
    }

    // The admin port has checked this too, but the mirror can have been deleted or promoted since.
    if !may_promote && mirror_guards::is_promoted_by_restore(draft.image(), topic, name) {
        let reason = format!("topic {old_name} cannot return to its mirror, so restoring it needs --accept-loss");
        return Err(RejectionCode::PolicyViolation.because(reason));
    }

    // If the name has passed to another topic since the request was made, that one stays, and the restore fails.
    let replaced: Option<Topic> = draft.image().topics().named(name).filter(|it| Some(it.id) == replaced).cloned();
    match condition {
        Some(RestoreCondition::NoOtherHolder) => check_no_other_holder(draft.image(), topic, name)?,
        Some(RestoreCondition::StillUnread { partitions }) => check_still_unread(name, replaced.as_ref(), partitions)?,
        None => {}
    }
    if let Some(replaced) = &replaced {
        mirror_guards::check_replacement(draft.image(), replaced.id, topic, name)?;
        delete_restorably(draft, replaced)?;
    }
    topics::check_new_name(draft, name)?;
    if name != old_name {
        draft.record(MetadataRecord::DeletedTopicRenamed { topic, name: name.to_owned() });
    }

    let foreign = extend_foreign_epochs(draft.image(), &deleted.topic, name);
    if exceeds_epoch_limit(draft, deleted.topic.own_epochs().highest.next()) {
        let reason = format!("topic {old_name} has used up its leader epochs, so it cannot be restored");
        return Err(RejectionCode::PolicyViolation.because(reason));
    }
    if exceeds_epoch_limit(draft, foreign.end()) {
        return Err(RejectionCode::PolicyViolation.because(format!(
            "other topics have used up the leader epochs of the name {name}: restore under another name with --as"
        )));
    }
    let mut changes = Vec::new();
    for (index, partition) in deleted.topic.partitions() {
        let mut state = restored(&deleted, index, partition);
        state.leader_epoch = state.leader_epoch.max(foreign.end());
        changes.push(PartitionChange { partition: index, state });
    }
    draft.record(MetadataRecord::TopicRestored { topic, changes });
    if foreign != deleted.topic.foreign_epochs {
        draft.record(MetadataRecord::ForeignEpochsSet { topic, epochs: foreign });
    }
    mirror_guards::review_restored(draft, topic, name);
    remote_recovery::record_awaited_starts(draft);
    schema_registry::review_restored(draft, topic);
    check_complete_copies(draft.image(), &deleted, &lost)?;
    if replaced.is_some() {
        enforce_limits(draft);
    }
    schema_registry::configure_topic(draft);
    Ok(())
}

/// Fails if the name is free, but was last held by a topic other than `topic`. The admin port has checked that too, but
/// such a topic can have been deleted since. A name that is in use is left to the check for new names.
fn check_no_other_holder(image: &Image, topic: TopicId, name: &str) -> Result<(), Rejection> {
    if image.topics().named(name).is_none() && image.past_names().may_follow_another(topic, name) {
        let reason = format!("another topic may have had the name {name} since the check for consumers");
        return Err(RejectionCode::ReplacedTopicChanged.because(reason));
    }
    Ok(())
}

/// Fails unless the topic to replace is as it was when its `count` partitions were found unread. One that has lost the
/// name in the meantime may have been read before that.
fn check_still_unread(name: &str, replaced: Option<&Topic>, count: u32) -> Result<(), Rejection> {
    let is_unchanged = |topic: &Topic| {
        let has_first_epochs = topic.partitions().all(|(_, it)| it.state.is_in_first_partition_epoch());
        has_first_epochs && topic.partition_count() == count as usize
    };
    if replaced.is_some_and(is_unchanged) {
        return Ok(());
    }
    Err(RejectionCode::ReplacedTopicChanged.because(format!("topic {name} has changed or been read since the check")))
}

/// Raises the partition epoch of a topic's first partition, after which [`check_still_unread`] always fails. Does
/// nothing if that epoch has already risen, or if the topic is gone.
pub(super) fn cancel_replacement(draft: &mut Draft<'_>, topic: TopicId) {
    let Some(old) = draft.image().topics().get(topic).filter(|it| it.may_be_replaced_unread()) else { return };
    let partition = PartitionIndex(0);
    let Some(first) = old.partition(partition) else { return };
    let state = PartitionState { partition_epoch: first.state.partition_epoch.next(), ..first.state };
    draft.record(MetadataRecord::PartitionsChanged { topic, changes: vec![PartitionChange { partition, state }] });
}

/// Returns the foreign epochs that a deleted topic has once it is restored as `name`.
///
/// The topic must continue above all epochs of the name. A client validates its position only when the epoch rises, and
/// ignores metadata with a lower epoch than it has seen.
fn extend_foreign_epochs(image: &Image, topic: &Topic, name: &str) -> ForeignEpochs {
    let own = topic.own_epochs();
    let Some(highest_other) = image.past_names().highest_epoch_since(topic.id, name) else { return own.foreign };

    // At least one epoch is skipped, because the range also shows that producers may have written elsewhere.
    let first = own.highest.next();
    own.foreign.with(first..highest_other.max(first).next())
}

/// Returns the first leader epoch for a new topic with each of the wanted names that a restorable topic has.
pub(super) fn first_free_epochs(image: &Image, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<String, LeaderEpoch> {
    let mut first_epochs: BTreeMap<String, LeaderEpoch> = BTreeMap::new();
    for deleted in image.restorable().iter() {
        let name: &str = &deleted.topic.name;
        if is_wanted(name) {
            let first = first_epochs.entry(name.to_owned()).or_default();
            *first = deleted.topic.own_epochs().highest.next().max(*first);
        }
    }
    first_epochs
}

/// Returns whether `epoch` is too high for a topic to take a name in it.
///
/// A user can raise a name's epoch without end, by deleting its topic and creating or restoring it again. The metadata
/// of the whole cluster cannot be recovered once any epoch reaches 2^30 (`RecoveryId::after`).
pub(super) fn exceeds_epoch_limit(draft: &Draft<'_>, epoch: LeaderEpoch) -> bool {
    epoch.0 > draft.env.recovery.epoch().0.max(EPOCH_BASE) + EPOCH_ALLOWANCE
}

/// Raises the leader epochs of new partitions above the foreign epochs of their topic.
pub(super) fn skip_foreign_epochs(image: &Image, topic: TopicId, partitions: &mut [Partition]) {
    let first_epoch = image.topics().get(topic).map(|topic| topic.foreign_epochs.end()).unwrap_or_default();
    for partition in partitions {
        partition.state.leader_epoch = partition.state.leader_epoch.max(first_epoch);
    }
}

/// Deletes a topic that a restore replaces. Fails if its records would be erased.
fn delete_restorably(draft: &mut Draft<'_>, topic: &Topic) -> Result<(), Rejection> {
    delete(draft, topic.id, topic.partition_count());
    if draft.image().restorable().get(topic.id).is_some() {
        return Ok(());
    }
    Err(RejectionCode::PolicyViolation.because(format!(
        "the existing topic {} would be erased, because {TOPIC_DELETE_GRACE} is 0 or it has more than \
         {MAX_RESTORABLE_PARTITIONS} partitions: restore under another name with --as",
        topic.name
    )))
}

/// Fails if a broker that has dropped its copy could be elected with an empty log, while the complete ones are away.
/// Only a topic that allows unclean elections does not wait for them. `image` must contain the restored topic.
/// The `lost` partitions, which are in order, have no copy to wait for.
fn check_complete_copies(image: &Image, deleted: &RestorableTopic, lost: &[PartitionIndex]) -> Result<(), Rejection> {
    if !image.configs().unclean_leader_election(deleted.topic.id) {
        return Ok(());
    }
    for &(_, index) in deleted.dropped.iter().filter(|(_, index)| lost.binary_search(index).is_err()) {
        let Some(partition) = deleted.topic.partition(index) else { continue };
        let mut holders = partition.members(deleted.complete_replicas(index, partition));
        if !holders.any(|node| image.nodes().is_active(node)) {
            return Err(RejectionCode::BrokerNotAvailable.because(format!(
                "no active node has a complete copy of partition {index}, and the topic allows unclean elections, so \
                 it would come back empty: start the nodes that are down first"
            )));
        }
    }
    Ok(())
}

/// Returns the state in which a partition of a deleted topic is restored.
pub(crate) fn restored(deleted: &RestorableTopic, index: PartitionIndex, partition: &Partition) -> PartitionState {
    let old = partition.state;
    let complete = deleted.complete_replicas(index, partition);
    PartitionState {
        isr: ReplicaSet::EMPTY,
        elr: complete,
        flushed: old.flushed.and(complete),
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
