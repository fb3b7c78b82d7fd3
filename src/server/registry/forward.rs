//! Sends a request to the leader of `_schemas`, which may be this broker, and retries it during a failover.
//!
//! An attempt is abandoned as soon as the metadata names another leader, because the old one may be frozen. A request
//! whose outcome is unknown is sent again, unless it is a `DELETE`: deleting the latest version twice deletes two.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::codes;
use super::leader::{Failure, Leader, Operation};
use super::limits::REGISTRY_REQUEST_TIMEOUT;
use crate::base::fair_queue::{FairQueue, Turn};
use crate::base::ids::{ClusterIdentity, LeaderEpoch, NodeId, Offset, PartitionIndex};
use crate::base::sync::Mutex;
use crate::broker::check_schemas_topic;
use crate::config::internal_topics::SCHEMAS;
use crate::coordinator::LogRecord;
use crate::coordinator::registry::{Request, RequestKind, Response};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::peer::registry_leader_client::RegistryLeaderClient;
use crate::grpc::peer::registry_request::Operation as OperationMessage;
use crate::grpc::peer::{RegistryReply, RegistryRequest, RestoredSchemaRecord, RestoredSchemas, SubjectId};
use crate::metadata::Image;
use crate::peer_transport::{Dialer, Lane, Peer, PeerError};
use crate::security::Principal;
use crate::server::http_auth::Caller;

/// The lists, and the other reads of one kind, that a node forwards to the leader at once. Further ones wait. The
/// replies to each group take about 64 MiB at most, on that node and on the leader.
const MAX_FORWARDED_REGISTRY_LISTS: usize = 4;
const MAX_FORWARDED_REGISTRY_READS: usize = 64;

/// The first and the longest delay between two attempts to reach the same leader. A new leader is tried at once.
const REGISTRY_RETRY_DELAY: std::ops::RangeInclusive<Duration> = Duration::from_millis(5)..=Duration::from_millis(200);

pub(super) struct Forwarder {
    dialer: Dialer,
    cluster: ClusterIdentity,
    images: watch::Receiver<Arc<Image>>,
    /// The peer address of the last leader, and the connection to it.
    peer: Mutex<Option<(String, Arc<Peer>)>>,
    /// The queues for reads in flight, which bound the memory of their replies. Lookups by id have their own, so that
    /// they do not wait for slower reads.
    lists: FairQueue<Principal>,
    lookups: FairQueue<Principal>,
    other_reads: FairQueue<Principal>,
}

/// The broker to which a request is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Route {
    node: NodeId,
    /// The broker's leader epoch, or `None` if the topic does not exist. The broker then creates it for a write.
    epoch: Option<LeaderEpoch>,
}

impl Forwarder {
    pub fn new(dialer: Dialer, cluster: ClusterIdentity, images: watch::Receiver<Arc<Image>>) -> Self {
        // A principal that pauses on the leader still holds its places here, so it must not have all of them.
        let new_queue = |capacity: usize| FairQueue::with_share(capacity, capacity / 2);
        Self {
            dialer,
            cluster,
            images,
            peer: Mutex::default(),
            lists: new_queue(MAX_FORWARDED_REGISTRY_LISTS),
            lookups: new_queue(MAX_FORWARDED_REGISTRY_READS),
            other_reads: new_queue(MAX_FORWARDED_REGISTRY_READS),
        }
    }

    /// Returns the leader's response, or an error after `REGISTRY_REQUEST_TIMEOUT`. `local` is this node's broker.
    pub async fn send(&self, operation: &Operation, local: Option<&Leader>) -> Response {
        if let Ok(response) = timeout(REGISTRY_REQUEST_TIMEOUT, self.retry(operation, local)).await {
            return response;
        }
        match find_route(&self.images.borrow(), local) {
            Some(Route { node, .. }) if local.is_none_or(|local| local.broker.node() != node) => Response::error(
                codes::FORWARDING_FAILED,
                &format!("node {node}, the leader of the topic _schemas, did not complete the request in time"),
            ),
            _ => {
                Response::error(codes::TIMEOUT, "timed out: the topic _schemas has no leader or cannot commit records")
            }
        }
    }

    async fn retry(&self, operation: &Operation, local: Option<&Leader>) -> Response {
        let is_delete = matches!(operation, Operation::Rest { rest, .. } if rest.method == "DELETE");
        let (min_delay, max_delay) = REGISTRY_RETRY_DELAY.into_inner();
        let mut delay = min_delay;
        loop {
            let image = Arc::clone(&self.images.borrow());
            if let Err(response) = check_usable(&image) {
                return response;
            }
            let route = find_route(&image, local);
            let result = tokio::select! {
                biased;
                result = self.attempt(operation, &image, route, local) => result,
                () = self.wait_for_other_route(route, local) => match route.and_then(|route| route.epoch) {
                    Some(_) => Err(Failure::UnknownOutcome),
                    None => Err(Failure::NotApplied),
                },
            };
            match result {
                Ok(response) => return response,
                Err(Failure::UnknownOutcome) if is_delete => {
                    let message = "the leader failed during the deletion; check its outcome before you repeat it";
                    return Response::error(codes::FORWARDING_FAILED, message);
                }
                Err(_) => {}
            }
            delay = tokio::select! {
                biased;
                () = self.wait_for_other_route(route, local) => min_delay,
                () = sleep(delay) => max_delay.min(2 * delay),
            };
        }
    }

