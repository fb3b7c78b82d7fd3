//! Tests of the clients that keep running while `dohle topic restore` replaces or renames their topic.

use dohle::base::ids::{ProducerEpoch, ProducerId, Uuid};
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::record::BatchBuilder;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Message, Offset, TopicPartitionList};

use super::create_topic;
use super::transactions::{begin_with, produce_numbers, read_committed_through};
use crate::cluster::Cluster;
use crate::health::{dohle, json, wait_for_output};
use crate::kafka_api::share_groups::{Worker, start};
use crate::kafka_api::wire::now;
use crate::kafka_api::{WireClient, create, start_offset_and_lag, topic};
use crate::process::{TIMEOUT, poll_until};

const ACCEPT: i8 = 1;

/// The check for readers trusts only a partition that has never lost its leader, so a slow broker must not be fenced.
const NEVER_FENCED: [&str; 2] = ["auto.create.topics.enable=false", "broker.session.timeout.ms=600000"];

/// Sends an idempotent producer's batch to the topic that is now called `jobs`, and returns the final result.
fn produce(cluster: &Cluster, producer: ProducerId, (epoch, sequence): (i16, i32), value: &str) -> ErrorCode {
    let builder = BatchBuilder::idempotent(producer, ProducerEpoch(epoch), sequence);
    let batch = builder.record(now(), None, Some(value.as_bytes()), &[]).build();
    let bytes = batch.parts().map(|part| &part[..]).concat();
    let send = || WireClient::connect(cluster.kafka(1)).try_produce("jobs", bytes.clone().into());
    poll_until("the leader responds", send, |code| !code.is_retriable())
}

/// Starts a member of the group `billing`, and waits until it has a position in `jobs`. It commits nothing.
fn start_consumer(cluster: &Cluster) -> BaseConsumer {
    let mut config = cluster.client();
    config.set("group.id", "billing").set("enable.auto.commit", "false").set("auto.offset.reset", "earliest");
    let consumer: BaseConsumer = config.create().unwrap();
    consumer.subscribe(&["jobs"]).unwrap();
    let has_record = || consumer.poll(TIMEOUT).is_some_and(|record| record.is_ok());
    poll_until("the consumer gets a record", has_record, |has_record| *has_record);
    consumer
}

