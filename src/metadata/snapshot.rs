//! Converts an image to and from a sequence of records, to store it or send it to a node that is far behind.
//!
//! Applying the records in order reproduces the image, including its hash. A snapshot that produces a different hash
//! than it declares is rejected.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::codec::MetadataError;
use super::configs::{ConfigName, ConfigScope, ConfigValue};
use super::deleted::RestorableTopic;
use super::mirrors::{MirrorEntry, MirrorRecord, MirroredTopic};
use super::nodes::{BootKind, Node, NodeState, Registration};
use super::quotas::QuotaValue;
use super::record::MetadataRecord;
use super::remote::RemoteRecord;
use super::security::SecurityStage;
use super::{Image, StateHash, topics::Topic};
use crate::base::ids::{BrokerEpoch, MetadataIndex, NodeId, PartitionIndex, ProducerId, TopicId};

/// The maximum number of partitions in one snapshot record. A full record takes about 50 kB.
const PARTITIONS_PER_RECORD: usize = 4096;

/// The maximum number of remote logs or purged topics in one snapshot record. A full record takes about 80 kB.
const REMOTE_ENTRIES_PER_RECORD: usize = 1024;

/// Returns the records that rebuild `image` when applied to an empty image.
pub fn records(image: &Image) -> impl Iterator<Item = MetadataRecord> + '_ {
    let removed = image.nodes().removed();
    cluster_records(image)
        .chain(image.nodes().ids().map(|(node, directory)| MetadataRecord::NodeIdAllocated { node, directory }))
        .chain(image.nodes().iter().flat_map(node_records))
        .chain(removed.flat_map(|it| node_records(it).chain([MetadataRecord::NodeRemoved { node: it.id }])))
        // Deleted topics come first, because an existing topic may have the same name.
        .chain(image.restorable().iter().flat_map(restorable_records))
        .chain(image.topics().iter().flat_map(topic_records))
        .chain(tombstone_record(image))
        // This replaces the names that the deletions above have added.
        .chain(past_names_record(image))
        .chain(image.configs().scopes().flat_map(|scope| config_records(image, scope)))
        .chain(owner_records(image))
        .chain(security_records(image))
        .chain(mirror_records(image))
        // These come last, because a registration would remove its node from the readers.
        .chain(remote_records(image))
}

/// Returns the same as [`records`], but without the credentials for the sources of mirrors. The hash is the same.
pub fn records_without_source_credentials(image: &Image) -> impl Iterator<Item = MetadataRecord> + '_ {
    records(image).map(|mut record| {
        if let MetadataRecord::Mirror(it) = &mut record {
            it.remove_credentials();
        }
        record
    })
}

/// Builds the image at log index `applied` from snapshot records, and verifies its hash.
pub fn rebuild(
    applied: MetadataIndex,
    expected: StateHash,
    records: impl IntoIterator<Item = MetadataRecord>,
) -> Result<Image, MetadataError> {
    let mut image = Image { applied, ..Image::default() };
    for record in records {
        image.apply_at(applied, &record)?;
    }
    match image.hash() {
        found if found == expected => Ok(image),
        found => Err(MetadataError::DamagedSnapshot { at: applied, expected, found }),
    }
}

fn cluster_records(image: &Image) -> impl Iterator<Item = MetadataRecord> + '_ {
    let cluster = image.cluster();
    let level = cluster.feature_level;
    let next = cluster.next_producer_id;
    let created = cluster.id.map(|cluster| MetadataRecord::ClusterCreated { cluster });
    let level_set = (level != Default::default()).then_some(MetadataRecord::FeatureLevelSet { level });
    let activated = cluster.controller.map(|it| MetadataRecord::ControllerActivated {
        node: it.node,
        epoch: it.epoch,
        activation: it.activation,
    });
    // The image does not store which broker received the last block of producer ids, so use placeholders.
    let node = NodeId(0);
    let epoch = BrokerEpoch(0);
    let producers = (next != ProducerId(0)).then_some(MetadataRecord::ProducerIdsAllocated { node, epoch, next });
    let lowered = cluster.features.lowered().map(|(feature, level)| MetadataRecord::FeatureSet { feature, level });
    let skipped = cluster.schema_id_skip.map(|token| MetadataRecord::SchemaIdsSkipped { token });
    [created, level_set, activated, producers, skipped].into_iter().flatten().chain(lowered)
}

