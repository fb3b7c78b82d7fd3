//! Producer snapshots in Kafka's format. Each `<offset>.snapshot` file stores the producer state at that offset.
//!
//! ```text
//!  version: i16 = 1, CRC-32C of the rest: u32, count: i32, then for each producer
//!  id: i64, epoch: i16, last sequence: i32, last offset: i64, offset delta: i32, timestamp: i64,
//!  coordinator epoch: i32, first offset of the open transaction: i64
//! ```
//!
//! Snapshots only speed up recovery, so a corrupt snapshot is skipped in favor of an older one. A tiered log also needs
//! one for the producers of the records that are only in the store. Its flushes sync them, and if it has none, it gets
//! one from the store (T6).
//!
//! A snapshot is valid only while every batch after it is still in the log, so compaction removes the snapshots before
//! the end of each segment that it rewrites. Each segment starts with a snapshot, which survives a truncation to any
//! offset in that segment.

use bytes::{Buf, BufMut};

use crate::base::clock::WallMillis;
use crate::base::disk::Disk;
use crate::base::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use crate::log::segment::Segment;
use crate::log::segment::dir::{FileKind, SegmentDir};
use crate::log::{Log, LogError};

const VERSION: i16 = 1;
const HEADER_LEN: usize = 2 + 4;
const ENTRY_LEN: usize = 46;

/// The state of one producer in a snapshot: its last batch and its open transaction in this partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerEntry {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// The producer's last sequence number, or -1 if only a transaction marker has been seen for this producer.
    pub last_sequence: i32,
    pub last_offset: Offset,
    /// The last offset minus the base offset of the producer's last batch.
    pub offset_delta: i32,
    pub timestamp: WallMillis,
    pub coordinator_epoch: i32,
    pub txn_start: Option<Offset>,
}

/// The snapshot at the start of a log, which is yet to be written. It needs neither the log nor its lock.
#[must_use = "no snapshot exists until `write` is called"]
pub(crate) struct StartSnapshot {
    dir: SegmentDir,
    at: Offset,
}

impl StartSnapshot {
    /// Writes the snapshot atomically and durably. Blocks on disk I/O.
    pub(crate) fn write(&self, producers: &[ProducerEntry]) -> Result<(), LogError> {
        let path = self.dir.file_path(self.at, FileKind::Snapshot);
        let disk: &dyn Disk = &*self.dir.disk;
        disk.replace(&path, &encode(producers)).map_err(LogError::io(&path))
    }
}

impl Log {
    /// Begins to give the log the state of the records before `replay_start`. The last of them has the epoch `epoch`.
    ///
    /// Next, flush the log, write the returned snapshot, and call `finish_restore`. The snapshot comes last, so that a
    /// log which has it after a crash has the epoch too.
    pub(crate) fn begin_restore(&mut self, epoch: Option<LeaderEpoch>) -> Result<StartSnapshot, LogError> {
        self.check_usable()?;
        let at = self.replay_start();

        // A log with batches has their epochs.
        if at == self.log_end {
            self.epochs.clear();
            if let Some(epoch) = epoch {
                self.epochs.begin(epoch, at);
            }
        }
        Ok(StartSnapshot { dir: self.dir.clone(), at })
    }

    /// Records that `snapshot` has been written. It is removed again if its segment was deleted in the meantime.
    pub(crate) fn finish_restore(&mut self, snapshot: &StartSnapshot) -> Result<(), LogError> {
        if let Err(position) = self.snapshots.binary_search(&snapshot.at) {
            self.snapshots.insert(position, snapshot.at);
        }
        self.remove_snapshots_outside()
    }

    /// Returns the offset before which the producer state knows no batch, because the log was reset there or was
    /// replayed from there without a snapshot. Returns 0 once there is a snapshot.
    pub(crate) fn producers_known_from(&self) -> Offset {
        self.producers_known_from
    }

    /// Records that the producer state has been rebuilt from the snapshot of a restore.
    pub(crate) fn mark_producers_known(&mut self) {
        self.producers_known_from = Offset(0);
    }

    /// Returns whether segments are due for deletion, and the first one that stays does not start with a snapshot.
    pub(crate) fn is_deleting_start_snapshot(&self) -> bool {
        let first_kept = self.segments.get(self.segment_index(self.log_start)).map(Segment::base);
        self.has_deletable_segments() && first_kept.is_some_and(|base| self.snapshots.binary_search(&base).is_err())
    }

    /// Returns the offset from which producers are replayed if there is no snapshot.
    ///
    /// A follower's log start is usually inside a segment. In a tiered log, the records before it are still visible.
    pub(crate) fn replay_start(&self) -> Offset {
        let first_base = self.segments.first().filter(|_| self.options.is_tiered).map(Segment::base);
        first_base.map_or(self.log_start, |base| base.min(self.log_start))
    }

    /// Writes the producer state as of the log end offset, so that recovery need not replay earlier batches.
    pub fn write_snapshot(&mut self, producers: &[ProducerEntry]) -> Result<(), LogError> {
        self.write_snapshot_at(self.log_end, producers)
    }