    async fn wait_for_other_route(&self, route: Option<Route>, local: Option<&Leader>) {
        if self.images.clone().wait_for(|image| find_route(image, local) != route).await.is_err() {
            pending().await // the node is stopping
        }
    }

    async fn attempt(
        &self,
        operation: &Operation,
        image: &Image,
        route: Option<Route>,
        local: Option<&Leader>,
    ) -> Result<Response, Failure> {
        let Route { node, epoch } = route.ok_or(Failure::NotApplied)?;
        if let Some(local) = local.filter(|local| local.broker.node() == node) {
            return Box::pin(local.execute(operation, epoch)).await;
        }
        let address = &image.nodes().get(node).ok_or(Failure::NotApplied)?.registration.peer_address;
        self.call(address, operation, epoch).await
    }

    /// Sends a request to another node, and waits for its reply.
    async fn call(
        &self,
        address: &str,
        operation: &Operation,
        epoch: Option<LeaderEpoch>,
    ) -> Result<Response, Failure> {
        let _turn = self.acquire(operation).await;
        let peer = self.peer(address);
        let request = self.encode(operation, epoch);
        let call = |channel| async move {
            RegistryLeaderClient::new(channel).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES).call(request).await
        };
        match Box::pin(peer.call(REGISTRY_REQUEST_TIMEOUT, call)).await {
            Ok(RegistryReply { status: 0, is_outcome_unknown: false, .. }) | Err(PeerError::Unreachable { .. }) => {
                Err(Failure::NotApplied)
            }
            Ok(RegistryReply { status: 0, .. }) | Err(_) => Err(Failure::UnknownOutcome),
            Ok(RegistryReply { status, body, .. }) => Ok(Response { status: status.try_into().unwrap_or(500), body }),
        }
    }

    /// Waits until there is room for the reply to a read. Other requests need no turn, because they return no schema.
    async fn acquire(&self, operation: &Operation) -> Option<Turn> {
        let Operation::Rest { request, caller, .. } = operation else { return None };
        let queue = match request.kind() {
            RequestKind::Write => return None,
            RequestKind::ById { .. } => &self.lookups,
            _ if request.is_list() => &self.lists,
            _ => &self.other_reads,
        };
        Some(queue.wait_for_turn(&caller.principal).await)
    }

    fn peer(&self, address: &str) -> Arc<Peer> {
        let mut cached = self.peer.lock();
        cached.take_if(|(known, _)| known != address);
        let new = || (address.to_owned(), Arc::new(Peer::new(self.dialer.clone(), address, Lane::Live)));
        Arc::clone(&cached.get_or_insert_with(new).1)
    }

    fn encode(&self, operation: &Operation, epoch: Option<LeaderEpoch>) -> RegistryRequest {
        let (operation, caller) = match operation {
            Operation::Rest { rest, caller, .. } => {
                (OperationMessage::Rest(rest.clone()), Some(caller.relay_header(self.cluster)))
            }
            Operation::HasId { subject, id } => {
                (OperationMessage::HasId(SubjectId { subject: subject.clone(), id: *id }), None)
            }
            Operation::Restore { expected_end, records } => {
                let encode = |it: &LogRecord| RestoredSchemaRecord { key: it.key.clone(), value: it.value.clone() };
                let records = records.iter().map(encode).collect();
                (OperationMessage::Restore(RestoredSchemas { expected_end: expected_end.0, records }), None)
            }
        };
        let cluster_id = self.cluster.encode();
        let leader_epoch = epoch.map(|epoch| epoch.0);
        RegistryRequest { cluster_id, leader_epoch, caller, operation: Some(operation) }
    }
}

/// Handles a request that another node has forwarded.
pub(super) async fn receive(leader: &Leader, request: RegistryRequest) -> Result<RegistryReply, Status> {
    leader.broker.cluster_identity().check_peer(&request.cluster_id)?;
    let epoch = request.leader_epoch.map(LeaderEpoch);
    let result = match decode(leader, request) {
        Ok(operation) => {
            let result = timeout(REGISTRY_REQUEST_TIMEOUT, leader.execute(&operation, epoch)).await;
            result.unwrap_or(Err(Failure::UnknownOutcome))
        }
        Err(response) => Ok(response),
    };
    let Response { status, body } = match result {
        // The margin is for the other fields of the reply.
        Ok(response) if response.body.len() + 64 > MAX_PEER_MESSAGE_BYTES => {
            Response::error(codes::FORWARDING_FAILED, "the response is too large; use `offset` and `limit`")
        }
        Ok(response) => response,
        Err(failure) => {
            return Ok(RegistryReply { is_outcome_unknown: failure == Failure::UnknownOutcome, ..Default::default() });
        }
    };
    Ok(RegistryReply { status: status.into(), body, is_outcome_unknown: false })
}

