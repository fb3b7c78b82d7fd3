//! Converts the differences between two metadata images into admin API events.
//!
//! Partitions that are created or deleted with their topic get no events of their own.

use std::collections::BTreeSet;

use super::convert::{self, node_state};
use super::mirror_events;
use super::unclean::{has_compared_all_logs, is_unclean_election};
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::config::{ValueType, table};
use crate::grpc::admin as proto;
use crate::metadata::configs::{ConfigScope, is_delegation_key};
use crate::metadata::delta::TopicDelta;
use crate::metadata::features::FEATURES;
use crate::metadata::mirrors::MirrorRecord;
use crate::metadata::nodes::NodeState;
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;
use crate::metadata::{Delta, Image, MetadataRecord};
use proto::event::Kind;

/// Returns an event for each change from `old` to `new`. The iterator is lazy, as the events may not fit in memory.
pub(super) fn between<'a>(old: &'a Image, new: &'a Image, delta: &'a Delta) -> impl Iterator<Item = Kind> + Send + 'a {
    let nodes = delta
        .nodes
        .iter()
        .flat_map(move |id| node_event(old, new, *id).into_iter().chain(node_properties(old, new, *id)));
    let topics = delta.topics.iter().flat_map(move |(id, delta)| topic_events(old, new, *id, delta));
    let configs = delta.configs.iter().flat_map(move |scope| config_events(old, new, scope));
    let cluster = controller_event(old, new).into_iter().chain(cluster_properties(old, new));
    cluster
        .chain(nodes)
        .chain(topics)
        .chain(purge_events(old, new, delta))
        .chain(mirror_events::between(old, new))
        .chain(configs)
        .chain(security_events(old, new))
}

fn security_events<'a>(old: &'a Image, new: &'a Image) -> impl Iterator<Item = Kind> + Send + 'a {
    let acls = new
        .acls()
        .changes_since(old.acls())
        .map(|(acl, is_new)| Kind::AclChanged(proto::AclChanged { acl: Some(convert::acl(acl)), is_deleted: !is_new }));
    let users = new.users().changes_since(old.users()).map(|name| user_event(old, new, name));
    let quotas = new.quotas().changes_since(old.quotas()).map(|(entity, kind)| {
        let before = old.quotas().get(entity, *kind);
        let after = new.quotas().get(entity, *kind);
        let entity = entity.to_string();
        let key = kind.to_string();
        Kind::QuotaChanged(proto::QuotaChanged { entity, key, is_removed: after.is_none(), before, after })
    });
    let before = old.security_stage();
    let after = new.security_stage();
    let stage = (before != after).then(|| {
        Kind::SecurityStageChanged(proto::SecurityStageChanged { before: before.to_string(), after: after.to_string() })
    });
    acls.chain(users).chain(quotas).chain(stage)
}

fn controller_event(old: &Image, new: &Image) -> Option<Kind> {
    let before = old.cluster().controller;
    let after = new.cluster().controller?;
    let has_changed = before.is_none_or(|before| before.epoch != after.epoch);
    has_changed.then(|| {
        let before = before.map(|before| before.node.0);
        Kind::ControllerChanged(proto::ControllerChanged { before, after: after.node.0, epoch: after.epoch.0 })
    })
}

