//! Tests that one user cannot fill a coordinator's limit of uncommitted records for the others.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};

use super::sasl::{authenticate, handshake, plain};
use crate::cluster::Cluster;
use crate::kafka_api::admin::wait_until_settled_with;
use crate::kafka_api::{WireClient, create, topic};
use crate::process::{http_get, poll_until};

pub(super) const SETTINGS: [&str; 6] = [
    "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms=PLAIN",
    "listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
     required user_alice=\"pw\" user_bob=\"pw\";",
    "offsets.topic.num.partitions=1",
    // The coordinator must keep its role while its followers are frozen.
    "broker.session.timeout.ms=60000",
    "replica.lag.time.max.ms=60000",
];

pub(super) fn log_in(address: &str, user: &str) -> WireClient {
    let mut wire = WireClient::connect(address);
    assert_eq!(handshake(&mut wire, 1, "PLAIN").error_code, ErrorCode::None);
    assert_eq!(authenticate(&mut wire, plain(user, "pw")).error_code, ErrorCode::None);
    wire
}

/// Returns a commit that writes `records` records, by repeating one partition.
fn commit(group: &str, committed_offset: i64, records: usize) -> OffsetCommitRequest {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset, ..Default::default() }; records];
    let topics = vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
    OffsetCommitRequest { group_id: group.into(), topics, ..Default::default() }
}

fn wait_for_commit(wire: &mut WireClient, request: &OffsetCommitRequest) {
    let attempt = || wire.call(8, request).topics[0].partitions[0].error_code;
    poll_until("the commit succeeds", attempt, |code| !code.is_error());
}

#[test]
fn one_user_cannot_use_up_the_uncommitted_records_of_a_coordinator() {
    let mut cluster = Cluster::spawn(3, &SETTINGS);
    let admins = [1, 2, 3].map(|id| cluster.admin(id).to_owned());
    let is_ready = |admin: &String| http_get(admin, "/readyz").is_ok_and(|(status, _)| status == 200);
    cluster.wait_until("all nodes are ready", || admins.iter().all(is_ready));

    let mut wire = log_in(cluster.kafka(1), "bob");
    create(&mut wire, vec![topic("t", 1, 3)], false);
    let find = FindCoordinatorRequest { key: "billing".into(), ..Default::default() };
    poll_until("the coordinator is found", || wire.call(3, &find), |found| !found.error_code.is_error());
    let coordinator = usize::try_from(wire.partition("__consumer_offsets").replica_nodes[0]).unwrap();
    let mut bob = log_in(cluster.kafka(coordinator), "bob");
    wait_for_commit(&mut bob, &commit("billing", 1, 1));

    // The first commit of a connection waits for room in the audit log, which would hold back the large ones.
    let mut alice: Vec<_> = (0..22).map(|_| log_in(cluster.kafka(coordinator), "alice")).collect();
    for connection in &mut alice {
        wait_for_commit(connection, &commit("flood", 1, 1));
    }

    wait_until_settled_with(&cluster, |address| log_in(address, "bob"));

    // Without a quorum, the frozen followers stay in the ISR, so nothing is committed.
    let followers: Vec<usize> = (1..=3).filter(|id| *id != coordinator).collect();
    for follower in &followers {
        cluster.freeze(*follower);
    }

    // Alice sends more than the total. Her accepted commits wait, so the first response is a rejection.
    let large = commit("flood", 1, 5_000);
    for connection in &mut alice {
        connection.send(8, &large);
    }
    poll_until("a commit is refused", || alice.iter().any(WireClient::has_response), |is_refused| *is_refused);

    // A timeout has the same error code as a rejection, so only the stored offset shows that Bob's commit succeeded.
    bob.call(8, &commit("billing", 2, 1));
    for follower in followers {
        cluster.resume(follower);
    }
    let topics = vec![OffsetFetchRequestTopic { name: "t".into(), partition_indexes: vec![0], ..Default::default() }];
    let fetch = OffsetFetchRequest { group_id: "billing".into(), topics: Some(topics), ..Default::default() };
    let fetched = poll_until("the offset is fetched", || bob.call(7, &fetch), |fetched| !fetched.error_code.is_error());
    assert_eq!(fetched.topics[0].partitions[0].committed_offset, 2);
}
