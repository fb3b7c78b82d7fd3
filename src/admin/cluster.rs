//! The `Cluster` service, which reports the cluster's status and traffic, secures it, and finalizes upgrades.

use std::time::Duration;

use futures_util::future::{join_all, try_join};
use tonic::{Request, Response, Status};

use super::convert;
use super::findings::{self, Surveyor};
use super::handle::{JoinedNode, NodeHandle};
use super::security::SecurityService;
use super::topics::origin;
use crate::broker::Broker;
use crate::controller::{Command, FeatureUpdate, UpdateFeatures};
use crate::grpc::admin::cluster_server::Cluster;
use crate::grpc::admin::{
    BrokerTraffic, Capabilities, ClusterStatus, ClusterStatusRequest, ClusterTraffic, DescribeCapabilitiesRequest,
    DescribeSecurityRequest, DescribeTrafficRequest, DescribeUpgradeRequest, FinalizeUpgradeRequest, SecureRequest,
    SecurityStatus, UpgradeStatus,
};
use crate::grpc::controller::BrokerTrafficRequest;
use crate::grpc::controller::client_traffic_client::ClientTrafficClient;
use crate::grpc::limits::PRODUCE_LATENCY_BOUNDS_SECONDS;
use crate::metadata::features::DOHLE_VERSION;
use crate::metadata::nodes::Node;
use crate::peer_transport::{Lane, Peer};
use crate::server::http_auth::{Caller, Limiter};

/// Requests for traffic counters that an admin port serves concurrently. Each holds a connection to every broker.
const MAX_TRAFFIC_READERS: usize = 16;

/// How long a node waits for a broker's traffic counters. It is shorter than the interval at which charts poll them.
const BROKER_TRAFFIC_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct ClusterService {
    node: NodeHandle,
    security: SecurityService,
    surveyor: Surveyor,
    traffic_readers: Limiter,
}

impl ClusterService {
    pub fn new(node: NodeHandle, security: SecurityService, surveyor: Surveyor) -> Self {
        let traffic_readers = Limiter::new("requests_for_traffic", MAX_TRAFFIC_READERS);
        Self { node, security, surveyor, traffic_readers }
    }

    async fn upgrade_status(&self) -> Result<UpgradeStatus, Status> {
        let unknown =
            || Status::unavailable("cannot determine the controllers' feature levels because no controller is active");
        let quorum = (self.node.state()?.services.quorum)().await.ok_or_else(unknown)?;
        Ok(convert::upgrade(&*self.node.image()?, &quorum))
    }

    /// Collects the traffic counters of all brokers (`peer_services/client_traffic.rs`).
    async fn cluster_traffic(&self, caller: &Caller, include_history: bool) -> Result<ClusterTraffic, Status> {
        let state = self.node.state()?;
        let image = self.node.image()?;
        let _permit = self.traffic_readers.try_acquire(&caller.principal)?;
        let brokers: Vec<&Node> = image.nodes().iter().filter(|node| node.is_broker() && !node.is_fenced()).collect();
        let replies = join_all(brokers.iter().map(|node| fetch_traffic(state, node, include_history))).await;
        let missing = brokers.iter().zip(&replies).filter(|(_, reply)| reply.is_none());
        Ok(ClusterTraffic {
            missing_brokers: missing.map(|(node, _)| node.id.0).collect(),
            brokers: replies.into_iter().flatten().collect(),
            latency_bounds_seconds: PRODUCE_LATENCY_BOUNDS_SECONDS.to_vec(),
        })
    }
}

