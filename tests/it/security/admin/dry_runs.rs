//! Tests that a dry run needs the same permissions as the change, and that a list of clients needs one too.

use dohle::grpc::admin::MeasureClientsRequest;
use dohle::grpc::admin::clients_client::ClientsClient;

use super::{SECURE, TestNode, assert_fails, request};

#[test]
fn a_user_who_may_only_describe_is_refused_dry_runs() {
    let node = TestNode::start(&[SECURE]);
    node.create_user("alice");
    node.as_operator("topic create orders --partitions 1");
    node.as_operator("acl grant alice --operation describe,describe-configs --cluster");
    node.as_operator("acl grant alice --operation describe,describe-configs --topic *");
    for (command, permission) in [
        ("topic create audit", "Create"),
        ("topic delete orders", "Delete"),
        ("topic trim orders --all", "Delete"),
        ("topic alter orders --config retention.ms=1000", "AlterConfigs"),
        ("user create bob", "Alter"),
        ("user set-password alice", "Alter"),
        ("user delete alice", "Alter"),
        ("acl grant alice --operation all --cluster", "Alter"),
        ("acl revoke alice --operation describe --cluster", "Alter"),
        ("quota set --user alice producer_byte_rate=1000", "AlterConfigs"),
        ("node drain 1 --leaders-only", "Alter"),
        ("node undrain 1", "Alter"),
        ("node remove 1", "Alter"),
        ("node readmit 1", "Alter"),
        ("node set-log-level 1 debug", "AlterConfigs"),
        ("cluster upgrade finalize", "Alter"),
        ("cluster secure", "Alter"),
    ] {
        let result = node.as_user("alice", &format!("{command} --dry-run"));
        assert_fails(result, &format!("User:alice lacks the {permission} permission"));
    }
    node.as_operator("acl grant alice --operation delete --topic orders");
    assert!(node.as_user("alice", "topic delete orders --dry-run").unwrap().contains("would delete"));
}

#[tokio::test(flavor = "multi_thread")]
async fn measuring_other_users_clients_needs_describe_on_the_cluster() {
    let node = TestNode::start(&[SECURE]);
    let alice = node.create_user("alice");
    node.as_operator("acl grant alice --operation all --topic *");
    let mut client = ClientsClient::new(node.channel().await);
    let measure = || request(MeasureClientsRequest { duration_ms: 100, limit: 8 }, &alice);
    assert_eq!(client.measure(measure()).await.unwrap().into_inner().only_principal.as_deref(), Some("User:alice"));
    let top = node.as_user("alice", "top --once --interval 1s").unwrap();
    assert!(top.contains("other users are not shown, because User:alice may not describe"), "{top}");
    node.as_operator("acl grant alice --operation describe --cluster");
    assert_eq!(client.measure(measure()).await.unwrap().into_inner().only_principal, None);
}
