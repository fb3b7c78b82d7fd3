//! `dohle group list|describe|reset|delete`, which call the `Groups` service.

mod lag;
mod reset;

#[cfg(test)]
mod tests;

use clap::Subcommand;

use super::dead_letters::{self, EnableDeadLettersArgs};
use super::listing::print_stream;
use super::render;
use super::target::AdminClient;
use crate::base::World;
use crate::base::quote::format_command;
use crate::cli_core::console::{Console, Output, printable};
use crate::cli_core::error::CliError;
use crate::client::limits::MAX_CLIENT_RESPONSE_BYTES;
use crate::grpc::admin::groups_client::GroupsClient;
use crate::grpc::admin::{DeleteGroupsRequest, DeletedGroup, DescribeGroupRequest, ListGroupsRequest};

#[derive(Subcommand)]
pub(crate) enum GroupCommand {
    /// List consumer, share and streams groups with their member count and lag
    #[command(
        visible_alias = "ls",
        after_help = "LAG is the number of records after the group's committed offsets, summed over all partitions.
All records of a partition without a commit count.

Examples:
  dohle group list
  dohle group list -o json | jq -r '.[] | select(.members == 0).group'"
    )]
    List,
    /// Show a group's offsets, lag and assigned member for each partition
    #[command(after_help = "Lists every partition of the group's topics, including unassigned ones.
For a streams group, also lists each member's process, endpoint, and active and standby tasks.

Columns:
  CURRENT-OFFSET  The committed offset, where the group resumes consuming
  LOG-END-OFFSET  The offset of the next record to be produced
  LAG             The number of records between the two, or of all records if there is no commit
  LAG-SECONDS     The age of the first of those records; shown only if you may read the topic

Examples:
  dohle group describe billing
  dohle group describe billing -o json | jq '.partitions[] | select(.member == null)'")]
    Describe {
        /// Id of the group
        group: String,
    },
    /// Reset the offsets of an inactive group
    Reset(reset::ResetArgs),
    /// Keep the records that a share group gives up in a dead-letter topic
    EnableDeadLetters(EnableDeadLettersArgs),
    /// Delete inactive groups and their committed offsets
    #[command(after_help = "\
If any of the groups does not exist or has members, nothing is deleted. Use -o json to print the deleted offsets.

Examples:
  dohle group delete billing
  dohle group delete billing audit --yes")]
    Delete {
        /// Ids of the groups to delete
        #[arg(required = true, value_name = "GROUP")]
        groups: Vec<String>,
        /// Run the checks without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Skip the confirmation prompt
        #[arg(long, short)]
        yes: bool,
    },
}

pub(super) async fn run(
    command: GroupCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = GroupsClient::new(admin.channel()).max_decoding_message_size(MAX_CLIENT_RESPONSE_BYTES);
    match command {
        GroupCommand::List => {
            print_stream(client.list(ListGroupsRequest {}), lag::format_list, admin, output, console).await?;
            Ok(String::new())
        }
        GroupCommand::Describe { group } => {
            let group = admin.call(client.describe(DescribeGroupRequest { group })).await?;
            let is_rebalancing = |state: &str| !matches!(state, "Stable" | "Empty" | "Dead");
            if let Some(summary) = group.summary.as_ref().filter(|summary| is_rebalancing(&summary.state)) {
                let command = format_command(&["explain", "group"], &[summary.group.as_str()]);
                let command = command.as_deref().unwrap_or("dohle explain group");
                let state = if summary.state == "NotReady" { "not ready" } else { "rebalancing" };
                console.eprintln(&format!("note: the group is {state}; `{command}` shows why"));
            }
            Ok(render(&group, output, lag::format_group))
        }
        GroupCommand::EnableDeadLetters(args) => Box::pin(dead_letters::enable(args, admin, output, console)).await,
        GroupCommand::Reset(args) => {
            let question = format!("Replace the committed offsets of group {}?", printable(&args.group));
            console.confirm(&question, args.yes || !args.execute)?;
            let result = admin.call(client.reset(args.into_request(world.clock.now()))).await?;
            Ok(render(&result, output, reset::format_reset))
        }
        GroupCommand::Delete { groups, dry_run, yes } => {
            let question = format!("Delete the committed offsets and the group(s) {}?", printable(&groups.join(", ")));
            console.confirm(&question, yes || dry_run)?;
            let request = DeleteGroupsRequest { groups, validate_only: dry_run };
            let deleted = admin.call_stream(client.delete(request)).await?;
            Ok(render(&deleted, output, |groups| format_deleted(groups, dry_run)))
        }
    }
}

fn format_deleted(groups: &[DeletedGroup], is_dry_run: bool) -> String {
    let verb = if is_dry_run { "dry run: would delete" } else { "deleted" };
    let line = |DeletedGroup { group, offsets }: &DeletedGroup| {
        format!("{verb} group {} and its {} committed offset(s)\n", printable(group), offsets.len())
    };
    groups.iter().map(line).collect()
}
