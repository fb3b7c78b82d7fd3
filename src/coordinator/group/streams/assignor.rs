//! The sticky assignor, which computes the target assignment of a streams group.
//!
//! Moving a task means restoring its state, so the assignor prefers, in this order: the member that has the task, a
//! process that has a copy of its state, and the least loaded member. The numbers of active tasks of any two members
//! differ by at most one. All copies of a task are in different processes.
//!
//! Tasks, members and processes are identified by index. Placing one copy takes logarithmic time.

use std::collections::BTreeSet;

/// The tasks of one member.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct MemberTasks {
    pub active: Vec<usize>,
    pub standby: Vec<usize>,
}

#[derive(Clone, Copy)]
pub(super) struct TaskSpec {
    pub partition: i32,
    /// Whether the task has state. Only such tasks get standbys.
    pub is_stateful: bool,
}

pub(super) struct MemberSpec {
    /// The member's process. Processes are numbered from 0, without gaps.
    pub process: usize,
    pub previous: MemberTasks,
}

/// Returns the tasks of each member. The `tasks` of one subtopology must be adjacent.
pub(super) fn assign(tasks: &[TaskSpec], members: &[MemberSpec], standby_replicas: usize) -> Vec<MemberTasks> {
    if members.is_empty() {
        return Vec::new();
    }
    let mut history = vec![History::default(); tasks.len()];
    for (index, member) in members.iter().enumerate() {
        for task in &member.previous.active {
            history[*task].active = Some(index);
        }
        for task in &member.previous.standby {
            history[*task].standbys.push(index);
        }
    }
    let mut placement = Placement::new(members, tasks.len());
    assign_active(&mut placement, tasks, &history);
    assign_standby(&mut placement, tasks, &history, standby_replicas);
    placement.assigned
}

/// The members that had a task in the previous assignment.
#[derive(Clone, Default)]
struct History {
    active: Option<usize>,
    standbys: Vec<usize>,
}

fn assign_active(placement: &mut Placement<'_>, tasks: &[TaskSpec], history: &[History]) {
    let mut quota = Quota::new(tasks.len(), placement.members.len());

    // Going by partition lets a member that must give up tasks keep some of each subtopology, whose costs differ.
    let mut unassigned: Vec<usize> = (0..tasks.len()).collect();
    unassigned.sort_by_key(|task| tasks[*task].partition);
    unassigned.retain(|task| !placement.try_active(&mut quota, *task, history[*task].active));

    // The threads of a process share their state, so any of them can continue where another one was.
    unassigned.retain(|task| {
        let History { active, standbys } = &history[*task];
        let is_placed = standbys.iter().any(|member| placement.try_active(&mut quota, *task, Some(*member)))
            || standbys.iter().chain(active).any(|member| {
                let sibling = placement.least_loaded_sibling(*member);
                placement.try_active(&mut quota, *task, sibling)
            });
        !is_placed
    });

    // The least loaded member is always within its quota. Going by subtopology spreads each over all members.
    unassigned.sort_unstable();
    for task in unassigned {
        if let Some(member) = placement.candidates.first().map(|load| load.member) {
            placement.add(member, task, true);
        }
    }
}

fn assign_standby(placement: &mut Placement<'_>, tasks: &[TaskSpec], history: &[History], standby_replicas: usize) {
    let copies = 1 + standby_replicas.min(placement.processes.len() - 1);
    if copies == 1 {
        return;
    }
    let stateful: Vec<usize> = (0..tasks.len()).filter(|task| tasks[*task].is_stateful).collect();
    let fair_share = (tasks.len() + stateful.len() * (copies - 1)).div_ceil(placement.members.len());

    // All standbys that can stay are placed first, so that new ones do not take their room.
    for task in &stateful {
        let History { active, standbys } = &history[*task];
        for previous in standbys.iter().chain(active) {
            let holders = &placement.holders[*task];
            if holders.len() == copies || holders.contains(&placement.members[*previous].process) {
                continue;
            }
            let choices = [Some(*previous), placement.least_loaded_sibling(*previous)];
            let chosen = choices.into_iter().flatten().find(|member| placement.loads[*member].tasks < fair_share);
            if let Some(member) = chosen {
                placement.add(member, *task, false);
            }
        }
    }

    for task in stateful {
        let holders = &placement.holders[task];
        let candidates = placement.candidates.iter().map(|load| load.member);
        let elsewhere = candidates.filter(|member| !holders.contains(&placement.members[*member].process));
        let chosen: Vec<usize> = elsewhere.take(copies - holders.len()).collect();
        for member in chosen {
            placement.add(member, task, false);
        }
    }
}

