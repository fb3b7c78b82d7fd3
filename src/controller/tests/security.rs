//! The script commands for ACLs, users, quotas and the security stage, and tests of their limits.
//!
//! ```text
//! acls ALLOW,User:ada,*,READ,TOPIC,LITERAL,orders ...   (effect, principal, host, operation, type, pattern, name)
//! delete-acls TOPIC,MATCH,orders,User:ada ...           (type, pattern, name, principal; `-` matches everything)
//! user NAME 256=PASSWORD/ITERATIONS 512=-               (`-` deletes the credential)
//! quota user=NAME client-id=<default> KIND=VALUE KIND=- (`-` removes the quota)
//! stage NAME 256=PASSWORD/ITERATIONS
//! ```

use super::script::Args;
use super::world::World;
use crate::base::ids::NodeId;
use crate::controller::acls::{MAX_ACL_COMPARISONS, MAX_ACLS};
use crate::controller::*;
use crate::metadata::acls::{Acl, AclFilter, Effect, Operation, PatternFilter, PatternType, ResourceType};
use crate::metadata::configs::{ConfigName, ConfigScope, ConfigValue, DEAD_LETTER_COPIER, DEAD_LETTER_WRITER};
use crate::metadata::limits::{MAX_SECURITY_CHANGES, MAX_SECURITY_NAME_BYTES};
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaValue};
use crate::metadata::security::SecurityStage;
use crate::metadata::users::{ScramCredential, ScramMechanism};
use crate::metadata::{Image, MetadataRecord};

pub(super) fn command(verb: &str, args: &Args<'_>) -> Option<Command> {
    Some(match verb {
        "acls" => Command::CreateAcls(CreateAcls { acls: args.plain.iter().map(|text| acl(text)).collect() }),
        "delete-acls" => Command::DeleteAcls(DeleteAcls { filters: args.plain.iter().map(|it| filter(it)).collect() }),
        "user" => {
            let user = UserAlteration { name: name(args.plain[0]), credentials: credentials(args) };
            Command::AlterUsers(AlterUsers { users: vec![user] })
        }
        "quota" => {
            let part = |key| args.named.get(key).map(|it| QuotaName::new((*it != "<default>").then_some(&name(it))));
            let entity = QuotaEntity {
                user: part(QuotaEntity::USER),
                client_id: part(QuotaEntity::CLIENT_ID),
                ip: part(QuotaEntity::IP),
            };
            let value = |key: &str, text: &str| Some((QuotaKind::from_name(key)?, text.parse().ok().map(QuotaValue)));
            let values = args.named.iter().filter_map(|(key, text)| value(key, text)).collect();
            let entities = vec![QuotaAlteration { entity, values }];
            Command::AlterQuotas(AlterQuotas { entities }).dry_run_if(args.plain.contains(&"validate-only"))
        }
        "stage" => Command::SetSecurityStage(SetSecurityStage {
            stage: SecurityStage::from_name(args.plain[0])?,
            admin_credentials: credentials(args).into_iter().map(|(mechanism, it)| (mechanism, it.unwrap())).collect(),
        }),
        _ => return None,
    })
}

/// Expands `""` to an empty name, and `LONG` to one that exceeds the limit.
fn name(text: &str) -> String {
    text.trim_matches('"').replace("LONG", &"x".repeat(MAX_SECURITY_NAME_BYTES + 1))
}

fn parse<T: ToString + Copy>(values: &[T], text: &str) -> Option<T> {
    values.iter().copied().find(|value| value.to_string() == text)
}

pub(crate) fn acl(text: &str) -> Acl {
    let fields: Vec<&str> = text.split(',').collect();
    Acl {
        effect: parse(Effect::VALUES, fields[0]).unwrap(),
        principal: name(fields[1]).into(),
        host: name(fields[2]).into(),
        operation: parse(Operation::VALUES, fields[3]).unwrap(),
        resource_type: parse(ResourceType::VALUES, fields[4]).unwrap(),
        pattern_type: parse(PatternType::VALUES, fields[5]).unwrap(),
        name: name(fields[6]).into(),
    }
}

