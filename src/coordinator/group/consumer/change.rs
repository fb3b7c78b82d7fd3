//! What happens to a consumer group, each as one record of the log.

use std::collections::BTreeSet;

use super::member::{Current, Profile};
use super::values::{target_of, target_value};
use crate::base::clock::WallMillis;
use crate::coordinator::group::assignor::TopicPartition;
use crate::wire::Text;
use crate::wire::internal_topics::consumer_offsets::{
    OffsetsRecord, consumer_group_current_member_assignment::ConsumerGroupCurrentMemberAssignmentKey,
    consumer_group_member_metadata::ConsumerGroupMemberMetadataKey, consumer_group_metadata::ConsumerGroupMetadataKey,
    consumer_group_regular_expression::ConsumerGroupRegularExpressionKey,
    consumer_group_target_assignment_member::ConsumerGroupTargetAssignmentMemberKey,
    consumer_group_target_assignment_metadata::ConsumerGroupTargetAssignmentMetadataKey,
};

/// A change of a group. Nothing in place of a value means that the thing is gone.
#[derive(Clone, PartialEq, Debug)]
pub enum Change {
    Group(Option<GroupEpoch>),
    Assignment(Option<AssignmentEpoch>),
    Pattern(Text, Option<Matches>),
    Profile(Text, Option<Profile>),
    Target(Text, Option<BTreeSet<TopicPartition>>),
    Current(Text, Option<Current>),
}

/// Counts everything that makes a new assignment necessary.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct GroupEpoch {
    pub epoch: i32,
    /// Of the topics that the group is subscribed to.
    pub topics_hash: i64,
}

impl GroupEpoch {
    /// Returns the following epoch. It saturates, because a replayed record may contain any value.
    pub fn next(self) -> i32 {
        self.epoch.saturating_add(1)
    }
}

/// The group epoch that the targets were computed for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct AssignmentEpoch {
    pub epoch: i32,
    /// When they were computed; 0 if never.
    pub at: WallMillis,
}

/// The topics that match a subscribed regular expression.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Matches {
    pub topics: BTreeSet<Text>,
    /// Of the metadata in which they were looked up.
    pub version: i64,
    pub at: WallMillis,
}

impl Change {
    /// The member that it is about.
    pub fn member(&self) -> Option<&Text> {
        match self {
            Self::Group(_) | Self::Assignment(_) | Self::Pattern(..) => None,
            Self::Profile(member, _) | Self::Target(member, _) | Self::Current(member, _) => Some(member),
        }
    }

    pub fn to_record(&self, group: &Text) -> OffsetsRecord {
        let group_id = group.clone();
        match self {
            Self::Group(it) => {
                OffsetsRecord::ConsumerGroupMetadata(ConsumerGroupMetadataKey { group_id }, it.map(Into::into))
            }
            Self::Assignment(it) => {
                let key = ConsumerGroupTargetAssignmentMetadataKey { group_id };
                OffsetsRecord::ConsumerGroupTargetAssignmentMetadata(key, it.map(Into::into))
            }
            Self::Pattern(pattern, it) => {
                let key = ConsumerGroupRegularExpressionKey { group_id, regular_expression: pattern.clone() };
                OffsetsRecord::ConsumerGroupRegularExpression(key, it.as_ref().map(Into::into))
            }
            Self::Profile(member, it) => {
                let key = ConsumerGroupMemberMetadataKey { group_id, member_id: member.clone() };
                OffsetsRecord::ConsumerGroupMemberMetadata(key, it.as_ref().map(Into::into))
            }
            Self::Target(member, it) => {
                let key = ConsumerGroupTargetAssignmentMemberKey { group_id, member_id: member.clone() };
                OffsetsRecord::ConsumerGroupTargetAssignmentMember(key, it.as_ref().map(target_value))
            }
            Self::Current(member, it) => {
                let key = ConsumerGroupCurrentMemberAssignmentKey { group_id, member_id: member.clone() };
                OffsetsRecord::ConsumerGroupCurrentMemberAssignment(key, it.as_ref().map(Into::into))
            }
        }
    }

    /// Which consumer group a record is about and what it says; nothing if that is not needed any more.
    pub fn of_record(record: &OffsetsRecord) -> Option<(&Text, Self)> {
        Some(match record {
            OffsetsRecord::ConsumerGroupMetadata(key, it) => (&key.group_id, Self::Group(it.as_ref().map(Into::into))),
            OffsetsRecord::ConsumerGroupTargetAssignmentMetadata(key, it) => {
                (&key.group_id, Self::Assignment(it.as_ref().map(Into::into)))
            }
            OffsetsRecord::ConsumerGroupRegularExpression(key, it) => {
                (&key.group_id, Self::Pattern(key.regular_expression.detached(), it.as_ref().map(Into::into)))
            }
            OffsetsRecord::ConsumerGroupMemberMetadata(key, it) => {
                (&key.group_id, Self::Profile(key.member_id.detached(), it.as_ref().map(Into::into)))
            }
            OffsetsRecord::ConsumerGroupTargetAssignmentMember(key, it) => {
                (&key.group_id, Self::Target(key.member_id.detached(), it.as_ref().map(target_of)))
            }
            OffsetsRecord::ConsumerGroupCurrentMemberAssignment(key, it) => {
                (&key.group_id, Self::Current(key.member_id.detached(), it.as_ref().map(Into::into)))
            }
            _ => return None,
        })
    }

    /// Whether it says that something is gone. A group need not be made for that.
    pub fn is_deletion(&self) -> bool {
        matches!(
            self,
            Self::Group(None)
                | Self::Assignment(None)
                | Self::Pattern(_, None)
                | Self::Profile(_, None)
                | Self::Target(_, None)
                | Self::Current(_, None)
        )
    }
}
