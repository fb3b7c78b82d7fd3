//! `dohle mirror list|status`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::calls::{POLL_INTERVAL, Progress, fetch_status, new_client};
use super::source::add_settings;
use crate::admin_cli::target::{AdminClient, id_or_none, render};
use crate::admin_cli::usage::{format_age, format_bytes, or_unknown};
use crate::base::counts::count_of;
use crate::base::time::to_millis;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::{LateRecords, ListMirrorsRequest, MirrorLoss, MirrorStatus};
use crate::grpc::split_hints;
use crate::metadata::mirrors::LocalLoss;

/// How long `status` watches a mirror that is behind, to estimate when it will have caught up.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

/// A source that is in use is always a few records ahead. `--wait` accepts that if a checkpoint is at most this old.
const MAX_BUSY_CHECKPOINT_AGE_MS: u64 = 5_000;

/// The partitions with skipped offsets that are shown without `--partitions`.
const MAX_BRIEF_SKIPS: usize = 5;

#[derive(Args)]
pub(crate) struct StatusArgs {
    /// Name of the mirror
    name: String,
    /// Show every partition
    #[arg(long)]
    partitions: bool,
    /// Wait until the mirror has caught up and has copied the current group offsets; fail if a partition has stopped
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this many seconds [default: no limit]
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    timeout: Option<u32>,
}

#[derive(Serialize)]
struct StatusView {
    #[serde(flatten)]
    status: MirrorStatus,
    /// The estimated time until the mirror has caught up. Absent unless its lag is shrinking.
    remaining_ms: Option<u64>,
}

pub(super) async fn list(admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let list = admin.call(new_client(admin).list(ListMirrorsRequest { only_metadata: false })).await?;
    Ok(render(&list.mirrors, output, |mirrors| {
        let mut table = TextTable::new(["MIRROR", "STATE", "SOURCE", "PARTITIONS", "STOPPED", "LAG", "LAG-TIME"]);
        for mirror in mirrors {
            table.push([
                mirror.name.clone(),
                mirror.state.clone(),
                mirror.settings.as_ref().map(|settings| printable(&settings.bootstrap.join(","))).unwrap_or_default(),
                mirror.copying_partitions.to_string(),
                mirror.stopped_partitions.to_string(),
                if mirror.is_promoted { String::new() } else { or_unknown(mirror.lag_records) },
                mirror.lag_ms.map(format_age).unwrap_or_default(),
            ]);
        }
        table.render()
    }))
}

pub(super) async fn show(
    args: &StatusArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    if args.wait {
        return Box::pin(wait(args, admin, output, console)).await;
    }
    let mut view = StatusView { status: fetch_status(admin, &args.name, args.partitions).await?, remaining_ms: None };
    let is_behind = view.status.lag_ms.is_some_and(|lag_ms| lag_ms > to_millis(SAMPLE_TIME));
    let first_lag = view.status.lag_records.filter(|lag| *lag > 0 && is_behind && view.status.state == "copying");
    if first_lag.is_some() {
        let sampled_at = Instant::now();
        sleep(SAMPLE_TIME).await;
        view.status = fetch_status(admin, &args.name, args.partitions).await?;
        view.remaining_ms = estimate(first_lag, view.status.lag_records, sampled_at.elapsed());
    }
    Ok(render(&view, output, format_status))
}

async fn wait(
    args: &StatusArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let started_at = Instant::now();
    let mut progress = Progress::new(console, output);
    // The lag grows while the mirror finds its topics, so the estimate starts from the highest one.
    let mut highest_lag = None;
    let mut highest_at = started_at;
    loop {
        let waited = started_at.elapsed();
        let status = fetch_status(admin, &args.name, args.partitions).await?;
        if status.lag_records > highest_lag {
            highest_lag = status.lag_records;
            highest_at = Instant::now();
        }
        let remaining_ms = estimate(highest_lag, status.lag_records, highest_at.elapsed());
        let view = StatusView { status, remaining_ms };
        if is_complete(&view.status, waited)? {
            return Ok(render(&StatusView { remaining_ms: None, ..view }, output, format_status));
        }

        let line = describe_wait(&view);
        if args.timeout.is_some_and(|seconds| waited.as_secs() >= u64::from(seconds)) {
            return Err(CliError::failed(format!("mirror {} has not caught up: {line}", args.name)));
        }
        progress.report(&line);
        sleep(if waited < 10 * SAMPLE_TIME { POLL_INTERVAL } else { SAMPLE_TIME }).await;
    }
}

