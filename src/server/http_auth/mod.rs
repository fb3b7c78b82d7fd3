//! Authenticates and authorizes the requests of the admin port, and authenticates those of the schema registry's port.
//!
//! `accept` performs the handshake of a connection. For each request, `permissions` says what its path requires,
//! `credentials` reads what it presents, and `gate` verifies both. The handler receives the result as a [`Caller`].
//!
//! While the port is not locked, everyone may do everything. Once it is, [`authorize`] checks each gRPC and HTTP
//! request before its body is read. ACLs are always enforced here, even while Kafka clients are only audited. The
//! exceptions are `/metrics` and the registry, whose callers follow the stages of Kafka clients (`stages`).
//!
//! A request can stay open for a long time, either as a stream or because its sender holds back the body. It is
//! therefore checked again whenever the metadata or the lock changes (`recheck`).
//!
//! `scheduler` makes the callers take turns at the port's thread, and `read_limit` keeps each turn short.
//!
//! `password_cache` remembers correct passwords, so that not every request needs the password worker.
//!
//! `limiter` gives each user a share of a resource, and `unread` limits the responses that callers have not read.
//! `calls` limits the calls that are open.
//! `audit` records requests in the audit log. `registry` applies the same logins and limits to the schema
//! registry's port.

mod accept;
mod audit;
mod caller;
mod calls;
mod credentials;
mod gate;
mod limiter;
mod password_cache;
mod permissions;
mod read_limit;
mod recheck;
mod registry;
mod scheduler;
mod stages;
mod unread;

#[cfg(test)]
mod stall_tests;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

pub(crate) use accept::serve;
pub(crate) use caller::Caller;
pub(crate) use calls::current_owner;
pub(crate) use credentials::PortKind;
pub use gate::AdminGate;
pub(crate) use gate::has_loaded_metadata;
pub(crate) use limiter::Limiter;
pub(crate) use registry::RegistryLogin;

use calls::CALL_OWNER;
use credentials::{Claim, ConnectionInfo};
use permissions::Access;
use recheck::Recheck;

use crate::broker::limits::CONTROLLER_RETRY;
use crate::grpc::limits::ADMIN_REQUEST_TIMEOUT;

/// How long the admin port keeps authorizing a request again because the ACLs change before the controller receives it.
/// It is well below `ADMIN_REQUEST_TIMEOUT`, so that the caller learns the reason for a failure.
const ADMIN_REAUTHORIZATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The size of an admin request that is kept in memory for such a retry. tonic has the same limit for each message.
const MAX_ADMIN_REQUEST_BYTES: usize = 4 << 20;

/// The size up to which a request is exempt from the limit on running requests, so that an operator can still revoke
/// a permission. The limit on open calls bounds the number of such requests.
const SMALL_ADMIN_REQUEST_BYTES: usize = 4 * 1024;

