//! A simulated disk that tracks two versions of its contents: what processes see, and what is durable.
//!
//! - A *process crash* keeps everything that was written. Only open file handles become invalid.
//! - A *machine crash* keeps synced data. Each unsynced 4 KiB page survives or is lost independently (torn writes), and
//!   a file's length ends up anywhere between the old and the new one. Of the creations, renames and removals whose
//!   directory was not synced, only a random prefix survives.
//! - A *remount* loses the same data as a machine crash, but keeps the boot id.
//! - Reads, writes and syncs can be made to fail (EIO), and the disk can run out of space (ENOSPC).
//! - One disk in four acts like a container's overlay file system: cache-only reads and directory renames always fail.
//!
//! The disk is stricter than most real file systems: syncing a file does not make its directory entry durable.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use dohle::base::clock::WallMillis;
use dohle::base::disk::{BootId, DirEntry, Disk, DiskSpace, File, FileLock, OpenMode};
use dohle::base::ids::Uuid;

use super::rng::SharedRng;
use super::trace::Trace;

const PAGE_BYTES: usize = 4096;

/// The Linux error number for "too many open files".
const EMFILE: i32 = 24;

/// A simulated process's handle to the disk. The handle stops working when a new process starts on the machine.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    process: u64,
}

/// A disk operation that can be made to fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DiskOp {
    /// Opening a file, which fails with EMFILE (too many open files).
    Open,
    Read,
    Write,
    Sync,
}

struct State {
    rng: SharedRng,
    trace: Trace,
    boot: u64,
    process: u64,
    capacity: u64,
    is_overlay: bool,
    /// The kinds of disk operation that will return an injected error the next time they are called.
    failing_ops: BTreeSet<DiskOp>,
    /// The error that the next rename will return.
    rename_error: Option<io::ErrorKind>,
    /// A directory whose disk has failed, with the process that was running then. See [`SimDisk::fail_dir`].
    failed_dir: Option<(PathBuf, u64)>,
    /// The logs whose removal has failed after their files were moved, by name, each with the directory that has the
    /// files now. Only an overlay moves single files.
    half_removed: BTreeMap<String, PathBuf>,
    /// How many more disk calls the current process may make before it is treated as killed.
    calls_left: Option<u64>,
    names: Names,
    durable_names: Names,
    /// The directory changes that have not been synced yet, oldest first.
    pending: Vec<NameChange>,
    files: BTreeMap<u64, FileContent>,
    next_file: u64,
}

type Names = BTreeMap<PathBuf, Node>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Node {
    Dir,
    File(u64),
}

#[derive(Clone, Debug)]
enum NameChange {
    Add(PathBuf, Node),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

#[derive(Default)]
struct FileContent {
    current: Vec<u8>,
    synced: Vec<u8>,
    dirty_pages: BTreeSet<usize>,
}

impl SimDisk {
    pub fn new(rng: SharedRng, trace: Trace) -> Self {
        let root = Names::from([(PathBuf::from("/"), Node::Dir)]);
        let boot = rng.next_u64();
        let state = State {
            boot,
            is_overlay: boot.is_multiple_of(4),
            rng,
            trace,
            process: 0,
            capacity: u64::MAX,
            failing_ops: BTreeSet::new(),
            rename_error: None,
            failed_dir: None,
            half_removed: BTreeMap::new(),
            calls_left: None,
            names: root.clone(),
            durable_names: root,
            pending: Vec::new(),
            files: BTreeMap::new(),
            next_file: 1,
        };
        Self { state: Arc::new(Mutex::new(state)), process: 0 }
    }

    /// Returns a disk handle for a newly started process, and invalidates older handles. Unsynced writes remain
    /// visible.
    pub fn new_process_handle(&self) -> Self {
        let mut state = self.lock();
        state.process += 1;
        state.calls_left = None;
        state.failing_ops.clear(); // a fault that never triggered does not carry over to the next process
        state.rename_error = None;
        state.capacity = u64::MAX;
        Self { state: Arc::clone(&self.state), process: state.process }
    }

