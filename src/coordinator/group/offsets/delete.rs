//! Handles OffsetDelete and DeleteGroups, removes expired and purged offsets, and moves offsets to other keys.

use std::collections::BTreeSet;

use super::keys::{TopicState, id_or_zero, is_purged, visible_name};
use super::origin::{OffsetOrigin, find_mirror};
use super::retention::{CopyAction, max_copy_age_ms};
use super::{CommittedOffset, GroupOffsets, TopicPartition, TopicsInUse, offset_bytes};
use crate::base::clock::WallMillis;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::base::time::Millis;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::kind::{Group, GroupKind};
use crate::coordinator::group::records::{OffsetCommitKey, OffsetCommitValue, OffsetsRecord, RETRY_BACKOFF_MS};
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::coordinator::log::write_in_chunks;
use crate::coordinator::steps::{Budget, Progress};
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestTopic, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;

/// How long a group stays closed after a step of its deletion. This exceeds the wait for that step's commit, and it
/// ends so that an abandoned deletion does not close the group forever.
const DELETION_LEASE_MS: u64 = 10_000;

impl GroupCoordinatorShard {
    /// Deletes an empty group with its offsets. The caller must repeat the call while the deletion is unfinished.
    pub(crate) fn delete(&mut self, env: &mut Env<'_>, group: &str) -> Reply<Result<Progress, ErrorCode>> {
        let response = match self.by_id.get_key_value(group) {
            None => Err(ErrorCode::GroupIdNotFound),
            Some((_, group)) if !group.is_empty() => Err(ErrorCode::NonEmptyGroup),
            Some((id, _)) => {
                let id = id.clone();
                self.delete_group(env, &id).map_err(AppendError::code)
            }
        };
        Reply { response, after: self.deleted_at }
    }

    /// Deletes one step of a group's offsets, and the group once it has none left. This order lets a retry find the
    /// group after a partial failure.
    pub(in crate::coordinator::group) fn delete_group(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
    ) -> Result<Progress, AppendError> {
        let Some(group) = self.by_id.get_mut(id) else { return Ok(Progress::Done) };
        group.deleting_until = None;
        let page = group.offsets.find_obsolete(None, &mut Budget::for_step(), |_, _| true);
        self.delete_committed(env, id, &page.items)?;

        // A group that had nothing but offsets has disappeared with the last of them.
        let Some(group) = self.by_id.get_mut(id) else { return Ok(Progress::Done) };
        if page.next.is_some() {
            group.deleting_until = Some(env.now.plus(DELETION_LEASE_MS));
            return Ok(Progress::Unfinished);
        }
        let tombstones = group.tombstones(id);
        if !tombstones.is_empty() {
            env.log.exempt_next_append();
            self.write(env, tombstones)?;
            self.charge_offsets(env, id); // pending offsets can outlive a topology, whose charge ends here
        }
        Ok(Progress::Done)
    }

    /// Fails with a retriable error between two steps of a group's deletion. A member that joined then would find only
    /// some of the offsets, and the next step would delete a new commit.
    pub(in crate::coordinator::group) fn check_not_deleting(&self, now: Millis, id: &Text) -> Result<(), ErrorCode> {
        let deleting_until = self.by_id.get(id).and_then(|group| group.deleting_until);
        if deleting_until.is_some_and(|until| now < until) { Err(ErrorCode::CoordinatorNotAvailable) } else { Ok(()) }
    }

