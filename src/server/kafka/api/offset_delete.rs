//! OffsetDelete (47), version 0. Forgets the offsets that a group committed for partitions it does not read any more.
//!
//! Answers, for the request and for each partition: what the coordinator says (`coordinator/group/offsets/delete.rs`),
//! among it GROUP_SUBSCRIBED_TO_TOPIC; NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.

use std::future::Future;
use std::rc::Rc;

use futures_util::TryFutureExt;

use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::messages::offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};

pub const NEEDS: Needs = Needs::group(Operation::Delete);

pub fn answer(context: Rc<RequestContext>, request: OffsetDeleteRequest) -> impl Future<Output = OffsetDeleteResponse> {
    let group = request.group_id.clone();
    let allowed = context.authorize_topics(Operation::Read, request.topics.iter().map(|it| Resource::Topic(&it.name)));
    let deleted = allowed.map(|()| context.ask_group(&group, move |groups, env| groups.delete_offsets(env, &request)));
    async { deleted?.await }.unwrap_or_else(|error_code| OffsetDeleteResponse { error_code, ..Default::default() })
}
