//! ElectLeaders (43), versions 0-2. Elects the preferred leader or, in an unclean election (v1+), any replica.
//!
//! Any broker forwards the request to the active controller. An unclean election may lose records. A null partition
//! list means all partitions, and the response then lists only those that needed an election.
//!
//! Errors (see `controller/elections.rs` for those per partition):
//! - INVALID_REQUEST for an unknown election type; INVALID_TOPIC_EXCEPTION if a topic name is too long.
//! - REQUEST_TIMED_OUT if no controller is active within `timeout_ms`.

use std::rc::Rc;

use crate::base::ids::PartitionIndex;
use crate::controller::{Command, ElectLeaders, ElectionKind, PartitionOutcome, Reply};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::{ApiError, check_topic_lengths, group_by_topic};
use crate::server::kafka::request::commands::client_timeout;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

pub(crate) async fn handle(context: Rc<RequestContext>, request: ElectLeadersRequest) -> ElectLeadersResponse {
    match elect(&context, &request).await {
        Ok(elected) => ElectLeadersResponse { replica_election_results: to_results(elected), ..Default::default() },
        Err(error) => error_response(request, &error),
    }
}

/// Fails the request. As in Kafka, a denial is repeated for each partition, because v0 has no top-level error.
fn error_response(request: ElectLeadersRequest, &ApiError { code: error_code, .. }: &ApiError) -> ElectLeadersResponse {
    let topics = request.topic_partitions.filter(|_| error_code == ErrorCode::ClusterAuthorizationFailed);
    let partition = |partition_id| PartitionResult { partition_id, error_code, ..Default::default() };
    let results = topics.into_iter().flatten().map(|topic| ReplicaElectionResult {
        topic: topic.topic,
        partition_result: topic.partitions.into_iter().map(partition).collect(),
        ..Default::default()
    });
    ElectLeadersResponse { error_code, replica_election_results: results.collect(), ..Default::default() }
}

async fn elect(context: &RequestContext, request: &ElectLeadersRequest) -> Result<Vec<PartitionOutcome>, ApiError> {
    let authorized = context.authorize_one(Resource::Cluster)?;
    let kind = match request.election_type {
        0 => ElectionKind::Preferred,
        1 => ElectionKind::Unclean,
        other => return Err(ApiError::new(ErrorCode::InvalidRequest, format!("unknown election type {other}"))),
    };
    check_topic_lengths(request.topic_partitions.iter().flatten().map(|topic| &topic.topic))?;
    let partitions = request.topic_partitions.as_ref().map(|topics| {
        let pairs = topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (&topic.topic, *index)));
        pairs.map(|(topic, index)| (topic.to_string(), PartitionIndex(index))).collect()
    });
    let command = Command::ElectLeaders(ElectLeaders { kind, partitions });
    match context.submit(&command, authorized, client_timeout(request.timeout_ms)).await? {
        Reply::PartitionOutcomes(elected) => Ok(elected),
        other => unreachable!("unexpected response to ElectLeaders: {other:?}"),
    }
}

fn to_results(elected: Vec<PartitionOutcome>) -> Vec<ReplicaElectionResult> {
    let partition = |partition_id, error_code, error_message| PartitionResult {
        partition_id,
        error_code,
        error_message,
        ..Default::default()
    };
    let topics = group_by_topic(elected, partition);
    let result = |(topic, partition_result)| ReplicaElectionResult { topic, partition_result, ..Default::default() };
    topics.map(result).collect()
}
