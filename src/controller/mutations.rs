//! Counts the partitions that a command is expected to create or delete. Every port charges this number to the
//! `controller_mutation_rate` quota before it submits the command.

use super::{Command, NewPartitions, NewTopic, Reply, TopicNameOrId};
use crate::metadata::Image;
use crate::metadata::topics::{Topic, Topics};

impl NewTopic {
    /// Returns the number of partitions to create. `default_count` is the value of `num.partitions`.
    pub(crate) fn count_mutations(&self, topics: &Topics, default_count: i64) -> usize {
        let count = match self.partitions {
            _ if topics.named(&self.name).is_some() => return 0,
            _ if !self.assignments.is_empty() => return self.assignments.len(),
            -1 => default_count,
            count => count.into(),
        };
        usize::try_from(count).unwrap_or(0)
    }
}

impl NewPartitions {
    /// Returns the number of partitions to add.
    pub(crate) fn count_mutations(&self, topics: &Topics) -> usize {
        let total = usize::try_from(self.count).unwrap_or(0);
        topics.named(&self.name).map_or(0, |topic| total.saturating_sub(topic.partition_count()))
    }
}

impl TopicNameOrId {
    /// Returns the number of partitions that are deleted with the topic.
    pub(crate) fn count_mutations(&self, topics: &Topics) -> usize {
        let topic = match self {
            Self::Name(name) => topics.named(name),
            Self::Id(id) => topics.get(*id),
        };
        topic.map_or(0, Topic::partition_count)
    }
}

impl Command {
    /// Returns the number of partitions that the whole command creates or deletes. A dry run changes none.
    pub(crate) fn count_mutations(&self, image: &Image, default_count: i64) -> usize {
        let topics = image.topics();
        match self {
            Self::CreateTopics(it) => it.topics.iter().map(|topic| topic.count_mutations(topics, default_count)).sum(),
            Self::CreatePartitions(it) => it.topics.iter().map(|topic| topic.count_mutations(topics)).sum(),
            Self::DeleteTopics(it) => it.topics.iter().map(|topic| topic.count_mutations(topics)).sum(),
            Self::RestoreTopic { topic, replaced, .. } => {
                let restored = image.restorable().get(*topic).map_or(0, |it| it.topic.partition_count());
                restored + replaced.and_then(|id| topics.get(id)).map_or(0, Topic::partition_count)
            }
            _ => 0,
        }
    }
}

impl Reply {
    /// Returns whether the controller rejected every topic that a command was to create, expand or delete.
    pub(crate) fn rejects_all_topics(&self) -> bool {
        match self {
            Self::CreatedTopics(topics) => topics.iter().all(|topic| topic.outcome.is_err()),
            Self::ExpandedTopics(topics) => topics.iter().all(|topic| topic.outcome.is_err()),
            Self::DeletedTopics(topics) => topics.iter().all(|topic| topic.outcome.is_err()),
            _ => false,
        }
    }
}
