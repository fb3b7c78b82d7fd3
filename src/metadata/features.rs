//! The features by which Kafka's clients decide how they talk to a cluster, and which level of each is in force.
//!
//! All levels are understood at any time: what is in force only tells clients what to use. Not to be confused with the
//! feature level of this log (`record.rs`), which says what nodes must understand; to Kafka's tools that is one more
//! feature, [`DOHLE_VERSION`].
//!
//! Invariants: a feature that nobody has lowered is at its highest level, and is not stored.

use std::collections::BTreeMap;

use super::hash::Digest;

/// What the feature level of the metadata log is called among features.
pub const DOHLE_VERSION: &str = "dohle.version";

/// A feature, with the lowest and the highest level there is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Feature {
    pub name: &'static str,
    pub lowest: i16,
    pub highest: i16,
}

/// `metadata.version` is as Kafka 4.3 counts. `share.version` and `streams.version` are not here, so clients avoid what
/// needs them.
pub const FEATURES: [Feature; 4] = [
    Feature { name: "metadata.version", lowest: 7, highest: 30 },
    Feature { name: "eligible.leader.replicas.version", lowest: 0, highest: 1 },
    Feature { name: "group.version", lowest: 0, highest: 1 },
    Feature { name: "transaction.version", lowest: 0, highest: 2 },
];

impl Feature {
    pub fn named(name: &str) -> Option<&'static Self> {
        FEATURES.iter().find(|feature| feature.name == name)
    }

    pub fn has(&self, level: i16) -> bool {
        (self.lowest..=self.highest).contains(&level)
    }
}

/// The levels in force.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Features {
    lowered: BTreeMap<&'static str, i16>,
}

impl Features {
    pub fn level(&self, feature: &Feature) -> i16 {
        self.lowered.get(feature.name).copied().unwrap_or(feature.highest)
    }

    pub fn lowered(&self) -> impl Iterator<Item = (&'static str, i16)> + '_ {
        self.lowered.iter().map(|(name, level)| (*name, *level))
    }

    pub(super) fn set(&mut self, feature: &'static Feature, level: i16) {
        if level == feature.highest {
            self.lowered.remove(feature.name);
        } else {
            self.lowered.insert(feature.name, level);
        }
    }

    pub(super) fn digest(&self, digest: Digest) -> Digest {
        self.lowered().fold(digest, |digest, (name, level)| digest.bytes(name.as_bytes()).word(level as u64))
    }
}
