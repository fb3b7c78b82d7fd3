//! Defines [`Partition`] and the state behind its lock: the log, the replica's role and the waiting requests.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard, OnceLock, Weak};

use tokio::sync::oneshot;

use super::context::BrokerContext;
use super::read::tail_memory::TailShare;
use super::read::watch::Watches;
use super::readers::Readers;
use super::roles::send_queue::StreamQueues;
use super::tiering::lead_state::TieringState;
use super::traffic::Traffic;
use super::write::appends::ParkedAppends;
use super::{AckSink, PartitionError, TopicSettings};
use crate::base::ids::{LeaderEpoch, LogEnd, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId};
use crate::base::ledger::{Charge, Owner};
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::log::{Fingerprint, Log, TxnIndexCount};
use crate::metadata::mirrors::PartitionWriter;
use crate::metadata::remote::RemoteLog;
use crate::metadata::saved_start::{SavedStart, TieringPhase};
use crate::replication_rules::follower::{Follower, FollowerEffects, Watermarks};
use crate::replication_rules::leader::{Leader, LeaderAssignment, LeaderEffects};
use crate::replication_rules::producers::Producers;
use crate::replication_rules::verifications::Verifications;
use crate::replication_rules::waiters::ProduceWaiters;
use crate::replication_rules::{EpochEnd, EpochLookup, LogOffsets, StreamId};

/// The partitions with something to send on one follower connection.
pub(crate) type SendQueue = StreamQueues<Arc<Partition>>;

/// A partition replica hosted on this broker.
pub struct Partition {
    pub topic: TopicId,
    pub name: Arc<str>,
    pub index: PartitionIndex,
    /// The owner of the topic when this replica was opened. It is not set for a topic of the cluster.
    pub(super) owner: OnceLock<Owner>,
    /// The log directory that holds the log. It has its own lock, so that reading it never waits for a disk.
    pub(super) log_dir: Mutex<Arc<Path>>,
    pub traffic: Traffic,
    pub(crate) readers: Readers,
    pub(super) context: Arc<BrokerContext>,
    pub(super) state: std::sync::Mutex<PartitionInner>,
    /// Set while this replica is damaged. It has its own lock, so that reading it never waits for a disk.
    pub(super) damage: Mutex<Option<Damage>>,
    /// A reference to this partition, for the reads that continue after the call that started them.
    this: Weak<Self>,
    /// Keeps flushes from overlapping, because only one of two concurrent syncs would see an I/O error. Truncations
    /// hold it too. This lock must be acquired before `state`.
    flush_lock: Mutex<()>,
}

/// The kind of a replica's damage.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Damage {
    /// Records are corrupt or gone, which does not change by waiting.
    Lost,
    /// A read has failed, and the next step of reading the log again is due at `due`.
    Unreadable {
        /// The offsets that remain to be read, or `None` before the first step. Later records need no check.
        unchecked: Option<Range<Offset>>,
        due: Millis,
    },
}

/// The mutable state of a partition, protected by the partition lock.
pub(super) struct PartitionInner {
    pub(super) log: Log,
    pub(super) tail: TailShare,
    pub(super) role: Role,
    pub(super) settings: TopicSettings,
    /// The remote log that the metadata records, unless it is removed. It is set before the role of the same image.
    pub(super) remote: Option<RemoteLog>,
    /// The only source of the batches that this replica may append as the leader (`write/mirror.rs`).
    pub(super) writer: PartitionWriter,
    /// The name of the mirror to which the topic is linked, for error messages.
    pub(super) mirror: Option<Arc<str>>,
    /// The end of the batches that another cluster may have written, as of the last promotion or adoption (M8).
    pub(super) copied_end: Option<LogEnd>,
    /// The end of the log at its adoption as a stray. A transaction that was open then may be a clone's.
    pub(super) adopted_end: Option<LogEnd>,
    pub(super) producers: Producers,
    /// The charge to the topic's owner for `producers`.
    pub(super) producer_charge: Charge,
    pub(super) verifications: Verifications,
    /// The produce requests that are waiting for the high watermark to pass their records.
    pub(super) commit_waiters: ProduceWaiters<oneshot::Sender<Result<(), PartitionError>>>,
    /// The appends that are waiting for this replica to become the leader.
    pub(super) parked: ParkedAppends,
    /// The subscriptions of readers that are waiting for the high watermark to advance.
    pub(super) watches: Watches,
    /// The subscriptions of `read_committed` consumers that are blocked by an open transaction.
    pub(super) txn_watches: Watches,
    /// Whether a consumer may be waiting for records while this replica is a follower.
    pub(super) has_follower_readers: bool,
    pub(super) maintenance: MaintenanceState,
    pub(super) saved_start: SavedStart,
    /// The index of the latest applied metadata in which this partition's tiering had ended, or 0.
    pub(super) untiered_at: MetadataIndex,
    pub(super) tiering: TieringState,
    /// Set when a write fails for lack of disk space. A follower does not reopen its stream until space is freed.
    pub(super) is_disk_full: bool,
    /// The time before which a follower opens no stream, because it has just run out of file descriptors or memory.
    pub(super) follow_after: Millis,
    /// Whether a `PartitionEffect::SaveExpiry` is queued or running. A follower opens no stream until it is done.
    pub(super) is_saving_expiry: bool,
    /// Set while a coordinator uses this partition as its log, and must therefore be its only writer.
    pub(super) has_coordinator: bool,
    /// Set once the failure of this log or its log directory has been reported to the broker.
    pub(super) failure_reported: bool,
    /// The number of log truncations. A reader that replays the log must restart when this changes.
    pub(super) truncations: u64,
    /// The truncation or reset that a worker is making durable, if any.
    pub(super) truncation: Option<Box<Truncation>>,
    /// The current leader and its epoch, used to redirect clients that contact the wrong broker.
    pub(super) leader_hint: Option<(NodeId, LeaderEpoch)>,
    /// The leadership to take up once the log continues the remote log (`tiering/restart.rs`).
    pub(super) awaited_lead: Option<Box<LeaderAssignment>>,
    /// Whether a `PartitionEffect::Restart` is queued or running.
    pub(super) is_restarting: bool,
}

