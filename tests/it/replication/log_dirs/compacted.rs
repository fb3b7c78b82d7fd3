//! Tests of compacted logs whose records change, because of an unclean election or because segments were replaced.

use super::*;
use crate::replication::cluster::{begin_pass, compact, compact_range};

/// Returns the settings of a compacted topic with one batch in each segment.
pub(super) fn compacted_settings() -> TopicSettings {
    let mut settings = settings();
    settings.log.segment_bytes = 100;
    settings.cleanup.compact =
        Some(CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 });
    settings
}

/// Starts a node that leads a compacted partition with four flushed records, each in its own segment.
pub(super) fn start_with_four_segments(dirs: &TestDirs) -> (Node, Arc<Partition>) {
    let node = dirs.start(1);
    let partition = node.replica(TOPIC);
    partition.configure(compacted_settings(), &TargetRole::Wait).unwrap();
    lead_and_append(&partition, 0, 4);
    flush(&partition);
    (node, partition)
}

/// Returns metadata in which the topic is compacted, so that a node knows that when it opens the log.
fn compacted_image() -> Image {
    let scope = ConfigScope::Topic(TOPIC);
    let compact = MetadataRecord::ConfigSet { scope, key: "cleanup.policy".into(), value: "compact".into() };
    with_records(&image_of(TOPIC, NAME, leaderless()), &[compact])
}

/// After an unclean election, a follower must copy a compacted log again instead of truncating it. Truncation could
/// remove a key's newest record after compaction has removed the older ones, which would lose the key.
#[test]
fn a_compacted_log_is_recopied_after_an_unclean_election_even_if_reopened() {
    check_recopy(|node, partition| node.log_dirs.reset_log_start(partition, Offset(0)));
    check_recopy(|node, _| node.log_dirs.checkpoint_all(0)); // a periodic checkpoint can precede that of the reset
}

fn check_recopy(write_checkpoint: impl Fn(&Node, &Partition) -> Result<(), LogError>) {
    let dirs = TestDirs::new();
    let (node, _) = start_with_four_segments(&dirs);
    node.checkpoint();

    // The checkpoint does not say how far an interrupted pass got, so every closed segment counts as compacted.
    let image = compacted_image();
    for (offset, is_recopied) in [(2, true), (3, false)] {
        let node = dirs.setup.start(dohle::host::world(), &image);
        diverge_at(&node.replica(TOPIC), Offset(offset));
        let effects = take_effects(&node);
        let starts_over = effects.iter().any(|effect| matches!(effect, PartitionEffect::ResetLog(..)));
        let truncates = effects.iter().any(|effect| matches!(effect, PartitionEffect::Truncate(..)));
        assert_eq!(
            (starts_over, truncates),
            (is_recopied, !is_recopied),
            "truncation to {offset}; compaction may have reached 3"
        );
    }

    // The replica may be in the ELR, so no election may trust its log from the start of the reset, even after a crash.
    let node = dirs.setup.start(dohle::host::world(), &image);
    let partition = node.replica(TOPIC);
    diverge_at(&partition, Offset(2));
    assert_ne!(node.log_dirs.state_of(&partition), LogState::Missing, "the reset can still be cancelled");
    let checkpoint = || -> Result<(), PartitionError> {
        assert_eq!(node.log_dirs.state_of(&partition), LogState::Missing);
        Ok(write_checkpoint(&node, &partition)?)
    };
    partition.reset_log(Offset(0), LeaderEpoch(1), checkpoint).unwrap();
    assert_eq!((partition.log_ends().end, node.log_dirs.state_of(&partition)), (Offset(0), LogState::Missing));
    let node = dirs.setup.start(dohle::host::world(), &image);
    assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Missing);
}

/// The new copy can have values that the old one had removed. If it counted as compacted, their tombstones would expire
/// without removing them.
#[test]
fn a_new_copy_of_a_compacted_log_is_dirty_even_after_a_crash() {
    let dirs = TestDirs::new();
    let (node, partition) = start_with_four_segments(&dirs);
    compact(&partition);
    node.checkpoint();
    assert_eq!(partition.log_ends().cleaned_to, Offset(3));

    diverge_at(&partition, Offset(2));
    let checkpoint = || Ok(node.log_dirs.reset_log_start(&partition, Offset(0))?);
    partition.reset_log(Offset(0), LeaderEpoch(1), checkpoint).unwrap();
    let stream = StreamId(2);
    partition.open(stream, Arc::new(AckCounter::default())).unwrap();
    let marks = Watermarks::new(Offset(2), Offset(0));
    partition.on_opened(stream, OpenResponse::ok(Offset(2), Offset(0)), Vec::new());
    let mut copied = batch(0, 2, 10);
    copied.assign(Offset(0), LeaderEpoch(0));
    let header = DataHeader::new(stream, LeaderEpoch(1), Offset(0));
    partition.on_data(&header, marks, &[copied]).unwrap();

    let recovered = dirs.start(1).replica(TOPIC).log_ends();
    assert_eq!((recovered.end, recovered.cleaned_to), (Offset(2), Offset(0)));
}

