//! `dohle topic create|list|describe|alter|add-partitions|trim|delete`.

use clap::{Args, Subcommand};
use tonic::Code;

pub(super) use super::configs::parse_key_value;
use super::target::{AdminClient, CliError};
use super::topic_views::{self, new_client};
use super::{render, topic_changes};
use crate::base::World;
use crate::cli::console::printable;
use crate::cli::{Console, Output};
use crate::rpc::admin::{CreateTopicRequest, CreatedTopic, DeleteTopicRequest, DeletedTopic, DescribeTopicRequest};

#[derive(Subcommand)]
pub(in crate::cli) enum TopicCommand {
    /// Create a topic
    Create(CreateArgs),
    /// List topics with their sizes; add `--sort size` to find the largest
    #[command(visible_alias = "ls")]
    List(topic_views::ListArgs),
    /// Show a topic's configuration and the leader, replicas, offsets and size of each partition
    #[command(after_help = "Columns:
  EPOCH    The leader epoch, incremented on every leader change
  ISR      In-sync replicas, which have all committed records
  ELR      Eligible leader replicas, which are out of sync but have all committed records and can become leader
  OFFLINE  Replicas on a failed disk or with a corrupt log; run `dohle cluster status` on that node for the reason
  START    The offset of the oldest record; ? in this and the next columns if the leader is missing or did not respond
  END      The high watermark, up to which consumers can read
  SIZE     The size of the leader's replica

Examples:
  dohle topic describe orders
  dohle topic describe orders --rates
  dohle topic describe orders -o json | jq '.partitions[] | {partition, leader, isr}'")]
    Describe {
        /// Name of the topic
        topic: String,
        /// Measure the records and bytes per second, which takes one second
        #[arg(long)]
        rates: bool,
    },
    #[command(flatten)]
    Records(super::records::RecordsCommand),
    /// Change a topic's configuration, such as its retention
    Alter(topic_changes::AlterArgs),
    /// Add partitions to a topic
    AddPartitions(topic_changes::AddPartitionsArgs),
    /// Permanently delete a topic's oldest records
    Trim(topic_changes::TrimArgs),
    /// Permanently delete a topic and its records
    #[command(after_help = "Examples:\n  dohle topic delete orders")]
    Delete {
        /// Name of the topic to delete
        topic: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Args, Clone, PartialEq, Eq, Debug)]
#[command(after_help = "Examples:
  dohle topic create orders
  dohle topic create orders --partitions 6 --replication-factor 3
  dohle topic create orders --config retention.ms=86400000 --config cleanup.policy=compact
  dohle topic create orders --if-not-exists  # Succeed even if the topic already exists")]
pub(in crate::cli) struct CreateArgs {
    /// Name of the new topic
    pub(super) topic: String,
    /// Number of partitions [default: the cluster's num.partitions]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(super) partitions: Option<i32>,
    /// Number of replicas per partition [default: default.replication.factor if set, otherwise one per broker, up to 3]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(super) replication_factor: Option<i32>,
    /// Set a topic configuration property (repeatable)
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(super) config: Vec<(String, String)>,
    /// Succeed if the topic already exists, even with different settings
    #[arg(long)]
    pub(super) if_not_exists: bool,
}

pub(super) async fn run(
    command: TopicCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = new_client(admin);
    match command {
        TopicCommand::Create(args) => create(args, admin, output, console).await,
        TopicCommand::List(args) => topic_views::list(args, admin, output).await,
        TopicCommand::Describe { topic, rates } => topic_views::describe(topic, rates, admin, output).await,
        TopicCommand::Records(command) => {
            super::records::run(command, admin, world, output, console).await.map(|()| String::new())
        }
        TopicCommand::Alter(args) => topic_changes::alter(args, admin, output).await,
        TopicCommand::AddPartitions(args) => topic_changes::add_partitions(args, admin, output).await,
        TopicCommand::Trim(args) => topic_changes::trim(args, admin, world, output, console).await,
        TopicCommand::Delete { topic, yes } => {
            console.confirm(&format!("Delete topic {} and all of its records?", printable(&topic)), yes)?;
            let deleted = admin.call(client.delete(DeleteTopicRequest { name: topic })).await?;
            let format = |deleted: &DeletedTopic| format!("deleted topic {} (id {})\n", deleted.name, deleted.topic_id);
            Ok(render(&deleted, output, format))
        }
    }
}

async fn create(
    args: CreateArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = new_client(admin);
    let request = CreateTopicRequest {
        name: args.topic.clone(),
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: args.config.into_iter().collect(),
        validate_only: false,
    };
    let created = admin.call(async {
        match client.create(request).await {
            Err(status) if args.if_not_exists && status.code() == Code::AlreadyExists => Ok(None.into()),
            result => result.map(|created| created.map(Some)),
        }
    });
    if let Some(created) = created.await? {
        if let Some(min_isr) = created.min_insync_replicas.filter(|min_isr| *min_isr > created.replication_factor) {
            let factor = created.replication_factor;
            console.eprintln(&format!(
                "warning: min.insync.replicas is {min_isr}, but the replication factor is {factor}, so writes are \
                 acknowledged with fewer than {min_isr} replicas"
            ));
        }
        return Ok(render(&created, output, |topic| format!("created topic {}", format_created(topic))));
    }
    let existing = admin.call(client.describe(DescribeTopicRequest { name: args.topic })).await?;
    let summary = existing.summary.unwrap_or_default();
    let existing = CreatedTopic {
        name: summary.name,
        topic_id: summary.topic_id,
        partitions: existing.partitions.len() as u32,
        replication_factor: summary.replication_factor,
        min_insync_replicas: None,
    };
    Ok(render(&existing, output, |topic| format!("found existing topic {}", format_created(topic))))
}

pub(super) fn format_created(topic: &CreatedTopic) -> String {
    let CreatedTopic { name, topic_id, partitions, replication_factor, .. } = topic;
    format!("{name} (partitions {partitions}, replication factor {replication_factor}, id {topic_id})\n")
}
