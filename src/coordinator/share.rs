//! The share coordinator, which stores the delivery state of share groups in one partition of `__share_group_state`.
//!
//! A partition's leader reads the state once, and then writes it after each change. Two epochs fence stale writers:
//! - Reading the state stores the reader's leader epoch, so an earlier leader can confirm nothing from then on.
//! - Creating or resetting the state gives it a new state epoch, so a leader that read it earlier must read it again.
//!
//! A write is merged into the stored state, and a merge only moves records forwards. A write that is repeated or
//! delayed therefore cannot undo a later one.
//!
//! An offset identifies a record only together with a leader epoch, because a log that loses records reuses their
//! offsets. The state therefore names the epoch in which it was written. A new leader discards the state of offsets
//! beyond the end of that epoch in its own log, so its first write replaces the stored state instead of being merged.
//! The state also names the epoch of the newest delivered record, for a log that lacks the writer's epoch.
//!
//! Dead letters must be written even if the group has no members, and so no leader has loaded its state. While a
//! partition has dead letters pending, the coordinator reminds its leader regularly, and only a mirror may reset it.
//!
//! A write is never refused for lack of memory, because it carries acknowledgements. Instead, its result reports
//! whether the state may grow, and the leader waits for that result before it delivers any record.
//!
//! Every record is a complete snapshot, so the topic can be compacted. All state of a group is in the partition that
//! the group's id maps to, so one append can carry the acknowledgements of all its members.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::log::{collect_batch, write_in_chunks};
use super::share_window::RESERVED_RECORDS;
use super::steps::{Budget, Sweep, entries_from, max_group_entries};
use super::totals::{Amounts, Charges, GROUP_OVERHEAD_BYTES, RECORD_OVERHEAD_BYTES, Totals};
use super::{CoordinatorLog, Reply};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::kafka_wire::internal_topics::share_group_state::share_snapshot::{
    ShareSnapshotKey, ShareSnapshotValue, StateBatch,
};
use crate::kafka_wire::internal_topics::share_group_state::{ARCHIVING, AVAILABLE, ShareStateRecord};
use crate::kafka_wire::{DecodeError, ErrorCode, Text, Writer};
use crate::metadata::Image;

/// The estimated memory of one partition's state, with as many ranges as [`RESERVED_RECORDS`] can become.
const STATE_BYTES: usize = 1_024;

/// How often leaders are reminded of pending dead letters. Most are written long before the first reminder.
const REMINDER_INTERVAL_MS: u64 = 5_000;

/// A topic id and a partition index.
pub type PartitionKey = (Uuid, i32);

/// A group and a partition with pending dead letters, and the owner of that state.
pub type Reminder = (Text, PartitionKey, Owner);

/// The stored delivery state of one partition.
pub type StoredState = ShareSnapshotValue;

/// The offset at which a group starts in a partition, and the leader epoch in which that offset was chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StartPosition {
    pub offset: Offset,
    pub epoch: LeaderEpoch,
}

/// The results for the partitions of a request, in order. Fails as a whole if the log could not be written.
pub type Results<T> = Reply<Result<Vec<T>, ErrorCode>>;

/// A non-negative hash of a group's state, which changes whenever a leader reads or writes that state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateVersion(pub i32);

impl StateVersion {
    /// Computes the version from the states of all partitions, in order.
    pub fn of<'a>(states: impl Iterator<Item = (&'a PartitionKey, &'a StoredState)>) -> Self {
        let words = states.flat_map(|((_, partition), state)| [*partition, state.state_epoch, state.snapshot_epoch]);
        Self(words.fold(1_i32, |hash, word| hash.wrapping_mul(0x0100_0193).wrapping_add(word)) & i32::MAX)
    }
}

/// The context of one call into the share coordinator.
pub struct Env<'a> {
    pub now: Millis,
    pub wall: WallMillis,
    pub image: &'a Image,
    pub totals: &'a Totals,
    pub log: &'a mut dyn CoordinatorLog,
    /// The groups and partitions with pending dead letters, of which the caller must remind the partitions' leaders.
    pub reminders: &'a mut Vec<Reminder>,
}

/// The delivery state of the groups that map to one partition of `__share_group_state`.
#[derive(Default)]
pub struct ShareCoordinatorShard {
    groups: BTreeMap<Text, BTreeMap<PartitionKey, StoredState>>,
    /// The estimated memory of each group's state, and the charges for it while this coordinator is active.
    charges: BTreeMap<Text, (Amounts, Charges)>,
    last_offset: Option<Offset>,
    /// The groups and partitions whose state has records in the state Archiving.
    with_dead_letters: BTreeSet<(Text, PartitionKey)>,
    /// The time of the next reminder. It is set while this coordinator is active and dead letters are pending.
    next_reminder: Option<Millis>,
    /// The entry of `with_dead_letters` at which an unfinished round of reminders continues.
    first_unreminded: Option<(Text, PartitionKey)>,
    /// The pass that deletes the state of purged topics.
    purge: Sweep<Text, PartitionKey>,
    activation: Sweep<Text>,
}

