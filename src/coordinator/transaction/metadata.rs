//! Defines [`TxnMetadata`], the persistent state of a transactional ID, and its state transitions.

use std::collections::BTreeSet;

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::kafka_wire::{ErrorCode, Text};
use crate::record::{TransactionMarker, TxnOutcome};

/// The first transaction version that bumps the producer epoch at the end of every transaction (KIP-890).
pub(crate) const TXN_VERSION_2: i16 = 2;

/// The timeout value of a transaction that never times out and must be ended by its producer (KIP-939).
const NO_TIMEOUT: i32 = i32::MAX;

/// Identifies a partition, even if its topic has been deleted and the name has been reused.
pub type PartitionId = (TopicId, PartitionIndex);

/// A partition that was added to a transaction.
///
/// A transaction can contain one name and index twice, if the topic was replaced while the transaction was open.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct TxnPartition {
    pub topic: Text,
    pub index: PartitionIndex,
    /// The id of the topic. It is zero in a record that Kafka wrote.
    pub topic_id: TopicId,
}

impl TxnPartition {
    pub fn id(&self) -> PartitionId {
        (self.topic_id, self.index)
    }
}

/// The outcome of a transaction, with the producer epoch and transaction version that its markers carry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Decision {
    pub producer: ProducerIdAndEpoch,
    pub is_commit: bool,
    pub version: i16,
}

impl Decision {
    pub fn marker(self, coordinator_epoch: i32) -> TransactionMarker {
        let Self { producer, is_commit, version } = self;
        TransactionMarker { producer: producer.id, epoch: producer.epoch, coordinator_epoch, is_commit, version }
    }

    pub fn of_marker(marker: &TransactionMarker) -> Self {
        let producer = ProducerIdAndEpoch { id: marker.producer, epoch: marker.epoch };
        Self { producer, is_commit: marker.is_commit, version: marker.version }
    }
}

/// The markers of ended transactions that their partitions have yet to receive.
pub(crate) type DeferredMarkers = BTreeSet<(PartitionId, Decision)>;

/// The persistent state of a transactional ID: its producer and its current or most recent transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TxnMetadata {
    pub producer: ProducerIdAndEpoch,
    /// The producer ID before the last state change. It differs from the current ID only after epoch exhaustion.
    pub previous_id: ProducerId,
    /// The producer ID to switch to when the transaction completes, if the current ID's epochs are exhausted.
    pub next_id: Option<ProducerId>,
    /// The epoch before the last bump, used to recognize retries. `None` if a new producer instance took over.
    pub last_epoch: Option<ProducerEpoch>,
    pub timeout_ms: i32,
    pub state: TxnState,
    /// The partitions added to the transaction. Empty before the transaction begins and after it completes.
    pub partitions: BTreeSet<TxnPartition>,
    pub deferred: DeferredMarkers,
    pub started: Option<WallMillis>,
    pub updated: WallMillis,
    /// The transaction version (KIP-890) used for the last transition.
    pub version: i16,
    /// The leader epoch of the coordinator that handled the last InitProducerId request.
    pub initialized_in: LeaderEpoch,
    /// The principal that sent the latest InitProducerId request, and is charged for the transactional ID.
    pub owner: Owner,
}

/// Whether a valid EndTxn request is a first attempt or a retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EndAttempt {
    First,
    /// A retry, sent because the response to the first attempt was lost or delayed.
    Retry,
}

impl TxnMetadata {
    /// Creates the state of a new transactional ID.
    pub fn new(id: ProducerId, timeout_ms: i32, now: WallMillis) -> Self {
        Self {
            producer: ProducerIdAndEpoch::first(id),
            previous_id: id,
            next_id: None,
            last_epoch: None,
            timeout_ms,
            state: TxnState::Empty,
            partitions: BTreeSet::new(),
            deferred: DeferredMarkers::new(),
            started: None,
            updated: now,
            version: 0,
            initialized_in: LeaderEpoch(0),
            owner: Owner::CLUSTER,
        }
    }

