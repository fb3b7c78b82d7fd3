//! `dohle rebalance`, and the reassignment loop that it shares with the other commands that move partitions.
//!
//! The loop moves a few partitions at a time and replans from the current assignment as they end. The commands are
//! therefore safe to interrupt: the cluster completes the reassignments in progress, and a rerun does the rest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::disk_moves::{DiskRebalance, WithDisks};
use super::dry_run::DryRun;
use super::target::AdminClient;
use super::throttle::Throttle;
use super::{join_ids, render};
use crate::base::error::{HintedError, format_hint};
use crate::cli_core::console::{Console, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::logs_client::LogsClient;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::partitions_client::PartitionsClient;
use crate::grpc::admin::{
    Condition, DescribeLogsRequest, ListNodesRequest, ListPartitionsRequest, Node as Broker, Partition, PartitionSize,
    PlanReplicationRequest, PlanRequest, ReassignRequest, Reassignment, RejectedReassignment,
};
use crate::grpc::limits::{MAX_PEER_MESSAGE_BYTES, MAX_REBALANCE_SIZES};

/// The interval between polls for reassignments in progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// While the same moves are running, a new plan only finds those that are stuck. A plan can take seconds on a large
/// cluster, so the next one waits this many times as long as the last one took.
const REPLAN_DELAY_FACTOR: u32 = 20;

/// The assumed copy rate of an unthrottled broker in bytes per second, roughly that of a 1 Gbit/s link.
const ASSUMED_RATE: u64 = 100_000_000;

/// The most moves in one request. This keeps the request below the size limit even with long topic names.
const MOVES_PER_REQUEST: usize = 500;

/// As in Kafka, a move overwrites the order of the replicas when it starts, so a cancellation cannot restore it.
const REORDERING_NOTE: &str = "\
note: the replicas keep the order of the cancelled move, so preferred leaders may have changed
hint: to choose one, run `dohle partition move TOPIC-N --replicas NODES` with that node first
";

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

--throttle also applies to the moves that are already running, to moves between disks, and to rebuilds while partitions
move between brokers. It is stored with each move, so it ends with that move even if this command is killed, and it
changes no setting.

Examples:
  dohle rebalance apply
  dohle rebalance apply --throttle 50MB/s
  dohle rebalance apply --at-once 5")]
    Apply {
        #[command(flatten)]
        limit: MoveLimit,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Cancel all reassignments in progress, and keep those partitions on their previous brokers
    #[command(after_help = "\
This also stops a command that is waiting for those moves. Finished moves are not undone. Exits with status 5 if a move
cannot be cancelled, because the partition now depends on its new replica.

Examples:
  dohle rebalance cancel --dry-run
  dohle rebalance cancel")]
    Cancel {
        #[command(flatten)]
        dry_run: DryRun,
    },
}

/// What a series of reassignments should achieve.
#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    /// Balance the brokers or, if any are given, move all replicas off them.
    Balance { brokers_to_empty: &'a [i32] },
    ReplicationFactor {
        topic: &'a str,
        replicas: u32,
        /// Whether the operator has agreed to delete replicas.
        may_lower: bool,
    },
}

const BALANCE: Goal<'static> = Goal::Balance { brokers_to_empty: &[] };

/// A topic name and a partition index.
type PartitionKey = (String, i32);

/// The replicas to which partitions are moving.
type Targets = BTreeMap<PartitionKey, Vec<i32>>;

/// The limits on the number and the traffic of partition reassignments.
#[derive(Args, Clone, Copy)]
pub(crate) struct MoveLimit {
    /// Maximum number of partitions to move concurrently
    #[arg(long, value_name = "PARTITIONS", default_value_t = Self::default().at_once)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) at_once: u32,
    #[command(flatten)]
    throttle: Throttle,
}

impl Default for MoveLimit {
    fn default() -> Self {
        Self { at_once: 50, throttle: Throttle::default() }
    }
}

/// The output of `dohle rebalance plan`.
#[derive(Serialize)]
struct RebalancePlan {
    moves: Vec<PlannedMove>,
    bytes: u64,
    /// The estimated duration of the plan: the longest time that any broker needs to send or receive its data.
    estimated_seconds: u64,
    /// The number of partitions that are already moving. The plan assumes that their moves will finish.
    in_progress: usize,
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

/// The output of `dohle rebalance cancel`.
#[derive(Serialize)]
struct CancelResult {
    cancelled: usize,
}

pub(super) async fn run(
    command: RebalanceCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    match command {
        RebalanceCommand::Plan => preview(BALANCE, MoveLimit::default(), DryRun::default(), admin, output).await,
        RebalanceCommand::Cancel { dry_run } => cancel(dry_run, admin, output).await,
        RebalanceCommand::Apply { limit, dry_run } if dry_run.is_set() => {
            preview(BALANCE, limit, dry_run, admin, output).await
        }
        RebalanceCommand::Apply { limit, .. } => {
            let sizes = fetch_sizes(admin).await.unwrap_or_else(|error| {
                console.eprintln(&format!("warning: partition sizes are unavailable: {}", HintedError::from(error)));
                Sizes::new()
            });
            let first_plan = fetch_plan(admin, BALANCE, &sizes).await?;
            let mut progress = Progress::new(console, output);
            let moved = reassign(admin, &[], first_plan, limit, &mut progress).await?;
            let disks = DiskRebalance::apply(admin, limit.throttle, &mut |line: &str| progress.report(line)).await?;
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
pub(super) async fn preview(
    goal: Goal<'_>,
    limit: MoveLimit,
    dry_run: DryRun,
    admin: &AdminClient,
    output: Output,
) -> Result<String, CliError> {
    let sizes = fetch_sizes(admin).await?;
    let in_progress = list_moving(admin, goal).await?.len();
    let plan = fetch_plan(admin, goal, &sizes).await?;
    if dry_run.is_set() {
        submit_moves(admin, &plan, limit.throttle, true).await?;
    }
    let moves: Vec<PlannedMove> = plan.into_iter().map(|m| PlannedMove::new(m, &sizes)).collect();
    let mut nodes = admin.call(NodesClient::new(admin.channel()).list(ListNodesRequest {})).await?.nodes;
    let lower = |rate: Option<u64>| rate.into_iter().chain(limit.throttle.bytes_per_second()).min();
    for node in &mut nodes {
        node.leader_throttled_rate = lower(node.leader_throttled_rate);
        node.follower_throttled_rate = lower(node.follower_throttled_rate);
    }
    let plan = RebalancePlan { in_progress, ..RebalancePlan::new(moves, &nodes) };
    if !matches!(goal, Goal::Balance { brokers_to_empty: [] }) {
        return Ok(render(&plan, output, |plan| format_plan(plan, goal)));
    }
    let disks = DiskRebalance::plan(admin).await?;
    let text = disks.format_plan(format_plan(&plan, goal), !plan.moves.is_empty() || in_progress > 0);
    Ok(render(&WithDisks { brokers: plan, disks }, output, |_| text))
}

async fn cancel(dry_run: DryRun, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let to_request = |it: Partition| Reassignment { topic: it.topic, partition: it.partition, ..Default::default() };
    let moving: Vec<_> = list_moving(admin, BALANCE).await?.into_iter().map(to_request).collect();
    let template = ReassignRequest { cancel: true, validate_only: dry_run.is_set(), ..Default::default() };
    let mut rejected = submit(admin, &moving, &template).await?;
    let cancelled = moving.len().saturating_sub(rejected.len());

    // A move that has finished in the meantime is rejected too, but leaves nothing to cancel.
    let left: BTreeSet<_> = list_moving(admin, BALANCE).await?.into_iter().map(|m| (m.topic, m.partition)).collect();
    rejected.retain(|it| left.contains(&(it.topic.clone(), it.partition)));
    let verb = if dry_run.is_set() { "would cancel" } else { "cancelled" };
    if let Some(RejectedReassignment { topic, partition, reason }) = rejected.first() {
        let count = rejected.len();
        let message = format!("{verb} {cancelled} move(s), but not {count}, such as {topic}-{partition}: {reason}");
        return Err(CliError::refused(message).with_hint(format!("run `dohle explain partition {topic}-{partition}`")));
    }
    Ok(render(&CancelResult { cancelled }, output, |_| match cancelled {
        0 => "no partition is moving\n".to_owned(),
        _ => format!("{verb} {cancelled} move(s)\n{REORDERING_NOTE}"),
    }))
}

/// Validates the moves that would empty a broker. Returns the number of its replicas that would leave it or are already
/// leaving it.
pub(super) async fn validate_emptying(admin: &AdminClient, broker: i32) -> Result<u64, CliError> {
    let moving = list_moving(admin, BALANCE).await?;
    let plan = fetch_plan(admin, Goal::Balance { brokers_to_empty: &[broker] }, &Sizes::new()).await?;
    submit_moves(admin, &plan, Throttle::default(), true).await?;
    let planned = plan.iter().filter(|m| m.before.contains(&broker) && !m.replicas.contains(&broker));
    let mut leaving: BTreeSet<_> = planned.map(|m| (&m.topic, m.partition)).collect();
    leaving.extend(moving.iter().filter(|m| m.removing.contains(&broker)).map(|m| (&m.topic, m.partition)));
    Ok(leaving.len() as u64)
}

/// Fails if the cluster cannot plan the moves for `goal`, so that an impossible change gets no confirmation prompt.
pub(super) async fn check_goal(admin: &AdminClient, goal: Goal<'_>) -> Result<(), CliError> {
    fetch_plan(admin, goal, &Sizes::new()).await.map(drop)
}

/// Balances the brokers, or empties `brokers_to_empty` if there are any.
pub(super) async fn reassign(
    admin: &AdminClient,
    brokers_to_empty: &[i32],
    first_plan: Vec<Reassignment>,
    limit: MoveLimit,
    progress: &mut Progress<'_>,
) -> Result<RebalanceResult, CliError> {
    execute(admin, Goal::Balance { brokers_to_empty }, first_plan, limit, progress).await
}

/// Executes `first_plan`, then requests and executes further plans until no moves remain.
pub(super) async fn execute(
    admin: &AdminClient,
    goal: Goal<'_>,
    mut first_plan: Vec<Reassignment>,
    limit: MoveLimit,
    progress: &mut Progress<'_>,
) -> Result<RebalanceResult, CliError> {
    // The moves that are already running count as this command's, because it waits for them.
    let adopted = list_running(admin, goal).await?;
    if let Some(throttle) = limit.throttle.bytes_per_second() {
        // A move that has ended since it was listed is rejected, which does no harm.
        submit(admin, &adopted, &ReassignRequest { throttle, ..Default::default() }).await?;
    }
    let mut running = to_targets(adopted);
    let mut started: BTreeSet<PartitionKey> = running.keys().cloned().collect();
    let mut has_failed = false;
    loop {
        // Plan first. A move that is cancelled before the plan is made is then noticed, and is not started again.
        let planning_start = Instant::now();
        let mut plan = fetch_plan(admin, goal, &Sizes::new()).await?;
        let planning_time = planning_start.elapsed();
        let current = to_targets(list_running(admin, goal).await?);
        let moving: BTreeSet<PartitionKey> = current.keys().cloned().collect();
        let mut ended = std::mem::replace(&mut running, current);
        ended.retain(|key, _| !moving.contains(key));
        check_ended_moves(admin, &ended).await?;
        ensure_confirmed(goal, &plan, &moving)?;

        // Keep following `first_plan`, because replanning midway would undo a half-finished replica swap. Switch to the
        // new plan only if a move is stuck, which shows as the new plan listing a partition that is still moving.
        let is_stuck = plan.iter().any(|m| moving.contains(&key_of(m)));
        first_plan.retain(|m| !is_stuck && !started.contains(&key_of(m)));
        if !first_plan.is_empty() {
            plan.clone_from(&first_plan);
        }
        if moving.is_empty() && plan.is_empty() {
            // A plan leaves out the partitions that were moving when it was made, so it is final only if none was.
            if !ended.is_empty() {
                continue;
            }
            return Ok(RebalanceResult { partitions: started.len() });
        }
        progress.report(&progress_bar(started.difference(&moving).count(), moving.len(), plan.len()));

        let next = next_moves(plan, &moving, limit);
        started.extend(next.iter().map(key_of));
        let result = submit_moves(admin, &next, limit.throttle, false).await;
        match result {
            // The plan may be stale because the cluster has changed, so retry once with a new plan.
            Err(_) if !std::mem::replace(&mut has_failed, true) => {
                first_plan.clear();
                running.retain(|key, _| !next.iter().any(|m| key_of(m) == *key));
            }
            Err(error) => return Err(error),
            Ok(()) => {
                has_failed = false;
                running.extend(to_targets(next));
            }
        }

        let waiting_start = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let listed = to_targets(list_running(admin, goal).await?);
            if is_plan_due(&running, &listed, waiting_start.elapsed(), planning_time) {
                break;
            }
        }
    }
}

/// Returns whether to plan again, given the moves that were running after the last plan and those that are running now.
fn is_plan_due(before: &Targets, now: &Targets, waited: Duration, planning_time: Duration) -> bool {
    now.is_empty() || now != before || waited >= planning_time * REPLAN_DELAY_FACTOR
}

fn key_of(planned: &Reassignment) -> PartitionKey {
    (planned.topic.clone(), planned.partition)
}

fn to_targets(moves: Vec<Reassignment>) -> Targets {
    moves.into_iter().map(|m| ((m.topic, m.partition), m.replicas)).collect()
}

/// Lists the moves in progress, in a form in which they can be submitted again.
async fn list_running(admin: &AdminClient, goal: Goal<'_>) -> Result<Vec<Reassignment>, CliError> {
    let to_move = |it: Partition| {
        let replicas = it.replicas.iter().copied().filter(|node| !it.removing.contains(node)).collect();
        Reassignment { topic: it.topic, partition: it.partition, before: it.replicas, replicas }
    };
    Ok(list_moving(admin, goal).await?.into_iter().map(to_move).collect())
}

/// Fails if a move has ended without reaching its target. The next plan would otherwise start it again, and so defeat
/// `dohle rebalance cancel`.
async fn check_ended_moves(admin: &AdminClient, ended: &Targets) -> Result<(), CliError> {
    let topics: BTreeSet<&str> = ended.keys().map(|(topic, _)| topic.as_str()).collect();
    for topic in topics {
        // The topic may have been deleted, or be hidden from the caller. Any other error also fails the next call.
        let partitions = list_partitions(admin, Some(topic), Condition::Any).await.unwrap_or_default();
        for partition in partitions.iter().filter(|it| it.adding.is_empty() && it.removing.is_empty()) {
            if let Some(target) = ended.get(&(topic.to_owned(), partition.partition)) {
                ensure_arrived(partition, target)?;
            }
        }
    }
    Ok(())
}

/// Fails if the plan deletes replicas without the operator's consent. Another command may have added them since this
/// one checked whether it needs a confirmation.
fn ensure_confirmed(goal: Goal<'_>, plan: &[Reassignment], moving: &BTreeSet<PartitionKey>) -> Result<(), CliError> {
    let Goal::ReplicationFactor { replicas, may_lower: false, .. } = goal else { return Ok(()) };

    // The replicas of a moving partition include both the old and the new ones, so their number is too high.
    let lowering = plan.iter().find(|m| m.replicas.len() < m.before.len() && !moving.contains(&key_of(m)));
    let Some(Reassignment { topic, partition, before, .. }) = lowering else { return Ok(()) };
    let message = format!("{topic}-{partition} now has {} replicas, so no further moves were started", before.len());
    let hint = format!("to delete all but {replicas} of them, run the command again and confirm that");
    Err(CliError::refused(message).with_hint(hint))
}

/// Fails unless a partition whose move has ended is on the `target` brokers.
pub(super) fn ensure_arrived(partition: &Partition, target: &[i32]) -> Result<(), CliError> {
    let Partition { topic, partition: index, replicas, .. } = partition;
    if replicas.len() == target.len() && target.iter().all(|node| replicas.contains(node)) {
        return Ok(());
    }
    let message = format!("the move of {topic}-{index} was cancelled or replaced, so no further moves were started");
    Err(CliError::failed(message).with_hint("run the same command again to resume"))
}

/// Selects the moves to submit from `plan`: those of partitions already moving, plus new ones up to `limit`.
fn next_moves(plan: Vec<Reassignment>, moving: &BTreeSet<PartitionKey>, limit: MoveLimit) -> Vec<Reassignment> {
    let (mut next, new): (Vec<_>, Vec<_>) = plan.into_iter().partition(|m| moving.contains(&key_of(m)));

    // The moves that only reorder replicas come last. They copy nothing, and the planner needs them to start together.
    let free = (limit.at_once as usize).saturating_sub(moving.len());
    let only_reorders =
        |m: &Reassignment| m.before.len() == m.replicas.len() && m.replicas.iter().all(|node| m.before.contains(node));
    let count = if new.iter().filter(|m| !only_reorders(m)).count() > free { free } else { new.len() };
    next.extend(new.into_iter().take(count));
    next
}

fn progress_bar(done: usize, moving: usize, waiting: usize) -> String {
    let total = done + moving + waiting;
    let filled = "#".repeat(BAR_WIDTH * done / total.max(1));
    format!("[{filled:.<BAR_WIDTH$}] {done}/{total} partitions moved, {moving} in progress")
}

async fn fetch_plan(admin: &AdminClient, goal: Goal<'_>, sizes: &Sizes) -> Result<Vec<Reassignment>, CliError> {
    let brokers_to_empty = match goal {
        Goal::Balance { brokers_to_empty } => brokers_to_empty,
        Goal::ReplicationFactor { topic, replicas, .. } => {
            let request = PlanReplicationRequest { topic: topic.to_owned(), replicas };
            return admin.call_stream(PartitionsClient::new(admin.channel()).plan_replication(request)).await;
        }
    };
    let sizes = sizes.clone().into_iter().map(|((topic, partition), bytes)| PartitionSize { topic, partition, bytes });
    let mut sizes: Vec<_> = sizes.collect();
    sizes.sort_by_key(|size| Reverse(size.bytes));
    sizes.truncate(MAX_REBALANCE_SIZES);
    let request = PlanRequest { brokers_to_empty: brokers_to_empty.to_vec(), sizes };
    admin.call_stream(PartitionsClient::new(admin.channel()).plan(request)).await
}

/// Lists the moving partitions that concern `goal`. Balancing concerns all of them.
async fn list_moving(admin: &AdminClient, goal: Goal<'_>) -> Result<Vec<Partition>, CliError> {
    let topic = match goal {
        Goal::Balance { .. } => None,
        Goal::ReplicationFactor { topic, .. } => Some(topic),
    };
    list_partitions(admin, topic, Condition::Reassigned).await
}

pub(super) async fn list_partitions(
    admin: &AdminClient,
    topic: Option<&str>,
    condition: Condition,
) -> Result<Vec<Partition>, CliError> {
    let request = ListPartitionsRequest { topic: topic.map(str::to_owned), condition: condition.into() };
    admin.call_stream(PartitionsClient::new(admin.channel()).list(request)).await
}

/// Starts or validates moves, and fails if any of them is rejected.
pub(super) async fn submit_moves(
    admin: &AdminClient,
    moves: &[Reassignment],
    throttle: Throttle,
    validate_only: bool,
) -> Result<(), CliError> {
    let throttle = throttle.bytes_per_second().unwrap_or(0);
    let rejected = submit(admin, moves, &ReassignRequest { throttle, validate_only, ..Default::default() }).await?;
    let Some(RejectedReassignment { topic, partition, reason }) = rejected.first() else { return Ok(()) };
    let error = CliError::failed(format!("failed to move {topic}-{partition}: {reason}"));
    Err(error.with_hint(format!("run `dohle topic describe {topic}`")))
}

/// Sends `moves` in as many copies of the request `template` as they need, and returns those that were rejected.
async fn submit(
    admin: &AdminClient,
    moves: &[Reassignment],
    template: &ReassignRequest,
) -> Result<Vec<RejectedReassignment>, CliError> {
    let mut rejected = Vec::new();
    for chunk in moves.chunks(MOVES_PER_REQUEST) {
        let request = ReassignRequest { partitions: chunk.to_vec(), ..template.clone() };
        rejected.extend(admin.call(PartitionsClient::new(admin.channel()).reassign(request)).await?.rejected);
    }
    Ok(rejected)
}

type Sizes = BTreeMap<PartitionKey, u64>;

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
        Self { bytes: moves.iter().map(|m| m.bytes).sum(), estimated_seconds, moves, in_progress: 0 }
    }
}

fn format_plan(plan: &RebalancePlan, goal: Goal<'_>) -> String {
    let RebalancePlan { moves, bytes, estimated_seconds: seconds, in_progress } = plan;
    let (command, reached) = match goal {
        Goal::Balance { .. } => ("dohle rebalance apply".to_owned(), "the cluster is already balanced".to_owned()),
        Goal::ReplicationFactor { topic, replicas, .. } => (
            format!("dohle topic set-replication-factor {topic} {replicas}"),
            format!("topic {topic} already has replication factor {replicas}"),
        ),
    };
    let running =
        if *in_progress > 0 { format!("{in_progress} partition(s) are still moving\n") } else { String::new() };
    if moves.is_empty() && *in_progress == 0 {
        return format!("{reached}\n");
    }
    if moves.is_empty() {
        let hint = format_hint(&format!("run `{command}` to wait for them, or `dohle rebalance cancel` to stop them"));
        return format!("{running}no further moves are planned until they have finished{hint}\n");
    }
    let mut table = TextTable::new(["PARTITION", "CURRENT-REPLICAS", "NEW-REPLICAS", "TO-COPY"]);
    for PlannedMove { topic, partition, before, replicas, bytes } in moves {
        table.push([format!("{topic}-{partition}"), join_ids(before), join_ids(replicas), format_mb(*bytes)]);
    }
    let count = moves.len();
    let copied = format_mb(*bytes);
    let assumed = ASSUMED_RATE / 1_000_000;
    let (time, unit) = if *seconds < 120 { ((*seconds).max(1), 's') } else { (seconds.div_ceil(60), 'm') };
    let hint = format_hint(&format!("run `{command}` to execute this plan"));
    format!(
        "{}\n{running}{count} partition(s) to move, {copied} to copy, about {time}{unit} (assuming {assumed} MB/s \
         where no throttle is set){hint}\n",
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
        assert_eq!(next_moves(planned, &moving, MoveLimit { at_once: 1, ..Default::default() }), [to_node_3(1, 2)]);
    }

    #[test]
    fn moves_that_only_reorder_replicas_start_together_with_the_last_copy() {
        let reorder = |partition| Reassignment { before: vec![1, 3], replicas: vec![3, 1], ..to_node_3(partition, 1) };
        let planned = [to_node_3(0, 1), to_node_3(1, 1), reorder(2), reorder(3)];
        let limit = MoveLimit { at_once: 1, ..Default::default() };
        assert_eq!(next_moves(planned.to_vec(), &BTreeSet::new(), limit), planned[..1]);
        assert_eq!(next_moves(planned[1..].to_vec(), &BTreeSet::new(), limit), planned[1..]);
    }

    #[test]
    fn a_slow_plan_is_repeated_at_once_only_if_the_running_moves_have_changed() {
        let two = to_targets(vec![to_node_3(0, 1), to_node_3(1, 2)]);
        let one = to_targets(vec![to_node_3(0, 1)]);
        let planning_time = Duration::from_secs(2);
        assert!(!is_plan_due(&two, &two, POLL_INTERVAL, planning_time));
        assert!(is_plan_due(&two, &two, Duration::from_secs(60), planning_time));
        assert!(is_plan_due(&two, &one, POLL_INTERVAL, planning_time));
        assert!(is_plan_due(&Targets::new(), &Targets::new(), POLL_INTERVAL, planning_time));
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
