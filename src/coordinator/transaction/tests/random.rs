//! Randomized test in which producers write, commit, crash and restart, appends fail, and failovers lose the
//! uncommitted log tail. Checks that no transaction has two outcomes or stays open, that fenced producers cannot write,
//! and that replaying the log reproduces the coordinator's state, with or without compaction.
//!
//! `TRANSACTION_SEED=17 cargo test coordinator` replays one seed. `TRANSACTION_SEEDS=5000` runs more seeds.

use std::collections::BTreeMap;

use super::harness::*;
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, ProducerId};
use crate::base::ledger::Owner;
use crate::base::rng::Rng;
use crate::coordinator::log::collect_batch;
use crate::coordinator::tests::fixtures::{compact, for_seeds};
use crate::coordinator::transaction::metadata::{ProducerIdAndEpoch, TxnMetadata};
use crate::coordinator::transaction::records::to_record;
use crate::coordinator::transaction::{MarkerRequest, PartitionId, TxnCoordinatorShard};
use crate::coordinator::{AppendError, CoordinatorLog, RequestId};
use crate::kafka_wire::{ErrorCode, Text, Writer};
use crate::record::TransactionMarker;

const SEEDS: u64 = 150;
const STEPS: usize = 500;

/// A transactional ID whose producer epoch is close to the maximum value.
const HIGH_EPOCH_ID: &str = "worn";

#[test]
fn transactions_are_atomic_and_replay_matches_the_coordinator_state() {
    let commits = for_seeds("TRANSACTION", SEEDS, |seed| World::new(seed).run());
    assert!(commits > SEEDS, "too few transactions committed: {commits}");
}

struct World {
    shard: TestShard,
    rng: Rng,
    clients: Vec<TestClient>,
    /// The state that each partition leader keeps for each producer ID.
    partitions: BTreeMap<(ProducerId, i32), PartitionState>,
    /// The outcome observed so far for each transaction: `true` for commit, `false` for abort.
    outcomes: Vec<Option<bool>>,
    commits: u64,
}

struct TestClient {
    id: &'static str,
    /// The client's EndTxn version. From version 5, the epoch is bumped after each transaction.
    version: i16,
    producer: Option<ProducerIdAndEpoch>,
    /// The index of the client's open transaction, once the client has written a record in it.
    transaction: Option<usize>,
    /// The request to resend after a lost response or a retriable error.
    retry: Option<Operation>,
    in_flight: Option<(Operation, RequestId)>,
    /// Set after the client was fenced, to delay its restart.
    is_paused: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Operation {
    Init(Option<ProducerIdAndEpoch>),
    Add(i32),
    End(bool),
}

#[derive(Default)]
struct PartitionState {
    epoch: i16,
    coordinator_epoch: i32,
    open: Option<usize>,
}

impl World {
    fn new(seed: u64) -> Self {
        let client = |(id, version)| TestClient {
            id,
            version,
            producer: None,
            transaction: None,
            retry: None,
            in_flight: None,
            is_paused: false,
        };
        let mut shard = TestShard::new();
        let new = TxnMetadata::new(ProducerId(500), TIMEOUT_MS, WallMillis(0));
        let txn = TxnMetadata { producer: producer(500, i16::MAX - 8), updated: shard.wall(), ..new };
        let encoded = to_record(&HIGH_EPOCH_ID.into(), Some(&txn)).encode(&mut Writer::new());
        shard.log.append(&Owner::CLUSTER, collect_batch([encoded].into_iter()).unwrap()).unwrap();
        shard.fail_over();
        Self {
            shard,
            rng: Rng::new(seed),
            clients: [(ID, 5), (ID, 4), (ID, 5), (HIGH_EPOCH_ID, 5), ("old", 4)].map(client).into(),
            partitions: BTreeMap::new(),
            outcomes: Vec::new(),
            commits: 0,
        }
    }

