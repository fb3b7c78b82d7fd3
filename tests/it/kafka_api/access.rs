//! Tests that every API checks authorization, and either rejects an unauthorized client or hides all resources from it.
//!
//! One broker listens on two Kafka ports. Anonymous clients are super users on one. The other enforces the ACLs, and
//! receives requests recorded from real clients. A new API must either appear in those recordings or be called here.

use std::collections::BTreeSet;

use dohle::config::listener::Protocol;
use dohle::config::problem::has_errors;
use dohle::config::{NodeConfig, RawSetting};
use dohle::host;
use dohle::kafka_wire::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use dohle::kafka_wire::messages::add_raft_voter::AddRaftVoterRequest;
use dohle::kafka_wire::messages::alter_client_quotas::{AlterClientQuotasRequest, EntryData};
use dohle::kafka_wire::messages::alter_configs::{AlterConfigsRequest, AlterConfigsResource};
use dohle::kafka_wire::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion,
};
use dohle::kafka_wire::messages::api_versions::ApiVersionsRequest;
use dohle::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::kafka_wire::messages::create_acls::{AclCreation, CreateAclsRequest};
use dohle::kafka_wire::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::list_transactions::ListTransactionsRequest;
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::offset_delete::{OffsetDeleteRequest, OffsetDeleteRequestTopic};
use dohle::kafka_wire::messages::offset_fetch::OffsetFetchRequest;
use dohle::kafka_wire::messages::remove_raft_voter::RemoveRaftVoterRequest;
use dohle::kafka_wire::messages::streams_group_describe::StreamsGroupDescribeRequest;
use dohle::kafka_wire::messages::streams_group_heartbeat::StreamsGroupHeartbeatRequest;
use dohle::kafka_wire::messages::update_features::UpdateFeaturesRequest;
use dohle::kafka_wire::{ApiKey, ErrorCode, RequestHeader};
use dohle::metadata::acls::{Effect, Operation, ResourceType};
use dohle::node::RunningNode;
use dohle::server::kafka::listener::{BoundListener, KafkaPort};
use dohle::server::security::NodeSecurity;
use tempfile::TempDir;
use tokio::runtime::Builder;

use super::admin::{create, topic};
use super::coordinators::{TRANSACTION, find_coordinator, group_coordinator};
use super::wire::WireClient;
use crate::process::poll_until;
use crate::wire_frames::{format_response, recorded_frame, recorded_requests};

/// The name of the test's topic, group and transactional id. It must not appear in a response to a denied client.
const SECRET: &str = "secret";

/// The APIs that never return an authorization error. ApiVersions and DescribeCluster return public information,
/// ListGroups and ListTransactions omit the resources that the client may not see, and SASL precedes authorization.
const NEVER_REJECTED: [ApiKey; 6] = [
    ApiKey::ListGroups,
    ApiKey::SaslHandshake,
    ApiKey::ApiVersions,
    ApiKey::SaslAuthenticate,
    ApiKey::DescribeCluster,
    ApiKey::ListTransactions,
];

#[test]
fn unauthorized_client_is_rejected_by_every_api_and_sees_nothing() {
    let (_running, [_, closed]) = node_with_secrets(&[]);

    let mut rejected = BTreeSet::new();
    let mut check = |api, response: &str| {
        assert!(!response.contains(SECRET), "{api} leaked a resource name: {response}");
        if response.contains("AuthorizationFailed") {
            rejected.insert(api);
        }
    };
    for request in recorded_requests() {
        let Ok((header, _)) = RequestHeader::decode(request.clone()) else { continue };
        let mut wire = WireClient::connect(&closed);
        wire.send_frame(&request).unwrap();
        if let Some(response) = wire.receive() {
            check(header.api, &format_response(&header, response));
        }
    }
    let mut wire = WireClient::connect(&closed);
    let resources = vec![AlterConfigsResource { resource_type: 2, resource_name: "t".into(), ..Default::default() }];
    let alter = AlterConfigsRequest { resources, ..Default::default() };
    check(ApiKey::AlterConfigs, &format!("{:?}", wire.call_latest(&alter)));
    check(ApiKey::AddOffsetsToTxn, &format!("{:?}", wire.call_latest(&AddOffsetsToTxnRequest::default())));
    check(ApiKey::UpdateFeatures, &format!("{:?}", wire.call_latest(&UpdateFeaturesRequest::default())));
    check(ApiKey::AddRaftVoter, &format!("{:?}", wire.call_latest(&AddRaftVoterRequest::default())));
    check(ApiKey::RemoveRaftVoter, &format!("{:?}", wire.call_latest(&RemoveRaftVoterRequest::default())));
    let acls = CreateAclsRequest { creations: vec![allow_all(ResourceType::Topic)], ..Default::default() };
    check(ApiKey::CreateAcls, &format!("{:?}", wire.call_latest(&acls)));
    let acls = DeleteAclsRequest { filters: vec![DeleteAclsFilter::default()], ..Default::default() };
    check(ApiKey::DeleteAcls, &format!("{:?}", wire.call_latest(&acls)));
    let quotas = AlterClientQuotasRequest { entries: vec![EntryData::default()], ..Default::default() };
    check(ApiKey::AlterClientQuotas, &format!("{:?}", wire.call_latest(&quotas)));
    let deletions = vec![ScramCredentialDeletion::default()];
    let users = AlterUserScramCredentialsRequest { deletions, ..Default::default() };
    check(ApiKey::AlterUserScramCredentials, &format!("{:?}", wire.call_latest(&users)));
    let topics = vec![AlterReplicaLogDirTopic { partitions: vec![0], ..Default::default() }];
    let dirs = vec![AlterReplicaLogDir { topics, ..Default::default() }];
    let moves = AlterReplicaLogDirsRequest { dirs, ..Default::default() };
    check(ApiKey::AlterReplicaLogDirs, &format!("{:?}", wire.call_latest(&moves)));
    check(ApiKey::StreamsGroupHeartbeat, &format!("{:?}", wire.call_latest(&StreamsGroupHeartbeatRequest::default())));
    let describe = StreamsGroupDescribeRequest { group_ids: vec!["g".into()], ..Default::default() };
    check(ApiKey::StreamsGroupDescribe, &format!("{:?}", wire.call_latest(&describe)));

    let not_rejected: Vec<_> = supported_apis(&mut wire).into_iter().filter(|api| !rejected.contains(api)).collect();
    assert_eq!(not_rejected, NEVER_REJECTED, "these APIs do not check authorization, or this test does not call them");
}

