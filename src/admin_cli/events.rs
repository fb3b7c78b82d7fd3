//! `dohle events` and `dohle metadata log|at|diff`: print the changes and the past states in the metadata history.

use std::time::Duration;

use clap::{Args, Subcommand};
use prost::Message;

use super::target::{AdminClient, Target};
use super::{to_json, tree};
use crate::base::World;
use crate::cli_core::calendar::{format_utc, parse_duration, parse_time};
use crate::cli_core::console::{Console, Output, printable};
use crate::cli_core::error::CliError;
use crate::grpc::Streaming;
use crate::grpc::admin::metadata_client::MetadataClient;
use crate::grpc::admin::{
    ChangeOrigin, Event, HistoryRange, MetadataAtRequest, MetadataDiffRequest, MetadataLogEntry, MetadataLogReply,
    MetadataLogRequest, MetadataState,
};
use crate::grpc::limits::{DEFAULT_EVENTS_AGE, MAX_LOG_FOLLOW_DELAY};
use crate::grpc::words;

/// How long `dohle events` waits for the metadata history before it shows a change without its origin. The wait is
/// short, because an operator who watches a failure needs to see each change promptly.
const EVENTS_FOLLOW_DELAY: Duration = Duration::from_millis(250);

#[derive(Args)]
#[command(after_help = "\
Prints the last hour by default. Consecutive ISR expansions are merged into one line, and a reassignment into one for
its start and one for its end. Times are in UTC.

Examples:
  dohle events               # Print recent events
  dohle events --expand 412  # Print every change of entry 412
  dohle events --follow      # Stream new events until Ctrl-C
  dohle events --follow --expand -o json | jq '.changes[] | select(.leader_changed)'")]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    pub(super) log: LogArgs,
    #[command(flatten)]
    pub(super) target: Target,
}

#[derive(Args)]
pub(crate) struct LogArgs {
    /// Start a duration ago, such as 10m, or at a UTC time, such as 2024-03-01T12:30:00
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    since: Option<Moment>,
    /// Stop at this time
    #[arg(long, value_name = "TIME", value_parser = parse_moment, conflicts_with = "follow")]
    until: Option<Moment>,
    /// Print only the changes of this topic
    #[arg(long)]
    topic: Option<String>,
    /// Print only the changes that involve this node
    #[arg(long, value_name = "N")]
    node: Option<i32>,
    /// Print each change of all entries, or only of the entry with this index or range of indexes
    #[arg(long, value_name = "INDEX", value_parser = parse_indexes)]
    expand: Option<Option<Indexes>>,
    /// Include routine changes, such as the allocation of producer ids
    #[arg(long)]
    all: bool,
    /// Keep running and print new changes as they occur
    #[arg(short, long)]
    pub(super) follow: bool,
}

#[derive(Subcommand)]
pub(crate) enum HistoryCommand {
    /// Show what changed in the metadata, when, and who changed it
    #[command(after_help = "Examples:
  dohle metadata log --topic orders  # Find out who changed or deleted a topic
  dohle metadata log --since 10m --node 2 --expand")]
    Log(LogArgs),
    /// Show the metadata as it was at a past time
    #[command(after_help = "Examples:
  dohle metadata at 10m
  dohle metadata at 2024-03-01T12:30:00 /config/topics/orders
  dohle metadata at 10m /brokers/topics/orders/partitions/0/state  # Show a past leader and ISR")]
    At {
        /// A duration ago, a UTC time, or "now"
        #[arg(value_parser = parse_moment)]
        time: Moment,
        /// A path, as for `dohle metadata get`
        #[arg(value_parser = tree::parse_path)]
        path: Option<String>,
    },
    /// Show how the metadata differs between two times
    #[command(after_help = "Examples:
  dohle metadata diff 1h now
  dohle metadata diff 2d 1d --topic orders")]
    Diff {
        /// The earlier time: a duration ago, or a UTC time
        #[arg(value_parser = parse_moment)]
        from: Moment,
        /// The later time, or "now"
        #[arg(value_parser = parse_moment)]
        to: Moment,
        /// Compare only this topic
        #[arg(long)]
        topic: Option<String>,
    },
}

