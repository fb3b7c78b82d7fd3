//! UnregisterBroker (64), version 0. Removes a stopped broker. The request is forwarded to the active controller.
//!
//! As in Kafka, the replicas stay assigned, and a broker that registers with the same id takes them over. Unlike in
//! Kafka, the broker must be stopped first, or it would keep serving clients after leaving the cluster.
//!
//! Errors:
//! - BROKER_ID_NOT_REGISTERED; INVALID_REQUEST if the broker is still alive.
//! - REQUEST_TIMED_OUT if no controller is active.

use std::rc::Rc;

use crate::base::ids::NodeId;
use crate::controller::Command;
use crate::kafka_wire::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::limits::ALTER_CONFIGS_TIMEOUT;
use crate::server::kafka::request::api_error::error_fields;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

pub(crate) async fn handle(context: Rc<RequestContext>, request: UnregisterBrokerRequest) -> UnregisterBrokerResponse {
    let command = Command::Remove { node: NodeId(request.broker_id), must_be_empty: false };
    let outcome = match context.authorize_strictly(Resource::Cluster) {
        Ok(authorized) => context.submit(&command, authorized, ALTER_CONFIGS_TIMEOUT).await,
        Err(error) => Err(error),
    };
    let (error_code, error_message) = error_fields(outcome.map(drop));
    UnregisterBrokerResponse { error_code, error_message, ..Default::default() }
}