const ALL_BUT_TOPICS: &[ResourceType] = &[ResourceType::Group, ResourceType::TransactionalId, ResourceType::Cluster];

#[test]
fn group_access_does_not_grant_topic_access() {
    let (_running, [open, closed]) = node_with_secrets(ALL_BUT_TOPICS);
    let all = OffsetFetchRequest { group_id: SECRET.into(), topics: None, ..Default::default() };
    assert_eq!([&open, &closed].map(|port| WireClient::connect(port).call(7, &all).topics.len()), [1, 0]);
    let mut wire = WireClient::connect(&closed);
    let join =
        ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(vec![SECRET.into()]), ..Default::default() };
    assert_eq!(wire.call(1, &join).error_code, ErrorCode::TopicAuthorizationFailed);
    let (topic_id, partitions) = (WireClient::connect(&open).topic_id(SECRET), vec![Default::default()]);
    let topics = vec![OffsetCommitRequestTopic { topic_id, partitions, ..Default::default() }];
    let by_id = wire.call(10, &OffsetCommitRequest { group_id: SECRET.into(), topics, ..Default::default() });
    assert_eq!(by_id.topics[0].partitions[0].error_code, ErrorCode::TopicAuthorizationFailed);
    let topic = OffsetDeleteRequestTopic { name: SECRET.into(), partitions: vec![Default::default()] };
    let deleted = wire.call(0, &OffsetDeleteRequest { group_id: SECRET.into(), topics: vec![topic] });
    assert_eq!(deleted.topics[0].partitions[0].error_code, ErrorCode::TopicAuthorizationFailed);
    // These recordings are OffsetCommit and TxnOffsetCommit.
    for name in ["08-v8-1", "28-v5-1"] {
        let request = recorded_frame(name, "request");
        wire.send_frame(&request).unwrap();
        let response = format_response(&RequestHeader::decode(request).unwrap().0, wire.receive().unwrap());
        assert!(response.contains("TopicAuthorizationFailed"), "{name}: {response}");
    }
}

