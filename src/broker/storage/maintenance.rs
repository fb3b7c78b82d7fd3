//! Log maintenance: deletes expired segments and releases the memory of idle partitions.
//!
//! Each non-empty partition is scheduled once, for the time at which some of its data can expire. A segment roll, a
//! configuration change or DeleteRecords schedules it sooner. A round therefore visits only partitions that are due.
//!
//! Each disk has its own schedule and worker. It advances the log start offsets and notifies followers (`expire`),
//! writes the checkpoint once for all partitions, and then removes the expired segments (`delete_segments`). Their
//! files are renamed immediately and deleted after `file.delete.delay.ms`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use super::compaction::{self, CleanerSettings};
use super::copies::PartitionKey;
use super::log_dirs::DiskIndex;
use crate::base::executor::Worker;
use crate::base::ids::Offset;
use crate::broker::Broker;
use crate::broker::transactions::LocalTransaction;
use crate::config::key;
use crate::log::{DeletedFiles, DirtyRange};
use crate::partition::{Partition, Recheck};

/// Pause between two rounds of partition maintenance, so that work which arrives together is batched.
const MAINTENANCE_PAUSE: Duration = Duration::from_millis(100);

/// The schedule of partition checks and delayed file deletions.
pub(crate) struct LogMaintenance {
    disk: DiskIndex,
    worker: Arc<dyn Worker>,
    by_time: BTreeMap<(Instant, PartitionKey), Weak<Partition>>,
    by_key: BTreeMap<PartitionKey, Instant>,
    /// Files that are no longer part of a log, ordered by deletion time.
    obsolete: BTreeMap<(Instant, u64), DeletedFiles>,
    obsolete_count: u64,
    next_round: Instant,
}

/// The work that remains after a retention check of several partitions: later checks, flushes and compactions.
pub(crate) struct MaintenanceOutcome {
    /// Each checked partition, with the delay until its next check.
    checked: Vec<(Arc<Partition>, Option<Duration>)>,
    obsolete: Vec<(DeletedFiles, Duration)>,
    /// Idle logs that have unflushed data.
    pub(crate) unflushed: Vec<Arc<Partition>>,
    /// Logs that need compaction, with the range to compact.
    pub(crate) dirty: Vec<(Arc<Partition>, DirtyRange)>,
    /// Transactions that have been open for so long that they may hang.
    pub(in crate::broker) old_transactions: Vec<LocalTransaction>,
}

impl LogMaintenance {
    pub(crate) fn new(broker: &Broker, disk: DiskIndex) -> Self {
        Self {
            disk,
            worker: broker
                .world()
                .executor
                .disk_worker("log-maintenance", &broker.storage().log_dirs.dirs()[disk].path),
            by_time: BTreeMap::new(),
            by_key: BTreeMap::new(),
            obsolete: BTreeMap::new(),
            obsolete_count: 0,
            next_round: Instant::now(),
        }
    }

    /// Schedules a partition to be checked for expired segments as soon as possible.
    pub(crate) fn schedule_now(&mut self, partition: &Arc<Partition>) {
        self.schedule(partition, Instant::now());
    }

    /// Returns when the next partition check or file deletion is due, or `None` if nothing is scheduled.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let next_check = self.by_time.keys().next().map(|(at, _)| *at);
        let next_removal = self.obsolete.keys().next().map(|(at, _)| *at);
        next_check.into_iter().chain(next_removal).min().map(|at| at.max(self.next_round))
    }

    /// Starts a maintenance round, which checks the partitions that are due and deletes obsolete files.
    pub(crate) fn start_round(&mut self, broker: Broker) -> impl Future<Output = MaintenanceOutcome> + use<> {
        let now = Instant::now();
        self.next_round = now + MAINTENANCE_PAUSE;
        let due = self.take_due(now);
        let later = self.obsolete.split_off(&(now, u64::MAX));
        let removable: Vec<DeletedFiles> = std::mem::replace(&mut self.obsolete, later).into_values().collect();
        let disk = self.disk;
        let worker = Arc::clone(&self.worker);
        async move {
            let job = move || {
                removable.into_iter().for_each(remove_obsolete);
                run_round(&broker, disk, due)
            };
            worker.call(job).await
        }
    }

    /// Schedules the later partition checks and file deletions that a finished retention check asked for.
    pub(crate) fn finish_round(&mut self, outcome: MaintenanceOutcome) {
        let now = Instant::now();
        for (partition, delay) in outcome.checked {
            if let Some(delay) = delay.filter(|_| !self.is_superseded(&partition)) {
                self.schedule(&partition, now + delay);
            }
        }
        self.remove_later(outcome.obsolete);
    }

    /// Schedules the deletion of files that are no longer part of a log. They are deleted after a delay.
    fn remove_later(&mut self, obsolete: Vec<(DeletedFiles, Duration)>) {
        let now = Instant::now();
        for (obsolete, delay) in obsolete.into_iter().filter(|(obsolete, _)| !obsolete.is_empty()) {
            self.obsolete_count += 1;
            self.obsolete.insert((now + delay, self.obsolete_count), obsolete);
        }
    }

    /// Returns whether a newer replica of the partition was scheduled while a round checked this one.
    fn is_superseded(&self, partition: &Arc<Partition>) -> bool {
        let key = (partition.topic, partition.index);
        let scheduled = self.by_key.get(&key).and_then(|at| self.by_time.get(&(*at, key)));
        scheduled.is_some_and(|other| other.as_ptr() != Arc::as_ptr(partition))
    }

    /// Schedules a check of a partition. If one is already scheduled, the earlier time wins.
    fn schedule(&mut self, partition: &Arc<Partition>, mut at: Instant) {
        let key = (partition.topic, partition.index);
        // Keep the earlier time but always replace the entry, which may point to an old replica of this partition.
        if let Some(known) = self.by_key.get(&key) {
            at = at.min(*known);
            self.by_time.remove(&(*known, key));
        }
        self.by_key.insert(key, at);
        self.by_time.insert((at, key), Arc::downgrade(partition));
    }

    fn take_due(&mut self, now: Instant) -> Vec<Arc<Partition>> {
        let mut due = Vec::new();
        while let Some(entry) = self.by_time.first_entry()
            && entry.key().0 <= now
        {
            let ((_, key), partition) = entry.remove_entry();
            self.by_key.remove(&key);
            due.extend(partition.upgrade());
        }
        due
    }
}

