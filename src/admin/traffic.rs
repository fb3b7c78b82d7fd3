//! Collects the traffic counters of all brokers (`peer_services/client_traffic.rs`) for `Cluster/DescribeTraffic`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tonic::Status;

use super::{AdminServices, AdminState};
use crate::grpc::admin::{BrokerTraffic, ClusterTraffic};
use crate::grpc::controller::BrokerTrafficRequest;
use crate::grpc::controller::client_traffic_client::ClientTrafficClient;
use crate::grpc::limits::PRODUCE_LATENCY_BOUNDS_SECONDS;
use crate::metadata::nodes::Node;
use crate::peer_transport::{Lane, Peer};
use crate::server::http_auth::Caller;

/// How long a node waits for a broker's traffic counters. It is shorter than the interval at which charts poll them.
const BROKER_TRAFFIC_TIMEOUT: Duration = Duration::from_secs(1);

impl AdminServices {
    pub(super) async fn cluster_traffic(&self, caller: &Caller) -> Result<ClusterTraffic, Status> {
        let state = self.state()?;
        let image = self.image()?;
        let _permit = state.traffic_readers.try_acquire(&caller.principal)?;
        let brokers: Vec<&Node> = image.nodes().iter().filter(|node| node.is_broker() && !node.is_fenced()).collect();
        let replies = join_all(brokers.iter().map(|node| fetch_traffic(state, node))).await;
        let missing = brokers.iter().zip(&replies).filter(|(_, reply)| reply.is_none());
        Ok(ClusterTraffic {
            missing_brokers: missing.map(|(node, _)| node.id.0).collect(),
            brokers: replies.into_iter().flatten().collect(),
            latency_bounds_seconds: PRODUCE_LATENCY_BOUNDS_SECONDS.to_vec(),
        })
    }
}

/// Returns the counters of a broker, or `None` if it is dead or slow.
async fn fetch_traffic(state: &AdminState, broker: &Node) -> Option<BrokerTraffic> {
    let request = BrokerTrafficRequest { cluster_id: state.services.cluster.encode() };
    let describe = |channel| async move { ClientTrafficClient::new(channel).describe(request).await };
    // The catch-up lane has a thread of its own on the broker, so the request delays neither Raft nor clients.
    let peer = Peer::new(Arc::clone(&state.network), broker.registration.peer_address.as_str(), Lane::CatchUp);
    peer.call(BROKER_TRAFFIC_TIMEOUT, describe).await.ok()
}
