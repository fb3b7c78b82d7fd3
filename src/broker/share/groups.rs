//! The sessions and delivery windows that this broker holds for each share group.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};

use tokio::sync::{Notify, oneshot};

use super::config::ShareConfig;
use super::memory::WindowMemory;
use super::policy::DeadLetterPolicy;
use crate::base::executor::Task;
use crate::base::fair_workers::FairWorkers;
use crate::base::ids::{LeaderEpoch, MetadataIndex};
use crate::base::ledger::{Charge, Owner, SharedLedger, Usage};
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::config::{ResolvedConfig, key};
use crate::coordinator::share::PartitionKey;
use crate::coordinator::share_window::{DELIVERY_EVENTS, DeliveryEvent, DeliveryLimits, Lock, ShareWindow};
use crate::coordinator::totals::Totals;
use crate::kafka_wire::Text;
use crate::partition::{Partition, Watch, WatchQueue, Watches};
use crate::security::Principal;

/// Maximum number of partitions in all share sessions of a broker, plus the number whose state it has loaded.
pub(super) const MAX_SHARE_PARTITIONS: u64 = 200_000;

/// The number of groups that may be writing their last changes or their dead letters, in addition to those that have
/// sessions.
pub(super) const CLOSING_GROUPS: usize = 100;

/// The share groups that have a session or dead letters on this broker, or that had a session a moment ago.
pub(in crate::broker) struct ShareGroupSet {
    /// Each group with its task. This lock must be acquired before that of a group.
    groups: Mutex<GroupTable>,
    pub(super) max_sessions: u64,
    pub(super) session_slots: SharedLedger,
    /// The entries of `groups`. Each is charged to the owner of the session or the dead letters that it was loaded for.
    pub(super) group_slots: SharedLedger,
    pub(super) totals: Arc<Totals>,
    pub(super) partition_slots: SharedLedger,
    pub(super) next_session: AtomicU64,
    pub(super) events: Arc<EventCounts>,
    /// The worker that validates dead letters before they are appended. It starts on first use.
    pub(super) worker: OnceLock<FairWorkers>,
    /// The ACLs and quotas for dead letters. None is written until the Kafka port has supplied them.
    pub(super) dead_letter_policy: OnceLock<Box<dyn DeadLetterPolicy>>,
}

pub(super) type GroupTable = BTreeMap<Text, (Arc<ShareGroup>, Task)>;

type EventCounts = [AtomicU64; DELIVERY_EVENTS.len()];

