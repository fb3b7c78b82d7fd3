//! Tests of logical types. `tests/it/schemas/logical_types.rs` also compares them with Confluent's Python client.

use crate::base::rng::Rng;
use crate::schema::avro::AvroSchema;
use crate::schema::{Budget, SchemaError};

const MONEY: &str = "{'type':'bytes','logicalType':'decimal','precision':10,'scale':2}";
const FIXED_MONEY: &str = "{'type':'fixed','name':'M','size':2,'logicalType':'decimal','precision':5,'scale':2}";
const FIXED_UUID: &str = "{'type':'fixed','name':'U','size':16,'logicalType':'uuid'}";
const DURATION: &str = "{'type':'fixed','name':'D','size':12,'logicalType':'duration'}";

/// The tests write JSON with single quotes, which need no escapes.
fn json(text: &str) -> String {
    text.replace('\'', "\"")
}

fn logical(base: &str, name: &str) -> String {
    format!("{{'type':'{base}','logicalType':'{name}'}}")
}

/// Parses a record whose only field has the type, so that `bytes` are stored with their length.
fn parse(field_type: &str) -> AvroSchema {
    let text = format!("{{'type':'record','name':'R','fields':[{{'name':'a','type':{field_type}}}]}}");
    AvroSchema::parse(&json(&text), &[], &mut Budget::default()).unwrap()
}

fn encode_text(schema: &AvroSchema, text: &str) -> Result<Vec<u8>, SchemaError> {
    let mut output = Vec::new();
    schema.encode(text, &mut output, &mut Budget::default()).map(|()| output)
}

fn encode(field_type: &str, value: &str) -> Result<Vec<u8>, SchemaError> {
    encode_text(&parse(field_type), &json(&format!("{{'a':{value}}}")))
}

/// Asserts that `input` is stored like the value `raw` of Avro's JSON encoding, and is then printed as `output`.
#[track_caller]
fn assert_converts(field_type: &str, input: &str, raw: &str, output: &str) {
    let bytes = encode(field_type, input).unwrap();
    assert_eq!(bytes, encode(&field_type.replace("logicalType", "ignored"), raw).unwrap(), "{input}");
    assert_eq!(parse(field_type).decode(&bytes, &mut Budget::default()).unwrap(), json(&format!("{{'a':{output}}}")));
    assert_eq!(encode(field_type, output).unwrap(), bytes, "{output}");
}

#[test]
fn decimals_are_stored_exactly() {
    for (field_type, input, raw, output) in [
        (MONEY, "'19.99'", r"'\u0007\u00cf'", "'19.99'"),
        (MONEY, "'019.9900'", r"'\u0007\u00cf'", "'19.99'"),
        (MONEY, "'-0.01'", r"'\u00ff'", "'-0.01'"),
        (MONEY, "'-0'", r"'\u0000'", "'0.00'"),
        (MONEY, "'1.28'", r"'\u0000\u0080'", "'1.28'"),
        (MONEY, "'-1.28'", r"'\u0080'", "'-1.28'"),
        (MONEY, "1", "'d'", "'1.00'"),
        (MONEY, "{'size':2,'decimal':'-1.28'}", r"'\u00ff\u0080'", "{'decimal':'-1.28','size':2}"),
        (MONEY, "{'raw':'19.99'}", "'19.99'", "{'raw':'19.99'}"),
        (MONEY, "{'raw':''}", "''", "{'raw':''}"),
        (FIXED_MONEY, "'-0.02'", r"'\u00ff\u00fe'", "'-0.02'"),
        (FIXED_MONEY, "'-327.68'", r"'\u0080\u0000'", "'-327.68'"),
    ] {
        assert_converts(field_type, input, raw, output);
    }
}

