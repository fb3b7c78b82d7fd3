//! Tests of the secret file, of TLS between nodes, and of starting and restarting nodes with and without `--secure`.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::metadata::MetadataRequest;
use rdkafka::ClientContext;
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::commands::shell;
use crate::cluster::{Cluster, free_address};
use crate::harness;
use crate::health::commit_topic;
use crate::kafka_api::{WireClient, create, topic};
use crate::process::{DOHLE, Server, TIMEOUT, eventually, http_text, poll_until, wait_for_count, with_timeout};

pub(super) const SECRET_FILE: &str = "dohle.secret.file={data}/shared.secret";
/// With a secret file, this locks the peer and admin ports but lets the tests use plaintext Kafka clients.
pub(super) const OPEN_CLIENTS: &str = "dohle.secure=false";

const CONTROL_LANE: u8 = 0xd0;
const PROBE: u8 = 0xd3;
const TLS_GREETING: u8 = 0xd4;
const API_VERSIONS: &[u8] = &[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];

/// The operator's copy of a secret file.
pub(super) struct Secret {
    pub path: PathBuf,
    _dir: TempDir,
}

impl Secret {
    pub fn create() -> Self {
        let dir = TempDir::new().unwrap();
        let secret = Self { path: dir.path().join("secret"), _dir: dir };
        secret.run("create");
        secret
    }

    /// Runs a `dohle secret` command, and returns the file's fingerprints as a node logs them.
    pub fn run(&self, command: &str) -> String {
        let report: Value = serde_json::from_str(&self.output(&format!("{command} -o json"))).unwrap();
        let fingerprints = report["fingerprints"].as_array().unwrap().iter().map(|it| it.as_str().unwrap());
        fingerprints.collect::<Vec<_>>().join(",")
    }

    /// Runs a `dohle secret` command, and returns what it printed.
    pub fn output(&self, command: &str) -> String {
        let output = Command::new(DOHLE).arg("secret").args(command.split(' ')).arg(&self.path).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub fn copy_to(&self, dir: &Path, name: &str) {
        fs::create_dir_all(dir).unwrap();
        fs::copy(&self.path, dir.join(name)).unwrap();
    }

    /// Copies the file to a running node, and waits until the node has loaded it.
    pub fn deliver(&self, cluster: &mut Cluster, id: usize, name: &str) {
        self.copy_to(&cluster.data_directory(id), name);
        let fingerprints = self.run("show");
        while cluster.wait_for_event(id, "security.secret_loaded")["fingerprints"] != fingerprints {}
    }
}

/// Sends `request`, and returns the first bytes of the response, or nothing if the node closes the connection.
fn exchange(address: &str, request: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request).unwrap();
    let mut response = [0; 256];
    let length = stream.read(&mut response).unwrap_or(0);
    response[..length].to_vec()
}

/// Checks that none of a node's three ports serves a stranger.
#[track_caller]
pub(super) fn assert_locked(cluster: &Cluster, id: usize) {
    assert!(exchange(cluster.peer(id), &[CONTROL_LANE]).starts_with(b"This Dohle node accepts only nodes"));
    assert_ne!(exchange(cluster.kafka(id), API_VERSIONS).get(4..8), Some(&[0, 0, 0, 7][..]));
    assert_eq!(http_text(cluster.admin(id), "/metrics").unwrap().0, 401);
}

/// Waits until a node reports a failure to authenticate another node, with a reason that contains `text`.
fn wait_for_failure(cluster: &mut Cluster, id: usize, text: &str) {
    while !cluster.wait_for_event(id, "peer.authentication_failed")["reason"].as_str().unwrap().contains(text) {}
}

fn server(data: &Path, arguments: &[&str], mut command: Command) -> Command {
    command.args(["server", "--log", "json", "--listen", &free_address(), "--data-dir"]).arg(data).args(arguments);
    for flag in ["--peer-listen", "--admin-listen"].into_iter().filter(|flag| !arguments.contains(flag)) {
        command.args([flag, &free_address()]);
    }
    command
}

