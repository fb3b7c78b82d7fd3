//! The `Partitions` service, which lists partitions, and plans and starts their reassignment.

use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::topics::{origin, unexpected_reply};
use super::{convert, topics};
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::controller;
use crate::controller::{AlterReassignments, Command, PartitionOutcome, Reply};
use crate::grpc::ResponseStream;
use crate::grpc::admin::partitions_server::Partitions;
use crate::grpc::admin::{
    ListPartitionsRequest, Partition, PlanRequest, ReassignReply, ReassignRequest, Reassignment, RejectedReassignment,
};
use crate::grpc::limits::MAX_REBALANCE_SIZES;
use crate::metadata::Image;
use crate::server::audit::Outcome;
use crate::server::http_auth::Caller;

pub(super) struct PartitionsService {
    pub node: NodeHandle,
}

#[tonic::async_trait]
impl Partitions for PartitionsService {
    async fn list(
        &self,
        request: Request<ListPartitionsRequest>,
    ) -> Result<Response<ResponseStream<Partition>>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let condition = request.condition();
        let image = self.node.image()?;
        let topic_ids: Vec<TopicId> = match &request.topic {
            Some(name) => vec![topics::find_topic(&image, &caller, name)?.id],
            None => {
                let select = move |image: &Image| topics::visible_topics(image, &caller).map(|it| it.id).collect();
                self.node.read_on_worker(&image, select).await?
            }
        };
        // Partitions are converted to messages only as the client reads them.
        let partitions =
            topic_ids.into_iter().flat_map(move |id| convert::iterate_partitions(Arc::clone(&image), id, condition));
        self.node.stream_from_worker(partitions).map(Response::new)
    }

    async fn plan(&self, request: Request<PlanRequest>) -> Result<Response<ResponseStream<Reassignment>>, Status> {
        let image = self.node.image()?;
        let PlanRequest { brokers_to_empty, sizes } = request.into_inner();
        let sizes = sizes.iter().take(MAX_REBALANCE_SIZES).filter_map(|size| {
            Some(((image.topics().named(&size.topic)?.id, PartitionIndex(size.partition)), size.bytes))
        });
        let brokers_to_empty = brokers_to_empty.into_iter().map(NodeId).collect();
        let sizes = sizes.collect();
        // Planning for a large cluster must not delay the other callers, who share this thread.
        let plan = move || {
            let moves = controller::plan_with_sizes(&image, &brokers_to_empty, &sizes);
            Vec::from_iter(moves.into_iter().map(|it| to_reassignment(&image, it)))
        };
        let planned = self.node.state()?.worker.call(plan).await;
        self.node.stream_from_worker(planned.into_iter()).map(Response::new)
    }

    async fn reassign(&self, request: Request<ReassignRequest>) -> Result<Response<ReassignReply>, Status> {
        let origin = origin(&request, "Partitions/Reassign");
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        let ReassignRequest { partitions, validate_only } = request.into_inner();
        let (outdated, partitions): (Vec<_>, Vec<_>) = partitions.into_iter().partition(|it| is_outdated(&image, it));
        let partitions = partitions.into_iter().map(|it| controller::Reassignment {
            topic: it.topic,
            partition: PartitionIndex(it.partition),
            replicas: Some(it.replicas.into_iter().map(NodeId).collect()),
        });
        let alter = AlterReassignments { partitions: partitions.collect(), keeps_replication_factor: false };
        let reply = self.node.submit_or_validate(Command::AlterReassignments(alter), &origin, validate_only).await?;
        let Reply::PartitionOutcomes(outcomes) = reply else { return Err(unexpected_reply()) };
        for accepted in outcomes.iter().filter(|it| it.outcome.is_ok()) {
            caller.results.set_partition(&accepted.topic, accepted.partition.0, Outcome::Ok);
        }
        let outdated = outdated.into_iter().map(|it| RejectedReassignment {
            topic: it.topic,
            partition: it.partition,
            reason: "the partition's replicas have changed since the plan was made".to_owned(),
        });
        let rejected: Vec<_> = outdated.chain(outcomes.into_iter().filter_map(to_rejection)).collect();
        for rejection in &rejected {
            caller.results.set_partition(&rejection.topic, rejection.partition, Outcome::Failed);
        }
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
