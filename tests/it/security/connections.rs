//! Tests that one user cannot take all of a node's connections, sessions or request memory, and of `ip` quotas.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::fetch::FetchRequest;
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::kafka_wire::messages::share_fetch::{FetchPartition, FetchTopic, ShareFetchRequest};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};

use super::commands::{run, shell};
use super::sasl::{ALL_PASSWORD_MECHANISMS, Node, fetch, is_served};
use crate::cluster::Cluster;
use crate::kafka_api::wire::{WireClient, batch};
use crate::process::{DOHLE, http_text, poll_until, with_timeout};

/// Opens connections for a user until one is closed, and returns the others.
fn take_connections(node: &Node, user: &str) -> Vec<WireClient> {
    let connect = || {
        let mut wire = node.log_in(user);
        is_served(&mut wire).then_some(wire)
    };
    std::iter::from_fn(connect).take(1_000).collect()
}

#[test]
fn one_user_cannot_take_all_connections_and_is_named_by_top_and_the_metrics() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS, "max.connections=30"]);
    let held = take_connections(&node, "alice");
    assert!((20..=27).contains(&held.len()), "alice has {} connections", held.len());
    assert!(is_served(&mut node.log_in("bob")));

    let mut top = with_timeout(DOHLE);
    top.args(["top", "--once", "--interval", "1s", "-o", "json", "--admin", &node.admin]);
    let largest: Value = run(&mut top, "").json()["usage"][0].take();
    let expected = json!({
        "resource": "kafka_connections", "node_id": 1, "principal": "User:alice", "used": held.len(), "total": 30
    });
    assert_eq!(largest, expected);
    let (_, metrics) = http_text(&node.admin, "/metrics").unwrap();
    let sample = format!("{{resource=\"kafka_connections\",principal=\"User:alice\"}} {}\n", held.len());
    assert!(metrics.contains(&sample), "{metrics}");
}

#[test]
fn one_user_cannot_take_all_file_descriptors() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    let process = Pid::from_raw(i32::try_from(node.server.id()).unwrap());
    prlimit(process, Resource::Nofile, Rlimit { current: Some(256), maximum: Some(256) }).unwrap();
    // The broker reads the limit again when the metadata changes.
    node.create_topic();

    let held = take_connections(&node, "alice");
    assert!(held.len() < 128, "alice has {} connections", held.len());
    let mut bob = node.log_in("bob");
    poll_until("bob can write", || bob.try_produce("t", batch(b"record")), |code| *code == ErrorCode::None);
}

#[test]
fn one_user_cannot_take_all_fetch_sessions() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS, "max.incremental.fetch.session.cache.slots=10"]);
    let request = FetchRequest { session_epoch: 0, ..fetch(node.create_topic(), Duration::ZERO) };
    let count_sessions = |user: &str| {
        let mut wire = node.log_in(user);
        (0..12).filter(|_| wire.call_latest(&request).session_id != 0).count()
    };
    assert_eq!(["alice", "bob"].map(count_sessions), [9, 1]);
}

#[test]
fn a_fetch_does_not_wait_if_its_user_has_too_many_waiting_partitions() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    node.create_topic();
    let mut request = fetch(Default::default(), Duration::from_secs(3_600));
    request.min_bytes = i32::MAX;
    request.topics[0].topic = "t".into();
    let partition = request.topics[0].partitions[0].clone();
    request.topics[0].partitions.resize(100_000, partition);
    let mut writer = node.log_in("alice");
    // A fetch waits only once its partition has a leader.
    poll_until("the topic is ready", || writer.try_produce("t", batch(b"record")), |code| *code == ErrorCode::None);
    let _held = [(); 9].map(|()| {
        let mut wire = node.log_in("alice");
        wire.send(4, &request);
        wire
    });
    let metrics = || http_text(&node.admin, "/metrics").unwrap().1;
    let sample = "{resource=\"waiting_fetch_partitions\",principal=\"User:alice\"} 900036\n";
    poll_until("nine fetches are waiting", || metrics().contains(sample), |is_found| *is_found);
    assert_eq!(node.log_in("alice").call(4, &request).responses.len(), 1);
}

