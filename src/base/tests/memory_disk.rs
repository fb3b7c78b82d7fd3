//! An in-memory disk for tests. It can fill up, tear a write, crash at any call, and lose unsynced data.
//!
//! After a power loss, a prefix of the unsynced directory changes survives, as on a journaling file system. Any part of
//! a file's unsynced bytes may survive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::base::disk::{BootId, DirEntry, Disk, DiskSpace, File, FileLock, OpenMode};
use crate::base::ids::Uuid;
use crate::base::rng::Rng;

#[derive(Clone, Default)]
pub(crate) struct MemoryDisk(Arc<Mutex<DiskState>>);

#[derive(Default)]
struct DiskState {
    dirs: BTreeSet<PathBuf>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    /// The directory changes that have not been synced yet, oldest first.
    pending: Vec<DirChange>,
    files: Vec<FileContent>,
    /// The number of calls that have modified the disk so far.
    calls: usize,
    /// The number of the disk call at which the process crashes, and whether the crash leaves a partial write.
    crash_point: Option<(usize, bool)>,
    /// The number of bytes that can still be written before the disk is full.
    free_bytes: Option<usize>,
    /// The number of bytes that can still be written before the disk fails in the middle of a write.
    write_budget: Option<usize>,
    /// The number of bytes at the start of each file that are in the page cache, or `None` if all are.
    cached_bytes: Option<u64>,
    read_watcher: Option<ReadWatcher>,
}

type ReadWatcher = Box<dyn Fn(&Path) + Send>;

#[derive(Clone)]
enum DirChange {
    Add(PathBuf, usize),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

impl DirChange {
    fn is_in(&self, dir: &Path) -> bool {
        let (Self::Add(path, _) | Self::Remove(path) | Self::Rename(path, _)) = self;
        path.parent() == Some(dir)
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            Self::Add(path, file) => {
                names.insert(path.clone(), *file);
            }
            Self::Remove(path) => {
                names.remove(path);
            }
            Self::Rename(from, to) => {
                if let Some(file) = names.remove(from) {
                    names.insert(to.clone(), file);
                }
            }
        }
    }
}

impl DiskState {
    /// Counts a call that modifies the disk. Fails if the simulated crash is due or has already happened.
    fn count_call(&mut self) -> io::Result<()> {
        self.calls += 1;
        match self.crash_point {
            Some((at, _)) if self.calls >= at => Err(io::Error::other("simulated process crash")),
            _ => Ok(()),
        }
    }

    fn record_change(&mut self, record_change: DirChange) {
        record_change.apply(&mut self.names);
        self.pending.push(record_change);
    }
}

#[derive(Clone, Default)]
struct FileContent {
    bytes: Vec<u8>,
    durable: Vec<u8>,
    /// The positions of the bytes that a sync failed to write. Later syncs skip them until they are written again.
    skipped: BTreeSet<usize>,
}

struct MemoryFile {
    disk: MemoryDisk,
    file: usize,
}

