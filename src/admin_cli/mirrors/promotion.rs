//! `dohle mirror promote`, planned or forced. The node decides whether a planned promotion is safe.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::calls::{POLL_INTERVAL, Progress, fetch_status, new_client, wait_for_partitions};
use super::status::format_late_writes;
use crate::admin_cli::dry_run::DryRun;
use crate::admin_cli::target::{AdminClient, render};
use crate::admin_cli::usage::{format_age, or_unknown};
use crate::base::counts::count_of;
use crate::base::time::to_millis;
use crate::cli_core::console::{Console, Exit, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::{
    ChangedMirror, DemotedEnd, LateRecords, MirrorStatus, MirrorTopicStatus, PromoteMirrorRequest,
};
use crate::grpc::limits::{MAX_PROMOTION_WAIT, PROMOTION_CHECK_MARGIN};

/// How long a planned promotion waits for the first check for late writes. The topics are already writable by then.
const LATE_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Args)]
pub(crate) struct PromoteArgs {
    /// Name of the mirror
    pub(super) name: String,
    /// Topics to promote [default: the whole mirror, which then copies nothing new]
    #[arg(value_name = "TOPIC", conflicts_with = "reverse")]
    topics: Vec<String>,
    /// Promote without the source, and lose whatever has not been copied
    #[arg(long, conflicts_with = "reverse")]
    force: bool,
    /// Promote even if this cluster may have lost copied records, so applications may skip input
    #[arg(long, requires = "force", conflicts_with = "reverse")]
    accept_loss: bool,
    /// Seconds to wait for each step, such as for the mirror to catch up
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    #[arg(value_parser = value_parser!(u64).range(1..=MAX_PROMOTION_WAIT.as_secs()))]
    timeout: u64,
    #[command(flatten)]
    pub(super) reversal: ReversalArgs,
    #[command(flatten)]
    pub(super) dry_run: DryRun,
    /// Skip the confirmation prompt; a script must pass this flag
    #[arg(short, long)]
    pub(super) yes: bool,
}

#[derive(Args)]
pub(super) struct ReversalArgs {
    /// Swap the roles of two Dohle clusters: the source becomes read-only, and then mirrors this cluster
    #[arg(long, requires_all = ["source_admin", "advertise"])]
    pub reverse: bool,
    /// Admin address of a broker of the source, or a comma-separated list of them
    #[arg(long, value_name = "HOST:PORT", requires = "reverse")]
    pub source_admin: Option<String>,
    /// Like --command-config, but for --source-admin
    #[arg(long, value_name = "FILE", requires = "reverse")]
    pub source_command_config: Option<PathBuf>,
    /// Kafka addresses at which the source can reach this cluster, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', requires = "reverse")]
    pub advertise: Vec<String>,
    /// Java client.properties file with which the source logs in to this cluster
    #[arg(long, value_name = "FILE", requires = "reverse")]
    pub reverse_config: Option<PathBuf>,
}

impl PromoteArgs {
    pub(super) fn time_limit(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }
}

/// The evidence that the source of a reversal is read-only.
pub(super) struct Demotion {
    pub ends: Vec<DemotedEnd>,
    /// The revision of the standby's mirror before the ends were read. Going back from a reversal changes it.
    pub revision: u64,
}

#[derive(Serialize)]
struct PromotionView {
    name: String,
    /// The `final_end` of each partition is the offset at which this cluster's own history begins.
    topics: Vec<MirrorTopicStatus>,
    warnings: Vec<String>,
    /// Absent if the source has not been checked since the promotion.
    late_writes: Option<Vec<LateRecords>>,
    /// The reason why the source may have late writes besides those.
    unseen_topics: Option<String>,
}

