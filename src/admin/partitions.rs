//! The `Partitions` service, which lists partitions, plans and starts their reassignment, and elects their leaders.

use std::num::NonZeroU64;
use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::topics::{origin, unexpected_reply};
use super::{convert, elections, topics};
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::config::ResolvedConfig;
use crate::config::internal_topics::InternalTopic;
use crate::controller;
use crate::controller::{AlterReassignments, Command, PartitionOutcome, Reply};
use crate::grpc::ResponseStream;
use crate::grpc::admin::partitions_server::Partitions;
use crate::grpc::admin::{
    ElectReply, ElectRequest, ListPartitionsRequest, Partition, PlanReplicationRequest, PlanRequest, ReassignReply,
    ReassignRequest, Reassignment, RejectedReassignment,
};
use crate::grpc::join_hints;
use crate::grpc::limits::MAX_REBALANCE_SIZES;
use crate::metadata::Image;
use crate::metadata::partitions::{self, MAX_REPLICAS};
use crate::metadata::topics::Topic;
use crate::server::audit::Outcome;
use crate::server::http_auth::Caller;

pub(super) struct PartitionsService {
    pub node: NodeHandle,
}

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

    async fn plan_replication(
        &self,
        request: Request<PlanReplicationRequest>,
    ) -> Result<Response<ResponseStream<Reassignment>>, Status> {
        let caller = Caller::of(&request)?;
        let PlanReplicationRequest { topic: name, replicas } = request.into_inner();
        let replicas = replicas as usize;
        if !(1..=MAX_REPLICAS).contains(&replicas) {
            return Err(Status::invalid_argument(format!("a partition must have 1 to {MAX_REPLICAS} replicas")));
        }
        let image = self.node.image()?;
        let topic = topics::find_topic(&image, &caller, &name)?;
        check_replication_factor(&image, topic, replicas, self.node.broker()?.settings())?;

        let plan = move |image: &Image| -> Result<Vec<Reassignment>, Status> {
            let Some(topic) = image.topics().named(&name) else { return Ok(Vec::new()) };
            let moves = controller::plan_replication_factor(image, topic, replicas);
            let moves = moves.map_err(|index| cannot_replicate(image, topic, index, replicas))?;
            Ok(moves.into_iter().map(|it| to_reassignment(image, it)).collect())
        };
        let planned = self.node.read_on_worker(&image, plan).await??;
        self.node.stream_from_worker(planned.into_iter()).map(Response::new)
    }

    async fn elect(&self, request: Request<ElectRequest>) -> Result<Response<ElectReply>, Status> {
        elections::elect(&self.node, request).await
    }

    async fn reassign(&self, request: Request<ReassignRequest>) -> Result<Response<ReassignReply>, Status> {
        let origin = origin(&request, "Partitions/Reassign");
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        let ReassignRequest { partitions: requested, throttle, cancel, validate_only } = request.into_inner();
        let mut rejected = Vec::new();
        let mut partitions = Vec::new();
        for it in requested {
            if let Some(reason) = find_objection(&image, &it, cancel) {
                rejected.push(RejectedReassignment { topic: it.topic, partition: it.partition, reason });
                continue;
            }
            let replicas = (!cancel).then(|| it.replicas.iter().copied().map(NodeId).collect());
            let partition = PartitionIndex(it.partition);
            partitions.push(controller::Reassignment { topic: it.topic, partition, replicas });
        }
        let throttle = NonZeroU64::new(throttle);
        let alter = AlterReassignments { partitions, keeps_replication_factor: false, throttle };
        let reply = self.node.submit_or_validate(Command::AlterReassignments(alter), &origin, validate_only).await?;
        let Reply::PartitionOutcomes(outcomes) = reply else { return Err(unexpected_reply()) };
        for accepted in outcomes.iter().filter(|it| it.outcome.is_ok()) {
            caller.results.set_partition(&accepted.topic, accepted.partition.0, Outcome::Ok);
        }
        rejected.extend(outcomes.into_iter().filter_map(to_rejection));
        for rejection in &rejected {
            caller.results.set_partition(&rejection.topic, rejection.partition, Outcome::Failed);
        }
        Ok(Response::new(ReassignReply { rejected }))
    }
}

