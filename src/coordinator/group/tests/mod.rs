//! Scenario tests and randomized tests of the group coordinator.
//!
//! `GROUP_SEED=17 cargo test coordinator` replays one seed of the randomized tests. `GROUP_SEEDS=5000` runs more seeds.

mod classic;
mod copies;
mod denied_topics;
mod descriptions;
mod events;
mod growth;
mod harness;
mod long_requests;
mod memory;
mod migration;
mod mixed;
mod offsets;
mod random;
mod restored_offsets;
mod restored_topics;
mod steps;
mod streams;
mod streams_random;
mod subscriptions;
mod transactions;
