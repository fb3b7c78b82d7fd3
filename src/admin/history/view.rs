//! Decides which changes a caller sees. The caller's current permissions apply, not those at the time of a change.

use std::sync::Arc;

use tokio::sync::watch;

use crate::base::ids::NodeId;
use crate::grpc::admin::event::Kind;
use crate::grpc::admin::{ConfigChanged, NodeChanged, PropertyChanged};
use crate::metadata::Image;
use crate::metadata::acls::Operation::{Describe, DescribeConfigs};
use crate::metadata::acls::ResourceType;
use crate::metadata::configs::is_delegation_key;
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;
use crate::server::http_auth::Caller;

/// A caller, with the filters of its request.
pub(super) struct View {
    pub caller: Caller,
    pub images: watch::Receiver<Arc<Image>>,
    pub topic: Option<String>,
    pub node: Option<i32>,
    pub include_routine: bool,
}

impl View {
    pub fn current(&self) -> Arc<Image> {
        Arc::clone(&self.images.borrow())
    }

    /// Returns the part of a change that the caller may see, under the rules of the command that lists the resource.
    pub fn authorize(&self, current: &Image, kind: Kind) -> Option<Kind> {
        let may = |operation, resource, name: &str| self.caller.may(current, operation, resource, name);
        let on_cluster = |operation| self.caller.may_on_cluster(current, operation);
        let topic = topic_of(&kind);
        let is_allowed = match &kind {
            _ if topic.is_some_and(|name| !may(Describe, ResourceType::Topic, name)) => false,
            Kind::PropertyChanged(it) if it.is_routine && !self.include_routine => false,
            Kind::ConfigChanged(ConfigChanged { topic: Some(name), .. }) => {
                may(DescribeConfigs, ResourceType::Topic, name)
            }
            // The record of who writes a group's dead letters has that user's name and address.
            Kind::ConfigChanged(ConfigChanged { key, .. }) if is_delegation_key(key) && !on_cluster(Describe) => false,
            Kind::ConfigChanged(ConfigChanged { group: Some(name), .. }) => {
                may(DescribeConfigs, ResourceType::Group, name)
            }
            Kind::ConfigChanged(_) | Kind::QuotaChanged(_) => on_cluster(DescribeConfigs),
            // Every client learns from Kafka's Metadata API which brokers are up.
            Kind::NodeChanged(NodeChanged { node_id, before, after, .. }) if !on_cluster(Describe) => {
                let public = NodeChanged { node_id: *node_id, before: *before, after: *after, ..Default::default() };
                let is_broker = current.nodes().get(NodeId(*node_id)).is_none_or(|node| node.is_broker());
                return (is_broker && before != after).then_some(Kind::NodeChanged(public));
            }
            _ => topic.is_some() || on_cluster(Describe),
        };
        is_allowed.then_some(kind)
    }

    /// Returns whether a change matches the request's topic and node.
    pub fn selects(&self, kind: &Kind) -> bool {
        self.topic.as_deref().is_none_or(|name| topic_of(kind) == Some(name))
            && self.node.is_none_or(|node| involves(kind, node))
    }

    /// Returns whether the caller may see a partition, and it matches the request's topic and node.
    pub fn shows(&self, current: &Image, topic: &Topic, partition: &Partition) -> bool {
        self.topic.as_deref().is_none_or(|name| name == &*topic.name)
            && self.node.is_none_or(|node| partition.position(NodeId(node)).is_some())
            && self.caller.may(current, Describe, ResourceType::Topic, &topic.name)
    }
}

fn topic_of(kind: &Kind) -> Option<&str> {
    match kind {
        Kind::LeaderChanged(it) => Some(&it.topic),
        Kind::IsrChanged(it) => Some(&it.topic),
        Kind::ReplicasChanged(it) => Some(&it.topic),
        Kind::TopicChanged(it) => Some(&it.topic),
        Kind::MirrorChanged(it) => it.topic.as_deref(),
        Kind::ConfigChanged(ConfigChanged { topic, .. }) | Kind::PropertyChanged(PropertyChanged { topic, .. }) => {
            topic.as_deref()
        }
        Kind::NodeChanged(_)
        | Kind::ControllerChanged(_)
        | Kind::AclChanged(_)
        | Kind::UserChanged(_)
        | Kind::QuotaChanged(_)
        | Kind::SecurityStageChanged(_) => None,
    }
}

fn involves(kind: &Kind, node: i32) -> bool {
    match kind {
        Kind::LeaderChanged(it) => [it.before, it.after].contains(&Some(node)),
        Kind::IsrChanged(it) => it.before.contains(&node) != it.after.contains(&node),
        Kind::ReplicasChanged(it) => it.before.contains(&node) != it.after.contains(&node),
        Kind::NodeChanged(it) => it.node_id == node,
        Kind::ControllerChanged(it) => it.before == Some(node) || it.after == node,
        Kind::ConfigChanged(it) => it.node_id == Some(node),
        Kind::PropertyChanged(it) => it.node_id == Some(node),
        _ => false,
    }
}
