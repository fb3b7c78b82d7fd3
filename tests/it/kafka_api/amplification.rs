//! Small requests that repeat an entry must not cause large responses or repeated work.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
use dohle::kafka_wire::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use dohle::kafka_wire::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use dohle::kafka_wire::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::list_config_resources::ListConfigResourcesRequest;
use dohle::kafka_wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use dohle::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use dohle::server::limits::MAX_DESCRIBED_GROUP_CONFIGS;

use super::admin::TOPIC;
use super::{WireClient, create, topic_on};
use crate::cluster::Cluster;

const REPEATS: usize = 100;
const GROUP: i8 = 32;

#[test]
fn repeated_entries_are_handled_once_or_rejected() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic_on("orders", &[1])], false);

    let request = ListConfigResourcesRequest { resource_types: vec![TOPIC; REPEATS], ..Default::default() };
    assert_eq!(wire.call_latest(&request).config_resources.len(), 1);

    let resource =
        DescribeConfigsResource { resource_type: TOPIC, resource_name: "orders".into(), ..Default::default() };
    let request = DescribeConfigsRequest { resources: vec![resource; REPEATS], ..Default::default() };
    assert_eq!(wire.call_latest(&request).results.len(), 1);

    let request = FindCoordinatorRequest { coordinator_keys: vec!["billing".into(); REPEATS], ..Default::default() };
    assert_eq!(wire.call_latest(&request).coordinators.len(), 1);

    let request = DeleteGroupsRequest { groups_names: vec!["billing".into(); REPEATS], ..Default::default() };
    assert_eq!(wire.call_latest(&request).results.len(), 1);

    let topic =
        WritableTxnMarkerTopic { name: "orders".into(), partition_indexes: vec![0; REPEATS], ..Default::default() };
    let markers = vec![WritableTxnMarker { topics: vec![topic], ..Default::default() }];
    let response = wire.call_latest(&WriteTxnMarkersRequest { markers, ..Default::default() });
    assert_eq!(response.markers[0].topics[0].partitions.len(), 1);

    let partitions = vec![ListOffsetsPartition::default(); 2];
    let topics = vec![ListOffsetsTopic { name: "orders".into(), partitions, ..Default::default() }];
    let response = wire.call_latest(&ListOffsetsRequest { topics, ..Default::default() });
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::InvalidRequest);

    let partitions = vec![DeleteRecordsPartition::default(); 2];
    let topics = vec![DeleteRecordsTopic { name: "orders".into(), partitions, ..Default::default() }];
    let response = wire.call_latest(&DeleteRecordsRequest { topics, ..Default::default() });
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::InvalidRequest);

    let topic = TopicPartitions { topic: "t".repeat(250).into(), partitions: vec![0], ..Default::default() };
    let request = ElectLeadersRequest { topic_partitions: Some(vec![topic]), ..Default::default() };
    assert_eq!(wire.call_latest(&request).error_code, ErrorCode::InvalidTopicException);

    let group = |number: usize| DescribeConfigsResource {
        resource_type: GROUP,
        resource_name: number.to_string().into(),
        ..Default::default()
    };
    let resources = (0..=MAX_DESCRIBED_GROUP_CONFIGS).map(group).collect();
    let results = wire.call_latest(&DescribeConfigsRequest { resources, ..Default::default() }).results;
    assert_eq!(results.iter().position(|it| it.error_code.is_error()), Some(MAX_DESCRIBED_GROUP_CONFIGS));
}
