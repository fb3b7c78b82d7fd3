//! Drops the pages behind a consumer that reads old records from the disk (`dohle.log.cold.drop.lag.bytes`).
//!
//! Such a consumer would otherwise fill the page cache, and evict the tails that all other readers need.
//!
//! A read's own pages must stay, because `sendfile` has yet to send them, and so must the kernel's read-ahead. Each
//! read that misses the page cache therefore drops what is well behind it, back to where the last drop has ended.
//! That includes the pages that were read ahead, and were served without a worker.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::base::disk::{FileRange, MAX_FOLIO_BYTES};
use crate::partition::state::{ColdReader, Partition, PartitionInner};

/// The bytes behind a read that stay cached, for responses that are still being sent and for a consumer close behind.
const KEPT_BYTES: u64 = 4 * MAX_FOLIO_BYTES;

/// The longest distance from the end of the last drop at which a read still counts as one of the same consumer.
const MAX_STEP_BYTES: u64 = 32 * MAX_FOLIO_BYTES;

/// The number of positions that a partition remembers. A further one replaces the one that was used longest ago.
const MAX_COLD_READERS: usize = 8;

impl Partition {
    /// Drops the pages behind a read that has missed the page cache. Blocks on disk I/O, but not under the lock.
    pub(in crate::partition) fn drop_pages_behind(&self, read: &FileRange) {
        let Some(min_lag_bytes) = self.context.cold_drop_lag_bytes else { return };
        let mut state = self.lock();
        if !state.is_far_behind(read, min_lag_bytes) {
            return;
        }
        let served = state.advance_cold_reader(read);
        drop(state);

        // The gate counts an error, which only leaves the pages to the kernel.
        let bytes = served.end - served.start;
        if bytes > 0 && read.file.release_pages(served).is_ok() {
            self.context.dropped_cold_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }
}

impl PartitionInner {
    /// Returns whether `read` starts at least `min_lag_bytes` before the log end.
    fn is_far_behind(&self, read: &FileRange, min_lag_bytes: u64) -> bool {
        let mut later_bytes = 0;
        for (size, file) in self.log.newest_files() {
            if file.is_some_and(|file| Arc::ptr_eq(&file, &read.file)) {
                return later_bytes + size.saturating_sub(read.position) >= min_lag_bytes;
            }
            later_bytes += size;
            if later_bytes >= min_lag_bytes {
                return true;
            }
        }
        false
    }

    /// Records a read, and returns the range to drop. A consumer drops each page only once, so that it does not keep
    /// discarding what the kernel reads ahead for another consumer behind it.
    fn advance_cold_reader(&mut self, read: &FileRange) -> Range<u64> {
        let file = Arc::downgrade(&read.file);
        let readers = &mut self.cold_readers;
        let is_continued = |reader: &ColdReader| {
            let reach = reader.cached_from..reader.cached_from + MAX_STEP_BYTES;
            reader.file.ptr_eq(&file) && reach.contains(&read.position)
        };
        let candidates = readers.iter().enumerate().filter(|(_, reader)| is_continued(reader));
        let nearest = candidates.max_by_key(|(_, reader)| reader.cached_from).map(|(index, _)| index);
        let start = nearest.map_or(round_down(read.position), |index| readers.remove(index).cached_from);
        let end = round_down(read.position.saturating_sub(KEPT_BYTES)).max(start);

        if readers.len() == MAX_COLD_READERS {
            readers.remove(0);
        }
        readers.push(ColdReader { file, cached_from: end });
        start..end
    }
}

fn round_down(position: u64) -> u64 {
    position - position % MAX_FOLIO_BYTES
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, Uuid};
    use crate::base::ledger::Owner;
    use crate::base::read_origin::ReadOrigin;
    use crate::base::tests::inert_world::inert_world;
    use crate::base::tests::memory_disk::MemoryDisk;
    use crate::config;
    use crate::log::{Log, Manifest};
    use crate::metadata::Image;
    use crate::partition::{BrokerContext, ProducerLoader, TopicSettings};
    use crate::record::BatchBuilder;

    const FOLIO: u64 = MAX_FOLIO_BYTES;

    /// Creates a partition whose only segment is a little longer than 100 folios.
    fn create(min_lag_bytes: u64) -> (MemoryDisk, Arc<Partition>) {
        let topic = TopicId(Uuid([1; 16]));
        let index = PartitionIndex(0);
        let context = Arc::new(BrokerContext::new(NodeId(1), inert_world()).with_cold_drop_lag(min_lag_bytes));
        let (node, _) = config::load(None, [], &[]);
        let settings = TopicSettings::resolve(topic, &Image::default(), NodeId(1), &node);
        let disk = MemoryDisk::default();
        let manifest = Manifest::unknown(topic, index);
        let path = Path::new("/log/topic-0");
        let mut log = Log::create(Arc::new(disk.clone()), path, &manifest, settings.log, WallMillis(0)).unwrap();
        let value = vec![0; 100 * FOLIO as usize];
        let batch = BatchBuilder::new().record(WallMillis(0), None, Some(value.as_slice()), &[]).build();
        log.append(&mut [batch], LeaderEpoch(0), WallMillis(0)).unwrap();
        let producers = ProducerLoader::new(context.moment()).producers;
        (disk, Partition::new(context, (topic, Arc::from("topic"), index), log, producers, Offset(0), settings))
    }

    /// Loads a few bytes in each of these folios, as the worker does for a connection.
    fn load(partition: &Arc<Partition>, folios: &[u64]) {
        let file = partition.lock().log.newest_files().next().unwrap().1.unwrap();
        let origin = ReadOrigin { owner: partition.clone(), version: 0, principal: Owner::CLUSTER };
        for folio in folios {
            origin.load(&FileRange { file: Arc::clone(&file), position: folio * FOLIO + 1, length: 10 }).unwrap();
        }
    }

    #[tokio::test]
    async fn each_consumer_drops_the_pages_well_behind_it_once() {
        let (disk, partition) = create(10 * FOLIO);
        load(&partition, &[2, 50, 6]);
        assert!(disk.released().is_empty(), "{:?}", disk.released());

        // The reads at 7 and 9 are those of a consumer that follows the first one closely.
        load(&partition, &[10, 7, 60, 9, 12]);
        assert_eq!(disk.released(), [2 * FOLIO..6 * FOLIO, 50 * FOLIO..56 * FOLIO, 6 * FOLIO..8 * FOLIO]);
        assert_eq!(partition.context.dropped_cold_bytes(), 12 * FOLIO);
    }

    #[tokio::test]
    async fn nothing_is_dropped_near_the_log_end_or_with_a_lag_of_zero() {
        for min_lag_bytes in [30 * FOLIO, 0] {
            let (disk, partition) = create(min_lag_bytes);
            load(&partition, &[65, 75, 85, 95]);
            assert!(disk.released().is_empty(), "{:?}", disk.released());
        }
    }
}
