//! Tests of the registry's service with real processes: failover, taking over `_schemas`, logins, ACLs and limits.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Message, Offset, TopicPartitionList};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::{Cluster, free_address};
use crate::health::json;
use crate::process::{TIMEOUT, eventually, http, http_get, http_text, poll_until, wait_for_count, with_timeout};
use crate::programs::is_missing;
use crate::security::certificates::TestCa;
use crate::security::commands::shell;

const TOPIC: &str = "_schemas";

fn listen_setting(port: &str) -> String {
    format!("dohle.schema.registry.listen={port}")
}

/// Starts a cluster in which every node serves the registry, and returns it with the registry's addresses.
fn start(size: usize, settings: &[&str]) -> (Cluster, Vec<String>) {
    let (mut cluster, ports) = (Cluster::new(size, settings), (0..size).map(|_| free_address()).collect::<Vec<_>>());
    for (id, port) in (1..).zip(&ports) {
        cluster.configure(id, &[&listen_setting(port)]);
        cluster.launch(id);
    }
    cluster.wait_all_ready();
    (cluster, ports)
}

/// Restarts a single node with the registry on `port`, or without the registry.
fn restart_with(cluster: &mut Cluster, port: Option<&str>) {
    cluster.stop(1);
    cluster.configure(1, port.map(listen_setting).as_deref().as_slice());
    cluster.restart(1);
}

