//! Tests of the `/metrics` endpoint, using the metric names that Kafka dashboards expect.

use std::io::Write;
use std::net::TcpStream;
use std::time::Instant;

use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};

use super::admin::{create, topic, wait_until_settled};
use super::wire::{WireClient, batch, produce_request};
use crate::cluster::Cluster;
use crate::health::{dohle, json_at};
use crate::process::{http_text, poll_until};

/// Scrapes the metrics and returns the value of one sample, or `None` if it is absent.
fn sample(admin: &str, name: &str) -> Option<f64> {
    let (status, text) = http_text(admin, "/metrics").unwrap();
    assert_eq!(status, 200);
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    Some(line.parse().unwrap_or_else(|error| panic!("{error}: {line}")))
}

#[test]
fn metrics_report_client_traffic_and_latency() {
    let cluster = Cluster::start(1, &[]);
    let value = |name: &str| sample(cluster.admin(1), name);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("counted", 2, 1)], false);
    let topic_id = wire.topic_id("counted");
    let sent = batch(b"counted");
    for _ in 0..3 {
        wire.call_latest(&produce_request(topic_id, 0, sent.clone()));
    }
    let partitions = vec![FetchPartition { partition: 0, partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
    wire.call_latest(&FetchRequest { topics, max_bytes: 1 << 20, session_epoch: -1, ..Default::default() });

    wire.call_latest(&produce_request(topic_id, 7, sent.clone()));

    let bytes = 3.0 * sent.len() as f64;
    for (metric, expected) in [
        ("kafka_server_brokertopicmetrics_messagesin_total{topic=\"counted\"}", 3.0),
        ("kafka_server_brokertopicmetrics_messagesin_total", 3.0),
        ("kafka_server_brokertopicmetrics_bytesin_total{topic=\"counted\"}", bytes),
        ("kafka_server_brokertopicmetrics_bytesout_total{topic=\"counted\"}", bytes),
        ("kafka_server_brokertopicmetrics_totalproducerequests_total{topic=\"counted\"}", 3.0),
        ("kafka_server_brokertopicmetrics_failedproducerequests_total", 0.0),
        ("kafka_network_requestmetrics_requests_total{request=\"Produce\"}", 4.0),
        ("kafka_network_requestmetrics_errors_total{request=\"Produce\",error=\"UNKNOWN_TOPIC_OR_PARTITION\"}", 1.0),
        ("kafka_log_log_logendoffset{topic=\"counted\",partition=\"0\"}", 3.0),
        ("kafka_log_log_size{topic=\"counted\",partition=\"0\"}", bytes),
        ("kafka_server_replicamanager_partitioncount", 2.0),
        ("kafka_server_replicamanager_leadercount", 2.0),
        ("kafka_controller_kafkacontroller_activecontrollercount", 1.0),
        ("kafka_network_requestmetrics_requestspersec{request=\"Produce\"}", 4.0),
        ("kafka_server_raftmetrics_current_vote", 1.0),
        ("kafka_server_raftchannelmetrics_request_total", 0.0),
        ("dohle_stray_replicas", 0.0),
        ("dohle_partitions_awaiting_recovery", 0.0),
        ("dohle_failovers_total{reason=\"session_timeout\"}", 0.0),
        ("kafka_server_raftmetrics_current_state{current_state=\"leader\"}", 1.0),
        ("kafka_server_socket_server_metrics_connection_count{listener=\"PLAINTEXT\"}", 1.0),
    ] {
        // A request is counted after its response, and the node may not have closed the startup check's connection.
        poll_until(&format!("{metric} is {expected}"), || value(metric), |found| *found == Some(expected));
    }
    let longest = value("kafka_network_requestmetrics_totaltimems{request=\"Produce\",quantile=\"0.999\"}").unwrap();
    assert!(longest > 0.0 && longest < 60_000.0, "{longest} ms");
    assert!(value("process_open_fds").is_some_and(|open| open > 5.0));
    assert!(value("process_resident_memory_bytes").is_some_and(|bytes| bytes > 1e6));
    assert!(value("process_cpu_seconds_total").is_some());
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    assert!(value("process_start_time_seconds").is_some_and(|start| (now - 600.0..=now).contains(&start)));

    let text = http_text(cluster.admin(1), "/metrics").unwrap().1;
    let of_disk = |name: &str| -> f64 {
        let line = text.lines().find(|line| line.starts_with(&format!("dohle_log_dir_{name}{{dir="))).unwrap();
        line.rsplit(' ').next().unwrap().parse().unwrap()
    };
    assert!(of_disk("free_bytes") > 0.0 && of_disk("free_bytes") < of_disk("size_bytes"));
    assert!(of_disk("sync_duration_seconds_count") > 0.0 && of_disk("sync_duration_seconds_sum") > 0.0);

    let idle = value("kafka_network_socketserver_networkprocessoravgidle_percent").unwrap();
    assert!((0.0..1.0).contains(&idle), "the scrapes should have kept the reactors busy for a while, but got {idle}");
    create(&mut wire, vec![topic("another", 1, 1)], false);
    let applied = value("kafka_server_raftmetrics_high_watermark").unwrap();
    assert!(value("kafka_server_raftmetrics_log_end_offset").is_some_and(|end| end > applied));
    assert!(value("kafka_server_raftmetrics_commit_latency_avg").is_some_and(|milliseconds| milliseconds > 0.0));
}

#[test]
fn metrics_count_batches_rejected_before_reaching_the_partition() {
    let cluster = Cluster::start(1, &["message.max.bytes=1000"]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("counted", 1, 1)], false);
    let topic_id = wire.topic_id("counted");
    for sent in [batch(b"sound"), batch(&[0; 2000]), b"no batch".as_slice().into()] {
        wire.call_latest(&produce_request(topic_id, 0, sent));
    }
    let count =
        |kind| sample(cluster.admin(1), &format!("kafka_server_brokertopicmetrics_{kind}producerequests_total"));
    assert_eq!((count("total"), count("failed")), (Some(3.0), Some(2.0)));
}

