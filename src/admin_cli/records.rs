//! `dohle topic produce|consume`.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use prost::Message;
use tokio::time::Instant;

use super::events::{Moment, parse_moment};
use super::login::AdminChannel;
use super::record_format::{Field, format_json, format_text, parse_json};
use super::replay::{self, ReplayArgs};
use super::schemas::parse_selector;
use super::target::AdminClient;
use super::to_json;
use super::usage::Sample;
use crate::base::World;
use crate::base::error::HintedError;
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::console::{Console, Exit, Output, printable};
use crate::cli_core::error::CliError;
use crate::client::limits::MAX_READER_BATCH_BYTES;
use crate::grpc::admin::consume_records_request::{Start, Until};
use crate::grpc::admin::records_client::RecordsClient;
use crate::grpc::admin::{
    CommitRecordsRequest, ConsumeRecordsRequest, ConsumedRecords, DescribeSchemaRequest, LogStats,
    ProduceRecordsRequest, RecordHeader, RecordSchema, RecordSearch, SearchProgress, ShareOutcome, TopicRecord,
};
use crate::grpc::limits::{
    ADMIN_STALL_TIMEOUT, MAX_ADMIN_PRODUCE_BYTES, MAX_ADMIN_PRODUCE_HEADERS, MAX_ADMIN_PRODUCE_RECORDS,
};
use crate::host;

/// The size of the records in one Produce call. The remainder is for the topic's name and the framing of each record.
const MAX_CALL_BYTES: usize = MAX_ADMIN_PRODUCE_BYTES - 64 * 1024;

#[derive(Subcommand)]
pub(crate) enum RecordsCommand {
    /// Write each line of standard input to a topic as a record
    Produce(Box<ProduceArgs>),
    /// Print the records of a topic
    Consume(Box<ConsumeArgs>),
    /// Write the records that a share group has given up to their source topic again
    Replay(ReplayArgs),
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Input {
    Text,
    Json,
}

#[derive(Args)]
#[command(after_help = "\
Keys select partitions as they do in Java's producer. With `-o json`, the command prints the partition and offset of
each record. A field in a JSON input line takes precedence over --key and --partition.

Examples:
  echo hello | dohle topic produce orders
  echo 'alice:paid' | dohle topic produce orders --key-separator : --header source=shop
  echo '{\"key\": \"alice\"}' | dohle topic produce orders --input json         # Write a tombstone
  echo '{\"id\": 7}' | dohle topic produce orders --value-schema orders-value  # Encode JSON with a registered schema
  dohle topic consume orders -o json | dohle topic produce copy --input json  # Copy a topic")]
pub(crate) struct ProduceArgs {
    /// Name of the topic
    topic: String,
    /// Key of every record
    #[arg(short, long)]
    key: Option<String>,
    /// Split each line into a key and a value at the first occurrence of this text
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["key", "input"])]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// Add a header to every record (repeatable)
    #[arg(short = 'H', long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    header: Vec<(String, String)>,
    /// Write to this partition [default: chosen from the key]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Format of the input; `json` is the format of `dohle topic consume -o json`
    #[arg(short, long, value_enum, default_value_t = Input::Text)]
    input: Input,
    /// Encode each key, which must be JSON, with this registered schema
    #[arg(long, value_name = "SUBJECT[:VERSION]|ID", value_parser = parse_selector)]
    key_schema: Option<DescribeSchemaRequest>,
    /// Protobuf message of the keys [default: the schema's first]
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_message: Option<String>,
    /// Encode each value, which must be JSON, with this registered schema
    #[arg(long, value_name = "SUBJECT[:VERSION]|ID", value_parser = parse_selector)]
    value_schema: Option<DescribeSchemaRequest>,
    /// Protobuf message of the values [default: the schema's first]
    #[arg(long, value_name = "NAME", requires = "value_schema")]
    value_message: Option<String>,
    /// Check the input and choose the partitions, but write nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args)]
