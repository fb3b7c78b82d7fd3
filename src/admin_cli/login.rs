//! Opens a connection to an admin port with the best credentials that are available.
//!
//! The attempts are made in this order, and the first one whose handshake succeeds is used:
//!
//! 1. The file from `--command-config`. If it is given, steps 2 and 3 are skipped, and so is 4 if it asks for TLS.
//! 2. Each local `admin.token`. The handshake succeeds only with the node that wrote the token.
//! 3. Each local `client.properties`. The handshake succeeds with every node of its cluster.
//! 4. Plaintext without credentials, which is enough for a port that is not locked.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::Service;

use crate::base::World;
use crate::base::error::HintedError;
use crate::base::network::Connection;
use crate::cli_core::credentials::{ADMIN_CONNECT_TIMEOUT, ClientProperties, LocalCredentials};
use crate::client::{is_loopback, start_tls};
use crate::grpc::methods::may_change;
use crate::peer_transport;
use crate::tls::token;

/// A connection to an admin port that adds the credentials to every request.
#[derive(Clone)]
pub(super) struct AdminChannel {
    channel: Channel,
    authorization: Option<HeaderValue>,
    /// The clones share this flag, because each gRPC client has its own clone.
    has_sent_change: Arc<AtomicBool>,
}

impl AdminChannel {
    pub(super) async fn open(connection: Connection, authorization: Option<HeaderValue>) -> io::Result<Self> {
        let channel =
            peer_transport::channel_over(connection, peer_transport::Lane::Control).await.map_err(io::Error::other)?;
        Ok(Self { channel, authorization, has_sent_change: Arc::default() })
    }

    /// Returns whether any request on this connection was for a method that can change something.
    pub(super) fn has_sent_change(&self) -> bool {
        self.has_sent_change.load(Ordering::Relaxed)
    }
}

impl Service<Request<Body>> for AdminChannel {
    type Response = <Channel as Service<Request<Body>>>::Response;
    type Error = <Channel as Service<Request<Body>>>::Error;
    type Future = <Channel as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        self.has_sent_change.fetch_or(may_change(request.uri().path()), Ordering::Relaxed);
        request.headers_mut().extend(self.authorization.clone().map(|value| (AUTHORIZATION, value)));
        self.channel.call(request)
    }
}

/// An open connection to a node's admin port, with the credentials that were found and advice in case they fail.
pub(super) struct Login {
    pub channel: AdminChannel,
    /// What to append to the error if the server asks for credentials or rejects them. Its message lists the
    /// credentials that could not be used.
    pub advice: HintedError,
    /// Whether the connection fell back to plaintext without credentials because the server could not be verified. For
    /// a server on the same machine, this is set only if `--command-config` was given.
    pub is_downgraded: bool,
}

pub(super) async fn log_in(world: &World, address: &str, explicit: Option<ClientProperties>) -> io::Result<Login> {
    let is_explicit = explicit.is_some();
    let LocalCredentials { tokens, properties, mut problems } = match explicit {
        Some(explicit) => LocalCredentials { properties: vec![explicit], ..LocalCredentials::default() },
        None => LocalCredentials::find(world),
    };
    let finish = async |connection: Connection, header: Option<String>, advice: HintedError, is_downgraded: bool| {
        let mut authorization = header.map(HeaderValue::try_from).transpose().map_err(io::Error::other)?;
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        let channel = AdminChannel::open(connection, authorization).await?;
        Ok(Login { channel, advice, is_downgraded })
    };
    for token in &tokens {
        if let Ok(connection) = token::connect(world, connect(world, address).await?, token).await {
            return finish(connection, Some(format!("Bearer {token}")), HintedError::default(), false).await;
        }
    }
    let mut has_failed = false;
    for ClientProperties { path, security } in &properties {
        let connection = connect(world, address).await?;
        let path = path.display();
        let login = security.user_and_password();
        let secured = match security.tls() {
            Some(config) => start_tls(connection, Arc::clone(config), address).await,
            None if login.is_none() => continue,
            None if is_loopback(&connection) => Ok(connection),
            None => Err(io::Error::other("a password for another machine needs security.protocol=SASL_SSL")),
        };
        match secured {
            Ok(connection) => {
                let encode = |(user, password)| format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
                let hint = format!("check the credentials in {path}, or pass others with --command-config FILE");
                let advice = HintedError::default().with_hint(hint);
                return finish(connection, login.map(encode), advice, false).await;
            }
            Err(error) => problems.push(HintedError::new(format!("the credentials in {path} were not sent: {error}"))),
        }
        has_failed = true;
    }
    let hint = if is_explicit {
        "check security.protocol and the ssl.* settings, and use a host name that the node's certificate lists"
    } else {
        "pass --command-config FILE. On the node's machine, run the command as the node's user instead, and set \
         DOHLE_DATA_DIR if the node was started with --data-dir or --config"
    };
    let mut advice = HintedError::default();
    for problem in problems {
        advice = advice.followed_by(HintedError::new("; ")).followed_by(problem);
    }
    let connection = connect(world, address).await?;
    let is_downgraded = has_failed && (is_explicit || !is_loopback(&connection));
    finish(connection, None, advice.with_hint(hint), is_downgraded).await
}

/// Opens a TCP connection. The kernel accepts it however busy the node is, so this step has a short timeout.
async fn connect(world: &World, address: &str) -> io::Result<Connection> {
    let result = timeout(ADMIN_CONNECT_TIMEOUT, world.network.connect(address)).await;
    result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
