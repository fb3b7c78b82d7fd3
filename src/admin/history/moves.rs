//! Folds the many commands of a reassignment into one entry for its start and one for its end.
//!
//! The metadata has no record of a rebalance as a whole. Here, a reassignment starts with the first move that the
//! caller sees, and ends when no such partition is moving and no further move follows soon.

use std::time::Duration;

use crate::admin::changes::is_cancelled;
use crate::base::counts::count_of;
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::grpc::admin::MetadataLogEntry;
use crate::grpc::admin::event::Kind;
use crate::metadata::Image;
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;

/// The longest pause between two batches of one reassignment. An automatic rebalance starts a batch every 5 seconds.
const MAX_BATCH_PAUSE: Duration = Duration::from_secs(10);

/// A function that returns whether the caller sees and has selected a partition.
type IsShown<'a> = &'a dyn Fn(&Topic, &Partition) -> bool;

/// The changes of one command that are ordinary steps of moves.
#[derive(Default)]
pub(super) struct MoveSteps {
    pub count: u64,
    started: u64,
    finished: u64,
}

impl MoveSteps {
    /// Counts `kind` if it is an ordinary step of a move from `old` to `new`, and returns whether it is. A failure or a
    /// cancellation is not, because an operator must see it.
    pub fn take(&mut self, kind: &Kind, old: &Image, new: &Image, is_shown: IsShown<'_>) -> bool {
        let (name, index) = match kind {
            Kind::ReplicasChanged(it) => (&it.topic, PartitionIndex(it.partition)),
            Kind::IsrChanged(it) => (&it.topic, PartitionIndex(it.partition)),
            Kind::LeaderChanged(it) => (&it.topic, PartitionIndex(it.partition)),
            _ => return false,
        };
        let Some(topic) = new.topics().named(name) else { return false };
        let before = old.topics().get(topic.id).and_then(|it| it.partition(index));
        let (Some(before), Some(after)) = (before, topic.partition(index)) else { return false };

        let has_new_replicas = before.replicas != after.replicas;
        let is_step = match kind {
            Kind::IsrChanged(it) => {
                let mut left = it.before.iter().filter(|node| !it.after.contains(node));
                let mut joined = it.after.iter().filter(|node| !it.before.contains(node));
                left.all(|node| after.position(NodeId(*node)).is_none())
                    && joined.all(|node| before.is_in(NodeId(*node), before.state.adding))
            }
            Kind::LeaderChanged(it) => has_new_replicas && it.before.is_some() && it.after.is_some() && !it.is_unclean,
            _ => true,
        };
        if !is_step || is_cancelled(before, after) || !(is_shown(topic, before) || is_shown(topic, after)) {
            return false;
        }

        self.count += 1;
        if matches!(kind, Kind::ReplicasChanged(_)) {
            self.started += u64::from(after.is_reassigning() && !before.is_reassigning());
            self.finished += u64::from(!after.is_reassigning());
        }
        true
    }
}

/// Follows the reassignment that a listing has reached, if there is one.
#[derive(Default)]
pub(super) struct MoveTracker {
    current: Option<Reassignment>,
}

struct Reassignment {
    /// The entry for the end, without its summary. It has the index and the origin of the first command.
    end: MetadataLogEntry,
    /// The time of the start, unless the listing began later or nothing had to be copied.
    started_ms: Option<i64>,
    finished: u64,
    /// One partition that is still moving. While it moves, no other partition needs to be checked.
    moving: Option<(TopicId, PartitionIndex)>,
}

impl MoveTracker {
    /// Adds the steps of the command in `entry`, which led to `image`. Returns an entry if they start a reassignment.
    pub fn add_steps(
        &mut self,
        entry: &MetadataLogEntry,
        steps: &MoveSteps,
        image: &Image,
        is_shown: IsShown<'_>,
    ) -> Option<MetadataLogEntry> {
        let begin = || Reassignment { end: entry.clone(), started_ms: None, finished: 0, moving: None };
        let current = self.current.get_or_insert_with(begin);
        current.end.change_count += steps.count;
        current.finished += steps.finished;
        current.advance(entry.index, entry.timestamp_ms, image, is_shown);
        if steps.started == 0 || current.started_ms.is_some() {
            return None;
        }

        current.started_ms = Some(entry.timestamp_ms);
        let reason = entry.origin.as_ref().map_or("", |origin| origin.reason.as_str());
        let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        let summary = format!("a reassignment began with {}{reason}", count_of(steps.started, "partition"));
        Some(MetadataLogEntry { summary, change_count: steps.count, ..entry.clone() })
    }

    /// Notices if any command has ended the last move, for example by cancelling it or by deleting its topic.
    pub fn observe(&mut self, index: u64, time_ms: i64, image: &Image, is_shown: IsShown<'_>) {
        if let Some(current) = self.current.as_mut().filter(|it| it.moving.is_some() && !it.is_moving_in(image)) {
            current.advance(index, time_ms, image, is_shown);
        }
    }

