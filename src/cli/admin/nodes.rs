//! `dohle node list|can-stop|drain|undrain|decommission|remove`.

use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::sleep;

use super::moves::{Pace, Progress, carry_out};
use super::target::{Failure, Node as Asked};
use super::{quorum, shown};
use crate::cli::table::Table;
use crate::cli::{Console, Exit, Output};
use crate::rpc::admin::cluster_client::ClusterClient;
use crate::rpc::admin::nodes_client::NodesClient;
use crate::rpc::admin::{
    ChangeQuorumRequest, ClusterStatusRequest, DescribeNodeRequest, DrainNodeRequest, ForeseeStopRequest,
    ListNodesRequest, Node, NodeState, RemoveNodeRequest, RemovedNode, StopForecast,
};
use crate::rpc::words;

#[derive(Subcommand)]
pub(in crate::cli) enum NodeCommand {
    /// All nodes: where they are, what they may do, how much is on them
    #[command(
        visible_alias = "ls",
        after_help = "States: active; fenced (not heard, or not ready yet); shutting_down; any of them may be \
draining, or full: a disk has no room left, and others lead what they can.

Examples:
  dohle node list
  dohle node list -o json | jq '.[] | select(.state == \"fenced\")'"
    )]
    List,
    /// Says whether a node can stop without anything suffering, and exits with 5 if not
    #[command(after_help = "For scripts, Kubernetes hooks and systemd: a stop that is refused here is one to wait \
with.

Examples:
  dohle node can-stop 3 && systemctl stop dohle")]
    CanStop { node: i32 },
    /// Has others lead and hold what is on a node, while clients go on
    #[command(
        after_help = "Leaders go first, then replicas, a few at a time. It can be stopped with Ctrl-C and run again. \
The node gets nothing\nnew, also after a restart, until `undrain`.

Examples:
  dohle node drain 3
  dohle node drain 3 --leaders-only    before a restart or an upgrade"
    )]
    Drain(DrainArguments),
    /// Lets a node lead and hold partitions again; `dohle rebalance apply` gives it some
    Undrain { node: i32 },
    /// Drains a node, takes its vote, waits until it has stopped, and forgets it
    #[command(
        after_help = "A node that is dead already is emptied from what the others have. If it is a controller, another \
node with that role\ntakes its place.

Examples:
  dohle node decommission 4"
    )]
    Decommission {
        node: i32,
        #[command(flatten)]
        pace: Pace,
    },
    /// Forgets a node that is dead and will not come back
    #[command(
        after_help = "Its replicas stay assigned to it. If there are any, it says what they are missed for, and \
exits with 5 unless --yes is given.
A new node that is started with the same --node-id takes its place and its replicas, also with an empty disk.

Examples:
  dohle node remove 3
  dohle node remove 3 --yes    whatever it costs"
    )]
    Remove(RemoveArguments),
}

#[derive(Args)]
pub(in crate::cli) struct RemoveArguments {
    /// The id of the node
    #[arg(value_name = "NODE")]
    node: i32,
    /// Removes it also if replicas are missed
    #[arg(long)]
    yes: bool,
}

#[derive(Args)]
pub(in crate::cli) struct DrainArguments {
    node: i32,
    /// Leaves the replicas where they are
    #[arg(long)]
    leaders_only: bool,
    #[command(flatten)]
    pace: Pace,
}

