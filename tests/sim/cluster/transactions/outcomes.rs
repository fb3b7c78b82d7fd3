//! What processors were told of their transactions, what readers of committed records saw, and the rules that hold for
//! it:
//!
//! - a reader sees the result of every input once, in the order of the inputs, and none is left out (I17). This holds
//!   only if transactions commit all that they have written and the offsets with it, or nothing (I11);
//! - a reader sees nothing of a transaction that nobody has asked to commit, or that was refused that (I11);
//! - a producer writes nothing once its successor has been told that it has the id;
//! - a state that is written anew in each transaction is in the end what the last committed one has written, also where
//!   its log is compacted;
//! - what a producer was told to be committed is what readers see, and where its group is (I12, I16).
//!
//! No transaction stays open (I14): the run does not converge before all have ended.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use dohle::base::ids::{Offset, PartitionIndex, ProducerEpoch, ProducerId};
use dohle::record::Record;

use super::OUTPUTS;
use crate::cluster::groups::Positions;

/// A transaction, as its processor counts it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Attempt(u32);

/// A record of the input.
type Input = (PartitionIndex, Offset);

/// What its processor knows of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Told {
    /// Nobody has asked to commit it yet; or it was aborted.
    Nothing,
    /// It may be committed by now.
    Asked,
    Committed,
}

/// Inputs that are processed together.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    pub input: PartitionIndex,
    pub from: Offset,
    pub next: Offset,
}

struct Transaction {
    spans: Vec<Span>,
    told: Told,
}

