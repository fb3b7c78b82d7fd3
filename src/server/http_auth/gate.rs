//! Authenticates the sender of an admin request, and checks that they have the permission that its path needs.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls::ServerConfig;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::warn;

use super::audit::ResourceResults;
use super::caller::Caller;
use super::calls::OpenCalls;
use super::credentials::{Claim, ConnectionInfo, Credentials, PortKind, Transport};
use super::limiter::Limiter;
use super::password_cache::PasswordCache;
use super::permissions::Access;
use super::stages::{ClientService, restricts_all_kafka_clients, restricts_kafka_clients};
use super::unread::ResponseBudget;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::cooldown::Cooldown;
use crate::base::fair_queue::FairQueue;
use crate::base::ledger::Usage;
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::config::listener::Protocol;
use crate::config::{NodeConfig, Value, key};
use crate::grpc::{join_hints, node_unavailable};
use crate::metadata::Image;
use crate::metadata::acls::{CLUSTER_NAME, Operation, ResourceType};
use crate::metadata::security::{LOCAL_OPERATOR, SecurityStage};
use crate::security::Principal;
use crate::security::login::{Login, UnusableName};
use crate::server::audit::{Actor, Category, Outcome, resource_name};
use crate::server::security::NodeSecurity;
use crate::telemetry::Exposition;
use crate::tls::token::{self, TOKEN_FILE};
use crate::tls::{ServerTls, TlsError};
use crate::web_console::AllowedHosts;

/// The bytes of the requests whose handlers are running. A handler can wait for seconds.
const MAX_RUNNING_BYTES: usize = 128 << 20;

/// Authenticated connections to a locked admin port. Those with `admin.token` do not count. There are fewer if the
/// open-file limit is low.
const MAX_ADMIN_CONNECTIONS: usize = 1_024;

/// The most request bodies that one user may send to a locked admin port concurrently. Further ones wait.
const MAX_ADMIN_BODIES_PER_USER: usize = 4;

/// The minimum time between two log lines about failed admin logins, so that an attacker cannot flood the log.
const ADMIN_FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Connections to a registry port. There are fewer if the open-file limit is low.
pub(super) const MAX_REGISTRY_CONNECTIONS: usize = 2_048;

/// The name in the prefix of the admin port's own `ssl.*` settings.
const ADMIN_LISTENER: &str = "ADMIN";

/// The credentials and certificates with which the admin port and the schema registry's port check their callers.
pub struct AdminGate {
    pub(super) world: World,
    pub(crate) security: NodeSecurity,
    pub(super) tls: ServerTls,
    /// Whether a client certificate identifies its holder. Otherwise it is only verified.
    pub(super) has_certificate_logins: bool,
    pub(crate) console_hosts: AllowedHosts,
    token: String,
    token_tls: OnceLock<Arc<ServerConfig>>,
    /// The node's metadata and broker, once it has joined its cluster.
    metadata: OnceLock<(watch::Receiver<Arc<Image>>, Option<Broker>)>,
    passwords: PasswordCache,
    /// The requests whose bodies are being read. There is no total, so a slow sender delays no other user.
    pub(super) bodies: FairQueue<Principal>,
    connections: Limiter,
    pub(super) calls: OpenCalls,
    /// The bodies of the requests whose handlers are running.
    pub(super) requests: Limiter,
    pub(super) responses: ResponseBudget,
    /// A separate budget for `/metrics` and for the holder of `admin.token`, which must work when the other is used up.
    pub(super) reserved_responses: ResponseBudget,
    /// The budget of anonymous callers of `/metrics` on a locked port, which must not use up that of an operator.
    pub(super) anonymous_responses: ResponseBudget,
    /// Whether `/metrics` requires credentials as soon as the admin port does, because Kafka clients already need them.
    pub(crate) are_metrics_restricted: bool,
    /// Whether the registry port requires credentials even while the admin port does not.
    is_registry_restricted: bool,
    registry_connections: Limiter,
    pub(super) registry_responses: ResponseBudget,
    failure_delay: Duration,
    failure_log_cooldown: Mutex<Cooldown<Instant>>,
    failed_logins: AtomicU64,
    failed_handshakes: AtomicU64,
    pub(super) dropped_connections: AtomicU64,
}

