//! The data that an explanation is built from, and the phrases that all explanations share.

use std::sync::Arc;

use super::timeline::{Cause, Event, Timeline, Watch};
use crate::admin::findings;
use crate::base::clock::WallMillis;
use crate::base::ids::NodeId;
use crate::grpc::admin::{Finding, QuorumStatus};
use crate::grpc::peer::FollowersReply;
use crate::grpc::words;
use crate::metadata::Image;
use crate::metadata::nodes::{BootKind, NodeState};

/// The severities of the statements that an explanation adds to the findings, as the API spells them.
pub(super) const INFO: &str = "info";
pub(super) const WARNING: &str = "warning";
pub(super) const CRITICAL: &str = "critical";

/// Everything that was gathered for one explanation.
#[derive(Default)]
pub(super) struct Inputs {
    pub image: Arc<Image>,
    pub now: WallMillis,
    /// The name of the explained resource, such as `topic orders`.
    pub subject: String,
    /// Whether the caller may describe the cluster. Other callers do not learn why a node is unavailable.
    pub sees_cluster: bool,
    /// Whether the caller may read the settings of the explained topic.
    pub sees_settings: bool,
    pub timeline: Timeline,
    pub quorum: QuorumStatus,
    /// The findings that the caller may see, and the one about a lost quorum.
    pub findings: Vec<findings::Finding>,
    /// The reply of the explained partition's leader, or `None` if it gave none.
    pub followers: Option<FollowersReply>,
}

impl Inputs {
    pub fn events(&self, watch: &Watch) -> &[Event] {
        self.timeline.events.get(watch).map(Vec::as_slice).unwrap_or_default()
    }

    pub fn finding(&self, severity: &str, id: &str, sentence: String) -> Finding {
        let severity = severity.to_owned();
        let id = id.to_owned();
        Finding { severity, id, subject: self.subject.clone(), sentence, ..Default::default() }
    }

    /// Returns " since TIME", or as much of that as the history shows.
    pub fn since(&self, watch: &Watch) -> String {
        match (self.events(watch).first(), self.timeline.horizon) {
            (Some(event), _) => format!(" since {}", event.time.to_rfc3339()),
            (None, Some(time)) if !self.timeline.outdated.contains(watch) => {
                format!(" since before {}", time.to_rfc3339())
            }
            _ => String::new(),
        }
    }

    /// Returns " since TIME, because CAUSE", or as much of that as the history shows.
    pub fn since_because(&self, watch: &Watch) -> String {
        let event = self.events(watch).first();
        let is_start = event.is_some_and(|event| matches!(event.cause, Cause::Created | Cause::Restored));
        let word = if is_start { "when" } else { "because" };
        let cause = event.and_then(|event| self.describe_cause(event));
        format!("{}{}", self.since(watch), cause.map(|cause| format!(", {word} {cause}")).unwrap_or_default())
    }

    fn describe_cause(&self, event: &Event) -> Option<String> {
        let by = by(event);
        Some(match &event.cause {
            Cause::Registered(node, _) | Cause::Fenced(node) | Cause::ShutDown(node) | Cause::Removed(node)
                if !self.sees_cluster =>
            {
                format!("node {node} became unavailable")
            }
            Cause::Drained(node) | Cause::DiskFull(node) if !self.sees_cluster => {
                format!("the controller moved the leadership off node {node}")
            }
            Cause::Created => "the partition was created".to_owned(),
            Cause::Restored => format!("the topic was restored{by}"),
            Cause::Registered(node, boot) => format!("node {node} restarted{}", describe_boot(*boot)),
            Cause::Fenced(node) if event.origin.reason.is_empty() => format!("node {node} was fenced"),
            Cause::Fenced(node) => format!("node {node} was fenced ({})", event.origin.reason),
            Cause::ShutDown(node) => format!("node {node} was shut down"),
            Cause::Unfenced(node) => format!("node {node} became active"),
            Cause::Drained(node) => format!("node {node} was drained{by}"),
            Cause::DiskFull(node) => format!("a disk of node {node} was full"),
            Cause::Removed(node) => format!("node {node} was removed{by}"),
            Cause::ReplicaFailed(node) => format!("the replica on node {node} went offline"),
            Cause::ReplicaImpaired(node) => format!("node {node} reported a stalled disk or a damaged log"),
            Cause::LogsCompared => "the controller compared the replicas' logs".to_owned(),
            Cause::Reassigned => format!("the partition was reassigned{by}"),
            Cause::PreferredElection => format!("the preferred leader was elected{by}"),
            Cause::UncleanElection => format!("an unclean election was requested{by}"),
            Cause::Lagged => "the leader reported that it had not kept up".to_owned(),
            Cause::Configured(_) => format!("a setting was changed{by}"),
            Cause::Deleted | Cause::Other => return None,
        })
    }

    /// Returns a node's state, such as "fenced".
    pub fn state_of(&self, id: NodeId) -> &'static str {
        match self.image.nodes().get(id).map(|node| node.state) {
            Some(NodeState::Active) => "active",
            _ if !self.sees_cluster => "unavailable",
            Some(NodeState::Fenced) => "fenced",
            Some(NodeState::ShuttingDown) => "shutting down",
            None => "unregistered",
        }
    }

    /// Returns a clause such as "node 1 has been fenced since TIME (REASON)".
    pub fn describe_node(&self, id: NodeId) -> String {
        let watch = Watch::NodeState(id);
        if !self.sees_cluster {
            return format!("node {id} is {}", self.state_of(id));
        }
        let detail = match self.events(&watch).first().map(|event| (event, &event.cause)) {
            Some((event, Cause::Fenced(_))) if !event.origin.reason.is_empty() => format!(" ({})", event.origin.reason),
            Some((_, Cause::ShutDown(_))) => " (a controlled shutdown)".to_owned(),
            Some((_, Cause::Registered(..))) => " (it started then, and has not become active)".to_owned(),
            Some((event, Cause::Removed(_))) => format!(" (it was removed{})", by(event)),
            _ => String::new(),
        };
        let since = self.since(&watch);
        format!("node {id} {} {}{since}{detail}", verb_before(&since), self.state_of(id))
    }
}

impl Finding {
    pub(super) fn with_hint(self, hint: String) -> Self {
        Self { hint: Some(hint), ..self }
    }

    pub(super) fn with_nodes(self, nodes: &[NodeId]) -> Self {
        Self { node_ids: nodes.iter().map(|node| node.0).collect(), ..self }
    }

    pub(super) fn with_event(self, event: Option<&Event>) -> Self {
        Self { timestamp_ms: event.map(|it| it.time.0), origin: event.map(|it| it.origin.clone()), ..self }
    }
}

/// Returns the form of "to be" for a sentence that ends with the result of `Inputs::since`.
pub(super) fn verb_before(since: &str) -> &'static str {
    if since.is_empty() { "is" } else { "has been" }
}

/// Returns " by USER", or nothing if no client requested the change.
pub(super) fn by(event: &Event) -> String {
    let is_node = event.origin.principal == "broker";
    words::origin(&event.origin).filter(|_| !is_node).map(|who| format!(" by {who}")).unwrap_or_default()
}

pub(super) fn describe_boot(boot: BootKind) -> &'static str {
    match boot {
        BootKind::Clean => "",
        BootKind::ProcessCrash => " after a crash of its process",
        BootKind::MachineCrash => " without a record of a clean shutdown",
        BootKind::Outdated => " with a data directory that is new or an older copy",
    }
}
