//! Tests which findings a restricted user sees.

use dohle::grpc::admin::records_client::RecordsClient;
use dohle::grpc::admin::{ProduceRecordsRequest, TopicRecord};

use super::{SECURE, TestNode, request};
use crate::process::poll_until;

#[tokio::test(flavor = "multi_thread")]
async fn a_user_sees_only_the_findings_whose_resources_it_may_describe() {
    let node = TestNode::start(&[SECURE, "offsets.topic.num.partitions=1"]);
    node.create_user("alice");
    node.as_operator("acl grant alice --operation describe --topic orders --group billing");
    let writer = node.create_user("writer");

    // Two groups each miss the records of two topics. Alice may describe one of the groups and one of the topics.
    let mut records_client = RecordsClient::new(node.channel().await);
    for topic in ["orders", "payroll"] {
        node.as_operator(&format!("topic create {topic} --partitions 1"));
        node.as_operator(&format!("acl grant writer --operation write --topic {topic}"));
        let records = vec![TopicRecord::default(); 5];
        let message = ProduceRecordsRequest { topic: topic.into(), records, ..Default::default() };
        records_client.produce(request(message, &writer)).await.unwrap();
        for group in ["billing", "auditors"] {
            node.as_operator(&format!("group reset {group} --topic {topic} --to-earliest --execute --yes"));
        }
        node.as_operator(&format!("topic trim {topic} --before-offset 5 --yes"));
    }
    node.as_operator("config set dohle.metadata.max.bytes=1");
    let count_lost = |text: &str| text.matches("[group_records_lost]").count();
    let has_all = |text: &String| count_lost(text.as_str()) == 4 && text.contains("[metadata_nearly_full]");

    // The command fails whenever the controller needs more than a second to respond.
    let status = || node.run(&[("DOHLE_DATA_DIR", "data")], "status");
    poll_until("the operator sees everything", status, |result| result.as_ref().is_ok_and(has_all)).unwrap();

    let assert_restricted = |command: &str, expected: usize| {
        // The findings about groups are missing while the node is too slow to finish its own report.
        let run = || node.as_user("alice", command);
        let has_enough = |result: &Result<String, String>| result.as_ref().is_ok_and(|it| count_lost(it) >= expected);
        let text = poll_until(command, run, has_enough).unwrap();
        assert_eq!(count_lost(text.as_str()), expected, "{command}: {text}");
        assert!(!text.contains("payroll") && !text.contains("auditors"), "{command}: {text}");
        text
    };
    assert_restricted("explain group billing", 1);
    assert!(!assert_restricted("explain topic orders", 0).contains("metadata_nearly_full"));
    assert!(node.as_user("alice", "status").is_err());

    // The permission for the cluster reveals the findings about the cluster, but not those about other groups.
    node.as_operator("config unset dohle.metadata.max.bytes");
    node.as_operator("acl grant alice --operation describe --cluster");
    node.as_operator("config set dohle.metadata.max.bytes=1");
    for command in ["status", "explain cluster"] {
        assert!(assert_restricted(command, 1).contains("[metadata_nearly_full]"));
    }
}
