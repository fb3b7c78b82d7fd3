//! Handles stray replicas, which are logs on a broker whose topic is not in the cluster metadata. They can be adopted
//! (turned back into a topic) or purged (deleted).
//!
//! Adopting recreates the topic with its old id on the brokers that hold it. If the topic exists, because the metadata
//! was restored from a time when it had fewer partitions, adopting adds the missing partitions. Purging records a
//! tombstone for the topic id, which allows brokers to delete the files.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::configs::to_topic_setting;
use super::draft::Draft;
use super::{Rejection, RejectionCode, elections, nodes, remote, remote_guards, remote_recovery, topics};
use crate::base::ids::{BrokerEpoch, LeaderEpoch, LogEnd, NodeId, Offset, PartitionIndex, TopicId};
use crate::config::internal_topics::{InternalTopic, TRANSACTION_STATE};
use crate::metadata::configs::{CLEANUP_POLICY, ConfigScope, REMOTE_STORAGE_ENABLE, UNLIMITED_RETENTION};
use crate::metadata::nodes::{StrayTopic, Strays};
use crate::metadata::partitions::{MAX_REPLICAS, Partition, PartitionState, ReplicaSet};
use crate::metadata::topics::Topic;
use crate::metadata::{Image, MetadataRecord};

/// How far an adoption raises the leader epoch. The cluster that has lost the logs may have gone on with other replicas
/// in the next epochs. If its logs ever meet the adopted ones, only different epochs show where they have diverged.
const ADOPTION_EPOCH_GAP: i32 = 4096;

/// The leftover logs of one partition whose topic is not in the metadata. The most complete log sorts first.
/// Among equals, it is the one with the highest start offset, because the others have missed a deletion.
type Candidates = Vec<(Reverse<(LogEnd, Offset)>, NodeId)>;

/// A request to rebuild a topic from stray replicas, which are logs whose topic is not in the metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdoptStrays {
    pub topic: TopicId,
    /// The topic's name. Defaults to the name stored in the replicas' directories.
    pub name: Option<String>,
    pub configs: Vec<(String, String)>,
    /// Whether to adopt logs whose start offset is unknown, although deleted records may become readable again.
    pub allow_deleted_records: bool,
    /// The number of partitions that the topic must have after the adoption. Only an internal topic has a default.
    pub partitions: Option<u32>,
}

pub(super) fn report(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    strays: &Arc<Strays>,
) -> Result<(), Rejection> {
    if draft.node(node, epoch)?.strays != *strays {
        draft.record(MetadataRecord::NodeStrays { node, strays: Arc::clone(strays) });
    }
    Ok(())
}

pub(super) fn purge(draft: &mut Draft<'_>, topic: TopicId) -> Result<(), Rejection> {
    // A repeated request succeeds, because the response to the first one may have been lost.
    if !draft.image().topics().was_deleted(topic) {
        if let Some(existing) = draft.image().topics().get(topic) {
            return Err(topic_exists(existing));
        }
        find_holders(draft.image(), topic)?;
        draft.record(MetadataRecord::TopicTombstones { topics: vec![topic] });
        remote::purge_lost_topic(draft, topic);
    }
    Ok(())
}

pub(super) fn adopt(draft: &mut Draft<'_>, request: &AdoptStrays) -> Result<(), Rejection> {
    let image = draft.image();
    let topic = request.topic;
    let holders = find_holders(image, topic)?;
    if let Some(awaited) = elections::silent_brokers(image).next() {
        return Err(RejectionCode::BrokerNotAvailable.because(explain_wait(image, awaited)));
    }

    // An unclean election of the waiting partitions gives up a broker that the metadata does not know.
    let can_be_elected = |partition: &Partition| partition.replicas.iter().any(|node| image.nodes().is_active(*node));
    if let Some(node) = image.nodes().forgotten_brokers().first()
        && image.awaiting_recovery().any(can_be_elected)
    {
        return Err(RejectionCode::BrokerNotAvailable.because(format!(
            "node {node} joined after the metadata was saved, and may hold a more complete replica: start it first, or \
             give it up with `dohle partition elect --all --unclean`"
        )));
    }
    let existing = image.topics().get(topic);
    let first = PartitionIndex(existing.map_or(0, Topic::partition_count) as i32);
    let mut partitions = build_partitions(&holders, first)?;
    if !partitions.is_empty() {
        // A missing first segment also makes the start unknown, so the cause is reported first.
        check_copies(topic, &holders)?;
        if !request.allow_deleted_records {
            check_starts(&holders)?;
        }
    }
    elections::skip_lost_epochs(draft, &mut partitions);
    remote_recovery::skip_saved_epochs(image, topic, first, &mut partitions);
    super::deleted_topics::skip_foreign_epochs(image, topic, &mut partitions);
    match existing {
        Some(existing) if partitions.is_empty() || request.name.is_some() || !request.configs.is_empty() => {
            return Err(topic_exists(existing));
        }
        Some(existing) => {
            check_partition_count(draft, request, &existing.name, existing.partition_count(), partitions.len())?;
        }
        None => {
            let name = request.name.as_ref().unwrap_or(&holders[0].1.name).clone();
            check_partition_count(draft, request, &name, 0, partitions.len())?;
            check_remote_records(request, &name, &holders)?;
            create_topic(draft, request, name)?;
        }
    }
    draft.record(MetadataRecord::PartitionsCreated { topic, first, partitions });

    // A leader queries a transaction's outcome by its producer id, so no two transactional ids may share one. This log
    // may be a clone's, and have ids that this cluster has yet to hand out.
    if draft.image().topics().get(topic).is_some_and(|adopted| *adopted.name == *TRANSACTION_STATE.name) {
        nodes::skip_producer_ids(draft);
    }

    // The settings of an existing topic may be older than these logs, and the request cannot correct them.
    if first.0 > 0 || draft.image().configs().is_tiering_enabled(topic) {
        remote::expect_lost_logs(draft, topic, first);
    } else {
        remote_recovery::give_up_lost_logs(draft, topic);
    }
    super::schema_registry::configure_topic(draft);
    Ok(())
}

