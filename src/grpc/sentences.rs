//! Describes an event of the admin API in one sentence. Nodes send it, so that every client shows the same words.
//!
//! A sentence starts in lowercase and has no full stop, because a summary joins several of them.

use std::fmt::Display;

use super::admin::event::Kind;
use super::admin::{
    Acl, AclChanged, Change, ConfigChanged, IsrChanged, LeaderChanged, MirrorChanged, NodeChanged, NodeState,
    PropertyChanged, ReplicasChanged, TopicChanged, UserChanged,
};
use crate::base::counts::count_of;

pub(crate) fn describe(kind: &Kind) -> String {
    match kind {
        Kind::LeaderChanged(change) => describe_leader(change),
        Kind::IsrChanged(change) => describe_isr(change),
        Kind::ReplicasChanged(change) => describe_replicas(change),
        Kind::NodeChanged(change) => describe_node(change),
        Kind::ControllerChanged(change) => {
            let previous = change.before.filter(|before| *before != change.after);
            let previous = previous.map(|node| format!(" in place of node {node}")).unwrap_or_default();
            format!("node {} became the active controller{previous} in epoch {}", change.after, change.epoch)
        }
        Kind::TopicChanged(change) => describe_topic(change),
        Kind::MirrorChanged(change) => describe_mirror(change),
        Kind::AclChanged(change) => describe_acl(change),
        Kind::UserChanged(change) => describe_user(change),
        Kind::QuotaChanged(change) => {
            format!("the quota {} of {} {}", change.key, change.entity, describe_values(change.before, change.after))
        }
        Kind::ConfigChanged(change) => describe_config(change),
        Kind::PropertyChanged(change) => describe_property(change),
        Kind::SecurityStageChanged(change) => {
            format!("the security stage changed from {} to {}", change.before, change.after)
        }
    }
}

/// Names nodes, as in "nodes 1, 2 and 3".
pub(crate) fn name_nodes(nodes: &[i32]) -> String {
    match nodes {
        [] => "no node".to_owned(),
        [node] => format!("node {node}"),
        [others @ .., last] => {
            let others: Vec<String> = others.iter().map(i32::to_string).collect();
            format!("nodes {} and {last}", others.join(", "))
        }
    }
}

/// Lists partition numbers, as in "0, 3, 4". A topic can have thousands, so only the first few are spelled out.
pub(crate) fn list_partitions(partitions: &[i32]) -> String {
    const MAX_LISTED: usize = 10;
    let listed: Vec<String> = partitions.iter().take(MAX_LISTED).map(i32::to_string).collect();
    match partitions.len() - listed.len() {
        0 => listed.join(", "),
        rest => format!("{} and {rest} more", listed.join(", ")),
    }
}

/// Names partitions, as in "partitions 0, 3, 4".
pub(crate) fn name_partitions(partitions: &[i32]) -> String {
    let noun = if partitions.len() == 1 { "partition" } else { "partitions" };
    format!("{noun} {}", list_partitions(partitions))
}

fn without(nodes: &[i32], excluded: &[i32]) -> Vec<i32> {
    nodes.iter().copied().filter(|node| !excluded.contains(node)).collect()
}

fn describe_leader(change: &LeaderChanged) -> String {
    let partition = format!("{}-{}", change.topic, change.partition);
    let epoch = change.leader_epoch;
    match (change.before, change.after) {
        // The warning comes first, because a summary cuts off a long sentence.
        (_, Some(new)) if change.has_compared_all_logs => format!(
            "an election that counts as unclean, because it compared all logs but could not prove the best one \
             complete, made node {new} the leader of {partition} in epoch {epoch}"
        ),
        (_, Some(new)) if change.is_unclean => format!(
            "an unclean election, which may have lost committed records, made node {new} the leader of {partition} in \
             epoch {epoch}"
        ),
        (Some(old), Some(new)) if old != new => {
            format!("the leader of {partition} moved from node {old} to node {new} in epoch {epoch}")
        }
        (None, Some(new)) => format!("node {new} became the leader of {partition} in epoch {epoch}"),
        (Some(old), None) => format!("{partition} lost its leader, node {old}, in epoch {epoch}"),
        _ => format!("the leader epoch of {partition} rose to {epoch}"),
    }
}