    /// Simulates a power loss, which discards a random part of the unsynced changes.
    pub fn crash_machine(&self) {
        let mut state = self.lock();
        state.process += 1;
        state.boot = state.rng.next_u64();
        state.lose_unsynced_names();
        state.lose_unsynced_pages();
    }

    /// Discards a random part of the unsynced changes without a reboot, as when a volume is detached by force.
    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn remount(&self) {
        let boot = self.lock().boot;
        self.crash_machine();
        self.lock().boot = boot;
    }

    /// Makes the syncs below `dir` fail until [`Self::repair_dir`]. Later processes cannot even read the directory.
    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn fail_dir(&self, dir: &Path) {
        let mut state = self.lock();
        let process = state.process;
        state.failed_dir = Some((dir.to_owned(), process));
    }

    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn repair_dir(&self) {
        self.lock().failed_dir = None;
    }

    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn has_failed_dir(&self) -> bool {
        self.lock().failed_dir.is_some()
    }

    /// Durably removes `dir` and all that it holds, as if its disk were taken out of the machine.
    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn remove_volume(&self, dir: &Path) {
        let mut state = self.lock();
        state.names.retain(|path, _| !path.starts_with(dir));
        state.durable_names.retain(|path, _| !path.starts_with(dir));
        state.half_removed.retain(|_, path| !path.starts_with(dir));
        state.pending.retain(|change| {
            let (NameChange::Add(path, _) | NameChange::Remove(path) | NameChange::Rename(path, _)) = change;
            !path.starts_with(dir)
        });
    }

    /// Makes all changes durable, as the kernel's background writeback eventually does.
    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn write_back(&self) {
        let mut state = self.lock();
        state.pending.clear();
        state.durable_names = state.names.clone();
        for content in state.files.values_mut() {
            content.synced.clone_from(&content.current);
            content.dirty_pages.clear();
        }
    }

    /// Allows `calls` more disk operations. All later operations fail, as if the current process had been killed.
    pub fn die_after(&self, calls: u64) {
        self.lock().calls_left = Some(calls);
    }

    /// Fills a new disk with what processes see on `original` now, as a snapshot of its volume does.
    pub fn copy_from(&self, original: &Self) {
        let original = original.lock();
        let mut state = self.lock();
        state.names = original.names.clone();
        state.durable_names = original.names.clone();
        state.next_file = original.next_file;
        for (file, FileContent { current, .. }) in &original.files {
            let content = FileContent { current: current.clone(), synced: current.clone(), ..FileContent::default() };
            state.files.insert(*file, content);
        }
    }

    /// Exchanges the contents and the boot ids of two disks, as if each machine took the other's name.
    #[allow(dead_code, reason = "the integration tests do not use this")]
    pub fn swap_with(&self, other: &Self) {
        let mut own = self.lock();
        let mut other = other.lock();
        std::mem::swap(&mut *own, &mut *other);

        // The handles of all earlier processes must stay invalid.
        let process = own.process.max(other.process) + 1;
        own.process = process;
        other.process = process;
    }

    /// Replaces the disk with an empty one.
    pub fn wipe(&self) {
        let mut state = self.lock();
        state.process += 1;
        let root = Names::from([(PathBuf::from("/"), Node::Dir)]);
        (state.names, state.durable_names) = (root.clone(), root);
        state.pending.clear();
        state.files.clear();
        state.half_removed.clear();
        state.failed_dir = None;
    }

    /// Sets whether the disk acts like a container's overlay file system, where directory renames and cache-only reads
    /// fail.
    #[allow(dead_code, reason = "the simulator derives this setting from the seed")]
    pub fn set_overlay(&self, is_overlay: bool) {
        self.lock().is_overlay = is_overlay;
    }

