//! Decides whether a checkpoint covers the source, whether it is reached, and what is then stored (rule M6).
//!
//! Each reason is a sentence for the operator, which also serves as an obstacle to a planned promotion.

use std::collections::{BTreeMap, BTreeSet};

use super::reading::{Checkpoint, Copies, Layout, Prefix, Scope, SourceGroups};
use crate::base::counts::count_of;
use crate::base::ids::{MetadataIndex, Offset, PartitionIndex, TopicId};
use crate::base::quote::excerpt;
use crate::broker::CONSUMER_OFFSETS;
use crate::client::TopicPartition;
use crate::coordinator::group::{CopyOutcome, GroupCopy, OffsetCopy};
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::mirrors::{Mirror, MirrorPhase, MirrorStop, PartitionWriter};
use crate::partition::MirrorPosition;

/// The result of storing the offsets of each group.
pub(super) type Outcomes = BTreeMap<Text, CopyOutcome>;

/// The reason why no checkpoint can be taken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Hold {
    pub reason: String,
    /// Whether the controller must first learn of the source's topics.
    pub needs_sync: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Reached,
    Waiting(String),
    /// The checkpoint will never be reached, and must be replaced.
    Void(String),
}

/// Checks that every partition in which the source may have output is being copied.
///
/// `before` lists the topics of `scope` before the groups were read, and `after` lists all matching topics after that.
/// `image` must be older than both.
pub(super) fn find_hold(
    image: &Image,
    mirror: &Mirror,
    scope: &Scope,
    before: &Layout,
    after: &Layout,
) -> Option<Hold> {
    let wait = |reason: String| Some(Hold { reason, needs_sync: false });
    let sync = |reason: String| Some(Hold { reason, needs_sync: true });
    if let Some(name) = before.hidden.first() {
        return wait(format!(
            "the source hides topic {name} from the mirror; grant its user Describe and Read on it, and remove any \
             DENY that covers it"
        ));
    }
    if let Some(name) = scope.find_replaced(before, after) {
        return wait(describe_replaced(name));
    }
    let mut links = image.mirrors().topics_of(mirror.id).filter(|(id, _)| image.topics().get(*id).is_some());
    if let Some((_, link)) = links.find(|(_, link)| link.phase == MirrorPhase::Demoting) {
        return wait(format!("topic {} is still being demoted; finish or undo the reversal", link.source_name));
    }

    // A topic that the source has really deleted has no output left to wait for.
    for (id, topic) in &scope.topics {
        let name = &topic.name;
        let Some(listed) = after.topics.get(name) else { continue };
        if listed.id != topic.source_id {
            return sync(format!("topic {name} was created again at the source; delete it here to copy it again"));
        }
        if listed.leaders.keys().any(|index| image.topics().get(*id).and_then(|it| it.partition(*index)).is_none()) {
            return sync(format!("topic {name} has more partitions at the source; wait until they are created here"));
        }

        // A partition that only exists here has no output either, unless records were copied into it.
        for (index, progress) in image.mirrors().topic(*id).into_iter().flat_map(|link| link.reported()) {
            if progress.source_epoch > listed.leaders.get(&index).map(|leader| leader.epoch) {
                return wait(format!("the source's brokers have outdated metadata of {name}-{index}; check them"));
            }
        }
    }

    let names = scope.names();
    for (name, listed) in &after.topics {
        if name.as_str() == CONSUMER_OFFSETS.name {
            // No broker lists the groups of such a partition, so they would be missing without any error.
            if listed.leaders.values().any(|leader| leader.node.is_none()) {
                return wait(format!("a partition of {name} has no leader at the source; check its brokers"));
            }
            continue;
        }

        // The mark names a topic whose name is taken, because waiting would not end that.
        if lacks_copy(image, mirror, &names, name) && !is_taken(image, mirror, name) {
            return sync(format!(
                "topic {} has yet to be created here; if `dohle mirror status` reports that it cannot be, exclude it \
                 with `dohle mirror alter`",
                excerpt(name)
            ));
        }
    }
    None
}

/// Returns the selected topics in `layout` that have no copy, and for which [`find_hold`] does not wait. The mirror's
/// mark must name them before any offset is stored.
pub(super) fn list_taken(image: &Image, mirror: &Mirror, scope: &Scope, layout: &Layout) -> BTreeSet<String> {
    let copied = scope.names();
    let uncopied = layout.topics.keys().filter(|name| lacks_copy(image, mirror, &copied, name));
    uncopied.filter(|name| is_taken(image, mirror, name)).map(|name| name.as_str().to_owned()).collect()
}

