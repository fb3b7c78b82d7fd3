//! Handles OffsetCommit, which stores a group's position in each partition.

use std::cell::Cell;

use super::origin::Holders;
use super::permission::CommitPermission;
use super::{offset_bytes, pending_bytes};
use crate::base::ids::{LeaderEpoch, PartitionIndex, TopicId};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::coordinator::Reply;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::kind::GroupKind;
use crate::coordinator::group::records::{OffsetCommitKey, OffsetCommitValue, OffsetsRecord, commit_error};
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::topics::Topic;

/// The first OffsetCommit version that identifies topics by ID.
const MIN_TOPIC_ID_VERSION: i16 = 10;

/// The first OffsetCommit version that reports a missing group as GROUP_ID_NOT_FOUND instead of ILLEGAL_GENERATION.
const MIN_NOT_FOUND_VERSION: i16 = 9;

/// The maximum initial capacity of the list of records for an OffsetCommit request.
const MAX_PREALLOCATED_RECORDS: usize = 64;

impl GroupCoordinatorShard {
    /// Handles OffsetCommit. An error in one partition does not prevent the others from being committed.
    pub(crate) fn commit_offsets(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        request: &OffsetCommitRequest,
    ) -> Reply<OffsetCommitResponse> {
        let retention_ms = Some(request.retention_time_ms).filter(|retention_ms| *retention_ms >= 0);
        let holders = self.find_holders(env.image, &request.group_id);

        // Check the sender against the group, so that a consumer that has lost its partitions cannot overwrite the
        // offsets of their new owner. The response has no error code of its own, so a failure is kept and then reported
        // for each partition.
        let permission = self.validate_commit(env.now, version, request);
        let owner = env.owner.as_str().into();
        let group = request.group_id.detached();
        let commit = CommitContext { group, owner, permission, retention_ms, holders, was_held: Cell::new(false) };

        // Collect the records of all accepted partitions, so that one append stores them all.
        let partition_count: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        let mut records = Vec::with_capacity(partition_count.min(MAX_PREALLOCATED_RECORDS));
        let topics = request.topics.iter().map(|topic| commit_topic(env, version, &commit, topic, &mut records));
        let mut response = OffsetCommitResponse { topics: topics.collect(), ..Default::default() };
        if commit.was_held.get() {
            self.record_rejection(env.now, &request.group_id);
        }
        let codes = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions).map(|it| &mut it.error_code);
        self.choose_keys(env, &request.group_id, &mut records);
        self.admit_offsets(env, &request.group_id, false, &mut records, codes);

        // There is nothing to write, but the errors may depend on a state of the group that is not committed yet.
        if records.is_empty() {
            return Reply { response, after: self.written_at(&request.group_id) };
        }

        // The response was built as if the write would succeed, so a failure must replace each success in it.
        let written = self.write(env, records);
        self.charge_offsets(env, &request.group_id);
        if let Err(error) = written {
            let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
            let accepted = partitions.filter(|partition| partition.error_code == ErrorCode::None);
            accepted.for_each(|partition| partition.error_code = commit_error(error));
        }

