//! Starts writing a busy log to the disk early and evenly (`dohle.log.write.back.bytes`).
//!
//! Otherwise dirty pages pile up until the kernel blocks appends, and with them all connections of a reactor.
//!
//! The only call that needs no `unsafe` code also drops the clean pages of its range, which consumers may still need.
//! A range is therefore requested only once, and only if it is probably still dirty: it is recent, and no flush has
//! covered it. Durability does not depend on any of this.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::base::disk::{File, MAX_FOLIO_BYTES};
use crate::base::time::Millis;
use crate::partition::effects::{PartitionEffect, PostUnlock};
use crate::partition::state::{Partition, PartitionInner};

/// The bytes at the log end that are left alone. An append must not wait for a page that is being written, and readers
/// at the tail must find their pages even if a fast disk has let the call drop its range.
const TAIL_BYTES: u64 = MAX_FOLIO_BYTES / 2;

/// The age beyond which appended bytes are left to the kernel. It writes each dirty file about every 30 s, so older
/// pages are more likely to be clean. A log that grows slowly thus never needs the worker.
const MAX_AGE: Duration = Duration::from_secs(5);

impl Partition {
    /// Executes a [`PartitionEffect::WriteBack`]. Blocks on disk I/O, but not under the partition lock.
    pub fn start_write_back(&self) {
        let taken = self.lock().take_dirty_range(self.context.now());
        let Some((file, range)) = taken else { return };

        // A call drops the pages whose write ends before it returns, so each call is kept short.
        for start in range.step_by(MAX_FOLIO_BYTES as usize) {
            // The gate counts the error. The kernel still writes the pages later, and a flush reports if that fails.
            if file.release_pages(start..start + MAX_FOLIO_BYTES).is_err() {
                return;
            }
            self.context.written_back_bytes.fetch_add(MAX_FOLIO_BYTES, Ordering::Relaxed);
        }
    }
}

impl PartitionInner {
    /// Counts the bytes of an append, and requests a write-back if one is due and none is queued.
    pub(super) fn write_back_after_append(
        &mut self,
        partition: &Arc<Partition>,
        bytes: u64,
        now: Millis,
        effects: &mut PostUnlock,
    ) {
        let progress = &mut self.maintenance.write_back;
        progress.appended_bytes += bytes;
        if progress.appended_bytes < partition.context.write_back_interval_bytes || progress.is_requested {
            return;
        }
        if now.since(progress.counted_since) > MAX_AGE {
            progress.restart(now);
            return;
        }
        progress.is_requested = true;
        effects.push(PartitionEffect::WriteBack(Arc::clone(partition)));
    }

    /// Returns the whole folios of the active segment that are due. The flush after a roll writes earlier segments.
    fn take_dirty_range(&mut self, now: Millis) -> Option<(Arc<dyn File>, Range<u64>)> {
        let progress = &mut self.maintenance.write_back;
        let is_recent = now.since(progress.counted_since) <= MAX_AGE;
        let dirty_bytes = if is_recent { progress.left_bytes + progress.appended_bytes } else { 0 };
        progress.is_requested = false;
        progress.restart(now);

        let (size, file) = self.log.newest_files().next()?;
        let start = size.saturating_sub(dirty_bytes).next_multiple_of(MAX_FOLIO_BYTES);
        let end = size.saturating_sub(TAIL_BYTES) / MAX_FOLIO_BYTES * MAX_FOLIO_BYTES;
        progress.left_bytes = dirty_bytes.min(size - end);
        Some((file?, start..end))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use futures_util::FutureExt;

    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, Uuid};
    use crate::base::tests::inert_world::inert_world;
    use crate::base::tests::memory_disk::MemoryDisk;
    use crate::config;
    use crate::log::{DiskGate, Log, Manifest};
    use crate::metadata::Image;
    use crate::partition::{BrokerContext, ProducerLoader, TopicSettings};
    use crate::record::BatchBuilder;

