//! OffsetCommit: a group says how far it has come.

use crate::base::ids::{PartitionIndex, TopicId, Uuid};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::coordinator::Reply;
use crate::coordinator::group::consumer::CommitPermission;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::groups::Groups;
use crate::coordinator::group::kind::Kind;
use crate::coordinator::group::records::{OffsetCommitKey, OffsetCommitValue, OffsetsRecord, commit_error};
use crate::metadata::topics::Topic;
use crate::wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use crate::wire::{ErrorCode, Text};

/// From here on topics are known by their id.
const TOPIC_IDS_FIRST: i16 = 10;

/// From here on a client learns that its group is gone, and not only its generation.
const GROUP_NOT_FOUND_FIRST: i16 = 9;

/// For how many records of a commit room is made before any has been judged.
const RECORDS_USUAL: usize = 64;

impl Groups {
    /// Writes down how far a group has come. What is wrong with one partition does not keep others from being written.
    pub fn commit_offsets(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        request: &OffsetCommitRequest,
    ) -> Reply<OffsetCommitResponse> {
        let retention_ms = Some(request.retention_time_ms).filter(|retention_ms| *retention_ms >= 0);
        let permission = self.may_commit(env.now, version, request);
        let commit = Commit { group: request.group_id.detached(), permission, retention_ms };
        let asked: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        let mut records = Vec::with_capacity(asked.min(RECORDS_USUAL));
        let topics = request.topics.iter().map(|topic| commit_topic(env, version, &commit, topic, &mut records));
        let mut response = OffsetCommitResponse { topics: topics.collect(), ..Default::default() };
        if records.is_empty() {
            return Reply { response, after: self.written_at(&request.group_id) };
        }
        let written = self.write(env, records);
        if let Err(error) = written {
            let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
            let accepted = partitions.filter(|partition| partition.error_code == ErrorCode::None);
            accepted.for_each(|partition| partition.error_code = commit_error(error));
        }
        Reply { response, after: written.ok().filter(|_| !Mutant::OffsetsNotAwaited.lives()) }
    }

    /// Who is in no generation may commit for a group that is not there, which makes one without members.
    fn may_commit(
        &mut self,
        now: Millis,
        version: i16,
        request: &OffsetCommitRequest,
    ) -> Result<CommitPermission<'_>, ErrorCode> {
        let generation = request.generation_id_or_member_epoch;
        let instance = request.group_instance_id.as_ref();
        match self.by_id.get_mut(&request.group_id).map(|group| &mut group.kind) {
            Some(Kind::Classic(group)) => {
                group.check_commit(now, &request.member_id, instance, generation).map(|()| CommitPermission::All)
            }
            Some(Kind::Consumer(group)) => group.check_commit(version, false, &request.member_id, generation),
            None if generation < 0 => Ok(CommitPermission::All),
            None if version >= GROUP_NOT_FOUND_FIRST => Err(ErrorCode::GroupIdNotFound),
            None => Err(ErrorCode::IllegalGeneration),
        }
    }
}

/// The answer for one topic; what can be written is added to the records.
fn commit_topic(
    env: &Env<'_>,
    version: i16,
    commit: &Commit<'_>,
    asked: &OffsetCommitRequestTopic,
    records: &mut Vec<OffsetsRecord>,
) -> OffsetCommitResponseTopic {
    let topics = env.image.topics();
    let topic = if version >= TOPIC_IDS_FIRST {
        topics.get(TopicId(asked.topic_id)).ok_or(ErrorCode::UnknownTopicId)
    } else {
        topics.named(&asked.name).ok_or(ErrorCode::UnknownTopicOrPartition)
    };
    let mut answer = |partition: &OffsetCommitRequestPartition| {
        let position = Position {
            partition: partition.partition_index,
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata.as_ref(),
        };
        let result = commit.add(env, topic, &position, records);
        OffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code: result.err().unwrap_or(ErrorCode::None),
            ..Default::default()
        }
    };
    OffsetCommitResponseTopic {
        name: asked.name.clone(),
        topic_id: asked.topic_id,
        partitions: asked.partitions.iter().map(&mut answer).collect(),
        ..Default::default()
    }
}

/// What the offsets of one request have in common.
pub(super) struct Commit<'a> {
    pub group: Text,
    /// Whether the group lets the client commit at all.
    pub permission: Result<CommitPermission<'a>, ErrorCode>,
    /// Old clients may set a retention of their own.
    pub retention_ms: Option<i64>,
}

/// How far a client has come in one partition.
pub(super) struct Position<'a> {
    pub partition: i32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: Option<&'a Text>,
}

impl Commit<'_> {
    /// Adds what is written for one partition to the records, if it may be.
    pub fn add(
        &self,
        env: &Env<'_>,
        topic: Result<&Topic, ErrorCode>,
        asked: &Position<'_>,
        records: &mut Vec<OffsetsRecord>,
    ) -> Result<(), ErrorCode> {
        let (topic, index) = (topic?, PartitionIndex(asked.partition));
        topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        self.permission?.check(topic.id, index)?;
        let metadata = asked.metadata.filter(|it| !it.is_empty()).map(Text::detached).unwrap_or_default();
        if metadata.encode_utf16().count() > env.settings.offset_metadata_max_bytes {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }
        let name = match records.last() {
            Some(OffsetsRecord::OffsetCommit(before, _)) if before.topic == *topic.name => before.topic.clone(),
            _ => Text::from(topic.name.as_ref()),
        };
        let key = OffsetCommitKey { group: self.group.clone(), topic: name, partition: asked.partition };
        records.push(OffsetsRecord::OffsetCommit(key, Some(self.value(env, topic, asked, metadata))));
        Ok(())
    }

    /// A record with a retention of its own has no place for the id of the topic.
    fn value(&self, env: &Env<'_>, topic: &Topic, asked: &Position<'_>, metadata: Text) -> OffsetCommitValue {
        OffsetCommitValue {
            offset: asked.offset,
            leader_epoch: asked.leader_epoch,
            metadata,
            commit_timestamp: env.wall.0,
            expire_timestamp: self.retention_ms.map_or(-1, |retention_ms| env.wall.0.saturating_add(retention_ms)),
            topic_id: if self.retention_ms.is_some() { Uuid::ZERO } else { topic.id.0 },
            ..Default::default()
        }
    }
}
