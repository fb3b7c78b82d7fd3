//! Converts the source's ACLs. Performs no I/O.
//!
//! An ACL that Dohle cannot enforce is replaced by one that gives no user more access than the source does. A DENY is
//! widened, because the grants that it restricts are copied. An ALLOW is kept for no user, because a resource without
//! any ACL is open to all under `allow.everyone.if.no.acl.found`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::not_copied::NotCopied;
use crate::base::quote::excerpt;
use crate::kafka_wire::messages::describe_acls::{AclDescription, DescribeAclsResource};
use crate::metadata::acls::{
    Acl, CLUSTER_NAME, Effect, Operation, PatternType, ResourceType, WILDCARD, WILDCARD_PRINCIPAL,
};
use crate::metadata::limits::MAX_SECURITY_NAME_BYTES;

/// The number of ALLOW ACLs, and of others, that are listed as not copied.
const MAX_LISTED_ACLS: usize = 100;

/// A principal that no client has.
const UNMATCHED_PRINCIPAL: &str = "Unsupported:none";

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
            let (acl, problem) = convert_acl(resource, entry);
            if let Some(problem) = problem {
                let is_allow = entry.permission_type == Effect::Allow.code();
                let count: &mut usize = if is_allow { &mut allows } else { &mut denies };
                *count += 1;
                if *count <= MAX_LISTED_ACLS {
                    acls.not_copied.push(describe(resource, entry, acl.as_ref(), problem));
                }
            }
            acls.copied.extend(acl);
        }
    }
    if allows > MAX_LISTED_ACLS || denies > MAX_LISTED_ACLS {
        let unlisted = allows.saturating_sub(MAX_LISTED_ACLS) + denies.saturating_sub(MAX_LISTED_ACLS);
        acls.not_copied.push(NotCopied::note(&format!("{unlisted} more ACLs"), "Dohle cannot enforce them"));
    }
    acls
}

/// Returns the ACL to store, and the reason if it is not the source's.
fn convert_acl(resource: &DescribeAclsResource, entry: &AclDescription) -> (Option<Acl>, Option<&'static str>) {
    // Nothing here has such a type, so there is nothing to protect.
    let Some(resource_type) = ResourceType::from_code(resource.resource_type) else {
        return (None, Some("Dohle has no such resource type"));
    };
    let is_cluster = resource_type == ResourceType::Cluster;
    let fits = |text: &str| (1..=MAX_SECURITY_NAME_BYTES).contains(&text.len());

    // Each of these is `None` if Dohle cannot match it.
    let name =
        Some(resource.resource_name.as_str()).filter(|name| fits(name) && (!is_cluster || *name == CLUSTER_NAME));
    let pattern = PatternType::from_code(resource.pattern_type).zip(name);
    let principal = Some(entry.principal.as_str()).filter(|it| fits(it) && it.starts_with("User:"));
    let host = Some(entry.host.as_str()).filter(|host| *host == WILDCARD || host.parse::<IpAddr>().is_ok());
    let operation = Operation::from_code(entry.operation);
    let effect = Effect::from_code(entry.permission_type);
    let problems = [
        (pattern.is_none(), "Dohle cannot match its resource"),
        (principal.is_none(), "Dohle matches only principals of the type User"),
        (host.is_none(), "Dohle matches only single IP addresses"),
        (operation.is_none(), "Dohle has no such operation"),
        (effect.is_none(), "Dohle has no such permission type"),
    ];
    let problem = problems.into_iter().find(|(applies, _)| *applies).map(|(_, problem)| problem);

    let is_inexact_allow = effect == Some(Effect::Allow) && problem.is_some();
    if is_inexact_allow && pattern.is_none() {
        return (None, problem);
    }
    let everything = (PatternType::Literal, if is_cluster { CLUSTER_NAME } else { WILDCARD });
    let (pattern_type, name) = pattern.unwrap_or(everything);
    let principal = if is_inexact_allow { UNMATCHED_PRINCIPAL } else { principal.unwrap_or(WILDCARD_PRINCIPAL) };
    let acl = Acl {
        resource_type,
        pattern_type,
        name: name.into(),
        principal: principal.into(),
        host: host.unwrap_or(WILDCARD).into(),
        operation: operation.unwrap_or(Operation::All),
        effect: effect.unwrap_or(Effect::Deny),
    };
    (Some(acl), problem)
}

fn describe(resource: &DescribeAclsResource, entry: &AclDescription, stored: Option<&Acl>, problem: &str) -> NotCopied {
    let subject = format!("ACL for {} on {}", excerpt(&entry.principal), excerpt(&resource.resource_name));
    match stored {
        Some(acl) if acl.effect == Effect::Deny => {
            NotCopied::serious(&format!("DENY {subject}"), &format!("{problem}, so a stricter one replaces it: {acl}"))
        }
        Some(_) => NotCopied::note(&format!("ALLOW {subject}"), problem),
        None => NotCopied::note(&subject, problem),
    }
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
    fn an_acl_that_dohle_cannot_enforce_is_replaced_by_a_stricter_one() {
        let acls = convert(vec![
            entry(Effect::Allow, "User:ada", "*"),
            entry(Effect::Allow, "Group:staff", "*"),
            entry(Effect::Deny, "User:eve", "10.0.0.0/8"),
            entry(Effect::Deny, "Group:guests", "::1"),
            AclDescription { operation: 99, ..entry(Effect::Deny, "User:bob", "*") },
        ]);
        let copied: Vec<String> = acls.copied.iter().map(Acl::to_string).collect();
        let expected = [
            "ALLOW Unsupported:none from * to READ TOPIC:LITERAL:t",
            "DENY User:* from ::1 to READ TOPIC:LITERAL:t",
            "ALLOW User:ada from * to READ TOPIC:LITERAL:t",
            "DENY User:bob from * to ALL TOPIC:LITERAL:t",
            "DENY User:eve from * to READ TOPIC:LITERAL:t",
        ];
        assert_eq!(copied, expected);
        let listed: Vec<(&str, bool)> = acls.not_copied.iter().map(|it| (it.name.as_str(), it.is_serious)).collect();
        let expected = [
            ("ALLOW ACL for Group:staff on t", false),
            ("DENY ACL for User:eve on t", true),
            ("DENY ACL for Group:guests on t", true),
            ("DENY ACL for User:bob on t", true),
        ];
        assert_eq!(listed, expected);
    }

    #[test]
    fn an_unknown_pattern_denies_everything_and_allows_nothing() {
        let resource = DescribeAclsResource {
            resource_type: ResourceType::Topic.code(),
            resource_name: "t.*".into(),
            pattern_type: 99,
            acls: vec![entry(Effect::Allow, "User:ada", "*"), entry(Effect::Deny, "User:eve", "*")],
            ..Default::default()
        };
        let copied: Vec<String> = convert_acls(&[resource]).copied.iter().map(Acl::to_string).collect();
        assert_eq!(copied, ["DENY User:eve from * to READ TOPIC:LITERAL:*"]);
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
