//! Reports what a restore brings back, how old it is, and what is missing. Performs no I/O.

use std::fmt::Display;

use super::plan::{Action, DEAD_LETTER_SETTINGS, Plan};
use super::positions::{Position, Ranges, list_positions};
use crate::base::clock::WallMillis;
use crate::base::counts::count_of;
use crate::base::quote::excerpt;
use crate::grpc::admin::{NotRestored, RestoreReport, TopicOfBackup};
use crate::metadata::configs::REMOTE_COPY_DISABLE;
use crate::remote::PartitionKey;
use crate::server::remote::backup::contents::{BackedUpTopic, Backup, Catalog, Offsets};

const CUT_TRANSACTIONS: &str = "each partition ends where its last upload ended, so a transaction at the end can be \
                                cut: it may have only some of its records, in only some of its partitions";
const SKIPPED_INPUT: &str = "an application that wrote to a topic whose records are missing, even an exactly-once one, \
                             may skip the input from which it made them; reset its offsets to process that again";

/// The most items that one line of a report names.
const MAX_NAMED_ITEMS: usize = 10;

pub(super) fn not_restored(name: String, reason: &str) -> NotRestored {
    NotRestored { name, reason: reason.to_owned() }
}

/// Names the first items, and counts the others. Returns `None` if there are none.
pub(super) fn list_first(items: &[impl Display]) -> Option<String> {
    let mut named: Vec<String> = items.iter().take(MAX_NAMED_ITEMS).map(ToString::to_string).collect();
    if items.len() > MAX_NAMED_ITEMS {
        named.push(format!("and {} more", items.len() - MAX_NAMED_ITEMS));
    }
    (!items.is_empty()).then(|| named.join("; "))
}

pub(super) fn describe(
    backup: &Backup,
    plan: &Plan,
    offsets: Option<&Offsets>,
    ranges: &Ranges,
    now: WallMillis,
) -> RestoreReport {
    let age = |time: WallMillis| now.0.saturating_sub(time.0).max(0).unsigned_abs();
    let catalog = &backup.catalog;
    let positions = list_positions(offsets, ranges);
    let groups = positions.len();
    let group_settings: usize = catalog.group_settings.values().map(|settings| settings.len()).sum();
    let mut report = RestoreReport {
        source_cluster_id: backup.cluster.to_string(),
        backup_age_ms: age(backup.written_at),
        offsets_age_ms: offsets.map(|offsets| age(offsets.read_at)),
        settings: (catalog.cluster_settings.len() + group_settings) as u64,
        acls: catalog.acls.len() as u64,
        quotas: catalog.quotas.len() as u64,
        schema_records: if plan.skips_schemas { 0 } else { backup.schemas.len() as u64 },
        groups: groups as u64,
        warnings: vec![CUT_TRANSACTIONS.to_owned()],
        ..RestoreReport::default()
    };

    let mut topics: Vec<_> = catalog.topics.iter().map(|(id, topic)| (topic, id)).collect();
    topics.sort_by(|(left, _), (right, _)| left.name.cmp(&right.name));
    for (topic, id) in topics {
        let action = plan.actions[id];
        let outcome = match action {
            Action::Restore => "restored",
            Action::CreateEmpty => "empty",
            Action::AlreadyRestored | Action::Keep => "kept",
            Action::Deleted | Action::Skip => "skipped",
        };
        let newest_record_age_ms = topic.lists().map(|list| age(list.newest_timestamp)).min();
        if matches!(action, Action::Restore | Action::AlreadyRestored) {
            report.newest_record_age_ms = report.newest_record_age_ms.into_iter().chain(newest_record_age_ms).min();
        }
        report.topics.push(TopicOfBackup {
            name: topic.name.clone(),
            partitions: topic.partitions,
            outcome: outcome.to_owned(),
            bytes: topic.lists().fold(0, |total: u64, list| total.saturating_add(list.bytes)),
            newest_record_age_ms,
        });
        let is_unawaited = offsets.is_some_and(|offsets| offsets.unawaited.contains(id));
        if let Some(reason) = explain_missing_records(topic, action, is_unawaited) {
            report.missing.push(not_restored(format!("the records of {}", topic.name), reason));
        }
    }
    if groups > 0 && !report.missing.is_empty() {
        report.warnings.push(SKIPPED_INPUT.to_owned());
    }
    report.missing.extend(positions.iter().filter_map(|position| describe_gaps(catalog, position)));
    report.warnings.extend(describe_undeleted(catalog, ranges));
    list_other_omissions(backup, plan, offsets.is_some(), &mut report.missing);
    report
}

