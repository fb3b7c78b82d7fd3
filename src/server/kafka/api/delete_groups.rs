//! DeleteGroups (42), versions 0-2. Deletes empty groups and their committed offsets.
//!
//! Errors (per group): NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND, NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS,
//! COORDINATOR_NOT_AVAILABLE. A share group is not empty while it has dead letters pending.
//!
//! A group with many offsets is deleted in steps, and the response waits until the last one is committed.

use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::steps::run_each;
use crate::coordinator::Reply;
use crate::coordinator::steps::Progress;
use crate::kafka_wire::messages::delete_groups::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse};
use crate::kafka_wire::{ErrorCode, Text};
use crate::server::kafka::auth::{Operation, Permission};
use crate::server::kafka::coordinator::{MAX_COORDINATOR_CALLS, SKIPPED};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Delete);

/// The pause between two steps of a deletion. With one replica, waiting for a step's commit takes no time.
const STEP_PAUSE: Duration = Duration::from_millis(1);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: DeleteGroupsRequest,
) -> impl Future<Output = DeleteGroupsResponse> {
    let start = move |group_id: Text| delete(&context, group_id);
    let skip = |group_id: Text| DeletableGroupResult { group_id, error_code: SKIPPED, ..Default::default() };
    let deleted = run_each(dedup(request.groups_names, Text::clone), MAX_COORDINATOR_CALLS, start, skip);
    async move { DeleteGroupsResponse { results: deleted.await, ..Default::default() } }
}

fn delete(context: &Rc<RequestContext>, group_id: Text) -> impl Future<Output = DeletableGroupResult> + use<> {
    let group = group_id.clone();
    let deleted = context.call_group(&group_id, move |groups, env| match groups.is_empty_share_group(&group) {
        true => Reply::now(None),
        false => {
            let Reply { response, after } = groups.delete(env, &group);
            Reply { response: Some(response), after }
        }
    });
    let context = Rc::clone(context);
    async move {
        let error_code = match deleted.await {
            // The box keeps the futures of all other groups small.
            Ok(None) => Box::pin(delete_share_group(&context, &group_id)).await.unwrap_or_else(|code| code),
            Ok(Some(Ok(Progress::Done))) => ErrorCode::None,
            Ok(Some(Ok(Progress::Unfinished))) => match Box::pin(finish_deletion(&context, &group_id)).await {
                // A member has joined after a long pause. This error would claim that all offsets are still there.
                ErrorCode::NonEmptyGroup => ErrorCode::CoordinatorNotAvailable,
                code => code,
            },
            Ok(Some(Err(code))) | Err(code) => code,
        };
        DeletableGroupResult { group_id, error_code, ..Default::default() }
    }
}

/// Deletes a share group's delivery state and then the group. This order lets a retry find the group after a failure.
async fn delete_share_group(context: &Rc<RequestContext>, group_id: &Text) -> Result<ErrorCode, ErrorCode> {
    let broker = context.broker(&context.authorize_share_group(group_id)?);
    let version = context.require_empty_share_group(group_id, false).await?;
    let state_deleted = broker.share_groups().delete_state(group_id, context.client.owner(), None, version).await;
    state_deleted.ok_or(ErrorCode::CoordinatorNotAvailable)??;
    match finish_deletion(context, group_id).await {
        // A member that has just joined never saw the deleted state, so it has in effect created a new group.
        ErrorCode::NonEmptyGroup => Ok(ErrorCode::None),
        code => Ok(code),
    }
}

/// Deletes the rest of a group of which a part is already gone.
async fn finish_deletion(context: &Rc<RequestContext>, group_id: &Text) -> ErrorCode {
    loop {
        let group = group_id.clone();
        let deleted = context.call_group(group_id, move |groups, env| groups.delete(env, &group)).await;
        match deleted.flatten() {
            Ok(Progress::Unfinished) => sleep(STEP_PAUSE).await,
            // If the group is missing, another request has completed the deletion.
            Ok(Progress::Done) | Err(ErrorCode::GroupIdNotFound) => return ErrorCode::None,
            // The result must not be an error which means that nothing has changed.
            Err(ErrorCode::CoordinatorLoadInProgress) => return ErrorCode::CoordinatorNotAvailable,
            Err(code) => return code,
        }
    }
}
