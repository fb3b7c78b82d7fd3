//! Fuzzes the storage and evaluation of ACLs.
//!
//! Each line of the input is an ACL: six bytes that select its other fields, followed by its resource name. Each ACL
//! also serves as a request and as a filter. The indexed lookups must agree with a scan of all ACLs, and the ACLs must
//! survive a round trip through the metadata log. The whole input is also decoded as a chunk of metadata records.

#![no_main]

mod common;

use std::net::IpAddr;

use bytes::Bytes;
use dohle::base::ids::MetadataIndex;
use dohle::metadata::acls::{Acl, AclFilter, Acls, Effect, Operation, PatternFilter, PatternType, ResourceType};
use dohle::metadata::codec::{decode_chunk, encode_chunk};
use dohle::metadata::{Image, MetadataRecord};
use dohle::security::Principal;
use dohle::security::authorizer::Policy;
use libfuzzer_sys::fuzz_target;

const INDEX: MetadataIndex = MetadataIndex(1);
/// The most ACLs in one input. The comparison takes quadratic time.
const MAX_ACLS: usize = 24;
const PRINCIPALS: [&str; 6] = ["User:alice", "User:*", "User:al", "User:alice2", "Group:alice", "User:"];
/// The first three hosts match the client's address.
const HOSTS: [&str; 5] = ["*", "10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2", "localhost"];

fuzz_target!(init: common::write_seeds(seeds), |input: &[u8]| run(input));

fn run(input: &[u8]) {
    if let Ok(records) = decode_chunk(INDEX, Bytes::copy_from_slice(input)) {
        let encoded = encode_chunk(&records);
        let decoded = decode_chunk(INDEX, encoded.clone()).expect("encoded records can be decoded");
        assert_eq!(encode_chunk(&decoded), encoded, "the round trip changed the records");
    }
    let mut all: Vec<Acl> = input.split(|byte| *byte == b'\n').filter_map(parse_acl).take(MAX_ACLS).collect();
    let requests = all.clone();
    // Lines with a `?` in their name are only requests. The controller stores no ACL with an empty name.
    all.retain(|acl| !acl.name.is_empty() && !acl.name.contains('?'));
    all.sort();
    all.dedup();
    let acls = store(&all);
    for request in &requests {
        check_decision(&acls, &all, request);
        check_filters(&acls, &all, request);
    }
}

fn parse_acl(line: &[u8]) -> Option<Acl> {
    fn pick<T: Copy>(values: &[T], selector: u8) -> T {
        values[usize::from(selector) % values.len()]
    }
    let (&[resource_type, pattern_type, principal, host, operation, effect], name) = line.split_first_chunk()?;
    Some(Acl {
        resource_type: pick(ResourceType::VALUES, resource_type),
        pattern_type: pick(PatternType::VALUES, pattern_type),
        name: String::from_utf8_lossy(name).into(),
        principal: pick(&PRINCIPALS, principal).into(),
        host: pick(&HOSTS, host).into(),
        operation: pick(Operation::VALUES, operation),
        effect: pick(Effect::VALUES, effect),
    })
}

/// Encodes, decodes and applies the records that create the ACLs, and returns the result.
fn store(all: &[Acl]) -> Acls {
    let mut image = Image::default();
    let mut apply = |to_record: fn(Acl) -> MetadataRecord| {
        let records: Vec<_> = all.iter().cloned().map(to_record).collect();
        for record in decode_chunk(INDEX, encode_chunk(&records)).expect("encoded ACLs can be decoded") {
            image.apply(INDEX, &record);
        }
        Acls::clone(image.acls())
    };
    let acls = apply(|acl| MetadataRecord::AclCreated { acl });
    assert!(acls.iter().eq(all), "the round trip changed the ACLs");
    assert_eq!(apply(|acl| MetadataRecord::AclDeleted { acl }), Acls::default(), "a deleted ACL left a trace");
    acls
}

