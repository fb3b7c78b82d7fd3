//! Looks up consumer groups and checks whether they can be modified safely.

use crate::cli::Exit;
use crate::cli::admin::target::{CliError, RETRY_TIMEOUT, not_found};
use crate::client::{Coordinator, GroupView, KafkaCluster, MemberView};
use crate::wire::Text;

/// Describes the group, or returns `None` if it does not exist.
pub(super) async fn find(cluster: &KafkaCluster, id: &str) -> Result<Option<GroupView>, CliError> {
    let id = Text::from(id);
    let ids = std::slice::from_ref(&id);
    let found = cluster.with_coordinator(&id, RETRY_TIMEOUT, async |coordinator| coordinator.describe(ids).await);
    Ok(found.await?.pop())
}

pub(super) async fn require_group(cluster: &KafkaCluster, id: &str) -> Result<GroupView, CliError> {
    match find(cluster, id).await? {
        Some(group) => Ok(group),
        None => {
            Err(not_found("group", id, &cluster.with_all_coordinators(RETRY_TIMEOUT, Coordinator::group_ids).await?))
        }
    }
}

/// Fails if the group has members, because they would keep consuming and ignore a reset or deletion.
pub(super) fn ensure_inactive(group: &GroupView) -> Result<(), CliError> {
    const MAX_LISTED: usize = 3;
    if group.members.is_empty() {
        return Ok(());
    }
    let mut members: Vec<String> = group.members.iter().take(MAX_LISTED).map(format_member).collect();
    if let Some(more) = group.members.len().checked_sub(MAX_LISTED).filter(|more| *more > 0) {
        members.push(format!("{more} more"));
    }
    let (id, members) = (&group.id, members.join(", "));
    let message = format!("group {id} has active members: {members}\nhint: stop these consumers, then try again");
    Err(CliError { exit: Exit::Unsafe, message })
}

fn format_member(member: &MemberView) -> String {
    format!("{} on {} ({})", member.client_id, host(member), member.id)
}

/// Returns the member's host without the leading slash that Java adds, as in `/10.0.0.1`.
pub(super) fn host(member: &MemberView) -> &str {
    member.host.as_str().trim_start_matches('/')
}
