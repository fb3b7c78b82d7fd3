//! Table tests of the decisions about one response.

use super::*;
use crate::base::ids::ProducerEpoch;
use crate::metadata::mirrors::PartitionWriter;
use crate::record::{BatchBuilder, TxnOutcome};

const NOW: WallMillis = WallMillis(1_000_000);
const RETENTION_MS: i64 = 10_000;
const NEXT_PRODUCER_ID: i64 = 7 << 32;
/// The only producer with an open transaction in the log.
const OPEN: i64 = 1;

fn place(mut batch: Batch, base: i64) -> Batch {
    batch.assign(Offset(base), LeaderEpoch(3));
    batch
}

fn build(builder: BatchBuilder, base: i64, count: usize, value: &[u8]) -> Batch {
    let builder = (0..count).fold(builder, |builder, _| builder.record(NOW, None, Some(value), &[]));
    place(builder.build(), base)
}

fn plain(base: i64, count: usize) -> Batch {
    build(BatchBuilder::new(), base, count, b"value")
}

fn transactional(base: i64, producer: i64) -> Batch {
    build(BatchBuilder::transactional(ProducerId(producer), ProducerEpoch(0), 0), base, 1, b"value")
}

fn marker(base: i64, producer: i64) -> Batch {
    let marker = EndTxnMarker { outcome: TxnOutcome::Abort, coordinator_epoch: 0 };
    place(marker.batch(ProducerId(producer), ProducerEpoch(0), NOW), base)
}

fn join(batches: &[Batch]) -> Vec<u8> {
    batches.iter().flat_map(|batch| batch.parts()).flat_map(|part| part.to_vec()).collect()
}

/// Returns a cursor whose log ends at 10 with `plain(8, 2)`, and was complete a moment ago.
fn starting() -> Cursor {
    let position = MirrorPosition {
        leader_epoch: LeaderEpoch(0),
        writer: PartitionWriter::Mirror,
        start: Offset(0),
        end: Offset(10),
        high_watermark: Offset(10),
        last_stable: Offset(10),
        open_transactions: 1,
        is_empty: false,
        is_compacted: false,
        delete_retention_ms: RETENTION_MS as u64,
    };
    let progress = MirrorProgress { source_epoch: Some(LeaderEpoch(2)), complete_at: Some(NOW), ..Default::default() };
    let mut last = *plain(8, 2).header();
    last.leader_epoch = LeaderEpoch(0);
    Cursor::new(position, progress, Some(last))
}

/// Like `starting`, but the last batch has been compared.
fn compared() -> Cursor {
    Cursor { comparison: Comparison::Done, ..starting() }
}

fn compacted(age_ms: i64) -> Cursor {
    let mut cursor = starting();
    cursor.position.is_compacted = true;
    cursor.progress.complete_at = Some(WallMillis(NOW.0 - age_ms));
    cursor
}

fn skipped_to(offset: i64) -> Cursor {
    let mut cursor = starting();
    cursor.progress.skipped_to = Offset(offset);
    cursor
}

/// Decides about `records`, and describes the decision by the gap's end, the batches' base offsets and the stop.
fn decide(cursor: &mut Cursor, records: Vec<u8>, high_watermark: i64) -> String {
    let fetched = Fetched {
        from: cursor.fetch_offset(),
        records: records.into(),
        high_watermark: Offset(high_watermark),
        leader_epoch: LeaderEpoch(3),
        is_first: true,
    };
    let is_open = |producer: ProducerId| producer.0 == OPEN;
    let surroundings = Surroundings { next_producer_id: ProducerId(NEXT_PRODUCER_ID), is_open: &is_open };
    let mut decision = cursor.decide(&fetched, &surroundings);
    cursor.check_removal(&mut decision, RETENTION_MS as u64, NOW);
    let mut words = Vec::from_iter(decision.gap_end.map(|end| format!("gap<{end}")));
    words.extend(decision.batches.iter().map(|batch| batch.header().base_offset.to_string()));
    words.extend(decision.stop.map(|stop| format!("{}@{}", stop.reason.as_str(), stop.offset)));
    words.join(" ")
}

