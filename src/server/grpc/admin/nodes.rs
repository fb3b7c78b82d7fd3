//! The `Nodes` service, which lists, drains and removes nodes, and checks whether a node can be stopped safely.

use tonic::{Request, Response, Status};

use super::topics::origin;
use super::{AdminServices, convert};
use crate::base::ids::NodeId;
use crate::controller::Command;
use crate::metadata::Image;
use crate::metadata::nodes::Node as MetadataNode;
use crate::rpc::admin::nodes_server::Nodes;
use crate::rpc::admin::{
    CanStopReply, CanStopRequest, DescribeNodeRequest, DrainNodeRequest, ListNodesReply, ListNodesRequest, Node,
    RemoveNodeRequest, RemovedNode,
};

#[tonic::async_trait]
impl Nodes for AdminServices {
    async fn list(&self, _: Request<ListNodesRequest>) -> Result<Response<ListNodesReply>, Status> {
        let image = self.image()?;
        Ok(Response::new(ListNodesReply { nodes: convert::nodes(&image) }))
    }

    async fn describe(&self, request: Request<DescribeNodeRequest>) -> Result<Response<Node>, Status> {
        let image = self.image()?;
        let node = find_node(&image, request.into_inner().node_id)?;
        Ok(Response::new(convert::node(&image, node)))
    }

    async fn remove(&self, request: Request<RemoveNodeRequest>) -> Result<Response<RemovedNode>, Status> {
        let origin = origin(&request, "Nodes/Remove");
        let RemoveNodeRequest { node_id, validate_only } = request.into_inner();
        let image = self.image()?;
        let node = find_node(&image, node_id)?;
        if !node.is_fenced() {
            return Err(Status::failed_precondition(format!("node {node_id} is still running; stop it first")));
        }
        if !validate_only {
            self.submit(&Command::Remove { node: node.id }, &origin).await?;
        }
        Ok(Response::new(convert::removal_impact(&image, node.id)))
    }

    async fn drain(&self, request: Request<DrainNodeRequest>) -> Result<Response<Node>, Status> {
        let origin = origin(&request, "Nodes/Drain");
        let DrainNodeRequest { node_id, draining } = request.into_inner();
        find_node(&*self.image()?, node_id)?;
        self.submit(&Command::Drain { node: NodeId(node_id), draining }, &origin).await?;
        let image = self.image()?;
        Ok(Response::new(convert::node(&image, find_node(&image, node_id)?)))
    }

    async fn can_stop(&self, request: Request<CanStopRequest>) -> Result<Response<CanStopReply>, Status> {
        let quorum = self.quorum_status().await?;
        let image = self.image()?;
        let node = find_node(&image, request.into_inner().node_id)?;
        Ok(Response::new(convert::stop_impact(&image, node.id, &quorum)))
    }
}

fn find_node(image: &Image, id: i32) -> Result<&MetadataNode, Status> {
    image.nodes().get(NodeId(id)).ok_or_else(|| Status::not_found(format!("node {id} is not registered")))
}
