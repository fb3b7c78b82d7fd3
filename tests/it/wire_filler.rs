//! Generates random Kafka messages directly from the schemas, independently of the generated encoder.
//!
//! The encoding is the one Kafka would produce: known tagged fields with default values are omitted, tags are in
//! ascending order, and varints are as short as possible.

#![allow(clippy::disallowed_methods, reason = "reads the schemas from the repository")]
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::LazyLock;

use dohle::base::rng::Rng;

use crate::wire_language::compiler::schema::{Api, Field, Kind, Scope};
use crate::wire_language::compiler::{self, Source};

/// Returns the parsed schemas, reading them on first use.
pub fn schemas() -> &'static [Api] {
    static SCHEMAS: LazyLock<Vec<Api>> = LazyLock::new(|| {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/proto/kafka");
        let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let wires = files.filter(|path| path.extension().is_some_and(|extension| extension == "wire"));
        let sources: Vec<Source> = wires
            .map(|path| Source { path: path.display().to_string(), text: std::fs::read_to_string(path).unwrap() })
            .collect();
        compiler::read(&sources).unwrap()
    });
    &SCHEMAS
}

/// Generates one random message of a given version. The message may include unknown tagged fields.
pub struct Filler<'a> {
    scope: &'a Scope,
    version: i16,
    random: &'a mut Rng,
    bytes: Vec<u8>,
}

impl<'a> Filler<'a> {
    pub fn new(scope: &'a Scope, version: i16, random: &'a mut Rng) -> Self {
        Self { scope, version, random, bytes: Vec::new() }
    }

    pub fn message(mut self, fields: &[Field]) -> Vec<u8> {
        self.fields(fields);
        self.bytes
    }

    fn fields(&mut self, fields: &[Field]) {
        let version = self.version;
        let present = |field: &&Field| field.versions.contains(version);
        for field in fields.iter().filter(present).filter(|field| field.tag.is_none()) {
            self.field(field, false);
        }
        if self.scope.is_flexible(version) {
            let mut known: Vec<&Field> = fields.iter().filter(present).filter(|field| field.tag.is_some()).collect();
            known.sort_by_key(|field| field.tag);
            self.tagged_fields(known);
        }
    }

    fn tagged_fields(&mut self, mut known: Vec<&Field>) {
        known.retain(|_| self.random.one_in(2));
        let unknown = if self.random.one_in(4) { 1 + self.random.below(3) } else { 0 };
        self.unsigned_varint((known.len() + unknown) as u32);
        for field in known {
            let before = std::mem::take(&mut self.bytes);
            self.field(field, true);
            let payload = std::mem::replace(&mut self.bytes, before);
            self.tagged_field(field.tag.unwrap(), &payload);
        }
        let mut tag = 100;
        for _ in 0..unknown {
            tag += 1 + self.random.below(1000) as u32;
            let payload: Vec<u8> = (0..self.random.below(300)).map(|_| self.random.next_u64() as u8).collect();
            self.tagged_field(tag, &payload);
        }
    }

    fn tagged_field(&mut self, tag: u32, payload: &[u8]) {
        self.unsigned_varint(tag);
        self.unsigned_varint(payload.len() as u32);
        self.bytes.extend(payload);
    }

    /// Writes a random value for `field`. If `non_default` is set, the value differs from the field's default.
    fn field(&mut self, field: &Field, non_default: bool) {
        let can_be_null = field.nullable.is_some_and(|versions| versions.contains(self.version));
        let null = can_be_null && !non_default && self.random.one_in(4);
        match &field.kind {
            Kind::Struct(name) => {
                if can_be_null {
                    self.bytes.push(if null { 0xff } else { 1 });
                }
                if !null {
                    self.structure(name, non_default);
                }
            }
            kind if null => self.length(None, kind),
            kind => self.value(kind, non_default),
        }
    }

    fn value(&mut self, kind: &Kind, non_default: bool) {
        match kind {
            Kind::Bool => {
                let value = non_default || self.random.one_in(2); // no tagged bool is true by default
                self.bytes.push(value.into());
            }
            Kind::Int8 => self.number(1, non_default),
            Kind::Int16 | Kind::Uint16 => self.number(2, non_default),
            Kind::Int32 => self.number(4, non_default),
            Kind::Int64 | Kind::Float64 => self.number(8, non_default),
            Kind::Uuid => self.number(16, non_default),
            Kind::Error => {
                let code = self.random.below(if non_default { 133 } else { 134 }) as i16 + i16::from(non_default);
                self.bytes.extend(code.to_be_bytes());
            }
            Kind::String => {
                let text: String =
                    (0..self.count(non_default)).map(|_| ['a', 'Z', '-', 'ü', '字'][self.random.below(5)]).collect();
                self.length(Some(text.len()), kind);
                self.bytes.extend(text.as_bytes());
            }
            Kind::Bytes | Kind::Records => {
                let size = if self.random.one_in(50) { 5000 } else { self.count(non_default) };
                self.length(Some(size), kind);
                let bytes: Vec<u8> = (0..size).map(|_| self.random.next_u64() as u8).collect();
                self.bytes.extend(bytes);
            }
            Kind::Array(element) => {
                let count = self.count(non_default).min(3);
                self.length(Some(count), kind);
                for _ in 0..count {
                    self.value(element, false);
                }
            }
            Kind::Struct(name) => self.structure(name, non_default),
        }
    }

    fn structure(&mut self, name: &str, non_default: bool) {
        let fields = &self.scope.find(name).unwrap().fields;
        let before = self.bytes.len();
        self.fields(fields);
        let written = &self.bytes[before..];
        let all_default = written.iter().all(|byte| matches!(byte, 0 | 0xff));
        if non_default && all_default {
            self.bytes.truncate(before);
            self.structure(name, non_default);
        }
    }

    /// Writes a random `size`-byte number. Each byte is in 1..=120, which avoids typical defaults (0, -1, the type's
    /// limits). Unless `non_default` is set, sometimes writes 0 instead.
    fn number(&mut self, size: usize, non_default: bool) {
        let zero = !non_default && self.random.one_in(4);
        for _ in 0..size {
            let byte = if zero { 0 } else { 1 + self.random.below(120) as u8 };
            self.bytes.push(byte);
        }
    }

    fn count(&mut self, non_default: bool) -> usize {
        let long = if self.random.one_in(20) { 200 } else { 4 };
        self.random.below(long) + usize::from(non_default)
    }

    fn length(&mut self, length: Option<usize>, kind: &Kind) {
        if self.scope.is_flexible(self.version) {
            self.unsigned_varint(length.map_or(0, |length| length as u32 + 1));
        } else if *kind == Kind::String {
            self.bytes.extend(length.map_or(-1, |length| length as i16).to_be_bytes());
        } else {
            self.bytes.extend(length.map_or(-1, |length| length as i32).to_be_bytes());
        }
    }

    fn unsigned_varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.push(value as u8);
    }
}