        // The client may learn of its success only once the records are committed. Otherwise a failover could lose
        // offsets that the client believes are stored.
        Reply { response, after: written.ok().filter(|_| !Mutant::OffsetsNotAwaited.is_enabled()) }
    }

    /// Gives each record the key under which the group stores the offsets of its topic id.
    pub(super) fn choose_keys(&self, env: &Env<'_>, id: &Text, records: &mut [OffsetsRecord]) {
        let Some(group) = self.by_id.get(id) else { return };
        for record in records {
            if let OffsetsRecord::OffsetCommit(key, Some(value)) = record {
                key.topic = group.offsets.choose_key(env.image, &key.topic, value.topic_id, key.partition);
            }
        }
    }

    /// Removes the records that do not fit in the total for groups, and fails their partitions. `codes` are the results
    /// of all partitions, among which each success corresponds to the next record.
    pub(super) fn admit_offsets<'a>(
        &self,
        env: &Env<'_>,
        id: &Text,
        is_transactional: bool,
        records: &mut Vec<OffsetsRecord>,
        codes: impl Iterator<Item = &'a mut ErrorCode>,
    ) {
        let mut accepted = codes.filter(|code| **code == ErrorCode::None);
        let mut admitted_bytes = 0;

        // The group is looked up once, because its id can be thousands of times as long as an entry of the request.
        let offsets = self.by_id.get(id).map(|group| &group.offsets);
        let id_bytes = id.as_bytes().len();
        records.retain(|record| {
            let code = accepted.next();
            let OffsetsRecord::OffsetCommit(key, Some(value)) = record else { return true };
            let current = offsets.and_then(|offsets| offsets.get(&key.topic, key.partition)).map(|it| &it.value);

            // An offset in a transaction replaces the current one only when the transaction commits.
            let replaced = current.filter(|current| !is_transactional && current.owner == value.owner);
            let released = replaced.map_or(0, |replaced| offset_bytes(id_bytes, &key.topic, replaced));
            let needed = match is_transactional {
                true => pending_bytes(id_bytes, &key.topic, value),
                false => offset_bytes(id_bytes, &key.topic, value),
            };
            let growth = needed.saturating_sub(released);
            let is_admitted = match current {
                Some(_) if growth == 0 => true,
                Some(_) => env.totals.groups.admit_growth(&env.owner, admitted_bytes + growth).is_ok(),
                None => env.totals.groups.admit(&env.owner, admitted_bytes + growth).is_ok(),
            };
            if is_admitted {
                admitted_bytes += growth;
            } else if let Some(code) = code {
                *code = ErrorCode::PolicyViolation;
            }
            is_admitted
        });
    }

    /// Checks whether the client may commit offsets. If the group does not exist, the generation must be negative.
    fn validate_commit(
        &mut self,
        now: Millis,
        version: i16,
        request: &OffsetCommitRequest,
    ) -> Result<CommitPermission<'_>, ErrorCode> {
        self.check_not_deleting(now, &request.group_id)?;
        let generation = request.generation_id_or_member_epoch;
        let instance = request.group_instance_id.as_ref();
        match self.by_id.get_mut(&request.group_id).map(|group| &mut group.kind) {
            Some(GroupKind::Classic(group)) => {
                group.check_commit(now, &request.member_id, instance, generation).map(|()| CommitPermission::All)
            }
            Some(GroupKind::Consumer(group)) => group.check_commit(version, false, &request.member_id, generation),
            Some(GroupKind::Streams(group)) => group.check_commit(version, false, &request.member_id, generation),
            Some(GroupKind::Share(_)) => Err(ErrorCode::GroupIdNotFound),
            // An admin tool, or a consumer that assigns its own partitions, joins no group and so has no generation.
            None if generation < 0 => Ok(CommitPermission::All),
            None if version >= MIN_NOT_FOUND_VERSION => Err(ErrorCode::GroupIdNotFound),
            None => Err(ErrorCode::IllegalGeneration),
        }
    }
}

/// Builds the response for one topic, and adds a record to `records` for each accepted partition.
fn commit_topic(
    env: &Env<'_>,
    version: i16,
    commit: &CommitContext<'_>,
    request: &OffsetCommitRequestTopic,
    records: &mut Vec<OffsetsRecord>,
) -> OffsetCommitResponseTopic {
    let topics = env.image.topics();
    let topic = if version >= MIN_TOPIC_ID_VERSION {
        topics.get(TopicId(request.topic_id)).ok_or(ErrorCode::UnknownTopicId)
    } else {
        topics.named(&request.name).ok_or(ErrorCode::UnknownTopicOrPartition)
    };
    let mut respond = |partition: &OffsetCommitRequestPartition| {
        let position = PartitionOffset {
            partition: partition.partition_index,
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata.as_ref(),
        };
        let error_code = commit.add(env, topic, &position, records).err().unwrap_or(ErrorCode::None);
        OffsetCommitResponsePartition { partition_index: partition.partition_index, error_code, ..Default::default() }
    };
    let name = request.name.clone();
    let topic_id = request.topic_id;
    let partitions = request.partitions.iter().map(&mut respond).collect();
    OffsetCommitResponseTopic { name, topic_id, partitions, ..Default::default() }
}

