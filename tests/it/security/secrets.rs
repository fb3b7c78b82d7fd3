//! Gives a node every kind of secret, and searches its log, events, metrics and configuration for them.

use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialUpsertion,
};
use dohle::kafka_wire::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use dohle::kafka_wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use dohle::kafka_wire::messages::sasl_handshake::SaslHandshakeRequest;
use dohle::metadata::users::ScramMechanism;
use dohle::security::scram;
use rustix::process::Signal;
use tempfile::TempDir;

use super::admin::{TestNode, basic};
use super::certificates::{TestCa, TestCertificate};
use super::sasl::{bearer, key_set, plain, token};
use super::tls::{TlsClient, trusting};

/// Every password that the test chooses contains this text.
pub const PASSWORD: &str = "hunter2-hunter2";
pub(super) const JAAS: &str =
    "org.apache.kafka.common.security.plain.PlainLoginModule required user_dave=\"hunter2-hunter2\";";
const BROKER: i8 = 4;

/// The texts to search for, each with a description.
#[derive(Default)]
pub struct Secrets(Vec<(String, String)>);

impl Secrets {
    /// Adds a secret in each form in which code might print it.
    pub fn add(&mut self, name: &str, secret: impl AsRef<[u8]>) {
        let bytes = secret.as_ref();
        let escaped = format!("{:?}", Bytes::copy_from_slice(bytes));
        let escaped = &escaped[2..escaped.len() - 1];
        let forms = [
            ("text", escaped.to_owned()),
            ("text in JSON", escaped.replace('\\', "\\\\").replace('"', "\\\"")),
            ("Base64", BASE64_STANDARD_NO_PAD.encode(bytes)),
            ("Base64 for URLs", BASE64_URL_SAFE_NO_PAD.encode(bytes)),
            ("capital hexadecimal", bytes.iter().map(|byte| format!("{byte:02X}")).collect()),
            ("an array in JSON", format!("{bytes:?}").replace(['[', ']', ' '], "")),
            ("hexadecimal", bytes.iter().map(|byte| format!("{byte:02x}")).collect()),
            ("a list of numbers", format!("{bytes:?}").replace(['[', ']'], "")),
        ];
        self.0.extend(forms.map(|(form, text)| (format!("{name}, as {form}"), text)));
    }

    /// Adds the secrets that the node has generated.
    fn add_files(&mut self, node: &TestNode) {
        let file = node.read("data/cluster.secret");
        for key in ["peer.secret", "ca.key"] {
            self.add(key, BASE64_STANDARD.decode(value(&file, key)).unwrap());
        }
        self.add("admin.password", value(&file, "admin.password"));
        self.add("admin.token", node.read("data/admin.token"));
    }

    /// Checks that `output` has no secret. It must contain `expected`, which shows that it covers the secrets' use.
    #[track_caller]
    pub fn assert_absent(&self, what: &str, output: &str, expected: &str) {
        assert!(output.contains(expected), "{what} should contain {expected}: {output}");
        for (name, text) in &self.0 {
            assert_eq!(output.lines().find(|line| line.contains(text)), None, "found {name} in {what}");
        }
    }
}

pub(super) fn value<'a>(file: &'a str, key: &str) -> &'a str {
    file.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap()
}

/// Starts a locked node that logs at the highest level of detail, with a secret in each kind of setting.
fn start_node(certificate: &TestCertificate) -> TestNode {
    let dir = TempDir::new().unwrap();
    std::fs::write(dir.path().join("keys.json"), key_set(1)).unwrap();
    let passwords = [
        "ssl.key.password",
        "ssl.keystore.password",
        "listener.name.plaintext.ssl.truststore.password",
        "sasl.oauthbearer.client.credentials.client.secret",
    ];
    let mut settings = passwords.map(|key| format!("{key}={PASSWORD}")).to_vec();
    settings.extend([
        "dohle.secure=true".to_owned(),
        "sasl.enabled.mechanisms=SCRAM-SHA-256,PLAIN,OAUTHBEARER".to_owned(),
        "sasl.oauthbearer.jwks.endpoint.url=file://{dir}/keys.json".to_owned(),
        format!("listener.name.plaintext.plain.sasl.jaas.config={JAAS}"),
        format!("listener.name.plaintext.ssl.keystore.key={}", certificate.key_pem),
        format!("listener.name.plaintext.ssl.keystore.certificate.chain={}", certificate.certificate_pem),
    ]);
    TestNode::start_with_log_level(dir, &settings.iter().map(String::as_str).collect::<Vec<_>>(), "trace")
}

/// Creates the user `carol` through the Kafka API, whose request contains the salted password.
fn create_user(admin: &mut TlsClient, secrets: &mut Secrets) {
    let salted = scram::salt_password(ScramMechanism::Sha256, PASSWORD, b"salt", 4096);
    let credential = scram::credential(ScramMechanism::Sha256, &salted, b"salt", 4096);
    secrets.add("a salted password", &salted);
    secrets.add("a stored key", credential.stored_key);
    secrets.add("a server key", credential.server_key);
    let upsertions = vec![ScramCredentialUpsertion {
        name: "carol".into(),
        mechanism: ScramMechanism::Sha256 as i8,
        iterations: 4096,
        salt: Bytes::from_static(b"salt"),
        salted_password: salted.into(),
        ..Default::default()
    }];
    let response = admin.call(0, &AlterUserScramCredentialsRequest { upsertions, ..Default::default() }).unwrap();
    assert_eq!(response.results[0].error_code, ErrorCode::None);
}

