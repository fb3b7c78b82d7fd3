//! Converts options between their text and their encoded form.
//!
//! The parser stores each option as it was written, in the field `uninterpreted_option`. A descriptor from a client
//! stores it in the field or extension that it names.

use prost::Message as _;
use prost_reflect::prost_types::UninterpretedOption;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value};

use super::descriptor::Options;
use super::{Budget, Result, bounds, invalid};
use crate::schema::limits::{MAX_PROTOBUF_NAME_BYTES, MAX_PROTOBUF_NESTING};

/// The field that all kinds of options have in common.
#[derive(prost::Message)]
struct Written {
    #[prost(message, repeated, tag = "999")]
    options: Vec<UninterpretedOption>,
}

/// The options of fields, enums and messages that affect linking.
#[derive(prost::Message)]
struct Flags {
    #[prost(bool, optional, tag = "2")]
    packed_or_allow_alias: Option<bool>,
    #[prost(bool, optional, tag = "7")]
    map_entry: Option<bool>,
}

/// Returns the value of `packed`, `allow_alias` or `map_entry`, in either form.
pub(super) fn flag(options: &Options, name: &str) -> Option<bool> {
    let flags = Flags::decode(options.as_deref()?).ok()?;
    let written = Written::decode(options.as_deref()?).ok()?;
    let written = written.options.iter().rfind(|it| written_name(it) == name);
    let encoded = if name == "map_entry" { flags.map_entry } else { flags.packed_or_allow_alias };
    written.map(|it| it.identifier_value() == "true").or(encoded)
}

pub(super) fn encode_flag(name: &str, value: bool) -> Vec<u8> {
    let is_map_entry = name == "map_entry";
    Flags { packed_or_allow_alias: (!is_map_entry).then_some(value), map_entry: is_map_entry.then_some(value) }
        .encode_to_vec()
}

fn options_type(pool: &DescriptorPool, kind: &str) -> Result<MessageDescriptor> {
    let name = format!("google.protobuf.{kind}Options");
    let found = pool.get_message_by_name(&name).or_else(|| DescriptorPool::global().get_message_by_name(&name));
    found.ok_or_else(|| invalid(format!("'{name}' is not defined")))
}

/// A converter from written options to encoded ones.
pub(super) struct Interpreter<'a> {
    pool: &'a DescriptorPool,
    /// The length of the longest list that `prost-reflect` may search to set one field.
    search_length: usize,
    budget: &'a mut Budget,
}

impl<'a> Interpreter<'a> {
    pub(super) fn new(pool: &'a DescriptorPool, budget: &'a mut Budget) -> Self {
        let oneofs = pool.all_messages().filter_map(|it| it.oneofs().map(|it| it.fields().len()).max());
        Self { pool, search_length: oneofs.fold(pool.all_extensions().len(), usize::max), budget }
    }

    /// Encodes each option that has a definition and a valid value in place, and returns only those options.
    pub(super) fn resolve(&mut self, kind: &str, scope: &str, options: &mut Vec<u8>) -> Result<Vec<u8>> {
        let message = options_type(self.pool, kind)?;
        let written = Written::decode(&options[..]).map_err(invalid)?;
        if written.options.is_empty() {
            return Ok(options.clone());
        }
        let mut resolved = Vec::new();
        let mut unresolved = Written::default();
        for option in written.options {
            self.budget.spend(option.name.len() * (1 + scope.len() / 8))?;
            let text = self.to_text_format(scope, &option).unwrap_or_default();
            let fields = text.matches([':', '{', '<']).count();
            self.budget.spend(text.len() / 4 + fields * (8 + self.search_length / 8))?;

            // Each enclosing message repeats the search when it measures a field. The name and the value can both nest.
            let max_depth = text.matches(['{', '<']).count().min(2 * MAX_PROTOBUF_NESTING);
            self.budget.spend(fields * self.search_length * max_depth / 32)?;
            match DynamicMessage::parse_text_format(message.clone(), &text) {
                Ok(value) if !text.is_empty() => resolved.extend(value.encode_to_vec()),
                _ => unresolved.options.push(option),
            }
        }
        *options = [&resolved[..], &unresolved.encode_to_vec()].concat();
        Ok(resolved)
    }

    /// Converts an option such as `(a).b = 1` to `[package.a]: { b: 1 }`.
    fn to_text_format(&self, scope: &str, option: &UninterpretedOption) -> Option<String> {
        if option.name.len() > MAX_PROTOBUF_NESTING || option.name.first()?.name_part == "uninterpreted_option" {
            return None;
        }
        let names = option.name.iter().map(|part| match part.name_part.as_str() {
            name if !part.is_extension => Some(name.to_owned()),
            name if name.len() > MAX_PROTOBUF_NAME_BYTES => None,
            name => {
                let ends = std::iter::once(scope.len()).chain(scope.rmatch_indices('.').map(|it| it.0));
                let candidates = ends.map(|end| format!("{}.{name}", &scope[..end])).chain([name.to_owned()]);
                let mut extensions = candidates.filter_map(|it| self.pool.get_extension_by_name(&it));
                Some(format!("[{}]", extensions.next()?.full_name()))
            }
        });
        let path = names.collect::<Option<Vec<_>>>()?.join(": { ");
        // The lexer of the text format recurses for each character of a string that is not ASCII.
        let value = bounds::escape_non_ascii(&written_value(option));
        Some(format!("{path}: {value}{}", " }".repeat(option.name.len() - 1)))
    }
}

