//! `dohle group list|describe|reset|delete`.
//!
//! The admin API is only used to discover the brokers. Like any Kafka client, these commands then query the group
//! coordinators and partition leaders directly, so no node has to report another node's state.

mod lag;
mod lookup;
mod reset;

#[cfg(test)]
mod tests;

use clap::Subcommand;
use serde::Serialize;

use super::render;
use super::target::{AdminClient, CliError, RETRY_TIMEOUT, connect_kafka};
use crate::base::World;
use crate::cli::Output;
use crate::client::{Coordinator, GroupView, KafkaCluster};
use lookup::{ensure_inactive, require_group};

#[derive(Subcommand)]
pub(in crate::cli) enum GroupCommand {
    /// List consumer groups with their member count and lag
    #[command(
        visible_alias = "ls",
        after_help = "LAG is the number of records after the group's committed offsets, summed over all partitions.

Examples:
  dohle group list
  dohle group list -o json | jq -r '.[] | select(.members == 0).group'"
    )]
    List,
    /// Show a group's offsets, lag and assigned member for each partition
    #[command(after_help = "Lists every partition of the group's topics, including unassigned ones.

Columns:
  CURRENT-OFFSET  The committed offset, where the group resumes consuming
  LOG-END-OFFSET  The offset of the next record to be produced
  LAG             The number of records between the two

Examples:
  dohle group describe billing
  dohle group describe billing -o json | jq '.partitions[] | select(.member == null)'")]
    Describe {
        /// Id of the consumer group
        group: String,
    },
    /// Reset the offsets of an inactive group
    Reset(reset::ResetArgs),
    /// Delete inactive groups and their committed offsets
    #[command(after_help = "\
If any of the groups does not exist or has members, nothing is deleted. Use -o json to print the deleted offsets.

Examples:
  dohle group delete billing
  dohle group delete billing audit")]
    Delete {
        /// Ids of the consumer groups to delete
        #[arg(required = true, value_name = "GROUP")]
        groups: Vec<String>,
    },
}

pub(super) async fn run(
    command: GroupCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
) -> Result<String, CliError> {
    let cluster = connect_kafka(admin, world, "dohle-group").await?;
    match command {
        GroupCommand::List => {
            let groups = cluster.with_all_coordinators(RETRY_TIMEOUT, Coordinator::groups).await?;
            Ok(render(&lag::summarize(&cluster, &groups).await?, output, |groups| lag::format_list(groups)))
        }
        GroupCommand::Describe { group } => {
            let group = require_group(&cluster, &group).await?;
            Ok(render(&lag::describe(&cluster, group).await?, output, lag::format_group))
        }
        GroupCommand::Reset(args) => {
            let result = reset::run(&cluster, &args, world.clock.now()).await?;
            Ok(render(&result, output, reset::format_reset))
        }
        GroupCommand::Delete { groups } => {
            let deleted = delete_groups(&cluster, &groups).await?;
            Ok(render(&deleted, output, |groups| format_deleted(groups)))
        }
    }
}

/// A deleted group, as printed by `dohle group delete`.
#[derive(Serialize)]
struct DeletedGroup {
    group: String,
    /// The offsets that the group had committed.
    offsets: Vec<GroupOffset>,
}

#[derive(Serialize)]
struct GroupOffset {
    topic: String,
    partition: i32,
    offset: i64,
}

/// Deletes the groups, after checking that all of them exist and have no members.
async fn delete_groups(cluster: &KafkaCluster, ids: &[String]) -> Result<Vec<DeletedGroup>, CliError> {
    let mut groups = Vec::new();
    for id in ids {
        let group = require_group(cluster, id).await?;
        ensure_inactive(&group)?;
        groups.push(group);
    }
    for GroupView { id, .. } in &groups {
        cluster.with_coordinator(id, RETRY_TIMEOUT, async |coordinator| coordinator.delete(id).await).await?;
    }
    Ok(groups.iter().map(DeletedGroup::new).collect())
}

impl DeletedGroup {
    fn new(group: &GroupView) -> Self {
        let offsets = group.committed.iter().map(|(partition, offset)| GroupOffset {
            topic: partition.topic.to_string(),
            partition: partition.index.0,
            offset: offset.0,
        });
        Self { group: group.id.to_string(), offsets: offsets.collect() }
    }
}

fn format_deleted(groups: &[DeletedGroup]) -> String {
    let line = |DeletedGroup { group, offsets }: &DeletedGroup| {
        format!("deleted group {group} and its {} committed offset(s)\n", offsets.len())
    };
    groups.iter().map(line).collect()
}