    /// Returns whether a message names a log whose failed removal has left its directory without files.
    #[allow(dead_code, reason = "only the simulator checks the errors that a node logs")]
    pub fn names_half_removed_log(&self, message: &str) -> bool {
        self.lock().half_removed.keys().any(|name| message.contains(&format!("/{name} is corrupt")))
    }

    /// Makes the next call of this operation fail.
    pub fn fail_next(&self, op: DiskOp) {
        self.lock().failing_ops.insert(op);
    }

    /// Makes the next rename fail with an error of this kind.
    #[allow(dead_code, reason = "only the integration tests use this")]
    pub fn fail_next_rename(&self, kind: io::ErrorKind) {
        self.lock().rename_error = Some(kind);
    }

    /// Limits the total size of all files to `capacity` bytes, until the next process starts.
    pub fn set_capacity(&self, capacity: u64) {
        self.lock().capacity = capacity;
    }

    /// Sets the capacity so that exactly `free` bytes remain available.
    pub fn set_free_space(&self, free: u64) {
        let mut state = self.lock();
        state.capacity = state.used() + free;
    }

    /// Calls `visit` with the current contents of every file under `dir`. Works even while the machine is down.
    pub fn visit_files(&self, dir: &Path, mut visit: impl FnMut(&Path, &[u8])) {
        self.lock().visit_below(dir, |state| &state.names, |path, content| visit(path, &content.current));
    }

    /// Calls `visit` with the contents of every file under `dir` that would survive a worst-case machine crash.
    pub fn visit_durable_files(&self, dir: &Path, mut visit: impl FnMut(&Path, &[u8])) {
        self.lock().visit_below(dir, |state| &state.durable_names, |path, content| visit(path, &content.synced));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("lock poisoned")
    }

    /// Locks the disk state, or fails if this handle's process has died.
    fn lock_if_alive(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.lock();
        if state.process != self.process || state.calls_left == Some(0) {
            return Err(io::Error::other("a killed process accessed the simulated disk"));
        }
        state.calls_left = state.calls_left.map(|calls| calls - 1);
        Ok(state)
    }
}

impl State {
    /// Updates `half_removed` after a sync of `dir`, which may be the target of a log that is moved file by file.
    fn track_removal(&mut self, dir: &Path, is_synced: bool) {
        // A log such as `orders-0` moves to `orders-0.TAG-delete` to be deleted, or under `truncated` to be replaced.
        let Some(name) = dir.file_name().and_then(|name| name.to_str()) else { return };
        let discarded = name.strip_suffix("-delete").and_then(|name| name.rsplit_once('.')).map(|(name, _)| name);
        let archived = dir.iter().any(|part| part == "truncated").then_some(name);
        if !is_synced {
            self.half_removed.extend(discarded.map(|name| (name.to_owned(), dir.to_owned())));
        } else if let Some(name) = discarded.or(archived) {
            self.half_removed.remove(name);
        }
    }

    fn visit_below(&self, dir: &Path, names: impl Fn(&Self) -> &Names, mut visit: impl FnMut(&Path, &FileContent)) {
        let below = names(self).range(dir.to_owned()..).take_while(|(path, _)| path.starts_with(dir));
        for (path, node) in below {
            if let Node::File(file) = node
                && let Some(content) = self.files.get(file)
            {
                visit(path, content);
            }
        }
    }

    fn lose_unsynced_names(&mut self) {
        let survivors = self.rng.below(self.pending.len() as u64 + 1) as usize;
        for change in std::mem::take(&mut self.pending).into_iter().take(survivors) {
            apply(&mut self.durable_names, change);
        }
        let reachable = self.durable_names.clone();
        let is_dir = |path: &Path| reachable.get(path) == Some(&Node::Dir);
        self.durable_names.retain(|path, _| path.ancestors().skip(1).all(is_dir));
        self.names = self.durable_names.clone();
    }

    fn lose_unsynced_pages(&mut self) {
        let kept: BTreeSet<u64> = self
            .names
            .values()
            .filter_map(|node| if let Node::File(file) = node { Some(*file) } else { None })
            .collect();
        self.files.retain(|file, _| kept.contains(file));
        for content in self.files.values_mut() {
            content.lose_unsynced(&self.rng);
        }
    }

