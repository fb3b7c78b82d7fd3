//! Tests the election rule with tables of reports and verdicts.

use crate::base::ids::{LeaderEpoch, LogEnd, LogState, Offset};
use crate::controller::election_rule::Replica::{Down, Removed, Silent};
use crate::controller::election_rule::{Basis, Contest, Replica, Unclean, Verdict, WaitReason, evaluate};
use crate::metadata::partitions::ReplicaSet;

const MISSING: Replica = Replica::Reported { state: LogState::Missing, end: None };
const UNREADABLE: Replica = Replica::Reported { state: LogState::Unreadable, end: None };

/// The first two replicas are in the ELR, and the third left the ISR earlier.
const DEFAULT: Contest<'static> = Contest {
    replicas: &[],
    elr: ReplicaSet(0b011),
    min_isr: 2,
    unclean: Unclean::Disabled,
    is_elr_outdated: false,
    may_lack_replicas: false,
};

fn reported(state: LogState, epoch: i32, offset: i64) -> Replica {
    Replica::Reported { state, end: Some(LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(offset) }) }
}

fn intact(offset: i64) -> Replica {
    reported(LogState::Intact, 1, offset)
}

fn maybe_truncated(offset: i64) -> Replica {
    reported(LogState::MaybeTruncated, 1, offset)
}

fn truncated(offset: i64) -> Replica {
    reported(LogState::Truncated, 1, offset)
}

fn set(positions: &[usize]) -> ReplicaSet {
    positions.iter().fold(ReplicaSet::EMPTY, |set, position| set.with(ReplicaSet::at(*position)))
}

fn elect(best: &[usize], basis: Basis) -> Verdict {
    Verdict::Elect { best: set(best), basis }
}

fn wait(reason: WaitReason, awaited: &[usize]) -> Verdict {
    Verdict::Wait { reason, awaited: set(awaited) }
}

fn check(settings: &Contest<'_>, table: &[([Replica; 3], Verdict)]) {
    for (replicas, expected) in table {
        assert_eq!(evaluate(&Contest { replicas, ..*settings }), *expected, "{replicas:?}");
    }
}

#[test]
fn an_intact_elr_member_leads() {
    let table = [
        ([intact(5), Down, Down], elect(&[0], Basis::Intact)),
        ([intact(5), intact(6), Silent], elect(&[1], Basis::Intact)),
        ([intact(5), intact(5), intact(9)], elect(&[0, 1], Basis::Intact)),
        ([intact(5), maybe_truncated(9), Down], elect(&[0], Basis::Intact)),
        ([UNREADABLE, intact(5), Removed], elect(&[1], Basis::Intact)),
        ([intact(5), Silent, Down], wait(WaitReason::Reports, &[1])),
        ([Down, Down, intact(9)], wait(WaitReason::AbsentReplicas, &[0, 1])),
    ];
    check(&DEFAULT, &table);
}

#[test]
fn enough_logs_without_signs_of_loss_are_compared() {
    let table = [
        ([maybe_truncated(5), maybe_truncated(6), Down], elect(&[1], Basis::Compared)),
        ([maybe_truncated(5), maybe_truncated(5), UNREADABLE], elect(&[0, 1], Basis::Compared)),
        ([maybe_truncated(5), maybe_truncated(6), truncated(7)], elect(&[2], Basis::Compared)),
        ([maybe_truncated(5), maybe_truncated(6), Silent], wait(WaitReason::Reports, &[2])),
        ([maybe_truncated(5), Down, maybe_truncated(5)], wait(WaitReason::AbsentReplicas, &[1])),
        ([maybe_truncated(5), truncated(5), Down], wait(WaitReason::AbsentReplicas, &[2])),
    ];
    check(&DEFAULT, &table);

    let table = [
        ([maybe_truncated(5), Down, Down], elect(&[0], Basis::Compared)),
        ([truncated(5), Down, Down], wait(WaitReason::AbsentReplicas, &[1, 2])),
    ];
    check(&Contest { min_isr: 1, ..DEFAULT }, &table);
}

#[test]
fn an_unclean_election_waits_only_for_running_replicas() {
    let table = [
        ([Down, UNREADABLE, truncated(5)], elect(&[2], Basis::Unclean)),
        ([MISSING, MISSING, intact(5)], elect(&[2], Basis::Unclean)),
        ([MISSING, Down, Down], elect(&[0], Basis::Unclean)),
        ([intact(5), Down, truncated(9)], elect(&[0], Basis::Intact)),
        ([Down, Silent, truncated(5)], wait(WaitReason::Reports, &[1])),
        ([Down, UNREADABLE, Removed], wait(WaitReason::AbsentReplicas, &[0, 1])),
    ];
    for unclean in [Unclean::Enabled, Unclean::Requested] {
        check(&Contest { unclean, ..DEFAULT }, &table);
    }
}

#[test]
fn the_most_complete_log_leads_once_all_have_reported() {
    let older_but_longer = reported(LogState::Truncated, 0, 9);
    let table = [
        ([truncated(5), truncated(6), truncated(4)], elect(&[1], Basis::Unclean)),
        ([truncated(5), truncated(4), older_but_longer], elect(&[0], Basis::Unclean)),
        ([truncated(5), MISSING, intact(6)], elect(&[2], Basis::Unclean)),
        ([truncated(5), Removed, Removed], elect(&[0], Basis::Unclean)),
        ([truncated(5), truncated(6), UNREADABLE], wait(WaitReason::AbsentReplicas, &[2])),
        ([MISSING, Removed, intact(6)], wait(WaitReason::LogsMissing, &[0, 1])),
        ([MISSING, reported(LogState::Missing, 1, 3), intact(6)], wait(WaitReason::LogsMissing, &[0, 1])),
    ];
    check(&DEFAULT, &table);
}

#[test]
fn an_outdated_elr_proves_nothing() {
    let recovered = Contest { is_elr_outdated: true, ..DEFAULT };
    let table = [
        ([intact(5), intact(5), Down], wait(WaitReason::AbsentReplicas, &[2])),
        ([maybe_truncated(5), maybe_truncated(5), Down], wait(WaitReason::AbsentReplicas, &[2])),
        ([intact(5), intact(5), intact(6)], elect(&[2], Basis::Unclean)),
    ];
    check(&recovered, &table);

    // Only an operator's request overrides the wait for brokers that may hold further replicas.
    let replicas = [intact(5), intact(5), intact(6)];
    for (unclean, expected) in [
        (Unclean::Disabled, wait(WaitReason::AbsentBrokers, &[])),
        (Unclean::Enabled, wait(WaitReason::AbsentBrokers, &[])),
        (Unclean::Requested, elect(&[2], Basis::Unclean)),
    ] {
        check(&Contest { unclean, may_lack_replicas: true, ..recovered }, &[(replicas, expected)]);
    }
}
