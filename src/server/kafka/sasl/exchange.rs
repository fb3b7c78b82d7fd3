//! Runs one SASL exchange, and counts and logs its outcome.
//!
//! All failures look the same to a client: it gets the same message, at the same time after its request. Only the log
//! has the reason.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::config::key;
use crate::config::sasl::SaslMechanism;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::sasl_authenticate::SaslAuthenticateResponse;
use crate::kafka_wire::messages::sasl_handshake::SaslHandshakeResponse;
use crate::metadata::Image;
use crate::metadata::users::{ScramCredential, ScramMechanism};
use crate::security::login::{Login, UnusableName};
use crate::security::oauth::{self, TokenError};
use crate::security::scram::{self, ScramError, ScramServer};
use crate::security::{Principal, plain};
use crate::server::audit::{Actor, Outcome, Port};
use crate::server::kafka::listener_context::ListenerContext;
use crate::server::kafka::metrics::LoginEvent;
use crate::server::login::ListenerLogins;

/// The size of a frame from a client that has not logged in. SCRAM and PLAIN messages have a few hundred bytes.
const MAX_SASL_FRAME_BYTES: usize = 4 * 1024;

/// The size of such a frame once the client has chosen OAUTHBEARER. Tokens that list many groups reach 16 KiB.
const MAX_SASL_TOKEN_FRAME_BYTES: usize = 32 * 1024;

