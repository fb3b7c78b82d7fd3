//! Runs a shard: the coordinator for one partition of an internal topic.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, MutexGuard, TryLockError};

use bytes::Bytes;
use tokio::sync::watch;
use tracing::{debug, warn};

use super::alarm::Alarm;
use super::backlog::Backlog;
use super::requests::{QueuedRequest, Responder};
use super::state_machine::{ChangedTopics, ShardStateMachine, StepContext};
use super::write_rates::WriteRates;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::broker::limits::COORDINATOR_LOAD_TIMEOUT;
use crate::coordinator::{AppendError, CoordinatorLog, DelayedReply, LogRecord, RequestId};
use crate::metadata::Image;
use crate::metadata::quotas::Quotas;
use crate::partition::{BrokerContext, Partition, PartitionError, ReplayRange, Watch};
use crate::record::check::MAX_STORED_EXPANDED_BYTES;
use crate::record::{
    Batch, BatchBuilder, EndTxnMarker, NO_SEQUENCE, Record, RecordError, TransactionMarker, TxnOutcome,
};

/// Bytes of log that a coordinator replays per acquisition of its lock.
const COORDINATOR_REPLAY_BYTES: usize = 1024 * 1024;

/// The longest pause between two steps of background work. A step that waited for the disk must not delay the timers.
const MAX_STEP_PAUSE_MS: u64 = 20;

/// The coordinator for one partition of an internal topic.
pub struct Shard<C: ShardStateMachine> {
    pub(in crate::broker) partition: Arc<Partition>,
    pub(super) context: Arc<BrokerContext>,
    pub(super) shared: Arc<C::Context>,
    image: watch::Receiver<Arc<Image>>,
    /// Fires when the partition has new records for this coordinator to replay while it is not the leader.
    pub(super) watch: Arc<Watch>,
    pub(super) alarm: Arc<Alarm>,
    write_rates: Arc<WriteRates>,
    /// Whether a call of `advance` is waiting for a worker.
    pub(super) is_advance_queued: AtomicBool,
    /// Whether a call of `tick` is waiting for a worker.
    pub(super) is_tick_queued: AtomicBool,
    /// Keeps replays from overlapping when the log moves to another disk, which has other workers.
    replay_lock: Mutex<()>,
    /// Held by the thread that is next in line for `state`. Without it, a thread that takes one step after another
    /// would lock `state` again before a waiting thread has woken up.
    turnstile: Mutex<()>,
    state: std::sync::Mutex<ShardState<C>>,
    /// A snapshot of the committed state and the offset after its last record, if the state machine has snapshots.
    committed: Mutex<Option<(Offset, C)>>,
}

pub(super) struct ShardState<C: ShardStateMachine> {
    pub phase: ShardPhase,
    pub machine: C,
    /// The offset of the next record to apply to the state machine.
    pub replayed: Offset,
    /// How many times the log had been truncated as of the last replay. Used to detect a new truncation.
    truncations: u64,
    /// Requests that arrived before the coordinator had loaded its state from the log.
    pub queued: Vec<QueuedRequest<C>>,
    /// Requests that the state machine will respond to later.
    pub deferred: BTreeMap<RequestId, Responder<C::Response>>,
    next_request: u64,
    backlog: Backlog,
    /// The end of the pause after a step of background work.
    paused_until: Millis,
    /// Set once the broker has discarded the shard. A replay that was already scheduled must not activate it again.
    is_closed: bool,
}

/// The lifecycle phase of a group or transaction coordinator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ShardPhase {
    /// The coordinator has not checked yet whether this broker leads its partition.
    New,
    /// Another broker leads the partition, it has no leader, or it belongs to a mirror.
    Standby,
    /// This broker leads the partition but has not replayed the whole log yet.
    Loading(LeaderEpoch),
    Active(LeaderEpoch),
}

impl<C: ShardStateMachine> ShardState<C> {
    fn new() -> Self {
        Self {
            phase: ShardPhase::New,
            machine: C::default(),
            replayed: Offset(0),
            truncations: 0,
            queued: Vec::new(),
            deferred: BTreeMap::new(),
            next_request: 0,
            backlog: Backlog::new(),
            paused_until: Millis(0),
            is_closed: false,
        }
    }

