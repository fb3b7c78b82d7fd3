//! Cluster-wide metadata: the cluster id, feature levels, active controller and producer id allocation.

use super::features::Features;
use super::hash::{Digest, DigestKind};
use super::record::{Activation, FeatureLevel};
use crate::base::ids::{ClusterId, ControllerEpoch, NodeId, ProducerId};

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
