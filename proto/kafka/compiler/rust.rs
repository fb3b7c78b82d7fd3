//! Generates a Rust struct, with `read` and `write` methods, from a list of schema fields.
//!
//! Each struct has the fields of all versions. The generated code only determines which fields are present and in which
//! order. Encoding and validating the bytes is left to `kafka_wire/reader.rs` and `kafka_wire/writer.rs`.

use std::fmt::Write;

use super::schema::{Field, Kind, Scope, Versions};

/// The generator for one Rust struct.
pub struct StructGen<'a> {
    pub scope: &'a Scope,
    pub name: String,
    pub fields: &'a [Field],
    /// The first lines of the `impl` block that holds `read` and `write`, such as `impl Message for ProduceRequest {`
    /// followed by the trait's constants.
    pub head: String,
}

/// Generates Rust code for every struct that a `.wire` file defines in `scope`.
pub fn structures(scope: &Scope, out: &mut String) {
    for structure in &scope.structs {
        let name = structure.name.clone();
        let fields = &structure.fields;
        StructGen { scope, head: format!("impl {name} {{"), name, fields }.print(&[], out);
    }
}

impl StructGen<'_> {
    pub fn print(&self, doc_lines: &[String], out: &mut String) {
        let derives_default = self.fields.iter().all(|field| field.default.is_none());
        out.push('\n');
        doc(out, 0, doc_lines);
        let default = if derives_default { ", Default" } else { "" };
        emit(out, 0, &format!("#[derive(Clone, Debug, PartialEq{default})]"));
        emit(out, 0, &format!("pub struct {} {{", self.name));
        for field in self.fields {
            doc(out, 1, &field.doc);
            emit(out, 1, &format!("pub {}: {},", identifier(&field.name), rust_type(field)));
        }
        if self.has_tags() {
            emit(out, 1, "/// Tagged fields that are not in the schema, preserved unchanged.");
            emit(out, 1, "pub tagged_fields: TaggedFields,");
        }
        emit(out, 0, "}");
        if !derives_default {
            self.print_default(out);
        }
        self.print_codec(out);
    }

    fn print_default(&self, out: &mut String) {
        emit(out, 0, &format!("\nimpl Default for {} {{", self.name));
        emit(out, 1, "fn default() -> Self {");
        emit(out, 2, "Self {");
        for field in self.fields {
            emit(out, 3, &format!("{}: {},", identifier(&field.name), default(field)));
        }
        if self.has_tags() {
            emit(out, 3, "tagged_fields: TaggedFields::default(),");
        }
        emit(out, 2, "}\n    }\n}");
    }

    fn print_codec(&self, out: &mut String) {
        // The trait fixes the method signatures, so prefix the parameters that this struct does not use with `_`.
        let version = if self.depends_on_version() { "version" } else { "_version" };
        let used = if self.fields.is_empty() && !self.has_tags() { "_" } else { "" };
        emit(out, 0, &format!("\n{}", self.head));
        // `#[inline]` defers compilation until a method is used. A broker never reads most responses, for example.
        emit(out, 1, "#[inline]");
        emit(out, 1, &format!("fn read({version}: i16, {used}r: &mut Reader) -> Result<Self, DecodeError> {{"));
        self.print_read(out);
        emit(out, 1, "}\n\n    #[inline]");
        emit(out, 1, &format!("fn write(&self, {version}: i16, {used}w: &mut Writer) {{"));
        self.print_write(out);
        emit(out, 1, "}\n}");
    }

    fn depends_on_version(&self) -> bool {
        let null_depends = |field| self.nullable_when(field).is_some_and(|condition| !condition.is_empty());
        let depends = |field: &Field| self.present(field.versions).is_some() || field.kind.structure().is_some();
        self.fields.iter().any(|field| depends(field) || null_depends(field))
    }

    fn print_read(&self, out: &mut String) {
        let known = self.fields.iter().any(|field| field.tag.is_some());
        emit(out, 2, if known { "let mut it = Self {" } else { "Ok(Self {" });
        for field in self.fields {
            let read = self.read(field);
            let default = default(field);
            let value = match (field.tag, self.present(field.versions)) {
                (Some(_), _) => default,
                (None, None) => read,
                (None, Some(present)) => format!("if {present} {{ {read} }} else {{ {default} }}"),
            };
            emit(out, 3, &format!("{}: {value},", identifier(&field.name)));
        }
        match (self.has_tags(), known) {
            (true, true) => emit(out, 3, "tagged_fields: TaggedFields::default(),"),
            (true, false) => emit(out, 3, "tagged_fields: r.tagged_fields(|_, _| Ok(false))?,"),
            (false, _) => {}
        }
        if !known {
            return emit(out, 2, "})");
        }
        emit(out, 2, "};\n        it.tagged_fields = r.tagged_fields(|r, tag| {");
        emit(out, 3, "match tag {");
        for field in self.fields {
            let Some(tag) = field.tag else { continue };
            let guard = self.present(field.versions).map_or(String::new(), |present| format!(" if {present}"));
            emit(out, 4, &format!("{tag}{guard} => it.{} = {},", identifier(&field.name), self.read(field)));
        }
        emit(out, 4, "_ => return Ok(false),\n            }\n            Ok(true)\n        })?;\n        Ok(it)");
    }

    fn print_write(&self, out: &mut String) {
        for field in self.fields.iter().filter(|field| field.tag.is_none()) {
            match self.present(field.versions) {
                None => emit(out, 2, &format!("{};", self.write(field))),
                Some(present) => {
                    emit(out, 2, &format!("if {present} {{\n            {};", self.write(field)));
                    if field.must {
                        emit(
                            out,
                            2,
                            &format!("}} else if {} {{\n            {};", is_set(field), self.reject_call(field)),
                        );
                    }
                    emit(out, 2, "}");
                }
            }
        }
        let known: Vec<&Field> = self.fields.iter().filter(|field| field.tag.is_some()).collect();
        if known.is_empty() {
            if self.has_tags() {
                emit(out, 2, "w.tagged_fields(&self.tagged_fields);");
            }
            return;
        }
        emit(out, 2, "let mut known = KnownTags::default();");
        for field in &known {
            let tag = field.tag.unwrap_or_default();
            if is_tagged_structure(field) {
                emit(out, 2, &format!("known.add({tag});")); // Kafka omits an empty struct, but not a null one
                continue;
            }
            let guard = self.present(field.versions).map_or(String::new(), |present| format!("{present} && "));
            emit(out, 2, &format!("if {guard}{} {{\n            known.add({tag});", is_set(field)));
            if field.must {
                emit(out, 2, &format!("}} else if {} {{\n            {};", is_set(field), self.reject_call(field)));
            }
            emit(out, 2, "}");
        }
        if let [only] = known[..] {
            let write = self.write(only);
            return emit(out, 2, &format!("w.known_and_tagged_fields(known, &self.tagged_fields, |w, _| {write});"));
        }
        emit(out, 2, "w.known_and_tagged_fields(known, &self.tagged_fields, |w, tag| match tag {");
        for (index, field) in known.iter().enumerate() {
            let tag = field.tag.unwrap_or_default();
            let is_last = index + 1 == known.len();
            let pattern = if is_last { "_".to_owned() } else { tag.to_string() };
            emit(out, 3, &format!("{pattern} => {},", self.write(field)));
        }
        emit(out, 2, "});");
    }

    fn has_tags(&self) -> bool {
        self.scope.flexible_from.is_some()
    }

    fn reject_call(&self, field: &Field) -> String {
        format!("w.refuse(\"{}.{}\")", self.name, field.name)
    }

    /// Returns a Rust condition that tests whether the message version has a field, or `None` if all versions do.
    fn present(&self, versions: Versions) -> Option<String> {
        let all = self.scope.versions;
        let Versions { first, last } = versions;
        match (first > all.first, last < all.last) {
            (false, false) => None,
            (true, false) => Some(format!("version >= {first}")),
            (false, true) => Some(format!("version <= {last}")),
            (true, true) if first == last => Some(format!("version == {first}")),
            (true, true) => Some(format!("({first}..={last}).contains(&version)")),
        }
    }

    /// Returns a Rust condition that is true in the message versions in which a field may be null. Returns an empty
    /// string if the field is always nullable, and `None` if it never is.
    fn nullable_when(&self, field: &Field) -> Option<String> {
        let nullable = field.nullable?;
        if nullable.covers(field.versions) { Some(String::new()) } else { self.present(nullable) }
    }

    /// Returns the Rust expression that decodes a field.
    fn read(&self, field: &Field) -> String {
        let name = &field.name;
        let bare = match &field.kind {
            Kind::Array(element) => {
                let bytes = self.scope.min_bytes(element, field.versions);
                let each = match &**element {
                    Kind::Struct(structure) => format!("{structure}::read(version, r)"),
                    kind => format!("r.{}(\"\")", method_name(kind)),
                };
                format!("array(\"{name}\", {bytes}, |r| {each})?")
            }
            Kind::Struct(structure) => {
                let tagged = if is_tagged_structure(field) { "tagged_" } else { "" };
                format!("{tagged}structure(\"{name}\", |r| {structure}::read(version, r))?")
            }
            kind => format!("{}(\"{name}\")?", method_name(kind)),
        };
        match self.nullable_when(field).as_deref() {
            None => format!("r.{bare}"),
            Some("") => format!("r.nullable_{bare}"),
            Some(null) => format!("if {null} {{ r.nullable_{bare} }} else {{ Some(r.{bare}) }}"),
        }
    }

    /// Returns an expression that writes a field. Null is written as empty in versions that do not allow null.
    fn write(&self, field: &Field) -> String {
        let name = format!("self.{}", identifier(&field.name));
        let tagged = if is_tagged_structure(field) { "tagged_" } else { "" };
        let each = match field.kind.element() {
            Kind::Struct(_) => "it.write(version, w)".to_owned(),
            kind if is_copy(kind) => format!("w.{}(*it)", method_name(kind)),
            kind => format!("w.{}(it)", method_name(kind)),
        };
        let (plain, or_empty, or_null) = match &field.kind {
            Kind::Array(_) => (
                format!("w.array(&{name}, |w, it| {each})"),
                format!("w.array({name}.as_deref().unwrap_or_default(), |w, it| {each})"),
                format!("w.nullable_array({name}.as_deref(), |w, it| {each})"),
            ),
            Kind::Struct(_) => (
                format!("{name}.write(version, w)"),
                String::new(),
                format!("w.nullable_{tagged}structure({name}.as_ref(), |w, it| {each})"),
            ),
            Kind::Int32 if field.name == "throttle_time_ms" => {
                (format!("w.throttle_time({name})"), String::new(), String::new())
            }
            kind if is_copy(kind) => (format!("w.{}({name})", method_name(kind)), String::new(), String::new()),
            kind => (
                format!("w.{}(&{name})", method_name(kind)),
                format!("w.{}(&{name}.clone().unwrap_or_default())", method_name(kind)),
                format!("w.nullable_{}({name}.as_ref())", method_name(kind)),
            ),
        };
        match self.nullable_when(field).as_deref() {
            None => plain,
            Some("") => or_null,
            Some(null) => format!("if {null} {{ {or_null} }} else {{ {or_empty} }}"),
        }
    }
}

