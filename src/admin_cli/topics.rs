//! `dohle topic create|list|describe|alter|add-partitions|trim|delete`.

use clap::{Args, Subcommand};
use tonic::Code;

use super::confirm::will_prompt;
use super::deleted_topics::{self, DeletedTopicArgs, RestoreArgs};
use super::dry_run::DryRun;
use super::target::AdminClient;
use super::topic_views::{self, new_client, parse_topic_name};
use super::{configs, render, topic_changes, usage};
use crate::base::World;
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::console::{Console, Output, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::{CappedMinIsr, CreateTopicRequest, CreatedTopic, DeleteTopicRequest, DeletedTopic};
use crate::metadata::limits::MAX_PARTITIONS_PER_REQUEST;

#[derive(Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic
    Create(CreateArgs),
    /// List topics with their sizes; add `--sort size` to find the largest
    #[command(visible_alias = "ls")]
    List(topic_views::ListArgs),
    /// Show a topic's configuration and the leader, replicas, offsets and size of each partition
    #[command(after_help = "Columns:
  EPOCH    The leader epoch, incremented on every leader change
  REPLICAS The assigned nodes; !N marks a replica on a stalled disk or with a damaged log
  ISR      In-sync replicas, which have all committed records
  ELR      Eligible leader replicas, which are out of sync but have received all committed records
  OFFLINE  Replicas with a failed disk or an unusable log; run `dohle cluster status` on that node for the reason
  START    The offset of the oldest record; ? in this and the next columns if the leader is missing or did not respond
  END      The high watermark, up to which consumers can read
  SIZE     The size of the leader's replica

Examples:
  dohle topic describe orders
  dohle topic describe orders --rates
  dohle topic describe orders -o json | jq '.partitions[] | {partition, leader, isr}'")]
    Describe {
        /// Name of the topic
        #[arg(value_parser = parse_topic_name)]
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
    /// Change the number of replicas of a topic's partitions
    SetReplicationFactor(super::partitions::ReplicationFactorArgs),
    /// Permanently delete a topic's oldest records
    Trim(topic_changes::TrimArgs),
    /// Bring back a deleted topic with its records, settings and group offsets, during the grace period
    #[command(after_help = "If several deleted topics had the name, choose one with --id.

Examples:
  dohle topic list --deleted
  dohle topic restore orders
  dohle topic restore orders --replace        # A producer has created the topic again
  dohle topic restore orders --as orders-old  # Keep both topics")]
    Restore(RestoreArgs),
    /// Permanently erase the records of all deleted topics with a name, before their grace period ends
    #[command(after_help = "Examples:\n  dohle topic purge orders")]
    Purge {
        #[command(flatten)]
        args: DeletedTopicArgs,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// Delete a topic and its records; `dohle topic restore` can undo this during the grace period
    #[command(after_help = "Examples:\n  dohle topic delete orders")]
    Delete {
        /// Name of the topic to delete
        #[arg(value_parser = parse_topic_name)]
        topic: String,
        /// Erase the records now, so that the topic cannot be restored
        #[arg(long)]
        purge: bool,
        #[command(flatten)]
        dry_run: DryRun,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Args, Clone, PartialEq, Eq, Debug)]
#[command(after_help = "Examples:
  dohle topic create orders
  dohle topic create orders --partitions 6 --replication-factor 3
  dohle topic create orders --config retention.ms=1d --config cleanup.policy=compact
  dohle topic create orders --if-not-exists  # Succeed even if the topic already exists")]
pub(crate) struct CreateArgs {
    /// Name of the new topic
    pub(super) topic: String,
    /// Number of partitions [default: the cluster's num.partitions]
    #[arg(short, long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(i32).range(1..=MAX_PARTITIONS_PER_REQUEST as i64))]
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
    /// Run the checks and show what would happen, without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
}

pub(super) async fn run(
    command: TopicCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    match command {
        TopicCommand::Create(args) => create(args, admin, output, console).await,
        TopicCommand::List(args) => topic_views::list(args, admin, output, console).await,
        TopicCommand::Describe { topic, rates } => topic_views::describe(topic, rates, admin, output, console).await,
        TopicCommand::Records(command) => {
            super::records::run(command, admin, world, output, console).await.map(|()| String::new())
        }
        TopicCommand::Alter(args) => topic_changes::alter(args, admin, output, console).await,
        TopicCommand::AddPartitions(args) => topic_changes::add_partitions(args, admin, output).await,
        TopicCommand::SetReplicationFactor(args) => {
            super::partitions::set_replication_factor(args, admin, output, console).await
        }
        TopicCommand::Trim(args) => topic_changes::trim(args, admin, world, output, console).await,
        TopicCommand::Restore(args) => deleted_topics::restore(args, admin, output, console).await,
        TopicCommand::Purge { args, yes } => deleted_topics::purge(args, yes, admin, output, console).await,
        TopicCommand::Delete { topic, purge, dry_run, yes } => {
            let validate_only = dry_run.is_set();
            let action = if purge { "Permanently erase" } else { "Delete" };
            let shows_size = validate_only || will_prompt(yes);
            let size = if shows_size { usage::fetch_size(admin, &topic).await } else { String::new() };
            let asks = !validate_only && will_prompt(yes);
            if asks {
                let preview = Box::pin(request_deletion(&topic, purge, true, admin)).await?;
                warn_about_copy(&preview, console);
            }
            let question = format!("{action} topic {} and all of its records (size {size})?", printable(&topic));
            console.confirm(&question, yes || validate_only)?;
            let mut deleted = Box::pin(request_deletion(&topic, purge, validate_only, admin)).await?;
            if !asks {
                warn_about_copy(&deleted, console);
            }
            if purge && !validate_only {
                deleted_topics::purge_deleted(&deleted, admin).await?;
            }
            deleted.restorable_until_ms = deleted.restorable_until_ms.filter(|_| !purge);
            let undo = deleted_topics::format_undo(&deleted, validate_only);
            Ok(render(&deleted, output, |DeletedTopic { name, topic_id, .. }| {
                if validate_only {
                    format!("would delete topic {name} (size {size}, id {topic_id})\n{undo}")
                } else {
                    format!("deleted topic {name} (id {topic_id})\n{undo}")
                }
            }))
        }
    }
}

async fn request_deletion(
    name: &str,
    purge: bool,
    validate_only: bool,
    admin: &AdminClient,
) -> Result<DeletedTopic, CliError> {
    let mut client = new_client(admin);
    let request = DeleteTopicRequest { name: name.to_owned(), topic_id: None, validate_only };
    match admin.call(client.delete(request)).await {
        Err(error) if purge => Err(deleted_topics::suggest_purge(error, name, admin).await),
        result => result,
    }
}

/// Warns of what the deletion of a mirror's copy means for a failover.
fn warn_about_copy(deleted: &DeletedTopic, console: &mut Console) {
    let Some(mirror) = &deleted.mirror else { return };
    console.eprintln(&format!(
        "warning: this topic is a copy of mirror {}. After its deletion, a failover is refused without --accept-loss \
         until the mirror has caught up again",
        printable(mirror)
    ));
}

pub(super) async fn create(
    args: CreateArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = new_client(admin);
    let settings = configs::to_unique_map(args.config)?;
    let request = CreateTopicRequest {
        name: args.topic.clone(),
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: settings.clone(),
        validate_only: args.dry_run,
    };
    let created = admin.call(async {
        match client.create(request).await {
            Err(status) if args.if_not_exists && status.code() == Code::AlreadyExists => Ok(None.into()),
            result => result.map(|created| created.map(Some)),
        }
    });
    if let Some(created) = created.await? {
        if output == Output::Table {
            configs::warn_about_retention(&configs::Owner::topic(created.name.clone()), &settings, console);
        }
        if let Some(min_isr) = created.min_insync_replicas.filter(|min_isr| *min_isr > created.replication_factor) {
            let topic = created.name.clone();
            let replication_factor = created.replication_factor;
            let capped = CappedMinIsr { topics: 1, topic, min_insync_replicas: min_isr, replication_factor };
            configs::warn_about_min_isr(&capped, console);
        }
        if args.dry_run {
            // The id that the controller chose is discarded with the rest.
            let planned = CreatedTopic { topic_id: String::new(), ..created };
            return Ok(render(&planned, output, |CreatedTopic { name, partitions, replication_factor, .. }| {
                format!(
                    "would create topic {name} (partitions {partitions}, replication factor {replication_factor})\n"
                )
            }));
        }
        return Ok(render(&created, output, |topic| format!("created topic {}", format_created(topic))));
    }
    let existing = topic_views::fetch_topic(admin, &args.topic).await?;
    let summary = existing.summary.unwrap_or_default();
    let existing = CreatedTopic {
        name: summary.name,
        topic_id: summary.topic_id,
        partitions: summary.partitions.unwrap_or_default().total as u32,
        replication_factor: summary.replication_factor,
        min_insync_replicas: None,
    };
    Ok(render(&existing, output, |topic| format!("found existing topic {}", format_created(topic))))
}

pub(super) fn format_created(topic: &CreatedTopic) -> String {
    let CreatedTopic { name, topic_id, partitions, replication_factor, .. } = topic;
    format!("{name} (partitions {partitions}, replication factor {replication_factor}, id {topic_id})\n")
}
