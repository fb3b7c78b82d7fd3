//! Tests that a group of appends needs only one disk write, but has the same results and log bytes as separate appends.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::ids::{Offset, ProducerEpoch, ProducerId};
use dohle::base::ledger::Owner;
use dohle::base::rng::Rng;
use dohle::log::LogOptions;
use dohle::partition::{AppendResult, Partition, PartitionError, TopicSettings};
use dohle::record::{Batch, BatchBuilder, BatchHeader};
use dohle::replication_rules::Durability;
use dohle::replication_rules::isr::IsrPolicy;
use dohle::replication_rules::leader::Acks;

use super::cluster::settings;
use super::node::{NAME, Setup, TOPIC, image_of, leaderless, sole_leader};
use crate::world::Machine;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

/// A leader partition on its own simulated machine.
struct TestLeader {
    machine: Machine,
    trace: Trace,
    partition: Arc<Partition>,
}

impl TestLeader {
    fn new(settings: TopicSettings) -> Self {
        let trace = Trace::default();
        let machine = Machine::new("machine", &SharedRng::new(1), &trace);
        let node = Setup::new("/", &["log"]).start(machine.boot_process(), &image_of(TOPIC, NAME, leaderless()));
        let partition = node.replica(TOPIC);
        partition.configure(settings, &sole_leader(0)).unwrap();
        Self { machine, trace, partition }
    }

    fn segments(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut segments = BTreeMap::new();
        self.machine.disk.visit_files(Path::new("/log/orders-0"), |path, bytes| {
            if path.extension().is_some_and(|extension| extension == "log") {
                segments.insert(path.to_owned(), bytes.to_vec());
            }
        });
        segments
    }

    /// Returns the concatenated bytes of all segments.
    fn log(&self) -> Vec<u8> {
        self.segments().into_values().flatten().collect()
    }

    fn writes(&self) -> usize {
        self.trace.text().lines().filter(|line| line.contains("write /log/orders-0/") && line.contains(".log ")).count()
    }
}

type Outcome = Result<(Offset, bool), PartitionError>;

fn outcome(produced: Result<AppendResult, PartitionError>) -> Outcome {
    produced.map(|produced| (produced.base, produced.committed.is_some()))
}

/// Appends the batches one at a time and returns their results. A batch that fails with `NoSpace` leaves a gap in its
/// producer's sequence, so the resulting `OutOfOrderSequence` errors are mapped to `NoSpace` too.
fn append_separately(leader: &TestLeader, batches: &[Batch], acks: Acks) -> Vec<Outcome> {
    let mut failed_producers = Vec::new();
    let append = |batch: &Batch| {
        let producer = batch.header().producer_id;
        match outcome(leader.partition.produce(vec![batch.clone()], acks)) {
            Err(PartitionError::OutOfOrderSequence { .. }) if failed_producers.contains(&producer) => {}
            Err(PartitionError::NoSpace) => failed_producers.push(producer),
            outcome => return outcome,
        }
        Err(PartitionError::NoSpace)
    };
    batches.iter().map(append).collect()
}

/// Generates batches for three idempotent producers and one non-idempotent producer. Some have a bad sequence or epoch.
struct Producers {
    random: Rng,
    /// The epoch and next sequence of each idempotent producer.
    states: [(i16, i32); 3],
}

impl Producers {
    fn batch(&mut self) -> Batch {
        let records = 1 + self.random.below(3);
        let producer = self.random.below(4);
        let mut batch = BatchBuilder::new();
        if let Some((epoch, next)) = self.states.get_mut(producer) {
            let sent = match self.random.below(20) {
                0 => (*epoch, next.saturating_sub(records as i32)), // a duplicate or overlapping batch
                1 => (*epoch, *next + 1),
                2 => (*epoch - 1, *next),
                3 => {
                    (*epoch, *next) = (*epoch + 1, records as i32);
                    (*epoch, 0)
                }
                _ => {
                    *next += records as i32;
                    (*epoch, *next - records as i32)
                }
            };
            batch = BatchBuilder::idempotent(ProducerId(producer as i64), ProducerEpoch(sent.0), sent.1.max(0));
        }
        let value = vec![7; self.random.below(300)];
        (0..records).for_each(|_| batch.push(WallMillis(1), None, Some(&value), &[]));
        batch.build()
    }
}