impl Cluster for ClusterService {
    async fn status(&self, request: Request<ClusterStatusRequest>) -> Result<Response<ClusterStatus>, Status> {
        let caller = Caller::of(&request)?;
        self.surveyor.require_started().await?;
        let broker = self.node.state()?.services.broker.as_ref();
        let responder_id = broker.map(Broker::node);
        let offline = broker.map(Broker::offline_replicas).unwrap_or_default();
        // Both wait for unresponsive nodes, so they run concurrently.
        let (mut state, security) =
            try_join(Box::pin(self.surveyor.gather()), self.security.security_summary()).await?;
        let surveyor = self.surveyor.clone();
        let describe = move || {
            let found = surveyor.diagnose(&mut state).into_iter();
            let found: Vec<_> = found.filter_map(|it| findings::to_visible(it, &caller, &state.image)).collect();
            let opening_logs = state.reports().map(|(_, report)| report.opening_logs).sum();
            let of_active_brokers = state.reports().filter(|(node, _)| state.image.nodes().is_active(*node));
            let reported_index = of_active_brokers.map(|(_, report)| report.applied_index).min();
            let status = convert::cluster(&state.image, state.quorum, responder_id, offline);
            ClusterStatus { findings: findings::to_messages(&found), opening_logs, reported_index, ..status }
        };
        let status = self.node.state()?.worker.call(describe).await;
        Ok(Response::new(ClusterStatus { security: Some(security), ..status }))
    }

    async fn describe_capabilities(
        &self,
        request: Request<DescribeCapabilitiesRequest>,
    ) -> Result<Response<Capabilities>, Status> {
        let caller = Caller::of(&request)?;
        Ok(Response::new(Capabilities {
            principal: caller.principal.as_str().to_owned(),
            is_super_user: caller.is_super_user(),
            is_locked: self.node.security()?.is_admin_locked(),
            node_id: self.node.state()?.services.node.0,
        }))
    }

    async fn describe_traffic(
        &self,
        request: Request<DescribeTrafficRequest>,
    ) -> Result<Response<ClusterTraffic>, Status> {
        let include_history = request.get_ref().include_history;
        self.cluster_traffic(&Caller::of(&request)?, include_history).await.map(Response::new)
    }

    async fn describe_security(&self, _: Request<DescribeSecurityRequest>) -> Result<Response<SecurityStatus>, Status> {
        self.security.security_status().await.map(Response::new)
    }

    async fn secure(&self, request: Request<SecureRequest>) -> Result<Response<SecurityStatus>, Status> {
        let origin = origin(&request, "Cluster/Secure");
        let caller = Caller::of(&request)?;
        self.security.advance_security(request.into_inner(), &caller, &origin).await.map(Response::new)
    }

    async fn describe_upgrade(&self, _: Request<DescribeUpgradeRequest>) -> Result<Response<UpgradeStatus>, Status> {
        self.upgrade_status().await.map(Response::new)
    }

    async fn finalize_upgrade(
        &self,
        request: Request<FinalizeUpgradeRequest>,
    ) -> Result<Response<UpgradeStatus>, Status> {
        let UpgradeStatus { feature_level, nodes } = self.upgrade_status().await?;
        let level = nodes.iter().map(|node| node.max_feature_level).fold(feature_level, u32::max);
        if let Some(outdated) = nodes.iter().find(|node| node.max_feature_level < level) {
            return Err(Status::failed_precondition(format!(
                "node {} is not known to support feature level {level}; upgrade or remove it",
                outdated.node_id
            )));
        }
        let finalized = UpgradeStatus { feature_level: level, nodes };
        let level = level.try_into().unwrap_or(i16::MAX);
        let updates = vec![FeatureUpdate { feature: DOHLE_VERSION.to_owned(), level, is_downgrade: false }];
        let command = Command::UpdateFeatures(UpdateFeatures { updates });
        let validate_only = request.get_ref().validate_only;
        self.node.submit_or_validate(command, &origin(&request, "Cluster/FinalizeUpgrade"), validate_only).await?;
        Ok(Response::new(if validate_only { finalized } else { self.upgrade_status().await? }))
    }
}

/// Returns the counters of a broker, or `None` if it is dead or slow.
async fn fetch_traffic(state: &JoinedNode, broker: &Node, include_history: bool) -> Option<BrokerTraffic> {
    let request = BrokerTrafficRequest { cluster_id: state.services.cluster.encode(), include_history };
    let describe = |channel| async move { ClientTrafficClient::new(channel).describe(request).await };
    // The catch-up lane has a thread of its own on the broker, so the request delays neither Raft nor clients.
    let peer = Peer::new(&state.world, broker.registration.peer_address.as_str(), Lane::CatchUp);
    peer.call(BROKER_TRAFFIC_TIMEOUT, describe).await.ok()
}
