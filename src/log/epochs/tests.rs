//! Tests for lookups, truncation and recovery of the leader epoch cache.

use super::*;

fn start(epoch: i32, start: i64) -> EpochStart {
    EpochStart { epoch: LeaderEpoch(epoch), start: Offset(start) }
}

fn epochs(entries: &[(i32, i64)]) -> EpochCache {
    let mut epochs = EpochCache::default();
    for (epoch, offset) in entries {
        epochs.begin(LeaderEpoch(*epoch), Offset(*offset));
    }
    epochs
}

fn end(epoch: i32, end: i64) -> Option<LogEpochEnd> {
    Some(LogEpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) })
}

#[test]
fn an_epoch_ends_where_the_next_begins() {
    let epochs = epochs(&[(2, 10), (4, 30), (5, 30), (8, 50)]);
    let end_of = |epoch| epochs.end_of(LeaderEpoch(epoch), Offset(70));
    assert_eq!(end_of(2), end(2, 30));
    assert_eq!(end_of(3), end(2, 30), "an unknown epoch resolves to the previous one");
    assert_eq!(end_of(4), end(4, 30), "epoch 4 has no records");
    assert_eq!(end_of(5), end(5, 50));
    assert_eq!(end_of(7), end(5, 50));
    assert_eq!(end_of(8), end(8, 70), "the last epoch ends at the log end");
    assert_eq!(end_of(9), None, "epoch 9 is newer than every entry");
    assert_eq!(end_of(1), end(1, 10), "an epoch older than every entry ends where the first entry starts");
}

#[test]
fn a_record_belongs_to_the_last_epoch_that_began_at_or_before_it() {
    let epochs = epochs(&[(2, 10), (4, 30), (5, 30)]);
    let at = |offset| epochs.epoch_at(Offset(offset)).map(|epoch| epoch.0);
    assert_eq!([at(9), at(10), at(29), at(30), at(99)], [None, Some(2), Some(2), Some(5), Some(5)]);
}

#[test]
fn repeated_and_older_epochs_are_ignored() {
    let mut epochs = epochs(&[(2, 10)]);
    epochs.begin(LeaderEpoch(2), Offset(20));
    epochs.begin(LeaderEpoch(1), Offset(20));
    assert_eq!(epochs.entries(), [start(2, 10)]);
}

#[test]
fn truncation_removes_epochs_at_or_after_the_new_end() {
    let mut epochs = epochs(&[(2, 10), (4, 30), (5, 50)]);
    epochs.truncate_end(Offset(50));
    assert_eq!(epochs.entries(), [start(2, 10), start(4, 30)]);
    epochs.truncate_end(Offset(11));
    assert_eq!(epochs.entries(), [start(2, 10)]);
}

#[test]
fn advancing_the_log_start_trims_the_first_epoch() {
    let mut epochs = epochs(&[(2, 10), (4, 30), (5, 50)]);
    epochs.truncate_start(Offset(5));
    assert_eq!(epochs.entries().len(), 3);
    epochs.truncate_start(Offset(40));
    assert_eq!(epochs.entries(), [start(4, 40), start(5, 50)]);
    epochs.truncate_start(Offset(50));
    assert_eq!(epochs.entries(), [start(5, 50)]);
}

/// Rebuilds the leader epoch cache from its `stored` entries and a scan of `batches`, as log recovery does.
fn rebuilt(stored: &[(i32, i64)], from: i64, batches: &[(i32, i64)], end: i64) -> Vec<EpochStart> {
    let ends = batches.iter().skip(1).map(|(_, base)| *base).chain([end]);
    let with_ends: Vec<_> = batches.iter().zip(ends).map(|((epoch, base), next)| (*epoch, *base, next)).collect();
    rebuilt_with_gaps(stored, from, &with_ends, end)
}

fn rebuilt_with_gaps(stored: &[(i32, i64)], from: i64, batches: &[(i32, i64, i64)], end: i64) -> Vec<EpochStart> {
    let mut rebuild = EpochRebuilder::new(epochs(stored).entries);
    rebuild.start_scan(Offset(from));
    for (epoch, base, next) in batches {
        rebuild.add_batch(LeaderEpoch(*epoch), Offset(*base), Offset(*next));
    }
    rebuild.finish(Offset(end)).entries
}

#[test]
fn a_rebuild_keeps_epochs_whose_records_were_compacted_away() {
    let stored = [(4, 0), (5, 100), (6, 120)];
    let expected = stored.map(|(epoch, offset)| start(epoch, offset));
    assert_eq!(rebuilt_with_gaps(&stored, 0, &[(4, 0, 100), (6, 130, 140)], 140), expected);
}

#[test]
fn a_rebuild_gives_a_gap_to_the_later_epoch_unless_the_checkpoint_knows_better() {
    let batches = [(4, 10, 20), (6, 130, 140)];
    assert_eq!(rebuilt_with_gaps(&[], 0, &batches, 140), [start(4, 0), start(6, 20)]);
    assert_eq!(rebuilt_with_gaps(&[(4, 0), (5, 50)], 0, &batches, 140), [start(4, 0), start(5, 50), start(6, 50)]);
    assert_eq!(rebuilt_with_gaps(&[(4, 0), (6, 90)], 0, &batches, 140), [start(4, 0), start(6, 90)]);
}

#[test]
fn a_follower_adds_epochs_whose_records_were_compacted_away() {
    let leader = epochs(&[(4, 0), (5, 100), (6, 120), (7, 140)]);
    let mut follower = EpochCache::default();
    follower.set_expected(leader.entries_from(Offset(0)).to_vec());
    follower.advance_to_batch(LeaderEpoch(4), Offset(0));
    follower.advance_to_batch(LeaderEpoch(6), Offset(130));
    assert_eq!(follower.entries(), &leader.entries()[..3]);

    assert_eq!(leader.entries_from(Offset(110)), [start(5, 100), start(6, 120), start(7, 140)]);
    assert_eq!(leader.entries_from(Offset(120)), [start(6, 120), start(7, 140)]);
    assert_eq!(epochs(&[(4, 0), (5, 9), (6, 9)]).entries_from(Offset(9)).len(), 2, "empty epochs are included");
    assert_eq!(epochs(&[]).entries_from(Offset(0)), []);
}

#[test]
fn a_rebuild_prefers_batches_to_the_checkpoint() {
    let scanned = [(3, 40), (3, 45), (5, 50)];
    let expected = [start(1, 0), start(3, 40), start(5, 50)];
    assert_eq!(rebuilt(&[(1, 0), (3, 40), (5, 50)], 40, &scanned, 60), expected, "the checkpoint is correct");
    assert_eq!(rebuilt(&[(1, 0), (3, 40)], 40, &scanned, 60), expected, "the checkpoint is stale");
    assert_eq!(rebuilt(&[(1, 0), (2, 42), (9, 55)], 40, &scanned, 60), expected, "the log was truncated since");
    assert_eq!(rebuilt(&[(1, 0), (4, 42)], 40, &scanned, 60), expected, "no epoch can start inside a batch");
    assert_eq!(rebuilt(&[], 40, &scanned, 60), expected[1..], "the checkpoint is missing");
}

#[test]
fn a_rebuild_keeps_epochs_without_records() {
    let stored = [(1, 0), (2, 50), (3, 50), (4, 60)];
    let expected = [start(1, 0), start(2, 50), start(3, 50), start(4, 60)];
    assert_eq!(rebuilt(&stored, 40, &[(1, 40), (3, 50)], 60), expected);
    assert_eq!(rebuilt(&stored, 40, &[(1, 40), (3, 50)], 55), expected[..3], "epochs past the log end are dropped");
}
