//! Builds admin requests from the Protobuf descriptors, and sends them with gRPC-Web.

use dohle::grpc::ADMIN_DESCRIPTORS;
use dohle::grpc::admin::ProducedRecords;
use prost::Message;
use prost::encoding::encode_varint;
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

use super::encoding::{FORMATS, encode_request, find_format};
use super::filler::{Filler, Selection, join};
use super::node::{LockedNode, User};
use super::{LENGTHS, Operation, Outcome, Reply, Request, values};

const PERMISSION_DENIED: &str = "7";

// Protobuf's wire types.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

pub struct Rpc {
    name: String,
    method: MethodDescriptor,
}

/// Returns every method of every service of the admin port.
pub fn operations() -> Vec<Rpc> {
    let descriptor_sets = [
        ADMIN_DESCRIPTORS,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let mut operations: Vec<Rpc> = Vec::new();
    for descriptors in descriptor_sets {
        let pool = DescriptorPool::decode(descriptors).unwrap();
        for service in pool.services() {
            let prefix = service.full_name().trim_start_matches("dohle.admin.v1.");
            let rpcs = service.methods().map(|method| Rpc { name: format!("{prefix}/{}", method.name()), method });
            operations.extend(rpcs);
        }
    }

    // These come first, because other operations may leave the registry unable to accept their schemas.
    let produce = operations.iter().find(|rpc| rpc.name == "Records/Produce").unwrap().method.clone();
    let encoding = FORMATS.iter().map(|format| Rpc { name: format.operation.to_owned(), method: produce.clone() });
    encoding.chain(operations).collect()
}

impl Operation for Rpc {
    fn name(&self) -> &str {
        &self.name
    }

    fn encode(&self, filler: &mut Filler<'_>) -> Request {
        let target = format!("/{}/{}", self.method.parent_service().full_name(), self.method.name());
        let message = match find_format(&self.name) {
            Some(format) => encode_request(format, filler),
            None => encode_message(filler, "", &self.method.input()),
        };
        Request { target, body: frame(&message) }
    }

    fn send(&self, node: &mut LockedNode, user: User, request: &Request) -> Reply {
        // The other streams only continue if their request sets `follow`.
        let is_endless = self.name == "grpc.health.v1.Health/Watch";
        let Some(response) = node.call_admin(user, request, is_endless) else { return Reply::CLOSED };

        // The status is in the head if there is no message, and otherwise in the last frame.
        let mut headers = response.head.clone();
        let mut has_invalid_record = false;
        let mut frames = if headers.contains("application/grpc") { &response.body[..] } else { &[] };
        while let Some((&[flags, a, b, c, d], rest)) = frames.split_first_chunk::<5>() {
            let Some((payload, rest)) = rest.split_at_checked(u32::from_be_bytes([a, b, c, d]) as usize) else { break };
            if flags == 0x80 {
                headers += &String::from_utf8_lossy(payload);
            } else if find_format(&self.name).is_some() {
                has_invalid_record = ProducedRecords::decode(payload).unwrap().has_invalid_record;
            }
            frames = rest;
        }
        let header = |name: &str| headers.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let outcome = match header("grpc-status:") {
            Some("0") if !has_invalid_record => Outcome::Accepted,
            Some(PERMISSION_DENIED) => Outcome::Denied,
            _ => Outcome::Rejected,
        };
        let message = header("grpc-message:").unwrap_or("");
        Reply { outcome, longest_error_bytes: message.len() - 2 * message.matches('%').count() }
    }
}

/// Prefixes a message with gRPC's flags and length.
pub fn frame(message: &[u8]) -> Vec<u8> {
    [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

fn encode_message(filler: &mut Filler<'_>, path: &str, message: &MessageDescriptor) -> Vec<u8> {
    assert!(path.len() < 1_000, "a recursive message has no limit to fill: {path}");
    let mut bytes = Vec::new();
    if filler.is_blank {
        return bytes;
    }
    for field in message.fields() {
        let field_path = join(path, field.name());
        if field.is_list() || field.is_map() {
            bytes.extend(filler.list(&field_path, |filler, path| encode_field(filler, path, &field)).concat());
        } else if filler.reaches(&field_path) || is_usually_set(filler, path, &field) {
            bytes.extend(encode_field(filler, &field_path, &field));
        }
    }
    bytes
}

/// Returns whether a valid request has a field of the message at `path`. Optional fields often exclude each other, so
/// it only has the first of them, and not even that if it fills another.
fn is_usually_set(filler: &Filler<'_>, path: &str, field: &FieldDescriptor) -> bool {
    let Some(oneof) = field.containing_oneof() else {
        // A reader either joins a group or chooses its partitions.
        let is_readers_group = filler.operation == "Records/Consume" && field.name() == "group";
        return !is_readers_group && !matches!(field.name(), "unknown" | "search" | "key_schema" | "value_schema");
    };
    let alternatives: Vec<FieldDescriptor> = if field.field_descriptor_proto().proto3_optional() {
        let is_optional_name =
            |other: &FieldDescriptor| other.containing_oneof().is_some() && other.kind() == Kind::String;
        field.parent_message().fields().filter(is_optional_name).collect()
    } else {
        oneof.fields().collect()
    };
    let is_filled = |other: &FieldDescriptor| filler.fill.texts == Selection::One(&join(path, other.name()));
    alternatives.first() == Some(field) && !alternatives.iter().any(is_filled) && field.name() != "topic_id"
}

fn encode_field(filler: &mut Filler<'_>, path: &str, field: &FieldDescriptor) -> Vec<u8> {
    let varint = |number: u64| {
        let mut bytes = Vec::new();
        encode_varint(number, &mut bytes);
        bytes
    };
    let delimited = |bytes: Vec<u8>| (LENGTH_DELIMITED, [varint(bytes.len() as u64), bytes].concat());
    let number = values::number(filler, path).unwrap_or(0);
    let (wire_type, value) = match field.kind() {
        Kind::String | Kind::Bytes => delimited(filler.text(path, LENGTHS[LENGTHS.len() - 1]).into_bytes()),
        Kind::Message(message) => delimited(encode_message(filler, path, &message)),
        Kind::Bool => (VARINT, varint(u64::from(field.containing_oneof().is_some() || field.name() == "decode"))),
        Kind::Double => (FIXED_64, values::FLOAT.to_le_bytes().to_vec()),
        Kind::Fixed64 | Kind::Sfixed64 => (FIXED_64, number.to_le_bytes().to_vec()),
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => (FIXED_32, vec![0; 4]),
        _ => (VARINT, varint(number as u64)),
    };
    [varint((u64::from(field.number()) << 3) | wire_type), value].concat()
}
