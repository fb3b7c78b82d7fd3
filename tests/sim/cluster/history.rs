//! Records what producers sent and consumers read, and checks these invariants after every event:
//!
//! - An acknowledged record stays at its offset (I1), and an offset never holds two different records (I2).
//! - A record appears at only one offset, however often it was retried (I4).
//! - A reader sees each offset once, in order and without gaps, and each writer's records in the order sent (I3).

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex};

/// The unique identity of a produced record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RecordId {
    pub writer: u16,
    pub partition: PartitionIndex,
    /// The position of this record among those sent by its producer.
    pub sequence: u32,
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w{}:{}", self.writer, self.sequence)
    }
}

impl RecordId {
    /// Encodes this id as a record value, followed by `padding` bytes.
    pub fn encode(self, padding: usize) -> Bytes {
        let mut value = self.writer.to_be_bytes().to_vec();
        value.extend((self.partition.0 as u16).to_be_bytes());
        value.extend(self.sequence.to_be_bytes());
        value.extend(std::iter::repeat_n(self.sequence as u8, padding));
        value.into()
    }

    /// Decodes the id from a record value. Returns `None` if the value is corrupt or no writer produced it.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let (head, padding) = value.split_first_chunk::<8>()?;
        let [w0, w1, p0, p1, sequence @ ..] = *head;
        let sequence = u32::from_be_bytes(sequence);
        let id = Self {
            writer: u16::from_be_bytes([w0, w1]),
            partition: PartitionIndex(i32::from(u16::from_be_bytes([p0, p1]))),
            sequence,
        };
        padding.iter().all(|byte| *byte == sequence as u8).then_some(id)
    }
}

/// The location of a record in the topic.
type Location = (PartitionIndex, Offset);

/// All acknowledgements and reads that the clients have observed.
#[derive(Default)]
pub struct History {
    acknowledged: BTreeMap<RecordId, Offset>,
    /// The partition and offset of each acknowledged record whose number of replicas has not been checked yet.
    pub unchecked: Vec<Location>,
    failed_sends: usize,
    pub in_flight: usize,
    /// The first record that a client saw at each partition and offset.
    records: BTreeMap<Location, RecordId>,
    offsets: BTreeMap<RecordId, Offset>,
    readers: BTreeMap<&'static str, ReaderProgress>,
}

/// How far one consumer has read in each partition, and the last record it saw there from each producer.
#[derive(Default)]
struct ReaderProgress {
    next: BTreeMap<PartitionIndex, Offset>,
    last: BTreeMap<(PartitionIndex, u16), u32>,
}

impl History {
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    pub fn failed_sends(&self) -> usize {
        self.failed_sends
    }

    pub fn on_acknowledged(&mut self, id: RecordId, offset: Offset) -> Result<(), String> {
        self.acknowledged.insert(id, offset);
        self.unchecked.push((id.partition, offset));
        self.check_location(id, offset).map_err(|reason| format!("invalid acknowledgement: {reason}"))
    }

    /// Counts a failed send. The record may still have been written, but at most once.
    pub fn on_send_failed(&mut self) {
        self.failed_sends += 1;
    }

    pub fn on_read(
        &mut self,
        reader: &'static str,
        partition: PartitionIndex,
        offset: Offset,
        value: &[u8],
    ) -> Result<(), String> {
        let Some(id) = RecordId::decode(value) else {
            return Err(format!("{reader} read a value at {partition}:{offset} that no writer produced"));
        };
        if id.partition != partition {
            return Err(format!("{reader} read {id} in partition {partition}, but it was sent to another one"));
        }
        let progress = self.readers.entry(reader).or_default();
        let next = progress.next.insert(partition, offset.plus(1)).unwrap_or_default();
        if next != offset {
            return Err(format!("{reader} read {partition}:{offset}, expected offset {next}"));
        }
        let last = progress.last.insert((partition, id.writer), id.sequence);
        if last.is_some_and(|last| last >= id.sequence) {
            return Err(format!("{reader} read {id} at {partition}:{offset}, out of order after record {last:?}"));
        }
        self.check_location(id, offset).map_err(|reason| format!("{reader}: {reason}"))
    }

    /// Returns whether a record has been acknowledged or read.
    pub fn contains(&self, id: RecordId) -> bool {
        self.offsets.contains_key(&id)
    }

    /// Returns the next offset that a reader will read from a partition.
    pub fn next(&self, reader: &str, partition: PartitionIndex) -> Offset {
        self.readers.get(reader).and_then(|progress| progress.next.get(&partition)).copied().unwrap_or_default()
    }

    /// Lets a reader continue at `offset`, unless it has passed that.
    pub fn skip_to(&mut self, reader: &'static str, partition: PartitionIndex, offset: Offset) {
        let next = self.readers.entry(reader).or_default().next.entry(partition).or_default();
        *next = offset.max(*next);
    }

    fn check_location(&mut self, id: RecordId, offset: Offset) -> Result<(), String> {
        let partition = id.partition;
        let existing = *self.records.entry((partition, offset)).or_insert(id);
        if existing != id {
            return Err(format!("two records at {partition}:{offset}: {existing} and {id}"));
        }
        let first_offset = *self.offsets.entry(id).or_insert(offset);
        if first_offset != offset {
            return Err(format!("duplicate record: {id} is at both {partition}:{offset} and offset {first_offset}"));
        }
        Ok(())
    }

    /// Reports the acknowledged records that a reader did not see. Call this after the reader has finished.
    pub fn missing(&self, reader: &str) -> Vec<String> {
        let lost = |(id, offset): &(&RecordId, &Offset)| self.next(reader, id.partition) <= **offset;
        let lost: Vec<_> = self.acknowledged.iter().filter(lost).collect();
        let first = lost.first().map(|(id, offset)| {
            let partition = id.partition;
            format!("lost {} acknowledged records, starting with {id} at {partition}:{offset}", lost.len())
        });
        first.into_iter().collect()
    }
}
