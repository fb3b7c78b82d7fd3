//! Decides what each copy of a log on this broker's disks is.
//!
//! A broker normally has one copy of each of its replicas. Moves, rebuilds, deleted topics, repaired disks and restored
//! metadata can all leave it with several, or with a copy that it should not have. [`classify`] is the only place that
//! decides between them. It is a pure function of the copies of one partition and the metadata.
//!
//! A copy is garbage only on a positive order: its topic was purged, it was dropped from a deleted topic, its replica
//! was assigned to another broker, or a move has replaced it with a copy that has all of its valid records. Any other
//! copy may hold records that exist nowhere else.

use crate::base::ids::{LeaderEpoch, LogState, NodeId, PartitionIndex, RecoveryId, TopicId};
use crate::base::mutants::Mutant;
use crate::log::{EndEstimate, Generation};
use crate::metadata::Image;
use crate::metadata::partitions::Partition;

pub(crate) type PartitionKey = (TopicId, PartitionIndex);

/// The state of a partition in the metadata, from the view of one broker.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Assignment<'a> {
    /// The broker has a replica. `is_being_added` is set until a replica that a reassignment adds has caught up.
    Here { partition: &'a Partition, is_being_added: bool },
    /// The partition exists or can be restored, and the broker has no replica of it.
    Elsewhere(&'a Partition),
    /// The broker has a replica, but the topic is deleted. It can still be restored.
    Deleted,
    /// The topic has a tombstone, or is deleted and this broker has been ordered to drop its copy.
    Purged,
    /// The metadata does not know the partition, perhaps because the controllers have lost their data.
    Unknown,
}

impl<'a> Assignment<'a> {
    pub(crate) fn of(image: &'a Image, (topic, index): PartitionKey, me: NodeId) -> Self {
        let restorable = image.restorable().get(topic);
        if restorable.is_some_and(|it| it.is_dropped(me, index)) {
            return Self::Purged;
        }
        let deleted = restorable.map(|it| &*it.topic);
        match image.topics().get(topic).or(deleted).and_then(|topic| topic.partition(index)) {
            Some(partition) if partition.position(me).is_none() => Self::Elsewhere(partition),
            Some(_) if deleted.is_some() => Self::Deleted,
            Some(partition) => Self::Here { partition, is_being_added: partition.is_copying_to(me) },
            None if image.topics().was_deleted(topic) => Self::Purged,
            None => Self::Unknown,
        }
    }
}

/// Whether the files of a copy can be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    Open,
    Closed,
    /// The copy's disk has failed.
    Unreadable,
    /// The directory is gone. Only the checkpoint remembers it, which is evidence of a loss.
    Gone,
}

/// Everything that [`classify`] knows about one copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CopyInfo {
    pub generation: Generation,
    /// The partition's leader epoch when the copy was created.
    pub created_in: LeaderEpoch,
    pub access: Access,
    /// Whether the copy was set aside or comes from another cluster. The metadata may then describe another history.
    pub is_detached: bool,
    /// Whether another cluster, which an operator has bootstrapped on this disk, was the last to use the copy.
    pub has_other_user: bool,
    /// Whether the next recovery must have an operator decide about the partition's remote records (T6).
    pub needs_recovery: bool,
    /// Whether the copy is under `stray/`.
    pub is_stray: bool,
    /// Whether the copy is the source of a move whose target has been flushed.
    pub is_superseded: bool,
    pub state: LogState,
    /// The end of the log, if it has been read.
    pub end: Option<EndEstimate>,
}

/// The decision about one copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Disposition {
    /// The copy is the replica's log. It deserves no more trust than `at_most`.
    Live {
        at_most: LogState,
    },
    /// The copy is kept under `stray/`, from where a restore or an adoption can bring it back.
    Kept,
    /// The copy is kept under `truncated/` for an operator, because the replica has a better one.
    Replaced,
    Garbage,
}

