//! `dohle rebalance`, and the partition reassignment loop that it shares with `dohle node drain`.
//!
//! The loop moves a few partitions at a time and replans from the current assignment on every poll. The commands are
//! therefore safe to interrupt: the cluster completes the reassignments in progress, and a rerun does the rest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::time::sleep;

use super::disk_moves::{DiskRebalance, WithDisks};
use super::dry_run::DryRun;
use super::target::AdminClient;
use super::{join_ids, render};
use crate::base::error::{HintedError, format_hint};
use crate::cli_core::console::{Console, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::logs_client::LogsClient;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::partitions_client::PartitionsClient;
use crate::grpc::admin::{
    Condition, DescribeLogsRequest, ListNodesRequest, ListPartitionsRequest, Node as Broker, Partition, PartitionSize,
    PlanRequest, ReassignRequest, Reassignment,
};
use crate::grpc::limits::{MAX_PEER_MESSAGE_BYTES, MAX_REBALANCE_SIZES};

/// The interval between polls for reassignments in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The assumed copy rate of an unthrottled broker in bytes per second, roughly that of a 1 Gbit/s link.
const ASSUMED_RATE: u64 = 100_000_000;

/// The moves that one request validates, which keeps the request below the size limit even with long topic names.
const MOVES_PER_DRY_RUN: usize = 500;

/// The width of the progress bar, in characters.
const BAR_WIDTH: usize = 20;

#[derive(Subcommand)]
pub(crate) enum RebalanceCommand {
    /// Preview the reassignments that would balance the brokers, with their size and estimated duration
    #[command(after_help = "\
This command changes nothing. A new broker receives no existing partitions until you run `dohle rebalance apply`.

Examples:
  dohle rebalance plan
  dohle rebalance plan -o json | jq '.bytes, .estimated_seconds'")]
    Plan,
    /// Reassign partitions in batches until the brokers are balanced
    #[command(after_help = "\
Partitions stay available while they move. Ctrl-C is safe: reassignments in progress finish, and no new ones start.
Run the command again to resume.

To limit the traffic per broker, set leader.replication.throttled.rate (outgoing) and
follower.replication.throttled.rate (incoming).

Examples:
  dohle rebalance apply
  dohle rebalance apply --at-once 5")]
    Apply {
        #[command(flatten)]
        limit: MoveLimit,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

/// The limit on concurrent partition reassignments.
#[derive(Args, Clone, Copy)]
pub(crate) struct MoveLimit {
    /// Maximum number of partitions to move concurrently
    #[arg(long, value_name = "PARTITIONS", default_value_t = Self::default().at_once)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) at_once: u32,
}

impl Default for MoveLimit {
    fn default() -> Self {
        Self { at_once: 50 }
    }
}

/// The output of `dohle rebalance plan`.
#[derive(Serialize)]
struct RebalancePlan {
    moves: Vec<PlannedMove>,
    bytes: u64,
    /// The estimated duration of the plan: the longest time that any broker needs to send or receive its data.
    estimated_seconds: u64,
}

/// A planned reassignment of one partition.
#[derive(Serialize)]
struct PlannedMove {
    topic: String,
    partition: i32,
    before: Vec<i32>,
    replicas: Vec<i32>,
    /// The number of bytes to copy: the partition's size times the number of new replicas.
    bytes: u64,
}

/// Prints the progress of a long-running command to stderr. Prints nothing with `-o json`.
#[derive(Default)]
pub(super) struct Progress<'a> {
    console: Option<&'a mut Console>,
    last_line: String,
}

impl<'a> Progress<'a> {
    pub(super) fn new(console: &'a mut Console, output: Output) -> Self {
        Self { console: (output == Output::Table).then_some(console), last_line: String::new() }
    }

    /// Prints `line` unless it repeats the previous line.
    pub(super) fn report(&mut self, line: &str) {
        if let Some(console) = self.console.as_mut().filter(|_| self.last_line != line) {
            console.eprintln(line);
            line.clone_into(&mut self.last_line);
        }
    }
}

/// The output of `dohle rebalance apply`.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct RebalanceResult {
    pub partitions: usize,
}

pub(super) async fn run(
    command: RebalanceCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    match command {
        RebalanceCommand::Plan => preview(DryRun::default(), admin, output).await,
        RebalanceCommand::Apply { dry_run, .. } if dry_run.is_set() => preview(dry_run, admin, output).await,
        RebalanceCommand::Apply { limit, .. } => {
            let sizes = fetch_sizes(admin).await.unwrap_or_else(|error| {
                console.eprintln(&format!("warning: partition sizes are unavailable: {}", HintedError::from(error)));
                Sizes::new()
            });
            let first_plan = fetch_plan(admin, &[], &sizes).await?;
            let mut progress = Progress::new(console, output);
            let moved = reassign(admin, &[], first_plan, limit, &mut progress).await?;
            let disks = DiskRebalance::apply(admin, &mut |line: &str| progress.report(line)).await?;
            let text = |moved: &RebalanceResult| match moved.partitions {
                0 => "the cluster is already balanced\n".to_owned(),
                count => format!("moved {count} partition(s); the cluster is balanced\n"),
            };
            let text = disks.format_result(text(&moved), moved.partitions > 0);
            Ok(render(&WithDisks { brokers: moved, disks }, output, |_| text))
        }
    }
}

/// Describes the plan. For a dry run, the controller also validates its moves, which needs the permission to make them.
async fn preview(dry_run: DryRun, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let sizes = fetch_sizes(admin).await?;
    let plan = fetch_plan(admin, &[], &sizes).await?;
    if dry_run.is_set() {
        validate_moves(admin, &plan).await?;
    }
    let moves: Vec<PlannedMove> = plan.into_iter().map(|m| PlannedMove::new(m, &sizes)).collect();
    let nodes = admin.call(NodesClient::new(admin.channel()).list(ListNodesRequest {})).await?.nodes;
    let brokers = RebalancePlan::new(moves, &nodes);
    let disks = DiskRebalance::plan(admin).await?;
    let text = disks.format_plan(format_plan(&brokers), !brokers.moves.is_empty());
    Ok(render(&WithDisks { brokers, disks }, output, |_| text))
}

/// Validates the moves that would empty a broker. Returns the number of its replicas that would leave it or are already
/// leaving it.
pub(super) async fn validate_emptying(admin: &AdminClient, broker: i32) -> Result<u64, CliError> {
    let moving = list_moving(admin).await?;
    let plan = fetch_plan(admin, &[broker], &Sizes::new()).await?;
    validate_moves(admin, &plan).await?;
    let planned = plan.iter().filter(|m| m.before.contains(&broker) && !m.replicas.contains(&broker));
    let mut leaving: BTreeSet<_> = planned.map(|m| (&m.topic, m.partition)).collect();
    leaving.extend(moving.iter().filter(|m| m.removing.contains(&broker)).map(|m| (&m.topic, m.partition)));
    Ok(leaving.len() as u64)
}

async fn validate_moves(admin: &AdminClient, plan: &[Reassignment]) -> Result<(), CliError> {
    for moves in plan.chunks(MOVES_PER_DRY_RUN) {
        submit_moves(admin, moves.to_vec(), true).await?;
    }
    Ok(())
}

/// Executes `first_plan`, then requests and executes further plans until no moves remain.
pub(super) async fn reassign(
    admin: &AdminClient,
    brokers_to_empty: &[i32],
    mut first_plan: Vec<Reassignment>,
    limit: MoveLimit,
    progress: &mut Progress<'_>,
) -> Result<RebalanceResult, CliError> {
    let mut started = BTreeSet::new();
    let mut has_failed = false;
    loop {
        let moving = list_moving(admin).await?;
        let mut plan = fetch_plan(admin, brokers_to_empty, &Sizes::new()).await?;
        let moving: BTreeSet<_> = moving.into_iter().map(|m| (m.topic, m.partition)).collect();
        // Keep following `first_plan`, because replanning midway would undo a half-finished replica swap. Switch to the
        // new plan only if a move is stuck, which shows as the new plan listing a partition that is still moving.
        let is_stuck = plan.iter().any(|m| moving.contains(&(m.topic.clone(), m.partition)));
        first_plan.retain(|m| !is_stuck && !started.contains(&(m.topic.clone(), m.partition)));
        if !first_plan.is_empty() {
            plan.clone_from(&first_plan);
        }
        if moving.is_empty() && plan.is_empty() {
            return Ok(RebalanceResult { partitions: started.len() });
        }
        progress.report(&progress_bar(started.difference(&moving).count(), moving.len(), plan.len()));
        let next = next_moves(plan, &moving, limit);
        started.extend(next.iter().map(|m| (m.topic.clone(), m.partition)));
        match submit_moves(admin, next, false).await {
            // The plan may be stale because the cluster has changed, so retry once with a new plan.
            Err(_) if !std::mem::replace(&mut has_failed, true) => first_plan.clear(),
            Err(error) => return Err(error),
            Ok(()) => has_failed = false,
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Selects the moves to submit from `plan`: those of partitions already moving, plus new ones up to `limit`.
fn next_moves(plan: Vec<Reassignment>, moving: &BTreeSet<(String, i32)>, limit: MoveLimit) -> Vec<Reassignment> {
    let (mut next, new): (Vec<_>, Vec<_>) =
        plan.into_iter().partition(|m| moving.contains(&(m.topic.clone(), m.partition)));
    next.extend(new.into_iter().take((limit.at_once as usize).saturating_sub(moving.len())));
    next
}

fn progress_bar(done: usize, moving: usize, waiting: usize) -> String {
    let total = done + moving + waiting;
    let filled = "#".repeat(BAR_WIDTH * done / total.max(1));
    format!("[{filled:.<BAR_WIDTH$}] {done}/{total} partitions moved, {moving} in progress")
}

async fn fetch_plan(
    admin: &AdminClient,
    brokers_to_empty: &[i32],
    sizes: &Sizes,
) -> Result<Vec<Reassignment>, CliError> {
    let sizes = sizes.clone().into_iter().map(|((topic, partition), bytes)| PartitionSize { topic, partition, bytes });
    let mut sizes: Vec<_> = sizes.collect();
    sizes.sort_by_key(|size| Reverse(size.bytes));
    sizes.truncate(MAX_REBALANCE_SIZES);
    let request = PlanRequest { brokers_to_empty: brokers_to_empty.to_vec(), sizes };
    admin.call_stream(PartitionsClient::new(admin.channel()).plan(request)).await
}

async fn list_moving(admin: &AdminClient) -> Result<Vec<Partition>, CliError> {
    let request = ListPartitionsRequest { topic: None, condition: Condition::Reassigned.into() };
    admin.call_stream(PartitionsClient::new(admin.channel()).list(request)).await
}

async fn submit_moves(admin: &AdminClient, partitions: Vec<Reassignment>, validate_only: bool) -> Result<(), CliError> {
    if partitions.is_empty() {
        return Ok(());
    }
    let request = ReassignRequest { partitions, validate_only };
    let reply = admin.call(PartitionsClient::new(admin.channel()).reassign(request)).await?;
    match reply.rejected.first() {
        None => Ok(()),
        Some(rejected) => {
            let topic = &rejected.topic;
            let partition = rejected.partition;
            let reason = &rejected.reason;
            Err(CliError::failed(format!("failed to move {topic}-{partition}: {reason}")))
        }
    }
}

type Sizes = BTreeMap<(String, i32), u64>;

/// Fetches the size of each partition at its leader. Omits the topics that the caller may not describe.
async fn fetch_sizes(admin: &AdminClient) -> Result<Sizes, CliError> {
    let request = DescribeLogsRequest { topic: None, include_internal: true };
    let mut sizes = Sizes::new();
    let mut client = LogsClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
    for topic in admin.call_stream(client.describe(request)).await? {
        sizes.extend(topic.logs.iter().map(|log| ((topic.name.clone(), log.partition), log.size_bytes)));
    }
    Ok(sizes)
}

impl PlannedMove {
    fn new(reassignment: Reassignment, sizes: &Sizes) -> Self {
        let Reassignment { topic, partition, before, replicas } = reassignment;
        let size = sizes.get(&(topic.clone(), partition)).copied().unwrap_or(0);
        let empty = Self { topic, partition, before, replicas, bytes: 0 };
        Self { bytes: size * empty.added_replicas().count() as u64, ..empty }
    }

    fn added_replicas(&self) -> impl Iterator<Item = i32> {
        self.replicas.iter().copied().filter(|node| !self.before.contains(node))
    }
}

impl RebalancePlan {
    fn new(moves: Vec<PlannedMove>, brokers: &[Broker]) -> Self {
        let broker_seconds = |broker: &Broker| {
            // Assume that the preferred replica is the leader, and therefore sends the data.
            let sent = moves.iter().filter(|m| m.before.first() == Some(&broker.node_id)).map(|m| m.bytes);
            let received = moves.iter().filter(|m| m.added_replicas().any(|node| node == broker.node_id));
            let received = received.map(|m| m.bytes / m.added_replicas().count() as u64);
            let duration = |bytes: u64, rate: Option<u64>| bytes.div_ceil(rate.unwrap_or(ASSUMED_RATE).max(1));
            duration(sent.sum(), broker.leader_throttled_rate)
                .max(duration(received.sum(), broker.follower_throttled_rate))
        };
        let estimated_seconds = brokers.iter().map(broker_seconds).max().unwrap_or(0);
        Self { bytes: moves.iter().map(|m| m.bytes).sum(), estimated_seconds, moves }
    }
}

fn format_plan(RebalancePlan { moves, bytes, estimated_seconds: seconds }: &RebalancePlan) -> String {
    if moves.is_empty() {
        return "the cluster is already balanced\n".to_owned();
    }
    let mut table = TextTable::new(["PARTITION", "CURRENT-REPLICAS", "NEW-REPLICAS", "TO-COPY"]);
    for PlannedMove { topic, partition, before, replicas, bytes } in moves {
        table.push([format!("{topic}-{partition}"), join_ids(before), join_ids(replicas), format_mb(*bytes)]);
    }
    let count = moves.len();
    let copied = format_mb(*bytes);
    let assumed = ASSUMED_RATE / 1_000_000;
    let (time, unit) = if *seconds < 120 { ((*seconds).max(1), 's') } else { (seconds.div_ceil(60), 'm') };
    let hint = format_hint("run `dohle rebalance apply` to execute this plan");
    format!(
        "{}\n{count} partition(s) to move, {copied} to copy, about {time}{unit} (assuming {assumed} MB/s where no \
         throttle is set){hint}\n",
        table.render()
    )
}

fn format_mb(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_node_3(partition: i32, from: i32) -> Reassignment {
        Reassignment { topic: "orders".to_owned(), partition, before: vec![from], replicas: vec![3] }
    }

    #[test]
    fn stuck_move_is_replaced_even_at_the_concurrency_limit() {
        let moving = [("orders".to_owned(), 1)].into();
        let planned = vec![to_node_3(0, 1), to_node_3(1, 2)];
        assert_eq!(next_moves(planned, &moving, MoveLimit { at_once: 1 }), [to_node_3(1, 2)]);
    }

    #[test]
    fn slowest_broker_determines_the_estimated_duration() {
        let sizes = [0, 1].map(|partition| (("orders".to_owned(), partition), 1_000_000_000)).into();
        let seconds = |leader_throttled_rate, follower_throttled_rate| {
            let broker =
                |node_id| Broker { node_id, leader_throttled_rate, follower_throttled_rate, ..Default::default() };
            let moves = [to_node_3(0, 1), to_node_3(1, 2)].map(|m| PlannedMove::new(m, &sizes));
            RebalancePlan::new(moves.into(), &[1, 2, 3].map(broker)).estimated_seconds
        };
        let rate = Some(10_000_000);
        assert_eq!([seconds(None, None), seconds(rate, None), seconds(None, rate)], [20, 100, 200]);
    }
}
