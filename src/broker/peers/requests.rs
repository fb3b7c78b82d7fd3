//! Sends and handles Kafka requests between brokers, for transactions, share groups and end offsets. A broker may call
//! itself.
//!
//! Each request names the principal that caused it. All principals share the connection between two brokers, so the
//! receiver would otherwise handle their requests in the order of arrival.

use std::error::Error;
use std::future::Future;
use std::pin::pin;

use bytes::Bytes;
use tokio::time::timeout;
use tonic::Status;

use super::Peers;
use crate::base::ids::NodeId;
use crate::base::ledger::Owner;
use crate::base::turns::run_for;
use crate::broker::Broker;
use crate::broker::limits::PEER_REQUEST_TIMEOUT;
use crate::grpc::peer::KafkaRequest;
use crate::kafka_wire::header::ResponseHeader;
use crate::kafka_wire::messages::add_partitions_to_txn::AddPartitionsToTxnRequest;
use crate::kafka_wire::messages::delete_share_group_state::DeleteShareGroupStateRequest;
use crate::kafka_wire::messages::initialize_share_group_state::InitializeShareGroupStateRequest;
use crate::kafka_wire::messages::list_offsets::ListOffsetsRequest;
use crate::kafka_wire::messages::produce::ProduceRequest;
use crate::kafka_wire::messages::read_share_group_state::ReadShareGroupStateRequest;
use crate::kafka_wire::messages::read_share_group_state_summary::ReadShareGroupStateSummaryRequest;
use crate::kafka_wire::messages::share_group_describe::ShareGroupDescribeRequest;
use crate::kafka_wire::messages::write_share_group_state::WriteShareGroupStateRequest;
use crate::kafka_wire::messages::write_txn_markers::WriteTxnMarkersRequest;
use crate::kafka_wire::{ApiKey, Frame, Message, Request, RequestHeader, Writer};

/// A Kafka request that brokers send to each other. One handler serves both brokers and clients.
pub(in crate::broker) trait PeerRequest: Request {
    /// The version that brokers use.
    const VERSION: i16;

    fn handle(self, version: i16, owner: &Owner, broker: &Broker) -> impl Future<Output = Self::Response> + Send;
}

/// Why a request to a broker has no response.
pub(in crate::broker) enum NoResponse {
    /// The request never left this broker, for example because it could not connect.
    NotSent,
    /// The receiver may have handled the request.
    OutcomeUnknown,
}

impl Peers<'_> {
    /// Sends a request to `node`, which may be this broker. Returns `None` on a timeout or if `node` gets fenced.
    ///
    /// Another broker handles the request in the turns of `owner`. This broker handles it as part of the caller.
    pub(in crate::broker) async fn send<R: PeerRequest>(
        self,
        node: NodeId,
        owner: &Owner,
        request: R,
    ) -> Option<R::Response> {
        self.try_send(node, owner, request).await.ok()
    }

    /// Like [`Self::send`], but reports whether a request without a response may have had an effect.
    pub(in crate::broker) async fn try_send<R: PeerRequest>(
        self,
        node: NodeId,
        owner: &Owner,
        request: R,
    ) -> Result<R::Response, NoResponse> {
        if node == self.broker.node() {
            let response = timeout(PEER_REQUEST_TIMEOUT, request.handle(R::VERSION, owner, self.broker)).await;
            return response.ok().ok_or(NoResponse::OutcomeUnknown);
        }
        let frame = encode_request(&request).ok_or(NoResponse::NotSent)?;
        let message = KafkaRequest { cluster_id: self.cluster_id_bytes(), frame, owner: owner.as_str().to_owned() };

        // The closure runs only once there is a connection.
        let mut failure = NoResponse::NotSent;
        let call = self.call(node, |mut client| {
            failure = NoResponse::OutcomeUnknown;
            async move { client.ask(message).await }
        });
        let response = call.await;
        let frame = response.ok_or(failure)?.frame;
        let (_, body) = ResponseHeader::decode(R::API, R::VERSION, frame).ok().ok_or(NoResponse::OutcomeUnknown)?;
        R::Response::decode(R::VERSION, body).ok().ok_or(NoResponse::OutcomeUnknown)
    }

    /// Handles a Kafka request from another broker, in the turns of the principal that it names.
    pub(crate) async fn handle_request(self, request: KafkaRequest) -> Result<Bytes, Status> {
        let owner = Owner::new(&request.owner);
        let response = pin!(self.dispatch(&owner, request.frame));
        run_for(&owner, response).await
    }

    async fn dispatch(self, owner: &Owner, frame: Bytes) -> Result<Bytes, Status> {
        let (header, body) =
            RequestHeader::decode(frame).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let response = match header.api {
            ApiKey::AddPartitionsToTxn => {
                self.decode_and_handle::<AddPartitionsToTxnRequest>(owner, &header, body).await
            }
            ApiKey::Produce => self.decode_and_handle::<ProduceRequest>(owner, &header, body).await,
            ApiKey::ListOffsets => self.decode_and_handle::<ListOffsetsRequest>(owner, &header, body).await,
            ApiKey::WriteTxnMarkers => self.decode_and_handle::<WriteTxnMarkersRequest>(owner, &header, body).await,
            ApiKey::ShareGroupDescribe => {
                self.decode_and_handle::<ShareGroupDescribeRequest>(owner, &header, body).await
            }
            ApiKey::ReadShareGroupState => {
                self.decode_and_handle::<ReadShareGroupStateRequest>(owner, &header, body).await
            }
            ApiKey::WriteShareGroupState => {
                self.decode_and_handle::<WriteShareGroupStateRequest>(owner, &header, body).await
            }
            ApiKey::InitializeShareGroupState => {
                self.decode_and_handle::<InitializeShareGroupStateRequest>(owner, &header, body).await
            }
            ApiKey::DeleteShareGroupState => {
                self.decode_and_handle::<DeleteShareGroupStateRequest>(owner, &header, body).await
            }
            ApiKey::ReadShareGroupStateSummary => {
                self.decode_and_handle::<ReadShareGroupStateSummaryRequest>(owner, &header, body).await
            }
            api => return Err(Status::unimplemented(format!("{api} is not supported between brokers"))),
        };
        response.map(|frame| frame.body()).map_err(|error| Status::invalid_argument(error.to_string()))
    }

    async fn decode_and_handle<R: PeerRequest>(
        self,
        owner: &Owner,
        header: &RequestHeader,
        body: Bytes,
    ) -> Result<Frame, Box<dyn Error + Send + Sync>> {
        let response = R::decode(header.version, body)?.handle(header.version, owner, self.broker).await;
        Ok(Frame::response(&mut Writer::new(), header, &response)?)
    }
}

fn encode_request<R: PeerRequest>(request: &R) -> Option<Bytes> {
    let header = RequestHeader {
        api: R::API,
        version: R::VERSION,
        correlation_id: 0, // unused, because the RPC already matches the response to the request
        client_id: None,
        tagged_fields: Default::default(),
    };
    Some(Frame::request(&mut Writer::new(), &header, request).ok()?.body())
}
