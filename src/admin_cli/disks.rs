//! `dohle node disks|move-replica`.

use std::time::Duration;

use clap::Args;
use tokio::time::sleep;

use super::disk_moves::fetch;
use super::dry_run::DryRun;
use super::rebalance::Progress;
use super::render;
use super::target::AdminClient;
use super::usage::format_bytes;
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::{Disk, MoveReplicaRequest, NodeDisks};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct DisksArgs {
    /// Id of the broker
    node: i32,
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
    dry_run: DryRun,
}

pub(super) async fn describe(args: DisksArgs, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let format = if args.replicas { format_replicas } else { format_disks };
    let note = "\nA failed directory may hold the only copy of a partition. `dohle status` on that node lists its \
                offline replicas.\n";
    let note = |node: &NodeDisks| if node.disks.iter().any(|disk| disk.is_failed) { note } else { "" };
    Ok(render(&fetch(admin, args.node).await?, output, |node| format(&node.disks) + note(node)))
}

fn format_disks(disks: &[Disk]) -> String {
    let mut table = TextTable::new(["DIRECTORY", "STATE", "REPLICAS", "INCOMING", "USED", "FREE", "TOTAL"]);
    for Disk { path, is_failed, is_cordoned, total_bytes, free_bytes, replicas } in disks {
        let incoming = replicas.iter().filter(|replica| replica.is_incoming).count();
        let used = replicas.iter().map(|replica| replica.size_bytes).sum();
        let size = |bytes: u64| if *is_failed { String::new() } else { format_bytes(bytes as f64) };
        let [used, free, total] = [used, *free_bytes, *total_bytes].map(size);
        let count = |count: usize| if *is_failed { String::new() } else { count.to_string() };
        let health = if *is_failed { "failed" } else { "online" };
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
    MoveReplicaArgs { node: node_id, topic, partition, to, no_wait, dry_run }: MoveReplicaArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let name = format!("{topic}-{partition}");
    let validate_only = dry_run.is_set();
    let request = MoveReplicaRequest { node_id, topic: topic.clone(), partition, to, validate_only };
    let planned = admin.call(NodesClient::new(admin.channel()).move_replica(request)).await?;
    let from = &planned.from;
    let to = &planned.to;
    let size = format_bytes(planned.size_bytes as f64);
    let report = |text: String| Ok(render(&planned, output, |_| text));
    if from == to {
        let canceled = if validate_only { "" } else { "; any move of it is canceled" };
        return report(format!("{name} is already in {to}{canceled}\n"));
    }
    if validate_only || no_wait {
        let verb = if validate_only { "would move" } else { "started to move" };
        return report(format!("{verb} {name} ({size}) from {from} to {to}\n"));
    }
    let mut progress = Progress::new(console, output);
    loop {
        let target = fetch(admin, node_id).await?.disks.into_iter().filter(|disk| disk.path == *to);
        let copies = target.flat_map(|disk| disk.replicas).filter(|it| it.topic == topic && it.partition == partition);
        match copies.min_by_key(|copy| copy.is_incoming) {
            Some(copy) if copy.is_incoming => {
                progress.report(&format!("copied {} of {size}", format_bytes(copy.size_bytes as f64)));
            }
            Some(_) => return report(format!("moved {name} ({size}) from {from} to {to}\n")),
            None => {
                let message = format!("the move of {name} failed or was canceled");
                let hint = format!("look for `log_move` events in the log of node {node_id}");
                return Err(CliError::failed(message).with_hint(hint));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