fn node_event(old: &Image, new: &Image, id: NodeId) -> Option<Kind> {
    let before = old.nodes().get(id);
    let after = new.nodes().get(id);
    let latest = after.or(before)?; // skip an id that was allocated but has not registered
    if before.map(|node| (node.state, node.epoch)) == after.map(|node| (node.state, node.epoch)) {
        return None;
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
    let before = old.topics().get(id);
    let after = new.topics().get(id);
    let count = |topic: Option<&Topic>| topic.map_or(0, Topic::partition_count);
    let change = match (before, after) {
        (None, Some(_)) if old.restorable().get(id).is_some() => Some(proto::Change::Restored),
        (None, Some(_)) => Some(proto::Change::Created),
        (Some(_), None) => Some(proto::Change::Deleted),
        (Some(_), Some(_)) if count(after) > count(before) => Some(proto::Change::Grown),
        _ => None,
    };
    let topic_event = after.or(before).zip(change).map(|(topic, change)| {
        let topic_id = id.to_string();
        let partitions = topic.partition_count() as u32;
        let topic = topic.name.to_string();
        let change = change.into();
        let restorable_until_ms = new.restorable().get(id).map(|it| it.deletion.expires_at.0);
        Kind::TopicChanged(proto::TopicChanged { topic, topic_id, change, partitions, restorable_until_ms })
    });
    let both = before.zip(after);
    let partitions = delta.partitions.iter().filter_map(move |index| {
        let (before, after) = both?;
        Some((after, *index, before.partition(*index)?, after.partition(*index)?))
    });
    topic_event.into_iter().chain(partitions.flat_map(move |(topic, index, before, after)| {
        let events = [
            replicas_event(topic, index.0, before, after),
            leader_event([old, new], topic, index, before, after),
            isr_event(topic, index.0, before, after),
            offline_event(topic, index.0, before, after),
            impaired_event(topic, index.0, before, after),
        ];
        events.into_iter().flatten()
    }))
}

fn leader_event(
    images: [&Image; 2],
    topic: &Topic,
    index: PartitionIndex,
    before: &Partition,
    after: &Partition,
) -> Option<Kind> {
    let has_changed = before.state.leader_epoch != after.state.leader_epoch;
    has_changed.then(|| {
        Kind::LeaderChanged(proto::LeaderChanged {
            topic: topic.name.to_string(),
            partition: index.0,
            before: before.state.leader.map(|leader| leader.0),
            after: after.state.leader.map(|leader| leader.0),
            leader_epoch: after.state.leader_epoch.0,
            is_unclean: is_unclean_election(before, after),
            has_compared_all_logs: has_compared_all_logs(images, (topic.id, index)),
        })
    })
}

fn isr_event(topic: &Topic, partition: i32, before: &Partition, after: &Partition) -> Option<Kind> {
    let old_isr = to_ids(before.isr());
    let new_isr = to_ids(after.isr());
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

/// Returns whether a move has ended on the nodes where it began.
pub(super) fn is_cancelled(before: &Partition, after: &Partition) -> bool {
    let has_ended = before.is_reassigning() && !after.is_reassigning();
    let is_as_large = before.original_replicas().count() == after.replicas.len();
    has_ended && is_as_large && before.original_replicas().all(|node| after.position(node).is_some())
}

fn replicas_event(topic: &Topic, partition: i32, before: &Partition, after: &Partition) -> Option<Kind> {
    let moving = |it: &Partition| (to_ids(it.members(it.state.adding)), to_ids(it.members(it.state.removing)));
    (before.replicas != after.replicas || moving(before) != moving(after)).then(|| {
        let topic = topic.name.to_string();
        let (adding, removing) = moving(after);
        let is_cancelled = is_cancelled(before, after);
        let [before, after] = [before, after].map(|it| to_ids(it.replicas.iter().copied()));
        Kind::ReplicasChanged(proto::ReplicasChanged {
            topic,
            partition,
            before,
            after,
            adding,
            removing,
            is_cancelled,
        })
    })
}

/// Returns the change of a value that has no message of its own, or `None` if the two values are equal.
fn property(name: &str, values: [impl ToString; 2], is_routine: bool) -> Option<proto::PropertyChanged> {
    let [before, after] = values.map(|value| value.to_string());
    let name = name.to_owned();
    (before != after).then(|| proto::PropertyChanged { name, before, after, is_routine, ..Default::default() })
}

fn cluster_properties(old: &Image, new: &Image) -> impl Iterator<Item = Kind> + use<> {
    let both = [old.cluster(), new.cluster()];
    let features = FEATURES.map(|feature| property(feature.name, both.map(|it| it.level_of(&feature)), false));
    let others = [
        property("feature_level", both.map(|it| it.feature_level), false),
        property("next_producer_id", both.map(|it| it.next_producer_id.0), true),
    ];
    others.into_iter().chain(features).flatten().map(Kind::PropertyChanged)
}

fn node_properties(old: &Image, new: &Image, id: NodeId) -> Vec<Kind> {
    let (Some(before), Some(after)) = (old.nodes().get(id), new.nodes().get(id)) else { return Vec::new() };
    let both = [before, after];
    let properties = [
        property("draining", both.map(|it| it.draining), false),
        property("awaits_readmission", both.map(|it| it.awaits_readmission), false),
        property("cordoned", both.map(|it| it.is_cordoned), false),
        property("full_log_dirs", both.map(|it| it.full_log_dirs.join(",")), false),
        property("version", both.map(|it| &it.registration.version), false),
        property("rack", both.map(|it| it.registration.rack.clone().unwrap_or_default()), false),
        property("peer_address", both.map(|it| &it.registration.peer_address), false),
        property("stray_topics", both.map(|it| it.strays.len()), false),
        property("disk_bytes", both.map(|it| it.disk_bytes.unwrap_or_default()), true),
        property("schema_registry", both.map(|it| it.has_schema_registry), true),
        property("reported_log_ends", both.map(|it| it.log_reports.len()), true),
    ];
    let of_node = |it| Kind::PropertyChanged(proto::PropertyChanged { node_id: Some(id.0), ..it });
    properties.into_iter().flatten().map(of_node).collect()
}

fn offline_event(topic: &Topic, partition: i32, before: &Partition, after: &Partition) -> Option<Kind> {
    let offline = [before, after].map(|it| to_ids(it.members(it.state.offline)));
    let changed = property("offline_replicas", offline.map(|nodes| format!("{nodes:?}")), false)?;
    let topic = Some(topic.name.to_string());
    let partition = Some(partition);
    Some(Kind::PropertyChanged(proto::PropertyChanged { topic, partition, ..changed }))
}

fn impaired_event(topic: &Topic, partition: i32, before: &Partition, after: &Partition) -> Option<Kind> {
    let impaired = [before, after].map(|it| to_ids(it.members(it.state.impaired)));
    let changed = property("impaired_replicas", impaired.map(|nodes| format!("{nodes:?}")), false)?;
    let topic = Some(topic.name.to_string());
    let partition = Some(partition);
    Some(Kind::PropertyChanged(proto::PropertyChanged { topic, partition, ..changed }))
}

/// Reports the deleted topics that can no longer be restored. `delta` only says that the cluster has changed.
fn purge_events<'a>(old: &'a Image, new: &'a Image, delta: &Delta) -> impl Iterator<Item = Kind> + use<'a> {
    let candidates = delta.cluster.then(|| old.restorable().iter()).into_iter().flatten().map(|it| &it.topic);
    candidates.filter(move |it| new.restorable().get(it.id).is_none() && new.topics().get(it.id).is_none()).map(|it| {
        let topic = it.name.to_string();
        let topic_id = it.id.to_string();
        let partitions = it.partition_count() as u32;
        let change = proto::Change::Purged.into();
        Kind::TopicChanged(proto::TopicChanged { topic, topic_id, change, partitions, restorable_until_ms: None })
    })
}

fn config_events(old: &Image, new: &Image, scope: &ConfigScope) -> Vec<Kind> {
    let keys: BTreeSet<&str> =
        old.configs().entries(scope).chain(new.configs().entries(scope)).map(|it| it.0).collect();
    let changed = keys.into_iter().filter(|key| old.configs().value(scope, key) != new.configs().value(scope, key));
    changed.filter_map(|key| config_event(old, new, scope, key)).collect()
}

/// Describes the change of one setting. The settings that disappear with their topic get no event.
fn config_event(old: &Image, new: &Image, scope: &ConfigScope, key: &str) -> Option<Kind> {
    let mut event = proto::ConfigChanged { key: key.to_owned(), ..Default::default() };
    let declared = match scope {
        ConfigScope::Cluster => table::server_key(key),
        ConfigScope::Node(node) => {
            event.node_id = Some(node.0);
            table::server_key(key)
        }
        ConfigScope::Topic(id) => {
            event.topic = Some(new.topics().get(*id)?.name.to_string());
            table::topic_key(key)
        }
        ConfigScope::Group(group) => {
            event.group = Some(group.to_string());
            table::group_key(key)
        }
    };
    // A key that this release does not know could be a password.
    let is_sensitive = !is_delegation_key(key) && declared.is_none_or(|key| key.kind == ValueType::Password);
    let show = |value: &str| if is_sensitive { "[hidden]".to_owned() } else { value.to_owned() };
    let [before, after] = [old, new].map(|image| image.configs().value(scope, key).map(show));
    Some(Kind::ConfigChanged(proto::ConfigChanged { before, after, is_sensitive, ..event }))
}

/// Returns the changes of passwords that the images of the history do not show, because they have no secrets.
pub(super) fn replaced_secrets(old: &Image, new: &Image, records: &[MetadataRecord]) -> Vec<Kind> {
    let mut users = BTreeSet::new();
    let mut events = Vec::new();
    for record in records {
        match record {
            MetadataRecord::CredentialChanged { user, .. } => _ = users.insert(user),
            MetadataRecord::Mirror(MirrorRecord::Set(it)) if mirror_events::has_hidden_change(old, new, it) => {
                events.push(mirror_events::replaced_credentials(it));
            }
            MetadataRecord::ConfigSet { scope, key, .. }
                if old.configs().value(scope, key) == new.configs().value(scope, key) =>
            {
                let event = config_event(old, new, scope, key);
                events.extend(event.filter(|it| matches!(it, Kind::ConfigChanged(it) if it.is_sensitive)));
            }
            _ => {}
        }
    }
    let unchanged = users.into_iter().filter(|user| old.users().credentials(user).eq(new.users().credentials(user)));
    events.extend(unchanged.map(|user| user_event(old, new, user)));
    events
}

fn user_event(old: &Image, new: &Image, name: &str) -> Kind {
    let mechanisms = new.users().credentials(name).map(|(mechanism, _)| mechanism.to_string()).collect();
    Kind::UserChanged(proto::UserChanged { name: name.to_owned(), mechanisms, is_new: !old.users().contains(name) })
}
