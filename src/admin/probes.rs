//! The `/livez` and `/readyz` health probes for supervisors, load balancers and tests.
//!
//! `/livez` returns 200 whenever the process can respond. `/readyz` returns 200 if the node can serve clients, and
//! otherwise 503 with the unmet conditions. A degraded node that still serves clients is ready, and lists its problems.
//! Otherwise a supervisor would restart it needlessly, or stall a rolling update.
//!
//! `/readyz?caught-up` also fails after a start, until the node has caught up once (`catch_up.rs`).

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::routing::get;
use axum::{Json, Router};
use serde::Serialize;

use super::catch_up::{Latch, find_own_backlog};
use super::findings::Surveyor;
use super::handle::NodeHandle;
use crate::telemetry::{Condition, Health};

/// The node stays ready, because a restart would not repair the disk, and the node might not start without it.
const FAILED_DISK: &str = "a log directory has failed; the node serves clients from its others (see `dohle status`)";

/// The parts of a node that its readiness probe reads. None of them does I/O.
#[derive(Clone)]
struct Probed {
    health: Health,
    node: NodeHandle,
    surveyor: Surveyor,
    caught_up: Latch,
}

/// The JSON body of both probes.
#[derive(Serialize, Default)]
struct HealthResponse {
    status: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<&'static str>,
    /// The first of the missing conditions, in words.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    degraded: Vec<&'static str>,
    /// The reason why a new node cannot form or join a cluster, such as a missing seed.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting_for: Option<String>,
}

pub(super) fn routes(health: Health, node: NodeHandle, surveyor: Surveyor) -> Router {
    Router::new().route("/livez", get(livez)).route("/readyz", get(readyz)).with_state(Probed {
        health,
        node,
        surveyor,
        caught_up: Latch::default(),
    })
}

async fn livez() -> Json<HealthResponse> {
    Json(HealthResponse { status: "alive", ..HealthResponse::default() })
}

async fn readyz(State(probed): State<Probed>, uri: Uri) -> (StatusCode, Json<HealthResponse>) {
    let Probed { health, node, surveyor, caught_up } = probed;

    // A node meets its conditions in order, so the first unmet one is the cause of the others.
    let unmet = health.missing();
    let mut reason = unmet.first().copied().map(Condition::describe_unmet);
    let mut missing: Vec<_> = unmet.into_iter().map(Condition::name).collect();
    let must_catch_up = uri.query().unwrap_or_default().split('&').any(|it| it.split('=').next() == Some("caught-up"));
    if must_catch_up
        && missing.is_empty()
        && let Some(backlog) = caught_up.check(find_own_backlog(&node)).await
    {
        missing.push(backlog.name());
        reason = Some(backlog.describe());
    }
    let mut degraded = health.degraded();
    let broker = node.state().ok().and_then(|node| node.services.broker.as_ref());
    if broker.is_some_and(|broker| broker.failed_log_dirs() > 0) {
        degraded.push(FAILED_DISK);
    }
    let (code, status) = match missing.is_empty() {
        true => (StatusCode::OK, "ready"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not ready"),
    };
    (code, Json(HealthResponse { status, missing, reason, degraded, waiting_for: surveyor.seed_obstacle() }))
}
