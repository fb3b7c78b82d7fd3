//! The checks of a StreamsGroupHeartbeat request that do not depend on the group.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::task::{AssignedTask, Role};
use super::topology::{MAX_TASKS, Size, Topology, invalid_topology};
use crate::base::ledger::Owner;
use crate::base::quote::excerpt;
use crate::coordinator::group::consumer::{JOIN_EPOCH, STATIC_LEAVE_EPOCH, check_not_blank, invalid};
use crate::coordinator::group::error::GroupError;
use crate::kafka_wire::internal_topics::consumer_offsets::streams_group_topology as stored;
use crate::kafka_wire::messages::streams_group_heartbeat::{self as wire, StreamsGroupHeartbeatRequest, TaskIds};
use crate::kafka_wire::{Text, Versioned, Writer};

/// Maximum number of subtopologies and length of their ids. A member's record repeats each id up to four times.
const MAX_SUBTOPOLOGIES: usize = 1_000;
const MAX_SUBTOPOLOGY_ID_BYTES: usize = 64;

/// Maximum numbers of the other entries of a topology. They are all visited when any topic of the cluster changes.
const MAX_TOPICS: usize = 10_000;
const MAX_SETTINGS: usize = 30_000;
const MAX_COPARTITION_ENTRIES: usize = 10_000;

/// Maximum size of a topology's record. With the first member, it fits in a batch of the default `max.message.bytes`.
const MAX_TOPOLOGY_BYTES: usize = 768 * 1024;

/// Maximum length of a member id, a process id or a host. They are compared for each task, or repeated in responses.
const MAX_NAME_BYTES: usize = 255;

/// Maximum number and total length of a member's tags, which each of its heartbeats copies and compares.
const MAX_CLIENT_TAGS: usize = 100;
const MAX_CLIENT_TAG_BYTES: usize = 16 * 1024;

pub(crate) fn check_heartbeat(request: &StreamsGroupHeartbeatRequest) -> Result<(), GroupError> {
    check_supported(request)?;
    check_not_blank(Some(&request.member_id), "MemberId")?;
    check_not_blank(Some(&request.group_id), "GroupId")?;
    check_not_blank(request.rack_id.as_ref(), "RackId")?;
    let epoch = request.member_epoch;
    match epoch {
        JOIN_EPOCH => check_join(request)?,
        STATIC_LEAVE_EPOCH => return Err(invalid("InstanceId can't be null.")),
        ..STATIC_LEAVE_EPOCH => {
            return Err(invalid(format!("MemberEpoch is {epoch}, but must be greater than or equal to -2.")));
        }
        _ => {}
    }
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    if lists.iter().any(|tasks| tasks.is_some()) && lists.iter().any(|tasks| tasks.is_none()) {
        return Err(invalid("If one task-type is non-null, all must be non-null."));
    }
    if epoch != JOIN_EPOCH && request.topology.is_some() {
        return Err(invalid("Topology can only be provided when (re-)joining."));
    }
    check_member_limits(request)
}

/// Refuses the parts of the protocol that Kafka 4.3 does not implement either.
fn check_supported(request: &StreamsGroupHeartbeatRequest) -> Result<(), GroupError> {
    let mut subtopologies = request.topology.iter().flat_map(|topology| &topology.subtopologies);
    let problem = if request.instance_id.is_some() {
        "Static membership is not yet supported."
    } else if request.task_offsets.is_some() {
        "TaskOffsets are not supported yet."
    } else if request.task_end_offsets.is_some() {
        "TaskEndOffsets are not supported yet."
    } else if request.warmup_tasks.as_ref().is_some_and(|tasks| !tasks.is_empty()) {
        "WarmupTasks are not supported yet."
    } else if subtopologies.any(|subtopology| !subtopology.source_topic_regex.is_empty()) {
        "Regular expressions for source topics are not supported yet."
    } else {
        return Ok(());
    };
    Err(invalid(problem))
}

fn check_join(request: &StreamsGroupHeartbeatRequest) -> Result<(), GroupError> {
    let is_empty = |tasks: &Option<Vec<TaskIds>>| tasks.as_ref().is_some_and(Vec::is_empty);
    let problem = if request.rebalance_timeout_ms == -1 {
        "RebalanceTimeoutMs must be provided in first request."
    } else if !is_empty(&request.active_tasks) {
        "ActiveTasks must be empty when (re-)joining."
    } else if !is_empty(&request.standby_tasks) {
        "StandbyTasks must be empty when (re-)joining."
    } else if !is_empty(&request.warmup_tasks) {
        "WarmupTasks must be empty when (re-)joining."
    } else if request.topology.is_none() {
        "Topology must be non-null when (re-)joining."
    } else {
        return Ok(());
    };
    Err(invalid(problem))
}

fn check_member_limits(request: &StreamsGroupHeartbeatRequest) -> Result<(), GroupError> {
    let host = request.user_endpoint.as_ref().map(|endpoint| &endpoint.host);
    let names =
        [("MemberId", Some(&request.member_id)), ("ProcessId", request.process_id.as_ref()), ("UserEndpoint", host)];
    for (field, name) in names {
        if name.is_some_and(|name| name.len() > MAX_NAME_BYTES) {
            return Err(invalid(format!("{field} can have at most {MAX_NAME_BYTES} bytes.")));
        }
    }
    let tags = request.client_tags.as_deref().unwrap_or_default();
    let tag_bytes: usize = tags.iter().map(|tag| tag.key.len() + tag.value.len()).sum();
    if tags.len() > MAX_CLIENT_TAGS || tag_bytes > MAX_CLIENT_TAG_BYTES {
        let message =
            format!("ClientTags can have at most {MAX_CLIENT_TAGS} entries and {MAX_CLIENT_TAG_BYTES} bytes.");
        return Err(invalid(message));
    }
    Ok(())
}

