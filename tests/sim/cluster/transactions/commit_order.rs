//! Checks the order of the two-phase commit that ends a transaction.
//!
//! ```text
//!   Prepare in `__transaction_state` ─► a marker in each partition ─► Complete in `__transaction_state`
//! ```
//!
//! Each step must be committed before the next one. A marker that precedes its Prepare record can contradict the
//! decision of the next coordinator. A marker that is not committed when the transaction completes is lost if its
//! leader fails, and no coordinator writes it again. Clients would notice these bugs only if a crash hit a window of a
//! few milliseconds, so this module checks the order directly, by reading the newly committed records after every step.
//!
//! Transactions are identified by producer id and epoch. Under transaction version 1 consecutive transactions share
//! these, so the check is exact only for the first of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dohle::base::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId};
use dohle::broker::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use dohle::kafka_wire::Text;
use dohle::kafka_wire::internal_topics::transaction_state::TransactionRecord;
use dohle::kafka_wire::internal_topics::transaction_state::transaction_log::TransactionLogValue;
use dohle::metadata::Image;
use dohle::partition::Partition;
use dohle::record::{Batch, EndTxnMarker, TxnOutcome};

use super::OUTPUT;
use crate::cluster::monitor::host_of;
use crate::cluster::node::NodeHost;

/// Values of `transaction_status` in Kafka's transaction log.
const PREPARE_COMMIT: i8 = 2;
const PREPARE_ABORT: i8 = 3;

const MAX_READ_BYTES: usize = 1 << 20;

type TopicPartition = (Text, PartitionIndex);

/// The decision to commit or abort a transaction. The transaction's Prepare record and markers must agree on it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Decision {
    producer: ProducerId,
    epoch: ProducerEpoch,
    is_commit: bool,
}

/// A transaction whose Prepare record is committed, but whose Complete record is not committed yet.
struct Prepared {
    decision: Decision,
    partitions: Vec<TopicPartition>,
    /// The leader epoch of its first Prepare record.
    first_epoch: LeaderEpoch,
    is_older_protocol: bool,
}

/// A commit whose markers had not all been written before an unclean election or a recovery.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct InterruptedCommit {
    pub producer: ProducerId,
    pub is_older_protocol: bool,
}

/// The read position in one partition.
#[derive(Default)]
struct Cursor {
    next: Offset,
    last_epoch: Option<LeaderEpoch>,
    /// Whether every committed record of this partition has been read. If the leader loses its disk right after a
    /// commit, this stays false until the next leader advances the high watermark.
    is_current: bool,
}

/// Checks that each transaction's Prepare record, markers and Complete record are committed in that order.
#[derive(Default)]
pub struct CommitOrder {
    cursors: BTreeMap<TopicPartition, Cursor>,
    decisions: BTreeSet<Decision>,
    markers: BTreeSet<(Decision, TopicPartition)>,
    /// The transactions that have a committed Prepare record but no Complete record yet, by transactional id.
    prepared: BTreeMap<Text, Prepared>,
    /// The markers of commits that a recovery interrupted, which the operator must write (`operator.rs`).
    left_to_operator: BTreeSet<(Decision, TopicPartition)>,
    /// For each transactional id, the commits with deferred markers, and the leader epoch of the record with them.
    deferred_commits: BTreeMap<Text, (Vec<InterruptedCommit>, LeaderEpoch)>,
    /// The interrupted commits that the operator has not been given yet.
    pub newly_interrupted: Vec<InterruptedCommit>,
    /// A node that was sent a transaction marker by another node in the last simulation step.
    pub marker_recipient: Option<usize>,
}

