//! Decides which group offsets a backup may hold, by rule M6 of mirroring.
//!
//! An application commits an input offset only after its output has been acknowledged. Ends that are read *after* the
//! offsets therefore cover that output. A reading is published once the store has every tiered partition up to its end,
//! so a restored application may repeat input, but never skips input whose output was lost.
//!
//! The starts in a backup are newer than its offsets. A reading therefore has the starts from *before* the offsets,
//! which show which deleted records a group still needs. `earlier_lists.rs` keeps those in the store.
//!
//! A pending reading is kept until it is reached. A newer one would never be reached while uploads lag behind. It is
//! dropped after an unclean election, because other records could then reach its ends, and its offsets would skip them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::contents::Offsets;
use super::earlier_lists::{Needs, list_needs};
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, MetadataIndex, Offset, TopicId};
use crate::broker::Broker;
use crate::client::KafkaCluster;
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::configs::{ConfigScope, REMOTE_COPY_DISABLE, is_true};
use crate::metadata::topics::Topic;
use crate::remote::PartitionKey;
use crate::server::mirror::{ClusterReader, CommittedOffsets};

#[derive(Clone, Default)]
pub(crate) struct OffsetTracker {
    published: Option<Arc<Offsets>>,
    pending: Option<Arc<PendingReading>>,
}

/// A reading that has not been reached.
struct PendingReading {
    offsets: Arc<Offsets>,
    /// The index of an image that has all of its topics.
    index: MetadataIndex,
    /// The latest unclean epochs from before the reading, for the partitions that it waits for.
    unclean_epochs: BTreeMap<PartitionKey, LeaderEpoch>,
}

impl OffsetTracker {
    /// Continues from the offsets in a backup that another keeper has written.
    pub(crate) fn adopt(&mut self, offsets: Option<Arc<Offsets>>) {
        self.published = offsets;
    }

    /// Returns the offsets for a backup of `image`. Adopted ones are ahead of it if they belong to lost metadata.
    pub(crate) fn published(&self, image: &Image) -> Option<Arc<Offsets>> {
        let offsets = self.published.clone().filter(|offsets| find_lag(offsets, image).is_none())?;

        // A reading without groups means that no offsets are missing. While a mirror is marked, no newer
        // reading can correct that, although the mirror goes on storing offsets.
        let may_miss_groups = offsets.groups.is_empty() && find_marked_mirror(image).is_some();
        (!may_miss_groups).then_some(offsets)
    }

    /// Returns what the offsets need that are in a backup, or may yet enter one.
    pub(super) fn needs(&self) -> Needs {
        let pending = self.pending.as_ref().map(|pending| &*pending.offsets);
        list_needs(self.published.as_deref().into_iter().chain(pending))
    }

    /// Takes a reading if none is pending, and publishes it if `image` has reached it. Otherwise returns the reason.
    pub(crate) async fn update(&mut self, broker: &Broker, cluster: &KafkaCluster, image: &Image) -> Option<String> {
        if list_tiered(image).is_empty() {
            *self = Self::default();
            return None;
        }
        if self.pending.is_some() {
            let reason = self.publish_if_reached(image);
            if reason.is_none() || !Box::pin(self.has_lost_records(cluster, image)).await {
                return reason;
            }
            self.pending = None;
        }
        let known: BTreeSet<Text> = self.published.iter().flat_map(|offsets| offsets.groups.keys().cloned()).collect();
        match Box::pin(read(broker, cluster, &known)).await {
            Ok((offsets, index)) => {
                self.set_pending(offsets, image, index);
                self.publish_if_reached(image)
            }
            Err(error) => Some(format!("failed to read the offsets of the groups: {}", error.message)),
        }
    }

    /// `before` is an image from before the reading, and `index` is that of one from after it.
    pub(super) fn set_pending(&mut self, mut offsets: Offsets, before: &Image, index: MetadataIndex) {
        // A reading without groups has no output to wait for. It shows that no offsets are missing, so it
        // must leave the backup as soon as a group is known.
        if offsets.groups.is_empty() {
            offsets.ends.clear();
        } else {
            self.published.take_if(|published| published.groups.is_empty());
        }
        let unclean_epochs = list_unclean_epochs(&offsets, before);
        self.pending = Some(Arc::new(PendingReading { offsets: Arc::new(offsets), index, unclean_epochs }));
    }

    /// Returns the reason if the pending reading must go on waiting, or was dropped.
    pub(super) fn publish_if_reached(&mut self, image: &Image) -> Option<String> {
        let pending = self.pending.clone()?;
        // In an older image, a new topic would seem to be deleted.
        if image.applied() < pending.index {
            return Some("newer offsets wait for the next round".to_owned());
        }
        let unclean_epochs = list_unclean_epochs(&pending.offsets, image);
        if unclean_epochs.iter().any(|(key, epoch)| pending.unclean_epochs.get(key) != Some(epoch)) {
            self.pending = None;
            return Some("the offsets are read again after an unclean election".to_owned());
        }
        if let Some(((topic, index), end)) = find_lag(&pending.offsets, image) {
            let name = image.topics().get(topic).map_or("", |topic| &*topic.name);
            return Some(format!("newer offsets wait until {name}-{index} has been uploaded up to offset {end}"));
        }
        self.published = self.pending.take().map(|pending| Arc::clone(&pending.offsets));
        None
    }

