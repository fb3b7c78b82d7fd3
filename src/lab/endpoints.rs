//! The lab's HTTP server, which serves the web console and lets it inject faults.
//!
//! ```text
//! GET  /lab/state         the states of the nodes, and the record counts
//! POST /lab/action        runs an action, exactly like its key
//! POST /dohle.admin.v1.*  the admin API of a running node
//! ```

use std::convert::Infallible;
use std::io;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{HeaderValue, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;
use tower::ServiceExt;

use super::gateway::Gateway;
use super::processes::LabError;
use super::session::Action;
use super::state::{LabState, NodeStatus};
use crate::base::World;
use crate::base::limits::ACCEPT_RETRY;
use crate::base::network::{Connection, Listener};
use crate::grpc::limits::ADMIN_STALL_TIMEOUT;
use crate::web_console::{AllowedHosts, with_console};

/// Maximum number of connections to the lab's web console. A browser opens about six.
const MAX_LAB_CONNECTIONS: usize = 256;

const DEFAULT_ADDRESS: &str = "127.0.0.1:9090";
const ADMIN_PATH_PREFIX: &str = "/dohle.admin.v1.";

/// The response header from which the console learns that it runs in a lab.
const LAB_HEADER: &str = "dohle-lab";

#[derive(Deserialize)]
pub(super) struct ActionRequest {
    pub(super) action: Action,
    pub(super) node_id: Option<i32>,
}

/// A requested action, and the channel for its message. An error means that the action is not possible.
pub(super) type PendingAction = (ActionRequest, oneshot::Sender<Result<String, LabError>>);

/// The parts of the lab that the request handlers use.
#[derive(Clone)]
pub(super) struct Endpoints {
    pub(super) state: watch::Receiver<LabState>,
    pub(super) actions: mpsc::Sender<PendingAction>,
    pub(super) gateway: Gateway,
}

/// Opens the console's port on the loopback interface.
pub(super) async fn listen(world: &World, prefers_default_port: bool) -> io::Result<Box<dyn Listener>> {
    if prefers_default_port && let Ok(listener) = world.network.listen(DEFAULT_ADDRESS).await {
        return Ok(listener);
    }
    world.network.listen("127.0.0.1:0").await
}

pub(super) async fn serve(mut listener: Box<dyn Listener>, endpoints: Endpoints) -> Infallible {
    let api = Router::new().route("/lab/state", get(get_state)).route("/lab/action", post(post_action));
    let routes = with_console(api.fallback(forward).with_state(endpoints), AllowedHosts::loopback());
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = connections.next() => {}
            accepted = listener.accept(), if connections.len() < MAX_LAB_CONNECTIONS => match accepted {
                Ok(connection) => connections.push(serve_connection(connection, routes.clone())),
                Err(_) => sleep(ACCEPT_RETRY).await,
            },
        }
    }
}

async fn serve_connection(connection: Connection, routes: Router) {
    let service = service_fn(move |request: Request<Incoming>| respond(routes.clone(), request.map(Body::new)));
    // Browsers use HTTP/1 without TLS. Detecting the protocol would wait for a silent client without a timeout.
    let mut builder = Builder::new(TokioExecutor::new()).http1_only();
    builder.http1().timer(TokioTimer::new()).header_read_timeout(ADMIN_STALL_TIMEOUT);
    // An error affects only this connection, and the browser opens a new one.
    let _ = builder.serve_connection(TokioIo::new(connection), service).await;
}

async fn respond(routes: Router, request: Request) -> Result<Response, Infallible> {
    let is_admin_call = request.uri().path().starts_with(ADMIN_PATH_PREFIX);
    let mut response = routes.oneshot(request).await?;
    if is_admin_call {
        response.headers_mut().insert(LAB_HEADER, HeaderValue::from_static("true"));
    }
    Ok(response)
}

async fn forward(State(endpoints): State<Endpoints>, request: Request) -> Response {
    if !request.uri().path().starts_with(ADMIN_PATH_PREFIX) {
        return StatusCode::NOT_FOUND.into_response();
    }
    endpoints.gateway.forward(request).await
}

async fn get_state(State(endpoints): State<Endpoints>) -> Json<Value> {
    let state = endpoints.state.borrow();
    let describe =
        |node: &NodeStatus| json!({ "node_id": node.id.0, "state": node.state(), "is_draining": node.is_draining });
    Json(json!({
        "nodes": state.nodes.iter().map(describe).collect::<Vec<_>>(),
        "acknowledged": state.counts.acknowledged,
        "lost": state.counts.lost,
        "duplicated": state.counts.duplicated,
        "failures": state.counts.failures,
        "longest_pause_ms": state.counts.longest_pause.as_millis() as u64,
    }))
}

async fn post_action(
    State(endpoints): State<Endpoints>,
    Json(request): Json<ActionRequest>,
) -> (StatusCode, Json<Value>) {
    let (reply, outcome) = oneshot::channel();
    // If the lab is stopping, the reply channel is dropped with the request.
    let _ = endpoints.actions.send((request, reply)).await;
    match outcome.await.unwrap_or_else(|_| Err(LabError::Refused("the lab is stopping".to_owned()))) {
        Ok(message) => (StatusCode::OK, Json(json!({ "message": message }))),
        Err(error) => (StatusCode::CONFLICT, Json(json!({ "message": error.first_line() }))),
    }
}