impl AdminGate {
    /// Loads the admin port's certificate and generates the token with which commands on this machine authenticate.
    /// The port shares one of `kafka_tls` if it has the same settings. Fails if the TLS settings are invalid.
    pub fn new(
        world: &World,
        config: &NodeConfig,
        security: NodeSecurity,
        kafka_tls: &[ServerTls],
    ) -> Result<Self, TlsError> {
        let settings = &config.settings;
        // The port inherits `ssl.client.auth` only where that setting already identifies Kafka clients.
        let is_set = |name| settings.setting(name).is_some_and(|setting| setting.value != Value::Unset);
        let inherits_client_auth = config.listeners.iter().any(|listener| listener.protocol == Protocol::Ssl)
            && (is_set("ssl.truststore.location") || is_set("ssl.truststore.certificates"));
        let protocol = if inherits_client_auth { Protocol::Ssl } else { Protocol::SaslSsl };
        let tls = ServerTls::new(world, settings, ADMIN_LISTENER, protocol, security.certificate.clone(), kafka_tls)?;
        security.admin_tls.get_or_init(|| (ADMIN_LISTENER.to_owned(), tls.clone()));
        let mut token = [0; 32];
        world.entropy.fill(&mut token);
        let delay_ms = settings.number(key!("connection.failed.authentication.delay.ms"));
        Ok(Self {
            world: world.clone(),
            security,
            tls,
            has_certificate_logins: has_certificate_logins(config),
            console_hosts: AllowedHosts::from_config(config),
            token: URL_SAFE_NO_PAD.encode(token),
            token_tls: OnceLock::new(),
            metadata: OnceLock::new(),
            passwords: PasswordCache::new(&*world.entropy),
            bodies: FairQueue::without_total_limit(MAX_ADMIN_BODIES_PER_USER),
            connections: Limiter::new("admin_connections", world.handshake_capacity(MAX_ADMIN_CONNECTIONS)),
            calls: OpenCalls::new(),
            requests: Limiter::new("admin_request_bytes", MAX_RUNNING_BYTES),
            responses: ResponseBudget::new(),
            reserved_responses: ResponseBudget::new(),
            anonymous_responses: ResponseBudget::new(),
            are_metrics_restricted: restricts_all_kafka_clients(config),
            is_registry_restricted: restricts_kafka_clients(config),
            registry_connections: Limiter::new(
                "registry_connections",
                world.handshake_capacity(MAX_REGISTRY_CONNECTIONS),
            ),
            registry_responses: ResponseBudget::new(),
            failure_delay: Duration::from_millis(u64::try_from(delay_ms).unwrap_or(0)),
            failure_log_cooldown: Mutex::default(),
            failed_logins: AtomicU64::new(0),
            failed_handshakes: AtomicU64::new(0),
            dropped_connections: AtomicU64::new(0),
        })
    }

    /// Writes `admin.token`, with which commands on this machine authenticate, to the data directory. A failure is only
    /// logged, so that a node can start on a full disk.
    ///
    /// Each start replaces the token. While the node was down, another process may have listened on its port and
    /// received the old token from a tool that does not verify the server.
    pub fn save_token(&self, data_dir: &Path) {
        if let Err(error) = self.world.disk.replace_private(&data_dir.join(TOKEN_FILE), self.token.as_bytes()) {
            warn!(
                event = "admin.token_not_saved",
                %error,
                "failed to write admin.token; commands on this machine need --command-config if the port is locked"
            );
        }
    }

    /// Returns the TLS settings with which the node proves to a client that it knows the token in `admin.token`.
    pub(super) fn token_tls(&self) -> io::Result<Arc<ServerConfig>> {
        if let Some(config) = self.token_tls.get() {
            return Ok(Arc::clone(config));
        }
        let config = token::server_config(&self.world, &self.token)?;
        Ok(Arc::clone(self.token_tls.get_or_init(|| config)))
    }

