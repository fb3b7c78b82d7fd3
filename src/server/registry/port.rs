//! The schema registry's HTTP port. `http_auth` accepts its connections and authenticates its callers.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, StatusCode};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::audit::PendingChange;
use super::held_responses::HeldResponses;
use super::limits::{MAX_REGISTRY_BUFFERED_BYTES, REGISTRY_REQUEST_OVERHEAD_BYTES, REGISTRY_REQUEST_TIMEOUT};
use super::media_types::{JSON_TYPES, is_supported, negotiate};
use super::{SchemaRegistry, UNROUTED, codes, too_many_requests};
use crate::base::ledger::Charge;
use crate::base::network::Listener;
use crate::broker::Broker;
use crate::coordinator::registry::Response;
use crate::grpc::peer::RestRequest;
use crate::metadata::Image;
use crate::schema::limits::MAX_SCHEMA_BYTES;
use crate::security::Principal;
use crate::server::http_auth::{self, AdminGate, Limiter, PortKind, RegistryLogin, has_loaded_metadata};
use crate::server::lazy_reactor::LazyReactor;
use crate::server::limits::MAX_STARTUP_HOLD;

/// Maximum size of a request's body on the registry port. Escaping can make a schema much longer than its text.
const MAX_REGISTRY_BODY_BYTES: usize = 4 * MAX_SCHEMA_BYTES;

/// The open registry port. Dropping it closes the port and its connections.
pub struct RegistryPort {
    _open: oneshot::Sender<()>,
    _reactor: LazyReactor,
}

struct Handler {
    registry: SchemaRegistry,
    broker: Broker,
    gate: Arc<AdminGate>,
    /// The bytes of the requests in progress.
    requests: Limiter,
    responses: HeldResponses,
}

impl RegistryPort {
    /// Starts serving on a thread with a low priority. The port shares `gate` with the admin port.
    pub async fn open(
        listener: Box<dyn Listener>,
        registry: &SchemaRegistry,
        broker: &Broker,
        gate: Arc<AdminGate>,
    ) -> Self {
        let requests = Limiter::new("bytes_of_requests", MAX_REGISTRY_BUFFERED_BYTES);
        let responses = HeldResponses::new(Arc::clone(&broker.world().executor));
        let handler = Handler {
            registry: registry.clone(),
            broker: broker.clone(),
            gate: Arc::clone(&gate),
            requests,
            responses,
        };
        let routes = Router::new().fallback(serve_request).with_state(Arc::new(handler));
        let (open, closed) = oneshot::channel::<()>();
        let serve = move || async move {
            tokio::select! {
                biased;
                _ = closed => {}
                () = http_auth::serve(listener, gate, routes, PortKind::Registry) => {}
            }
        };
        let reactor = LazyReactor::background(broker.world(), "registry-port");
        reactor.spawn(serve).await;
        Self { _open: open, _reactor: reactor }
    }
}

async fn serve_request(State(handler): State<Arc<Handler>>, request: Request) -> http::Response<Body> {
    let media_type = negotiate(request.headers());
    let result = handler.handle(request, media_type.is_some()).await;
    let (Ok(Response { status, body }) | Err(Response { status, body })) =
        result.inspect_err(|response| handler.registry.count(UNROUTED, response));
    let mut response = http::Response::new(Body::from(body));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type.unwrap_or(JSON_TYPES[0])));
    if response.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"dohle\""));
    }
    response
}

