//! A shard: the core of a coordinator beside one partition of its topic, and how far that is replayed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tracing::{debug, warn};

use super::alarm::{Alarm, ChangedTopics};
use super::asking::{Told, Waiting};
use super::cores::{Core, Step};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use crate::base::limits::{COORDINATOR_LOAD_MS_MAX, COORDINATOR_REPLAY_BYTES, COORDINATOR_UNCOMMITTED_RECORDS_MAX};
use crate::base::mutants::Mutant;
use crate::coordinator::{Answer, AppendError, CoordinatorLog, LogRecord, RequestId};
use crate::metadata::Image;
use crate::partition::{BrokerContext, Partition, PartitionError, ReplayRange, Watch};
use crate::record::{
    Batch, BatchBuilder, EndTxnMarker, NO_SEQUENCE, Record, RecordError, TransactionMarker, TxnOutcome,
};

/// What one partition of an internal topic says is coordinated.
pub struct Shard<C: Core> {
    pub(in crate::broker) partition: Arc<Partition>,
    pub(super) context: Arc<BrokerContext>,
    of_core: Arc<C::Context>,
    image: watch::Receiver<Arc<Image>>,
    /// Fires when a standby has something to replay.
    pub(super) watch: Arc<Watch>,
    pub(super) alarm: Arc<Alarm>,
    state: Mutex<State<C>>,
}

pub(super) struct State<C: Core> {
    pub phase: Phase,
    pub core: C,
    /// Everything before this offset is in `core`.
    replayed: Offset,
    /// Of the partition, when this was replayed.
    truncations: u64,
    /// Requests that came before the shard was loaded.
    pub queued: Vec<Waiting<C>>,
    /// Requests that the core answers later.
    pub parked: BTreeMap<RequestId, oneshot::Sender<Told<C::Response>>>,
    next_request: u64,
}

/// What a shard may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// It has not looked at its partition yet.
    New,
    /// Its partition is led elsewhere, or nowhere.
    Standby,
    /// Its partition is led here, and not all of it is replayed.
    Loading(LeaderEpoch),
    Active(LeaderEpoch),
}

impl<C: Core> State<C> {
    fn new() -> Self {
        Self {
            phase: Phase::New,
            core: C::default(),
            replayed: Offset(0),
            truncations: 0,
            queued: Vec::new(),
            parked: BTreeMap::new(),
            next_request: 0,
        }
    }

    pub fn next_request(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request)
    }

    /// Forgets everything but who waits for it to load.
    fn start_over(&mut self) {
        let queued = std::mem::take(&mut self.queued);
        *self = Self { queued, next_request: self.next_request, ..Self::new() };
    }
}

impl<C: Core> Shard<C> {
    pub(super) fn new(
        partition: Arc<Partition>,
        context: Arc<BrokerContext>,
        of_core: Arc<C::Context>,
        image: watch::Receiver<Arc<Image>>,
        watch: Arc<Watch>,
        alarm: Arc<Alarm>,
    ) -> Self {
        Self { partition, context, of_core, image, watch, alarm, state: Mutex::new(State::new()) }
    }

    /// # Panics
    /// When somebody has panicked under the lock: the core may be half changed, and this ends the node.
    pub(super) fn lock(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock().unwrap_or_else(|_| {
            let partition = &self.partition;
            let why =
                format!("a panic has left the coordinator of {}-{} half changed", partition.name, partition.index);
            self.context.world.executor.failure().tell(why.clone());
            panic!("{why}")
        })
    }

    /// Brings the shard in line with its partition: replays what there is, takes over or gives up. Waits for the disk.
    pub(super) fn advance(&self) {
        loop {
            let led = self.partition.led_epoch();
            let watch = led.is_none().then_some(&self.watch);
            let range = self.partition.replay_range(watch);
            let from = self.begin(led, &range);
            let is_to_lead = led.is_some() && !Mutant::CoordinatorLoadsHalf.lives();
            let until = if is_to_lead { range.log_end } else { range.high_watermark };
            let is_done = match from {
                Some(from) if from < until => !self.replay(from, until),
                Some(_) => led.is_none_or(|epoch| self.take_over(epoch, until)),
                None => true,
            };
            if is_done {
                return;
            }
        }
    }

