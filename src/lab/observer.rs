//! Keeps the [`LabState`] up to date, and derives the timeline from its changes.
//!
//! The partitions and counts come from the lab's clients, and the voters and registrations from the admin API. Fencing
//! and elections come from the logs of the nodes, because a failover is shorter than the interval of any poll.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::gateway::Gateway;
use super::load::{Load, partitions};
use super::phases::millis_since;
use super::processes::LabNodes;
use super::report::FaultReport;
use super::state::{Counts, LabState, LatencySample, Tone};
use super::summary::format_pause;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::counts::format_count;
use crate::base::ids::NodeId;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::quorum_client::QuorumClient;
use crate::grpc::admin::{ListNodesRequest, Node, NodeState, QuorumStatus, QuorumStatusRequest};

/// The number of latency samples that the lab keeps. Their graph fills the width of a very large terminal.
const MAX_LAB_SAMPLES: usize = 500;

/// The interval between polls of the admin API.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The age above which a log line gets no time of its own on the timeline.
const MAX_LINE_AGE: Duration = Duration::from_secs(30);

/// The latest responses of the admin API.
#[derive(Default)]
pub(super) struct AdminView {
    nodes: Vec<Node>,
    quorum: QuorumStatus,
}

/// Polls a node for the registered nodes and the quorum. After a failed call, the previous response stays.
pub(super) async fn poll_admin(gateway: Gateway, view: watch::Sender<AdminView>) -> Infallible {
    loop {
        if let Some((channel, closed)) = gateway.route() {
            let poll = async {
                if let Ok(reply) = NodesClient::new(channel.clone()).list(ListNodesRequest {}).await {
                    view.send_modify(|view| view.nodes = reply.into_inner().nodes);
                }
                if let Ok(reply) = QuorumClient::new(channel.clone()).status(QuorumStatusRequest {}).await {
                    view.send_modify(|view| view.quorum = reply.into_inner());
                }
            };
            tokio::select! {
                biased;
                () = closed => {}
                () = poll => {}
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) struct Observer {
    world: World,
    admin: watch::Receiver<AdminView>,
    /// The number of bytes that have been read from each node's log.
    log_positions: BTreeMap<NodeId, u64>,
    /// The Raft term of the latest controller, which identifies outdated responses.
    term: u64,
    /// When a node last logged that it became a leader, if the timeline does not show this yet.
    elected_at: Option<Duration>,
    /// The number of failovers that the timeline shows.
    failovers: usize,
    is_quorum_lost: bool,
    /// Whether the replicas have been out of sync because of a fault.
    is_recovering: bool,
    /// The fault to mark on the next bar of the latency graph.
    unsampled_fault: Option<(NodeId, FaultReport)>,
}

impl Observer {
    pub(super) fn new(world: &World, admin: watch::Receiver<AdminView>) -> Self {
        Self {
            world: world.clone(),
            admin,
            log_positions: BTreeMap::new(),
            term: 0,
            elected_at: None,
            failovers: 0,
            is_quorum_lost: false,
            is_recovering: false,
            unsampled_fault: None,
        }
    }

    pub(super) fn on_fault(&mut self, node: NodeId, fault: FaultReport) {
        self.unsampled_fault = Some((node, fault));
    }

    pub(super) fn update(&mut self, state: &mut LabState, nodes: &LabNodes, load: &Load) {
        state.now = load.recorder().now();
        self.read_admin_view(state);
        for node in nodes.ids() {
            let position = self.log_positions.entry(node).or_default();
            for line in nodes.read_new_log_lines(node, position).unwrap_or_default().lines() {
                self.read_log_line(state, node, line);
            }
        }
        self.read_partitions(state, load);
        self.read_counts(state, load);
        self.record_health(state);
    }

    /// Adds a bar to the latency graph.
    pub(super) fn sample(&mut self, state: &mut LabState, load: &Load) {
        let pause = state.paused_since.map_or(Duration::ZERO, |since| state.now.saturating_sub(since));
        let latency = std::mem::take(&mut load.recorder().lock().max_latency).max(pause);
        state.samples.push_back(LatencySample { latency, fault: self.unsampled_fault.take() });
        if state.samples.len() > MAX_LAB_SAMPLES {
            state.samples.pop_front();
        }
    }

    fn read_admin_view(&mut self, state: &mut LabState) {
        let view = self.admin.borrow();
        for registered in &view.nodes {
            if let Some(node) = state.nodes.iter_mut().find(|node| node.id.0 == registered.node_id) {
                (node.is_fenced, node.is_draining) = (registered.state() == NodeState::Fenced, registered.draining);
            }
        }
        if view.quorum.term >= self.term && !view.quorum.voters.is_empty() {
            self.term = view.quorum.term;
            state.voters = view.quorum.voters.iter().map(|voter| NodeId(voter.node_id)).collect();
            state.reported_controller = view.quorum.leader.map(NodeId);
        }
    }

    fn read_log_line(&mut self, state: &mut LabState, node: NodeId, line: &str) {
        let field = |name: &str| line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        let oldest = WallMillis(self.world.clock.now().0 - MAX_LINE_AGE.as_millis() as i64);
        let logged = millis_since(line, oldest).map_or(MAX_LINE_AGE, Duration::from_millis);
        let at = state.now.saturating_sub(MAX_LINE_AGE.saturating_sub(logged));
        match field("event").map(|event| event.trim_matches('"')) {
            Some("controller.activated") => {
                self.term = field("term").and_then(|term| term.parse().ok()).unwrap_or(self.term);
                state.reported_controller = Some(node);
                state.record(at, Tone::Neutral, format!("node {node} became the active controller"));
            }
            // A controller without a majority also logs this event, but cannot commit the decision.
            Some("node.fencing") if state.controller() == Some(node) => {
                let Some(fenced) = field("node") else { return };
                state.record(at, Tone::Warning, format!("the controller fenced node {fenced}"));
            }
            Some("broker.leadership_acquired") => self.elected_at = Some(at),
            _ => {}
        }
    }

    fn read_partitions(&mut self, state: &mut LabState, load: &Load) {
        let Some(topic) = load.view() else { return };
        let mut elected: BTreeMap<NodeId, BTreeSet<usize>> = BTreeMap::new();
        let previous = std::mem::replace(&mut state.partitions, topic.partitions.into_values().collect());
        for (index, (before, after)) in previous.iter().zip(&state.partitions).enumerate() {
            if let Some(leader) = after.leader.filter(|leader| before.leader != Some(*leader)) {
                elected.entry(leader).or_default().insert(index);
            }
        }
        if elected.is_empty() {
            return;
        }
        let describe = |(leader, partitions): (&NodeId, &BTreeSet<usize>)| {
            let names: Vec<String> = partitions.iter().map(|index| format!("p{index}")).collect();
            format!("node {leader} for {}", names.join(" "))
        };
        let leaders: Vec<String> = elected.iter().map(describe).collect();
        let at = self.elected_at.take().filter(|at| state.now.saturating_sub(*at) < POLL_INTERVAL * 4);
        state.record(at.unwrap_or(state.now), Tone::Neutral, format!("new leaders: {}", leaders.join(", ")));
    }

    fn read_counts(&mut self, state: &mut LabState, load: &Load) {
        let observed = load.recorder().lock();
        let checker = &observed.checker;
        let timeline = &observed.timeline;
        for (at, pause) in timeline.recoveries().skip(self.failovers) {
            self.failovers += 1;
            let text = format!("all partitions accept writes after a pause of {}", format_pause(pause));
            state.record(at, Tone::Good, text);
        }
        if checker.lost() > 0 && state.counts.lost == 0 {
            state.record(state.now, Tone::Bad, format!("{} records were lost", format_count(checker.lost())));
        }
        let lag = |index| {
            let committed = observed.committed.get(&index).copied().unwrap_or_default();
            (checker.reads.next_offset(index).0 - committed.0).max(0).unsigned_abs()
        };
        let writes = &checker.writes;
        state.paused_since = timeline.outage_start();
        state.counts = Counts {
            acknowledged: writes.acked(),
            in_flight: writes.sent() - writes.acked() - writes.failed(),
            failed: writes.failed(),
            lost: checker.lost(),
            duplicated: checker.reads.duplicated(),
            failures: timeline.fault_count(),
            longest_pause: timeline.longest_pause(state.now),
            group_members: observed.group_members.len(),
            group_lag: partitions().map(|partition| lag(partition.index)).sum(),
        };
    }

    fn record_health(&mut self, state: &mut LabState) {
        if self.is_quorum_lost == state.has_quorum() {
            self.is_quorum_lost = !self.is_quorum_lost;
            let (tone, change) = if self.is_quorum_lost { (Tone::Bad, "lost") } else { (Tone::Good, "restored") };
            let up = state.reachable_voters();
            let voters = state.voters.len();
            state.record(state.now, tone, format!("quorum {change}: {up} of {voters} voters are reachable"));
        }
        if state.under_replicated() > 0 {
            self.is_recovering |= state.nodes.iter().any(|node| node.fault.is_some());
        } else if state.paused_since.is_none() && std::mem::take(&mut self.is_recovering) {
            state.record(state.now, Tone::Good, "all replicas are in sync again".to_owned());
        }
    }
}
