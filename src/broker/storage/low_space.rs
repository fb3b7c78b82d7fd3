//! Gives up a disk's copies of deleted topics when it runs low, so that their files do not make producers fail.
//!
//! The broker never deletes those files by its own decision. It requests an order from the controller first, so that
//! a restore knows which copies are left. Without an active controller, the files therefore stay. The other brokers
//! keep their copies, and the topic stays restorable, even if this was the last complete copy of a partition.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::time::sleep;
use tracing::{info, warn};

use super::log_dirs::{DiskIndex, KeptSizes};
use crate::base::disk::DiskSpace;
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::base::ledger::Owner;
use crate::base::limits::purge_margin;
use crate::broker::Broker;
use crate::broker::controller_client::link::broker_origin;
use crate::broker::limits::COMMAND_TIMEOUT;
use crate::controller::Command;
use crate::metadata::Image;
use crate::metadata::deleted::RestorableTopic;
use crate::metadata::limits::PURGE_CHECK_INTERVAL;
use crate::metadata::record::RecordOrigin;

/// Copies are also dropped if the disk would fill within this many checks, because fast writes could use up the
/// margin before the files are deleted.
const PURGE_LEAD_CHECKS: u64 = 10;

/// Drops copies of deleted topics whenever `disk` holds some and is low on space. Never returns.
pub(crate) async fn purge_when_low(broker: Broker, disk: DiskIndex) {
    let dir = Arc::clone(&broker.storage().log_dirs.dirs()[disk].path);
    let mut previous = None;
    let mut requested = RequestedDrops::default();
    loop {
        sleep(PURGE_CHECK_INTERVAL).await;
        log_drops(&broker, &mut requested);
        if !broker.storage().log_dirs.kept_sizes().keys().any(|(path, _)| **path == *dir) {
            previous = None;
            continue;
        }
        // This worker also deletes files, so the measurement includes the space that earlier purges have freed.
        let log_dirs = Arc::clone(&broker.storage().log_dirs);
        let measure = move || {
            let sizes = log_dirs.kept_sizes();
            log_dirs.remove_discarded(disk);
            (sizes, log_dirs.dirs()[disk].measure_space())
        };
        let (sizes, Some(space)) = broker.storage().disks[disk].remover.call(measure).await else { continue };
        let is_full = broker.0.context.full_log_dirs.is_full(&dir);
        let needed = if is_full { u64::MAX } else { shortfall(&space, previous.as_ref()) };
        previous = Some(space);
        if needed == 0 {
            continue;
        }

        let image = broker.image();
        let remaining = |topic: TopicId| remaining_copies(&broker, &image, disk, topic);
        let topics = select(&image, &sizes, &dir, needed, |topic| remaining(topic).is_empty());
        let copies: Vec<_> = topics.into_iter().map(|topic| (topic, remaining(topic))).collect();
        if !copies.is_empty() {
            requested.0.extend(copies.iter().cloned());
            drop_copies(&broker, copies).await;
            log_drops(&broker, &mut requested);
        }
    }
}

/// Returns the partitions of a deleted topic that have a copy on `disk`, and have not been dropped yet.
fn remaining_copies(broker: &Broker, image: &Image, disk: DiskIndex, topic: TopicId) -> Vec<PartitionIndex> {
    let Some(deleted) = image.restorable().get(topic) else { return Vec::new() };
    let log_dirs = &broker.storage().log_dirs;
    let on_disk = log_dirs.keys(Some(topic)).into_iter().filter(|key| log_dirs.disks_with(*key).contains(&disk));
    on_disk.map(|(_, index)| index).filter(|index| !deleted.is_dropped(broker.node(), *index)).collect()
}

/// Returns how many more bytes should be free on a disk. `previous` is its space at the last check.
fn shortfall(space: &DiskSpace, previous: Option<&DiskSpace>) -> u64 {
    let margin = purge_margin(space.total);
    let growth = previous.map_or(0, |previous| previous.free.saturating_sub(space.free));
    margin.max(growth.saturating_mul(PURGE_LEAD_CHECKS)).saturating_sub(space.free)
}

