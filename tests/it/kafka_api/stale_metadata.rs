//! A broker whose metadata is missing or outdated must not return results that make clients drop or reread records.

use std::net::TcpStream;

use dohle::wire::messages::metadata::MetadataRequest;

use super::admin::{create, topic};
use super::wire::Wire;
use crate::cluster::Cluster;

const TOPIC: &str = "orders";

#[test]
fn broker_without_metadata_closes_connections() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.launch_another(&["process.roles=broker"]);
    cluster.until_ready(2);
    create(&mut Wire::to(cluster.kafka(2)), vec![topic(TOPIC, 1, 2)], false);
    (1..=2).for_each(|id| cluster.kill(id));

    cluster.launch(2);
    let address = cluster.kafka(2).to_owned();
    cluster.until("the port is open", || TcpStream::connect(&address).is_ok());
    assert_eq!(Wire::to(&address).ask_if_open(12, &MetadataRequest::default()), None);

    cluster.restart(1);
    cluster.until_ready(2);
    Wire::to(&address).topic_id(TOPIC);
}
