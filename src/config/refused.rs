//! Settings that keep somebody out, or something from being done, and are not served yet.
//!
//! To ignore one would leave something open that an operator believes is closed, so a node with it does not start.
//! Settings that only say how TLS, SASL or an authorizer work are harmless: without a listener that speaks them, which
//! `start.rs` refuses, they do nothing in Kafka either.

use super::key::{Key, Value};
use super::load::Resolved;
use super::problem::Problem;

/// What is not served, with the values that do not ask for it and the reason to refuse all others.
const UNSERVED: &[(&str, &[&str], &str)] = &[
    ("authorizer.class.name", &[], "access is not checked yet, and every client may do everything"),
    ("super.users", &[], "access is not checked yet, and every client may do what these users may"),
    ("ssl.client.auth", &["none", "requested"], "TLS is not served yet, and clients need no certificate"),
    (
        "security.inter.broker.protocol",
        &["PLAINTEXT"],
        "nodes talk to each other over dohle.peer.listen, in plain text and without a password",
    ),
    ("create.topic.policy.class.name", &[], "Dohle runs no Java classes, and what this policy forbids would be done"),
    ("alter.config.policy.class.name", &[], "Dohle runs no Java classes, and what this policy forbids would be done"),
];

/// How the keys begin that do nothing without a listener that speaks TLS or SASL, or without an authorizer.
const HARMLESS: &[&str] = &[
    "allow.everyone.if.no.acl.found",
    "connection.failed.authentication.delay.ms",
    "connections.max.reauth.ms",
    "delegation.token.",
    "principal.builder.class",
    "sasl.",
    "security.providers",
    "ssl.",
];

/// What follows from a key's not being served.
pub fn why_unserved(key: &Key) -> Option<&'static str> {
    unserved(key).map(|(_, why)| why).or_else(|| why_idle(key))
}

/// Why a key that may have any value does nothing yet.
pub(super) fn why_idle(key: &Key) -> Option<&'static str> {
    let is_harmless = HARMLESS.iter().any(|harmless| key.name.starts_with(harmless));
    (is_harmless && unserved(key).is_none()).then_some("there are no TLS, SASL and access checks yet")
}

/// Why a value must not be set as long as it would do nothing.
pub fn reason_to_refuse(key: &Key, value: &Value) -> Option<&'static str> {
    let (off, why) = unserved(key)?;
    let value = value.to_string();
    let is_off = value.is_empty() || off.iter().any(|off| off.eq_ignore_ascii_case(&value));
    (!is_off).then_some(why)
}

/// What `UNSERVED` has of a key.
fn unserved(key: &Key) -> Option<(&'static [&'static str], &'static str)> {
    UNSERVED.iter().find(|(name, ..)| *name == key.name).map(|(_, off, why)| (*off, *why))
}

/// An error for each setting of a start that must not be ignored.
pub(super) fn refusals(settings: &Resolved) -> impl Iterator<Item = Problem> {
    settings.iter().filter_map(|(name, setting)| {
        let why = reason_to_refuse(setting.key, &setting.value)?;
        let text = format!("{name} is refused: {why}; leave it out if that is all right");
        Some(Problem::error(setting.origin.clone(), text))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::table;

    /// A new key of this kind has to be put into one of the two lists, with a thought.
    #[test]
    fn every_key_that_guards_something_is_refused_or_does_nothing_by_itself() {
        const GUARDS: &[&str] =
            &["acl", "auth", "policy.class", "principal", "sasl", "security", "ssl", "super.users", "token"];
        const READ_WITH_LISTENERS: &str = "listener.security.protocol.map";
        for key in table::server().filter(|key| GUARDS.iter().any(|guard| key.name.contains(guard))) {
            let is_safe = why_unserved(key).is_some() || key.name == READ_WITH_LISTENERS;
            assert!(is_safe, "{} may let everybody in", key.name);
        }
        for (name, off, _) in UNSERVED {
            let key = table::server_key(name).unwrap_or_else(|| panic!("{name} is not declared"));
            assert_eq!(reason_to_refuse(key, &key.default()), None, "{name} is refused as it is by itself");
            assert!(off.iter().all(|off| key.parse(off).is_ok()), "{name} cannot be switched off");
        }
    }
}
