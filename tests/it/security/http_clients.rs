//! Tests that schema registry clients and Prometheus follow the stages of `dohle cluster secure`, and of what the
//! commands of a conversion print and record.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::admin::basic;
use super::commands::{kcat, run, shell};
use crate::cluster::{Cluster, free_address};
use crate::kafka_api::admin::{alter, change};
use crate::kafka_api::wire::WireClient;
use crate::process::{TIMEOUT, eventually, poll_until};
use crate::programs::is_missing;

const NODES: usize = 3;
const ANONYMOUS: &str = "None";
const SCHEMA: &str = r#"{"schema":"\"long\""}"#;
const REGISTER: &str = "POST /subjects/orders-value/versions";

/// Sends a request as the client `probe/1.0`, and returns the status code and the whole response.
fn send(address: &str, authorization: &str, request_line: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let identity = format!("User-Agent: probe/1.0\r\nAuthorization: {authorization}");
    let content = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
    let head = format!("{request_line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{identity}\r\n{content}");
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    (response[9..12].parse().unwrap(), response)
}

/// Waits until the given nodes all respond to a request with `expected`.
fn wait_for_status(addresses: &[String], authorization: &str, (request_line, body): (&str, &str), expected: u16) {
    for address in addresses {
        let attempt = || send(address, authorization, request_line, body);
        poll_until(&format!("{request_line} gets status {expected}"), attempt, |(status, _)| *status == expected);
    }
}

/// Waits until `dohle audit` has an event with the detail `last`, and returns the details of all selected events.
fn audit_details(cluster: &Cluster, filter: &str, last: &str) -> Vec<String> {
    let list = || -> Vec<String> {
        let lines = shell(cluster, 1, &format!("dohle audit {filter} -o json")).out;
        let events = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        events.map(|event| event["detail"].as_str().unwrap().to_owned()).collect()
    };
    poll_until("the event is recorded", list, |details| details.iter().any(|detail| detail == last))
}

/// Takes an open cluster to the stage `audit`.
fn start_audit(cluster: &Cluster) {
    let secret = |node| cluster.data_directory(node).join("cluster.secret");
    shell(cluster, 1, "DOHLE_DATA_DIR=elsewhere dohle cluster secure").assert_fails(5, "admin.token");
    assert!(!secret(1).exists(), "a command that would lock itself out should change nothing");
    let preview = shell(cluster, 1, "dohle cluster secure --dry-run").ok();
    assert!(preview.contains("schema registry clients and Prometheus keep their access"), "{preview}");

    let text = eventually("the secret is created", || {
        shell(cluster, 1, "dohle cluster secure --timeout 0");
        fs::read(secret(1))
    });

    // Until the node has loaded the file, it would record the secret's creation again.
    let status = || shell(cluster, 1, "dohle cluster secure --status -o json").json();
    poll_until("the secret is loaded", status, |status| status["nodes"][0]["secret_fingerprint"].is_string());
    (2..=NODES).for_each(|node| fs::write(secret(node), &text).unwrap());
    shell(cluster, 1, "dohle cluster secure").ok();
}

