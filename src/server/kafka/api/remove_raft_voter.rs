//! RemoveRaftVoter (81), version 0. Removes a voter from the controller quorum.
//!
//! Any broker forwards the request to the active controller. A spare node with the controller role replaces the voter.
//!
//! Errors:
//! - INCONSISTENT_CLUSTER_ID if the request names another cluster.
//! - VOTER_NOT_FOUND if the node is not a voter.
//! - REQUEST_TIMED_OUT after 30 s if too few live controllers would remain. The voter is removed once there are enough.

use std::rc::Rc;

use crate::base::ids::{DirectoryId, NodeId};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::{ApiError, error_fields};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::raft_voters::{RaftVoter, check_cluster_id};

/// The timeout for removing a voter. The request has no timeout field, so this value matches Kafka's admin clients.
const TIMEOUT_MS: i32 = 30_000;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

pub(crate) async fn handle(context: Rc<RequestContext>, request: RemoveRaftVoterRequest) -> RemoveRaftVoterResponse {
    let (error_code, error_message) = error_fields(remove(&context, &request).await);
    RemoveRaftVoterResponse { error_code, error_message, ..Default::default() }
}

async fn remove(context: &RequestContext, request: &RemoveRaftVoterRequest) -> Result<(), ApiError> {
    let authorized = context.authorize_strictly(Resource::Cluster)?;
    check_cluster_id(context, request.cluster_id.as_deref())?;
    let voter = RaftVoter { node: NodeId(request.voter_id), directory: DirectoryId(request.voter_directory_id) };
    if !voter.is_voter(context).await? {
        return Err(ApiError::new(ErrorCode::VoterNotFound, ErrorCode::VoterNotFound.message()));
    }
    voter.set_membership(context, "never", authorized).await?;
    voter.wait_for_status(context, false, TIMEOUT_MS).await
}
