//! ShareAcknowledge (79), versions 1-2. Accepts, releases, rejects or renews records that a share consumer has locked.
//!
//! The response is sent once the new state is committed. The acknowledgements of a partition apply completely or not at
//! all. Session epoch -1 closes the session afterwards.
//!
//! Errors, in addition to those of `share_fetch.rs`, for a partition:
//! - INVALID_RECORD_STATE if the session does not hold the lock of a record, for example because it has expired.
//! - INVALID_REQUEST for acknowledgements that are malformed or out of order.
//! - COORDINATOR_NOT_AVAILABLE or NOT_LEADER_OR_FOLLOWER if the state was not committed. It may still take effect.

use std::collections::BTreeMap;
use std::rc::Rc;

use tokio::time::Instant;

use crate::base::ids::{PartitionIndex, TopicId};
use crate::broker::limits::SHARE_WRITE_TIMEOUT;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::share_acknowledge::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
};
use crate::kafka_wire::messages::share_fetch::AcknowledgementBatch;
use crate::server::kafka::auth::{Operation, Permission};
use crate::server::kafka::request::context::{Endpoint, RequestContext};
use crate::server::kafka::request::partitions::LeaderHints;
use crate::server::kafka::share::{CLOSE_EPOCH, OPEN_EPOCH, READ_TOPIC};

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) async fn handle(context: Rc<RequestContext>, request: ShareAcknowledgeRequest) -> ShareAcknowledgeResponse {
    let epoch = request.share_session_epoch;
    let rejection = (epoch == OPEN_EPOCH).then_some(ErrorCode::InvalidShareSessionEpoch);
    let session = match context.share_session(request.group_id.as_ref(), request.member_id.as_ref(), epoch, rejection) {
        Ok(session) => session,
        Err(error_code) => return ShareAcknowledgeResponse { error_code, ..Default::default() },
    };
    let mut partitions = Vec::new();
    for topic in request.topics {
        for partition in topic.partitions {
            let batches = partition.acknowledgement_batches.into_iter().map(|batch| AcknowledgementBatch {
                first_offset: batch.first_offset,
                last_offset: batch.last_offset,
                acknowledge_types: batch.acknowledge_types,
                ..Default::default()
            });
            partitions.push(((topic.topic_id, partition.partition_index), batches.collect::<Vec<_>>()));
        }
    }
    let batches = partitions.iter().map(|(key, batches)| (*key, batches.as_slice()));
    let acknowledged = context.acknowledge(&session, batches, request.is_renew_ack);
    if epoch == CLOSE_EPOCH {
        session.close();
    }
    let results = acknowledged.wait(Instant::now() + SHARE_WRITE_TIMEOUT).await;

    let view = context.view_with(READ_TOPIC);
    let mut hints = LeaderHints::new(&context, &view);
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for ((topic, partition_index), result) in results {
        let mut entry = PartitionData { partition_index, ..Default::default() };
        if let Err(error) = result {
            let leader = hints.leader(TopicId(topic), PartitionIndex(partition_index), &error);
            let (leader_id, leader_epoch) = leader.map_or((-1, -1), |(id, epoch)| (id.0, epoch.0));
            entry.error_code = error.code();
            entry.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch, ..Default::default() };
        }
        topics.entry(topic).or_default().push(entry);
    }
    let responses = topics.into_iter().map(|(topic_id, partitions)| ShareAcknowledgeTopicResponse {
        topic_id,
        partitions,
        ..Default::default()
    });
    let endpoints = hints.into_endpoints().into_iter().map(|Endpoint { node, host, port, rack }| NodeEndpoint {
        node_id: node.0,
        host,
        port,
        rack,
        ..Default::default()
    });
    ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: session.lock_duration_ms(),
        responses: responses.collect(),
        node_endpoints: endpoints.collect(),
        ..Default::default()
    }
}
