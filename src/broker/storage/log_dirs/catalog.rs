//! The catalog: one entry for every copy of a log on this broker's disks.
//!
//! One scan fills it at startup (`scan.rs`), and each disk's checkpoint stores that disk's entries (`checkpoint.rs`).
//! Its lock is never held during a disk call or while a partition is locked, so a hung disk cannot block it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::ids::{BootstrapId, LogState, Offset, PartitionIndex, TopicId};
use crate::broker::storage::copies::PartitionKey;
use crate::log::{EndEstimate, Fingerprint, LastShutdown, Manifest, TxnIndexCount};
use crate::metadata::saved_start::SavedStart;
use crate::partition::Partition;

/// The position of a log directory in `log.dirs`.
pub type DiskIndex = usize;

/// Identifies an entry for as long as the process runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct CopyId(pub PartitionKey, u64);

/// The disk and the name of a copy's directory, followed by the number in its [`CopyId`]. Several entries can have the
/// same name while a log is created or moved.
type NameKey = (DiskIndex, Arc<str>, PartitionIndex, u64);

/// The latest start of each partition, by the bootstrap of the cluster that has saved it. The leader epochs of two
/// bootstraps cannot be compared.
pub(super) type RecalledStarts = BTreeMap<(PartitionKey, BootstrapId), SavedStart>;

/// One copy of a log.
#[derive(Clone)]
pub(super) struct Entry {
    pub manifest: Manifest,
    /// The topic name in the name of the copy's directory.
    pub name: Arc<str>,
    pub disk: DiskIndex,
    pub place: Place,
    pub user: User,
    pub offsets: SavedOffsets,
    /// Whether `offsets.log_start` is only a lower bound, so that the log may begin with records that were deleted.
    pub is_start_unknown: bool,
    /// Whether this process has reported the copy to the controller as a stray whose start is unknown.
    pub is_start_reported: bool,
    /// Whether the last run has already listed these files as a copy from Kafka that awaits its import.
    pub is_known_copy: bool,
    /// How a copy from Kafka differed from its list of segments when this process started.
    pub copy_error: Option<Arc<str>>,
    pub state: LogState,
    /// The kind of recovery that the log needs when it is next opened.
    pub shutdown: LastShutdown,
    /// Whether the checkpoint must say that the log is open. That must be durable before a closed log is written to.
    pub may_be_open: bool,
    /// Whether the log failed to open or met a read error in this process.
    pub is_damaged: bool,
    /// Whether this is the source of a move whose target has been flushed.
    pub is_superseded: bool,
    /// Whether the last attempt to discard the copy failed with an error for which no retry is scheduled.
    pub is_undeletable: bool,
    /// The cluster that wrote the log, if its disk has joined another one since.
    pub origin: Option<BootstrapId>,
    /// The cluster that saved `offsets.start`, if its disk has joined another one since. Strays have this too.
    pub start_origin: Option<BootstrapId>,
    /// The end and the size of a log that is not open, if they are known. An open log has a size too, if it is damaged
    /// or is waiting to be closed.
    pub end: Option<EndEstimate>,
    pub bytes: Option<u64>,
    /// The size of the invalid tail that keeps the log closed, because there was no room to save it.
    pub unsaved_tail_bytes: Option<u64>,
}

/// The location of a copy's directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Place {
    /// Directly in the log directory, where Kafka's tools expect a replica.
    Top,
    Stray,
    Gone,
}

/// The owner of a copy's files. Nothing else may move or delete them.
#[derive(Clone)]
pub(super) enum User {
    None,
    /// The log is being opened.
    Opener,
    Replica(Arc<Partition>),
    /// The copy is the target of a move, or the source until the target is flushed.
    Mover,
}

/// The offsets that are needed to recover a log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct SavedOffsets {
    pub log_start: Offset,
    pub recovery_point: Offset,
    pub high_watermark: Offset,
    /// The offset up to which compaction passes have finished.
    pub cleaned_to: Offset,
    /// The offset below which compaction may have removed records, or may do so before the next checkpoint.
    pub compacted_to: Offset,
    /// The offset below which tombstones and transaction markers may have expired.
    pub expired_to: Offset,
    /// The start of a partition that is or was tiered, which the log's own files do not show.
    pub start: SavedStart,
    pub txn_indexes: TxnIndexCount,
    pub fingerprint: Fingerprint,
}

/// How far a checkpoint allows the compaction of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompactionLimit {
    /// The offset at which a pass must end.
    pub until: Offset,
    /// The offset from which a pass must keep all tombstones and transaction markers. After a crash, the log would
    /// otherwise not know that it lacks them, and could not notify its followers (R16).
    pub expiry: Offset,
}

