//! The actions of the interactive lab, which keys and HTTP requests share.
//!
//! No action waits for the cluster, which may have lost its quorum. An action that needs the cluster starts an
//! [`Operation`] in the background. A node has at most one operation at a time.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;

use futures_util::future::LocalBoxFuture;
use serde::Deserialize;

use super::faults::apply_fault;
use super::gateway::Gateway;
use super::load::{Load, REPLICAS, partitions};
use super::observer::Observer;
use super::processes::{LabError, LabNodes};
use super::report::{FaultReport, LabEvent};
use super::state::{LabState, NodeState, NodeStatus, Operation, Tone};
use crate::admin_cli::Operator;
use crate::base::World;
use crate::base::ids::NodeId;

/// Maximum number of nodes in a lab. Each has its own colour, and their cards fit side by side in 80 columns.
const MAX_LAB_NODES: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Kill,
    Restart,
    Pause,
    Resume,
    Cut,
    Reconnect,
    Drain,
    Undrain,
    Add,
    Remove,
    Wipe,
    /// Restarts a killed node at a new address.
    Move,
}

pub(super) struct Session<'a> {
    pub(super) state: LabState,
    world: &'a World,
    nodes: &'a mut LabNodes,
    load: &'a Load,
    gateway: Gateway,
    observer: Observer,
    operations: BTreeMap<NodeId, LocalBoxFuture<'static, Result<(), LabError>>>,
}

impl<'a> Session<'a> {
    /// Creates a session for nodes that are all ready.
    pub(super) fn new(
        world: &'a World,
        nodes: &'a mut LabNodes,
        load: &'a Load,
        gateway: Gateway,
        observer: Observer,
    ) -> Self {
        let ids = nodes.ids();
        let voters = ids.iter().copied().collect();
        let state = LabState { voters, selected: ids.first().copied(), ..LabState::default() };
        let mut session = Self { state, world, nodes, load, gateway, observer, operations: BTreeMap::new() };
        for node in ids {
            session.on_started(node);
            session.modify(node, |status| status.has_started = true);
        }
        session
    }

    /// Runs an action. Returns a description of it, or the reason why it is not possible.
    pub(super) async fn act(&mut self, action: Action, node: Option<NodeId>) -> Result<String, LabError> {
        let status = node.and_then(|node| self.state.node(node)).cloned();
        let outcome = match (action, status) {
            (Action::Add, _) => self.add().await,
            (_, Some(status)) => self.act_on(action, &status).await,
            (_, None) => Err(LabError::Refused("the lab has no such node".to_owned())),
        };
        self.observe();
        outcome
    }

    async fn act_on(&mut self, action: Action, status: &NodeStatus) -> Result<String, LabError> {
        let node = status.id;
        if let Some(reason) = refusal(action, status, &self.state) {
            return Err(LabError::Refused(reason));
        }
        let text = match action {
            Action::Kill => return self.inject(node, FaultReport::Killed).await,
            Action::Pause => return self.inject(node, FaultReport::Paused).await,
            Action::Cut => return self.inject(node, FaultReport::CutOff).await,
            Action::Add => return self.add().await,
            Action::Restart => {
                self.start(node)?;
                format!("restarted node {node}")
            }
            Action::Move => {
                self.nodes.relocate(node).await?;
                self.start(node)?;
                format!("restarted node {node} at a new address")
            }
            Action::Resume => {
                self.nodes.pause(node, false)?;
                self.on_restored(status);
                format!("resumed node {node}")
            }
            Action::Reconnect => {
                self.nodes.cut_off(node, false).await?;
                self.on_restored(status);
                format!("reconnected node {node}")
            }
            Action::Wipe => self.begin(node, Operation::Wipe, self.nodes.wipe(node)),
            Action::Drain => {
                let operator = self.operator(node);
                let moves_replicas = self.state.has_spare_node(node);
                self.begin(node, Operation::Drain, async move { Ok(operator.drain(node, moves_replicas).await?) })
            }
            Action::Undrain => {
                let operator = self.operator(node);
                self.begin(node, Operation::Undrain, async move { Ok(operator.undrain(node).await?) })
            }
            Action::Remove => {
                let operator = self.operator(node);
                self.begin(node, Operation::Evacuate, async move { Ok(operator.evacuate(node).await?) })
            }
        };
        Ok(self.record(Tone::Neutral, text))
    }

