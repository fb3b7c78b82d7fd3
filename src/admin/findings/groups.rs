//! The findings about consumer groups, share groups and streams groups.
//!
//! Each coordinator reports the problems of its own groups (`group_lag/problems.rs`). A partition knows an open
//! transaction only by its producer id, so this file looks up the transactional id in the reports of all nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Finding, Resource};
use super::ids::Id;
use super::phrases::{count, format_period};
use super::state::ClusterState;
use super::transactions::advise_ending;
use crate::base::quote::{excerpt, format_command};
use crate::grpc::controller::{GroupProblem, GroupsReport, HangingTransaction, LongTransaction, ProblemKind};
use crate::metadata::Image;
use crate::metadata::acls::ResourceType;
use crate::metadata::mirrors::MirrorPhase;

pub(super) fn check(state: &ClusterState, findings: &mut Vec<Finding>) {
    let reports: Vec<&GroupsReport> = state.reports().filter_map(|(_, report)| report.groups.as_ref()).collect();
    findings.extend(check_reports(&reports, &|topic| is_copied(&state.image, topic)));
}

/// Returns whether the open transactions of a topic are those of a mirror's source.
fn is_copied(image: &Image, topic: &str) -> bool {
    let link = image.topics().named(topic).and_then(|topic| image.mirrors().topic(topic.id));
    link.is_some_and(|link| matches!(link.phase, MirrorPhase::Copying | MirrorPhase::Promoting))
}

/// Returns the part of `diagnose` that is about one group, without visiting every partition.
pub(crate) fn diagnose_group(state: &ClusterState, group: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    check(state, &mut findings);
    findings.retain(|finding| matches!(&finding.resource, Resource::Group(name) if name == group));
    findings.sort_by_key(|finding| (finding.id.severity(), finding.id));
    findings
}

fn check_reports(reports: &[&GroupsReport], is_copied: &dyn Fn(&str) -> bool) -> Vec<Finding> {
    let transactions: BTreeMap<i64, &LongTransaction> =
        reports.iter().flat_map(|report| &report.transactions).map(|it| (it.producer_id, it)).collect();
    let mut problems: Vec<(&GroupProblem, u64)> = Vec::new();
    for report in reports {
        problems.extend(report.problems.iter().map(|problem| (problem, report.stall_ms)));
    }

    // Only the first findings of each kind are shown, so the largest come first.
    problems.sort_by_key(|(problem, _)| Reverse(problem.records));

    let not_ready_groups: BTreeSet<&String> =
        problems.iter().filter(|(it, _)| it.kind() == ProblemKind::NotReady).map(|&(it, _)| &it.group).collect();

    // While a group moves to another coordinator, both may report it.
    let mut seen = BTreeSet::new();
    let mut findings = Vec::new();
    for (problem, stall_ms) in problems {
        if !seen.insert((&problem.group, &problem.topic, problem.kind, problem.producer_id)) {
            continue;
        }
        findings.extend(match problem.kind() {
            // No command ends a copied transaction here. If its marker is late, the mirror has its own finding.
            ProblemKind::Blocked if is_copied(&problem.topic) => None,
            // The transaction that a coordinator reports is then a later one, whose abort would release nothing.
            ProblemKind::Blocked if problem.has_unknown_outcome => Some(blocked_by_unknown(problem)),
            ProblemKind::Blocked => match transactions.get(&problem.producer_id) {
                Some(transaction) => Some(blocked(problem, transaction, stall_ms)),
                None => (problem.duration_ms >= stall_ms).then(|| blocked_by_unknown(problem)),
            },
            // No member of such a group has a task, so the advice to check the partition's owner would mislead.
            ProblemKind::Stalled if not_ready_groups.contains(&problem.group) => None,
            ProblemKind::Stalled => Some(stalled(problem)),
            ProblemKind::NotReady => not_ready(problem),
            ProblemKind::Deleted => Some(deleted(problem)),
            ProblemKind::ExpiringByTime => Some(expiring(problem, "retention.ms")),
            ProblemKind::ExpiringBySize => Some(expiring(problem, "retention.bytes")),
            ProblemKind::Idle => Some(idle(problem)),
            ProblemKind::Unspecified => None,
        });
    }
    findings
}

