//! Tests of parsing, printing, compatibility and record conversion.

use prost_reflect::{DynamicMessage, ReflectMessage, Value};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use super::*;

/// A schema in its printed form, with every kind of definition.
const COMPLETE: &str = r#"syntax = "proto2";
package p;

import "confluent/meta.proto";
import public "google/type/date.proto";

option java_package = "x";

message A {
  reserved 9 to 11;
  reserved "old";

  message N {}
  map<string, N> by_name = 2 [(confluent.field_meta) = { doc: "é\n", params: { key: "k", value: "v" } }];
  optional bytes data = 1 [
    deprecated = true,
    default = "\001"
  ];
  repeated group G = 4 {
    required E e = 1 [default = Y];
  }

  oneof o {
    google.type.Date date = 3 [json_name = "day"];
  }

  extensions 100 to max;
}
enum E {
  X = 0;
  Y = -1;
}

extend A {
  repeated sint32 extra = 100 [packed = true];
}

service S {
  rpc Call (stream A) returns (A.N);
}
"#;

fn parse(text: &str) -> ProtobufSchema {
    ProtobufSchema::parse(text, &[], &mut Budget::default()).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn proto3(body: &str) -> ProtobufSchema {
    parse(&format!("syntax = 'proto3'; {body}"))
}

fn rules(reader: &ProtobufSchema, writer: &ProtobufSchema) -> Vec<&'static str> {
    reader.check_reads(writer, &mut Budget::default()).unwrap().iter().map(|it| it.rule).collect()
}

fn below(rng: &mut SplitMix64, limit: usize) -> usize {
    rng.next_u32() as usize % limit
}

#[test]
fn text_and_descriptor_print_alike() {
    let schema = parse(&format!("/* {{ */ {}// end", COMPLETE.replace('\n', " // note\n")));
    assert_eq!(schema.text, COMPLETE);
    assert_eq!(parse(&schema.serialized()).normalized, schema.normalized);
    assert_eq!(parse(&schema.normalized).normalized, schema.normalized);
    assert!(schema.normalized.contains("map<string, .p.A.N> by_name"), "{}", schema.normalized);
    assert!(proto3("option (unknown).a = 1;").text.contains("option (unknown).a = 1;"));
}

#[test]
fn built_in_imports_are_valid() {
    let names = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text \
        money month phone_number postal_address quaternion timeofday";
    let imports: String = names.split(' ').map(|it| format!("import 'google/type/{it}.proto';")).collect();
    proto3(&format!("{imports} import 'confluent/type/decimal.proto'; message A {{ confluent.type.Decimal d = 1; }}"));
}

#[test]
fn invalid_and_hostile_schemas_are_rejected() {
    for (text, expected) in [
        ("edition = '2023';".to_owned(), "editions"),
        ("import 'Cargo.toml';".to_owned(), "no reference"),
        ("message A { optional B b = 1; }".to_owned(), "'B'"),
        ("message A { reserved 1 to 5, 5; }".to_owned(), "overlap"),
        ("package google.protobuf; message FieldOptions { repeated int32 a = 2; }".to_owned(), "Google's"),
        ("message A {".repeat(10_000), "nesting"),
        (format!("option a = {{ {}", "a <".repeat(10_000)), "nesting"),
        (format!("package {}a;", "a . ".repeat(10_000)), "longer"),
        (format!("message A {{ extensions {}1 to 2 [a = '{}']; }}", "1,".repeat(999), "a".repeat(99_999)), "steps"),
    ] {
        let error = ProtobufSchema::parse(&text, &[], &mut Budget::default()).err().unwrap().0;
        assert!(error.contains(expected), "expected {expected}: {error}");
    }
}

#[test]
fn input_at_the_limits_fits_the_stack() {
    let (open, close) = ("a { ".repeat(38), "} ".repeat(38));
    parse(&format!(
        "import 'google/protobuf/descriptor.proto'; option (o) = {{ {open}{close} }}; option go_package = '{}';
        message A {{ optional A a = 1; }} extend google.protobuf.FileOptions {{ optional A o = 5000; }} {}{}",
        "é".repeat(50_000),
        "message M {".repeat(31),
        "}".repeat(31)
    ));
    let mut files = vec![("0".to_owned(), proto3("message A {}").serialized())];
    files.extend((1..256).map(|it| (it.to_string(), format!("import '{}';", it - 1))));
    files[255].1 += &format!("{}{}", "message M {".repeat(31), "}".repeat(31));
    let dependencies: Vec<_> = files.iter().map(|(name, text)| Dependency { name, text }).collect();
    ProtobufSchema::parse("import '255';", &dependencies, &mut Budget::default()).unwrap();
    assert!(
        ProtobufSchema::parse("import 'a';", &[Dependency { name: "a", text: "import 'a';" }], &mut Budget::default())
            .is_err()
    );
}

