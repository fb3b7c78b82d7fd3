//! Tests of `dohle user`, `dohle acl` and `dohle quota` against a real node, with kcat as the client.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::process::{DOHLE, with_timeout};
use crate::programs::is_missing;

/// The result of a finished program.
#[derive(Debug)]
pub struct Outcome {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Outcome {
    /// Returns the standard output of a program that should have succeeded.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    #[track_caller]
    pub fn json(self) -> Value {
        serde_json::from_str(&self.ok()).unwrap()
    }

    #[track_caller]
    pub fn assert_fails(&self, code: i32, text: &str) {
        assert!(self.code == Some(code) && self.err.contains(text), "expected status {code} and {text:?}: {self:?}");
    }
}

pub(super) fn run(command: &mut Command, input: &str) -> Outcome {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdin.take().unwrap().write_all(input.as_bytes())); // the program may have exited already
    let output = child.wait_with_output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Outcome { code: output.status.code(), out, err }
}

/// Runs a shell command on a node's machine, where `dohle` finds the node and its credentials by itself.
pub fn shell(cluster: &Cluster, node: usize, script: &str) -> Outcome {
    let path = format!("{}:{}", Path::new(DOHLE).parent().unwrap().display(), std::env::var("PATH").unwrap());
    let (mut command, directory) = (with_timeout("sh"), cluster.data_directory(node));
    command.args(["-ec", script]).env("PATH", path).current_dir(directory.parent().unwrap());
    run(command.env("DOHLE_ADMIN", cluster.admin(node)).env("DOHLE_DATA_DIR", directory), "")
}

/// Returns a kcat command that logs in to a node with a user name and a password, or else uses plaintext.
pub(super) fn kcat(cluster: &Cluster, node: usize, login: Option<(&str, &str)>) -> Command {
    let mut command = with_timeout("kcat");
    command.args(["-b", cluster.kafka(node)]);
    if let Some((user, password)) = login {
        command.args(["-X", "security.protocol=SASL_SSL", "-X", "sasl.mechanism=SCRAM-SHA-512"]);
        command.args(["-X", &format!("sasl.username={user}"), "-X", &format!("sasl.password={password}")]);
        command.args(["-X", &format!("ssl.ca.location={}", cluster.data_directory(node).join("ca.pem").display())]);
    }
    command
}

/// Starts a single node and locks it.
pub(super) fn locked_node() -> Cluster {
    let cluster = Cluster::start(1, &[]);
    let out = shell(&cluster, 1, "dohle cluster secure --enforce-acls --force").ok();
    assert!(out.ends_with("the cluster is locked\n"), "{out}");
    cluster
}

#[test]
fn a_user_logs_in_only_with_the_current_password() {
    if is_missing(&["kcat"]) {
        return;
    }
    let cluster = locked_node();
    let sh = |script: &str| shell(&cluster, 1, script);
    let logs_in = |password: &str| {
        ["SCRAM-SHA-256", "SCRAM-SHA-512"].map(|mechanism| {
            let mut kcat = kcat(&cluster, 1, Some(("alice", password)));
            let outcome = run(kcat.args(["-L", "-m", "4", "-X", &format!("sasl.mechanism={mechanism}")]), "");
            assert!(outcome.code == Some(0) || outcome.err.contains("SASL authentication error"), "{outcome:?}");
            outcome.code == Some(0)
        })
    };
    let created = sh("dohle user create alice -o json").json();
    let generated = created["password"].as_str().unwrap();
    sh("dohle user create alice").assert_fails(1, "already exists");
    assert_eq!(logs_in(generated), [true; 2]);

    sh("dohle user set-password alice --password-stdin").assert_fails(2, "no password");
    let changed = sh("echo 'new secret' | dohle user set-password alice --password-stdin").ok();
    assert_eq!(changed, "changed the password of user alice\n");
    assert_eq!((logs_in(generated), logs_in("new secret")), ([false; 2], [true; 2]));
    let listed = sh("dohle user list -o json").json();
    assert_eq!(listed[1], json!({"name": "alice", "mechanisms": ["SCRAM-SHA-256", "SCRAM-SHA-512"]}));

    sh("dohle user delete alice").ok();
    assert_eq!(logs_in("new secret"), [false; 2]);
    sh("dohle user delete alice").assert_fails(4, "does not exist");
    sh("dohle user set-password alice").assert_fails(4, "does not exist");
}

