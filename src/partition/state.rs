//! What a partition is: its log, its role, and who waits for it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

use super::appends::ParkedAppends;
use super::context::BrokerContext;
use super::offers::Offers;
use super::tail_memory::TailShare;
use super::traffic::Traffic;
use super::watch::Watches;
use super::{PartitionError, TopicSettings};
use crate::base::ids::{LeaderEpoch, LogEnd, NodeId, Offset, PartitionIndex, TopicId};
use crate::base::time::Millis;
use crate::log::Log;
use crate::replica::epochs::{EpochEnd, EpochLookup};
use crate::replica::follower::{Follower, FollowerEffects, Marks};
use crate::replica::leader::{Leader, LeaderEffects};
use crate::replica::producers::Producers;
use crate::replica::verifications::Verifications;
use crate::replica::waiters::ProduceWaiters;
use crate::replica::{LogEnds, StreamId};

/// The partitions with something to send on one connection to a follower.
pub type LaneQueue = Offers<Arc<Partition>>;

/// A partition that this node has a replica of.
pub struct Partition {
    pub topic: TopicId,
    pub name: Arc<str>,
    pub index: PartitionIndex,
    /// Where its log lies.
    pub folder: PathBuf,
    pub traffic: Arc<Traffic>,
    pub(super) context: Arc<BrokerContext>,
    pub(super) state: Mutex<State>,
    /// Held while the role changes, and while the log is started over: then, for a moment, its checkpoints speak of a
    /// log that only a follower may have. Taken before `state`.
    role_changes: Mutex<()>,
}

/// All that the lock protects.
pub(super) struct State {
    pub(super) log: Log,
    pub(super) tail: TailShare,
    pub(super) role: Role,
    pub(super) settings: TopicSettings,
    pub(super) producers: Producers,
    pub(super) verifications: Verifications,
    /// Producers that wait for the high watermark.
    pub(super) writers: ProduceWaiters<oneshot::Sender<Result<(), PartitionError>>>,
    /// Appends that wait for this replica to lead.
    pub(super) parked: ParkedAppends,
    /// Consumers that want to know when there is something new.
    pub(super) watches: Watches,
    /// Those of them that read only what is settled, and wait behind an open transaction.
    pub(super) held_up: Watches,
    pub(super) maintenance: Maintenance,
    /// Something could not be appended for want of room. A replica that follows does not ask for it again before there
    /// is some.
    pub(super) wants_room: bool,
    /// The broker was told that the log has failed, or that its whole log dir has.
    pub(super) is_given_up: bool,
    /// How often records were cut off its end: who has read some has to begin again.
    pub(super) truncations: u64,
    /// Who leads, for those who come to the wrong broker.
    pub(super) leader_hint: Option<(NodeId, LeaderEpoch)>,
}

/// Flushes, upkeep and compaction: what of them is under way or due.
#[derive(Default)]
pub(super) struct Maintenance {
    pub(super) flush_is_due: bool,
    /// When the oldest record that is not durable has waited long enough.
    pub(super) flush_at: Option<Millis>,
    /// Upkeep has been asked for.
    pub(super) upkeep_is_due: bool,
    /// Upkeep will look at the log by itself.
    pub(super) in_upkeep: bool,
    /// The log was used since upkeep last looked at it.
    pub(super) used: bool,
    /// When retention is enforced next, if there may be something to delete.
    pub(super) retention_check_at: Option<Millis>,
    /// Where the active segment began when compaction last failed.
    pub(super) not_compacted_at: Option<Offset>,
}

pub(super) enum Role {
    Leading(LeaderState),
    Following(FollowerState),
    /// Only while a role changes hands, within one call.
    Changing,
}

/// What there is only while this replica leads.
pub(super) struct LeaderState {
    pub(super) core: Leader,
    /// What the core wants done; empty whenever the lock is free.
    pub(super) effects: LeaderEffects,
    pub(super) streams: Vec<Stream>,
    /// Who waits for a deletion on all replicas.
    pub(super) deleters: Vec<Deleter>,
}

/// What there is only while it follows, or waits for a leader.
pub(super) struct FollowerState {
    pub(super) core: Follower,
    /// What the core wants done; empty whenever the lock is free.
    pub(super) effects: FollowerEffects,
}

/// A log's leader epochs, as the cores look them up.
pub(super) struct Epochs<'a>(pub(super) &'a Log);

pub(super) fn ends_of(log: &Log) -> LogEnds {
    LogEnds { log_start: log.log_start(), end: log.log_end(), flushed_end: log.recovery_point().min(log.log_end()) }
}

