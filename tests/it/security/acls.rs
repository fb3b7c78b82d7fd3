//! Tests what each Kafka API lets a restricted user do and see, on real nodes with SASL/PLAIN logins.
//!
//! `kafka_api/access.rs` tests that every API rejects a user who has no permissions at all.

use dohle::base::ids::{ProducerEpoch, ProducerId, Uuid};
use dohle::kafka_wire::ErrorCode::{
    self, ClusterAuthorizationFailed, GroupAuthorizationFailed, TopicAuthorizationFailed,
    TransactionalIdAuthorizationFailed, UnknownTopicId, UnknownTopicOrPartition,
};
use dohle::kafka_wire::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialUpsertion,
};
use dohle::kafka_wire::messages::consumer_group_describe::ConsumerGroupDescribeRequest;
use dohle::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::kafka_wire::messages::create_acls::{AclCreation, CreateAclsRequest};
use dohle::kafka_wire::messages::create_topics::{CreatableTopicResult, CreateTopicsRequest};
use dohle::kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use dohle::kafka_wire::messages::describe_transactions::DescribeTransactionsRequest;
use dohle::kafka_wire::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use dohle::kafka_wire::messages::list_groups::ListGroupsRequest;
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use dohle::kafka_wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use dohle::kafka_wire::messages::produce::ProduceRequest;
use dohle::kafka_wire::messages::sasl_authenticate::SaslAuthenticateRequest;
use dohle::kafka_wire::messages::sasl_handshake::SaslHandshakeRequest;
use dohle::kafka_wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use dohle::metadata::acls::Operation::{self, All, Alter, Create, Delete, Describe, Read, Write};
use dohle::metadata::acls::ResourceType::{self, Group, Topic, TransactionalId};
use dohle::metadata::acls::{CLUSTER_NAME, Effect};
use dohle::record::BatchBuilder;

use super::commands::run;
use super::sasl::wait_until_open;
use crate::cluster::Cluster;
use crate::kafka_api::streams_groups::{self, MISSING_INTERNAL_TOPICS, Member, describe_group, stateful};
use crate::kafka_api::wire::{batch, now, produce_request};
use crate::kafka_api::{WireClient, topic};
use crate::process::{DOHLE, http_get, http_text, poll_until, with_timeout};

const OK: ErrorCode = ErrorCode::None;
const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// A cluster with the users `alice` and `bob`, and a connection of the super user `root`.
struct TestCluster {
    cluster: Cluster,
    root: WireClient,
}

impl TestCluster {
    fn start(size: usize) -> Self {
        Self::start_with(size, &[])
    }

    fn start_with(size: usize, more_settings: &[&str]) -> Self {
        let settings = [
            AUTHORIZER,
            "super.users=User:root",
            "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms=PLAIN",
            "listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
             required user_root=\"pw\" user_alice=\"pw\" user_bob=\"pw\";",
        ];
        let mut cluster = Cluster::spawn(size, &[&settings, more_settings].concat());
        let admins: Vec<String> = (1..=size).map(|id| cluster.admin(id).to_owned()).collect();
        let is_ready = |admin: &String| http_get(admin, "/readyz").is_ok_and(|(status, _)| status == 200);
        cluster.wait_until("all nodes are ready", || admins.iter().all(is_ready));
        Self { root: login(cluster.kafka(1), "root"), cluster }
    }

    fn login(&self, user: &str) -> WireClient {
        login(self.cluster.kafka(1), user)
    }

    fn add_acl(&mut self, effect: Effect, user: &str, operation: Operation, resource: (ResourceType, &str)) {
        let acl = AclCreation {
            resource_type: resource.0.code(),
            resource_name: resource.1.into(),
            principal: format!("User:{user}").into(),
            host: "*".into(),
            operation: operation.code(),
            permission_type: effect.code(),
            ..Default::default()
        };
        let created = self.root.call_latest(&CreateAclsRequest { creations: vec![acl], ..Default::default() });
        assert_eq!(created.results[0].error_code, OK, "{created:?}");
    }

    fn allow(&mut self, user: &str, operation: Operation, resource: (ResourceType, &str)) {
        self.add_acl(Effect::Allow, user, operation, resource);
    }

    /// Creates a topic in a cluster of one node, and waits until the node serves it.
    fn create_topic(&mut self, name: &str) -> Uuid {
        let created = create_topic(&mut self.root, name);
        assert_eq!(created.error_code, OK, "{created:?}");
        wait_until_open(&mut self.root, created.topic_id);
        created.topic_id
    }