/// Fails unless a topic with `current` partitions has the number that the operator expects once `added` more are
/// adopted. The request states that number, or else the configuration does for a new internal topic.
///
/// A log does not record how many partitions its topic had, so nothing else shows that the highest ones are missing.
/// The count decides which partition has a key, so with a wrong one, clients and coordinators look in other partitions.
fn check_partition_count(
    draft: &Draft<'_>,
    request: &AdoptStrays,
    name: &str,
    current: usize,
    added: usize,
) -> Result<(), Rejection> {
    let total = current + added;
    let reason = match (request.partitions, configured_partitions(draft, name)) {
        (Some(expected), _) if expected as usize != total => format!(
            "topic {name} would have {total} partition(s) instead of {expected}: check that `dohle stray list` shows \
             every partition that it had"
        ),
        (None, None) => format!(
            "found {added} stray partition(s), so topic {name} would have {total}, but its highest ones may be \
             missing, and keys would then map to other partitions: pass the number that it had with --partitions"
        ),
        (None, Some(_)) if current > 0 => format!(
            "topic {name} would have {total} partition(s) instead of {current}, so its coordinators would not find \
             what they have stored with the current count: add --partitions {total} to accept that"
        ),
        (None, Some(configured)) if configured != total => format!(
            "topic {name} would have {total} partition(s), but this cluster is configured for {configured}, and with \
             a wrong count its coordinators would not find their state: supply any missing partitions, or pass the \
             number that the topic had with --partitions"
        ),
        _ => return Ok(()),
    };
    Err(RejectionCode::PolicyViolation.because(reason))
}

/// Returns the number of partitions with which this cluster would create the topic `name`, if that is internal.
fn configured_partitions(draft: &Draft<'_>, name: &str) -> Option<usize> {
    let position = InternalTopic::ALL.iter().position(|topic| topic.name == name)?;
    draft.image().is_internal_topic(name).then_some(draft.env.defaults.internal_partitions[position])
}

/// Fails if a copy from Kafka is incomplete. It could be chosen as the leader, or be the only one with some records.
fn check_copies(topic: TopicId, holders: &[(NodeId, &StrayTopic)]) -> Result<(), Rejection> {
    let mut errors = holders.iter().filter_map(|(node, stray)| Some((node, stray.copy_error.as_ref()?)));
    let Some((node, error)) = errors.next() else { return Ok(()) };
    Err(RejectionCode::PolicyViolation.because(format!(
        "node {node} cannot import {error}: that directory is under stray/{topic}. If Dohle has ever written to it, do \
         not overwrite it with Kafka's files. To repair it, see \"If a copy lacks records\" in \
         docs/coming-from-kafka.md"
    )))
}

/// Fails if any replica may begin with deleted records. Even one that would not lead may know of a later deletion.
fn check_starts(holders: &[(NodeId, &StrayTopic)]) -> Result<(), Rejection> {
    let Some((node, stray)) = holders.iter().find(|(_, stray)| stray.has_unknown_start) else { return Ok(()) };
    Err(RejectionCode::PolicyViolation.because(format!(
        "node {node} does not know which records of topic {} were deleted: copy the stopped Kafka broker's \
         log-start-offset-checkpoint into the log directory that got its partitions and restart the node, or add \
         --allow-deleted-records to let deleted records that are still in the segments become readable again. If the \
         topic used Kafka's tiered storage, that flag gives up its remote records, which only a mirror can copy",
        stray.name
    )))
}

