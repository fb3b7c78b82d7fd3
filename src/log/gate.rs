//! The gate through which all I/O of one log directory passes.
//!
//! A hung disk returns no error, so only a count of the calls that have not returned can reveal it. The gate keeps that
//! count for the broker's watchdog, and records the latency and the errors of the calls. It also limits the number of
//! files that the directory's logs keep open (`file_cache.rs`).
//!
//! The gate rejects no call until the broker stops and closes it. From then on, it rejects every call that would change
//! a file, because the disk's workers may still have jobs when the last checkpoint has been written.

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::time::Duration;

use tokio::time::Instant;

use super::file_cache::FileCache;
use crate::base::disk::{BootId, DirEntry, Disk, DiskSpace, File, FileLock, KeptFile, OpenMode, is_out_of_resources};
use crate::base::sync::RwLock;

/// The upper bounds of the buckets in which syncs are counted. They range from a fast SSD to a disk that is stalling.
pub const SYNC_BOUNDS_SECONDS: [f64; 15] =
    [0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// One further bucket counts the syncs above the last bound.
const SYNC_BUCKETS: usize = SYNC_BOUNDS_SECONDS.len() + 1;

/// A [`Disk`] that measures every call to another disk, including the calls on the files that it opens.
pub struct DiskGate {
    disk: Arc<dyn Disk>,
    meter: Arc<Meter>,
    cache: Arc<FileCache>,
}

/// The totals of a gate since it was created.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct DiskStats {
    pub reads: CallStats,
    pub writes: CallStats,
    pub syncs: CallStats,
    pub others: CallStats,
    /// The number of syncs in each bucket of `SYNC_BOUNDS_SECONDS`.
    pub sync_counts: [u64; SYNC_BUCKETS],
    /// The number of files that are open now, whether in the cache or in use by a task.
    pub open_files: usize,
}

/// The totals of the finished calls of one kind.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct CallStats {
    pub calls: u64,
    pub errors: u64,
    /// The time of the calls. Reads that use only the page cache are not timed.
    pub time: Duration,
}

/// A guard that counts as a running call until it is dropped.
#[must_use = "the call ends when the guard is dropped"]
pub struct DiskCall {
    meter: Arc<Meter>,
    group: usize,
}

/// The counters that a gate shares with its files.
#[derive(Default)]
struct Meter {
    /// The running calls, in two groups. New calls join the current group, so the other group can only shrink.
    running: [AtomicUsize; 2],
    current_group: AtomicUsize,
    /// The number of ticks since the groups last changed places.
    older_group_ticks: AtomicU32,
    reads: CallCounters,
    writes: CallCounters,
    syncs: CallCounters,
    others: CallCounters,
    sync_counts: [AtomicU64; SYNC_BUCKETS],
    open_files: AtomicUsize,
    is_closed: AtomicBool,
    /// Each running change holds this lock for reading, so that a stop can wait for it.
    changes: RwLock<()>,
}

#[derive(Default)]
struct CallCounters {
    calls: AtomicU64,
    errors: AtomicU64,
    nanos: AtomicU64,
}

struct GatedFile {
    file: Arc<dyn File>,
    meter: Arc<Meter>,
}

impl DiskGate {
    pub fn new(disk: Arc<dyn Disk>) -> Arc<Self> {
        Arc::new(Self { disk, meter: Arc::default(), cache: Arc::new(FileCache::new()) })
    }

    /// Counts a job as a running call, so that the time that it waits for a blocked worker counts too.
    pub fn begin_call(&self) -> DiskCall {
        DiskCall { group: self.meter.begin_call(), meter: Arc::clone(&self.meter) }
    }

    /// Returns for how many whole ticks the oldest running call has been running. Call this from one task, at a fixed
    /// interval. It counts ticks instead of time, so that a process that was frozen does not blame its disk.
    ///
    /// The result is never too high. It can be too low, because a call that starts during an older slow call is only
    /// counted from the tick after that one has returned.
    pub fn tick(&self) -> u32 {
        let meter = &self.meter;
        let older_group = 1 - meter.current_group.load(Relaxed);
        if meter.running[older_group].load(Relaxed) > 0 {
            return meter.older_group_ticks.fetch_add(1, Relaxed).saturating_add(1);
        }
        meter.current_group.store(older_group, Relaxed);
        meter.older_group_ticks.store(0, Relaxed);
        0
    }

    pub fn stats(&self) -> DiskStats {
        DiskStats {
            reads: self.meter.reads.stats(),
            writes: self.meter.writes.stats(),
            syncs: self.meter.syncs.stats(),
            others: self.meter.others.stats(),
            sync_counts: self.meter.sync_counts.each_ref().map(|count| count.load(Relaxed)),
            open_files: self.meter.open_files.load(Relaxed),
        }
    }

