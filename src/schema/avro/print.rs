//! Prints a schema exactly as Java's `Schema.toString()` does, including the way it spells strings and numbers.

use std::collections::BTreeSet;
use std::fmt::{Debug, LowerExp};

use super::{AvroSchema, Field, Kind, NO_NAMESPACE, Name, NamespaceId, Properties, Type, TypeId, descend};
use crate::schema::SchemaError;
use crate::schema::json::Json;
use crate::schema::limits::MAX_SCHEMA_BYTES;

impl AvroSchema {
    pub(in crate::schema) fn print(&self, normalize: bool) -> String {
        self.try_print(normalize).expect("`parse` has printed the schema, and sorting does not change its size")
    }

    /// Prints the schema, and fails if the text is too long or too deep.
    pub(super) fn try_print(&self, normalize: bool) -> Result<String, SchemaError> {
        let mut printer = Printer { schema: self, normalize, printed: BTreeSet::new(), output: String::new() };
        printer.write_type(self.root, NO_NAMESPACE, 0)?;
        printer.check_size(0)?;
        Ok(printer.output)
    }
}

struct Printer<'a> {
    schema: &'a AvroSchema,
    normalize: bool,
    /// The named types whose definitions have been printed. Later uses print only the name.
    printed: BTreeSet<TypeId>,
    output: String,
}

impl Printer<'_> {
    fn write_type(&mut self, id: TypeId, namespace: NamespaceId, depth: usize) -> Result<(), SchemaError> {
        let depth = descend(depth)?;
        self.check_size(0)?;
        let definition = &self.schema.types[id];
        match (&definition.name, &definition.kind) {
            (Some(name), _) if id < self.schema.first_own_type || !self.printed.insert(id) => {
                let reference = self.qualify(name, namespace);
                write_string(&mut self.output, &reference);
            }
            (Some(name), _) => self.write_named_type(definition, name, namespace, depth)?,
            (None, Kind::Union(branches)) => {
                self.output.push('[');
                for &branch in branches {
                    write_separator(&mut self.output);
                    self.write_type(branch, namespace, depth)?;
                }
                self.output.push(']');
            }
            (None, kind) if definition.properties.is_empty() && !matches!(kind, Kind::Array(_) | Kind::Map(_)) => {
                write_string(&mut self.output, kind.keyword());
            }
            (None, kind) => {
                self.output.push('{');
                self.write_text("type", Some(kind.keyword()));
                if let Kind::Array(element) | Kind::Map(element) = kind {
                    write_key(&mut self.output, if matches!(kind, Kind::Array(_)) { "items" } else { "values" });
                    self.write_type(*element, namespace, depth)?;
                }
                self.write_properties(&definition.properties);
                self.output.push('}');
            }
        }
        Ok(())
    }

    fn write_named_type(
        &mut self,
        definition: &Type,
        name: &Name,
        enclosing: NamespaceId,
        depth: usize,
    ) -> Result<(), SchemaError> {
        let is_error = matches!(&definition.kind, Kind::Record(record) if record.is_error);
        self.output.push('{');
        self.write_text("type", Some(if is_error { "error" } else { definition.kind.keyword() }));
        self.write_text("name", Some(&name.simple));
        self.write_text("namespace", (name.namespace != enclosing).then_some(&self.schema.namespaces[name.namespace]));
        self.write_text("doc", definition.doc.as_deref());
        match &definition.kind {
            Kind::Record(record) => {
                self.output.push_str(",\"fields\":[");
                record.fields.iter().try_for_each(|field| self.write_field(field, name.namespace, depth))?;
                self.output.push(']');
            }
            Kind::Enum(enumeration) => {
                self.write_texts("symbols", &enumeration.symbols);
                self.write_text("default", enumeration.default.as_deref());
            }
            Kind::Fixed(size) => self.output.push_str(&format!(",\"size\":{size}")),
            _ => {}
        }
        self.write_properties(&definition.properties);
        let mut aliases = Vec::new();
        let mut alias_bytes = 0;
        for alias in &definition.aliases {
            let alias = self.qualify(alias, name.namespace);
            alias_bytes += alias.len();
            self.check_size(alias_bytes)?;
            aliases.push(alias);
        }
        self.write_aliases(&aliases);
        self.output.push('}');
        Ok(())
    }

    fn write_field(&mut self, field: &Field, namespace: NamespaceId, depth: usize) -> Result<(), SchemaError> {
        write_separator(&mut self.output);
        self.output.push('{');
        self.write_text("name", Some(&field.name));
        write_key(&mut self.output, "type");
        self.write_type(field.type_id, namespace, depth)?;
        self.write_text("doc", field.doc.as_deref());
        if let Some(default) = &field.default {
            self.write_properties(&vec![("default".to_owned(), default.clone())]);
        }
        self.write_text("order", field.order.as_deref());
        self.write_aliases(&field.aliases);
        self.write_properties(&field.properties);
        self.output.push('}');
        Ok(())
    }

    /// Returns the text that refers to `name` from within `namespace`.
    fn qualify(&self, name: &Name, namespace: NamespaceId) -> String {
        let is_keyword = Kind::primitive(&name.simple).is_some()
            || ["record", "enum", "array", "map", "union", "fixed"].contains(&name.simple.as_str());
        if name.namespace == namespace && !is_keyword {
            name.simple.clone()
        } else {
            self.schema.name_parts(name).concat()
        }
    }

    fn write_aliases(&mut self, aliases: &[String]) {
        let mut seen = BTreeSet::new();
        let mut aliases: Vec<_> = aliases.iter().filter(|alias| seen.insert(*alias)).cloned().collect();
        if self.normalize {
            aliases.sort();
        }
        if !aliases.is_empty() {
            self.write_texts("aliases", &aliases);
        }
    }

    fn write_properties(&mut self, properties: &Properties) {
        let mut properties = properties.clone();
        if self.normalize {
            properties.sort_by(|left, right| left.0.cmp(&right.0));
            properties.iter_mut().for_each(|(_, value)| value.sort_keys());
        }
        write_members(&mut self.output, &properties);
    }

    fn write_text(&mut self, key: &str, text: Option<&str>) {
        if let Some(text) = text {
            write_key(&mut self.output, key);
            write_string(&mut self.output, text);
        }
    }

    fn write_texts(&mut self, key: &str, texts: &[String]) {
        write_key(&mut self.output, key);
        write_json(&mut self.output, &Json::Array(texts.iter().cloned().map(Json::String).collect()));
    }

    fn check_size(&self, pending_bytes: usize) -> Result<(), SchemaError> {
        if self.output.len() + pending_bytes > MAX_SCHEMA_BYTES {
            return Err(SchemaError(format!("the printed schema exceeds the limit of {MAX_SCHEMA_BYTES} bytes")));
        }
        Ok(())
    }
}

