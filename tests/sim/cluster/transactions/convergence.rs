//! Inspects the nodes to determine whether all transactions have ended.

use std::sync::Arc;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::broker::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use dohle::metadata::Image;
use dohle::metadata::topics::Topic;
use dohle::partition::Partition;

use super::OUTPUT;
use crate::cluster::groups::Positions;
use crate::cluster::monitor::host_of;
use crate::cluster::node::NodeHost;

/// Returns `None` if the transactions' output topic and Kafka's internal topics have no open transaction, missing
/// leader, or lagging replica on one of the `healthy` hosts. Otherwise describes the first such problem.
pub fn convergence_blocker(hosts: &[NodeHost], healthy: &[&NodeHost], image: &Image) -> Option<String> {
    let names = [OUTPUT, CONSUMER_OFFSETS.name, TRANSACTION_STATE.name];
    names.into_iter().find_map(|name| {
        let Some(topic) = image.topics().named(name) else { return Some(format!("topic {name} does not exist")) };
        topic.partitions().find_map(|(index, assigned)| {
            let reason = match assigned.state.leader {
                Some(leader) => partition_blocker(healthy, topic, index, &hosts[host_of(leader)]),
                None => Some("has no leader".to_owned()),
            };
            reason.map(|reason| format!("{name}-{index} {reason}"))
        })
    })
}

fn partition_blocker(hosts: &[&NodeHost], topic: &Topic, index: PartitionIndex, leader: &NodeHost) -> Option<String> {
    let ends = replica_ends(hosts, topic, index);
    let is_caught_up = |it: &Option<_>| it.is_some_and(|(end, committed)| end == committed && *it == ends[0]);
    if !ends.iter().all(is_caught_up) {
        return Some(format!("has replicas that have not caught up: {ends:?}"));
    }
    let led = replica(leader, topic, index).filter(|partition| partition.epoch_if_leader().is_some());
    let Some(producers) = led.map(|partition| partition.active_producers()) else {
        return Some("has no active leader replica".to_owned());
    };
    let open = producers.iter().find(|producer| producer.current_txn_first_offset.0 >= 0)?;
    Some(format!("has an open transaction: {open:?}"))
}

fn replica(host: &NodeHost, topic: &Topic, index: PartitionIndex) -> Option<Arc<Partition>> {
    host.node()?.broker.partition(topic.id, index).ok()
}

/// Returns the log end and the high watermark of each replica that is assigned to one of `hosts`, if it is open.
fn replica_ends(hosts: &[&NodeHost], topic: &Topic, index: PartitionIndex) -> Vec<Option<(Offset, Offset)>> {
    let assigned = topic.partition(index).expect("the partition exists");
    let holders = hosts.iter().filter(|host| assigned.replicas.iter().any(|node| host_of(*node) == host.index));
    let ends = |partition: Arc<Partition>| (partition.log_ends().end, partition.checkpoint()[0]);
    holders.map(|host| replica(host, topic, index).map(ends)).collect()
}

/// Returns the end offset of each partition of the topic that transactions write to. Call this only after all replicas
/// on `hosts` have caught up.
pub fn ends(hosts: &[&NodeHost], image: &Image) -> Positions {
    let topic = image.topics().named(OUTPUT).expect("the output topic was created at the start");
    let end = |index| replica_ends(hosts, topic, index)[0].expect("all replicas have caught up").0;
    topic.partitions().map(|(index, _)| (index, end(index))).collect()
}
