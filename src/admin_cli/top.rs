//! `dohle top`, a live view of the busiest topics, partitions and clients, and of the use of shared totals.

use std::time::Duration;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use tokio::time::sleep_until;

use super::target::{AdminClient, Target, join_ids, to_json};
use super::usage::{Measurement, RATE_COLUMNS, Sample, Usage, format_bytes};
use crate::base::World;
use crate::base::error::HintedError;
use crate::cli_core::calendar::{format_utc, parse_duration};
use crate::cli_core::console::{Console, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::clients_client::ClientsClient;
use crate::grpc::admin::{BusiestClients, DescribeLogsRequest, MeasureClientsRequest, ResourceUsage};
use crate::grpc::limits::CLIENT_MEASUREMENT_TIME;
use crate::host;

/// Moves the cursor to the top left corner, and clears the terminal.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

#[derive(Args)]
#[command(after_help = "\
The rates count what clients produce and fetch at partition leaders. A ? means that a leader is missing, has changed or
did not respond. Without a terminal, each page follows the previous one. With -o json, each page is one line.

The list of clients counts whole requests and responses of all kinds, and the time for which quotas held them back. The
last table shows which principals use the most of the totals that all users share, such as connections. Without the
Describe permission on the cluster, both show only your own.

Examples:
  dohle top                 # Press Ctrl-C to quit
  dohle top --topic orders  # Find the busiest partitions of one topic
  dohle top --once -o json")]
pub(crate) struct TopArgs {
    /// Show only this topic, and no clients
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Include internal topics such as `__consumer_offsets`
    #[arg(long)]
    internal: bool,
    /// Number of rows in each table
    #[arg(short = 'n', long, value_name = "N", default_value_t = 8)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    limit: usize,
    /// Time between two samples
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_interval)]
    interval: Duration,
    /// Print one page and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    pub(super) target: Target,
}

fn parse_interval(text: &str) -> Result<Duration, HintedError> {
    match parse_duration(text) {
        Ok(ms @ 1_000..=86_400_000) => Ok(Duration::from_millis(ms as u64)),
        _ => Err(HintedError::new("expected a duration from 1s to 1d, such as 5s")),
    }
}

#[derive(Serialize)]
struct Page<'a> {
    timestamp_ms: i64,
    /// The number of partitions whose rates are unknown. They may be busier than those that are listed.
    unknown_partitions: usize,
    topics: Vec<Row<'a>>,
    partitions: Vec<Row<'a>>,
    /// Absent with `--topic`, or if the clients could not be measured.
    #[serde(flatten)]
    clients: Option<BusiestClients>,
    #[serde(skip_serializing_if = "Option::is_none")]
    clients_error: Option<String>,
}

#[derive(Serialize)]
struct Row<'a> {
    topic: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<i32>,
    #[serde(flatten)]
    usage: Usage,
}

pub(super) async fn run(
    args: &TopArgs,
    admin: &AdminClient,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    let request = DescribeLogsRequest { topic: args.topic.clone(), include_internal: args.internal };
    let clear = if host::is_interactive() && !args.once { CLEAR_SCREEN } else { "" };
    let mut earlier = Sample::take(admin, &request).await?;
    loop {
        // The brokers measure their clients during the last part of the interval.
        let end = earlier.taken_at + args.interval;
        let duration = args.interval.min(*CLIENT_MEASUREMENT_TIME.end());
        sleep_until(end - duration).await;
        let clients = measure_clients(args, duration, admin).await;
        sleep_until(end).await;
        let measurement = Measurement { earlier: Some(earlier), latest: Sample::take(admin, &request).await? };
        let mut page = rank(&measurement, args.limit, world.clock.now().0);
        match clients {
            Ok(clients) => page.clients = clients,
            Err(error) => page.clients_error = error.message.lines().next().map(str::to_owned),
        }
        let text = match args.target.output {
            Output::Table => format!("{clear}{}", format_page(&page)),
            Output::Json => to_json(&page, serde_json::to_string),
        };
        if console.println(&text).is_err() || args.once {
            return Ok(());
        }
        earlier = measurement.latest;
    }
}

/// Returns the busiest clients, or `None` if a topic is selected, because their traffic is not counted by topic.
async fn measure_clients(
    args: &TopArgs,
    duration: Duration,
    admin: &AdminClient,
) -> Result<Option<BusiestClients>, CliError> {
    if args.topic.is_some() {
        return Ok(None);
    }
    let limit = args.limit.try_into().unwrap_or(u32::MAX);
    let request = MeasureClientsRequest { duration_ms: duration.as_millis() as u32, limit };
    admin.call(ClientsClient::new(admin.channel()).measure(request)).await.map(Some)
}

