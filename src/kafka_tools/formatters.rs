//! The output formats of `kafka-console-consumer`, which are named after the Java classes that they replace.

use std::fmt::Write;

use bytes::Bytes;
use serde_json::json;

use super::properties::Properties;
use crate::base::ids::PartitionIndex;
use crate::cli_core::error::CliError;
use crate::client::ConsumedRecord;
use crate::kafka_wire::internal_topics::consumer_offsets::OffsetsRecord;
use crate::kafka_wire::internal_topics::consumer_offsets::offset_commit::{OffsetCommitKey, OffsetCommitValue};
use crate::record::Record;

const DEFAULT: &str = "org.apache.kafka.tools.consumer.DefaultMessageFormatter";
const LEGACY_DEFAULT: &str = "kafka.tools.DefaultMessageFormatter";

pub(super) enum Formatter {
    Default(Columns),
    /// Offset commits as JSON objects without line breaks, as Kafka 4 prints them.
    Offsets,
    /// Offset commits as lines of text, as Kafka 3 printed them.
    LegacyOffsets,
}

/// The settings of the default formatter.
pub(super) struct Columns {
    /// Whether to print the timestamp, partition, offset, headers, key and value.
    is_printed: [bool; 6],
    key_separator: String,
    line_separator: String,
    headers_separator: String,
    null_literal: String,
}

impl Formatter {
    pub(super) fn new(class: Option<&str>, mut properties: Properties) -> Result<Self, CliError> {
        let formatter = match class.unwrap_or(DEFAULT) {
            DEFAULT | LEGACY_DEFAULT => Self::Default(Columns::new(&mut properties)?),
            "org.apache.kafka.tools.consumer.OffsetsMessageFormatter" => Self::Offsets,
            "kafka.coordinator.group.GroupMetadataManager$OffsetsMessageFormatter" => Self::LegacyOffsets,
            class => return Err(CliError::usage(format!("unsupported formatter {class:?}"))),
        };
        properties.finish().map(|()| formatter)
    }

    /// Formats a record. The offsets formatters return nothing for a record that is not an offset commit.
    pub(super) fn format(&self, partition: PartitionIndex, consumed: &ConsumedRecord) -> Result<Vec<u8>, CliError> {
        let record = &consumed.record;
        let text = match self {
            Self::Default(columns) => return Ok(columns.format(partition, consumed)),
            Self::Offsets => decode_commit(record)?.map(|(key, value)| format_json(record, &key, value)),
            Self::LegacyOffsets => decode_commit(record)?.map(|(key, value)| format_legacy(&key, value)),
        };
        Ok(text.unwrap_or_default().into_bytes())
    }
}

impl Columns {
    fn new(properties: &mut Properties) -> Result<Self, CliError> {
        let mut is_printed = [false; 6];
        let names = ["timestamp", "partition", "offset", "headers", "key", "value"];
        for (is_printed, name) in is_printed.iter_mut().zip(names) {
            *is_printed = properties.take_bool(&format!("print.{name}"), name == "value")?;
        }
        let mut text = |key: &str, default: &str| properties.take_text(key).unwrap_or_else(|| default.to_owned());
        Ok(Self {
            is_printed,
            key_separator: text("key.separator", "\t"),
            line_separator: text("line.separator", "\n"),
            headers_separator: text("headers.separator", ","),
            null_literal: text("null.literal", "null"),
        })
    }

    fn format(&self, partition: PartitionIndex, consumed: &ConsumedRecord) -> Vec<u8> {
        let ConsumedRecord { record, has_append_time, .. } = consumed;
        let or_null = |bytes: &Option<Bytes>| bytes.as_deref().unwrap_or(self.null_literal.as_bytes()).to_vec();
        let headers = record.headers.clone().map(|it| [&it.key[..], b":", &or_null(&it.value)[..]].concat());
        let headers: Vec<_> = headers.collect();
        let time_type = if *has_append_time { "LogAppendTime" } else { "CreateTime" };
        let columns = [
            format!("{time_type}:{}", record.timestamp.0).into_bytes(),
            format!("Partition:{partition}").into_bytes(),
            format!("Offset:{}", record.offset).into_bytes(),
            if headers.is_empty() { b"NO_HEADERS".to_vec() } else { headers.join(self.headers_separator.as_bytes()) },
            or_null(&record.key),
            or_null(&record.value),
        ];
        let printed = columns.into_iter().zip(self.is_printed).filter(|(_, is_printed)| *is_printed);
        let printed: Vec<_> = printed.map(|(column, _)| column).collect();
        let mut line = printed.join(self.key_separator.as_bytes());
        if !printed.is_empty() {
            line.extend(self.line_separator.as_bytes());
        }
        line
    }
}

fn decode_commit(record: &Record) -> Result<Option<(OffsetCommitKey, Option<OffsetCommitValue>)>, CliError> {
    let Some(key) = record.key.clone() else { return Ok(None) };
    match OffsetsRecord::decode(key, record.value.clone()) {
        Ok(Some(OffsetsRecord::OffsetCommit(key, value))) => Ok(Some((key, value))),
        Ok(_) => Ok(None),
        Err(error) => {
            Err(CliError::failed(format!("failed to decode the record at offset {}: {error}", record.offset)))
        }
    }
}

fn format_json(record: &Record, key: &OffsetCommitKey, value: Option<OffsetCommitValue>) -> String {
    // The key starts with the record's type, and the value with its version.
    let prefix =
        |bytes: &Option<Bytes>| bytes.as_deref().and_then(<[u8]>::first_chunk).map(|it| i16::from_be_bytes(*it));
    let kind = prefix(&record.key).unwrap_or_default();
    let version = prefix(&record.value).unwrap_or_default();
    let value = value.map_or("null".to_owned(), |value| {
        let mut data = format!(r#""offset":{}"#, value.offset);
        // Writing to a `String` cannot fail.
        if version >= 3 {
            let _ = write!(data, r#","leaderEpoch":{}"#, value.leader_epoch);
        }
        let _ = write!(data, r#","metadata":{}"#, json!(value.metadata.as_str()));
        let _ = write!(data, r#","commitTimestamp":{}"#, value.commit_timestamp);
        if version == 1 {
            let _ = write!(data, r#","expireTimestamp":{}"#, value.expire_timestamp);
        }
        if !value.topic_id.is_zero() {
            let _ = write!(data, r#","topicId":"{}""#, value.topic_id);
        }
        format!(r#"{{"version":{version},"data":{{{data}}}}}"#)
    });
    let group = json!(key.group.as_str());
    let topic = json!(key.topic.as_str());
    let key = format!(r#"{{"group":{group},"topic":{topic},"partition":{}}}"#, key.partition);
    format!(r#"{{"key":{{"type":{kind},"data":{key}}},"value":{value}}}"#)
}

fn format_legacy(key: &OffsetCommitKey, value: Option<OffsetCommitValue>) -> String {
    let value = value.map_or("NULL".to_owned(), |value| {
        let OffsetCommitValue { offset, leader_epoch, metadata, commit_timestamp, expire_timestamp, .. } = value;
        let epoch = if leader_epoch < 0 { "Optional.empty".to_owned() } else { format!("Optional[{leader_epoch}]") };
        let expiry = if expire_timestamp < 0 { "None".to_owned() } else { format!("Some({expire_timestamp})") };
        format!(
            "OffsetAndMetadata(offset={offset}, leaderEpoch={epoch}, metadata={metadata}, \
             commitTimestamp={commit_timestamp}, expireTimestamp={expiry})"
        )
    });
    format!("[{},{},{}]::{value}\n", key.group, key.topic, key.partition)
}
