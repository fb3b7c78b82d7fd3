//! Tests the modes of the authorizer, and the limits on what it logs and lists.

use super::denials::{DENIAL_LOG_INTERVAL, MAX_LOGGED_DENIALS, MAX_MISSING_ACCESS_BYTES, MAX_MISSING_ACCESSES};
use super::*;
use crate::base::ids::MetadataIndex;
use crate::metadata::MetadataRecord;
use crate::metadata::acls::PatternType;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

fn authorizer(is_configured: bool, stage: SecurityStage) -> NodeAuthorizer {
    NodeAuthorizer::with_policy(is_configured, Policy::default(), watch::channel(stage).1)
}

fn read(name: &str) -> Access {
    let (resource_type, operation) = (ResourceType::Topic, Operation::Read);
    Access { principal: Principal::user("alice"), resource_type, name: name.to_owned(), operation }
}

fn allow(operation: Operation, resource_type: ResourceType, name: &str) -> Acl {
    let (name, principal, host) = (name.into(), "User:alice".into(), "*".into());
    Acl { resource_type, pattern_type: PatternType::Literal, name, principal, host, operation, effect: Effect::Allow }
}

#[test]
fn stage_and_settings_decide_what_is_enforced() {
    use SecurityStage::{Audit, ClientTlsRequired, Locked, Open, PeerTlsRequired};
    let (image, read, topic) = (Image::default(), Operation::Read, ResourceType::Topic);
    for (is_configured, stage, expected) in [
        (false, Open, [true, true, true]),
        (false, PeerTlsRequired, [true, true, true]),
        (false, Audit, [true, false, true]),
        (false, ClientTlsRequired, [true, false, true]),
        (false, Locked, [false, false, true]),
        (true, Open, [false, false, false]),
        (true, Audit, [false, false, true]),
    ] {
        let (authorizer, alice) = (authorizer(is_configured, stage), Principal::user("alice"));
        let found = [
            !authorizer.is_enforced(),
            authorizer.authorize_strictly(&image, &alice, ADDRESS, read, topic, "t"),
            authorizer.authorize_strictly(&image, &Principal::user(ADMIN_USER), ADDRESS, read, topic, "t"),
        ];
        assert_eq!(found, expected, "{is_configured} {stage:?}");
    }
}

#[test]
fn missing_accesses_are_listed_until_they_are_granted() {
    let (authorizer, mut image) = (authorizer(false, SecurityStage::Audit), Image::default());
    for name in ["b", "a", "b"] {
        let alice = Principal::user("alice");
        authorizer.authorize_strictly(&image, &alice, ADDRESS, Operation::Read, ResourceType::Topic, name);
    }
    let missing = |name, count| MissingAccess { access: read(name), address: ADDRESS, count };
    assert_eq!(authorizer.missing(), [missing("a", 1), missing("b", 2)]);
    image
        .apply(MetadataIndex(1), &MetadataRecord::AclCreated { acl: allow(Operation::Read, ResourceType::Topic, "a") });
    authorizer.forget_granted(&image);
    assert_eq!(authorizer.missing(), [missing("b", 2)]);
}

#[test]
fn list_is_bounded_and_counts_are_exact() {
    let (mut denials, now) = (Denials::default(), Instant::now());
    denials.record(&read(&"x".repeat(MAX_MISSING_ACCESS_BYTES)), ADDRESS, true, now);
    assert_eq!((denials.missing().len(), denials.unlisted()), (0, 1));
    for number in 0..MAX_MISSING_ACCESSES + 5 {
        denials.record(&read(&number.to_string()), ADDRESS, true, now);
    }
    let share = MAX_MISSING_ACCESSES * 9 / 10;
    assert_eq!((denials.missing().len(), denials.unlisted()), (share, (MAX_MISSING_ACCESSES - share) as u64 + 6));
    assert_eq!(denials.counts().into_values().sum::<u64>(), MAX_MISSING_ACCESSES as u64 + 6);

    let other = Access { principal: Principal::user("eve"), ..read("payroll") };
    assert!(denials.record(&other, ADDRESS, true, now).is_some(), "another principal's denial should be logged");
    assert!(denials.missing().iter().any(|missing| missing.access == other));
}

#[test]
fn log_rate_is_limited_per_access_and_in_total() {
    let (mut denials, now) = (Denials::default(), Instant::now());
    let mut record = |name: &str, at| denials.record(&read(name), ADDRESS, true, at);
    assert_eq!([record("a", now), record("a", now), record("b", now)], [Some(0), None, Some(1)]);
    let logged = (0..2 * MAX_LOGGED_DENIALS).filter_map(|number| record(&number.to_string(), now)).count();
    assert_eq!(logged, MAX_LOGGED_DENIALS * 9 / 10 - 2);
    assert_eq!(record("a", now + DENIAL_LOG_INTERVAL), Some((2 * MAX_LOGGED_DENIALS - logged) as u64));
}

#[test]
fn detects_that_nobody_can_manage_acls() {
    let on_cluster = |operation| Acls::from_iter([allow(operation, ResourceType::Cluster, CLUSTER_NAME)]);
    let (none, open) = (Policy::default(), Policy { allow_if_no_acl: true, ..Policy::default() });
    let root = Policy { super_users: ["User:root".to_owned()].into(), ..Policy::default() };
    let acls = [Acls::default(), on_cluster(Operation::Describe), on_cluster(Operation::Alter)];
    let found = [&none, &open, &root].map(|policy| acls.each_ref().map(|acls| has_administrator(policy, acls)));
    assert_eq!(found, [[false, false, true], [true, false, true], [true; 3]]);
}
