//! Selects the positions of a measurement that are blocked, stalled or overtaken by retention, and the streams groups
//! that stay not ready.
//!
//! Only these travel to the node that derives the findings (`findings/groups.rs`), so a report stays small however many
//! healthy groups there are.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::fair_shares::truncate_fairly;
use super::measurement::{Measurement, Position, Subscription};
use crate::admin::not_ready;
use crate::coordinator::transaction::LongTransaction;
use crate::grpc::controller::{self as proto, GroupProblem, GroupsReport, ProblemKind};
use crate::grpc::peer::Backlog;
use crate::kafka_wire::Text;

/// The problems of each kind, and the transactions, in one report. Each has up to about a kilobyte.
const MAX_REPORTED: usize = 500;

/// The producers that a report names for one group and topic. The age of their transactions is unknown here.
const MAX_BLOCKERS: usize = 8;

#[derive(Clone, Copy)]
pub(super) struct Thresholds {
    /// The time after which a group that does not advance is stalled.
    pub stall_ms: u64,
    /// The time without a change of its offsets after which a group without members is idle.
    pub idle_ms: u64,
    /// The time after which an open transaction is long.
    pub transaction_ms: u64,
    /// The time after which moves that gain no ground are stuck.
    pub move_ms: u64,
}

pub(super) fn report(
    measurement: &Measurement,
    mut transactions: Vec<LongTransaction>,
    thresholds: Thresholds,
) -> GroupsReport {
    let mut by_kind = BTreeMap::<i32, Vec<(&(Text, Text), &Subscription, GroupProblem)>>::new();
    for (key, subscription) in &measurement.subscriptions {
        for problem in check_subscription(measurement, subscription, thresholds) {
            by_kind.entry(problem.kind).or_default().push((key, subscription, problem));
        }
    }
    let mut problems = Vec::new();
    for mut found in by_kind.into_values() {
        // Groups wait for short transactions all the time, so the problems that have lasted longest come first.
        found.sort_by_key(|(_, _, problem)| Reverse((problem.duration_ms, problem.records)));
        truncate_fairly(&mut found, MAX_REPORTED, |(_, subscription, _)| &subscription.owner);
        problems.extend(found.into_iter().map(|((group, topic), subscription, problem)| GroupProblem {
            group: group.to_string(),
            topic: topic.to_string(),
            has_members: subscription.consuming_ms.is_some(),
            ..problem
        }));
    }
    problems.extend(find_not_ready(measurement, thresholds));

    transactions.sort_by_key(|transaction| Reverse(transaction.open_ms));
    truncate_fairly(&mut transactions, MAX_REPORTED, |transaction| &transaction.owner);
    let transactions = transactions.into_iter().map(|transaction| proto::LongTransaction {
        transactional_id: transaction.id.to_string(),
        producer_id: transaction.producer.0,
        open_ms: transaction.open_ms,
        timeout_ms: transaction.timeout_ms,
        is_ending: transaction.is_ending,
    });
    GroupsReport { problems, transactions: transactions.collect(), stall_ms: thresholds.stall_ms }
}

/// Every application is not ready for a moment while its topics are created, so only a lasting state is a problem.
fn find_not_ready(measurement: &Measurement, limits: Thresholds) -> Vec<GroupProblem> {
    let mut found = Vec::new();
    for group in &measurement.not_ready {
        let Some((status, duration_ms)) = group.not_ready.filter(|(_, ms)| *ms >= limits.stall_ms) else { continue };
        let problem = GroupProblem {
            kind: ProblemKind::NotReady as i32,
            group: group.id.to_string(),
            has_members: true,
            duration_ms,
            not_ready: Some(not_ready::describe(status)),
            ..Default::default()
        };
        found.push((group, problem));
    }
    truncate_fairly(&mut found, MAX_REPORTED, |(group, _)| &group.owner);
    found.into_iter().map(|(_, problem)| problem).collect()
}

/// Returns one problem for each kind and blocking producer. It describes the first partition, and counts all of them.
fn check_subscription(measurement: &Measurement, subscription: &Subscription, limits: Thresholds) -> Vec<GroupProblem> {
    let Some(logs) = measurement.logs(subscription).filter(|_| !subscription.is_abandoned) else { return Vec::new() };
    let mut found = Vec::new();
    for (partition, position) in subscription.positions.iter().filter(|(_, position)| position.offset >= 0) {
        if let Some(backlog) = logs.partitions.get(partition) {
            found.extend(check_progress(measurement, subscription, position, backlog, limits));
            found.extend(check_retention(measurement, subscription, position, backlog));
        }
    }

    // A consumer cannot commit anything while the very first record of a partition is in an open transaction.
    if !subscription.is_share && subscription.consuming_ms.is_some_and(|ms| ms >= limits.transaction_ms) {
        let uncommitted = logs.blocked_at_start.iter().filter(|index| !subscription.positions.contains_key(*index));
        let backlogs = uncommitted.take(MAX_BLOCKERS).filter_map(|index| logs.partitions.get(index));
        found.extend(backlogs.filter_map(blocked));
    }

    let merged = merge(found);
    find_idle(subscription, &merged, limits).map_or(merged, |idle| vec![idle])
}

