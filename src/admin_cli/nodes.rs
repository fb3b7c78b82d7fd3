//! `dohle node list|disks|move-replica|drain|undrain|decommission|remove|readmit|set-log-level`. The commands that
//! balance and drain disks are in `disk_commands.rs`, and `dohle node can-stop` is in `can_stop.rs`.

use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::sleep;

use super::can_stop::CanStopArgs;
use super::disk_commands::{self, BalanceDisksArgs, DrainDiskArgs, UndrainDiskArgs};
use super::disks::{self, DisksArgs, MoveReplicaArgs};
use super::dry_run::DryRun;
use super::rebalance::{MoveLimit, Progress, reassign, validate_emptying};
use super::target::AdminClient;
use super::{quorum, render};
use crate::base::error::format_hint;
use crate::cli_core::console::{Console, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::configs_client::ConfigsClient;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::{
    ChangeQuorumRequest, ClusterStatusRequest, DescribeNodeRequest, DrainNodeRequest, ListNodesRequest, Node,
    NodeState, ReadmitNodeRequest, RemoveNodeRequest, RemovedNode, SetLogLevelRequest,
};
use crate::grpc::words;
use crate::telemetry::LogLevel;

#[derive(Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes with their state, roles, addresses and replica counts
    #[command(
        visible_alias = "ls",
        after_help = "States:
  active         The node is serving requests
  fenced         The node is unresponsive or not ready yet
  shutting_down  The node is performing a controlled shutdown

Flags shown after the state:
  draining       The node gets no new replicas, and leads only partitions that no other node can lead
  removed        The node is leaving, or was removed and has started again. It is drained until it is readmitted
  full           A log directory is out of space, so the node leads only partitions that no other node can lead

Examples:
  dohle node list
  dohle node list -o json | jq '.[] | select(.state == \"fenced\")'"
    )]
    List,
    /// Show the log directories of one broker or of all, with their free space and replicas
    #[command(after_help = "Examples:
  dohle node disks
  dohle node disks 3
  dohle node disks 3 --replicas")]
    Disks(DisksArgs),
    /// Move a replica to another log directory of the same broker
    #[command(after_help = "\
The partition stays available. Ctrl-C stops the command but not the move. To cancel a move, name the directory that
the replica is in. A restart of the broker also cancels it.

Examples:
  dohle node move-replica 3 orders 0 --to /disk2/dohle")]
    MoveReplica(MoveReplicaArgs),
    /// Move replicas between a broker's log directories until they are about equally full
    #[command(after_help = "\
Use this after you have added or replaced a disk. Partitions stay available. It is safe to press Ctrl-C and rerun.

Examples:
  dohle node balance-disks 3 --dry-run
  dohle node balance-disks 3 --throttle 50MB/s")]
    BalanceDisks(BalanceDisksArgs),
    /// Move all replicas off a log directory; exit with status 5 if it is still not safe to remove
    #[command(after_help = "\
The directory is added to the node's cordoned.log.dirs, so it gets no new replicas, even after a restart, until you
run `dohle node undrain-disk`. Partitions stay available. It is safe to press Ctrl-C and rerun.

