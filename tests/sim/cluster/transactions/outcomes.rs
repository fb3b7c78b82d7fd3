//! Checks exactly-once processing. Compares the commit and abort responses that transactional producers receive with
//! the records that `read_committed` consumers see.
//!
//! - A reader sees the result of every input exactly once, in input order (I17). This holds only if each transaction
//!   commits its records and offsets atomically (I11).
//! - A reader sees no record of a transaction whose commit was never requested or was rejected (I11).
//! - A producer cannot write after its successor has initialized the same transactional id.
//! - A state record that every transaction overwrites ends up with the last committed value, even in a compacted log.
//! - A transaction acknowledged as committed is visible to readers and in the group's offsets (I12, I16).
//!
//! No transaction stays open (I14), because the run does not converge until all have ended.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use dohle::base::ids::{Offset, PartitionIndex, ProducerEpoch, ProducerId};
use dohle::record::Record;

use super::OUTPUT_PARTITIONS;
use super::commit_order::InterruptedCommit;
use crate::cluster::groups::Positions;

/// The sequence number of a transaction in this simulation run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TxnNumber(u32);

/// The partition and offset of an input record.
type Input = (PartitionIndex, Offset);

/// The status of a transaction, as far as its producer knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TxnStatus {
    /// Either the transaction was aborted, or its producer has not requested a commit.
    NotCommitted,
    /// The commit was requested, and the outcome is unknown.
    CommitRequested,
    Committed,
}

/// A range of input records that one transaction processes.
#[derive(Clone, Copy, Debug)]
pub struct InputRange {
    pub input: PartitionIndex,
    pub from: Offset,
    pub next: Offset,
}

struct Transaction {
    spans: Vec<InputRange>,
    status: TxnStatus,
}

#[derive(Default)]
pub struct TxnChecker {
    transactions: Vec<Transaction>,
    /// The group offsets that are known to be committed.
    committed: Positions,
    /// For each record of the input topic, the transaction that wrote its output record, as seen by consumers.
    processed_by: BTreeMap<Input, TxnNumber>,
    readers: BTreeMap<(&'static str, PartitionIndex), ReaderProgress>,
    /// The latest epoch that InitProducerId returned for each producer id.
    epochs: BTreeMap<ProducerId, ProducerEpoch>,
    /// The ids of the transactional clients that are starting up or have records left to process.
    busy: BTreeSet<u32>,
    processors: u32,
    pub aborted: u64,
    /// The commits that were interrupted by an unclean election or a recovery.
    pub interrupted_commits: BTreeSet<InterruptedCommit>,
    /// The partition and offset of each committed output record that is not a state record.
    pub results: BTreeSet<(PartitionIndex, Offset)>,
}

/// How far a `read_committed` consumer has read in one partition of the topic that transactions write to.
#[derive(Default)]
struct ReaderProgress {
    next: Offset,
    /// For each input partition, the offset of the input record whose output record this consumer must see next.
    inputs: Positions,
    /// Transactions also write their next input offset to the output topic. This holds the latest such offset that the
    /// consumer has seen for each input partition.
    states: Positions,
}

/// The key prefix of the output records in which a transaction stores the next offset to consume from its input.
pub const STATE_PREFIX: &str = "state ";

/// Returns the partition of the output topic in which transactions store the next offset to consume from `input`.
pub fn state_partition(input: PartitionIndex) -> PartitionIndex {
    PartitionIndex(input.0 % OUTPUT_PARTITIONS)
}

/// Returns the offset of the first input record, at or after `from`, that maps to the `output` partition.
fn next_input_for(output: PartitionIndex, input: PartitionIndex, from: Offset) -> Offset {
    let mut offset = from;
    while result_partition(input, offset) != output {
        offset = offset.plus(1);
    }
    offset
}

/// Returns the partition of the output topic that a transaction writes to when it consumes this input record.
pub fn result_partition(input: PartitionIndex, offset: Offset) -> PartitionIndex {
    PartitionIndex(((i64::from(input.0) + offset.0) % i64::from(OUTPUT_PARTITIONS)) as i32)
}

/// Encodes the value of an output record: the transaction and the input record that it processed.
pub fn encode_value(txn: TxnNumber, (partition, offset): Input) -> Bytes {
    let mut value = txn.0.to_be_bytes().to_vec();
    value.extend(partition.0.to_be_bytes());
    value.extend(offset.0.to_be_bytes());
    value.into()
}

fn decode_value(mut value: &[u8]) -> Option<(TxnNumber, Input)> {
    if value.len() != 16 {
        return None;
    }
    let txn = TxnNumber(value.get_u32());
    Some((txn, (PartitionIndex(value.get_i32()), Offset(value.get_i64()))))
}

impl TxnChecker {
    /// Assigns an id to a new transactional client. The test waits for that client until `on_idle` is called with the
    /// id.
    pub fn register_processor(&mut self) -> u32 {
        self.processors += 1;
        self.busy.insert(self.processors);
        self.processors
    }

