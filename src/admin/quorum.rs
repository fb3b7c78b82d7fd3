//! The `Quorum` service, which reports the status of the controller quorum and changes its voters.

use tonic::{Request, Response, Status};

use super::convert;
use super::findings::Surveyor;
use super::handle::NodeHandle;
use super::topics::origin;
use crate::base::ids::NodeId;
use crate::controller::{AlterConfigs, Command, ConfigAlteration, ConfigOperation, ConfigTarget, Reply};
use crate::grpc::admin::quorum_server::Quorum;
use crate::grpc::admin::{ChangeQuorumRequest, QuorumStatus, QuorumStatusRequest};
use crate::grpc::join_hints;
use crate::metadata::Image;
use crate::metadata::configs::QUORUM_MEMBER;
use crate::server::http_auth::Caller;

pub(super) struct QuorumService {
    pub node: NodeHandle,
    pub surveyor: Surveyor,
}

impl Quorum for QuorumService {
    async fn status(&self, _: Request<QuorumStatusRequest>) -> Result<Response<QuorumStatus>, Status> {
        self.surveyor.require_started().await?;
        // Only the other nodes know whether they have kept their data, which matters once no controller is active.
        let status = match (self.node.state()?.services.quorum)().await {
            Some(state) => convert::quorum(&*self.node.image()?, &state),
            None => Box::pin(self.surveyor.gather()).await?.quorum,
        };
        Ok(Response::new(status))
    }

    async fn change(&self, request: Request<ChangeQuorumRequest>) -> Result<Response<QuorumStatus>, Status> {
        let caller = Caller::of(&request)?;
        let origin = origin(&request, "Quorum/Change");
        let change = request.into_inner();
        validate_change(&change, &*self.node.image()?, &self.node.quorum_status().await?)?;
        let set = |nodes: &[i32], vote: &str| -> Vec<_> { nodes.iter().map(|node| set_vote(*node, vote)).collect() };
        let resources = [set(&change.add, "always"), set(&change.remove, "never")].concat();
        let command = Command::AlterConfigs(AlterConfigs { resources });
        let reply = self.node.submit_or_validate(command, &origin, change.validate_only).await?;
        let Reply::AlteredConfigs(altered) = reply else {
            return Err(Status::internal("the controller sent an unexpected reply"));
        };

        // The controller changes each node on its own, so a rejection of one does not undo the others.
        if altered.iter().any(|it| it.outcome.is_ok()) {
            caller.results.set_in_doubt();
        }
        for altered in altered {
            altered.outcome.map_err(|rejection| Status::failed_precondition(rejection.message))?;
        }
        self.node.quorum_status().await.map(Response::new)
    }
}

fn set_vote(node: i32, vote: &str) -> ConfigAlteration {
    let operations = vec![(QUORUM_MEMBER.to_owned(), ConfigOperation::Set(vote.to_owned()))];
    ConfigAlteration { target: ConfigTarget::Node(NodeId(node)), operations, replace_all: false }
}

/// Rejects a change to the voters that cannot succeed, such as adding a node without the controller role.
fn validate_change(change: &ChangeQuorumRequest, image: &Image, quorum: &QuorumStatus) -> Result<(), Status> {
    if let Some(node) = change.add.first().filter(|node| change.remove.contains(node)) {
        return Err(Status::invalid_argument(format!("node {node} cannot replace itself")));
    }
    if quorum.leader.is_none() {
        return Err(Status::unavailable("cannot change the quorum because no controller is active"));
    }
    for node in change.add.iter().filter(|node| !image.nodes().is_allocated_only(NodeId(**node))) {
        let registered = image.nodes().get(NodeId(*node));
        let registered = registered.ok_or_else(|| Status::not_found(format!("node {node} is not registered")))?;
        if registered.awaits_readmission {
            let message = format!("node {node} was removed from the cluster");
            let hint = format!("run `dohle node readmit {node}` first");
            return Err(Status::failed_precondition(join_hints(message, [hint])));
        }
        if !registered.registration.roles.controller {
            let message = format!("node {node} lacks the controller role; start it with --roles controller,broker");
            return Err(Status::failed_precondition(message));
        }
    }
    let is_voter = |node: &i32| quorum.voters.iter().any(|voter| voter.node_id == *node);
    if let Some(node) = change.remove.iter().find(|node| !is_voter(node)) {
        return Err(Status::failed_precondition(format!("node {node} is not a voter")));
    }
    if let Some(node) = change.add.iter().find(|node| is_voter(node)) {
        return Err(Status::failed_precondition(format!("node {node} is already a voter")));
    }
    let remains = |node: &i32| !change.remove.contains(node);
    let voters = quorum.voters.iter().map(|voter| (voter.node_id, voter.problem.is_none()));
    let joining = change.add.iter().map(|node| (*node, true));
    let after: Vec<(i32, bool)> = voters.chain(joining).filter(|(node, _)| remains(node)).collect();
    let available = after.iter().filter(|(_, is_available)| *is_available).count();
    if available <= after.len() / 2 {
        let message = format!(
            "the quorum would lose its majority: only {available} of the {} remaining voters would be available",
            after.len()
        );
        return Err(Status::failed_precondition(message));
    }
    Ok(())
}
