//! Fixtures for coordinator tests: an in-memory log with fault injection and compaction, and a seeded test runner.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use bytes::Bytes;

use crate::base::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use crate::base::ledger::Owner;
use crate::coordinator::{AppendError, CoordinatorLog, LogRecord};
use crate::record::TransactionMarker;

/// An in-memory coordinator log whose appends can be made to fail.
pub struct TestLog {
    pub records: Vec<LogEntry>,
    pub error: Option<AppendError>,
    /// The number of appends that still succeed before appends start to fail with a simulated error.
    pub fail_after: usize,
    /// The number of attempted appends, including failed ones.
    pub attempts: usize,
    pub max_batch_bytes: usize,
    pub unclean_epoch: Option<LeaderEpoch>,
    /// The arguments of the calls of `count_towards_rate`.
    pub counted: Vec<(Owner, usize)>,
}

impl Default for TestLog {
    /// Creates an empty log with Kafka's default `max.message.bytes`.
    fn default() -> Self {
        Self {
            records: Vec::new(),
            error: None,
            fail_after: 0,
            attempts: 0,
            max_batch_bytes: 1_048_588,
            unclean_epoch: None,
            counted: Vec::new(),
        }
    }
}

/// A record with its log offset. Compaction leaves gaps between offsets.
#[derive(Clone, Debug)]
pub struct LogEntry {
    pub offset: Offset,
    pub origin: Origin,
    pub record: LogRecord,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    Plain,
    Transaction(ProducerId),
    Marker(ProducerId, bool),
}

impl TestLog {
    fn push(&mut self, origin: Origin, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
        assert!(!records.is_empty(), "appended an empty batch");
        self.attempts += 1;
        if let Some(error) = self.error {
            self.fail_after = self.fail_after.checked_sub(1).ok_or(error)?;
        }
        let value_bytes = |record: &LogRecord| record.value.as_ref().map_or(0, Bytes::len);
        let bytes: usize = records.iter().map(|record| record.key.len() + value_bytes(record)).sum();
        if bytes > self.max_batch_bytes {
            return Err(AppendError::TooLarge);
        }
        for record in records {
            self.records.push(LogEntry { offset: self.end(), origin, record });
        }
        Ok(Offset(self.end().0 - 1))
    }

    /// Returns the offset of the next record.
    pub fn end(&self) -> Offset {
        self.records.last().map_or(Offset(0), |last| last.offset.plus(1))
    }
}

impl CoordinatorLog for TestLog {
    fn unclean_epoch(&self) -> Option<LeaderEpoch> {
        self.unclean_epoch
    }

    fn count_towards_rate(&mut self, owner: &Owner, bytes: usize) {
        self.counted.push((owner.clone(), bytes));
    }

    fn max_batch_bytes(&self) -> usize {
        self.max_batch_bytes
    }

    fn append(&mut self, _owner: &Owner, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
        self.push(Origin::Plain, records)
    }

    fn append_unlimited(&mut self, owner: &Owner, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
        let limit = std::mem::replace(&mut self.max_batch_bytes, usize::MAX);
        let appended = self.append(owner, records);
        self.max_batch_bytes = limit;
        appended
    }

    fn append_in_transaction(
        &mut self,
        _owner: &Owner,
        producer: ProducerId,
        _epoch: ProducerEpoch,
        records: Vec<LogRecord>,
    ) -> Result<Offset, AppendError> {
        self.push(Origin::Transaction(producer), records)
    }

    fn append_marker(&mut self, marker: &TransactionMarker) -> Result<Offset, AppendError> {
        let record = LogRecord { key: Bytes::new(), value: None };
        self.push(Origin::Marker(marker.producer, marker.is_commit), vec![record])
    }
}

/// Simulates log compaction up to the first open transaction. Keeps all transaction markers. Also keeps the latest
/// committed record of each key, unless that record is a tombstone.
pub fn compact(records: &[LogEntry]) -> Vec<LogEntry> {
    let outcome = |entry: &LogEntry| match entry.origin {
        Origin::Plain | Origin::Marker(..) => Some(true),
        Origin::Transaction(producer) => records.iter().filter(|later| later.offset > entry.offset).find_map(|later| {
            let Origin::Marker(owner, is_commit) = later.origin else { return None };
            (owner == producer).then_some(is_commit)
        }),
    };
    let outcomes: Vec<_> = records.iter().map(outcome).collect();
    let stable = outcomes.iter().position(Option::is_none).unwrap_or(records.len());
    let is_committed =
        |index: usize| !matches!(records[index].origin, Origin::Marker(..)) && outcomes[index] == Some(true);
    let last: BTreeMap<_, _> = (0..stable).filter(|i| is_committed(*i)).map(|i| (&records[i].record.key, i)).collect();
    let is_kept = |(index, it): &(usize, &LogEntry)| {
        let is_marker = matches!(it.origin, Origin::Marker(..));
        *index >= stable || is_marker || last.get(&it.record.key) == Some(index) && it.record.value.is_some()
    };
    records.iter().enumerate().filter(is_kept).map(|(_, it)| it.clone()).collect()
}

/// Runs a test with many seeds and prints any failing seed. Set `{name}_SEED` to replay one seed, or `{name}_SEEDS` to
/// choose the number of seeds. Returns the sum of the counts that `run` returns.
pub fn for_seeds(name: &str, default_count: u64, run: impl Fn(u64) -> u64) -> u64 {
    let number = |key: String| std::env::var(key).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = match number(format!("{name}_SEED")) {
        Some(seed) => seed..seed + 1,
        None => 0..number(format!("{name}_SEEDS")).unwrap_or(default_count),
    };
    let run = |seed| match catch_unwind(AssertUnwindSafe(|| run(seed))) {
        Ok(count) => count,
        Err(panic) => {
            eprintln!("rerun with {name}_SEED={seed} to reproduce this failure");
            resume_unwind(panic);
        }
    };
    seeds.map(run).sum()
}
