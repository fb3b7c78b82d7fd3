//! The task of a share group on one broker. It loads and writes the state of partitions, ends expired locks and writes
//! dead letters.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::config::ShareConfig;
use super::dead_letters;
use super::groups::{GroupState, ShareGroup, SharePartition};
use super::memory::{Stored, WriteResult};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::base::turns::run_for;
use crate::broker::Broker;
use crate::broker::limits::{SHARE_LOAD_BACKOFF, SHARE_WRITE_TIMEOUT};
use crate::config::OffsetReset;
use crate::coordinator::share::{PartitionKey, StartPosition, StoredState};
use crate::coordinator::share_window::ShareWindow;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::internal_topics::share_group_state::{ARCHIVING, AVAILABLE};
use crate::log::LogEpochEnd;
use crate::partition::{Isolation, Partition, PartitionError};

/// Maximum number of partitions whose state one request loads or writes. With the largest windows, the message still
/// fits in `MAX_PEER_MESSAGE_BYTES`.
const MAX_SHARE_STATE_REQUEST_PARTITIONS: usize = 64;

/// The delay before a request to an unavailable share coordinator is repeated.
const SHARE_RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// How often expired locks are released. A lock can therefore last this much longer than its duration.
const SHARE_SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// How long a leader keeps the state of a partition that no consumer fetches from.
const SHARE_PARTITION_IDLE: Duration = Duration::from_secs(60);

/// How often a task that waits for a read checks whether the disk has stalled. The watchdog is no more precise.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the group has neither sessions, unwritten changes nor dead letters on this broker.
pub(super) async fn run(broker: Broker, group: Arc<ShareGroup>) {
    let maintain = Box::pin(maintain_state(&broker, &group));

    // Loading and dead letters can hold another principal's turn at a worker, so they must not wait for the owner's
    // turns at this thread. The workers do their costly parts.
    tokio::select! {
        biased;
        () = run_for(&group.owner, maintain) => {}
        () = load_partitions(&broker, &group) => {}
        () = dead_letters::forward_all(&broker, &group) => {}
    }
}

/// Writes changes and ends expired locks, until the group is unused.
async fn maintain_state(broker: &Broker, group: &ShareGroup) {
    tokio::select! {
        biased;
        () = write_changes(broker, group) => {}
        () = sweep_until_unused(broker, group) => {}
    }
}

/// Resolves the group's settings again if the metadata has changed.
pub(super) fn refresh_config(broker: &Broker, group: &ShareGroup, state: &mut GroupState) {
    let image = broker.image();
    if std::mem::replace(&mut state.config_index, image.applied()) != image.applied() {
        state.config = ShareConfig::resolve(&group.id, &image, broker.settings());
    }
}

async fn sweep_until_unused(broker: &Broker, group: &ShareGroup) {
    loop {
        sleep(SHARE_SWEEP_INTERVAL).await;
        if sweep(broker, group) {
            // Check again with both locks held, so that no session or partition is added to a group without a task.
            let mut groups = broker.share_groups().set.lock();
            if group.lock().is_unused() {
                return drop(groups.remove(&group.id));
            }
        }
    }
}

/// Ends expired locks, and forgets the partitions that are no longer needed. Returns whether the group is unused.
fn sweep(broker: &Broker, group: &ShareGroup) -> bool {
    // A slow disk can hold a partition's lock, so the group's lock is released while the leaders are checked.
    let to_entry = |(key, it): (&PartitionKey, &SharePartition)| (*key, it.leader_epoch, Arc::clone(&it.replica));
    let mut deposed: Vec<_> = group.lock().partitions.iter().map(to_entry).collect();
    deposed.retain(|(_, epoch, replica)| replica.epoch_if_leader() != Some(*epoch));

    let now = broker.now();
    let mut state = group.lock();
    refresh_config(broker, group, &mut state);
    group.release(&mut state, |lock| lock.expires_at <= now && !Mutant::ShareLocksNeverExpire.is_enabled());
    for (key, epoch, _) in deposed {
        state.partitions.extract_if(key..=key, |_, partition| partition.leader_epoch == epoch).for_each(drop);
    }
    if let Some((since, is_logged @ false)) = &mut state.outage
        && now.since(*since) >= SHARE_WRITE_TIMEOUT
    {
        *is_logged = true;
        warn!(event = "share.state_unavailable", group = %group.id.escape_debug(),
            "a share group delivers no records, because its state cannot be stored; run `dohle explain cluster`");
    }
    for partition in state.partitions.values_mut().filter(|partition| partition.memory.is_awaited) {
        if partition.window.is_some() {
            partition.memory.is_awaited = false;
            partition.watches.take().for_each(|watch| watch.fire());
        } else {
            group.needs_load.notify_one();
        }
    }
    let has_sessions = !state.sessions.is_empty();
    state.partitions.retain(|_, partition| {
        let is_recent = now.since(partition.last_used) < SHARE_PARTITION_IDLE;
        let is_busy = partition.is_writing || partition.window.as_ref().is_some_and(ShareWindow::has_locks);
        is_busy || is_recent && (has_sessions || partition.has_work())
    });
    state.is_unused()
}

