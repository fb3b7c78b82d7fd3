//! The `Topics` service, which lists, describes, creates, grows and deletes topics.

use tonic::{Request, Response, Status};

use super::configs::convert_units;
use super::handle::NodeHandle;
use super::rejections::to_status;
use super::{convert, min_isr};
use crate::base::ids::TopicId;
use crate::base::quote::excerpt;
use crate::config::{key, table};
use crate::controller::{
    Command, CreatePartitions, CreateTopics, DeleteTopics, NewPartitions, NewTopic, RejectionCode, Reply,
    TopicNameOrId, grace_period_end,
};
use crate::grpc::ResponseStream;
use crate::grpc::admin::topics_server::Topics;
use crate::grpc::admin::{
    AddPartitionsRequest, AddedPartitions, CreateTopicRequest, CreatedTopic, DeleteTopicRequest, DeletedTopic,
    DescribeTopicRequest, ListTopicsRequest, Topic, TopicSummary,
};
use crate::grpc::join_hints;
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType};
use crate::metadata::configs::{ConfigScope, MIN_INSYNC_REPLICAS};
use crate::metadata::mirrors::MirrorPhase;
use crate::metadata::partitions::effective_min_isr;
use crate::metadata::record::RecordOrigin;
use crate::metadata::topics::{Topic as MetadataTopic, check_name};
use crate::security::Principal;
use crate::server::http_auth::Caller;

pub(super) struct TopicsService {
    pub node: NodeHandle,
}

impl Topics for TopicsService {
    async fn list(
        &self,
        request: Request<ListTopicsRequest>,
    ) -> Result<Response<ResponseStream<TopicSummary>>, Status> {
        let caller = Caller::of(&request)?;
        let with_internal = request.into_inner().include_internal;
        let image = self.node.image()?;
        let select = move |image: &Image| -> Vec<TopicId> {
            let selected =
                visible_topics(image, &caller).filter(|topic| with_internal || !image.is_internal_topic(&topic.name));
            selected.map(|topic| topic.id).collect()
        };
        let selected = self.node.read_on_worker(&image, select).await?;
        let summaries =
            selected.into_iter().filter_map(move |id| Some(convert::summary(&image, image.topics().get(id)?)));
        self.node.stream_from_worker(summaries).map(Response::new)
    }

    async fn describe(&self, request: Request<DescribeTopicRequest>) -> Result<Response<Topic>, Status> {
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        let DescribeTopicRequest { name, omit_partitions } = request.into_inner();
        let to_message = if omit_partitions { convert::topic_without_partitions } else { convert::topic };
        let describe = move |image: &Image| -> Result<Topic, Status> {
            let found = find_topic(image, &caller, &name)?;
            let mut topic = to_message(image, found);

            // As in the history, the names of other principals need `Describe` on the cluster.
            let owner = image.owners().of(&ConfigScope::Topic(found.id));
            let is_visible = owner == caller.owner() || caller.may_on_cluster(image, Operation::Describe);
            topic.owner = (is_visible && !owner.is_cluster()).then(|| owner.to_string());
            if !caller.may(image, Operation::DescribeConfigs, ResourceType::Topic, &name) {
                topic.configs.clear();
            }
            Ok(topic)
        };
        self.node.read_on_worker(&image, describe).await?.map(Response::new)
    }

    async fn create(&self, request: Request<CreateTopicRequest>) -> Result<Response<CreatedTopic>, Status> {
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        if !caller.may_on_cluster(&image, Operation::Create) {
            caller.require(&image, Operation::Create, ResourceType::Topic, &request.get_ref().name)?;
        }
        let origin = origin(&request, "Topics/Create");
        let own_min_isr = request.get_ref().configs.get(MIN_INSYNC_REPLICAS).cloned();
        let mut reply = self.node.submit(&create_command(request.into_inner())?, &origin).await?;
        hide_collisions(&mut reply, &*self.node.image()?, &caller);
        let mut created = to_created_topic(reply)?;
        let image = self.node.image()?;
        if own_min_isr.is_some() || caller.may(&image, Operation::DescribeConfigs, ResourceType::Topic, &created.name) {
            let inherited = image.configs().value(&ConfigScope::Cluster, MIN_INSYNC_REPLICAS);
            let configured = min_isr::parse(own_min_isr.as_deref().or(inherited));
            let default = effective_min_isr(None, created.replication_factor as usize) as u32;
            created.min_insync_replicas = Some(configured.unwrap_or(default));
        }
        Ok(Response::new(created))
    }

