//! CreatePartitions (37), versions 0-3. Adds partitions to topics. Brokers forward the request to the controller.
//!
//! Errors (per topic; see `controller/partitions.rs` for the controller's errors, which include a message):
//! - INVALID_REQUEST if a topic is listed twice. That topic is not changed.
//! - THROTTLING_QUOTA_EXCEEDED (v3+) if the client has used up its `controller_mutation_rate`.
//! - REQUEST_TIMED_OUT if no controller is active within `timeout_ms`.

use std::rc::Rc;

use crate::base::ids::NodeId;
use crate::controller::{Command, CreatePartitions, NewPartitions, Reply};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::{ApiError, error_fields, merge_results};
use crate::server::kafka::request::commands::client_timeout;
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::find_duplicates;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Alter);

pub(crate) async fn handle(context: Rc<RequestContext>, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
    let duplicates = find_duplicates(request.topics.iter().map(|topic| &topic.name));
    let unique: Vec<&CreatePartitionsTopic> =
        request.topics.iter().filter(|topic| !duplicates.contains(&topic.name)).collect();
    let outcomes = create(&context, &unique, request.validate_only, request.timeout_ms).await;
    let duplicate_error = || ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
    let rejected = duplicates.into_iter().map(|name| (name, Err(duplicate_error())));
    let decided = unique.iter().map(|topic| &topic.name).zip(outcomes);
    let results = rejected.chain(decided).map(|(name, outcome)| {
        let (error_code, error_message) = error_fields(outcome);
        CreatePartitionsTopicResult { name: name.clone(), error_code, error_message, ..Default::default() }
    });
    CreatePartitionsResponse { results: results.collect(), ..Default::default() }
}

async fn create(
    context: &RequestContext,
    topics: &[&CreatePartitionsTopic],
    validate_only: bool,
    timeout_ms: i32,
) -> Vec<Result<(), ApiError>> {
    if topics.is_empty() {
        return Vec::new();
    }
    let items = topics.iter().map(|topic| Ok(to_increase(topic))).collect();
    let (mut items, authorized) = context.authorize(items, |topic: &NewPartitions| Resource::Topic(&topic.name));
    let mutations =
        context.admit_mutations(&mut items, |topics, new| if validate_only { 0 } else { new.count_mutations(topics) });
    let topics = items.iter().flatten().cloned().collect();
    let command = Command::CreatePartitions(CreatePartitions { topics }).dry_run_if(validate_only);
    let decided = match context.submit(&command, authorized, client_timeout(timeout_ms)).await {
        Ok(Reply::ExpandedTopics(grown)) => Ok(grown),
        Ok(other) => unreachable!("unexpected response to CreatePartitions: {other:?}"),
        Err(error) => Err(error),
    };
    context.client.throttle.settle_mutations(mutations, decided.as_ref(), |topic| topic.outcome.is_err());
    let grown = merge_results(items, decided);
    grown.map(|grown| grown.and_then(|it| it.outcome.map_err(|rejection| ApiError::from(&rejection)))).collect()
}

fn to_increase(topic: &CreatePartitionsTopic) -> NewPartitions {
    let requested = topic.assignments.as_ref();
    let assignments =
        requested.map(|all| all.iter().map(|it| it.broker_ids.iter().copied().map(NodeId).collect()).collect());
    NewPartitions { name: topic.name.to_string(), count: topic.count, assignments }
}
