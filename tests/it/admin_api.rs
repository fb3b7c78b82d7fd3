//! Tests of the admin API's traffic counters, record search and failover times.

use dohle::grpc::Streaming;
use dohle::grpc::admin::cluster_client::ClusterClient;
use dohle::grpc::admin::metadata_client::MetadataClient;
use dohle::grpc::admin::records_client::RecordsClient;
use dohle::grpc::admin::{
    BrokerTraffic, ClusterTraffic, ConsumeRecordsRequest, DescribeCapabilitiesRequest, DescribeTrafficRequest,
    MetadataLogEntry, MetadataLogReply, MetadataLogRequest, ProduceRecordsRequest, RecordHeader, RecordSearch,
    SearchProgress, TopicRecord,
};
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::cluster::{Cluster, LONG_SESSION};
use crate::health::{dohle, json, quorum, wait_for_failure_tolerance};
use crate::process::poll_until;

async fn connect(cluster: &Cluster, node: usize) -> Channel {
    Endpoint::from_shared(format!("http://{}", cluster.admin(node))).unwrap().connect().await.unwrap()
}

/// Creates a topic with five records. The first four have `cat` in the key, the value, a header's name and
/// a header's value.
async fn write_pets(cluster: &Cluster) -> RecordsClient<Channel> {
    json(cluster, 1, "topic create pets --partitions 1");
    let record = |position: usize| {
        let field = |index: usize| if index == position { "cats" } else { ["ab", "c", "a", "t"][index] }.to_owned();
        let headers = vec![RecordHeader { key: field(2), value: Some(field(3).into()) }];
        TopicRecord { key: Some(field(0).into()), value: Some(field(1).into()), headers, ..Default::default() }
    };
    let records = (0..5).map(record).collect();
    let request = ProduceRecordsRequest { topic: "pets".into(), records, ..Default::default() };
    let mut client = RecordsClient::new(connect(cluster, 1).await);
    assert!(client.produce(request).await.unwrap().into_inner().records.iter().all(|it| it.error.is_none()));
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_returns_only_matches_and_reports_its_progress() {
    let cluster = Cluster::start(1, &[]);
    let mut client = write_pets(&cluster).await;
    let request = |text: &str, [in_keys, in_values, in_headers]: [bool; 3]| {
        let search = Some(RecordSearch { text: text.to_owned().into(), in_keys, in_values, in_headers });
        ConsumeRecordsRequest { topic: "pets".into(), search, ..Default::default() }
    };
    let mut search = async |request: ConsumeRecordsRequest| {
        let (mut messages, mut offsets, mut last) = (client.consume(request).await?.into_inner(), Vec::new(), None);
        while let Some(message) = messages.message().await? {
            offsets.extend(message.records.iter().map(|record| record.offset));
            last = message.progress;
        }
        Ok::<_, tonic::Status>((offsets, last.unwrap()))
    };
    let complete = SearchProgress { scanned_records: 5, scanned_bytes: 686, is_limit_reached: false };
    assert_eq!(search(request("cat", [false; 3])).await.unwrap(), (vec![0, 1, 2, 3], complete));
    assert_eq!(search(request("Cat", [false; 3])).await.unwrap(), (vec![], complete));
    assert_eq!(search(request("cat", [true, false, false])).await.unwrap().0, [0]);
    assert_eq!(search(request("cat", [false, true, false])).await.unwrap().0, [1]);
    let in_headers = request("cat", [false, false, true]);
    assert_eq!(search(in_headers.clone()).await.unwrap().0, [2, 3]);
    assert_eq!(search(ConsumeRecordsRequest { max_records: Some(1), ..in_headers.clone() }).await.unwrap().0, [2]);
    let with_group = ConsumeRecordsRequest { group: "billing".into(), ..in_headers };
    for invalid in [with_group, request("", [false; 3]), request(&"x".repeat(1025), [false; 3])] {
        assert_eq!(search(invalid).await.unwrap_err().code(), Code::InvalidArgument);
    }
    let printed = dohle(&cluster, 1, "topic consume pets --search cat --offset 2 --print offset");
    assert_eq!(printed, (Some(0), "2\n3\n".to_owned()));

    // A user may have four readers, so each search must end when its caller disconnects.
    for _ in 0..6 {
        let follow = ConsumeRecordsRequest { follow: true, ..request("dog", [false; 3]) };
        let mut messages = client.consume(follow).await.unwrap().into_inner();
        while messages.message().await.unwrap().unwrap().progress != Some(complete) {}
    }
}

fn describe_traffic(client: &mut ClusterClient<Channel>, include_history: bool) -> ClusterTraffic {
    let reply = client.describe_traffic(DescribeTrafficRequest { include_history });
    block_in_place(|| Handle::current().block_on(reply)).unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn traffic_is_collected_from_the_brokers_that_respond() {
    let mut cluster = Cluster::start(2, &[LONG_SESSION]);
    let mut client = ClusterClient::new(connect(&cluster, 1).await);
    let me = client.describe_capabilities(DescribeCapabilitiesRequest {}).await.unwrap().into_inner();
    assert_eq!((me.principal.as_str(), me.is_locked, me.node_id), ("User:ANONYMOUS", false, 1));
    write_pets(&cluster).await;
    assert_eq!(dohle(&cluster, 1, "topic consume pets").0, Some(0));

    // A broker that takes a second to respond is left out, and a disk has no size until it has been measured.
    let mut describe = |include_history| describe_traffic(&mut client, include_history);
    let is_measured = |broker: &BrokerTraffic| broker.disks[0].total_bytes > 0;
    let is_complete = |it: &ClusterTraffic| it.brokers.len() == 2 && it.brokers.iter().all(is_measured);
    let traffic = poll_until("both brokers respond", || describe(false), is_complete);
    let sum = |counter: fn(&BrokerTraffic) -> u64| traffic.brokers.iter().map(counter).sum::<u64>();
    assert_eq!(sum(|it| it.records_in), 5);
    assert!(sum(|it| it.bytes_in) > 36 && sum(|it| it.bytes_out) >= sum(|it| it.bytes_in), "{traffic:?}");
    assert!(sum(|it| it.produce_latency_counts.iter().sum()) > 0, "{traffic:?}");
    assert_eq!(traffic.brokers[0].produce_latency_counts.len(), traffic.latency_bounds_seconds.len() + 1);
    let disk = &traffic.brokers[0].disks[0];
    assert!(!disk.is_failed && disk.free_bytes > 0 && disk.free_bytes < disk.total_bytes, "{disk:?}");

    // The brokers take a sample every ten seconds, whether or not anybody asks.
    let read_samples = || describe(true).brokers.into_iter().flat_map(|broker| broker.history).collect::<Vec<_>>();
    let samples = poll_until("the samples include all records", read_samples, |samples| {
        // A request's latency is counted after its records, so it can be in a later sample.
        let has_latency = samples.iter().any(|sample| !sample.produce_latency_counts.is_empty());
        has_latency && samples.iter().map(|sample| sample.records_in).sum::<u64>() == 5
    });
    assert!(samples.iter().all(|sample| sample.duration_ms >= 9_000), "{samples:?}");
    assert!(describe(false).brokers.iter().all(|broker| broker.history.is_empty()));

    // Two nodes are too few to confirm a silence, so the frozen broker stays unfenced until its session expires.
    let frozen = 3 - cluster.active_controller();
    let mut client = ClusterClient::new(connect(&cluster, 3 - frozen).await);
    cluster.freeze(frozen);
    let has_reply = |traffic: &ClusterTraffic| !traffic.brokers.is_empty();
    let traffic = poll_until("the other broker responds", || describe_traffic(&mut client, false), has_reply);
    cluster.kill(frozen);
    assert_eq!((traffic.brokers.len(), traffic.missing_brokers), (1, vec![frozen as i32]));
}

/// Reads the entries after index `after`, up to the one that fences `node`.
async fn read_failover(replies: &mut Streaming<MetadataLogReply>, node: usize, after: u64) -> Vec<MetadataLogEntry> {
    let mut entries = Vec::<MetadataLogEntry>::new();
    while !entries.last().is_some_and(|entry| entry.summary.contains(&format!("node {node} was fenced"))) {
        entries.extend(replies.message().await.unwrap().unwrap().entry.filter(|entry| entry.index > after));
    }
    entries
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_records_the_times_of_a_failover() {
    for kills_controller in [false, true] {
        let mut cluster = Cluster::start(3, &[]);
        json(&cluster, 1, "topic create orders --partitions 3 --replication-factor 3");
        wait_for_failure_tolerance(&cluster, 1);

        // A node that was slow during the start may have caused a fencing or an election, which has times too.
        let status = poll_until("a controller is active", || quorum(cluster.admin(1)), |it| it["leader"].is_u64());
        let active = status["leader"].as_u64().unwrap() as usize;
        let before = status["applied_index"].as_u64().unwrap();
        let victim = if kills_controller { active } else { active % 3 + 1 };
        let survivor = victim % 3 + 1;
        let request = MetadataLogRequest { follow: true, only_new: true, ..Default::default() };
        let mut client = MetadataClient::new(connect(&cluster, survivor).await);
        let mut replies = client.log(request).await.unwrap().into_inner();
        cluster.kill(victim);
        read_failover(&mut replies, victim, before).await;

        let mut replies = client.log(MetadataLogRequest::default()).await.unwrap().into_inner();
        let entries = read_failover(&mut replies, victim, before).await;
        let origins = entries.iter().filter_map(|entry| entry.origin.as_ref());
        let times = origins.map(|it| (it.api.as_str(), it.detection_ms.is_some(), it.election_ms.is_some()));
        let timed: Vec<_> = times.filter(|(_, detection, election)| *detection || *election).collect();
        let expected = if kills_controller { ("Activate", true, true) } else { ("Fence", true, false) };
        assert_eq!(timed, [expected], "{entries:?}");
        assert!(dohle(&cluster, survivor, "events --expand").1.contains("    detection took "));
    }
}