/// The scheduling state of a partition's flushes, retention checks and compaction.
#[derive(Default)]
pub(super) struct MaintenanceState {
    pub(super) flush_requested: bool,
    /// The deadline for flushing the oldest unflushed record.
    pub(super) flush_at: Option<Millis>,
    /// Whether a maintenance run has been requested and has not started yet.
    pub(super) run_requested: bool,
    /// Whether the next run must write the epoch file. A reactor must not do that, as one request can trim many logs.
    pub(super) was_trimmed: bool,
    /// Whether a future maintenance run is already scheduled for this log.
    pub(super) run_scheduled: bool,
    /// Whether the next run is due within `PARTITION_IDLE`, which is soon enough to look for old transactions.
    pub(super) runs_soon: bool,
    /// Whether the log was used since the last maintenance run.
    pub(super) used: bool,
    /// The number of consecutive runs that found the log unused, modulo `IDLE_PERIODS_PER_FLUSH`.
    pub(super) idle_runs: u8,
    /// The time of the next retention check, if there may be something to delete.
    pub(super) retention_check_at: Option<Millis>,
    /// The base offset of the active segment when compaction last failed or made no progress.
    pub(super) compaction_stalled_at: Option<Offset>,
    /// When this replica learned the current offset up to which all replicas are compacted.
    pub(super) all_cleaned_at: Millis,
}

pub(super) enum Role {
    Leading(LeaderState),
    Following(FollowerState),
    /// A placeholder that is stored only while the replica is switching between leader and follower.
    Changing,
}

/// The state that exists only while this replica is the leader.
pub(super) struct LeaderState {
    pub(super) core: Leader,
    /// The actions that the state machine has requested. They all run before the partition lock is released.
    pub(super) effects: LeaderEffects,
    pub(super) streams: Vec<LeaderStream>,
    /// The DeleteRecords requests that are waiting for the followers to advance their log start offsets.
    pub(super) delete_waiters: Vec<DeleteWaiter>,
}

/// The state that exists only while this replica follows a leader or waits for an election.
pub(super) struct FollowerState {
    pub(super) core: Follower,
    /// The state machine's pending effects. Empty whenever the partition lock is free.
    pub(super) effects: FollowerEffects,
    /// The connection that carries the most recently opened stream.
    pub(super) acks: Option<Arc<dyn AckSink>>,
}

/// An adapter that lets the replica state machines look up a log's leader epochs.
pub(super) struct LogEpochs<'a>(pub(super) &'a Log);

pub(super) fn log_ends(log: &Log) -> LogOffsets {
    let flushed_end = log.recovery_point().min(log.log_end());
    LogOffsets { log_start: log.log_start(), end: log.log_end(), flushed_end, cleaned_to: log.cleaned_to() }
}

/// A truncation or reset that can no longer be cancelled and is not durable yet.
#[derive(Default)]
pub(super) struct Truncation {
    /// The reset whose checkpoint is being written, if any.
    pub(super) reset: Option<PendingReset>,
    /// Whether the follower tried to open a stream, and must be asked to try again.
    pub(super) is_open_deferred: bool,
}

pub(super) struct PendingReset {
    pub(super) at: Offset,
    /// The leadership to take up after the reset.
    pub(super) deferred_lead: Option<LeaderAssignment>,
}