    /// Handles OffsetDelete. Offsets of topics that the group subscribes to cannot be deleted.
    pub(crate) fn delete_offsets(
        &mut self,
        env: &mut Env<'_>,
        request: &OffsetDeleteRequest,
    ) -> Reply<OffsetDeleteResponse> {
        let in_use = match self.validate_offset_delete(&request.group_id) {
            Ok(in_use) => in_use,
            Err(error_code) => return Reply::now(OffsetDeleteResponse { error_code, ..Default::default() }),
        };
        let validate = |topic: &str, partition: i32| {
            let found = env.image.topics().named(topic).and_then(|topic| topic.partition(PartitionIndex(partition)));
            match found {
                None => ErrorCode::UnknownTopicOrPartition,
                Some(_) if in_use.contains(topic) => ErrorCode::GroupSubscribedToTopic,
                Some(_) => ErrorCode::None,
            }
        };
        let topics: Vec<_> = request.topics.iter().map(|topic| build_topic_response(topic, validate)).collect();
        let accepted = topics.iter().flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)));
        let accepted = accepted.filter(|(_, partition)| partition.error_code == ErrorCode::None);
        let keys = accepted.map(|(topic, partition)| (topic.name.clone(), partition.partition_index)).collect();
        match self.delete_requested(env, &request.group_id, keys) {
            Ok(()) => Reply { response: OffsetDeleteResponse { topics, ..Default::default() }, after: self.deleted_at },
            Err(error) => Reply::now(OffsetDeleteResponse { error_code: error.code(), ..Default::default() }),
        }
    }

    /// Checks that the group allows offsets to be deleted, and returns the topics whose offsets must be kept.
    fn validate_offset_delete(&self, id: &Text) -> Result<TopicsInUse, ErrorCode> {
        if id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        let group = self.by_id.get(id).ok_or(ErrorCode::GroupIdNotFound)?;
        if group.has_known_subscriptions() { Ok(group.topics_in_use()) } else { Err(ErrorCode::NonEmptyGroup) }
    }

    /// Deletes the offsets of the requested partitions that have any.
    ///
    /// Each tombstone repeats the group's id, so a small request can select a gigabyte of them. Such a request fails
    /// with a retriable error after one budget, and each retry continues where the last has stopped.
    fn delete_requested(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        requested: BTreeSet<TopicPartition>,
    ) -> Result<(), AppendError> {
        let Some(offsets) = self.by_id.get(id).map(|group| &group.offsets) else { return Ok(()) };
        let mut budget = Budget::for_request();
        let mut partitions = Vec::new();
        let mut result = Ok(());
        for (topic, partition) in requested {
            let topic_id = id_or_zero(env.image, &topic);
            let Some(topic) = offsets.find_visible_key(env.image, &topic, topic_id, partition) else { continue };
            if budget.is_spent() {
                result = Err(AppendError::NotAvailable);
                break;
            }
            budget.spend(1, id.as_bytes().len() + topic.as_bytes().len());
            partitions.push((topic, partition));
        }
        self.delete_committed(env, id, &partitions)?;
        result
    }

    /// Starts a sweep over all offsets, because topics were deleted, restored or purged. `deleted` lists only the
    /// topics that were deleted.
    pub(crate) fn on_topics_deleted(&mut self, env: &mut Env<'_>, deleted: &[&str]) {
        let Some(last_record) = self.last_offset_record else { return };
        for name in deleted {
            self.deleted_topics.add(name, last_record);
        }
        self.deleted_topics.request_pass(env.now);
        self.sweep_deleted_topics(env);
    }

    /// Takes the next step of deleting the offsets of purged topics and moving misplaced ones, if one is due.
    pub(in crate::coordinator::group) fn sweep_deleted_topics(&mut self, env: &mut Env<'_>) {
        let image = env.image;
        let mut budget = Budget::for_step();
        while let Some((id, first)) = self.deleted_topics.sweep.next_entry(&self.by_id, env.now, &budget) {
            let id_bytes = id.as_bytes().len();
            budget.spend(1, id_bytes);
            let Some(offsets) = self.by_id.get(&id).map(|group| &group.offsets) else { continue };
            let page = offsets.find_keys(first.as_ref(), &mut budget, |key, partition| {
                if self.is_garbage(image, offsets, key, partition) {
                    return Some(id_bytes);
                }
                // A move writes the offset and a tombstone.
                offsets.find_misplaced(image, key, partition).map(|it| 2 * offset_bytes(id_bytes, key, &it.value))
            });
            if !page.items.is_empty() {
                budget.spend_on_append();
            }

            // A record that is too large would fail again, so it must not hold up the other groups.
            if self.tidy_offsets(env, &id, &page.items).is_err_and(|error| error != AppendError::TooLarge) {
                self.deleted_topics.sweep.resume_at(id, first, env.now.plus(RETRY_BACKOFF_MS));
            } else if page.next.is_some() {
                self.deleted_topics.sweep.resume_at(id, page.next, env.now);
            }
        }
        self.deleted_topics.start_next_pass(env.now);
    }

    /// Returns whether there are offsets under a key, and no topic can ever use one of them again.
    fn is_garbage(&self, image: &Image, offsets: &GroupOffsets, key: &Text, partition: i32) -> bool {
        let mut stored = offsets.stored_under(key, partition).peekable();
        stored.peek().is_some() && stored.all(|it| is_purged(image, it) || self.deleted_topics.covers(key, it))
    }

    /// Deletes those of a group's offsets under `keys` whose topics were purged, and moves the misplaced ones.
    pub(super) fn tidy_offsets(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        keys: &[TopicPartition],
    ) -> Result<(), AppendError> {
        let image = env.image;
        let Some(offsets) = self.by_id.get(id).map(|group| &group.offsets) else { return Ok(()) };
        let garbage = keys.iter().filter(|(key, partition)| self.is_garbage(image, offsets, key, *partition));
        let garbage: Vec<TopicPartition> = garbage.cloned().collect();
        self.delete_committed(env, id, &garbage)?;

        // The first round frees the plain keys of deleted topics, and the second gives them to their successors.
        self.move_offsets(env, id, keys)?;
        self.move_offsets(env, id, keys)
    }

    /// Moves each misplaced offset under `keys` to a better key, if one is free. Its value, and so its owner and its
    /// expiry, stay the same.
    fn move_offsets(&mut self, env: &mut Env<'_>, id: &Text, keys: &[TopicPartition]) -> Result<(), AppendError> {
        let Some(offsets) = self.by_id.get(id).map(|group| &group.offsets) else { return Ok(()) };
        let mut moves: Vec<[OffsetsRecord; 2]> = Vec::new();
        for (key, partition) in keys {
            let Some(offset) = offsets.find_misplaced(env.image, key, *partition) else { continue };
            let Some(better) = offsets.find_better_key(env.image, key, *partition, offset) else { continue };
            let record_key = |topic: Text| OffsetCommitKey { group: id.clone(), topic, partition: *partition };

            // Both records are in one batch. The tombstone comes second, or it could remove the group for a moment.
            moves.push([
                OffsetsRecord::OffsetCommit(record_key(better), Some(offset.value.clone())),
                OffsetsRecord::OffsetCommit(record_key(key.clone()), None),
            ]);
        }
        write_in_chunks(&moves, |chunk| {
            env.log.exempt_next_append();
            self.write(env, chunk.iter().flatten().cloned().collect())?;
            self.charge_offsets(env, id);
            Ok(())
        })
    }

    fn delete_committed(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        partitions: &[TopicPartition],
    ) -> Result<(), AppendError> {
        let tombstone = |(topic, partition): &(Text, i32)| {
            let group = id.clone();
            let topic = topic.clone();
            let partition = *partition;
            OffsetsRecord::OffsetCommit(OffsetCommitKey { group, topic, partition }, None)
        };
        write_in_chunks(partitions, |chunk| {
            env.log.exempt_next_append();
            self.write(env, chunk.iter().map(tombstone).collect())?;
            self.charge_offsets(env, id);
            Ok(())
        })
    }

    /// Takes the next step of deleting expired offsets and groups, if one is due. Failed appends are retried at the
    /// next check.
    pub(in crate::coordinator::group) fn sweep_expired_offsets(&mut self, env: &mut Env<'_>) {
        let mut budget = Budget::for_step();
        while let Some((id, first)) = self.expiry.next_entry(&self.by_id, env.now, &budget) {
            budget.spend(1, id.as_bytes().len());
            match self.expire_group_offsets(env, &id, first.as_ref(), &mut budget) {
                Ok(Some(next)) => self.expiry.resume_at(id, Some(next), env.now),
                Ok(None) | Err(AppendError::TooLarge) => {}
                Err(_) => self.expiry = Default::default(), // appends for the other groups would fail too
            }
        }
    }

    /// Deletes a group's expired offsets from the partition `first` on. If the budget is spent before the last one,
    /// returns the partition at which to continue.
    fn expire_group_offsets(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        first: Option<&TopicPartition>,
        budget: &mut Budget,
    ) -> Result<Option<TopicPartition>, AppendError> {
        let holders = self.find_holders(env.image, id);

        // The broker expires share groups, because another coordinator must delete their state first.
        let Some(group) = self.by_id.get(id).filter(|it| !matches!(it.kind, GroupKind::Share(_))) else {
            return Ok(None);
        };
        let now = env.wall;
        let retention_ms = env.settings.offsets_retention_ms;
        let image = env.image;

        // A group cannot commit for a deleted topic, so those offsets are kept for as long as the topic is.
        let has_expired = |offset: &CommittedOffset, copy_delay_ms: i64| {
            is_expired(group, &offset.value, now, retention_ms, copy_delay_ms)
                && !matches!(TopicState::of(image, offset), TopicState::Restorable(_))
        };

        // An offset of a group that its mirror no longer selects expires like one of a promoted topic.
        let choose_action = |offset: &CommittedOffset| {
            let mirror = find_mirror(image, TopicId(offset.value.topic_id))?;
            let is_mirrored = offset.is_from_mirror() && holders.0.contains(&mirror);
            is_mirrored.then(|| self.complete_readings.choose_action(env, mirror, offset.value.commit_timestamp))
        };
        let is_due = |_: &Text, offset: &CommittedOffset| match choose_action(offset) {
            Some(CopyAction::Renew) => true,
            Some(CopyAction::Keep) => false,
            Some(CopyAction::Expire) => has_expired(offset, 0),
            None => has_expired(offset, max_copy_age_ms(env)),
        };
        let mut page = group.offsets.find_obsolete(first, budget, is_due);
        if !page.items.is_empty() {
            budget.spend(group.size(), 0);
            match &group.kind {
                GroupKind::Classic(classic) => budget.spend(1, classic.subscription_bytes()),
                GroupKind::Consumer(consumer) => {
                    budget.spend(1, consumer.classic_subscriptions().map(|metadata| metadata.len()).sum());
                }
                GroupKind::Streams(streams) => budget.spend(streams.topology_entries(), 0),
                GroupKind::Share(_) => {}
            }
            budget.spend_on_append();
            let in_use = group.topics_in_use();
            page.items.retain(|(key, index)| {
                let name = group.offsets.get(key, *index).and_then(|offset| visible_name(image, key, offset));
                !name.is_some_and(|name| in_use.contains(name)) && !group.offsets.is_pending(key, *index)
            });
        }
        let mut renewals = Vec::new();
        page.items.retain(|(topic, partition)| {
            let Some(offset) = group.offsets.get(topic, *partition) else { return true };
            if choose_action(offset) != Some(CopyAction::Renew) {
                return true;
            }
            let key = OffsetCommitKey { group: id.clone(), topic: topic.clone(), partition: *partition };
            let value = OffsetCommitValue { commit_timestamp: now.0, ..offset.value.clone() };
            renewals.push(OffsetsRecord::OffsetCommit(key, Some(value)));
            false
        });
        write_in_chunks(&renewals, |chunk| self.write(env, chunk.to_vec()).map(drop))?;
        self.delete_committed(env, id, &page.items)?;

        if self.by_id.get(id).is_some_and(|group| group.is_empty() && group.offsets.is_empty()) {
            budget.spend_on_append();
            self.delete_group(env, id)?;
        }
        Ok(page.next)
    }
}