/// Returns whether the field is a nullable tagged struct, for which Kafka has a special encoding.
fn is_tagged_structure(field: &Field) -> bool {
    matches!(field.kind, Kind::Struct(_)) && field.nullable.is_some() && field.tag.is_some()
}

/// Returns the name of the `Reader` and `Writer` methods for a field type.
fn method_name(kind: &Kind) -> &'static str {
    match kind {
        Kind::Bool => "boolean",
        Kind::Int8 => "int8",
        Kind::Int16 => "int16",
        Kind::Uint16 => "uint16",
        Kind::Int32 => "int32",
        Kind::Int64 => "int64",
        Kind::Float64 => "float64",
        Kind::Uuid => "uuid",
        Kind::String => "text",
        Kind::Bytes => "bytes",
        Kind::Records => "records",
        Kind::Error => "error",
        Kind::Struct(_) => "structure",
        Kind::Array(_) => "array",
    }
}

fn is_copy(kind: &Kind) -> bool {
    !matches!(kind, Kind::String | Kind::Bytes | Kind::Records | Kind::Struct(_) | Kind::Array(_))
}

fn rust_type(field: &Field) -> String {
    let bare = bare_type(&field.kind);
    if field.nullable.is_some() { format!("Option<{bare}>") } else { bare }
}

