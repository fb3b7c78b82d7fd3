//! Finds the topics of a forced promotion that may have lost records in this cluster.
//!
//! A checkpoint proves that the records were here when its offsets were stored (M6). If this cluster loses them later,
//! the mirror copies them again. Until it has, the groups' offsets are ahead of the records.

use std::collections::BTreeSet;

use crate::base::counts::count_of;
use crate::base::ids::TopicId;
use crate::metadata::Image;
use crate::metadata::mirrors::Mirror;

/// The most topics that the warning names.
const MAX_NAMED_TOPICS: usize = 10;

/// Returns a warning if one of `topics` has had an unclean election, or replaces a copy that was deleted here.
pub(super) fn describe_local_losses(image: &Image, mirror: &Mirror, topics: &[TopicId]) -> Option<String> {
    let deleted = image.mirrors().topics_of(mirror.id).filter(|(id, _)| image.topics().get(*id).is_none());
    let deleted: BTreeSet<&str> = deleted.map(|(_, link)| &*link.source_name).collect();

    let mut names: Vec<&str> = Vec::new();
    for topic in topics.iter().filter_map(|id| image.topics().get(*id)) {
        let was_unclean = topic.partitions().any(|(_, partition)| partition.state.unclean_epoch.is_some());
        if was_unclean || deleted.contains(&*topic.name) {
            names.push(&topic.name);
        }
    }
    let count = count_of(names.len() as u64, "topic");
    names.truncate(MAX_NAMED_TOPICS);
    (!names.is_empty()).then(|| {
        format!(
            "an unclean election or a deletion in this cluster may have removed copied records of {count} ({}); \
             unless the mirror has caught up since, the group offsets are ahead of the records, so move them back \
             with `dohle group reset`",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::mirror_status::tests::{Fixture, ORDERS};
    use crate::base::clock::WallMillis;
    use crate::base::ids::{LeaderEpoch, MetadataIndex, NodeId, PartitionIndex, Uuid};
    use crate::base::ledger::Owner;
    use crate::metadata::MetadataRecord;
    use crate::metadata::deleted::Deletion;
    use crate::metadata::partitions::{Partition, PartitionState};

    const SUCCESSOR: TopicId = TopicId(Uuid([9; 16]));

    fn is_reported(fixture: &Fixture) -> bool {
        describe_local_losses(&fixture.image, fixture.mirror(), &[ORDERS, SUCCESSOR])
            .is_some_and(|it| it.contains("(orders)"))
    }

    #[test]
    fn a_topic_that_may_have_lost_records_here_is_named() {
        let mut fixture = Fixture::new();
        assert!(!is_reported(&fixture));

        let state = PartitionState { unclean_epoch: Some(LeaderEpoch(0)), ..Default::default() };
        let partitions = vec![Partition { replicas: [NodeId(1)].into(), state }];
        let created = MetadataRecord::PartitionsCreated { topic: ORDERS, first: PartitionIndex(2), partitions };
        fixture.image.apply(MetadataIndex(1), &created);
        assert!(is_reported(&fixture));

        // The link of a deleted topic stays for as long as that can be restored.
        let mut fixture = Fixture::new();
        let deletion = Deletion {
            sequence: 1,
            deleted_at: WallMillis(0),
            expires_at: WallMillis(1),
            deleter: Owner::CLUSTER,
            predates_restore: false,
        };
        fixture.image.apply(MetadataIndex(1), &MetadataRecord::TopicSoftDeleted { topic: ORDERS, deletion });
        let created = MetadataRecord::TopicCreated { topic: SUCCESSOR, name: "orders".into() };
        fixture.image.apply(MetadataIndex(1), &created);
        assert!(is_reported(&fixture));
    }
}
