//! Handles CreatePartitions. Partitions can only be added, because removing one would remap record keys.

use super::draft::Draft;
use super::placement::{self, Assignment};
use super::{Rejection, RejectionCode, deleted_topics, elections, mirror_guards, remote_recovery};
use crate::base::ids::{NodeId, PartitionIndex};
use crate::metadata::MetadataRecord;
use crate::metadata::limits::MAX_PARTITIONS_PER_REQUEST;
use crate::metadata::nodes::Node;

/// A request to add partitions to some topics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreatePartitions {
    pub topics: Vec<NewPartitions>,
}

/// The partitions to add to one topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewPartitions {
    pub name: String,
    /// The new total number of partitions.
    pub count: i32,
    /// The replicas of each new partition, or `None` for automatic placement.
    pub assignments: Option<Vec<Vec<NodeId>>>,
}

/// The result of adding partitions to one topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExpandedTopic {
    pub name: String,
    pub outcome: Result<(), Rejection>,
}

pub(super) fn create(draft: &mut Draft<'_>, request: &CreatePartitions) -> Result<Vec<ExpandedTopic>, Rejection> {
    placement::check_active_broker(draft.image())?;
    let added = |topic: &NewPartitions| {
        let current = draft.image().topics().named(&topic.name)?.partition_count();
        // A topic that alone exceeds the per-request partition limit is rejected later, so leave it out of the total.
        usize::try_from(topic.count).ok()?.checked_sub(current).filter(|added| *added <= MAX_PARTITIONS_PER_REQUEST)
    };
    let total: usize = request.topics.iter().filter_map(added).sum();
    if total > MAX_PARTITIONS_PER_REQUEST {
        return Err(RejectionCode::too_many_partitions(total));
    }
    let mut results = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let existing = draft.image().topics().named(&topic.name);
        let permission = existing.map_or(Ok(()), |it| mirror_guards::check_expansion(draft.image(), it.id));
        let outcome = permission.and_then(|()| expand(draft, topic));
        results.push(ExpandedTopic { name: topic.name.clone(), outcome });
    }
    Ok(results)
}

pub(super) fn expand(draft: &mut Draft<'_>, request: &NewPartitions) -> Result<(), Rejection> {
    let NewPartitions { name, count, assignments } = request;
    let Some(topic) = draft.image().topics().named(name) else {
        return Err(RejectionCode::unknown_topic(name));
    };
    if draft.image().is_internal_topic(name) {
        let reason = format!("cannot add partitions to internal topic {name}: its keys would map to other partitions");
        return Err(RejectionCode::InvalidTopic.because(reason));
    }
    let id = topic.id;
    let current = topic.partition_count();
    let count = usize::try_from(*count).unwrap_or(0);
    if count <= current {
        let reason = if count == current {
            format!("Topic already has {current} partition(s).")
        } else {
            format!("The topic {name} currently has {current} partition(s); {count} would not be an increase.")
        };
        return Err(RejectionCode::InvalidPartitions.because(reason));
    }
    let new = count - current;
    if new > MAX_PARTITIONS_PER_REQUEST {
        return Err(RejectionCode::too_many_partitions(new));
    }
    let has_strays = |node: &&Node| {
        node.strays.get(&id).is_some_and(|stray| stray.partitions.keys().any(|index| index.0 as usize >= current))
    };
    if let Some(holder) = draft.image().nodes().iter().find(has_strays) {
        return Err(RejectionCode::InvalidPartitions.because(format!(
            "node {} has stray replicas of additional partitions of {name}: run `dohle stray adopt {id}` with \
             --partitions to restore them",
            holder.id
        )));
    }

    // Lost metadata may have added the same partitions, and their leaders would adopt the records in the store.
    if draft.image().configs().is_tiering_enabled(id)
        && topic.partitions().any(|(_, partition)| partition.state.awaits_recovery)
        && let Some(awaited) = elections::awaited_brokers(draft.image()).next()
    {
        return Err(RejectionCode::BrokerNotAvailable.because(format!(
            "node {awaited} may know of deleted records in further partitions of {name}, and has not reported since \
             the metadata was recovered: run `dohle explain partition {name}-0`"
        )));
    }
    let factor = topic.partition(PartitionIndex(0)).map_or(1, |partition| partition.original_replicas().count());
    let assignment = match assignments {
        None => Assignment::automatic(draft.image(), id, current..count, factor)?,
        Some(replicas) if replicas.len() != new => {
            let assigned = replicas.len();
            let reason = format!(
                "Attempted to add {new} additional partition(s), but only {assigned} assignment(s) were specified."
            );
            return Err(RejectionCode::InvalidReplicaAssignment.because(reason));
        }
        Some(replicas) => {
            let replicas: Vec<&[NodeId]> = replicas.iter().map(Vec::as_slice).collect();
            Assignment::manual(draft.image(), &replicas, Some(factor))?
        }
    };
    let mut partitions = assignment.into_partitions(draft.image(), id);
    let first = PartitionIndex(current as i32);
    elections::skip_lost_epochs(draft, &mut partitions);
    remote_recovery::skip_saved_epochs(draft.image(), id, first, &mut partitions);
    deleted_topics::skip_foreign_epochs(draft.image(), id, &mut partitions);
    draft.record(MetadataRecord::PartitionsCreated { topic: id, first, partitions });

    // Lost metadata may have added the same partitions, whose records may then be only in the store.
    if draft.env.recovery.has_happened() && draft.image().configs().is_tiering_enabled(id) {
        super::remote::expect_lost_logs(draft, id, first);
    }
    Ok(())
}
