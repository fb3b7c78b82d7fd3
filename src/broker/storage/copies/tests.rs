//! Tests for the classification of copies: a table of named cases, and invariants over all combinations.

use super::*;
use crate::base::ids::{BrokerEpoch, LogEnd, Offset};
use crate::metadata::partitions::PartitionState;
use Disposition::{Garbage, Kept, Replaced};

const LIVE: Disposition = Disposition::Live { at_most: LogState::Intact };
const LIVE_BUT_OLD: Disposition = Disposition::Live { at_most: LogState::Truncated };
const NO_RECOVERY: RecoveryId = RecoveryId(0);
/// A recovery of the metadata that raised all leader epochs to 4.
const RECOVERY: RecoveryId = RecoveryId(4 << 32);
const CURRENT_EPOCH: LeaderEpoch = LeaderEpoch(5);

/// The name of a case, the copies of a partition, and their expected dispositions.
type Case<'a> = (&'a str, &'a [CopyInfo], &'a [Disposition]);

fn partition(unclean_epoch: Option<LeaderEpoch>) -> Partition {
    let state = PartitionState { leader_epoch: CURRENT_EPOCH, unclean_epoch, ..PartitionState::default() };
    Partition { replicas: [NodeId(1), NodeId(2)].into(), state }
}

fn generation(run: i64) -> Generation {
    Generation { run: BrokerEpoch(run), sequence: 1 }
}

fn at(epoch: i32, offset: i64) -> LogEnd {
    LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(offset) }
}

fn end(epoch: i32, offset: i64) -> Option<EndEstimate> {
    Some(EndEstimate::exactly(at(epoch, offset)))
}

/// Returns a closed and intact copy that was created in the broker's run number `run`.
fn intact(run: i64, end: Option<EndEstimate>) -> CopyInfo {
    CopyInfo {
        generation: generation(run),
        created_in: LeaderEpoch(0),
        access: Access::Closed,
        is_detached: false,
        has_other_user: false,
        needs_recovery: false,
        is_stray: false,
        is_superseded: false,
        state: LogState::Intact,
        end,
    }
}

fn truncated(run: i64, end: Option<EndEstimate>) -> CopyInfo {
    CopyInfo { state: LogState::Truncated, ..intact(run, end) }
}

fn detached(copy: CopyInfo) -> CopyInfo {
    CopyInfo { is_detached: true, ..copy }
}

fn with_access(access: Access, copy: CopyInfo) -> CopyInfo {
    CopyInfo { access, ..copy }
}

fn check(assignment: Assignment<'_>, recovery: RecoveryId, cases: &[Case<'_>]) {
    for (name, copies, expected) in cases {
        assert_eq!(classify(copies, assignment, recovery), *expected, "{name}");
    }
}

#[test]
fn an_assigned_replica_uses_its_best_copy() {
    let (short, long) = (end(2, 10), end(2, 20));
    let (old, open) = (truncated(1, short), with_access(Access::Open, intact(1, None)));
    let rebuilding = CopyInfo { state: LogState::Missing, ..intact(2, end(2, 5)) };
    let foreign = |end| CopyInfo { generation: Generation::UNKNOWN, ..truncated(0, end) };
    let (gone, unreadable) = (with_access(Access::Gone, intact(2, None)), with_access(Access::Unreadable, old));
    let cases: &[Case<'_>] = &[
        ("the only copy", &[intact(1, None)], &[LIVE]),
        ("a crash during a move", &[old, truncated(1, long)], &[Garbage, LIVE]),
        ("a finished move", &[CopyInfo { is_superseded: true, ..old }, open], &[Garbage, LIVE]),
        ("a move in another cluster", &[detached(old), truncated(1, long)], &[Replaced, LIVE]),
        ("a move whose flush failed", &[old, open], &[Replaced, LIVE]),
        ("a move whose target was repaired", &[intact(1, short), truncated(1, long)], &[Garbage, LIVE]),
        ("a move whose source went on alone", &[intact(1, end(3, 5)), truncated(1, long)], &[LIVE, Replaced]),
        ("a move whose source could not be read", &[truncated(1, None), intact(1, long)], &[Replaced, LIVE_BUT_OLD]),
        ("a repaired disk after a rebuild", &[truncated(1, long), intact(2, short)], &[Replaced, LIVE]),
        ("a repaired disk during a rebuild", &[old, rebuilding], &[LIVE_BUT_OLD, Replaced]),
        ("a repaired disk and a complete stray", &[old, detached(intact(2, long))], &[Replaced, LIVE]),
        ("a newer epoch beats a longer log", &[truncated(1, long), truncated(2, end(3, 5))], &[Replaced, LIVE]),
        ("two copies of unknown origin", &[foreign(short), foreign(long)], &[Replaced, LIVE]),
        ("a failed disk after a rebuild", &[unreadable, intact(2, long)], &[Kept, LIVE]),
        ("a failed disk and no other copy", &[unreadable], &[Kept]),
        ("the only copy is gone", &[gone], &[Kept]),
        ("the newest copy is gone", &[intact(1, short), gone], &[LIVE_BUT_OLD, Garbage]),
        ("a stray from an earlier epoch", &[detached(old)], &[LIVE]),
        ("a stray from the current epoch", &[detached(intact(1, end(5, 10)))], &[Kept]),
        ("a stray that could not be read", &[detached(intact(1, None))], &[Kept]),
    ];
    check(Assignment::Here { partition: &partition(None), is_being_added: false }, NO_RECOVERY, cases);
}