/// The truncation takes the place of a new copy, because nothing was compacted when the logs were compared. A pass that
/// began before it could remove a value in favour of one that is then truncated.
#[test]
fn no_pass_covers_records_that_are_about_to_be_truncated() {
    let dirs = TestDirs::new();
    let (node, partition) = start_with_four_segments(&dirs);
    let dirty = partition.dirty_range().unwrap().unwrap();
    assert_eq!(dirty.until, Offset(3));

    diverge_at(&partition, Offset(2));
    assert!(take_effects(&node).iter().any(|effect| matches!(effect, PartitionEffect::Truncate(..))));
    compact_range(&partition, &dirty);
    assert_eq!(partition.log_ends().cleaned_to, Offset(2));
}

/// Other records have taken the offsets of the range, and the checkpoint does not cover them.
#[test]
fn a_range_that_was_chosen_before_a_truncation_is_not_compacted() {
    let dirs = TestDirs::new();
    let (node, partition) = start_with_four_segments(&dirs);
    let dirty = partition.dirty_range().unwrap().unwrap();

    diverge_at(&partition, Offset(1));
    let lower_checkpoint = |offset| Ok(node.log_dirs.lower_recovery_point(&partition, offset)?);
    partition.truncate(Offset(1), LeaderEpoch(1), lower_checkpoint).unwrap();
    lead_and_append(&partition, 2, 3);
    flush(&partition);
    assert_eq!(partition.dirty_range().unwrap().map(|current| current.until), Some(dirty.until));
    assert!(begin_pass(&partition, &dirty).is_none());
}

/// The old segments have values that compaction had removed. If they counted as compacted, their tombstones would
/// expire without removing them again.
#[test]
fn segments_that_were_restored_from_before_a_pass_are_dirty() {
    let dirs = TestDirs::new();
    let (node, partition) = start_with_four_segments(&dirs);
    let value = Some(&[0; 200][..]);
    for (key, value) in [("deleted", value), ("deleted", None), ("kept", value)] {
        let batch = BatchBuilder::new().record(WallMillis(1), Some(key.as_bytes()), value, &[]).build();
        partition.produce(vec![batch], Acks::Leader).unwrap();
    }
    flush(&partition);
    let paths = std::fs::read_dir(dirs.path("a").join("orders-0")).unwrap().map(|entry| entry.unwrap().path());
    let backup: Vec<_> = paths.map(|path| (std::fs::read(&path).unwrap(), path)).collect();

    compact(&partition);
    node.checkpoint();
    let reopen = || dirs.setup.start(dohle::host::world(), &compacted_image()).replica(TOPIC).log_ends();
    assert_eq!(reopen().cleaned_to, Offset(6));

    for (content, path) in backup {
        std::fs::write(path, content).unwrap();
    }
    let recovered = reopen();
    assert_eq!((recovered.end, recovered.cleaned_to), (Offset(7), Offset(0)));
}

/// Starts a node whose topic is no longer compacted, and returns whether a divergence at offset 2 empties its log.
fn is_recopied_without_compaction(dirs: &TestDirs) -> bool {
    let node = dirs.start(1);
    diverge_at(&node.replica(TOPIC), Offset(2));
    take_effects(&node).iter().any(|effect| matches!(effect, PartitionEffect::ResetLog(..)))
}

#[test]
fn a_log_that_must_be_scanned_again_is_recopied_after_compaction_is_switched_off() {
    let dirs = TestDirs::new();
    let (node, partition) = start_with_four_segments(&dirs);
    compact(&partition);
    node.checkpoint();

    // This seals the last segment, so the checkpoint no longer has the size of the sealed ones.
    partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap();
    let node = dirs.setup.start(dohle::host::world(), &compacted_image());
    assert_eq!(node.replica(TOPIC).log_ends().cleaned_to, Offset(0));
    node.checkpoint();

    // The first start without compaction also writes a checkpoint, which must not forget the earlier passes.
    dirs.start(1).checkpoint();
    assert!(is_recopied_without_compaction(&dirs));
}

