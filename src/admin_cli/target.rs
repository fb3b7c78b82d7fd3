//! Helpers shared by all admin commands: connecting to the admin port, mapping errors to messages and
//! exit codes, and formatting output as text or JSON.

use std::error::Error;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;
use prost::Message;
use serde::Serialize;
use tokio::time::timeout;
use tonic::{Code, Response, Status};

use super::login::{AdminChannel, Login, log_in};
use crate::base::World;
use crate::base::error::HintedError;
use crate::cli_core::console::{Console, Exit, Output};
use crate::cli_core::credentials::{ClientProperties, CredentialArgs};
use crate::cli_core::error::CliError;
use crate::client::limits::MAX_CLIENT_RESPONSE_BYTES;
use crate::config::NodeConfig;
use crate::config::listener::Address;
use crate::grpc::admin::cluster_client::ClusterClient;
use crate::grpc::limits::ADMIN_REQUEST_TIMEOUT;
use crate::grpc::{INCOMPLETE_HEADER, STALE_HEADER, Streaming, is_node_unavailable, split_hints};

const ADMIN_ENV_VAR: &str = "DOHLE_ADMIN";
const DEFAULT_ADDRESS: &str = "localhost:9094";

#[derive(Args, Clone, PartialEq, Eq, Debug)]
pub(super) struct Target {
    /// Admin address of any node, or a comma-separated list of addresses to try in order [env: DOHLE_ADMIN] [default:
    /// DOHLE_ADMIN_LISTEN if set, otherwise localhost:9094]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    admin: Option<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    pub(super) output: Output,
}

/// The address of an admin port, or a comma-separated list of them, with the credentials from the command line.
#[derive(Clone)]
pub(super) struct AdminAddress {
    pub(super) address: String,
    /// Whether the user named no node, so that the address is that of the node on this machine.
    pub(super) is_default: bool,
    credentials: CredentialArgs,
}

impl From<String> for AdminAddress {
    fn from(address: String) -> Self {
        Self { address, is_default: false, credentials: CredentialArgs::default() }
    }
}

impl AdminAddress {
    /// Returns the address of another cluster, which must not receive the credentials of `--command-config`.
    pub(super) fn of_other_cluster(address: String, command_config: Option<PathBuf>) -> Self {
        Self { address, is_default: false, credentials: CredentialArgs::only_from(command_config) }
    }
}

impl Target {
    pub(super) fn address(&self, env: impl Iterator<Item = (String, String)>) -> AdminAddress {
        let env: Vec<_> = env.collect();
        let explicit = self.explicit_address(env.iter().cloned());
        let is_default = explicit.is_none();
        let address = explicit.unwrap_or_else(|| local_address(env));
        AdminAddress { address, is_default, credentials: self.credentials.clone() }
    }

    /// Returns the address from `--admin`, or else from `DOHLE_ADMIN`. An empty variable counts as unset.
    pub(super) fn explicit_address(&self, env: impl Iterator<Item = (String, String)>) -> Option<String> {
        let mut env = env.filter(|(name, value)| name == ADMIN_ENV_VAR && !value.is_empty());
        self.admin.clone().or_else(|| env.next().map(|(_, value)| value))
    }
}

/// Returns the admin address that a local node would use if started with the environment variables in `env`.
fn local_address(env: Vec<(String, String)>) -> String {
    let (NodeConfig { admin_listen, .. }, _) = NodeConfig::load(None, env, &[]);
    match admin_listen {
        Address { port: 0, .. } => DEFAULT_ADDRESS.to_owned(),
        Address { port, .. } if admin_listen.is_wildcard() => format!("localhost:{port}"),
        address => address.to_string(),
    }
}

/// A connection to one node's admin port.
pub(super) struct AdminClient {
    address: String,
    login: Login,
    /// Whether the node marked its last response as possibly stale, which happens when the quorum is unreachable.
    is_stale: AtomicBool,
    /// Whether the node marked its last response as an incomplete list.
    is_incomplete: AtomicBool,
}

