//! The [`StreamsGroup`] type: its log records, its timers, its settings, and its checks of offset commits and fetches.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::endpoints::Endpoints;
use super::state::{Change, StreamsState};
use super::status::StreamsStatus;
use super::topology::{Layout, Topology, resolve};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::time::Millis;
use crate::config::{GroupKeyName, key};
use crate::coordinator::AppendError;
use crate::coordinator::group::Env;
use crate::coordinator::group::consumer::default_heartbeat_interval_ms;
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::events::{Cause, GroupEvent, Reason};
use crate::coordinator::group::offsets::{CommitPermission, MEMBER_EPOCH_VERSION, TopicsInUse};
use crate::coordinator::group::reconcile::{MemberSessions, MemberState, RebalanceTracker};
use crate::coordinator::group::records::{self, GroupMetadataKey, OffsetsRecord};
use crate::coordinator::log::write_in_chunks;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::configs::ConfigScope;

/// The default heartbeat interval while source topics are missing. Kafka Streams stops with an error if they are still
/// missing after two intervals, so the usual short interval would leave almost no time to create them.
const MISSING_SOURCES_INTERVAL_MS: u64 = 5_000;

/// A group whose coordinator assigns the tasks of a Kafka Streams application (KIP-1071).
pub(crate) struct StreamsGroup {
    pub(super) id: Text,
    /// The key under which the group's config overrides are stored.
    scope: ConfigScope,
    pub(super) state: StreamsState,
    pub(super) sessions: MemberSessions,
    /// The log offset of the group's latest record.
    pub(super) written_at: Option<Offset>,
    /// Whether the group's first write must delete the record of a classic group.
    replaces_classic: bool,
    /// The latest result of resolving the topology. Only a group with members has one.
    pub(super) layout: Option<Arc<Layout>>,
    /// Whether topics may have changed since `layout` was computed.
    topics_changed: bool,
    /// The time until which a group that was empty waits for more members.
    pub(super) initial_delay_until: Option<Millis>,
    /// The error and time of the last attempt to store a target assignment, if that attempt failed.
    pub(super) target_error: Option<(GroupError, Millis)>,
    pub(super) endpoints: Endpoints,
    pub(super) rebalance: RebalanceTracker,
}

impl StreamsGroup {
    pub fn new(id: Text) -> Self {
        Self {
            scope: ConfigScope::Group(id.as_str().into()),
            state: StreamsState::new(&id),
            id,
            sessions: MemberSessions::default(),
            written_at: None,
            replaces_classic: false,
            layout: None,
            topics_changed: false,
            initial_delay_until: None,
            target_error: None,
            endpoints: Endpoints::default(),
            rebalance: RebalanceTracker::default(),
        }
    }

    /// Creates a group that replaces a stored classic group in the same batch that adds its first member.
    pub fn replacing_classic(id: Text) -> Self {
        Self { replaces_classic: true, ..Self::new(id) }
    }

    /// Applies a change that was read from the log at `offset`.
    pub fn replay(&mut self, offset: Offset, change: Change) {
        self.written_at = Some(offset);
        self.state.apply(change);
    }

    /// Activates the group after this broker becomes its coordinator, and restarts every member's session timer.
    pub fn activate(&mut self, env: &mut Env<'_>) {
        let expires_at = env.now.plus(self.session_timeout_ms(env));
        for (id, member) in &self.state.members {
            let must_revoke = member.current.state == MemberState::UnrevokedPartitions;
            let deadline = must_revoke.then(|| env.now.plus(member.rebalance_timeout_ms()));
            self.sessions.resume(id, expires_at, deadline, self.written_at);
        }
        if self.is_empty() {
            return;
        }
        if let Some(topology) = self.state.topology.clone() {
            self.refresh_layout(env, &topology); // a diagnosis needs it before the first heartbeat
        }
        if self.state_name() != "Stable" {
            self.report_rebalance_start(env, Reason::Resumed.into());
        }
    }

    pub fn next_deadline(&self) -> Option<Millis> {
        self.sessions.next_deadline()
    }

    /// Removes members whose session has expired or that did not revoke their tasks in time.
    ///
    /// # Errors
    /// Fails if the removal cannot be written to the log. The caller must retry later.
    pub fn tick(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let mut expired = Vec::new();
        for id in self.sessions.expired(env.now, &self.id) {
            let session = self.sessions.get(&id);
            let is_silent = session.deadline() == session.expires_at;
            expired.push((id, if is_silent { Reason::SessionTimeout } else { Reason::RevocationTimeout }));
        }
        write_in_chunks(&expired, |part| self.remove_members(env, part, None))?;
        self.sessions.update_earliest();
        Ok(())
    }

