//! Tests the responses to ConsumerGroupHeartbeat requests.

use super::*;

fn response(consumer: &Consumer, world: &mut World) -> ConsumerGroupHeartbeatResponse {
    world.heartbeat(&consumer.request()).response
}

#[test]
fn first_member_is_assigned_all_partitions_immediately() {
    let mut world = World::with_topics(&[("crows", 3)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    assert_eq!(ada.heartbeat(&mut world), ErrorCode::None);
    assert_eq!((ada.epoch, ada.partitions().len()), (1, 3));
}

#[test]
fn assignment_is_sent_on_join_on_change_and_on_full_request() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    assert!(response(&ada, &mut world).assignment.is_some(), "a join must return the assignment");
    ada.heartbeat(&mut world);
    ada.heartbeat(&mut world);
    assert_eq!(response(&ada, &mut world).assignment, None);
    ada.sent = None;
    assert_eq!(response(&ada, &mut world).assignment.unwrap().topic_partitions[0].partitions, [0, 1]);

    ada.heartbeat(&mut world);
    Consumer::new("bob", &["crows"]).heartbeat(&mut world);
    assert_eq!(response(&ada, &mut world).assignment.unwrap().topic_partitions[0].partitions, [0]);
}

#[test]
fn partitions_move_only_after_revocation() {
    let mut world = World::with_topics(&[("crows", 4)]);
    let (mut ada, mut bob) = (Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"]));
    ada.heartbeat(&mut world);
    bob.heartbeat(&mut world);
    assert_eq!(bob.owned.len(), 0);
    ada.heartbeat(&mut world);
    bob.heartbeat(&mut world);
    assert_eq!((ada.owned.len(), bob.owned.len()), (2, 0), "ada has not confirmed the revocation yet");
    ada.heartbeat(&mut world);
    bob.heartbeat(&mut world);
    assert_eq!((ada.owned.len(), bob.owned.len()), (2, 2));
    assert_eq!((ada.epoch, bob.epoch), (2, 2));
}

#[test]
fn previous_epoch_is_accepted_after_a_lost_response() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let (mut ada, mut bob) = (Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"]));
    ada.heartbeat(&mut world);
    bob.heartbeat(&mut world);
    ada.heartbeat(&mut world);
    ada.heartbeat_losing_response(&mut world); // the lost response had epoch 2
    assert_eq!((ada.epoch, ada.heartbeat(&mut world), ada.epoch), (1, ErrorCode::None, 2));

    let outdated = ConsumerGroupHeartbeatRequest { member_epoch: 1, topic_partitions: None, ..ada.request() };
    let fenced = world.heartbeat(&outdated).response;
    assert_eq!(fenced.error_code, ErrorCode::FencedMemberEpoch);
    let future_epoch = ConsumerGroupHeartbeatRequest { member_epoch: 9, ..ada.request() };
    let message = world.heartbeat(&future_epoch).response.error_message.unwrap();
    assert!(message.starts_with("The consumer group member has a greater member epoch (9) than"), "{message}");
}

#[test]
fn stable_member_does_not_wait_for_records_of_other_members() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.heartbeat(&mut world);
    let own_offset = world.heartbeat(&ada.request()).after;
    assert_eq!(own_offset, Some(Offset(world.log.records.len() as i64 - 1)));
    world.settings.consumer.assignment_interval_ms = 1_000;
    Consumer::new("bob", &["crows"]).heartbeat(&mut world);
    assert_eq!(world.heartbeat(&ada.request()).after, own_offset);
}

#[test]
fn stable_member_keeps_its_assignment_while_writes_fail() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.heartbeat(&mut world);
    world.log.error = Some(AppendError::NotAvailable);
    assert_eq!(Consumer::new("bob", &["crows"]).heartbeat(&mut world), ErrorCode::CoordinatorNotAvailable);
    world.grow_topic("crows", 2, 2);
    assert_eq!((ada.heartbeat(&mut world), ada.owned.len()), (ErrorCode::None, 2));
    world.log.error = Some(AppendError::NotCoordinator);
    world.advance(1_000);
    assert_eq!(ada.heartbeat(&mut world), ErrorCode::NotCoordinator);
}

#[test]
fn heartbeat_interval_grows_with_group_size() {
    let mut world = World::with_topics(&[]);
    world.settings.consumer.max_size = 10_000;
    world.settings.consumer.assignment_interval_ms = 1_000;
    let mut interval_for = |members: usize| {
        while world.group.state.members.len() < members {
            let id = world.group.state.members.len().to_string();
            Consumer::new(&id, &[]).heartbeat(&mut world);
        }
        response(&Consumer::new("0", &[]), &mut world).heartbeat_interval_ms
    };
    assert_eq!([1, 50, 250, 2_000].map(&mut interval_for), [200, 200, 1_000, 5_000]);
}

#[test]
fn malformed_requests_are_rejected_with_kafka_messages() {
    let mut world = World::with_topics(&[]);
    let valid = || Consumer::new("ada", &["crows"]).request();
    let cases = [
        (ConsumerGroupHeartbeatRequest { member_id: " ".into(), ..valid() }, "MemberId can't be empty."),
        (ConsumerGroupHeartbeatRequest { member_epoch: -3, ..valid() }, "MemberEpoch is invalid."),
        (ConsumerGroupHeartbeatRequest { member_epoch: -2, ..valid() }, "InstanceId can't be null."),
        (
            ConsumerGroupHeartbeatRequest { rebalance_timeout_ms: -1, ..valid() },
            "RebalanceTimeoutMs must be provided in first request.",
        ),
        (
            ConsumerGroupHeartbeatRequest { topic_partitions: None, ..valid() },
            "TopicPartitions must be empty when (re-)joining.",
        ),
        (
            ConsumerGroupHeartbeatRequest { server_assignor: Some("best".into()), ..valid() },
            "ServerAssignor best is not supported. Supported assignors: uniform, range.",
        ),
    ];
    for (request, message) in cases {
        assert_eq!(world.heartbeat(&request).response.error_message.as_deref(), Some(message));
    }
    assert!(world.group.is_unused());
}
