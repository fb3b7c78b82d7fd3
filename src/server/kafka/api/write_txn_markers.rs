//! WriteTxnMarkers (27), versions 1-2. Ends transactions in partitions that are led here. Administrators send it to end
//! one that hangs; our own coordinators do the same on the peer port (`broker/transactions/markers.rs`).
//!
//! Answers per partition, when its marker is committed: UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER,
//! INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED, REQUEST_TIMED_OUT.

use std::collections::BTreeSet;
use std::rc::Rc;

use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

pub const NEEDS: Needs = Needs::cluster(Operation::ClusterAction);

pub async fn answer(context: Rc<RequestContext>, mut request: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
    request.markers.iter_mut().for_each(remove_repeated_partitions);
    match context.authorize_one(Resource::Cluster) {
        Ok(authorized) => context.broker(&authorized).write_markers(request, context.client_id()).await,
        Err(declined) => {
            let markers = request.markers.into_iter().map(|marker| refused(marker, declined.code)).collect();
            WriteTxnMarkersResponse { markers, ..Default::default() }
        }
    }
}

/// Each entry appends a batch, and one marker per partition is enough.
fn remove_repeated_partitions(marker: &mut WritableTxnMarker) {
    let mut seen = BTreeSet::new();
    for topic in &mut marker.topics {
        topic.partition_indexes.retain(|index| seen.insert((topic.name.clone(), *index)));
    }
}

fn refused(marker: WritableTxnMarker, error_code: ErrorCode) -> WritableTxnMarkerResult {
    let partition =
        |partition_index| WritableTxnMarkerPartitionResult { partition_index, error_code, ..Default::default() };
    let topics = marker.topics.into_iter().map(|topic| WritableTxnMarkerTopicResult {
        name: topic.name,
        partitions: topic.partition_indexes.into_iter().map(partition).collect(),
        ..Default::default()
    });
    WritableTxnMarkerResult { producer_id: marker.producer_id, topics: topics.collect(), ..Default::default() }
}
