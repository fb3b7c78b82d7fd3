//! Describes an event of the admin API in one line. Nodes use it for summaries, and the command line for details.

use super::admin::event::Kind;
use super::admin::{Acl, ConfigChanged, ReplicasChanged};
use super::words;

pub(crate) fn describe(kind: &Kind) -> String {
    match kind {
        Kind::LeaderChanged(e) => {
            let change = format_change(&id_or_none(e.before), &id_or_none(e.after), e.leader_epoch);
            format!("partition {topic}-{partition}: leader {change}", topic = e.topic, partition = e.partition)
        }
        Kind::IsrChanged(e) => {
            let before = format_ids(&e.before);
            let after = format_ids(&e.after);
            let elr = format_ids(&e.elr);
            format!("partition {topic}-{id}: ISR {before} -> {after}, ELR {elr}", topic = e.topic, id = e.partition)
        }
        Kind::NodeChanged(e) => {
            let [before, after] = [e.before, e.after].map(words::node_state).map(|state| match state.as_str() {
                "unspecified" => "unregistered".to_owned(),
                _ => state,
            });
            let change = if before != after { format!("{before} -> {after}") } else { "updated".to_owned() };
            let draining = if e.draining { ", draining" } else { "" };
            let full: String = e.full_log_dirs.iter().map(|dir| format!(", {dir} is full")).collect();
            format!("node {node}: {change}{draining}{full}, epoch {epoch}", node = e.node_id, epoch = e.broker_epoch)
        }
        Kind::ControllerChanged(e) => {
            format!("controller: {}", format_change(&id_or_none(e.before), &e.after.to_string(), e.epoch))
        }
        Kind::TopicChanged(e) => {
            let change = words::change(e.change);
            let count = e.partitions;
            let until = e.restorable_until_ms.and_then(|time| jiff::Timestamp::from_millisecond(time).ok());
            let until = until.map(|time| format!(", restorable until {time:.0}")).unwrap_or_default();
            format!("topic {topic}: {change}, partitions {count}, id {id}{until}", topic = e.topic, id = e.topic_id)
        }
        Kind::AclChanged(e) => {
            let Acl { resource_type, pattern_type, name, principal, host, operation, effect } =
                e.acl.clone().unwrap_or_default();
            let [name, principal, host] = [&name, &principal, &host].map(|text| text.escape_debug());
            let change = if e.is_deleted { "deleted" } else { "created" };
            format!(
                "acl {change}: {effect} {principal} from {host} to {operation} {pattern_type} {resource_type} {name}"
            )
        }
        Kind::UserChanged(e) if e.mechanisms.is_empty() => format!("user {}: deleted", e.name.escape_debug()),
        Kind::UserChanged(e) => {
            let change = if e.is_new { "created" } else { "credentials changed" };
            format!("user {}: {change}, mechanisms {}", e.name.escape_debug(), e.mechanisms.join(","))
        }
        Kind::QuotaChanged(e) => {
            let change = e.after.map_or_else(|| "removed".to_owned(), |value| format!("set to {value}"));
            let was = e.before.map(|value| format!(" (was {value})")).unwrap_or_default();
            format!("quota {}: {} {change}{was}", e.entity, e.key)
        }
        Kind::ReplicasChanged(e) => describe_replicas(e),
        Kind::ConfigChanged(e) => describe_config(e),
        Kind::PropertyChanged(e) => {
            let [before, after] = [&e.before, &e.after].map(|it| if it.is_empty() { "none" } else { it.as_str() });
            format!("{}: {} {before} -> {after}", subject(e.topic.as_deref(), e.partition, e.node_id), e.name)
        }
        Kind::SecurityStageChanged(e) => format!("security stage: {} -> {}", e.before, e.after),
    }
}

/// Describes a new epoch of a leader or controller. The old and the new node are shown only if they differ.
fn format_change(before: &str, after: &str, epoch: impl std::fmt::Display) -> String {
    if before == after { format!("epoch {epoch}") } else { format!("{before} -> {after}, epoch {epoch}") }
}

fn format_ids(nodes: &[i32]) -> String {
    format!("[{}]", nodes.iter().map(i32::to_string).collect::<Vec<_>>().join(","))
}

fn describe_replicas(change: &ReplicasChanged) -> String {
    let ReplicasChanged { topic, partition, before, after, adding, removing } = change;
    let [before, after, adding, removing] = [before, after, adding, removing].map(|nodes| format_ids(nodes));
    format!("partition {topic}-{partition}: replicas {before} -> {after}, adding {adding}, removing {removing}")
}

fn describe_config(change: &ConfigChanged) -> String {
    let ConfigChanged { topic, group, node_id, key, before, after, .. } = change;
    let owner = group.as_ref().map_or_else(|| subject(topic.as_deref(), None, *node_id), |it| format!("group {it}"));
    let [before, after] = [before, after].map(|value| value.as_deref().unwrap_or("(unset)"));
    format!("{owner}: {key} {before} -> {after}")
}

fn subject(topic: Option<&str>, partition: Option<i32>, node: Option<i32>) -> String {
    match (topic, partition, node) {
        (Some(topic), Some(partition), _) => format!("partition {topic}-{partition}"),
        (Some(topic), None, _) => format!("topic {topic}"),
        (None, _, Some(node)) => format!("node {node}"),
        (None, _, None) => "cluster".to_owned(),
    }
}

fn id_or_none(node: Option<i32>) -> String {
    node.map_or_else(|| "none".to_owned(), |node| node.to_string())
}
