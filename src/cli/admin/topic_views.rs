//! `dohle topic list|describe`, which combine a topic's metadata with its sizes, offsets and rates.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use futures_util::future::try_join;
use serde::Serialize;

use super::listing::Listing;
use super::login::AdminChannel;
use super::target::{AdminClient, CliError, id_or_none, join_ids, render};
use super::usage::{Measurement, MeasurementStream, RATE_COLUMNS, Usage, or_unknown};
use crate::base::limits::MAX_PEER_MESSAGE_BYTES;
use crate::cli::console::{TextTable, printable};
use crate::cli::{Console, Output};
use crate::metadata::topics::check_name;
use crate::rpc::admin::topics_client::TopicsClient;
use crate::rpc::admin::{DescribeLogsRequest, DescribeTopicRequest, ListTopicsRequest, Partition, Topic, TopicSummary};

#[derive(Args)]
#[command(after_help = "Columns:
  SIZE     The size of one replica of each partition, or ? if a partition's leader is missing or did not respond
  RECORDS  The distance from the start to the end offsets, which includes compacted records and transaction markers

Examples:
  dohle topic list
  dohle topic list --sort size                 # Show the largest topic first
  dohle topic list --rates                     # Also measure the traffic of each topic
  dohle topic list --internal                  # Include internal topics
  dohle topic list -o json | jq -r '.[].name'  # Print only the names")]
pub(in crate::cli) struct ListArgs {
    /// Include internal topics such as `__consumer_offsets`
    #[arg(long)]
    internal: bool,
    /// List the deleted topics that can still be restored, and until when
    #[arg(long, conflicts_with_all = ["internal", "sort", "rates"])]
    deleted: bool,
    /// Sort by name, or put the largest or busiest topic first
    #[arg(long, value_enum, value_name = "ORDER", default_value_t = Order::Name)]
    sort: Order,
    /// Measure the records and bytes per second, which takes one second
    #[arg(long)]
    rates: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Order {
    Name,
    Size,
    Records,
    Rate,
}

/// A message of the admin API together with its figures.
#[derive(Serialize)]
struct Measured<T> {
    #[serde(flatten)]
    message: T,
    #[serde(flatten)]
    usage: Usage,
}

#[derive(Serialize)]
struct PartitionView<'a> {
    #[serde(flatten)]
    measured: Measured<&'a Partition>,
    start_offset: Option<i64>,
    end_offset: Option<i64>,
}

#[derive(Serialize)]
struct TopicView<'a> {
    summary: Measured<&'a TopicSummary>,
    partitions: Vec<PartitionView<'a>>,
    configs: &'a BTreeMap<String, String>,
}

pub(super) fn parse_topic_name(text: &str) -> Result<String, &'static str> {
    let expected = "a topic name has 1 to 249 ASCII letters, digits, dots, underscores and hyphens";
    check_name(text).map(|()| text.to_owned()).map_err(|_| expected)
}