impl SavedOffsets {
    /// The `expired_to` of a log that no checkpoint describes, until that log is opened.
    pub const UNKNOWN_EXPIRY: Offset = Offset(i64::MAX);

    /// Returns the current offsets of an open replica. Takes the partition lock.
    pub fn of(partition: &Partition) -> Self {
        let [high_watermark, recovery_point, log_start, cleaned_to] = partition.checkpoint();
        let (txn_indexes, fingerprint) = partition.summarize(log_start..recovery_point);
        let compacted_to = partition.may_compact_to(recovery_point);
        let expired_to = partition.expired_to();
        let start = partition.saved_start();
        Self {
            log_start,
            recovery_point,
            high_watermark,
            cleaned_to,
            compacted_to,
            expired_to,
            start,
            txn_indexes,
            fingerprint,
        }
    }

    /// Returns how far a compaction pass may go once these offsets are durable.
    ///
    /// Recovery must know about every record that a pass removes. It takes any defect above the recovery point for a
    /// torn write, and the topic's settings no longer show earlier passes if compaction has been switched off.
    pub fn compaction_limit(&self) -> CompactionLimit {
        CompactionLimit { until: self.recovery_point.min(self.compacted_to), expiry: self.expired_to }
    }

    /// Lowers the recovery point to `offset`, unless it is lower already.
    pub fn lower_recovery_point(&mut self, offset: Offset) {
        if offset < self.recovery_point {
            self.recovery_point = offset;
            self.fingerprint = Fingerprint::UNKNOWN;
        }
    }
}

impl Entry {
    /// Returns the entry of an empty log that is not known to be durable.
    pub fn new(manifest: Manifest, name: Arc<str>, disk: DiskIndex, place: Place) -> Self {
        Self {
            manifest,
            name,
            disk,
            place,
            user: User::None,
            offsets: SavedOffsets::default(),
            is_start_unknown: false,
            is_start_reported: false,
            is_known_copy: false,
            copy_error: None,
            state: manifest.state,
            shutdown: LastShutdown::Crash,
            may_be_open: false,
            is_damaged: false,
            is_superseded: false,
            is_undeletable: false,
            origin: None,
            start_origin: None,
            end: None,
            bytes: None,
            unsaved_tail_bytes: None,
        }
    }

    pub fn key(&self) -> PartitionKey {
        (self.manifest.topic, self.manifest.partition)
    }

    /// Returns the copy's key in `Catalog::names`, if its directory is directly in the log directory.
    fn name_key(&self, id: CopyId) -> Option<NameKey> {
        (self.place == Place::Top).then(|| (self.disk, Arc::clone(&self.name), self.manifest.partition, id.1))
    }

    pub fn is_free(&self) -> bool {
        matches!(self.user, User::None)
    }

    pub fn replica(&self) -> Option<&Arc<Partition>> {
        if let User::Replica(partition) = &self.user { Some(partition) } else { None }
    }

    pub fn is_used_by(&self, partition: &Partition) -> bool {
        self.replica().is_some_and(|user| std::ptr::eq(&**user, partition))
    }

    /// Lowers the log's state to `ceiling`, unless it is lower already.
    pub fn distrust(&mut self, ceiling: LogState) {
        self.state = self.state.min(ceiling);
    }
}

/// The entries of all disks.
pub(super) struct Catalog {
    entries: BTreeMap<CopyId, Entry>,
    /// The entries whose place is `Top`, by the names of their directories. Topics can use a name one after another.
    names: BTreeMap<NameKey, CopyId>,
    next_id: u64,
    /// The number of entries of each disk.
    counts: Vec<usize>,
    /// Whether the entries of each disk have changed since its checkpoint was written.
    dirty: Vec<bool>,
    /// The starts in the checkpoints at startup, for as long as a recovery may need them (T6). Each outlives the entry
    /// that it came from, because it is true whatever has become of that copy.
    recalled_starts: Arc<RecalledStarts>,
}