    /// Supplies the metadata in which users and ACLs are looked up. Until this is called, the token in `admin.token` is
    /// the only credential that the admin port accepts.
    pub(crate) fn attach(&self, images: watch::Receiver<Arc<Image>>, broker: Option<Broker>) {
        self.metadata.get_or_init(|| (images, broker));
    }

    /// Returns when the admin port's certificate expires, or `None` if it has none.
    pub(crate) fn certificate_expiry(&self) -> Option<WallMillis> {
        self.tls.expiry()
    }

    pub(super) fn images(&self) -> Option<&watch::Receiver<Arc<Image>>> {
        self.metadata.get().map(|(images, _)| images)
    }

    /// Returns the metadata for checking users and ACLs. Fails if it is outdated or was rolled back, because it could
    /// then contain a deleted user or lack a DENY rule.
    fn image(&self) -> Result<Arc<Image>, Status> {
        let image = self.metadata.get().and_then(|(images, broker)| {
            // A controller starts with the metadata on its disk, which may be arbitrarily old.
            let is_recent = broker.is_some() || *self.security.updates().is_caught_up.borrow();
            let image = Arc::clone(&images.borrow());
            let is_loaded = is_recent && has_loaded_metadata(&image, broker.as_ref());
            (is_loaded && !self.security.is_rolled_back(&image)).then_some(image)
        });
        image.ok_or_else(|| node_unavailable("this node has not loaded its users yet, and accepts only admin.token"))
    }

