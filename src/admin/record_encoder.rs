//! Encodes the JSON keys and values of a `Records/Produce` call with registered schemas.
//!
//! The schemas are fetched with the caller's permissions. One job on the schema worker then parses them and encodes the
//! records, so a call that waits holds no parsed schema. The job stops early rather than exceed its budget, because a
//! valid record would otherwise be reported as invalid.

use bytes::Bytes;
use prost::Message;
use tonic::{Code, Status};

use super::record_decoder::{call_catching_panic, parse_schema};
use super::registry_client::{RegistryClient, version_path};
use crate::base::quote::shorten;
use crate::coordinator::registry::SchemaMessage;
use crate::grpc::admin::{
    ProduceRecordsRequest, ProducedRecord, ProducedRecords, RecordSchema, SchemaDependency, TopicRecord,
};
use crate::grpc::limits::MAX_ADMIN_PRODUCE_BYTES;
use crate::grpc::{join_hints, split_hints};
use crate::schema::{Budget, Schema, SchemaError, SchemaType};

/// The length of the reason why a schema or a record is invalid. A reason can quote the caller's input.
const MAX_REASON_BYTES: usize = 1024;

/// The parts of the reply that describe the encoding.
#[derive(Default)]
pub(super) struct EncodingReport {
    key_schema_id: Option<i32>,
    value_schema_id: Option<i32>,
    /// The result of the record at which the encoding stopped, if that record is invalid.
    invalid: Option<ProducedRecord>,
}

impl EncodingReport {
    /// Completes the results of the records that were encoded.
    pub fn into_reply(self, mut records: Vec<ProducedRecord>) -> ProducedRecords {
        let Self { key_schema_id, value_schema_id, invalid } = self;
        let has_invalid_record = invalid.is_some();
        records.extend(invalid);
        ProducedRecords { records, key_schema_id, value_schema_id, has_invalid_record }
    }
}

/// Replaces the JSON in the request's records with its encoding, and removes the records that were not encoded.
pub(super) async fn encode_records(
    client: &RegistryClient,
    request: &mut ProduceRecordsRequest,
) -> Result<EncodingReport, Status> {
    let keys = fetch(client, request.key_schema.take()).await?;
    let values = fetch(client, request.value_schema.take()).await?;
    let records = std::mem::take(&mut request.records);
    let cpu_clock = client.cpu_clock();
    let encode = move || {
        let mut budget = Budget::default();
        budget.start_job(cpu_clock);
        Ok(encode_within_budget(keys, values, records, &mut budget))
    };
    let result = call_catching_panic(&client.worker, &client.caller.owner(), encode).await;
    let (records, report) = result.map_err(|error| Status::invalid_argument(error.0))??;
    request.records = records;
    Ok(report)
}

/// Parses the schemas, and encodes as many of the first records as one budget allows.
fn encode_within_budget(
    keys: Option<FetchedSchema>,
    values: Option<FetchedSchema>,
    records: Vec<TopicRecord>,
    budget: &mut Budget,
) -> Result<(Vec<TopicRecord>, EncodingReport), Status> {
    let keys = keys.map(|schema| schema.parse(budget)).transpose()?;
    let values = values.map(|schema| schema.parse(budget)).transpose()?;
    let mut report = EncodingReport {
        key_schema_id: keys.as_ref().map(|encoder| encoder.id),
        value_schema_id: values.as_ref().map(|encoder| encoder.id),
        invalid: None,
    };

    let mut encoded = Vec::new();
    let mut bytes = 0;
    for mut record in records {
        // A key and a value take two operations, like the most expensive parse. Defaults can make records grow.
        if !encoded.is_empty() && (!budget.can_afford_parse() || bytes > MAX_ADMIN_PRODUCE_BYTES) {
            break;
        }
        let result = encode_part(keys.as_ref(), "key", &mut record.key, budget)
            .and_then(|()| encode_part(values.as_ref(), "value", &mut record.value, budget));
        if let Err(SchemaError(reason)) = result {
            // Patterns can use up the budget within one record, which may still fit in that of the next call.
            if !encoded.is_empty() && budget.check_request().is_err() {
                break;
            }
            check_time(budget)?;
            let partition = record.partition.unwrap_or(-1);
            report.invalid = Some(ProducedRecord { partition, offset: None, error: Some(reason) });
            break;
        }
        bytes += record.encoded_len();
        encoded.push(record);
    }
    Ok((encoded, report))
}

/// Fails the whole call if it has used too much CPU time, because that makes neither a schema nor a record invalid.
fn check_time(budget: &Budget) -> Result<(), Status> {
    budget.check_time().map_err(|error| Status::resource_exhausted(format!("cannot encode the records: {error}")))
}

