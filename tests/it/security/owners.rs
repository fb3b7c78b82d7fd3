//! Tests that one principal cannot fill the metadata or erase another's deleted topics, and that owners are stored.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};

use super::admin::TestNode;
use super::commands::shell;
use crate::cluster::{Cluster, free_address};
use crate::kafka_api::{WireClient, create, topic};
use crate::process::eventually;

/// With these settings, the Kafka port's anonymous client is a tenant that may do everything.
pub(super) const ANONYMOUS_TENANT: [&str; 2] = [
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found=true",
];

/// Starts a locked node with users who may each use the topics that start with their name.
fn start_with_users(setting: &str, users: &[&str]) -> TestNode {
    let node = TestNode::start(&["dohle.secure=true", setting]);
    for user in users {
        node.create_user(user);
        node.as_operator(&format!("acl grant {user} --operation create,describe,write --topic {user} --prefix"));
    }
    node
}

#[test]
fn one_user_cannot_fill_the_metadata() {
    let node = start_with_users("dohle.metadata.max.bytes=30000", &["mallory", "ada"]);

    // Ever smaller topics take whatever room is left.
    let mut padding = 16_384;
    let mut number = 0;
    while padding > 0 {
        number += 1;
        let command = format!("topic create mallory-{number} --config retention.ms={}1", "0".repeat(padding));
        if let Err(error) = node.as_user("mallory", &command) {
            assert!(error.contains("dohle.metadata.max.bytes"), "{error}");
            padding /= 4;
        }
    }
    node.as_user("ada", "topic create ada-orders --partitions 4").unwrap();
    assert!(node.as_operator("topic describe ada-orders").contains("User:ada"));
}

#[test]
fn one_user_cannot_take_all_partitions() {
    let node = start_with_users("dohle.tenant.max.partitions=20", &["mallory", "ada"]);
    node.as_operator("topic create shared --partitions 21");
    node.as_user("mallory", "topic create mallory-1 --partitions 18").unwrap();
    let one_more = || node.as_user("mallory", "topic create mallory-2 --partitions 1");
    let error = one_more().unwrap_err();
    assert!(error.contains("dohle.tenant.max.partitions"), "{error}");
    node.as_user("ada", "topic create ada-orders --partitions 1").unwrap();

    node.as_operator("topic delete mallory-1 --purge --yes");
    one_more().unwrap();
}

#[test]
fn a_topic_keeps_its_owner_after_a_restart() {
    let mut cluster = Cluster::start(1, &ANONYMOUS_TENANT);
    let created = create(&mut WireClient::connect(cluster.kafka(1)), vec![topic("orders", 1, 1)], false);
    assert_eq!(created[0].1, ErrorCode::None);
    cluster.stop(1);
    cluster.restart(1);
    assert_eq!(shell(&cluster, 1, "dohle topic describe orders -o json").json()["owner"], "User:ANONYMOUS");
}

#[test]
fn one_users_deletions_do_not_purge_anothers_topic() {
    let cluster = Cluster::start(1, &ANONYMOUS_TENANT);
    shell(&cluster, 1, "dohle topic create payments; dohle topic delete payments --yes").ok();

    let mut wire = WireClient::connect(cluster.kafka(1));
    let names: Vec<String> = (0..50).map(|number| format!("app-{number}")).collect();
    for _ in 0..20 {
        let created = create(&mut wire, names.iter().map(|name| topic(name, 1, 1)).collect(), false);
        assert!(created.iter().all(|(_, code)| !code.is_error()), "{created:?}");
        let by_name = |name: &String| DeleteTopicState { name: Some(name.as_str().into()), ..Default::default() };
        let topics = names.iter().map(by_name).collect();
        let deleted = wire.call_latest(&DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() });
        assert!(deleted.responses.iter().all(|it| !it.error_code.is_error()), "{deleted:?}");
    }
    shell(&cluster, 1, "dohle topic restore payments").ok();
}

/// The registry's totals are too large to fill here. Its unit tests check the shares, given the owners in the log.
#[test]
fn a_schema_is_stored_with_the_user_who_pays_for_it() {
    let node = start_with_users(&format!("dohle.schema.registry.listen={}", free_address()), &["ada"]);
    node.write("int.avsc", r#""int""#);
    eventually("the schema is registered", || node.as_user("ada", "schema register ada-value int.avsc"));
    let records = node.as_operator("topic consume _schemas");
    assert!(records.contains(r#""dohleOwner":"User:ada""#), "{records}");
}
