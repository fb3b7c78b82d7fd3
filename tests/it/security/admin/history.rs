//! Tests of what the metadata history shows to a restricted user.

use super::{SECURE, TestNode, assert_fails};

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