/// Runs a node that should refuse to run, and returns its error.
pub(super) fn refusal(data: &Path, arguments: &[&str]) -> String {
    let output = server(data, arguments, with_timeout(DOHLE)).output().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{log}");
    log.split_once("error: ").unwrap().1.to_owned()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn a_secure_node_stays_locked_without_its_flag_and_its_files() {
    let mut cluster = Cluster::new(1, &[]);
    cluster.configure(1, &["dohle.secure=true"]);
    cluster.launch(1);
    let log = Value::from(cluster.events_until(1, "node.ready")).to_string();
    assert_locked(&cluster, 1);
    let data = cluster.data_directory(1);
    assert_eq!(
        [&data, &data.join("cluster.secret"), &data.join("client.properties")].map(|it| mode(it)),
        [0o700, 0o600, 0o600]
    );
    let secret = fs::read_to_string(data.join("cluster.secret")).unwrap();
    assert!(secret.lines().filter_map(|line| line.split_once('=')).all(|(_, value)| !log.contains(value)));

    cluster.kill(1);
    cluster.configure(1, &[]);
    cluster.launch(1);
    cluster.wait_for_event(1, "node.ready");
    assert_locked(&cluster, 1);

    cluster.stop(1);
    fs::remove_file(data.join("cluster.secret")).unwrap();
    for arguments in [&[][..], &["--secure"], &["--set", "dohle.secure=false"]] {
        assert!(refusal(&data, arguments).contains("cluster.secret does not exist"));
    }
    // The metadata also remembers that the cluster is locked.
    fs::remove_file(data.join("security.toml")).unwrap();
    assert!(refusal(&data, &[]).contains("cluster.secret does not exist"));
}

#[test]
fn an_existing_secret_file_is_kept_and_yields_the_settings_of_admin() {
    let secret = Secret::create();
    let before = fs::read_to_string(&secret.path).unwrap();
    secret.run("create --if-not-exists");
    assert!(fs::read_to_string(&secret.path).unwrap() == before, "the file should not change");
    let password = before.lines().find_map(|line| line.strip_prefix("admin.password=")).unwrap();
    assert!(secret.output("client-properties").contains(&format!("username=\"admin\" password=\"{password}\"")));
}

#[test]
fn three_nodes_admit_only_nodes_with_their_secret() {
    let (secret, mut cluster) = (Secret::create(), Cluster::new(3, &[]));
    for id in 1..=3 {
        secret.copy_to(&cluster.data_directory(id), "shared.secret");
        cluster.configure(id, &[SECRET_FILE]);
        cluster.launch(id);
    }
    for id in 1..=3 {
        cluster.wait_for_event(id, "node.ready");
        assert_locked(&cluster, id);
        assert_eq!(exchange(cluster.peer(id), &[PROBE]), [PROBE]);
    }

    // Fingerprints cross the network in plaintext, so knowing one must not be enough.
    let fingerprint = u64::from_str_radix(&secret.run("show"), 16).unwrap().to_be_bytes();
    let earlier_lines = cluster.log(1).len();
    // A node logs at most one rejection in ten seconds, so the intruder tries until one of its attempts is logged.
    eventually("the intruder's failed handshake is logged", || {
        let mut intruder = TcpStream::connect(cluster.peer(1)).unwrap();
        intruder.write_all(&[&[TLS_GREETING, 1], &fingerprint[..]].concat()).unwrap();
        let mut reply = [0xff];
        intruder.read_exact(&mut reply).unwrap();
        assert_eq!(reply, [0]);
        intruder.write_all(&[CONTROL_LANE; 64]).unwrap();
        let is_failure =
            |line: &String| line.contains("peer.authentication_failed") && line.contains("handshake failed");
        cluster.log(1)[earlier_lines..].iter().any(is_failure).then_some(()).ok_or("no such event yet")
    });

    cluster.launch_another(&[]);
    wait_for_failure(&mut cluster, 4, "which this node lacks");
    cluster.kill(4);
    Secret::create().copy_to(&cluster.data_directory(4), "shared.secret");
    cluster.configure(4, &[SECRET_FILE]);
    cluster.set_only_seed(1);
    cluster.launch(4);
    wait_for_failure(&mut cluster, 4, "different secrets");
    wait_for_failure(&mut cluster, 1, "different secrets");
    secret.deliver(&mut cluster, 4, "shared.secret");
    cluster.wait_for_event(4, "node.ready");
    assert_locked(&cluster, 4);

    cluster.kill(2);
    cluster.configure(2, &[]);
    cluster.launch(2);
    cluster.wait_for_event(2, "node.ready");
    assert_locked(&cluster, 2);
}

#[derive(Default)]
struct Deliveries {
    acked: AtomicUsize,
    failed: AtomicUsize,
}

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if result.is_ok() { &self.acked } else { &self.failed }.fetch_add(1, Ordering::Relaxed);
    }
}

