//! Handles CreateTopics and DeleteTopics.
//!
//! A topic is created atomically with its partitions and configuration. Rejecting one topic does not affect the others
//! in the request. Replicas are placed by `placement.rs`, and configurations are validated through `Env`.

use super::draft::{ConfigValues, Draft};
use super::placement::{self, Assignment};
use super::{Rejection, RejectionCode, configs, deleted_topics, remote_guards, remote_recovery, schema_registry};
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::metadata::configs::{ConfigName, ConfigScope, ConfigValue};
use crate::metadata::foreign_epochs::ForeignEpochs;
use crate::metadata::limits::MAX_PARTITIONS_PER_REQUEST;
use crate::metadata::topics::check_name;
use crate::metadata::{Image, MetadataRecord};
use std::collections::BTreeMap;

/// A request to create topics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateTopics {
    pub topics: Vec<NewTopic>,
}

/// A topic to create.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NewTopic {
    pub name: String,
    /// The partition count, or -1 to use the default or the number of `assignments`.
    pub partitions: i32,
    /// The replication factor, or -1 to use the default or derive it from `assignments`.
    pub replication_factor: i16,
    /// The replicas of each partition. Empty for automatic placement.
    pub assignments: Vec<(PartitionIndex, Vec<NodeId>)>,
    pub configs: Vec<(String, String)>,
}

/// The result of creating one topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreatedTopic {
    pub name: String,
    pub outcome: Result<TopicSummary, Rejection>,
}

/// The id, partition count and replication factor of a created topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicSummary {
    pub id: TopicId,
    pub partitions: usize,
    pub replication_factor: usize,
}

/// A request to delete topics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeleteTopics {
    pub topics: Vec<TopicNameOrId>,
}

/// A reference to a topic by name or by id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TopicNameOrId {
    Name(String),
    Id(TopicId),
}

/// The result of deleting one topic, with its name and id if they are known.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeletedTopic {
    pub name: Option<String>,
    pub id: Option<TopicId>,
    pub outcome: Result<(), Rejection>,
}

pub(super) fn create(draft: &mut Draft<'_>, request: &CreateTopics) -> Result<Vec<CreatedTopic>, Rejection> {
    placement::check_active_broker(draft.image())?;
    let counts = request.topics.iter().map(|topic| TopicSize::resolve(topic, draft).map_or(0, |size| size.partitions));
    let total: usize = counts.sum();
    if total > MAX_PARTITIONS_PER_REQUEST {
        return Err(RejectionCode::too_many_partitions(total));
    }
    let mut occurrences: BTreeMap<&str, usize> = BTreeMap::new();
    for topic in &request.topics {
        *occurrences.entry(&topic.name).or_default() += 1;
    }
    let first_epochs = deleted_topics::first_free_epochs(draft.image(), |name| occurrences.contains_key(name));
    let mut results = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let outcome = if occurrences[topic.name.as_str()] > 1 {
            Err(RejectionCode::InvalidRequest.because("Duplicate topic name."))
        } else {
            create_one(draft, topic, first_epochs.get(&topic.name).copied(), None)
        };
        results.push(CreatedTopic { name: topic.name.clone(), outcome });
    }
    Ok(results)
}

/// Creates a topic with the id that it has in a backup. Its partitions start in `leader_epoch` or a later epoch.
pub(super) fn create_from_backup(
    draft: &mut Draft<'_>,
    topic: &NewTopic,
    id: TopicId,
    leader_epoch: LeaderEpoch,
) -> Result<(), Rejection> {
    placement::check_active_broker(draft.image())?;
    let first_epoch = deleted_topics::first_free_epochs(draft.image(), |name| name == topic.name).into_values().next();
    create_one(draft, topic, first_epoch, Some((id, leader_epoch))).map(drop)
}

