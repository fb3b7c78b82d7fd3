//! The metrics of tiered storage. They exist only on a broker with `dohle.remote.url`.
//!
//! A topic's figures cover the partitions that this broker leads, so that sums across brokers are correct.

use std::collections::BTreeMap;

use crate::base::clock::WallMillis;
use crate::broker::Broker;
use crate::metadata::Image;
use crate::remote::RemoteCounts;
use crate::server::remote::{KeeperStatus, RemoteService};
use crate::telemetry::Exposition;

#[derive(Default)]
struct TopicFigures {
    remote_bytes: u64,
    pending_bytes: u64,
    pending_ms: u64,
}

pub(super) fn write(broker: &Broker, service: &RemoteService, image: &Image, out: &mut Exposition) {
    let Some(access) = broker.remote() else { return };
    let now = broker.world().clock.now();
    write_topics(&measure_topics(broker, image, now), out);
    write_requests(&access.stats().snapshot(), out);
    write_replicas(broker, out);
    write_keeper(&service.status(), now, out);
}

fn measure_topics<'a>(broker: &Broker, image: &'a Image, now: WallMillis) -> BTreeMap<&'a str, TopicFigures> {
    let mut by_topic: BTreeMap<&str, TopicFigures> = BTreeMap::new();
    let hosted = image.topics().hosted_by(broker.node());
    for (topic, index, metadata) in hosted.filter(|(topic, _, _)| image.is_tiered(topic.id)) {
        // The metadata of a leader that is cut off is out of date, so the replica must confirm its role.
        let replica = broker.partition(topic.id, index).ok();
        let Some(replica) = replica.filter(|it| it.is_leader_in(metadata.state.leader_epoch)) else { continue };
        let status = replica.tiering_status();
        let figures = by_topic.entry(&topic.name).or_default();
        figures.remote_bytes += replica.remote_log().map_or(0, |log| log.bytes());
        figures.pending_bytes += status.pending_bytes;
        figures.pending_ms = figures.pending_ms.max(status.pending_since.map_or(0, |since| now.ms_since(since)));
    }
    by_topic
}

fn write_topics(by_topic: &BTreeMap<&str, TopicFigures>, out: &mut Exposition) {
    let mut size = out.gauge(
        "kafka_server_brokertopicmetrics_remotelogsizebytes",
        "Size of the records in the remote store, for the partitions that this broker leads.",
    );
    by_topic.iter().for_each(|(topic, figures)| size.sample(&[("topic", topic)], figures.remote_bytes));
    let mut bytes = out.gauge(
        "dohle_remote_upload_lag_bytes",
        "Estimated bytes that this broker has yet to upload, including the active segments.",
    );
    by_topic.iter().for_each(|(topic, figures)| bytes.sample(&[("topic", topic)], figures.pending_bytes));
    let mut time = out.gauge("dohle_remote_upload_lag_seconds", "Longest wait of a closed segment for its upload.");
    by_topic.iter().for_each(|(topic, figures)| time.sample(&[("topic", topic)], to_seconds(figures.pending_ms)));
}

fn write_requests(counts: &RemoteCounts, out: &mut Exposition) {
    let mut requests = out.counter("dohle_remote_requests_total", "Requests to the remote store.");
    for (operation, counted) in &counts.operations {
        requests.sample(&[("operation", &operation.name())], counted.requests);
    }
    let mut errors = out.counter("dohle_remote_request_errors_total", "Requests to the remote store that failed.");
    for (operation, counted) in &counts.operations {
        errors.sample(&[("operation", &operation.name())], counted.errors);
    }
    out.counter("dohle_remote_read_bytes_total", "Bytes read from the remote store.").value(counts.bytes_read);
    out.counter("dohle_remote_written_bytes_total", "Bytes written to the remote store.").value(counts.bytes_written);
    out.counter("dohle_remote_damaged_reads_total", "Reads that found a remote object missing or corrupt.")
        .value(counts.damaged_reads);
}

fn write_replicas(broker: &Broker, out: &mut Exposition) {
    let (bytes, hits, misses) = broker.remote_cache_usage();
    out.gauge("dohle_remote_cache_bytes", "Memory used by the cache of remote records.").value(bytes);
    out.counter("dohle_remote_cache_hits_total", "Reads that found their remote records in the cache.").value(hits);
    out.counter("dohle_remote_cache_misses_total", "Reads that had to wait for the remote store.").value(misses);

    let waits = broker.store_waits();
    let leaders = waits.iter().filter(|wait| wait.is_leader).count();
    let mut waiting =
        out.gauge("dohle_remote_waiting_replicas", "Replicas that must read the remote store to lead or to follow.");
    waiting.sample(&[("role", &"leader")], leaders);
    waiting.sample(&[("role", &"follower")], waits.len() - leaders);
}

/// Only the keeper has the ages, because zero would mean that the backup is current.
fn write_keeper(status: &KeeperStatus, now: WallMillis, out: &mut Exposition) {
    out.gauge("dohle_remote_marker_visible", "1 if this broker found the cluster's marker when it last looked.")
        .value(u8::from(status.sees_marker));
    out.counter("dohle_remote_deleted_objects_total", "Unused objects that this broker has deleted as the keeper.")
        .value(status.deleted_objects);
    out.gauge(
        "dohle_remote_kept_bytes",
        "Size of the unused records that the keeper keeps because they are inherited.",
    )
    .value(status.kept_bytes);
    if let Some(time) = status.backup.written_at {
        out.gauge(
            "dohle_remote_backup_age_seconds",
            "Time since the backup in the store was last known to be current.",
        )
        .value(to_seconds(now.ms_since(time)));
    }
    if let Some(time) = status.backup.offsets_read_at {
        out.gauge("dohle_remote_backup_offsets_age_seconds", "Age of the group offsets in the backup in the store.")
            .value(to_seconds(now.ms_since(time)));
    }
}

fn to_seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}