    /// Records that topics were created, deleted or expanded. The next heartbeat checks if the group is affected.
    pub fn on_topics_changed(&mut self) {
        self.topics_changed = true;
    }

    pub fn written_at(&self) -> Option<Offset> {
        self.written_at
    }

    pub fn is_empty(&self) -> bool {
        self.state.members.is_empty()
    }

    pub fn size(&self) -> usize {
        self.state.members.len()
    }

    /// Returns the number of entries in the topology, which measures the work of visiting it.
    pub fn topology_entries(&self) -> usize {
        self.state.topology.as_ref().map_or(0, |topology| topology.size.entries())
    }

    #[cfg(test)]
    pub fn state(&self) -> &StreamsState {
        &self.state
    }

    /// Returns when the last member left, or 0 if none has.
    pub fn emptied_at(&self) -> WallMillis {
        self.state.metadata.emptied_at
    }

    /// Returns when the retention period of an offset committed at `committed` starts, as for a consumer group.
    pub fn retention_start(&self, committed: WallMillis) -> WallMillis {
        if self.is_empty() { committed.max(self.emptied_at()) } else { committed }
    }

    /// Returns the topics that the members read, including topics that do not exist.
    pub fn topics_in_use(&self) -> TopicsInUse {
        match &self.state.topology {
            _ if self.is_empty() => TopicsInUse::Only(BTreeSet::new()),
            Some(topology) => TopicsInUse::Only(topology.input_topics().cloned().collect()),
            None => TopicsInUse::All,
        }
    }

    /// Returns every topic of the topology. A topic may be repeated.
    pub fn topics(&self) -> Vec<Text> {
        self.state.topology.iter().flat_map(|topology| topology.topics()).cloned().collect()
    }

    /// Returns the tombstones that delete the group.
    pub fn tombstones(&self) -> Vec<OffsetsRecord> {
        let members = self.state.members.keys().flat_map(Change::member_tombstones);
        let changes = members.chain([Change::Assignment(None), Change::Topology(None), Change::Group(None)]);
        changes.map(|change| change.to_record(&self.id)).collect()
    }

    /// Returns the layout of the group's stored topology, unless its topics or settings may have changed since.
    pub(super) fn current_layout(&self, env: &Env<'_>) -> Option<&Arc<Layout>> {
        let is_reusable = !self.topics_changed && self.state.topology.is_some();
        self.layout.as_ref().filter(|layout| is_reusable && layout.standby_replicas == self.standby_replicas(env))
    }

    /// Returns the layout of `topology`, which is the group's own or is about to be stored as that.
    pub(super) fn refresh_layout(&mut self, env: &Env<'_>, topology: &Topology) -> Arc<Layout> {
        if let Some(layout) = self.current_layout(env) {
            return Arc::clone(layout);
        }
        let layout = Arc::new(resolve(topology, env.image, self.standby_replicas(env)));
        if self.layout.as_ref() != Some(&layout) {
            self.endpoints.invalidate();
        }
        self.layout = Some(Arc::clone(&layout));
        self.topics_changed = false;
        layout
    }

    /// Appends `changes` to the log and then applies them to the in-memory state.
    pub(super) fn write(&mut self, env: &mut Env<'_>, changes: Vec<Change>) -> Result<(), AppendError> {
        if changes.is_empty() {
            return Ok(());
        }
        let mut batch = Vec::new();
        if self.replaces_classic {
            batch.push(OffsetsRecord::GroupMetadata(GroupMetadataKey { group: self.id.clone() }, None));
        }
        batch.extend(changes.iter().map(|change| change.to_record(&self.id)));
        let offset = records::append(env.log, &env.owner, &batch)?;
        self.replaces_classic = false;
        self.written_at = Some(offset);
        for change in changes {
            if self.changes_endpoints(&change) {
                self.endpoints.invalidate();
            }
            match &change {
                Change::Member(id, None) => self.sessions.remove(id),
                Change::Member(id, _) | Change::Target(id, _) | Change::Current(id, _) => {
                    self.sessions.record_write(id, offset);
                }
                Change::Group(_) | Change::Topology(_) | Change::Assignment(_) => {}
            }
            self.state.apply(change);
        }
        Ok(())
    }

    fn changes_endpoints(&self, change: &Change) -> bool {
        match change {
            Change::Member(..) => true,
            Change::Current(id, Some(current)) => self.state.members.get(id).is_some_and(|member| {
                member.info.user_endpoint.is_some() && member.current.assigned != current.assigned
            }),
            _ => false,
        }
    }