/// `first_epoch` is set if a deleted topic with the same name can still be restored. `backup` has the id and the lowest
/// leader epoch of a topic that comes from a backup.
fn create_one(
    draft: &mut Draft<'_>,
    topic: &NewTopic,
    first_epoch: Option<LeaderEpoch>,
    backup: Option<(TopicId, LeaderEpoch)>,
) -> Result<TopicSummary, Rejection> {
    check_new_name(draft, &topic.name)?;
    check_no_internal_strays(draft.image(), &topic.name)?;
    if first_epoch.is_some_and(|epoch| deleted_topics::exceeds_epoch_limit(draft, epoch)) {
        return Err(RejectionCode::PolicyViolation.because(format!(
            "the name {} has used up its leader epochs: choose another name, or purge the deleted topics with that \
             name",
            topic.name
        )));
    }
    let size = TopicSize::resolve(topic, draft)?;
    schema_registry::check_new_topic(draft.image(), &topic.name, size.partitions, &topic.configs)?;
    let (id, leader_epoch) = backup.unwrap_or_else(|| (draft.generate_topic_id(), LeaderEpoch(0)));
    let mut requested: Vec<(ConfigName, ConfigValue)> = Vec::new();
    for (key, value) in &topic.configs {
        let (key, value) = configs::to_topic_setting(draft, id, key, value)?;
        // The last value of a repeated key applies, so the earlier ones need no record.
        requested.retain(|(earlier, _)| *earlier != key);
        requested.push((key, value));
    }
    let values: ConfigValues<'_> = requested.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    if backup.is_some() {
        // A restore must not fail because the topic's retention does not fit this cluster's defaults.
        remote_guards::check_switches(draft.image(), id, &topic.name, &values)?;
    } else {
        remote_guards::check_topic(draft, id, &topic.name, &values)?;
    }
    let assignment = match manual_replicas(topic)? {
        Some(replicas) => Assignment::manual(draft.image(), &replicas, None)?,
        None if topic.replication_factor == -1 && draft.env.defaults.is_factor_capped => {
            Assignment::with_capped_factor(draft.image(), id, 0..size.partitions, size.replication_factor)?
        }
        None => Assignment::automatic(draft.image(), id, 0..size.partitions, size.replication_factor)?,
    };
    draft.record(MetadataRecord::TopicCreated { topic: id, name: topic.name.clone() });
    if let Some(first_epoch) = first_epoch {
        let epochs = ForeignEpochs::default().with(LeaderEpoch(0)..first_epoch);
        draft.record(MetadataRecord::ForeignEpochsSet { topic: id, epochs });
    }
    let mut defaults = draft.image().internal_topic_configs(&topic.name).to_vec();
    defaults.retain(|(key, _)| topic.configs.iter().all(|(requested, _)| requested != key));
    let defaults = defaults.into_iter().map(|(key, value)| (ConfigName::from(key), ConfigValue::from(value)));
    for (key, value) in requested.into_iter().chain(defaults) {
        let scope = ConfigScope::Topic(id);
        draft.record(MetadataRecord::ConfigSet { scope, key, value });
    }
    let mut partitions = assignment.into_partitions(draft.image(), id);
    for partition in &mut partitions {
        partition.state.leader_epoch = partition.state.leader_epoch.max(leader_epoch);
    }
    remote_recovery::skip_saved_epochs(draft.image(), id, PartitionIndex(0), &mut partitions);
    deleted_topics::skip_foreign_epochs(draft.image(), id, &mut partitions);
    draft.record(MetadataRecord::PartitionsCreated { topic: id, first: PartitionIndex(0), partitions });
    Ok(TopicSummary { id, partitions: size.partitions, replication_factor: size.replication_factor })
}

/// Refuses to create an internal topic while brokers hold logs of an earlier topic with that name. Restoring those logs
/// would require deleting the new topic, and internal topics cannot be deleted.
fn check_no_internal_strays(image: &Image, name: &str) -> Result<(), Rejection> {
    match image.find_internal_stray(name) {
        Some(id) => Err(RejectionCode::PolicyViolation.because(format!(
            "brokers hold stray replicas of an earlier topic {name} (id {id}): first restore them with \
             `dohle stray adopt` or delete them with `dohle stray purge`"
        ))),
        None => Ok(()),
    }
}

/// Returns the manually assigned replicas in partition order, or `None` if the topic has no manual assignment.
fn manual_replicas(topic: &NewTopic) -> Result<Option<Vec<&[NodeId]>>, Rejection> {
    if topic.assignments.is_empty() {
        return Ok(None);
    }
    let by_index: BTreeMap<_, _> =
        topic.assignments.iter().map(|(index, replicas)| (index.0, replicas.as_slice())).collect();
    if by_index.len() != topic.assignments.len() || !by_index.keys().copied().eq((0..).take(by_index.len())) {
        let reason = "partitions should be a consecutive 0-based integer sequence";
        return Err(RejectionCode::InvalidReplicaAssignment.because(reason));
    }
    Ok(Some(by_index.into_values().collect()))
}