    /// Creates the internal topics of the group and transaction coordinators, and waits for that of the group `g`.
    fn start_coordinators(&mut self) {
        for key_type in [0, 1] {
            let request = FindCoordinatorRequest { key: "any".into(), key_type, ..Default::default() };
            poll_until("a coordinator exists", || self.root.call(3, &request).error_code, |code| *code == OK);
        }
        let request = OffsetFetchRequest { group_id: "g".into(), topics: None, ..Default::default() };
        poll_until("the coordinator has loaded", || self.root.call(7, &request).error_code, |code| *code == OK);
    }
}

const CLUSTER: (ResourceType, &str) = (ResourceType::Cluster, CLUSTER_NAME);

fn login(address: &str, user: &str) -> WireClient {
    let mut wire = WireClient::connect(address);
    assert_eq!(wire.call(1, &SaslHandshakeRequest { mechanism: "PLAIN".into() }).error_code, OK);
    let request = SaslAuthenticateRequest { auth_bytes: format!("\0{user}\0pw").into(), ..Default::default() };
    assert_eq!(wire.call(1, &request).error_code, OK);
    wire
}

fn create_topic(wire: &mut WireClient, name: &str) -> CreatableTopicResult {
    let request = CreateTopicsRequest { topics: vec![topic(name, 1, 1)], ..Default::default() };
    wire.call_latest(&request).topics.remove(0)
}

fn metadata_error(wire: &mut WireClient, name: &str, allow_auto_topic_creation: bool) -> ErrorCode {
    let topics = Some(vec![MetadataRequestTopic { name: Some(name.into()), ..Default::default() }]);
    wire.call_latest(&MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() }).topics[0].error_code
}

fn produce(wire: &mut WireClient, request: &ProduceRequest) -> ErrorCode {
    wire.call_latest(request).responses[0].partition_responses[0].error_code
}

/// Fetches the first partition of `topic`, if given, in the session with this id and epoch.
fn fetch(wire: &mut WireClient, (session_id, session_epoch): (i32, i32), topic: Option<Uuid>) -> FetchResponse {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = topic.map(|topic_id| FetchTopic { topic_id, partitions, ..Default::default() }).into_iter().collect();
    wire.call_latest(&FetchRequest { session_id, session_epoch, topics, ..Default::default() })
}

fn init_producer(wire: &mut WireClient, transactional_id: Option<&str>) -> InitProducerIdResponse {
    let transactional_id = transactional_id.map(Into::into);
    let request = InitProducerIdRequest { transactional_id, transaction_timeout_ms: 60_000, ..Default::default() };
    poll_until("a final response", || wire.call(4, &request), |it| !it.error_code.is_retriable())
}

/// Produces one record in a transaction, retrying while a coordinator is loading.
fn produce_in_txn(
    wire: &mut WireClient,
    topic: Uuid,
    id: &str,
    producer: &InitProducerIdResponse,
    at: i32,
) -> ErrorCode {
    let builder =
        BatchBuilder::transactional(ProducerId(producer.producer_id), ProducerEpoch(producer.producer_epoch), at);
    let records = builder.record(now(), None, Some(b"v"), &[]).build().parts().map(|part| &part[..]).concat();
    let request = ProduceRequest { transactional_id: Some(id.into()), ..produce_request(topic, 0, records.into()) };
    poll_until("a final response", || produce(wire, &request), |code| !code.is_retriable())
}

/// Commits offset 7 for the group `g`. Returns the error of each topic, in the order of `topics`.
fn commit(wire: &mut WireClient, version: i16, topics: &[(&str, Uuid)]) -> Vec<ErrorCode> {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset: 7, ..Default::default() }];
    let entry = |(name, topic_id): &(&str, Uuid)| OffsetCommitRequestTopic {
        name: if version < 10 { *name } else { "" }.into(),
        topic_id: if version < 10 { Uuid::ZERO } else { *topic_id },
        partitions: partitions.clone(),
        ..Default::default()
    };
    let request =
        OffsetCommitRequest { group_id: "g".into(), topics: topics.iter().map(entry).collect(), ..Default::default() };
    let response = wire.call(version, &request);
    let find = |(name, id): &(&str, Uuid)| response.topics.iter().find(|it| *it.name == **name || it.topic_id == *id);
    topics.iter().map(|topic| find(topic).unwrap().partitions[0].error_code).collect()
}

