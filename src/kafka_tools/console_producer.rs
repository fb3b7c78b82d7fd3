//! `kafka-console-producer`, which writes each line of standard input to a topic.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;

use super::command::run_tool;
use super::connection::ConnectionArgs;
use super::properties::Properties;
use crate::base::World;
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::console::{Console, Exit};
use crate::cli_core::error::CliError;
use crate::client::{JAVA_BATCH_BYTES, NewRecord, ProducerOptions, RecordWriter, WriteSettings};
use crate::grpc::limits::MAX_ADMIN_PRODUCE_RECORDS;
use crate::host;
use crate::kafka_wire::Text;
use crate::record::Codec;

/// How long to wait for the topic. This is the default `max.block.ms` of Java's producer.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(60);

/// Write each line of standard input to a topic
#[derive(Parser)]
#[command(
    name = "kafka-console-producer",
    after_help = "\
Client properties: acks, compression.type, batch.size, request.timeout.ms, delivery.timeout.ms, client.id,
  security.protocol, ssl.* and sasl.*. The tool waits for acknowledgements, so acks must be 1 or all.
Reader properties: parse.key, key.separator, parse.headers, headers.delimiter, headers.separator,
  headers.key.separator, null.marker and ignore.error.

Examples:
  kafka-console-producer --bootstrap-server localhost:9092 --topic orders
  kafka-console-producer --bootstrap-server localhost:9092 --topic orders \\
    --reader-property parse.key=true --reader-property key.separator=,"
)]
struct Flags {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Name of the topic
    #[arg(long)]
    topic: String,
    /// Older name of --command-config
    #[arg(long = "producer.config", value_name = "FILE", conflicts_with = "command_config")]
    producer_config: Option<PathBuf>,
    /// Set a client property (repeatable)
    #[arg(long, visible_alias = "producer-property", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    command_property: Vec<(String, String)>,
    /// Set a property of the line reader (repeatable)
    #[arg(long, visible_alias = "property", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    reader_property: Vec<(String, String)>,
    /// File with properties of the line reader
    #[arg(long, value_name = "FILE")]
    reader_config: Option<PathBuf>,
    /// Set the acks property
    #[arg(long, value_name = "ACKS", allow_negative_numbers = true)]
    request_required_acks: Option<String>,
    /// Compress with none, gzip, snappy, lz4 or zstd; gzip if the flag has no value
    #[arg(long, value_name = "CODEC", num_args = 0..=1, default_missing_value = "gzip")]
    compression_codec: Option<String>,
    /// Set the batch.size property
    #[arg(long, value_name = "BYTES")]
    batch_size: Option<String>,
    /// Set the request.timeout.ms property
    #[arg(long, value_name = "MS")]
    request_timeout_ms: Option<String>,
    /// Wait for each record to be acknowledged before sending the next
    #[arg(long)]
    sync: bool,
}

pub(super) fn run(arguments: &[String], world: &World, console: &mut Console) -> Exit {
    run_tool(arguments, console, async |flags: Flags, console| produce(&flags, world, console).await)
}

async fn produce(flags: &Flags, world: &World, console: &mut Console) -> Result<(), CliError> {
    let parser = LineParser::new(Properties::load(flags.reader_config.as_deref(), &flags.reader_property, world)?)?;
    let file = flags.producer_config.as_deref().or(flags.connection.command_config.as_deref());
    let mut properties = Properties::load(file, &flags.command_property, world)?;
    let (options, settings) = producer_settings(flags, &mut properties)?;
    let properties = properties.into_connection()?;
    let cluster = flags.connection.connect_with(&properties, "console-producer", world, console).await?;
    let writer = RecordWriter::new(&cluster, options, settings, world.entropy.next_u64());

    let read_failure = |error| CliError::failed(format!("failed to read standard input: {error}"));
    let max_lines = if flags.sync { 1 } else { MAX_ADMIN_PRODUCE_RECORDS };
    let mut input = host::stdin_line_batches(max_lines).map_err(read_failure)?;
    let name = Text::from(flags.topic.as_str());
    let mut line_number = 0;
    loop {
        if host::is_interactive() {
            console.print(">");
        }
        let Some(lines) = input.recv().await else { return Ok(()) };
        let topic = cluster.wait_for_topic(&name, true, TOPIC_TIMEOUT).await?;
        let mut records = Vec::new();
        // The lines before an invalid one are still written.
        let parsed = lines.map_err(read_failure)?.into_iter().try_for_each(|mut line| {
            line_number += 1;
            line.pop_if(|last| *last == b'\r');
            let record = parser.parse(line.into(), line_number)?;
            records.push((writer.choose_partition(&topic, &record), record));
            Ok::<_, CliError>(())
        });
        writer.write(&name, records).await.into_iter().try_for_each(|result| result.map(drop))?;
        parsed?;
    }
}

