//! The seeded random number generator behind all randomness in a simulation.

use std::sync::{Mutex, PoisonError};

use dohle::base::rng::Rng;

/// A random number generator that tasks can share. `fork` creates an independent generator, so that drawing more
/// numbers in one part of the simulation does not change the numbers drawn in another part.
///
/// Changing the arithmetic of these methods would change the run of every known seed.
#[derive(Debug)]
pub struct SharedRng(Mutex<Rng>);

impl SharedRng {
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(Rng::new(seed)))
    }

    pub fn next_u64(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).next_u64()
    }

    pub fn fork(&self) -> Self {
        Self::new(self.next_u64())
    }

    /// Returns a number in `0..end`. `end` must not be 0.
    pub fn below(&self, end: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(end)) >> 64) as u64
    }

    pub fn between(&self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns true with a probability of `percent` in 100.
    pub fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub fn pick<'a, T>(&self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len() as u64) as usize]
    }
}