async fn write_changes(broker: &Broker, group: &ShareGroup) {
    loop {
        let (states, waiters) = take_changes(&mut group.lock());
        if states.is_empty() {
            group.needs_write.notified().await;
            continue;
        }
        let written: Vec<_> = states.iter().map(|(key, state)| (*key, LeaderEpoch(state.leader_epoch))).collect();
        let write = pin!(broker.share_groups().write_state(&group.id, &group.owner, states));
        let results = track_outage(broker, group, write).await;
        for (at, ((key, epoch), waiters)) in written.into_iter().zip(waiters).enumerate() {
            finish_write(group, key, epoch, waiters, results.as_ref().map(|results| results[at]));
        }
        if results.is_none() {
            sleep(SHARE_RETRY_BACKOFF).await;
        }
    }
}

/// Runs a request to the group's coordinators. The request counts as part of an outage until it has succeeded.
async fn track_outage<T>(broker: &Broker, group: &ShareGroup, request: impl Future<Output = Option<T>>) -> Option<T> {
    group.lock().outage.get_or_insert((broker.now(), false));
    request.await.inspect(|_| group.lock().outage = None)
}

type Waiters = Vec<oneshot::Sender<()>>;

/// Returns the state of the partitions to write next, and the requests that wait for each.
fn take_changes(state: &mut GroupState) -> (Vec<(PartitionKey, StoredState)>, Vec<Waiters>) {
    let mut states = Vec::new();
    let mut waiters = Vec::new();
    while states.len() < MAX_SHARE_STATE_REQUEST_PARTITIONS
        && let Some(key) = state.dirty.pop_front()
    {
        let Some(partition) = state.partitions.get_mut(&key).filter(|partition| partition.is_dirty) else { continue };
        let Some((start_offset, state_batches)) = partition.window.as_ref().map(ShareWindow::snapshot) else {
            continue;
        };
        (partition.is_dirty, partition.is_writing) = (false, true);
        let state_epoch = partition.state_epoch;
        let leader_epoch = partition.leader_epoch.0;
        let record_epoch = partition.record_epoch;
        let stored =
            StoredState { state_epoch, leader_epoch, start_offset, record_epoch, state_batches, ..Default::default() };
        states.push((key, stored));
        waiters.push(std::mem::take(&mut partition.waiters));
    }
    (states, waiters)
}

/// Handles the result of a partition's write. `result` is `None` if the coordinator was unavailable.
fn finish_write(
    group: &ShareGroup,
    key: PartitionKey,
    epoch: LeaderEpoch,
    mut waiters: Waiters,
    result: Option<WriteResult>,
) {
    // The lock is taken first, because a fetch that is woken here must see whether the coordinator is full.
    let mut state = group.lock();
    if matches!(result, Some(Ok(_))) {
        waiters.drain(..).for_each(|waiter| _ = waiter.send(()));
    }
    let Some(partition) = state.partitions.get_mut(&key).filter(|it| it.leader_epoch == epoch && it.is_writing) else {
        return;
    };
    partition.is_writing = false;
    match result {
        Some(Ok(Stored { is_full })) => partition.memory.is_coordinator_full = is_full,
        Some(Err(code)) => {
            let Partition { name, index, .. } = &*partition.replica;
            debug!(event = "share.state_fenced", group = %group.id.escape_debug(), topic = %name,
                partition = %index, %code,
                "discarded a share group's state of a partition, because it was reset or has a newer leader");
            state.partitions.remove(&key);
        }
        None => {
            partition.waiters.extend(waiters.into_iter().filter(|waiter| !waiter.is_closed()));
            group.schedule_write(&mut state, key, None);
        }
    }
}