#[command(after_help = "\
The command starts at the oldest record and stops at the current end of each partition. With --group, it starts at the
group's committed offsets where they exist, and commits the records that it has written to standard output. A pipe
accepts more records than its reader may use, so with --group or --share-group, use --limit instead of `| head`.

With --share-group, the group decides where to start. A new share group starts at the end of each partition, unless you
have set its share.auto.offset.reset. Use `dohle group reset` to move a group that has already started.

A key or value that starts with the id of a schema in the built-in registry is printed as JSON. `-o json` prints its
exact bytes too. --search and --key look at both.

If a partition cannot be read, the command warns, reads the others, and then fails. With --follow, it keeps trying.
A search that stops at its limit of size or time exits with status 6.

Examples:
  dohle topic consume orders
  dohle topic consume orders --since 10m -n 1           # Print one record from ten minutes ago
  dohle topic consume orders --offset end --follow      # Print new records until Ctrl-C
  dohle topic consume orders -p 3 --offset -5 -o json   # Print the last five records of partition 3
  dohle topic consume orders --search alice             # Print the records that contain a text
  dohle topic consume orders --key alice                # Print the records with a key
  dohle topic consume orders --since 2h --until 1h
  dohle topic consume orders --print timestamp,key,value
  dohle topic consume orders --group billing
  dohle topic consume jobs --share-group workers --follow
  dohle topic consume jobs --share-group workers --reject -n 1  # Give up the next record")]
pub(crate) struct ConsumeArgs {
    /// Name of the topic
    topic: String,
    /// Read only these partitions
    #[arg(short, long, value_name = "N,…", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Start each partition at `start`, `end`, offset N, or -N for N offsets before the end [default: start]
    #[arg(long, allow_negative_numbers = true, value_parser = parse_offset)]
    offset: Option<Start>,
    /// Start a duration ago, such as 10m, or at a UTC time, such as 2024-03-01T12:30:00
    #[arg(long, value_name = "TIME", conflicts_with = "offset", value_parser = parse_moment)]
    since: Option<Moment>,
    /// Stop each partition before offset N, a duration ago, or a UTC time [default: its current end]
    #[arg(long, value_name = "N|TIME", conflicts_with_all = ["follow", "share_group"], value_parser = parse_until)]
    until: Option<End>,
    /// Join this consumer group, and commit the printed records
    #[arg(short, long, conflicts_with = "partition", value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Join this share group, and accept the printed records; a new group starts at its share.auto.offset.reset
    #[arg(long, value_name = "GROUP", value_parser = NonEmptyStringValueParser::new(),
        conflicts_with_all = ["partition", "offset", "since", "group", "search", "read_committed"])]
    share_group: Option<String>,
    /// Reject the printed records of the share group, which writes their dead letters if it has a topic for them
    #[arg(long, requires = "share_group")]
    reject: bool,
    /// Release the printed records of the share group, which counts as one of their deliveries
    #[arg(long, requires = "share_group", conflicts_with_all = ["reject", "follow"])]
    release: bool,
    /// Print only the records with exactly this key
    #[arg(short, long, conflicts_with_all = ["group", "share_group"])]
    key: Option<String>,
    /// Print only the records whose key, value or headers contain this text (case-sensitive)
    #[arg(long, value_name = "TEXT", conflicts_with = "group", value_parser = NonEmptyStringValueParser::new())]
    search: Option<String>,
    /// Keep running and print new records as they arrive
    #[arg(short, long)]
    follow: bool,
    /// Stop after this many records
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Skip the records of aborted transactions, and do not read past an open transaction
    #[arg(long)]
    read_committed: bool,
    /// Print the bytes of keys and values even if they start with a schema id
    #[arg(long)]
    raw: bool,
    /// Fields to print, separated by tabs; `-o json` prints all fields
    #[arg(long, value_name = "FIELD,…", value_enum, value_delimiter = ',', default_value = "value")]
    print: Vec<Field>,
}

#[derive(Clone, Copy)]
enum End {
    Offset(i64),
    Time(Moment),
}