    pub(super) fn is_led_here(&self) -> bool {
        self.partition.led_epoch().is_some()
    }

    /// Whether it has to look at its partition: that has changed hands, or could not be read.
    pub(super) fn is_behind(&self) -> bool {
        let led = self.partition.led_epoch();
        let Some(state) = self.at_rest() else { return true };
        match (led, state.phase) {
            (None, Phase::Standby) => false,
            (Some(led), Phase::Active(epoch)) => led != epoch,
            _ => true,
        }
    }

    /// Fails all waiting requests with NOT_COORDINATOR if this broker no longer leads the partition.
    pub(super) fn send_on(&self) {
        if !self.is_led_here() {
            let mut state = self.lock();
            state.queued.clear();
            state.parked.clear();
        }
    }

    /// Its partition is no more, or cannot be used: whoever waits has to look for another coordinator.
    pub(super) fn close(&self) {
        *self.lock() = State::new();
    }

    /// Prepares for replaying, and says from where; nothing if the shard is active already.
    fn begin(&self, led: Option<LeaderEpoch>, range: &ReplayRange) -> Option<Offset> {
        let mut state = self.lock();
        if led.is_some_and(|epoch| state.phase == Phase::Active(epoch)) {
            return None;
        }
        if Mutant::CoordinatorStateKept.lives() && matches!(state.phase, Phase::Active(_)) {
            state.phase = led.map_or(state.phase, Phase::Active);
            return None;
        }
        let was_active = matches!(state.phase, Phase::Active(_));
        // What was replayed while this node led may not have been committed.
        let is_ahead = led.is_none() && state.replayed > range.high_watermark;
        if was_active || is_ahead || state.truncations != range.truncations {
            state.start_over();
        }
        state.truncations = range.truncations;
        state.phase = led.map_or(Phase::Standby, Phase::Loading);
        state.replayed = state.replayed.max(range.log_start);
        Some(state.replayed)
    }

    /// Replays some of the log; false if it could not be read, which is tried again after a while.
    fn replay(&self, from: Offset, until: Offset) -> bool {
        let replay = match self.partition.read_for_replay(from, until, COORDINATOR_REPLAY_BYTES) {
            Ok(replay) => replay,
            Err(error) => {
                let Partition { name, index, .. } = &*self.partition;
                warn!(event = "coordinator.load_failed", topic = %name, partition = %index, %error, "clients wait");
                self.alarm.ask_for(self.context.now().plus(COORDINATOR_LOAD_MS_MAX));
                return false;
            }
        };
        let mut state = self.lock();
        if state.replayed != from {
            return true; // somebody started over meanwhile
        }
        for batch in &replay.batches {
            self.take_in(&mut state.core, batch, from);
        }
        state.replayed = replay.next;
        true
    }

    /// Replays what a batch holds from an offset on. What cannot be read is left out: nothing else would ever load it.
    fn take_in(&self, core: &mut C, batch: &Batch, from: Offset) {
        let (header, producer) = (batch.header(), batch.header().producer_id);
        if let Some(marker) = EndTxnMarker::of(batch) {
            return core.replay_marker(header.base_offset, producer, marker.outcome == TxnOutcome::Commit);
        }
        let Ok(records) = batch.records() else { return };
        for Record { offset, key, value, .. } in records.filter_map(Result::ok).filter(|record| record.offset >= from) {
            let Some(key) = key.as_deref() else { continue };
            let replayed = match header.attributes.is_transactional() {
                true => core.replay_in_transaction(offset, producer, key, value.as_deref()),
                false => core.replay(offset, key, value.as_deref()),
            };
            if let Err(error) = replayed {
                let Partition { name, index, .. } = &*self.partition;
                warn!(event = "coordinator.unreadable", topic = %name, partition = %index, %error, "left out");
            }
        }
    }

