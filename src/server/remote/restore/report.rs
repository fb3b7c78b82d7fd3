//! Reports what a restore brings back, how old it is, and what is missing. Performs no I/O.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::Range;

use super::plan::{Action, DEAD_LETTER_SETTINGS, Plan};
use super::positions::{Position, Ranges, list_positions};
use crate::base::clock::WallMillis;
use crate::base::counts::count_of;
use crate::base::error::HintedError;
use crate::base::ids::{Offset, TopicId};
use crate::base::quote::excerpt;
use crate::grpc::admin::{NotRestored, RestoreReport, TopicOfBackup};
use crate::metadata::configs::REMOTE_COPY_DISABLE;
use crate::remote::PartitionKey;
use crate::server::remote::backup::contents::{BackedUpTopic, Backup, Catalog, Offsets};
use crate::server::remote::backup::earlier_lists::list_needs;

const CUT_TRANSACTIONS: &str = "each partition ends where its last upload ended, so a transaction at the end can be \
                                cut: it may have only some of its records, in only some of its partitions";
const SKIPPED_INPUT: &str = "An application that wrote to one of them, even an exactly-once one, may skip the input \
                             from which it made those records. To process that input again, run \
                             `dohle group reset GROUP --all-topics --to-earliest --execute` before you start it";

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

/// Fails if records would be restored without a reading of the groups' offsets, unless the user accepts that. A source
/// without groups has an empty reading.
pub(super) fn check_offsets_known(
    catalog: &Catalog,
    plan: &Plan,
    offsets: Option<&Offsets>,
    accepts_loss: bool,
) -> Result<(), HintedError> {
    let is_restored = |id: &TopicId| matches!(plan.actions.get(id), Some(Action::Restore | Action::AlreadyRestored));
    let has_records = catalog.topics.iter().any(|(id, topic)| is_restored(id) && topic.lists().next().is_some());
    if offsets.is_some() || !has_records || accepts_loss {
        return Ok(());
    }
    let message = "the backup has no group offsets that match its records, so applications would start at their \
                   auto.offset.reset, and could skip input";
    Err(HintedError::new(message)
        .with_hint("if the source is running, wait until `dohle remote status` there shows no offsets as held back")
        .with_hint("otherwise add --accept-loss, and run `dohle group reset` for each group before it starts"))
}

/// Fails if a group would skip records, unless the user accepts that.
pub(super) fn check_gaps(
    catalog: &Catalog,
    offsets: Option<&Offsets>,
    ranges: &Ranges,
    accepts_loss: bool,
) -> Result<(), HintedError> {
    let mut gaps = Vec::new();
    for position in list_positions(catalog, offsets, ranges) {
        let group = excerpt(&position.group.id).to_string();
        gaps.extend(position.gaps.iter().map(|gap| format!("group {group} in {}", name_gap(catalog, gap))));
    }
    let Some(list) = list_first(&gaps).filter(|_| !accepts_loss) else { return Ok(()) };
    let message =
        format!("groups would skip deleted input that cannot be restored, and whose output may be lost: {list}");
    Err(HintedError::new(message)
        .with_hint("to continue without that input, add --accept-loss; with --dry-run, that shows the whole report"))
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
    let positions = list_positions(catalog, offsets, ranges);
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

    let short = offsets.map(|offsets| list_short_topics(catalog, offsets, ranges)).unwrap_or_default();
    let mut incomplete = Vec::new();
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
        if let Some(reason) = explain_missing_records(topic, action, is_unawaited, short.contains(id)) {
            report.missing.push(not_restored(format!("the records of {}", topic.name), reason));
            incomplete.push(topic.name.clone());
        }
    }
    for id in short.iter().filter(|id| !catalog.topics.contains_key(*id)) {
        let name = format!("the topic with id {id}");
        report
            .missing
            .push(not_restored(format!("the records of {name}"), "it was deleted after the offsets were read"));
        incomplete.push(name);
    }
    if let Some(offsets) = offsets.filter(|_| groups > 0) {
        if let Some(list) = list_first(&incomplete) {
            let warning = format!("group offsets come back, but these topics lack records: {list}. {SKIPPED_INPUT}");
            report.warnings.push(warning);
        }
        report.warnings.extend(describe_deleted(catalog, offsets, ranges));
        report.warnings.extend(describe_undeleted(catalog, offsets, ranges));
    }
    report.missing.extend(positions.iter().filter_map(|position| describe_gaps(catalog, position)));
    list_other_omissions(backup, plan, offsets.is_some(), &mut report.missing);
    report
}

