//! [`Group`]: what groups of all kinds have in common.

use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::env::Env;
use super::memory::{Charge, GROUP_OVERHEAD_BYTES};
use super::offsets::{Offsets, TopicsInUse};
use super::records::{GroupMetadataKey, OffsetsRecord};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::wire::Text;

/// A group: who is in it, and how far it has come.
pub struct Group {
    pub kind: Kind,
    pub offsets: Offsets,
    /// When it is in the queue of those that have something to do.
    pub wakes_at: Option<Millis>,
    /// The memory that its members use. Only the active coordinator charges it.
    pub charge: Option<Charge>,
}

/// By which protocol a group's members agree on who reads what.
pub enum Kind {
    /// The clients agree among themselves. Also groups that have offsets but never had members.
    Classic(ClassicGroup),
    /// The coordinator assigns (KIP-848).
    Consumer(ConsumerGroup),
}

impl Group {
    pub fn new(id: Text) -> Box<Self> {
        Box::new(Self {
            kind: Kind::Classic(ClassicGroup::new(id)),
            offsets: Offsets::default(),
            wakes_at: None,
            charge: None,
        })
    }

    /// Whether it has no members.
    pub fn is_empty(&self) -> bool {
        match &self.kind {
            Kind::Classic(group) => group.is_empty(),
            Kind::Consumer(group) => group.is_empty(),
        }
    }

    /// Estimates the memory that the group needs only because it has members.
    pub fn member_bytes(&self, id: &Text) -> usize {
        let members = match &self.kind {
            Kind::Classic(group) => group.member_bytes(),
            Kind::Consumer(group) => group.member_bytes(),
        };
        if members == 0 { 0 } else { GROUP_OVERHEAD_BYTES + id.as_bytes().len() + members }
    }

    /// Whether nothing would be lost if it were forgotten.
    pub fn is_unused(&self) -> bool {
        let has_no_members = match &self.kind {
            Kind::Classic(group) => group.is_unused(),
            Kind::Consumer(group) => group.is_unused(),
        };
        has_no_members && self.offsets.is_empty()
    }

    /// Where its last record is in the log, apart from those of offsets.
    pub fn written_at(&self) -> Option<Offset> {
        match &self.kind {
            Kind::Classic(group) => group.written_at(),
            Kind::Consumer(group) => group.written_at(),
        }
    }

    /// What deletes it, apart from its offsets.
    pub fn tombstones(&self, id: &Text) -> Vec<OffsetsRecord> {
        match &self.kind {
            _ if self.written_at().is_none() => Vec::new(),
            Kind::Classic(_) => vec![OffsetsRecord::GroupMetadata(GroupMetadataKey { group: id.clone() }, None)],
            Kind::Consumer(group) => group.tombstones(),
        }
    }

    /// Whether its members, if any, say which topics they read, so that offsets of others may be deleted.
    pub fn tells_topics(&self) -> bool {
        match &self.kind {
            Kind::Classic(group) => group.is_empty() || group.is_of_consumers(),
            Kind::Consumer(_) => true,
        }
    }

    pub fn topics_in_use(&self) -> TopicsInUse {
        match &self.kind {
            Kind::Classic(group) => group.topics_in_use(),
            Kind::Consumer(group) => group.topics_in_use(),
        }
    }

    /// From when on the retention of an offset counts that was committed at some time; nothing if it is kept anyway.
    pub fn retained_since(&self, committed: WallMillis) -> Option<WallMillis> {
        match &self.kind {
            Kind::Classic(group) => group.retained_since(committed),
            Kind::Consumer(group) => Some(group.retained_since(committed)),
        }
    }

    pub fn next_deadline(&self) -> Option<Millis> {
        match &self.kind {
            Kind::Classic(group) => group.next_deadline(),
            Kind::Consumer(group) => group.next_deadline(),
        }
    }

    pub fn tick(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        match &mut self.kind {
            Kind::Classic(group) => group.tick(env),
            Kind::Consumer(group) => group.tick(env),
        }
    }

    pub fn take_over(&mut self, env: &mut Env<'_>) {
        match &mut self.kind {
            Kind::Classic(group) => group.take_over(env),
            Kind::Consumer(group) => group.take_over(env),
        }
    }
}
