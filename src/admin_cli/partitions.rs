//! `dohle partition move|elect`, and `dohle topic set-replication-factor`.

use std::collections::{BTreeMap, BTreeSet};

use clap::{ArgGroup, Args, Subcommand};
use serde::Serialize;
use tokio::time::sleep;

use super::dry_run::DryRun;
use super::rebalance::{self, Goal, MoveLimit, POLL_INTERVAL, Progress, list_partitions};
use super::target::{AdminClient, id_or_none, join_ids, render};
use super::throttle::Throttle;
use super::topic_views::parse_topic_name;
use crate::cli_core::console::{Console, Output};
use crate::cli_core::error::CliError;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::partitions_client::PartitionsClient;
use crate::grpc::admin::{
    Condition, ElectReply, ElectRequest, Election, ListNodesRequest, NodeState, Partition, PartitionName, Reassignment,
};
use crate::grpc::limits::MAX_ELECTIONS_PER_REQUEST;
use crate::metadata::partitions::MAX_REPLICAS;

#[derive(Subcommand)]
pub(crate) enum PartitionCommand {
    /// Move one partition to other brokers, or change its preferred leader
    #[command(after_help = "\
The partition stays available. Ctrl-C stops the command but not the move; `dohle rebalance cancel` stops the move.

Examples:
  dohle partition move orders-3 --replicas 1,2,4
  dohle partition move orders-3 --replicas 1,2,4 --throttle 50MB/s")]
    Move(MoveArgs),
    /// Return partitions to their preferred leaders, or force leaders on partitions that have none
    #[command(after_help = "\
Exits with status 1 if a partition needs an election but cannot get its leader.

Examples:
  dohle partition elect --all
  dohle partition elect --topic orders
  dohle partition elect orders-3 --unclean --dry-run  # Show what an unclean election may lose")]
    Elect(ElectArgs),
}