#[test]
fn mutated_schemas_fail_or_print_stably() {
    let (mut rng, mut valid) = (SplitMix64::seed_from_u64(1), 0);
    let descriptor = parse(COMPLETE).descriptor;
    for round in 0..300 {
        let mut bytes = if round % 2 == 0 { COMPLETE.as_bytes().to_vec() } else { descriptor.clone() };
        let (target, source) = (below(&mut rng, bytes.len()), below(&mut rng, bytes.len()));
        bytes[target] = bytes[source];
        let text = if round % 2 == 0 { String::from_utf8_lossy(&bytes).into_owned() } else { STANDARD.encode(bytes) };
        if let Ok(schema) = ProtobufSchema::parse(&text, &[], &mut Budget::default()) {
            assert_eq!(parse(&schema.text).text, schema.text);
            valid += 1;
        }
    }
    assert!((20..280).contains(&valid), "{valid} schemas were valid");
}

#[test]
fn each_rule_is_reported() {
    let message = |body| parse(&format!("message A {{ {body} }} message B {{}} enum E {{ X = 0; }}"));
    let two = "optional bool a = 1; optional bool b = 2;";
    let both = "oneof o { bool a = 1; bool b = 2; }";
    for (writer, reader, expected) in [
        ("optional int32 a = 1;", "optional E b = 1; optional A c = 2;", ""),
        ("optional int32 a = 1;", "optional B a = 1;", "FIELD_KIND_CHANGED"),
        ("map<bool, int32> a = 1;", "map<bool, sint32> b = 1;", "FIELD_SCALAR_KIND_CHANGED"),
        ("optional A a = 1;", "optional B a = 1;", "FIELD_NAMED_TYPE_CHANGED"),
        ("repeated int32 a = 1;", "optional int32 a = 1;", "FIELD_NUMERIC_LABEL_CHANGED"),
        ("", "required int32 a = 1;", "REQUIRED_FIELD_ADDED"),
        ("required int32 a = 1;", "", "REQUIRED_FIELD_REMOVED"),
        ("message N {}", "", "MESSAGE_REMOVED"),
        (both, "oneof o { bool a = 1; }", "ONEOF_FIELD_REMOVED"),
        (two, both, "MULTIPLE_FIELDS_MOVED_TO_ONEOF"),
        ("oneof o { bool a = 1; } optional bool b = 2;", both, "FIELD_MOVED_TO_EXISTING_ONEOF"),
        (both, two, ""),
    ] {
        assert_eq!(rules(&message(reader), &message(writer)).join(","), expected, "{writer} to {reader}");
    }
    assert_eq!(rules(&proto3("package a; message A {}"), &proto3("message A {}")), ["PACKAGE_CHANGED"]);
    let [reader, writer] = ["message B { optional bool a = 1; }", "message B { optional float a = 1; }"].map(|text| {
        ProtobufSchema::parse(
            "import 'b'; message A { optional B b = 1; }",
            &[Dependency { name: "b", text }],
            &mut Budget::default(),
        )
        .unwrap()
    });
    assert_eq!(rules(&reader, &writer), ["FIELD_SCALAR_KIND_CHANGED"]);
}

