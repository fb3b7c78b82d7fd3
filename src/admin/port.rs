//! The admin port, which serves the gRPC admin API, health probes, metrics and the web console on one listener.
//! `http_auth` accepts its connections and checks its callers.
//!
//! The port opens first, so that probes can report what a starting node is waiting for. The admin services become
//! available once the node has joined its cluster ([`AdminPort::attach`]).

use std::sync::Arc;

use axum::middleware::from_fn_with_state;

use super::explain::DiagnosticsService;
use super::handle::NodeHandle;
use super::metrics::change_counts::ChangeCounter;
use super::security::SecurityService;
use super::{metrics, probes, routes};
use crate::base::World;
use crate::base::executor::Task;
use crate::base::network::Listener;
use crate::grpc::controller::diagnostics_server::{Diagnostics, DiagnosticsServer};
use crate::grpc::controller::security_server::{Security, SecurityServer};
use crate::server::http_auth;
use crate::telemetry::Health;
use crate::web_console;

pub use super::{NodeServices, QuorumQuery};
pub use crate::server::http_auth::AdminGate;

/// The open admin port. Dropping it closes the port and its connections.
pub struct AdminPort {
    node: NodeHandle,
    security: SecurityService,
    changes: ChangeCounter,
    gate: Arc<AdminGate>,
    _server: Task,
    _recorder: Option<Task>,
}

impl AdminPort {
    pub fn open(world: &World, listener: Box<dyn Listener>, health: Health, gate: AdminGate) -> Self {
        let node = NodeHandle::default();
        let security = SecurityService::new(node.clone());
        let changes = ChangeCounter::default();
        let gate = Arc::new(gate);
        let routes = routes::routes(world, &node, &security, health.clone()).merge(probes::routes(health));
        let routes = routes.merge(metrics::routes(node.clone(), changes.clone(), Arc::clone(&gate), world));
        // A layer covers only the routes that exist already, so this must come last.
        let routes = routes.layer(from_fn_with_state(Arc::clone(&gate), http_auth::authorize));
        let routes = web_console::with_console(routes, gate.console_hosts.clone());
        let serve = http_auth::serve(listener, Arc::clone(&gate), routes, http_auth::PortKind::Admin);
        let server = world.executor.spawn_essential("admin.serve", Box::pin(serve));
        Self { node, security, changes, gate, _server: server, _recorder: None }
    }

    /// Returns the gate, which the schema registry's port shares.
    pub(crate) fn gate(&self) -> Arc<AdminGate> {
        Arc::clone(&self.gate)
    }

    /// Returns the service for the peer port through which other nodes ask for this node's security state.
    pub(crate) fn security_service(&self) -> SecurityServer<impl Security + use<>> {
        SecurityServer::new(self.security.clone())
    }

    /// Returns the service for the peer port through which other nodes ask about the groups that this node coordinates.
    pub(crate) fn diagnostics_service(&self) -> DiagnosticsServer<impl Diagnostics + use<>> {
        DiagnosticsServer::new(DiagnosticsService { node: self.node.clone() })
    }

    /// Connects the admin services to the node's components and starts counting metadata changes.
    ///
    /// # Panics
    /// Panics if called twice.
    pub fn attach(&mut self, world: &World, services: NodeServices) {
        self.gate.attach(services.images.clone(), services.broker.clone());
        let recorder = self.changes.clone().run(services.node, services.broker.clone(), services.images.clone());
        self.node.attach(world, services);
        self._recorder = Some(world.executor.spawn_essential("admin.events", Box::pin(recorder)));
    }
}
