//! Share sessions, through which a member acquires and acknowledges records on this broker.
//!
//! A session lists the member's partitions and owns its locks. It ends when the member closes it, opens another one or
//! disconnects, and its records then become available at once.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::config::ShareConfig;
use super::groups::{
    GroupState, GroupTable, MAX_SHARE_PARTITIONS, SessionPartition, SessionState, ShareGroup, SharePartition,
};
use super::memory::WindowMemory;
use super::{ShareGroups, task};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::broker::Broker;
use crate::broker::limits::SHARE_WRITE_TIMEOUT;
use crate::coordinator::share::PartitionKey;
use crate::coordinator::share_window::{BatchSpan, DeliveryLimits, Demand, Lock, RENEW};
use crate::kafka_wire::messages::share_fetch::{AcknowledgementBatch, AcquiredRecords};
use crate::kafka_wire::{ErrorCode, Text};
use crate::partition::{FetchResult, FetchSpec, NotLeaderReason, Partition, PartitionError, TrafficKind, Watch};
use crate::record::{AbortedTransaction, BatchHeader};
use crate::security::Principal;

/// The least that one log read asks for. The size follows that of recently delivered records, and the next records may
/// be larger.
const MIN_SHARE_READ_BYTES: usize = 64 * 1024;

/// The most that one log read asks for, because batches that are read but not acquired are wasted work.
pub(super) const MAX_SHARE_READ_BYTES: usize = 4 * 1024 * 1024;

/// The parameters of a read, the watch that it arms, and the principal whose turn it takes.
type PlannedRead = (FetchSpec, Arc<Watch>, Owner);

/// A handle to a session. Its methods do nothing once the session has ended.
#[derive(Clone)]
pub(crate) struct ShareSession {
    broker: Broker,
    group: Arc<ShareGroup>,
    member: Text,
    id: u64,
}

/// A guard that ends a session when the connection that opened it closes.
pub(crate) struct SessionGuard(pub ShareSession);

/// The pending write of a partition's state.
pub(crate) struct Confirmation(oneshot::Receiver<()>);

/// The records that a fetch has locked in one partition. They may be sent only after `confirmation` has succeeded.
pub(crate) struct Acquisition {
    /// Whole batches, which may also contain records that were not acquired.
    pub records: Bytes,
    pub ranges: Vec<AcquiredRecords>,
    pub confirmation: Confirmation,
}

