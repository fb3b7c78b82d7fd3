//! The interface of the metadata store, a durable ordered key-value map. One implementation uses RocksDB, and the other
//! writes a journal through the `Disk` trait.
//!
//! The store holds a node's Raft log, hard state and metadata image. Partition data is kept in Kafka-format files.
//!
//! Every implementation provides these guarantees:
//! - A batch is atomic, even across a crash.
//! - Batches are ordered: if a batch survives a crash, so do all earlier batches.
//! - A written batch is readable immediately, and survives a machine crash once `sync` has returned.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

/// A factory that opens metadata stores.
pub trait StoreFactory: Send + Sync + 'static {
    /// Opens the store in the given directory, or creates an empty one.
    fn open(&self, dir: &Path) -> io::Result<Arc<dyn Store>>;
}

/// An open metadata store. Its methods are blocking, so writes and syncs should run on a worker thread.
pub trait Store: Send + Sync + 'static {
    fn read(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Returns up to `limit` key-value pairs in the range, in key order.
    fn scan(&self, table: Table, keys: RangeInclusive<&[u8]>, limit: usize) -> io::Result<Vec<KeyValue>>;

    /// Returns the pair with the greatest key.
    fn last(&self, table: Table) -> io::Result<Option<KeyValue>>;

    /// Writes a batch atomically.
    fn write(&self, batch: StoreBatch) -> io::Result<()>;

    /// Makes every batch written so far durable.
    fn sync(&self) -> io::Result<()>;
}

pub type KeyValue = (Vec<u8>, Vec<u8>);

/// A separate key space within the metadata store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Table {
    /// Raft entries by index.
    Log,
    /// Raft's hard state: the vote, and the positions up to which the log is purged, committed and applied.
    HardState,
    /// The metadata image.
    Image,
}

impl Table {
    pub const ALL: [Self; 3] = [Self::Log, Self::HardState, Self::Image];

    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::HardState => "hard",
            Self::Image => "image",
        }
    }
}

/// A list of changes that are written atomically.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StoreBatch {
    pub changes: Vec<StoreChange>,
}

/// A change to one table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoreChange {
    Put {
        table: Table,
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        table: Table,
        key: Vec<u8>,
    },
    /// Deletes every key from `from` up to, not including, `until`.
    DeleteRange {
        table: Table,
        from: Vec<u8>,
        until: Vec<u8>,
    },
}

impl StoreBatch {
    pub fn put(&mut self, table: Table, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.changes.push(StoreChange::Put { table, key: key.into(), value: value.into() });
    }

    pub fn delete(&mut self, table: Table, key: impl Into<Vec<u8>>) {
        self.changes.push(StoreChange::Delete { table, key: key.into() });
    }

    pub fn delete_range(&mut self, table: Table, from: impl Into<Vec<u8>>, until: impl Into<Vec<u8>>) {
        self.changes.push(StoreChange::DeleteRange { table, from: from.into(), until: until.into() });
    }
}
