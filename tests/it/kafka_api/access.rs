//! Every API judges what a client may do: to one that may do nothing it answers so, or shows nothing.
//!
//! Two Kafka ports stand before one broker. One has an authorizer that forbids everything, and is asked what real
//! clients have asked of Kafka. An API that is served anew has to be among those questions, or is asked by hand.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use dohle::config::problem::has_errors;
use dohle::config::{Given, NodeConfig};
use dohle::host;
use dohle::node::Node;
use dohle::server::kafka::listener::{Bound, KafkaPort};
use dohle::server::kafka::{AllowAll, Authorizer, Operation, Resource};
use dohle::wire::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use dohle::wire::messages::add_raft_voter::AddRaftVoterRequest;
use dohle::wire::messages::alter_configs::{AlterConfigsRequest, AlterConfigsResource};
use dohle::wire::messages::api_versions::ApiVersionsRequest;
use dohle::wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::wire::messages::offset_fetch::OffsetFetchRequest;
use dohle::wire::messages::remove_raft_voter::RemoveRaftVoterRequest;
use dohle::wire::messages::update_features::UpdateFeaturesRequest;
use dohle::wire::{ApiKey, ErrorCode, RequestHeader};
use tempfile::TempDir;
use tokio::runtime::Builder;

use super::admin::{create, topic};
use super::coordinators::{TRANSACTION, coordinator, coordinator_of};
use super::wire::Wire;
use crate::process::look_until;
use crate::wire_frames::{recorded_frame, recorded_requests, told};

/// The name of everything that there is to be seen.
const SECRET: &str = "secret";

/// They refuse nobody: two say what every client may know, and the two that list things show those that the client may
/// see.
const UNREFUSED: [ApiKey; 4] =
    [ApiKey::ListGroups, ApiKey::ApiVersions, ApiKey::DescribeCluster, ApiKey::ListTransactions];

struct ForbidAll;

impl Authorizer for ForbidAll {
    fn allows(&self, _: SocketAddr, _: Operation, _: Resource<'_>) -> bool {
        false
    }
}

#[test]
fn client_that_may_do_nothing_is_refused_by_every_api_and_shown_nothing() {
    let (_running, [_, closed]) = node_with_secrets(ForbidAll);

    let mut refused = BTreeSet::new();
    let mut judge = |api, answer: &str| {
        assert!(!answer.contains(SECRET), "{api} shows what it must not: {answer}");
        if answer.contains("AuthorizationFailed") {
            refused.insert(api);
        }
    };
    for request in recorded_requests() {
        let Ok((header, _)) = RequestHeader::decode(request.clone()) else { continue };
        let mut wire = Wire::to(&closed);
        wire.send_frame(&request).unwrap();
        if let Some(answer) = wire.receive() {
            judge(header.api, &told(&header, answer));
        }
    }
    let mut wire = Wire::to(&closed);
    let resources = vec![AlterConfigsResource { resource_type: 2, resource_name: "t".into(), ..Default::default() }];
    let alter = AlterConfigsRequest { resources, ..Default::default() };
    judge(ApiKey::AlterConfigs, &format!("{:?}", wire.ask_newest(&alter)));
    judge(ApiKey::AddOffsetsToTxn, &format!("{:?}", wire.ask_newest(&AddOffsetsToTxnRequest::default())));
    judge(ApiKey::UpdateFeatures, &format!("{:?}", wire.ask_newest(&UpdateFeaturesRequest::default())));
    judge(ApiKey::AddRaftVoter, &format!("{:?}", wire.ask_newest(&AddRaftVoterRequest::default())));
    judge(ApiKey::RemoveRaftVoter, &format!("{:?}", wire.ask_newest(&RemoveRaftVoterRequest::default())));

    let unrefused: Vec<_> = served(&mut wire).into_iter().filter(|api| !refused.contains(api)).collect();
    assert_eq!(unrefused, UNREFUSED, "these judge nothing, or nobody has asked them");
}

struct ForbidTopics;

impl Authorizer for ForbidTopics {
    fn allows(&self, _: SocketAddr, _: Operation, resource: Resource<'_>) -> bool {
        !matches!(resource, Resource::Topic(_) | Resource::TopicId(_))
    }
}

