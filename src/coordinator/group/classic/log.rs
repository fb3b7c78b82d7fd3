//! What the log keeps of a classic group: the generation that was last assigned, or that nobody is left.

use super::member::Member;
use super::{ClassicGroup, State};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::records::{self, GroupMetadataKey, GroupMetadataValue, MemberMetadata, OffsetsRecord};
use crate::coordinator::{AppendError, LogRecord};
use crate::wire::{Text, Writer};

impl ClassicGroup {
    /// A group as its last record says.
    pub fn from_log(id: Text, at: Offset, value: GroupMetadataValue) -> Self {
        let since = Some(value.current_state_timestamp).filter(|since| *since >= 0).map(WallMillis);
        let protocol = value.protocol.clone().unwrap_or_default();
        let member =
            |recorded: MemberMetadata| (recorded.member_id.clone(), Box::new(Member::from_log(recorded, &protocol)));
        let is_empty = value.members.is_empty();
        Self {
            protocol_type: Some(value.protocol_type).filter(|name| !name.is_empty()),
            generation: value.generation,
            protocol: value.protocol,
            leader: value.leader,
            state: if is_empty { State::Empty { since } } else { State::Stable },
            members: value.members.into_iter().map(member).collect(),
            written_at: Some(at),
            ..Self::new(id)
        }
    }

    /// The value of a record about this generation with these members.
    pub(super) fn to_log(&self, now: WallMillis, members: Vec<MemberMetadata>) -> GroupMetadataValue {
        GroupMetadataValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            current_state_timestamp: now.0,
            members,
            ..Default::default()
        }
    }

    /// Writes that the next generation has no members. The batch size limit does not apply, so that the last member can
    /// always be removed; the record contains only the group id and the protocol type.
    pub(super) fn write_empty(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let generation = self.next_generation();
        let value = self.to_log(env.wall, Vec::new());
        let value = GroupMetadataValue { generation, protocol: None, leader: None, ..value };
        let record = OffsetsRecord::GroupMetadata(GroupMetadataKey { group: self.id.clone() }, Some(value));
        let record = LogRecord::from_encoded(record.encode(&mut Writer::new()))?;
        self.written_at = Some(env.log.append_unlimited(record)?);
        Ok(())
    }

    pub(super) fn write(&mut self, env: &mut Env<'_>, value: GroupMetadataValue) -> Result<(), AppendError> {
        let key = GroupMetadataKey { group: self.id.clone() };
        self.written_at = Some(records::append(env.log, &[OffsetsRecord::GroupMetadata(key, Some(value))])?);
        Ok(())
    }

    /// What its last record must say, unless it is rebalancing: the log then still has the generation before.
    #[cfg(test)]
    pub fn expected_record(&self) -> Option<GroupMetadataValue> {
        let at = match self.state {
            State::Empty { since } => since.unwrap_or_default(),
            State::Stable => WallMillis::default(),
            State::PreparingRebalance { .. } | State::CompletingRebalance => return None,
        };
        let protocol = self.protocol.clone().unwrap_or_default();
        let members = self.members.iter();
        let members = members.map(|(id, member)| member.to_log(id, &protocol, member.assignment.clone()));
        Some(self.to_log(at, members.collect()))
    }
}