    pub fn next_request(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request)
    }

    /// Returns the time at which the state machine's next tick may run.
    fn next_deadline(&self) -> Option<Millis> {
        self.machine.next_deadline().map(|at| at.max(self.paused_until))
    }

    /// Removes the coordinator's state and returns it, but keeps the requests that are waiting for it to load.
    fn reset(&mut self) -> Self {
        let queued = std::mem::take(&mut self.queued);
        let empty = Self { queued, next_request: self.next_request, ..Self::new() };
        std::mem::replace(self, empty)
    }
}

impl<C: ShardStateMachine> Shard<C> {
    pub(super) fn new(
        partition: Arc<Partition>,
        context: Arc<BrokerContext>,
        shared: Arc<C::Context>,
        image: watch::Receiver<Arc<Image>>,
        watch: Arc<Watch>,
        alarm: Arc<Alarm>,
        write_rates: Arc<WriteRates>,
    ) -> Self {
        let state = std::sync::Mutex::new(ShardState::new());
        let committed = Mutex::default();
        let is_advance_queued = AtomicBool::new(false);
        let is_tick_queued = AtomicBool::new(false);
        let replay_lock = Mutex::default();
        let turnstile = Mutex::default();
        Self {
            partition,
            context,
            shared,
            image,
            watch,
            alarm,
            write_rates,
            is_advance_queued,
            is_tick_queued,
            replay_lock,
            turnstile,
            state,
            committed,
        }
    }

