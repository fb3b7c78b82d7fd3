//! A streams group's topology, and [`resolve`], a pure function from it and the metadata to the group's tasks.
//!
//! A subtopology has one task for each partition of its largest input. It reads *source* topics, which the user
//! creates, and two kinds of *internal* topics, whose partitions are derived here:
//! - A *repartition* topic connects two subtopologies. It gets one partition for each task of its writer, unless the
//!   application has fixed the number or the topic is joined with others.
//! - A *changelog* topic stores the state of a subtopology, with one partition for each task.
//!
//! Repartition topics may form a cycle, as they do in every foreign-key join. A cycle is an error only if neither a
//! source topic nor a fixed number determines its partitions.

use std::collections::{BTreeMap, BTreeSet};

use super::status::StreamsStatus;
use crate::base::ledger::Owner;
use crate::base::quote::{excerpt, shorten};
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::reconcile::hash_topics;
use crate::kafka_wire::internal_topics::consumer_offsets::streams_group_topology::{
    CopartitionGroup, StreamsGroupTopologyValue, Subtopology, TopicInfo,
};
use crate::kafka_wire::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;
use crate::metadata::limits::MAX_PARTITIONS_PER_REQUEST;

/// The most tasks of a group, including standbys. They are assigned under the shard's lock, and those of one member
/// must fit in a record.
pub(super) const MAX_TASKS: usize = 50_000;

/// The most partitions that all internal topics of a group may have together.
const MAX_INTERNAL_PARTITIONS: usize = 100_000;

/// The number of topics that a status names. Every heartbeat repeats it.
const MAX_NAMED_TOPICS: usize = 3;

const MAX_DETAIL_BYTES: usize = 2 * 1024;

/// The memory of one subtopology, topic, setting or copartition group, including what [`resolve`] derives from it.
const ENTRY_BYTES: usize = 384;

/// The topology of a group. It never changes.
#[derive(PartialEq, Debug)]
pub(crate) struct Topology {
    /// The stored form, whose subtopologies are sorted by [`sort_key`].
    pub(super) value: StreamsGroupTopologyValue,
    pub(super) owner: Owner,
    pub(super) size: Size,
    /// The id of the subtopology that reads each source or repartition topic.
    readers: BTreeMap<Text, Text>,
    /// The order in which the subtopologies determine the partitions of the topics that they write. A request with an
    /// invalid topology is refused, so only a log that Kafka has written can leave an error here.
    order: Result<Vec<usize>, GroupError>,
}

/// The numbers of the entries of a topology, and the total length of its strings.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Size {
    pub subtopologies: usize,
    pub topics: usize,
    pub settings: usize,
    pub copartition_entries: usize,
    pub text_bytes: usize,
}

/// The tasks and partitions that result from a topology and the topics that exist.
#[derive(PartialEq, Default, Debug)]
pub(super) struct Layout {
    pub topics_hash: i64,
    pub standby_replicas: usize,
    /// The number of tasks of each subtopology, in their order. It is empty unless the group is ready.
    pub task_counts: Vec<usize>,
    /// The number of partitions of each topic. It is empty unless the group is ready.
    pub partition_counts: BTreeMap<Text, usize>,
    /// As many of the missing internal topics as one request can create.
    pub missing_topics: Vec<CreatableTopic>,
    pub not_ready: Option<NotReady>,
    /// Whether the group is not ready because it exceeds a limit.
    pub is_too_large: bool,
}

/// Why a group has no tasks, with an explanation for its user.
type NotReady = (StreamsStatus, String);

impl Topology {
    pub(super) fn new(mut value: StreamsGroupTopologyValue) -> Self {
        value.subtopologies.sort_by(|left, right| sort_key(&left.subtopology_id).cmp(&sort_key(&right.subtopology_id)));
        let mut readers = BTreeMap::new();
        for subtopology in &value.subtopologies {
            readers.extend(inputs(subtopology).map(|topic| (topic.clone(), subtopology.subtopology_id.clone())));
        }
        let order = check_structure(&value.subtopologies).and_then(|()| order_subtopologies(&value.subtopologies));
        let owner = Owner::new(&value.owner);
        let size = Size::of(&value);
        Self { value, owner, size, readers, order }
    }

    pub(super) fn error(&self) -> Option<&GroupError> {
        self.order.as_ref().err()
    }

