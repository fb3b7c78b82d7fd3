//! Tests of LeaveGroup requests with many entries.

use super::growth::subscribe;
use super::harness::*;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::kafka_wire::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use crate::kafka_wire::{ErrorCode, Text};

const ENTRIES: usize = 200_000;

fn identity(member_id: &str, instance_id: Option<&str>) -> MemberIdentity {
    MemberIdentity { member_id: member_id.into(), group_instance_id: instance_id.map(Text::from), ..Default::default() }
}

/// Sends LeaveGroup with many copies of one entry, and returns the result of the first and of the last.
fn leave_repeatedly(shard: &mut TestShard, group_id: &Text, identity: MemberIdentity) -> [ErrorCode; 2] {
    let members = vec![identity; ENTRIES];
    let request = LeaveGroupRequest { group_id: group_id.clone(), members, ..Default::default() };
    let results = shard.with(|groups, env| groups.leave(env, 5, &request)).response.members;
    [results[0].error_code, results[ENTRIES - 1].error_code]
}

#[test]
fn each_entry_of_a_long_leave_request_gets_its_result_from_a_consumer_group() {
    let mut shard = TestShard::new();
    let long_id = "é".repeat(16_000);
    let group_id = Text::from(long_id.as_str());
    let join = ConsumerGroupHeartbeatRequest {
        group_id: group_id.clone(),
        instance_id: Some("static".into()),
        ..consumer_request(&long_id, 0)
    };
    assert_eq!(shard.send_heartbeat(&join).error_code, ErrorCode::None);

    for (entry, expected) in [
        (identity("other", None), ErrorCode::UnknownMemberId),
        (identity("", None), ErrorCode::UnknownMemberId),
        (identity("", Some("other")), ErrorCode::UnknownMemberId),
        (identity("other", Some("static")), ErrorCode::FencedInstanceId),
        (identity("", Some("static")), ErrorCode::None),
        (identity("", Some("static")), ErrorCode::UnknownMemberId),
    ] {
        assert_eq!(leave_repeatedly(&mut shard, &group_id, entry), [expected; 2]);
    }
}

#[test]
fn a_member_leaves_a_classic_group_only_once_in_one_request() {
    let mut shard = TestShard::new();
    shard.join(&static_member("static"));
    let results = leave_repeatedly(&mut shard, &"g".into(), identity("", Some("static")));
    assert_eq!(results, [ErrorCode::None, ErrorCode::UnknownMemberId]);
}

#[test]
fn a_removal_in_several_batches_leaves_the_subscribed_topics_to_the_next_refresh() {
    let mut shard = TestShard::new();
    shard.create_topic(20, "other", 1);
    assert_eq!(shard.consumer_heartbeat("staying", 0).error_code, ErrorCode::None);
    let ids: Vec<String> = (0..50).map(|number| format!("leaving-{number}")).collect();
    for id in &ids {
        assert_eq!(shard.send_heartbeat(&subscribe(id, 0, &["other"])).error_code, ErrorCode::None);
    }

    shard.log.max_batch_bytes = 1_000;
    let members = ids.iter().map(|id| identity(id, None)).collect();
    let request = LeaveGroupRequest { group_id: "g".into(), members, ..Default::default() };
    assert_eq!(shard.with(|groups, env| groups.leave(env, 5, &request)).response.error_code, ErrorCode::None);
    let epoch = shard.consumer_heartbeat("staying", 0).member_epoch;

    // No member subscribes to the new topic, so only the outdated hash can bump the epoch.
    shard.create_topic(21, "unrelated", 1);
    let refreshed = shard.consumer_heartbeat("staying", 0);
    assert_eq!(refreshed.member_epoch, epoch + 1);
    assert_eq!(assigned_partitions(&refreshed).len(), 3);
}