    fn run(mut self) -> u64 {
        self.shard.committed = Some(self.shard.log.end());
        for _ in 0..STEPS {
            self.step();
            self.read_responses();
            if self.rng.below(8) == 0 {
                self.check();
            }
        }
        self.converge();
        self.commits
    }

    fn step(&mut self) {
        let index = self.rng.below(self.clients.len());
        match self.rng.below(100) {
            0..3 => self.shard.log.error = Some(AppendError::NotAvailable),
            3..10 => self.shard.log.error = None,
            10..12 => self.shard.ids_left = 0,
            12..16 => self.shard.ids_left = i64::MAX,
            16..22 => {
                let ms = 1 << self.rng.below(17);
                self.shard.advance(ms);
            }
            22..24 => self.fail_over(),
            24..26 => self.crash(index),
            26..45 => self.shard.committed = Some(self.shard.log.end()),
            45..60 => self.write_markers(),
            _ => self.poll(index),
        }
    }

    /// Replaces the coordinator, losing a random part of its uncommitted log tail and all its unsent responses.
    fn fail_over(&mut self) {
        let committed = self.shard.committed.map_or(0, |end| end.0);
        let lost = self.shard.log.end().0 - committed;
        let end = Offset(committed + self.rng.below(lost as usize + 1) as i64);
        self.shard.log.records.retain(|record| record.offset < end);
        self.shard.committed = Some(end);
        self.shard.fail_over();
        for client in &mut self.clients {
            client.retry = client.in_flight.take().map(|(op, _)| op).or(client.retry);
        }
    }

    fn crash(&mut self, index: usize) {
        let client = &mut self.clients[index];
        (client.producer, client.transaction, client.retry, client.in_flight) = (None, None, None, None);
    }

    fn poll(&mut self, index: usize) {
        let roll = self.rng.below(100);
        let client = &mut self.clients[index];
        if client.in_flight.is_some() || client.is_paused && roll < 90 {
            return;
        }
        client.is_paused = false;
        let op = match (client.retry.take(), client.producer) {
            (Some(op), _) => op,
            (None, None) => Operation::Init(None),
            (None, Some(producer)) if roll < 5 => Operation::Init(Some(producer)),
            (None, Some(_)) if roll < 40 && client.transaction.is_some() => Operation::End(roll < 30),
            (None, Some(_)) if roll < 45 && client.version >= 5 => Operation::End(client.transaction.is_some()),
            _ => Operation::Add((roll % 3) as i32),
        };
        let (id, version, current) = (client.id, client.version, client.producer.unwrap_or(producer(-1, -1)));
        let request = match op {
            Operation::Init(expected) => self.shard.send_init(5, id, expected),
            Operation::Add(partition) => self.shard.send_add(version.min(5), id, current, &[partition], false),
            Operation::End(is_commit) => self.shard.send_end(version, id, current, is_commit),
        };
        self.clients[index].in_flight = Some((op, request));
    }

    fn read_responses(&mut self) {
        for index in 0..self.clients.len() {
            let Some((op, request)) = self.clients[index].in_flight else { continue };
            let Some(result) = self.shard.result(request) else { continue };
            self.clients[index].in_flight = None;
            match result {
                Ok(producer) => self.on_success(index, op, producer),
                Err(error) => self.on_error(index, op, error),
            }
        }
    }

    fn on_success(&mut self, index: usize, op: Operation, assigned: Option<ProducerIdAndEpoch>) {
        match op {
            Operation::Init(_) => (self.clients[index].producer, self.clients[index].transaction) = (assigned, None),
            Operation::Add(partition) => self.write(index, partition),
            Operation::End(is_commit) => {
                let client = &mut self.clients[index];
                client.producer = if client.version >= 5 { assigned } else { client.producer };
                if let Some(transaction) = client.transaction.take() {
                    self.commits += u64::from(is_commit);
                    self.record_outcome(transaction, is_commit);
                }
            }
        }
    }

