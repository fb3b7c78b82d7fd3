//! FindCoordinator (10), versions 0-6. Which broker looks after a group or a transactional id: the one that leads its
//! partition of `__consumer_offsets` or `__transaction_state`. One key up to 3, many from 4 on.
//!
//! The first question makes the topic. While the leader may just have died the answer is held: a client that is sent to
//! a dead broker loses more time.
//!
//! Answers: COORDINATOR_NOT_AVAILABLE, which clients retry, while there is no leader, and for share partitions, which
//! have no coordinators yet; INVALID_REQUEST to an unknown key type.

use std::rc::Rc;

use futures_util::future::join_all;

use crate::broker::Hosted;
use crate::coordinator::group::Groups;
use crate::coordinator::transaction::Transactions;
use crate::server::kafka::access::{Needs, Operation, Resource, ResourceType};
use crate::server::kafka::repeated::once;
use crate::server::kafka::request_context::{Endpoint, RequestContext};
use crate::wire::messages::find_coordinator::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use crate::wire::{ErrorCode, Text};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// A partition of a share group.
const SHARE: i8 = 2;

pub const NEEDS: Needs = Needs::group(Operation::Describe);
/// What it takes to look for the coordinator of a transactional id.
const OF_TRANSACTION: Needs = Needs::To(Operation::Describe, ResourceType::TransactionalId);

pub async fn answer(context: Rc<RequestContext>, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    let find = |key| find(&context, request.key_type, key);
    if context.version() >= 4 {
        let coordinators = join_all(once(request.coordinator_keys, Text::clone).map(find)).await;
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let Coordinator { node_id, host, port, error_code, .. } = find(request.key).await;
    let error_message = Some(if error_code.is_error() { error_code.message().into() } else { Text::from("NONE") });
    FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..Default::default() }
}

async fn find(context: &RequestContext, key_type: i8, key: Text) -> Coordinator {
    let found = match key_type {
        GROUP => coordinator::<Groups>(context, NEEDS, Resource::Group(&key), &key).await,
        TRANSACTION => {
            coordinator::<Transactions>(context, OF_TRANSACTION, Resource::TransactionalId(&key), &key).await
        }
        SHARE => Err(ErrorCode::CoordinatorNotAvailable),
        _ => Err(ErrorCode::InvalidRequest),
    };
    let error_message = Some(Text::default()); // as in Kafka: empty, the code is enough
    match found {
        Ok(Endpoint { node, host, port, .. }) => {
            Coordinator { key, node_id: node.0, host, port, error_message, ..Default::default() }
        }
        Err(error_code) => Coordinator { key, node_id: -1, port: -1, error_code, error_message, ..Default::default() },
    }
}

async fn coordinator<C: Hosted>(
    context: &RequestContext,
    needs: Needs,
    resource: Resource<'_>,
    id: &str,
) -> Result<Endpoint, ErrorCode> {
    let authorized = context.authorize_one_by(needs, resource).map_err(|declined| declined.code)?;
    let node = context.broker(&authorized).find_coordinator::<C>(id).await;
    let view = context.view();
    let node = node.and_then(|node| view.nodes().get(node));
    node.and_then(|node| context.endpoint(node)).ok_or(ErrorCode::CoordinatorNotAvailable)
}