impl ShareGroups<'_> {
    /// Opens a session for a member, and ends the member's previous session on this broker.
    pub(crate) fn open_session(
        self,
        group_id: &Text,
        member: &Text,
        owner: &Principal,
        charged_to: &Owner,
    ) -> Result<ShareSession, ErrorCode> {
        let mut groups = self.set.lock();
        if let Some((group, _)) = groups.get(group_id) {
            let previous = group.lock().sessions.get(member).map(|session| (session.id, session.owner == *owner));
            match previous {
                Some((id, true)) => self.session_handle(group, member, id).close(),
                Some((_, false)) => return Err(ErrorCode::ShareSessionNotFound),
                None => {}
            }
        } else if self.set.group_slots.check(charged_to, 1, self.set.max_groups()).is_err() {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        let slot = self.set.session_slots.try_charge(charged_to, 1, self.set.max_sessions);
        let slot = slot.or(Err(ErrorCode::ShareSessionLimitReached))?;
        let group = &self.find_or_start_group(&mut groups, group_id, charged_to);
        let id = self.set.next_session.fetch_add(1, Ordering::Relaxed);
        let (partitions, changes) = Default::default();
        let session = SessionState { id, owner: owner.clone(), epoch: 1, partitions, changes, slot };
        let mut state = group.lock();
        state.sessions.insert(member.detached(), session);
        task::refresh_config(self.broker, group, &mut state);
        Ok(self.session_handle(group, member, id))
    }

    /// Returns a group, after starting its task if necessary. The caller must give the group a session or a partition
    /// before it unlocks `groups`, or the task may end.
    pub(super) fn find_or_start_group(self, groups: &mut GroupTable, id: &Text, owner: &Owner) -> Arc<ShareGroup> {
        let (group, _) = groups.entry(id.detached()).or_insert_with_key(|id| {
            let image = self.broker.image();
            let events = Arc::clone(&self.set.events);
            let config = ShareConfig::resolve(id, &image, self.broker.settings());
            let group = Arc::new(ShareGroup::new(id.clone(), owner.clone(), config, image.applied(), events));
            let run = Box::pin(task::run(self.broker.clone(), Arc::clone(&group)));
            let slot = self.set.group_slots.charge(owner, 1);
            let run = async move {
                run.await;
                drop(slot);
            };
            let task = self.broker.world().executor.spawn("share.group", Box::pin(run));
            (group, task)
        });
        Arc::clone(group)
    }

    /// Returns a group's state of a partition that this broker leads, and has the group's task load it if necessary.
    /// Returns `None` if the broker already holds too many, in total or for `owner`.
    pub(super) fn track_partition<'a>(
        self,
        group: &ShareGroup,
        state: &'a mut GroupState,
        replica: &Arc<Partition>,
        leader_epoch: LeaderEpoch,
        owner: &Owner,
    ) -> Option<&'a mut SharePartition> {
        let key = (replica.topic.0, replica.index.0);
        let is_current = |it: &SharePartition| it.leader_epoch >= leader_epoch && Arc::ptr_eq(&it.replica, replica);
        if !state.partitions.get(&key).is_some_and(is_current) {
            state.partitions.remove(&key);
            let _slot = self.set.partition_slots.try_charge(owner, 1, MAX_SHARE_PARTITIONS).ok()?;
            let (watches, waiters) = Default::default();
            let partition = SharePartition {
                replica: Arc::clone(replica),
                leader_epoch,
                window: None,
                memory: WindowMemory::new(&self.set.totals.windows, owner),
                state_epoch: -1,
                record_epoch: -1,
                watches,
                waiters,
                is_dirty: false,
                is_writing: false,
                expects_dead_letters: false,
                last_used: self.broker.now(),
                record_bytes: None,
                _slot,
            };
            state.partitions.insert(key, partition);
            group.needs_load.notify_one();
        }
        state.partitions.get_mut(&key)
    }

    /// Returns a member's session and advances its epoch. With an `epoch` of `None`, any epoch is accepted.
    pub(crate) fn continue_session(
        self,
        group_id: &Text,
        member: &Text,
        owner: &Principal,
        epoch: Option<i32>,
    ) -> Result<ShareSession, ErrorCode> {
        let group = self.set.lock().get(group_id).map(|(group, _)| Arc::clone(group));
        let group = group.ok_or(ErrorCode::ShareSessionNotFound)?;
        let mut state = group.lock();
        let session = state.sessions.get_mut(member).filter(|session| session.owner == *owner);
        let session = session.ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch.is_some_and(|epoch| epoch != session.epoch) {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        let id = session.id;
        task::refresh_config(self.broker, &group, &mut state);
        Ok(self.session_handle(&group, member, id))
    }

    fn session_handle(self, group: &Arc<ShareGroup>, member: &Text, id: u64) -> ShareSession {
        ShareSession { broker: self.broker.clone(), group: Arc::clone(group), member: member.detached(), id }
    }
}

