//! Bytes and records that clients write and read, by topic; and the logs of partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::broker::Broker;
use crate::metadata::Image;
use crate::partition::{Partition, TrafficCounts, TrafficKind};
use crate::telemetry::Exposition;

pub fn tell(broker: &Broker, image: &Image, to: &mut Exposition) {
    let partitions = broker.partitions();
    traffic(&partitions, broker.traffic_of_deleted(), to);
    logs(&partitions, image, to);
}

/// Traffic once per topic, and once for all topics together without a label, as in Kafka.
fn traffic(partitions: &[Arc<Partition>], deleted: TrafficCounts, to: &mut Exposition) {
    let mut by_topic: BTreeMap<&str, TrafficCounts> = BTreeMap::new();
    let mut all = deleted;
    for partition in partitions {
        let counts = partition.traffic.counts();
        *by_topic.entry(&partition.name).or_default() += counts;
        all += counts;
    }
    for kind in TrafficKind::ALL {
        let (name, help) = metric(kind);
        let mut metric = to.counter(name, help);
        metric.value(all.get(kind));
        by_topic.iter().for_each(|(topic, counts)| metric.sample(&[("topic", topic)], counts.get(kind)));
    }
}

fn metric(kind: TrafficKind) -> (&'static str, &'static str) {
    match kind {
        TrafficKind::MessagesIn => ("kafka_server_brokertopicmetrics_messagesin_total", "Records that clients wrote."),
        TrafficKind::BytesIn => ("kafka_server_brokertopicmetrics_bytesin_total", "Bytes that clients wrote."),
        TrafficKind::BytesOut => ("kafka_server_brokertopicmetrics_bytesout_total", "Bytes that clients were sent."),
        TrafficKind::ProduceRequests => {
            ("kafka_server_brokertopicmetrics_totalproducerequests_total", "Batches that clients sent.")
        }
        TrafficKind::FailedProduceRequests => (
            "kafka_server_brokertopicmetrics_failedproducerequests_total",
            "Those that were answered with an error, other than that another broker leads or that they are duplicates.",
        ),
        TrafficKind::FetchRequests => {
            ("kafka_server_brokertopicmetrics_totalfetchrequests_total", "How often partitions were read for clients.")
        }
        TrafficKind::FailedFetchRequests => {
            ("kafka_server_brokertopicmetrics_failedfetchrequests_total", "How often that failed.")
        }
    }
}

fn logs(partitions: &[Arc<Partition>], image: &Image, to: &mut Exposition) {
    let is_known = |partition: &&Arc<Partition>| image.topics().get(partition.topic).is_some();
    let known: Vec<_> = partitions.iter().filter(is_known).map(|it| (it, it.log_ends(), it.size())).collect();
    let mut size = to.gauge("kafka_log_log_size", "How large a partition's log is, in bytes.");
    known.iter().for_each(|(it, _, bytes)| size.sample(&[("topic", &it.name), ("partition", &it.index)], bytes));
    let mut start = to.gauge("kafka_log_log_logstartoffset", "The first offset that a partition's log still has.");
    known
        .iter()
        .for_each(|(it, ends, _)| start.sample(&[("topic", &it.name), ("partition", &it.index)], ends.log_start));
    let mut end = to.gauge("kafka_log_log_logendoffset", "The offset that the next record will have.");
    known.iter().for_each(|(it, ends, _)| end.sample(&[("topic", &it.name), ("partition", &it.index)], ends.end));
    let mut lag = to.gauge("kafka_cluster_partition_laststableoffsetlag", "Offsets behind an open transaction.");
    for (it, ..) in &known {
        lag.sample(&[("topic", &it.name), ("partition", &it.index)], it.last_stable_offset_lag());
    }
}
