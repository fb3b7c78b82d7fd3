//! Defines [`Chunk`], the adjacent blocks that one request has read from the store.
//!
//! A chunk has its own copy of the aborted transactions that overlap it. A reader therefore needs only one entry of the
//! cache at a time, and makes progress however small the cache is.

use bytes::Bytes;

use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::log::{LogSlice, ReadRequest};
use crate::record::{AbortedTransaction, Batch, BatchHeader};

/// The distance between two entries of a chunk's index. A read walks the headers from the nearest entry on.
const PIECE_BYTES: usize = if cfg!(test) { 200 } else { 16 * 1024 };

/// Consecutive batches of a remote segment.
pub(super) struct Chunk {
    /// Whole batches, each with the offset at which they end.
    pieces: Vec<(Offset, Bytes)>,
    /// Sorted by the offsets of their markers, as a local read returns them.
    aborted: Vec<AbortedTransaction>,
    pub end: Offset,
}

impl Chunk {
    /// Indexes the blocks. Returns `None` unless they consist of whole batches that are in order and end at `end`.
    pub fn new(blocks: Vec<Bytes>, end: Offset, mut aborted: Vec<AbortedTransaction>) -> Option<Self> {
        let mut pieces = Vec::new();
        let mut next = Offset(0);
        for mut block in blocks {
            let mut size = 0;
            while !block.is_empty() {
                let header = BatchHeader::parse(block.get(size..)?).ok()?;
                let is_in_order = (next..end).contains(&header.base_offset)
                    && (0..end.0 - header.base_offset.0).contains(&i64::from(header.last_offset_delta));
                if !is_in_order {
                    return None;
                }
                next = header.next_offset();
                size += header.size();
                if size == block.len() || (PIECE_BYTES..block.len()).contains(&size) {
                    pieces.push((next, block.split_to(size)));
                    size = 0;
                }
            }
        }
        aborted.sort_by_key(|transaction| transaction.last);
        (next == end).then_some(Self { pieces, aborted, end })
    }

    /// Returns the requested batches. They are copied, because a small response that its client never reads would
    /// otherwise keep the whole chunk in memory.
    pub fn read(&self, request: &ReadRequest) -> LogSlice {
        let mut selected = Vec::new();
        let mut size = 0;
        let mut next = request.from;
        for (header, batch) in self.batches_from(request.from) {
            let fits = size + batch.len() <= request.max_bytes || (size == 0 && request.at_least_one);
            if !fits || header.next_offset() > request.until {
                break;
            }
            selected.push(batch);
            size += batch.len();
            next = header.next_offset();
        }
        let parts = if size == 0 { Vec::new() } else { vec![Bytes::from(selected.concat())] };
        LogSlice { parts, size, next }
    }

    /// Returns the aborted transactions that overlap the offsets `from..until`.
    pub fn list_aborted(&self, from: Offset, until: Offset) -> Vec<AbortedTransaction> {
        // A consumer skips a producer's records until it sees the marker, so an earlier marker must not be listed.
        let first = self.aborted.partition_point(|transaction| transaction.last < from);
        self.aborted[first..].iter().filter(|transaction| transaction.first < until).copied().collect()
    }

    /// Returns a copy of the first batch from `from` on that may have a record with the timestamp `target` or later.
    pub fn find_candidate(&self, from: Offset, target: WallMillis) -> Option<Batch> {
        let (_, batch) = self.batches_from(from).find(|(header, _)| header.max_timestamp >= target)?;
        Batch::split_from(&mut Bytes::copy_from_slice(batch)).ok()
    }

    /// Iterates over the batches that end after `from`.
    fn batches_from(&self, from: Offset) -> impl Iterator<Item = (BatchHeader, &[u8])> {
        let first = self.pieces.partition_point(|(end, _)| *end <= from);
        let batches = self.pieces[first..].iter().flat_map(|(_, piece)| split_batches(piece));
        batches.skip_while(move |(header, _)| header.next_offset() <= from)
    }
}

fn split_batches(mut rest: &[u8]) -> impl Iterator<Item = (BatchHeader, &[u8])> {
    std::iter::from_fn(move || {
        let header = BatchHeader::parse(rest).ok()?;
        let (batch, later) = rest.split_at_checked(header.size())?;
        rest = later;
        Some((header, batch))
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::base::ids::{LeaderEpoch, ProducerId};
    use crate::record::BatchBuilder;

    /// Encodes a batch with one record for each offset. A record's timestamp is its offset.
    pub(in crate::partition::tiering) fn encode(offsets: impl IntoIterator<Item = i64>, value_bytes: usize) -> Bytes {
        let value = vec![7; value_bytes];
        let mut bytes = Vec::new();
        for offset in offsets {
            let mut batch = BatchBuilder::new().record(WallMillis(offset), None, Some(&value), &[]).build();
            batch.assign(Offset(offset), LeaderEpoch(0));
            for part in batch.parts() {
                bytes.extend_from_slice(part);
            }
        }
        bytes.into()
    }

    #[test]
    fn a_read_returns_whole_batches_within_its_limits() {
        let blocks = vec![encode(10..20, 10), encode(25..30, 10)];
        let chunk = Chunk::new(blocks, Offset(30), Vec::new()).unwrap();
        let size = encode([0], 10).len();
        for (from, until, max_bytes, at_least_one, expected) in [
            (13, 99, 2 * size + 1, false, vec![13, 14]),
            (18, 99, 3 * size, false, vec![18, 19, 25]),
            (21, 27, 99 * size, false, vec![25, 26]),
            (29, 99, 1, true, vec![29]),
            (29, 99, 1, false, vec![]),
        ] {
            let slice = chunk.read(&ReadRequest { from: Offset(from), until: Offset(until), max_bytes, at_least_one });
            assert_eq!(slice.next.0, expected.last().map_or(from, |last| last + 1));
            assert_eq!(slice.parts.concat(), encode(expected, 10).to_vec());
            assert!(slice.parts.iter().all(Bytes::is_unique), "a response should not keep the chunk alive");
        }

        let find = |from, time| chunk.find_candidate(Offset(from), WallMillis(time)).map(|it| it.header().base_offset);
        assert_eq!([find(10, 22), find(27, 22), find(10, 30)], [Some(Offset(25)), Some(Offset(27)), None]);
    }

    #[test]
    fn blocks_that_could_make_a_reader_skip_or_stall_are_refused() {
        let whole = encode(0..5, 10);
        for (blocks, end) in [
            (vec![whole.slice(..whole.len() - 1)], 5),
            (vec![whole.clone()], 6),
            (vec![whole.clone()], 4),
            (vec![whole.clone(), encode([4, 5], 10)], 6),
        ] {
            assert!(Chunk::new(blocks, Offset(end), Vec::new()).is_none());
        }
    }

    #[test]
    fn only_the_aborted_transactions_that_overlap_a_read_are_listed() {
        let aborted = |first, last| AbortedTransaction {
            producer: ProducerId(first),
            first: Offset(first),
            last: Offset(last),
            last_stable: Offset(0),
        };
        // The first transaction began in an earlier segment, and its marker is in a later one or in the local log.
        let transactions = vec![aborted(2, 90), aborted(10, 12), aborted(11, 13), aborted(15, 17)];
        let chunk = Chunk::new(vec![encode(10..20, 10)], Offset(20), transactions).unwrap();
        assert_eq!(chunk.list_aborted(Offset(13), Offset(15)), [aborted(11, 13), aborted(2, 90)]);
    }
}