/// Returns an Avro schema in the form in which the registry stores it.
fn schema(name: &str) -> String {
    format!(r#"{{"type":"record","name":"{name}","fields":[]}}"#)
}

/// Sends a request until the registry is available, and returns the status and the JSON body.
fn call(port: &str, request_line: &str, body: &str) -> (u16, Value) {
    let send = || http(port, request_line, body).unwrap();
    let (status, text) = poll_until("the registry responds", send, |(status, _)| *status < 500);
    (status, serde_json::from_str(&text).unwrap())
}

/// Registers the schema `name` under a subject of the same name, and returns its id.
fn register(port: &str, name: &str) -> u64 {
    let (request, body) = (format!("POST /subjects/{name}/versions"), json!({ "schema": schema(name) }).to_string());
    // The node may be down, or the registry unavailable.
    let is_final = |result: &io::Result<(u16, String)>| result.as_ref().is_ok_and(|(status, _)| *status < 500);
    let (status, text) = poll_until("the schema is registered", || http(port, &request, &body), is_final).unwrap();
    assert_eq!(status, 200, "{text}");
    serde_json::from_str::<Value>(&text).unwrap()["id"].as_u64().unwrap()
}

fn assert_resolves(port: &str, id: u64, name: &str) {
    let (status, body) = call(port, &format!("GET /schemas/ids/{id}"), "");
    assert_eq!((status, &body["schema"]), (200, &json!(schema(name))), "id {id} at {port}: {body}");
}

/// Waits until the topic has three in-sync replicas, and returns its leader.
fn wait_for_full_isr(cluster: &Cluster) -> usize {
    let client: BaseConsumer = cluster.client().create().unwrap();
    eventually("the topic has three in-sync replicas", || {
        let metadata = client.fetch_metadata(Some(TOPIC), Duration::from_secs(1)).map_err(|it| it.to_string())?;
        let partition = metadata.topics()[0].partitions().first().filter(|partition| partition.isr().len() == 3);
        partition.and_then(|it| usize::try_from(it.leader()).ok()).ok_or_else(|| "the ISR is incomplete".to_owned())
    })
}

/// Returns the keys and values of the topic as text, by offset.
fn read_topic(cluster: &Cluster) -> BTreeMap<i64, (String, String)> {
    let consumer: BaseConsumer = cluster.client().set("group.id", "reader").create().unwrap();
    let (_, end) = eventually("the topic has a leader", || consumer.fetch_watermarks(TOPIC, 0, TIMEOUT));
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset(TOPIC, 0, Offset::Beginning).unwrap();
    consumer.assign(&partitions).unwrap();
    let mut records = BTreeMap::new();
    while !records.contains_key(&(end - 1)) {
        let Ok(message) = consumer.poll(TIMEOUT).expect("no record arrived") else { continue };
        let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned();
        records.insert(message.offset(), (text(message.key()), text(message.payload())));
    }
    records
}

/// Registers schemas through every node while two leaders are killed. Returns the schemas' names by id.
fn register_during_failovers(cluster: &mut Cluster, ports: &[String]) -> BTreeMap<u64, String> {
    let acknowledged = Mutex::new(BTreeMap::new());
    let register_and_check = |port: &str, name: String| {
        let id = register(port, &name);
        for port in ports {
            // A node may be down or starting, but must never deny the id.
            if let Ok((status @ ..500, body)) = http_get(port, &format!("/schemas/ids/{id}")) {
                assert_eq!((status, &body["schema"]), (200, &json!(schema(&name))), "id {id} at {port}: {body}");
            }
        }
        let previous = acknowledged.lock().unwrap().insert(id, name);
        assert_eq!(previous, None, "id {id} was given to two schemas");
    };
    let count = || acknowledged.lock().unwrap().len();
    std::thread::scope(|scope| {
        let running = Arc::new(()); // dropping it stops the writers, also after a panic
        for (writer, port) in ports.iter().enumerate() {
            let (running, register_and_check) = (Arc::downgrade(&running), &register_and_check);
            let numbers = (0..).take_while(move |_| running.strong_count() > 0);
            scope.spawn(move || numbers.for_each(|number| register_and_check(port, format!("s{writer}_{number}"))));
        }
        for _ in 0..2 {
            let leader = wait_for_full_isr(cluster);
            wait_for_count("schemas are registered", count() + 10, count);
            cluster.kill(leader);
            wait_for_count("registrations resume", count() + 10, count);
            cluster.restart(leader);
        }
    });
    acknowledged.into_inner().unwrap()
}

#[test]
fn acknowledged_ids_resolve_on_every_node_across_failovers_compaction_and_a_restart() {
    let (mut cluster, mut ports) = start(3, &["log.cleaner.backoff.ms=100"]);
    register(&ports[0], "first");
    wait_for_full_isr(&cluster);
    ports.push(free_address());
    cluster.launch_another(&[&listen_setting(&ports[3])]);
    cluster.wait_ready(4);
    let schemas = register_during_failovers(&mut cluster, &ports);
    assert!(!cluster.partition_dir(4, "_schemas-0").exists(), "node 4 should have no replica");

    let deleted_id = register(&ports[3], "deleted");
    for request in ["DELETE /subjects/deleted", "DELETE /subjects/deleted?permanent=true"] {
        assert_eq!(call(&ports[3], request, ""), (200, json!([1])));
    }
    json(&cluster, 1, "topic alter _schemas --config segment.ms=100 --config min.cleanable.dirty.ratio=0");
    let read = || {
        // The leader appends a record to confirm each 404, which rolls the segment.
        assert_eq!(call(&ports[3], "GET /subjects/deleted/versions", "").0, 404);
        read_topic(&cluster).values().filter(|(_, value)| value.contains(r#""subject":"deleted""#)).count()
    };
    poll_until("compaction removes the deleted subject's version", read, |count| *count <= 1);
    cluster.kill_all();
    (1..=4).for_each(|id| cluster.launch(id));
    (1..=4).for_each(|id| cluster.wait_ready(id));
    for port in &ports {
        schemas.iter().for_each(|(id, name)| assert_resolves(port, *id, name));
    }
    assert!(register(&ports[0], "last") > deleted_id, "an id should never be reused");
}

#[test]
fn a_frozen_leader_is_abandoned_and_does_not_deny_its_successors_ids() {
    let (cluster, ports) = start(3, &[]);
    register(&ports[0], "first");
    let leader = wait_for_full_isr(&cluster);
    cluster.freeze(leader);
    let id = register(&ports[leader % 3], "second");
    // The request is waiting in the socket when the old leader resumes, and competes with the new metadata.
    std::thread::scope(|scope| {
        scope.spawn(|| assert_resolves(&ports[leader - 1], id, "second"));
        cluster.resume(leader);
    });
}

#[test]
fn a_resumed_leader_does_not_acknowledge_a_schema_that_its_successor_erased() {
    let (cluster, ports) = start(3, &[]);
    let erased_id = register(&ports[0], "a");
    let leader = wait_for_full_isr(&cluster);
    let (frozen, other) = (&ports[leader - 1], &ports[leader % 3]);
    cluster.freeze(leader);
    register(other, "b"); // waits for the failover
    for query in ["", "?permanent=true"] {
        assert_eq!(call(other, &format!("DELETE /subjects/a{query}"), "").0, 200);
    }
    // The request is in the socket before the old leader resumes, so it arrives before the new metadata is applied.
    let (mut socket, body) = (TcpStream::connect(frozen).unwrap(), json!({ "schema": schema("a") }).to_string());
    let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    write!(socket, "POST /subjects/a/versions HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    cluster.resume(leader);
    let response = io::read_to_string(socket).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let id = serde_json::from_str::<Value>(response.split_once("\r\n\r\n").unwrap().1).unwrap()["id"].as_u64().unwrap();
    assert_ne!(id, erased_id);
    assert_resolves(other, id, "a");
}

/// Writes records as an external registry does, in one compressed batch from an idempotent producer.
fn write_as_client(cluster: &Cluster, records: &[(Option<String>, String)]) {
    let mut config = cluster.client();
    config.set("enable.idempotence", "true").set("compression.type", "gzip").set("linger.ms", "200");
    let producer: BaseProducer = config.create().unwrap();
    for (key, value) in records {
        let record = BaseRecord { key: key.as_deref(), ..BaseRecord::to(TOPIC) };
        producer.send(record.payload(value).partition(0)).unwrap();
    }
    producer.flush(TIMEOUT).unwrap();
}

fn schema_record(name: &str, id: u64) -> (Option<String>, String) {
    let key = format!(r#"{{"keytype":"SCHEMA","subject":"{name}","version":1,"magic":1}}"#);
    (
        Some(key),
        json!({ "subject": name, "version": 1, "id": id, "schema": schema(name), "deleted": false }).to_string(),
    )
}

#[test]
fn the_topic_passes_between_an_external_registry_and_the_built_in_one() {
    let (mut cluster, port) = (Cluster::start(1, &[]), free_address());
    json(&cluster, 1, "topic create _schemas --partitions 1");
    let (no_key, invalid) = ((None, "x".repeat(1000)), (Some("not JSON".to_owned()), "{".to_owned()));
    write_as_client(&cluster, &[schema_record("a", 7), no_key, invalid, schema_record("b", 41)]);

    restart_with(&mut cluster, Some(&port));
    assert_resolves(&port, 7, "a");
    assert_resolves(&port, 41, "b");
    assert_eq!(cluster.wait_for_event(1, "coordinator.record_skipped")["topic"], TOPIC);
    assert_eq!(register(&port, "c"), 42);
    let event = cluster.wait_for_event(1, "registry.schema_registered");
    assert_eq!((&event["subject"], &event["principal"]), (&json!("c"), &json!("User:ANONYMOUS")));
    let metrics = http_text(cluster.admin(1), "/metrics").unwrap().1;
    for line in ["subjects 3", "schemas 3", r#"requests_total{request="register",status="2xx"} 1"#] {
        assert!(metrics.contains(&format!("\ndohle_schema_registry_{line}\n")), "{line} is missing: {metrics}");
    }

    restart_with(&mut cluster, None);
    let (key, value) = read_topic(&cluster).pop_last().unwrap().1;
    assert_eq!(Some(key), schema_record("c", 42).0);
    assert_eq!(serde_json::from_str::<Value>(&value).unwrap()["schema"], schema("c"));
    write_as_client(&cluster, &[schema_record("d", 43)]);

    restart_with(&mut cluster, Some(&port));
    assert_resolves(&port, 43, "d");
}

#[test]
fn an_adopted_version_that_is_too_large_to_parse_fails_only_the_checks_that_need_it() {
    let (mut cluster, port) = (Cluster::start(1, &[]), free_address());
    json(&cluster, 1, "topic create _schemas --partitions 1");
    // Each reference points further into the same constant, which is copied every time.
    let constant = (0..30).fold(json!("a".repeat(100_000)), |value, _| json!({ "const": value }));
    let references: Vec<_> = (0..30).map(|depth| json!({ "$ref": format!("#/x{}", "/const".repeat(depth)) })).collect();
    let text = json!({ "x": constant, "anyOf": references }).to_string();
    let large = json!({ "subject": "a", "version": 1, "id": 7, "schemaType": "JSON", "schema": text });
    write_as_client(&cluster, &[(schema_record("a", 7).0, large.to_string()), schema_record("b", 8)]);
    restart_with(&mut cluster, Some(&port));
    assert_resolves(&port, 8, "b");

    let small = json!({ "schemaType": "JSON", "schema": "{}" }).to_string();
    assert_eq!(call(&port, "POST /subjects/a", &small).1["error_code"], 40403);
    let (status, body) = call(&port, "POST /subjects/a/versions", &small);
    assert!(status == 422 && body.to_string().contains("id 7 is invalid: it is too large"), "{body}");
    assert_eq!(call(&port, "PUT /config/a", r#"{"compatibility":"NONE"}"#).0, 200);
    assert_eq!(call(&port, "POST /subjects/a/versions", &small), (200, json!({ "id": 9 })));
}

#[test]
fn a_topic_with_several_partitions_is_not_used() {
    let (mut cluster, port) = (Cluster::start(1, &[]), free_address());
    json(&cluster, 1, "topic create _schemas --partitions 2");
    restart_with(&mut cluster, Some(&port));
    cluster.wait_for_event(1, "registry.topic_unusable");
    let (status, text) = http_text(&port, "/subjects").unwrap();
    assert!(status == 500 && text.contains("has 2 partitions"), "{status} {text}");
}

#[test]
fn a_deleted_topic_is_not_replaced_while_it_can_be_restored() {
    let (mut cluster, ports) = start(1, &["dohle.topic.delete.grace.ms=3600000"]);
    let (port, id) = (&ports[0], register(&ports[0], "a"));
    let delete_topic = |cluster: &mut Cluster| {
        restart_with(cluster, None);
        eventually("the registry is off", || match shell(cluster, 1, "dohle topic delete _schemas --yes && echo ok") {
            outcome if outcome.out.ends_with("ok\n") => Ok(()),
            outcome => Err(outcome),
        });
        restart_with(cluster, Some(port));
        let (status, text) = http_text(port, "/subjects").unwrap();
        assert!(status == 500 && text.contains("dohle topic restore _schemas"), "{status} {text}");
    };
    shell(&cluster, 1, r"dohle topic create orders -p 1; printf '\000\000\000\000\001x' | dohle topic produce orders")
        .ok();
    delete_topic(&mut cluster);
    let event = cluster.wait_for_event(1, "registry.topic_creation_failed");
    assert!(event["error"].as_str().unwrap().contains("dohle topic purge _schemas"), "{event}");

    // Without the schema, a search cannot check the record's JSON.
    shell(&cluster, 1, "dohle topic consume orders --search y").assert_fails(3, "could not fetch a record's schema");
    assert_eq!(shell(&cluster, 1, "dohle topic consume orders --search y --raw").ok(), "");
    shell(&cluster, 1, "dohle topic restore _schemas").ok();
    assert_eq!(register(port, "b"), id + 1);

    delete_topic(&mut cluster);
    shell(&cluster, 1, "dohle topic purge _schemas --yes").ok();
    assert_eq!(call(port, "GET /subjects", ""), (200, json!([])));

    // Reads leave the name free, so that a mirror can still copy the topic.
    assert_eq!(call(port, "GET /schemas/ids/1", "").0, 404);
    json(&cluster, 1, "topic create _schemas --partitions 1 --config cleanup.policy=compact");
}

#[test]
fn thousands_of_subjects_are_listed_in_a_few_requests() {
    let (mut cluster, port) = (Cluster::start(1, &[]), free_address());
    json(&cluster, 1, "topic create _schemas --partitions 1");
    // The names contain characters that have a meaning in a query.
    let names: Vec<_> = (1..=2500).map(|number| format!("a&b+{number:04}")).collect();
    write_as_client(&cluster, &names.iter().zip(1..).map(|(name, id)| schema_record(name, id)).collect::<Vec<_>>());
    restart_with(&mut cluster, Some(&port));
    assert_eq!(call(&port, "DELETE /subjects/a%26b%2B0001", "").0, 200);

    let list = json(&cluster, 1, "schema list");
    let subjects: Vec<_> =
        list.as_array().unwrap().iter().map(|it| it["latest"]["subject"].as_str().unwrap()).collect();
    assert_eq!(subjects, names[1..]);
    let metrics = http_text(cluster.admin(1), "/metrics").unwrap().1;
    let counters = metrics.lines().filter(|line| line.starts_with("dohle_schema_registry_requests_total"));
    let requests: u64 = counters.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum();
    assert!((2..20).contains(&requests), "{requests} requests");
}

/// Sends a request with curl, and returns the status and the response with its headers. `localhost` stands for `port`.
fn curl(port: &str, arguments: &[&str]) -> (u16, String) {
    let mut command = with_timeout("curl");
    command.args(["-sSi", "--noproxy", "*", "--connect-to", &format!("::{port}"), "-w", "%{http_code}"]);
    let output = command.args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (text[text.len() - 3..].parse().unwrap(), text + &String::from_utf8_lossy(&output.stderr))
}

#[test]
fn silent_and_slow_clients_are_dropped_and_do_not_keep_others_out() {
    let (_cluster, ports) = start(1, &[]);
    let connect = || TcpStream::connect(&ports[0]).unwrap();
    let silent: Vec<_> = (0..200).map(|_| connect()).collect();
    // This is shorter than the login timeout, so only the limit on connections can close the oldest one.
    silent[0].set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    assert_eq!((&silent[0]).read(&mut [0]).unwrap(), 0);

    let mut slow = connect();
    write!(slow, "POST /subjects/s/versions HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{{").unwrap();
    register(&ports[0], "a");
    let mut status_line = [0; 12];
    slow.set_read_timeout(Some(TIMEOUT)).unwrap();
    slow.read_exact(&mut status_line).unwrap();
    assert_eq!(String::from_utf8_lossy(&status_line), "HTTP/1.1 408");
}

#[test]
fn hostile_requests_are_rejected_while_a_kafka_client_produces() {
    let (cluster, ports) = start(1, &[]);
    json(&cluster, 1, "topic create orders --partitions 1");
    let producer: BaseProducer = cluster.client().create().unwrap();
    let produced = std::thread::scope(|scope| {
        let (requests, mut produced) = (scope.spawn(|| send_hostile_requests(&ports)), 0);
        while !requests.is_finished() {
            producer.send(BaseRecord::<(), _>::to("orders").payload("order")).unwrap();
            producer.flush(TIMEOUT).unwrap();
            produced += 1;
        }
        produced
    });
    assert_eq!(producer.client().fetch_watermarks("orders", 0, TIMEOUT).unwrap(), (0, produced));
}

fn send_hostile_requests(ports: &[String]) {
    let nested = |open: &str, inner: &str, close: &str| [&open.repeat(10_000), inner, &close.repeat(10_000)].concat();
    let schemas = [
        ("AVRO", nested(r#"{"type":"array","items":"#, r#""int""#, "}")),
        ("AVRO", format!(r#"{{"type":"record","name":"R","fields":[],"doc":"{}"}}"#, "x".repeat(1 << 20))),
        ("JSON", json!({ "allOf": [{ "$ref": "#" }] }).to_string()),
        ("JSON", nested(r#"{"not":"#, "{}", "}")),
        ("PROTOBUF", format!("syntax = \"proto3\"; {}", nested("message M {", "", "}"))),
        ("PROTOBUF", format!("option a = {};", nested("{a:", "1", "}"))),
    ];
    let bodies = schemas.map(|(kind, schema)| json!({ "schemaType": kind, "schema": schema }).to_string());
    for body in bodies.iter().chain([&format!(r#"{{"schema":"\"int\"","metadata":{}}}"#, nested("[", "", "]"))]) {
        let (status, error) = call(&ports[0], "POST /subjects/s/versions", body);
        assert!((400..500).contains(&status) && error["error_code"].is_u64(), "{body:.80}: {status} {error}");
    }
    assert_eq!(call(&ports[0], "POST /subjects/s/versions", &" ".repeat((2 << 20) + 1)).0, 413);
    assert_eq!(call(&ports[0], "GET /subjects", ""), (200, json!([])));
}

mod utilities {
    use super::*;

    #[test]
    fn an_authorizer_requires_a_login_and_the_leader_checks_the_acls_of_forwarded_requests() {
        if is_missing(&["curl"]) {
            return;
        }
        let (dir, ca) = (TempDir::new().unwrap(), TestCa::new("test CA"));
        let ca_file = ca.write(&dir.path().join("ca.pem"));
        let [node, carol] = ["node", "carol"].map(|name| ca.issue(name).write(&dir.path().join(name)));
        let settings = [
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            &format!("listener.name.admin.ssl.keystore.location={node}"),
            &format!("listener.name.admin.ssl.truststore.location={ca_file}"),
            "listener.name.admin.ssl.client.auth=requested",
            "listener.name.admin.ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/",
        ];
        let (cluster, ports) = start(2, &settings);
        let grants =
            "dohle acl grant carol --operation all --topic '*'; dohle acl grant alice --operation write --topic a";
        shell(&cluster, 1, &format!("{grants}; echo secret | dohle user create alice --password-stdin")).ok();
        let (alice, carol) = (["-u", "alice:secret"], ["--cert", &carol]);
        let body = |name| json!({ "schema": schema(name) }).to_string();

        // The leader checks the ACLs of the other node's requests, so both must know the user, who follows the ACLs.
        let log_in = ["--cacert", ca_file.as_str(), "-u", "alice:secret", "https://localhost/config"];
        for port in &ports {
            poll_until("the node knows the user", || curl(port, &log_in), |(status, _)| *status == 200);
        }

        // One of the nodes is the leader, and the other forwards.
        for port in &ports {
            let send = |login: &[&str], method: &str, path: &str, body: &str| {
                let (url, media_type) = (format!("https://localhost{path}"), "Content-Type: application/json");
                let arguments =
                    [&["--cacert", &ca_file, "-X", method, "-H", media_type, "-d", body, &url], login].concat();
                poll_until("the registry responds", || curl(port, &arguments), |(status, _)| *status < 500)
            };
            for login in [&[][..], &["-u", "alice:wrong"], &["--oauth2-bearer", "wrong"]] {
                let (status, text) = send(login, "GET", "/subjects", "");
                assert!(status == 401 && text.contains("40101") && text.contains("www-authenticate: Basic"), "{text}");
            }
            let level = r#"{"compatibility":"NONE"}"#;
            let cases: [(&[&str], &str, &str, &str, u16); 12] = [
                (&alice, "POST", "/subjects/a-value/versions", &body("a"), 200),
                (&alice, "POST", "/subjects/a-key/versions", &body("a"), 200),
                (&alice, "POST", "/subjects/b-value/versions", &body("b"), 403),
                (&carol, "POST", "/subjects/b-value/versions", &body("b"), 200),
                (&alice, "GET", "/schemas/ids/1", "", 200),
                (&carol, "GET", "/schemas/ids/2", "", 200),
                (&alice, "GET", "/schemas/ids/2", "", 403),
                (&alice, "DELETE", "/subjects/a-value", "", 403),
                (&alice, "PUT", "/config/a-value", level, 403),
                (&carol, "PUT", "/config/a-value", level, 200),
                (&carol, "PUT", "/config", level, 403),
                (&carol, "PUT", "/mode", r#"{"mode":"READONLY"}"#, 403),
            ];
            for (login, method, path, body, expected) in cases {
                let (status, text) = send(login, method, path, body);
                assert_eq!(status, expected, "{login:?} {method} {path}: {text}");
            }
            let (_, subjects) = send(&alice, "GET", "/subjects", "");
            assert!(subjects.starts_with("HTTP/2") && subjects.contains(r#"["a-key","a-value"]"#), "{subjects}");
        }
    }

    #[test]
    fn securing_a_running_cluster_locks_the_port() {
        if is_missing(&["curl"]) {
            return;
        }
        let (cluster, ports) = start(1, &[]);
        let id = register(&ports[0], "a");
        let secure = "dohle cluster secure --enforce-acls --force; dohle acl grant bob --operation describe --topic a";
        shell(&cluster, 1, &format!("{secure}; echo secret | dohle user create bob --password-stdin")).ok();
        assert_eq!(call(&ports[0], &format!("GET /schemas/ids/{id}"), "").0, 401);
        // The node's certificate lists the address of the port.
        let (ca, url) = (cluster.data_directory(1).join("ca.pem"), format!("https://{}/schemas/ids/{id}", ports[0]));
        let (status, text) =
            curl(&ports[0], &["--http1.1", "--cacert", ca.to_str().unwrap(), "-u", "bob:secret", &url]);
        assert_eq!(status, 200, "{text}");
    }

    #[test]
    fn a_web_page_cannot_change_an_open_registry_through_another_host_name() {
        if is_missing(&["curl"]) {
            return;
        }
        let (_cluster, ports) = start(1, &["dohle.console.allowed.hosts=registry.example"]);
        register(&ports[0], "a");
        let put = |host: &str, origin: &str, level: &str| {
            let (url, origin) = (format!("http://{host}/config"), format!("Origin: {origin}"));
            let body = json!({ "compatibility": level }).to_string();
            curl(&ports[0], &["-X", "PUT", "-H", "Content-Type: application/json", "-H", &origin, "-d", &body, &url]).0
        };
        // curl omits an empty header.
        assert_eq!(put("any.example", "", "FULL"), 200, "an ordinary client may use any name");
        assert_eq!(put("registry.example", "http://registry.example", "FULL"), 200);
        assert_eq!(put("evil.example", "http://evil.example", "NONE"), 403);
        assert_eq!(put("localhost", "http://evil.example", "NONE"), 403);
        assert_eq!(call(&ports[0], "GET /config", "").1["compatibilityLevel"], "FULL");
    }

    #[test]
    fn media_types_are_checked_and_http2_needs_no_upgrade() {
        if is_missing(&["curl"]) {
            return;
        }
        let (_cluster, ports) = start(1, &[]);
        assert_eq!(call(&ports[0], "GET /subjects", ""), (200, json!([])));
        let (url, body) = ("http://localhost/subjects/s/versions", json!({ "schema": schema("s") }).to_string());
        let post = |header| curl(&ports[0], &["-H", header, "-d", &body, url]).0;
        assert_eq!([post("Content-Type: text/plain"), post("X-Body: a form")], [415, 415]);
        assert_eq!(post("Content-Type: application/octet-stream"), 200);
        assert_eq!(curl(&ports[0], &["-H", "Accept: text/html", url]).0, 406);
        assert_eq!(curl(&ports[0], &["--http2-prior-knowledge", url]).0, 200);
    }
}