#[test]
fn a_log_whose_pass_was_not_checkpointed_is_recopied_after_compaction_is_switched_off() {
    let dirs = TestDirs::new();
    let (node, partition) = start_with_four_segments(&dirs);

    // A checkpoint from before the topic was compacted has the recovery point, but does not allow a pass.
    partition.configure(settings(), &sole_leader(0)).unwrap();
    node.checkpoint();
    partition.configure(compacted_settings(), &sole_leader(0)).unwrap();
    node.log_dirs.checkpoint_through(0, &partition, Offset(3)).unwrap();
    compact(&partition);

    assert!(is_recopied_without_compaction(&dirs));
}

#[test]
fn a_log_that_was_never_compacted_is_only_truncated() {
    let dirs = TestDirs::new();
    let node = dirs.start(1);
    let partition = node.replica(TOPIC);
    let settings = TopicSettings { cleanup: settings().cleanup, ..compacted_settings() };
    partition.configure(settings, &TargetRole::Wait).unwrap();
    lead_and_append(&partition, 0, 4);
    flush(&partition);
    node.checkpoint();

    assert!(!is_recopied_without_compaction(&dirs));
}

/// Starts a node that has copied offsets 2 and 3 of a log. Its leader had removed the records before them because of
/// newer ones below `compacted_to`.
pub(super) fn start_with_copy(dirs: &TestDirs, compacted_to: Offset, high_watermark: Offset) -> Node {
    let node = dirs.setup.start(dohle::host::world(), &compacted_image());
    let partition = node.replica(TOPIC);

    let stream = StreamId(1);
    let epoch = LeaderEpoch(0);
    follow(&partition, leadership(epoch), stream, OpenResponse::ok(high_watermark, Offset(0)));

    let mut copied = [batch(0, 1, 10), batch(0, 1, 10)];
    copied[0].assign(Offset(2), epoch);
    copied[1].assign(Offset(3), epoch);
    let header = DataHeader { compacted_to, ..DataHeader::new(stream, epoch, Offset(0)) };
    partition.on_data(&header, Watermarks::new(high_watermark, Offset(0)), &copied).unwrap();
    node
}

/// The copied records are all in the last segment, which this replica's own passes never change.
#[test]
fn a_copy_of_compacted_records_is_recopied_after_an_unclean_election_even_if_reopened() {
    for (compacted_to, is_recopied) in [(Offset(9), true), (Offset(4), true), (Offset(3), false)] {
        let dirs = TestDirs::new();
        start_with_copy(&dirs, compacted_to, Offset(9)).checkpoint();

        let node = dirs.setup.start(dohle::host::world(), &compacted_image());
        diverge_at(&node.replica(TOPIC), Offset(3));
        let starts_over = take_effects(&node).iter().any(|effect| matches!(effect, PartitionEffect::ResetLog(..)));
        assert_eq!(starts_over, is_recopied, "the leader had compacted to {compacted_to}");
    }
}

/// The log is flushed into its last segment, which no pass can have changed.
#[test]
fn a_divergence_in_the_last_segment_of_a_reopened_log_is_only_truncated() {
    let dirs = TestDirs::new();
    let (node, _) = start_with_four_segments(&dirs);
    node.checkpoint();

    let node = dirs.start(1);
    diverge_at(&node.replica(TOPIC), Offset(3));
    assert!(take_effects(&node).iter().any(|effect| matches!(effect, PartitionEffect::Truncate(..))));
}

/// A reopened log guesses that its sealed segments are compacted, and a truncation can leave that guess in the last
/// segment. If it outlived the next restart, the loss of uncommitted records would empty a complete replica.
#[test]
fn uncommitted_records_in_the_last_segment_do_not_count_as_compacted() {
    let dirs = TestDirs::new();
    let node = start_with_copy(&dirs, Offset(4), Offset(3));
    node.checkpoint();

    let node = dirs.setup.start(dohle::host::world(), &compacted_image());
    diverge_at(&node.replica(TOPIC), Offset(3));
    assert!(take_effects(&node).iter().any(|effect| matches!(effect, PartitionEffect::Truncate(..))));
}
