//! The item that a streams group assigns: a task in a role.

use crate::coordinator::group::reconcile::CurrentAssignment;
use crate::kafka_wire::Text;

pub(super) type CurrentTasks = CurrentAssignment<AssignedTask>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Role {
    Active,
    Standby,
}

/// A task in a role. The role is compared last, so the roles of one task are adjacent in a sorted collection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct AssignedTask {
    pub subtopology: Text,
    pub partition: i32,
    pub role: Role,
}

impl AssignedTask {
    pub fn new(subtopology: &Text, partition: i32, role: Role) -> Self {
        Self { subtopology: subtopology.clone(), partition, role }
    }
}

/// Selects the sorted `tasks` that have `role`, and groups their partitions by subtopology, as all formats require.
pub(super) fn group_by_subtopology<'a>(
    tasks: impl Iterator<Item = &'a AssignedTask>,
    role: Role,
) -> Vec<(Text, Vec<i32>)> {
    let mut groups: Vec<(Text, Vec<i32>)> = Vec::new();
    for task in tasks.filter(|task| task.role == role) {
        match groups.last_mut() {
            Some((id, partitions)) if *id == task.subtopology => partitions.push(task.partition),
            _ => groups.push((task.subtopology.clone(), vec![task.partition])),
        }
    }
    groups
}
