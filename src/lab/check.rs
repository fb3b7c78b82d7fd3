//! Checks that every acknowledged record is read back exactly once, in order and at its acknowledged offset.
//!
//! Each record's value holds its run id, producer, partition, sequence number and send time. A consumer can therefore
//! detect missing and duplicated records. Two consumers of the same partitions must also agree, because a record that
//! has been read is committed and must stay at its offset.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, PartitionIndex};

/// A random id that identifies the records of one lab run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RunId(pub(super) u64);

/// A lane: the records that one producer sends to one partition. Order is guaranteed only within a lane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ProducerPartition {
    pub(super) partition: PartitionIndex,
    pub(super) producer: u32,
}

/// The position of a record among those that its producer sent to the same partition, starting at 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct SeqNo(pub(super) u64);

/// The identifying fields that the lab writes into the value of each record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RecordStamp {
    pub(super) run: RunId,
    pub(super) lane: ProducerPartition,
    pub(super) seq: SeqNo,
    pub(super) sent_at: WallMillis,
}

impl RecordStamp {
    pub(super) fn parse(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        let mut words = text.strip_prefix("lab ")?.split(' ');
        let stamp = Self {
            run: RunId(u64::from_str_radix(words.next()?, 16).ok()?),
            lane: ProducerPartition {
                producer: words.next()?.parse().ok()?,
                partition: PartitionIndex(words.next()?.parse().ok()?),
            },
            seq: SeqNo(words.next()?.parse().ok()?),
            sent_at: WallMillis(words.next()?.parse().ok()?),
        };
        words.next().is_none().then_some(stamp)
    }
}

/// Formats the record's value. It is plain text so that any Kafka tool can display it.
impl fmt::Display for RecordStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ProducerPartition { partition, producer } = self.lane;
        let run_id = self.run.0;
        let sequence = self.seq.0;
        let sent_at = self.sent_at.0;
        write!(f, "lab {run_id:016x} {producer} {partition} {sequence} {sent_at}")
    }
}

/// The outcome of every record that the producers sent.
#[derive(Clone, Debug)]
pub(super) struct WriteHistory {
    run: RunId,
    acked: BTreeMap<(ProducerPartition, SeqNo), Offset>,
    sent: u64,
    failed: u64,
}

impl WriteHistory {
    pub(super) fn new(run: RunId) -> Self {
        Self { run, acked: BTreeMap::new(), sent: 0, failed: 0 }
    }

    pub(super) fn run(&self) -> RunId {
        self.run
    }

    pub(super) fn on_sent(&mut self) {
        self.sent += 1;
    }

    pub(super) fn on_acked(&mut self, lane: ProducerPartition, seq: SeqNo, offset: Offset) {
        self.acked.insert((lane, seq), offset);
    }

    /// Counts a send that failed without an acknowledgement. The record may or may not be in the log.
    pub(super) fn on_failed(&mut self) {
        self.failed += 1;
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    pub(super) fn acked(&self) -> u64 {
        self.acked.len() as u64
    }

    pub(super) fn failed(&self) -> u64 {
        self.failed
    }

    /// Returns the highest acknowledged offset of each partition.
    pub(super) fn last_acked(&self) -> BTreeMap<PartitionIndex, Offset> {
        let mut last = BTreeMap::new();
        for ((lane, _), offset) in &self.acked {
            let highest = last.entry(lane.partition).or_insert(*offset);
            *highest = (*highest).max(*offset);
        }
        last
    }
}

/// The records that one consumer saw when it read the partitions from offset 0.
#[derive(Clone, Debug)]
pub(super) struct ReadHistory {
    run: RunId,
    found: BTreeMap<(ProducerPartition, SeqNo), Offset>,
    highest: BTreeMap<ProducerPartition, SeqNo>,
    next: BTreeMap<PartitionIndex, Offset>,
    records: u64,
    duplicated: u64,
    reordered: u64,
    /// The number of records whose offset did not directly follow the previous record's.
    offset_jumps: u64,
    unexpected: u64,
}

impl ReadHistory {
    pub(super) fn new(run: RunId) -> Self {
        Self {
            run,
            found: BTreeMap::new(),
            highest: BTreeMap::new(),
            next: BTreeMap::new(),
            records: 0,
            duplicated: 0,
            reordered: 0,
            offset_jumps: 0,
            unexpected: 0,
        }
    }

