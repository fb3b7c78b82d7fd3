//! Builds Kafka requests from the schemas, and finds the errors in the responses.

use bytes::{Buf, Bytes};
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::api_versions::ApiVersionsRequest;
use prost::encoding::{decode_varint, encode_varint};

use super::filler::{Filler, join};
use super::node::{LockedNode, User};
use super::{MAX_STRING_BYTES, Operation, Outcome, Reply, Request, values};
use crate::kafka_api::wire::batch;
use crate::wire_filler::schemas;
use crate::wire_language::compiler::schema::{Api, Field, Kind, Versions};

/// The length to which a field of bytes grows. It is just below the default limit on a batch.
const MAX_BYTES: usize = 1_000_000;

const DENIALS: [ErrorCode; 4] = [
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::GroupAuthorizationFailed,
    ErrorCode::ClusterAuthorizationFailed,
    ErrorCode::TransactionalIdAuthorizationFailed,
];

pub struct KafkaOperation {
    api: &'static Api,
    version: i16,
}

/// Returns every version of every API that the node advertises, starting with the newest version.
pub fn operations(node: &mut LockedNode) -> Vec<KafkaOperation> {
    let advertised = node.wire(User::Tenant).call(0, &ApiVersionsRequest::default()).api_keys;
    assert!(!advertised.is_empty(), "the node should list its APIs");
    let mut operations = Vec::new();
    for entry in advertised {
        let api = schemas().iter().find(|api| api.key == entry.api_key).expect("every API should have a schema");
        let versions = (api.scope.versions.first.max(entry.min_version)..=entry.max_version).rev();
        operations.extend(versions.map(|version| KafkaOperation { api, version }));
    }
    operations
}

impl Operation for KafkaOperation {
    fn name(&self) -> &str {
        &self.api.name
    }

    fn encode(&self, filler: &mut Filler<'_>) -> Request {
        // The version is followed by a correlation id and an empty client id.
        let mut body = [&self.api.key.to_be_bytes()[..], &self.version.to_be_bytes(), &[0; 6]].concat();
        if self.is_flexible() {
            body.push(0);
        }
        body.extend(self.encode_fields(filler, "", &self.api.request));
        Request { target: String::new(), body }
    }

    fn send(&self, node: &mut LockedNode, user: User, request: &Request) -> Reply {
        let wire = node.wire(user);
        let response = wire.send_frame(&request.body).ok().and_then(|()| wire.receive());
        // A second login may end the session after its response.
        if response.is_none() || self.api.name.starts_with("Sasl") {
            node.disconnect(user);
        }
        let Some(mut response) = response else { return Reply::CLOSED };
        let has_header_tags = self.is_flexible() && self.api.name != "ApiVersions";
        response.advance(4 + usize::from(has_header_tags));
        let mut reply = Reply { outcome: Outcome::Accepted, longest_error_bytes: 0 };
        self.read_fields(&mut response, &self.api.response, &mut reply);
        reply
    }
}

impl KafkaOperation {
    pub fn key(&self) -> i16 {
        self.api.key
    }

    fn is_flexible(&self) -> bool {
        self.api.scope.is_flexible(self.version)
    }

    fn is_nullable(&self, field: &Field) -> bool {
        field.nullable.is_some_and(|versions| versions.contains(self.version))
    }