    /// Becomes active if everything is replayed, and answers whoever has waited. False if there is more to do.
    fn take_over(&self, epoch: LeaderEpoch, end: Offset) -> bool {
        let mut state = self.lock();
        if state.phase != Phase::Loading(epoch) || state.replayed < end {
            return false;
        }
        state.phase = Phase::Active(epoch);
        let Partition { name, index, .. } = &*self.partition;
        debug!(event = "coordinator.active", topic = %name, partition = %index, %epoch, "its clients are served");
        self.step(&mut state, epoch, C::take_over);
        for waiting in std::mem::take(&mut state.queued) {
            waiting.run(self, &mut state, epoch);
        }
        true
    }

    /// The state, unless somebody works on it, which may take long: the thread on which this node is heard by others
    /// cannot wait for that. Whoever finds out nothing has a worker look.
    fn at_rest(&self) -> Option<MutexGuard<'_, State<C>>> {
        match self.state.try_lock() {
            Ok(state) => Some(state),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Poisoned(_)) => Some(self.lock()), // which says what has happened
        }
    }

    /// Whether `tick` has something to do. Otherwise has the driver come back in time.
    pub(super) fn is_due(&self) -> bool {
        let Some(state) = self.at_rest() else { return true };
        let next = state.core.next_deadline();
        drop(state);
        let is_due = next.is_some_and(|at| at <= self.context.now());
        if let Some(at) = next.filter(|_| !is_due) {
            self.alarm.ask_for(at);
        }
        is_due
    }

    /// Does what is due. May take long, and writes to the disk: for a worker.
    pub(super) fn tick(&self) {
        let mut state = self.lock();
        if let Phase::Active(epoch) = state.phase {
            self.step(&mut state, epoch, C::tick);
        }
    }

    /// Topics were created, deleted or have grown.
    pub(super) fn on_topics(&self, topics: &ChangedTopics) {
        let mut state = self.lock();
        let Phase::Active(epoch) = state.phase else { return };
        self.step(&mut state, epoch, |core, env| core.on_topics(env, topics));
    }

    /// Has the core take note of something, if the shard is still active in this epoch.
    pub(in crate::broker) fn tell(&self, epoch: LeaderEpoch, act: impl FnOnce(&mut C, &mut C::Env<'_>)) {
        let mut state = self.lock();
        if state.phase == Phase::Active(epoch) {
            self.step(&mut state, epoch, act);
        }
    }

    /// Completes when the log is committed up to and with this offset; false if this node stops leading first.
    pub(in crate::broker) async fn has_committed(&self, epoch: LeaderEpoch, last: Option<Offset>) -> bool {
        match last.and_then(|last| self.partition.when_committed(epoch, last)) {
            Some(committed) => matches!(committed.await, Ok(Ok(()))),
            None => true,
        }
    }

    /// Whether nobody else has taken over since. Unlike `Partition::leads_in`, it is so too while this node is cut off:
    /// for what has to go on once it is not.
    pub(in crate::broker) fn is_led_in(&self, epoch: LeaderEpoch) -> bool {
        self.partition.led_epoch() == Some(epoch)
    }

    /// Has the core do something, and hands out the answers that came of it.
    pub(super) fn step<T>(
        &self,
        state: &mut State<C>,
        epoch: LeaderEpoch,
        act: impl FnOnce(&mut C, &mut C::Env<'_>) -> T,
    ) -> T {
        let image = Arc::clone(&self.image.borrow());
        let moment = self.context.moment();
        let mut answers = Vec::new();
        let mut log = PartitionLog { partition: &self.partition, epoch, wall: moment.wall, last: None };
        let step = Step {
            broker: &self.context,
            context: self.of_core.as_ref(),
            image: &image,
            moment,
            partition: self.partition.index,
            epoch,
            log: &mut log,
            answers: &mut answers,
        };
        let outcome = state.core.step(step, act);
        if let Some(last) = log.last {
            state.replayed = last.plus(1);
        }
        for Answer { to, response, after } in answers {
            if let Some(asker) = state.parked.remove(&to) {
                drop(asker.send(self.told(response, epoch, after))); // a client that has gone needs none
            }
        }
        if let Some(at) = state.core.next_deadline() {
            self.alarm.ask_for(at);
        }
        outcome
    }
}

/// What a record of a coordinator takes at most besides its key and value.
const RECORD_HEAD_BYTES: usize = 24;

/// The partition of an active shard, as its core writes to it.
struct PartitionLog<'a> {
    partition: &'a Arc<Partition>,
    epoch: LeaderEpoch,
    wall: WallMillis,
    /// The last record that was appended.
    last: Option<Offset>,
}