/// Merges the problems of single partitions that have the same kind and producer.
fn merge(mut found: Vec<GroupProblem>) -> Vec<GroupProblem> {
    // A producer's next transaction may block other partitions. An operator who was shown its records would decide the
    // unknown outcome by the wrong ones.
    found.sort_by_key(|problem| !problem.has_unknown_outcome);

    let mut merged: Vec<GroupProblem> = Vec::new();
    for problem in found {
        let same = merged.iter().position(|it| it.kind == problem.kind && it.producer_id == problem.producer_id);
        if let Some(at) = same {
            merged[at].partition_count += 1;
            merged[at].records = merged[at].records.saturating_add(problem.records);
        } else if merged.iter().filter(|it| it.kind == problem.kind).count() < MAX_BLOCKERS {
            merged.push(problem);
        }
    }
    merged
}

/// Returns the problem that replaces all others if the group is idle and has already lost records.
///
/// Idleness alone is not enough. A consumer that has crashed is idle for days before its first record expires, and that
/// warning is the last chance to keep the record.
fn find_idle(subscription: &Subscription, problems: &[GroupProblem], limits: Thresholds) -> Option<GroupProblem> {
    let deleted = problems.iter().find(|problem| problem.kind() == ProblemKind::Deleted)?;
    let idle_ms = subscription.positions.values().map(|position| position.unchanged_ms).min()?;
    let is_idle = subscription.consuming_ms.is_none() && idle_ms >= limits.idle_ms;
    is_idle.then(|| GroupProblem { kind: ProblemKind::Idle as i32, duration_ms: idle_ms, ..deleted.clone() })
}

fn check_progress(
    measurement: &Measurement,
    subscription: &Subscription,
    position: &Position,
    backlog: &Backlog,
    limits: Thresholds,
) -> Option<GroupProblem> {
    let consuming_ms = subscription.consuming_ms?;
    let unread = measurement.first_unread(subscription, backlog.partition, position)?;
    if unread.offset == backlog.last_stable_offset {
        return blocked(backlog).filter(|_| consuming_ms >= limits.transaction_ms);
    }

    // The members need time after they have started, after their last commit, and after the record has arrived.
    let stalled_ms = consuming_ms.min(position.unchanged_ms).min(unread.waiting_ms);
    let problem = new_problem(ProblemKind::Stalled, backlog, position.offset, backlog.end_offset);
    (stalled_ms >= limits.stall_ms).then_some(GroupProblem { duration_ms: stalled_ms, ..problem })
}

fn check_retention(
    measurement: &Measurement,
    subscription: &Subscription,
    position: &Position,
    backlog: &Backlog,
) -> Option<GroupProblem> {
    // A single deleted offset is ignored, because a group that has read a whole transaction stops at its marker.
    if backlog.start_offset - position.offset > 1 {
        return Some(new_problem(ProblemKind::Deleted, backlog, position.offset, backlog.start_offset));
    }

    let unread = measurement.first_unread(subscription, backlog.partition, position)?;
    let (kind, until, limit) = if unread.offset < backlog.expiring_by_time {
        (ProblemKind::ExpiringByTime, backlog.expiring_by_time, backlog.retention_ms)
    } else {
        (ProblemKind::ExpiringBySize, backlog.expiring_by_size, backlog.retention_bytes)
    };

    // Without a limit, `until` is the start of the log, which has just passed the record.
    let is_expiring = unread.offset < until && until > backlog.start_offset && limit >= 0;
    is_expiring.then(|| GroupProblem { retention_limit: limit, ..new_problem(kind, backlog, unread.offset, until) })
}

fn blocked(backlog: &Backlog) -> Option<GroupProblem> {
    let blocker = backlog.blocker.as_ref()?;
    let problem = new_problem(ProblemKind::Blocked, backlog, backlog.last_stable_offset, backlog.end_offset);
    Some(GroupProblem {
        producer_id: blocker.producer_id,
        duration_ms: blocker.idle_ms,
        has_unknown_outcome: blocker.has_unknown_outcome,
        ..problem
    })
}

/// Describes a problem that concerns the offsets `from..until` of one partition.
fn new_problem(kind: ProblemKind, backlog: &Backlog, from: i64, until: i64) -> GroupProblem {
    GroupProblem {
        kind: kind as i32,
        partition: backlog.partition,
        offset: from,
        partition_count: 1,
        records: until.saturating_sub(from).max(0) as u64,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_is_described_by_a_partition_in_which_it_hangs() {
        let ongoing = GroupProblem { kind: ProblemKind::Blocked as i32, producer_id: 7, ..Default::default() };
        let hanging = GroupProblem { partition: 1, has_unknown_outcome: true, ..ongoing.clone() };
        let merged = merge(vec![ongoing, hanging]);
        assert_eq!((merged.len(), merged[0].partition, merged[0].has_unknown_outcome), (1, 1, true));
    }
}
