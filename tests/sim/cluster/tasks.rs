//! Checks the tasks that the coordinator gives to the members of a streams group against these invariants:
//!
//! - An active task has at most one owner (I15).
//! - A process never holds a task twice, in any roles, because its threads share a state directory.
//!
//! A member that was removed without knowing it still believes that it holds its tasks. As in `groups.rs`, its tasks
//! therefore count only until the earliest time at which its session can expire.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dohle::base::ids::PartitionIndex;
use tokio::time::Instant;

use super::PARTITIONS;

/// The number of subtopologies. Each has state, and one task for each partition of the main topic.
const SUBTOPOLOGIES: u8 = 2;
/// The subtopology that reads the main topic.
const INPUT_SUBTOPOLOGY: u8 = 0;

const MEMBERS_PER_PROCESS: usize = 2;

/// Returns the number of the process that runs the member with the index `slot`.
pub fn process_of(slot: usize) -> usize {
    slot / MEMBERS_PER_PROCESS
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    pub subtopology: u8,
    pub partition: PartitionIndex,
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.subtopology, self.partition)
    }
}

/// The tasks of one member, by role.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Tasks {
    pub active: BTreeSet<Task>,
    pub standby: BTreeSet<Task>,
}

impl Tasks {
    /// Returns the partitions of the main topic that the active tasks read.
    pub fn inputs(&self) -> BTreeSet<PartitionIndex> {
        self.active.iter().filter(|task| task.subtopology == INPUT_SUBTOPOLOGY).map(|task| task.partition).collect()
    }

    /// Returns whether `other` has each of these tasks in the same role.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.active.is_subset(&other.active) && self.standby.is_subset(&other.standby)
    }

    fn contains(&self, task: &Task) -> bool {
        self.active.contains(task) || self.standby.contains(task)
    }
}

struct Lease {
    tasks: Tasks,
    /// The earliest time at which the member's session can expire.
    until: Instant,
}

/// The tasks of the streams group, as observed by its members.
#[derive(Default)]
pub struct TaskChecker {
    /// The tasks of each member that has joined, by member index.
    leases: BTreeMap<usize, Lease>,
    pub counts: BTreeMap<&'static str, u64>,
}

impl TaskChecker {
    pub fn count(&mut self, name: &'static str, events: usize) {
        *self.counts.entry(name).or_default() += events as u64;
    }

    /// Records that a member has given up all of its tasks.
    pub fn on_unassigned(&mut self, slot: usize) {
        self.leases.remove(&slot);
    }

    /// Records and checks a member's tasks. The member's session lasts at least until `until`.
    pub fn on_assigned(&mut self, slot: usize, tasks: &Tasks, until: Instant) -> Result<(), String> {
        let previous = self.leases.insert(slot, Lease { tasks: tasks.clone(), until });
        let before = previous.map(|lease| lease.tasks).unwrap_or_default();
        self.count("active tasks", tasks.active.difference(&before.active).count());
        self.count("standby tasks", tasks.standby.difference(&before.standby).count());

        if let Some(task) = tasks.active.intersection(&tasks.standby).next() {
            return Err(format!("slot {slot} was assigned task {task:?} in both roles"));
        }

        // The session may have expired while the response was on its way, and the tasks may have moved since.
        let now = Instant::now();
        if until <= now {
            return Ok(());
        }

        for (other, lease) in self.leases.iter().filter(|(other, lease)| **other != slot && lease.until > now) {
            if let Some(task) = tasks.active.intersection(&lease.tasks.active).next() {
                return Err(format!("task {task:?} is active in both slot {slot} and slot {other}"));
            }
            let process = process_of(slot);
            let shared = tasks.active.union(&tasks.standby).find(|task| lease.tasks.contains(task));
            if let Some(task) = shared.filter(|_| process_of(*other) == process) {
                return Err(format!("process {process} holds task {task:?} in both slot {slot} and slot {other}"));
            }
        }
        Ok(())
    }

    /// Returns `None` if every task is active in one member, and has one standby unless only one process is left.
    /// Otherwise describes the first task for which that is not true yet.
    pub fn convergence_blocker(&self) -> Option<String> {
        let processes: BTreeSet<usize> = self.leases.keys().map(|slot| process_of(*slot)).collect();
        let expected_standbys = usize::from(processes.len() > 1);
        for subtopology in 0..SUBTOPOLOGIES {
            for partition in (0..PARTITIONS).map(PartitionIndex) {
                let task = Task { subtopology, partition };
                let owners = self.leases.values().filter(|lease| lease.tasks.active.contains(&task)).count();
                let standbys = self.leases.values().filter(|lease| lease.tasks.standby.contains(&task)).count();
                if owners != 1 || standbys != expected_standbys {
                    return Some(format!("task {task:?} has {owners} owners and {standbys} standbys in {processes:?}"));
                }
            }
        }
        None
    }
}
