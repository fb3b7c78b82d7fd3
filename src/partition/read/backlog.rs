//! Describes what consumers have yet to read in a partition, for the lag of groups and for their findings.
//!
//! The number of offsets after a position does not show whether a consumer is behind. They may be transaction markers,
//! aborted records or gaps that compaction has left, which a consumer never receives and so may never commit.
//! [`Partition::find_next_record`] looks past them. It reads only batch headers, and decompresses nothing.

use bytes::Bytes;

use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, ProducerId};
use crate::base::ledger::Owner;
use crate::log::{ReadLocation, Retention};
use crate::partition::tiering::cache::Requester;
use crate::partition::{FetchResult, FetchSpec, Isolation, Partition, PartitionError};
use crate::record::{AbortedTransaction, BatchHeader, HEADER_LEN};

/// The size of one read. Of a batch that is much larger, only the header is read.
const READ_BYTES: usize = 4 * 1024;

/// The part of a retention limit, in percent, after which a record counts as about to be deleted.
const EXPIRING_PERCENT: u8 = 80;

/// The owner of the reads from the store. Tenants choose their groups' positions, so these reads get only a principal's
/// share of the cache.
const REMOTE_OWNER: &str = "(group lag)";

/// The owner of the reads of mirrors from the store, which come all at once after a failover.
const MIRROR_OWNER: &str = "(mirrors)";

/// The offsets of a partition that matter to all of its consumers.
pub(crate) struct LogBounds {
    pub start: Offset,
    /// The records before this offset are only in the store. It is 0 if there are none.
    pub remote_only_end: Offset,
    pub high_watermark: Offset,
    pub last_stable: Offset,
    /// The producer whose open transaction holds back `last_stable`, and the milliseconds since it last appended.
    pub blocker: Option<(ProducerId, u64)>,
    /// Whether that transaction hangs with an unknown outcome.
    pub has_unknown_outcome: bool,
    pub retention: Retention,
    /// The records before these offsets have used up most of `retention.ms` and of `retention.bytes`, respectively.
    pub expiring_by_time: Offset,
    pub expiring_by_size: Offset,
}

/// The result of one step of a search for the next record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NextRecord {
    /// The offset of the record, and the largest timestamp of its batch.
    Found(Offset, WallMillis),
    /// There is no record before this offset, at which the search must continue.
    NotBefore(Offset),
}

impl Partition {
    /// Fails unless this replica leads and knows its high watermark. The expiry of remote records is reported only if
    /// `oldest_position` is among them, so that groups at the tail keep no segment lists in memory.
    pub(crate) fn bounds(&self, oldest_position: Offset) -> Result<LogBounds, PartitionError> {
        let (high_watermark, leader_epoch) = self.latest_offset(Isolation::ReadUncommitted)?;
        let moment = self.context.moment();
        let state = self.lock();
        let last_stable = state.last_stable_offset().min(high_watermark);
        let blocker = if last_stable < high_watermark { state.producers.blocker(moment.now) } else { None };
        let blocking = blocker.and_then(|(producer, _)| state.producers.open_transaction(producer));
        let has_unknown_outcome = blocking.is_some_and(|open| state.verifications.is_unknown(open));

        let retention = state.settings.cleanup.delete.unwrap_or_default();
        let by_time = Retention { ms: retention.ms.map(|ms| ms / 100 * i64::from(EXPIRING_PERCENT)), bytes: None };
        let by_size =
            Retention { ms: None, bytes: retention.bytes.map(|bytes| bytes / 100 * u64::from(EXPIRING_PERCENT)) };
        let mut bounds = LogBounds {
            start: state.start(),
            remote_only_end: Offset(0),
            high_watermark,
            last_stable,
            blocker,
            has_unknown_outcome,
            retention,
            expiring_by_time: state.log.retention_start(&by_time, high_watermark, moment.wall)?,
            expiring_by_size: state.log.retention_start(&by_size, high_watermark, moment.wall)?,
        };
        let Some(range) = state.remote_range(self, leader_epoch) else { return Ok(bounds) };
        let local_bytes = state.log.size();
        drop(state);
        bounds.remote_only_end = range.local_start;

        // Unless a local segment is expiring, the log has returned its own start, which does not cover the store.
        let is_behind = oldest_position < range.local_start;
        let remote = if is_behind { self.find_remote_expiry(&range, [by_time, by_size], local_bytes) } else { None };
        let remote = remote.unwrap_or([bounds.start; 2]);
        for (expiring, remote) in [&mut bounds.expiring_by_time, &mut bounds.expiring_by_size].into_iter().zip(remote) {
            if *expiring <= range.local_start {
                *expiring = remote;
            }
        }
        Ok(bounds)
    }