fn blocked(problem: &GroupProblem, transaction: &LongTransaction, stall_ms: u64) -> Finding {
    // Some producers, such as Flink's, keep every transaction open for a minute or more.
    let id = if transaction.open_ms >= stall_ms { Id::GroupBlocked } else { Id::GroupWaiting };
    let name = transaction.transactional_id.as_str();
    let describe = |cause: &str| {
        let predicate = format!(
            "waits in {}, because {cause} has been open for {}. That holds back {}, counting those of all producers",
            name_partitions(problem),
            format_period(transaction.open_ms / 1_000),
            count(problem.records, "record")
        );
        new_finding(id, problem, &predicate)
    };
    let mut finding = describe(&format!("the transaction of {}", excerpt(name)))
        .with_evidence("transactional_id", name)
        .with_evidence("producer_id", problem.producer_id);
    finding.mentions.push((ResourceType::TransactionalId, name.to_owned()));

    // The owner of a group seldom may describe the producer's id, but must still learn why the group does not advance.
    let redacted = describe("a transaction").with_hint("tell the topic's owner, or an operator");
    finding.redacted = Some(Box::new(redacted));

    if transaction.is_ending {
        let hint = "the outcome is decided, and the command lists the partitions that still lack a marker";
        return finding.with_named_command(&["transaction", "describe"], &[name]).with_hint(hint);
    }

    // A leader that has restarted counts from its start, so the producer may have been silent for longer.
    let silence = format!("{} in {}-{}", format_period(problem.duration_ms / 1_000), problem.topic, problem.partition);
    let time_left = match transaction.timeout_ms {
        Some(timeout_ms) => format!("in {}", format_period(timeout_ms.saturating_sub(transaction.open_ms) / 1_000)),
        None => "never".to_owned(),
    };
    let finding = finding.with_evidence("no write for", silence).with_evidence("times out", time_left);

    // A slow producer can still commit the records that an abort would discard, so only the hint names an abort.
    let abort = format_command(&["transaction", "abort"], &[name]);
    let abort = abort.as_deref().unwrap_or("dohle transaction abort");
    let hint = if transaction.timeout_ms.is_some() {
        format!(
            "if the producer is stuck or gone, wait for the timeout or run `{abort}`. Both discard only what this \
             transaction has written, and release the other records. The command also fences the producer"
        )
    } else {
        format!(
            "if the producer is gone for good, run `{abort}`. That fences the producer, discards only what this \
             transaction has written, and releases the other records"
        )
    };
    finding.with_named_command(&["transaction", "describe"], &[name]).with_hint(hint)
}

fn blocked_by_unknown(problem: &GroupProblem) -> Finding {
    let producer = problem.producer_id;
    let predicate = format!(
        "cannot read {} in {}, because producer {producer} has left a transaction open whose outcome is unknown",
        count(problem.records, "record"),
        name_partitions(problem)
    );
    let transaction = HangingTransaction {
        topic: problem.topic.clone(),
        partition: problem.partition,
        producer_id: producer,
        first_offset: problem.offset,
    };
    advise_ending(new_finding(Id::GroupBlocked, problem, &predicate), &transaction)
}

fn stalled(problem: &GroupProblem) -> Finding {
    let predicate = format!(
        "has members, but has not advanced for {} in {}, where its lag is {}",
        format_period(problem.duration_ms / 1_000),
        name_partitions(problem),
        count(problem.records, "record")
    );
    let hint = "find the member that owns the partition, and check whether it hangs or fails on the next record";
    new_finding(Id::GroupStalled, problem, &predicate)
        .with_named_command(&["group", "describe"], &[&problem.group])
        .with_hint(hint)
}

/// The finding names no topic. Its command shows them to a caller who may describe them.
fn not_ready(problem: &GroupProblem) -> Option<Finding> {
    let cause = problem.not_ready.as_ref()?;
    let sentence = format!(
        "Group {} has members, but has not been ready for {}, because {}.",
        excerpt(&problem.group),
        format_period(problem.duration_ms / 1_000),
        cause.reason_text
    );
    let finding = Finding::new(Id::GroupNotReady, Resource::Group(problem.group.clone()), sentence)
        .with_evidence("reason", &cause.reason)
        .with_named_command(&["explain", "group"], &[&problem.group])
        .with_hint(cause.hint.as_str());
    Some(finding)
}

