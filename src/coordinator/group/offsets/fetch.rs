//! OffsetFetch: how far a group has come.

use std::collections::{BTreeMap, BTreeSet};

use super::{Offsets, is_of_another_topic};
use crate::base::ids::{TopicId, Uuid};
use crate::base::mutants::Mutant;
use crate::coordinator::Reply;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::groups::Groups;
use crate::coordinator::group::kind::{Group, Kind};
use crate::coordinator::group::records::OffsetCommitValue;
use crate::metadata::topics::{Topic, Topics};
use crate::wire::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponseGroup, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopics,
};
use crate::wire::{ErrorCode, Text};

/// From here on topics are known by their id.
const TOPIC_IDS_FIRST: i16 = 10;

impl Groups {
    /// What a group has committed. Requests before version 8 are brought into this form by whoever calls. Who requires
    /// stable offsets comes again while a transaction may change them: without that, the next owner of a partition
    /// would begin before the end of what its predecessor has just committed.
    pub fn fetch_offsets(
        &self,
        env: &Env<'_>,
        version: i16,
        require_stable: bool,
        request: &OffsetFetchRequestGroup,
    ) -> Reply<OffsetFetchResponseGroup> {
        let group = self.by_id.get(&request.group_id).map(Box::as_ref);
        if let Some(Group { kind: Kind::Consumer(members), .. }) = group
            && let Err(error_code) = members.check_fetch(request.member_id.as_ref(), request.member_epoch)
        {
            let group_id = request.group_id.clone();
            let response = OffsetFetchResponseGroup { group_id, error_code, ..Default::default() };
            return Reply { response, after: members.written_at() };
        }
        let offsets = group.map(|group| &group.offsets);
        let fetch = Fetch { topics: env.image.topics(), is_by_id: version >= TOPIC_IDS_FIRST, require_stable };
        let topics = match (&request.topics, offsets) {
            (Some(asked), _) => fetch.requested(asked, offsets),
            (None, Some(offsets)) => fetch.all(offsets),
            (None, None) => Vec::new(),
        };
        let response = OffsetFetchResponseGroup { group_id: request.group_id.clone(), topics, ..Default::default() };
        Reply { response, after: offsets.map_or(self.deleted_at, |offsets| offsets.written_at) }
    }
}

/// How offsets are asked for.
struct Fetch<'a> {
    topics: &'a Topics,
    is_by_id: bool,
    require_stable: bool,
}

impl Fetch<'_> {
    /// Returns the offsets of the requested partitions. A repeated partition is returned once, because four bytes in
    /// the request can select kilobytes of commit metadata.
    fn requested(
        &self,
        topics: &[OffsetFetchRequestTopics],
        offsets: Option<&Offsets>,
    ) -> Vec<OffsetFetchResponseTopics> {
        let mut seen: BTreeMap<(&Text, Uuid), BTreeSet<i32>> = BTreeMap::new();
        let topics = topics
            .iter()
            .map(|topic| self.some(topic, offsets, seen.entry((&topic.name, topic.topic_id)).or_default()));
        topics.collect()
    }

    /// Returns the offsets of one topic's requested partitions that are not in `seen`, and adds them to it.
    fn some(
        &self,
        asked: &OffsetFetchRequestTopics,
        offsets: Option<&Offsets>,
        seen: &mut BTreeSet<i32>,
    ) -> OffsetFetchResponseTopics {
        let topic =
            if self.is_by_id { self.topics.get(TopicId(asked.topic_id)) } else { self.topics.named(&asked.name) };
        let name = topic.map_or(asked.name.as_str(), |topic| topic.name.as_ref());
        let found = |index: i32| {
            let committed = offsets.and_then(|offsets| offsets.get(name, index));
            committed.filter(|committed| !is_of_another_topic(committed, id_of(topic)))
        };
        let partition = |index: &i32| match topic {
            None if self.is_by_id => refused(*index, ErrorCode::UnknownTopicId),
            _ if self.is_unstable(offsets, name, *index) => refused(*index, ErrorCode::UnstableOffsetCommit),
            _ => found(*index).map_or_else(|| refused(*index, ErrorCode::None), |committed| told(*index, committed)),
        };
        OffsetFetchResponseTopics {
            name: asked.name.clone(),
            topic_id: asked.topic_id,
            partitions: asked.partition_indexes.iter().filter(|index| seen.insert(**index)).map(partition).collect(),
            ..Default::default()
        }
    }

    /// All offsets of a group; by id, only those of topics that still exist.
    fn all(&self, offsets: &Offsets) -> Vec<OffsetFetchResponseTopics> {
        let mut topics = Vec::with_capacity(offsets.by_topic.len());
        for (name, partitions) in &offsets.by_topic {
            let id = id_of(self.topics.named(name));
            let partitions = partitions.iter().map(|(index, committed)| (*index, &committed.value));
            let current = partitions.filter(|(_, committed)| !is_of_another_topic(committed, id));
            let partition = |(index, committed)| {
                let is_unstable = self.is_unstable(Some(offsets), name, index);
                if is_unstable { refused(index, ErrorCode::UnstableOffsetCommit) } else { told(index, committed) }
            };
            let partitions: Vec<_> = current.map(partition).collect();
            if !partitions.is_empty() && (!self.is_by_id || !id.is_zero()) {
                topics.push(OffsetFetchResponseTopics {
                    name: name.clone(),
                    topic_id: id,
                    partitions,
                    ..Default::default()
                });
            }
        }
        topics
    }

    fn is_unstable(&self, offsets: Option<&Offsets>, topic: &str, partition: i32) -> bool {
        let is_asked = self.require_stable && !Mutant::PendingOffsetsIgnored.lives();
        is_asked && offsets.is_some_and(|offsets| offsets.is_pending(topic, partition))
    }
}

fn id_of(topic: Option<&Topic>) -> Uuid {
    topic.map_or(Uuid::ZERO, |topic| topic.id.0)
}

fn told(partition_index: i32, committed: &OffsetCommitValue) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: committed.offset,
        committed_leader_epoch: committed.leader_epoch,
        metadata: Some(committed.metadata.clone()),
        ..Default::default()
    }
}

/// No offset, which without an error means that none was committed.
fn refused(partition_index: i32, error_code: ErrorCode) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: -1,
        metadata: Some(Text::default()),
        error_code,
        ..Default::default()
    }
}
