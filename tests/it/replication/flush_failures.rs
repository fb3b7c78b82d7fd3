//! Tests that a sync that succeeds cannot hide the failure of an earlier one.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use dohle::base::ids::Offset;
use dohle::partition::{Partition, PartitionError};
use dohle::replication_rules::leader::Acks;

use super::cluster::{Cluster, TIMEOUT};

/// Appends a record, and makes its flush fail because the partition's directory is missing. The directory is back
/// when `after_failure` runs, so another sync would succeed.
fn fail_one_flush(after_failure: impl FnOnce(&Arc<Partition>)) {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let partition = cluster.broker(1).partition(0);
    cluster.broker(1).produce(0, 1, 100, Acks::Leader);
    let dir = partition.dir();
    let moved = dir.with_extension("moved");
    std::fs::rename(&dir, &moved).unwrap();
    let mut has_failed = false;
    let result = partition.flush(|_| {
        has_failed = true;
        std::fs::rename(&moved, &dir).unwrap();
        after_failure(&partition);
    });
    assert!(has_failed && matches!(result, Err(PartitionError::Storage(_))), "{result:?}");
    assert!(partition.flush(|_| {}).is_err(), "a flush succeeded after a failed one");
    assert_eq!(partition.log_ends().flushed_end, Offset(0));
}

/// The broker may be busy with the failure of another partition on the same disk, and reach this one much later.
#[test]
fn a_log_rejects_flushes_after_a_failed_one_without_help_from_the_broker() {
    fail_one_flush(|partition| assert_eq!(partition.epoch_if_leader(), None));
}

#[test]
fn closing_a_log_waits_for_a_running_flush_and_reports_its_failure() {
    let (sender, closed) = mpsc::sync_channel(1);
    fail_one_flush(|partition| {
        let partition = Arc::clone(partition);
        std::thread::spawn(move || sender.send(partition.close()));
        assert_eq!(closed.recv_timeout(Duration::from_millis(100)), Err(RecvTimeoutError::Timeout));
    });
    assert!(closed.recv_timeout(TIMEOUT).unwrap().is_err(), "the log was closed cleanly after a failed flush");
}

/// The broker closes the log of a deleted topic before it removes it, and a queued flush can run between the two steps.
#[test]
fn a_closed_log_is_out_of_use_before_it_is_removed() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let partition = cluster.broker(1).partition(0);
    cluster.broker(1).produce(0, 1, 100, Acks::Leader);
    assert!(!partition.is_out_of_use());

    partition.close().unwrap();
    assert!(partition.flush(|error| panic!("a closed log must not fail its disk: {error}")).is_err());
    assert!(partition.is_out_of_use());
}
