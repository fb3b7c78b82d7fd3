//! Tests of share groups with the share consumers of three clients, Kafka's tools and the `dohle` commands.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, Mutex};

use super::failover::{NODES, PARTITIONS, TOPIC, wait_for_full_isr};
use super::load::{ClientProgram, Load};
use super::tools::{client_path, install_client, run, run_tool};
use super::{create_topic, observer};
use crate::cluster::Cluster;
use crate::health::{dohle, join_words, json, json_at};
use crate::kafka_api::start_offset_and_lag;
use crate::process::{poll_until, wait_for_count, with_timeout};
use crate::programs::is_missing;
use crate::security::commands::shell;

/// Runs three members of a share group under load. A record that is delivered again after its acceptance was confirmed
/// would be confirmed twice.
fn kill_each_broker(script: &str, program: &str) {
    let mut command = Command::new(install_client(script));
    let settings = ["share.coordinator.state.topic.num.partitions=3", "offsets.topic.num.partitions=3"];
    let mut cluster = Cluster::start(NODES, &[&settings[..], &["auto.leader.rebalance.enable=false"]].concat());
    // In this order, a broker that knows the topic has also applied the setting.
    json(&cluster, 1, "config set --group workers share.auto.offset.reset=earliest");
    create_topic(&cluster.client(), TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let (observer, load) = (observer(&cluster.client()), Load::librdkafka(&cluster.client()));
    // For each received record, the number of times that its acceptance was confirmed.
    let records = Arc::<Mutex<BTreeMap<(i64, i64), u32>>>::default();
    let shared = Arc::clone(&records);
    let members =
        ClientProgram::start(command.args([program, &cluster.bootstrap(), TOPIC, "workers", "3"]), move |line| {
            let numbers: Vec<i64> = line.split(' ').skip(1).map(|number| number.parse().unwrap()).collect();
            for offset in numbers[1]..=numbers[2] {
                *shared.lock().unwrap().entry((numbers[0], offset)).or_default() +=
                    u32::from(line.starts_with("confirmed"));
            }
        });
    let confirmed = || records.lock().unwrap().values().filter(|count| **count > 0).count();
    for node in 1..=NODES {
        wait_for_count("records are confirmed", confirmed() + 200, confirmed);
        wait_for_full_isr(&observer);
        cluster.kill(node);
        wait_for_count("records are confirmed without the node", confirmed() + 200, confirmed);
        cluster.restart(node);
    }
    let produced = load.finish().1.count();
    wait_for_count("every record is received", produced, || records.lock().unwrap().len());
    poll_until("every record is finished", || json(&cluster, 1, "group describe workers"), |group| group["lag"] == 0);
    members.finish();
    assert_eq!(records.lock().unwrap().iter().find(|(_, count)| **count > 1), None);
}

#[test]
fn dohle_commands_consume_explain_and_reset_a_share_group() {
    let cluster = Cluster::start(3, &["share.coordinator.state.topic.num.partitions=1"]);
    let run = |arguments: &str| {
        let (code, output) = dohle(&cluster, 1, arguments);
        assert_eq!(code, Some(0), "`{arguments}`: {output}");
        output
    };
    run("config set --group workers share.auto.offset.reset=earliest");
    run("topic create jobs --partitions 1");
    // The command retries until the leader knows the topic, and thus the setting. Each record gets its own batch.
    shell(&cluster, 1, "for job in a b c; do echo $job | dohle topic produce jobs; done").ok();

    assert_eq!(run("topic consume jobs --share-group workers --limit 2"), "a\nb\n");
    let lag = || json_at(cluster.admin(2), "group describe workers")["lag"].clone();
    assert_eq!(poll_until("node 2 knows the lag", lag, |lag| lag.is_i64()), 1);
    assert_eq!(run("topic consume jobs --share-group workers"), "c\n");
    for group in ["workers", "latecomers"] {
        assert!(run(&format!("topic consume jobs --share-group {group}")).starts_with("note: no records"));
    }
    let explanation = run("explain group workers");
    assert!(explanation.contains("workers has no members") && explanation.contains("share protocol"), "{explanation}");

    run("group reset workers --topic jobs --to-offset 1 --execute --yes");
    assert_eq!(run("topic consume jobs --share-group workers"), "b\nc\n");
    run("topic consume jobs --group readers");
    let (code, output) = dohle(&cluster, 1, "topic consume jobs --share-group readers");
    assert!(code != Some(0) && output.contains("not a share group"), "{output}");
}

mod java {
    use super::*;

    #[test]
    fn kafka_tools_consume_reset_and_delete_a_share_group() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut cluster = Cluster::start(1, &[]);
        let bootstrap = cluster.bootstrap();
        let tool = |name, arguments: &str| run_tool(name, &bootstrap, &Vec::from_iter(arguments.split(' ')), "").output;
        let groups = |arguments: &str| tool("kafka-share-groups", &format!("--group workers {arguments}"));
        let consume = || tool("kafka-console-share-consumer", "--group workers --topic jobs --max-messages 100");
        create_topic(&cluster.client(), "jobs", (1, 1), &[]);
        let lines: String = (0..100).map(|number| format!("job {number}\n")).collect();
        run_tool("kafka-console-producer", &bootstrap, &["--topic", "jobs"], &lines);

        tool("kafka-configs", "--alter --group workers --add-config share.auto.offset.reset=earliest");
        assert_eq!(consume(), lines);
        cluster.kill(1);
        cluster.restart(1);
        let words = |text: String| join_words(&text);
        assert_eq!(start_offset_and_lag(&bootstrap, "workers", "jobs"), (100, 0));
        assert_eq!(words(groups("--describe")), "GROUP TOPIC PARTITION START-OFFSET LAG workers jobs 0 100 0");
        assert_eq!(words(tool("kafka-groups", "--list")), "GROUP TYPE PROTOCOL workers Share share");

        groups("--topic jobs --reset-offsets --to-earliest --execute");
        assert_eq!(consume(), lines);
        groups("--delete");
        assert_eq!(tool("kafka-share-groups", "--list").trim(), "");
        assert_eq!(start_offset_and_lag(&bootstrap, "workers", "jobs"), (-1, -1));
    }

    #[test]
    fn dead_letters_are_the_same_as_in_kafka() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let cluster = Cluster::start(1, &["share.coordinator.state.topic.num.partitions=1"]);
        let mut command = with_timeout(&install_client("kafka-tools.sh"));
        let output = run(command.args([client_path("java/DeadLetters.java"), cluster.bootstrap()]), "").output;
        assert_eq!(output, include_str!("../../clients/java/dead_letters.txt"));
    }

    #[test]
    fn java_members_finish_every_record_once_while_each_broker_is_killed() {
        if !is_missing(&["java", "mvn"]) {
            kill_each_broker("kafka-tools.sh", &client_path("java/Queue.java"));
        }
    }
}

mod python {
    use super::*;

    #[test]
    fn librdkafka_members_finish_every_record_once_while_each_broker_is_killed() {
        if !is_missing(&["python3"]) {
            kill_each_broker("python-client.sh", "confluent_kafka_queue.py");
        }
    }
}

mod go {
    use super::*;

    #[test]
    fn franz_go_members_finish_every_record_once_while_each_broker_is_killed() {
        if !is_missing(&["go"]) {
            kill_each_broker("go-client.sh", "queue");
        }
    }
}