fn describe_gaps(catalog: &Catalog, position: &Position) -> Option<NotRestored> {
    let mut gaps = Vec::new();
    for (key, gap) in &position.gaps {
        gaps.push(format!("{} from offset {} to {}", name_partition(catalog, *key), gap.start, gap.end.plus(-1)));
    }
    let reason = format!(
        "it was deleted after the offsets were read, so the group skips it, although its output may be lost: {}",
        list_first(&gaps)?
    );
    Some(not_restored(format!("some input of group {}", excerpt(&position.group.id)), &reason))
}

fn describe_undeleted(catalog: &Catalog, ranges: &Ranges) -> Option<String> {
    let mut undeleted = Vec::new();
    for (key, range) in ranges.iter().filter(|(_, range)| !range.is_empty()) {
        let log = catalog.topics.get(&key.0).and_then(|topic| topic.logs.get(&key.1));
        if let Some(log) = log.filter(|log| range.start < log.start) {
            undeleted.push(format!("{} before offset {}", name_partition(catalog, *key), log.start));
        }
    }
    let list = list_first(&undeleted)?;
    Some(format!("some records that the source has deleted are restored, because a group still needs them: {list}"))
}

fn name_partition(catalog: &Catalog, (topic, index): PartitionKey) -> String {
    format!("{}-{index}", catalog.topics.get(&topic).map_or("", |topic| topic.name.as_str()))
}

fn explain_missing_records(topic: &BackedUpTopic, action: Action, is_unawaited: bool) -> Option<&'static str> {
    match action {
        Action::Restore | Action::AlreadyRestored if topic.has_flag(REMOTE_COPY_DISABLE) => {
            Some("the newer ones were not uploaded, because copying was disabled")
        }
        Action::Restore | Action::AlreadyRestored => {
            is_unawaited.then_some("some may be missing, because uploads began only after the offsets were read")
        }
        Action::CreateEmpty | Action::Keep if topic.cleanup.is_compacted => Some("compacted topics cannot be tiered"),
        Action::CreateEmpty | Action::Keep => Some("tiering was off"),
        Action::Deleted => Some("an earlier restore was deleted here; run `dohle topic restore`, or use a new cluster"),
        Action::Skip => Some("you have skipped them"),
    }
}

fn list_other_omissions(backup: &Backup, plan: &Plan, has_offsets: bool, missing: &mut Vec<NotRestored>) {
    let catalog = &backup.catalog;
    if !has_offsets {
        let reason = "the backup has none that the restored records are known to have reached";
        missing.push(not_restored("the offsets of all groups".to_owned(), reason));
    }
    if plan.skips_schemas && !backup.schemas.is_empty() {
        let reason = "you have skipped them, so an id in a record is unknown here, or names another schema";
        missing.push(not_restored("the schemas".to_owned(), reason));
    }
    if catalog.users > 0 {
        let reason = "a backup has no credentials; run `dohle user create`";
        missing.push(not_restored(count_of(catalog.users, "user"), reason));
    }
    if catalog.mirrors > 0 {
        missing.push(not_restored(count_of(catalog.mirrors, "mirror"), "mirrored topics become ordinary ones"));
    }
    for (group, settings) in &catalog.group_settings {
        if settings.keys().any(|key| key.starts_with(DEAD_LETTER_SETTINGS)) {
            let reason = "they depend on a user's permissions; run `dohle group enable-dead-letters`";
            missing.push(not_restored(format!("the dead-letter settings of group {}", excerpt(group)), reason));
        }
    }
    let name = "the positions of share groups, transactional ids, and the settings of single nodes";
    missing.push(not_restored(name.to_owned(), "a backup does not have them"));
}
