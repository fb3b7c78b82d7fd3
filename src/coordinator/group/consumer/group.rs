//! The [`ConsumerGroup`] type: its log records, its settings, and its checks of offset commits and fetches.

use std::sync::Weak;

use super::change::Change;
use super::member::ConsumerMember;
use super::state::GroupState;
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::ledger::LimitExceeded;
use crate::base::time::Millis;
use crate::config::{GroupKeyName, key};
use crate::coordinator::AppendError;
use crate::coordinator::group::events::{Cause, Reason};
use crate::coordinator::group::offsets::{CommitPermission, MEMBER_EPOCH_VERSION};
use crate::coordinator::group::reconcile::{MemberSessions, MemberState, RebalanceTracker};
use crate::coordinator::group::{Env, TopicFilter, records};
use crate::coordinator::totals::Amounts;
use crate::kafka_wire::internal_topics::consumer_offsets::OffsetsRecord;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::acls::Acls;
use crate::metadata::configs::ConfigScope;

/// A group whose coordinator assigns the partitions (KIP-848).
pub struct ConsumerGroup {
    pub(super) id: Text,
    /// The key under which the group's config overrides are stored.
    pub(super) scope: ConfigScope,
    pub(super) state: GroupState,
    pub(super) sessions: MemberSessions,
    /// The log offset of the group's latest record.
    pub(super) written_at: Option<Offset>,
    /// Whether topics may have changed since the group's subscriptions were last matched against the existing topics.
    pub(super) topics_changed: bool,
    /// Whether a member has subscribed to a regex that has not been matched against the existing topics yet.
    pub(super) has_new_pattern: bool,
    /// The permissions with which patterns are matched, and the ACLs that were current when they were set.
    pub(super) topic_filter: Option<(TopicFilter, Weak<Acls>)>,
    /// When this broker last matched the group's subscriptions against the existing topics, if ever.
    pub(super) resolved_at: Option<Millis>,
    /// The error and time of the last attempt to write a new target assignment, if that attempt failed.
    pub(super) update_error: Option<(AppendError, Millis)>,
    /// Why and when a target assignment was refused for lack of memory, unless the group has changed since.
    pub(super) target_rejection: Option<(Box<LimitExceeded>, Millis)>,
    /// Why the last refresh left out topics that match a pattern, if it did.
    pub(super) pattern_rejection: Option<Box<PatternRejection>>,
    pub(super) rebalance: RebalanceTracker,
}

/// Why new topics that match a pattern were left out.
pub(super) enum PatternRejection {
    Memory(LimitExceeded),
    TooManyTopics,
}

impl ConsumerGroup {
    pub fn new(id: Text) -> Self {
        Self {
            scope: ConfigScope::Group(id.as_str().into()),
            id,
            state: GroupState::default(),
            sessions: MemberSessions::default(),
            written_at: None,
            topics_changed: false,
            has_new_pattern: false,
            topic_filter: None,
            resolved_at: None,
            update_error: None,
            target_rejection: None,
            pattern_rejection: None,
            rebalance: RebalanceTracker::default(),
        }
    }

    /// Applies a change that was read from the log at `offset`.
    pub fn replay(&mut self, offset: Offset, change: Change) {
        self.written_at = Some(offset);
        self.state.apply(change);
    }

    /// Activates the group after this broker becomes its coordinator, and restarts every member's session timer.
    pub(crate) fn activate(&mut self, env: &mut Env<'_>) {
        self.state.reindex();
        let mut sessions = MemberSessions::default();
        for (id, member) in &self.state.members {
            let expires_at = env.now.plus(self.session_timeout_ms(env, member));
            let must_revoke = member.current.state == MemberState::UnrevokedPartitions;
            let deadline = must_revoke.then(|| env.now.plus(member.info.rebalance_timeout_ms()));
            sessions.resume(id, expires_at, deadline, self.written_at);
        }
        self.sessions = sessions;
        if !self.has_converged() {
            self.report_rebalance_start(env, Reason::Resumed.into());
        }
    }

    /// Returns the next time at which `tick` has work to do.
    pub fn next_deadline(&self) -> Option<Millis> {
        self.sessions.next_deadline()
    }

    /// Removes members whose session has expired or that did not revoke their partitions in time.
    ///
    /// # Errors
    /// Fails if the removal cannot be written to the log. The caller must retry later.
    pub fn tick(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let expired = self.sessions.expired(env.now, &self.id);
        if !expired.is_empty() {
            self.remove_members(env, &expired, |group, id, member| {
                Cause::new(group.expiry_reason(id, member), member.info.label(id), None)
            })?;
        }
        self.sessions.update_earliest();
        Ok(())
    }

    /// Records that topics were created, deleted or expanded. The next heartbeat checks if the group is affected.
    pub(crate) fn on_topics_changed(&mut self) {
        self.topics_changed = true;
    }

    /// Returns whether the group has no records in the log, for example because the request that created it failed.
    pub(crate) fn is_unused(&self) -> bool {
        self.state == GroupState::default()
    }

    /// Returns the log offset of the group's latest record.
    pub(crate) fn written_at(&self) -> Option<Offset> {
        self.written_at
    }

    pub fn is_empty(&self) -> bool {
        self.state.members.is_empty()
    }

    pub(crate) fn size(&self) -> usize {
        self.state.members.len()
    }

    /// Estimates what the members' records take beyond [`Self::member_bytes`]. This is charged to the larger total for
    /// groups, so that the total for members still fits many members with the same long subscription.
    pub(crate) fn log_excess(&self) -> Amounts {
        self.state.index.log_excess(self.id.as_bytes().len())
    }

    /// Estimates the memory used by the members' metadata.
    pub(crate) fn member_bytes(&self) -> Amounts {
        self.state.index.bytes().clone()
    }