/// Returns the name, error and offset of each topic that OffsetFetch reports for the group `g`.
fn fetch_offsets(wire: &mut WireClient, topics: Option<&[&str]>) -> Vec<(String, ErrorCode, i64)> {
    let entry = |name: &&str| OffsetFetchRequestTopic {
        name: (*name).into(),
        partition_indexes: vec![0],
        ..Default::default()
    };
    let topics = topics.map(|names| names.iter().map(entry).collect());
    let response = wire.call(7, &OffsetFetchRequest { group_id: "g".into(), topics, ..Default::default() });
    assert_eq!(response.error_code, OK);
    let topics = response.topics.iter();
    topics.map(|it| (it.name.to_string(), it.partitions[0].error_code, it.partitions[0].committed_offset)).collect()
}

#[test]
fn denials_are_enforced_logged_and_counted() {
    let mut test = TestCluster::start(1);
    let request = produce_request(test.create_topic("orders"), 0, batch(b"v"));
    let (mut alice, mut bob) = (test.login("alice"), test.login("bob"));
    assert_eq!(produce(&mut alice, &request), TopicAuthorizationFailed);
    let event = test.cluster.wait_for_event(1, "authorizer.denied").to_string();
    for expected in ["User:alice", &alice.local_ip().to_string(), "WRITE", "TOPIC:orders"] {
        assert!(event.contains(expected), "{expected} is missing from {event}");
    }
    let (_, metrics) = http_text(test.cluster.admin(1), "/metrics").unwrap();
    let sample = r#"dohle_authorization_denials_total{resource_type="TOPIC",operation="WRITE",enforced="true"} 1"#;
    assert!(metrics.contains(sample), "{metrics}");

    test.allow("*", Write, (Topic, "*"));
    assert_eq!([produce(&mut alice, &request), produce(&mut bob, &request)], [OK, OK]);
    test.add_acl(Effect::Deny, "alice", All, (Topic, "orders"));
    assert_eq!([produce(&mut alice, &request), produce(&mut bob, &request)], [TopicAuthorizationFailed, OK]);
}

#[test]
fn revocation_reaches_open_connections_on_every_broker() {
    let mut test = TestCluster::start(3);
    assert_eq!(create_topic(&mut test.root, "orders").error_code, OK);
    let mut connections = [1, 2, 3].map(|id| login(test.cluster.kafka(id), "alice"));
    for (effect, expected) in [(Effect::Allow, OK), (Effect::Deny, TopicAuthorizationFailed)] {
        test.add_acl(effect, "alice", Describe, (Topic, "orders"));
        for wire in &mut connections {
            poll_until("the ACL applies", || metadata_error(wire, "orders", false), |code| *code == expected);
        }
    }
}

#[test]
fn fetch_session_belongs_to_its_principal_and_reports_a_revocation() {
    let mut test = TestCluster::start(1);
    let orders = test.create_topic("orders");
    test.allow("*", Read, (Topic, "orders"));
    let (mut alice, mut bob) = (test.login("alice"), test.login("bob"));
    let session = fetch(&mut alice, (0, 0), Some(orders)).session_id;
    assert_eq!(fetch(&mut bob, (session, 1), None).error_code, ErrorCode::FetchSessionIdNotFound);
    fetch(&mut bob, (session, -1), None); // would close the session
    for epoch in [1, 2] {
        let idle = fetch(&mut alice, (session, epoch), None);
        assert_eq!((idle.error_code, idle.responses.len()), (OK, 0));
    }
    test.add_acl(Effect::Deny, "alice", Read, (Topic, "orders"));
    assert_eq!(fetch(&mut alice, (session, 3), None).responses[0].partitions[0].error_code, TopicAuthorizationFailed);
}