#[test]
fn grouped_appends_have_the_same_outcomes_as_separate_ones() {
    let (mut counts, mut waiting) = ([0; 4], 0);
    for seed in 0..200 {
        let log = LogOptions { segment_bytes: if seed % 2 == 0 { 1 << 30 } else { 2_000 }, ..LogOptions::default() };
        let durability = if seed % 3 == 0 { Durability::Fsync } else { Durability::Replicated };
        let policy = IsrPolicy { durability, ..settings().policy };
        let settings = TopicSettings { policy, ..settings() };
        let (grouped, separate) = (TestLeader::new(TopicSettings { log, ..settings }), TestLeader::new(settings));
        let mut producers = Producers { random: Rng::new(seed), states: [(0, 0); 3] };
        for _ in 0..20 {
            let batches: Vec<Batch> = (0..1 + producers.random.below(8)).map(|_| producers.batch()).collect();
            // In a quarter of the seeds, leave so little free space that appends can fill the disk.
            let free_bytes = if seed % 4 == 0 { producers.random.below(4_000) as u64 } else { u64::MAX / 2 };
            for leader in [&grouped, &separate] {
                leader.machine.disk.set_free_space(free_bytes);
                leader.partition.on_space_freed();
            }
            let acks = if producers.random.one_in(2) { Acks::All } else { Acks::Leader };
            let expected = append_separately(&separate, &batches, acks);
            let actual: Vec<Outcome> =
                grouped.partition.produce_each(batches, acks, &Owner::CLUSTER).into_iter().map(outcome).collect();
            assert_eq!(actual, expected, "seed {seed}");
            waiting += actual.iter().filter(|outcome| matches!(outcome, Ok((_, true)))).count();
            for outcome in actual {
                counts[match outcome {
                    Ok(_) => 0,
                    Err(PartitionError::OutOfOrderSequence { .. }) => 1,
                    Err(PartitionError::InvalidProducerEpoch) => 2,
                    Err(_) => 3,
                }] += 1;
            }
        }
        assert_eq!(grouped.log(), separate.log(), "seed {seed}");
    }
    assert!(
        counts.iter().all(|counts| *counts > 100) && waiting > 100,
        "some outcomes are too rare: {counts:?}, {waiting} waiting"
    );
}

#[test]
fn a_group_that_overflows_relative_offsets_is_split_across_segments() {
    let leader = TestLeader::new(settings());
    // A client can claim any record count in a compressed batch that the broker does not decompress.
    let batch = BatchBuilder::new().record(WallMillis(1), None, None, &[]).build();
    let header = BatchHeader { last_offset_delta: i32::MAX - 1, count: i32::MAX, ..*batch.header() };
    let mut bytes = Bytes::from([&header.encode()[..], batch.parts()[1]].concat());
    let batch = Batch::split_from(&mut bytes).unwrap();
    let produced = leader.partition.produce_each(vec![batch.clone(), batch], Acks::All, &Owner::CLUSTER);
    let bases: Vec<_> = produced.into_iter().map(|produced| produced.unwrap().base.0).collect();
    assert_eq!(bases, [0, i64::from(i32::MAX)]);
    assert_eq!((leader.writes(), leader.segments().len()), (2, 2));
}

#[test]
fn a_group_of_appends_is_one_disk_write() {
    let leader = TestLeader::new(settings());
    let mut producers = Producers { random: Rng::new(1), states: [(0, 0); 3] };
    let plain = |producers: &mut Producers| -> Vec<Batch> {
        let all = std::iter::repeat_with(|| producers.batch());
        all.filter(|batch| !batch.header().has_producer()).take(8).collect()
    };
    for writes in 1..=10 {
        let batches = plain(&mut producers);
        assert!(leader.partition.produce_each(batches, Acks::All, &Owner::CLUSTER).iter().all(Result::is_ok));
        assert_eq!(leader.writes(), writes);
    }
}
