//! Passes requests from API handlers to the group coordinator.
//!
//! A request is submitted before its handler returns a future, because a connection polls only its first pending
//! response. Otherwise a LeaveGroup queued behind a waiting JoinGroup would be lost if the connection closed.

use std::future::{Future, ready};
use std::sync::Arc;

use futures_util::TryFutureExt;

use crate::broker::Shard;
use crate::coordinator::group::{Env, GroupCoordinatorShard, Response};
use crate::coordinator::{Reply, RequestId};
use crate::server::kafka::auth::access::Resource;
use crate::server::kafka::request::context::RequestContext;
use crate::wire::ErrorCode;

impl RequestContext {
    /// Runs `act` on the group's coordinator. The future resolves once the result is committed.
    pub fn call_group<T, F>(&self, group: &str, act: F) -> impl Future<Output = Result<T, ErrorCode>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>) -> Reply<T> + Send + 'static,
    {
        ready(self.group_coordinator(group).map(|shard| shard.submit(act))).try_flatten()
    }

    /// Like `call_group`, for requests that the coordinator may complete much later.
    pub fn call_group_deferred<F>(
        &self,
        group: &str,
        act: F,
    ) -> impl Future<Output = Result<Response, ErrorCode>> + use<F>
    where
        F: FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>, RequestId) + Send + 'static,
    {
        ready(self.group_coordinator(group).map(|shard| shard.submit_deferred(act))).try_flatten()
    }

    pub fn group_coordinator(&self, group: &str) -> Result<Arc<Shard<GroupCoordinatorShard>>, ErrorCode> {
        self.authorize_one(Resource::Group(group)).map_err(|error| error.code)?;
        self.listener_context().raw_broker().coordinator(group)
    }

    /// Returns the client's address in Java's format, with a leading slash, as Kafka's tools display it.
    pub fn client_host(&self) -> String {
        format!("/{}", self.client.address.ip().to_canonical())
    }
}
