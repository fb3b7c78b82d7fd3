//! Changes to the state of a consumer group. Each change corresponds to one record in the log.

use std::collections::BTreeSet;

use super::codec::{decode_target, encode_target};
use super::member::{CurrentAssignment, MemberInfo};
use crate::base::clock::WallMillis;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::reconcile::{AssignmentEpoch, GroupEpoch};
use crate::kafka_wire::Text;
use crate::kafka_wire::internal_topics::consumer_offsets;
use crate::kafka_wire::internal_topics::consumer_offsets::OffsetsRecord;
use consumer_offsets::consumer_group_current_member_assignment::ConsumerGroupCurrentMemberAssignmentKey;
use consumer_offsets::consumer_group_member_metadata::ConsumerGroupMemberMetadataKey;
use consumer_offsets::consumer_group_metadata::ConsumerGroupMetadataKey;
use consumer_offsets::consumer_group_regular_expression::ConsumerGroupRegularExpressionKey;
use consumer_offsets::consumer_group_target_assignment_member::ConsumerGroupTargetAssignmentMemberKey;
use consumer_offsets::consumer_group_target_assignment_metadata::ConsumerGroupTargetAssignmentMetadataKey;

/// A change to a consumer group. A `None` value is a tombstone.
#[derive(Clone, PartialEq, Debug)]
pub enum Change {
    Group(Option<GroupEpoch>),
    Assignment(Option<AssignmentEpoch>),
    Regex(Text, Option<ResolvedRegex>),
    Member(Text, Option<MemberInfo>),
    Target(Text, Option<BTreeSet<TopicIdPartition>>),
    Current(Text, Option<CurrentAssignment>),
}

/// The topics that match a subscribed regular expression.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ResolvedRegex {
    pub topics: BTreeSet<Text>,
    /// The version of the metadata image that the regular expression was resolved against.
    pub version: i64,
    pub timestamp: WallMillis,
}

impl Change {
    /// Returns the id of the member that the change applies to, if any.
    pub fn member_id(&self) -> Option<&Text> {
        match self {
            Self::Group(_) | Self::Assignment(_) | Self::Regex(..) => None,
            Self::Member(member, _) | Self::Target(member, _) | Self::Current(member, _) => Some(member),
        }
    }

    pub(crate) fn to_record(&self, group: &Text) -> OffsetsRecord {
        let group_id = group.clone();
        match self {
            Self::Group(value) => {
                OffsetsRecord::ConsumerGroupMetadata(ConsumerGroupMetadataKey { group_id }, value.map(Into::into))
            }
            Self::Assignment(value) => {
                let key = ConsumerGroupTargetAssignmentMetadataKey { group_id };
                OffsetsRecord::ConsumerGroupTargetAssignmentMetadata(key, value.map(Into::into))
            }
            Self::Regex(pattern, value) => {
                let key = ConsumerGroupRegularExpressionKey { group_id, regular_expression: pattern.clone() };
                OffsetsRecord::ConsumerGroupRegularExpression(key, value.as_ref().map(Into::into))
            }
            Self::Member(member, value) => {
                let key = ConsumerGroupMemberMetadataKey { group_id, member_id: member.clone() };
                OffsetsRecord::ConsumerGroupMemberMetadata(key, value.as_ref().map(Into::into))
            }
            Self::Target(member, value) => {
                let key = ConsumerGroupTargetAssignmentMemberKey { group_id, member_id: member.clone() };
                OffsetsRecord::ConsumerGroupTargetAssignmentMember(key, value.as_ref().map(encode_target))
            }
            Self::Current(member, value) => {
                let key = ConsumerGroupCurrentMemberAssignmentKey { group_id, member_id: member.clone() };
                OffsetsRecord::ConsumerGroupCurrentMemberAssignment(key, value.as_ref().map(Into::into))
            }
        }
    }

    /// Converts a record to its group id and change. Returns `None` for all other record types.
    pub(crate) fn from_record(record: &OffsetsRecord) -> Option<(&Text, Self)> {
        Some(match record {
            OffsetsRecord::ConsumerGroupMetadata(key, value) => {
                (&key.group_id, Self::Group(value.as_ref().map(Into::into)))
            }
            OffsetsRecord::ConsumerGroupTargetAssignmentMetadata(key, value) => {
                (&key.group_id, Self::Assignment(value.as_ref().map(Into::into)))
            }
            OffsetsRecord::ConsumerGroupRegularExpression(key, value) => {
                (&key.group_id, Self::Regex(key.regular_expression.detached(), value.as_ref().map(Into::into)))
            }
            OffsetsRecord::ConsumerGroupMemberMetadata(key, value) => {
                (&key.group_id, Self::Member(key.member_id.detached(), value.as_ref().map(Into::into)))
            }
            OffsetsRecord::ConsumerGroupTargetAssignmentMember(key, value) => {
                (&key.group_id, Self::Target(key.member_id.detached(), value.as_ref().map(decode_target)))
            }
            OffsetsRecord::ConsumerGroupCurrentMemberAssignment(key, value) => {
                (&key.group_id, Self::Current(key.member_id.detached(), value.as_ref().map(Into::into)))
            }
            _ => return None,
        })
    }

    /// Returns whether the change is a tombstone, which deletes part of the group's state.
    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(
            self,
            Self::Group(None)
                | Self::Assignment(None)
                | Self::Regex(_, None)
                | Self::Member(_, None)
                | Self::Target(_, None)
                | Self::Current(_, None)
        )
    }
}
