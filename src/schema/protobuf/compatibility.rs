//! Decides whether one schema can read the records of another, with the rules of Confluent's registry.
//!
//! Three changes that lose data are rejected although Confluent can accept them: a repeated number that becomes
//! singular, a field that becomes required, and the merging of two oneofs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost_reflect::{Cardinality, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, Syntax};

use super::{Budget, Incompatibility, Result};
use crate::schema::limits::MAX_INCOMPATIBILITIES;

/// The memory that a pair of messages takes in a [`Checker`], apart from their names.
const PAIR_BYTES: usize = 192;

pub(super) fn check_reads(
    reader: &FileDescriptor,
    writer: &FileDescriptor,
    budget: &mut Budget,
) -> Result<Vec<Incompatibility>> {
    let mut checker = Checker::default();
    let package = reader.package_name();
    let writer_package = writer.package_name();
    if package != writer_package {
        checker.report("PACKAGE_CHANGED", format!("the reader's package is '{package}', not '{writer_package}'"));
    }
    let mut declared: VecDeque<_> = writer.messages().collect();
    while let Some(message) = declared.pop_front() {
        budget.spend(4 + message.full_name().len() / 16)?;
        let name = format!("{package}.{}", local_name(&message));
        if let Some(found) = reader.parent_pool().get_message_by_name(name.trim_start_matches('.')) {
            declared.extend(message.child_messages().filter(|it| !it.is_map_entry()));
            checker.enqueue(found, message, budget)?;
        } else {
            checker
                .report("MESSAGE_REMOVED", format!("the reader lacks the writer's message '{}'", message.full_name()));
        }
    }
    while let Some((reader, writer)) = checker.pending.pop_front() {
        budget.spend((1 + reader.fields().len() + writer.fields().len()) * (2 + reader.full_name().len() / 64))?;
        checker.compare_fields(&reader, &writer, budget)?;
        checker.compare_oneofs(&reader, &writer);
    }
    Ok(checker.found)
}

#[derive(Default)]
struct Checker {
    /// The pairs of a reader's and a writer's message that have not been compared yet.
    pending: VecDeque<(MessageDescriptor, MessageDescriptor)>,
    seen: BTreeSet<(String, String)>,
    found: Vec<Incompatibility>,
}

impl Checker {
    fn report(&mut self, rule: &'static str, description: String) {
        if self.found.len() < MAX_INCOMPATIBILITIES {
            self.found.push(Incompatibility { rule, description });
        }
    }

    fn enqueue(&mut self, reader: MessageDescriptor, writer: MessageDescriptor, budget: &mut Budget) -> Result<()> {
        if self.seen.insert((reader.full_name().to_owned(), writer.full_name().to_owned())) {
            budget.spend_on_memory(PAIR_BYTES + reader.full_name().len() + writer.full_name().len())?;
            self.pending.push_back((reader, writer));
        }
        Ok(())
    }

    fn compare_fields(
        &mut self,
        reader: &MessageDescriptor,
        writer: &MessageDescriptor,
        budget: &mut Budget,
    ) -> Result<()> {
        for field in reader.fields() {
            let written = writer.get_field(field.number());
            if is_required(&field) && !written.as_ref().is_some_and(is_required) {
                let description = format!("the reader requires {}, and the writer does not", describe(&field));
                self.report("REQUIRED_FIELD_ADDED", description);
            }
            if let Some(written) = written {
                self.compare_types(&field, &written, budget)?;
            }
        }
        for field in writer.fields().filter(|it| is_required(it) && reader.get_field(it.number()).is_none()) {
            self.report(
                "REQUIRED_FIELD_REMOVED",
                format!("the reader lacks the writer's required {}", describe(&field)),
            );
        }
        Ok(())
    }

