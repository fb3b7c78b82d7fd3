//! FindCoordinator (10), versions 0-6. Returns the coordinator of a group or transactional id: the leader of the
//! `__consumer_offsets` or `__transaction_state` partition that the id maps to. v4+ can look up several ids at once.
//!
//! The first request creates the internal topic. If the leader may have just died, the response is delayed, because a
//! client that is sent to a dead broker loses more time. A request waits only once, however many ids it has.
//!
//! Errors:
//! - COORDINATOR_NOT_AVAILABLE (retriable) if there is no leader, and for share coordinators, which only brokers use.
//! - INVALID_REQUEST for an unknown key type.

use std::rc::Rc;

use crate::base::steps::Steps;
use crate::broker::HostedCoordinator;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::transaction::TxnCoordinatorShard;
use crate::kafka_wire::messages::find_coordinator::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use crate::kafka_wire::{ErrorCode, Text};
use crate::server::kafka::auth::{Operation, Permission, Resource, ResourceType};
use crate::server::kafka::request::context::{Endpoint, RequestContext};
use crate::server::kafka::request::fields::dedup;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// The key type for a share group partition.
const SHARE: i8 = 2;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Describe);
/// The permission required to look up the coordinator of a transactional id.
const TXN_DESCRIBE: Permission = Permission::Required(Operation::Describe, ResourceType::TransactionalId);

pub(crate) async fn handle(context: Rc<RequestContext>, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    let mut lookup = Lookup { context: &context, key_type: request.key_type, has_waited: false };
    if context.version() >= 4 {
        let mut coordinators = Vec::new();
        let mut steps = Steps::default();
        for key in dedup(request.coordinator_keys, Text::clone) {
            steps.advance().await;
            coordinators.push(lookup.find(key).await);
        }
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let Coordinator { node_id, host, port, error_code, .. } = lookup.find(request.key).await;
    let error_message = Some(if error_code.is_error() { error_code.message().into() } else { Text::from("NONE") });
    FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..Default::default() }
}

/// Finds the coordinators of one request's keys.
struct Lookup<'a> {
    context: &'a RequestContext,
    key_type: i8,
    has_waited: bool,
}

impl Lookup<'_> {
    async fn find(&mut self, key: Text) -> Coordinator {
        let found = match self.key_type {
            GROUP => self.find_endpoint::<GroupCoordinatorShard>(NEEDS, Resource::Group(&key), &key).await,
            TRANSACTION => {
                self.find_endpoint::<TxnCoordinatorShard>(TXN_DESCRIBE, Resource::TransactionalId(&key), &key).await
            }
            SHARE => {
                let permission = Permission::cluster(Operation::ClusterAction);
                let denied = self.context.authorize_one_with(permission, Resource::Cluster);
                Err(denied.err().map_or(ErrorCode::CoordinatorNotAvailable, |error| error.code))
            }
            _ => Err(ErrorCode::InvalidRequest),
        };
        let error_message = Some(Text::default()); // empty, as in Kafka: the error code is enough
        match found {
            Ok(Endpoint { node, host, port, .. }) => {
                Coordinator { key, node_id: node.0, host, port, error_message, ..Default::default() }
            }
            Err(error_code) => {
                Coordinator { key, node_id: -1, port: -1, error_code, error_message, ..Default::default() }
            }
        }
    }

    async fn find_endpoint<C: HostedCoordinator>(
        &mut self,
        permission: Permission,
        resource: Resource<'_>,
        id: &str,
    ) -> Result<Endpoint, ErrorCode> {
        let context = self.context;
        let authorized = context.authorize_one_with(permission, resource).map_err(|error| error.code)?;
        let coordinators = context.broker(&authorized).coordinators();
        let mut node = coordinators.find_now::<C>(id);

        // The creation of the topic or the failover that one key waits for also serves the later keys. The future is
        // boxed because it takes kilobytes, and few requests need it.
        if node.is_none() && !self.has_waited {
            self.has_waited = true;
            node = Box::pin(coordinators.find::<C>(id)).await;
        }
        let view = context.view();
        let node = node.and_then(|node| view.nodes().get(node));
        node.and_then(|node| context.endpoint(node)).ok_or(ErrorCode::CoordinatorNotAvailable)
    }
}
