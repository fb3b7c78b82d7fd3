//! `dohle remote status|check|claim`.

use std::time::Duration;

use clap::Subcommand;
use tokio::time::Instant;

use super::dry_run::DryRun;
use super::target::{AdminClient, id_or_none, render};
use super::topic_views::parse_topic_name;
use super::usage::{format_age, format_bytes, or_unknown};
use crate::base::counts::count_of;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::remote_storage_client::RemoteStorageClient;
use crate::grpc::admin::{
    CheckRemoteRequest, ClaimRemoteRequest, RemoteBroker, RemoteCheckProgress, RemoteCheckReport, RemoteStatus,
    RemoteStatusRequest, RemoteTopic,
};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;

/// The time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The further time that a claim may take. In a foreign directory, it checks the objects of every partition.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(600);

const CLAIM_WARNING: &str = "a claim confirms that no other copy of this cluster is needed, whether it runs or is \
    stopped. If this cluster is a clone, its original can lose its remote records";

const ADOPTION_WARNING: &str = "every leader that is waiting after a recovery goes on with what the store has now. \
    That gives up missing records, and applies the deletions that `dohle status` names. If the store still has \
    records from before a compaction, deleted keys can get their old values back";

const FOREIGN_HINT: &str = "hint: nothing is uploaded, because another copy of this cluster may own the directory. If \
    you still need that copy, stop this cluster. Otherwise, run `dohle remote claim`\n";

const CONTESTED_HINT: &str = "hint: no objects are deleted, because a copy of this cluster has tried to use the \
    directory. Stop the copy, and then run `dohle remote claim`\n";

#[derive(Subcommand)]
pub(crate) enum RemoteCommand {
    /// Show the remote store, each broker's access to it, and the sizes and upload lag of the tiered topics
    #[command(after_help = "Columns:
  LOCAL    The size of one replica of each partition on the brokers' disks
  REMOTE   The size of the records in the store. Uploaded records that are still on the disks count in both columns
  PENDING  An estimate of what has not been uploaded, including the active segments
  WAITING  The longest time for which a closed segment has waited for its upload

Examples:
  dohle remote status")]
    Status,
    /// Compare the store with the metadata; exit with status 1 if an object is missing or corrupt
    #[command(after_help = "\
A broker runs the check, which changes nothing and stops when the command does. In the list of problems, END is the
offset at which the affected records end.

Examples:
  dohle remote check                # Check that every object exists and has the right size
  dohle remote check clicks --data  # Also download one topic, and verify every byte")]
    Check {
        /// Check only these topics [default: all]
        #[arg(value_name = "TOPIC", value_parser = parse_topic_name)]
        topics: Vec<String>,
        /// Also download every object and verify its checksums
        #[arg(long)]
        data: bool,
    },
    /// Make this cluster the sole owner of its directory in the store, and let it delete inherited objects
    #[command(after_help = "\
First stop every other cluster that was started from a copy of this one's disks. This cluster will delete the objects
that only those clusters use.

After all brokers were stopped or suspended at the same time, which includes a restart of the only broker, a cluster
cannot rule out that it is a clone, and keeps its older objects. Run this command to confirm that no other copy of the
cluster needs them.

Examples:
  dohle remote claim --dry-run
  dohle remote claim --yes")]
    Claim {
        /// Claim even if the store has uploads that this cluster lacks, or lacks some of its records
        #[arg(long)]
        accept_loss: bool,
        /// Let the leaders that wait after a recovery adopt the uploads that they have found, and their deletions
        #[arg(long)]
        adopt_uploads: bool,
        #[command(flatten)]
        dry_run: DryRun,
        /// Skip the confirmation prompt; a script must pass this flag
        #[arg(short, long)]
        yes: bool,
    },
}

pub(super) async fn run(
    command: RemoteCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = RemoteStorageClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
    match command {
        RemoteCommand::Status => {
            let status = admin.call(client.status(RemoteStatusRequest {})).await?;
            Ok(render(&status, output, format_status))
        }
        RemoteCommand::Check { topics, data } => {
            check(CheckRemoteRequest { topics, read_data: data }, admin, output, console).await
        }
        RemoteCommand::Claim { accept_loss, adopt_uploads, dry_run, yes } => {
            let validate_only = dry_run.is_set();
            let adoption =
                if adopt_uploads { format!(". With --adopt-uploads, {ADOPTION_WARNING}") } else { String::new() };
            console.confirm_always(&format!("{CLAIM_WARNING}{adoption}"), yes || validate_only)?;
            let request = ClaimRemoteRequest { validate_only, accept_loss, adopt_uploads };
            let claimed = admin.call_slow(CLAIM_TIMEOUT, client.claim(request)).await?;
            Ok(render(&claimed, output, |claimed| {
                let directory = printable(&claimed.directory);
                let ownership = &claimed.previous_ownership;
                if validate_only {
                    return format!(
                        "would claim the directory {directory}, whose ownership is {ownership}{adoption}\n"
                    );
                }
                let hint = "hint: run `dohle remote check`, because another cluster may have deleted objects\n";
                let hint = if ownership == "foreign" { hint } else { "" };
                format!("claimed the directory {directory}, whose ownership was {ownership}\n{hint}")
            }))
        }
    }
}