    /// # Panics
    /// Panics and stops the node if the lock is poisoned, because the state machine may be inconsistent.
    pub(super) fn lock(&self) -> MutexGuard<'_, ShardState<C>> {
        let _next_in_line = self.turnstile.lock();
        self.state.lock().unwrap_or_else(|_| {
            let name = &self.partition.name;
            let index = self.partition.index;
            let reason = format!("a panic left the coordinator of {name}-{index} in an inconsistent state");
            self.context.world.executor.failure().report(reason.clone());
            panic!("{reason}")
        })
    }

    /// Replays the log. Activates the coordinator if this broker leads its partition, else deactivates it. Blocks.
    pub(super) fn advance(&self) {
        let _replay_guard = self.replay_lock.lock();
        loop {
            let led_epoch = self.partition.epoch_if_writable();
            let watch = led_epoch.is_none().then_some(&self.watch);
            let range = self.partition.replay_range(watch);
            let from = self.begin_replay(led_epoch, &range);
            let is_leader = led_epoch.is_some() && !Mutant::CoordinatorLoadsHalf.is_enabled();
            let until = if is_leader { range.log_end } else { range.high_watermark };
            let is_done = match from {
                Some(from) if from < until => !self.replay(from, until),
                Some(end) => {
                    if end <= range.high_watermark {
                        self.publish_replayed(end);
                    }
                    led_epoch.is_none_or(|epoch| self.try_activate(epoch, until))
                }
                None => true,
            };
            if is_done {
                return;
            }
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.partition.epoch_if_leader().is_some()
    }

    /// Returns whether the coordinator must be updated, because its partition's leader changed or a log read failed.
    pub(super) fn is_behind(&self) -> bool {
        let led_epoch = self.partition.epoch_if_writable();
        let Some(state) = self.try_lock() else { return true };
        match (led_epoch, state.phase) {
            (None, ShardPhase::Standby) => false,
            (Some(led_epoch), ShardPhase::Active(epoch)) => led_epoch != epoch,
            _ => true,
        }
    }

    /// Fails all waiting requests with NOT_COORDINATOR if this broker no longer leads the partition.
    pub(super) fn fail_waiting_requests(&self) {
        if !self.is_leader() {
            let mut state = self.lock();
            state.queued.clear();
            state.deferred.clear();
        }
    }

    /// Stops the coordinator after it was disabled, or its partition was removed or went offline. Waiting clients must
    /// find another one.
    pub(super) fn close(&self) {
        let discarded = std::mem::replace(&mut *self.lock(), ShardState { is_closed: true, ..ShardState::new() });
        self.partition.set_has_coordinator(false);
        drop(discarded); // freeing a large state is slow, so the lock must be free by now
    }

    /// Prepares to replay the log. Returns the offset to start from, or `None` if the shard is active or closed.
    fn begin_replay(&self, led_epoch: Option<LeaderEpoch>, range: &ReplayRange) -> Option<Offset> {
        let mut state = self.lock();
        if state.is_closed || led_epoch.is_some_and(|epoch| state.phase == ShardPhase::Active(epoch)) {
            return None;
        }
        if Mutant::CoordinatorStateKept.is_enabled() && matches!(state.phase, ShardPhase::Active(_)) {
            state.phase = led_epoch.map_or(state.phase, ShardPhase::Active);
            return None;
        }
        let was_active = matches!(state.phase, ShardPhase::Active(_));
        // A former leader may have replayed uncommitted records past the high watermark, and must then start over.
        let is_ahead = led_epoch.is_none() && state.replayed > range.high_watermark;
        let must_reset = was_active || is_ahead || state.truncations != range.truncations;
        let discarded = must_reset.then(|| state.reset());
        state.truncations = range.truncations;
        state.phase = led_epoch.map_or(ShardPhase::Standby, ShardPhase::Loading);
        state.replayed = state.replayed.max(range.log_start);
        let from = state.replayed;

        // Freeing a large state is slow, so it happens without the lock.
        drop(state);
        drop(discarded);
        Some(from)
    }

    /// Replays the next part of the log. If the read fails, schedules a retry and returns false.
    fn replay(&self, from: Offset, until: Offset) -> bool {
        let replay = match self.partition.read_for_replay(from, until, COORDINATOR_REPLAY_BYTES) {
            Ok(replay) => replay,
            Err(error) => {
                let Partition { name, index, .. } = &*self.partition;
                warn!(
                    event = "coordinator.load_failed",
                    topic = %name,
                    partition = %index,
                    %error,
                    "failed to load a coordinator"
                );
                self.alarm.schedule(self.context.now() + COORDINATOR_LOAD_TIMEOUT);
                return false;
            }
        };
        let mut state = self.lock();
        if state.replayed != from {
            return true; // the shard was reset during the read
        }
        for batch in &replay.batches {
            self.replay_batch(&mut state.machine, batch, from);
        }
        state.replayed = replay.next;
        true
    }

    /// Applies a batch's records from offset `from` on. Undecodable records are skipped so that loading can finish.
    fn replay_batch(&self, machine: &mut C, batch: &Batch, from: Offset) {
        let header = batch.header();
        let producer = batch.header().producer_id;
        if let Some(marker) = EndTxnMarker::from_batch(batch) {
            return machine.replay_marker(header.base_offset, producer, marker.outcome == TxnOutcome::Commit);
        }
        // A batch may be compressed, by a client that wrote it while the topic was an ordinary one.
        let records = match batch.decode_records(MAX_STORED_EXPANDED_BYTES) {
            Ok(records) => records,
            Err(error) => return self.log_skipped_record(&error),
        };
        for record in records {
            match record {
                Ok(record) if record.offset < from => {}
                Ok(Record { offset, key: Some(key), value, .. }) => {
                    let replayed = match header.attributes.is_transactional() {
                        true => machine.replay_in_transaction(offset, producer, &key, value.as_deref()),
                        false => machine.replay(offset, &key, value.as_deref()),
                    };
                    replayed.unwrap_or_else(|error| self.log_skipped_record(&error));
                }
                Ok(_) => self.log_skipped_record(&"the record has no key"),
                Err(error) => self.log_skipped_record(&error),
            }
        }
    }

    pub(super) fn log_skipped_record(&self, error: &dyn Display) {
        let Partition { name, index, .. } = &*self.partition;
        warn!(
            event = "coordinator.record_skipped",
            topic = %name,
            partition = %index,
            %error,
            "skipped an invalid record"
        );
    }

    /// Runs `read` on the last published snapshot, which has only committed records. It never waits for a replay.
    pub(crate) fn read_committed<T>(&self, read: impl FnOnce(&C) -> T) -> Option<T> {
        self.committed.lock().as_ref().map(|(_, machine)| read(machine))
    }

    /// Like [`Self::read_committed`], but returns `None` unless the snapshot has all records before `end`.
    pub(super) fn read_committed_to<T>(&self, end: Offset, read: impl FnOnce(&C) -> T) -> Option<T> {
        self.committed.lock().as_ref().filter(|(published, _)| *published >= end).map(|(_, machine)| read(machine))
    }

    /// Publishes the replayed state if it ends at `end`, below which all records must be committed. It replaces even a
    /// later snapshot, because an unclean election may have removed that snapshot's records.
    fn publish_replayed(&self, end: Offset) {
        let state = self.lock();
        if state.replayed == end
            && let Some(snapshot) = state.machine.snapshot()
        {
            let _previous = self.committed.lock().replace((end, snapshot)); // dropped without the lock
        }
    }

    /// Publishes a committed state that ends at `end`, unless a later one has been published.
    pub(super) fn publish_if_newer(&self, end: Offset, machine: &C) {
        let mut committed = self.committed.lock();
        if committed.as_ref().is_none_or(|(published, _)| *published < end) {
            *committed = machine.snapshot().map(|snapshot| (end, snapshot));
        }
    }

    /// Activates the coordinator and runs the queued requests. Returns false if it has not finished loading.
    fn try_activate(&self, epoch: LeaderEpoch, end: Offset) -> bool {
        let mut state = self.lock();
        if state.phase != ShardPhase::Loading(epoch) || state.replayed < end {
            return false;
        }

        // Requests are queued between the steps. No replay can intervene, because the caller holds the replay lock.
        self.step(&mut state, epoch, C::activate);
        while state.machine.is_activating() {
            drop(state);
            state = self.lock();
            if state.is_closed {
                return true;
            }
            self.step(&mut state, epoch, C::activate);
        }

        state.phase = ShardPhase::Active(epoch);
        let Partition { name, index, .. } = &*self.partition;
        debug!(event = "coordinator.activated", topic = %name, partition = %index, %epoch, "loaded a coordinator");
        for request in std::mem::take(&mut state.queued) {
            request.run(self, &mut state, epoch);
        }
        true
    }

    /// Locks the state without blocking. Returns `None` if the lock is held; the caller then uses a worker thread. The
    /// lock can be held for a long time, and waiting here could delay this broker's heartbeats.
    fn try_lock(&self) -> Option<MutexGuard<'_, ShardState<C>>> {
        match self.state.try_lock() {
            Ok(state) => Some(state),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Poisoned(poisoned)) => {
                drop(poisoned); // the error holds the lock
                Some(self.lock()) // `lock` reports the poisoning
            }
        }
    }

    /// Returns whether a timer of this coordinator is due. If none is, schedules a wake-up for the next deadline.
    pub(super) fn is_due(&self) -> bool {
        let Some(state) = self.try_lock() else { return true };
        let next = state.next_deadline();
        drop(state);
        let is_due = next.is_some_and(|at| at <= self.context.now());
        if let Some(at) = next.filter(|_| !is_due) {
            self.alarm.schedule(at);
        }
        is_due
    }

    /// Runs one step of the timers and sweeps that are due. Call this on a worker, because it writes to disk.
    pub(super) fn tick(&self) {
        let mut state = self.lock();
        let ShardPhase::Active(epoch) = state.phase else { return };
        let started_at = self.context.now();
        if started_at < state.paused_until {
            return self.alarm.schedule(state.paused_until);
        }
        self.step(&mut state, epoch, C::tick);

        // If work remains, pause for as long as the step took. Otherwise each request would wait for a whole step, and
        // so would the other connections of its thread.
        if state.machine.next_deadline().is_some_and(|at| at <= started_at) {
            let now = self.context.now();
            state.paused_until = now.plus(now.ms_since(started_at).clamp(1, MAX_STEP_PAUSE_MS));
        }
    }

    /// Notifies an active state machine of topics that were created, deleted or given more partitions.
    pub(super) fn on_topics_changed(&self, topics: &ChangedTopics) {
        let mut state = self.lock();
        let ShardPhase::Active(epoch) = state.phase else { return };
        self.step(&mut state, epoch, |machine, env| machine.on_topics_changed(env, topics));
    }

    /// Runs `action` on the coordinator's state machine if the coordinator is still active in leader epoch `epoch`.
    pub(in crate::broker) fn run_if_active(&self, epoch: LeaderEpoch, action: impl FnOnce(&mut C, &mut C::Env<'_>)) {
        let mut state = self.lock();
        if state.phase == ShardPhase::Active(epoch) {
            self.step(&mut state, epoch, action);
        }
    }

    /// Waits until the log is committed through offset `last`. Returns false if this broker loses leadership first.
    pub(in crate::broker) async fn wait_for_commit(&self, epoch: LeaderEpoch, last: Option<Offset>) -> bool {
        match last.and_then(|last| self.partition.commit_waiter(epoch, last)) {
            Some(committed) => matches!(committed.await, Ok(Ok(()))),
            None => true,
        }
    }

    /// Returns whether this broker is still the leader in `epoch`. Unlike `Partition::is_leader_in`, this stays true
    /// while the broker is cut off from the cluster, so that pending work can resume once the broker reconnects.
    pub(in crate::broker) fn is_leader_in(&self, epoch: LeaderEpoch) -> bool {
        self.partition.epoch_if_leader() == Some(epoch)
    }

    /// Runs `action` on the coordinator, then delivers any responses that it produced for earlier, waiting requests.
    pub(super) fn step<T>(
        &self,
        state: &mut ShardState<C>,
        epoch: LeaderEpoch,
        action: impl FnOnce(&mut C, &mut C::Env<'_>) -> T,
    ) -> T {
        let image = Arc::clone(&self.image.borrow());
        let moment = self.context.moment();
        let mut responses = Vec::new();
        let mut log = PartitionLog {
            partition: &self.partition,
            epoch,
            wall: moment.wall,
            backlog: &mut state.backlog,
            write_rates: &self.write_rates,
            quotas: image.quotas(),
            now: moment.now,
            admitted: Owner::CLUSTER,
            is_next_exempt: false,
            last: None,
        };
        let step = StepContext {
            broker: &self.context,
            context: self.shared.as_ref(),
            image: &image,
            moment,
            partition: self.partition.index,
            epoch,
            log: &mut log,
            responses: &mut responses,
        };
        let outcome = state.machine.step(step, action);
        if let Some(last) = log.last {
            state.replayed = last.plus(1);
        }
        for DelayedReply { request_id: to, response, after } in responses {
            if let Some(respond) = state.deferred.remove(&to) {
                respond(self.defer_response(response, epoch, after));
            }
        }
        if let Some(at) = state.next_deadline() {
            self.alarm.schedule(at);
        }
        outcome
    }
}

/// The maximum number of bytes that a coordinator record needs in addition to its key and value.
const RECORD_OVERHEAD_BYTES: usize = 24;

/// The `CoordinatorLog` through which an active coordinator appends to its partition of the internal topic.
struct PartitionLog<'a> {
    partition: &'a Arc<Partition>,
    epoch: LeaderEpoch,
    wall: WallMillis,
    backlog: &'a mut Backlog,
    write_rates: &'a WriteRates,
    quotas: &'a Quotas,
    now: Millis,
    /// The last owner that was within its rate. It is not checked again, so that a request can finish its appends.
    admitted: Owner,
    /// Whether the next append is neither checked against a write rate nor counted towards one.
    is_next_exempt: bool,
    /// The offset of the last appended record.
    last: Option<Offset>,
}