fn parse_until(text: &str) -> Result<End, HintedError> {
    if let Ok(offset @ 0..) = text.parse::<i64>() {
        return Ok(End::Offset(offset));
    }
    let expected = "expected an offset, a duration such as 10m, a timestamp such as 2024-03-01T12:30:00, or now";
    parse_moment(text).map(End::Time).map_err(|_| HintedError::new(expected))
}

fn parse_offset(text: &str) -> Result<Start, HintedError> {
    match (text, text.parse::<i64>()) {
        ("start", _) => Ok(Start::Offset(0)),
        ("end", _) => Ok(Start::BeforeEnd(0)),
        (_, Ok(offset)) if text.starts_with('-') => Ok(Start::BeforeEnd(offset.unsigned_abs())),
        (_, Ok(offset)) => Ok(Start::Offset(offset)),
        (_, Err(_)) => Err(HintedError::new("expected start, end, an offset, or a negative number")),
    }
}

pub(super) async fn run(
    command: RecordsCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    match command {
        RecordsCommand::Produce(args) => produce(&args, admin, output, console).await,
        RecordsCommand::Consume(args) => consume(&args, admin, world, output, console).await,
        RecordsCommand::Replay(args) => Box::pin(replay::run(&args, admin, new_client(admin), output, console)).await,
    }
}

fn new_client(admin: &AdminClient) -> RecordsClient<AdminChannel> {
    RecordsClient::new(admin.channel()).max_decoding_message_size(2 * MAX_READER_BATCH_BYTES)
}

fn io_failure(action: &str, error: &io::Error) -> CliError {
    CliError::failed(format!("failed to {action}: {error}"))
}

async fn produce(
    args: &ProduceArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let key_schema = select_schema(args.key_schema.as_ref(), args.key_message.as_deref());
    let value_schema = select_schema(args.value_schema.as_ref(), args.value_message.as_deref());
    let mut upload = Upload { args, admin, output, key_schema, value_schema, records: Vec::new(), bytes: 0, sent: 0 };
    upload.send(console).await?; // reports a missing topic, schema or permission before the user types anything
    if host::is_interactive() {
        console.eprintln("type one record per line, and end with Ctrl-D");
    }
    let read_failure = |error| io_failure("read standard input", &error);
    let mut input = host::stdin_line_batches(MAX_ADMIN_PRODUCE_RECORDS).map_err(read_failure)?;
    while let Some(lines) = input.recv().await {
        for line in lines.map_err(read_failure)? {
            let record = args.parse_line(line.into());
            if !record.as_ref().is_ok_and(|record| upload.bytes + call_bytes(record) <= MAX_CALL_BYTES) {
                upload.send(console).await?;
            }
            let record = record.map_err(|problem| upload.invalid_line(problem))?;
            upload.bytes += call_bytes(&record);
            upload.records.push(record);
        }
        upload.send(console).await?;
    }
    if output == Output::Table {
        let verb = if args.dry_run { "would write" } else { "wrote" };
        let noun = if upload.sent == 1 { "record" } else { "records" };
        console.print(&format!("{verb} {} {noun} to {}\n", upload.sent, args.topic));
    }
    Ok(())
}

fn select_schema(selector: Option<&DescribeSchemaRequest>, message: Option<&str>) -> Option<RecordSchema> {
    let DescribeSchemaRequest { subject, version, id, .. } = selector?.clone();
    Some(RecordSchema { subject, version, id, message: message.unwrap_or_default().to_owned() })
}

/// Replaces a subject with the id that it stood for, so that a new version cannot change the encoding of later lines.
fn pin_schema(schema: &mut Option<RecordSchema>, id: Option<i32>) {
    *schema = schema.take().map(|schema| RecordSchema { id, message: schema.message, ..Default::default() });
}

/// Returns how much of a call a record uses. Headers count extra, so that a call also respects the limit on headers.
fn call_bytes(record: &TopicRecord) -> usize {
    record.encoded_len() + record.headers.len() * (MAX_ADMIN_PRODUCE_BYTES / MAX_ADMIN_PRODUCE_HEADERS)
}

