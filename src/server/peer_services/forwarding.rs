//! The gRPC services through which other nodes forward requests to this broker.
//!
//! They carry Kafka requests, schema registry requests, and calls about transactions, dead letters and lag.

use std::pin::pin;

use tonic::{Request, Response, Status};

use crate::base::ledger::Owner;
use crate::base::turns::run_for;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::peer::peer_server::{Peer, PeerServer};
use crate::grpc::peer::registry_leader_server::{RegistryLeader, RegistryLeaderServer};
use crate::grpc::peer::{
    BacklogsReply, BacklogsRequest, CheckTransactionsReply, CheckTransactionsRequest, KafkaRequest, KafkaResponse,
    RegistryReply, RegistryRequest, ResumeDeadLettersReply, ResumeDeadLettersRequest,
};
use crate::quorum::SetOnce;
use crate::server::kafka::PeerRequestHandler;

struct PeerService {
    broker: SetOnce<PeerRequestHandler>,
}

/// Creates the inter-broker service for the peer port.
pub(crate) fn kafka_service(broker: SetOnce<PeerRequestHandler>) -> PeerServer<impl Peer> {
    PeerServer::new(PeerService { broker })
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

impl Peer for PeerService {
    async fn ask(&self, request: Request<KafkaRequest>) -> Result<Response<KafkaResponse>, Status> {
        let frame = self.broker.get()?.handle(request.into_inner()).await?;
        Ok(Response::new(KafkaResponse { frame }))
    }

    async fn check_transactions(
        &self,
        request: Request<CheckTransactionsRequest>,
    ) -> Result<Response<CheckTransactionsReply>, Status> {
        let request = request.into_inner();
        let handler = self.broker.get()?;
        let broker = handler.broker_for(&request.cluster_id)?;
        let owner = Owner::new(&request.owner);
        let reply = pin!(broker.transactions().check_open(request));
        run_for(&owner, reply).await.map(Response::new)
    }

    async fn describe_backlogs(&self, request: Request<BacklogsRequest>) -> Result<Response<BacklogsReply>, Status> {
        let request = request.into_inner();
        let handler = self.broker.get()?;
        let broker = handler.broker_for(&request.cluster_id)?;
        Ok(Response::new(broker.peers().describe_backlogs(request).await))
    }

    async fn resume_dead_letters(
        &self,
        request: Request<ResumeDeadLettersRequest>,
    ) -> Result<Response<ResumeDeadLettersReply>, Status> {
        let request = request.into_inner();
        let handler = self.broker.get()?;
        handler.broker_for(&request.cluster_id)?.share_groups().resume_dead_letters(&request.partitions)?;
        Ok(Response::new(ResumeDeadLettersReply {}))
    }
}

/// Creates the service through which other nodes reach the schema registry's leader.
pub(crate) fn registry_service(broker: SetOnce<PeerRequestHandler>) -> RegistryLeaderServer<impl RegistryLeader> {
    RegistryLeaderServer::new(PeerService { broker })
}

impl RegistryLeader for PeerService {
    async fn call(&self, request: Request<RegistryRequest>) -> Result<Response<RegistryReply>, Status> {
        self.broker.get()?.schema_registry()?.handle_forwarded(request.into_inner()).await.map(Response::new)
    }
}
