//! Tests of `dohle explain group`, and of the log lines and metrics for group events.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use dohle::kafka_wire::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use dohle::kafka_wire::messages::sync_group::SyncGroupRequest;
use serde_json::Value;

use super::coordinators::group_coordinator;
use super::wire::WireClient;
use crate::cluster::{Cluster, LONG_SESSION};
use crate::process::{DOHLE, http_text, poll_until, with_timeout};

const GROUP: &str = "billing";

/// Runs `dohle explain group`, and returns its exit code and everything that it printed.
fn explain(admin: &str, args: &[&str]) -> (Option<i32>, String) {
    let output = with_timeout(DOHLE).args(["explain", "group", "--admin", admin]).args(args).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Obtains a member id, and returns the request that joins with it.
fn prepare_join(wire: &mut WireClient, reason: &str) -> JoinGroupRequest {
    let join = JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 1_200_000,
        protocol_type: "connect".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "default".into(), ..Default::default() }],
        reason: Some(reason.into()),
        ..Default::default()
    };
    let response =
        poll_until("an id is issued", || wire.call(8, &join), |it| it.error_code == ErrorCode::MemberIdRequired);
    JoinGroupRequest { member_id: response.member_id, ..join }
}

#[test]
fn every_node_names_the_member_that_a_stuck_group_is_waiting_for() {
    let mut cluster = Cluster::start(2, &["offsets.topic.num.partitions=1", LONG_SESSION]);
    let coordinator = group_coordinator(cluster.kafka(1), GROUP);
    let [mut first, mut second] = [(); 2].map(|()| WireClient::connect(cluster.kafka(coordinator)));
    let join = prepare_join(&mut first, "");
    let (generation_id, silent) = (first.call(8, &join).generation_id, join.member_id);
    let sync =
        SyncGroupRequest { group_id: GROUP.into(), generation_id, member_id: silent.clone(), ..Default::default() };
    assert_eq!(first.call(3, &sync).error_code, ErrorCode::None);
    let (_, text) = explain(cluster.admin(coordinator), &[GROUP]);
    assert!(text.starts_with("billing is not rebalancing.\n") && !text.contains("not committed"), "{text}");

    let join = prepare_join(&mut second, "scaled\nup");
    second.send(8, &join);
    let host = first.local_ip();
    for admin in [cluster.admin(1), cluster.admin(2)] {
        let is_stuck = |(_, text): &(_, String)| text.starts_with("billing has been rebalancing for ");
        let (_, text) = poll_until("the group rebalances", || explain(admin, &[GROUP]), is_stuck);
        for expected in [
            format!(
                "because member {} ({host}) joined the group (client's reason: \"scaled\\nup\").\n",
                join.member_id
            ),
            format!("It is waiting for member {silent} ({host}) to rejoin.\n  That member was last heard from "),
            format!("Recent events on node {coordinator}:\n"),
        ] {
            assert!(text.contains(&expected), "{expected:?} is missing from:\n{text}");
        }
        let json: Value = serde_json::from_str(&explain(admin, &[GROUP, "-o", "json"]).1).unwrap();
        let [silent_ms, left_ms] =
            ["silent_ms", "session_expires_in_ms"].map(|it| json["awaited"][0][it].as_u64().unwrap());
        assert_eq!(silent_ms + left_ms, 600_000, "{json}");
        let (code, text) = explain(admin, &["missing"]);
        assert!(code != Some(0) && text.contains("group missing does not exist\nhint: "), "{text}");
    }
    assert_eq!(explain(cluster.admin(1), &[""]).0, Some(2));

    let members = vec![MemberIdentity { member_id: silent, reason: Some("closing".into()), ..Default::default() }];
    first.call(5, &LeaveGroupRequest { group_id: GROUP.into(), members, ..Default::default() });
    let logged = cluster.wait_for_event(coordinator, "group.member_left");
    assert_eq!([&logged["group"], &logged["client_reason"]], [GROUP, "closing"]);
    let (_, text) = explain(cluster.admin(coordinator), &[GROUP]);
    assert!(text.contains(&format!("waiting for member {} ({host}) to send the assignment", join.member_id)), "{text}");

    let metrics = |node| http_text(cluster.admin(node), "/metrics").unwrap().1;
    assert!(
        metrics(coordinator).contains("dohle_group_events_total{event=\"member_joined\",reason=\"new_member\"} 2\n")
    );
    assert!(!metrics(3 - coordinator).contains("dohle_group_events_total{"), "a standby should emit no events");
}
