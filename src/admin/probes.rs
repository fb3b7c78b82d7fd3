//! The `/livez` and `/readyz` health probes for supervisors, load balancers and tests.
//!
//! `/livez` returns 200 whenever the process can respond. `/readyz` returns 200 if the node can serve clients, and
//! otherwise 503 with the unmet conditions. A degraded node that still serves clients is ready, and lists its problems.
//! Otherwise a supervisor would restart it needlessly, or stall a rolling update.

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde::Serialize;

use crate::telemetry::{Condition, Health};

/// The JSON body of both probes.
#[derive(Serialize)]
struct HealthResponse {
    status: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    degraded: Vec<&'static str>,
}

pub(crate) fn routes(health: Health) -> Router {
    Router::new().route("/livez", get(livez)).route("/readyz", get(readyz)).with_state(health)
}

async fn livez() -> Json<HealthResponse> {
    Json(HealthResponse { status: "alive", missing: Vec::new(), degraded: Vec::new() })
}

async fn readyz(State(health): State<Health>) -> (StatusCode, Json<HealthResponse>) {
    let missing: Vec<_> = health.missing().into_iter().map(Condition::name).collect();
    let degraded = health.degraded();
    if missing.is_empty() {
        (StatusCode::OK, Json(HealthResponse { status: "ready", missing, degraded }))
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, Json(HealthResponse { status: "not ready", missing, degraded }))
    }
}
