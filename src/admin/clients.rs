//! The `Clients` service, which queries all brokers at once for their busiest clients and adds up their rates. It also
//! collects the largest uses of the totals that principals share.
//!
//! Each broker measures for the requested time (`peer_services/client_traffic.rs`). From counters alone, a broker
//! could not determine which clients are busy now, and would have to return all of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::handle::{JoinedNode, NodeHandle};
use crate::base::ledger::Charge;
use crate::base::sync::Mutex;
use crate::grpc::admin::clients_server::Clients;
use crate::grpc::admin::{BusiestClients, ClientRates, MeasureClientsRequest};
use crate::grpc::controller::MeasureTrafficRequest;
use crate::grpc::controller::client_traffic_client::ClientTrafficClient;
use crate::grpc::limits::{CLIENT_MEASUREMENT_TIME, LOG_STATS_TIMEOUT, MAX_REPORTED_CLIENTS};
use crate::metadata::acls::Operation;
use crate::metadata::nodes::Node;
use crate::peer_transport::{Lane, Peer};
use crate::security::Principal;
use crate::server::http_auth::{Caller, Limiter};
use crate::server::peer_services::client_traffic::{keep_busiest, keep_largest};

/// Measurements that an admin port runs at once. Each holds a connection to every broker, and about 50 bytes there for
/// each client.
const MAX_CLIENT_MEASUREMENTS: usize = 16;

/// The shortest measurement for a caller who may not describe the cluster. It limits how often any user can make the
/// brokers read their tables of clients.
const MIN_TENANT_MEASUREMENT_MS: u32 = 1_000;

pub(super) struct ClientsService {
    node: NodeHandle,
    measurements: Limiter,
    /// The permits of tenants, each with the time until which it counts even if its call has ended.
    tenant_permits: Mutex<Vec<(Instant, Arc<Charge>)>>,
}

impl ClientsService {
    pub fn new(node: NodeHandle) -> Self {
        let measurements = Limiter::new("client_measurements", MAX_CLIENT_MEASUREMENTS);
        Self { node, measurements, tenant_permits: Mutex::default() }
    }

    /// Counts a measurement. That of a tenant counts for its shortest duration even if the call is cancelled, because
    /// the brokers read their tables as soon as it starts.
    fn acquire_permit(&self, principal: &Principal, is_tenant: bool) -> Result<Arc<Charge>, Status> {
        let now = Instant::now();
        let mut tenant_permits = self.tenant_permits.lock();
        tenant_permits.retain(|(until, _)| *until > now);

        let permit = Arc::new(self.measurements.try_acquire(principal)?);
        if is_tenant {
            let until = now + Duration::from_millis(MIN_TENANT_MEASUREMENT_MS.into());
            tenant_permits.push((until, Arc::clone(&permit)));
        }
        Ok(permit)
    }
}

impl Clients for ClientsService {
    async fn measure(&self, request: Request<MeasureClientsRequest>) -> Result<Response<BusiestClients>, Status> {
        let caller = Caller::of(&request)?;
        let state = self.node.state()?;
        let image = self.node.image()?;
        let MeasureClientsRequest { duration_ms, limit } = request.into_inner();
        if !CLIENT_MEASUREMENT_TIME.contains(&Duration::from_millis(duration_ms.into())) {
            let min = CLIENT_MEASUREMENT_TIME.start();
            let max = CLIENT_MEASUREMENT_TIME.end();
            return Err(Status::invalid_argument(format!("the duration must be from {min:?} to {max:?}")));
        }
        let is_tenant = !caller.may_on_cluster(&image, Operation::Describe);
        let _permit = self.acquire_permit(&caller.principal, is_tenant)?;

        let only_principal = is_tenant.then(|| caller.principal.as_str().to_owned());
        let request = MeasureTrafficRequest {
            cluster_id: state.services.cluster.encode(),
            duration_ms: if is_tenant { duration_ms.max(MIN_TENANT_MEASUREMENT_MS) } else { duration_ms },
            principal: only_principal.clone(),
        };
        let brokers: Vec<&Node> = image.nodes().iter().filter(|node| node.is_broker() && !node.is_fenced()).collect();
        let replies = join_all(brokers.iter().map(|node| ask_broker(state, node, request.clone()))).await;
        let missing = brokers.iter().zip(&replies).filter(|(_, reply)| reply.is_none());
        let missing_brokers = missing.map(|(node, _)| node.id.0).collect();
        let limit = MAX_REPORTED_CLIENTS.min(limit as usize);

        let mut usage = Vec::from_iter(replies.iter().flatten().flat_map(|reply| reply.usage.iter().cloned()));
        keep_largest(&mut usage, limit);

        let mut clients = add_up(replies.into_iter().flatten().flat_map(|reply| reply.clients));
        keep_busiest(&mut clients, limit);
        Ok(Response::new(BusiestClients { clients, missing_brokers, usage, only_principal }))
    }
}

/// Returns the busiest clients of a broker, or `None` if it is dead or slow.
async fn ask_broker(state: &JoinedNode, broker: &Node, request: MeasureTrafficRequest) -> Option<BusiestClients> {
    let duration_ms = request.duration_ms;
    let measure = |channel| async move { ClientTrafficClient::new(channel).measure(request).await };
    // The catch-up lane has a thread of its own on the broker, so the request delays neither Raft nor clients.
    let peer = Peer::new(&state.world, broker.registration.peer_address.as_str(), Lane::CatchUp);
    peer.call(Duration::from_millis(duration_ms.into()) + LOG_STATS_TIMEOUT, measure).await.ok()
}

/// Combines the rates that different brokers report for the same client.
fn add_up(reports: impl Iterator<Item = ClientRates>) -> Vec<ClientRates> {
    let mut sums = BTreeMap::<_, ClientRates>::new();
    for report in reports {
        let key = (report.principal.clone(), report.client_id.clone(), report.address.clone());
        let add = |sum: &mut ClientRates| {
            sum.requests += report.requests;
            sum.bytes_in += report.bytes_in;
            sum.bytes_out += report.bytes_out;
            sum.throttled_ms += report.throttled_ms;
        };
        sums.entry(key).and_modify(add).or_insert(report);
    }
    sums.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_tenant_cannot_start_more_measurements_by_cancelling_them() {
        let service = ClientsService::new(NodeHandle::default());
        let start_and_cancel = |user: &str, is_tenant: bool| {
            (0..100).filter(|_| service.acquire_permit(&Principal::user(user), is_tenant).is_ok()).count()
        };
        let started = start_and_cancel("eve", true);
        assert!((1..MAX_CLIENT_MEASUREMENTS).contains(&started), "{started} measurements started");
        assert_eq!(start_and_cancel("operator", false), 100);

        tokio::time::advance(Duration::from_millis(MIN_TENANT_MEASUREMENT_MS.into())).await;
        assert_eq!(start_and_cancel("eve", true), started);
    }

    #[test]
    fn a_client_of_several_brokers_is_ranked_by_its_total() {
        let client = |id: &str, rate| ClientRates {
            client_id: id.to_owned(),
            requests: rate,
            bytes_in: rate,
            bytes_out: rate,
            ..ClientRates::default()
        };
        let mut clients = add_up([client("b", 2.0), client("a", 3.0), client("c", 1.0), client("b", 2.0)].into_iter());
        keep_busiest(&mut clients, 2);
        assert_eq!(clients, [client("b", 4.0), client("a", 3.0)]);
    }
}
