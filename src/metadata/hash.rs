//! The state hash: 64 bits that are equal on two nodes exactly when their images are, up to chance.
//!
//! It is the XOR of one digest for each key and its value, so it does not depend on the order in which things came to
//! be, and a change costs two digests: the old value's goes out, the new one's comes in. Every batch carries the hash
//! it was decided on, so a node whose memory, disk or program went astray stops at the first batch that shows it.
//!
//! A digest feeds 64-bit words through the finaliser of splitmix64 (a bijection in which every input bit reaches every
//! output bit). It guards against accidents, not against an attacker, and its values are part of the log's format.

use std::fmt;

/// The hash of an image.
#[derive(Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct StateHash(pub u64);

impl StateHash {
    /// Takes a digest in, or out again.
    pub(super) fn toggle(&mut self, digest: Digest) {
        self.0 ^= digest.0;
    }
}

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// What a key belongs to; keeps equal bytes of different nouns apart. The numbers are part of the format.
#[derive(Clone, Copy)]
pub(super) enum Noun {
    Cluster = 1,
    NodeId = 2,
    Node = 3,
    Topic = 4,
    Partition = 5,
    Config = 6,
    Tombstone = 7,
}

/// The digest of one key and its value, under construction.
#[derive(Clone, Copy)]
pub(super) struct Digest(u64);

impl Digest {
    pub(super) fn of(noun: Noun) -> Self {
        Self(splitmix(noun as u64))
    }

    pub(super) fn word(self, word: u64) -> Self {
        Self(splitmix(self.0 ^ splitmix(word)))
    }

    /// Two halves of a word.
    pub(super) fn pair(self, high: u32, low: u32) -> Self {
        self.word(u64::from(high) << 32 | u64::from(low))
    }

    /// The length first, so that «ab», «c» and «a», «bc» differ.
    pub(super) fn bytes(self, bytes: &[u8]) -> Self {
        bytes.chunks(8).fold(self.word(bytes.len() as u64), |digest, chunk| {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            digest.word(u64::from_le_bytes(word))
        })
    }
}

/// The output function of splitmix64 (Steele, Lea, Flood 2014) on the next state after `word`.
fn splitmix(word: u64) -> u64 {
    let mut z = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ z >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mixing_is_the_published_one() {
        // splitmix64 seeded with 0 gives this first; another value would make every old log look diverged.
        assert_eq!(splitmix(0), 0xe220_a839_7b1d_cdaf);
    }

    #[test]
    fn order_of_keys_does_not_matter_but_borders_of_texts_do() {
        let digest =
            |first: &str, second: &str| Digest::of(Noun::Config).bytes(first.as_bytes()).bytes(second.as_bytes());
        let mut forwards = StateHash::default();
        let mut backwards = StateHash::default();
        for (first, second) in [("a", "1"), ("b", "2")] {
            forwards.toggle(digest(first, second));
        }
        for (first, second) in [("b", "2"), ("a", "1")] {
            backwards.toggle(digest(first, second));
        }
        assert_eq!(forwards, backwards);
        assert_ne!(digest("ab", "c").0, digest("a", "bc").0);
    }
}
