//! Seeds for randomized tests. A test runs a few rounds by default, or for `DOHLE_FUZZ_SECONDS` seconds. `DOHLE_SEED`
//! sets the first seed.

#![allow(clippy::disallowed_methods, reason = "fuzzing reads environment variables and the real clock")]
#![allow(clippy::print_stdout, reason = "seeds are printed so that a failure can be reproduced")]

use std::time::{Duration, Instant};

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
