//! The `Strays` service, which lists, adopts and purges strays: replicas on a node's disk that the metadata does not
//! assign to that node.

use tonic::{Request, Response, Status};

use super::convert;
use super::handle::NodeHandle;
use super::topics::origin;
use crate::base::ids::{InvalidUuid, TopicId};
use crate::controller::{AdoptStrays, Command};
use crate::grpc::ResponseStream;
use crate::grpc::admin::strays_server::Strays;
use crate::grpc::admin::{
    AdoptStraysRequest, ListStraysRequest, PartitionCounts, PurgeStraysReply, PurgeStraysRequest, StrayTopic, Topic,
    TopicSummary,
};
use crate::metadata::Image;
use crate::metadata::configs::{REMOTE_STORAGE_ENABLE, is_true};
use crate::server::remote::check_stray_objects;

pub(super) struct StraysService {
    pub node: NodeHandle,
}

impl StraysService {
    /// Fails if the logs of `topic` lack their first records, and this cluster would not find any in the store.
    async fn check_remote_records(&self, topic: TopicId) -> Result<(), Status> {
        let image = self.node.current_image().await?;
        let lacks_first_records =
            image.nodes().iter().filter_map(|node| node.strays.get(&topic)).any(|stray| !stray.starts.is_empty());
        if !lacks_first_records {
            return Ok(());
        }
        let checked = Box::pin(check_stray_objects(self.node.broker()?, topic)).await;
        checked.map_err(|error| Status::failed_precondition(error.to_string()))
    }
}

impl Strays for StraysService {
    async fn list(&self, _: Request<ListStraysRequest>) -> Result<Response<ResponseStream<StrayTopic>>, Status> {
        let strays = self.node.read_on_worker(&self.node.image()?, convert::strays).await?;
        self.node.stream_from_worker(strays.into_iter()).map(Response::new)
    }

    async fn adopt(&self, request: Request<AdoptStraysRequest>) -> Result<Response<Topic>, Status> {
        let origin = origin(&request, "Strays/Adopt");
        let AdoptStraysRequest { topic_id, name, configs, allow_deleted_records, partitions, validate_only } =
            request.into_inner();
        let topic = parse_stray(&topic_id)?;
        if configs.get(REMOTE_STORAGE_ENABLE).is_some_and(|value| is_true(value)) {
            Box::pin(self.check_remote_records(topic)).await?;
        }
        let configs = configs.into_iter().collect();
        let adoption = AdoptStrays { topic, name: name.clone(), configs, allow_deleted_records, partitions };
        let command = Command::AdoptStrays(adoption);
        self.node.submit_or_validate(command, &origin, validate_only).await?;
        let image = self.node.image()?;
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
        self.node.submit_or_validate(command, &origin, validate_only).await?;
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
