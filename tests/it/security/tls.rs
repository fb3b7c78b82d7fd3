//! Tests of TLS listeners: stores, client certificates, reloading, and floods of connections.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dohle::kafka_wire::header::ResponseHeader;
use dohle::kafka_wire::messages::api_versions::ApiVersionsRequest;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponseTopic};
use dohle::kafka_wire::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use dohle::kafka_wire::messages::sasl_handshake::SaslHandshakeRequest;
use dohle::kafka_wire::{ErrorCode, Message, Records, Request};
use dohle::metadata::users::ScramMechanism;
use dohle::security::scram::ScramClient;
use dohle::tls::client_config;
use rustix::process::Signal;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use tempfile::TempDir;

use super::certificates::TestCa;
use crate::kafka_api::wire::{batch, framed, produce_request};
use crate::process::{DOHLE, Server, TIMEOUT, http_get, http_text, poll_until, with_timeout};

/// A directory with a CA in `ca.pem` and a broker's key store in `broker.pem`.
struct Setup {
    dir: TempDir,
    ca: TestCa,
}

struct Node {
    server: Server,
    /// The addresses of the listeners.
    kafka: Vec<String>,
    admin: String,
}

/// A blocking Kafka client that uses TLS, and never retries.
pub(super) struct TlsClient(pub StreamOwned<ClientConnection, TcpStream>);