#[test]
fn times_uuids_and_durations_are_converted() {
    let uuid = "'123E4567-e89b-12d3-a456-426614174000'";
    for (base, name, input, raw, output) in [
        ("string", "uuid", uuid, uuid, uuid),
        ("int", "date", "'2024-02-29'", "19782", "'2024-02-29'"),
        ("int", "date", "'0000-01-01'", "-719528", "'0000-01-01'"),
        ("int", "date", "{'raw':-719529}", "-719529", "{'raw':-719529}"),
        ("int", "time-millis", "'00:01:01.5'", "61500", "'00:01:01.500'"),
        ("int", "time-millis", "{'raw':86400000}", "86400000", "{'raw':86400000}"),
        ("long", "time-micros", "'23:59:59.999999'", "86399999999", "'23:59:59.999999'"),
        ("long", "timestamp-millis", "'1970-01-01T02:00:01+02:00'", "1000", "'1970-01-01T00:00:01.000Z'"),
        ("long", "timestamp-micros", "'1969-12-31T23:29:59.999999-00:30'", "-1", "'1969-12-31T23:59:59.999999Z'"),
        ("long", "timestamp-nanos", "{'raw':1}", "1", "'1970-01-01T00:00:00.000000001Z'"),
        ("long", "local-timestamp-millis", "'1970-01-02T00:00:00'", "86400000", "'1970-01-02T00:00:00.000'"),
        ("long", "local-timestamp-micros", "{'raw':1}", "1", "'1970-01-01T00:00:00.000001'"),
        ("long", "local-timestamp-nanos", "{'raw':-1}", "-1", "'1969-12-31T23:59:59.999999999'"),
        ("string", "date", "'ignored'", "'ignored'", "'ignored'"),
    ] {
        assert_converts(&logical(base, name), input, raw, output);
    }
    let letters = "'61626364-6566-6768-696a-6b6c6d6e6f70'";
    assert_converts(FIXED_UUID, letters, "'abcdefghijklmnop'", letters);
    let duration = "{'months':1,'days':2,'milliseconds':1684234849}";
    assert_converts(DURATION, duration, r"'\u0001\u0000\u0000\u0000\u0002\u0000\u0000\u0000abcd'", duration);
}

#[test]
fn logical_types_are_converted_inside_other_types() {
    let nested = format!("{{'type':'map','values':{{'type':'array','items':['null',{FIXED_MONEY}]}}}}");
    assert_converts(&nested, "{'k':[null,'249.30']}", "{'k':[null,'ab']}", "{'k':[null,{'M':'249.30'}]}");
    let by_name = format!("[{FIXED_MONEY},{{'type':'array','items':'M'}}]");
    assert_converts(&by_name, "['249.30']", "['ab']", "{'array':['249.30']}");

    // A default is written in Avro's own JSON encoding.
    let with_default = parse(&format!("{MONEY},'default':'d'"));
    assert_eq!(encode_text(&with_default, "{}").unwrap(), encode(MONEY, "'1.00'").unwrap());

    // A schema that is only `bytes` has no length.
    let root = AvroSchema::parse(&json(MONEY), &[], &mut Budget::default()).unwrap();
    assert_eq!(encode_text(&root, "\"19.99\"").unwrap(), [0x07, 0xcf]);
    assert_eq!(root.decode(&[0x07, 0xcf], &mut Budget::default()).unwrap(), "\"19.99\"");
}

#[test]
fn input_that_is_ambiguous_or_inexact_is_refused() {
    let refuses = |field_type: &str, input: &str, expected: &str| {
        let message = encode(field_type, input).expect_err(input).0;
        assert!(message.contains(expected), "{input}: {message}");
    };
    for input in ["19.99", "1e2", "'1e2'", "'1,5'", "''", "'.5'", "'+1'", "'--1'", r"'\u0007'"] {
        refuses(MONEY, input, "a decimal in quotes");
    }
    refuses(MONEY, "'19.999'", "scale");
    refuses(MONEY, "'100000000'", "precision");
    refuses(FIXED_MONEY, "'327.68'", "does not fit");
    refuses(&format!("['null',{MONEY}]"), "19.99", "a decimal in quotes");
    refuses(&format!("['string',{MONEY}]"), "'19.99'", "several branches");
    refuses(&format!("['string',{MONEY}]"), "'19.999'", "several branches");
    refuses(DURATION, "{'months':1,'days':2}", "a duration");
    refuses(DURATION, "{'months':1,'days':2,'milliseconds':4294967296}", "a duration");
    for (base, name, input, expected) in [
        ("bytes", "decimal", "'19.99'", "cannot be converted"),
        ("bytes", "big-decimal", "'19.99'", "cannot be converted"),
        ("string", "uuid", "'123e4567e89b12d3a456426614174000'", "a UUID"),
        ("int", "date", "20240301", "a date"),
        ("int", "date", "'2023-02-29'", "does not exist"),
        ("int", "time-millis", "'24:00:00'", "does not exist"),
        ("int", "time-millis", "'12:00:00.0001'", "more digits"),
        ("long", "timestamp-millis", "1700000000", "with a time zone"),
        ("long", "timestamp-millis", "'2024-03-01T12:30:00'", "with a time zone"),
        ("long", "timestamp-millis", "'2016-12-31T23:59:60Z'", "leap seconds"),
        ("long", "timestamp-nanos", "'2300-01-01T00:00:00Z'", "range"),
        ("long", "local-timestamp-millis", "'2024-03-01T12:30:00Z'", "without a time zone"),
        ("long", "local-timestamp-millis", "'2024-03-01T12:30:00+02:00'", "without a time zone"),
    ] {
        refuses(&logical(base, name), input, expected);
    }
}