#[test]
fn a_log_that_another_cluster_has_used_returns_only_if_an_operator_hands_it_over() {
    let in_place = CopyInfo { has_other_user: true, ..detached(intact(1, end(2, 10))) };
    let stray = CopyInfo { is_stray: true, ..in_place };
    let adopted_in = |epoch| Some(LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(5) });
    for (case, awaits_recovery, adopted_end, expected) in [
        ("the old metadata was put back", false, None, [Kept, Kept]),
        ("a recovery", true, None, [LIVE, Kept]),
        ("an adoption", false, adopted_in(2), [LIVE, LIVE]),
        ("an adoption before the other cluster's epoch", false, adopted_in(1), [Kept, Kept]),
    ] {
        let mut partition = partition(None);
        partition.state = PartitionState { awaits_recovery, adopted_end, ..partition.state };
        let assignment = Assignment::Here { partition: &partition, is_being_added: false };
        assert_eq!([in_place, stray].map(|copy| classify(&[copy], assignment, NO_RECOVERY)[0]), expected, "{case}");

        let tiered = [in_place, stray].map(|copy| CopyInfo { needs_recovery: true, ..copy });
        let expected = if awaits_recovery { expected } else { [Kept, Kept] };
        assert_eq!(tiered.map(|copy| classify(&[copy], assignment, NO_RECOVERY)[0]), expected, "{case}, with tiering");
    }

    let with_own_log: &[Case<'_>] = &[("the stray stays visible", &[stray, intact(2, end(1, 5))], &[Kept, LIVE])];
    check(Assignment::Here { partition: &partition(None), is_being_added: false }, NO_RECOVERY, with_own_log);
}

#[test]
fn a_replica_that_is_being_added_leaves_a_stray_with_other_records_alone() {
    let cases: &[Case<'_>] = &[
        ("the stray missed the unclean election", &[detached(intact(1, end(2, 10)))], &[Kept]),
        ("the stray followed the new leader", &[detached(intact(1, end(4, 10)))], &[LIVE]),
    ];
    check(Assignment::Here { partition: &partition(Some(LeaderEpoch(4))), is_being_added: true }, NO_RECOVERY, cases);
}

#[test]
fn a_replica_that_has_moved_away_is_kept_if_it_may_have_other_records() {
    let old = intact(1, end(2, 10));
    let ordinary: &[Case<'_>] = &[
        ("an ordinary reassignment", &[old], &[Garbage]),
        ("a log that is newer than the metadata", &[intact(1, end(6, 10))], &[Kept]),
        ("a log that could not be read", &[intact(1, None)], &[Kept]),
        ("a stray", &[detached(old)], &[Kept]),
    ];
    check(Assignment::Elsewhere(&partition(None)), NO_RECOVERY, ordinary);

    let after_a_break: &[Case<'_>] = &[
        ("a log from before the break", &[old], &[Kept]),
        ("a log from after the break", &[intact(1, end(4, 10))], &[Garbage]),
        ("a later log that was still catching up", &[CopyInfo { created_in: LeaderEpoch(4), ..old }], &[Garbage]),
        ("an empty log", &[intact(1, end(2, 0))], &[Garbage]),
    ];
    check(Assignment::Elsewhere(&partition(Some(LeaderEpoch(4)))), NO_RECOVERY, after_a_break);
    check(Assignment::Elsewhere(&partition(None)), RECOVERY, after_a_break);
}

