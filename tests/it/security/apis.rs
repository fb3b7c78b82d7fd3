//! The Kafka APIs for ACLs, SCRAM users and client quotas, on real nodes. All clients are anonymous.

use dohle::kafka_wire::messages::alter_client_quotas::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use dohle::kafka_wire::messages::create_acls::{AclCreation, CreateAclsRequest};
use dohle::kafka_wire::messages::create_topics::CreateTopicsRequest;
use dohle::kafka_wire::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use dohle::kafka_wire::messages::describe_acls::DescribeAclsRequest;
use dohle::kafka_wire::messages::describe_client_quotas::{ComponentData, DescribeClientQuotasRequest};
use dohle::kafka_wire::messages::describe_user_scram_credentials::DescribeUserScramCredentialsRequest;
use dohle::kafka_wire::{ErrorCode, Text};
use dohle::metadata::acls::{CLUSTER_NAME, Effect, Operation, PatternType, ResourceType};

use crate::cluster::Cluster;
use crate::health::{dohle, json};
use crate::kafka_api::{WireClient, topic};
use crate::process::poll_until;

/// With these settings, a client may do everything until it creates ACLs that restrict it.
const AUTHORIZER: [&str; 2] = [
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found=true",
];
/// The filter codes that match every value, and every pattern that covers a name.
const ANY: i8 = 1;
const MATCH: i8 = 2;
const OK: ErrorCode = ErrorCode::None;

fn connect(cluster: &Cluster, node: usize) -> WireClient {
    WireClient::connect(cluster.kafka(node))
}

fn allow(operation: Operation, resource_type: ResourceType, name: &str) -> AclCreation {
    AclCreation {
        resource_type: resource_type.code(),
        resource_name: name.into(),
        principal: "User:ANONYMOUS".into(),
        host: "*".into(),
        operation: operation.code(),
        permission_type: Effect::Allow.code(),
        ..Default::default()
    }
}

fn allow_on_cluster(operation: Operation) -> AclCreation {
    allow(operation, ResourceType::Cluster, CLUSTER_NAME)
}

fn create_acls(wire: &mut WireClient, creations: Vec<AclCreation>) -> Vec<ErrorCode> {
    let response = wire.call_latest(&CreateAclsRequest { creations, ..Default::default() });
    response.results.iter().map(|result| result.error_code).collect()
}

fn filter(pattern_type_filter: i8, name: Option<&str>) -> DeleteAclsFilter {
    DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: name.map(Text::from),
        pattern_type_filter,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    }
}

/// Returns the error and the number of deleted ACLs for each filter.
fn delete_acls(wire: &mut WireClient, filters: Vec<DeleteAclsFilter>) -> Vec<(ErrorCode, usize)> {
    let response = wire.call_latest(&DeleteAclsRequest { filters, ..Default::default() });
    response.filter_results.iter().map(|result| (result.error_code, result.matching_acls.len())).collect()
}

/// Returns each matching pattern as `NAME:ACL_COUNT`.
fn describe_acls(wire: &mut WireClient, pattern_type_filter: i8, name: Option<&str>) -> Result<Vec<String>, ErrorCode> {
    let response = wire.call_latest(&DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: name.map(Text::from),
        pattern_type_filter,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    });
    let patterns = response.resources.iter().map(|it| format!("{}:{}", it.resource_name, it.acls.len()));
    if response.error_code == OK { Ok(patterns.collect()) } else { Err(response.error_code) }
}