/// The reason why a login failed. It is logged, but never sent to the client.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginError {
    #[error("the client's mechanism is not in sasl.enabled.mechanisms")]
    DisabledMechanism,
    #[error("the SASL settings are invalid: {0}")]
    InvalidSettings(String),
    #[error("the client sent SASL requests in the wrong order")]
    IllegalState,
    #[error("the SASL message is malformed or too large, or asks to act as another user")]
    Malformed,
    /// The name is not logged, because it may be a password that was typed into the wrong field.
    #[error("the user does not exist, or has no credential for this mechanism")]
    UnknownUser,
    #[error("wrong password for {0}")]
    WrongPassword(Principal),
    #[error("the client changed its principal or mechanism while re-authenticating")]
    IdentityChanged,
    #[error(transparent)]
    Name(#[from] UnusableName),
    #[error(transparent)]
    Scram(#[from] ScramError),
    #[error(transparent)]
    Token(#[from] TokenError),
}

/// A successful login.
#[derive(Clone, Debug)]
pub(super) struct SaslLogin {
    pub identity: Login,
    pub mechanism: SaslMechanism,
    /// The end of the session, if it has one.
    pub expires_at: Option<Instant>,
}

/// The state of one SASL login attempt, from the SaslHandshake request to the last authentication message.
pub(super) struct Exchange {
    context: Arc<ListenerContext>,
    logins: Arc<ListenerLogins>,
    from: SocketAddr,
    /// The login that this exchange renews, if the client is re-authenticating.
    previous: Option<SaslLogin>,
    /// The mechanism that the handshake has selected, and the longest session that it allows.
    selected: Option<(SaslMechanism, Option<Duration>)>,
    scram: Option<ScramServer>,
}

/// The outcome of handling one SASL message from the client.
pub(super) enum Step {
    Continue,
    Done(SaslLogin),
    Failed,
}

/// The result of checking one SASL message. It holds the reply to the client. After a successful login, it also holds
/// the user and, if their credential expires, its remaining lifetime.
type Evaluation = (Vec<u8>, Option<(Login, Option<Duration>)>);

impl Exchange {
    pub fn new(context: Arc<ListenerContext>, from: SocketAddr, previous: Option<SaslLogin>) -> Self {
        let logins = context.security.logins.for_listener(&context.listener);
        Self { context, logins, from, previous, selected: None, scram: None }
    }

    /// Returns the size limit for the client's next frame.
    pub fn max_frame_bytes(&self) -> usize {
        let is_token = matches!(self.selected, Some((SaslMechanism::OauthBearer, _)));
        let configured = usize::try_from(self.context.settings().number(key!("sasl.server.max.receive.size")));
        configured.unwrap_or(usize::MAX).min(if is_token { MAX_SASL_TOKEN_FRAME_BYTES } else { MAX_SASL_FRAME_BYTES })
    }

    /// Selects the mechanism. If the response has an error, the exchange has failed.
    pub async fn handshake(&mut self, mechanism: &str) -> SaslHandshakeResponse {
        let enabled = &self.logins.config.mechanisms;
        let mechanisms = enabled.iter().map(|(mechanism, _)| mechanism.name().into()).collect();
        self.selected = enabled.iter().copied().find(|(enabled, _)| enabled.name() == mechanism);
        if self.selected.is_some() {
            return SaslHandshakeResponse { mechanisms, ..Default::default() };
        }
        let error = self.logins.problem().map(|problem| LoginError::InvalidSettings(problem.to_owned()));
        self.fail(error.unwrap_or(LoginError::DisabledMechanism), Instant::now()).await;
        SaslHandshakeResponse { error_code: ErrorCode::UnsupportedSaslMechanism, mechanisms }
    }

    /// Handles one message of the selected mechanism.
    pub async fn step(&mut self, message: &[u8]) -> (SaslAuthenticateResponse, Step) {
        let received_at = Instant::now();
        match self.try_step(message).await {
            Ok(outcome) => outcome,
            Err(error) => {
                self.fail(error, received_at).await;
                let text = format!("Authentication failed: invalid credentials with SASL mechanism {}", self.name());
                let error_code = ErrorCode::SaslAuthenticationFailed;
                let error_message = Some(text.into());
                (SaslAuthenticateResponse { error_code, error_message, ..Default::default() }, Step::Failed)
            }
        }
    }

    /// Counts and logs a failed login, then waits until `connection.failed.authentication.delay.ms` has passed since
    /// `received_at`. This hides from the client how long the credential check took.
    pub async fn fail(&self, error: LoginError, received_at: Instant) {
        let listener = &self.context.listener;
        let counts = &self.context.metrics.logins;
        counts.record(if self.previous.is_some() { LoginEvent::RenewalFailed } else { LoginEvent::Failed }, listener);
        let principal = match &error {
            LoginError::WrongPassword(principal) => Some(principal.clone()),
            _ => self.previous.as_ref().map(|login| login.identity.principal().clone()),
        };
        let actor = Actor { principal, address: Some(self.from.ip()), port: Port::Kafka };
        self.context.security.audit.record(actor.login(Outcome::Failed, &format!("{}: {error}", self.name())));
        if counts.may_log_failure() {
            let from = self.from;
            let mechanism = self.name();
            warn!(event = "sasl.login_failed", %from, listener, mechanism, reason = %error, "client failed to log in");
        }
        let delay_ms = self.context.settings().number(key!("connection.failed.authentication.delay.ms"));
        sleep(Duration::from_millis(delay_ms.unsigned_abs()).saturating_sub(received_at.elapsed())).await;
    }

    fn name(&self) -> &'static str {
        self.selected.map_or("none", |(mechanism, _)| mechanism.name())
    }

    async fn try_step(&mut self, message: &[u8]) -> Result<(SaslAuthenticateResponse, Step), LoginError> {
        let (mechanism, max_lifetime) = self.selected.ok_or(LoginError::IllegalState)?;

        // A re-authentication arrives in an ordinary request, whose frame may be much larger than that of a first
        // login.
        if message.len() > self.max_frame_bytes() {
            return Err(LoginError::Malformed);
        }

        let (reply, identity) = match mechanism {
            SaslMechanism::Plain => self.evaluate_plain(message).await?,
            SaslMechanism::ScramSha256 => self.evaluate_scram(ScramMechanism::Sha256, message).await?,
            SaslMechanism::ScramSha512 => self.evaluate_scram(ScramMechanism::Sha512, message).await?,
            SaslMechanism::OauthBearer => self.evaluate_token(message).await?,
        };
        let mut response = SaslAuthenticateResponse { auth_bytes: Bytes::from(reply), ..Default::default() };
        let Some((identity, credential_lifetime)) = identity else { return Ok((response, Step::Continue)) };
        let principal = identity.principal();

        // The connection keeps the permissions of its first principal. Another user's credentials must therefore not
        // extend the session (KIP-368).
        let differs = |before: &SaslLogin| before.identity.principal() != principal || before.mechanism != mechanism;
        if self.previous.as_ref().is_some_and(differs) {
            return Err(LoginError::IdentityChanged);
        }

        // A session must not outlive the token that started it.
        let lifetime = max_lifetime.into_iter().chain(credential_lifetime).min();

        // A lifetime of 0 would tell the client that its session never expires.
        response.session_lifetime_ms =
            lifetime.map_or(0, |it| i64::try_from(it.as_millis()).unwrap_or(i64::MAX).max(1));

        let from = self.from;
        let listener = &self.context.listener;
        let event = if self.previous.is_some() { LoginEvent::Renewed } else { LoginEvent::Succeeded };
        self.context.metrics.logins.record(event, listener);
        let actor = Actor::client(principal, from.ip(), Port::Kafka);
        self.context.security.audit.record(actor.login(Outcome::Ok, self.name()));
        debug!(event = "sasl.logged_in", %from, listener, mechanism = self.name(), %principal, "client logged in");
        let expires_at = lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime));
        Ok((response, Step::Done(SaslLogin { identity, mechanism, expires_at })))
    }

    async fn evaluate_plain(&self, message: &[u8]) -> Result<Evaluation, LoginError> {
        let (user, password) = plain::parse(message).ok_or(LoginError::Malformed)?;

        // Check the password even if the user does not exist, so that the time taken does not reveal who does.
        let listed = &self.logins.config.plain_users;
        let (exists, login) = if listed.is_empty() {
            let image = self.wait_for_users().await;
            let verified = self.context.security.logins.verify_password(&image, self.from.ip(), user, password).await;
            (image.users().contains(user) && !self.context.security.is_rolled_back(&image), verified)
        } else {
            let expected = listed.get(user);
            let is_correct = plain::is_same_password(expected.map_or("", String::as_str), password);
            let login = is_correct.then(|| self.accept_external(Principal::user(user))).transpose()?;
            (expected.is_some(), login)
        };

        // A correct password is not enough. An unlisted user was compared with the empty password, and anyone may have
        // created the users in metadata that was rolled back.
        match (exists, login) {
            (true, Some(login)) => Ok((Vec::new(), Some((login, None)))),
            (true, None) => Err(LoginError::WrongPassword(Principal::user(user))),
            (false, _) => Err(LoginError::UnknownUser),
        }
    }

    async fn evaluate_scram(&mut self, mechanism: ScramMechanism, message: &[u8]) -> Result<Evaluation, LoginError> {
        let image = self.wait_for_users().await;
        let Some(server) = self.scram.take() else {
            let mut random = [0; 16];
            self.context.world().entropy.fill(&mut random);
            let (server, reply) =
                ScramServer::start(mechanism, message, &random, |user| self.lookup(&image, mechanism, user).0)?;
            self.scram = Some(server);
            return Ok((reply, None));
        };

        // The credential is read again, so that a client cannot keep an exchange open to outlast its own deletion.
        let (credential, exists) = self.lookup(&image, mechanism, server.user());
        let principal = Principal::user(server.user());
        match server.finish(message, &credential) {
            Ok(reply) if exists => {
                let login = Login::with_password(&image, principal.name(), mechanism).ok_or(LoginError::UnknownUser)?;
                Ok((reply, Some((login, None))))
            }
            Err(ScramError::WrongProof) if exists => Err(LoginError::WrongPassword(principal)),
            Ok(_) | Err(ScramError::WrongProof) => Err(LoginError::UnknownUser),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the metadata with which to check a password.
    ///
    /// A starting node can have a stage from its controller that the broker has yet to apply. That looks like a
    /// rollback, but the login must not fail, because clients do not retry a rejected password.
    async fn wait_for_users(&self) -> Arc<Image> {
        let broker = self.context.raw_broker();
        if self.context.security.is_rolled_back(&broker.image()) {
            self.context.security.wait_until_caught_up().await;
        }
        broker.image()
    }

    /// Returns a user's SCRAM credential and `true`. For an unknown user, returns a fake credential and `false`. The
    /// fake is built in both cases, so that timing does not reveal whether the user exists.
    fn lookup(&self, image: &Image, mechanism: ScramMechanism, user: &str) -> (ScramCredential, bool) {
        let decoy = scram::decoy_credential(image.users(), mechanism, &self.decoy_secret(image), user);
        let is_trusted = !self.context.security.is_rolled_back(image);
        let credential = image.users().credential(user, mechanism).filter(|_| is_trusted);
        credential.map_or((decoy, false), |credential| (credential.clone(), true))
    }

    /// Returns the secret from which the fake SCRAM salts for unknown users are derived. It is the same on all brokers
    /// and survives restarts.
    ///
    /// A cluster without a secret file uses the random directory id of its first node. Clients can read that id only
    /// with the permission that also lets them list the users.
    fn decoy_secret(&self, image: &Image) -> Vec<u8> {
        let directory =
            || image.nodes().iter().find_map(|node| Some(node.registration.directories.first()?.0.0.to_vec()));
        let secret = self.context.security.cluster_secret().map(|secret| secret.ca_key.clone()).or_else(directory);
        [b"SCRAM decoy salt".to_vec(), secret.unwrap_or_default()].concat()
    }

    async fn evaluate_token(&self, message: &[u8]) -> Result<Evaluation, LoginError> {
        let (authorization_id, token) = oauth::parse_message(message).ok_or(LoginError::Malformed)?;
        let token = self.logins.verify_token(token).await?;

        // Only the token is signed. The client chooses the authorization id, so that id must not name another user.
        if authorization_id.is_some_and(|id| id != token.principal.name()) {
            return Err(LoginError::Malformed);
        }

        // A token that is valid only thanks to the tolerated clock skew gets a session that has already expired.
        let remaining_ms = token.expires_at.0.saturating_sub(self.context.world().clock.now().0).max(0);
        let lifetime = Duration::from_millis(remaining_ms.unsigned_abs());
        Ok((Vec::new(), Some((self.accept_external(token.principal)?, Some(lifetime)))))
    }

    fn accept_external(&self, principal: Principal) -> Result<Login, UnusableName> {
        self.context.security.accept_external(principal, self.context.raw_broker().image().security_stage())
    }
}