impl ShareCoordinatorShard {
    pub fn replay(&mut self, offset: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        let record = ShareStateRecord::decode(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice))?;
        if let Some(ShareStateRecord::ShareSnapshot(key, value)) = record {
            // The owner outlives the ranges, so it must not keep their record in memory.
            let value = value.map(|state| StoredState { owner: state.owner.detached(), ..state });
            self.apply(offset, &key.group_id, (key.topic_id, key.partition), value);
        }
        Ok(())
    }

    /// Starts coordinating, once this broker leads the partition and has replayed its whole log. The caller must repeat
    /// the call while [`Self::is_activating`] holds, before any other.
    pub fn activate(&mut self, env: &mut Env<'_>) {
        if !self.is_activating() {
            self.activation.start(env.now);
        }
        let mut budget = Budget::for_step();
        while let Some((group, _)) = self.activation.next_entry(&self.groups, env.now, &budget) {
            budget.spend(1, group.as_bytes().len());
            self.update_charges(env, &group);
        }
        if !self.is_activating() {
            self.delete_purged_topics(env);
            self.schedule_reminder(env.now);
        }
    }

    pub fn is_activating(&self) -> bool {
        self.activation.is_running()
    }

    /// Charges a group's state to its owners.
    fn update_charges(&mut self, env: &Env<'_>, group: &Text) {
        if let Some((amounts, charges)) = self.charges.get_mut(group) {
            let amounts = amounts.clone().with_common_cost(GROUP_OVERHEAD_BYTES + group.as_bytes().len());
            charges.update(&env.totals.groups, &amounts);
        }
    }

    /// Returns the time at which `tick` must next be called.
    pub fn next_deadline(&self) -> Option<Millis> {
        self.next_reminder.into_iter().chain(self.purge.deadline()).min()
    }

    /// Takes one step of each kind of background work.
    pub fn tick(&mut self, env: &mut Env<'_>) {
        self.request_reminders(env);
        self.sweep_purged_topics(env);
    }

    /// Requests one step of the reminders of pending dead letters, if they are due.
    fn request_reminders(&mut self, env: &mut Env<'_>) {
        if self.next_reminder.take_if(|at| *at <= env.now).is_none() {
            return;
        }
        let mut budget = Budget::for_step();
        let first = self.first_unreminded.take().map_or(Bound::Unbounded, Bound::Included);
        for (group, key) in self.with_dead_letters.range::<(Text, PartitionKey), _>((first, Bound::Unbounded)) {
            if budget.is_spent() {
                self.first_unreminded = Some((group.clone(), *key));
                self.next_reminder = Some(env.now);
                return;
            }
            budget.spend(1, group.as_bytes().len());
            if let Some(state) = self.groups.get(group).and_then(|states| states.get(key)) {
                env.reminders.push((group.clone(), *key, Owner::new(&state.owner)));
            }
        }
        self.schedule_reminder(env.now);
    }

    fn schedule_reminder(&mut self, now: Millis) {
        if !self.with_dead_letters.is_empty() {
            self.next_reminder.get_or_insert(now.plus(REMINDER_INTERVAL_MS));
        }
    }

    /// Returns whether discarding a partition's state would lose dead letters. Those of a deleted topic do not count,
    /// because no leader could write them.
    fn awaits_dead_letters(&self, image: &Image, group: &Text, key @ (topic, index): PartitionKey) -> bool {
        let topic = image.topics().get(TopicId(topic));
        let is_present = topic.is_some_and(|topic| topic.partition(PartitionIndex(index)).is_some());
        is_present && self.with_dead_letters.contains(&(group.clone(), key))
    }

    /// Returns the state of each partition to its leader, which gives its leader epoch, and fences earlier leaders.
    /// The result is UNKNOWN_TOPIC_OR_PARTITION for a partition that has no state yet.
    pub fn read(
        &mut self,
        env: &mut Env<'_>,
        group: &Text,
        partitions: Vec<(PartitionKey, i32)>,
    ) -> Results<Result<StoredState, ErrorCode>> {
        self.update(env, group, partitions, |stored, leader_epoch| match stored {
            None => Err(ErrorCode::UnknownTopicOrPartition),
            Some(stored) if stored.leader_epoch > leader_epoch => Err(ErrorCode::FencedLeaderEpoch),
            Some(stored) => Ok(StoredState { leader_epoch, ..stored.clone() }),
        })
    }

    /// Merges a leader's state of each partition into the stored one.
    ///
    /// Appends a record even if nothing changes. Its commit proves to the leader that it has not been fenced.
    pub fn write(
        &mut self,
        env: &mut Env<'_>,
        group: &Text,
        partitions: Vec<(PartitionKey, StoredState)>,
    ) -> Results<Result<StoredState, ErrorCode>> {
        self.update(env, group, partitions, |stored, new| match stored {
            // Another leader has read the state since this one did, and would not see this write.
            Some(stored) if stored.state_epoch == new.state_epoch && stored.leader_epoch != new.leader_epoch => {
                Err(ErrorCode::FencedLeaderEpoch)
            }
            Some(stored) if stored.state_epoch == new.state_epoch => Ok(merge(stored, &new)),
            // The state was reset or deleted since the leader read it. A merge would undo that change.
            _ => Err(ErrorCode::FencedStateEpoch),
        })
    }

    /// Creates the state of each partition with a start offset. Existing state is replaced only by a `reset`, which
    /// fails unless it names the current version, and with NON_EMPTY_GROUP while dead letters are pending. New state is
    /// charged to `owner`, and fails with POLICY_VIOLATION if it does not fit in the total for groups. A reset then
    /// changes no partition.
    pub fn initialize(
        &mut self,
        env: &mut Env<'_>,
        group: &Text,
        owner: &Owner,
        partitions: Vec<(PartitionKey, StartPosition)>,
        reset: Option<StateVersion>,
    ) -> Results<Result<StoredState, ErrorCode>> {
        let has_dead_letters = || partitions.iter().any(|(key, _)| self.awaits_dead_letters(env.image, group, *key));
        if reset.is_some_and(|version| has_dead_letters() && version == self.version(group)) {
            return Reply::now(Err(ErrorCode::NonEmptyGroup));
        }
        self.store_starts(env, group, owner, partitions, reset)
    }

    /// Like [`Self::initialize`], but discards pending dead letters. A mirror needs that, because they may wait for its
    /// promotion. Their records are not lost: the source's group has finished them, or they are delivered again.
    pub fn store_starts(
        &mut self,
        env: &mut Env<'_>,
        group: &Text,
        owner: &Owner,
        partitions: Vec<(PartitionKey, StartPosition)>,
        reset: Option<StateVersion>,
    ) -> Results<Result<StoredState, ErrorCode>> {
        // A reset is allowed only for a group without members, which the caller checked after reading this version. A
        // different version means that a member may have used the state since.
        if reset.is_some_and(|version| version != self.version(group)) {
            return Reply::now(Err(ErrorCode::FencedStateEpoch));
        }

        let room = max_group_entries(group).saturating_sub(self.groups.get(group).map_or(0, BTreeMap::len));

        // The client and the audit log get one result for a whole reset, so a rejection must leave every partition as
        // it was.
        if reset.is_some() {
            let existing = self.groups.get(group);
            let new_partitions = partitions.iter().filter(|(key, _)| existing.is_none_or(|it| !it.contains_key(key)));
            let count = new_partitions.count();
            if count > room || env.totals.groups.admit(owner, count * state_bytes(group)).is_err() {
                return Reply::now(Err(ErrorCode::PolicyViolation));
            }
        }

        // An epoch that comes from the log offset also differs from those of state that has been deleted.
        let state_epoch = (self.last_offset.map_or(0, |last| last.0 + 1) & i64::from(i32::MAX)) as i32;

        let totals = env.totals;
        let new_owner = Text::from(owner.as_str());
        let mut created = 0;
        let create_timestamp = env.wall.0;
        self.update(env, group, partitions, |stored, start| match stored {
            // A repeated or delayed request to create the state must not move a group that has already started.
            Some(stored) if reset.is_none() => Ok(stored.clone()),
            None if created >= room => Err(ErrorCode::PolicyViolation),
            // A reset is not checked again, because another coordinator may have taken its room in the meantime.
            None if reset.is_none() && totals.groups.admit(owner, (created + 1) * state_bytes(group)).is_err() => {
                Err(ErrorCode::PolicyViolation)
            }
            _ => {
                created += usize::from(stored.is_none());
                let leader_epoch = -1;
                let delivery_complete_count = 0;
                Ok(StoredState {
                    state_epoch,
                    leader_epoch,
                    start_offset: start.offset.0,
                    offset_epoch: start.epoch.0,
                    delivery_complete_count,
                    create_timestamp,
                    owner: stored.map_or(&new_owner, |stored| &stored.owner).clone(),
                    ..Default::default()
                })
            }
        })
    }

    fn version(&self, group: &Text) -> StateVersion {
        StateVersion::of(self.groups.get(group).into_iter().flatten())
    }

    /// Deletes a group's state of the topics that match `is_selected`, and returns the deleted partitions. Fails unless
    /// `version` is the current one, and with NON_EMPTY_GROUP while dead letters are pending.
    pub fn delete(
        &mut self,
        env: &mut Env<'_>,
        group: &Text,
        is_selected: impl Fn(Uuid) -> bool,
        version: StateVersion,
    ) -> Results<PartitionKey> {
        if version != self.version(group) {
            return Reply::now(Err(ErrorCode::FencedStateEpoch));
        }
        let keys = self.groups.get(group).into_iter().flat_map(BTreeMap::keys);
        let keys: Vec<PartitionKey> = keys.copied().filter(|(topic, _)| is_selected(*topic)).collect();
        if keys.iter().any(|key| self.awaits_dead_letters(env.image, group, *key)) {
            return Reply::now(Err(ErrorCode::NonEmptyGroup));
        }
        let tombstones: Vec<_> = keys.iter().map(|key| (*key, None)).collect();
        let response = self.append(env, group, &tombstones).map(|()| keys);
        Reply { response, after: self.last_offset }
    }

    /// Deletes the state of topics that can no longer be restored. After a failure, the next call tries again.
    pub fn delete_purged_topics(&mut self, env: &mut Env<'_>) {
        self.purge.start(env.now);
        self.sweep_purged_topics(env);
    }

    /// Takes the next step of [`Self::delete_purged_topics`], if one is due.
    fn sweep_purged_topics(&mut self, env: &mut Env<'_>) {
        let mut budget = Budget::for_step();
        while let Some((group, first)) = self.purge.next_entry(&self.groups, env.now, &budget) {
            budget.spend(1, group.as_bytes().len());
            let Some(states) = self.groups.get(&group) else { continue };
            let mut tombstones: Vec<(PartitionKey, Option<StoredState>)> = Vec::new();
            for (key, _) in entries_from(states, first.as_ref()) {
                if budget.is_spent() {
                    self.purge.resume_at(group.clone(), Some(*key), env.now);
                    break;
                }
                budget.spend(1, 0);
                if env.image.topics().was_deleted(TopicId(key.0)) {
                    budget.spend(1, group.as_bytes().len());
                    tombstones.push((*key, None));
                }
            }
            if !tombstones.is_empty() {
                budget.spend_on_append();
                let _ = self.append(env, &group, &tombstones); // the next pass tries again
            }
        }
    }

    /// Returns a group's state of all partitions, without the state of individual records.
    pub fn summarize(&self, group: &Text) -> Results<(PartitionKey, StoredState)> {
        let summaries = self.groups.get(group).into_iter().flatten().map(|(key, state)| {
            let owner = Text::default();
            (*key, StoredState { state_batches: Vec::new(), owner, tagged_fields: Default::default(), ..*state })
        });
        Reply { response: Ok(summaries.collect()), after: self.last_offset }
    }

    /// Computes the new state of each partition with `change`, and appends the states that it returns.
    fn update<T>(
        &mut self,
        env: &mut Env<'_>,
        group: &Text,
        partitions: Vec<(PartitionKey, T)>,
        mut change: impl FnMut(Option<&StoredState>, T) -> Result<StoredState, ErrorCode>,
    ) -> Results<Result<StoredState, ErrorCode>> {
        let stored = self.groups.get(group);
        let mut results = Vec::new();
        let mut snapshots = Vec::new();
        for (key, input) in partitions {
            let result = change(stored.and_then(|stored| stored.get(&key)), input);
            if let Ok(state) = &result {
                // Every record gets a new snapshot epoch, so that it changes the group's `StateVersion`.
                let snapshot_epoch = state.snapshot_epoch.checked_add(1).unwrap_or(0);
                snapshots
                    .push((key, Some(StoredState { snapshot_epoch, write_timestamp: env.wall.0, ..state.clone() })));
            }
            results.push(result);
        }

        // The results may depend on records that a failover can still undo, even if nothing was appended now. The
        // response therefore waits for the latest record.
        let response = self.append(env, group, &snapshots).map(|()| results);
        Reply { response, after: self.last_offset }
    }

    fn append(
        &mut self,
        env: &mut Env<'_>,
        group: &Text,
        snapshots: &[(PartitionKey, Option<StoredState>)],
    ) -> Result<(), ErrorCode> {
        let written = write_in_chunks(snapshots, |chunk| {
            let mut writer = Writer::for_values(2 * chunk.len());
            let records = collect_batch(chunk.iter().map(|((topic_id, partition), state)| {
                let key = ShareSnapshotKey { group_id: group.clone(), topic_id: *topic_id, partition: *partition };
                ShareStateRecord::ShareSnapshot(key, state.clone()).encode(&mut writer)
            }))?;

            // Brokers send these requests, so the records count towards the share of the principal that owns the state.
            // Tombstones are not charged, because nothing soon retries the deletion of a purged topic's state.
            let owner = match chunk.first() {
                Some((_, Some(state))) => Owner::new(&state.owner),
                _ => Owner::CLUSTER,
            };

            // The size of a window is bounded, and a window that could not be stored would never advance.
            let offset = match records.len() {
                1 => env.log.append_unlimited(&owner, records)?,
                _ => env.log.append(&owner, records)?,
            };
            chunk.iter().for_each(|(key, state)| self.apply(offset, group, *key, state.clone()));
            Ok(())
        });
        if !snapshots.is_empty() {
            self.update_charges(env, group);
        }
        self.schedule_reminder(env.now);
        written.map_err(|error| error.code())
    }

    fn apply(&mut self, offset: Offset, group: &Text, key: PartitionKey, state: Option<StoredState>) {
        self.last_offset = Some(offset);

        // All tables share one copy of the group's id, because only one is charged.
        let group = self.groups.get_key_value(group).map_or_else(|| group.detached(), |(id, _)| id.clone());
        let mut batches = state.iter().flat_map(|state| &state.state_batches);
        if batches.any(|batch| batch.delivery_state == ARCHIVING) {
            self.with_dead_letters.insert((group.clone(), key));
        } else if !self.with_dead_letters.is_empty() {
            self.with_dead_letters.remove(&(group.clone(), key));
        }

        let (amounts, _) = self.charges.entry(group.clone()).or_default();
        let partitions = self.groups.entry(group.clone()).or_default();
        let replaced = match state {
            Some(mut state) => {
                state.state_batches.shrink_to_fit();
                amounts.add(&Owner::new(&state.owner), estimate_bytes(&group, &state));
                partitions.insert(key, state)
            }
            None => partitions.remove(&key),
        };
        if let Some(replaced) = replaced {
            amounts.subtract(&Owner::new(&replaced.owner), estimate_bytes(&group, &replaced));
        }
        if partitions.is_empty() {
            self.groups.remove(&group);
            self.charges.remove(&group);
        }
    }
}

