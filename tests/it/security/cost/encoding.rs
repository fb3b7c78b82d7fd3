//! Builds `Records/Produce` requests that the node encodes with a schema.
//!
//! A request that is derived from the descriptors stops before the encoder, because its values are not JSON.

use dohle::grpc::admin::{ProduceRecordsRequest, RecordSchema, TopicRecord};
use prost::Message;
use serde_json::json;

use super::LENGTHS;
use super::filler::{Filler, join};
use super::node::TOPIC;

/// A schema for records with a text and a list of amounts.
pub struct Format {
    pub operation: &'static str,
    pub subject: &'static str,
    pub schema_type: &'static str,
    pub schema: &'static str,
}

pub static FORMATS: [Format; 3] = [
    Format {
        operation: "Records/Produce with Avro",
        subject: "app-avro-value",
        schema_type: "AVRO",
        schema: r#"{"type": "record", "name": "R", "fields": [{"name": "text", "type": ["null", "string"]},
            {"name": "amounts", "type": {"type": "array",
                "items": {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}}}]}"#,
    },
    Format {
        operation: "Records/Produce with Protobuf",
        subject: "app-protobuf-value",
        schema_type: "PROTOBUF",
        schema: r#"syntax = "proto3"; import "google/protobuf/struct.proto";
            message R { string text = 1; google.protobuf.ListValue amounts = 2; }"#,
    },
    Format {
        operation: "Records/Produce with JSON Schema",
        subject: "app-json-value",
        schema_type: "JSON",
        schema: r#"{"type": "object",
            "properties": {"text": {"type": "string"}, "amounts": {"type": "array", "items": {"type": "string"}}}}"#,
    },
];

pub fn find_format(operation: &str) -> Option<&'static Format> {
    FORMATS.iter().find(|format| format.operation == operation)
}

pub fn encode_request(format: &Format, filler: &mut Filler<'_>) -> Vec<u8> {
    let records = filler.list("records", |filler, path| {
        // Even as escaped control characters, a text of this length fits in a request.
        let text = filler.pad(&join(path, "text"), "paid".to_owned(), LENGTHS[2]);
        let amounts = filler.list(&join(path, "amounts"), |_, _| "19.99");
        let value = json!({ "text": text, "amounts": amounts }).to_string();
        TopicRecord { value: Some(value.into()), ..Default::default() }
    });
    let value_schema = Some(RecordSchema { subject: format.subject.to_owned(), ..Default::default() });
    ProduceRecordsRequest { topic: TOPIC.to_owned(), records, value_schema, ..Default::default() }.encode_to_vec()
}
