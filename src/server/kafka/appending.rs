//! Makes the appends of produce requests, and waits for their outcomes.
//!
//! A client that pipelines requests has several of them arrive together. What they append to one partition is written
//! at once, so that the fixed costs of a write, and of all that follows from it, are paid once.
//!
//! Invariants: a partition's appends are made in the order in which they are given here, also those whose batches a
//! worker has to open first; each has the outcome that it would have had alone, unless it would overtake one that
//! was refused (`sequence_gaps.rs`).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::base::limits::{APPENDS_TOGETHER_MAX, PARKED_MS_MAX};
use crate::partition::{NotLeaderReason, Parked, Partition, PartitionError, Produced};
use crate::record::check::{Checked, Unopened};
use crate::record::{Batch, BatchHeader, RecordError};
use crate::replica::leader::Acks;
use crate::server::kafka::access::Named;
use crate::server::kafka::batch_openers::BatchOpeners;
use crate::server::kafka::sequence_gaps::SequenceGaps;
use crate::wire::ErrorCode;

/// Batches to be appended to partitions.
pub struct Appends {
    appends: Vec<Append>,
    /// Batches that are not checked yet, and the places of their appends.
    unopened: Vec<(usize, Unopened)>,
}

struct Append {
    partition: Arc<Partition>,
    header: BatchHeader,
    /// Or why it is refused.
    batch: Result<Batch, Failure>,
    acks: Acks,
}

/// Why nothing was appended to a partition.
pub enum Failure {
    Partition(PartitionError),
    Code(ErrorCode),
}

impl Failure {
    /// Whether clients send the batch again.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Partition(error) => error.code().is_retriable(),
            Self::Code(code) => code.is_retriable(),
        }
    }
}

impl From<PartitionError> for Failure {
    fn from(error: PartitionError) -> Self {
        Self::Partition(error)
    }
}

impl From<RecordError> for Failure {
    fn from(error: RecordError) -> Self {
        Self::Partition(error.into())
    }
}

impl Appends {
    pub fn with_capacity(appends: usize) -> Self {
        Self { appends: Vec::with_capacity(appends), unopened: Vec::new() }
    }

    /// The place of the append that is pushed next.
    pub fn next_place(&self) -> usize {
        self.appends.len()
    }

    pub fn push(&mut self, partition: Arc<Partition>, batch: Checked, acks: Acks) {
        let header = *batch.header();
        let batch = match batch {
            Checked::Batch(batch) => Ok(batch),
            Checked::Unopened(unopened) => {
                self.unopened.push((self.appends.len(), unopened));
                Err(RecordError::Compressed.into()) // until it is opened
            }
        };
        self.appends.push(Append { partition, header, batch, acks });
    }

    /// Whether batches must be opened before the appends can be made.
    pub fn has_unopened(&self) -> bool {
        !self.unopened.is_empty()
    }

    /// Has workers open the batches, one after the other: between two of them, others get their turn.
    pub async fn open(&mut self, openers: &BatchOpeners) {
        for (place, unopened) in std::mem::take(&mut self.unopened) {
            self.appends[place].batch = openers.open(unopened).await.map_err(Failure::from);
        }
    }

    /// Has an append not be made.
    pub fn refuse(&mut self, place: usize, code: ErrorCode) {
        self.appends[place].batch = Err(Failure::Code(code));
    }
}

/// The immediate outcome of an append.
pub enum Appended {
    Done(Produced),
    Waits(Wait),
}

/// What an append waits for.
pub enum Wait {
    /// For the records to be committed.
    Commit(Produced, oneshot::Receiver<Result<(), PartitionError>>),
    /// For this replica to become the leader and append the records; then for them to be committed.
    Lead(Parked),
}

/// How long a request waits.
#[derive(Clone, Copy)]
pub struct Deadlines {
    committed_by: Instant,
    /// The end of the wait for a leader.
    led_by: Instant,
}

impl Deadlines {
    pub fn of(timeout_ms: i32) -> Self {
        let now = Instant::now();
        Self {
            committed_by: now + Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)),
            led_by: now + Duration::from_millis(PARKED_MS_MAX),
        }
    }
}

