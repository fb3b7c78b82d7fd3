//! Converts records to and from Protobuf's canonical JSON form.
//!
//! A record starts with the path of its message in the schema: a count and that many indexes, all as zigzag varints.
//! A count of zero stands for the first message.

use std::io;

use prost::Message as _;
use prost::encoding::{decode_varint, encode_varint};
use prost_reflect::prost_types::Any;
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage, Value};

use super::bounds::{MESSAGE_COST, VALUE_COST};
use super::compatibility::local_name;
use super::{Budget, Result, bounds, ensure, invalid};
use crate::schema::limits::MAX_DECODED_RECORD_BYTES;

/// Maximum nesting of the JSON of a record. The deserializer needs several large stack frames for each level.
const MAX_JSON_NESTING: usize = 64;

const INVALID_INDEX: &str = "the record's message index is invalid";

pub(super) fn decode(file: &FileDescriptor, mut payload: &[u8], budget: &mut Budget) -> Result<String> {
    let message = read_path(file, &mut payload, budget)?;
    let message = decode_message(message, payload, 0, budget)?;
    let mut output = BoundedOutput(Vec::new());
    let written = serde_json::to_writer(&mut output, &message);
    budget.spend_on_output(output.0.len());
    written.map_err(invalid)?;
    String::from_utf8(output.0).map_err(invalid)
}

fn read_path(file: &FileDescriptor, payload: &mut &[u8], budget: &mut Budget) -> Result<MessageDescriptor> {
    let count = read_index(payload)?;
    let first_index = if count == 0 { 0 } else { read_index(payload)? };
    let first = select_message(file.messages(), first_index, budget)?;
    (1..count).try_fold(first, |parent, _| select_message(parent.child_messages(), read_index(payload)?, budget))
}

fn read_index(payload: &mut &[u8]) -> Result<usize> {
    let zigzag = decode_varint(payload).ok().filter(|it| it % 2 == 0);
    zigzag.and_then(|it| usize::try_from(it / 2).ok()).ok_or_else(|| invalid(INVALID_INDEX))
}

fn select_message(
    mut messages: impl ExactSizeIterator<Item = MessageDescriptor>,
    index: usize,
    budget: &mut Budget,
) -> Result<MessageDescriptor> {
    // The iterator looks up each message that it skips.
    budget.spend(index.min(messages.len()))?;
    messages.nth(index).ok_or_else(|| invalid(INVALID_INDEX))
}

fn decode_message(
    message: MessageDescriptor,
    data: &[u8],
    depth: usize,
    budget: &mut Budget,
) -> Result<DynamicMessage> {
    bounds::check_encoded(Some(&message), &mut &*data, depth, false, budget)?;
    let message = DynamicMessage::decode(message, data).map_err(invalid)?;
    check_well_known_types(&message, depth, budget)?;
    Ok(message)
}

/// Checks the bytes that the JSON serializer will decode without limits. It reads a well-known type with Google's
/// definition, even if the schema has its own, and ignores any other fields.
fn check_well_known_types(message: &DynamicMessage, depth: usize, budget: &mut Budget) -> Result<()> {
    let descriptor = message.descriptor();
    if descriptor.full_name() == "google.protobuf.Any" {
        let any: Any = message.transcode_to().map_err(invalid)?;
        budget.spend(any.value.len() / 8)?;
        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        // The pool ignores a leading dot, but the serializer would then not recognize a well-known type.
        let content = descriptor.parent_pool().get_message_by_name(name).filter(|it| it.full_name() == name);
        let content =
            content.ok_or_else(|| invalid(format!("the schema does not define {name:?}, which an Any holds")))?;
        return decode_message(content, &any.value, depth + 1, budget).map(drop);
    }
    if matches!(descriptor.full_name().strip_prefix("google.protobuf."), Some("Struct" | "Value" | "ListValue"))
        && let Some(standard) = find_replaced_message(&descriptor)
    {
        return bounds::check_encoded(Some(&standard), &mut &*message.encode_to_vec(), depth, false, budget);
    }
    nested_messages(message).try_for_each(|it| check_well_known_types(it, depth + 1, budget))
}

/// Returns Google's definition of a message that the schema defines itself.
fn find_replaced_message(message: &MessageDescriptor) -> Option<MessageDescriptor> {
    if !message.full_name().starts_with("google.protobuf.") {
        return None;
    }
    let standard = DescriptorPool::global().get_message_by_name(message.full_name())?;
    (standard.parent_file().name() != message.parent_file().name()).then_some(standard)
}

struct BoundedOutput(Vec<u8>);

