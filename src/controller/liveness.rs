//! Detects failed nodes and decides when to fence them.
//!
//! Direct evidence of a failure fences a node quickly, and the session timeout is only the fallback. Fencing too early
//! moves leaders but never loses records, so little evidence is required:
//!
//! | Observed by the active controller                                       | Fenced after           |
//! |-------------------------------------------------------------------------|------------------------|
//! | the session stream broke, and the peer port refused two connections     | immediately            |
//! | the node closed its stream gracefully                                   | immediately            |
//! | the stream broke and was not reopened, and another node lost its stream | `broken_stream`        |
//! | no heartbeat, and probes by the controller and two other nodes failed   | `corroborated_silence` |
//! | no heartbeat                                                            | `session_timeout`      |
//!
//! A restarted node also fences its previous incarnation when it registers (`nodes.rs`).
//!
//! A node that has been silent for `suspect_after` is probed by this controller and by every connected node. A paused
//! or isolated process responds to none of the probes, while a slow one responds to some. Any response is a sign of
//! life, although only heartbeats renew the session. An accepted connection is not, because the kernel accepts it.
//!
//! Three safeguards cover the case that the controller itself is at fault:
//! - After a late tick, silence is measured from that tick, because the controller was not processing heartbeats.
//! - If more than half of the nodes (and at least two) go silent together, the likely cause is the controller's own
//!   network. During such an outage, no node is fenced for silence until a quorum has confirmed this controller twice.
//! - A verdict is only a request to fence. The controller decides each one with the earlier ones already applied.
//!
//! The caller supplies the time, and this state is not replicated. Every controller tracks liveness, so that a new
//! active controller already knows which nodes are alive.

use crate::base::ids::NodeId;
use crate::base::time::Millis;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// How many connections a node's cluster-internal port must refuse before the controller considers the node dead.
const MIN_REFUSED_CONNECTS: u32 = 2;
/// How many other nodes must report a silent node as unreachable before it can be fenced ahead of its session timeout.
const MIN_PEER_REPORTS: usize = 2;
/// If most nodes go silent at once, the controller itself may be cut off. It then fences them only after a Raft quorum
/// has confirmed its leadership this many times. The confirmations need not arrive in consecutive ticks.
const MIN_CONFIRMATIONS: u32 = 2;

/// The timeouts of the failure detector.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailureDetectorConfig {
    /// How long a node may send no heartbeat before the controller and the other nodes check whether it is reachable.
    pub suspect_after: Duration,
    /// How long after a node's controller connection breaks it is fenced, if any peer also reports it unreachable.
    pub broken_stream: Duration,
    /// How long a node may send no heartbeat and answer no reachability check before it is fenced. This applies only if
    /// the controller and at least two other nodes have all failed to reach it.
    pub corroborated_silence: Duration,
    /// How long a node may be silent before it is fenced without other evidence (`broker.session.timeout.ms`).
    pub session_timeout: Duration,
    /// The interval between calls to `Liveness::tick`.
    pub tick: Duration,
    /// If the periodic liveness check is later than this, the controller assumes it stalled and restarts all timeouts.
    pub max_tick_delay: Duration,
    /// How long a report that a node is unreachable counts as evidence of its failure.
    pub report_ttl: Duration,
    /// Nodes that go silent within this time of each other are treated as part of the same outage.
    pub outage_window: Duration,
}

impl Default for FailureDetectorConfig {
    fn default() -> Self {
        Self {
            suspect_after: Duration::from_millis(400),
            broken_stream: Duration::from_millis(250),
            corroborated_silence: Duration::from_millis(600),
            session_timeout: Duration::from_millis(3000),
            tick: Duration::from_millis(50),
            max_tick_delay: Duration::from_millis(200),
            report_ttl: Duration::from_millis(2000),
            outage_window: Duration::from_millis(2000),
        }
    }
}

impl FailureDetectorConfig {
    /// Returns the timeouts for a value of `broker.session.timeout.ms`.
    ///
    /// An operator raises that setting so that a paused node stays in the cluster. A paused node also fails the probes
    /// of its peers, so the time after which their reports suffice must grow with it.
    pub fn for_session_timeout(session_timeout: Duration) -> Self {
        let defaults = Self::default();
        let corroborated_silence = defaults.corroborated_silence.max(session_timeout / 5);
        Self { session_timeout, corroborated_silence, ..defaults }
    }
}

/// A decision to fence a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FenceVerdict {
    pub node: NodeId,
    pub reason: FenceReason,
    /// The time since the node's last heartbeat.
    pub silence: Duration,
}

/// The evidence that caused a node to be fenced.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FenceReason {
    Goodbye,
    ConnectionRefused,
    StreamBroken,
    SilenceCorroborated,
    SessionTimeout,
}

impl FenceReason {
    pub(crate) const ALL: [Self; 5] =
        [Self::Goodbye, Self::ConnectionRefused, Self::StreamBroken, Self::SilenceCorroborated, Self::SessionTimeout];

    /// Returns a stable, machine-readable name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Goodbye => "controlled_shutdown",
            Self::ConnectionRefused => "connection_refused",
            Self::StreamBroken => "disconnected",
            Self::SilenceCorroborated => "unresponsive",
            Self::SessionTimeout => "session_timeout",
        }
    }
}

