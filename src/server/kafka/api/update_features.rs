//! UpdateFeatures (57), versions 0-2. Raises or lowers feature levels, applying all of the updates or none. Any broker
//! forwards the request to the active controller. v0-1 responses also report success for each feature.
//!
//! Errors: INVALID_UPDATE_VERSION, with a message; REQUEST_TIMED_OUT if no controller is active within `timeout_ms`.

use std::rc::Rc;

use crate::controller::{Command, FeatureUpdate, UpdateFeatures};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::update_features::{
    FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::{ApiError, error_fields};
use crate::server::kafka::request::commands::client_timeout;
use crate::server::kafka::request::context::RequestContext;

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

pub(crate) async fn handle(context: Rc<RequestContext>, request: UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    let (error_code, error_message) = error_fields(update(&context, &request).await);
    let lists_features = context.version() <= 1 && error_code == ErrorCode::None;
    let updates = request.feature_updates.into_iter().filter(|_| lists_features);
    let results = updates.map(|update| UpdatableFeatureResult { feature: update.feature, ..Default::default() });
    UpdateFeaturesResponse { error_code, error_message, results: results.collect(), ..Default::default() }
}

async fn update(context: &RequestContext, request: &UpdateFeaturesRequest) -> Result<(), ApiError> {
    let authorized = context.authorize_strictly(Resource::Cluster)?;
    let updates = request.feature_updates.iter().map(|update| to_update(context.version(), update));
    let updates = updates.collect::<Result<_, _>>()?;
    let command = Command::UpdateFeatures(UpdateFeatures { updates }).dry_run_if(request.validate_only);
    context.submit(&command, authorized, client_timeout(request.timeout_ms)).await.map(drop)
}

/// Converts a requested update for the controller. v0 has an `allow_downgrade` flag instead of an upgrade type.
fn to_update(version: i16, update: &FeatureUpdateKey) -> Result<FeatureUpdate, ApiError> {
    let is_downgrade = match update.upgrade_type {
        _ if version == 0 => update.allow_downgrade,
        UPGRADE => false,
        SAFE_DOWNGRADE | UNSAFE_DOWNGRADE => true,
        other => {
            let reason = format!("unknown upgrade type {other} for feature {}", update.feature);
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
    };
    Ok(FeatureUpdate { feature: update.feature.to_string(), level: update.max_version_level, is_downgrade })
}