/// Stops the client threads when the test ends or fails.
pub(super) struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn the_secret_rotates_under_load_and_a_retired_one_is_cut_off() {
    let secret = Secret::create();
    let prepare = |_, data: &Path| secret.copy_to(data, "shared.secret");
    let mut cluster = Cluster::start_with(3, &[SECRET_FILE, OPEN_CLIENTS, "min.insync.replicas=2"], prepare);
    let created = create(&mut WireClient::connect(cluster.kafka(1)), vec![topic("load", 3, 3)], false);
    assert_eq!(created, [("load".to_owned(), ErrorCode::None)]);
    let mut config = cluster.client();
    let producer: BaseProducer<Deliveries> =
        config.set("enable.idempotence", "true").create_with_context(Deliveries::default()).unwrap();
    let acked = || producer.context().acked.load(Ordering::Relaxed);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        scope.spawn(|| {
            for partition in (0..3).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                producer.send(BaseRecord::<(), _>::to("load").partition(partition).payload(&[7; 2000][..])).unwrap();
                producer.poll(Duration::from_millis(5));
            }
        });
        let contents = fs::read(&secret.path).unwrap();
        fs::write(cluster.data_directory(1).join("shared.secret"), &contents[..contents.len() / 2]).unwrap();
        cluster.wait_for_event(1, "security.secret_reload_failed");
        // Node 3 skips the file with both secrets, which is harmless once the other nodes have the new one.
        for (command, nodes) in [("rotate", &[2, 1][..]), ("retire", &[3, 1, 2])] {
            secret.run(command);
            for id in nodes {
                secret.deliver(&mut cluster, *id, "shared.secret");
                wait_for_count("records are acknowledged", acked() + 50, acked);
            }
        }
    });
    producer.flush(TIMEOUT).unwrap();
    assert_eq!(producer.context().failed.load(Ordering::Relaxed), 0);

    // Node 3 is expelled. Its open connections must end, or it would stay in the cluster.
    // Only node 1 is queried, because node 3 keeps its old metadata once it is cut off.
    let address = cluster.kafka(1).to_owned();
    let in_sync = || {
        let request = MetadataRequest { topics: None, ..Default::default() };
        let topics = WireClient::connect(&address).call_latest(&request).topics;
        let load = topics.into_iter().find(|topic| topic.name.as_deref() == Some("load"))?;
        Some(load.partitions.iter().map(|partition| partition.isr_nodes.len()).collect::<Vec<_>>())
    };
    poll_until("all replicas are in sync", in_sync, |sizes| *sizes == Some(vec![3; 3]));
    for command in ["rotate", "retire"] {
        secret.run(command);
        (1..=2).for_each(|id| secret.deliver(&mut cluster, id, "shared.secret"));
    }
    wait_for_failure(&mut cluster, 3, "different secrets");
    poll_until("node 3 is out of sync", in_sync, |sizes| *sizes == Some(vec![2; 3]));
    secret.deliver(&mut cluster, 3, "shared.secret");
    poll_until("node 3 is back", in_sync, |sizes| *sizes == Some(vec![3; 3]));
}