/// Returns whether `--wait` is over, or fails if waiting cannot help. `waited` was measured before the request.
fn is_complete(status: &MirrorStatus, waited: Duration) -> Result<bool, CliError> {
    let name = &status.name;
    if status.stopped_partitions > 0 {
        let message = format!("mirror {name} has stopped {}", count_of(status.stopped_partitions, "partition"));
        let Some(first) = status.stopped.first() else { return Err(CliError::failed(message)) };
        let message = format!("{message}, such as {}-{}: {}", first.topic, first.partition, first.message);
        return Err(CliError::failed(message).with_hint(first.hint.as_str()));
    }
    match status.state.as_str() {
        "promoted" => return Ok(true),
        "promoting" => return Ok(false),
        "copying" => {}
        state => return Err(CliError::failed(format!("mirror {name} is {state}, so it copies nothing"))),
    }

    // A checkpoint is applied only when all records before it are here (M6).
    let Some(age_ms) = status.offsets_age_ms.filter(|age_ms| *age_ms < to_millis(waited)) else { return Ok(false) };
    if status.local_loss.is_some() {
        return check_mark_can_end(status).map(|()| false);
    }
    let is_source_busy = status.lag_records.is_some_and(|lag| lag > 0) && status.error.is_none();
    Ok(status.is_caught_up || (is_source_busy && !status.lacks_topics && age_ms <= MAX_BUSY_CHECKPOINT_AGE_MS))
}

/// Fails if the mirror has a mark that waiting will not end.
pub(super) fn check_mark_can_end(status: &MirrorStatus) -> Result<(), CliError> {
    let Some(kept_by) = status.local_loss.as_ref().and_then(|loss| loss.kept_by.as_ref()) else { return Ok(()) };
    let name = &status.name;
    let error = CliError::failed(format!("mirror {name} is marked, and {}", printable(kept_by)));
    let hint = if status.hidden_groups.is_some() {
        "if the source is a Dohle cluster, run `dohle acl grant USER --operation describe --cluster` there".to_owned()
    } else {
        format!(
            "to exclude it, run `dohle mirror alter {name}` with --exclude-groups or --exclude-topics. Each replaces \
             its list, so repeat the earlier patterns"
        )
    };
    Err(error.with_hint(hint))
}

/// Returns the time that is left if the lag keeps shrinking as it has during `elapsed`.
fn estimate(lag_before: Option<u64>, lag_now: Option<u64>, elapsed: Duration) -> Option<u64> {
    let lag = lag_now?;
    let gained = lag_before?.checked_sub(lag).filter(|gained| *gained > 0)?;
    Some((to_millis(elapsed) as f64 * lag as f64 / gained as f64) as u64)
}

fn describe_wait(view: &StatusView) -> String {
    let status = &view.status;
    if let Some(error) = &status.error {
        return printable(&split_hints(error).message);
    }
    match (&status.offsets_held_back_by, status.lag_records) {
        _ if status.state == "promoting" => "waiting for the promotion to finish".to_owned(),
        _ if status.lacks_topics => "a topic cannot be copied; see `dohle mirror status` for the reason".to_owned(),
        (Some(obstacle), Some(0)) => format!("the group offsets are held back: {}", printable(obstacle)),
        (None, Some(0)) => "waiting for the group offsets from the source".to_owned(),
        // A source that has frozen causes no error until a request to it times out.
        (_, None) => format!("the lag is {}; waiting for the source or a broker here to respond", describe_lag(status)),
        _ => describe_progress(view).unwrap_or_else(|| format!("the lag is {}", describe_lag(status))),
    }
}

fn describe_lag(status: &MirrorStatus) -> String {
    let time = status.lag_ms.map(format_age);
    match (status.lag_records, time) {
        (Some(records), Some(time)) => format!("{}, {time}", count_of(records, "record")),
        (Some(records), None) => count_of(records, "record"),
        (None, _) if status.unknown_partitions == 0 => "unknown".to_owned(),
        (None, time) => {
            let time = time.map(|time| format!(", at least {time}")).unwrap_or_default();
            format!("unknown in {}{time}", count_of(status.unknown_partitions, "partition"))
        }
    }
}

