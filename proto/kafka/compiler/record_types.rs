//! Generates Rust code for an internal topic: one module per record type, and a table that lists them all.

use super::rust::{StructGen, doc, emit, is_set, structures};
use super::schema::{RecordPart, RecordType, Versions};

/// Generates the Rust module for an internal topic's record types. It defines an enum called `name`, with one variant
/// per record type.
pub fn topic(topic: &str, name: &str, types: &[RecordType]) -> String {
    let mut text = format!("// Generated from proto/kafka/{topic}/*.wire.\n\n");
    for record_type in types {
        doc(&mut text, 0, &record_type.doc);
        emit(&mut text, 0, &format!("pub mod {} {{\nuse super::words::*;", record_type.module()));
        data(&format!("{}Key", record_type.name), &record_type.key, &mut text);
        data(&format!("{}Value", record_type.name), &record_type.value, &mut text);
        emit(&mut text, 0, "}\n");
    }
    emit(&mut text, 0, &format!("record_types! {{\n    {name}:"));
    for record_type in types {
        doc(&mut text, 1, &record_type.doc);
        let Versions { first, last } = record_type.keys();
        let name = &record_type.name;
        let module = record_type.module();
        emit(&mut text, 1, &format!("{name} = {first}..={last}, {module}::{name}Key, {module}::{name}Value;"));
    }
    text + "}\n"
}

/// Generates the struct for a record key or value, and the structs nested in it.
fn data(name: &str, data: &RecordPart, out: &mut String) {
    StructGen { scope: &data.scope, name: name.to_owned(), fields: &data.fields, head: impl_header(name, data) }
        .print(&[], out);
    structures(&data.scope, out);
}

/// Generates the opening of an `impl Versioned` block: its constants and the `version` method.
fn impl_header(name: &str, data: &RecordPart) -> String {
    let Versions { first, last } = data.scope.versions;
    let flexible = data.scope.flexible_from;
    let mut text = format!("impl Versioned for {name} {{\n");
    emit(&mut text, 1, &format!("const NAME: &'static str = \"{name}\";"));
    emit(&mut text, 1, &format!("const VERSIONS: Versions = Versions {{ first: {first}, last: {last} }};"));
    emit(&mut text, 1, &format!("const FLEXIBLE_FROM: Option<i16> = {flexible:?};\n"));
    emit(&mut text, 1, "fn version(&self) -> i16 {");
    for field in data.fields.iter().filter(|field| field.must && !field.versions.contains(data.written)) {
        emit(
            &mut text,
            2,
            &format!("if {} {{\n            return {};\n        }}", is_set(field), field.versions.last),
        );
    }
    emit(&mut text, 2, &format!("{}\n    }}", data.written));
    text
}
