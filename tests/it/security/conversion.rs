//! Tests of `dohle cluster secure`: the audit, and a cluster under load whose controller is killed at each step.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::metadata::MetadataRequest;
use dohle::kafka_wire::messages::unregister_broker::UnregisterBrokerRequest;
use dohle::kafka_wire::messages::update_features::UpdateFeaturesRequest;
use serde_json::{Value, json};

use super::commands::{kcat, run, shell};
use super::peers::assert_locked;
use super::tls::{TlsClient, trusting};
use crate::cluster::Cluster;
use crate::kafka_api::wire::WireClient;
use crate::process::{Log, eventually, http_text, poll_until};
use crate::programs::is_missing;

const NODES: usize = 3;
const ALICE: Option<(&str, &str)> = Some(("alice", "secret"));

/// A kcat process that produces numbered records until it is stopped.
struct Load {
    process: Child,
    stop: SyncSender<()>,
    writer: JoinHandle<Vec<String>>,
}

impl Load {
    fn start(mut kcat: Command, name: &'static str) -> Self {
        kcat.args(["-P", "-E", "-t", "orders", "-X", "enable.idempotence=true", "-X", &format!("client.id={name}")]);
        let mut process = kcat.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        Log::capture(name, false, process.stderr.take().unwrap());
        let (mut input, (stop, stopped)) = (process.stdin.take().unwrap(), mpsc::sync_channel(1));
        let writer = std::thread::spawn(move || {
            let mut sent = Vec::new();
            while stopped.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout) {
                // The padding fills kcat's input buffer, so that it sends each record soon.
                sent.push(format!("{name} {:0500}", sent.len()));
                writeln!(input, "{}", sent[sent.len() - 1]).unwrap();
            }
            sent
        });
        Self { process, stop, writer }
    }

    /// Returns the records, all of which have been acknowledged.
    fn finish(mut self) -> Vec<String> {
        self.stop.send(()).unwrap();
        let sent = self.writer.join().unwrap();
        assert!(self.process.wait().unwrap().success(), "kcat should have delivered every record");
        sent
    }
}

/// Returns the output of `dohle cluster secure --status` on a node.
fn status(cluster: &Cluster, node: usize) -> Value {
    eventually("the node reports the security status", || {
        let outcome = shell(cluster, node, "dohle cluster secure --status -o json");
        serde_json::from_str(&outcome.out).map_err(|_| outcome)
    })
}

fn wait_until_confirmed(cluster: &Cluster, node: usize) -> Value {
    poll_until("every node confirms the stage", || status(cluster, node), |it| it["waiting_for"] == json!([]))
}

/// Advances the cluster to `stage`, and at once kills the active controller. Checks that the conversion waits for that
/// node, and that the node does not return with less protection than the stage requires.
fn step_and_kill(cluster: &mut Cluster, stage: &str, flags: &str) {
    let controller = || {
        let outcome = shell(cluster, 1, "dohle cluster status -o json");
        let status: Value = serde_json::from_str(&outcome.out).unwrap_or_default();
        status["controller"]["node_id"].as_u64().ok_or(outcome)
    };
    let victim = usize::try_from(eventually("a controller is active", controller)).unwrap();
    let (other, state_file) = (victim % NODES + 1, cluster.data_directory(victim).join("security.toml"));
    let previous_state = fs::read(&state_file);
    // Without time to wait, the command takes one step at most.
    eventually(&format!("the cluster is at stage {stage}"), || {
        let outcome = shell(cluster, victim, &format!("dohle cluster secure --timeout 0 {flags}"));
        if outcome.err.contains(&format!("stage: {stage}\n")) { Ok(()) } else { Err(outcome) }
    });
    cluster.kill(victim);
    // The worst moment for a crash is after the stage was committed, but before the node has saved it.
    match previous_state {
        Ok(state) => fs::write(&state_file, state).unwrap(),
        Err(_) => drop(fs::remove_file(&state_file)),
    }
    let seen = poll_until("the stage is committed", || status(cluster, other), |it| it["stage"] == stage);
    assert_eq!(seen["is_locked"], false, "{seen}");
    let refused = shell(cluster, other, "dohle cluster secure --enforce-acls --force --timeout 0");
    refused.assert_fails(1, &format!("timed out at stage {stage}"));
    refused.assert_fails(1, &format!("waiting for node {victim}"));
    let summarize = || shell(cluster, other, "dohle cluster status").out;
    let summary = poll_until("the status names the node", summarize, |text| text.contains("unconfirmed by nodes"));
    assert!(!summary.contains("locked"), "{summary}");
    // `restart` would wait for a plaintext connection, which the later stages reject.
    cluster.launch(victim);
    assert_first_requests_are_rejected(cluster, victim, stage);
    let confirmed = wait_until_confirmed(cluster, other);
    assert!(confirmed["stage"] == stage && confirmed["is_locked"] == (stage == "locked"), "{confirmed}");
    if stage != "locked" {
        shell(cluster, other, "dohle cluster status --wait").ok();
    }
}