/// Describes how much is copied, if anything is known to be missing.
fn describe_progress(StatusView { status, remaining_ms }: &StatusView) -> Option<String> {
    let lag = status.lag_records.filter(|lag| *lag > 0)?;
    let share = status.copied_records as f64 / (status.copied_records as f64 + lag as f64);
    let mut text = format!("{}% of the records, {}", (share * 100.0).floor(), format_bytes(status.size_bytes as f64));
    if let Some(bytes) = status.source_size_bytes {
        text += &format!(" here and {} on the source's disks", format_bytes(bytes as f64));
    }
    if let Some(remaining_ms) = remaining_ms {
        text += &format!(", about {} left", format_age(*remaining_ms));
    }
    Some(text)
}

fn describe_offsets(status: &MirrorStatus) -> String {
    let mut text = match status.offsets_age_ms {
        _ if !status.has_coordinator => "unknown, because the mirror's coordinator did not respond".to_owned(),
        Some(age_ms) => format!("{}, {} old", count_of(status.copied_groups.into(), "group"), format_age(age_ms)),
        None => "none since the mirror's coordinator started".to_owned(),
    };
    if let Some(obstacle) = &status.offsets_held_back_by {
        text += &format!("; held back: {}", printable(obstacle));
    }
    text
}

fn describe_late_writes(status: &MirrorStatus) -> String {
    let Some(age_ms) = status.late_check_age_ms else {
        let unchecked = if status.is_paused { "not checked until `dohle mirror resume`" } else { "not checked yet" };
        return unchecked.to_owned();
    };

    // The number counts offsets, and some of those may be transaction markers or gaps.
    let bound = if status.late_records == Some(0) { "" } else { "up to " };
    let count = status.late_records.map(|records| format!("{bound}{}", count_of(records, "record")));
    let checked = format!("checked {} ago", format_age(age_ms));
    match (count, status.unseen_topics.as_deref().filter(|_| status.is_promoted)) {
        (Some(count), None) => format!("{count}, {checked}"),
        (Some(count), Some(reason)) => format!("{count} in the visible topics, {checked}; {}", printable(reason)),
        (None, reason) => format!("unknown: {}", printable(reason.unwrap_or_default())),
    }
}

fn format_status(view: &StatusView) -> String {
    let status = &view.status;
    let mut info = TextTable::default();
    info.push(["mirror".into(), status.name.clone()]);
    info.push(["state".into(), format!("{}{}", status.state, if status.is_caught_up { ", caught up" } else { "" })]);
    if let Some(settings) = &status.settings {
        add_settings(&mut info, settings);
    }
    if !status.is_promoted {
        info.push(["lag".into(), describe_lag(status)]);
        if let Some(progress) = describe_progress(view) {
            info.push(["progress".into(), progress]);
        }
        info.push(["group offsets".into(), describe_offsets(status)]);
    }
    if status.topics.iter().any(|topic| topic.phase == "promoted") {
        info.push(["late writes".into(), describe_late_writes(status)]);
    }

    let mut sections = vec![info.render()];
    sections.extend(format_topics(status));
    sections.extend(format_problems(status));
    sections.join("\n")
}

fn format_topics(status: &MirrorStatus) -> Vec<String> {
    let mut topics = TextTable::new(["TOPIC", "PHASE", "PARTITIONS", "LAG", "LAG-TIME"]);
    let mut partitions =
        TextTable::new(["PARTITION", "LEADER", "END", "SOURCE-END", "LAG", "LAG-TIME", "FINAL-END", "ERROR"]);
    let or_empty = |offset: Option<i64>| offset.map(|offset| offset.to_string()).unwrap_or_default();
    for topic in &status.topics {
        let format_lag = |lag: Option<u64>| if topic.phase == "copying" { or_unknown(lag) } else { String::new() };
        topics.push([
            topic.name.clone(),
            topic.phase.clone(),
            topic.partition_count.to_string(),
            format_lag(topic.lag_records),
            topic.lag_ms.map(format_age).unwrap_or_default(),
        ]);
        for row in &topic.partitions {
            partitions.push([
                format!("{}-{}", topic.name, row.partition),
                id_or_none(row.leader),
                or_empty(row.end_offset),
                or_empty(row.source_end_offset),
                format_lag(row.lag_records),
                row.lag_ms.map(format_age).unwrap_or_default(),
                or_empty(row.final_end),
                printable(row.error()),
            ]);
        }
    }
    let mut sections = Vec::new();
    sections.extend((!status.topics.is_empty()).then(|| topics.render()));
    sections.extend(status.topics.iter().any(|topic| !topic.partitions.is_empty()).then(|| partitions.render()));
    sections
}