    async fn add_partitions(
        &self,
        request: Request<AddPartitionsRequest>,
    ) -> Result<Response<AddedPartitions>, Status> {
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        let origin = origin(&request, "Topics/AddPartitions");
        let AddPartitionsRequest { name, total, validate_only } = request.into_inner();
        caller.require(&image, Operation::Alter, ResourceType::Topic, &name)?;
        let before = find_topic(&image, &caller, &name)?.partition_count() as u32;
        let topics = vec![NewPartitions { name: name.clone(), count: total, assignments: None }];
        let command = Command::CreatePartitions(CreatePartitions { topics });
        let reply = self.node.submit_or_validate(command, &origin, validate_only).await?;
        let Reply::ExpandedTopics(mut topics) = reply else {
            return Err(unexpected_reply());
        };
        topics.pop().ok_or_else(unexpected_reply)?.outcome.map_err(|rejection| to_status(&rejection))?;
        Ok(Response::new(AddedPartitions { name, before, after: total as u32, validate_only }))
    }

    async fn delete(&self, request: Request<DeleteTopicRequest>) -> Result<Response<DeletedTopic>, Status> {
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        // As in Kafka, `Delete` on the cluster applies to all topics.
        if !caller.may_on_cluster(&image, Operation::Delete) {
            caller.require(&image, Operation::Delete, ResourceType::Topic, &request.get_ref().name)?;
            if image.is_mirrored(&request.get_ref().name) {
                caller.require_on_cluster(&image, Operation::Delete)?;
            }
        }
        let origin = origin(&request, "Topics/Delete");
        let DeleteTopicRequest { name, topic_id, validate_only } = request.into_inner();
        let topic = match (topic_id, image.topics().named(&name)) {
            (None, _) => TopicNameOrId::Name(name),
            (Some(id), Some(topic)) if topic.id.to_string() == id => TopicNameOrId::Id(topic.id),
            (Some(_), _) => return Err(Status::failed_precondition("the topic has been deleted or created again")),
        };
        let delete = DeleteTopics { topics: vec![topic] };
        let reply = self.node.submit_or_validate(Command::DeleteTopics(delete), &origin, validate_only).await?;
        let mut deleted = to_deleted_topic(reply)?;
        let link = image.topics().named(&deleted.name).and_then(|topic| image.mirrors().unpromoted(topic.id));
        deleted.mirror = link.and_then(|link| image.mirrors().get(link.mirror)).map(|mirror| mirror.name.to_string());
        let image = self.node.image()?;
        let kept = deleted.topic_id.parse::<TopicId>().ok().and_then(|id| image.restorable().get(id));
        deleted.restorable_until_ms = kept.map(|it| it.deletion.expires_at.0);
        if let Some(topic) = image.topics().named(&deleted.name).filter(|_| validate_only) {
            // This is an estimate, because the controller uses its own clock and default.
            let broker = self.node.broker()?;
            let default_ms = broker.settings().number(key!("dohle.topic.delete.grace.ms"));
            let end = grace_period_end(&image, default_ms, topic.partition_count(), broker.world().clock.now());
            deleted.restorable_until_ms = end.map(|end| end.0);
        }
        Ok(Response::new(deleted))
    }
}

/// Returns the topics that the caller may describe, sorted by name.
pub(super) fn visible_topics<'a>(image: &'a Image, caller: &'a Caller) -> impl Iterator<Item = &'a MetadataTopic> {
    image
        .topics()
        .iter_by_name()
        .filter(|topic| caller.may(image, Operation::Describe, ResourceType::Topic, &topic.name))
}

/// Returns the topic with this name. A caller who may not describe it does not learn whether it exists.
pub(super) fn find_topic<'a>(image: &'a Image, caller: &Caller, name: &str) -> Result<&'a MetadataTopic, Status> {
    caller.require(image, Operation::Describe, ResourceType::Topic, name)?;
    image.topics().named(name).ok_or_else(|| match image.restorable().named(name).next().is_some() {
        true => {
            let message = format!("topic {name} does not exist");
            let hint = format!("it was deleted; to bring it back, run `dohle topic restore {name}`");
            Status::not_found(join_hints(message, [hint]))
        }
        false => Status::not_found(format!("topic {} does not exist", excerpt(name))),
    })
}

