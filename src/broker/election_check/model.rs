//! The parameters of a search, its steps, and the violations that it can find.

use crate::replication_rules::Durability;

/// The usual replication factor. Each further replica would multiply the number of states.
pub(super) const REPLICAS: usize = 3;

/// The usual `min.insync.replicas` for three replicas, with which one replica may fail.
pub(super) const MIN_ISR: usize = 2;

/// How often each kind of step may occur on one path. The steps that are not listed are unlimited.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub appends: u8,
    /// Without `fsync`, flushes add no outcome, because a crash may already keep any part of the unflushed records.
    pub flushes: u8,
    /// The times that the leader removes the followers that lag.
    pub lags: u8,
    /// Clean stops and crashes. This bound affects the number of states the most.
    pub stops: u8,
    /// The stops that lose a tail or the whole log.
    pub losses: u8,
}

/// The settings that stay the same throughout a search.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub durability: Durability,
    /// Whether brokers have the defect of calling a log intact after a crash that left no evidence of loss.
    pub trusts_page_cache: bool,
}

/// An event. A number is a position in the partition's replica list.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Append,
    /// A follower either truncates its diverged log, or copies the records that it lacks.
    Replicate(usize),
    Flush(usize),
    /// So much time passes that the leader proposes to remove the followers that are behind.
    Lag,
    /// The controller decides on the leader's ISR proposal.
    ChangeIsr,
    ElectPreferred,
    Stop(usize),
    /// The controller notices that a broker has stopped.
    Fence(usize),
    /// A broker registers, reports and becomes active.
    Start(usize, Outage),
}

/// The fault that a broker suffered while it was stopped.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outage {
    Clean,
    /// The log keeps its first `kept` records. `has_evidence` is set if the broker sees a sign such as a reboot.
    Crash {
        kept: usize,
        has_evidence: bool,
    },
    Wipe,
}

/// A property that does not hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Violation {
    IntactLeaderLacksRecords,
    RecordsLostTooEasily,
    NoLeader,
    /// A follower stopped replicating, because it was asked to truncate committed records.
    FollowerFaulted,
}