    fn on_error(&mut self, index: usize, op: Operation, error: ErrorCode) {
        match error {
            ErrorCode::ConcurrentTransactions
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress => self.clients[index].retry = Some(op),
            ErrorCode::ProducerFenced | ErrorCode::InvalidProducerIdMapping | ErrorCode::InvalidTxnState => {
                self.crash(index);
                self.clients[index].is_paused = true;
            }
            other => panic!("unexpected error {other}"),
        }
    }

    /// Writes a record to a partition, unless the partition has seen a newer producer epoch.
    fn write(&mut self, index: usize, partition: i32) {
        let client = &mut self.clients[index];
        let current = client.producer.expect("a client that adds partitions has a producer ID");
        let partition = self.partitions.entry((current.id, partition)).or_default();
        if current.epoch.0 < partition.epoch {
            return self.on_error(index, Operation::Add(0), ErrorCode::ProducerFenced);
        }
        let transaction = *client.transaction.get_or_insert_with(|| {
            self.outcomes.push(None);
            self.outcomes.len() - 1
        });
        assert!(partition.open.is_none_or(|open| open == transaction), "two transactions are open in one partition");
        (partition.epoch, partition.open) = (current.epoch.0, Some(transaction));
    }

    /// Writes each pending transaction marker to a random subset of its partitions, leaving the others for later.
    fn write_markers(&mut self) {
        for mut ready in self.shard.ready_markers() {
            let (now, later) = ready.partitions.into_iter().partition(|_| self.rng.below(3) > 0);
            ready.partitions = later;
            for partition in now {
                self.apply_marker(&ready.marker, &partition);
                let id = ready.transactional_id.clone();
                self.shard.with(|it, env| it.on_markers_sent(env, &id, &ready.marker, &[partition], &[]));
            }
            if !ready.partitions.is_empty() {
                self.shard.markers.push(MarkerRequest { after: None, ..ready });
            }
        }
    }

    fn apply_marker(&mut self, marker: &TransactionMarker, (topic, index): &PartitionId) {
        assert_eq!(*topic, ORDERS);
        let partition = self.partitions.entry((marker.producer, index.0)).or_default();
        let is_newer = marker.epoch.0 > partition.epoch;
        let is_allowed =
            is_newer || marker.epoch.0 == partition.epoch && (marker.version < 2 || partition.open.is_none());
        assert!(is_allowed, "the partition is in epoch {}: {marker:?}", partition.epoch);
        assert!(marker.coordinator_epoch >= partition.coordinator_epoch, "a marker came from a stale coordinator");
        (partition.epoch, partition.coordinator_epoch) = (marker.epoch.0, marker.coordinator_epoch);
        if let Some(transaction) = partition.open.take() {
            self.record_outcome(transaction, marker.is_commit);
        }
    }

    fn record_outcome(&mut self, transaction: usize, is_commit: bool) {
        let previous = self.outcomes[transaction].replace(is_commit);
        assert!(previous.is_none_or(|previous| previous == is_commit), "a transaction has two outcomes");
    }

    /// Stops injecting faults, and checks that every request and transaction finishes.
    fn converge(&mut self) {
        (self.shard.log.error, self.shard.ids_left, self.shard.committed) = (None, i64::MAX, None);
        for _ in 0..40 {
            self.shard.advance(2_000);
            while !self.shard.markers.is_empty() {
                self.write_markers();
            }
            self.read_responses();
        }
        self.check();
        assert!(self.clients.iter().all(|client| client.in_flight.is_none()), "a request never got a response");
        assert!(self.partitions.values().all(|partition| partition.open.is_none()), "a transaction stayed open");
    }

    fn check(&self) {
        let records = &self.shard.log.records;
        for log in [records.clone(), compact(records)] {
            assert_eq!(snapshot(&replay_log(&log)), snapshot(&self.shard.transactions));
        }
    }
}

fn snapshot(transactions: &TxnCoordinatorShard) -> Vec<(&Text, &TxnMetadata)> {
    transactions.by_id.iter().map(|(id, entry)| (id, &entry.transaction)).collect()
}