#[test]
fn a_copy_is_kept_if_damage_may_hide_records_that_only_it_has() {
    let or_more =
        |copy: CopyInfo, at_most| CopyInfo { end: copy.end.map(|end| EndEstimate { at_most, ..end }), ..copy };
    let or_less =
        |copy: CopyInfo, at_least| CopyInfo { end: copy.end.map(|end| EndEstimate { at_least, ..end }), ..copy };
    let short = intact(1, end(2, 10));
    let long = intact(1, end(2, 20));
    let damaged = or_more(or_less(long, at(1, 5)), at(i32::MAX, i64::MAX));
    let after_move: &[Case<'_>] = &[
        ("both ends are certain", &[short, long], &[Garbage, LIVE]),
        ("the shorter one has an incomplete write", &[or_more(short, at(2, i64::MAX)), long], &[Garbage, LIVE]),
        ("the shorter one is damaged", &[or_more(short, at(i32::MAX, i64::MAX)), long], &[Replaced, LIVE]),
        ("the last epoch has no records", &[or_less(short, at(1, 10)), or_less(long, at(1, 20))], &[Garbage, LIVE]),
        ("a tie", &[damaged, long], &[Replaced, LIVE]),
        ("a tie in the other order", &[long, damaged], &[LIVE, Replaced]),
        ("the longer one may be shorter", &[short, or_less(long, at(2, 5))], &[Replaced, LIVE]),
    ];
    check(Assignment::Here { partition: &partition(None), is_being_added: false }, NO_RECOVERY, after_move);

    let single = Partition { replicas: [NodeId(1)].into(), ..partition(None) };
    let without_other_replicas: &[Case<'_>] = &[
        ("an interrupted move", &[short, long], &[Replaced, LIVE]),
        ("a finished move", &[CopyInfo { is_superseded: true, ..short }, long], &[Garbage, LIVE]),
    ];
    check(Assignment::Here { partition: &single, is_being_added: false }, NO_RECOVERY, without_other_replicas);

    let empty = intact(1, end(2, 0));
    let current = intact(1, end(4, 10));
    let after_unclean_election: &[Case<'_>] = &[
        ("it is empty", &[empty], &[Garbage]),
        ("it may have records", &[or_more(empty, at(2, 1))], &[Kept]),
        ("it may have missed the election", &[or_less(current, at(3, 5))], &[Kept]),
        ("it may be newer than the metadata", &[or_more(current, at(6, 10))], &[Kept]),
    ];
    check(Assignment::Elsewhere(&partition(Some(LeaderEpoch(4)))), NO_RECOVERY, after_unclean_election);
}

#[test]
fn only_a_purge_deletes_the_files_of_an_absent_topic() {
    let copies = [intact(1, end(2, 10)), with_access(Access::Gone, intact(2, None))];
    check(Assignment::Deleted, NO_RECOVERY, &[("a topic that can be restored", &copies, &[Kept, Kept])]);
    check(Assignment::Unknown, NO_RECOVERY, &[("an unknown topic", &copies, &[Kept, Garbage])]);
    check(Assignment::Purged, NO_RECOVERY, &[("a purged topic", &copies, &[Garbage, Garbage])]);
}

fn all_copies() -> Vec<CopyInfo> {
    let mut copies = Vec::new();
    for generation in [Generation::UNKNOWN, generation(1), generation(2)] {
        for access in [Access::Open, Access::Closed, Access::Unreadable, Access::Gone] {
            for state in [LogState::Missing, LogState::Truncated, LogState::MaybeTruncated, LogState::Intact] {
                for end in [None, end(-1, 0), end(2, 10), end(2, 20), end(5, 15), end(6, 15)] {
                    let copy = CopyInfo { generation, access, state, ..intact(0, end) };
                    copies.extend([copy, detached(copy)]);
                }
            }
        }
    }
    copies
}

