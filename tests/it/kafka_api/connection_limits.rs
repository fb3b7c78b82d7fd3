//! Tests of the limits on connection count and connection rate, including changes while clients are connected.

use std::time::{Duration, Instant};

use dohle::kafka_wire::messages::api_versions::ApiVersionsRequest;
use dohle::kafka_wire::{ApiKey, ErrorCode};
use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;

use super::admin::{BROKER, DELETE, SET, alter, change};
use super::limits::ping;
use super::wire::{WireClient, header};
use crate::cluster::Cluster;
use crate::process::TIMEOUT;

#[test]
fn connections_per_ip_are_limited() {
    // All test clients share one IP address. The connection that the server makes to itself at startup is closed by
    // now.
    let cluster = Cluster::start(1, &["max.connections.per.ip=20"]);
    let mut wires: Vec<WireClient> = Vec::new();
    while let Some(wire) = try_connect(&cluster) {
        wires.push(wire);
        assert!(wires.len() <= 20, "the limit is 20");
    }
    let accepted = wires.len();
    assert!(accepted >= 10, "only {accepted} connections were accepted");
    wires.truncate(accepted / 2);
    // The server notices the closed connections asynchronously.
    let deadline = Instant::now() + TIMEOUT;
    while try_connect(&cluster).is_none() {
        assert!(Instant::now() < deadline, "no connection was accepted after others closed");
    }
}

#[test]
fn connection_above_the_limit_waits_for_a_free_slot() {
    const LIMIT: usize = 20;
    // Connections from the readiness check may still be open.
    let mut cluster = Cluster::start(1, &["max.connections=20"]);
    let mut clients: Vec<WireClient> = (0..LIMIT).map(|_| WireClient::connect(&cluster.bootstrap())).collect();
    clients.iter_mut().for_each(ping);
    let mut late = WireClient::connect(&cluster.bootstrap());
    cluster.wait_for_event(1, "kafka.connection_limit_reached");
    clients.pop();
    ping(&mut late);
}

/// Sets a config key on broker 1, or deletes it if `value` is `None`.
fn set(wire: &mut WireClient, key: &str, value: Option<&str>) {
    let operation = if value.is_some() { SET } else { DELETE };
    assert_eq!(alter(wire, vec![change(BROKER, "1", &[(key, operation, value)])]), [ErrorCode::None]);
}

/// As in Kafka, lowering the limit closes the excess connections, and raising it admits waiting clients immediately.
#[test]
fn max_connections_can_be_lowered_and_raised_at_runtime() {
    const CLIENTS: usize = 20;
    const LIMIT: usize = 8;
    let mut cluster = Cluster::start(1, &[]);
    let mut clients: Vec<WireClient> = (0..CLIENTS).map(|_| WireClient::connect(&cluster.bootstrap())).collect();
    clients.iter_mut().for_each(ping);
    set(&mut clients[0], "max.connections", Some(&LIMIT.to_string()));
    // The server closes the least recently used connections. Keep the survivors, to lift the limit through one of them.
    cluster.wait_until("the connection count has dropped to the limit", || {
        clients.retain_mut(is_alive);
        clients.len() == LIMIT
    });
    let mut late = WireClient::connect(&cluster.bootstrap());
    cluster.wait_for_event(1, "kafka.connection_limit_reached");
    set(&mut clients[0], "max.connections", None);
    ping(&mut late);
    assert!(clients.iter_mut().all(is_alive), "no other connection should have been closed");
}

/// Uses librdkafka's admin client to set a limit for all addresses, and then an override for the test's address.
#[test]
fn per_ip_limits_can_be_changed_at_runtime() {
    let cluster = Cluster::start(1, &[]);
    let admin: AdminClient<DefaultClientContext> = cluster.client().create().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let replace = |configs: &[(&str, &str)]| {
        let resource = AlterConfig::new(ResourceSpecifier::Broker(1));
        let resource = configs.iter().fold(resource, |resource, (key, value)| resource.set(key, value));
        // A task on the controller's thread applies the limits, possibly after the response. A second request needs
        // that thread too, so it ends after the task has run.
        for _ in 0..2 {
            let altered = runtime.block_on(admin.alter_configs([&resource], &AdminOptions::new())).unwrap();
            assert!(altered.iter().all(Result::is_ok), "{altered:?}");
        }
    };
    replace(&[("max.connections.per.ip", "20")]);
    let mut wires: Vec<WireClient> = std::iter::from_fn(|| try_connect(&cluster)).take(25).collect();
    assert!((10..=20).contains(&wires.len()), "{} connections were accepted", wires.len());
    let overrides = format!("{}:30", wires[0].local_ip());
    replace(&[("max.connections.per.ip", "20"), ("max.connections.per.ip.overrides", &overrides)]);
    wires.extend(std::iter::from_fn(|| try_connect(&cluster)).take(25));
    assert!((20..=30).contains(&wires.len()), "{} connections were accepted", wires.len());
    replace(&[]);
    wires.extend(std::iter::from_fn(|| try_connect(&cluster)).take(25));
    assert!(wires.len() > 30, "only {} connections were accepted", wires.len());
}

/// As in Kafka, connections above the rate limit are delayed rather than rejected.
#[test]
fn connections_are_accepted_no_faster_than_the_broker_and_the_listener_allow() {
    const PER_SECOND: usize = 50;
    /// The minimum time to open `2 * PER_SECOND` connections under the rate limit: 1 s, minus a 50 ms tolerance.
    const SECOND: Duration = Duration::from_millis(950);
    const RATE: &str = "max.connection.creation.rate";
    let cluster = Cluster::start(1, &[]);
    let mut admin = WireClient::connect(&cluster.bootstrap());
    ping(&mut admin);
    let time_connects = |count: usize| {
        let start = Instant::now();
        (0..count).for_each(|_| ping(&mut WireClient::connect(&cluster.bootstrap())));
        start.elapsed()
    };
    let unlimited = time_connects(2 * PER_SECOND);
    for key in [RATE.to_owned(), format!("listener.name.plaintext.{RATE}")] {
        // The second request ends after the limit is in force, as in the test above.
        (0..2).for_each(|_| set(&mut admin, &key, Some(&PER_SECOND.to_string())));
        // One second's quota of connections may be accepted at once, unless earlier connections have used it up.
        let limited = time_connects(2 * PER_SECOND);
        println!("{} connections take {unlimited:?}, and with {key}={PER_SECOND} {limited:?}", 2 * PER_SECOND);
        assert!(limited >= SECOND, "{limited:?}");
        // If the limit of 1 per second outlived its deletion, the connections below would take twice the timeout.
        set(&mut admin, &key, Some("1"));
        set(&mut admin, &key, None);
        assert!(time_connects(2 * TIMEOUT.as_secs() as usize) < TIMEOUT, "{key} still applies after it was deleted");
    }
}

/// Returns a connection that completed a request, or `None` if the server closed it during the write or the read.
fn try_connect(cluster: &Cluster) -> Option<WireClient> {
    let mut wire = WireClient::connect(&cluster.bootstrap());
    is_alive(&mut wire).then_some(wire)
}

fn is_alive(wire: &mut WireClient) -> bool {
    let (header, request) = (header(ApiKey::ApiVersions, 0, 1), ApiVersionsRequest::default());
    let frame = dohle::kafka_wire::Frame::request(&mut dohle::kafka_wire::Writer::new(), &header, &request).unwrap();
    wire.send_frame(&frame.body()).is_ok() && wire.receive().is_some()
}