#[test]
fn topic_creation_needs_create_on_the_topic_or_the_cluster() {
    let mut test = TestCluster::start(1);
    test.create_topic("hidden.name");
    let mut alice = test.login("alice");
    test.allow("alice", Describe, (Topic, "auto"));
    assert_eq!(metadata_error(&mut alice, "auto", false), UnknownTopicOrPartition);
    assert_eq!(metadata_error(&mut alice, "auto", true), TopicAuthorizationFailed);
    assert_eq!(create_topic(&mut alice, "own").error_code, TopicAuthorizationFailed);
    assert_eq!(create_topic(&mut alice, "hidden.name").error_code, TopicAuthorizationFailed);

    test.allow("alice", Create, (Topic, "own"));
    let created = create_topic(&mut alice, "own");
    assert_eq!((created.error_code, created.topic_config_error_code), (OK, TopicAuthorizationFailed));
    assert_eq!((created.num_partitions, created.configs.unwrap_or_default().len()), (-1, 0));

    test.allow("alice", Create, CLUSTER);
    assert_eq!(create_topic(&mut alice, "other").error_code, OK);
    poll_until("the topic is created", || metadata_error(&mut alice, "auto", true), |code| *code == OK);
    let mut collision = || create_topic(&mut alice, "hidden_name").error_message.unwrap().to_string();
    assert_eq!(collision(), "Topic 'hidden_name' collides with an existing topic.");
    test.allow("alice", Describe, (Topic, "hidden.name"));
    assert_eq!(collision(), "Topic 'hidden_name' collides with existing topic: hidden.name");
}

#[test]
fn topic_deletion_checks_ids_by_name_and_reveals_no_hidden_names() {
    let mut test = TestCluster::start(1);
    let [hidden, visible, own] = ["hidden", "visible", "own"].map(|name| test.create_topic(name));
    test.allow("alice", Describe, (Topic, "visible"));
    test.allow("alice", Describe, (Topic, "absent"));
    test.allow("alice", Delete, (Topic, "own"));
    let mut alice = test.login("alice");
    let mut delete = |name: Option<&str>, topic_id| {
        let topics = vec![DeleteTopicState { name: name.map(Into::into), topic_id, ..Default::default() }];
        let result = alice
            .call(6, &DeleteTopicsRequest { topics, timeout_ms: 60_000, ..Default::default() })
            .responses
            .remove(0);
        (result.error_code, result.name.map(|name| name.to_string()))
    };
    for name in ["hidden", "nowhere", "visible"] {
        assert_eq!(delete(Some(name), Uuid::ZERO).0, TopicAuthorizationFailed, "{name}");
    }
    assert_eq!(delete(Some("absent"), Uuid::ZERO).0, UnknownTopicOrPartition);
    assert_eq!(delete(None, hidden), (TopicAuthorizationFailed, None));
    assert_eq!(delete(None, visible), (TopicAuthorizationFailed, Some("visible".to_owned())));
    assert_eq!(delete(None, Uuid([9; 16])), (UnknownTopicId, None));
    assert_eq!(delete(None, own), (OK, Some("own".to_owned())));
    test.allow("alice", Delete, CLUSTER);
    assert_eq!(delete(Some("hidden"), Uuid::ZERO).0, OK);
}

#[test]
fn group_requests_fail_only_for_denied_topics() {
    let mut test = TestCluster::start(1);
    let topics = ["open", "hidden"].map(|name| (name, test.create_topic(name)));
    test.start_coordinators();
    let mut alice = test.login("alice");
    assert_eq!(commit(&mut alice, 8, &topics), [GroupAuthorizationFailed; 2], "the group is checked first");
    test.allow("alice", All, (Group, "g"));
    test.allow("alice", Read, (Topic, "open"));
    for version in [8, 10] {
        assert_eq!(commit(&mut alice, version, &topics), [OK, TopicAuthorizationFailed]);
    }
    assert_eq!(commit(&mut alice, 10, &[("absent", Uuid([9; 16]))]), [UnknownTopicId]);
    let open = ("open".to_owned(), OK, 7);
    assert_eq!(fetch_offsets(&mut test.root, None), std::slice::from_ref(&open));

    assert_eq!(commit(&mut test.root, 8, &topics), [OK, OK]);
    let denied = ("hidden".to_owned(), TopicAuthorizationFailed, -1);
    assert_eq!(fetch_offsets(&mut alice, Some(&["hidden", "open"])), [open.clone(), denied]);
    assert_eq!(fetch_offsets(&mut alice, None), [open]);

    let partitions = vec![OffsetDeleteRequestPartition::default()];
    let entry =
        |(name, _): (&str, Uuid)| OffsetDeleteRequestTopic { name: name.into(), partitions: partitions.clone() };
    let deleted = alice.call(0, &OffsetDeleteRequest { group_id: "g".into(), topics: topics.map(entry).into() });
    let codes: Vec<_> = deleted.topics.iter().map(|it| (it.name.as_str(), it.partitions[0].error_code)).collect();
    assert_eq!(codes, [("hidden", TopicAuthorizationFailed), ("open", OK)]);
    assert_eq!(fetch_offsets(&mut test.root, None), [("hidden".to_owned(), OK, 7)]);

    let mut bob = test.login("bob");
    assert_eq!(bob.call_latest(&ListGroupsRequest::default()).groups.len(), 0);
    test.allow("bob", Describe, CLUSTER);
    assert_eq!(bob.call_latest(&ListGroupsRequest::default()).groups.len(), 1);
}

