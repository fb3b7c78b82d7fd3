//! Takes the clients of the schema registry and of `/metrics` through the same security stages as Kafka clients.
//!
//! These are applications, which an operator can only move over one at a time. The rest of the admin port locks at the
//! stage `Audit`.
//!
//! | Stage | Without a login | With a login |
//! |---|---|---|
//! | before `Audit` | admitted and listed | admitted; the credentials are not checked |
//! | `Audit` | admitted as `User:ANONYMOUS`, and listed | admitted; ACL denials are only reported |
//! | `ClientTlsRequired` | rejected | admitted; ACL denials are only reported |
//! | `Locked` | rejected | ACLs are enforced |
//!
//! No stage opens a port that the node's own settings lock, and none gives an anonymous caller more than an anonymous
//! Kafka client has on that node.

use super::credentials::PortKind;
use super::permissions::Access;
use crate::config::listener::{ListenerConfig, Protocol};
use crate::config::{NodeConfig, key};

/// An HTTP service whose callers follow the stages of Kafka clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClientService {
    Registry,
    Metrics,
}

impl ClientService {
    /// Returns the service that a request is for, or `None` if it is an administrative request.
    pub fn of(port: PortKind, access: Access) -> Option<Self> {
        match port {
            PortKind::Registry => Some(Self::Registry),
            PortKind::Admin => (access == Access::Metrics).then_some(Self::Metrics),
        }
    }
}

/// Returns whether the node's settings make Kafka clients log in on some listener, or subject them to ACLs.
pub(super) fn restricts_kafka_clients(config: &NodeConfig) -> bool {
    has_authorizer(config) || config.listeners.iter().any(|listener| has_login(config, listener))
}

/// Returns whether the node's settings leave no way for a Kafka client to get full access without a login.
pub(super) fn restricts_all_kafka_clients(config: &NodeConfig) -> bool {
    let listeners = &config.listeners;
    let needs_login = !listeners.is_empty() && listeners.iter().all(|listener| has_login(config, listener));
    has_authorizer(config) || needs_login
}

fn has_authorizer(config: &NodeConfig) -> bool {
    !config.settings.text(key!("authorizer.class.name")).is_empty()
}

fn has_login(config: &NodeConfig, listener: &ListenerConfig) -> bool {
    let settings = &config.settings;
    match listener.protocol {
        Protocol::Plaintext => false,
        Protocol::SaslPlaintext | Protocol::SaslSsl => true,
        Protocol::Ssl => (settings.listener_setting(&listener.name, "ssl.client.auth"))
            .or(settings.setting("ssl.client.auth"))
            .is_some_and(|it| it.value.to_string().eq_ignore_ascii_case("required")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RawSetting;

    fn load(settings: &[&str]) -> NodeConfig {
        let given: Vec<_> = settings.iter().map(|setting| RawSetting::from_set_arg(setting).unwrap()).collect();
        NodeConfig::load(None, [], &given).0
    }

    #[test]
    fn any_kafka_listener_with_a_login_restricts_the_registry() {
        let is_restricted = |settings: &[&str]| restricts_kafka_clients(&load(settings));
        assert!(!is_restricted(&[]));
        assert!(is_restricted(&["listeners=PLAINTEXT://:1,SASL_PLAINTEXT://:2"]));
        assert!(!is_restricted(&["listeners=SSL://:1", "ssl.client.auth=requested"]));
        assert!(is_restricted(&["listeners=SSL://:1", "ssl.client.auth=required"]));
        assert!(is_restricted(&["listeners=SSL://:1", "listener.name.ssl.ssl.client.auth=required"]));
    }

    #[test]
    fn the_metrics_stay_open_only_if_some_kafka_listener_does() {
        let is_restricted = |settings: &[&str]| restricts_all_kafka_clients(&load(settings));
        assert!(!is_restricted(&[]));
        assert!(!is_restricted(&["listeners=PLAINTEXT://:1,SASL_PLAINTEXT://:2"]));
        assert!(is_restricted(&["listeners=SASL_PLAINTEXT://:2"]));
    }
}