#[test]
fn a_group_is_no_way_to_its_topics() {
    let (_running, [open, closed]) = node_with_secrets(ForbidTopics);
    let all = OffsetFetchRequest { group_id: SECRET.into(), topics: None, ..Default::default() };
    assert_eq!([&open, &closed].map(|port| Wire::to(port).ask(7, &all).topics.len()), [1, 0]);
    let mut wire = Wire::to(&closed);
    let join =
        ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(vec![SECRET.into()]), ..Default::default() };
    assert_eq!(wire.ask(1, &join).error_code, ErrorCode::TopicAuthorizationFailed);
    // OffsetCommit by name and by id, TxnOffsetCommit, OffsetDelete.
    for name in ["08-v8-1", "08-v10-1", "28-v5-1", "47-v0-1"] {
        let request = recorded_frame(name, "request");
        wire.send_frame(&request).unwrap();
        let answer = told(&RequestHeader::decode(request).unwrap().0, wire.receive().unwrap());
        assert!(answer.contains("TopicAuthorizationFailed"), "{name}: {answer}");
    }
}

#[test]
fn a_pattern_is_no_way_to_topics() {
    let (_running, [open, closed]) = node_with_secrets(ForbidTopics);
    let join = ConsumerGroupHeartbeatRequest {
        group_id: SECRET.into(),
        member_id: "a member".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_regex: Some(".*cret".into()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let assigned = |port: &str| Wire::to(port).ask(1, &join).assignment.map(|it| it.topic_partitions.len());
    look_until("the pattern matches", || assigned(&open), |topics| *topics == Some(1));
    assert_eq!([assigned(&closed), assigned(&open)], [Some(0), Some(1)]);
}

/// What keeps a node running, and the addresses of a port that allows everything and of one with this authorizer.
fn node_with_secrets(authorizer: impl Authorizer) -> (impl Sized, [String; 2]) {
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    let data = TempDir::new().unwrap();
    let node = runtime.block_on(start(&data));
    let (open_port, open) = runtime.block_on(port(&node, Arc::new(AllowAll)));
    let (closed_port, closed) = runtime.block_on(port(&node, Arc::new(authorizer)));
    make_secrets(&open);
    ((closed_port, open_port, node, data, runtime), [open, closed])
}

async fn start(data: &TempDir) -> Node {
    let mut flags = vec![Given::flag("--data-dir", data.path().to_str().unwrap())];
    flags.extend(["--listen", "--peer-listen", "--admin-listen"].map(|flag| Given::flag(flag, "127.0.0.1:0")));
    let (config, problems) = NodeConfig::load(None, [], &flags);
    assert!(!has_errors(&problems), "{problems:?}");
    let node = Node::start(&host::world(), &config).await.unwrap();
    node.ready().await;
    node
}

/// Another Kafka port of a node, and its address.
async fn port(node: &Node, authorizer: Arc<dyn Authorizer>) -> (KafkaPort, String) {
    let broker = node.broker().expect("the node is a broker");
    let listener = broker.world().network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let bound = Bound { name: "PLAINTEXT".to_owned(), is_guessed: false, listener };
    let reactors = [broker.world().executor.reactor("test")];
    (KafkaPort::open(broker, &reactors, vec![bound], authorizer), address)
}

/// Makes a topic, a group and a transactional id.
fn make_secrets(address: &str) {
    let mut wire = Wire::to(address);
    assert_eq!(create(&mut wire, vec![topic(SECRET, 1, 1)], false), [(SECRET.to_owned(), ErrorCode::None)]);
    coordinator(address, SECRET); // which makes the topic that it needs
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: SECRET.into(), partitions, ..Default::default() }];
    let commit = OffsetCommitRequest { group_id: SECRET.into(), topics, ..Default::default() };
    assert_eq!(wire.ask(8, &commit).topics[0].partitions[0].error_code, ErrorCode::None);
    coordinator_of(address, TRANSACTION, SECRET);
    let init = InitProducerIdRequest {
        transactional_id: Some(SECRET.into()),
        transaction_timeout_ms: 60_000,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    assert_eq!(wire.ask(2, &init).error_code, ErrorCode::None);
}

/// The APIs that are served, in the order of their numbers.
fn served(wire: &mut Wire) -> Vec<ApiKey> {
    let (client_software_name, client_software_version) = ("test".into(), "1".into());
    let ask = ApiVersionsRequest { client_software_name, client_software_version, ..Default::default() };
    wire.ask_newest(&ask).api_keys.iter().filter_map(|it| ApiKey::from_number(it.api_key)).collect()
}
