//! The `Strays` service, which adopts and purges replicas whose topic is missing from the metadata.

use tonic::{Request, Response, Status};

use super::topics::origin;
use super::{AdminServices, convert};
use crate::base::ids::{InvalidUuid, TopicId};
use crate::controller::{AdoptStrays, Command};
use crate::rpc::admin::strays_server::Strays;
use crate::rpc::admin::{AdoptStraysRequest, PurgeStraysReply, PurgeStraysRequest, Topic};

#[tonic::async_trait]
impl Strays for AdminServices {
    async fn adopt(&self, request: Request<AdoptStraysRequest>) -> Result<Response<Topic>, Status> {
        let origin = origin(&request, "Strays/Adopt");
        let AdoptStraysRequest { topic_id, name, configs } = request.into_inner();
        let (topic, configs) = (parse(&topic_id)?, configs.into_iter().collect());
        self.submit(&Command::AdoptStrays(AdoptStrays { topic, name, configs }), &origin).await?;
        let image = self.image()?;
        let still_recovering = || Status::unknown("the topic was adopted, but this node is still recovering its logs");
        Ok(Response::new(convert::topic(&image, image.topics().get(topic).ok_or_else(still_recovering)?)))
    }

    async fn purge(&self, request: Request<PurgeStraysRequest>) -> Result<Response<PurgeStraysReply>, Status> {
        let origin = origin(&request, "Strays/Purge");
        let topic_id = request.into_inner().topic_id;
        self.submit(&Command::PurgeStrays { topic: parse(&topic_id)? }, &origin).await?;
        Ok(Response::new(PurgeStraysReply { topic_id }))
    }
}

fn parse(topic_id: &str) -> Result<TopicId, Status> {
    topic_id.parse().map_err(|error: InvalidUuid| Status::invalid_argument(error.to_string()))
}
