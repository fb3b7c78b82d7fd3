//! Tests of `dohle apply` on a locked node, with kcat as the client.

use serde_json::json;

use super::audit::wait_for;
use super::commands::{kcat, locked_node, run, shell};
use crate::apply::apply;
use crate::programs::is_missing;

const FILE: &str = r#"
[topics.orders]

[users.alice]
password_file = "alice.txt"

[[acls]]
user = "alice"
producer = true
topics = ["orders"]

[[quotas]]
user = "alice"
producer_byte_rate = "1MiB/s"

# end of file
"#;

#[test]
fn a_declared_user_logs_in_and_pruning_keeps_the_caller() {
    if is_missing(&["kcat"]) {
        return;
    }
    let cluster = locked_node();
    let sh = |script: &str| shell(&cluster, 1, script);
    let produce = |password: &str| {
        run(kcat(&cluster, 1, Some(("alice", password))).args(["-P", "-t", "orders", "-m", "60"]), "record\n")
    };
    let assert_hides_password = |flags: &str, code: i32| {
        let outcome = apply(&cluster, FILE, flags);
        assert!(outcome.code == Some(code) && !format!("{outcome:?}").contains("-secret"), "{outcome:?}");
    };

    sh("echo first-secret > alice.txt").ok();
    assert_hides_password("-o json", 0);
    produce("first-secret").ok();
    assert_eq!(sh("dohle quota list -o json").json()[0]["limits"], json!({ "producer_byte_rate": 1_048_576.0 }));
    assert_hides_password("--dry-run", 0);

    // A comparison tests a password as a login does, so it must leave a trace too.
    wait_for(
        &cluster.data_directory(1).join("audit"),
        "User:local-operator admin read Users/SetPassword USER:alice ok",
    );

    // A dry run notices a new password, but leaves the old one valid.
    sh("echo second-secret > alice.txt").ok();
    assert_hides_password("--dry-run", 7);
    produce("first-secret").ok();
    assert_hides_password("", 0);
    produce("second-secret").ok();
    assert_hides_password("--dry-run", 0);

    let exported = sh("dohle export").ok();
    assert!(exported.contains("[users.alice]\n\n") && !exported.contains("-secret"), "{exported}");
    apply(&cluster, &exported, "--prune --dry-run").ok();

    // A user who may only read the cluster's state cannot test passwords.
    sh("dohle user create deployer --client-properties deployer.properties; dohle user create leftover
        dohle acl grant deployer --operation describe,describe-configs --cluster --topic '*'
        dohle acl grant leftover --operation read --topic orders")
    .ok();
    let as_deployer =
        |file: &str, flags: &str| apply(&cluster, file, &format!("--command-config deployer.properties {flags}"));
    as_deployer(FILE, "--dry-run").assert_fails(1, "Alter");

    // Such a user's export may lack topics, which `--prune` would delete.
    let partial = sh("dohle export --command-config deployer.properties").ok();
    apply(&cluster, &partial, "--prune --dry-run").assert_fails(2, "# end of file");

    sh("dohle acl grant deployer --operation alter --cluster").ok();
    let denial = "acls = [{ user = '*', effect = 'deny', operations = ['alter'], cluster = true }]";
    as_deployer(denial, "").assert_fails(5, "would lock User:deployer out");
    as_deployer(FILE, "--prune --yes").ok();
    as_deployer(FILE, "--prune --dry-run").ok();
    let remaining = sh("dohle user list; dohle acl list").ok();
    assert!(!remaining.contains("leftover") && remaining.contains("admin"), "{remaining}");
}
