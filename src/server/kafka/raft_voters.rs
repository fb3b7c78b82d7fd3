//! What AddRaftVoter and RemoveRaftVoter have in common: they say whether a node is to vote, and see it happen.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::access::Authorized;
use super::declined::Declined;
use super::request_context::RequestContext;
use crate::base::ids::{DirectoryId, NodeId};
use crate::base::limits::{KAFKA_COMMAND_PATIENCE_MS_MAX, KAFKA_QUORUM_PATIENCE_MS, VOTERS_REVIEW_MS};
use crate::controller::{AlterConfigs, Command, ConfigOperation, ConfigTarget, Reply};
use crate::metadata::configs::QUORUM_MEMBER;
use crate::rpc::controller::Member;
use crate::wire::ErrorCode;

/// A controller as Kafka names it: a node on one disk.
#[derive(Clone, Copy)]
pub struct RaftVoter {
    pub node: NodeId,
    pub directory: DirectoryId,
}

impl RaftVoter {
    /// Whether it votes now. Kafka's tool names the directory that it finds with the logs, DescribeQuorum the one with
    /// the metadata: either will do.
    pub async fn votes(self, context: &RequestContext) -> Result<bool, Declined> {
        let patience = Duration::from_millis(KAFKA_QUORUM_PATIENCE_MS);
        let state = context.listener_context().unjudged_broker().describe_quorum(patience).await?;
        let is_meant = |it: &Member| it.directory_id[..] == self.directory.0.0 || self.is_registered(context);
        let mut voters = state.voters.iter().filter_map(|voter| voter.member.as_ref());
        Ok(voters.any(|it| it.node_id == self.node.0 && is_meant(it)))
    }

    /// Whether the node has this directory.
    pub fn is_registered(self, context: &RequestContext) -> bool {
        let view = context.view();
        let is_its_own = view.nodes().has_only_id(self.node) && view.nodes().id_of(self.directory) == Some(self.node);
        is_its_own
            || view.nodes().get(self.node).is_some_and(|it| it.registration.directories.contains(&self.directory))
    }

    /// Says whether it is to vote: `always` or `never`.
    pub async fn set_vote(self, context: &RequestContext, vote: &str, authorized: Authorized) -> Result<(), Declined> {
        let operations = vec![(QUORUM_MEMBER.to_owned(), ConfigOperation::Set(vote.to_owned()))];
        let command = Command::AlterConfigs(AlterConfigs::of(ConfigTarget::Node(self.node), operations));
        let patience_ms = i32::try_from(KAFKA_QUORUM_PATIENCE_MS).unwrap_or(i32::MAX);
        let Reply::AlteredConfigs(altered) = context.submit(&command, authorized, patience_ms).await? else {
            unreachable!("AlterConfigs is answered by what was altered");
        };
        altered.into_iter().try_for_each(|altered| altered.outcome.map_err(|refused| Declined::from(&refused)))
    }

    /// Waits until it votes, or votes no longer.
    pub async fn until(self, context: &RequestContext, is_to_vote: bool, timeout_ms: i32) -> Result<(), Declined> {
        let patience_ms = u64::try_from(timeout_ms).unwrap_or(0).min(KAFKA_COMMAND_PATIENCE_MS_MAX);
        let deadline = Instant::now() + Duration::from_millis(patience_ms);
        let settled = async {
            while self.votes(context).await? != is_to_vote {
                sleep(Duration::from_millis(VOTERS_REVIEW_MS)).await;
            }
            Ok(())
        };
        timeout_at(deadline, settled).await.unwrap_or_else(|_| {
            Err(Declined::explained(
                ErrorCode::RequestTimedOut,
                "the controllers have not changed yet; they still will",
            ))
        })
    }
}
