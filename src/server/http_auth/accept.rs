//! Accepts the connections of the admin port, detects TLS by the first byte, and serves HTTP/1 and HTTP/2 on them.
//!
//! A connection is on probation during its handshake and, if the port is locked, until a request has valid credentials.
//! Such connections are limited in number and in time. A new one displaces an old one, so a flood of silent connections
//! cannot keep an operator or a health probe out.
//!
//! The schema registry's port is served in the same way. While it is open to everyone, all of its connections are
//! limited in number, because applications can open many.
//!
//! TLS handshakes run on their own thread, so that a flood of them does not delay the port's requests.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::sleep;
use tower::ServiceExt;
use tracing::{info, warn};

use super::credentials::{ConnectionInfo, PortKind, Transport};
use super::gate::{AdminGate, MAX_REGISTRY_CONNECTIONS};
use crate::base::limits::ACCEPT_RETRY;
use crate::base::network::{Connection, Listener, client_network};
use crate::grpc::limits::ADMIN_STALL_TIMEOUT;
use crate::server::lazy_reactor::LazyReactor;
use crate::tls;
use crate::tls::token;

/// Admin connections that are in their handshake, or have not authenticated to a locked port. Each holds less than
/// 1 MiB. A further connection closes the oldest one from the address that has the most.
const MAX_UNAUTHENTICATED_ADMIN_CONNECTIONS: usize = 128;

/// How long such a connection may stay open. A health probe needs a few milliseconds.
const ADMIN_LOGIN_TIMEOUT: Duration = Duration::from_secs(9);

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
}

/// Serves `routes` until the future is dropped, which closes all connections.
pub(crate) async fn serve(mut listener: Box<dyn Listener>, gate: Arc<AdminGate>, routes: Router, port: PortKind) {
    let server = Server { handshakes: LazyReactor::background(&gate.world, "admin-tls"), gate, routes };
    let mut connections = FuturesUnordered::new();
    let mut on_probation = VecDeque::new();
    let mut anonymous = VecDeque::new();
    let capacity = |max| server.gate.world.handshake_capacity(max);
    loop {
        let mut accept = Box::pin(accept(&mut *listener, port));
        let (connection, info) = loop {
            tokio::select! {
                biased;
                Some(()) = connections.next() => {}
                accepted = &mut accept => break accepted,
            }
        };
        make_room(&mut on_probation, capacity(MAX_UNAUTHENTICATED_ADMIN_CONNECTIONS), |it| server.is_on_probation(it));
        on_probation.push_back(Arc::downgrade(&info));
        if port == PortKind::Registry {
            make_room(&mut anonymous, capacity(MAX_REGISTRY_CONNECTIONS), |it| !it.has_authenticated());
            anonymous.push_back(Arc::downgrade(&info));
        }
        connections.push(Box::pin(server.run(connection, info)));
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
) -> io::Result<()> {
    let address = info.address;
    let unwritten = info.unwritten.clone();
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&info));
        routes.clone().oneshot(request)
    });
    // Without the timeouts, the connection of a caller that has vanished would count against its user for ever.
    let mut builder = Builder::new(TokioExecutor::new());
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
    tokio::select! {
        biased;
        () = unwritten.wait_for_stall() => {
            info!(event = "admin.connection_stalled", %address, "closed an admin connection that was not being read");
            Ok(())
        }
        result = builder.serve_connection(TokioIo::new(connection), service) => result.map_err(io::Error::other),
    }
}

/// Closes one of the connections that `is_counted` selects, if their number has reached `capacity`. It picks the oldest
/// from the IP address that has the most of them.
fn make_room(
    connections: &mut VecDeque<Weak<ConnectionInfo>>,
    capacity: usize,
    is_counted: impl Fn(&ConnectionInfo) -> bool,
) {
    let mut live: Vec<_> = connections.drain(..).filter_map(|it| it.upgrade()).filter(|it| is_counted(it)).collect();
    if live.len() >= capacity {
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        let network = |info: &ConnectionInfo| client_network(info.address.ip());
        live.iter().for_each(|info| *counts.entry(network(info)).or_default() += 1);
        let most = counts.values().max();
        let oldest = live.iter().position(|info| counts.get(&network(info)) == most);
        live.remove(oldest.unwrap_or(0)).evicted.notify_one();
    }
    connections.extend(live.iter().map(Arc::downgrade));
}

impl Server {
    fn is_on_probation(&self, info: &ConnectionInfo) -> bool {
        info.transport.get().is_none() || (self.gate.is_locked(info.port) && !info.has_authenticated())
    }

    async fn run(&self, connection: Connection, info: Arc<ConnectionInfo>) {
        tokio::select! {
            biased;
            () = info.evicted.notified() => {}
            () = self.wait_for_failed_probation(&info) => {}
            // An error only means that the client has gone away, or does not speak HTTP.
            _ = Box::pin(self.serve_http(connection, &info)) => return,
        }
        self.gate.dropped_connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns if the connection does not finish its handshake, or a required login, within `ADMIN_LOGIN_TIMEOUT`. The
    /// timeout starts again when the admin port begins to require credentials.
    async fn wait_for_failed_probation(&self, info: &ConnectionInfo) {
        let mut lock = self.gate.security.watch_admin_lock();
        while !info.has_authenticated() {
            let was_locked = self.gate.is_locked(info.port);
            sleep(ADMIN_LOGIN_TIMEOUT).await;
            if info.transport.get().is_none() || (was_locked && self.is_on_probation(info)) {
                return;
            }
            drop(lock.wait_for(|is_locked| *is_locked).await); // cannot fail, because the gate holds the sender
        }
        pending().await
    }

    async fn serve_http(&self, connection: Connection, info: &Arc<ConnectionInfo>) -> io::Result<()> {
        let (connection, transport) = self.handshake(connection, info).await?;
        info.transport.get_or_init(|| transport);
        serve_requests(connection, self.routes.clone(), Arc::clone(info)).await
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
