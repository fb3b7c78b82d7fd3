//! Tests that a name gives no more than its origin justifies: reserved names, the end of sessions, and dead letters.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use bytes::Bytes;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_configs::{AlterConfigsRequest, AlterConfigsResource, AlterableConfig};
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use dohle::kafka_wire::messages::sasl_handshake::SaslHandshakeRequest;
use dohle::metadata::users::ScramMechanism;
use dohle::security::scram::salt_password;
use dohle::tls::client_config;
use tempfile::TempDir;

use super::admin::{TestNode, get};
use super::certificates::TestCa;
use super::commands::{run, shell};
use super::peers::refusal;
use super::quotas::wait_for_first_quota;
use super::sasl::{ALL_PASSWORD_MECHANISMS, Node, assert_closed, bearer, fetch, is_served, key_set, token_for};
use super::tls::{TlsClient, trusting};
use crate::cluster::{Cluster, free_address};
use crate::kafka_api::admin::{SET, alter, change, create, topic_on};
use crate::kafka_api::share_groups::{self, REJECT, Worker, start_offset_and_lag};
use crate::kafka_api::wire::WireClient;
use crate::process::{DOHLE, Server, TIMEOUT, poll_until, with_timeout};

pub(super) const GROUP_RESOURCE: i8 = 32;
pub(super) const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
pub(super) const COPY_RECORDS: &str = "errors.deadletterqueue.copy.record.enable";
pub(super) const WRITE_DEAD_LETTERS: &str = "ANONYMOUS --operation write --topic dlq.jobs";

#[test]
fn a_token_with_a_reserved_name_is_accepted_only_if_super_users_lists_it() {
    for (listed, is_admin_accepted) in [("super.users=User:root", false), ("super.users=User:admin", true)] {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join("keys.json"), key_set(1)).unwrap();
        let keys = "sasl.oauthbearer.jwks.endpoint.url=file://{dir}/keys.json";
        let registry = free_address();
        let listen = format!("dohle.schema.registry.listen={registry}");
        let settings = ["dohle.secure=true", "sasl.enabled.mechanisms=OAUTHBEARER", keys, listed, &listen];
        let node = TestNode::start_with_log_level(dir, &settings, "info");
        let config = trusting(&node.read("data/ca.pem"));

        let names = [("alice", true), ("admin", is_admin_accepted), ("local-operator", false), ("ANONYMOUS", false)];
        for (name, is_accepted) in names {
            let token = token_for(name, 1, 3_600_000);
            let mut client = TlsClient::connect(&node.kafka, &config);
            client.call(1, &SaslHandshakeRequest { mechanism: "OAUTHBEARER".into() }).unwrap();
            let code = client.authenticate(bearer(&token)).unwrap().error_code;
            assert_eq!(!code.is_error(), is_accepted, "{name} on the Kafka port, with {listed}");
            let (status, _) = node.get("/metrics", &format!("Bearer {token}"));
            assert_eq!(status != 401, is_accepted, "{name} on the admin port, with {listed}");
            let (status, _) = get(&registry, "/schemas/types", &format!("Bearer {token}"));
            assert_eq!(status != 401, is_accepted, "{name} on the registry port, with {listed}");
        }
    }
}

