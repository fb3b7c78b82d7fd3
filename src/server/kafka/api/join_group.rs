//! JoinGroup (11), versions 0-9. A member of a classic group wants to be in its next generation, and is answered when
//! that begins.
//!
//! Answers: what the coordinator says (`coordinator/group/classic/join.rs`), among it MEMBER_ID_REQUIRED, with which a
//! new member (4+) gets its id; NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.

use std::future::Future;
use std::rc::Rc;

use crate::coordinator::group::{Client, Response};
use crate::server::kafka::access::{Needs, Operation};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::messages::join_group::{JoinGroupRequest, JoinGroupResponse};

pub const NEEDS: Needs = Needs::group(Operation::Read);

pub fn answer(context: Rc<RequestContext>, request: JoinGroupRequest) -> impl Future<Output = JoinGroupResponse> {
    let (group, member_id, version) = (request.group_id.clone(), request.member_id.clone(), context.version());
    let (id, host) = (context.header.client_id.clone().unwrap_or_default(), context.client_host());
    let joined = context.ask_group_and_wait(&group, move |groups, env, to| {
        groups.join(env, to, Client { id: &id, host: &host }, version, &request);
    });
    async move {
        match joined.await {
            Ok(Response::JoinGroup(response)) => response,
            Ok(other) => unreachable!("JoinGroup is not answered by {other:?}"),
            Err(error_code) => JoinGroupResponse { error_code, member_id, protocol_name: None, ..Default::default() },
        }
    }
}
