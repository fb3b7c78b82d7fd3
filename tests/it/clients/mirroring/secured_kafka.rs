//! Mirrors an Apache Kafka that requires TLS, a login and ACLs, with the permissions and settings in docs/mirroring.md.
//!
//! The test takes too long for every change. `.ci/nightly mirror` runs it.

use std::fs;
use std::path::Path;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialUpsertion,
};
use dohle::kafka_wire::messages::create_acls::{AclCreation, CreateAclsRequest};
use dohle::metadata::acls::{CLUSTER_NAME, Effect, Operation, ResourceType};
use dohle::metadata::users::ScramMechanism;
use dohle::security::scram::salt_password;
use rcgen::SanType;
use tempfile::TempDir;

use super::from_kafka::start_kafka_with;
use super::topics::{ORDERS, commit, fill_orders, read_commit, wait_for_copy};
use super::{MIRROR, SETTINGS, run};
use crate::cluster::{Cluster, free_address, loopback_host};
use crate::kafka_api::WireClient;
use crate::process::{TIMEOUT, poll_until};
use crate::programs::is_missing;
use crate::security::certificates::TestCa;
use crate::security::commands::Outcome;
use crate::security::secrets::{PASSWORD, Secrets};

const GROUP: &str = "readers";
const COMMITTED_OFFSET: i64 = 7;

/// The package of Kafka's login modules.
const MODULES: &str = "org.apache.kafka.common.security";

/// The permissions that docs/mirroring.md lists for the mirror's user, who has no others.
const PERMISSIONS: [(Operation, ResourceType, &str); 5] = [
    (Operation::Read, ResourceType::Topic, "*"),
    (Operation::DescribeConfigs, ResourceType::Topic, "*"),
    (Operation::Describe, ResourceType::Group, "*"),
    (Operation::Describe, ResourceType::TransactionalId, "*"),
    (Operation::Describe, ResourceType::Cluster, CLUSTER_NAME),
];

/// One way to log in as the user `mirror`.
struct Login<'a> {
    address: &'a str,
    properties: String,
    /// Properties that Kafka refuses, and a part of the error for them.
    wrong_properties: String,
    error: &'a str,
}

/// Starts Kafka with listeners for SASL_SSL and SSL. The test itself is a super user on the usual plaintext listener.
fn start_source(ca: &TestCa, directory: &Path, sasl_address: &str, ssl_address: &str) -> Cluster {
    let host = SanType::IpAddress(loopback_host().parse().unwrap());
    let certificate = ca.issue_with("kafka", |params| params.subject_alt_names.push(host));
    let listeners = format!("PLAINTEXT://{{kafka}},SASL_SSL://{sasl_address},SSL://{ssl_address}");
    let plain_users = format!(r#"{MODULES}.plain.PlainLoginModule required user_mirror="{PASSWORD}";"#);
    let settings: [&str; 14] = [
        &format!("listeners={listeners},CONTROLLER://{{peer}}"),
        &format!("advertised.listeners={listeners}"),
        "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,SSL:SSL",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS",
        "ssl.keystore.type=PEM",
        &format!("ssl.keystore.location={}", certificate.write(&directory.join("kafka.pem"))),
        "ssl.truststore.type=PEM",
        &format!("ssl.truststore.location={}", directory.join("ca.pem").display()),
        "listener.name.ssl.ssl.client.auth=required",
        "ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/",
        "sasl.enabled.mechanisms=SCRAM-SHA-512,PLAIN",
        &format!("listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={MODULES}.scram.ScramLoginModule required;"),
        &format!("listener.name.sasl_ssl.plain.sasl.jaas.config={plain_users}"),
    ];
    start_kafka_with(1, &settings)
}

fn create_scram_user(kafka: &Cluster) {
    let upsertions = vec![ScramCredentialUpsertion {
        name: "mirror".into(),
        mechanism: ScramMechanism::Sha512.code(),
        iterations: 4096,
        salt: "salt".into(),
        salted_password: salt_password(ScramMechanism::Sha512, PASSWORD, b"salt", 4096).into(),
        ..Default::default()
    }];
    let request = AlterUserScramCredentialsRequest { upsertions, ..Default::default() };
    let response = WireClient::connect(kafka.kafka(1)).call(0, &request);
    assert_eq!(response.results[0].error_code, ErrorCode::None);
}

fn allow(kafka: &Cluster, principal: &str, operation: Operation, resource_type: ResourceType, name: &str) {
    let creations = vec![AclCreation {
        resource_type: resource_type.code(),
        resource_name: name.into(),
        principal: principal.into(),
        host: "*".into(),
        operation: operation.code(),
        permission_type: Effect::Allow.code(),
        ..Default::default()
    }];
    let response = WireClient::connect(kafka.kafka(1)).call(3, &CreateAclsRequest { creations, ..Default::default() });
    assert_eq!(response.results[0].error_code, ErrorCode::None);
}

/// Returns the logins with SCRAM, with PLAIN and with a client certificate.
fn list_logins<'a>(trust_store: &str, key_store: &str, sasl_address: &'a str, ssl_address: &'a str) -> [Login<'a>; 3] {
    let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={trust_store}\n");
    let with_password = |mechanism: &str, module: &str, error: &'a str| {
        let jaas = format!(r#"{MODULES}.{module} required username="mirror" password="{PASSWORD}";"#);
        let properties =
            format!("security.protocol=SASL_SSL\nsasl.mechanism={mechanism}\nsasl.jaas.config={jaas}\n{trust}");
        // The wrong password contains the right one, so that the search for secrets finds both.
        let wrong_properties = properties.replace(PASSWORD, &format!("{PASSWORD}-wrong"));
        Login { address: sasl_address, properties, wrong_properties, error }
    };
    let without_certificate = format!("security.protocol=SSL\n{trust}");
    let with_certificate = Login {
        address: ssl_address,
        properties: format!("{without_certificate}ssl.keystore.type=PEM\nssl.keystore.location={key_store}\n"),
        wrong_properties: without_certificate,
        // With TLS 1.3, the client sees only that its connection ends after the handshake, so the hint must explain it.
        error: "password or client certificate",
    };
    [
        with_password("SCRAM-SHA-512", "scram.ScramLoginModule", "invalid credentials"),
        with_password("PLAIN", "plain.PlainLoginModule", "Invalid username or password"),
        with_certificate,
    ]
}