#[derive(Clone, Copy)]
pub(crate) enum Moment {
    Now,
    MillisAgo(i64),
    Timestamp(i64),
}

impl Moment {
    /// Returns `None` for the present, which must not depend on this machine's clock.
    pub(super) fn resolve(self, world: &World) -> Option<i64> {
        match self {
            Self::Now => None,
            Self::MillisAgo(ms) => Some(world.clock.now().0.saturating_sub(ms)),
            Self::Timestamp(time) => Some(time),
        }
    }
}

pub(super) fn parse_moment(text: &str) -> Result<Moment, &'static str> {
    if text == "now" {
        return Ok(Moment::Now);
    }
    let moment = parse_duration(text).map(Moment::MillisAgo).or_else(|_| parse_time(text).map(Moment::Timestamp));
    moment.map_err(|_| "expected a duration such as 10m, a timestamp such as 2024-03-01T12:30:00, or now")
}

#[derive(Clone, Copy)]
struct Indexes(u64, u64);

fn parse_indexes(text: &str) -> Result<Indexes, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(Indexes(first, last)),
        _ => Err("expected an index such as 412, or a range such as 412-430"),
    }
}

impl LogArgs {
    fn to_request(&self, world: &World) -> MetadataLogRequest {
        let indexes = self.expand.flatten();
        MetadataLogRequest {
            topic: self.topic.clone(),
            node_id: self.node,
            since_ms: self.since.map(|since| since.resolve(world).unwrap_or(world.clock.now().0)),
            until_ms: self.until.and_then(|until| until.resolve(world)),
            expand: self.expand.is_some(),
            follow: self.follow,
            include_routine: self.all,
            merge_isr_expansions: false,
            first_index: indexes.map(|it| it.0),
            last_index: indexes.map(|it| it.1),
            max_delay_ms: MAX_LOG_FOLLOW_DELAY.as_millis() as u32,
            only_new: false,
        }
    }
}

pub(super) async fn run(
    args: &EventsArgs,
    admin: &AdminClient,
    world: &World,
    console: &mut Console,
) -> Result<(), CliError> {
    let mut request = args.log.to_request(world);
    request.merge_isr_expansions = true;
    request.max_delay_ms = EVENTS_FOLLOW_DELAY.as_millis() as u32;
    if request.first_index.is_none() {
        let until_ms = request.until_ms.unwrap_or(world.clock.now().0);
        request.since_ms.get_or_insert(until_ms - DEFAULT_EVENTS_AGE.as_millis() as i64);
    }
    let since = request.since_ms.or(Some(i64::MAX)); // the start of the history is of no interest for one entry
    let replies = admin.call(MetadataClient::new(admin.channel()).log(request)).await?;
    print_replies(replies, since, format_entry, admin, args.target.output, console).await
}

pub(super) async fn run_history(
    command: HistoryCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let mut client = MetadataClient::new(admin.channel());
    match command {
        HistoryCommand::Log(args) => {
            let mut request = args.to_request(world);
            request.expand |= output == Output::Json;
            let since = request.since_ms;
            print_replies(admin.call(client.log(request)).await?, since, format_entry, admin, output, console).await
        }
        HistoryCommand::Diff { from, to, topic } => {
            let request = MetadataDiffRequest { topic, from_ms: from.resolve(world), to_ms: to.resolve(world) };
            let since = request.from_ms.or(Some(i64::MAX));
            let replies = admin.call(client.diff(request)).await?;
            console.eprintln("note: this shows net changes; `dohle metadata log` lists each change and who made it");
            print_replies(replies, since, format_difference, admin, output, console).await
        }
        HistoryCommand::At { time, path } => {
            let topic = path.as_deref().and_then(tree::topic_in);
            let request = MetadataAtRequest { topic, timestamp_ms: time.resolve(world), include_partitions: false };
            let mut state = MetadataState::default();
            for part in admin.call_stream(client.at(request)).await? {
                state.merge(part.encode_to_vec().as_slice()).expect("an encoded message should be valid");
            }
            state.range.iter().for_each(|range| print_range(range, Some(i64::MAX), console));
            console.print_report(&tree::render_past(&state, path.as_deref(), output).await?);
            if path.is_none() && output == Output::Table {
                console.eprintln("hint: add the path /brokers/topics/TOPIC/partitions/N/state to see a leader and ISR");
            }
            Ok(())
        }
    }
}

