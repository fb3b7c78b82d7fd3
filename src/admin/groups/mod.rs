//! The `Groups` service, which lists, describes, resets and deletes consumer groups.
//!
//! It queries the coordinators and partition leaders with Kafka requests that are relayed as the caller (`relay.rs`).

mod consumers;
mod lag;
mod lookup;
mod reset;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use tonic::{Request, Response, Status};
use tracing::info;

use super::coordinator_lists;
use super::held_lists::HeldLists;
use super::relay::{Relay, TakesPositions};
use super::session::{RelaySession, check_name_count, list_changes};
use crate::client::{Coordinator, GroupView};
use crate::grpc::ResponseStream;
use crate::grpc::admin::groups_server::Groups;
use crate::grpc::admin::{
    DeleteGroupsRequest, DeletedGroup, DescribeGroupRequest, GroupDetails, GroupOffset, GroupReset, GroupSummary,
    ListGroupsRequest, ResetGroupRequest,
};
use crate::metadata::acls::{Operation, ResourceType};
use crate::server::audit::Outcome;
use crate::server::http_auth::Caller;
use lookup::{change_inactive, ensure_inactive, require_group};

pub(super) use consumers::search_groups;

pub(super) struct GroupsService {
    pub relay: Arc<Relay>,
    pub lists: HeldLists,
}

impl Groups for GroupsService {
    async fn list(
        &self,
        request: Request<ListGroupsRequest>,
    ) -> Result<Response<ResponseStream<GroupSummary>>, Status> {
        let principal = Caller::of(&request)?.principal;
        let groups = self.relay.run_session(request, lag::list).await?;
        let stream = self.lists.stream(&principal, groups.items)?;
        Ok(coordinator_lists::respond(stream, groups.is_complete))
    }

    async fn describe(&self, request: Request<DescribeGroupRequest>) -> Result<Response<GroupDetails>, Status> {
        self.relay.run_session(request, lag::describe).await.map(Response::new)
    }

    async fn reset(&self, mut request: Request<ResetGroupRequest>) -> Result<Response<GroupReset>, Status> {
        check_name_count(request.get_ref().topics.len(), "topics")?;
        request.extensions_mut().insert(TakesPositions);
        self.relay.run_session(request, reset::run).await.map(Response::new)
    }

    async fn delete(
        &self,
        request: Request<DeleteGroupsRequest>,
    ) -> Result<Response<ResponseStream<DeletedGroup>>, Status> {
        check_name_count(request.get_ref().groups.len(), "groups")?;
        let principal = Caller::of(&request)?.principal;
        let deleted = self.relay.run_session(request, delete_groups).await?;
        self.lists.stream(&principal, deleted).map(Response::new)
    }
}

/// Deletes the groups, after checking that all of them exist and have no members.
async fn delete_groups(session: RelaySession, request: DeleteGroupsRequest) -> Result<Vec<DeletedGroup>, Status> {
    let mut groups: Vec<GroupView> = Vec::new();
    for id in &request.groups {
        session.require(Operation::Delete, ResourceType::Group, id)?;
        if groups.iter().all(|group| group.id != id.as_str()) {
            let group = require_group(&session, id).await?;
            ensure_inactive(&group)?;
            groups.push(group);
        }
    }
    let caller = &session.caller;
    for (position, group) in groups.iter().enumerate().filter(|_| !request.validate_only) {
        let GroupView { id, committed, .. } = group;
        let done = describe_deleted(&groups[..position]);
        session.begin_change(format!("group {} may or may not have been deleted{done}", shorten(id)));
        let log = |outcome| {
            info!(
                event = "admin.group_deleted",
                group = %id.escape_debug(),
                offsets = %list_changes(committed.iter().map(|(partition, offset)| format!("{partition}: {offset}"))),
                outcome,
                principal = %caller.principal,
                address = %caller.address,
                "deleted a consumer group"
            );
        };
        let delete = async |coordinator: &Coordinator| coordinator.delete(id).await;
        let deleted = change_inactive(&session, id, delete, log).await;
        deleted.map_err(|error| error.into_status(id, group.is_share_group(), &done))?;
        caller.results.set_group(id, Outcome::Ok);
    }
    Ok(groups.iter().map(to_deleted_group).collect())
}

/// Returns the end of an error message that lists the groups that the request has already deleted.
fn describe_deleted(deleted: &[GroupView]) -> String {
    match deleted {
        [] => String::new(),
        _ => format!("; these groups were deleted: {}", list_changes(deleted.iter().map(|it| shorten(&it.id)))),
    }
}

/// Shortens a group's id, because an error must fit in an HTTP header.
fn shorten(id: &str) -> String {
    id.escape_debug().take(50).collect()
}

fn to_deleted_group(group: &GroupView) -> DeletedGroup {
    let offsets = group.committed.iter().map(|(partition, offset)| GroupOffset {
        topic: partition.topic.to_string(),
        partition: partition.index.0,
        offset: offset.0,
    });
    DeletedGroup { group: group.id.to_string(), offsets: offsets.collect() }
}