/// A partition whose state must be loaded, with the epoch in which this broker leads it.
type Unloaded = (PartitionKey, LeaderEpoch, Arc<Partition>);

async fn load_partitions(broker: &Broker, group: &ShareGroup) {
    let total = &broker.share_groups().set.totals.windows;
    loop {
        let to_load = |(key, it): (&PartitionKey, &SharePartition)| {
            let is_due = it.window.is_none() && it.memory.should_load(total);
            is_due.then(|| (*key, it.leader_epoch, Arc::clone(&it.replica)))
        };
        let unloaded: Vec<Unloaded> = group.lock().partitions.iter().filter_map(to_load).collect();
        if unloaded.is_empty() {
            group.needs_load.notified().await;
            continue;
        }
        let mut backoff = None;
        for chunk in unloaded.chunks(MAX_SHARE_STATE_REQUEST_PARTITIONS) {
            backoff = backoff.max(match track_outage(broker, group, pin!(load(broker, group, chunk))).await {
                Some(true) => None,
                Some(false) => Some(SHARE_LOAD_BACKOFF),
                None => Some(SHARE_RETRY_BACKOFF),
            });
        }
        if let Some(backoff) = backoff {
            sleep(backoff).await;
        }
    }
}

/// Loads the partitions that have a stored state, and creates that of the others for the next attempt. Returns whether
/// every partition made progress, or `None` if a coordinator is unavailable.
async fn load(broker: &Broker, group: &ShareGroup, partitions: &[Unloaded]) -> Option<bool> {
    let share_groups = broker.share_groups();
    let states = share_groups
        .read_state(&group.id, &group.owner, partitions.iter().map(|(key, epoch, _)| (*key, *epoch)))
        .await?;
    let mut missing = Vec::new();
    let mut is_complete = true;
    for ((key, epoch, replica), stored) in partitions.iter().zip(states) {
        let stored = stored.and_then(|stored| validate(group, replica, *epoch, stored));
        let mut state = group.lock();
        let limits = state.config.limits;
        let partition = state.partitions.get_mut(key).filter(|it| it.leader_epoch == *epoch && it.window.is_none());
        match (partition, stored) {
            (None, _) => {}
            (Some(partition), Ok((stored, was_cut))) => {
                let window = ShareWindow::restore(stored.start_offset, &stored.state_batches, limits);
                if !partition.memory.try_load(&share_groups.set.totals.windows, &window) {
                    continue;
                }
                partition.state_epoch = stored.state_epoch;
                partition.record_epoch = stored.record_epoch;
                partition.window = Some(window);
                group.has_dead_letters.notify_one();
                partition.watches.take().for_each(|watch| watch.fire());
                if was_cut {
                    group.schedule_write(&mut state, *key, None);
                }
            }
            (Some(_), Err(ErrorCode::UnknownTopicOrPartition)) => missing.push((*key, *epoch, Arc::clone(replica))),
            (Some(_), Err(_)) => is_complete = false, // this broker has yet to learn that it lost leadership
        }
    }
    Some((missing.is_empty() || create_state(broker, group, missing).await?) && is_complete)
}

