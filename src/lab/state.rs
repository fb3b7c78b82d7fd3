//! The state of the interactive lab, which the terminal and the HTTP endpoints show.
//!
//! The cluster's metadata lags behind a fault, and stops changing when the quorum is lost. The lab knows which nodes it
//! has failed, so the methods here never return such a node as a leader, an in-sync replica or the active controller.

use std::collections::VecDeque;
use std::time::Duration;

use serde::Serialize;

use super::load::REPLICAS;
use super::report::FaultReport;
use crate::base::ids::NodeId;
use crate::client::PartitionView;

/// The number of timeline entries that the lab keeps. They fill the height of a very large terminal.
const MAX_LAB_EVENTS: usize = 200;

/// The time that one bar of the latency graph covers.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Default)]
pub(super) struct LabState {
    /// The time since the load started.
    pub(super) now: Duration,
    pub(super) console_url: String,
    /// The nodes, sorted by id.
    pub(super) nodes: Vec<NodeStatus>,
    pub(super) voters: Vec<NodeId>,
    /// The active controller according to the cluster. See [`Self::controller`].
    pub(super) reported_controller: Option<NodeId>,
    /// The partitions of the lab's topic according to the cluster. See [`Self::leader`].
    pub(super) partitions: Vec<PartitionView>,
    /// The start of the current failover, if some partition has not acknowledged a write since.
    pub(super) paused_since: Option<Duration>,
    pub(super) counts: Counts,
    pub(super) samples: VecDeque<LatencySample>,
    /// The timeline, sorted by time.
    pub(super) events: VecDeque<TimelineEntry>,
    pub(super) selected: Option<NodeId>,
    /// The reason why the latest key had no effect.
    pub(super) warning: Option<String>,
    pub(super) shows_help: bool,
}

#[derive(Clone, Default)]
pub(super) struct Counts {
    pub(super) acknowledged: u64,
    /// The records that are sent, but neither acknowledged nor failed.
    pub(super) in_flight: u64,
    pub(super) failed: u64,
    pub(super) lost: u64,
    pub(super) duplicated: u64,
    pub(super) failures: usize,
    pub(super) longest_pause: Duration,
    pub(super) group_members: usize,
    pub(super) group_lag: u64,
}

#[derive(Clone)]
pub(super) struct NodeStatus {
    pub(super) id: NodeId,
    pub(super) kafka: String,
    pub(super) admin: String,
    /// The fault that currently affects the node.
    pub(super) fault: Option<FaultReport>,
    /// Whether the node's current process has been ready at some time.
    pub(super) has_started: bool,
    pub(super) is_fenced: bool,
    pub(super) is_draining: bool,
    pub(super) operation: Option<Operation>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum NodeState {
    Running,
    Starting,
    Killed,
    Paused,
    CutOff,
}

/// Slow work on a node, which runs in the background.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Operation {
    Join,
    Drain,
    Undrain,
    /// The first step of a removal, which moves the node's leaders, replicas and vote to other nodes.
    Evacuate,
    /// The second step of a removal, which stops the node and deletes its registration and data.
    Unregister,
    Wipe,
}

impl Operation {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Join => "joining",
            Self::Drain => "draining",
            Self::Undrain => "undraining",
            Self::Evacuate | Self::Unregister => "leaving",
            Self::Wipe => "wiping",
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct LatencySample {
    /// The longest latency of a write in the interval, or the length of the current pause.
    pub(super) latency: Duration,
    /// The fault that was injected in the interval.
    pub(super) fault: Option<(NodeId, FaultReport)>,
}

#[derive(Clone)]
pub(super) struct TimelineEntry {
    pub(super) at: Duration,
    pub(super) tone: Tone,
    pub(super) text: String,
}

/// Whether a text reports good or bad news.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Tone {
    #[default]
    Neutral,
    Good,
    Warning,
    Bad,
}

impl NodeStatus {
    pub(super) fn new(id: NodeId, kafka: String, admin: String) -> Self {
        Self {
            id,
            kafka,
            admin,
            fault: None,
            has_started: false,
            is_fenced: false,
            is_draining: false,
            operation: None,
        }
    }

    /// Returns whether the node is drained, or will be when its operation has reached the cluster.
    pub(super) fn is_drained(&self) -> bool {
        match self.operation {
            Some(Operation::Drain | Operation::Evacuate) => true,
            Some(Operation::Undrain) => false,
            _ => self.is_draining,
        }
    }

    pub(super) fn state(&self) -> NodeState {
        match self.fault {
            Some(FaultReport::Killed | FaultReport::Stopped) => NodeState::Killed,
            Some(FaultReport::Paused) => NodeState::Paused,
            Some(FaultReport::CutOff) => NodeState::CutOff,
            None if self.has_started => NodeState::Running,
            None => NodeState::Starting,
        }
    }
}

impl LabState {
    pub(super) fn node(&self, id: NodeId) -> Option<&NodeStatus> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(super) fn selected_node(&self) -> Option<&NodeStatus> {
        self.node(self.selected?)
    }

    pub(super) fn is_running(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| node.state() == NodeState::Running)
    }

    pub(super) fn is_reachable(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| node.fault.is_none())
    }

    pub(super) fn reachable_voters(&self) -> usize {
        self.voters.iter().filter(|voter| self.is_reachable(**voter)).count()
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.reachable_voters() > self.voters.len() / 2
    }

    pub(super) fn controller(&self) -> Option<NodeId> {
        self.reported_controller.filter(|node| self.is_running(*node) && self.has_quorum())
    }

    pub(super) fn leader(&self, partition: &PartitionView) -> Option<NodeId> {
        partition.leader.filter(|node| self.is_running(*node))
    }

    pub(super) fn is_in_sync(&self, partition: &PartitionView, node: NodeId) -> bool {
        partition.isr.contains(&node) && self.is_running(node)
    }

    /// Counts the partitions that `node` leads.
    pub(super) fn led_by(&self, node: NodeId) -> usize {
        self.partitions.iter().filter(|partition| self.leader(partition) == Some(node)).count()
    }

    pub(super) fn under_replicated(&self) -> usize {
        let is_complete = |it: &PartitionView| it.replicas.iter().all(|node| self.is_in_sync(it, *node));
        self.partitions.iter().filter(|partition| !is_complete(partition)).count()
    }

    /// Returns whether the other nodes can hold all replicas without `node`.
    pub(super) fn has_spare_node(&self, node: NodeId) -> bool {
        let is_usable = |other: &&NodeStatus| other.id != node && !other.is_drained() && other.fault.is_none();
        self.nodes.iter().filter(is_usable).count() >= REPLICAS as usize
    }

    /// Adds an entry to the timeline. It may be older than the latest entry, because logs are read with a delay.
    pub(super) fn record(&mut self, at: Duration, tone: Tone, text: String) {
        let position = self.events.partition_point(|entry| entry.at <= at);
        self.events.insert(position, TimelineEntry { at, tone, text });
        if self.events.len() > MAX_LAB_EVENTS {
            self.events.pop_front();
        }
    }
}
