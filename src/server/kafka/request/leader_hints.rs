//! Adds the current leader and its address to error responses (KIP-951), which saves the client a metadata request.

use super::context::{Endpoint, RequestContext};
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::partition::{NotLeaderReason, PartitionError};
use crate::server::kafka::auth::access::MetadataView;

/// The leader endpoints collected for one response.
pub struct LeaderHints<'a> {
    context: &'a RequestContext,
    view: &'a MetadataView,
    endpoints: Vec<Endpoint>,
}

impl<'a> LeaderHints<'a> {
    pub fn new(context: &'a RequestContext, view: &'a MetadataView) -> Self {
        Self { context, view, endpoints: Vec::new() }
    }

    /// Returns the current leader, if it is known and `error` means that the client's leader is out of date.
    pub fn leader(
        &mut self,
        topic: TopicId,
        index: PartitionIndex,
        error: &PartitionError,
    ) -> Option<(NodeId, LeaderEpoch)> {
        let known = match error {
            // The metadata names this broker as the leader, but another broker may have replaced it.
            PartitionError::NotLeader { reason: NotLeaderReason::Isolated | NotLeaderReason::Unconfirmed, .. } => {
                return None;
            }
            PartitionError::NotLeader { leader, .. } => *leader,
            PartitionError::FencedLeaderEpoch { .. } => None,
            _ => return None,
        };
        self.add_endpoint(known.or_else(|| self.metadata_leader(topic, index))?)
    }

    /// Adds the leader's endpoint to the response. Returns `None` if clients cannot reach the leader.
    fn add_endpoint(&mut self, (leader, epoch): (NodeId, LeaderEpoch)) -> Option<(NodeId, LeaderEpoch)> {
        let endpoint = self.context.endpoint(self.view.nodes().get(leader)?)?;
        if self.endpoints.iter().all(|known| known.node != leader) {
            self.endpoints.push(endpoint);
        }
        Some((leader, epoch))
    }

    /// Returns the endpoints of all hinted leaders.
    pub fn into_endpoints(self) -> Vec<Endpoint> {
        self.endpoints
    }

    fn metadata_leader(&self, topic: TopicId, index: PartitionIndex) -> Option<(NodeId, LeaderEpoch)> {
        let state = &self.view.topic_by_id(topic)?.partition(index)?.state;
        Some((state.leader?, state.leader_epoch))
    }
}