fn node_records(it: &Node) -> impl Iterator<Item = MetadataRecord> {
    let node = it.id;
    let epoch = it.epoch;
    // An earlier loss of the disk is replayed as a registration, of which the current one keeps only the epoch.
    let disk_lost = it.disk_lost_in.filter(|lost_in| *lost_in < epoch).map(|epoch| {
        let registration = Box::new(Registration { boot: BootKind::Outdated, ..it.registration.clone() });
        MetadataRecord::NodeRegistered { node, epoch, at: it.registered_at, registration }
    });
    let registration = Box::new(it.registration.clone());
    let registered = MetadataRecord::NodeRegistered { node, epoch, at: it.registered_at, registration };
    let unfenced = (!it.is_fenced()).then_some(MetadataRecord::NodeUnfenced { node, epoch });
    let shutting_down =
        (it.state == NodeState::ShuttingDown).then_some(MetadataRecord::NodeShuttingDown { node, epoch });
    let draining = it.draining.then_some(MetadataRecord::NodeDraining { node, draining: true });
    let readmission = it.awaits_readmission.then_some(MetadataRecord::NodeReadmission { node, is_awaited: true });
    let full = it.full_log_dirs.clone();
    let failed = it.failed_log_dirs.clone();
    let has_bad_dir = !full.is_empty() || !failed.is_empty();
    let log_dirs = has_bad_dir.then_some(MetadataRecord::NodeLogDirs { node, epoch, full, failed });
    let size = it.disk_bytes.map(|bytes| MetadataRecord::NodeDiskSize { node, bytes });
    let cordoned = it.is_cordoned.then_some(MetadataRecord::NodeCordoned { node, is_cordoned: true });
    let registry = it.has_schema_registry.then_some(MetadataRecord::NodeSchemaRegistry { node, is_enabled: true });
    let strays = (!it.strays.is_empty()).then(|| MetadataRecord::NodeStrays { node, strays: it.strays.clone() });
    let log_reports = (!it.log_reports.is_empty())
        .then(|| MetadataRecord::NodeLogReports { node, log_reports: it.log_reports.clone() });
    let saved_starts = (!it.saved_starts.is_empty())
        .then(|| MetadataRecord::NodeSavedStarts { node, saved_starts: it.saved_starts.clone() });
    [
        disk_lost,
        Some(registered),
        unfenced,
        shutting_down,
        draining,
        readmission,
        log_dirs,
        size,
        cordoned,
        registry,
        strays,
        log_reports,
        saved_starts,
    ]
    .into_iter()
    .flatten()
}

fn topic_records(it: &Topic) -> impl Iterator<Item = MetadataRecord> + '_ {
    let topic = it.id;
    let created = MetadataRecord::TopicCreated { topic, name: it.name.to_string() };
    let foreign = (!it.foreign_epochs.0.is_empty())
        .then(|| MetadataRecord::ForeignEpochsSet { topic, epochs: it.foreign_epochs.clone() });
    let mut partitions = it.partitions().peekable();
    std::iter::once(created).chain(foreign).chain(std::iter::from_fn(move || {
        let first: PartitionIndex = partitions.peek()?.0;
        let partitions = partitions.by_ref().take(PARTITIONS_PER_RECORD).map(|(_, partition)| partition.clone());
        Some(MetadataRecord::PartitionsCreated { topic, first, partitions: partitions.collect() })
    }))
}

fn restorable_records(it: &RestorableTopic) -> impl Iterator<Item = MetadataRecord> + '_ {
    let topic = it.topic.id;
    let configs = it.configs.iter().map(move |(key, value)| config_record(ConfigScope::Topic(topic), key, value));
    let deleted = MetadataRecord::TopicSoftDeleted { topic, deletion: it.deletion.clone() };
    let mut by_node: BTreeMap<NodeId, Vec<PartitionIndex>> = BTreeMap::new();
    for (node, index) in it.dropped.iter() {
        by_node.entry(*node).or_default().push(*index);
    }
    let dropped = by_node.into_iter();
    let dropped =
        dropped.map(move |(node, partitions)| MetadataRecord::DeletedCopiesDropped { topic, node, partitions });
    topic_records(&it.topic).chain(configs).chain([deleted]).chain(dropped)
}

fn past_names_record(image: &Image) -> Option<MetadataRecord> {
    let names: Vec<_> = image.past_names().0.iter().cloned().collect();
    (!names.is_empty()).then_some(MetadataRecord::PastNamesSet { names })
}

fn tombstone_record(image: &Image) -> Option<MetadataRecord> {
    let topics: Vec<_> = image.topics().tombstones().collect();
    (!topics.is_empty()).then_some(MetadataRecord::TopicTombstones { topics })
}

fn config_records(image: &Image, scope: ConfigScope) -> impl Iterator<Item = MetadataRecord> + '_ {
    let entries = image.configs().entries(&scope);
    entries.map(move |(key, value)| config_record(scope.clone(), key, value))
}