/// Discards the stored state of offsets whose records this leader's log has lost, and returns whether there was any.
/// New records reuse those offsets, and must be delivered.
fn validate(
    group: &ShareGroup,
    replica: &Partition,
    leader_epoch: LeaderEpoch,
    mut stored: StoredState,
) -> Result<(StoredState, bool), ErrorCode> {
    let Partition { name, index, .. } = replica;
    let offset_epoch = LeaderEpoch(stored.offset_epoch);
    if !(LeaderEpoch(0)..leader_epoch).contains(&offset_epoch) {
        // A leader never truncates its log, so only a reset can have put the offset there.
        if stored.start_offset > replica.log_ends().end.0 {
            warn!(event = "share.offset_beyond_log", group = %group.id.escape_debug(), topic = %name,
                partition = %index, offset = stored.start_offset,
                "a share group starts beyond the end of the log and will skip new records; reset its offsets");
        }
        return Ok((stored, false));
    }

    // As for a consumer's position, the records are the same up to the end of the old epoch in this log (KIP-320).
    let find_end = |epoch: LeaderEpoch| {
        replica.epoch_end(Some(leader_epoch), epoch).ok().flatten().ok_or(ErrorCode::NotLeaderOrFollower)
    };
    let valid_end = find_end(offset_epoch)?.end.0;
    let stored_end = stored.state_batches.last().map_or(stored.start_offset, |batch| batch.last_offset + 1);
    let mut cut_from = None;
    if stored_end > valid_end {
        stored.start_offset = stored.start_offset.min(valid_end);
        stored.state_batches.retain(|batch| batch.first_offset < valid_end);
        stored.state_batches.iter_mut().for_each(|batch| batch.last_offset = batch.last_offset.min(valid_end - 1));
        cut_from = Some(valid_end);
    }

    // If this log lacks the old epoch, it may have diverged before `valid_end`. Only the records' own epoch shows that.
    let record_epoch = LeaderEpoch(stored.record_epoch);
    if (LeaderEpoch(0)..leader_epoch).contains(&record_epoch) {
        let found = find_end(record_epoch)?;
        cut_from = forget_unverified_failures(&mut stored, found).or(cut_from);

        // Finished offsets stay finished, because the only safe alternative is to deliver the whole log again. Any
        // other record at such an offset was missing from an earlier leader's log, so it had already been lost once.
        if found.epoch != record_epoch {
            warn!(event = "share.divergence_unknown", group = %group.id.escape_debug(), topic = %name,
                partition = %index, before_offset = stored_end.min(valid_end),
                "a share group may skip records that an earlier leader lacked; reset its offsets to deliver them");
        }
    }

    let Some(from_offset) = cut_from else { return Ok((stored, false)) };
    warn!(event = "share.state_truncated", group = %group.id.escape_debug(), topic = %name, partition = %index,
        from_offset, old_end = stored_end,
        "discarded a share group's state of records that the partition has lost; new records reuse their offsets");
    Ok((stored, true))
}

/// Discards the delivery counts and waiting dead letters of the offsets that may now hold other records, and returns
/// the first such offset. Their records are delivered again. `found` is this log's end of the state's record epoch.
///
/// Delivered records are committed, so this discards nothing unless the partition has lost committed records.
fn forget_unverified_failures(stored: &mut StoredState, found: LogEpochEnd) -> Option<i64> {
    // A log without that epoch has diverged at an unknown offset. An epoch that retention has deleted still counts as
    // found, and ends at the start of the log.
    let has_epoch = found.epoch.0 == stored.record_epoch;
    let verified_end = if has_epoch { found.end.0 } else { 0 };
    if !has_epoch {
        stored.record_epoch = -1;
    }

    let mut first_offset = None;
    stored.state_batches.retain(|batch| {
        let is_unverified = matches!(batch.delivery_state, AVAILABLE | ARCHIVING) && batch.last_offset >= verified_end;
        if is_unverified {
            first_offset = first_offset.or(Some(batch.first_offset));
        }
        !is_unverified
    });
    first_offset
}

