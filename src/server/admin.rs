//! The admin port, which serves the gRPC admin API, HTTP health probes and metrics on one listener.
//!
//! The port opens first, so that probes can report what a starting node is waiting for. The admin services become
//! available once the node has joined its cluster ([`AdminPort::attach`]).

use std::net::SocketAddr;

use axum::Router;
use tokio::time::sleep;
use tracing::warn;

use super::grpc::admin::AdminServices;
use super::{grpc, http};
use crate::base::World;
use crate::base::executor::Task;
use crate::base::limits::ACCEPT_RETRY;
use crate::base::network::Listener;
use crate::net::ServerConnection;
use crate::telemetry::Health;

pub use super::grpc::admin::{NodeServices, QuorumQuery};

/// The open admin port. Dropping it closes the port and its connections.
pub struct AdminPort {
    admin: AdminServices,
    _server: Task,
    _recorder: Option<Task>,
}

impl AdminPort {
    pub fn open(world: &World, listener: Box<dyn Listener>, health: Health) -> Self {
        let admin = AdminServices::default();
        let routes = grpc::admin::routes(&admin, health.clone()).merge(http::health::routes(health));
        let routes = routes.merge(http::metrics::routes(admin.clone(), world));
        let server = world.executor.spawn_essential("admin.serve", Box::pin(serve(AxumListener(listener), routes)));
        Self { admin, _server: server, _recorder: None }
    }

    /// Connects the admin services to the node's components and starts recording events.
    ///
    /// # Panics
    /// Panics if called twice.
    pub fn attach(&mut self, world: &World, services: NodeServices) {
        let recorder = self.admin.attach(world, services);
        self._recorder = Some(world.executor.spawn_essential("admin.events", Box::pin(recorder)));
    }
}

async fn serve(listener: AxumListener, routes: Router) {
    if let Err(error) = axum::serve(listener, routes).await {
        warn!(event = "admin.server_failed", %error, "the admin server failed");
    }
}

/// An adapter that lets axum accept connections from a [`Listener`].
struct AxumListener(Box<dyn Listener>);

impl axum::serve::Listener for AxumListener {
    type Io = ServerConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (ServerConnection, SocketAddr) {
        loop {
            match self.0.accept().await.and_then(|connection| Ok((connection.peer_addr()?, connection))) {
                Ok((from, connection)) => return (ServerConnection::new(connection), from),
                Err(error) => {
                    warn!(event = "admin.accept_failed", %error, "failed to accept a connection on the admin port");
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
