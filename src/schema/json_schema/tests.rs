//! Tests of JSON Schema. The tables write JSON with single quotes, and `2020` for the `$schema` of that draft.

use serde_json::{Value, json};

use super::JsonSchema;
use crate::base::rng::Rng;
use crate::schema::limits::MAX_INCOMPATIBILITIES;
use crate::schema::{Budget, Dependency, SchemaError};

fn parse(text: &str) -> Result<JsonSchema, SchemaError> {
    let text = text.replace("2020", "'$schema':'https://json-schema.org/draft/2020-12/schema'");
    JsonSchema::parse(&text.replace('\'', "\""), &[], &mut Budget::default())
}

fn validate(schema: &JsonSchema, document: &str) -> String {
    let result = schema.encode(&document.replace('\'', "\""), &mut Vec::new(), &mut Budget::default());
    result.err().map(|error| error.0).unwrap_or_default()
}

fn rules(reader: &JsonSchema, writer: &JsonSchema) -> String {
    let found = reader.check_reads(writer, &mut Budget::default()).unwrap();
    found.iter().map(|it| it.rule).collect::<Vec<_>>().join(" ")
}

fn rows<const N: usize>(table: &str) -> impl Iterator<Item = [&str; N]> {
    table.trim().split(';').map(|row| row.split('|').map(str::trim).collect::<Vec<_>>().try_into().unwrap())
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

#[test]
fn rejects_invalid_schemas() {
    for [schema, message] in rows(
        "[] | must be a schema; {'type':'text'} | #/type; {'required':true} | #/required; {'anyOf':[]} | at least one;
        {'properties':{'a':{'maxLength':-1}}} | #/properties/a/maxLength; {'multipleOf':0} | positive;
        {'exclusiveMinimum':true} | a number; {2020,'items':[{}]} | #/items; {'$ref':'#/a'} | cannot be resolved;
        {'$ref':'http://example.com/a'} | cannot be resolved; {'anyOf':[{'$ref':'#'}]} | cycle; { | not valid JSON",
    ) {
        assert!(parse(schema).err().unwrap().0.contains(message), "{schema}");
    }
}

#[test]
fn prints_and_converts_without_changing_values() {
    let schema = parse("{ 'type': 'object', 'a': {'z': 1, 'b': 2} }").unwrap();
    assert_eq!(schema.print(false), r#"{"type":"object","a":{"z":1,"b":2}}"#);
    assert_eq!(schema.print(true), r#"{"a":{"b":2,"z":1},"type":"object"}"#);
    let (document, line) = ("{\"a \\\" \\\\\" :\n [1.10, 1e2]}", r#"{"a \" \\":[1.10,1e2]}"#);
    assert_eq!(JsonSchema::decode(document.as_bytes()).unwrap(), line);
    let mut output = vec![b'x'];
    schema.encode(document, &mut output, &mut Budget::default()).unwrap();
    assert_eq!(output[1..], *line.as_bytes());
    for payload in [&b"1 2"[..], b"", b"\"\xff\"", &[b'['; 100_000]] {
        assert!(JsonSchema::decode(payload).is_err());
    }
}

#[test]
fn validates_documents() {
    for [schema, valid, invalid, message] in rows(
        r"{'properties':{'a':{'items':{'type':'integer'}}}} | {'a':[1.0]} | {'a':[1,1.5]} | #/a/1 violates `type`;
        {'required':['a']} | {'a':1} | {} | `a` is missing; {'multipleOf':0.1} | 0.3 | 0.35 | multipleOf;
        {'maximum':9007199254740992} | 9007199254740992 | 9007199254740993 | maximum;
        {'$schema':'http://json-schema.org/draft-04/schema#','maximum':1,'exclusiveMaximum':true} | 0 | 1 | exclusive;
        {'maxLength':1,'format':'email'} | 'é' | 'ab' | maxLength; {'pattern':'^\\d[\\w.]$'} | '1.' | '1é' | pattern;
        {'pattern':'(?=a)'} | 1 | 'a' | does not support; {'uniqueItems':true} | [1,'1'] | [1,1.0] | uniqueItems;
        {'enum':[{'a':1,'b':2}]} | {'b':2.0,'a':1} | {} | enum; {'oneOf':[{},{'type':'null'}]} | 1 | null | oneOf;
        {'items':[{}],'additionalItems':false} | [1] | [1,2] | #/1; {'contains':{'const':1}} | [2,1] | [2] | contains;
        {'if':{'minimum':5},'then':{'const':7}} | 1 | 6 | enum; {'dependencies':{'a':['b']}} | {} | {'a':1} | `b`;
        {'patternProperties':{'^a':{}},'additionalProperties':false} | {'ab':1} | {'b':1} | #/b violates `additional;
        {2020,'anyOf':[{'properties':{'a':{}}}],'unevaluatedProperties':false} | {'a':1} | {'b':1} | unevaluated;
        {'$ref':'#n','maximum':0,'definitions':{'a':{'$id':'#n','type':'number'}}} | 1 | null | type;
        {2020,'$ref':'#/$defs/a~1%20','maximum':0,'$defs':{'a/ ':{}}} | 0 | 1 | maximum",
    ) {
        let parsed = parse(schema).unwrap();
        assert_eq!(validate(&parsed, valid), "", "{schema}");
        assert!(validate(&parsed, invalid).contains(message), "{schema}: {}", validate(&parsed, invalid));
    }
}

#[test]
fn compares_the_targets_of_references() {
    let text = r#"{"$id":"http://example.com/root","properties":{"a":{"$ref":"a.json#/definitions/b"}}}"#;
    let [narrow, wide] = ["integer", "number"].map(|name| {
        let dependency = json!({"definitions": {"b": {"type": name}}}).to_string();
        JsonSchema::parse(text, &[Dependency { name: "a.json", text: &dependency }], &mut Budget::default()).unwrap()
    });
    assert_eq!(rules(&wide, &narrow), "");
    assert_eq!(
        narrow.check_reads(&wide, &mut Budget::default()).unwrap()[0].to_string(),
        "TYPE_NARROWED: the schema at #/properties/a allows the type number only in the writer"
    );
}

/// Each row has a schema, a wider one that reads it, and the rules that the opposite direction violates.
const WIDENINGS: &str = "
    {'title':'a','not':{'pattern':'(?=a)'}} | {'title':'b','not':{'pattern':'(?=a)'}} | ;
    {'type':'integer'} | {'type':'number'} | TYPE_NARROWED; {'maxLength':1} | {'maxLength':2} | MAX_LENGTH_DECREASED;
    {'minimum':1} | {} | MINIMUM_ADDED; {'multipleOf':4} | {'multipleOf':2} | MULTIPLE_OF_EXPANDED;
    {'pattern':'a'} | {} | PATTERN_ADDED; {'uniqueItems':true} | {} | UNIQUE_ITEMS_ADDED;
    {'const':1} | {'enum':[1,2]} | ENUM_ARRAY_NARROWED; {'enum':['a']} | {'type':'string'} | ENUM_ARRAY_NARROWED;
    {'properties':{'a':{'type':'null'}}} | {} | PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL;
    {'additionalProperties':false} | {'properties':{'a':{}},'additionalProperties':false}
        | PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL;
    {'additionalProperties':false} | {} | ADDITIONAL_PROPERTIES_REMOVED;
    {'required':['a']} | {} | REQUIRED_ATTRIBUTE_ADDED; {'required':['a'],'properties':{'a':{'default':1}}} | {} | ;
    {'not':{}} | {'not':{'required':['a'],'properties':{'a':{'default':1}}}} | NOT_TYPE_EXTENDED;
    {'properties':{'ab':{'type':'null'}},'patternProperties':{'^a':{'maximum':1}}}
        | {'patternProperties':{'^a':{'maximum':1}}} | PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL;
    {'patternProperties':{'^a':{}},'additionalProperties':false}
        | {'patternProperties':{'^a':{},'^b':{'type':'null'}},'additionalProperties':false}
        | PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL;
    {'items':[{},{'type':'null'}]} | {'items':[{}]} | ITEM_ADDED_TO_OPEN_CONTENT_MODEL;
    {'items':[{}],'additionalItems':false} | {2020,'prefixItems':[{},{}],'items':false}
        | ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL;
    {'dependencies':{'a':['b','c']}} | {'dependencies':{'a':['b']}} | DEPENDENCY_ARRAY_EXTENDED;
    {'type':'string'} | {'oneOf':[{'type':'null'},{'type':'string'}]} | TYPE_CHANGED;
    {'type':['string','null']} | {'oneOf':[{'type':'null'},{'type':'string'}]} | ;
    {'oneOf':[{'type':'null'},{'type':'string','maxLength':1}]} | {'oneOf':[{'type':'string'},{'type':'null'}]}
        | MAX_LENGTH_ADDED;
    {'oneOf':[{'required':['a']},{'required':['b']}]} | {'oneOf':[{'required':['b']},{'required':['a']}]} | ;
    {'anyOf':[{'type':'null'},{'type':'array'}]} | {'anyOf':[{'type':'null'},{'type':'array'},{'type':'string'}]}
        | SUM_TYPE_NARROWED;
    {'oneOf':[{'type':'object','required':['k'],'properties':{'k':{'const':1}}}]}
        | {'oneOf':[{'type':'object','required':['k'],'properties':{'k':{'const':1}}},
                    {'type':'object','required':['k'],'properties':{'k':{'const':2}}}]} | ENUM_ARRAY_NARROWED;
    {'oneOf':[{'type':'number'},{'type':'integer'}]} | {'type':'number'} | COMBINED_TYPE_SUBSCHEMAS_CHANGED;
    {'allOf':[{'minimum':1},{'maximum':2}]} | {'allOf':[{'minimum':1},{'maximum':3}]} | MAXIMUM_DECREASED;
    {'items':{'$ref':'#'},'maxItems':1} | {'items':{'$ref':'#'},'maxItems':2} | MAX_ITEMS_DECREASED";

#[test]
fn names_the_violated_rules() {
    for [narrow_text, wide_text, expected] in rows(WIDENINGS) {
        let (narrow, wide) = (parse(narrow_text).unwrap(), parse(wide_text).unwrap());
        assert_eq!(rules(&wide, &narrow), "", "{wide_text} must read {narrow_text}");
        assert_eq!(rules(&narrow, &wide), expected, "{narrow_text} reads {wide_text}");
    }
}

/// The comparison of `b` succeeds inside the comparison of `a`, which then fails without a report.
#[test]
fn forgets_results_that_depend_on_a_failed_assumption() {
    let [reader, writer] = [1, 2].map(|limit| {
        let (a, b) = (json!({"$ref": "#/definitions/a"}), json!({"$ref": "#/definitions/b"}));
        let first = if limit == 1 { json!({"anyOf": [a, {}]}) } else { a.clone() };
        let definitions = json!({"a": {"properties": {"b": b, "c": {"maximum": limit}}}, "b": {"items": a}});
        parse(&json!({"properties": {"x": first, "y": b}, "definitions": definitions}).to_string()).unwrap()
    });
    assert_eq!(rules(&reader, &writer), "MAXIMUM_DECREASED");
}

#[test]
fn bounds_the_work_for_hostile_schemas() {
    // Each definition refers to the next. A test thread has a stack of 2 MiB.
    let chain = |length: usize, link: &str, last: &str| {
        let links =
            list(length, |it| format!("'{it}':{}", link.replace('@', &format!("{{'$ref':'#/$defs/{}'}}", it + 1))));
        parse(&format!("{{'$ref':'#/$defs/0','$defs':{{{links},'{length}':{last}}}}}")).unwrap()
    };
    for link in ["{'properties':{'a':@}}", "{'oneOf':[@,false]}", "{'not':@}", "{'dependencies':{'a':@}}"] {
        let [left, same, other] = ["{'maximum':1}", "{'maximum':1}", "{'const':2}"].map(|last| chain(300, link, last));
        assert_eq!(rules(&left, &same), "");
        assert!(left.check_reads(&other, &mut Budget::default()).map_or(true, |found| !found.is_empty()), "{link}");
    }
    assert!(validate(&chain(300, "{'dependencies':{'a':@}}", "{}"), "{'a':1}").contains("nested"));
    // The deepest comparison ends with the deepest validation of an `enum` value.
    let nested = format!("{{'const':{}1{}}}", "{'a':".repeat(110), "}".repeat(110));
    let link = "{'dependencies':{'a':@}}";
    assert_eq!(
        rules(&chain(98, link, "{'additionalProperties':{'$ref':'#/$defs/98'}}"), &chain(98, link, &nested)),
        ""
    );
    assert!(validate(&chain(60, "{'allOf':[@,@]}", "{}"), "1").contains("steps"));
    assert!(parse(&format!("{}{{}}{}", "{'not':".repeat(120), "}".repeat(120))).err().unwrap().0.contains("nested"));
    assert!(validate(&parse("{'pattern':'((a{99}){99}){99}'}").unwrap(), "'a'").contains("does not support"));

    let [narrow, wide] = [1, 2].map(|limit| {
        let properties = list(2000, |it| format!("'{it}':{{'maximum':{limit}}}"));
        parse(&format!(
            "{{'properties':{{{properties}}},'items':{{'enum':[{}]}}}}",
            list(2000 + limit, |it| it.to_string())
        ))
        .unwrap()
    });
    assert_eq!(wide.check_reads(&narrow, &mut Budget::with_steps(100_000)), Ok(vec![]));
    assert_eq!(narrow.check_reads(&wide, &mut Budget::with_steps(100_000)).unwrap().len(), MAX_INCOMPATIBILITIES);
    assert!(wide.check_reads(&narrow, &mut Budget::with_steps(1000)).is_err());
}

#[test]
fn charges_for_each_copy_of_a_constant() {
    for (open, close, segment) in [("{'const':", "}", "/const"), ("{'enum':[", "]}", "/enum/0")] {
        let value = format!("{}'{}'{}", open.repeat(50), "a".repeat(100_000), close.repeat(50));
        let schema = |count| {
            let references = list(count, |level| format!("{{'$ref':'#/x{}'}}", segment.repeat(level)));
            parse(&format!("{{'anyOf':[{references}],'x':{value}}}"))
        };
        assert!(schema(5).is_ok());
        assert!(schema(50).is_err_and(|error| error.0.contains("steps")), "{segment}");
    }
}

#[test]
fn charges_for_decimal_division_and_for_each_element_of_a_copied_value() {
    let numbers = format!("{{'enum':[{}]}}", list(100, |it| format!("{}e200", 1001 + it)));
    let divisors = format!("{{'allOf':[{}]}}", list(20, |it| format!("{{'multipleOf':1e-{}}}", it + 1)));
    let array = format!("{{'const':[{}]}}", list(1000, |_| "0".to_owned()));
    let exclusions = format!("{{'allOf':[{}]}}", list(40, |it| format!("{{'not':{{'const':[{it}]}}}}")));
    for (reader, writer) in [(divisors, numbers), (exclusions, array)] {
        let reader = parse(&reader).unwrap();
        let writer = parse(&writer).unwrap();
        assert_eq!(rules(&reader, &writer), "");
        assert!(reader.check_reads(&writer, &mut Budget::with_steps(50_000)).is_err());
    }
}

#[test]
fn survives_mutated_text() {
    let (mut rng, mut parsed) = (Rng::new(1), 0);
    let texts: Vec<_> = rows(WIDENINGS).flat_map(|[narrow, wide, _]| [narrow, wide]).collect();
    for _ in 0..3000 {
        let (original, donor) = (rng.choose(&texts), rng.choose(&texts));
        let mut tokens: Vec<_> = original.split_inclusive([':', ',', '\'']).collect();
        let position = rng.below(tokens.len());
        tokens[position] = rng.choose(&donor.split_inclusive([':', ',', '\'']).collect::<Vec<_>>());
        if let Ok(schema) = parse(&tokens.concat()) {
            parsed += 1;
            assert_eq!(
                rules(&schema, &JsonSchema::parse(&schema.print(true), &[], &mut Budget::default()).unwrap()),
                ""
            );
            rules(&schema, &parse(original).unwrap());
            validate(&schema, donor);
        }
    }
    assert!(parsed > 200, "only {parsed} mutations were valid");
}

const NAMES: [&str; 3] = ["a", "ab", "b"];

fn random_document(rng: &mut Rng, depth: usize) -> Value {
    match rng.below(if depth == 0 { 4 } else { 8 }) {
        0 => json!(rng.choose(&[None, Some(true)])),
        1 => json!(rng.below(4)),
        2 => json!(rng.below(6) as f64 / 2.0),
        3 => json!(rng.choose(&NAMES)),
        4 | 5 => (0..rng.below(4)).map(|_| random_document(rng, depth - 1)).collect(),
        _ => (0..rng.below(4)).map(|_| (rng.choose(&NAMES), random_document(rng, depth - 1))).collect(),
    }
}

fn random_schema(rng: &mut Rng, depth: usize) -> Value {
    let mut schema = json!({});
    match rng.below(12) {
        0 => schema = json!(false),
        1 => schema = json!({"items": {"$ref": "#"}}),
        _ => (0..=rng.below(3)).for_each(|_| add_keyword(rng, &mut schema, depth)),
    }
    schema
}

fn add_keyword(rng: &mut Rng, schema: &mut Value, depth: usize) {
    let types = ["null", "integer", "number", "string", "array", "object", "object"];
    let word = |rng: &mut Rng, words: &'static str| rng.choose(&words.split(' ').collect::<Vec<_>>());
    let child = |rng: &mut Rng| random_schema(rng, depth - 1);
    let (keyword, value) = match rng.below(if depth == 0 { 8 } else { 17 }) {
        0 | 1 => ("type", (0..=rng.below(2)).map(|_| rng.choose(&types)).collect()),
        2 => ("enum", (0..=rng.below(3)).map(|_| random_document(rng, 1)).collect()),
        3 => (word(rng, "maximum minimum exclusiveMaximum exclusiveMinimum multipleOf"), json!(1 + rng.below(2))),
        4 => (
            word(rng, "maxLength minLength maxItems minItems maxProperties minProperties maxContains minContains"),
            json!(rng.below(3)),
        ),
        5 => ("required", json!([rng.choose(&NAMES)])),
        6 => ("dependentRequired", json!({rng.choose(&NAMES): [rng.choose(&NAMES)]})),
        7 if rng.one_in(2) => ("uniqueItems", json!(true)),
        7 => ("pattern", json!(word(rng, "^a b"))),
        8 | 9 => ("properties", (0..2).map(|_| (rng.choose(&NAMES), child(rng))).collect()),
        10 => ("patternProperties", json!({word(rng, "^a ^b b"): child(rng)})),
        11 => ("dependentSchemas", json!({rng.choose(&NAMES): child(rng)})),
        12 => (word(rng, "additionalProperties items"), child(rng)),
        13 => (
            word(rng, "not not if if then else contains propertyNames unevaluatedItems unevaluatedProperties"),
            child(rng),
        ),
        _ => (word(rng, "allOf anyOf oneOf oneOf prefixItems"), (0..=rng.below(3)).map(|_| child(rng)).collect()),
    };
    schema[keyword] = value;
}

/// Adds, replaces or removes a keyword at a random place. The result is not always a valid schema.
fn mutate(rng: &mut Rng, schema: &mut Value) {
    let count = schema.as_object().map(|it| it.len()).or(schema.as_array().map(Vec::len)).unwrap_or_default();
    let index = rng.below(count.max(1));
    match schema {
        Value::Object(members) if count > 0 && !rng.one_in(4) => {
            let key = members.keys().nth(index).unwrap().clone();
            if rng.one_in(4) { drop(members.remove(&key)) } else { mutate(rng, &mut members[&key]) }
        }
        Value::Object(_) => add_keyword(rng, schema, 1),
        Value::Array(items) if count > 0 && items[0].is_object() => match rng.below(4) {
            0 => items.insert(index, random_schema(rng, 1)),
            _ => mutate(rng, &mut items[index]),
        },
        Value::Array(items) => drop(items.pop()),
        Value::Number(_) => *schema = json!(rng.below(4)),
        _ => *schema = random_schema(rng, 0),
    }
}

#[test]
fn a_compatible_reader_accepts_the_documents_of_the_writer() {
    let mut rng = Rng::new(2);
    let documents: Vec<_> = (0..60).map(|_| random_document(&mut rng, 2).to_string()).collect();
    let compile = |schema: &Value| parse(&format!("{{2020,'allOf':[{schema}]}}"));
    let (mut compatible, mut incompatible, mut valid) = (0, 0, 0);
    for _ in 0..600 {
        let original = random_schema(&mut rng, 2);
        let mut mutated = original.clone();
        mutate(&mut rng, &mut mutated);
        let (Ok(left), Ok(right)) = (compile(&original), compile(&mutated)) else { continue };
        for (reader, writer) in [(&left, &right), (&right, &left)] {
            if !rules(reader, writer).is_empty() {
                incompatible += 1;
                continue;
            }
            compatible += 1;
            for document in documents.iter().filter(|document| validate(writer, document).is_empty()) {
                valid += 1;
                assert_eq!(validate(reader, document), "", "{} reads {} with {document}", reader.text, writer.text);
            }
        }
    }
    assert!(compatible > 300 && incompatible > 200 && valid > 6000, "{compatible}, {incompatible}, {valid}");
}

#[test]
fn a_comparison_pays_for_the_pairs_that_it_tests_for_equality() {
    let properties = list(1000, |index| format!("'p{index}':{{'type':'string'}}"));
    let schema = parse(&format!("{{'properties':{{{properties}}}}}")).unwrap();
    let mut budget = Budget::default();
    assert_eq!(schema.check_reads(&schema, &mut budget), Ok(vec![]));
    assert!(budget.operation_bytes() > 1000 * 200, "{}", budget.operation_bytes());
}
