//! `dohle health`: checks whether a node is ready. It serves as a probe where no HTTP client is installed.

use axum::body::{Body, to_bytes};
use clap::Args;
use http::Request;
use serde::{Deserialize, Serialize};
use tonic::{Response, Status};
use tower::ServiceExt;

use super::render;
use super::target::{AdminClient, Target};
use crate::cli_core::console::printable;
use crate::cli_core::error::CliError;

#[derive(Args)]
#[command(after_help = "\
Runs the same check as GET /readyz on the admin port. Exits with status 0 if the node is ready and 3 if it is
unreachable. Otherwise, prints the reason and exits with status 1. If --admin lists several nodes, only the first is
checked.

Examples:
  dohle health                      # Check the node on this machine or in this container
  dohle health --admin node-2:9094  # Check another node")]
pub(crate) struct HealthArgs {
    #[command(flatten)]
    pub(super) target: Target,
}

/// The JSON body of a `/readyz` response.
#[derive(Serialize, Deserialize)]
pub(super) struct Readiness {
    pub(super) status: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing: Vec<String>,
    /// The first of the missing conditions, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// Problems that do not prevent the node from being ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) degraded: Vec<String>,
    /// The reason why a new node cannot form or join a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) waiting_for: Option<String>,
}

/// The size limit for a `/readyz` response. Valid responses are much smaller.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

pub(super) async fn run(args: &HealthArgs, admin: &AdminClient) -> Result<String, CliError> {
    let readiness = admin.call(get_readiness(admin)).await?;
    if !readiness.missing.is_empty() {
        return Err(CliError::failed(format_not_ready(&readiness)).with_hint("run `dohle status`"));
    }
    Ok(render(&readiness, args.target.output, format_ready))
}

fn format_ready(Readiness { status, degraded, .. }: &Readiness) -> String {
    let degraded = degraded.iter().map(|problem| format!(", but degraded: {problem}"));
    format!("{status}{}\n", degraded.collect::<String>())
}

pub(super) fn format_not_ready(readiness: &Readiness) -> String {
    let reason = readiness.reason.as_ref().map(|reason| format!(", because {}", printable(reason))).unwrap_or_default();
    let cause = readiness.waiting_for.as_ref().map(|cause| format!(": {}", printable(cause))).unwrap_or_default();
    format!("node is {status}{reason}{cause}", status = readiness.status)
}

/// Requests `/readyz` over the existing gRPC connection. The admin port serves both gRPC and plain HTTP.
pub(super) async fn get_readiness(admin: &AdminClient) -> Result<Response<Readiness>, Status> {
    let request = Request::get("/readyz").body(tonic::body::Body::empty()).expect("/readyz should be a valid URI");
    let response = admin.channel().oneshot(request).await.map_err(|error| Status::from_error(Box::new(error)))?;
    let body = to_bytes(Body::new(response.into_body()), MAX_RESPONSE_BYTES).await;
    let body = body.map_err(|error| Status::unavailable(error.to_string()))?;
    let readiness = serde_json::from_slice(&body);
    readiness.map(Response::new).map_err(|error| Status::unknown(format!("invalid response from /readyz: {error}")))
}
