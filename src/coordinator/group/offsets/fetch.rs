//! Handles OffsetFetch, which returns a group's committed offsets.

use std::collections::{BTreeMap, BTreeSet};

use super::keys::{id_or_zero, visible_name};
use super::{CommittedOffset, DeletedTopics, GroupOffsets};
use crate::base::ids::{Offset, TopicId, Uuid};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::records::{self, OffsetCommitKey, OffsetCommitValue, OffsetsRecord};
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::coordinator::steps::{Budget, Page, entries_from};
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponseGroup, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopics,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;

/// The first OffsetFetch version that identifies topics by ID.
const MIN_TOPIC_ID_VERSION: i16 = 10;

impl GroupCoordinatorShard {
    /// Handles OffsetFetch for one group. The caller converts older requests to the version 8 format.
    ///
    /// With `require_stable`, the client must retry while a transaction has an offset pending. Otherwise a partition's
    /// new owner could start before the offset that the previous owner has just committed.
    ///
    /// A request for all offsets of a huge group is handled in parts. The reply then names the topic that the caller
    /// must pass as `first_topic` to get the next part.
    pub(crate) fn fetch_offsets(
        &self,
        env: &Env<'_>,
        version: i16,
        require_stable: bool,
        request: &OffsetFetchRequestGroup,
        first_topic: Option<&Text>,
    ) -> Reply<(OffsetFetchResponseGroup, Option<Text>)> {
        let group = self.by_id.get(&request.group_id).map(Box::as_ref);
        if let Some(group) = group
            && let Err(error_code) = group.check_fetch(request.member_id.as_ref(), request.member_epoch)
        {
            let group_id = request.group_id.clone();
            let response = OffsetFetchResponseGroup { group_id, error_code, ..Default::default() };
            return Reply { response: (response, None), after: group.written_at() };
        }
        let offsets = group.map(|group| &group.offsets);
        let lookup = OffsetLookup {
            image: env.image,
            deleted: &self.deleted_topics,
            by_id: version >= MIN_TOPIC_ID_VERSION,
            require_stable,
        };
        let Page { items: topics, next } = match (&request.topics, offsets) {
            (Some(wanted), _) => Page { items: lookup.fetch_requested(wanted, offsets), next: None },
            (None, Some(offsets)) => lookup.fetch_all(offsets, first_topic),
            (None, None) => Page { items: Vec::new(), next: None },
        };
        let response = OffsetFetchResponseGroup { group_id: request.group_id.clone(), topics, ..Default::default() };
        Reply { response: (response, next), after: offsets.map_or(self.deleted_at, |offsets| offsets.written_at) }
    }

    /// Like [`Self::fetch_offsets`] with `require_stable`, but the reply also waits for a record that is newer than the
    /// request. A coordinator that has been replaced cannot commit one, so no successor can have had newer offsets.
    pub(crate) fn fetch_offsets_with_proof(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        arrived_at: Millis,
        request: &OffsetFetchRequestGroup,
    ) -> Reply<(OffsetFetchResponseGroup, Option<Text>)> {
        match self.append_proof(env, arrived_at) {
            Ok(proof) => {
                let Reply { response, after } = self.fetch_offsets(env, version, true, request, None);
                Reply { response, after: after.max(Some(proof)) }
            }
            Err(error) => {
                let group_id = request.group_id.clone();
                let response = OffsetFetchResponseGroup { group_id, error_code: error.code(), ..Default::default() };
                Reply::now((response, None))
            }
        }
    }

    /// Returns the log offset of a record that was appended after `arrived_at`. All earlier requests share it, because
    /// a client that may only read could otherwise cause a write for each group that it names.
    fn append_proof(&mut self, env: &mut Env<'_>, arrived_at: Millis) -> Result<Offset, AppendError> {
        if let Some((_, proof)) = self.last_proof.filter(|(appended_at, _)| *appended_at > arrived_at) {
            return Ok(proof);
        }

        // No offset can have this key, so its tombstone changes no state, and compaction removes it.
        let key = OffsetCommitKey { group: Text::default(), topic: Text::default(), partition: -1 };
        let proof = records::append(env.log, &env.owner, &[OffsetsRecord::OffsetCommit(key, None)])?;
        self.last_proof = Some((env.now, proof));
        Ok(proof)
    }
}

/// The parameters of one OffsetFetch request.
struct OffsetLookup<'a> {
    image: &'a Image,
    deleted: &'a DeletedTopics,
    by_id: bool,
    require_stable: bool,
}