/// The leader's state for one follower's open replication stream.
pub(super) struct LeaderStream {
    pub(super) id: StreamId,
    pub(super) queue: Arc<SendQueue>,
    /// The end of the follower's log when it opened the stream.
    pub(super) opened_at: Offset,
    pub(super) sent_end: Offset,
    pub(super) sent: Watermarks,
    /// Whether the stream is queued to send records or has a send in progress. Prevents queueing it twice.
    pub(super) is_queued: bool,
    /// Whether the stream is queued to send its watermarks.
    pub(super) are_marks_queued: bool,
}

/// A DeleteRecords request that is waiting for all live replicas to delete the records below `before`.
pub(super) struct DeleteWaiter {
    pub(super) before: Offset,
    pub(super) done: oneshot::Sender<Result<(), PartitionError>>,
}

impl EpochLookup for LogEpochs<'_> {
    fn end_offset_for(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let epochs = self.0.epochs();
        let later = epochs.partition_point(|entry| entry.epoch <= epoch);
        let found = epochs.get(later.checked_sub(1)?)?;
        Some(EpochEnd { epoch: found.epoch, end: epochs.get(later).map_or(self.0.log_end(), |next| next.start) })
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        let last = self.0.log_end().0.checked_sub(1).filter(|last| *last >= self.0.log_start().0)?;
        self.0.epoch_at(Offset(last))
    }

    fn compacted_to(&self) -> Offset {
        self.0.compacted_to()
    }

    fn expired_to(&self) -> Offset {
        self.0.expired_to()
    }
}

impl Partition {
    /// Creates a partition from an opened log. The replica starts as a follower without a leader.
    pub fn new(
        context: Arc<BrokerContext>,
        (topic, name, index): (TopicId, Arc<str>, PartitionIndex),
        log: Log,
        mut producers: Producers,
        high_watermark: Offset,
        settings: TopicSettings,
    ) -> Arc<Self> {
        let ends = log_ends(&log);
        if ends.end < high_watermark {
            tracing::warn!(
                event = "log.recovered_below_high_watermark",
                topic = %name, partition = %index,
                records = high_watermark.0 - ends.end.0, log_end = %ends.end, %high_watermark,
                "recovered a log that ends below its high watermark; this replica lost committed records"
            );
        }
        let high_watermark = high_watermark.max(ends.log_start).min(ends.end);
        producers.on_high_watermark(high_watermark);
        let log_dir = Mutex::new(log.log_dir().into());
        let state = PartitionInner {
            log,
            tail: TailShare::new(&context.tail_memory),
            role: Role::follower(Follower::new(ends, high_watermark)),
            settings,
            remote: None,
            writer: PartitionWriter::Clients,
            mirror: None,
            copied_end: None,
            adopted_end: None,
            producer_charge: context.producer_memory.charge_replica(&name, producers.len()),
            producers,
            verifications: Verifications::default(),
            commit_waiters: ProduceWaiters::default(),
            parked: ParkedAppends::default(),
            watches: Watches::default(),
            txn_watches: Watches::default(),
            has_follower_readers: false,
            maintenance: MaintenanceState::default(),
            saved_start: SavedStart::NONE,
            untiered_at: MetadataIndex(0),
            tiering: TieringState::default(),
            is_disk_full: false,
            follow_after: Millis(0),
            is_saving_expiry: false,
            has_coordinator: false,
            failure_reported: false,
            truncations: 0,
            truncation: None,
            leader_hint: None,
            awaited_lead: None,
            is_restarting: false,
        };
        let traffic = Traffic::default();
        let state = std::sync::Mutex::new(state);
        Arc::new_cyclic(|this| Self {
            topic,
            name,
            index,
            owner: OnceLock::new(),
            log_dir,
            traffic,
            readers: Readers::default(),
            context,
            state,
            damage: Mutex::default(),
            this: Weak::clone(this),
            flush_lock: Mutex::default(),
        })
    }

    pub(super) fn to_arc(&self) -> Arc<Self> {
        self.this.upgrade().expect("a partition that is borrowed should still have an owner")
    }

