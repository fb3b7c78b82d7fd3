//! Rebalances a classic group: runs the join phase, starts the next generation, and removes members that leave
//! (LeaveGroup) or time out.

use std::collections::{BTreeMap, BTreeSet};

use super::member::{ClassicMember, ParkedRequest};
use super::{ClassicGroup, ClassicState, InitialDelay, select_protocol};
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::coordinator::group::env::{DelayedGroupReply, Env, GroupResponse};
use crate::coordinator::group::events::{Cause, GroupEvent, GroupEventKind, Reason, Rebalance};
use crate::kafka_wire::messages::leave_group::{MemberIdentity, MemberResponse};
use crate::kafka_wire::{ErrorCode, Text};

impl ClassicGroup {
    /// Starts or continues a rebalance after a membership change. Waiting JoinGroup requests get their responses once
    /// every member has rejoined, or when `tick` ends the join phase.
    pub(super) fn rebalance(&mut self, env: &mut Env<'_>, cause: Cause) {
        if !matches!(self.state, ClassicState::PreparingRebalance { .. }) {
            self.report_rebalance_start(env, cause);
            self.prepare_rebalance(env);
        }
        self.start_generation_if_joined(env);
    }

    /// Ends the join phase early if every member has rejoined, unless the group is in its initial delay.
    fn start_generation_if_joined(&mut self, env: &mut Env<'_>) {
        let can_end = matches!(self.state, ClassicState::PreparingRebalance { initial: None, .. });
        if can_end && self.pending.is_empty() && self.members.values().all(|member| member.is_joining()) {
            self.start_generation(env);
        }
    }

    pub(super) fn emit(&self, env: &mut Env<'_>, kind: GroupEventKind, cause: Cause) {
        env.events.push(GroupEvent::new(&self.id, self.generation, kind, cause));
    }

    /// Reports the start of a rebalance. If the group returns to the join phase before it has become stable, that
    /// counts as the same rebalance, because its members still have no assignment.
    fn report_rebalance_start(&mut self, env: &mut Env<'_>, cause: Cause) {
        if self.current_rebalance.is_none() {
            self.emit(env, GroupEventKind::RebalanceStarted, cause.clone());
            self.current_rebalance = Some(Box::new(Rebalance { started_at: env.now, cause }));
        }
    }

    pub(super) fn report_rebalance_end(&mut self, env: &mut Env<'_>, reason: Reason) {
        if let Some(rebalance) = self.current_rebalance.take() {
            env.events.push(rebalance.complete(&self.id, self.generation, env.now, reason));
        }
    }

    fn prepare_rebalance(&mut self, env: &mut Env<'_>) {
        for member in self.members.values_mut().filter(|member| matches!(member.parked, Some(ParkedRequest::Sync(_)))) {
            member.reject_parked(ErrorCode::RebalanceInProgress, env.replies);
            member.restart_session(env.now);
        }
        let is_first = matches!(self.state, ClassicState::Empty { .. });
        let initial = is_first.then(|| self.initial_delay(env)).flatten();
        let timeout_ms = initial.map_or_else(|| self.rebalance_timeout_ms(), |delay| delay.interval_ms);
        self.state = ClassicState::PreparingRebalance { deadline: env.now.plus(timeout_ms), initial };
        self.sync_deadline = None;
    }

    fn initial_delay(&self, env: &Env<'_>) -> Option<InitialDelay> {
        let interval_ms = env.settings.initial_rebalance_delay_ms;
        let max_deadline = env.now.plus(self.rebalance_timeout_ms().max(interval_ms));
        (interval_ms > 0).then_some(InitialDelay { interval_ms, max_deadline, member_added: false })
    }

    /// Records that a new member has joined, which may extend the initial rebalance delay.
    pub(super) fn on_member_added(&mut self) {
        if let ClassicState::PreparingRebalance { initial: Some(delay), .. } = &mut self.state {
            delay.member_added = true;
        }
    }

    /// Ends the join phase at its deadline and removes dynamic members that have not rejoined. Static members stay
    /// until their sessions expire, because they may be restarting.
    pub(super) fn end_join_phase(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let ClassicState::PreparingRebalance { initial, .. } = self.state else { return Ok(()) };
        if let Some(delay) = initial.filter(|delay| delay.member_added && env.now < delay.max_deadline) {
            let deadline = env.now.plus(delay.interval_ms).min(delay.max_deadline);
            let initial = Some(InitialDelay { member_added: false, ..delay });
            self.state = ClassicState::PreparingRebalance { deadline, initial };
            return Ok(());
        }
        let is_late = |member: &ClassicMember| !member.is_joining() && member.instance_id.is_none();
        self.evict(env, &self.ids_where(is_late), because(Reason::JoinTimeout))?;
        if self.members.values().any(|member| member.is_joining()) {
            self.start_generation(env);
        } else if !self.members.is_empty() {
            let deadline = env.now.plus(self.rebalance_timeout_ms());
            self.state = ClassicState::PreparingRebalance { deadline, initial: None };
        }
        Ok(())
    }