#[test]
fn regex_subscription_does_not_grant_topic_access() {
    let (_running, [open, closed]) = node_with_secrets(ALL_BUT_TOPICS);
    let join = ConsumerGroupHeartbeatRequest {
        group_id: SECRET.into(),
        member_id: "a member".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_regex: Some(".*cret".into()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let assigned = |port: &str| WireClient::connect(port).call(1, &join).assignment.map(|it| it.topic_partitions.len());
    poll_until("the pattern matches", || assigned(&open), |topics| *topics == Some(1));
    assert_eq!([assigned(&closed), assigned(&open)], [Some(0), Some(1)]);
}

#[test]
fn transaction_pattern_is_matched_only_against_visible_ids_and_within_a_limit() {
    let (_running, [open, closed]) = node_with_secrets(&[ResourceType::Group]);
    let init = InitProducerIdRequest {
        transactional_id: Some("b".repeat(32_000).into()),
        transaction_timeout_ms: 60_000,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    let create_id = || WireClient::connect(&open).call(2, &init).error_code;
    poll_until("the long id exists", create_id, |error| *error == ErrorCode::None);

    let list = |port: &str, pattern: &str| {
        let request = ListTransactionsRequest {
            transactional_id_pattern: Some(pattern.into()),
            duration_filter: -1,
            ..Default::default()
        };
        let response = WireClient::connect(port).call(2, &request);
        (response.error_code, response.transaction_states.len())
    };
    poll_until("a small pattern matches the long id", || list(&open, "b+"), |listed| *listed == (ErrorCode::None, 1));
    assert_eq!(list(&open, "secre"), (ErrorCode::None, 0));
    assert_eq!(list(&open, ""), (ErrorCode::None, 2));
    assert_eq!(list(&open, "a)(b"), (ErrorCode::InvalidRegularExpression, 0));

    let large = ".*a[ab]{1000}c|secret";
    assert_eq!(list(&open, large), (ErrorCode::InvalidRegularExpression, 0));
    assert_eq!(list(&closed, large), (ErrorCode::None, 0), "an id that the client may not see costs nothing");
}

/// Starts a node that has a topic, a group and a transactional id named `SECRET`. Returns a guard that keeps the node
/// running, and two Kafka addresses. The first allows every request, and the second only the `allowed` types.
fn node_with_secrets(allowed: &[ResourceType]) -> (impl Sized, [String; 2]) {
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    let data = TempDir::new().unwrap();
    let node = runtime.block_on(start(&data));
    let (open_port, open) = runtime.block_on(add_port(&node, "User:ANONYMOUS"));
    let (closed_port, closed) = runtime.block_on(add_port(&node, ""));
    create_secrets(&open);
    let acls = CreateAclsRequest { creations: allowed.iter().copied().map(allow_all).collect(), ..Default::default() };
    let created = WireClient::connect(&open).call_latest(&acls);
    assert!(created.results.iter().all(|it| it.error_code == ErrorCode::None), "{created:?}");
    ((closed_port, open_port, node, data, runtime), [open, closed])
}

/// Builds an ACL that allows everyone every operation on all resources of a type.
fn allow_all(resource_type: ResourceType) -> AclCreation {
    AclCreation {
        resource_type: resource_type.code(),
        resource_name: if resource_type == ResourceType::Cluster { "kafka-cluster" } else { "*" }.into(),
        principal: "User:*".into(),
        host: "*".into(),
        operation: Operation::All.code(),
        permission_type: Effect::Allow.code(),
        ..Default::default()
    }
}

async fn start(data: &TempDir) -> RunningNode {
    let mut flags = vec![RawSetting::flag("--data-dir", data.path().to_str().unwrap())];
    flags.extend(["--listen", "--peer-listen", "--admin-listen"].map(|flag| RawSetting::flag(flag, "127.0.0.1:0")));
    // Only an id far above the default limit can make a pattern too expensive.
    flags.push(RawSetting::from_set_arg("dohle.coordinator.max.id.bytes=32767").unwrap());
    let (config, problems) = NodeConfig::load(None, [], &flags);
    assert!(!has_errors(&problems), "{problems:?}");
    let node = RunningNode::start(&host::world(), &config).await.unwrap();
    node.ready().await;
    node
}

/// Opens an additional Kafka port with its own authorizer. Returns the port and its address.
async fn add_port(node: &RunningNode, super_users: &str) -> (KafkaPort, String) {
    let class = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let flags = [class, &format!("super.users={super_users}")].map(|it| RawSetting::from_set_arg(it).unwrap());
    let (config, _) = NodeConfig::load(None, [], &flags);
    let broker = node.broker().expect("the node is a broker");
    let listener = broker.world().network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let bound = BoundListener {
        name: "PLAINTEXT".to_owned(),
        is_address_guessed: false,
        protocol: Protocol::Plaintext,
        tls: None,
        listener,
    };
    let reactors = [broker.world().executor.reactor("test")];
    (KafkaPort::open(broker, &reactors, vec![bound], NodeSecurity::open(broker.world(), &config.settings)), address)
}

/// Creates a topic, a group and a transactional id named `SECRET`.
fn create_secrets(address: &str) {
    let mut wire = WireClient::connect(address);
    assert_eq!(create(&mut wire, vec![topic(SECRET, 1, 1)], false), [(SECRET.to_owned(), ErrorCode::None)]);
    group_coordinator(address, SECRET); // creates the offsets topic
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: SECRET.into(), partitions, ..Default::default() }];
    let commit = OffsetCommitRequest { group_id: SECRET.into(), topics, ..Default::default() };
    assert_eq!(wire.call(8, &commit).topics[0].partitions[0].error_code, ErrorCode::None);
    find_coordinator(address, TRANSACTION, SECRET);
    let init = InitProducerIdRequest {
        transactional_id: Some(SECRET.into()),
        transaction_timeout_ms: 60_000,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    assert_eq!(wire.call(2, &init).error_code, ErrorCode::None);
}

/// Returns the supported APIs, ordered by API key.
fn supported_apis(wire: &mut WireClient) -> Vec<ApiKey> {
    let (client_software_name, client_software_version) = ("test".into(), "1".into());
    let request = ApiVersionsRequest { client_software_name, client_software_version, ..Default::default() };
    wire.call_latest(&request).api_keys.iter().filter_map(|it| ApiKey::from_number(it.api_key)).collect()
}
