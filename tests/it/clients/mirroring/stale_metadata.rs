//! Tests that a broker which may have missed a promotion refuses nothing with an error that stops a client.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};

use super::topics::{ORDERS, append, commit};
use super::{MIRROR, SETTINGS, wait_for_status};
use crate::clients::create_topic;
use crate::cluster::Cluster;
use crate::kafka_api::WireClient;
use crate::kafka_api::wire::batch;
use crate::process::{TIMEOUT, poll_until};
use crate::security::commands::shell;

const GROUP: &str = "readers";
const CONTROLLER: usize = 1;
const BROKER: usize = 2;

/// Returns the results of Produce, DeleteRecords, WriteTxnMarkers and OffsetCommit, in that order.
fn try_writes(wire: &mut WireClient) -> [ErrorCode; 4] {
    let produced = wire.try_produce(ORDERS, batch(b"refused"));

    let partitions = vec![DeleteRecordsPartition { offset: 1, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: ORDERS.into(), partitions, ..Default::default() }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 10_000, ..Default::default() };
    let deleted = wire.call_latest(&request).topics[0].partitions[0].error_code;

    let topics = vec![WritableTxnMarkerTopic { name: ORDERS.into(), partition_indexes: vec![0], ..Default::default() }];
    let markers = vec![WritableTxnMarker { producer_id: 1, topics, ..Default::default() }];
    let request = WriteTxnMarkersRequest { markers, ..Default::default() };
    let marked = wire.call_latest(&request).markers[0].topics[0].partitions[0].error_code;

    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: ORDERS.into(), partitions, ..Default::default() }];
    let request = OffsetCommitRequest { group_id: GROUP.into(), topics, ..Default::default() };
    let committed = wire.call(8, &request).topics[0].partitions[0].error_code;
    [produced, deleted, marked, committed]
}

#[test]
fn a_rejection_is_final_only_if_a_controller_confirms_the_mirror() {
    let source = Cluster::start(1, &SETTINGS);
    create_topic(&source.client(), ORDERS, (1, 1), &[]);
    append(&source, ORDERS, "first");
    commit(&source, GROUP, ORDERS, 1);

    let mut target = Cluster::new(2, &SETTINGS);
    target.set_only_seed(CONTROLLER);
    target.configure(CONTROLLER, &["process.roles=controller"]);
    target.configure(BROKER, &["process.roles=broker"]);
    target.launch(CONTROLLER);
    target.launch(BROKER);
    target.wait_ready(BROKER);
    shell(&target, BROKER, &format!("dohle mirror create {MIRROR} --from {}", source.bootstrap())).ok();
    shell(&target, BROKER, &format!("dohle mirror status {MIRROR} --wait --timeout {}", TIMEOUT.as_secs())).ok();

    let mut wire = WireClient::connect(target.kafka(BROKER));
    let trim = format!("dohle topic trim {ORDERS} --all --yes");
    poll_until("all writes are refused", || try_writes(&mut wire), |codes| *codes == [ErrorCode::PolicyViolation; 4]);
    poll_until("trimming is refused", || shell(&target, BROKER, &trim), |it| it.err.contains("belongs to a mirror"));

    // From now on, the broker cannot rule out that a controller has promoted the mirror.
    target.kill(CONTROLLER);
    let codes = try_writes(&mut wire);
    assert!(codes.iter().all(|code| code.is_retriable()), "{codes:?}");
    let outcome = shell(&target, BROKER, &trim);
    assert!(outcome.code != Some(0) && !outcome.err.contains("belongs to a mirror"), "{outcome:?}");

    // Nor can it rule out that the leaders which it knows have been replaced by ones that lack records.
    wait_for_status(&target, BROKER, "the offsets wait for a controller", |status| {
        status["offsets_held_back_by"].as_str().is_some_and(|reason| reason.contains("active controller"))
    });
}