/// The parameters shared by all partitions of one commit request.
pub(super) struct CommitContext<'a> {
    pub group: Text,
    /// The stored form of the principal that the offsets are charged to.
    pub owner: Text,
    /// The result of validating the client against the group.
    pub permission: Result<CommitPermission<'a>, ErrorCode>,
    /// The retention time that old clients can set in the request.
    pub retention_ms: Option<i64>,
    pub holders: Holders,
    /// Whether one of `holders` has refused a partition.
    pub was_held: Cell<bool>,
}

/// The offset that a client wants to commit for one partition.
pub(super) struct PartitionOffset<'a> {
    pub partition: i32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: Option<&'a Text>,
}

impl CommitContext<'_> {
    /// Validates the commit of one partition and adds its record to `records`.
    pub fn add(
        &self,
        env: &Env<'_>,
        topic: Result<&Topic, ErrorCode>,
        position: &PartitionOffset<'_>,
        records: &mut Vec<OffsetsRecord>,
    ) -> Result<(), ErrorCode> {
        let topic = topic?;
        let index = PartitionIndex(position.partition);
        topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        self.permission?.check(topic, index)?;

        // The error is not retriable, because only the operator can end the hold.
        if self.holders.hold(env.image, topic.id) {
            self.was_held.set(true);
            return Err(ErrorCode::PolicyViolation);
        }

        // The consumer has read up to this offset in another topic with the same name, and would overwrite a restored
        // offset. A topic that was only created again accepts it, as in Kafka, because the error stops most
        // applications, and some clients always send epoch 0.
        let is_restored = topic.foreign_epochs.resumed_epoch().is_some();
        if is_restored && topic.foreign_epochs.contains(LeaderEpoch(position.leader_epoch)) {
            return Err(ErrorCode::OffsetOutOfRange);
        }

        // Kafka limits the length of the Java string, although the setting's name refers to bytes.
        let metadata = position.metadata.filter(|text| !text.is_empty()).map(Text::detached).unwrap_or_default();
        if metadata.encode_utf16().count() > env.settings.offset_metadata_max_bytes {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }

        // Consecutive records of one topic share a single copy of its name.
        let name = match records.last() {
            Some(OffsetsRecord::OffsetCommit(previous, _)) if previous.topic == *topic.name => previous.topic.clone(),
            _ => Text::from(topic.name.as_ref()),
        };
        let key = OffsetCommitKey { group: self.group.clone(), topic: name, partition: position.partition };
        records.push(OffsetsRecord::OffsetCommit(key, Some(self.build_value(env, topic, position, metadata))));
        Ok(())
    }

    /// Builds the value of an offset commit record.
    fn build_value(
        &self,
        env: &Env<'_>,
        topic: &Topic,
        position: &PartitionOffset<'_>,
        metadata: Text,
    ) -> OffsetCommitValue {
        // Kafka's field for the expiry time exists only in a record version that has no owner and no topic id.
        // Without that id, the offset could be returned for a later topic of the same name.
        let tagged_expiry = self.retention_ms.map_or(-1, |retention_ms| env.wall.0.saturating_add(retention_ms));
        OffsetCommitValue {
            offset: position.offset,
            leader_epoch: position.leader_epoch,
            metadata,
            commit_timestamp: env.wall.0,
            tagged_expiry,
            owner: self.owner.clone(),
            topic_id: topic.id.0,
            ..Default::default()
        }
    }
}
