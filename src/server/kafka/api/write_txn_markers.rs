//! WriteTxnMarkers (27), versions 1-2. Writes transaction markers on the leader and responds once they are committed.
//! Administrators use this API to end hanging transactions. Transaction coordinators send their markers over the
//! peer port instead (`broker/transactions/markers.rs`).
//!
//! Errors (per partition): UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER, INVALID_PRODUCER_EPOCH,
//! TRANSACTION_COORDINATOR_FENCED, REQUEST_TIMED_OUT; CLUSTER_AUTHORIZATION_FAILED unless the client has ALTER or
//! CLUSTER_ACTION on the cluster; COORDINATOR_NOT_AVAILABLE if the producer's coordinator cannot record the marker;
//! CONCURRENT_TRANSACTIONS or INVALID_TXN_STATE if the transaction changes in the meantime. With the tag that
//! `dohle transaction abort` sends, also CONCURRENT_TRANSACTIONS if the transaction is ongoing, INVALID_TXN_STATE if it
//! does not hang or has another outcome, and INVALID_REQUEST for more than one partition. A dry run without that tag
//! also gets INVALID_REQUEST. POLICY_VIOLATION for a mirrored topic; NOT_ENOUGH_REPLICAS while it is being promoted, or
//! if no controller confirms that it is still mirrored. The abort of an adopted transaction is checked as if it had the
//! tag, and gets INVALID_TXN_STATE if a recorded commit fits the transaction.

use std::collections::BTreeSet;
use std::rc::Rc;

use crate::base::ids::{LogEnd, Uuid};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::ClusterAction);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    mut request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    // A client selects topics by name. The topic id and the evidence are extensions that only brokers may use.
    for topic in request.markers.iter_mut().flat_map(|marker| &mut marker.topics) {
        topic.topic_id = Uuid::ZERO;
        topic.previous_markers.clear();
        topic.confirmed.clear();
    }
    for marker in &mut request.markers {
        marker.coordinator_index = -1; // a client is not a coordinator
        marker.follows_loss = false;
        dedup_partitions(marker);
    }
    let is_operator = context.access().is_granted(Operation::Alter, Resource::Cluster);
    let permission = if is_operator { Permission::cluster(Operation::Alter) } else { NEEDS };
    let error_code = match context.authorize_one_with(permission, Resource::Cluster) {
        Ok(_) if has_too_many_checks(&request) || has_unsupported_dry_run(&request) => ErrorCode::InvalidRequest,
        Ok(authorized) => {
            let response = context.broker(&authorized).transactions().write_markers(request, context.client_id()).await;
            return remove_positions(response);
        }
        Err(error) => error.code,
    };
    let markers = request.markers.into_iter().map(|marker| error_result(marker, error_code)).collect();
    WriteTxnMarkersResponse { markers, ..Default::default() }
}

/// Removes the positions of the markers, which are an extension for coordinators.
fn remove_positions(mut response: WriteTxnMarkersResponse) -> WriteTxnMarkersResponse {
    let topics = response.markers.iter_mut().flat_map(|marker| &mut marker.topics);
    for partition in topics.flat_map(|topic| &mut topic.partitions) {
        (partition.marker_epoch, partition.marker_end) = LogEnd::to_fields(None);
    }
    response
}

/// Returns whether the request checks more than one partition for a hanging transaction. Each check involves all
/// coordinators of the cluster.
fn has_too_many_checks(request: &WriteTxnMarkersRequest) -> bool {
    let topics = request.markers.iter().filter(|marker| marker.if_hanging).flat_map(|marker| &marker.topics);
    topics.map(|topic| topic.partition_indexes.len()).sum::<usize>() > 1
}

/// Returns whether a marker is a dry run without a check to run. It would be written, but audited as a dry run.
fn has_unsupported_dry_run(request: &WriteTxnMarkersRequest) -> bool {
    request.markers.iter().any(|marker| marker.validate_only && !marker.if_hanging)
}

/// Removes duplicate partitions, because each entry appends a batch and one marker per partition is enough.
fn dedup_partitions(marker: &mut WritableTxnMarker) {
    let mut unique = BTreeSet::new();
    for topic in &mut marker.topics {
        topic.partition_indexes.retain(|index| unique.insert((topic.name.clone(), *index)));
    }
}

fn error_result(marker: WritableTxnMarker, error_code: ErrorCode) -> WritableTxnMarkerResult {
    let partition =
        |partition_index| WritableTxnMarkerPartitionResult { partition_index, error_code, ..Default::default() };
    let topics = marker.topics.into_iter().map(|topic| WritableTxnMarkerTopicResult {
        name: topic.name,
        partitions: topic.partition_indexes.into_iter().map(partition).collect(),
        ..Default::default()
    });
    WritableTxnMarkerResult { producer_id: marker.producer_id, topics: topics.collect(), ..Default::default() }
}