    /// Writes the producer state as of offset `at`, which must not be before the latest snapshot.
    pub(crate) fn write_snapshot_at(&mut self, at: Offset, producers: &[ProducerEntry]) -> Result<(), LogError> {
        self.check_usable()?;

        // Store the transaction index first, because recovery does not replay markers before the snapshot.
        self.guard_write(|log| {
            let (active, dir) = log.active();
            active.store_aborted(dir)
        })?;

        self.since_snapshot = 0; // if this write fails, wait a full interval before the next attempt
        let path = self.dir.file_path(at, FileKind::Snapshot);
        self.guard_write(|log| log.dir.replace(&path, &encode(producers)).map(drop))?;
        self.producers_known_from = Offset(0);
        if self.snapshots.last() != Some(&at) {
            self.snapshots.push(at);
        }
        if self.options.is_tiered && !self.unsynced_snapshots.contains(&at) {
            self.unsynced_snapshots.push(at);
        }

        // Keep the first snapshot of each segment, for truncation, and the two most recent snapshots.
        let recent = self.snapshots.iter().rev().nth(1).copied().unwrap_or(at);
        let in_segments = self.segments.iter().map(|segment| {
            let first = self.snapshots.partition_point(|at| *at < segment.base());
            self.snapshots.get(first).copied().unwrap_or(at)
        });
        let kept: Vec<Offset> = in_segments.collect();
        self.guard_write(|log| log.remove_snapshots(|at| at < recent && kept.binary_search(&at).is_err()))
    }

    /// Returns the offset and contents of the newest valid snapshot that is not beyond `limit`.
    pub(super) fn snapshot_at_or_before(
        &self,
        limit: Offset,
    ) -> Result<Option<(Offset, Vec<ProducerEntry>)>, LogError> {
        for &at in self.snapshots.iter().rev().filter(|at| **at <= limit) {
            let path = self.dir.file_path(at, FileKind::Snapshot);
            if let Some(producers) = self.dir.read(&path)?.as_deref().and_then(decode) {
                return Ok(Some((at, producers)));
            }
        }
        Ok(None)
    }

    /// Deletes the snapshots outside the log's offset range, whose producer state is stale.
    pub(crate) fn remove_snapshots_outside(&mut self) -> Result<(), LogError> {
        let first = self.segments.first().map_or(self.log_start, Segment::base);
        let end = self.log_end;
        self.remove_snapshots(|at| at < first || at > end)
    }

    pub(crate) fn remove_snapshots(&mut self, is_stale: impl Fn(Offset) -> bool) -> Result<(), LogError> {
        for at in self.snapshots.iter().copied().filter(|at| is_stale(*at)) {
            self.dir.remove(at, FileKind::Snapshot)?;
            self.dir_changes += 1;
        }
        self.snapshots.retain(|at| !is_stale(*at));
        self.unsynced_snapshots.retain(|at| !is_stale(*at));
        Ok(())
    }
}

pub(crate) fn encode(producers: &[ProducerEntry]) -> Vec<u8> {
    let mut body = Vec::with_capacity(4 + producers.len() * ENTRY_LEN);
    body.put_i32(producers.len() as i32);
    for producer in producers {
        body.put_i64(producer.id.0);
        body.put_i16(producer.epoch.0);
        body.put_i32(producer.last_sequence);
        body.put_i64(producer.last_offset.0);
        body.put_i32(producer.offset_delta);
        body.put_i64(producer.timestamp.0);
        body.put_i32(producer.coordinator_epoch);
        body.put_i64(producer.txn_start.map_or(-1, |offset| offset.0));
    }
    let mut bytes = Vec::with_capacity(HEADER_LEN + body.len());
    bytes.put_i16(VERSION);
    bytes.put_u32(crc32c::crc32c(&body));
    bytes.extend(body);
    bytes
}

/// Decodes a snapshot. Returns `None` if it is incomplete or corrupt.
pub(crate) fn decode(bytes: &[u8]) -> Option<Vec<ProducerEntry>> {
    let (mut head, mut body) = bytes.split_at_checked(HEADER_LEN)?;
    if head.get_i16() != VERSION || head.get_u32() != crc32c::crc32c(body) {
        return None;
    }
    let count = body.try_get_i32().ok()?;
    if body.len() != usize::try_from(count).ok()?.checked_mul(ENTRY_LEN)? {
        return None;
    }
    let (entries, _) = body.as_chunks::<ENTRY_LEN>();
    Some(entries.iter().map(|entry| decode_entry(entry)).collect())
}

fn decode_entry(mut bytes: &[u8]) -> ProducerEntry {
    ProducerEntry {
        id: ProducerId(bytes.get_i64()),
        epoch: ProducerEpoch(bytes.get_i16()),
        last_sequence: bytes.get_i32(),
        last_offset: Offset(bytes.get_i64()),
        offset_delta: bytes.get_i32(),
        timestamp: WallMillis(bytes.get_i64()),
        coordinator_epoch: bytes.get_i32(),
        txn_start: Some(Offset(bytes.get_i64())).filter(|offset| offset.0 >= 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_round_trips_and_detects_corruption() {
        let entry = ProducerEntry {
            id: ProducerId(7),
            epoch: ProducerEpoch(1),
            last_sequence: 41,
            last_offset: Offset(99),
            offset_delta: 9,
            timestamp: WallMillis(1_700_000_000_000),
            coordinator_epoch: -1,
            txn_start: None,
        };
        let producers = [entry, ProducerEntry { id: ProducerId(8), txn_start: Some(Offset(3)), ..entry }];
        let bytes = encode(&producers);
        assert_eq!(decode(&bytes).as_deref(), Some(&producers[..]));
        assert_eq!(decode(&encode(&[])), Some(vec![]));
        for at in 0..bytes.len() {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 4;
            assert_eq!(decode(&corrupted), None, "byte {at}");
            assert_eq!(decode(&bytes[..at]), None, "truncated at {at}");
        }
    }
}
