//! Tests the ACL rules on examples, and compares the indexed lookups with a scan of all ACLs.

use Effect::{Allow, Deny};
use Operation::{All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};

use super::*;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

/// Builds a topic ACL for Alice. A pattern that ends with `+` is a prefix.
fn acl(effect: Effect, operation: Operation, pattern: &str) -> Acl {
    let (pattern_type, name) =
        pattern.strip_suffix('+').map_or((PatternType::Literal, pattern), |prefix| (PatternType::Prefixed, prefix));
    let (name, principal, host) = (name.into(), "User:alice".into(), "*".into());
    Acl { resource_type: ResourceType::Topic, pattern_type, name, principal, host, operation, effect }
}

fn decide(policy: &Policy, acls: &[Acl], operation: Operation, name: &str) -> Decision {
    let acls = acls.iter().cloned().collect();
    policy.decide(&acls, &Principal::user("alice"), ADDRESS, operation, ResourceType::Topic, name)
}

fn allows(acls: &[Acl], operation: Operation, name: &str) -> bool {
    decide(&Policy::default(), acls, operation, name).is_allowed()
}

#[test]
fn deny_overrides_any_allow_except_for_super_users() {
    for pattern in ["orders", "*", "o+", "orders+"] {
        for principal in ["User:alice", "User:*"] {
            let deny = Acl { principal: principal.into(), ..acl(Deny, Read, pattern) };
            let acls = [acl(Allow, All, "orders"), acl(Allow, Read, "*"), acl(Allow, Read, "or+"), deny.clone()];
            assert_eq!(decide(&Policy::default(), &acls, Read, "orders"), Decision::Acl(deny));
            assert!(allows(&acls, Write, "orders"), "a DENY should affect only its own operation");
            let policy = Policy { super_users: ["User:alice".to_owned()].into(), allow_if_no_acl: false };
            assert_eq!(decide(&policy, &acls, Read, "orders"), Decision::SuperUser);
        }
    }
}

#[test]
fn only_allow_implies_other_operations() {
    for &granted in Operation::VALUES {
        let acls = [acl(Allow, granted, "t")];
        assert_eq!(allows(&acls, Describe, "t"), [All, Read, Write, Delete, Alter, Describe].contains(&granted));
        assert_eq!(allows(&acls, DescribeConfigs, "t"), [All, AlterConfigs, DescribeConfigs].contains(&granted));
        assert_eq!(allows(&acls, Create, "t"), [All, Create].contains(&granted));
        let acls = [acl(Allow, All, "t"), acl(Deny, granted, "t")];
        assert_eq!(allows(&acls, Describe, "t"), ![All, Describe].contains(&granted));
    }
}

#[test]
fn any_acl_on_a_resource_ends_access_for_everyone() {
    let policy = Policy { allow_if_no_acl: true, ..Policy::default() };
    let for_bob = |pattern| [Acl { principal: "User:bob".into(), ..acl(Deny, Write, pattern) }];
    for pattern in ["orders", "*", "ord+"] {
        assert_eq!(decide(&policy, &for_bob(pattern), Read, "orders"), Decision::NotGranted);
    }
    for pattern in ["ord", "orders2", "orders2+", "*+"] {
        assert_eq!(decide(&policy, &for_bob(pattern), Read, "orders"), Decision::NoAclFound);
    }
    let on_group = [Acl { resource_type: ResourceType::Group, ..acl(Allow, All, "*") }];
    assert_eq!(decide(&policy, &on_group, Read, "orders"), Decision::NoAclFound);
    assert_eq!(decide(&Policy::default(), &on_group, Read, "orders"), Decision::NotGranted);
}