fn deleted(problem: &GroupProblem) -> Finding {
    let predicate = format!(
        "has missed up to {} in {}, because the log no longer reaches back to its offset",
        count(problem.records, "record"),
        name_partitions(problem)
    );
    let finding = new_finding(Id::GroupRecordsLost, problem, &predicate);

    // A reset moves an offset that is out of range to the nearest one that exists, so a shift by 0 changes no other.
    let reset = ["group", "reset", "--all-topics", "--shift-by", "0", "--execute"];
    let hint = match problem.has_members {
        true => "stop the group's members, then continue at the oldest records that remain",
        false => "continue at the oldest records that remain, or delete the group if it is no longer used",
    };
    finding.with_named_command(&reset, &[&problem.group]).with_hint(hint)
}

fn idle(problem: &GroupProblem) -> Finding {
    let predicate = format!(
        "has no members, has not advanced for {}, and has missed up to {} in {}",
        format_period(problem.duration_ms / 1_000),
        count(problem.records, "record"),
        name_partitions(problem)
    );
    new_finding(Id::GroupIdle, problem, &predicate)
        .with_named_command(&["group", "describe"], &[&problem.group])
        .with_hint("if the group is no longer used, remove it with `dohle group delete`")
}

fn expiring(problem: &GroupProblem, key: &'static str) -> Finding {
    let predicate = format!(
        "has not read {} in {} that {key} will soon delete",
        count(problem.records, "record"),
        name_partitions(problem)
    );
    let finding =
        new_finding(Id::GroupRecordsExpiring, problem, &predicate).with_evidence(key, problem.retention_limit);
    let setting = format!("{key}={}", problem.retention_limit.saturating_mul(2));
    let hint = match problem.has_members {
        true => "keep the records for longer, if the disks have room, until the group has caught up",
        false => "keep the records for longer until the group's consumers run again, or delete the group",
    };
    finding.with_named_command(&["topic", "alter", "-c", &setting], &[&problem.topic]).with_hint(hint)
}

/// Starts a finding whose sentence has the group as its subject.
fn new_finding(id: Id, problem: &GroupProblem, predicate: &str) -> Finding {
    let sentence = format!("Group {} {predicate}.", excerpt(&problem.group));
    let mut finding = Finding::new(id, Resource::Group(problem.group.clone()), sentence)
        .with_evidence("partition", format!("{}-{}", problem.topic, problem.partition))
        .with_evidence("offset", problem.offset)
        .with_evidence("records", problem.records);
    finding.count = Some(problem.partition_count.into());
    finding.mentions.push((ResourceType::Topic, problem.topic.clone()));
    finding
}

