//! `dohle topic list|describe`, which combine a topic's metadata with its sizes, offsets and rates.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use futures_util::future::try_join;
use serde::Serialize;
use tonic::{Response, Status};

use super::listing::Listing;
use super::login::AdminChannel;
use super::target::{AdminClient, id_or_none, join_ids, render};
use super::usage::{
    Measurement, MeasurementStream, RATE_COLUMNS, RemoteUsage, Usage, format_age, format_bytes, or_unknown,
};
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::Streaming;
use crate::grpc::admin::partitions_client::PartitionsClient;
use crate::grpc::admin::topics_client::TopicsClient;
use crate::grpc::admin::{
    DescribeLogsRequest, DescribeTopicRequest, ListPartitionsRequest, ListTopicsRequest, Partition, Topic, TopicSummary,
};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::metadata::topics::check_name;

#[derive(Args)]
#[command(after_help = "Columns:
  SIZE     The size of one replica of each partition, or ? if a partition's leader is missing or did not respond.
           It leaves out the remote store of a tiered topic, which `dohle remote status` shows
  RECORDS  The distance from the start to the end offsets, which includes compacted records and transaction markers

Examples:
  dohle topic list
  dohle topic list --sort size                 # Show the largest topic first
  dohle topic list --rates                     # Also measure the traffic of each topic
  dohle topic list --internal                  # Include internal topics
  dohle topic list -o json | jq -r '.[].name'  # Print only the names")]
pub(crate) struct ListArgs {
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
pub(super) struct PartitionView {
    #[serde(flatten)]
    measured: Measured<Partition>,
    start_offset: Option<i64>,
    end_offset: Option<i64>,
    #[serde(flatten)]
    remote: Option<RemoteView>,
}

/// The figures that only a tiered partition has.
#[derive(Serialize)]
struct RemoteView {
    local_start_offset: i64,
    remote_end_offset: i64,
    remote_bytes: u64,
    pending_bytes: u64,
    pending_ms: Option<u64>,
}

const REMOTE_COLUMNS: [&str; 5] = ["LOCAL-START", "REMOTE-END", "REMOTE-SIZE", "PENDING", "WAITING"];

impl RemoteView {
    /// Returns the cells under `REMOTE_COLUMNS`.
    fn cells(&self) -> [String; 5] {
        [
            self.local_start_offset.to_string(),
            self.remote_end_offset.to_string(),
            format_bytes(self.remote_bytes as f64),
            format_bytes(self.pending_bytes as f64),
            self.pending_ms.map_or_else(|| "-".to_owned(), format_age),
        ]
    }
}

#[derive(Serialize)]
struct TopicView<'a> {
    summary: Measured<&'a TopicSummary>,
    #[serde(flatten)]
    remote: Option<RemoteUsage>,
    /// An empty array, which the listing of the partitions fills.
    partitions: [(); 0],
    configs: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<&'a str>,
}

pub(super) fn parse_topic_name(text: &str) -> Result<String, &'static str> {
    let expected = "a topic name has 1 to 249 ASCII letters, digits, dots, underscores and hyphens";
    check_name(text).map(|()| text.to_owned()).map_err(|_| expected)
}

