//! Tests that no authority outlasts a DENY, a lock or a revocation, and that admin requests take bounded memory.

use std::fs;
use std::io::{Read, Write};

use dohle::grpc::admin::clients_client::ClientsClient;
use dohle::grpc::admin::records_client::RecordsClient;
use dohle::grpc::admin::topics_client::TopicsClient;
use dohle::grpc::admin::{ListTopicsRequest, MeasureClientsRequest, ProduceRecordsRequest, TopicRecord};
use dohle::grpc::peer::RelayAccess;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use dohle::kafka_wire::messages::incremental_alter_configs::IncrementalAlterConfigsRequest;
use futures_util::FutureExt;
use tempfile::TempDir;
use tonic::Code;

use super::admin::{TestNode, request};
use super::commands::shell;
use super::peers::{OPEN_CLIENTS, SECRET_FILE, Secret};
use super::principal::{
    COPY_RECORDS, DEAD_LETTER_TOPIC, GROUP_RESOURCE, WRITE_DEAD_LETTERS, start_queue_with_protected_topic,
    wait_for_dead_letters,
};
use super::relay::{connect_as, learn_identity};
use super::tls::{TlsClient, trusting};
use crate::cluster::Cluster;
use crate::kafka_api::admin::{SET, change};
use crate::kafka_api::share_groups::{REJECT, Worker, start_offset_and_lag};
use crate::kafka_api::wire::{WireClient, framed};
use crate::process::poll_until;

fn start_locked_node() -> TestNode {
    TestNode::start_with_log_level(TempDir::new().unwrap(), &["dohle.secure=true"], "info")
}

#[test]
fn a_member_that_is_denied_the_dead_letter_topic_can_neither_acquire_nor_reject_records() {
    let cluster = start_queue_with_protected_topic();
    let sh = |script: &str| shell(&cluster, 1, script).ok();
    sh(&format!("dohle config set --group workers {DEAD_LETTER_TOPIC}=dlq.jobs {COPY_RECORDS}=true"));

    // A member needs no grant on the topic.
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(4).len(), 4);
    assert_eq!(worker.acknowledge(0, &[REJECT, REJECT]), ErrorCode::None);
    wait_for_dead_letters(&cluster, 2);

    sh(&format!("dohle acl deny {WRITE_DEAD_LETTERS}"));
    assert!(worker.acknowledge(2, &[REJECT, REJECT]).is_error());
    assert_eq!(Worker::join(&cluster, 1, "other").fetch_error(), ErrorCode::GroupAuthorizationFailed);
    assert_eq!(start_offset_and_lag(cluster.kafka(1), "workers", "jobs").0, 2);

    sh(&format!("dohle acl revoke {WRITE_DEAD_LETTERS} --deny"));
    assert!(!Worker::join(&cluster, 1, "third").fetch(1).is_empty());
}

#[test]
fn a_dead_letter_writer_that_was_forged_on_an_open_peer_port_ends_when_settings_lock_the_node() {
    let mut cluster = start_queue_with_protected_topic();
    let identity = learn_identity(&cluster);
    let mut intruder = connect_as(&cluster, &identity, "10.0.0.1:1", "local-operator", RelayAccess::Token).unwrap();
    let resources = vec![change(GROUP_RESOURCE, "workers", &[(DEAD_LETTER_TOPIC, SET, Some("dlq.jobs"))])];
    intruder.write_all(&framed(1, 1, &IncrementalAlterConfigsRequest { resources, ..Default::default() })).unwrap();
    intruder.read_exact(&mut [0; 4]).unwrap();

    cluster.stop(1);
    Secret::create().copy_to(&cluster.data_directory(1), "shared.secret");
    cluster.configure(1, &[SECRET_FILE, OPEN_CLIENTS]);
    cluster.launch(1);
    cluster.wait_ready(1);

    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(2).len(), 2);
    assert_eq!(worker.acknowledge(0, &[REJECT, REJECT]), ErrorCode::None);
    let explanation = shell(&cluster, 1, "dohle explain group workers").out;
    assert!(explanation.contains("User:ANONYMOUS lacks the Write permission"), "{explanation}");
    assert_eq!(shell(&cluster, 1, "dohle topic consume dlq.jobs").ok(), "");

    shell(&cluster, 1, &format!("dohle config set --group workers {DEAD_LETTER_TOPIC}=dlq.jobs")).ok();
    wait_for_dead_letters(&cluster, 2);
}