/// Between two looks at whether a node has stopped.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn run(
    command: NodeCommand,
    node: &Asked,
    output: Output,
    console: &mut Console,
) -> Result<String, Failure> {
    let mut progress = Progress::new(console, output);
    match command {
        NodeCommand::CanStop { node: node_id } => {
            let request = ForeseeStopRequest { node_id };
            let forecast = node.answer(NodesClient::new(node.channel()).foresee_stop(request)).await?;
            match suffers(&forecast) {
                None => Ok(shown(&forecast, output, can_stop_text)),
                Some(why) => Err(Failure { exit: Exit::Unsafe, message: format!("if node {node_id} stops, {why}") }),
            }
        }
        NodeCommand::Drain(DrainArguments { node: node_id, leaders_only, pace }) => {
            let mut drained = drain(node, node_id, true).await?;
            if !leaders_only {
                drained = empty(node, node_id, pace, &mut progress).await?;
            }
            Ok(shown(&drained, output, drained_text))
        }
        NodeCommand::Undrain { node: node_id } => {
            let undrained = drain(node, node_id, false).await?;
            Ok(shown(&undrained, output, |it| format!("node {} is not drained any more\n", it.node_id)))
        }
        NodeCommand::Decommission { node: node_id, pace } => {
            unless_asked(node, node_id).await?;
            relieve(node, node_id, pace, &mut progress).await?;
            let removed = forget(node, node_id, &mut progress).await?;
            Ok(shown(&removed, output, removed_text))
        }
        NodeCommand::List => {
            let reply = node.answer(NodesClient::new(node.channel()).list(ListNodesRequest {})).await?;
            Ok(shown(&reply.nodes, output, |nodes| node_table(nodes)))
        }
        NodeCommand::Remove(RemoveArguments { node: node_id, yes }) => {
            let mut client = NodesClient::new(node.channel());
            if !yes {
                let asked = RemoveNodeRequest { node_id, validate_only: true };
                unless_missed(&node.answer(client.remove(asked)).await?)?;
            }
            let removed = node.answer(client.remove(RemoveNodeRequest { node_id, validate_only: false })).await?;
            Ok(shown(&removed, output, removed_text))
        }
    }
}

fn can_stop_text(forecast: &StopForecast) -> String {
    format!("node {} can stop; then the quorum can lose {} more\n", forecast.node_id, forecast.can_lose)
}

/// Has others lead and hold what is on a node, and vote instead of it: then it can stop for good.
pub(super) async fn relieve(
    node: &Asked,
    node_id: i32,
    pace: Pace,
    progress: &mut Progress<'_>,
) -> Result<(), Failure> {
    drain(node, node_id, true).await?;
    empty(node, node_id, pace, progress).await?;
    take_vote(node, node_id, progress).await
}

/// Waits until a node that was relieved has stopped, and forgets it.
pub(super) async fn forget(node: &Asked, node_id: i32, progress: &mut Progress<'_>) -> Result<RemovedNode, Failure> {
    until_stopped(node, node_id, progress).await?;
    let request = RemoveNodeRequest { node_id, validate_only: false };
    node.answer(NodesClient::new(node.channel()).remove(request)).await
}

async fn drain(node: &Asked, node_id: i32, draining: bool) -> Result<Node, Failure> {
    node.answer(NodesClient::new(node.channel()).drain(DrainNodeRequest { node_id, draining })).await
}

async fn describe(node: &Asked, node_id: i32) -> Result<Node, Failure> {
    node.answer(NodesClient::new(node.channel()).describe(DescribeNodeRequest { node_id })).await
}

/// Moves every replica off a node; a failure if some have nowhere to go.
async fn empty(node: &Asked, node_id: i32, pace: Pace, progress: &mut Progress<'_>) -> Result<Node, Failure> {
    carry_out(node, &[node_id], Vec::new(), pace, progress).await?;
    let emptied = describe(node, node_id).await?;
    if emptied.replicas == 0 {
        return Ok(emptied);
    }
    let message = format!(
        "{} partitions stay on node {node_id}: every other broker that takes replicas has one of them already. Start \
         another broker, or give these topics fewer replicas. Until `dohle node undrain {node_id}` it leads only what \
         nobody else can",
        emptied.replicas
    );
    Err(Failure { exit: Exit::Unsafe, message })
}

/// Refuses to have a node forget itself: it will be gone before the end.
async fn unless_asked(node: &Asked, node_id: i32) -> Result<(), Failure> {
    let status = node.answer(ClusterClient::new(node.channel()).status(ClusterStatusRequest {})).await?;
    if status.answered_by != Some(node_id) {
        return Ok(());
    }
    let message = format!("this asks node {node_id} itself, which is to stop: name another node with --admin");
    Err(Failure { exit: Exit::Unsafe, message })
}