/// Returns the topics that are gone, or that end earlier than they did when the offsets were read. It does not matter
/// why the offsets have stopped waiting for them.
fn list_short_topics(catalog: &Catalog, offsets: &Offsets, ranges: &Ranges) -> BTreeSet<TopicId> {
    let mut short = BTreeSet::new();
    for (key, end) in &offsets.ends {
        if !catalog.topics.contains_key(&key.0) || ranges.get(key).is_some_and(|range| range.end < *end) {
            short.insert(key.0);
        }
    }
    short
}

fn describe_gaps(catalog: &Catalog, position: &Position) -> Option<NotRestored> {
    let gaps: Vec<String> = position.gaps.iter().map(|gap| name_gap(catalog, gap)).collect();
    let reason = format!(
        "it was deleted after the offsets were read, so the group skips it, although its output may be lost: {}",
        list_first(&gaps)?
    );
    Some(not_restored(format!("some input of group {}", excerpt(&position.group.id)), &reason))
}

/// Names the partitions that start later than they did when the offsets were read.
fn describe_deleted(catalog: &Catalog, offsets: &Offsets, ranges: &Ranges) -> Option<String> {
    let mut deleted = Vec::new();
    for (key, range) in ranges {
        if range.start > offsets.start_of(*key) {
            deleted.push(format!("{} before offset {}", name_partition(catalog, *key), range.start));
        }
    }
    Some(format!(
        "some records were deleted after the offsets were read. If they were the output of a group, it writes them \
         again only after `dohle group reset`: {}",
        list_first(&deleted)?
    ))
}

/// Names the partitions that get deleted records back.
fn describe_undeleted(catalog: &Catalog, offsets: &Offsets, ranges: &Ranges) -> Option<String> {
    let mut undeleted = Vec::new();
    for key in list_needs([offsets]).into_keys() {
        let Some((log, range)) = catalog.log(key).zip(ranges.get(&key)) else { continue };
        if !range.is_empty() && range.start < log.start {
            undeleted.push(format!("{} before offset {}", name_partition(catalog, key), log.start));
        }
    }
    let list = list_first(&undeleted)?;
    Some(format!("some records that the source has deleted come back, because a group still needs them: {list}"))
}

/// Adds the topics whose retention is lifted. Nothing else reminds the user of them, so call this last.
pub(super) fn add_lifted(report: &mut RestoreReport, catalog: &Catalog, lifted: &BTreeSet<TopicId>) {
    let mut names = Vec::new();
    for topic in lifted.iter().map(|id| &catalog.topics[id]) {
        let Some((ms, bytes)) = topic.cleanup.retention else { continue };
        let name = &topic.name;
        let reason = format!(
            "it would delete input before the groups have read it; once they have caught up, run \
             `dohle topic alter {name} --config retention.ms={ms} --config retention.bytes={bytes}`"
        );
        report.missing.push(not_restored(format!("the retention of {name}"), &reason));
        names.push(name);
    }
    if let Some(list) = list_first(&names) {
        let warning = format!("these topics grow without limit until you set their retention again: {list}");
        report.warnings.push(warning);
    }
}

fn name_gap(catalog: &Catalog, (key, gap): &(PartitionKey, Range<Offset>)) -> String {
    format!("{} from offset {} to {}", name_partition(catalog, *key), gap.start, gap.end.plus(-1))
}

fn name_partition(catalog: &Catalog, (topic, index): PartitionKey) -> String {
    format!("{}-{index}", catalog.topics.get(&topic).map_or("", |topic| topic.name.as_str()))
}

fn explain_missing_records(
    topic: &BackedUpTopic,
    action: Action,
    is_unawaited: bool,
    is_short: bool,
) -> Option<&'static str> {
    match action {
        Action::Restore | Action::AlreadyRestored if topic.has_flag(REMOTE_COPY_DISABLE) => {
            Some("the newer ones were not uploaded, because copying was disabled")
        }
        Action::Restore | Action::AlreadyRestored if is_short => {
            Some("some that were written before the offsets were read did not reach the store")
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
