//! The description of a streams group (KIP-1071), whose members have tasks instead of partitions.
//!
//! A task is a subtopology and a partition number. It reads that partition of each of the subtopology's source topics,
//! so the topology turns a member's active tasks into the partitions that a consumer group would have assigned to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{GroupView, MemberView, TopicPartition};
use crate::base::ids::PartitionIndex;
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::streams_group_describe::{Assignment, DescribedGroup, Member, Subtopology, TaskIds};

/// An assigned partition takes as much from the budget as one in the assignment of a classic group.
const PARTITION_COST_BYTES: usize = 256;

/// The topics that a Kafka Streams application reads.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct TopologyView {
    /// The topics in which the group commits offsets: its input and its repartition topics.
    pub sources: BTreeSet<Text>,
    /// The topics from which its tasks restore their state, without committing offsets.
    pub changelogs: BTreeSet<Text>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct StreamsMemberView {
    /// The id of the application's instance. Each of its threads is a member.
    pub process_id: Text,
    /// The instance's `application.server`, at which it serves interactive queries.
    pub endpoint: Option<String>,
    pub current: TaskSet,
    /// The tasks that the member will have when the rebalance ends.
    pub target: TaskSet,
}

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct TaskSet {
    pub active: BTreeSet<TaskId>,
    pub standby: BTreeSet<TaskId>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TaskId {
    pub subtopology: Text,
    pub partition: i32,
}

/// Formats a task as Kafka Streams does in its logs and its state directories, such as `0_3`.
impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.subtopology, self.partition)
    }
}

/// The source topics of each subtopology.
type Sources = BTreeMap<Text, Vec<Text>>;

impl GroupView {
    /// Converts a StreamsGroupDescribe entry. The number of assigned partitions is the product of two numbers that the
    /// application chooses, so those of a member that exceed what is left of `budget_bytes` are left unread.
    pub(super) fn from_streams(group: DescribedGroup, mut budget_bytes: usize) -> Self {
        let subtopologies = group.topology.and_then(|topology| topology.subtopologies);
        let mut sources = Sources::new();
        for subtopology in subtopologies.iter().flatten() {
            sources.insert(subtopology.subtopology_id.clone(), list_sources(subtopology));
        }
        let changelogs = subtopologies.iter().flatten().flat_map(|subtopology| &subtopology.state_changelog_topics);
        let topology = TopologyView {
            sources: sources.values().flatten().cloned().collect(),
            changelogs: changelogs.map(|topic| topic.name.clone()).collect(),
        };
        Self {
            id: group.group_id,
            group_type: "streams",
            state: group.group_state,
            assignor: Text::default(),
            coordinator: String::new(),
            members: group.members.into_iter().map(|member| to_member(member, &sources, &mut budget_bytes)).collect(),
            committed: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            topology: subtopologies.is_some().then_some(topology),
        }
    }
}

fn list_sources(subtopology: &Subtopology) -> Vec<Text> {
    let repartitioned = subtopology.repartition_source_topics.iter().map(|topic| &topic.name);
    subtopology.source_topics.iter().chain(repartitioned).cloned().collect()
}

fn to_member(member: Member, sources: &Sources, budget_bytes: &mut usize) -> MemberView {
    let current = to_task_set(&member.assignment);
    let assigned = list_partitions(&current.active, sources, budget_bytes);
    let streams = StreamsMemberView {
        process_id: member.process_id,
        endpoint: member.user_endpoint.map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port)),
        current,
        target: to_task_set(&member.target_assignment),
    };
    MemberView {
        id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.client_host,
        has_unread_assignment: assigned.is_none(),
        assigned: assigned.unwrap_or_default(),
        subscribed: Vec::new(),
        has_pattern: false,
        streams: Some(streams),
    }
}

fn to_task_set(assignment: &Assignment) -> TaskSet {
    TaskSet { active: to_tasks(&assignment.active_tasks), standby: to_tasks(&assignment.standby_tasks) }
}

fn to_tasks(ids: &[TaskIds]) -> BTreeSet<TaskId> {
    let mut tasks = BTreeSet::new();
    for entry in ids {
        for partition in &entry.partitions {
            tasks.insert(TaskId { subtopology: entry.subtopology_id.clone(), partition: *partition });
        }
    }
    tasks
}

/// Returns the partitions that `tasks` read, or `None` if they exceed the budget or the topology lacks a task.
fn list_partitions(
    tasks: &BTreeSet<TaskId>,
    sources: &Sources,
    budget_bytes: &mut usize,
) -> Option<Vec<TopicPartition>> {
    let mut partitions = Vec::new();
    for task in tasks {
        let topics = sources.get(&task.subtopology)?;
        *budget_bytes = budget_bytes.checked_sub(topics.len() * PARTITION_COST_BYTES)?;
        partitions.extend(topics.iter().map(|topic| TopicPartition::new(topic, PartitionIndex(task.partition))));
    }
    Some(partitions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::limits::MAX_DECODED_GROUP_BYTES;
    use crate::kafka_wire::messages::streams_group_describe::{TopicInfo, Topology};

    /// Describes a group whose member has the active tasks `0_10` and `0_2`, and the standby task `0_1`.
    fn describe(budget_bytes: usize) -> GroupView {
        let topic = |name: &str| TopicInfo { name: name.into(), ..Default::default() };
        let subtopology = Subtopology {
            subtopology_id: "0".into(),
            source_topics: vec!["words".into()],
            repartition_source_topics: vec![topic("shuffled")],
            state_changelog_topics: vec![topic("counts")],
            ..Default::default()
        };
        let tasks =
            |partitions: Vec<i32>| vec![TaskIds { subtopology_id: "0".into(), partitions, ..Default::default() }];
        let assignment =
            Assignment { active_tasks: tasks(vec![10, 2]), standby_tasks: tasks(vec![1]), ..Default::default() };
        let group = DescribedGroup {
            topology: Some(Topology { subtopologies: Some(vec![subtopology]), ..Default::default() }),
            members: vec![Member { assignment, ..Default::default() }],
            ..Default::default()
        };
        GroupView::from_streams(group, budget_bytes)
    }

    #[test]
    fn an_active_task_owns_its_partition_of_each_source_topic() {
        let member = describe(MAX_DECODED_GROUP_BYTES).members.remove(0);
        let assigned: Vec<String> = member.assigned.iter().map(ToString::to_string).collect();
        assert_eq!(assigned, ["words-2", "shuffled-2", "words-10", "shuffled-10"]);
        let active: Vec<String> = member.streams.unwrap().current.active.iter().map(ToString::to_string).collect();
        assert_eq!(active, ["0_2", "0_10"]);
    }

    #[test]
    fn the_topics_are_known_even_if_the_partitions_exceed_the_budget() {
        let group = describe(0);
        assert!(group.members[0].has_unread_assignment && group.members[0].assigned.is_empty());
        let topology = group.topology.unwrap();
        assert_eq!(Vec::from_iter(topology.sources), ["shuffled", "words"]);
        assert_eq!(Vec::from_iter(topology.changelogs), ["counts"]);
    }
}