fn bare_type(kind: &Kind) -> String {
    match kind {
        Kind::Bool => "bool".to_owned(),
        Kind::Int8 => "i8".to_owned(),
        Kind::Int16 => "i16".to_owned(),
        Kind::Uint16 => "u16".to_owned(),
        Kind::Int32 => "i32".to_owned(),
        Kind::Int64 => "i64".to_owned(),
        Kind::Float64 => "f64".to_owned(),
        Kind::Uuid => "Uuid".to_owned(),
        Kind::String => "Text".to_owned(),
        Kind::Bytes => "Bytes".to_owned(),
        Kind::Records => "Records".to_owned(),
        Kind::Error => "ErrorCode".to_owned(),
        Kind::Struct(name) => name.clone(),
        Kind::Array(element) => format!("Vec<{}>", bare_type(element)),
    }
}

/// Returns an expression for a field's default value.
fn default(field: &Field) -> String {
    match field.default.as_deref() {
        Some("empty") => format!("Some({})", type_default(&field.kind)),
        Some(bound @ ("min" | "max")) => format!("{}::{}", bare_type(&field.kind), bound.to_uppercase()),
        Some(value) => value.to_owned(),
        None if field.nullable.is_some() => "None".to_owned(),
        None => type_default(&field.kind),
    }
}