impl io::Write for BoundedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > MAX_DECODED_RECORD_BYTES {
            return Err(io::Error::other(format!("the record's JSON exceeds {MAX_DECODED_RECORD_BYTES} bytes")));
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// `name` selects a message, with or without its package.
pub(super) fn encode(
    file: &FileDescriptor,
    json: &str,
    name: Option<&str>,
    output: &mut Vec<u8>,
    budget: &mut Budget,
) -> Result<()> {
    charge_for_json(file, json, budget)?;
    let mut messages = file.parent_pool().all_messages().filter(|it| it.parent_file() == *file && !it.is_map_entry());
    let message = messages.find(|it| name.is_none_or(|name| name == it.full_name() || name == local_name(it)));
    let message = message.ok_or_else(|| match name {
        Some(name) => invalid(format!("the schema has no message named '{name}'")),
        None => invalid("the schema has no messages"),
    })?;
    let ancestors = std::iter::successors(Some(message.clone()), MessageDescriptor::parent_message);
    let mut path: Vec<_> = ancestors.filter_map(|it| it.path().last().copied()).collect();
    if path == [0] {
        path.clear();
    }
    encode_varint(2 * path.len() as u64, output);
    path.iter().rev().for_each(|index| encode_varint(2 * u64::from(index.unsigned_abs()), output));

    let mut deserializer = serde_json::Deserializer::from_str(json);
    let value = DynamicMessage::deserialize(message, &mut deserializer).map_err(|error| name_field(json, &error))?;
    deserializer.end().map_err(invalid)?;
    check_required_fields(&value)?;
    value.encode(output).map_err(invalid)
}

/// Charges for converting `json` before `prost-reflect` sees it. Each value and each message takes as much memory as in
/// decoding. For each value, the conversion may also visit all fields of its message, and each enclosing message
/// measures the value again. Both search the message's extensions one by one.
fn charge_for_json(file: &FileDescriptor, json: &str, budget: &mut Budget) -> Result<()> {
    let mut max_fields = 0;
    let mut max_extensions = 0;
    for message in file.parent_pool().all_messages() {
        budget.spend(1)?;
        max_fields = max_fields.max(message.fields().len());
        max_extensions = max_extensions.max(message.extensions().len());

        // The deserializer would decode the bytes of a JSON string with the schema's definition, without any limit.
        let is_googles = find_replaced_message(&message).is_none();
        ensure(is_googles, || format!("the schema must import {} instead of defining it", message.full_name()))?;
    }

    // Inside a `Struct`, even a number becomes a message.
    let has_structs = file.parent_pool().get_message_by_name("google.protobuf.Value").is_some();
    let value_cost = if has_structs { MESSAGE_COST } else { VALUE_COST };
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    for byte in json.bytes() {
        in_string ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        let memory_cost = match byte {
            b',' if in_string => {
                budget.spend(VALUE_COST)?; // a `FieldMask` is split at its commas
                continue;
            }
            _ if in_string => continue,
            b'{' => MESSAGE_COST,
            b'[' | b']' | b'}' | b',' => value_cost,
            _ => continue,
        };
        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        ensure(depth <= MAX_JSON_NESTING, || bounds::too_deep(MAX_JSON_NESTING))?;

        let extension_visits = bounds::count_extension_visits(max_extensions, depth);
        budget.spend(memory_cost + (depth + max_fields + extension_visits) / 16)?;
    }
    Ok(())
}

/// Adds the last field name before the position of an error, because `prost-reflect` reports only the position.
fn name_field(json: &str, error: &serde_json::Error) -> crate::schema::SchemaError {
    let before = json.lines().nth(error.line().saturating_sub(1)).and_then(|line| line.get(..error.column()));
    match before.and_then(|text| text.rsplit_once("\":")?.0.rsplit_once('"')) {
        Some((_, field)) => invalid(format!("near field '{field}', {error}")),
        None => invalid(error),
    }
}

/// Rejects a message that consumers would fail to parse.
fn check_required_fields(message: &DynamicMessage) -> Result<()> {
    for field in message.descriptor().fields().filter(|it| it.cardinality() == prost_reflect::Cardinality::Required) {
        ensure(message.has_field(&field), || format!("the required field '{}' is missing", field.full_name()))?;
    }
    nested_messages(message).try_for_each(check_required_fields)
}

fn nested_messages(message: &DynamicMessage) -> impl Iterator<Item = &DynamicMessage> {
    let values = message.fields().map(|it| it.1).chain(message.extensions().map(|it| it.1));
    let items = values.flat_map(|value| {
        let entries = value.as_map().into_iter().flat_map(|it| it.values());
        value.as_list().unwrap_or(std::slice::from_ref(value)).iter().chain(entries)
    });
    items.filter_map(Value::as_message)
}
