//! Tests of `dohle apply`, `dohle export` and `KAFKA_CREATE_TOPICS` on a node without security.

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::process::poll_until;
use crate::security::commands::{Outcome, shell};

const PAGE: &str = include_str!("../../docs/apply.md");

/// `orders-key` refers to a schema that only this file registers.
const SCHEMAS: &str = r#"
[schemas.orders-key]
type = "avro"
references = [{ name = "Id", subject = "id" }]
text = '{"type": "record", "name": "Key", "fields": [{"name": "id", "type": "Id"}]}'

[schemas.id]
type = "avro"
text = '{"type": "record", "name": "Id", "fields": [{"name": "number", "type": "int"}]}'
"#;

/// Returns the file with which docs/apply.md begins.
pub fn read_example() -> &'static str {
    PAGE.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0
}

/// Writes `file`, and applies it on node 1. The example's password is `example-password`.
pub fn apply(cluster: &Cluster, file: &str, flags: &str) -> Outcome {
    std::fs::write(cluster.data_directory(1).with_file_name("cluster.toml"), file).unwrap();
    shell(cluster, 1, &format!("CHECKOUT_PASSWORD=example-password dohle apply cluster.toml {flags}"))
}

fn list_topics(cluster: &Cluster) -> Vec<String> {
    let topics = shell(cluster, 1, "dohle topic list -o json").json();
    topics.as_array().unwrap().iter().map(|topic| topic["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_file_is_applied_exported_and_pruned() {
    let listed = "create.topics=listed:2:1:compact,needs-two-brokers:1:2";
    let mut cluster = Cluster::start(1, &["dohle.schema.registry.listen=127.0.0.1:0", listed]);
    assert_eq!(list_topics(&cluster), ["listed"], "a ready node has created the topics that fit");
    poll_until("the registry responds", || shell(&cluster, 1, "dohle schema list"), |it| it.code == Some(0));

    check_example(&cluster);
    check_refusals(&cluster);
    check_schemas(&cluster);
    check_partial_failure(&cluster);
    check_export_and_pruning(&cluster);

    // As with the wurstmeister image, a listed topic that was deleted returns at the next start.
    cluster.stop(1);
    cluster.restart(1);
    assert_eq!(list_topics(&cluster), ["customers", "listed", "orders"]);
}

fn check_example(cluster: &Cluster) {
    let planned = apply(cluster, read_example(), "--dry-run");
    planned.assert_fails(7, "differs from the file by 8 changes");
    assert!(PAGE.contains(&format!("--dry-run\n{}error: ", planned.out)), "the page lacks:\n{}", planned.out);
    assert_eq!(list_topics(cluster), ["listed"]);

    let applied = apply(cluster, read_example(), "");
    assert!(applied.err.contains("[8/8] create user checkout"), "{applied:?}");
    assert_eq!(applied.ok(), format!("{}applied 8 changes\n", planned.out));
    assert_eq!(apply(cluster, read_example(), "--dry-run").ok(), "the cluster matches the file\n");
}

/// Each file first creates a valid topic, which must not exist afterwards.
fn check_refusals(cluster: &Cluster) {
    for (rest, code, reason) in [
        ("[topics.b]\npartitons = 1", 2, "cluster.toml:3: unknown key partitons"),
        ("[topics.b]\nreplication_factor = 2", 2, "cannot create topic b, so nothing was changed"),
        ("[topics.orders]\npartitions = 1", 5, "cannot shrink"),
        ("[[quotas]]\nip = 'nowhere'\nconnection_creation_rate = 1", 2, "not a valid IP address"),
    ] {
        apply(cluster, &format!("[topics.a]\n{rest}"), "").assert_fails(code, reason);
    }
    assert_eq!(list_topics(cluster), ["customers", "listed", "orders"]);

    // The topic is compacted, and inherits the example's retention.
    let lowered = apply(cluster, "topics.listed.config.cleanup.policy = 'delete'", "--dry-run");
    assert!(lowered.out.contains("warning: records older than 14 days will be deleted"), "{lowered:?}");

    // A script must confirm a loss of records. This number could be the rest of a file that was cut short.
    // It must not look like a mistaken unit, because applying the export would then print a note.
    let lowered = "topics.listed.config = { cleanup.policy = 'delete', retention.ms = 60000 }";
    apply(cluster, lowered, "").assert_fails(5, "--yes");
    apply(cluster, lowered, "--dry-run").assert_fails(7, "by 1 change");
    apply(cluster, lowered, "--yes").ok();
}

fn check_schemas(cluster: &Cluster) {
    apply(cluster, &SCHEMAS.replace(r#""type": "Id""#, r#""type": "Other""#), "")
        .assert_fails(2, "nothing was changed");
    shell(cluster, 1, "dohle schema get id").assert_fails(4, "");
    apply(cluster, SCHEMAS, "").ok();
    apply(cluster, SCHEMAS, "--dry-run").ok();

    // A wider number is only backward compatible, so the level that the same file sets decides.
    let wider = SCHEMAS.replace(r#""int""#, r#""long""#);
    apply(cluster, &format!("{wider}compatibility = 'FULL'"), "").assert_fails(5, "nothing was changed");
    assert!(shell(cluster, 1, "dohle schema config id").ok().ends_with("BACKWARD\n"));
    apply(cluster, &wider, "").ok();
    let key = shell(cluster, 1, "dohle schema get orders-key -o json").json();
    assert_eq!(key["references"], json!([{ "name": "Id", "subject": "id", "version": 2 }]));
}

/// The first step makes the cluster refuse the second, which no dry run can foresee.
fn check_partial_failure(cluster: &Cluster) {
    let file = |limit: &str| format!("settings.dohle.metadata.max.bytes = '{limit}'\n[topics.late]");
    let failed = apply(cluster, &file("1"), "-o json");
    failed.assert_fails(1, "applied 1 of 2 changes, but failed to create topic late");
    let report: Value = serde_json::from_str(&failed.out).unwrap();
    assert_eq!([&report["steps"][0]["status"], &report["steps"][1]["status"]], ["applied", "failed"]);

    shell(cluster, 1, "dohle config unset dohle.metadata.max.bytes").ok();
    assert!(apply(cluster, &file("1GiB"), "").ok().ends_with("applied 2 changes\n"));
}

fn check_export_and_pruning(cluster: &Cluster) {
    let exported = shell(cluster, 1, "dohle export").ok();
    assert!(exported.contains("[users.checkout]\n\n") && !exported.contains("_schemas"), "{exported}");
    assert_eq!(apply(cluster, &exported, "--prune --dry-run").ok(), "the cluster matches the file\n");
    assert_eq!(shell(cluster, 1, "dohle export -o json").json()["topics"]["listed"]["partitions"], 2);

    let (cut_short, _) = exported.split_once("[topics.orders]").unwrap();
    apply(cluster, cut_short, "--prune --yes").assert_fails(2, "# end of file");
    apply(cluster, "# end of file", "--prune --yes").ok();
    let example = format!("{}# end of file\n", read_example());
    apply(cluster, &example, "--prune").assert_fails(5, "--yes");
    assert_eq!(shell(cluster, 1, "dohle export").ok(), exported);

    apply(cluster, &example, "--prune --yes").ok();
    assert_eq!(list_topics(cluster), ["customers", "orders"]);
    assert_eq!(shell(cluster, 1, "dohle schema list -o json").json().as_array().unwrap().len(), 1);
    apply(cluster, &example, "--prune --dry-run").ok();
}
