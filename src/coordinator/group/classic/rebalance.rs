//! Rebalances: from the moment somebody comes or goes to the next generation.

use std::collections::BTreeSet;

use super::member::{Member, Parked};
use super::{ClassicGroup, InitialDelay, State, choose_protocol};
use crate::coordinator::AppendError;
use crate::coordinator::group::env::{Answer, Env, Response};
use crate::wire::{ErrorCode, Text};

impl ClassicGroup {
    /// Somebody has come, gone or changed: all members have to join again. Those who have done so already are answered
    /// when the last one has, or when `tick` finds that time is over.
    pub(super) fn rebalance(&mut self, env: &mut Env<'_>) {
        if !matches!(self.state, State::PreparingRebalance { .. }) {
            self.prepare_rebalance(env);
        }
        let is_initial = matches!(self.state, State::PreparingRebalance { initial: Some(_), .. });
        let have_all_joined = self.pending.is_empty() && self.members.values().all(|member| member.is_joining());
        if !is_initial && have_all_joined {
            self.begin_generation(env);
        }
    }

    fn prepare_rebalance(&mut self, env: &mut Env<'_>) {
        for member in self.members.values_mut().filter(|member| matches!(member.parked, Some(Parked::Sync(_)))) {
            member.refuse(ErrorCode::RebalanceInProgress, env.answers);
            member.restart_session(env.now);
        }
        let is_first = matches!(self.state, State::Empty { .. });
        let initial = is_first.then(|| self.initial_delay(env)).flatten();
        let timeout_ms = initial.map_or_else(|| self.rebalance_timeout_ms(), |delay| delay.pause_ms);
        self.state = State::PreparingRebalance { ends: env.now.plus(timeout_ms), initial };
        self.sync_ends = None;
    }

    fn initial_delay(&self, env: &Env<'_>) -> Option<InitialDelay> {
        let pause_ms = env.settings.initial_rebalance_delay_ms;
        let latest = env.now.plus(self.rebalance_timeout_ms().max(pause_ms));
        (pause_ms > 0).then_some(InitialDelay { pause_ms, latest, has_grown: false })
    }

    /// Somebody new has joined, which may delay the first rebalance.
    pub(super) fn note_growth(&mut self) {
        if let State::PreparingRebalance { initial: Some(delay), .. } = &mut self.state {
            delay.has_grown = true;
        }
    }

    /// The time to join is over. Members that have not done so are taken out; static ones stay as long as their session
    /// lasts, since they may be restarting.
    pub(super) fn end_join_phase(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let State::PreparingRebalance { initial, .. } = self.state else { return Ok(()) };
        if let Some(delay) = initial.filter(|delay| delay.has_grown && env.now < delay.latest) {
            let ends = env.now.plus(delay.pause_ms).min(delay.latest);
            let initial = Some(InitialDelay { has_grown: false, ..delay });
            self.state = State::PreparingRebalance { ends, initial };
            return Ok(());
        }
        let is_late = |member: &Member| !member.is_joining() && member.instance_id.is_none();
        self.take_out(env, &self.ids_of(is_late))?;
        if self.members.values().any(|member| member.is_joining()) {
            self.begin_generation(env);
        } else if !self.members.is_empty() {
            let ends = env.now.plus(self.rebalance_timeout_ms());
            self.state = State::PreparingRebalance { ends, initial: None };
        }
        Ok(())
    }

    /// Everybody who has joined is told of the next generation, and its leader of all members.
    fn begin_generation(&mut self, env: &mut Env<'_>) {
        self.elect_leader();
        self.generation = self.next_generation();
        self.protocol = choose_protocol(&self.members.values().map(AsRef::as_ref).collect::<Vec<_>>());
        self.state = State::CompletingRebalance;
        self.sync_ends = Some(env.now.plus(self.rebalance_timeout_ms()));
        let joining = self.ids_of(Member::is_joining);
        for id in &joining {
            let response = Response::JoinGroup(self.generation_of(id));
            if let Some(Parked::Join(to)) = self.members.get_mut(id).and_then(|member| member.parked.take()) {
                env.answers.push(Answer { to, response, after: None });
            }
        }
        for member in self.members.values_mut() {
            member.is_new = false;
            member.has_synced = false;
            member.restart_session(env.now);
        }
    }

    /// The leader stays, unless it has not joined.
    fn elect_leader(&mut self) {
        let stays = self.leader.as_ref().and_then(|id| self.members.get(id)).is_some_and(|leader| leader.is_joining());
        if !stays {
            self.leader = self.members.iter().find(|(_, member)| member.is_joining()).map(|(id, _)| id.clone());
        }
    }

    pub(super) fn next_generation(&self) -> i32 {
        self.generation.checked_add(1).unwrap_or(1)
    }

    pub(super) fn ids_of(&self, is_meant: impl Fn(&Member) -> bool) -> BTreeSet<Text> {
        self.members.iter().filter(|(_, member)| is_meant(member)).map(|(id, _)| id.clone()).collect()
    }

    /// Removes members and given-out ids, after which the others have to join again.
    pub(super) fn remove(&mut self, env: &mut Env<'_>, ids: &BTreeSet<Text>) -> Result<(), AppendError> {
        let members_before = self.members.len();
        self.take_out(env, ids)?;
        let is_preparing = matches!(self.state, State::PreparingRebalance { .. });
        if !self.members.is_empty() && (is_preparing || self.members.len() < members_before) {
            self.rebalance(env);
        }
        Ok(())
    }

    /// Removes members and given-out ids. The last member takes the generation with it, which the log has to know; if
    /// it cannot be written, nobody goes.
    pub(super) fn take_out(&mut self, env: &mut Env<'_>, ids: &BTreeSet<Text>) -> Result<(), AppendError> {
        let is_last = !self.members.is_empty() && self.members.keys().all(|id| ids.contains(id));
        if is_last {
            self.write_empty(env)?;
        }
        for id in ids {
            self.pending.remove(id);
            if let Some(mut member) = self.members.remove(id) {
                member.refuse(ErrorCode::UnknownMemberId, env.answers);
            }
        }
        if self.leader.as_ref().is_some_and(|leader| ids.contains(leader)) {
            self.leader = self.members.keys().next().cloned();
        }
        if is_last {
            self.generation = self.next_generation();
            self.protocol = None;
            self.state = State::Empty { since: Some(env.wall) };
            self.sync_ends = None;
        }
        Ok(())
    }
}