    /// Returns the index of the subtopology with this id.
    pub(super) fn position(&self, id: &str) -> Option<usize> {
        self.value.subtopologies.binary_search_by(|it| sort_key(&it.subtopology_id).cmp(&sort_key(id))).ok()
    }

    /// Returns the id of the subtopology that reads `topic`.
    pub(super) fn reader_of(&self, topic: &str) -> Option<&Text> {
        self.readers.get(topic)
    }

    /// Returns the topics for which the group commits offsets.
    pub(super) fn input_topics(&self) -> impl Iterator<Item = &Text> {
        self.readers.keys()
    }

    /// Returns the topics that must exist before the group gets tasks. A topic may be repeated.
    pub(super) fn required_topics(&self) -> impl Iterator<Item = &Text> {
        let changelogs = self.value.subtopologies.iter().flat_map(|it| &it.state_changelog_topics);
        self.input_topics().chain(changelogs.map(|topic| &topic.name))
    }

    /// Returns every topic that the topology names. A topic may be repeated.
    pub(super) fn topics(&self) -> impl Iterator<Item = &Text> {
        self.required_topics().chain(self.value.subtopologies.iter().flat_map(|it| &it.repartition_sink_topics))
    }
}

impl Size {
    pub fn of(value: &StreamsGroupTopologyValue) -> Self {
        let mut size = Self { subtopologies: value.subtopologies.len(), ..Self::default() };
        for subtopology in &value.subtopologies {
            size.text_bytes += subtopology.subtopology_id.len();
            let internal = internal_topics(subtopology).map(|topic| &topic.name);
            for name in subtopology.source_topics.iter().chain(&subtopology.repartition_sink_topics).chain(internal) {
                size.topics += 1;
                size.text_bytes += name.len();
            }
            for setting in internal_topics(subtopology).flat_map(|topic| &topic.topic_configs) {
                size.settings += 1;
                size.text_bytes += setting.key.len() + setting.value.len();
            }
            for group in &subtopology.copartition_groups {
                size.copartition_entries += 1 + group.source_topics.len() + group.repartition_source_topics.len();
            }
        }
        size
    }

    pub fn entries(self) -> usize {
        self.subtopologies + self.topics + self.settings + self.copartition_entries
    }

    /// Estimates the memory of the topology and of its layout.
    pub fn bytes(self) -> usize {
        self.entries() * ENTRY_BYTES + self.text_bytes + MAX_DETAIL_BYTES
    }
}

/// Kafka Streams uses numbers as ids, and this sorts them by their values.
fn sort_key(id: &str) -> (usize, &str) {
    (id.len(), id)
}

/// Returns the topics that a subtopology reads.
pub(super) fn inputs(subtopology: &Subtopology) -> impl Iterator<Item = &Text> {
    subtopology.source_topics.iter().chain(subtopology.repartition_source_topics.iter().map(|topic| &topic.name))
}

fn internal_topics(subtopology: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    subtopology.repartition_source_topics.iter().chain(&subtopology.state_changelog_topics)
}

/// Returns the repartition topics whose number of partitions the application has chosen.
fn fixed_counts(subtopologies: &[Subtopology]) -> BTreeMap<Text, usize> {
    let topics = subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_source_topics);
    topics.filter(|topic| topic.partitions > 0).map(|topic| (topic.name.clone(), topic.partitions as usize)).collect()
}

pub(super) fn invalid_topology(message: impl Into<String>) -> GroupError {
    GroupError::new(ErrorCode::StreamsInvalidTopology, message)
}

/// Checks each of the sorted `subtopologies` by itself.
fn check_structure(subtopologies: &[Subtopology]) -> Result<(), GroupError> {
    let mut previous_id = None;
    for subtopology in subtopologies {
        let id = excerpt(&subtopology.subtopology_id);
        if previous_id.replace(&subtopology.subtopology_id) == Some(&subtopology.subtopology_id) {
            return Err(invalid_topology(format!("The topology has more than one subtopology with the id {id}.")));
        }
        if inputs(subtopology).next().is_none() {
            return Err(invalid_topology(format!("No source topics found for subtopology {id}")));
        }
        if !subtopology.copartition_groups.iter().all(|group| has_valid_indexes(subtopology, group)) {
            let message = format!("A copartition group of subtopology {id} has a topic index that is out of range.");
            return Err(invalid_topology(message));
        }
        let allowed = 0..=MAX_PARTITIONS_PER_REQUEST as i32;
        if let Some(topic) = subtopology.repartition_source_topics.iter().find(|it| !allowed.contains(&it.partitions)) {
            return Err(invalid_topology(format!(
                "Repartition topic {} asks for {} partitions, but must have between 1 and \
                 {MAX_PARTITIONS_PER_REQUEST}.",
                excerpt(&topic.name),
                topic.partitions
            )));
        }
    }
    Ok(())
}

