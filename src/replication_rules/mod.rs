//! The replication protocol: when a leader may acknowledge records, and what a follower may append or truncate.
//!
//! ```text
//!     log start        last stable     high watermark          log end
//!         │                 │                 │                   │
//!  ░░░░░░░├─────────────────┼─────────────────┼───────────────────┤
//! deleted │  read_committed │ read_uncommitted│ appended, but not │ next append
//!         │  may read       │ may read        │ committed         │
//! ```
//!
//! * The *log end* is the offset of the next record. The *high watermark* is the offset that every electable replica is
//!   known to have reached. Records below it are committed, which is what `acks=all` waits for. The *last stable
//!   offset* is the high watermark or, if lower, the start of the first transaction without a committed marker.
//! * Leaders are elected from the *in-sync replicas* (ISR). Only the controller changes the ISR. The leader proposes
//!   changes, which are checked against the partition epoch. The *maximal ISR* is the committed ISR plus the replicas
//!   named in proposals whose outcome is still unknown.
//! * A follower replicates over a *stream*. It sends an `OpenRequest`, the two logs are compared once, and then the
//!   leader pushes records and the follower acknowledges them. Messages from an older stream are ignored.
//! * An *unclean election* picks a leader that may lack committed records, because no other replica is left or an
//!   operator requested it. The partition is then RECOVERING until the first follower joins. Replicas that have the
//!   lost records may return much later, under another leader, so metadata keeps the latest unclean epoch permanently.
//!
//! # Rules
//!
//! The **leader** guarantees that it acknowledges an `acks=all` record only once it is committed (R7), and that a
//! replica joining the ISR has every committed record (R8). The **follower** guarantees that its log matches its
//! leader's up to its last acknowledgement (R2, R4), and that it keeps records it knows to be committed (R3).
//!
//! * **R1.** The leader rejects an `OpenRequest` whose leader epoch differs from its own (`leader.rs`).
//! * **R2.** The logs are compared by the epoch of the follower's last record. If they diverge, the follower truncates
//!   to the first offset at which they may differ. An empty log cannot be compared, so after an unclean election it
//!   restarts at the leader's log start before it joins the ISR (`leader.rs`, `follower.rs`).
//! * **R3.** A follower never truncates a diverged log below its own high watermark; it stops and keeps its data
//!   instead. The exception is an unclean election after its log last matched a leader's: it then truncates whatever
//!   the leader lacks, committed or not, and rejoins (`follower.rs`).
//! * **R4.** A follower appends data only if it is from the current leader epoch, arrives on the current stream and
//!   starts exactly at the log end (`follower.rs`).
//! * **R5.** A follower raises its high watermark to the minimum of the leader's and its own log end (`follower.rs`).
//! * **R6.** The leader accepts acknowledgements only on a follower's current stream of this leader epoch
//!   (`leader.rs`).
//! * **R7.** The high watermark advances to the lowest log end (flushed end, under `fsync`) among the maximal ISR and
//!   the followers about to join it, and only while the ISR is at least the effective min ISR (`leader.rs`, `isr.rs`).
//! * **R8.** A follower joins the ISR only if it is in sync, has a stream under its current, active broker
//!   registration, and has reached both the high watermark and the start of the leader epoch. A replica that a
//!   reassignment is adding must also flush those records first (`isr.rs`).
//! * **R9.** The leader proposes to remove a follower from the ISR if it is behind and has not caught up within
//!   `replica.lag.time.max.ms`, or within a shorter limit if its disk is full (`isr.rs`).
//! * **R10.** At most one ISR proposal is in flight, and each attempt is rebuilt from the current state (`leader.rs`).
//! * **R11.** A change to the ISR alone keeps the leader epoch and closes no stream (`leader.rs`).
//! * **R12.** The controller fences brokers and removes them from the ISR. The leader takes that ISR as given
//!   (`controller/nodes.rs`).
//! * **R13.** A follower serves consumers only below its high watermark, and only while it is in the ISR and its log
//!   is known to match the leader's (`follower.rs`, `partition/read/fetch.rs`).
//! * **R14.** A new leader starts at the last high watermark it knew, and reports no latest offset until that reaches
//!   the start of its epoch. Producer sequences survive a change of leader (`leader.rs`, `producers.rs`).
//! * **R15.** Followers report how far they have compacted their logs, and the leader sends them the minimum of all
//!   replicas. Tombstones and transaction markers expire only below that offset (`leader.rs`, `log/compaction/`).
//! * **R16.** Each log remembers the highest such offset, and a follower saves its leader's before it copies records
//!   below it. In each new leader epoch, a follower outside the ISR whose log ends before the leader's offset copies
//!   the whole log again, because it may no longer get the tombstones and markers that cancel its records. Such a log
//!   comes from a backup, a repaired disk, an earlier assignment or an interrupted copy. It is kept while the
//!   leader knows that its own log is damaged (`follower.rs`).
//!
//! # Usage
//!
//! `Leader` and `Follower` are pure state machines, without IO, clock or randomness. The caller (`partition/`)
//! passes in events, executes the resulting effects and reports back, under one short lock around the state machine and
//! the log. It owns and reuses the effect list, so produce requests and acknowledgements allocate nothing.
//!
//! An `acks=all` produce calls `Leader::may_append` and `Producers::check`, appends to the log, then calls
//! `Producers::record`, `Leader::on_appended` and `ProduceWaiters::wait`. An acknowledgement calls `Leader::on_ack`
//! and, if the high watermark advances, `ProduceWaiters::on_high_watermark`. The caller must:
//!
//! * Report an append only after the write has returned, so that no acknowledged data is still in user space.
//! * Ignore metadata older than this broker's registration. It may name this broker the leader of an epoch whose
//!   records the broker has since lost.
//! * Report an outcome for every proposal, even if it timed out.
//! * Pass the ISR and min ISR from the same metadata version, and a proposal's outcome only after the metadata in which
//!   it was decided. The controller uses the min ISR of that version to decide if a removed replica stays electable.
//! * Provide an epoch cache that meets the contract of [`EpochLookup`].