#[track_caller]
fn check(mut cursor: Cursor, batches: &[Batch], high_watermark: i64, expected: &str) {
    assert_eq!(decide(&mut cursor, join(batches), high_watermark), expected);
}

#[test]
fn a_bad_batch_stops_the_partition_after_the_good_ones() {
    let good = join(&[plain(10, 2)]);
    let second = join(&[plain(12, 2)]);
    let changed = |position: usize, byte: u8| {
        let mut bytes = second.clone();
        bytes[position] = byte;
        bytes
    };
    let cases = [
        (second.clone(), "10 12"),
        (second[..5].to_vec(), "10"),
        (second[..second.len() - 1].to_vec(), "10"),
        (changed(second.len() - 2, b'!'), "10 corrupt_batch@12"),
        (changed(7, 11), "10 corrupt_batch@12"),
        (changed(11, 0), "10 corrupt_batch@12"),
        (changed(15, 4), "10 corrupt_batch@12"),
        (changed(8, 3), "10 oversized_batch@12"),
        (changed(16, 1), "10 old_format@12"),
        (changed(16, 9), "10 corrupt_batch@12"),
    ];
    for (case, (tail, expected)) in cases.into_iter().enumerate() {
        assert_eq!(decide(&mut compared(), [good.clone(), tail].concat(), 14), expected, "case {case}");
    }
}

#[test]
fn an_unreadable_marker_is_corrupt() {
    // The attributes become those of a control batch, and `set_base_sequence` then repairs the checksum.
    let mut bytes = join(&[transactional(10, 2)]);
    bytes[22] |= 1 << 5;
    let mut batch = Batch::split_from(&mut Bytes::from(bytes)).unwrap();
    batch.set_base_sequence(-1);
    batch.verify().unwrap();
    check(compared(), &[batch], 11, "corrupt_batch@10");
    check(compared(), &[marker(10, 2)], 11, "10");
}

#[test]
fn a_first_batch_that_never_arrives_whole_is_corrupt() {
    let mut cursor = compared();
    let cut = join(&[plain(10, 2)])[..70].to_vec();
    let decisions: Vec<String> = (0..MAX_CUT_RESPONSES).map(|_| decide(&mut cursor, cut.clone(), 12)).collect();
    assert_eq!(decisions, ["", "", "", "", "corrupt_batch@10"]);
}

#[test]
fn a_gap_is_checked_by_what_follows_it() {
    check(compared(), &[plain(13, 2), plain(15, 1)], 99, "13 15");
    check(compared(), &[plain(13, 2)], 15, "13");
    check(compared(), &[plain(13, 2), plain(12, 1)], 99, "corrupt_batch@10");
    check(compared(), &[plain(13, 2)], 12, "corrupt_batch@10");
    check(compared(), &[plain(13, 2)], 99, "corrupt_batch@10");
    check(compacted(0), &[plain(13, 2)], 99, "13");
    check(compacted(0), &[plain(13, 2), plain(12, 1)], 99, "corrupt_batch@10");
    check(compacted(0), &[plain(10, 1), plain(13, 2)], 99, "10");
    // Kafka reads its high watermark before the records, so batches without a gap may pass it.
    check(compared(), &[plain(10, 2)], 10, "10");
}

#[test]
fn a_gap_is_not_called_corrupt_in_a_response_that_other_partitions_have_filled() {
    let records = join(&[plain(13, 2)]).into();
    let fetched = Fetched {
        from: Offset(10),
        records,
        high_watermark: Offset(99),
        leader_epoch: LeaderEpoch(3),
        is_first: false,
    };
    let decision = compared().decide(&fetched, &Surroundings { next_producer_id: ProducerId(0), is_open: &|_| false });
    assert_eq!((decision.batches.len(), decision.stop), (0, None));
}

