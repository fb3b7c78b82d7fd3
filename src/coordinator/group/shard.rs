//! Holds the groups of one `__consumer_offsets` partition. Replays their records, runs their timers and lists them.

use std::collections::{BTreeMap, BTreeSet};

use super::classic::ClassicGroup;
use super::consumer::{Change, ConsumerGroup};
use super::diagnosis::Diagnosis;
use super::env::Env;
use super::kind::{Group, GroupKind};
use super::offsets::{CompleteReadings, DeletedTopics, GroupFilters, PendingTransaction, TopicPartition, is_qualified};
use super::records::{self, OffsetCommitKey, OffsetsRecord, RETRY_BACKOFF_MS};
use super::streams;
use crate::base::ids::{MirrorId, Offset, ProducerId, Uuid};
use crate::base::quote::excerpt;
use crate::base::time::Millis;
use crate::coordinator::steps::{Budget, Page, Sweep, entries_from, read_page};
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::budget::{ResponseBudget, ResponseTooLarge};
use crate::kafka_wire::consumer_protocol::PROTOCOL_TYPE;
use crate::kafka_wire::messages::describe_groups::DescribedGroup;
use crate::kafka_wire::messages::list_groups::{ListGroupsRequest, ListedGroup};
use crate::kafka_wire::{DecodeError, ErrorCode, Text};

/// A group's id, and a partition of that group unless the position is at its start.
pub type OffsetPosition = (Text, Option<TopicPartition>);

/// The groups of one `__consumer_offsets` partition, with their members and offsets.
///
/// Delayed responses are delivered through `Env::replies`. When the broker loses leadership of the partition, the
/// caller fails the remaining requests with NOT_COORDINATOR. It then drops the shard or replays the log into a new one.
#[derive(Default)]
pub struct GroupCoordinatorShard {
    /// The groups by ID. They are boxed to keep unused B-tree slots small.
    pub(super) by_id: BTreeMap<Text, Box<Group>>,
    /// The next deadline of each group, earliest first.
    timers: BTreeSet<(Millis, Text)>,
    /// The time of the next check for expired offsets, or `None` if this broker does not lead the partition.
    next_cleanup: Option<Millis>,
    /// For each producer with an open transaction, the groups in which it has pending offsets.
    pub(super) open_transactions: BTreeMap<ProducerId, PendingTransaction>,
    /// The log offset of the latest group deletion. A "group not found" response waits until this offset is committed.
    pub(super) deleted_at: Option<Offset>,
    /// The log offset of the latest record that has committed or deleted an offset of any group.
    pub(super) last_offset_record: Option<Offset>,
    /// The time and the log offset of the latest record that serves as a proof of leadership (`offsets/fetch.rs`).
    pub(super) last_proof: Option<(Millis, Offset)>,
    pub(super) deleted_topics: DeletedTopics,
    /// For each mirror, the id that its next request must have (`offsets/copy.rs`).
    pub(super) mirror_tickets: BTreeMap<MirrorId, Uuid>,
    pub(super) group_filters: GroupFilters,
    pub(super) complete_readings: CompleteReadings,
    /// The running check for expired offsets.
    pub(super) expiry: Sweep<Text, TopicPartition>,
    /// The pass that notifies each group that the topics have changed.
    notification: Sweep<Text>,
    activation: Sweep<Text>,
}

impl GroupCoordinatorShard {
    /// Applies a log record. Records must be replayed in order. Unknown record types are skipped.
    pub fn replay(&mut self, offset: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        let record = records::decode(key, value)?;
        if let Some(record) = record {
            self.apply(offset, record);
        }
        Ok(())
    }

    /// Starts coordinating, once this broker leads the partition and has replayed its whole log. The caller must repeat
    /// the call while [`Self::is_activating`] holds, before any other.
    pub fn activate(&mut self, env: &mut Env<'_>) {
        if !self.is_activating() {
            self.next_cleanup = Some(env.now.plus(env.settings.offsets_retention_check_ms));
            self.activation.start(env.now);
        }
        let mut budget = Budget::for_step();
        while let Some((id, _)) = self.activation.next_entry(&self.by_id, env.now, &budget) {
            if let Some(group) = self.by_id.get_mut(&id) {
                budget.spend(1 + group.size(), id.as_bytes().len());
                if let GroupKind::Streams(streams) = &group.kind {
                    budget.spend(streams.topology_entries(), 0);
                }
                group.activate(env);
            }
            self.reschedule(env, &id, env.now);
        }
    }

