//! Accepts the connections of the admin port, detects TLS by the first byte, and serves HTTP/1 and HTTP/2 on them.
//!
//! A connection is on probation during its handshake and, if the port is locked, until a request has valid credentials.
//! Such connections are limited in number and in time. A new one displaces an old one, so a flood of silent connections
//! cannot keep an operator or a health probe out.
//!
//! The schema registry's port is served in the same way. While it is open to everyone, all of its connections are
//! limited in number, because applications can open many.
//!
//! TLS handshakes run on their own thread, so that a flood of them does not delay the port's requests. After its
//! handshake, a connection takes turns with the others (`scheduler.rs`). Accepting and closing never wait for a turn.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::yield_now;
use tokio::time::sleep;
use tower::ServiceExt;
use tracing::{info, warn};

use super::credentials::{ConnectionInfo, PortKind, Transport};
use super::gate::{AdminGate, MAX_REGISTRY_CONNECTIONS};
use super::read_limit::ReadLimit;
use super::scheduler::Scheduler;
use crate::base::executor::Task;
use crate::base::limits::ACCEPT_RETRY;
use crate::base::network::{Connection, Listener};
use crate::grpc::limits::{ADMIN_REQUEST_TIMEOUT, ADMIN_STALL_TIMEOUT};
use crate::server::handshake_slots::{HandshakeSlot, HandshakeSlots};
use crate::server::lazy_reactor::LazyReactor;
use crate::tls;
use crate::tls::token;

/// Admin connections that are in their handshake, or have not authenticated to a locked port. Each holds less than
/// 1 MiB. A further connection closes the oldest one from the address that has the most.
const MAX_UNAUTHENTICATED_ADMIN_CONNECTIONS: usize = 128;

/// Connections that are accepted before the port's other tasks run. With fewer, a flood of new connections would fill
/// the kernel's queue, in which everyone waits. With more, they would displace each other before they have run.
const MAX_ACCEPTS_PER_TURN: usize = MAX_UNAUTHENTICATED_ADMIN_CONNECTIONS / 4;

/// How long a connection on probation may stay open. The time includes this node's own part of the handshake, which
/// takes seconds if the machine is saturated, because the port's threads have a low priority. The node therefore waits
/// longer than a command does.
const ADMIN_LOGIN_TIMEOUT: Duration = ADMIN_REQUEST_TIMEOUT.saturating_add(Duration::from_secs(5));

/// The size of an admin request's headers. It leaves room for a large OAuth token.
const MAX_ADMIN_HEADER_BYTES: u32 = 16 * 1024;

/// Request bytes that an admin connection may send before a handler reads them, for example during a login.
const ADMIN_CONNECTION_WINDOW_BYTES: u32 = 128 * 1024;

/// Concurrent requests on one admin connection. It exceeds `MAX_EVENT_READERS`, whose error is clearer than a wait.
const MAX_ADMIN_STREAMS: u32 = 100;

struct Server {
    gate: Arc<AdminGate>,
    routes: Router,
    /// The thread that performs TLS handshakes.
    handshakes: LazyReactor,
    scheduler: Scheduler,
    on_probation: HandshakeSlots,
    /// The connections to a registry port that have not authenticated, even if the port is open.
    anonymous: HandshakeSlots,
}

/// Serves `routes` until the future is dropped, which closes all connections.
pub(crate) async fn serve(mut listener: Box<dyn Listener>, gate: Arc<AdminGate>, routes: Router, port: PortKind) {
    let world = gate.world.clone();
    let server = Arc::new(Server {
        gate,
        routes,
        handshakes: LazyReactor::background(&world, "admin-tls"),
        scheduler: Scheduler::new(Arc::clone(&world.executor)),
        on_probation: HandshakeSlots::default(),
        anonymous: HandshakeSlots::default(),
    });
    let mut connections: Vec<Task> = Vec::new();
    loop {
        for _ in 0..world.handshake_capacity(MAX_ACCEPTS_PER_TURN).max(1) {
            let (connection, info) = accept(&mut *listener, port).await;
            connections.push(server.spawn_connection(connection, info));
        }
        connections.retain(|task| !task.is_finished());
        yield_now().await;
    }
}

