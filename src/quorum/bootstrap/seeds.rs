//! The client for the discovery requests that a node sends to the peer ports of its seeds.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::base::World;
use crate::base::data_format::DATA_FORMAT;
use crate::base::error::HintedError;
use crate::base::network::Network;
use crate::grpc::controller as proto;
use crate::kafka_wire::messages::api_versions::ApiVersionsRequest;
use crate::kafka_wire::{ApiKey, Frame, RequestHeader, Writer};
use crate::peer_transport::{Lane, Peer, PeerError};
use crate::quorum::limits::SEED_TIMEOUT;
use proto::controller_client::ControllerClient;
use proto::probe_reply::State;

/// Connections to a list of seeds.
pub(crate) struct Seeds(Vec<Seed>);

/// A connection to one seed.
pub(crate) struct Seed {
    pub address: String,
    pub peer: Peer,
    network: Arc<dyn Network>,
}

impl Seeds {
    pub fn new(world: &World, addresses: &[String]) -> Self {
        let seed = |address: &String| {
            let network = Arc::clone(&world.network);
            let peer = Peer::new(world, address.clone(), Lane::Control);
            Seed { address: address.clone(), peer, network }
        };
        Self(addresses.iter().map(seed).collect())
    }

    pub fn iter(&self) -> impl Iterator<Item = &Seed> {
        self.0.iter()
    }

    /// Probes all seeds concurrently, and returns their states in order.
    pub async fn probe(&self) -> Vec<Result<State, HintedError>> {
        join_all(self.iter().map(Seed::probe)).await
    }

    /// Proposes a new cluster's identity and voters to all seed nodes. Returns an error for each that did not accept.
    pub async fn prepare(&self, plan: &proto::PrepareRequest) -> Vec<String> {
        let errors = join_all(self.iter().map(|Seed { address, peer, .. }| async move {
            let send = |channel| async { ControllerClient::new(channel).prepare(plan.clone()).await };
            match call(peer, send).await {
                Ok(proto::PrepareReply { rejection_reason: rejection }) => {
                    rejection.map(|reason| format!("{address} rejected the bootstrap plan: {reason}"))
                }
                Err(error) => Some(error.to_string()),
            }
        }));
        errors.await.into_iter().flatten().collect()
    }
}

impl Seed {
    /// Requests the seed's identity and cluster state.
    pub(crate) async fn probe(&self) -> Result<State, HintedError> {
        let address = &self.address;
        let send = |channel| async { ControllerClient::new(channel).probe(proto::ProbeRequest {}).await };
        match call(&self.peer, send).await {
            Ok(reply) => read_probe_reply(address, reply),
            Err(error @ PeerError::Unreachable { .. }) => Err(HintedError::new(error.to_string())),
            Err(_) if serves_kafka(&*self.network, address).await => {
                Err(HintedError::new(format!("{address} is a Kafka client port; a seed needs a peer port")))
            }
            Err(error) => Err(HintedError::new(error.to_string())),
        }
    }
}

/// Returns the state of a seed that this node can form a cluster with.
fn read_probe_reply(address: &str, reply: proto::ProbeReply) -> Result<State, HintedError> {
    // An empty node would otherwise store the other format's records, and label them with its own format.
    if reply.data_format != DATA_FORMAT {
        return Err(HintedError::new(format!(
            "{address} does not use data format {DATA_FORMAT}; run the same build on all nodes"
        )));
    }
    reply.state.ok_or_else(|| HintedError::new(format!("{address} sent an unrecognized response")))
}

/// Makes one RPC to a seed node. The timeout is doubled, since the seed may have to start Raft before it replies.
pub(crate) async fn call<T, F>(peer: &Peer, send: impl FnOnce(Channel) -> F) -> Result<T, PeerError>
where
    F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
{
    peer.call(2 * SEED_TIMEOUT, send).await
}

/// Returns whether `address` speaks the Kafka protocol, by checking that it echoes an ApiVersions correlation id.
async fn serves_kafka(network: &dyn Network, address: &str) -> bool {
    const CORRELATION_ID: i32 = 0x5eed;
    let header = RequestHeader {
        api: ApiKey::ApiVersions,
        version: 0,
        correlation_id: CORRELATION_ID,
        client_id: None,
        tagged_fields: Default::default(),
    };
    let Ok(frame) = Frame::request(&mut Writer::new(), &header, &ApiVersionsRequest::default()) else { return false };
    let request: Vec<u8> = frame.segments().flat_map(|segment| segment.bytes().to_vec()).collect();
    let exchange = async {
        let mut connection = network.connect(address).await?;
        connection.write_all(&request).await?;
        let _length = connection.read_i32().await?;
        connection.read_i32().await
    };
    matches!(timeout(SEED_TIMEOUT, exchange).await, Ok(Ok(CORRELATION_ID)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_with_another_data_format_is_not_used() {
        let state = State::Uninitialized(proto::Uninitialized::default());
        let read =
            |data_format| read_probe_reply("n2:9093", proto::ProbeReply { state: Some(state.clone()), data_format });
        assert_eq!(read(DATA_FORMAT), Ok(state.clone()));
        for other in [0, DATA_FORMAT - 1, DATA_FORMAT + 1] {
            assert!(read(other).unwrap_err().message.contains("run the same build on all nodes"));
        }
    }
}