/// Sends the requests that `stage` forbids to a node that is starting, as soon as its ports accept connections.
fn assert_first_requests_are_rejected(cluster: &Cluster, node: usize, stage: &str) {
    let (kafka, admin, ca) = (cluster.kafka(node), cluster.admin(node), cluster.data_directory(node).join("ca.pem"));
    let wait_for_kafka_port = || eventually("the Kafka port is bound", || TcpStream::connect(kafka).map(drop));
    std::thread::scope(|scope| {
        if matches!(stage, "client-tls-required" | "locked") {
            scope.spawn(|| {
                wait_for_kafka_port();
                assert_eq!(WireClient::connect(kafka).try_call(12, &MetadataRequest::default()), None);
            });
        }
        if stage == "locked" {
            scope.spawn(|| {
                let config = trusting(&fs::read_to_string(&ca).unwrap());
                wait_for_kafka_port();
                let topic = eventually("alice gets a response", || {
                    let mut client = TlsClient::connect(kafka, &config);
                    client.log_in("alice", "secret").and_then(|_| client.describe_topic("payroll"))
                });
                assert_eq!(topic.error_code, ErrorCode::TopicAuthorizationFailed);
            });
        }
        if matches!(stage, "audit" | "client-tls-required" | "locked") {
            let path = if stage == "audit" { "/dohle.admin.v1.Cluster/Status" } else { "/metrics" };
            assert_eq!(eventually("the admin port responds", || http_text(admin, path)).0, 401);
        }
    });
}

/// Checks on every node that anonymous clients on all three ports, and users without an ACL, are rejected.
fn assert_closed(cluster: &Cluster) {
    for node in 1..=NODES {
        assert_locked(cluster, node);
        let plaintext = run(kcat(cluster, node, None).args(["-L", "-m", "1"]), "");
        assert_ne!(plaintext.code, Some(0), "{plaintext:?}");
        let listed = run(kcat(cluster, node, ALICE).args(["-L", "-m", "30", "-t", "payroll"]), "").ok();
        assert!(listed.contains("Topic authorization failed"), "{listed}");
    }
}

/// Creates the secret on node 1 and copies it to the others. Checks that nothing happens without the right copy,
/// and that node 1 keeps the secret if it is killed.
fn distribute_secret(cluster: &mut Cluster) {
    let files: Vec<_> = (1..=NODES).map(|node| cluster.data_directory(node).join("cluster.secret")).collect();
    let file = |node: usize| &files[node - 1];
    shell(cluster, 1, "dohle cluster secure --enforce-acls").assert_fails(5, "run `dohle cluster secure` first");
    let hint = format!("copy {} from node 1 to {} on node 3", file(1).display(), file(3).display());
    eventually("the command asks for the secret to be copied", || {
        let outcome = shell(cluster, 1, "dohle cluster secure --timeout 0");
        if outcome.code == Some(1) && outcome.err.contains(&hint) { Ok(()) } else { Err(outcome) }
    });
    assert!(!file(2).exists() && !file(3).exists(), "the secret should not be sent to other nodes");
    let secret = fs::read_to_string(file(1)).unwrap();
    cluster.kill(1);
    cluster.restart(1);
    let own = secret.lines().find(|line| line.starts_with("peer.secret=")).unwrap();
    fs::write(file(2), &secret).unwrap();
    fs::write(file(3), secret.replace(own, &format!("peer.secret={}=", "A".repeat(43)))).unwrap();
    let is_different = |status: &Value| status["waiting_for"][0]["reason"] == "it has a different cluster secret";
    poll_until("node 3 reports its secret", || status(cluster, 1), is_different);
    shell(cluster, 2, "dohle cluster secure --timeout 0").assert_fails(1, "timed out at stage open");
    fs::write(file(3), &secret).unwrap();
    wait_until_confirmed(cluster, 1);
    shell(cluster, 1, "dohle cluster status --wait").ok();
}

#[test]
fn an_audit_rejects_anonymous_changes_to_features_and_brokers() {
    let cluster = Cluster::start(1, &[]);
    shell(&cluster, 1, "dohle cluster secure").ok();
    let (mut wire, denied) = (WireClient::connect(cluster.kafka(1)), ErrorCode::ClusterAuthorizationFailed);
    assert_eq!(wire.call_latest(&UpdateFeaturesRequest::default()).error_code, denied);
    assert_eq!(wire.call_latest(&UnregisterBrokerRequest { broker_id: 1, ..Default::default() }).error_code, denied);
}

#[test]
fn a_forced_run_lists_the_users_and_acls_of_the_open_cluster() {
    let cluster = Cluster::start(1, &[]);
    shell(&cluster, 1, "dohle user create mallory; dohle acl grant mallory --operation all --group backdoor").ok();
    let forced = shell(&cluster, 1, "dohle cluster secure --enforce-acls --force");
    assert!(forced.err.contains("users:\nmallory\n") && forced.err.contains("backdoor"), "{forced:?}");
    assert!(forced.ok().ends_with("the cluster is locked\n"));
}