/// Stores the start offsets of partitions that the group has not consumed before. Returns whether all were stored.
async fn create_state(broker: &Broker, group: &ShareGroup, missing: Vec<Unloaded>) -> Option<bool> {
    // State that belongs to no group could be neither listed nor deleted.
    let members = broker.share_groups().list_topic_owners(&group.id, &group.owner).await?.members;

    // The state of a topic is charged to a principal that subscribes to it.
    let mut subscribers = BTreeMap::<&str, &str>::new();
    for member in &members {
        subscribers.extend(member.subscribed_topic_names.iter().map(|name| (name.as_str(), member.owner.as_str())));
    }

    let reset = group.lock().config.offset_reset;
    let mut by_owner = BTreeMap::<&str, Vec<_>>::new();
    for (key, epoch, replica) in &missing {
        let Some(&owner) = subscribers.get(&*replica.name) else { continue };
        if let Ok(offset) = find_start_offset(broker, replica, reset, &Owner::new(owner)).await {
            by_owner.entry(owner).or_default().push((*key, StartPosition { offset, epoch: *epoch }));
        }
    }

    let mut created = 0;
    for (owner, offsets) in by_owner {
        let codes = broker.share_groups().initialize_state(&group.id, &Owner::new(owner), offsets, None).await?;
        created += codes.iter().filter(|code| !code.is_error()).count();
        if let Some(code) = codes.into_iter().find(|code| code.is_error()) {
            warn!(event = "share.state_not_created", group = %group.id.escape_debug(), %code,
                "failed to store a share group's state, because there is too much; delete unused share groups");
        }
    }
    Some(created == missing.len())
}

async fn find_start_offset(
    broker: &Broker,
    replica: &Partition,
    reset: OffsetReset,
    owner: &Owner,
) -> Result<Offset, PartitionError> {
    let latest = || Ok(replica.latest_offset(Isolation::ReadUncommitted)?.0);
    match reset {
        OffsetReset::Earliest => Ok(replica.earliest_offset()?.0),
        OffsetReset::Latest => latest(),
        OffsetReset::ByDurationMs(ago) => {
            let time = WallMillis(broker.world().clock.now().0.saturating_sub(ago).max(0));
            // Preparing the search opens files, so it must not start on a stalled disk either.
            let find = async {
                let end = latest()?;
                let found = replica.find_timestamp(time, Isolation::ReadUncommitted, owner).await?;
                Ok(found.map_or(end, |found| found.offset.min(end)))
            };
            read_unless_stalled(broker, replica, find).await
        }
    }
}

/// Waits for a read from a replica's disk, unless that disk is stalled or has failed. A group's task serves its
/// partitions in turn, so one hung disk would otherwise stop the partitions on the other disks too.
///
/// The read has no timeout of its own, because on a disk that is merely busy, every attempt could exceed it.
pub(super) async fn read_unless_stalled<T>(
    broker: &Broker,
    replica: &Partition,
    read: impl Future<Output = Result<T, PartitionError>>,
) -> Result<T, PartitionError> {
    let log_dirs = &broker.storage().log_dirs;
    let is_responsive = |disk: usize| log_dirs.dirs()[disk].is_usable() && !log_dirs.is_stalled(disk);

    // The log can move to another disk while the read is queued on the first.
    let first_disk = log_dirs.disk_of(replica);
    let mut read = pin!(read);
    while is_responsive(first_disk) && is_responsive(log_dirs.disk_of(replica)) {
        if let Ok(result) = timeout(STALL_CHECK_INTERVAL, &mut read).await {
            return result;
        }
    }
    Err(PartitionError::Storage("the disk is stalled or has failed".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::internal_topics::share_group_state::ACKNOWLEDGED;
    use crate::kafka_wire::internal_topics::share_group_state::share_snapshot::StateBatch;

    #[test]
    fn failures_are_kept_only_where_the_log_has_the_delivered_records() {
        let batch = |(offset, delivery_state): (i64, i8)| StateBatch {
            first_offset: offset,
            last_offset: offset,
            delivery_state,
            delivery_count: 1,
            ..Default::default()
        };
        let load = |epoch: i32, end: i64| {
            let state_batches = [(5, ARCHIVING), (6, ACKNOWLEDGED), (7, AVAILABLE), (8, ARCHIVING)].map(batch).to_vec();
            let mut stored = StoredState { start_offset: 5, record_epoch: 3, state_batches, ..Default::default() };
            let found = LogEpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) };
            let first = forget_unverified_failures(&mut stored, found);
            let kept: Vec<i64> = stored.state_batches.iter().map(|batch| batch.first_offset).collect();
            (first, kept, stored.record_epoch)
        };
        assert_eq!(load(3, 9), (None, vec![5, 6, 7, 8], 3));
        assert_eq!(load(3, 7), (Some(7), vec![5, 6], 3));
        assert_eq!(load(2, 20), (Some(5), vec![6], -1));
    }
}