#[test]
fn securing_a_cluster_ends_the_sessions_of_a_planted_admin_and_of_its_certificate() {
    let dir = TempDir::new().unwrap();
    let ca = TestCa::new("Test CA");
    let trusted = ca.write(&dir.path().join("ca.pem"));
    let broker = ca.issue("broker").write(&dir.path().join("broker.pem"));
    let [sasl, ssl, admin] = [(); 3].map(|()| free_address());
    let mut command = Command::new(DOHLE);
    command.args(["server", "--log", "json", "--peer-listen", &free_address(), "--admin-listen", &admin]);
    command.args(["--listen", &format!("SASL_SSL://{sasl},SSL://{ssl}")]);
    for setting in [
        format!("listener.name.sasl_ssl.ssl.keystore.location={broker}"),
        format!("listener.name.ssl.ssl.keystore.location={broker}"),
        format!("listener.name.ssl.ssl.truststore.location={trusted}"),
        "listener.name.ssl.ssl.client.auth=required".to_owned(),
        "ssl.principal.mapping.rules=RULE:^.*CN=([^,]*).*$/$1/".to_owned(),
    ] {
        command.args(["--set", &setting]);
    }
    let data = dir.path().join("data");
    let mut server = Server::start("the server", command.arg("--data-dir").arg(&data));
    server.wait_for_event("node.ready");
    let cli = |arguments: &str, input| {
        let mut command = with_timeout(DOHLE);
        command.env("DOHLE_ADMIN", &admin).env("DOHLE_DATA_DIR", &data).args(arguments.split(' '));
        run(&mut command, input)
    };

    let connect_as = |name: &str| {
        let store = ca.issue(name).write(&dir.path().join("client.pem"));
        let properties = [("ssl.truststore.location", trusted.clone()), ("ssl.keystore.location", store)];
        let properties = BTreeMap::from(properties.map(|(key, value)| (key.to_owned(), value)));
        TlsClient::connect(&ssl, &client_config(&dohle::host::world(), &properties).unwrap())
    };
    cli("user create admin --password-stdin", "planted").ok();
    let mut planted = TlsClient::connect(&sasl, &trusting(&ca.pem()));
    assert_eq!(planted.log_in("admin", "planted").unwrap(), ErrorCode::None);
    let mut sessions = [planted, connect_as("admin"), connect_as("alice")];
    assert!(sessions.iter_mut().all(|session| session.describe_topic("t").is_ok()), "the cluster is still open");

    let secured = cli("cluster secure --enforce-acls --force", "");
    assert!(secured.err.contains("check these users:\nadmin ("), "{secured:?}");
    secured.ok();
    assert!(sessions.iter_mut().all(|session| session.describe_topic("t").is_err()), "a session has survived");
    assert!(connect_as("admin").describe_topic("t").is_err(), "the name should be reserved now");
    assert_eq!(connect_as("alice").describe_topic("t").unwrap().error_code, ErrorCode::TopicAuthorizationFailed);
}

#[test]
fn a_new_password_or_a_deletion_ends_idle_and_waiting_sessions() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    let topic = node.create_topic();
    let [mut changing, idle, mut waiting] = [(); 3].map(|()| node.log_in("alice"));
    let mut other = node.log_in("bob");
    waiting.send(17, &fetch(topic, 2 * TIMEOUT));

    let upsertion = ScramCredentialUpsertion {
        name: "alice".into(),
        mechanism: 1,
        iterations: 4096,
        salt: Bytes::from_static(b"salt"),
        salted_password: salt_password(ScramMechanism::Sha256, "new", b"salt", 4096).into(),
        ..Default::default()
    };
    let request = AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() };
    assert_eq!(changing.call_latest(&request).results[0].error_code, ErrorCode::None, "it should learn the result");
    assert!(!is_served(&mut changing));
    assert_closed(idle);
    assert_closed(waiting);
    assert!(is_served(&mut other));

    let deletions = vec![ScramCredentialDeletion { name: "bob".into(), mechanism: 1, ..Default::default() }];
    node.alter_users(&AlterUserScramCredentialsRequest { deletions, ..Default::default() });
    assert_closed(other);
}

#[test]
fn a_restart_with_secure_lists_the_users_and_acls_of_the_open_cluster() {
    let mut cluster = Cluster::start(1, &[]);
    shell(&cluster, 1, "dohle user create admin; dohle acl grant mallory --operation all --group backdoor").ok();
    cluster.stop(1);
    let error = refusal(&cluster.data_directory(1), &["--secure"]);
    assert!(error.contains("user admin") && error.contains("backdoor"), "{error}");
}

