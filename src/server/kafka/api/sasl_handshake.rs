//! SaslHandshake (17), versions 0-1. Starts a re-authentication (KIP-368). A connection's first handshake never gets
//! here: `sasl/first_login.rs` handles it.
//!
//! Errors:
//! - ILLEGAL_SASL_STATE if the listener does not use SASL, if the session never expires, if the previous
//!   re-authentication started less than a second ago, or for version 0. Once the session has expired, an unfinished
//!   re-authentication is a cause too, and this error closes the connection.
//! - UNSUPPORTED_SASL_MECHANISM if the mechanism is not enabled. The connection is then closed.

use std::rc::Rc;

use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use crate::server::kafka::auth::Permission;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::Public;

pub(crate) async fn handle(context: Rc<RequestContext>, request: SaslHandshakeRequest) -> SaslHandshakeResponse {
    let client = &context.client;
    let version = context.version();
    let response = match &client.sasl {
        Some(session) => session.handshake(&client.listener_context, client.address, version, &request.mechanism).await,
        None => None,
    };
    response.unwrap_or_else(|| SaslHandshakeResponse { error_code: ErrorCode::IllegalSaslState, ..Default::default() })
}
