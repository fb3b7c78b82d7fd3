//! Partitions that move: `dohle rebalance`, and how `dohle node drain` empties a node.
//!
//! A few partitions move at a time, and each look makes a new plan from what is. So these commands can be stopped at
//! any moment; what they have begun is finished by the cluster, and whoever runs them again goes on from there.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::time::sleep;

use super::kafka::{self, PATIENCE};
use super::target::{Failure, Node};
use super::{listed, shown};
use crate::base::World;
use crate::base::ids::NodeId;
use crate::base::limits::REBALANCE_SIZES_MAX;
use crate::cli::table::Table;
use crate::cli::{Console, Exit, Output};
use crate::client::{ClientError, Cluster};
use crate::rpc::admin::nodes_client::NodesClient;
use crate::rpc::admin::partitions_client::PartitionsClient;
use crate::rpc::admin::{
    Condition, ListNodesRequest, ListPartitionsRequest, Node as Broker, Partition, PartitionSize, PlanRequest,
    ReassignRequest, Reassignment,
};
use crate::wire::messages::describe_log_dirs::{DescribeLogDirsPartition, DescribeLogDirsRequest};

/// Between two looks at what still moves.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// How many bytes a broker without a throttle is taken to copy in a second: about what a link of 1 Gbit/s carries.
const ASSUMED_RATE: u64 = 100_000_000;

/// How many characters a progress bar has.
const BAR_WIDTH: usize = 20;

#[derive(Subcommand)]
pub(in crate::cli) enum RebalanceCommand {
    /// Which partitions would move for every broker to have its share, how much data that is, and how long it takes
    #[command(after_help = "Nothing is changed. A broker that has joined gets no old partitions until `apply`.

Examples:
  dohle rebalance plan
  dohle rebalance plan -o json | jq '.bytes, .seconds'")]
    Plan,
    /// Moves them, a few at a time, while clients go on
    #[command(after_help = "It can be stopped with Ctrl-C: what has begun to move is finished, the rest stays. Run \
it again to go on.
leader.replication.throttled.rate limits what each broker sends for this, follower.replication.throttled.rate what it \
receives.

Examples:
  dohle rebalance apply
  dohle rebalance apply --at-once 5")]
    Apply(Pace),
}

/// How much is done at a time.
#[derive(Args, Clone, Copy)]
pub(in crate::cli) struct Pace {
    /// How many partitions move at the same time
    #[arg(long, value_name = "PARTITIONS", default_value_t = Self::default().at_once)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) at_once: u32,
}

impl Default for Pace {
    fn default() -> Self {
        Self { at_once: 50 }
    }
}

/// What `apply` would do.
#[derive(Serialize)]
struct Plan {
    moves: Vec<Move>,
    bytes: u64,
    /// An estimate: how long the broker takes that has most to send or to receive.
    seconds: u64,
}

/// A partition that would move.
#[derive(Serialize)]
struct Move {
    topic: String,
    partition: i32,
    before: Vec<i32>,
    replicas: Vec<i32>,
    /// What is copied: its size, for each replica that is new.
    bytes: u64,
}

/// Tells people how far a long command is; programs get its answer only.
#[derive(Default)]
pub(super) struct Progress<'a> {
    console: Option<&'a mut Console>,
    told: String,
}

impl<'a> Progress<'a> {
    pub(super) fn new(console: &'a mut Console, output: Output) -> Self {
        Self { console: (output == Output::Table).then_some(console), told: String::new() }
    }

    /// Says a line that is not the one before.
    pub(super) fn tell(&mut self, line: &str) {
        if let Some(console) = self.console.as_mut().filter(|_| self.told != line) {
            console.complain(line);
            line.clone_into(&mut self.told);
        }
    }
}

/// How many partitions have moved.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct Moved {
    pub partitions: usize,
}