/// Fails if the records before the logs may be in a store, unless the request sets tiering on or off.
/// Without tiering, the topic would start at its local records, and consumers of the others would reset their offsets.
///
/// A log does not show whether it was tiered, and the cluster that wrote it may have had a store that this one lacks.
fn check_remote_records(request: &AdoptStrays, name: &str, holders: &[(NodeId, &StrayTopic)]) -> Result<(), Rejection> {
    let lacks_first_records = holders.iter().any(|(_, stray)| !stray.starts.is_empty());
    let is_decided = request.configs.iter().any(|(key, value)| {
        key == REMOTE_STORAGE_ENABLE || (key == CLEANUP_POLICY && remote_guards::has_compact(value))
    });
    if !lacks_first_records || !Image::can_be_tiered(name) || is_decided {
        return Ok(());
    }
    Err(RejectionCode::PolicyViolation.because(format!(
        "the logs of topic {} do not start at offset 0, so its earlier records may be in a remote store: add \
         --config {REMOTE_STORAGE_ENABLE}=true to find them, or --config {REMOTE_STORAGE_ENABLE}=false if it was not \
         tiered, or to give them up",
        holders[0].1.name
    )))
}

fn explain_wait(image: &Image, node: NodeId) -> String {
    match image.nodes().get(node).filter(|it| it.is_active()).and_then(|it| it.failed_log_dirs.first()) {
        Some(dir) => format!(
            "the log directory {dir} of node {node} has failed and may hold a more complete replica: repair it or \
             remove it from log.dirs, and restart the node first"
        ),
        None => {
            format!("node {node} is not active and may hold a more complete replica: start or remove the node first")
        }
    }
}

fn create_topic(draft: &mut Draft<'_>, request: &AdoptStrays, name: String) -> Result<(), Rejection> {
    let topic = request.topic;
    topics::check_new_name(draft, &name)?;
    let mut configs: BTreeMap<&str, &str> = UNLIMITED_RETENTION.into();
    configs.extend(draft.image().internal_topic_configs(&name).iter().copied());
    configs.extend(request.configs.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    remote_guards::check_topic(draft, topic, &name, &configs)?;

    draft.record(MetadataRecord::TopicCreated { topic, name });
    for (key, value) in configs {
        let (key, value) = to_topic_setting(draft, topic, key, value)?;
        draft.record(MetadataRecord::ConfigSet { scope: ConfigScope::Topic(topic), key, value });
    }
    Ok(())
}

fn topic_exists(topic: &Topic) -> Rejection {
    RejectionCode::TopicAlreadyExists.because(format!("id {} is already used by topic {}", topic.id, topic.name))
}

/// Returns the nodes with logs of `topic` that the metadata does not list. Fails if none do, or the topic was deleted.
fn find_holders(image: &Image, topic: TopicId) -> Result<Vec<(NodeId, &StrayTopic)>, Rejection> {
    let holders: Vec<_> = image.nodes().iter().filter_map(|node| Some((node.id, node.strays.get(&topic)?))).collect();
    let is_purged = image.topics().was_deleted(topic) || image.remote().is_purged(topic);
    if holders.is_empty() || is_purged || image.restorable().get(topic).is_some() {
        return Err(RejectionCode::UnknownTopicId.because(format!("no node has a stray replica with topic id {topic}")));
    }
    Ok(holders)
}

/// Builds partitions, from index `first` on, for logs that the cluster metadata does not list. Each partition's most
/// complete replica becomes its leader, with a leader epoch higher than every epoch in the partition's logs.
fn build_partitions(holders: &[(NodeId, &StrayTopic)], first: PartitionIndex) -> Result<Vec<Partition>, Rejection> {
    let mut replicas: BTreeMap<PartitionIndex, Candidates> = BTreeMap::new();
    for (node, stray) in holders {
        for (index, end) in stray.partitions.range(first..) {
            replicas.entry(*index).or_default().push((Reverse((*end, stray.start_of(*index))), *node));
        }
    }
    let build = |(expected, (index, mut replicas)): (i32, (PartitionIndex, Candidates))| {
        if index.0 != expected {
            let message = format!("no node has a replica of partition {expected}: start the node that holds it");
            return Err(RejectionCode::InvalidReplicaAssignment.because(message));
        }
        replicas.sort_unstable();
        let (Reverse((best, _)), leader) = replicas[0];
        let leader_epoch = LeaderEpoch(best.epoch.0.saturating_add(ADOPTION_EPOCH_GAP));
        let state = PartitionState {
            isr: ReplicaSet::at(0),
            leader: Some(leader),
            leader_epoch,
            // The new epoch is unclean, because other replicas may have diverged from the leader at any offset.
            unclean_epoch: Some(leader_epoch),
            // Nothing shows whether this cluster or a clone of it wrote the log, so every adoption records the end.
            adopted_end: Some(best),
            ..PartitionState::default()
        };
        Ok(Partition { replicas: replicas.iter().take(MAX_REPLICAS).map(|(_, node)| *node).collect(), state })
    };
    (first.0..).zip(replicas).map(build).collect()
}