#[test]
fn the_entries_of_one_users_waiting_requests_are_limited() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    node.create_topic();
    let mut waiting_fetch = fetch(Default::default(), Duration::from_secs(3_600));
    waiting_fetch.min_bytes = i32::MAX;
    waiting_fetch.topics[0].topic = "t".into();
    let lookup = |count: usize| {
        let topic = MetadataRequestTopic { name: Some("".into()), ..Default::default() };
        MetadataRequest { topics: Some(vec![topic; count]), ..Default::default() }
    };
    // A fetch waits only once its partition has a leader.
    let mut bob = node.log_in("bob");
    poll_until("the topic is ready", || bob.try_produce("t", batch(b"record")), |code| *code == ErrorCode::None);

    // Each lookup takes only 16 KB on the wire, and is decoded at once, although it waits behind the fetch.
    let small = lookup(8_000);
    let _held = [(); 8].map(|()| {
        let mut wire = node.log_in("alice");
        wire.send(4, &waiting_fetch);
        for _ in 0..63 {
            wire.send(1, &small);
        }
        wire
    });
    let metrics = || http_text(&node.admin, "/metrics").unwrap().1;
    let sample = format!("{{resource=\"pending_request_bytes\",principal=\"User:alice\"}} {}\n", 8 * 63 * 8_000 * 256);
    poll_until("all lookups are waiting", || metrics().contains(&sample), |is_found| *is_found);

    let large = lookup(200_000);
    assert!(node.log_in("alice").try_call(1, &large).is_none());
    assert!(is_served(&mut node.log_in("alice")));
    assert!(bob.try_call(1, &large).is_some());
}

#[test]
fn one_user_cannot_take_all_share_sessions() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS, "group.share.max.share.sessions=200"]);
    let topic_id = node.create_topic();
    let open = |wire: &mut WireClient, member: &str| {
        let request = ShareFetchRequest {
            group_id: Some("workers".into()),
            member_id: Some(member.into()),
            max_records: 1,
            topics: vec![FetchTopic { topic_id, partitions: vec![FetchPartition::default()], ..Default::default() }],
            ..Default::default()
        };
        wire.call_latest(&request).error_code
    };
    let mut alice = node.log_in("alice");
    let codes = (0..=200).map(|member| open(&mut alice, &format!("alice-{member}")));
    assert_eq!(codes.take_while(|code| *code != ErrorCode::ShareSessionLimitReached).count(), 180);
    assert_eq!(open(&mut node.log_in("bob"), "bob"), ErrorCode::None);
}

#[test]
fn unfinished_requests_of_one_user_leave_memory_for_another() {
    const REQUEST_BYTES: usize = 30 << 20;
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    node.create_topic();

    // Together, these requests are larger than the broker's 256 MiB. Each lacks its last byte.
    let body = Bytes::from(vec![0; REQUEST_BYTES - 1]);
    let senders = [(); 10].map(|()| {
        let mut stream = node.log_in("alice").into_stream();
        let body = body.clone();
        std::thread::spawn(move || {
            // The broker closes the connections that get no memory.
            let _ = stream.write_all(&(REQUEST_BYTES as i32).to_be_bytes()).and_then(|()| stream.write_all(&body));
            stream
        })
    });
    let reserved_bytes = || {
        let (_, metrics) = http_text(&node.admin, "/metrics").unwrap();
        let value = |prefix: &str| metrics.lines().find_map(|line| line.strip_prefix(prefix)?.parse::<usize>().ok());
        value("dohle_shared_resource_used{resource=\"request_bytes\"} ").unwrap_or(0)
    };
    poll_until("alice has taken her share", reserved_bytes, |bytes| *bytes > 200 << 20);

    let mut bob = node.log_in("bob");
    poll_until("bob can write", || bob.try_produce("t", batch(&vec![0; 900_000])), |code| *code == ErrorCode::None);
    drop(node);
    senders.into_iter().for_each(|sender| drop(sender.join().unwrap()));
}

#[test]
fn an_address_over_its_connection_rate_is_closed_until_the_quota_is_removed() {
    let cluster = Cluster::start(1, &[]);
    let sh = |script: &str| shell(&cluster, 1, script).ok();
    let configs = |arguments: &str| {
        let mut command = Command::new(DOHLE);
        command.arg0("kafka-configs").args(["--bootstrap-server", cluster.kafka(1)]).args(arguments.split(' '));
        run(&mut command, "").ok()
    };
    let altered = configs("--ip 10.0.0.7 --alter --add-config connection_creation_rate=5");
    assert_eq!(altered, "Completed updating config for ip 10.0.0.7.\n");
    let described = configs("--entity-type ips --describe");
    assert_eq!(described, "Quota configs for ip '10.0.0.7' are connection_creation_rate=5.0\n");

    let mut open = WireClient::connect(cluster.kafka(1));
    assert!(is_served(&mut open));
    assert!(sh("dohle quota set --default-ip connection_creation_rate=1").contains("<default>"));
    let connect_many = || {
        let mut wires: Vec<_> = (0..30).map(|_| WireClient::connect(cluster.kafka(1))).collect();
        wires.iter_mut().map(is_served).filter(|is_served| *is_served).count()
    };
    poll_until("some connections are closed", connect_many, |served| *served < 30);
    assert!(is_served(&mut open), "an open connection should not be affected");

    sh("dohle quota unset --default-ip connection_creation_rate");
    poll_until("all connections are served", connect_many, |served| *served == 30);
}
