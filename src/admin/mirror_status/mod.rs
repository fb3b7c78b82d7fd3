//! Finds out how far a mirror is. `dohle mirror status`, the findings and the metrics all show this result.
//!
//! ```text
//!   the leaders and the mirror's coordinator ──► observation.rs ──► describe ──► restrict ──► MirrorStatus
//!                                                       image ────────┘
//! ```
//!
//! A figure that a broker has not reported, or that may be outdated, is absent. A mirror therefore never shows a small
//! lag only because a leader is down, or has lost sight of the source.

mod observation;

#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;
use std::num::NonZeroU64;

pub(super) use observation::{LeaderReport, Observation, Observations, decode_topic_id, observe, observe_all};

use crate::base::ids::{PartitionIndex, TopicId};
use crate::grpc::admin::{
    LateRecords, MirrorLoss, MirrorPartitionStatus, MirrorSettings, MirrorStatus, MirrorTopicStatus, SkippedOffsets,
    StoppedPartition, UncopiedResource,
};
use crate::grpc::peer::{DescribeMirrorReply, UncopiedItem};
use crate::metadata::Image;
use crate::metadata::acls::{ResourceType, WILDCARD};
use crate::metadata::mirrors::{LocalLoss, Mirror, MirrorPhase, MirrorProgress, MirrorSpec, MirroredTopic};
use crate::metadata::topics::Topic;

/// How recently the source must have confirmed a partition's end. The last known end is outdated once the link is cut.
const MAX_CAUGHT_UP_LAG_MS: u64 = 5_000;

/// The lag that is a finding. A failover of a leader on either side takes far less.
pub(super) const MAX_LAG_MS: u64 = 60_000;

/// How recently the coordinator must have compared the topics. It starts to do that at least once a minute.
const MAX_SYNC_AGE_MS: u64 = 180_000;

/// The most stopped or skipped partitions that a status lists. One cause can affect every partition.
const MAX_LISTED_PARTITIONS: usize = 1_000;

/// Replaces a text that may name any topic or group.
const HIDDEN_TEXT: &str = "only a user who may describe all topics and groups can see the details";

/// Returns the topics of a mirror that are not deleted, sorted by name.
pub(super) fn list_topics<'a>(image: &'a Image, mirror: &Mirror) -> Vec<(&'a Topic, &'a MirroredTopic)> {
    let mut topics: Vec<_> = image.mirrored_topics(mirror.id).collect();
    topics.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    topics
}

/// Converts everything except the client properties.
pub(super) fn to_settings(spec: &MirrorSpec) -> MirrorSettings {
    MirrorSettings {
        bootstrap: spec.bootstrap.clone(),
        topics: spec.topics.include.clone(),
        exclude_topics: spec.topics.exclude.clone(),
        groups: spec.groups.include.clone(),
        exclude_groups: spec.groups.exclude.clone(),
        copies_acls: Some(spec.copies_acls),
        max_bytes_per_second: spec.max_bytes_per_second.map(NonZeroU64::get),
    }
}

/// Returns the mirror's mark, with the missing topic or the group that keeps it.
pub(super) fn describe_mark(image: &Image, mirror: &Mirror, reply: Option<&DescribeMirrorReply>) -> Option<MirrorLoss> {
    let loss = image.mirrors().local_loss(mirror.id)?;
    let topics = loss.topics.iter().map(|name| name.to_string()).collect();

    // The operator may have excluded the group since the last checkpoint.
    let current = reply.filter(|reply| reply.checkpoint_revision >= mirror.revision);
    let unstored = current.and_then(|reply| reply.unstored.clone());

    // A coordinator that no longer lacks any topic may be ahead of the image.
    let missing = loss.describe_missing();
    let is_confirmed = reply.is_none_or(|reply| reply.unseen_topics.is_some() || lists_uncopied_topic(reply));
    let lasting = missing.as_ref().filter(|_| is_confirmed);
    let kept_by = lasting.map(|missing| format!("{missing}; {}", LocalLoss::MISSING_TOPIC_REMEDY)).or(unstored);
    Some(MirrorLoss { topics, has_more_topics: loss.has_more_topics, kept_by, missing })
}

impl MirrorLoss {
    pub(crate) fn describe(&self) -> String {
        LocalLoss::describe(&self.topics, self.has_more_topics, self.missing.as_deref())
    }

