//! Lists the groups or transactions of all coordinators on this broker that the client is authorized to see.

use std::sync::Arc;

use futures_util::future::join_all;

use crate::broker::{HostedCoordinator, Shard};
use crate::server::kafka::auth::access::Resource;
use crate::server::kafka::request::context::RequestContext;
use crate::wire::ErrorCode;

impl RequestContext {
    /// Runs `list` on every local coordinator of type `C`. Returns the authorized items and the first error, if any.
    pub async fn list_coordinators<C: HostedCoordinator, T, F: Future<Output = Result<Vec<T>, ErrorCode>>>(
        &self,
        list: impl Fn(Arc<Shard<C>>) -> F,
        resource: impl Fn(&T) -> Resource<'_>,
    ) -> (Vec<T>, ErrorCode) {
        let shards = self.listener_context().raw_broker().coordinators::<C>();
        let listed = join_all(shards.into_iter().map(list)).await;
        let error = listed.iter().find_map(|it| it.as_ref().err().copied()).unwrap_or(ErrorCode::None);
        (listed.into_iter().flatten().flatten().filter(|it| self.authorize_one(resource(it)).is_ok()).collect(), error)
    }
}
