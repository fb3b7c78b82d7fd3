//! Prints a file as `.proto` text, in the layout of Confluent's registry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};

use super::descriptor::{Enum, Field, File, Message, Options, Range, Service, join};
use super::options::{self, quote};
use super::{Budget, Result, invalid};

/// The highest field number, which `max` stands for in a range.
const LAST_FIELD_NUMBER: i32 = (1 << 29) - 1;

/// Prints a file that has been linked into `pool`. With `sort`, everything whose order has no meaning is sorted.
pub(super) fn print(file: &File, pool: &DescriptorPool, sort: bool, budget: &mut Budget) -> Result<String> {
    let is_proto3 = file.syntax() == "proto3";
    let text = String::new();
    let mut printer = Printer { pool, sort, is_proto3, text, depth: 0, starts_section: false, budget };
    printer.write_file(file)?;
    Ok(printer.text)
}

struct Printer<'a> {
    pool: &'a DescriptorPool,
    sort: bool,
    is_proto3: bool,
    text: String,
    depth: usize,
    /// Set if a blank line precedes the next line, unless that line starts or ends a block's body.
    starts_section: bool,
    budget: &'a mut Budget,
}

/// The messages of a file or message that have not been printed yet.
///
/// Map and group fields declare a message implicitly. Records refer to messages by index, so each explicit message
/// must follow the same number of implicit ones as in the original.
struct Scope<'a> {
    name: &'a str,
    /// The implicit messages, by the name of their field.
    implicit: BTreeMap<&'a str, &'a Message>,
    /// The messages in their original order, with `None` in place of the implicit ones.
    order: VecDeque<Option<&'a Message>>,
}

impl<'a> Scope<'a> {
    fn new(name: &'a str, messages: &'a [Message], fields: impl Iterator<Item = &'a Field>) -> Self {
        let mut explicit: BTreeMap<_, _> = messages.iter().map(|it| (it.name(), it)).collect();
        let mut implicit = BTreeMap::new();

        // Recognizing an entry decodes all of its options, and thousands of fields can name the same message.
        let map_entries: BTreeSet<_> =
            messages.iter().filter(|it| it.as_map_entry().is_some()).map(|it| it.name()).collect();
        for field in fields {
            let type_name = field.type_name().rsplit('.').next().unwrap_or_default();
            let Some(&message) = explicit.get(type_name) else { continue };
            let is_map = field.label() == Label::Repeated
                && field.extendee.is_none()
                && type_name == camel_case(&format!("_{}", field.name())) + "Entry"
                && map_entries.contains(type_name);
            if (is_map || field.kind() == Type::Group)
                && format!(".{}", join(name, type_name)).ends_with(field.type_name())
            {
                explicit.remove(type_name);
                implicit.insert(field.name(), message);
            }
        }
        Self { name, implicit, order: messages.iter().map(|it| explicit.get(it.name()).copied()).collect() }
    }
}