#[test]
fn every_stored_value_is_printed_as_input_for_the_same_bytes() {
    let mut rng = Rng::new(1);
    let assert_round_trip = |schema: &AvroSchema, bytes: &[u8]| {
        let text = schema.decode(bytes, &mut Budget::default()).unwrap();
        assert_eq!(encode_text(schema, &text).expect(&text), bytes, "{text}");
    };
    for (field_type, size) in [(MONEY, None), (FIXED_MONEY, Some(2)), (FIXED_UUID, Some(16)), (DURATION, Some(12))] {
        let schema = parse(field_type);
        for _ in 0..1_000 {
            let length = size.unwrap_or_else(|| rng.below(9));
            let mut bytes = if size.is_none() { vec![2 * length as u8] } else { Vec::new() };
            bytes.extend((0..length).map(|_| [0, 0xff, 0x80, rng.next_u64() as u8][rng.below(4)]));
            assert_round_trip(&schema, &bytes);
        }
    }
    let plain = parse("'long'");
    for name in ["time-micros", "timestamp-millis", "timestamp-nanos", "local-timestamp-micros"] {
        let schema = parse(&logical("long", name));
        let random = (0..1_000).map(|_| rng.next_u64() as i64 >> rng.below(64));
        for number in random.chain([i64::MIN, i64::MAX]) {
            assert_round_trip(&schema, &encode_text(&plain, &format!("{{\"a\":{number}}}")).unwrap());
        }
    }
}

#[test]
fn huge_decimals_and_scales_have_a_bounded_cost() {
    let decimal = |scale: u64| MONEY.replace("10,'scale':2", &format!("4000000000,'scale':{scale}"));
    let largest = format!("'-{}'", "9".repeat(1_000));
    let bytes = encode(&decimal(0), &largest).unwrap();
    let schema = parse(&decimal(0));
    assert_eq!(schema.decode(&bytes, &mut Budget::default()).unwrap(), json(&format!("{{'a':{largest}}}")));
    assert!(schema.decode(&bytes, &mut Budget::with_steps(1_000)).unwrap_err().0.contains("steps"));
    assert!(encode(&decimal(0), &format!("'{}'", "9".repeat(1_001))).unwrap_err().0.contains("precision"));

    let long = format!("{{'raw':'{}'}}", "x".repeat(100_000));
    assert_converts(&decimal(0), &long, &format!("'{}'", "x".repeat(100_000)), &long);
    assert_converts(&decimal(3_000_000_000), "{'raw':'x'}", "'x'", "{'raw':'x'}");
    let huge_fixed = FIXED_MONEY.replace("'size':2", "'size':2000000000");
    assert!(encode(&huge_fixed, "'1'").unwrap_err().0.contains("cannot be converted"));
}

#[test]
fn the_padding_of_a_decimal_is_charged_as_memory() {
    let schema = parse(&FIXED_MONEY.replace("'size':2", "'size':512"));
    let mut output = Vec::new();
    let mut budget = Budget::default();
    schema.encode(r#"{"a":0}"#, &mut output, &mut budget).unwrap();
    assert_eq!(output.len(), 512);
    assert!(budget.operation_bytes() >= output.len());
}