#[test]
fn pattern_subscription_matches_only_topics_that_the_member_may_describe() {
    let mut test = TestCluster::start(1);
    ["logs-a", "logs-b"].into_iter().for_each(|name| _ = test.create_topic(name));
    test.start_coordinators();
    test.allow("alice", Read, (Group, "g"));
    let mut alice = test.login("alice");
    let join = ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "a member".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_regex: Some("logs-.*".into()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let describe = ConsumerGroupDescribeRequest { group_ids: vec!["g".into()], ..Default::default() };
    for (effect, name, expected) in [
        (Effect::Allow, "logs-a", &["logs-a"][..]),
        (Effect::Allow, "logs-b", &["logs-a", "logs-b"]),
        (Effect::Deny, "logs-a", &["logs-b"]),
    ] {
        test.add_acl(effect, "alice", Describe, (Topic, name));
        let target = || {
            assert_eq!(alice.call(1, &join).error_code, OK);
            let member = test.root.call(0, &describe).groups.remove(0).members.remove(0);
            let mut names: Vec<_> =
                member.target_assignment.topic_partitions.iter().map(|it| it.topic_name.to_string()).collect();
            names.sort();
            names
        };
        poll_until("the target assignment follows the ACLs", target, |names| names == expected);
    }
}

#[test]
fn streams_group_creates_and_shows_only_the_topics_that_the_caller_may() {
    let mut test = TestCluster::start_with(1, streams_groups::SETTINGS);
    test.create_topic("orders");
    test.start_coordinators();
    test.allow("alice", Read, (Group, "g"));
    test.allow("bob", Read, (Group, "g"));
    test.allow("alice", Describe, (Topic, "orders"));
    let mut alice = test.login("alice");
    let mut bob = test.login("bob");

    let mut member = Member::new("g", vec![stateful("orders", "g-changelog")]);
    assert_eq!(member.heartbeat(&mut alice).error_code, TopicAuthorizationFailed);
    test.allow("alice", Describe, (Topic, "g-changelog"));
    let detail = member.status(&mut alice, MISSING_INTERNAL_TOPICS);
    assert!(detail.ends_with("; Unauthorized to CREATE on topics g-changelog."), "{detail}");

    assert_eq!(member.heartbeat(&mut bob).error_code, ErrorCode::FencedMemberEpoch);

    // A heartbeat without a topology names no topic, so a member can still send it after it has lost a permission.
    test.allow("bob", Describe, (Topic, "orders"));
    test.allow("bob", Describe, (Topic, "g-changelog"));
    member = Member::new("g", vec![stateful("orders", "g-changelog")]);
    assert_eq!(member.heartbeat(&mut bob).error_code, OK);
    test.add_acl(Effect::Deny, "bob", Describe, (Topic, "orders"));
    let detail = member.status(&mut bob, MISSING_INTERNAL_TOPICS);
    assert_eq!(detail, "The group uses topics that the client is not authorized to describe.");
    assert_eq!(describe_group(&mut bob, "g").error_code, TopicAuthorizationFailed);
    assert_eq!(describe_group(&mut alice, "g").group_state, "NotReady");

    test.allow("alice", Create, (Topic, "g-changelog"));
    member = Member::new("g", vec![stateful("orders", "g-changelog")]);
    member.wait_for_tasks(&mut alice, 1);

    // The coordinator sends the endpoints to a member whose copy has another epoch.
    member.request.endpoint_information_epoch = -1;
    assert!(format!("{:?}", member.heartbeat(&mut alice)).contains("orders"));
    test.add_acl(Effect::Deny, "alice", Describe, (Topic, "orders"));
    let response = member.heartbeat(&mut alice);
    assert_eq!(response.error_code, OK);
    assert!(!format!("{response:?}").contains("orders"), "{response:?}");
}

#[test]
fn idempotent_producer_needs_write_on_any_topic() {
    let mut test = TestCluster::start(1);
    let (mut alice, mut bob) = (test.login("alice"), test.login("bob"));
    test.allow("alice", Read, (Topic, "orders"));
    assert_eq!(init_producer(&mut alice, None).error_code, ClusterAuthorizationFailed);
    test.allow("alice", Write, (Topic, "orders"));
    assert_eq!(init_producer(&mut alice, None).error_code, OK);
    assert_eq!(init_producer(&mut alice, Some("txn")).error_code, TransactionalIdAuthorizationFailed);
    test.allow("bob", Operation::IdempotentWrite, CLUSTER);
    assert_eq!(init_producer(&mut bob, None).error_code, OK);
}

#[test]
fn open_transaction_accepts_no_writes_from_another_transactional_id() {
    let mut test = TestCluster::start(1);
    let orders = test.create_topic("orders");
    test.start_coordinators();
    test.allow("*", Write, (Topic, "orders"));
    for user in ["alice", "bob"] {
        test.allow(user, Write, (TransactionalId, user));
    }
    let (mut alice, mut bob) = (test.login("alice"), test.login("bob"));
    let (victim, own) = (init_producer(&mut alice, Some("alice")), init_producer(&mut bob, Some("bob")));
    assert_eq!(produce_in_txn(&mut alice, orders, "alice", &victim, 0), OK);
    assert_eq!(produce_in_txn(&mut bob, orders, "bob", &own, 0), OK);
    assert_eq!(produce_in_txn(&mut bob, orders, "alice", &victim, 1), TransactionalIdAuthorizationFailed);
    assert_eq!(produce_in_txn(&mut bob, orders, "bob", &victim, 1), ErrorCode::InvalidProducerIdMapping);
    assert_eq!(produce_in_txn(&mut test.login("alice"), orders, "alice", &victim, 1), OK, "the owner may reconnect");

    let describe = DescribeTransactionsRequest { transactional_ids: vec!["alice".into()], ..Default::default() };
    assert_eq!(alice.call(0, &describe).transaction_states[0].topics.len(), 1);
    test.add_acl(Effect::Deny, "alice", Describe, (Topic, "orders"));
    let state = alice.call(0, &describe).transaction_states.remove(0);
    assert_eq!((state.error_code, state.topics.len()), (OK, 0));
}

#[test]
fn forged_batches_cannot_fence_shadow_or_block_a_transactional_producer() {
    let mut test = TestCluster::start(1);
    let orders = test.create_topic("orders");
    test.start_coordinators();
    test.allow("*", Write, (Topic, "orders"));
    for user in ["alice", "bob"] {
        test.allow(user, Write, (TransactionalId, user));
    }
    let (mut alice, mut bob) = (test.login("alice"), test.login("bob"));
    let victim = init_producer(&mut alice, Some("alice"));
    let (own, _) = (init_producer(&mut bob, None), init_producer(&mut bob, Some("bob")));
    let produce_outside_txn = |wire: &mut WireClient, id, epoch, at| {
        let builder = BatchBuilder::idempotent(ProducerId(id), ProducerEpoch(epoch), at);
        let records = builder.record(now(), None, Some(b"v"), &[]).build().parts().map(|part| &part[..]).concat();
        produce(wire, &produce_request(orders, 0, records.into()))
    };
    // The first round precedes the transaction's first batch in the partition, and the second one follows it.
    for at in [0, 1] {
        for epoch in [victim.producer_epoch, i16::MAX] {
            let code = produce_outside_txn(&mut bob, victim.producer_id, epoch, at);
            assert_eq!(code, TransactionalIdAuthorizationFailed);
        }
        // Sequence numbers wrap, so this one comes shortly before 0.
        assert_eq!(produce_in_txn(&mut bob, orders, "bob", &victim, i32::MAX - 4), ErrorCode::InvalidProducerIdMapping);
        assert_eq!(produce_in_txn(&mut alice, orders, "alice", &victim, at), OK);
    }
    assert_eq!(produce_outside_txn(&mut bob, own.producer_id, own.producer_epoch, 0), OK);
    assert_eq!(fetch(&mut test.root, (0, -1), Some(orders)).responses[0].partitions[0].high_watermark, 3);
}

#[test]
fn only_a_super_user_changes_a_super_user_if_the_admin_port_is_locked() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    run(with_timeout(DOHLE).args(["secret", "create"]).arg(&secret), "").ok();
    let locked = format!("dohle.secret.file={}", secret.display());
    for (settings, expected) in [(&[][..], OK), (&[locked.as_str()], ClusterAuthorizationFailed)] {
        let mut test = TestCluster::start_with(1, settings);
        test.allow("alice", Alter, CLUSTER);
        let set_password = |caller, user: &str| {
            let upsertion = ScramCredentialUpsertion {
                name: user.into(),
                mechanism: 1,
                iterations: 4096,
                salt: "salt".into(),
                salted_password: "password".into(),
                ..Default::default()
            };
            let request = AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() };
            test.login(caller).call_latest(&request).results[0].error_code
        };
        assert_eq!(set_password("alice", "root"), expected);
        assert_eq!([set_password("alice", "bob"), set_password("root", "root")], [OK, OK]);
    }
}

