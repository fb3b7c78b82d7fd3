//! `dohle explain`: reports why a resource is in its current state. Each kind of resource has its own module.

mod group;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;

use super::target::{AdminClient, CliError, render};
use crate::cli::Output;
use crate::rpc::admin::ExplainGroupRequest;
use crate::rpc::admin::explain_client::ExplainClient;

#[derive(Subcommand)]
pub(in crate::cli) enum ExplainCommand {
    /// Show why a consumer group is rebalancing or stuck, and its recent events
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
            Self::Group { .. } => "group",
        }
    }
}

pub(super) async fn run(command: ExplainCommand, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let mut client = ExplainClient::new(admin.channel());
    match command {
        ExplainCommand::Group { name } => {
            let explanation = admin.call(client.group(ExplainGroupRequest { group: name })).await?;
            Ok(render(&explanation, output, group::format_explanation))
        }
    }
}