    pub fn on_busy(&mut self, processor: u32) {
        self.busy.insert(processor);
    }

    pub fn on_idle(&mut self, processor: u32) {
        self.busy.remove(&processor);
    }

    pub fn on_initialized(&mut self, (producer, epoch): (ProducerId, ProducerEpoch)) {
        let last = self.epochs.entry(producer).or_insert(epoch);
        *last = epoch.max(*last);
    }

    /// Returns whether a newer epoch of this producer id has been initialized.
    pub fn is_fenced(&self, (producer, epoch): (ProducerId, ProducerEpoch)) -> bool {
        self.epochs.get(&producer).is_some_and(|last| *last > epoch)
    }

    /// Registers a new transaction that processes these input ranges.
    pub fn on_begin(&mut self, spans: Vec<InputRange>) -> TxnNumber {
        self.transactions.push(Transaction { spans, status: TxnStatus::NotCommitted });
        TxnNumber(self.transactions.len() as u32 - 1)
    }

    pub fn on_commit_requested(&mut self, txn: TxnNumber) {
        self.transactions[txn.0 as usize].status = TxnStatus::CommitRequested;
    }

    pub fn on_committed(&mut self, txn: TxnNumber) {
        let transaction = &mut self.transactions[txn.0 as usize];
        transaction.status = TxnStatus::Committed;
        for span in &transaction.spans {
            let position = self.committed.entry(span.input).or_default();
            *position = span.next.max(*position);
        }
    }

    /// Records that a transaction was aborted or that its commit was rejected.
    pub fn on_aborted(&mut self, txn: TxnNumber) {
        self.aborted += 1;
        self.transactions[txn.0 as usize].status = TxnStatus::NotCommitted;
    }

    /// Returns the number of transactions known to be committed.
    pub fn commits(&self) -> u64 {
        self.transactions.iter().filter(|transaction| transaction.status == TxnStatus::Committed).count() as u64
    }

    /// Returns the minimum offset that any later OffsetFetch must return for an input partition.
    pub fn committed(&self, input: PartitionIndex) -> Offset {
        self.committed.get(&input).copied().unwrap_or_default()
    }

    /// Checks an offset returned by OffsetFetch. `before` is the offset known to be committed before the request.
    pub fn on_offset_fetched(&mut self, before: Offset, input: PartitionIndex, fetched: Offset) -> Result<(), String> {
        if fetched < before {
            return Err(format!("committed offset of input {input} went back from {before} to {fetched}"));
        }
        let ends_here = |span: &InputRange| span.input == input && span.next == fetched;
        let wrote_offset = |it: &Transaction| it.status != TxnStatus::NotCommitted && it.spans.iter().any(ends_here);
        if fetched > Offset(0) && !self.transactions.iter().any(wrote_offset) {
            return Err(format!(
                "input {input} has committed offset {fetched}, but no committed transaction wrote that offset"
            ));
        }
        Ok(())
    }

