//! `dohle health`: whether a node can serve, for supervisors that have no HTTP client at hand.

use axum::body::{Body, to_bytes};
use clap::Args;
use http::Request;
use serde::{Deserialize, Serialize};
use tonic::{Response, Status};
use tower::ServiceExt;

use super::shown;
use super::target::{Failure, Node, Target};
use crate::cli::Exit;

#[derive(Args)]
#[command(
    after_help = "It exits with 0 when the node is ready, with 3 when it does not answer, and else with 1 and says \
what is missing, as GET /readyz does on the admin port.

Examples:
  dohle health                              the node on this machine, or in this container
  dohle health --admin node-2:9094          another one"
)]
pub(in crate::cli) struct HealthArguments {
    #[command(flatten)]
    pub(super) target: Target,
}

/// What `/readyz` answers.
#[derive(Serialize, Deserialize)]
pub(super) struct Readiness {
    pub(super) status: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing: Vec<String>,
    /// What is wrong with a node that may be ready all the same.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) degraded: Vec<String>,
}

/// An answer of a node that is well is far shorter.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

pub(super) async fn run(arguments: &HealthArguments, node: &Node) -> Result<String, Failure> {
    let readiness = node.answer(ask(node)).await?;
    if !readiness.missing.is_empty() {
        return Err(Failure { exit: Exit::Failed, message: missing(&readiness) });
    }
    Ok(shown(&readiness, arguments.target.output, text))
}

fn text(Readiness { status, degraded, .. }: &Readiness) -> String {
    let degraded = degraded.iter().map(|what| format!(", but degraded: {what}"));
    format!("{status}{}\n", degraded.collect::<String>())
}

pub(super) fn missing(readiness: &Readiness) -> String {
    format!("the node is {}: it waits for «{}»", readiness.status, readiness.missing.join("», «"))
}

/// Over the connection that gRPC has: the admin port speaks both.
async fn ask(node: &Node) -> Result<Response<Readiness>, Status> {
    let request = Request::get("/readyz").body(tonic::body::Body::empty()).expect("the path is one");
    let answer = node.channel().oneshot(request).await.map_err(|error| Status::from_error(Box::new(error)))?;
    let body = to_bytes(Body::new(answer.into_body()), ANSWER_BYTES_MAX).await;
    let body = body.map_err(|error| Status::unavailable(error.to_string()))?;
    let readiness = serde_json::from_slice(&body);
    readiness.map(Response::new).map_err(|error| Status::unknown(format!("this is no answer of a node: {error}")))
}