    /// Adds what keeps the mark, and how to end it. `kept_by` already names a missing topic.
    pub(crate) fn describe_with_remedy(&self) -> String {
        match &self.kept_by {
            None => self.describe(),
            Some(kept_by) if self.missing.is_some() && !self.has_lost_records() => kept_by.clone(),
            Some(kept_by) => {
                format!("{}, and {kept_by}", LocalLoss::describe(&self.topics, self.has_more_topics, None))
            }
        }
    }
}

fn lists_uncopied_topic(reply: &DescribeMirrorReply) -> bool {
    reply.not_copied.iter().any(|item| item.is_serious && item.name.starts_with("topic "))
}

/// Combines the metadata with what the brokers have reported. It visits every partition, so call it on a worker.
pub(super) fn describe(
    image: &Image,
    mirror: &Mirror,
    observation: Option<&Observation>,
    include_partitions: bool,
) -> MirrorStatus {
    let topics = list_topics(image, mirror);
    let state = name_state(mirror, &topics);
    let coordinator = observation.and_then(|observation| observation.coordinator.as_ref());

    // Until the coordinator has compared the topics, the source may have some that are not even created here.
    let sync_age_ms = coordinator.and_then(|reply| reply.sync_age_ms);
    let is_recent = sync_age_ms.is_some_and(|age_ms| age_ms <= MAX_SYNC_AGE_MS);
    let awaits_topic = coordinator.is_some_and(|reply| is_copy_missing(reply, &topics));
    let knows_topics = !mirror.is_paused && is_recent && !awaits_topic;
    let is_in_sync = knows_topics && coordinator.is_some_and(|reply| reply.error.is_empty());
    let knows_selection = coordinator.is_some_and(|reply| reply.synced_revision >= mirror.revision);
    let mut status = MirrorStatus {
        name: mirror.name.to_string(),
        state: state.to_owned(),
        is_paused: mirror.is_paused,
        is_promoted: mirror.is_promoted,
        revision: mirror.revision,
        source_cluster_id: mirror.source_cluster.clone(),
        settings: Some(to_settings(&mirror.spec)),
        is_caught_up: state == "copying" && is_in_sync && knows_selection,
        lag_records: is_in_sync.then_some(0),
        local_loss: describe_mark(image, mirror, coordinator),
        ..MirrorStatus::default()
    };
    if knows_topics && topics.iter().any(|(_, link)| link.phase == MirrorPhase::Copying) {
        status.lag_records = Some(0);
    }
    let mut knows_times = !awaits_topic;
    for (topic, link) in topics {
        knows_times &= add_topic(&mut status, topic, link, observation, include_partitions);
    }
    status.lag_ms = hide_lower_bound(status.lag_ms, knows_times);
    if let Some(reply) = coordinator {
        add_coordinator(&mut status, image, reply);
    }

    // A new coordinator learns of missing topics only if it reaches the source.
    status.lacks_topics |= image.mirrors().local_loss(mirror.id).is_some_and(|loss| !loss.missing_topics.is_empty());
    status.is_caught_up &= !status.lacks_topics;
    status
}

/// Returns whether a topic that the coordinator has found at the source has no copy among `topics`. The coordinator's
/// own result would be as old as its last comparison.
fn is_copy_missing(reply: &DescribeMirrorReply, topics: &[(&Topic, &MirroredTopic)]) -> bool {
    let copied: BTreeSet<TopicId> = topics.iter().map(|(_, link)| link.source_id).collect();
    reply.source_topic_ids.iter().filter_map(|id| decode_topic_id(id)).any(|id| !copied.contains(&id))
}

fn name_state(mirror: &Mirror, topics: &[(&Topic, &MirroredTopic)]) -> &'static str {
    let has_phase = |phase: MirrorPhase| topics.iter().any(|(_, link)| link.phase == phase);
    if has_phase(MirrorPhase::Demoting) {
        "demoting"
    } else if has_phase(MirrorPhase::Promoting) {
        "promoting"
    } else if mirror.is_promoted {
        "promoted"
    } else if mirror.is_paused {
        "paused"
    } else {
        "copying"
    }
}

/// Removes a time that is only a lower bound, unless it is too long to reassure anybody.
fn hide_lower_bound(lag_ms: Option<u64>, is_exact: bool) -> Option<u64> {
    lag_ms.filter(|lag_ms| is_exact || *lag_ms > MAX_LAG_MS)
}

