//! The cluster as a whole: its id, its feature level, its active controller, which producer ids are given out, and
//! which features clients may use.

use super::features::Features;
use super::hash::{Digest, Noun};
use super::record::{Activation, FeatureLevel};
use crate::base::ids::{ClusterId, ControllerEpoch, NodeId, ProducerId};

/// What exists once.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Cluster {
    /// `None` until the cluster is created.
    pub id: Option<ClusterId>,
    pub feature_level: FeatureLevel,
    pub controller: Option<ActiveController>,
    /// The producer ids below this one are given out.
    pub next_producer_id: ProducerId,
    pub features: Features,
}

/// The active controller, and since when it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ActiveController {
    pub node: NodeId,
    pub epoch: ControllerEpoch,
    pub activation: Activation,
}

impl Cluster {
    pub(super) fn digest(&self) -> Digest {
        let id = self.id.unwrap_or_default();
        let digest = Digest::of(Noun::Cluster).bytes(&id.0.0).word(u64::from(self.feature_level.0));
        let digest = self.features.digest(digest.word(self.next_producer_id.0 as u64));
        match self.controller {
            None => digest,
            Some(ActiveController { node, epoch, activation }) => {
                digest.pair(node.0 as u32, activation.0 as u32).word(epoch.0 as u64)
            }
        }
    }
}