fn filter(text: &str) -> AclFilter {
    let fields: Vec<&str> = text.split(',').collect();
    let optional = |text: &str| (text != "-").then(|| text.to_owned());
    let inexact = if fields[1] == "MATCH" { PatternFilter::Match } else { PatternFilter::Any };
    AclFilter {
        resource_type: parse(ResourceType::VALUES, fields[0]),
        pattern: parse(PatternType::VALUES, fields[1]).map_or(inexact, PatternFilter::Exact),
        name: optional(fields[2]),
        principal: optional(fields[3]),
        ..AclFilter::default()
    }
}

/// Returns a credential whose salt stands for the password.
pub(crate) fn credential(mechanism: ScramMechanism, password: &str, iterations: u32) -> ScramCredential {
    let key = |byte| vec![byte; mechanism.key_bytes()];
    ScramCredential { salt: name(password).into(), iterations, stored_key: key(1), server_key: key(2) }
}

fn credentials(args: &Args<'_>) -> Vec<(ScramMechanism, Option<ScramCredential>)> {
    let credentials = args.named.iter().map(|(bits, text)| {
        let mechanism = parse(ScramMechanism::VALUES, &format!("SCRAM-SHA-{bits}")).unwrap();
        let fields = text.split_once('/');
        (mechanism, fields.map(|(password, iterations)| credential(mechanism, password, iterations.parse().unwrap())))
    });
    credentials.collect()
}

pub(super) fn format_record(record: &MetadataRecord) -> String {
    match record {
        MetadataRecord::AclCreated { acl } => format!("AclCreated {acl}"),
        MetadataRecord::AclDeleted { acl } => format!("AclDeleted {acl}"),
        MetadataRecord::CredentialChanged { user, mechanism, credential } => {
            let describe = |it: &ScramCredential| format!("{}/{}", String::from_utf8_lossy(&it.salt), it.iterations);
            format!("CredentialChanged {user} {mechanism}={}", credential.as_ref().map_or("-".to_owned(), describe))
        }
        MetadataRecord::QuotaChanged { entity, kind, value } => {
            format!("QuotaChanged {entity} {kind}={}", value.map_or("-".to_owned(), |value| value.0.to_string()))
        }
        MetadataRecord::SecurityStageSet { stage } => format!("SecurityStageSet {stage}"),
        other => panic!("{other:?} is not a security record"),
    }
}

fn numbered_acl(number: usize) -> Acl {
    acl(&format!("ALLOW,User:ada,*,READ,TOPIC,LITERAL,topic-{number}"))
}

/// Returns a world that has `count` ACLs. They bypass the controller, whose test harness checks every step.
fn world_with_acls(count: usize) -> World {
    let mut world = World::with_nodes(1);
    (0..count).for_each(|it| world.image.apply(world.index, &MetadataRecord::AclCreated { acl: numbered_acl(it) }));
    world
}

fn rejection(world: &mut World, command: Command) -> String {
    let (records, reply) = world.run(&command);
    assert!(records.is_empty(), "a rejected command should change nothing");
    reply.unwrap_err().to_string()
}

#[test]
fn acl_requests_are_bounded() {
    let mut world = world_with_acls(MAX_ACLS - 1);
    let create =
        |range: std::ops::Range<_>| Command::CreateAcls(CreateAcls { acls: range.map(numbered_acl).collect() });
    assert!(rejection(&mut world, create(0..MAX_SECURITY_CHANGES + 1)).contains("has 10001 changes"));
    assert!(rejection(&mut world, create(MAX_ACLS..MAX_ACLS + 2)).contains("limit of 100000 ACLs"));

    let delete = |filters| Command::DeleteAcls(DeleteAcls { filters });
    assert!(rejection(&mut world, delete(vec![AclFilter::default()])).contains("Cannot remove more than 10000"));
    let count = MAX_ACL_COMPARISONS / MAX_ACLS + 1;
    assert!(rejection(&mut world, delete(vec![filter("GROUP,-,-,-"); count])).contains("too many filters"));
    let exact = (0..count).map(|number| AclFilter::from(&numbered_acl(number))).collect();
    assert_eq!(world.run(&delete(exact)).0.len(), count, "exact filters should not scan all ACLs");
}