/// Authenticates and authorizes a request before its handler runs. Every request to the admin port passes through this
/// middleware.
pub(crate) async fn authorize(State(gate): State<Arc<AdminGate>>, mut request: Request, next: Next) -> Response {
    let content_type = request.headers().get(CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));

    // A path that is not listed is rejected, so a new method stays closed until it is given a permission.
    let access = permissions::required(request.uri().path());
    if access == Some(Access::Open) {
        return next.run(request).await;
    }
    let Some(access) = access else {
        // gRPC clients report this status as UNIMPLEMENTED.
        return StatusCode::NOT_FOUND.into_response();
    };
    let Some(connection) = request.extensions_mut().remove::<Arc<ConnectionInfo>>() else {
        return StatusCode::NOT_FOUND.into_response();
    };

    // Check the caller before the body is read, so that a sender without credentials cannot make the node buffer it.
    let unwritten = connection.unwritten.clone();
    let mut recheck = Recheck::new(Arc::clone(&gate), Claim::new(connection, request.headers()), access);
    let caller = match recheck.admit().await {
        Ok(caller) => caller,
        Err(status) if is_grpc => return unread::shorten_rejection(status.into_http()),
        Err(status) => return to_http(&status),
    };

    let call = match gate.calls.try_open(&caller, request.uri().path()) {
        Ok(call) => call,
        Err(status) if is_grpc => return unread::shorten_rejection(status.into_http()),
        Err(status) => return to_http(&status),
    };

    let is_reserved = caller.is_local_operator || request.uri().path() == "/metrics";
    let budget = match (caller.is_anonymous_client(), is_reserved) {
        (true, _) => &gate.anonymous_responses,
        (false, true) => &gate.reserved_responses,
        (false, false) => &gate.responses,
    };
    let principal = caller.principal.clone();
    let owner = caller.owner();

    // One check is not enough, because the caller decides how long the request and the response take. Both bodies
    // therefore repeat it.
    let request = request.map(|body| recheck.clone().guard_request(body));

    // Only Dohle's own methods change metadata or use the admin worker. Each of their requests is a single message.
    let response = if caller.authorizer.is_some() && request.uri().path().starts_with("/dohle.") {
        let handler = Box::pin(run_with_current_acls(&gate, &mut recheck, caller, request, next));
        CALL_OWNER.scope(owner, handler).await.unwrap_or_else(Status::into_http)
    } else {
        // The request's body checks the caller again after this wait.
        let uri = request.uri().clone();
        let _admission = audit::admit(&gate.security.audit, &caller, uri.path(), 0).await;
        match recheck.supervise(audit::run_recorded(&gate.security.audit, caller, request, next)).await {
            Ok(response) => response,
            Err(status) if is_grpc => status.into_http(),
            Err(status) => to_http(&status),
        }
    };
    let response = response.map(|body| recheck.guard_response(body, call));
    budget.meter(response, principal, unwritten)
}

/// Runs a gRPC handler. If the controller rejects its change because the ACLs are no longer those that allowed it,
/// authenticates and authorizes the request again, and repeats the handler. Only that rejection has the code `Aborted`.
async fn run_with_current_acls(
    gate: &AdminGate,
    recheck: &mut Recheck,
    mut caller: Caller,
    request: Request,
    next: Next,
) -> Result<Response, Status> {
    // Keep the body, because the handler may have to run again. Read it before the check below, so that a slow sender
    // cannot make that check outdated.
    let (head, body) = request.into_parts();
    let body = read_body(gate, &caller, body).await?;
    let is_large = body.len() > SMALL_ADMIN_REQUEST_BYTES;
    let _permit = is_large.then(|| gate.requests.try_acquire_many(&caller.principal, body.len())).transpose()?;

    // The caller can prolong this wait, so it also comes before the check.
    let _admission = audit::admit(&gate.security.audit, &caller, head.uri.path(), body.len() as u64).await;

    // A node that was frozen or cut off may still know a revoked password, which could then be made valid again.
    if recheck.changes_cluster() {
        gate.sync_metadata().await?;
        caller = recheck.admit().await?;
    }

    let deadline = Instant::now() + ADMIN_REAUTHORIZATION_TIMEOUT;
    loop {
        let request = Request::from_parts(head.clone(), Body::from(body.clone()));
        let handler = audit::run_recorded(&gate.security.audit, caller, request, next.clone());
        let response = recheck.supervise(handler).await?;
        let is_stale = Status::from_header_map(response.headers()).is_some_and(|it| it.code() == Code::Aborted);
        if !is_stale || Instant::now() >= deadline {
            return Ok(response);
        }
        // The pause lets this node's metadata catch up.
        sleep(CONTROLLER_RETRY).await;
        caller = recheck.admit().await?;
    }
}

/// Reads the body of a request. A user who never finishes sending requests holds a bounded amount of memory, and delays
/// no other user.
async fn read_body(gate: &AdminGate, caller: &Caller, body: Body) -> Result<Bytes, Status> {
    let read = async {
        let _turn = gate.bodies.wait_for_turn(&caller.principal).await;
        to_bytes(body, MAX_ADMIN_REQUEST_BYTES).await.map_err(|error| Status::from_error(error.into_inner()))
    };
    let too_slow = |_| Status::deadline_exceeded("the node timed out waiting for the body of the request");
    timeout(ADMIN_REQUEST_TIMEOUT, read).await.map_err(too_slow)?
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
