//! `dohle cluster upgrade status|finalize`.

use clap::Subcommand;

use super::target::{Failure, Node};
use super::{listed, shown};
use crate::cli::Output;
use crate::cli::table::Table;
use crate::rpc::admin::cluster_client::ClusterClient;
use crate::rpc::admin::{DescribeUpgradeRequest, FinalizeUpgradeRequest, Upgrade};

#[derive(Subcommand)]
pub(in crate::cli) enum UpgradeCommand {
    /// Which feature level is in force, which each node understands, and what is to be done next
    #[command(after_help = "Examples:
  dohle cluster upgrade status
  dohle cluster upgrade status -o json | jq .feature_level")]
    Status,
    /// Puts the new release's feature level in force, once every node runs it; there is no way back after that
    #[command(after_help = "It exits with 5 as long as a node is behind, also one that does not run.

Examples:
  dohle cluster upgrade finalize")]
    Finalize,
}

pub(super) async fn run(command: UpgradeCommand, node: &Node, output: Output) -> Result<String, Failure> {
    let mut client = ClusterClient::new(node.channel());
    let upgrade = match command {
        UpgradeCommand::Status => node.answer(client.describe_upgrade(DescribeUpgradeRequest {})).await?,
        UpgradeCommand::Finalize => node.answer(client.finalize_upgrade(FinalizeUpgradeRequest {})).await?,
    };
    Ok(shown(&upgrade, output, text))
}

fn text(upgrade: &Upgrade) -> String {
    let mut table = Table::headed(["NODE", "VERSION", "UNDERSTANDS"]);
    for node in &upgrade.nodes {
        let version = node.version.clone().unwrap_or_default();
        table.row([node.node_id.to_string(), version, format!("level {}", node.feature_level_max)]);
    }
    format!("{}\nfeature level {} is in force; {}\n", table.text(), upgrade.feature_level, next_step(upgrade))
}

fn next_step(Upgrade { feature_level, nodes }: &Upgrade) -> String {
    let highest = nodes.iter().map(|node| node.feature_level_max).fold(*feature_level, u32::max);
    let behind: Vec<_> = nodes.iter().filter(|it| it.feature_level_max < highest).map(|it| it.node_id).collect();
    if highest == *feature_level {
        "no node understands a higher one".to_owned()
    } else if behind.is_empty() {
        format!("`dohle cluster upgrade finalize` makes it {highest}, for good")
    } else {
        format!("for level {highest}, start these nodes with the new release: {}", listed(&behind))
    }
}