#[test]
fn a_batch_that_the_source_passes_over_is_found() {
    let mut cursor = Cursor { comparison: Comparison::NotNeeded, ..starting() };
    assert_eq!(decide(&mut cursor, join(&[plain(12, 2)]), 14), "");
    assert_eq!(cursor.fetch_offset(), Offset(9));
    check(cursor, &[plain(8, 2), plain(2, 2), plain(12, 2)], 14, "corrupt_batch@10");
    check(cursor, &[plain(8, 2), plain(12, 2)], 14, "12");
}

#[test]
fn m3_the_last_batch_is_compared() {
    let cases = [
        (vec![plain(8, 2), plain(10, 1)], 11, "10", 10),
        (vec![build(BatchBuilder::new(), 8, 2, b"other"), plain(10, 1)], 11, "diverged@8", 10),
        (vec![plain(9, 1), plain(10, 1)], 11, "diverged@8", 10),
        // The batch may have been compacted, so the fetch is repeated from the end, where the epoch is checked.
        (vec![plain(8, 2).without_records(), plain(10, 1)], 11, "", 10),
        (vec![plain(10, 1)], 11, "", 10),
        (vec![], 9, "", 10),
        (vec![], 11, "", 9),
    ];
    for (case, (batches, high_watermark, expected, next_fetch)) in cases.into_iter().enumerate() {
        let mut cursor = starting();
        assert_eq!(decide(&mut cursor, join(&batches), high_watermark), expected, "case {case}");
        assert_eq!(cursor.fetch_offset(), Offset(next_fetch), "case {case}");
    }
    check(compared(), &[plain(9, 2)], 11, "diverged@10");

    let mut reconnected = compared();
    reconnected.repeat_comparison();
    check(reconnected, &[build(BatchBuilder::new(), 8, 2, b"other"), plain(10, 1)], 11, "diverged@8");
}

#[test]
fn m3_only_a_log_that_ends_with_a_copy_is_checked() {
    // Retention has deleted the copies, but the source can still replace the records that they stood for.
    let mut empty = Cursor { last: None, ..starting() };
    empty.position.is_empty = true;
    let cases = [
        (starting(), 9, Some(2)),
        (compacted(0), 10, Some(2)),
        (empty, 10, Some(2)),
        (skipped_to(10), 10, None),
        (skipped_to(20), 20, None),
    ];
    for (cursor, offset, epoch) in cases {
        assert_eq!((cursor.fetch_offset(), cursor.last_fetched_epoch()), (Offset(offset), epoch.map(LeaderEpoch)));
    }
}

#[test]
fn m3_the_highest_epoch_is_recorded_first() {
    let with_epoch = |epoch| {
        let mut batch = plain(10, 1);
        batch.assign(Offset(10), LeaderEpoch(epoch));
        batch
    };
    let mut cursor = compared();
    let required = |cursor: &Cursor, epoch| cursor.required_progress(&[with_epoch(epoch)], NOW).source_epoch;
    assert_eq!([1, 2, 5].map(|epoch| required(&cursor, epoch)), [2, 2, 5].map(|epoch| Some(LeaderEpoch(epoch))));
    cursor.progress.source_epoch = None;
    assert_eq!(required(&cursor, -1), None);
}

#[test]
fn an_offset_out_of_range_needs_confirmation() {
    let diverged = RangeDecision::Stop(MirrorStop { reason: StopReason::Diverged, offset: Offset(10) });
    let cases = [
        (compared(), 11, None, RangeDecision::SkipTo(Offset(11))),
        (compared(), 0, Some(9), diverged),
        (compared(), 0, None, RangeDecision::Wait),
        (compared(), 0, Some(10), RangeDecision::Wait),
        (starting(), 10, Some(10), RangeDecision::FetchAgain),
        (skipped_to(20), 20, Some(20), RangeDecision::Wait),
    ];
    for (mut cursor, start, end, expected) in cases {
        assert_eq!(cursor.decide_out_of_range(Offset(start), end.map(Offset)), expected);
    }
}