/// Returns whether a topic that the mirror selects should have a copy, but is not among the `copied` ones.
pub(super) fn lacks_copy(image: &Image, mirror: &Mirror, copied: &BTreeSet<Text>, name: &str) -> bool {
    name != CONSUMER_OFFSETS.name && !copied.contains(name) && !image.mirrors().was_promoted(mirror.id, name)
}

/// Returns whether a topic here has this name, unless a reversal is about to make it this mirror's copy.
fn is_taken(image: &Image, mirror: &Mirror, name: &str) -> bool {
    let Some(topic) = image.topics().named(name) else { return false };
    let link = image.mirrors().topic(topic.id);
    !link.is_some_and(|link| link.mirror == mirror.id && link.phase == MirrorPhase::Demoting)
}

/// Returns the copied topics that the source has deleted. Only a `layout` from a request that has named the topics can
/// distinguish them from hidden ones.
pub(super) fn list_deleted(scope: &Scope, layout: &Layout) -> Vec<Text> {
    let is_deleted = |name: &Text| !layout.topics.contains_key(name) && !layout.hidden.contains(name);
    scope.names().into_iter().filter(is_deleted).collect()
}

/// Raises the source's start offsets to the `skipped_to` in an `image` from before they were read.
///
/// A start can move back when the source's leader crashes or changes. The skipped records are still missing here, so no
/// checkpoint would be reached until the source had deleted them again.
pub(super) fn raise_starts(starts: &mut BTreeMap<TopicPartition, Offset>, image: &Image, scope: &Scope) {
    for (id, topic) in &scope.topics {
        for (index, progress) in image.mirrors().topic(*id).into_iter().flat_map(|link| link.reported()) {
            if let Some(start) = starts.get_mut(&TopicPartition::new(&topic.name, index)) {
                *start = progress.skipped_to.max(*start);
            }
        }
    }
}

pub(super) fn describe_replaced(name: &str) -> String {
    format!("topic {name} has just been deleted or replaced at the source; try again")
}

pub(super) fn describe_stop(name: &str, index: PartitionIndex, stop: MirrorStop) -> String {
    format!("partition {name}-{index} has stopped, because {stop}; {}", stop.hint())
}

/// Compares a checkpoint with what the leaders here have reported. `image` must be newer than their reports.
pub(super) fn evaluate(checkpoint: &Checkpoint, image: &Image, mirror: &Mirror, copies: &Copies) -> Verdict {
    // A newer topic has no output for these offsets. If it voided them, a source that keeps creating topics would never
    // let a lagging mirror reach a checkpoint.
    if !checkpoint.scope.is_within(&Scope::of(image, mirror)) {
        return Verdict::Void("the mirror's topics or filters have just changed; try again".to_owned());
    }
    let mut stopped = None;
    let mut behind = None;
    for (id, topic) in &checkpoint.scope.topics {
        let link = image.mirrors().topic(*id).filter(|_| checkpoint.layout.id_of(&topic.name).is_some());
        let Some(link) = link else { continue };

        // The offsets of a stopped partition may belong to other records than at the source, however high they are.
        let stop = link.reported().find_map(|(index, progress)| Some((index, progress.stop?)));
        stopped = stopped.or_else(|| stop.map(|(index, stop)| describe_stop(&topic.name, index, stop)));

        for (partition, end) in checkpoint.ends_of(&topic.name) {
            let copy = copies.get(&(*id, partition.index));

            // The skipped records were still there when the offsets were read, so they may be output for them.
            let skipped_to = link.progress(partition.index).skipped_to.max(copy.map_or(Offset(0), |copy| copy.1));
            if skipped_to > checkpoint.start_of(partition) {
                return Verdict::Void(format!(
                    "the source has deleted records of {partition} before they were copied; if that goes on, raise \
                     its retention or the mirror's rate"
                ));
            }
            behind = behind.or_else(|| find_lag(partition, end, copy.map(|copy| &copy.0)));
        }
    }
    stopped.or(behind).map_or(Verdict::Reached, Verdict::Waiting)
}

/// Returns why a partition has not reached `end`.
fn find_lag(partition: &TopicPartition, end: Offset, position: Option<&MirrorPosition>) -> Option<String> {
    // A promotion's abort markers also raise the last stable offset, although the source may have committed.
    let Some(position) = position.filter(|position| position.writer == PartitionWriter::Mirror) else {
        return Some(format!("no leader of {partition} reports that it is copying; run `dohle status`"));
    };
    let MirrorPosition { high_watermark, last_stable, .. } = *position;
    if high_watermark < end {
        return Some(format!(
            "partition {partition} has been copied up to offset {high_watermark} of {end}; wait until it catches up"
        ));
    }
    (last_stable < end).then(|| {
        format!("a transaction is open in {partition} from offset {last_stable}; finish or abort it at the source")
    })
}