async fn check(
    request: CheckRemoteRequest,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = RemoteStorageClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
    let mut replies = admin.call(client.check(request)).await?;
    let mut printed_at = Instant::now();
    let report = loop {
        let Some(reply) = admin.next_message(&mut replies).await? else {
            return Err(CliError::failed("the check ended without a report").with_hint("run the command again"));
        };
        if let Some(report) = reply.report {
            break report;
        }
        if output == Output::Table && printed_at.elapsed() >= PROGRESS_INTERVAL {
            console.eprintln(&format_progress(reply.progress.unwrap_or_default()));
            printed_at = Instant::now();
        }
    };

    let text = render(&report, output, format_report);
    if report.problems.is_empty() {
        return Ok(text);
    }
    console.print(&text);
    let problems = count_of(report.problems.len() as u64 + report.omitted_problems, "problem");
    let hint = "if the store was available, put the objects back or give up their records; see docs/tiered-storage.md";
    Err(CliError::failed(format!("the check found {problems}")).with_hint(hint))
}

fn format_size(bytes: u64) -> String {
    format_bytes(bytes as f64)
}

fn format_status(status: &RemoteStatus) -> String {
    let or_none = |text: &Option<String>| text.as_deref().map_or_else(|| "none".to_owned(), printable);
    let describe_age = |ms: Option<u64>| ms.map_or_else(|| "unknown".to_owned(), |ms| format_age(ms) + " old");
    let mut info = TextTable::default();
    info.push(["url".into(), or_unknown(status.url.as_deref().map(printable))]);
    info.push(["directory".into(), or_none(&status.directory)]);
    info.push(["ownership".into(), or_none(&status.ownership)]);
    if status.keeps_inherited {
        let unused = status.kept_bytes.map_or_else(String::new, |bytes| format!(" ({} unused)", format_size(bytes)));
        let explanation =
            format!("all brokers were stopped or suspended, so older objects stay until `dohle remote claim`{unused}");
        info.push(["inherited".into(), explanation]);
    }
    info.push(["keeper".into(), id_or_none(status.keeper)]);
    info.push(["backup".into(), describe_age(status.backup_age_ms)]);
    info.push(["group offsets".into(), describe_age(status.offsets_age_ms)]);
    let notes = [
        ("held back", &status.offsets_held_back_by),
        ("backup error", &status.backup_error),
        ("deletion error", &status.sweep_error),
    ];
    for (name, text) in notes {
        if let Some(text) = text {
            info.push([name.to_owned(), printable(text)]);
        }
    }

    let mut text = format!("{}\n{}", info.render(), format_brokers(status).render());
    if !status.topics.is_empty() {
        text += &format!("\n{}", format_topics(&status.topics).render());
    }
    for broker in status.brokers.iter().filter(|broker| broker.url != status.url) {
        if let Some(url) = &broker.url {
            text += &format!("note: node {} has another URL: {}\n", broker.node, printable(url));
        }
    }
    match status.ownership.as_deref() {
        Some("foreign") => text + FOREIGN_HINT,
        Some("contested") => text + CONTESTED_HINT,
        _ => text,
    }
}

fn format_brokers(status: &RemoteStatus) -> TextTable {
    let mut table = TextTable::new(["NODE", "SEES-MARKER", "LAST-ERROR"]);
    for broker in &status.brokers {
        let sees_marker = broker.sees_marker.or((!broker.has_store).then_some(false));
        let sight = or_unknown(sees_marker.map(|sees| if sees { "yes" } else { "no" }));
        table.push([broker.node.to_string(), sight, format_last_error(broker)]);
    }
    table
}

fn format_last_error(broker: &RemoteBroker) -> String {
    match (&broker.last_error, broker.last_error_age_ms) {
        (Some(error), Some(age_ms)) => format!("{} ago: {}", format_age(age_ms), printable(error)),
        (Some(error), None) => printable(error),
        (None, _) if !broker.has_store => "the node has no dohle.remote.url".to_owned(),
        (None, _) => "-".to_owned(),
    }
}

fn format_topics(topics: &[RemoteTopic]) -> TextTable {
    let mut table = TextTable::new(["TOPIC", "LOCAL", "REMOTE", "PENDING", "WAITING", "BLOCKED-BY"]);
    for topic in topics {
        table.push([
            topic.name.clone(),
            or_unknown(topic.local_bytes.map(format_size)),
            format_size(topic.remote_bytes),
            or_unknown(topic.pending_bytes.map(format_size)),
            topic.pending_ms.map_or_else(|| "-".to_owned(), format_age),
            topic.blocked_by.as_deref().map_or_else(|| "-".to_owned(), printable),
        ]);
    }
    table
}