/// Returns the name and the value of each option, as `.proto` text. It omits encoded options without a definition.
pub(super) fn render(
    pool: &DescriptorPool,
    kind: &str,
    options: &Options,
    budget: &mut Budget,
) -> Result<Vec<(String, String)>> {
    let Some(encoded) = options.as_deref() else { return Ok(Vec::new()) };
    let written = Written::decode(encoded).map_err(invalid)?;
    let mut rendered = Vec::new();
    if written.encoded_len() != encoded.len() {
        let message = options_type(pool, kind)?;
        bounds::check_encoded(Some(&message), &mut &*encoded, 0, false, budget)?;
        let mut message = DynamicMessage::decode(message, encoded).map_err(invalid)?;
        message.clear_field_by_number(999);
        rendered = render_fields(&message, ['(', ')'], budget)?;
    }
    rendered.extend(written.options.iter().map(|it| (written_name(it), written_value(it))));
    Ok(rendered)
}

/// Returns one pair for each value in a message. `brackets` enclose the name of an extension.
fn render_fields(message: &DynamicMessage, brackets: [char; 2], budget: &mut Budget) -> Result<Vec<(String, String)>> {
    let fields = message.fields().map(|(field, value)| match field.kind() {
        Kind::Message(group) if field.is_group() => (group.name().to_owned(), field.kind(), value),
        kind => (field.name().to_owned(), kind, value),
    });
    let [open, close] = brackets;
    let extensions =
        message.extensions().map(|(it, value)| (format!("{open}{}{close}", it.full_name()), it.kind(), value));
    let mut rendered = Vec::new();
    for (name, kind, value) in fields.chain(extensions) {
        let mut values = Vec::new();
        if let (Value::Map(map), Kind::Message(entry)) = (value, &kind) {
            for (key, value) in map {
                let key = render_value(&key.clone().into(), &kind, budget)?;
                let value = render_value(value, &entry.map_entry_value_field().kind(), budget)?;
                values.push(format!("{{ key: {key}, value: {value} }}"));
            }
            values.sort();
        } else {
            for item in value.as_list().unwrap_or(std::slice::from_ref(value)) {
                values.push(render_value(item, &kind, budget)?);
            }
        }
        budget.spend(values.len() * name.len() / 8)?;
        rendered.extend(values.into_iter().map(|value| (name.clone(), value)));
    }
    Ok(rendered)
}

fn render_value(value: &Value, kind: &Kind, budget: &mut Budget) -> Result<String> {
    let text = match value {
        Value::Message(message) => {
            let fields = render_fields(message, ['[', ']'], budget)?;
            let fields: Vec<_> = fields.iter().map(|(name, value)| format!("{name}: {value}")).collect();
            if fields.is_empty() { "{}".to_owned() } else { format!("{{ {} }}", fields.join(", ")) }
        }
        Value::EnumNumber(number) => {
            kind.as_enum().and_then(|it| it.get_value(*number)).map_or(number.to_string(), |it| it.name().to_owned())
        }
        Value::String(text) => quote(text.as_bytes()),
        Value::Bytes(bytes) => quote(bytes),
        Value::F32(number) => format!("{number:?}").to_lowercase(),
        Value::F64(number) => format!("{number:?}").to_lowercase(),
        other => other.to_string(),
    };
    budget.spend(text.len() / 8)?;
    Ok(text)
}

fn written_name(option: &UninterpretedOption) -> String {
    let parts = option.name.iter();
    let parts = parts.map(|it| if it.is_extension { format!("({})", it.name_part) } else { it.name_part.clone() });
    parts.collect::<Vec<_>>().join(".")
}

fn written_value(option: &UninterpretedOption) -> String {
    None.or_else(|| option.string_value.as_deref().map(quote))
        .or_else(|| option.positive_int_value.map(|it| it.to_string()))
        .or_else(|| option.negative_int_value.map(|it| it.to_string()))
        .or_else(|| option.double_value.map(|it| format!("{it:?}")))
        .or_else(|| option.aggregate_value.as_deref().map(format_aggregate))
        .unwrap_or_else(|| option.identifier_value().to_owned())
}

/// Formats a message value, whose tokens the parser has joined with spaces.
fn format_aggregate(mut tokens: &str) -> String {
    let mut text = "{".to_owned();
    while !tokens.is_empty() {
        let length = if tokens.starts_with('"') { bounds::string_length(tokens) } else { tokens.find(' ') };
        let (token, rest) = tokens.split_at(length.unwrap_or(tokens.len()));
        text.push_str(if matches!(token, ":" | ",") { "" } else { " " });
        text.push_str(&unescape(token).map_or_else(|| token.to_owned(), |bytes| quote(&bytes)));
        tokens = rest.trim_start();
    }
    if text.len() == 1 { "{}".to_owned() } else { text + " }" }
}

/// Returns the value of a string literal that the parser has written with `escape_ascii`.
fn unescape(literal: &str) -> Option<Vec<u8>> {
    let mut bytes = literal.strip_prefix('"')?.strip_suffix('"')?.bytes();
    let mut value = Vec::new();
    while let Some(byte) = bytes.next() {
        value.push(match (byte, if byte == b'\\' { bytes.next()? } else { byte }) {
            (b'\\', b'x') => u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?,
            (b'\\', b'n') => b'\n',
            (b'\\', b'r') => b'\r',
            (b'\\', b't') => b'\t',
            (_, byte) => byte,
        });
    }
    Some(value)
}

/// Returns a string literal.
pub(super) fn quote(bytes: &[u8]) -> String {
    let mut text = "\"".to_owned();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' | '\n' | '\r' | '\t' => text.extend(character.escape_default()),
                _ if character.is_ascii_control() => text.push_str(&format!("\\{:03o}", u32::from(character))),
                _ => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\{byte:03o}")));
    }
    text + "\""
}
