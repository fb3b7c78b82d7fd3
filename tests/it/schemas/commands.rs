//! Tests of `dohle schema`, and of `dohle topic produce|consume` with schemas.

use serde_json::json;

use crate::cluster::Cluster;
use crate::security::commands::shell;

const REGISTRY: &str = "dohle.schema.registry.listen=127.0.0.1:0";

/// Writes an order schema of each type. The Protobuf order reaches `currency` only through `money`.
const WRITE_FILES: &str = r#"
echo '{"type":"record","name":"Money","fields":[{"name":"cents","type":"int"}]}' >money.avsc
echo '{"type":"record","name":"Order","fields":[{"name":"total","type":"Money"}]}' >order.avsc
echo '{"type":"object","properties":{"cents":{"type":"integer"}}}' >money.json
echo '{"type":"object","properties":{"total":{"$ref":"money.json"}}}' >order.json
echo 'syntax = "proto3"; enum Currency { EUR = 0; }' >currency.proto
echo 'syntax = "proto3"; import "currency.proto"; message Money { int32 cents = 1; Currency unit = 2; }' >money.proto
echo 'syntax = "proto3"; import "money.proto"; message Key {} message Order { Money total = 1; }' >order.proto
"#;

fn start(settings: &[&str]) -> Cluster {
    let cluster = Cluster::start(1, &[&["offsets.topic.num.partitions=1"], settings].concat());
    shell(&cluster, 1, &format!("{WRITE_FILES} dohle topic create orders --partitions 1")).ok();
    cluster
}

#[test]
fn a_subject_is_registered_checked_and_deleted() {
    let cluster = start(&[REGISTRY]);
    let sh = |script: &str| shell(&cluster, 1, script);
    let first = "registered schema 1 in a/b as version 1\n";
    assert_eq!(sh("dohle schema register a/b money.avsc --dry-run").ok(), "would register schema 1 in a/b\n");
    assert_eq!(sh("dohle schema list -o json").json(), json!([]));
    assert_eq!(sh("dohle schema register a/b money.avsc").ok(), first);
    assert_eq!(sh("dohle schema register a/b -t avro --normalize <money.avsc").ok(), first);
    sh("dohle schema register a/b <money.avsc").assert_fails(2, "--type");
    sh("dohle schema register orders order.avsc").assert_fails(2, "Money");

    sh("sed s/int/long/ money.avsc >long.avsc; sed s/cents/amount/ money.avsc >renamed.avsc").ok();
    assert_eq!(sh("dohle schema check a/b long.avsc").ok(), "the schema is compatible with a/b\n");
    let check = sh("dohle schema check a/b renamed.avsc");
    check.assert_fails(1, "not compatible");
    assert!(check.out.contains("amount"), "{check:?}");
    let register = sh("dohle schema register a/b renamed.avsc");
    register.assert_fails(5, "amount");
    register.assert_fails(5, "dohle schema config SUBJECT --compatibility");
    for (subject, has_warning) in [("a/b", false), ("misspelled", true)] {
        for command in [format!("check {subject} long.avsc"), format!("config {subject}")] {
            let output = sh(&format!("dohle schema {command} 2>&1")).ok();
            assert_eq!(output.contains("has no versions"), has_warning, "{command}: {output}");
        }
    }
    sh("dohle schema config a/b --compatibility full --dry-run; dohle schema register a/b long.avsc").ok();
    sh("dohle schema config a/b --compatibility none").ok();
    assert_eq!(sh("dohle schema config").ok(), "the default compatibility level is BACKWARD\n");
    let table = "SUBJECT  VERSION  ID  TYPE  COMPATIBILITY\na/b      2        2   AVRO  NONE\n";
    assert_eq!(sh("dohle schema list").ok(), table);
    assert_eq!(sh("dohle schema get 1").ok(), sh("dohle schema get a/b:1").ok());
    assert!(sh("dohle schema get a/b").ok().ends_with("\"type\":\"long\"}]}\n"));

    assert_eq!(sh("dohle schema delete a/b --dry-run").ok(), "would delete versions 1,2 of a/b\n");
    sh("dohle schema delete a/b --permanent").assert_fails(5, "without --permanent");
    assert_eq!(sh("dohle schema delete a/b --version 1").ok(), "deleted version 1 of a/b\n");
    let remaining = json!([{ "subject": "a/b", "version": 2, "id": 2, "schema_type": "AVRO" }]);
    assert_eq!(sh("dohle schema list a/b -o json").json(), remaining);
    sh("dohle schema delete a/b; dohle schema get 1; dohle schema delete a/b --permanent").ok();
    sh("dohle schema get 1").assert_fails(4, "dohle schema list");
}

