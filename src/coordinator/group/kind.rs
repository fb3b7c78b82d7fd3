//! Defines [`Group`], which dispatches to the classic, consumer, share or streams group implementation.

use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::env::Env;
use super::offsets::{GroupOffsets, TopicsInUse};
use super::records::{GroupMetadataKey, OffsetsRecord};
use super::share::ShareGroup;
use super::streams::{StreamsGroup, StreamsStatus};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::coordinator::totals::Charges;
use crate::kafka_wire::{ErrorCode, Text};

/// A group of any protocol, with its members and committed offsets.
pub(crate) struct Group {
    pub kind: GroupKind,
    pub offsets: GroupOffsets,
    /// The deadline under which the group is registered in the coordinator's timer queue, if any.
    pub scheduled_at: Option<Millis>,
    pub charges: GroupCharges,
    /// While the group is being deleted in steps, the time until which it accepts no members and no offsets.
    pub deleting_until: Option<Millis>,
    /// The time since which this coordinator has always seen members in the group.
    pub occupied_since: Option<Millis>,
    /// The time since which this coordinator has always seen a streams group with members not ready.
    pub not_ready_since: Option<Millis>,
}

/// The charges for one group while this broker coordinates it.
#[derive(Default)]
pub(crate) struct GroupCharges {
    pub members: Charges,
    pub stored: Charges,
    pub assignments: Charges,
    /// The group's latest record when `assignments` was computed.
    pub assignments_at: Option<Offset>,
    /// The principal that last tried to join. It pays for a group that has nothing left but its own record. The next
    /// check for expired offsets deletes such a group, so this owner is not stored.
    pub last_joined: Option<Owner>,
}

/// The protocol-specific state of a group.
pub(crate) enum GroupKind {
    /// A classic group, in which the leader assigns partitions. Also used for groups that only store offsets.
    Classic(ClassicGroup),
    /// A group whose assignment is computed by the coordinator (KIP-848).
    Consumer(ConsumerGroup),
    /// A group whose members share partitions and acknowledge individual records (KIP-932).
    Share(ShareGroup),
    /// A group whose coordinator assigns the tasks of a Kafka Streams application (KIP-1071).
    Streams(StreamsGroup),
}

impl Group {
    pub fn new(id: Text) -> Box<Self> {
        let offsets = GroupOffsets::new(&id);
        let kind = GroupKind::Classic(ClassicGroup::new(id));
        let charges = GroupCharges::default();
        Box::new(Self {
            kind,
            offsets,
            scheduled_at: None,
            charges,
            deleting_until: None,
            occupied_since: None,
            not_ready_since: None,
        })
    }

    /// Returns why the members of a streams group get no tasks.
    pub fn not_ready_status(&self) -> Option<StreamsStatus> {
        let GroupKind::Streams(group) = &self.kind else { return None };
        group.not_ready_status()
    }

    /// Returns the number of members.
    pub fn size(&self) -> usize {
        match &self.kind {
            GroupKind::Classic(group) => group.size(),
            GroupKind::Consumer(group) => group.size(),
            GroupKind::Share(group) => group.size(),
            GroupKind::Streams(group) => group.size(),
        }
    }

    /// Returns whether the group has no members.
    pub fn is_empty(&self) -> bool {
        match &self.kind {
            GroupKind::Classic(group) => group.is_empty(),
            GroupKind::Consumer(group) => group.is_empty(),
            GroupKind::Share(group) => group.size() == 0,
            GroupKind::Streams(group) => group.is_empty(),
        }
    }

    /// Returns whether the group can be removed from memory without losing any state.
    pub fn is_unused(&self) -> bool {
        let has_no_members = match &self.kind {
            GroupKind::Classic(group) => group.is_unused(),
            GroupKind::Consumer(group) => group.is_unused(),
            GroupKind::Share(group) => group.written_at().is_none(),
            GroupKind::Streams(group) => group.written_at().is_none(),
        };
        has_no_members && self.offsets.is_empty()
    }

    /// Returns the log offset of the group's latest record, excluding offset commits.
    pub fn written_at(&self) -> Option<Offset> {
        match &self.kind {
            GroupKind::Classic(group) => group.written_at(),
            GroupKind::Consumer(group) => group.written_at(),
            GroupKind::Share(group) => group.written_at(),
            GroupKind::Streams(group) => group.written_at(),
        }
    }

    /// Returns the tombstones that delete the group, excluding those for its offsets.
    pub fn tombstones(&self, id: &Text) -> Vec<OffsetsRecord> {
        match &self.kind {
            _ if self.written_at().is_none() => Vec::new(),
            GroupKind::Classic(_) => vec![OffsetsRecord::GroupMetadata(GroupMetadataKey { group: id.clone() }, None)],
            GroupKind::Consumer(group) => group.tombstones(),
            GroupKind::Share(group) => vec![group.tombstone()],
            GroupKind::Streams(group) => group.tombstones(),
        }
    }

    /// Returns whether the coordinator can tell which topics the group subscribes to. Deleting offsets requires this.
    pub fn has_known_subscriptions(&self) -> bool {
        match &self.kind {
            GroupKind::Classic(group) => group.is_empty() || group.has_consumer_protocol(),
            GroupKind::Consumer(_) | GroupKind::Share(_) | GroupKind::Streams(_) => true,
        }
    }

    /// Validates the sender of an OffsetFetch request. Only members with member epochs identify themselves in it.
    pub fn check_fetch(&self, member_id: Option<&Text>, epoch: i32) -> Result<(), ErrorCode> {
        match &self.kind {
            GroupKind::Consumer(group) => group.check_fetch(member_id, epoch),
            GroupKind::Streams(group) => group.check_fetch(member_id, epoch),
            GroupKind::Classic(_) | GroupKind::Share(_) => Ok(()),
        }
    }

    pub fn topics_in_use(&self) -> TopicsInUse {
        match &self.kind {
            GroupKind::Classic(group) => group.topics_in_use(),
            GroupKind::Consumer(group) => group.topics_in_use(),
            GroupKind::Share(_) => TopicsInUse::All,
            GroupKind::Streams(group) => group.topics_in_use(),
        }
    }

    /// Returns when the retention period starts for an offset committed at time `committed`. `None` means no expiry.
    pub fn retention_start(&self, committed: WallMillis) -> Option<WallMillis> {
        match &self.kind {
            GroupKind::Classic(group) => group.retention_start(committed),
            GroupKind::Consumer(group) => Some(group.retention_start(committed)),
            GroupKind::Share(_) => None,
            GroupKind::Streams(group) => Some(group.retention_start(committed)),
        }
    }

    pub fn next_deadline(&self) -> Option<Millis> {
        match &self.kind {
            GroupKind::Classic(group) => group.next_deadline(),
            GroupKind::Consumer(group) => group.next_deadline(),
            GroupKind::Share(group) => group.next_deadline(),
            GroupKind::Streams(group) => group.next_deadline(),
        }
    }

    pub fn tick(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        match &mut self.kind {
            GroupKind::Classic(group) => group.tick(env),
            GroupKind::Consumer(group) => group.tick(env),
            GroupKind::Share(group) => group.tick(env),
            GroupKind::Streams(group) => group.tick(env),
        }
    }

    pub fn activate(&mut self, env: &mut Env<'_>) {
        match &mut self.kind {
            GroupKind::Classic(group) => group.activate(env),
            GroupKind::Consumer(group) => group.activate(env),
            GroupKind::Share(group) => group.activate(env),
            GroupKind::Streams(group) => group.activate(env),
        }
    }
}
