//! Tracks the start and end of a group's rebalances, for events and diagnosis.
//!
//! There is no group-wide rebalance phase. Here, a rebalance starts when the group epoch is bumped, and ends when every
//! member has converged on the latest assignment. Further bumps in between belong to the same rebalance.

use super::current::CurrentAssignment;
use super::epochs::{AssignmentEpoch, GroupEpoch};
use crate::base::time::Millis;
use crate::coordinator::group::Env;
use crate::coordinator::group::events::{Cause, GroupEvent, GroupEventKind, Reason, Rebalance};
use crate::kafka_wire::Text;

/// The rebalance in progress, if any.
#[derive(Default)]
pub(crate) struct RebalanceTracker(Option<Box<Rebalance>>);

impl RebalanceTracker {
    pub fn is_running(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the start and the cause of the rebalance in progress.
    pub fn current(&self) -> Option<(Millis, Cause)> {
        self.0.as_ref().map(|rebalance| (rebalance.started_at, rebalance.cause.clone()))
    }

    /// Reports the start of a rebalance, unless one is in progress.
    pub fn start(&mut self, env: &mut Env<'_>, group: &Text, epoch: i32, cause: Cause) {
        if self.0.is_none() {
            env.events.push(GroupEvent::new(group, epoch, GroupEventKind::RebalanceStarted, cause.clone()));
            self.0 = Some(Box::new(Rebalance { started_at: env.now, cause }));
        }
    }

    /// Reports the end of the rebalance if the group has converged, which its `state` shows.
    pub fn end_if_converged(&mut self, env: &mut Env<'_>, group: &Text, epoch: i32, state: &str) {
        let reason = match state {
            "Empty" => Reason::Emptied,
            "Stable" => Reason::Assigned,
            _ => return,
        };
        if let Some(rebalance) = self.0.take() {
            env.events.push(rebalance.complete(group, epoch, env.now, reason));
        }
    }
}

/// Returns Kafka's name for the state of a group whose members have these assignments.
pub(crate) fn assignment_state<'a, T: Ord + 'a>(
    group: GroupEpoch,
    assignment: AssignmentEpoch,
    mut members: impl ExactSizeIterator<Item = &'a CurrentAssignment<T>>,
) -> &'static str {
    if members.len() == 0 {
        "Empty"
    } else if group.epoch > assignment.epoch {
        "Assigning"
    } else if members.all(|current| current.is_reconciled_to(assignment.epoch)) {
        "Stable"
    } else {
        "Reconciling"
    }
}
