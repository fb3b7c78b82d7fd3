//! ElectLeaders (43), versions 0-2. Partitions get their preferred leader back, or, from 1 on and if that is asked for,
//! any at all, though it may have lost records. Any broker takes it; the active controller decides.
//!
//! If all partitions are asked for (null), the answer lists only those that needed an election.
//!
//! Answers per partition: what the controller says (`controller/elections.rs`); for the whole request INVALID_REQUEST
//! to an unknown election type, INVALID_TOPIC_EXCEPTION to a name that is too long, REQUEST_TIMED_OUT when no
//! controller is active within `timeout_ms`.

use std::rc::Rc;

use crate::base::ids::PartitionIndex;
use crate::controller::{Command, ElectLeaders, ElectionKind, PartitionOutcome, Reply};
use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::declined::{Declined, by_topic, check_topic_lengths};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};

pub const NEEDS: Needs = Needs::cluster(Operation::Alter);

pub async fn answer(context: Rc<RequestContext>, request: ElectLeadersRequest) -> ElectLeadersResponse {
    match elect(&context, &request).await {
        Ok(elected) => ElectLeadersResponse { replica_election_results: results(elected), ..Default::default() },
        Err(Declined { code, .. }) => ElectLeadersResponse { error_code: code, ..Default::default() },
    }
}

async fn elect(context: &RequestContext, request: &ElectLeadersRequest) -> Result<Vec<PartitionOutcome>, Declined> {
    let kind = match request.election_type {
        0 => ElectionKind::Preferred,
        1 => ElectionKind::Unclean,
        other => return Err(Declined::new(ErrorCode::InvalidRequest, format!("there is no election of type {other}"))),
    };
    check_topic_lengths(request.topic_partitions.iter().flatten().map(|topic| &topic.topic))?;
    let partitions = request.topic_partitions.as_ref().map(|topics| {
        let named = topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (&topic.topic, *index)));
        named.map(|(topic, index)| (topic.to_string(), PartitionIndex(index))).collect()
    });
    let authorized = context.authorize_one(Resource::Cluster)?;
    let command = Command::ElectLeaders(ElectLeaders { kind, partitions });
    match context.submit(&command, authorized, request.timeout_ms).await? {
        Reply::PartitionOutcomes(elected) => Ok(elected),
        other => unreachable!("ElectLeaders is not answered by {other:?}"),
    }
}

fn results(elected: Vec<PartitionOutcome>) -> Vec<ReplicaElectionResult> {
    let partition = |partition_id, error_code, error_message| PartitionResult {
        partition_id,
        error_code,
        error_message,
        ..Default::default()
    };
    let topics = by_topic(elected, partition);
    let result = |(topic, partition_result)| ReplicaElectionResult { topic, partition_result, ..Default::default() };
    topics.map(result).collect()
}