/// Returns the disposition of each of a partition's copies. At most one is live.
pub(crate) fn classify(copies: &[CopyInfo], assignment: Assignment<'_>, recovery: RecoveryId) -> Vec<Disposition> {
    let keep_if = |condition: bool| if condition { Disposition::Kept } else { Disposition::Garbage };

    // A copy that has no usable files is only an entry in memory or in a checkpoint, so dropping it deletes nothing.
    let has_files = |copy: &CopyInfo| matches!(copy.access, Access::Open | Access::Closed);

    // Start with what the metadata alone decides. An unknown topic is no order to delete, because the metadata may have
    // been restored from an old backup. Only an assigned replica goes on to choose a live copy.
    let disposition = |copy: &CopyInfo| match assignment {
        Assignment::Here { .. } | Assignment::Deleted => Disposition::Kept,
        Assignment::Purged => Disposition::Garbage,
        Assignment::Unknown => keep_if(has_files(copy) && !Mutant::UnknownTopicDeleted.is_enabled()),
        Assignment::Elsewhere(partition) => {
            let is_needed = copy.is_detached || may_have_other_records(copy, partition, recovery);
            keep_if(has_files(copy) && is_needed && !Mutant::RolledBackMoveDeleted.is_enabled())
        }
    };
    let mut dispositions: Vec<Disposition> = copies.iter().map(disposition).collect();
    let Assignment::Here { partition, is_being_added } = assignment else { return dispositions };

    let is_candidate = |copy: &CopyInfo| has_files(copy) && may_use(copy, partition, is_being_added, recovery);

    // A copy that may not be used is from another history, so its generation says nothing about this one.
    let generations = || copies.iter().filter(|it| !has_files(it) || is_candidate(it)).map(|copy| copy.generation);
    let newest = generations().max();
    let is_newest_unique = generations().filter(|generation| Some(*generation) == newest).count() == 1;

    // An intact copy that is newer than all others has every record that this replica has acknowledged. Without one,
    // the most complete copy is the best, for the same reason as in an election.
    let rank = |copy: &CopyInfo| {
        let is_certain = is_newest_unique && Some(copy.generation) == newest && copy.state == LogState::Intact;
        let planted_bug = Mutant::OldestCopyChosen.is_enabled().then_some(std::cmp::Reverse(copy.generation));
        let completeness = copy.end.map(|end| (end.likely, end.at_least));
        (copy.access == Access::Open, planted_bug, is_certain, completeness, copy.generation, copy.state)
    };
    let candidates = copies.iter().enumerate().filter(|(_, copy)| is_candidate(copy));
    let Some((position, live)) = candidates.max_by_key(|(_, copy)| rank(copy)) else { return dispositions };

    // A copy that was not chosen may have diverged from the live one, and hold records that exist nowhere else. Its
    // files are deleted only if a move has provably copied them.
    for (copy, disposition) in copies.iter().zip(&mut dispositions) {
        *disposition = match copy.access {
            Access::Gone => Disposition::Garbage,
            _ if !is_candidate(copy) => Disposition::Kept,
            _ if is_left_by_move(copy, live, partition) => Disposition::Garbage,
            _ => Disposition::Replaced,
        };
    }

    // A later copy may have acknowledged records that the live one lacks, and so may an unread copy of the same log.
    let is_unread = |copy: &CopyInfo| copy.end.is_none() && copy.access != Access::Gone;
    let mut others = copies.iter().enumerate().filter(|(other, _)| *other != position);
    let has_unread_twin = others.any(|(_, copy)| copy.generation == live.generation && is_unread(copy));
    let is_current = live.access == Access::Open || Some(live.generation) == newest && !has_unread_twin;
    dispositions[position] =
        Disposition::Live { at_most: if is_current { LogState::Intact } else { LogState::Truncated } };
    dispositions
}

/// Returns whether a move has made `copy` and `live` from one log, and `live` has all valid records of `copy`.
fn is_left_by_move(copy: &CopyInfo, live: &CopyInfo, partition: &Partition) -> bool {
    let is_same_log = copy.generation == live.generation && copy.generation != Generation::UNKNOWN;

    // Two logs that end in different epochs may have diverged, if one of them was unreadable for a while. An invalid
    // tail that a crash can explain does not count, because a recovery would truncate it too.
    let is_prefix = |(own, other): (EndEstimate, EndEstimate)| {
        let is_same_epoch = own.likely.epoch == other.likely.epoch && own.at_most.epoch == own.likely.epoch;
        is_same_epoch && own.likely.offset <= other.at_least.offset
    };

    // A detached copy may come from a history that has used the same epochs for other records. And the ends say nothing
    // about damage in older segments, which only another replica could repair.
    let is_only_replica = partition.replicas.iter().any(|node| partition.is_only_copy(*node));
    let do_ends_suffice = !copy.is_detached && !live.is_detached && !is_only_replica;
    is_same_log && (copy.is_superseded || do_ends_suffice && copy.end.zip(live.end).is_some_and(is_prefix))
}

/// Returns whether a copy may become the replica's log, which replication then truncates to match the leader's.
fn may_use(copy: &CopyInfo, partition: &Partition, is_being_added: bool, recovery: RecoveryId) -> bool {
    if copy.access == Access::Open {
        return true;
    }
    if copy.has_other_user && !is_handed_over(copy, partition) {
        return false;
    }
    if !copy.is_detached {
        return true;
    }

    // A detached log cannot have seen the current epoch, unless the metadata has gone back and used it a second time.
    let is_older = copy.end.is_some_and(|end| end.likely.epoch < partition.state.leader_epoch);

    // A new replica can start empty, so it has no reason to use up a copy that an operator may still need.
    let is_reserved = is_being_added && may_have_other_records(copy, partition, recovery);
    is_older && !is_reserved
}

/// Returns whether an operator has chosen to continue with a copy that another cluster has used.
///
/// That cluster may have written records, which replication would truncate. It may also have deleted records, which
/// this cluster's remote records would bring back (T6).
fn is_handed_over(copy: &CopyInfo, partition: &Partition) -> bool {
    let state = &partition.state;

    // An adoption may be older than the other cluster's use of the copy. If that cluster has written records, they are
    // in a later epoch. If it has only deleted some, that matters only for remote records.
    let ends = copy.end.zip(state.adopted_end);
    let is_adopted = ends.is_some_and(|(end, adopted)| end.likely.epoch <= adopted.epoch) && !copy.needs_recovery;

    // This cluster may have gone on without a stray for a long time. A recovery for some other reason must not let the
    // stray replace what was written since, so the operator has to move it back first.
    let is_recovered = state.awaits_recovery && !copy.is_stray;
    is_adopted || is_recovered
}

/// Returns whether a copy may have committed records that the partition's current replicas lack.
fn may_have_other_records(copy: &CopyInfo, partition: &Partition, recovery: RecoveryId) -> bool {
    let state = &partition.state;

    // A copy that could not be read may hold anything.
    let Some(end) = copy.end else { return true };

    // Replicas lose committed records only in an unclean election or a recovery of the metadata, so the question is
    // whether the copy predates one. A copy that is still catching up ends in an old epoch, but it has only seen the
    // history since its creation.
    let last_seen = end.at_least.epoch.max(copy.created_in);
    let missed_recovery = recovery.separates(last_seen, state.leader_epoch);
    let missed_election = state.unclean_epoch > Some(last_seen);

    // An epoch that the metadata has not reached shows that the metadata was rolled back.
    end.at_most.epoch > state.leader_epoch || !end.is_certainly_empty() && (missed_recovery || missed_election)
}

#[cfg(test)]
mod tests;
