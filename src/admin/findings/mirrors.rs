//! The findings about mirrors. Their commands never promote, because only a person knows that the source is given up.

use super::finding::{Finding, Resource, with_free_text};
use super::ids::Id;
use super::phrases::{count, format_period};
use super::state::ClusterState;
use crate::admin::mirror_status::{MAX_LAG_MS, describe, list_topics};
use crate::base::clock::WallMillis;
use crate::grpc::admin::MirrorStatus;
use crate::grpc::split_hints;
use crate::metadata::mirrors::{Mirror, MirrorPhase, MirroredTopic};
use crate::metadata::topics::Topic;

/// How long a loss is reported. Nothing can repair it, and `dohle mirror status` goes on listing it.
const LOSS_REPORT_MS: i64 = 24 * 3_600_000;

/// The age of the copied group offsets that is reported. After a failover, consumers repeat this much of their work.
const MAX_OFFSETS_AGE_MS: u64 = 300_000;

pub(super) fn check(state: &ClusterState, findings: &mut Vec<Finding>) {
    for mirror in state.image.mirrors().iter() {
        for (topic, link) in list_topics(&state.image, mirror) {
            if state.focus.is_none_or(|id| id == topic.id) {
                findings.extend(find_stops(mirror, topic, link));
                findings.extend(find_losses(mirror, topic, link, state.now));
            }
        }
        if state.focus.is_none() {
            let status = describe(&state.image, mirror, state.mirrors.get(&mirror.id), false);
            let delay = find_delay(&status);
            let is_delayed = delay.is_some() || status.stopped_partitions > 0;
            findings.extend(delay);
            findings.extend(find_local_loss(&status, is_delayed));
            findings.extend(find_omission(&status));
            findings.extend(find_late_writes(&status));
        }
    }
}

fn find_stops(mirror: &Mirror, topic: &Topic, link: &MirroredTopic) -> Option<Finding> {
    let stops: Vec<_> = link.reported().filter_map(|(index, progress)| Some((index, progress.stop?))).collect();
    let (index, stop) = stops.first().filter(|_| link.phase == MirrorPhase::Copying)?;
    let sentence = format!(
        "Mirror {} has stopped copying {} of topic {}, because {stop}. That holds back all of its group offsets.",
        mirror.name,
        count(stops.len() as u64, "partition"),
        topic.name
    );
    let finding = Finding::new(Id::MirrorStopped, Resource::Topic(topic.name.to_string()), sentence)
        .with_evidence("partition", format!("{}-{index}", topic.name))
        .with_evidence("reason", stop.reason.as_str())
        .with_named_command(&["mirror", "status"], &[&*mirror.name])
        .with_hint(stop.hint());
    Some(Finding { count: Some(stops.len() as u64), ..finding })
}

fn find_losses(mirror: &Mirror, topic: &Topic, link: &MirroredTopic, now: WallMillis) -> Option<Finding> {
    let is_recent = |time: WallMillis| now.0.saturating_sub(time.0) < LOSS_REPORT_MS;
    let losses: Vec<_> = link.reported().filter(|(_, progress)| progress.lost_at.is_some_and(is_recent)).collect();
    let (index, progress) = losses.first()?;
    let sentence = format!(
        "Mirror {} lacks records in {} of topic {}, because the source deleted them before they were copied.",
        mirror.name,
        count(losses.len() as u64, "partition"),
        topic.name
    );
    let finding = Finding::new(Id::MirrorLostRecords, Resource::Topic(topic.name.to_string()), sentence)
        .with_evidence("partition", format!("{}-{index}", topic.name))
        .with_evidence("continued at", progress.skipped_to.to_string())
        .with_named_command(&["mirror", "status"], &[&*mirror.name])
        .with_hint("raise the source's retention, or the mirror's --max-rate. The finding ends after a day");
    Some(Finding { count: Some(losses.len() as u64), ..finding })
}

