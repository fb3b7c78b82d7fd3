//! Finds the changes in the metadata history that led to the current state, and classifies their causes.

use std::collections::{BTreeMap, BTreeSet};

use crate::admin::history::replay::Change;
use crate::admin::unclean::{has_compared_all_logs, is_unclean_election};
use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, NodeId, PartitionIndex, TopicId};
use crate::config::{ValueType, table};
use crate::grpc::admin::ChangeOrigin;
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::{BootKind, Node, NodeState};
use crate::metadata::partitions::Partition;
use crate::metadata::{Image, MetadataRecord};

/// The changes of one value, such as the restarts of a node, that an explanation lists. More would bury its findings.
const MAX_EXPLAINED_CHANGES: usize = 5;

/// A value in the metadata whose latest changes an explanation needs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Watch {
    Controller,
    NodeState(NodeId),
    Registration(NodeId),
    Draining(NodeId),
    Topic(String),
    TopicSettings(TopicId),
    Setting(ConfigScope, String),
    Leader(TopicId, PartitionIndex),
    OutOfSync(TopicId, PartitionIndex, NodeId),
}

fn find(image: &Image, topic: TopicId, index: PartitionIndex) -> Option<&Partition> {
    image.topics().get(topic)?.partition(index)
}

fn differ<'a, T: PartialEq>([old, new]: [&'a Image; 2], read: impl Fn(&'a Image) -> T) -> bool {
    read(old) != read(new)
}

impl Watch {
    /// Returns whether the watched value differs between two images.
    pub fn differs(&self, images: [&Image; 2]) -> bool {
        match self {
            Self::Controller => differ(images, |it| it.cluster().controller),
            Self::NodeState(id) => differ(images, |it| it.nodes().get(*id).map(|node| (node.epoch, node.state))),
            Self::Registration(id) => differ(images, |it| it.nodes().last_registration(*id).map(|node| node.epoch)),
            Self::Draining(id) => differ(images, |it| it.nodes().get(*id).is_some_and(|node| node.draining)),
            Self::Topic(name) => differ(images, |it| it.topics().named(name).map(|topic| topic.id)),
            Self::TopicSettings(id) => {
                differ(images, |it| it.configs().entries(&ConfigScope::Topic(*id)).collect::<Vec<_>>())
            }
            Self::Setting(scope, key) => {
                // The history replaces passwords with a placeholder.
                let is_secret = table::server_key(key).is_some_and(|key| key.kind == ValueType::Password);
                differ(images, |it| it.configs().value(scope, key).map(|value| if is_secret { "" } else { value }))
            }
            Self::Leader(topic, index) => differ(images, |it| find(it, *topic, *index).map(|it| it.state.leader)),
            Self::OutOfSync(topic, index, id) => {
                differ(images, |it| find(it, *topic, *index).is_some_and(|it| !it.only(*id).is_subset_of(it.state.isr)))
            }
        }
    }

    /// Returns whether an explanation lists several recent changes of this value, and not only the latest one.
    pub fn is_list(&self) -> bool {
        matches!(self, Self::Registration(_) | Self::Topic(_) | Self::TopicSettings(_))
    }

    /// Returns whether an explanation is incomplete without the latest change of this value, however old that is.
    pub fn needs_event(&self) -> bool {
        !matches!(self, Self::Registration(_) | Self::TopicSettings(_))
    }

    fn is_changed_by(&self, change: &Change) -> bool {
        match self {
            Self::Setting(wanted_scope, wanted) => change.records.iter().any(|record| {
                let MetadataRecord::ConfigSet { scope, key, .. } = record else { return false };
                scope == wanted_scope && key.as_str() == wanted.as_str()
            }),
            // Creating, deleting or restoring a topic does not count as a change of its settings.
            Self::TopicSettings(id) if change.before.topics().get(*id).is_none() => false,
            Self::TopicSettings(id) if change.after.topics().get(*id).is_none() => false,
            _ => self.differs([&*change.before, &*change.after]),
        }
    }
}

/// The kind of command that made a change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    Created,
    Deleted,
    Restored,
    Registered(NodeId, BootKind),
    Fenced(NodeId),
    ShutDown(NodeId),
    Unfenced(NodeId),
    Drained(NodeId),
    DiskFull(NodeId),
    Removed(NodeId),
    ReplicaFailed(NodeId),
    ReplicaImpaired(NodeId),
    LogsCompared,
    Reassigned,
    PreferredElection,
    UncleanElection,
    Lagged,
    /// A change of settings, with a summary of the watched topic's new values.
    Configured(String),
    Other,
}

/// A change of a watched value.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub index: MetadataIndex,
    pub time: WallMillis,
    pub origin: ChangeOrigin,
    pub cause: Cause,
    /// Whether the change elected a leader that may lack committed records.
    pub is_unclean: bool,
    /// Whether that election compared the logs of all replicas.
    pub has_compared_all: bool,
}

/// The result of a search of the metadata history.
#[derive(Default)]
pub(super) struct Timeline {
    /// The latest changes of each value, newest first.
    pub events: BTreeMap<Watch, Vec<Event>>,
    /// The time since which all changes were searched, or `None` if none were.
    pub horizon: Option<WallMillis>,
    /// The values whose latest change is missing, because the history is behind this node's metadata.
    pub outdated: BTreeSet<Watch>,
    /// Why the search did not find the latest change of every value, as a clause.
    pub limit: Option<String>,
}

