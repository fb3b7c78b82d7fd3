//! The `/metrics` endpoint for Prometheus. Metric names match those that Kafka dashboards expect.
//!
//! Each component keeps its own counters, and this module reads them only during a scrape. The counters are in:
//! - each partition, for produce and fetch traffic (`partition/traffic.rs`);
//! - `PortMetrics`, for client requests and connections (`server/kafka/metrics/port.rs`);
//! - `ChangeCounts`, for metadata changes (`server/grpc/admin/change_counts.rs`);
//! - the quorum, for failovers;
//! - the coordinators, which `CoordinatorSnapshot::collect` queries before the other metrics are gathered.
//!
//! To add a metric, extend one of the modules below, or add a module and call it from `gather`. Use the name that the
//! JMX exporter derives from Kafka's: `kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec` becomes
//! `kafka_server_brokertopicmetrics_bytesin_total`. Metrics that Kafka lacks start with `dohle_`. Tests are in
//! `tests/it/kafka_api/metrics.rs`.
//!
//! Metrics are gathered on a worker, because the admin port shares its thread with Raft. Gathering is slow with many
//! partitions, and takes each partition's lock, which may be held during slow disk I/O.
//!
//! As in Kafka, each broker reports the partitions that it leads, so that sums across brokers are correct.

mod cluster;
mod coordinators;
mod process;
mod requests;
mod topics;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::sync::Semaphore;

use crate::base::World;
use crate::base::disk::Disk;
use crate::base::executor::Worker;
use crate::server::grpc::admin::AdminServices;
use crate::telemetry::Exposition;
use coordinators::CoordinatorSnapshot;

const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The components that a scrape reads metrics from.
#[derive(Clone)]
struct MetricSources {
    admin: AdminServices,
    disk: Arc<dyn Disk>,
    worker: Arc<dyn Worker>,
    /// Admits one scrape at a time, since each copies all committed offsets. A queued scrape ends if its client
    /// disconnects.
    scrapes: Arc<Semaphore>,
}

pub fn routes(admin: AdminServices, world: &World) -> Router {
    let worker = world.executor.worker("metrics");
    let sources = MetricSources { admin, disk: Arc::clone(&world.disk), worker, scrapes: Arc::new(Semaphore::new(1)) };
    Router::new().route("/metrics", get(scrape)).with_state(sources)
}

async fn scrape(State(sources): State<MetricSources>) -> Response {
    let permit = Arc::clone(&sources.scrapes).acquire_owned().await.expect("the semaphore is never closed");
    let snapshot = match sources.admin.metric_sources().and_then(|(services, _)| services.broker.as_ref()) {
        Some(broker) => CoordinatorSnapshot::collect(broker).await,
        None => CoordinatorSnapshot::default(),
    };
    let worker = Arc::clone(&sources.worker);
    let job = move || {
        let _permit = permit;
        gather(&sources, snapshot)
    };
    ([(CONTENT_TYPE, TEXT_FORMAT)], worker.call(job).await).into_response()
}

/// Renders all metrics of this node. Only process metrics exist until the node has joined its cluster.
fn gather(sources: &MetricSources, snapshot: CoordinatorSnapshot) -> String {
    let mut out = Exposition::default();
    process::write(&*sources.disk, &mut out);
    if let Some((services, changes)) = sources.admin.metric_sources() {
        let image = Arc::clone(&services.images.borrow());
        cluster::write(services, &image, &changes, &mut out);
        if let Some(broker) = &services.broker {
            topics::write(broker, &image, &mut out);
            coordinators::write(snapshot, &mut out);
        }
        if let Some(port) = &services.kafka {
            requests::write(port, &mut out);
        }
    }
    out.into_text()
}
