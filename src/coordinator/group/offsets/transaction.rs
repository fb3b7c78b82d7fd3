//! Handles TxnOffsetCommit, whose offsets take effect when the producer's transaction commits.

use std::cell::Cell;
use std::collections::btree_map::Entry;

use super::commit::{CommitContext, PartitionOffset};
use super::permission::CommitPermission;
use super::{CommittedOffset, GroupOffsets, TopicPartition, hold_pending, offset_bytes, release_pending};
use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::kind::{Group, GroupKind};
use crate::coordinator::group::records::{self, OffsetCommitValue, OffsetsRecord, commit_error};
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::coordinator::steps::REQUEST_BYTES;
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use crate::kafka_wire::{DecodeError, ErrorCode, Text};
use crate::record::TransactionMarker;

impl GroupCoordinatorShard {
    /// Handles TxnOffsetCommit. The caller has verified that this `__consumer_offsets` partition is in the transaction.
    pub(crate) fn commit_txn_offsets(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        request: &TxnOffsetCommitRequest,
    ) -> Reply<TxnOffsetCommitResponse> {
        let holders = self.find_holders(env.image, &request.group_id);

        // The producer epoch does not show whether the application still owns the partitions that it read. Check the
        // consumer's membership too, so that it cannot commit for partitions that have moved to another member.
        let permission = self.validate_txn_commit(env.now, version, request);
        let owner = env.owner.as_str().into();
        let group = request.group_id.detached();
        let was_held = Cell::new(false);
        let commit = CommitContext { group, owner, permission, retention_ms: None, holders, was_held };
        let mut records = Vec::new();
        let topics = request.topics.iter().map(|topic| commit_topic(env, &commit, topic, &mut records));
        let mut response = TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() };
        if commit.was_held.get() {
            self.record_rejection(env.now, &request.group_id);
        }
        let codes = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions).map(|it| &mut it.error_code);
        self.choose_keys(env, &request.group_id, &mut records);
        self.admit_offsets(env, &request.group_id, true, &mut records, codes);
        if records.is_empty() {
            return Reply { response, after: self.written_at(&request.group_id) };
        }

        // The response was built as if the write would succeed, so a failure must replace each success in it.
        let producer = ProducerId(request.producer_id);
        let epoch = ProducerEpoch(request.producer_epoch);
        let admitted = self.check_transaction_size(producer, &request.group_id, &records);
        let written = admitted.and_then(|()| self.write_in_transaction(env, producer, epoch, records));
        self.charge_offsets(env, &request.group_id);
        if let Err(error) = written {
            let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
            let accepted = partitions.filter(|partition| partition.error_code == ErrorCode::None);
            accepted.for_each(|partition| partition.error_code = commit_error(error));
        }

        // The producer may commit its transaction as soon as it has this response, so the offsets must be able to
        // survive a failover by then.
        Reply { response, after: written.ok() }
    }

    /// Checks whether the producer may commit offsets. Commits are allowed during a rebalance: a partition's next owner
    /// fetches offsets with `require_stable`, and so waits until the transaction ends.
    fn validate_txn_commit(
        &self,
        now: Millis,
        version: i16,
        request: &TxnOffsetCommitRequest,
    ) -> Result<CommitPermission<'_>, ErrorCode> {
        let member = &request.member_id;
        let generation = request.generation_id;
        if request.group_id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        self.check_not_deleting(now, &request.group_id)?;
        match self.by_id.get(&request.group_id).map(|group| &group.kind) {
            Some(GroupKind::Classic(group)) => group
                .check_txn_commit(member, request.group_instance_id.as_ref(), generation)
                .map(|()| CommitPermission::All),
            Some(GroupKind::Consumer(group)) => group.check_commit(version, true, member, generation),
            Some(GroupKind::Streams(group)) => group.check_commit(version, true, member, generation),
            Some(GroupKind::Share(_)) => Err(ErrorCode::GroupIdNotFound),
            None if generation < 0 => Ok(CommitPermission::All),
            None => Err(ErrorCode::IllegalGeneration),
        }
    }

    /// Checks that the producer's transaction may add these records of the group `id`. Its marker must apply all of its
    /// offsets in one call, so they are limited to the work of one request.
    fn check_transaction_size(
        &self,
        producer: ProducerId,
        id: &Text,
        records: &[OffsetsRecord],
    ) -> Result<(), AppendError> {
        let known = self.by_id.get(id).map(|group| &group.offsets.by_producer);
        let mut bytes = self.open_transactions.get(&producer).map_or(0, |open| open.bytes);
        for record in records {
            if let OffsetsRecord::OffsetCommit(key, Some(value)) = record
                && known.is_none_or(|known| !known.contains(&(producer, (key.topic.clone(), key.partition))))
            {
                bytes += offset_bytes(id.as_bytes().len(), &key.topic, value);
            }
        }
        if bytes > REQUEST_BYTES { Err(AppendError::TooLarge) } else { Ok(()) }
    }

    fn write_in_transaction(
        &mut self,
        env: &mut Env<'_>,
        producer: ProducerId,
        epoch: ProducerEpoch,
        records: Vec<OffsetsRecord>,
    ) -> Result<Offset, AppendError> {
        let log_offset = env.log.append_in_transaction(&env.owner, producer, epoch, records::encode_all(&records)?)?;
        for record in records {
            self.apply_in_transaction(log_offset, producer, record);
        }
        Ok(log_offset)
    }

    /// Appends a transaction marker, and commits or discards the producer's pending offsets.
    pub(crate) fn end_transaction(
        &mut self,
        env: &mut Env<'_>,
        marker: &TransactionMarker,
    ) -> Result<Offset, AppendError> {
        let log_offset = env.log.append_marker(marker)?;
        let groups = self.open_transactions.get(&marker.producer).map(|open| open.groups.clone()).unwrap_or_default();
        let keys_in = |id: &Text| self.by_id.get(id).map(|group| group.offsets.pending_keys(marker.producer));
        let keys: Vec<Vec<TopicPartition>> = groups.iter().map(|id| keys_in(id).unwrap_or_default()).collect();
        self.replay_marker(log_offset, marker.producer, marker.is_commit);
        for (id, keys) in groups.iter().zip(keys) {
            self.charge_offsets(env, id);

            // A sweep cannot move an offset while another is pending, which in a busy application is nearly always.
            let _ = self.tidy_offsets(env, id, &keys); // the next marker or sweep tries again
        }
        Ok(log_offset)
    }

    /// Applies a log record from a transactional batch.
    pub fn replay_in_transaction(
        &mut self,
        log_offset: Offset,
        producer: ProducerId,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), DecodeError> {
        let record = records::decode(key, value)?;
        if let Some(record) = record.filter(|_| !Mutant::PendingOffsetsForgotten.is_enabled()) {
            self.apply_in_transaction(log_offset, producer, record);
        }
        Ok(())
    }

    fn apply_in_transaction(&mut self, log_offset: Offset, producer: ProducerId, record: OffsetsRecord) {
        let OffsetsRecord::OffsetCommit(key, Some(value)) = record else {
            return self.apply(log_offset, record); // not expected: transactions contain only offset commits
        };
        let group = self.by_id.entry(key.group.clone()).or_insert_with_key(|id| Group::new(id.clone()));
        let added_bytes = group.offsets.add_pending(log_offset, producer, key.topic, key.partition, value);
        self.last_offset_record = Some(log_offset);

        // All producers share the stored copy of the group id, because only that one is charged.
        let id = self.by_id.get_key_value(&key.group).map(|(id, _)| id.clone());
        let open = self.open_transactions.entry(producer).or_default();
        open.bytes += added_bytes;
        open.groups.extend(id);
    }

    /// Applies a transaction marker, which commits or discards the producer's pending offsets.
    pub fn replay_marker(&mut self, log_offset: Offset, producer: ProducerId, is_commit: bool) {
        for id in self.open_transactions.remove(&producer).unwrap_or_default().groups {
            if let Some(group) = self.by_id.get_mut(&id) {
                group.offsets.end_transaction(log_offset, producer, is_commit);
            }
            if !is_commit {
                self.deleted_at = Some(log_offset); // discarding its only offsets may delete the group
                self.remove_if_unused(&id);
            }
        }
    }
}