    pub fn on_read(&mut self, reader: &'static str, output: PartitionIndex, record: &Record) -> Result<(), String> {
        let context = format!("{reader} at output {output}:{}", record.offset);
        let value = record.value.as_deref().unwrap_or_default();
        let Some((txn, (input, offset))) = decode_value(value) else {
            return Err(format!("{context}: read a value that no processor produced"));
        };
        if self.transactions.get(txn.0 as usize).is_none_or(|it| it.status == TxnStatus::NotCommitted) {
            return Err(format!("{context}: read input {input}:{offset} from uncommitted {txn:?}"));
        }
        let progress = self.readers.entry((reader, output)).or_default();
        if record.key.as_deref().is_some_and(|key| key.starts_with(STATE_PREFIX.as_bytes())) {
            let before = progress.states.insert(input, offset).unwrap_or_default();
            let is_next = before < offset;
            return if is_next {
                Ok(())
            } else {
                Err(format!("{context}: state of input {input} went from {before} to {offset}"))
            };
        }
        self.results.insert((output, record.offset));
        let expected = progress.inputs.entry(input).or_insert_with(|| next_input_for(output, input, Offset(0)));
        if *expected != offset {
            return Err(format!("{context}: read input {input}:{offset} from {txn:?}, expected offset {expected}"));
        }
        *expected = next_input_for(output, input, offset.plus(1));
        let first = *self.processed_by.entry((input, offset)).or_insert(txn);
        if first != txn {
            return Err(format!("{context}: input {input}:{offset} was processed by both {first:?} and {txn:?}"));
        }
        Ok(())
    }

    /// Records the next offset that a reader will fetch from an output partition.
    pub fn on_read_to(&mut self, reader: &'static str, output: PartitionIndex, next: Offset) {
        self.readers.entry((reader, output)).or_default().next = next;
    }

    /// Returns the next offset that a reader will fetch from an output partition.
    pub fn next(&self, reader: &'static str, output: PartitionIndex) -> Offset {
        self.readers.get(&(reader, output)).map_or(Offset(0), |progress| progress.next)
    }

    /// Returns `None` if the committed input offsets have reached `ends` and every transactional client is idle.
    /// Otherwise returns a message that says what is still outstanding.
    pub fn convergence_blocker(&self, ends: &Positions) -> Option<String> {
        let behind = ends.iter().find(|(input, end)| self.committed(**input) != **end);
        let behind = behind.map(|(input, end)| {
            format!("input {input} ends at {end}, but the committed offsets are {:?}", self.committed)
        });
        behind.or_else(|| (!self.busy.is_empty()).then(|| format!("processors {:?} are still busy", self.busy)))
    }

    /// Describes the first thing that a consumer missed after reading the whole output topic, if any. It must have seen
    /// an output record for every input record, each input partition's final offset, and every committed transaction.
    pub fn missing(&self, reader: &'static str, ends: &Positions) -> Option<String> {
        for (input, end) in ends.iter().filter(|(_, end)| **end > Offset(0)) {
            for output in (0..OUTPUT_PARTITIONS).map(PartitionIndex) {
                let progress = self.readers.get(&(reader, output));
                let next = progress.and_then(|progress| progress.inputs.get(input)).copied();
                let actual = next.unwrap_or(next_input_for(output, *input, Offset(0)));
                if actual < next_input_for(output, *input, *end) {
                    return Some(format!(
                        "{reader} at output {output}: input {input} stops at {next:?}, expected {end}"
                    ));
                }
                let state = progress.and_then(|progress| progress.states.get(input)).copied();
                if output == state_partition(*input) && state != Some(*end) {
                    return Some(format!("{reader} read final state {state:?} for input {input}, expected {end}"));
                }
            }
        }
        let committed = self.transactions.iter().enumerate().filter(|(_, it)| it.status == TxnStatus::Committed);
        let mut violations = committed.filter_map(|(number, it)| {
            let txn = TxnNumber(number as u32);
            let is_missing = |span: &&InputRange| self.processed_by.get(&(span.input, span.from)) != Some(&txn);
            let span = it.spans.iter().find(is_missing)?;
            Some(format!("{txn:?} was acknowledged as committed, but readers did not see its {span:?}"))
        });
        violations.next()
    }
}
