//! Converts a classic group to and from its `GroupMetadata` record, which is written when a generation receives its
//! assignment and when the group becomes empty.

use super::member::{ClassicMember, identity_bytes};
use super::{ClassicGroup, ClassicState};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::ledger::Owner;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::records::{self, GroupMetadataKey, GroupMetadataValue, MemberMetadata, OffsetsRecord};
use crate::coordinator::totals::Amounts;
use crate::coordinator::{AppendError, LogRecord};
use crate::kafka_wire::{Text, Writer};

impl ClassicGroup {
    /// Restores a group from its latest record, which is at `offset`.
    pub fn from_record(id: Text, offset: Offset, value: GroupMetadataValue) -> Self {
        let since = Some(value.current_state_timestamp).filter(|since| *since >= 0).map(WallMillis);
        let protocol = value.protocol.clone().unwrap_or_default();
        let member = |recorded: MemberMetadata| {
            (recorded.member_id.clone(), Box::new(ClassicMember::from_record(recorded, &protocol)))
        };
        let is_empty = value.members.is_empty();
        let recorded_bytes = estimate_bytes(&value.members);
        Self {
            // The protocol type outlives the members, so it must not keep their record in memory.
            protocol_type: Some(value.protocol_type.detached()).filter(|name| !name.is_empty()),
            generation: value.generation,
            protocol: value.protocol,
            leader: value.leader,
            state: if is_empty { ClassicState::Empty { since } } else { ClassicState::Stable },
            members: value.members.into_iter().map(member).collect(),
            written_at: Some(offset),
            recorded_bytes,
            ..Self::new(id)
        }
    }

    /// Builds the record value for the current generation with the given members.
    pub(super) fn to_record(&self, now: WallMillis, members: Vec<MemberMetadata>) -> GroupMetadataValue {
        GroupMetadataValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            current_state_timestamp: now.0,
            has_owners: records::has_owners(&members),
            members,
            ..Default::default()
        }
    }

    /// Writes a group metadata record with the next generation and no members. The record is small, and it bypasses the
    /// batch size limit so that removing the last member never fails on that limit.
    pub(super) fn write_empty(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let generation = self.next_generation();
        let value = self.to_record(env.wall, Vec::new());
        let value = GroupMetadataValue { generation, protocol: None, leader: None, ..value };
        let record = OffsetsRecord::GroupMetadata(GroupMetadataKey { group: self.id.clone() }, Some(value));
        let record = LogRecord::from_encoded(record.encode(&mut Writer::new()))?;

        // A join writes nothing, so members that are not in the log could join and leave without limit.
        if self.recorded_bytes.iter().next().is_some() {
            env.log.exempt_next_append();
        }
        self.written_at = Some(env.log.append_unlimited(&env.owner, vec![record])?);
        self.recorded_bytes = Amounts::default();
        Ok(())
    }

    pub(super) fn write(&mut self, env: &mut Env<'_>, value: GroupMetadataValue) -> Result<(), AppendError> {
        let key = GroupMetadataKey { group: self.id.clone() };
        let recorded_bytes = estimate_bytes(&value.members);
        self.written_at =
            Some(records::append(env.log, &env.owner, &[OffsetsRecord::GroupMetadata(key, Some(value))])?);
        self.recorded_bytes = recorded_bytes;
        Ok(())
    }

    /// Returns the value that the group's latest log record should contain. Returns `None` during a rebalance, because
    /// the log then still holds the previous generation.
    #[cfg(test)]
    pub fn expected_record(&self) -> Option<GroupMetadataValue> {
        let timestamp = match self.state {
            ClassicState::Empty { since } => since.unwrap_or_default(),
            ClassicState::Stable => WallMillis::default(),
            ClassicState::PreparingRebalance { .. } | ClassicState::CompletingRebalance => return None,
        };
        let protocol = self.protocol.clone().unwrap_or_default();
        let members = self.members.iter();
        let members = members.map(|(id, member)| member.to_record(id, &protocol, member.assignment.clone()));
        Some(self.to_record(timestamp, members.collect()))
    }
}

/// Estimates the memory that the members of a record use once it is loaded.
fn estimate_bytes(members: &[MemberMetadata]) -> Amounts {
    let mut amounts = Amounts::default();
    for member in members {
        let identity = identity_bytes(member.client_id.as_bytes(), member.group_instance_id.as_ref());
        let bytes = identity + member.member_id.as_bytes().len() + member.subscription.len();
        amounts.add(&Owner::new(&member.owner), bytes);
        amounts.add(&Owner::new(&member.assignment_owner), member.assignment.len());
    }
    amounts
}
