//! Marks a mirror when this cluster may have lost committed records of its copies, or when a topic joins it. Refuses
//! its promotion while the mark is set (M6, M7).
//!
//! A checkpoint proves that the output for the groups' offsets was here when it was reached. If this cluster loses that
//! output later, an application that starts here skips input, until the mirror has copied the output again.
//!
//! [`mark`] inspects the records of every command, so no command has to know about mirrors. The end of a committed log
//! moves back only if its topic is deleted or restored, in an election of a log that is not provably intact, or in an
//! adoption of strays. A recovery of the metadata does not pass through the controller, so `metadata/recovery.rs` sets
//! the mark itself.
//!
//! Each such election starts an unclean epoch. That includes step 2 of `election_rule.rs`, which follows whenever the
//! processes of all replicas were killed. It seldom loses a record, but a volume can lose its cache without a sign. A
//! replica cannot lead after a restart without that rule, because its registration removes it from the ISR.
//!
//! The same goes for the topics that store the copied offsets. A group that has lost its offset may start at the end of
//! its input. Only a checkpoint that has stored the offsets of every selected group clears the mark. A group may
//! also never have got its offsets. A wider filter of groups therefore marks the mirror. Only the mirror's coordinator
//! knows the other causes, so it requests the mark for them.
//!
//! The output is also missing if the earlier checkpoints have left its topic out. A filter, a local topic of the same
//! name, or the source's ACLs can cause that. Nothing at the source proves that a topic is new, so every topic that
//! joins marks the mirror. Only its first topics do not, because a mirror without topics has stored no offsets.
//! While a selected topic is left out, the coordinator makes the mark name it.
//!
//! The loss of a prefix sets no mark, because no mirror copies a prefix again. Retention drops one, and so does
//! switching tiering off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::draft::Draft;
use super::{Rejection, RejectionCode};
use crate::base::ids::{MetadataIndex, MirrorId, PartitionIndex, TopicId};
use crate::base::mutants::Mutant;
use crate::metadata::mirrors::{LocalLoss, Mirror, MirrorPhase, MirrorRecord};
use crate::metadata::partitions::PartitionState;
use crate::metadata::{Image, MetadataRecord};

/// Marks the mirrors that may lack copied records or offsets by what the draft has changed since `before`.
pub(super) fn mark(draft: &mut Draft<'_>, before: &Image) {
    if before.mirrors().is_empty() || Mutant::LocalLossForgotten.is_enabled() {
        return;
    }
    let after = draft.image().mirrors().clone();
    let mut damaged: BTreeMap<MirrorId, BTreeSet<Arc<str>>> = BTreeMap::new();
    for topic in draft.records().iter().filter_map(|record| find_damaged(before, record)) {
        if let Some(offsets) = before.offset_topics().find(|offsets| offsets.id == topic) {
            let has_copy = |id: MirrorId| before.mirrors().topics_of(id).any(|(_, link)| link.awaits_promotion());
            for mirror in after.iter().filter(|mirror| !mirror.is_promoted && has_copy(mirror.id)) {
                damaged.entry(mirror.id).or_default().insert(Arc::clone(&offsets.name));
            }
        }

        // A topic that the command has only just created has lost nothing. A purged one has no link any more, and a
        // restored one may have left its mirror.
        let Some(old_link) = before.mirrors().topic(topic) else { continue };
        let link = after.topic(topic).unwrap_or(old_link);
        if link.awaits_promotion() && after.get(link.mirror).is_some_and(|mirror| !mirror.is_promoted) {
            damaged.entry(link.mirror).or_default().insert(Arc::clone(&link.source_name));
        }
    }
    for mirror in draft.records().iter().filter_map(|record| find_widened(before, record)) {
        damaged.entry(mirror).or_default();
    }

    // One command can link thousands of topics, so each mirror's earlier topics are searched only once.
    let joined: BTreeSet<MirrorId> = draft.records().iter().filter_map(find_joined).collect();
    for mirror in joined {
        // The topics of a reversal start to copy together, and no checkpoint is taken while they are being demoted.
        if before.mirrors().topics_of(mirror).any(|(_, link)| link.phase != MirrorPhase::Demoting) {
            damaged.entry(mirror).or_default();
        }
    }

    for (mirror, names) in damaged {
        let loss = Some(LocalLoss::extend(after.local_loss(mirror), draft.env.index, names));
        draft.record(MetadataRecord::Mirror(MirrorRecord::LossChanged { mirror, loss }));
    }
}

/// Returns the topic that may lack some of its latest committed records after `record`.
fn find_damaged(before: &Image, record: &MetadataRecord) -> Option<TopicId> {
    let is_unclean = |topic: TopicId, index: PartitionIndex, state: &PartitionState| {
        let old = before.topics().get(topic).and_then(|topic| topic.partition(index));
        state.unclean_epoch != old.and_then(|old| old.state.unclean_epoch)
    };
    match record {
        // A restored copy lacks what was copied after its deletion.
        MetadataRecord::TopicDeleted { topic }
        | MetadataRecord::TopicSoftDeleted { topic, .. }
        | MetadataRecord::TopicRestored { topic, .. } => Some(*topic),
        MetadataRecord::PartitionsChanged { topic, changes } => {
            changes.iter().any(|change| is_unclean(*topic, change.partition, &change.state)).then_some(*topic)
        }
        MetadataRecord::PartitionsReassigned { topic, partitions } => {
            partitions.iter().any(|(index, partition)| is_unclean(*topic, *index, &partition.state)).then_some(*topic)
        }
        MetadataRecord::PartitionsCreated { topic, partitions, .. } => {
            partitions.iter().any(|partition| partition.state.unclean_epoch.is_some()).then_some(*topic)
        }
        _ => None,
    }
}

