//! Converts the source's ACLs. Performs no I/O.
//!
//! An ACL that Dohle would store but never match is not copied, because it would only seem to be in force.

use std::collections::BTreeSet;

use super::not_copied::NotCopied;
use crate::base::quote::excerpt;
use crate::kafka_wire::messages::describe_acls::{AclDescription, DescribeAclsResource};
use crate::metadata::acls::{Acl, CLUSTER_NAME, Effect, Operation, PatternType, ResourceType};
use crate::metadata::limits::MAX_SECURITY_NAME_BYTES;

/// The number of ALLOW ACLs, and of others, that are listed as not copied.
const MAX_LISTED_ACLS: usize = 100;

/// All ACLs of the source.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct SourceAcls {
    pub copied: BTreeSet<Acl>,
    pub not_copied: Vec<NotCopied>,
}

pub(crate) fn convert_acls(resources: &[DescribeAclsResource]) -> SourceAcls {
    let mut acls = SourceAcls::default();

    // The two kinds are counted separately, so that a long list of ALLOW ACLs cannot hide a DENY.
    let mut allows = 0;
    let mut denies = 0;
    for resource in resources {
        for entry in &resource.acls {
            match convert_acl(resource, entry) {
                Ok(acl) => {
                    acls.copied.insert(acl);
                }
                Err(reason) => {
                    let is_allow = entry.permission_type == Effect::Allow.code();
                    let count: &mut usize = if is_allow { &mut allows } else { &mut denies };
                    *count += 1;
                    if *count <= MAX_LISTED_ACLS {
                        acls.not_copied.push(describe(resource, entry, is_allow, reason));
                    }
                }
            }
        }
    }
    if allows > MAX_LISTED_ACLS || denies > MAX_LISTED_ACLS {
        let unlisted = allows.saturating_sub(MAX_LISTED_ACLS) + denies.saturating_sub(MAX_LISTED_ACLS);
        acls.not_copied.push(NotCopied::note(&format!("{unlisted} more ACLs"), "Dohle cannot enforce them"));
    }
    acls
}

fn convert_acl(resource: &DescribeAclsResource, entry: &AclDescription) -> Result<Acl, &'static str> {
    let resource_type = ResourceType::from_code(resource.resource_type).ok_or("Dohle has no such resource type")?;
    let pattern_type = PatternType::from_code(resource.pattern_type).ok_or("Dohle has no such pattern type")?;
    let operation = Operation::from_code(entry.operation).ok_or("Dohle has no such operation")?;
    let effect = Effect::from_code(entry.permission_type).ok_or("Dohle has no such permission type")?;
    let name = resource.resource_name.as_str();
    let principal = entry.principal.as_str();
    let host = entry.host.as_str();
    if [name, principal, host].iter().any(|text| text.len() > MAX_SECURITY_NAME_BYTES) {
        return Err("one of its names is too long");
    }
    if name.is_empty() || (resource_type == ResourceType::Cluster && name != CLUSTER_NAME) {
        return Err("its resource name is not valid");
    }
    if !principal.starts_with("User:") {
        return Err("Dohle has only principals of the type User");
    }
    if host.contains('/') {
        return Err("Dohle does not match ranges of addresses");
    }
    let (name, principal, host) = (name.into(), principal.into(), host.into());
    Ok(Acl { resource_type, pattern_type, name, principal, host, operation, effect })
}

fn describe(resource: &DescribeAclsResource, entry: &AclDescription, is_allow: bool, reason: &str) -> NotCopied {
    let subject = format!("ACL for {} on {}", excerpt(&entry.principal), excerpt(&resource.resource_name));
    if is_allow {
        return NotCopied::note(&format!("ALLOW {subject}"), reason);
    }
    NotCopied::serious(
        &format!("DENY {subject}"),
        &format!("{reason}, so this cluster may allow what the source denies"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(effect: Effect, principal: &str, host: &str) -> AclDescription {
        AclDescription {
            principal: principal.into(),
            host: host.into(),
            operation: Operation::Read.code(),
            permission_type: effect.code(),
            ..Default::default()
        }
    }

    fn convert(acls: Vec<AclDescription>) -> SourceAcls {
        let resource_type = ResourceType::Topic.code();
        convert_acls(&[DescribeAclsResource { resource_type, resource_name: "t".into(), acls, ..Default::default() }])
    }

    #[test]
    fn only_acls_that_dohle_enforces_are_copied() {
        let acls = convert(vec![
            entry(Effect::Allow, "User:ada", "*"),
            entry(Effect::Allow, "Group:staff", "*"),
            entry(Effect::Deny, "User:eve", "10.0.0.0/8"),
            AclDescription { operation: 99, ..entry(Effect::Deny, "User:bob", "*") },
        ]);
        let copied: Vec<String> = acls.copied.iter().map(Acl::to_string).collect();
        assert_eq!(copied, ["ALLOW User:ada from * to READ TOPIC:LITERAL:t"]);
        let listed: Vec<(&str, bool)> = acls.not_copied.iter().map(|it| (it.name.as_str(), it.is_serious)).collect();
        let expected = [
            ("ALLOW ACL for Group:staff on t", false),
            ("DENY ACL for User:eve on t", true),
            ("DENY ACL for User:bob on t", true),
        ];
        assert_eq!(listed, expected);
    }

    #[test]
    fn many_allows_do_not_hide_a_deny() {
        let mut entries = vec![entry(Effect::Allow, "Group:staff", "*"); MAX_LISTED_ACLS + 5];
        entries.push(entry(Effect::Deny, "Group:guests", "*"));
        let listed = convert(entries).not_copied;
        assert_eq!(listed.len(), MAX_LISTED_ACLS + 2);
        assert_eq!(listed.iter().filter(|it| it.is_serious).count(), 1);
        assert_eq!(listed.last().unwrap().name, "5 more ACLs");
    }
}