#[test]
fn secure_does_not_lock_an_open_cluster_of_several_nodes() {
    let (secret, mut cluster) = (Secret::create(), Cluster::start(3, &[]));
    cluster.stop(3);
    assert!(refusal(&cluster.data_directory(3), &["--secure"]).contains("dohle cluster secure"));

    // With the secret on every node, node 3 does reach the others, and must still not lock them.
    (1..=2).for_each(|id| secret.deliver(&mut cluster, id, "cluster.secret"));
    secret.copy_to(&cluster.data_directory(3), "cluster.secret");
    cluster.configure(3, &["dohle.secure=true"]);
    cluster.launch(3);
    assert_eq!(cluster.wait_for_exit(3), Some(1));
    cluster.configure(3, &[]);
    cluster.restart(3);
    commit_topic(&cluster, 3, "still-open");
}

#[test]
fn secure_locks_a_single_open_node_only_if_it_has_no_users_or_acls() {
    let mut cluster = Cluster::start(1, &[]);
    let acl = "'*' --operation read --topic orders";
    for script in ["dohle user create mallory".into(), format!("dohle user delete mallory; dohle acl grant {acl}")] {
        shell(&cluster, 1, &script).ok();
        cluster.stop(1);
        assert!(refusal(&cluster.data_directory(1), &["--secure"]).contains("has users or ACLs"), "{script}");
        cluster.restart(1);
    }
    shell(&cluster, 1, &format!("dohle acl revoke {acl}")).ok();
    cluster.stop(1);
    cluster.configure(1, &["dohle.secure=true"]);
    cluster.launch(1);
    assert_eq!(cluster.wait_for_event(1, "security.stage_applied")["stage"], "locked");
    assert_locked(&cluster, 1);
}

#[test]
fn a_backup_of_the_open_cluster_does_not_reopen_it() {
    let (secret, mut cluster) = (Secret::create(), Cluster::new(2, &[]));
    cluster.set_only_seed(1);
    cluster.configure(2, &["process.roles=broker"]);
    for id in 1..=2 {
        secret.copy_to(&cluster.data_directory(id), "cluster.secret");
        cluster.restart(id);
    }
    shell(&cluster, 1, "dohle metadata backup backup; dohle cluster secure --enforce-acls --force").ok();
    cluster.kill_all();
    let data = cluster.data_directory(1);
    let restore = |cluster: &Cluster, flag: &str| {
        shell(cluster, 1, &format!("rm -r 1; mkdir 1; dohle metadata restore backup --data-dir 1 --node-id 1 {flag}"))
    };
    restore(&cluster, "").assert_fails(5, "add --locked");

    // The node is locked from the start, although no other node is running.
    restore(&cluster, "--locked").ok();
    assert!(refusal(&data, &[]).contains("cluster.secret does not exist"));
    secret.copy_to(&data, "cluster.secret");
    cluster.launch(1);
    cluster.wait_for_event(1, "security.stage_rolled_back");
    assert_locked(&cluster, 1);
    cluster.kill(1);

    // If the operator gives the wrong answer, the broker still remembers the stage.
    restore(&cluster, "--not-locked").ok();
    secret.copy_to(&data, "cluster.secret");
    cluster.launch(1);
    cluster.wait_for_event(1, "node.started");
    eventually("node 2 finds the restored node as it starts", || {
        cluster.launch(2);
        let events = cluster.events_until(2, "node.started");
        let has_joined = events.iter().any(|event| event["event"] == "node.recovery_joined");
        has_joined.then_some(()).ok_or_else(|| cluster.kill(2))
    });
    cluster.wait_for_event(2, "security.stage_rolled_back");
    assert_eq!(cluster.wait_for_event(1, "security.stage_applied")["stage"], "locked");
    (1..=2).for_each(|id| assert_locked(&cluster, id));
}