    /// Notes a consumed record. Returns its producer, partition and sequence, or `None` for a duplicate or foreign one.
    pub(super) fn on_record(
        &mut self,
        partition: PartitionIndex,
        offset: Offset,
        value: &[u8],
    ) -> Option<(ProducerPartition, SeqNo)> {
        self.records += 1;
        let expected = self.next.insert(partition, offset.plus(1)).unwrap_or_default();
        self.offset_jumps += u64::from(offset != expected);
        let stamp =
            RecordStamp::parse(value).filter(|stamp| stamp.run == self.run && stamp.lane.partition == partition);
        let Some(RecordStamp { lane, seq, .. }) = stamp else {
            self.unexpected += 1;
            return None;
        };
        if self.found.contains_key(&(lane, seq)) {
            self.duplicated += 1;
            return None;
        }
        self.found.insert((lane, seq), offset);
        match self.highest.get_mut(&lane) {
            Some(highest) if *highest > seq => self.reordered += 1,
            Some(highest) => *highest = seq,
            None => drop(self.highest.insert(lane, seq)),
        }
        Some((lane, seq))
    }

    /// Returns the next offset to read from a partition.
    pub(super) fn next_offset(&self, partition: PartitionIndex) -> Offset {
        self.next.get(&partition).copied().unwrap_or_default()
    }

    pub(super) fn duplicated(&self) -> u64 {
        self.duplicated
    }

    pub(super) fn reordered(&self) -> u64 {
        self.reordered
    }

    pub(super) fn contains(&self, lane: ProducerPartition, seq: SeqNo) -> bool {
        self.found.contains_key(&(lane, seq))
    }

    /// Finds anomalies by comparing these reads with the acknowledged `writes` and an `earlier` consumer's reads.
    pub(super) fn compare(&self, writes: &WriteHistory, earlier: &Self) -> Findings {
        let is_same_run = self.run == writes.run && self.run == earlier.run;
        assert!(is_same_run, "the compared histories must belong to the same run");
        let mut lost = Vec::new();
        let mut wrong_offset = 0;
        for ((lane, seq), acked) in &writes.acked {
            match self.found.get(&(*lane, *seq)) {
                None => lost.push(LostRecord { partition: lane.partition.0, sequence: seq.0, offset: acked.0 }),
                Some(found) if found != acked => wrong_offset += 1,
                Some(_) => {}
            }
        }
        let moved = earlier.found.iter().filter(|(record, offset)| self.found.get(record) != Some(offset)).count();
        Findings {
            sent: writes.sent,
            acked: writes.acked(),
            failed: writes.failed,
            found: self.records,
            lost: lost.len() as u64,
            duplicated: self.duplicated,
            reordered: self.reordered,
            wrong_offset,
            inconsistent: moved as u64 + self.offset_jumps + earlier.offset_jumps,
            unexpected: self.unexpected,
            first_lost: lost.into_iter().take(MAX_LISTED_LOST).collect(),
        }
    }
}

/// The maximum number of lost records listed in a report.
const MAX_LISTED_LOST: usize = 5;

/// The record counts and anomalies of a lab run.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize)]
pub(super) struct Findings {
    pub(super) sent: u64,
    pub(super) acked: u64,
    /// Records whose send failed. They may or may not be in the log.
    pub(super) failed: u64,
    /// Records read back from the topic.
    pub(super) found: u64,
    /// Records that were acknowledged but not read back.
    pub(super) lost: u64,
    /// Extra copies of a record that had already been read.
    pub(super) duplicated: u64,
    /// Records that appear in the log in a different order than their producer sent them.
    pub(super) reordered: u64,
    /// Records stored at a different offset than the acknowledged one.
    pub(super) wrong_offset: u64,
    /// Records read during the run that were later missing or at another offset, plus jumps in the offsets read.
    pub(super) inconsistent: u64,
    /// The number of records that are not from this lab run or were found in the wrong partition.
    pub(super) unexpected: u64,
    pub(super) first_lost: Vec<LostRecord>,
}

/// An acknowledged record that is missing from the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) struct LostRecord {
    pub(super) partition: i32,
    pub(super) sequence: u64,
    pub(super) offset: i64,
}

impl Findings {
    pub(super) fn is_clean(&self) -> bool {
        let Self { lost, duplicated, reordered, wrong_offset, inconsistent, unexpected, .. } = self;
        [lost, duplicated, reordered, wrong_offset, inconsistent, unexpected].into_iter().all(|count| *count == 0)
    }
}