    /// Locks the partition's state.
    ///
    /// # Panics
    /// Panics and stops the node if the lock is poisoned, because the state may be inconsistent.
    pub(super) fn lock(&self) -> MutexGuard<'_, PartitionInner> {
        self.state.lock().unwrap_or_else(|_| {
            let reason = format!("a panic left partition {}-{} in an inconsistent state", self.name, self.index);
            self.context.world.executor.failure().report(reason.clone());
            panic!("{reason}")
        })
    }

    /// Waits for a running flush to finish, and prevents others until the guard is dropped.
    pub(super) fn lock_flush(&self) -> MutexGuard<'_, ()> {
        self.flush_lock.lock()
    }

    /// Returns the owner in whose turns this replica is replicated and flushed.
    pub(crate) fn owner(&self) -> Owner {
        self.owner.get().cloned().unwrap_or_default()
    }

    /// Returns the log directory that contains this partition's directory.
    pub fn log_dir(&self) -> Arc<Path> {
        Arc::clone(&self.log_dir.lock())
    }

    /// Returns the directory that holds the partition's log.
    pub fn dir(&self) -> PathBuf {
        self.lock().log.dir().to_path_buf()
    }

    /// Returns the offsets to checkpoint: high watermark, recovery point, log start offset and cleaner offset.
    pub fn checkpoint(&self) -> [Offset; 4] {
        let state = self.lock();
        let log = &state.log;
        // A periodic checkpoint must not undo the one that a reset has just written.
        if let Some(at) = state.pending_reset() {
            return [state.role.high_watermark().min(at), Offset(0), at, log.cleaned_to()];
        }
        [state.role.high_watermark(), log.recovery_point(), log.log_start(), log.cleaned_to()]
    }

    /// Returns the offset below which records may be compacted while a checkpoint has this recovery point.
    pub(crate) fn may_compact_to(&self, recovery_point: Offset) -> Offset {
        let state = self.lock();
        let compacted_to = state.log.compacted_to();
        if state.settings.cleanup.compact.is_none() {
            return compacted_to;
        }

        // A pass covers only segments that are flushed and sealed.
        compacted_to.max(recovery_point.min(state.log.active_base()))
    }

    /// Returns the offset below which tombstones and transaction markers may have expired, for a checkpoint.
    pub(crate) fn expired_to(&self) -> Offset {
        self.lock().log.expired_to()
    }

    /// Returns what a checkpoint saves about this range of flushed records, so that a recovery can check them.
    pub(crate) fn summarize(&self, flushed: Range<Offset>) -> (TxnIndexCount, Fingerprint) {
        let state = self.lock();
        (state.log.count_txn_indexes(flushed.clone()), state.log.fingerprint(flushed))
    }

    /// Returns the leader epoch if this replica is the leader.
    pub fn epoch_if_leader(&self) -> Option<LeaderEpoch> {
        match &self.lock().role {
            Role::Leading(leader) => Some(leader.core.leader_epoch()),
            _ => None,
        }
    }

    /// Returns whether this replica leads, and has advanced the high watermark since its leader epoch began.
    pub fn has_committed_as_leader(&self) -> bool {
        matches!(&self.lock().role, Role::Leading(leader) if leader.core.has_committed_in_own_epoch())
    }

    pub fn log_ends(&self) -> LogOffsets {
        log_ends(&self.lock().log)
    }

    /// Returns the leader epoch in which `offset` was written, if that offset is within the log.
    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let state = self.lock();
        state.log.epoch_at(offset).filter(|_| offset < state.log.log_end())
    }

    /// Returns the log's last leader epoch and end offset. Leader elections use these values to compare replicas.
    pub fn end_with_epoch(&self) -> LogEnd {
        let state = self.lock();
        match state.pending_reset() {
            // An election must not count on records that are about to be discarded.
            Some(offset) => LogEnd { offset, ..LogEnd::EMPTY },
            None => state.log.end_with_epoch(),
        }
    }

    /// Returns the high watermark minus the last stable offset.
    pub(crate) fn last_stable_offset_lag(&self) -> i64 {
        let state = self.lock();
        (state.role.high_watermark().0 - state.last_stable_offset().0).max(0)
    }

    pub fn settings(&self) -> TopicSettings {
        self.lock().settings
    }
}

impl PartitionInner {
    /// Returns the offsets that a leader sends to its followers with the records.
    pub(super) fn watermarks(&self) -> Watermarks {
        // T4: if this log starts after the remote end, followers may have the only copies of the records in between.
        let local_start = self.log.log_start();
        let log_start = self.remote.map_or(local_start, |remote| local_start.min(remote.end()));

        // T6: in the other phases, followers take the start from the metadata, or need none.
        let saved_start = match self.saved_start.tiering {
            TieringPhase::Ended => self.saved_start,
            _ => SavedStart::NONE.outdating(self.saved_start.outdated_before),
        };
        let all_cleaned_to = self.all_cleaned_to();
        Watermarks { high_watermark: self.role.high_watermark(), log_start, saved_start, all_cleaned_to }
    }

    /// Returns the offset up to which every replica is known to have compacted its log. See replication rule R15.
    pub(super) fn all_cleaned_to(&self) -> Offset {
        match &self.role {
            Role::Leading(leader) => leader.core.all_cleaned_to(),
            Role::Following(follower) => follower.core.all_cleaned_to(),
            Role::Changing => Offset(0),
        }
    }

    /// Returns the offset below which all records are replicated and no transaction is open.
    pub(super) fn last_stable_offset(&self) -> Offset {
        self.producers.last_stable_offset(self.role.high_watermark(), self.log.log_start())
    }
}
