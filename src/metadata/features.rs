//! Kafka's feature flags, which clients use to choose protocols, and their finalized levels.
//!
//! Brokers always support every level; the finalized level only tells clients what to use. By contrast, the feature
//! level of the metadata log (`record.rs`) defines what nodes must support. Kafka's tools see that level as one more
//! feature, `DOHLE_VERSION`.
//!
//! A feature defaults to its highest level, and only lower levels are stored.

use std::collections::BTreeMap;

use super::hash::Digest;

/// The name under which Kafka's tools list the metadata log's format version.
pub(crate) const DOHLE_VERSION: &str = "dohle.version";

/// A Kafka feature and its range of supported levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Feature {
    pub name: &'static str,
    pub lowest: i16,
    pub highest: i16,
}

/// The feature that switches on share groups (1) and their dead-letter queues (2).
pub(crate) const SHARE_VERSION: Feature = Feature { name: "share.version", lowest: 0, highest: 2 };

/// The feature that switches on streams groups.
pub(crate) const STREAMS_VERSION: Feature = Feature { name: "streams.version", lowest: 0, highest: 1 };

/// The supported features. `metadata.version` uses the level numbers of Kafka 4.3.
pub(crate) const FEATURES: [Feature; 6] = [
    Feature { name: "metadata.version", lowest: 7, highest: 30 },
    Feature { name: "eligible.leader.replicas.version", lowest: 0, highest: 1 },
    Feature { name: "group.version", lowest: 0, highest: 1 },
    SHARE_VERSION,
    STREAMS_VERSION,
    Feature { name: "transaction.version", lowest: 0, highest: 2 },
];

/// A feature without any effect, which can be changed only at `FeatureLevel::TEST`. Tests use it to see that a record
/// is refused until an upgrade is finalized. ApiVersions does not list it.
pub(crate) const TEST_FEATURE: Feature = Feature { name: "dohle.test.version", lowest: 0, highest: 1 };

impl Feature {
    pub fn named(name: &str) -> Option<&'static Self> {
        FEATURES.iter().chain([&TEST_FEATURE]).find(|feature| feature.name == name)
    }

    pub fn supports(&self, level: i16) -> bool {
        (self.lowest..=self.highest).contains(&level)
    }
}

/// The finalized level of each Kafka feature.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Features {
    lowered: BTreeMap<&'static str, i16>,
}

impl Features {
    pub(super) fn level(&self, feature: &Feature) -> i16 {
        self.lowered.get(feature.name).copied().unwrap_or(feature.highest)
    }

    pub(crate) fn lowered(&self) -> impl Iterator<Item = (&'static str, i16)> + '_ {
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
