//! Finalizes upgrades by raising the cluster's feature level at an operator's request.
//!
//! Until then, nodes write nothing that the previous release cannot read, so each node can be rolled back. The level
//! never decreases, and never exceeds the level that any node, running or not, last reported as supported.

use std::collections::BTreeMap;

use super::draft::Draft;
use super::env::ControllerLevel;
use super::{Rejection, RejectionCode};
use crate::base::ids::NodeId;
use crate::metadata::record::FeatureLevel;
use crate::metadata::{Image, MetadataRecord};

/// Returns the highest feature level that each node supports. Assumes the current level for nodes that have not
/// reported one.
pub fn supported_levels(image: &Image, controllers: &[ControllerLevel]) -> BTreeMap<NodeId, FeatureLevel> {
    let current = image.cluster().feature_level.max(FeatureLevel::FIRST);
    let mut levels: BTreeMap<_, _> =
        image.nodes().iter().map(|node| (node.id, node.registration.max_feature_level)).collect();
    for (node, reported) in controllers {
        // A downgraded node reports its level as a controller before it registers again, so use the lower value.
        let lowest = levels.get(node).copied().into_iter().chain(*reported).min();
        levels.insert(*node, lowest.unwrap_or(current));
    }
    levels
}

/// Fails if the cluster's feature level is below `level`.
pub(super) fn require(draft: &Draft<'_>, level: FeatureLevel) -> Result<(), Rejection> {
    if draft.image().cluster().feature_level >= level {
        return Ok(());
    }
    Err(RejectionCode::UnsupportedVersion
        .because(format!("this requires feature level {level}: finalize the upgrade first")))
}

/// Returns the feature level of a new cluster, which is the highest that all initial voters support.
pub(super) fn initial_level(draft: &Draft<'_>) -> FeatureLevel {
    supported_levels(draft.image(), draft.env.controllers).into_values().fold(FeatureLevel::MAX, Ord::min)
}

/// Raises the cluster's feature level to `level`. Fails on a downgrade, or if a node does not support `level`.
pub(super) fn finalize(draft: &mut Draft<'_>, level: FeatureLevel) -> Result<(), String> {
    let current = draft.image().cluster().feature_level;
    if level < current {
        return Err(format!("The cluster is at feature level {current} and cannot be downgraded."));
    }
    if level > FeatureLevel::MAX {
        return Err(format!("The active controller only supports versions up to {}.", FeatureLevel::MAX));
    }
    let levels = supported_levels(draft.image(), draft.env.controllers);
    if let Some((node, supported)) = levels.into_iter().find(|(_, supported)| *supported < level) {
        return Err(format!(
            "Node {node} is only known to support versions up to {supported}: start it with a newer release, or \
             remove it."
        ));
    }
    if level > current {
        draft.record(MetadataRecord::FeatureLevelSet { level });
    }
    Ok(())
}