impl PartitionLog<'_> {
    fn write(&mut self, owner: &Owner, batch: BatchBuilder, records: &[LogRecord]) -> Result<Offset, AppendError> {
        let payer = self.check_rate(owner)?;
        self.check_backlog()?;
        self.backlog.check_share(owner, records.len())?;
        let result = self.partition.append_in_epoch(self.epoch, self.build_batch(batch, records));
        self.finish_append(owner, result, records.len()).inspect(|_| self.charge_rate(&payer, records))
    }

    /// Fails if `owner` writes too fast. Otherwise returns the owner towards whose rate the append counts.
    fn check_rate(&mut self, owner: &Owner) -> Result<Owner, AppendError> {
        if std::mem::take(&mut self.is_next_exempt) {
            return Ok(Owner::CLUSTER);
        }
        if self.admitted != *owner {
            self.write_rates.check(self.quotas, owner, self.now)?;
            self.admitted = owner.clone();
        }
        Ok(owner.clone())
    }

    fn charge_rate(&self, owner: &Owner, records: &[LogRecord]) {
        self.write_rates.charge(self.quotas, owner, count_bytes(records), self.now);
    }

    fn build_batch(&self, mut batch: BatchBuilder, records: &[LogRecord]) -> Batch {
        batch.reserve(count_bytes(records));
        for LogRecord { key, value } in records {
            batch.push(self.wall, Some(key), value.as_deref(), &[]);
        }
        batch.build()
    }

    /// Fails if too many records are uncommitted, so that the log cannot grow without bound while commits are stalled.
    fn check_backlog(&mut self) -> Result<(), AppendError> {
        let range = self.partition.replay_range(None);
        self.backlog.update(range.high_watermark, range.log_end);
        self.backlog.check_total()
    }

    fn finish_append(
        &mut self,
        owner: &Owner,
        result: Result<Offset, PartitionError>,
        records: usize,
    ) -> Result<Offset, AppendError> {
        let last = result.map_err(|error| {
            let Partition { name, index, .. } = &**self.partition;
            debug!(
                event = "coordinator.append_failed",
                topic = %name,
                partition = %index,
                %error,
                "a coordinator failed to append records to its internal topic"
            );
            append_error(&error)
        })?;
        self.backlog.charge(owner, records, last);
        self.last = Some(last);
        Ok(last)
    }
}

