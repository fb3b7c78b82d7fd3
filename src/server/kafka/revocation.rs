//! Closes the connections whose login is no longer valid, by the rule in `security/login.rs`.
//!
//! A connection checks its login before each request, and before it works on the requests that are waiting. The check
//! is one atomic load unless the broker has published new metadata. A connection that sleeps must be woken for it, but
//! not by every change of the metadata, because a failover would then wake all clients. One task therefore picks out
//! the changes that can end a login.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use super::listener_context::ListenerContext;
use super::transport::disconnect::DisconnectReason;
use crate::base::mutants::Mutant;
use crate::metadata::Image;
use crate::security::login::{Login, Revocation};

/// The login with which a connection began. A re-authentication does not replace it, so it cannot undo a revocation.
#[derive(Clone)]
pub(crate) struct WatchedLogin {
    login: Login,
    images: RefCell<watch::Receiver<Arc<Image>>>,
    revocation: Cell<Option<Revocation>>,
}

impl WatchedLogin {
    pub fn new(login: Login, mut images: watch::Receiver<Arc<Image>>) -> Self {
        // The credential may have changed since the login was verified.
        images.mark_changed();
        Self { login, images: RefCell::new(images), revocation: Cell::new(None) }
    }

    /// Fails if any metadata that this connection has seen has ended the login.
    pub fn check(&self) -> Result<(), DisconnectReason> {
        let mut images = self.images.borrow_mut();
        if self.revocation.get().is_none() && images.has_changed().unwrap_or(true) {
            let image = images.borrow_and_update();
            self.revocation.set(self.login.check(image.users(), image.security_stage()).err());
        }
        match self.revocation.get() {
            Some(reason) if !Mutant::RevokedLoginAccepted.is_enabled() => {
                Err(DisconnectReason::LoginRevoked { principal: self.login.principal().clone(), reason })
            }
            _ => Ok(()),
        }
    }
}

/// Signals `login_changes` whenever the users or the security stage change.
pub(super) async fn announce_changes(context: ListenerContext) {
    let broker = context.raw_broker();
    let mut old = broker.image();
    // A connection may have checked its login against an earlier image, before this task started.
    context.login_changes.send_replace(());
    loop {
        let new = broker.image_after(old.applied()).await;
        if new.security_stage() != old.security_stage() || new.users().changes_since(old.users()).next().is_some() {
            context.login_changes.send_replace(());
        }
        old = new;
    }
}

/// Wakes the calling task after each signal from [`announce_changes`], and never returns. Poll this before the
/// connection, so that the connection checks its login after the signal has been consumed.
pub(super) async fn wake_on_changes(changes: Option<watch::Receiver<()>>) {
    if let Some(mut changes) = changes {
        // Polling a channel takes its lock. `FuturesUnordered` polls it only after a signal, not for every request.
        let consume = async move { while changes.changed().await.is_ok() {} };
        let mut waiting: FuturesUnordered<_> = std::iter::once(consume).collect();
        waiting.next().await;
    }
    pending().await
}
