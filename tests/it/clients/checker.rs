//! Compares the records acknowledged to a producer with the records that a consumer read, and reports violations.
//!
//! The producer numbers its records in increasing order, so each number must appear once, and numbers must increase
//! within each partition.

use std::collections::BTreeMap;

/// The number that the test producer wrote into a record, and the partition and offset at which the record was
/// acknowledged or read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record {
    pub number: u64,
    pub partition: i32,
    pub offset: i64,
}

impl Record {
    /// librdkafka's `RD_KAFKA_OFFSET_INVALID`. When the response for a batch is lost and a later batch of the same
    /// idempotent producer is acknowledged, librdkafka reports the earlier one as delivered, without an offset. Such a
    /// record must still be found exactly once, in order and in its partition.
    pub const UNKNOWN_OFFSET: i64 = -1001;

    /// Parses `number partition offset`, as printed by the external client programs.
    pub fn parse(line: &str) -> Self {
        let fields: Vec<_> = line.split(' ').collect();
        let [number, partition, offset] = fields[..] else { panic!("malformed record: {fields:?}") };
        Self { number: number.parse().unwrap(), partition: partition.parse().unwrap(), offset: offset.parse().unwrap() }
    }

    fn matches(&self, found: &Self) -> bool {
        self == found || Self { offset: Self::UNKNOWN_OFFSET, ..*found } == *self
    }
}

/// A violation of the delivery guarantees.
#[derive(PartialEq, Eq, Debug)]
pub enum Violation {
    /// The record was acked but not read.
    Lost(Record),
    /// The record was read twice.
    Duplicated { first: Record, again: Record },
    /// The record was read out of order: a newer record in the same partition was read first.
    Reordered(Record),
    /// The record was acked at one position and read at another.
    Moved { acked: Record, found: Record },
}

/// Returns all violations. `found` must be in the order in which the records were read.
pub fn find_violations(acked: &[Record], found: &[Record]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut positions = BTreeMap::new();
    let mut highest = BTreeMap::new();
    for record in found {
        if let Some(first) = positions.insert(record.number, *record) {
            violations.push(Violation::Duplicated { first, again: *record });
        } else if highest.get(&record.partition).is_some_and(|before| *before > record.number) {
            violations.push(Violation::Reordered(*record));
        } else {
            highest.insert(record.partition, record.number);
        }
    }
    for acked in acked {
        match positions.get(&acked.number) {
            None => violations.push(Violation::Lost(*acked)),
            Some(found) if !acked.matches(found) => violations.push(Violation::Moved { acked: *acked, found: *found }),
            Some(_) => {}
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn record(number: u64, partition: i32, offset: i64) -> Record {
        Record { number, partition, offset }
    }

    const GOOD: [Record; 4] = [record(0, 0, 0), record(1, 1, 0), record(2, 0, 1), record(3, 1, 1)];

    #[test]
    fn no_violations_if_every_acked_record_is_read_at_its_offset() {
        assert_eq!(find_violations(&GOOD, &GOOD), []);
        assert_eq!(
            find_violations(&GOOD[..2], &GOOD),
            [],
            "an unacked record may be read, because its ack may have been lost"
        );
        let by_partition = [GOOD[1], GOOD[3], GOOD[0], GOOD[2]];
        assert_eq!(find_violations(&GOOD, &by_partition), [], "partitions are not ordered relative to each other");
        assert_eq!(
            find_violations(&[record(2, 0, Record::UNKNOWN_OFFSET)], &GOOD),
            [],
            "an ack without an offset matches any offset"
        );
    }

    #[test]
    fn detects_every_kind_of_violation() {
        assert_eq!(find_violations(&GOOD, &GOOD[..3]), [Violation::Lost(GOOD[3])]);
        let again = record(2, 0, 2);
        let found = [GOOD[0], GOOD[1], GOOD[2], again, GOOD[3]];
        assert_eq!(
            find_violations(&GOOD, &found),
            [Violation::Duplicated { first: GOOD[2], again }, Violation::Moved { acked: GOOD[2], found: again }]
        );
        let found = [GOOD[2], GOOD[0], GOOD[1], GOOD[3]];
        assert_eq!(find_violations(&GOOD, &found), [Violation::Reordered(GOOD[0])]);
        let moved = record(3, 1, 2);
        let found = [GOOD[0], GOOD[1], GOOD[2], moved];
        assert_eq!(find_violations(&GOOD, &found), [Violation::Moved { acked: GOOD[3], found: moved }]);
        let wrong_partition = record(2, 1, Record::UNKNOWN_OFFSET);
        assert_eq!(
            find_violations(&[wrong_partition], &GOOD),
            [Violation::Moved { acked: wrong_partition, found: GOOD[2] }]
        );
    }
}
