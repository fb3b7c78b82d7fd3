//! The current leader and its address, sent along with an error (KIP-951) so that a client need not ask for metadata.

use super::access::View;
use super::request_context::{Endpoint, RequestContext};
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::partition::{NotLeaderReason, PartitionError};

/// Collects the leaders that one response names.
pub struct Hints<'a> {
    context: &'a RequestContext,
    view: &'a View,
    endpoints: Vec<Endpoint>,
}

impl<'a> Hints<'a> {
    pub fn new(context: &'a RequestContext, view: &'a View) -> Self {
        Self { context, view, endpoints: Vec::new() }
    }

    /// The current leader, if it is known and the error means that the client has an outdated one.
    pub fn leader(
        &mut self,
        topic: TopicId,
        index: PartitionIndex,
        error: &PartitionError,
    ) -> Option<(NodeId, LeaderEpoch)> {
        let known = match error {
            // By metadata it is this very broker, which another one may have replaced by now.
            PartitionError::NotLeader { reason: NotLeaderReason::CutOff | NotLeaderReason::Unconfirmed, .. } => {
                return None;
            }
            PartitionError::NotLeader { leader, .. } => *leader,
            PartitionError::FencedLeaderEpoch { .. } => None,
            _ => return None,
        };
        self.named(known.or_else(|| self.leader_of(topic, index))?)
    }

    /// Adds a known leader to the response, if clients can reach it.
    fn named(&mut self, (leader, epoch): (NodeId, LeaderEpoch)) -> Option<(NodeId, LeaderEpoch)> {
        let endpoint = self.context.endpoint(self.view.nodes().get(leader)?)?;
        if self.endpoints.iter().all(|known| known.node != leader) {
            self.endpoints.push(endpoint);
        }
        Some((leader, epoch))
    }

    /// The endpoints of all leaders that were named.
    pub fn into_endpoints(self) -> Vec<Endpoint> {
        self.endpoints
    }

    fn leader_of(&self, topic: TopicId, index: PartitionIndex) -> Option<(NodeId, LeaderEpoch)> {
        let state = &self.view.topic_of(topic)?.partition(index)?.state;
        Some((state.leader?, state.leader_epoch))
    }
}
