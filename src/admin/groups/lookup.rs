//! Looks up consumer groups and checks whether they can be modified safely.

use std::cell::Cell;

use tonic::Status;

use crate::admin::limits::RELAY_RETRY_TIMEOUT;
use crate::admin::session::{RelaySession, log_outcome, not_found};
use crate::base::quote::{excerpt, format_command};
use crate::broker::CONSUMER_OFFSETS;
use crate::client::{ClientError, Coordinator, GroupView, MemberView};
use crate::grpc::join_hints;
use crate::kafka_wire::{ErrorCode, Text};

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

/// Sends a change that needs an inactive group, after `begin_change`, and calls `log` with its outcome.
///
/// A coordinator that refuses the change has applied none of it, so the outcome is known. That does not hold after a
/// retry, because an earlier attempt may have succeeded.
pub(super) async fn change_inactive(
    session: &RelaySession,
    id: &Text,
    change: impl AsyncFn(&Coordinator) -> Result<(), ClientError>,
    log: impl Fn(&'static str),
) -> Result<(), ChangeError> {
    let attempts = Cell::new(0_u32);
    let is_refused = Cell::new(false);
    let attempt = async |coordinator: &Coordinator| {
        attempts.set(attempts.get() + 1);
        let result = change(coordinator).await;
        let is_in_use = result.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::NonEmptyGroup));
        is_refused.set(is_in_use && attempts.get() == 1);
        result
    };
    let log = |outcome: &'static str| log(if is_refused.get() { "refused" } else { outcome });
    let send = Box::pin(session.cluster.with_coordinator(id, RELAY_RETRY_TIMEOUT, attempt));
    match log_outcome(send, log).await {
        Ok(()) => Ok(()),
        Err(_) if is_refused.get() => {
            session.end_change();
            Err(ChangeError::Refused)
        }
        Err(error) => Err(ChangeError::Failed(error.into())),
    }
}

/// Why a change of an inactive group did not succeed.
pub(super) enum ChangeError {
    /// The group is still in use, and is unchanged.
    Refused,
    Failed(Status),
}

impl ChangeError {
    /// `done` describes what the request has changed before, and may be empty.
    pub fn into_status(self, id: &str, is_share_group: bool, done: &str) -> Status {
        if let Self::Failed(status) = self {
            return status;
        }
        let name = excerpt(id);
        let reason = match is_share_group {
            true => "its dead letters are still waiting to be written, or a member has just joined",
            false => "a member has just joined",
        };
        let message = format!("group {name} was not changed, because {reason}{done}");
        let hint = format_command(&["explain", "group"], &[id]).map(|command| format!("run `{command}`"));
        Status::failed_precondition(join_hints(message, hint))
    }
}

fn format_member(member: &MemberView) -> String {
    format!("{} on {} ({})", member.client_id.escape_debug(), host(member), member.id.escape_debug())
}

/// Returns the member's host without the leading slash that Java adds, as in `/10.0.0.1`.
pub(super) fn host(member: &MemberView) -> &str {
    member.host.as_str().trim_start_matches('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_quotes_the_group_for_a_shell() {
        let status = ChangeError::Refused.into_status("-a; reboot", false, "");
        assert!(status.message().ends_with("run `dohle explain group -- '-a; reboot'`"), "{status}");
    }
}
