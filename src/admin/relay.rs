//! Gives the admin services a Kafka client that acts as the caller of a request.
//!
//! The client reaches each broker through its peer port (`server/relay.rs`), so it also works on a node without a
//! broker. The brokers' Kafka handlers enforce the caller's ACLs.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::{Request, Status};

use super::handle::NodeHandle;
use crate::base::World;
use crate::client::{ClientError, ClientRuntime, KafkaCluster};
use crate::grpc::join_hints;
use crate::kafka_wire::ErrorCode;
use crate::security::Principal;
use crate::server::http_auth::{Caller, Limiter};
use crate::server::lazy_reactor::LazyReactor;
use crate::server::relay::{ADMIN_CLIENT_ID, RelayNetwork};

/// Requests about groups, transactions or settings that an admin port runs at once, because each holds the brokers'
/// responses in memory. Further ones wait.
const MAX_RELAYED_OPERATIONS: usize = 16;

/// Such requests that run or wait. Each holds its decoded message. Further ones fail.
const MAX_RELAYED_REQUESTS: usize = 64;

/// How long such a request may wait and run. It is below `ADMIN_REQUEST_TIMEOUT`, so that the caller gets the error.
const RELAYED_OPERATION_TIMEOUT: Duration = Duration::from_secs(14);

/// How often a waiting request checks for room. In a common queue, it would wait behind another user's backlog.
const RELAYED_OPERATION_RETRY: Duration = Duration::from_millis(10);

/// Marks a request that looks up offsets, and then sends them to the brokers with only the topic's name. The brokers
/// count it as a consumer, so that a restore cannot give the name to another topic in between (`topic_readers.rs`).
///
/// A dry run has the mark too, because a later request may send the offsets that it has shown.
#[derive(Clone)]
pub(super) struct TakesPositions;

/// Runs the requests that the services relay to the brokers. All services share its thread and its limits.
pub(super) struct Relay {
    pub node: NodeHandle,
    /// The thread that runs operations on the Kafka client, so that decoding large responses never delays the port.
    reactor: LazyReactor,
    /// The operations that are running or waiting to run.
    requests: Limiter,
    running: Limiter,
}

impl Relay {
    pub fn new(world: &World, node: NodeHandle) -> Self {
        Self {
            node,
            reactor: LazyReactor::background(world, "admin-relay"),
            requests: Limiter::new("requests_to_the_brokers", MAX_RELAYED_REQUESTS),
            running: Limiter::new("running_requests_to_the_brokers", MAX_RELAYED_OPERATIONS),
        }
    }

    /// Returns a Kafka client whose requests are authorized as those of the request's caller. Its connections run on
    /// the thread that first uses them.
    pub fn kafka<T>(&self, request: &Request<T>) -> Result<KafkaCluster, Status> {
        let caller = Caller::of(request)?;
        let state = self.node.state()?;
        let image = self.node.image()?;
        let mut header = caller.relay_header(state.services.cluster);
        header.takes_positions = request.extensions().get::<TakesPositions>().is_some();
        let network = Arc::new(RelayNetwork { inner: Arc::clone(&state.world.network), header });
        let mut brokers: Vec<_> = image.nodes().iter().filter(|node| node.is_broker()).collect();
        // The client tries the brokers in this order.
        brokers.sort_by_key(|node| (node.is_fenced(), node.id != state.services.node));
        let bootstrap = brokers.iter().map(|node| node.registration.peer_address.clone()).collect();
        Ok(KafkaCluster::new(ClientRuntime { network, ..(&state.world).into() }, bootstrap, ADMIN_CLIENT_ID))
    }

    /// Runs the future that `operation` returns on a thread of its own, with a time limit. The future need not be
    /// `Send`, and is cancelled if the request is.
    pub async fn run_relayed<T: Send + 'static, F: Future<Output = Result<T, Status>> + 'static>(
        &self,
        principal: &Principal,
        operation: impl FnOnce() -> F + Send + 'static,
    ) -> Result<T, Status> {
        let _permit = self.requests.try_acquire(principal)?;
        let run = async {
            let _slot = loop {
                if let Ok(slot) = self.running.try_acquire(principal) {
                    break slot;
                }
                sleep(RELAYED_OPERATION_RETRY).await;
            };
            self.reactor.call(operation).await
        };
        let timed_out = |_| Status::deadline_exceeded("timed out waiting for the brokers");
        timeout(RELAYED_OPERATION_TIMEOUT, run).await.map_err(timed_out)?
    }
}

impl From<ClientError> for Status {
    fn from(error: ClientError) -> Self {
        let hint = match error.code() {
            Some(ErrorCode::NonEmptyGroup) => Some(
                "a group must have no members, and a share group must also have written its dead letters; run `dohle \
                 explain group GROUP`",
            ),
            _ => error.hint(),
        };
        Self::new(to_code(&error), join_hints(error, hint))
    }
}

fn to_code(error: &ClientError) -> tonic::Code {
    use tonic::Code;
    match error {
        ClientError::Rejected { code, .. } => match code {
            ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::TransactionalIdAuthorizationFailed => Code::PermissionDenied,
            ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::GroupIdNotFound
            | ErrorCode::TransactionalIdNotFound => Code::NotFound,
            ErrorCode::InvalidRequest
            | ErrorCode::InvalidTopicException
            | ErrorCode::InvalidGroupId
            | ErrorCode::InvalidConfig
            | ErrorCode::InvalidRecord
            | ErrorCode::MessageTooLarge => Code::InvalidArgument,
            code if code.is_retriable() => Code::Unavailable,
            _ => Code::FailedPrecondition,
        },
        ClientError::Expired { last } => to_code(last),
        ClientError::UnsupportedVersion { .. } => Code::FailedPrecondition,
        ClientError::Encode(_) => Code::InvalidArgument,
        ClientError::Record(..) => Code::DataLoss,
        ClientError::TopicReplaced(_) => Code::NotFound,
        _ => Code::Unavailable,
    }
}