/// Checks consumed records against acknowledged writes while the lab's producers are still running.
#[derive(Clone, Debug)]
pub(super) struct LiveChecker {
    pub(super) writes: WriteHistory,
    pub(super) reads: ReadHistory,
    /// The offsets of records that are acknowledged but not yet read.
    unread: BTreeSet<(PartitionIndex, Offset)>,
}

impl LiveChecker {
    pub(super) fn new(run: RunId) -> Self {
        Self { writes: WriteHistory::new(run), reads: ReadHistory::new(run), unread: BTreeSet::new() }
    }

    pub(super) fn on_acked(&mut self, lane: ProducerPartition, seq: SeqNo, offset: Offset) {
        self.writes.on_acked(lane, seq, offset);
        if !self.reads.contains(lane, seq) {
            self.unread.insert((lane.partition, offset));
        }
    }

    pub(super) fn on_record(&mut self, partition: PartitionIndex, offset: Offset, value: &[u8]) {
        if let Some(record) = self.reads.on_record(partition, offset, value)
            && let Some(acked) = self.writes.acked.get(&record)
        {
            self.unread.remove(&(partition, *acked));
        }
    }

    /// Counts the acknowledged records that are below the consumer's position but were never read.
    pub(super) fn lost(&self) -> u64 {
        let is_passed = |(partition, offset): &&(PartitionIndex, Offset)| *offset < self.reads.next_offset(*partition);
        self.unread.iter().filter(is_passed).count() as u64
    }