/// Returns whether every partition that is being copied knows for how long it has been behind.
fn add_topic(
    status: &mut MirrorStatus,
    topic: &Topic,
    link: &MirroredTopic,
    observation: Option<&Observation>,
    include_partitions: bool,
) -> bool {
    let is_copying = link.phase == MirrorPhase::Copying;
    let mut knows_times = true;
    let mut summary = MirrorTopicStatus {
        name: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        source_topic_id: link.source_id.to_string(),
        phase: link.phase.as_str().to_owned(),
        partition_count: topic.partition_count() as u32,
        lag_records: is_copying.then_some(0),
        ..MirrorTopicStatus::default()
    };
    for (index, partition) in topic.partitions() {
        let progress = link.progress(index);
        let key = (topic.id, index, partition.state.leader_epoch);
        let report = observation.and_then(|observation| observation.leaders.get(&key)).filter(|_| is_copying);
        let leader = partition.state.leader.map(|leader| leader.0);
        let row = MirrorPartitionStatus { leader, ..describe_partition(index, progress, report, status.is_paused) };

        let is_finished = match link.phase {
            MirrorPhase::Copying => false,
            MirrorPhase::Demoting => progress.final_end.is_some(),
            MirrorPhase::Promoting => progress.is_promoted,
            MirrorPhase::Promoted => true,
        };
        summary.finished_partitions += u32::from(is_finished);
        if is_copying {
            summary.lag_records = add_known(summary.lag_records, row.lag_records);
            summary.lag_ms = summary.lag_ms.max(row.lag_ms);
            knows_times &= row.source_end_offset.is_some() && row.lag_ms.is_some();
            add_copying_partition(status, &topic.name, &row, report);
            add_problems(status, &topic.name, index, progress);
        }
        if include_partitions {
            summary.partitions.push(row);
        }
    }
    summary.lag_ms = hide_lower_bound(summary.lag_ms, knows_times);
    status.topics.push(summary);
    knows_times
}

fn describe_partition(
    index: PartitionIndex,
    progress: MirrorProgress,
    report: Option<&LeaderReport>,
    is_paused: bool,
) -> MirrorPartitionStatus {
    let is_running = !is_paused && progress.stop.is_none();
    MirrorPartitionStatus {
        partition: index.0,
        leader: None,
        end_offset: report.map(|report| report.high_watermark),
        source_end_offset: report.and_then(|report| report.source_end),
        lag_records: report.filter(|_| is_running).and_then(count_lag),
        // A leader that has never reached the source counts from the time at which it became the leader.
        lag_ms: report.and_then(|report| hide_lower_bound(report.lag_ms, report.source_end.is_some())),
        final_end: progress.final_end.map(|end| end.0),
        error: report.and_then(|report| report.error.clone()),
    }
}

/// Returns the lag of a running partition, unless its leader's last known end of the source may be outdated.
fn count_lag(report: &LeaderReport) -> Option<u64> {
    let lag = count_offsets(report.high_watermark, report.source_end?);
    let is_confirmed = report.lag_ms.is_some_and(|lag_ms| lag_ms <= MAX_CAUGHT_UP_LAG_MS);
    (report.error.is_none() && (lag > 0 || is_confirmed)).then_some(lag)
}

fn add_copying_partition(
    status: &mut MirrorStatus,
    topic: &str,
    row: &MirrorPartitionStatus,
    report: Option<&LeaderReport>,
) {
    status.copying_partitions += 1;
    status.unknown_partitions += u64::from(row.lag_records.is_none());
    status.lag_records = add_known(status.lag_records, row.lag_records);
    status.lag_ms = status.lag_ms.max(row.lag_ms);
    status.is_caught_up &= row.lag_records == Some(0);

    let Some(report) = report else { return };
    status.copied_records = status.copied_records.saturating_add(count_offsets(report.start, report.high_watermark));
    status.size_bytes += report.size_bytes;
    if status.error.is_none() {
        status.error = report.error.as_ref().map(|error| format!("{topic}-{}: {error}", row.partition));
    }
}

fn add_problems(status: &mut MirrorStatus, topic: &str, index: PartitionIndex, progress: MirrorProgress) {
    if progress.lost_at.is_some() && status.skipped.len() < MAX_LISTED_PARTITIONS {
        let skipped_to = progress.skipped_to.0;
        status.skipped.push(SkippedOffsets { topic: topic.to_owned(), partition: index.0, skipped_to });
    }
    let Some(stop) = progress.stop else { return };
    status.stopped_partitions += 1;
    if status.stopped.len() < MAX_LISTED_PARTITIONS {
        status.stopped.push(StoppedPartition {
            topic: topic.to_owned(),
            partition: index.0,
            reason: stop.reason.as_str().to_owned(),
            offset: stop.offset.0,
            message: stop.to_string(),
            hint: stop.hint().to_owned(),
        });
    }
}