/// Starts a node with a queue of ten records. Its anonymous clients may do everything that no ACL mentions.
fn start_queue(more: &[&str]) -> Cluster {
    let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    share_groups::start(1, &[&[authorizer, "allow.everyone.if.no.acl.found=true"], more].concat())
}

fn set_as_anonymous(cluster: &Cluster, key: &str, value: &str) -> ErrorCode {
    let change = change(GROUP_RESOURCE, "workers", &[(key, SET, Some(value))]);
    alter(&mut WireClient::connect(cluster.kafka(1)), vec![change])[0]
}

/// Rejects the records from offset `first` on, and returns the reason why their dead letters are delayed.
fn reject_and_wait_for_delay(cluster: &mut Cluster, worker: &mut Worker, first: i64) -> String {
    assert_eq!(worker.acknowledge(first, &[REJECT, REJECT]), ErrorCode::None);
    let reason = cluster.wait_for_event(1, "share.dead_letters_delayed")["reason"].to_string();
    assert_eq!(start_offset_and_lag(cluster.kafka(1), "workers", "jobs").0, first, "the records should stay pending");
    reason
}

pub(super) fn wait_for_dead_letters(cluster: &Cluster, count: usize) {
    let finished = || start_offset_and_lag(cluster.kafka(1), "workers", "jobs").0;
    poll_until("the records are finished", finished, |start| *start == count as i64);
    assert_eq!(shell(cluster, 1, "dohle topic consume dlq.jobs").ok().lines().count(), count);
}

#[test]
fn dead_letters_need_the_write_permission_of_the_user_who_chose_their_topic() {
    let mut cluster = start_queue(&[]);
    shell(&cluster, 1, "dohle topic create dlq.jobs -c errors.deadletterqueue.group.enable=true").ok();
    shell(&cluster, 1, "dohle acl grant alice --operation write --topic dlq.jobs").ok();
    assert_eq!(set_as_anonymous(&cluster, DEAD_LETTER_TOPIC, " dlq.jobs"), ErrorCode::TopicAuthorizationFailed);
    shell(&cluster, 1, &format!("dohle acl grant {WRITE_DEAD_LETTERS}")).ok();
    assert_eq!(set_as_anonymous(&cluster, DEAD_LETTER_TOPIC, "dlq.jobs"), ErrorCode::None);
    for key in ["dohle.dead.letter.writer", "dohle.dead.letter.copier"] {
        assert_eq!(set_as_anonymous(&cluster, key, "locked operator ::1 \"admin\""), ErrorCode::InvalidConfig);
    }

    shell(&cluster, 1, &format!("dohle acl revoke {WRITE_DEAD_LETTERS}")).ok();
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(2).len(), 2);
    let reason = reject_and_wait_for_delay(&mut cluster, &mut worker, 0);
    assert!(reason.contains("User:ANONYMOUS") && reason.contains("Write"), "{reason}");
    shell(&cluster, 1, &format!("dohle acl deny {WRITE_DEAD_LETTERS}; dohle acl grant {WRITE_DEAD_LETTERS}")).ok();
    let explanation = shell(&cluster, 1, "dohle explain group workers").out;
    assert!(explanation.contains("lacks the Write permission"), "a DENY should override the grant: {explanation}");
    assert_eq!(shell(&cluster, 1, "dohle topic consume dlq.jobs").ok(), "");
    shell(&cluster, 1, &format!("dohle acl revoke {WRITE_DEAD_LETTERS} --deny")).ok();
    wait_for_dead_letters(&cluster, 2);
}

