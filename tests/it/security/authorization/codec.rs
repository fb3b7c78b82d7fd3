//! Converts Kafka messages to and from JSON values by following their schemas, so that one table can hold requests for
//! every API and version.

use bytes::{Buf, BufMut, Bytes};
use dohle::base::clock::WallMillis;
use dohle::base::ids::{ProducerEpoch, ProducerId};
use dohle::kafka_wire::header::ResponseHeader;
use dohle::kafka_wire::{ApiKey, ErrorCode};
use dohle::record::BatchBuilder;
use serde_json::{Map, Value};

use crate::wire_filler::schemas;
use crate::wire_language::compiler::schema::{Api, Field, Kind};

/// Encodes requests and decodes responses for one version of an API.
pub struct Codec {
    api: ApiKey,
    version: i16,
    schema: &'static Api,
    is_flexible: bool,
}

impl Codec {
    pub fn new(api: ApiKey, version: i16) -> Self {
        let schema = schemas().iter().find(|schema| schema.key == api.number()).unwrap();
        Self { api, version, schema, is_flexible: api.is_flexible(version) }
    }

    /// Returns a frame without its length. Omitted fields get their defaults, and those of other versions are dropped.
    pub fn encode(&self, request: &Value) -> Vec<u8> {
        let mut out = [self.api.number().to_be_bytes(), self.version.to_be_bytes()].concat();
        out.extend(b"\0\0\0\0\0\x04test"); // the correlation id and the client id
        out.extend(self.is_flexible.then_some(0));
        self.write_struct(&mut out, &self.schema.request, request);
        out
    }

    /// Decodes a response frame. Error codes become their names, and ids and bytes become hexadecimal text.
    pub fn decode(&self, frame: Bytes) -> Value {
        let (_, mut body) = ResponseHeader::decode(self.api, self.version, frame).unwrap();
        let response = self.read_struct(&mut body, &self.schema.response);
        assert!(body.is_empty(), "trailing bytes after {response}");
        response
    }

