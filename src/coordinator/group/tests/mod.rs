//! Tests of groups: the stories of Kafka's protocol, and all of it at random.
//!
//! `GROUP_SEED=17 cargo test coordinator` replays one seed of the random ones; `GROUP_SEEDS=5000` runs more of them.

mod classic;
mod memory;
mod migration;
mod mixed;
mod offsets;
mod random;
mod shard;
mod transactions;
