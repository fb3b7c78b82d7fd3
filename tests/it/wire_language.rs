//! Tests of the compiler for `proto/kafka/*.wire`: the code that it generates and the errors that it reports.

#[allow(dead_code, reason = "only the build script uses the output file names")]
#[path = "../../proto/kafka/compiler/mod.rs"]
pub mod compiler;

use compiler::Source;

const SMALL: &str = "\
# Greet: say hello.
api 99 Greet   versions 0-3   flexible 2+   served by broker

request
  names     [Name]      1+      must  # whom
    first   string
    last    string?     2-3
  loudness  int32       3   tag 0  = -1

response
  greeting  string   nullable 1+
";

fn compile(text: &str) -> Result<String, String> {
    let source = Source { path: "proto/kafka/greet.wire".to_owned(), text: text.to_owned() };
    let apis = compiler::read(&[source]).map_err(|error| error.to_string())?;
    Ok(compiler::write(&apis).into_iter().map(|output| output.text).collect())
}

#[test]
fn a_field_generates_a_struct_member_a_decoder_and_an_encoder() {
    let rust = compile(SMALL).unwrap();
    for line in [
        "    /// whom",
        "    pub names: Vec<Name>,",
        "names: if version >= 1 { r.array(\"names\", 2, |r| Name::read(version, r))? } else { Vec::new() },",
        "                0 if version >= 3 => it.loudness = r.int32(\"loudness\")?,",
        "            loudness: -1,",
        "            last: if version >= 2 { r.nullable_text(\"last\")? } else { None },",
        "greeting: if version >= 1 { r.nullable_text(\"greeting\")? } else { Some(r.text(\"greeting\")?) },",
        "        if version >= 2 {\n            w.nullable_text(self.last.as_ref());\n        }",
        "        } else if !self.names.is_empty() {\n            w.refuse(\"GreetRequest.names\");\n        }",
        "    Greet = 99, 0..=3, 0..=3, Some(2), Broker, greet::GreetRequest;",
    ] {
        assert!(rust.contains(&format!("{line}\n")), "{line}\nis missing in\n{rust}");
    }
}

/// Checks the schema compiler's error messages. Each case introduces one mistake into a valid schema.
#[test]
fn a_schema_error_includes_its_line_and_the_allowed_syntax() {
    for (valid, invalid, expected) in [
        ("versions 0-3", "versions 3-0", "2: invalid version range: expected `api KEY NAME versions A-B"),
        ("by broker", "by zookeeper", "2: unknown `served by` role: expected"),
        ("api 99", "api many", "2: invalid API key"),
        ("Greet   v", "Wave   v", "2: Wave must be defined in wave.wire"),
        ("request", "question", "4: expected the line `request`"),
        ("  names ", "   names ", "5: indentation must be a multiple of 2 spaces"),
        ("int32 ", "int31 ", "8: unknown type `int31`: expected one of bool int8"),
        ("loudness  int32       3   tag 0  = -1", "others  [Name]\n    first  string", "8: Name is defined twice"),
        ("1+      must", "7+      must", "5: invalid version range `7+`"),
        ("1+      must", "1+    must  must", "5: unexpected `must`: expected `NAME TYPE [VERSIONS]"),
        ("1+      must", "must", "5: `must` is redundant: the field is in all versions"),
        ("greeting  string ", "greeting  string  1+  must\n  more  string ", "11: the `must` keyword is only allowed"),
        ("    first   string", "    first   Missing", "6: the field's struct type is not defined"),
        ("    first   string", "    first   Name", "5: Name contains itself"),
        ("    first   string", "    first   string = empty", "6: invalid default `empty`: expected a number"),
        ("    first   string", "    last   string", "7: duplicate field `last`"),
        ("    first   string", "    First   string", "6: invalid field name `First`"),
        ("2-3", "2-9", "7: field versions must be within 0-3"),
        ("tag 0", "tag 32", "8: a field's tag must not exceed 31"),
        ("3   tag 0", "1+   tag 0", "8: only flexible versions have tagged fields"),
        ("= -1", "= loud", "8: invalid default `loud`"),
        ("string   nullable 1+", "int32?", "11: only strings, bytes, records, arrays and structs can be null"),
        ("response\n", "response\n    deep int8\n", "11: unexpected indentation: only the fields of a struct"),
    ] {
        assert!(SMALL.contains(valid), "{valid} is not in the schema");
        let error = compile(&SMALL.replacen(valid, invalid, 1)).expect_err(invalid);
        assert!(error.starts_with(&format!("proto/kafka/greet.wire:{expected}")), "{invalid}: {error}");
    }
}

const SMALL_RECORD: &str = "\
# Nest: where a bird lives.
record 7-8 Nest   versions 0-2   flexible 2+   written 1

key
  bird    string

value
  height  int32
  until   int64   0          = -1  must
  mate    Mate
    name  string
";

fn compile_record(text: &str) -> Result<String, String> {
    let source = Source { path: "proto/kafka/trees/nest.wire".to_owned(), text: text.to_owned() };
    let types = compiler::read_record_types(&[source]).map_err(|error| error.to_string())?;
    Ok(compiler::write_record_types("trees", "TreeRecord", &types).text)
}

#[test]
fn record_type_becomes_a_key_a_value_and_an_entry() {
    let rust = compile_record(SMALL_RECORD).unwrap();
    for line in [
        "pub mod nest {",
        "impl Versioned for NestKey {",
        "    const VERSIONS: Versions = Versions { first: 7, last: 8 };",
        "impl Versioned for NestValue {",
        "    const FLEXIBLE_FROM: Option<i16> = Some(2);",
        "        if self.until != -1 {\n            return 0;\n        }\n        1",
        "    TreeRecord:",
        "    Nest = 7..=8, nest::NestKey, nest::NestValue;",
    ] {
        assert!(rust.contains(&format!("{line}\n")), "{line}\nis missing in\n{rust}");
    }
}

#[test]
fn errors_in_a_record_type_are_reported() {
    for (valid, invalid, expected) in [
        ("record 7-8", "api 7", "2: invalid `record` line: expected `record KEY NAME versions A-B"),
        ("written 1", "written 3", "2: `written 3` names an unsupported version"),
        ("Nest   v", "Hole   v", "2: Hole must be defined in hole.wire"),
        ("key\n", "value\n", "4: expected the line `key`"),
        ("Mate\n", "Mate?   2  tag 0\n", "10: a nullable tagged struct must exist in all versions"),
        ("Mate\n", "Mate?   tag 0\n", "10: only flexible versions have tagged fields"),
        ("Mate\n", "NestValue\n", "10: struct NestValue has the same name as a message"),
    ] {
        assert!(SMALL_RECORD.contains(valid), "{valid} is not in the schema");
        let error = compile_record(&SMALL_RECORD.replacen(valid, invalid, 1)).expect_err(invalid);
        assert!(error.starts_with(&format!("proto/kafka/trees/nest.wire:{expected}")), "{invalid}: {error}");
    }
}