impl CommitOrder {
    /// Reads the records committed since the last call and returns the violations among them.
    pub fn check(&mut self, hosts: &[NodeHost], image: &Image) -> Vec<String> {
        self.marker_recipient = None;
        let mut markers: Vec<(Decision, TopicPartition)> = Vec::new();
        for topic in [OUTPUT, CONSUMER_OFFSETS.name] {
            let batches = self.read_committed(hosts, image, topic);
            markers.extend(batches.into_iter().filter_map(|(partition, batch)| Some((marker_in(&batch)?, partition))));
        }
        self.markers.extend(markers.iter().cloned());

        let mut violations = Vec::new();
        for (partition, batch) in self.read_committed(hosts, image, TRANSACTION_STATE.name) {
            let log = image.topics().named(TRANSACTION_STATE.name).and_then(|topic| topic.partition(partition.1));
            let unclean_epoch = log.and_then(|log| log.state.unclean_epoch);
            for (id, value) in transactions_in(&batch) {
                // A coordinator may repeat a Prepare record, to confirm its leadership or to drop a deferred marker.
                let prepared = self.prepared.get(&id).map(|prepared| prepared.decision);
                if decision_in(&value) != prepared {
                    violations.extend(self.check_completion(&id, unclean_epoch));
                }
                let epoch = batch.header().leader_epoch;
                self.record_deferred_commits(&id, &value, epoch, unclean_epoch);
                self.record_decision(image, &partition, epoch, id, &value);
            }
        }

        let mut state_cursors = self.cursors.iter().filter(|((topic, _), _)| *topic == TRANSACTION_STATE.name);
        if state_cursors.all(|(_, cursor)| cursor.is_current) {
            for (decision, (topic, index)) in markers.iter().filter(|(it, _)| !self.decisions.contains(it)) {
                violations.push(format!("{topic}-{index} committed a marker before its Prepare record: {decision:?}"));
            }
        }
        violations
    }

    /// Returns an error message if some transaction has a committed Prepare record but no committed Complete record.
    pub fn incomplete(&self) -> Option<String> {
        if let Some(marker) = self.left_to_operator.difference(&self.markers).next() {
            return Some(format!("the operator has not completed an interrupted commit: {marker:?}"));
        }
        let (id, Prepared { decision, .. }) = self.prepared.first_key_value()?;
        Some(format!("the transaction of {id} was decided but never completed: {decision:?}"))
    }

    /// Checks that all markers of a prepared transaction are committed. Call this when the transaction's Complete
    /// record commits.
    fn check_completion(&mut self, id: &Text, unclean_epoch: Option<LeaderEpoch>) -> Option<String> {
        let Prepared { decision, partitions, first_epoch, is_older_protocol } = self.prepared.remove(id)?;
        let is_interrupted = decision.is_commit && Some(first_epoch) < unclean_epoch;
        if is_interrupted {
            self.newly_interrupted.push(InterruptedCommit { producer: decision.producer, is_older_protocol });
        }
        if is_interrupted && is_older_protocol {
            let checked = partitions.into_iter().filter(|partition| self.cursors.contains_key(partition));
            self.left_to_operator.extend(checked.map(|partition| (decision, partition)));
            return None;
        }
        let (topic, index) = partitions.into_iter().find(|partition| {
            self.cursors.get(partition).is_some_and(|cursor| cursor.is_current)
                && !self.markers.contains(&(decision, partition.clone()))
        })?;
        Some(format!("the transaction of {id} completed before {topic}-{index} committed its marker: {decision:?}"))
    }

    /// Notices commits that a recovery has interrupted while their markers were waiting for an absent topic.
    fn record_deferred_commits(
        &mut self,
        id: &Text,
        value: &TransactionLogValue,
        epoch: LeaderEpoch,
        unclean_epoch: Option<LeaderEpoch>,
    ) {
        if let Some((commits, deferred_in)) = self.deferred_commits.remove(id)
            && Some(deferred_in) < unclean_epoch
        {
            self.newly_interrupted.extend(commits);
        }
        let commits = value.deferred_markers.iter().filter(|it| it.is_commit).map(|it| InterruptedCommit {
            producer: ProducerId(it.producer_id),
            is_older_protocol: it.transaction_version < 2,
        });
        self.deferred_commits.insert(id.clone(), (commits.collect(), epoch));
    }

