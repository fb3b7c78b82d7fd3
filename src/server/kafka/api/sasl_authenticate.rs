//! SaslAuthenticate (36), versions 0-2. Continues a re-authentication (KIP-368). A connection's first login never gets
//! here: `sasl/first_login.rs` handles it.
//!
//! Errors:
//! - ILLEGAL_SASL_STATE if no re-authentication is in progress. If the session has expired, the connection is closed.
//! - SASL_AUTHENTICATION_FAILED if the credentials are invalid, or if the principal or the mechanism has changed. The
//!   connection is then closed.

use std::rc::Rc;

use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use crate::server::kafka::auth::Permission;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::Public;

pub(crate) async fn handle(context: Rc<RequestContext>, request: SaslAuthenticateRequest) -> SaslAuthenticateResponse {
    let response = match &context.client.sasl {
        Some(session) => session.authenticate(&request.auth_bytes).await,
        None => None,
    };
    response.unwrap_or_else(|| SaslAuthenticateResponse {
        error_code: ErrorCode::IllegalSaslState,
        error_message: Some("No SASL exchange is in progress on this connection.".into()),
        ..Default::default()
    })
}
