//! `dohle topic alter|add-partitions|trim`.

use clap::{ArgGroup, Args};

use super::configs::{self, ConfigChange, Owner};
use super::target::{AdminClient, render};
use super::topic_views::{count_partitions, fetch_topic, new_client, parse_topic_name};
use crate::base::World;
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::calendar::{parse_duration, parse_time};
use crate::cli_core::console::{Console, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::logs_client::LogsClient;
use crate::grpc::admin::{AddPartitionsRequest, TrimTopicRequest, TrimmedTopic};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::metadata::limits::MAX_PARTITIONS_PER_REQUEST;

#[derive(Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true), after_help = "\
Run `dohle config get --topic TOPIC --all` to see all keys with their current values.

Examples:
  dohle topic alter orders --config retention.ms=1d  # Keep records for one day
  dohle topic alter orders --config retention.bytes=1GiB --dry-run
  dohle topic alter orders --unset retention.ms      # Use the cluster's retention again")]
pub(crate) struct AlterArgs {
    /// Name of the topic
    #[arg(value_parser = parse_topic_name)]
    topic: String,
    /// Set a topic configuration property (repeatable)
    #[arg(short, long, visible_alias = "set", group = "change", value_name = "KEY=VALUE")]
    #[arg(value_parser = parse_key_value)]
    config: Vec<(String, String)>,
    /// Remove a property, so that the cluster's value applies (repeatable)
    #[arg(long, group = "change", value_name = "KEY")]
    unset: Vec<String>,
    /// Validate the change without making it
    #[arg(long)]
    dry_run: bool,
    /// Switch tiering off without a confirmation prompt; a script must pass this flag
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args)]
#[command(group = ArgGroup::new("number").required(true), after_help = "\
Partitions cannot be removed again. Producers choose a partition from a record's key and the number of partitions, so
new records may go to another partition than older records with the same key.

Examples:
  dohle topic add-partitions orders --count 3
  dohle topic add-partitions orders --total 12 --dry-run")]
pub(crate) struct AddPartitionsArgs {
    /// Name of the topic
    #[arg(value_parser = parse_topic_name)]
    topic: String,
    /// Add this many partitions
    #[arg(long, group = "number", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(i32).range(1..=MAX_PARTITIONS_PER_REQUEST as i64))]
    count: Option<i32>,
    /// Add partitions until the topic has this many
    #[arg(long, group = "number", value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    total: Option<i32>,
    /// Validate the change without making it
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args)]
#[command(group = ArgGroup::new("limit").required(true), after_help = "\
Clients can no longer read the records. Disk space is freed once all records of a segment have been deleted.

Examples:
  dohle topic trim orders --older-than 7d --dry-run
  dohle topic trim orders --before-offset 1000 --partition 0
  dohle topic trim orders --all --yes")]
pub(crate) struct TrimArgs {
    /// Name of the topic
    #[arg(value_parser = parse_topic_name)]
    topic: String,
    /// Delete the records before this offset
    #[arg(long, group = "limit", value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    before_offset: Option<i64>,
    /// Delete the records before the first one with this timestamp or a later one, such as 2024-03-01T12:30:00 (UTC)
    #[arg(long, group = "limit", value_name = "TIME", value_parser = parse_time)]
    before_time: Option<i64>,
    /// Like --before-time, for a time this long ago, such as 90m or 7d
    #[arg(long, group = "limit", value_name = "DURATION", value_parser = parse_duration)]
    older_than: Option<i64>,
    /// Delete all records
    #[arg(long, group = "limit")]
    all: bool,
    /// Trim only these partitions, such as 0,2 [default: all]
    #[arg(short, long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Show what would be deleted without deleting it
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn alter(
    args: AlterArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let change = ConfigChange { settings: args.config, unset: args.unset, dry_run: args.dry_run, yes: args.yes };
    configs::alter(&Owner::topic(args.topic), change, admin, output, console).await
}

pub(super) async fn add_partitions(
    args: AddPartitionsArgs,
    admin: &AdminClient,
    output: Output,
) -> Result<String, CliError> {
    let mut client = new_client(admin);
    let name = args.topic;
    let current = count_partitions(&fetch_topic(admin, &name).await?);
    let total = args.total.unwrap_or_else(|| (current as i32).saturating_add(args.count.unwrap_or(0)));
    let request = AddPartitionsRequest { name, total, validate_only: args.dry_run };
    let added = admin.call(client.add_partitions(request)).await?;
    let verb = if args.dry_run { "would grow" } else { "grew" };
    Ok(render(&added, output, |it| format!("{verb} topic {} from {} to {} partitions\n", it.name, it.before, it.after)))
}

pub(super) async fn trim(
    args: TrimArgs,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let topic = fetch_topic(admin, &args.topic).await?;
    let all_partitions = (0..count_partitions(&topic) as i32).collect();
    let partitions: Vec<i32> = if args.partition.is_empty() { all_partitions } else { args.partition };
    let mut request = TrimTopicRequest {
        name: args.topic,
        offsets: partitions.into_iter().map(|partition| (partition, args.before_offset.unwrap_or(-1))).collect(),
        timestamp_ms: args.before_time.or(args.older_than.map(|age| world.clock.now().0.saturating_sub(age).max(0))),
        topic_id: topic.summary.map(|summary| summary.topic_id),
        validate_only: true,
    };
    let mut client = LogsClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
    let plan = admin.call(client.trim(request.clone())).await?;
    if args.dry_run {
        return Ok(render(&plan, output, format_trimmed));
    }
    let count = count_deleted(&plan);
    let name = &plan.name;
    let question = format!("Permanently delete up to {count} records of topic {name}{}?", format_remote_share(&plan));
    console.confirm(&question, args.yes || count == 0)?;
    // The offsets are now fixed, so that records which arrived after the question are kept.
    request.offsets = plan.partitions.iter().map(|it| (it.partition, it.start_offset)).collect();
    let request = TrimTopicRequest { timestamp_ms: None, validate_only: false, ..request };
    let trimmed = admin.call(client.trim(request)).await?;
    let text = render(&trimmed, output, format_trimmed);
    let Some(error) = trimmed.partitions.iter().find_map(|it| it.error.as_ref()) else { return Ok(text) };
    console.print(&text);
    let hint = format!("check the start offsets with `dohle topic describe {name}`, and run the command again");
    let message = format!("the deletion was not confirmed for all partitions: {error}");
    Err(CliError::failed(message).with_hint(hint))
}

/// Counts the deleted offsets. There are fewer records if the topic is compacted or has transaction markers.
fn count_deleted(trimmed: &TrimmedTopic) -> i64 {
    trimmed.partitions.iter().filter(|it| it.error.is_none()).map(|it| it.start_offset - it.old_start_offset).sum()
}

fn format_trimmed(trimmed: &TrimmedTopic) -> String {
    let mut table = TextTable::new(["PARTITION", "OLD-START", "NEW-START", "END"]);
    for it in &trimmed.partitions {
        let start = if it.error.is_some() { "?".to_owned() } else { it.start_offset.to_string() };
        table.push([it.partition.to_string(), it.old_start_offset.to_string(), start, it.end_offset.to_string()]);
    }
    let verb = if trimmed.validate_only { "would delete" } else { "deleted" };
    let remote = format_remote_share(trimmed);
    format!("{}{verb} up to {} records of topic {}{remote}\n", table.render(), count_deleted(trimmed), trimmed.name)
}

fn format_remote_share(trimmed: &TrimmedTopic) -> String {
    match trimmed.remote_records {
        0 => String::new(),
        records => format!(", including {records} in the remote store"),
    }
}