pub(super) async fn run(
    command: RebalanceCommand,
    node: &Node,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, Failure> {
    match command {
        RebalanceCommand::Plan => {
            let sizes = sizes(node, world).await?;
            let plan = planned(node, &[], &sizes).await?;
            let moves: Vec<Move> = plan.into_iter().map(|it| Move::of(it, &sizes)).collect();
            let nodes = node.answer(NodesClient::new(node.channel()).list(ListNodesRequest {})).await?.nodes;
            Ok(shown(&Plan::of(moves, &nodes), output, plan_text))
        }
        RebalanceCommand::Apply(pace) => {
            let sizes = sizes(node, world).await.unwrap_or_else(|failure| {
                console.complain(&format!("warning: balancing replica counts only: {}", failure.message));
                Sizes::new()
            });
            let first_plan = planned(node, &[], &sizes).await?;
            let moved = carry_out(node, &[], first_plan, pace, &mut Progress::new(console, output)).await?;
            let text = |moved: &Moved| match moved.partitions {
                0 => "every broker has its share already\n".to_owned(),
                some => format!("{some} partitions have moved; every broker has its share\n"),
            };
            Ok(shown(&moved, output, text))
        }
    }
}

/// Carries out `first_plan`, and then further plans until one is empty. Reports its progress.
pub(super) async fn carry_out(
    node: &Node,
    emptied: &[i32],
    mut first_plan: Vec<Reassignment>,
    pace: Pace,
    progress: &mut Progress<'_>,
) -> Result<Moved, Failure> {
    let (mut begun, mut has_failed) = (BTreeSet::new(), false);
    loop {
        let (moving, mut plan) = (moving(node).await?, planned(node, emptied, &Sizes::new()).await?);
        let moving: BTreeSet<_> = moving.into_iter().map(|it| (it.topic, it.partition)).collect();
        // A new plan would undo an exchange that is half done, so it takes over early only if a move is stuck.
        let is_stuck = plan.iter().any(|it| moving.contains(&(it.topic.clone(), it.partition)));
        first_plan.retain(|it| !is_stuck && !begun.contains(&(it.topic.clone(), it.partition)));
        if !first_plan.is_empty() {
            plan.clone_from(&first_plan);
        }
        if moving.is_empty() && plan.is_empty() {
            return Ok(Moved { partitions: begun.len() });
        }
        progress.tell(&bar(begun.difference(&moving).count(), moving.len(), plan.len()));
        let next = next_moves(plan, &moving, pace);
        begun.extend(next.iter().map(|it| (it.topic.clone(), it.partition)));
        match begin(node, next).await {
            // The cluster may have changed since the plan was made, so a new plan gets one more chance.
            Err(_) if !std::mem::replace(&mut has_failed, true) => first_plan.clear(),
            Err(failure) => return Err(failure),
            Ok(()) => has_failed = false,
        }
        sleep(LOOK_PAUSE).await;
    }
}

/// As many new moves as there is room for. Those that are stuck and planned anew need none: they have taken it.
fn next_moves(plan: Vec<Reassignment>, moving: &BTreeSet<(String, i32)>, pace: Pace) -> Vec<Reassignment> {
    let (mut next, new): (Vec<_>, Vec<_>) =
        plan.into_iter().partition(|it| moving.contains(&(it.topic.clone(), it.partition)));
    next.extend(new.into_iter().take((pace.at_once as usize).saturating_sub(moving.len())));
    next
}

fn bar(done: usize, moving: usize, waiting: usize) -> String {
    let all = done + moving + waiting;
    let filled = "#".repeat(BAR_WIDTH * done / all.max(1));
    format!("[{filled:.<BAR_WIDTH$}] {done} of {all} partitions have moved, {moving} are under way")
}

async fn planned(node: &Node, emptied: &[i32], sizes: &Sizes) -> Result<Vec<Reassignment>, Failure> {
    let sizes = sizes.clone().into_iter().map(|((topic, partition), bytes)| PartitionSize { topic, partition, bytes });
    let mut sizes: Vec<_> = sizes.collect();
    sizes.sort_by_key(|size| Reverse(size.bytes));
    sizes.truncate(REBALANCE_SIZES_MAX);
    let request = PlanRequest { emptied: emptied.to_vec(), sizes };
    node.list(PartitionsClient::new(node.channel()).plan(request)).await
}

async fn moving(node: &Node) -> Result<Vec<Partition>, Failure> {
    let request = ListPartitionsRequest { topic: None, condition: Condition::Reassigned.into() };
    node.list(PartitionsClient::new(node.channel()).list(request)).await
}

async fn begin(node: &Node, partitions: Vec<Reassignment>) -> Result<(), Failure> {
    if partitions.is_empty() {
        return Ok(());
    }
    let reply = node.answer(PartitionsClient::new(node.channel()).reassign(ReassignRequest { partitions })).await?;
    match reply.refused.first() {
        None => Ok(()),
        Some(refused) => {
            let message = format!("{}-{} does not move: {}", refused.topic, refused.partition, refused.why);
            Err(Failure { exit: Exit::Failed, message })
        }
    }
}

type Sizes = BTreeMap<(String, i32), u64>;

/// How large each partition is, by its largest replica.
async fn sizes(node: &Node, world: &World) -> Result<Sizes, Failure> {
    let cluster = kafka::cluster(node, world, "dohle-rebalance").await?;
    cluster.refresh(&[]).await?;
    let mut sizes = Sizes::new();
    for broker in cluster.brokers().into_keys() {
        for (partition, size) in sizes_on(&cluster, broker).await? {
            let largest = sizes.entry(partition).or_default();
            *largest = size.max(*largest);
        }
    }
    Ok(sizes)
}

async fn sizes_on(cluster: &Cluster, broker: NodeId) -> Result<Sizes, ClientError> {
    let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
    let dirs = cluster.dial(broker).await?.call(&request, PATIENCE).await?.results;
    let topics = dirs.into_iter().flat_map(|dir| dir.topics);
    let sizes = topics.flat_map(|topic| {
        let size = |it: &DescribeLogDirsPartition| {
            ((topic.name.to_string(), it.partition_index), u64::try_from(it.partition_size).unwrap_or(0))
        };
        topic.partitions.iter().map(size).collect::<Vec<_>>()
    });
    Ok(sizes.collect())
}

impl Move {
    fn of(it: Reassignment, sizes: &Sizes) -> Self {
        let Reassignment { topic, partition, before, replicas } = it;
        let size = sizes.get(&(topic.clone(), partition)).copied().unwrap_or(0);
        let empty = Self { topic, partition, before, replicas, bytes: 0 };
        Self { bytes: size * empty.newcomers().count() as u64, ..empty }
    }

    fn newcomers(&self) -> impl Iterator<Item = i32> {
        self.replicas.iter().copied().filter(|node| !self.before.contains(node))
    }
}

impl Plan {
    fn of(moves: Vec<Move>, brokers: &[Broker]) -> Self {
        let seconds_of = |broker: &Broker| {
            // Who is preferred leads, as a rule.
            let sent = moves.iter().filter(|it| it.before.first() == Some(&broker.node_id)).map(|it| it.bytes);
            let received = moves.iter().filter(|it| it.newcomers().any(|node| node == broker.node_id));
            let received = received.map(|it| it.bytes / it.newcomers().count() as u64);
            let at = |bytes: u64, rate: Option<u64>| bytes.div_ceil(rate.unwrap_or(ASSUMED_RATE).max(1));
            at(sent.sum(), broker.leader_throttled_rate).max(at(received.sum(), broker.follower_throttled_rate))
        };
        let seconds = brokers.iter().map(seconds_of).max().unwrap_or(0);
        Self { bytes: moves.iter().map(|it| it.bytes).sum(), seconds, moves }
    }
}

fn plan_text(Plan { moves, bytes, seconds }: &Plan) -> String {
    if moves.is_empty() {
        return "every broker has its share already\n".to_owned();
    }
    let mut table = Table::headed(["PARTITION", "REPLICAS", "THEN", "COPIED"]);
    for Move { topic, partition, before, replicas, bytes } in moves {
        table.row([format!("{topic}-{partition}"), listed(before), listed(replicas), megabytes(*bytes)]);
    }
    let (count, copied, assumed) = (moves.len(), megabytes(*bytes), ASSUMED_RATE / 1_000_000);
    let time = if *seconds < 120 { format!("{} s", seconds.max(&1)) } else { format!("{} min", seconds.div_ceil(60)) };
    format!(
        "{}\n{count} partitions, {copied} to copy, in about {time} (at the throttled rates, or else {assumed} MB/s)\n\
         `dohle rebalance apply` moves them\n",
        table.text()
    )
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_node_3(partition: i32, from: i32) -> Reassignment {
        Reassignment { topic: "orders".to_owned(), partition, before: vec![from], replicas: vec![3] }
    }

    #[test]
    fn a_stuck_move_is_replaced_although_it_takes_all_the_room() {
        let moving = [("orders".to_owned(), 1)].into();
        assert_eq!(next_moves(vec![to_node_3(0, 1), to_node_3(1, 2)], &moving, Pace { at_once: 1 }), [to_node_3(1, 2)]);
    }

    #[test]
    fn a_plan_takes_as_long_as_its_slowest_broker() {
        let sizes = [0, 1].map(|partition| (("orders".to_owned(), partition), 1_000_000_000)).into();
        let seconds = |leader_throttled_rate, follower_throttled_rate| {
            let broker =
                |node_id| Broker { node_id, leader_throttled_rate, follower_throttled_rate, ..Default::default() };
            let moves = [to_node_3(0, 1), to_node_3(1, 2)].map(|it| Move::of(it, &sizes));
            Plan::of(moves.into(), &[1, 2, 3].map(broker)).seconds
        };
        assert_eq!(
            [seconds(None, None), seconds(Some(10_000_000), None), seconds(None, Some(10_000_000))],
            [20, 100, 200]
        );
    }
}