fn has_valid_indexes(subtopology: &Subtopology, group: &CopartitionGroup) -> bool {
    let are_below = |indexes: &[i16], end: usize| indexes.iter().all(|index| *index >= 0 && (*index as usize) < end);
    are_below(&group.source_topics, subtopology.source_topics.len())
        && are_below(&group.source_topic_regex, subtopology.source_topic_regex.len())
        && are_below(&group.repartition_source_topics, subtopology.repartition_source_topics.len())
}

/// Orders the subtopologies so that the partitions of at least one input of each are known before its turn.
///
/// Kafka passes over all subtopologies until nothing changes, and its numbers depend on that order. The same order is
/// used here, so that an application accepts the topics that it has created on Kafka. The queue is sorted by pass and
/// index, which avoids the repeated visits.
fn order_subtopologies(subtopologies: &[Subtopology]) -> Result<Vec<usize>, GroupError> {
    let fixed = fixed_counts(subtopologies);
    let mut queue: BTreeSet<(usize, usize)> = BTreeSet::new();
    let mut waiting: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, subtopology) in subtopologies.iter().enumerate() {
        if !subtopology.source_topics.is_empty() {
            queue.insert((0, index));
        }
        for topic in &subtopology.repartition_source_topics {
            if fixed.contains_key(&topic.name) {
                queue.insert((0, index));
            } else {
                waiting.entry(topic.name.as_str()).or_default().push(index);
            }
        }
    }

    let mut order = Vec::new();
    let mut is_ordered = vec![false; subtopologies.len()];
    while let Some((pass, index)) = queue.pop_first() {
        if std::mem::replace(&mut is_ordered[index], true) {
            continue;
        }
        order.push(index);
        for sink in &subtopologies[index].repartition_sink_topics {
            let readers = waiting.remove(sink.as_str()).unwrap_or_default();
            queue.extend(readers.into_iter().map(|reader| (pass + usize::from(reader < index), reader)));
        }
    }

    let Some(undecided) = waiting.keys().next() else { return Ok(order) };
    let sinks: BTreeSet<&str> =
        subtopologies.iter().flat_map(|it| &it.repartition_sink_topics).map(Text::as_str).collect();
    let message = match waiting.keys().find(|topic| !sinks.contains(**topic)) {
        Some(topic) => format!(
            "Failed to compute number of partitions for all repartition topics, because a repartition source topic is \
             never used as a sink topic. No subtopology writes to {}.",
            excerpt(topic)
        ),
        None => format!(
            "Failed to compute number of partitions for all repartition topics. There may be loops in the topology \
             that cannot be resolved. Topic {} depends on a cycle that has no source topic.",
            excerpt(undecided)
        ),
    };
    Err(invalid_topology(message))
}

/// Computes the tasks of a topology, or else why it has none and which internal topics must be created.
pub(super) fn resolve(topology: &Topology, image: &Image, standby_replicas: usize) -> Layout {
    let topics_hash = hash_topics(topology.required_topics(), image);
    let mut layout = Layout { topics_hash, standby_replicas, ..Layout::default() };
    if let Err((status, detail)) = fill_layout(&mut layout, topology, image) {
        layout.not_ready = Some((status, shorten(&detail, MAX_DETAIL_BYTES).into_owned()));
    }
    layout
}