impl Timeline {
    /// Adds a change that is newer than all earlier ones.
    pub fn record(&mut self, watches: &[Watch], change: &Change, origin: impl Fn() -> ChangeOrigin) {
        for watch in watches.iter().filter(|watch| watch.is_changed_by(change)) {
            let (cause, is_unclean) = classify(watch, change);
            let has_compared_all = match watch {
                Watch::Leader(topic, index) => {
                    has_compared_all_logs([&*change.before, &*change.after], (*topic, *index))
                }
                _ => false,
            };
            let event =
                Event { index: change.index, time: change.time, origin: origin(), cause, is_unclean, has_compared_all };
            let events = self.events.entry(watch.clone()).or_default();
            events.insert(0, event);
            events.truncate(MAX_EXPLAINED_CHANGES);
        }
    }

    /// Adds the changes of an older segment, which starts at `start`.
    pub fn extend_back(&mut self, older: Self, start: WallMillis) {
        self.horizon = Some(start);
        for (watch, more) in older.events.into_iter().filter(|(watch, _)| !self.outdated.contains(watch)) {
            let events = self.events.entry(watch).or_default();
            events.extend(more);
            events.truncate(MAX_EXPLAINED_CHANGES);
        }
    }
}

fn classify(watch: &Watch, change: &Change) -> (Cause, bool) {
    let (Watch::Leader(topic, index) | Watch::OutOfSync(topic, index, _)) = watch else {
        return (cause_in_records(watch, change).unwrap_or(Cause::Other), false);
    };
    let (Some(old), Some(new)) = (find(&change.before, *topic, *index), find(&change.after, *topic, *index)) else {
        let is_restored = cause_in_records(watch, change) == Some(Cause::Restored);
        return (if is_restored { Cause::Restored } else { Cause::Created }, false);
    };
    let cause = cause_in_records(watch, change).unwrap_or_else(|| cause_in_partition(watch, change, old, new));
    (cause, is_unclean_election(old, new))
}

fn cause_in_records(watch: &Watch, change: &Change) -> Option<Cause> {
    let was_stopping = |id| change.before.nodes().get(id).is_some_and(|node| node.state == NodeState::ShuttingDown);
    if matches!(watch, Watch::Topic(name) if change.after.topics().named(name).is_none()) {
        return Some(Cause::Deleted);
    }
    if let Watch::TopicSettings(id) = watch {
        let own = ConfigScope::Topic(*id);
        let changes = change.records.iter().filter_map(|record| match record {
            MetadataRecord::ConfigSet { scope, key, value } if *scope == own => Some(format!("set {key}={value:.200}")),
            MetadataRecord::ConfigUnset { scope, key } if *scope == own => Some(format!("unset {key}")),
            _ => None,
        });
        return Some(Cause::Configured(changes.collect::<Vec<_>>().join(", ")));
    }
    // A registration comes after the record that fences the node's previous process, so the search runs backwards.
    change.records.iter().rev().find_map(|record| match record {
        MetadataRecord::NodeRegistered { node, registration, .. } => Some(Cause::Registered(*node, registration.boot)),
        MetadataRecord::NodeFenced { node, .. } if was_stopping(*node) => Some(Cause::ShutDown(*node)),
        MetadataRecord::NodeFenced { node, .. } => Some(Cause::Fenced(*node)),
        MetadataRecord::NodeShuttingDown { node, .. } => Some(Cause::ShutDown(*node)),
        MetadataRecord::NodeUnfenced { node, .. } => Some(Cause::Unfenced(*node)),
        MetadataRecord::NodeDraining { node, .. } => Some(Cause::Drained(*node)),
        MetadataRecord::NodeRemoved { node } => Some(Cause::Removed(*node)),
        MetadataRecord::NodeLogReports { .. } => Some(Cause::LogsCompared),
        MetadataRecord::TopicRestored { .. } => Some(Cause::Restored),
        MetadataRecord::ConfigSet { .. } | MetadataRecord::ConfigUnset { .. }
            if matches!(watch, Watch::Leader(..) | Watch::OutOfSync(..)) =>
        {
            Some(Cause::Configured(String::new()))
        }
        _ => None,
    })
}

/// Classifies a command whose records only change partitions.
fn cause_in_partition(watch: &Watch, change: &Change, old: &Partition, new: &Partition) -> Cause {
    if old.replicas != new.replicas {
        return Cause::Reassigned;
    }
    if let Some(node) = new.members(new.state.offline.without(old.state.offline)).next() {
        return Cause::ReplicaFailed(node);
    }
    if let Some(node) = new.members(new.state.impaired.without(old.state.impaired)).next() {
        return Cause::ReplicaImpaired(node);
    }
    // An impaired replica keeps its leadership and its place in the ISR until a later change lets others take over.
    let displaced = if let Watch::OutOfSync(_, _, id) = watch { Some(*id) } else { old.state.leader };
    if let Some(node) = displaced.filter(|node| new.is_in(*node, new.state.impaired)) {
        return Cause::ReplicaImpaired(node);
    }
    let leader: Option<&Node> = old.state.leader.and_then(|id| change.after.nodes().get(id));
    let is_own = |node: &Node| !matches!(watch, Watch::OutOfSync(_, _, id) if *id != node.id);
    match (change.origin.api.as_str(), leader) {
        ("ElectLeaders", _) if is_unclean_election(old, new) => Cause::UncleanElection,
        ("ElectLeaders" | "RebalanceLeaders", Some(_)) => Cause::PreferredElection,
        ("AlterPartition", Some(node)) if !is_own(node) => Cause::Lagged,
        // These commands move the leadership off a node that should not have it, once another replica can take it.
        ("AlterPartition", Some(node)) if node.state == NodeState::ShuttingDown => Cause::ShutDown(node.id),
        ("AlterPartition" | "ReportLogDirs", Some(node)) if node.is_full() => Cause::DiskFull(node.id),
        ("AlterPartition", Some(node)) if node.draining => Cause::Drained(node.id),
        _ => Cause::Other,
    }
}