impl ShareSession {
    fn state<'a>(&self, group: &'a mut GroupState) -> Option<&'a mut SessionState> {
        group.sessions.get_mut(&self.member).filter(|session| session.id == self.id)
    }

    pub fn is_open(&self) -> bool {
        self.state(&mut self.group.lock()).is_some()
    }

    /// Returns whether the group's state has been unavailable for longer than a request waits for it.
    pub fn is_state_unavailable(&self) -> bool {
        let outage = self.group.lock().outage;
        outage.is_some_and(|(since, _)| self.broker.now().since(since) >= SHARE_WRITE_TIMEOUT)
    }

    pub fn lock_duration_ms(&self) -> i32 {
        i32::try_from(self.group.lock().config.lock_ms).unwrap_or(i32::MAX)
    }

    fn new_lock(&self, config: &ShareConfig) -> Lock {
        Lock { session: self.id, expires_at: self.broker.now().plus(config.lock_ms), is_pending: false }
    }

    /// Ends the session, and makes its records available to other members.
    pub fn close(&self) {
        let mut state = self.group.lock();
        if self.state(&mut state).is_some() {
            state.sessions.remove(&self.member);
            self.group.release(&mut state, |lock| lock.session == self.id);
        }
    }

    /// Adds and removes partitions, and returns all partitions of the session. The first one differs between requests,
    /// so that a partition with a backlog cannot starve the others.
    pub fn update_partitions(
        &self,
        added: impl Iterator<Item = PartitionKey>,
        removed: impl Iterator<Item = PartitionKey>,
    ) -> Result<Vec<PartitionKey>, ErrorCode> {
        let mut state = self.group.lock();
        for key in added {
            let session = self.state(&mut state).ok_or(ErrorCode::ShareSessionNotFound)?;
            if !session.partitions.contains_key(&key) {
                let slots = &self.broker.share_groups().set.partition_slots;
                let slot = slots.try_charge(session.slot.owner(), 1, MAX_SHARE_PARTITIONS);
                let _slot = slot.or(Err(ErrorCode::ShareSessionLimitReached))?;
                let log_watch = Watch::new(0, &session.changes);
                let window_watch = Watch::new(0, &session.changes);
                session.partitions.insert(key, SessionPartition { log_watch, window_watch, _slot });
                // The offsets may have been reset since the window was loaded. If so, this write fails and discards it.
                self.group.schedule_write(&mut state, key, None);
            }
        }
        let session = self.state(&mut state).ok_or(ErrorCode::ShareSessionNotFound)?;
        session.changes.take(); // the fetch reads all partitions anyway
        removed.for_each(|key| drop(session.partitions.remove(&key)));
        let mut keys: Vec<PartitionKey> = session.partitions.keys().copied().collect();
        let first = session.epoch.unsigned_abs() as usize % keys.len().max(1);
        keys.rotate_left(first);
        Ok(keys)
    }

    /// Waits until a partition in which [`Self::acquire`] found nothing may have records.
    pub async fn changed(&self) {
        let changes = self.state(&mut self.group.lock()).map(|session| Arc::clone(&session.changes));
        let Some(changes) = changes else { return std::future::pending().await };
        changes.wait().await;
        changes.take();
    }

    /// Applies well-formed acknowledgements. They may be confirmed to the client only after the result has succeeded.
    pub fn acknowledge(
        &self,
        replica: &Arc<Partition>,
        batches: &[AcknowledgementBatch],
    ) -> Result<Confirmation, PartitionError> {
        let epoch = replica.require_leader()?;
        let key = (replica.topic.0, replica.index.0);
        let mut state = self.group.lock();
        let is_current = state.partitions.get(&key).is_some_and(|partition| partition.leader_epoch == epoch);
        if !is_current || !state.config.may_renew && batches.iter().any(|it| it.acknowledge_types.contains(&RENEW)) {
            return Err(PartitionError::Coordinator { code: ErrorCode::InvalidRecordState });
        }
        let lock = self.new_lock(&state.config);
        let result =
            self.group.change_window(&mut state, key, |window, limits| window.acknowledge(lock, batches, limits));
        result.unwrap_or(Err(ErrorCode::InvalidRecordState)).map_err(|code| PartitionError::Coordinator { code })?;
        let confirmation = Confirmation::request(&self.group, &mut state, key);
        if Mutant::ShareAcknowledgedBeforeWrite.is_enabled() {
            let (sender, confirmed) = oneshot::channel();
            return sender.send(()).map(|()| Confirmation(confirmed)).or(Ok(confirmation));
        }
        Ok(confirmation)
    }

    /// Reads a partition once and locks records, without waiting for new ones.
    /// The first batch is returned even if it exceeds `max_bytes`, provided that `at_least_one` is set.
    pub async fn acquire(
        &self,
        replica: &Arc<Partition>,
        demand: Demand,
        (max_bytes, at_least_one): (usize, bool),
    ) -> Result<Option<Acquisition>, PartitionError> {
        let Some((spec, watch, owner)) = self.plan_read(replica, demand, (max_bytes, at_least_one))? else {
            return Ok(None);
        };
        let key = (replica.topic.0, replica.index.0);
        let from = spec.offset.0;
        let (batches, gap_end) = match replica.fetch_from_replica(&spec, Some(&watch), false, &owner) {
            Ok(mut fetched) => {
                if !fetched.try_load() {
                    fetched = fetched.run_on_reader(&owner, FetchResult::load).await?;
                }
                let (parts, next) = fetched.loaded();
                let gap_end = if parts.is_empty() { next.min(fetched.readable_end(spec.isolation)).0 } else { from };
                (split_batches(parts, &fetched.aborted), gap_end)
            }
            // The records were deleted. If the offset is instead beyond the end of the log, nothing is skipped.
            Err(PartitionError::OffsetOutOfRange) => (Vec::new(), replica.start().0),
            Err(error) => return Err(error),
        };

        let mut state = self.group.lock();
        let is_current = state.partitions.get(&key).is_some_and(|it| Some(it.leader_epoch) == spec.leader_epoch);
        if !is_current || self.state(&mut state).is_none() {
            return Ok(None);
        }
        let lock = self.new_lock(&state.config);
        let spans = batches.iter().map(|(span, _)| *span).collect::<Vec<_>>();

        // Other fetches may have taken the room since the read was planned.
        let total = &self.broker.share_groups().set.totals.windows;
        let room = state.partitions.get_mut(&key).map_or(0, |partition| partition.memory.find_room(total));
        let ranges = self.group.change_window(&mut state, key, |window, limits| {
            let limits = DeliveryLimits { room, ..limits };
            window.skip(from, gap_end);
            let ranges = window.acquire(Lock { is_pending: true, ..lock }, from, &spans, demand, limits);
            if ranges.is_empty() && window.next_offset(limits).is_some_and(|next| next != from) {
                watch.wake(); // offsets were skipped, or another member was faster, so another read may find records
            }
            ranges
        });
        let Some(ranges) = ranges.filter(|ranges| !ranges.is_empty()) else { return Ok(None) };
        let confirmation = Confirmation::request(&self.group, &mut state, key);
        let (bytes, offsets) =
            batches.iter().fold((0, 0), |sum, (span, bytes)| (sum.0 + bytes.len(), sum.1 + span.end - span.first));
        let record_epoch = find_newest_epoch(&batches, &ranges);
        if let Some(partition) = state.partitions.get_mut(&key) {
            partition.record_bytes = Some(bytes.div_ceil(offsets.max(1) as usize));
            partition.record_epoch = partition.record_epoch.max(record_epoch);
        }
        drop(state);
        let records = join_acquired(batches, &ranges);
        replica.traffic.add(TrafficKind::BytesOut, records.len() as u64);
        Ok(Some(Acquisition { records, ranges, confirmation }))
    }

    /// Returns the next read of a partition, or `None` if its window is full, has no memory or is not loaded yet.
    fn plan_read(
        &self,
        replica: &Arc<Partition>,
        demand: Demand,
        (max_bytes, at_least_one): (usize, bool),
    ) -> Result<Option<PlannedRead>, PartitionError> {
        let key = (replica.topic.0, replica.index.0);
        let leader_epoch = replica.require_leader()?;
        let now = self.broker.now();
        let mut state = self.group.lock();
        let Some(session) = self.state(&mut state) else { return Ok(None) };
        let Some(entry) = session.partitions.get(&key) else { return Ok(None) };
        let owner = session.slot.owner().clone();
        let log_watch = Arc::clone(&entry.log_watch);
        let window_watch = Arc::clone(&entry.window_watch);
        let ShareConfig { limits, isolation, .. } = state.config;
        let partition =
            self.broker.share_groups().track_partition(&self.group, &mut state, replica, leader_epoch, &owner);
        let partition = partition.ok_or(PartitionError::Coordinator { code: ErrorCode::UnknownServerError })?;
        partition.last_used = now;
        partition.watches.arm(&window_watch);
        let Some(window) = &partition.window else { return Ok(None) };
        let room = partition.memory.find_room(&self.broker.share_groups().set.totals.windows);
        let Some(offset) = window.next_offset(DeliveryLimits { room, ..limits }) else { return Ok(None) };
        // Batches that are read but not acquired are wasted work, so read little more than the demand should need.
        let wanted =
            partition.record_bytes.map_or(usize::MAX, |size| size.saturating_mul(demand.records as usize * 5 / 4));
        let max_bytes = max_bytes.min(wanted.clamp(MIN_SHARE_READ_BYTES, MAX_SHARE_READ_BYTES));
        let offset = Offset(offset);
        let leader_epoch = Some(partition.leader_epoch);
        let spec = FetchSpec { offset, max_bytes, at_least_one, leader_epoch, last_fetched_epoch: None, isolation };
        Ok(Some((spec, log_watch, owner)))
    }

    /// Completes an acquisition, and returns whether its records may be sent now. Otherwise they become available.
    pub fn deliver(&self, key: PartitionKey, ranges: &[AcquiredRecords], is_confirmed: bool) -> bool {
        let mut state = self.group.lock();
        let lock = self.new_lock(&state.config);
        let fits = state.partitions.get(&key).is_some_and(|partition| {
            partition.window.as_ref().is_some_and(|window| partition.memory.may_deliver(window, ranges))
        });
        let is_sent = self.group.change_window(&mut state, key, |window, _| {
            let is_sent = is_confirmed && fits && window.deliver(lock, ranges);
            window.cancel(self.id, ranges);
            is_sent
        });
        is_sent == Some(true)
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Confirmation {
    /// Schedules a write of a partition's state.
    pub(super) fn request(group: &ShareGroup, state: &mut GroupState, key: PartitionKey) -> Self {
        let (waiter, confirmation) = oneshot::channel();
        group.schedule_write(state, key, Some(waiter));
        Self(confirmation)
    }

    /// Waits until the write is committed. After an error, the write may still take effect.
    pub async fn wait(self, deadline: Instant) -> Result<(), PartitionError> {
        match timeout_at(deadline, self.0).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Unconfirmed }),
            Err(_) => Err(PartitionError::Coordinator { code: ErrorCode::CoordinatorNotAvailable }),
        }
    }
}