/// Checks that `name` is valid and not in use.
pub(super) fn check_new_name(draft: &Draft<'_>, name: &str) -> Result<(), Rejection> {
    check_name(name).map_err(|error| RejectionCode::InvalidTopic.because(error.message))?;
    match draft.image().topics().find_colliding(name) {
        None => Ok(()),
        Some(topic) if topic.name.as_ref() == name => {
            Err(RejectionCode::TopicAlreadyExists.because(format!("Topic '{name}' already exists.")))
        }
        Some(topic) => {
            let reason = format!("Topic '{name}' collides with existing topic: {}", topic.name);
            Err(RejectionCode::InvalidTopic.because(reason))
        }
    }
}

pub(super) fn delete(draft: &mut Draft<'_>, request: &DeleteTopics) -> Vec<DeletedTopic> {
    let mut results = Vec::with_capacity(request.topics.len());
    for target in &request.topics {
        results.push(delete_one(draft, target));
    }
    deleted_topics::enforce_limits(draft);
    results
}

fn delete_one(draft: &mut Draft<'_>, target: &TopicNameOrId) -> DeletedTopic {
    let topics = draft.image().topics();
    let found = match target {
        TopicNameOrId::Name(name) => topics.named(name),
        TopicNameOrId::Id(id) => topics.get(*id),
    };
    let Some(topic) = found else { return unknown_topic(target) };
    let name = topic.name.to_string();
    let id = topic.id;
    let partition_count = topic.partition_count();
    let outcome = if draft.image().is_internal_topic(&name) {
        Err(RejectionCode::InvalidTopic.because(format!("cannot delete internal topic {name}")))
    } else {
        deleted_topics::delete(draft, id, partition_count);
        Ok(())
    };
    DeletedTopic { name: Some(name), id: Some(id), outcome }
}

fn unknown_topic(target: &TopicNameOrId) -> DeletedTopic {
    match target {
        TopicNameOrId::Name(name) => {
            let rejection = RejectionCode::unknown_topic(name);
            DeletedTopic { name: Some(name.clone()), id: None, outcome: Err(rejection) }
        }
        TopicNameOrId::Id(id) => {
            let rejection = RejectionCode::UnknownTopicId.with_detail(format!("there is no topic with id {id}"));
            DeletedTopic { name: None, id: Some(*id), outcome: Err(rejection) }
        }
    }
}

/// The partition count and replication factor of a new topic.
#[derive(Clone, Copy)]
struct TopicSize {
    partitions: usize,
    replication_factor: usize,
}

impl TopicSize {
    /// Validates a new topic's partition count and replication factor, and fills in the defaults.
    fn resolve(topic: &NewTopic, draft: &Draft<'_>) -> Result<Self, Rejection> {
        let defaults = draft.env.defaults;
        if let Some((_, replicas)) = topic.assignments.first() {
            let has_factor = topic.replication_factor != -1;
            let has_count = topic.partitions != -1;
            let given = [("replication factor", has_factor), ("numPartitions", has_count)];
            if let Some((field, _)) = given.into_iter().find(|(_, is_given)| *is_given) {
                let reason = format!("A manual partition assignment was specified, but {field} was not set to -1.");
                return Err(RejectionCode::InvalidRequest.because(reason));
            }
            return Ok(Self { partitions: topic.assignments.len(), replication_factor: replicas.len() });
        }
        let partitions = match topic.partitions {
            -1 => defaults.partitions,
            count @ 1.. => count as usize,
            _ => {
                let reason = "Number of partitions was set to an invalid non-positive value.";
                return Err(RejectionCode::InvalidPartitions.because(reason));
            }
        };
        let replication_factor = match topic.replication_factor {
            -1 if defaults.is_factor_capped => {
                draft.image().nodes().cap_replication_factor(defaults.replication_factor)
            }
            -1 => defaults.replication_factor,
            factor @ 1.. => factor as usize,
            _ => {
                let reason = "Replication factor must be larger than 0, or -1 to use the default value.";
                return Err(RejectionCode::InvalidReplicationFactor.because(reason));
            }
        };
        placement::check_factor(replication_factor)?;
        Ok(Self { partitions, replication_factor })
    }
}
