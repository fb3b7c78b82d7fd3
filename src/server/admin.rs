//! The admin port: gRPC for people and their tools, HTTP for probes, on one listener.
//!
//! It opens before everything else, so that probes can say what a starting node waits for; the admin services answer
//! only once the node has found its cluster ([`AdminPort::attach`]).

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use tokio::time::sleep;
use tracing::warn;

use super::grpc::admin::AdminServices;
use super::{grpc, http};
use crate::base::World;
use crate::base::executor::Task;
use crate::base::limits::ACCEPT_RETRY_MS;
use crate::base::network::Listener;
use crate::net::Served;
use crate::telemetry::Health;

pub use super::grpc::admin::{AskQuorum, NodeServices};

/// The open admin port; dropping it closes the port and its connections.
pub struct AdminPort {
    admin: AdminServices,
    _serving: Task,
    _recording: Option<Task>,
}

impl AdminPort {
    pub fn open(world: &World, listener: Box<dyn Listener>, health: Health) -> Self {
        let admin = AdminServices::default();
        let routes = grpc::admin::routes(&admin, health.clone()).merge(http::health::routes(health));
        let routes = routes.merge(http::metrics::routes(admin.clone(), world));
        let serving = world.executor.spawn_essential("admin.serve", Box::pin(serve(Accepting(listener), routes)));
        Self { admin, _serving: serving, _recording: None }
    }

    /// Gives the admin services what they report on; from now on events are recorded.
    ///
    /// # Panics
    /// When called a second time.
    pub fn attach(&mut self, world: &World, services: NodeServices) {
        let recording = self.admin.open_to(world, services);
        self._recording = Some(world.executor.spawn_essential("admin.events", Box::pin(recording)));
    }
}

async fn serve(listener: Accepting, routes: Router) {
    if let Err(error) = axum::serve(listener, routes).await {
        warn!(event = "admin.server_failed", %error, "the admin port ended");
    }
}

/// A listener of the network seam, in the form axum accepts from.
struct Accepting(Box<dyn Listener>);

impl axum::serve::Listener for Accepting {
    type Io = Served;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Served, SocketAddr) {
        loop {
            match self.0.accept().await.and_then(|connection| Ok((connection.peer_addr()?, connection))) {
                Ok((from, connection)) => return (Served::new(connection), from),
                Err(error) => {
                    warn!(event = "admin.accept_failed", %error, "a connection could not be accepted");
                    sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
                }
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