    /// Returns whether all moves have ended, so that the reassignment is over unless another batch follows.
    pub fn is_idle(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.moving.is_none())
    }

    /// Returns whether a move at `time_ms` is too late to continue the current reassignment.
    pub fn has_ended_before(&self, time_ms: i64) -> bool {
        let is_late = |it: &Reassignment| time_ms - it.end.timestamp_ms > MAX_BATCH_PAUSE.as_millis() as i64;
        self.is_idle() && self.current.as_ref().is_some_and(is_late)
    }

    /// Ends the reassignment if it is idle, and returns the entry for that.
    pub fn take_end(&mut self) -> Option<MetadataLogEntry> {
        let Reassignment { end, started_ms, finished, .. } = self.current.take_if(|it| it.moving.is_none())?;
        let moved = count_of(finished, "partition");
        let summary = match started_ms {
            Some(started_ms) => {
                let seconds = (end.timestamp_ms - started_ms).max(0) as f64 / 1_000.0;
                format!("the reassignment ended after {seconds:.1} s: {moved} moved")
            }
            None => format!("a reassignment ended: {moved} moved"),
        };
        Some(MetadataLogEntry { summary, ..end })
    }
}

impl Reassignment {
    fn is_moving_in(&self, image: &Image) -> bool {
        let partition = self.moving.and_then(|(topic, index)| image.topics().get(topic)?.partition(index));
        partition.is_some_and(Partition::is_reassigning)
    }

    fn advance(&mut self, index: u64, time_ms: i64, image: &Image, is_shown: IsShown<'_>) {
        self.end.last_index = index;
        self.end.timestamp_ms = time_ms;
        if self.is_moving_in(image) {
            return;
        }
        self.moving = None;
        for topic in image.topics().iter() {
            let moving = topic.partitions().filter(|(_, it)| it.is_reassigning() && is_shown(topic, it));
            // Moves tend to start and end in order, so the last one saves the most searches.
            self.moving = moving.last().map(|(index, _)| (topic.id, index)).or(self.moving);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::changes;
    use crate::admin::tests::{apply_records, healthy_image};
    use crate::base::ids::Uuid;
    use crate::metadata::partitions::{PartitionState, ReplicaSet};
    use crate::metadata::{Delta, MetadataRecord};

    /// The replicas of a partition, and the positions of those that are in sync, being added and being removed.
    type Stage = (&'static [i32], [u32; 3]);

    const ORIGINAL: Stage = (&[1, 2], [0b11, 0, 0]);
    const COPYING: Stage = (&[1, 3, 2], [0b101, 0b010, 0b100]);
    const LAGGING: Stage = (&[1, 3, 2], [0b001, 0b010, 0b100]);
    const MOVED: Stage = (&[1, 3], [0b11, 0, 0]);

    fn image(stages: [Stage; 2]) -> Image {
        let partitions = stages.map(|(replicas, sets)| {
            let [isr, adding, removing] = sets.map(ReplicaSet);
            let state = PartitionState { isr, adding, removing, leader: Some(NodeId(1)), ..Default::default() };
            Partition { replicas: replicas.iter().copied().map(NodeId).collect(), state }
        });
        let topic = TopicId(Uuid([8; 16]));
        let created = MetadataRecord::TopicCreated { topic, name: "moving".into() };
        let filled =
            MetadataRecord::PartitionsCreated { topic, first: PartitionIndex(0), partitions: partitions.into() };
        apply_records(healthy_image(), vec![created, filled])
    }

    /// Lists a history with one command per second. A change that is no step of a move is listed as `other`.
    fn list(history: &[[Stage; 2]], is_shown: IsShown<'_>) -> Vec<String> {
        let mut tracker = MoveTracker::default();
        let mut lines = Vec::new();
        for (index, pair) in (1_u64..).zip(history.windows(2)) {
            let (old, new) = (image(pair[0]), image(pair[1]));
            let entry = MetadataLogEntry { index, timestamp_ms: index as i64 * 1_000, ..Default::default() };
            let delta = Delta::between(&old, &new);
            let mut steps = MoveSteps::default();
            let others =
                changes::between(&old, &new, &delta).filter(|it| !steps.take(it, &old, &new, is_shown)).count();
            if steps.count > 0 {
                lines.extend(tracker.add_steps(&entry, &steps, &new, is_shown).map(|it| it.summary));
            }
            lines.extend((others > 0).then(|| "other".to_owned()));
            tracker.observe(entry.index, entry.timestamp_ms, &new, is_shown);
        }
        lines.extend(tracker.take_end().map(|it| it.summary));
        lines
    }

    #[test]
    fn batches_of_moves_become_a_start_and_an_end() {
        let history = [[ORIGINAL; 2], [COPYING, ORIGINAL], [MOVED, ORIGINAL], [MOVED, COPYING], [MOVED; 2]];
        let start = "a reassignment began with 1 partition";
        assert_eq!(list(&history, &|_, _| true), [start, "the reassignment ended after 3.0 s: 2 partitions moved"]);
        assert_eq!(list(&history[..4], &|_, _| true), [start], "a move is still running");
        assert_eq!(list(&history[3..], &|_, _| true), ["a reassignment ended: 1 partition moved"]);
        assert_eq!(list(&history, &|_, _| false), ["other"; 4], "moves that are not shown should not be followed");
    }

    #[test]
    fn failures_and_cancellations_stay_visible() {
        let history = [[ORIGINAL; 2], [COPYING; 2], [LAGGING, MOVED], [COPYING, MOVED], [ORIGINAL, MOVED]];
        let end = "the reassignment ended after 3.0 s: 1 partition moved";
        assert_eq!(
            list(&history, &|_, _| true),
            ["a reassignment began with 2 partitions", "other", "other", "other", end]
        );
    }
}
