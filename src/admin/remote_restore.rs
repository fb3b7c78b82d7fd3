//! The `ClusterRestore` service, which runs a restore from a remote store for as long as its caller stays connected.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::remote::to_store_status;
use super::topics::origin;
use crate::base::executor::BoxFuture;
use crate::base::object_store::StoreUrl;
use crate::grpc::ResponseStream;
use crate::grpc::admin::cluster_restore_server::ClusterRestore;
use crate::grpc::admin::{RestoreClusterReply, RestoreClusterRequest, RestoreProgress, RestoreReport};
use crate::server::http_auth::Caller;
use crate::server::remote::{OperationError, RestoreAudit, restore_audited};

/// The time between two messages. They also show the caller that the node is alive.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The longest URL. Errors quote parts of it.
const MAX_URL_BYTES: usize = 1_024;

pub(super) struct ClusterRestoreService {
    node: NodeHandle,
    /// One permit, because a restore holds a backup and several data objects in memory.
    turn: Arc<Semaphore>,
}

impl ClusterRestoreService {
    pub fn new(node: NodeHandle) -> Self {
        Self { node, turn: Arc::new(Semaphore::new(1)) }
    }
}

impl ClusterRestore for ClusterRestoreService {
    async fn run(
        &self,
        request: Request<RestoreClusterRequest>,
    ) -> Result<Response<ResponseStream<RestoreClusterReply>>, Status> {
        let broker = self.node.broker()?.clone();
        let origin = origin(&request, "ClusterRestore/Run");
        let caller = Caller::of(&request)?;
        let audit = RestoreAudit::new(&self.node.security()?.audit, &caller.principal, caller.address.ip());
        let request = request.into_inner();
        if request.url.len() > MAX_URL_BYTES {
            return Err(Status::invalid_argument(format!("the URL is longer than {MAX_URL_BYTES} bytes")));
        }
        StoreUrl::parse(&request.url).map_err(|error| Status::invalid_argument(format!("invalid URL: {error}")))?;
        let busy = |_| Status::failed_precondition("this node is already running a restore");
        let permit = Arc::clone(&self.turn).try_acquire_owned().map_err(busy)?;

        let (sender, progress) = watch::channel(RestoreProgress::default());
        let restore: BoxFuture<'static, Result<RestoreReport, OperationError>> = Box::pin(async move {
            let _permit = permit;
            Box::pin(restore_audited(&broker, request, origin, sender, audit)).await
        });
        let replies = stream::unfold(Some((restore, progress)), |running| async move {
            let (mut restore, progress) = running?;
            let outcome = timeout(PROGRESS_INTERVAL, &mut restore).await;
            let reply = RestoreClusterReply { progress: Some(progress.borrow().clone()), report: None };
            Some(match outcome {
                Err(_) => (Ok(reply), Some((restore, progress))),
                Ok(Ok(report)) => (Ok(RestoreClusterReply { report: Some(report), ..reply }), None),
                Ok(Err(error)) => (Err(to_store_status(error)), None),
            })
        });
        Ok(Response::new(Box::pin(replies)))
    }
}
