//! What all coordinators of this broker know, as far as a client may see it.

use std::sync::Arc;

use futures_util::future::join_all;

use super::access::Resource;
use super::request_context::RequestContext;
use crate::broker::{Hosted, Shard};
use crate::wire::ErrorCode;

impl RequestContext {
    /// Has each coordinator of a kind list what it has. The error is that of one which could not.
    pub async fn list<C: Hosted, T, F: Future<Output = Result<Vec<T>, ErrorCode>>>(
        &self,
        list: impl Fn(Arc<Shard<C>>) -> F,
        resource: impl Fn(&T) -> Resource<'_>,
    ) -> (Vec<T>, ErrorCode) {
        let shards = self.listener_context().unjudged_broker().coordinators::<C>();
        let listed = join_all(shards.into_iter().map(list)).await;
        let error = listed.iter().find_map(|it| it.as_ref().err().copied()).unwrap_or(ErrorCode::None);
        (listed.into_iter().flatten().flatten().filter(|it| self.authorize_one(resource(it)).is_ok()).collect(), error)
    }
}
