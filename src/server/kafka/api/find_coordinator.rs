//! FindCoordinator (10), versions 0-6. Returns the coordinator of a group or transactional id: the leader of the
//! `__consumer_offsets` or `__transaction_state` partition that the id maps to. v4+ can look up several ids at once.
//!
//! The first request creates the internal topic. If the leader may have just died, the response is delayed, because a
//! client that is sent to a dead broker loses more time.
//!
//! Errors:
//! - COORDINATOR_NOT_AVAILABLE (retriable) if there is no leader, and for share coordinators, which only brokers use.
//! - INVALID_REQUEST for an unknown key type.

use std::rc::Rc;

use futures_util::future::join_all;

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
    let find = |key| find(&context, request.key_type, key);
    if context.version() >= 4 {
        let coordinators = join_all(dedup(request.coordinator_keys, Text::clone).map(find)).await;
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let Coordinator { node_id, host, port, error_code, .. } = find(request.key).await;
    let error_message = Some(if error_code.is_error() { error_code.message().into() } else { Text::from("NONE") });
    FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..Default::default() }
}

async fn find(context: &RequestContext, key_type: i8, key: Text) -> Coordinator {
    let found = match key_type {
        GROUP => find_endpoint::<GroupCoordinatorShard>(context, NEEDS, Resource::Group(&key), &key).await,
        TRANSACTION => {
            find_endpoint::<TxnCoordinatorShard>(context, TXN_DESCRIBE, Resource::TransactionalId(&key), &key).await
        }
        SHARE => {
            let denied = context.authorize_one_with(Permission::cluster(Operation::ClusterAction), Resource::Cluster);
            Err(denied.err().map_or(ErrorCode::CoordinatorNotAvailable, |error| error.code))
        }
        _ => Err(ErrorCode::InvalidRequest),
    };
    let error_message = Some(Text::default()); // empty, as in Kafka: the error code is enough
    match found {
        Ok(Endpoint { node, host, port, .. }) => {
            Coordinator { key, node_id: node.0, host, port, error_message, ..Default::default() }
        }
        Err(error_code) => Coordinator { key, node_id: -1, port: -1, error_code, error_message, ..Default::default() },
    }
}

async fn find_endpoint<C: HostedCoordinator>(
    context: &RequestContext,
    permission: Permission,
    resource: Resource<'_>,
    id: &str,
) -> Result<Endpoint, ErrorCode> {
    let authorized = context.authorize_one_with(permission, resource).map_err(|error| error.code)?;
    let node = context.broker(&authorized).coordinators().find::<C>(id).await;
    let view = context.view();
    let node = node.and_then(|node| view.nodes().get(node));
    node.and_then(|node| context.endpoint(node)).ok_or(ErrorCode::CoordinatorNotAvailable)
}