impl OffsetLookup<'_> {
    /// Returns the offsets of the requested partitions. Duplicate partitions are skipped, because each duplicate takes
    /// only four bytes in the request but could add kilobytes of commit metadata to the response.
    fn fetch_requested(
        &self,
        topics: &[OffsetFetchRequestTopics],
        offsets: Option<&GroupOffsets>,
    ) -> Vec<OffsetFetchResponseTopics> {
        let mut seen: BTreeMap<(&Text, Uuid), BTreeSet<i32>> = BTreeMap::new();
        let topics = topics
            .iter()
            .map(|topic| self.fetch_topic(topic, offsets, seen.entry((&topic.name, topic.topic_id)).or_default()));
        topics.collect()
    }

    /// Returns the offsets of one topic's requested partitions, using `seen` to skip duplicate partitions.
    fn fetch_topic(
        &self,
        request: &OffsetFetchRequestTopics,
        offsets: Option<&GroupOffsets>,
        seen: &mut BTreeSet<i32>,
    ) -> OffsetFetchResponseTopics {
        let name = if self.by_id {
            self.image.topics().get(TopicId(request.topic_id)).map(|topic| Text::from(&*topic.name))
        } else {
            Some(request.name.clone())
        };
        let id = name.as_ref().map_or(Uuid::ZERO, |name| id_or_zero(self.image, name));
        let partition = |index: &i32| {
            let Some(name) = &name else { return no_offset(*index, ErrorCode::UnknownTopicId) };
            let key = offsets.and_then(|offsets| offsets.find_visible_key(self.image, name, id, *index));
            match offsets.zip(key) {
                Some((offsets, key)) => self.fetch_partition(offsets, &key, *index, name),
                None => no_offset(*index, ErrorCode::None),
            }
        };
        OffsetFetchResponseTopics {
            name: request.name.clone(),
            topic_id: request.topic_id,
            partitions: request.partition_indexes.iter().filter(|index| seen.insert(**index)).map(partition).collect(),
            ..Default::default()
        }
    }

    /// Returns a group's offsets from the key `first` on. If topics are identified by ID, unknown topics are omitted.
    fn fetch_all(&self, offsets: &GroupOffsets, first: Option<&Text>) -> Page<OffsetFetchResponseTopics> {
        let mut budget = Budget::for_request();
        let mut next = None;

        // While a sweep moves them, the offsets of one topic can be under several keys.
        let mut by_name: BTreeMap<&str, Vec<OffsetFetchResponsePartitions>> = BTreeMap::new();
        for (key, partitions) in entries_from(&offsets.by_topic, first) {
            if budget.is_spent() {
                next = Some(key.clone());
                break;
            }
            budget.spend(partitions.len(), key.as_bytes().len());

            for (index, committed) in partitions {
                let name = visible_name(self.image, key, committed).filter(|_| !self.deleted.covers(key, committed));
                if let Some(name) = name {
                    by_name.entry(name).or_default().push(self.fetch_partition(offsets, key, *index, name));
                }
            }
        }

        let mut topics = Vec::new();
        for (name, partitions) in by_name {
            let topic_id = id_or_zero(self.image, name);
            if !self.by_id || !topic_id.is_zero() {
                let name = Text::from(name);
                topics.push(OffsetFetchResponseTopics { name, topic_id, partitions, ..Default::default() });
            }
        }
        Page { items: topics, next }
    }

    /// Returns the offset that is stored under `key`, if it belongs to the topic that now has this `name`.
    fn fetch_partition(
        &self,
        offsets: &GroupOffsets,
        key: &Text,
        index: i32,
        name: &str,
    ) -> OffsetFetchResponsePartitions {
        let is_current = |offset: &CommittedOffset| {
            visible_name(self.image, key, offset) == Some(name) && !self.deleted.covers(key, offset)
        };
        let must_be_stable = self.require_stable && !Mutant::PendingOffsetsIgnored.is_enabled();
        if must_be_stable && offsets.pending_under(key, index).any(is_current) {
            return no_offset(index, ErrorCode::UnstableOffsetCommit);
        }
        match offsets.get(key, index) {
            Some(committed) if is_current(committed) => with_offset(index, &committed.value),
            _ => no_offset(index, ErrorCode::None),
        }
    }
}

fn with_offset(partition_index: i32, committed: &OffsetCommitValue) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: committed.offset,
        committed_leader_epoch: committed.leader_epoch,
        metadata: Some(committed.metadata.clone()),
        ..Default::default()
    }
}

/// Builds a partition response without an offset. If its error code is `NONE`, no offset has been committed.
fn no_offset(partition_index: i32, error_code: ErrorCode) -> OffsetFetchResponsePartitions {
    let metadata = Some(Text::default());
    OffsetFetchResponsePartitions { partition_index, committed_offset: -1, metadata, error_code, ..Default::default() }
}
