//! The broker, topic and partition metrics of kafka_exporter.
//!
//! kafka_exporter is a single process, so its dashboards assume that each series exists once. A partition is therefore
//! reported only by its leader. The active controller reports the brokers, the topics and the leaderless partitions.

use crate::admin::NodeServices;
use crate::base::ids::PartitionIndex;
use crate::metadata::Image;
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;
use crate::partition::Isolation;
use crate::telemetry::Exposition;

/// A partition that this node reports. Its offsets are known only if this node leads it.
struct ReportedPartition<'a> {
    topic: &'a str,
    index: PartitionIndex,
    metadata: &'a Partition,
    log_start: Option<i64>,
    high_watermark: Option<i64>,
}

pub(super) fn write(services: &NodeServices, image: &Image, out: &mut Exposition) {
    let mut reported = Vec::new();
    if let Some(broker) = &services.broker {
        for (topic, index, metadata) in image.topics().hosted_by(broker.node()) {
            // The metadata of a leader that is cut off is out of date, so the replica must confirm its role.
            let replica = broker.partition(topic.id, index).ok();
            let Some(replica) = replica.filter(|it| it.is_leader_in(metadata.state.leader_epoch)) else { continue };
            let log_start = Some(replica.start().0);
            let high_watermark = replica.latest_offset(Isolation::ReadUncommitted).ok().map(|(offset, _)| offset.0);
            reported.push(ReportedPartition { topic: &topic.name, index, metadata, log_start, high_watermark });
        }
    }
    if services.controller.get().is_ok_and(|controller| controller.is_active()) {
        write_cluster(image, out);
        reported.extend(image.topics().iter().flat_map(leaderless_partitions));
    }
    write_partitions(&reported, out);
}

fn leaderless_partitions(topic: &Topic) -> impl Iterator<Item = ReportedPartition<'_>> {
    let leaderless = topic.partitions().filter(|(_, metadata)| metadata.state.leader.is_none());
    leaderless.map(|(index, metadata)| ReportedPartition {
        topic: &topic.name,
        index,
        metadata,
        log_start: None,
        high_watermark: None,
    })
}

fn write_cluster(image: &Image, out: &mut Exposition) {
    let brokers = || image.nodes().iter().filter(|node| node.is_broker() && !node.is_fenced());
    out.gauge("kafka_brokers", "Brokers that are not fenced.").value(brokers().count());
    let mut info = out.gauge("kafka_broker_info", "Always 1. The address is that of the broker's first listener.");
    for (node, listener) in brokers().filter_map(|node| Some((node, node.registration.listeners.first()?))) {
        let host = &listener.host;
        let port = listener.port;
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        info.sample(&[("id", &node.id), ("address", &address)], 1);
    }
    let mut partitions = out.gauge("kafka_topic_partitions", "Partitions of the topic.");
    image.topics().iter().for_each(|topic| partitions.sample(&[("topic", &topic.name)], topic.partition_count()));
}

fn write_partitions(reported: &[ReportedPartition<'_>], out: &mut Exposition) {
    let mut gauge = |name, help, value: fn(&ReportedPartition<'_>) -> Option<i64>| {
        let mut metric = out.gauge(name, help);
        for (partition, value) in reported.iter().filter_map(|it| Some((it, value(it)?))) {
            metric.sample(&[("topic", &partition.topic), ("partition", &partition.index)], value);
        }
    };
    gauge("kafka_topic_partition_current_offset", "High watermark of the partition.", |it| it.high_watermark);
    gauge("kafka_topic_partition_oldest_offset", "First offset in the leader's log.", |it| it.log_start);
    gauge("kafka_topic_partition_leader", "Node id of the partition's leader, or -1 if none.", |it| {
        Some(it.metadata.state.leader.map_or(-1, |leader| leader.0.into()))
    });
    gauge("kafka_topic_partition_leader_is_preferred", "1 if the preferred replica leads the partition.", |it| {
        Some((it.metadata.state.leader == Some(it.metadata.preferred_leader())).into())
    });
    gauge("kafka_topic_partition_replicas", "Replicas of the partition.", |it| {
        it.metadata.replicas.len().try_into().ok()
    });
    gauge("kafka_topic_partition_in_sync_replica", "Size of the partition's ISR.", |it| {
        it.metadata.state.isr.len().try_into().ok()
    });
    gauge("kafka_topic_partition_under_replicated_partition", "1 if the partition has an out-of-sync replica.", |it| {
        Some(it.metadata.is_under_replicated().into())
    });
}