impl PartitionLog<'_> {
    fn write(&mut self, mut batch: BatchBuilder, records: &[LogRecord]) -> Result<Offset, AppendError> {
        self.check_room()?;
        let value_bytes = |record: &LogRecord| record.value.as_ref().map_or(0, Bytes::len);
        batch.reserve(records.iter().map(|record| record.key.len() + value_bytes(record) + RECORD_HEAD_BYTES).sum());
        for LogRecord { key, value } in records {
            batch.push(self.wall, Some(key), value.as_deref(), &[]);
        }
        let written = self.partition.append_in(self.epoch, batch.build());
        self.written(written)
    }

    /// What is written while it cannot be committed must not grow without end.
    fn check_room(&self) -> Result<(), AppendError> {
        let range = self.partition.replay_range(None);
        let uncommitted = range.log_end.0 - range.high_watermark.0;
        if uncommitted > COORDINATOR_UNCOMMITTED_RECORDS_MAX { Err(AppendError::NotAvailable) } else { Ok(()) }
    }

    fn written(&mut self, written: Result<Offset, PartitionError>) -> Result<Offset, AppendError> {
        let last = written.map_err(|error| {
            let Partition { name, index, .. } = &**self.partition;
            debug!(event = "coordinator.not_written", topic = %name, partition = %index, %error, "a client hears it");
            append_error(&error)
        })?;
        self.last = Some(last);
        Ok(last)
    }
}

impl CoordinatorLog for PartitionLog<'_> {
    fn append(&mut self, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
        self.write(BatchBuilder::new(), &records)
    }

    fn append_unlimited(&mut self, record: LogRecord) -> Result<Offset, AppendError> {
        self.check_room()?;
        let mut batch = BatchBuilder::new();
        batch.push(self.wall, Some(&record.key), record.value.as_deref(), &[]);
        let written = self.partition.append_unlimited_in(self.epoch, batch.build());
        self.written(written)
    }

    fn append_in_transaction(
        &mut self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        records: Vec<LogRecord>,
    ) -> Result<Offset, AppendError> {
        // Its marker may have come while the coordinator of the transaction was asked: nobody would end it again.
        if self.partition.verification_needed(producer, epoch, None).is_some() {
            return Err(AppendError::NotAvailable);
        }
        self.write(BatchBuilder::transactional(producer, epoch, NO_SEQUENCE), &records)
    }

    fn append_marker(&mut self, marker: &TransactionMarker) -> Result<Offset, AppendError> {
        self.check_room()?;
        let written = self.partition.append_marker_in(self.epoch, marker);
        self.written(written)
    }
}

/// Clients of coordinators must not see errors of partitions: to them, those mean something else.
fn append_error(error: &PartitionError) -> AppendError {
    match error {
        PartitionError::Record(RecordError::TooLarge { .. }) => AppendError::TooLarge,
        PartitionError::NoSpace => AppendError::NotAvailable,
        PartitionError::InvalidProducerEpoch => AppendError::ProducerFenced,
        PartitionError::CoordinatorFenced { .. } => AppendError::CoordinatorFenced,
        _ => AppendError::NotCoordinator,
    }
}