    async fn add(&mut self) -> Result<String, LabError> {
        if self.state.nodes.len() >= MAX_LAB_NODES {
            return Err(LabError::Refused(format!("the lab runs at most {MAX_LAB_NODES} nodes")));
        }
        let node = self.nodes.next_id();
        self.nodes.add(node).await?;
        self.on_started(node);
        let operator = self.operator(node);
        let text = self.begin(node, Operation::Join, async move { Ok(operator.add_node(node).await?) });
        Ok(self.record(Tone::Neutral, text))
    }

    async fn inject(&mut self, node: NodeId, fault: FaultReport) -> Result<String, LabError> {
        let role = match (self.state.led_by(node), self.state.controller() == Some(node)) {
            (0, false) => String::new(),
            (0, true) => " (active controller)".to_owned(),
            (led, false) => format!(" (leader of {led} partitions)"),
            (led, true) => format!(" (active controller, leader of {led} partitions)"),
        };
        let text = self.record(Tone::Bad, format!("{fault} node {node}{role}"));
        self.fail(node, fault).await?;
        Ok(text)
    }

    /// Applies a fault and starts to time the failover.
    async fn fail(&mut self, node: NodeId, fault: FaultReport) -> Result<(), LabError> {
        let recorder = self.load.recorder();
        let was_controller = Some(self.state.controller() == Some(node));
        let event = LabEvent::FaultInjected { node, fault, led_partitions: self.state.led_by(node), was_controller };
        // A failed follower also delays writes, until it has left the ISR. The pause therefore covers all partitions.
        recorder.lock().timeline.on_fault(recorder.now(), event, partitions().map(|partition| partition.index));
        self.modify(node, |status| status.fault = Some(fault));
        self.gateway.close(node);
        self.observer.on_fault(node, fault);
        let result = apply_fault(node, fault, self.nodes).await;
        recorder.lock().timeline.on_node_down(recorder.now());
        result
    }

    fn start(&mut self, node: NodeId) -> Result<(), LabError> {
        self.nodes.spawn(node)?;
        self.on_started(node);
        Ok(())
    }

    fn on_started(&mut self, node: NodeId) {
        let Some((kafka, admin)) = self.nodes.addresses(node) else { return };
        self.gateway.open(node, &admin, self.world);
        let mut status = NodeStatus::new(node, kafka, admin);
        match self.state.nodes.iter_mut().find(|old| old.id == node) {
            Some(old) => {
                (status.is_draining, status.operation) = (old.is_draining, old.operation);
                *old = status;
            }
            None => self.state.nodes.push(status),
        }
    }

    fn on_restored(&mut self, status: &NodeStatus) {
        self.gateway.open(status.id, &status.admin, self.world);
        self.modify(status.id, |status| status.fault = None);
    }

    fn modify(&mut self, node: NodeId, change: impl FnOnce(&mut NodeStatus)) {
        if let Some(status) = self.state.nodes.iter_mut().find(|status| status.id == node) {
            change(status);
        }
    }

    /// Adds an entry to the timeline, and returns its text.
    pub(super) fn record(&mut self, tone: Tone, text: String) -> String {
        self.state.record(self.load.recorder().now(), tone, text.clone());
        text
    }

    /// Returns an admin client that uses any responsive node other than `node`.
    fn operator(&self, node: NodeId) -> Operator {
        let others = self.state.nodes.iter().filter(|other| other.id != node);
        self.nodes.operator(others.map(|other| other.admin.as_str()).collect::<Vec<_>>().join(","))
    }

    /// Starts an operation, which cancels the node's previous one. Returns a description.
    fn begin(
        &mut self,
        node: NodeId,
        operation: Operation,
        work: impl Future<Output = Result<(), LabError>> + 'static,
    ) -> String {
        self.operations.insert(node, Box::pin(work));
        self.modify(node, |status| status.operation = Some(operation));
        match operation {
            Operation::Join => format!("added node {node}; partitions move to it once it is ready"),
            Operation::Drain => format!("started to drain node {node}"),
            Operation::Undrain => format!("started to undrain node {node}"),
            Operation::Evacuate => format!("started to remove node {node}"),
            Operation::Unregister => format!("node {node} is empty and is stopping"),
            Operation::Wipe => format!("started to wipe the disk of node {node}"),
        }
    }

