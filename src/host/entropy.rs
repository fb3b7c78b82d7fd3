//! Implements [`Entropy`] with the operating system's random number generator.

use crate::base::entropy::Entropy;

pub(super) struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("failed to get random bytes from the operating system");
    }
}
