//! ApiVersions (18), versions 0-4. Lists the supported APIs and the feature levels (`metadata/features.rs`).
//!
//! Nearly every client sends this request first. Versions 0-3 omit features whose range starts at level 0, because
//! older clients treat such a range as an error.
//!
//! Errors:
//! - UNSUPPORTED_VERSION for an unknown version. The response uses v0 and includes the supported range (KIP-511).
//! - INVALID_REQUEST if the client's software name or version is malformed.

use crate::kafka_wire::messages::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use crate::kafka_wire::{ApiKey, ErrorCode, RequestHeader, Text};
use crate::metadata::features::{DOHLE_VERSION, FEATURES, Feature};
use crate::metadata::image::Cluster;
use crate::metadata::record::FeatureLevel;
use crate::server::kafka::auth::Permission;
use crate::server::kafka::dispatch::SERVED;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::Public;

pub(crate) fn handle(context: &RequestContext, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let version = context.version();
    if version >= 3
        && !(is_valid_name(&request.client_software_name) && is_valid_name(&request.client_software_version))
    {
        return ApiVersionsResponse { error_code: ErrorCode::InvalidRequest, ..Default::default() };
    }
    let view = context.view();
    let features = list_features(view.cluster(), FeatureLevel::max_supported(context.listener_context().settings()));
    let supported = features.iter().map(|(feature, _)| feature).filter(|feature| version >= 4 || feature.lowest > 0);
    // As in Kafka, a feature at level 0 is disabled and is not listed as finalized.
    let finalized = features.iter().copied().filter(|(_, level)| *level > 0);
    ApiVersionsResponse {
        api_keys: SERVED.iter().copied().map(version_range).collect(),
        supported_features: supported
            .map(|feature| SupportedFeatureKey {
                name: Text::from_static(feature.name),
                min_version: feature.lowest,
                max_version: feature.highest,
                ..Default::default()
            })
            .collect(),
        finalized_features_epoch: i64::try_from(view.applied().0).unwrap_or(i64::MAX),
        finalized_features: finalized
            .map(|(feature, level)| FinalizedFeatureKey {
                name: Text::from_static(feature.name),
                max_version_level: level,
                min_version_level: level,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    }
}

/// Returns Kafka's features and this broker's own `DOHLE_VERSION` feature, each with its finalized level.
fn list_features(cluster: &Cluster, max_level: FeatureLevel) -> Vec<(Feature, i16)> {
    let to_i16 = |level: FeatureLevel| i16::try_from(level.0).unwrap_or(i16::MAX);
    let dohle = Feature { name: DOHLE_VERSION, lowest: to_i16(FeatureLevel::FIRST), highest: to_i16(max_level) };
    let kafka = FEATURES.iter().map(|it| (*it, cluster.level_of(it)));
    kafka.chain([(dohle, to_i16(cluster.feature_level))]).collect()
}

/// Builds the header and response for an ApiVersions request with an unsupported version.
pub(crate) fn unsupported_version(correlation_id: i32) -> (RequestHeader, ApiVersionsResponse) {
    let api = ApiKey::ApiVersions;
    let version = 0;
    let api_keys = vec![version_range(api)];
    let response = ApiVersionsResponse { error_code: ErrorCode::UnsupportedVersion, api_keys, ..Default::default() };
    (RequestHeader { api, version, correlation_id, client_id: None, tagged_fields: Default::default() }, response)
}

fn version_range(api: ApiKey) -> ApiVersion {
    let versions = api.entry().advertised;
    ApiVersion { api_key: api.number(), min_version: versions.first, max_version: versions.last, ..Default::default() }
}

/// Returns whether `text` consists of ASCII letters and digits, with optional dots and dashes between them.
fn is_valid_name(text: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.' || byte == b'-';
    let bytes = text.as_bytes();
    let ends = [bytes.first(), bytes.last()];
    ends.iter().all(|end| end.is_some_and(u8::is_ascii_alphanumeric)) && bytes.iter().copied().all(is_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::{Frame, Writer};

    #[test]
    fn unsupported_version_response_matches_kafka() {
        let recorded = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frames/18-v5-1.response"));
        let (header, response) = unsupported_version(0);
        let frame = Frame::response(&mut Writer::new(), &header, &response).unwrap();
        assert_eq!(frame.body(), &recorded[..]);
    }

    #[test]
    fn validates_client_software_names() {
        for name in ["apache-kafka-java", "4.3.1", "a"] {
            assert!(is_valid_name(name), "{name}");
        }
        for name in ["", "-java", "java.", "two words", "naïve"] {
            assert!(!is_valid_name(name), "{name}");
        }
    }
}