#[test]
fn enforcing_acls_ends_the_sessions_of_the_audit() {
    let cluster = Cluster::start(1, &[]);
    shell(&cluster, 1, "dohle cluster secure; echo secret | dohle user create alice --password-stdin").ok();
    let config = trusting(&fs::read_to_string(cluster.data_directory(1).join("ca.pem")).unwrap());
    let log_in = || {
        let mut session = TlsClient::connect(cluster.kafka(1), &config);
        assert_eq!(session.log_in("alice", "secret").unwrap(), ErrorCode::None);
        session
    };
    let mut session = log_in();
    shell(&cluster, 1, "dohle cluster secure --require-tls --force").ok();
    assert!(session.describe_topic("t").is_ok());

    shell(&cluster, 1, "dohle cluster secure --enforce-acls --force").ok();
    assert!(session.describe_topic("t").is_err(), "the session has survived");
    assert_eq!(log_in().describe_topic("t").unwrap().error_code, ErrorCode::TopicAuthorizationFailed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_password_or_a_deletion_cancels_a_running_admin_request() {
    let node = start_locked_node();
    for (user, revocation) in [("alice", "user set-password alice"), ("bob", "user delete bob")] {
        let login = node.create_user(user);
        node.as_operator(&format!("acl grant {user} --operation describe --cluster"));
        let channel = node.channel().await;
        let mut clients = ClientsClient::new(channel.clone());
        let message = request(MeasureClientsRequest { duration_ms: 10_000, limit: 1 }, &login);
        let mut measurement = Box::pin(clients.measure(message));
        assert!(measurement.as_mut().now_or_never().is_none());

        // The requests of one connection log in one after the other, so the measurement has been admitted after this.
        TopicsClient::new(channel).list(request(ListTopicsRequest::default(), &login)).await.unwrap();
        node.as_operator(revocation);
        assert_eq!(measurement.await.unwrap_err().code(), Code::Unauthenticated, "after {revocation}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_very_many_empty_items_is_not_decoded() {
    let node = start_locked_node();
    let stranger = node.create_user("stranger");
    let records = vec![TopicRecord::default(); 300_000];
    let message = ProduceRecordsRequest { topic: "orders".into(), records, ..Default::default() };
    let status = RecordsClient::new(node.channel().await).produce(request(message, &stranger)).await.unwrap_err();
    assert!(status.code() == Code::ResourceExhausted && status.message().contains("too many items"), "{status}");
}

/// A request to measure clients, with a field that the node ignores.
#[derive(prost::Message)]
struct PaddedMeasurement {
    #[prost(uint32, tag = "1")]
    duration_ms: u32,
    #[prost(bytes = "vec", tag = "1000")]
    padding: Vec<u8>,
}

#[tokio::test(flavor = "multi_thread")]
async fn the_body_of_a_running_request_counts_against_the_limit_until_the_request_ends() {
    const PADDING_BYTES: usize = 100_000;
    let node = start_locked_node();
    let eve = node.create_user("eve");
    node.as_operator("acl grant eve --operation describe --cluster");
    let mut client = tonic::client::Grpc::new(node.channel().await);
    let login = eve.clone();
    let measurements = tokio::spawn(async move {
        loop {
            client.ready().await.unwrap();
            let message = request(PaddedMeasurement { duration_ms: 10_000, padding: vec![0; PADDING_BYTES] }, &login);
            let codec = tonic_prost::ProstCodec::<_, ()>::default();
            client.unary(message, "/dohle.admin.v1.Clients/Measure".parse().unwrap(), codec).await.unwrap();
        }
    });

    let charged_bytes = || {
        let (_, metrics) = node.get("/metrics", &eve);
        let prefix = "dohle_shared_resource_used{resource=\"admin_request_bytes\"} ";
        metrics.lines().find_map(|line| line.strip_prefix(prefix)?.parse::<usize>().ok()).unwrap_or(0)
    };
    poll_until("the request is charged", charged_bytes, |bytes| *bytes >= PADDING_BYTES);
    measurements.abort();
    poll_until("the charge is released", charged_bytes, |bytes| *bytes == 0);
}

#[test]
fn a_transaction_that_lists_a_partition_many_times_gets_one_result_for_it() {
    let cluster = Cluster::start(1, &[]);
    let topic = |name: &str, partitions: &[i32]| AddPartitionsToTxnTopic {
        name: name.into(),
        partitions: partitions.to_vec(),
        ..Default::default()
    };
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "checkout".into(),
        v3_and_below_topics: vec![topic("a", &[1, 0, 1]), topic("b", &[0; 1_000]), topic("a", &[0, 2])],
        ..Default::default()
    };
    let topics = WireClient::connect(cluster.kafka(1)).call(3, &request).results_by_topic_v3_and_below;
    let counts: Vec<_> = topics.iter().map(|topic| (&*topic.name, topic.results_by_partition.len())).collect();
    assert_eq!(counts, [("a", 3), ("b", 1)]);
}