async fn accept(listener: &mut dyn Listener, port: PortKind) -> (Connection, Arc<ConnectionInfo>) {
    loop {
        match listener.accept().await.and_then(|connection| Ok((connection.peer_addr()?, connection))) {
            Ok((address, connection)) => return (connection, Arc::new(ConnectionInfo::new(port, address))),
            Err(error) => {
                warn!(event = "admin.accept_failed", %error, "failed to accept a connection on the admin port");
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Serves HTTP/1 or HTTP/2 until the caller closes the connection, stops reading a response, or no longer responds.
pub(super) async fn serve_requests(
    connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    routes: Router,
    info: Arc<ConnectionInfo>,
    scheduler: &Scheduler,
) {
    let tasks = scheduler.add_connection(&info);
    let address = info.address;
    let unwritten = info.unwritten.clone();
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&info));
        routes.clone().oneshot(request)
    });
    // Without the timeouts, the connection of a caller that has vanished would count against its user for ever.
    let mut builder = Builder::new(tasks.stream_spawner());
    builder
        .http1()
        .max_buf_size(MAX_ADMIN_HEADER_BYTES as usize)
        .timer(TokioTimer::new())
        .header_read_timeout(ADMIN_STALL_TIMEOUT);
    builder
        .http2()
        .max_header_list_size(MAX_ADMIN_HEADER_BYTES)
        .max_concurrent_streams(MAX_ADMIN_STREAMS)
        .initial_connection_window_size(ADMIN_CONNECTION_WINDOW_BYTES)
        .timer(TokioTimer::new())
        .keep_alive_interval(ADMIN_STALL_TIMEOUT)
        .keep_alive_timeout(ADMIN_STALL_TIMEOUT);

    // An error only means that the client has gone away, or does not speak HTTP.
    let requests = async move { drop(builder.serve_connection(TokioIo::new(connection), service).await) };
    tokio::select! {
        biased;
        () = unwritten.wait_for_stall() => {
            info!(event = "admin.connection_stalled", %address, "closed an admin connection that was not being read");
        }
        () = tasks.run(Box::pin(requests)) => {}
    }
}

/// Holds `slot` until `release` completes. Returns only if a newer connection takes the slot before that.
async fn wait_for_eviction(slot: Option<HandshakeSlot>, release: impl Future) {
    if let Some(mut slot) = slot {
        tokio::select! {
            biased;
            _ = release => {}
            () = slot.evicted() => return,
        }
    }
    pending().await
}

impl Server {
    fn is_on_probation(&self, info: &ConnectionInfo) -> bool {
        info.transport.get().is_none() || (self.gate.requires_login(info.port) && !info.has_authenticated())
    }

    /// Makes room for a new connection, and starts its task.
    fn spawn_connection(self: &Arc<Self>, connection: Connection, info: Arc<ConnectionInfo>) -> Task {
        let world = &self.gate.world;
        let from = info.address.ip();
        let probation =
            self.on_probation.acquire(from, world.handshake_capacity(MAX_UNAUTHENTICATED_ADMIN_CONNECTIONS));
        let anonymous = (info.port == PortKind::Registry)
            .then(|| self.anonymous.acquire(from, world.handshake_capacity(MAX_REGISTRY_CONNECTIONS)));
        world.executor.spawn("http.connection", Box::pin(Arc::clone(self).run(connection, info, probation, anonymous)))
    }

    async fn run(
        self: Arc<Self>,
        connection: Connection,
        info: Arc<ConnectionInfo>,
        probation: HandshakeSlot,
        anonymous: Option<HandshakeSlot>,
    ) {
        tokio::select! {
            biased;
            () = wait_for_eviction(Some(probation), self.wait_for_end_of_probation(&info)) => {}
            () = wait_for_eviction(anonymous, info.owner.wait()) => {}
            () = self.wait_for_failed_probation(&info) => {}
            () = Box::pin(self.serve_http(connection, &info)) => return,
        }
        self.gate.dropped_connections.fetch_add(1, Ordering::Relaxed);
    }