#[test]
fn the_admin_port_sets_a_dead_letter_topic_only_for_a_user_who_may_write_to_it() {
    let cluster = Cluster::start(1, &[]);
    let sh = |script: &str| shell(&cluster, 1, script);
    sh("dohle cluster secure --enforce-acls --force; dohle user create alice --client-properties alice.conf").ok();
    sh("dohle acl grant alice --operation all --group workers").ok();
    let set = format!("dohle config set --group workers {DEAD_LETTER_TOPIC}=dlq.jobs --command-config alice.conf");
    let denied = sh(&set);
    assert!(denied.err.contains("User:alice lacks the Write permission on topic dlq.jobs"), "{denied:?}");
    sh("dohle acl grant alice --operation write --topic dlq.jobs").ok();
    sh(&set).ok();
}

#[test]
fn a_dead_letter_topic_from_the_open_cluster_loses_the_permissions_of_whoever_chose_it() {
    let cluster = share_groups::start(1, &[]);
    let sh = |script: &str| shell(&cluster, 1, script).ok();
    sh("dohle topic create dlq.jobs -c errors.deadletterqueue.group.enable=true");
    sh(&format!("dohle config set --group workers {DEAD_LETTER_TOPIC}=dlq.jobs; dohle cluster secure"));
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(2).len(), 2);
    assert_eq!(worker.acknowledge(0, &[REJECT, REJECT]), ErrorCode::None);

    // An audit lets the dead letters through, and reports that they would be denied.
    wait_for_dead_letters(&cluster, 2);
    let status = sh("dohle cluster secure --status -o json");
    assert!(status.contains("dlq.jobs"), "{status}");
}

#[test]
fn a_dead_letter_topic_is_created_only_for_a_user_who_may_create_it() {
    let mut cluster = start_queue(&["errors.deadletterqueue.auto.create.topics.enable=true"]);
    shell(&cluster, 1, &format!("dohle acl grant {WRITE_DEAD_LETTERS}")).ok();
    assert_eq!(set_as_anonymous(&cluster, DEAD_LETTER_TOPIC, "dlq.jobs"), ErrorCode::None);
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(2).len(), 2);

    // This ACL ends everyone else's default access to the cluster.
    shell(&cluster, 1, "dohle acl grant alice --operation create --cluster").ok();
    let reason = reject_and_wait_for_delay(&mut cluster, &mut worker, 0);
    assert!(reason.contains("Create"), "{reason}");
    shell(&cluster, 1, "dohle acl grant ANONYMOUS --operation create --topic dlq.jobs").ok();
    wait_for_dead_letters(&cluster, 2);

    let audit_dir = cluster.data_directory(1).join("audit");
    super::audit::wait_for(&audit_dir, "User:ANONYMOUS local change AutoCreateTopics TOPIC:dlq.jobs ok");
}

#[test]
fn dead_letters_wait_for_the_produce_quota_of_the_user_who_chose_their_topic() {
    let mut cluster = start_queue(&[]);
    shell(&cluster, 1, "dohle topic create dlq.jobs -c errors.deadletterqueue.group.enable=true").ok();
    shell(&cluster, 1, "dohle quota set --user ANONYMOUS producer_byte_rate=1").ok();
    wait_for_first_quota(cluster.admin(1));
    assert_eq!(set_as_anonymous(&cluster, DEAD_LETTER_TOPIC, "dlq.jobs"), ErrorCode::None);
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(4).len(), 4);

    // A quota is charged after the fact, so the first batch is written at once.
    assert_eq!(worker.acknowledge(0, &[REJECT, REJECT]), ErrorCode::None);
    wait_for_dead_letters(&cluster, 2);
    let reason = reject_and_wait_for_delay(&mut cluster, &mut worker, 2);
    assert!(reason.contains("producer_byte_rate"), "{reason}");
    shell(&cluster, 1, "dohle quota unset --user ANONYMOUS producer_byte_rate").ok();
    wait_for_dead_letters(&cluster, 4);
}