impl Setup {
    fn new() -> Self {
        let (dir, ca) = (TempDir::new().unwrap(), TestCa::new("Test CA"));
        ca.write(&dir.path().join("ca.pem"));
        ca.issue("broker").write(&dir.path().join("broker.pem"));
        Self { dir, ca }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Returns a server command. Relative paths in `settings` refer to the directory.
    fn command(&self, listeners: &[&str], settings: &[&str]) -> Command {
        let listeners: Vec<_> = listeners.iter().map(|name| format!("{name}://127.0.0.1:0")).collect();
        let mut command = Command::new(DOHLE);
        command.current_dir(&self.dir).args(["server", "--log", "json", "--data-dir", "data"]);
        command.args(["--peer-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"]);
        command.args(["--listen", &listeners.join(",")]).args(settings.iter().flat_map(|setting| ["--set", setting]));
        command
    }

    fn start(&self, listeners: &[&str], settings: &[&str]) -> Node {
        let mut server = Server::start("the server", &mut self.command(listeners, settings));
        let started = server.wait_for_event("node.started");
        let admin = started["admin"].as_str().unwrap().to_owned();
        server.wait_until("the node is ready", || http_get(&admin, "/readyz").unwrap().0 == 200);
        Node { server, kafka: started["kafka"].as_str().unwrap().split(',').map(str::to_owned).collect(), admin }
    }

    /// Returns the configuration of a client that trusts the CA, and has the named key store if there is one.
    fn client(&self, key_store: Option<&str>) -> Arc<ClientConfig> {
        let mut properties = BTreeMap::from([("ssl.truststore.location".to_owned(), self.path("ca.pem"))]);
        properties.extend(key_store.map(|name| ("ssl.keystore.location".to_owned(), self.path(name))));
        client_config(&dohle::host::world(), &properties).unwrap()
    }

    /// Runs `openssl`, and returns whether it succeeded and what it printed.
    fn openssl(&self, arguments: &str) -> (bool, String) {
        let mut command = with_timeout("openssl");
        let output = command.current_dir(&self.dir).args(arguments.split(' ')).stdin(Stdio::null()).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
}

impl Node {
    fn metric(&self, name: &str) -> Option<i64> {
        let (_, text) = http_text(&self.admin, "/metrics").unwrap();
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    }

    /// Runs the command that `dohle status` suggests for a finding, and returns its output.
    fn follow(&self, id: &str) -> String {
        let run = |arguments: &str| {
            let mut command = with_timeout(DOHLE);
            let output = command.args(arguments.split(' ')).args(["--admin", &self.admin]).output().unwrap();
            if output.status.success() { Ok(String::from_utf8(output.stdout).unwrap()) } else { Err(output) }
        };

        // `dohle status` fails whenever the controller needs more than a second to respond.
        let label = format!("[{id}]");
        let has_finding = |result: &Result<String, Output>| result.as_ref().is_ok_and(|status| status.contains(&label));
        let status = poll_until("the status has the finding", || run("status"), has_finding).unwrap();
        let (_, finding) = status.split_once(&label).unwrap();
        run(finding.lines().find_map(|line| line.strip_prefix("  run: dohle ")).unwrap()).unwrap()
    }

    /// Returns a memory size from the process status, such as `VmRSS`, in KiB.
    fn memory_kib(&self, field: &str) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.server.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with(field)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }
}

impl TlsClient {
    pub fn connect(address: &str, config: &Arc<ClientConfig>) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        Self(StreamOwned::new(ClientConnection::new(config.clone(), "localhost".try_into().unwrap()).unwrap(), socket))
    }

    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> std::io::Result<R::Response> {
        self.0.write_all(&framed(version, 1, request))?;
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut frame)?;
        let (_, body) = ResponseHeader::decode(R::API, version, frame.into()).unwrap();
        Ok(R::Response::decode(version, body).unwrap())
    }

    /// Logs in with SCRAM-SHA-256, or re-authenticates. Returns the error code of the first step that fails.
    pub fn log_in(&mut self, user: &str, password: &str) -> std::io::Result<ErrorCode> {
        let handshake = self.call(1, &SaslHandshakeRequest { mechanism: "SCRAM-SHA-256".into() })?;
        if handshake.error_code.is_error() {
            return Ok(handshake.error_code);
        }
        let mut scram = ScramClient::new(ScramMechanism::Sha256, user, password, &[7; 16]);
        let challenge = self.authenticate(scram.first_message())?;
        Ok(self.authenticate(scram.final_message(&challenge.auth_bytes).unwrap())?.error_code)
    }

    pub fn authenticate(&mut self, message: Vec<u8>) -> std::io::Result<SaslAuthenticateResponse> {
        self.call(1, &SaslAuthenticateRequest { auth_bytes: message.into(), ..Default::default() })
    }

    /// Returns the metadata of a topic, without creating it.
    pub fn describe_topic(&mut self, name: &str) -> std::io::Result<MetadataResponseTopic> {
        let topics = Some(vec![MetadataRequestTopic { name: Some(name.into()), ..Default::default() }]);
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        Ok(self.call(12, &request)?.topics.remove(0))
    }

    fn is_served(&mut self) -> bool {
        self.call(0, &ApiVersionsRequest::default()).is_ok()
    }

    /// Creates a topic, waits until it has a leader, and returns its id.
    fn create_topic(&mut self, name: &str) -> dohle::base::ids::Uuid {
        let topics = Some(vec![MetadataRequestTopic { name: Some(name.into()), ..Default::default() }]);
        let request = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
        let describe = || self.call(12, &request).unwrap().topics.remove(0);
        poll_until("the topic exists", describe, |topic| topic.error_code == ErrorCode::None).topic_id
    }
}

/// Returns the configuration of a client that trusts the certificates in `pem`.
pub(super) fn trusting(pem: &str) -> Arc<ClientConfig> {
    client_config(&dohle::host::world(), &[("ssl.truststore.certificates".to_owned(), pem.to_owned())].into()).unwrap()
}

const KEY_STORE: &str = "ssl.keystore.location=broker.pem";