async fn print_replies(
    mut replies: Streaming<MetadataLogReply>,
    since: Option<i64>,
    format: fn(&MetadataLogEntry) -> String,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let mut is_empty = true;
    while let Some(reply) = replies.message().await.map_err(|status| admin.status_error(&status))? {
        reply.range.iter().for_each(|range| print_range(range, since, console));
        if let Some(gap) = reply.gap {
            let from = format_utc(gap.from_ms);
            let to = format_utc(gap.to_ms);
            console.eprintln(&format!("warning: the history lacks the changes between {from} and {to}"));
        }
        let Some(entry) = reply.entry else { continue };
        let text = match output {
            Output::Json => to_json(&entry, serde_json::to_string),
            Output::Table => format(&entry),
        };
        if console.println(&text).is_err() {
            return Ok(()); // stdout was closed, for example by `head`
        }
        is_empty = false;
    }
    if is_empty {
        console.eprintln("note: no changes were found");
    }
    Ok(())
}

fn print_range(range: &HistoryRange, since: Option<i64>, console: &mut Console) {
    if let Some(reason) = &range.unavailable_reason {
        return console.eprintln(&format!("warning: showing only new changes: {reason}"));
    }
    if since < Some(range.start_ms) {
        console.eprintln(&format!("note: the history begins at {}", format_utc(range.start_ms)));
    }
    if !range.is_complete {
        console.eprintln("warning: the latest changes may be missing, because the quorum did not confirm them");
    }
}

fn format_entry(entry: &MetadataLogEntry) -> String {
    let MetadataLogEntry { index, last_index, summary, .. } = entry;
    let indexes = if last_index > index { format!("{index}-{last_index}") } else { index.to_string() };
    let origin = entry.origin.as_ref().filter(|origin| origin.principal != "broker").and_then(format_origin);
    let origin = origin.map(|origin| format!(", by {origin}")).unwrap_or_default();
    let header = format!("{}  {indexes}  {}{origin}", format_utc(entry.timestamp_ms), printable(summary));
    let details = entry.changes.iter().map(format_change).filter(|line| *line != printable(summary));
    let times = entry.origin.iter().filter(|_| !entry.changes.is_empty() && !entry.is_continuation);
    let times = times.flat_map(|origin| [("detection", origin.detection_ms), ("election", origin.election_ms)]);
    let times = times.filter_map(|(phase, ms)| Some(format!("{phase} took {} ms", ms?)));
    let changes = times.chain(details).map(|line| format!("    {line}"));
    (!entry.is_continuation).then_some(header).into_iter().chain(changes).collect::<Vec<_>>().join("\n")
}

/// Formats an origin as in "User:alice from 10.0.0.7 (client adminclient-1, DeleteTopics)". Returns `None` if the
/// origin names no client request, which is the case for changes that the controller made by itself.
fn format_origin(origin: &ChangeOrigin) -> Option<String> {
    words::origin(origin).map(|text| printable(&text))
}

/// Formats the changes without a header, because a difference has neither a time nor an origin.
fn format_difference(entry: &MetadataLogEntry) -> String {
    entry.changes.iter().map(format_change).collect::<Vec<_>>().join("\n")
}

fn format_change(event: &Event) -> String {
    printable(&event.sentence)
}
