//! The metadata image: all cluster metadata as of one log index, in a value that is cheap to clone.
//!
//! Only `apply.rs` modifies an image, so the hash always matches the contents.

use super::StateHash;
use super::configs::Configs;
use super::features::Features;
use super::hash::{Digest, DigestKind};
use super::nodes::Nodes;
use super::record::{Activation, FeatureLevel};
use super::topics::Topics;
use crate::base::ids::{ClusterId, ControllerEpoch, MetadataIndex, NodeId, ProducerId};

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

/// The metadata that applies to the whole cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Cluster {
    /// `None` until the cluster is created.
    pub id: Option<ClusterId>,
    pub feature_level: FeatureLevel,
    pub controller: Option<ActiveController>,
    /// The lowest producer id that has not been allocated.
    pub next_producer_id: ProducerId,
    pub features: Features,
}

/// The active controller and the epoch in which it became active.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ActiveController {
    pub node: NodeId,
    pub epoch: ControllerEpoch,
    pub activation: Activation,
}

impl Cluster {
    pub(super) fn digest(&self) -> Digest {
        let id = self.id.unwrap_or_default();
        let digest = Digest::new(DigestKind::Cluster).bytes(&id.0.0).word(u64::from(self.feature_level.0));
        let digest = self.features.digest(digest.word(self.next_producer_id.0 as u64));
        match self.controller {
            None => digest,
            Some(ActiveController { node, epoch, activation }) => {
                digest.pair(node.0 as u32, activation.0 as u32).word(epoch.0 as u64)
            }
        }
    }
}
