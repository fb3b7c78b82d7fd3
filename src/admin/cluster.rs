//! The `Cluster` and `Nodes` services, which report status, finalize upgrades, and drain and remove nodes.

use futures_util::future::try_join;
use tonic::{Request, Response, Status};

use super::topics::origin;
use super::{AdminServices, convert, disks};
use crate::base::ids::NodeId;
use crate::broker::Broker;
use crate::controller::{Command, FeatureUpdate, UpdateFeatures};
use crate::grpc::admin::cluster_server::Cluster;
use crate::grpc::admin::nodes_server::Nodes;
use crate::grpc::admin::{
    CanStopReply, CanStopRequest, Capabilities, ClusterStatus, ClusterStatusRequest, ClusterTraffic,
    DescribeCapabilitiesRequest, DescribeNodeRequest, DescribeSecurityRequest, DescribeTrafficRequest,
    DescribeUpgradeRequest, DrainNodeRequest, FinalizeUpgradeRequest, ListNodesReply, ListNodesRequest,
    MoveReplicaRequest, Node, NodeDisks, NodeState, RemoveNodeRequest, RemovedNode, ReplicaMove, SecureRequest,
    SecurityStatus, UpgradeStatus,
};
use crate::metadata::Image;
use crate::metadata::acls::Operation;
use crate::metadata::features::DOHLE_VERSION;
use crate::metadata::nodes::Node as MetadataNode;
use crate::server::http_auth::Caller;

#[tonic::async_trait]
impl Cluster for AdminServices {
    async fn status(&self, _: Request<ClusterStatusRequest>) -> Result<Response<ClusterStatus>, Status> {
        let broker = self.state()?.services.broker.as_ref();
        let responder_id = broker.map(Broker::node);
        let offline = broker.map(Broker::offline_replicas).unwrap_or_default();
        // Both wait for unresponsive nodes, so they run concurrently.
        let (quorum, security) = try_join(self.quorum_status(), self.security_summary()).await?;
        let describe = move |image: &Image| convert::cluster(image, quorum, responder_id, offline);
        let status = self.read_on_worker(&self.image()?, describe).await?;
        Ok(Response::new(ClusterStatus { security: Some(security), ..status }))
    }

    async fn describe_capabilities(
        &self,
        request: Request<DescribeCapabilitiesRequest>,
    ) -> Result<Response<Capabilities>, Status> {
        Ok(Response::new(Capabilities {
            principal: Caller::of(&request)?.principal.as_str().to_owned(),
            is_locked: self.security()?.is_admin_locked(),
            node_id: self.state()?.services.node.0,
        }))
    }

    async fn describe_traffic(
        &self,
        request: Request<DescribeTrafficRequest>,
    ) -> Result<Response<ClusterTraffic>, Status> {
        self.cluster_traffic(&Caller::of(&request)?).await.map(Response::new)
    }

    async fn describe_security(&self, _: Request<DescribeSecurityRequest>) -> Result<Response<SecurityStatus>, Status> {
        self.security_status().await.map(Response::new)
    }

    async fn secure(&self, request: Request<SecureRequest>) -> Result<Response<SecurityStatus>, Status> {
        let origin = origin(&request, "Cluster/Secure");
        self.advance_security(request.into_inner(), &origin).await.map(Response::new)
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
        let command = Command::UpdateFeatures(UpdateFeatures { updates, validate_only: false });
        let validate_only = request.get_ref().validate_only;
        self.submit_or_validate(command, &origin(&request, "Cluster/FinalizeUpgrade"), validate_only).await?;
        Ok(Response::new(if validate_only { finalized } else { self.upgrade_status().await? }))
    }
}

impl AdminServices {
    async fn describe_node(&self, id: i32) -> Result<Node, Status> {
        let describe = move |image: &Image| find_node(image, id).map(|node| convert::node(image, node));
        self.read_on_worker(&self.image()?, describe).await?
    }

    async fn upgrade_status(&self) -> Result<UpgradeStatus, Status> {
        let unknown =
            || Status::unavailable("cannot determine the controllers' feature levels because no controller is active");
        let quorum = (self.state()?.services.quorum)().await.ok_or_else(unknown)?;
        Ok(convert::upgrade(&*self.image()?, &quorum))
    }
}

#[tonic::async_trait]
impl Nodes for AdminServices {
    async fn list(&self, request: Request<ListNodesRequest>) -> Result<Response<ListNodesReply>, Status> {
        let image = self.image()?;
        let mut nodes = self.read_on_worker(&image, convert::nodes).await?;
        if !Caller::of(&request)?.may_on_cluster(&image, Operation::Describe) {
            let is_public = |node: &Node| node.is_broker && node.state() != NodeState::Fenced;
            nodes = nodes.into_iter().filter(is_public).map(convert::public_node).collect();
        }
        Ok(Response::new(ListNodesReply { nodes }))
    }

    async fn describe(&self, request: Request<DescribeNodeRequest>) -> Result<Response<Node>, Status> {
        self.describe_node(request.into_inner().node_id).await.map(Response::new)
    }

    async fn describe_disks(&self, request: Request<DescribeNodeRequest>) -> Result<Response<NodeDisks>, Status> {
        self.run_session(request, disks::describe).await.map(Response::new)
    }

    async fn move_replica(&self, request: Request<MoveReplicaRequest>) -> Result<Response<ReplicaMove>, Status> {
        self.run_session(request, disks::move_replica).await.map(Response::new)
    }

    async fn remove(&self, request: Request<RemoveNodeRequest>) -> Result<Response<RemovedNode>, Status> {
        let origin = origin(&request, "Nodes/Remove");
        let RemoveNodeRequest { node_id, validate_only } = request.into_inner();
        let image = self.image()?;
        let node = find_node(&image, node_id)?;
        if !node.is_fenced() {
            return Err(Status::failed_precondition(format!(
                "node {node_id} is still running\nhint: stop it first, or run `dohle node decommission {node_id}`"
            )));
        }
        if !validate_only {
            self.submit(&Command::Remove { node: node.id }, &origin).await?;
        }
        self.read_on_worker(&image, move |image| convert::removal_impact(image, NodeId(node_id)))
            .await
            .map(Response::new)
    }

    async fn drain(&self, request: Request<DrainNodeRequest>) -> Result<Response<Node>, Status> {
        let origin = origin(&request, "Nodes/Drain");
        let DrainNodeRequest { node_id, draining, validate_only } = request.into_inner();
        find_node(&*self.image()?, node_id)?;
        self.submit_or_validate(Command::Drain { node: NodeId(node_id), draining }, &origin, validate_only).await?;
        self.describe_node(node_id).await.map(Response::new)
    }

    async fn can_stop(&self, request: Request<CanStopRequest>) -> Result<Response<CanStopReply>, Status> {
        let quorum = self.quorum_status().await?;
        let image = self.image()?;
        let node = find_node(&image, request.into_inner().node_id)?.id;
        self.read_on_worker(&image, move |image| convert::stop_impact(image, node, &quorum)).await.map(Response::new)
    }
}

fn find_node(image: &Image, id: i32) -> Result<&MetadataNode, Status> {
    image.nodes().get(NodeId(id)).ok_or_else(|| Status::not_found(format!("node {id} is not registered")))
}
