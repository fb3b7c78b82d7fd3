//! Decides whether a planned promotion would lose or repeat anything.
//!
//! The source cannot be fenced, so the check compares an applied checkpoint with a second reading. If they are equal,
//! then between the two, this cluster had every record and every offset of the chosen topics.

use std::collections::BTreeSet;

use super::reading::{Checkpoint, Copies, Scope, SourceGroup};
use super::rules::{Outcomes, describe_outcome, describe_replaced, describe_stop};
use crate::base::error::HintedError;
use crate::base::ids::{Offset, PartitionIndex, TopicId};
use crate::base::quote::excerpt;
use crate::client::TopicPartition;
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::mirrors::{LocalLoss, Mirror};
use crate::server::mirror::survey::hidden_topics::HiddenTopics;
use crate::server::mirror::survey::not_copied::{NAME_IN_USE, NotCopied};

/// The most obstacles, and the most warnings, that are spelled out.
const MAX_SENTENCES: usize = 10;

pub(super) const TIMED_OUT: &str = "the source could not be checked in time; try again with a longer `--timeout`";

/// The result of checking a planned promotion.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct PromotionCheck {
    /// The reasons to refuse it. Each includes a remedy.
    pub obstacles: Vec<String>,
    pub warnings: Vec<String>,
    /// The source's end offsets, under this cluster's topic ids.
    pub ends: Vec<(TopicId, PartitionIndex, Offset)>,
}

impl PromotionCheck {
    pub(super) fn refuse(obstacle: String) -> Self {
        Self { obstacles: vec![obstacle], ..Self::default() }
    }

    /// Lists the topics that the source hides, and those whose names are `taken` here.
    pub(super) fn missing(found: &HiddenTopics, taken: &BTreeSet<String>) -> Self {
        let mut obstacles = Sentences::default();
        let taken = taken.iter().map(|name| NotCopied::topic(name, NAME_IN_USE));
        for item in found.list_denied().into_iter().chain(taken) {
            obstacles.push(format!("{} is not copied: {}", item.name, item.reason));
        }
        Self { obstacles: obstacles.finish(), ..Self::default() }
    }

    pub(super) fn unreadable(error: &HintedError) -> Self {
        let advice = error.hints.first().map_or("repair it, or use `--force` if it is lost", String::as_str);
        Self::refuse(format!("the source cannot be checked: {}; {advice}", error.message))
    }
}

/// A list that keeps its first sentences, and counts the others.
#[derive(Default)]
struct Sentences {
    kept: Vec<String>,
    omitted: usize,
}

impl Sentences {
    fn push(&mut self, sentence: String) {
        if self.kept.len() < MAX_SENTENCES {
            self.kept.push(sentence);
        } else {
            self.omitted += 1;
        }
    }

    fn finish(mut self) -> Vec<String> {
        if self.omitted > 0 {
            self.kept.push(format!("and {} more", self.omitted));
        }
        self.kept
    }
}

/// Returns a rejection if waiting would not help.
pub(super) fn find_lasting_obstacles(image: &Image, mirror: &Mirror, chosen: &[TopicId]) -> Option<PromotionCheck> {
    let mut obstacles = Sentences::default();
    if image.mirrors().get(mirror.id).unwrap_or(mirror).is_paused {
        obstacles.push(format!("the mirror is paused; run `dohle mirror resume {}`", mirror.name));
    }
    let scope = Scope::of(image, mirror);
    for (id, topic) in scope.among(chosen) {
        for (index, progress) in image.mirrors().topic(id).into_iter().flat_map(|link| link.reported()) {
            if let Some(stop) = progress.stop {
                obstacles.push(describe_stop(&topic.name, index, stop));
            }
        }
    }
    let obstacles = obstacles.finish();
    (!obstacles.is_empty()).then(|| PromotionCheck { obstacles, ..PromotionCheck::default() })
}