fn write_json(output: &mut String, json: &Json) {
    match json {
        Json::String(text) => write_string(output, text),
        Json::Number(number) if number.is_f64() => write_float(output, number.as_f64().unwrap_or_default()),
        Json::Array(items) => {
            output.push('[');
            for item in items {
                write_separator(output);
                write_json(output, item);
            }
            output.push(']');
        }
        Json::Object(members) => {
            output.push('{');
            write_members(output, members);
            output.push('}');
        }
        _ => output.push_str(&json.to_string()),
    }
}

fn write_members(output: &mut String, members: &Properties) {
    for (key, value) in members {
        write_key(output, key);
        write_json(output, value);
    }
}

/// Writes a comma, unless the next item is the first of its array or object.
pub(super) fn write_separator(output: &mut String) {
    if !output.ends_with(['[', '{']) {
        output.push(',');
    }
}

pub(super) fn write_key(output: &mut String, key: &str) {
    write_separator(output);
    write_string(output, key);
    output.push(':');
}

pub(super) fn write_string(output: &mut String, text: &str) {
    output.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => output.extend(['\\', character]),
            '\u{8}' => output.push_str("\\b"),
            '\t' => output.push_str("\\t"),
            '\n' => output.push_str("\\n"),
            '\u{c}' => output.push_str("\\f"),
            '\r' => output.push_str("\\r"),
            ..' ' => output.push_str(&format!("\\u{:04X}", u32::from(character))),
            _ => output.push(character),
        }
    }
    output.push('"');
}

/// Writes a number like Java's `Double.toString`, and quotes the values that JSON has no numbers for.
pub(super) fn write_float<F: Copy + Debug + LowerExp + Into<f64>>(output: &mut String, value: F) {
    let magnitude = value.into().abs();
    output.push_str(&match format!("{value:e}").split_once('e') {
        None => format!("\"{value:?}\"").replace("inf", "Infinity"),
        Some(_) if magnitude == 0.0 || (1e-3..1e7).contains(&magnitude) => format!("{value:?}"),
        Some((digits, exponent)) if digits.contains('.') => format!("{digits}E{exponent}"),
        Some((digit, exponent)) => format!("{digit}.0E{exponent}"),
    });
}