/// Returns the index of the mirror's mark, if a reached checkpoint proves that the missing records are here. The mark
/// must still stay if [`describe_unstored`] finds a group.
///
/// Its ends must have been read after the loss. They are then at least those of every earlier checkpoint. So it also
/// covers the groups that it no longer contains, and offsets that another coordinator has stored or is still storing.
/// A coordinator that reads later ends confirms its metadata after that, so it trusts no leader from before the loss.
pub(super) fn find_repaired_loss(checkpoint: &Checkpoint, image: &Image, mirror: &Mirror) -> Option<MetadataIndex> {
    let loss = image.mirrors().local_loss(mirror.id).filter(|loss| Some(loss.index) == checkpoint.loss_index)?;

    // A reading that lacks other topics, or none, replaces the mark. So this one has lacked exactly these.
    if !loss.missing_topics.is_empty() {
        return None;
    }

    // The mark may be for a wider filter than `mirror` has, because the image can be newer.
    let current = Scope::of(image, image.mirrors().get(mirror.id)?);
    checkpoint.scope.is_within(&current).then_some(loss.index)
}

/// Returns the parts of the source's logs that a checkpoint has seen.
pub(super) fn list_read_prefixes(checkpoint: &Checkpoint) -> Vec<Prefix> {
    let to_prefix = |(partition, end): (&TopicPartition, &Offset)| {
        Some(Prefix { partition: partition.clone(), epoch: checkpoint.layout.leader_of(partition)?.epoch, end: *end })
    };
    checkpoint.ends.iter().filter_map(to_prefix).collect()
}

/// Returns the parts of the source's logs that the local logs have, as far as a reached checkpoint relies on them.
pub(super) fn list_copied_prefixes(checkpoint: &Checkpoint, image: &Image) -> Vec<Prefix> {
    let mut prefixes = Vec::new();
    for (id, topic) in &checkpoint.scope.topics {
        for (partition, end) in checkpoint.ends_of(&topic.name) {
            let epoch = image.mirrors().topic(*id).and_then(|link| link.progress(partition.index).source_epoch);
            if let Some(epoch) = epoch.filter(|epoch| epoch.0 >= 0 && end > checkpoint.start_of(partition)) {
                prefixes.push(Prefix { partition: partition.clone(), epoch, end });
            }
        }
    }
    prefixes
}

/// Returns the offsets to store for a reached checkpoint, ordered by group.
pub(super) fn list_offsets(checkpoint: &Checkpoint) -> Vec<GroupCopy> {
    // The source accepts any offset. One beyond the end would skip records that are produced here later.
    let to_copy = |topic: TopicId, partition: &TopicPartition, (offset, metadata): &(Offset, Text)| {
        let offset = (*offset).min(*checkpoint.ends.get(partition)?);
        Some(OffsetCopy { topic, index: partition.index, offset, metadata: metadata.clone() })
    };
    list_copies(&checkpoint.scope, &checkpoint.groups, &to_copy)
}

/// Returns the placeholders from which the group coordinators learn which groups the source has.
pub(super) fn list_unreached(image: &Image, scope: &Scope, groups: &SourceGroups) -> Vec<GroupCopy> {
    let to_copy = |topic: TopicId, partition: &TopicPartition, _: &(Offset, Text)| {
        let index = partition.index;
        let exists = image.topics().get(topic).is_some_and(|topic| topic.partition(index).is_some());
        exists.then(|| OffsetCopy { topic, index, offset: OffsetCopy::UNREACHED, metadata: Text::default() })
    };
    list_copies(scope, groups, &to_copy)
}

/// Converts an offset of the source, with its metadata, for the local topic with the given id.
type ToCopy<'a> = &'a dyn Fn(TopicId, &TopicPartition, &(Offset, Text)) -> Option<OffsetCopy>;

fn list_copies(scope: &Scope, groups: &SourceGroups, to_copy: ToCopy<'_>) -> Vec<GroupCopy> {
    // A topic that was restored under another name shares its source with the new copy.
    let mut ids: BTreeMap<&Text, Vec<TopicId>> = BTreeMap::new();
    for (id, topic) in &scope.topics {
        ids.entry(&topic.name).or_default().push(*id);
    }

    let mut copies = Vec::new();
    for (id, group) in &groups.by_id {
        let mut offsets = Vec::new();
        for (partition, committed) in &group.offsets {
            for topic in ids.get(&partition.topic).into_iter().flatten() {
                offsets.extend(to_copy(*topic, partition, committed));
            }
        }
        if !offsets.is_empty() {
            copies.push(GroupCopy { id: id.clone(), is_share_group: group.is_share_group, offsets });
        }
    }
    copies
}