#[test]
fn dead_letter_topics_of_groups_with_long_names_cannot_prevent_locking() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    // Together, the names exceed the size of one batch of metadata records.
    for first in (0..520).step_by(10) {
        let set =
            |number| change(GROUP_RESOURCE, &format!("{number:032767}"), &[(DEAD_LETTER_TOPIC, SET, Some("dlq.a"))]);
        assert_eq!(alter(&mut wire, (first..first + 10).map(set).collect()), [ErrorCode::None; 10]);
    }
    shell(&cluster, 1, "dohle cluster secure --enforce-acls --force").ok();
}

/// Starts a queue with the topic `dlq.jobs`, to which only the user `alice` and the operator may write.
pub(super) fn start_queue_with_protected_topic() -> Cluster {
    let cluster = start_queue(&[]);
    shell(&cluster, 1, "dohle topic create dlq.jobs -c errors.deadletterqueue.group.enable=true").ok();
    shell(&cluster, 1, "dohle acl grant alice --operation write --topic dlq.jobs").ok();
    cluster
}

#[test]
fn copying_records_needs_the_write_permission_of_the_user_who_turned_it_on() {
    let mut cluster = start_queue_with_protected_topic();
    shell(&cluster, 1, &format!("dohle config set --group workers {DEAD_LETTER_TOPIC}=dlq.jobs")).ok();
    assert_eq!(set_as_anonymous(&cluster, COPY_RECORDS, "true"), ErrorCode::TopicAuthorizationFailed);
    assert_eq!(set_as_anonymous(&cluster, COPY_RECORDS, " TRUE"), ErrorCode::TopicAuthorizationFailed);
    assert_eq!(set_as_anonymous(&cluster, COPY_RECORDS, "false"), ErrorCode::None);
    assert_eq!(set_as_anonymous(&cluster, "share.delivery.count.limit", "3"), ErrorCode::None);

    let configs = [(DEAD_LETTER_TOPIC, "dlq.jobs"), (COPY_RECORDS, "true")].map(|(name, value)| AlterableConfig {
        name: name.into(),
        value: Some(value.into()),
        ..Default::default()
    });
    let resource = AlterConfigsResource {
        resource_type: GROUP_RESOURCE,
        resource_name: "workers".into(),
        configs: configs.into(),
        ..Default::default()
    };
    let legacy = AlterConfigsRequest { resources: vec![resource], ..Default::default() };
    let response = WireClient::connect(cluster.kafka(1)).call_latest(&legacy);
    assert_eq!(response.responses[0].error_code, ErrorCode::TopicAuthorizationFailed);

    shell(&cluster, 1, &format!("dohle acl grant {WRITE_DEAD_LETTERS}")).ok();
    assert_eq!(set_as_anonymous(&cluster, COPY_RECORDS, "true"), ErrorCode::None);
    shell(&cluster, 1, &format!("dohle acl revoke {WRITE_DEAD_LETTERS}")).ok();
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(2).len(), 2);
    let reason = reject_and_wait_for_delay(&mut cluster, &mut worker, 0);
    assert!(reason.contains("User:ANONYMOUS") && reason.contains(COPY_RECORDS), "{reason}");
}

#[test]
fn an_operator_who_turns_off_copying_does_not_become_the_writer() {
    let mut cluster = start_queue_with_protected_topic();
    shell(&cluster, 1, &format!("dohle acl grant {WRITE_DEAD_LETTERS}")).ok();
    assert_eq!(set_as_anonymous(&cluster, DEAD_LETTER_TOPIC, "dlq.jobs"), ErrorCode::None);
    assert_eq!(set_as_anonymous(&cluster, COPY_RECORDS, "true"), ErrorCode::None);
    shell(&cluster, 1, &format!("dohle acl revoke {WRITE_DEAD_LETTERS}")).ok();
    shell(&cluster, 1, &format!("dohle config set --group workers {COPY_RECORDS}=false")).ok();

    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(2).len(), 2);
    let reason = reject_and_wait_for_delay(&mut cluster, &mut worker, 0);
    assert!(reason.contains("User:ANONYMOUS") && reason.contains(DEAD_LETTER_TOPIC), "{reason}");
    shell(&cluster, 1, &format!("dohle config set --group workers {DEAD_LETTER_TOPIC}=dlq.jobs")).ok();
    wait_for_dead_letters(&cluster, 2);
}

