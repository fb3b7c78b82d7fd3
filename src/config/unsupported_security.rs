//! Rejects settings that would enable an unsupported security feature.
//!
//! Ignoring such a setting would leave open what the operator believes is protected, so the node does not start. Keys
//! that only tune an unsupported feature are accepted, because they have no effect unless the feature is enabled.

use super::key::{Key, Value};
use super::load::ResolvedConfig;
use super::problem::Problem;

/// The keys of unsupported security features. Each entry has the values that mean "off" and a rejection message.
const UNSUPPORTED: &[(&str, &[&str], &str)] = &[
    (
        "principal.builder.class",
        &["org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"],
        "Dohle cannot load Java classes, so ACLs would apply to other principals than intended",
    ),
    (
        "sasl.server.callback.handler.class",
        &[
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
            "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
        ],
        "Dohle cannot load Java classes, so this handler would not check logins",
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        &[
            "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
            "org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator",
        ],
        "Dohle cannot load Java classes, so this validator would not check tokens",
    ),
    ("delegation.token.secret.key", &[], "delegation tokens are not supported"),
    ("create.topic.policy.class.name", &[], "Dohle cannot load Java classes, so this policy would not be enforced"),
    ("alter.config.policy.class.name", &[], "Dohle cannot load Java classes, so this policy would not be enforced"),
];

/// Prefixes of keys that only tune an unsupported feature.
const HARMLESS_PREFIXES: &[&str] = &["delegation.token.", "security.providers"];

/// Returns an explanation if the key belongs to an unsupported security feature.
pub fn unsupported_reason(key: &Key) -> Option<&'static str> {
    find_unsupported(key).map(|(_, reason)| reason).or_else(|| no_effect_reason(key))
}

/// Explains why a security key has no effect, if it is one that Dohle accepts but ignores. Otherwise returns `None`.
pub(super) fn no_effect_reason(key: &Key) -> Option<&'static str> {
    let is_harmless = HARMLESS_PREFIXES.iter().any(|prefix| key.name.starts_with(prefix));
    (is_harmless && find_unsupported(key).is_none())
        .then_some("delegation tokens and Java security providers are not supported")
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

    /// Checks that every security-related key is implemented, rejected, or ignored with a reason.
    #[test]
    fn every_security_key_is_rejected_or_harmless() {
        const SECURITY_TERMS: &[&str] =
            &["acl", "auth", "policy.class", "principal", "sasl", "security", "ssl", "super.users", "token"];
        // Prefixes of the keys that the code reads.
        const IMPLEMENTED: &[&str] = &[
            "allow.everyone.if.no.acl.found",
            "authorizer.class.name",
            "connection.failed.authentication.delay.ms",
            "connections.max.reauth.ms",
            "listener.security.protocol.map",
            "sasl.enabled.mechanisms",
            "sasl.jaas.config",
            "sasl.oauthbearer.clock.skew.seconds",
            "sasl.oauthbearer.expected.",
            "sasl.oauthbearer.jwks.endpoint.",
            "sasl.oauthbearer.sub.claim.name",
            "sasl.server.max.receive.size",
            "security.inter.broker.protocol",
            "ssl.",
            "super.users",
        ];
        for key in table::server().filter(|key| SECURITY_TERMS.iter().any(|term| key.name.contains(term))) {
            let is_safe = unsupported_reason(key).is_some()
                || crate::config::ignore_reason(key.name).is_some()
                || IMPLEMENTED.iter().any(|prefix| key.name.starts_with(prefix));
            assert!(is_safe, "security key {} should be implemented, rejected or ignored with a reason", key.name);
        }
        for (name, off, _) in UNSUPPORTED {
            let key = table::server_key(name).unwrap_or_else(|| panic!("{name} is not declared"));
            assert_eq!(rejection_reason(key, &key.default()), None, "the default value of {name} should be accepted");
            assert!(off.iter().all(|off| key.parse(off).is_ok()), "every value that disables {name} should parse");
        }
    }
}