fn fill_layout(layout: &mut Layout, topology: &Topology, image: &Image) -> Result<(), NotReady> {
    let subtopologies = topology.value.subtopologies.as_slice();
    let order = topology.order.as_ref().map_err(|error| incorrect(error.message.clone()))?;
    let fixed = fixed_counts(subtopologies);
    let mut plan = Plan { image, planned: fixed.clone(), fixed };

    let sources = subtopologies.iter().flat_map(|subtopology| &subtopology.source_topics);
    let missing_sources: BTreeSet<&Text> = sources.filter(|topic| plan.existing(topic).is_none()).collect();
    if !missing_sources.is_empty() {
        let detail = format!("Source topics {} are missing.", summarize(missing_sources.into_iter()));
        return Err((StreamsStatus::MissingSourceTopics, detail));
    }

    // Each step needs the numbers of the one before: repartition topics, joins, tasks and then changelogs.
    for index in order {
        plan.add_sinks(&subtopologies[*index]);
    }
    for subtopology in subtopologies {
        for group in &subtopology.copartition_groups {
            plan.align(subtopology, group)?;
        }
    }
    let task_counts: Vec<usize> = subtopologies.iter().map(|subtopology| plan.task_count(subtopology)).collect();
    for (subtopology, tasks) in subtopologies.iter().zip(&task_counts) {
        for changelog in &subtopology.state_changelog_topics {
            let planned = plan.planned.entry(changelog.name.clone()).or_default();
            *planned = (*planned).max(*tasks);
        }
    }

    // The limits come before the missing topics, so that none is created for a group that could never use it.
    let internal: BTreeMap<&Text, &TopicInfo> =
        subtopologies.iter().flat_map(internal_topics).map(|topic| (&topic.name, topic)).collect();
    let internal_partitions: usize = internal.keys().map(|name| plan.wanted(name)).sum();
    if let Some(detail) = find_exceeded_limit(subtopologies, &task_counts, layout.standby_replicas, internal_partitions)
    {
        layout.is_too_large = true;
        return Err(incorrect(detail));
    }
    plan.check_existing(internal.keys().copied())?;
    plan.check_joins(subtopologies)?;

    let missing: Vec<&TopicInfo> =
        internal.into_values().filter(|topic| plan.existing(&topic.name).is_none()).collect();
    if !missing.is_empty() {
        layout.missing_topics = plan.creatable_topics(&missing);
        let detail = format!("Internal topics are missing: {}", summarize(missing.iter().map(|topic| &topic.name)));
        return Err((StreamsStatus::MissingInternalTopics, detail));
    }
    layout.task_counts = task_counts;
    layout.partition_counts = topology.required_topics().map(|name| (name.clone(), plan.count(name))).collect();
    Ok(())
}

fn find_exceeded_limit(
    subtopologies: &[Subtopology],
    task_counts: &[usize],
    standby_replicas: usize,
    internal_partitions: usize,
) -> Option<String> {
    let mut tasks: usize = 0;
    for (subtopology, count) in subtopologies.iter().zip(task_counts) {
        let standbys = if subtopology.state_changelog_topics.is_empty() { 0 } else { standby_replicas };
        tasks = tasks.saturating_add(count.saturating_mul(standbys.saturating_add(1)));
    }
    if tasks > MAX_TASKS {
        Some(format!("The topology has {tasks} tasks including standbys, but a group can have at most {MAX_TASKS}."))
    } else if internal_partitions > MAX_INTERNAL_PARTITIONS {
        Some(format!(
            "The internal topics need {internal_partitions} partitions, but those of a group can have at most \
             {MAX_INTERNAL_PARTITIONS}."
        ))
    } else {
        None
    }
}

/// The numbers of partitions that the internal topics should have.
struct Plan<'a> {
    image: &'a Image,
    planned: BTreeMap<Text, usize>,
    fixed: BTreeMap<Text, usize>,
}

