//! The admin services for partitions and for strays (replicas on disk that the metadata does not assign to the node).

use tonic::{Request, Response, Status};

use super::topics::{origin, unexpected_reply};
use super::{AdminServices, convert, topics};
use crate::base::ids::{InvalidUuid, NodeId, PartitionIndex, TopicId};
use crate::controller;
use crate::controller::{AdoptStrays, AlterReassignments, Command, PartitionOutcome, Reply};
use crate::grpc::ResponseStream;
use crate::grpc::admin::partitions_server::Partitions;
use crate::grpc::admin::strays_server::Strays;
use crate::grpc::admin::{
    AdoptStraysRequest, ListPartitionsRequest, ListStraysRequest, Partition, PartitionCounts, PlanRequest,
    PurgeStraysReply, PurgeStraysRequest, ReassignReply, ReassignRequest, Reassignment, RejectedReassignment,
    StrayTopic, Topic, TopicSummary,
};
use crate::grpc::limits::MAX_REBALANCE_SIZES;
use crate::metadata::Image;
use crate::server::http_auth::Caller;

#[tonic::async_trait]
impl Partitions for AdminServices {
    async fn list(
        &self,
        request: Request<ListPartitionsRequest>,
    ) -> Result<Response<ResponseStream<Partition>>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let condition = request.condition();
        let image = self.image()?;
        let topic_ids: Vec<TopicId> = match &request.topic {
            Some(name) => vec![topics::find_topic(&image, &caller, name)?.id],
            None => {
                let select = move |image: &Image| topics::visible_topics(image, &caller).map(|it| it.id).collect();
                self.read_on_worker(&image, select).await?
            }
        };
        // Topics are converted to messages one at a time, as the client reads them.
        let partitions = topic_ids.into_iter().flat_map(move |id| {
            image.topics().get(id).map_or_else(Vec::new, |topic| convert::matching_partitions(&image, topic, condition))
        });
        self.stream_from_worker(partitions).map(Response::new)
    }

    async fn plan(&self, request: Request<PlanRequest>) -> Result<Response<ResponseStream<Reassignment>>, Status> {
        let image = self.image()?;
        let PlanRequest { brokers_to_empty, sizes } = request.into_inner();
        let sizes = sizes.iter().take(MAX_REBALANCE_SIZES).filter_map(|size| {
            Some(((image.topics().named(&size.topic)?.id, PartitionIndex(size.partition)), size.bytes))
        });
        let brokers_to_empty = brokers_to_empty.into_iter().map(NodeId).collect();
        let sizes = sizes.collect();
        // Planning for a large cluster must not delay Raft, which shares this thread.
        let plan = move || {
            let moves = controller::plan_with_sizes(&image, &brokers_to_empty, &sizes);
            Vec::from_iter(moves.into_iter().map(|it| to_reassignment(&image, it)))
        };
        let planned = self.state()?.worker.call(plan).await;
        self.stream_from_worker(planned.into_iter()).map(Response::new)
    }

    async fn reassign(&self, request: Request<ReassignRequest>) -> Result<Response<ReassignReply>, Status> {
        let origin = origin(&request, "Partitions/Reassign");
        let image = self.image()?;
        let ReassignRequest { partitions, validate_only } = request.into_inner();
        let (outdated, partitions): (Vec<_>, Vec<_>) = partitions.into_iter().partition(|it| is_outdated(&image, it));
        let partitions = partitions.into_iter().map(|it| controller::Reassignment {
            topic: it.topic,
            partition: PartitionIndex(it.partition),
            replicas: Some(it.replicas.into_iter().map(NodeId).collect()),
        });
        let alter = AlterReassignments { partitions: partitions.collect(), keeps_replication_factor: false };
        let reply = self.submit_or_validate(Command::AlterReassignments(alter), &origin, validate_only).await?;
        let Reply::PartitionOutcomes(outcomes) = reply else { return Err(unexpected_reply()) };
        let outdated = outdated.into_iter().map(|it| RejectedReassignment {
            topic: it.topic,
            partition: it.partition,
            reason: "the partition's replicas have changed since the plan was made".to_owned(),
        });
        let rejected = outdated.chain(outcomes.into_iter().filter_map(to_rejection)).collect();
        Ok(Response::new(ReassignReply { rejected }))
    }
}