impl fmt::Display for FenceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Goodbye => "the node closed its session",
            Self::ConnectionRefused => "the node disconnected and its port refuses connections",
            Self::StreamBroken => "the node disconnected from both the controller and another node",
            Self::SilenceCorroborated => "the node did not respond to the controller or to two other nodes",
            Self::SessionTimeout => "the node's session timed out",
        })
    }
}

/// The failure detector of one controller. It tracks each node's heartbeats and decides which nodes to fence.
#[derive(Clone, Debug)]
pub(crate) struct Liveness {
    config: FailureDetectorConfig,
    sessions: BTreeMap<NodeId, NodeSession>,
    last_tick: Option<Millis>,
    /// When this controller last resumed after being stalled. Heartbeats missed before this time do not count.
    trusted_since: Millis,
    /// While most nodes send no heartbeats, counts how often the Raft quorum has confirmed this controller as leader.
    outage: Option<u32>,
}

#[derive(Clone, Debug)]
struct NodeSession {
    last_heartbeat: Millis,
    stream: StreamState,
    /// When the node last answered a reachability check from this controller or from another node.
    last_response: Millis,
    /// When the node last failed to answer a reachability check from this controller.
    failed_probe: Option<Millis>,
    /// The other nodes that reported this node as unreachable, with the time of each report.
    reports: BTreeMap<NodeId, Millis>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StreamState {
    Open,
    Closed,
    Broken { since: Millis, refused: u32 },
}

impl Liveness {
    pub fn new(config: FailureDetectorConfig) -> Self {
        Self { config, sessions: BTreeMap::new(), last_tick: None, trusted_since: Millis(0), outage: None }
    }

    /// Starts tracking an unfenced node, so that a node that never contacts this controller still times out.
    pub fn track(&mut self, node: NodeId, now: Millis) {
        self.sessions.entry(node).or_insert_with(|| NodeSession::new(now));
    }

    /// Stops tracking a fenced or removed node until its next heartbeat.
    pub fn forget(&mut self, node: NodeId) {
        self.sessions.remove(&node);
    }

    /// Records that the node sent a heartbeat or reconnected, and clears all evidence that it has failed.
    pub fn on_heartbeat(&mut self, node: NodeId, now: Millis) {
        self.sessions.insert(node, NodeSession::new(now));
    }

    /// Records that a node's heartbeat connection closed or broke, even if the node is not being tracked yet.
    pub fn on_stream_closed(&mut self, node: NodeId, graceful: bool, now: Millis) {
        let session = self.sessions.entry(node).or_insert_with(|| NodeSession::new(now));
        session.stream = if graceful { StreamState::Closed } else { StreamState::Broken { since: now, refused: 0 } };
    }

    /// Records that the node refused a connection to its cluster-internal port, which suggests that its process died.
    pub fn on_probe_refused(&mut self, node: NodeId) {
        if let Some(NodeSession { stream: StreamState::Broken { refused, .. }, .. }) = self.sessions.get_mut(&node) {
            *refused += 1;
        }
    }

    /// Records that the node accepted a connection to its cluster-internal port. Resets its count of refusals.
    pub fn on_probe_accepted(&mut self, node: NodeId) {
        if let Some(NodeSession { stream: StreamState::Broken { refused, .. }, .. }) = self.sessions.get_mut(&node) {
            *refused = 0;
        }
    }

    /// Records that the node answered a reachability check, whether sent by this controller or by any other node.
    pub fn on_probe_response(&mut self, node: NodeId, now: Millis) {
        if let Some(session) = self.sessions.get_mut(&node) {
            session.last_response = now;
        }
    }

    /// Records that the node did not answer a reachability check from this controller.
    pub fn on_probe_failed(&mut self, node: NodeId, now: Millis) {
        if let Some(session) = self.sessions.get_mut(&node) {
            session.failed_probe = Some(now);
        }
    }

    /// Records that `reporter` cannot reach node `lost`, because their connection broke or a reachability check failed.
    pub fn on_peer_report(&mut self, reporter: NodeId, lost: NodeId, now: Millis) {
        if reporter != lost
            && let Some(session) = self.sessions.get_mut(&lost)
        {
            session.reports.insert(reporter, now);
        }
    }

    /// Returns the nodes that have sent no heartbeat for so long that their reachability should be checked.
    pub fn suspects(&self, now: Millis) -> Vec<NodeId> {
        let is_silent = |session: &NodeSession| now.since(self.alive_at(session)) >= self.config.suspect_after;
        self.sessions.iter().filter(|(_, session)| is_silent(session)).map(|(node, _)| *node).collect()
    }

