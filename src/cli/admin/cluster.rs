//! `dohle cluster status|restart|upgrade`.

use std::time::Duration;

use clap::Subcommand;

use super::nodes::node_table;
use super::target::{Failure, Node, Target};
use super::{quorum, restart, shown, upgrade, whole};
use crate::base::World;
use crate::cli::Console;
use crate::cli::table::Table;
use crate::host;
use crate::rpc::admin::{ClusterStatus, NodeState};

#[derive(Subcommand)]
pub(in crate::cli) enum ClusterCommand {
    /// Who is in the cluster, who decides, and how its partitions are
    #[command(after_help = "Examples:
  dohle cluster status                                     the cluster of the node on this machine
  dohle cluster status --admin node-2:9094                 as another node sees it
  dohle cluster status --wait --timeout 120                until every node takes part and every replica is in sync
  dohle cluster status -o json | jq .partitions.offline    for a script")]
    Status {
        /// Waits until every controller votes, every broker is active and every replica in sync; exits with 1 if that
        /// takes too long
        #[arg(long)]
        wait: bool,
        /// How long to wait, in seconds
        #[arg(long, value_name = "SECONDS", default_value_t = 60, requires = "wait")]
        timeout: u64,
        /// Waits until there are so many brokers, too
        #[arg(long, value_name = "N", default_value_t = 1, requires = "wait")]
        brokers: usize,
    },
    /// Restarts the nodes of a running `dohle lab`, one after the other, each when every replica is in sync
    #[command(after_help = "It asks a node to stop (SIGTERM), the lab starts it again. The active controller is the \
last one.

Examples:
  dohle cluster restart --rolling                          of the only lab that runs on this machine
  dohle cluster restart --rolling --admin 127.0.0.1:21003  of the lab with a node there

Elsewhere the supervisor of the machines does it, for each node in turn, with another node asked in between:
  for n in 1 2 3; do
    dohle cluster status --wait --timeout 120 --admin node-$((n % 3 + 1)):9094 || break
    ssh node-$n sudo systemctl restart dohle
  done")]
    Restart(restart::RestartArguments),
    /// From one release to the next: restart every node with the new one, then finalize
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
}

pub(super) async fn run(
    command: ClusterCommand,
    target: &Target,
    world: &World,
    console: &mut Console,
) -> Result<(), Failure> {
    let address = || target.address(host::environment());
    let status = match command {
        ClusterCommand::Restart(arguments) => return restart::run(&arguments, target, world, console).await,
        ClusterCommand::Upgrade(command) => {
            let node = Node::connect(address(), world).await?;
            return upgrade::run(command, &node, target.output).await.map(|text| console.answer(&text));
        }
        ClusterCommand::Status { wait: false, .. } => whole::status(&address(), world).await?,
        ClusterCommand::Status { wait: true, timeout, brokers } => {
            let all_there = |status: &ClusterStatus| whole::brokers_missing(status, brokers);
            whole::wait(&address(), world, Duration::from_secs(timeout), all_there).await?
        }
    };
    console.answer(&shown(&status, target.output, text));
    status.quorum.as_ref().map_or(Ok(()), quorum::check_leader)
}

/// When a disk fails, all that was on it is offline for the same reason.
const OFFLINE_SHOWN_MAX: usize = 10;

pub(super) fn text(status: &ClusterStatus) -> String {
    let controller = status.controller.as_ref();
    let none = || "none: nodes and partitions are shown as they were when there last was one".to_owned();
    let controller = controller.map_or_else(none, |it| format!("{} (epoch {})", it.node_id, it.epoch));
    let counts = status.partitions.unwrap_or_default();
    let mut facts = Table::default();
    facts.row(["cluster".into(), status.cluster_id.clone()]);
    facts.row(["controller".into(), controller]);
    facts.row(["  can lose".into(), status.quorum.as_ref().map(quorum::can_lose).unwrap_or_default()]);
    for voter in status.quorum.iter().flat_map(|quorum| &quorum.voters) {
        if let Some(problem) = &voter.problem {
            facts.row(["  absent".into(), format!("node {}: {problem}", voter.node_id)]);
        }
    }
    facts.row(["metadata".into(), format!("up to entry {}, feature level {}", status.applied, status.feature_level)]);
    facts.row(["topics".into(), status.topics.to_string()]);
    facts.row(["partitions".into(), counts.total.to_string()]);
    facts.row(["  under-replicated".into(), counts.under_replicated.to_string()]);
    facts.row(["  under min ISR".into(), counts.under_min_isr.to_string()]);
    facts.row(["  offline".into(), counts.offline.to_string()]);
    if status.partitions_awaiting_recovery > 0 {
        let hint = match status.brokers_awaited.as_slice() {
            [] => "if this lasts, see docs/recovery.md".to_owned(),
            nodes => format!("start or remove these brokers: {}", super::listed(nodes)),
        };
        facts.row(["  awaiting recovery".into(), format!("{} ({hint})", status.partitions_awaiting_recovery)]);
    }
    for replica in status.offline_replicas.iter().take(OFFLINE_SHOWN_MAX) {
        facts.row(["  offline here".into(), format!("{}-{}: {}", replica.topic, replica.partition, replica.why)]);
    }
    if let Some(more) = status.offline_replicas.len().checked_sub(OFFLINE_SHOWN_MAX).filter(|more| *more > 0) {
        facts.row(["".into(), format!("and {more} more; -o json lists them all")]);
    }
    if !status.strays.is_empty() {
        let count: usize = status.strays.iter().map(|topic| topic.partitions.len()).sum();
        facts.row(["stray replicas".into(), format!("{count} (run `dohle stray list`)")]);
    }
    for node in status.nodes.iter().filter(|node| !node.full_log_dirs.is_empty()) {
        facts.row(["full disk".into(), format!("node {}: {}", node.node_id, node.full_log_dirs.join(", "))]);
    }
    format!("{}\n{}{}", facts.text(), node_table(&status.nodes), offer(status).unwrap_or_default())
}

/// Tells how a broker that has joined gets its share.
fn offer(status: &ClusterStatus) -> Option<String> {
    let mut willing = status.nodes.iter().filter(|node| node.state() == NodeState::Active && !node.draining);
    let idle = willing.clone().find(|node| node.replicas == 0)?.node_id;
    let offer = || format!("\nnode {idle} has no partitions yet: `dohle rebalance plan` shows its share\n");
    willing.any(|node| node.replicas > 1).then(offer)
}