fn format_problems(status: &MirrorStatus) -> Vec<String> {
    let mut sections = Vec::new();
    if !status.stopped.is_empty() {
        let mut table = TextTable::new(["STOPPED", "REASON"]);
        for stopped in &status.stopped {
            table.push([format!("{}-{}", stopped.topic, stopped.partition), stopped.message.clone()]);
        }
        let hints: BTreeSet<String> = status.stopped.iter().map(|it| format!("hint: {}\n", it.hint)).collect();
        sections.push(table.render() + &hints.into_iter().collect::<String>());
    }
    if !status.skipped.is_empty() {
        let mut table = TextTable::new(["PARTITION", "CONTINUED-AT"]);
        let shows_all = status.topics.iter().any(|topic| !topic.partitions.is_empty());
        for skipped in status.skipped.iter().take(if shows_all { usize::MAX } else { MAX_BRIEF_SKIPS }) {
            table.push([format!("{}-{}", skipped.topic, skipped.partition), skipped.skipped_to.to_string()]);
        }
        let heading = "These partitions lack records, which the source deleted before they were copied:";
        let is_cut = !shows_all && status.skipped.len() > MAX_BRIEF_SKIPS;
        let hint = if is_cut { "hint: add --partitions to list the others\n" } else { "" };
        sections.push(format!("{heading}\n{}{hint}", table.render()));
    }
    if !status.not_copied.is_empty() || !status.skipped_groups.is_empty() || status.hidden_groups.is_some() {
        let mut table = TextTable::new(["NOT-COPIED", "REASON"]);
        for item in &status.not_copied {
            table.push([printable(&item.name), printable(&item.reason)]);
        }
        if let Some(reason) = &status.hidden_groups {
            table.push(["any hidden group".to_owned(), printable(reason)]);
        }
        for group in &status.skipped_groups {
            table.push([format!("group {}", printable(&group.name)), printable(&group.reason)]);
        }
        sections.push(table.render());
    }
    sections.extend(status.local_loss.as_ref().map(|loss| format_local_loss(status, loss)));
    if !status.late_writes.is_empty() {
        sections.push(format_late_writes(&status.late_writes));
    }
    if let Some(error) = &status.error {
        let error = split_hints(error);
        let hints: String = error.hints.iter().map(|hint| format!("hint: {}\n", printable(hint))).collect();
        sections.push(format!("warning: {}\n{hints}", printable(&error.message)));
    }
    sections
}

fn format_local_loss(status: &MirrorStatus, loss: &MirrorLoss) -> String {
    let problem = printable(&loss.describe());
    let hint = match &loss.kept_by {
        _ if status.is_promoted => "unless you have done so, move the groups back with `dohle group reset`".to_owned(),
        Some(_) if loss.missing.is_some() => {
            format!("{}. Until then, a forced promotion needs --accept-loss", LocalLoss::MISSING_TOPIC_REMEDY)
        }
        Some(kept_by) => format!("{}. Until then, a forced promotion needs --accept-loss", printable(kept_by)),
        None if loss.has_lost_records() || loss.missing.is_some() => {
            "until the mirror has caught up again, a forced promotion needs --accept-loss".to_owned()
        }
        None => {
            return format!("note: {problem}. Until it has, a forced promotion needs --accept-loss\n");
        }
    };
    format!("warning: {problem}, so an application could skip input\nhint: {hint}\n")
}