fn describe_isr(change: &IsrChanged) -> String {
    let IsrChanged { topic, partition, before, after, elr, .. } = change;
    let joined = without(after, before);
    let left = without(before, after);
    let action = match (joined.is_empty(), left.is_empty()) {
        (true, true) => "a reassignment reordered".to_owned(),
        (false, true) => format!("{} joined", name_nodes(&joined)),
        (true, false) => format!("{} left", name_nodes(&left)),
        (false, false) => format!("{} joined and {} left", name_nodes(&joined), name_nodes(&left)),
    };
    let eligible = if elr.is_empty() { String::new() } else { format!(", but {} may still lead", name_nodes(elr)) };
    format!("{action} the ISR of {topic}-{partition}, which now has {}{eligible}", name_nodes(after))
}

fn describe_replicas(change: &ReplicasChanged) -> String {
    let ReplicasChanged { topic, partition, after, adding, removing, .. } = change;
    if change.is_cancelled {
        return format!("the move of {topic}-{partition} was cancelled, so it stays on {}", name_nodes(after));
    }
    if adding.is_empty() && removing.is_empty() {
        return format!("{topic}-{partition} was assigned to {}", name_nodes(after));
    }
    let source = name_nodes(&without(after, adding));
    let target = name_nodes(&without(after, removing));
    format!("{topic}-{partition} began to move from {source} to {target}")
}

fn describe_node(change: &NodeChanged) -> String {
    let transition = match (change.before(), change.after()) {
        (_, NodeState::Unspecified) => "was removed",
        (_, NodeState::Active) => "became active",
        (_, NodeState::ShuttingDown) => "began to shut down",
        (NodeState::Active | NodeState::ShuttingDown, _) => "was fenced",
        _ => "registered",
    };
    format!("node {} {transition}", change.node_id)
}

fn describe_topic(change: &TopicChanged) -> String {
    let action = match change.change() {
        Change::Created => "was created with",
        Change::Grown => "grew to",
        Change::Deleted => "was deleted with",
        Change::Restored => "was restored with",
        Change::Purged => "was purged with",
        Change::Unspecified => "has",
    };
    let partitions = count_of(change.partitions.into(), "partition");
    let deadline = change.restorable_until_ms.and_then(|time| jiff::Timestamp::from_millisecond(time).ok());
    let deadline = deadline.map(|time| format!("{time:.0}").replace('T', " ").replace('Z', " UTC"));
    let undo = deadline.map(|time| format!(", and can be restored until {time}")).unwrap_or_default();
    format!("topic {} {action} {partitions} (id {}){undo}", change.topic, change.topic_id)
}

fn describe_mirror(event: &MirrorChanged) -> String {
    let MirrorChanged { mirror, topic, partition, change, detail } = event;
    if topic.is_none() {
        return match change.as_str() {
            "created" => format!("mirror {mirror} was created to copy from {detail}"),
            "altered" => format!("mirror {mirror} was altered: {detail}"),
            _ => format!("mirror {mirror} was {change}"),
        };
    }
    let subject = subject(topic.as_deref(), *partition, None);
    match change.as_str() {
        "demoting" => format!("{subject} stopped taking writes, to become a copy in mirror {mirror}"),
        "copying" => format!("mirror {mirror} began to copy {subject}"),
        "promoting" => format!("the promotion of {subject} began"),
        "stopped" => format!("mirror {mirror} stopped copying {subject}: {detail}"),
        "skipped" => format!("the copy of {subject} skipped to offset {detail}, which is where the source now starts"),
        _ => format!("{subject} was {change}, and takes writes from clients"),
    }
}