fn config_record(scope: ConfigScope, key: &str, value: &str) -> MetadataRecord {
    let key = ConfigName::new(key).expect("a stored name should fit in a record, because it came from one");
    let value = ConfigValue::new(value).expect("a stored value should fit in a record, because it came from one");
    MetadataRecord::ConfigSet { scope, key, value }
}

fn owner_records(image: &Image) -> impl Iterator<Item = MetadataRecord> + '_ {
    // A recovery leaves out the deleted topics, so their owners must be left out too.
    let existing = image.owners().iter().filter(|(scope, _)| image.size_of(scope).is_some());
    existing.map(|(scope, owner)| MetadataRecord::OwnerSet { scope: scope.clone(), owner: owner.clone() })
}

fn security_records(image: &Image) -> impl Iterator<Item = MetadataRecord> + '_ {
    let acls = image.acls().iter().map(|acl| MetadataRecord::AclCreated { acl: acl.clone() });
    let users = image.users().iter().map(|(user, mechanism, credential)| MetadataRecord::CredentialChanged {
        user: user.to_owned(),
        mechanism,
        credential: Some(credential.clone()),
    });
    let quotas = image.quotas().iter().map(|(entity, kind, value)| MetadataRecord::QuotaChanged {
        entity: entity.clone(),
        kind,
        value: Some(QuotaValue(value)),
    });
    let stage = image.security_stage();
    let stage = (stage != SecurityStage::Open).then_some(MetadataRecord::SecurityStageSet { stage });
    acls.chain(users).chain(quotas).chain(stage)
}

fn mirror_records(image: &Image) -> impl Iterator<Item = MetadataRecord> + '_ {
    let mirrors = image.mirrors().0.mirrors.values().flat_map(mirror_entry_records);
    // A recovery leaves out the deleted topics, so their links must be left out too.
    let exists = move |topic: TopicId| image.topics().get(topic).is_some() || image.restorable().get(topic).is_some();
    let links = image.mirrors().topics().filter(move |(topic, _)| exists(*topic));
    mirrors.chain(links.flat_map(|(topic, link)| link_records(topic, link))).map(MetadataRecord::Mirror)
}

fn mirror_entry_records(entry: &MirrorEntry) -> impl Iterator<Item = MirrorRecord> + '_ {
    let mirror = entry.mirror.id;
    let names = entry.promoted_names.iter();
    let names = names.map(move |name| MirrorRecord::NamePromoted { mirror, source_name: Arc::clone(name) });
    let acls = entry.acls.iter().map(move |acl| MirrorRecord::AclSeen { mirror, acl: acl.clone(), is_present: true });
    let loss = entry.local_loss.iter().map(move |loss| MirrorRecord::LossChanged { mirror, loss: Some(loss.clone()) });
    std::iter::once(MirrorRecord::Set(Arc::clone(&entry.mirror))).chain(names).chain(acls).chain(loss)
}

fn link_records(topic: TopicId, link: &MirroredTopic) -> Vec<MirrorRecord> {
    let linked = MirrorRecord::TopicLinked {
        topic,
        mirror: link.mirror,
        source_name: Arc::clone(&link.source_name),
        source_id: link.source_id,
        phase: link.phase,
    };
    let reported: Vec<_> = link.reported().collect();
    let chunks = reported.chunks(PARTITIONS_PER_RECORD);
    let progress = chunks.map(|chunk| MirrorRecord::ProgressChanged { topic, partitions: chunk.to_vec() });
    std::iter::once(linked).chain(progress).collect()
}

fn remote_records(image: &Image) -> impl Iterator<Item = MetadataRecord> + '_ {
    let remote = image.remote();
    let store = remote.0.store.clone().map(RemoteRecord::StoreSet);

    // Going by the topics leaves out the logs of the deleted topics that a recovery has dropped.
    let topics = image.topics().iter().chain(image.restorable().iter().map(|deleted| &*deleted.topic));
    let logs = topics.flat_map(move |it| {
        let topic = it.id;
        let all = remote.logs_of(topic).map(|(index, log)| (index, Some(log)));
        in_chunks(all).map(move |logs| RemoteRecord::LogsChanged { topic, logs })
    });
    let purged = in_chunks(remote.purged_topics()).map(|topics| RemoteRecord::TopicsPurged { topics });
    store.into_iter().chain(logs).chain(purged).map(MetadataRecord::Remote)
}

/// Collects the items before it returns, so that the iterator of a snapshot stays small.
fn in_chunks<T: Clone>(items: impl Iterator<Item = T>) -> std::vec::IntoIter<Vec<T>> {
    let items: Vec<T> = items.collect();
    let chunks: Vec<Vec<T>> = items.chunks(REMOTE_ENTRIES_PER_RECORD).map(<[T]>::to_vec).collect();
    chunks.into_iter()
}
