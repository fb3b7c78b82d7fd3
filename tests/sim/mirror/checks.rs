//! Checks the guarantees of a mirror:
//!
//! - Every offset that neither side has compacted or deleted holds the source's batch, on every replica (I28).
//! - A `read_committed` consumer sees only what the source has committed (I29).
//! - A group offset is copied only after the records that it has passed, and after the results of processing them. The
//!   start of a log follows only after that (I30).
//! - After a forced promotion, every input has a result. After a planned one, it has exactly one, and no acknowledged
//!   record is missing (I31).
//! - Clients cannot write before the promotion, and no copied transaction stays open after it (I32). The only exception
//!   follows a recovery of the metadata (`doubtful.rs`).
//! - No partition stops unless its source has misbehaved (I33).
//! - A promoted partition copies nothing more (I34). After a reversal, the old primary copies all that follows (I35).
//!
//! The observed logs can lag behind the replicas. The checks that run during the faults therefore compare with `end`,
//! which is never too low, and the others run once the logs have been read completely.

use std::collections::BTreeMap;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex};
use dohle::config::internal_topics::SCHEMAS;
use dohle::metadata::Image;
use dohle::metadata::mirrors::MirrorPhase;
use dohle::record::{Batch, BatchHeader, EndTxnMarker, Record, TxnOutcome};

use super::clients::{Positions, Stage};
use super::doubtful::is_doubtful;
use super::observed_log::ObservedLog;
use super::{FRAGILE, Handover, INPUT, Mirroring, OUTPUT, STATE, partitions};

/// A record that a cluster has acknowledged.
#[derive(Debug)]
pub struct Acknowledgement {
    pub is_on_source: bool,
    pub topic: &'static str,
    pub index: PartitionIndex,
    pub offset: Offset,
    pub value: Option<Bytes>,
}

