//! Tracks broker sessions, and fences nodes that have failed.
//!
//! Every broker keeps a stream open to every controller, so a newly active controller already knows which nodes are
//! alive. This task passes session events to the failure detector in `controller::liveness`, probes nodes whose streams
//! break, and submits `Fence` commands while this controller is the leader.
//!
//! If a node has several streams, the one with the latest heartbeat counts, but only if it belongs to the node's newest
//! registration. Fencing always applies to the registration in the metadata image.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic::Status;
use tracing::{debug, info, warn};

use super::probes::{PROBE_ATTEMPTS, PortStatus, SuspectProber, SuspectsReceiver, probe_port};
use super::stats::{FailoverStats, LastContacts};
use crate::base::executor::BoxFuture;
use crate::base::ids::{BrokerEpoch, ClusterIdentity, NodeId};
use crate::base::network::Network;
use crate::base::time::Millis;
use crate::controller::liveness::{FailureDetectorConfig, FenceReason, FenceVerdict, Liveness};
use crate::controller::{Command, Fence};
use crate::grpc::controller as proto;
use crate::metadata::nodes::Node;
use crate::peer_transport::LivenessResult;
use crate::quorum::active::decision_loop::{PendingCommand, internal_origin};
use crate::quorum::image::ImageReceiver;
use crate::quorum::raft::handle::{LeaderTerm, Quorum};
use proto::session_request::Message;

/// Delay before probing a node's port again, if the connection to the node broke but the port was still open. The node
/// may have died anyway: the kernel can close a dead process's listening socket after its other sockets.
const PORT_PROBE_RETRY: Duration = Duration::from_millis(10);

/// The id of a session stream, which is the gRPC stream on which a node sends heartbeats to a controller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SessionId(pub u64);

/// An event from a session stream. Opening the stream counts as its first heartbeat.
pub(crate) enum SessionEvent {
    Heartbeat(StreamInfo),
    Unreachable { reporter: NodeId, nodes: Vec<NodeId> },
    Reachable { nodes: Vec<NodeId> },
    Closed { node: NodeId, stream: SessionId, graceful: bool },
}

/// A session stream's id, and the node identity from its `Hello` message.
#[derive(Clone)]
pub(crate) struct StreamInfo {
    node: NodeId,
    stream: SessionId,
    epoch: BrokerEpoch,
    address: Arc<str>,
}

/// A connection attempt that checks whether a node is still running after its heartbeat stream broke.
type PortProbe = BoxFuture<'static, (NodeId, SessionId, PortStatus)>;

/// The task that processes the events of all session streams on one controller.
pub(crate) struct SessionMonitor {
    pub network: Arc<dyn Network>,
    pub quorum: Quorum,
    pub image: ImageReceiver,
    pub contacts: LastContacts,
    pub commands: mpsc::Sender<PendingCommand>,
    pub events: mpsc::Receiver<SessionEvent>,
    pub prober: SuspectProber,
    pub failovers: FailoverStats,
    pub detector_config: FailureDetectorConfig,
}

/// The mutable state of the task that tracks brokers' heartbeat streams and fences failed brokers.
struct MonitorState {
    started: Instant,
    liveness: Liveness,
    /// The stream that sent each node's latest heartbeat.
    streams: BTreeMap<NodeId, StreamInfo>,
    /// When each node's latest heartbeat arrived, and the Raft term and leader at that time.
    heartbeats: BTreeMap<NodeId, (Instant, LeaderTerm)>,
    /// The nodes with a `Fence` command in flight.
    fencing: BTreeSet<NodeId>,
    /// When a tick last found that a quorum had acknowledged this node as Raft leader. The next tick counts only
    /// acknowledgements from after this time, because an older one does not show that this node can still reach the
    /// other controllers.
    confirmed_at: Instant,
}

