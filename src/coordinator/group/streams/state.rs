//! The persistent state of a streams group, and the changes to it. Each change corresponds to one record in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::task::{AssignedTask, CurrentTasks, Role};
use super::topology::Topology;
use crate::base::clock::WallMillis;
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::coordinator::group::events::MemberLabel;
use crate::coordinator::group::memory::{ENTRY_OVERHEAD_BYTES, MEMBER_OVERHEAD_BYTES};
use crate::coordinator::group::reconcile::{AssignmentEpoch, GroupEpoch, RECORDS_PER_MEMBER};
use crate::coordinator::totals::Amounts;
use crate::kafka_wire::Text;
use crate::kafka_wire::budget::total_length;
use crate::kafka_wire::internal_topics::consumer_offsets::streams_group_member_metadata;

/// The metadata that a member supplies about itself.
pub(super) type MemberInfo = streams_group_member_metadata::StreamsGroupMemberMetadataValue;

/// The epochs of a new group. A member that joins before the first assignment gets this epoch, because 0 would make
/// its next heartbeat another join.
const FIRST_EPOCH: i32 = 1;

const NO_ASSIGNMENT: AssignmentEpoch = AssignmentEpoch { epoch: FIRST_EPOCH, timestamp: WallMillis(0) };

/// The value of [`GroupMetadata::validated_epoch`] while the topics are not ready.
pub(super) const NOT_VALIDATED: i32 = -1;

/// A change to a streams group. A `None` value is a tombstone.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Group(Option<GroupMetadata>),
    Topology(Option<Arc<Topology>>),
    Assignment(Option<AssignmentEpoch>),
    Member(Text, Option<Box<MemberInfo>>),
    Target(Text, Option<BTreeSet<AssignedTask>>),
    Current(Text, Option<CurrentTasks>),
}

/// The group epoch, with the inputs of the assignment that belongs to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct GroupMetadata {
    pub group: GroupEpoch,
    /// The topology's epoch if its topics are ready. It is stored, so that a replay gives the group's state.
    pub validated_epoch: i32,
    pub standby_replicas: usize,
    /// The first member that has requested a shutdown since the group was last empty.
    pub shutdown_by: Option<Text>,
    /// The time at which the last member left, or 0 if none has.
    pub emptied_at: WallMillis,
}

/// A member of a streams group. Its metadata and assignments are separate records, which can be replayed in any order.
#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct StreamsMember {
    pub info: MemberInfo,
    pub target: BTreeSet<AssignedTask>,
    pub current: CurrentTasks,
    /// The owner that `info` names.
    pub owner: Owner,
    /// The estimated size of `info`.
    pub bytes: usize,
    /// The number of tasks that are in `target`, in `current` or in both.
    pub task_count: usize,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct StreamsState {
    pub metadata: GroupMetadata,
    pub assignment: AssignmentEpoch,
    pub topology: Option<Arc<Topology>>,
    pub members: BTreeMap<Text, StreamsMember>,
    /// The sum of the members' sizes.
    pub member_bytes: Amounts,
    /// Each task with each member that holds it. A member holds a task until it confirms the revocation. This is a set
    /// of pairs because an active task can appear to have two holders while a compacted log is replayed.
    holders: BTreeSet<(AssignedTask, Text)>,
    group_id_bytes: usize,
}

impl Change {
    /// Returns the changes that delete a member, in the order that Kafka expects.
    pub(super) fn member_tombstones(id: &Text) -> [Self; 3] {
        [Self::Current(id.clone(), None), Self::Target(id.clone(), None), Self::Member(id.clone(), None)]
    }

    pub fn is_tombstone(&self) -> bool {
        matches!(
            self,
            Self::Group(None)
                | Self::Topology(None)
                | Self::Assignment(None)
                | Self::Member(_, None)
                | Self::Target(_, None)
                | Self::Current(_, None)
        )
    }
}

impl Default for GroupMetadata {
    fn default() -> Self {
        Self {
            group: GroupEpoch { epoch: FIRST_EPOCH, topics_hash: 0 },
            validated_epoch: NOT_VALIDATED,
            standby_replicas: 0,
            shutdown_by: None,
            emptied_at: WallMillis(0),
        }
    }
}

impl StreamsMember {
    pub fn label(&self, id: &Text) -> MemberLabel {
        MemberLabel::new(id, None, &self.info.client_id, &self.info.client_host)
    }

    pub fn rebalance_timeout_ms(&self) -> u64 {
        self.info.rebalance_timeout_ms.max(0) as u64
    }

    /// Returns what `task_count` would be with this `target`.
    pub fn count_tasks(&self, target: &BTreeSet<AssignedTask>) -> usize {
        target.len() + self.current.owned().filter(|task| !target.contains(*task)).count()
    }
}

