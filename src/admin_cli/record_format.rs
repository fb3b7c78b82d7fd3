//! The line formats of `dohle topic produce` and `dohle topic consume`.
//!
//! In JSON, a key or value that is not valid UTF-8 is in a field whose name ends in `_base64`. A missing field is null.
//! Decoded data is in additional fields, which `produce` ignores, so a copy always has the same bytes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::ValueEnum;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::to_json;
use crate::base::error::HintedError;
use crate::cli_core::calendar::format_utc;
use crate::cli_core::console::printable;
use crate::grpc::admin::{DecodedData, RecordHeader, TopicRecord};

/// A column of the text output.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
pub(super) enum Field {
    Partition,
    Offset,
    Timestamp,
    Key,
    Headers,
    Value,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRecord {
    partition: Option<i32>,
    offset: Option<i64>,
    timestamp_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<JsonHeader>,
    #[serde(default, skip_serializing, rename = "decoded_key")]
    _decoded_key: IgnoredAny,
    #[serde(default, skip_serializing, rename = "decoded_value")]
    _decoded_value: IgnoredAny,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonHeader {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

pub(super) fn format_json(record: &TopicRecord) -> String {
    let header = |header: &RecordHeader| {
        let (value, value_base64) = encode(header.value.as_deref());
        JsonHeader { key: header.key.clone(), value, value_base64 }
    };
    let (key, key_base64) = encode(record.key.as_deref());
    let (value, value_base64) = encode(record.value.as_deref());
    let partition = record.partition;
    let offset = Some(record.offset);
    let timestamp_ms = record.timestamp_ms;
    let headers = record.headers.iter().map(header).collect();
    let json = JsonRecord {
        partition,
        offset,
        timestamp_ms,
        key,
        key_base64,
        value,
        value_base64,
        headers,
        ..Default::default()
    };
    let mut line = to_json(&json, serde_json::to_string);
    // The JSON is inserted as text, because parsing it would reorder its fields and round its numbers.
    for (name, decoded) in [("decoded_key", &record.decoded_key), ("decoded_value", &record.decoded_value)] {
        if let Some(DecodedData { schema_id, json }) = decoded {
            line.insert_str(line.len() - 1, &format!(r#","{name}":{{"schema_id":{schema_id},"json":{json}}}"#));
        }
    }
    line
}

/// Parses a line in the format of `format_json`. The offset is ignored.
pub(super) fn parse_json(line: &[u8]) -> Result<TopicRecord, HintedError> {
    let json: JsonRecord =
        serde_json::from_slice(line).map_err(|error| error.to_string().replace("at line 1 column", "at column"))?;
    let header = |it: JsonHeader| Ok(RecordHeader { key: it.key, value: decode("value", it.value, it.value_base64)? });
    Ok(TopicRecord {
        partition: json.partition,
        timestamp_ms: json.timestamp_ms,
        key: decode("key", json.key, json.key_base64)?,
        value: decode("value", json.value, json.value_base64)?,
        headers: json.headers.into_iter().map(header).collect::<Result<_, HintedError>>()?,
        ..Default::default()
    })
}

/// Returns the bytes either as text or as Base64.
fn encode(bytes: Option<&[u8]>) -> (Option<String>, Option<String>) {
    let text = bytes.and_then(|bytes| str::from_utf8(bytes).ok()).map(str::to_owned);
    let base64 = bytes.filter(|_| text.is_none()).map(|bytes| STANDARD.encode(bytes));
    (text, base64)
}

fn decode(field: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>, HintedError> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(HintedError::new(format!("{field} and {field}_base64 are both set"))),
        (None, Some(base64)) => {
            let bytes = STANDARD.decode(base64).map_err(|_| format!("{field}_base64 is not Base64"))?;
            Ok(Some(bytes.into()))
        }
        (text, None) => Ok(text.map(Bytes::from)),
    }
}

/// Formats the fields of a record, separated by tabs. A null key or value is empty. With `escapes`, the characters that
/// a terminal would interpret are escaped.
pub(super) fn format_text(record: &TopicRecord, fields: &[Field], escapes: bool) -> Vec<u8> {
    let header = |it: &RecordHeader| [it.key.as_bytes(), b"=", it.value.as_deref().unwrap_or_default()].concat();
    let content = |bytes: &Option<Bytes>, decoded: &Option<DecodedData>| {
        decoded.as_ref().map(|it| it.json.as_bytes()).or(bytes.as_deref()).unwrap_or_default().to_vec()
    };
    let column = |field: &Field| {
        let bytes = match field {
            Field::Partition => record.partition.unwrap_or_default().to_string().into_bytes(),
            Field::Offset => record.offset.to_string().into_bytes(),
            Field::Timestamp => format_utc(record.timestamp_ms.unwrap_or_default()).into_bytes(),
            Field::Key => content(&record.key, &record.decoded_key),
            Field::Headers => record.headers.iter().map(header).collect::<Vec<_>>().join(&b','),
            Field::Value => content(&record.value, &record.decoded_value),
        };
        if escapes { printable(&String::from_utf8_lossy(&bytes)).into_bytes() } else { bytes }
    };
    fields.iter().map(column).collect::<Vec<_>>().join(&b'\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_ambiguous_json() {
        for line in [r#"{"value":"a","value_base64":"YQ=="}"#, r#"{"key_base64":"!"}"#, r#"{"vaule":"a"}"#, "a", ""] {
            assert!(parse_json(line.as_bytes()).is_err(), "{line}");
        }
    }

    #[test]
    fn escapes_text_only_for_terminals() {
        let record = parse_json(br#"{"value":"\u001b[2J","headers":[{"key":"a","value":"1"},{"key":"b"}]}"#).unwrap();
        let fields = [Field::Key, Field::Headers, Field::Value];
        assert_eq!(format_text(&record, &fields, false), b"\ta=1,b=\t\x1b[2J");
        assert_eq!(format_text(&record, &fields, true), b"\ta=1,b=\t\\u{1b}[2J");
    }
}
