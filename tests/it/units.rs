//! Tests of units in the values of settings and quotas.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use crate::cluster::Cluster;
use crate::health::{dohle, json};
use crate::kafka_api::WireClient;

#[test]
fn units_are_stored_as_plain_numbers_and_refused_on_the_kafka_port() {
    let cluster = Cluster::start(1, &["log.retention.hours=2d"]);
    let value = |selection: &str| json(&cluster, 1, &format!("config get {selection}"))[0]["value"].take();
    let check = |args: &str, code: i32, expected: &str| {
        let (actual, output) = dohle(&cluster, 1, args);
        assert!(actual == Some(code) && output.contains(expected), "`{args}` exited with {actual:?}:\n{output}");
    };
    assert_eq!(value("log.retention.hours"), "48");

    json(&cluster, 1, "topic create orders --config retention.bytes=1GiB");
    check("topic alter orders --config retention.ms=7d", 0, "set retention.ms=604800000 for topic orders");
    json(&cluster, 1, "config set --node 1 leader.replication.throttled.rate=50MB/s");
    json(&cluster, 1, "config set --group billing consumer.session.timeout.ms=50s");
    assert_eq!(value("--topic orders retention.bytes"), "1073741824");
    assert_eq!(value("--node 1 leader.replication.throttled.rate"), "50000000");
    assert_eq!(value("--group billing consumer.session.timeout.ms"), "50000");
    let quota = json(&cluster, 1, "quota set --user alice producer_byte_rate=1MiB/s");
    assert_eq!(quota["limits"]["producer_byte_rate"], 1_048_576.0);

    check("topic alter orders --config retention.ms=6M", 2, "the unit is ambiguous");
    check("topic create other --config retention.bytes=7d", 2, "a unit as in 500MB or 1GiB");
    check("quota set --user alice request_percentage=1MB", 2, "is not a number");
    check("topic alter orders --config retention.ms=7 --dry-run", 0, "warning: retention.ms=7 keeps only 7 ms");
    check("topic create other --config retention.bytes=5 --dry-run", 0, "warning: retention.bytes=5 keeps only");

    let setting = AlterableConfig { name: "retention.ms".into(), value: Some("1d".into()), ..Default::default() };
    let configs = vec![setting];
    let topic =
        AlterConfigsResource { resource_type: 2, resource_name: "orders".into(), configs, ..Default::default() };
    let request = IncrementalAlterConfigsRequest { resources: vec![topic], ..Default::default() };
    let result = WireClient::connect(cluster.kafka(1)).call(1, &request).responses.remove(0);
    assert_eq!(result.error_code, ErrorCode::InvalidConfig);
    assert!(result.error_message.unwrap().to_string().contains("Not a number of type LONG"));
    assert_eq!(value("--topic orders retention.ms"), "604800000");
}
