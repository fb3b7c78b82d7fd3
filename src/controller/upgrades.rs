//! Upgrades: the feature level rises when an operator says so, and every node understands the new one.
//!
//! Until then nothing is written that the release before could not read, so each node can go back to it.
//!
//! Invariants: the level never falls; it is never above what a node of the cluster has last said that it understands,
//! whether that node runs or not.

use std::collections::BTreeMap;

use super::draft::Draft;
use super::env::ControllerLevel;
use super::{Refusal, Refused};
use crate::base::ids::NodeId;
use crate::metadata::record::FeatureLevel;
use crate::metadata::{Fact, Image};

/// The highest feature level that each node understands. One that has said nothing is counted on for what is in force.
pub fn understood(image: &Image, controllers: &[ControllerLevel]) -> BTreeMap<NodeId, FeatureLevel> {
    let in_force = image.cluster().feature_level.max(FeatureLevel::FIRST);
    let mut levels: BTreeMap<_, _> =
        image.nodes().iter().map(|node| (node.id, node.registration.feature_level_max)).collect();
    for (node, said) in controllers {
        // A node that has gone back to an earlier release is heard as a controller before it registers anew.
        let lowest = levels.get(node).copied().into_iter().chain(*said).min();
        levels.insert(*node, lowest.unwrap_or(in_force));
    }
    levels
}

/// Fails unless `level` is in force.
pub(super) fn require(draft: &Draft<'_>, level: FeatureLevel) -> Result<(), Refused> {
    if draft.image().cluster().feature_level >= level {
        return Ok(());
    }
    Err(Refusal::UnsupportedVersion.because(format!("this requires feature level {level}: finalize the upgrade first")))
}

/// The level that a new cluster begins with: the lowest of its founders'.
pub(super) fn at_founding(draft: &Draft<'_>) -> FeatureLevel {
    understood(draft.image(), draft.env.controllers).into_values().fold(FeatureLevel::MAX, Ord::min)
}

/// Puts a level in force, or says why not.
pub(super) fn finalize(draft: &mut Draft<'_>, level: FeatureLevel) -> Result<(), String> {
    let in_force = draft.image().cluster().feature_level;
    if level < in_force {
        return Err(format!("Level {in_force} is in force, and what was written in it cannot be taken back."));
    }
    if level > FeatureLevel::MAX {
        return Err(format!("The active controller only supports versions up to {}.", FeatureLevel::MAX));
    }
    let levels = understood(draft.image(), draft.env.controllers);
    if let Some((node, most)) = levels.into_iter().find(|(_, most)| *most < level) {
        return Err(format!(
            "Node {node} is only known to support versions up to {most}: start it with a newer release, or remove it."
        ));
    }
    if level > in_force {
        draft.record(Fact::FeatureLevelSet { level });
    }
    Ok(())
}