/// Returns the CPU time of a process or thread in clock ticks, given its `/proc` directory.
fn ticks(dir: &str) -> u64 {
    let stat = std::fs::read_to_string(format!("{dir}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
}

#[test]
fn partition_metrics_are_not_collected_on_the_raft_thread() {
    let cluster = Cluster::start(1, &[]);
    create(&mut WireClient::connect(&cluster.bootstrap()), vec![topic("wide", 500, 1)], false);
    let process = cluster.pid(1);
    let spent = || (ticks(&format!("/proc/{process}")), ticks(&format!("/proc/{process}/task/{process}")));
    let before = spent();
    while spent().0 < before.0 + 100 {
        http_text(cluster.admin(1), "/metrics").unwrap();
    }
    let (total, by_raft) = (spent().0 - before.0, spent().1 - before.1);
    assert!(by_raft < total / 2, "{by_raft} of {total} ticks");
}

/// The node must skip scrapes whose client has disconnected. Otherwise they would pile up and use memory.
#[test]
fn abandoned_scrapes_are_not_collected() {
    const ABANDONED: u64 = 200;
    let cluster = Cluster::start(1, &[]);
    create(&mut WireClient::connect(&cluster.bootstrap()), vec![topic("wide", 1000, 1)], false);
    let scrape = || http_text(cluster.admin(1), "/metrics").unwrap().1;
    poll_until("all partitions are open", || scrape().matches("kafka_log_log_size{").count(), |open| *open == 1000);
    let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.pid(1))).unwrap();
    let mut threads = threads.map(|thread| thread.unwrap().path().display().to_string());
    let is_worker =
        |thread: &String| std::fs::read_to_string(format!("{thread}/comm")).is_ok_and(|it| it == "metrics\n");
    let worker = threads.find(is_worker).unwrap();
    let (before, mut scrapes) = (ticks(&worker), 0);
    while ticks(&worker) < before + 30 {
        scrape();
        scrapes += 1;
    }
    let for_half = (ticks(&worker) - before) * (ABANDONED / 2) / scrapes;
    // Open all connections before sending any request, because a full backlog delays the next connection by a second.
    let abandoned: Vec<_> = (0..ABANDONED).map(|_| TcpStream::connect(cluster.admin(1)).unwrap()).collect();
    abandoned.iter().for_each(|mut stream| stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n").unwrap());
    // The node accepts connections in order, but does not serve their requests in order.
    assert_eq!(http_text(cluster.admin(1), "/livez").unwrap().0, 200);
    drop(abandoned);
    let before = ticks(&worker);
    scrape();
    let spent = ticks(&worker) - before;
    assert!(spent < for_half, "spent {spent} ticks, but serving half of the abandoned scrapes would take {for_half}");
}

#[test]
fn surviving_nodes_report_a_killed_node_in_metrics() {
    let started = Instant::now();
    let mut cluster = Cluster::start(3, &[]);
    let mut wire = WireClient::connect(cluster.bootstrap().split(',').next().unwrap());
    create(&mut wire, vec![topic("replicated", 6, 3)], false);
    let survivors = [1, 2].map(|node| cluster.admin(node).to_owned());
    let sum = |name: &str| -> f64 {
        survivors.iter().map(|admin| sample(admin, name).expect("a broker should export its partition metrics")).sum()
    };
    wait_until_settled(&cluster);
    let earlier_shrinks = sum("kafka_server_replicamanager_isrshrinks_total");
    cluster.kill(3);
    cluster.wait_until("six partitions have a leader and are under-replicated", || {
        sum("kafka_server_replicamanager_leadercount") == 6.0
            && sum("kafka_server_replicamanager_underreplicatedpartitions") == 6.0
    });
    cluster.wait_until("the ISR shrinks are counted", || {
        sum("kafka_server_replicamanager_isrshrinks_total") == earlier_shrinks + 6.0
    });
    cluster.wait_until("one controller is active", || {
        sum("kafka_controller_kafkacontroller_activecontrollercount") == 1.0
    });
    for counter in ["request", "response", "outgoing_byte", "incoming_byte"] {
        assert!(sum(&format!("kafka_server_raftchannelmetrics_{counter}_total")) > 0.0, "{counter} was not counted");
    }
    // If the controller is slow to probe the port, the broken connections fence the node first.
    let failover_sum = |name: &str| -> f64 {
        let series = ["connection_refused", "disconnected"].map(|reason| format!("{name}{{reason=\"{reason}\"}}"));
        survivors.iter().flat_map(|admin| series.iter().filter_map(move |name| sample(admin, name))).sum()
    };
    cluster.wait_until("the failover is counted", || failover_sum("dohle_failovers_total") == 1.0);
    let seconds = failover_sum("dohle_failover_seconds_total");
    // The failover time is measured from the last contact with the node, so it starts before the kill.
    let elapsed = started.elapsed().as_secs_f64();
    assert!(seconds > 0.0 && seconds <= elapsed, "a failover of {seconds} s was reported in a test of {elapsed} s");
}

#[test]
fn controller_without_a_quorum_is_inactive_and_unsafe_to_stop() {
    let mut cluster = Cluster::start(3, &[]);
    let last = cluster.active_controller();
    (1..=3).filter(|id| *id != last).for_each(|id| cluster.kill(id));
    let admin = cluster.admin(last).to_owned();
    cluster.wait_until("the quorum has no leader", || json_at(&admin, "quorum status")["leader"].is_null());
    assert_eq!(dohle(&cluster, last, &format!("node can-stop {last}")).0, Some(5));
    let active = || sample(&admin, "kafka_controller_kafkacontroller_activecontrollercount");
    cluster.wait_until("the active controller count is 0", || active() == Some(0.0));
}
