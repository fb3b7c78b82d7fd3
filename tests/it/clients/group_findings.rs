//! Causes each finding about groups, and runs the command that it suggests.

use std::time::{Duration, SystemTime};

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::Value;

use super::create_topic;
use super::findings::{arguments, run};
use crate::cluster::Cluster;
use crate::health::{json, json_at, wait_for_output};
use crate::process::{TIMEOUT, eventually, http_text, poll_until};

const SETTINGS: [&str; 4] = [
    "dohle.findings.transaction.ms=500",
    "group.initial.rebalance.delay.ms=0",
    "offsets.topic.num.partitions=3",
    "transaction.state.log.num.partitions=3",
];

const MINUTE_MS: i64 = 60_000;

#[test]
fn each_group_finding_appears_and_its_command_helps() {
    // With three nodes, a group, a transaction and a partition can each be on a different one.
    let cluster = Cluster::start(3, &SETTINGS);
    check_open_transaction(&cluster);
    check_stalled_group(&cluster);
    check_retention(&cluster);
    check_retention_by_size(&cluster);
}

fn check_open_transaction(cluster: &Cluster) {
    create_topic(&cluster.client(), "ledger", (1, 3), &[]);
    let mut config = cluster.client();
    config.set("transactional.id", "ledger-writer").set("transaction.timeout.ms", "600000");
    let writer: BaseProducer = config.create().unwrap();
    writer.init_transactions(TIMEOUT).unwrap();
    produce(&new_producer(cluster), "ledger", 0, 1, now_ms());
    writer.begin_transaction().unwrap();
    produce(&writer, "ledger", 0, 3, now_ms());
    let reports = consume(cluster, "reports", "ledger", 1);

    let finding = wait_for_finding(cluster, "reports", "group_waiting", "ledger-writer", || poll(&reports));
    assert!(run_command(cluster, &finding, "").contains("Ongoing"));

    // The advice becomes a warning once the transaction is older than this setting. The later checks need it too.
    run(cluster, 1, "config set dohle.findings.group.stall.ms=1000");

    // Without the report of the transaction's coordinator, the finding names only a producer id.
    let finding = wait_for_finding(cluster, "reports", "group_blocked", "ledger-writer", || poll(&reports));
    assert_eq!(finding["command"], "dohle transaction describe ledger-writer");
    let cause = "in ledger-0, because the transaction of ledger-writer";
    let explanation = wait_for_output(cluster, 2, "explain group reports", 0, cause);
    for text in ["holds back 3 records", "times out: in "] {
        assert!(explanation.contains(text), "{explanation}");
    }
    assert!(run_command(cluster, &finding, "").contains("Ongoing"));
    run(cluster, 1, "transaction abort ledger-writer --yes");

    // The group's offset stays before the aborted records and their marker, which it can never receive.
    let lag = || json_at(cluster.admin(1), "group describe reports")["lag"].clone();
    poll_until("the marker is written", lag, |lag| *lag == 4);
    wait_for_sample(cluster, r#"dohle_group_lag_seconds{consumergroup="reports",topic="ledger",partition="0"} 0"#);
    wait_for_no_finding(cluster, "reports");
}

fn check_stalled_group(cluster: &Cluster) {
    create_topic(&cluster.client(), "orders", (2, 3), &[]);
    let producer = new_producer(cluster);
    produce(&producer, "orders", 0, 2, now_ms());
    let billing = consume(cluster, "billing", "orders", 2);
    produce(&producer, "orders", 0, 5, now_ms() - 100 * MINUTE_MS);
    produce(&producer, "orders", 1, 20, now_ms());

    // Like a consumer with auto-commit that hangs on a record, the group repeats its commit.
    let finding =
        wait_for_finding(cluster, "billing", "group_stalled", "orders-0", || commit(&billing, "orders", &[2]));
    let output = run_command(cluster, &finding, "");
    assert!(output.contains("billing-client"), "the command should name the member: {output}");

    // The second partition has no commit, but its records count. A lag is unknown if a leader responds late.
    let described = || json_at(cluster.admin(1), "group describe billing")["lag"].as_u64();
    assert_eq!(poll_until("the lag is described", described, Option::is_some), Some(25));
    let listed = || json_at(cluster.admin(2), "group list")[0]["topic_lags"]["orders"].as_u64();
    assert_eq!(poll_until("the lag is listed", listed, Option::is_some), Some(25));
    wait_for_sample(cluster, r#"kafka_consumergroup_lag_sum{consumergroup="billing",topic="orders"} 25"#);
    wait_for_sample(cluster, r#"dohle_group_lag_seconds{consumergroup="billing",topic="orders",partition="0"} 6"#);

    commit(&billing, "orders", &[7, 20]);
    wait_for_no_finding(cluster, "billing");
}

fn check_retention(cluster: &Cluster) {
    create_topic(&cluster.client(), "clicks", (1, 3), &[("retention.ms", "3600000")]);
    produce(&new_producer(cluster), "clicks", 0, 10, now_ms() - 50 * MINUTE_MS);
    run(cluster, 1, "group reset archive --topic clicks --to-earliest --execute --yes");

    let finding = wait_for_finding(cluster, "archive", "group_records_expiring", "clicks-0", || {});
    assert_eq!(finding["command"], "dohle topic alter -c retention.ms=7200000 clicks");
    run_command(cluster, &finding, "");
    wait_for_no_finding(cluster, "archive");

    run(cluster, 1, "topic trim clicks --before-offset 6 --yes");
    wait_for_finding(cluster, "archive", "group_records_lost", "clicks-0", || {});

    // The warning becomes advice once the group has not advanced for this long.
    run(cluster, 1, "config set dohle.findings.group.idle.ms=1");
    let finding = wait_for_finding(cluster, "archive", "group_idle", "has missed up to 6 records", || {});
    let output = run_command(cluster, &finding, "");
    assert!(output.contains("clicks"), "the command should show the group's offsets: {output}");
    run(cluster, 1, "config unset dohle.findings.group.idle.ms");

    let finding = wait_for_finding(cluster, "archive", "group_records_lost", "clicks-0", || {});
    run_command(cluster, &finding, " --yes");
    wait_for_no_finding(cluster, "archive");
    assert_eq!(json(cluster, 1, "group describe archive")["partitions"][0]["committed"], 6);
}

fn check_retention_by_size(cluster: &Cluster) {
    // Each record fills a segment. The log stays below its limit, but exceeds 80 % of it by more than one segment.
    create_topic(&cluster.client(), "images", (1, 3), &[("segment.bytes", "1048576"), ("retention.bytes", "6500000")]);
    let producer = new_producer(cluster);
    let image = vec![0_u8; 600_000];
    for _ in 0..10 {
        producer.send(BaseRecord::<(), _>::to("images").payload(&image)).map_err(|(error, _)| error).unwrap();
        producer.flush(TIMEOUT).unwrap();
    }
    run(cluster, 1, "group reset gallery --topic images --to-earliest --execute --yes");

    let finding = wait_for_finding(cluster, "gallery", "group_records_expiring", "images-0", || {});
    assert_eq!(finding["command"], "dohle topic alter -c retention.bytes=13000000 images");
    run_command(cluster, &finding, "");
    wait_for_no_finding(cluster, "gallery");
}

fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

/// The checks count records, so a retry after a change of the leader must not repeat one.
fn new_producer(cluster: &Cluster) -> BaseProducer {
    cluster.client().set("enable.idempotence", "true").create().unwrap()
}

fn produce(producer: &BaseProducer, topic: &str, partition: i32, count: usize, timestamp_ms: i64) {
    for _ in 0..count {
        let record = BaseRecord::<(), _>::to(topic).partition(partition).payload("a record").timestamp(timestamp_ms);
        producer.send(record).map_err(|(error, _)| error).unwrap();
    }
    producer.flush(TIMEOUT).unwrap();
}

/// Returns a `read_committed` member that has consumed and committed `count` records of the first partition.
fn consume(cluster: &Cluster, group: &str, topic: &str, count: i64) -> BaseConsumer {
    let mut config = cluster.client();
    config.set("group.id", group).set("client.id", format!("{group}-client"));
    config.set("auto.offset.reset", "earliest").set("enable.auto.commit", "false");
    let consumer: BaseConsumer = config.set("isolation.level", "read_committed").create().unwrap();
    consumer.subscribe(&[topic]).unwrap();
    let mut read = 0;
    let read_more = || {
        read += i64::from(consumer.poll(Duration::from_millis(100)).is_some_and(|record| record.is_ok()));
        read
    };
    poll_until("the group has read the records", read_more, |read| *read == count);
    commit(&consumer, topic, &[count]);
    consumer
}

fn poll(consumer: &BaseConsumer) {
    let has_record = consumer.poll(Duration::ZERO).is_some_and(|record| record.is_ok());
    assert!(!has_record, "the consumer should be blocked");
}

/// Commits one offset for each of the first partitions.
fn commit(consumer: &BaseConsumer, topic: &str, offsets: &[i64]) {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in (0..).zip(offsets) {
        list.add_partition_offset(topic, partition, Offset::Offset(*offset)).unwrap();
    }
    eventually("the offsets are committed", || consumer.commit(&list, CommitMode::Sync));
}

/// Returns the findings about `group` in the output of a command.
fn list_findings(cluster: &Cluster, command: &str, group: &str) -> Option<Vec<Value>> {
    let output = json_at(cluster.admin(3), command);
    let findings = output["findings"].as_array()?.iter();
    Some(findings.filter(|finding| finding["subject"] == format!("group {group}")).cloned().collect())
}

/// Waits until `dohle status` and `dohle explain group` both show this finding with `text`, and no other about the
/// group.
fn wait_for_finding(cluster: &Cluster, group: &str, id: &str, text: &str, before_each_poll: impl Fn()) -> Value {
    let is_expected = |finding: &Value| finding["id"] == id && finding.to_string().contains(text);
    let wait = |command: &str| {
        let list = || {
            before_each_poll();
            list_findings(cluster, command, group).unwrap_or_default()
        };
        poll_until(&format!("`{command}` shows {id}"), list, |found| found.len() == 1 && is_expected(&found[0]))
            .remove(0)
    };
    let in_status = wait("status");
    let explained = wait(&format!("explain group {group}"));
    assert_eq!(in_status["command"], explained["command"]);
    explained
}

fn wait_for_no_finding(cluster: &Cluster, group: &str) {
    let list = || list_findings(cluster, "status", group);
    poll_until("the group has no findings", list, |found| found.as_ref().is_some_and(Vec::is_empty));
}

/// Runs the command of a finding, which must succeed, and returns its output.
fn run_command(cluster: &Cluster, finding: &Value, flags: &str) -> String {
    run(cluster, 1, &format!("{}{flags}", arguments(finding)))
}

/// Waits until some node exports a sample that starts with `sample`.
fn wait_for_sample(cluster: &Cluster, sample: &str) {
    let scrape = || {
        let text: String = (1..=3).map(|node| http_text(cluster.admin(node), "/metrics").unwrap().1).collect();
        text.lines().filter(|line| line.contains("consumergroup=")).map(str::to_owned).collect::<Vec<_>>()
    };
    poll_until(sample, scrape, |lines| lines.iter().any(|line| line.starts_with(sample)));
}
