//! Tests of Avro schemas and records. `tests/it/schemas/avro_oracle.rs` also compares the results with Java's.

use super::AvroSchema;
use crate::base::rng::Rng;
use crate::schema::limits::{MAX_INCOMPATIBILITIES, MAX_SCHEMA_DEPTH};
use crate::schema::{Budget, Dependency, SchemaError};

/// A recursive schema with every kind of type.
const EVERYTHING: &str = "{'type':'record','name':'R','namespace':'n','fields':[{'name':'items','type':{'type':'array',\
    'items':['null','boolean','int','long','float','double','bytes','string','R',{'type':'map','values':'long'},\
    {'type':'enum','name':'E','symbols':['A','B']},{'type':'fixed','name':'F','size':2,'aliases':['m.G']}]}}]}";

/// The tests write JSON with single quotes, which need no escapes.
fn json(text: &str) -> String {
    text.replace('\'', "\"")
}

fn try_parse(text: &str) -> Result<AvroSchema, SchemaError> {
    AvroSchema::parse(&json(text), &[], &mut Budget::default())
}

fn parse(text: &str) -> AvroSchema {
    try_parse(text).unwrap()
}

fn record(name: &str, fields: &str) -> String {
    format!("{{'type':'record','name':'{name}','fields':[{fields}]}}")
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

fn encode(schema: &AvroSchema, value: &str) -> Result<Vec<u8>, SchemaError> {
    let mut output = Vec::new();
    schema.encode(&json(value), &mut output, &mut Budget::default()).map(|()| output)
}

fn reasons(reader: &str, writer: &str) -> Result<Vec<String>, SchemaError> {
    Ok(parse(reader).check_reads(&parse(writer), &mut Budget::default())?.iter().map(ToString::to_string).collect())
}

#[track_caller]
fn assert_fails<T>(result: Result<T, SchemaError>, expected: &str) {
    let message = result.err().expect(expected).0;
    assert!(message.contains(expected), "expected {expected}, got {message}");
}

#[test]
fn schemas_are_printed_like_java() {
    for (text, expected) in [
        ("{'type':'string','doc':'dropped'} // comment", "'string'"),
        (
            r"{/* ' */'p':['//\'\u001f',1e7,0.5,1e-4,3],'type':'int'}",
            r"{'type':'int','p':['//\'\u001F',1.0E7,0.5,1.0E-4,3]}",
        ),
        (
            "{'aliases':['a-b.G','c.H','G'],'size':1,'name':'a-b.F','namespace':'ignored','type':'fixed'}",
            "{'type':'fixed','name':'F','namespace':'a-b','size':1,'aliases':['G','c.H']}",
        ),
        (
            &record(
                "R",
                "{'order':'IGNORE','default':'1','type':'float','name':'a'},{'name':'b','type':'R','default':1}",
            ),
            &record(
                "R",
                "{'name':'a','type':'float','default':1.0,'order':'ignore'},{'name':'b','type':'R','default':1}",
            ),
        ),
        (
            "[{'type':'map','values':'F'},{'type':'fixed','name':'F','size':0}]",
            "[{'type':'map','values':{'type':'fixed','name':'F','size':0}},'F']",
        ),
    ] {
        assert_eq!(parse(text).print(false), json(expected));
        assert_eq!(parse(expected).print(false), json(expected));
    }
    let unsorted = parse("{'type':'fixed','name':'F','size':1,'z':{'b':1,'a':2},'y':0,'aliases':['H','G']}");
    assert_eq!(
        unsorted.print(true),
        json("{'type':'fixed','name':'F','size':1,'y':0,'z':{'a':2,'b':1},'aliases':['G','H']}")
    );
}

#[test]
fn invalid_schemas_are_rejected() {
    for (text, expected) in [
        ("'int' /* open", "not valid JSON"),
        ("1", "expected a type"),
        ("'Missing'", "undefined type 'Missing'"),
        ("{'type':{'type':'int'}}", "expected a string"),
        ("{'type':'array'}", "missing attribute 'items'"),
        ("['int',{'type':'int','p':1}]", "duplicate union branch 'int'"),
        ("['int',[]]", "another union"),
        ("{'type':'fixed','name':'F','size':-1}", "invalid fixed size"),
        ("{'type':'fixed','name':'F','size':1.0}", "invalid fixed size"),
        ("{'type':'enum','name':'E','symbols':['A','A']}", "duplicate enum symbol 'A'"),
        ("{'type':'enum','name':'E','symbols':['A'],'default':'B'}", "lacks its default 'B'"),
        (&record("1R", ""), "invalid name '1R'"),
        (&record("int", ""), "primitive type"),
        (&record("R", "{'name':'a-b','type':'int'}"), "invalid name 'a-b'"),
        (&record("R", "{'name':'a','type':'int'},{'name':'a','type':'int'}"), "duplicate field 'a'"),
        (&record("R", "{'name':'a','type':'int','order':'up'}"), "in field 'a': invalid sort order"),
        (&record("R", &format!("{{'name':'a','type':{}}}", record("R", ""))), "duplicate type 'R'"),
    ] {
        assert_fails(try_parse(text), expected);
    }
}

#[test]
fn referenced_types_are_printed_by_name_and_compared_by_content() {
    let text = json("{'type':'record','name':'R','namespace':'n','fields':[{'name':'a','type':'F'}]}");
    let [short, long] = [1, 2].map(|size| {
        let fixed = json(&format!("{{'type':'fixed','name':'n.F','size':{size}}}"));
        AvroSchema::parse(&text, &[Dependency { name: "n.F", text: &fixed }], &mut Budget::default()).unwrap()
    });
    assert_eq!(short.print(false), text);
    assert_eq!(short.check_reads(&long, &mut Budget::default()).unwrap()[0].rule, "FIXED_SIZE_MISMATCH");
}

#[test]
fn incompatibilities_name_the_rule_and_the_field() {
    let nested = |fields| record("R", &format!("{{'name':'a','type':['null',{}]}}", record("S", fields)));
    let writer = nested("{'name':'b','type':'long'},{'name':'c','type':{'type':'enum','name':'E','symbols':['X']}}");
    for fields in ["", "{'name':'d','type':'float','aliases':['b']}", "{'name':'d','type':'int','default':1}"] {
        assert_eq!(reasons(&nested(fields), &writer), Ok(Vec::new()));
    }
    for (fields, expected) in [
        ("{'name':'b','type':'int'}", "TYPE_MISMATCH: at field 'a.b'"),
        ("{'name':'d','type':'int'}", "READER_FIELD_MISSING_DEFAULT_VALUE: at field 'a.d'"),
        ("{'name':'b','type':'long','aliases':['c']}", "AMBIGUOUS_FIELD_ALIAS: at field 'a.b'"),
        ("{'name':'c','type':{'type':'enum','name':'E','symbols':[]}}", "MISSING_ENUM_SYMBOLS: at field 'a.c'"),
        ("{'name':'c','type':{'type':'enum','name':'G','symbols':['X']}}", "NAME_MISMATCH: at field 'a.c'"),
    ] {
        let [union, cause] = reasons(&nested(fields), &writer).unwrap().try_into().unwrap();
        assert!(union.starts_with("MISSING_UNION_BRANCH: at field 'a'"), "{union}");
        assert!(cause.starts_with(expected), "{cause}");
    }
}

#[test]
fn a_verdict_that_relied_on_a_failed_branch_is_discarded() {
    // `S` is readable only if `a.R` is, which fails at its last field. The branch `b.R` also needs `S`.
    let inner = format!("{{'name':'s','type':{}}}", record("S", "{'name':'r','type':'a.R'}"));
    let failing = record("a.R", &format!("{inner},{{'name':'new','type':'int'}}"));
    let reader = format!("[{failing},{}]", record("b.R", "{'name':'s','type':'a.S'}"));
    assert_ne!(reasons(&reader, &record("a.R", &inner)).unwrap(), [""; 0]);
}

#[test]
fn values_have_the_encoding_of_the_specification() {
    let defaults = record("R", "{'name':'a','type':['int','long'],'default':1},{'name':'b','type':'string'}");
    for (schema, input, bytes, output) in [
        ("'long'", "-65", &[0x81, 1][..], "-65"),
        ("'float'", "'-Infinity'", &[0, 0, 0x80, 0xff], "'-Infinity'"),
        ("'bytes'", r"'\u00ff'", &[0xff], "'ÿ'"),
        ("{'type':'array','items':'bytes'}", "['a']", &[2, 2, b'a', 0], "['a']"),
        ("['null','string']", "'a'", &[2, 2, b'a'], "{'string':'a'}"),
        ("['int','long']", "{'long':1}", &[2, 2], "{'long':1}"),
        (&defaults, "{'b':''}", &[0, 2, 0], "{'a':{'int':1},'b':''}"),
    ] {
        assert_eq!(encode(&parse(schema), input).unwrap(), bytes, "{schema}");
        assert_eq!(parse(schema).decode(bytes, &mut Budget::default()).unwrap(), json(output));
    }
    assert_eq!(
        parse("{'type':'array','items':'int'}").decode(&[1, 2, 2, 2, 4, 0], &mut Budget::default()).unwrap(),
        "[1,2]"
    );
}

#[test]
fn invalid_values_are_rejected_with_their_field() {
    let schema = parse(&record("R", "{'name':'a','type':['null','R','int','long']}"));
    for (value, expected) in [
        ("{}", "at field 'a', the value is missing"),
        ("{'a':null,'b':1}", "at field 'b', the schema has no such field"),
        ("{'a':1}", "at field 'a', the value matches several branches"),
        ("{'a':{'int':2147483648}}", "at field 'a', expected a value of type int"),
        ("{'a':{'a':true}}", "at field 'a.a', expected a value of type null or R or int or long"),
    ] {
        assert_fails(encode(&schema, value), expected);
    }
    assert_fails(schema.decode(&[2], &mut Budget::default()), "at field 'a.a', the data ends too early");
    assert_fails(schema.decode(&[8], &mut Budget::default()), "no union branch with index 4");
    assert_fails(schema.decode(&[0, 0], &mut Budget::default()), "1 bytes remain");
}

/// Returns a value of the schema [`EVERYTHING`], in the form that decoding produces.
fn random_value(rng: &mut Rng, depth: usize) -> String {
    let mut items = Vec::new();
    for _ in 0..rng.below(6 - depth) {
        let number = rng.next_u64() as i64 >> rng.below(64);
        items.push(match rng.below(8) {
            0 => format!("{{'int':{}}}", number as i32),
            1 => format!("{{'map':{{'[':{number},'':0}}}}"),
            2 => format!("{{'{}':{}.25}}", rng.choose(&["float", "double"]), number as i8),
            3 => format!("{{'{}':'{}'}}", rng.choose(&["bytes", "string", "n.F"]), rng.choose(&["é{", r"\n\u0000"])),
            4 => format!("{{'n.R':{}}}", random_value(rng, depth + 1)),
            _ => rng.choose(&["null", "{'boolean':true}", "{'n.E':'B'}", "{'double':'NaN'}"]).to_owned(),
        });
    }
    format!("{{'items':[{}]}}", items.join(","))
}

#[test]
fn random_values_survive_a_round_trip_and_corrupt_ones_decode_to_json_or_fail() {
    let (schema, mut rng) = (parse(EVERYTHING), Rng::new(1));
    for _ in 0..1_000 {
        let value = random_value(&mut rng, 0);
        let mut bytes = encode(&schema, &value).unwrap();
        assert_eq!(schema.decode(&bytes, &mut Budget::default()).unwrap(), json(&value));
        let position = rng.below(bytes.len());
        bytes[position] = rng.next_u64() as u8;
        if let Ok(text) = schema.decode(&bytes, &mut Budget::default()) {
            schema.encode(&text, &mut Vec::new(), &mut Budget::default()).expect(&text);
        }
    }
}

#[test]
fn mutated_schemas_are_rejected_or_print_to_an_equivalent_schema() {
    let (tokens, mut rng, mut accepted) = (EVERYTHING.split('\'').collect::<Vec<_>>(), Rng::new(2), 0);
    for _ in 0..1_500 {
        let mut mutated = tokens.clone();
        for _ in 0..=rng.below(2) {
            mutated[rng.below(tokens.len())] = rng.choose(&tokens);
        }
        let Ok(schema) = try_parse(&mutated.join("'")) else { continue };
        let printed = parse(&schema.print(true));
        assert_eq!(printed.print(true), schema.print(true));
        assert_eq!(printed.check_reads(&schema, &mut Budget::default()), Ok(Vec::new()));
        accepted += 1;
    }
    assert!(accepted > 30, "only {accepted} schemas were valid");
}

/// Runs on a test thread, whose stack has 2 MiB.
#[test]
fn deep_schemas_and_values_reach_the_nesting_limit() {
    let arrays = |depth| format!("{}'int'{}", "{'type':'array','items':".repeat(depth), "}".repeat(depth));
    parse(&arrays(MAX_SCHEMA_DEPTH - 1));
    assert_fails(try_parse(&arrays(MAX_SCHEMA_DEPTH)), "nesting");
    let link = |from, to| record(&format!("R{from}"), &format!("{{'name':'a','type':'R{to}'}}"));
    assert_fails(try_parse(&format!("[{}]", list(500, |index| link(index, (index + 1) % 500)))), "nesting");
    assert_fails(try_parse(&format!("[{}]", list(60, |index| link(index, (index + 1) % 60)))), "recursion limit");
    let chain = format!("[{}]", list(500, |index| link(index, index.saturating_sub(1))));
    let last =
        AvroSchema::parse("\"R499\"", &[Dependency { name: "chain", text: &json(&chain) }], &mut Budget::default())
            .unwrap();
    assert_fails(last.check_reads(&last, &mut Budget::default()), "nesting");
    assert_fails(last.decode(&[], &mut Budget::default()), "nesting");
    assert_fails(encode(&parse(&record("R", "{'name':'a','type':['R'],'default':{}}")), "{}"), "nesting");
}

#[test]
fn wide_schemas_take_a_linear_number_of_steps() {
    let union = format!("[{}]", list(2_000, |index| format!("{{'type':'fixed','name':'F{index}','size':1}}")));
    let fields =
        record("R", &list(2_000, |index| format!("{{'name':'f{index}','type':'int','aliases':['g{index}']}}")));
    for schema in [parse(&union), parse(&fields)] {
        assert_eq!(schema.check_reads(&schema, &mut Budget::with_steps(20_000)), Ok(Vec::new()));
        assert_fails(schema.check_reads(&schema, &mut Budget::with_steps(2_000)), "steps");
    }
    assert_eq!(reasons(&fields, &record("R", "")).unwrap().len(), MAX_INCOMPATIBILITIES);
}

#[test]
fn small_inputs_cannot_produce_huge_outputs() {
    // A type that is named after a keyword is always printed with its namespace.
    let fields = list(1_000, |index| format!("{{'name':'f{index}','type':'map'}}"));
    assert_fails(try_parse(&record(&format!("{}.map", "n".repeat(10_000)), &fields)), "printed schema exceeds");
    let huge_count = [0xfe, 0xff, 0xff, 0xff, 0xff, 0x7f];
    assert_fails(
        parse("{'type':'array','items':'null'}").decode(&huge_count, &mut Budget::default()),
        "exceeds the limit",
    );
    let item = record("R", &format!("{{'name':'a','type':'string','default':'{}'}}", "x".repeat(10_000)));
    let value = format!("[{}]", list(1_000, |_| "{}".to_owned()));
    assert_fails(encode(&parse(&format!("{{'type':'array','items':{item}}}")), &value), "record exceeds");
}

#[test]
fn decoding_adds_up_over_the_records_of_a_reader() {
    let schema = parse("{'type':'array','items':'null'}");
    let sixty_nulls = [120, 0];
    let mut budget = Budget::with_steps(100);
    schema.decode(&sixty_nulls, &mut budget).unwrap();
    assert_fails(schema.decode(&sixty_nulls, &mut budget), "the request exceeds");
}

#[test]
fn an_impossible_item_count_is_rejected_before_any_item_is_decoded() {
    let huge_count = [0xfe, 0xff, 0xff, 0xff, 0xff, 0x7f];
    let mut budget = Budget::with_steps(10);
    assert_fails(parse("{'type':'array','items':'null'}").decode(&huge_count, &mut budget), "items exceeds");
    assert_eq!(budget.check(), Ok(()));
}

#[test]
fn each_enclosing_union_pays_for_copying_a_value() {
    let schema = parse(
        "{'type':'record','name':'R','fields':[{'name':'next','type':['null','R'],'default':null},\
        {'name':'text','type':'string','default':''}]}",
    );
    let encode_nested = |levels: usize| {
        let value = format!("{}{{'text':'{}'}}{}", "{'next':".repeat(levels), "x".repeat(64_000), "}".repeat(levels));
        schema.encode(&json(&value), &mut Vec::new(), &mut Budget::with_steps(5_000))
    };
    encode_nested(1).unwrap();
    assert_fails(encode_nested(40), "the request exceeds");
}

#[test]
fn parsing_pays_for_the_table_of_types() {
    let fields = list(500, |index| format!("{{'name':'f{index}','type':['null','int']}}"));
    let mut budget = Budget::default();
    let schema = AvroSchema::parse(&json(&record("R", &fields)), &[], &mut budget).unwrap();
    assert!(budget.operation_bytes() >= schema.types.capacity() * size_of::<super::Type>());
}
