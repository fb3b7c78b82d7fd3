//! The `MirrorPeer` service of the peer port. The calling node has already checked its caller's permissions.

use tonic::{Request, Response, Status};

use super::checkpoint::{store_offsets, store_restored};
use super::peers::{PartitionCopy, decode_id};
use super::service::MirrorService;
use crate::base::ids::{Offset, PartitionIndex, TopicId};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::peer::mirror_peer_server::{MirrorPeer, MirrorPeerServer};
use crate::grpc::peer::{
    CheckPromotionReply, CheckPromotionRequest, CopyOffsetsReply, CopyOffsetsRequest, DescribeCopiesReply,
    DescribeCopiesRequest, DescribeMirrorReply, DescribeMirrorRequest, FollowStartsReply, FollowStartsRequest,
};
use crate::metadata::mirrors::MirrorId;
use crate::quorum::SetOnce;

struct MirrorPeerService(SetOnce<MirrorService>);

/// Creates the service for the peer port.
pub(crate) fn create_peer_service(mirrors: SetOnce<MirrorService>) -> MirrorPeerServer<impl MirrorPeer> {
    MirrorPeerServer::new(MirrorPeerService(mirrors))
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

impl MirrorPeerService {
    /// Returns this broker's service, unless a request comes from another cluster. An encoded `ClusterIdentity` begins
    /// with the cluster id, so a caller may send either.
    fn service_for(&self, cluster_id: &[u8]) -> Result<&MirrorService, Status> {
        let service = self.0.get()?;
        if !cluster_id.starts_with(&service.broker().cluster().0.0) {
            return Err(Status::failed_precondition("the request's cluster id does not match this node's"));
        }
        Ok(service)
    }
}

impl MirrorPeer for MirrorPeerService {
    async fn describe_copies(
        &self,
        request: Request<DescribeCopiesRequest>,
    ) -> Result<Response<DescribeCopiesReply>, Status> {
        let request = request.into_inner();
        let service = self.service_for(&request.cluster_id)?;
        let mirror = MirrorId(decode_id(&request.mirror_id)?);
        let partitions = service.fetch_states(mirror).await.into_iter().map(PartitionCopy::encode).collect();
        Ok(Response::new(DescribeCopiesReply { partitions, copied_bytes: service.copied_bytes(mirror) }))
    }

    async fn follow_starts(
        &self,
        request: Request<FollowStartsRequest>,
    ) -> Result<Response<FollowStartsReply>, Status> {
        let request = request.into_inner();
        let service = self.service_for(&request.cluster_id)?;
        let mut starts = Vec::new();
        for start in request.starts {
            starts.push((TopicId(decode_id(&start.topic_id)?), PartitionIndex(start.partition), Offset(start.start)));
        }
        service.move_starts(starts).await;
        Ok(Response::new(FollowStartsReply {}))
    }

    async fn describe_mirror(
        &self,
        request: Request<DescribeMirrorRequest>,
    ) -> Result<Response<DescribeMirrorReply>, Status> {
        let request = request.into_inner();
        self.service_for(&request.cluster_id)?.coordinators().describe(request).map(Response::new)
    }

    async fn check_promotion(
        &self,
        request: Request<CheckPromotionRequest>,
    ) -> Result<Response<CheckPromotionReply>, Status> {
        let request = request.into_inner();
        self.service_for(&request.cluster_id)?.coordinators().check_promotion(request).await.map(Response::new)
    }

    async fn copy_offsets(&self, request: Request<CopyOffsetsRequest>) -> Result<Response<CopyOffsetsReply>, Status> {
        let request = request.into_inner();
        let broker = self.service_for(&request.cluster_id)?.broker();
        Ok(Response::new(Box::pin(store_offsets(broker, request)).await))
    }

    async fn restore_offsets(
        &self,
        request: Request<CopyOffsetsRequest>,
    ) -> Result<Response<CopyOffsetsReply>, Status> {
        let request = request.into_inner();
        let broker = self.service_for(&request.cluster_id)?.broker();
        Ok(Response::new(Box::pin(store_restored(broker, request)).await))
    }
}