impl MemoryDisk {
    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().expect("the disk mutex is poisoned")
    }

    /// Sets the free space in bytes. `None` means unlimited.
    pub(crate) fn set_free_bytes(&self, free_bytes: Option<usize>) {
        self.state().free_bytes = free_bytes;
    }

    /// Fails all writes after `write_budget` more bytes, as if the process had been killed. `None` clears the fault.
    pub(crate) fn crash_after_bytes(&self, write_budget: Option<usize>) {
        self.state().write_budget = write_budget;
    }

    /// Returns the number of calls that have modified the disk so far.
    pub(crate) fn calls(&self) -> usize {
        self.state().calls
    }

    /// Schedules a crash after `call` more disk calls (`None` cancels it). With `tear_write`, a write is cut short.
    pub(crate) fn crash_at(&self, call: Option<usize>, tear_write: bool) {
        let mut state = self.state();
        state.crash_point = call.map(|call| (state.calls + 1 + call, tear_write));
    }

    pub(crate) fn set_cold(&self, cold: bool) {
        self.state().cached_bytes = cold.then_some(0);
    }

    /// Evicts all but the first `bytes` of each file from the page cache.
    pub(crate) fn set_cached_bytes(&self, bytes: u64) {
        self.state().cached_bytes = Some(bytes);
    }

    /// Calls `watcher` with the file's path before every read. It must not use this disk.
    pub(crate) fn watch_reads(&self, watcher: impl Fn(&Path) + Send + 'static) {
        self.state().read_watcher = Some(Box::new(watcher));
    }

    /// Leaves a file as Linux does after a failed sync: its unsynced bytes are readable, but no longer dirty.
    pub(crate) fn fail_sync(&self, path: &Path) {
        let mut state = self.state();
        let file = state.names[path];
        let content = &mut state.files[file];
        content.skipped.extend(content.durable.len()..content.bytes.len());
    }

    /// Corrupts one byte of a file, as a failing disk would.
    pub(crate) fn corrupt_byte(&self, path: &Path, position: usize) {
        let mut state = self.state();
        let file = state.names[path];
        let content = &mut state.files[file];
        content.bytes[position] ^= 0x55;
        if let Some(byte) = content.durable.get_mut(position) {
            *byte ^= 0x55;
        }
    }

    /// Corrupts a random file by changing bytes, changing its length, or copying in a range of another file.
    pub(crate) fn corrupt_random_file(&self, rng: &mut Rng) {
        let mut state = self.state();
        let files: Vec<usize> = state.names.values().copied().collect();
        let other = state.files[files[rng.below(files.len())]].bytes.clone();
        let bytes = &mut state.files[files[rng.below(files.len())]].bytes;
        let at = rng.below(bytes.len());
        match rng.below(6) {
            0 | 1 => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << rng.below(8)),
            2 => bytes.truncate(at),
            3 => bytes.extend(std::iter::repeat_n(rng.below(256) as u8, rng.below(100))),
            4 => bytes.iter_mut().skip(at).take(4).for_each(|byte| *byte = [0, 0x7f, 0xff][rng.below(3)]),
            _ => bytes.iter_mut().skip(at).zip(other).take(rng.below(64)).for_each(|(byte, new)| *byte = new),
        }
    }

    /// Simulates a power loss, which discards a random part of the unsynced changes.
    pub(crate) fn lose_power(&self, rng: &mut Rng) {
        let mut state = self.state();
        let mut names = state.durable_names.clone();
        let pending = std::mem::take(&mut state.pending);
        pending[..rng.below(pending.len() + 1)].iter().for_each(|change| change.apply(&mut names));
        for content in &mut state.files {
            content.skipped.iter().for_each(|position| content.bytes[*position] = 0);
            content.bytes = surviving_bytes(content, rng);
            content.durable.clone_from(&content.bytes);
        }
        state.names.clone_from(&names);
        state.durable_names = names;
    }
}

fn surviving_bytes(content: &FileContent, rng: &mut Rng) -> Vec<u8> {
    let FileContent { bytes, durable, .. } = content;
    if bytes == durable || rng.one_in(4) {
        return durable.clone();
    }
    let same = bytes.iter().zip(durable).take_while(|(new, old)| new == old).count();
    let mut kept = bytes[..same + rng.below(bytes.len() - same + 1)].to_vec();
    if rng.one_in(3) && kept.len() > same {
        let from = same + rng.below(kept.len() - same);
        let to = kept.len().min(from + 64);
        kept[from..to].fill(0); // simulate a page that was lost while a later one reached the disk
    }
    kept
}

