//! Session and rebalance timeouts of a classic group.

use super::{ClassicGroup, ClassicState};
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::coordinator::group::env::Env;

impl ClassicGroup {
    /// Returns the next time at which `tick` has work to do. Heartbeats can only postpone it.
    pub fn next_deadline(&self) -> Option<Millis> {
        let phase = match self.state {
            ClassicState::PreparingRebalance { deadline: ends, .. } => Some(ends),
            _ => self.sync_deadline,
        };
        let members = self.members.values().filter_map(|member| member.expires_at());
        members.chain(self.pending.values().copied()).chain(phase).min()
    }

    /// Ends a rebalance phase that has timed out, and removes members whose sessions have expired.
    pub fn tick(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let now = env.now;
        if matches!(self.state, ClassicState::PreparingRebalance { deadline: ends, .. } if ends <= now) {
            self.end_join_phase(env)?; // Do this first, because a parked member may be at its own deadline.
        }
        let unused = self.pending.iter().filter(|(_, deadline)| **deadline <= now).map(|(id, _)| id.clone());
        let mut expired = self.ids_where(|member| member.expires_at().is_some_and(|expires| expires <= now));
        expired.extend(unused);
        self.remove_members(env, &expired)?;

        if self.sync_deadline.is_some_and(|ends| ends <= now) {
            self.remove_members(env, &self.ids_where(|member| !member.has_synced))?;
            self.sync_deadline = None;
        }
        Ok(())
    }

    /// Activates the group after this broker becomes its coordinator. Sessions restart, so that no member expires
    /// because of the failover. A group above the size limit rebalances, which rejects the last members to rejoin.
    pub fn activate(&mut self, env: &mut Env<'_>) {
        for member in self.members.values_mut() {
            member.restart_session(env.now);
        }
        let has_no_leader = self.leader.is_none() && !self.members.is_empty(); // just downgraded from a consumer group
        if has_no_leader || self.members.len() > env.settings.max_size {
            self.rebalance(env);
        }
    }
}