/// Returns a rejection while the mirror is marked, because the controller would refuse the promotion. `unstored` is the
/// reason why the last checkpoint could clear no mark.
pub(super) fn find_mark(image: &Image, mirror: &Mirror, unstored: Option<&str>) -> Option<PromotionCheck> {
    let loss = image.mirrors().local_loss(mirror.id)?;
    let obstacles = match unstored {
        Some(reason) => vec![loss.to_string(), reason.to_owned()],
        None if !loss.missing_topics.is_empty() => vec![format!("{loss}; {}", LocalLoss::MISSING_TOPIC_REMEDY)],
        None => vec![format!("{loss}; wait until the mirror has caught up")],
    };
    Some(PromotionCheck { obstacles, ..PromotionCheck::default() })
}

/// Compares a checkpoint that was applied, with these `copies` and `outcomes`, with a `second` reading after that.
pub(super) fn compare(
    applied: &Checkpoint,
    second: &Checkpoint,
    copies: &Copies,
    outcomes: &Outcomes,
    chosen: &[TopicId],
) -> PromotionCheck {
    if applied.scope != second.scope {
        return PromotionCheck::refuse("the mirror's topics have just changed; try again".to_owned());
    }
    if let Some(name) = applied.scope.find_replaced(&applied.layout, &second.layout) {
        return PromotionCheck::refuse(describe_replaced(name));
    }

    let mut obstacles = Sentences::default();
    let mut warnings = Sentences::default();
    let mut ends = Vec::new();
    for (id, topic) in second.scope.among(chosen) {
        if second.layout.id_of(&topic.name).is_none() {
            warnings.push(format!("topic {} was deleted at the source, so its copy may be incomplete", topic.name));
        }
        for (partition, end) in second.ends_of(&topic.name) {
            ends.push((id, partition.index, end));

            // A reached checkpoint proves that the records up to its end are committed, and no transaction is open.
            let local_end = copies.get(&(id, partition.index)).map(|(position, _)| position.end);
            if applied.ends.get(partition) != Some(&end) {
                obstacles.push(format!("the source still receives records for {partition}; stop its producers"));
            } else if local_end != Some(end) {
                obstacles.push(format!(
                    "partition {partition} has records beyond the source's end, offset {end}; run `dohle mirror \
                     status` to see whether the source has lost them"
                ));
            }
        }
    }

    let names = second.scope.names_among(chosen);
    compare_groups(applied, second, outcomes, &names, &mut obstacles, &mut warnings);
    PromotionCheck { obstacles: obstacles.finish(), warnings: warnings.finish(), ends }
}

fn compare_groups(
    applied: &Checkpoint,
    second: &Checkpoint,
    outcomes: &Outcomes,
    names: &BTreeSet<Text>,
    obstacles: &mut Sentences,
    warnings: &mut Sentences,
) {
    if let Some(reason) = second.groups.hidden {
        obstacles.push(format!("some groups may not be copied, because {reason}"));
    }
    for (id, reason) in &second.groups.unreadable {
        obstacles.push(format!("group {} is not copied, because {reason}", excerpt(id)));
    }

    let absent = SourceGroup::default();
    let ids: BTreeSet<&Text> = applied.groups.by_id.keys().chain(second.groups.by_id.keys()).collect();
    for id in ids {
        let earlier = applied.groups.by_id.get(id).unwrap_or(&absent);
        let later = second.groups.by_id.get(id).unwrap_or(&absent);
        let group = excerpt(id);
        if let Some(partition) = later.unstable.iter().find(|partition| names.contains(&partition.topic)) {
            obstacles.push(format!(
                "an open transaction has an offset of group {group} for {partition}; finish or abort it at the source"
            ));
            continue;
        }
        let offsets = select_offsets(later, names);
        if select_offsets(earlier, names) != offsets {
            obstacles.push(format!("group {group} still commits offsets at the source; stop its consumers"));
            continue;
        }
        if offsets.is_empty() {
            continue;
        }
        if later.has_members {
            warnings.push(format!("group {group} still has members at the source; restart them with this cluster"));
        }
        if let Some(reason) = outcomes.get(id).copied().and_then(describe_outcome) {
            obstacles.push(format!("group {group} needs attention, because {reason}"));
        }
    }
}

/// Returns a group's offsets in the named topics, with their metadata.
fn select_offsets<'a>(group: &'a SourceGroup, names: &BTreeSet<Text>) -> Vec<(&'a TopicPartition, &'a (Offset, Text))> {
    group.offsets.iter().filter(|(partition, _)| names.contains(&partition.topic)).collect()
}
