//! Tests of `dohle topic produce|consume` and of the console producer and consumer, with kcat and librdkafka as peers.

use std::collections::BTreeSet;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};

use super::create_topic;
use crate::cluster::Cluster;
use crate::process::{TIMEOUT, poll_until};
use crate::programs::is_missing;
use crate::security::commands::{Outcome, shell};

/// Runs a script in which `$K` is kcat, `$P` the console producer and `$C` the console consumer.
fn sh(cluster: &Cluster, script: &str) -> Outcome {
    let broker = cluster.kafka(1);
    let setup = format!(
        "for tool in producer consumer; do ln -sf \"$(command -v dohle)\" kafka-console-$tool; done
         K='kcat -q -b {broker}' P='./kafka-console-producer --broker-list {broker}'
         C='./kafka-console-consumer --bootstrap-server {broker}'"
    );
    shell(cluster, 1, &format!("{setup}\n{script}"))
}

fn start(topics: &[(&str, i32)]) -> Cluster {
    let cluster = Cluster::start(1, &["offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1"]);
    topics.iter().for_each(|(name, partitions)| create_topic(&cluster.client(), name, (*partitions, 1), &[]));
    cluster
}

#[test]
fn json_lines_round_trip_and_start_positions_select_records() {
    let cluster = start(&[]);
    create_topic(&cluster.client(), "a", (2, 1), &[("retention.ms", "-1")]);
    let sh = |script: &str| sh(&cluster, script);
    let lines = r#"{"partition":1,"offset":0,"timestamp_ms":1000000000000,"key_base64":"/wA=","value":"one"}
{"partition":1,"offset":1,"timestamp_ms":1000000001000,"key":"","headers":[{"key":"h","value_base64":"gA=="}]}
{"partition":1,"offset":2,"timestamp_ms":1000000002000,"value":"","headers":[{"key":"h"}]}
"#;
    assert_eq!(sh(&format!("printf %s '{lines}' | dohle topic produce a -i json")).ok(), "wrote 3 records to a\n");
    assert_eq!(sh("echo no | dohle topic produce a --dry-run").ok(), "would write 1 record to a\n");
    assert_eq!(sh("dohle topic consume a -o json").ok(), lines);
    let written = sh("echo k:v | dohle topic produce a -p 1 --key-separator : -H x=y -o json").json();
    assert_eq!((&written["partition"], &written["offset"]), (&1.into(), &3.into()));
    assert_eq!(sh("dohle topic consume a --since 10m --print key,headers,value").ok(), "k\tx=y\tv\n");
    for (flags, offsets) in [
        ("--since 2001-09-09T01:46:41 -n 2", "1\n2\n"),
        ("--since 2100-01-01", ""),
        ("--offset 3", "3\n"),
        ("--offset -2 -p 1", "2\n3\n"),
        ("--offset end", ""),
        ("-p 0", ""),
    ] {
        assert_eq!(sh(&format!("dohle topic consume a --print offset {flags}")).ok(), offsets, "{flags}");
    }
    let follow = "dohle topic consume a --offset 4 -p 1 -f -n 1 & echo new | dohle topic produce a -p 1 >&2; wait $!";
    assert_eq!(sh(follow).ok(), "new\n");
    sh("printf 'k:kept\\nbad\\n' | dohle topic produce a -p 0 --key-separator :").assert_fails(2, "line 2");
    assert_eq!(sh("dohle topic consume a -p 0").ok(), "kept\n");
    sh("head -c 1500000 /dev/zero | dohle topic produce a").assert_fails(1, "MESSAGE_TOO_LARGE");
    sh("dohle topic consume a -p 2").assert_fails(4, "no partition 2");
    sh("dohle topic produce missing").assert_fails(4, "does not exist");
}

