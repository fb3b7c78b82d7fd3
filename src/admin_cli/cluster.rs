//! `dohle cluster status|resize|restore|upgrade|secure`, and `dohle status`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::dry_run::DryRun;
use super::findings::format_finding;
use super::nodes::format_nodes;
use super::target::{AdminClient, Target};
use super::{join_ids, quorum, readiness, remote_restore, render, resize, secure};
use crate::base::World;
use crate::cli_core::console::{Console, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::{ClusterStatus, DescribeUpgradeRequest, FinalizeUpgradeRequest, UpgradeStatus};
use crate::host;

#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the cluster's nodes and partition health, and what is wrong with them
    #[command(after_help = "Examples:
  dohle cluster status                                   # Query the local node
  dohle cluster status --admin node-2:9094               # Query another node
  dohle cluster status --wait --timeout 120              # Wait until the cluster is healthy
  dohle cluster status -o json | jq .partitions.offline  # Count offline partitions")]
    Status(StatusArgs),
    /// Prepare or finish a change to the nodes 1 to N, such as the scaling of a StatefulSet
    #[command(after_help = "\
The first step empties the nodes above N and takes them out of the quorum, while they keep running. Then stop those
nodes, or start new ones, and run the command again with --finish. Both steps readmit removed nodes up to N, and are
safe to interrupt and to repeat. To undo the first step, resize to the previous size.

Examples:
  dohle cluster resize --to 3 --dry-run
  dohle cluster resize --to 3           # Before you stop the nodes above 3
  dohle cluster resize --to 3 --finish  # Unregister them once they have stopped")]
    Resize(resize::ResizeArgs),
    /// Restore a lost cluster's topics, records, ACLs, schemas and group offsets from its remote store
    #[command(after_help = "\
Run this command against a new cluster that has a dohle.remote.url, before any client uses it. A broker reads the URL
with its own credentials, and never writes to it. Only tiered topics get their records back. The command is safe to
interrupt and to repeat, and replaces nothing that the cluster already has.

Examples:
  dohle cluster restore --from s3://bucket/prefix --dry-run  # Show what the backup has, and how old it is
  dohle cluster restore --from s3://bucket/prefix")]
    Restore(remote_restore::RestoreArgs),
    /// Check or finalize a rolling upgrade, after restarting each node with the new release
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Lock a running cluster step by step, while its clients keep working
    #[command(after_help = "\
Run this command on a node. It can be interrupted and repeated at any time, but a completed step cannot be undone.
Schema registry clients and Prometheus follow the same steps as Kafka clients. Exits with status 5 if a step would cut
off clients, or the command itself.

Examples:
  dohle cluster secure                 # Lock the peer and admin ports, and let clients log in
  dohle cluster secure --status        # List the clients that still use plaintext
  dohle cluster secure --require-tls   # Reject plaintext clients
  dohle cluster secure --enforce-acls  # Reject requests that no ACL allows")]
    Secure(secure::SecureArgs),
}

#[derive(Args)]
pub(crate) struct StatusArgs {
    /// Wait until all nodes and disks work and all replicas are in sync; exit with status 1 on timeout
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60, requires = "wait")]
    timeout: u32,
    /// Also wait until at least this many brokers have joined
    #[arg(long, value_name = "N", default_value_t = 1, requires = "wait")]
    brokers: usize,
    /// Also wait until partitions have returned to their preferred leaders
    #[arg(long, requires = "wait")]
    leaders: bool,
}

#[derive(Args)]
#[command(after_help = "\
This is a short form of `dohle cluster status`.

Examples:
  dohle status
  dohle status --admin node-1:9094,node-2:9094  # Query the first of these nodes that is ready
  dohle status --wait --brokers 3               # Wait until three brokers are healthy")]
pub(crate) struct StatusCommand {
    #[command(flatten)]
    pub(super) args: StatusArgs,
    #[command(flatten)]
    pub(super) target: Target,
}

pub(super) async fn run(
    command: ClusterCommand,
    target: &Target,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    match command {
        ClusterCommand::Status(arguments) => print_status(&arguments, target, world, console).await,
        ClusterCommand::Resize(arguments) => Box::pin(resize::run(&arguments, target, world, console)).await,
        ClusterCommand::Restore(arguments) => Box::pin(remote_restore::run(&arguments, target, world, console)).await,
        ClusterCommand::Secure(arguments) => secure::run(&arguments, target, world, console).await,
        ClusterCommand::Upgrade(command) => {
            let node = AdminClient::connect(target.address(host::environment()), world).await?;
            if let UpgradeCommand::Finalize { dry_run, yes } = command {
                let question = "Finalize the upgrade? The cluster cannot be rolled back afterwards.";
                console.confirm(question, yes || dry_run.is_set())?;
            }
            run_upgrade(command, &node, target.output).await.map(|text| console.print_report(&text))
        }
    }
}