    /// Removes `members` in one batch, which releases their tasks immediately. `shutdown_by` is the one of them that
    /// requests a shutdown of the application, if any.
    pub(super) fn remove_members(
        &mut self,
        env: &mut Env<'_>,
        members: &[(Text, Reason)],
        shutdown_by: Option<&Text>,
    ) -> Result<(), AppendError> {
        let cause = |(id, reason): &(Text, Reason)| {
            self.state.members.get(id).map(|member| Cause::new(*reason, member.label(id), None))
        };
        let causes: Vec<Cause> = members.iter().filter_map(cause).collect();

        let mut metadata = self.state.metadata.clone();
        metadata.group.epoch = metadata.group.next();
        if causes.len() == self.size() {
            metadata.emptied_at = env.wall;
            metadata.shutdown_by = None;
        } else if metadata.shutdown_by.is_none() {
            metadata.shutdown_by = shutdown_by.cloned();
        }
        let mut changes: Vec<Change> = members.iter().flat_map(|(id, _)| Change::member_tombstones(id)).collect();
        changes.push(Change::Group(Some(metadata)));
        env.log.exempt_next_append();
        self.write(env, changes)?;
        if self.is_empty() {
            self.layout = None;
            self.initial_delay_until = None;
            self.target_error = None;
            self.endpoints = Endpoints::default();
        }

        let epoch = self.epoch();
        env.events.extend(causes.iter().map(|cause| GroupEvent::removal(&self.id, epoch, cause.clone())));
        if let Some(first) = causes.into_iter().next() {
            self.report_rebalance_start(env, first);
        }
        self.report_rebalance_end(env);
        Ok(())
    }

    pub(super) fn epoch(&self) -> i32 {
        self.state.metadata.group.epoch
    }

    pub(super) fn session_timeout_ms(&self, env: &Env<'_>) -> u64 {
        self.config(env, key!("streams.session.timeout.ms")).unwrap_or(env.settings.streams.session_timeout_ms)
    }

    pub(super) fn heartbeat_interval_ms(&self, env: &Env<'_>, layout: &Layout) -> u64 {
        let configured = self.config(env, key!("streams.heartbeat.interval.ms"));
        let configured = configured.or(env.settings.streams.heartbeat_interval_ms);
        configured.unwrap_or_else(|| match layout.not_ready {
            Some((StreamsStatus::MissingSourceTopics, _)) => {
                MISSING_SOURCES_INTERVAL_MS.min(self.session_timeout_ms(env) / 3)
            }
            _ => default_heartbeat_interval_ms(self.size()),
        })
    }

    pub(super) fn assignment_interval_ms(&self, env: &Env<'_>) -> u64 {
        self.config(env, key!("streams.assignment.interval.ms"))
            .unwrap_or_else(|| env.settings.streams_assignment_interval_ms(env.image))
    }

    pub(super) fn initial_rebalance_delay_ms(&self, env: &Env<'_>) -> u64 {
        let configured = self.config(env, key!("streams.initial.rebalance.delay.ms"));
        configured.unwrap_or(env.settings.streams.initial_rebalance_delay_ms)
    }

    pub(super) fn standby_replicas(&self, env: &Env<'_>) -> usize {
        let configured = self.config(env, key!("streams.num.standby.replicas"));
        configured.map_or(env.settings.streams.standby_replicas, |count| count as usize)
    }

    fn config(&self, env: &Env<'_>, key: GroupKeyName<i64>) -> Option<u64> {
        env.image.configs().value(&self.scope, key.name())?.trim().parse().ok()
    }

    /// Validates the sender of an offset commit. A transactional commit may omit the member id.
    pub fn check_commit(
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
        if !in_transaction && version < MEMBER_EPOCH_VERSION {
            return Err(ErrorCode::UnsupportedVersion);
        }
        if epoch > member.current.epoch {
            return Err(ErrorCode::StaleMemberEpoch);
        }
        Ok(CommitPermission::Tasks { group: &self.state, member, epoch })
    }

    /// Validates the sender of an OffsetFetch request. Admin clients send no member id or epoch.
    pub fn check_fetch(&self, member_id: Option<&Text>, epoch: i32) -> Result<(), ErrorCode> {
        let Some(id) = member_id.filter(|_| epoch >= 0) else { return Ok(()) };
        let member = self.state.members.get(id).ok_or(ErrorCode::UnknownMemberId)?;
        if member.current.epoch == epoch { Ok(()) } else { Err(ErrorCode::StaleMemberEpoch) }
    }
}