/// The figures that metrics report.
pub(crate) struct ShareStats {
    pub sessions: usize,
    pub partitions: usize,
    pub records: [(&'static str, u64); DELIVERY_EVENTS.len()],
}

pub(super) struct ShareGroup {
    pub id: Text,
    /// The principal that the group was loaded for, and in whose turns its state is stored.
    pub owner: Owner,
    state: std::sync::Mutex<GroupState>,
    pub needs_load: Notify,
    pub needs_write: Notify,
    pub has_dead_letters: Notify,
    events: Arc<EventCounts>,
}

pub(super) struct GroupState {
    /// The group's settings, and the metadata index at which they were resolved.
    pub config: ShareConfig,
    pub config_index: MetadataIndex,
    /// The sessions, by member id.
    pub sessions: BTreeMap<Text, SessionState>,
    pub partitions: BTreeMap<PartitionKey, SharePartition>,
    /// The partitions whose state must be written, oldest first.
    pub dirty: VecDeque<PartitionKey>,
    /// The time since which every request to the group's coordinators has failed, and whether that has been logged.
    pub outage: Option<(Millis, bool)>,
}

impl GroupState {
    pub fn is_unused(&self) -> bool {
        self.sessions.is_empty() && self.partitions.is_empty()
    }
}

pub(super) struct SessionState {
    pub id: u64,
    pub owner: Principal,
    /// The epoch that the next request must have.
    pub epoch: i32,
    pub partitions: BTreeMap<PartitionKey, SessionPartition>,
    pub changes: Arc<WatchQueue>,
    pub slot: Charge,
}

/// A session's subscriptions to new records in a partition's log, and to records that become available in its window.
pub(super) struct SessionPartition {
    pub log_watch: Arc<Watch>,
    pub window_watch: Arc<Watch>,
    pub _slot: Charge,
}

/// A group's state of one partition, for one leader epoch. Dropping it fails its waiters and wakes its watches.
pub(super) struct SharePartition {
    pub replica: Arc<Partition>,
    pub leader_epoch: LeaderEpoch,
    /// The window, or `None` until the state has been loaded.
    pub window: Option<ShareWindow>,
    pub memory: WindowMemory,
    pub state_epoch: i32,
    /// The leader epoch of the newest record that has been delivered, by any leader, or -1.
    pub record_epoch: i32,
    pub watches: Watches,
    /// The requests that wait for the next write of this partition's state.
    pub waiters: Vec<oneshot::Sender<()>>,
    pub is_dirty: bool,
    pub is_writing: bool,
    /// Whether the coordinator has reported dead letters. That counts only until the state has been loaded.
    pub expects_dead_letters: bool,
    pub last_used: Millis,
    /// The average size of the records in the last read, or `None` before the first.
    pub record_bytes: Option<usize>,
    pub _slot: Charge,
}

impl SharePartition {
    pub fn has_dead_letters(&self) -> bool {
        self.window.as_ref().is_some_and(|window| window.dead_letters().next().is_some())
    }

    /// Returns whether the state must be stored or dead letters must be written, even if the group has no sessions.
    pub fn has_work(&self) -> bool {
        self.is_dirty || self.has_dead_letters() || (self.expects_dead_letters && self.window.is_none())
    }
}

impl ShareGroupSet {
    pub fn new(settings: &ResolvedConfig, totals: Arc<Totals>) -> Self {
        let max_sessions = u64::try_from(settings.number(key!("group.share.max.share.sessions"))).unwrap_or(1);
        Self {
            groups: Mutex::default(),
            max_sessions,
            session_slots: SharedLedger::new("share_sessions"),
            group_slots: SharedLedger::new("loaded_share_groups"),
            totals,
            partition_slots: SharedLedger::new("share_session_partitions"),
            next_session: AtomicU64::new(0),
            events: Arc::default(),
            worker: OnceLock::new(),
            dead_letter_policy: OnceLock::new(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, GroupTable> {
        self.groups.lock()
    }

    pub(super) fn session_count(&self) -> usize {
        self.session_slots.used() as usize
    }

    pub(super) fn max_groups(&self) -> u64 {
        self.max_sessions + CLOSING_GROUPS as u64
    }

    pub fn usage(&self) -> Vec<Usage> {
        let mut usage = self.session_slots.usage(self.max_sessions);
        usage.extend(self.group_slots.usage(self.max_groups()));
        usage.extend(self.partition_slots.usage(MAX_SHARE_PARTITIONS));
        usage
    }

    pub fn stats(&self) -> ShareStats {
        let groups: Vec<_> = self.lock().values().map(|(group, _)| Arc::clone(group)).collect();
        ShareStats {
            sessions: self.session_count(),
            partitions: groups.iter().map(|group| group.lock().partitions.len()).sum(),
            records: std::array::from_fn(|at| (DELIVERY_EVENTS[at], self.events[at].load(Ordering::Relaxed))),
        }
    }
}

impl ShareGroup {
    pub fn new(
        id: Text,
        owner: Owner,
        config: ShareConfig,
        config_index: MetadataIndex,
        events: Arc<EventCounts>,
    ) -> Self {
        let (sessions, partitions, dirty) = Default::default();
        let state =
            std::sync::Mutex::new(GroupState { config, config_index, sessions, partitions, dirty, outage: None });
        let (needs_load, needs_write, has_dead_letters) = Default::default();
        Self { id, owner, state, needs_load, needs_write, has_dead_letters, events }
    }

    /// Locks the group. After a panic, forgets the windows, which may be inconsistent. They are then loaded again.
    pub fn lock(&self) -> MutexGuard<'_, GroupState> {
        self.state.lock().unwrap_or_else(|poisoned| {
            self.state.clear_poison();
            let mut state = poisoned.into_inner();
            state.partitions.clear();
            state
        })
    }

    /// Runs `change` on a partition's window, if it is loaded. Wakes the fetches that may now find records.
    pub fn change_window<T>(
        &self,
        state: &mut GroupState,
        key: PartitionKey,
        change: impl FnOnce(&mut ShareWindow, DeliveryLimits) -> T,
    ) -> Option<T> {
        let limits = state.config.limits;
        let partition = state.partitions.get_mut(&key)?;
        let window = partition.window.as_mut()?;
        let start = window.start();
        let next = window.next_offset(limits);
        let result = change(window, limits);
        partition.memory.update(window);
        if window.next_offset(limits).is_some_and(|now| next.is_none_or(|before| now < before)) {
            partition.watches.take().for_each(|watch| watch.fire());
        }
        let given_up = [DeliveryEvent::Rejected, DeliveryEvent::Exhausted];
        if limits.has_dead_letters && given_up.into_iter().any(|event| window.events[event as usize] > 0) {
            self.has_dead_letters.notify_one();
        }
        for (total, count) in self.events.iter().zip(std::mem::take(&mut window.events)).filter(|(_, it)| *it > 0) {
            total.fetch_add(count, Ordering::Relaxed);
        }
        if window.start() != start {
            self.schedule_write(state, key, None);
        }
        Some(result)
    }

    /// Makes the task write a loaded partition's state. `waiter` completes when that write is committed.
    pub fn schedule_write(&self, state: &mut GroupState, key: PartitionKey, waiter: Option<oneshot::Sender<()>>) {
        let Some(partition) = state.partitions.get_mut(&key).filter(|it| it.window.is_some()) else { return };
        partition.waiters.extend(waiter);
        if !std::mem::replace(&mut partition.is_dirty, true) {
            state.dirty.push_back(key);
            self.needs_write.notify_one();
        }
    }

    /// Ends the locks that match `has_ended`, in all partitions.
    pub fn release(&self, state: &mut GroupState, has_ended: impl Fn(Lock) -> bool) {
        let has_locks = |partition: &SharePartition| partition.window.as_ref().is_some_and(ShareWindow::has_locks);
        let locked: Vec<_> = state.partitions.iter().filter(|(_, it)| has_locks(it)).map(|(key, _)| *key).collect();
        for key in locked {
            if self.change_window(state, key, |window, limits| window.release(&has_ended, limits)) == Some(true) {
                self.schedule_write(state, key, None);
            }
        }
    }
}