#[test]
fn a_backup_of_the_locked_cluster_is_locked_before_the_node_starts() {
    let mut cluster = Cluster::start(1, &[]);
    shell(&cluster, 1, "dohle cluster secure --enforce-acls --force; dohle metadata backup backup").ok();
    cluster.kill(1);
    shell(&cluster, 1, "rm -r 1; mkdir 1; dohle metadata restore backup --data-dir 1 --node-id 1").ok();
    let saved = fs::read_to_string(cluster.data_directory(1).join("security.toml")).unwrap();
    assert!(saved.contains(r#"stage = "locked""#), "{saved}");
}

#[test]
fn a_controller_without_a_quorum_accepts_passwords_only_if_it_has_caught_up_since_it_started() {
    let (secret, mut cluster) = (Secret::create(), Cluster::new(3, &[SECRET_FILE]));
    cluster.configure(3, &["process.roles=controller"]);
    for id in 1..=3 {
        secret.copy_to(&cluster.data_directory(id), "shared.secret");
        cluster.launch(id);
    }
    let log_in = |cluster: &Cluster| shell(cluster, 3, "dohle user list --command-config 3/client.properties");
    poll_until("node 3 accepts the password", || log_in(&cluster), |outcome| outcome.code == Some(0));

    // While node 3 is down, the others could revoke the password that it has on its disk.
    cluster.kill_all();
    cluster.launch(3);
    cluster.wait_for_event(3, "quorum.unavailable");
    let refused = log_in(&cluster);
    assert!(refused.code != Some(0) && refused.err.contains("accepts only admin.token"), "{refused:?}");
    cluster.launch(1);
    poll_until("node 3 accepts the password again", || log_in(&cluster), |outcome| outcome.code == Some(0));

    // A running node keeps its users, as in Kafka, and reports that it is cut off.
    cluster.kill(1);
    cluster.wait_for_event(3, "quorum.unavailable");
    poll_until("node 3 is not ready", || http_text(cluster.admin(3), "/readyz").unwrap().0, |status| *status == 503);
    log_in(&cluster).ok();
}

#[test]
fn silent_connections_cannot_use_up_a_low_open_file_limit() {
    const LIMIT: usize = 256;
    harness::acquire_process_permit();
    let (data, [kafka, peer, admin]) = (TempDir::new().unwrap(), [(); 3].map(|()| free_address()));
    let mut command = Command::new("prlimit");
    command.args([&format!("--nofile={LIMIT}"), DOHLE, "server", "--secure", "--log", "json", "--listen", &kafka]);
    command.args(["--peer-listen", &peer, "--admin-listen", &admin, "--data-dir"]).arg(data.path());
    let mut node = Server::start("node", &mut command);
    node.wait_for_event("node.ready");
    for address in [kafka, peer, admin] {
        let silent: Vec<_> = (0..LIMIT).map(|_| TcpStream::connect(&address).unwrap()).collect();
        // Once the node has closed the last connection, it has accepted all of them.
        let mut last = &silent[LIMIT - 1];
        last.set_read_timeout(Some(TIMEOUT)).unwrap();
        last.shutdown(Shutdown::Write).unwrap();
        last.read_to_end(&mut Vec::new()).unwrap();
    }
    assert!(node.stop(Signal::TERM).success());
    let log = Value::from(node.events_until("node.stopped")).to_string();
    assert!(!log.contains("accept_failed") && !log.contains("Too many open files"), "{log}");
}

#[test]
fn silent_connections_are_closed_and_leave_room_for_probes() {
    let cluster = Cluster::start(1, &[]);
    // An attempt fails if this process is so slow that the node's timeout closes the connections first.
    let silent = eventually("a probe is answered while 500 silent connections are open", || {
        let silent: Vec<_> = (0..600).map(|_| TcpStream::connect(cluster.peer(1)).unwrap()).collect();
        assert_eq!(exchange(cluster.peer(1), &[PROBE]), [PROBE]);
        silent[100].set_nonblocking(true).unwrap();
        let peeked = silent[100].peek(&mut [0]);
        silent[100].set_nonblocking(false).unwrap();
        if peeked.is_err() { Ok(silent) } else { Err("the connection has been closed") }
    });
    for mut stream in silent {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    }
}

#[test]
fn open_ports_beyond_loopback_cause_a_warning_or_with_an_authorizer_an_error() {
    const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let (data, secret) = (TempDir::new().unwrap(), Secret::create());
    for (flag, name) in [("--peer-listen", "the peer port"), ("--admin-listen", "the admin port")] {
        assert!(refusal(data.path(), &["--set", AUTHORIZER, flag, "0.0.0.0:0"]).contains(name));
    }
    let warns = |arguments: &[&str]| {
        let mut node = Server::start("node", &mut server(data.path(), arguments, Command::new(DOHLE)));
        node.events_until("node.ready").iter().any(|event| event["event"] == "security.ports_open")
    };
    assert!(warns(&["--admin-listen", "0.0.0.0:0"]));
    assert!(!warns(&["--set", AUTHORIZER]));
    let file = secret.path.to_str().unwrap();
    assert!(!warns(&["--set", AUTHORIZER, "--admin-listen", "0.0.0.0:0", "--secret-file", file]));
}

#[test]
fn settings_that_protect_less_than_they_appear_to_cause_a_warning() {
    let secret = Secret::create();
    let warnings = |arguments: &[&str]| {
        let data = TempDir::new().unwrap();
        let arguments = [&["--secret-file", secret.path.to_str().unwrap()], arguments].concat();
        let mut node = Server::start("node", &mut server(data.path(), &arguments, Command::new(DOHLE)));
        let events = node.events_until("node.ready");
        ["security.authorizer_missing", "security.client_auth_ignored"]
            .map(|name| events.iter().any(|event| event["event"] == name))
    };
    assert_eq!(warnings(&["--set", "dohle.secure=false"]), [true, false]);
    assert_eq!(warnings(&["--set", "ssl.client.auth=required"]), [false, true]);
}

#[test]
fn a_node_that_has_not_joined_yet_takes_the_password_of_a_new_secret_file() {
    let (data, secret) = (TempDir::new().unwrap(), Secret::create());
    let mut command = server(data.path(), &["--secure", "--seeds", "127.0.0.1:1"], Command::new(DOHLE));
    let mut node = Server::start("node", &mut command);
    let properties = || fs::read_to_string(data.path().join("client.properties")).ok();
    node.wait_until("the node has written its own password", || properties().is_some());
    secret.copy_to(data.path(), "cluster.secret");
    let expected = Some(secret.output("client-properties"));
    node.wait_until("the node has written the cluster's password", || properties() == expected);
}

#[test]
fn a_broker_confirms_a_password_with_the_controller_before_it_changes_the_cluster() {
    let (secret, mut cluster) = (Secret::create(), Cluster::new(2, &[SECRET_FILE]));
    cluster.set_only_seed(1);
    cluster.configure(2, &["process.roles=broker"]);
    for id in 1..=2 {
        secret.copy_to(&cluster.data_directory(id), "shared.secret");
        cluster.launch(id);
        cluster.wait_for_event(id, "node.ready");
    }
    let change = |cluster: &Cluster| shell(cluster, 2, "dohle user create eve --command-config 2/client.properties");
    change(&cluster).ok();
    cluster.kill(1);
    change(&cluster).assert_fails(3, "to confirm your credentials");
}