impl GroupOffsets {
    /// Stores a pending offset. Returns its size, or 0 if it replaces one of the same transaction.
    fn add_pending(
        &mut self,
        log_offset: Offset,
        producer: ProducerId,
        topic: Text,
        partition: i32,
        value: OffsetCommitValue,
    ) -> usize {
        self.written_at = Some(log_offset);
        let bytes = offset_bytes(self.group_id_bytes, &topic, &value);
        hold_pending(&mut self.bytes, self.group_id_bytes, &topic, &value);
        self.key_names.add(value.topic_id, &topic);
        let by_producer = self.pending.entry((topic.clone(), partition)).or_default();
        if let Some(replaced) = by_producer.insert(producer, Box::new(CommittedOffset::new(log_offset, value))) {
            release_pending(&mut self.bytes, self.group_id_bytes, &topic, &replaced.value);
            self.key_names.remove(replaced.value.topic_id, &topic);
            return 0;
        }
        self.by_producer.insert((producer, (topic, partition)));
        bytes
    }

    /// Returns the keys under which a producer has pending offsets.
    fn pending_keys(&self, producer: ProducerId) -> Vec<TopicPartition> {
        let first = (producer, (Text::default(), i32::MIN));
        let own = self.by_producer.range(first..).take_while(|(other, _)| *other == producer);
        own.map(|(_, key)| key.clone()).collect()
    }