/// Returns whether the partition's replicas have changed since the reassignment was planned.
fn is_outdated(image: &Image, planned: &Reassignment) -> bool {
    let topic = image.topics().named(&planned.topic);
    let partition = topic.and_then(|topic| topic.partition(PartitionIndex(planned.partition)));
    let before = planned.before.iter().copied().map(NodeId);
    !planned.before.is_empty() && partition.is_some_and(|it| !it.replicas.iter().copied().eq(before))
}

fn to_reassignment(image: &Image, it: controller::Reassignment) -> Reassignment {
    let partition = image.topics().named(&it.topic).and_then(|topic| topic.partition(it.partition));
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    Reassignment {
        before: partition.map_or_else(Vec::new, |partition| ids(&partition.replicas)),
        replicas: ids(&it.replicas.unwrap_or_default()),
        topic: it.topic,
        partition: it.partition.0,
    }
}

fn to_rejection(it: PartitionOutcome) -> Option<RejectedReassignment> {
    let reason = it.outcome.err()?.to_string();
    Some(RejectedReassignment { topic: it.topic, partition: it.partition.0, reason })
}

#[tonic::async_trait]
impl Strays for AdminServices {
    async fn list(&self, _: Request<ListStraysRequest>) -> Result<Response<ResponseStream<StrayTopic>>, Status> {
        let strays = self.read_on_worker(&self.image()?, convert::strays).await?;
        self.stream_from_worker(strays.into_iter()).map(Response::new)
    }

    async fn adopt(&self, request: Request<AdoptStraysRequest>) -> Result<Response<Topic>, Status> {
        let origin = origin(&request, "Strays/Adopt");
        let AdoptStraysRequest { topic_id, name, configs, validate_only } = request.into_inner();
        let topic = parse_stray(&topic_id)?;
        let configs = configs.into_iter().collect();
        let command = Command::AdoptStrays(AdoptStrays { topic, name: name.clone(), configs });
        self.submit_or_validate(command, &origin, validate_only).await?;
        let image = self.image()?;
        if validate_only {
            return Ok(Response::new(preview_adoption(&image, topic, name)));
        }
        let still_recovering = || Status::unknown("the topic was adopted, but this node is still recovering its logs");
        Ok(Response::new(convert::topic(&image, image.topics().get(topic).ok_or_else(still_recovering)?)))
    }

    async fn purge(&self, request: Request<PurgeStraysRequest>) -> Result<Response<PurgeStraysReply>, Status> {
        let origin = origin(&request, "Strays/Purge");
        let PurgeStraysRequest { topic_id, validate_only } = request.into_inner();
        let command = Command::PurgeStrays { topic: parse_stray(&topic_id)? };
        self.submit_or_validate(command, &origin, validate_only).await?;
        Ok(Response::new(PurgeStraysReply { topic_id }))
    }
}

/// Returns the name, id and partition count that a topic would have after its stray replicas are adopted.
fn preview_adoption(image: &Image, id: TopicId, name: Option<String>) -> Topic {
    let strays: Vec<_> = image.nodes().iter().filter_map(|node| node.strays.get(&id)).collect();
    let existing = image.topics().get(id).map(|topic| topic.name.to_string());
    let name = name.or(existing).or_else(|| strays.first().map(|stray| stray.name.clone())).unwrap_or_default();
    let last = strays.iter().filter_map(|stray| stray.partitions.keys().next_back()).max();
    let partitions = Some(PartitionCounts { total: last.map_or(0, |index| index.0 as u64 + 1), ..Default::default() });
    let summary = TopicSummary { name, topic_id: id.to_string(), partitions, ..Default::default() };
    Topic { summary: Some(summary), ..Default::default() }
}

fn parse_stray(topic_id: &str) -> Result<TopicId, Status> {
    topic_id.parse().map_err(|error: InvalidUuid| Status::invalid_argument(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{MetadataIndex, Uuid};
    use crate::metadata::{MetadataRecord, partitions};

    #[test]
    fn reassignment_is_outdated_if_the_replicas_have_changed() {
        let (mut image, topic) = (Image::default(), TopicId(Uuid([7; 16])));
        let partition = partitions::Partition { replicas: [1, 2].map(NodeId).into(), state: Default::default() };
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: "orders".into() });
        let created =
            MetadataRecord::PartitionsCreated { topic, first: PartitionIndex(0), partitions: vec![partition] };
        image.apply(MetadataIndex(1), &created);
        let planned = |before| Reassignment { topic: "orders".into(), partition: 0, before, replicas: vec![3] };
        assert!(is_outdated(&image, &planned(vec![1])));
        assert!(!is_outdated(&image, &planned(vec![1, 2])) && !is_outdated(&image, &planned(Vec::new())));
    }
}
