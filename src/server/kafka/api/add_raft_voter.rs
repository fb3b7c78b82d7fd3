//! AddRaftVoter (80), versions 0-1. Adds a voter to the controller quorum.
//!
//! Any broker forwards the request to the active controller. The node becomes a voter once it has replicated the
//! metadata log. Kafka's tool sends the directory id that it finds on the new controller's machine.
//!
//! Errors:
//! - INCONSISTENT_CLUSTER_ID if the request names another cluster.
//! - DUPLICATE_VOTER if the node is already a voter; INVALID_REQUEST if it is unknown or lacks the controller role.
//! - REQUEST_TIMED_OUT if the node is not a voter within `timeout_ms`. It may still become one later.

use std::rc::Rc;

use crate::base::ids::{DirectoryId, NodeId};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::{ApiError, error_fields};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::raft_voters::{RaftVoter, check_cluster_id};

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

pub(crate) async fn handle(context: Rc<RequestContext>, request: AddRaftVoterRequest) -> AddRaftVoterResponse {
    let (error_code, error_message) = error_fields(add(&context, &request).await);
    AddRaftVoterResponse { error_code, error_message, ..Default::default() }
}

async fn add(context: &RequestContext, request: &AddRaftVoterRequest) -> Result<(), ApiError> {
    let authorized = context.authorize_strictly(Resource::Cluster)?;
    check_cluster_id(context, request.cluster_id.as_deref())?;
    let voter = RaftVoter { node: NodeId(request.voter_id), directory: DirectoryId(request.voter_directory_id) };
    if voter.is_voter(context).await? {
        return Err(ApiError::new(ErrorCode::DuplicateVoter, ErrorCode::DuplicateVoter.message()));
    }
    let view = context.view();
    // Every broker is registered, so assume that an unregistered node has the controller role.
    let has_role = view.nodes().get(voter.node).is_none_or(|node| node.registration.roles.controller);
    if !has_role || !voter.is_registered(context) {
        let node = &voter.node;
        let directory = &voter.directory;
        let reason = format!("node {node} is not a registered controller with directory id {directory}");
        return Err(ApiError::with_reason(ErrorCode::InvalidRequest, reason));
    }
    voter.set_membership(context, "always", authorized).await?;
    if request.ack_when_committed { voter.wait_for_status(context, true, request.timeout_ms).await } else { Ok(()) }
}
