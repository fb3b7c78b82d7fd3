//! Formats the output of `dohle explain group`. Every sentence restates a field that the coordinator reported.

use crate::admin_cli::findings::format_finding;
use crate::base::counts::count_of;
use crate::cli_core::calendar::format_utc;
use crate::cli_core::console::printable;
use crate::grpc::admin::{ExplainedMember, ExplainedMemberStatus, GroupEvent, GroupEventCause, GroupExplanation};

pub(super) fn format_explanation(group: &GroupExplanation) -> String {
    let mut lines = format_state(group);
    lines.extend(format_waits(group));
    lines.extend(match (&group.dead_letter_topic, &group.dead_letter_problem) {
        (_, Some(problem)) => Some(format!("It drops its dead letters, because {problem}.")),
        (topic, None) => topic.as_ref().map(|topic| format!("Its dead letters go to topic {}.", printable(topic))),
    });
    lines.extend(
        group.dead_letter_denial.as_ref().map(|it| format!("Its dead letters wait, because {}.", printable(it))),
    );
    let GroupExplanation { coordinator_id, protocol, state, generation, member_count, .. } = group;
    let counter = if protocol == "classic" { "generation" } else { "epoch" };
    lines.push(format!(
        "\nState {state}, {protocol} protocol, {counter} {generation}, {}, coordinated by node {coordinator_id}.\n",
        count_of(u64::from(*member_count), "member")
    ));
    if group.events.is_empty() {
        lines.push(format!("Node {coordinator_id} has no recent events of this group."));
    } else {
        lines.push(format!("Recent events on node {coordinator_id}:"));
        lines.extend(group.events.iter().map(format_event));
    }

    // The findings come first, because a group that is stuck often has healthy members.
    let findings: String = group.findings.iter().map(|finding| format_finding(finding) + "\n").collect();
    findings + &lines.join("\n") + "\n"
}

fn format_state(group: &GroupExplanation) -> Vec<String> {
    let name = printable(&group.group);
    if let Some(not_ready) = &group.not_ready {
        let mut lines = vec![format!("{name} is not ready, because {}.", not_ready.reason_text)];
        if !not_ready.detail.is_empty() {
            lines.push(format!("  detail: {}", printable(&not_ready.detail)));
        }
        lines.push(format!("  hint: {}", not_ready.hint));
        return lines;
    }
    match (group.rebalancing_ms.map(format_duration), &group.rebalance_cause) {
        (Some(elapsed), Some(cause)) if cause.reason == "resumed" => vec![
            format!("{name} has been rebalancing for at least {elapsed}."),
            "The start and the cause are not recorded, because the coordinator loaded the group afterwards.".to_owned(),
        ],
        (Some(elapsed), Some(cause)) => vec![
            format!("{name} has been rebalancing for {elapsed}."),
            format!("The rebalance started because {}.", format_cause(cause)),
        ],
        _ if group.member_count == 0 => vec![format!("{name} has no members.")],
        _ => vec![format!("{name} is not rebalancing.")],
    }
}

/// Describes everything that the group is waiting for.
fn format_waits(group: &GroupExplanation) -> Vec<String> {
    let mut lines = Vec::new();
    let (delay_key, interval_key) = match group.protocol.as_str() {
        "streams" => ("group.streams.initial.rebalance.delay.ms", "group.streams.assignment.interval.ms"),
        _ => ("group.initial.rebalance.delay.ms", "group.consumer.assignment.interval.ms"),
    };
    if let Some(delay) = group.initial_delay_ends_in_ms.map(format_duration) {
        lines.push(format!("It waits at least {delay} longer for more members ({delay_key})."));
    }
    if group.state == "Assigning" {
        lines.push(format!(
            "It needs a new assignment, which the coordinator computes when a member sends a heartbeat, at most once \
             per {interval_key}."
        ));
    }
    for status in &group.awaited {
        let member = status.member.as_ref().map(format_member).unwrap_or_default();
        lines.push(format!("It is waiting for {member} to {}.", status.action_text));
        lines.push(format_deadlines(status));
    }
    let unlisted = group.awaited_count.saturating_sub(group.awaited.len() as u32);
    if unlisted > 0 {
        lines.push(format!("It is also waiting for another {}.", count_of(u64::from(unlisted), "member")));
    }
    // The end of the join phase does not remove static members and unused member ids, so their lines omit it.
    let join_phase = group.join_phase_ends_in_ms;
    if let Some(timeout) = join_phase.filter(|_| group.awaited.iter().any(|it| it.action_due_in_ms != join_phase)) {
        lines.push(format!("Members that have rejoined stop waiting for the others in {}.", format_duration(timeout)));
    }
    if let Some(status) = group.longest_silent.as_ref().filter(|_| group.awaited.is_empty()) {
        let member = status.member.as_ref().map(format_member).unwrap_or_default();
        lines.push(format!("Its least recently active member is {}.", member.trim_start_matches("member ")));
        lines.push(format_deadlines(status));
    }
    if !group.is_committed {
        let text = "Its latest change is not committed to __consumer_offsets yet, so the responses that depend on that \
                    change are delayed.";
        lines.push(text.to_owned());
    }
    lines
}

