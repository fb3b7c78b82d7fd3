//! Handles UpdateFeatures, which changes feature levels. A request is applied completely or not at all.
//!
//! An operator finalizes an upgrade by raising the cluster's feature level. Until then, nodes write nothing that the
//! previous release cannot read, so each node can be rolled back. The level never decreases, and never exceeds the
//! level that any node, running or not, last reported as supported.

use std::collections::BTreeMap;

use super::draft::{ControllerLevel, Draft};
use super::{Rejection, RejectionCode};
use crate::base::error::HintedError;
use crate::base::ids::NodeId;
use crate::metadata::features::{DOHLE_VERSION, Feature, TEST_FEATURE};
use crate::metadata::record::FeatureLevel;
use crate::metadata::{Image, MetadataRecord};

/// A request to change feature levels.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateFeatures {
    pub updates: Vec<FeatureUpdate>,
}

/// The requested level of one feature.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeatureUpdate {
    pub feature: String,
    pub level: i16,
    /// Whether the update lowers the level instead of raising it.
    pub is_downgrade: bool,
}

pub(super) fn update(draft: &mut Draft<'_>, request: &UpdateFeatures) -> Result<(), Rejection> {
    for update in &request.updates {
        if update.feature == TEST_FEATURE.name {
            require_level(draft, FeatureLevel::TEST)?;
        }
        update_one(draft, update).map_err(|reason| {
            RejectionCode::InvalidUpdateVersion.because(format!(
                "The update failed for all features since the following feature had an error: Invalid update version \
                 {} for feature {}. {reason}",
                update.level, update.feature
            ))
        })?;
    }
    Ok(())
}

fn update_one(draft: &mut Draft<'_>, update: &FeatureUpdate) -> Result<(), HintedError> {
    let FeatureUpdate { feature: name, level, is_downgrade } = update;
    if name == DOHLE_VERSION {
        return finalize_upgrade(draft, FeatureLevel(u32::try_from(*level).unwrap_or(0)));
    }
    let cluster = draft.image().cluster();
    let controller = cluster.controller.map_or(-1, |active| active.node.0);
    let feature =
        Feature::named(name).ok_or_else(|| format!("Local controller {controller} does not support this feature."))?;
    if !feature.supports(*level) {
        let Feature { lowest, highest, .. } = feature;
        return Err(HintedError::new(format!(
            "Local controller {controller} only supports versions {lowest}-{highest}"
        )));
    }
    let current = cluster.level_of(feature);
    if *level < current && !is_downgrade {
        return Err(HintedError::new(
            "Can't downgrade the version of this feature without setting the upgrade type to either safe or \
             unsafe downgrade.",
        ));
    }
    if *level > current && *is_downgrade {
        return Err(HintedError::new("Can't downgrade to a newer version."));
    }
    if *level != current {
        draft.record(MetadataRecord::FeatureSet { feature: feature.name, level: *level });
    }
    Ok(())
}

/// Returns each node's highest supported feature level. Uses the cluster's level for nodes that have not reported.
pub(crate) fn supported_levels(image: &Image, controllers: &[ControllerLevel]) -> BTreeMap<NodeId, FeatureLevel> {
    let current = image.cluster().feature_level.max(FeatureLevel::FIRST);
    let mut levels: BTreeMap<_, _> =
        image.nodes().iter().map(|node| (node.id, node.registration.max_feature_level)).collect();
    for (node, reported) in controllers {
        // After a rollback, a node reports its lower level as a controller before re-registering, so take the minimum.
        let lowest = levels.get(node).copied().into_iter().chain(*reported).min();
        levels.insert(*node, lowest.unwrap_or(current));
    }
    levels
}

/// Fails if the cluster's feature level is below `level`. A command calls this before it writes a record that has a
/// `required_level`.
pub(super) fn require_level(draft: &Draft<'_>, level: FeatureLevel) -> Result<(), Rejection> {
    if draft.image().cluster().feature_level >= level {
        return Ok(());
    }
    Err(RejectionCode::UnsupportedVersion
        .because(format!("the request needs feature level {level}: finalize the upgrade first")))
}

/// Returns a new cluster's feature level: the highest that all initial members of the controller quorum support.
pub(super) fn initial_level(draft: &Draft<'_>) -> FeatureLevel {
    let lowest = supported_levels(draft.image(), draft.env.controllers).into_values().min();
    lowest.filter(|level| level.is_known()).unwrap_or(FeatureLevel::MAX)
}

/// Raises the cluster's feature level to `level`. Fails on a downgrade, or if a node does not support `level`.
fn finalize_upgrade(draft: &mut Draft<'_>, level: FeatureLevel) -> Result<(), HintedError> {
    let current = draft.image().cluster().feature_level;
    if level < current {
        return Err(HintedError::new(format!("The cluster is at feature level {current} and cannot be downgraded.")));
    }
    if !level.is_known() {
        return Err(HintedError::new(format!(
            "The active controller only supports versions up to {}.",
            FeatureLevel::MAX
        )));
    }
    let levels = supported_levels(draft.image(), draft.env.controllers);
    if let Some((node, supported)) = levels.into_iter().find(|(_, supported)| *supported < level) {
        return Err(HintedError::new(format!(
            "Node {node} is only known to support versions up to {supported}: start it with a newer release, or \
             remove it."
        )));
    }
    if level > current {
        draft.record(MetadataRecord::FeatureLevelSet { level });
    }
    Ok(())
}
