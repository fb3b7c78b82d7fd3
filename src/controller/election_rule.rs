//! The rule that elects a leader for a partition whose ISR is empty.
//!
//! The same rule serves a crash of all replicas, a power loss, a restored topic and a recovery of the metadata. It uses
//! only two kinds of facts. The ELR names the replicas that have received every committed record. Each replica's report
//! states where its log ends, and whether it may have lost records since. The first step that applies decides:
//!
//! 1. An ELR member with an intact log leads. It has every committed record.
//! 2. If as many ELR members as the min ISR have logs that show no sign of loss, the most complete log leads. A record
//!    is then lost only if that many replicas lost it, which is the limit of what `acks=all` promises.
//! 3. If an operator allows an unclean election, the most complete log among the running replicas leads.
//! 4. Once all replicas have reported, the most complete log leads, because waiting cannot produce a better one.
//!
//! Step 4 does not apply if every ELR member has lost its whole log. A volume may only be unmounted, and a leader
//! without those records would hand out their offsets again.
//!
//! After a recovery of the metadata, the ELR may be older than the logs, so steps 1 and 2 do not apply.

use crate::base::ids::{LogEnd, LogState};
use crate::metadata::partitions::ReplicaSet;

/// What the controller knows about one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Replica {
    /// The node is not active, or the replica is offline.
    Down,
    /// The node is active, and its report will arrive shortly.
    Silent,
    Reported {
        state: LogState,
        end: Option<LogEnd>,
    },
    /// An operator has removed the node from the cluster, so its log counts as missing.
    Removed,
}

/// Whether a replica that may lack committed records can be elected while others are away.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unclean {
    Disabled,
    /// The topic sets `unclean.leader.election.enable`.
    Enabled,
    /// An operator has requested this election.
    Requested,
}

/// The input of the rule.
pub(super) struct Contest<'a> {
    /// The replicas, in the order of the partition's replica list.
    pub replicas: &'a [Replica],
    pub elr: ReplicaSet,
    pub min_isr: usize,
    pub unclean: Unclean,
    /// Whether records may have been committed that the ELR members never received.
    pub is_elr_outdated: bool,
    /// Whether a broker that is down, or a disk that has failed, may hold a replica that the metadata does not list.
    pub may_lack_replicas: bool,
}

/// The result of the rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Any of the replicas in `best` may lead. Their logs end at the same place.
    Elect { best: ReplicaSet, basis: Basis },
    /// There is no leader yet. `awaited` holds the replicas that `reason` is about.
    Wait { reason: WaitReason, awaited: ReplicaSet },
}

/// The reason to believe that a new leader has every committed record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Basis {
    /// Its log is intact (step 1).
    Intact,
    /// It is the most complete of enough logs that show no sign of loss (step 2).
    Compared,
    /// There is none (steps 3 and 4).
    Unclean,
}

/// The reason why no leader can be elected yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitReason {
    /// Running replicas have not reported their logs yet.
    Reports,
    /// Replicas are down or unreadable, and may have records that the others lack.
    AbsentReplicas,
    /// After a recovery of the metadata, brokers or disks are away that may hold replicas which it does not list.
    AbsentBrokers,
    /// Every ELR member has lost its log. Only an unclean election, or the return of a log, ends the wait.
    LogsMissing,
}

