//! Scripts of requests and responses, logs of other registries, and a random test of compaction.

mod costs;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};

use super::ledgers::{MAX_REGISTRY_BYTES, MAX_REGISTRY_ENTRIES};
use super::read::MAX_REGISTRY_LIST_BYTES;
use super::register::MAX_SCHEMA_METADATA_BYTES;
use super::request::{MAX_QUERY_PARAMETERS, MAX_SUBJECT_BYTES};
use super::*;
use crate::base::rng::Rng;
use crate::coordinator::LogRecord;
use crate::schema::limits::{MAX_SCHEMA_BYTES, MAX_SCHEMA_REFERENCES};

/// Schemas that scripts name with `$`. `V2` adds a field with a default to `V1`, and `V3` removes the default.
const SCHEMAS: [(&str, &str); 9] = [
    ("$INT", r#""int""#),
    ("$LONG", r#""long""#),
    ("$STRING", r#""string""#),
    ("$WRAPPED", r#"{ "type": "string" }"#),
    ("$V1", r#"{"type":"record","name":"R","fields":[]}"#),
    ("$V2", r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int","default":0}]}"#),
    ("$V3", r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}"#),
    ("$SORTED", r#"{"fields": [], "name": "R", "type": "record"}"#),
    ("$OUTER", r#"{"type":"record","name":"Outer","fields":[{"name":"r","type":"R"}]}"#),
];

fn expand(text: &str) -> String {
    let text = text.replace("$REFERENCES", r#""references":[{"name":"R","subject":"r","version":1}]"#);
    SCHEMAS.iter().fold(text, |text, (name, schema)| text.replace(name, &format!(r#""schema":{}"#, json!(schema))))
}

#[derive(Default)]
struct TestRegistry {
    registry: Registry,
    log: Vec<LogRecord>,
    denied: Vec<(Action, Option<&'static str>)>,
    caller: Owner,
}

impl TestRegistry {
    fn call(&mut self, method: &str, target: &str, body: &str) -> (u16, Value) {
        let response = Request::parse(method, target, Bytes::from(body.to_owned())).map(|request| {
            let outcome = self.registry.handle(&request, 7, &self.caller, Budget::default(), &|it| {
                !self.denied.contains(&(it.action, it.subject))
            });
            assert!(outcome.records.is_empty() || request.kind() == RequestKind::Write, "{target} appended");
            assert_eq!(outcome.records.is_empty(), outcome.event.is_none(), "{target}");
            outcome.records.into_iter().for_each(|record| self.append(record).unwrap());
            outcome.response
        });
        let response = response.unwrap_or_else(|error| error);
        (response.status, serde_json::from_slice(&response.body).unwrap())
    }

    fn append(&mut self, record: LogRecord) -> Result<(), serde_json::Error> {
        self.log.push(record.clone());
        self.registry.replay(&record.key, record.value.as_deref())
    }

    /// Runs lines of the form `METHOD TARGET [BODY] -> RESPONSE`, where the response is JSON or `!CODE [TEXT]`.
    /// `RECORD KEY -> VALUE` appends another registry's record, and `COMPACT` compacts the log and loads it again.
    fn run(&mut self, script: &str) -> &mut Self {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()).map(expand) {
            let Some((request, expected)) = line.split_once(" -> ") else {
                assert_eq!(line, "COMPACT", "the line has no arrow");
                self.log = compact(&self.log, self.log.len());
                self.registry = load(&self.log);
                continue;
            };
            let (method, rest) = request.split_once(' ').unwrap();
            if method == "RECORD" {
                let value = (expected != "null").then(|| expected.to_owned().into());
                self.append(LogRecord { key: rest.to_owned().into(), value }).unwrap();
                continue;
            }
            let (target, body) = rest.split_once(' ').unwrap_or((rest, ""));
            let (status, actual) = self.call(method, target, body);
            if let Some(error) = expected.strip_prefix('!') {
                let (code, text) = error.split_once(' ').unwrap_or((error, ""));
                let actual_codes = (status.to_string(), actual["error_code"].to_string());
                assert_eq!(actual_codes, (code[..3].to_owned(), code.to_owned()), "{line}: {actual}");
                assert!(actual["message"].as_str().unwrap().contains(text), "{line}: {actual}");
            } else {
                assert_eq!((status, actual), (200, expected.parse().unwrap()), "{line}");
            }
        }
        self
    }
}

/// Compacts the first `length` records, and removes their tombstones.
fn compact(log: &[LogRecord], length: usize) -> Vec<LogRecord> {
    let last: BTreeMap<_, _> = log[..length].iter().enumerate().map(|(index, record)| (&record.key, index)).collect();
    let is_kept = |index: usize| index >= length || last[&log[index].key] == index && log[index].value.is_some();
    (0..log.len()).filter(|&index| is_kept(index)).map(|index| log[index].clone()).collect()
}

/// Replays a log. The result has no revision, because that depends on compaction.
fn load(log: &[LogRecord]) -> Registry {
    let mut registry = Registry::default();
    for record in log {
        _ = registry.replay(&record.key, record.value.as_deref());
    }
    registry.revision = 0;
    registry
}

#[test]
fn schemas_are_registered_found_and_listed() {
    TestRegistry::default().run(
        r#"
        POST /subjects/a%2Fb/versions {$WRAPPED} -> {"id":1}
        POST /subjects/a%2Fb/versions/ {$STRING,"references":null,"schemaType":"AVRO"} -> {"id":1}
        POST /subjects/:.:c/versions {$STRING} -> {"id":1}
        POST /subjects/d/versions {$V1} -> {"id":2}
        POST /subjects/d/versions {$V2,"version":3} -> !42201
        POST /subjects/d/versions {$V2,"version":2} -> {"id":3}
        GET /schemas/ids/1?subject=d -> {$STRING}
        GET /schemas/ids/1?fetchMaxId=true -> {$STRING,"maxId":3}
        GET /schemas/ids/1/schema -> "string"
        GET /schemas/ids/1/subjects -> ["a/b","c"]
        GET /schemas/ids/3/versions -> [{"subject":"d","version":2}]
        GET /schemas/ids/4 -> !40403
        GET /schemas?subjectPrefix=d&latestOnly=true -> [{"subject":"d","version":2,"id":3,$V2}]
        GET /schemas?offset=2&limit=1 -> [{"subject":"d","version":1,"id":2,$V1}]
        GET /subjects?subjectPrefix=a%2F&limit=-1 -> ["a/b"]
        GET /contexts/./subjects/ -> ["a/b","c","d"]
        GET /subjects/d/versions/latest -> {"subject":"d","version":2,"id":3,$V2}
        GET /subjects/c/versions/-1/schema -> "string"
        GET /subjects/d/versions/3 -> !40402
        GET /subjects/d/versions/0 -> !42202
        GET /subjects/e/versions -> !40401
        POST /subjects/d {$SORTED} -> {"subject":"d","version":1,"id":2,$V1}
        POST /subjects/d {$INT} -> !40403
        POST /subjects/e {$INT} -> !40401
        POST /subjects/e/versions {"schema":"{"} -> !42201
        POST /subjects/e/versions {} -> !42201 Empty schema
        POST /subjects/e/versions { -> !400
        POST /subjects/:.other:e/versions {$INT} -> !42208 default context
        GET /schemas/ids/1?subject=:.other: -> !42208
        GET /subjects/%zz/versions -> !400
        GET /associations/resources/x -> !404
        PUT /subjects -> !405
        GET / -> {}
        "#,
    );
}

#[test]
fn protobuf_schemas_are_normalized_and_serialized() {
    let body = |schema: &str| json!({ "schemaType": "PROTOBUF", "schema": schema });
    let message = |fields| body(&format!("syntax = \"proto3\"; message M {{ {fields} }}"));
    let (first, second) = (message("int32 a = 1; int32 b = 2;"), message("int32 b = 2; int32 a = 1;"));
    let mut test = TestRegistry::default();
    test.run(&format!(
        r#"
        POST /subjects/s/versions {second} -> {{"id":1}}
        POST /subjects/s {first} -> !40403
        POST /subjects/s/versions?normalize=true {first} -> {{"id":1}}
        "#
    ));
    let (_, serialized) = test.call("GET", "/schemas/ids/1?format=serialized", "");
    let descriptor = serialized["schema"].as_str().unwrap();
    assert!(!descriptor.contains(' '), "not base64: {descriptor}");
    test.run(&format!(r#"POST /subjects/s/versions {} -> {{"id":1}}"#, body(descriptor)));
}

#[test]
fn each_level_compares_the_right_versions_in_the_right_direction() {
    // The schemas are registered in this order. `V3` cannot read `V1`, and every other pair is compatible.
    let histories = [["$V2", "$V1", "$V3"], ["$V1", "$V2", "$V3"], ["$V2", "$V3", "$V1"], ["$V3", "$V2", "$V1"]];
    for (level, verdicts) in [
        ("NONE", [true, true, true, true]),
        ("BACKWARD", [false, true, true, true]),
        ("BACKWARD_TRANSITIVE", [false, false, true, true]),
        ("FORWARD", [true, true, false, true]),
        ("FORWARD_TRANSITIVE", [true, true, false, false]),
        ("FULL", [false, true, false, true]),
        ("FULL_TRANSITIVE", [false, false, false, false]),
    ] {
        for ([first, second, third], verdict) in histories.into_iter().zip(verdicts) {
            let response = if verdict { r#"{"id":3}"# } else { "!409 READER_FIELD_MISSING_DEFAULT_VALUE" };
            TestRegistry::default().run(&format!(
                r#"
                PUT /config {{"compatibility":"{level}"}} -> {{"compatibility":"{level}"}}
                POST /subjects/s/versions {{{first}}} -> {{"id":1}}
                POST /subjects/s/versions {{{second}}} -> {{"id":2}}
                POST /compatibility/subjects/s/versions {{{third}}} -> {{"is_compatible":{verdict}}}
                POST /subjects/s/versions {{{third}}} -> {response}
                "#
            ));
        }
    }
}

#[test]
fn settings_are_inherited_and_enforced() {
    TestRegistry::default().run(
        r#"
        GET /config -> {"compatibilityLevel":"BACKWARD"}
        GET /config/s -> !40408
        PUT /config {"compatibility":"SOME"} -> !42203
        PUT /config {"compatibilityGroup":"major"} -> !42203 compatibilityGroup
        PUT /config {"normalize":true,"alias":null} -> {"normalize":true}
        PUT /config/s {"compatibility":"full"} -> {"compatibility":"FULL"}
        GET /config/s?defaultToGlobal=true -> {"compatibilityLevel":"FULL","normalize":true}
        POST /subjects/s/versions {$INT} -> {"id":1}
        POST /compatibility/subjects/s/versions/1 {$LONG} -> {"is_compatible":false}
        DELETE /config/s -> {"compatibilityLevel":"FULL"}
        DELETE /config/s -> !40401
        POST /compatibility/subjects/s/versions/latest?verbose=true {$LONG} -> {"is_compatible":true,"messages":[]}
        POST /compatibility/subjects/s/versions/2 {$LONG} -> !40402
        GET /mode/s -> !40409
        PUT /mode {"mode":"SOME"} -> !42204
        PUT /mode {"mode":"READONLY"} -> {"mode":"READONLY"}
        POST /subjects/s/versions {$INT} -> {"id":1}
        POST /subjects/s/versions {$LONG} -> !42205 read-only
        DELETE /subjects/s -> !42205 read-only
        PUT /config/s {"compatibility":"NONE"} -> !42205 read-only
        PUT /mode/s {"mode":"READWRITE"} -> {"mode":"READWRITE"}
        POST /subjects/s/versions {$LONG} -> {"id":2}
        PUT /mode {"mode":"READONLY_OVERRIDE"} -> {"mode":"READONLY_OVERRIDE"}
        DELETE /subjects/s/versions/1 -> !42205 read-only
        DELETE /mode -> {"mode":"READONLY_OVERRIDE"}
        DELETE /subjects/s -> [1,2]
        GET /mode/s -> !40409
        "#,
    );
}

#[test]
fn deletion_respects_references_and_never_frees_an_id() {
    TestRegistry::default().run(
        r#"
        POST /subjects/o/versions {$OUTER,$REFERENCES} -> !42201 does not exist
        POST /subjects/r/versions {$V1} -> {"id":1}
        POST /subjects/o/versions {$OUTER,$REFERENCES} -> {"id":2}
        GET /schemas/ids/2 -> {$OUTER,$REFERENCES}
        GET /subjects/r/versions/1/referencedby -> [2]
        DELETE /subjects/r -> !42206
        DELETE /subjects/o/versions/1?permanent=true -> !40407
        DELETE /subjects/o?permanent=true -> !40405
        DELETE /subjects/o/versions/latest -> 1
        DELETE /subjects/o/versions/1 -> !40406
        DELETE /subjects/o -> !40404
        GET /subjects?deletedOnly=true -> ["o"]
        GET /subjects/o/versions -> !40401
        GET /schemas/ids/2 -> {$OUTER,$REFERENCES}
        DELETE /subjects/r -> [1]
        POST /subjects/p/versions {$OUTER,$REFERENCES} -> !42201 deleted
        DELETE /subjects/r?permanent=true -> !42206
        DELETE /subjects/o?permanent=true -> [1]
        POST /subjects/r/versions {$V1} -> {"id":1}
        COMPACT
        GET /subjects/r/versions -> [2]
        GET /subjects/r/versions?deleted=true -> [1,2]
        GET /schemas/ids/2 -> !40403
        POST /subjects/o/versions {$INT} -> {"id":3}
        "#,
    );
}

#[test]
fn an_import_cannot_change_what_an_id_means() {
    TestRegistry::default().run(
        r#"
        POST /subjects/a/versions {$INT,"id":5} -> !42205 not in import mode
        POST /subjects/a/versions {$INT} -> {"id":1}
        PUT /mode {"mode":"IMPORT"} -> !42205 existing subjects
        PUT /mode?force=true {"mode":"IMPORT"} -> {"mode":"IMPORT"}
        POST /subjects/b/versions {$LONG} -> !42205 read-write
        POST /subjects/b/versions {$LONG,"id":1} -> !42205 Overwrite
        POST /subjects/b/versions {$LONG,"id":2147483647} -> !42205 must not exceed
        POST /subjects/b/versions {$LONG,"id":9,"version":4} -> {"id":9}
        POST /subjects/b/versions {$STRING,"id":7,"version":4} -> !42205 another id
        POST /subjects/b/versions {$STRING,"id":7,"version":2} -> {"id":7}
        DELETE /subjects/b -> [2,4]
        DELETE /subjects/b?permanent=true -> [2,4]
        COMPACT
        POST /subjects/b/versions {$LONG,"id":7} -> !42205 Overwrite
        POST /subjects/b/versions {$STRING,"id":7} -> {"id":7}
        PUT /mode {"mode":"READWRITE"} -> {"mode":"READWRITE"}
        POST /subjects/c/versions {$V1} -> {"id":10}
        "#,
    );
}

#[test]
fn metadata_is_part_of_a_schema_and_is_inherited() {
    TestRegistry::default().run(
        r#"
        POST /subjects/s/versions {$INT} -> {"id":1}
        POST /subjects/s/versions {$INT,"metadata":{"properties":{"k":"v"}}} -> {"id":2}
        POST /subjects/s/versions {$INT} -> {"id":1}
        POST /subjects/s/versions {$LONG,"ruleSet":{"x":[1]}} -> {"id":3}
        POST /subjects/s/versions {$LONG,"ruleSet":{"x":[1]}} -> {"id":3}
        GET /schemas/ids/3 -> {$LONG,"metadata":{"properties":{"k":"v"}},"ruleSet":{"x":[1]}}
        DELETE /subjects/s/versions/3 -> 3
        GET /subjects/s/metadata?key=k&value=w -> !40403
        "#,
    );
}

#[test]
fn a_reservation_identifies_its_schema_by_sha256() {
    // The hash is that of `["AVRO",[],null,null]"int"`. Id 6 has no such hash, so no schema may have it.
    TestRegistry::default().run(
        r#"
        RECORD {"keytype":"NOOP","subject":"__dohle_reserved_id_5"} -> {"id":5,"sha256":"$HASH"}
        RECORD {"keytype":"NOOP","subject":"__dohle_reserved_id_6"} -> {"id":6,"fingerprint":1}
        PUT /mode?force=true {"mode":"IMPORT"} -> {"mode":"IMPORT"}
        POST /subjects/a/versions {$INT,"id":6} -> !42205 Overwrite
        POST /subjects/a/versions {$LONG,"id":5} -> !42205 Overwrite
        POST /subjects/a/versions {$INT,"id":5} -> {"id":5}
        "#
        .replace("$HASH", "L9Lm+PqrSKl41mHNytJ+owYQDvBg2AJm27jy5FOpnjg=")
        .as_str(),
    );
}

#[test]
fn permissions_hide_subjects_and_their_schemas() {
    let mut test = TestRegistry::default();
    test.run(r#"POST /subjects/r/versions {$V1} -> {"id":1}"#);
    test.run(r#"POST /subjects/o/versions {$OUTER,$REFERENCES} -> {"id":2}"#);
    let actions = [Action::Read, Action::Register, Action::Delete, Action::Configure, Action::Import];
    for subject in [Some("r"), Some("absent"), None] {
        test.denied.extend(actions.map(|action| (action, subject)));
    }
    for subject in ["r", "absent"] {
        for request in [
            "GET /subjects/@/versions",
            "GET /subjects/@/versions/1",
            "GET /subjects/@/versions/1/referencedby",
            "GET /subjects/@/metadata",
            "POST /subjects/@ {$V1}",
            "POST /subjects/@/versions {$V1}",
            "POST /compatibility/subjects/@/versions {$V1}",
            "DELETE /subjects/@",
            "DELETE /subjects/@/versions/1",
            "GET /config/@",
            "PUT /config/@ {}",
            "PUT /mode/@ {}",
            "DELETE /mode/@",
            r#"POST /subjects/p/versions {$INT,"references":[{"name":"R","subject":"@","version":1}]}"#,
        ] {
            test.run(&format!("{} -> !40301", request.replace('@', subject)));
        }
    }
    test.run(
        r#"
        GET /config -> !40301
        GET /subjects -> ["o"]
        GET /schemas -> [{"subject":"o","version":1,"id":2,$OUTER,$REFERENCES}]
        GET /schemas/ids/1 -> !40301
        POST /subjects/p/versions {$INT,"references":[{"name":"Outer","subject":"o","version":1}]} -> !40301
        POST /subjects/p/versions {$INT,"id":9} -> !40301
        POST /subjects/s/versions {$V1} -> {"id":1}
        GET /schemas/ids/1/subjects -> ["s"]
        "#,
    );
}

#[test]
fn records_have_confluents_format() {
    let mut test = TestRegistry::default();
    test.run(r#"POST /subjects/s/versions {$INT} -> {"id":1}"#).run("DELETE /subjects/s -> [1]");
    test.run(r#"PUT /config {"compatibility":"NONE"} -> {"compatibility":"NONE"}"#);
    let expected = [
        r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#,
        r#"{"subject":"s","version":1,"id":1,"schema":"\"int\"","deleted":false,"ts":7}"#,
        r#"{"keytype":"DELETE_SUBJECT","subject":"s","magic":0}"#,
        r#"{"subject":"s","version":1}"#,
        r#"{"keytype":"CONFIG","subject":null,"magic":0}"#,
        r#"{"compatibilityLevel":"NONE"}"#,
    ];
    let actual = test.log.iter().flat_map(|record| [record.key.clone(), record.value.clone().unwrap()]);
    assert_eq!(actual.collect::<Vec<_>>(), expected);
    test.append(noop_record()).unwrap();
    assert_eq!(test.registry.revision(), 3);
    assert_eq!(test.registry.schema_type(1), Some(crate::schema::SchemaType::Avro));
    assert!(!test.registry.subject_has_id("s", 1), "the version is deleted");
}

#[test]
fn a_log_of_confluents_registry_is_taken_over() {
    TestRegistry::default().run(
        r#"
        RECORD {"keytype":"NOOP","magic":0} -> null
        RECORD {"keytype":"SCHEMA","subject":"a","version":1,"magic":1} -> {"id":1,"guid":"ab-1",$INT,"md5":"x"}
        RECORD {"keytype":"CONTEXT","tenant":"default","context":".x","magic":0} -> {"context":".x"}
        RECORD {"keytype":"ASSOC","resourceName":"t","subject":"a","magic":0} -> {}
        RECORD {"keytype":"SCHEMA","subject":":.x:a","version":1,"magic":1} -> {"id":1,$LONG}
        RECORD {"keytype":"SCHEMA","subject":"b","version":2,"magic":1} -> {"id":8,$LONG}
        RECORD {"keytype":"DELETE_SUBJECT","subject":"b","magic":0} -> {"subject":"b","version":2}
        RECORD {"keytype":"CLEAR_SUBJECT","subject":null,"magic":0} -> {"subject":null}
        RECORD {"keytype":"CONFIG","subject":"c","magic":0} -> {"subject":"c","alias":"a","other":1}
        GET /subjects?deleted=true -> ["a"]
        GET /schemas/guids/AB-1 -> {"guid":"ab-1",$INT}
        GET /config/c -> {"compatibilityLevel":"BACKWARD","alias":"a","other":1}
        POST /subjects/c/versions {$INT} -> !42205 alias
        POST /subjects/b/versions {$INT} -> {"id":1}
        DELETE /subjects/b -> [1]
        COMPACT
        GET /subjects/b/versions?deleted=true -> [1]
        POST /subjects/d/versions {$STRING} -> {"id":9}
        "#,
    );
}

#[test]
fn a_log_of_karapace_is_taken_over() {
    TestRegistry::default().run(
        r#"
        RECORD {"subject":"a","version":1,"magic":1,"keytype":"SCHEMA"} -> {"id":1,$SORTED,"deleted":false}
        RECORD {"subject":"a","magic":0,"keytype":"CONFIG"} -> {"compatibilityLevel":"FULL"}
        POST /subjects/a/versions {$V1} -> {"id":1}
        DELETE /subjects/a/versions/1 -> 1
        DELETE /subjects/a/versions/1?permanent=true -> 1
        COMPACT
        GET /subjects?deleted=true -> []
        GET /config/a -> !40408

        RECORD {"subject":"c","version":1,"magic":1,"keytype":"SCHEMA"} -> {"id":2,$LONG}
        RECORD {"subject":"b","version":1,"magic":1,"keytype":"SCHEMA"} -> {"id":2,$INT}
        GET /schemas/ids/2 -> {$INT}
        GET /schemas/ids/2?subject=c -> {$LONG}
        POST /subjects/d/versions {$INT} -> {"id":3}
        "#,
    );
}

#[test]
fn the_id_of_an_unreadable_record_is_not_used_again() {
    for (value, response) in [
        (r#"{"id":41,"schemaType":"XML","schema":"<a/>"}"#, r#"{"id":42}"#),
        (r#"{"subject":"a", "id": 41, "sche"#, r#"{"id":42}"#),
        (r#"{"id":2147483647}"#, "!42205 no unused schema ids"),
    ] {
        let mut test = TestRegistry::default();
        let key = records::Key::schema("a", 1).encode();
        test.append(LogRecord { key, value: Some(value.into()) }).unwrap_err();
        test.run(&format!("POST /subjects/b/versions {{$INT}} -> {response}"));
    }
}

/// Appends a version without validating it, as another registry could.
fn store(test: &mut TestRegistry, subject: &str, version: usize, mut value: Value) {
    value["id"] = (test.log.len() + 1).into();
    test.append(records::Key::schema(subject, version.try_into().unwrap()).record(&value)).unwrap();
}

#[test]
fn cycles_diamonds_and_long_chains_of_references_are_bounded() {
    let reference = |subject, version| json!({ "name": format!("N{version}"), "subject": subject, "version": version });
    let mut test = TestRegistry::default();
    for version in 1..=MAX_SCHEMA_REFERENCES + 1 {
        let schema = json!({ "type": "fixed", "name": format!("N{version}"), "size": 1 }).to_string();
        let references: Vec<_> = (1..version).rev().take(2).map(|earlier| reference("s", earlier)).collect();
        store(&mut test, "s", version, json!({ "schema": schema, "references": references }));
    }
    store(&mut test, "cycle", 1, json!({ "schema": "\"N1\"", "references": [reference("cycle", 1)] }));
    for (subject, version, response) in [
        ("s", 100, r#"{"is_compatible":true}"#),
        ("s", MAX_SCHEMA_REFERENCES + 1, "!42201 exceeds the limit"),
        ("cycle", 1, "!42201"),
    ] {
        let body = json!({ "schema": format!("\"N{version}\""), "references": [reference(subject, version)] });
        test.run(&format!("POST /compatibility/subjects/t/versions {body} -> {response}"));
    }
}

#[test]
fn large_requests_and_responses_are_rejected() {
    let mut test = TestRegistry::default();
    test.run(&format!("GET /subjects/{}/versions -> !42208", "s".repeat(MAX_SUBJECT_BYTES + 1)));
    let body = json!({ "schema": json!({ "type": "int", "x": "\\".repeat(250_000) }).to_string() });
    test.run(&format!("POST /subjects/s/versions {body} -> !42209 The record has"));
    for field in ["metadata", "ruleSet"] {
        let body = json!({ "schema": "\"int\"", field: "m".repeat(MAX_SCHEMA_METADATA_BYTES) });
        test.run(&format!("POST /subjects/s/versions {body} -> !42209 '{field}'"));
    }
    // Each text is too large for the parser, which therefore returns at once.
    let text = "x".repeat(MAX_REGISTRY_LIST_BYTES / 16);
    for version in 1..=32 {
        let value = format!(r#"{{"id":{version},"schema":"{text}"}}"#).into();
        test.append(LogRecord { key: records::Key::schema("s", version).encode(), value: Some(value) }).unwrap();
    }
    test.run("POST /subjects/s {$INT} -> !42201 too large to compare").run("GET /schemas -> !42205 'limit'");
}

#[test]
fn a_subject_with_hundreds_of_ordinary_versions_fits_the_budget() {
    let mut test = TestRegistry::default();
    let body = |version: usize| {
        let fields: Vec<_> = (1..=50).map(|number| format!("string customer_field_{number} = {number};")).collect();
        let fields = fields.concat();
        let number = 100 + version;
        let text = format!("syntax = 'proto3'; package com.example; message A {{ {fields} bool a = {number}; }}");
        json!({ "schemaType": "PROTOBUF", "schema": text })
    };
    for version in 1..=500 {
        store(&mut test, "s", version, body(version));
    }
    test.run(r#"PUT /config/s {"compatibility":"FULL_TRANSITIVE"} -> {"compatibility":"FULL_TRANSITIVE"}"#);
    test.run(&format!("POST /subjects/s/versions {} -> {{\"id\":501}}", body(501)));
}

/// Returns a schema of at most `bytes` bytes, and nearly that many, whose fields are strings.
fn ordinary_schema(schema_type: &str, bytes: usize) -> String {
    let field = |number: usize| match schema_type {
        "AVRO" => format!(r#"{{"name":"customer_field_{number}","type":["null","string"],"default":null}},"#),
        "JSON" => format!(r#""customer_field_{number}":{{"type":"string"}},"#),
        _ => format!("  string customer_field_{number} = {number};\n"),
    };
    let mut fields = String::new();
    for number in 1.. {
        if fields.len() + 1024 > bytes {
            break;
        }
        fields.push_str(&field(number));
    }
    let fields = fields.trim_end_matches(',');
    match schema_type {
        "AVRO" => format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#),
        "JSON" => format!(r#"{{"type":"object","properties":{{{fields}}}}}"#),
        _ => format!("syntax = \"proto3\";\npackage com.example;\n\nmessage R {{\n{fields}}}\n"),
    }
}

#[test]
fn ordinary_schemas_of_the_largest_size_are_accepted() {
    let mut test = TestRegistry::default();
    for schema_type in ["AVRO", "JSON", "PROTOBUF"] {
        let body = json!({ "schemaType": schema_type, "schema": ordinary_schema(schema_type, MAX_SCHEMA_BYTES) });
        let (status, response) = test.call("POST", &format!("/subjects/{schema_type}/versions"), &body.to_string());
        assert_eq!(status, 200, "{schema_type}: {response}");
    }
}

#[test]
fn a_search_by_metadata_is_bounded() {
    let mut test = TestRegistry::default();
    for version in 1..=40 {
        let value = format!(r#"{{"id":{version},"schema":"x","metadata":"{}"}}"#, "m".repeat(900_000)).into();
        test.append(LogRecord { key: records::Key::schema("s", version).encode(), value: Some(value) }).unwrap();
    }
    test.run("GET /subjects/s/metadata?key=k&value=v -> !42201 steps");
    for version in 1..=16_000 {
        store(&mut test, "t", version, json!({ "schema": "x" }));
    }
    test.run("GET /subjects/t/metadata?key=k&value=v -> !40403");
    let most_properties = ["key=k&value=v"; MAX_QUERY_PARAMETERS / 2].join("&");
    test.run(&format!("GET /subjects/t/metadata?{most_properties} -> !42201 steps"));
}

fn random_request(rng: &mut Rng) -> (&'static str, String, String) {
    let mut pick = |count| rng.below(count);
    let (subject, version, is_permanent) = (pick(3), pick(4) + 1, pick(2) == 0);
    let schema = json!({ "type": "fixed", "name": "F", "size": pick(6) + 1 }).to_string();
    let mut body = json!({ "schema": schema });
    if pick(6) == 0 {
        body["references"] = json!([{ "name": "R", "subject": pick(3).to_string(), "version": 1 }]);
        body["schema"] = r#"["null","F"]"#.into();
    }
    match pick(12) {
        0..=2 => ("POST", format!("/subjects/{subject}/versions"), body.to_string()),
        3 | 4 => {
            (body["id"], body["version"]) = ((pick(12) + 1).into(), version.into());
            ("POST", format!("/subjects/{subject}/versions"), body.to_string())
        }
        5 | 6 => ("DELETE", format!("/subjects/{subject}?permanent={is_permanent}"), String::new()),
        7 | 8 => ("DELETE", format!("/subjects/{subject}/versions/{version}?permanent={is_permanent}"), String::new()),
        9 => ("PUT", format!("/mode/{subject}?force=true"), r#"{"mode":"IMPORT"}"#.to_owned()),
        10 => ("DELETE", format!("/mode/{subject}"), String::new()),
        _ => ("PUT", format!("/config/{subject}"), r#"{"compatibility":"NONE"}"#.to_owned()),
    }
}

#[test]
fn compaction_and_failures_never_change_the_state_or_an_id() {
    for seed in 0..10 {
        let (mut rng, mut test, mut schemas) = (Rng::new(seed), TestRegistry::default(), BTreeMap::new());
        test.run(r#"PUT /config {"compatibility":"NONE"} -> {"compatibility":"NONE"}"#);
        for step in 0..200 {
            let (start, (method, target, body)) = (test.log.len(), random_request(&mut rng));
            test.caller = Owner::new(["", "User:ada", "User:bob"][step % 3]);
            test.call(method, &target, &body);
            test.registry.revision = 0;
            let mut pick = |count| rng.below(count);
            // Some keys get another registry's spelling, and some appends fail after a prefix.
            if let (Some(record), 0) = (test.log[start..].first_mut().filter(|it| it.value.is_some()), pick(4))
                && record.key.starts_with(br#"{"keytype":"SCHEMA""#)
            {
                record.key = [&b" "[..], &record.key].concat().into();
                test.registry = load(&test.log);
            } else if pick(8) == 0 {
                test.log.truncate(start + pick(test.log.len() - start + 1));
                test.registry = load(&test.log);
            }
            test.log = compact(&test.log, pick(test.log.len() + 1));
            assert_eq!(load(&test.log), test.registry, "seed {seed}: {method} {target} {body}");
            for version in test.registry.subjects("").flat_map(|subject| test.registry.versions(subject)) {
                let first = schemas.entry(version.id).or_insert_with(|| version.content.clone());
                assert_eq!(*first, version.content, "seed {seed}: id {} changed", version.id);
            }
        }
        assert!(schemas.len() > 5, "seed {seed} registered only {} schemas", schemas.len());
    }
}

#[test]
fn a_principal_that_has_used_its_share_leaves_room_for_others() {
    let mallory = Owner::new("User:mallory");
    for (bytes, entries) in [(MAX_REGISTRY_BYTES / 10 * 9, 0), (0, MAX_REGISTRY_ENTRIES / 10 * 9)] {
        let mut test = TestRegistry { caller: mallory.clone(), ..TestRegistry::default() };
        let ledgers = Arc::make_mut(&mut test.registry.ledgers);
        ledgers.bytes.add(&mallory, bytes);
        ledgers.entries.add(&mallory, entries);
        test.run(
            r#"
            POST /subjects/a/versions {$INT} -> !42205 User:mallory uses
            PUT /config/a {"compatibility":"NONE"} -> !42205 User:mallory uses
            "#,
        );
        test.caller = Owner::new("User:ada");
        test.run(r#"POST /subjects/b/versions {$INT} -> {"id":1}"#);
    }
}

#[test]
fn a_deletion_frees_the_charge_of_the_principal_that_paid() {
    let [ada, bob] = ["User:ada", "User:bob"].map(Owner::new);
    let used = |test: &TestRegistry, owner| {
        (test.registry.ledgers.bytes.used_by(owner), test.registry.ledgers.entries.used_by(owner))
    };
    let mut test = TestRegistry { caller: ada.clone(), ..TestRegistry::default() };
    test.run(
        r#"
        POST /subjects/a/versions {$V1,"dohleOwner":"User:bob"} -> {"id":1}
        PUT /config/a {"compatibility":"NONE"} -> {"compatibility":"NONE"}
        COMPACT
        GET /config/a -> {"compatibilityLevel":"NONE"}
        GET /subjects/a/versions/1 -> {"subject":"a","version":1,"id":1,$V1}
        "#,
    );
    let (bytes, entries) = used(&test, &ada);
    assert_eq!((entries, used(&test, &bob)), (2, (0, 0)));

    test.caller = bob.clone();
    test.run(
        r#"
        POST /subjects/b/versions {$V1} -> {"id":1}
        DELETE /subjects/a/versions/1 -> 1
        COMPACT
        "#,
    );
    assert_eq!([used(&test, &ada), used(&test, &bob)], [(bytes, 1); 2], "a soft-deleted version still counts");

    test.run("DELETE /subjects/a/versions/1?permanent=true -> 1\nCOMPACT");
    assert_eq!([used(&test, &ada), used(&test, &bob)], [(72, 0), (bytes, 1)], "only the reserved id remains");
}

#[test]
fn ids_are_skipped_once_for_each_token_and_can_still_be_imported() {
    let mut test = TestRegistry::default();
    test.run(r#"POST /subjects/a/versions {$STRING} -> {"id":1}"#);
    let skip = test.registry.skip_record(7).unwrap();
    test.append(skip).unwrap();
    test.run(
        r#"
        COMPACT
        POST /subjects/b/versions {$INT} -> {"id":5000009}
        PUT /mode/c {"mode":"IMPORT"} -> {"mode":"IMPORT"}
        POST /subjects/c/versions {$LONG,"id":2,"version":1} -> {"id":2}
        "#,
    );
    assert!(test.registry.skip_record(7).is_none(), "the skip should have survived compaction");

    for token in 8..1_000 {
        let skip = test.registry.skip_record(token).unwrap();
        test.append(skip).unwrap();
    }
    assert!((2_000_000_000..i32::MAX).contains(&test.registry.highest_id()), "skips should never use up the ids");
}
