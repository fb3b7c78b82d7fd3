//! Tests of everything that moves the start of a tiered topic, and of what must not move it.

use dohle::kafka_wire::ErrorCode;
use rdkafka::admin::{NewTopic, TopicReplication};
use rdkafka::error::RDKafkaErrorCode;

use super::claim;
use super::store::Store;
use super::topic::{
    BATCH_INTERVAL_MS, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, JOBS, LATEST_TIERED, SEGMENT_SETTINGS, TIERED, Topic,
};
use crate::clients::findings::run;
use crate::clients::mirroring::topics::{set_setting, trim};
use crate::clients::{create_topic, try_create_topic};
use crate::cluster::Cluster;
use crate::health::{dohle, join_words};
use crate::kafka_api::wire::now;
use crate::kafka_api::{SET, TOPIC, WireClient, alter, change};
use crate::process::poll_until;

#[track_caller]
fn assert_refused(cluster: &Cluster, key: &str, value: &str) {
    let resource = || change(TOPIC, JOBS, &[(key, SET, Some(value))]);
    let send = || alter(&mut WireClient::connect(cluster.kafka(1)), vec![resource()])[0];
    assert_eq!(poll_until("the controller decides", send, |code| !code.is_retriable()), ErrorCode::InvalidConfig);
}

/// Returns a topic with seven batches, which had them before it became tiered.
fn check_switching_on(cluster: &Cluster, store: &Store) -> Topic {
    let compacted = NewTopic::new("balances", 1, TopicReplication::Fixed(1)).set("cleanup.policy", "compact");
    let refused = try_create_topic(&cluster.client(), &compacted.set(TIERED.0, TIERED.1));
    assert_eq!(refused, Err(("balances".to_owned(), RDKafkaErrorCode::InvalidConfig)));
    let create = "topic create balances --config cleanup.policy=compact --config remote.storage.enable=true";
    let (code, error) = dohle(cluster, 1, create);
    assert!(
        code != Some(0) && join_words(&error).contains("only supports topics with cleanup.policy=delete"),
        "{error}"
    );

    create_topic(&cluster.client(), JOBS, (1, 1), &SEGMENT_SETTINGS);
    let mut topic = Topic::new(cluster, JOBS);
    topic.append(7);
    let queries = [EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD];
    assert_eq!(queries.map(|query| topic.look_up(query)), [0, -1, -1]);

    set_setting(cluster, JOBS, TIERED.0, TIERED.1);
    topic.wait_until_tiered();
    store.wait_for_segments(6);
    topic.wait_for_start(0);
    assert_refused(cluster, "cleanup.policy", "compact");
    topic
}

/// Moves the start to offset 40 in three ways. Each must delete its own objects, and no others.
fn check_deletions(cluster: &Cluster, store: &Store, topic: &Topic) {
    store.take_away();
    trim(cluster, JOBS, 15);
    store.bring_back();
    store.wait_for_segments(5);
    topic.wait_for_start(15);

    let retention_ms = now().0 - topic.timestamp_of(30) + BATCH_INTERVAL_MS / 2;
    set_setting(cluster, JOBS, "retention.ms", &retention_ms.to_string());
    store.wait_for_segments(3);
    topic.wait_for_start(30);
    set_setting(cluster, JOBS, "retention.ms", "-1");

    // The limit applies to the sum of both tiers.
    let retention_bytes: usize = topic.batches[4..].iter().map(|batch| batch.len()).sum();
    set_setting(cluster, JOBS, "retention.bytes", &retention_bytes.to_string());
    store.wait_for_segments(2);
    topic.wait_for_start(40);
    set_setting(cluster, JOBS, "retention.bytes", "-1");
}

fn check_switching_off_and_on(cluster: &Cluster, store: &Store, topic: &mut Topic) {
    assert_refused(cluster, TIERED.0, "false");
    set_setting(cluster, JOBS, "remote.log.delete.on.disable", "true");
    set_setting(cluster, JOBS, TIERED.0, "false");
    let local_start = topic.tail();
    store.wait_for_segments(0);
    topic.wait_for_start(local_start);

    set_setting(cluster, JOBS, TIERED.0, TIERED.1);
    topic.append(2);
    topic.wait_until_tiered();
    store.wait_for_segments(2);
    topic.wait_for_start(local_start);
}

#[test]
fn remote_records_stay_until_retention_or_an_operator_deletes_them() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let mut topic = check_switching_on(&cluster, &store);
    check_deletions(&cluster, &store, &topic);

    // The restart empties the cache, so the last step reads what the store still has.
    run(&cluster, 1, "topic delete jobs --yes");
    store.wait_until_settled();
    cluster.kill(1);
    cluster.restart(1);
    claim(&cluster, "remote claim --yes");
    run(&cluster, 1, "topic restore jobs");
    topic.wait_for_start(40);

    check_switching_off_and_on(&cluster, &store, &mut topic);
    run(&cluster, 1, "topic delete jobs --purge --yes");
    store.wait_for_segments(0);
}