/// Returns the tasks that a member reports as owned, or `None` if the request omits them.
pub(super) fn read_owned_tasks(
    request: &StreamsGroupHeartbeatRequest,
) -> Result<Option<BTreeSet<AssignedTask>>, GroupError> {
    let (Some(active), Some(standby)) = (&request.active_tasks, &request.standby_tasks) else { return Ok(None) };
    let count: usize = active.iter().chain(standby).map(|tasks| tasks.partitions.len()).sum();
    if count > MAX_TASKS {
        return Err(invalid(format!("A member can own at most {MAX_TASKS} tasks.")));
    }
    let mut owned = BTreeSet::new();
    for (role, list) in [(Role::Active, active), (Role::Standby, standby)] {
        for tasks in list {
            let id = &tasks.subtopology_id;
            if id.len() > MAX_SUBTOPOLOGY_ID_BYTES {
                return Err(unknown_subtopology(id));
            }
            owned.extend(tasks.partitions.iter().map(|partition| AssignedTask::new(id, *partition, role)));
        }
    }
    Ok(Some(owned))
}

pub(super) fn unknown_subtopology(id: &Text) -> GroupError {
    invalid(format!("Subtopology {} does not exist in the topology.", excerpt(id)))
}

/// Checks the topology in a request, and converts it to the form in which it is stored for `owner`.
pub(crate) fn read_topology(topology: &wire::Topology, owner: &Owner) -> Result<Topology, GroupError> {
    check_limit(topology.subtopologies.len(), MAX_SUBTOPOLOGIES, "subtopologies")?;
    if topology.epoch < 0 {
        return Err(invalid_topology("Topology epoch must be non-negative."));
    }
    for subtopology in &topology.subtopologies {
        check_limit(subtopology.subtopology_id.len(), MAX_SUBTOPOLOGY_ID_BYTES, "bytes in the id of a subtopology")?;
        if let Some(topic) = subtopology.state_changelog_topics.iter().find(|topic| topic.partitions != 0) {
            return Err(invalid_topology(format!(
                "Changelog topic {} must have an undefined partition count, but it is set to {}.",
                topic.name, topic.partitions
            )));
        }
    }

    let value = stored::StreamsGroupTopologyValue {
        epoch: topology.epoch,
        subtopologies: topology.subtopologies.iter().map(convert_subtopology).collect(),
        owner: owner.as_str().into(),
        ..Default::default()
    };
    let size = Size::of(&value);
    check_limit(size.topics, MAX_TOPICS, "topics")?;
    check_limit(size.settings, MAX_SETTINGS, "topic settings")?;
    check_limit(size.copartition_entries, MAX_COPARTITION_ENTRIES, "entries in its copartition groups")?;
    check_limit(size.text_bytes, MAX_TOPOLOGY_BYTES, "bytes")?;

    // Encoding gives the exact size. Decoding the result gives strings that do not keep the request in memory.
    let encoded = value.encode(&mut Writer::new()).map_err(|error| invalid_topology(error.to_string()))?;
    check_limit(encoded.len(), MAX_TOPOLOGY_BYTES, "bytes")?;
    let decoded = stored::StreamsGroupTopologyValue::decode(Bytes::copy_from_slice(&encoded));
    let topology = Topology::new(decoded.map_err(|error| invalid_topology(error.to_string()))?);
    if let Some(error) = topology.error() {
        return Err(error.clone());
    }
    Ok(topology)
}

fn check_limit(count: usize, limit: usize, unit: &str) -> Result<(), GroupError> {
    if count <= limit {
        return Ok(());
    }
    Err(invalid_topology(format!("The topology is too large: it has {count} {unit}, but can have at most {limit}.")))
}

fn convert_subtopology(subtopology: &wire::Subtopology) -> stored::Subtopology {
    let groups = subtopology.copartition_groups.iter().map(|group| stored::CopartitionGroup {
        source_topics: group.source_topics.clone(),
        source_topic_regex: group.source_topic_regex.clone(),
        repartition_source_topics: group.repartition_source_topics.clone(),
        ..Default::default()
    });
    stored::Subtopology {
        subtopology_id: subtopology.subtopology_id.clone(),
        source_topics: subtopology.source_topics.clone(),
        state_changelog_topics: subtopology.state_changelog_topics.iter().map(convert_topic).collect(),
        repartition_sink_topics: subtopology.repartition_sink_topics.clone(),
        repartition_source_topics: subtopology.repartition_source_topics.iter().map(convert_topic).collect(),
        copartition_groups: groups.collect(),
        ..Default::default()
    }
}

fn convert_topic(topic: &wire::TopicInfo) -> stored::TopicInfo {
    let settings = topic.topic_configs.iter().map(|setting| stored::TopicConfig {
        key: setting.key.clone(),
        value: setting.value.clone(),
        ..Default::default()
    });
    stored::TopicInfo {
        name: topic.name.clone(),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: settings.collect(),
        ..Default::default()
    }
}