    /// Reads once from `from` on, and looks for a record that every consumer would receive, or that may be committed.
    /// Unless `waits_for_store` is set, it fails with `RemotePending` after it has started to load a remote record.
    pub(crate) async fn find_next_record(
        &self,
        from: Offset,
        last_stable: Offset,
        waits_for_store: bool,
    ) -> Result<NextRecord, PartitionError> {
        // Only a read below the last stable offset lists the aborted transactions.
        let isolation = if from < last_stable { Isolation::ReadCommitted } else { Isolation::ReadUncommitted };
        let spec = FetchSpec {
            offset: from,
            max_bytes: READ_BYTES,
            at_least_one: true,
            leader_epoch: None,
            last_fetched_epoch: None,
            isolation,
        };

        // This is not a client's fetch, so it must not count in the partition's traffic.
        let (reading, fetched) = self.begin_fetch(&spec, None, false)?;
        let mut fetched = self.finish_locate(reading, fetched)?;
        if fetched.remote.is_some() {
            let owner = Owner::new(REMOTE_OWNER);
            let records = if waits_for_store {
                self.read_remote(from, READ_BYTES, &owner).await?
            } else {
                self.try_read_remote(from, READ_BYTES, Requester { owner: &owner, watch: None })?
            };
            let Some((slice, aborted)) = records else { return Ok(NextRecord::NotBefore(from)) };
            return Ok(search(&slice.parts, &aborted, from));
        }
        if fetched.is_incomplete() || !matches!(fetched.records, ReadLocation::Memory(_)) {
            fetched = fetched.run_on_reader(&Owner::CLUSTER, load_headers).await?;
        }
        Ok(search(fetched.loaded().0, &fetched.aborted, from))
    }

    /// Returns the header of the first committed batch that ends at or after `offset`. Blocks on disk I/O, and fails
    /// with `RemotePending` while it loads a batch that only the store has.
    pub(crate) fn read_header(&self, offset: Offset) -> Result<Option<BatchHeader>, PartitionError> {
        let spec = FetchSpec {
            offset,
            max_bytes: READ_BYTES,
            at_least_one: true,
            leader_epoch: None,
            last_fetched_epoch: None,
            isolation: Isolation::ReadUncommitted,
        };
        let (reading, fetched) = self.begin_fetch(&spec, None, false)?;
        let parse_first = |parts: &[Bytes]| parts.first().and_then(|part| BatchHeader::parse(part).ok());
        if fetched.remote.is_some() {
            let owner = Owner::new(MIRROR_OWNER);
            let records = self.try_read_remote(offset, READ_BYTES, Requester { owner: &owner, watch: None })?;
            return Ok(records.and_then(|(slice, _)| parse_first(&slice.parts)));
        }
        let fetched = load_headers(self.finish_locate(reading, fetched)?)?;
        Ok(parse_first(fetched.loaded().0))
    }
}

/// Loads small batches whole, and only the header of a large one. Blocks on disk I/O.
fn load_headers(fetched: FetchResult) -> Result<FetchResult, PartitionError> {
    let mut fetched = fetched.complete()?;
    if let ReadLocation::File(range, _) = &mut fetched.records {
        range.length = range.length.min(HEADER_LEN);
    }
    fetched.load()
}

/// Searches consecutive batches, of which the last may lack its records. A batch's records can be in another part than
/// its header.
fn search(parts: &[Bytes], aborted: &[AbortedTransaction], mut from: Offset) -> NextRecord {
    let mut position = 0;
    for part in parts {
        while position < part.len() {
            let Ok(header) = BatchHeader::parse(&part[position..]) else { return NextRecord::NotBefore(from) };
            if has_record_from(&header, aborted, from) {
                return NextRecord::Found(from.max(header.base_offset), header.max_timestamp);
            }
            from = from.max(header.next_offset());
            position += header.size();
        }
        position -= part.len();
    }
    NextRecord::NotBefore(from)
}

/// Returns whether a batch certainly has a record at or after `from`.
fn has_record_from(header: &BatchHeader, aborted: &[AbortedTransaction], from: Offset) -> bool {
    let is_part_of = |transaction: &AbortedTransaction| {
        transaction.producer == header.producer_id
            && (transaction.first..transaction.last).contains(&header.base_offset)
    };
    let is_aborted = header.attributes.is_transactional() && aborted.iter().any(is_part_of);

    // Compaction keeps the range of a batch's offsets. The records that remain may all be at its start.
    let has_records_left = i64::from(header.count) > (from.0 - header.base_offset.0).max(0);
    has_records_left && !header.attributes.is_control() && !is_aborted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{LeaderEpoch, ProducerEpoch};

    /// Encodes the header of a batch that spans the offsets 10 to 14, and still has `count` records.
    fn compacted(count: i32) -> Bytes {
        let header = BatchHeader {
            base_offset: Offset(10),
            length: 1_000,
            leader_epoch: LeaderEpoch(0),
            crc: 0,
            attributes: Default::default(),
            last_offset_delta: 4,
            base_timestamp: WallMillis(1),
            max_timestamp: WallMillis(7),
            producer_id: ProducerId(-1),
            producer_epoch: ProducerEpoch(-1),
            base_sequence: -1,
            count,
        };
        header.encode()
    }

    #[test]
    fn gaps_of_compaction_are_not_records() {
        let search_from = |count, from| search(&[compacted(count)], &[], Offset(from));
        assert_eq!(search_from(2, 3), NextRecord::Found(Offset(10), WallMillis(7)));
        assert_eq!(search_from(5, 14), NextRecord::Found(Offset(14), WallMillis(7)));
        assert_eq!(search_from(2, 12), NextRecord::NotBefore(Offset(15)));
        assert_eq!(search_from(0, 3), NextRecord::NotBefore(Offset(15)));
    }
}
