//! Shared code of AddRaftVoter and RemoveRaftVoter: adds or removes a voter, then waits for the change to apply.

use tokio::time::{Instant, sleep, timeout_at};

use super::api_error::ApiError;
use super::commands::client_timeout;
use super::context::RequestContext;
use crate::base::ids::{DirectoryId, NodeId};
use crate::controller::{AlterConfigs, Command, ConfigOperation, ConfigTarget, Reply};
use crate::grpc::controller::Member;
use crate::kafka_wire::ErrorCode;
use crate::metadata::configs::QUORUM_MEMBER;
use crate::quorum::limits::VOTER_CHECK_INTERVAL;
use crate::server::kafka::auth::Authorized;
use crate::server::kafka::limits::KAFKA_QUORUM_TIMEOUT;

/// Rejects a request that was meant for another cluster. The cluster id is optional.
pub(crate) fn check_cluster_id(context: &RequestContext, requested: Option<&str>) -> Result<(), ApiError> {
    let own = context.view().cluster().id.map(|id| id.to_string());
    if requested.is_some_and(|requested| own.as_deref() != Some(requested)) {
        return Err(ApiError::new(ErrorCode::InconsistentClusterId, ErrorCode::InconsistentClusterId.message()));
    }
    Ok(())
}

/// A controller as Kafka identifies it, by node id and directory id.
#[derive(Clone, Copy)]
pub(crate) struct RaftVoter {
    pub node: NodeId,
    pub directory: DirectoryId,
}

impl RaftVoter {
    /// Returns whether this controller is currently a voter. `self.directory` may identify a log directory (as sent by
    /// Kafka's tool) or the metadata directory (as reported by DescribeQuorum).
    pub async fn is_voter(self, context: &RequestContext) -> Result<bool, ApiError> {
        let timeout = KAFKA_QUORUM_TIMEOUT;
        let state = context.listener_context().raw_broker().describe_quorum(timeout).await?;
        let is_same_dir = |it: &Member| it.directory_id[..] == self.directory.0.0 || self.is_registered(context);
        let mut voters = state.voters.iter().filter_map(|voter| voter.member.as_ref());
        Ok(voters.any(|it| it.node_id == self.node.0 && is_same_dir(it)))
    }

    /// Returns whether the directory belongs to the node.
    pub fn is_registered(self, context: &RequestContext) -> bool {
        let view = context.view();
        let is_own_dir =
            view.nodes().is_allocated_only(self.node) && view.nodes().id_of(self.directory) == Some(self.node);
        is_own_dir
            || view.nodes().get(self.node).is_some_and(|it| it.registration.directories.contains(&self.directory))
    }

    /// Sets the node's configuration that controls whether it is a quorum voter. `membership` is `always` or `never`.
    pub async fn set_membership(
        self,
        context: &RequestContext,
        membership: &str,
        authorized: Authorized,
    ) -> Result<(), ApiError> {
        let operations = vec![(QUORUM_MEMBER.to_owned(), ConfigOperation::Set(membership.to_owned()))];
        let command = Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Node(self.node), operations));
        let Reply::AlteredConfigs(altered) = context.submit(&command, authorized, KAFKA_QUORUM_TIMEOUT).await? else {
            unreachable!("unexpected reply to AlterConfigs");
        };
        altered.into_iter().try_for_each(|altered| altered.outcome.map_err(|rejection| ApiError::from(&rejection)))
    }

    /// Waits until the node's voter status equals `should_vote`, or the timeout expires.
    pub async fn wait_for_status(
        self,
        context: &RequestContext,
        should_vote: bool,
        timeout_ms: i32,
    ) -> Result<(), ApiError> {
        let deadline = Instant::now() + client_timeout(timeout_ms);
        let changed = async {
            while self.is_voter(context).await? != should_vote {
                sleep(VOTER_CHECK_INTERVAL).await;
            }
            Ok(())
        };
        timeout_at(deadline, changed).await.unwrap_or_else(|_| {
            Err(ApiError::with_reason(
                ErrorCode::RequestTimedOut,
                "the voter set has not changed yet; the change is still pending",
            ))
        })
    }
}
