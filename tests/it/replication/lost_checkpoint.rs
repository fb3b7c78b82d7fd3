//! Tests of where a log starts after an operator has deleted a damaged `checkpoint`.

use std::fs;

use dohle::base::ids::Offset;
use tempfile::TempDir;

use super::cluster::settings;
use super::node::{NAME, Setup, TOPIC, image_of, lead_and_append, leaderless, sole_leader};

const RECORDS: usize = 5;

/// Deletes the records below `start`, and crashes. Returns the start offset after a restart without the checkpoint,
/// and with `epochs` in the place of the log's epoch file.
fn restart_after_trim(start: i64, epochs: Option<&str>) -> i64 {
    restart_with_files(start, epochs.map(|text| ("leader-epoch-checkpoint", text)).as_slice())
}

/// Like `restart_after_trim`, but writes any files into the log's directory. Each has a name and its contents.
fn restart_with_files(start: i64, files: &[(&str, &str)]) -> i64 {
    let root = TempDir::new().unwrap();
    let setup = Setup::new(root.path(), &["a"]);
    let image = image_of(TOPIC, NAME, leaderless());
    let node = setup.start(dohle::host::world(), &image);
    let partition = node.replica(TOPIC);
    lead_and_append(&partition, 1, RECORDS);
    let epochs_path = root.path().join(format!("a/{NAME}-0/leader-epoch-checkpoint"));
    let untrimmed = fs::read(&epochs_path).unwrap();
    partition.delete_before(Some(Offset(start))).unwrap();
    assert_eq!(fs::read(&epochs_path).unwrap(), untrimmed, "a trim runs on a reactor, so it should write no file");
    partition.enforce_retention().unwrap();
    drop(partition);
    drop(node);

    fs::remove_file(root.path().join("a/checkpoint")).unwrap();
    for (name, text) in files {
        fs::write(epochs_path.with_file_name(name), text).unwrap();
    }
    let node = setup.start(dohle::host::world(), &image);
    let ends = node.replica(TOPIC).log_ends();
    assert_eq!(ends.end, Offset(RECORDS as i64));
    ends.log_start.0
}

#[test]
fn deleted_records_stay_deleted_without_the_checkpoint() {
    for start in [0, 3, 5] {
        assert_eq!(restart_after_trim(start, None), start);
    }
}

#[test]
fn an_epoch_file_that_does_not_fit_the_segments_hides_no_record() {
    // The first two are from before a truncation: one starts beyond the log end, and one has an older epoch. The power
    // loss that has brought them back has brought back their start files too.
    for epochs in ["0\n1\n1 6\n", "0\n1\n0 3\n", "0\n0\n", "0\n1\n1 3"] {
        let files = [("leader-epoch-checkpoint", epochs), ("log-start-3", ""), ("log-start-6", "")];
        assert_eq!(restart_with_files(0, &files), 0, "{epochs:?}");
    }
}

#[test]
fn a_corrupt_digit_in_the_epoch_file_hides_no_record() {
    for start in [0, 2] {
        assert_eq!(restart_after_trim(start, Some("0\n1\n1 4\n")), 0, "trimmed to {start}");
    }
}

#[test]
fn a_start_file_alone_hides_no_record() {
    assert_eq!(restart_with_files(2, &[("log-start-4", "")]), 2);
}

#[test]
fn an_empty_epoch_file_hides_no_record_when_the_checkpoint_is_lost_again() {
    let root = TempDir::new().unwrap();
    let setup = Setup::new(root.path(), &["a"]);
    let image = image_of(TOPIC, NAME, leaderless());
    let node = setup.start(dohle::host::world(), &image);
    let partition = node.replica(TOPIC);
    let mut settings = settings();
    settings.log.segment_bytes = 100; // one batch per segment
    partition.configure(settings, &sole_leader(1)).unwrap();
    lead_and_append(&partition, 1, RECORDS);
    drop(partition);
    drop(node);

    // A power loss can bring back the file that a follower wrote when it reset its log.
    fs::write(root.path().join(format!("a/{NAME}-0/leader-epoch-checkpoint")), "0\n0\n").unwrap();
    for _ in 0..2 {
        fs::remove_file(root.path().join("a/checkpoint")).unwrap();
        let node = setup.start(dohle::host::world(), &image);
        let ends = node.replica(TOPIC).log_ends();
        assert_eq!((ends.log_start, ends.end), (Offset(0), Offset(RECORDS as i64)));
    }
}
