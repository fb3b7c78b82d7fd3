//! The session of a client that has logged in: its expiry, and its renewal by re-authentication (KIP-368).
//!
//! Once a session has expired, only SASL requests may be in flight. Any other request closes the connection, whether it
//! arrives later or was already waiting. An idle connection stays open, because clients re-authenticate only when they
//! next have something to send.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use super::exchange::{Exchange, SaslLogin, Step};
use crate::base::mutants::Mutant;
use crate::kafka_wire::ApiKey;
use crate::kafka_wire::messages::sasl_authenticate::SaslAuthenticateResponse;
use crate::kafka_wire::messages::sasl_handshake::SaslHandshakeResponse;
use crate::security::login::Login;
use crate::server::kafka::listener_context::ListenerContext;
use crate::server::kafka::metrics::LoginEvent;
use crate::server::kafka::transport::disconnect::DisconnectReason;
use crate::server::kafka::transport::response_queue::ResponseQueue;

/// The minimum time between two re-authentications of a connection, as in Kafka. It bounds the work that they cause.
const MIN_REAUTHENTICATION_INTERVAL: Duration = Duration::from_secs(1);

/// The SASL state of one connection.
///
/// The connection polls its waiting responses one at a time and in order, so the async methods never overlap.
pub(crate) struct SaslSession {
    login: RefCell<SaslLogin>,
    /// The re-authentication that is in progress.
    exchange: Cell<Option<Box<Exchange>>>,
    last_renewal_start: Cell<Option<Instant>>,
    /// Set once a re-authentication has failed. The connection closes after it has sent that response.
    has_failed: Cell<bool>,
    /// Wakes the connection if the session expires while a request is waiting.
    timer: RefCell<Option<Pin<Box<Sleep>>>>,
}

impl SaslSession {
    pub(super) fn new(login: SaslLogin) -> Self {
        let (exchange, last_renewal_start, has_failed, timer) = Default::default();
        Self { login: RefCell::new(login), exchange, last_renewal_start, has_failed, timer }
    }

    /// Returns the client's latest login. Its principal never changes.
    pub fn login(&self) -> Login {
        self.login.borrow().identity.clone()
    }

    pub fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    fn has_expired(&self) -> bool {
        self.login.borrow().expires_at.is_some_and(|end| Instant::now() >= end)
    }

    /// Returns an error if the connection must close instead of working on the requests in `responses`.
    pub fn check(&self, context: &ListenerContext, responses: &ResponseQueue) -> Result<(), DisconnectReason> {
        if self.has_failed() {
            return Err(DisconnectReason::LoginFailed);
        }
        let is_sasl = |api: i16| api == ApiKey::SaslHandshake.number() || api == ApiKey::SaslAuthenticate.number();
        if self.has_expired() && !responses.apis().all(is_sasl) && !Mutant::ExpiredLoginAccepted.is_enabled() {
            context.metrics.logins.record(LoginEvent::Expired, &context.listener);
            return Err(DisconnectReason::SessionExpired(self.login().principal().clone()));
        }
        Ok(())
    }

    /// Returns an error if the connection must close because a re-authentication failed or its session has expired.
    /// While requests are in flight, also arranges for the task to wake up when the session expires.
    pub fn poll_check(
        &self,
        context: &ListenerContext,
        responses: &ResponseQueue,
        cx: &mut Context<'_>,
    ) -> Result<(), DisconnectReason> {
        if let Some(end) = self.login.borrow().expires_at.filter(|_| !responses.is_empty()) {
            let mut timer = self.timer.borrow_mut();
            let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(end)));
            let _ = timer.as_mut().poll(cx); // `check` compares the time itself
        }
        self.check(context, responses)
    }

    /// Starts a re-authentication. Refuses with `None` if the SaslHandshake request has version 0, if the session never
    /// expires, or if the previous re-authentication started a moment ago. Also refuses if the session has expired
    /// while the previous re-authentication is unfinished.
    pub async fn handshake(
        &self,
        context: &Arc<ListenerContext>,
        from: SocketAddr,
        version: i16,
        mechanism: &str,
    ) -> Option<SaslHandshakeResponse> {
        self.stop_if_failed().await;

        // An expired session may still send SASL requests. A client that could restart the exchange again and again
        // would keep its connection forever without valid credentials.
        let login = self.login.borrow().clone();
        let is_too_soon = self.last_renewal_start.get().is_some_and(|at| at.elapsed() < MIN_REAUTHENTICATION_INTERVAL);
        let is_late_restart = self.has_expired() && self.exchange.take().is_some();
        if version == 0 || login.expires_at.is_none() || is_too_soon || is_late_restart {
            self.fail_if_expired().await;
            return None;
        }

        self.last_renewal_start.set(Some(Instant::now()));
        let mut exchange = Box::new(Exchange::new(Arc::clone(context), from, Some(login)));
        let response = exchange.handshake(mechanism).await;
        self.exchange.set(Some(exchange));
        self.has_failed.set(response.error_code.is_error());
        wake_task().await;
        Some(response)
    }

    /// Continues a re-authentication. Returns `None` if none is in progress.
    pub async fn authenticate(&self, message: &[u8]) -> Option<SaslAuthenticateResponse> {
        self.stop_if_failed().await;
        let Some(mut exchange) = self.exchange.take() else {
            self.fail_if_expired().await;
            return None;
        };

        let (response, step) = exchange.step(message).await;
        match step {
            Step::Continue => self.exchange.set(Some(exchange)),
            Step::Done(login) => {
                self.login.replace(login);
                // The timer is still set to the end of the old session.
                self.timer.take();
            }
            Step::Failed => self.has_failed.set(true),
        }
        wake_task().await;
        Some(response)
    }

    /// Closes the connection after the current response if the session has expired. Otherwise a client could keep the
    /// connection open forever with illegal SASL requests.
    async fn fail_if_expired(&self) {
        if self.has_expired() {
            self.has_failed.set(true);
            wake_task().await;
        }
    }

    /// Waits forever if a re-authentication has failed, so that a client cannot pipeline further login attempts behind
    /// a wrong one.
    async fn stop_if_failed(&self) {
        if self.has_failed() {
            pending::<()>().await;
        }
    }
}

/// Wakes the connection's task, so that it checks the state of the SASL session again after writing the current
/// response.
async fn wake_task() {
    poll_fn(|cx| {
        cx.waker().wake_by_ref();
        Poll::Ready(())
    })
    .await;
}
