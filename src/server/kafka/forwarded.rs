//! What other brokers ask in Kafka's messages: for themselves, or for a client that still asks them for what this
//! broker coordinates now (`forwarding.rs`).

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use tonic::Status;

use super::answers::Answer;
use super::disconnect::DisconnectReason;
use super::dispatch::answer;
use super::listener_context::ListenerContext;
use super::request_context::Client;
use crate::base::executor::LocalFuture;
use crate::base::ids::MetadataIndex;
use crate::rpc::peer::{ForwardedFor, KafkaRequest};
use crate::wire::{Frame, RequestHeader};

/// Answers other brokers. Clones are the same one.
#[derive(Clone)]
pub struct PeerAnswerer(Arc<ListenerContext>);

impl PeerAnswerer {
    pub(super) fn new(listener_context: Arc<ListenerContext>) -> Self {
        Self(listener_context)
    }

    pub async fn answer(&self, request: KafkaRequest) -> Result<Bytes, Status> {
        let broker = self.0.unjudged_broker();
        if request.cluster_id.as_ref() != broker.cluster().0.0.as_slice() {
            return Err(Status::failed_precondition("this node belongs to another cluster"));
        }
        let Some(ForwardedFor { address, metadata_index }) = request.forwarded_for else {
            return broker.answer_peer(request.frame).await;
        };
        let client = address.parse().map_err(|_| Status::invalid_argument("a client has an IP address and a port"))?;
        broker.image_at(MetadataIndex(metadata_index)).await;
        self.answer_client(client, request.frame).await
    }

    /// Has a reactor answer, as it does those whose connections it has.
    async fn answer_client(&self, client: SocketAddr, frame: Bytes) -> Result<Bytes, Status> {
        let reactor =
            self.0.unjudged_broker().reactor().ok_or_else(|| Status::unavailable("this node serves no clients"))?;
        let (listener_context, (mut teller, told)) = (Arc::clone(&self.0), oneshot::channel());
        let make = move || -> LocalFuture {
            Box::pin(async move {
                let answered = tokio::select! {
                    biased;
                    () = teller.closed() => return, // the client has gone, or is told by the other broker
                    answered = served(listener_context, client, frame) => answered,
                };
                drop(teller.send(answered)); // as above
            })
        };
        reactor.run(Box::new(make)).await;
        let answered = told.await.map_err(|_| Status::internal("the request was given up"))?;
        answered.map(|frame| frame.body()).map_err(|reason| Status::invalid_argument(reason.to_string()))
    }
}

async fn served(
    listener_context: Arc<ListenerContext>,
    address: SocketAddr,
    frame: Bytes,
) -> Result<Frame, DisconnectReason> {
    let (header, body) = RequestHeader::decode(frame)?;
    let api = header.api;
    match answer(Rc::new(Client::forwarded(listener_context, address)), header, body)? {
        Answer::Ready(frame) => Ok(frame),
        Answer::Later(coming) => coming.await,
        Answer::Nothing => Err(DisconnectReason::NotServed { api }),
    }
}