#[test]
fn m4_transactions_are_aborted_only_in_a_real_gap() {
    check(skipped_to(20), &[plain(20, 2)], 22, "gap<20 20");
    check(skipped_to(20), &[plain(18, 4), plain(22, 1)], 23, "gap<18 18 22");
    check(skipped_to(20), &[plain(25, 1)], 26, "gap<20 25");
    check(skipped_to(12), &[plain(10, 4)], 14, "10");
    check(skipped_to(20), &[], 20, "gap<20");
    check(skipped_to(20), &[], 22, "");
    check(skipped_to(20), &[marker(20, OPEN).without_records()], 21, "gap<20 20");
}

#[test]
fn m5_removed_offsets_stop_a_copy_that_has_been_behind_for_too_long() {
    let late = || compacted(RETENTION_MS / 2 + 1);
    let with_gap = [plain(10, 1), plain(13, 2)];
    check(compacted(RETENTION_MS / 2), &with_gap, 15, "10 13");
    check(late(), &with_gap, 15, "10 missed_deletions@11");
    check(late(), &[plain(10, 2).without_records()], 12, "missed_deletions@10");
    check(late(), &[plain(10, 2)], 12, "10");

    // The settings here may be older than the source's compaction, or than its `delete.retention.ms`.
    let mut not_compacted = Cursor { comparison: Comparison::Done, ..late() };
    not_compacted.position.is_compacted = false;
    check(not_compacted, &with_gap, 15, "10 missed_deletions@11");
    let mut lowered_at_source = late();
    lowered_at_source.position.delete_retention_ms *= 100;
    check(lowered_at_source, &with_gap, 15, "10 missed_deletions@11");
    let mut raised_at_source = compacted(RETENTION_MS / 2);
    raised_at_source.position.delete_retention_ms /= 2;
    check(raised_at_source, &with_gap, 15, "10 missed_deletions@11");

    check(Cursor { complete_at: Some(NOW), ..late() }, &with_gap, 15, "10 13");
    let mut empty = late();
    empty.position.is_empty = true;
    check(empty, &with_gap, 15, "10 13");
}

#[test]
fn m5_an_emptied_marker_cannot_end_a_transaction() {
    let emptied = |base, producer| marker(base, producer).without_records();
    check(compacted(0), &[emptied(10, OPEN)], 99, "missed_deletions@10");
    check(compacted(0), &[emptied(10, 2)], 99, "10");
    check(compacted(0), &[transactional(10, 2), emptied(11, 2)], 99, "10 missed_deletions@11");
    check(compacted(0), &[marker(10, OPEN), emptied(11, OPEN)], 99, "10 11");
}

#[test]
fn m5_complete_at_is_saved_rarely() {
    let to_save = |age_ms| Cursor { complete_at: Some(NOW), ..compacted(age_ms) }.complete_at_to_save(NOW);
    assert_eq!([to_save(RETENTION_MS / 10), to_save(RETENTION_MS / 10 + 1)], [None, Some(NOW)]);

    let mut cursor = Cursor { complete_at: Some(NOW), ..compacted(RETENTION_MS) };
    assert_eq!(cursor.required_progress(&[], NOW), cursor.progress);
    cursor.position.is_empty = true;
    assert_eq!(cursor.required_progress(&[], NOW).complete_at, Some(NOW));
}

#[test]
fn m8_a_producer_id_that_may_still_be_allocated_stops_the_partition() {
    let collision = "producer_id_collision@10";
    let cases = [
        (0, "10"),
        (NEXT_PRODUCER_ID - 1, "10"),
        (NEXT_PRODUCER_ID, collision),
        (ProducerId(NEXT_PRODUCER_ID + 5).with_transactional_bit(true).0, collision),
        (NEXT_PRODUCER_ID + FUTURE_PRODUCER_IDS, "10"),
    ];
    for (producer, expected) in cases {
        check(compared(), &[transactional(10, producer)], 11, expected);
    }
}