Examples:
  dohle node drain-disk 3 /disk2/dohle --dry-run
  dohle node drain-disk 3 /disk2/dohle")]
    DrainDisk(DrainDiskArgs),
    /// Allow a drained log directory to take replicas again
    #[command(after_help = "Examples:
  dohle node undrain-disk 3 /disk2/dohle && dohle node balance-disks 3")]
    UndrainDisk(UndrainDiskArgs),
    /// Change how much a broker logs, until it restarts
    #[command(after_help = "Examples:
  dohle node set-log-level 3 debug
  dohle node set-log-level 3 info  # Return to the default")]
    SetLogLevel {
        /// Id of the broker
        node: i32,
        /// The least severe level to log
        #[arg(value_enum, ignore_case = true)]
        level: LogLevel,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Check whether a node can be stopped safely; exit with status 5 if it cannot
    #[command(after_help = "\
Use this in scripts, Kubernetes hooks and systemd units. --wait fails early if waiting would not help, as with a topic
that has one replica, or if the node that --self checks does not serve clients.

Examples:
  dohle node can-stop 3 && systemctl stop dohle
  dohle node can-stop --self --wait --timeout 600  # Delay the stop of the node in this container")]
    CanStop(CanStopArgs),
    /// Move all leaders and replicas off a node
    #[command(after_help = "\
Moves leadership first, then replicas in batches. Partitions stay available. It is safe to press Ctrl-C and rerun.
The node gets no new replicas, even after a restart, until you run `dohle node undrain`.

Examples:
  dohle node drain 3
  dohle node drain 3 --throttle 50MB/s
  dohle node drain 3 --leaders-only  # Prepare for a restart or an upgrade")]
    Drain(DrainArgs),
    /// Allow a drained node to take leaders and replicas again; run `dohle rebalance apply` to move some back
    Undrain {
        /// Id of the drained node
        node: i32,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Drain a node, remove it from the quorum, wait for it to stop, and unregister it
    #[command(after_help = "\
If the node is already down, its replicas are rebuilt from the other brokers. If it is a voter, another node with
the controller role replaces it.

Examples:
  dohle node decommission 4")]
    Decommission {
        /// Id of the node to decommission
        node: i32,
        #[command(flatten)]
        pace: MoveLimit,
        #[command(flatten)]
        dry_run: DryRun,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// Unregister a node that is permanently down
    #[command(after_help = "\
The node's replicas stay assigned to its id. If it has any, the command reports the impact and exits with status 5
unless you pass --yes. A new node started with the same --node-id takes over the replicas, even with an empty disk.

Examples:
  dohle node remove 3
  dohle node remove 3 --yes  # Remove the node even if it still has replicas")]
    Remove(RemoveArgs),
    /// Let a removed node that has started again take replicas and become a voter
    #[command(after_help = "\
A node that was decommissioned or removed, and then starts with its old disks, serves only the replicas that are still
assigned to it. A node with the same id and empty disks needs no readmission.

Examples:
  dohle node readmit 4")]
    Readmit {
        /// Id of the removed node
        node: i32,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

#[derive(Args)]
pub(crate) struct RemoveArgs {
    /// Id of the node to remove
    #[arg(value_name = "NODE")]
    node: i32,
    /// Run the checks and show what would happen, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt, and remove the node even if replicas are still assigned to it
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args)]
pub(crate) struct DrainArgs {
    /// Id of the node to drain
    node: i32,
    /// Move leadership only, and leave the replicas in place
    #[arg(long)]
    leaders_only: bool,
    #[command(flatten)]
    pace: MoveLimit,
    #[command(flatten)]
    dry_run: DryRun,
}

/// The interval between checks of whether a node has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between attempts to remove a node that is fenced but alive. Each attempt is in the audit log.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(2);

/// The hint for replicas that no other broker can take.
const STUCK_REPLICAS_HINT: &str = "add a broker, or run `dohle topic set-replication-factor TOPIC N` for those topics";

pub(super) async fn run(
    command: NodeCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    match command {
        NodeCommand::CanStop(_) => unreachable!("`node can-stop` should have been handled before connecting"),
        NodeCommand::Drain(DrainArgs { node: node_id, leaders_only, pace, dry_run }) => {
            if dry_run.is_set() {
                let (node, text) = preview_drain(admin, node_id, leaders_only).await?;
                return Ok(render(&node, output, |_| text));
            }
            let mut drained = drain(admin, node_id, true, false).await?;
            if !leaders_only {
                drained = move_replicas(admin, node_id, pace, &mut Progress::new(console, output)).await?;
            }
            Ok(render(&drained, output, format_drained))
        }
        NodeCommand::Undrain { node: node_id, dry_run } => {
            let undrained = drain(admin, node_id, false, dry_run.is_set()).await?;
            let state = if dry_run.is_set() { "would no longer be" } else { "is no longer" };
            Ok(render(&undrained, output, |_| format!("node {node_id} {state} draining\n")))
        }
        NodeCommand::Decommission { node: node_id, pace, dry_run, yes } => {
            ensure_other_node(admin, node_id).await?;
            ensure_no_last_copy(&describe(admin, node_id).await?)?;
            if dry_run.is_set() {
                return preview_decommission(admin, node_id, output).await;
            }
            console.confirm(&format!("Move all replicas off node {node_id} and remove it from the cluster?"), yes)?;
            let mut progress = Progress::new(console, output);
            evacuate(admin, node_id, pace, &mut progress).await?;
            let removed = unregister(admin, node_id, &mut progress).await?;
            Ok(render(&removed, output, format_removed))
        }
        NodeCommand::List => {
            let nodes = list(admin).await?;
            Ok(render(&nodes, output, |nodes| format_nodes(nodes) + &format_returned(nodes)))
        }
        NodeCommand::Disks(args) => disks::describe(args, admin, output).await,
        NodeCommand::MoveReplica(args) => disks::move_replica(args, admin, output, console).await,
        NodeCommand::BalanceDisks(args) => disk_commands::balance(args, admin, output, console).await,
        NodeCommand::DrainDisk(args) => disk_commands::drain(args, admin, output, console).await,
        NodeCommand::UndrainDisk(args) => disk_commands::undrain(args, admin, output).await,
        NodeCommand::SetLogLevel { node, level, dry_run } => set_log_level(admin, node, level, dry_run, output).await,
        NodeCommand::Remove(args) => remove(args, admin, output, console).await,
        NodeCommand::Readmit { node, dry_run } => readmit(admin, node, dry_run, output).await,
    }
}

async fn set_log_level(
    admin: &AdminClient,
    node_id: i32,
    level: LogLevel,
    dry_run: DryRun,
    output: Output,
) -> Result<String, CliError> {
    let request = SetLogLevelRequest { node_id, level: level.name(), validate_only: dry_run.is_set() };
    let changed = admin.call(ConfigsClient::new(admin.channel()).set_log_level(request)).await?;
    let verb = if dry_run.is_set() { "would set" } else { "set" };
    let text = format!("{verb} the log level of node {node_id} to {}, until it restarts\n", changed.level);
    Ok(render(&changed, output, |_| text))
}

async fn remove(
    RemoveArgs { node: node_id, dry_run, yes }: RemoveArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = NodesClient::new(admin.channel());
    let request = RemoveNodeRequest { node_id, validate_only: false, must_be_empty: !yes };
    if dry_run || !yes {
        let impact = admin.call(client.remove(RemoveNodeRequest { validate_only: true, ..request })).await?;
        if dry_run {
            return Ok(render(&impact, output, |impact| format_removal("would remove", impact)));
        }
        ensure_no_replicas(&impact)?;
        ensure_no_last_copy(&describe(admin, node_id).await?)?;
    }
    console.confirm(&format!("Remove node {node_id} from the cluster?"), yes)?;
    let removed = admin.call(client.remove(request)).await?;
    Ok(render(&removed, output, format_removed))
}

async fn readmit(admin: &AdminClient, node_id: i32, dry_run: DryRun, output: Output) -> Result<String, CliError> {
    // A dry run returns the unchanged node. Unlike `describe`, it also explains why a removed node is missing.
    let mut node = submit_readmission(admin, node_id, true).await?;
    let was_awaited = node.awaits_readmission;
    if !dry_run.is_set() {
        node = submit_readmission(admin, node_id, false).await?;
    }
    let text = if !was_awaited {
        format!("node {node_id} needs no readmission\n")
    } else if dry_run.is_set() {
        format!("would readmit node {node_id}\n")
    } else {
        format!("readmitted node {node_id}{}\n", format_hint("run `dohle rebalance apply` to move replicas to it"))
    };
    Ok(render(&node, output, |_| text))
}

/// Validates draining a node, and returns the unchanged node with a description. The node must support dry runs.
async fn preview_drain(admin: &AdminClient, node_id: i32, leaders_only: bool) -> Result<(Node, String), CliError> {
    let node = drain(admin, node_id, true, true).await?;
    let mut text = format!("would drain node {node_id}, which leads {} partition(s)\n", node.leaders);
    if !leaders_only {
        let stuck = node.replicas.saturating_sub(validate_emptying(admin, node_id).await?);
        if stuck > 0 {
            let message = format!(
                "{stuck} replica(s) would remain on node {node_id}: every eligible broker already has a replica of \
                 those partitions"
            );
            return Err(CliError::refused(message).with_hint(STUCK_REPLICAS_HINT));
        }
        text += &format!("would move {} replica(s) to other brokers\n", node.replicas);
        text += "would also even out the preferred leaders, which counts as moves but copies no data\n";
    }
    Ok((node, text))
}

/// Validates the steps of decommissioning a node, and describes them. The node must support dry runs.
async fn preview_decommission(admin: &AdminClient, node_id: i32, output: Output) -> Result<String, CliError> {
    let (node, mut text) = preview_drain(admin, node_id, false).await?;
    let mut progress = Progress::default();
    let quorum = quorum::wait_for_change(admin, &ChangeQuorumRequest::default(), &mut progress).await?;
    if quorum.voters.iter().any(|voter| voter.node_id == node_id) {
        let request = ChangeQuorumRequest { add: Vec::new(), remove: vec![node_id], validate_only: true };
        quorum::change_voters(admin, &request, &mut progress).await?;
        text += &format!("would remove node {node_id} from the voters\n");
    }
    Ok(render(&node, output, |_| format!("{text}would remove node {node_id} once it has stopped\n")))
}

/// Prepares a node to stop permanently: moves its leaders and replicas away and removes it from the quorum.
pub(super) async fn evacuate(
    admin: &AdminClient,
    node_id: i32,
    limit: MoveLimit,
    progress: &mut Progress<'_>,
) -> Result<(), CliError> {
    drain(admin, node_id, true, false).await?;
    ensure_no_last_copy(&move_replicas(admin, node_id, limit, progress).await?)?;
    remove_voter(admin, node_id, progress).await
}

/// Waits for a drained node to stop, then unregisters it. Fails if the node does not stay drained and empty.
pub(super) async fn unregister(
    admin: &AdminClient,
    node_id: i32,
    progress: &mut Progress<'_>,
) -> Result<RemovedNode, CliError> {
    // A fenced node may only be frozen, or be starting again. Only the controller knows whether it has been silent for
    // a whole session, and it shows that by accepting the removal.
    loop {
        match unregister_once_fenced(admin, node_id, progress).await {
            Err(error) if is_still_running(&error, node_id) => {}
            result => return result,
        }
        progress.report(&format!("node {node_id} does not serve clients, but may still be running; stop it now"));
        sleep(REMOVAL_INTERVAL).await;
    }
}

/// Returns whether a removal was refused because the node is alive. Other errors have the same exit codes.
fn is_still_running(error: &CliError, node_id: i32) -> bool {
    error.message.contains(&format!("node {node_id} is still running"))
}

/// Waits until a drained node is fenced, and then makes one attempt to unregister it.
async fn unregister_once_fenced(
    admin: &AdminClient,
    node_id: i32,
    progress: &mut Progress<'_>,
) -> Result<RemovedNode, CliError> {
    wait_until_fenced(admin, node_id, progress).await?;
    let request = RemoveNodeRequest { node_id, validate_only: false, must_be_empty: true };
    admin.call(NodesClient::new(admin.channel()).remove(request)).await
}

pub(super) async fn drain(
    admin: &AdminClient,
    node_id: i32,
    draining: bool,
    validate_only: bool,
) -> Result<Node, CliError> {
    let request = DrainNodeRequest { node_id, draining, retire: false, validate_only };
    admin.call(NodesClient::new(admin.channel()).drain(request)).await
}

pub(super) async fn list(admin: &AdminClient) -> Result<Vec<Node>, CliError> {
    Ok(admin.call(NodesClient::new(admin.channel()).list(ListNodesRequest {})).await?.nodes)
}

pub(super) async fn submit_readmission(
    admin: &AdminClient,
    node_id: i32,
    validate_only: bool,
) -> Result<Node, CliError> {
    admin.call(NodesClient::new(admin.channel()).readmit(ReadmitNodeRequest { node_id, validate_only })).await
}

pub(super) async fn describe(admin: &AdminClient, node_id: i32) -> Result<Node, CliError> {
    admin.call(NodesClient::new(admin.channel()).describe(DescribeNodeRequest { node_id })).await
}

/// Moves all replicas off a node. Fails if any replica has no other broker to move to.
async fn move_replicas(
    admin: &AdminClient,
    node_id: i32,
    limit: MoveLimit,
    progress: &mut Progress<'_>,
) -> Result<Node, CliError> {
    reassign(admin, &[node_id], Vec::new(), limit, progress).await?;
    let node = describe(admin, node_id).await?;
    let still_drained = format!(
        "until you run `dohle node undrain {node_id}`, the node leads only partitions that no other node can lead"
    );
    ensure_emptied(&node).map_err(|error| error.with_hint(still_drained))?;
    Ok(node)
}

/// Fails if a node still has replicas, although no further move is possible.
pub(super) fn ensure_emptied(&Node { node_id, replicas, .. }: &Node) -> Result<(), CliError> {
    if replicas == 0 {
        return Ok(());
    }
    let message = format!(
        "failed to move {replicas} replica(s) off node {node_id}: every eligible broker already has a replica of those \
         partitions"
    );
    Err(CliError::refused(message).with_hint(STUCK_REPLICAS_HINT))
}

/// Fails if `admin` is connected to the node being decommissioned, because that node stops during the command.
async fn ensure_other_node(admin: &AdminClient, node_id: i32) -> Result<(), CliError> {
    let status = admin.call(admin.cluster_client().status(ClusterStatusRequest {})).await?;
    if status.responder_id != Some(node_id) {
        return Ok(());
    }
    let message =
        format!("cannot decommission node {node_id} through its own admin port, because the node must stop first");
    Err(CliError::refused(message).with_hint("use --admin to connect to another node"))
}

/// Removes the node from the quorum if it is a voter. A non-voting controller, if there is one, takes its place.
pub(super) async fn remove_voter(
    admin: &AdminClient,
    node_id: i32,
    progress: &mut Progress<'_>,
) -> Result<(), CliError> {
    let quorum = quorum::wait_for_change(admin, &ChangeQuorumRequest::default(), progress).await?;
    if quorum.voters.iter().any(|voter| voter.node_id == node_id) {
        let request = ChangeQuorumRequest { add: Vec::new(), remove: vec![node_id], validate_only: false };
        let updated = quorum::change_voters(admin, &request, progress).await?;
        if updated.voters.len() < quorum.voters.len() {
            let count = updated.voters.len();
            let tolerance = quorum::format_tolerance(&updated);
            progress
                .report(&format!("no replacement voter joined; {count} voters remain, failure tolerance: {tolerance}"));
        }
    }
    Ok(())
}

pub(super) async fn wait_until_fenced(
    admin: &AdminClient,
    node_id: i32,
    progress: &mut Progress<'_>,
) -> Result<(), CliError> {
    loop {
        let node = describe(admin, node_id).await?;
        ensure_still_empty(&node)?;
        if node.state() == NodeState::Fenced {
            return Ok(());
        }
        progress.report(&format!("waiting for node {node_id} to stop; it is empty, so stop it now"));
        sleep(POLL_INTERVAL).await;
    }
}

/// Fails if a node that was emptied is in use again. The wait for its stop can last for days, and the operator
/// discards the node's disks once the command has succeeded.
fn ensure_still_empty(node: &Node) -> Result<(), CliError> {
    let node_id = node.node_id;
    let change = if node.replicas > 0 {
        format!("has {} replica(s) again", node.replicas)
    } else if node.draining {
        return ensure_no_last_copy(node);
    } else {
        "is no longer draining".to_owned()
    };
    let hint = format!("keep its disks; if you still want to remove it, run `dohle node decommission {node_id}` again");
    Err(CliError::failed(format!("node {node_id} {change}, so it was not removed")).with_hint(hint))
}

fn format_drained(node: &Node) -> String {
    let Node { node_id, replicas, leaders, .. } = node;
    format!("drained node {node_id}: it leads {leaders} partition(s) and holds {replicas} replica(s)\n")
}

/// Fails if the node has the last copy of data that a drain does not move, which is deleted topics and strays.
pub(super) fn ensure_no_last_copy(node: &Node) -> Result<(), CliError> {
    let Node { node_id, sole_deleted_replicas: deleted, unclaimed_strays: strays, .. } = *node;
    if deleted > 0 {
        let message = format!(
            "node {node_id} has the only complete copy of {deleted} partition(s) of deleted topics, apart from any on \
             other nodes that are leaving"
        );
        let hint = "restore or purge those topics, or wait until they expire; see `dohle topic list --deleted`";
        return Err(CliError::refused(message).with_hint(hint));
    }
    if strays > 0 {
        let message =
            format!("node {node_id} has {strays} stray replica(s), which may be the last copy of their records");

        // An adoption waits for every broker, and a purge would also delete the copies on the other nodes.
        let hint = if node.state() == NodeState::Fenced {
            format!("start the node, or if its disks are lost, run `dohle node remove {node_id} --yes`")
        } else {
            "adopt or purge them; see `dohle stray list`".to_owned()
        };
        return Err(CliError::refused(message).with_hint(hint));
    }
    Ok(())
}

/// Fails if the node to be removed still has replicas assigned to it.
fn ensure_no_replicas(node: &RemovedNode) -> Result<(), CliError> {
    let Some(impact) = removal_impact(node) else { return Ok(()) };
    let id = node.node_id;
    let message = format!("node {id} still has replicas; removing it leaves {impact}");
    let hint = format!(
        "start a replacement with --node-id {id} (an empty disk is fine), or add --yes to remove the node anyway"
    );
    Err(CliError::refused(message).with_hint(hint))
}

pub(super) fn format_removed(node: &RemovedNode) -> String {
    format_removal("removed", node)
}

fn format_removal(verb: &str, node: &RemovedNode) -> String {
    let suffix = removal_impact(node).map(|impact| format!(", leaving {impact}")).unwrap_or_default();
    format!("{verb} node {}{suffix}\n", node.node_id)
}

/// Describes how removing the node affects its partitions. Returns `None` if the node has no replicas.
fn removal_impact(node: &RemovedNode) -> Option<String> {
    let RemovedNode { replicas, under_min_isr, offline, .. } = node;
    (*replicas > 0).then(|| {
        format!(
            "{replicas} partition(s) under-replicated ({under_min_isr} below min.insync.replicas, {offline} without a \
             leader)"
        )
    })
}

pub(super) fn format_nodes(nodes: &[Node]) -> String {
    let mut table = TextTable::new(["NODE", "STATE", "ROLES", "KAFKA", "PEER", "ADMIN", "RACK", "REPLICAS", "LEADERS"]);
    for node in nodes {
        let listeners = node.listeners.iter().map(|l| format!("{}:{}", l.host, l.port));
        table.push([
            node.node_id.to_string(),
            state(node),
            roles(node),
            listeners.collect::<Vec<_>>().join(","),
            node.peer_address.clone(),
            node.admin_address.clone(),
            node.rack.clone().unwrap_or_default(),
            node.replicas.to_string(),
            node.leaders.to_string(),
        ]);
    }
    table.render()
}

/// Explains why the nodes that await readmission are idle.
fn format_returned(nodes: &[Node]) -> String {
    let mut text = String::new();
    for Node { node_id, .. } in nodes.iter().filter(|node| node.awaits_readmission) {
        let hint = format_hint(&format!(
            "run `dohle node readmit {node_id}` to use it, or `dohle node decommission {node_id}` to remove it again"
        ));
        text += &format!("\nnode {node_id} is leaving or was removed, so it takes no new replicas{hint}\n");
    }
    text
}

fn state(node: &Node) -> String {
    let draining = match (node.awaits_readmission, node.draining) {
        (true, _) => ",removed",
        (false, true) => ",draining",
        (false, false) => "",
    };
    let full = if node.full_log_dirs.is_empty() { "" } else { ",full" };
    words::node_state(node.state) + draining + full
}

fn roles(node: &Node) -> String {
    let roles = [("controller", node.is_controller), ("broker", node.is_broker)];
    let roles: Vec<&str> = roles.into_iter().filter(|(_, has_role)| *has_role).map(|(role, _)| role).collect();
    roles.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_is_repeated_only_while_the_node_is_alive() {
        assert!(is_still_running(&CliError::usage("node 4 is still running; stop it first"), 4));
        assert!(is_still_running(&CliError::refused("node 4 is still running"), 4));
        assert!(!is_still_running(&CliError::usage("node 4 has replicas; keep its disks"), 4));
    }
}
