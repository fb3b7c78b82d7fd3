//! The [`ConsumerGroup`] type, which replays its state from the log and writes its changes to the log.

use super::change::Change;
use super::member::MemberState;
use super::sessions::MemberSessions;
use super::state::GroupState;
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::coordinator::group::{Env, records};
use crate::metadata::configs::ConfigScope;
use crate::wire::Text;
use crate::wire::internal_topics::consumer_offsets::OffsetsRecord;

/// A group whose coordinator assigns the partitions (KIP-848).
pub struct ConsumerGroup {
    pub(super) id: Text,
    /// The key under which the group's config overrides are stored.
    pub(super) scope: ConfigScope,
    pub(super) state: GroupState,
    pub(super) sessions: MemberSessions,
    /// The log offset of the group's latest record.
    pub(super) written_at: Option<Offset>,
    /// Whether topics may have changed since the group last resolved its subscriptions.
    pub(super) topics_changed: bool,
    /// Whether a member has subscribed to a pattern that has not been resolved yet.
    pub(super) has_new_pattern: bool,
    /// The time at which this broker last resolved the group's subscriptions, if ever.
    pub(super) resolved_at: Option<Millis>,
    /// The error and time of the last assignment update, if it could not be written.
    pub(super) update_error: Option<(AppendError, Millis)>,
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
            resolved_at: None,
            update_error: None,
        }
    }

    /// Applies a change that was read from the log at `offset`.
    pub fn replay(&mut self, offset: Offset, change: Change) {
        self.written_at = Some(offset);
        self.state.apply(change);
    }

    /// Activates the group after this broker becomes its coordinator. Every member starts a full session.
    pub fn activate(&mut self, env: &mut Env<'_>) {
        self.state.reindex();
        let mut sessions = MemberSessions::default();
        for (id, member) in &self.state.members {
            sessions.renew(id, env.now.plus(self.session_timeout_ms(env, member)));
            // The offset of the member's own latest record is unknown, so use the group's.
            if let Some(offset) = self.written_at {
                sessions.record_write(id, offset);
            }
            if member.current.state == MemberState::UnrevokedPartitions {
                sessions.set_deadline(id, Some(env.now.plus(member.info.rebalance_timeout_ms())));
            }
        }
        self.sessions = sessions;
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
        let expired = self.sessions.expired(env.now);
        if !expired.is_empty() {
            self.remove_members(env, &expired)?;
        }
        self.sessions.update_earliest();
        Ok(())
    }

    /// Records that topics were created, deleted or expanded. The next heartbeat checks if the group is affected.
    pub fn on_topics_changed(&mut self) {
        self.topics_changed = true;
    }

    /// Returns whether the group has no state in the log, as when it was created for a request that then failed.
    pub fn is_unused(&self) -> bool {
        self.state == GroupState::default()
    }

    /// Returns the log offset of the group's latest record.
    pub fn written_at(&self) -> Option<Offset> {
        self.written_at
    }

    pub fn is_empty(&self) -> bool {
        self.state.members.is_empty()
    }

    /// Estimates the memory of the data that the members have supplied.
    pub fn member_bytes(&self) -> usize {
        self.state.index.bytes()
    }

    /// Returns when the retention period starts for an offset committed at `committed`. In an empty group it starts no
    /// earlier than the last target assignment, which was written when the last member left.
    pub fn retention_start(&self, committed: WallMillis) -> WallMillis {
        if self.is_empty() { committed.max(self.state.assignment.timestamp) } else { committed }
    }

    /// Returns the tombstones that delete the group, in the order that Kafka expects.
    pub fn tombstones(&self) -> Vec<OffsetsRecord> {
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
        let offset = records::append(env.log, &records)?;
        self.written_at = Some(offset);
        self.update_error = None; // the log is writable again
        for change in changes {
            match &change {
                Change::Member(id, None) => self.sessions.remove(id),
                change => drop(change.member_id().map(|id| self.sessions.record_write(id, offset))),
            }
            self.state.apply(change);
        }
        Ok(())
    }
}