pub mod effect;
pub mod isr;

pub mod leader;

pub mod follower;

pub(crate) mod markers;
pub mod producers;
pub mod verifications;
pub mod waiters;

#[cfg(test)]
mod tests;

use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::mutants::Mutant;

/// The offsets of one replica's log that a follower reports to its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogOffsets {
    pub log_start: Offset,
    pub end: Offset,
    pub flushed_end: Offset,
    /// The offset up to which the log has been compacted.
    pub cleaned_to: Offset,
}

impl LogOffsets {
    /// Returns the offsets of a log that has not been compacted.
    pub fn new(log_start: Offset, end: Offset, flushed_end: Offset) -> Self {
        Self { log_start, end, flushed_end, cleaned_to: Offset(0) }
    }

    /// Keeps the higher of each offset from two reports about one log, because reports may arrive out of order.
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            log_start: self.log_start.max(other.log_start),
            end: self.end.max(other.end),
            flushed_end: self.flushed_end.max(other.flushed_end),
            cleaned_to: self.cleaned_to.max(other.cleaned_to),
        }
    }
}

/// The durability guarantee for acknowledged records. The `interval` and `replicated` modes differ only in how often
/// the log is flushed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// Every in-sync replica has written the records.
    Replicated,
    /// Every in-sync replica has written the records, and flushes its log periodically.
    Interval,
    /// Every in-sync replica has flushed the records.
    Fsync,
}

impl Durability {
    /// Returns the offset up to which a log counts towards the high watermark.
    pub(crate) fn durable_end(self, end: Offset, flushed_end: Offset) -> Offset {
        match self {
            Self::Replicated | Self::Interval => end,
            Self::Fsync if Mutant::UnflushedCounted.is_enabled() => end,
            Self::Fsync => flushed_end.min(end),
        }
    }
}

/// The id of a follower's replication stream for one partition, unique within a broker process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct StreamId(pub u64);

/// Read access to a log's leader epochs. Truncating the log must drop every epoch that starts at or after the new end.
///
/// ```text
///   epoch      1           2     4
///   offset     0 ········· 10 ·· 15 ········ 21 = log end
///   epoch 1 ends at 10, epochs 2 and 3 end at 15, and epoch 4 ends at 21
/// ```
pub trait EpochLookup {
    /// Returns the largest known epoch at or below `epoch`, and its end: the next epoch's start, or else the log end.
    ///
    /// Epochs without records must be included, or a follower that has such an epoch could get the wrong end offset.
    fn end_offset_for(&self, epoch: LeaderEpoch) -> Option<EpochEnd>;

    /// Returns the epoch of the log's last record, or `None` if the log is empty.
    ///
    /// Epochs without records must be skipped. Otherwise a follower that truncated to the start of its last epoch would
    /// repeat the same divergence exchange with its leader forever.
    fn last_epoch(&self) -> Option<LeaderEpoch>;

    /// Returns the offset below which compaction may have removed superseded records.
    fn compacted_to(&self) -> Offset;

    /// Returns the offset below which tombstones and transaction markers may have expired. See replication rule R16.
    fn expired_to(&self) -> Offset;
}

/// A leader epoch and the first offset after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochEnd {
    pub epoch: LeaderEpoch,
    pub end: Offset,
}
