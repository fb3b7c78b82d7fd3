//! The `Nodes` service, which describes, drains and removes nodes, and moves replicas between a node's disks.

use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::relay::Relay;
use super::topics::origin;
use super::{convert, disks, stop_check};
use crate::base::ids::NodeId;
use crate::controller::Command;
use crate::grpc::admin::nodes_server::Nodes;
use crate::grpc::admin::{
    CanStopReply, CanStopRequest, DescribeDiskContentsRequest, DescribeNodeRequest, DiskContents, DrainNodeRequest,
    ListNodesReply, ListNodesRequest, MoveReplicaRequest, Node, NodeDisks, NodeState, ReadmitNodeRequest,
    RemoveNodeRequest, RemovedNode, ReplicaMove,
};
use crate::grpc::join_hints;
use crate::metadata::Image;
use crate::metadata::acls::Operation;
use crate::metadata::nodes::Node as MetadataNode;
use crate::server::http_auth::Caller;

pub(super) struct NodesService {
    pub node: NodeHandle,
    pub relay: Arc<Relay>,
}

impl Nodes for NodesService {
    async fn list(&self, request: Request<ListNodesRequest>) -> Result<Response<ListNodesReply>, Status> {
        let image = self.node.image()?;
        let mut nodes = self.node.read_on_worker(&image, convert::nodes).await?;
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
        let node = self.node.clone();
        self.relay
            .run_session(request, move |session, request| disks::describe(node, session, request))
            .await
            .map(Response::new)
    }

    async fn describe_disk_contents(
        &self,
        request: Request<DescribeDiskContentsRequest>,
    ) -> Result<Response<DiskContents>, Status> {
        let node = self.node.clone();
        self.relay
            .run_session(request, move |session, request| disks::describe_contents(node, session, request))
            .await
            .map(Response::new)
    }

    async fn move_replica(&self, request: Request<MoveReplicaRequest>) -> Result<Response<ReplicaMove>, Status> {
        let node = self.node.clone();
        self.relay
            .run_session(request, move |session, request| disks::move_replica(node, session, request))
            .await
            .map(Response::new)
    }

    async fn remove(&self, request: Request<RemoveNodeRequest>) -> Result<Response<RemovedNode>, Status> {
        let origin = origin(&request, "Nodes/Remove");
        let RemoveNodeRequest { node_id, validate_only, must_be_empty } = request.into_inner();
        let image = self.node.image()?;
        let node = find_node(&image, node_id)?;
        if !node.is_fenced() {
            let message = format!("node {node_id} is still running");
            let hint = format!("stop it first, or run `dohle node decommission {node_id}`");
            return Err(Status::failed_precondition(join_hints(message, [hint])));
        }
        if !validate_only {
            self.node.submit(&Command::Remove { node: node.id, must_be_empty }, &origin).await?;
        }
        self.node
            .read_on_worker(&image, move |image| convert::removal_impact(image, NodeId(node_id)))
            .await
            .map(Response::new)
    }

    async fn readmit(&self, request: Request<ReadmitNodeRequest>) -> Result<Response<Node>, Status> {
        let caller = Caller::of(&request)?;
        let origin = origin(&request, "Nodes/Readmit");
        let ReadmitNodeRequest { node_id, validate_only } = request.into_inner();
        let node = NodeId(node_id);
        let image = self.node.image()?;
        if image.nodes().get(node).is_none() && image.nodes().last_registration(node).is_some() {
            let message = format!("node {node_id} has not started since it was removed");
            let hint = format!("start it, and then run `dohle node readmit {node_id}` again");
            return Err(Status::failed_precondition(join_hints(message, [hint])));
        }
        find_node(&image, node_id)?;
        self.node.submit_or_validate(Command::Readmit { node }, &origin, validate_only).await?;

        // The change is committed, but the request still fails if the node has been removed since.
        caller.results.set_in_doubt();
        self.describe_node(node_id).await.map(Response::new)
    }

    async fn drain(&self, request: Request<DrainNodeRequest>) -> Result<Response<Node>, Status> {
        let caller = Caller::of(&request)?;
        let origin = origin(&request, "Nodes/Drain");
        let DrainNodeRequest { node_id, draining, retire, validate_only } = request.into_inner();
        let node = find_node(&*self.node.image()?, node_id)?.id;
        let command = if draining && retire { Command::Retire { node } } else { Command::Drain { node, draining } };
        self.node.submit_or_validate(command, &origin, validate_only).await?;

        // The change is committed, but the request still fails if the node has been removed since.
        caller.results.set_in_doubt();
        self.describe_node(node_id).await.map(Response::new)
    }

    async fn can_stop(&self, request: Request<CanStopRequest>) -> Result<Response<CanStopReply>, Status> {
        let (image, quorum) = stop_check::collect_evidence(&self.node).await?;
        let node = NodeId(request.into_inner().node_id);

        // A node without the broker role never registers, but it can be a voter.
        if !image.nodes().is_allocated_only(node) {
            find_node(&image, node.0)?;
        }
        self.node
            .read_on_worker(&image, move |image| convert::stop_impact(image, node, &quorum))
            .await
            .map(Response::new)
    }
}

impl NodesService {
    async fn describe_node(&self, id: i32) -> Result<Node, Status> {
        let describe = move |image: &Image| find_node(image, id).map(|node| convert::node(image, node));
        self.node.read_on_worker(&self.node.image()?, describe).await?
    }
}

fn find_node(image: &Image, id: i32) -> Result<&MetadataNode, Status> {
    image.nodes().get(NodeId(id)).ok_or_else(|| Status::not_found(format!("node {id} is not registered")))
}
