//! Rejects settings that would enable an unsupported security feature.
//!
//! Ignoring such a setting would leave open what the operator believes is protected, so the node does not start. Keys
//! that only tune TLS, SASL or an authorizer are accepted. As in Kafka, they have no effect unless the feature is
//! enabled, and `node_config.rs` rejects TLS and SASL listeners.

use super::key::{Key, Value};
use super::load::ResolvedConfig;
use super::problem::Problem;

/// The keys of unsupported security features. Each entry has the values that mean "off" and a rejection message.
const UNSUPPORTED: &[(&str, &[&str], &str)] = &[
    ("authorizer.class.name", &[], "authorization is not supported yet, so every client has full access"),
    ("super.users", &[], "authorization is not supported yet, so every client is a super user"),
    ("ssl.client.auth", &["none", "requested"], "TLS is not supported yet, so clients need no certificate"),
    (
        "security.inter.broker.protocol",
        &["PLAINTEXT"],
        "nodes communicate over dohle.peer.listen, without encryption or authentication",
    ),
    ("create.topic.policy.class.name", &[], "Dohle cannot load Java classes, so this policy would not be enforced"),
    ("alter.config.policy.class.name", &[], "Dohle cannot load Java classes, so this policy would not be enforced"),
];

/// Prefixes of keys that have no effect without a TLS or SASL listener or an authorizer.
const HARMLESS_PREFIXES: &[&str] = &[
    "allow.everyone.if.no.acl.found",
    "connection.failed.authentication.delay.ms",
    "connections.max.reauth.ms",
    "delegation.token.",
    "principal.builder.class",
    "sasl.",
    "security.providers",
    "ssl.",
];

/// Returns an explanation if the key belongs to an unsupported security feature.
pub fn unsupported_reason(key: &Key) -> Option<&'static str> {
    find_unsupported(key).map(|(_, reason)| reason).or_else(|| no_effect_reason(key))
}

/// Explains why a security key has no effect, if it is one that Dohle accepts but ignores. Otherwise returns `None`.
pub(super) fn no_effect_reason(key: &Key) -> Option<&'static str> {
    let is_harmless = HARMLESS_PREFIXES.iter().any(|prefix| key.name.starts_with(prefix));
    (is_harmless && find_unsupported(key).is_none()).then_some("TLS, SASL and authorization are not supported yet")
}

/// Returns the reason for rejecting `value`, if it would enable an unsupported security feature.
pub(crate) fn rejection_reason(key: &Key, value: &Value) -> Option<&'static str> {
    let (off, reason) = find_unsupported(key)?;
    let value = value.to_string();
    let is_off = value.is_empty() || off.iter().any(|off| off.eq_ignore_ascii_case(&value));
    (!is_off).then_some(reason)
}

/// For a key of an unsupported security feature, returns the values that mean "off" and the rejection message.
fn find_unsupported(key: &Key) -> Option<(&'static [&'static str], &'static str)> {
    UNSUPPORTED.iter().find(|(name, ..)| *name == key.name).map(|(_, off, reason)| (*off, *reason))
}

/// Returns an error for each startup setting that enables an unsupported security feature.
pub(super) fn validate(settings: &ResolvedConfig) -> impl Iterator<Item = Problem> {
    settings.iter().filter_map(|(name, setting)| {
        let reason = rejection_reason(setting.key, &setting.value)?;
        let text = format!("{name} is rejected: {reason}; remove the setting to start without this protection");
        Some(Problem::error(setting.origin.clone(), text))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::table;

    /// Checks that every security-related key is listed in `UNSUPPORTED` or matches `HARMLESS_PREFIXES`.
    #[test]
    fn every_security_key_is_rejected_or_harmless() {
        const SECURITY_TERMS: &[&str] =
            &["acl", "auth", "policy.class", "principal", "sasl", "security", "ssl", "super.users", "token"];
        const READ_WITH_LISTENERS: &str = "listener.security.protocol.map";
        for key in table::server().filter(|key| SECURITY_TERMS.iter().any(|term| key.name.contains(term))) {
            let is_safe = unsupported_reason(key).is_some() || key.name == READ_WITH_LISTENERS;
            assert!(is_safe, "security key {} should be in UNSUPPORTED or match HARMLESS_PREFIXES", key.name);
        }
        for (name, off, _) in UNSUPPORTED {
            let key = table::server_key(name).unwrap_or_else(|| panic!("{name} is not declared"));
            assert_eq!(rejection_reason(key, &key.default()), None, "the default value of {name} should be accepted");
            assert!(off.iter().all(|off| key.parse(off).is_ok()), "every value that disables {name} should parse");
        }
    }
}