/// Returns a client that accepts large responses, because all partitions of a topic arrive in one message.
pub(super) fn new_client(admin: &AdminClient) -> TopicsClient<AdminChannel> {
    TopicsClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

pub(super) async fn list(
    args: ListArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    if args.deleted {
        return super::deleted_topics::list(admin, output).await;
    }
    let (include_internal, with_rates) = (args.internal, args.rates || args.sort == Order::Rate);
    let request = DescribeLogsRequest { topic: None, include_internal };
    let mut measurement = MeasurementStream::open(admin, request, with_rates).await;
    let mut topics = admin.call(new_client(admin).list(ListTopicsRequest { include_internal })).await?;
    let mut listing = Listing::new(|rows: &[Measured<TopicSummary>]| format_list(rows, with_rates), output, console);
    let mut held = Vec::new();
    while let Some(message) = admin.next_message(&mut topics).await? {
        let row = Measured { usage: measurement.topic(&message, admin).await?, message };
        // The node sends the topics in the order of their names. Any other order needs all of them first.
        if args.sort == Order::Name { listing.push(row) } else { held.push(row) }
    }
    // Topics with unknown figures come last.
    match args.sort {
        Order::Name => {}
        Order::Size => held.sort_by_key(|topic| Reverse(topic.usage.size_bytes)),
        Order::Records => held.sort_by_key(|topic| Reverse(topic.usage.records)),
        Order::Rate => held.sort_by(|a, b| b.usage.traffic().total_cmp(&a.usage.traffic())),
    }
    for row in held {
        listing.push(row);
    }
    listing.finish();
    Ok(String::new())
}

pub(super) async fn describe(
    name: String,
    with_rates: bool,
    admin: &AdminClient,
    output: Output,
) -> Result<String, CliError> {
    let (mut client, request) =
        (new_client(admin), DescribeLogsRequest { topic: Some(name.clone()), include_internal: true });
    let measurement = async { Ok(Measurement::take(admin, &request, with_rates).await) };
    let (topic, measurement) =
        try_join(admin.call(client.describe(DescribeTopicRequest { name })), measurement).await?;
    Ok(render_topic(&topic, &measurement, output))
}

/// Fetches the figures of a topic, and formats them together with its metadata.
pub(super) async fn measure_and_render(topic: &Topic, admin: &AdminClient, output: Output) -> String {
    let name = topic.summary.as_ref().map(|summary| summary.name.clone());
    let request = DescribeLogsRequest { topic: name, include_internal: true };
    render_topic(topic, &Measurement::take(admin, &request, false).await, output)
}

pub(super) fn render_topic(topic: &Topic, measurement: &Measurement, output: Output) -> String {
    let summary = topic.summary.clone().unwrap_or_default();
    let id = &summary.topic_id;
    let partitions = topic.partitions.iter().map(|message| {
        let (start_offset, end_offset) = measurement.offsets(id, message.partition);
        let measured = Measured { message, usage: measurement.partition(id, message.partition) };
        PartitionView { measured, start_offset, end_offset }
    });
    let summary = Measured { message: &summary, usage: measurement.topic(id) };
    let view = TopicView { summary, partitions: partitions.collect(), configs: &topic.configs };
    render(&view, output, |view| format_topic(view, measurement.has_rates()))
}

fn new_table(columns: &[&str], has_rates: bool) -> TextTable {
    let mut table = TextTable::default();
    table.push_cells(columns.iter().chain(RATE_COLUMNS.iter().filter(|_| has_rates)).map(|it| (*it).to_owned()));
    table
}

fn format_list(topics: &[Measured<TopicSummary>], has_rates: bool) -> TextTable {
    let columns =
        ["TOPIC", "PARTITIONS", "REPLICAS", "UNDER-REPLICATED", "UNDER-MIN-ISR", "OFFLINE", "SIZE", "RECORDS"];
    let mut table = new_table(&columns, has_rates);
    for Measured { message: topic, usage } in topics {
        let counts = topic.partitions.unwrap_or_default();
        let cells = [
            topic.name.clone(),
            counts.total.to_string(),
            topic.replication_factor.to_string(),
            counts.under_replicated.to_string(),
            counts.under_min_isr.to_string(),
            counts.offline.to_string(),
            usage.size_cell(),
            or_unknown(usage.records),
        ];
        table.push_cells(cells.into_iter().chain(has_rates.then(|| usage.rate_cells()).into_iter().flatten()));
    }
    table
}

/// Formats the replica list, marking the replicas that a reassignment adds or removes: `2,3,4,1 +4 -1`.
fn format_replicas(partition: &Partition) -> String {
    let marked = |nodes: &[i32], mark| nodes.iter().map(|node| format!(" {mark}{node}")).collect::<String>();
    join_ids(&partition.replicas) + &marked(&partition.adding, '+') + &marked(&partition.removing, '-')
}

fn format_topic(topic: &TopicView<'_>, has_rates: bool) -> String {
    let Measured { message: summary, usage } = &topic.summary;
    let mut info = TextTable::default();
    info.push(["topic".into(), summary.name.clone()]);
    info.push(["id".into(), summary.topic_id.clone()]);
    info.push(["partitions".into(), topic.partitions.len().to_string()]);
    info.push(["replication factor".into(), summary.replication_factor.to_string()]);
    info.push(["size".into(), usage.size_cell()]);
    for (key, value) in topic.configs {
        info.push(["config".into(), printable(&format!("{key}={value}"))]);
    }
    let columns = ["PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "ELR", "OFFLINE", "START", "END", "SIZE"];
    let mut partitions = new_table(&columns, has_rates);
    for PartitionView { measured: Measured { message: partition, usage }, start_offset, end_offset } in
        &topic.partitions
    {
        let cells = [
            partition.partition.to_string(),
            id_or_none(partition.leader),
            partition.leader_epoch.to_string(),
            format_replicas(partition),
            join_ids(&partition.isr),
            join_ids(&partition.elr),
            join_ids(&partition.offline),
            or_unknown(*start_offset),
            or_unknown(*end_offset),
            usage.size_cell(),
        ];
        partitions.push_cells(cells.into_iter().chain(has_rates.then(|| usage.rate_cells()).into_iter().flatten()));
    }
    format!("{}\n{}", info.render(), partitions.render())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::admin::PartitionCounts;

    #[test]
    fn list_shows_known_and_unknown_figures() {
        let partitions = Some(PartitionCounts { total: 2, under_replicated: 1, under_min_isr: 1, offline: 1 });
        let message = TopicSummary { name: "orders".into(), replication_factor: 3, partitions, ..Default::default() };
        let known = Usage { size_bytes: Some(3 << 20), records: Some(7), rates: None };
        let expected = "\
TOPIC   PARTITIONS  REPLICAS  UNDER-REPLICATED  UNDER-MIN-ISR  OFFLINE  SIZE    RECORDS
orders  2           3         1                 1              1        3.0MiB  7
orders  2           3         1                 1              1        ?       ?
";
        let rows = [known, Usage::default()].map(|usage| Measured { message: message.clone(), usage });
        assert_eq!(format_list(&rows, false).render(), expected);
    }
}
