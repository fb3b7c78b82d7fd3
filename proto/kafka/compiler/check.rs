//! Validates a parsed schema: checks that its names, versions and tags are consistent with each other.

use super::schema::{Api, Field, Kind, RecordType, Scope, Struct, Versions};

type Result = std::result::Result<(), (usize, String)>;

/// The highest supported tag number. The encoder tracks tagged fields in a `u32`, with one bit per tag.
const MAX_TAG: u32 = 31;

pub fn api(api: &Api, path: &str) -> Result {
    let scope = &api.scope;
    check_file_name(&api.name, &api.module(), path, api.line)?;
    require(api.advertised.covers(scope.versions), api.line, || {
        "the advertised range must include all supported versions".to_owned()
    })?;
    check_structs(scope, api.line, &[(&api.request, "Request"), (&api.response, "Response")], &api.name)?;
    fields(scope, &api.request, true)?;
    fields(scope, &api.response, false)
}

pub fn record_type(record_type: &RecordType, path: &str) -> Result {
    let RecordType { name, line, key, value, .. } = record_type;
    check_file_name(name, &record_type.module(), path, *line)?;
    for (data, kind) in [(key, "Key"), (value, "Value")] {
        let is_version = data.scope.versions.contains(data.written);
        require(is_version, *line, || format!("`written {}` names an unsupported version", data.written))?;
        check_structs(&data.scope, *line, &[(&data.fields, kind)], name)?;
        fields(&data.scope, &data.fields, true)?;
    }
    Ok(())
}

fn check_file_name(name: &str, module: &str, path: &str, line: usize) -> Result {
    require(path.ends_with(&format!("/{module}.wire")), line, || format!("{name} must be defined in {module}.wire"))
}

/// Validates the struct definitions in a schema file, and checks that no field refers to an undefined struct.
fn check_structs(scope: &Scope, line: usize, sections: &[(&Vec<Field>, &str)], name: &str) -> Result {
    if let Some(from) = scope.flexible_from {
        require(from >= scope.versions.first, line, || "`flexible` starts before the first version".to_owned())?;
    }
    // Resolve names first. Struct sizes can only be computed if no reference is undefined or cyclic.
    let all = scope.structs.iter().map(|structure| &structure.fields).chain(sections.iter().map(|(fields, _)| *fields));
    for field in all.flatten() {
        let found = field.kind.structure().is_none_or(|name| scope.find(name).is_some());
        require(found, field.line, || "the field's struct type is not defined in this file".to_owned())?;
    }
    for structure in &scope.structs {
        check_acyclic(scope, structure, &mut Vec::new())?;
        let taken = sections.iter().any(|(_, kind)| structure.name == format!("{name}{kind}"));
        require(!taken, structure.line, || format!("struct {} has the same name as a message", structure.name))?;
    }
    scope.structs.iter().try_for_each(|structure| fields(scope, &structure.fields, structure.in_request))
}

fn require(condition: bool, line: usize, message: impl FnOnce() -> String) -> Result {
    if condition { Ok(()) } else { Err((line, message())) }
}

fn check_acyclic<'a>(scope: &'a Scope, structure: &'a Struct, ancestors: &mut Vec<&'a str>) -> Result {
    let name = &structure.name;
    require(!ancestors.contains(&name.as_str()), structure.line, || format!("{name} contains itself"))?;
    ancestors.push(name);
    for inner in structure.fields.iter().filter_map(|field| scope.find(field.kind.structure()?)) {
        check_acyclic(scope, inner, ancestors)?;
    }
    ancestors.pop();
    Ok(())
}

fn fields(scope: &Scope, fields: &[Field], in_request: bool) -> Result {
    for (index, field) in fields.iter().enumerate() {
        let taken = fields[..index].iter().any(|other| other.name == field.name) || field.name == "tagged_fields";
        require(!taken, field.line, || format!("duplicate field `{}`", field.name))?;
        let tag_taken = field.tag.is_some() && fields[..index].iter().any(|other| other.tag == field.tag);
        require(!tag_taken, field.line, || "duplicate tag".to_owned())?;
        check_field(scope, field, in_request)?;
    }
    Ok(())
}

fn check_field(scope: &Scope, field: &Field, in_request: bool) -> Result {
    let line = field.line;
    let plain = |character: char| character.is_ascii_lowercase() || character.is_ascii_digit() || character == '_';
    let is_name = field.name.starts_with(|first: char| first.is_ascii_lowercase()) && field.name.chars().all(plain);
    require(is_name, line, || format!("invalid field name `{}`: expected [a-z][a-z0-9_]*", field.name))?;
    let all @ Versions { first, last } = scope.versions;
    require(all.covers(field.versions), line, || format!("field versions must be within {first}-{last}"))?;
    let limited = field.versions != all;
    require(limited || !field.must, line, || "`must` is redundant: the field is in all versions".to_owned())?;
    require(in_request || !field.must, line, || {
        "the `must` keyword is only allowed in requests: a response omits the fields that its version lacks".to_owned()
    })?;

    if let Kind::Array(element) = &field.kind {
        let bytes = scope.min_bytes(element, field.versions);
        require(bytes > 0, line, || "an array element must encode to at least 1 byte".to_owned())?;
    }
    if let Some(nullable) = field.nullable {
        check_nullable(field, nullable, all)?;
    }
    if let Some(tag) = field.tag {
        require(tag <= MAX_TAG, line, || format!("a field's tag must not exceed {MAX_TAG}"))?;
        let flexible = scope.is_flexible(field.versions.first);
        require(flexible, line, || "only flexible versions have tagged fields".to_owned())?;
    }
    match &field.default {
        Some(default) => check_default(field, default),
        None => Ok(()),
    }
}

fn check_nullable(field: &Field, nullable: Versions, all: Versions) -> Result {
    let supported = matches!(field.kind, Kind::String | Kind::Bytes | Kind::Records | Kind::Array(_) | Kind::Struct(_));
    require(supported, field.line, || "only strings, bytes, records, arrays and structs can be null".to_owned())?;
    require(field.versions.covers(nullable), field.line, || "`nullable` exceeds the field's version range".to_owned())?;
    let plain = !matches!(field.kind, Kind::Struct(_)) || nullable == field.versions;
    require(plain, field.line, || "a nullable struct must be nullable in all its versions".to_owned())?;
    let tagged = matches!(field.kind, Kind::Struct(_)) && field.tag.is_some();
    require(!tagged || field.versions == all, field.line, || {
        "a nullable tagged struct must exist in all versions of its message".to_owned()
    })
}

fn check_default(field: &Field, text: &str) -> Result {
    let fits = match &field.kind {
        Kind::Bool => text == "true",
        Kind::Int8 => text.parse::<i8>().is_ok(),
        Kind::Int16 => text.parse::<i16>().is_ok(),
        Kind::Uint16 => text.parse::<u16>().is_ok(),
        Kind::Int32 => text.parse::<i32>().is_ok() || is_min_or_max(text),
        Kind::Int64 => text.parse::<i64>().is_ok() || is_min_or_max(text),
        Kind::String | Kind::Bytes | Kind::Records | Kind::Array(_) => text == "empty" && field.nullable.is_some(),
        Kind::Float64 | Kind::Uuid | Kind::Error | Kind::Struct(_) => false,
    };
    let hint = "expected a number that fits the type (or `min` or `max` for int32 and int64), `true`, or `empty` for a \
         nullable field";
    require(fits, field.line, || format!("invalid default `{text}`: {hint}"))
}

fn is_min_or_max(text: &str) -> bool {
    matches!(text, "min" | "max")
}
