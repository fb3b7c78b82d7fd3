//! Compares the source's topics with this cluster's, and decides what to send to the controller. Performs no I/O.

use std::collections::BTreeMap;

use crate::base::ids::TopicId;
use crate::controller::SourceTopic;
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::metadata::mirrors::{MirrorId, MirrorPhase, MirroredTopic, is_copied_setting};
use crate::metadata::topics::Topic;

/// The most topics in one command. With their settings and an error for each, they stay far below the size limits.
const MAX_COMMAND_TOPICS: usize = 100;

/// The most partitions in one command, unless it has only one topic. Other commands wait while it is handled.
const MAX_COMMAND_PARTITIONS: u64 = 1_000;

/// The state of a source topic's name in this cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum LocalTopic {
    Missing,
    Copy(LocalCopy),
    /// The mirror has finished with the name.
    Promoted,
    /// A topic that this mirror does not write.
    Unrelated,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct LocalCopy {
    pub source_id: TopicId,
    pub partition_count: usize,
    /// The topic's own values of the copied settings.
    pub configs: BTreeMap<String, String>,
    /// Whether all partitions have stopped.
    pub is_stopped: bool,
}

/// How a source topic differs from what this cluster has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Difference {
    None,
    /// The topic, some of its partitions or its settings have yet to be copied.
    Outdated,
    /// The source has another topic under the name, and the copy has yet to be stopped.
    Recreated,
    /// The same, after the copy has been stopped.
    Abandoned,
    NameInUse,
}

impl Difference {
    pub(super) fn needs_command(self) -> bool {
        matches!(self, Self::Outdated | Self::Recreated)
    }
}

/// Returns the topic of that name, if the mirror is its writer.
pub(super) fn find_copy<'a>(image: &'a Image, mirror: MirrorId, name: &str) -> Option<(&'a Topic, &'a MirroredTopic)> {
    let topic = image.topics().named(name)?;
    let link = image.mirrors().topic(topic.id)?;
    let is_copy = link.mirror == mirror && link.phase == MirrorPhase::Copying && &*link.source_name == name;
    is_copy.then_some((topic, link))
}

pub(super) fn look_up(image: &Image, mirror: MirrorId, name: &str) -> LocalTopic {
    if let Some((topic, link)) = find_copy(image, mirror, name) {
        let entries = image.configs().entries(&ConfigScope::Topic(topic.id));
        let copied = entries.filter(|(key, _)| is_copied_setting(key));
        return LocalTopic::Copy(LocalCopy {
            source_id: link.source_id,
            partition_count: topic.partition_count(),
            configs: copied.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            is_stopped: topic.partitions().all(|(index, _)| link.progress(index).stop.is_some()),
        });
    }
    if image.mirrors().was_promoted(mirror, name) {
        LocalTopic::Promoted
    } else if image.topics().named(name).is_some() {
        LocalTopic::Unrelated
    } else {
        LocalTopic::Missing
    }
}

pub(super) fn compare(source: &SourceTopic, local: &LocalTopic) -> Difference {
    let copy = match local {
        LocalTopic::Missing => return Difference::Outdated,
        LocalTopic::Promoted => return Difference::None,
        LocalTopic::Unrelated => return Difference::NameInUse,
        LocalTopic::Copy(copy) => copy,
    };
    if copy.source_id != source.id {
        return if copy.is_stopped { Difference::Abandoned } else { Difference::Recreated };
    }

    // Partitions are never removed, so a source broker that reports fewer is only behind.
    let is_current = copy.partition_count >= source.partition_count as usize && copy.configs == source.configs;
    if is_current { Difference::None } else { Difference::Outdated }
}

/// Divides topics into the lists of separate commands.
pub(super) fn split(topics: Vec<SourceTopic>) -> Vec<Vec<SourceTopic>> {
    let mut commands: Vec<Vec<SourceTopic>> = Vec::new();
    let mut partitions = 0;
    for topic in topics {
        let count = u64::from(topic.partition_count);
        match commands.last_mut() {
            Some(last) if last.len() < MAX_COMMAND_TOPICS && partitions + count <= MAX_COMMAND_PARTITIONS => {
                partitions += count;
                last.push(topic);
            }
            _ => {
                partitions = count;
                commands.push(vec![topic]);
            }
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    fn retention(value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([("retention.ms".to_owned(), value.to_owned())])
    }

    fn source(partition_count: u32) -> SourceTopic {
        SourceTopic { name: "t".to_owned(), id: TopicId(Uuid([1; 16])), partition_count, configs: retention("1") }
    }

    #[test]
    fn each_difference_is_recognised() {
        let same =
            LocalCopy { source_id: source(2).id, partition_count: 2, configs: retention("1"), is_stopped: false };
        let other_id = LocalCopy { source_id: TopicId(Uuid([2; 16])), ..same.clone() };
        let cases = [
            (LocalTopic::Missing, Difference::Outdated),
            (LocalTopic::Promoted, Difference::None),
            (LocalTopic::Unrelated, Difference::NameInUse),
            (LocalTopic::Copy(same.clone()), Difference::None),
            (LocalTopic::Copy(LocalCopy { partition_count: 1, ..same.clone() }), Difference::Outdated),
            (LocalTopic::Copy(LocalCopy { partition_count: 3, ..same.clone() }), Difference::None),
            (LocalTopic::Copy(LocalCopy { configs: retention("2"), ..same }), Difference::Outdated),
            (LocalTopic::Copy(other_id.clone()), Difference::Recreated),
            (LocalTopic::Copy(LocalCopy { is_stopped: true, ..other_id }), Difference::Abandoned),
        ];
        for (local, expected) in cases {
            assert_eq!(compare(&source(2), &local), expected, "{local:?}");
        }
    }

    #[test]
    fn commands_are_limited_in_topics_and_in_partitions() {
        let lengths = |counts: &[u32]| {
            let commands = split(counts.iter().copied().map(source).collect());
            commands.iter().map(Vec::len).collect::<Vec<usize>>()
        };
        assert!(lengths(&[]).is_empty());
        assert_eq!(lengths(&[1; 250]), [100, 100, 50]);
        assert_eq!(lengths(&[600, 400, 1, 5_000, 1]), [2, 1, 1, 1]);
    }
}
