//! [`ConsumerGroup`]: how its state comes from the log and goes there.

use super::change::Change;
use super::member::MemberState;
use super::sessions::Sessions;
use super::state::State;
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
    /// Where the group's own settings are.
    pub(super) scope: ConfigScope,
    pub(super) state: State,
    pub(super) sessions: Sessions,
    /// Where the group's last record is.
    pub(super) written_at: Option<Offset>,
    /// Topics may have changed since the group last resolved its subscriptions.
    pub(super) topics_changed: bool,
    /// A member has subscribed to a pattern that has not been matched yet.
    pub(super) has_new_pattern: bool,
    /// When the group last resolved its subscriptions, if it has done so on this node.
    pub(super) topics_seen_at: Option<Millis>,
    /// The last update of the assignment could not be written, at this time.
    pub(super) update_failed: Option<(AppendError, Millis)>,
}

impl ConsumerGroup {
    pub fn new(id: Text) -> Self {
        Self {
            scope: ConfigScope::Group(id.as_str().into()),
            id,
            state: State::default(),
            sessions: Sessions::default(),
            written_at: None,
            topics_changed: false,
            has_new_pattern: false,
            topics_seen_at: None,
            update_failed: None,
        }
    }

    /// Takes in what one of its records says.
    pub fn replay(&mut self, at: Offset, change: Change) {
        self.written_at = Some(at);
        self.state.apply(change);
    }

    /// This node begins to lead the group. Members have a whole session to be heard of.
    pub fn take_over(&mut self, env: &mut Env<'_>) {
        self.state.reindex();
        let mut sessions = Sessions::default();
        for (id, member) in &self.state.members {
            sessions.renew(id, env.now.plus(self.session_ms(env, member)));
            // Which of the records is not known any more.
            if let Some(at) = self.written_at {
                sessions.wrote(id, at);
            }
            if member.current.state == MemberState::UnrevokedPartitions {
                sessions.act_by(id, Some(env.now.plus(member.profile.rebalance_timeout_ms())));
            }
        }
        self.sessions = sessions;
    }

    /// When `tick` has something to do next.
    pub fn next_deadline(&self) -> Option<Millis> {
        self.sessions.next_deadline()
    }

    /// Takes out members that were not heard of, or did not give up partitions in time.
    ///
    /// # Errors
    /// When that could not be written. It is to be called again then.
    pub fn tick(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let expired = self.sessions.expired(env.now);
        if !expired.is_empty() {
            self.remove(env, &expired)?;
        }
        self.sessions.find_earliest();
        Ok(())
    }

    /// Topics were created, deleted or have more partitions now. The next heartbeat looks whether that matters.
    pub fn topics_changed(&mut self) {
        self.topics_changed = true;
    }

    /// Whether the log knows nothing of it: it was made for a request that then failed.
    pub fn is_unused(&self) -> bool {
        self.state == State::default()
    }

    /// Where its last record is in the log.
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

    /// From when on the retention of an offset counts that was committed at some time. Those of an empty group are kept
    /// since it lost its last member: then it was last assigned, to nobody.
    pub fn retained_since(&self, committed: WallMillis) -> WallMillis {
        if self.is_empty() { committed.max(self.state.assignment.at) } else { committed }
    }

    /// What deletes the group, in the order in which Kafka reads it.
    pub fn tombstones(&self) -> Vec<OffsetsRecord> {
        let state = &self.state;
        let of_members = |change: fn(Text) -> Change| state.members.keys().cloned().map(change);
        let changes = of_members(|id| Change::Current(id, None)).chain(of_members(|id| Change::Target(id, None)));
        let changes = changes.chain([Change::Assignment(None)]).chain(of_members(|id| Change::Profile(id, None)));
        let changes = changes.chain(state.patterns.keys().map(|pattern| Change::Pattern(pattern.clone(), None)));
        changes.chain([Change::Group(None)]).map(|change| change.to_record(&self.id)).collect()
    }

    /// Writes changes to the log, and then makes them.
    pub(super) fn write(&mut self, env: &mut Env<'_>, changes: Vec<Change>) -> Result<(), AppendError> {
        if changes.is_empty() {
            return Ok(());
        }
        let records: Vec<OffsetsRecord> = changes.iter().map(|change| change.to_record(&self.id)).collect();
        let offset = records::append(env.log, &records)?;
        self.written_at = Some(offset);
        self.update_failed = None; // the log can be written again
        for change in changes {
            match &change {
                Change::Profile(id, None) => self.sessions.forget(id),
                change => drop(change.member().map(|id| self.sessions.wrote(id, offset))),
            }
            self.state.apply(change);
        }
        Ok(())
    }
}