/// Moves Kafka's data to a new node, which therefore has nothing that another login has copied.
fn check_login(kafka: &Cluster, login: &Login<'_>, secrets: &Secrets) {
    let dohle = Cluster::start(1, &SETTINGS);
    let run_checked = |arguments: &str| {
        let outcome = run(&dohle, arguments);
        secrets.assert_absent(arguments, &format!("{outcome:?}"), "");
        outcome
    };
    let create = |properties: &str, options: &str| {
        let path = dohle.data_directory(1).with_file_name("client.properties");
        fs::write(path, properties).unwrap();
        let source = format!("--from {} --source-config client.properties", login.address);
        run_checked(&format!("mirror create {MIRROR} {source} --acls {options}"))
    };
    let has_succeeded = |outcome: &Outcome| outcome.code == Some(0);

    // The commands are repeated, because a busy JVM can need longer for a login than the node waits.
    let try_wrong_login = || create(&login.wrong_properties, "");
    let is_refused = |outcome: &Outcome| outcome.code == Some(5) && outcome.err.contains(login.error);
    let is_decided = |outcome: &Outcome| has_succeeded(outcome) || is_refused(outcome);
    poll_until("the wrong login is refused", try_wrong_login, is_decided).assert_fails(5, login.error);

    // Kafka reports no error for the groups and transactional ids that the user may not describe, but omits them.
    let expected = ["with 1 topic, 1 group and 6 ACLs", "transactional id"];
    let is_complete = |outcome: &Outcome| expected.iter().all(|text| outcome.out.contains(text));
    poll_until("the dry run lists everything", || create(&login.properties, "--dry-run"), is_complete).ok();

    poll_until("the mirror is created", || create(&login.properties, ""), has_succeeded);
    run_checked(&format!("mirror status {MIRROR} --wait --timeout {}", TIMEOUT.as_secs())).ok();
    wait_for_copy(kafka, &dohle, ORDERS);
    assert_eq!(read_commit(&dohle, GROUP, ORDERS, 0), COMMITTED_OFFSET);
    let acls = run_checked("acl list alice -o json").json();
    assert!(acls[0]["name"] == ORDERS && acls[0]["operation"] == "read", "{acls}");

    let promote = || run_checked(&format!("mirror promote {MIRROR} --yes"));
    poll_until("the same permissions suffice for a promotion", promote, has_succeeded);

    run_checked(&format!("mirror status {MIRROR} -o json")).ok();
    run_checked("metadata log --all --expand").ok();
    run_checked("events --all --expand -o json").ok();
    secrets.assert_absent("the node's log", &dohle.log(1).join("\n"), "mirror.coordinating");
}

mod java {
    use super::*;

    #[test]
    #[ignore = "takes long, so `.ci/nightly mirror` runs it"]
    fn a_mirror_of_a_secured_kafka_logs_in_with_scram_plain_or_a_certificate_and_reveals_no_secret() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let directory = TempDir::new().unwrap();
        let ca = TestCa::new("test CA");
        let trust_store = ca.write(&directory.path().join("ca.pem"));
        let certificate = ca.issue("mirror");
        let key_store = certificate.write(&directory.path().join("mirror.pem"));
        let mut secrets = Secrets::default();
        secrets.add("the password", PASSWORD);
        secrets.add("a line of the private key", certificate.key_pem.lines().nth(1).unwrap());

        let [sasl_address, ssl_address] = [free_address(), free_address()];
        let kafka = start_source(&ca, directory.path(), &sasl_address, &ssl_address);
        create_scram_user(&kafka);
        for (operation, resource_type, name) in PERMISSIONS {
            allow(&kafka, "User:mirror", operation, resource_type, name);
        }
        allow(&kafka, "User:alice", Operation::Read, ResourceType::Topic, ORDERS);
        fill_orders(&kafka, 1);
        commit(&kafka, GROUP, ORDERS, COMMITTED_OFFSET);

        for login in list_logins(&trust_store, &key_store, &sasl_address, &ssl_address) {
            check_login(&kafka, &login, &secrets);
        }
        secrets.assert_absent("Kafka's log", &kafka.log(1).join("\n"), "Failed authentication");
    }
}
