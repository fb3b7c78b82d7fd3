//! `dohle node balance-disks|drain-disk|undrain-disk`.
//!
//! Draining a disk adds it to the node's `cordoned.log.dirs`, which survives restarts, and then moves its replicas. The
//! command succeeds only if nothing is left that the node needs, so that a script can remove the disk afterwards.

use std::path::Path;
use std::slice;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::disk_moves::{NodeMoves, POLL_INTERVAL, fetch, format_moves, request_move, run_plans};
use super::disk_planner::{plan_balance, plan_drain, takes_replicas};
use super::dry_run::DryRun;
use super::rebalance::Progress;
use super::target::{AdminClient, render};
use super::throttle::Throttle;
use crate::base::error::format_hint;
use crate::base::quote::format_command;
use crate::cli_core::console::{Console, Output, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::configs_client::ConfigsClient;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::{AlterConfigRequest, DescribeConfigRequest, DescribeDiskContentsRequest, Disk, DiskContents};

const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

/// How long a broker may take to apply a cordon, or to sync a moved log and release the old one.
const BROKER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(crate) struct BalanceDisksArgs {
    /// Id of the broker
    node: i32,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    dry_run: DryRun,
}

#[derive(Args)]
pub(crate) struct DrainDiskArgs {
    /// Id of the broker
    node: i32,
    /// Log directory, as `dohle node disks` shows it
    dir: String,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    dry_run: DryRun,
}

#[derive(Args)]
pub(crate) struct UndrainDiskArgs {
    /// Id of the broker
    node: i32,
    /// Log directory, as `dohle node disks` shows it
    dir: String,
    #[command(flatten)]
    dry_run: DryRun,
}

/// The output of `dohle node drain-disk`.
#[derive(Serialize)]
struct DrainedDisk {
    #[serde(flatten)]
    moves: NodeMoves,
    path: String,
    /// The data in the directory after the moves or, in a dry run, before them.
    contents: DiskContents,
}

/// The output of `dohle node undrain-disk`.
#[derive(Serialize)]
struct UndrainedDisk {
    node_id: i32,
    path: String,
}

pub(super) async fn balance(
    BalanceDisksArgs { node: node_id, throttle, dry_run }: BalanceDisksArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let moves = if dry_run.is_set() {
        let planned = NodeMoves { node_id, moves: plan_balance(&fetch(admin, node_id).await?.disks) };
        validate_first_move(admin, &planned).await?;
        planned
    } else {
        let mut progress = Progress::new(console, output);
        run_plans(admin, node_id, &plan_balance, throttle, &mut |line: &str| progress.report(line)).await?
    };
    let left_out = format_left_out(node_id, &fetch(admin, node_id).await?.disks);
    let text = if moves.moves.is_empty() && left_out.is_empty() {
        format!("the disks of node {node_id} are already balanced\n")
    } else if moves.moves.is_empty() {
        format!("there is nothing to move between the disks of node {node_id} that take replicas\n")
    } else if dry_run.is_set() {
        format!("{}would move {} between the disks of node {node_id}\n", format_preview(&moves), moves.summarize())
    } else {
        format!("moved {} between the disks of node {node_id}\n", moves.summarize())
    };
    Ok(render(&moves, output, |_| text + &left_out))
}

/// Names the disks that take no part in balancing. A new disk inherits the cordon of its path, and would otherwise stay
/// empty without an explanation.
fn format_left_out(node_id: i32, disks: &[Disk]) -> String {
    let format_one = |disk: &Disk| {
        let name = printable(&disk.path);
        if disk.is_failed || disk.is_stalled {
            let problem = if disk.is_failed { "has failed" } else { "does not respond" };
            return format!("left out {name}, which {problem}\n");
        }
        let command = format_command(&["node", "undrain-disk", &node_id.to_string()], &[&disk.path]);
        let command = command.as_deref().unwrap_or("dohle node undrain-disk");
        let hint = format_hint(&format!("unless you are going to remove that disk, run `{command}`"));
        format!("left out {name}, which is cordoned{hint}\n")
    };
    disks.iter().filter(|disk| !takes_replicas(disk)).map(format_one).collect()
}

pub(super) async fn drain(
    DrainDiskArgs { node: node_id, dir, throttle, dry_run }: DrainDiskArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let disks = fetch(admin, node_id).await?.disks;
    let source = find_disk(node_id, &disks, &dir)?;
    let path = source.path.clone();
    let planned = plan_checked_drain(node_id, &disks, &path)?;
    set_cordoned(admin, node_id, &disks, &path, true, dry_run).await?;
    let name = printable(&path);
    if dry_run.is_set() {
        validate_first_move(admin, &planned).await?;
        let contents = fetch_contents(admin, node_id, &path).await?;
        let mut text = format!("{}would cordon {name} and move {}\n", format_preview(&planned), planned.summarize());
        for (leftover, _) in list_leftovers(node_id, &name, &contents) {
            text += &format!("it would still hold {leftover}\n");
        }
        return Ok(render(&DrainedDisk { moves: planned, path, contents }, output, |_| text));
    }

    // A concurrent drain may have cordoned the disks that the plan counts on. The broker applies cordons in order, so
    // at least the later drain sees both, and withdraws its own.
    let current = fetch(admin, node_id).await?.disks;
    if let Err(error) = plan_checked_drain(node_id, &current, &path) {
        if !source.is_cordoned {
            withdraw_cordon(admin, node_id, &path).await?;
        }
        return Err(error);
    }

    let mut progress = Progress::new(console, output);
    let plan = |disks: &[Disk]| plan_drain(disks, &path).moves;
    let moves = run_plans(admin, node_id, &plan, throttle, &mut |line: &str| progress.report(line)).await?;
    let contents = wait_for_release(admin, node_id, &path, &mut progress).await?;
    check_removable(&moves, &path, &contents)?;

    let hint = format_hint(&format!(
        "remove it from log.dirs and restart the node. Make sure that the data directory, {}, is on another disk",
        printable(&contents.data_dir)
    ));
    let text = format!("moved {}; {name} of node {node_id} is cordoned and empty{hint}\n", moves.summarize());
    Ok(render(&DrainedDisk { moves, path, contents }, output, |_| text))
}

pub(super) async fn undrain(
    UndrainDiskArgs { node: node_id, dir, dry_run }: UndrainDiskArgs,
    admin: &AdminClient,
    output: Output,
) -> Result<String, CliError> {
    let disks = fetch(admin, node_id).await?.disks;
    let path = find_disk(node_id, &disks, &dir)?.path.clone();
    set_cordoned(admin, node_id, &disks, &path, false, dry_run).await?;
    let name = printable(&path);
    let text = if dry_run.is_set() {
        format!("{name} of node {node_id} would take replicas again\n")
    } else {
        let hint = format_hint(&format!("run `dohle node balance-disks {node_id}` to move some to it"));
        format!("{name} of node {node_id} takes replicas again{hint}\n")
    };
    Ok(render(&UndrainedDisk { node_id, path }, output, |_| text))
}

fn format_preview(planned: &NodeMoves) -> String {
    if planned.moves.is_empty() { String::new() } else { format_moves(slice::from_ref(planned)) + "\n" }
}

/// Checks that the caller may move replicas. One move is enough, because all of them need the same permission.
async fn validate_first_move(admin: &AdminClient, planned: &NodeMoves) -> Result<(), CliError> {
    let Some(first) = planned.moves.first() else { return Ok(()) };
    let replica = (first.topic.as_str(), first.partition);
    request_move(admin, planned.node_id, replica, &first.to, Throttle::default(), true).await.map(drop)
}

fn find_disk<'a>(node_id: i32, disks: &'a [Disk], dir: &str) -> Result<&'a Disk, CliError> {
    disks.iter().find(|disk| Path::new(&disk.path) == Path::new(dir)).ok_or_else(|| {
        let message = format!("node {node_id} has no log directory {}", printable(dir));
        CliError::not_found(message).with_hint(format!("run `dohle node disks {node_id}`"))
    })
}