/// Returns the first reason why the mirror is behind its source. Each of them also causes the later ones.
fn find_delay(status: &MirrorStatus) -> Option<Finding> {
    let name = &status.name;
    if status.is_promoted {
        return None;
    }
    if status.state == "demoting" {
        let sentence = format!("The topics of mirror {name} are read-only, because a reversal has not finished.");
        let hint = "run `dohle mirror promote --reverse` again on the other cluster";
        return Some(new_finding(Id::MirrorPaused, status, sentence).with_hint(hint));
    }
    if status.is_paused {
        let sentence = format!("Mirror {name} is paused, so this cluster falls behind its source.");
        let hint = "someone may have paused it on purpose. Otherwise, run `dohle mirror resume`";
        return Some(new_finding(Id::MirrorPaused, status, sentence).with_hint(hint));
    }
    if let Some(error) = &status.error {
        let sentence = format!("Mirror {name} cannot copy from its source, and keeps trying.");
        let finding = new_finding(Id::MirrorFailing, status, sentence);
        return Some(with_free_text(finding, "error", &split_hints(error).message));
    }
    if status.stopped_partitions > 0 {
        return None;
    }
    if let Some(lag_ms) = status.lag_ms.filter(|lag_ms| *lag_ms > MAX_LAG_MS) {
        let sentence = format!("Mirror {name} has been behind its source for {}.", format_period(lag_ms / 1_000));
        let finding = new_finding(Id::MirrorLagging, status, sentence)
            .with_hint("this is normal during the first copy. Otherwise, check the link and the mirror's --max-rate");
        let records = status.lag_records.map_or_else(|| "unknown".to_owned(), |records| records.to_string());
        return Some(finding.with_evidence("lag in records", records));
    }
    find_old_offsets(status)
}

fn find_old_offsets(status: &MirrorStatus) -> Option<Finding> {
    let name = &status.name;
    let sentence = match status.offsets_age_ms {
        Some(age_ms) if age_ms > MAX_OFFSETS_AGE_MS => {
            format!("The group offsets that mirror {name} has copied are {} old.", format_period(age_ms / 1_000))
        }
        // A new coordinator knows no age, so an obstacle that is older than it would otherwise never be reported.
        None if status.is_caught_up && status.offsets_held_back_by.is_some() => {
            format!("Mirror {name} has copied no group offsets since its coordinator started.")
        }
        _ => return None,
    };
    let obstacle = status.offsets_held_back_by.as_deref().unwrap_or("unknown");
    Some(with_free_text(new_finding(Id::MirrorOffsetsOld, status, sentence), "held back by", obstacle))
}

fn find_local_loss(status: &MirrorStatus, is_delayed: bool) -> Option<Finding> {
    let loss = status.local_loss.as_ref().filter(|_| !status.is_promoted)?;

    // A new topic is routine, so its mark is reported only if something keeps the next checkpoint from clearing it.
    if !loss.has_lost_records() && !is_delayed && loss.kept_by.is_none() {
        return None;
    }

    let name = &status.name;
    let sentence = format!("Until mirror {name} has caught up again, a failover could make an application skip input.");
    let reason = loss.describe_with_remedy();
    let mut remedy = "let the mirror catch up";
    if loss.kept_by.is_some() {
        remedy = if status.hidden_groups.is_some() {
            "grant the mirror's user Describe on the source's cluster, or copy no groups"
        } else {
            "repair that group or topic, or exclude it with `dohle mirror alter`"
        };
    }
    let finding = new_finding(Id::MirrorLocalLoss, status, sentence)
        .with_hint(format!("{remedy}. Until then, a forced promotion needs --accept-loss"));
    Some(with_free_text(finding, "reason", &reason))
}

/// Reports a topic or a DENY that is not copied. A client can cause the former, by creating a topic of that name here.
fn find_omission(status: &MirrorStatus) -> Option<Finding> {
    let first = status.not_copied.iter().find(|item| item.is_serious).filter(|_| status.state == "copying")?;
    let sentence = format!("Mirror {} cannot copy a topic or a DENY ACL of its source.", status.name);
    let finding = new_finding(Id::MirrorIncomplete, status, sentence).with_hint(
        "remove the cause, or exclude the topic with `dohle mirror alter --exclude-topics`, which replaces the list",
    );
    Some(with_free_text(finding, "not copied", &format!("{}: {}", first.name, first.reason)))
}

fn find_late_writes(status: &MirrorStatus) -> Option<Finding> {
    let first = status.late_writes.first()?;
    let scope = if status.is_promoted && status.unseen_topics.is_some() { " in its visible topics" } else { "" };
    let sentence = format!(
        "The source of mirror {} has up to {}{scope} that were not copied before the promotion.",
        status.name,
        count(status.late_records.unwrap_or(0), "record")
    );
    let hint = "stop the producers that still use the source, and produce those records here if you need them. The \
                finding ends when the mirror is deleted";
    let finding = new_finding(Id::MirrorLateWrites, status, sentence).with_hint(hint);
    Some(with_free_text(finding, "partition", &format!("{}-{}", first.topic, first.partition)))
}

