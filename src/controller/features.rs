//! Features for clients: which levels are in force. All changes of a request are made, or none.

use super::draft::Draft;
use super::{Refusal, Refused, upgrades};
use crate::metadata::Fact;
use crate::metadata::features::{DOHLE_VERSION, Feature};
use crate::metadata::record::FeatureLevel;

/// Changes of features.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateFeatures {
    pub updates: Vec<FeatureUpdate>,
    /// Answer as if it were done, but change nothing.
    pub validate_only: bool,
}

/// The level that a feature is to have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeatureUpdate {
    pub feature: String,
    pub level: i16,
    /// Whether the level may become lower, instead of higher.
    pub is_downgrade: bool,
}

pub(super) fn update(draft: &mut Draft<'_>, request: &UpdateFeatures) -> Result<(), Refused> {
    for update in &request.updates {
        update_one(draft, update).map_err(|why| {
            Refusal::InvalidUpdateVersion.because(format!(
                "The update failed for all features since the following feature had an error: Invalid update version \
                 {} for feature {}. {why}",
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
    if !feature.has(*level) {
        let Feature { lowest, highest, .. } = feature;
        return Err(format!("Local controller {controller} only supports versions {lowest}-{highest}"));
    }
    let now = cluster.features.level(feature);
    if *level < now && !is_downgrade {
        return Err("Can't downgrade the version of this feature without setting the upgrade type to either safe or \
                    unsafe downgrade."
            .to_owned());
    }
    if *level > now && *is_downgrade {
        return Err("Can't downgrade to a newer version.".to_owned());
    }
    if *level != now {
        draft.record(Fact::FeatureSet { feature: feature.name, level: *level });
    }
    Ok(())
}
