//! ApiVersions (18), versions 0-4. What this broker speaks; the first request of nearly every client.
//!
//! Names the APIs that are served here, and the features that clients decide by (`metadata/features.rs`). Versions
//! below 4 leave out a feature whose range begins at level 0, because older clients take that for an error.
//!
//! Answers: UNSUPPORTED_VERSION to a version we do not know, in version 0 and with our range (KIP-511); INVALID_REQUEST
//! to a client whose software name or version is malformed.

use crate::metadata::cluster::Cluster;
use crate::metadata::features::{DOHLE_VERSION, FEATURES, Feature};
use crate::metadata::record::FeatureLevel;
use crate::server::kafka::access::Needs;
use crate::server::kafka::dispatch::SERVED;
use crate::server::kafka::request_context::RequestContext;
use crate::wire::messages::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use crate::wire::{ApiKey, ErrorCode, RequestHeader, Text};

pub const NEEDS: Needs = Needs::Nothing;

pub fn answer(context: &RequestContext, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let version = context.version();
    if version >= 3 && !(is_name(&request.client_software_name) && is_name(&request.client_software_version)) {
        return ApiVersionsResponse { error_code: ErrorCode::InvalidRequest, ..Default::default() };
    }
    let view = context.view();
    let features = features(view.cluster(), FeatureLevel::max_with(context.listener_context().settings()));
    let supported = features.iter().map(|(feature, _)| feature).filter(|feature| version >= 4 || feature.lowest > 0);
    // As in Kafka, a feature at level 0 is one that is not there.
    let finalized = features.iter().copied().filter(|(_, level)| *level > 0);
    ApiVersionsResponse {
        api_keys: SERVED.iter().copied().map(range).collect(),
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

/// Kafka's features and our own, each with the level in force.
fn features(cluster: &Cluster, understood: FeatureLevel) -> Vec<(Feature, i16)> {
    let short = |level: FeatureLevel| i16::try_from(level.0).unwrap_or(i16::MAX);
    let ours = Feature { name: DOHLE_VERSION, lowest: short(FeatureLevel::FIRST), highest: short(understood) };
    let kafkas = FEATURES.iter().map(|feature| (*feature, cluster.features.level(feature)));
    kafkas.chain([(ours, short(cluster.feature_level))]).collect()
}

/// The header and response for a request in a version that we do not know.
pub fn unknown_version(correlation_id: i32) -> (RequestHeader, ApiVersionsResponse) {
    let (api, version) = (ApiKey::ApiVersions, 0);
    let response = ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion,
        api_keys: vec![range(api)],
        ..Default::default()
    };
    (RequestHeader { api, version, correlation_id, client_id: None, tagged_fields: Default::default() }, response)
}

fn range(api: ApiKey) -> ApiVersion {
    let versions = api.entry().advertised;
    ApiVersion { api_key: api.number(), min_version: versions.first, max_version: versions.last, ..Default::default() }
}

/// Letters and digits, with dots and dashes between them.
fn is_name(text: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.' || byte == b'-';
    let bytes = text.as_bytes();
    let ends = [bytes.first(), bytes.last()];
    ends.iter().all(|end| end.is_some_and(u8::is_ascii_alphanumeric)) && bytes.iter().copied().all(is_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Frame, Writer};

    #[test]
    fn a_version_that_nobody_knows_is_answered_as_kafka_does() {
        let recorded = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frames/18-v5-1.response"));
        let (header, response) = unknown_version(0);
        let frame = Frame::response(&mut Writer::new(), &header, &response).unwrap();
        assert_eq!(frame.body(), &recorded[..]);
    }

    #[test]
    fn a_clients_name_is_a_name() {
        for name in ["apache-kafka-java", "4.3.1", "a"] {
            assert!(is_name(name), "{name}");
        }
        for name in ["", "-java", "java.", "two words", "naïve"] {
            assert!(!is_name(name), "{name}");
        }
    }
}