    /// Limits the number of files that logs keep open. Running reads and flushes hold a few more.
    ///
    /// Excess files are closed when the next file is opened, because closing a file can block on a hung disk.
    pub fn set_max_open_files(&self, max: usize) {
        self.cache.set_capacity(max);
    }

    /// Rejects all further changes, also those to files that are already open. Reads and syncs still pass.
    pub(crate) fn close(&self) {
        self.meter.is_closed.store(true, SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.meter.is_closed.load(SeqCst)
    }

    /// Waits for the changes that began before the gate was closed. Blocks for as long as the disk hangs.
    pub(crate) fn wait_for_changes(&self) {
        drop(self.meter.changes.write());
    }

    fn measure<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.meter.measure(&self.meter.others, call)
    }

    fn change<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.meter.admit_change(|| self.measure(call))
    }

    fn open_with(&self, open: impl FnOnce() -> io::Result<Arc<dyn File>>) -> io::Result<Arc<dyn File>> {
        let file = self.measure(|| {
            self.cache.close_excess();
            open()
        })?;
        self.meter.open_files.fetch_add(1, Relaxed);
        Ok(Arc::new(GatedFile { file, meter: Arc::clone(&self.meter) }))
    }
}

impl Meter {
    /// Runs a call that changes a file or a directory, unless the gate is closed.
    fn admit_change<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        // The lock is taken before the check, so a stop waits for every change that it has not rejected.
        let _running = self.changes.read();
        if self.is_closed.load(SeqCst) {
            return Err(io::Error::other("the broker has stopped, and has closed the log directory"));
        }
        call()
    }

    fn write(&self, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.admit_change(|| self.measure(&self.writes, call))
    }

    /// Counts a running call, and returns the group to pass to `end_call`.
    fn begin_call(&self) -> usize {
        let group = self.current_group.load(Relaxed);
        self.running[group].fetch_add(1, Relaxed);
        group
    }

    fn end_call(&self, group: usize) {
        self.running[group].fetch_sub(1, Relaxed);
    }

    fn measure<T>(&self, counters: &CallCounters, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let started_at = Instant::now();
        let result = self.count(counters, call);
        counters.nanos.fetch_add(started_at.elapsed().as_nanos() as u64, Relaxed);
        result
    }

    /// Like [`Self::measure`], but also keeps a histogram, because a mean hides the rare slow syncs.
    fn measure_sync(&self, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let started_at = Instant::now();
        let result = self.measure(&self.syncs, call);
        let seconds = started_at.elapsed().as_secs_f64();
        let bucket = SYNC_BOUNDS_SECONDS.partition_point(|bound| *bound < seconds);
        self.sync_counts[bucket].fetch_add(1, Relaxed);
        result
    }

    /// Like [`Self::measure`], but does not read the clock. The watchdog still notices if the call hangs.
    fn count<T>(&self, counters: &CallCounters, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let group = self.begin_call();
        let result = call();
        self.end_call(group);

        counters.calls.fetch_add(1, Relaxed);
        if result.as_ref().is_err_and(is_disk_error) {
            counters.errors.fetch_add(1, Relaxed);
        }
        result
    }
}

/// Returns whether an error indicates a fault of the disk. The others are ordinary results, or limits of the process.
fn is_disk_error(error: &io::Error) -> bool {
    let is_answer = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists | ErrorKind::WouldBlock);
    !is_answer && !is_out_of_resources(error)
}

impl CallCounters {
    fn stats(&self) -> CallStats {
        let time = Duration::from_nanos(self.nanos.load(Relaxed));
        CallStats { calls: self.calls.load(Relaxed), errors: self.errors.load(Relaxed), time }
    }
}

impl Drop for DiskCall {
    fn drop(&mut self) {
        self.meter.end_call(self.group);
    }
}

