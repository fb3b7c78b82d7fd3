//! `dohle explain`: reports why a resource is in its current state. `group.rs` formats the report on a group.

mod group;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;

use super::findings::format_finding;
use super::target::{AdminClient, render};
use crate::base::error::HintedError;
use crate::cli_core::console::Output;
use crate::cli_core::error::CliError;
use crate::grpc::admin::explain_client::ExplainClient;
use crate::grpc::admin::{
    ExplainClusterRequest, ExplainGroupRequest, ExplainNodeRequest, ExplainPartitionRequest, ExplainTopicRequest,
    Explanation,
};

#[derive(Subcommand)]
pub(crate) enum ExplainCommand {
    /// Show the cluster's problems, grouped by their cause
    #[command(after_help = "Examples:\n  dohle explain cluster")]
    Cluster,
    /// Show why a node is in its current state, and what depends on it
    #[command(after_help = "Examples:\n  dohle explain node 2")]
    Node {
        /// Id of the node
        id: i32,
    },
    /// Show who created, changed or deleted a topic, and why its partitions are unhealthy
    #[command(after_help = "Examples:\n  dohle explain topic orders")]
    Topic {
        /// Name of the topic
        name: String,
    },
    /// Show why a partition has its leader, and why replicas are out of sync
    #[command(after_help = "Examples:\n  dohle explain partition orders-3")]
    Partition {
        /// Topic name and partition number, such as orders-3
        #[arg(value_name = "TOPIC-N", value_parser = parse_partition)]
        name: ExplainPartitionRequest,
    },
    /// Show why a consumer group or share group is rebalancing or stuck, and its recent events
    #[command(after_help = "\
The group's coordinator keeps recent events in memory. They are lost when it restarts, and do not move to a new
coordinator. Timestamps are in UTC, from the coordinator's clock.

Examples:
  dohle explain group billing
  dohle explain group billing -o json | jq '.awaited[].member.host'  # Print the hosts that the group is waiting for")]
    Group {
        /// Id of the group
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
    },
}

impl ExplainCommand {
    /// Returns the kind of resource that the command explains.
    pub(super) fn resource(&self) -> &'static str {
        match self {
            Self::Cluster | Self::Node { .. } => "node",
            Self::Topic { .. } | Self::Partition { .. } => "topic",
            Self::Group { .. } => "group",
        }
    }
}

pub(super) async fn run(command: ExplainCommand, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let mut client = ExplainClient::new(admin.channel());
    let explanation = match command {
        ExplainCommand::Cluster => admin.call(client.cluster(ExplainClusterRequest {})).await?,
        ExplainCommand::Node { id } => admin.call(client.node(ExplainNodeRequest { node_id: id })).await?,
        ExplainCommand::Topic { name } => admin.call(client.topic(ExplainTopicRequest { name })).await?,
        ExplainCommand::Partition { name } => admin.call(client.partition(name)).await?,
        ExplainCommand::Group { name } => {
            let explanation = admin.call(client.group(ExplainGroupRequest { group: name })).await?;
            return Ok(render(&explanation, output, group::format_explanation));
        }
    };
    Ok(render(&explanation, output, format_findings))
}

fn parse_partition(text: &str) -> Result<ExplainPartitionRequest, HintedError> {
    let parts = text.rsplit_once('-').filter(|(topic, _)| !topic.is_empty());
    let parsed = parts.and_then(|(topic, index)| {
        Some(ExplainPartitionRequest { topic: topic.to_owned(), partition: index.parse().ok()? })
    });
    parsed.ok_or_else(|| HintedError::new("expected TOPIC-N, such as orders-3"))
}

fn format_findings(explanation: &Explanation) -> String {
    explanation.findings.iter().map(format_finding).collect()
}
