//! Finds the records that the source has beyond the end of a promoted copy.
//!
//! Nothing is written to the source (M9), so its producers cannot be fenced. One that was overlooked keeps writing
//! there, and its records never reach this cluster. After a forced promotion, the records that were lost show up too.

use std::collections::BTreeMap;

use super::plan::live_topics;
use crate::base::error::HintedError;
use crate::base::ids::{Offset, PartitionIndex, TopicId};
use crate::client::KafkaCluster;
use crate::grpc::peer::LateWrite;
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::mirrors::{MirrorId, MirrorPhase, MirroredTopic};
use crate::server::mirror::checkpoint::read_ends;

/// Returns the partitions with late writes, or `None` if no topic of the mirror has been promoted.
pub(super) async fn find_late_writes(
    source: &KafkaCluster,
    image: &Image,
    mirror: MirrorId,
) -> Result<Option<Vec<LateWrite>>, HintedError> {
    let links = live_topics(image, mirror).into_iter().map(|(_, link)| link);
    let promoted = links.filter(|link| matches!(link.phase, MirrorPhase::Promoting | MirrorPhase::Promoted));
    let by_source_id: BTreeMap<TopicId, &MirroredTopic> = promoted.map(|link| (link.source_id, link)).collect();
    if by_source_id.is_empty() {
        return Ok(None);
    }
    let names: Vec<Text> = by_source_id.values().map(|link| Text::from(&*link.source_name)).collect();
    let ends: BTreeMap<(TopicId, PartitionIndex), Offset> = Box::pin(read_ends(source, &names)).await?;
    let mut late_writes = Vec::new();
    for ((source_id, index), source_end) in ends {
        let Some(link) = by_source_id.get(&source_id) else { continue };
        if let Some(final_end) = find_exceeded_end(link.phase, link.progress(index).final_end, source_end) {
            let topic = link.source_name.to_string();
            late_writes.push(LateWrite { topic, partition: index.0, final_end: final_end.0, source_end: source_end.0 });
        }
    }
    Ok(Some(late_writes))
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
