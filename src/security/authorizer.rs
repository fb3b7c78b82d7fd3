//! Evaluates ACLs with the rules of Kafka's `StandardAuthorizer`.
//!
//! 1. A super user may do everything.
//! 2. Otherwise, a matching DENY rejects the access, however specific an ALLOW is.
//! 3. Otherwise, a matching ALLOW permits it.
//! 4. Otherwise, it is rejected, unless `allow.everyone.if.no.acl.found` is set and no ACL of any principal covers the
//!    resource.
//!
//! [`Acls`] is sorted by resource pattern and then by principal. A decision therefore takes a few tree lookups for each
//! pattern that covers the resource, and visits only the ACLs of the client's own principal and of `User:*`.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use super::Principal;
use crate::base::mutants::Mutant;
use crate::config::{ResolvedConfig, key};
use crate::metadata::acls::{Acl, Acls, Effect, Operation, PatternType, ResourceType, WILDCARD, WILDCARD_PRINCIPAL};

/// The broker settings that affect authorization in addition to the ACLs.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Policy {
    /// The principals that may do everything, in the form `User:NAME` (`super.users`).
    pub super_users: BTreeSet<String>,
    /// Whether everyone may access a resource that no ACL covers (`allow.everyone.if.no.acl.found`).
    pub allow_if_no_acl: bool,
}

/// The rule that allowed or denied an access. `Display` explains it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Allowed, because the node does not authorize its clients.
    NoAuthorizer,
    /// Allowed, because the principal is a super user.
    SuperUser,
    /// Allowed or denied by this ACL, depending on its effect.
    Acl(Acl),
    /// Allowed, because no ACL covers the resource and `allow.everyone.if.no.acl.found` is set.
    NoAclFound,
    /// Denied, because no ACL allows the access.
    NotGranted,
}

impl Decision {
    pub fn is_allowed(&self) -> bool {
        match self {
            Self::NoAuthorizer | Self::SuperUser | Self::NoAclFound => true,
            Self::Acl(acl) => acl.effect == Effect::Allow,
            Self::NotGranted => false,
        }
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoAuthorizer => f.write_str("no authorizer is enabled"),
            Self::SuperUser => f.write_str("the principal is a super user"),
            Self::Acl(acl) => write!(f, "an ACL matches: {acl}"),
            Self::NoAclFound => f.write_str("no ACL covers the resource, and allow.everyone.if.no.acl.found is true"),
            Self::NotGranted => f.write_str("no ACL allows it"),
        }
    }
}

impl Policy {
    pub fn new(settings: &ResolvedConfig) -> Self {
        let entries = settings.text(key!("super.users")).split(';').map(str::trim);
        Self {
            super_users: entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect(),
            allow_if_no_acl: settings.boolean(key!("allow.everyone.if.no.acl.found")),
        }
    }

