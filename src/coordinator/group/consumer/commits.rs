//! Validates the member id and epoch of offset commits and fetches for a consumer group.

use super::ConsumerGroup;
use super::member::ConsumerMember;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::coordinator::group::assignor::TopicPartition;
use crate::wire::{ErrorCode, Text};

/// The first OffsetCommit version that supports member epochs and `STALE_MEMBER_EPOCH`.
const MEMBER_EPOCH_VERSION: i16 = 9;

/// The partitions for which a client may commit offsets.
#[derive(Clone, Copy)]
pub enum CommitPermission<'a> {
    All,
    /// Only the partitions that the member has owned since this older epoch. This allows a commit that was in flight
    /// while the member epoch advanced.
    OwnedSince(&'a ConsumerMember, i32),
}

impl CommitPermission<'_> {
    pub fn check(self, topic: TopicId, partition: PartitionIndex) -> Result<(), ErrorCode> {
        let Self::OwnedSince(member, epoch) = self else { return Ok(()) };
        let (partition, current) = (TopicPartition { topic, partition }, &member.current);
        let assigned_at = current.assigned.get(&partition).or_else(|| current.revoking.get(&partition));
        if assigned_at.is_some_and(|assigned_at| *assigned_at <= epoch) { Ok(()) } else { Err(stale_epoch(member)) }
    }
}

impl ConsumerGroup {
    /// Validates the sender of an OffsetCommit or TxnOffsetCommit request. The latter may omit the member id.
    pub fn check_commit(
        &self,
        version: i16,
        in_transaction: bool,
        member_id: &Text,
        epoch: i32,
    ) -> Result<CommitPermission<'_>, ErrorCode> {
        if epoch < 0 && (self.is_empty() || in_transaction && member_id.is_empty()) {
            return Ok(CommitPermission::All);
        }
        let member = self.state.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        if !in_transaction && member.info.classic.is_none() && version < MEMBER_EPOCH_VERSION {
            return Err(ErrorCode::UnsupportedVersion);
        }
        match epoch.cmp(&member.current.epoch) {
            std::cmp::Ordering::Equal => Ok(CommitPermission::All),
            std::cmp::Ordering::Less => Ok(CommitPermission::OwnedSince(member, epoch)),
            std::cmp::Ordering::Greater => Err(stale_epoch(member)),
        }
    }

    /// Validates the sender of an OffsetFetch request. Admin clients send no member id or epoch.
    pub fn check_fetch(&self, member_id: Option<&Text>, epoch: i32) -> Result<(), ErrorCode> {
        let Some(id) = member_id.filter(|_| epoch >= 0) else { return Ok(()) };
        let member = self.state.members.get(id).ok_or(ErrorCode::UnknownMemberId)?;
        if member.current.epoch == epoch { Ok(()) } else { Err(stale_epoch(member)) }
    }
}

/// Returns the error code for a mismatched epoch, which the classic protocol calls a generation.
fn stale_epoch(member: &ConsumerMember) -> ErrorCode {
    if member.info.classic.is_some() { ErrorCode::IllegalGeneration } else { ErrorCode::StaleMemberEpoch }
}