    /// Stores the commit or abort decision of a Prepare record. Ignores other records of the transaction log.
    fn record_decision(
        &mut self,
        image: &Image,
        log: &TopicPartition,
        epoch: LeaderEpoch,
        id: Text,
        value: &TransactionLogValue,
    ) {
        let Some(decision) = decision_in(value) else { return };
        let topics = value.transaction_partitions.iter().flatten();
        let partitions: Vec<_> = topics
            .flat_map(|it| it.partition_ids.iter().map(|index| (it.topic.clone(), PartitionIndex(*index))))
            .collect();
        let leader = |(topic, index): &TopicPartition| image.topics().named(topic)?.partition(*index)?.state.leader;
        self.marker_recipient = partitions.iter().filter_map(leader).find(|it| Some(*it) != leader(log)).map(host_of);
        self.decisions.insert(decision);
        let first_epoch = self.prepared.get(&id).map_or(epoch, |prepared| prepared.first_epoch);
        let is_older_protocol = value.client_transaction_version < 2;
        self.prepared.insert(id, Prepared { decision, partitions, first_epoch, is_older_protocol });
    }

    /// Returns the batches of a topic that were committed since the last call.
    fn read_committed(
        &mut self,
        hosts: &[NodeHost],
        image: &Image,
        name: &'static str,
    ) -> Vec<(TopicPartition, Batch)> {
        let mut batches = Vec::new();
        let Some(topic) = image.topics().named(name) else { return batches };
        for (index, _) in topic.partitions() {
            let replica = |host: &NodeHost| host.process().node.as_ref()?.broker.partition(topic.id, index).ok();
            let replicas: Vec<_> = hosts.iter().filter_map(replica).collect();
            let partition = (Text::from_static(name), index);
            let cursor = self.cursors.entry(partition.clone()).or_default();
            batches.extend(cursor.advance(&replicas).into_iter().map(|batch| (partition.clone(), batch)));
        }
        batches
    }
}

impl Cursor {
    /// Reads and returns the new batches, up to the highest high watermark among the replicas.
    fn advance(&mut self, replicas: &[Arc<Partition>]) -> Vec<Batch> {
        let mut batches = Vec::new();
        self.is_current = false;
        for replica in replicas {
            let high_watermark = replica.replay_range(None).high_watermark;
            while self.next < high_watermark {
                let Ok(read) = replica.read_for_replay(self.next, high_watermark, MAX_READ_BYTES) else {
                    return batches; // the disk has failed; the replica goes offline
                };
                self.next = read.next;
                self.last_epoch = read.batches.last().map(|batch| batch.header().leader_epoch);
                batches.extend(read.batches);
            }
        }
        self.is_current =
            self.last_epoch.is_some() && replicas.iter().any(|it| it.epoch_if_leader() == self.last_epoch);
        batches
    }
}

/// Returns the decision of a Prepare record.
fn decision_in(value: &TransactionLogValue) -> Option<Decision> {
    [PREPARE_COMMIT, PREPARE_ABORT].contains(&value.transaction_status).then_some(Decision {
        producer: ProducerId(value.producer_id),
        epoch: ProducerEpoch(value.producer_epoch),
        is_commit: value.transaction_status == PREPARE_COMMIT,
    })
}

fn marker_in(batch: &Batch) -> Option<Decision> {
    let is_commit = EndTxnMarker::from_batch(batch)?.outcome == TxnOutcome::Commit;
    Some(Decision { producer: batch.header().producer_id, epoch: batch.header().producer_epoch, is_commit })
}

/// Decodes a batch of the transaction log into transactional ids and their new states.
fn transactions_in(batch: &Batch) -> Vec<(Text, TransactionLogValue)> {
    let mut transactions = Vec::new();
    for record in batch.records().expect("committed batches are valid") {
        let record = record.expect("committed records are valid");
        let decoded = TransactionRecord::decode(record.key.unwrap_or_default(), record.value);
        if let Some(TransactionRecord::TransactionLog(key, Some(value))) =
            decoded.expect("the coordinator wrote a valid record")
        {
            transactions.push((key.transactional_id, value));
        }
    }
    transactions
}
