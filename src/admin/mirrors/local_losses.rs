//! Warns a forced promotion of the copied records that this cluster may have lost.
//!
//! A checkpoint proves that the records were here when its offsets were stored (M6). If this cluster loses them later,
//! the mirror copies them again. Until it has, the groups' offsets are ahead of the records.

use crate::base::counts::count_of;
use crate::base::ids::TopicId;
use crate::metadata::Image;
use crate::metadata::mirrors::Mirror;

/// The most topics that the warning names.
const MAX_NAMED_TOPICS: usize = 10;

/// Returns a warning if one of `topics` has had an unclean election, or any copy of the mirror was deleted here.
pub(super) fn describe_local_losses(image: &Image, mirror: &Mirror, topics: &[TopicId]) -> Option<String> {
    let mut names: Vec<&str> = Vec::new();
    for topic in topics.iter().filter_map(|id| image.topics().get(*id)) {
        if topic.partitions().any(|(_, partition)| partition.state.unclean_epoch.is_some()) {
            names.push(&topic.name);
        }
    }

    let mut causes = Vec::new();
    if mirror.has_deleted_copy {
        causes.push("a copied topic was deleted in this cluster".to_owned());
    }
    if !names.is_empty() {
        let count = count_of(names.len() as u64, "topic");
        names.truncate(MAX_NAMED_TOPICS);
        let names = names.join(", ");
        causes.push(format!("an unclean election here may have removed copied records of {count} ({names})"));
    }
    (!causes.is_empty()).then(|| {
        format!(
            "{}; unless the mirror has caught up since, the group offsets are ahead of the records, so move them back \
             with `dohle group reset`",
            causes.join(", and ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::mirror_status::tests::{Fixture, ORDERS};
    use crate::base::ids::{LeaderEpoch, MetadataIndex, NodeId, PartitionIndex};
    use crate::metadata::MetadataRecord;
    use crate::metadata::partitions::{Partition, PartitionState};

    #[test]
    fn each_way_to_lose_records_here_is_reported() {
        let mut fixture = Fixture::new();
        assert_eq!(describe_local_losses(&fixture.image, fixture.mirror(), &[ORDERS]), None);

        let mirror = Mirror { has_deleted_copy: true, ..fixture.mirror().clone() };
        assert!(describe_local_losses(&fixture.image, &mirror, &[ORDERS]).unwrap().contains("was deleted"));

        let state = PartitionState { unclean_epoch: Some(LeaderEpoch(0)), ..Default::default() };
        let partitions = vec![Partition { replicas: [NodeId(1)].into(), state }];
        let created = MetadataRecord::PartitionsCreated { topic: ORDERS, first: PartitionIndex(2), partitions };
        fixture.image.apply(MetadataIndex(1), &created);
        assert!(describe_local_losses(&fixture.image, fixture.mirror(), &[ORDERS]).unwrap().contains("(orders)"));
    }
}