impl Disk for MemoryDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.state();
        let file = match (state.names.get(path), mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(&file), _) => file,
            (None, OpenMode::Read | OpenMode::Write) => return Err(io::ErrorKind::NotFound.into()),
            (None, OpenMode::Create | OpenMode::CreateNew) => {
                if !state.dirs.contains(path.parent().expect("no parent directory")) || state.write_budget == Some(0) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                state.count_call()?;
                state.files.push(FileContent::default());
                let file = state.files.len() - 1;
                state.record_change(DirChange::Add(path.into(), file));
                file
            }
        };
        Ok(Arc::new(MemoryFile { disk: self.clone(), file }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.state();
        if !state.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = |path: &PathBuf| path.parent() == Some(dir);
        let name = |path: &Path| path.file_name().expect("the path has no file name").into();
        let dirs = state.dirs.iter().filter(|p| inside(p)).map(|p| DirEntry { name: name(p), is_dir: true });
        let files = state.names.keys().filter(|p| inside(p)).map(|p| DirEntry { name: name(p), is_dir: false });
        let mut entries: Vec<DirEntry> = dirs.chain(files).collect();
        entries.sort();
        Ok(entries)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.state().dirs.extend(dir.ancestors().map(PathBuf::from));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.count_call()?;
        if state.dirs.remove(from) {
            state.dirs.insert(to.into());
            let moved = |path: PathBuf| path.strip_prefix(from).map_or(path.clone(), |rest| to.join(rest));
            state.names =
                std::mem::take(&mut state.names).into_iter().map(|(path, file)| (moved(path), file)).collect();
            return Ok(());
        }
        if !state.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.record_change(DirChange::Rename(from.into(), to.into()));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.count_call()?;
        state.record_change(DirChange::Remove(path.into()));
        Ok(())
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.names.retain(|path, _| !path.starts_with(dir));
        state.dirs.retain(|path| !path.starts_with(dir));
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.count_call()?;
        let (now, later): (Vec<_>, _) =
            std::mem::take(&mut state.pending).into_iter().partition(|change| change.is_in(dir));
        state.pending = later;
        now.iter().for_each(|change| change.apply(&mut state.durable_names));
        Ok(())
    }

    fn lock(&self, _path: &Path) -> io::Result<Box<dyn FileLock>> {
        Err(io::ErrorKind::Unsupported.into()) // logs never take file locks
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        Ok(DiskSpace { free: self.state().free_bytes.map_or(u64::MAX, |free| free as u64), total: u64::MAX })
    }

    fn boot_id(&self) -> io::Result<BootId> {
        Ok(BootId(Uuid::ZERO))
    }
}

impl File for MemoryFile {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let state = self.disk.state();
        if let Some(watcher) = &state.read_watcher
            && let Some((path, _)) = state.names.iter().find(|(_, file)| **file == self.file)
        {
            watcher(path.as_path());
        }
        let bytes = &state.files[self.file].bytes;
        let available = bytes.get(position as usize..).unwrap_or_default();
        let read = available.len().min(buffer.len());
        buffer[..read].copy_from_slice(&available[..read]);
        Ok(read)
    }

    fn read_at_cached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let cached = self.disk.state().cached_bytes.unwrap_or(u64::MAX).saturating_sub(position);
        if cached == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let len = cached.min(buffer.len() as u64) as usize;
        self.read_at(&mut buffer[..len], position)
    }

    fn write_at(&self, slices: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        let wanted: usize = slices.iter().map(|slice| slice.len()).sum();
        let alive = state.count_call();
        let torn = state.crash_point.is_some_and(|(at, tear_write)| tear_write && state.calls == at);
        if alive.is_err() && !torn {
            return alive;
        }
        let attempted = if torn { wanted / 2 } else { wanted };
        let limit = attempted.min(state.free_bytes.unwrap_or(wanted)).min(state.write_budget.unwrap_or(wanted));
        let written = &slices.iter().flat_map(|slice| slice.iter().copied()).collect::<Vec<u8>>()[..wanted.min(limit)];
        let is_full = state.free_bytes.is_some_and(|free_bytes| free_bytes < wanted);
        state.free_bytes = state.free_bytes.map(|free_bytes| free_bytes - written.len());
        state.write_budget = state.write_budget.map(|write_budget| write_budget - written.len());
        let FileContent { bytes, skipped, .. } = &mut state.files[self.file];
        let (from, to) = (position as usize, position as usize + written.len());
        skipped.retain(|position| !(from..to).contains(position));
        if !written.is_empty() {
            bytes.resize(bytes.len().max(to), 0);
            bytes[from..to].copy_from_slice(written);
        }
        match written.len() == wanted {
            true => Ok(()),
            false if is_full => Err(io::ErrorKind::StorageFull.into()),
            false => Err(io::Error::other("simulated disk failure")),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_call()?;
        if state.write_budget == Some(0) {
            return Err(io::Error::other("simulated disk failure"));
        }
        let content = &mut state.files[self.file];
        content.durable.clone_from(&content.bytes);
        content.skipped.iter().for_each(|position| content.durable[*position] = 0);
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_call()?;
        if state.write_budget == Some(0) {
            return Err(io::Error::other("simulated disk failure"));
        }
        state.files[self.file].bytes.resize(length as usize, 0);
        state.files[self.file].skipped.split_off(&(length as usize));
        Ok(())
    }

    fn reserve(&self, length: u64) -> io::Result<()> {
        let is_full = self.disk.state().free_bytes.is_some_and(|free_bytes| (free_bytes as u64) < length);
        if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.state().files[self.file].bytes.len() as u64)
    }
}
