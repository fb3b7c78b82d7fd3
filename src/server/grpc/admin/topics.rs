//! The `Topics` service, which lists, describes, creates and deletes topics.
//!
//! A controller rejection becomes the closest gRPC status, with Kafka's error name and the controller's message.

use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::{Request, Response, Status};

use super::{AdminServices, convert};
use crate::base::ids::TopicId;
use crate::base::limits::COMMAND_TIMEOUT;
use crate::broker::SubmitError;
use crate::controller::{
    Command, CreateTopics, DeleteTopics, NewTopic, Rejection, RejectionCode, Reply, TopicNameOrId,
};
use crate::metadata::Image;
use crate::metadata::record::RecordOrigin;
use crate::metadata::topics::Topic as MetadataTopic;
use crate::rpc::admin::topics_server::Topics;
use crate::rpc::admin::{
    CreateTopicRequest, CreatedTopic, DeleteTopicRequest, DeletedTopic, DescribeTopicRequest, ListTopicsRequest, Topic,
    TopicSummary,
};

#[tonic::async_trait]
impl Topics for AdminServices {
    type ListStream = BoxStream<'static, Result<TopicSummary, Status>>;

    async fn list(&self, request: Request<ListTopicsRequest>) -> Result<Response<Self::ListStream>, Status> {
        let with_internal = request.into_inner().include_internal;
        let image = self.image()?;
        let selected = image.topics().iter_by_name().filter(|topic| with_internal || !topic.is_internal());
        let selected: Vec<TopicId> = selected.map(|topic| topic.id).collect();
        let summaries =
            selected.into_iter().filter_map(move |id| Some(convert::summary(&image, image.topics().get(id)?)));
        Ok(Response::new(stream::iter(summaries.map(Ok)).boxed()))
    }

    async fn describe(&self, request: Request<DescribeTopicRequest>) -> Result<Response<Topic>, Status> {
        let image = self.image()?;
        let topic = find_topic(&image, &request.into_inner().name)?;
        Ok(Response::new(convert::topic(&image, topic)))
    }

    async fn create(&self, request: Request<CreateTopicRequest>) -> Result<Response<CreatedTopic>, Status> {
        let origin = origin(&request, "Topics/Create");
        let reply = self.submit(&create_command(request.into_inner())?, &origin).await?;
        to_created_topic(reply).map(Response::new)
    }

    async fn delete(&self, request: Request<DeleteTopicRequest>) -> Result<Response<DeletedTopic>, Status> {
        let origin = origin(&request, "Topics/Delete");
        let delete =
            DeleteTopics { topics: vec![TopicNameOrId::Name(request.into_inner().name)], validate_only: false };
        let reply = self.submit(&Command::DeleteTopics(delete), &origin).await?;
        to_deleted_topic(reply).map(Response::new)
    }
}

impl AdminServices {
    pub(super) async fn submit(&self, command: &Command, origin: &RecordOrigin) -> Result<Reply, Status> {
        let timeout = COMMAND_TIMEOUT;
        self.broker()?.submit(command, origin, timeout).await.map_err(|error| match error {
            SubmitError::Rejected(rejection) => to_status(&rejection),
            SubmitError::Unknown(_) => Status::unknown(error.to_string()),
            SubmitError::NotReady(_) => Status::unavailable(error.to_string()),
        })
    }
}

/// Returns the topic with this name, or NOT_FOUND.
pub(super) fn find_topic<'a>(image: &'a Image, name: &str) -> Result<&'a MetadataTopic, Status> {
    image.topics().named(name).ok_or_else(|| Status::not_found(format!("topic {name} does not exist")))
}

/// Returns the caller's identity, which the controller records with the change.
pub(super) fn origin<T>(request: &Request<T>, api: &str) -> RecordOrigin {
    let agent = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
    RecordOrigin {
        principal: "User:ANONYMOUS".to_owned(),
        api: format!("admin.{api}"),
        client_id: agent.unwrap_or_default().to_owned(),
        record_count: 0, // filled in by the controller
    }
}

pub(super) fn create_command(request: CreateTopicRequest) -> Result<Command, Status> {
    let out_of_range = |_| Status::invalid_argument("the replication factor is out of range");
    let topic = NewTopic {
        name: request.name,
        partitions: request.partitions.unwrap_or(-1),
        replication_factor: request.replication_factor.unwrap_or(-1).try_into().map_err(out_of_range)?,
        assignments: Vec::new(),
        configs: request.configs.into_iter().collect(),
    };
    Ok(Command::CreateTopics(CreateTopics { topics: vec![topic], validate_only: request.validate_only }))
}

pub(super) fn to_created_topic(reply: Reply) -> Result<CreatedTopic, Status> {
    let Reply::CreatedTopics(topics) = reply else { return Err(unexpected_reply()) };
    let [topic] = <[_; 1]>::try_from(topics).map_err(|_| unexpected_reply())?;
    let info = topic.outcome.map_err(|rejection| to_status(&rejection))?;
    let (partitions, replication_factor) = (info.partitions as u32, info.replication_factor as u32);
    Ok(CreatedTopic { name: topic.name, topic_id: info.id.to_string(), partitions, replication_factor })
}

pub(super) fn to_deleted_topic(reply: Reply) -> Result<DeletedTopic, Status> {
    let Reply::DeletedTopics(topics) = reply else { return Err(unexpected_reply()) };
    let [topic] = <[_; 1]>::try_from(topics).map_err(|_| unexpected_reply())?;
    topic.outcome.map_err(|rejection| match rejection.code {
        // Here `InvalidTopic` means that the topic cannot be deleted, not that its name is invalid.
        RejectionCode::InvalidTopic => Status::failed_precondition(rejection.to_string()),
        RejectionCode::UnknownTopicOrPartition => {
            Status::not_found(format!("topic {} does not exist", topic.name.as_deref().unwrap_or_default()))
        }
        _ => to_status(&rejection),
    })?;
    Ok(DeletedTopic { name: topic.name.unwrap_or_default(), topic_id: topic.id.unwrap_or_default().to_string() })
}

/// Converts a controller rejection into a gRPC status.
fn to_status(rejection: &Rejection) -> Status {
    let message = rejection.to_string();
    match rejection.code {
        RejectionCode::UnknownTopicOrPartition
        | RejectionCode::UnknownTopicId
        | RejectionCode::BrokerIdNotRegistered => Status::not_found(message),
        RejectionCode::TopicAlreadyExists => Status::already_exists(message),
        RejectionCode::InvalidTopic
        | RejectionCode::InvalidPartitions
        | RejectionCode::InvalidReplicationFactor
        | RejectionCode::InvalidReplicaAssignment
        | RejectionCode::InvalidConfig
        | RejectionCode::InvalidRequest => Status::invalid_argument(message),
        _ => Status::failed_precondition(message),
    }
}

/// Returns the error for a controller reply that does not match the command.
pub(super) fn unexpected_reply() -> Status {
    Status::internal("the controller sent an unexpected reply")
}
