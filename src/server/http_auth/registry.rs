//! Authenticates the requests of the schema registry's port, which accepts the same credentials as the admin port.
//!
//! The registry port requires credentials once Kafka clients need them (`stages.rs`), and also whenever the node has an
//! authorizer or a Kafka listener with a login. It serves applications, so an operator cannot hide it on a loopback
//! address.

use std::sync::Arc;

use axum::extract::Request;
use bytes::Bytes;
use http::header::ORIGIN;
use tonic::Status;

use super::caller::Caller;
use super::credentials::Claim;
use super::gate::AdminGate;
use super::permissions::Access;
use super::recheck::Recheck;
use crate::base::error::HintedError;
use crate::security::Principal;

/// The credentials of one request to the registry port.
pub(crate) struct RegistryLogin<'a> {
    gate: &'a AdminGate,
    recheck: Recheck,
}

impl<'a> RegistryLogin<'a> {
    /// Reads a request's credentials. Fails if its connection was not accepted by [`super::serve`].
    pub fn new(gate: &'a Arc<AdminGate>, request: &mut Request) -> Result<Self, Status> {
        let connection = request.extensions_mut().remove().ok_or_else(|| Status::internal("unknown connection"))?;
        let claim = Claim::new(connection, request.headers());
        Ok(Self { gate, recheck: Recheck::new(Arc::clone(gate), claim, Access::PerResource) })
    }

    /// Verifies the credentials, if the port requires any.
    pub async fn admit(&mut self) -> Result<Caller, Status> {
        self.recheck.admit().await
    }

    /// Runs the handler of an admitted request, unless its credentials stop being valid first.
    pub async fn supervise<T>(&mut self, handler: impl Future<Output = T>) -> Result<T, Status> {
        self.recheck.supervise(handler).await
    }

    /// Returns the reason to reject a web page's request while the port requires no credentials. A browser adds
    /// `Origin` to every request that can change something, and other clients do not.
    pub fn check_origin(&self, request: &Request) -> Result<(), HintedError> {
        // `Claim::new` treats every request with `Origin` as anonymous, so none gets here once a login is required.
        if !request.headers().contains_key(ORIGIN) {
            return Ok(());
        }
        self.gate.console_hosts.check(request)
    }

    /// Counts a response's body against the limit on unread responses, until it has been written.
    pub fn meter(&self, body: Bytes, principal: Principal) -> Result<Bytes, Status> {
        self.gate.registry_responses.meter_bytes(body, principal, self.recheck.claim().connection.unwritten.clone())
    }
}