#[test]
fn compatible_readers_see_the_written_values() {
    // The values fit every type, because the rules allow narrower numbers and the change from bytes to string.
    let (types, labels) =
        (["int32", "uint64", "sint32", "fixed32", "string", "bytes"], ["", "optional", "repeated", "o"]);
    let build = |fields: &[(usize, usize)]| {
        let (mut plain, mut oneof) = (String::new(), String::new());
        for (number, &(kind, label)) in (1..).zip(fields) {
            let (body, label) = if label == 3 { (&mut oneof, "") } else { (&mut plain, labels[label]) };
            body.push_str(&format!("{label} {} f{number} = {number};", types[kind]));
        }
        proto3(&format!("message A {{ {plain} oneof o {{ bool other = 9; {oneof} }} }}"))
    };
    let last_value = |message: &DynamicMessage, number| {
        let value = message.get_field_by_number(number).unwrap();
        value.as_list().map_or(Some(&*value), <[Value]>::last).map(ToString::to_string)
    };
    let (mut rng, mut compatible) = (SplitMix64::seed_from_u64(2), 0);
    for _ in 0..300 {
        let mut fields = [(); 4].map(|()| (below(&mut rng, 6), below(&mut rng, 4)));
        let writer = build(&fields);
        let (index, kind, label) = (below(&mut rng, 4), below(&mut rng, 6), below(&mut rng, 4));
        fields[index] = if below(&mut rng, 2) == 0 { (kind, fields[index].1) } else { (fields[index].0, label) };
        let reader = build(&fields);
        if !rules(&reader, &writer).is_empty() {
            continue;
        }
        compatible += 1;
        let mut written = DynamicMessage::new(writer.file.messages().next().unwrap());
        for field in written.descriptor().fields().filter(|it| it.number() < 9) {
            let number = 1 + rng.next_u32() / 4;
            let value = match Value::default_value(&field.kind()) {
                Value::I32(_) => Value::I32(number.cast_signed()),
                Value::U32(_) => Value::U32(number),
                Value::U64(_) => Value::U64(number.into()),
                Value::String(_) => Value::String(number.to_string()),
                _ => Value::Bytes(number.to_string().into()),
            };
            written.set_field(&field, if field.is_list() { Value::List(vec![value; 2]) } else { value });
        }
        let read = DynamicMessage::decode(reader.file.messages().next().unwrap(), &*written.encode_to_vec()).unwrap();
        for (field, _) in written.fields() {
            assert_eq!(last_value(&read, field.number()), last_value(&written, field.number()), "{}", reader.text);
        }
    }
    assert!((75..225).contains(&compatible), "{compatible} pairs were compatible");
}

