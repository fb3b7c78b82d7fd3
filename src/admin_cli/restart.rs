//! `dohle lab restart --rolling`: restarts each `dohle lab` node in turn, waiting for replicas to catch up.
//!
//! The command sends SIGTERM to local processes, and relies on the lab to start each node again. Other clusters can
//! follow the same steps with systemd or Kubernetes as the supervisor.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::target::{AdminAddress, Target};
use super::{readiness, to_json};
use crate::base::World;
use crate::cli_core::console::{Console, Output};
use crate::cli_core::error::CliError;
use crate::cli_core::lab_manifest::{LabManifest, ManifestNode};
use crate::host;

/// The interval between checks of whether a node's process has been restarted.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Args, Clone)]
#[command(after_help = "\
Sends SIGTERM to each node, lets the lab start it again, and waits until all replicas are in sync before moving on.
The active controller is restarted last.

Examples:
  dohle lab restart --rolling                          # Restart the only lab on this machine
  dohle lab restart --rolling --admin 127.0.0.1:21003  # Restart the lab that this node belongs to

Outside a lab, restart each node with your service manager, and check health through another node in between:
  for n in 1 2 3; do
    dohle cluster status --wait --timeout 120 --admin node-$((n % 3 + 1)):9094 || break
    ssh node-$n sudo systemctl restart dohle
  done")]
pub(crate) struct RestartArgs {
    /// Restart one node at a time, so that the cluster stays available
    #[arg(long, required = true)]
    rolling: bool,
    /// Maximum time to wait for all replicas to be in sync after each restart, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u32,
    #[command(flatten)]
    pub(super) target: Target,
}

/// The timings of one node's restart.
#[derive(Serialize)]
struct RestartReport {
    node: i32,
    /// The time from SIGTERM until the new process started.
    downtime_ms: u64,
    /// The time from SIGTERM until all replicas were in sync again.
    recovery_ms: u64,
}

pub(super) async fn run(args: &RestartArgs, world: &World, console: &mut Console) -> Result<(), CliError> {
    let admin = args.target.explicit_address(host::environment());
    let hint = "this command only restarts lab nodes; docs/upgrade.md shows how to restart other clusters";
    let lab = LabManifest::find(world, admin.as_deref()).map_err(|error| CliError::not_found(error).with_hint(hint))?;
    let timeout = Duration::from_secs(args.timeout.into());
    lab.nodes.iter().try_for_each(|node| require_running(node).map(drop))?;
    for node in restart_order(&lab, world, timeout, console).await? {
        let report = restart(&lab, node, world, timeout).await?;
        let line = match args.target.output {
            Output::Json => to_json(&report, serde_json::to_string),
            Output::Table => {
                let node = report.node;
                let downtime = report.downtime_ms;
                let recovery = report.recovery_ms;
                format!("restarted node {node} after {downtime} ms; all replicas in sync after {recovery} ms")
            }
        };
        if console.println(&line).is_err() {
            return Ok(()); // stdout was closed, for example by `head`
        }
    }
    Ok(())
}

/// Returns the node ids of a local cluster started by `dohle lab`, in the order in which to restart them. The active
/// controller comes last, so that only one controller election is needed.
async fn restart_order(
    lab: &LabManifest,
    world: &World,
    timeout: Duration,
    console: &mut Console,
) -> Result<Vec<i32>, CliError> {
    let addresses: Vec<&str> = lab.nodes.iter().map(|node| node.admin.as_str()).collect();
    let any_node = AdminAddress::from(addresses.join(","));

    // A paused or cut-off node makes the wait long, so its reason is printed first.
    let status = readiness::fetch_status(&any_node, world).await;
    if let Some(problem) = status.map_or_else(|error| Some(error.message), |status| readiness::find_problem(&status)) {
        console.eprintln(&format!("note: waiting up to {}s for a healthy cluster: {problem}", timeout.as_secs()));
    }
    let status = readiness::wait(&any_node, world, timeout, |_| None).await?;
    let active = status.controller.map(|controller| controller.node_id);
    let mut nodes: Vec<i32> = lab.nodes.iter().map(|node| node.node).collect();
    nodes.sort_by_key(|node| (Some(*node) == active, *node));
    Ok(nodes)
}

async fn restart(lab: &LabManifest, node: i32, world: &World, timeout: Duration) -> Result<RestartReport, CliError> {
    let current = lab.reload(world).map_err(CliError::not_found)?;
    let before = find_node(&current, |n| n.node == node)?;
    let old_process = require_running(before)?;
    let other = find_node(&current, |n| n.node != node)?;
    // Wait until `other` also reports a healthy cluster. Its metadata may be stale if it has just been restarted.
    let status = readiness::wait(&other.admin.clone().into(), world, timeout, |_| None).await?;
    let epoch = |nodes: &[crate::grpc::admin::Node]| nodes.iter().find(|n| n.node_id == node).map(|n| n.broker_epoch);
    let old_epoch = epoch(&status.nodes);
    let start = Instant::now();
    host::terminate(old_process)
        .map_err(|error| CliError::not_found(format!("failed to send SIGTERM to node {node}: {error}")))?;
    let is_restarted = |n: &ManifestNode| n.node == node && n.process.is_some_and(|process| process != old_process);
    while !lab.reload(world).map_err(CliError::not_found)?.nodes.iter().any(is_restarted) {
        if start.elapsed() > timeout {
            let message = format!("node {node} did not restart within {}s", timeout.as_secs());
            return Err(CliError::failed(message));
        }
        sleep(POLL_INTERVAL).await;
    }
    let downtime_ms = elapsed_ms(start);
    let is_old = |status: &crate::grpc::admin::ClusterStatus| epoch(&status.nodes) == old_epoch;
    let epoch_check = |status: &_| is_old(status).then(|| format!("node {node} has not re-registered"));
    readiness::wait(&other.admin.clone().into(), world, timeout, epoch_check).await?;
    Ok(RestartReport { node, downtime_ms, recovery_ms: elapsed_ms(start) })
}

/// Returns the process of a node. The lab does not restart a killed node, so the cluster would never become healthy.
fn require_running(node: &ManifestNode) -> Result<u32, CliError> {
    node.running_process().ok_or_else(|| {
        let id = node.node;
        let error = CliError::refused(format!("node {id} is not running, so no other node can be restarted safely"));
        error.with_hint(format!("press {id} and then r in the lab to start it"))
    })
}

fn find_node(lab: &LabManifest, predicate: impl Fn(&ManifestNode) -> bool) -> Result<&ManifestNode, CliError> {
    lab.nodes.iter().find(|node| predicate(node)).ok_or_else(|| CliError::not_found("the lab has no such node"))
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}