impl AdminClient {
    /// Connects to a single address. Commands call [`Self::connect`], which also accepts a list.
    pub(super) async fn connect_to_node(target: AdminAddress, world: &World) -> Result<Self, CliError> {
        let AdminAddress { address, credentials, .. } = target;
        let address = strip_scheme(&address)?.to_owned();
        let explicit = credentials.explicit(world).map_err(CliError::usage)?;
        Self::connect_with_credentials(address, explicit, world).await
    }

    /// Connects to `HOST:PORT`, and ignores `DOHLE_COMMAND_CONFIG`. Without `explicit`, it tries the local credentials.
    pub(super) async fn connect_with_credentials(
        address: String,
        explicit: Option<ClientProperties>,
        world: &World,
    ) -> Result<Self, CliError> {
        let requires_tls = explicit.as_ref().is_some_and(|it| it.security.tls().is_some());

        // The admin port's thread has a low priority, so a busy node is as slow to handle a login as any request.
        let result = timeout(ADMIN_REQUEST_TIMEOUT, Box::pin(log_in(world, &address, explicit))).await;
        let result = result.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut)));
        let login = result.map_err(|error| connect_error(&address, &error))?;
        let admin = Self { address, login, is_stale: AtomicBool::new(false), is_incomplete: AtomicBool::new(false) };
        if requires_tls {
            admin.reject_downgrade()?;
        }
        Ok(admin)
    }

    /// Fails if the connection fell back to plaintext after a TLS handshake failed, which an attacker could provoke.
    pub(super) fn reject_downgrade(&self) -> Result<(), CliError> {
        if !self.login.is_downgraded {
            return Ok(());
        }
        let error = HintedError::new(format!("cannot verify the identity of {}", self.address));
        Err(CliError::cannot_connect(error.followed_by(self.login.advice.clone())))
    }

    /// Returns the connection from which gRPC service clients are built.
    pub(super) fn channel(&self) -> AdminChannel {
        self.login.channel.clone()
    }

    /// Returns a client that accepts large responses, because the cluster status lists each offline or stray replica.
    pub(super) fn cluster_client(&self) -> ClusterClient<AdminChannel> {
        ClusterClient::new(self.channel()).max_decoding_message_size(MAX_CLIENT_RESPONSE_BYTES)
    }

    /// Awaits a gRPC call with a timeout, and records whether the response was marked as stale or incomplete.
    pub(super) async fn call<T>(
        &self,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, CliError> {
        self.finish_call(timeout(ADMIN_REQUEST_TIMEOUT, request).await.ok(), ADMIN_REQUEST_TIMEOUT)
    }

    /// Like [`Self::call`], for a request that may take `extra` time, because the node waits for another cluster.
    pub(super) async fn call_slow<T>(
        &self,
        extra: Duration,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, CliError> {
        let limit = ADMIN_REQUEST_TIMEOUT + extra;
        self.finish_call(timeout(limit, request).await.ok(), limit)
    }

    /// Awaits a call that helps to select a node. The command's own request has not been sent yet, so an error must not
    /// suggest that it may have taken effect.
    pub(super) async fn call_probe<T>(
        &self,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, CliError> {
        let result = timeout(ADMIN_REQUEST_TIMEOUT, request).await;
        let result = result.map_err(|_| self.timeout_error(ADMIN_REQUEST_TIMEOUT))?;
        result.map(Response::into_inner).map_err(|status| self.status_error(&status))
    }

    /// Handles the result of a call, which is `None` if the call took longer than `limit`.
    fn finish_call<T>(&self, result: Option<Result<Response<T>, Status>>, limit: Duration) -> Result<T, CliError> {
        match result {
            Some(Ok(response)) => {
                self.is_stale.store(response.metadata().contains_key(STALE_HEADER), Ordering::Relaxed);
                self.is_incomplete.store(response.metadata().contains_key(INCOMPLETE_HEADER), Ordering::Relaxed);
                Ok(response.into_inner())
            }
            // A node that responds reports an unknown outcome itself. Only a failure of the connection has a source.
            Some(Err(status)) if status.source().is_none() => Err(self.status_error(&status)),
            Some(Err(status)) => Err(self.mention_unknown_outcome(self.status_error(&status))),
            None => Err(self.mention_unknown_outcome(self.timeout_error(limit))),
        }
    }

    /// Adds to the error of a call without a response that the node may have received a change, if one was sent. The
    /// text has a condition, because a dry run uses the same method, and a read may follow a change.
    fn mention_unknown_outcome(&self, mut error: CliError) -> CliError {
        if self.login.channel.has_sent_change() {
            error.message += "; if the request was a change, it may have taken effect, or may still do so";
        }
        error
    }

    /// Prints a warning if the node has marked its last response as stale.
    pub(super) fn warn_if_stale(&self, console: &mut Console) {
        if self.is_stale.load(Ordering::Relaxed) {
            let address = &self.address;
            console.eprintln(&format!("warning: this data may be stale, because {address} cannot reach the quorum"));
        }
    }

    /// Fails if the node has marked its last response as stale.
    pub(super) fn reject_stale(&self) -> Result<(), CliError> {
        if !self.is_stale.load(Ordering::Relaxed) {
            return Ok(());
        }
        let message = format!("{} cannot reach the quorum, so its data may be out of date", self.address);
        Err(CliError::failed(message).with_hint("run `dohle cluster status`"))
    }

    /// Fails if the node has marked its last response as incomplete. Call this after printing the response.
    pub(super) fn check_complete(&self) -> Result<(), CliError> {
        if !self.is_incomplete.load(Ordering::Relaxed) {
            return Ok(());
        }
        let message = "the list may be incomplete, because a coordinator is offline or moving".to_owned();
        Err(CliError::new(Exit::Inconclusive, message).with_hint("run `dohle status`"))
    }

    /// Awaits a streaming gRPC call and collects all of its messages.
    pub(super) async fn call_stream<T: Message + Default>(
        &self,
        request: impl Future<Output = Result<Response<Streaming<T>>, Status>>,
    ) -> Result<Vec<T>, CliError> {
        let mut stream = self.call(request).await?;
        let mut messages = Vec::new();
        while let Some(message) = self.next_message(&mut stream).await? {
            messages.push(message);
        }
        Ok(messages)
    }

    /// Awaits the next message of a stream with a timeout. Returns `None` if the stream has ended without an error.
    pub(super) async fn next_message<T: Message + Default>(
        &self,
        stream: &mut Streaming<T>,
    ) -> Result<Option<T>, CliError> {
        let next = timeout(ADMIN_REQUEST_TIMEOUT, stream.message()).await;
        next.map_err(|_| self.timeout_error(ADMIN_REQUEST_TIMEOUT))?.map_err(|status| self.status_error(&status))
    }

    fn timeout_error(&self, limit: Duration) -> CliError {
        let address = &self.address;
        let message = format!("timed out after {}s waiting for a response from {address}", limit.as_secs());
        CliError::cannot_connect(message)
    }

    /// Converts a gRPC error status to a `CliError`, keeping the node's message if there is one.
    pub(super) fn status_error(&self, status: &Status) -> CliError {
        let address = &self.address;
        // A gRPC status that wraps another error comes from the transport, not from the node.
        if let Some(cause) = status.source() {
            let cause = root_cause(cause);
            let hint = format!("check that this is an admin port, or change it with --admin or {ADMIN_ENV_VAR}");
            let message = format!("no response from {address}: {cause}");
            return CliError::cannot_connect(message).with_hint(hint);
        }
        let exit = match status.code() {
            Code::InvalidArgument => Exit::Usage,
            Code::NotFound => Exit::NotFound,
            Code::FailedPrecondition => Exit::Unsafe,
            Code::Unavailable | Code::DeadlineExceeded => Exit::CannotConnect,
            _ => Exit::Failed,
        };
        let reported = split_hints(status.message());
        let error = match (status.code(), status.message()) {
            // A node sends no message for an unknown method, and HTTP status 404 for an unknown service.
            (Code::Unimplemented, detail) if detail.is_empty() || detail.ends_with("status code 404") => {
                let hint = "check that this is an admin port, or change it with --admin";
                HintedError::new(format!("{address} does not support this command")).with_hint(hint)
            }
            (code, "") => HintedError::new(format!("{address} rejected the request: {code}")),
            (Code::Unauthenticated, _) => {
                reported.with_context(format!("cannot log in to {address}")).followed_by(self.login.advice.clone())
            }
            (Code::PermissionDenied, _) => reported.or_hint(
                "ask an administrator to allow this with `dohle acl`, or pass other credentials with \
                 --command-config FILE",
            ),
            // A healthy node also reports that a partition, a coordinator or another node is unavailable.
            (Code::Unavailable, _) if is_node_unavailable(status) => {
                reported.with_context(format!("{address} is temporarily unavailable"))
            }
            _ => reported,
        };
        CliError::new(exit, error)
    }
}

/// Converts `http://HOST:PORT/`, as used by health probes and browsers, to `HOST:PORT`. Rejects other schemes.
pub(super) fn strip_scheme(address: &str) -> Result<&str, CliError> {
    match address.split_once("://") {
        None => Ok(address),
        Some(("http", rest)) => Ok(rest.trim_end_matches('/')),
        Some(_) => Err(invalid_address(address)),
    }
}

pub(super) fn invalid_address(text: &str) -> CliError {
    let message = format!("invalid admin address {text:?}");
    let hint = format!("set --admin or {ADMIN_ENV_VAR} to HOST:PORT, such as {DEFAULT_ADDRESS}");
    CliError::usage(message).with_hint(hint)
}

fn connect_error(address: &str, error: &io::Error) -> CliError {
    if error.kind() == io::ErrorKind::InvalidInput {
        return invalid_address(address);
    }
    let hint = format!("check that the node is running, or set another address with --admin or {ADMIN_ENV_VAR}");
    CliError::cannot_connect(format!("cannot connect to {address}: {error}")).with_hint(hint)
}

/// Returns the innermost cause of an error. The outer errors only say which library passed the error on.
fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}

/// Formats `value` as JSON or as text, depending on `output`. `as_text` produces the text form.
pub(super) fn render<T: Serialize>(value: &T, output: Output, as_text: impl FnOnce(&T) -> String) -> String {
    match output {
        Output::Table => as_text(value),
        Output::Json => format!("{}\n", to_json(value, serde_json::to_string_pretty)),
    }
}

pub(super) fn to_json<T: Serialize>(value: &T, serialize: impl FnOnce(&T) -> serde_json::Result<String>) -> String {
    serialize(value).expect("output types have string keys, so JSON serialization cannot fail")
}

/// Formats node ids as a comma-separated list.
pub(super) fn join_ids(nodes: &[i32]) -> String {
    nodes.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}

/// Formats a node id, or returns "none" if there is no id.
pub(super) fn id_or_none(node: Option<i32>) -> String {
    node.map_or_else(|| "none".to_owned(), |node| node.to_string())
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::SocketAddr;
    use std::sync::Arc;

    use tokio::io::{DuplexStream, duplex};
    use tokio::time::Instant;

    use super::*;
    use crate::base::executor::BoxFuture;
    use crate::base::network::{ByteStream, Connection, DetachedStream, Listener, Network, forward_stream};
    use crate::grpc::admin::{ClusterStatusRequest, FinalizeUpgradeRequest};
    use crate::host;

    /// The address at which [`SilentNetwork`] accepts connections.
    const BUSY_NODE: &str = "busy:9094";

    /// A network in which no node responds.
    struct SilentNetwork;

    impl Network for SilentNetwork {
        fn listen<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
            Box::pin(pending())
        }

        fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
            if address != BUSY_NODE {
                return Box::pin(pending());
            }
            // No handshake fits in this buffer.
            let (client, server) = duplex(1);
            let connection: Connection = Box::new(UnreadStream { client, _server: server });
            Box::pin(async move { Ok(connection) })
        }
    }

    struct UnreadStream {
        client: DuplexStream,
        _server: DuplexStream,
    }

    forward_stream!(UnreadStream, client);

    impl ByteStream for UnreadStream {
        fn peer_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_accepts_the_connection_has_as_long_for_a_login_as_for_a_request() {
        let world = World { network: Arc::new(SilentNetwork), ..host::world() };
        for (addresses, expected_seconds) in
            [("lost:9094", 5), (BUSY_NODE, 15), ("lost:9094,gone:9094", 5), ("busy:9094,lost:9094", 15)]
        {
            let started_at = Instant::now();
            let result = Box::pin(AdminClient::connect(AdminAddress::from(addresses.to_owned()), &world)).await;
            assert_eq!(result.err().map(|error| error.exit), Some(Exit::CannotConnect), "{addresses}");
            assert_eq!(started_at.elapsed().as_secs(), expected_seconds, "{addresses}");
        }
    }

    async fn connect_to_silent_node() -> AdminClient {
        let (client, server) = duplex(64 * 1024);
        let connection: Connection = Box::new(UnreadStream { client, _server: server });
        let channel = AdminChannel::open(connection, None).await.unwrap();
        let login = Login { channel, advice: HintedError::default(), is_downgraded: false };
        let address = BUSY_NODE.to_owned();
        AdminClient { address, login, is_stale: false.into(), is_incomplete: false.into() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_without_a_response_has_no_effect_to_mention() {
        let admin = connect_to_silent_node().await;
        let error = admin.call(admin.cluster_client().status(ClusterStatusRequest::default())).await.unwrap_err();
        assert!(!error.message.contains("taken effect"), "{}", error.message);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_without_a_response_may_have_taken_effect() {
        let admin = connect_to_silent_node().await;
        admin.call(admin.cluster_client().finalize_upgrade(FinalizeUpgradeRequest::default())).await.unwrap_err();
        let describe = |status: Option<Status>| {
            let result = admin.finish_call::<()>(status.map(Err), Duration::from_secs(15));
            result.unwrap_err().message
        };

        let doubt = "if the request was a change, it may have taken effect, or may still do so";
        assert_eq!(describe(None), format!("timed out after 15s waiting for a response from busy:9094; {doubt}"));
        let lost = Status::from_error(Box::new(io::Error::other("connection reset")));
        assert_eq!(describe(Some(lost)), format!("no response from busy:9094: connection reset; {doubt}"));
        assert_eq!(describe(Some(Status::unavailable("nothing was changed"))), "nothing was changed");
    }

    #[test]
    fn flag_overrides_environment_which_overrides_default() {
        let target = |admin: Option<&str>| Target {
            admin: admin.map(str::to_owned),
            credentials: CredentialArgs::default(),
            output: Output::Table,
        };
        let with =
            |value: &str| vec![("HOME".to_owned(), "/".to_owned()), (ADMIN_ENV_VAR.to_owned(), value.to_owned())];
        assert_eq!(target(Some("a:1")).address(with("b:2").into_iter()).address, "a:1");
        assert_eq!(target(None).address(with("b:2").into_iter()).address, "b:2");
        assert_eq!(target(None).address(with("").into_iter()).address, DEFAULT_ADDRESS);
        assert_eq!(target(None).address(std::iter::empty()).address, DEFAULT_ADDRESS);
        let node_env = [("DOHLE_ADMIN_LISTEN", ":9994"), ("KAFKA_LISTENERS", "PLAINTEXT://:9094")];
        let node_env = node_env.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(target(None).address(node_env.clone().into_iter()).address, "localhost:9994");
        assert_eq!(target(None).address(node_env.into_iter().skip(1)).address, "localhost:9095");
    }

    #[test]
    fn accepts_an_http_url_as_the_address() {
        assert_eq!(strip_scheme("localhost:9094"), Ok("localhost:9094"));
        assert_eq!(strip_scheme("http://localhost:9094/"), Ok("localhost:9094"));
        assert_eq!(strip_scheme("https://localhost:9094"), Err(invalid_address("https://localhost:9094")));
    }

    #[test]
    fn distinguishes_connection_errors_from_invalid_addresses() {
        let refused = connect_error("localhost:9094", &io::Error::from(io::ErrorKind::ConnectionRefused));
        let expected = "cannot connect to localhost:9094: connection refused\nhint: check that the node is running, or \
             set another address with --admin or DOHLE_ADMIN";
        assert_eq!(refused, CliError::cannot_connect(split_hints(expected)));
        let invalid = connect_error("9094", &io::Error::from(io::ErrorKind::InvalidInput));
        let expected =
            "invalid admin address \"9094\"\nhint: set --admin or DOHLE_ADMIN to HOST:PORT, such as localhost:9094";
        assert_eq!(invalid, CliError::usage(split_hints(expected)));
    }
}