impl ProduceArgs {
    fn parse_line(&self, line: Bytes) -> Result<TopicRecord, HintedError> {
        let mut record = match (self.input, &self.key_separator) {
            (Input::Json, _) => parse_json(&line)?,
            (Input::Text, None) => TopicRecord { value: Some(line), ..Default::default() },
            (Input::Text, Some(separator)) => {
                let at = line.windows(separator.len()).position(|window| window == separator.as_bytes());
                let at = at.ok_or_else(|| format!("the key separator {separator:?} is missing"))?;
                let key = line.slice(..at);
                let value = line.slice(at + separator.len()..);
                TopicRecord { key: Some(key), value: Some(value), ..Default::default() }
            }
        };
        record.key = record.key.or_else(|| self.key.clone().map(Bytes::from));
        record.partition = record.partition.or(self.partition);
        let headers = self.header.iter().cloned().map(|(key, value)| RecordHeader { key, value: Some(value.into()) });
        record.headers.extend(headers);
        match call_bytes(&record) {
            size if size > MAX_CALL_BYTES => {
                Err(HintedError::new(format!("the record has {size} bytes; the limit is {MAX_CALL_BYTES}")))
            }
            _ => Ok(record),
        }
    }
}

/// The progress of `dohle topic produce`.
struct Upload<'a> {
    args: &'a ProduceArgs,
    admin: &'a AdminClient,
    output: Output,
    key_schema: Option<RecordSchema>,
    value_schema: Option<RecordSchema>,
    /// The records for the next call, and their size.
    records: Vec<TopicRecord>,
    bytes: usize,
    sent: usize,
}

impl Upload<'_> {
    /// Sends the collected records. Fails if any of them was not acknowledged.
    async fn send(&mut self, console: &mut Console) -> Result<(), CliError> {
        self.bytes = 0;

        // With a schema, a call may handle only the first records.
        loop {
            self.call(console).await?;
            if self.records.is_empty() {
                return Ok(());
            }
        }
    }

    /// Makes one call, and removes the records that it has handled.
    async fn call(&mut self, console: &mut Console) -> Result<(), CliError> {
        let request = ProduceRecordsRequest {
            topic: self.args.topic.clone(),
            records: self.records.clone(),
            validate_only: self.args.dry_run,
            key_schema: self.key_schema.clone(),
            value_schema: self.value_schema.clone(),
        };
        let reply = self.admin.call(new_client(self.admin).produce(request)).await?;
        pin_schema(&mut self.key_schema, reply.key_schema_id);
        pin_schema(&mut self.value_schema, reply.value_schema_id);
        let mut results = reply.records;
        let invalid = if reply.has_invalid_record { results.pop() } else { None };
        self.records.drain(..results.len().min(self.records.len()));
        if self.output == Output::Json {
            console.print(&results.iter().map(|it| to_json(it, serde_json::to_string) + "\n").collect::<String>());
        }

        let mut failures = (self.sent + 1..).zip(&results).filter_map(|(line, it)| Some((line, it.error.as_ref()?)));
        self.sent += results.len();
        if let Some((line, error)) = failures.next() {
            let sent = self.sent;
            let failed = failures.count() + 1;
            let hint = format!("{failed} of the first {sent} lines failed; `-o json` shows the result of each line");
            return Err(CliError::failed(format!("line {line}: {error}")).with_hint(hint));
        }
        match invalid.and_then(|result| result.error) {
            Some(problem) => Err(self.invalid_line(HintedError::new(printable(&problem)))),
            None => Ok(()),
        }
    }

    /// Returns the error for the line after those that were sent.
    fn invalid_line(&self, problem: HintedError) -> CliError {
        let hint = match self.sent {
            0 => "no record was written; correct the input and try again",
            _ => "the lines before it were accepted; correct the input and continue from this line",
        };
        CliError::usage(problem.with_context(format!("line {}", self.sent + 1))).with_hint(hint)
    }
}