fn type_default(kind: &Kind) -> String {
    match kind {
        Kind::Bool => "false".to_owned(),
        Kind::Float64 => "0.0".to_owned(),
        Kind::Uuid => "Uuid::ZERO".to_owned(),
        Kind::Error => "ErrorCode::None".to_owned(),
        Kind::Array(_) => "Vec::new()".to_owned(),
        Kind::String | Kind::Bytes | Kind::Records | Kind::Struct(_) => format!("{}::default()", bare_type(kind)),
        Kind::Int8 | Kind::Int16 | Kind::Uint16 | Kind::Int32 | Kind::Int64 => "0".to_owned(),
    }
}

/// Returns a Rust condition that tests whether a field differs from its default.
pub fn is_set(field: &Field) -> String {
    let name = format!("self.{}", identifier(&field.name));
    match (&field.kind, field.default.as_deref()) {
        (_, Some("empty")) => format!("{name}.as_ref().is_none_or(|it| !it.is_empty())"),
        (_, None) if field.nullable.is_some() => format!("{name}.is_some()"),
        (Kind::String | Kind::Bytes | Kind::Records | Kind::Array(_), _) => format!("!{name}.is_empty()"),
        (Kind::Bool, Some(_)) => format!("!{name}"),
        (Kind::Bool, None) => name,
        _ => format!("{name} != {}", default(field)),
    }
}

/// Returns a field name as a Rust identifier, escaping keywords.
fn identifier(name: &str) -> String {
    const RESERVED: [&str; 10] = ["as", "final", "in", "loop", "match", "move", "ref", "type", "use", "where"];
    if RESERVED.contains(&name) { format!("r#{name}") } else { name.to_owned() }
}

pub fn doc(out: &mut String, depth: usize, lines: &[String]) {
    for line in lines {
        emit(out, depth, format!("/// {line}").trim_end());
    }
}

/// Appends `line` and a newline. If `line` contains several lines, only the first is indented.
pub fn emit(out: &mut String, depth: usize, line: &str) {
    let _ = writeln!(out, "{:indent$}{line}", "", indent = 4 * depth); // writing to a String cannot fail
}