    fn fields_of(&self, structure: &str) -> &'static [Field] {
        &self.api.scope.find(structure).unwrap().fields
    }

    fn encode_fields(&self, filler: &mut Filler<'_>, path: &str, fields: &[Field]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut tagged = Vec::new();
        for field in fields.iter().filter(|field| field.versions.contains(self.version)) {
            let path = join(path, &field.name);
            match field.tag {
                None => bytes.extend(self.encode_field(filler, &path, field)),
                Some(tag) if filler.reaches(&path) => tagged.push((tag, self.encode_field(filler, &path, field))),
                Some(_) => {}
            }
        }
        if self.is_flexible() {
            tagged.sort();
            encode_varint(tagged.len() as u64, &mut bytes);
            for (tag, payload) in tagged {
                encode_varint(tag.into(), &mut bytes);
                encode_varint(payload.len() as u64, &mut bytes);
                bytes.extend(payload);
            }
        }
        bytes
    }

    fn encode_field(&self, filler: &mut Filler<'_>, path: &str, field: &Field) -> Vec<u8> {
        let is_usually_null = match field.kind {
            Kind::Array(_) => matches!(field.name.as_str(), "assignments" | "task_offsets" | "task_end_offsets"),
            _ if self.api.name == "JoinGroup" => false,
            _ => field.default.is_none() && !matches!(field.name.as_str(), "name" | "group_id" | "topology"),
        };
        let is_null = self.is_nullable(field) && is_usually_null && !filler.reaches(path);
        let default = field.default.as_deref().and_then(|text| text.parse().ok()).unwrap_or(0);
        match &field.kind {
            Kind::Struct(_) if is_null => vec![0xff],
            Kind::Struct(_) if self.is_nullable(field) => {
                [vec![1], self.encode_value(filler, path, &field.kind, default)].concat()
            }
            kind if is_null => self.encode_length(-1, kind),
            Kind::Bool => vec![u8::from(field.default.as_deref() == Some("true"))],
            kind => self.encode_value(filler, path, kind, default),
        }
    }

    fn encode_value(&self, filler: &mut Filler<'_>, path: &str, kind: &Kind, default: i64) -> Vec<u8> {
        let with_length = |bytes: &[u8]| [&self.encode_length(bytes.len() as i64, kind)[..], bytes].concat();
        match kind {
            Kind::String => with_length(filler.text(path, MAX_STRING_BYTES).as_bytes()),
            Kind::Bytes => with_length(filler.text(path, MAX_BYTES).as_bytes()),
            Kind::Records if filler.is_blank => with_length(&[]),
            Kind::Records => with_length(&batch(filler.text(path, MAX_BYTES).as_bytes())),
            Kind::Struct(name) => self.encode_fields(filler, path, self.fields_of(name)),
            Kind::Array(element) => {
                let elements = filler.list(path, |filler, path| self.encode_value(filler, path, element, 0));
                [self.encode_length(elements.len() as i64, kind), elements.concat()].concat()
            }
            // These two APIs take either a name or an id, and only a name can be filled.
            Kind::Uuid if filler.is_blank || matches!(self.name(), "Metadata" | "DeleteTopics") => vec![0; 16],
            Kind::Uuid => (filler.fixture.topic_id ^ filler.index as u128).to_be_bytes().to_vec(),
            Kind::Float64 => values::FLOAT.to_be_bytes().to_vec(),
            _ => values::number(filler, path).unwrap_or(default).to_be_bytes()[8 - self.width(kind)..].to_vec(),
        }
    }

    /// Returns the size of a number, or of the length that precedes any other kind of value.
    fn width(&self, kind: &Kind) -> usize {
        self.api.scope.min_bytes(kind, Versions { first: self.version, last: self.version })
    }

    fn encode_length(&self, length: i64, kind: &Kind) -> Vec<u8> {
        if !self.is_flexible() {
            return length.to_be_bytes()[8 - self.width(kind)..].to_vec();
        }
        let mut bytes = Vec::new();
        encode_varint((length + 1) as u64, &mut bytes);
        bytes
    }

    fn read_fields(&self, input: &mut Bytes, fields: &[Field], reply: &mut Reply) {
        for field in fields.iter().filter(|field| field.versions.contains(self.version) && field.tag.is_none()) {
            let is_null = matches!(field.kind, Kind::Struct(_)) && self.is_nullable(field) && input.get_i8() < 0;
            if !is_null {
                self.read_value(input, &field.name, &field.kind, reply);
            }
        }
        let tags = if self.is_flexible() { decode_varint(input).unwrap() } else { 0 };
        for _ in 0..tags {
            decode_varint(input).unwrap();
            let size = decode_varint(input).unwrap();
            input.advance(size as usize);
        }
    }

    fn read_value(&self, input: &mut Bytes, name: &str, kind: &Kind, reply: &mut Reply) {
        match kind {
            Kind::Error => match input.get_i16() {
                0 => {}
                code if DENIALS.iter().any(|denial| denial.number() == code) => reply.outcome = Outcome::Denied,
                _ if reply.outcome == Outcome::Accepted => reply.outcome = Outcome::Rejected,
                _ => {}
            },
            Kind::String | Kind::Bytes | Kind::Records => {
                let length = self.read_length(input, kind);
                input.advance(length);
                if name.ends_with("error_message") {
                    reply.longest_error_bytes = reply.longest_error_bytes.max(length);
                }
            }
            Kind::Array(element) => {
                for _ in 0..self.read_length(input, kind) {
                    self.read_value(input, name, element, reply);
                }
            }
            Kind::Struct(structure) => self.read_fields(input, self.fields_of(structure), reply),
            _ => input.advance(self.width(kind)),
        }
    }

    /// Reads the length of a string or an array. It is 0 for null.
    fn read_length(&self, input: &mut Bytes, kind: &Kind) -> usize {
        if self.is_flexible() {
            return decode_varint(input).unwrap().saturating_sub(1) as usize;
        }
        let length = if *kind == Kind::String { input.get_i16().into() } else { input.get_i32() };
        length.max(0) as usize
    }
}
