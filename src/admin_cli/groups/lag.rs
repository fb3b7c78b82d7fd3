//! Formats the state and lag of consumer groups for `dohle group list|describe`.

use crate::cli_core::console::{TextTable, printable};
use crate::grpc::admin::{GroupDetails, GroupSummary, MemberSummary, PartitionLag, StreamsMember, StreamsTasks};

pub(super) fn format_list(groups: &[GroupSummary]) -> TextTable {
    let mut table = TextTable::new(["GROUP", "TYPE", "STATE", "MEMBERS", "LAG"]);
    for GroupSummary { group, r#type, state, members, lag, .. } in groups {
        table.push([printable(group), r#type.clone(), state.clone(), members.to_string(), number(*lag)]);
    }
    table
}

/// Formats a number for a table cell. `None` becomes an empty string.
pub(super) fn number(number: Option<i64>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}

pub(super) fn format_group(group: &GroupDetails) -> String {
    let GroupDetails { summary, assignor, coordinator, partitions, idle_members, streams_members } = group;
    let summary = summary.clone().unwrap_or_default();
    let mut info = TextTable::default();
    info.push(["group".into(), printable(&summary.group)]);
    info.push(["type".into(), summary.r#type.clone()]);
    info.push(["state".into(), summary.state.clone()]);
    info.push(["assignor".into(), printable(assignor)]);
    info.push(["coordinator".into(), coordinator.clone()]);
    info.push(["members".into(), summary.members.to_string()]);
    info.push(["lag".into(), number(summary.lag)]);
    let mut table = TextTable::new([
        "TOPIC",
        "PARTITION",
        "CURRENT-OFFSET",
        "LOG-END-OFFSET",
        "LAG",
        "LAG-SECONDS",
        "CLIENT-ID",
        "HOST",
        "MEMBER-ID",
    ]);
    for PartitionLag { topic, partition, committed, end_offset: end, lag, lag_seconds, member, other_members } in
        partitions
    {
        for member in std::iter::once(member.as_ref()).chain(other_members.iter().map(Some)) {
            let [client, host, member] = member_cells(member);
            let [committed, end, lag, seconds] = [*committed, *end, *lag, *lag_seconds].map(number);
            table.push([topic.clone(), partition.to_string(), committed, end, lag, seconds, client, host, member]);
        }
    }
    // The table of tasks lists every member of a streams group, so the idle ones need no row here.
    if !streams_members.is_empty() {
        return format!("{}\n{}\n{}", info.render(), format_tasks(streams_members), table.render());
    }
    for member in idle_members {
        let [client, host, member] = member_cells(Some(member));
        let [topic, partition, committed, end, lag, seconds] = [const { String::new() }; 6];
        table.push([topic, partition, committed, end, lag, seconds, client, host, member]);
    }
    format!("{}\n{}", info.render(), table.render())
}

/// Formats the members of a streams group. The columns of the target appear only while a member has not reached it.
fn format_tasks(members: &[StreamsMember]) -> String {
    let has_targets = members.iter().any(|member| member.target.is_some());
    let mut header = vec!["CLIENT-ID", "HOST", "MEMBER-ID", "PROCESS", "ENDPOINT", "ACTIVE", "STANDBY"];
    if has_targets {
        header.extend(["TARGET-ACTIVE", "TARGET-STANDBY"]);
    }
    let mut table = TextTable::default();
    table.push_cells(header.into_iter().map(str::to_owned));
    for StreamsMember { member, process_id, endpoint, tasks, target } in members {
        let mut cells = Vec::from(member_cells(member.as_ref()));
        cells.extend([printable(process_id), printable(endpoint)]);
        cells.extend(task_cells(tasks.as_ref()));
        if has_targets {
            cells.extend(task_cells(target.as_ref().or(tasks.as_ref())));
        }
        table.push_cells(cells);
    }
    table.render()
}

/// Returns the table cells for the active and the standby tasks.
fn task_cells(tasks: Option<&StreamsTasks>) -> [String; 2] {
    tasks.map(|tasks| [&tasks.active, &tasks.standby].map(|ids| printable(&ids.join(",")))).unwrap_or_default()
}

/// Returns the table cells for a member's client id, host and member id.
fn member_cells(member: Option<&MemberSummary>) -> [String; 3] {
    let unassigned = || ["-".to_owned(), String::new(), String::new()];
    member.map_or_else(unassigned, |it| [&it.client_id, &it.host, &it.member_id].map(|text| printable(text)))
}
