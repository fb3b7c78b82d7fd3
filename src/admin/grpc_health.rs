//! The standard `grpc.health.v1` service, which reports the same readiness as `/readyz`.

use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::time::sleep;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health as Service, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::limits::{HEALTH_POLL, MAX_ADMIN_LOOKUP_BYTES};
use crate::telemetry::Health;

struct HealthService {
    health: Health,
    services: &'static [&'static str],
}

/// Creates the health service. It reports the node's readiness for each name in `services` and for the empty name.
pub(crate) fn service(health: Health, services: &'static [&'static str]) -> HealthServer<impl Service> {
    HealthServer::new(HealthService { health, services }).max_decoding_message_size(MAX_ADMIN_LOOKUP_BYTES)
}

impl HealthService {
    fn is_known(&self, service: &str) -> bool {
        service.is_empty() || self.services.contains(&service)
    }
}

#[tonic::async_trait]
impl Service for HealthService {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        if !self.is_known(&service) {
            return Err(Status::not_found(format!("unknown service {service:?}")));
        }
        Ok(Response::new(to_response(serving_status(&self.health))))
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let health = self.is_known(&request.into_inner().service).then(|| self.health.clone());
        let responses = stream::unfold((health, None), |(health, last_sent)| async move {
            loop {
                // The protocol requires a stream even for an unknown service, because the service might be added later.
                let status = health.as_ref().map_or(ServingStatus::ServiceUnknown, serving_status);
                if last_sent != Some(status) {
                    return Some((Ok(to_response(status)), (health, Some(status))));
                }
                sleep(HEALTH_POLL).await;
            }
        });
        Ok(Response::new(responses.boxed()))
    }
}

fn serving_status(health: &Health) -> ServingStatus {
    if health.missing().is_empty() { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn to_response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}