    /// Waits until this node has all users and ACLs that the active controller has. A node without a broker makes no
    /// changes, so it need not wait.
    pub(super) async fn sync_metadata(&self) -> Result<(), Status> {
        match self.metadata.get() {
            Some((_, Some(broker))) if !broker.sync_metadata().await => {
                Err(node_unavailable("this node cannot reach the active controller to confirm your credentials"))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether `port` checks credentials and ACLs.
    fn is_locked(&self, port: PortKind) -> bool {
        self.security.is_admin_locked() || (port == PortKind::Registry && self.is_registry_restricted)
    }

    /// Returns whether a connection to `port` is expected to log in.
    pub(super) fn requires_login(&self, port: PortKind) -> bool {
        self.is_locked(port) && !(port == PortKind::Registry && self.admits_anonymous(ClientService::Registry))
    }

    /// Returns whether `service` needs no login yet, even if its port is locked.
    fn admits_anonymous(&self, service: ClientService) -> bool {
        let is_restricted = match service {
            ClientService::Registry => self.is_registry_restricted,
            ClientService::Metrics => self.are_metrics_restricted,
        };
        !is_restricted && self.security.admits_anonymous_clients(self.known_stage())
    }

    /// Returns the security stage in the node's metadata.
    fn known_stage(&self) -> SecurityStage {
        self.images().map(|images| images.borrow().security_stage()).unwrap_or_default()
    }

    /// Lists the sender of an admitted request for `dohle cluster secure --status`, if a later stage would reject it.
    pub(super) fn list_if_anonymous(&self, claim: &Claim, access: Access) {
        let list = match ClientService::of(claim.connection.port, access).filter(|_| claim.is_anonymous()) {
            Some(ClientService::Registry) => &self.security.anonymous_registry_clients,
            Some(ClientService::Metrics) => &self.security.anonymous_scrapers,
            None => return,
        };
        let user_agent = claim.user_agent.as_ref().and_then(|value| value.to_str().ok());
        list.record_request(user_agent.unwrap_or_default(), claim.connection.address.ip());
    }

    /// Authenticates the sender of a request, and checks that they have the permission `access`.
    pub(super) async fn admit(&self, claim: &Claim, access: Access) -> Result<Caller, Status> {
        let Claim { connection, credentials, .. } = claim;
        let service = ClientService::of(connection.port, access);
        let is_local_operator = matches!(credentials, Credentials::Token(token)
            if verify_slices_are_equal(token.as_bytes(), self.token.as_bytes()).is_ok());
        let caller = |principal, authorizer| Caller {
            principal,
            address: connection.address,
            is_local_operator,
            follows_client_stages: service.is_some(),
            authorizer,
            acl_version: None,
            results: ResourceResults::default(),
        };

        // The holder of `admin.token` needs neither metadata nor a connection slot. An operator can therefore still get
        // in when the users cannot be loaded, or when others have used up the connections.
        if is_local_operator {
            let operator = Principal::user(LOCAL_OPERATOR);
            self.record_login(connection, &operator, TOKEN_FILE);
            connection.set_authenticated(&operator);
            return Ok(caller(operator, None));
        }
        if !self.is_locked(connection.port) {
            return Ok(caller(Principal::anonymous(), None));
        }

        let stays_anonymous = claim.is_anonymous() && service.is_some_and(|service| self.admits_anonymous(service));
        let (principal, is_built_in_admin) = if stays_anonymous {
            connection.was_admitted_anonymously.store(true, Ordering::Relaxed);
            (Principal::anonymous(), false)
        } else {
            let login = self.authenticate(claim).await?;
            self.record_login(connection, login.principal(), credentials.kind());
            (login.principal().clone(), login.is_built_in_admin())
        };
        let authorizer = self.security.authorizer.for_client(&principal, is_built_in_admin);
        let mut caller = caller(principal, Some(authorizer.on_port(connection.port.into())));
        // A connection above the limit counts as unauthenticated, so it is soon closed.
        if !stays_anonymous && !connection.has_authenticated() {
            let permit = match connection.port {
                PortKind::Admin => self.connections.try_acquire(&caller.principal)?,
                PortKind::Registry => self.registry_connections.try_acquire(&caller.principal)?,
            };
            connection.permit.get_or_init(|| permit);
            connection.set_authenticated(&caller.principal);
        }

        // Note the version of the ACLs before any of them is checked. This node's metadata can lag, so the controller
        // rejects the request's change if its own ACLs have another version.
        let image = self.image()?;
        caller.acl_version = caller.depends_on_acls().then(|| image.acl_version());
        match access {
            Access::Open | Access::PerResource => {}
            Access::Cluster(operation) => caller.require_on_cluster(&image, operation)?,
            Access::Metrics => caller.require_on_cluster(&image, Operation::Describe)?,
            Access::SuperUser if caller.is_super_user() => {}
            Access::SuperUser => {
                let principal = &caller.principal;
                let address = caller.address;
                if self.may_log_failure() {
                    warn!(event = "admin.super_user_required", %principal, %address, "rejected an admin request");
                }
                let actor = Actor::client(principal, address.ip(), connection.port.into());
                let cluster = resource_name(ResourceType::Cluster, CLUSTER_NAME);
                let event = actor.event(Category::Denial, "SUPER_USER", &cluster, Outcome::Denied, "");
                self.security.audit.record(event);
                let hint = "run the command on the node's machine, or as a user that `super.users` lists";
                return Err(Status::permission_denied(join_hints(format!("{principal} is not a super user"), [hint])));
            }
        }
        Ok(caller)
    }

    async fn authenticate(&self, Claim { connection, credentials, .. }: &Claim) -> Result<Login, Status> {
        // HTTP/2 lets one connection send many guesses in parallel. They take turns, and a turn includes the delay
        // after a failure. A connection that has never logged in may queue only a few.
        let busy = |_| Status::unavailable("too many requests on this connection are waiting for a login");
        let waiting = (!connection.has_authenticated()).then(|| connection.waiting_logins.try_acquire());
        let _waiting = waiting.transpose().map_err(busy)?;
        let _turn = connection.login_turn.lock().await;

        let started_at = Instant::now();
        let outcome = match credentials {
            // A request without credentials has guessed nothing, so it is neither counted nor delayed.
            Credentials::Missing if connection.port == PortKind::Registry => {
                return Err(Status::unauthenticated("this schema registry requires credentials"));
            }
            Credentials::Missing => return Err(Status::unauthenticated("this admin port requires credentials")),
            Credentials::Ignored(reason) | Credentials::Unusable(reason) => Err(*reason),
            _ if matches!(connection.transport.get(), Some(Transport::TokenTls)) => {
                Err("this kind of connection accepts only admin.token")
            }
            Credentials::Certificate(principal) => self.accept_external(principal.clone()),
            Credentials::Password { user, password } => {
                let verified = self.verify_password(connection, user, password).await?;
                verified.ok_or("the user name or password is wrong")
            }
            Credentials::Token(token) => {
                // The check runs on the port's thread, so the connection's turns limit what it can cost.
                let subject = self.security.logins.verify_token(token).await;
                subject.ok_or("the token is invalid or has expired").and_then(|name| self.accept_external(name))
            }
        };

        if let Err(reason) = &outcome {
            let user = if let Credentials::Password { user, .. } = credentials { Some(user.as_str()) } else { None };
            self.record_failed_login(connection, user, reason);
            // The delay includes the check, whose duration depends on the iteration count of the user's credentials.
            sleep(self.failure_delay.saturating_sub(started_at.elapsed())).await;
        }
        outcome.map_err(Status::unauthenticated)
    }

    fn accept_external(&self, principal: Principal) -> Result<Login, &'static str> {
        let login = self.security.accept_external(principal, self.known_stage());
        login.map_err(|error| match error {
            UnusableName::Reserved(_) => "the user name is reserved, and super.users does not list it",
            UnusableName::TooLong => "the user name is too long for an ACL",
        })
    }

    async fn verify_password(
        &self,
        from: &ConnectionInfo,
        user: &str,
        password: &str,
    ) -> Result<Option<Login>, Status> {
        let address = from.address.ip();
        let mut image = self.image()?;
        if !self.passwords.check(image.users(), address, user, password) {
            let mut check = PasswordCheck { gate: self, from, user, is_finished: false };
            let verified = self.security.logins.verify_password(&image, address, user, password).await;
            check.is_finished = true;
            if verified.is_none() {
                return Ok(None);
            }

            // The user may have been changed during the check, and a password that was replaced must not be accepted.
            // The cache cannot decide this, because another client at this address can remove the entry at any time.
            let current = self.image()?;
            if !current.users().credentials(user).eq(image.users().credentials(user)) {
                return Ok(None);
            }
            image = current;
            self.passwords.insert(image.users(), address, user, password);
        }

        // The cache compares all of the user's credentials on every request, so any of them can stand for the login.
        let mechanism = image.users().credentials(user).next().map(|(mechanism, _)| mechanism);
        Ok(mechanism.and_then(|mechanism| Login::with_password(&image, user, mechanism)))
    }

    /// Records a login in the audit log. Every request presents credentials, so only a change of the user counts.
    fn record_login(&self, connection: &ConnectionInfo, principal: &Principal, kind: &str) {
        let previous = connection.last_login.lock().replace(principal.clone());
        if previous.as_ref() != Some(principal) {
            let actor = Actor::client(principal, connection.address.ip(), connection.port.into());
            self.security.audit.record(actor.login(Outcome::Ok, kind));
        }
    }

    fn record_failed_login(&self, connection: &ConnectionInfo, user: Option<&str>, reason: &str) {
        // A name that belongs to no user may be a password that was typed into the wrong field.
        let exists = |user: &&str| self.images().is_some_and(|images| images.borrow().users().contains(user));
        let principal = user.filter(exists).map(Principal::user);
        let address = connection.address;
        let actor = Actor { principal, address: Some(address.ip()), port: connection.port.into() };
        self.security.audit.record(actor.login(Outcome::Failed, reason));

        self.failed_logins.fetch_add(1, Ordering::Relaxed);
        if self.may_log_failure() {
            // The user name is not logged, because people type their password there by mistake.
            warn!(event = "admin.login_failed", %address, reason, "rejected the credentials of an admin request");
        }
    }

    pub(super) fn record_failed_handshake(&self, connection: &ConnectionInfo, error: &dyn Display) {
        let address = connection.address;
        let actor = Actor { principal: None, address: Some(address.ip()), port: connection.port.into() };
        self.security.audit.record(actor.login(Outcome::Failed, &format!("TLS: {error}")));
        self.failed_handshakes.fetch_add(1, Ordering::Relaxed);
        if self.may_log_failure() {
            warn!(event = "admin.handshake_failed", %address, %error, "a TLS handshake failed on the admin port");
        }
    }

    fn may_log_failure(&self) -> bool {
        self.failure_log_cooldown.lock().try_start(Instant::now(), ADMIN_FAILURE_LOG_INTERVAL)
    }

    /// Returns what each owner uses of the connections and the memory of the ports.
    pub(crate) fn usage(&self) -> Vec<Usage> {
        let limiters = [&self.connections, &self.registry_connections, &self.requests];
        let usage = limiters.into_iter().flat_map(Limiter::usage);
        usage.chain(self.calls.usage()).chain(self.responses.usage()).collect()
    }

    pub(crate) fn write_metrics(&self, out: &mut Exposition) {
        let is_locked = u8::from(self.security.is_admin_locked());
        out.gauge("dohle_admin_locked", "1 if the admin port requires credentials.").value(is_locked);
        out.counter("dohle_admin_failed_logins_total", "Admin requests with wrong credentials.")
            .value(self.failed_logins.load(Ordering::Relaxed));
        out.counter("dohle_admin_failed_handshakes_total", "Failed TLS handshakes on the admin port.")
            .value(self.failed_handshakes.load(Ordering::Relaxed));
        out.counter(
            "dohle_admin_dropped_connections_total",
            "Admin connections closed for not authenticating in time.",
        )
        .value(self.dropped_connections.load(Ordering::Relaxed));
        self.console_hosts.write_metrics(out);
    }
}

/// A running password check, which counts as a failed login if it is cancelled. A cached password is accepted at once,
/// so an attacker could otherwise guess unnoticed by cancelling every request that takes longer.
struct PasswordCheck<'a> {
    gate: &'a AdminGate,
    from: &'a ConnectionInfo,
    user: &'a str,
    is_finished: bool,
}

impl Drop for PasswordCheck<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.gate.record_failed_login(
                self.from,
                Some(self.user),
                "the client cancelled the request during the password check",
            );
        }
    }
}

