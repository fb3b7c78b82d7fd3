//! The state hash: a 64-bit checksum of the cluster metadata, used to detect nodes whose metadata has diverged.
//!
//! The hash is the XOR of one digest per key-value pair, so it does not depend on the order of changes. An update costs
//! two digests: one removes the old value and one adds the new value. Every batch carries the hash of the image that it
//! was built on, so a node with corrupt state stops at the first mismatch.
//!
//! A digest feeds 64-bit words through the splitmix64 finaliser, a bijection in which every input bit affects every
//! output bit. It detects accidents, not attacks. Its values are part of the log format.

use std::fmt;

/// The hash of an image.
#[derive(Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct StateHash(pub u64);

impl StateHash {
    /// Adds an entry's `digest` to the hash, or removes it if it was added before. Both are the same XOR.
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

/// The type of a hashed metadata entry, mixed into its digest. The numbers are part of the log format.
#[derive(Clone, Copy)]
pub(super) enum DigestKind {
    Cluster = 1,
    NodeId = 2,
    Node = 3,
    Topic = 4,
    Partition = 5,
    Config = 6,
    Tombstone = 7,
    Acl = 8,
    Credential = 9,
    Quota = 10,
    SecurityStage = 11,
    Deletion = 12,
    Owner = 13,
    Mirror = 14,
    MirroredTopic = 15,
    MirrorProgress = 16,
    PromotedName = 17,
    RemoteLog = 18,
    RemoteStore = 19,
    RemotePurge = 20,
    LocalLoss = 21,
}

/// The hash of one metadata entry, built up field by field.
#[derive(Clone, Copy)]
pub(super) struct Digest(u64);

impl Digest {
    pub(super) fn new(kind: DigestKind) -> Self {
        Self(splitmix(kind as u64))
    }

    pub(super) fn word(self, word: u64) -> Self {
        Self(splitmix(self.0 ^ splitmix(word)))
    }

    /// Mixes in two 32-bit values as one word.
    pub(super) fn pair(self, high: u32, low: u32) -> Self {
        self.word(u64::from(high) << 32 | u64::from(low))
    }

    /// Mixes in `bytes`, prefixed with their length so that ("ab", "c") and ("a", "bc") differ.
    pub(super) fn bytes(self, bytes: &[u8]) -> Self {
        bytes.chunks(8).fold(self.word(bytes.len() as u64), |digest, chunk| {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            digest.word(u64::from_le_bytes(word))
        })
    }
}

/// Scrambles the bits of `word` with one step of the splitmix64 generator (Steele, Lea, Flood 2014).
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
    fn splitmix_matches_the_reference_output() {
        // The first splitmix64 output for seed 0. If it changed, all existing metadata logs would fail the hash check.
        assert_eq!(splitmix(0), 0xe220_a839_7b1d_cdaf);
    }

    #[test]
    fn hash_ignores_key_order_but_not_string_boundaries() {
        let digest = |first: &str, second: &str| {
            Digest::new(DigestKind::Config).bytes(first.as_bytes()).bytes(second.as_bytes())
        };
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
