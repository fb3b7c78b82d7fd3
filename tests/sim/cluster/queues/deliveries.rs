//! Checks what the members of a share group, and the consumers on followers, have seen:
//!
//! - Within a leader epoch, no member gets a record while another one holds its lock, and no lock ends early.
//! - A record is not delivered again after its acceptance or rejection was confirmed.
//! - A record of an aborted transaction is never delivered.
//! - Every record finishes: a member may have accepted it, or it has a dead letter. The start offsets reach the ends.
//! - A follower serves only records below a high watermark.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dohle::base::ids::{NodeId, Offset, PartitionIndex};
use dohle::client::{Acknowledgement, ShareDelivery};
use dohle::record::Record;

use crate::cluster::TOPIC;
use crate::cluster::groups::Positions;
use crate::cluster::transactions::{OUTPUT, STATE_PREFIX};

type Partition = (&'static str, PartitionIndex);

/// A ShareFetch request that returned records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetch {
    pub node: NodeId,
    pub sent_at: Duration,
    pub received_at: Duration,
}

/// The result of an acknowledgement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Confirmed,
    /// The session was open, but did not hold the locks.
    NotLocked,
    /// The session had ended.
    NotSent,
    Unknown,
}

#[derive(Default, Debug)]
struct RecordHistory {
    fetches: Vec<Fetch>,
    may_be_accepted: bool,
    /// The time at which an acceptance or a rejection was first confirmed.
    finished_at: Option<Duration>,
    has_dead_letter: bool,
}

#[derive(Default)]
pub struct DeliveryChecker {
    records: BTreeMap<(Partition, i64), RecordHistory>,
    /// The delivered records of `OUTPUT` that compaction cannot remove.
    delivered_results: BTreeSet<(PartitionIndex, Offset)>,
    starts: BTreeMap<Partition, i64>,
    /// The offsets that consumers have read up to, and that have not been compared with the high watermarks yet.
    pub unchecked_reads: Vec<(PartitionIndex, Offset)>,
    pub counts: BTreeMap<&'static str, u64>,
}

fn topic_named(name: &str) -> &'static str {
    if name == TOPIC { TOPIC } else { OUTPUT }
}

impl DeliveryChecker {
    fn count(&mut self, name: &'static str, is_counted: bool) {
        *self.counts.entry(name).or_default() += u64::from(is_counted);
    }

    pub fn on_delivery(&mut self, topic: &'static str, it: &mut ShareDelivery, fetch: Fetch) -> Result<(), String> {
        let index = it.partition;
        while let Some(consumed) = it.next_record().map_err(|error| error.to_string())? {
            if topic == OUTPUT && !consumed.record.key.is_some_and(|key| key.starts_with(STATE_PREFIX.as_bytes())) {
                self.delivered_results.insert((index, consumed.record.offset));
            }
        }
        for offset in it.ranges.iter().flat_map(|range| range.first_offset..=range.last_offset) {
            let history = self.records.entry(((topic, index), offset)).or_default();
            if history.finished_at.is_some_and(|at| at < fetch.sent_at) {
                return Err(format!("{topic}-{index}:{offset} was delivered after it was finished: {history:?}"));
            }
            history.fetches.push(fetch);
            let is_again = history.fetches.len() > 1;
            self.count("redeliveries", is_again);
        }
        Ok(())
    }

    /// Checks locks that cannot have expired, and that were taken and acknowledged in the same leader epoch.
    pub fn check_exclusive(
        &self,
        (topic, index): Partition,
        acknowledged: &[(i64, Acknowledgement)],
        (fetch, held_until): (Fetch, Duration),
        outcome: Outcome,
    ) -> Result<(), String> {
        let overlaps =
            |it: &&Fetch| it.node == fetch.node && it.sent_at > fetch.received_at && it.received_at < held_until;
        for (offset, _) in acknowledged.iter().filter(|_| matches!(outcome, Outcome::Confirmed | Outcome::NotLocked)) {
            let history = self.records.get(&((topic, index), *offset));
            if let Some(other) = history.and_then(|it| it.fetches.iter().find(overlaps)) {
                return Err(format!("{topic}-{index}:{offset} was locked by both {fetch:?} and {other:?}"));
            }
        }
        Ok(())
    }

    pub fn on_acknowledged(&mut self, of: Partition, kinds: &[(i64, Acknowledgement)], outcome: Outcome, at: Duration) {
        for (offset, kind) in kinds.iter().filter(|(_, kind)| *kind != Acknowledgement::Release) {
            let (history, is_accept) =
                (self.records.entry((of, *offset)).or_default(), *kind == Acknowledgement::Accept);
            history.may_be_accepted |= is_accept && matches!(outcome, Outcome::Confirmed | Outcome::Unknown);
            history.finished_at = history.finished_at.or((outcome == Outcome::Confirmed).then_some(at));
            self.count("accepted records", is_accept && outcome == Outcome::Confirmed);
        }
    }

    pub fn on_dead_letter(&mut self, record: &Record) {
        let header = |name: &str| {
            let found = record.headers.clone().find(|it| it.key == format!("__dlq.errors.{name}").as_bytes());
            String::from_utf8_lossy(&found.and_then(|it| it.value).expect("a header is missing")).into_owned()
        };
        let index = PartitionIndex(header("partition").parse().expect("the partition should be a number"));
        let offset = header("offset").parse().expect("the offset should be a number");
        self.records.entry(((topic_named(&header("topic")), index), offset)).or_default().has_dead_letter = true;
        self.count("dead letters", true);
    }

    pub fn on_start_offset(&mut self, topic: &str, index: PartitionIndex, start: i64) {
        self.starts.insert((topic_named(topic), index), start);
    }

    pub fn on_replica_read(&mut self, index: PartitionIndex, next: Offset, leader: Option<NodeId>, node: NodeId) {
        self.unchecked_reads.push((index, next));
        self.count("follower reads", leader.is_some_and(|leader| leader != node));
    }

    /// Returns what keeps the group from being finished. `results` are the committed records of `OUTPUT` that
    /// compaction cannot remove.
    pub fn convergence_blocker(
        &self,
        [inputs, outputs]: [&Positions; 2],
        results: &BTreeSet<(PartitionIndex, Offset)>,
    ) -> Option<String> {
        for (topic, ends) in [(TOPIC, inputs), (OUTPUT, outputs)] {
            for (index, end) in ends {
                let start = self.starts.get(&(topic, *index));
                if start != Some(&end.0) {
                    return Some(format!("the share group starts {topic}-{index} at {start:?}, not at its end {end}"));
                }
            }
        }
        if let Some((index, offset)) = self.delivered_results.difference(results).next() {
            return Some(format!("{OUTPUT}-{index}:{offset} was delivered but is not committed"));
        }
        let records = inputs.iter().flat_map(|(index, end)| (0..end.0).map(|offset| ((TOPIC, *index), offset)));
        let mut records = records.chain(results.iter().map(|(index, offset)| ((OUTPUT, *index), offset.0)));
        let lost =
            records.find(|key| !self.records.get(key).is_some_and(|it| it.may_be_accepted || it.has_dead_letter))?;
        Some(format!(
            "{lost:?} is finished, but was not accepted and has no dead letter: {:?}",
            self.records.get(&lost)
        ))
    }
}