impl CoordinatorLog for PartitionLog<'_> {
    fn unclean_epoch(&self) -> Option<LeaderEpoch> {
        self.partition.unclean_epoch()
    }

    fn max_batch_bytes(&self) -> usize {
        self.partition.max_message_bytes()
    }

    fn exempt_next_append(&mut self) {
        self.is_next_exempt = true;
    }

    fn count_towards_rate(&mut self, owner: &Owner, bytes: usize) {
        self.write_rates.charge(self.quotas, owner, bytes, self.now);
    }

    fn append(&mut self, owner: &Owner, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
        self.write(owner, BatchBuilder::new(), &records)
    }

    fn append_unlimited(&mut self, owner: &Owner, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
        let payer = self.check_rate(owner)?;
        self.check_backlog()?;
        let result = self.partition.append_any_size(self.epoch, self.build_batch(BatchBuilder::new(), &records));
        self.finish_append(owner, result, records.len()).inspect(|_| self.charge_rate(&payer, &records))
    }

    fn append_in_transaction(
        &mut self,
        owner: &Owner,
        producer: ProducerId,
        epoch: ProducerEpoch,
        records: Vec<LogRecord>,
    ) -> Result<Offset, AppendError> {
        // The transaction may have ended since it was verified. Appending now would open one that never ends.
        if self.partition.begin_verification(producer, epoch, None).is_some() {
            return Err(AppendError::NotAvailable);
        }
        self.write(owner, BatchBuilder::transactional(producer, epoch, NO_SEQUENCE), &records)
    }

    fn append_marker(&mut self, marker: &TransactionMarker) -> Result<Offset, AppendError> {
        self.check_backlog()?;
        let result = self.partition.append_marker_in_epoch(self.epoch, marker);
        self.finish_append(&Owner::CLUSTER, result, 1)
    }
}

/// Returns the most that the records take in a batch.
fn count_bytes(records: &[LogRecord]) -> usize {
    let value_bytes = |record: &LogRecord| record.value.as_ref().map_or(0, Bytes::len);
    records.iter().map(|record| record.key.len() + value_bytes(record) + RECORD_OVERHEAD_BYTES).sum()
}

/// Converts a partition's error to a coordinator's error. The partition's error code would mislead the client.
fn append_error(error: &PartitionError) -> AppendError {
    match error {
        PartitionError::Record(RecordError::TooLarge { .. }) => AppendError::TooLarge,
        PartitionError::NoSpace | PartitionError::OutOfResources => AppendError::NotAvailable,
        PartitionError::InvalidProducerEpoch => AppendError::ProducerFenced,
        PartitionError::CoordinatorFenced { .. } => AppendError::CoordinatorFenced,
        _ => AppendError::NotCoordinator,
    }
}