#[test]
fn transactional_offsets_check_the_id_then_the_group_then_each_topic() {
    let mut test = TestCluster::start(1);
    ["open", "hidden"].into_iter().for_each(|name| _ = test.create_topic(name));
    test.start_coordinators();
    let InitProducerIdResponse { producer_id, producer_epoch, .. } = init_producer(&mut test.root, Some("txn"));
    let partitions = vec![TxnOffsetCommitRequestPartition::default()];
    let entry = |name: &str| TxnOffsetCommitRequestTopic {
        name: name.into(),
        partitions: partitions.clone(),
        ..Default::default()
    };
    let (transactional_id, group_id, topics) = ("txn".into(), "g".into(), ["hidden", "open"].map(entry).into());
    let commit = TxnOffsetCommitRequest {
        transactional_id,
        group_id,
        producer_id,
        producer_epoch,
        topics,
        ..Default::default()
    };
    let (transactional_id, group_id) = ("txn".into(), "g".into());
    let add = AddOffsetsToTxnRequest { transactional_id, group_id, producer_id, producer_epoch, ..Default::default() };
    let mut alice = test.login("alice");
    let mut errors = || {
        let added = alice.call(3, &add).error_code;
        let topics = alice.call(3, &commit).topics;
        [added, topics[0].partitions[0].error_code, topics[1].partitions[0].error_code]
    };
    assert_eq!(errors(), [TransactionalIdAuthorizationFailed; 3]);
    test.allow("alice", Write, (TransactionalId, "txn"));
    assert_eq!(errors(), [GroupAuthorizationFailed; 3]);
    test.allow("alice", Read, (Group, "g"));
    test.allow("alice", Read, (Topic, "open"));
    assert_eq!(errors(), [OK, TopicAuthorizationFailed, OK]);
}

