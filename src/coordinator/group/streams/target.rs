//! Computes the target assignment of all members when the group epoch is ahead of the assignment epoch.

use std::collections::{BTreeMap, BTreeSet};

use super::assignor::{MemberSpec, MemberTasks, TaskSpec, assign};
use super::group::StreamsGroup;
use super::state::Change;
use super::task::{AssignedTask, Role};
use super::topology::{Layout, Topology};
use crate::coordinator::group::Env;
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::reconcile::AssignmentEpoch;
use crate::coordinator::group::records::RETRY_BACKOFF_MS;
use crate::coordinator::log::write_in_chunks;
use crate::kafka_wire::{ErrorCode, Text};

impl StreamsGroup {
    /// Stores a new target assignment if one is due. If it must wait, returns the reason for the members, which keep
    /// their tasks until then.
    pub(super) fn update_target(
        &mut self,
        env: &mut Env<'_>,
        topology: &Topology,
        layout: &Layout,
    ) -> Result<Option<String>, GroupError> {
        self.initial_delay_until = self.initial_delay_until.filter(|until| env.now < *until);
        if self.initial_delay_until.is_some() {
            return Ok(Some("Assignment delayed due to the configured initial rebalance delay.".to_owned()));
        }
        let last = self.state.assignment;
        if last.epoch >= self.epoch() {
            return Ok(None);
        }
        if last.timestamp.0 != 0 && !last.is_older_than(env.wall, self.assignment_interval_ms(env)) {
            return Ok(Some("Assignment delayed due to the configured assignment interval.".to_owned()));
        }

        // Computing it again for each heartbeat after a failure would block other groups.
        if self.target_error.as_ref().is_none_or(|(_, failed_at)| env.now.ms_since(*failed_at) >= RETRY_BACKOFF_MS) {
            let result = self.write_target(env, topology, layout);
            self.target_error = result.err().map(|error| (error, env.now));
        }
        match &self.target_error {
            None => Ok(None),
            Some((error, _)) if error.code == ErrorCode::NotCoordinator => Err(error.clone()),
            Some((error, _)) => Ok(Some(format!("Assignment delayed because it cannot be stored: {}", error.message))),
        }
    }

    /// Computes and writes the target assignment. A partial write is safe: the assignment stays out of date until its
    /// epoch is written last, and no member receives a task before the others have released it.
    fn write_target(&mut self, env: &mut Env<'_>, topology: &Topology, layout: &Layout) -> Result<(), GroupError> {
        let targets = self.compute_targets(topology, layout);
        self.admit_targets(env, &targets)?;
        let members = self.state.members.iter().zip(targets);
        let changed = members.filter(|((_, member), target)| member.target != *target);
        let mut changes: Vec<Change> =
            changed.map(|((id, _), target)| Change::Target(id.clone(), Some(target))).collect();
        changes.push(Change::Assignment(Some(AssignmentEpoch { epoch: self.epoch(), timestamp: env.wall })));
        write_in_chunks(&changes, |part| self.write(env, part.to_vec()))?;
        Ok(())
    }

    /// Returns the target of each member, in their order. All are empty if the group is not ready.
    fn compute_targets(&self, topology: &Topology, layout: &Layout) -> Vec<BTreeSet<AssignedTask>> {
        // The assignor identifies tasks by index.
        let mut tasks: Vec<TaskSpec> = Vec::new();
        let mut subtopology_of: Vec<&Text> = Vec::new();
        let mut ranges: BTreeMap<&Text, (usize, usize)> = BTreeMap::new();
        for (subtopology, count) in topology.value.subtopologies.iter().zip(&layout.task_counts) {
            let is_stateful = !subtopology.state_changelog_topics.is_empty();
            ranges.insert(&subtopology.subtopology_id, (tasks.len(), *count));
            tasks.extend((0..*count as i32).map(|partition| TaskSpec { partition, is_stateful }));
            subtopology_of.resize(tasks.len(), &subtopology.subtopology_id);
        }

        let mut processes: BTreeMap<&Text, usize> = BTreeMap::new();
        let mut members = Vec::new();
        for member in self.state.members.values() {
            let mut previous = MemberTasks::default();
            for task in &member.target {
                let partition = task.partition as usize;
                let Some((first, _)) = ranges.get(&task.subtopology).filter(|(_, count)| partition < *count) else {
                    continue;
                };
                match task.role {
                    Role::Active => previous.active.push(first + partition),
                    Role::Standby => previous.standby.push(first + partition),
                }
            }
            let next_process = processes.len();
            let process = *processes.entry(&member.info.process_id).or_insert(next_process);
            members.push(MemberSpec { process, previous });
        }

        let to_task = |index: usize, role: Role| AssignedTask::new(subtopology_of[index], tasks[index].partition, role);
        let mut targets = Vec::new();
        for assigned in assign(&tasks, &members, layout.standby_replicas) {
            let active = assigned.active.into_iter().map(|index| to_task(index, Role::Active));
            let standby = assigned.standby.into_iter().map(|index| to_task(index, Role::Standby));
            targets.push(active.chain(standby).collect());
        }
        targets
    }
}