    pub fn is_activating(&self) -> bool {
        self.activation.is_running()
    }

    /// Returns the time at which `tick` must next be called. It has passed if the last call left work to do.
    pub fn next_deadline(&self) -> Option<Millis> {
        let group = self.timers.first().map(|(at, _)| *at);
        let sweeps = [self.notification.deadline(), self.deleted_topics.sweep.deadline(), self.expiry.deadline()];
        [group, self.next_cleanup].into_iter().chain(sweeps).flatten().min()
    }

    /// Takes one step of each kind of background work. Each kind has its own budget, so that none starves another.
    pub fn tick(&mut self, env: &mut Env<'_>) {
        self.run_timers(env);
        self.notify_groups(env.now);

        let is_cleanup_due = self.next_cleanup.is_some_and(|at| at <= env.now);
        if is_cleanup_due {
            self.next_cleanup = Some(env.now.plus(env.settings.offsets_retention_check_ms));
            self.expiry.start(env.now);
            self.deleted_topics.request_pass(env.now); // an earlier coordinator may have missed a purge
        }
        self.sweep_deleted_topics(env);
        self.sweep_expired_offsets(env);
        debug_assert!(
            !is_cleanup_due || self.by_id.iter().all(|(id, group)| group.is_charged(id)),
            "wrong charge for a group"
        );
    }

    /// Handles due session and rebalance timeouts, visiting each group at most once.
    fn run_timers(&mut self, env: &mut Env<'_>) {
        let mut budget = Budget::for_step();
        while !budget.is_spent() {
            let Some((_, id)) = self.timers.first().filter(|(at, _)| *at <= env.now).cloned() else { return };
            debug_assert!(self.by_id.get(&id).is_none_or(|group| group.is_charged(&id)), "wrong charge for {id}");
            budget.spend(1 + self.by_id.get(&id).map_or(0, |group| group.size()), id.as_bytes().len());
            budget.spend_on_append();

            let result = self.by_id.get_mut(&id).map_or(Ok(()), |group| group.tick(env));
            let delay_ms = if result.is_ok() { 1 } else { RETRY_BACKOFF_MS };
            self.maybe_downgrade(env, &id);
            self.reschedule(env, &id, env.now.plus(delay_ms));
        }
    }

    /// Notifies all groups with computed assignments that topics were created, deleted or given more partitions.
    pub(crate) fn on_topics_changed(&mut self, now: Millis) {
        self.notification.start(now);
        self.notify_groups(now);
    }

    fn notify_groups(&mut self, now: Millis) {
        let mut budget = Budget::for_step();
        while let Some((id, _)) = self.notification.next_entry(&self.by_id, now, &budget) {
            budget.spend(1, id.as_bytes().len());
            match self.by_id.get_mut(&id).map(|group| &mut group.kind) {
                Some(GroupKind::Consumer(group)) => group.on_topics_changed(),
                Some(GroupKind::Share(group)) => group.on_topics_changed(),
                Some(GroupKind::Streams(group)) => group.on_topics_changed(),
                Some(GroupKind::Classic(_)) | None => {}
            }
        }
    }

    #[cfg(test)]
    pub(super) fn group_ids(&self) -> Vec<Text> {
        self.by_id.keys().cloned().collect()
    }

    /// Appends records to the log and applies them exactly as a replay would.
    pub(super) fn write(&mut self, env: &mut Env<'_>, records: Vec<OffsetsRecord>) -> Result<Offset, AppendError> {
        let offset = records::append(env.log, &env.owner, &records)?;
        for record in records {
            self.apply(offset, record);
        }
        Ok(offset)
    }

