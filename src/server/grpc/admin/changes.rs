//! Converts the differences between two metadata images into admin API events.
//!
//! Partitions that are created or deleted with their topic get no events of their own.

use super::convert::{self, node_state};
use crate::base::ids::{NodeId, TopicId};
use crate::metadata::delta::TopicDelta;
use crate::metadata::nodes::{Node, NodeState};
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;
use crate::metadata::{Delta, Image};
use crate::rpc::admin as proto;
use proto::event::Kind;

/// Returns an event for each change from `old` to `new`. The iterator is lazy, as the events may not fit in memory.
pub(super) fn between<'a>(old: &'a Image, new: &'a Image, delta: &'a Delta) -> impl Iterator<Item = Kind> + Send + 'a {
    let nodes = delta.nodes.iter().filter_map(move |id| node_event(old, new, *id));
    let topics = delta.topics.iter().flat_map(move |(id, delta)| topic_events(old, new, *id, delta));
    controller_event(old, new).into_iter().chain(nodes).chain(topics).chain(security_events(old, new))
}

fn security_events<'a>(old: &'a Image, new: &'a Image) -> impl Iterator<Item = Kind> + Send + 'a {
    let acls = new
        .acls()
        .changes_since(old.acls())
        .map(|(acl, is_new)| Kind::AclChanged(proto::AclChanged { acl: Some(convert::acl(acl)), is_deleted: !is_new }));
    let users = new.users().changes_since(old.users()).map(|name| {
        let mechanisms = new.users().credentials(name).map(|(mechanism, _)| mechanism.to_string()).collect();
        Kind::UserChanged(proto::UserChanged { name: name.to_owned(), mechanisms, is_new: !old.users().contains(name) })
    });
    let quotas = new.quotas().changes_since(old.quotas()).map(|(entity, kind)| {
        let is_removed = new.quotas().get(entity, *kind).is_none();
        Kind::QuotaChanged(proto::QuotaChanged { entity: entity.to_string(), key: kind.to_string(), is_removed })
    });
    let (before, after) = (old.security_stage(), new.security_stage());
    let stage = (before != after).then(|| {
        Kind::SecurityStageChanged(proto::SecurityStageChanged { before: before.to_string(), after: after.to_string() })
    });
    acls.chain(users).chain(quotas).chain(stage)
}

fn controller_event(old: &Image, new: &Image) -> Option<Kind> {
    let (before, after) = (old.cluster().controller, new.cluster().controller?);
    let has_changed = before.is_none_or(|before| before.epoch != after.epoch);
    has_changed.then(|| {
        let before = before.map(|before| before.node.0);
        Kind::ControllerChanged(proto::ControllerChanged { before, after: after.node.0, epoch: after.epoch.0 })
    })
}

fn node_event(old: &Image, new: &Image, id: NodeId) -> Option<Kind> {
    let (before, after) = (old.nodes().get(id), new.nodes().get(id));
    let latest = after.or(before)?; // skip an id that was allocated but has not registered
    if before
        .zip(after)
        .is_some_and(|(before, after)| Node { disk_bytes: after.disk_bytes, ..before.clone() } == *after)
    {
        return None; // events do not report `disk_bytes`
    }
    let state = |state: Option<NodeState>| state.map_or(proto::NodeState::Unspecified, node_state).into();
    Some(Kind::NodeChanged(proto::NodeChanged {
        node_id: id.0,
        before: state(before.map(|node| node.state)),
        after: state(after.map(|node| node.state)),
        broker_epoch: latest.epoch.0,
        draining: latest.draining,
        full_log_dirs: latest.full_log_dirs.clone(),
    }))
}

fn topic_events<'a>(
    old: &'a Image,
    new: &'a Image,
    id: TopicId,
    delta: &'a TopicDelta,
) -> impl Iterator<Item = Kind> + 'a {
    let (before, after) = (old.topics().get(id), new.topics().get(id));
    let count = |topic: Option<&Topic>| topic.map_or(0, Topic::partition_count);
    let change = match (before, after) {
        (None, Some(_)) => Some(proto::Change::Created),
        (Some(_), None) => Some(proto::Change::Deleted),
        (Some(_), Some(_)) if count(after) > count(before) => Some(proto::Change::Grown),
        _ => None,
    };
    let topic_event = after.or(before).zip(change).map(|(topic, change)| {
        let (topic_id, partitions) = (id.to_string(), topic.partition_count() as u32);
        let topic = topic.name.to_string();
        Kind::TopicChanged(proto::TopicChanged { topic, topic_id, change: change.into(), partitions })
    });
    let both = before.zip(after);
    let partitions = delta.partitions.iter().filter_map(move |index| {
        let (before, after) = both?;
        Some((after, *index, before.partition(*index)?, after.partition(*index)?))
    });
    topic_event.into_iter().chain(partitions.flat_map(|(topic, index, before, after)| {
        [leader_event(topic, index.0, before, after), isr_event(topic, index.0, before, after)].into_iter().flatten()
    }))
}

fn leader_event(topic: &Topic, partition: i32, before: &Partition, after: &Partition) -> Option<Kind> {
    let has_changed = before.state.leader_epoch != after.state.leader_epoch;
    has_changed.then(|| {
        Kind::LeaderChanged(proto::LeaderChanged {
            topic: topic.name.to_string(),
            partition,
            before: before.state.leader.map(|leader| leader.0),
            after: after.state.leader.map(|leader| leader.0),
            leader_epoch: after.state.leader_epoch.0,
        })
    })
}

fn isr_event(topic: &Topic, partition: i32, before: &Partition, after: &Partition) -> Option<Kind> {
    let (old_isr, new_isr) = (to_ids(before.isr()), to_ids(after.isr()));
    (old_isr != new_isr).then(|| {
        Kind::IsrChanged(proto::IsrChanged {
            topic: topic.name.to_string(),
            partition,
            before: old_isr,
            after: new_isr,
            elr: to_ids(after.elr()),
            partition_epoch: after.state.partition_epoch.0,
        })
    })
}

fn to_ids(nodes: impl Iterator<Item = NodeId>) -> Vec<i32> {
    nodes.map(|node| node.0).collect()
}
