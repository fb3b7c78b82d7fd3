//! TxnOffsetCommit: how far a group has come, once the transaction of a producer commits.

use bytes::Bytes;

use super::commit::{Commit, Position};
use super::{Committed, Offsets};
use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::base::mutants::Mutant;
use crate::coordinator::group::consumer::CommitPermission;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::groups::Groups;
use crate::coordinator::group::kind::{Group, Kind};
use crate::coordinator::group::records::{self, OffsetCommitValue, OffsetsRecord, commit_error};
use crate::coordinator::{AppendError, Reply};
use crate::record::TransactionMarker;
use crate::wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use crate::wire::{DecodeError, ErrorCode, Text};

impl Groups {
    /// Writes down how far a group has come if a transaction commits. Whoever calls knows that the partition with the
    /// group is in the transaction.
    pub fn commit_offsets_in_transaction(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        request: &TxnOffsetCommitRequest,
    ) -> Reply<TxnOffsetCommitResponse> {
        let permission = self.may_commit_in_transaction(version, request);
        let commit = Commit { group: request.group_id.detached(), permission, retention_ms: None };
        let mut records = Vec::new();
        let topics = request.topics.iter().map(|topic| commit_topic(env, &commit, topic, &mut records));
        let mut response = TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() };
        if records.is_empty() {
            return Reply { response, after: self.written_at(&request.group_id) };
        }
        let (producer, epoch) = (ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch));
        let written = self.write_in_transaction(env, producer, epoch, records);
        if let Err(error) = written {
            let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
            let accepted = partitions.filter(|partition| partition.error_code == ErrorCode::None);
            accepted.for_each(|partition| partition.error_code = commit_error(error));
        }
        Reply { response, after: written.ok() }
    }

    /// Old clients do not say which member they are. The state of the group does not matter: its partitions may be on
    /// their way to another member, who asks for stable offsets and so waits for this transaction.
    fn may_commit_in_transaction(
        &self,
        version: i16,
        request: &TxnOffsetCommitRequest,
    ) -> Result<CommitPermission<'_>, ErrorCode> {
        let (member, generation) = (&request.member_id, request.generation_id);
        if request.group_id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        match self.by_id.get(&request.group_id).map(|group| &group.kind) {
            Some(Kind::Classic(group)) => group
                .check_commit_in_transaction(member, request.group_instance_id.as_ref(), generation)
                .map(|()| CommitPermission::All),
            Some(Kind::Consumer(group)) => group.check_commit(version, true, member, generation),
            None if generation < 0 => Ok(CommitPermission::All),
            None => Err(ErrorCode::IllegalGeneration),
        }
    }

    fn write_in_transaction(
        &mut self,
        env: &mut Env<'_>,
        producer: ProducerId,
        epoch: ProducerEpoch,
        records: Vec<OffsetsRecord>,
    ) -> Result<Offset, AppendError> {
        let at = env.log.append_in_transaction(producer, epoch, records::encoded(&records)?)?;
        for record in records {
            self.apply_in_transaction(at, producer, record);
        }
        Ok(at)
    }

    /// Ends the transaction of a producer in this partition: its offsets count from now on, or are forgotten.
    pub fn end_transaction(&mut self, env: &mut Env<'_>, marker: &TransactionMarker) -> Result<Offset, AppendError> {
        let at = env.log.append_marker(marker)?;
        self.replay_marker(at, marker.producer, marker.is_commit);
        Ok(at)
    }

    /// Takes in a record of a transactional batch.
    pub fn replay_in_transaction(
        &mut self,
        at: Offset,
        producer: ProducerId,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), DecodeError> {
        let record = OffsetsRecord::decode(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice))?;
        if let Some(record) = record.filter(|_| !Mutant::PendingOffsetsForgotten.lives()) {
            self.apply_in_transaction(at, producer, record);
        }
        Ok(())
    }

    fn apply_in_transaction(&mut self, at: Offset, producer: ProducerId, record: OffsetsRecord) {
        let OffsetsRecord::OffsetCommit(key, Some(value)) = record else {
            return self.apply(at, record); // nobody writes anything else in a transaction
        };
        let group = self.by_id.entry(key.group.clone()).or_insert_with_key(|id| Group::new(id.clone()));
        group.offsets.add_pending(at, producer, key.topic, key.partition, value);
        self.open_transactions.entry(producer).or_default().insert(key.group);
    }

    /// Takes in a marker, which ends the transaction of a producer.
    pub fn replay_marker(&mut self, at: Offset, producer: ProducerId, is_commit: bool) {
        for id in self.open_transactions.remove(&producer).unwrap_or_default() {
            if let Some(group) = self.by_id.get_mut(&id) {
                group.offsets.end_transaction(at, producer, is_commit);
            }
            if !is_commit {
                self.deleted_at = Some(at); // the group may have been there only for this
                self.forget_unused(&id);
            }
        }
    }
}

impl Offsets {
    fn add_pending(&mut self, at: Offset, producer: ProducerId, topic: Text, partition: i32, value: OffsetCommitValue) {
        self.written_at = Some(at);
        self.pending.entry((topic, partition)).or_default().insert(producer, Committed { at, value });
    }

    fn end_transaction(&mut self, at: Offset, producer: ProducerId, is_commit: bool) {
        self.written_at = Some(at);
        let mut ended = Vec::new();
        self.pending.retain(|partition, by_producer| {
            ended.extend(by_producer.remove(&producer).map(|committed| (partition.clone(), committed)));
            !by_producer.is_empty()
        });
        for ((topic, partition), committed) in ended {
            let present = self.by_topic.get(&topic).and_then(|partitions| partitions.get(&partition));
            if is_commit && present.is_none_or(|present| present.at < committed.at) {
                self.insert(topic, partition, committed);
            }
        }
    }

    /// Whether an open transaction may change the offset of a partition.
    pub fn is_pending(&self, topic: &str, partition: i32) -> bool {
        !self.pending.is_empty() && self.pending.contains_key(&(topic.into(), partition))
    }

    /// The offsets that count if their transactions commit.
    pub fn pending(&self) -> impl Iterator<Item = (&Text, i32, &OffsetCommitValue)> {
        self.pending.iter().flat_map(|((topic, partition), by_producer)| {
            by_producer.values().map(move |committed| (topic, *partition, &committed.value))
        })
    }
}

/// The answer for one topic; what can be written is added to the records.
fn commit_topic(
    env: &Env<'_>,
    commit: &Commit<'_>,
    asked: &TxnOffsetCommitRequestTopic,
    records: &mut Vec<OffsetsRecord>,
) -> TxnOffsetCommitResponseTopic {
    let topic = env.image.topics().named(&asked.name).ok_or(ErrorCode::UnknownTopicOrPartition);
    let mut answer = |partition: &TxnOffsetCommitRequestPartition| {
        let position = Position {
            partition: partition.partition_index,
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata.as_ref(),
        };
        let result = commit.add(env, topic, &position, records);
        TxnOffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code: result.err().map_or(ErrorCode::None, known_code),
            ..Default::default()
        }
    };
    TxnOffsetCommitResponseTopic {
        name: asked.name.clone(),
        partitions: asked.partitions.iter().map(&mut answer).collect(),
        ..Default::default()
    }
}

/// Producers know no epochs of members.
fn known_code(code: ErrorCode) -> ErrorCode {
    if code == ErrorCode::StaleMemberEpoch { ErrorCode::IllegalGeneration } else { code }
}
