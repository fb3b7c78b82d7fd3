//! Partitions: a topic grows by some. It never shrinks, because keys would move.

use super::draft::Draft;
use super::placement::{self, Assignment};
use super::{Refusal, Refused, recovery};
use crate::base::ids::{NodeId, PartitionIndex};
use crate::base::limits::PARTITIONS_PER_REQUEST_MAX;
use crate::metadata::Fact;
use crate::metadata::nodes::Node;

/// More partitions for some topics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreatePartitions {
    pub topics: Vec<MorePartitions>,
    /// Answer as if it were done, but change nothing.
    pub validate_only: bool,
}

/// How far one topic is to grow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MorePartitions {
    pub name: String,
    /// How many partitions it has then.
    pub count: i32,
    /// Which nodes get the new ones; none: the controller chooses.
    pub assignments: Option<Vec<Vec<NodeId>>>,
}

/// What became of one topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GrownTopic {
    pub name: String,
    pub outcome: Result<(), Refused>,
}

pub(super) fn create(draft: &mut Draft<'_>, request: &CreatePartitions) -> Result<Vec<GrownTopic>, Refused> {
    placement::check_somebody_leads(draft.image())?;
    let added = |wanted: &MorePartitions| {
        let present = draft.image().topics().named(&wanted.name)?.partition_count();
        // A topic that exceeds the limit by itself fails alone, and costs nothing.
        usize::try_from(wanted.count).ok()?.checked_sub(present).filter(|added| *added <= PARTITIONS_PER_REQUEST_MAX)
    };
    let total: usize = request.topics.iter().filter_map(added).sum();
    if total > PARTITIONS_PER_REQUEST_MAX {
        return Err(Refusal::too_many_partitions(total));
    }
    let mut results = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        results.push(GrownTopic { name: topic.name.clone(), outcome: grow(draft, topic) });
    }
    if request.validate_only {
        draft.discard();
    }
    Ok(results)
}

fn grow(draft: &mut Draft<'_>, wanted: &MorePartitions) -> Result<(), Refused> {
    let MorePartitions { name, count, assignments } = wanted;
    let Some(topic) = draft.image().topics().named(name) else {
        return Err(Refusal::UnknownTopicOrPartition.explained(format!("there is no topic {name}")));
    };
    if topic.is_internal() {
        let why = format!("{name} is internal: with more partitions, its keys would be looked for in the wrong ones");
        return Err(Refusal::InvalidTopic.because(why));
    }
    let (id, present) = (topic.id, topic.partition_count());
    let count = usize::try_from(*count).unwrap_or(0);
    if count <= present {
        let why = if count == present {
            format!("Topic already has {present} partition(s).")
        } else {
            format!("The topic {name} currently has {present} partition(s); {count} would not be an increase.")
        };
        return Err(Refusal::InvalidPartitions.because(why));
    }
    let new = count - present;
    if new > PARTITIONS_PER_REQUEST_MAX {
        return Err(Refusal::too_many_partitions(new));
    }
    let has_strays = |node: &&Node| {
        node.strays.get(&id).is_some_and(|stray| stray.partitions.keys().any(|index| index.0 as usize >= present))
    };
    if let Some(holder) = draft.image().nodes().iter().find(has_strays) {
        return Err(Refusal::InvalidPartitions.because(format!(
            "node {} holds records of further partitions of {name}: run `dohle stray adopt {id}` to restore them",
            holder.id
        )));
    }
    let width = topic.partition(PartitionIndex(0)).map_or(1, |partition| partition.settled().count());
    let assignment = match assignments {
        None => Assignment::place(draft.image(), id, present..count, width)?,
        Some(replicas) if replicas.len() != new => {
            let assigned = replicas.len();
            let why = format!(
                "Attempted to add {new} additional partition(s), but only {assigned} assignment(s) were specified."
            );
            return Err(Refusal::InvalidReplicaAssignment.because(why));
        }
        Some(replicas) => {
            let replicas: Vec<&[NodeId]> = replicas.iter().map(Vec::as_slice).collect();
            Assignment::manual(draft.image(), &replicas, Some(width))?
        }
    };
    let mut partitions = assignment.partitions(draft.image(), id);
    recovery::skip_lost_epochs(draft, &mut partitions);
    draft.record(Fact::PartitionsCreated { topic: id, first: PartitionIndex(present as i32), partitions });
    Ok(())
}