/// Returns the least charge for a partition's state. Its record repeats the group's id, and so can exceed its memory.
fn state_bytes(group: &Text) -> usize {
    STATE_BYTES.max(RECORD_OVERHEAD_BYTES + group.as_bytes().len())
}

/// Estimates the size of one partition's state. Most writes leave the result unchanged, and so lock no ledger.
fn estimate_bytes(group: &Text, state: &StoredState) -> usize {
    let further_ranges = state.state_batches.len().saturating_sub(RESERVED_RECORDS as usize);
    state_bytes(group) + further_ranges * size_of::<StateBatch>()
}

/// Returns whether the owner of a stored state has the memory for more ranges.
pub(crate) fn may_grow(totals: &Totals, state: &StoredState) -> bool {
    totals.groups.admit_growth(&Owner::new(&state.owner), size_of::<StateBatch>()).is_ok()
}

/// Combines two states of a partition. For each record, the later state wins, and then the higher delivery count.
fn merge(stored: &StoredState, new: &StoredState) -> StoredState {
    // A new leader has read the stored state and has validated it against its log, so its own state is complete.
    let base = if stored.offset_epoch == new.leader_epoch { stored } else { new };
    let start_offset = base.start_offset.max(new.start_offset);

    // Split the offsets at every bound of both lists, so that each piece has at most one state in each list. The
    // records before the start offset are finished, and need no state.
    let lists = [&base.state_batches, &new.state_batches];
    let bounds = lists.into_iter().flatten().flat_map(|batch| [batch.first_offset, batch.last_offset + 1]);
    let mut bounds: Vec<i64> = bounds.map(|bound| bound.max(start_offset)).collect();
    bounds.sort();
    bounds.dedup();

    let mut state_batches = Vec::<StateBatch>::new();
    let mut complete = 0;
    for (first_offset, end) in bounds.iter().copied().zip(bounds.iter().copied().skip(1)) {
        // A record only ever moves to a state with a higher code, so the maximum is the later of the two states.
        let covering = lists.into_iter().filter_map(|list| {
            let batch = list.get(list.partition_point(|batch| batch.last_offset < first_offset))?;
            (batch.first_offset <= first_offset).then_some((batch.delivery_state, batch.delivery_count))
        });
        let Some((delivery_state, delivery_count)) = covering.max() else { continue };
        complete += if matches!(delivery_state, AVAILABLE | ARCHIVING) { 0 } else { end - first_offset };

        match state_batches.last_mut() {
            Some(last)
                if (last.last_offset + 1, last.delivery_state, last.delivery_count)
                    == (first_offset, delivery_state, delivery_count) =>
            {
                last.last_offset = end - 1;
            }
            _ => state_batches.push(StateBatch {
                first_offset,
                last_offset: end - 1,
                delivery_state,
                delivery_count,
                ..Default::default()
            }),
        }
    }

    // The writer's epoch becomes the offset epoch, so that its later writes are merged and cannot move the state back.
    let StoredState { snapshot_epoch, state_epoch, leader_epoch, create_timestamp, .. } = *stored;
    StoredState {
        snapshot_epoch,
        state_epoch,
        leader_epoch,
        start_offset,
        offset_epoch: new.leader_epoch,
        record_epoch: base.record_epoch.max(new.record_epoch),
        delivery_complete_count: i32::try_from(complete).unwrap_or(i32::MAX),
        create_timestamp,
        state_batches,
        owner: stored.owner.clone(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::{AppendError, LogRecord};
    use crate::kafka_wire::internal_topics::share_group_state::ACKNOWLEDGED;

    const GROUP: Text = Text::from_static("group");
    const KEY: PartitionKey = (Uuid([1; 16]), 0);

    impl CoordinatorLog for Vec<LogRecord> {
        fn append(&mut self, _owner: &Owner, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
            self.extend(records);
            Ok(Offset(self.len() as i64 - 1))
        }

        fn append_unlimited(&mut self, owner: &Owner, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
            CoordinatorLog::append(self, owner, records)
        }
    }

    type Log = Vec<LogRecord>;

    /// Owns what an [`Env`] borrows.
    struct Fixture<L> {
        image: Image,
        totals: Totals,
        log: L,
        reminders: Vec<Reminder>,
    }

    impl<L: CoordinatorLog> Fixture<L> {
        fn new(totals: Totals, log: L) -> Self {
            Self { image: Image::default(), totals, log, reminders: Vec::new() }
        }

        fn env(&mut self) -> Env<'_> {
            let Self { image, totals, log, reminders } = self;
            Env { now: Millis(0), wall: WallMillis(0), image, totals, log, reminders }
        }
    }

    fn replay(log: &[LogRecord]) -> ShareCoordinatorShard {
        let mut shard = ShareCoordinatorShard::default();
        for (offset, record) in (0..).zip(log) {
            shard.replay(Offset(offset), &record.key, record.value.as_deref()).unwrap();
        }
        shard
    }

    fn only(results: Results<Result<StoredState, ErrorCode>>) -> Result<StoredState, ErrorCode> {
        results.response.unwrap().remove(0)
    }

    fn with_batches(base: &StoredState, start_offset: i64, batches: &[(i64, i64, i8, i16)]) -> StoredState {
        let batch = |&(first_offset, last_offset, delivery_state, delivery_count): &(i64, i64, i8, i16)| StateBatch {
            first_offset,
            last_offset,
            delivery_state,
            delivery_count,
            ..Default::default()
        };
        StoredState { start_offset, state_batches: batches.iter().map(batch).collect(), ..base.clone() }
    }

    #[test]
    fn a_delayed_write_does_not_undo_a_later_one() {
        let base = StoredState { leader_epoch: 3, offset_epoch: 3, ..Default::default() };
        let earlier = with_batches(&base, 0, &[(0, 9, AVAILABLE, 1)]);
        let later = with_batches(&base, 2, &[(2, 3, AVAILABLE, 2), (6, 11, ACKNOWLEDGED, 1)]);
        let expected = with_batches(&base, 2, &[(2, 3, AVAILABLE, 2), (4, 5, AVAILABLE, 1), (6, 11, ACKNOWLEDGED, 1)]);
        let expected = StoredState { delivery_complete_count: 6, ..expected };
        assert_eq!([merge(&later, &earlier), merge(&earlier, &later)], [expected.clone(), expected]);
    }

    #[test]
    fn only_the_first_write_of_a_new_leader_can_move_the_state_back() {
        let old = StoredState { leader_epoch: 4, offset_epoch: 3, ..Default::default() };
        let stored = StoredState { record_epoch: 3, ..with_batches(&old, 100, &[(102, 105, ACKNOWLEDGED, 1)]) };
        let replaced = merge(&stored, &with_batches(&old, 20, &[]));
        assert_eq!((replaced.start_offset, replaced.offset_epoch, replaced.state_batches.len()), (20, 4, 0));
        assert_eq!(replaced.record_epoch, -1);
        assert_eq!(merge(&replaced, &with_batches(&old, 10, &[])).start_offset, 20);
    }

    #[test]
    fn state_stays_charged_to_its_owner_after_a_write_and_a_failover() {
        let mut shard = ShareCoordinatorShard::default();
        let mut fixture = Fixture::new(Totals::new(0, 100_000, 0), Log::new());
        let env = &mut fixture.env();
        let [mallory, billing] = ["User:mallory", "User:billing"].map(Owner::new);
        let start = StartPosition { offset: Offset(0), epoch: LeaderEpoch(0) };
        let many = (0..100).map(|index| ((KEY.0, index), start)).collect();
        let results = shard.initialize(env, &GROUP, &mallory, many, None).response.unwrap();
        assert_eq!(results.last(), Some(&Err(ErrorCode::PolicyViolation)));
        only(shard.initialize(env, &"other".into(), &billing, vec![(KEY, start)], None)).unwrap();
        let state = only(shard.read(env, &GROUP, vec![(KEY, 1)])).unwrap();
        only(shard.write(env, &GROUP, vec![(KEY, StoredState { owner: Text::default(), ..state })])).unwrap();
        let usage = env.totals.usage();

        shard = replay(&fixture.log);
        let env = &mut fixture.env();
        shard.activate(env);
        assert_eq!(env.totals.usage(), usage);
        shard.delete(env, &GROUP, |_| true, shard.version(&GROUP));
        assert_eq!(env.totals.usage(), usage[..1]);
    }

    #[test]
    fn ranges_are_stored_beyond_the_share_and_charged_until_they_are_finished() {
        let mut shard = ShareCoordinatorShard::default();
        let mut fixture = Fixture::new(Totals::new(0, 100_000, 0), Log::new());
        let env = &mut fixture.env();
        let start = StartPosition { offset: Offset(0), epoch: LeaderEpoch(0) };
        only(shard.initialize(env, &GROUP, &Owner::new("User:mallory"), vec![(KEY, start)], None)).unwrap();
        let state = only(shard.read(env, &GROUP, vec![(KEY, 1)])).unwrap();
        let fixed_bytes = env.totals.groups.used();

        let ranges: Vec<_> = (0..10_000).map(|at| (2 * at + 1, 2 * at + 1, ACKNOWLEDGED, 1)).collect();
        let stored = only(shard.write(env, &GROUP, vec![(KEY, with_batches(&state, 0, &ranges))])).unwrap();
        assert_eq!(stored.state_batches.len(), ranges.len());
        let used = env.totals.groups.used();
        assert!(used >= size_of_val(&stored.state_batches[..]) as u64);
        assert!(!may_grow(env.totals, &stored));

        shard = replay(&fixture.log);
        let env = &mut fixture.env();
        shard.activate(env);
        assert_eq!(env.totals.groups.used(), used);

        let finished = only(shard.write(env, &GROUP, vec![(KEY, with_batches(&state, 20_000, &[]))])).unwrap();
        assert_eq!(env.totals.groups.used(), fixed_bytes);
        assert!(may_grow(env.totals, &finished));
    }

    #[test]
    fn a_reset_whose_new_state_does_not_fit_changes_no_partition() {
        let mut shard = ShareCoordinatorShard::default();
        let mut fixture = Fixture::new(Totals::new(0, 100_000, 0), Log::new());
        let env = &mut fixture.env();
        let mallory = Owner::new("User:mallory");
        let start_at = |count: i32, offset: i64| -> Vec<(PartitionKey, StartPosition)> {
            let start = StartPosition { offset: Offset(offset), epoch: LeaderEpoch(0) };
            (0..count).map(|index| ((KEY.0, index), start)).collect()
        };

        // This uses up the owner's share, so the last partitions get no state.
        shard.initialize(env, &GROUP, &mallory, start_at(100, 5), None);
        let before = shard.groups.clone();
        let version = Some(shard.version(&GROUP));
        let reset = shard.initialize(env, &GROUP, &mallory, start_at(100, 777), version);
        assert_eq!(reset.response.err(), Some(ErrorCode::PolicyViolation));
        assert_eq!(shard.groups, before);

        // A reset of existing state needs no room.
        let state = only(shard.initialize(env, &GROUP, &mallory, start_at(1, 777), version)).unwrap();
        assert_eq!(state.start_offset, 777);
    }

    /// A log that only records who is charged for each append.
    #[derive(Default)]
    struct ChargedLog {
        charged: Vec<Owner>,
    }

    impl CoordinatorLog for ChargedLog {
        fn append(&mut self, owner: &Owner, _records: Vec<LogRecord>) -> Result<Offset, AppendError> {
            self.charged.push(owner.clone());
            Ok(Offset(0))
        }

        fn append_unlimited(&mut self, owner: &Owner, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
            self.append(owner, records)
        }
    }

    #[test]
    fn uncommitted_records_are_charged_to_the_owner_of_the_state() {
        let mut shard = ShareCoordinatorShard::default();
        let mut fixture = Fixture::new(Totals::unlimited(), ChargedLog::default());
        let env = &mut fixture.env();
        let mallory = Owner::new("User:mallory");
        let start = StartPosition { offset: Offset(0), epoch: LeaderEpoch(0) };

        // Several records are appended within the owner's share, and a single one without that limit.
        only(shard.initialize(env, &GROUP, &mallory, vec![(KEY, start), ((KEY.0, 1), start)], None)).unwrap();
        let state = only(shard.read(env, &GROUP, vec![(KEY, 1)])).unwrap();

        // A leader's write does not name the owner.
        only(shard.write(env, &GROUP, vec![(KEY, StoredState { owner: Text::default(), ..state })])).unwrap();
        assert_eq!(fixture.log.charged, vec![mallory; 3]);
    }

    #[test]
    fn a_reminder_names_the_owner_of_the_state() {
        let mut shard = ShareCoordinatorShard::default();
        let mut fixture = Fixture::new(Totals::unlimited(), Log::new());
        let env = &mut fixture.env();
        let mallory = Owner::new("User:mallory");
        let start = StartPosition { offset: Offset(0), epoch: LeaderEpoch(0) };
        only(shard.initialize(env, &GROUP, &mallory, vec![(KEY, start)], None)).unwrap();
        let state = only(shard.read(env, &GROUP, vec![(KEY, 1)])).unwrap();
        only(shard.write(env, &GROUP, vec![(KEY, with_batches(&state, 0, &[(0, 0, ARCHIVING, 1)]))])).unwrap();
        env.now = shard.next_deadline().unwrap();
        shard.tick(env);
        assert_eq!(*env.reminders, [(GROUP, KEY, mallory)]);
    }

    #[test]
    fn a_new_leader_a_reset_and_a_deletion_fence_earlier_writers() {
        let mut shard = ShareCoordinatorShard::default();
        let mut fixture = Fixture::new(Totals::unlimited(), Log::new());
        let env = &mut fixture.env();
        let at = |offset| vec![(KEY, StartPosition { offset: Offset(offset), epoch: LeaderEpoch(0) })];
        assert_eq!(only(shard.read(env, &GROUP, vec![(KEY, 1)])), Err(ErrorCode::UnknownTopicOrPartition));
        shard.initialize(env, &GROUP, &Owner::CLUSTER, at(5), None);
        shard.initialize(env, &GROUP, &Owner::CLUSTER, at(7), None);
        let first = only(shard.read(env, &GROUP, vec![(KEY, 1)])).unwrap();
        let second = only(shard.read(env, &GROUP, vec![(KEY, 2)])).unwrap();
        assert_eq!(second.start_offset, 5);
        assert_eq!(only(shard.write(env, &GROUP, vec![(KEY, first)])), Err(ErrorCode::FencedLeaderEpoch));
        assert_eq!(only(shard.read(env, &GROUP, vec![(KEY, 1)])), Err(ErrorCode::FencedLeaderEpoch));

        let stale = shard.version(&GROUP);
        only(shard.write(env, &GROUP, vec![(KEY, second.clone())])).unwrap();
        assert!(shard.initialize(env, &GROUP, &Owner::CLUSTER, at(0), Some(stale)).response.is_err());
        assert!(shard.delete(env, &GROUP, |_| true, stale).response.is_err());
        shard.initialize(env, &GROUP, &Owner::CLUSTER, at(0), Some(shard.version(&GROUP)));
        assert_eq!(only(shard.write(env, &GROUP, vec![(KEY, second.clone())])), Err(ErrorCode::FencedStateEpoch));
        assert_eq!(shard.delete(env, &GROUP, |_| true, shard.version(&GROUP)).response, Ok(vec![KEY]));
        shard.initialize(env, &GROUP, &Owner::CLUSTER, at(0), None);
        shard.read(env, &GROUP, vec![(KEY, 2)]);
        assert_eq!(only(shard.write(env, &GROUP, vec![(KEY, second)])), Err(ErrorCode::FencedStateEpoch));

        let replayed = replay(&fixture.log);
        assert_eq!((replayed.groups, replayed.last_offset), (shard.groups, shard.last_offset));
    }
}