#[test]
fn registry_clients_and_prometheus_follow_the_stages_of_kafka_clients() {
    let mut cluster = Cluster::new(NODES, &[]);
    let registries: Vec<String> = (1..=NODES).map(|_| free_address()).collect();
    for (node, address) in (1..).zip(&registries) {
        cluster.configure(node, &[&format!("dohle.schema.registry.listen={address}")]);
        cluster.launch(node);
    }
    (1..=NODES).for_each(|node| cluster.wait_ready(node));
    let admins: Vec<String> = (1..=NODES).map(|node| cluster.admin(node).to_owned()).collect();
    let sh = |script: &str| shell(&cluster, 1, script);
    let scrape = ("GET /metrics", "");
    let lookup = ("GET /schemas/ids/1", "");
    sh("dohle cluster status --wait --brokers 3").ok();
    wait_for_status(&registries, ANONYMOUS, (REGISTER, SCHEMA), 200);
    start_audit(&cluster);

    // Two of the nodes forward their requests to the registry's leader.
    wait_for_status(&registries, ANONYMOUS, (REGISTER, SCHEMA), 200);
    wait_for_status(&registries, ANONYMOUS, lookup, 200);
    wait_for_status(&admins, ANONYMOUS, scrape, 200);
    let list_subjects = || send(&registries[0], ANONYMOUS, "GET /subjects", "");
    let (_, subjects) = poll_until("the registry has a leader", list_subjects, |(status, _)| *status < 500);
    assert!(subjects.contains("orders-value"), "{subjects}");
    wait_for_status(&registries, ANONYMOUS, ("PUT /mode", r#"{"mode":"READONLY"}"#), 403);
    for method in ["Cluster/Status", "Schemas/List", "Clients/Measure"] {
        assert_eq!(send(&admins[0], ANONYMOUS, &format!("POST /dohle.admin.v1.{method}"), "").0, 401, "{method}");
    }

    // The status omits a node that is slow to respond, and a client that has been silent for a minute.
    let describe = || {
        wait_for_status(&registries, ANONYMOUS, lookup, 200);
        wait_for_status(&admins, ANONYMOUS, scrape, 200);
        sh("dohle cluster secure --status -o json").json()
    };
    let status = poll_until("node 2 responds", describe, |status| status["nodes"][1]["node_id"] == 2);
    let listed = status["nodes"][1]["plaintext_clients"].as_array().unwrap();
    let probes = listed.iter().filter(|client| client["client_id"] == "probe/1.0");
    let services: Vec<Value> = probes.map(|client| client["service"].clone()).collect();
    assert_eq!(services, [json!("registry"), json!("metrics")], "{status}");
    sh("dohle cluster secure --require-tls").assert_fails(5, "without a login");

    // Users need no ACL yet, but their passwords are checked.
    sh("for user in shop prometheus; do echo secret | dohle user create $user --password-stdin; done").ok();
    let [shop, prometheus] = ["shop", "prometheus"].map(|user| basic(user, "secret"));
    let run_logged_in_traffic = || {
        wait_for_status(&registries, &shop, (REGISTER, SCHEMA), 200);
        wait_for_status(&registries, &shop, lookup, 200);
        wait_for_status(&admins, &prometheus, scrape, 200);
    };
    run_logged_in_traffic();
    wait_for_status(&registries, &basic("shop", "wrong"), lookup, 401);

    let required = sh("dohle cluster secure --require-tls --force");
    assert!(!required.err.contains("check these"), "the users are newer than the lock: {required:?}");
    required.ok();
    for (registry, admin) in registries.iter().zip(&admins) {
        assert_eq!(send(registry, ANONYMOUS, lookup.0, "").0, 401);
        assert_eq!(send(admin, ANONYMOUS, scrape.0, "").0, 401);
    }
    run_logged_in_traffic();

    sh("dohle cluster secure --enforce-acls").assert_fails(5, "dohle acl missing");

    // Only the registry's leader knows of the denied writes, and the command omits a node that is slow to respond.
    let list_missing = || sh("dohle acl missing");
    let commands = poll_until("all nodes respond", list_missing, |it| !it.err.contains("did not respond")).ok();
    assert!(commands.contains("User:prometheus") && commands.contains("write --topic=orders"), "{commands}");
    sh(&commands).ok();
    eventually("every node has the ACLs", || {
        let outcome = sh("dohle cluster secure --enforce-acls");
        if outcome.code == Some(0) { Ok(()) } else { Err(outcome) }
    });
    run_logged_in_traffic();
    wait_for_status(&admins, &shop, scrape, 403);
    wait_for_status(&registries, &prometheus, lookup, 403);

    let last = "stage client-tls-required to locked";
    let expected = [
        "create the cluster secret",
        "stage open to peer-tls-offered",
        "stage peer-tls-offered to peer-tls-required",
        "stage peer-tls-required to audit",
        "stage audit to client-tls-required (forced)",
        last,
    ];
    assert_eq!(audit_details(&cluster, "--action Cluster/Secure --result ok", last), expected);
}

#[test]
fn a_tenant_gets_settings_for_kcat_and_sees_its_own_throttling() {
    if is_missing(&["kcat"]) {
        return;
    }
    let cluster = Cluster::start(1, &[]);
    let sh = |script: &str| shell(&cluster, 1, script);
    sh("dohle topic create orders --partitions 1").ok();

    // The details of these changes are sentences, and hide nothing that is public.
    sh("dohle group reset billing --topic orders --to-earliest --execute --yes").ok();
    audit_details(&cluster, "--action Groups/Reset", "orders to the earliest offset");
    alter(&mut WireClient::connect(cluster.kafka(1)), vec![change(8, "1", &[("root", 0, Some("INFO"))])]);
    audit_details(&cluster, "--resource LOGGER:1", "root=INFO");

    sh("dohle cluster secure --enforce-acls --force").ok();
    let lists_topics = |file: &str| {
        let directory = cluster.data_directory(1);
        let mut command = kcat(&cluster, 1, None);
        command.current_dir(&directory).arg("-F").arg(directory.with_file_name(file));
        run(command.args(["-L", "-m", "30"]), "").ok();
    };
    let printed = sh("dohle user create eve --format librdkafka > eve.conf");
    assert!(printed.err.starts_with("created user eve\n"), "{printed:?}");
    lists_topics("eve.conf");
    let write_file = "dohle user set-password eve --password-stdin --format librdkafka --client-properties eve.conf";
    sh(&format!("echo ' padded' | {write_file}")).assert_fails(2, "outer spaces");
    let written = sh(&format!(r#"printf '%s\n' 'a"b\c =#' | {write_file}"#)).ok();
    assert!(written.contains("wrote eve.conf\n") && written.ends_with("eve.conf.ca.pem\n"), "{written}");
    lists_topics("eve.conf");

    sh("echo secret | dohle user create bob --password-stdin --client-properties bob.properties").ok();

    // A quota can take effect after its response, but before the broker has completed another change.
    sh("dohle quota set --user bob producer_byte_rate=1000").ok();
    sh("dohle acl grant bob --producer --topic orders").ok();

    // The first record exceeds the quota for a minute, and kcat then waits to send the second.
    fs::write(cluster.data_directory(1).with_file_name("record"), "x".repeat(60_000)).unwrap();
    let mut command = kcat(&cluster, 1, Some(("bob", "secret")));
    command.current_dir(cluster.data_directory(1).parent().unwrap());
    command.args(["-P", "-t", "orders", "-X", "batch.num.messages=1", "record", "record"]);
    let mut producer = command.spawn().unwrap();
    let top = || sh("dohle top --once --interval 1s -o json --command-config bob.properties").json();
    let is_throttled = |client: &Value| client["throttled_ms"].as_f64() > Some(0.0);
    let page = poll_until("bob is throttled", top, |page| page["clients"].as_array().unwrap().iter().any(is_throttled));
    for table in ["clients", "usage"] {
        assert!(page[table].as_array().unwrap().iter().all(|row| row["principal"] == "User:bob"), "{page}");
    }
    sh("dohle quota unset --user bob producer_byte_rate").ok();
    producer.wait().unwrap();
    assert_eq!(sh("dohle audit --category denial --principal bob --action DESCRIBE --resource CLUSTER").ok(), "");
}