fn name_partitions(problem: &GroupProblem) -> String {
    let first = format!("{}-{}", problem.topic, problem.partition);
    match problem.partition_count {
        0 | 1 => first,
        all => format!("{first} and {}", count(u64::from(all - 1), "other partition")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the findings for a group that waits for producer 7, while another node reports `transactions`.
    fn find_blocked(idle_ms: u64, transactions: Vec<LongTransaction>) -> Vec<Finding> {
        let problem = GroupProblem {
            kind: ProblemKind::Blocked as i32,
            group: "billing".to_owned(),
            topic: "ledger".to_owned(),
            producer_id: 7,
            duration_ms: idle_ms,
            ..Default::default()
        };
        let groups = GroupsReport { problems: vec![problem], transactions: Vec::new(), stall_ms: 300_000 };
        let other = GroupsReport { transactions, ..Default::default() };
        check_reports(&[&groups, &other], &|_| false)
    }

    fn check_blocked(idle_ms: u64, transactions: Vec<LongTransaction>) -> Vec<(Id, String)> {
        find_blocked(idle_ms, transactions).into_iter().map(|it| (it.id, it.command.unwrap())).collect()
    }

    #[test]
    fn a_finding_names_nothing_that_the_caller_may_not_describe() {
        let transaction = LongTransaction { transactional_id: "secret".into(), producer_id: 7, ..Default::default() };
        let finding = find_blocked(0, vec![transaction]).remove(0);
        let view_without = |hidden: ResourceType| {
            let visible = finding.clone().restrict(&|kind: ResourceType, _: &str| kind != hidden);
            visible.map(|it| format!("{:?}", it.to_message()))
        };
        assert_eq!([view_without(ResourceType::Group), view_without(ResourceType::Topic)], [None, None]);
        assert!(view_without(ResourceType::Cluster).unwrap().contains("secret"), "nothing here needs the cluster");
        let redacted = view_without(ResourceType::TransactionalId).unwrap();
        assert!(redacted.contains("because a transaction has been open") && !redacted.contains("secret"), "{redacted}");
    }

    #[test]
    fn a_transaction_becomes_advice_and_then_a_warning() {
        let open = |id: &str, open_ms| {
            vec![LongTransaction { transactional_id: id.to_owned(), producer_id: 7, open_ms, ..Default::default() }]
        };
        assert!(check_blocked(50, Vec::new()).is_empty(), "a short transaction should be no finding");
        assert_eq!(
            check_blocked(50, open("w", 20_000)),
            [(Id::GroupWaiting, "dohle transaction describe w".to_owned())]
        );
        let expected = (Id::GroupBlocked, "dohle transaction describe -- --yes".to_owned());
        assert_eq!(check_blocked(50, open("--yes", 300_000)), [expected]);
    }

    #[test]
    fn a_transaction_shows_its_last_write_and_its_timeout() {
        for (timeout_ms, time_left) in [(Some(900_000), "in 10 minutes"), (None, "never")] {
            let transaction = LongTransaction { producer_id: 7, open_ms: 300_000, timeout_ms, ..Default::default() };
            let Finding { evidence, hint, .. } = find_blocked(240_000, vec![transaction]).remove(0);
            assert_eq!(hint.unwrap().contains("wait for the timeout"), timeout_ms.is_some());
            assert!(evidence.contains(&("no write for", "4 minutes in ledger-0".to_owned())), "{evidence:?}");
            assert!(evidence.contains(&("times out", time_left.to_owned())), "{evidence:?}");
        }
    }

    #[test]
    fn an_unknown_outcome_is_not_taken_for_the_next_transaction_of_its_producer() {
        let kind = ProblemKind::Blocked as i32;
        let topic = "ledger".to_owned();
        let problem = GroupProblem { kind, topic, producer_id: 7, has_unknown_outcome: true, ..Default::default() };
        let next = LongTransaction { transactional_id: "w".into(), producer_id: 7, ..Default::default() };
        let report = GroupsReport { problems: vec![problem], transactions: vec![next], stall_ms: 300_000 };
        assert!(check_reports(&[&report], &|_| true).is_empty(), "a copied transaction does not hang");
        let hint = check_reports(&[&report], &|_| false).remove(0).hint.unwrap();
        assert!(hint.contains("--producer-id 7 --topic=ledger"), "{hint}");
    }

    #[test]
    fn a_transaction_that_may_have_been_committed_is_shown_and_not_aborted() {
        let expected = (Id::GroupBlocked, "dohle topic consume --partition 0 --offset 0 --limit 10 ledger".to_owned());
        assert_eq!(check_blocked(300_000, Vec::new()), [expected]);
    }

    #[test]
    fn a_group_that_is_not_ready_is_not_also_stalled() {
        let stalled = GroupProblem { kind: ProblemKind::Stalled as i32, group: "app".into(), ..Default::default() };
        let kind = ProblemKind::NotReady as i32;
        let not_ready = GroupProblem { kind, not_ready: Some(Default::default()), ..stalled.clone() };
        let report = GroupsReport { problems: vec![stalled, not_ready], ..Default::default() };
        let ids: Vec<Id> = check_reports(&[&report], &|_| false).iter().map(|finding| finding.id).collect();
        assert_eq!(ids, [Id::GroupNotReady]);
    }
}
