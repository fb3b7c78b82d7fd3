//! Appends the batches of produce requests to their partitions, and waits for the outcomes.
//!
//! Pipelined requests often arrive together. Their batches for one partition are appended in a single write, so the
//! fixed costs of a write and of the work that follows it are paid only once.
//!
//! A partition's batches are appended in the order in which they were pushed, even if a worker has to decompress some
//! of them first. Each append has the outcome that it would have had alone, unless it would overtake a rejected batch
//! (`sequence_gaps.rs`).
//!
//! If there is no memory for a batch that grows (`growth.rs`), the batches before it are appended early. That releases
//! all memory that the connection holds, so it can safely wait for more. If the wait reaches its limit, the batch
//! fails with a retriable error.
//!
//! An append may have to create files, and a request may list thousands of partitions. Appends therefore stop between
//! two writes once a time slice is spent, and continue after the reactor has run its other tasks.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::iter::Peekable;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;
use std::vec::IntoIter;

use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::base::ledger::Owner;
use crate::base::time_slice::TimeSlice;
use crate::kafka_wire::ErrorCode;
use crate::partition::{AppendResult, NotLeaderReason, ParkedAppend, Partition, PartitionError};
use crate::record::check::{SchemaIds, Validation};
use crate::record::{Batch, BatchHeader, RecordError};
use crate::replication_rules::leader::Acks;
use crate::server::kafka::auth::TopicRef;
use crate::server::kafka::limits::MAX_PARKED;
use crate::server::kafka::listener_context::{Decompressed, DecompressionPool, ListenerContext, QueuedBatch};
use crate::server::kafka::produce::growth::{GrowthReservation, max_wait};
use crate::server::kafka::produce::schema_validation::SchemaValidator;
use crate::server::kafka::produce::sequence_gaps::SequenceGaps;

/// Maximum number of appends batched under one partition lock. This exceeds what clients usually have in flight.
const MAX_BATCHED_APPENDS: usize = 64;

/// Batches to be appended to partitions. The index of an append counts all that were pushed before it.
pub(crate) struct Appends {
    /// The outcomes of the first appends, if `append_validated` has already made them.
    early_outcomes: Vec<Result<AppendOutcome, ProduceError>>,
    /// The remaining appends.
    appends: VecDeque<Append>,
    /// The appends that `append_for_slice` has taken from `appends`.
    started: Option<SortedAppends>,
    /// The batches that still have to be decompressed and validated.
    compressed: VecDeque<QueuedBatch>,
    /// The schema ids that still have to be validated, each with the index of its append.
    schema_ids: Vec<(usize, SchemaIds)>,
    /// The memory reserved for results of `decompress` that are larger than the batches that the client sent.
    growth: Vec<GrowthReservation>,
    /// The total time for which `decompress` has waited for memory.
    waited: Duration,
}

struct Append {
    partition: Arc<Partition>,
    header: BatchHeader,
    /// The validated batch, or the reason for rejecting it.
    batch: Result<Batch, ProduceError>,
    acks: Acks,
}

impl Append {
    /// Returns whether `Appends::reject` was called for this append.
    fn is_rejected(&self) -> bool {
        matches!(
            self.batch,
            Err(ProduceError::Code(_) | ProduceError::Partition(PartitionError::UnknownOutcome { .. }))
        )
    }
}

/// The reason why a batch was not appended.
pub enum ProduceError {
    Partition(PartitionError),
    Code(ErrorCode),
}

impl ProduceError {
    /// Returns whether clients retry the batch after this error.
    pub(crate) fn is_retriable(&self) -> bool {
        match self {
            Self::Partition(error) => error.code().is_retriable(),
            Self::Code(code) => code.is_retriable(),
        }
    }
}

impl From<PartitionError> for ProduceError {
    fn from(error: PartitionError) -> Self {
        Self::Partition(error)
    }
}

impl From<RecordError> for ProduceError {
    fn from(error: RecordError) -> Self {
        Self::Partition(error.into())
    }
}

impl Appends {
    pub fn with_capacity(appends: usize) -> Self {
        Self {
            early_outcomes: Vec::new(),
            appends: VecDeque::with_capacity(appends),
            started: None,
            compressed: VecDeque::new(),
            schema_ids: Vec::new(),
            growth: Vec::new(),
            waited: Duration::ZERO,
        }
    }

