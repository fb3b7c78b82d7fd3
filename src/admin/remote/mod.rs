//! The `RemoteStorage` service, which shows, checks and claims the cluster's directory in its remote store.
//!
//! Any node can show the status (`status.rs`). A check (`check.rs`) and a claim use the store, so they need a broker
//! with `dohle.remote.url`. They run on the thread of its transfers, and stop when their caller disconnects.

mod check;
mod status;

use std::sync::Arc;

use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::findings::Surveyor;
use super::handle::NodeHandle;
use crate::base::quote::excerpt;
use crate::grpc::admin::remote_storage_server::RemoteStorage;
use crate::grpc::admin::{
    CheckRemoteReply, CheckRemoteRequest, ClaimRemoteRequest, ClaimedRemote, RemoteStatus, RemoteStatusRequest,
};
use crate::grpc::{ResponseStream, join_hints, node_unavailable};
use crate::metadata::remote::RemoteStore;
use crate::remote::RemoteAccess;
use crate::server::http_auth::{Caller, Limiter};
use crate::server::remote::{OperationError, TakeOptions, take_store, validate_take};

/// Requests for the status that an admin port serves at once. Each holds the figures of every tiered partition.
const MAX_STATUS_READERS: usize = 16;

/// Converts the error of a claim or a restore. Unless it was refused as unsafe, the outcome is unknown.
pub(super) fn to_store_status(error: OperationError) -> Status {
    match error {
        OperationError::Unsafe(error) => Status::failed_precondition(join_hints(error.message, error.hints)),
        OperationError::Failed(error) => Status::unknown(join_hints(error.message, error.hints)),
    }
}

pub(super) struct RemoteStorageService {
    node: NodeHandle,
    surveyor: Surveyor,
    status_readers: Limiter,
    /// One permit, because a check holds the listings of several partitions in memory.
    check_turn: Arc<Semaphore>,
    /// One permit, because two claims would outbid each other.
    claim_turn: Semaphore,
}

impl RemoteStorageService {
    pub fn new(node: NodeHandle, surveyor: Surveyor) -> Self {
        Self {
            node,
            surveyor,
            status_readers: Limiter::new("requests_for_the_remote_status", MAX_STATUS_READERS),
            check_turn: Arc::new(Semaphore::new(1)),
            claim_turn: Semaphore::new(1),
        }
    }

    /// Fails unless this node can use the store, and the cluster has a directory there.
    fn find_store(&self) -> Result<(Arc<RemoteAccess>, RemoteStore), Status> {
        let refuse = |message: &str, hint: &str| Status::failed_precondition(join_hints(message, [hint]));
        let Some(access) = self.node.broker()?.remote() else {
            return Err(refuse("this node has no remote store", "set dohle.remote.url on every broker"));
        };
        let Some(store) = access.store_state() else {
            return Err(refuse("the cluster has no directory in the store yet", "run `dohle remote status`"));
        };
        Ok((Arc::clone(access), store))
    }
}

impl RemoteStorage for RemoteStorageService {
    async fn status(&self, request: Request<RemoteStatusRequest>) -> Result<Response<RemoteStatus>, Status> {
        let caller = Caller::of(&request)?;
        let _permit = self.status_readers.try_acquire(&caller.principal)?;
        Box::pin(status::collect(&self.node, &self.surveyor, caller)).await.map(Response::new)
    }

    async fn check(
        &self,
        request: Request<CheckRemoteRequest>,
    ) -> Result<Response<ResponseStream<CheckRemoteReply>>, Status> {
        let request = request.into_inner();
        let (access, _) = self.find_store()?;
        let broker = self.node.broker()?.clone();
        let image = self.node.image()?;
        if let Some(name) = request.topics.iter().find(|name| image.topics().named(name).is_none()) {
            return Err(Status::not_found(format!("topic {} does not exist", excerpt(name))));
        }
        let busy = |_| Status::failed_precondition("this node is already checking the store");
        let permit = Arc::clone(&self.check_turn).try_acquire_owned().map_err(busy)?;
        check::start(broker, &access, request, permit).map(Response::new)
    }

    async fn claim(&self, request: Request<ClaimRemoteRequest>) -> Result<Response<ClaimedRemote>, Status> {
        let ClaimRemoteRequest { validate_only, accept_loss, adopt_uploads } = request.into_inner();
        let (access, store) = self.find_store()?;
        let broker = self.node.broker()?.clone();
        let busy = |_| Status::failed_precondition("this node is already claiming the directory");
        let _permit = self.claim_turn.try_acquire().map_err(busy)?;

        let claim = async move {
            if validate_only {
                Box::pin(validate_take(&broker, accept_loss)).await
            } else {
                let options = TakeOptions { accepts_loss: accept_loss, adopts_uploads: adopt_uploads };
                Box::pin(take_store(&broker, options)).await
            }
        };
        let claimed = access.run(claim).await.ok_or_else(|| node_unavailable("this node is stopping"))?;

        // A claim that fails in a later step has already changed the metadata, so its outcome is unknown.
        claimed.map_err(to_store_status)?;
        let previous_ownership = store.ownership.name().to_owned();
        Ok(Response::new(ClaimedRemote { directory: store.directory.to_string(), previous_ownership }))
    }
}