    /// Waits until an operation ends, and handles its result. Cancelling the call does not affect the operations.
    pub(super) async fn finish_operation(&mut self) {
        let (node, result) = poll_fn(|cx| {
            let ended = self.operations.iter_mut().find_map(|(node, work)| match work.as_mut().poll(cx) {
                Poll::Ready(result) => Some((*node, result)),
                Poll::Pending => None,
            });
            ended.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        self.operations.remove(&node);
        let Some(operation) = self.state.node(node).and_then(|status| status.operation) else { return };
        self.modify(node, |status| status.operation = None);
        let (tone, text) = match result.and_then(|()| self.on_completed(node, operation)) {
            Ok(text) => (Tone::Good, text),
            Err(error) => (Tone::Warning, format!("node {node} stopped {}: {}", operation.label(), error.first_line())),
        };
        self.record(tone, text);
    }

    fn on_completed(&mut self, node: NodeId, operation: Operation) -> Result<String, LabError> {
        Ok(match operation {
            Operation::Join => format!("node {node} has joined and has its replicas; leaders follow soon"),
            Operation::Drain => format!("drained node {node}"),
            Operation::Undrain => format!("node {node} accepts leaders and replicas again"),
            Operation::Wipe => format!("wiped the disk of node {node}"),
            Operation::Evacuate => {
                // The node is empty, so a kill loses nothing. It also works if the node is paused or cut off.
                let exit = self.nodes.kill(node);
                let operator = self.operator(node);
                let wipe = self.nodes.wipe(node);
                self.gateway.close(node);
                self.modify(node, |status| status.fault = Some(FaultReport::Stopped));
                self.begin(node, Operation::Unregister, async move {
                    exit.await?;
                    operator.unregister(node).await?;
                    wipe.await
                })
            }
            Operation::Unregister => {
                self.state.nodes.retain(|status| status.id != node);
                if self.state.selected == Some(node) {
                    self.state.selected = self.state.nodes.first().map(|status| status.id);
                }
                self.nodes.forget(node)?;
                format!("removed node {node} from the cluster")
            }
        })
    }

    /// Restarts a node that was stopped from outside the lab, and treats any other exit as a kill.
    pub(super) async fn supervise(&mut self) -> Result<(), LabError> {
        match self.nodes.supervise() {
            Ok(None) => {}
            Ok(Some(node)) => {
                self.on_started(node);
                self.record(Tone::Neutral, format!("restarted node {node}, which was stopped from outside the lab"));
            }
            Err(LabError::NodeExited { node, status, .. }) => {
                self.record(Tone::Bad, format!("node {node} exited unexpectedly ({status})"));
                self.fail(node, FaultReport::Killed).await?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn observe(&mut self) {
        for status in &mut self.state.nodes {
            status.has_started |= self.gateway.is_ready(status.id);
        }
        self.observer.update(&mut self.state, self.nodes, self.load);
    }

    /// Adds a bar to the latency graph.
    pub(super) fn sample(&mut self) {
        self.observer.sample(&mut self.state, self.load);
    }
}

/// Returns the reason why an action is not possible for a node, or `None` if it is possible.
fn refusal(action: Action, status: &NodeStatus, lab: &LabState) -> Option<String> {
    use Action::{Cut, Drain, Kill, Move, Pause, Reconnect, Remove, Restart, Resume, Undrain, Wipe};
    let node = status.id;
    let state = status.state();
    let reason = match (action, status.operation) {
        (Restart | Move, Some(operation @ (Operation::Wipe | Operation::Unregister)))
        | (Undrain, Some(operation @ (Operation::Wipe | Operation::Unregister | Operation::Join)))
        | (Drain | Remove | Wipe, Some(operation)) => format!("is still {}", operation.label()),
        (Kill, _) if state == NodeState::Killed => "is already killed".to_owned(),
        (Pause | Cut, _) if status.fault.is_some() => format!("is {}", status.fault?),
        (Restart | Move | Wipe, _) if state != NodeState::Killed => "must be killed first".to_owned(),
        (Resume, _) if state != NodeState::Paused => "is not paused".to_owned(),
        (Reconnect, _) if state != NodeState::CutOff => "is not cut off".to_owned(),
        (Drain, _) if status.is_drained() => "is already drained".to_owned(),
        (Undrain, _) if !status.is_drained() => "is not drained".to_owned(),
        (Drain | Undrain | Remove, _) if !lab.has_quorum() => "cannot be changed while the quorum is lost".to_owned(),
        (Remove, _) if !lab.has_spare_node(node) => {
            format!("cannot leave, because the replicas need {REPLICAS} other nodes; add a node first")
        }
        _ => return None,
    };
    Some(format!("node {node} {reason}"))
}