    /// Counts the acknowledged records that a final, possibly incomplete read did not find. Returns the number of those
    /// that either consumer has passed without finding them, and the number of the others.
    pub(super) fn count_missing(&self, last: &ReadHistory) -> (u64, u64) {
        let mut lost = 0;
        let mut unverified = 0;
        for (&(lane, seq), offset) in &self.writes.acked {
            let skipped =
                |reads: &ReadHistory| *offset < reads.next_offset(lane.partition) && !reads.contains(lane, seq);
            if skipped(last) || skipped(&self.reads) {
                lost += 1;
            } else if !last.contains(lane, seq) {
                unverified += 1;
            }
        }
        (lost, unverified)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: RunId = RunId(0xd0);
    const P: PartitionIndex = PartitionIndex(3);
    const LANE: ProducerPartition = ProducerPartition { partition: P, producer: 0 };

    fn value(run: RunId, lane: ProducerPartition, seq: u64) -> String {
        RecordStamp { run, lane, seq: SeqNo(seq), sent_at: WallMillis(1_700_000_000_000) }.to_string()
    }

    /// Returns a history in which records 0 to 3 were acknowledged at offsets 0 to 3, and record 4 failed.
    fn sample_writes() -> WriteHistory {
        let mut writes = WriteHistory::new(RUN);
        (0..5).for_each(|_| writes.on_sent());
        (0..4).for_each(|seq| writes.on_acked(LANE, SeqNo(seq), Offset(seq as i64)));
        writes.on_failed();
        writes
    }

    /// Simulates reading a partition that holds records with these sequence numbers.
    fn read_seqs(seqs: &[u64]) -> ReadHistory {
        let mut reads = ReadHistory::new(RUN);
        for (offset, seq) in (0..).zip(seqs) {
            reads.on_record(P, Offset(offset), value(RUN, LANE, *seq).as_bytes());
        }
        reads
    }

    fn findings(seqs: &[u64]) -> Findings {
        read_seqs(seqs).compare(&sample_writes(), &ReadHistory::new(RUN))
    }

    #[test]
    fn stamp_round_trips_and_rejects_malformed_text() {
        let stamp = RecordStamp { run: RUN, lane: LANE, seq: SeqNo(7), sent_at: WallMillis(1_700_000_000_000) };
        let text = stamp.to_string();
        assert_eq!(RecordStamp::parse(text.as_bytes()), Some(stamp));
        for malformed in [&text[1..], &text[..text.len() - 14], &format!("{text} more"), "lab", ""] {
            assert_eq!(RecordStamp::parse(malformed.as_bytes()), None, "{malformed:?}");
        }
    }

    #[test]
    fn failed_send_may_be_present_or_absent() {
        assert!(findings(&[0, 1, 2, 3]).is_clean());
        assert!(findings(&[0, 1, 2, 3, 4]).is_clean());
    }

    #[test]
    fn missing_record_is_lost_and_shifts_later_offsets() {
        let found = findings(&[0, 2, 3]);
        assert_eq!((found.lost, found.wrong_offset, found.duplicated, found.reordered), (1, 2, 0, 0));
        assert_eq!(found.first_lost, [LostRecord { partition: 3, sequence: 1, offset: 1 }]);
        assert!(!found.is_clean());
    }

    #[test]
    fn record_read_twice_is_duplicated() {
        let found = findings(&[0, 1, 2, 3, 3]);
        assert_eq!((found.lost, found.duplicated, found.reordered, found.wrong_offset), (0, 1, 0, 0));
        assert!(!found.is_clean());
    }

    #[test]
    fn record_stored_after_a_later_one_is_reordered() {
        let found = findings(&[0, 2, 1, 3]);
        assert_eq!((found.lost, found.duplicated, found.reordered, found.wrong_offset), (0, 0, 1, 2));
        assert!(!found.is_clean());
    }

    #[test]
    fn records_of_different_producers_may_interleave() {
        let other = ProducerPartition { producer: 1, ..LANE };
        let (mut reads, mut writes) = (ReadHistory::new(RUN), WriteHistory::new(RUN));
        for (offset, (lane, seq)) in (0..).zip([(LANE, 0), (other, 0), (other, 1), (LANE, 1)]) {
            reads.on_record(P, Offset(offset), value(RUN, lane, seq).as_bytes());
            writes.on_acked(lane, SeqNo(seq), Offset(offset));
        }
        assert!(reads.compare(&writes, &ReadHistory::new(RUN)).is_clean());
    }

    #[test]
    fn records_of_other_runs_or_partitions_are_unexpected() {
        let mut reads = ReadHistory::new(RUN);
        let elsewhere = ProducerPartition { partition: PartitionIndex(4), ..LANE };
        for (offset, text) in
            (0..).zip([value(RUN, LANE, 0), value(RunId(1), LANE, 1), value(RUN, elsewhere, 1), "not ours".to_owned()])
        {
            reads.on_record(P, Offset(offset), text.as_bytes());
        }
        assert_eq!(reads.compare(&sample_writes(), &ReadHistory::new(RUN)).unexpected, 3);
    }

    #[test]
    fn two_consumers_must_agree_on_every_offset() {
        let inconsistent =
            |earlier: &[u64]| read_seqs(&[0, 1, 2, 3]).compare(&sample_writes(), &read_seqs(earlier)).inconsistent;
        assert_eq!(inconsistent(&[0, 1]), 0, "a consumer that stopped early should not count as inconsistent");
        assert_eq!(inconsistent(&[0, 1, 4]), 1, "a record that disappeared after being read should be inconsistent");
        assert_eq!(inconsistent(&[0, 1, 3]), 1, "a record that moved to another offset should be inconsistent");
    }

    #[test]
    fn offsets_must_be_contiguous() {
        for offsets in [[0, 2], [1, 2], [0, 0]] {
            let mut reads = ReadHistory::new(RUN);
            for (seq, offset) in (0..).zip(offsets) {
                reads.on_record(P, Offset(offset), value(RUN, LANE, seq).as_bytes());
            }
            let found = reads.compare(&WriteHistory::new(RUN), &ReadHistory::new(RUN));
            assert_eq!((found.inconsistent, found.is_clean()), (1, false), "{offsets:?}");
        }
    }

    #[test]
    fn live_checker_reports_loss_once_the_consumer_passes_the_offset() {
        let mut checker = LiveChecker::new(RUN);
        // this record is read before it is acknowledged
        checker.on_record(P, Offset(0), value(RUN, LANE, 0).as_bytes());
        checker.on_acked(LANE, SeqNo(0), Offset(0));
        checker.on_acked(LANE, SeqNo(1), Offset(1));
        checker.on_acked(LANE, SeqNo(2), Offset(2));
        assert_eq!(checker.lost(), 0, "records that the consumer has not reached should not count as lost");
        checker.on_record(P, Offset(1), value(RUN, LANE, 1).as_bytes());
        assert_eq!(checker.lost(), 0);
        checker.on_record(P, Offset(3), value(RUN, LANE, 3).as_bytes());
        assert_eq!(checker.lost(), 1, "the record at the skipped offset 2 should count as lost");
    }
}