    const INTERVAL_BYTES: u64 = MAX_FOLIO_BYTES;

    fn create(interval_bytes: u64) -> (MemoryDisk, Arc<Partition>) {
        let topic = TopicId(Uuid([1; 16]));
        let index = PartitionIndex(0);
        let context = Arc::new(BrokerContext::new(NodeId(1), inert_world()).with_write_back(interval_bytes));
        let (node, _) = config::load(None, [], &[]);
        let settings = TopicSettings::resolve(topic, &Image::default(), NodeId(1), &node);
        let disk = MemoryDisk::default();
        let gate = DiskGate::new(Arc::new(disk.clone()));
        let manifest = Manifest::unknown(topic, index);
        let log = Log::create(gate, Path::new("/log/topic-0"), &manifest, settings.log, WallMillis(0)).unwrap();
        let producers = ProducerLoader::new(context.moment()).producers;
        (disk, Partition::new(context, (topic, Arc::from("topic"), index), log, producers, Offset(0), settings))
    }

    /// Appends batches of a little less than half a folio, and returns the number of write-backs that they request.
    fn append(partition: &Arc<Partition>, batches: usize) -> usize {
        let mut effects = PostUnlock::default();
        for _ in 0..batches {
            let batch = BatchBuilder::new().record(WallMillis(0), None, Some(&[0; 400][..]), &[]).build();
            let mut state = partition.lock();
            let appended = state.log.append(&mut [batch], LeaderEpoch(0), WallMillis(0)).unwrap();
            state.write_back_after_append(partition, appended.bytes, partition.context.now(), &mut effects);
        }
        effects.run(&partition.context.effects);
        partition.context.effects.next().now_or_never().map_or(0, |requests| requests.len())
    }

    #[tokio::test(start_paused = true)]
    async fn each_folio_behind_the_tail_is_requested_once() {
        let (disk, partition) = create(INTERVAL_BYTES);
        for _ in 0..40 {
            if append(&partition, 1) > 0 {
                partition.start_write_back();
            }
            assert!(disk.released().iter().all(|range| range.end + TAIL_BYTES <= partition.size()));
        }

        let released = disk.released();
        assert!(released.len() > 10, "{released:?}");
        assert!(released.iter().all(|range| range.start.is_multiple_of(MAX_FOLIO_BYTES)), "{released:?}");
        assert!(released.iter().zip(&released[1..]).all(|(first, next)| first.end == next.start), "{released:?}");
        let counted = partition.context.written_back_bytes.load(Ordering::Relaxed);
        assert_eq!(counted, released.len() as u64 * MAX_FOLIO_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_has_one_request_queued_which_covers_later_appends() {
        let (disk, partition) = create(INTERVAL_BYTES);
        assert_eq!(append(&partition, 40), 1);
        assert!(disk.released().is_empty(), "an append should not make the call itself");

        partition.start_write_back();
        let end = disk.released().last().unwrap().end;
        assert!(partition.size() - end < TAIL_BYTES + MAX_FOLIO_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn pages_that_may_be_clean_are_left_alone() {
        let (disk, partition) = create(INTERVAL_BYTES);
        assert_eq!(append(&partition, 20), 1);
        drop(partition.begin_flush().unwrap());
        partition.start_write_back();

        assert_eq!(append(&partition, 20), 1);
        tokio::time::advance(2 * MAX_AGE).await;
        partition.start_write_back();
        assert!(disk.released().is_empty(), "{:?}", disk.released());
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_requested_for_a_slow_log_or_with_an_interval_of_zero() {
        let (_, slow) = create(INTERVAL_BYTES);
        for _ in 0..20 {
            assert_eq!(append(&slow, 1), 0);
            tokio::time::advance(MAX_AGE).await;
        }

        let (_, switched_off) = create(0);
        assert_eq!(append(&switched_off, 20), 0);
    }
}