    /// Starts the next generation and responds to all waiting JoinGroup requests. The leader also gets the member list.
    fn start_generation(&mut self, env: &mut Env<'_>) {
        self.elect_leader();
        self.generation = self.next_generation();
        self.protocol = select_protocol(&self.members.values().map(AsRef::as_ref).collect::<Vec<_>>());
        self.state = ClassicState::CompletingRebalance;
        self.sync_deadline = Some(env.now.plus(self.rebalance_timeout_ms()));
        let joining = self.ids_where(ClassicMember::is_joining);
        for id in &joining {
            let response = GroupResponse::JoinGroup(self.join_response(id));
            if let Some(ParkedRequest::Join(to)) = self.members.get_mut(id).and_then(|member| member.parked.take()) {
                env.replies.push(DelayedGroupReply { request_id: to, response, after: None });
            }
        }
        for member in self.members.values_mut() {
            member.is_new = false;
            member.has_synced = false;
            member.restart_session(env.now);
        }
    }

    /// Keeps the current leader if it has rejoined. Otherwise, elects the first rejoined member.
    fn elect_leader(&mut self) {
        let has_rejoined =
            self.leader.as_ref().and_then(|id| self.members.get(id)).is_some_and(|leader| leader.is_joining());
        if !has_rejoined {
            self.leader = self.members.iter().find(|(_, member)| member.is_joining()).map(|(id, _)| id.clone());
        }
    }

    pub(super) fn next_generation(&self) -> i32 {
        self.generation.checked_add(1).unwrap_or(1)
    }

    pub(super) fn ids_where(&self, predicate: impl Fn(&ClassicMember) -> bool) -> BTreeSet<Text> {
        self.members.iter().filter(|(_, member)| predicate(member)).map(|(id, _)| id.clone()).collect()
    }

    /// Removes members and pending member ids, then rebalances the remaining members if needed.
    pub(super) fn remove_members(
        &mut self,
        env: &mut Env<'_>,
        ids: &BTreeSet<Text>,
        cause_for: impl Fn(&Text, &ClassicMember) -> Cause,
    ) -> Result<(), AppendError> {
        match self.evict(env, ids, cause_for)? {
            _ if self.members.is_empty() => {}
            Some(cause) => self.rebalance(env, cause),
            None => self.start_generation_if_joined(env),
        }
        Ok(())
    }

    /// Removes members and pending member ids without rebalancing. If the group would become empty, its empty state is
    /// written to the log first, and nothing is removed if that write fails. Returns the cause of the first removal of
    /// a member, if there was one.
    fn evict(
        &mut self,
        env: &mut Env<'_>,
        ids: &BTreeSet<Text>,
        cause_for: impl Fn(&Text, &ClassicMember) -> Cause,
    ) -> Result<Option<Cause>, AppendError> {
        let is_last = !self.members.is_empty() && self.members.keys().all(|id| ids.contains(id));
        if is_last {
            self.write_empty(env)?;
        }
        let mut first_cause = None;
        for id in ids {
            self.pending.remove(id);
            if let Some(mut member) = self.members.remove(id) {
                member.reject_parked(ErrorCode::UnknownMemberId, env.replies);
                let cause = cause_for(id, &member);
                first_cause.get_or_insert_with(|| cause.clone());
                env.events.push(GroupEvent::removal(&self.id, self.generation, cause));
            }
        }
        if self.leader.as_ref().is_some_and(|leader| ids.contains(leader)) {
            self.leader = self.members.keys().next().cloned();
        }
        if is_last {
            self.generation = self.next_generation();
            self.protocol = None;
            self.state = ClassicState::Empty { since: Some(env.wall) };
            self.sync_deadline = None;
            self.report_rebalance_end(env, Reason::Emptied);
        }
        Ok(first_cause)
    }

    /// Returns the earliest rebalance or session deadline, when `tick` must next run. Heartbeats can only postpone it.
    pub fn next_deadline(&self) -> Option<Millis> {
        let phase = match self.state {
            ClassicState::PreparingRebalance { deadline: ends, .. } => Some(ends),
            _ => self.sync_deadline,
        };
        let members = self.members.values().filter_map(|member| member.expires_at());
        members.chain(self.pending.values().map(|pending| pending.expires_at)).chain(phase).min()
    }