pub(super) fn remove_obsolete(obsolete: DeletedFiles) {
    if let Err(error) = obsolete.run() {
        warn!(
            event = "log.file_delete_failed",
            %error,
            "failed to delete an obsolete file; the file stays on disk until the broker restarts"
        );
    }
}

fn run_round(broker: &Broker, disk: DiskIndex, mut due: Vec<Arc<Partition>>) -> MaintenanceOutcome {
    let log_dirs = &broker.storage().log_dirs;
    due.retain(|partition| broker.has_partition(partition));
    for moved in due.extract_if(.., |partition| log_dirs.disk_of(partition) != disk) {
        broker.storage().workers_of(&moved).request_maintenance(Arc::clone(&moved));
    }
    // Capture the log start offsets before checkpointing, so that segments are deleted only up to durable offsets.
    let mut expiring: Vec<_> = due.iter().filter(|it| expire(it)).map(|it| (it, it.log_ends().log_start)).collect();
    if !expiring.is_empty() {
        let written = log_dirs.checkpoint(disk, expiring.iter().map(|(partition, _)| *partition));
        let is_written = broker.storage().check_checkpoint(disk, written);
        expiring.retain(|(partition, _)| is_written && log_dirs.disk_of(partition) == disk);
    }
    let obsolete = expiring.into_iter().filter_map(|(partition, start)| delete_segments(partition, start)).collect();
    let compacts = broker.settings().boolean(key!("log.cleaner.enable"));
    let unflushed = due.iter().filter(|partition| partition.is_idle_and_unflushed()).cloned().collect();
    let check = Duration::from_millis(broker.settings().number(key!("log.retention.check.interval.ms")).unsigned_abs());
    let backoff = CleanerSettings::resolve(&broker.image(), broker.node(), broker.settings()).backoff;
    let finish = |partition: &Arc<Partition>| {
        let delays = [recheck_damage(broker, partition), partition.finish_maintenance(check, backoff)];
        (Arc::clone(partition), delays.into_iter().flatten().min())
    };
    let checked = due.iter().map(finish).collect();
    let dirty = if compacts { due.iter().filter_map(dirty_range).collect() } else { Vec::new() };
    let mut old_transactions = Vec::new();
    for partition in &due {
        old_transactions.extend(partition.old_transactions().into_iter().map(|open| (Arc::clone(partition), open)));
    }
    MaintenanceOutcome { checked, obsolete, unflushed, dirty, old_transactions }
}

/// Continues to read a log that has had a read error. Returns the time until the next step, if there is one.
fn recheck_damage(broker: &Broker, partition: &Arc<Partition>) -> Option<Duration> {
    match partition.recheck_damage() {
        Recheck::NotNeeded => None,
        Recheck::ContinueIn(delay) => Some(delay),
        Recheck::Passed => {
            broker.0.partitions.on_readable(partition);
            None
        }
    }
}

fn expire(partition: &Arc<Partition>) -> bool {
    partition.enforce_retention().unwrap_or_else(|error| {
        if partition.is_out_of_use() {
            return false;
        }
        let topic = &partition.name;
        let index = partition.index;
        warn!(
            event = "log.maintenance_failed",
            topic = %topic,
            partition = %index,
            %error,
            "failed to apply retention"
        );
        false
    })
}

fn dirty_range(partition: &Arc<Partition>) -> Option<(Arc<Partition>, DirtyRange)> {
    match partition.dirty_range() {
        Ok(range) => range.map(|range| (Arc::clone(partition), range)),
        Err(error) => {
            compaction::log_failure(partition, &error);
            None
        }
    }
}

fn delete_segments(partition: &Partition, start: Offset) -> Option<(DeletedFiles, Duration)> {
    let topic = &partition.name;
    let index = partition.index;
    match partition.remove_segments(start) {
        Ok((obsolete, delay)) => {
            info!(event = "log.segments_deleted", topic = %topic, partition = %index, %start, "deleted old segments");
            Some((obsolete, delay))
        }
        Err(_) if partition.is_out_of_use() => None,
        Err(error) => {
            warn!(
                event = "log.maintenance_failed",
                topic = %topic,
                partition = %index,
                %error,
                "failed to delete segments"
            );
            None
        }
    }
}