/// Formats the time since a member's last contact, and the time until its removal.
fn format_deadlines(status: &ExplainedMemberStatus) -> String {
    let heard = match status.silent_ms {
        Some(silent) => format!("was last heard from {} ago", format_duration(silent)),
        None if status.action == "join" => "has not used that id yet".to_owned(),
        None => "has not been heard from since the coordinator loaded the group".to_owned(),
    };
    let if_silent = |ms| format!(", and will be removed in {} if it stays silent", format_duration(ms));
    let removal = match (status.session_expires_in_ms, status.action_due_in_ms) {
        (Some(session), Some(due)) if session < due => {
            format!("{}, or in {} if it only sends heartbeats", if_silent(session), format_duration(due))
        }
        (_, Some(due)) => format!(", and will be removed in {} unless it does so", format_duration(due)),
        (Some(session), None) => if_silent(session),
        (None, None) => String::new(),
    };
    format!("  That member {heard}{removal}.")
}

fn format_event(event: &GroupEvent) -> String {
    let cause = event.cause.as_ref().map(format_cause).unwrap_or_default();
    let duration = event.duration_ms.map(|ms| format!(" after {}", format_duration(ms))).unwrap_or_default();
    format!("{}  {:19}  {cause}{duration}", format_utc(event.timestamp_ms), event.event.replace('_', " "))
}

fn format_cause(cause: &GroupEventCause) -> String {
    let subject = cause.member.as_ref().map(|member| format_member(member) + " ").unwrap_or_default();
    let quote = cause.client_reason.as_ref().map(|text| format!(" (client's reason: \"{}\")", printable(text)));
    format!("{subject}{}{}", cause.reason_text, quote.unwrap_or_default())
}

fn format_member(member: &ExplainedMember) -> String {
    let ExplainedMember { member_id, instance_id, client_id, host } = member;
    let mut details = Vec::from_iter((!host.is_empty()).then(|| host.clone()));
    details.extend(instance_id.as_ref().map(|id| format!("instance {id}")));
    // In a classic group, the member id usually starts with the client id.
    details.extend((!member_id.starts_with(client_id.as_str())).then(|| format!("client {client_id}")));
    let details = if details.is_empty() { String::new() } else { format!(" ({})", details.join(", ")) };
    printable(&format!("member {member_id}{details}"))
}

fn format_duration(ms: u64) -> String {
    match ms / 1_000 {
        0 => format!("{ms} ms"),
        seconds @ 1..600 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::NotReady;

    #[test]
    fn a_group_that_is_not_ready_shows_the_detail_only_if_there_is_one() {
        let explain = |detail: &str| {
            let not_ready = NotReady {
                reason_text: "a source topic does not exist".into(),
                detail: detail.into(),
                hint: "create it".into(),
                ..Default::default()
            };
            format_state(&GroupExplanation { group: "app".into(), not_ready: Some(not_ready), ..Default::default() })
        };
        let reason = "app is not ready, because a source topic does not exist.";
        assert_eq!(explain("No words."), [reason, "  detail: No words.", "  hint: create it"]);
        assert_eq!(explain(""), [reason, "  hint: create it"]);
    }

    #[test]
    fn removal_time_is_the_earlier_deadline() {
        let describe = |silent_ms, session_expires_in_ms, action_due_in_ms| {
            let status =
                ExplainedMemberStatus { silent_ms, session_expires_in_ms, action_due_in_ms, ..Default::default() };
            format_deadlines(&status)
        };
        assert_eq!(
            describe(Some(12_400), Some(33_000), Some(290_000)),
            "  That member was last heard from 12 s ago, and will be removed in 33 s if it stays silent, or in 290 s \
             if it only sends heartbeats."
        );
        assert_eq!(
            describe(Some(80), Some(45_000), Some(5_000)),
            "  That member was last heard from 80 ms ago, and will be removed in 5 s unless it does so."
        );
        assert_eq!(
            describe(None, Some(900_000), None),
            "  That member has not been heard from since the coordinator loaded the group, and will be removed in 15 \
             min if it stays silent."
        );
    }
}
