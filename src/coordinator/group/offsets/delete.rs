//! Handles OffsetDelete and DeleteGroups, and removes expired offsets and the offsets of deleted topics.

use std::collections::BTreeSet;

use super::{TopicsInUse, has_stale_topic_id};
use crate::base::clock::WallMillis;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::coordinator::group::env::Env;
use crate::coordinator::group::kind::{Group, GroupKind};
use crate::coordinator::group::records::{OffsetCommitKey, OffsetCommitValue, OffsetsRecord};
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::coordinator::log::write_in_chunks;
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestTopic, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};
use crate::kafka_wire::{ErrorCode, Text};

impl GroupCoordinatorShard {
    /// Deletes an empty group with its offsets.
    pub(crate) fn delete(&mut self, env: &mut Env<'_>, group: &str) -> Reply<ErrorCode> {
        let response = match self.by_id.get_key_value(group) {
            None => ErrorCode::GroupIdNotFound,
            Some((_, group)) if !group.is_empty() => ErrorCode::NonEmptyGroup,
            Some((id, _)) => {
                let id = id.clone();
                self.delete_group(env, &id).err().map_or(ErrorCode::None, AppendError::code)
            }
        };
        Reply { response, after: self.deleted_at }
    }

    /// Deletes a group's offsets and then the group. This order lets a retry find the group after a partial failure.
    pub(in crate::coordinator::group) fn delete_group(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
    ) -> Result<(), AppendError> {
        let all = self.select_partitions(id, |_, _, _| true);
        self.delete_committed(env, id, &all)?;
        let tombstones = self.by_id.get(id).map(|group| group.tombstones(id)).unwrap_or_default();
        if !tombstones.is_empty() {
            self.write(env, tombstones)?;
        }
        Ok(())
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
        let keys: BTreeSet<(&str, i32)> =
            accepted.map(|(topic, partition)| (topic.name.as_str(), partition.partition_index)).collect();
        let partitions =
            self.select_partitions(&request.group_id, |topic, partition, _| keys.contains(&(topic, partition)));
        match self.delete_committed(env, &request.group_id, &partitions) {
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

    /// Deletes the committed offsets of deleted topics. If writing the tombstones fails, the offsets stay until they
    /// expire. A leftover offset that has a topic ID is never returned for a new topic with the same name.
    pub(crate) fn on_topics_deleted(&mut self, env: &mut Env<'_>, topics: &[(TopicId, &str)]) {
        let is_deleted = |name: &str, committed: &OffsetCommitValue| {
            topics.iter().any(|(id, deleted)| *deleted == name && !has_stale_topic_id(committed, id.0))
        };
        for id in self.group_ids() {
            let partitions = self.select_partitions(&id, |topic, _, committed| is_deleted(topic, committed));
            if self.delete_committed(env, &id, &partitions).is_err() {
                return;
            }
        }
    }

    /// Returns the partitions that have an offset matching `predicate`, either committed or in an open transaction.
    pub(super) fn select_partitions(
        &self,
        id: &Text,
        predicate: impl Fn(&str, i32, &OffsetCommitValue) -> bool,
    ) -> Vec<(Text, i32)> {
        let offsets = self.by_id.get(id).map(|group| &group.offsets);
        let all = offsets.into_iter().flat_map(|offsets| offsets.iter().chain(offsets.pending()));
        let matching = all.filter(|(topic, partition, committed)| predicate(topic, *partition, committed));
        let matching: BTreeSet<_> = matching.map(|(topic, partition, _)| (topic.clone(), partition)).collect();
        matching.into_iter().collect()
    }

    pub(super) fn delete_committed(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        partitions: &[(Text, i32)],
    ) -> Result<(), AppendError> {
        let tombstone = |(topic, partition): &(Text, i32)| {
            let group = id.clone();
            let topic = topic.clone();
            let partition = *partition;
            OffsetsRecord::OffsetCommit(OffsetCommitKey { group, topic, partition }, None)
        };
        write_in_chunks(partitions, |chunk| {
            self.write(env, chunk.iter().map(tombstone).collect())?;
            self.charge_offsets(env, id);
            Ok(())
        })
    }

    /// Deletes expired offsets and groups. Failed appends are retried at the next check.
    pub(in crate::coordinator::group) fn expire_offsets(&mut self, env: &mut Env<'_>) {
        for id in self.group_ids() {
            if self.expire_group_offsets(env, &id).is_err_and(|error| error != AppendError::TooLarge) {
                return; // appends for the other groups would fail too
            }
        }
    }

    fn expire_group_offsets(&mut self, env: &mut Env<'_>, id: &Text) -> Result<(), AppendError> {
        // The broker expires share groups, because another coordinator must delete their state first.
        let Some(group) = self.by_id.get(id).filter(|it| !matches!(it.kind, GroupKind::Share(_))) else {
            return Ok(());
        };
        let now = env.wall;
        let retention_ms = env.settings.offsets_retention_ms;
        let is_expired = |committed: &OffsetCommitValue| is_expired(group, committed, now, retention_ms);
        let mut expired = self.select_partitions(id, |_, _, committed| is_expired(committed));
        if !expired.is_empty() {
            let in_use = group.topics_in_use();
            let is_kept =
                |topic: &Text, partition| in_use.contains(topic) || group.offsets.is_pending(topic, partition);
            expired.retain(|(topic, partition)| !is_kept(topic, *partition));
        }
        self.delete_committed(env, id, &expired)?;
        let is_empty = self.by_id.get(id).is_some_and(|group| group.is_empty() && group.offsets.is_empty());
        if is_empty { self.delete_group(env, id) } else { Ok(()) }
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

/// Returns whether an offset has passed its retention period, or the expiry time that an old client set.
fn is_expired(group: &Group, committed: &OffsetCommitValue, now: WallMillis, retention_ms: i64) -> bool {
    let expiry = committed.expire_timestamp.max(committed.tagged_expiry);
    if expiry >= 0 {
        return now.0 >= expiry;
    }
    let since = group.retention_start(WallMillis(committed.commit_timestamp));
    since.is_some_and(|since| now.0.saturating_sub(since.0) >= retention_ms)
}
