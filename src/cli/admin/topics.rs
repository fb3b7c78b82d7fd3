//! `dohle topic create|list|describe|delete`.

use clap::{Args, Subcommand};
use tonic::Code;

use super::login::AdminChannel;
use super::target::{AdminClient, CliError};
use super::{id_or_none, join_ids, render};
use crate::base::limits::MAX_PEER_MESSAGE_BYTES;
use crate::cli::Output;
use crate::cli::console::TextTable;
use crate::rpc::admin::topics_client::TopicsClient;
use crate::rpc::admin::{
    CreateTopicRequest, CreatedTopic, DeleteTopicRequest, DeletedTopic, DescribeTopicRequest, ListTopicsRequest,
    Partition, Topic, TopicSummary,
};

#[derive(Subcommand)]
pub(in crate::cli) enum TopicCommand {
    /// Create a topic
    Create(CreateArgs),
    /// List topics
    #[command(
        visible_alias = "ls",
        after_help = "Examples:
  dohle topic list
  dohle topic list --internal                  # Include internal topics
  dohle topic list -o json | jq -r '.[].name'  # Print only the names"
    )]
    List {
        /// Include internal topics such as `__consumer_offsets`
        #[arg(long)]
        internal: bool,
    },
    /// Show a topic's configuration and the leader, replicas and ISR of each partition
    #[command(after_help = "Columns:
  EPOCH    The leader epoch, incremented on every leader change
  ISR      In-sync replicas, which have all committed records
  ELR      Eligible leader replicas, which are out of sync but have all committed records and can become leader
  OFFLINE  Replicas on a failed disk or with a corrupt log; run `dohle cluster status` on that node for the reason

Examples:
  dohle topic describe orders
  dohle topic describe orders -o json | jq '.partitions[] | {partition, leader, isr}'")]
    Describe {
        /// Name of the topic
        topic: String,
    },
    /// Permanently delete a topic and its records
    #[command(after_help = "Examples:\n  dohle topic delete orders")]
    Delete {
        /// Name of the topic to delete
        topic: String,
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
    /// Number of replicas per partition [default: the cluster's default.replication.factor]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(super) replication_factor: Option<i32>,
    /// Set a topic configuration property (repeatable)
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(super) config: Vec<(String, String)>,
    /// Succeed if the topic already exists, even with different settings
    #[arg(long)]
    pub(super) if_not_exists: bool,
}

pub(super) fn parse_key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim().to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE, such as retention.ms=86400000".to_owned()),
    }
}

pub(super) async fn run(command: TopicCommand, admin: &AdminClient, output: Output) -> Result<String, CliError> {
    let mut client = new_client(admin);
    match command {
        TopicCommand::Create(args) => create(args, admin, output).await,
        TopicCommand::List { internal } => {
            let request = ListTopicsRequest { include_internal: internal };
            let topics = admin.call_stream(client.list(request)).await?;
            Ok(render(&topics, output, |topics| format_list(topics)))
        }
        TopicCommand::Describe { topic } => {
            let topic = admin.call(client.describe(DescribeTopicRequest { name: topic })).await?;
            Ok(render(&topic, output, format_topic))
        }
        TopicCommand::Delete { topic } => {
            let deleted = admin.call(client.delete(DeleteTopicRequest { name: topic })).await?;
            let format = |deleted: &DeletedTopic| format!("deleted topic {} (id {})\n", deleted.name, deleted.topic_id);
            Ok(render(&deleted, output, format))
        }
    }
}

/// Returns a client that accepts large responses, because all partitions of a topic arrive in one message.
fn new_client(admin: &AdminClient) -> TopicsClient<AdminChannel> {
    TopicsClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

async fn create(args: CreateArgs, admin: &AdminClient, output: Output) -> Result<String, CliError> {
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
        return Ok(render(&created, output, |topic| format!("created topic {}", format_created(topic))));
    }
    let existing = admin.call(client.describe(DescribeTopicRequest { name: args.topic })).await?;
    let summary = existing.summary.unwrap_or_default();
    let existing = CreatedTopic {
        name: summary.name,
        topic_id: summary.topic_id,
        partitions: existing.partitions.len() as u32,
        replication_factor: summary.replication_factor,
    };
    Ok(render(&existing, output, |topic| format!("found existing topic {}", format_created(topic))))
}

pub(super) fn format_created(topic: &CreatedTopic) -> String {
    let CreatedTopic { name, topic_id, partitions, replication_factor } = topic;
    format!("{name} (partitions {partitions}, replication factor {replication_factor}, id {topic_id})\n")
}

pub(super) fn format_list(topics: &[TopicSummary]) -> String {
    let mut table = TextTable::new(["TOPIC", "PARTITIONS", "REPLICAS", "UNDER-REPLICATED", "UNDER-MIN-ISR", "OFFLINE"]);
    for topic in topics {
        let counts = topic.partitions.unwrap_or_default();
        table.push([
            topic.name.clone(),
            counts.total.to_string(),
            topic.replication_factor.to_string(),
            counts.under_replicated.to_string(),
            counts.under_min_isr.to_string(),
            counts.offline.to_string(),
        ]);
    }
    table.render()
}

/// Formats the replica list, marking the replicas that a reassignment adds or removes: `2,3,4,1 +4 -1`.
fn format_replicas(partition: &Partition) -> String {
    let marked = |nodes: &[i32], mark| nodes.iter().map(|node| format!(" {mark}{node}")).collect::<String>();
    join_ids(&partition.replicas) + &marked(&partition.adding, '+') + &marked(&partition.removing, '-')
}

pub(super) fn format_topic(topic: &Topic) -> String {
    let summary = topic.summary.clone().unwrap_or_default();
    let mut info = TextTable::default();
    info.push(["topic".into(), summary.name]);
    info.push(["id".into(), summary.topic_id]);
    info.push(["partitions".into(), topic.partitions.len().to_string()]);
    info.push(["replication factor".into(), summary.replication_factor.to_string()]);
    for (key, value) in &topic.configs {
        info.push(["config".into(), format!("{key}={value}")]);
    }
    let mut partitions = TextTable::new(["PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "ELR", "OFFLINE"]);
    for partition in &topic.partitions {
        partitions.push([
            partition.partition.to_string(),
            id_or_none(partition.leader),
            partition.leader_epoch.to_string(),
            format_replicas(partition),
            join_ids(&partition.isr),
            join_ids(&partition.elr),
            join_ids(&partition.offline),
        ]);
    }
    format!("{}\n{}", info.render(), partitions.render())
}
