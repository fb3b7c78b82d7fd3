//! `dohle cluster restore`, which restores a lost cluster from its remote store. A broker does the work.

use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use super::confirm::will_prompt;
use super::dry_run::DryRun;
use super::target::{AdminClient, Target, render};
use super::usage::{format_age, format_bytes};
use crate::base::World;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::client::limits::MAX_CLIENT_RESPONSE_BYTES;
use crate::grpc::admin::cluster_restore_client::ClusterRestoreClient;
use crate::grpc::admin::{RestoreClusterRequest, RestoreProgress, RestoreReport};
use crate::host;

/// The time between two lines about the same step.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Args)]
pub(crate) struct RestoreArgs {
    /// The lost cluster's dohle.remote.url, followed by its directory if several clusters have used it
    #[arg(long, value_name = "URL")]
    from: String,
    /// Leave out a topic, or the schemas with `_schemas`; can be repeated
    #[arg(long = "skip-topic", value_name = "TOPIC")]
    skip_topics: Vec<String>,
    /// Restore even if a group would skip deleted records, or the backup lacks the group offsets
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    dry_run: DryRun,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(
    args: &RestoreArgs,
    target: &Target,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    let admin = AdminClient::connect(target.address(host::environment()), world).await?;
    let validate_only = args.dry_run.is_set();
    let request = RestoreClusterRequest {
        url: args.from.clone(),
        skip_topics: args.skip_topics.clone(),
        validate_only,
        accept_loss: args.accept_loss,
    };
    if !validate_only && will_prompt(args.yes) {
        let preview = RestoreClusterRequest { validate_only: true, ..request.clone() };
        let report = call(&admin, preview, None).await?;
        console.eprintln(&format_report(&report, true));
        console.confirm("Restore this backup into the cluster?", false)?;
    }

    let shows_progress = !validate_only && target.output == Output::Table;
    let report = call(&admin, request, shows_progress.then_some(&mut *console)).await?;
    console.print_report(&render(&report, target.output, |report| format_report(report, validate_only)));
    Ok(())
}

/// Runs a restore, and prints its progress to `console`.
async fn call(
    admin: &AdminClient,
    request: RestoreClusterRequest,
    mut console: Option<&mut Console>,
) -> Result<RestoreReport, CliError> {
    let mut client = ClusterRestoreClient::new(admin.channel()).max_decoding_message_size(MAX_CLIENT_RESPONSE_BYTES);
    let mut replies = admin.call(client.run(request)).await?;
    let mut printed_step = String::new();
    let mut printed_at = Instant::now();
    while let Some(reply) = admin.next_message(&mut replies).await? {
        if let Some(report) = reply.report {
            return Ok(report);
        }
        let progress = reply.progress.unwrap_or_default();
        let is_due = progress.step != printed_step || printed_at.elapsed() >= PROGRESS_INTERVAL;
        if is_due && let Some(console) = console.as_deref_mut() {
            console.eprintln(&format_progress(&progress));
            printed_step = progress.step;
            printed_at = Instant::now();
        }
    }
    Err(CliError::failed("the restore ended without a report").with_hint("run the command again to continue"))
}

fn format_progress(progress: &RestoreProgress) -> String {
    if progress.copied_bytes >= progress.total_bytes {
        return progress.step.clone();
    }
    let [copied, total] = [progress.copied_bytes, progress.total_bytes].map(|bytes| format_bytes(bytes as f64));
    format!("{}: {copied} of {total}", progress.step)
}

fn format_report(report: &RestoreReport, is_dry_run: bool) -> String {
    let verb = if is_dry_run { "would restore" } else { "restored" };
    let directory = printable(&report.directory);
    let mut text = format!("{verb} cluster {} from the directory {directory}\n\n", report.source_cluster_id);

    let or_none = |age: Option<u64>| age.map_or_else(|| "none".to_owned(), |age| format!("{} old", format_age(age)));
    let mut info = TextTable::default();
    info.push(["backup".into(), or_none(Some(report.backup_age_ms))]);
    info.push(["newest record".into(), or_none(report.newest_record_age_ms)]);
    info.push(["group offsets".into(), or_none(report.offsets_age_ms)]);
    info.push(["groups".into(), report.groups.to_string()]);
    info.push(["settings".into(), report.settings.to_string()]);
    info.push(["ACLs".into(), report.acls.to_string()]);
    info.push(["quotas".into(), report.quotas.to_string()]);
    info.push(["schema records".into(), report.schema_records.to_string()]);
    text += &info.render();

    let column = if is_dry_run { "PLAN" } else { "OUTCOME" };
    let mut topics = TextTable::new(["TOPIC", "PARTITIONS", column, "SIZE", "NEWEST-RECORD"]);
    for topic in &report.topics {
        let size = format_bytes(topic.bytes as f64);
        let age = topic.newest_record_age_ms.map_or_else(|| "-".to_owned(), format_age);
        let outcome = if is_dry_run { to_plan(&topic.outcome) } else { topic.outcome.as_str() };
        topics.push([topic.name.clone(), topic.partitions.to_string(), outcome.to_owned(), size, age]);
    }
    let heading = if is_dry_run { "would not restore" } else { "not restored" };
    text += &format!("\n{}\n{heading}:\n", topics.render());
    for missing in &report.missing {
        text += &format!("  {}: {}\n", printable(&missing.name), printable(&missing.reason));
    }
    text.push('\n');
    for warning in &report.warnings {
        text += &format!("warning: {}\n", printable(warning));
    }
    text
}

/// Rewords an outcome that has not happened yet.
fn to_plan(outcome: &str) -> &str {
    match outcome {
        "restored" => "restore",
        "empty" => "create-empty",
        "kept" => "keep",
        "skipped" => "skip",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::{NotRestored, TopicOfBackup};

    #[test]
    fn a_dry_run_does_not_claim_to_have_restored_anything() {
        let topics = vec![TopicOfBackup { outcome: "restored".to_owned(), ..TopicOfBackup::default() }];
        let report = RestoreReport { topics, ..RestoreReport::default() };
        assert!(!format_report(&report, true).contains("restored"));
        assert!(format_report(&report, false).contains(" restored "));
    }

    #[test]
    fn a_report_shows_the_ages_and_what_is_missing() {
        let report = RestoreReport {
            source_cluster_id: "old".to_owned(),
            newest_record_age_ms: Some(600_000),
            missing: vec![NotRestored { name: "the records of a\u{1b}".to_owned(), reason: "why".to_owned() }],
            warnings: vec!["cut".to_owned()],
            ..RestoreReport::default()
        };
        let text = format_report(&report, true);
        let lines: Vec<String> =
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert!(text.starts_with("would restore cluster old"), "{text}");
        for line in ["newest record 10min old", "group offsets none", "the records of a\\u{1b}: why", "warning: cut"] {
            assert!(lines.iter().any(|found| found == line), "{line:?} is missing from:\n{text}");
        }
    }
}