pub(super) async fn print_status(
    args: &StatusArgs,
    target: &Target,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    let address = target.address(host::environment());
    let status = if args.wait {
        let extra_check = |status: &ClusterStatus| {
            let leaders = readiness::check_leaders(status).filter(|_| args.leaders);
            readiness::check_broker_count(status, args.brokers).or(leaders)
        };
        readiness::wait(&address, world, Duration::from_secs(args.timeout.into()), extra_check).await?
    } else {
        readiness::fetch_status(&address, world).await?
    };
    console.print_report(&render(&status, target.output, format_status));
    status.quorum.as_ref().map_or(Ok(()), quorum::check_leader)
}

pub(super) fn format_status(status: &ClusterStatus) -> String {
    let controller = status.controller.as_ref();
    let none = || "no active controller (showing the last known state of nodes and partitions)".to_owned();
    let controller = controller.map_or_else(none, |c| format!("{} (epoch {})", c.node_id, c.epoch));
    let counts = status.partitions.unwrap_or_default();
    let mut info = TextTable::default();
    info.push(["cluster id".into(), status.cluster_id.clone()]);
    info.push(["controller".into(), controller]);
    info.push(["  failure tolerance".into(), status.quorum.as_ref().map(quorum::format_tolerance).unwrap_or_default()]);
    let index = status.applied_index;
    let level = status.feature_level;
    info.push(["metadata".into(), format!("applied index {index}, feature level {level}")]);
    if let Some(security) = &status.security {
        info.push(["security".into(), secure::format_summary(security)]);
    }
    info.push(["topics".into(), status.topics.to_string()]);
    info.push(["partitions".into(), counts.total.to_string()]);
    info.push(["  under-replicated".into(), counts.under_replicated.to_string()]);
    info.push(["  under min ISR".into(), counts.under_min_isr.to_string()]);
    info.push(["  offline".into(), counts.offline.to_string()]);
    if status.partitions_awaiting_recovery > 0 {
        info.push(["  awaiting recovery".into(), status.partitions_awaiting_recovery.to_string()]);
    }
    if status.opening_logs > 0 {
        info.push(["logs being opened".into(), status.opening_logs.to_string()]);
    }
    let findings: String = status.findings.iter().map(format_finding).collect();
    let gap = if findings.is_empty() { "" } else { "\n" };
    format!("{}\n{}{gap}{findings}", info.render(), format_nodes(&status.nodes))
}

#[derive(Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show the cluster's feature level, the level each node supports, and the next upgrade step
    #[command(after_help = "Examples:
  dohle cluster upgrade status
  dohle cluster upgrade status -o json | jq .feature_level")]
    Status,
    /// Raise the feature level once all nodes run the new release; this cannot be undone
    #[command(after_help = "\
Exits with status 5 if any node, including a stopped one, does not support the new feature level yet.

Examples:
  dohle cluster upgrade finalize")]
    Finalize {
        #[command(flatten)]
        dry_run: DryRun,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
}

pub(super) async fn run_upgrade(
    command: UpgradeCommand,
    admin: &AdminClient,
    output: Output,
) -> Result<String, CliError> {
    let mut client = admin.cluster_client();
    let upgrade = match command {
        UpgradeCommand::Status => admin.call(client.describe_upgrade(DescribeUpgradeRequest {})).await?,
        UpgradeCommand::Finalize { dry_run, .. } => {
            let validate_only = dry_run.is_set();
            let upgrade = admin.call(client.finalize_upgrade(FinalizeUpgradeRequest { validate_only })).await?;
            if validate_only {
                let text = format!("would finalize the upgrade at feature level {}\n", upgrade.feature_level);
                return Ok(render(&upgrade, output, |_| text));
            }
            upgrade
        }
    };
    Ok(render(&upgrade, output, format_upgrade))
}

fn format_upgrade(upgrade: &UpgradeStatus) -> String {
    let mut table = TextTable::new(["NODE", "VERSION", "MAX-FEATURE-LEVEL"]);
    for node in &upgrade.nodes {
        let version = node.version.clone().unwrap_or_default();
        table.push([node.node_id.to_string(), version, format!("{}", node.max_feature_level)]);
    }
    let table = table.render();
    let level = upgrade.feature_level;
    let advice = next_step(upgrade);
    format!("{table}\nthe cluster is at feature level {level}; {advice}\n")
}

fn next_step(UpgradeStatus { feature_level, nodes }: &UpgradeStatus) -> String {
    let highest = nodes.iter().map(|node| node.max_feature_level).fold(*feature_level, u32::max);
    let outdated: Vec<_> = nodes.iter().filter(|n| n.max_feature_level < highest).map(|n| n.node_id).collect();
    if highest == *feature_level {
        "no node supports a higher feature level".to_owned()
    } else if outdated.is_empty() {
        format!("run `dohle cluster upgrade finalize` to raise the level to {highest} (this cannot be undone)")
    } else {
        format!("to reach level {highest}, restart these nodes with the new release: {}", join_ids(&outdated))
    }
}