fn add_coordinator(status: &mut MirrorStatus, image: &Image, reply: &DescribeMirrorReply) {
    let unless_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let convert = |item: &UncopiedItem| UncopiedResource {
        name: item.name.clone(),
        reason: item.reason.clone(),
        is_serious: item.is_serious,
    };
    status.has_coordinator = true;
    status.error = unless_empty(&reply.error).or(status.error.take());
    status.copied_groups = reply.copied_groups;
    status.offsets_age_ms = reply.checkpoint_age_ms;
    status.offsets_held_back_by = unless_empty(&reply.held_back_by);
    status.not_copied = reply.not_copied.iter().map(convert).collect();
    status.lacks_topics = lists_uncopied_topic(reply);
    status.unseen_topics.clone_from(&reply.unseen_topics);
    status.skipped_groups = reply.skipped_groups.iter().map(convert).collect();
    status.hidden_groups.clone_from(&reply.hidden_groups);

    let is_unpromoted = |id: &[u8]| decode_topic_id(id).is_some_and(|id| image.mirrors().unpromoted(id).is_some());
    let sizes = reply.sizes.iter().filter(|size| is_unpromoted(&size.topic_id));
    status.source_size_bytes = sizes.map(|size| size.size_bytes).reduce(add_known).flatten();

    status.late_check_age_ms = reply.late_check_age_ms;
    let misses_topics = status.is_promoted && reply.unseen_topics.is_some();
    status.late_records = (reply.late_check_age_ms.is_some() && !misses_topics).then_some(0);
    for late in &reply.late_writes {
        let count = count_offsets(late.final_end, late.source_end);
        status.late_records = Some(status.late_records.unwrap_or(0).saturating_add(count));
        status.late_writes.push(LateRecords {
            topic: late.topic.clone(),
            partition: late.partition,
            final_end: late.final_end,
            source_end: late.source_end,
        });
    }
}

/// Adds two figures, unless one is unknown. The source chooses them, so the sum may not fit.
pub(super) fn add_known(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    Some(one?.saturating_add(other?))
}

fn count_offsets(start: i64, end: i64) -> u64 {
    end.saturating_sub(start).max(0).unsigned_abs()
}

/// Removes the names of the topics and groups that a caller may not describe. The totals still include them.
pub(super) fn restrict(status: &mut MirrorStatus, may_describe: &dyn Fn(ResourceType, &str) -> bool) {
    let sees_topic = |name: &str| may_describe(ResourceType::Topic, name);
    let sees_group = |name: &str| may_describe(ResourceType::Group, name);
    let sees_everything = sees_topic(WILDCARD)
        && sees_group(WILDCARD)
        && status.topics.iter().all(|topic| sees_topic(&topic.name))
        && status.skipped_groups.iter().all(|group| sees_group(&group.name));

    status.topics.retain(|topic| sees_topic(&topic.name));
    status.stopped.retain(|stopped| sees_topic(&stopped.topic));
    status.skipped.retain(|skipped| sees_topic(&skipped.topic));
    status.late_writes.retain(|late| sees_topic(&late.topic));
    status.skipped_groups.retain(|group| sees_group(&group.name));
    if let Some(loss) = &mut status.local_loss {
        loss.has_more_topics |= !loss.topics.iter().all(|name| sees_topic(name));
        loss.topics.retain(|name| sees_topic(name));
        if !sees_everything && loss.missing.is_some() {
            loss.missing = Some("a selected topic has no copy here".to_owned());
        }
    }

    // The name of a topic's item ends with that topic, as in "setting segment.ms of topic orders".
    status.not_copied.retain(|item| match item.name.rsplit_once("topic ") {
        Some((_, topic)) => sees_topic(topic),
        None => sees_everything,
    });
    if !sees_everything {
        let rows = status.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        let texts = rows.map(|row| &mut row.error).chain([&mut status.error, &mut status.offsets_held_back_by]);
        let kept_by = status.local_loss.iter_mut().map(|loss| &mut loss.kept_by);
        for text in texts.chain(kept_by).chain([&mut status.unseen_topics]).flatten() {
            HIDDEN_TEXT.clone_into(text);
        }
    }
}
