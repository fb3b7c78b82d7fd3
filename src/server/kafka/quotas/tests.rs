//! Tests how client quotas delay requests and limit the creation and deletion of partitions. The clock is paused.

use std::future::poll_fn;
use std::task::Poll;

use futures_util::future::join_all;
use tokio::time::advance;

use super::*;
use crate::kafka_wire::{Frame, Writer};
use crate::security::quota::tests::entity;

const SECOND: Duration = Duration::from_secs(1);

fn with_quota(kind: QuotaKind, value: f64) -> ClientQuotas {
    let quotas = ClientQuotas::new(&ResolvedConfig::default());
    set(&quotas, &[("alice", kind, value)]);
    quotas
}

fn set(quotas: &ClientQuotas, values: &[(&str, QuotaKind, f64)]) {
    quotas.set(&Arc::new(values.iter().map(|(user, kind, value)| (entity(user, "-"), *kind, *value)).collect()));
}

fn header(api: ApiKey, version: i16) -> RequestHeader {
    RequestHeader { api, version, correlation_id: 0, client_id: Some("app".into()), tagged_fields: Default::default() }
}

/// Returns a request of exactly `size` bytes, of which only the header is valid.
fn request(header: &RequestHeader, size: usize) -> Bytes {
    let mut bytes = Frame::request_with(&mut Writer::new(), header, &Bytes::new()).unwrap().body().to_vec();
    bytes.resize(size, 0);
    bytes.into()
}

fn produce(size: usize) -> Bytes {
    request(&header(ApiKey::Produce, 9), size)
}

async fn unmuted(throttle: &Throttle) {
    poll_fn(|cx| {
        throttle.suspend(cx);
        if throttle.is_muted() { Poll::Pending } else { Poll::Ready(()) }
    })
    .await;
}

/// Submits a request to the quota check as a connection does, and waits until the quotas allow it to be handled.
async fn send(throttle: &Throttle, frame: &Bytes) {
    unmuted(throttle).await;
    while !throttle.admit(&Principal::user("alice"), frame).unwrap() {
        unmuted(throttle).await;
    }
}