    async fn wait_for_end_of_probation(&self, info: &ConnectionInfo) {
        info.transport.wait().await;

        // The port of an open cluster is locked too while its node starts.
        let mut lock = self.gate.security.watch_admin_lock();
        while self.is_on_probation(info) {
            tokio::select! {
                biased;
                _ = info.owner.wait() => {}
                Ok(()) = lock.changed() => {}
            }
        }
    }

    /// Returns if the connection does not finish its handshake, or a required login, within `ADMIN_LOGIN_TIMEOUT`. The
    /// timeout starts again when the port begins to require credentials, and while anonymous scrapes are admitted.
    async fn wait_for_failed_probation(&self, info: &ConnectionInfo) {
        let mut lock = self.gate.security.watch_admin_lock();
        while !info.has_authenticated() {
            let was_locked = self.gate.requires_login(info.port);
            sleep(ADMIN_LOGIN_TIMEOUT).await;
            let was_used = info.was_admitted_anonymously.swap(false, Ordering::Relaxed);
            if info.transport.get().is_none() || (was_locked && !was_used && self.is_on_probation(info)) {
                return;
            }
            drop(lock.wait_for(|is_locked| *is_locked).await); // cannot fail, because the gate holds the sender
        }
        pending().await
    }

    async fn serve_http(&self, connection: Connection, info: &Arc<ConnectionInfo>) {
        let read_limit = ReadLimit::new();
        let connection: Connection = Box::new(read_limit.wrap(connection));

        // An error only means that the client has gone away, or has failed the TLS handshake.
        let Ok((connection, transport)) = self.handshake(connection, info).await else { return };
        let _ = info.transport.set(transport); // nothing else sets it

        let requests = serve_requests(connection, self.routes.clone(), Arc::clone(info), &self.scheduler);
        read_limit.enforce(Box::pin(requests)).await;
    }

    async fn handshake(&self, connection: Connection, info: &ConnectionInfo) -> io::Result<(Connection, Transport)> {
        let (first_byte, mut connection) = tls::peek(connection).await?;
        match first_byte {
            // A failure is not reported, because a command tries every token that it finds on its machine.
            token::FIRST_BYTE => {
                connection.read_u8().await?;
                Ok((self.accept_tls(connection, self.gate.token_tls()?).await?.0, Transport::TokenTls))
            }
            tls::HANDSHAKE_BYTE => {
                let accept = async {
                    let mut config = ServerConfig::clone(&self.gate.tls.config());
                    // gRPC clients insist on negotiating HTTP/2.
                    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
                    let (connection, certificate) = self.accept_tls(connection, Arc::new(config)).await?;
                    let certificate = certificate.filter(|_| self.gate.has_certificate_logins);
                    let principal = certificate.map(|it| self.gate.tls.principal(&it)).transpose();
                    io::Result::Ok((connection, Transport::Tls(principal?)))
                };
                accept.await.inspect_err(|error| self.gate.record_failed_handshake(info, error))
            }
            _ => Ok((connection, Transport::Plaintext)),
        }
    }

    /// Performs a TLS handshake on the handshake thread. Dropping the future closes the connection.
    async fn accept_tls(
        &self,
        connection: Connection,
        config: Arc<ServerConfig>,
    ) -> io::Result<(Connection, Option<CertificateDer<'static>>)> {
        let detached = connection.detach()?;
        let handshake = async move {
            let (connection, certificate) = tls::accept(detached.attach()?, config).await?;
            io::Result::Ok(Some((certificate, connection)))
        };
        let accepted = self.handshakes.run_handshake(handshake).await?;
        let (certificate, connection) = accepted.ok_or(io::ErrorKind::ConnectionAborted)?;
        Ok((connection, certificate))
    }
}
