//! Looks up consumer groups and checks whether they can be modified safely.

use tonic::Status;

use crate::admin::limits::RELAY_RETRY_TIMEOUT;
use crate::admin::session::{RelaySession, not_found};
use crate::broker::CONSUMER_OFFSETS;
use crate::client::{Coordinator, GroupView, MemberView};
use crate::grpc::join_hints;
use crate::kafka_wire::Text;

/// Describes the group, or returns `None` if it does not exist.
pub(super) async fn find(session: &RelaySession, id: &str) -> Result<Option<GroupView>, Status> {
    if !session.has_topic(CONSUMER_OFFSETS.name) {
        return Ok(None);
    }
    let id = Text::from(id);
    let describe = async |coordinator: &Coordinator| coordinator.describe(std::slice::from_ref(&id)).await;
    Ok(session.cluster.with_coordinator(&id, RELAY_RETRY_TIMEOUT, describe).await?.pop())
}

pub(super) async fn require_group(session: &RelaySession, id: &str) -> Result<GroupView, Status> {
    if let Some(group) = find(session, id).await? {
        return Ok(group);
    }
    let known_ids = session.cluster.with_all_coordinators(RELAY_RETRY_TIMEOUT, Coordinator::group_ids).await?;
    Err(not_found("group", id, &known_ids))
}

/// Fails if the group has members, because they would keep consuming and ignore a reset or deletion.
pub(super) fn ensure_inactive(group: &GroupView) -> Result<(), Status> {
    /// A few members are enough to find the application. The rest are counted.
    const MAX_LISTED: usize = 3;
    if group.members.is_empty() {
        return Ok(());
    }
    let mut members: Vec<String> = group.members.iter().take(MAX_LISTED).map(format_member).collect();
    if let Some(more) = group.members.len().checked_sub(MAX_LISTED).filter(|more| *more > 0) {
        members.push(format!("{more} more"));
    }
    let id = group.id.escape_debug();
    let members = members.join(", ");
    let message = format!("group {id} has active members: {members}");
    Err(Status::failed_precondition(join_hints(message, ["stop these consumers, then try again"])))
}

fn format_member(member: &MemberView) -> String {
    format!("{} on {} ({})", member.client_id.escape_debug(), host(member), member.id.escape_debug())
}

/// Returns the member's host without the leading slash that Java adds, as in `/10.0.0.1`.
pub(super) fn host(member: &MemberView) -> &str {
    member.host.as_str().trim_start_matches('/')
}