impl Handler {
    /// Returns the registry's response, or an error if the port rejects the request before it reaches the registry.
    async fn handle(&self, mut request: Request, is_acceptable: bool) -> Result<Response, Response> {
        self.wait_for_metadata().await?;
        let mut login = RegistryLogin::new(&self.gate, &mut request).map_err(from_status)?;
        let mut caller = login.admit().await.map_err(from_status)?;
        let origin_check = login.check_origin(&request);
        let (head, body) = request.into_parts();
        // The body is read before the headers are rejected. Closing a connection with unread data would reset it,
        // and the client could miss the error.
        let too_slow = |_| Response::error(408, "timed out waiting for the body of the request");
        let read = timeout(REGISTRY_REQUEST_TIMEOUT, self.read_body(body, &caller.principal));
        let (body, _permit) = read.await.map_err(too_slow)??;
        origin_check.map_err(|reason| Response::error(403, &reason.to_string()))?;
        if !is_supported(&head.method, &head.headers) {
            return Err(Response::error(415, "HTTP 415 Unsupported Media Type: use Content-Type: application/json"));
        }
        if !is_acceptable {
            return Err(Response::error(406, "HTTP 406 Not Acceptable"));
        }
        if !body.is_empty() || head.method != Method::GET {
            // The sender may have held back the body until its credentials were revoked or the port was locked.
            caller = login.admit().await.map_err(from_status)?;
        }
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str()).to_owned();
        let rest = RestRequest { method: head.method.to_string(), target, body };
        let principal = caller.principal.clone();
        let mut change = PendingChange::begin(&self.gate.security.audit, &rest, &caller).await;
        if change.is_some() {
            // The sender can also prolong the wait for the audit log.
            caller = login.admit().await.map_err(from_status).inspect_err(|response| {
                if let Some(change) = change.take() {
                    change.finish(response.status);
                }
            })?;
        }
        let registry = self.registry.clone();
        let call = async move { Box::pin(registry.call_rest(rest, caller)).await };
        let handler = self.responses.receive(principal.clone(), Box::pin(call));
        let held = login.supervise(handler).await.map_err(from_status)?;
        if let Some(change) = change {
            change.finish(held.original_status);
        }
        let Response { status, body } = held.release();
        Ok(login.meter(body, principal).map_or_else(from_status, |body| Response { status, body }))
    }

    /// Waits briefly for a starting broker to load its metadata, in which it finds the users and the registry's leader.
    async fn wait_for_metadata(&self) -> Result<(), Response> {
        let is_loaded = |image: &Arc<Image>| {
            // A broker reports that it serves the registry after it has registered, and before it becomes active.
            has_loaded_metadata(image, Some(&self.broker))
                && (image.has_schema_registry() || image.nodes().is_active(self.broker.node()))
        };
        if is_loaded(&self.broker.image()) {
            return Ok(());
        }
        let is_loaded = timeout(MAX_STARTUP_HOLD, self.broker.images().wait_for(is_loaded)).await.is_ok();
        is_loaded.then_some(()).ok_or_else(|| Response::error(codes::UNAVAILABLE, "this node is still starting"))
    }

    /// Reads a request's body. The permit covers the bytes that have arrived, and not a size that the client declares.
    async fn read_body(&self, mut body: Body, principal: &Principal) -> Result<(Bytes, Charge), Response> {
        let acquire = |capacity| {
            let permit = self.requests.try_acquire_many(principal, REGISTRY_REQUEST_OVERHEAD_BYTES + capacity);
            permit.map_err(from_status)
        };
        let mut bytes = Vec::new();
        let mut permit = acquire(0)?;
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            let frame = frame.map_err(|_| Response::error(400, "failed to read the body of the request"))?;
            let data = frame.into_data().unwrap_or_default();
            let capacity = bytes.capacity();
            if bytes.len() + data.len() > MAX_REGISTRY_BODY_BYTES {
                return Err(Response::error(413, &format!("the request exceeds {MAX_REGISTRY_BODY_BYTES} bytes")));
            }
            bytes.extend_from_slice(&data);
            if bytes.capacity() != capacity {
                permit = acquire(bytes.capacity())?;
            }
        }
        Ok((bytes.into(), permit))
    }
}

fn from_status(status: Status) -> Response {
    match status.code() {
        Code::Unauthenticated => Response::error(codes::UNAUTHORIZED, status.message()),
        Code::ResourceExhausted => too_many_requests(),
        _ => Response::error(codes::UNAVAILABLE, status.message()),
    }
}