    /// Returns the index that the next pushed append will have.
    pub fn next_index(&self) -> usize {
        self.early_outcomes.len() + self.appends.len()
    }

    fn append_mut(&mut self, index: usize) -> &mut Append {
        &mut self.appends[index - self.early_outcomes.len()]
    }

    pub fn push(&mut self, partition: Arc<Partition>, batch: Validation, acks: Acks, timeout_ms: i32) {
        let header = *batch.header();
        let batch = match batch {
            Validation::Done(batch, ids) => {
                self.add_schema_ids(self.next_index(), ids);
                Ok(batch)
            }
            Validation::Deferred(compressed) => {
                let queued = QueuedBatch::new(self.next_index(), compressed, max_wait(acks, timeout_ms));
                self.compressed.push_back(queued);
                Err(RecordError::Compressed.into()) // a placeholder until the batch is decompressed
            }
        };
        self.appends.push_back(Append { partition, header, batch, acks });
    }

    fn add_schema_ids(&mut self, index: usize, ids: SchemaIds) {
        if !ids.is_empty() {
            self.schema_ids.push((index, ids));
        }
    }

    /// Returns whether `decompress` and `validate_schemas` must be called before the batches can be appended.
    pub fn needs_validation(&self) -> bool {
        !self.compressed.is_empty() || !self.schema_ids.is_empty()
    }

    /// Returns the total time for which `decompress` has waited for memory.
    pub fn waited(&self) -> Duration {
        self.waited
    }

    /// Decompresses and validates the deferred batches on `pool`, up to the first for which there is no memory. If any
    /// remain, call `append_validated` before calling this again. That call waits for the memory, or fails the batch.
    pub async fn decompress(&mut self, pool: &DecompressionPool, owner: &Owner) {
        let Some(first) = self.compressed.front() else { return };
        let mut reserved = None;
        if first.lacks_memory() {
            reserved = pool.wait_for_memory(owner, first, &mut self.waited).await;
            if reserved.is_none() {
                self.reject_first_queued();
                return;
            }
        }

        let results = pool.decompress_while_memory_lasts(owner, &mut self.compressed, reserved).await;
        for Decompressed { index, result, growth } in results {
            // A batch stays rejected if `reject` was called while it waited for memory.
            if self.append_mut(index).is_rejected() {
                continue;
            }
            self.growth.extend(growth);
            self.append_mut(index).batch = match result {
                Ok((batch, ids)) => {
                    self.add_schema_ids(index, ids);
                    Ok(batch)
                }
                Err(error) => Err(error.into()),
            };
        }
    }

    /// Fails the first deferred batch for lack of memory, unless it has another error already.
    fn reject_first_queued(&mut self) {
        let Some(queued) = self.compressed.pop_front() else { return };
        if !self.append_mut(queued.index).is_rejected() {
            // The producer retries after this error, and knows that nothing was written. `track_gap` keeps its later
            // batches from overtaking this one.
            self.reject(queued.index, ErrorCode::NotEnoughReplicas);
        }
    }

    /// Looks up the schema ids of the batches that have not been rejected, and rejects those that do not pass.
    pub async fn validate_schemas(&mut self, listener: &ListenerContext) {
        let mut validator = None;
        for (index, ids) in std::mem::take(&mut self.schema_ids) {
            let append = self.append_mut(index);
            let validator = validator.get_or_insert_with(|| SchemaValidator::new(listener));
            if append.batch.is_ok()
                && let Err(error) = validator.validate(&append.partition, ids).await
            {
                append.batch = Err(error.into());
            }
        }
    }

    /// Fails the append at this index with `code`.
    pub fn reject(&mut self, index: usize, code: ErrorCode) {
        let append = self.append_mut(index);
        let producer = append.header.producer_id;

        // No retry can succeed before an operator has acted, so the producer gets a message that names the command.
        let needs_operator = code == ErrorCode::NotEnoughReplicas && append.partition.is_rejecting(producer);
        let error = if needs_operator {
            ProduceError::Partition(PartitionError::UnknownOutcome { producer })
        } else {
            ProduceError::Code(code)
        };
        append.batch = Err(error);
    }

