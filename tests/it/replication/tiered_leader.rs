//! Tests of how a replica of a tiered partition moves its start and rolls its log. The tests act as the controller.

use std::sync::Arc;

use dohle::base::ids::{LeaderEpoch, MetadataIndex, Offset};
use dohle::metadata::MetadataRecord;
use dohle::metadata::remote::{RemoteLog, RemoteRecord, RemoteSegments, UploadId};
use dohle::partition::{
    MetadataChange, Partition, PartitionEffect, PartitionError, TargetRole, TieringJobKind, TieringSettings,
    TopicSettings,
};
use futures_util::FutureExt;
use tempfile::TempDir;

use super::cluster::settings;
use super::node::{
    NAME, Node, PARTITION, Setup, TOPIC, image_of, lead_and_append, leaderless, sole_leader, with_records,
};

const HOUR_MS: u64 = 3_600_000;

/// The only replica of a tiered partition. It leads in epoch 1, and has ten records.
struct Replica {
    partition: Arc<Partition>,
    node: Node,
    _root: TempDir,
}

impl Replica {
    fn new(roll_ms: u64) -> Self {
        let root = TempDir::new().unwrap();
        let node = Setup::new(root.path(), &["a"]).start(dohle::host::world(), &image_of(TOPIC, NAME, leaderless()));
        let partition = node.replica(TOPIC);
        let tiering = TieringSettings { is_enabled: true, roll_ms, ..TieringSettings::default() };
        partition.configure(TopicSettings { tiering, ..settings() }, &TargetRole::Wait).unwrap();
        lead_and_append(&partition, 1, 10);
        Self { partition, node, _root: root }
    }

    /// Runs maintenance, and returns the jobs that it has started.
    fn maintain(&self) -> Vec<TieringJobKind> {
        self.partition.enforce_retention().unwrap();
        let effects = self.node.context.effects.next().now_or_never().unwrap_or_default();
        let kind_of = |effect| match effect {
            PartitionEffect::Tier(_, job) => Some(job.kind),
            _ => None,
        };
        effects.into_iter().filter_map(kind_of).collect()
    }

    fn record(&self, log: RemoteLog) {
        let change = RemoteRecord::LogsChanged { topic: TOPIC, logs: vec![(PARTITION, Some(log))] };
        let image = with_records(&image_of(TOPIC, NAME, leaderless()), &[MetadataRecord::Remote(change)]);
        self.partition.update_remote_log(&image);
    }

    /// Returns the start and the local start.
    fn starts(&self) -> (i64, i64) {
        (self.partition.start().0, self.partition.log_ends().log_start.0)
    }

    fn count_segments(&self) -> usize {
        let files = std::fs::read_dir(self.partition.dir()).unwrap().map(|entry| entry.unwrap().path());
        files.filter(|path| path.extension() == Some("log".as_ref())).count()
    }
}

fn uploaded_to(end: i64) -> RemoteLog {
    let segments = RemoteSegments {
        first_end: Offset(end),
        end: Offset(end),
        last_epoch: LeaderEpoch(1),
        count: 1,
        ..RemoteSegments::default()
    };
    let version = UploadId { index: MetadataIndex(1), nonce: 0 };
    RemoteLog { version: Some(version), segments: Some(segments), ..RemoteLog::default() }
}

#[test]
fn a_deletion_takes_effect_only_through_the_metadata() {
    let replica = Replica::new(HOUR_MS);
    let mut waiter = replica.partition.delete_before(Some(Offset(4))).unwrap().replicated.unwrap();
    assert_eq!(replica.maintain(), [TieringJobKind::Change(MetadataChange::AdvanceStart(Offset(4)))]);
    assert!(replica.maintain().is_empty(), "a change that is under way should not be proposed again");
    assert_eq!(replica.starts(), (0, 0));
    assert!(waiter.try_recv().is_err(), "the deletion should wait for the metadata");

    replica.record(RemoteLog { start: Offset(4), ..RemoteLog::default() });
    replica.maintain();
    assert_eq!(replica.starts(), (4, 4));
    assert_eq!(waiter.try_recv(), Ok(Ok(())));
    assert_eq!(replica.partition.low_watermark(), Ok(Offset(4)));
}

