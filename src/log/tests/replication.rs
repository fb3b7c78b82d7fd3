//! Tests that a follower of a compacted log learns all of the leader's epochs, even those whose records were removed.
//! Other replicas later use these epochs to find where their logs diverge from the follower's.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, PartitionIndex, TopicId, Uuid};
use crate::base::rng::Rng;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::{
    CleanerConfig, CleanerInput, CompactionStep, DeletedFiles, Log, LogOptions, LogRead, Manifest, ReadOutcome,
    ReadRequest,
};
use crate::record::{Batch, BatchBuilder};

const OPTIONS: LogOptions = LogOptions {
    segment_bytes: 400,
    internal_segment_bytes: u32::MAX,
    segment_ms: i64::MAX,
    segment_jitter_ms: 0,
    index_interval_bytes: 200,
    max_index_bytes: 1 << 20,
    tail_bytes: 0,
    is_tiered: false,
};
const CONFIG: CleanerConfig =
    CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 };
const NOW: WallMillis = WallMillis(1_000);

fn empty_log() -> Log {
    let disk = Arc::new(MemoryDisk::default());
    let manifest = Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0));
    Log::create(disk, Path::new("/log/topic-0"), &manifest, OPTIONS, NOW).expect("create failed")
}

fn compact(log: &mut Log) {
    log.flush_all().expect("flush failed");
    let dirty = log.dirty_range(&CONFIG, log.log_end(), NOW).expect("dirty_range failed");
    let producers = BTreeMap::new();
    let input = CleanerInput {
        now: NOW,
        max_map_bytes: 1 << 12,
        map_secret: [1, 2],
        config: CONFIG,
        producers,
        all_cleaned_to: log.cleaned_to(),
        all_cleaned_at: WallMillis(0),
    };
    let mut pass = log.begin_compaction(&dirty, input).expect("compaction failed");
    loop {
        match pass.step().expect("step failed") {
            CompactionStep::More { .. } => {}
            CompactionStep::Swap(mut cleaned) => {
                assert!(log.stage_swap(&mut cleaned).expect("staging failed"), "the log is unchanged");
                cleaned.sync().expect("sync failed");
                let replaced = log.finish_swap(*cleaned).expect("swap failed");
                replaced.map_or(Ok(()), DeletedFiles::run).expect("delete failed");
            }
            CompactionStep::Done { cleaned_to } => return log.set_cleaned_to(cleaned_to),
        }
    }
}

/// Copies batches from the leader to the follower in at most `max_reads` reads, as a follower that reconnects would.
fn replicate(leader: &mut Log, follower: &mut Log, max_reads: usize) {
    follower.expect_epochs(leader.epochs_from(follower.log_end()));
    for _ in 0..max_reads {
        let (from, until) = (follower.log_end(), leader.log_end());
        if from == until {
            return;
        }
        let request = ReadRequest { from, until, max_bytes: 200, at_least_one: true };
        let ReadOutcome::Ready(slice) = leader.read(&request).and_then(LogRead::try_read).expect("read failed") else {
            panic!("unexpected cold read")
        };
        let mut bytes = bytes::Bytes::from(slice.parts.concat());
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            batches.push(Batch::split_from(&mut bytes).expect("incomplete batch"));
        }
        follower.append_as_follower(&batches, NOW).expect("append failed");
    }
}

#[test]
fn follower_of_a_compacted_log_has_the_leaders_epochs() {
    let mut compacted = 0;
    for seed in 0..300 {
        let (mut rng, mut epoch) = (Rng::new(seed), 0);
        let [mut leader, mut follower] = [0; 2].map(|_| empty_log());
        leader.begin_epoch(LeaderEpoch(0)).expect("epoch rejected");
        for _ in 0..80 {
            match rng.below(20) {
                0..13 => {
                    let key = [rng.below(3) as u8];
                    let batch = BatchBuilder::new().record(NOW, Some(&key), Some(b"value"), &[]).build();
                    leader.append(&mut [batch], LeaderEpoch(epoch), NOW).expect("append failed");
                }
                13..18 => {
                    epoch += 1;
                    leader.begin_epoch(LeaderEpoch(epoch)).expect("epoch rejected");
                }
                18 => compact(&mut leader),
                _ => replicate(&mut leader, &mut follower, 2),
            }
        }
        replicate(&mut leader, &mut follower, usize::MAX);
        assert_eq!(follower.log_end(), leader.log_end());
        assert_eq!(follower.epochs(), leader.epochs(), "seed {seed}");
        compacted += usize::from(leader.size() < 40 * 80 && epoch > 5);
    }
    assert!(compacted > 50, "too few logs had records removed by compaction");
}

#[test]
fn a_follower_without_records_still_has_its_leaders_epoch() {
    let [mut leader, mut follower] = [0; 2].map(|_| empty_log());
    let batch = BatchBuilder::new().record(NOW, Some(b"key"), None, &[]).build();
    leader.append(&mut [batch], LeaderEpoch(0), NOW).expect("append failed");
    replicate(&mut leader, &mut follower, usize::MAX);
    for log in [&mut leader, &mut follower] {
        log.advance_log_start(log.log_end()).expect("offset out of range");
    }
    for epoch in [1, 2].map(LeaderEpoch) {
        leader.begin_epoch(epoch).expect("epoch rejected");
        replicate(&mut leader, &mut follower, usize::MAX);
        assert_eq!(follower.end_with_epoch().epoch, epoch);
        assert_eq!(follower.epochs().len(), 1, "epochs without records must not accumulate");
    }
}
