//! How handlers reach the coordinator of a group.
//!
//! A request acts on its group before its handler returns a future: only the first waiting answer of a connection is
//! polled, and a LeaveGroup behind a JoinGroup that waits must not be lost with the connection.

use std::future::{Future, ready};
use std::sync::Arc;

use futures_util::TryFutureExt;

use super::access::Resource;
use super::request_context::RequestContext;
use crate::broker::Shard;
use crate::coordinator::group::{Env, Groups, Response};
use crate::coordinator::{Reply, RequestId};
use crate::wire::ErrorCode;

impl RequestContext {
    /// Has a group's coordinator answer. Returns when what it says is committed.
    pub fn ask_group<T, F>(&self, group: &str, act: F) -> impl Future<Output = Result<T, ErrorCode>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut Groups, &mut Env<'_>) -> Reply<T> + Send + 'static,
    {
        ready(self.coordinator(group).map(|shard| shard.ask(act))).try_flatten()
    }

    /// Like `ask_group`, for what a coordinator may answer much later.
    pub fn ask_group_and_wait<F>(
        &self,
        group: &str,
        act: F,
    ) -> impl Future<Output = Result<Response, ErrorCode>> + use<F>
    where
        F: FnOnce(&mut Groups, &mut Env<'_>, RequestId) + Send + 'static,
    {
        ready(self.coordinator(group).map(|shard| shard.ask_and_wait(act))).try_flatten()
    }

    pub fn coordinator(&self, group: &str) -> Result<Arc<Shard<Groups>>, ErrorCode> {
        self.authorize_one(Resource::Group(group)).map_err(|declined| declined.code)?;
        self.listener_context().unjudged_broker().coordinator(group)
    }

    /// The client's address as Java prints it, with a slash: so Kafka's tools show it.
    pub fn client_host(&self) -> String {
        format!("/{}", self.client.address.ip().to_canonical())
    }
}