fn upsertion(name: &str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion {
    let (salt, salted_password) = ("secret-salt".into(), "secret-password".into());
    ScramCredentialUpsertion { name: name.into(), mechanism, iterations, salt, salted_password, ..Default::default() }
}

/// Deletes the SCRAM-SHA-256 credentials of `deleted`, and stores `upsertions`. Returns the errors, ordered by user.
fn alter_users(wire: &mut WireClient, deleted: &[&str], upsertions: Vec<ScramCredentialUpsertion>) -> Vec<ErrorCode> {
    let deletion = |name: &&str| ScramCredentialDeletion { name: (*name).into(), mechanism: 1, ..Default::default() };
    let deletions = deleted.iter().map(deletion).collect();
    let response = wire.call_latest(&AlterUserScramCredentialsRequest { deletions, upsertions, ..Default::default() });
    response.results.iter().map(|result| result.error_code).collect()
}

/// Returns all credentials as `USER:MECHANISM:ITERATIONS`.
fn describe_users(wire: &mut WireClient) -> Vec<String> {
    let response = wire.call_latest(&DescribeUserScramCredentialsRequest::default());
    let infos = response.results.iter().flat_map(|it| it.credential_infos.iter().map(|info| (&it.user, info)));
    infos.map(|(user, info)| format!("{user}:{}:{}", info.mechanism, info.iterations)).collect()
}

/// Builds a change for an entity such as `user=ada,client-id`, in which a type without a name is the default.
fn quota(entity: &str, key: &str, value: Option<f64>) -> EntryData {
    let part = |text: &str| {
        let (entity_type, name) = text.split_once('=').map_or((text, None), |(kind, name)| (kind, Some(name)));
        EntityData { entity_type: entity_type.into(), entity_name: name.map(Text::from), ..Default::default() }
    };
    let (remove, value) = (value.is_none(), value.unwrap_or_default());
    let ops = vec![OpData { key: key.into(), value, remove, ..Default::default() }];
    EntryData { entity: entity.split(',').map(part).collect(), ops, ..Default::default() }
}

fn byte_rate(entity: &str, value: f64) -> EntryData {
    quota(entity, "producer_byte_rate", Some(value))
}

fn alter_quotas(wire: &mut WireClient, entries: Vec<EntryData>) -> Vec<ErrorCode> {
    let response = wire.call_latest(&AlterClientQuotasRequest { entries, ..Default::default() });
    response.entries.iter().map(|result| result.error_code).collect()
}

/// Returns the sorted values of the quotas that match. Each component has an entity type, a match type and a name.
fn describe_quotas(
    wire: &mut WireClient,
    filter: &[(&str, i8, Option<&str>)],
    strict: bool,
) -> Result<Vec<u32>, ErrorCode> {
    let components = filter.iter().map(|(entity_type, match_type, name)| ComponentData {
        entity_type: (*entity_type).into(),
        match_type: *match_type,
        r#match: name.map(Text::from),
        ..Default::default()
    });
    let request = DescribeClientQuotasRequest { components: components.collect(), strict, ..Default::default() };
    let response = wire.call_latest(&request);
    let entries = response.entries.iter().flatten();
    let mut values: Vec<_> = entries.flat_map(|entry| &entry.values).map(|it| it.value as u32).collect();
    values.sort_unstable();
    if response.error_code == OK { Ok(values) } else { Err(response.error_code) }
}

#[test]
fn acl_apis_need_an_authorizer() {
    let cluster = Cluster::start(1, &[]);
    let (mut wire, disabled) = (connect(&cluster, 1), ErrorCode::SecurityDisabled);
    assert_eq!(create_acls(&mut wire, vec![allow_on_cluster(Operation::All); 2]), [disabled; 2]);
    assert_eq!(delete_acls(&mut wire, vec![filter(ANY, None)]), [(disabled, 0)]);
    assert_eq!(describe_acls(&mut wire, ANY, None), Err(disabled));
}

#[test]
fn acls_are_created_filtered_and_deleted() {
    let cluster = Cluster::start(1, &AUTHORIZER);
    let (mut wire, invalid) = (connect(&cluster, 1), ErrorCode::InvalidRequest);
    let read = |name| allow(Operation::Read, ResourceType::Topic, name);
    let creations = vec![
        read("orders"),
        AclCreation { operation: ANY, ..read("orders") },
        allow(Operation::Write, ResourceType::Topic, "orders"),
        AclCreation { principal: "ada".into(), ..read("orders") },
        AclCreation { resource_pattern_type: PatternType::Prefixed.code(), ..read("ord") },
        read("*"),
        read("logs"),
    ];
    assert_eq!(create_acls(&mut wire, creations), [OK, invalid, OK, invalid, OK, OK, OK]);
    assert_eq!(describe_acls(&mut wire, ANY, None).unwrap(), ["*:1", "logs:1", "orders:2", "ord:1"]);
    assert_eq!(describe_acls(&mut wire, MATCH, Some("orders")).unwrap(), ["*:1", "orders:2", "ord:1"]);
    assert_eq!(describe_acls(&mut wire, ANY, Some("orders")).unwrap(), ["orders:2"]);
    assert_eq!(describe_acls(&mut wire, 0, None), Err(invalid));

    let writes = DeleteAclsFilter { operation: Operation::Write.code(), ..filter(ANY, None) };
    let filters = vec![writes, filter(0, None), filter(PatternType::Prefixed.code(), None), filter(ANY, Some("none"))];
    assert_eq!(delete_acls(&mut wire, filters), [(OK, 1), (invalid, 0), (OK, 1), (OK, 0)]);
    assert_eq!(describe_acls(&mut wire, ANY, None).unwrap(), ["*:1", "logs:1", "orders:1"]);
}

#[test]
fn scram_credentials_follow_kafkas_rules() {
    use ErrorCode::{DuplicateResource, ResourceNotFound, UnacceptableCredential, UnsupportedSaslMechanism};
    let cluster = Cluster::start(1, &[]);
    let mut wire = connect(&cluster, 1);
    let upsertions = vec![
        upsertion("", 1, 4096),
        upsertion("a", 1, 4096),
        upsertion("b", 3, 4096),
        upsertion("c", 1, -1),
        upsertion("d", 2, 16_385),
        upsertion("e", 2, 4096),
    ];
    let errors = alter_users(&mut wire, &["e", "f"], upsertions);
    assert_eq!(errors[..3], [UnacceptableCredential, OK, UnsupportedSaslMechanism]);
    assert_eq!(errors[3..], [UnacceptableCredential, UnacceptableCredential, DuplicateResource, ResourceNotFound]);
    assert_eq!(alter_users(&mut wire, &[], vec![upsertion("a", 2, 8192)]), [OK]);
    assert_eq!(describe_users(&mut wire), ["a:1:4096", "a:2:8192"]);
    assert_eq!(alter_users(&mut wire, &["a"], Vec::new()), [OK]);
    assert_eq!(describe_users(&mut wire), ["a:2:8192"]);
}

#[test]
fn quotas_are_validated_and_filtered() {
    let cluster = Cluster::start(1, &[]);
    let (mut wire, invalid) = (connect(&cluster, 1), ErrorCode::InvalidRequest);
    let entities = ["user=ada", "user=ada,client-id=app", "client-id,user=ada", "user", "client-id=app"];
    let entries = entities.iter().zip(1..).map(|(entity, value)| byte_rate(entity, value.into())).collect();
    assert_eq!(alter_quotas(&mut wire, entries), [OK; 5]);
    let rejected = ["ip=10.0.0.7", "group=g", "user=a,user=b", "user=", "user=twice", "user=twice"];
    let mut entries: Vec<_> = rejected.iter().map(|entity| byte_rate(entity, 9.0)).collect();
    entries.extend([byte_rate("user=x", 0.0), quota("user=y", "no_such_rate", Some(9.0))]);
    assert_eq!(alter_quotas(&mut wire, entries), [invalid; 8]);
    let entries = vec![byte_rate("user=z", 9.0)];
    let validated = wire.call_latest(&AlterClientQuotasRequest { entries, validate_only: true, ..Default::default() });
    assert_eq!(validated.entries[0].error_code, OK);

    let (ada, default_user, any_client) = (("user", 0, Some("ada")), ("user", 1, None), ("client-id", 2, None));
    for (filter, strict, expected) in [
        (&[][..], false, Ok(vec![1, 2, 3, 4, 5])),
        (&[], true, Ok(vec![])),
        (&[ada], false, Ok(vec![1, 2, 3])),
        (&[ada], true, Ok(vec![1])),
        (&[default_user], false, Ok(vec![4])),
        (&[any_client], false, Ok(vec![2, 3, 5])),
        (&[ada, any_client], true, Ok(vec![2, 3])),
        (&[("ip", 2, None)], false, Ok(vec![])),
        (&[ada, ("ip", 2, None)], false, Err(invalid)),
        (&[ada, default_user], false, Err(invalid)),
        (&[("user", 0, None)], false, Err(invalid)),
        (&[("group", 2, None)], false, Err(ErrorCode::UnsupportedVersion)),
    ] {
        assert_eq!(describe_quotas(&mut wire, filter, strict), expected, "{filter:?}, strict: {strict}");
    }
    assert_eq!(alter_quotas(&mut wire, vec![quota("user=ada", "producer_byte_rate", None)]), [OK]);
    assert_eq!(describe_quotas(&mut wire, &[ada], false), Ok(vec![2, 3]));
}

#[test]
fn each_api_needs_kafkas_permission_on_the_cluster() {
    let cluster = Cluster::start(1, &AUTHORIZER);
    let (mut wire, denied) = (connect(&cluster, 1), ErrorCode::ClusterAuthorizationFailed);
    assert_eq!(create_acls(&mut wire, vec![allow_on_cluster(Operation::Alter)]), [OK]);
    assert_eq!(alter_users(&mut wire, &[], vec![upsertion("ada", 1, 4096)]), [OK]);
    assert_eq!(alter_quotas(&mut wire, vec![byte_rate("user=ada", 1.0)]), [denied]);
    assert_eq!(describe_quotas(&mut wire, &[], false), Err(denied));

    // ALTER_CONFIGS implies DESCRIBE_CONFIGS, but not DESCRIBE.
    assert_eq!(create_acls(&mut wire, vec![allow_on_cluster(Operation::AlterConfigs)]), [OK]);
    let alter = DeleteAclsFilter { operation: Operation::Alter.code(), ..filter(ANY, None) };
    assert_eq!(delete_acls(&mut wire, vec![alter]), [(OK, 1)]);
    assert_eq!(alter_quotas(&mut wire, vec![byte_rate("user=ada", 1.0)]), [OK]);
    assert_eq!(describe_quotas(&mut wire, &[], false), Ok(vec![1]));
    assert_eq!(create_acls(&mut wire, vec![allow_on_cluster(Operation::All)]), [denied]);
    assert_eq!(delete_acls(&mut wire, vec![filter(ANY, None)]), [(denied, 0)]);
    assert_eq!(describe_acls(&mut wire, ANY, None), Err(denied));
    assert_eq!(alter_users(&mut wire, &["ada"], vec![upsertion("bob", 9, 0)]), [denied; 2]);
    let users = wire.call_latest(&DescribeUserScramCredentialsRequest::default());
    assert_eq!((users.error_code, users.results.len()), (denied, 0));
}

#[test]
fn changes_appear_as_events_and_survive_a_crash() {
    let mut cluster = Cluster::start(1, &AUTHORIZER);
    let mut wire = connect(&cluster, 1);
    assert_eq!(create_acls(&mut wire, vec![allow(Operation::Read, ResourceType::Group, "a\nb")]), [OK]);
    assert_eq!(alter_users(&mut wire, &[], vec![upsertion("ada", 1, 4096)]), [OK]);
    assert_eq!(alter_quotas(&mut wire, vec![byte_rate("user=ada,client-id", 7.0)]), [OK]);
    let quota_event = "the quota producer_byte_rate of user=ada,client-id=<default> was set to 7";
    let events = poll_until("the events appear", || dohle(&cluster, 1, "events").1, |it| it.contains(quota_event));
    let acl_event = r"an ACL to allow User:ANONYMOUS the read operation on group a\nb was created";
    assert!(events.contains(acl_event), "{events}");
    assert!(events.contains("user ada was created, and can log in with SCRAM-SHA-256"), "{events}");

    cluster.kill(1);
    cluster.restart(1);
    json(&cluster, 1, "cluster status --wait");
    let mut wire = connect(&cluster, 1);
    assert_eq!(describe_acls(&mut wire, ANY, None).unwrap(), ["a\nb:1"]);
    assert_eq!(describe_users(&mut wire), ["ada:1:4096"]);
    assert_eq!(describe_quotas(&mut wire, &[], false), Ok(vec![7]));
}

/// Every change makes the controller reject the other clients' pending commands, so their brokers must try again.
#[test]
fn concurrent_acl_changes_all_succeed() {
    let cluster = Cluster::start(3, &AUTHORIZER);
    std::thread::scope(|scope| {
        for client in 0..6 {
            let mut wire = connect(&cluster, client % 3 + 1);
            scope.spawn(move || {
                for number in 0..10 {
                    let acl = allow(Operation::Read, ResourceType::Topic, &format!("{client}-{number}"));
                    assert_eq!(create_acls(&mut wire, vec![acl]), [OK]);
                }
            });
        }
    });
    let count = || describe_acls(&mut connect(&cluster, 1), ANY, None).unwrap().len();
    poll_until("all ACLs are listed", count, |count| *count == 60);
}

#[test]
fn lagging_broker_authorizes_a_change_with_the_current_acls() {
    // The long session keeps the frozen broker from being fenced on a slow machine.
    let settings = [AUTHORIZER[0], AUTHORIZER[1], "broker.session.timeout.ms=30000"];
    let mut cluster = Cluster::start(1, &settings);
    cluster.launch_another(&[&settings[..], &["process.roles=broker"]].concat());
    cluster.wait_ready(2);
    let (mut current, mut lagging) = (connect(&cluster, 1), connect(&cluster, 2));
    let acls = vec![allow_on_cluster(Operation::Alter), allow(Operation::Describe, ResourceType::Topic, "*")];
    assert_eq!(create_acls(&mut lagging, acls), [OK; 2]);
    let topics = vec![topic("t", 1, 1)];
    let request = CreateTopicsRequest { topics, validate_only: true, timeout_ms: 30_000, ..Default::default() };
    for is_granted in [true, false].repeat(10) {
        cluster.freeze(2);
        lagging.send(7, &request);
        if is_granted {
            assert_eq!(create_acls(&mut current, vec![allow(Operation::Create, ResourceType::Topic, "t")]), [OK]);
        } else {
            assert_eq!(delete_acls(&mut current, vec![filter(ANY, Some("t"))]), [(OK, 1)]);
        }
        cluster.resume(2);
        let error = lagging.read_response::<CreateTopicsRequest>(7).topics[0].error_code;
        assert_eq!(error, if is_granted { OK } else { ErrorCode::TopicAuthorizationFailed });
    }
}