impl StreamsState {
    pub fn new(group_id: &Text) -> Self {
        Self {
            metadata: GroupMetadata::default(),
            assignment: NO_ASSIGNMENT,
            topology: None,
            members: BTreeMap::new(),
            member_bytes: Amounts::default(),
            holders: BTreeSet::new(),
            group_id_bytes: group_id.len(),
        }
    }

    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Group(metadata) => self.metadata = metadata.unwrap_or_default(),
            Change::Topology(topology) => self.topology = topology,
            Change::Assignment(epoch) => self.assignment = epoch.unwrap_or(NO_ASSIGNMENT),
            Change::Member(id, Some(info)) => self.set_info(id, *info),
            Change::Member(id, None) => self.remove(&id),
            Change::Target(id, None) | Change::Current(id, None) if !self.members.contains_key(&id) => {}
            Change::Target(id, target) => {
                let member = self.members.entry(id).or_default();
                member.target = target.unwrap_or_default();
                member.task_count = member.count_tasks(&member.target);
            }
            Change::Current(id, current) => self.set_current(&id, current.unwrap_or_default()),
        }
    }

    /// Returns whether member `id` of `process` may be given `task` now (rules 1 and 2).
    pub fn is_free(&self, task: &AssignedTask, id: &Text, process: &Text) -> bool {
        self.other_holders(task, id).all(|(role, holder)| {
            let is_active_twice = task.role == Role::Active && role == Role::Active;
            if holder.info.process_id == *process {
                role != task.role && Mutant::TaskSharedInProcess.is_enabled()
            } else {
                !is_active_twice || Mutant::ActiveTaskNotAwaited.is_enabled()
            }
        })
    }

    /// Returns whether `member` may commit an offset with `epoch`, which is not newer than its own (rule 3).
    pub fn may_commit(&self, member: &StreamsMember, epoch: i32, topic: &str, partition: i32) -> bool {
        let is_current = epoch == member.current.epoch;
        let Some(id) = self.topology.as_ref().and_then(|topology| topology.reader_of(topic)) else { return is_current };
        let task = AssignedTask::new(id, partition, Role::Active);
        if let Some(since) = member.current.owned_since(&task) {
            return is_current || since <= epoch || Mutant::StaleTaskCommitAccepted.is_enabled();
        }

        // The current epoch does not prove that the commit is recent. A member that was removed and rejoins while the
        // assignment is delayed gets its old epoch again, without its old tasks.
        let first = (task.clone(), Text::default());
        is_current && self.holders.range(first..).next().is_none_or(|(held, _)| *held != task)
    }

    /// Returns the members other than `id` that hold the same task as `task`, each with its role.
    fn other_holders(&self, task: &AssignedTask, id: &Text) -> impl Iterator<Item = (Role, &StreamsMember)> {
        let first = (AssignedTask { role: Role::Active, ..task.clone() }, Text::default());
        let following = self.holders.range(first..);
        let holders = following
            .take_while(move |(held, _)| held.partition == task.partition && held.subtopology == task.subtopology);
        let others = holders.filter(move |(_, holder)| holder != id);
        others.filter_map(move |(held, holder)| Some((held.role, self.members.get(holder)?)))
    }

    /// Estimates the memory of a member's metadata, and the ids that its records repeat.
    pub fn estimate_bytes(&self, id: &Text, info: &MemberInfo) -> usize {
        let host = info.user_endpoint.as_ref().map(|endpoint| &endpoint.host);
        let required = [&info.client_id, &info.client_host, &info.process_id, &info.owner];
        let strings = total_length(required.into_iter().chain(&info.instance_id).chain(&info.rack_id).chain(host));
        let tags: usize =
            info.client_tags.iter().map(|tag| ENTRY_OVERHEAD_BYTES + tag.key.len() + tag.value.len()).sum();
        MEMBER_OVERHEAD_BYTES + RECORDS_PER_MEMBER * (self.group_id_bytes + id.len()) + strings + tags
    }

    fn set_info(&mut self, id: Text, info: MemberInfo) {
        let bytes = self.estimate_bytes(&id, &info);
        let member = self.members.entry(id).or_default();
        self.member_bytes.subtract(&member.owner, member.bytes);
        member.owner = Owner::new(&info.owner);
        member.bytes = bytes;
        member.info = info;
        self.member_bytes.add(&member.owner, bytes);
    }

    fn set_current(&mut self, id: &Text, current: CurrentTasks) {
        let member = self.members.entry(id.clone()).or_default();
        for task in member.current.owned() {
            self.holders.remove(&(task.clone(), id.clone()));
        }
        self.holders.extend(current.owned().map(|task| (task.clone(), id.clone())));
        member.current = current;
        member.task_count = member.count_tasks(&member.target);
    }

    fn remove(&mut self, id: &Text) {
        let Some(member) = self.members.remove(id) else { return };
        for task in member.current.owned() {
            self.holders.remove(&(task.clone(), id.clone()));
        }
        self.member_bytes.subtract(&member.owner, member.bytes);

        // An emptied B-tree keeps its first node, for which a group without members is not charged.
        if self.members.is_empty() {
            self.members = BTreeMap::new();
            self.holders = BTreeSet::new();
            self.member_bytes = Amounts::default();
        }
    }
}