fn build_topic_response(
    request: &OffsetDeleteRequestTopic,
    validate: impl Fn(&str, i32) -> ErrorCode,
) -> OffsetDeleteResponseTopic {
    let name = &request.name;
    let partition = |index| OffsetDeleteResponsePartition { partition_index: index, error_code: validate(name, index) };
    let partitions = request.partitions.iter().map(|item| partition(item.partition_index)).collect();
    OffsetDeleteResponseTopic { name: name.clone(), partitions }
}

/// Returns whether an offset has passed its retention period, or the expiry time that an old client set. The period
/// of a copied offset begins no earlier than `copy_delay_ms` after its timestamp.
fn is_expired(
    group: &Group,
    committed: &OffsetCommitValue,
    now: WallMillis,
    retention_ms: i64,
    copy_delay_ms: i64,
) -> bool {
    let expiry = committed.expire_timestamp.max(committed.tagged_expiry);
    if expiry >= 0 {
        return now.0 >= expiry;
    }
    let committed_at = WallMillis(committed.commit_timestamp);
    let mut since = group.retention_start(committed_at);
    if OffsetOrigin::of(committed) != OffsetOrigin::Client {
        // The group may have been empty here for a long time, while it was in use at the source.
        since = since.map(|since| since.max(WallMillis(committed_at.0.saturating_add(copy_delay_ms))));
    }
    since.is_some_and(|since| now.0.saturating_sub(since.0) >= retention_ms)
}
