//! Migrates groups between the classic and consumer protocols.
//!
//! An empty group is converted at once, and a group with members is converted online. A record of the other group type
//! triggers the conversion, both on the active coordinator and during replay.

use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::env::{Env, MigrationPolicy, TopicFilter};
use super::error::GroupError;
use super::kind::{Group, GroupKind};
use super::records::{GroupMetadataKey, GroupMetadataValue, OffsetsRecord};
use super::shard::GroupCoordinatorShard;
use crate::coordinator::AppendError;
use crate::kafka_wire::consumer_protocol::PROTOCOL_TYPE;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::kafka_wire::{ErrorCode, Text};

impl GroupCoordinatorShard {
    /// Downgrades a consumer group to a classic group if all remaining members use the classic protocol.
    pub(super) fn maybe_downgrade(&mut self, env: &mut Env<'_>, id: &Text) {
        if let Some(Group { kind: GroupKind::Consumer(group), .. }) = self.by_id.get(id).map(Box::as_ref)
            && let Some(records) = group.downgrade(env)
            && self.write(env, records).is_ok() // a failed downgrade is retried on the next step
            && let Some(Group { kind: GroupKind::Classic(group), .. }) = self.by_id.get_mut(id).map(Box::as_mut)
        {
            group.activate(env);
        }
    }

    /// Creates a consumer group, or upgrades the existing classic group, so that a consumer can join.
    pub(super) fn prepare_consumer_group(
        &mut self,
        env: &mut Env<'_>,
        request: &ConsumerGroupHeartbeatRequest,
        topic_filter: Option<&TopicFilter>,
    ) -> Result<(), GroupError> {
        let id = &request.group_id;
        self.check_not_deleting(env.now, id).map_err(|code| GroupError::new(code, "The group is being deleted."))?;
        self.admit_group(env, id)?;
        match self.by_id.get(id).map(|group| &group.kind) {
            Some(GroupKind::Consumer(_) | GroupKind::Share(_) | GroupKind::Streams(_)) => return Ok(()),
            Some(GroupKind::Classic(group)) if group.written_at().is_some() || !group.is_empty() => {
                check_upgrade(env, request, group)?;
                let records = ConsumerGroup::upgrade_records(id, group, env.image, topic_filter)
                    .map_err(|error| upgrade_error(id, &error.message))?;
                ConsumerGroup::admit_upgrade(env, group, &records)?;
                let tombstone = OffsetsRecord::GroupMetadata(GroupMetadataKey { group: id.clone() }, None);
                let tombstone = group.written_at().map(|_| tombstone);
                let replies = group.rejoin_responses();
                self.write(env, tombstone.into_iter().chain(records).collect())?;
                env.replies.extend(replies);
            }
            _ => {}
        }
        let group = self.by_id.entry(id.detached()).or_insert_with_key(|id| Group::new(id.clone()));
        match &mut group.kind {
            GroupKind::Consumer(group) => group.activate(env),
            kind => *kind = GroupKind::Consumer(ConsumerGroup::new(id.detached())),
        }
        Ok(())
    }

    /// Converts an empty consumer or streams group to a classic group, so that a classic member can join.
    pub(super) fn prepare_classic_group(&mut self, env: &mut Env<'_>, id: &Text) -> Result<(), ErrorCode> {
        let Some(group) = self.by_id.get_mut(id) else { return Ok(()) };
        match &group.kind {
            GroupKind::Consumer(members) if members.is_unused() => {
                group.kind = GroupKind::Classic(ClassicGroup::new(id.detached()))
            }
            GroupKind::Consumer(members) if members.is_empty() => {
                let records = members.downgrade_empty();
                self.write(env, records).map_err(AppendError::code)?;
            }
            GroupKind::Streams(streams) if streams.is_empty() => {
                // The join may never complete, so the record keeps the time at which the offsets' retention began.
                let value = GroupMetadataValue {
                    protocol_type: Text::from_static(PROTOCOL_TYPE),
                    current_state_timestamp: Some(streams.emptied_at().0).filter(|since| *since > 0).unwrap_or(-1),
                    ..GroupMetadataValue::default()
                };
                let mut records = streams.tombstones();
                records.push(OffsetsRecord::GroupMetadata(GroupMetadataKey { group: id.detached() }, Some(value)));
                self.write(env, records).map_err(AppendError::code)?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Checks, without changing the group, whether a joining consumer may upgrade a classic group to a consumer group.
fn check_upgrade(
    env: &Env<'_>,
    request: &ConsumerGroupHeartbeatRequest,
    group: &ClassicGroup,
) -> Result<(), GroupError> {
    let size = group.members().len();
    let max_size = env.settings.consumer.max_size;
    let reject = |reason: &str| Err(upgrade_error(&request.group_id, reason));
    if size == 0 {
        Ok(())
    } else if !matches!(env.settings.consumer.migration, MigrationPolicy::Bidirectional | MigrationPolicy::Upgrade) {
        reject("online upgrade is disabled")
    } else if !group.has_consumer_protocol() {
        reject("the group does not use the consumer embedded protocol")
    } else if size > max_size {
        reject("the group size exceeds the consumer group maximum size")
    } else if size == max_size && !group.contains_member(&request.member_id, request.instance_id.as_ref()) {
        Err(GroupError::max_size_reached(max_size))
    } else if count_metadata_bytes(group) > env.log.max_batch_bytes() {
        // An upgrade writes one batch, which includes all of this metadata. Decoding it first could take a second.
        reject("the metadata of its members exceeds max.message.bytes of __consumer_offsets")
    } else {
        Ok(())
    }
}

fn count_metadata_bytes(group: &ClassicGroup) -> usize {
    let protocols = group.members().flat_map(|(_, member)| &member.protocols);
    protocols.map(|protocol| protocol.metadata.len()).sum()
}

fn upgrade_error(id: &Text, reason: &str) -> GroupError {
    let message = format!("Cannot upgrade classic group {id} to consumer group because {reason}.");
    GroupError::new(ErrorCode::GroupIdNotFound, message)
}
