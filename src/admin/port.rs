//! The admin port, which serves the gRPC admin API, health probes, metrics and the web console on one listener.
//! `http_auth` accepts its connections and checks its callers.
//!
//! The port opens first, so that probes can report what a starting node is waiting for. The admin services become
//! available once the node has joined its cluster ([`AdminPort::attach`]).
//!
//! Clients choose what their requests cost, so the port has a thread of its own. The runtime that bound the listener
//! only wakes that thread when a connection arrives. A node whose control runtime hangs therefore fails `/livez`.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use axum::middleware::from_fn_with_state;

use super::audit::AuditScanner;
use super::debug_files::DebugFilesService;
use super::explain::DiagnosticsService;
use super::findings::Surveyor;
use super::handle::NodeHandle;
use super::metrics::change_counts::ChangeCounter;
use super::security::SecurityService;
use super::{metrics, probes, routes};
use crate::base::World;
use crate::base::executor::{BoxFuture, Reactor, Task};
use crate::base::network::Listener;
use crate::base::sync::Mutex;
use crate::config::ResolvedConfig;
use crate::grpc::controller::audit_store_server::{AuditStore, AuditStoreServer};
use crate::grpc::controller::debug_store_server::{DebugStore, DebugStoreServer};
use crate::grpc::controller::diagnostics_server::{Diagnostics, DiagnosticsServer};
use crate::grpc::controller::security_server::{Security, SecurityServer};
use crate::server::http_auth;
use crate::telemetry::Health;
use crate::web_console;

pub(crate) use super::findings::StartingNode;
pub use super::{NodeServices, QuorumQuery};
pub use crate::server::http_auth::AdminGate;

/// The open admin port. Dropping it closes the port and its connections.
pub struct AdminPort {
    node: NodeHandle,
    security: SecurityService,
    scanner: AuditScanner,
    surveyor: Surveyor,
    changes: ChangeCounter,
    debug_files: DebugFilesService,
    gate: Arc<AdminGate>,
    _server: ServerThread,
    _recorder: Option<Task>,
}

/// The thread that runs the port's server, and the tasks that its handlers spawn.
struct ServerThread {
    /// The server, which owns the listener. It is shared with the thread, so that the port is closed by the time that
    /// `drop` returns, and a node that restarts in the same process can bind it again.
    server: Arc<Mutex<Option<BoxFuture<'static, ()>>>>,
    _reactor: Arc<dyn Reactor>,
}

impl ServerThread {
    /// Starts to run `server`, which must never finish.
    async fn start(world: &World, server: BoxFuture<'static, ()>) -> Self {
        let reactor = world.executor.background_reactor("admin-port");
        let thread = Self { server: Arc::new(Mutex::new(Some(server))), _reactor: Arc::clone(&reactor) };
        let shared = Arc::clone(&thread.server);
        let run = poll_fn(move |cx| shared.lock().as_mut().map_or(Poll::Ready(()), |server| server.as_mut().poll(cx)));
        reactor.run(Box::new(move || Box::pin(run))).await;
        thread
    }
}

impl Drop for ServerThread {
    fn drop(&mut self) {
        *self.server.lock() = None;
    }
}

impl AdminPort {
    pub async fn open(world: &World, listener: Box<dyn Listener>, health: Health, gate: AdminGate) -> Self {
        let node = NodeHandle::default();
        let security = SecurityService::new(node.clone(), gate.are_metrics_restricted);
        let scanner = AuditScanner::new(world, node.clone());
        let changes = ChangeCounter::default();
        let gate = Arc::new(gate);
        let surveyor = Surveyor::new(node.clone(), health.clone(), Arc::clone(&gate));
        let metrics = metrics::routes(node.clone(), changes.clone(), surveyor.clone(), Arc::clone(&gate), world);
        let debug_files = DebugFilesService::new(world, node.clone(), health.clone(), metrics.clone());
        let routes = routes::routes(world, &node, &security, &scanner, &surveyor, &debug_files, health.clone());
        let routes = routes.merge(probes::routes(health, node.clone(), surveyor.clone())).merge(metrics);
        // A layer covers only the routes that exist already, so this must come last.
        let routes = routes.layer(from_fn_with_state(Arc::clone(&gate), http_auth::authorize));
        let routes = web_console::with_console(routes, gate.console_hosts.clone());
        let serve = http_auth::serve(listener, Arc::clone(&gate), routes, http_auth::PortKind::Admin);
        let server = ServerThread::start(world, Box::pin(serve)).await;
        Self { node, security, scanner, surveyor, changes, debug_files, gate, _server: server, _recorder: None }
    }

    /// Supplies the node's startup settings for debug bundles.
    pub(crate) fn attach_settings(&self, settings: &ResolvedConfig) {
        self.debug_files.attach_settings(settings);
    }

    /// Returns the service for the peer port through which other nodes read this node's part of a debug bundle.
    pub(crate) fn debug_service(&self) -> DebugStoreServer<impl DebugStore + use<>> {
        DebugStoreServer::new(self.debug_files.clone())
    }

    /// Returns the gate, which the schema registry's port shares.
    pub(crate) fn gate(&self) -> Arc<AdminGate> {
        Arc::clone(&self.gate)
    }

    /// Returns the service for the peer port through which other nodes ask for this node's security state.
    pub(crate) fn security_service(&self) -> SecurityServer<impl Security + use<>> {
        SecurityServer::new(self.security.clone())
    }

    /// Returns the service for the peer port through which other nodes query this node and its groups.
    pub(crate) fn diagnostics_service(&self) -> DiagnosticsServer<impl Diagnostics + use<>> {
        DiagnosticsServer::new(DiagnosticsService { node: self.node.clone(), surveyor: self.surveyor.clone() })
    }

    /// Returns the service for the peer port through which other nodes read this node's audit log.
    pub(crate) fn audit_service(&self) -> AuditStoreServer<impl AuditStore + use<>> {
        AuditStoreServer::new(self.scanner.clone())
    }

    /// Lets the port report why the node has not joined its cluster yet.
    pub(crate) fn attach_starting(&self, starting: StartingNode) {
        self.surveyor.attach_starting(starting);
    }

    /// Connects the admin services to the node's components and starts counting metadata changes.
    ///
    /// # Panics
    /// Panics if called twice.
    pub fn attach(&mut self, world: &World, services: NodeServices) {
        self.gate.attach(services.images.clone(), services.broker.clone());
        let elections = (self.surveyor.elections(), world.clone());
        let images = services.images.clone();
        let recorder = self.changes.clone().run(services.node, services.broker.clone(), images, elections);
        self.node.attach(world, services);
        self._recorder = Some(world.executor.spawn_essential("admin.events", Box::pin(recorder)));
    }
}