/// The writes, deletions and reads of the clients.
#[derive(Default)]
pub struct History {
    pub acknowledged: Vec<Acknowledgement>,
    /// For each partition, the highest offset in a DeleteRecords request to the source.
    deletions: BTreeMap<(String, PartitionIndex), Offset>,
    /// The records that `read_committed` consumers have seen on the mirror.
    reads: Vec<(&'static str, PartitionIndex, Record)>,
    /// The next offset of each such consumer.
    pub read_to: BTreeMap<(&'static str, PartitionIndex), Offset>,
}

impl History {
    pub fn on_deletion(&mut self, topic: &str, index: PartitionIndex, before: Offset) {
        let highest = self.deletions.entry((topic.to_owned(), index)).or_default();
        *highest = before.max(*highest);
    }

    pub fn on_read(&mut self, topic: &'static str, index: PartitionIndex, records: Vec<Record>, next: Offset) {
        self.reads.extend(records.into_iter().map(|record| (topic, index, record)));
        self.read_to.insert((topic, index), next);
    }

    pub fn forget_reads(&mut self, topic: &'static str, index: PartitionIndex) {
        self.reads.retain(|(name, partition, _)| (*name, *partition) != (topic, index));
        self.read_to.remove(&(topic, index));
    }

    /// Returns the number of records that the mirror has acknowledged in a topic.
    pub fn new_records(&self, topic: &str) -> usize {
        self.acknowledged.iter().filter(|it| !it.is_on_source && it.topic == topic).count()
    }
}

/// Returns the key of a stage's result, which names the input record.
pub fn encode_origin(index: PartitionIndex, offset: Offset) -> Bytes {
    format!("{index}:{offset}").into()
}

fn decode_origin(result: &Record) -> Option<(PartitionIndex, Offset)> {
    let (index, offset) = std::str::from_utf8(result.key.as_deref()?).ok()?.split_once(':')?;
    Some((PartitionIndex(index.parse().ok()?), Offset(offset.parse().ok()?)))
}

pub fn check_no_stop(image: &Image) -> Result<(), String> {
    for (_, link) in image.mirrors().topics().filter(|(_, link)| *link.source_name != *FRAGILE) {
        if let Some((index, stop)) = link.reported().find_map(|(index, progress)| Some((index, progress.stop?))) {
            return Err(format!("{}-{index} stopped, although its source is healthy: {stop:?}", link.source_name));
        }
    }
    Ok(())
}

/// Checks a write that the mirror has just acknowledged.
pub fn check_accepted_write(
    mirroring: &Mirroring,
    topic: &str,
    index: PartitionIndex,
    offset: Offset,
) -> Result<(), String> {
    let progress = mirroring.progress(topic, index).unwrap_or_default();
    if !progress.is_promoted {
        return Err(format!("a client wrote to {topic}-{index} at {offset} before the promotion: {progress:?}"));
    }
    Ok(())
}

/// Checks that the application would skip nothing if the mirror were promoted now, with the offset `copied`.
pub fn check_copied_offset(
    mirroring: &Mirroring,
    stage: Stage,
    index: PartitionIndex,
    copied: Offset,
) -> Result<(), String> {
    let subject = format!("the mirror has offset {copied} of {} in {}-{index}", stage.group, stage.input);
    let end = mirroring.mirror.log(stage.input, index).end;
    if end < copied {
        return Err(format!("{subject}, whose copy ends at {end}"));
    }
    for output in partitions() {
        let end = mirroring.mirror.log(stage.output, output).end;
        let original = mirroring.source.log(stage.output, output);
        for result in original.visible.values().filter(|result| result.committed_at >= end) {
            let (input, offset) = decode_origin(&result.record).expect("every result names its input");
            if input == index && offset < copied {
                return Err(format!(
                    "{subject}, but the result of offset {offset} is committed at {} of {}-{output}, whose copy ends \
                     at {end}",
                    result.committed_at, stage.output
                ));
            }
        }
    }
    Ok(())
}

/// Checks that the mirror has not deleted a record which the group would still read from the offset `copied`.
pub fn check_start(
    mirroring: &Mirroring,
    stage: Stage,
    index: PartitionIndex,
    start: Offset,
    copied: Offset,
) -> Result<(), String> {
    let log = mirroring.mirror.log(stage.input, index);
    match log.visible.range(copied..).next() {
        Some((offset, _)) if *offset < start => Err(format!(
            "the copy of {}-{index} starts at {start}, but {} has offset {copied} there and needs record {offset}",
            stage.input, stage.group
        )),
        _ => Ok(()),
    }
}

/// A partition that has been promoted.
pub struct PromotedPartition {
    pub topic: String,
    pub index: PartitionIndex,
    pub final_end: Offset,
    skipped_to: Offset,
}

/// Returns the promoted partitions, apart from those whose source may have misbehaved, and that of `_schemas`.
pub fn promoted_partitions(image: &Image) -> Vec<PromotedPartition> {
    let mut promoted = Vec::new();
    for topic in image.topics().iter_by_name().filter(|topic| *topic.name != *FRAGILE && *topic.name != *SCHEMAS.name) {
        let link = image.mirrors().topic(topic.id).filter(|link| link.phase == MirrorPhase::Promoted);
        let Some(link) = link else { continue };
        for (index, _) in topic.partitions() {
            let progress = link.progress(index);
            let final_end = progress.final_end.expect("a promoted partition has a final end");
            let skipped_to = progress.skipped_to;
            promoted.push(PromotedPartition { topic: topic.name.to_string(), index, final_end, skipped_to });
        }
    }
    promoted
}

/// Checks that the promotion has ended the copied transactions. A later timeout must not be needed for that.
pub fn check_nothing_open(mirroring: &Mirroring, promoted: &[PromotedPartition]) -> Result<(), String> {
    for partition @ PromotedPartition { topic, index, .. } in promoted {
        let producers = mirroring.mirror.leader(topic, *index).map(|leader| leader.active_producers());
        let mut open = producers.iter().flatten().filter(|producer| producer.current_txn_first_offset.0 >= 0);
        if let Some(open) = open.find(|producer| !is_doubtful(mirroring, partition, producer)) {
            return Err(format!("{topic}-{index} is promoted, but has an open transaction: {open:?}"));
        }
    }
    Ok(())
}

/// Runs the final checks. The first stage has processed the input up to `processed`, and the second all of its own.
pub fn check_all(mirroring: &Mirroring, promoted: &[PromotedPartition], processed: &Positions) {
    for partition in promoted {
        mirroring.check(check_copies(mirroring, partition));
        if mirroring.scenario.handover == Handover::OneTopicFirst {
            mirroring.check(check_copying_ended(mirroring, partition));
        }
        count_coverage(mirroring, partition);
    }
    mirroring.check(check_reads(mirroring));
    mirroring.check(check_acknowledged(mirroring));
    mirroring.check(check_results(mirroring, processed));
}

/// Compares the source with what the mirror has committed during the run, and with what each replica has now.
fn check_copies(mirroring: &Mirroring, partition: &PromotedPartition) -> Result<(), String> {
    let PromotedPartition { topic, index, final_end, skipped_to } = partition;
    let original = mirroring.source.log(topic, *index);
    let deleted = mirroring.history.borrow().deletions.get(&(topic.clone(), *index)).copied().unwrap_or_default();
    let compare = |copy: &ObservedLog, local_start: Offset| {
        // A follower may not have committed everything yet.
        let until = copy.next.min(*final_end);
        if topic == STATE {
            return compare_records(&original, copy, until);
        }
        if copy.start.max(*skipped_to) > deleted {
            return Err(format!(
                "it starts at {} and has skipped to {skipped_to}, but the source has all from {deleted} on",
                copy.start
            ));
        }
        compare_batches(&original, copy, deleted.max(local_start), until)
    };

    let subject = format!("{topic}-{index}, promoted at {final_end},");
    compare(&mirroring.mirror.log(topic, *index), Offset(0))
        .map_err(|reason| format!("{subject} is no copy: {reason}"))?;
    for (node, replica) in mirroring.mirror.replicas(topic, *index) {
        // The store has the earlier batches of a tiered topic.
        let local_start = replica.replay_range(None).log_start;
        compare(&ObservedLog::of(&replica), local_start)
            .map_err(|reason| format!("{subject} differs on node {node}: {reason}"))?;
    }
    Ok(())
}

/// Checks that no record of the source's writers follows the final end. Their keys start with the name of their site.
fn check_copying_ended(mirroring: &Mirroring, partition: &PromotedPartition) -> Result<(), String> {
    let PromotedPartition { topic, index, final_end, .. } = partition;
    let prefix = mirroring.source.name.as_bytes();
    let log = mirroring.mirror.log(topic, *index);
    let mut later = log.visible.range(*final_end..).map(|(_, visible)| &visible.record);
    match later.find(|record| record.key.as_deref().is_some_and(|key| key.starts_with(prefix))) {
        Some(record) => Err(format!("{topic}-{index} was promoted at {final_end}, but has copied {record:?}")),
        None => Ok(()),
    }
}

/// Compares what the old primary has from the final end on with what the new one has written there. It does so for what
/// has been committed during the run, and for what each replica has now. [`check_copies`] compares the earlier batches.
pub fn check_copies_after_swap(mirroring: &Mirroring, partition: &PromotedPartition) -> Result<(), String> {
    let PromotedPartition { topic, index, final_end, .. } = partition;
    let original = mirroring.mirror.log(topic, *index).since(*final_end);
    let compare = |log: &ObservedLog| {
        let copy = log.since(*final_end);
        if topic == STATE {
            return compare_records(&original, &copy, copy.next);
        }
        compare_batches(&original, &copy, *final_end, copy.next)
    };

    let subject = format!("the old primary's {topic}-{index}, demoted at {final_end},");
    compare(&mirroring.source.log(topic, *index)).map_err(|reason| format!("{subject} is no copy: {reason}"))?;
    for (node, replica) in mirroring.source.replicas(topic, *index) {
        compare(&ObservedLog::of(&replica)).map_err(|reason| format!("{subject} differs on node {node}: {reason}"))?;
    }
    mirroring.count("batches mirrored after reversals", original.batches.len());
    Ok(())
}

/// Compares the batches before `until`. Those before `deleted` may be missing, or replaced by ones without data (M4).
pub fn compare_batches(
    original: &ObservedLog,
    copy: &ObservedLog,
    deleted: Offset,
    until: Offset,
) -> Result<(), String> {
    for (offset, batch) in copy.batches.range(..until) {
        let is_abort = EndTxnMarker::from_batch(batch).is_some_and(|marker| marker.outcome == TxnOutcome::Abort);
        let fills_gap = batch.header().next_offset() <= deleted && (is_abort || batch.header().count == 0);
        let expected = original.batches.get(offset);
        if !fills_gap && !expected.is_some_and(|expected| is_same_batch(expected, batch)) {
            return Err(format!("it has\n{:?}, and the source has\n{:?}", batch.header(), expected.map(Batch::header)));
        }
    }
    let mut required = original.batches.range(..until).filter(|(offset, _)| **offset >= deleted);
    match required.find(|(offset, _)| !copy.batches.contains_key(*offset)) {
        Some((_, batch)) => Err(format!("it lacks {:?}", batch.header())),
        None => Ok(()),
    }
}

fn is_same_batch(original: &Batch, copy: &Batch) -> bool {
    let header = BatchHeader { leader_epoch: original.header().leader_epoch, ..*copy.header() };
    header == *original.header() && copy.parts()[1] == original.parts()[1]
}

/// Compares the records of a compacted partition before `until`. Either side may lack those that a later record with
/// the same key has replaced. The topic keeps its tombstones for longer than a run.
fn compare_records(original: &ObservedLog, copy: &ObservedLog, until: Offset) -> Result<(), String> {
    for (offset, copied) in copy.visible.range(..until) {
        if let Some(expected) = original.visible.get(offset).filter(|expected| expected.record != copied.record) {
            return Err(format!("it has\n{:?}, and the source has\n{:?}", copied.record, expected.record));
        }
    }
    let mut latest = BTreeMap::new();
    for visible in original.visible.values() {
        latest.insert(&visible.record.key, &visible.record);
    }
    match latest.into_values().find(|record| record.offset < until && !copy.visible.contains_key(&record.offset)) {
        Some(record) => Err(format!("it lacks the last record of a key: {record:?}")),
        None => Ok(()),
    }
}

fn final_end(mirroring: &Mirroring, topic: &str, index: PartitionIndex) -> Option<Offset> {
    mirroring.progress(topic, index)?.final_end
}

fn check_reads(mirroring: &Mirroring) -> Result<(), String> {
    for (topic, index, record) in &mirroring.history.borrow().reads {
        let is_copied = Some(record.offset) < final_end(mirroring, topic, *index);
        if is_copied && !mirroring.source.log(topic, *index).visible.contains_key(&record.offset) {
            return Err(format!(
                "a read_committed consumer of {topic}-{index} saw what the source has not committed: {record:?}"
            ));
        }
    }
    Ok(())
}

fn check_acknowledged(mirroring: &Mirroring) -> Result<(), String> {
    for acknowledgement in &mirroring.history.borrow().acknowledged {
        let Acknowledgement { is_on_source, topic, index, offset, value } = acknowledgement;
        let final_end = final_end(mirroring, topic, *index);
        let is_copied = Some(*offset) < final_end;
        if *is_on_source {
            if !is_copied && !mirroring.is_forced() {
                return Err(format!("a planned promotion at {final_end:?} lost {acknowledgement:?}"));
            }
            continue;
        }
        // A new producer that is mistaken for a copied one gets the offset of an old batch.
        let log = mirroring.mirror.log(topic, *index);
        let is_stored = *topic == STATE || log.visible.get(offset).is_some_and(|found| found.record.value == *value);
        if is_copied || !is_stored {
            return Err(format!("the mirror, promoted at {final_end:?}, has not stored {acknowledgement:?}"));
        }
    }
    Ok(())
}

/// Counts how often each input has passed through both stages, as a `read_committed` consumer of the mirror sees it.
fn check_results(mirroring: &Mirroring, processed: &Positions) -> Result<(), String> {
    let history = mirroring.history.borrow();
    let mut results: BTreeMap<Option<Bytes>, Vec<(i32, i64)>> = BTreeMap::new();
    for (_, index, record) in history.reads.iter().filter(|(topic, ..)| *topic == OUTPUT) {
        results.entry(record.value.clone()).or_default().push((index.0, record.offset.0));
    }
    for (index, end) in processed {
        for (offset, input) in mirroring.mirror.log(INPUT, *index).visible.range(..*end) {
            let value = &input.record.value;
            let found = results.get(value).map(Vec::as_slice).unwrap_or_default();
            if found.is_empty() || found.len() > 1 && !mirroring.is_forced() {
                return Err(format!(
                    "the input {value:?} at {offset} of {INPUT}-{index} has {} results, at the partitions and offsets \
                     {found:?} of {OUTPUT}; {:?}",
                    found.len(),
                    mirroring.plan
                ));
            }
            mirroring.count("mirror inputs", 1);
            mirroring.count("repeated mirror inputs", found.len() - 1);
        }
    }
    Ok(())
}

fn count_coverage(mirroring: &Mirroring, partition: &PromotedPartition) {
    let log = mirroring.mirror.log(&partition.topic, partition.index);
    mirroring.count("mirrored batches", log.batches.range(..partition.final_end).count());
    mirroring.count("mirrored start offsets", usize::from(log.start > partition.skipped_to));
    mirroring.count("mirrored deletion gaps", usize::from(partition.skipped_to > Offset(0)));

    let is_abort = log.batches.get(&partition.final_end).is_some_and(|batch| batch.header().attributes.is_control());
    mirroring.count("aborts by mirror promotions", usize::from(is_abort));

    let copied_records = log.visible.range(..partition.final_end).count();
    let has_gaps = partition.topic == STATE && (copied_records as i64) < partition.final_end.0;
    mirroring.count("mirrored compaction gaps", usize::from(has_gaps));
}