/// Tries to set passwords at runtime, and then describes the broker. Returns the text of all responses.
fn alter_and_describe_configs(admin: &mut TlsClient) -> String {
    let mut responses = String::new();
    for broker in ["1", ""] {
        for key in ["ssl.key.password", "listener.name.other.plain.sasl.jaas.config", "plugin.password"] {
            let configs = vec![AlterableConfig { name: key.into(), value: Some(JAAS.into()), ..Default::default() }];
            let (resource_type, resource_name) = (BROKER, broker.into());
            let resources = vec![AlterConfigsResource { resource_type, resource_name, configs, ..Default::default() }];
            let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
            responses += &format!("{:?}\n", admin.call(1, &request).unwrap());
        }
    }
    let resource = |name: &str| DescribeConfigsResource {
        resource_type: BROKER,
        resource_name: name.into(),
        configuration_keys: None,
        ..Default::default()
    };
    let resources = vec![resource("1"), resource("")];
    let request = DescribeConfigsRequest { resources, include_synonyms: true, ..Default::default() };
    for result in admin.call(4, &request).unwrap().results {
        assert_eq!(result.error_code, ErrorCode::None);
        responses.extend(result.configs.iter().map(|config| format!("{config:?}\n")));
    }
    responses
}

#[test]
fn no_secret_appears_in_the_log_the_events_the_metrics_or_the_configuration() {
    let (ca, mut secrets) = (TestCa::new("Test CA"), Secrets::default());
    let certificate = ca.issue("broker");
    let (mut node, config, valid_token) = (start_node(&certificate), trusting(&ca.pem()), token(1, 3_600_000));
    let (expired_token, wrong_password) = (token(1, -3_600_000), format!("{PASSWORD}-mistyped"));
    secrets.add("a password", PASSWORD);
    secrets.add("the private key", certificate.key_pem.lines().nth(2).unwrap());
    for token in [&valid_token, &expired_token] {
        secrets.add("a token", token.rsplit('.').next().unwrap());
    }
    secrets.add_files(&node);

    let connect = || TlsClient::connect(&node.kafka, &config);
    let mut admin = connect();
    let admin_password = value(&node.read("data/cluster.secret"), "admin.password").to_owned();
    assert_eq!(admin.log_in("admin", &admin_password).unwrap(), ErrorCode::None);
    create_user(&mut admin, &mut secrets);
    let configs = alter_and_describe_configs(&mut admin);
    let alice = node.create_user("alice");
    secrets.add("a generated password", node.read("alice.properties").split('"').nth(3).unwrap());

    let is_accepted = |mechanism: &str, message| {
        let mut client = connect();
        client.call(1, &SaslHandshakeRequest { mechanism: mechanism.into() }).unwrap();
        !client.authenticate(message).unwrap().error_code.is_error()
    };
    let is_known = |header: &str| node.get("/metrics", header).0 != 401;
    // The admin port logs only the first of these failures. In it, the password was typed into the wrong field.
    for (user, password, is_valid) in [(PASSWORD, "x", false), ("", &wrong_password, false), ("", PASSWORD, true)] {
        let [scram_user, plain_user] = if user.is_empty() { ["carol", "dave"] } else { [user; 2] };
        assert_eq!(connect().log_in(scram_user, password).unwrap().is_error(), !is_valid);
        assert_eq!(is_accepted("PLAIN", plain(plain_user, password)), is_valid);
        assert_eq!(is_known(&basic(scram_user, password)), is_valid);
        secrets.add("a Basic header", &basic(scram_user, password)["Basic ".len()..]);
    }
    for (token, is_valid) in [(&valid_token, true), (&expired_token, false)] {
        assert_eq!(is_accepted("OAUTHBEARER", bearer(token)), is_valid);
        assert_eq!(is_known(&format!("Bearer {token}")), is_valid);
    }
    assert!(is_known(&alice), "alice should log in");
    secrets.add("a Basic header", &alice["Basic ".len()..]);

    secrets.assert_absent("the configuration", &configs, "ssl.key.password");
    for format in ["table", "json"] {
        secrets.assert_absent(
            "the history",
            &node.as_operator(&format!("metadata log --all --expand -o {format}")),
            "carol",
        );
        secrets.assert_absent("the events", &node.as_operator(&format!("events -o {format}")), "carol");
    }
    let metrics = node.get("/metrics", &format!("Bearer {}", node.read("data/admin.token"))).1;
    secrets.assert_absent("the metrics", &metrics, "failed_authentication_total");
    node.server.stop(Signal::TERM);

    let segment = Bytes::from(node.read_bytes("data/history/00000000000000000001.history"));
    secrets.assert_absent("the history's file", &format!("{segment:?}"), "carol");
    secrets.assert_absent("the log", &node.server.log().join("\n"), "sasl.logged_in");
}
