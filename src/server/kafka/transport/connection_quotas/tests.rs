//! Tests of opening, queueing and evicting connections while the limits change.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use tokio::time::advance;

use super::*;
use crate::base::ids::NodeId;
use crate::config::{RawSetting, load};
use crate::metadata::configs::Configs;
use crate::server::kafka::configs::lookup::ConfigLookup;

static CLUSTER: Owner = Owner::CLUSTER;

/// Returns the limits of a node started with these settings.
fn limits(given: &[&str]) -> ConnectionLimits {
    let given: Vec<_> = given.iter().map(|setting| RawSetting::from_set_arg(setting).expect("key=value")).collect();
    let (settings, problems) = load(None, [], &given);
    assert!(problems.is_empty(), "{problems:?}");
    let values = ConfigLookup { configs: &Configs::default(), settings: &settings, node: NodeId(1) };
    ConnectionLimits::from_config(&values, &["INSIDE".to_owned(), "OUTSIDE".to_owned()])
}

fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// Tries once, without waiting, to get permission to open a new connection.
fn try_connect(quota: &ListenerQuota, from: &str) -> Poll<Result<ConnectionSlot, ConnectionRejection>> {
    poll(pin!(quota.acquire(from.parse().expect("an address"), &CLUSTER)))
}

/// Opens a connection, and expects it to be accepted immediately.
fn connect(quota: &ListenerQuota, from: &str) -> ConnectionSlot {
    match try_connect(quota, from) {
        Poll::Ready(Ok(slot)) => slot,
        Poll::Ready(Err(rejection)) => panic!("{from} was refused: {rejection}"),
        Poll::Pending => panic!("{from} has to wait"),
    }
}

#[test]
fn enforces_per_address_limits() {
    let overrides = "max.connections.per.ip.overrides=10.0.0.9:3, host.example:1, [::1]:1, 10.0.0.8:0";
    let quota = ConnectionQuotas::new(limits(&["max.connections.per.ip=2", overrides])).for_listener("INSIDE");
    let is_rejected = |from| matches!(try_connect(&quota, from), Poll::Ready(Err(ConnectionRejection::AddressLimit)));
    let _two = ["10.0.0.1", "::ffff:10.0.0.1"].map(|from| connect(&quota, from));
    assert!(is_rejected("10.0.0.1") && is_rejected("10.0.0.8"));
    let one = connect(&quota, "::1");
    assert!(is_rejected("::1"));
    drop(one);
    let _again = connect(&quota, "::1");
    let _three = [(); 3].map(|()| connect(&quota, "10.0.0.9"));
    assert!(is_rejected("10.0.0.9"));
    quota.quotas.set_limits(limits(&["max.connections.per.ip=3"]));
    let _third = connect(&quota, "10.0.0.1");
    assert!(is_rejected("10.0.0.1") && is_rejected("10.0.0.9"), "the new limit has no overrides");
}

#[test]
fn connection_over_the_limit_waits_for_a_free_slot() {
    let quotas = ConnectionQuotas::new(limits(&["max.connections=3", "listener.name.outside.max.connections=1"]));
    let (inside, outside) = (quotas.for_listener("INSIDE"), quotas.for_listener("OUTSIDE"));
    let external = connect(&outside, "10.0.0.1");
    assert!(try_connect(&outside, "10.0.0.2").is_pending(), "the OUTSIDE listener is at its limit");
    let (internal, _another) = (connect(&inside, "10.0.0.3"), connect(&inside, "10.0.0.4"));
    let mut next = pin!(inside.acquire("10.0.0.5".parse().unwrap(), &CLUSTER));
    assert!(poll(next.as_mut()).is_pending(), "the broker is at its limit");
    drop(internal);
    assert!(matches!(poll(next.as_mut()), Poll::Ready(Ok(_))));
    drop(external);
    connect(&outside, "10.0.0.2");
}

#[test]
fn a_principal_leaves_a_part_of_the_listener_and_of_the_descriptors() {
    let limits = limits(&["listener.name.outside.max.connections=20"]).with_open_files(Some(400));
    let quotas = ConnectionQuotas::new(limits);
    let take_all = |listener: &str, principal: &str| {
        let quota = quotas.for_listener(listener);
        let owner = Owner::new(principal);
        Vec::from_iter(std::iter::from_fn(|| quota.try_acquire([10, 0, 0, 1].into(), &owner)?.ok()))
    };
    let held = [take_all("OUTSIDE", "User:eve"), take_all("INSIDE", "User:eve"), take_all("INSIDE", "User:bob")];
    assert_eq!(held.each_ref().map(Vec::len), [18, 72, 9]);
    drop(held);
    assert_eq!(quotas.usage(), []);
}

#[test]
fn raising_the_limit_admits_waiting_connections() {
    let quotas = ConnectionQuotas::new(limits(&["max.connections=1"]));
    let inside = quotas.for_listener("INSIDE");
    let _first = connect(&inside, "10.0.0.1");
    let mut next = pin!(inside.acquire("10.0.0.2".parse().unwrap(), &CLUSTER));
    assert!(poll(next.as_mut()).is_pending());
    quotas.set_limits(limits(&["max.connections=2"]));
    let Poll::Ready(Ok(_second)) = poll(next.as_mut()) else { panic!("the limit allows two connections") };
    assert!(try_connect(&inside, "10.0.0.3").is_pending());
}

#[tokio::test(start_paused = true)]
async fn lowering_the_limit_evicts_least_recently_used_connections() {
    let quotas = ConnectionQuotas::new(limits(&[]));
    let (inside, outside) = (quotas.for_listener("INSIDE"), quotas.for_listener("OUTSIDE"));
    let mut slots = Vec::new();
    for quota in [&inside, &outside, &inside, &outside] {
        slots.push(connect(quota, "10.0.0.1"));
        advance(Duration::from_secs(1)).await;
    }
    slots[0].last_use().touch();
    let evicted = || slots.iter().map(|slot| poll(pin!(slot.evicted())).is_ready()).collect::<Vec<_>>();
    quotas.set_limits(limits(&["listener.name.inside.max.connections=1", "max.connections.per.ip=1"]));
    assert_eq!(evicted(), [false; 4], "these limits apply only to new connections");
    quotas.set_limits(limits(&["max.connections=2"]));
    assert_eq!(evicted(), [false, true, true, false]);
    quotas.set_limits(limits(&["max.connections=1"]));
    assert_eq!(evicted(), [false, false, false, true], "an evicted connection is not signalled again");
}

#[test]
fn allows_a_one_second_burst_then_throttles() {
    let (mut limiter, start) = (RateLimiter::default(), Instant::now());
    let mut now = start;
    let mut accept = |count: usize| {
        for _ in 0..count {
            now += limiter.delay(10, now);
        }
        (now - start).as_millis()
    };
    assert_eq!(accept(10), 0);
    assert_eq!(accept(1), 100);
    assert_eq!(accept(19), 2_000);
    let later = start + 10 * SECOND;
    assert_eq!(limiter.delay(10, later), Duration::ZERO, "there is no delay after an idle period");
    assert_eq!(limiter.delay(1, later), Duration::from_millis(100), "a new rate applies immediately");
}

#[test]
fn zero_rate_never_blocks_and_huge_rate_never_delays() {
    let (mut limiter, now) = (RateLimiter::default(), Instant::now());
    assert_eq!([(); 3].map(|()| limiter.delay(0, now)), [Duration::ZERO, SECOND, SECOND]);
    let mut limiter = RateLimiter::default();
    assert!((0..10_000).all(|_| limiter.delay(i32::MAX as u32, now).is_zero()));
}
