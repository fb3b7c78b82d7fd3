//! Tests of the limits on how long one user can hold the lock of a coordinator.

use std::time::{Duration, Instant};

use dohle::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use dohle::kafka_wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use dohle::kafka_wire::{ErrorCode, Text};

use super::sasl::Node;
use crate::kafka_api::WireClient;
use crate::process::poll_until;

/// The default of `dohle.coordinator.max.id.bytes`.
const MAX_ID_BYTES: usize = 1_024;

/// Starts a node whose group coordinator has loaded, and returns it with a connection of `alice`.
fn start() -> (Node, WireClient) {
    let node = Node::start(&[
        "sasl.enabled.mechanisms=PLAIN",
        "offsets.topic.num.partitions=1",
        "transaction.state.log.num.partitions=1",
        "group.initial.rebalance.delay.ms=0",
    ]);
    let mut alice = node.log_in("alice");
    for key_type in [0, 1] {
        let request = FindCoordinatorRequest { key: "any".into(), key_type, ..Default::default() };
        poll_until("the coordinator is found", || alice.call(3, &request).error_code, |code| !code.is_error());
    }
    let join = consumer_join("first");
    poll_until("a member joins", || alice.call_latest(&join).error_code, |code| !code.is_error());
    (node, alice)
}

fn consumer_join(group: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: "member".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["orders".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    }
}

fn classic_join(protocol: Text) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: "classic".into(),
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: protocol, ..Default::default() }],
        ..Default::default()
    }
}

fn text(bytes: usize) -> Text {
    "x".repeat(bytes).into()
}

#[test]
fn a_group_id_or_transactional_id_above_the_limit_is_rejected() {
    let (_node, mut alice) = start();
    let too_long = text(MAX_ID_BYTES + 1);
    assert_eq!(alice.call_latest(&consumer_join(&text(MAX_ID_BYTES))).error_code, ErrorCode::None);
    assert_eq!(alice.call_latest(&consumer_join(&too_long)).error_code, ErrorCode::InvalidGroupId);

    let share =
        ShareGroupHeartbeatRequest { group_id: too_long.clone(), member_id: "member".into(), ..Default::default() };
    assert_eq!(alice.call_latest(&share).error_code, ErrorCode::InvalidGroupId);

    let init = |id: Text| InitProducerIdRequest {
        transactional_id: Some(id),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let longest = init(text(MAX_ID_BYTES));
    poll_until("the longest id is created", || alice.call(4, &longest).error_code, |code| !code.is_error());
    assert_eq!(alice.call(4, &init(too_long)).error_code, ErrorCode::InvalidRequest);
}

#[test]
fn a_member_with_a_name_above_the_limit_is_rejected() {
    let (_node, mut alice) = start();
    let too_long = text(MAX_ID_BYTES + 1);
    for join in [
        ConsumerGroupHeartbeatRequest { member_id: text(2 * MAX_ID_BYTES), ..consumer_join("app") },
        ConsumerGroupHeartbeatRequest { instance_id: Some(too_long.clone()), ..consumer_join("app") },
        ConsumerGroupHeartbeatRequest { rack_id: Some(too_long.clone()), ..consumer_join("app") },
        ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(vec![too_long.clone()]), ..consumer_join("app") },
    ] {
        assert_eq!(alice.call_latest(&join).error_code, ErrorCode::InvalidRequest);
    }
    for join in [
        classic_join(too_long.clone()),
        JoinGroupRequest { protocol_type: too_long.clone(), ..classic_join("range".into()) },
        JoinGroupRequest { group_instance_id: Some(too_long.clone()), ..classic_join("range".into()) },
    ] {
        assert_eq!(alice.call(5, &join).error_code, ErrorCode::InvalidRequest);
    }

    // The member id that the coordinator builds from the longest instance id must be accepted too.
    let mut join = JoinGroupRequest { group_instance_id: Some(text(MAX_ID_BYTES)), ..classic_join("range".into()) };
    join.member_id = alice.call(5, &join).member_id;
    assert!(join.member_id.len() > MAX_ID_BYTES);
    assert_eq!(alice.call(5, &join).error_code, ErrorCode::None);
}

/// A user only waits once its requests use more than a quarter of a core. The node does not get that much while other
/// tests run, so `deploy/test.sh` runs this module after them.
mod alone {
    use super::*;

    #[test]
    fn a_user_that_repeats_slow_requests_waits_while_another_is_served() {
        let (node, mut alice) = start();
        let mut bob = node.log_in("bob");
        let names = (0..100_000).map(|number| format!("{number:06}").into()).collect();
        let join = ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(names), ..consumer_join("large") };
        assert_eq!(alice.call_latest(&join).error_code, ErrorCode::None);

        // This request is tiny, but makes the coordinator rebuild the subscription from all of its names.
        let slow = ConsumerGroupHeartbeatRequest {
            subscribed_topic_names: None,
            subscribed_topic_regex: Some(Text::default()),
            ..consumer_join("large")
        };

        // Only requests with the same API and group as the slow ones wait.
        let quick = ConsumerGroupHeartbeatRequest {
            group_id: "large".into(),
            member_id: "missing".into(),
            member_epoch: 1,
            ..Default::default()
        };
        let measure_waits = || {
            for _ in 0..5 {
                assert_eq!(alice.call_latest(&slow).error_code, ErrorCode::None);
            }
            let sent = Instant::now();
            alice.send(1, &quick);
            assert_eq!(bob.call(1, &quick).error_code, ErrorCode::UnknownMemberId);
            let bob_wait = sent.elapsed();
            assert_eq!(alice.read_response::<ConsumerGroupHeartbeatRequest>(1).error_code, ErrorCode::UnknownMemberId);
            (sent.elapsed(), bob_wait)
        };
        poll_until("only the first user waits", measure_waits, |(alice_wait, bob_wait)| {
            *alice_wait > *bob_wait + Duration::from_millis(50)
        });
    }
}
