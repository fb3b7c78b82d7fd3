//! Quorum: its status, and who is to vote in it.

use tonic::{Request, Response, Status};

use super::AdminServices;
use super::topics::origin;
use crate::base::ids::NodeId;
use crate::controller::{AlterConfigs, Command, ConfigAlteration, ConfigOperation, ConfigTarget, Reply};
use crate::metadata::Image;
use crate::metadata::configs::QUORUM_MEMBER;
use crate::rpc::admin::quorum_server::Quorum;
use crate::rpc::admin::{ChangeQuorumRequest, QuorumStatus, QuorumStatusRequest};

#[tonic::async_trait]
impl Quorum for AdminServices {
    async fn status(&self, _: Request<QuorumStatusRequest>) -> Result<Response<QuorumStatus>, Status> {
        self.quorum().await.map(Response::new)
    }

    async fn change(&self, request: Request<ChangeQuorumRequest>) -> Result<Response<QuorumStatus>, Status> {
        let origin = origin(&request, "Quorum/Change");
        let change = request.into_inner();
        check(&change, &*self.image()?, &self.quorum().await?)?;
        let set = |nodes: &[i32], vote: &str| -> Vec<_> { nodes.iter().map(|node| set_vote(*node, vote)).collect() };
        let resources = [set(&change.add, "always"), set(&change.remove, "never")].concat();
        let command = Command::AlterConfigs(AlterConfigs { resources, validate_only: false });
        let Reply::AlteredConfigs(altered) = self.submit(&command, &origin).await? else {
            return Err(Status::internal("the controller gave another answer than it was asked for"));
        };
        for altered in altered {
            altered.outcome.map_err(|refused| Status::failed_precondition(refused.message))?;
        }
        self.quorum().await.map(Response::new)
    }
}

fn set_vote(node: i32, vote: &str) -> ConfigAlteration {
    let operations = vec![(QUORUM_MEMBER.to_owned(), ConfigOperation::Set(vote.to_owned()))];
    ConfigAlteration { target: ConfigTarget::Node(NodeId(node)), operations, replaces: false }
}

/// Refuses what could never become true.
fn check(change: &ChangeQuorumRequest, image: &Image, quorum: &QuorumStatus) -> Result<(), Status> {
    if quorum.leader.is_none() {
        return Err(Status::unavailable("no controller is active, so nothing can be changed"));
    }
    for node in change.add.iter().filter(|node| !image.nodes().has_only_id(NodeId(**node))) {
        let known = image.nodes().get(NodeId(*node));
        let known = known.ok_or_else(|| Status::not_found(format!("no node {node} is registered")))?;
        if !known.registration.roles.controller {
            let message =
                format!("node {node} has not the role of a controller: start it with --roles controller,broker");
            return Err(Status::failed_precondition(message));
        }
    }
    let votes = |node: &i32| quorum.voters.iter().any(|voter| voter.node_id == *node);
    if let Some(node) = change.remove.iter().find(|node| !votes(node)) {
        return Err(Status::failed_precondition(format!("node {node} does not vote")));
    }
    if let Some(node) = change.add.iter().find(|node| votes(node)) {
        return Err(Status::failed_precondition(format!("node {node} votes already")));
    }
    let stays = |node: &i32| !change.remove.contains(node);
    let voters = quorum.voters.iter().map(|voter| (voter.node_id, voter.problem.is_none()));
    let joining = change.add.iter().map(|node| (*node, true));
    let after: Vec<(i32, bool)> = voters.chain(joining).filter(|(node, _)| stays(node)).collect();
    let present = after.iter().filter(|(_, is_present)| *is_present).count();
    if present <= after.len() / 2 {
        let message = format!(
            "{present} of the {} controllers that would be left are there, which is no majority: nothing could be \
             decided any more",
            after.len()
        );
        return Err(Status::failed_precondition(message));
    }
    Ok(())
}
