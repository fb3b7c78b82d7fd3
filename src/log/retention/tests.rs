//! Tests for time-based and size-based retention.

use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::base::ids::{LeaderEpoch, PartitionIndex, TopicId, Uuid};
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::{LogOptions, Manifest};
use crate::record::{Batch, BatchBuilder};

const DAY: i64 = 24 * 3_600_000;

fn batch_at(timestamp: i64) -> Batch {
    BatchBuilder::new().record(WallMillis(timestamp), None, Some(&[0; 100]), &[]).build()
}

/// Creates a log with one record per segment. The records are a day apart, and the newest is one day old.
fn log_of_days(days: i64) -> (Log, WallMillis) {
    let disk = Arc::new(MemoryDisk::default());
    let options = LogOptions { segment_bytes: 100, ..LogOptions::default() };
    let manifest = Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0));
    let mut log =
        Log::create(disk, Path::new("/log/topic-0"), &manifest, options, WallMillis(0)).expect("create failed");
    let now = WallMillis(1_000 * DAY);
    for age in (1..=days).rev() {
        log.append(&mut [batch_at(now.0 - age * DAY)], LeaderEpoch(0), now).expect("append failed");
    }
    (log, now)
}

#[test]
fn segments_expire_by_their_largest_timestamp() {
    let (mut log, now) = log_of_days(5);
    let kept_for = |log: &Log, days| {
        let retention = Retention { ms: Some(days * DAY), bytes: None };
        log.retention_start(&retention, log.log_end(), now).expect("retention failed").0
    };
    // A record whose age equals the retention time is kept.
    assert_eq!([7, 5, 4, 3, 1].map(|days| kept_for(&log, days)), [0, 0, 1, 2, 4]);
    assert_eq!(kept_for(&log, 0), 5, "the active segment expires too");
    let retention = Retention { ms: Some(7 * DAY), bytes: None };
    assert_eq!(log.expires_at(&retention), Some(WallMillis(now.0 + 2 * DAY + 1)));

    // A record with a future timestamp keeps its segment and all later segments from expiring.
    log.append(&mut [batch_at(now.0 + DAY)], LeaderEpoch(0), now).expect("append failed");
    log.append(&mut [batch_at(now.0 - 9 * DAY)], LeaderEpoch(0), now).expect("append failed");
    assert_eq!(kept_for(&log, 0), 5);
}

#[test]
fn size_retention_keeps_at_least_retention_bytes() {
    let (log, now) = log_of_days(5);
    let size = log.size() / 5;
    let kept_within = |bytes| {
        let retention = Retention { ms: None, bytes: Some(bytes) };
        log.retention_start(&retention, log.log_end(), now).expect("retention failed").0
    };
    assert_eq!([5 * size, 4 * size + 1, 4 * size, 2 * size + 1, 2 * size].map(kept_within), [0, 0, 1, 2, 3]);
    let start = log.retention_start(&Retention::default(), log.log_end(), now).expect("retention failed");
    assert_eq!(start, Offset(0), "no limits");
    assert_eq!(log.expires_at(&Retention { ms: None, bytes: Some(0) }), None);
}

#[test]
fn uncommitted_records_are_kept() {
    let (log, now) = log_of_days(5);
    let retention = Retention { ms: Some(0), bytes: Some(0) };
    let kept = |bound| log.retention_start(&retention, Offset(bound), now).expect("retention failed").0;
    assert_eq!([0, 1, 3, 4].map(kept), [0, 1, 3, 4]);
}

#[test]
fn fully_deleted_log_continues_at_its_end_offset() {
    let (mut log, now) = log_of_days(3);
    log.roll(now).expect("roll failed");
    log.advance_log_start(Offset(3)).expect("offset out of range");
    assert!(log.has_deletable_segments());
    log.delete_segments(Offset(3)).expect("delete failed").run().expect("delete failed");
    assert!(!log.has_deletable_segments());
    assert_eq!((log.log_start(), log.log_end(), log.size()), (Offset(3), Offset(3), 0));
    log.append(&mut [batch_at(now.0)], LeaderEpoch(0), now).expect("append failed");
    assert_eq!(log.log_end(), Offset(4));
}