#[test]
fn partitions_and_compression_agree_with_kcat() {
    if is_missing(&["kcat"]) {
        return;
    }
    let cluster = start(&[("ours", 7), ("theirs", 7)]);
    let sh = |script: &str| sh(&cluster, script);
    sh("seq 1 97 20000 | sed 's/.*/&:aaaaaaaaaaaaaaaaaaaaaaaa/' > input
        dohle topic produce ours --key-separator : < input
        $K -P -t theirs -K : -X topic.partitioner=murmur2_random < input
        for codec in gzip snappy lz4 zstd; do
            $K -P -t theirs -K : -X topic.partitioner=murmur2_random -z $codec < input
            $P --topic ours --compression-codec $codec --property parse.key=true --property key.separator=: < input
        done")
    .ok();
    let ours = sh("$K -C -e -t ours -f '%p\\t%k\\t%s\\n' | sort").ok();
    assert_eq!(ours.lines().count(), 5 * 207);
    assert_eq!(sh("dohle topic consume theirs --print partition,key,value | sort").ok(), ours);
}

#[test]
fn group_commits_only_printed_records_and_shares_partitions() {
    let cluster = start(&[("a", 2)]);
    let sh = |script: &str| sh(&cluster, script);
    sh("seq 5 | dohle topic produce a -p 0").ok();
    sh("dohle topic consume a -g g > /dev/full").assert_fails(1, "failed to write");
    assert_eq!(sh("dohle topic consume a -g g -n 2").ok(), "1\n2\n");
    sh("$C --topic a --group g > /dev/full").assert_fails(1, "failed to write");
    assert_eq!(sh("$C --topic a --group g --max-messages 1").ok(), "3\n");
    assert_eq!(sh("dohle topic consume a -g g").ok(), "4\n5\n");
    assert_eq!(sh("dohle topic consume a -g g").ok(), "");

    sh("echo 6 | dohle topic produce a -p 1").ok();
    let mut config = cluster.client();
    let other: BaseConsumer = config.set("group.id", "shared").set("enable.auto.commit", "false").create().unwrap();
    other.subscribe(&["a"]).unwrap();
    let poll = || {
        drop(other.poll(Duration::from_millis(50)));
        other.assignment().unwrap().count()
    };
    poll_until("librdkafka to own both partitions", poll, |count| *count == 2);
    let printed = std::thread::scope(|scope| {
        let command = scope.spawn(|| sh("dohle topic consume a -g shared --print partition").ok());
        poll_until("the command to finish", || (poll(), command.is_finished()), |(_, is_finished)| *is_finished);
        command.join().unwrap()
    });
    assert_eq!(printed.lines().collect::<BTreeSet<_>>().len(), 1, "the command should own one partition: {printed}");
}

#[test]
fn read_committed_skips_aborted_and_open_transactions() {
    let cluster = start(&[("a", 1)]);
    let mut config = cluster.client();
    let producer: ThreadedProducer<DefaultProducerContext> =
        config.set("transactional.id", "t").set("transaction.timeout.ms", "300000").create().unwrap();
    producer.init_transactions(TIMEOUT).unwrap();
    for value in ["aborted", "committed", "open"] {
        producer.begin_transaction().unwrap();
        producer.send(BaseRecord::<(), _>::to("a").payload(value)).unwrap();
        producer.flush(TIMEOUT).unwrap();
        match value {
            "aborted" => producer.abort_transaction(TIMEOUT).unwrap(),
            "committed" => producer.commit_transaction(TIMEOUT).unwrap(),
            _ => {}
        }
    }
    assert_eq!(sh(&cluster, "dohle topic consume a --read-committed").ok(), "committed\n");
    assert_eq!(sh(&cluster, "dohle topic consume a").ok(), "aborted\ncommitted\nopen\n");
    let script = "$C --topic a --from-beginning --isolation-level read_committed --max-messages 1";
    assert_eq!(sh(&cluster, script).ok(), "committed\n");
}

#[test]
fn console_tools_accept_old_and_new_flags_and_print_kafkas_formats() {
    let cluster = start(&[]);
    let sh = |script: &str| sh(&cluster, script);
    sh("echo a | $P --topic new --producer-property acks=all
        echo b | $P --topic new --command-property acks=1
        echo k,c,d | $P --topic new --request-required-acks 1 --property parse.key=true --property key.separator=,
        printf 'h:1,i:-\\t-\\r\\n' | $P --topic new --reader-property parse.headers=true --property null.marker=-")
    .ok();
    let flags = "--property print.key=true --formatter-property print.headers=true --property print.offset=true";
    let outcome = sh(&format!("$C --topic new --from-beginning --group g --max-messages 4 {flags}"));
    assert_eq!(outcome.err, "Processed a total of 4 messages\n");
    let expected = "Offset:0\tNO_HEADERS\tnull\ta\nOffset:1\tNO_HEADERS\tnull\tb\nOffset:2\tNO_HEADERS\tk\tc,d\n\
                    Offset:3\th:1,i:null\tnull\tnull\n";
    assert_eq!(outcome.ok(), expected);
    assert_eq!(sh("$C --topic new --partition 0 --offset 1 --max-messages 1").ok(), "b\n");
    assert_eq!(sh("$C --topic new --timeout-ms 200").ok(), "");

    // The topic starts with the group's metadata, which is not printed, and then has the commit of the start position.
    let commits = |class: &str| {
        sh(&format!("$C --topic __consumer_offsets --from-beginning --max-messages 4 --formatter '{class}'")).ok()
    };
    let old = commits("kafka.coordinator.group.GroupMetadataManager$OffsetsMessageFormatter");
    assert!(old.starts_with("[g,new,0]::OffsetAndMetadata(offset=0, leaderEpoch=Optional.empty, metadata=, "), "{old}");
    let new = commits("org.apache.kafka.tools.consumer.OffsetsMessageFormatter");
    let key = r#"{"key":{"type":1,"data":{"group":"g","topic":"new","partition":0}},"#;
    assert!(new.starts_with(&format!(r#"{key}"value":{{"version":4,"data":{{"offset":0,"leaderEpoch":-1,"#)), "{new}");

    sh("echo a | $P --topic new --property parse.key=true").assert_fails(1, "No key separator found on line number 1");
    sh("$P --topic new --producer-property linger=1").assert_fails(2, "unsupported property");
    sh("$P --topic new --producer-property acks=0").assert_fails(2, "unsupported value");
    sh("$C --topic new --property print.everything=true").assert_fails(2, "unsupported property");
    sh("$C --topic new --formatter Other").assert_fails(2, "unsupported formatter");
    sh("$C --topic new --enable-systest-events").assert_fails(2, "unexpected argument");
}

#[test]
fn records_need_the_acls_that_kafka_clients_need() {
    let cluster = start(&[("a", 1)]);
    let sh = |script: &str| sh(&cluster, script);
    sh("dohle cluster secure --enforce-acls --force
        dohle user create bob --client-properties bob
        dohle acl grant bob --operation describe --topic a
        echo one | dohle topic produce a")
    .ok();
    let as_bob = |command: &str| sh(&format!("echo two | DOHLE_DATA_DIR=elsewhere {command} --command-config bob"));
    as_bob("dohle topic produce a").assert_fails(1, "lacks the Write permission");
    as_bob("dohle topic consume a").assert_fails(1, "lacks the Read permission on topic");
    as_bob("$P --topic a").assert_fails(1, "AUTHORIZATION_FAILED");
    as_bob("$C --topic a").assert_fails(1, "AUTHORIZATION_FAILED");
    sh("dohle acl grant bob --producer --topic a; dohle acl grant bob --consumer --topic a --group own").ok();
    as_bob("dohle topic produce a").ok();
    as_bob("dohle topic consume a -g other").assert_fails(1, "lacks the Read permission on group");
    assert_eq!(as_bob("dohle topic consume a -g own").ok(), "one\ntwo\n");
}