fn decode(leader: &Leader, request: RegistryRequest) -> Result<Operation, Response> {
    let reject = |reason| Response::error(codes::FORWARDING_FAILED, reason);
    match (request.operation, request.caller) {
        (Some(OperationMessage::HasId(SubjectId { subject, id })), _) => Ok(Operation::HasId { subject, id }),
        (Some(OperationMessage::Restore(RestoredSchemas { expected_end, records })), _) => {
            let records = records.into_iter().map(|it| LogRecord { key: it.key, value: it.value }).collect();
            Ok(Operation::Restore { expected_end: Offset(expected_end), records })
        }
        (Some(OperationMessage::Rest(rest)), Some(header)) => {
            let caller =
                Caller::from_relay_header(&header, &leader.security, &leader.broker.image()).map_err(reject)?;
            let request = Request::parse(&rest.method, &rest.target, rest.body.clone())?;
            Ok(Operation::Rest { rest, request, caller })
        }
        _ => Err(reject("the leader does not know this kind of request")),
    }
}

fn check_usable(image: &Image) -> Result<(), Response> {
    if !image.has_schema_registry() {
        let message = "the schema registry is not enabled; start a broker with --schema-registry-listen";
        return Err(Response::error(codes::DISABLED, message));
    }
    check_schemas_topic(image).map_err(|problem| Response::error(codes::STORE_ERROR, &problem.message))
}

/// Returns the leader of `_schemas`, or a broker that can create the topic.
fn find_route(image: &Image, local: Option<&Leader>) -> Option<Route> {
    let Some(topic) = image.topics().named(SCHEMAS.name) else {
        let any_broker = || image.nodes().iter().find(|node| node.is_broker() && node.is_active()).map(|node| node.id);
        return Some(Route { node: local.map(|local| local.broker.node()).or_else(any_broker)?, epoch: None });
    };
    let state = &topic.partition(PartitionIndex(0))?.state;
    Some(Route { node: state.leader?, epoch: Some(state.leader_epoch) })
}

#[cfg(test)]
mod tests {
    use std::io;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::base::executor::tests::StubExecutor;
    use crate::base::network::{Connection, Listener, Network};
    use crate::grpc::peer::RestRequest;

    /// A network on which no node ever responds.
    struct SilentNetwork;

    impl Network for SilentNetwork {
        fn listen<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
            Box::pin(pending())
        }

        fn connect<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
            Box::pin(pending())
        }
    }

    fn get(user: &str, target: &str) -> Operation {
        let rest = RestRequest { method: "GET".into(), target: target.into(), body: Bytes::new() };
        let Ok(request) = Request::parse("GET", target, Bytes::new()) else { panic!("{target} has no route") };
        let mut caller = Caller::local_operator();
        caller.principal = Principal::user(user);
        Operation::Rest { rest, request, caller }
    }

    #[tokio::test]
    async fn reads_in_flight_are_limited_for_each_kind_and_each_principal() {
        let images = watch::channel(Arc::default()).1;
        let dialer = Dialer { network: Arc::new(SilentNetwork), executor: Arc::new(StubExecutor::default()) };
        let forwarder = Forwarder::new(dialer, ClusterIdentity::default(), images);
        let kinds = [
            ("/schemas", MAX_FORWARDED_REGISTRY_LISTS),
            ("/subjects/s/versions/1", MAX_FORWARDED_REGISTRY_READS),
            ("/schemas/ids/1", MAX_FORWARDED_REGISTRY_READS),
        ];
        let operations = kinds.map(|(target, limit)| (["ann", "bob", "eve"].map(|user| get(user, target)), limit));
        let has_room = |operation| forwarder.acquire(operation).now_or_never().is_some();
        let mut calls = Vec::new();
        for ([first, second, third], limit) in &operations {
            for operation in [first, second] {
                for _ in 0..limit / 2 {
                    // Yielding renews the task's budget, without which a semaphore is never ready.
                    tokio::task::yield_now().await;
                    assert!(has_room(operation));
                    let mut call = Box::pin(forwarder.call("leader:1", operation, None));
                    assert!(call.as_mut().now_or_never().is_none());
                    calls.push(call);
                }
                assert!(!has_room(operation), "a principal should get only half of the places");
            }
            assert!(!has_room(third), "two principals should have filled all places");
        }
        drop(calls);
        let is_released = operations.iter().all(|([first, ..], _)| has_room(first));
        assert!(is_released, "a cancelled call should release its permit");
    }
}