/// Applies the rule.
pub(super) fn evaluate(contest: &Contest<'_>) -> Verdict {
    let wait = |reason, awaited| Verdict::Wait { reason, awaited };
    let silent = contest.select(|replica| replica == Replica::Silent);
    let trusted = if contest.is_elr_outdated { ReplicaSet::EMPTY } else { contest.elr };

    // Step 1. Nothing has been committed since an ELR member left the ISR, so any intact one would be safe, and
    // replicas that are down need not return. Waiting for the other running members keeps more of the uncommitted
    // records.
    let intact = trusted.and(contest.in_state(LogState::Intact));
    if !intact.is_empty() && trusted.and(silent).is_empty() {
        return contest.elect(intact, Basis::Intact);
    }

    // The remaining steps compare logs, so first wait for those that are still expected. After a recovery of the
    // metadata, the best log may be on a broker that is not listed as a replica. Only an operator's request gives that
    // log up.
    if contest.may_lack_replicas && contest.unclean != Unclean::Requested {
        return wait(WaitReason::AbsentBrokers, ReplicaSet::EMPTY);
    }

    // A running replica reports soon, and may have the best log. Even an unclean election waits for it.
    if !silent.is_empty() {
        return wait(WaitReason::Reports, silent);
    }

    // Step 2. Every ELR member received every committed record, so a record survives unless all the `plausible` members
    // lost it. Their number only decides whether it is safe to elect now. Every usable log is compared.
    let candidates = contest.select(can_lead);
    let plausible = trusted.and(contest.in_state(LogState::MaybeTruncated));
    if plausible.len() >= contest.min_isr {
        return contest.elect(candidates, Basis::Compared);
    }

    // Step 3. No log is known to be complete. An operator can prefer availability to the records that only the absent
    // replicas may have.
    let is_allowed = match contest.unclean {
        Unclean::Disabled => false,
        // After a recovery, the log may be on a broker that the metadata has forgotten and that has yet to register.
        Unclean::Enabled => !(contest.is_elr_outdated && candidates.is_subset_of(contest.in_state(LogState::Missing))),
        Unclean::Requested => true,
    };
    if is_allowed && !candidates.is_empty() {
        return contest.elect(candidates, Basis::Unclean);
    }

    // Step 4. A replica that is down or unreadable may still have every committed record. If another one were elected
    // now, it would have to truncate them when it returns.
    let absent = contest.select(|replica| replica == Replica::Down).with(contest.in_state(LogState::Unreadable));
    if !absent.is_empty() {
        return wait(WaitReason::AbsentReplicas, absent);
    }

    // A log that looks lost may be on a volume that is only unmounted. If that can be true of the whole ELR, keep
    // waiting, or the new leader would hand out the offsets of committed records again.
    let missing = contest.select(|replica| replica == Replica::Removed).with(contest.in_state(LogState::Missing));
    if contest.elr.is_subset_of(missing) {
        return wait(WaitReason::LogsMissing, contest.elr);
    }

    // All replicas have reported. The best log may lack committed records, but there is nothing left to wait for.
    contest.elect(candidates, Basis::Unclean)
}

/// Returns whether a replica has an open log, or can start an empty one without hiding records on an unreadable disk.
fn can_lead(replica: Replica) -> bool {
    matches!(replica, Replica::Reported { end: Some(_), .. } | Replica::Reported { state: LogState::Missing, .. })
}

impl Contest<'_> {
    fn select(&self, filter: impl Fn(Replica) -> bool) -> ReplicaSet {
        let matching = self.replicas.iter().enumerate().filter(|(_, replica)| filter(**replica));
        matching.fold(ReplicaSet::EMPTY, |set, (position, _)| set.with(ReplicaSet::at(position)))
    }

    fn in_state(&self, wanted: LogState) -> ReplicaSet {
        self.select(|replica| matches!(replica, Replica::Reported { state, .. } if state == wanted))
    }

    /// Elects those of `candidates` that have the most complete log.
    fn elect(&self, candidates: ReplicaSet, basis: Basis) -> Verdict {
        // `LogEnd` compares epochs before offsets. A longer log from an older epoch can end with records that were
        // never committed, while the newest epoch's leader had every committed record.
        let end_of = |replica: Replica| if let Replica::Reported { end, .. } = replica { end } else { None };
        let eligible = self.replicas.iter().enumerate().filter(|(position, _)| candidates.contains(*position));
        let greatest = eligible.map(|(_, replica)| end_of(*replica)).max().flatten();
        let best = candidates.and(self.select(|replica| end_of(replica) == greatest));
        Verdict::Elect { best, basis }
    }
}