/// Returns whether the node has loaded its cluster's metadata. On a broker, `image` must also include the broker's own
/// current registration.
pub(crate) fn has_loaded_metadata(image: &Image, broker: Option<&Broker>) -> bool {
    let has_replayed = |broker: &Broker| broker.epoch().is_some_and(|it| image.applied().0.cast_signed() >= it.0);
    image.cluster().id.is_some() && broker.is_none_or(has_replayed)
}

/// Returns whether a client certificate can log in to the admin and registry ports.
///
/// The settings without a prefix count only if an `SSL` listener identifies its clients in the same way. Otherwise a
/// certificate that every Kafka listener rejects, or maps to another user, could log in here.
fn has_certificate_logins(config: &NodeConfig) -> bool {
    const CLIENT_AUTH: &str = "ssl.client.auth";
    const TRUST_STORES: [&str; 2] = ["ssl.truststore.location", "ssl.truststore.certificates"];
    let settings = &config.settings;
    let is_own = |name: &str| settings.listener_setting(ADMIN_LISTENER, name).is_some();
    if is_own(CLIENT_AUTH) || TRUST_STORES.into_iter().any(is_own) {
        return true;
    }

    let value = |listener: &str, name: &str| {
        settings.listener_setting(listener, name).or(settings.setting(name)).map(|setting| setting.value.to_string())
    };
    config.listeners.iter().filter(|listener| listener.protocol == Protocol::Ssl).any(|listener| {
        let is_same = |name: &str| value(&listener.name, name) == value(ADMIN_LISTENER, name);
        let has_client_auth = value(&listener.name, CLIENT_AUTH).is_some_and(|mode| !mode.eq_ignore_ascii_case("none"));
        let has_rules = is_own("ssl.principal.mapping.rules") || is_same("ssl.principal.mapping.rules");
        has_client_auth && has_rules && TRUST_STORES.into_iter().all(is_same)
    })
}
