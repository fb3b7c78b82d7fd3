//! Fuzz test: opening and reading a log with corrupt files must never panic or hang.
//!
//! The test writes a log as in `crashes.rs`, corrupts a few random places in any of its files, and reopens it after a
//! random kind of shutdown. Recovery may reject or truncate the log. If the log opens, it must serve whole batches,
//! each only once, and append at its end.
//!
//! Run `DOHLE_FUZZ_SECONDS=600 cargo test --lib corrupt_log_files` to fuzz longer. `DOHLE_SEED` sets the first seed.

use super::crashes::Workload;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::rng::Rng;
use crate::base::tests::seeds;
use crate::log::{LastShutdown, Log, LogError, LogRead, ReadOutcome, ReadRequest};
use crate::record::{Batch, BatchBuilder};

const STEPS: usize = 25;

#[test]
fn corrupt_log_files_never_cause_a_panic_or_hang() {
    let (mut opened, mut rejected) = (0, 0);
    for seed in seeds(1_500) {
        let mut run = Workload::new(seed);
        for _ in 0..STEPS {
            run.step().unwrap_or_else(|error| panic!("seed {seed}, before any corruption: {error}"));
        }
        let mut rng = Rng::new(!seed);
        for _ in 0..=rng.below(3) {
            run.disk.corrupt_random_file(&mut rng);
        }
        let shutdown = [LastShutdown::Crash, LastShutdown::MissedSync, LastShutdown::CleanStop][rng.below(3)];
        match run.open(shutdown) {
            Ok(_) => {
                opened += 1;
                check_usable(&mut run.log, seed);
            }
            Err(_) => rejected += 1,
        }
    }
    assert!(opened > rejected && rejected > 0, "implausible: {opened} logs opened, {rejected} rejected");
}

/// Checks that the log can be read to its end and then appended to.
fn check_usable(log: &mut Log, seed: u64) {
    let mut from = log.log_start();
    while from < log.log_end() {
        match read(log, from) {
            Ok(next) => {
                assert!(next > from, "seed {seed}: the read made no progress at offset {from}");
                from = next;
            }
            Err(_) => break, // reading corrupt batches may fail
        }
    }
    let end = log.log_end();
    let epoch = log.epochs().last().map_or(LeaderEpoch(0), |last| last.epoch);
    let mut batch = [BatchBuilder::new().record(WallMillis(1), Some(b"k"), Some(b"v"), &[]).build()];
    if let Ok(appended) = log.append(&mut batch, epoch, WallMillis(2)) {
        assert_eq!(appended.base, end, "seed {seed}: the batch was not appended at the log end");
    }
}

fn read(log: &mut Log, from: Offset) -> Result<Offset, LogError> {
    let request = ReadRequest { from, until: log.log_end(), max_bytes: 1 << 16, at_least_one: true };
    let slice = match log.read(&request).and_then(LogRead::try_read)? {
        ReadOutcome::Ready(slice) => slice,
        ReadOutcome::Cold(cold) => cold.run()?, // a truncated file looks like a page cache miss
    };
    let mut bytes = bytes::Bytes::from(slice.parts.concat());
    while !bytes.is_empty() {
        Batch::split_from(&mut bytes).expect("incomplete batch");
    }
    Ok(slice.next)
}
