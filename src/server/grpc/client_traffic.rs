//! The peer service through which a broker reports its busiest clients to an admin port (`admin/clients.rs`).

use std::time::Duration;

use tonic::{Request, Response, Status};

use crate::base::limits::{CLIENT_MEASUREMENT_TIME, MAX_REPORTED_CLIENTS};
use crate::quorum::SetOnce;
use crate::rpc::admin::{BusiestClients, ClientRates};
use crate::rpc::controller::MeasureTrafficRequest;
use crate::rpc::controller::client_traffic_server::{ClientTraffic, ClientTrafficServer};
use crate::server::kafka::PeerRequestHandler;

struct ClientTrafficService(SetOnce<PeerRequestHandler>);

/// Creates the service for the peer port.
pub(crate) fn service(handler: SetOnce<PeerRequestHandler>) -> ClientTrafficServer<impl ClientTraffic> {
    ClientTrafficServer::new(ClientTrafficService(handler))
}

#[tonic::async_trait]
impl ClientTraffic for ClientTrafficService {
    async fn measure(&self, request: Request<MeasureTrafficRequest>) -> Result<Response<BusiestClients>, Status> {
        let (handler, request) = (self.0.get()?, request.into_inner());
        handler.broker().cluster_identity().check_peer(&request.cluster_id).map_err(Status::failed_precondition)?;
        let (min, max) = CLIENT_MEASUREMENT_TIME.into_inner();
        let duration = Duration::from_millis(request.duration_ms.into()).clamp(min, max);
        let mut clients = handler.clients().measure(duration).await;
        keep_busiest(&mut clients, MAX_REPORTED_CLIENTS);
        Ok(Response::new(BusiestClients { clients, missing_brokers: Vec::new() }))
    }
}

/// Sorts clients by their bytes per second in both directions, and keeps the first `limit`.
pub(super) fn keep_busiest(clients: &mut Vec<ClientRates>, limit: usize) {
    clients.sort_by(|a, b| (b.bytes_in + b.bytes_out).total_cmp(&(a.bytes_in + a.bytes_out)));
    clients.truncate(limit);
}