fn producer_settings(flags: &Flags, properties: &mut Properties) -> Result<(ProducerOptions, WriteSettings), CliError> {
    properties.set("acks", flags.request_required_acks.as_ref());
    properties.set("compression.type", flags.compression_codec.as_ref());
    properties.set("batch.size", flags.batch_size.as_ref());
    properties.set("request.timeout.ms", flags.request_timeout_ms.as_ref());
    let millis = |text: &str| text.parse::<u32>().ok().filter(|ms| *ms > 0).map(|ms| Duration::from_millis(ms.into()));
    let defaults = ProducerOptions::default();
    let options = ProducerOptions {
        delivery_timeout: properties.take("delivery.timeout.ms", millis)?.unwrap_or(defaults.delivery_timeout),
        request_timeout: properties.take("request.timeout.ms", millis)?.unwrap_or(defaults.request_timeout),
        batch_bytes: properties.take("batch.size", |text| text.parse().ok())?.unwrap_or(JAVA_BATCH_BYTES),
    };
    let waits_for_isr = properties.take("acks", |text| match text {
        "all" | "-1" => Some(true),
        "1" => Some(false),
        _ => None,
    })?;
    let codec = properties.take("compression.type", |text| match text {
        "none" => Some(Codec::None),
        "gzip" => Some(Codec::Gzip),
        "snappy" => Some(Codec::Snappy),
        "lz4" => Some(Codec::Lz4),
        "zstd" => Some(Codec::Zstd),
        _ => None,
    })?;
    Ok((options, WriteSettings { waits_for_isr: waits_for_isr.unwrap_or(true), codec: codec.unwrap_or(Codec::None) }))
}

/// Splits a line into headers, a key and a value.
struct LineParser {
    /// The text that ends the headers, if lines have headers.
    headers_delimiter: Option<String>,
    headers_separator: String,
    headers_key_separator: String,
    /// The text that ends the key, if lines have keys.
    key_separator: Option<String>,
    null_marker: Option<String>,
    /// Whether a missing separator means that the field is absent, instead of being an error.
    ignores_errors: bool,
}

impl LineParser {
    fn new(mut properties: Properties) -> Result<Self, CliError> {
        let has_headers = properties.take_bool("parse.headers", false)?;
        let has_key = properties.take_bool("parse.key", false)?;
        let mut separator = |key: &str, default: &str| match properties.take_text(key) {
            Some(text) if text.is_empty() => Err(CliError::usage(format!("{key} must not be empty"))),
            text => Ok(text.unwrap_or_else(|| default.to_owned())),
        };
        let parser = Self {
            headers_delimiter: has_headers.then_some(separator("headers.delimiter", "\t")?),
            headers_separator: separator("headers.separator", ",")?,
            headers_key_separator: separator("headers.key.separator", ":")?,
            key_separator: has_key.then_some(separator("key.separator", "\t")?),
            null_marker: properties.take_text("null.marker"),
            ignores_errors: properties.take_bool("ignore.error", false)?,
        };
        properties.finish().map(|()| parser)
    }

    fn parse(&self, line: Bytes, number: u64) -> Result<NewRecord, CliError> {
        let mut rest = line.clone();
        let take = |text: &mut Bytes, separator: Option<&String>, name: &str| {
            let field = separator.map(|separator| split_off_field(text, separator));
            if field == Some(None) && !self.ignores_errors {
                let line = String::from_utf8_lossy(&line);
                return Err(CliError::failed(format!("No {name} found on line number {number}: '{line}'")));
            }
            Ok(field.flatten())
        };
        let not_null = |field: &Bytes| self.null_marker.as_ref().is_none_or(|marker| field != marker.as_bytes());
        let mut pairs = take(&mut rest, self.headers_delimiter.as_ref(), "headers delimiter")?.filter(not_null);
        let key = take(&mut rest, self.key_separator.as_ref(), "key separator")?.filter(not_null);
        let mut headers = Vec::new();
        while let Some(remaining) = pairs.as_mut().filter(|remaining| !remaining.is_empty()) {
            let mut pair =
                split_off_field(remaining, &self.headers_separator).unwrap_or_else(|| std::mem::take(remaining));
            let (key, value) = match take(&mut pair, Some(&self.headers_key_separator), "header key separator")? {
                Some(key) => (key, Some(pair).filter(not_null)),
                None => (pair, None),
            };
            headers.push((String::from_utf8_lossy(&key).into_owned(), value));
        }
        Ok(NewRecord { timestamp: None, key, value: Some(rest).filter(not_null), headers })
    }
}

/// Removes the text up to and including the first `separator`, and returns it without the separator.
fn split_off_field(text: &mut Bytes, separator: &str) -> Option<Bytes> {
    let at = text.windows(separator.len()).position(|window| window == separator.as_bytes())?;
    Some(text.split_to(at + separator.len()).slice(..at))
}
