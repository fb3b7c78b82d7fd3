//! Tests of what the metadata history and the audit log show to a restricted user.

use dohle::grpc::admin::cluster_client::ClusterClient;
use dohle::grpc::admin::event::Kind;
use dohle::grpc::admin::metadata_client::MetadataClient;
use dohle::grpc::admin::{DescribeCapabilitiesRequest, DescribeTrafficRequest, MetadataAtRequest, MetadataLogRequest};
use tonic::Code;

use super::{SECURE, TestNode, assert_fails, request};
use crate::process::poll_until;

#[tokio::test(flavor = "multi_thread")]
async fn a_restricted_user_gets_only_the_new_changes_and_the_partitions_of_its_topics() {
    let node = TestNode::start(&[SECURE]);
    let alice = node.create_user("alice");
    node.as_operator("acl grant alice --operation describe --topic orders");
    node.as_operator("topic create orders --partitions 1");
    let mut cluster = ClusterClient::new(node.channel().await);
    let me = cluster.describe_capabilities(request(DescribeCapabilitiesRequest {}, &alice)).await.unwrap().into_inner();
    assert_eq!((me.principal.as_str(), me.is_locked), ("User:alice", true));
    let denied = cluster.describe_traffic(request(DescribeTrafficRequest::default(), &alice)).await.unwrap_err();
    assert_eq!(denied.code(), Code::PermissionDenied);

    let mut client = MetadataClient::new(node.channel().await);
    let log =
        |follow| request(MetadataLogRequest { follow, only_new: true, expand: true, ..Default::default() }, &alice);
    assert_eq!(client.log(log(false)).await.unwrap_err().code(), Code::InvalidArgument);
    let mut replies = client.log(log(true)).await.unwrap().into_inner();
    node.as_operator("topic create payroll --partitions 1");
    node.as_operator("topic add-partitions orders --total 2");
    let changes = replies.message().await.unwrap().unwrap().entry.unwrap().changes;
    let is_growth = |kind: &Kind| matches!(kind, Kind::TopicChanged(it) if it.topic == "orders" && it.partitions == 2);
    assert!(changes.len() == 1 && changes[0].kind.as_ref().is_some_and(is_growth), "{changes:?}");

    for (include_partitions, expected) in [(false, vec![]), (true, vec!["orders-0", "orders-1"])] {
        let at = MetadataAtRequest { include_partitions, ..Default::default() };
        let (mut parts, mut names) = (client.at(request(at, &alice)).await.unwrap().into_inner(), Vec::new());
        while let Some(part) = parts.message().await.unwrap() {
            names.extend(part.partitions.iter().map(|it| format!("{}-{}", it.topic, it.partition)));
        }
        assert_eq!(names, expected);
    }
}

#[test]
fn the_history_of_a_group_does_not_name_the_writer_of_its_dead_letters() {
    let node = TestNode::start(&[SECURE]);
    for user in ["alice", "the-writer"] {
        node.create_user(user);
        node.as_operator(&format!("acl grant {user} --operation all --group workers --topic dlq.jobs"));
    }
    node.as_user("the-writer", "config set --group workers errors.deadletterqueue.topic.name=dlq.jobs").unwrap();
    let command = "metadata log --all --expand -o json";
    let read = || node.as_operator(command);
    poll_until("the history has the writer", read, |text| text.contains("dohle.dead.letter.writer"));
    let history = node.as_user("alice", command).unwrap();
    assert!(history.contains("dlq.jobs") && !history.contains("the-writer"), "{history}");
}

#[test]
fn each_permission_reveals_only_its_own_part_of_the_history() {
    let node = TestNode::start(&[SECURE]);
    node.create_user("alice");
    node.create_user("bob");
    node.as_operator("acl grant alice --operation describe --topic orders");
    node.as_operator("acl grant bob --operation create --cluster");
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let start = jiff::Timestamp::from_millisecond(now_ms).unwrap();
    node.as_user("bob", "topic create orders --config retention.ms=123456789").unwrap();
    node.as_user("bob", "topic create payroll --config retention.ms=987654321").unwrap();
    node.as_operator("config set log.retention.ms=555666777");

    let diff = format!("metadata diff {start} now");
    let commands = ["metadata log --all --expand", "events", &diff, "metadata at now /config/topics/orders"];
    let visible = || {
        let text = commands.map(|command| node.as_user("alice", &format!("{command} -o json")).unwrap()).concat();
        let details = ["orders", "123456789", "User:bob", "127.0.0.", "555666777", "payroll", "987654321"];
        details.into_iter().filter(|detail| text.contains(detail)).collect::<Vec<_>>()
    };
    assert_eq!(visible(), ["orders"]);
    assert!(node.as_user("alice", "metadata log").unwrap().contains("by another user"));
    let shows_reason = || node.as_user("alice", "metadata log -o json").unwrap().contains("caught up");
    assert!(!shows_reason(), "the cluster's own reasons should need Describe on the cluster");
    for command in [format!("{diff} --topic payroll").as_str(), "metadata at now /brokers/topics/payroll"] {
        assert_fails(node.as_user("alice", command), "lacks the Describe permission");
    }
    node.as_operator("acl grant alice --operation describe-configs --topic orders");
    assert_eq!(visible(), ["orders", "123456789"]);
    node.as_operator("acl grant alice --operation describe --cluster");
    assert_eq!(visible(), ["orders", "123456789", "User:bob", "127.0.0."]);
    assert!(shows_reason());
    node.as_operator("acl grant alice --operation describe-configs --cluster");
    assert_eq!(visible(), ["orders", "123456789", "User:bob", "127.0.0.", "555666777"]);
}

#[test]
fn the_audit_log_needs_alter_on_the_cluster() {
    let node = TestNode::start(&[SECURE]);
    node.create_user("alice");
    node.as_operator("acl grant alice --operation describe --cluster");
    node.as_user("alice", "events").unwrap();
    assert_fails(node.as_user("alice", "audit"), "lacks the Alter permission");
    node.as_operator("acl grant alice --operation alter --cluster");
    let read = || node.as_user("alice", "audit --principal alice --result denied").unwrap();
    poll_until("the denial is listed", read, |text| text.contains("User:alice"));
}