fn check_decision(acls: &Acls, all: &[Acl], request: &Acl) {
    let (alice, address) = (Principal::user("alice"), IpAddr::from([10, 0, 0, 1]));
    let (operation, resource_type, name) = (request.operation, request.resource_type, request.name.replace('?', ""));
    let policy = Policy { allow_if_no_acl: request.effect == Effect::Allow, ..Policy::default() };
    let of_type: Vec<&Acl> = all.iter().filter(|acl| acl.resource_type == resource_type).collect();
    let expected = |name: &str| allows(&of_type, operation, name).unwrap_or(policy.allow_if_no_acl);
    let decision = policy.decide(acls, &alice, address, operation, resource_type, &name);
    assert_eq!(decision.is_allowed(), expected(&name), "wrong decision for {request:?}: {decision}");
    let allows_any = policy.allows_any(acls, &alice, address, operation, resource_type);
    assert_eq!(allows_any, expected("hardcode") || allows_some(&of_type, operation), "wrong result for {request:?}");
}

fn is_wildcard(acl: &Acl) -> bool {
    acl.pattern_type == PatternType::Literal && &*acl.name == "*"
}

fn is_prefix_of(acl: &Acl, name: &str) -> bool {
    acl.pattern_type == PatternType::Prefixed && name.starts_with(&*acl.name)
}

/// Returns whether an ACL has this effect on one of the operations, for the client that sends all requests.
fn applies(acl: &Acl, effect: Effect, operations: &[Operation]) -> bool {
    acl.effect == effect
        && (acl.operation == Operation::All || operations.contains(&acl.operation))
        && PRINCIPALS[..2].contains(&&*acl.principal)
        && HOSTS[..3].contains(&&*acl.host)
}

/// Decides by scanning all ACLs of a resource type. Returns `None` if none covers the resource.
fn allows(acls: &[&Acl], operation: Operation, name: &str) -> Option<bool> {
    use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    let sufficient: &[Operation] = match operation {
        Describe => &[Describe, Read, Write, Delete, Alter],
        DescribeConfigs => &[DescribeConfigs, AlterConfigs],
        _ => &[operation],
    };
    let covering = || acls.iter().filter(|acl| is_wildcard(acl) || is_prefix_of(acl, name) || &*acl.name == name);
    covering().next()?;
    let is_denied = covering().any(|acl| applies(acl, Effect::Deny, &[operation]));
    Some(!is_denied && covering().any(|acl| applies(acl, Effect::Allow, sufficient)))
}

/// Returns whether some ALLOW covers a resource that no single DENY takes away.
fn allows_some(acls: &[&Acl], operation: Operation) -> bool {
    let with = |effect| acls.iter().filter(move |acl| applies(acl, effect, &[operation]));
    let overrides = |deny: &Acl, allow: &Acl| {
        let is_same_literal =
            [deny, allow].map(|it| it.pattern_type) == [PatternType::Literal; 2] && deny.name == allow.name;
        is_wildcard(deny) || (!is_wildcard(allow) && (is_same_literal || is_prefix_of(deny, &allow.name)))
    };
    with(Effect::Allow).any(|allow| !with(Effect::Deny).any(|deny| overrides(deny, allow)))
}

fn check_filters(acls: &Acls, all: &[Acl], request: &Acl) {
    let exact = AclFilter::from(request);
    let by_name = AclFilter { principal: None, host: None, operation: None, effect: None, ..exact.clone() };
    for filter in [AclFilter { pattern: PatternFilter::Match, ..by_name.clone() }, by_name, exact] {
        assert!(acls.matching(&filter).eq(all.iter().filter(|acl| filter.matches(acl))), "wrong ACLs for {filter:?}");
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let lines = [
        "\0\0\0\0\x01\x01orders",
        "\0\x01\x01\x01\0\x01or",
        "\0\x01\0\x02\x01\0ordé",
        "\0\x01\0\0\x02\0ordè",
        "\0\0\x01\0\x06\x01*",
        "\x01\0\x02\x03\x09\x01group",
        "\0\0\0\0\x01\x01ordés?",
        "\0\0\0\0\x06\0ord?",
    ];
    let records: Vec<_> =
        lines.iter().map(|line| MetadataRecord::AclCreated { acl: parse_acl(line.as_bytes()).unwrap() }).collect();
    vec![lines.join("\n").into_bytes(), encode_chunk(&records).to_vec()]
}