    fn check_fault(&mut self, op: DiskOp) -> io::Result<()> {
        if !self.failing_ops.remove(&op) {
            return Ok(());
        }
        self.trace.event(format_args!("injected a disk {op:?} failure"));
        Err(match op {
            DiskOp::Open => io::Error::from_raw_os_error(EMFILE),
            _ => io::Error::other(format!("simulated EIO on {op:?}")),
        })
    }

    /// Fails if `op` cannot be applied to `path` because its disk has failed.
    fn check_dir(&self, path: &Path, op: DiskOp) -> io::Result<()> {
        match &self.failed_dir {
            Some((dir, process)) if path.starts_with(dir) && (op == DiskOp::Sync || *process != self.process) => {
                Err(io::Error::other(format!("simulated EIO on {op:?} in {}", dir.display())))
            }
            _ => Ok(()),
        }
    }

    fn used(&self) -> u64 {
        self.files.values().map(|content| content.current.len() as u64).sum()
    }

    fn record_change(&mut self, change: NameChange) {
        apply(&mut self.names, change.clone());
        self.pending.push(change);
    }

    fn require_dir(&self, path: &Path) -> io::Result<()> {
        match self.names.get(path) {
            Some(Node::Dir) => Ok(()),
            Some(Node::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(not_found(path)),
        }
    }

    fn content(&mut self, file: u64) -> &mut FileContent {
        // A removed file stays usable through handles that are still open.
        self.files.entry(file).or_default()
    }
}

impl FileContent {
    fn lose_unsynced(&mut self, rng: &SharedRng) {
        let keep_percent = *rng.pick(&[0, 50, 50, 100]);
        let mut survived = self.synced.clone();
        for page in std::mem::take(&mut self.dirty_pages) {
            let end = self.current.len().min((page + 1) * PAGE_BYTES);
            let start = page * PAGE_BYTES;
            if start < end && rng.chance(keep_percent) {
                survived.resize(survived.len().max(end), 0);
                survived[start..end].copy_from_slice(&self.current[start..end]);
            }
        }
        // An unsynced file length may end up anywhere between the old and the new length.
        let (low, high) = (self.current.len().min(self.synced.len()), self.current.len().max(self.synced.len()));
        survived.resize(*rng.pick(&[low, high, rng.between(low as u64, high as u64) as usize]), 0);
        self.current.clone_from(&survived);
        self.synced = survived;
    }

    fn sync(&mut self) {
        self.synced.resize(self.current.len(), 0);
        for page in std::mem::take(&mut self.dirty_pages) {
            let (start, end) = (page * PAGE_BYTES, self.current.len().min((page + 1) * PAGE_BYTES));
            if start < end {
                self.synced[start..end].copy_from_slice(&self.current[start..end]);
            }
        }
    }

