//! Finds the records that the source has beyond the end of a promoted copy.
//!
//! Nothing is written to the source (M9), so its producers cannot be fenced. One that was overlooked keeps writing
//! there, and its records never reach this cluster. After a forced promotion, the records that were lost show up too.
//! So do those of partitions and topics that the source has created since.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::error::HintedError;
use crate::base::ids::{MirrorId, Offset, PartitionIndex, TopicId};
use crate::client::KafkaCluster;
use crate::controller::SourceTopic;
use crate::grpc::peer::LateWrite;
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::mirrors::{Mirror, MirrorPhase, MirroredTopic};
use crate::server::mirror::checkpoint::read_ends;
use crate::server::mirror::survey::NameMatcher;
use crate::server::mirror::survey::catalog::list_topics;
use crate::server::mirror::survey::hidden_topics::{HiddenTopics, connect_and_search};

/// Returns the partitions with late writes, or `None` if nothing has been promoted.
pub(super) async fn find_late_writes(
    source: &KafkaCluster,
    image: &Image,
    mirror: &Mirror,
) -> Result<Option<Vec<LateWrite>>, HintedError> {
    let links = image.mirrors().topics_of(mirror.id).map(|(_, link)| link);
    let promoted: Vec<&MirroredTopic> =
        links.filter(|link| matches!(link.phase, MirrorPhase::Promoting | MirrorPhase::Promoted)).collect();
    if promoted.is_empty() && !mirror.is_promoted {
        return Ok(None);
    }

    let matcher = NameMatcher::new(&mirror.spec.topics)?;
    let known: BTreeSet<&str> = promoted.iter().map(|link| &*link.source_name).collect();
    let is_watched = |name: &str| known.contains(name) || (mirror.is_promoted && matcher.matches(name));
    let listed = Box::pin(list_topics(source, &is_watched)).await?;

    // The promoted topics are requested even if they are not listed, because a hidden one must be an error.
    let names: BTreeSet<&str> = listed.iter().map(|topic| topic.name.as_str()).chain(known.iter().copied()).collect();
    let names: Vec<Text> = names.into_iter().map(Text::from).collect();
    let ends = Box::pin(read_ends(source, &names)).await?;
    Ok(Some(compare_ends(&promoted, &list_restored(image), &listed, &ends)))
}

/// Searches for the hidden topics of a mirror that is promoted as a whole. Their late writes cannot be counted.
pub(super) async fn find_hidden_topics(
    source: &KafkaCluster,
    image: &Image,
    mirror: &Mirror,
) -> Result<HiddenTopics, HintedError> {
    let matcher = NameMatcher::new(&mirror.spec.topics)?;
    let listed = Box::pin(list_topics(source, &|name: &str| matcher.matches(name))).await?;
    let listed: BTreeSet<String> = listed.into_iter().map(|topic| topic.name).collect();
    let is_missing = |name: &str| !listed.contains(name) && matcher.matches(name);
    let known = image.mirrors().local_loss(mirror.id).map(|loss| loss.missing_topics.clone()).unwrap_or_default();
    Ok(Box::pin(connect_and_search(source, &known, &is_missing)).await)
}

/// Returns the links of the existing copies that left their mirror when they were restored.
fn list_restored(image: &Image) -> Vec<&MirroredTopic> {
    let links = image.mirrors().topics_of(MirrorId::default());
    links.filter(|(topic, _)| image.topics().get(*topic).is_some()).map(|(_, link)| link).collect()
}

fn compare_ends(
    promoted: &[&MirroredTopic],
    restored: &[&MirroredTopic],
    listed: &[SourceTopic],
    ends: &BTreeMap<(TopicId, PartitionIndex), Offset>,
) -> Vec<LateWrite> {
    let links: BTreeMap<TopicId, &MirroredTopic> = promoted.iter().map(|link| (link.source_id, *link)).collect();
    let names: BTreeMap<TopicId, &str> = listed.iter().map(|topic| (topic.id, topic.name.as_str())).collect();
    let mut late_writes = Vec::new();
    for (&(source_id, index), &source_end) in ends {
        let (name, phase, final_end) = match (links.get(&source_id), names.get(&source_id)) {
            (Some(link), _) => (&*link.source_name, link.phase, link.progress(index).final_end),
            // Only a restored copy can have records of this topic. Without one, all of them are late.
            (None, Some(name)) => {
                let copies = restored.iter().filter(|link| link.source_id == source_id);
                (*name, MirrorPhase::Promoted, copies.filter_map(|link| link.progress(index).final_end).max())
            }
            (None, None) => continue,
        };
        if let Some(final_end) = find_exceeded_end(phase, final_end, source_end) {
            let topic = name.to_owned();
            late_writes.push(LateWrite { topic, partition: index.0, final_end: final_end.0, source_end: source_end.0 });
        }
    }
    late_writes
}

/// Returns the offset at which copying ended, if the source's log is longer.
fn find_exceeded_end(phase: MirrorPhase, final_end: Option<Offset>, source_end: Offset) -> Option<Offset> {
    // In a promoted topic, a partition without a final end was added later, so none of its records were copied.
    let final_end = final_end.or((phase == MirrorPhase::Promoted).then_some(Offset(0)))?;
    (source_end > final_end).then_some(final_end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    #[test]
    fn all_records_of_a_topic_that_was_never_copied_are_late() {
        let id = TopicId(Uuid([1; 16]));
        let listed = [SourceTopic { name: "new".to_owned(), id, partition_count: 2, configs: BTreeMap::new() }];
        let ends = BTreeMap::from([((id, PartitionIndex(0)), Offset(0)), ((id, PartitionIndex(1)), Offset(3))]);
        let expected = LateWrite { topic: "new".to_owned(), partition: 1, final_end: 0, source_end: 3 };
        assert_eq!(compare_ends(&[], &[], &listed, &ends), [expected]);
    }

    #[test]
    fn only_records_beyond_a_known_end_are_late() {
        let cases = [
            (MirrorPhase::Promoted, Some(10), 10, None),
            (MirrorPhase::Promoted, Some(10), 11, Some(10)),
            (MirrorPhase::Promoted, Some(10), 5, None),
            (MirrorPhase::Promoted, None, 0, None),
            (MirrorPhase::Promoted, None, 3, Some(0)),
            (MirrorPhase::Promoting, None, 3, None),
            (MirrorPhase::Promoting, Some(2), 3, Some(2)),
        ];
        for (phase, final_end, source_end, expected) in cases {
            let found = find_exceeded_end(phase, final_end.map(Offset), Offset(source_end));
            assert_eq!(found, expected.map(Offset), "{phase:?}, {final_end:?}, {source_end}");
        }
    }
}