#[test]
fn the_rules_from_an_audit_allow_the_same_traffic_and_nothing_else() {
    if is_missing(&["kcat"]) {
        return;
    }
    let cluster = Cluster::start(1, &["offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1"]);
    let sh = |script: &str| shell(&cluster, 1, script);
    sh("dohle cluster secure; dohle topic create orders --partitions 1; dohle topic create payroll").ok();
    sh("for user in shop billing; do echo secret | dohle user create $user --password-stdin; done").ok();
    let client = |user, arguments: &str, input| {
        run(kcat(&cluster, 1, Some((user, "secret"))).args(["-m", "30"]).args(arguments.split(' ')), input)
    };
    let consume = "-G invoices -X auto.offset.reset=earliest -c 1 -q orders";
    // The consumer prints the new record only if it could commit and fetch its offset.
    let run_traffic = |record| {
        client("shop", "-P -t orders -X transactional.id=checkout", record).ok();
        assert_eq!(client("billing", consume, "").ok(), record);
    };
    run_traffic("during the audit\n");
    sh("dohle cluster secure --require-tls --force").ok();
    sh("dohle cluster secure --enforce-acls").assert_fails(5, "dohle acl missing");
    let commands = sh("dohle acl missing").ok();
    sh(&commands).ok();
    assert!(sh("dohle cluster secure --enforce-acls").ok().ends_with("the cluster is locked\n"));

    run_traffic("after locking\n");
    assert_eq!(sh("dohle acl missing").ok(), "", "no request should have been denied");
    for denied in [
        "shop --operation read --topic orders",
        "shop --operation describe --topic payroll",
        "billing --operation write --topic orders",
        "billing --operation describe --topic payroll",
        "billing --operation read --group other",
    ] {
        let decision: Value = serde_json::from_str(&sh(&format!("dohle acl check {denied} -o json")).out).unwrap();
        assert_eq!(decision["is_allowed"], false, "{denied}, after:\n{commands}");
    }
}

#[test]
fn locking_a_cluster_under_load_survives_a_kill_at_each_step() {
    if is_missing(&["kcat"]) {
        return;
    }
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    shell(&cluster, 1, "dohle cluster status --wait --brokers 3; dohle topic create payroll").ok();
    shell(&cluster, 1, "dohle topic create orders --partitions 6 --replication-factor 3").ok();
    shell(&cluster, 1, "dohle user create mallory; dohle acl grant mallory --operation all --group backdoor").ok();
    let plaintext = Load::start(kcat(&cluster, 1, None), "old-client");
    distribute_secret(&mut cluster);
    for stage in ["peer-tls-offered", "peer-tls-required", "audit"] {
        step_and_kill(&mut cluster, stage, "");
    }

    let resumed = shell(&cluster, 2, "dohle cluster secure");
    assert!(resumed.err.contains("users:\nmallory\n") && resumed.err.contains("backdoor"), "{resumed:?}");
    assert!(resumed.ok().contains("--require-tls"), "the command should name the next step");
    poll_until("the client is listed", || status(&cluster, 3), |status| status.to_string().contains("old-client"));
    shell(&cluster, 3, "dohle cluster secure --require-tls").assert_fails(5, "without TLS");
    shell(&cluster, 3, "echo secret | dohle user create alice --password-stdin").ok();
    let can_log_in = |node| run(kcat(&cluster, node, ALICE).arg("-L"), "").code == Some(0);
    poll_until("every node knows the user", || (1..=NODES).all(can_log_in), |all| *all);
    let secured = Load::start(kcat(&cluster, 1, ALICE), "new-client");
    let mut sent = plaintext.finish();
    // The plaintext client counts as recent for another minute.
    step_and_kill(&mut cluster, "client-tls-required", "--require-tls --force");

    let needs_write = |commands: &String| commands.contains("write --topic=orders");
    let commands = poll_until("the rule is missing", || shell(&cluster, 1, "dohle acl missing").ok(), needs_write);
    shell(&cluster, 1, "dohle cluster secure --enforce-acls").assert_fails(5, "dohle acl missing");
    shell(&cluster, 1, &commands).ok();
    step_and_kill(&mut cluster, "locked", "--enforce-acls");
    poll_until("node 1 reports the lock", || status(&cluster, 1), |status| status["is_locked"] == true);
    assert_closed(&cluster);
    sent.extend(secured.finish());

    cluster.kill_all();
    (1..=NODES).for_each(|node| cluster.launch(node));
    assert_first_requests_are_rejected(&cluster, NODES, "locked");
    poll_until("the cluster is locked again", || status(&cluster, 1), |status| status["is_locked"] == true);
    shell(&cluster, 1, "dohle cluster status --wait --brokers 3").ok();
    assert_closed(&cluster);
    shell(&cluster, 1, "dohle acl grant alice --operation read --topic orders").ok();
    let found = eventually("the records are read", || {
        let outcome = run(kcat(&cluster, 1, ALICE).args(["-C", "-e", "-q", "-t", "orders"]), "");
        if outcome.code == Some(0) { Ok(outcome.out) } else { Err(outcome.err) }
    });
    let mut found: Vec<_> = found.lines().collect();
    found.sort_unstable();
    sent.sort_unstable();
    assert!(found == sent, "each of {} records should be read once, but {} were read", sent.len(), found.len());
}
