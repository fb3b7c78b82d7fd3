//! Seeds for randomized tests. A test runs a few rounds by default, or for `DOHLE_FUZZ_SECONDS` seconds. `DOHLE_SEED`
//! sets the first seed.

#![allow(clippy::disallowed_methods, reason = "fuzzing reads environment variables and the real clock")]
#![allow(clippy::print_stdout, reason = "seeds are printed so that a failure can be reproduced")]

pub(crate) mod inert_world;
pub(crate) mod memory_disk;

use std::time::{Duration, Instant};

use super::rng::Rng;

/// Yields random seeds until the test has run all its rounds or reached its time limit.
pub fn seeds(rounds: u64) -> impl Iterator<Item = u64> {
    let read_var = |name| {
        std::env::var(name).ok().map(|value: String| value.parse::<u64>().expect("the variable must be a number"))
    };
    let (first, seconds) = (read_var("DOHLE_SEED").unwrap_or(1), read_var("DOHLE_FUZZ_SECONDS"));
    let end = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    println!("starting at seed {first}");
    let should_continue = move |seed: &u64| end.map_or(*seed - first < rounds, |end| Instant::now() < end);
    (first..).take_while(should_continue).inspect(move |seed| {
        if seed % 1_000_000 == 0 {
            println!("seed {seed}");
        }
    })
}

/// Returns a copy of `valid` with up to four random changes.
pub fn mutate(rng: &mut Rng, valid: &[u8]) -> Vec<u8> {
    let mut mutant = valid.to_vec();
    for _ in 0..=rng.below(4) {
        let at = rng.below(mutant.len() + 1);
        // A byte from the input itself is often a separator, which reaches more of a parser than a random byte.
        let byte = if rng.one_in(2) { rng.choose(valid) } else { rng.next_u64() as u8 };
        match rng.below(8) {
            0 => mutant.truncate(at),
            1 | 2 if at < mutant.len() => _ = mutant.remove(at),
            3..=5 if at < mutant.len() => mutant[at] = byte,
            _ => mutant.insert(at, byte),
        }
    }
    mutant
}