    /// Returns when the retention period of an offset committed at `committed` starts. For an empty group, this is the
    /// later of `committed` and the time when the last member left. Otherwise, it is `committed`.
    pub(crate) fn retention_start(&self, committed: WallMillis) -> WallMillis {
        if self.is_empty() { committed.max(self.state.assignment.timestamp) } else { committed }
    }

    /// Returns the tombstones that delete the group, in the order that Kafka expects.
    pub(crate) fn tombstones(&self) -> Vec<OffsetsRecord> {
        let state = &self.state;
        let per_member = |change: fn(Text) -> Change| state.members.keys().cloned().map(change);
        let changes = per_member(|id| Change::Current(id, None)).chain(per_member(|id| Change::Target(id, None)));
        let changes = changes.chain([Change::Assignment(None)]).chain(per_member(|id| Change::Member(id, None)));
        let changes = changes.chain(state.patterns.keys().map(|pattern| Change::Regex(pattern.clone(), None)));
        changes.chain([Change::Group(None)]).map(|change| change.to_record(&self.id)).collect()
    }

    /// Appends `changes` to the log and then applies them to the in-memory state.
    pub(super) fn write(&mut self, env: &mut Env<'_>, changes: Vec<Change>) -> Result<(), AppendError> {
        if changes.is_empty() {
            return Ok(());
        }
        let records: Vec<OffsetsRecord> = changes.iter().map(|change| change.to_record(&self.id)).collect();
        let offset = records::append(env.log, &env.owner, &records)?;
        self.written_at = Some(offset);
        self.update_error = None; // the log is writable again
        self.target_rejection = None;
        for change in changes {
            match &change {
                Change::Member(id, None) => self.sessions.remove(id),
                change => drop(change.member_id().map(|id| self.sessions.record_write(id, offset))),
            }
            self.state.apply(change);
        }
        Ok(())
    }

    /// Returns a member's session timeout. Classic members specify their own.
    pub(super) fn session_timeout_ms(&self, env: &Env<'_>, member: &ConsumerMember) -> u64 {
        if let Some(classic) = &member.info.classic {
            return classic.session_timeout_ms.max(0) as u64;
        }
        self.config(env, key!("consumer.session.timeout.ms")).unwrap_or(env.settings.consumer.session_timeout_ms)
    }

    pub(super) fn assignment_interval_ms(&self, env: &Env<'_>) -> u64 {
        self.config(env, key!("consumer.assignment.interval.ms"))
            .unwrap_or_else(|| env.settings.consumer_assignment_interval_ms(env.image))
    }

    pub(super) fn heartbeat_interval_ms(&self, env: &Env<'_>) -> u64 {
        let configured =
            self.config(env, key!("consumer.heartbeat.interval.ms")).or(env.settings.consumer.heartbeat_interval_ms);
        configured.unwrap_or_else(|| default_heartbeat_interval_ms(self.state.members.len()))
    }

    fn config(&self, env: &Env<'_>, key: GroupKeyName<i64>) -> Option<u64> {
        env.image.configs().value(&self.scope, key.name())?.trim().parse().ok()
    }

    /// Validates the sender of an offset commit. A transactional commit may omit the member id.
    pub(crate) fn check_commit(
        &self,
        version: i16,
        in_transaction: bool,
        member_id: &Text,
        epoch: i32,
    ) -> Result<CommitPermission<'_>, ErrorCode> {
        if epoch < 0 && (self.is_empty() || in_transaction && member_id.is_empty()) {
            return Ok(CommitPermission::All);
        }
        let member = self.state.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        if !in_transaction && member.info.classic.is_none() && version < MEMBER_EPOCH_VERSION {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let current = &member.current;
        let error = stale_epoch(member);
        match epoch.cmp(&current.epoch) {
            std::cmp::Ordering::Equal => Ok(CommitPermission::All),
            std::cmp::Ordering::Less => Ok(CommitPermission::OwnedSince { current, epoch, error }),
            std::cmp::Ordering::Greater => Err(error),
        }
    }

    /// Validates the sender of an OffsetFetch request. Admin clients send no member id or epoch.
    pub(crate) fn check_fetch(&self, member_id: Option<&Text>, epoch: i32) -> Result<(), ErrorCode> {
        let Some(id) = member_id.filter(|_| epoch >= 0) else { return Ok(()) };
        let member = self.state.members.get(id).ok_or(ErrorCode::UnknownMemberId)?;
        if member.current.epoch == epoch { Ok(()) } else { Err(stale_epoch(member)) }
    }
}

/// The target heartbeat rate of a whole group. Used to derive the heartbeat interval if none is configured.
const HEARTBEATS_PER_SECOND: u64 = 250;
/// The shortest automatic heartbeat interval. Short intervals speed up rebalances, which wait for heartbeats.
const MIN_HEARTBEAT_INTERVAL_MS: u64 = 200;
/// The longest automatic heartbeat interval, equal to Kafka's default.
const MAX_HEARTBEAT_INTERVAL_MS: u64 = 5_000;

/// Returns the error code for a wrong member epoch. A classic member gets `ILLEGAL_GENERATION`.
fn stale_epoch(member: &ConsumerMember) -> ErrorCode {
    if member.info.classic.is_some() { ErrorCode::IllegalGeneration } else { ErrorCode::StaleMemberEpoch }
}

/// Returns the heartbeat interval of a group with `members` members, if none is configured.
pub(crate) fn default_heartbeat_interval_ms(members: usize) -> u64 {
    (members as u64 * 1_000 / HEARTBEATS_PER_SECOND).clamp(MIN_HEARTBEAT_INTERVAL_MS, MAX_HEARTBEAT_INTERVAL_MS)
}