pub(super) async fn run(
    args: &PromoteArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let name = &args.name;
    let status = fetch_status(admin, name, args.force).await?;
    let is_chosen = |topic: &&MirrorTopicStatus| args.topics.is_empty() || args.topics.contains(&topic.name);
    let is_pending = |topic: &&MirrorTopicStatus| topic.phase == "copying" || topic.phase == "demoting";
    let pending: Vec<&MirrorTopicStatus> = status.topics.iter().filter(is_chosen).filter(is_pending).collect();

    // A repeated command only waits for the promotion that has begun, so it has nothing to confirm.
    let mut warnings = Vec::new();
    if !pending.is_empty() || (args.topics.is_empty() && !status.is_promoted) {
        let mut warning = if args.force {
            describe_losses(&status, &pending)
        } else {
            format!("mirror {name} will stop copying {} for good", count_of(pending.len() as u64, "topic"))
        };
        let skips_prompt = args.yes || args.dry_run.is_set();
        if args.force && !skips_prompt {
            warning += &fetch_forced_warnings(args, admin).await?;
        }
        console.confirm_always(&warning, skips_prompt)?;
        warnings.extend((args.force && skips_prompt).then_some(warning));
    }
    print_warnings(&warnings, output, console);

    let reply = start(args, None, admin).await?;
    print_warnings(&reply.warnings, output, console);
    warnings.extend(reply.warnings);
    if args.dry_run.is_set() {
        let text = format!("would promote {} of mirror {name}\n", count_of(reply.topics.len() as u64, "topic"));
        return Ok(render(&ChangedMirror { name: reply.name, topics: reply.topics, warnings }, output, |_| text));
    }

    let progress = Progress::new(console, output);
    let topics = wait_for_partitions(admin, name, &reply.topics, "promoted", args.time_limit(), progress).await?;
    let mut view = PromotionView { name: name.clone(), topics, warnings, late_writes: None, unseen_topics: None };
    if !args.force {
        let check = Box::pin(find_late_writes(admin, name));
        if let Ok(Some(status)) = timeout(LATE_CHECK_TIMEOUT, check).await {
            view.late_writes = Some(status.late_writes);
            view.unseen_topics = status.unseen_topics.filter(|_| args.topics.is_empty());
        }
    }
    Ok(render(&view, output, format_promotion))
}

/// Sends the request with which the node checks the promotion and starts it.
pub(super) async fn start(
    args: &PromoteArgs,
    demotion: Option<Demotion>,
    admin: &AdminClient,
) -> Result<ChangedMirror, CliError> {
    let request = PromoteMirrorRequest {
        name: args.name.clone(),
        topics: args.topics.clone(),
        force: args.force,
        accept_loss: args.accept_loss,
        timeout_ms: to_millis(args.time_limit()),
        revision: demotion.as_ref().map(|demotion| demotion.revision),
        demoted_ends: demotion.map(|demotion| demotion.ends).unwrap_or_default(),
        validate_only: args.dry_run.is_set(),
    };
    let mut client = new_client(admin);
    let call = Box::pin(client.promote(request));
    match admin.call_slow(args.time_limit() + PROMOTION_CHECK_MARGIN, call).await {
        Err(error) if error.exit == Exit::CannotConnect && !args.dry_run.is_set() => {
            Err(error.with_hint(format!("check `dohle mirror status {}`", args.name)))
        }
        result => result,
    }
}

/// Returns the node's warnings about a forced promotion as further lines, so that the prompt can show them.
async fn fetch_forced_warnings(args: &PromoteArgs, admin: &AdminClient) -> Result<String, CliError> {
    let request = PromoteMirrorRequest {
        name: args.name.clone(),
        topics: args.topics.clone(),
        force: true,
        accept_loss: args.accept_loss,
        timeout_ms: to_millis(args.time_limit()),
        validate_only: true,
        ..Default::default()
    };
    let reply = admin.call_slow(args.time_limit() + PROMOTION_CHECK_MARGIN, new_client(admin).promote(request)).await?;
    let mut lines = String::new();
    for warning in &reply.warnings {
        lines += &format!("\n  Note that {}.", printable(warning));
    }
    Ok(lines)
}

pub(super) fn print_warnings(warnings: &[String], output: Output, console: &mut Console) {
    for warning in warnings.iter().filter(|_| output == Output::Table) {
        let lines: Vec<String> = warning.lines().map(printable).collect();
        console.eprintln(&format!("warning: {}", lines.join("\n")));
    }
}

/// Waits until the coordinator has checked the source again. Returns `None` if the node stops responding.
async fn find_late_writes(admin: &AdminClient, name: &str) -> Option<MirrorStatus> {
    let promoted_at = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let waited_ms = to_millis(promoted_at.elapsed());
        let status = fetch_status(admin, name, false).await.ok()?;
        if status.late_check_age_ms.is_some_and(|age_ms| age_ms < waited_ms) {
            return Some(status);
        }
    }
}