impl ConsumeArgs {
    fn to_request(&self, world: &World) -> ConsumeRecordsRequest {
        // `--until now` needs no end in the request, because a read stops at the current end by default.
        let until = self.until.and_then(|end| match end {
            End::Offset(offset) => Some(Until::UntilOffset(offset)),
            End::Time(time) => time.resolve(world).map(Until::UntilTimestampMs),
        });
        let since = self.since.map(|since| since.resolve(world).unwrap_or(world.clock.now().0));
        let share_outcome = match (self.reject, self.release) {
            (true, _) => ShareOutcome::Reject,
            (_, true) => ShareOutcome::Release,
            _ => ShareOutcome::Accept,
        };
        ConsumeRecordsRequest {
            topic: self.topic.clone(),
            partitions: self.partition.clone(),
            group: self.share_group.clone().or_else(|| self.group.clone()).unwrap_or_default(),
            is_share_group: self.share_group.is_some(),
            share_outcome: share_outcome.into(),
            follow: self.follow,
            max_records: self.limit,
            read_committed: self.read_committed,
            start: since.map(Start::TimestampMs).or(self.offset),
            until,
            search: self.search.clone().map(|text| RecordSearch { text: text.into(), ..Default::default() }),
            key: self.key.clone().map(Bytes::from),
            decode: !self.raw,
        }
    }
}

async fn consume(
    args: &ConsumeArgs,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let request = args.to_request(world);
    check_range(&request)?;
    if let Some(note) = check_offset(args, admin).await {
        console.eprintln(&note);
    }
    let is_share_group = request.is_share_group;
    let group = args.share_group.as_ref().or(args.group.as_ref());
    let mut client = new_client(admin);
    let escapes = host::is_interactive();
    let mut chunks = admin.call(client.consume(request)).await?;
    // With a group, a signal must not end the process between printing and committing.
    let mut stop = pin!(host::wait_for_stop_signal());
    let mut longest_pause = Duration::ZERO;
    let mut needs_hint = is_share_group && !args.follow;
    let mut unreadable = BTreeSet::new();
    let mut progress = None;
    loop {
        let chunk = tokio::select! {
            biased;
            _ = &mut stop, if group.is_some() => None,
            chunk = chunks.message() => chunk.map_err(|it| explain_pause(admin.status_error(&it), longest_pause))?,
        };
        let Some(chunk) = chunk else { break };
        needs_hint &= chunk.records.is_empty();
        note_unreadable(&args.topic, &chunk, &mut unreadable, console);
        progress = chunk.progress.or(progress);
        let text = format_records(&chunk.records, output, &args.print, escapes);
        let started_at = Instant::now();
        match console.out.write_all(&text).and_then(|()| console.out.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()), // `head` has read enough
            result => result.map_err(|error| io_failure("write standard output", &error))?,
        }
        longest_pause = longest_pause.max(started_at.elapsed());
        let Some(group) = group.filter(|_| !chunk.commit_token.is_empty()) else { continue };
        let request = CommitRecordsRequest { commit_token: chunk.commit_token, ..Default::default() };
        if !admin.call(client.commit(request)).await.map_err(|it| explain_pause(it, longest_pause))?.is_committed {
            let group = printable(group);
            let cause = if is_share_group { "lost its locks" } else { "rebalanced" };
            console.eprintln(&format!("warning: group {group} has {cause}, and may receive some records again"));
        }
    }
    if needs_hint {
        console
            .eprintln("note: no records are available; a new share group starts at the end, see `dohle group reset`");
    }
    check_search_complete(progress)
}

/// Fails if a read would end before it starts. It would print nothing, as if the topic had no such records.
fn check_range(request: &ConsumeRecordsRequest) -> Result<(), CliError> {
    match (&request.start, &request.until) {
        (Some(Start::TimestampMs(start)), Some(Until::UntilTimestampMs(end))) if end < start => {
            let hint = "a duration counts back from now, as in --since 2h --until 1h";
            Err(CliError::usage("--until is earlier than --since").with_hint(hint))
        }
        (Some(Start::Offset(start)), Some(Until::UntilOffset(end))) if end < start => {
            Err(CliError::usage("--until is lower than --offset").with_hint("to print N records, use --limit N"))
        }
        _ => Ok(()),
    }
}