fn new_finding(id: Id, status: &MirrorStatus, sentence: String) -> Finding {
    Finding::new(id, Resource::Cluster, sentence)
        .with_evidence("mirror", &status.name)
        .with_named_command(&["mirror", "status"], &[status.name.as_str()])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::admin::mirror_status::tests::{Change, Fixture, MIRROR};
    use crate::metadata::acls::ResourceType;

    fn find(change: Change) -> Vec<Finding> {
        let mut fixture = Fixture::new();
        change(&mut fixture);
        let mirrors = Arc::new([(MIRROR, fixture.observation)].into());
        let mut findings = Vec::new();
        check(&ClusterState { image: Arc::new(fixture.image), mirrors, ..ClusterState::default() }, &mut findings);
        findings
    }

    fn lose_source(fixture: &mut Fixture) {
        fixture.coordinator().error = "cannot read orders".to_owned();
        fixture.leader().lag_ms = Some(MAX_LAG_MS + 1);
    }

    fn promote_after_loss(fixture: &mut Fixture) {
        lose_source(fixture);
        fixture.lose_records();
        fixture.promote();
    }

    fn hold_back_new_coordinator(fixture: &mut Fixture) {
        fixture.coordinator().checkpoint_age_ms = None;
        fixture.coordinator().held_back_by = "a topic".to_owned();
    }

    #[test]
    fn each_problem_of_a_mirror_has_one_finding() {
        let rows: [(Change, Option<Id>); 18] = [
            (|_| {}, None),
            (|it| it.leader().lag_ms = Some(MAX_LAG_MS), None),
            (promote_after_loss, None),
            (Fixture::pause, Some(Id::MirrorPaused)),
            (|it| it.link(MirrorPhase::Demoting), Some(Id::MirrorPaused)),
            (lose_source, Some(Id::MirrorFailing)),
            (Fixture::stop, Some(Id::MirrorStopped)),
            (|it| it.leader().lag_ms = Some(MAX_LAG_MS + 1), Some(Id::MirrorLagging)),
            (|it| it.coordinator().checkpoint_age_ms = Some(MAX_OFFSETS_AGE_MS + 1), Some(Id::MirrorOffsetsOld)),
            (hold_back_new_coordinator, Some(Id::MirrorOffsetsOld)),
            (|it| it.skip(None), None),
            (|it| it.skip(Some(WallMillis(0))), Some(Id::MirrorLostRecords)),
            (|it| it.skip(Some(WallMillis(-LOSS_REPORT_MS))), None),
            (Fixture::lose_records, Some(Id::MirrorLocalLoss)),
            (Fixture::gain_topic, None),
            (Fixture::leave_group_unstored, None),
            (Fixture::lack_topic, Some(Id::MirrorIncomplete)),
            (Fixture::write_late, Some(Id::MirrorLateWrites)),
        ];
        for (row, (change, expected)) in rows.into_iter().enumerate() {
            let ids: Vec<Id> = find(change).iter().map(|finding| finding.id).collect();
            assert_eq!(ids, expected.as_slice(), "row {row}");
        }
    }

    #[test]
    fn the_mark_of_a_new_topic_is_reported_once_something_keeps_it() {
        let kept = find(|it| {
            it.gain_topic();
            it.leave_group_unstored();
        });
        assert!(format!("{:?}", kept[0].evidence).contains("group orders-app"), "the group should be named");

        let delayed = find(|it| {
            it.gain_topic();
            lose_source(it);
        });
        let ids: Vec<Id> = delayed.iter().map(|finding| finding.id).collect();
        assert_eq!(ids, [Id::MirrorFailing, Id::MirrorLocalLoss]);
    }

    #[test]
    fn an_error_is_hidden_from_a_caller_who_may_describe_only_the_cluster() {
        let finding = find(lose_source).remove(0);
        assert!(format!("{:?}", finding.evidence).contains("orders"));
        let visible = finding.restrict(&|kind, _| kind == ResourceType::Cluster).unwrap();
        assert!(!format!("{visible:?}").contains("orders"));
    }
}