/// Returns a client that accepts large responses, such as the list of topics in a large cluster.
pub(super) fn new_client(admin: &AdminClient) -> TopicsClient<AdminChannel> {
    TopicsClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

/// Fetches a topic's summary and configuration, without its partitions.
pub(super) async fn fetch_topic(admin: &AdminClient, name: &str) -> Result<Topic, CliError> {
    let request = DescribeTopicRequest { name: name.to_owned(), omit_partitions: true };
    admin.call(new_client(admin).describe(request)).await
}

pub(super) fn count_partitions(topic: &Topic) -> u64 {
    topic.summary.as_ref().and_then(|summary| summary.partitions).unwrap_or_default().total
}

pub(super) async fn list_partitions(admin: &AdminClient, name: &str) -> Result<Response<Streaming<Partition>>, Status> {
    let request = ListPartitionsRequest { topic: Some(name.to_owned()), ..Default::default() };
    PartitionsClient::new(admin.channel()).list(request).await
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
    let include_internal = args.internal;
    let with_rates = args.rates || args.sort == Order::Rate;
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
    console: &mut Console,
) -> Result<String, CliError> {
    let request = DescribeLogsRequest { topic: Some(name.clone()), include_internal: true };
    // The measurement must be complete first, because the topic's size is printed above the partitions.
    let measurement = async { Ok(Measurement::take(admin, &request, with_rates).await) };
    let (topic, measurement) = try_join(fetch_topic(admin, &name), measurement).await?;
    let mut partitions = admin.call(list_partitions(admin, &name)).await?;
    let id = topic.summary.as_ref().map(|summary| summary.topic_id.clone()).unwrap_or_default();
    let mut listing = print_topic(topic, &measurement, output, console);
    while let Some(partition) = admin.next_message(&mut partitions).await? {
        listing.push(measure_partition(partition, &id, &measurement));
    }
    listing.finish();
    Ok(String::new())
}

/// Fetches the figures of a topic, and prints them together with its metadata.
pub(super) async fn measure_and_print(topic: Topic, admin: &AdminClient, output: Output, console: &mut Console) {
    let name = topic.summary.as_ref().map(|summary| summary.name.clone());
    let request = DescribeLogsRequest { topic: name, include_internal: true };
    print_topic(topic, &Measurement::take(admin, &request, false).await, output, console).finish();
}

/// Starts to print a topic. Returns the listing of its partitions, to which the caller can add more.
pub(super) fn print_topic<'a>(
    topic: Topic,
    measurement: &Measurement,
    output: Output,
    console: &'a mut Console,
) -> Listing<'a, PartitionView, impl Fn(&[PartitionView]) -> TextTable + use<>> {
    let summary = topic.summary.unwrap_or_default();
    let has_rates = measurement.has_rates();
    let measured = Measured { message: &summary, usage: measurement.topic(&summary.topic_id) };
    let remote = measurement.remote_usage(&summary.topic_id);
    let is_tiered = remote.is_some();
    let view =
        TopicView { summary: measured, remote, partitions: [], configs: &topic.configs, owner: topic.owner.as_deref() };
    let report = render(&view, output, format_topic);
    let to_table = move |rows: &[PartitionView]| format_partitions(rows, is_tiered, has_rates);
    let mut listing = Listing::new(to_table, output, console).within(&report);
    for partition in topic.partitions {
        listing.push(measure_partition(partition, &summary.topic_id, measurement));
    }
    listing
}

fn measure_partition(message: Partition, topic_id: &str, measurement: &Measurement) -> PartitionView {
    let (start_offset, end_offset) = measurement.offsets(topic_id, message.partition);
    let remote = measurement.remote(topic_id, message.partition).map(|remote| RemoteView {
        local_start_offset: remote.local_start_offset,
        remote_end_offset: remote.end_offset,
        remote_bytes: remote.size_bytes,
        pending_bytes: remote.pending_bytes,
        pending_ms: remote.pending_ms,
    });
    let measured = Measured { usage: measurement.partition(topic_id, message.partition), message };
    PartitionView { measured, start_offset, end_offset, remote }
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
    let moving = marked(&partition.adding, '+') + &marked(&partition.removing, '-');
    join_ids(&partition.replicas) + &moving + &marked(&partition.impaired, '!')
}

fn format_topic(topic: &TopicView<'_>) -> String {
    let Measured { message: summary, usage } = &topic.summary;
    let mut info = TextTable::default();
    info.push(["topic".into(), summary.name.clone()]);
    info.push(["id".into(), summary.topic_id.clone()]);
    info.push(["partitions".into(), summary.partitions.unwrap_or_default().total.to_string()]);
    info.push(["replication factor".into(), summary.replication_factor.to_string()]);
    info.push(["size".into(), usage.size_cell()]);
    if let Some(remote) = topic.remote {
        let format = |bytes: Option<u64>| or_unknown(bytes.map(|bytes| format_bytes(bytes as f64)));
        info.push(["remote size".into(), format(remote.remote_bytes)]);
        info.push(["not uploaded".into(), format(remote.pending_bytes)]);
    }
    if let Some(mirror) = &summary.mirror {
        info.push(["mirror".into(), format!("{mirror} (read-only until it is promoted)")]);
    }
    if let Some(owner) = topic.owner {
        info.push(["owner".into(), printable(owner)]);
    }
    for (key, value) in topic.configs {
        info.push(["config".into(), printable(&format!("{key}={value}"))]);
    }
    info.render() + "\n"
}

fn format_partitions(rows: &[PartitionView], is_tiered: bool, has_rates: bool) -> TextTable {
    let mut columns = vec!["PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "ELR", "OFFLINE", "START", "END", "SIZE"];
    if is_tiered {
        columns.extend(REMOTE_COLUMNS);
    }
    let mut partitions = new_table(&columns, has_rates);
    for PartitionView { measured: Measured { message: partition, usage }, start_offset, end_offset, remote } in rows {
        let mut cells = vec![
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
        if is_tiered {
            cells.extend(remote.as_ref().map_or_else(|| ["?"; 5].map(str::to_owned), RemoteView::cells));
        }
        partitions.push_cells(cells.into_iter().chain(has_rates.then(|| usage.rate_cells()).into_iter().flatten()));
    }
    partitions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::PartitionCounts;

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
