//! The `Metadata` service, which streams backups.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use tonic::{Request, Response, Status};

use super::AdminServices;
use crate::base::limits::RAFT_SNAPSHOT_CHUNK_BYTES;
use crate::metadata::Image;
use crate::quorum::{Backup, StoredMetadata};
use crate::rpc::admin::metadata_server::Metadata;
use crate::rpc::admin::{BackupChunk, BackupRequest};

#[tonic::async_trait]
impl Metadata for AdminServices {
    type BackupStream = BoxStream<'static, Result<BackupChunk, Status>>;

    async fn backup(&self, _: Request<BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        let (state, image) = (self.state()?, self.image()?);
        // A starting broker replays the log, so its image may be far behind until it contains the registration.
        let epoch = state.services.broker.as_ref().map(|broker| broker.epoch().map_or(i64::MAX, |epoch| epoch.0));
        if image.cluster().id.is_none() || epoch.is_some_and(|epoch| image.applied().0.cast_signed() < epoch) {
            return Err(Status::unavailable("this node has not loaded the metadata yet"));
        }
        let as_of = Some(state.clock.now());
        let metadata = StoredMetadata { image: Image::clone(&image), voters: state.services.voters(), as_of };
        let mut file = Bytes::from(Backup { cluster: state.services.cluster, metadata }.encode());
        let chunks = std::iter::from_fn(move || {
            let data = file.split_to(file.len().min(RAFT_SNAPSHOT_CHUNK_BYTES));
            (!data.is_empty()).then_some(Ok(BackupChunk { data }))
        });
        Ok(Response::new(Box::pin(stream::iter(chunks))))
    }
}