    fn mark_dirty(&mut self, from: usize, until: usize) {
        self.dirty_pages.extend(from / PAGE_BYTES..until.div_ceil(PAGE_BYTES));
    }
}

/// Adjusts an unsynced change for a `later` one that becomes durable first. Returns false if its directory is gone.
///
/// A change belongs to a directory, not to a path. It must not end up in another directory that takes the same name.
fn follow(earlier: &mut NameChange, later: &NameChange) -> bool {
    let (removed, moved) = match later {
        NameChange::Add(..) => return true,
        NameChange::Remove(path) => (path, None),
        NameChange::Rename(from, to) => (to, Some(from)),
    };
    let is_inside = |path: &Path, dir: &Path| path != dir && path.starts_with(dir);
    let paths = match earlier {
        NameChange::Add(path, _) | NameChange::Remove(path) => vec![path],
        NameChange::Rename(from, to) => vec![from, to],
    };
    if paths.iter().all(|path| is_inside(path, removed)) {
        return false;
    }
    for path in paths {
        if let Some(from) = moved.filter(|from| is_inside(path, from)) {
            *path = removed.join(path.strip_prefix(from).expect("the path is inside the directory"));
        }
    }
    true
}

/// Removes and returns `root` and all names below it. Paths sort by component, so these names are adjacent.
fn remove_tree(names: &mut Names, root: &Path) -> Vec<(PathBuf, Node)> {
    let below = names.range(root.to_owned()..).map(|(name, _)| name).take_while(|name| name.starts_with(root));
    let below: Vec<PathBuf> = below.cloned().collect();
    below.iter().filter_map(|name| names.remove_entry(name)).collect()
}

fn apply(names: &mut Names, change: NameChange) {
    match change {
        NameChange::Add(path, node) => {
            names.insert(path, node);
        }
        NameChange::Remove(path) => drop(remove_tree(names, &path)),
        NameChange::Rename(from, to) => {
            let moved = remove_tree(names, &from);
            if !moved.is_empty() {
                remove_tree(names, &to);
            }
            for (name, node) in moved {
                let rest = name.strip_prefix(&from).expect("the path starts with the rename's source");
                names.insert(if rest.as_os_str().is_empty() { to.clone() } else { to.join(rest) }, node);
            }
        }
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist on the simulated disk", path.display()))
}

fn parent(path: &Path) -> &Path {
    path.parent().expect("every path on a simulated disk is absolute")
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.lock_if_alive()?;
        state.check_fault(DiskOp::Open)?;
        state.check_dir(path, DiskOp::Open)?;
        let file = match (state.names.get(path), mode) {
            (Some(Node::Dir), _) => return Err(io::ErrorKind::IsADirectory.into()),
            (Some(Node::File(_)), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(Node::File(file)), _) => *file,
            (None, OpenMode::Read | OpenMode::Write) => return Err(not_found(path)),
            (None, OpenMode::Create | OpenMode::CreateNew) => {
                state.require_dir(parent(path))?;
                let file = state.next_file;
                state.next_file += 1;
                state.files.insert(file, FileContent::default());
                state.record_change(NameChange::Add(path.to_owned(), Node::File(file)));
                file
            }
        };
        Ok(Arc::new(SimFile { disk: self.clone(), file, path: path.to_owned(), writable: mode != OpenMode::Read }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.lock_if_alive()?;
        state.check_dir(dir, DiskOp::Read)?;
        state.require_dir(dir)?;
        let children = state.names.iter().filter(|(path, _)| path.parent() == Some(dir));
        Ok(children
            .map(|(path, node)| DirEntry {
                name: path.file_name().expect("a directory entry has a file name").into(),
                is_dir: *node == Node::Dir,
            })
            .collect())
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        let mut path = PathBuf::new();
        for part in dir.components() {
            path.push(part);
            match state.names.get(&path) {
                Some(Node::Dir) => {}
                Some(Node::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                None => state.record_change(NameChange::Add(path.clone(), Node::Dir)),
            }
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        if let Some(kind) = state.rename_error.take() {
            return Err(kind.into());
        }
        match state.names.get(from) {
            None => return Err(not_found(from)),
            Some(Node::Dir) if state.is_overlay => return Err(io::ErrorKind::CrossesDevices.into()),
            Some(_) => {}
        }
        state.require_dir(parent(to))?;
        state.record_change(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        match state.names.get(path) {
            Some(Node::File(_)) => state.record_change(NameChange::Remove(path.to_owned())),
            Some(Node::Dir) => return Err(io::ErrorKind::IsADirectory.into()),
            None => return Err(not_found(path)),
        }
        Ok(())
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        state.require_dir(dir)?;
        state.record_change(NameChange::Remove(dir.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        let checked = state.check_fault(DiskOp::Sync).and_then(|()| state.check_dir(dir, DiskOp::Sync));
        state.track_removal(dir, checked.is_ok());
        checked?;
        state.require_dir(dir)?;
        let touches = |change: &NameChange| match change {
            NameChange::Add(path, _) | NameChange::Remove(path) => path == dir || path.parent() == Some(dir),
            NameChange::Rename(from, to) => from.parent() == Some(dir) || to.parent() == Some(dir),
        };
        for change in std::mem::take(&mut state.pending) {
            if touches(&change) {
                state.pending.retain_mut(|earlier| follow(earlier, &change));
                apply(&mut state.durable_names, change);
            } else {
                state.pending.push(change);
            }
        }
        Ok(())
    }

    fn lock(&self, _path: &Path) -> io::Result<Box<dyn FileLock>> {
        // A simulated machine runs one process at a time, and a dead process holds no locks.
        self.lock_if_alive().map(|_| Box::new(NoopLock) as Box<dyn FileLock>)
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        let state = self.lock_if_alive()?;
        Ok(DiskSpace { free: state.capacity - state.used().min(state.capacity), total: state.capacity })
    }

    fn boot_id(&self) -> io::Result<BootId> {
        Ok(BootId(Uuid(u128::from(self.lock_if_alive()?.boot).to_be_bytes())))
    }

    /// A copy of a simulated disk is a clone of its volume, so it has the same creation times.
    fn created_at(&self, _dir: &Path) -> Option<WallMillis> {
        Some(WallMillis(1))
    }
}

struct NoopLock;

impl FileLock for NoopLock {}

struct SimFile {
    disk: SimDisk,
    file: u64,
    path: PathBuf,
    writable: bool,
}

impl SimFile {
    fn lock_for_write(&self) -> io::Result<MutexGuard<'_, State>> {
        if !self.writable {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let mut state = self.disk.lock_if_alive()?;
        state.check_fault(DiskOp::Write)?;
        Ok(state)
    }
}

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let mut state = self.disk.lock_if_alive()?;
        state.check_fault(DiskOp::Read)?;
        let content = state.content(self.file);
        let rest = content.current.get(position as usize..).unwrap_or_default();
        let read = rest.len().min(buffer.len());
        buffer[..read].copy_from_slice(&rest[..read]);
        Ok(read)
    }

    fn read_at_cached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let state = self.disk.lock_if_alive()?;
        if state.is_overlay || state.rng.chance(20) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        drop(state);
        self.read_at(buffer, position)
    }

    fn write_at(&self, slices: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let mut state = self.lock_for_write()?;
        let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        let free = state.capacity - state.used().min(state.capacity);
        let content = state.content(self.file);
        let start = position as usize;
        let end = start + bytes.len();
        let growth = end.saturating_sub(content.current.len()) as u64;
        let fits =
            if growth <= free { bytes.len() } else { bytes.len() - (growth - free).min(bytes.len() as u64) as usize };
        let end = end.min(start + fits);
        content.mark_dirty(start.min(content.current.len()), end);
        if content.current.len() < end {
            content.current.resize(end, 0);
        }
        content.current[start..end].copy_from_slice(&bytes[..fits]);
        let name = self.path.display();
        state.trace.event(format_args!("write {name} {fits} at {position}"));
        if fits < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.lock_if_alive()?;
        state.check_fault(DiskOp::Sync)?;
        state.check_dir(&self.path, DiskOp::Sync)?;
        state.content(self.file).sync();
        state.trace.event(format_args!("sync {}", self.path.display()));
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut state = self.lock_for_write()?;
        let content = state.content(self.file);
        let before = content.current.len();
        content.current.resize(length as usize, 0);
        content.mark_dirty(before.min(length as usize), before.max(length as usize));
        Ok(())
    }

    fn reserve(&self, length: u64) -> io::Result<()> {
        let mut state = self.lock_for_write()?;
        let (used, capacity) = (state.used(), state.capacity);
        let current_len = state.content(self.file).current.len() as u64;
        if used + length.saturating_sub(current_len) > capacity {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.lock_if_alive()?.content(self.file).current.len() as u64)
    }
}
