//! Authenticates the requests of the schema registry's port, which accepts the same credentials as the admin port.
//!
//! The registry port requires credentials while the admin port does, and also whenever the node has an authorizer or a
//! Kafka listener with a login. It serves applications, so an operator cannot hide it on a loopback address.

use std::sync::Arc;

use axum::extract::Request;
use bytes::Bytes;
use http::header::ORIGIN;
use tonic::Status;

use super::caller::Caller;
use super::credentials::{Claim, PortKind};
use super::gate::AdminGate;
use super::permissions::Access;
use super::recheck::Recheck;
use crate::base::error::HintedError;
use crate::config::listener::{ListenerConfig, Protocol};
use crate::config::{NodeConfig, key};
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
        // A locked port needs no check here, because `Claim::new` treats every request with `Origin` as
        // unauthenticated.
        if self.gate.is_locked(PortKind::Registry) || !request.headers().contains_key(ORIGIN) {
            return Ok(());
        }
        self.gate.console_hosts.check(request)
    }

    /// Counts a response's body against the limit on unread responses, until it has been written.
    pub fn meter(&self, body: Bytes, principal: Principal) -> Result<Bytes, Status> {
        self.gate.registry_responses.meter_bytes(body, principal, self.recheck.claim().connection.unwritten.clone())
    }
}

/// Returns whether the node's settings make Kafka clients log in on some listener, or subject them to ACLs.
pub(super) fn restricts_kafka_clients(config: &NodeConfig) -> bool {
    let settings = &config.settings;
    let has_login = |listener: &ListenerConfig| match listener.protocol {
        Protocol::Plaintext => false,
        Protocol::SaslPlaintext | Protocol::SaslSsl => true,
        Protocol::Ssl => (settings.listener_setting(&listener.name, "ssl.client.auth"))
            .or(settings.setting("ssl.client.auth"))
            .is_some_and(|it| it.value.to_string().eq_ignore_ascii_case("required")),
    };
    !settings.text(key!("authorizer.class.name")).is_empty() || config.listeners.iter().any(has_login)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RawSetting;

    fn is_restricted(settings: &[&str]) -> bool {
        let given: Vec<_> = settings.iter().map(|setting| RawSetting::from_set_arg(setting).unwrap()).collect();
        restricts_kafka_clients(&NodeConfig::load(None, [], &given).0)
    }

    #[test]
    fn any_kafka_listener_with_a_login_restricts_the_registry() {
        assert!(!is_restricted(&[]));
        assert!(is_restricted(&["listeners=PLAINTEXT://:1,SASL_PLAINTEXT://:2"]));
        assert!(!is_restricted(&["listeners=SSL://:1", "ssl.client.auth=requested"]));
        assert!(is_restricted(&["listeners=SSL://:1", "ssl.client.auth=required"]));
        assert!(is_restricted(&["listeners=SSL://:1", "listener.name.ssl.ssl.client.auth=required"]));
    }
}