impl Disk for DiskGate {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let open = || self.open_with(|| self.disk.open(path, mode));
        match mode {
            OpenMode::Read | OpenMode::Write => open(),
            OpenMode::Create | OpenMode::CreateNew => self.meter.admit_change(open),
        }
    }

    fn keep_open(&self, file: &Arc<dyn File>) -> KeptFile {
        self.cache.insert(file)
    }

    fn create_private(&self, path: &Path, template: &Path) -> io::Result<Arc<dyn File>> {
        self.meter.admit_change(|| self.open_with(|| self.disk.create_private(path, template)))
    }

    fn make_dir_private(&self, dir: &Path) -> io::Result<()> {
        self.change(|| self.disk.make_dir_private(dir))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.measure(|| self.disk.list(dir))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.change(|| self.disk.create_dir(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|| self.disk.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.change(|| self.disk.remove_file(path))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.change(|| self.disk.remove_dir(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.meter.measure_sync(|| self.disk.sync_dir(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.change(|| self.disk.lock(path))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.measure(|| self.disk.space(path))
    }

    fn boot_id(&self) -> io::Result<BootId> {
        self.disk.boot_id()
    }

    fn max_open_files(&self) -> Option<usize> {
        self.disk.max_open_files()
    }
}

impl File for GatedFile {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.meter.measure(&self.meter.reads, || self.file.read_at(buffer, position))
    }

    fn read_at_cached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        // A fetch makes such a read for each of its batches, and their time does not depend on the disk.
        self.meter.count(&self.meter.reads, || self.file.read_at_cached(buffer, position))
    }

    fn write_at(&self, slices: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.meter.write(|| self.file.write_at(slices, position))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.meter.measure_sync(|| self.file.sync_data())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.meter.write(|| self.file.set_len(length))
    }

    fn reserve(&self, length: u64) -> io::Result<()> {
        self.meter.write(|| self.file.reserve(length))
    }

    fn len(&self) -> io::Result<u64> {
        self.meter.measure(&self.meter.others, || self.file.len())
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.file.descriptor()
    }
}

impl Drop for GatedFile {
    fn drop(&mut self) {
        self.meter.open_files.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::tests::memory_disk::MemoryDisk;

    #[test]
    fn ticks_count_the_age_of_the_oldest_running_call() {
        let gate = DiskGate::new(Arc::new(MemoryDisk::default()));
        let hung = gate.begin_call();
        for age in 0..4 {
            drop(gate.begin_call());
            assert_eq!(gate.tick(), age);
        }
        drop(hung);
        assert_eq!(gate.tick(), 0);
    }

    #[test]
    fn a_disk_that_is_always_busy_with_short_calls_does_not_look_hung() {
        let gate = DiskGate::new(Arc::new(MemoryDisk::default()));
        let mut running = gate.begin_call();
        for _ in 0..10 {
            assert_eq!(gate.tick(), 0);
            drop(std::mem::replace(&mut running, gate.begin_call()));
        }
    }

    #[test]
    fn a_closed_gate_rejects_every_change_and_still_reads() {
        let disk = MemoryDisk::default();
        let gate = DiskGate::new(Arc::new(disk.clone()));
        let [dir, path, other] = ["/log", "/log/file", "/log/other"].map(Path::new);
        gate.create_dir(dir).unwrap();
        let file = gate.open(path, OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(b"data")], 0).unwrap();

        gate.close();
        gate.wait_for_changes();
        let calls_at_close = disk.calls();
        let outcomes = [
            file.write_at(&[IoSlice::new(b"late")], 0),
            file.set_len(0),
            file.reserve(100),
            gate.open(other, OpenMode::Create).map(drop),
            gate.open(other, OpenMode::CreateNew).map(drop),
            gate.create_private(other, path).map(drop),
            gate.make_dir_private(dir),
            gate.create_dir(other),
            gate.rename(path, other),
            gate.remove_file(path),
            gate.remove_dir(dir),
        ];
        assert!(outcomes.iter().all(Result::is_err), "{outcomes:?}");
        assert_eq!(disk.calls(), calls_at_close);
        let reader: &dyn Disk = &*gate;
        assert_eq!(reader.read(path).unwrap().unwrap(), b"data");
    }

    #[test]
    fn stats_count_calls_and_only_the_errors_of_the_disk() {
        let disk = MemoryDisk::default();
        let gate = DiskGate::new(Arc::new(disk.clone()));
        let path = Path::new("/log/file");
        gate.create_dir(Path::new("/log")).unwrap();
        assert!(gate.open(path, OpenMode::Read).is_err());
        let file = gate.open(path, OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(b"data")], 0).unwrap();
        disk.set_cold(true);
        assert!(file.read_at_cached(&mut [0], 0).is_err());
        disk.crash_at(Some(0), false);
        assert!(file.sync_data().is_err());

        let stats = gate.stats();
        let counts = [stats.reads, stats.writes, stats.syncs, stats.others].map(|kind| (kind.calls, kind.errors));
        assert_eq!(counts, [(1, 0), (1, 0), (1, 1), (3, 0)]);
        assert_eq!(stats.reads.time, Duration::ZERO, "a read from the page cache should not be timed");
        assert!(stats.writes.time > Duration::ZERO);
        assert_eq!(stats.sync_counts.iter().sum::<u64>(), 1);
        assert_eq!(stats.open_files, 1);
        drop(file);
        assert_eq!(gate.stats().open_files, 0);
        assert!(!is_disk_error(&ErrorKind::OutOfMemory.into()));
    }
}
