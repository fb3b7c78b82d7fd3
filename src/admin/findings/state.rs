//! The plain data from which findings are derived.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::admin::mirror_status::Observations;
use crate::base::clock::WallMillis;
use crate::base::ids::{NodeId, TopicId};
use crate::controller::Reassignment;
use crate::grpc::admin::QuorumStatus;
use crate::grpc::controller::{NodeReport, RemoteReport};
use crate::metadata::Image;
use crate::metadata::topics::Topic;

/// A node's report, or the reason why it gave none.
#[derive(Clone, Debug)]
pub(crate) enum NodeResponse {
    Report(Arc<NodeReport>),
    Silence(String),
}

/// Everything that one node knows about its cluster at one moment.
#[derive(Clone, Default)]
pub(crate) struct ClusterState {
    pub now: WallMillis,
    pub image: Arc<Image>,
    pub quorum: QuorumStatus,
    /// The response of each broker and each voter. They can be a few seconds older than the image.
    pub responses: BTreeMap<NodeId, NodeResponse>,
    /// The brokers' reports about each mirror. They are as old as the responses.
    pub mirrors: Arc<Observations>,
    /// The reason why this node cannot form or join a cluster, if it has none yet.
    pub seed_obstacle: Option<String>,
    /// The plan that `dohle rebalance apply` would follow. It is left empty if the cluster is even.
    pub plan: Arc<Vec<Reassignment>>,
    /// The only topic whose partitions are checked. The findings about them are then about that topic, so that a caller
    /// who may describe only the topic can see them.
    pub focus: Option<TopicId>,
}

impl ClusterState {
    /// Returns the topics to check, sorted by name.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.image.topics().iter_by_name().filter(move |topic| self.focus.is_none_or(|id| id == topic.id))
    }

    pub fn report_of(&self, node: NodeId) -> Option<&NodeReport> {
        match self.responses.get(&node)? {
            NodeResponse::Report(report) => Some(&**report),
            NodeResponse::Silence(_) => None,
        }
    }

    pub fn remote_report_of(&self, node: NodeId) -> Option<&RemoteReport> {
        self.report_of(node)?.remote.as_ref()
    }

    /// Returns what the brokers that have responded know about the remote store.
    pub fn remote_reports(&self) -> impl Iterator<Item = (NodeId, &RemoteReport)> {
        self.reports().filter_map(|(node, report)| Some((node, report.remote.as_ref()?)))
    }

    /// Returns the reports of the nodes that have responded.
    pub fn reports(&self) -> impl Iterator<Item = (NodeId, &NodeReport)> {
        self.responses.iter().filter_map(|(node, response)| match response {
            NodeResponse::Report(report) => Some((*node, &**report)),
            NodeResponse::Silence(_) => None,
        })
    }
}
