//! Locks a running cluster of three nodes with `dohle cluster secure`, under load, and kills a node at each step.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;

use dohle::wire::ErrorCode;
use dohle::wire::messages::unregister_broker::UnregisterBrokerRequest;
use dohle::wire::messages::update_features::UpdateFeaturesRequest;
use serde_json::{Value, json};

use super::commands::{kcat, run, shell};
use crate::clients::tools::is_missing;
use crate::cluster::Cluster;
use crate::kafka_api::wire::WireClient;
use crate::process::{Log, eventually, http_text, poll_until};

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

/// Advances the cluster to `stage`, and at once kills `victim`. Checks that the conversion waits for that node.
fn step_and_kill(cluster: &mut Cluster, stage: &str, flags: &str, victim: usize) {
    let witness = victim % NODES + 1;
    // Without time to wait, the command takes one step at most.
    eventually(&format!("the cluster is at stage {stage}"), || {
        let outcome = shell(cluster, victim, &format!("dohle cluster secure --timeout 0 {flags}"));
        if outcome.err.contains(&format!("stage: {stage}\n")) { Ok(()) } else { Err(outcome) }
    });
    cluster.kill(victim);
    let seen = poll_until("the stage is committed", || status(cluster, witness), |it| it["stage"] == stage);
    assert_eq!(seen["is_locked"], false, "{seen}");
    let refused = shell(cluster, witness, "dohle cluster secure --enforce-acls --force --timeout 0");
    refused.assert_fails(1, &format!("timed out at stage {stage}"));
    refused.assert_fails(1, &format!("waiting for node {victim}"));
    let summary = shell(cluster, witness, "dohle cluster status").out;
    assert!(summary.contains("unconfirmed by nodes") && !summary.contains("locked"), "{summary}");
    // `restart` would wait for a plaintext connection, which the later stages reject.
    cluster.launch(victim);
    assert_eq!(wait_until_confirmed(cluster, witness)["stage"], stage);
    if stage != "locked" {
        shell(cluster, witness, "dohle cluster status --wait").ok();
    }
}

/// Checks on every node that plaintext clients, anonymous operators and users without an ACL are all rejected.
fn assert_closed(cluster: &Cluster) {
    for node in 1..=NODES {
        assert_eq!(http_text(cluster.admin(node), "/metrics").unwrap().0, 401);
        let plaintext = run(kcat(cluster, node, None).args(["-L", "-m", "1"]), "");
        assert_ne!(plaintext.code, Some(0), "{plaintext:?}");
        let listed = run(kcat(cluster, node, ALICE).args(["-L", "-m", "30", "-t", "payroll"]), "").ok();
        assert!(listed.contains("Topic authorization failed"), "{listed}");
    }
}

/// Creates the secret on node 1 and copies it to the others. Checks that nothing happens without the right copy.
fn distribute_secret(cluster: &Cluster) {
    let file = |node| cluster.data_directory(node).join("cluster.secret");
    shell(cluster, 1, "dohle cluster secure --enforce-acls").assert_fails(5, "run `dohle cluster secure` first");
    let hint = format!("copy {} from node 1 to {} on node 3", file(1).display(), file(3).display());
    eventually("the command asks for the secret to be copied", || {
        let outcome = shell(cluster, 1, "dohle cluster secure --timeout 0");
        if outcome.code == Some(1) && outcome.err.contains(&hint) { Ok(()) } else { Err(outcome) }
    });
    assert!(!file(2).exists() && !file(3).exists(), "the secret should not be sent to other nodes");
    let secret = std::fs::read_to_string(file(1)).unwrap();
    let own = secret.lines().find(|line| line.starts_with("peer.secret=")).unwrap();
    std::fs::write(file(2), &secret).unwrap();
    std::fs::write(file(3), secret.replace(own, &format!("peer.secret={}=", "A".repeat(43)))).unwrap();
    let is_different = |status: &Value| status["waiting_for"][0]["reason"] == "it has a different cluster secret";
    poll_until("node 3 reports its secret", || status(cluster, 1), is_different);
    shell(cluster, 2, "dohle cluster secure --timeout 0").assert_fails(1, "timed out at stage open");
    std::fs::write(file(3), &secret).unwrap();
    wait_until_confirmed(cluster, 1);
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
fn locking_a_cluster_under_load_survives_a_kill_at_each_step() {
    if is_missing(&["kcat"]) {
        return;
    }
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    shell(&cluster, 1, "dohle cluster status --wait --brokers 3; dohle topic create payroll").ok();
    shell(&cluster, 1, "dohle topic create orders --partitions 6 --replication-factor 3").ok();
    shell(&cluster, 1, "dohle user create mallory; dohle acl grant mallory --operation all --group backdoor").ok();
    let plaintext = Load::start(kcat(&cluster, 1, None), "old-client");
    distribute_secret(&cluster);
    let controller = cluster.active_controller();
    step_and_kill(&mut cluster, "peer-tls-offered", "", controller);
    let controller = cluster.active_controller();
    step_and_kill(&mut cluster, "peer-tls-required", "", controller);
    step_and_kill(&mut cluster, "audit", "", 1);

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
    step_and_kill(&mut cluster, "client-tls-required", "--require-tls --force", 2);

    let needs_write = |commands: &String| commands.contains("write --topic=orders");
    let commands = poll_until("the rule is missing", || shell(&cluster, 1, "dohle acl missing").ok(), needs_write);
    shell(&cluster, 1, "dohle cluster secure --enforce-acls").assert_fails(5, "dohle acl missing");
    shell(&cluster, 1, &commands).ok();
    step_and_kill(&mut cluster, "locked", "--enforce-acls", 3);
    assert_eq!(status(&cluster, 1)["is_locked"], true);
    assert_closed(&cluster);
    sent.extend(secured.finish());

    cluster.kill_all();
    (1..=NODES).for_each(|node| cluster.launch(node));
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
