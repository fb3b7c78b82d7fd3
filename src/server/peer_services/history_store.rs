//! The gRPC service through which nodes read a controller's metadata history.

use tonic::{Request, Response, Status};

use crate::grpc::controller as proto;
use crate::quorum::{Controller, HistoryStore, SetOnce};
use proto::history_store_server::HistoryStoreServer;

struct HistoryService(SetOnce<Controller>);

pub(super) fn service(
    controller: SetOnce<Controller>,
) -> HistoryStoreServer<impl proto::history_store_server::HistoryStore> {
    HistoryStoreServer::new(HistoryService(controller))
}

impl proto::history_store_server::HistoryStore for HistoryService {
    async fn list(
        &self,
        request: Request<proto::ListHistoryRequest>,
    ) -> Result<Response<proto::HistoryListing>, Status> {
        let request = request.into_inner();
        self.store(&request.cluster_id)?.list(request.min_index).await.map(Response::new)
    }

    async fn read(
        &self,
        request: Request<proto::ReadHistoryRequest>,
    ) -> Result<Response<proto::ReadHistoryReply>, Status> {
        let request = request.into_inner();
        self.store(&request.cluster_id)?.read(request.segment, request.position).await.map(Response::new)
    }
}

impl HistoryService {
    fn store(&self, cluster: &[u8]) -> Result<&HistoryStore, Status> {
        let controller = self.0.get()?;
        controller.cluster().check_peer(cluster)?;
        controller.history()
    }
}