    pub(super) fn apply(&mut self, offset: Offset, record: OffsetsRecord) {
        match record {
            OffsetsRecord::OffsetCommit(key, value) => {
                self.last_offset_record = Some(offset);
                let deleted_from = value.is_none().then(|| key.group.clone());
                let group = self.by_id.entry(key.group).or_insert_with_key(|id| Group::new(id.clone()));
                group.offsets.apply(offset, key.topic, key.partition, value);
                if let Some(id) = deleted_from {
                    self.deleted_at = Some(offset);
                    self.remove_if_unused(&id);
                }
            }
            OffsetsRecord::GroupMetadata(key, Some(value)) => {
                let id = key.group;
                let group = self.by_id.entry(id.clone()).or_insert_with_key(|id| Group::new(id.clone()));
                group.kind = GroupKind::Classic(ClassicGroup::from_record(id, offset, value));
            }
            OffsetsRecord::GroupMetadata(key, None) => {
                self.deleted_at = Some(offset);
                if let Some(group) =
                    self.by_id.get_mut(&key.group).filter(|it| matches!(it.kind, GroupKind::Classic(_)))
                {
                    group.kind = GroupKind::Classic(ClassicGroup::new(key.group.clone()));
                }
                self.remove_if_unused(&key.group);
            }
            record @ (OffsetsRecord::ShareGroupMetadata(..) | OffsetsRecord::ShareGroupMemberMetadata(..)) => {
                self.apply_to_share_group(offset, record)
            }
            record => match streams::Change::from_record(&record) {
                Some((id, change)) => self.apply_to_streams_group(offset, id, change),
                None => self.apply_to_consumer_group(offset, &record),
            },
        }
    }

    fn apply_to_consumer_group(&mut self, offset: Offset, record: &OffsetsRecord) {
        let Some((id, change)) = Change::from_record(record) else { return };
        if !change.is_tombstone() {
            let group = self.by_id.entry(id.clone()).or_insert_with_key(|id| Group::new(id.clone()));
            if matches!(group.kind, GroupKind::Classic(_) | GroupKind::Streams(_)) {
                group.kind = GroupKind::Consumer(ConsumerGroup::new(id.clone()));
            }
        }
        let Some(group) = self.by_id.get_mut(id) else { return };
        let is_deleted = matches!(change, Change::Group(None));
        match &mut group.kind {
            GroupKind::Consumer(_) if is_deleted => group.kind = GroupKind::Classic(ClassicGroup::new(id.clone())),
            GroupKind::Consumer(group) => group.replay(offset, change),
            GroupKind::Classic(_) | GroupKind::Share(_) | GroupKind::Streams(_) => {}
        }
        if is_deleted {
            self.deleted_at = Some(offset);
            self.remove_if_unused(id);
        }
    }

    /// Updates a changed group's next deadline and memory use. Removes the group if it has no state left.
    pub(super) fn reschedule(&mut self, env: &Env<'_>, id: &Text, not_before: Millis) {
        let Some(group) = self.by_id.get_mut(id) else { return };
        group.update_charges(env, id);
        group.occupied_since = (group.size() > 0).then_some(group.occupied_since.unwrap_or(env.now));
        group.not_ready_since = group.not_ready_status().and(group.not_ready_since.or(Some(env.now)));
        let next = group.next_deadline().map(|at| at.max(not_before));
        let previous = std::mem::replace(&mut group.scheduled_at, next);
        if previous != next {
            previous.map(|at| self.timers.remove(&(at, id.clone())));
            // copy the ID, so that the request buffer can be freed
            next.map(|at| self.timers.insert((at, id.detached())));
        }
        self.remove_if_unused(id);
    }

    pub(super) fn remove_if_unused(&mut self, id: &Text) {
        if self.by_id.get(id).is_some_and(|group| group.is_unused())
            && let Some(at) = self.by_id.remove(id).and_then(|group| group.scheduled_at)
        {
            self.timers.remove(&(at, id.clone()));
        }
    }

    /// Lists the groups that match the state and type filters. An empty filter matches every group.
    pub fn list(&self, request: &ListGroupsRequest, first: Option<&Text>) -> Page<ListedGroup> {
        let allows = |list: &[Text], name: &Text| {
            list.is_empty() || list.iter().any(|item| item.as_bytes().eq_ignore_ascii_case(name.as_bytes()))
        };
        // The filters can be long, so they are searched once per state and type instead of once per group.
        let mut results = BTreeMap::new();
        let mut is_match = |group: &ListedGroup| {
            *results.entry((group.group_state.clone(), group.group_type.clone())).or_insert_with(|| {
                allows(&request.states_filter, &group.group_state) && allows(&request.types_filter, &group.group_type)
            })
        };
        read_page(&self.by_id, first, |id, group| Some(to_listed_group(id, group)).filter(&mut is_match))
    }