    /// Returns whether the log may have lost later records of the current producer, given its last unclean election.
    pub fn is_outdated(&self, unclean_epoch: Option<LeaderEpoch>) -> bool {
        Some(self.initialized_in) < unclean_epoch
    }

    /// Like [`Self::is_outdated`], but for any of [`Self::producer_ids`]. A loss may be why an ID was replaced.
    pub fn may_lack_records_of(&self, producer: ProducerId, unclean_epoch: Option<LeaderEpoch>) -> bool {
        producer != self.producer.id || self.is_outdated(unclean_epoch)
    }

    /// Returns the current producer ID, and those of the deferred markers. An ID can occur several times.
    pub fn producer_ids(&self) -> impl Iterator<Item = ProducerId> {
        self.deferred.iter().map(|(_, decision)| decision.producer.id).chain([self.producer.id])
    }

    /// Returns the timeout in milliseconds, or `None` if no transaction is ongoing or it never times out.
    pub fn timeout(&self) -> Option<u64> {
        let can_expire = self.state == TxnState::Ongoing && self.timeout_ms != NO_TIMEOUT;
        let can_expire = can_expire && !Mutant::TransactionTimeoutIgnored.is_enabled();
        can_expire.then(|| self.timeout_ms.max(0).unsigned_abs().into())
    }

    /// Returns the producer ID and epoch that apply after the transaction completes.
    pub fn successor(&self) -> ProducerIdAndEpoch {
        self.next_id.map_or(self.producer, ProducerIdAndEpoch::first)
    }

    /// Returns the transaction's outcome while its markers are being written.
    pub fn decision(&self) -> Option<Decision> {
        let TxnState::Prepare(outcome) = self.state else { return None };
        Some(Decision { producer: self.producer, is_commit: outcome == TxnOutcome::Commit, version: self.version })
    }

    /// Returns whether the transaction includes this partition of any topic that has had the name.
    pub fn includes(&self, topic: &Text, index: PartitionIndex) -> bool {
        let first = TxnPartition { topic: topic.clone(), index, topic_id: TopicId::default() };
        self.partitions.range(first..).next().is_some_and(|found| found.topic == *topic && found.index == index)
    }

    /// Returns whether a partition has yet to receive the marker of an earlier transaction.
    pub fn has_deferred_marker(&self, partition: PartitionId) -> bool {
        self.deferred_marker(partition).is_some()
    }

    /// Returns the outcome of that transaction. There is at most one, because the partition can join no other.
    pub fn deferred_marker(&self, partition: PartitionId) -> Option<Decision> {
        let producer = ProducerIdAndEpoch { id: ProducerId(i64::MIN), epoch: ProducerEpoch(i16::MIN) };
        let first = (partition, Decision { producer, is_commit: false, version: i16::MIN });
        let (found, decision) = self.deferred.range(first..).next()?;
        (*found == partition).then_some(*decision)
    }

    /// Fails with CONCURRENT_TRANSACTIONS while the transaction is being committed or aborted.
    pub fn check_not_ending(&self) -> Result<(), ErrorCode> {
        let is_ending = matches!(self.state, TxnState::Prepare(_));
        if is_ending { Err(ErrorCode::ConcurrentTransactions) } else { Ok(()) }
    }

