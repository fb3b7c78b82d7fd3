//! A randomized test of the replication protocol, with three replicas, a mock controller, unreliable streams, process
//! and machine crashes, client retries and transactions. Every step is checked against the committed history.
//!
//! `REPLICA_SEED=17 cargo test protocol` replays one seed; `REPLICA_SEEDS=5000` runs more of them.

mod actions;
mod broker;
mod client;
mod controller;
mod requests;
mod streams;
mod transactions;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use world::{RunStats, World};

const SEEDS: u64 = 2500;
const STEPS: usize = 6000;

#[test]
fn protocol_never_loses_acknowledged_records() {
    let env_number = |key: &str| std::env::var(key).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = match env_number("REPLICA_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..env_number("REPLICA_SEEDS").unwrap_or(SEEDS),
    };
    let runs = seeds.clone().count() as u64;
    let mut stats = RunStats::default();
    for seed in seeds {
        match catch_unwind(AssertUnwindSafe(|| World::new(seed).run(STEPS))) {
            Ok(seed_stats) => stats += seed_stats,
            Err(panic) => {
                eprintln!("seed {seed} failed; replay it with REPLICA_SEED={seed}");
                resume_unwind(panic);
            }
        }
    }
    eprintln!("{runs} seeds: {stats:?}");
    // Check that the runs exercised the protocol, so that the test cannot pass vacuously.
    if runs >= SEEDS {
        assert!(stats.acked > 50 * runs, "too few records were acknowledged: {stats:?}");
        assert!(stats.elections > 5 * runs && stats.truncations > runs, "too few failovers: {stats:?}");
        assert!(stats.joins > 3 * runs && stats.machine_crashes > runs / 2, "too few rejoins: {stats:?}");
        assert!(stats.duplicates > runs && stats.unknown_outcomes > runs / 4, "too few retries: {stats:?}");
        assert!(stats.transactions > 5 * runs, "too few transactions: {stats:?}");
    }
}

#[test]
fn same_seed_gives_same_history() {
    let history = |seed| World::new(seed).run(STEPS);
    assert_eq!(history(7), history(7));
    assert_ne!(history(7), history(8));
}