    /// Decides whether `principal`, connected from `address`, may perform `operation` on the resource called `name`.
    pub fn decide(
        &self,
        acls: &Acls,
        principal: &Principal,
        address: IpAddr,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> Decision {
        if self.super_users.contains(principal.as_str()) {
            return Decision::SuperUser;
        }

        // A matching ALLOW cannot end the search, because a DENY on any other covering pattern overrides it.
        let patterns = covering_patterns(acls, resource_type, name);
        let mut allowed_by = None;
        for pattern in &patterns {
            let own = [principal.as_str(), WILDCARD_PRINCIPAL].into_iter().flat_map(|it| acls_of(acls, pattern, it));
            for acl in own.filter(|acl| matches_operation(acl, operation) && matches_host(acl, address)) {
                match acl.effect {
                    Effect::Deny if Mutant::DenyIgnored.is_enabled() => {}
                    Effect::Deny => return Decision::Acl(acl.clone()),
                    Effect::Allow => allowed_by = allowed_by.or(Some(acl)),
                }
            }
        }

        // `patterns` covers the ACLs of all principals. A single ACL for another user therefore ends the default access
        // to a resource, as in Kafka.
        match allowed_by {
            Some(acl) => Decision::Acl(acl.clone()),
            None if patterns.is_empty() && self.allow_if_no_acl => Decision::NoAclFound,
            None => Decision::NotGranted,
        }
    }

    /// Returns whether the principal may perform `operation` on at least one resource of a type, whether or not that
    /// resource exists. This is Kafka's `authorizeByResourceType` (KIP-679). It visits all ACLs of the type.
    pub fn allows_any(
        &self,
        acls: &Acls,
        principal: &Principal,
        address: IpAddr,
        operation: Operation,
        resource_type: ResourceType,
    ) -> bool {
        /// An arbitrary resource name that is checked first, as in Kafka. This check handles super users and
        /// `allow.everyone.if.no.acl.found`.
        const SAMPLE_NAME: &str = "hardcode";
        if self.decide(acls, principal, address, operation, resource_type, SAMPLE_NAME).is_allowed() {
            return true;
        }

        // The principal may still have access to resources with other names. That is so if it has an ALLOW that no DENY
        // cancels completely.
        let of_type = acls.range_from(&lower_bound(resource_type, PatternType::Literal, ""));
        let own = of_type.take_while(|acl| acl.resource_type == resource_type).filter(|acl| {
            [operation, Operation::All].contains(&acl.operation)
                && [principal.as_str(), WILDCARD_PRINCIPAL].contains(&&*acl.principal)
                && matches_host(acl, address)
        });
        let (allows, denies): (Vec<&Acl>, Vec<&Acl>) = own.partition(|acl| acl.effect == Effect::Allow);
        let denies: Acls = denies.into_iter().cloned().collect();
        allows.into_iter().any(|allow| !is_overridden(allow, &denies))
    }
}

/// Returns whether one of `denies` covers every resource that `allow` covers.
fn is_overridden(allow: &Acl, denies: &Acls) -> bool {
    let is_wildcard = |acl: &Acl| acl.pattern_type == PatternType::Literal && &*acl.name == WILDCARD;

    // A DENY of one name cannot cancel a prefix, which covers further names. No prefix can cancel the wildcard.
    covering_patterns(denies, allow.resource_type, &allow.name).into_iter().any(|deny| match deny.pattern_type {
        PatternType::Literal => is_wildcard(deny) || allow.pattern_type == PatternType::Literal,
        PatternType::Prefixed => !is_wildcard(allow),
    })
}

/// Finds the resource patterns (literal, wildcard or prefix) that match the resource called `name`. Returns one ACL for
/// each such pattern.
fn covering_patterns<'a>(acls: &'a Acls, resource_type: ResourceType, name: &str) -> Vec<&'a Acl> {
    let seek = |pattern_type, name| {
        let next = acls.range_from(&lower_bound(resource_type, pattern_type, name)).next();
        next.filter(|acl| acl.resource_type == resource_type && acl.pattern_type == pattern_type)
    };
    let literal = |name| seek(PatternType::Literal, name).filter(|acl| &*acl.name == name);
    let mut patterns: Vec<&Acl> = [name, WILDCARD].into_iter().filter_map(literal).collect();
    // Each lookup finds the first pattern that is not less than a prefix of the name. No other pattern can be a prefix
    // of the part that the two have in common, so the next lookup starts one character after that part.
    let mut prefix = "";
    while let Some(acl) = seek(PatternType::Prefixed, prefix).filter(|acl| acl.name.starts_with(prefix)) {
        let common = name.chars().zip(acl.name.chars()).take_while(|(ours, theirs)| ours == theirs);
        let common: usize = common.map(|(ours, _)| ours.len_utf8()).sum();
        if common == acl.name.len() {
            patterns.push(acl);
        }
        let Some(next) = name[common..].chars().next() else { break };
        prefix = &name[..common + next.len_utf8()];
    }
    patterns
}

/// Returns the ACLs of one principal that have the same resource pattern as `pattern`.
fn acls_of<'a>(acls: &'a Acls, pattern: &Acl, principal: &str) -> impl Iterator<Item = &'a Acl> + use<'a> {
    let first = Acl { principal: principal.into(), ..lower_bound(pattern.resource_type, pattern.pattern_type, "") };
    let first = Acl { name: Arc::clone(&pattern.name), ..first };
    acls.range_from(&first).take_while(move |acl| {
        (acl.resource_type, acl.pattern_type, &acl.name, &acl.principal)
            == (first.resource_type, first.pattern_type, &first.name, &first.principal)
    })
}

/// Returns a dummy ACL from which to start a range scan of the sorted ACLs. It sorts before every ACL with the given
/// resource pattern, and after the ACLs of all earlier patterns.
fn lower_bound(resource_type: ResourceType, pattern_type: PatternType, name: &str) -> Acl {
    let name = if name.is_empty() { Arc::default() } else { name.into() };
    let principal = Arc::default();
    let host = Arc::default();
    Acl { resource_type, pattern_type, name, principal, host, operation: Operation::All, effect: Effect::Deny }
}

/// Returns whether the ACL applies to `operation`. Only an ALLOW implies other operations: a client that must not read
/// a topic can still be allowed to describe it.
fn matches_operation(acl: &Acl, operation: Operation) -> bool {
    use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    let is_implied = matches!(
        (acl.operation, operation),
        (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
    );
    acl.operation == All || acl.operation == operation || (is_implied && acl.effect == Effect::Allow)
}

/// Compares hosts as addresses, so that the different spellings of an IPv6 address are equal.
fn matches_host(acl: &Acl, address: IpAddr) -> bool {
    &*acl.host == WILDCARD || acl.host.parse::<IpAddr>().is_ok_and(|host| host.to_canonical() == address.to_canonical())
}

#[cfg(test)]
mod tests;