    /// Ends a rebalance phase that has timed out, and removes members whose sessions have expired.
    pub fn tick(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let now = env.now;
        if matches!(self.state, ClassicState::PreparingRebalance { deadline: ends, .. } if ends <= now) {
            self.end_join_phase(env)?; // before sessions expire: a parked member may be due now too
        }
        let unused = self.pending.iter().filter(|(_, pending)| pending.expires_at <= now).map(|(id, _)| id.clone());
        let mut expired = self.ids_where(|member| member.expires_at().is_some_and(|expires| expires <= now));
        expired.extend(unused);
        self.remove_members(env, &expired, |id, member| {
            let reason = if member.is_new { Reason::FirstJoinTimeout } else { Reason::SessionTimeout };
            Cause::new(reason, member.label(id), None)
        })?;

        if self.sync_deadline.is_some_and(|ends| ends <= now) {
            self.remove_members(env, &self.ids_where(|member| !member.has_synced), because(Reason::SyncTimeout))?;
            self.sync_deadline = None;
        }
        Ok(())
    }

    /// Activates the group after this broker becomes its coordinator. Session timers restart, so the failover expires
    /// no member. If the group exceeds its size limit, it rebalances and rejects the members that rejoin last.
    pub fn activate(&mut self, env: &mut Env<'_>) {
        for member in self.members.values_mut() {
            member.restart_session(env.now);
        }
        let has_no_leader = self.leader.is_none() && !self.members.is_empty(); // true after a protocol downgrade
        if has_no_leader {
            self.rebalance(env, Reason::ProtocolChanged.into());
        } else if self.members.len() > env.settings.max_size {
            self.rebalance(env, Reason::GroupTooLarge.into());
        }
    }

    /// Removes the given members and returns a result for each of them.
    pub fn leave(
        &mut self,
        env: &mut Env<'_>,
        identities: &[MemberIdentity],
    ) -> Result<Vec<MemberResponse>, AppendError> {
        let static_members = self.members.iter().filter_map(|(id, member)| Some((member.instance_id.as_ref()?, id)));
        let static_members: BTreeMap<&Text, &Text> = static_members.collect();
        let mut leaving = BTreeMap::new(); // the reason that the client gave for each member
        let mut results = Vec::with_capacity(identities.len());
        let mut seen = BTreeSet::new();
        for identity in identities {
            // A repeated entry is recognized by its own strings, because the member's id can be far longer.
            let mut is_repeated = || !seen.insert((&identity.member_id, &identity.group_instance_id));
            let mark_leaving = |id: Text| {
                let has_left = is_repeated() || leaving.insert(id, identity.reason.as_ref()).is_some();
                if has_left { Err(ErrorCode::UnknownMemberId) } else { Ok(()) }
            };
            results.push(leave_result(identity, self.find_leaving(identity, &static_members).and_then(mark_leaving)));
        }
        let cause_for = |id: &Text, member: &ClassicMember| Cause::new(Reason::Left, member.label(id), leaving[id]);
        self.remove_members(env, &leaving.keys().cloned().collect(), cause_for)?;
        Ok(results)
    }

    /// Returns the member id of a leaving member. Admin clients identify static members only by instance id, which
    /// `static_members` maps to the member id.
    fn find_leaving(
        &self,
        identity: &MemberIdentity,
        static_members: &BTreeMap<&Text, &Text>,
    ) -> Result<Text, ErrorCode> {
        let id = &identity.member_id;
        match identity.group_instance_id.as_ref().map(|instance| static_members.get(instance).copied()) {
            _ if self.pending.contains_key(id) => Ok(id.clone()),
            None if self.members.contains_key(id) => Ok(id.clone()),
            Some(Some(owner)) if id.is_empty() || owner == id => Ok(owner.clone()),
            Some(Some(_)) => Err(ErrorCode::FencedInstanceId),
            _ => Err(ErrorCode::UnknownMemberId),
        }
    }
}

/// Returns a function that attributes the removal of any member to `reason`.
pub(super) fn because(reason: Reason) -> impl Fn(&Text, &ClassicMember) -> Cause {
    move |id, member| Cause::new(reason, member.label(id), None)
}

/// Builds one member's entry in a LeaveGroup response.
pub(crate) fn leave_result(identity: &MemberIdentity, result: Result<(), ErrorCode>) -> MemberResponse {
    MemberResponse {
        member_id: identity.member_id.clone(),
        group_instance_id: identity.group_instance_id.clone(),
        error_code: result.err().unwrap_or(ErrorCode::None),
        ..Default::default()
    }
}
