//! The `Metadata` service, which queries the metadata history and streams backups.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::history::queries::HistoryQueries;
use crate::grpc::admin::metadata_server::Metadata;
use crate::grpc::admin::{
    BackupChunk, BackupRequest, MetadataAtRequest, MetadataDiffRequest, MetadataLogReply, MetadataLogRequest,
    MetadataState,
};
use crate::grpc::{ResponseStream, node_unavailable};
use crate::metadata::Image;
use crate::quorum::limits::RAFT_SNAPSHOT_CHUNK_BYTES;
use crate::quorum::{Backup, StoredMetadata};
use crate::server::http_auth::{Caller, has_loaded_metadata};

pub(super) struct MetadataService {
    pub node: NodeHandle,
    pub queries: Arc<HistoryQueries>,
}

impl Metadata for MetadataService {
    async fn log(
        &self,
        request: Request<MetadataLogRequest>,
    ) -> Result<Response<ResponseStream<MetadataLogReply>>, Status> {
        self.queries.list_history(Caller::of(&request)?, request.into_inner()).await.map(Response::new)
    }

    async fn diff(
        &self,
        request: Request<MetadataDiffRequest>,
    ) -> Result<Response<ResponseStream<MetadataLogReply>>, Status> {
        self.queries.diff_history(Caller::of(&request)?, request.into_inner()).map(Response::new)
    }

    async fn at(&self, request: Request<MetadataAtRequest>) -> Result<Response<ResponseStream<MetadataState>>, Status> {
        self.queries.past_state(Caller::of(&request)?, request.into_inner()).map(Response::new)
    }

    async fn backup(&self, _: Request<BackupRequest>) -> Result<Response<ResponseStream<BackupChunk>>, Status> {
        let state = self.node.state()?;
        let image = self.node.image()?;
        if !has_loaded_metadata(&image, state.services.broker.as_ref()) {
            return Err(node_unavailable("this node has not loaded the metadata yet"));
        }
        let as_of = Some(state.world.clock.now());
        let metadata = StoredMetadata { image: Image::clone(&image), voters: state.services.voters(), as_of };
        let mut file = Bytes::from(Backup { cluster: state.services.cluster, metadata }.encode());
        let chunks = std::iter::from_fn(move || {
            let data = file.split_to(file.len().min(RAFT_SNAPSHOT_CHUNK_BYTES));
            (!data.is_empty()).then_some(Ok(BackupChunk { data }))
        });
        Ok(Response::new(Box::pin(stream::iter(chunks))))
    }
}