    /// Returns the ID and the number of members of each group.
    pub(crate) fn group_sizes(&self, first: Option<&Text>) -> Page<(Text, usize)> {
        read_page(&self.by_id, first, |id, group| Some((id.clone(), group.size())))
    }

    /// Returns the committed offsets of all groups, apart from those that have been set aside under a qualified key.
    pub fn committed_offsets(&self, first: Option<&OffsetPosition>) -> Page<(OffsetCommitKey, i64), OffsetPosition> {
        let mut budget = Budget::for_step();
        let mut items = Vec::new();
        for (id, group) in entries_from(&self.by_id, first.map(|first| &first.0)) {
            if budget.is_spent() {
                return Page { items, next: Some((id.clone(), None)) };
            }
            budget.spend(1, 0);

            let first_partition = first.filter(|first| first.0 == *id).and_then(|first| first.1.as_ref());
            for (topic, partition, value) in group.offsets.iter_from(first_partition) {
                if budget.is_spent() {
                    return Page { items, next: Some((id.clone(), Some((topic.clone(), partition)))) };
                }
                budget.spend(1, 0);
                if is_qualified(topic) {
                    continue;
                }
                items.push((OffsetCommitKey { group: id.clone(), topic: topic.clone(), partition }, value.offset));
            }
        }
        Page { items, next: None }
    }

    /// Reports what a group is waiting for. Returns `None` if the group does not exist.
    pub(crate) fn diagnose(&self, id: &Text) -> Option<Reply<Diagnosis>> {
        let group = self.by_id.get(id)?;
        let response = match &group.kind {
            GroupKind::Classic(group) => group.diagnose(),
            GroupKind::Consumer(group) => group.diagnose(),
            GroupKind::Share(group) => group.diagnose(),
            GroupKind::Streams(group) => group.diagnose(),
        };
        Some(Reply { response, after: group.written_at() })
    }

    /// Describes a classic group and its members. A missing group is reported as `Dead`.
    pub fn describe(&self, id: &Text, version: i16, budget: &ResponseBudget) -> Reply<DescribedGroup> {
        let after = self.written_at(id);
        if let Some(Group { kind: GroupKind::Classic(group), .. }) = self.by_id.get(id).map(Box::as_ref) {
            let response = group.describe(budget).unwrap_or_else(|_| DescribedGroup {
                group_id: id.clone(),
                error_code: ResponseTooLarge::CODE,
                error_message: (version >= MIN_NOT_FOUND_VERSION).then(|| ResponseTooLarge::MESSAGE.into()),
                ..Default::default()
            });
            return Reply { response, after };
        }
        let reason = if self.by_id.contains_key(id) { "is not a classic group" } else { "not found" };
        let mut response = DescribedGroup { group_id: id.clone(), group_state: "Dead".into(), ..Default::default() };
        if version >= MIN_NOT_FOUND_VERSION {
            response.error_code = ErrorCode::GroupIdNotFound;
            response.error_message = Some(format!("Group {} {reason}.", excerpt(id)).into());
        }
        Reply { response, after }
    }
}

/// The first DescribeGroups version that returns GROUP_ID_NOT_FOUND for a missing group, and has error messages.
const MIN_NOT_FOUND_VERSION: i16 = 6;

fn to_listed_group(id: &Text, group: &Group) -> ListedGroup {
    let (group_type, protocol_type, state) = match &group.kind {
        GroupKind::Classic(group) => ("classic", group.protocol_type().cloned(), group.state_name()),
        GroupKind::Consumer(group) => ("consumer", Some(Text::from_static(PROTOCOL_TYPE)), group.state_name()),
        GroupKind::Share(group) => ("share", Some(Text::from_static("share")), group.state_name()),
        GroupKind::Streams(group) => ("streams", Some(Text::from_static("streams")), group.state_name()),
    };
    ListedGroup {
        group_id: id.clone(),
        protocol_type: protocol_type.unwrap_or_default(),
        group_state: Text::from_static(state),
        group_type: Text::from_static(group_type),
        ..Default::default()
    }
}