#[test]
fn invariants_hold_for_all_combinations_of_one_and_two_copies() {
    let (ordinary, after_unclean_election) = (partition(None), partition(Some(LeaderEpoch(4))));
    let mut situations =
        vec![(Assignment::Deleted, NO_RECOVERY), (Assignment::Purged, NO_RECOVERY), (Assignment::Unknown, NO_RECOVERY)];
    for (partition, recovery) in
        [(&ordinary, NO_RECOVERY), (&after_unclean_election, NO_RECOVERY), (&ordinary, RECOVERY)]
    {
        situations.push((Assignment::Here { partition, is_being_added: false }, recovery));
        situations.push((Assignment::Here { partition, is_being_added: true }, recovery));
        situations.push((Assignment::Elsewhere(partition), recovery));
    }

    let copies = all_copies();
    for (assignment, recovery) in situations {
        for (position, first) in copies.iter().enumerate() {
            classify_and_check(&[*first], assignment, recovery);
            // A broker never opens two copies of one log.
            let is_possible = |second: &&CopyInfo| first.access != Access::Open || second.access != Access::Open;
            for second in copies[position..].iter().filter(is_possible) {
                let dispositions = classify_and_check(&[*first, *second], assignment, recovery);
                let mut swapped = classify_and_check(&[*second, *first], assignment, recovery);
                swapped.reverse();
                // Being detached decides whether a copy may be used, but not which of two usable copies is better.
                let is_tie = detached(*first) == detached(*second);
                assert!(
                    dispositions == swapped || is_tie,
                    "the order matters for {first:?} and {second:?} in {assignment:?}"
                );
            }
        }
    }
}

fn classify_and_check(copies: &[CopyInfo], assignment: Assignment<'_>, recovery: RecoveryId) -> Vec<Disposition> {
    let dispositions = classify(copies, assignment, recovery);
    let require = |condition: bool, rule: &str| {
        assert!(condition, "{rule}: {copies:?} became {dispositions:?} in {assignment:?} after {recovery:?}");
    };
    let is_live = |disposition: &Disposition| matches!(disposition, Disposition::Live { .. });
    let is_here = matches!(assignment, Assignment::Here { .. });
    let live = dispositions.iter().position(is_live).map(|position| &copies[position]);
    require(dispositions.len() == copies.len(), "every copy has a disposition");
    require(dispositions.iter().filter(|disposition| is_live(disposition)).count() <= 1, "at most one copy is live");

    for (copy, disposition) in copies.iter().zip(&dispositions) {
        let has_files = matches!(copy.access, Access::Open | Access::Closed);
        let is_set_aside = |other: &CopyInfo| other.is_detached && other.access == Access::Closed;
        let mut rivals = copies
            .iter()
            .zip(&dispositions)
            .filter(|(other, disposition)| !is_set_aside(other) || **disposition != Kept);
        let is_newest = rivals.all(|(other, _)| other.generation <= copy.generation);
        require(!is_here || copy.access != Access::Open || is_live(disposition), "an open copy stays live");
        match *disposition {
            Disposition::Live { at_most } => {
                require(is_here && has_files, "only an assigned replica with files is live");
                // An open copy was assessed when it was opened, and may have rejoined the ISR since.
                let may_be_intact = is_newest || copy.access == Access::Open;
                require(may_be_intact || at_most <= LogState::Truncated, "an old copy is not trusted");
            }
            Garbage if has_files => {
                require(may_delete(copy, live, assignment, recovery), "files are deleted only on a positive order");
            }
            Replaced => require(live.is_some(), "only a live copy replaces another one"),
            Garbage | Kept => {}
        }
    }
    dispositions
}

/// Returns whether there is a positive order to delete a copy. This restates the rule for the values of `all_copies`.
fn may_delete(copy: &CopyInfo, live: Option<&CopyInfo>, assignment: Assignment<'_>, recovery: RecoveryId) -> bool {
    let own_end = copy.end.map(|end| end.likely);
    match assignment {
        Assignment::Purged => true,
        Assignment::Deleted | Assignment::Unknown => false,
        Assignment::Elsewhere(partition) => {
            let has_break = recovery == RECOVERY || partition.state.unclean_epoch.is_some();
            let first_shared_epoch = LeaderEpoch(if has_break { 4 } else { 0 });
            let is_shared = |end: LogEnd| (first_shared_epoch..=CURRENT_EPOCH).contains(&end.epoch);
            !copy.is_detached && own_end.is_some_and(|end| end.offset == Offset(0) || is_shared(end))
        }
        Assignment::Here { .. } => live.is_some_and(|live| {
            let is_same_log = live.generation == copy.generation && copy.generation != Generation::UNKNOWN;
            let live_end = live.end.map(|end| end.likely);
            let is_same_epoch = live_end.map(|end| end.epoch) == own_end.map(|end| end.epoch);
            is_same_log && own_end.is_some() && is_same_epoch && live_end >= own_end
        }),
    }
}