/// Makes appends, those to one partition together. Their outcomes come in the order of the appends.
pub fn append_all(
    Appends { appends, .. }: Appends,
    gaps: &mut SequenceGaps,
) -> impl Iterator<Item = Result<Appended, Failure>> + use<> {
    let mut outcomes: Vec<_> = appends.iter().map(|_| None).collect();
    let mut appends: Vec<_> = appends.into_iter().enumerate().collect();
    appends.sort_by_key(|(_, append)| (append.partition.topic, append.partition.index)); // keeps the order of each
    let mut appends = appends.into_iter().peekable();
    while let Some((place, Append { partition, header, batch, acks })) = appends.next() {
        // With acks=0 there is no answer that could be held back.
        let parks = acks != Acks::None && partition.awaits_leader();
        // What is parked is checked when its time has come.
        let mut in_turn = |batch: &Batch| if parks { Ok(()) } else { gaps.check(&partition, batch) };
        let batch = match batch.and_then(|batch| Ok(in_turn(&batch).map(|()| batch)?)) {
            Ok(batch) => batch,
            Err(failure) => {
                outcomes[place] = Some(noted(Err(failure), &partition, &header, gaps));
                continue;
            }
        };
        let (mut places, mut batches) = (vec![(place, header)], vec![batch]);
        let mut goes_along = |next: &Append| {
            let is_alike = Arc::ptr_eq(&next.partition, &partition) && next.acks == acks;
            is_alike && next.batch.as_ref().is_ok_and(|batch| in_turn(batch).is_ok())
        };
        while places.len() < APPENDS_TOGETHER_MAX
            && let Some((place, Append { header, batch: Ok(batch), .. })) =
                appends.next_if(|(_, next)| goes_along(next))
        {
            places.push((place, header));
            batches.push(batch);
        }
        let appended = if parks { park(&partition, batches, acks) } else { append(&partition, batches, acks) };
        for ((place, header), outcome) in places.into_iter().zip(appended) {
            outcomes[place] = Some(noted(outcome.map_err(Failure::from), &partition, &header, gaps));
        }
    }
    outcomes.into_iter().map(|outcome| outcome.expect("every append has an outcome"))
}

/// Notes a gap if this outcome leaves one.
fn noted(
    outcome: Result<Appended, Failure>,
    partition: &Partition,
    header: &BatchHeader,
    gaps: &mut SequenceGaps,
) -> Result<Appended, Failure> {
    if outcome.as_ref().map_or_else(Failure::is_retriable, |it| matches!(it, Appended::Waits(Wait::Lead(_)))) {
        gaps.note(Named::Id(partition.topic.0), partition.index, header);
    }
    outcome
}

fn park(partition: &Arc<Partition>, batches: Vec<Batch>, acks: Acks) -> Vec<Result<Appended, PartitionError>> {
    let park = |batch| Ok(Appended::Waits(Wait::Lead(partition.park(vec![batch], acks)?)));
    batches.into_iter().map(park).collect()
}

fn append(partition: &Arc<Partition>, batches: Vec<Batch>, acks: Acks) -> Vec<Result<Appended, PartitionError>> {
    let produced = partition.produce_each(batches, acks).into_iter();
    produced.map(|produced| produced.map(Appended::of)).collect()
}

impl Appended {
    fn of(mut produced: Produced) -> Self {
        match produced.committed.take() {
            Some(committed) => Self::Waits(Wait::Commit(produced, committed)),
            None => Self::Done(produced),
        }
    }
}

impl Wait {
    pub async fn outcome(self, deadlines: Deadlines) -> Result<Produced, PartitionError> {
        match self {
            Self::Commit(produced, committed) => commit(committed, deadlines).await.map(|()| produced),
            Self::Lead(mut parked) => {
                let in_time = timeout_at(deadlines.led_by, parked.outcome()).await;
                let mut produced = in_time.unwrap_or_else(|_| parked.give_up())?;
                if let Some(committed) = produced.committed.take() {
                    commit(committed, deadlines).await?;
                }
                Ok(produced)
            }
        }
    }
}

async fn commit(
    committed: oneshot::Receiver<Result<(), PartitionError>>,
    deadlines: Deadlines,
) -> Result<(), PartitionError> {
    tokio::select! {
        biased;
        // The sender is dropped when the partition has been taken away from this broker.
        outcome = committed => {
            outcome.unwrap_or(Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Removed }))
        }
        () = sleep_until(deadlines.committed_by) => Err(PartitionError::RequestTimedOut),
    }
}