/// Describes what a forced promotion of the `pending` topics may lose.
fn describe_losses(status: &MirrorStatus, pending: &[&MirrorTopicStatus]) -> String {
    if pending.iter().any(|topic| topic.phase == "demoting") {
        return "this cancels a reversal. If the other cluster's mirror is already promoted or deleted, both clusters \
                will accept writes to the same topics"
            .to_owned();
    }
    let lag = pending.iter().try_fold(0_u64, |sum, topic| Some(sum.saturating_add(topic.lag_records?)));
    let records = lag.map_or_else(|| "an unknown number".to_owned(), |lag| format!("at least {lag}"));

    // A partition whose lag is unknown may be much further behind than all others.
    let rows = || pending.iter().flat_map(|topic| &topic.partitions);
    let lag_ms = rows().filter_map(|row| row.lag_ms).max();
    let since = match (lag_ms, rows().filter(|row| row.lag_ms.is_none()).count() as u64) {
        (None, 0) => String::new(),
        (Some(ms), 0) => format!(", from at least the last {}", format_age(ms)),
        (_, unknown) => format!(", from an unknown period, because {} reported no lag", count_of(unknown, "partition")),
    };
    let age = status.offsets_age_ms.map_or_else(|| "of unknown age".to_owned(), |ms| format_age(ms) + " old");
    let mut lines = vec![
        format!("a forced promotion of {} cannot be undone:", count_of(pending.len() as u64, "topic")),
        format!("Records that were not copied are lost: {records}{since}."),
        format!("The group offsets are {age}, so consumers repeat what they have read since."),
        "Topics that the source has gained since then may be missing entirely.".to_owned(),
        "Open transactions are aborted. A transaction can survive in only some of its partitions.".to_owned(),
        "Promote all topics of one application together, or it can skip input whose output was lost.".to_owned(),
        "The source is not fenced. If it returns, keep its clients from writing to it.".to_owned(),
    ];
    if status.stopped_partitions > 0 {
        let stopped = count_of(status.stopped_partitions, "partition");
        lines.push(format!("The mirror has stopped {stopped}, which may lack much more."));
    }
    if let Some(reason) = &status.hidden_groups {
        lines.push(format!("Some groups may have no offsets here, because {}.", printable(reason)));
    }
    if let Some(reason) = &status.unseen_topics {
        lines.push(format!("Note that {}.", printable(reason)));
    } else if !status.has_coordinator {
        lines.push("Hidden topics cannot be ruled out, because the mirror's coordinator did not respond.".to_owned());
    }
    if status.lacks_topics {
        lines.push("A selected topic is not copied, so an application that writes to it can skip input.".to_owned());
    }
    for group in &status.skipped_groups {
        lines.push(format!("Group {} needs attention, because {}.", printable(&group.name), printable(&group.reason)));
    }
    if status.offsets_age_ms.is_none() {
        lines.push("Groups may have no offsets here, or those of a trial. Check each before it starts.".to_owned());
    }
    lines.join("\n  ")
}

pub(super) fn format_offsets(topics: &[MirrorTopicStatus]) -> String {
    let mut table = TextTable::new(["TOPIC", "PARTITION", "PROMOTED-AT"]);
    for topic in topics {
        for row in &topic.partitions {
            table.push([topic.name.clone(), row.partition.to_string(), or_unknown(row.final_end)]);
        }
    }
    if topics.is_empty() { String::new() } else { table.render() + "\n" }
}

fn format_promotion(view: &PromotionView) -> String {
    let name = &view.name;
    let late = match view.late_writes.as_deref() {
        Some([]) => match &view.unseen_topics {
            Some(reason) => format!("the late writes are unknown: {}\n", printable(reason)),
            None => "the source has no late writes so far\n".to_owned(),
        },
        Some(late_writes) => format_late_writes(late_writes),
        None => format!("hint: `dohle mirror status {name}` shows late writes, once it can reach the source\n"),
    };
    let topics = count_of(view.topics.len() as u64, "topic");
    format!("{}promoted {topics} of mirror {name}\n{late}", format_offsets(&view.topics))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forced_promotion_names_the_groups_that_could_skip_input() {
        let mut status = MirrorStatus::default();
        status.skipped_groups.push(Default::default());
        status.skipped_groups[0].name = "billing".to_owned();
        assert!(describe_losses(&status, &[]).contains("Group billing needs attention"));
    }

    #[test]
    fn a_leader_that_did_not_respond_makes_the_lost_period_unknown() {
        let describe = |lags: [Option<u64>; 2]| {
            let rows = lags.map(|lag_ms| crate::grpc::admin::MirrorPartitionStatus { lag_ms, ..Default::default() });
            let topic = MirrorTopicStatus { lag_ms: Some(180_000), partitions: rows.into(), ..Default::default() };
            describe_losses(&MirrorStatus::default(), &[&topic])
        };
        assert!(describe([Some(180_000), Some(5)]).contains("from at least the last 3min."));
        assert!(describe([Some(180_000), None]).contains("from an unknown period, because 1 partition reported"));
    }

    #[test]
    fn a_forced_promotion_never_understates_its_loss() {
        let describe = |phase: &str, lags: [Option<u64>; 2]| {
            let topics = lags.map(|lag_records| MirrorTopicStatus {
                phase: phase.to_owned(),
                lag_records,
                ..MirrorTopicStatus::default()
            });
            describe_losses(&MirrorStatus::default(), &topics.each_ref())
        };
        assert!(describe("copying", [Some(3), Some(4)]).contains("lost: at least 7."));
        assert!(describe("copying", [Some(3), None]).contains("lost: an unknown number."));
        assert!(describe("demoting", [None, None]).contains("both clusters will accept writes"));
    }
}