fn describe_acl(change: &AclChanged) -> String {
    let Acl { resource_type, pattern_type, name, principal, host, operation, effect } =
        change.acl.clone().unwrap_or_default();
    let resource = match (resource_type.as_str(), pattern_type.as_str()) {
        ("cluster", _) => "the cluster".to_owned(),
        (kind, "prefixed") => format!("each {kind} that starts with {}", name.escape_debug()),
        (kind, _) => format!("{kind} {}", name.escape_debug()),
    };
    let operation = if operation == "all" { "all operations".to_owned() } else { format!("the {operation} operation") };
    let host = if host == "*" { String::new() } else { format!(" from {}", host.escape_debug()) };
    let action = if change.is_deleted { "deleted" } else { "created" };
    format!("an ACL to {effect} {}{host} {operation} on {resource} was {action}", principal.escape_debug())
}

fn describe_user(change: &UserChanged) -> String {
    let name = change.name.escape_debug();
    if change.mechanisms.is_empty() {
        return format!("user {name} was deleted");
    }
    let action = if change.is_new { "was created" } else { "got new credentials" };
    format!("user {name} {action}, and can log in with {}", change.mechanisms.join(" or "))
}

fn describe_config(change: &ConfigChanged) -> String {
    let ConfigChanged { topic, group, node_id, key, before, after, .. } = change;
    let owner = group.as_ref().map_or_else(|| subject(topic.as_deref(), None, *node_id), |it| format!("group {it}"));
    format!("{key} of {owner} {}", describe_values(before.as_ref(), after.as_ref()))
}

fn describe_values<T: Display>(before: Option<T>, after: Option<T>) -> String {
    match (before, after) {
        (Some(before), Some(after)) => format!("was changed from {before} to {after}"),
        (None, Some(after)) => format!("was set to {after}"),
        (Some(before), None) => format!("was unset, and is no longer {before}"),
        (None, None) => "was unset".to_owned(),
    }
}

fn describe_property(change: &PropertyChanged) -> String {
    let PropertyChanged { name, before, after, .. } = change;
    let subject = subject(change.topic.as_deref(), change.partition, change.node_id);
    let conditions = replica_conditions(change);
    if !conditions.is_empty() {
        let clauses = conditions.iter().map(|(verb, nodes)| {
            let noun = if nodes.len() == 1 { "replica" } else { "replicas" };
            format!("the {noun} of {subject} on {} {verb}", name_nodes(nodes))
        });
        return clauses.collect::<Vec<_>>().join(", and ");
    }
    match (name.as_str(), after.as_str()) {
        ("draining", "true") => format!("{subject} began to drain"),
        ("draining", _) => format!("{subject} stopped draining"),
        ("awaits_readmission", "true") => format!("{subject} began to wait for readmission"),
        ("awaits_readmission", _) => format!("{subject} was readmitted"),
        ("cordoned", "true") => format!("{subject} cordoned all of its log directories"),
        ("cordoned", _) => format!("{subject} uncordoned a log directory"),
        ("schema_registry", "true") => format!("{subject} began to serve the schema registry"),
        ("schema_registry", _) => format!("{subject} stopped serving the schema registry"),
        ("full_log_dirs", "") => format!("{subject} has disk space again"),
        ("full_log_dirs", _) => format!("{subject} is out of disk space in {after}"),
        ("disk_bytes", _) => format!("{subject} reported disks of {after} bytes"),
        ("next_producer_id", _) => format!("the producer ids below {after} were reserved"),
        ("stray_topics" | "reported_log_ends", _) => {
            format!("the number of {} of {subject} changed from {before} to {after}", name.replace('_', " "))
        }
        _ => {
            let [before, after] = [before, after].map(|value| Some(value).filter(|it| !it.is_empty()));
            format!("the {} of {subject} {}", name.replace('_', " "), describe_values(before, after))
        }
    }
}

