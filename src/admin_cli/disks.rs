//! `dohle node disks|move-replica`.

use clap::Args;
use futures_util::future::join_all;
use serde::Serialize;

use super::disk_moves::{CONCURRENT_BROKERS, fetch, request_move, wait_for_move};
use super::disk_planner::DiskMove;
use super::dry_run::DryRun;
use super::rebalance::Progress;
use super::render;
use super::target::AdminClient;
use super::throttle::Throttle;
use super::usage::format_bytes;
use crate::cli_core::console::{Console, Exit, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::{Disk, ListNodesRequest, NodeDisks};

#[derive(Args)]
pub(crate) struct DisksArgs {
    /// Id of the broker [default: all brokers]
    node: Option<i32>,
    /// List every replica with its directory and size
    #[arg(long)]
    replicas: bool,
}

#[derive(Args)]
pub(crate) struct MoveReplicaArgs {
    /// Id of the broker that has the replica
    node: i32,
    /// Name of the topic
    topic: String,
    /// Index of the partition
    partition: i32,
    /// Target directory, which must be in the broker's log.dirs
    #[arg(long, value_name = "DIR")]
    to: String,
    /// Return as soon as the move is queued
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    dry_run: DryRun,
}

pub(super) async fn describe(args: DisksArgs, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let format = if args.replicas { format_replicas } else { format_disks };
    let note = "\nA failed directory may hold the only copy of a partition. `dohle status` shows the partitions \
                that have no leader.\n";
    let note = |node: &NodeDisks| if node.disks.iter().any(|disk| disk.is_failed) { note } else { "" };
    let Some(node_id) = args.node else {
        let all = fetch_all(admin).await?;
        return Ok(render(&all, output, |all| format_all(all, format)));
    };
    Ok(render(&fetch(admin, node_id).await?, output, |node| format(&node.disks) + note(node)))
}

/// The disks of one broker among all, or the reason why they are unknown.
#[derive(Serialize)]
struct BrokerDisks {
    node_id: i32,
    disks: Vec<Disk>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Queries every broker. One that is down must not hide the disks of the others.
async fn fetch_all(admin: &AdminClient) -> Result<Vec<BrokerDisks>, CliError> {
    let nodes = admin.call(NodesClient::new(admin.channel()).list(ListNodesRequest {})).await?.nodes;
    let brokers: Vec<i32> = nodes.iter().filter(|node| node.is_broker).map(|node| node.node_id).collect();
    let mut all = Vec::new();
    for batch in brokers.chunks(CONCURRENT_BROKERS) {
        let queries: Vec<_> = batch.iter().map(|node_id| Box::pin(fetch(admin, *node_id))).collect();
        for (&node_id, result) in batch.iter().zip(join_all(queries).await) {
            all.push(match result {
                Ok(node) => BrokerDisks { node_id, disks: node.disks, error: None },
                Err(error) if matches!(error.exit, Exit::CannotConnect | Exit::NotFound) => {
                    let reason = error.message.lines().next().map(str::to_owned);
                    BrokerDisks { node_id, disks: Vec::new(), error: reason }
                }
                Err(error) => return Err(error),
            });
        }
    }
    Ok(all)
}

fn format_all(brokers: &[BrokerDisks], format: fn(&[Disk]) -> String) -> String {
    let format_one = |broker: &BrokerDisks| match &broker.error {
        Some(error) => format!("node {}: {}\n", broker.node_id, printable(error)),
        None => format!("node {}\n{}", broker.node_id, format(&broker.disks)),
    };
    brokers.iter().map(format_one).collect::<Vec<_>>().join("\n")
}

fn format_disks(disks: &[Disk]) -> String {
    let mut table = TextTable::new(["DIRECTORY", "STATE", "REPLICAS", "INCOMING", "USED", "FREE", "TOTAL"]);
    for Disk { path, is_failed, is_cordoned, is_stalled, is_stall_unknown, total_bytes, free_bytes, replicas } in disks
    {
        let incoming = replicas.iter().filter(|replica| replica.is_incoming).count();
        let used = replicas.iter().map(|replica| replica.size_bytes).sum();
        let size = |bytes: u64| if *is_failed { String::new() } else { format_bytes(bytes as f64) };
        let [used, free, total] = [used, *free_bytes, *total_bytes].map(size);
        let count = |count: usize| if *is_failed { String::new() } else { count.to_string() };
        let health = match (is_failed, is_stalled) {
            (true, _) => "failed",
            (false, true) => "stalled",
            (false, false) if *is_stall_unknown => "unknown",
            (false, false) => "online",
        };
        let state = if *is_cordoned { format!("{health},cordoned") } else { health.to_owned() };
        let held = count(replicas.len() - incoming);
        table.push([printable(path), state, held, count(incoming), used, free, total]);
    }
    table.render()
}

fn format_replicas(disks: &[Disk]) -> String {
    let mut table = TextTable::new(["DIRECTORY", "TOPIC", "PARTITION", "SIZE", "STATE"]);
    for disk in disks {
        for it in &disk.replicas {
            let size = format_bytes(it.size_bytes as f64);
            let state = if it.is_incoming { "incoming" } else { "in use" };
            table.push([printable(&disk.path), it.topic.clone(), it.partition.to_string(), size, state.to_owned()]);
        }
    }
    table.render()
}

pub(super) async fn move_replica(
    MoveReplicaArgs { node: node_id, topic, partition, to, no_wait, throttle, dry_run }: MoveReplicaArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let name = format!("{topic}-{partition}");
    let validate_only = dry_run.is_set();
    let planned = request_move(admin, node_id, (topic.as_str(), partition), &to, throttle, validate_only).await?;
    let from = &planned.from;
    let to = &planned.to;
    let size = format_bytes(planned.size_bytes as f64);
    let report = |text: String| Ok(render(&planned, output, |_| text));
    if from == to {
        let cancelled = if validate_only { "" } else { "; any move of it is cancelled" };
        return report(format!("{name} is already in {to}{cancelled}\n"));
    }
    if validate_only || no_wait {
        let verb = if validate_only { "would move" } else { "started to move" };
        return report(format!("{verb} {name} ({size}) from {from} to {to}\n"));
    }
    let mut progress = Progress::new(console, output);
    let queued = DiskMove { topic, partition, from: from.clone(), to: to.clone(), size_bytes: planned.size_bytes };
    wait_for_move(admin, node_id, &queued, &mut |line: &str| progress.report(line)).await?;
    report(format!("moved {name} ({size}) from {from} to {to}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_may_be_stalled_is_not_shown_as_online() {
        let text = format_disks(&[Disk { path: "/a".to_owned(), is_stall_unknown: true, ..Disk::default() }]);
        assert!(text.contains("unknown") && !text.contains("online"), "{text}");
    }
}