impl Catalog {
    pub fn new(disks: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            names: BTreeMap::new(),
            next_id: 0,
            counts: vec![0; disks],
            dirty: vec![false; disks],
            recalled_starts: Arc::default(),
        }
    }

    pub fn insert(&mut self, entry: Entry) -> CopyId {
        let id = CopyId(entry.key(), self.next_id);
        self.next_id += 1;
        self.counts[entry.disk] += 1;
        self.dirty[entry.disk] = true;
        self.names.extend(entry.name_key(id).map(|name| (name, id)));
        self.entries.insert(id, entry);
        id
    }

    pub fn remove(&mut self, id: CopyId) {
        if let Some(entry) = self.entries.remove(&id) {
            self.counts[entry.disk] -= 1;
            self.dirty[entry.disk] = true;
            if let Some(name) = entry.name_key(id) {
                self.names.remove(&name);
            }
        }
    }

    pub fn get(&self, id: CopyId) -> Option<&Entry> {
        self.entries.get(&id)
    }

    /// Changes an entry, if it still exists. The change is written with its disk's next checkpoint.
    pub fn update(&mut self, id: CopyId, change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let old_name = entry.name_key(id);
        change(entry);
        self.dirty[entry.disk] = true;

        let new_name = entry.name_key(id);
        if new_name != old_name {
            if let Some(name) = old_name {
                self.names.remove(&name);
            }
            self.names.extend(new_name.map(|name| (name, id)));
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (CopyId, &Entry)> {
        self.entries.iter().map(|(id, entry)| (*id, entry))
    }

    pub fn on_disk(&self, disk: DiskIndex) -> impl Iterator<Item = (CopyId, &Entry)> {
        self.iter().filter(move |(_, entry)| entry.disk == disk)
    }

    pub fn of(&self, key: PartitionKey) -> impl Iterator<Item = (CopyId, &Entry)> {
        self.entries.range(CopyId(key, 0)..=CopyId(key, u64::MAX)).map(|(id, entry)| (*id, entry))
    }

    /// Returns the copies that have the directory `<name>-<index>` directly in a log directory.
    pub fn named(&self, disk: DiskIndex, name: &Arc<str>, index: PartitionIndex) -> impl Iterator<Item = CopyId> {
        let first: NameKey = (disk, Arc::clone(name), index, 0);
        let last: NameKey = (disk, Arc::clone(name), index, u64::MAX);
        self.names.range(first..=last).map(|(_, id)| *id)
    }

    /// Returns the partitions of a topic that have a copy. A partition is repeated for each of its copies.
    pub fn keys_of(&self, topic: TopicId) -> impl Iterator<Item = PartitionKey> {
        let from_topic = self.entries.range(CopyId((topic, Default::default()), 0)..);
        from_topic.map(|(id, _)| id.0).take_while(move |key| key.0 == topic)
    }

    /// Returns the entry of the copy that an open replica uses.
    pub fn used_by(&self, partition: &Partition) -> Option<(CopyId, &Entry)> {
        self.of((partition.topic, partition.index)).find(|(_, entry)| entry.is_used_by(partition))
    }

    pub fn count(&self, disk: DiskIndex) -> usize {
        self.counts[disk]
    }

    pub fn recalled_starts(&self) -> Arc<RecalledStarts> {
        Arc::clone(&self.recalled_starts)
    }

    pub fn recalled_start(&self, key: PartitionKey, origin: BootstrapId) -> SavedStart {
        self.recalled_starts.get(&(key, origin)).copied().unwrap_or(SavedStart::NONE)
    }

    /// Adds to the latest start that the cluster `origin` has saved for a partition.
    pub fn recall_start(&mut self, key: PartitionKey, origin: BootstrapId, start: SavedStart) {
        if start != SavedStart::NONE {
            let latest = Arc::make_mut(&mut self.recalled_starts).entry((key, origin)).or_insert(start);
            *latest = start.merge(*latest);
        }
    }

    pub fn set_recalled_starts(&mut self, starts: Arc<RecalledStarts>) {
        self.recalled_starts = starts;
        self.dirty.fill(true);
    }

    /// Returns the recalled starts that no entry has. Every checkpoint lists them separately.
    pub fn starts_without_copy(&self, bootstrap: BootstrapId) -> RecalledStarts {
        let mut starts = RecalledStarts::new();
        for (&(key, origin), &start) in self.recalled_starts.iter() {
            let has_start = |entry: &Entry| {
                let saved = entry.offsets.start;
                entry.start_origin.unwrap_or(bootstrap) == origin && saved.merge(start) == saved
            };
            if !self.of(key).any(|(_, entry)| has_start(entry)) {
                starts.insert((key, origin), start);
            }
        }
        starts
    }

    pub fn mark_dirty(&mut self, disk: DiskIndex) {
        self.dirty[disk] = true;
    }

    /// Returns whether a disk's checkpoint is out of date, and notes that it is about to be written.
    pub fn take_dirty(&mut self, disk: DiskIndex) -> bool {
        std::mem::take(&mut self.dirty[disk])
    }
}
