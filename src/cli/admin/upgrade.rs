//! `dohle cluster upgrade status|finalize`.

use clap::Subcommand;

use super::target::{AdminClient, CliError};
use super::{join_ids, render};
use crate::cli::Output;
use crate::cli::table::Table;
use crate::rpc::admin::cluster_client::ClusterClient;
use crate::rpc::admin::{DescribeUpgradeRequest, FinalizeUpgradeRequest, UpgradeStatus};

#[derive(Subcommand)]
pub(in crate::cli) enum UpgradeCommand {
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
    Finalize,
}

pub(super) async fn run(command: UpgradeCommand, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let mut client = ClusterClient::new(admin.channel());
    let upgrade = match command {
        UpgradeCommand::Status => admin.call(client.describe_upgrade(DescribeUpgradeRequest {})).await?,
        UpgradeCommand::Finalize => admin.call(client.finalize_upgrade(FinalizeUpgradeRequest {})).await?,
    };
    Ok(render(&upgrade, output, format_upgrade))
}

fn format_upgrade(upgrade: &UpgradeStatus) -> String {
    let mut table = Table::new(["NODE", "VERSION", "MAX-FEATURE-LEVEL"]);
    for node in &upgrade.nodes {
        let version = node.version.clone().unwrap_or_default();
        table.push([node.node_id.to_string(), version, format!("{}", node.max_feature_level)]);
    }
    format!("{}\nthe cluster is at feature level {}; {}\n", table.render(), upgrade.feature_level, next_step(upgrade))
}

fn next_step(UpgradeStatus { feature_level, nodes }: &UpgradeStatus) -> String {
    let highest = nodes.iter().map(|node| node.max_feature_level).fold(*feature_level, u32::max);
    let outdated: Vec<_> = nodes.iter().filter(|n| n.max_feature_level < highest).map(|n| n.node_id).collect();
    if highest == *feature_level {
        "no node supports a higher level".to_owned()
    } else if outdated.is_empty() {
        format!("run `dohle cluster upgrade finalize` to raise it to {highest} (this cannot be undone)")
    } else {
        format!("to reach level {highest}, restart these nodes with the new release: {}", join_ids(&outdated))
    }
}