#[test]
fn records_round_trip_with_their_message_index() {
    let schema = proto3("package p; message A { int32 a = 1; } message B { message C {} message D { string d = 1; } }");
    for (name, json, expected) in
        [(None, r#"{"a":5}"#, &[0, 8, 5][..]), (Some("B.D"), r#"{"d":"x"}"#, &[4, 2, 2, 10, 1, b'x'])]
    {
        let mut record = Vec::new();
        schema.encode(json, name, &mut record, &mut Budget::default()).unwrap();
        assert_eq!((&record[..], schema.decode(&record, &mut Budget::default()).unwrap().as_str()), (expected, json));
    }
    assert!(schema.decode(&[2, 4], &mut Budget::default()).is_err());
    let required = parse("message A { required int32 a = 1; }");
    assert!(required.encode("{}", None, &mut Vec::new(), &mut Budget::default()).is_err());
}

/// Encodes a length-delimited field.
fn wrap(tag: u8, data: Vec<u8>) -> Vec<u8> {
    [vec![tag], data.encode_to_vec().split_off(usize::from(!data.is_empty()))].concat()
}

#[test]
fn decoding_is_bounded() {
    let schema =
        proto3("import 'google/protobuf/any.proto'; message A { repeated A a = 1; google.protobuf.Any b = 2; }");
    let nest = |levels, is_any| {
        let wrap_any = |data| wrap(18, [wrap(10, b"type.googleapis.com/A".to_vec()), wrap(18, data)].concat());
        let data = (0..levels).fold(vec![10, 0], |data, _| if is_any { wrap_any(data) } else { wrap(10, data) });
        schema.decode(&[vec![0], data].concat(), &mut Budget::default())
    };
    assert_eq!((nest(98, false).err(), nest(49, true).err()), (None, None));
    assert!(nest(200, false).unwrap_err().0.contains("nesting") && nest(200, true).unwrap_err().0.contains("nesting"));
    assert!(
        schema
            .decode(&[vec![0], [10, 2, 10, 0].repeat(250_000)].concat(), &mut Budget::default())
            .unwrap_err()
            .0
            .contains("steps")
    );
}

#[test]
fn decoding_pays_for_the_definitions_that_it_searches() {
    let repeat = |item: fn(usize) -> String| -> String { (10..1_010).map(item).collect() };
    let fields = repeat(|number| format!("optional int32 f{number} = {number};"));
    let messages = repeat(|number| format!("message M{number} {{}}"));
    let own_fields = "repeated A a = 1; map<int32, A> m = 2; optional int32 b = 3;";
    let wide = parse(&format!("message A {{ {own_fields} {fields} }} {messages}"));
    let extended = parse(&format!("message A {{ {own_fields} extensions 10 to max; }} extend A {{ {fields} }}"));
    let narrow = parse(&format!("message A {{ {own_fields} }}"));
    let decode = |schema: &ProtobufSchema, record: &[u8]| schema.decode(record, &mut Budget::with_steps(900));

    // These are an empty message, a map entry without a value, and an ordinary number.
    for (schema, field) in [(&wide, [10_u8, 0]), (&wide, [18, 0]), (&extended, [24, 1])] {
        let record = [vec![0], field.repeat(10)].concat();
        decode(&narrow, &record).unwrap();
        assert!(decode(schema, &record).unwrap_err().0.contains("steps"), "{field:?}");
    }

    // These select the messages with the indexes 1 and 960.
    decode(&wide, &[2, 2]).unwrap();
    assert!(decode(&wide, &[2, 0x80, 15]).unwrap_err().0.contains("steps"));
}

#[test]
fn a_descriptor_is_paid_for_before_it_is_decoded() {
    let nested = (0..30).fold(vec![26, 0], |message, _| wrap(26, message));
    let descriptor = STANDARD.encode(wrap(34, nested).repeat(4_000));
    let error = ProtobufSchema::parse(&descriptor, &[], &mut Budget::default()).err().unwrap();
    assert!(error.0.contains("steps"), "{error}");
}

#[test]
fn an_empty_definition_in_a_descriptor_is_paid_for() {
    let descriptor = STANDARD.encode([34_u8, 0].repeat(100_000));
    let error = ProtobufSchema::parse(&descriptor, &[], &mut Budget::default()).err().unwrap();
    assert!(error.0.contains("steps"), "{error}");
}

#[test]
fn a_comparison_pays_for_the_names_that_it_keeps() {
    let messages: String = (0..100).map(|number| format!("message M{number}{} {{}}", "a".repeat(500))).collect();
    let schema = proto3(&messages);
    let mut budget = Budget::default();
    assert_eq!(schema.check_reads(&schema, &mut budget), Ok(Vec::new()));

    // Finding a message in the reader pays for two copies of its name, and the pair keeps two more.
    assert!(budget.operation_bytes() > 100 * 4 * 500, "{}", budget.operation_bytes());
}

#[test]
fn an_option_pays_for_its_nesting() {
    let extensions: String = (2..1_002).map(|number| format!("optional int32 e{number} = {number};")).collect();
    let values: String = (2..1_002).map(|number| format!("[e{number}]: 1 ")).collect();
    let parse_nested = |levels: usize| {
        // The unknown field leaves the option unresolved, so that printing it does not search the extensions.
        let value = format!("{}unknown: 1 {values}{}", "a { ".repeat(levels), "} ".repeat(levels));
        let text = format!(
            "import 'google/protobuf/descriptor.proto'; option (o){} = {{ {value} }};
            message A {{ optional A a = 1; extensions 2 to max; }} extend A {{ {extensions} }}
            extend google.protobuf.FileOptions {{ optional A o = 5000; }}",
            ".a".repeat(levels)
        );
        ProtobufSchema::parse(&text, &[], &mut Budget::default()).map(drop)
    };
    parse_nested(0).unwrap();
    assert!(parse_nested(35).unwrap_err().0.contains("steps"));
}

/// Runs on a test thread, whose stack has the size of a worker's.
#[test]
fn encoding_is_bounded() {
    let fields: String = (3..1_000).map(|number| format!("int32 f{number} = {number};")).collect();
    let own_fields = "repeated A a = 1; google.protobuf.Any b = 2;";
    let schema = proto3(&format!("import 'google/protobuf/any.proto'; message A {{ {own_fields} {fields} }}"));
    let encode = |json: String| schema.encode(&json, None, &mut Vec::new(), &mut Budget::default());
    let any = r#""b":{"@type":"type.googleapis.com/A","#;
    let nest = |levels: usize| format!("{{{}\"f3\":1{}", any.repeat(levels - 1), "}".repeat(levels));
    encode(nest(64)).unwrap();
    assert!(encode(nest(65)).unwrap_err().0.contains("64"));
    assert!(encode(format!("{{\"a\":[{}{{}}]}}", "{},".repeat(100_000))).unwrap_err().0.contains("steps"));
}

#[test]
fn encoding_pays_for_searching_extensions() {
    let extensions: String = (2..1_002).map(|number| format!("optional int32 e{number} = {number};")).collect();
    let schema = parse(&format!("message A {{ optional A a = 1; extensions 2 to max; }} extend A {{ {extensions} }}"));
    let encode = |levels: usize, values: usize| {
        let members = vec![r#""[e2]":1"#; values].join(",");
        let json = format!("{}{{{members}}}{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));
        schema.encode(&json, None, &mut Vec::new(), &mut Budget::default())
    };
    encode(0, 1_000).unwrap();
    assert!(encode(0, 10_000).unwrap_err().0.contains("steps"));
    assert!(encode(60, 1_000).unwrap_err().0.contains("steps"));
}

#[test]
fn short_json_cannot_become_unlimited_messages() {
    let encode = |body: &str, json: &str| proto3(body).encode(json, None, &mut Vec::new(), &mut Budget::default());
    let import = |file: &str, name: &str| {
        format!("import 'google/protobuf/{file}.proto'; message A {{ google.protobuf.{name} a = 1; }}")
    };
    for (body, start, item, end, too_many) in [
        ("message A { repeated A a = 1; int32 b = 2; }".to_owned(), "[", r#"{"b":1},"#, "{}]", 100_000),
        (import("struct", "ListValue"), "[", "0,", "0]", 100_000),
        (import("field_mask", "FieldMask"), "\"", "a,", "a\"", 700_000),
    ] {
        let json = |count: usize| format!("{{\"a\":{start}{}{end}}}", item.repeat(count));
        encode(&body, &json(1_000)).unwrap();
        assert!(encode(&body, &json(too_many)).unwrap_err().0.contains("steps"), "{body}");
    }

    let redefined = "package google.protobuf; message BytesValue { BytesValue value = 1; }";
    assert!(encode(redefined, r#""CgA=""#).unwrap_err().0.contains("must import"));
}

#[test]
fn a_redefined_any_cannot_hide_nested_values() {
    let schema = proto3("package google.protobuf; message Any { string u = 1; bytes v = 2; Any x = 3; } message E {}");
    let any = |name: &str, data| [wrap(10, format!("a/{name}").into_bytes()), wrap(18, data)].concat();
    let empty = wrap(10, b"a/google.protobuf.E".to_vec());
    let nested = (0..3000).fold(empty.clone(), |data, _| any("google.protobuf.Any", data));
    let decode = |name| {
        schema.decode(
            &[vec![0], any(name, [empty.clone(), wrap(26, nested.clone())].concat())].concat(),
            &mut Budget::default(),
        )
    };
    assert!(decode(".google.protobuf.Any").unwrap_err().0.contains("does not define"));
    assert_eq!(
        decode("google.protobuf.Any").unwrap(),
        r#"{"@type":"a/google.protobuf.Any","value":{"@type":"a/google.protobuf.E"}}"#
    );
}

#[test]
fn a_redefined_struct_cannot_hide_values_in_bytes() {
    let decode = |body: &str, data| {
        proto3(&format!("package google.protobuf; {body}")).decode(&[vec![0], data].concat(), &mut Budget::default())
    };
    let list = |length| wrap(50, [10, 2, 8, 0].repeat(length));
    let value = "message Value { bytes list = 6; }";
    assert_eq!(decode(value, list(2)).unwrap(), "[null,null]");
    for (body, data) in [
        (value, list(100_000)),
        ("message ListValue { bytes values = 1; }", wrap(10, list(100_000))),
        ("message Struct { bytes fields = 1; }", wrap(10, wrap(18, list(100_000)))),
    ] {
        assert!(decode(body, data).is_err_and(|error| error.0.contains("steps")), "{body}");
    }
}

#[test]
fn map_fields_must_be_length_delimited() {
    let schema = parse("message A { map<int32, A> m = 1; optional group G = 2 { map<int32, A> m = 2; } }");
    // `prost-reflect` would read each of these as an entry with the key 1, whatever the wire type.
    for record in [&[0, 8, 2, 8, 1][..], &[0, 11, 8, 8, 1, 8, 1, 8, 1, 8, 1], &[0, 12, 2, 8, 1], &[0, 13, 2, 8, 1]] {
        assert!(
            schema.decode(record, &mut Budget::default()).unwrap_err().0.contains("length-delimited"),
            "{record:?}"
        );
    }
    // The end of a group can have the number of a map in that group.
    assert_eq!(schema.decode(&[0, 19, 18, 2, 8, 1, 20], &mut Budget::default()).unwrap(), r#"{"g":{"m":{"1":{}}}}"#);
}