/// Splits the result of a read into batches, and marks those that must not be delivered.
fn split_batches(parts: &[Bytes], aborted: &[AbortedTransaction]) -> Vec<(BatchSpan, Bytes)> {
    // `aborted` is sorted by marker offset, and a producer has one transaction at a time. Each producer's ranges are
    // therefore sorted and disjoint.
    let mut by_producer = BTreeMap::<_, Vec<_>>::new();
    aborted.iter().for_each(|it| by_producer.entry(it.producer).or_default().push(it.first..=it.last));
    let mut batches = Vec::new();
    for part in parts {
        let mut rest = part.clone();
        while let Some(header) = BatchHeader::parse(&rest).ok().filter(|header| header.size() <= rest.len()) {
            let is_aborted = header.attributes.is_transactional()
                && by_producer.get(&header.producer_id).is_some_and(|ranges| contains(ranges, header.base_offset));
            // As in Kafka, transaction markers are delivered, and the client acknowledges them as gaps.
            let is_deliverable = header.count > 0 && (header.attributes.is_control() || !is_aborted);
            let span = BatchSpan { first: header.base_offset.0, end: header.next_offset().0, is_deliverable };
            batches.push((span, rest.split_to(header.size())));
        }
    }
    batches
}

/// Returns whether one of the sorted, disjoint `ranges` contains `offset`.
fn contains(ranges: &[RangeInclusive<Offset>], offset: Offset) -> bool {
    let next = ranges.get(ranges.partition_point(|range| *range.end() < offset));
    next.is_some_and(|range| range.contains(&offset))
}

