//! The metadata image: all cluster metadata as of one log index, in a value that is cheap to clone.
//!
//! Only `apply.rs` modifies an image, so the hash always matches the contents.

use super::StateHash;
use super::cluster::Cluster;
use super::configs::Configs;
use super::nodes::Nodes;
use super::topics::Topics;
use crate::base::ids::MetadataIndex;

/// An immutable view of all cluster metadata as of one log index.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Image {
    /// The index of the last log entry that was applied to this image.
    pub(super) applied: MetadataIndex,
    pub(super) cluster: Cluster,
    pub(super) nodes: Nodes,
    pub(super) topics: Topics,
    pub(super) configs: Configs,
    pub(super) hash: StateHash,
}

impl Image {
    pub fn applied(&self) -> MetadataIndex {
        self.applied
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub fn topics(&self) -> &Topics {
        &self.topics
    }

    pub fn configs(&self) -> &Configs {
        &self.configs
    }

    pub fn hash(&self) -> StateHash {
        self.hash
    }
}