#[derive(Default)]
pub struct Outcomes {
    transactions: Vec<Transaction>,
    /// How far the group is known to be.
    committed: Positions,
    /// Which transaction has counted an input, as readers see it.
    counted: BTreeMap<Input, Attempt>,
    readers: BTreeMap<(&'static str, PartitionIndex), Reader>,
    /// The last epoch that InitProducerId has given out.
    epochs: BTreeMap<ProducerId, ProducerEpoch>,
    /// Processors that have something to do.
    busy: BTreeSet<u32>,
    processors: u32,
    pub aborted: u64,
}

/// What a reader has seen of one partition of the output.
#[derive(Default)]
struct Reader {
    next: Offset,
    /// The next input of each partition whose result must be there.
    inputs: Positions,
    /// How far each processor is, by its last state.
    states: Positions,
}

/// What the keys of states begin with.
pub const STATE: &str = "state ";

/// Where the state of a processor is written.
pub fn output_of_state(input: PartitionIndex) -> PartitionIndex {
    PartitionIndex(input.0 % OUTPUTS)
}

/// The first offset from this one on whose result is written to a partition of the output.
fn first_for(output: PartitionIndex, input: PartitionIndex, from: Offset) -> Offset {
    let mut offset = from;
    while output_of(input, offset) != output {
        offset = offset.plus(1);
    }
    offset
}

/// Where the result of an input is written.
pub fn output_of(input: PartitionIndex, offset: Offset) -> PartitionIndex {
    PartitionIndex(((i64::from(input.0) + offset.0) % i64::from(OUTPUTS)) as i32)
}

/// The value of the record that counts an input.
pub fn value_of(attempt: Attempt, (partition, offset): Input) -> Bytes {
    let mut value = attempt.0.to_be_bytes().to_vec();
    value.extend(partition.0.to_be_bytes());
    value.extend(offset.0.to_be_bytes());
    value.into()
}

fn read_value(mut value: &[u8]) -> Option<(Attempt, Input)> {
    if value.len() != 16 {
        return None;
    }
    let attempt = Attempt(value.get_u32());
    Some((attempt, (PartitionIndex(value.get_i32()), Offset(value.get_i64()))))
}

impl Outcomes {
    /// A processor begins to work; it is busy until it has nothing left to do.
    pub fn on_processor(&mut self) -> u32 {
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

    /// Whether another producer has taken the id away from this one.
    pub fn is_fenced(&self, (producer, epoch): (ProducerId, ProducerEpoch)) -> bool {
        self.epochs.get(&producer).is_some_and(|last| *last > epoch)
    }

    /// A transaction begins that counts these inputs.
    pub fn on_begun(&mut self, spans: Vec<Span>) -> Attempt {
        self.transactions.push(Transaction { spans, told: Told::Nothing });
        Attempt(self.transactions.len() as u32 - 1)
    }

    pub fn on_asked_to_commit(&mut self, attempt: Attempt) {
        self.transactions[attempt.0 as usize].told = Told::Asked;
    }

    pub fn on_committed(&mut self, attempt: Attempt) {
        let transaction = &mut self.transactions[attempt.0 as usize];
        transaction.told = Told::Committed;
        for span in &transaction.spans {
            let position = self.committed.entry(span.input).or_default();
            *position = span.next.max(*position);
        }
    }

    /// It was aborted, or could not be committed, which comes to the same.
    pub fn on_aborted(&mut self, attempt: Attempt) {
        self.aborted += 1;
        self.transactions[attempt.0 as usize].told = Told::Nothing;
    }

    /// How many transactions are known to be committed.
    pub fn commits(&self) -> u64 {
        self.transactions.iter().filter(|transaction| transaction.told == Told::Committed).count() as u64
    }

    /// Where the group must be shown to be from now on, at least.
    pub fn committed(&self, input: PartitionIndex) -> Offset {
        self.committed.get(&input).copied().unwrap_or_default()
    }

    /// A processor is shown where the group is, having asked when it was at `before`.
    pub fn on_position(&mut self, before: Offset, input: PartitionIndex, shown: Offset) -> Result<(), String> {
        if shown < before {
            return Err(format!("the group is shown at {shown} of input {input}, it was at {before}"));
        }
        let is_there = |span: &Span| span.input == input && span.next == shown;
        let has_moved_there = |it: &Transaction| it.told != Told::Nothing && it.spans.iter().any(is_there);
        if shown > Offset(0) && !self.transactions.iter().any(has_moved_there) {
            return Err(format!(
                "the group is shown at {shown} of input {input}, to which nothing committed has moved it"
            ));
        }
        Ok(())
    }

    pub fn on_read(&mut self, reader: &'static str, output: PartitionIndex, record: &Record) -> Result<(), String> {
        let place = format!("{reader} of output {output}:{}", record.offset);
        let value = record.value.as_deref().unwrap_or_default();
        let Some((attempt, (input, counted))) = read_value(value) else {
            return Err(format!("{place}: a value that nobody wrote"));
        };
        if self.transactions.get(attempt.0 as usize).is_none_or(|it| it.told == Told::Nothing) {
            return Err(format!("{place}: input {input}:{counted} by {attempt:?}, which was not committed"));
        }
        let seen = self.readers.entry((reader, output)).or_default();
        if record.key.as_deref().is_some_and(|key| key.starts_with(STATE.as_bytes())) {
            let before = seen.states.insert(input, counted).unwrap_or_default();
            let is_next = before < counted;
            return if is_next {
                Ok(())
            } else {
                Err(format!("{place}: input {input} is at {counted} after {before}"))
            };
        }
        let expected = seen.inputs.entry(input).or_insert_with(|| first_for(output, input, Offset(0)));
        if *expected != counted {
            return Err(format!("{place}: input {input}:{counted} by {attempt:?}, where {expected} comes next"));
        }
        *expected = first_for(output, input, counted.plus(1));
        let first = *self.counted.entry((input, counted)).or_insert(attempt);
        if first != attempt {
            return Err(format!("{place}: input {input}:{counted} by {attempt:?}, it was counted by {first:?}"));
        }
        Ok(())
    }

    /// A reader has read a partition of the output up to here.
    pub fn on_read_to(&mut self, reader: &'static str, output: PartitionIndex, next: Offset) {
        self.readers.entry((reader, output)).or_default().next = next;
    }

    /// How far a reader has read a partition of the output.
    pub fn next(&self, reader: &'static str, output: PartitionIndex) -> Offset {
        self.readers.get(&(reader, output)).map_or(Offset(0), |seen| seen.next)
    }

    /// Why the processors are not done yet.
    pub fn unsettled(&self, ends: &Positions) -> Option<String> {
        let behind = ends.iter().find(|(input, end)| self.committed(**input) != **end);
        let behind =
            behind.map(|(input, end)| format!("input {input} is processed up to {:?} of {end}", self.committed));
        behind.or_else(|| (!self.busy.is_empty()).then(|| format!("processors {:?} are busy", self.busy)))
    }

    /// What somebody lacks who has read everything: every input, the last states, and every transaction that was said
    /// to be committed.
    pub fn missing(&self, reader: &'static str, ends: &Positions) -> Option<String> {
        for (input, end) in ends.iter().filter(|(_, end)| **end > Offset(0)) {
            for output in (0..OUTPUTS).map(PartitionIndex) {
                let seen = self.readers.get(&(reader, output));
                let next = seen.and_then(|seen| seen.inputs.get(input)).copied();
                let next_there = next.unwrap_or(first_for(output, *input, Offset(0)));
                if next_there < first_for(output, *input, *end) {
                    return Some(format!("{reader} of output {output} has read input {input} up to {next:?} of {end}"));
                }
                let state = seen.and_then(|seen| seen.states.get(input)).copied();
                if output == output_of_state(*input) && state != Some(*end) {
                    return Some(format!("{reader} finds the state of input {input} at {state:?} of {end}"));
                }
            }
        }
        let committed = self.transactions.iter().enumerate().filter(|(_, it)| it.told == Told::Committed);
        let mut wrong = committed.filter_map(|(number, it)| {
            let attempt = Attempt(number as u32);
            let is_not_its = |span: &&Span| self.counted.get(&(span.input, span.from)) != Some(&attempt);
            let span = it.spans.iter().find(is_not_its)?;
            Some(format!("{attempt:?} was said to have counted {span:?}, which it has not"))
        });
        wrong.next()
    }
}