/// A follower's open stream.
pub(super) struct Stream {
    pub(super) id: StreamId,
    pub(super) lane: Arc<LaneQueue>,
    pub(super) sent_end: Offset,
    pub(super) sent: Marks,
    /// It is in the lane's queue, or what was read for it is being sent: it is not queued again meanwhile.
    pub(super) offered: bool,
}

/// Somebody waits until all replicas that are heard have deleted what lies before an offset.
pub(super) struct Deleter {
    pub(super) before: Offset,
    pub(super) done: oneshot::Sender<Result<(), PartitionError>>,
}

impl EpochLookup for Epochs<'_> {
    fn end_offset_for(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let known = self.0.epochs();
        let later = known.partition_point(|entry| entry.epoch <= epoch);
        let found = known.get(later.checked_sub(1)?)?;
        Some(EpochEnd { epoch: found.epoch, end: known.get(later).map_or(self.0.log_end(), |next| next.start) })
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        let last = self.0.log_end().0.checked_sub(1).filter(|last| *last >= self.0.log_start().0)?;
        self.0.epoch_at(Offset(last))
    }

    fn compacted_to(&self) -> Offset {
        self.0.compacted_to()
    }
}

impl Partition {
    /// A replica with the log as it was opened; it follows nobody yet.
    pub fn new(
        context: Arc<BrokerContext>,
        (topic, name, index): (TopicId, Arc<str>, PartitionIndex),
        log: Log,
        mut producers: Producers,
        high_watermark: Offset,
        settings: TopicSettings,
    ) -> Arc<Self> {
        let ends = ends_of(&log);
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
        let folder = log.folder().to_path_buf();
        let state = State {
            log,
            tail: TailShare::of(&context.tail_memory),
            role: Role::follower(Follower::new(ends, high_watermark)),
            settings,
            producers,
            verifications: Verifications::default(),
            writers: ProduceWaiters::default(),
            parked: ParkedAppends::default(),
            watches: Watches::default(),
            held_up: Watches::default(),
            maintenance: Maintenance::default(),
            wants_room: false,
            is_given_up: false,
            truncations: 0,
            leader_hint: None,
        };
        let traffic = Arc::default();
        Arc::new(Self {
            topic,
            name,
            index,
            folder,
            traffic,
            context,
            state: Mutex::new(state),
            role_changes: Mutex::default(),
        })
    }

    /// # Panics
    /// When somebody has panicked under the lock: what the state promises may be half true, and this ends the node.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|_| {
            let why = format!("a panic has left partition {}-{} half changed", self.name, self.index);
            self.context.world.executor.failure().tell(why.clone());
            panic!("{why}")
        })
    }

    /// Keeps the role as it is. Waits while the log is started over.
    pub(super) fn hold_role(&self) -> MutexGuard<'_, ()> {
        self.role_changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The log dir that its folder is in.
    pub fn log_dir(&self) -> &Path {
        self.folder.parent().expect("a partition's folder is in a log dir")
    }

    /// What the checkpoints keep: high watermark, recovery point, log start, and how far it has been compacted.
    pub fn checkpoint(&self) -> [Offset; 4] {
        let state = self.lock();
        let log = &state.log;
        [state.role.high_watermark(), log.recovery_point(), log.log_start(), log.cleaned_to()]
    }

    /// The leader epoch in which this replica leads, if it does.
    pub fn led_epoch(&self) -> Option<LeaderEpoch> {
        match &self.lock().role {
            Role::Leading(leader) => Some(leader.core.leader_epoch()),
            _ => None,
        }
    }

    pub fn log_ends(&self) -> LogEnds {
        ends_of(&self.lock().log)
    }

    /// Returns the last leader epoch and the end offset, by which elections compare replicas.
    pub fn end_with_epoch(&self) -> LogEnd {
        self.lock().log.end_with_epoch()
    }

    /// How many committed offsets an open transaction keeps from `read_committed` consumers.
    pub fn last_stable_offset_lag(&self) -> i64 {
        let state = self.lock();
        (state.role.high_watermark().0 - state.last_stable_offset().0).max(0)
    }

    pub fn settings(&self) -> TopicSettings {
        self.lock().settings
    }
}

impl State {
    /// What a leader tells its followers beside the records.
    pub(super) fn marks(&self) -> Marks {
        Marks { high_watermark: self.role.high_watermark(), log_start: self.log.log_start() }
    }

    /// Up to where everything is committed and no transaction is open.
    pub(super) fn last_stable_offset(&self) -> Offset {
        self.producers.last_stable_offset(self.role.high_watermark(), self.log.log_start())
    }
}
