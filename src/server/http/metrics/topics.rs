//! Metrics for client traffic by topic, and for partition logs.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::broker::Broker;
use crate::metadata::Image;
use crate::partition::{Partition, TrafficCounts, TrafficKind};
use crate::telemetry::Exposition;

pub fn write(broker: &Broker, image: &Image, out: &mut Exposition) {
    let partitions = broker.partitions();
    write_traffic(&partitions, broker.traffic_of_deleted(), out);
    write_logs(&partitions, image, out);
}

/// Writes the traffic of each topic and, as in Kafka, an unlabelled total for all topics.
fn write_traffic(partitions: &[Arc<Partition>], deleted: TrafficCounts, out: &mut Exposition) {
    let mut by_topic: BTreeMap<&str, TrafficCounts> = BTreeMap::new();
    let mut all = deleted;
    for partition in partitions {
        let counts = partition.traffic.counts();
        *by_topic.entry(&partition.name).or_default() += counts;
        all += counts;
    }
    for kind in TrafficKind::ALL {
        let (name, help) = name_and_help(kind);
        let mut metric = out.counter(name, help);
        metric.value(all.get(kind));
        by_topic.iter().for_each(|(topic, counts)| metric.sample(&[("topic", topic)], counts.get(kind)));
    }
}

fn name_and_help(kind: TrafficKind) -> (&'static str, &'static str) {
    match kind {
        TrafficKind::MessagesIn => ("kafka_server_brokertopicmetrics_messagesin_total", "Records produced by clients."),
        TrafficKind::BytesIn => ("kafka_server_brokertopicmetrics_bytesin_total", "Bytes produced by clients."),
        TrafficKind::BytesOut => ("kafka_server_brokertopicmetrics_bytesout_total", "Bytes fetched by clients."),
        TrafficKind::ProduceRequests => {
            ("kafka_server_brokertopicmetrics_totalproducerequests_total", "Batches received from producers.")
        }
        TrafficKind::FailedProduceRequests => (
            "kafka_server_brokertopicmetrics_failedproducerequests_total",
            "Produced batches that failed, excluding not-leader errors and duplicates.",
        ),
        TrafficKind::FetchRequests => {
            ("kafka_server_brokertopicmetrics_totalfetchrequests_total", "Partition reads for client fetches.")
        }
        TrafficKind::FailedFetchRequests => {
            ("kafka_server_brokertopicmetrics_failedfetchrequests_total", "Failed partition reads for fetches.")
        }
    }
}

fn write_logs(partitions: &[Arc<Partition>], image: &Image, out: &mut Exposition) {
    let is_known = |partition: &&Arc<Partition>| image.topics().get(partition.topic).is_some();
    let known: Vec<_> = partitions.iter().filter(is_known).map(|it| (it, it.log_ends(), it.size())).collect();
    let mut size = out.gauge("kafka_log_log_size", "Size of the partition's log in bytes.");
    known.iter().for_each(|(it, _, bytes)| size.sample(&[("topic", &it.name), ("partition", &it.index)], bytes));
    let mut start = out.gauge("kafka_log_log_logstartoffset", "First offset in the partition's log.");
    known
        .iter()
        .for_each(|(it, ends, _)| start.sample(&[("topic", &it.name), ("partition", &it.index)], ends.log_start));
    let mut end = out.gauge("kafka_log_log_logendoffset", "Offset of the partition's next record.");
    known.iter().for_each(|(it, ends, _)| end.sample(&[("topic", &it.name), ("partition", &it.index)], ends.end));
    let mut lag = out.gauge("kafka_cluster_partition_laststableoffsetlag", "Last stable offset lag in offsets.");
    for (it, ..) in &known {
        lag.sample(&[("topic", &it.name), ("partition", &it.index)], it.last_stable_offset_lag());
    }
}