    fn compare_types(&mut self, reader: &FieldDescriptor, writer: &FieldDescriptor, budget: &mut Budget) -> Result<()> {
        let rule = match (reader.kind(), writer.kind()) {
            _ if (reader.is_map(), reader.is_group()) != (writer.is_map(), writer.is_group()) => "FIELD_KIND_CHANGED",
            (Kind::Message(read), Kind::Message(written)) => {
                if reader.is_map() || local_name(&read) == local_name(&written) {
                    return self.enqueue(read, written, budget);
                }
                "FIELD_NAMED_TYPE_CHANGED"
            }
            (Kind::Message(_), _) | (_, Kind::Message(_)) => "FIELD_KIND_CHANGED",
            (read, written) if encoding(&read) != encoding(&written) => "FIELD_SCALAR_KIND_CHANGED",
            (Kind::String | Kind::Bytes, _) => return Ok(()),
            _ => match (label(reader), label(writer)) {
                // A singular field cannot read a packed list.
                ("", "repeated ") => "FIELD_NUMERIC_LABEL_CHANGED",
                (read, written) if read == written || read.is_empty() || written.is_empty() => return Ok(()),
                _ => "FIELD_NUMERIC_LABEL_CHANGED",
            },
        };
        let field = describe(reader);
        let read = describe_type(reader);
        let written = describe_type(writer);
        self.report(rule, format!("{field} is '{read}' in the reader and '{written}' in the writer"));
        Ok(())
    }

    fn compare_oneofs(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) {
        let writer_oneofs: BTreeMap<_, _> = writer.oneofs().map(|it| (it.name().to_owned(), it)).collect();
        for oneof in reader.oneofs().filter(|it| !it.is_synthetic()) {
            let name = oneof.full_name();
            let existing = writer_oneofs.get(oneof.name()).filter(|it| !it.is_synthetic());
            for field in existing.iter().flat_map(|it| it.fields()) {
                if reader.get_field(field.number()).and_then(|it| it.containing_oneof()).as_ref() != Some(&oneof) {
                    let description = format!("the reader's oneof '{name}' lacks the writer's {}", describe(&field));
                    self.report("ONEOF_FIELD_REMOVED", description);
                }
            }
            // The reader keeps only one member, so the writer must not be able to set two.
            let mut written = oneof.fields().filter_map(|it| writer.get_field(it.number()));
            let Some(first) = written.next() else { continue };
            let shared = first.containing_oneof();
            if let Some(second) = written.find(|it| shared.is_none() || it.containing_oneof() != shared) {
                let rule =
                    if existing.is_some() { "FIELD_MOVED_TO_EXISTING_ONEOF" } else { "MULTIPLE_FIELDS_MOVED_TO_ONEOF" };
                let fields = format!("{} and {}", describe(&first), describe(&second));
                self.report(rule, format!("the writer can set both {fields}, which share the reader's oneof '{name}'"));
            }
        }
    }
}

/// Returns the name of a message without its package.
pub(super) fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

fn is_required(field: &FieldDescriptor) -> bool {
    field.cardinality() == Cardinality::Required
}

/// Returns one representative for all scalar types that can read each other's values.
fn encoding(kind: &Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other.clone(),
    }
}

/// Returns the label that the field has in `.proto` text.
fn label(field: &FieldDescriptor) -> &'static str {
    match (field.cardinality(), field.containing_oneof()) {
        (Cardinality::Repeated, _) => "repeated ",
        (Cardinality::Required, _) => "required ",
        (_, Some(oneof)) if oneof.is_synthetic() => "optional ",
        (_, None) if field.parent_file().syntax() == Syntax::Proto2 => "optional ",
        _ => "",
    }
}

fn describe(field: &FieldDescriptor) -> String {
    format!("field '{}' (number {})", field.full_name(), field.number())
}

fn describe_type(field: &FieldDescriptor) -> String {
    let group = if field.is_group() { "group " } else { "" };
    if field.is_map() { "map".to_owned() } else { format!("{}{group}{:?}", label(field), field.kind()) }
}