fn format_progress(progress: RemoteCheckProgress) -> String {
    let mut line = format!("checked {} of {} partitions", progress.checked_partitions, progress.total_partitions);
    if progress.total_bytes > 0 {
        line += &format!(", read {} of {}", format_size(progress.read_bytes), format_size(progress.total_bytes));
    }
    format!("{line}, found {}", count_of(progress.problems, "problem"))
}

fn format_report(report: &RemoteCheckReport) -> String {
    let mut text = String::new();
    if !report.problems.is_empty() {
        let mut table = TextTable::new(["TOPIC", "PARTITION", "END", "OBJECT", "PROBLEM"]);
        for found in &report.problems {
            let topic = found.topic.clone().unwrap_or_else(|| "-".to_owned());
            let partition = found.partition.map_or_else(|| "-".to_owned(), |partition| partition.to_string());
            let end = found.end_offset.map_or_else(|| "-".to_owned(), |offset| offset.to_string());
            table.push([topic, partition, end, printable(&found.key), printable(&found.problem)]);
        }
        text += &table.render();
    }
    if report.omitted_problems > 0 {
        text += &format!("note: this list omits {}\n", count_of(report.omitted_problems, "problem"));
    }
    for key in &report.unknown {
        text += &format!("note: the metadata does not know {}, which is never deleted\n", printable(key));
    }
    for topic in &report.topics_without_records {
        text += &format!("topic {} has no remote records\n", printable(topic));
    }
    if report.partitions == 0 && !report.topics_without_records.is_empty() {
        return text;
    }
    let partitions = count_of(report.partitions, "partition");
    let objects = count_of(report.objects, "object");
    format!("{text}checked {partitions} with {objects} ({})\n", format_size(report.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::RemoteProblem;

    fn assert_has_lines(text: &str, expected: &[&str]) {
        let lines: Vec<String> =
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        for line in expected {
            assert!(lines.iter().any(|found| found == line), "{line:?} is missing from:\n{text}");
        }
    }

    #[test]
    fn the_status_distinguishes_a_silent_broker_from_one_without_access() {
        let url = Some("file:///a".to_owned());
        let broker = |node| RemoteBroker { node, has_store: true, ..RemoteBroker::default() };
        let last_error = Some("denied".to_owned());
        let brokers = vec![
            RemoteBroker {
                url: url.clone(),
                sees_marker: Some(true),
                last_error,
                last_error_age_ms: Some(300_000),
                ..broker(1)
            },
            RemoteBroker { url: Some("file:///b".to_owned()), sees_marker: Some(false), ..broker(2) },
            broker(3),
            RemoteBroker { has_store: false, ..broker(4) },
        ];
        let topics = vec![RemoteTopic { name: "clicks".to_owned(), remote_bytes: 2_048, ..RemoteTopic::default() }];
        let text = format_status(&RemoteStatus { url, brokers, topics, ..RemoteStatus::default() });
        let brokers = ["1 yes 5min ago: denied", "2 no -", "3 ? -", "4 no the node has no dohle.remote.url"];
        assert_has_lines(&text, &brokers);
        assert_has_lines(&text, &["clicks ? 2.0KiB ? - -", "note: node 2 has another URL: file:///b"]);
    }

    #[test]
    fn the_status_shows_inherited_objects_only_while_they_are_kept() {
        assert!(!format_status(&RemoteStatus::default()).contains("inherited"));
        let status = RemoteStatus { keeps_inherited: true, kept_bytes: Some(2_048), ..RemoteStatus::default() };
        let line = "inherited all brokers were stopped or suspended, so older objects stay until \
                    `dohle remote claim` (2.0KiB unused)";
        assert_has_lines(&format_status(&status), &[line]);
    }

    #[test]
    fn the_status_has_a_hint_unless_the_cluster_is_the_sole_owner() {
        for (ownership, has_hint) in [("sole", false), ("foreign", true), ("contested", true)] {
            let status = RemoteStatus { ownership: Some(ownership.to_owned()), ..RemoteStatus::default() };
            assert_eq!(format_status(&status).contains("\nhint: "), has_hint, "{ownership}");
        }
    }

    #[test]
    fn a_report_escapes_the_names_of_objects() {
        let problems = vec![RemoteProblem { key: "a\u{1b}".into(), problem: "missing".into(), ..Default::default() }];
        let report = RemoteCheckReport { problems, unknown: vec!["b\u{1b}".into()], ..RemoteCheckReport::default() };
        let text = format_report(&report);
        assert!(!text.contains('\u{1b}'), "{text:?}");
        assert_has_lines(&text, &["- - - a\\u{1b} missing", "checked 0 partitions with 0 objects (0B)"]);
    }
}
