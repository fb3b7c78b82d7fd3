//! Applies `cordoned.log.dirs` (KIP-1066), and lists what remains in a log directory that is being emptied.
//!
//! A cordoned directory keeps serving its replicas, but gets no new log and is not the target of a move. If all usable
//! directories are cordoned, the controller places replicas on other brokers. One that is assigned to this broker
//! nevertheless still gets a log, because its partition would otherwise lack a replica.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::{info, warn};

use super::LogDirs;
use super::catalog::{Catalog, CopyId, DiskIndex, Place};
use crate::base::quote::excerpt;
use crate::broker::storage::copies::{self, Assignment, Disposition};
use crate::broker::storage::relocation_state::MoveError;
use crate::config::{KeyName, ResolvedConfig, key};
use crate::log::LogError;
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;

const CORDONED_LOG_DIRS: KeyName<Vec<String>> = key!("cordoned.log.dirs");

/// The entry of `cordoned.log.dirs` that stands for every directory.
const ALL_DIRS: &str = "*";

/// The most deleted topics or unknown directories that a report names, so that it fits in one line of output.
const MAX_NAMES: usize = 10;

/// The data that would be lost with a log directory.
#[derive(Default)]
pub(crate) struct DiskContents {
    /// The logs that are open, are being opened, or take part in a move.
    pub replicas: u64,
    /// The logs of assigned replicas that are not open, and therefore cannot be moved.
    pub offline_replicas: u64,
    /// The logs of topics that can still be restored, and the names of the first few of those topics.
    pub deleted_replicas: u64,
    pub deleted_topics: BTreeSet<Arc<str>>,
    pub stray_replicas: u64,
    /// The directories under `truncated/`.
    pub archives: u64,
    /// The first few directories that are not among the broker's logs.
    pub unknown_dirs: Vec<PathBuf>,
    /// The node's data directory, which may be on this disk too.
    pub data_dir: PathBuf,
}

impl LogDirs {
    /// Cordons the directories that the node's dynamic setting names or, if there is none, its startup setting.
    pub(crate) fn update_cordons(&self, image: &Image, settings: &ResolvedConfig) {
        let entries: Vec<String> = match image.configs().value(&ConfigScope::Node(self.me), CORDONED_LOG_DIRS.name()) {
            Some(list) => list.split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect(),
            None => settings.list(CORDONED_LOG_DIRS).to_vec(),
        };
        let mut applied = self.cordon_entries.lock();
        if *applied == entries {
            return;
        }

        // A relative entry of `log.dirs` was made absolute at startup, so either spelling names the directory.
        let configured = settings.list(key!("log.dirs"));
        let is_named_by = |disk: DiskIndex, entry: &str| {
            let is_as_configured = configured.get(disk).is_some_and(|path| Path::new(path) == Path::new(entry));
            entry == ALL_DIRS || is_as_configured || *self.dirs[disk].path == *Path::new(entry)
        };
        for (disk, dir) in self.dirs.iter().enumerate() {
            let is_cordoned = entries.iter().any(|entry| is_named_by(disk, entry));
            if dir.is_cordoned.swap(is_cordoned, Ordering::SeqCst) != is_cordoned {
                let dir = dir.path.display();
                info!(event = "log_dir.cordon_changed", %dir, is_cordoned, "cordoned or uncordoned a log directory");
            }
        }

        // This is no error, because the entry of a drained disk outlives the disk's removal from `log.dirs`.
        let is_unknown = |entry: &&String| !(0..self.dirs.len()).any(|disk| is_named_by(disk, entry));
        if let Some(entry) = entries.iter().find(is_unknown) {
            warn!(
                event = "log_dir.cordon_ignored",
                dir = %excerpt(entry),
                "ignored an entry of cordoned.log.dirs that is not in log.dirs"
            );
        }
        *applied = entries;
    }

    /// Returns whether no usable directory is left that is not cordoned.
    pub(crate) fn are_all_cordoned(&self) -> bool {
        !self.all_failed() && self.usable().all(|(_, dir)| dir.is_cordoned())
    }

    /// Returns whether the cordons allow a new log on `disk`. The caller must hold the catalog's lock until it has
    /// added that log, so that `list_contents` cannot miss it.
    pub(super) fn takes_new_logs(&self, disk: DiskIndex) -> bool {
        !self.dirs[disk].is_cordoned() || self.are_all_cordoned()
    }

    /// Fails if `disk` may not be the target of a move.
    pub(crate) fn check_not_cordoned(&self, disk: DiskIndex) -> Result<(), MoveError> {
        if self.dirs[disk].is_cordoned() { Err(MoveError::Cordoned) } else { Ok(()) }
    }

    /// Lists the data in a log directory, apart from logs that are about to be deleted. Blocks on disk I/O.
    pub(crate) fn list_contents(&self, disk: DiskIndex, image: &Image) -> Result<DiskContents, LogError> {
        let mut contents = DiskContents { data_dir: self.data_dir.clone(), ..DiskContents::default() };
        let mut known = BTreeSet::new();
        let catalog = self.catalog();
        for (id, entry) in catalog.on_disk(disk).filter(|(_, entry)| entry.place != Place::Gone) {
            known.insert(self.locate(entry).path);
            if !entry.is_free() {
                contents.replicas += 1;
                continue;
            }
            match self.find_disposition(&catalog, id, image) {
                Disposition::Live { .. } => contents.offline_replicas += 1,
                Disposition::Kept if image.restorable().get(entry.manifest.topic).is_some() => {
                    contents.deleted_replicas += 1;
                    if contents.deleted_topics.len() < MAX_NAMES {
                        contents.deleted_topics.insert(Arc::clone(&entry.name));
                    }
                }
                Disposition::Kept => contents.stray_replicas += 1,
                Disposition::Replaced => contents.archives += 1,
                Disposition::Garbage => {}
            }
        }
        drop(catalog);

        // A copy leaves the catalog only after it has been archived, so in this order none is missed.
        self.dirs[disk].check_usable()?;
        contents.archives += self.dirs[disk].files.count_archives()? as u64;

        // The catalog lacks a log that could not be read at startup. The directory may also contain another log
        // directory, the audit log, or a data directory that is configured through a link.
        let occupied = self.dirs[disk].files.list_occupied_dirs()?;
        contents.unknown_dirs = occupied.into_iter().filter(|path| !known.contains(path)).take(MAX_NAMES).collect();
        Ok(contents)
    }

    /// Returns the disposition of one copy. Unlike `classify`, it changes nothing, so `image` need not be the latest.
    fn find_disposition(&self, catalog: &Catalog, copy: CopyId, image: &Image) -> Disposition {
        let key = copy.0;
        let (ids, infos) = self.describe_copies(catalog, key);
        let dispositions = copies::classify(&infos, Assignment::of(image, key, self.me), self.recovery);
        let found = ids.into_iter().zip(dispositions).find(|(id, _)| *id == copy);
        found.map_or(Disposition::Kept, |(_, disposition)| disposition)
    }
}