/// Returns what happened to the replicas of a partition, with their nodes. It is empty for any other property.
pub(crate) fn replica_conditions(change: &PropertyChanged) -> Vec<(&'static str, Vec<i32>)> {
    let (entered, left) = match change.name.as_str() {
        "offline_replicas" => ("went offline", "came back online"),
        "impaired_replicas" => ("became impaired by a stalled disk or a damaged log", "recovered"),
        _ => return Vec::new(),
    };
    // The values are lists such as `[1, 3]`.
    let [before, after] = [&change.before, &change.after]
        .map(|list| list.split(['[', ',', ' ', ']']).filter_map(|id| id.parse::<i32>().ok()).collect::<Vec<_>>());
    let conditions = [(entered, without(&after, &before)), (left, without(&before, &after))];
    conditions.into_iter().filter(|(_, nodes)| !nodes.is_empty()).collect()
}

fn subject(topic: Option<&str>, partition: Option<i32>, node: Option<i32>) -> String {
    match (topic, partition, node) {
        (Some(topic), Some(partition), _) => format!("{topic}-{partition}"),
        (Some(topic), None, _) => format!("topic {topic}"),
        (None, _, Some(node)) => format!("node {node}"),
        (None, _, None) => "the cluster".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_to_partitions_are_sentences() {
        let leader = |before, after, is_unclean| {
            let topic = "orders".to_owned();
            describe(&Kind::LeaderChanged(LeaderChanged {
                topic,
                partition: 2,
                before,
                after,
                leader_epoch: 5,
                is_unclean,
                has_compared_all_logs: false,
            }))
        };
        assert_eq!(leader(Some(3), Some(1), false), "the leader of orders-2 moved from node 3 to node 1 in epoch 5");
        assert_eq!(leader(Some(3), None, false), "orders-2 lost its leader, node 3, in epoch 5");
        assert!(leader(None, Some(1), true).starts_with("an unclean election"), "the election should be marked");

        let topic = "orders".to_owned();
        let isr = IsrChanged { topic, before: vec![1, 2, 3], after: vec![1], elr: vec![3], ..Default::default() };
        let expected = "nodes 2 and 3 left the ISR of orders-0, which now has node 1, but node 3 may still lead";
        assert_eq!(describe(&Kind::IsrChanged(isr)), expected);

        let topic = "orders".to_owned();
        let moving =
            ReplicasChanged { topic, after: vec![2, 3, 1], adding: vec![3], removing: vec![1], ..Default::default() };
        let expected = "orders-0 began to move from nodes 2 and 1 to nodes 2 and 3";
        assert_eq!(describe(&Kind::ReplicasChanged(moving)), expected);
    }

    #[test]
    fn properties_are_not_shown_by_their_field_names() {
        let property = |name: &str, before: &str, after: &str| PropertyChanged {
            name: name.to_owned(),
            before: before.to_owned(),
            after: after.to_owned(),
            node_id: Some(2),
            ..Default::default()
        };
        assert_eq!(describe_property(&property("draining", "false", "true")), "node 2 began to drain");
        assert_eq!(
            describe_property(&property("peer_address", "", "a:1")),
            "the peer address of node 2 was set to a:1"
        );

        let offline = property("offline_replicas", "[1, 2]", "[2, 3]");
        let offline = PropertyChanged { topic: Some("orders".to_owned()), partition: Some(1), ..offline };
        let expected = "the replica of orders-1 on node 3 went offline, and the replica of orders-1 on node 1 came \
             back online";
        assert_eq!(describe_property(&offline), expected);
    }

    #[test]
    fn a_deletion_shows_until_when_it_can_be_undone() {
        let deleted = TopicChanged {
            topic: "orders".into(),
            topic_id: "ID".into(),
            change: Change::Deleted.into(),
            partitions: 3,
            restorable_until_ms: Some(951_782_400_000),
        };
        let expected =
            "topic orders was deleted with 3 partitions (id ID), and can be restored until 2000-02-29 00:00:00 UTC";
        assert_eq!(describe_topic(&deleted), expected);
    }
}