/// Has another controller vote instead of this node, if it is one.
async fn take_vote(node: &Asked, node_id: i32, progress: &mut Progress<'_>) -> Result<(), Failure> {
    let quorum = quorum::settled(node, &ChangeQuorumRequest::default(), progress).await?;
    if quorum.voters.iter().any(|voter| voter.node_id == node_id) {
        let leaves = ChangeQuorumRequest { add: Vec::new(), remove: vec![node_id] };
        let left = quorum::change(node, &leaves, progress).await?;
        if left.voters.len() < quorum.voters.len() {
            let (count, can_lose) = (left.voters.len(), quorum::can_lose(&left));
            progress.tell(&format!("no node has taken its place: {count} controllers vote, and can lose {can_lose}"));
        }
    }
    Ok(())
}

async fn until_stopped(node: &Asked, node_id: i32, progress: &mut Progress<'_>) -> Result<(), Failure> {
    while describe(node, node_id).await?.state() != NodeState::Fenced {
        progress.tell(&format!("node {node_id} holds nothing any more: stop it now, and it is forgotten"));
        sleep(LOOK_PAUSE).await;
    }
    Ok(())
}

/// What would be worse if the node stopped.
fn suffers(forecast: &StopForecast) -> Option<String> {
    let StopForecast { under_min_isr, offline, keeps_quorum, .. } = forecast;
    if !keeps_quorum {
        return Some("the other controllers are too few to decide anything".to_owned());
    }
    (*under_min_isr > 0 || *offline > 0).then(|| {
        format!("{under_min_isr} partitions fall below min.insync.replicas and {offline} have nobody to lead them")
    })
}

fn drained_text(node: &Node) -> String {
    let Node { node_id, replicas, leads, .. } = node;
    format!("node {node_id} is drained: it leads {leads} partitions and has {replicas} replicas\n")
}

/// Refuses to remove a node that something is missed of.
fn unless_missed(node: &RemovedNode) -> Result<(), Failure> {
    let Some(missed) = missed(node) else { return Ok(()) };
    let id = node.node_id;
    let message = format!(
        "removing node {id} has its price: {missed}. Start a node with --node-id {id} in its place, also with an empty \
         disk, and nothing is missed; or say --yes"
    );
    Err(Failure { exit: Exit::Unsafe, message })
}

pub(super) fn removed_text(node: &RemovedNode) -> String {
    let price = missed(node).map(|missed| format!("; {missed}")).unwrap_or_default();
    format!("node {} is removed{price}\n", node.node_id)
}

/// What is missed for as long as a node does not come back.
fn missed(node: &RemovedNode) -> Option<String> {
    let RemovedNode { replicas, under_min_isr, offline, .. } = node;
    (*replicas > 0).then(|| {
        format!(
            "{replicas} partitions stay one replica short, {under_min_isr} of them below min.insync.replicas and \
             {offline} without a leader"
        )
    })
}

pub(super) fn node_table(nodes: &[Node]) -> String {
    let mut table = Table::headed(["NODE", "STATE", "ROLES", "KAFKA", "PEER", "ADMIN", "RACK", "REPLICAS", "LEADS"]);
    for node in nodes {
        let listeners = node.listeners.iter().map(|it| format!("{}:{}", it.host, it.port));
        table.row([
            node.node_id.to_string(),
            state(node),
            roles(node),
            listeners.collect::<Vec<_>>().join(","),
            node.peer_address.clone(),
            node.admin_address.clone(),
            node.rack.clone().unwrap_or_default(),
            node.replicas.to_string(),
            node.leads.to_string(),
        ]);
    }
    table.text()
}

fn state(node: &Node) -> String {
    let draining = if node.draining { ",draining" } else { "" };
    let full = if node.full_log_dirs.is_empty() { "" } else { ",full" };
    words::node_state(node.state) + draining + full
}

fn roles(node: &Node) -> String {
    let roles = [("controller", node.is_controller), ("broker", node.is_broker)];
    let roles: Vec<&str> = roles.into_iter().filter(|(_, has)| *has).map(|(role, _)| role).collect();
    roles.join(",")
}