async fn connect(quotas: &ClientQuotas, first_request: &Bytes) -> Throttle {
    let throttle = Throttle::new(quotas.clone());
    send(&throttle, first_request).await;
    throttle
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_muted_for_the_reported_time() {
    let (quotas, start) = (with_quota(ProducerByteRate, 1_000.0), Instant::now());
    let throttle = connect(&quotas, &produce(1_000)).await;
    assert_eq!(throttle.throttle_time_ms(), 0);
    send(&throttle, &produce(2_500)).await;
    assert_eq!((throttle.throttle_time_ms(), start.elapsed()), (2_500, Duration::ZERO));
    unmuted(&throttle).await;
    assert_eq!((throttle.throttle_time_ms(), start.elapsed().as_millis()), (0, 2_500));
    let throttling = &quotas.throttling()[0];
    assert_eq!((throttling.kind, throttling.count, throttling.total.as_millis()), (ProducerByteRate, 1, 2_500));
}

#[tokio::test(start_paused = true)]
async fn the_rate_holds_with_many_connections_and_with_reconnects() {
    for (connections, requests_per_connection) in [(1, 1_000), (20, 50), (1, 1), (20, 1), (20, 2)] {
        let (quotas, start) = (with_quota(ProducerByteRate, 10_000.0), Instant::now());
        let client = async || {
            for _ in 0..1_000 / connections / requests_per_connection {
                let throttle = connect(&quotas, &produce(1_000)).await;
                for _ in 1..requests_per_connection {
                    send(&throttle, &produce(1_000)).await;
                }
            }
        };
        join_all((0..connections).map(|_| client())).await;
        let seconds = start.elapsed().as_secs();
        assert!((95..=100).contains(&seconds), "{connections} x {requests_per_connection} took {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_connection_is_closed_instead_of_being_held_for_too_long() {
    let (quotas, alice) = (with_quota(ProducerByteRate, 10.0), Principal::user("alice"));
    connect(&quotas, &produce(1_000)).await;
    let admit = |user: &Principal, frame: &Bytes| Throttle::new(quotas.clone()).admit(user, frame);
    assert!(matches!(admit(&alice, &produce(100)), Err(DisconnectReason::QuotaExceeded { .. })));
    assert!(admit(&alice, &request(&header(ApiKey::Fetch, 12), 100)).unwrap(), "other quotas should be unaffected");
    assert!(admit(&Principal::user("bob"), &produce(100)).unwrap(), "other users should be unaffected");
}

#[tokio::test(start_paused = true)]
async fn changing_a_connections_own_quota_unmutes_it_at_once() {
    for replacement in [&[][..], &[("alice", ProducerByteRate, 1e9)]] {
        let (quotas, start) = (with_quota(ProducerByteRate, 1.0), Instant::now());
        let throttle = connect(&quotas, &produce(1_000)).await;
        let change = async {
            advance(SECOND).await;
            set(&quotas, &[("alice", ProducerByteRate, 1.0), ("bob", ProducerByteRate, 1.0)]);
            advance(SECOND).await;
            set(&quotas, replacement);
        };
        tokio::join!(
            async {
                send(&throttle, &produce(1_000)).await;
                assert_eq!((start.elapsed(), throttle.throttle_time_ms()), (2 * SECOND, 0));
            },
            change
        );
        assert_eq!(throttle.meter.borrow().is_none(), replacement.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn the_fetch_after_the_one_that_exceeds_the_quota_is_throttled_on_any_connection() {
    let (quotas, fetch) = (with_quota(ConsumerByteRate, 1_000.0), request(&header(ApiKey::Fetch, 12), 100));
    let first = connect(&quotas, &fetch).await;
    assert_eq!((first.max_fetch_bytes(), first.throttle_fetch()), (1_000, false));
    first.charge_fetch(3_000);
    let second = connect(&quotas, &fetch).await;
    assert_eq!((second.throttle_fetch(), second.throttle_time_ms()), (true, 2_000));
    send(&second, &fetch).await;
    assert!(!second.throttle_fetch());
}

#[tokio::test(start_paused = true)]
async fn only_time_on_the_reactor_counts_towards_the_request_percentage() {
    let quotas = with_quota(RequestPercentage, 10.0);
    let throttle = connect(&quotas, &request(&header(ApiKey::Metadata, 12), 100)).await;
    advance(SECOND / 2).await; // the bucket starts with 100 ms, and earns 50 ms meanwhile
    assert_eq!(throttle.throttle_time_ms(), 3_500);
    unmuted(&throttle).await;
    advance(100 * SECOND).await;
    throttle.resume();
    assert_eq!(throttle.throttle_time_ms(), 0);
}

#[tokio::test(start_paused = true)]
async fn mutations_over_the_quota_are_rejected_only_in_versions_that_support_it() {
    let apis = [(ApiKey::CreateTopics, 6), (ApiKey::DeleteTopics, 5), (ApiKey::CreatePartitions, 3)];
    for (api, first_strict) in apis {
        for (version, admitted, throttle_ms) in [(first_strict, 2, 5_000), (first_strict - 1, 3, 13_000)] {
            let header = header(api, version);
            let throttle = connect(&with_quota(ControllerMutationRate, 1.0), &request(&header, 100)).await;
            let mut items = vec![Ok(8), Ok(8), Ok(8)];
            let mutations = throttle.admit_mutations(&header, &mut items, |partitions| *partitions);
            assert_eq!(items.iter().flatten().count(), admitted, "{api} v{version}");
            throttle.settle_mutations(mutations, Ok(&vec![false; admitted]), |is_rejected| *is_rejected);
            assert_eq!(throttle.throttle_time_ms(), throttle_ms, "{api} v{version}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn mutations_are_refunded_unless_they_may_have_been_applied() {
    let [denied, timed_out] = [ErrorCode::InvalidRequest, ErrorCode::RequestTimedOut].map(|it| ApiError::new(it, ""));
    let (header, rejections) = (header(ApiKey::CreateTopics, 5), vec![true, false]);
    for (decided, throttle_ms) in [(Ok(&rejections), 9_000), (Err(&denied), 0), (Err(&timed_out), 109_000)] {
        let throttle = connect(&with_quota(ControllerMutationRate, 1.0), &request(&header, 100)).await;
        let mut items = vec![Ok(100), Err(denied.clone()), Ok(20)];
        let mutations = throttle.admit_mutations(&header, &mut items, |partitions| *partitions);
        throttle.settle_mutations(mutations, decided, |is_rejected| *is_rejected);
        assert_eq!(throttle.throttle_time_ms(), throttle_ms);
    }
}

#[tokio::test(start_paused = true)]
async fn time_on_another_thread_mutes_the_connection_unless_its_quota_has_changed() {
    for has_changed in [false, true] {
        let quotas = with_quota(RequestPercentage, 10.0);
        let connection = connect(&quotas, &request(&header(ApiKey::Metadata, 12), 100)).await;
        unmuted(&connection).await; // stops the connection's own clock

        let background = Throttle::new(quotas.clone());
        background.restore(connection.state().unwrap());
        advance(SECOND / 2).await;
        assert_eq!(background.throttle_time_ms(), 3_500);
        let state = background.state().unwrap();

        if has_changed {
            set(&quotas, &[("alice", RequestPercentage, 90.0)]);
        }
        connection.merge(&state);
        assert_eq!(connection.is_muted(), !has_changed);
    }
}
