//! Tests of consumers that read from a follower in their own rack (KIP-392).

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};

use super::failover::{NODES, PARTITIONS, Reader, TOPIC, verify_load, wait_for_full_isr};
use super::load::Load;
use super::tools::run_tool;
use super::{consumer, create_topic, observer};
use crate::cluster::Cluster;
use crate::kafka_api::{WireClient, create, topic_on};
use crate::process::{http_text, poll_until, wait_for_count};
use crate::programs::is_missing;

/// Starts a cluster in which node N is alone in `rack-N`.
fn start() -> Cluster {
    let selector = "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector";
    let mut cluster = Cluster::new(NODES, &[selector]);
    for node in 1..=NODES {
        cluster.configure(node, &[&format!("broker.rack=rack-{node}")]);
        cluster.launch(node);
    }
    (1..=NODES).for_each(|node| cluster.wait_ready(node));
    crate::health::json(&cluster, 1, "status --wait --brokers 3");
    cluster
}

fn follower_bytes(cluster: &Cluster, node: usize) -> usize {
    let (_, metrics) = http_text(cluster.admin(node), "/metrics").unwrap();
    metrics.lines().find_map(|line| line.strip_prefix("dohle_follower_fetch_bytes_total ")?.parse().ok()).unwrap()
}

#[test]
fn librdkafka_reads_from_its_rack_and_survives_the_loss_of_that_follower() {
    let mut cluster = start();
    let mut client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let observer = observer(&client);
    wait_for_full_isr(&observer);
    let load = Load::librdkafka(&client);
    let reader = Reader::start(consumer(client.set("client.rack", "rack-2"), TOPIC));
    wait_for_count("node 2 serves as a follower", 10_000, || follower_bytes(&cluster, 2));
    assert_eq!([1, 3].map(|node| follower_bytes(&cluster, node)), [0, 0]);

    cluster.kill(2);
    load.acks.wait_for_every_partition_past(load.sent());
    cluster.restart(2);
    wait_for_full_isr(&observer);
    verify_load(load, reader, &cluster.client());
}

/// After its follower has become the leader, librdkafka can keep fetching from the old leader with the new epoch.
#[test]
fn follower_in_another_rack_redirects_a_consumer_that_knows_the_leader() {
    let cluster = start();
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic_on(TOPIC, &[2, 1, 3])], false);
    let topic_id = wire.topic_id(TOPIC);
    let mut fetch = |rack: &'static str, current_leader_epoch| {
        let partitions = vec![FetchPartition { current_leader_epoch, ..Default::default() }];
        let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
        let response = wire.call_latest(&FetchRequest { rack_id: rack.into(), topics, ..Default::default() });
        let partition = &response.responses[0].partitions[0];
        (partition.error_code, partition.preferred_read_replica)
    };
    let redirect = (ErrorCode::NotLeaderOrFollower, 2);
    poll_until("the follower names the leader", || fetch("rack-2", 0), |response| *response == redirect);

    // Other consumers need the plain error, which makes them refresh their metadata.
    assert_eq!(fetch("rack-2", -1), (ErrorCode::NotLeaderOrFollower, -1));
    assert_eq!(fetch("", 0), (ErrorCode::NotLeaderOrFollower, -1));
}

mod java {
    use super::*;

    #[test]
    fn java_consumer_reads_from_its_rack() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let cluster = start();
        let mut wire = WireClient::connect(cluster.kafka(1));
        create(&mut wire, vec![topic_on(TOPIC, &[1, 2, 3])], false);
        let id = wire.topic_id(TOPIC);
        wire.produce(id, 0, b"nearby");
        let arguments = format!("--topic {TOPIC} --partition 0 --offset 0 --max-messages 1 --command-property");
        let arguments = Vec::from_iter(arguments.split(' ').chain(["client.rack=rack-3"]));
        assert_eq!(run_tool("kafka-console-consumer", &cluster.bootstrap(), &arguments, "").output, "nearby\n");
        assert!(follower_bytes(&cluster, 3) > 0);
    }
}