pub(super) fn format_late_writes(late_writes: &[LateRecords]) -> String {
    let mut table = TextTable::new(["PARTITION", "PROMOTED-AT", "SOURCE-END"]);
    for late in late_writes {
        let partition = format!("{}-{}", printable(&late.topic), late.partition);
        table.push([partition, late.final_end.to_string(), late.source_end.to_string()]);
    }
    let hint = "stop the producers that still use the source, and produce those records here if you need them";
    format!("warning: the source has late writes, which were not copied\n{}hint: {hint}\n", table.render())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::{MirrorTopicStatus, StoppedPartition};

    fn caught_up() -> MirrorStatus {
        MirrorStatus {
            name: "old".into(),
            state: "copying".into(),
            is_caught_up: true,
            lag_records: Some(0),
            has_coordinator: true,
            offsets_age_ms: Some(900),
            ..MirrorStatus::default()
        }
    }

    #[test]
    fn waiting_needs_a_checkpoint_from_after_its_start() {
        let behind = |lag_records| MirrorStatus { is_caught_up: false, lag_records, ..caught_up() };
        let kept = MirrorLoss { kept_by: Some("a group".into()), ..MirrorLoss::default() };
        for (row, (status, waited_ms, expected)) in [
            (caught_up(), 1_000, Some(true)),
            (caught_up(), 800, Some(false)),
            (MirrorStatus { local_loss: Some(MirrorLoss::default()), ..caught_up() }, 1_000, Some(false)),
            (MirrorStatus { local_loss: Some(kept.clone()), ..caught_up() }, 800, Some(false)),
            (MirrorStatus { local_loss: Some(kept), ..caught_up() }, 1_000, None),
            (MirrorStatus { offsets_age_ms: None, ..caught_up() }, 1_000, Some(false)),
            (behind(Some(5)), 1_000, Some(true)),
            (MirrorStatus { lacks_topics: true, ..behind(Some(5)) }, 1_000, Some(false)),
            (behind(None), 1_000, Some(false)),
            (MirrorStatus { offsets_age_ms: Some(9_000), ..behind(Some(5)) }, 10_000, Some(false)),
            (MirrorStatus { stopped_partitions: 1, ..caught_up() }, 1_000, None),
            (MirrorStatus { state: "paused".into(), ..caught_up() }, 1_000, None),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(is_complete(&status, Duration::from_millis(waited_ms)).ok(), expected, "row {row}");
        }
    }

    #[test]
    fn the_remedy_for_hidden_groups_is_a_permission() {
        let local_loss = Some(MirrorLoss { kept_by: Some("a reason".into()), ..MirrorLoss::default() });
        let status = MirrorStatus { local_loss, hidden_groups: Some("a reason".into()), ..caught_up() };
        let error = format!("{:?}", check_mark_can_end(&status));
        assert!(error.contains("describe --cluster") && !error.contains("--exclude-groups"), "{error}");
        assert!(format_problems(&status)[0].contains("any hidden group"), "the status should list them");
    }

    #[test]
    fn a_wait_names_a_silent_source_before_any_request_has_failed() {
        for (lag_records, unknown_partitions) in [(Some(0), 0), (None, 0), (None, 2)] {
            let status = MirrorStatus { lag_records, unknown_partitions, ..caught_up() };
            let line = describe_wait(&StatusView { status, remaining_ms: None });
            assert!(line.contains("the source"), "{line}");
        }
    }

    #[test]
    fn there_is_an_estimate_only_while_the_lag_shrinks() {
        let after_a_second = |before, now| estimate(before, now, Duration::from_secs(1));
        assert_eq!(after_a_second(Some(400), Some(300)), Some(3_000));
        assert_eq!(after_a_second(Some(300), Some(300)), None);
        assert_eq!(after_a_second(Some(200), Some(300)), None);
        assert_eq!(after_a_second(None, Some(300)), None);
    }

    #[test]
    fn a_status_shows_the_progress_and_each_stop_with_its_hint() {
        let stopped = StoppedPartition {
            topic: "orders".into(),
            message: "it diverged".into(),
            hint: "repair it".into(),
            ..StoppedPartition::default()
        };
        let topic = MirrorTopicStatus {
            name: "orders".into(),
            phase: "copying".into(),
            partition_count: 2,
            ..MirrorTopicStatus::default()
        };
        let status = MirrorStatus {
            is_caught_up: false,
            lag_records: Some(300),
            lag_ms: Some(4_000),
            copied_records: 100,
            size_bytes: 1024,
            source_size_bytes: Some(4096),
            offsets_held_back_by: Some("orders-0".into()),
            topics: vec![topic],
            stopped: vec![stopped],
            ..caught_up()
        };
        let expected = "\
mirror         old
state          copying
lag            300 records, 4.0s
progress       25% of the records, 1.0KiB here and 4.0KiB on the source's disks, about 12s left
group offsets  0 groups, 0.9s old; held back: orders-0

TOPIC   PHASE    PARTITIONS  LAG  LAG-TIME
orders  copying  2           ?    -

STOPPED   REASON
orders-0  it diverged
hint: repair it
";
        assert_eq!(format_status(&StatusView { status, remaining_ms: Some(12_000) }), expected);
    }
}