/// Plans the moves that empty a directory. Fails if the broker's other directories cannot take all of its replicas.
fn plan_checked_drain(node_id: i32, disks: &[Disk], path: &str) -> Result<NodeMoves, CliError> {
    let name = printable(path);
    let source = find_disk(node_id, disks, path)?;
    if source.is_failed || source.is_stalled {
        let problem = if source.is_failed { "has failed" } else { "does not respond" };
        let message = format!("{name} {problem}, so nothing can be moved off it");
        return Err(CliError::refused(message).with_hint(format!("run `dohle explain node {node_id}`")));
    }
    let plan = plan_drain(disks, path);
    let has_other_disk = disks.iter().any(|disk| takes_replicas(disk) && disk.path != path);
    let message = if !has_other_disk {
        format!("node {node_id} has no log directory other than {name} that takes replicas")
    } else if plan.unplaced > 0 {
        format!("the other log directories of node {node_id} have no room for {} replica(s) of {name}", plan.unplaced)
    } else {
        return Ok(NodeMoves { node_id, moves: plan.moves });
    };
    let hint = format!("add a disk, or run `dohle node drain {node_id}` to move the replicas to other brokers");
    Err(CliError::refused(message).with_hint(hint))
}

/// Cordons or uncordons one directory, and waits until the broker has applied that.
async fn set_cordoned(
    admin: &AdminClient,
    node_id: i32,
    disks: &[Disk],
    path: &str,
    is_cordoned: bool,
    dry_run: DryRun,
) -> Result<(), CliError> {
    // The request appends, because replacing the whole list could drop the cordon of a concurrent drain. It names
    // every directory that stays cordoned, because a dynamic value overrides the startup value, which may be `*`.
    let cordoned = disks.iter().filter(|disk| if disk.path == path { is_cordoned } else { disk.is_cordoned });
    let list = cordoned.map(|disk| disk.path.as_str()).collect::<Vec<_>>().join(",");
    let template = AlterConfigRequest { node_id: Some(node_id), validate_only: dry_run.is_set(), ..Default::default() };
    let request = AlterConfigRequest { append: [(CORDONED_LOG_DIRS.to_owned(), list)].into(), ..template.clone() };
    admin.call(ConfigsClient::new(admin.channel()).alter(request)).await?;
    if !is_cordoned {
        let entries = fetch_entries_for(admin, node_id, path).await?;
        let request = AlterConfigRequest { subtract: [(CORDONED_LOG_DIRS.to_owned(), entries)].into(), ..template };
        admin.call(ConfigsClient::new(admin.channel()).alter(request)).await?;
    }
    if dry_run.is_set() {
        return Ok(());
    }

    let deadline = Instant::now() + BROKER_TIMEOUT;
    while find_disk(node_id, &fetch(admin, node_id).await?.disks, path)?.is_cordoned != is_cordoned {
        if Instant::now() >= deadline {
            let message = format!("node {node_id} has not applied the new value of {CORDONED_LOG_DIRS}");
            let hint = format!("run `dohle config get {CORDONED_LOG_DIRS} --node {node_id}`");
            return Err(CliError::failed(message).with_hint(hint));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Removes the entry that this command has added. Unlike `set_cordoned`, it appends nothing, because that could restore
/// a cordon that a concurrent drain has just withdrawn.
async fn withdraw_cordon(admin: &AdminClient, node_id: i32, path: &str) -> Result<(), CliError> {
    let subtract = [(CORDONED_LOG_DIRS.to_owned(), path.to_owned())].into();
    let request = AlterConfigRequest { node_id: Some(node_id), subtract, ..Default::default() };
    admin.call(ConfigsClient::new(admin.channel()).alter(request)).await.map(drop)
}

/// Returns the entries of `cordoned.log.dirs` that may stand for `path`, separated by commas. They include `*` and the
/// relative paths, which only the broker can resolve.
async fn fetch_entries_for(admin: &AdminClient, node_id: i32, path: &str) -> Result<String, CliError> {
    let keys = vec![CORDONED_LOG_DIRS.to_owned()];
    let request = DescribeConfigRequest { node_id: Some(node_id), keys, ..Default::default() };
    let mut described = admin.call(ConfigsClient::new(admin.channel()).describe(request)).await?;
    let value = described.entries.pop().and_then(|entry| entry.value).unwrap_or_default();

    let mut entries: Vec<&str> = value.split(',').map(str::trim).filter(|entry| !entry.is_empty()).collect();
    entries.retain(|entry| Path::new(entry).is_relative() || Path::new(entry) == Path::new(path));

    // The broker may not have applied the latest value yet.
    entries.push(path);
    Ok(entries.join(","))
}

async fn fetch_contents(admin: &AdminClient, node_id: i32, path: &str) -> Result<DiskContents, CliError> {
    let request = DescribeDiskContentsRequest { node_id, path: path.to_owned() };
    admin.call(NodesClient::new(admin.channel()).describe_disk_contents(request)).await
}

/// Returns a directory's contents once the broker no longer uses a log in it. The source of a move stays in use until
/// the target is synced, because it has the only durable copy of some records.
async fn wait_for_release(
    admin: &AdminClient,
    node_id: i32,
    path: &str,
    progress: &mut Progress<'_>,
) -> Result<DiskContents, CliError> {
    let deadline = Instant::now() + BROKER_TIMEOUT;
    loop {
        let contents = fetch_contents(admin, node_id, path).await?;

        // The directory must still be cordoned after it was listed, or it could have received a replica since.
        let disks = fetch(admin, node_id).await?.disks;
        let disk = find_disk(node_id, &disks, path)?;
        plan_checked_drain(node_id, &disks, path)?;
        let is_interrupted = !disk.is_cordoned || !disk.replicas.is_empty();
        if contents.replicas == 0 && !is_interrupted {
            return Ok(contents);
        }
        if is_interrupted || Instant::now() >= deadline {
            let name = printable(path);
            let message = format!("{name} of node {node_id} is still in use, or is no longer cordoned");
            let hint = format!("run `{}` again", format_drain_command(node_id, path));
            return Err(CliError::failed(message).with_hint(hint));
        }
        progress.report(&format!("node {node_id}: waiting for the moved logs to be synced"));
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the command that drains `path`. It has no arguments if the path cannot be quoted safely.
fn format_drain_command(node_id: i32, path: &str) -> String {
    let command = format_command(&["node", "drain-disk", &node_id.to_string()], &[path]);
    command.unwrap_or_else(|| "dohle node drain-disk".to_owned())
}

/// Fails if the drained directory still has data that moves do not cover.
fn check_removable(moves: &NodeMoves, path: &str, contents: &DiskContents) -> Result<(), CliError> {
    let node_id = moves.node_id;
    let name = printable(path);
    let (leftovers, hints): (Vec<String>, Vec<String>) = list_leftovers(node_id, &name, contents).into_iter().unzip();
    if leftovers.is_empty() {
        return Ok(());
    }
    let message = format!(
        "moved {}, but {name} of node {node_id} is not safe to remove, because it still holds {}",
        moves.summarize(),
        leftovers.join(" and ")
    );
    let error = hints.into_iter().fold(CliError::refused(message), |error, hint| error.with_hint(hint));
    Err(error.with_hint(format!("run `{}` to check again", format_drain_command(node_id, path))))
}

/// Describes each kind of data in a directory that cannot be moved, with the way to deal with it.
fn list_leftovers(node_id: i32, name: &str, contents: &DiskContents) -> Vec<(String, String)> {
    let DiskContents { offline_replicas, deleted_replicas, stray_replicas, archives, .. } = *contents;
    let mut leftovers = Vec::new();
    if offline_replicas > 0 {
        let hint = format!("run `dohle explain node {node_id}` to see why they are offline");
        leftovers.push((format!("{offline_replicas} offline replica(s)"), hint));
    }
    if deleted_replicas > 0 {
        let topics = contents.deleted_topics.join(", ");
        let hint = "restore or purge the deleted topics, or wait until they expire; see `dohle topic list --deleted`";
        leftovers.push((format!("{deleted_replicas} replica(s) of deleted topics ({topics})"), hint.to_owned()));
    }
    if stray_replicas > 0 {
        let hint = "adopt or purge the strays; see `dohle stray list`. For a stray of a partition that exists, see \
                    \"Why strays remain\" in docs/recovery-background.md";
        leftovers.push((format!("{stray_replicas} stray replica(s)"), hint.to_owned()));
    }
    if archives > 0 {
        let hint = format!("delete {name}/truncated once all partitions are healthy, or copy it to another disk");
        leftovers.push((format!("{archives} archived log(s)"), hint));
    }
    if contents.has_data_dir {
        let hint = format!("run `dohle node decommission {node_id}`, and replace the whole node");
        leftovers.push(("the node's data directory".to_owned(), hint));
    } else if !contents.unknown_dirs.is_empty() {
        let paths = printable(&contents.unknown_dirs.join(", "));
        let hint = "check what the unknown directories hold before you move them away. One may be an unreadable log, \
                    another log directory, or the data directory under another path";
        leftovers.push((format!("unknown directories ({paths})"), hint.to_owned()));
    }
    leftovers
}