impl SessionMonitor {
    pub async fn run(mut self) {
        let mut state = MonitorState {
            started: Instant::now(),
            liveness: Liveness::new(self.detector_config),
            streams: BTreeMap::new(),
            heartbeats: BTreeMap::new(),
            fencing: BTreeSet::new(),
            confirmed_at: Instant::now(),
        };
        let mut leader_term = self.quorum.leader_term();
        let mut probes: FuturesUnordered<PortProbe> = FuturesUnordered::new();
        let mut fences: FuturesUnordered<BoxFuture<'static, NodeId>> = FuturesUnordered::new();
        let mut tick = interval(self.detector_config.tick);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                // Process events before ticks, so that a heartbeat that has already arrived prevents fencing.
                event = self.events.recv() => match event {
                    Some(event) => probes.extend(self.on_event(&mut state, event)),
                    None => return,
                },
                Some((node, stream, status)) = probes.next(), if !probes.is_empty() => {
                    if state.on_port_probe(node, stream, status) {
                        fences.extend(self.fence_failed_nodes(&mut state));
                    } else {
                        // A dying process may still accept connections briefly, so probe again.
                        let delay = PORT_PROBE_RETRY;
                        probes.extend(self.schedule_probe(&state, node, stream, delay));
                    }
                }
                (node, result) = self.prober.next() => {
                    state.on_suspect_probe(node, result);
                    fences.extend(self.fence_failed_nodes(&mut state));
                }
                Some(node) = fences.next(), if !fences.is_empty() => drop(state.fencing.remove(&node)),
                // A new leader acts immediately on the failures that it observed as a follower.
                is_running = self.quorum.leader_term_changed(leader_term) => {
                    if !is_running {
                        return;
                    }
                    leader_term = self.quorum.leader_term();
                    fences.extend(self.fence_failed_nodes(&mut state));
                }
                _ = tick.tick() => {
                    self.track_unfenced(&mut state);
                    fences.extend(self.fence_failed_nodes(&mut state));
                    self.probe_suspects(&state);
                }
            }
        }
    }

    /// Handles an event on a heartbeat stream. If the stream broke, returns a probe to check if the node is alive.
    fn on_event(&mut self, state: &mut MonitorState, event: SessionEvent) -> Option<PortProbe> {
        let now = state.now();
        match event {
            SessionEvent::Heartbeat(info) => {
                if state.streams.get(&info.node).is_none_or(|current| current.epoch <= info.epoch) {
                    self.on_heartbeat(state, info, now);
                }
            }
            SessionEvent::Unreachable { reporter, nodes } => {
                nodes.into_iter().for_each(|lost| state.liveness.on_peer_report(reporter, lost, now));
            }
            SessionEvent::Reachable { nodes } => {
                nodes.into_iter().for_each(|found| state.liveness.on_probe_response(found, now))
            }
            SessionEvent::Closed { node, stream, graceful }
                if state.is_current_stream(node, stream) && self.has_latest_epoch(state, node) =>
            {
                debug!(event = "session.closed", %node, graceful, "session stream closed");
                self.contacts.remove(node);
                state.liveness.on_stream_closed(node, graceful, now);
                return if graceful { None } else { self.schedule_probe(state, node, stream, Duration::ZERO) };
            }
            SessionEvent::Closed { .. } => {}
        }
        None
    }

    /// Returns a probe that checks after `delay` whether `node` is alive, or `None` if it has reconnected or is fenced.
    fn schedule_probe(
        &self,
        state: &MonitorState,
        node: NodeId,
        stream: SessionId,
        delay: Duration,
    ) -> Option<PortProbe> {
        let current = state.streams.get(&node).filter(|current| current.stream == stream)?;
        if self.image.borrow().nodes().get(node).is_some_and(Node::is_fenced) {
            return None;
        }
        let network = Arc::clone(&self.network);
        let address = current.address.to_string();
        Some(Box::pin(async move {
            sleep(delay).await;
            (node, stream, probe_port(network, address).await)
        }))
    }

    fn on_heartbeat(&mut self, state: &mut MonitorState, info: StreamInfo, now: Millis) {
        let node = info.node;
        self.contacts.record(node, info.epoch);
        state.streams.insert(node, info);
        state.heartbeats.insert(node, (Instant::now(), self.quorum.leader_term()));
        if self.has_latest_epoch(state, node) {
            self.prober.on_heartbeat(node);
            state.liveness.on_heartbeat(node, now);
        }
    }

    /// Returns whether the node's heartbeats carry its latest broker epoch. Heartbeats with an older epoch are ignored.
    fn has_latest_epoch(&self, state: &MonitorState, node: NodeId) -> bool {
        let registered = self.image.borrow().nodes().get(node).map(|node| node.epoch);
        let stream_epoch = state.streams.get(&node).map(|current| current.epoch);
        stream_epoch >= registered
    }

    /// Makes the failure detector expect heartbeats from exactly the unfenced nodes.
    fn track_unfenced(&self, state: &mut MonitorState) {
        let now = state.now();
        for node in self.image.borrow().nodes().iter() {
            if node.is_fenced() {
                state.liveness.forget(node.id);
            } else {
                state.liveness.track(node.id, now);
            }
        }
    }

    /// Probes nodes that have missed heartbeats. Standby controllers do this too, to be ready for a failover.
    fn probe_suspects(&mut self, state: &MonitorState) {
        let suspects = state.liveness.suspects(state.now());
        let image = self.image.borrow();
        let address = |node| image.nodes().get(node).map(|known| (node, known.registration.peer_address.clone()));
        self.prober.probe(suspects.into_iter().filter_map(address).collect());
    }

    /// Runs the failure detector and, if this controller is the leader, fences the nodes that it reports.
    fn fence_failed_nodes(&self, state: &mut MonitorState) -> Vec<BoxFuture<'static, NodeId>> {
        let confirmed = self.quorum.confirmed_since(state.confirmed_at);
        if confirmed {
            state.confirmed_at = Instant::now();
        }
        let verdicts = state.liveness.tick(state.now(), confirmed);
        if !self.quorum.leader_term().is_leader {
            return Vec::new();
        }
        verdicts.into_iter().filter_map(|verdict| self.fence(state, verdict)).collect()
    }

    /// Returns the time since the node's last heartbeat. Returns `None` if that arrived before this controller was
    /// elected, because the time would then include the election.
    fn detection_ms(&self, state: &MonitorState, node: NodeId) -> Option<u32> {
        let (received_at, leader_term) = state.heartbeats.get(&node)?;
        let is_current = *leader_term == self.quorum.leader_term() && self.has_latest_epoch(state, node);
        received_at.elapsed().as_millis().try_into().ok().filter(|_| is_current)
    }

    fn fence(&self, state: &mut MonitorState, verdict: FenceVerdict) -> Option<BoxFuture<'static, NodeId>> {
        let FenceVerdict { node, reason, silence: silent } = verdict;
        let epoch = self.image.borrow().nodes().get(node).filter(|known| !known.is_fenced())?.epoch;
        if !state.fencing.insert(node) {
            return None;
        }
        let (responder, decided) = oneshot::channel();
        let command = Command::Fence(Fence { node, epoch });
        let mut origin = internal_origin("Fence");
        origin.reason = match reason {
            FenceReason::Goodbye => "controlled shutdown".to_owned(),
            FenceReason::ConnectionRefused => "connection refused".to_owned(),
            FenceReason::StreamBroken => "disconnected, and reported unreachable by another node".to_owned(),
            FenceReason::SilenceCorroborated => "no heartbeat, and no response to probes".to_owned(),
            FenceReason::SessionTimeout => format!("session timed out after {:.1} s", silent.as_secs_f64()),
        };
        origin.detection_ms = self.detection_ms(state, node).filter(|_| reason != FenceReason::Goodbye);
        let pending = PendingCommand { command: Arc::new(command), origin, attempt: None, responder: Some(responder) };
        if self.commands.try_send(pending).is_err() {
            state.fencing.remove(&node);
            return None; // the queue is full; the next tick reports the node again
        }
        if reason == FenceReason::Goodbye {
            info!(event = "node.fencing", %node, %epoch, %reason, "started fencing a node that shut down");
        } else {
            warn!(event = "node.fencing", %node, %epoch, %reason, "started fencing a node that failed");
        }
        let failovers = self.failovers.clone();
        let detected_at = Instant::now();
        Some(Box::pin(async move {
            match decided.await {
                Ok(Ok(_)) => failovers.record(reason, silent + detected_at.elapsed()),
                Ok(Err(error)) => warn!(event = "node.fencing_failed", %node, %error, "failed to fence a node"),
                Err(_) => {} // the controller is shutting down
            }
            node
        }))
    }
}