#[derive(Args)]
pub(crate) struct MoveArgs {
    /// Topic name and partition number, such as orders-3
    #[arg(value_name = "TOPIC-N", value_parser = parse_partition)]
    partition: PartitionName,
    /// Ids of the brokers that should have the partition, with the preferred leader first
    #[arg(long, value_name = "NODES", value_delimiter = ',', required = true)]
    replicas: Vec<i32>,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    dry_run: DryRun,
    /// Accept a lower replication factor without a confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args)]
#[command(group(ArgGroup::new("selection").required(true).args(["partitions", "topic", "all"])))]
pub(crate) struct ElectArgs {
    /// Topic names and partition numbers, such as orders-3
    #[arg(value_name = "TOPIC-N", value_parser = parse_partition)]
    partitions: Vec<PartitionName>,
    /// Select all partitions of this topic
    #[arg(long, value_parser = parse_topic_name)]
    topic: Option<String>,
    /// Select all partitions
    #[arg(long)]
    all: bool,
    /// Elect the most complete running replica of each partition that has no leader, even if records are lost
    #[arg(long)]
    unclean: bool,
    #[command(flatten)]
    dry_run: DryRun,
    /// Accept the loss of records without a confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args)]
#[command(after_help = "\
New replicas go to racks that the partition does not use yet. The topic stays available. It is safe to press Ctrl-C and
rerun. Exits with status 5 if there are too few brokers, or if min.insync.replicas is set to more than N.
A lower factor deletes replicas, so it needs confirmation, or --yes in a script.

Examples:
  dohle topic set-replication-factor orders 3 --dry-run
  dohle topic set-replication-factor orders 3 --throttle 50MB/s")]
pub(crate) struct ReplicationFactorArgs {
    /// Name of the topic
    #[arg(value_parser = parse_topic_name)]
    topic: String,
    /// Number of replicas that each partition should have
    #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(1..=MAX_REPLICAS as i64))]
    replicas: u32,
    #[command(flatten)]
    limit: MoveLimit,
    #[command(flatten)]
    dry_run: DryRun,
    /// Accept a lower replication factor without a confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

/// The output of `dohle topic set-replication-factor`.
#[derive(Serialize)]
struct ReplicationFactorResult<'a> {
    topic: &'a str,
    replication_factor: u32,
    /// The number of partitions whose replicas have changed.
    partitions: usize,
}

fn parse_partition(text: &str) -> Result<PartitionName, &'static str> {
    let expected = "expected TOPIC-N, such as orders-3";
    let (topic, index) = text.rsplit_once('-').ok_or(expected)?;
    let partition = index.parse().map_err(|_| expected)?;
    Ok(PartitionName { topic: parse_topic_name(topic)?, partition })
}

pub(super) async fn run(
    command: PartitionCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    match command {
        PartitionCommand::Move(args) => move_partition(args, admin, output, console).await,
        PartitionCommand::Elect(args) => elect(args, admin, output, console).await,
    }
}

pub(super) async fn set_replication_factor(
    ReplicationFactorArgs { topic, replicas, limit, dry_run, yes }: ReplicationFactorArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut goal = Goal::ReplicationFactor { topic: &topic, replicas, may_lower: yes };
    if dry_run.is_set() {
        return rebalance::preview(goal, limit, dry_run, admin, output).await;
    }
    let partitions = list_partitions(admin, Some(&topic), Condition::Any).await?;
    let present = partitions.iter().map(|it| it.replicas.len() - it.adding.len()).max().unwrap_or(0);
    if (replicas as usize) < present {
        rebalance::check_goal(admin, goal).await?;
        let warning = format!("topic {topic} has {present} replicas, and all but {replicas} would be deleted");
        console.confirm_always(&warning, yes)?;
        goal = Goal::ReplicationFactor { topic: &topic, replicas, may_lower: true };
    }
    let moved = rebalance::execute(admin, goal, Vec::new(), limit, &mut Progress::new(console, output)).await?;
    let result = ReplicationFactorResult { topic: &topic, replication_factor: replicas, partitions: moved.partitions };
    Ok(render(&result, output, |result| match result.partitions {
        0 => format!("topic {topic} already has replication factor {replicas}\n"),
        count => format!("changed {count} partition(s); topic {topic} has replication factor {replicas}\n"),
    }))
}

async fn move_partition(
    MoveArgs { partition: name, replicas, throttle, dry_run, yes }: MoveArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let label = format!("{}-{}", name.topic, name.partition);
    let Partition { replicas: before, adding, .. } = fetch_partition(admin, &name).await?;
    let present = before.len() - adding.len();
    ensure_active(admin, replicas.iter().copied().filter(|node| !before.contains(node))).await?;
    let change = Reassignment { topic: name.topic.clone(), partition: name.partition, before, replicas };
    let moves = std::slice::from_ref(&change);

    // A user may mean `--replicas 3` as a number of replicas, but it would delete all copies except that on node 3.
    if change.replicas.len() < present && !dry_run.is_set() {
        rebalance::submit_moves(admin, moves, throttle, true).await?;
        let nodes = join_ids(&change.replicas);
        let warning = format!("{label} has {present} replicas, and would be only on node(s) {nodes}");
        console.confirm_always(&warning, yes)?;
    }
    rebalance::submit_moves(admin, moves, throttle, dry_run.is_set()).await?;

    let route = format!("{label} from {} to {}", join_ids(&change.before), join_ids(&change.replicas));
    if dry_run.is_set() {
        return Ok(render(&change, output, |_| format!("would move {route}\n")));
    }
    let mut progress = Progress::new(console, output);
    loop {
        let current = fetch_partition(admin, &name).await?;
        if current.adding.is_empty() && current.removing.is_empty() {
            rebalance::ensure_arrived(&current, &change.replicas)?;
            return Ok(render(&change, output, |_| format!("moved {route}\n")));
        }
        let behind: Vec<i32> = change.replicas.iter().copied().filter(|node| !current.isr.contains(node)).collect();
        progress.report(&format!("moving {label}: waiting for node(s) {} to catch up", join_ids(&behind)));
        sleep(POLL_INTERVAL).await;
    }
}

/// Fails unless all `nodes` are active brokers. A move to any other node would wait for as long as that node is away.
async fn ensure_active(admin: &AdminClient, mut nodes: impl Iterator<Item = i32>) -> Result<(), CliError> {
    let known = admin.call(NodesClient::new(admin.channel()).list(ListNodesRequest {})).await?.nodes;
    let is_active =
        |id: i32| known.iter().any(|it| it.node_id == id && it.is_broker && it.state() == NodeState::Active);
    let Some(node) = nodes.find(|node| !is_active(*node)) else { return Ok(()) };
    let message = format!("node {node} is not an active broker, so it cannot receive a replica");
    Err(CliError::refused(message).with_hint("run `dohle node list`"))
}

async fn fetch_partition(admin: &AdminClient, name: &PartitionName) -> Result<Partition, CliError> {
    let partitions = list_partitions(admin, Some(&name.topic), Condition::Any).await?;
    partitions.into_iter().find(|it| it.partition == name.partition).ok_or_else(|| no_such_partition(name))
}

fn no_such_partition(PartitionName { topic, partition }: &PartitionName) -> CliError {
    let error = CliError::not_found(format!("topic {topic} has no partition {partition}"));
    error.with_hint(format!("run `dohle topic describe {topic}`"))
}

async fn elect(
    args: ElectArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let needs_election = |partition: &Partition| {
        if args.unclean { partition.leader.is_none() } else { partition.leader != partition.replicas.first().copied() }
    };
    let selected = select(&args, admin).await?.into_iter().filter(needs_election);
    let mut names: Vec<_> = selected.map(|it| PartitionName { topic: it.topic, partition: it.partition }).collect();

    let is_dry_run = args.dry_run.is_set();
    let mut elections = Vec::new();
    if args.unclean || is_dry_run {
        elections = submit_elections(admin, &names, args.unclean, true, &mut Progress::default()).await?;
    }
    if args.unclean && !is_dry_run {
        // Only the partitions that the warning names are elected, even if others have become electable since.
        let (possible, others): (Vec<_>, Vec<_>) = elections.into_iter().partition(|it| it.is_elected);
        if !possible.is_empty() {
            console.confirm_always(&format_warning(&possible), args.yes)?;
        }
        names = possible.into_iter().map(|it| PartitionName { topic: it.topic, partition: it.partition }).collect();
        elections = others;
    }
    if !is_dry_run {
        let mut progress = Progress::new(console, output);
        elections.extend(submit_elections(admin, &names, args.unclean, false, &mut progress).await?);
    }

    let reply = ElectReply { elections };
    let report = render(&reply, output, |reply| format_elections(&reply.elections, args.unclean, is_dry_run));
    let failures: Vec<_> = reply.elections.iter().filter(|it| it.error.is_some()).collect();
    let Some(Election { topic, partition, .. }) = failures.first() else { return Ok(report) };
    console.print_report(&report);
    let error = CliError::failed(format!("{} partition(s) cannot get the requested leader", failures.len()));
    Err(error.with_hint(format!("run `dohle explain partition {topic}-{partition}`")))
}

/// Fetches the partitions that the arguments select.
async fn select(args: &ElectArgs, admin: &AdminClient) -> Result<Vec<Partition>, CliError> {
    if args.all || args.topic.is_some() {
        return list_partitions(admin, args.topic.as_deref(), Condition::Any).await;
    }
    let mut by_topic: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    for name in &args.partitions {
        by_topic.entry(name.topic.as_str()).or_default().insert(name.partition);
    }
    let mut selected = Vec::new();
    for (topic, mut wanted) in by_topic {
        let partitions = list_partitions(admin, Some(topic), Condition::Any).await?;
        selected.extend(partitions.into_iter().filter(|it| wanted.remove(&it.partition)));
        if let Some(partition) = wanted.pop_first() {
            return Err(no_such_partition(&PartitionName { topic: topic.to_owned(), partition }));
        }
    }
    Ok(selected)
}

async fn submit_elections(
    admin: &AdminClient,
    names: &[PartitionName],
    unclean: bool,
    validate_only: bool,
    progress: &mut Progress<'_>,
) -> Result<Vec<Election>, CliError> {
    let mut elections = Vec::new();
    for chunk in names.chunks(MAX_ELECTIONS_PER_REQUEST) {
        if names.len() > chunk.len() {
            progress.report(&format!("ran {} of {} elections", elections.len(), names.len()));
        }
        let request = ElectRequest { partitions: chunk.to_vec(), unclean, validate_only };
        elections.extend(admin.call(PartitionsClient::new(admin.channel()).elect(request)).await?.elections);
    }
    Ok(elections)
}

fn format_warning(elections: &[Election]) -> String {
    let mut warning = "an unclean election can lose acknowledged records, and their offsets are used again".to_owned();
    for election in elections {
        warning += &format!("\n  {}-{} loses {}", election.topic, election.partition, election.risk());
    }
    warning
}

/// The advice that follows an unclean election. Not every client validates the offset that it resumes at (KIP-320).
const CONSUMERS_NOTE: &str = "\
warning: a group that has committed past the first lost offset can skip the new records that reuse those offsets
hint: stop such a group, and run `dohle group reset GROUP --topic TOPIC:PARTITION --to-offset FIRST_LOST --execute`
";

fn format_elections(elections: &[Election], unclean: bool, is_dry_run: bool) -> String {
    let mut text = String::new();
    for election in elections {
        let name = format!("{}-{}", election.topic, election.partition);
        let leader = id_or_none(election.leader);
        let risk = election.risk();
        text += &match &election.error {
            Some(error) => format!("cannot elect a leader for {name}: {error}\n"),
            None if !election.is_elected => continue,
            None if is_dry_run && unclean => format!("would elect a leader for {name}, which loses {risk}\n"),
            None if is_dry_run => format!("would return {name} to its preferred leader\n"),
            None if unclean => format!("elected node {leader} as the leader of {name}, which loses {risk}\n"),
            None => format!("elected node {leader} as the leader of {name}\n"),
        };
    }
    if text.is_empty() {
        let leader = if unclean { "a leader" } else { "its preferred leader" };
        return format!("each selected partition already has {leader}\n");
    }
    if unclean && !is_dry_run && elections.iter().any(|election| election.is_elected) {
        text += CONSUMERS_NOTE;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_completed_unclean_election_names_the_groups_to_reset() {
        let advises_reset = |is_elected, unclean, is_dry_run| {
            let elections = [Election { is_elected, ..Default::default() }];
            format_elections(&elections, unclean, is_dry_run).contains("dohle group reset")
        };
        assert!(advises_reset(true, true, false));
        assert!(!advises_reset(true, true, true));
        assert!(!advises_reset(true, false, false));
        assert!(!advises_reset(false, true, false));
    }
}
