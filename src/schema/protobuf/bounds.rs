//! Checks that bound the time, memory and stack that `protox` and `prost-reflect` use.
//!
//! The costs below are in steps of a [`Budget`]. One step stands for roughly 30 bytes of memory.

use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{Kind, MessageDescriptor};

use super::descriptor::{Message, Node, Range};
use super::{Budget, Result, ensure, invalid};
use crate::schema::limits::{MAX_PROTOBUF_NAME_BYTES, MAX_PROTOBUF_NESTING, MAX_SCHEMA_DEPTH};

/// Maximum number of reserved and extension ranges in a Protobuf message or enum. Each field is compared with all.
const MAX_PROTOBUF_RANGES: usize = 1000;

const TOKEN_COST: usize = 8;
const DEFINITION_COST: usize = 48;
pub(super) const VALUE_COST: usize = 3;
pub(super) const MESSAGE_COST: usize = 24;

/// Checks `.proto` text, and returns it without comments and with only ASCII in its strings. The lexer of `protox`
/// then cannot disagree with this function about where a token ends.
pub(super) fn sanitize_text(text: &str, budget: &mut Budget) -> Result<String> {
    let is_word = |it: char| it.is_ascii_alphanumeric() || it == '_' || it == '.';
    let mut rest = text.trim_start_matches('\u{feff}');
    let mut output = String::new();
    let mut closers = Vec::new();
    let mut previous = "";
    let mut name_bytes = 0;
    // In an `extensions` statement, the parser copies the options to each range.
    let mut ranges = 0;
    while let Some(first) = rest.chars().next() {
        let is_comment = rest.starts_with("//") || rest.starts_with("/*") || first == '#';
        let length = match first {
            '/' if rest.starts_with("/*") => rest[2..].find("*/").ok_or_else(|| invalid("a comment has no end"))? + 4,
            _ if is_comment => rest.find('\n').unwrap_or(rest.len()),
            '"' | '\'' => string_length(rest).ok_or_else(|| invalid("a string has no end"))?,
            _ if is_word(first) => rest.find(|it| !is_word(it)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let token;
        (token, rest) = rest.split_at(length);
        if is_comment || first.is_ascii_whitespace() {
            output.extend(token.chars().map(|it| if it == '\n' { it } else { ' ' }));
            continue;
        }
        ensure(!previous.is_empty() || token != "edition", editions_unsupported)?;
        if is_word(first) {
            name_bytes = length + if first == '.' || previous.ends_with('.') { name_bytes } else { 0 };
            ensure(name_bytes <= 2 * MAX_PROTOBUF_NAME_BYTES, name_too_long)?;
        }
        match token {
            "{" => closers.push("}"),
            "[" => closers.push("]"),
            "<" => closers.push(">"),
            "}" | "]" | ">" if closers.last() == Some(&token) => drop(closers.pop()),
            "extensions" if !closers.contains(&"]") => ranges = ranges.max(1),
            "," if ranges > 0 && !closers.contains(&"]") => ranges += 1,
            ";" if !closers.contains(&"]") => ranges = 0,
            _ => {}
        }
        ensure(closers.len() <= MAX_PROTOBUF_NESTING, || too_deep(MAX_PROTOBUF_NESTING))?;
        let copies = if closers.contains(&"]") { ranges.max(1) } else { 1 };
        budget.spend(copies * (TOKEN_COST + length / 8))?;
        output.push_str(&escape_non_ascii(token));
        previous = token;
    }
    Ok(output)
}

/// Replaces each byte that is not ASCII with the escape sequence that a string literal uses for it.
pub(super) fn escape_non_ascii(text: &str) -> String {
    let mut output = String::new();
    for byte in text.bytes() {
        if byte.is_ascii() { output.push(byte.into()) } else { output.push_str(&format!("\\{byte:03o}")) }
    }
    output
}

/// Returns the length of the string literal at the start of `text`, including its quotes.
pub(super) fn string_length(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut position = 1;
    loop {
        match *bytes.get(position)? {
            b'\n' => return None,
            b'\\' if bytes.get(position + 1)?.is_ascii() => position += 2,
            b'\\' => return None,
            byte if byte == bytes[0] => return Some(position + 1),
            _ => position += 1,
        }
    }
}

pub(super) fn editions_unsupported() -> String {
    "Protobuf editions are not supported; use the syntax \"proto2\" or \"proto3\"".to_owned()
}

fn name_too_long() -> String {
    format!("a name is longer than {MAX_PROTOBUF_NAME_BYTES} bytes")
}

pub(super) fn too_deep(limit: usize) -> String {
    format!("the nesting exceeds the limit of {limit} levels")
}

/// Checks one definition of a file before it is linked.
pub(super) fn check_node(name: &str, node: &Node<'_>, budget: &mut Budget) -> Result<()> {
    // Resolving a type searches each enclosing scope.
    budget.spend(DEFINITION_COST + name.len() * name.split('.').count() / 128)?;
    // The linked schema keeps two copies of the fully qualified name, of which the text has only the last part.
    budget.spend(name.len() / 16)?;
    if !name.is_empty() {
        check_name(name)?;
    }
    let types = match node {
        Node::Message(message) => return check_message(name, message),
        Node::Enum(definition) => return check_ranges(name, definition.reserved_ranges.iter(), 0),
        Node::Field(field) => [&field.type_name, &field.extendee],
        Node::Method(method) => [&method.input_type, &method.output_type],
        Node::Other(..) => return Ok(()),
    };
    types.into_iter().flatten().try_for_each(|it| check_name(it.strip_prefix('.').unwrap_or(it)))
}

fn check_name(name: &str) -> Result<()> {
    ensure(name.len() <= MAX_PROTOBUF_NAME_BYTES, name_too_long)?;
    ensure(name.split('.').count() <= MAX_PROTOBUF_NESTING, || too_deep(MAX_PROTOBUF_NESTING))?;
    let is_identifier = |part: &str| {
        part.starts_with(|it: char| !it.is_ascii_digit())
            && part.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_')
    };
    ensure(name.split('.').all(is_identifier), || format!("{name:?} is not a valid name"))
}

fn check_message(name: &str, message: &Message) -> Result<()> {
    // `prost-reflect` decodes our flags with the schema's own definition of these messages, and panics on a mismatch.
    let flag = match name {
        "google.protobuf.FieldOptions" | "google.protobuf.EnumOptions" => Some(2),
        "google.protobuf.MessageOptions" => Some(7),
        _ => None,
    };
    let mut flags = message.fields.iter().filter(|it| it.type_name.is_none() && it.label() == Label::Optional);
    let has_flag = flag.is_none() || flags.any(|it| it.number == flag && it.kind() == Type::Bool);
    ensure(has_flag, || format!("'{name}' differs from Google's definition"))?;
    check_ranges(name, message.reserved_ranges.iter().chain(&message.extension_ranges), 1)
}

/// Rejects overlapping ranges, because `prost-reflect` would build an error for each pair of a field and a range.
fn check_ranges<'a>(name: &str, ranges: impl Iterator<Item = &'a Range>, end_offset: i64) -> Result<()> {
    let mut ranges: Vec<_> = ranges.map(|it| (i64::from(it.start()), i64::from(it.end()) - end_offset)).collect();
    ensure(ranges.len() <= MAX_PROTOBUF_RANGES, || format!("'{name}' has more than {MAX_PROTOBUF_RANGES} ranges"))?;
    ranges.sort_unstable();
    let is_valid = ranges.iter().all(|it| it.0 <= it.1) && ranges.windows(2).all(|pair| pair[0].1 < pair[1].0);
    ensure(is_valid, || format!("'{name}' has an empty range, or ranges that overlap"))
}

/// Returns how often `prost-reflect` may visit an extension for one value. It searches them one by one: a few times for
/// the value itself, and again whenever an enclosing message measures it.
pub(super) fn count_extension_visits(extensions: usize, depth: usize) -> usize {
    extensions * (4 + depth)
}

/// Returns the number of fields that the JSON serializer visits for a message, whether or not they are set.
fn count_printed_fields(message: &MessageDescriptor) -> usize {
    // A map entry without a value stands for an empty message, which is printed although it is not in the data.
    let value_kind = message.get_field(2).filter(|_| message.is_map_entry()).map(|field| field.kind());
    let value_fields = value_kind.as_ref().and_then(Kind::as_message).map_or(0, |value| value.fields().len());
    message.fields().len() + value_fields
}

fn is_descriptor_part(message: &MessageDescriptor) -> bool {
    message.parent_file().name() == "google/protobuf/descriptor.proto"
}

/// Charges for decoding and printing `data`, and checks its nesting. It consumes `data` up to its end,
/// or up to the end of the group if `is_group` is set. `message` is `None` inside an unknown group.
pub(super) fn check_encoded(
    message: Option<&MessageDescriptor>,
    data: &mut &[u8],
    depth: usize,
    is_group: bool,
    budget: &mut Budget,
) -> Result<()> {
    ensure(depth < MAX_SCHEMA_DEPTH, || too_deep(MAX_SCHEMA_DEPTH))?;

    // An empty message of a record allocates nothing, but a part of a descriptor becomes a struct with all its fields.
    let is_free = data.is_empty() && message.is_none_or(|it| !is_descriptor_part(it));
    budget.spend(if is_free { 0 } else { MESSAGE_COST })?;
    budget.spend(message.map_or(0, count_printed_fields) / 8)?;

    // Listing the values of a message searches its extensions for each of them, even for an ordinary field.
    let extension_cost = count_extension_visits(message.map_or(0, |it| it.extensions().len()), depth) / 16;
    while !data.is_empty() {
        let (number, wire_type) = decode_key(data).map_err(invalid)?;
        // Setting a member of a oneof clears the others one by one.
        let (kind, cleared) = match message.map(|it| (it, it.get_field(number))) {
            Some((_, Some(field))) => (Some(field.kind()), field.containing_oneof().map_or(0, |it| it.fields().len())),
            Some((message, None)) => (message.get_extension(number).map(|it| it.kind()), 0),
            None => (None, 0),
        };
        budget.spend(VALUE_COST + cleared / 4 + extension_cost)?;
        let is_map = kind.as_ref().and_then(Kind::as_message).is_some_and(MessageDescriptor::is_map_entry);
        let length = match wire_type {
            WireType::EndGroup if is_group => break,
            WireType::LengthDelimited => decode_varint(data).map_err(invalid)?,
            // `prost-reflect` ignores the wire type of a map, so it would read other fields than this function does.
            _ if is_map => return Err(invalid(format!("the map in field {number} is not length-delimited"))),
            WireType::EndGroup => return Err(invalid("the data ends a group that it did not start")),
            WireType::StartGroup => {
                check_encoded(kind.as_ref().and_then(Kind::as_message), data, depth + 1, true, budget)?;
                continue;
            }
            WireType::Varint => decode_varint(data).map(|_| 0).map_err(invalid)?,
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
        };
        let value = usize::try_from(length).ok().and_then(|length| data.split_off(..length));
        let mut value = value.ok_or_else(|| invalid("the data ends inside a field"))?;
        match kind.filter(|_| wire_type == WireType::LengthDelimited) {
            Some(Kind::Message(nested)) => check_encoded(Some(&nested), &mut value, depth + 1, false, budget)?,
            None | Some(Kind::String | Kind::Bytes) => {}
            Some(Kind::Float | Kind::Fixed32 | Kind::Sfixed32) => budget.spend(VALUE_COST * value.len() / 4)?,
            Some(Kind::Double | Kind::Fixed64 | Kind::Sfixed64) => budget.spend(VALUE_COST * value.len() / 8)?,
            Some(_) => budget.spend(VALUE_COST * value.iter().filter(|byte| **byte < 0x80).count())?,
        }
    }
    Ok(())
}