impl MonitorState {
    /// Returns the current time on the failure detector's clock.
    fn now(&self) -> Millis {
        Millis(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn is_current_stream(&self, node: NodeId, stream: SessionId) -> bool {
        self.streams.get(&node).is_some_and(|current| current.stream == stream)
    }

    /// Records the result of a test connection to a node's port. Returns whether it shows that the node is dead.
    fn on_port_probe(&mut self, node: NodeId, stream: SessionId, status: PortStatus) -> bool {
        debug!(event = "session.probed", %node, %status, "probed the port of a disconnected node");
        if !self.is_current_stream(node, stream) {
            return false; // the node has already reconnected
        }
        match status {
            PortStatus::Refused => (0..PROBE_ATTEMPTS).for_each(|_| self.liveness.on_probe_refused(node)),
            PortStatus::Open => self.liveness.on_probe_accepted(node),
            PortStatus::Unknown => {}
        }
        status == PortStatus::Refused
    }

    /// Records the result of probing a node that missed heartbeats.
    fn on_suspect_probe(&mut self, node: NodeId, result: LivenessResult) {
        debug!(event = "session.indirect_probe_completed", %node, %result, "probed a node that missed heartbeats");
        match result {
            LivenessResult::Alive => self.liveness.on_probe_response(node, self.now()),
            LivenessResult::Unresponsive => self.liveness.on_probe_failed(node, self.now()),
            LivenessResult::Unknown => {}
        }
    }
}

/// The controller's end of a node's heartbeat stream. It runs when gRPC polls for responses, not as its own task.
pub(crate) struct Session<S> {
    pub requests: S,
    pub quorum: Quorum,
    pub events: mpsc::Sender<SessionEvent>,
    /// The nodes that have missed heartbeats. The controller asks the brokers to probe these nodes.
    pub suspects: SuspectsReceiver,
    pub stream: SessionId,
    pub session_timeout: Duration,
    pub cluster: ClusterIdentity,
    /// Set once the node has sent `Hello`.
    pub open: Option<OpenSession>,
}

/// The state of an open heartbeat stream. Dropping it reports the stream as closed, however the stream ended.
pub(crate) struct OpenSession {
    info: StreamInfo,
    graceful: bool,
    /// A reserved slot in the event queue, so that `Closed` can be sent even if the queue is full.
    permit: Option<mpsc::OwnedPermit<SessionEvent>>,
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        let node = self.info.node;
        let stream = self.info.stream;
        if let Some(permit) = self.permit.take() {
            permit.send(SessionEvent::Closed { node, stream, graceful: self.graceful });
        }
    }
}

impl<S: Stream<Item = Result<proto::SessionRequest, Status>> + Unpin> Session<S> {
    pub fn into_responses(self) -> impl Stream<Item = Result<proto::SessionReply, Status>> {
        stream::try_unfold(self, |mut session| async move {
            let response = session.next().await?;
            Ok(response.map(|response| (response, session)))
        })
    }