#[test]
fn copying_that_was_enabled_before_the_topic_was_set_needs_the_write_permission_too() {
    let mut cluster = start_queue_with_protected_topic();
    assert_eq!(set_as_anonymous(&cluster, COPY_RECORDS, "true"), ErrorCode::None);
    let set = shell(&cluster, 1, &format!("dohle config set --group workers {DEAD_LETTER_TOPIC}=dlq.jobs"));
    assert!(set.err.contains("dead letters will wait"), "{set:?}");
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(2).len(), 2);
    let reason = reject_and_wait_for_delay(&mut cluster, &mut worker, 0);
    assert!(reason.contains("User:ANONYMOUS") && reason.contains(COPY_RECORDS), "{reason}");
    shell(&cluster, 1, &format!("dohle config set --group workers {COPY_RECORDS}=true")).ok();
    wait_for_dead_letters(&cluster, 2);
}

#[test]
fn explaining_a_group_names_the_permission_that_its_dead_letters_lack_after_locking() {
    let cluster = share_groups::start(1, &[]);
    let sh = |script: &str| shell(&cluster, 1, script).ok();
    let set = format!("dohle config set --group workers {DEAD_LETTER_TOPIC}=dlq.jobs");
    sh("dohle topic create dlq.jobs -c errors.deadletterqueue.group.enable=true");
    sh(&set);
    drop(Worker::join(&cluster, 1, "worker"));
    sh("dohle cluster secure --enforce-acls --force");

    let explanation = sh("dohle explain group workers");
    let reason = "wait, because User:ANONYMOUS lacks the Write permission on topic dlq.jobs";
    assert!(explanation.contains(reason) && explanation.contains(DEAD_LETTER_TOPIC), "{explanation}");
    let status = sh("dohle cluster secure --status -o json");
    assert!(!status.contains("dlq.jobs"), "an explanation should not count as a denial: {status}");
    sh(&set);
    assert!(!sh("dohle explain group workers").contains("dead letters wait"));
}

#[test]
fn failed_attempts_to_write_dead_letters_use_no_quota() {
    let mut cluster = share_groups::start(3, &[]);
    let source = share_groups::leader(&cluster, 1);
    let follower = if source == 2 { 3 } else { 2 };
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic_on("dlq.jobs", &[1, follower as i32])], false);
    shell(
        &cluster,
        1,
        "dohle config set --topic dlq.jobs errors.deadletterqueue.group.enable=true min.insync.replicas=2",
    )
    .ok();
    assert_eq!(set_as_anonymous(&cluster, DEAD_LETTER_TOPIC, "dlq.jobs"), ErrorCode::None);
    shell(&cluster, source, "dohle quota set --user ANONYMOUS producer_byte_rate=1").ok();
    wait_for_first_quota(cluster.admin(source));
    let mut worker = Worker::join(&cluster, source, "worker");
    assert_eq!(worker.fetch(2).len(), 2);
    cluster.stop(follower);
    let mut wire = WireClient::connect(cluster.kafka(1));
    poll_until("the follower has left the ISR", || wire.partition("dlq.jobs").isr_nodes, |isr| *isr == [1]);
    assert_eq!(worker.acknowledge(0, &[REJECT, REJECT]), ErrorCode::None);
    let events = cluster.events_until(source, "share.dead_letters_delayed");
    // One batch would exceed the quota, which the broker would log before the failure.
    assert!(events.iter().all(|event| event["event"] != "kafka.client_throttled"), "{events:?}");

    shell(&cluster, 1, "dohle config set --topic dlq.jobs min.insync.replicas=1").ok();
    wait_for_dead_letters(&cluster, 2);
}