impl Printer<'_> {
    fn write_line(&mut self, line: &str) -> Result<()> {
        if std::mem::take(&mut self.starts_section) && !self.text.ends_with("{\n") {
            self.text.push('\n');
        }
        self.text.extend([&"  ".repeat(self.depth), line, "\n"]);
        self.budget.spend(1 + (self.depth + line.len()) / 4)
    }

    fn write_block(&mut self, header: &str, body: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.write_line(&format!("{header} {{"))?;
        let start = self.text.len();
        self.depth += 1;
        body(self)?;
        (self.depth, self.starts_section) = (self.depth - 1, false);
        if self.text.len() > start {
            return self.write_line("}");
        }
        self.text.insert(start - 1, '}');
        Ok(())
    }

    fn sorted<T, K: Ord>(&self, items: impl IntoIterator<Item = T>, key: impl FnMut(&T) -> K) -> Vec<T> {
        let mut items: Vec<_> = items.into_iter().collect();
        if self.sort {
            items.sort_by_cached_key(key);
        }
        items
    }

    fn write_file(&mut self, file: &File) -> Result<()> {
        self.write_line(if self.is_proto3 { "syntax = \"proto3\";" } else { "syntax = \"proto2\";" })?;
        if !file.package().is_empty() {
            self.write_line(&format!("package {};", file.package()))?;
        }
        self.starts_section = true;
        let [public, weak] = [&file.public_dependencies, &file.weak_dependencies].map(BTreeSet::from_iter);
        for (index, path) in self.sorted((0..).zip(&file.dependencies), |it| (public.contains(&it.0), it.1)) {
            let modifier = [(&public, "public "), (&weak, "weak ")].into_iter().find(|it| it.0.contains(&index));
            self.write_line(&format!("import {}{};", modifier.map_or("", |it| it.1), quote(path.as_bytes())))?;
        }
        self.write_options("File", &file.options)?;
        let scope = Scope::new(file.package(), &file.messages, file.extensions.iter());
        self.write_definitions(scope, &file.enums, &file.extensions)?;
        self.starts_section = true;
        file.services.iter().try_for_each(|it| self.write_service(it))
    }

    fn write_definitions(&mut self, mut scope: Scope<'_>, enums: &[Enum], extensions: &[Field]) -> Result<()> {
        self.starts_section = true;
        self.write_explicit_messages(&mut scope)?;
        enums.iter().try_for_each(|it| self.write_enum(it))?;
        let extensions = self.sorted(extensions, |it| (it.extendee(), it.number));
        for fields in extensions.chunk_by(|left, right| left.extendee == right.extendee) {
            // A group in the middle of a block may need an explicit message before it.
            for fields in fields.chunk_by(|_, right| right.kind() != Type::Group) {
                self.starts_section = true;
                self.write_explicit_messages(&mut scope)?;
                self.write_block(&format!("extend {}", fields[0].extendee()), |this| {
                    fields.iter().try_for_each(|it| this.write_field(it, &mut scope))
                })?;
            }
        }
        scope.order.retain(Option::is_some);
        self.write_explicit_messages(&mut scope)
    }

    /// Writes the explicit messages that precede the next implicit one.
    fn write_explicit_messages(&mut self, scope: &mut Scope<'_>) -> Result<()> {
        while let Some(&Some(message)) = scope.order.front() {
            scope.order.pop_front();
            self.write_message(&format!("message {}", message.name()), message, scope.name)?;
        }
        Ok(())
    }

    fn write_message(&mut self, header: &str, message: &Message, parent: &str) -> Result<()> {
        let name = join(parent, message.name());
        let mut scope = Scope::new(&name, &message.messages, message.fields.iter().chain(&message.extensions));
        let mut oneofs = BTreeMap::<_, Vec<_>>::new();
        for field in self.sorted(&message.fields, |it| it.number) {
            oneofs.entry(field.declared_oneof()).or_default().push(field);
        }
        self.write_block(header, |this| {
            this.write_reserved(&message.reserved_ranges, &message.reserved_names, 1)?;
            this.write_options("Message", &message.options)?;
            this.starts_section = true;
            for field in oneofs.remove(&None).unwrap_or_default() {
                if scope.implicit.contains_key(field.name()) {
                    this.write_explicit_messages(&mut scope)?;
                }
                this.write_field(field, &mut scope)?;
            }
            this.starts_section = true;
            for (index, fields) in this.sorted(oneofs, |it| it.1[0].number) {
                let oneof = index.and_then(|it| message.oneofs.get(it)).ok_or_else(|| invalid("a oneof is missing"))?;
                if fields.iter().any(|it| scope.implicit.contains_key(it.name())) {
                    this.write_explicit_messages(&mut scope)?;
                }
                this.write_block(&format!("oneof {}", oneof.name()), |this| {
                    this.write_options("Oneof", &oneof.options)?;
                    this.starts_section = true;
                    fields.iter().try_for_each(|it| this.write_field(it, &mut scope))
                })?;
            }
            this.starts_section = true;
            for range in this.sorted(&message.extension_ranges, |it| it.start) {
                let options = this.format_option_list("ExtensionRange", &range.options, Vec::new())?;
                // `protox` does not accept options after a single number.
                let end = if options.is_empty() || range.end() - 1 != range.start() { None } else { range.start };
                let end = end.map(|it| format!(" to {it}")).unwrap_or_default();
                this.write_line(&format!("extensions {}{end}{options};", format_range(range, 1)))?;
            }
            this.write_definitions(scope, &message.enums, &message.extensions)
        })
    }

    fn write_field(&mut self, field: &Field, scope: &mut Scope<'_>) -> Result<()> {
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.proto3_optional() || !self.is_proto3 && field.oneof_index.is_none() => "optional ",
            Label::Optional => "",
        };
        let mut attributes = Vec::new();
        if let Some(value) = &field.default_value {
            let value = match field.kind() {
                Type::String => quote(value.as_bytes()),
                Type::Bytes => format!("\"{value}\""),
                _ => value.clone(),
            };
            attributes.push(("default".to_owned(), value));
        }
        if let Some(name) = field.json_name.as_ref().filter(|it| **it != camel_case(field.name())) {
            attributes.push(("json_name".to_owned(), quote(name.as_bytes())));
        }
        let suffix = format!("= {}{}", field.number(), self.format_option_list("Field", &field.options, attributes)?);
        let implicit = scope.implicit.remove(field.name());
        if let Some(position) = implicit.and_then(|_| scope.order.iter().position(Option::is_none)) {
            scope.order.remove(position);
        }
        let declaration = match (implicit, field.kind()) {
            (Some(group), Type::Group) => {
                return self.write_message(&format!("{label}group {} {suffix}", group.name()), group, scope.name);
            }
            (None, Type::Group) => return Err(invalid(format!("the group '{}' has no message", field.name()))),
            _ => match implicit.and_then(Message::as_map_entry) {
                Some((key, value)) => format!("map<{}, {}>", type_name(key), type_name(value)),
                None => format!("{label}{}", type_name(field)),
            },
        };
        self.write_line(&format!("{declaration} {} {suffix};", field.name()))
    }

    fn write_enum(&mut self, definition: &Enum) -> Result<()> {
        self.write_block(&format!("enum {}", definition.name()), |this| {
            this.write_reserved(&definition.reserved_ranges, &definition.reserved_names, 0)?;
            this.write_options("Enum", &definition.options)?;
            // The first value is the default, so it keeps its position.
            let first = definition.values.first().map(|it| it.number);
            for value in this.sorted(&definition.values, |it| (Some(it.number) != first, it.number)) {
                let options = this.format_option_list("EnumValue", &value.options, Vec::new())?;
                this.write_line(&format!("{} = {}{options};", value.name(), value.number()))?;
            }
            Ok(())
        })
    }

    fn write_service(&mut self, service: &Service) -> Result<()> {
        self.write_block(&format!("service {}", service.name()), |this| {
            this.write_options("Service", &service.options)?;
            for method in &service.methods {
                let stream = |is_stream| if is_stream { "stream " } else { "" };
                let input = format!("{}{}", stream(method.client_streaming()), method.input_type());
                let output = format!("{}{}", stream(method.server_streaming()), method.output_type());
                let header = format!("rpc {} ({input}) returns ({output})", method.name());
                if method.options().is_empty() {
                    this.write_line(&format!("{header};"))?;
                } else {
                    this.write_block(&header, |this| this.write_options("Method", &method.options))?;
                }
            }
            Ok(())
        })
    }

    fn write_reserved(&mut self, ranges: &[Range], names: &[String], end_offset: i32) -> Result<()> {
        let ranges = self.sorted(ranges, |it| it.start).into_iter().map(|it| format_range(it, end_offset));
        let names = self.sorted(names, |it| *it).into_iter().map(|it| quote(it.as_bytes()));
        ranges.chain(names).try_for_each(|it| self.write_line(&format!("reserved {it};")))
    }

    /// Writes options as statements, in a section of their own.
    fn write_options(&mut self, kind: &str, options: &Options) -> Result<()> {
        self.starts_section = true;
        let options = options::render(self.pool, kind, options, self.budget)?;
        for (name, value) in self.sorted(options, |it| it.0.clone()) {
            self.write_line(&format!("option {name} = {value};"))?;
        }
        self.starts_section = true;
        Ok(())
    }

    /// Returns `attributes` and the options in brackets, on separate lines if there are several.
    fn format_option_list(
        &mut self,
        kind: &str,
        options: &Options,
        attributes: Vec<(String, String)>,
    ) -> Result<String> {
        let options = options::render(self.pool, kind, options, self.budget)?;
        let options = self.sorted(options.into_iter().chain(attributes), |it| it.0.clone());
        let options: Vec<_> = options.iter().map(|(name, value)| format!("{name} = {value}")).collect();
        let indent = "  ".repeat(self.depth);
        Ok(match options.as_slice() {
            [] => String::new(),
            [option] => format!(" [{option}]"),
            _ => format!(" [\n{indent}  {}\n{indent}]", options.join(&format!(",\n{indent}  "))),
        })
    }
}

/// `end_offset` is 1 for the exclusive ranges of a message, and 0 for the inclusive ranges of an enum.
fn format_range(range: &Range, end_offset: i32) -> String {
    let max = if end_offset == 0 { i32::MAX } else { LAST_FIELD_NUMBER };
    match (range.start(), range.end() - end_offset) {
        (start, last) if start == last => start.to_string(),
        (start, last) if last >= max => format!("{start} to max"),
        (start, last) => format!("{start} to {last}"),
    }
}

fn type_name(field: &Field) -> String {
    field.type_name.clone().unwrap_or_else(|| field.kind().as_str_name().trim_start_matches("TYPE_").to_lowercase())
}

/// Removes each underscore and capitalizes the letter after it, as `protoc` does for JSON names.
fn camel_case(name: &str) -> String {
    let letters = std::iter::once(' ').chain(name.chars()).zip(name.chars()).filter(|it| it.1 != '_');
    letters.map(|(previous, letter)| if previous == '_' { letter.to_ascii_uppercase() } else { letter }).collect()
}