fn format_records(records: &[TopicRecord], output: Output, fields: &[Field], escapes: bool) -> Vec<u8> {
    let mut text = Vec::new();
    for record in records {
        text.extend(match output {
            Output::Json => format_json(record).into_bytes(),
            Output::Table => format_text(record, fields, escapes),
        });
        text.push(b'\n');
    }
    text
}

/// Prints the changes in the partitions that cannot be read. `known` has those that were reported before.
fn note_unreadable(topic: &str, chunk: &ConsumedRecords, known: &mut BTreeSet<i32>, console: &mut Console) {
    let Some(unreadable) = &chunk.unreadable else { return };
    let before = std::mem::replace(known, unreadable.partitions.iter().map(|it| it.partition).collect());
    for it in unreadable.partitions.iter().filter(|it| !before.contains(&it.partition)) {
        let place = it.offset.map(|offset| format!(" from offset {offset}")).unwrap_or_default();
        console.eprintln(&format!("warning: cannot read {topic}-{}{place}: {}", it.partition, printable(&it.reason)));
    }
    for partition in before.difference(known) {
        console.eprintln(&format!("note: no longer waiting for {topic}-{partition}"));
    }
}

/// Fails if a search has stopped at its limit. A script would otherwise conclude that no further record matches.
fn check_search_complete(progress: Option<SearchProgress>) -> Result<(), CliError> {
    let Some(progress) = progress.filter(|progress| progress.is_limit_reached) else { return Ok(()) };
    let scanned = progress.scanned_records;
    let message = format!("the search reached its limit of size or time after {scanned} records, so more may match");
    Err(CliError::new(Exit::Inconclusive, message)
        .with_hint("narrow it with --since, --until, --offset or --partition"))
}

/// Returns a note if `--offset` is beyond the end of a selected partition.
async fn check_offset(args: &ConsumeArgs, admin: &AdminClient) -> Option<String> {
    let Some(Start::Offset(offset @ 1..)) = args.offset else { return None };
    let logs = Sample::take_topic(admin, &args.topic).await?.logs;
    let selected = logs.iter().filter(|log| args.partition.is_empty() || args.partition.contains(&log.partition));
    let mut too_short = selected.filter(|log| log.end_offset < offset);
    let LogStats { partition, start_offset, end_offset, .. } = too_short.next()?;
    let others = match too_short.count() {
        0 => String::new(),
        count => format!(", and of {count} other partition(s)"),
    };
    let topic = &args.topic;
    let range = format!("valid range {start_offset} to {end_offset}");
    Some(format!("note: offset {offset} is beyond the end of {topic}-{partition} ({range}){others}"))
}

/// Explains an error that follows a long pause of the output, as in a pager. The node's timer may start a little before
/// the command's.
fn explain_pause(error: CliError, pause: Duration) -> CliError {
    if pause < ADMIN_STALL_TIMEOUT.mul_f32(0.9) {
        return error;
    }
    let pause = pause.as_secs();
    let limit = ADMIN_STALL_TIMEOUT.as_secs();
    let cause = error.message.lines().next().unwrap_or_default();
    let message = format!("the output was not read for {pause}s, and a node ends a reader after {limit}s ({cause})");
    CliError::failed(message).with_hint("redirect the output to a file, or select fewer records with --limit")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_that_stops_at_its_limit_is_inconclusive() {
        let check =
            |is_limit_reached| check_search_complete(Some(SearchProgress { is_limit_reached, ..Default::default() }));
        assert_eq!(check(true).unwrap_err().exit, Exit::Inconclusive);
        assert_eq!(check(false), Ok(()));
    }

    #[test]
    fn an_error_after_a_long_pause_names_the_pause() {
        let error = || CliError::cannot_connect("reset").with_hint("check the port");
        assert_eq!(explain_pause(error(), Duration::from_secs(60)), error());
        let message = HintedError::from(explain_pause(error(), Duration::from_secs(400))).to_string();
        assert!(message.starts_with("the output was not read for 400s") && !message.contains("port"), "{message}");
    }
}