    fn end_transaction(&mut self, log_offset: Offset, producer: ProducerId, is_commit: bool) {
        self.written_at = Some(log_offset);
        for (topic, partition) in self.pending_keys(producer) {
            self.by_producer.remove(&(producer, (topic.clone(), partition)));
            let Entry::Occupied(mut entry) = self.pending.entry((topic.clone(), partition)) else { continue };
            let Some(committed) = entry.get_mut().remove(&producer) else { continue };
            if entry.get().is_empty() {
                entry.remove();
            }
            release_pending(&mut self.bytes, self.group_id_bytes, &topic, &committed.value);
            self.key_names.remove(committed.value.topic_id, &topic);

            // The order of the offset records decides which offset wins, not the time of the marker. Compaction keeps
            // only the last record of each key, so any other rule could give another offset after the log is reloaded.
            let current = self.by_topic.get(&topic).and_then(|partitions| partitions.get(&partition));
            if is_commit && current.is_none_or(|current| current.log_offset < committed.log_offset) {
                self.insert(topic, partition, *committed);
            }
        }
    }

    /// Returns whether an open transaction has a pending offset for the partition.
    pub fn is_pending(&self, topic: &str, partition: i32) -> bool {
        !self.pending.is_empty() && self.pending.contains_key(&(topic.into(), partition))
    }

    /// Iterates over the pending offsets of all open transactions.
    pub fn pending(&self) -> impl Iterator<Item = (&Text, i32, &OffsetCommitValue)> {
        self.pending.iter().flat_map(|((topic, partition), by_producer)| {
            by_producer.values().map(move |committed| (topic, *partition, &committed.value))
        })
    }
}

/// Builds the response for one topic, and adds a record to `records` for each accepted partition.
fn commit_topic(
    env: &Env<'_>,
    commit: &CommitContext<'_>,
    request: &TxnOffsetCommitRequestTopic,
    records: &mut Vec<OffsetsRecord>,
) -> TxnOffsetCommitResponseTopic {
    let topic = env.image.topics().named(&request.name).ok_or(ErrorCode::UnknownTopicOrPartition);
    let mut respond = |partition: &TxnOffsetCommitRequestPartition| {
        let position = PartitionOffset {
            partition: partition.partition_index,
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata.as_ref(),
        };
        let error_code = commit.add(env, topic, &position, records).err().map_or(ErrorCode::None, to_producer_error);
        TxnOffsetCommitResponsePartition { partition_index: position.partition, error_code, ..Default::default() }
    };
    let partitions = request.partitions.iter().map(&mut respond).collect();
    TxnOffsetCommitResponseTopic { name: request.name.clone(), partitions, ..Default::default() }
}

/// Maps STALE_MEMBER_EPOCH, which producers do not understand, to ILLEGAL_GENERATION.
fn to_producer_error(code: ErrorCode) -> ErrorCode {
    if code == ErrorCode::StaleMemberEpoch { ErrorCode::IllegalGeneration } else { code }
}