    /// Returns whether the partition that holds the reading back has been truncated below its end. It would then hold
    /// it back for as long as it stays idle.
    async fn has_lost_records(&self, cluster: &KafkaCluster, image: &Image) -> bool {
        let Some((key, end)) = self.pending.as_ref().and_then(|pending| find_lag(&pending.offsets, image)) else {
            return false;
        };
        let names = BTreeSet::from_iter(image.topics().get(key.0).map(|topic| Text::from(&*topic.name)));
        let Ok(reader) = ClusterReader::connect(cluster).await else { return false };
        reader.read_ends(&names).await.is_ok_and(|ends| ends.get(&key).is_some_and(|current| *current < end))
    }
}

/// Reads the starts, the offsets, the list of tiered topics, and then their ends. Also returns the index of that list.
async fn read(
    broker: &Broker,
    cluster: &KafkaCluster,
    known: &BTreeSet<Text>,
) -> Result<(Offsets, MetadataIndex), HintedError> {
    let read_at = broker.world().clock.now();
    let reader = ClusterReader::connect(cluster).await?;
    let names = list_tiered(&broker.image());
    let mut earlier_starts = reader.read_starts(&names).await?;
    earlier_starts.retain(|_, start| *start > Offset(0));
    let groups = Box::pin(reader.read_committed(&names, known)).await?;

    // The output for those offsets may be in a topic or a partition that was created a moment ago.
    if !Box::pin(broker.sync_metadata()).await {
        return Err(HintedError::new("this node cannot reach the active controller"));
    }
    let image = broker.image();
    let names = list_tiered(&image);
    let starts = reader.read_starts(&names).await?;
    let ends = reader.read_ends(&names).await?;
    let offsets = combine(&image, read_at, groups, &starts, ends)?;
    Ok((Offsets { starts: earlier_starts, ..offsets }, image.applied()))
}

/// Builds a reading without its starts. Fails unless `ends` has every tiered partition of `image`.
pub(super) fn combine(
    image: &Image,
    read_at: WallMillis,
    mut groups: CommittedOffsets,
    starts: &BTreeMap<PartitionKey, Offset>,
    mut ends: BTreeMap<PartitionKey, Offset>,
) -> Result<Offsets, HintedError> {
    // The ends here do not cover the offsets of a marked mirror, and a restore would make its copies writable.
    if let Some(name) = find_marked_mirror(image) {
        return Err(HintedError::new(format!("mirror {name} may lack output; run `dohle mirror status {name}`")));
    }
    for topic in tiered_topics(image) {
        if topic.partitions().any(|(index, _)| !ends.contains_key(&(topic.id, index))) {
            return Err(HintedError::new(format!("topic {} has just changed", topic.name)));
        }
    }

    // A client can commit any offset. One beyond the end would skip records that are produced after a restore.
    for committed in groups.values_mut() {
        committed.retain(|key, (offset, _)| {
            let Some(end) = ends.get(key) else { return false };
            *offset = (*offset).min(*end);
            true
        });
    }
    groups.retain(|_, committed| !committed.is_empty());

    // A partition without records has nothing to upload, and may have no remote log that could reach its end.
    ends.retain(|key, end| *end > starts.get(key).copied().unwrap_or_default() && is_uploaded(image, key.0));

    let deleted = image.restorable().iter().map(|deleted| deleted.topic.id);
    let topics = image.topics().iter().map(|topic| topic.id).chain(deleted);
    let unawaited = topics.filter(|topic| !is_uploaded(image, *topic)).collect();
    Ok(Offsets { read_at, groups, ends, starts: BTreeMap::new(), unawaited })
}

/// Returns the name of a mirror that is marked and not promoted (M6).
fn find_marked_mirror(image: &Image) -> Option<&str> {
    let mirrors = image.mirrors();
    let marked = mirrors.iter().find(|mirror| !mirror.is_promoted && mirrors.local_loss(mirror.id).is_some())?;
    Some(&*marked.name)
}

/// Returns a partition that the store does not have up to its end yet, and that end.
fn find_lag(offsets: &Offsets, image: &Image) -> Option<(PartitionKey, Offset)> {
    let is_behind = |&((topic, index), end): &(PartitionKey, Offset)| {
        let remote_end = image.remote().live_log(topic, index).map_or(Offset(0), |log| log.end());
        remote_end < end && is_uploaded(image, topic)
    };
    offsets.ends.iter().map(|(key, end)| (*key, *end)).find(is_behind)
}

/// Returns the epoch of the latest unclean election of each partition that a reading waits for, if it has had one.
fn list_unclean_epochs(offsets: &Offsets, image: &Image) -> BTreeMap<PartitionKey, LeaderEpoch> {
    let find_epoch = |key: &PartitionKey| {
        let partition = image.topics().get(key.0)?.partition(key.1)?;
        Some((*key, partition.state.unclean_epoch?))
    };
    offsets.ends.keys().filter_map(find_epoch).collect()
}

/// Returns whether the new records of a topic reach the store. No offset can wait for those of any other topic.
fn is_uploaded(image: &Image, topic: TopicId) -> bool {
    let exists = image.topics().get(topic).is_some();
    let is_copy_disabled = image.configs().value(&ConfigScope::Topic(topic), REMOTE_COPY_DISABLE).is_some_and(is_true);
    exists && image.configs().is_tiering_enabled(topic) && !is_copy_disabled
}

fn tiered_topics(image: &Image) -> impl Iterator<Item = &Topic> {
    image.topics().iter().filter(move |topic| image.configs().is_tiering_enabled(topic.id))
}

fn list_tiered(image: &Image) -> BTreeSet<Text> {
    tiered_topics(image).map(|topic| Text::from(&*topic.name)).collect()
}