/// The restorable topics that one principal has deleted, and that have files on one disk.
#[derive(Default)]
struct KeptTopics {
    /// Each topic and its bytes on the disk.
    oldest_first: VecDeque<(TopicId, u64)>,
    bytes: u64,
}

/// Selects deleted topics that together free `needed` bytes in `dir`. Skips those that would free nothing.
///
/// Each is the oldest of the principal whose deleted topics take the most space. A user who fills a disk with deleted
/// topics therefore loses its own first. `is_dropped` returns whether a topic's copies are about to be deleted anyway.
fn select(
    image: &Image,
    sizes: &KeptSizes,
    dir: &Path,
    needed: u64,
    is_dropped: impl Fn(TopicId) -> bool,
) -> Vec<TopicId> {
    let is_purged = |(path, topic): &(PathBuf, TopicId)| path == dir && image.topics().was_deleted(*topic);
    let mut freed: u64 = sizes.iter().filter(|(key, _)| is_purged(key)).map(|(_, bytes)| bytes).sum();
    let mut by_deleter: BTreeMap<&Owner, KeptTopics> = BTreeMap::new();
    for deleted in image.restorable().oldest_first() {
        if let Some(&bytes) = sizes.get(&(dir.to_owned(), deleted.topic.id)).filter(|bytes| **bytes > 0) {
            if is_dropped(deleted.topic.id) {
                freed += bytes;
                continue;
            }
            let kept = by_deleter.entry(&deleted.deletion.deleter).or_default();
            kept.oldest_first.push_back((deleted.topic.id, bytes));
            kept.bytes += bytes;
        }
    }

    let mut selected = Vec::new();
    while freed < needed
        && let Some(largest) = by_deleter.values_mut().max_by_key(|kept| kept.bytes)
        && let Some((topic, bytes)) = largest.oldest_first.pop_front()
    {
        largest.bytes -= bytes;
        freed += bytes;
        selected.push(topic);
    }
    selected
}

async fn drop_copies(broker: &Broker, topics: Vec<(TopicId, Vec<PartitionIndex>)>) {
    let reason = format!("node {} is low on disk space", broker.node());
    let origin = RecordOrigin { reason, ..broker_origin("DropDeletedCopies") };
    let command = Command::DropDeletedCopies { node: broker.node(), topics };
    if let Err(error) = broker.submit(&command, &origin, COMMAND_TIMEOUT).await {
        info!(event = "topic.drop_delayed", %error, "failed to drop copies of deleted topics, retrying");
    }
}

/// The drops that this broker has requested, and that its metadata does not show yet. The response to a request is not
/// enough, because one that has timed out can still be committed.
#[derive(Default)]
struct RequestedDrops(BTreeMap<TopicId, Vec<PartitionIndex>>);

impl RequestedDrops {
    /// Removes and returns the topics whose copies on `node` have been dropped. Forgets those that are not restorable.
    fn take_committed<'a>(&mut self, image: &'a Image, node: NodeId) -> Vec<&'a RestorableTopic> {
        let mut committed = Vec::new();
        self.0.retain(|topic, partitions| {
            let Some(deleted) = image.restorable().get(*topic) else { return false };
            let is_committed = partitions.iter().all(|index| deleted.is_dropped(node, *index));
            if is_committed {
                committed.push(deleted);
            }
            !is_committed
        });
        committed
    }
}

