//! Tests of share groups with Kafka's console share consumer and its tools for groups.

use super::create_topic;
use super::tools::{is_missing, run_tool};
use crate::cluster::Cluster;
use crate::kafka_api::start_offset_and_lag;

#[test]
fn kafka_tools_consume_reset_and_delete_a_share_group() {
    if is_missing(&["java", "mvn"]) {
        return;
    }
    let mut cluster = Cluster::start(1, &[]);
    let bootstrap = cluster.bootstrap();
    let tool = |name, arguments: &str| run_tool(name, &bootstrap, &Vec::from_iter(arguments.split(' ')), "").output;
    let groups = |arguments: &str| tool("kafka-share-groups", &format!("--group workers {arguments}"));
    let consume = || tool("kafka-console-share-consumer", "--group workers --topic jobs --max-messages 100");
    create_topic(&cluster.client(), "jobs", (1, 1), &[]);
    let lines: String = (0..100).map(|number| format!("job {number}\n")).collect();
    run_tool("kafka-console-producer", &bootstrap, &["--topic", "jobs"], &lines);

    tool("kafka-configs", "--alter --group workers --add-config share.auto.offset.reset=earliest");
    assert_eq!(consume(), lines);
    cluster.kill(1);
    cluster.restart(1);
    let words = |text: String| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(start_offset_and_lag(&bootstrap, "workers", "jobs"), (100, 0));
    assert_eq!(words(groups("--describe")), "GROUP TOPIC PARTITION START-OFFSET LAG workers jobs 0 100 0");
    assert_eq!(words(tool("kafka-groups", "--list")), "GROUP TYPE PROTOCOL workers Share share");

    groups("--topic jobs --reset-offsets --to-earliest --execute");
    assert_eq!(consume(), lines);
    groups("--delete");
    assert_eq!(tool("kafka-share-groups", "--list").trim(), "");
    assert_eq!(start_offset_and_lag(&bootstrap, "workers", "jobs"), (-1, -1));
}