/// Limits each member to its fair share of the active tasks.
struct Quota {
    base: usize,
    /// The number of members that may still get one task more than `base`.
    extra: usize,
}

impl Quota {
    fn new(tasks: usize, members: usize) -> Self {
        Self { base: tasks / members, extra: tasks % members }
    }

    /// Returns whether a member that has `count` tasks may get another, and counts that task if so.
    fn try_take(&mut self, count: usize) -> bool {
        if count == self.base && self.extra > 0 {
            self.extra -= 1;
            return true;
        }
        count < self.base
    }
}

/// The load of a member. The least loaded member sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    tasks: usize,
    /// The member's relative position within its process. It makes processes take turns when their loads are equal.
    turn: usize,
    member: usize,
}

/// The number of positions that [`Load::turn`] distinguishes.
const TURNS: usize = 1 << 16;

/// An assignment that is being built.
struct Placement<'a> {
    members: &'a [MemberSpec],
    assigned: Vec<MemberTasks>,
    loads: Vec<Load>,
    /// The members of each process.
    processes: Vec<BTreeSet<Load>>,
    /// The least loaded member of each process.
    candidates: BTreeSet<Load>,
    /// The processes that have each task.
    holders: Vec<BTreeSet<usize>>,
}

impl<'a> Placement<'a> {
    fn new(members: &'a [MemberSpec], task_count: usize) -> Self {
        let process_count = members.iter().map(|member| member.process + 1).max().unwrap_or(0);
        let mut sizes = vec![0_usize; process_count];
        for member in members {
            sizes[member.process] += 1;
        }
        let mut processes: Vec<BTreeSet<Load>> = vec![BTreeSet::new(); process_count];
        let mut loads = Vec::new();
        for (index, member) in members.iter().enumerate() {
            let rank = processes[member.process].len();
            let load = Load { tasks: 0, turn: rank * TURNS / sizes[member.process], member: index };
            processes[member.process].insert(load);
            loads.push(load);
        }
        let candidates = processes.iter().filter_map(|process| process.first().copied()).collect();
        let assigned = vec![MemberTasks::default(); members.len()];
        Self { members, assigned, loads, processes, candidates, holders: vec![BTreeSet::new(); task_count] }
    }

    /// Returns the least loaded member of the process of `member`, which may be that member itself.
    fn least_loaded_sibling(&self, member: usize) -> Option<usize> {
        self.processes[self.members[member].process].first().map(|load| load.member)
    }

    /// Makes `task` active on `member` if the quota allows it, and returns whether it did.
    fn try_active(&mut self, quota: &mut Quota, task: usize, member: Option<usize>) -> bool {
        let Some(member) = member.filter(|member| quota.try_take(self.loads[*member].tasks)) else { return false };
        self.add(member, task, true);
        true
    }

    fn add(&mut self, member: usize, task: usize, is_active: bool) {
        let process = self.members[member].process;
        self.holders[task].insert(process);
        if is_active {
            self.assigned[member].active.push(task);
        } else {
            self.assigned[member].standby.push(task);
        }

        let siblings = &mut self.processes[process];
        if let Some(first) = siblings.first() {
            self.candidates.remove(first);
        }
        siblings.remove(&self.loads[member]);
        self.loads[member].tasks += 1;
        siblings.insert(self.loads[member]);
        self.candidates.extend(siblings.first().copied());
    }
}