/// Returns the start offsets that a reached checkpoint moves.
pub(super) fn list_starts(checkpoint: &Checkpoint, copies: &Copies) -> Vec<(TopicId, PartitionIndex, Offset)> {
    let mut starts = Vec::new();
    for (id, topic) in &checkpoint.scope.topics {
        for (partition, end) in checkpoint.ends_of(&topic.name) {
            let start = checkpoint.start_of(partition).min(end);
            if copies.get(&(*id, partition.index)).is_some_and(|(position, _)| position.start < start) {
                starts.push((*id, partition.index, start));
            }
        }
    }
    starts
}

/// Returns the groups whose offsets were not simply copied, with the reasons.
pub(super) fn list_skipped<'a>(
    groups: &'a SourceGroups,
    outcomes: &'a Outcomes,
) -> impl Iterator<Item = (&'a Text, &'static str)> {
    let unreadable = groups.unreadable.iter().map(|(id, reason)| (id, *reason));
    unreadable.chain(outcomes.iter().filter_map(|(id, outcome)| Some((id, describe_outcome(*outcome)?))))
}

/// Returns why a reached checkpoint cannot clear a mark, unless it has stored the offsets of every selected group.
pub(super) fn describe_unstored(groups: &SourceGroups, outcomes: &Outcomes) -> Option<String> {
    if let Some(reason) = groups.hidden {
        return Some(format!("the mirror may lack the offsets of some groups, because {reason}"));
    }
    let is_unstored = |id: &Text| match outcomes.get(id) {
        Some(CopyOutcome::Stored) => false,
        // A consumer group gets the source's offsets even while it is being tried here. A share group does not.
        Some(CopyOutcome::InUse | CopyOutcome::Ahead) => groups.by_id.get(id).is_some_and(|group| group.is_share_group),
        Some(CopyOutcome::JustCommitted | CopyOutcome::OtherKind | CopyOutcome::NoRoom) | None => true,
    };
    let unstored: Vec<_> = list_skipped(groups, outcomes).filter(|(id, _)| is_unstored(id)).collect();
    let ((id, reason), rest) = unstored.split_first()?;
    let others =
        if rest.is_empty() { String::new() } else { format!(" (and {})", count_of(rest.len() as u64, "other group")) };
    Some(format!("the mirror cannot store the offsets of group {}{others}, because {reason}", excerpt(id)))
}

/// Returns whether a selected group may have no offsets here, so that its application would start at the end of its
/// input without any error. A group that is in use here, or is of the other kind, only keeps an existing mark.
pub(super) fn needs_mark(groups: &SourceGroups, outcomes: &Outcomes) -> bool {
    let is_read_in_part = groups.hidden.is_some() || !groups.unreadable.is_empty();
    is_read_in_part || outcomes.values().any(|outcome| *outcome == CopyOutcome::NoRoom)
}

/// Returns whether the source lacks every copied offset that a checkpoint, applied with `outcomes`, has not renewed.
pub(super) fn is_complete_reading(checkpoint: &Checkpoint, outcomes: &Outcomes) -> bool {
    let has_skipped_offset = outcomes.values().any(|outcome| *outcome == CopyOutcome::JustCommitted);
    checkpoint.loss_index.is_none() && !needs_mark(&checkpoint.groups, outcomes) && !has_skipped_offset
}

/// Returns what the operator must know about a group's outcome, if anything.
pub(super) fn describe_outcome(outcome: CopyOutcome) -> Option<&'static str> {
    Some(match outcome {
        CopyOutcome::Stored => return None,
        CopyOutcome::InUse | CopyOutcome::JustCommitted => {
            "it is in use here, so the application could skip records after the promotion; stop those consumers, or \
             exclude the group with `dohle mirror alter` if it has moved here"
        }
        CopyOutcome::Ahead => {
            "it has offsets of its own here, so the application could skip records after the promotion; delete the \
             group here, or exclude it with `dohle mirror alter` if it has moved here"
        }
        CopyOutcome::OtherKind => {
            "it is a share group in only one of the clusters; delete the group here, or exclude it"
        }
        CopyOutcome::NoRoom => "this cluster has no room for its offsets; delete unused groups here, or exclude it",
    })
}
