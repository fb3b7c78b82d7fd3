//! What the tests of coordinators share: a log that can fail and be compacted, and runs by seed.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use bytes::Bytes;

use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::coordinator::{AppendError, CoordinatorLog, LogRecord};
use crate::record::TransactionMarker;

/// A log that can be told to fail.
pub struct Log {
    pub records: Vec<Logged>,
    pub fails: Option<AppendError>,
    /// So many more appends succeed before it fails.
    pub fails_after: usize,
    /// How often something was to be appended.
    pub attempts: usize,
    pub batch_bytes_max: usize,
}

impl Default for Log {
    /// A batch may hold what it may unless a topic says otherwise.
    fn default() -> Self {
        Self { records: Vec::new(), fails: None, fails_after: 0, attempts: 0, batch_bytes_max: 1_048_588 }
    }
}

/// A record in its place. Compaction leaves gaps.
#[derive(Clone, Debug)]
pub struct Logged {
    pub at: Offset,
    pub origin: Origin,
    pub record: LogRecord,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    Plain,
    Transaction(ProducerId),
    Marker(ProducerId, bool),
}

impl Log {
    fn push(&mut self, origin: Origin, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
        assert!(!records.is_empty(), "nothing was appended");
        self.attempts += 1;
        if let Some(error) = self.fails {
            self.fails_after = self.fails_after.checked_sub(1).ok_or(error)?;
        }
        let value_bytes = |record: &LogRecord| record.value.as_ref().map_or(0, Bytes::len);
        let bytes: usize = records.iter().map(|record| record.key.len() + value_bytes(record)).sum();
        if bytes > self.batch_bytes_max {
            return Err(AppendError::TooLarge);
        }
        for record in records {
            self.records.push(Logged { at: self.end(), origin, record });
        }
        Ok(Offset(self.end().0 - 1))
    }

    /// Where the next record will be.
    pub fn end(&self) -> Offset {
        self.records.last().map_or(Offset(0), |last| last.at.plus(1))
    }
}

impl CoordinatorLog for Log {
    fn append(&mut self, records: Vec<LogRecord>) -> Result<Offset, AppendError> {
        self.push(Origin::Plain, records)
    }

    fn append_unlimited(&mut self, record: LogRecord) -> Result<Offset, AppendError> {
        let limit = std::mem::replace(&mut self.batch_bytes_max, usize::MAX);
        let appended = self.append(vec![record]);
        self.batch_bytes_max = limit;
        appended
    }

    fn append_in_transaction(
        &mut self,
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

/// What compaction leaves of a log: up to the first open transaction, of each key the last record that counts, without
/// those that only delete. Markers stay.
pub fn compacted(records: &[Logged]) -> Vec<Logged> {
    let outcome = |it: &Logged| match it.origin {
        Origin::Plain | Origin::Marker(..) => Some(true),
        Origin::Transaction(producer) => records.iter().filter(|later| later.at > it.at).find_map(|later| {
            let Origin::Marker(of, is_commit) = later.origin else { return None };
            (of == producer).then_some(is_commit)
        }),
    };
    let outcomes: Vec<_> = records.iter().map(outcome).collect();
    let stable = outcomes.iter().position(Option::is_none).unwrap_or(records.len());
    let counts = |place: usize| !matches!(records[place].origin, Origin::Marker(..)) && outcomes[place] == Some(true);
    let last: BTreeMap<_, _> = (0..stable).filter(|at| counts(*at)).map(|at| (&records[at].record.key, at)).collect();
    let stays = |(place, it): &(usize, &Logged)| {
        let is_marker = matches!(it.origin, Origin::Marker(..));
        *place >= stable || is_marker || last.get(&it.record.key) == Some(place) && it.record.value.is_some()
    };
    records.iter().enumerate().filter(stays).map(|(_, it)| it.clone()).collect()
}

/// Numbers that look random, the same for each seed.
pub struct Dice(u64);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}

/// Runs a test for many seeds, and says which one has failed. `{name}_SEED=17` replays one, `{name}_SEEDS=5000` runs
/// more of them. The sum of what the runs give back tells whether they have got anywhere.
pub fn for_seeds(name: &str, usual: u64, run: impl Fn(u64) -> u64) -> u64 {
    let number = |key: String| std::env::var(key).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = match number(format!("{name}_SEED")) {
        Some(seed) => seed..seed + 1,
        None => 0..number(format!("{name}_SEEDS")).unwrap_or(usual),
    };
    let run = |seed| match catch_unwind(AssertUnwindSafe(|| run(seed))) {
        Ok(count) => count,
        Err(panic) => {
            eprintln!("{name}_SEED={seed} replays it");
            resume_unwind(panic);
        }
    };
    seeds.map(run).sum()
}
