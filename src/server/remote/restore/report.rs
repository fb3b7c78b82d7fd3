//! Tells the operator what a restore brings back, how old it is, and what is missing. Performs no I/O.

use super::plan::{Action, DEAD_LETTER_SETTINGS, Plan};
use crate::base::clock::WallMillis;
use crate::base::quote::excerpt;
use crate::grpc::admin::{NotRestored, RestoreReport, TopicOfBackup};
use crate::server::remote::backup::contents::{BackedUpTopic, Backup, COPY_DISABLED, Offsets};

const CUT_TRANSACTIONS: &str = "each partition ends where its last upload ended, so a transaction at the end can be \
                                cut: it may have only some of its records, in only some of its partitions";
const SKIPPED_INPUT: &str = "an application that wrote to a topic whose records are missing, even an exactly-once one, \
                             may skip the input from which it made them; reset its offsets to process that again";

pub(super) fn not_restored(name: String, reason: &str) -> NotRestored {
    NotRestored { name, reason: reason.to_owned() }
}

pub(super) fn describe(backup: &Backup, plan: &Plan, offsets: Option<&Offsets>, now: WallMillis) -> RestoreReport {
    let age = |time: WallMillis| now.0.saturating_sub(time.0).max(0).unsigned_abs();
    let catalog = &backup.catalog;
    let groups = plan.list_offsets(catalog, offsets).len();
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

    let mut topics: Vec<_> = catalog.topics.iter().map(|(id, topic)| (topic, plan.actions[id])).collect();
    topics.sort_by(|(left, _), (right, _)| left.name.cmp(&right.name));
    for (topic, action) in topics {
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
        if let Some(reason) = explain_missing_records(topic, action) {
            report.missing.push(not_restored(format!("the records of {}", topic.name), reason));
        }
    }
    if groups > 0 && !report.missing.is_empty() {
        report.warnings.push(SKIPPED_INPUT.to_owned());
    }
    list_other_omissions(backup, plan, offsets.is_some(), &mut report.missing);
    report
}

fn explain_missing_records(topic: &BackedUpTopic, action: Action) -> Option<&'static str> {
    match action {
        Action::Restore | Action::AlreadyRestored => {
            topic.has_flag(COPY_DISABLED).then_some("the newer ones were not uploaded, because copying was disabled")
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
        missing.push(not_restored("the schemas".to_owned(), "you have skipped them"));
    }
    if catalog.users > 0 {
        let reason = "a backup has no credentials; run `dohle user create`";
        missing.push(not_restored(format!("{} user(s)", catalog.users), reason));
    }
    if catalog.mirrors > 0 {
        missing.push(not_restored(format!("{} mirror(s)", catalog.mirrors), "their topics are now ordinary ones"));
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
