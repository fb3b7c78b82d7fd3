//! Copies of a compacted log: a follower must know the leader epochs as its leader does, though the records of some are
//! gone. By them the next replicas find out where their logs part from its own.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::memory_disk::{MemoryDisk, Random};
use super::{Brief, CompactionRules, Log, LogOptions, Read, ReadRequest, Reading, Retired, Step};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, TopicId, Uuid};
use crate::record::{Batch, BatchBuilder};

const OPTIONS: LogOptions = LogOptions {
    segment_bytes: 400,
    segment_ms: i64::MAX,
    segment_jitter_ms: 0,
    index_interval_bytes: 200,
    index_bytes_max: 1 << 20,
    tail_bytes: 0,
};
const RULES: CompactionRules =
    CompactionRules { dirty_millionths_min: 0, lag_ms_min: 0, lag_ms_max: i64::MAX, delete_retention_ms: 0 };
const NOW: WallMillis = WallMillis(1_000);

fn empty() -> Log {
    let (disk, topic) = (Arc::new(MemoryDisk::default()), TopicId(Uuid([1; 16])));
    Log::create(disk, Path::new("/log/topic-0"), topic, OPTIONS, NOW).expect("an empty disk")
}

fn compact(log: &mut Log) {
    let flush = log.begin_flush().expect("sound");
    flush.run().expect("sound");
    log.finish_flush(&flush);
    let dirt = log.dirt(&RULES, log.log_end(), NOW).expect("sound");
    let brief =
        Brief { now: NOW, key_bytes_max: 1 << 12, rules: RULES, producers: BTreeMap::new(), is_fully_replicated: true };
    let mut pass = log.begin_compaction(&dirt, brief).expect("sound");
    loop {
        match pass.step().expect("sound") {
            Step::More { .. } => {}
            Step::Swap(mut cleaned) => {
                assert!(log.stage_swap(&mut cleaned).expect("sound"), "nothing else changes the log");
                cleaned.sync().expect("sound");
                log.finish_swap(*cleaned).expect("sound").map_or(Ok(()), Retired::run).expect("sound");
            }
            Step::Done { cleaned_to } => return log.set_cleaned_to(cleaned_to),
        }
    }
}

/// Opens a stream and copies some batches, or all.
fn copy(leader: &mut Log, follower: &mut Log, reads: usize) {
    follower.expect_epochs(leader.epochs_from(follower.log_end()));
    for _ in 0..reads {
        let (from, until) = (follower.log_end(), leader.log_end());
        if from == until {
            return;
        }
        let request = ReadRequest { from, until, bytes_max: 200, at_least_one: true };
        let Read::Ready(slice) = leader.read(&request).and_then(Reading::cached).expect("sound") else {
            panic!("nothing is cold")
        };
        let mut bytes = bytes::Bytes::from(slice.parts.concat());
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            batches.push(Batch::split_from(&mut bytes).expect("whole batches"));
        }
        follower.append_as_follower(&batches, NOW).expect("what follows");
    }
}

#[test]
fn a_copy_of_a_compacted_log_has_the_epochs_of_its_leader() {
    let mut missing = 0;
    for seed in 0..300 {
        let (mut random, mut epoch) = (Random::new(seed), 0);
        let [mut leader, mut follower] = [0; 2].map(|_| empty());
        leader.begin_epoch(LeaderEpoch(0)).expect("the first");
        for _ in 0..80 {
            match random.below(20) {
                0..13 => {
                    let key = [random.below(3) as u8];
                    let batch = BatchBuilder::new().record(NOW, Some(&key), Some(b"value"), &[]).build();
                    leader.append(&mut [batch], LeaderEpoch(epoch), NOW).expect("room");
                }
                13..18 => {
                    epoch += 1;
                    leader.begin_epoch(LeaderEpoch(epoch)).expect("a later one");
                }
                18 => compact(&mut leader),
                _ => copy(&mut leader, &mut follower, 2),
            }
        }
        copy(&mut leader, &mut follower, usize::MAX);
        assert_eq!(follower.log_end(), leader.log_end());
        assert_eq!(follower.epochs(), leader.epochs(), "seed {seed}");
        missing += usize::from(leader.size() < 40 * 80 && epoch > 5);
    }
    assert!(missing > 50, "hardly any log has lost the records of an epoch");
}

#[test]
fn a_follower_without_records_still_has_its_leaders_epoch() {
    let [mut leader, mut follower] = [0; 2].map(|_| empty());
    let batch = BatchBuilder::new().record(NOW, Some(b"key"), None, &[]).build();
    leader.append(&mut [batch], LeaderEpoch(0), NOW).expect("the disk has room");
    copy(&mut leader, &mut follower, usize::MAX);
    for log in [&mut leader, &mut follower] {
        log.advance_log_start(log.log_end()).expect("the offset is in the log");
    }
    for epoch in [1, 2].map(LeaderEpoch) {
        leader.begin_epoch(epoch).expect("it is a later epoch");
        copy(&mut leader, &mut follower, usize::MAX);
        assert_eq!(follower.end_with_epoch().epoch, epoch);
        assert_eq!(follower.epochs().len(), 1, "epochs without records must not accumulate");
    }
}
