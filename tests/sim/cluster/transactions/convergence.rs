//! Inspects the nodes to determine whether all transactions have ended.

use std::sync::Arc;

use dohle::base::ids::PartitionIndex;
use dohle::broker::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use dohle::metadata::Image;
use dohle::metadata::topics::Topic;
use dohle::partition::Partition;

use super::OUTPUT;
use crate::cluster::groups::Positions;
use crate::cluster::monitor::host_of;
use crate::cluster::node::NodeHost;

/// Returns `None` if the transactions' output topic and Kafka's internal topics have no open transaction, lagging
/// replica or missing leader. Otherwise describes the first such problem.
pub fn convergence_blocker(hosts: &[NodeHost], image: &Image) -> Option<String> {
    let names = [OUTPUT, CONSUMER_OFFSETS.name, TRANSACTION_STATE.name];
    names.into_iter().find_map(|name| {
        let Some(topic) = image.topics().named(name) else { return Some(format!("topic {name} does not exist")) };
        topic.partitions().find_map(|(index, assigned)| {
            let leader = assigned.state.leader.map(host_of);
            let reason = match leader {
                Some(leader) => partition_blocker(hosts, topic, index, leader),
                None => Some("has no leader".to_owned()),
            };
            reason.map(|reason| format!("{name}-{index} {reason}"))
        })
    })
}

fn partition_blocker(hosts: &[NodeHost], topic: &Topic, index: PartitionIndex, leader: usize) -> Option<String> {
    let replicas: Vec<_> = hosts.iter().map(|host| replica(host, topic, index)).collect();
    let ends = |partition: &Arc<Partition>| (partition.log_ends().end, partition.checkpoint()[0]);
    let ends: Vec<_> = replicas.iter().map(|replica| replica.as_ref().map(ends)).collect();
    let is_caught_up = |it: &Option<_>| it.is_some_and(|(end, committed)| end == committed && *it == ends[0]);
    if !ends.iter().all(is_caught_up) {
        return Some(format!("has replicas that have not caught up: {ends:?}"));
    }
    let led = replicas[leader].as_ref().filter(|partition| partition.epoch_if_leader().is_some());
    let Some(producers) = led.map(|partition| partition.active_producers()) else {
        return Some("has no active leader replica".to_owned());
    };
    let open = producers.iter().find(|producer| producer.current_txn_first_offset.0 >= 0)?;
    Some(format!("has an open transaction: {open:?}"))
}

fn replica(host: &NodeHost, topic: &Topic, index: PartitionIndex) -> Option<Arc<Partition>> {
    host.node()?.broker.partition(topic.id, index).ok()
}

/// Returns the end offset of each partition of the topic that transactions write to. Call this only after all replicas
/// have caught up.
pub fn ends(host: &NodeHost, image: &Image) -> Positions {
    let topic = image.topics().named(OUTPUT).expect("the output topic was created at the start");
    let end = |index| replica(host, topic, index).expect("all replicas have caught up").log_ends().end;
    topic.partitions().map(|(index, _)| (index, end(index))).collect()
}