    /// Appends the batches before the first one that still needs `decompress`, and releases all reserved memory.
    /// Their transactions and schema ids must have been checked.
    pub async fn append_validated(&mut self, writer: &Owner, gaps: &RefCell<SequenceGaps>) {
        let end = self.compressed.front().map_or(self.next_index(), |queued| queued.index);
        let count = end - self.early_outcomes.len();
        let mut validated = SortedAppends::new(self.appends.drain(..count));
        while !validated.append_for_slice(writer, gaps) {
            yield_now().await;
        }

        for mut outcome in validated.into_outcomes() {
            if let Err(error) = &mut outcome {
                shorten_record_errors(error);
            }
            self.early_outcomes.push(outcome);
        }
        self.growth.clear();
    }

    /// Appends the remaining batches until a time slice is spent, and returns whether all are done. They must have been
    /// validated. Afterwards, only this method and `into_outcomes` may be called.
    pub fn append_for_slice(&mut self, writer: &Owner, gaps: &RefCell<SequenceGaps>) -> bool {
        let started =
            self.started.get_or_insert_with(|| SortedAppends::new(std::mem::take(&mut self.appends).into_iter()));
        started.append_for_slice(writer, gaps)
    }

    /// Returns the outcomes of all batches in the order in which they were pushed, once `append_for_slice` is done.
    pub fn into_outcomes(self) -> impl Iterator<Item = Result<AppendOutcome, ProduceError>> {
        let appended = self.started.expect("the batches should have been appended");
        self.early_outcomes.into_iter().chain(appended.into_outcomes())
    }
}

/// Keeps only the first invalid record of each kind, which preserves the error code. The full list can be far larger
/// than its batch, so it must not outlive the memory that was reserved for it.
fn shorten_record_errors(error: &mut ProduceError) {
    let ProduceError::Partition(PartitionError::Record(RecordError::Rejected(records))) = error else { return };
    let mut kinds = Vec::new();
    records.retain(|record| {
        let kind = discriminant(&record.reason);
        let is_first = !kinds.contains(&kind);
        if is_first {
            kinds.push(kind);
        }
        is_first
    });
    records.shrink_to_fit();
}

/// The immediate outcome of an append.
pub(crate) enum AppendOutcome {
    Done(AppendResult),
    Pending(PendingAppend),
}

/// The event that an unfinished append is waiting for.
pub(crate) enum PendingAppend {
    /// The records were appended and are waiting to be committed.
    Commit(AppendResult, oneshot::Receiver<Result<(), PartitionError>>),
    /// This replica is not the leader yet. The records will be appended once it is.
    Leadership(ParkedAppend),
}

/// The deadlines of a produce request.
#[derive(Clone, Copy)]
pub(crate) struct ProduceDeadlines {
    commit: Instant,
    /// The deadline for this replica to become the leader.
    leadership: Instant,
}

impl ProduceDeadlines {
    pub fn new(timeout_ms: i32) -> Self {
        let now = Instant::now();
        let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        Self { commit: now + timeout, leadership: now + MAX_PARKED }
    }
}

/// Validated batches that are being appended, one partition after the other.
struct SortedAppends {
    /// The appends that have no outcome yet, each with its index in `outcomes`.
    remaining: Peekable<IntoIter<(usize, Append)>>,
    outcomes: Vec<Option<Result<AppendOutcome, ProduceError>>>,
}

impl SortedAppends {
    fn new(appends: impl Iterator<Item = Append>) -> Self {
        let mut appends: Vec<(usize, Append)> = appends.enumerate().collect();
        let outcomes = appends.iter().map(|_| None).collect();
        // The sort is stable, so the batches of a partition keep their order.
        appends.sort_by_key(|(_, append)| (append.partition.topic, append.partition.index));
        Self { remaining: appends.into_iter().peekable(), outcomes }
    }

    /// Appends until a time slice is spent, and returns whether all batches have an outcome.
    fn append_for_slice(&mut self, writer: &Owner, gaps: &RefCell<SequenceGaps>) -> bool {
        let mut gaps = gaps.borrow_mut();
        let mut slice = TimeSlice::default();
        while let Some((index, first)) = self.remaining.next() {
            self.append_together(index, first, writer, &mut gaps);
            if self.remaining.peek().is_some() && slice.is_spent() {
                return false;
            }
        }
        true
    }