#[test]
fn a_file_with_settings_is_replaced_only_by_a_new_password_of_the_same_user() {
    let cluster = Cluster::start(1, &[]);
    let sh = |script: &str| shell(&cluster, 1, script);
    sh("dohle user create other").ok();
    for (format, ca_setting) in [("java", "ssl.truststore.location"), ("librdkafka", "ssl.ca.location")] {
        let write = |command: &str| sh(&format!("dohle user {command} --format {format} --client-properties {format}"));
        let read = || sh(&format!("cat {format}")).ok();
        let created = write(&format!("create {format}-user"));
        assert!(created.err.contains("has no CA yet") && created.err.contains(ca_setting), "{created:?}");

        let original = read();
        write("create third").assert_fails(5, "already exists");
        write("set-password other").assert_fails(5, "does not have the settings of user other");
        assert_eq!(read(), original);
        write(&format!("set-password {format}-user")).ok();
        assert_ne!(read(), original);
    }
    sh("dohle user create third --client-properties missing/file").assert_fails(1, "cannot write missing/file");
    assert!(!sh("dohle user list").ok().contains("third"));
}

#[test]
fn client_properties_log_in_without_the_rights_of_an_administrator() {
    let cluster = locked_node();
    let sh = |script: &str| shell(&cluster, 1, script);
    let created = sh(r#"printf '%s\n' 'a"b\c ü' | dohle user create bob --password-stdin --client-properties bob"#);
    assert_eq!(created.ok(), "created user bob\nwrote bob\n");
    let file = cluster.data_directory(1).with_file_name("bob");
    assert_eq!(std::fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    let as_bob = |command: &str| sh(&format!("DOHLE_DATA_DIR=elsewhere dohle {command} --command-config bob"));
    let reads = ["user list", "acl list", "acl missing", "cluster secure --status"];
    let changes = [
        "user create eve",
        "user set-password admin",
        "user delete admin",
        "acl grant bob --operation all --cluster",
        "acl revoke bob --operation describe --cluster",
        "quota set --user bob producer_byte_rate=1",
        "cluster secure",
    ];
    for command in reads.iter().chain(&changes).chain(&["quota list", "acl check bob --operation alter --cluster"]) {
        as_bob(command).assert_fails(1, "User:bob lacks");
    }
    sh("dohle acl grant bob --operation describe --cluster").ok();
    reads.iter().for_each(|command| drop(as_bob(command).ok()));
    changes.iter().for_each(|command| as_bob(command).assert_fails(1, "User:bob lacks"));
}

#[test]
fn check_names_the_rule_that_decides() {
    let cluster = locked_node();
    let sh = |script: &str| shell(&cluster, 1, script);
    let check = |arguments: &str| {
        let outcome = sh(&format!("dohle acl check {arguments} -o json"));
        let decision: Value = serde_json::from_str(&outcome.out).unwrap();
        assert_eq!(decision["is_allowed"], outcome.code == Some(0), "{outcome:?}");
        (outcome.code == Some(0), decision["rule"]["name"].as_str().unwrap_or("none").to_owned())
    };
    sh("dohle acl grant alice --producer --topic test- --prefix").ok();
    sh("dohle acl deny User:alice --operation write --topic test-pay --host 10.0.0.1").ok();
    sh("dohle acl grant bob --consumer --topic orders --group billing").ok();
    let table = "\
EFFECT  PRINCIPAL  HOST  OPERATION  RESOURCE  PATTERN  NAME
allow   User:bob   *     read       topic     literal  orders
allow   User:bob   *     describe   topic     literal  orders
allow   User:bob   *     read       group     literal  billing
";
    assert_eq!(sh("dohle acl list bob").ok(), table);
    let write = "alice --operation write --topic test-pay";
    assert_eq!(check(write), (true, "test-".into()));
    assert_eq!(check(&format!("{write} --host 10.0.0.1")), (false, "test-pay".into()));
    assert_eq!(check("alice --operation read --topic test-pay"), (false, "none".into()));
    assert_eq!(check("admin --operation alter --cluster"), (true, "none".into()));

    sh("dohle acl revoke alice --operation write --topic test-pay --host 10.0.0.1").assert_fails(4, "none of these");
    sh("dohle acl revoke alice --operation write --topic test-pay --host 10.0.0.1 --deny").ok();
    assert_eq!(check(&format!("{write} --host 10.0.0.1")), (true, "test-".into()));
    sh("dohle acl revoke alice --producer --topic test- --prefix").ok();
    assert_eq!(sh("dohle acl list alice -o json").json(), json!([]));
    sh("dohle acl grant alice --producer --topic a --group b").assert_fails(2, "no operation applies to --group");
}

#[test]
fn acls_that_may_not_have_the_intended_effect_get_a_note() {
    let cluster = Cluster::start(1, &[]);
    let note = |script: &str| shell(&cluster, 1, script).err;
    shell(&cluster, 1, "dohle cluster secure").ok();
    assert!(note("dohle acl grant '*' --operation read --topic t").contains("does not enforce ACLs"));
    shell(&cluster, 1, "dohle cluster secure --enforce-acls --force; dohle user create User:bob").ok();
    assert_eq!(note("dohle acl grant bob --operation read --topic '*'"), "");
    assert!(note("dohle acl grant bbo --operation read --topic t").contains("has no User:bbo"));
    assert!(note("dohle acl grant bob --operation read --topic 'test-*'").contains("use --prefix"));
    assert!(note("dohle acl deny admin --operation read --topic t").contains("no effect on a super user"));
    let quota = shell(&cluster, 1, "dohle quota set --user User:bob producer_byte_rate=1 -o json").json();
    assert_eq!(quota["entity"]["user"], "bob");
}

#[test]
fn suggested_commands_grant_exactly_the_hostile_name_that_a_client_used() {
    if is_missing(&["kcat"]) {
        return;
    }
    let cluster = locked_node();
    let sh = |script: &str| shell(&cluster, 1, script);
    sh("echo secret | dohle user create eve --password-stdin").ok();
    let hostile = "-x'; touch a; $(touch b) `touch c` \"";
    for topic in [hostile, "*", "x\ntouch d"] {
        run(kcat(&cluster, 1, Some(("eve", "secret"))).args(["-L", "-m", "30", "-t", topic]), "").ok();
    }
    let missing = sh("dohle acl missing");
    assert!(missing.err.contains("unsafe names, which -o json shows: 2"), "{missing:?}");
    sh(&missing.ok()).ok();
    let acls = sh("dohle acl list -o json").json();
    let acls = acls.as_array().unwrap();
    assert!(!acls.is_empty() && acls.iter().all(|acl| acl["name"] == hostile), "{acls:?}");
    assert_eq!(sh("ls").ok(), "1\n", "the commands should not have created any file");
    assert_eq!(sh("dohle acl missing").ok(), "");
}

#[test]
fn quotas_are_set_listed_and_removed() {
    let cluster = Cluster::start(1, &[]);
    let sh = |script: &str| shell(&cluster, 1, script);
    sh("dohle quota set --user alice producer_byte_rate=1000 consumer_byte_rate=2000").ok();
    sh("dohle quota set --default-user --client-id batch request_percentage=12.5").ok();
    let table = "\
USER       CLIENT-ID  IP  QUOTA               LIMIT
<default>  batch      -   request_percentage  12.5
alice      -          -   consumer_byte_rate  2000
alice      -          -   producer_byte_rate  1000
";
    assert_eq!(sh("dohle quota list").ok(), table);
    let remaining = sh("dohle quota unset --user alice producer_byte_rate -o json").json();
    assert_eq!(remaining["limits"], json!({"consumer_byte_rate": 2000.0}));
    sh("dohle quota set --user alice speed=1").assert_fails(2, "unknown quota");
    sh("dohle quota set --user alice producer_byte_rate=-1").assert_fails(2, "producer_byte_rate");
    sh("dohle quota set producer_byte_rate=1").assert_fails(2, "--user");
}
