//! AddRaftVoter (80), versions 0-1. Has a node vote in the quorum of controllers.
//!
//! Any broker takes it; the active controller decides, and the node joins as soon as it has the metadata log. Kafka's
//! tool names the directory id that it finds on the machine of the new controller.
//!
//! Answers: DUPLICATE_VOTER if it votes already; INVALID_REQUEST for a node that is not there or has not the role;
//! REQUEST_TIMED_OUT if it does not vote within `timeout_ms`, though it still may later.

use std::rc::Rc;

use crate::base::ids::{DirectoryId, NodeId};
use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::declined::{Declined, told};
use crate::server::kafka::raft_voters::RaftVoter;
use crate::server::kafka::request_context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};

pub const NEEDS: Needs = Needs::cluster(Operation::Alter);

pub async fn answer(context: Rc<RequestContext>, request: AddRaftVoterRequest) -> AddRaftVoterResponse {
    let (error_code, error_message) = told(add(&context, &request).await);
    AddRaftVoterResponse { error_code, error_message, ..Default::default() }
}

async fn add(context: &RequestContext, request: &AddRaftVoterRequest) -> Result<(), Declined> {
    let authorized = context.authorize_one(Resource::Cluster)?;
    let voter = RaftVoter { node: NodeId(request.voter_id), directory: DirectoryId(request.voter_directory_id) };
    if voter.votes(context).await? {
        return Err(Declined::new(ErrorCode::DuplicateVoter, ErrorCode::DuplicateVoter.message()));
    }
    let view = context.view();
    // Who is not registered is no broker.
    let has_role = view.nodes().get(voter.node).is_none_or(|known| known.registration.roles.controller);
    if !has_role || !voter.is_registered(context) {
        let why = format!("no node {} with directory {} and the controller role is there", voter.node, voter.directory);
        return Err(Declined::explained(ErrorCode::InvalidRequest, why));
    }
    voter.set_vote(context, "always", authorized).await?;
    if request.ack_when_committed { voter.until(context, true, request.timeout_ms).await } else { Ok(()) }
}
