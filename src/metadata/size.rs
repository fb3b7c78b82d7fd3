//! Estimates how much memory each entry of the metadata takes. `apply.rs` keeps each owner's sum in the image.
//!
//! An estimate depends only on the entry, so all nodes get the same sum, whether they replay the log or load a
//! snapshot. It ignores a partition's state and replicas, so an election or a reassignment never changes the sum. Nodes
//! and the ids of purged topics are not counted: users cannot add the former, and the latter have a fixed limit.
//!
//! A remote log is part of its partition's state. It has a fixed size, so the count of partitions bounds them. If they
//! counted, full metadata or a tenant's full share would stop uploads, and the disks would fill up.

use super::Image;
use super::acls::Acl;
use super::configs::{ConfigScope, ELECTION_KEYS};
use super::deleted::RestorableTopic;
use super::limits::MAX_ESSENTIAL_VALUE_BYTES;
use super::mirrors::Mirror;
use super::partitions::Partition;
use super::quotas::QuotaEntity;
use super::topics::Topic;
use super::users::ScramCredential;

/// The cost of a topic without its name and partitions. It appears in several indexes.
const TOPIC_BYTES: usize = 512;

/// The cost of a partition, which is 144 bytes on a 64-bit machine.
/// It may differ between releases, because no snapshot or hash contains the sums.
const PARTITION_BYTES: usize = size_of::<Partition>() + REPLICA_LIST_BYTES;

/// The allocation for a partition's list of replicas, which has two reference counts and room for four node ids.
const REPLICA_LIST_BYTES: usize = 32;

/// The cost of a setting, ACL, credential or quota without its text.
const ENTRY_BYTES: usize = 128;

/// Returns the size of a topic with its partitions and settings, or of a group's settings. Returns `None` if the image
/// has no such topic or settings, and for the scopes that always belong to the cluster.
pub(super) fn owned(image: &Image, scope: &ConfigScope) -> Option<usize> {
    let configs: usize = image.configs().entries(scope).map(|(key, value)| config(scope, key, value)).sum();
    match scope {
        ConfigScope::Topic(id) => match image.topics().get(*id) {
            Some(existing) => Some(topic(existing) + configs),
            None => image.restorable().get(*id).map(restorable),
        },
        ConfigScope::Group(_) => (configs > 0).then_some(configs),
        ConfigScope::Cluster | ConfigScope::Node(_) => None,
    }
}

/// Returns the number of partitions of a topic that exists or can be restored, and 0 for any other scope.
pub(super) fn partition_count(image: &Image, scope: &ConfigScope) -> usize {
    let ConfigScope::Topic(id) = scope else { return 0 };
    match image.topics().get(*id) {
        Some(existing) => existing.partition_count(),
        None => image.restorable().get(*id).map_or(0, |deleted| deleted.topic.partition_count()),
    }
}

/// Returns the size of a topic with its partitions, but without its settings.
pub(super) fn topic(topic: &Topic) -> usize {
    TOPIC_BYTES + topic.name.len() + partitions(topic.partition_count())
}

pub(super) fn partitions(count: usize) -> usize {
    count * PARTITION_BYTES
}

/// A deleted topic has the size that it had before, so neither its deletion nor its restoration grows the metadata.
pub(super) fn restorable(deleted: &RestorableTopic) -> usize {
    let scope = ConfigScope::Topic(deleted.topic.id);
    let configs: usize = deleted.configs.iter().map(|(key, value)| config(&scope, key, value)).sum();
    topic(&deleted.topic) + configs
}

pub(super) fn config(scope: &ConfigScope, key: &str, value: &str) -> usize {
    // The cost of a topic includes the settings that affect its elections. They are never refused, so a user could
    // otherwise exceed its share by adding them to each of its topics.
    let affects_elections = matches!(scope, ConfigScope::Topic(_)) && ELECTION_KEYS.contains(&key);
    if affects_elections && value.len() <= MAX_ESSENTIAL_VALUE_BYTES {
        return 0;
    }

    // A snapshot repeats the name of a group for each of its settings.
    let group = if let ConfigScope::Group(name) = scope { name.len() } else { 0 };
    ENTRY_BYTES + group + key.len() + value.len()
}

pub(super) fn acl(acl: &Acl) -> usize {
    ENTRY_BYTES + acl.name.len() + acl.principal.len() + acl.host.len()
}

pub(super) fn credential(user: &str, credential: &ScramCredential) -> usize {
    ENTRY_BYTES + user.len() + credential.salt.len() + credential.stored_key.len() + credential.server_key.len()
}

pub(super) fn quota(entity: &QuotaEntity) -> usize {
    let names = entity.parts().filter_map(|(_, name)| name.name());
    ENTRY_BYTES + names.map(str::len).sum::<usize>()
}

/// Leaves out the client properties, which some copies of the metadata lack. The limits on mirrors bound them.
pub(super) fn mirror(mirror: &Mirror) -> usize {
    TOPIC_BYTES + mirror.name.len() + mirror.source_cluster.len() + mirror.spec.public_bytes()
}

/// Returns the size of a topic's link, or of a name that a mirror has promoted. Like the state of a partition, its
/// progress does not count.
pub(super) fn source_name(name: &str) -> usize {
    ENTRY_BYTES + name.len()
}
