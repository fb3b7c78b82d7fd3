//! RocksDB as the metadata store.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, DB, DBCompressionType, DBRecoveryMode, DEFAULT_COLUMN_FAMILY_NAME,
    Direction, IteratorMode, Options, WriteBatch,
};

use super::reserve::{Refill, Reserve};
use crate::base::store::{KeyValue, Store, StoreBatch, StoreChange, StoreFactory, Table};

const MIB: usize = 1024 * 1024;

/// The size of the block cache shared by all RocksDB tables. It is small because the store is read only at startup or
/// to help a lagging Raft voter catch up. RocksDB's default would waste 6 MB per table.
const CACHE_BYTES: usize = MIB;

pub(super) struct RocksStoreFactory;

impl StoreFactory for RocksStoreFactory {
    fn open(&self, dir: &Path) -> io::Result<Arc<dyn Store>> {
        let reserve = Reserve::release_if_needed(dir);
        let database = open_database(dir, reserve.is_released());
        // Restore the reserve even if opening failed. Ignore errors, because the store works without a reserve.
        let _refill = reserve.restore().ok();
        Ok(Arc::new(RocksStore { database: database.map_err(to_io_error)?, _refill }))
    }
}

fn open_database(dir: &Path, is_disk_full: bool) -> Result<DB, rocksdb::Error> {
    let cache = Cache::new_lru_cache(CACHE_BYTES);
    let tables = Table::ALL.map(|table| (table.name(), table_options(table, &cache)));
    // Shrink the unused default table's write buffer, since the largest buffer sets the WAL's preallocation size.
    let mut unused = options_with_cache(&cache);
    unused.set_write_buffer_size(MIB);
    let tables = tables.into_iter().chain([(DEFAULT_COLUMN_FAMILY_NAME, unused)]);
    let database = DB::open_cf_with_opts(&database_options(&cache), dir, tables)?;
    if is_disk_full {
        // An empty write preallocates the write-ahead log now, so that later writes, such as a topic deletion, fit.
        database.write(WriteBatch::default())?;
    }
    Ok(database)
}

/// Returns RocksDB options for a small database, which limit memory use, background jobs and logging.
fn database_options(cache: &Cache) -> Options {
    let mut options = options_with_cache(cache); // also applies to the default column family
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // Recover complete batches in order up to the first corruption, as `Store` guarantees. This mode is also needed for
    // WAL recycling, which RocksDB silently disables in the other modes.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_recycle_log_file_num(4);
    options.set_atomic_flush(true);
    options.set_max_background_jobs(2);
    options.set_max_total_wal_size(64 * MIB as u64);
    options.set_keep_log_file_num(4);
    options.set_stats_dump_period_sec(0);
    options
}

fn table_options(table: Table, cache: &Cache) -> Options {
    let mut options = options_with_cache(cache);
    options.set_write_buffer_size(if table == Table::Log { 16 * MIB } else { 4 * MIB });
    options.set_compression_type(match table {
        Table::Image => DBCompressionType::Lz4,
        Table::Log | Table::HardState => DBCompressionType::None, // too short-lived or too small to compress
    });
    options
}

fn options_with_cache(cache: &Cache) -> Options {
    let mut options = Options::default();
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    options.set_block_based_table_factory(&blocks);
    options
}

struct RocksStore {
    database: DB,
    _refill: Option<Refill>,
}

impl RocksStore {
    fn table(&self, table: Table) -> &ColumnFamily {
        self.database.cf_handle(table.name()).expect("every table should have a column family in the open database")
    }
}

impl Store for RocksStore {
    fn read(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.database.get_cf(self.table(table), key).map_err(to_io_error)
    }

    fn scan(&self, table: Table, keys: RangeInclusive<&[u8]>, limit: usize) -> io::Result<Vec<KeyValue>> {
        let mut pairs = Vec::new();
        let from = IteratorMode::From(keys.start(), Direction::Forward);
        for pair in self.database.iterator_cf(self.table(table), from) {
            let (key, value) = pair.map_err(to_io_error)?;
            if pairs.len() == limit || &*key > *keys.end() {
                break;
            }
            pairs.push((key.into_vec(), value.into_vec()));
        }
        Ok(pairs)
    }

    fn last(&self, table: Table) -> io::Result<Option<KeyValue>> {
        let pair = self.database.iterator_cf(self.table(table), IteratorMode::End).next();
        let Some((key, value)) = pair.transpose().map_err(to_io_error)? else { return Ok(None) };
        Ok(Some((key.into_vec(), value.into_vec())))
    }

    fn write(&self, batch: StoreBatch) -> io::Result<()> {
        let mut changes = WriteBatch::default();
        for change in batch.changes {
            match change {
                StoreChange::Put { table, key, value } => changes.put_cf(self.table(table), key, value),
                StoreChange::Delete { table, key } => changes.delete_cf(self.table(table), key),
                StoreChange::DeleteRange { table, from, until } => {
                    changes.delete_range_cf(self.table(table), from, until);
                }
            }
        }
        self.database.write(changes).map_err(to_io_error)
    }

    fn sync(&self) -> io::Result<()> {
        self.database.flush_wal(true).map_err(to_io_error)
    }
}

fn to_io_error(error: rocksdb::Error) -> io::Error {
    io::Error::other(format!("metadata store: {error}"))
}