#[test]
fn records_survive_a_round_trip_and_the_server_closes_cleanly() {
    let setup = Setup::new();
    let mut node = setup.start(&["SSL"], &[KEY_STORE]);
    let mut client = TlsClient::connect(&node.kafka[0], &setup.client(None));
    let topic_id = client.create_topic("orders");
    let value: Vec<u8> = (0..900_000_u32).map(|index| (index.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let request = produce_request(topic_id, 0, batch(&value));
    for _ in 0..12 {
        let produce = || client.call(13, &request).unwrap().responses[0].partition_responses[0].error_code;
        poll_until("the batch is appended", produce, |error| *error == ErrorCode::None);
    }
    // The response is larger than the socket's buffers, so the server must wait and continue several times.
    let partitions = vec![FetchPartition { partition_max_bytes: 20 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
    let mut fetched = client.call(13, &FetchRequest { topics, ..Default::default() }).unwrap();
    let Some(Records::Memory(records)) = fetched.responses.remove(0).partitions.remove(0).records else { panic!() };
    let size = batch(&value).len();
    assert_eq!(records.len(), 12 * size);
    assert!(records.chunks(size).all(|batch| batch[..size - 1].ends_with(&value)), "the records should be unchanged");
    node.server.stop(Signal::TERM);
    assert_eq!(client.0.read(&mut [0]).unwrap(), 0, "the server should send close_notify");
}

#[test]
fn openssl_sees_each_listeners_store_protocols_and_suites() {
    let setup = Setup::new();
    for arguments in [
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=rsa -keyout plain.key -out rsa.crt",
        "pkcs8 -topk8 -v2 aes-256-cbc -passout pass:secret -in plain.key -out rsa.key",
        "pkcs12 -export -in broker.pem -out broker.p12 -passout pass:secret",
    ] {
        let (succeeded, output) = setup.openssl(arguments);
        assert!(succeeded, "{output}");
    }
    let rsa = ["rsa.key", "rsa.crt"].map(|name| std::fs::read_to_string(setup.path(name)).unwrap());
    std::fs::write(setup.path("rsa.pem"), rsa.concat()).unwrap();
    let settings = [
        "listener.security.protocol.map=OLD:SSL,NEW:SSL",
        "ssl.keystore.location=broker.p12",
        "ssl.keystore.password=secret",
        "listener.name.new.ssl.enabled.protocols=TLSv1.3",
        "listener.name.old.ssl.keystore.location=rsa.pem",
        "listener.name.old.ssl.key.password=secret",
        "listener.name.old.ssl.cipher.suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    ];
    let node = setup.start(&["OLD", "NEW"], &settings);
    let connect = |listener: usize, options: &str| {
        setup.openssl(&format!("s_client -brief -verify_return_error -connect {} {options}", node.kafka[listener]))
    };
    let (succeeded, old) = connect(0, "-CAfile rsa.crt");
    assert!(succeeded && old.contains("TLSv1.2") && old.contains("ECDHE-RSA-AES128-GCM-SHA256"), "{old}");
    let (succeeded, new) = connect(1, "-CAfile ca.pem");
    assert!(succeeded && new.contains("TLSv1.3") && new.contains("Verification: OK"), "{new}");
    let (succeeded, refused) = connect(1, "-CAfile ca.pem -tls1_2");
    assert!(!succeeded && refused.contains("alert protocol version"), "{refused}");
}

#[test]
fn client_certificates_are_verified_and_mapped_to_principals() {
    let setup = Setup::new();
    for name in ["app-Alice", "app-bob", "unmapped"] {
        setup.ca.issue(name).write(Path::new(&setup.path(name)));
    }
    TestCa::new("Test CA").issue("app-Alice").write(Path::new(&setup.path("forged")));
    let expired = setup.ca.issue_with("app-Alice", |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
    expired.write(Path::new(&setup.path("expired")));

    // Different CAs with one name can be chained in any order. Copies of one CA add no paths.
    let alice = std::fs::read_to_string(setup.path("app-Alice")).unwrap();
    let namesakes = ["Test CA"; 4].map(|name| TestCa::new(name).pem()).concat();
    std::fs::write(setup.path("many-paths"), format!("{alice}{namesakes}")).unwrap();
    std::fs::write(setup.path("repeated-ca"), format!("{alice}{}", setup.ca.pem().repeat(4))).unwrap();
    let settings = [
        KEY_STORE,
        "ssl.truststore.location=ca.pem",
        "ssl.client.auth=required",
        "listener.security.protocol.map=SSL:SSL,OPTIONAL:SSL",
        "listener.name.optional.ssl.client.auth=requested",
        "ssl.principal.mapping.rules=RULE:CN=app-(.*)/$1/L",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:alice",
    ];
    let node = setup.start(&["SSL", "OPTIONAL"], &settings);
    let topics = Some(vec![MetadataRequestTopic { name: Some("missing".into()), ..Default::default() }]);
    let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    let describe = |listener: usize, key_store| {
        let response = TlsClient::connect(&node.kafka[listener], &setup.client(key_store)).call(12, &request);
        response.ok().map(|response| response.topics[0].error_code)
    };
    for listener in [0, 1] {
        assert_eq!(describe(listener, Some("app-Alice")), Some(ErrorCode::UnknownTopicOrPartition));
        assert_eq!(describe(listener, Some("app-bob")), Some(ErrorCode::TopicAuthorizationFailed));
        assert_eq!(describe(listener, Some("repeated-ca")), Some(ErrorCode::UnknownTopicOrPartition));
        for rejected in ["unmapped", "forged", "expired", "many-paths"] {
            assert_eq!(describe(listener, Some(rejected)), None, "{rejected}");
        }
    }
    assert_eq!(describe(0, None), None);
    assert_eq!(describe(1, None), Some(ErrorCode::TopicAuthorizationFailed));
    let failures = || node.metric(r#"dohle_handshakes_total{listener="SSL",outcome="tls_failed"}"#);
    poll_until("the failures are counted", failures, |count| *count == Some(5));
}

#[test]
fn the_admin_port_identifies_a_certificate_only_as_a_kafka_listener_would() {
    for (setting, expected) in [
        ("listener.name.ssl.ssl.client.auth=required", "HTTP/1.1 403"),
        ("listener.name.ssl.ssl.client.auth=none", "HTTP/1.1 401"),
        ("listener.name.ssl.ssl.truststore.location=other.pem", "HTTP/1.1 401"),
        ("listener.name.ssl.ssl.principal.mapping.rules=RULE:CN=app-(.*)/$1/", "HTTP/1.1 401"),
    ] {
        let setup = Setup::new();
        setup.ca.issue("bob").write(Path::new(&setup.path("bob")));
        TestCa::new("Other CA").write(Path::new(&setup.path("other.pem")));
        let settings =
            [KEY_STORE, "dohle.secure=true", "ssl.truststore.location=ca.pem", "ssl.client.auth=requested", setting];
        let node = setup.start(&["SSL"], &settings);
        let TlsClient(mut stream) = TlsClient::connect(&node.admin, &setup.client(Some("bob")));
        stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(String::from_utf8_lossy(&status), expected, "with {setting}");
    }
}

#[test]
fn a_certificate_that_no_acl_could_single_out_is_rejected() {
    let setup = Setup::new();
    let rules = "ssl.principal.mapping.rules=RULE:CN=(.*)/$1/";
    let node = setup.start(&["SSL"], &[KEY_STORE, "ssl.truststore.location=ca.pem", "ssl.client.auth=required", rules]);
    let longest = "x".repeat(1024 - "User:".len());
    for (name, is_accepted) in [(longest.clone(), true), (format!("{longest}x"), false), ("*".to_owned(), false)] {
        setup.ca.issue(&name).write(Path::new(&setup.path("client")));
        let mut client = TlsClient::connect(&node.kafka[0], &setup.client(Some("client")));
        assert_eq!(client.is_served(), is_accepted, "a name of {} bytes", name.len());
    }
}

#[test]
fn client_checks_the_chain_even_without_host_name_verification() {
    let setup = Setup::new();
    let elsewhere = setup.ca.issue_with("elsewhere", |params| params.subject_alt_names.clear());
    elsewhere.write(Path::new(&setup.path("broker.pem")));
    let node = setup.start(&["SSL"], &[KEY_STORE]);
    let is_accepted = |ca: &TestCa, algorithm: &str| {
        let properties =
            [("ssl.truststore.certificates", ca.pem()), ("ssl.endpoint.identification.algorithm", algorithm.into())];
        let properties = properties.map(|(key, value)| (key.to_owned(), value)).into();
        TlsClient::connect(&node.kafka[0], &client_config(&dohle::host::world(), &properties).unwrap()).is_served()
    };
    assert!(!is_accepted(&setup.ca, "https"));
    assert!(is_accepted(&setup.ca, ""));
    assert!(!is_accepted(&TestCa::new("Test CA"), ""));
}

#[test]
fn invalid_settings_fail_before_the_node_joins_a_cluster() {
    let setup = Setup::new();
    std::fs::write(setup.path("old.jks"), [0xfe, 0xed, 0xfe, 0xed, 0, 0, 0, 2]).unwrap();
    let cases: [(&[&str], &str); 6] = [
        (&[], "listener SSL uses SSL, but has no certificate"),
        (&["ssl.keystore.location=missing.pem"], "failed to read ssl.keystore.location (missing.pem)"),
        (&["ssl.keystore.location=old.jks"], "keytool -importkeystore -srckeystore old.jks -destkeystore old.p12"),
        (&[KEY_STORE, "ssl.client.auth=required"], "there is no trust store"),
        (&[KEY_STORE, "ssl.cipher.suites=RC4"], "unsupported suite RC4"),
        (&[KEY_STORE, "ssl.principal.mapping.rules=RULE:(?!a)/b/"], "ssl.principal.mapping.rules is invalid"),
    ];
    for (settings, expected) in cases {
        let output = setup.command(&["SSL"], settings).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && text.contains(expected), "{text}");
        assert!(!Path::new(&setup.path("data/node.toml")).exists());
    }
}

#[test]
fn renewed_certificate_is_used_and_a_half_written_one_is_not() {
    let setup = Setup::new();
    let mut node = setup.start(&["SSL"], &[KEY_STORE]);
    let (address, config) = (node.kafka[0].clone(), setup.client(None));
    let presented = || {
        let mut client = TlsClient::connect(&address, &config); // offers to resume its earlier sessions
        assert!(client.is_served());
        client.0.conn.peer_certificates().unwrap()[0].to_vec()
    };
    let (original, mut established) = (presented(), TlsClient::connect(&address, &config));
    assert!(established.is_served());
    let now = rcgen::date_time_ymd(1970, 1, 1) + std::time::UNIX_EPOCH.elapsed().unwrap();
    let expiry = now + Duration::from_secs(5 * 86_400);
    let renewed = setup.ca.issue_with("broker", |params| params.not_after = expiry);
    std::fs::write(setup.path("broker.pem"), renewed.key_pem.clone() + &renewed.certificate_pem[..200]).unwrap();
    node.server.wait_for_event("tls.reload_failed");
    assert_eq!(presented(), original);
    assert!(node.metric(r#"dohle_tls_reload_failures_total{listener="SSL"}"#) >= Some(1));

    renewed.write(Path::new(&setup.path("broker.pem")));
    node.server.wait_for_event("tls.reloaded");
    assert_eq!(presented(), renewed.certificate_der);
    let mut admin = TlsClient::connect(&node.admin, &config).0;
    admin.conn.complete_io(&mut admin.sock).unwrap();
    assert_eq!(admin.conn.peer_certificates().unwrap()[0].to_vec(), renewed.certificate_der);
    assert!(established.is_served());
    assert_eq!(node.server.wait_for_event("tls.certificate_expiring")["days_left"], 4);
    assert_eq!(node.metric(r#"dohle_tls_certificate_expiry_seconds{listener="SSL"}"#), Some(expiry.unix_timestamp()));
    let findings = || node.metric(r#"dohle_findings{id="certificate_expiring",severity="warning"}"#);
    poll_until("the expiry is one finding", findings, |count| *count == Some(1));
    assert!(node.follow("certificate_expiring").contains("broker.pem"), "the command should name the file to replace");
    let failures = node.server.log().iter().filter(|line| line.contains("tls.reload_failed")).count();
    assert_eq!(failures, 1, "the admin port should share the listener's key store, and not load it again");
}

/// Sets keys of broker 1 with IncrementalAlterConfigs. Returns the error code and the message.
fn set_on_broker(client: &mut TlsClient, settings: &[(&str, &str)], validate_only: bool) -> (ErrorCode, String) {
    use dohle::kafka_wire::messages::incremental_alter_configs::*;
    let configs = settings.iter().map(|&(name, value)| AlterableConfig {
        name: name.to_owned().into(),
        value: Some(value.to_owned().into()),
        ..Default::default()
    });
    let configs = configs.collect();
    let resource = AlterConfigsResource { resource_type: 4, resource_name: "1".into(), configs, ..Default::default() };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only, ..Default::default() };
    let result = client.call(1, &request).unwrap().responses.remove(0);
    (result.error_code, result.error_message.as_deref().unwrap_or_default().to_owned())
}

/// Replaces the settings of broker 1 with one key, using the older AlterConfigs. Returns the error code.
fn replace_on_broker(client: &mut TlsClient, (name, value): (&str, &str)) -> ErrorCode {
    use dohle::kafka_wire::messages::alter_configs::*;
    let value = Some(value.to_owned().into());
    let configs = vec![AlterableConfig { name: name.to_owned().into(), value, ..Default::default() }];
    let resource = AlterConfigsResource { resource_type: 4, resource_name: "1".into(), configs, ..Default::default() };
    let request = AlterConfigsRequest { resources: vec![resource], ..Default::default() };
    client.call(2, &request).unwrap().responses[0].error_code
}

#[test]
fn setting_the_current_path_of_a_store_reloads_it_before_the_response() {
    const PATH: (&str, &str) = ("listener.name.ssl.ssl.keystore.location", "broker.pem");
    const PASSWORD: (&str, &str) = ("listener.name.ssl.ssl.keystore.password", "do-not-store-this");
    let setup = Setup::new();
    setup.ca.issue("operator").write(Path::new(&setup.path("operator.pem")));
    setup.ca.issue("broker").write(Path::new(&setup.path("admin.pem")));
    let settings = [
        KEY_STORE,
        "listener.name.admin.ssl.keystore.location=admin.pem",
        "ssl.truststore.location=ca.pem",
        "ssl.client.auth=requested",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:CN=operator",
    ];
    let node = setup.start(&["SSL"], &settings);
    let config = setup.client(Some("operator.pem"));
    let presented_at = |address: &str| {
        let mut stream = TlsClient::connect(address, &config).0;
        stream.conn.complete_io(&mut stream.sock).unwrap();
        stream.conn.peer_certificates().unwrap()[0].to_vec()
    };
    let presented = || presented_at(&node.kafka[0]);
    let renew = |file: &str| {
        let renewed = setup.ca.issue("broker");
        renewed.write(Path::new(&setup.path(file)));
        renewed.certificate_der
    };
    let mut operator = TlsClient::connect(&node.kafka[0], &config);

    // The periodic reload may pick up one of these certificates, so each check is repeated with another one.
    let assert_no_reload = |client: &mut TlsClient, settings: &[(&str, &str)], validate_only: bool, code: ErrorCode| {
        let is_reloaded = || {
            let renewed = renew("broker.pem");
            let (found, message) = set_on_broker(client, settings, validate_only);
            assert_eq!(found, code, "{message}");
            assert!(!message.contains(PASSWORD.1), "{message}");
            presented() == renewed
        };
        poll_until("the request reloads nothing", is_reloaded, |is_reloaded| !*is_reloaded);
    };
    assert_no_reload(&mut operator, &[PATH], true, ErrorCode::None);
    let mut anonymous = TlsClient::connect(&node.kafka[0], &setup.client(None));
    assert_no_reload(&mut anonymous, &[PATH], false, ErrorCode::ClusterAuthorizationFailed);
    assert_no_reload(&mut operator, &[(PATH.0, "admin.pem")], false, ErrorCode::InvalidConfig);
    let (code, message) = set_on_broker(&mut operator, &[PATH, PASSWORD], false);
    assert!(code.is_error() && !message.contains(PASSWORD.1), "{message}");
    assert_no_reload(&mut operator, &[PATH, PASSWORD], false, code);

    // The controller rejects every `ssl.*` value for this broker, so a success also shows that none was stored.
    for setting in [PATH, ("ssl.keystore.location", "broker.pem"), ("ssl.truststore.location", "ca.pem")] {
        let renewed = renew("broker.pem");
        let (code, message) = set_on_broker(&mut operator, &[setting], false);
        assert_eq!(code, ErrorCode::None, "{message}");
        assert_eq!(presented(), renewed, "{setting:?}");
    }
    let renewed = renew("admin.pem");
    let admin_path = ("listener.name.admin.ssl.keystore.location", "admin.pem");
    assert_eq!(set_on_broker(&mut operator, &[admin_path], false).0, ErrorCode::None);
    assert_eq!(presented_at(&node.admin), renewed);
    let renewed = renew("broker.pem");
    assert_eq!(replace_on_broker(&mut operator, PATH), ErrorCode::None);
    assert_eq!(presented(), renewed);

    std::fs::write(setup.path("broker.pem"), setup.ca.issue("broker").key_pem).unwrap();
    for validate_only in [true, false] {
        let (code, message) = set_on_broker(&mut operator, &[PATH], validate_only);
        assert_eq!(code, ErrorCode::InvalidConfig, "{message}");
        assert!(message.contains("keeps its previous certificates") && message.contains("broker.pem"), "{message}");
        assert_eq!(presented(), renewed);
    }
    assert!(!node.server.log().iter().any(|line| line.contains(PASSWORD.1)), "the log should hide the password");
}

#[test]
fn expired_certificate_is_a_finding() {
    let setup = Setup::new();
    let expired = setup.ca.issue_with("broker", |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
    expired.write(Path::new(&setup.path("broker.pem")));
    let node = setup.start(&["SSL"], &[KEY_STORE]);
    let findings = || node.metric(r#"dohle_findings{id="certificate_expired",severity="critical"}"#);
    poll_until("the expiry is one finding", findings, |count| *count == Some(1));
    assert!(node.follow("certificate_expired").contains("broker.pem"), "the command should name the file to replace");
}

#[test]
fn dynamic_tls_settings_are_rejected() {
    use dohle::kafka_wire::messages::incremental_alter_configs::*;
    let setup = Setup::new();
    let node = setup.start(&["SSL"], &[KEY_STORE]);
    let name = "listener.name.ssl.ssl.keystore.location".into();
    let configs = vec![AlterableConfig { name, value: Some("other.pem".into()), ..Default::default() }];
    let resource = AlterConfigsResource { resource_type: 4, resource_name: "1".into(), configs, ..Default::default() };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
    let response = TlsClient::connect(&node.kafka[0], &setup.client(None)).call(1, &request).unwrap();
    assert_eq!(response.responses[0].error_code, ErrorCode::InvalidConfig);
    assert!(format!("{response:?}").contains("replace the certificate files"), "{response:?}");
}

#[test]
fn idle_connection_uses_at_most_40_kib() {
    const CONNECTIONS: usize = 1000;
    let setup = Setup::new();
    let (node, config) = (setup.start(&["SSL"], &[KEY_STORE]), setup.client(None));
    let request = produce_request(Default::default(), 0, batch(&[0; 100_000])); // makes the buffers grow
    let connect = |_| {
        let mut client = TlsClient::connect(&node.kafka[0], &config);
        client.call(13, &request).unwrap();
        client
    };
    let _warm_up: Vec<_> = (0..10).map(connect).collect();
    let before = node.memory_kib("RssAnon");
    let _idle: Vec<_> = (0..CONNECTIONS).map(connect).collect();
    let each = node.memory_kib("RssAnon").saturating_sub(before) / CONNECTIONS;
    println!("an idle TLS connection uses {each} KiB");
    assert!(each <= 40, "{each} KiB");
}

#[test]
fn ten_thousand_hostile_connections_are_bounded_and_closed() {
    let setup = Setup::new();
    let users = "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"pw\";";
    let settings = [KEY_STORE, "sasl.enabled.mechanisms=PLAIN", users, "max.connections=10"];
    let (node, config) = (setup.start(&["SASL_SSL", "SASL_PLAINTEXT"], &settings), setup.client(None));
    let log_in = || {
        let mut client = TlsClient::connect(&node.kafka[0], &config);
        client.call(1, &SaslHandshakeRequest { mechanism: "PLAIN".into() }).unwrap();
        let auth_bytes = bytes::Bytes::from_static(b"\0alice\0pw");
        let response = client.call(1, &SaslAuthenticateRequest { auth_bytes, ..Default::default() }).unwrap();
        assert!(response.error_code == ErrorCode::None && client.is_served(), "{response:?}");
    };
    let mut hello = Vec::new();
    ClientConnection::new(config.clone(), "localhost".try_into().unwrap()).unwrap().write_tls(&mut hello).unwrap();
    // Two records with the start of a 64 KiB ClientHello, just below the limit for a handshake.
    let record = |first: &[u8]| [&[0x16, 3, 1, 0x3f, 0], first, &vec![0; 0x3f00 - first.len()]].concat();
    let large_hello = [record(&[1, 0, 0xff, 0]), record(&[])].concat();
    let handshake = framed(1, 1, &SaslHandshakeRequest { mechanism: "PLAIN".into() });
    let large_login = [&handshake[..], &500_000_i32.to_be_bytes(), &[0; 60_000]].concat();
    let attacks: [(&str, usize, &[u8]); 5] = [
        ("announces 2 GiB", 1, &i32::MAX.to_be_bytes()),
        ("stalls in a large SASL request", 1, &large_login),
        ("stays silent", 0, &[]),
        ("stalls in a large ClientHello", 0, &large_hello),
        ("stalls after its ClientHello", 0, &hello),
    ];
    log_in();
    let before = node.memory_kib("VmRSS");
    let mut sockets = Vec::new();
    for (name, listener, bytes) in attacks {
        sockets.clear();
        for index in 0..10_000 {
            let mut socket = TcpStream::connect(&node.kafka[listener]).unwrap();
            let _ = socket.write_all(bytes); // the server may close it at once
            sockets.push(socket);
            if index % 2500 == 2499 {
                log_in();
            }
        }
        let growth = node.memory_kib("VmHWM").saturating_sub(before) / 1024;
        println!("a client that {name}: peak growth so far {growth} MiB");
        assert!(growth <= 150, "{name}: {growth} MiB");
    }
    let all_accepted = Instant::now(); // the last login was accepted after all other connections
    for socket in &mut sockets {
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let ended = socket.read_to_end(&mut Vec::new());
        assert!(ended.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::ConnectionReset), "{ended:?}");
    }
    println!("all were closed after {:?}", all_accepted.elapsed());
    assert!(all_accepted.elapsed() < Duration::from_secs(12), "the limit is 10 s, and the machine may be busy");
    assert!(node.metric(r#"dohle_handshakes_total{listener="SASL_SSL",outcome="timed_out"}"#) > Some(0));
}

#[test]
fn the_bytes_beneath_tls_are_limited_until_the_login() {
    let setup = Setup::new();
    let users = "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"pw\";";
    let node = setup.start(&["SASL_SSL"], &[KEY_STORE, "sasl.enabled.mechanisms=PLAIN", users]);
    let start_login = || {
        let mut client = TlsClient::connect(&node.kafka[0], &setup.client(None));
        client.call(1, &SaslHandshakeRequest { mechanism: "PLAIN".into() }).unwrap();
        client
    };
    // Each write becomes a record of 23 bytes.
    let call_bytewise = |client: &mut TlsClient, frame: &[u8]| -> std::io::Result<()> {
        frame.chunks(1).try_for_each(|byte| client.0.write_all(byte))?;
        let mut length = [0; 4];
        client.0.read_exact(&mut length)?;
        client.0.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize])
    };

    let login = SaslAuthenticateRequest { auth_bytes: vec![b'x'; 4_000].into(), ..Default::default() };
    assert!(start_login().call(1, &login).is_ok(), "the message itself should be within the limits");
    assert!(call_bytewise(&mut start_login(), &framed(1, 1, &login)).is_err());

    let mut client = start_login();
    assert_eq!(client.authenticate(b"\0alice\0pw".to_vec()).unwrap().error_code, ErrorCode::None);
    for _ in 0..300 {
        call_bytewise(&mut client, &framed(0, 1, &ApiVersionsRequest::default())).unwrap();
    }
}