/// Logs each requested drop that has been committed since the last call.
fn log_drops(broker: &Broker, requested: &mut RequestedDrops) {
    let image = broker.image();
    for deleted in requested.take_committed(&image, broker.node()) {
        warn!(
            event = "topic.copies_dropped",
            topic = %deleted.topic.name,
            topic_id = %deleted.topic.id,
            lost_partitions = deleted.lost_partitions(image.nodes()).len(),
            "dropped copies of a deleted topic because disk space is low"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{MetadataIndex, Uuid};
    use crate::base::limits::PURGE_FREE_BYTES;
    use crate::metadata::MetadataRecord;
    use crate::metadata::deleted::Deletion;

    fn add_deleted_topic(image: &mut Image, topic: TopicId, sequence: u64, deleter: Owner) {
        let deletion = Deletion {
            sequence,
            deleted_at: WallMillis(0),
            expires_at: WallMillis(1),
            deleter,
            predates_restore: false,
        };
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: "orders".into() });
        image.apply(MetadataIndex(1), &MetadataRecord::TopicSoftDeleted { topic, deletion });
    }

    #[test]
    fn disk_is_low_below_its_margin_or_if_it_fills_quickly() {
        let disk = |free| DiskSpace { free, total: 10_000 };
        assert_eq!(shortfall(&disk(1_000), None), 0);
        assert_eq!(shortfall(&disk(900), None), 100);
        assert_eq!(shortfall(&disk(3_000), Some(&disk(3_100))), 0);
        assert_eq!(shortfall(&disk(3_000), Some(&disk(3_400))), 1_000);
        assert_eq!(shortfall(&DiskSpace { free: PURGE_FREE_BYTES, total: u64::MAX }, None), 0);
    }

    #[test]
    fn a_drop_is_reported_once_when_the_metadata_shows_it() {
        let (mut image, at) = (Image::default(), MetadataIndex(1));
        let topic = TopicId(Uuid([9; 16]));
        add_deleted_topic(&mut image, topic, 0, Owner::CLUSTER);
        let partitions = vec![PartitionIndex(0)];
        let dropped_on = |node| MetadataRecord::DeletedCopiesDropped { topic, node, partitions: partitions.clone() };
        let mut requested = RequestedDrops(BTreeMap::from([(topic, partitions.clone())]));

        image.apply(at, &dropped_on(NodeId(2)));
        assert_eq!(requested.take_committed(&image, NodeId(1)).len(), 0, "only another node has dropped its copy");
        image.apply(at, &dropped_on(NodeId(1)));
        assert_eq!(requested.take_committed(&image, NodeId(1)).len(), 1);
        assert_eq!(requested.take_committed(&image, NodeId(1)).len(), 0);
    }

    #[test]
    fn oldest_topics_are_purged_until_enough_space_is_free() {
        let (mut image, at, dir) = (Image::default(), MetadataIndex(1), Path::new("/a"));
        let topics = [9, 8, 7, 6].map(|byte| TopicId(Uuid([byte; 16])));
        for (sequence, topic) in (0..).zip(topics) {
            add_deleted_topic(&mut image, topic, sequence, Owner::CLUSTER);
        }
        let dirs = ["/a", "/b", "/a", "/a"].map(PathBuf::from);
        let sizes: KeptSizes = dirs.into_iter().zip(topics).map(|key| (key, 100)).collect();
        assert_eq!(select(&image, &sizes, dir, 0, |_| false), []);
        assert_eq!(select(&image, &sizes, dir, 150, |_| false), [topics[0], topics[2]]);
        assert_eq!(select(&image, &sizes, dir, 150, |topic| topic == topics[0]), [topics[2]]);
        image.apply(at, &MetadataRecord::TopicPurged { topic: topics[0] });
        assert_eq!(
            select(&image, &sizes, dir, 100, |_| false),
            [],
            "files that are about to be deleted should count as free"
        );
    }

    #[test]
    fn the_principal_that_keeps_the_most_loses_its_topics_first() {
        let (mut image, dir) = (Image::default(), Path::new("/a"));
        let topics = [9, 8, 7].map(|byte| TopicId(Uuid([byte; 16])));
        let deleters = ["User:ada", "User:bob", "User:bob"].map(Owner::new);
        for ((sequence, topic), deleter) in (0..).zip(topics).zip(deleters) {
            add_deleted_topic(&mut image, topic, sequence, deleter);
        }
        let sizes: KeptSizes = topics.map(|topic| (dir.to_owned(), topic)).into_iter().zip([10, 100, 100]).collect();
        assert_eq!(select(&image, &sizes, dir, 150, |_| false), [topics[1], topics[2]]);
        assert_eq!(select(&image, &sizes, dir, u64::MAX, |_| false), [topics[1], topics[2], topics[0]]);
    }
}
