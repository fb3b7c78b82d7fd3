//! The web console: static files, and a gRPC-Web gateway to the admin API.
//!
//! ```text
//!   browser ──► check Host and Origin ──┬─► static files
//!                                       └─► gRPC-Web to gRPC ──► authentication, ACLs ──► admin services
//! ```
//!
//! The console has no endpoints or state of its own. The page in `assets/` is a client of `proto/admin.proto`, like the
//! command line, so the same permissions and limits apply to it. It costs nothing while no browser is open.

mod assets;
mod hosts;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use http::header::{ACCEPT, CONTENT_TYPE, ORIGIN};
use http::{Method, StatusCode};
use tonic_web::GrpcWebLayer;
use tower::{Layer, ServiceExt};

use assets::Asset;
pub(crate) use hosts::AllowedHosts;

/// The paths for monitoring systems, which reach a node under any host name.
const MONITORING_PATHS: [&str; 3] = ["/metrics", "/livez", "/readyz"];

/// Adds the console to a router that serves the admin API over gRPC.
pub(crate) fn with_console(api: Router, hosts: AllowedHosts) -> Router {
    // The outer router has no routes, so that the inner one does not answer for a static file first.
    Router::new().fallback_service(api).layer(from_fn_with_state(hosts, handle))
}

async fn handle(State(hosts): State<AllowedHosts>, mut request: Request, next: Next) -> Response {
    let content_type = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let is_post = request.method() == Method::POST;
    let is_grpc = content_type.starts_with("application/grpc") && !content_type.starts_with("application/grpc-web");
    // A browser adds an origin to every POST request.
    let is_grpc_client = is_post && is_grpc && !request.headers().contains_key(ORIGIN);
    if is_grpc_client || MONITORING_PATHS.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    if let Err(reason) = hosts.check(&request) {
        return (StatusCode::FORBIDDEN, format!("error: {reason}\n")).into_response();
    }
    if matches!(*request.method(), Method::GET | Method::HEAD)
        && let Some(asset) = Asset::find(request.uri().path())
    {
        return asset.respond(request.headers());
    }
    // A page from another origin can send these types only after a CORS preflight request, which never succeeds.
    let is_grpc_web = matches!(content_type, "application/grpc-web" | "application/grpc-web+proto");
    if is_post && !is_grpc_web && content_type != "application/json" {
        return StatusCode::UNSUPPORTED_MEDIA_TYPE.into_response();
    }
    // Authentication rejects the credentials of any request that still has an origin.
    request.headers_mut().remove(ORIGIN);
    if !is_grpc_web {
        return next.run(request).await;
    }
    // The base64 encoding would copy each response frame, and the copy would escape the limit on unread responses.
    request.headers_mut().remove(ACCEPT);
    let api = next.map_request(|request: Request<tonic::body::Body>| request.map(Body::new));
    GrpcWebLayer::new().layer(api).oneshot(request).await.into_response()
}
