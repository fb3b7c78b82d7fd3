//! One finding, and who may see it.

use std::fmt;

use super::ids::Id;
use crate::base::ids::NodeId;
use crate::base::quote::{excerpt, format_command};
use crate::grpc::admin as proto;
use crate::metadata::acls::{CLUSTER_NAME, ResourceType, WILDCARD};

/// The subject of a finding. It determines who may see the finding.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Resource {
    Cluster,
    Node(NodeId),
    Topic(String),
    Group(String),
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Node(id) => write!(f, "node {id}"),
            Self::Topic(name) => write!(f, "topic {name}"),
            Self::Group(name) => write!(f, "group {}", excerpt(name)),
        }
    }
}

/// Something that is wrong with the cluster, or that could be better.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Finding {
    pub id: Id,
    pub resource: Resource,
    /// One or two full sentences that make sense without the other fields.
    pub sentence: String,
    pub evidence: Vec<(&'static str, String)>,
    /// The command that fixes the problem or, if it takes more than a command, shows what to repair. People and
    /// scripts run it unread, so it must never lose records that another step could save. Such a command is a hint.
    pub command: Option<String>,
    /// The steps to take or to consider before running the command.
    pub hint: Option<String>,
    /// The nodes that cause the problem. `dohle explain node` shows the finding for each of them.
    pub nodes: Vec<NodeId>,
    /// The number of affected partitions.
    pub count: Option<u64>,
    /// The other resources that the finding names. A caller must be allowed to describe them too.
    pub mentions: Vec<(ResourceType, String)>,
    /// The same finding with fewer names, for a caller who may not see this one.
    pub redacted: Option<Box<Self>>,
}

impl Finding {
    pub fn new(id: Id, resource: Resource, sentence: String) -> Self {
        let nodes = if let Resource::Node(node) = &resource { vec![*node] } else { Vec::new() };
        Self {
            id,
            resource,
            sentence,
            evidence: Vec::new(),
            command: None,
            hint: None,
            nodes,
            count: None,
            mentions: Vec::new(),
            redacted: None,
        }
    }

    /// Returns the form of the finding that names only resources which the caller may describe, if there is one.
    pub fn restrict(self, may_describe: &dyn Fn(ResourceType, &str) -> bool) -> Option<Self> {
        let sees_resource = match &self.resource {
            Resource::Cluster | Resource::Node(_) => may_describe(ResourceType::Cluster, CLUSTER_NAME),
            Resource::Topic(name) => may_describe(ResourceType::Topic, name),
            Resource::Group(name) => may_describe(ResourceType::Group, name),
        };
        if sees_resource && self.mentions.iter().all(|(kind, name)| may_describe(*kind, name)) {
            return Some(self);
        }
        let redacted = *self.redacted?;
        redacted.restrict(may_describe)
    }

    pub fn with_evidence(mut self, name: &'static str, value: impl fmt::Display) -> Self {
        self.evidence.push((name, value.to_string()));
        self
    }

    /// Suggests `dohle` with these arguments. The finding gets no command if one of them cannot be quoted safely.
    pub fn with_command(self, arguments: &[&str]) -> Self {
        self.with_named_command(arguments, &[])
    }

    /// Like `with_command`, but ends with `names` that a user has chosen, and that must not be taken for flags.
    pub fn with_named_command(self, arguments: &[&str], names: &[&str]) -> Self {
        Self { command: format_command(arguments, names), ..self }
    }

    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    pub fn to_message(&self) -> proto::Finding {
        let to_evidence =
            |(name, value): &(&str, String)| proto::Evidence { name: (*name).to_owned(), value: value.clone() };
        proto::Finding {
            severity: self.id.severity().name().to_owned(),
            id: self.id.name().to_owned(),
            subject: self.resource.to_string(),
            sentence: self.sentence.clone(),
            hint: self.hint.clone(),
            node_ids: self.nodes.iter().map(|node| node.0).collect(),
            count: self.count,
            evidence: self.evidence.iter().map(to_evidence).collect(),
            command: self.command.clone(),
            blocks_wait: self.id.blocks_wait(),
            ..Default::default()
        }
    }
}

/// Adds evidence that may name any topic or group, for the callers who may describe all of them.
pub(super) fn with_free_text(finding: Finding, name: &'static str, text: &str) -> Finding {
    let redacted = Some(Box::new(finding.clone()));
    let mentions = vec![(ResourceType::Topic, WILDCARD.to_owned()), (ResourceType::Group, WILDCARD.to_owned())];
    Finding { mentions, redacted, ..finding.with_evidence(name, text) }
}
