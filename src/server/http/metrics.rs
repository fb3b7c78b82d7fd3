//! `/metrics`: what this node counts, for Prometheus, under the names that dashboards for Kafka ask for.
//!
//! Everything is counted where it happens and read here only when a scrape comes, so a node that is not scraped does no
//! work for it. Counts live
//! - in each partition, for what clients write to it and read from it: `partition/traffic.rs`;
//! - in `PortFigures`, for their requests and connections: `server/kafka/port_figures.rs`;
//! - in `ChangeCounts`, for what can be seen in metadata as it changes: `server/grpc/admin/change_counts.rs`;
//! - in the quorum, for failovers, and in the coordinators, which `Coordinated::by` asks before the rest is gathered.
//!
//! To add a metric, find its subject among the modules below, or add one and call it from `gather`. Names are those
//! that the JMX exporter makes of Kafka's: `kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec` is
//! `kafka_server_brokertopicmetrics_bytesin_total`. What Kafka has no name for begins with `dohle_`. Tests are in
//! `tests/it/kafka_api/metrics.rs`.
//!
//! The admin port's thread is also Raft's. So a worker gathers: that takes long where there are many partitions, and
//! waits for the lock of each, which a slow disk may hold.
//!
//! As in Kafka, each broker reports the partitions that it leads, so that sums over all brokers are right.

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
use coordinators::Coordinated;

const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// What a scrape reads.
#[derive(Clone)]
struct Sources {
    admin: AdminServices,
    disk: Arc<dyn Disk>,
    worker: Arc<dyn Worker>,
    /// Only one scrape waits for the worker, with its copy of all committed offsets. The others end with their client.
    turn: Arc<Semaphore>,
}

pub fn routes(admin: AdminServices, world: &World) -> Router {
    let worker = world.executor.worker("metrics");
    let sources = Sources { admin, disk: Arc::clone(&world.disk), worker, turn: Arc::new(Semaphore::new(1)) };
    Router::new().route("/metrics", get(answer)).with_state(sources)
}

async fn answer(State(sources): State<Sources>) -> Response {
    let turn = Arc::clone(&sources.turn).acquire_owned().await.expect("nobody closes it");
    let coordinated = match sources.admin.figures().and_then(|(services, _)| services.broker.as_ref()) {
        Some(broker) => Coordinated::by(broker).await,
        None => Coordinated::default(),
    };
    let worker = Arc::clone(&sources.worker);
    let job = move || {
        let _turn = turn;
        gather(&sources, coordinated)
    };
    ([(CONTENT_TYPE, TEXT_FORMAT)], worker.call(job).await).into_response()
}

/// Every metric of this node. Until it has found its cluster, only a few exist.
fn gather(sources: &Sources, coordinated: Coordinated) -> String {
    let mut to = Exposition::default();
    process::tell(&*sources.disk, &mut to);
    if let Some((services, changes)) = sources.admin.figures() {
        let image = Arc::clone(&services.images.borrow());
        cluster::tell(services, &image, &changes, &mut to);
        if let Some(broker) = &services.broker {
            topics::tell(broker, &image, &mut to);
            coordinators::tell(coordinated, &mut to);
        }
        if let Some(port) = &services.kafka {
            requests::tell(port, &mut to);
        }
    }
    to.into_text()
}