/// Returns the leader epoch of the last acquired record, or -1 if there is none.
fn find_newest_epoch(batches: &[(BatchSpan, Bytes)], ranges: &[AcquiredRecords]) -> i32 {
    let last_offset = ranges.last().map_or(-1, |range| range.last_offset);
    let newest = batches.iter().rfind(|(span, _)| span.first <= last_offset);
    newest.and_then(|(_, bytes)| BatchHeader::parse(bytes).ok()).map_or(-1, |header| header.leader_epoch.0)
}

/// Concatenates the batches that contain acquired records.
fn join_acquired(mut batches: Vec<(BatchSpan, Bytes)>, ranges: &[AcquiredRecords]) -> Bytes {
    let read_count = batches.len();
    batches.retain(|(span, _)| {
        let next = ranges.get(ranges.partition_point(|range| range.last_offset < span.first));
        next.is_some_and(|range| range.first_offset < span.end)
    });
    // A batch of a larger read is copied, because it would keep the whole buffer alive and count only as itself.
    if let [(_, only)] = &batches[..]
        && read_count == 1
    {
        return only.clone();
    }
    let mut joined = BytesMut::with_capacity(batches.iter().map(|(_, bytes)| bytes.len()).sum());
    batches.iter().for_each(|(_, bytes)| joined.extend_from_slice(bytes));
    joined.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acquired_batch_does_not_keep_the_rest_of_its_read_alive() {
        let read = Bytes::from(vec![7_u8; 1_000]);
        let span = |first: i64| BatchSpan { first, end: first + 1, is_deliverable: true };
        let batches = vec![(span(0), read.slice(..100)), (span(1), read.slice(100..))];
        let records = join_acquired(batches, &[AcquiredRecords::default()]);
        assert_eq!(records.len(), 100);
        assert!(read.is_unique(), "the acquired records should have their own buffer");
    }

    #[test]
    fn finds_exactly_the_offsets_of_aborted_ranges() {
        let ranges = [Offset(1)..=Offset(2), Offset(3)..=Offset(4), Offset(7)..=Offset(9)];
        let found: Vec<i64> = (0..12).filter(|offset| contains(&ranges, Offset(*offset))).collect();
        assert_eq!(found, [1, 2, 3, 4, 7, 8, 9]);
    }
}
