//! Tracks the session and rebalance deadlines of members. Missing a deadline removes the member.
//!
//! This state is kept only in memory, and the members' next heartbeats restore it.

use std::collections::BTreeMap;

use crate::base::ids::Offset;
use crate::base::time::Millis;
use crate::coordinator::group::diagnosis::{AwaitedAction, MemberStatus};
use crate::coordinator::group::events::MemberLabel;
use crate::coordinator::steps::Budget;
use crate::kafka_wire::Text;

/// A member has a record for its metadata, its target and its current assignment. Each repeats the ids of the group and
/// of the member.
pub(crate) const RECORDS_PER_MEMBER: usize = 3;

#[derive(Default)]
pub(crate) struct MemberSessions {
    members: BTreeMap<Text, MemberSession>,
    /// A lower bound on all members' deadlines. Heartbeats extend deadlines without updating this bound.
    earliest: Option<Millis>,
}

/// The in-memory state of a member, which is not stored in the log.
#[derive(Clone, Copy, Default)]
pub(crate) struct MemberSession {
    pub expires_at: Option<Millis>,
    /// The time of the member's last heartbeat or join, or `None` if it has sent none since the group was loaded.
    pub last_heard: Option<Millis>,
    /// The deadline for revoking partitions or, for a classic member, for sending JoinGroup or SyncGroup.
    pub rebalance_deadline: Option<Millis>,
    /// The log offset of the member's latest record.
    written_at: Option<Offset>,
}

impl MemberSessions {
    pub fn next_deadline(&self) -> Option<Millis> {
        self.earliest
    }

    pub fn get(&self, id: &str) -> MemberSession {
        self.members.get(id).copied().unwrap_or_default()
    }

    /// Extends the member's session until `expires_at`, because of a request at `now`.
    pub fn renew(&mut self, id: &Text, now: Millis, expires_at: Millis) {
        self.update(id, |session| (session.last_heard, session.expires_at) = (Some(now), Some(expires_at)));
    }

    /// Starts the session of a member that was loaded from the log. The offset of that member's own latest record is
    /// unknown, so `written_at` is the group's.
    pub fn resume(&mut self, id: &Text, expires_at: Millis, deadline: Option<Millis>, written_at: Option<Offset>) {
        let resumed =
            MemberSession { expires_at: Some(expires_at), last_heard: None, rebalance_deadline: deadline, written_at };
        self.update(id, |session| *session = resumed);
    }

    pub fn set_deadline(&mut self, id: &Text, deadline: Option<Millis>) {
        self.update(id, |session| session.rebalance_deadline = deadline);
    }

    /// Sets the rebalance deadline unless the member already has one.
    pub fn ensure_deadline(&mut self, id: &Text, deadline: Millis) {
        self.update(id, |session| session.rebalance_deadline = session.rebalance_deadline.or(Some(deadline)));
    }

    pub fn record_write(&mut self, id: &Text, offset: Offset) {
        self.members.entry(id.clone()).or_default().written_at = Some(offset);
    }

    pub fn written_at(&self, id: &str) -> Option<Offset> {
        self.members.get(id)?.written_at
    }

    pub fn remove(&mut self, id: &str) {
        self.members.remove(id);
        if self.members.is_empty() {
            self.members = BTreeMap::new(); // an emptied B-tree would keep its first node
        }
    }

    /// Returns the members that have missed a deadline. This does not remove them; use `remove` for that. The members
    /// whose removal from `group` does not fit in one call stay due, so the next call returns them.
    pub fn expired(&self, now: Millis, group: &Text) -> Vec<Text> {
        if self.earliest.is_none_or(|earliest| now < earliest) {
            return Vec::new();
        }
        let missed = self.members.iter().filter(|(_, session)| session.deadline().is_some_and(|it| it <= now));
        let mut budget = Budget::for_request();
        let mut expired = Vec::new();
        for (id, _) in missed {
            if budget.is_spent() {
                break;
            }
            budget.spend(RECORDS_PER_MEMBER, group.as_bytes().len() + id.as_bytes().len());
            expired.push(id.clone());
        }
        expired
    }

    /// Recomputes the earliest deadline of any member. Heartbeats may have made the cached value out of date.
    pub fn update_earliest(&mut self) {
        self.earliest = self.members.values().filter_map(MemberSession::deadline).min();
    }

    fn update(&mut self, id: &Text, update: impl FnOnce(&mut MemberSession)) {
        let session = self.members.entry(id.clone()).or_default();
        update(session);
        self.earliest = self.earliest.into_iter().chain(session.deadline()).min();
    }
}

impl MemberSession {
    pub fn deadline(&self) -> Option<Millis> {
        [self.expires_at, self.rebalance_deadline].into_iter().flatten().min()
    }

    pub fn status(&self, label: MemberLabel, action: Option<AwaitedAction>) -> MemberStatus {
        MemberStatus {
            label,
            action,
            last_heard: self.last_heard,
            session_deadline: self.expires_at,
            action_deadline: self.rebalance_deadline,
        }
    }
}
