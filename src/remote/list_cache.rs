//! Keeps the segment lists that a broker has used recently. A list never changes, so an entry is never stale.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::error::RemoteError;
use super::keys::PartitionKey;
use super::segment_list::SegmentList;
use crate::metadata::remote::UploadId;

/// The memory of all cached lists, which is enough for about 400,000 segments.
const MAX_CACHED_BYTES: usize = if cfg!(test) { 64 << 10 } else { 32 << 20 };

/// The memory of an entry apart from its list.
const ENTRY_BYTES: usize = 256;

/// How long an unused list is kept. It is dropped when another one is added, so the cache needs no timer.
const MAX_IDLE: Duration = Duration::from_secs(900);

pub(super) type ListName = (PartitionKey, UploadId);

/// The result of a load, or `None` while it runs.
pub(super) type LoadResult = Option<Result<Arc<SegmentList>, RemoteError>>;

#[derive(Default)]
pub(super) struct ListCache {
    entries: BTreeMap<ListName, Entry>,
    /// The names of the entries by the number of their last use.
    by_use: BTreeMap<u64, ListName>,
    uses: u64,
    bytes: usize,
    /// The loads that are running. All callers that need the same list wait for the same load.
    pub(super) loads: BTreeMap<ListName, watch::Receiver<LoadResult>>,
}

struct Entry {
    list: Arc<SegmentList>,
    last_use: u64,
    used_at: Instant,
}

impl ListCache {
    pub(super) fn get(&mut self, name: ListName) -> Option<Arc<SegmentList>> {
        let entry = self.entries.get_mut(&name)?;
        self.uses += 1;
        self.by_use.remove(&entry.last_use);
        self.by_use.insert(self.uses, name);
        entry.last_use = self.uses;
        entry.used_at = Instant::now();
        Some(Arc::clone(&entry.list))
    }

    /// Adds a list, even one that exceeds the limit by itself, because its readers could otherwise never advance.
    pub(super) fn insert(&mut self, key: PartitionKey, list: Arc<SegmentList>) {
        let name = (key, list.version);
        self.remove(name);

        // The previous version stays, because it is the current one until the new one has been committed.
        let older = self.entries.range(..name).rev().map(|(other, _)| *other).take_while(|other| other.0 == key);
        let outdated: Vec<ListName> = older.skip(1).collect();
        for other in outdated {
            self.remove(other);
        }

        let size = ENTRY_BYTES + list.memory_bytes();
        while let Some(oldest) = self.by_use.values().next().copied() {
            let is_idle = self.entries[&oldest].used_at.elapsed() > MAX_IDLE;
            if !is_idle && self.bytes + size <= MAX_CACHED_BYTES {
                break;
            }
            self.remove(oldest);
        }

        self.uses += 1;
        self.bytes += size;
        self.by_use.insert(self.uses, name);
        self.entries.insert(name, Entry { list, last_use: self.uses, used_at: Instant::now() });
    }

    fn remove(&mut self, name: ListName) {
        if let Some(entry) = self.entries.remove(&name) {
            self.by_use.remove(&entry.last_use);
            self.bytes -= ENTRY_BYTES + entry.list.memory_bytes();
        }
    }
}
