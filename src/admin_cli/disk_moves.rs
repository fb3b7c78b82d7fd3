//! Carries out the plans of `disk_planner.rs`, for the commands of one node and for `dohle rebalance`.
//!
//! Only a few moves are queued on the broker at a time, and each plan starts from the current state of the disks. The
//! commands are therefore safe to interrupt: the broker finishes the queued moves, and a rerun does the rest.

use std::collections::BTreeSet;
use std::slice;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use tokio::time::sleep;

use super::disk_planner::{DiskMove, plan_balance};
use super::target::{AdminClient, join_ids};
use super::throttle::Throttle;
use super::usage::format_bytes;
use crate::base::error::format_hint;
use crate::cli_core::console::{Exit, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::{
    DescribeNodeRequest, Disk, DiskReplica, ListNodesRequest, MoveReplicaRequest, NodeDisks, NodeState, ReplicaMove,
};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The number of moves that are queued at once. The broker runs them one at a time, so this only saves polls.
const MOVES_PER_BATCH: usize = 20;

/// The most plans that one command carries out. Replicas grow in the meantime, so there may always be a further one.
const MAX_PLANS: usize = 10;

/// How many brokers' disks are described at once. An admin port limits the requests that it relays for one caller.
pub(super) const CONCURRENT_BROKERS: usize = 4;

/// The moves between the disks of one broker.
#[derive(Serialize)]
pub(super) struct NodeMoves {
    pub node_id: i32,
    pub moves: Vec<DiskMove>,
}

impl NodeMoves {
    /// Returns a phrase such as `3 replica(s) (1.5GiB)`.
    pub(super) fn summarize(&self) -> String {
        format!("{} replica(s) ({})", self.moves.len(), format_bytes(total_bytes(&self.moves) as f64))
    }
}

fn total_bytes(moves: &[DiskMove]) -> u64 {
    moves.iter().map(|it| it.size_bytes).sum()
}

pub(super) fn format_moves(nodes: &[NodeMoves]) -> String {
    let mut table = TextTable::new(["NODE", "PARTITION", "FROM", "TO", "SIZE"]);
    for NodeMoves { node_id, moves } in nodes {
        for DiskMove { topic, partition, from, to, size_bytes } in moves {
            let size = format_bytes(*size_bytes as f64);
            table.push([node_id.to_string(), format!("{topic}-{partition}"), printable(from), printable(to), size]);
        }
    }
    table.render()
}

pub(super) async fn fetch(admin: &AdminClient, node_id: i32) -> Result<NodeDisks, CliError> {
    let mut client = NodesClient::new(admin.channel()).max_decoding_message_size(usize::MAX);
    admin.call(client.describe_disks(DescribeNodeRequest { node_id })).await
}

pub(super) async fn request_move(
    admin: &AdminClient,
    node_id: i32,
    (topic, partition): (&str, i32),
    to: &str,
    throttle: Throttle,
    validate_only: bool,
) -> Result<ReplicaMove, CliError> {
    let throttle = throttle.bytes_per_second().unwrap_or(0);
    let request =
        MoveReplicaRequest { node_id, topic: topic.to_owned(), partition, to: to.to_owned(), validate_only, throttle };
    admin.call(NodesClient::new(admin.channel()).move_replica(request)).await
}

/// Reports the progress of one queued move, and fails unless the replica arrives. It does not wait for other moves.
pub(super) async fn wait_for_move(
    admin: &AdminClient,
    node_id: i32,
    it: &DiskMove,
    report: &mut dyn FnMut(&str),
) -> Result<(), CliError> {
    let size = format_bytes(it.size_bytes as f64);
    let mut report_remaining = |remaining: u64| {
        let copied = format_bytes(it.size_bytes.saturating_sub(remaining) as f64);
        report(&format!("copied {copied} of {size}"));
    };
    let disks = wait_until_idle(admin, node_id, Some(it), &mut report_remaining).await?;
    if check_arrivals(node_id, &disks, slice::from_ref(it))?.is_empty() {
        return Err(describe_failure(node_id, it));
    }
    Ok(())
}

/// Applies a throttle to the moves that a broker has already queued, so that a rerun can change their rate.
async fn throttle_queued_moves(admin: &AdminClient, node_id: i32, throttle: Throttle) -> Result<(), CliError> {
    let disks = fetch(admin, node_id).await?.disks;
    for disk in &disks {
        for it in disk.replicas.iter().filter(|replica| replica.is_incoming) {
            // A move that is refused now, for example because its target has been cordoned, is about to fail anyway.
            drop(request_move(admin, node_id, (it.topic.as_str(), it.partition), &disk.path, throttle, false).await);
        }
    }
    Ok(())
}

/// Carries out the plans that `plan` makes for a broker's disks, until it has nothing left to move.
pub(super) async fn run_plans(
    admin: &AdminClient,
    node_id: i32,
    plan: &dyn Fn(&[Disk]) -> Vec<DiskMove>,
    throttle: Throttle,
    report: &mut dyn FnMut(&str),
) -> Result<NodeMoves, CliError> {
    if throttle.bytes_per_second().is_some() {
        throttle_queued_moves(admin, node_id, throttle).await?;
    }
    let mut report_earlier = |_: u64| report(&format!("node {node_id}: waiting for earlier moves between its disks"));
    let mut disks = wait_until_idle(admin, node_id, None, &mut report_earlier).await?;
    let mut done: Vec<DiskMove> = Vec::new();
    for _ in 0..MAX_PLANS {
        let moves = plan(&disks);
        if moves.is_empty() {
            break;
        }
        let count = done.len() + moves.len();
        let size = format_bytes((total_bytes(&done) + total_bytes(&moves)) as f64);
        for batch in moves.chunks(MOVES_PER_BATCH) {
            let moved = done.len();
            let earlier_bytes = total_bytes(&done);
            let mut report_copied = |batch_bytes: u64| {
                let copied = format_bytes((earlier_bytes + batch_bytes) as f64);
                report(&format!("node {node_id}: moved {moved} of {count} replica(s), copied {copied} of {size}"));
            };
            report_copied(0);
            disks = run_batch(admin, node_id, batch, throttle, &mut report_copied).await?;
            done.extend(check_arrivals(node_id, &disks, batch)?);
        }
    }
    Ok(NodeMoves { node_id, moves: done })
}

/// Queues the moves, reports the bytes that they have copied, and returns the disks once all of them have ended.
async fn run_batch(
    admin: &AdminClient,
    node_id: i32,
    batch: &[DiskMove],
    throttle: Throttle,
    report_copied: &mut dyn FnMut(u64),
) -> Result<Vec<Disk>, CliError> {
    for it in batch {
        match request_move(admin, node_id, (it.topic.as_str(), it.partition), &it.to, throttle, false).await {
            // The replica has been deleted or reassigned since the plan was made, or one of its disks has failed.
            Err(error) if error.exit == Exit::NotFound => {}
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
    let batch_bytes = total_bytes(batch);
    let mut report_remaining = |remaining: u64| report_copied(batch_bytes.saturating_sub(remaining));
    wait_until_idle(admin, node_id, None, &mut report_remaining).await
}

/// Returns a broker's disks once the move `only` has ended or, without one, once all moves have. Until then, reports
/// the bytes that are left.
async fn wait_until_idle(
    admin: &AdminClient,
    node_id: i32,
    only: Option<&DiskMove>,
    report_remaining: &mut dyn FnMut(u64),
) -> Result<Vec<Disk>, CliError> {
    loop {
        let disks = fetch(admin, node_id).await?.disks;
        let Some(remaining) = count_remaining_bytes(&disks, only) else { return Ok(disks) };
        if let Some(disk) = find_blocking_disk(&disks, only) {
            let message =
                format!("{} of node {node_id} does not respond, and a move waits for it", printable(&disk.path));
            let hint = "the move continues when the disk responds; then run the command again";
            return Err(CliError::failed(message).with_hint(hint));
        }
        report_remaining(remaining);
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a replica is that of the move `only`. Without such a move, every replica is awaited.
fn is_awaited(replica: &DiskReplica, only: Option<&DiskMove>) -> bool {
    only.is_none_or(|it| it.topic == replica.topic && it.partition == replica.partition)
}

/// Returns a stalled disk that is the source or the target of an awaited move. That move may never end.
fn find_blocking_disk<'a>(disks: &'a [Disk], only: Option<&DiskMove>) -> Option<&'a Disk> {
    let incoming = disks.iter().flat_map(|disk| &disk.replicas).filter(|it| it.is_incoming && is_awaited(it, only));
    let moving: BTreeSet<_> = incoming.map(|it| (&it.topic, it.partition)).collect();
    disks
        .iter()
        .find(|disk| disk.is_stalled && disk.replicas.iter().any(|it| moving.contains(&(&it.topic, it.partition))))
}

/// Returns the bytes that the queued moves have yet to copy, or `None` if no move is queued.
fn count_remaining_bytes(disks: &[Disk], only: Option<&DiskMove>) -> Option<u64> {
    let replicas = || disks.iter().flat_map(|disk| &disk.replicas).filter(|it| is_awaited(it, only));
    let moving: BTreeSet<_> = replicas().filter(|it| it.is_incoming).map(|it| (&it.topic, it.partition)).collect();
    let sources = replicas().filter(|it| !it.is_incoming && moving.contains(&(&it.topic, it.partition)));
    let total: u64 = sources.map(|it| it.size_bytes).sum();
    let copied: u64 = replicas().filter(|it| it.is_incoming).map(|it| it.size_bytes).sum();
    (!moving.is_empty()).then_some(total.saturating_sub(copied))
}

/// Returns the moves of a batch that have succeeded. Fails if a replica is still in its old directory.
fn check_arrivals(node_id: i32, disks: &[Disk], batch: &[DiskMove]) -> Result<Vec<DiskMove>, CliError> {
    let mut arrived = Vec::new();
    for it in batch {
        let is_in = |path: &str| {
            let mut replicas = disks.iter().filter(|disk| disk.path == path).flat_map(|disk| &disk.replicas);
            replicas.any(|replica| replica.topic == it.topic && replica.partition == it.partition)
        };
        if is_in(&it.to) {
            arrived.push(it.clone());
        } else if is_in(&it.from) {
            return Err(describe_failure(node_id, it));
        }
    }
    Ok(arrived)
}

fn describe_failure(node_id: i32, it: &DiskMove) -> CliError {
    let message = format!("the move of {}-{} on node {node_id} failed or was cancelled", it.topic, it.partition);
    let hint = format!("run `dohle node disks {node_id}`, and look for `log_move` events in the node's log");
    CliError::failed(message).with_hint(hint)
}

/// The part of `dohle rebalance` that balances the disks of each broker.
#[derive(Default, Serialize)]
pub(super) struct DiskRebalance {
    /// The brokers that have moves.
    nodes: Vec<NodeMoves>,
    /// The active brokers whose disks could not be described. They do not keep the others from being balanced.
    unchecked_nodes: Vec<i32>,
}

/// The output of `dohle rebalance plan` or `apply`, with the moves between disks added to it.
#[derive(Serialize)]
pub(super) struct WithDisks<T> {
    #[serde(flatten)]
    pub brokers: T,
    pub disks: DiskRebalance,
}

impl DiskRebalance {
    /// Plans the moves of every active broker that is not being drained.
    pub(super) async fn plan(admin: &AdminClient) -> Result<Self, CliError> {
        let nodes = admin.call(NodesClient::new(admin.channel()).list(ListNodesRequest {})).await?.nodes;
        let brokers = nodes.iter().filter(|node| node.is_broker && node.state() == NodeState::Active && !node.draining);
        let brokers: Vec<i32> = brokers.map(|node| node.node_id).collect();
        let mut plan = Self::default();
        for group in brokers.chunks(CONCURRENT_BROKERS) {
            let replies = join_all(group.iter().map(|node_id| fetch(admin, *node_id))).await;
            for (&node_id, reply) in group.iter().zip(replies) {
                match reply.map(|node| plan_balance(&node.disks)) {
                    Ok(moves) if moves.is_empty() => {}
                    Ok(moves) => plan.nodes.push(NodeMoves { node_id, moves }),
                    Err(_) => plan.unchecked_nodes.push(node_id),
                }
            }
        }
        Ok(plan)
    }

    /// Balances the disks of one broker after another, and returns the moves that were made.
    pub(super) async fn apply(
        admin: &AdminClient,
        throttle: Throttle,
        report: &mut dyn FnMut(&str),
    ) -> Result<Self, CliError> {
        let mut result = Self::plan(admin).await?;
        for node in &mut result.nodes {
            *node = run_plans(admin, node.node_id, &plan_balance, throttle, report).await?;
        }
        result.nodes.retain(|node| !node.moves.is_empty());
        Ok(result)
    }

    /// Adds this plan to the description of the moves between brokers.
    pub(super) fn format_plan(&self, broker_text: String, has_broker_moves: bool) -> String {
        if self.nodes.is_empty() {
            return broker_text + &self.format_unchecked();
        }
        let table = format_moves(&self.nodes);
        let count: usize = self.nodes.iter().map(|node| node.moves.len()).sum();
        let text = if has_broker_moves {
            format!("{table}\n{count} replica(s) to move between disks\n\n{broker_text}")
        } else {
            let hint = format_hint("run `dohle rebalance apply` to execute this plan");
            format!("{table}\nthe brokers are balanced, but {count} replica(s) should move between disks{hint}\n")
        };
        text + &self.format_unchecked()
    }

    /// Adds these completed moves to the report of the moves between brokers.
    pub(super) fn format_result(&self, broker_text: String, has_broker_moves: bool) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            text += &format!("moved {} between the disks of node {}\n", node.summarize(), node.node_id);
        }
        if has_broker_moves || self.nodes.is_empty() {
            text += &broker_text;
        }
        text + &self.format_unchecked()
    }

    fn format_unchecked(&self) -> String {
        let Some(first) = self.unchecked_nodes.first() else { return String::new() };
        let hint = format_hint(&format!("run `dohle node disks {first}`"));
        format!("the disks of node(s) {} could not be checked{hint}\n", join_ids(&self.unchecked_nodes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_disk_blocks_only_the_moves_that_use_it() {
        let find = |stalled: &str| {
            let disks = [("/source", 0, false), ("/target", 0, true), ("/other", 1, false)];
            let disks = disks.map(|(path, partition, is_incoming)| Disk {
                path: path.to_owned(),
                is_stalled: path == stalled,
                replicas: vec![DiskReplica { topic: "orders".to_owned(), partition, size_bytes: 0, is_incoming }],
                ..Disk::default()
            });
            let unrelated = DiskMove {
                topic: "orders".to_owned(),
                partition: 1,
                from: "/other".to_owned(),
                to: "/spare".to_owned(),
                size_bytes: 0,
            };
            assert!(find_blocking_disk(&disks, Some(&unrelated)).is_none(), "the broker skips a blocked move");
            find_blocking_disk(&disks, None).map(|disk| disk.path.clone())
        };
        assert_eq!(find("/source").as_deref(), Some("/source"));
        assert_eq!(find("/target").as_deref(), Some("/target"));
        assert_eq!(find("/other"), None);
    }
}
