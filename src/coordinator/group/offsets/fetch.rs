//! Handles OffsetFetch, which returns a group's committed offsets.

use std::collections::{BTreeMap, BTreeSet};

use super::{CommittedOffset, DeletedTopics, GroupOffsets, has_stale_topic_id};
use crate::base::ids::{TopicId, Uuid};
use crate::base::mutants::Mutant;
use crate::coordinator::Reply;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::kind::{Group, GroupKind};
use crate::coordinator::group::records::OffsetCommitValue;
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::coordinator::steps::{Budget, Page, entries_from};
use crate::kafka_wire::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponseGroup, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopics,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::topics::{Topic, Topics};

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
        if let Some(Group { kind: GroupKind::Consumer(members), .. }) = group
            && let Err(error_code) = members.check_fetch(request.member_id.as_ref(), request.member_epoch)
        {
            let group_id = request.group_id.clone();
            let response = OffsetFetchResponseGroup { group_id, error_code, ..Default::default() };
            return Reply { response: (response, None), after: members.written_at() };
        }
        let offsets = group.map(|group| &group.offsets);
        let lookup = OffsetLookup {
            topics: env.image.topics(),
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
}

/// The parameters of one OffsetFetch request.
struct OffsetLookup<'a> {
    topics: &'a Topics,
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
        let topic =
            if self.by_id { self.topics.get(TopicId(request.topic_id)) } else { self.topics.named(&request.name) };
        let name = topic.map_or(request.name.as_str(), |topic| topic.name.as_ref());
        let found = |index: i32| {
            let committed = offsets.and_then(|offsets| offsets.get(name, index));
            committed.filter(|committed| self.is_current(name, id_or_zero(topic), committed)).map(|it| &it.value)
        };
        let partition = |index: &i32| match topic {
            None if self.by_id => no_offset(*index, ErrorCode::UnknownTopicId),
            _ if self.is_unstable(offsets, name, *index) => no_offset(*index, ErrorCode::UnstableOffsetCommit),
            _ => found(*index)
                .map_or_else(|| no_offset(*index, ErrorCode::None), |committed| with_offset(*index, committed)),
        };
        OffsetFetchResponseTopics {
            name: request.name.clone(),
            topic_id: request.topic_id,
            partitions: request.partition_indexes.iter().filter(|index| seen.insert(**index)).map(partition).collect(),
            ..Default::default()
        }
    }

    /// Returns a group's offsets from the topic `first` on. If topics are identified by ID, deleted topics are omitted.
    fn fetch_all(&self, offsets: &GroupOffsets, first: Option<&Text>) -> Page<OffsetFetchResponseTopics> {
        let mut budget = Budget::for_request();
        let mut topics = Vec::new();
        for (name, partitions) in entries_from(&offsets.by_topic, first) {
            if budget.is_spent() {
                return Page { items: topics, next: Some(name.clone()) };
            }
            budget.spend(partitions.len(), name.as_bytes().len());

            let id = id_or_zero(self.topics.named(name));
            let current = partitions.iter().filter(|(_, committed)| self.is_current(name, id, committed));
            let current = current.map(|(index, committed)| (*index, &committed.value));
            let partition = |(index, committed)| {
                if self.is_unstable(Some(offsets), name, index) {
                    no_offset(index, ErrorCode::UnstableOffsetCommit)
                } else {
                    with_offset(index, committed)
                }
            };
            let partitions: Vec<_> = current.map(partition).collect();
            if !partitions.is_empty() && (!self.by_id || !id.is_zero()) {
                let name = name.clone();
                topics.push(OffsetFetchResponseTopics { name, topic_id: id, partitions, ..Default::default() });
            }
        }
        Page { items: topics, next: None }
    }

    /// Returns whether an offset belongs to the topic that now has this name and `id`, and has not been deleted.
    fn is_current(&self, topic: &str, id: Uuid, committed: &CommittedOffset) -> bool {
        !has_stale_topic_id(&committed.value, id) && !self.deleted.covers(topic, committed)
    }

    fn is_unstable(&self, offsets: Option<&GroupOffsets>, topic: &str, partition: i32) -> bool {
        let is_required = self.require_stable && !Mutant::PendingOffsetsIgnored.is_enabled();
        is_required && offsets.is_some_and(|offsets| offsets.is_pending(topic, partition))
    }
}

fn id_or_zero(topic: Option<&Topic>) -> Uuid {
    topic.map_or(Uuid::ZERO, |topic| topic.id.0)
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