    /// Appends `first`, together with the following batches that can share its write.
    fn append_together(&mut self, index: usize, first: Append, writer: &Owner, gaps: &mut SequenceGaps) {
        let Append { partition, header, batch, acks } = first;
        // A batch is parked (held until this replica leads) only if it has a response to delay, so not with acks=0.
        let parks = acks != Acks::None && partition.awaits_leader();
        // The sequence number of a parked batch is checked later, when the batch is appended.
        let mut check_gap = |batch: &Batch| if parks { Ok(()) } else { gaps.check(&partition, batch) };
        let batch = match batch.and_then(|batch| Ok(check_gap(&batch).map(|()| batch)?)) {
            Ok(batch) => batch,
            Err(failure) => {
                self.outcomes[index] = Some(track_gap(Err(failure), &partition, &header, gaps));
                return;
            }
        };
        let mut headers = vec![(index, header)];
        let mut batches = vec![batch];
        let mut can_join = |next: &Append| {
            let is_same_target = Arc::ptr_eq(&next.partition, &partition) && next.acks == acks;
            is_same_target && next.batch.as_ref().is_ok_and(|batch| check_gap(batch).is_ok())
        };
        while headers.len() < MAX_BATCHED_APPENDS
            && let Some((index, Append { header, batch: Ok(batch), .. })) =
                self.remaining.next_if(|(_, next)| can_join(next))
        {
            headers.push((index, header));
            batches.push(batch);
        }
        let appended =
            if parks { park(&partition, batches, acks, writer) } else { append(&partition, batches, acks, writer) };
        for ((index, header), outcome) in headers.into_iter().zip(appended) {
            self.outcomes[index] = Some(track_gap(outcome.map_err(ProduceError::from), &partition, &header, gaps));
        }
    }

    /// Returns the outcomes in the order in which `new` has received the batches.
    fn into_outcomes(self) -> impl Iterator<Item = Result<AppendOutcome, ProduceError>> {
        self.outcomes.into_iter().map(|outcome| outcome.expect("every append should have an outcome"))
    }
}

/// Keeps later batches from overtaking this one if it will be retried or awaits a leader. Returns `outcome` as is.
fn track_gap(
    outcome: Result<AppendOutcome, ProduceError>,
    partition: &Partition,
    header: &BatchHeader,
    gaps: &mut SequenceGaps,
) -> Result<AppendOutcome, ProduceError> {
    if outcome.as_ref().map_or_else(ProduceError::is_retriable, |it| {
        matches!(it, AppendOutcome::Pending(PendingAppend::Leadership(_)))
    }) {
        gaps.record(TopicRef::Id(partition.topic.0), partition.index, header);
    }
    outcome
}

fn park(
    partition: &Arc<Partition>,
    batches: Vec<Batch>,
    acks: Acks,
    writer: &Owner,
) -> Vec<Result<AppendOutcome, PartitionError>> {
    let park =
        |batch| Ok(AppendOutcome::Pending(PendingAppend::Leadership(partition.park(vec![batch], acks, writer)?)));
    batches.into_iter().map(park).collect()
}

fn append(
    partition: &Arc<Partition>,
    batches: Vec<Batch>,
    acks: Acks,
    writer: &Owner,
) -> Vec<Result<AppendOutcome, PartitionError>> {
    let produced = partition.produce_each(batches, acks, writer).into_iter();
    produced.map(|produced| produced.map(AppendOutcome::new)).collect()
}

impl AppendOutcome {
    fn new(mut produced: AppendResult) -> Self {
        match produced.committed.take() {
            Some(committed) => Self::Pending(PendingAppend::Commit(produced, committed)),
            None => Self::Done(produced),
        }
    }
}

impl PendingAppend {
    pub async fn wait(self, deadlines: ProduceDeadlines) -> Result<AppendResult, PartitionError> {
        match self {
            Self::Commit(produced, committed) => wait_for_commit(committed, deadlines).await.map(|()| produced),
            Self::Leadership(mut parked) => {
                let result = timeout_at(deadlines.leadership, parked.outcome()).await;
                let mut produced = result.unwrap_or_else(|_| parked.cancel())?;
                if let Some(committed) = produced.committed.take() {
                    wait_for_commit(committed, deadlines).await?;
                }
                Ok(produced)
            }
        }
    }
}

async fn wait_for_commit(
    committed: oneshot::Receiver<Result<(), PartitionError>>,
    deadlines: ProduceDeadlines,
) -> Result<(), PartitionError> {
    tokio::select! {
        biased;
        // The sender is dropped when the partition is removed from this broker.
        outcome = committed => {
            outcome.unwrap_or(Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Removed }))
        }
        () = sleep_until(deadlines.commit) => Err(PartitionError::RequestTimedOut),
    }
}
