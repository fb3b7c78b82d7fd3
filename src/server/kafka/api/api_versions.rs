//! ApiVersions (18), versions 0-5. Lists the supported APIs and the feature levels (`metadata/features.rs`).
//!
//! Nearly every client sends this request first. Versions 0-3 omit features whose range starts at level 0, because
//! older clients treat such a range as an error.
//!
//! In version 5, a client names the cluster and the node that it means to reach (KIP-1242). Another node may have taken
//! over the address in the client's metadata, as happens with the addresses of pods.
//!
//! Errors:
//! - UNSUPPORTED_VERSION for an unknown version. The response uses v0 and includes the supported range (KIP-511).
//! - INVALID_REQUEST if the client's software name or version is malformed, or if it names only a cluster or only a
//!   node.
//! - REBOOTSTRAP_REQUIRED if the client names another cluster or node.

use crate::base::ids::{ClusterId, NodeId};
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

/// The node id of a request that names no node.
const NO_NODE: i32 = -1;

pub(crate) fn handle(context: &RequestContext, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let version = context.version();
    if version >= 3
        && !(is_valid_name(&request.client_software_name) && is_valid_name(&request.client_software_version))
    {
        return ApiVersionsResponse { error_code: ErrorCode::InvalidRequest, ..Default::default() };
    }
    let listener = context.listener_context();
    if let Err(error_code) = check_destination(&request, listener.cluster_id(), listener.node()) {
        return ApiVersionsResponse { error_code, ..Default::default() };
    }
    let view = context.view();
    let features = list_features(view.cluster(), FeatureLevel::max_supported(listener.settings()));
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

/// Fails if the client expects to have reached another node than `node` of `cluster`.
fn check_destination(request: &ApiVersionsRequest, cluster: ClusterId, node: NodeId) -> Result<(), ErrorCode> {
    match (request.cluster_id.as_deref(), request.node_id) {
        (None, NO_NODE) => Ok(()),
        (None, _) | (Some(_), NO_NODE) => Err(ErrorCode::InvalidRequest),
        (Some(cluster_id), node_id) if node_id == node.0 && cluster_id == cluster.to_string().as_str() => Ok(()),
        (Some(_), _) => Err(ErrorCode::RebootstrapRequired),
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
    use crate::base::ids::Uuid;
    use crate::kafka_wire::{Frame, Writer};

    #[test]
    fn unsupported_version_response_matches_kafka() {
        let recorded = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frames/18-v5-1.response"));
        // The response ends with the highest supported version, which is 4 in the recorded release of Kafka.
        let expected = [&recorded[..recorded.len() - 2], &5_i16.to_be_bytes()[..]].concat();
        let (header, response) = unsupported_version(0);
        let frame = Frame::response(&mut Writer::new(), &header, &response).unwrap();
        assert_eq!(frame.body(), &expected[..]);
    }

    #[test]
    fn a_client_must_name_this_cluster_and_node_or_neither() {
        let ours = ClusterId(Uuid([1; 16]));
        let theirs = ClusterId(Uuid([2; 16]));
        let check = |cluster: Option<ClusterId>, node_id| {
            let cluster_id = cluster.map(|id| id.to_string().into());
            check_destination(&ApiVersionsRequest { cluster_id, node_id, ..Default::default() }, ours, NodeId(0))
        };
        assert_eq!(check_destination(&ApiVersionsRequest::default(), ours, NodeId(0)), Ok(()));
        assert_eq!(check(Some(ours), 0), Ok(()));
        assert_eq!(check(Some(ours), 1), Err(ErrorCode::RebootstrapRequired));
        assert_eq!(check(Some(theirs), 0), Err(ErrorCode::RebootstrapRequired));
        assert_eq!(check(Some(ours), NO_NODE), Err(ErrorCode::InvalidRequest));
        assert_eq!(check(None, 0), Err(ErrorCode::InvalidRequest));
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
