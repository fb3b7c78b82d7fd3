//! `kafka-console-consumer`, which prints the records of a topic until it is stopped.
//!
//! Without `--group`, the tool reads all partitions itself. Kafka's tool would create a group with a random name.

use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use clap::Parser;
use tokio::time::timeout;

use super::command::run_tool;
use super::connection::ConnectionArgs;
use super::formatters::Formatter;
use super::properties::Properties;
use crate::base::World;
use crate::base::error::HintedError;
use crate::base::ids::{Offset, PartitionIndex};
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::console::{Console, Exit};
use crate::cli_core::error::CliError;
use crate::client::{ReadOptions, StartPosition, TopicReader};
use crate::host;
use crate::kafka_wire::Text;

const EARLIEST: StartPosition = StartPosition::Offset(Offset(0));
const LATEST: StartPosition = StartPosition::BeforeEnd(0);

/// Print the records of a topic
#[derive(Parser)]
#[command(
    name = "kafka-console-consumer",
    after_help = "\
Client properties: group.id, auto.offset.reset, isolation.level, allow.auto.create.topics, exclude.internal.topics,
  client.id, security.protocol, ssl.* and sasl.*.
Formatter properties: print.timestamp, print.partition, print.offset, print.headers, print.key, print.value,
  key.separator, line.separator, headers.separator and null.literal.

A pipe accepts more records than its reader may use, so with --group, use --max-messages instead of `| head`.

Examples:
  kafka-console-consumer --bootstrap-server localhost:9092 --topic orders --from-beginning
  kafka-console-consumer --bootstrap-server localhost:9092 --topic orders --group billing \\
    --formatter-property print.key=true"
)]
struct Flags {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Name of the topic
    #[arg(long)]
    topic: String,
    /// Start at the oldest record, unless the group has a committed offset
    #[arg(long)]
    from_beginning: bool,
    /// Join this consumer group, and commit the printed records
    #[arg(long)]
    group: Option<String>,
    /// Read only this partition
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Start the partition at `earliest`, `latest` or an offset
    #[arg(long, requires = "partition", conflicts_with = "from_beginning", value_parser = parse_offset)]
    offset: Option<StartPosition>,
    /// Exit after this many records
    #[arg(long, value_name = "N")]
    max_messages: Option<u64>,
    /// Exit if no record arrives for this long
    #[arg(long, value_name = "MS")]
    timeout_ms: Option<u32>,
    /// Read with read_committed or read_uncommitted [default: read_uncommitted]
    #[arg(long, value_name = "LEVEL")]
    isolation_level: Option<String>,
    /// Java class name of DefaultMessageFormatter or OffsetsMessageFormatter
    #[arg(long, value_name = "CLASS")]
    formatter: Option<String>,
    /// Set a property of the formatter (repeatable)
    #[arg(long, visible_alias = "property", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    formatter_property: Vec<(String, String)>,
    /// File with properties of the formatter
    #[arg(long, value_name = "FILE")]
    formatter_config: Option<PathBuf>,
    /// Older name of --command-config
    #[arg(long = "consumer.config", value_name = "FILE", conflicts_with = "command_config")]
    consumer_config: Option<PathBuf>,
    /// Set a client property (repeatable)
    #[arg(long, visible_alias = "consumer-property", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    command_property: Vec<(String, String)>,
}

fn parse_offset(text: &str) -> Result<StartPosition, HintedError> {
    match (text.to_ascii_lowercase().as_str(), text.parse::<i64>()) {
        ("earliest", _) => Ok(EARLIEST),
        ("latest", _) => Ok(LATEST),
        (_, Ok(offset @ 0..)) => Ok(StartPosition::Offset(Offset(offset))),
        _ => Err(HintedError::new("expected earliest, latest or an offset")),
    }
}

pub(super) fn run(arguments: &[String], world: &World, console: &mut Console) -> Exit {
    run_tool(arguments, console, async |flags: Flags, console| Box::pin(consume(&flags, world, console)).await)
}

async fn consume(flags: &Flags, world: &World, console: &mut Console) -> Result<(), CliError> {
    let properties = Properties::load(flags.formatter_config.as_deref(), &flags.formatter_property, world)?;
    let formatter = Formatter::new(flags.formatter.as_deref(), properties)?;
    let file = flags.consumer_config.as_deref().or(flags.connection.command_config.as_deref());
    let mut properties = Properties::load(file, &flags.command_property, world)?;
    let options = read_options(flags, &mut properties)?;
    let properties = properties.into_connection()?;
    let cluster = flags.connection.connect_with(&properties, "console-consumer", world, console).await?;
    let mut reader = TopicReader::open(&cluster, options).await?;
    let mut count = 0;
    let result = print_records(&mut reader, &formatter, flags, &mut count, console).await;
    reader.close().await;
    console.eprintln(&format!("Processed a total of {count} messages"));
    result
}

fn read_options(flags: &Flags, properties: &mut Properties) -> Result<ReadOptions, CliError> {
    properties.set("group.id", flags.group.as_ref());
    properties.set("isolation.level", flags.isolation_level.as_ref());
    let group = properties.take("group.id", |text| (!text.is_empty()).then(|| Text::from(text)))?;
    if group.is_some() && flags.partition.is_some() {
        return Err(CliError::usage("a group and --partition cannot be used together"));
    }
    let reset = properties.take("auto.offset.reset", |text| match text {
        "earliest" => Some(EARLIEST),
        "latest" if !flags.from_beginning => Some(LATEST),
        _ => None,
    })?;
    let is_read_committed = properties.take("isolation.level", |text| match text {
        "read_committed" => Some(true),
        "read_uncommitted" => Some(false),
        _ => None,
    })?;
    // This property never applies to a topic that is named explicitly.
    properties.take_bool("exclude.internal.topics", true)?;
    Ok(ReadOptions {
        topic: Text::from(flags.topic.as_str()),
        partitions: flags.partition.map(PartitionIndex).into_iter().collect(),
        start: flags.offset.or(reset).unwrap_or(if flags.from_beginning { EARLIEST } else { LATEST }),
        group,
        commits_start: true,
        follow: true,
        is_read_committed: is_read_committed.unwrap_or(false),
        max_records: flags.max_messages,
        auto_create: properties.take_bool("allow.auto.create.topics", true)?,
    })
}

/// Prints and commits records until a limit is reached, a signal arrives or standard output is closed.
async fn print_records(
    reader: &mut TopicReader,
    formatter: &Formatter,
    flags: &Flags,
    count: &mut usize,
    console: &mut Console,
) -> Result<(), CliError> {
    let max_wait = flags.timeout_ms.map_or(Duration::MAX, |ms| Duration::from_millis(ms.into()));
    let mut stop = pin!(host::wait_for_stop_signal());
    loop {
        let next = tokio::select! {
            biased;
            _ = &mut stop => return Ok(()),
            next = timeout(max_wait, Box::pin(reader.next())) => next,
        };
        // Kafka's tool also exits with status 0 after the timeout.
        let Some(chunk) = next.unwrap_or(Ok(None))? else { return Ok(()) };
        let mut text = Vec::new();
        for record in &chunk.records {
            text.extend(formatter.format(chunk.partition, record)?);
        }
        match console.out.write_all(&text).and_then(|()| console.out.flush()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            result => result.map_err(|error| CliError::failed(format!("failed to write standard output: {error}")))?,
        }
        *count += chunk.records.len();
        if !reader.commit().await? {
            console.eprintln("warning: the group has rebalanced, and may receive some records again");
        }
    }
}