    /// Waits for the next message to send to the node. Returns `None` once the stream has ended.
    async fn next(&mut self) -> Result<Option<proto::SessionReply>, Status> {
        tokio::select! {
            biased;
            request = self.requests.next() => {
                // A stream error also ends the session. Dropping `open` then sends the `Closed` event.
                let Some(Ok(proto::SessionRequest { message: Some(message) })) = request else { return Ok(None) };
                // A node that has just reported a probe result gets no new suspects until its next heartbeat.
                let is_probe_report = matches!(message, Message::UnreachableNodes(_) | Message::ReachableNodes(_));
                self.handle(message).await?;
                let suspects = if is_probe_report { Vec::new() } else { self.suspects.borrow().clone() };
                return Ok(Some(self.build_response(&suspects)));
            }
            // Send new suspects immediately instead of waiting for the next heartbeat.
            Ok(()) = self.suspects.changed() => {}
        }
        let suspects = self.suspects.borrow_and_update().clone();
        Ok(Some(self.build_response(&suspects)))
    }

    async fn handle(&mut self, message: Message) -> Result<(), Status> {
        let event = match (message, &mut self.open) {
            (Message::Hello(hello), None) => self.on_hello(hello).await?,
            (Message::Heartbeat(_), Some(open)) => SessionEvent::Heartbeat(open.info.clone()),
            (Message::UnreachableNodes(lost), Some(open)) => SessionEvent::Unreachable {
                reporter: open.info.node,
                nodes: lost.node_ids.into_iter().map(NodeId).collect(),
            },
            (Message::ReachableNodes(found), Some(_)) => {
                SessionEvent::Reachable { nodes: found.node_ids.into_iter().map(NodeId).collect() }
            }
            (Message::Goodbye(_), Some(open)) => {
                open.graceful = true;
                return Ok(());
            }
            (Message::Hello(_), Some(_)) => {
                return Err(Status::failed_precondition("the node sent a second Hello message in one session"));
            }
            (_, None) => return Err(Status::failed_precondition("a session must begin with a Hello message")),
        };
        self.events.send(event).await.map_err(|_| Status::unavailable("the controller is shutting down"))
    }

    async fn on_hello(&mut self, hello: proto::Hello) -> Result<SessionEvent, Status> {
        self.cluster.check_peer(&hello.cluster_id)?;
        let node = NodeId(hello.node_id);
        let epoch = BrokerEpoch(hello.broker_epoch);
        let info = StreamInfo { node, stream: self.stream, epoch, address: hello.peer_address.into() };
        let permit = self.events.clone().reserve_owned().await;
        let permit = permit.map_err(|_| Status::unavailable("the controller is shutting down"))?;
        self.open = Some(OpenSession { info: info.clone(), graceful: false, permit: Some(permit) });
        Ok(SessionEvent::Heartbeat(info))
    }

    fn build_response(&self, suspects: &[NodeId]) -> proto::SessionReply {
        let active = self.quorum.leader();
        proto::SessionReply {
            active: active.map(|member| proto::ControllerAddress { node_id: member.node.0, address: member.address }),
            session_timeout_ms: u32::try_from(self.session_timeout.as_millis()).unwrap_or(u32::MAX),
            is_confirmed_active: self.quorum.is_confirmed_leader(),
            suspects: suspects.iter().map(|node| node.0).collect(),
        }
    }
}