/// Selects the topics and partitions with the most bytes per second. Among equally busy ones, the largest come first.
fn rank(measurement: &Measurement, limit: usize, timestamp_ms: i64) -> Page<'_> {
    let mut topics = Vec::new();
    let mut partitions = Vec::new();
    for (id, topic) in &measurement.latest.topics {
        topics.push(Row { topic: &topic.name, partition: None, usage: measurement.topic(id) });
        let row = |index| Row { topic: &topic.name, partition: Some(index), usage: measurement.partition(id, index) };
        partitions.extend((0..topic.partition_count as i32).map(row));
    }
    let unknown_partitions = partitions.iter().filter(|row| row.usage.rates.is_none()).count();
    for rows in [&mut topics, &mut partitions] {
        rows.sort_by(|a, b| {
            let by_size = || b.usage.size_bytes.cmp(&a.usage.size_bytes).then(a.topic.cmp(b.topic));
            b.usage.traffic().total_cmp(&a.usage.traffic()).then_with(by_size)
        });
        rows.truncate(limit);
    }
    Page { timestamp_ms, unknown_partitions, topics, partitions, clients: None, clients_error: None }
}

fn format_page(page: &Page<'_>) -> String {
    let mut text = format_utc(page.timestamp_ms);
    if page.unknown_partitions > 0 {
        text += &format!("  partitions with unknown rates: {}", page.unknown_partitions);
    }
    text.push('\n');
    for (title, rows) in [("TOPIC", &page.topics), ("PARTITION", &page.partitions)] {
        let mut table = TextTable::new([title, RATE_COLUMNS[0], RATE_COLUMNS[1], RATE_COLUMNS[2], "SIZE"]);
        for Row { topic, partition, usage } in rows {
            let name = partition.map_or_else(|| (*topic).to_owned(), |index| format!("{topic}-{index}"));
            let [records_in, bytes_in, bytes_out] = usage.rate_cells();
            table.push([name, records_in, bytes_in, bytes_out, usage.size_cell()]);
        }
        text += &format!("\n{}", table.render());
    }
    text.extend(page.clients.as_ref().map(format_clients));
    text.extend(page.clients_error.as_ref().map(|error| format!("\nclients are not shown: {error}\n")));
    text
}

fn format_clients(BusiestClients { clients, missing_brokers, usage, only_principal }: &BusiestClients) -> String {
    let mut table = TextTable::new([
        "PRINCIPAL",
        "CLIENT-ID",
        "ADDRESS",
        "REQUESTS/S",
        "BYTES-IN/S",
        "BYTES-OUT/S",
        "THROTTLED-MS/S",
    ]);
    for client in clients {
        let [principal, id, address] = [&client.principal, &client.client_id, &client.address].map(|it| printable(it));
        let [bytes_in, bytes_out] = [client.bytes_in, client.bytes_out].map(format_bytes);
        let throttled = format!("{:.0}", client.throttled_ms);
        table.push([principal, id, address, format!("{:.1}", client.requests), bytes_in, bytes_out, throttled]);
    }
    let mut text = format!("\n{}\n{}", table.render(), format_usage(usage));
    if let Some(principal) = only_principal {
        text += &format!("other users are not shown, because {} may not describe the cluster\n", printable(principal));
    }
    if !missing_brokers.is_empty() {
        text += &format!("these brokers did not report their clients: {}\n", join_ids(missing_brokers));
    }
    text
}

fn format_usage(usage: &[ResourceUsage]) -> String {
    let mut table = TextTable::new(["RESOURCE", "NODE", "PRINCIPAL", "USED", "TOTAL", "%TOTAL"]);
    for ResourceUsage { resource, node_id, principal, used, total } in usage {
        let node = node_id.map_or_else(|| "all".to_owned(), |id| id.to_string());
        let percentage = format!("{:.1}%", 100.0 * *used as f64 / (*total).max(1) as f64);
        let is_size = resource.ends_with("_bytes");
        let format_amount = |amount: u64| if is_size { format_bytes(amount as f64) } else { amount.to_string() };
        table.push([
            printable(resource),
            node,
            printable(principal),
            format_amount(*used),
            format_amount(*total),
            percentage,
        ]);
    }
    table.render()
}