#[test]
fn markers_and_elections_need_alter_on_the_cluster() {
    let mut test = TestCluster::start(1);
    let topics =
        vec![WritableTxnMarkerTopic { name: "absent".into(), partition_indexes: vec![0], ..Default::default() }];
    let markers = WriteTxnMarkersRequest {
        markers: vec![WritableTxnMarker { topics, ..Default::default() }],
        ..Default::default()
    };
    let topic_partitions =
        Some(vec![TopicPartitions { topic: "absent".into(), partitions: vec![0], ..Default::default() }]);
    let elect = ElectLeadersRequest { topic_partitions, ..Default::default() };
    let mut alice = test.login("alice");
    let mut errors = || {
        let marker = alice.call(1, &markers).markers[0].topics[0].partitions[0].error_code;
        [marker, alice.call(0, &elect).replica_election_results[0].partition_result[0].error_code]
    };
    assert_eq!(errors(), [ClusterAuthorizationFailed; 2]);
    test.allow("alice", Alter, CLUSTER);
    assert_eq!(errors(), [UnknownTopicOrPartition; 2]);
}

#[test]
fn warns_at_startup_about_settings_that_are_probably_mistakes() {
    for (settings, event) in [
        (&[AUTHORIZER][..], "authorizer.no_administrator"),
        (&[AUTHORIZER, "super.users=User:root; User:ANONYMOUS"], "authorizer.anonymous_super_user"),
        (&["super.users=User:root"], "authorizer.not_enabled"),
    ] {
        Cluster::spawn(1, settings).wait_for_event(1, event);
    }
}