impl Plan<'_> {
    fn existing(&self, topic: &str) -> Option<usize> {
        self.image.topics().named(topic).map(|topic| topic.partition_count()).filter(|count| *count > 0)
    }

    fn wanted(&self, topic: &str) -> usize {
        self.planned.get(topic).copied().unwrap_or(0)
    }

    /// Returns the number of partitions that a topic has, or else the number that it will have.
    fn count(&self, topic: &str) -> usize {
        self.existing(topic).unwrap_or_else(|| self.wanted(topic))
    }

    fn task_count(&self, subtopology: &Subtopology) -> usize {
        inputs(subtopology).map(|topic| self.count(topic)).max().unwrap_or(0)
    }

    /// Plans the repartition topics that a subtopology writes, unless they have a number already.
    fn add_sinks(&mut self, subtopology: &Subtopology) {
        let sources = subtopology.source_topics.iter().map(|topic| self.count(topic));
        let repartitioned = subtopology.repartition_source_topics.iter().map(|topic| self.wanted(&topic.name));
        let largest = sources.chain(repartitioned).max().unwrap_or(0);
        for sink in &subtopology.repartition_sink_topics {
            self.planned.entry(sink.clone()).or_insert(largest);
        }
    }

    /// Returns the numbers of partitions of the source topics and of the repartition topics of a copartition group.
    fn counts_of(&self, subtopology: &Subtopology, group: &CopartitionGroup) -> [BTreeMap<Text, usize>; 2] {
        let with_count = |topic: &Text| (topic.clone(), self.count(topic));
        let sources = group.source_topics.iter().map(|index| &subtopology.source_topics[*index as usize]);
        let indexes = group.repartition_source_topics.iter();
        let repartitioned = indexes.map(|index| &subtopology.repartition_source_topics[*index as usize].name);
        [sources.map(with_count).collect(), repartitioned.map(with_count).collect()]
    }

    /// Gives the repartition topics of a copartition group the number of partitions of the topics that cannot change.
    fn align(&mut self, subtopology: &Subtopology, group: &CopartitionGroup) -> Result<(), NotReady> {
        let [mut unchangeable, repartitioned] = self.counts_of(subtopology, group);
        if unchangeable.is_empty() {
            unchangeable = repartitioned.clone();
            unchangeable.retain(|topic, _| self.fixed.contains_key(topic));
        }
        check_equal(&unchangeable)?;
        let Some(common) = unchangeable.values().next().or(repartitioned.values().max()).copied() else {
            return Ok(());
        };
        for (topic, count) in repartitioned {
            if !self.fixed.contains_key(&topic) {
                self.planned.insert(topic, common);
            } else if count != common {
                return Err(incorrect(format!(
                    "Number of partitions [{count}] of repartition topic [{topic}] doesn't match number of partitions \
                     [{common}] of the source topic."
                )));
            }
        }
        Ok(())
    }

    fn check_existing<'a>(&self, internal: impl Iterator<Item = &'a Text>) -> Result<(), NotReady> {
        for topic in internal {
            let expected = self.wanted(topic);
            if let Some(found) = self.existing(topic).filter(|found| *found != expected) {
                return Err(incorrect(format!(
                    "Existing topic {topic} has different number of partitions: expected {expected}, found {found}"
                )));
            }
        }
        Ok(())
    }

    /// Checks the final numbers of all copartition groups. If two groups share a topic, aligning the second can undo
    /// the first, and that join would silently miss records.
    fn check_joins(&self, subtopologies: &[Subtopology]) -> Result<(), NotReady> {
        for subtopology in subtopologies {
            for group in &subtopology.copartition_groups {
                let [mut counts, repartitioned] = self.counts_of(subtopology, group);
                counts.extend(repartitioned);
                check_equal(&counts)?;
            }
        }
        Ok(())
    }

    /// Describes the first of the `missing` topics. The others follow when these exist.
    fn creatable_topics(&self, missing: &[&TopicInfo]) -> Vec<CreatableTopic> {
        let mut topics = Vec::new();
        let mut total = 0;
        for topic in missing {
            let partitions = self.wanted(&topic.name);
            total += partitions;
            if total > MAX_PARTITIONS_PER_REQUEST && !topics.is_empty() {
                break;
            }
            let configs = topic.topic_configs.iter().map(|setting| CreatableTopicConfig {
                name: setting.key.clone(),
                value: Some(setting.value.clone()),
                ..CreatableTopicConfig::default()
            });
            topics.push(CreatableTopic {
                name: topic.name.clone(),
                num_partitions: partitions as i32,
                replication_factor: if topic.replication_factor == 0 { -1 } else { topic.replication_factor },
                configs: configs.collect(),
                ..CreatableTopic::default()
            });
        }
        topics
    }
}

fn check_equal(counts: &BTreeMap<Text, usize>) -> Result<(), NotReady> {
    if counts.values().min() == counts.values().max() {
        return Ok(());
    }
    let entries: Vec<String> = counts.iter().map(|(topic, count)| format!("{topic}={count}")).collect();
    Err(incorrect(format!("Following topics do not have the same number of partitions: [{{{}}}]", entries.join(", "))))
}

fn incorrect(detail: String) -> NotReady {
    (StreamsStatus::IncorrectlyPartitionedTopics, detail)
}

fn summarize<'a>(topics: impl ExactSizeIterator<Item = &'a Text>) -> String {
    let unnamed = topics.len().saturating_sub(MAX_NAMED_TOPICS);
    let named: Vec<&str> = topics.take(MAX_NAMED_TOPICS).map(Text::as_str).collect();
    let named = named.join(", ");
    if unnamed == 0 { named } else { format!("{named} and {unnamed} additional topics") }
}