#[test]
fn records_of_every_type_are_encoded_decoded_and_copied_exactly() {
    let cluster = start(&[REGISTRY]);
    let sh = |script: &str| shell(&cluster, 1, script);
    sh("dohle schema register avro-money money.avsc; dohle schema register avro order.avsc -r Money=avro-money:1
        dohle schema register json-money money.json; dohle schema register json order.json -r money.json=json-money:1
        dohle schema register currency currency.proto
        dohle schema register money money.proto -r currency.proto=currency:1
        dohle schema register proto order.proto -r money.proto=money:1")
    .ok();
    let (order, invalid) = (r#"{"total":{"cents":5}}"#, r#"{"total":{"cents":"five"}}"#);
    for schema in ["2", "json:1", "proto --value-message Order"] {
        let produce = format!("dohle topic produce orders --value-schema {schema}");
        let outcome = sh(&format!("printf '%s\\n' '{order}' '{invalid}' '{order}' | {produce}"));
        outcome.assert_fails(2, "line 2: the value does not match");
        outcome.assert_fails(2, "cents");
    }
    let values = sh("dohle topic consume orders").ok();
    let cents = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["total"]["cents"].take();
    assert_eq!(values.lines().map(cents).collect::<Vec<_>>(), [5, 5, 5]);
    assert_eq!(sh("dohle topic consume orders -n 1 --raw").ok(), "\0\0\0\0\x02\x0a\n");
    assert_eq!(sh("dohle topic consume orders --search cents").ok(), values);
    assert_eq!(sh("dohle topic consume orders --search cents --raw --print offset").ok(), "1\n");

    // The key has a schema. The values have an unknown id, a known id with too many bytes, and no complete id.
    let binary = r#"\0\0\0\0\143x\n\0\0\0\0\1xyz\n\0\0\n"#;
    sh(&format!(r#"printf '{binary}' | dohle topic produce orders --key '{{"cents":1}}' --key-schema avro-money"#))
        .ok();
    let expected = ["\0\0\0\0cx", "\0\0\0\0\x01xyz", "\0\0"].map(|value| format!("{{\"cents\":1}}\t{value}\n"));
    assert_eq!(sh("dohle topic consume orders --offset 3 --print key,value").ok(), expected.concat());

    let first = sh("dohle topic consume orders -n 1 -o json").json();
    assert_eq!(first["decoded_value"], json!({ "schema_id": 2, "json": { "total": { "cents": 5 } } }));
    sh("dohle topic create copy -p 1; dohle topic consume orders -o json | dohle topic produce copy -i json").ok();
    assert_eq!(sh("dohle topic consume copy --raw -o json").ok(), sh("dohle topic consume orders --raw -o json").ok());

    // Many unknown ids must not keep a search from fetching the schema of a later record.
    sh(r#"dohle topic create mixed -p 1
        printf '\0\0\0%s\n' $(seq 10 59) | dohle topic produce mixed
        echo '{"cents":7}' | dohle topic produce mixed --value-schema avro-money"#)
    .ok();
    assert_eq!(sh("dohle topic consume mixed --search cents --print offset").ok(), "50\n");
    sh("echo 1 | dohle topic produce orders --value-schema 2").assert_fails(2, "no record was written");
    sh("dohle topic produce orders --value-schema missing").assert_fails(4, "dohle schema list");
}

#[test]
fn a_group_commits_records_whose_json_needs_several_messages() {
    let cluster = start(&[REGISTRY, "group.initial.rebalance.delay.ms=0"]);
    let script = r#"name=$(head -c 100000 /dev/zero | tr '\0' n)
        sed "s/cents/$name/" money.avsc | dohle schema register long -t avro >&2
        for n in $(seq 10); do echo "{\"$name\":$n}"; done | dohle topic produce orders --value-schema long >&2
        dohle topic consume orders --group billing | tr -d 'n\n'; dohle topic consume orders --group billing"#;
    let expected: String = (1..=10).map(|number| format!("{{\"\":{number}}}")).collect();
    assert_eq!(shell(&cluster, 1, script).ok(), expected);
}

#[test]
fn a_user_cannot_use_a_schema_without_permission() {
    let cluster = start(&[REGISTRY]);
    let sh = |script: &str| shell(&cluster, 1, script);
    sh(r#"dohle schema register secret money.avsc; echo '{"cents":5}' | dohle topic produce orders --value-schema 1
        dohle cluster secure --enforce-acls --force; dohle user create alice --client-properties alice.properties
        dohle acl grant alice --operation read --topic orders"#)
    .ok();
    let as_alice = |command: &str| sh(&format!("dohle {command} --command-config alice.properties"));
    assert_eq!(sh("dohle topic consume orders").ok(), "{\"cents\":5}\n");
    assert_eq!(as_alice("topic consume orders").ok(), "\0\0\0\0\x01\x0a\n");
    assert_eq!(as_alice("schema list -o json").json(), json!([]));
    for command in ["get secret", "delete secret --dry-run", "register secret money.avsc"] {
        as_alice(&format!("schema {command}")).assert_fails(1, "ACLs of the topic T; run `dohle acl missing`");
    }
}

#[test]
fn without_a_registry_commands_name_the_flag_and_records_stay_raw() {
    let cluster = start(&[]);
    let sh = |script: &str| shell(&cluster, 1, script);
    for command in ["schema list", "schema register money money.avsc", "topic produce orders --value-schema 1"] {
        sh(&format!("dohle {command}")).assert_fails(1, "--schema-registry-listen");
    }
    sh(r"printf '\0\0\0\0\1x\n' | dohle topic produce orders").ok();
    assert_eq!(sh("dohle topic consume orders").ok(), "\0\0\0\0\x01x\n");
}
