//! Authenticates and authorizes the requests of the admin port.
//!
//! `accept` performs the handshake of a connection. For each request, `permissions` says what its path requires,
//! `credentials` reads what it presents, and `gate` verifies both. The handler receives the result as a [`Caller`].
//!
//! While the port is not locked, everyone may do everything. Once it is, [`authorize`] checks each gRPC and HTTP
//! request before its body is read. ACLs are always enforced here, even while Kafka clients are only audited.
//!
//! A request can stay open for a long time, either as a stream or because its sender holds back the body. It is
//! therefore checked again whenever the metadata or the lock changes (`recheck`).

mod accept;
mod caller;
mod credentials;
mod gate;
mod permissions;
mod recheck;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use tonic::{Code, Status};

pub(super) use accept::serve;
pub(crate) use caller::Caller;
pub use gate::AdminGate;
pub(super) use gate::has_loaded_metadata;

use credentials::{Claim, ConnectionInfo};
use permissions::Access;
use recheck::Recheck;

/// Authenticates and authorizes a request before its handler runs. Every request to the admin port passes through this
/// middleware.
pub(super) async fn authorize(State(gate): State<Arc<AdminGate>>, mut request: Request, next: Next) -> Response {
    let content_type = request.headers().get(CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    let access = permissions::required(request.uri().path());
    if access == Some(Access::Open) {
        return next.run(request).await;
    }
    let (Some(access), Some(connection)) = (access, request.extensions_mut().remove::<Arc<ConnectionInfo>>()) else {
        // gRPC clients report this status as UNIMPLEMENTED.
        return StatusCode::NOT_FOUND.into_response();
    };
    let mut recheck = Recheck::new(gate, Claim::new(connection, request.headers()), access);
    let caller = match recheck.admit().await {
        Ok(caller) => caller,
        Err(status) if is_grpc => return status.into_http::<Body>(),
        Err(status) => return to_http(&status),
    };
    request.extensions_mut().insert(caller);
    let response = next.run(request.map(|body| recheck.clone().guard_request(body))).await;
    response.map(|body| recheck.guard_response(body))
}

fn to_http(status: &Status) -> Response {
    let code = match status.code() {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let mut response = (code, format!("error: {}\n", status.message())).into_response();
    if code == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"dohle\""));
    }
    response
}
