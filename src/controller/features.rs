//! Handles UpdateFeatures, which changes feature levels. A request is applied completely or not at all.

use super::draft::Draft;
use super::{Rejection, RejectionCode, upgrades};
use crate::metadata::MetadataRecord;
use crate::metadata::features::{DOHLE_VERSION, Feature};
use crate::metadata::record::FeatureLevel;

/// A request to change feature levels.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateFeatures {
    pub updates: Vec<FeatureUpdate>,
    /// Whether to only validate the request, without changing anything.
    pub validate_only: bool,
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
        update_one(draft, update).map_err(|reason| {
            RejectionCode::InvalidUpdateVersion.because(format!(
                "The update failed for all features since the following feature had an error: Invalid update version \
                 {} for feature {}. {reason}",
                update.level, update.feature
            ))
        })?;
    }
    if request.validate_only {
        draft.discard();
    }
    Ok(())
}

fn update_one(draft: &mut Draft<'_>, update: &FeatureUpdate) -> Result<(), String> {
    let FeatureUpdate { feature: name, level, is_downgrade } = update;
    if name == DOHLE_VERSION {
        return upgrades::finalize(draft, FeatureLevel(u32::try_from(*level).unwrap_or(0)));
    }
    let cluster = draft.image().cluster();
    let controller = cluster.controller.map_or(-1, |active| active.node.0);
    let feature =
        Feature::named(name).ok_or_else(|| format!("Local controller {controller} does not support this feature."))?;
    if !feature.supports(*level) {
        let Feature { lowest, highest, .. } = feature;
        return Err(format!("Local controller {controller} only supports versions {lowest}-{highest}"));
    }
    let current = cluster.features.level(feature);
    if *level < current && !is_downgrade {
        return Err("Can't downgrade the version of this feature without setting the upgrade type to either safe or \
                    unsafe downgrade."
            .to_owned());
    }
    if *level > current && *is_downgrade {
        return Err("Can't downgrade to a newer version.".to_owned());
    }
    if *level != current {
        draft.record(MetadataRecord::FeatureSet { feature: feature.name, level: *level });
    }
    Ok(())
}