/// Fails if the topic belongs to a mirror. `action` completes the sentence "the topic cannot ...".
pub(super) fn check_not_mirrored(image: &Image, topic: &MetadataTopic, action: &str) -> Result<(), Status> {
    let mirrors = image.mirrors();
    let Some(link) = mirrors.topic(topic.id).filter(|link| link.phase != MirrorPhase::Promoted) else { return Ok(()) };
    let hint = match mirrors.get(link.mirror).filter(|_| link.phase != MirrorPhase::Promoting) {
        Some(mirror) => format!("do that at the source, or run `dohle mirror promote {}` first", mirror.name),
        None => "wait until its promotion has finished".to_owned(),
    };
    let message = format!("topic {} belongs to a mirror, so it cannot {action}", topic.name);
    Err(Status::failed_precondition(join_hints(message, [hint])))
}

/// Returns the caller's identity, which the controller records with the change.
pub(super) fn origin<T>(request: &Request<T>, api: &str) -> RecordOrigin {
    let agent = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
    let caller = request.extensions().get::<Caller>();
    RecordOrigin {
        principal: caller.map_or_else(Principal::anonymous, |caller| caller.principal.clone()).as_str().to_owned(),
        owner: caller.map(Caller::owner).unwrap_or_default(),
        acl_version: caller.and_then(|caller| caller.acl_version),
        api: format!("admin.{api}"),
        client_id: agent.unwrap_or_default().to_owned(),
        address: caller.map(|caller| caller.address.ip().to_canonical().to_string()).unwrap_or_default(),
        ..RecordOrigin::default()
    }
}

pub(super) fn create_command(mut request: CreateTopicRequest) -> Result<Command, Status> {
    convert_units(&mut request.configs, table::topic_key)?;
    let out_of_range = |_| Status::invalid_argument("the replication factor is out of range");
    let topic = NewTopic {
        name: request.name,
        partitions: request.partitions.unwrap_or(-1),
        replication_factor: request.replication_factor.unwrap_or(-1).try_into().map_err(out_of_range)?,
        assignments: Vec::new(),
        configs: request.configs.into_iter().collect(),
    };
    Ok(Command::CreateTopics(CreateTopics { topics: vec![topic] }).dry_run_if(request.validate_only))
}

/// Removes the other topic's name from each collision error, unless the caller may describe that topic.
pub(super) fn hide_collisions(reply: &mut Reply, image: &Image, caller: &Caller) {
    let Reply::CreatedTopics(topics) = reply else { return };
    let is_visible = |other: &MetadataTopic| caller.may(image, Operation::Describe, ResourceType::Topic, &other.name);
    for topic in topics {
        let Err(rejection) = &mut topic.outcome else { continue };
        let is_collision = rejection.code == RejectionCode::InvalidTopic && check_name(&topic.name).is_ok();
        // The controller may have seen another colliding topic than the one in `image`.
        let other = image.topics().find_colliding(&topic.name).filter(|it| rejection.message.ends_with(&*it.name));
        if is_collision && !other.is_some_and(is_visible) {
            rejection.message = format!("Topic '{}' collides with an existing topic.", topic.name);
        }
    }
}

pub(super) fn to_created_topic(reply: Reply) -> Result<CreatedTopic, Status> {
    let Reply::CreatedTopics(topics) = reply else { return Err(unexpected_reply()) };
    let [topic] = <[_; 1]>::try_from(topics).map_err(|_| unexpected_reply())?;
    let info = topic.outcome.map_err(|rejection| to_status(&rejection))?;
    let partitions = info.partitions as u32;
    let replication_factor = info.replication_factor as u32;
    let topic_id = info.id.to_string();
    Ok(CreatedTopic { name: topic.name, topic_id, partitions, replication_factor, min_insync_replicas: None })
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
    let name = topic.name.unwrap_or_default();
    let topic_id = topic.id.unwrap_or_default().to_string();
    Ok(DeletedTopic { name, topic_id, restorable_until_ms: None, mirror: None })
}

/// Fails with the first rejection in the reply to a change of ACLs, users or quotas.
pub(super) fn check_outcomes(reply: Reply) -> Result<(), Status> {
    let Reply::Outcomes(outcomes) = reply else { return Err(unexpected_reply()) };
    outcomes.into_iter().try_for_each(|outcome| outcome.map_err(|rejection| to_status(&rejection)))
}

/// Returns the error for a controller reply that does not match the command.
pub(super) fn unexpected_reply() -> Status {
    Status::internal("the controller sent an unexpected reply")
}