#[test]
fn a_deletion_of_records_that_only_the_store_has_waits_too() {
    let replica = Replica::new(HOUR_MS);
    replica.partition.configure(settings(), &sole_leader(1)).unwrap();
    replica.partition.delete_before(Some(Offset(6))).unwrap();
    replica.record(uploaded_to(6));
    replica.partition.apply_role(&sole_leader(2)).unwrap();
    assert_eq!(replica.starts(), (0, 6));
    assert_eq!(replica.partition.low_watermark(), Ok(Offset(0)));

    let mut waiter = replica.partition.delete_before(Some(Offset(3))).unwrap().replicated.unwrap();
    assert!(waiter.try_recv().is_err(), "the deletion should wait for the metadata");
    replica.record(RemoteLog { start: Offset(3), ..uploaded_to(6) });
    assert_eq!(waiter.try_recv(), Ok(Ok(())));
    assert_eq!(replica.partition.low_watermark(), Ok(Offset(3)));
}

#[test]
fn a_deletion_survives_switching_tiering_off_but_not_the_leadership() {
    let replica = Replica::new(HOUR_MS);
    let mut waiter = replica.partition.delete_before(Some(Offset(8))).unwrap().replicated.unwrap();
    replica.partition.apply_role(&sole_leader(2)).unwrap();
    assert!(matches!(waiter.try_recv(), Ok(Err(PartitionError::NotLeader { .. }))));
    assert!(replica.maintain().is_empty(), "a new leadership should forget the request");

    let mut waiter = replica.partition.delete_before(Some(Offset(4))).unwrap().replicated.unwrap();
    replica.partition.configure(settings(), &sole_leader(2)).unwrap();
    replica.maintain();
    assert_eq!(replica.starts(), (4, 4));
    assert_eq!(waiter.try_recv(), Ok(Ok(())));
}

#[test]
fn a_leader_rolls_an_old_segment_unless_an_earlier_one_still_waits() {
    let young = Replica::new(HOUR_MS);
    young.maintain();
    assert_eq!(young.count_segments(), 1);

    let replica = Replica::new(0);
    replica.maintain();
    lead_and_append(&replica.partition, 1, 5);
    replica.maintain();
    assert_eq!(replica.count_segments(), 2);
    let status = replica.partition.tiering_status();
    assert_eq!(status.pending_records, 15);
    assert!(status.pending_since.is_some() && status.blocked_by.is_some(), "this broker has no store: {status:?}");

    replica.record(uploaded_to(10));
    replica.maintain();
    assert_eq!(replica.count_segments(), 3);
    assert_eq!(replica.partition.tiering_status().pending_records, 5);
}

#[test]
fn the_total_size_counts_an_uploaded_record_once() {
    let replica = Replica::new(HOUR_MS);
    let local = replica.partition.size();
    assert_eq!(replica.partition.total_size(), local);

    let mut log = uploaded_to(7);
    log.segments.as_mut().unwrap().bytes = 5_000;
    replica.record(log);
    assert_eq!(replica.partition.total_size(), 5_000 + local / 10 * 3);
}

#[test]
fn a_new_leader_does_not_wait_again_to_roll_old_records() {
    let replica = Replica::new(HOUR_MS);
    replica.partition.apply_role(&sole_leader(2)).unwrap();
    replica.maintain();
    assert_eq!(replica.count_segments(), 2);

    // The timestamps of its own records are just as old, but a producer must not be able to force a roll.
    replica.record(uploaded_to(10));
    lead_and_append(&replica.partition, 2, 5);
    replica.maintain();
    assert_eq!(replica.count_segments(), 2);
}

#[test]
fn a_leader_with_a_long_segment_list_rolls_less_often() {
    let replica = Replica::new(0);
    let mut log = uploaded_to(7);
    log.segments.as_mut().unwrap().count = 800_000;
    replica.record(log);
    replica.maintain();
    assert_eq!(replica.count_segments(), 1);
}

#[test]
fn a_follower_rolls_once_an_upload_has_reached_into_its_active_segment() {
    let replica = Replica::new(0);
    replica.partition.apply_role(&TargetRole::Wait).unwrap();
    replica.maintain();
    assert_eq!(replica.count_segments(), 1);

    replica.record(uploaded_to(7));
    assert!(replica.maintain().is_empty(), "a follower should start no job");
    assert_eq!(replica.count_segments(), 2);
}