    /// Returns the nodes to fence. A failed node is returned on every call until it sends a heartbeat or is untracked.
    ///
    /// `confirmed` is true if a quorum has confirmed this controller as leader since the last tick.
    pub fn tick(&mut self, now: Millis, confirmed: bool) -> Vec<FenceVerdict> {
        // A late tick means that this controller was stalled, and heartbeats may be waiting unread. Counting that time
        // as silence would fence healthy nodes.
        let late = self.last_tick.is_some_and(|last| now.since(last) > self.config.tick + self.config.max_tick_delay);
        if late {
            self.trusted_since = now;
        }
        self.last_tick = Some(now);

        // Look at all nodes together first, because an outage suspends the verdicts that rest on silence.
        self.detect_outage(now, confirmed);
        let verdict = |(node, session): (&NodeId, &NodeSession)| {
            let silence = now.since(session.last_heartbeat);
            Some(FenceVerdict { node: *node, reason: self.evaluate(session, now)?, silence })
        };
        self.sessions.iter().filter_map(verdict).collect()
    }

    fn evaluate(&self, session: &NodeSession, now: Millis) -> Option<FenceReason> {
        let config = &self.config;

        // A closed stream or a refused connection is direct evidence, which counts even during an outage. A stream that
        // only broke may be a fault of one link, so another node must have lost contact too.
        match session.stream {
            StreamState::Closed => return Some(FenceReason::Goodbye),
            StreamState::Broken { refused: MIN_REFUSED_CONNECTS.., .. } => return Some(FenceReason::ConnectionRefused),
            StreamState::Broken { since, .. } => {
                let expired = now.since(since.max(self.trusted_since)) >= config.broken_stream;
                if expired && session.count_reports(now, config.report_ttl) >= 1 {
                    return Some(FenceReason::StreamBroken);
                }
            }
            StreamState::Open => {}
        }

        // The remaining evidence is silence, which looks the same if this controller is the one that is cut off.
        if self.outage.is_some_and(|confirmations| confirmations < MIN_CONFIRMATIONS) {
            return None;
        }

        // Failed probes from several nodes rule out a single broken link, so there is no need to wait for the timeout.
        if self.is_corroborated(session, now) {
            return Some(FenceReason::SilenceCorroborated);
        }
        (self.silence(session, now) >= config.session_timeout).then_some(FenceReason::SessionTimeout)
    }

    /// Returns whether three conditions all hold: the node has been unresponsive for `corroborated_silence`, this
    /// controller has failed to reach it, and at least two other nodes have reported it unreachable.
    fn is_corroborated(&self, session: &NodeSession, now: Millis) -> bool {
        let alive_at = self.alive_at(session);
        let elapsed = now.since(alive_at);
        elapsed >= self.config.corroborated_silence
            && session.failed_probe.is_some_and(|failed_probe| failed_probe > alive_at)
            && session.count_reports(now, self.config.report_ttl.min(elapsed)) >= MIN_PEER_REPORTS
    }

    /// Returns when the node last sent a heartbeat or answered a reachability check. If this controller has stalled
    /// since then, returns when the controller resumed instead.
    fn alive_at(&self, session: &NodeSession) -> Millis {
        session.last_heartbeat.max(session.last_response).max(self.trusted_since)
    }

    /// Returns how long the node has sent no heartbeat. Ignores the time before the controller's last stall.
    fn silence(&self, session: &NodeSession, now: Millis) -> Duration {
        now.since(session.last_heartbeat.max(self.trusted_since))
    }

    /// Detects whether most nodes stopped sending heartbeats at once, which suggests that this controller is cut off.
    /// While that lasts, counts how often the Raft quorum confirms that this controller is still the leader.
    fn detect_outage(&mut self, now: Millis, confirmed: bool) {
        let silent = self.count_silent(now);
        let too_many = silent > 1 && silent * 2 > self.sessions.len();
        self.outage = match (too_many, self.outage) {
            (false, _) => None,
            (true, None) => Some(0),
            (true, Some(confirmations)) => Some(confirmations + u32::from(confirmed)),
        };
    }

    /// Counts the nodes that are still connected but stopped sending heartbeats at about the same time as each other.
    fn count_silent(&self, now: Millis) -> usize {
        let is_silent = |session: &&NodeSession| {
            session.stream == StreamState::Open && self.silence(session, now) >= self.config.corroborated_silence
        };
        let heartbeats: Vec<Millis> = self.sessions.values().filter(is_silent).map(|it| it.last_heartbeat).collect();
        let latest = heartbeats.iter().max().copied().unwrap_or_default();
        heartbeats.into_iter().filter(|heartbeats| latest.since(*heartbeats) <= self.config.outage_window).count()
    }
}

impl NodeSession {
    fn new(now: Millis) -> Self {
        let reports = BTreeMap::new();
        Self { last_heartbeat: now, stream: StreamState::Open, last_response: now, failed_probe: None, reports }
    }

    fn count_reports(&self, now: Millis, ttl: Duration) -> usize {
        self.reports.values().filter(|at| now.since(**at) <= ttl).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_session_timeout_tolerates_longer_pauses() {
        let config = |session_ms| FailureDetectorConfig::for_session_timeout(Duration::from_millis(session_ms));
        assert_eq!(config(3_000), FailureDetectorConfig::default());
        assert_eq!(config(15_000).corroborated_silence, Duration::from_secs(3));

        // The peers need this long to probe a silent node, however short the session is.
        assert_eq!(config(1_000).corroborated_silence, Duration::from_millis(600));
    }
}