#[test]
fn command_is_rejected_if_acls_or_stage_changed_after_its_authorization() {
    let world = world_with_acls(2);
    let version = Some(world.image.acl_version());
    let check_after = |record: MetadataRecord| {
        let mut image: Image = world.image.clone();
        image.apply(world.index, &record);
        assert_eq!(check_acl_version(&image, None), Ok(()), "a command without a version should always pass");
        check_acl_version(&image, version).map_err(|rejection| rejection.code)
    };
    assert_eq!(check_after(MetadataRecord::NodeDraining { node: NodeId(1), draining: true }), Ok(()));
    for record in [
        MetadataRecord::AclDeleted { acl: numbered_acl(0) },
        MetadataRecord::AclCreated { acl: acl("DENY,User:ada,*,READ,TOPIC,LITERAL,topic-0") },
        MetadataRecord::SecurityStageSet { stage: SecurityStage::Locked },
    ] {
        assert_eq!(check_after(record), Err(RejectionCode::StaleAcls));
    }
}

#[test]
fn credential_with_keys_of_the_wrong_length_is_rejected() {
    let credentials = vec![(ScramMechanism::Sha512, Some(credential(ScramMechanism::Sha256, "secret", 4096)))];
    let command = Command::AlterUsers(AlterUsers { users: vec![UserAlteration { name: "ada".into(), credentials }] });
    let (records, reply) = world_with_acls(0).run(&command);
    assert!(records.is_empty() && format!("{reply:?}").contains("must have 64 bytes"), "{reply:?}");
}

#[test]
fn record_of_a_client_cannot_claim_a_stage_that_the_cluster_has_not_reached() {
    let is_stored = |world: &mut World, key: &str, stage: &str| {
        let operations = vec![(key.to_owned(), ConfigOperation::Set(format!("{stage} operator ::1 \"admin\"")))];
        let command = Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Group("workers".to_owned()), operations));
        !world.run(&command).0.is_empty()
    };
    for key in [DEAD_LETTER_WRITER, DEAD_LETTER_COPIER] {
        let mut world = world_with_acls(0);
        for stage in ["peer-tls-required", "audit", "locked", " locked", "unknown"] {
            assert!(!is_stored(&mut world, key, stage), "{key} at {stage:?}");
        }
        assert!(is_stored(&mut world, key, "open"));

        let request = SetSecurityStage { stage: SecurityStage::PeerTlsRequired, admin_credentials: Vec::new() };
        world.run_ok(Command::SetSecurityStage(request));
        assert!(!is_stored(&mut world, key, "audit"));
        assert!(is_stored(&mut world, key, "peer-tls-required"));
        assert!(is_stored(&mut world, key, "open"), "a broker may lag behind the metadata");
    }
}

#[test]
fn a_cluster_with_a_forged_record_of_a_client_cannot_be_secured() {
    let mut world = world_with_acls(0);
    let forged = MetadataRecord::ConfigSet {
        scope: ConfigScope::Group("workers".into()),
        key: ConfigName::new(DEAD_LETTER_WRITER).unwrap(),
        value: ConfigValue::new("locked operator ::1 \"admin\"").unwrap(),
    };
    world.index.0 += 1;
    world.image.apply(world.index, &forged);

    let admin_credentials = vec![(ScramMechanism::Sha256, credential(ScramMechanism::Sha256, "secret", 4096))];
    let request = SetSecurityStage { stage: SecurityStage::Locked, admin_credentials };
    let (records, reply) = world.run(&Command::SetSecurityStage(request));
    assert!(records.is_empty() && format!("{reply:?}").contains("group workers"), "{reply:?}");
}