/// Returns the mirror whose filters may select more topics or groups after `record`.
fn find_widened(before: &Image, record: &MetadataRecord) -> Option<MirrorId> {
    let MetadataRecord::Mirror(MirrorRecord::Set(mirror)) = record else { return None };
    let old = before.mirrors().get(mirror.id)?;
    let adds_topics = mirror.spec.topics.may_select_more_than(&old.spec.topics);
    let adds_groups = mirror.spec.groups.may_select_more_than(&old.spec.groups);
    (!mirror.is_promoted && (adds_topics || adds_groups)).then_some(mirror.id)
}

/// Returns the mirror that starts to copy a topic with `record`.
fn find_joined(record: &MetadataRecord) -> Option<MirrorId> {
    match record {
        MetadataRecord::Mirror(MirrorRecord::TopicLinked { mirror, phase: MirrorPhase::Copying, .. }) => Some(*mirror),
        _ => None,
    }
}

/// Marks a mirror for a cause that only its coordinator knows, unless it is promoted, or its mark already names exactly
/// these missing topics.
pub(super) fn mark_on_request(draft: &mut Draft<'_>, mirror: MirrorId, missing_topics: &[String]) {
    let names = missing_topics.iter().take(LocalLoss::MAX_TOPICS);
    let missing_topics: BTreeSet<Arc<str>> = names.map(|name| Arc::from(name.as_str())).collect();
    let mirrors = draft.image().mirrors();
    let is_unpromoted = mirrors.get(mirror).is_some_and(|mirror| !mirror.is_promoted);
    let earlier = mirrors.local_loss(mirror).cloned();
    if is_unpromoted && earlier.as_ref().is_none_or(|loss| loss.missing_topics != missing_topics) {
        let loss = Some(LocalLoss { index: draft.env.index, missing_topics, ..earlier.unwrap_or_default() });
        draft.record(MetadataRecord::Mirror(MirrorRecord::LossChanged { mirror, loss }));
    }
}

/// Clears a mirror's mark if it is still the one at `index`. A newer one needs a newer checkpoint.
pub(super) fn clear(draft: &mut Draft<'_>, mirror: MirrorId, index: MetadataIndex) {
    if draft.image().mirrors().local_loss(mirror).is_some_and(|loss| loss.index == index) {
        draft.record(MetadataRecord::Mirror(MirrorRecord::LossChanged { mirror, loss: None }));
    }
}

/// Fails if the mirror is marked, unless the promotion is a repetition that has nothing left to do.
///
/// This applies to any topic, because its offsets can stand for output in any other. It also applies to a planned
/// promotion, whose check may be older than the loss.
pub(super) fn check_promotion(
    image: &Image,
    mirror: &Mirror,
    topics: &[TopicId],
    is_whole: bool,
) -> Result<(), Rejection> {
    let Some(loss) = image.mirrors().local_loss(mirror.id) else { return Ok(()) };
    let has_copy = topics.iter().filter_map(|topic| image.mirrors().topic(*topic)).any(|link| link.awaits_promotion());
    if mirror.is_promoted || !(is_whole || has_copy) {
        return Ok(());
    }

    // An operator who has only seen a crash, and no sign of a loss, would otherwise take the error for a mistake.
    let problem = if loss.has_lost_records() {
        format!(
            "{loss}, and the mirror has not caught up since. That is possible even if all replicas of a partition were \
             only killed. The copied group offsets may be incomplete, or stand for missing output"
        )
    } else if !loss.missing_topics.is_empty() {
        format!("{loss}. Copied group offsets may stand for records that are not copied")
    } else {
        format!(
            "{loss}. Such a group may have no offsets here. Unless the topic is new at the source, copied group \
             offsets may stand for its records"
        )
    };

    // A recovered mirror never copies again, so waiting cannot help.
    let name = &mirror.name;
    let waiting = if mirror.is_recovered {
        String::new()
    } else if !loss.missing_topics.is_empty() {
        format!("If the source works, {}. ", LocalLoss::MISSING_TOPIC_REMEDY)
    } else {
        format!("If the source works, wait for `dohle mirror status {name} --wait`, and try again. ")
    };
    let mut deleted = image.mirrors().topics_of(mirror.id).filter(|(id, _)| image.restorable().get(*id).is_some());
    let restoring = if deleted.any(|(_, link)| link.awaits_promotion()) {
        "A promotion leaves out deleted copies, so first run `dohle topic restore TOPIC` for each that you need. "
    } else {
        ""
    };
    Err(RejectionCode::PolicyViolation.because(format!(
        "mirror {name} was not promoted, because {problem}, so an application could skip input. {restoring}{waiting}To \
         promote now, use `--force --accept-loss`, and then move the groups back with `dohle group reset`."
    )))
}