#[test]
fn hosts_are_compared_as_addresses() {
    let matches = |host: &str, address: &str| {
        matches_host(&Acl { host: host.into(), ..acl(Allow, Read, "t") }, address.parse().unwrap())
    };
    assert_eq!([matches("10.0.0.1", "10.0.0.1"), matches("10.0.0.1", "::ffff:10.0.0.1")], [true; 2]);
    assert_eq!([matches("0:0:0:0:0:0:0:1", "::1"), matches("*", "::1")], [true; 2]);
    assert_eq!([matches("10.0.0.2", "10.0.0.1"), matches("localhost", "127.0.0.1")], [false; 2]);
    assert!(!allows(&[Acl { host: "10.0.0.2".into(), ..acl(Allow, Read, "t") }], Read, "t"), "the host must match");
}

#[test]
fn allows_any_needs_an_allow_that_no_deny_covers() {
    let allows_any = |acls: &[Acl]| {
        let acls = acls.iter().cloned().collect();
        Policy::default().allows_any(&acls, &Principal::user("alice"), ADDRESS, Write, ResourceType::Topic)
    };
    for (allow, deny, expected) in [
        ("ab", "b", true),
        ("ab", "ab", false),
        ("ab", "a+", false),
        ("ab", "abc+", true),
        ("ab", "*", false),
        ("ab+", "ab", true),
        ("ab+", "ab+", false),
        ("ab+", "abc+", true),
        ("ab+", "*", false),
        ("*", "h+", true),
        ("*", "*", false),
    ] {
        assert_eq!(allows_any(&[acl(Allow, Write, allow), acl(Deny, All, deny)]), expected, "{allow} and {deny}");
    }
    let elsewhere = [
        acl(Allow, Read, "t"),
        Acl { principal: "User:bob".into(), ..acl(Allow, Write, "t") },
        Acl { host: "10.0.0.2".into(), ..acl(Allow, Write, "t") },
        Acl { resource_type: ResourceType::Group, ..acl(Allow, All, "t") },
    ];
    assert!(!allows_any(&elsewhere), "ACLs for other operations, principals, hosts and types should not count");
}

/// Decides whether `operation` is allowed by scanning every ACL. Tests compare the authorizer with this result.
fn allows_by_scan(acls: &Acls, operation: Operation, name: &str) -> bool {
    let covering: Vec<&Acl> =
        acls.iter().filter(|acl| acl.resource_type == ResourceType::Topic && acl.covers(name)).collect();
    let has = |effect| {
        let mut own = covering.iter().filter(|acl| ["User:alice", "User:*"].contains(&&*acl.principal));
        own.any(|acl| acl.effect == effect && matches_operation(acl, operation) && matches_host(acl, ADDRESS))
    };
    covering.is_empty() || (has(Allow) && !has(Deny))
}

#[test]
fn indexed_lookup_agrees_with_a_scan() {
    let mut state = 1_u64;
    let mut below = move |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    };
    let name = |below: &mut dyn FnMut(usize) -> usize| -> String {
        (0..=below(4)).map(|_| ['a', 'b', 'é', 'è', '*'][below(5)]).collect()
    };
    let (policy, mut allowed) = (Policy { allow_if_no_acl: true, ..Policy::default() }, 0);
    for round in 0..500 {
        let acls = (0..round % 80).map(|_| Acl {
            resource_type: ResourceType::VALUES[below(4) / 3],
            pattern_type: PatternType::VALUES[below(2)],
            name: name(&mut below).into(),
            principal: ["User:alice", "User:al", "User:alice2", "User:*"][below(4)].into(),
            host: ["*", "10.0.0.1", "10.0.0.2"][below(3)].into(),
            operation: [All, Read, Describe][below(3)],
            effect: [Deny, Allow, Allow][below(3)],
        });
        let acls: Acls = acls.collect();
        for _ in 0..40 {
            let (name, operation) = (name(&mut below), [Read, Describe][below(2)]);
            let found = policy.decide(&acls, &Principal::user("alice"), ADDRESS, operation, ResourceType::Topic, &name);
            assert_eq!(found.is_allowed(), allows_by_scan(&acls, operation, &name), "{operation} {name} {acls:?}");
            allowed += usize::from(matches!(found, Decision::Acl(_)) && found.is_allowed());
        }
    }
    assert!(allowed > 1_000, "only {allowed} accesses were allowed by an ACL");
}