    /// Checks that `client` matches the current producer ID and epoch.
    pub fn check_producer(&self, client: ProducerIdAndEpoch) -> Result<(), ErrorCode> {
        if client.id != self.producer.id {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        let is_current = client.epoch == self.producer.epoch || Mutant::ReplacedProducerGoesOn.is_enabled();
        if is_current { Ok(()) } else { Err(ErrorCode::ProducerFenced) }
    }

    /// Returns whether one epoch bump from `client` leads to the current producer ID and epoch.
    pub fn follows(&self, client: ProducerIdAndEpoch) -> bool {
        let current = self.producer;
        let has_next_epoch = current.id == client.id && current.epoch.0.checked_sub(1) == Some(client.epoch.0);
        let has_new_id = current == ProducerIdAndEpoch::first(current.id) && client.epoch == MAX_EPOCH;
        has_next_epoch || has_new_id && current.id != client.id && self.previous_id == client.id
    }

    /// Returns whether `client` holds the epoch that the last transaction's commit or abort replaced. If not, a request
    /// with the previous epoch comes from a fenced producer.
    fn was_bumped_from(&self, client: ProducerIdAndEpoch) -> bool {
        self.version >= TXN_VERSION_2 && self.follows(client)
    }

    /// Validates an EndTxn request from a client that expects an epoch bump (transaction version 2):
    ///
    /// | | abort | abort retry | commit | commit retry |
    /// |---|---|---|---|---|
    /// | Ongoing | allowed | PRODUCER_FENCED | allowed | PRODUCER_FENCED |
    /// | Empty | allowed | PRODUCER_FENCED | INVALID_TXN_STATE | PRODUCER_FENCED |
    /// | CompleteAbort | allowed | already done | INVALID_TXN_STATE | INVALID_TXN_STATE |
    /// | CompleteCommit | allowed | INVALID_TXN_STATE | INVALID_TXN_STATE | already done |
    ///
    /// A retry is a request with the previous epoch. An abort is allowed without an ongoing transaction, because a
    /// client may not know whether any of its writes started one.
    pub fn validate_end(&self, client: ProducerIdAndEpoch, outcome: TxnOutcome) -> Result<EndAttempt, ErrorCode> {
        match self.state {
            TxnState::Prepare(decided) if self.was_bumped_from(client) && decided == outcome => Ok(EndAttempt::Retry),
            TxnState::Prepare(_) => Err(ErrorCode::ConcurrentTransactions),
            TxnState::Complete(decided) if self.was_bumped_from(client) => {
                if decided == outcome {
                    Ok(EndAttempt::Retry)
                } else {
                    Err(ErrorCode::InvalidTxnState)
                }
            }
            state => {
                self.check_producer(client)?;
                let may_end = state == TxnState::Ongoing || outcome == TxnOutcome::Abort;
                if may_end { Ok(EndAttempt::First) } else { Err(ErrorCode::InvalidTxnState) }
            }
        }
    }

    /// Validates an EndTxn request from a client that expects no epoch bump. A retry must request the same outcome.
    pub fn validate_end_v1(&self, client: ProducerIdAndEpoch, outcome: TxnOutcome) -> Result<EndAttempt, ErrorCode> {
        self.check_producer(client)?;
        match self.state {
            TxnState::Ongoing => Ok(EndAttempt::First),
            TxnState::Prepare(decided) | TxnState::Complete(decided) if decided == outcome => Ok(EndAttempt::Retry),
            _ => Err(ErrorCode::InvalidTxnState),
        }
    }

    /// Returns the state after an InitProducerId request: `producer` owns the transactional ID and has no transaction.
    pub fn reinitialize(
        &self,
        producer: ProducerIdAndEpoch,
        last_epoch: Option<ProducerEpoch>,
        timeout_ms: i32,
        now: WallMillis,
    ) -> Self {
        Self {
            producer,
            previous_id: self.producer.id,
            last_epoch,
            timeout_ms,
            state: TxnState::Empty,
            partitions: BTreeSet::new(),
            started: None,
            updated: now,
            ..self.clone()
        }
    }

    /// Returns the state after adding partitions, which starts a transaction if none is ongoing.
    pub fn add_partitions(&self, partitions: BTreeSet<TxnPartition>, version: i16, now: WallMillis) -> Self {
        let started = if self.state == TxnState::Ongoing { self.started } else { Some(now) };
        Self {
            previous_id: self.producer.id,
            state: TxnState::Ongoing,
            partitions: self.partitions.iter().cloned().chain(partitions).collect(),
            started,
            updated: now,
            version,
            ..self.clone()
        }
    }

    /// Returns the PrepareCommit or PrepareAbort state with a bumped epoch. Pass `next_id` if the epochs are exhausted.
    pub fn prepare_end(&self, outcome: TxnOutcome, next_id: Option<ProducerId>, now: WallMillis) -> Self {
        Self {
            producer: self.producer.bump(),
            next_id,
            last_epoch: Some(self.producer.epoch),
            version: TXN_VERSION_2,
            ..self.prepare_end_v1(outcome, now)
        }
    }

    /// Returns the PrepareCommit or PrepareAbort state without bumping the producer epoch.
    pub fn prepare_end_v1(&self, outcome: TxnOutcome, now: WallMillis) -> Self {
        Self {
            previous_id: self.producer.id,
            state: TxnState::Prepare(outcome),
            started: if self.state == TxnState::Ongoing { self.started } else { Some(now) },
            updated: now,
            version: 0,
            ..self.clone()
        }
    }

    /// Returns the CompleteCommit or CompleteAbort state, which follows once all transaction markers are written.
    pub fn complete(&self, outcome: TxnOutcome, now: WallMillis) -> Self {
        Self {
            producer: self.successor(),
            previous_id: self.producer.id,
            next_id: None,
            state: TxnState::Complete(outcome),
            partitions: BTreeSet::new(),
            updated: now,
            ..self.clone()
        }
    }
}

/// The highest epoch that a producer can get. `i16::MAX` is reserved for the marker that fences the producer.
pub(crate) const MAX_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

/// The ID and epoch of the producer that owns a transactional ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ProducerIdAndEpoch {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

impl ProducerIdAndEpoch {
    /// Returns `id` with epoch 0.
    pub fn first(id: ProducerId) -> Self {
        Self { id, epoch: ProducerEpoch(0) }
    }