    fn fields(&self, name: &str) -> &'static [Field] {
        let schema: &'static Api = self.schema;
        &schema.scope.find(name).unwrap().fields
    }

    fn is_nullable(&self, field: &Field) -> bool {
        field.nullable.is_some_and(|versions| versions.contains(self.version))
    }

    fn write_struct(&self, out: &mut Vec<u8>, fields: &[Field], value: &Value) {
        for (name, _) in value.as_object().into_iter().flatten() {
            assert!(fields.iter().any(|field| field.name == *name), "{} has no field {name}", self.api);
        }
        let mut tagged = Vec::new();
        for field in fields.iter().filter(|field| field.versions.contains(self.version)) {
            match (field.tag, value.get(&field.name)) {
                (None, given) => self.write_field(out, field, given),
                (Some(_), None) => {}
                (Some(tag), given) => {
                    let mut payload = Vec::new();
                    self.write_field(&mut payload, field, given);
                    tagged.push([vec![tag as u8, payload.len() as u8], payload].concat());
                }
            }
        }
        out.extend(self.is_flexible.then_some(tagged.len() as u8));
        out.extend(tagged.concat());
    }

    /// Writes a field. A nullable field is null if it is omitted.
    fn write_field(&self, out: &mut Vec<u8>, field: &Field, given: Option<&Value>) {
        let default = match field.default.as_deref() {
            Some("max") if field.kind == Kind::Int32 => i32::MAX.into(),
            Some(text) => serde_json::from_str(text).unwrap_or_default(),
            None => Value::Null,
        };
        if self.is_nullable(field) && matches!(field.kind, Kind::Struct(_)) {
            out.put_i8(if given.is_some() { 1 } else { -1 });
        } else if self.is_nullable(field) && given.is_none() {
            self.write_length(out, &field.kind, -1);
        }
        if given.is_some() || !self.is_nullable(field) {
            self.write_value(out, &field.kind, given.unwrap_or(&default));
        }
    }

    fn write_value(&self, out: &mut Vec<u8>, kind: &Kind, value: &Value) {
        match kind {
            Kind::Bool => out.push(u8::from(*value == true)),
            Kind::Float64 => out.put_f64(value.as_f64().unwrap_or(0.0)),
            Kind::Uuid => out.put_u128(u128::from_str_radix(value.as_str().unwrap_or("0"), 16).unwrap()),
            Kind::String | Kind::Bytes | Kind::Records => {
                let text = value.as_str().unwrap_or_default();
                let bytes = if *kind == Kind::Records { batch(value) } else { text.as_bytes().to_vec() };
                self.write_length(out, kind, bytes.len() as i64);
                out.extend(bytes);
            }
            Kind::Array(element) => {
                let items = value.as_array().map_or(&[][..], Vec::as_slice);
                self.write_length(out, kind, items.len() as i64);
                items.iter().for_each(|item| self.write_value(out, element, item));
            }
            Kind::Struct(name) => self.write_struct(out, self.fields(name), value),
            _ => out.put_int(value.as_i64().unwrap_or(0), integer_size(kind)),
        }
    }

    fn write_length(&self, out: &mut Vec<u8>, kind: &Kind, length: i64) {
        if self.is_flexible {
            prost::encoding::encode_varint((length + 1) as u64, out);
        } else {
            out.put_int(length, if *kind == Kind::String { 2 } else { 4 });
        }
    }

    fn read_struct(&self, input: &mut Bytes, fields: &[Field]) -> Value {
        let mut object = Map::new();
        for field in fields.iter().filter(|field| field.versions.contains(self.version) && field.tag.is_none()) {
            let is_null = matches!(field.kind, Kind::Struct(_)) && self.is_nullable(field) && input.get_i8() < 0;
            object.insert(field.name.clone(), if is_null { Value::Null } else { self.read_value(input, &field.kind) });
        }
        let tag_count = if self.is_flexible { varint(input) } else { 0 };
        for _ in 0..tag_count {
            let (tag, size) = (varint(input), varint(input));
            let field = fields.iter().find(|field| field.tag == Some(tag as u32)).expect("the tag is unknown");
            object.insert(field.name.clone(), self.read_value(&mut input.split_to(size as usize), &field.kind));
        }
        object.into()
    }

    fn read_value(&self, input: &mut Bytes, kind: &Kind) -> Value {
        match kind {
            Kind::Error => ErrorCode::from_number(input.get_i16()).name().into(),
            Kind::Uuid => format!("{:x}", input.get_u128()).into(),
            Kind::Struct(name) => self.read_struct(input, self.fields(name)),
            Kind::String | Kind::Bytes | Kind::Records | Kind::Array(_) => {
                let size = if *kind == Kind::String { 2 } else { 4 };
                let length = if self.is_flexible { varint(input) - 1 } else { input.get_int(size) };
                match (kind, usize::try_from(length)) {
                    (_, Err(_)) => Value::Null,
                    (Kind::Array(element), Ok(count)) => (0..count).map(|_| self.read_value(input, element)).collect(),
                    (Kind::String, Ok(length)) => String::from_utf8(input.split_to(length).to_vec()).unwrap().into(),
                    (_, Ok(length)) => format!("{:x}", input.split_to(length)).into(),
                }
            }
            _ => input.get_int(integer_size(kind)).into(),
        }
    }
}

fn integer_size(kind: &Kind) -> usize {
    match kind {
        Kind::Bool | Kind::Int8 => 1,
        Kind::Int16 | Kind::Uint16 => 2,
        Kind::Int32 => 4,
        _ => 8,
    }
}

fn varint(input: &mut Bytes) -> i64 {
    prost::encoding::decode_varint(input).unwrap() as i64
}

/// Builds a batch of one record. It is the first batch of a transaction if `options` has a `producer_id`.
fn batch(options: &Value) -> Vec<u8> {
    let builder = match options["producer_id"].as_i64() {
        Some(id) => BatchBuilder::transactional(ProducerId(id), ProducerEpoch(0), 0),
        None => BatchBuilder::new(),
    };
    let batch = builder.record(WallMillis(1_000_000), None, Some(b"value"), &[]).build();
    batch.parts().map(|part| &part[..]).concat()
}