/// A schema that has not been parsed yet.
struct FetchedSchema {
    id: i32,
    schema: SchemaMessage,
    dependencies: Vec<SchemaDependency>,
    message: Option<String>,
}

struct Encoder {
    id: i32,
    schema: Schema,
    /// The name of a Protobuf message.
    message: Option<String>,
}

async fn fetch(client: &RegistryClient, selector: Option<RecordSchema>) -> Result<Option<FetchedSchema>, Status> {
    let Some(RecordSchema { subject, version, id, message }) = selector else { return Ok(None) };
    let path = match id {
        None => version_path(&subject, version)?,
        Some(id) if subject.is_empty() && version.is_none() => format!("/schemas/ids/{id}"),
        Some(_) => return Err(Status::invalid_argument("an id excludes a subject and a version")),
    };
    let schema: SchemaMessage = client.get(&path).await.map_err(add_hint)?;
    let id = id.or(schema.id).ok_or_else(|| Status::internal("the schema registry returned no schema id"))?;
    if !message.is_empty() && schema.schema_type != SchemaType::Protobuf {
        let problem = format!("schema {id} has no messages, because it is not a Protobuf schema");
        return Err(Status::invalid_argument(join_hints(problem, [format!("run `dohle schema get {id}`")])));
    }
    let dependencies = Box::pin(client.resolve(&schema)).await?;
    Ok(Some(FetchedSchema { id, schema, dependencies, message: (!message.is_empty()).then_some(message) }))
}

/// Replaces the hints of a missing schema, which are meant for deleting it.
fn add_hint(status: Status) -> Status {
    if status.code() != Code::NotFound {
        return status;
    }
    Status::not_found(join_hints(split_hints(status.message()).message, ["run `dohle schema list`"]))
}

impl FetchedSchema {
    fn parse(self, budget: &mut Budget) -> Result<Encoder, Status> {
        let id = self.id;
        let result = parse_schema(&self.schema, &self.dependencies, budget);
        check_time(budget)?;
        let schema = result.map_err(|error| {
            Status::invalid_argument(format!("cannot use schema {id}: {}", shorten(&error.0, MAX_REASON_BYTES)))
        })?;
        Ok(Encoder { id, schema, message: self.message })
    }
}

/// Replaces the JSON in `data`, which is the record's `part`, with its encoding. A null stays null.
fn encode_part(
    encoder: Option<&Encoder>,
    part: &str,
    data: &mut Option<Bytes>,
    budget: &mut Budget,
) -> Result<(), SchemaError> {
    let (Some(Encoder { id, schema, message }), Some(data)) = (encoder, data) else { return Ok(()) };
    let json = str::from_utf8(data).map_err(|_| SchemaError(format!("the {part} is not UTF-8")))?;
    let encoded = schema.encode(*id, json, message.as_deref(), budget).map_err(|error| {
        SchemaError(format!("the {part} does not match schema {id}: {}", shorten(&error.0, MAX_REASON_BYTES)))
    })?;
    if encoded.len() > MAX_ADMIN_PRODUCE_BYTES {
        let size = encoded.len();
        return Err(SchemaError(format!(
            "the encoded {part} has {size} bytes; the limit is {MAX_ADMIN_PRODUCE_BYTES}"
        )));
    }
    *data = encoded.into();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_runs_out_of_time_is_not_reported_as_invalid() {
        let schema = SchemaMessage { schema: r#""string""#.to_owned(), ..Default::default() };
        let values = FetchedSchema { id: 1, schema, dependencies: Vec::new(), message: None };
        let json = format!("\"{}\"", "b".repeat(40_000));
        let record = TopicRecord { value: Some(json.into()), ..Default::default() };

        let result = encode_within_budget(None, Some(values), vec![record], &mut Budget::with_no_time());
        let status = result.err().unwrap();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().contains("seconds of CPU time"), "{status}");
    }

    #[test]
    fn a_record_for_which_no_budget_is_left_is_not_reported_as_invalid() {
        let schema = SchemaMessage {
            schema: r#"{"not":{"pattern":"a[ab]{2500}[cd]"}}"#.to_owned(),
            schema_type: SchemaType::Json,
            ..Default::default()
        };
        let values = FetchedSchema { id: 1, schema, dependencies: Vec::new(), message: None };
        let json = format!("\"{}\"", "b".repeat(20_000));
        let record = TopicRecord { value: Some(json.into()), ..Default::default() };

        let (encoded, report) =
            encode_within_budget(None, Some(values), vec![record; 2], &mut Budget::default()).unwrap();
        assert_eq!(encoded.len(), 1);
        assert_eq!(report.invalid, None);
    }
}