    /// Returns the same ID with the next epoch.
    pub(crate) fn bump(self) -> Self {
        Self { epoch: ProducerEpoch(self.epoch.0.saturating_add(1)), ..self }
    }

    /// Returns whether all epochs are used up, so that the next bump needs a new producer ID.
    pub(crate) fn is_exhausted(self) -> bool {
        self.epoch >= MAX_EPOCH
    }
}

/// The state of a transactional ID's current or most recent transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TxnState {
    /// The producer has not started a transaction yet.
    Empty,
    Ongoing,
    /// The outcome is decided, and the markers are being written.
    Prepare(TxnOutcome),
    Complete(TxnOutcome),
}

/// Kafka's transaction states, indexed by their numeric ID in `__transaction_state` records. `Dead` and
/// `PrepareEpochFence` never appear in records: Kafka uses them only in memory, and this broker does not use them.
const STATES: [(&str, Option<TxnState>); 8] = [
    ("Empty", Some(TxnState::Empty)),
    ("Ongoing", Some(TxnState::Ongoing)),
    ("PrepareCommit", Some(TxnState::Prepare(TxnOutcome::Commit))),
    ("PrepareAbort", Some(TxnState::Prepare(TxnOutcome::Abort))),
    ("CompleteCommit", Some(TxnState::Complete(TxnOutcome::Commit))),
    ("CompleteAbort", Some(TxnState::Complete(TxnOutcome::Abort))),
    ("Dead", None),
    ("PrepareEpochFence", None),
];

impl TxnState {
    /// Returns the state that has this ID in the log.
    pub fn from_id(id: i8) -> Option<Self> {
        STATES.get(usize::try_from(id).ok()?)?.1
    }

    pub fn id(self) -> i8 {
        self.index() as i8
    }

    pub fn name(self) -> &'static str {
        STATES[self.index()].0
    }

    /// Returns whether Kafka has a transaction state with this name.
    pub fn is_valid_name(name: &str) -> bool {
        STATES.iter().any(|(known, _)| *known == name)
    }

    fn index(self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Ongoing => 1,
            Self::Prepare(TxnOutcome::Commit) => 2,
            Self::Prepare(TxnOutcome::Abort) => 3,
            Self::Complete(TxnOutcome::Commit) => 4,
            Self::Complete(TxnOutcome::Abort) => 5,
        }
    }
}