#[test]
fn consumers_prevent_a_replacement_and_other_clients_stay_with_their_topic_id() {
    let cluster = start(1, &["auto.create.topics.enable=false", "group.initial.rebalance.delay.ms=0"]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let init = InitProducerIdRequest { transactional_id: None, ..Default::default() };
    let init = poll_until("the producer gets an id", || wire.call(4, &init), |it| !it.error_code.is_error());
    let producer = ProducerId(init.producer_id);

    // Clients of each kind use the original topic.
    let mut worker = Worker::join(&cluster, 1, "first");
    let finished = worker.fetch(3).len();
    assert_eq!(worker.acknowledge(0, &vec![ACCEPT; finished]), ErrorCode::None);
    assert_eq!(produce(&cluster, producer, (0, 0), "first epoch"), ErrorCode::None);
    let before = begin_with(&cluster.client(), "before", "jobs", "before");
    let original = json(&cluster, 1, "topic delete jobs")["topic_id"].as_str().unwrap().to_owned();

    // They go on with the topic that takes its name.
    create_topic(&cluster.client(), "jobs", (1, 1), &[]);
    assert_eq!(produce(&cluster, producer, (0, 1), "gap"), ErrorCode::None);
    let [committed, aborted] = ["committed", "aborted"].map(|id| begin_with(&cluster.client(), id, "jobs", id));

    let consumer = start_consumer(&cluster);
    let replace = format!("topic restore jobs --id {original} --replace --yes");
    let (code, text) = dohle(&cluster, 1, &replace);
    assert!(code != Some(0) && text.contains("billing") && text.contains("--force"), "{text}");
    drop(consumer);

    let topic_id = wire.topic_id("jobs");
    let partitions = vec![FetchPartition { fetch_offset: 3, partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
    let request = FetchRequest { topics, ..Default::default() };
    let session_id = wire.call_latest(&FetchRequest { session_epoch: 0, ..request }).session_id;
    let mut session_epoch = 0;
    let mut fetch = || {
        session_epoch += 1;
        let response = wire.call_latest(&FetchRequest { session_id, session_epoch, ..Default::default() });
        assert_eq!(response.error_code, ErrorCode::None);
        response.responses.first().map(|topic| topic.partitions[0].error_code)
    };
    json(&cluster, 1, &format!("{replace} --force"));

    // The session must not pass on the restored topic's records as those of the replaced one.
    poll_until("the session reports the deletion", &mut fetch, |code| *code == Some(ErrorCode::UnknownTopicId));
    assert_eq!(start_offset_and_lag(cluster.kafka(1), "workers", "jobs").0, finished as i64);
    assert_eq!(worker.fetch(1)[0], (finished as i64, 1));

    // The restored topic has not seen the producer's last batch, so it accepts one gap. It still detects retries.
    assert_eq!(produce(&cluster, producer, (0, 0), "first epoch"), ErrorCode::None);
    assert_eq!(produce(&cluster, producer, (0, 2), "after the gap"), ErrorCode::None);
    assert_eq!(produce(&cluster, producer, (0, 2), "after the gap"), ErrorCode::None);
    assert_eq!(produce(&cluster, producer, (0, 4), "rejected"), ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(produce(&cluster, producer, (1, 0), "second epoch"), ErrorCode::None);

    aborted.abort_transaction(TIMEOUT).unwrap();
    committed.commit_transaction(TIMEOUT).unwrap();
    before.commit_transaction(TIMEOUT).unwrap();
    let restored = read_committed_through(&cluster.client(), "jobs", "second epoch");
    assert_eq!(restored, ["after the gap", "before", "first epoch", "job", "second epoch"]);

    // The log now starts after the producer's last batch. That must not pass for a restore, and allow another gap.
    json(&cluster, 1, "topic trim jobs --all --yes");
    assert_eq!(produce(&cluster, producer, (1, 2), "rejected"), ErrorCode::OutOfOrderSequenceNumber);

    json(&cluster, 1, "topic restore jobs --as gap");
    poll_until("the session follows the topic", &mut fetch, |code| *code == Some(ErrorCode::None));
    begin_with(&cluster.client(), "last", "gap", "last").commit_transaction(TIMEOUT).unwrap();
    assert_eq!(read_committed_through(&cluster.client(), "gap", "last"), ["committed", "gap", "last"]);

    // The offsets of a deleted topic are stored under such a name.
    let reserved = format!("jobs:{original}");
    assert_eq!(create(&mut wire, vec![topic(&reserved, 1, 1)], false)[0].1, ErrorCode::InvalidTopicException);
}

/// Starts a consumer of the group `billing` that assigns itself the only partition of `jobs`, from its beginning.
fn assign(cluster: &Cluster, reset_policy: &str) -> BaseConsumer {
    let mut config = cluster.client();
    config.set("group.id", "billing").set("enable.auto.commit", "false").set("auto.offset.reset", reset_policy);
    let consumer: BaseConsumer = config.create().unwrap();
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset("jobs", 0, Offset::Beginning).unwrap();
    consumer.assign(&partitions).unwrap();
    consumer
}

/// Returns the value of the consumer's next record, or the error that it reports instead.
fn next_value(consumer: &BaseConsumer) -> KafkaResult<String> {
    let record = consumer.poll(TIMEOUT).expect("the consumer should get a record or an error")?;
    Ok(String::from_utf8_lossy(record.payload().unwrap()).into_owned())
}

#[test]
fn running_clients_do_not_carry_their_progress_into_the_restored_topic() {
    let cluster = Cluster::start(1, &NEVER_FENCED);
    let producer: BaseProducer = cluster.client().set("enable.idempotence", "true").create().unwrap();
    let send = |values: &[&str]| {
        for value in values {
            let record = BaseRecord::<(), str>::to("jobs").partition(0).payload(*value);
            producer.send(record).map_err(|(error, _)| error).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();
    };
    create_topic(&cluster.client(), "jobs", (1, 1), &[]);
    send(&["a", "b", "c", "d"]);
    json(&cluster, 1, "group reset billing --topic jobs --to-offset 1 --execute --yes");
    let original = json(&cluster, 1, "topic delete jobs")["topic_id"].as_str().unwrap().to_owned();

    // As in Kafka, a topic that is merely created again accepts a commit with an epoch of its predecessor.
    create_topic(&cluster.client(), "jobs", (1, 1), &[]);
    let partitions = vec![OffsetCommitRequestPartition { committed_leader_epoch: 0, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: "jobs".into(), partitions, ..Default::default() }];
    let request = OffsetCommitRequest { group_id: "audit".into(), topics, ..Default::default() };
    let commit = || WireClient::connect(cluster.kafka(1)).call(8, &request).topics[0].partitions[0].error_code;
    poll_until("the commit is accepted", commit, |code| *code == ErrorCode::None);

    // The consumers reach offset 2, which the original topic has too. They are in no group.
    send(&["x", "y"]);
    let resetting = assign(&cluster, "earliest");
    let failing = assign(&cluster, "error");
    for consumer in [&resetting, &failing] {
        assert_eq!([next_value(consumer).unwrap(), next_value(consumer).unwrap()], ["x", "y"]);
    }
    let replace = format!("topic restore jobs --id {original} --replace --yes");
    wait_for_output(&cluster, 1, &replace, 5, "a client has read");
    json(&cluster, 1, &format!("{replace} --force"));

    assert_eq!(next_value(&failing), Err(KafkaError::MessageConsumption(RDKafkaErrorCode::AutoOffsetReset)));
    let refused = Some(KafkaError::ConsumerCommit(RDKafkaErrorCode::OffsetOutOfRange));
    let commit = || failing.commit_consumer_state(CommitMode::Sync).err();
    poll_until("the commit is refused", commit, |error| *error == refused);
    assert_eq!(json(&cluster, 1, "group describe billing")["partitions"][0]["committed"], 1);

    send(&["e"]);
    for expected in ["a", "b", "c", "d", "e"] {
        assert_eq!(next_value(&resetting).unwrap(), expected);
    }
}

#[test]
fn a_replacement_needs_force_once_a_consumer_may_have_a_position() {
    let mut cluster = Cluster::start(1, &NEVER_FENCED);

    // Deletes a topic and creates it again. Returns the command that checks whether the new one can be replaced.
    let create_twice = |name: &str| {
        create_topic(&cluster.client(), name, (1, 1), &[]);
        json(&cluster, 1, &format!("topic delete {name}"));
        create_topic(&cluster.client(), name, (1, 1), &[]);
        format!("topic restore {name} --replace --dry-run")
    };

    // Neither a producer nor an operator who looks at the records takes a position into the restored topic.
    let replace = create_twice("jobs");
    produce_numbers(&cluster.client(), "jobs", 0..2);
    wait_for_output(&cluster, 1, "topic consume jobs", 0, "1");
    wait_for_output(&cluster, 1, &replace, 0, "would restore");

    // This consumer is in no group, sends no more fetches, and is not the last one to have read the partition.
    let paused = assign(&cluster, "earliest");
    next_value(&paused).unwrap();
    paused.pause(&paused.assignment().unwrap()).unwrap();
    next_value(&assign(&cluster, "earliest")).unwrap();
    let text = wait_for_output(&cluster, 1, &replace, 5, "a client has read partition 0 of topic jobs");
    assert!(text.contains("--force") && text.contains("skip"), "{text}");
    drop(paused);

    // A consumer that starts at the end needs no fetch to get a position. At offset 0, it would skip nothing.
    let replace = create_twice("events");
    let wait_for_end = |end: i64| {
        let producer: BaseProducer = cluster.client().create().unwrap();
        let list_offsets = || producer.client().fetch_watermarks("events", 0, TIMEOUT).ok();
        poll_until("the leader reports the offsets", list_offsets, |offsets| *offsets == Some((0, end)));
    };
    wait_for_end(0);
    wait_for_output(&cluster, 1, &replace, 0, "would restore");
    produce_numbers(&cluster.client(), "events", 0..2);
    wait_for_end(2);
    wait_for_output(&cluster, 1, &replace, 5, "a client has read partition 0 of topic events");

    // The broker forgets its readers when it restarts.
    cluster.kill(1);
    cluster.restart(1);
    wait_for_output(&cluster, 1, &replace, 5, "partition 0 has had a change of its leader or replicas");
}

#[test]
fn an_abandoned_restore_keeps_its_reservation_until_a_consumer_cancels_it() {
    let cluster = Cluster::start(1, &NEVER_FENCED);
    let names = ["jobs", "events", "bills", "traces", "mails", "tasks"];
    let replace = |name: &str| format!("topic restore {name} --replace --yes");
    for name in names {
        create_topic(&cluster.client(), name, (1, 1), &[]);
        json(&cluster, 1, &format!("topic delete {name}"));
        create_topic(&cluster.client(), name, (1, 1), &[]);
        produce_numbers(&cluster.client(), name, 0..2);
    }

    // Without a grace period, a restore fails only after its check. That leaves the same state as a dead admin node.
    json(&cluster, 1, "config set dohle.topic.delete.grace.ms=0");
    for name in names {
        wait_for_output(&cluster, 1, &replace(name), 5, "would be erased");
    }
    json(&cluster, 1, "config set dohle.topic.delete.grace.ms=3600000");

    // A consumer retries without reporting an error. Only a refused one causes this reason.
    let cancelled = "a consumer has cancelled an earlier restore";
    next_value(&assign(&cluster, "earliest")).unwrap();
    let text = wait_for_output(&cluster, 1, &replace("jobs"), 5, cancelled);
    assert!(text.contains("--force"), "{text}");
    json(&cluster, 1, &format!("{} --force", replace("jobs")));

    // The end offset is withheld until the restore can no longer commit.
    let partitions = vec![ListOffsetsPartition { timestamp: -1, current_leader_epoch: -1, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: "events".into(), partitions, ..Default::default() }];
    let request = ListOffsetsRequest { topics, ..Default::default() };
    let find_end = || {
        let response = WireClient::connect(cluster.kafka(1)).call(7, &request);
        let end = &response.topics[0].partitions[0];
        (end.error_code, end.offset)
    };
    assert_eq!(find_end(), (ErrorCode::NotLeaderOrFollower, -1));
    poll_until("the reservation ends", find_end, |end| *end == (ErrorCode::None, 2));
    wait_for_output(&cluster, 1, &replace("events"), 5, cancelled);

    // These commands look up offsets, and then use them under the topic's name. The console commits the offsets of a
    // dry run once the operator has confirmed them.
    wait_for_output(&cluster, 1, "group reset audit --topic bills --to-latest", 0, "dry run");
    wait_for_output(&cluster, 1, &replace("bills"), 5, cancelled);
    wait_for_output(&cluster, 1, "topic trim traces --all --yes", 0, "traces");
    wait_for_output(&cluster, 1, &replace("traces"), 5, cancelled);

    // This reader commits under the name too. Its group is deleted, because the check would find that first.
    wait_for_output(&cluster, 1, "topic consume mails --group readers", 0, "");
    let replace_without_group = || {
        dohle(&cluster, 1, "group delete readers --yes");
        dohle(&cluster, 1, &replace("mails")).1
    };
    poll_until("the restore is refused", replace_without_group, |text| text.contains(cancelled));

    // A producer and a reader without a group neither notice a reservation nor end it, so the restore can be repeated.
    produce_numbers(&cluster.client(), "tasks", 2..4);
    wait_for_output(&cluster, 1, "topic consume tasks", 0, "3");
    wait_for_output(&cluster, 1, &replace("tasks"), 0, "restored topic tasks");
}

/// Creates a topic with one partition on each of `nodes`, and returns its id.
fn create_on(wire: &mut WireClient, name: &str, nodes: &[usize]) -> Uuid {
    let mut assignments = Vec::new();
    for (partition_index, node) in (0..).zip(nodes) {
        let broker_ids = vec![*node as i32];
        assignments.push(CreatableReplicaAssignment { partition_index, broker_ids, ..Default::default() });
    }
    let new_topic = CreatableTopic { assignments, ..topic(name, -1, -1) };
    assert_eq!(create(wire, vec![new_topic], false)[0].1, ErrorCode::None);
    wire.topic_id(name)
}

#[test]
fn a_broker_that_is_frozen_across_a_replacement_keeps_its_reservations() {
    /// The last version of Fetch that identifies topics by name.
    const VERSION: i16 = 12;
    let fetch_request = |name: &str, partition: i32| {
        let partitions = vec![FetchPartition { partition, partition_max_bytes: 1 << 20, ..Default::default() }];
        let topics = vec![FetchTopic { topic: name.into(), partitions, ..Default::default() }];
        FetchRequest { topics, ..Default::default() }
    };
    let replace = |name: &str| format!("topic restore {name} --replace --yes");

    let cluster = Cluster::start(3, &NEVER_FENCED);
    let live = cluster.active_controller();
    let frozen = live % 3 + 1;
    let mut wire = WireClient::connect(cluster.kafka(live));
    let original = create_on(&mut wire, "jobs", &[live]);
    create_on(&mut wire, "events", &[live]);
    json(&cluster, live, "topic delete jobs");
    json(&cluster, live, "topic delete events");
    create_on(&mut wire, "jobs", &[frozen]);
    create_on(&mut wire, "events", &[live, frozen]);

    // No test can freeze a broker between the check and the commit of one command. The two steps are therefore taken
    // by two commands. Without a grace period, the first one fails after its check has reserved the replicas.
    json(&cluster, live, "config set dohle.topic.delete.grace.ms=0");
    for name in ["jobs", "events"] {
        wait_for_output(&cluster, live, &replace(name), 5, "would be erased");
    }
    json(&cluster, live, "config set dohle.topic.delete.grace.ms=3600000");

    // An earlier reservation does not stand in for the response of a broker, so only a forced restore can commit.
    let mut consumer = WireClient::connect(cluster.kafka(frozen));
    consumer.call(VERSION, &FetchRequest::default());
    cluster.freeze(frozen);
    consumer.send(VERSION, &fetch_request("jobs", 0));
    wait_for_output(&cluster, live, &replace("jobs"), 5, "cannot check whether topic jobs was read");
    let force = || {
        dohle(&cluster, live, &format!("{} --force", replace("jobs")));
        wire.topic_id("jobs")
    };
    poll_until("the original topic has its name again", force, |id| *id == original);

    // The fetch races with the new metadata. The broker has either a reserved replica or none, so it refuses both ways.
    cluster.resume(frozen);
    let response = consumer.read_response::<FetchRequest>(VERSION);
    assert!(response.responses[0].partitions[0].error_code.is_error(), "{response:?}");

    // The other reservation ends by a change of partition 0, although this broker has no replica of that partition.
    let request = fetch_request("events", 1);
    let fetch = || consumer.call(VERSION, &request).responses[0].partitions[0].error_code;
    poll_until("the reservation ends", fetch, |code| *code == ErrorCode::None);
    wait_for_output(&cluster, live, &replace("events"), 5, "partition 0 has had a change");
}
