//! Tests of a log directory that was filled with copies of Kafka's partition directories.

use std::fs;

use dohle::base::ids::Offset;
use tempfile::TempDir;

use super::node::{NAME, Setup, TOPIC, image_of, lead_and_append, leaderless};

#[test]
fn kafkas_partitions_keep_their_start_offsets_and_are_refused_without_them() {
    let image = image_of(TOPIC, NAME, leaderless());
    let original = TempDir::new().unwrap();
    let node = Setup::new(original.path(), &["a"]).start(dohle::host::world(), &image);
    lead_and_append(&node.replica(TOPIC), 0, 5);
    node.log_dirs.close_all();

    let root = TempDir::new().unwrap();
    let setup = Setup::new(root.path(), &["a"]);
    let partition = format!("a/{NAME}-0");
    let copy = root.path().join(&partition);
    fs::create_dir_all(&copy).unwrap();
    for file in fs::read_dir(original.path().join(&partition)).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
    fs::write(copy.join("partition.metadata"), format!("version: 0\ntopic_id: {TOPIC}")).unwrap();

    // A node that is merely started again must not get past the check.
    for _ in 0..2 {
        let Err(error) = setup.open(&dohle::host::world()) else { panic!("the start offsets are unknown") };
        assert!(error.to_string().contains("log-start-offset-checkpoint"), "{error}");
    }

    // The first start replaces Kafka's manifest, and may end before it has written a checkpoint.
    let starts = format!("0\n2\n{NAME} 0 3\n{NAME} 1 4\n");
    fs::write(root.path().join("a/log-start-offset-checkpoint"), starts).unwrap();
    drop(setup.open(&dohle::host::world()).unwrap());

    let ends = setup.start(dohle::host::world(), &image).replica(TOPIC).log_ends();
    assert_eq!((ends.log_start, ends.end), (Offset(3), Offset(5)));
}