/// Fails if a topic must not be given as few as `replicas` replicas.
fn check_replication_factor(
    image: &Image,
    topic: &Topic,
    replicas: usize,
    settings: &ResolvedConfig,
) -> Result<(), Status> {
    if topic.partitions().all(|(_, partition)| partition.original_replicas().count() <= replicas) {
        return Ok(());
    }
    let name = &topic.name;
    if let Some(min_isr) = image.configs().min_insync_replicas(topic.id).filter(|min_isr| *min_isr > replicas) {
        let message = format!("topic {name} needs {min_isr} replicas, because min.insync.replicas is {min_isr}");
        let hint = format!("to accept fewer copies, run `dohle topic alter {name} -c min.insync.replicas={replicas}`");
        return Err(Status::failed_precondition(join_hints(message, [hint])));
    }

    // The controller adds replicas to an internal topic until it has the configured number, and would undo the change.
    let internal = InternalTopic::ALL.into_iter().find(|it| it.name == &**name && image.is_internal_topic(name));
    let configured = internal.map_or(0, |internal| settings.number(internal.replicas));
    if configured > replicas as i64 {
        let message = format!("the nodes are configured to keep {configured} replicas of the internal topic {name}");
        let hint = "lower that setting on all nodes first; run `dohle config list` to find its name";
        return Err(Status::failed_precondition(join_hints(message, [hint])));
    }
    Ok(())
}

fn cannot_replicate(image: &Image, topic: &Topic, index: PartitionIndex, replicas: usize) -> Status {
    let name = format!("{}-{index}", topic.name);
    let brokers = image.nodes().iter().filter(|node| node.is_broker()).count();
    let (cause, hint) = if brokers < replicas {
        (format!("the cluster has only {brokers} broker(s)"), "add a broker, or choose a lower factor".to_owned())
    } else {
        let obstacle = topic.partition(index).and_then(|partition| find_obstacle(image, partition));
        let cause = obstacle.unwrap_or_else(|| "too few brokers can take a replica".to_owned());
        (cause, format!("run `dohle node list` and `dohle explain partition {name}`"))
    };
    Status::failed_precondition(join_hints(format!("cannot give {name} {replicas} replica(s): {cause}"), [hint]))
}

/// Returns what keeps a partition from changing its number of replicas, although the cluster has enough brokers.
fn find_obstacle(image: &Image, partition: &partitions::Partition) -> Option<String> {
    if partition.state.awaits_recovery {
        return Some("it is waiting for its first leader after a metadata recovery".to_owned());
    }
    if let Some(node) = partition.replicas.iter().find(|node| image.nodes().get(**node).is_none()) {
        return Some(format!("it has a replica on node {node}, which was removed"));
    }
    let mut others = image.nodes().iter().filter(|node| node.is_broker() && partition.position(node.id).is_none());
    others.find_map(|node| {
        let conditions = [
            (!node.is_active(), "is not active"),
            (node.draining, "is draining"),
            (node.is_full(), "has a full disk"),
            (node.is_cordoned, "has only cordoned disks"),
        ];
        let (_, condition) = conditions.into_iter().find(|(applies, _)| *applies)?;
        Some(format!("too few brokers can take a replica, because node {} {condition}", node.id))
    })
}

/// Returns why a reassignment is not passed on to the controller, if there is a reason.
fn find_objection(image: &Image, requested: &Reassignment, cancel: bool) -> Option<String> {
    if is_outdated(image, requested) {
        return Some("the partition's replicas have changed since the plan was made".to_owned());
    }

    // The controller would cap `min.insync.replicas` at the new number of replicas, and so weaken it without notice.
    let topic = image.topics().named(&requested.topic).filter(|_| !cancel)?;
    let partition = topic.partition(PartitionIndex(requested.partition))?;
    let min_isr = image.configs().min_insync_replicas(topic.id)?;
    let present = partition.original_replicas().count().min(partition.after_reassignment().replicas.len());
    let is_too_few = requested.replicas.len() < min_isr.min(present);
    is_too_few.then(|| format!("it would have fewer replicas than min.insync.replicas, which is {min_isr}"))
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
