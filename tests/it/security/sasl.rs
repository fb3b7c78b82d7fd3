//! Tests of SASL on the wire: the mechanisms, what a client may do before its login, and the end of a session.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use dohle::base::ids::Uuid;
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use dohle::kafka_wire::messages::api_versions::ApiVersionsRequest;
use dohle::kafka_wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::messages::metadata::MetadataRequest;
use dohle::kafka_wire::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use dohle::kafka_wire::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use dohle::kafka_wire::{ApiKey, ErrorCode};
use dohle::metadata::users::ScramMechanism;
use dohle::security::scram::{self, ScramClient};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::admin::basic;
use super::certificates::TestCa;
use super::peers::Secret;
use super::quotas::wait_for_first_quota;
use crate::cluster::free_address;
use crate::kafka_api::wire::{WireClient, batch, framed, now, produce_request};
use crate::process::{DOHLE, Server, TIMEOUT, eventually, http_get, http_text, poll_until};

const PASSWORD: &str = "correct horse";
pub(super) const ALL_PASSWORD_MECHANISMS: &str = "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512";
const SCRAM: [(&str, ScramMechanism); 2] =
    [("SCRAM-SHA-256", ScramMechanism::Sha256), ("SCRAM-SHA-512", ScramMechanism::Sha512)];

/// A node with an open listener and a SASL listener, and with the users `alice` and `bob`.
pub(super) struct Node {
    pub server: Server,
    pub open: String,
    sasl: String,
    pub admin: String,
    data: TempDir,
}

impl Node {
    pub fn start(settings: &[&str]) -> Self {
        let node = Self::start_in(TempDir::new().unwrap(), settings);
        let upsertions = ["alice", "bob"].into_iter().flat_map(|name| {
            SCRAM.map(|(_, mechanism)| ScramCredentialUpsertion {
                name: name.into(),
                mechanism: mechanism as i8,
                iterations: 4096,
                salt: Bytes::from_static(b"salt"),
                salted_password: scram::salt_password(mechanism, PASSWORD, b"salt", 4096).into(),
                ..Default::default()
            })
        });
        for upsertion in upsertions {
            node.alter_users(&AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() });
        }
        node
    }

    fn start_in(data: TempDir, settings: &[&str]) -> Self {
        let [open, sasl, admin] = [(); 3].map(|()| free_address());
        let mut command = Command::new(DOHLE);
        command.args(["server", "--log", "json", "--peer-listen", "127.0.0.1:0", "--admin-listen", &admin]);
        command.args(["--listen", &format!("PLAINTEXT://{open},SASL_PLAINTEXT://{sasl}")]);
        command.args(settings.iter().flat_map(|setting| ["--set", setting]));
        let mut server = Server::start("the server", command.arg("--data-dir").arg(data.path()));
        server.wait_until("the node is ready", || http_get(&admin, "/readyz").is_ok_and(|(status, _)| status == 200));
        Self { server, open, sasl, admin, data }
    }

    pub fn alter_users(&self, request: &AlterUserScramCredentialsRequest) {
        assert_eq!(WireClient::connect(&self.open).call_latest(request).results[0].error_code, ErrorCode::None);
    }

    /// Connects to the SASL listener and selects a mechanism.
    fn connect(&self, mechanism: &str) -> WireClient {
        let mut wire = WireClient::connect(&self.sasl);
        assert_eq!(handshake(&mut wire, 1, mechanism).error_code, ErrorCode::None);
        wire
    }

    pub fn log_in(&self, user: &str) -> WireClient {
        let mut wire = self.connect("PLAIN");
        assert_eq!(authenticate(&mut wire, plain(user, PASSWORD)).error_code, ErrorCode::None);
        wire
    }

    fn try_token(&self, token: &str) -> SaslAuthenticateResponse {
        authenticate(&mut self.connect("OAUTHBEARER"), bearer(token))
    }

    pub fn create_topic(&self) -> Uuid {
        let topic = CreatableTopic { name: "t".into(), num_partitions: 1, replication_factor: 1, ..Default::default() };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
        let mut wire = WireClient::connect(&self.open);
        let topic_id = wire.call_latest(&request).topics[0].topic_id;
        wait_until_open(&mut wire, topic_id);
        topic_id
    }

    /// Returns a metric of the SASL listener.
    fn metric(&self, name: &str) -> u64 {
        let prefix = format!("kafka_server_socket_server_metrics_{name}{{listener=\"SASL_PLAINTEXT\"}} ");
        let (_, text) = http_text(&self.admin, "/metrics").unwrap();
        text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
    }
}

fn handshake_request(mechanism: &str) -> SaslHandshakeRequest {
    SaslHandshakeRequest { mechanism: mechanism.into() }
}

pub(super) fn handshake(wire: &mut WireClient, version: i16, mechanism: &str) -> SaslHandshakeResponse {
    wire.call(version, &handshake_request(mechanism))
}

fn message(bytes: Vec<u8>) -> SaslAuthenticateRequest {
    SaslAuthenticateRequest { auth_bytes: bytes.into(), ..Default::default() }
}

pub(super) fn authenticate(wire: &mut WireClient, bytes: Vec<u8>) -> SaslAuthenticateResponse {
    wire.call_latest(&message(bytes))
}

pub(super) fn plain(user: &str, password: &str) -> Vec<u8> {
    format!("\0{user}\0{password}").into_bytes()
}

pub(super) fn bearer(token: &str) -> Vec<u8> {
    format!("n,,\x01auth=Bearer {token}\x01\x01").into_bytes()
}

/// Sends the first SCRAM message, and returns the client with its final message.
pub(super) fn start_scram(
    wire: &mut WireClient,
    mechanism: ScramMechanism,
    user: &str,
    password: &str,
) -> (ScramClient, Vec<u8>) {
    let mut client = ScramClient::new(mechanism, user, password, &[7; 16]);
    let challenge = authenticate(wire, client.first_message());
    let proof = client.final_message(&challenge.auth_bytes).unwrap();
    (client, proof)
}

pub(super) fn is_served(wire: &mut WireClient) -> bool {
    wire.try_call(12, &MetadataRequest::default()).is_some()
}

/// Asserts that the server closes the connection without sending anything more.
#[track_caller]
pub(super) fn assert_closed(wire: WireClient) {
    match wire.into_stream().read(&mut [0]) {
        Ok(read) => assert_eq!(read, 0, "the server should not respond"),
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset),
    }
}

/// Builds a Fetch request for the first record of a topic.
pub(super) fn fetch(topic_id: Uuid, max_wait: Duration) -> FetchRequest {
    let partitions = vec![FetchPartition { partition_max_bytes: 1024, ..Default::default() }];
    let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
    FetchRequest { max_wait_ms: max_wait.as_millis() as i32, min_bytes: 1, topics, ..Default::default() }
}

/// Waits until the node serves the first partition of a new topic. A slow node opens it only after the response.
pub(super) fn wait_until_open(wire: &mut WireClient, topic_id: Uuid) {
    let request = fetch(topic_id, Duration::ZERO);
    let attempt = || wire.call(17, &request).responses[0].partitions[0].error_code;
    poll_until("the partition is open", attempt, |code| !code.is_error());
}

#[test]
fn every_password_mechanism_works_in_every_version() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    // `None` stands for the raw tokens that follow SaslHandshake v0.
    for version in [None, Some(0), Some(1), Some(2)] {
        let connect = |mechanism| {
            let mut wire = WireClient::connect(&node.sasl);
            let apis = wire.call(0, &ApiVersionsRequest::default()).api_keys;
            assert!(apis.iter().any(|api| api.api_key == ApiKey::SaslAuthenticate.number()), "{apis:?}");
            assert_eq!(handshake(&mut wire, version.is_some().into(), mechanism).error_code, ErrorCode::None);
            wire
        };
        let send = |wire: &mut WireClient, bytes: Vec<u8>| match version {
            None => wire.send_frame(&bytes).ok().and_then(|()| wire.receive()).unwrap(),
            Some(version) => wire.call(version, &message(bytes)).auth_bytes,
        };
        let mut wire = connect("PLAIN");
        assert_eq!(send(&mut wire, plain("alice", PASSWORD)), "");
        assert!(is_served(&mut wire), "PLAIN in {version:?}");
        for (name, mechanism) in SCRAM {
            let (mut wire, mut client) = (connect(name), ScramClient::new(mechanism, "alice", PASSWORD, &[7; 16]));
            let proof = client.final_message(&send(&mut wire, client.first_message())).unwrap();
            client.verify(&send(&mut wire, proof)).unwrap();
            assert!(is_served(&mut wire), "{name} in {version:?}");
        }
    }
    assert_eq!(node.metric("successful_authentication_total"), 12);
    let mut wire = WireClient::connect(&node.sasl);
    handshake(&mut wire, 0, "PLAIN");
    wire.send_frame(&plain("alice", "wrong")).unwrap();
    assert_closed(wire);
}

#[test]
fn nothing_is_served_before_the_login() {
    let node = Node::start(&[]);
    let mut halfway = node.connect("SCRAM-SHA-256");
    start_scram(&mut halfway, ScramMechanism::Sha256, "alice", PASSWORD);
    for mut wire in [WireClient::connect(&node.sasl), node.connect("SCRAM-SHA-256"), halfway] {
        wire.send(12, &MetadataRequest::default());
        assert_closed(wire);
    }
    let mut wire = WireClient::connect(&node.sasl);
    let response = handshake(&mut wire, 1, "PLAIN");
    assert_eq!(response.error_code, ErrorCode::UnsupportedSaslMechanism);
    assert_eq!(response.mechanisms.iter().map(|name| name.as_str()).collect::<Vec<_>>(), SCRAM.map(|(name, _)| name));
    assert_closed(wire);
    // The frame is complete and valid, so only its size can be the reason to close the connection.
    let mut wire = WireClient::connect(&node.sasl);
    wire.send(1, &handshake_request(&"x".repeat(5_000)));
    assert_closed(wire);
    let mut wire = WireClient::connect(&node.sasl);
    assert_eq!((0..100).map_while(|_| wire.try_call(0, &ApiVersionsRequest::default())).count(), 4);
}

#[test]
fn a_request_that_arrives_together_with_the_login_is_served_only_if_it_succeeds() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    for (password, responses) in [(PASSWORD, 3), ("wrong", 2)] {
        let mut wire = WireClient::connect(&node.sasl);
        let login = [framed(1, 1, &handshake_request("PLAIN")), framed(2, 2, &message(plain("alice", password)))];
        wire.send_bytes(&[login.concat(), framed(12, 3, &MetadataRequest::default())].concat()).unwrap();
        assert_eq!((0..3).map_while(|_| wire.receive()).count(), responses);
    }
}

#[test]
fn sasl_requests_are_illegal_without_sasl_and_in_a_session_that_never_expires() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    for mut wire in [WireClient::connect(&node.open), node.log_in("alice")] {
        assert_eq!(handshake(&mut wire, 1, "PLAIN").error_code, ErrorCode::IllegalSaslState);
        assert_eq!(authenticate(&mut wire, plain("bob", PASSWORD)).error_code, ErrorCode::IllegalSaslState);
        assert!(is_served(&mut wire), "the connection should stay open");
    }
}

#[test]
fn an_unknown_user_looks_like_a_wrong_password() {
    let mut node = Node::start(&[ALL_PASSWORD_MECHANISMS, "connection.failed.authentication.delay.ms=300"]);
    let fail = |mut wire: WireClient, bytes| {
        let start = Instant::now();
        let response = authenticate(&mut wire, bytes);
        assert!(start.elapsed() >= Duration::from_millis(300), "the failure should be delayed");
        assert_eq!(response.error_code, ErrorCode::SaslAuthenticationFailed);
        assert_closed(wire);
        response
    };
    let [known, unknown] = ["alice", "mallory"].map(|user| {
        let mut wire = node.connect("SCRAM-SHA-512");
        let (_, proof) = start_scram(&mut wire, ScramMechanism::Sha512, user, "hunter2");
        [fail(wire, proof), fail(node.connect("PLAIN"), plain(user, "hunter2"))]
    });
    assert_eq!(known, unknown);
    assert_eq!(node.metric("failed_authentication_total"), 4);
    let log: Vec<Value> = (0..4).flat_map(|_| node.server.events_until("sasl.login_failed")).collect();
    let log = Value::from(log).to_string();
    assert!(log.contains("wrong password for User:alice") && !log.contains("hunter2"), "{log}");
}

#[test]
fn the_salt_of_an_unknown_user_survives_a_restart_and_differs_between_clusters() {
    let salt = |node: &Node| {
        let challenge = authenticate(&mut node.connect("SCRAM-SHA-256"), b"n,,n=mallory,r=x".to_vec()).auth_bytes;
        String::from_utf8_lossy(&challenge).split_once(",s=").unwrap().1.to_owned()
    };
    let settings = ["dohle.cluster.id=AAAAAAAAAAAAAAAAAAAAAQ"];
    let mut node = Node::start(&settings);
    let before = salt(&node);
    assert_ne!(before, salt(&Node::start(&settings)));
    node.server.kill();
    assert_eq!(before, salt(&Node::start_in(node.data, &settings)));
}

/// Connects to `address` from the loopback address `127.0.0.<host>`.
fn connect_from(host: u8, address: &str) -> TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let stream = runtime.block_on(socket.connect(address.parse().unwrap())).unwrap().into_std().unwrap();
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

#[test]
fn a_login_overtakes_a_flood_of_passwords_from_another_address() {
    assert_login_overtakes_flood(|_| 9, 8);
}

#[test]
fn a_login_from_a_known_address_overtakes_a_flood_from_many_addresses() {
    assert_login_overtakes_flood(|attempt| 10 + attempt as u8, 1);
}

/// Sends wrong passwords from the hosts that `flood_host` returns, and then a login from `user_host`. Only host 1 has
/// logged in before.
fn assert_login_overtakes_flood(flood_host: fn(usize) -> u8, user_host: u8) {
    const FLOOD: usize = 24;
    let secret = Secret::create();
    let locked = format!("dohle.secret.file={}", secret.path.display());
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS, &locked, "connection.failed.authentication.delay.ms=0"]);
    assert_eq!(authenticate(&mut node.connect("PLAIN"), plain("alice", PASSWORD)).error_code, ErrorCode::None);
    let over_http = format!("GET /metrics HTTP/1.1\r\nAuthorization: {}\r\n\r\n", basic("alice", "wrong"));
    let over_sasl = framed(1, 2, &message(plain("alice", "wrong")));
    for (address, login) in [(&node.sasl, &over_sasl[..]), (&node.admin, over_http.as_bytes())] {
        let connect = |host| {
            let mut stream = connect_from(host, address);
            if *address == node.sasl {
                let mut length = [0; 4];
                stream.write_all(&framed(1, 1, &handshake_request("PLAIN"))).unwrap();
                stream.read_exact(&mut length).unwrap();
                stream.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize]).unwrap();
            }
            stream
        };
        // On a slow machine, an attempt can time out, or the node can work through the flood before the login is sent.
        eventually("a login completes before half of the flood", || {
            let flood: Vec<_> = (0..FLOOD).map(|attempt| connect(flood_host(attempt))).collect();
            let user = connect(user_host);
            flood.iter().for_each(|mut stream| stream.write_all(login).unwrap());
            flood[0].peek(&mut [0]).unwrap(); // gives the node time to queue the rest of the flood
            (&user).write_all(login).unwrap();
            if user.peek(&mut [0]).unwrap_or(0) == 0 {
                return Err(format!("{address} closed the connection"));
            }
            flood.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
            let served = flood.iter().filter(|stream| stream.peek(&mut [0]).is_ok()).count();
            if served < FLOOD / 2 { Ok(()) } else { Err(format!("{address} served {served} others first")) }
        });
    }
}

#[test]
fn an_unknown_user_has_the_iteration_count_of_most_users() {
    let node = Node::start(&[]);
    let announced = |mechanism| {
        let challenge = authenticate(&mut node.connect(mechanism), b"n,,n=mallory,r=x".to_vec()).auth_bytes;
        String::from_utf8_lossy(&challenge).split_once(",i=").unwrap().1.parse::<i32>().unwrap()
    };
    // Alice and Bob start with 4096 iterations.
    for (name, iterations, expected) in [("carol", 8192, 4096), ("alice", 8192, 8192), ("carol", 4096, 4096)] {
        let upsertion = ScramCredentialUpsertion {
            name: name.into(),
            mechanism: ScramMechanism::Sha256.code(),
            iterations,
            salt: Bytes::from_static(b"salt"),
            salted_password: Bytes::from_static(b"unused"),
            ..Default::default()
        };
        node.alter_users(&AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() });
        assert_eq!(SCRAM.map(|(mechanism, _)| announced(mechanism)), [expected, 4096], "{name} has {iterations}");
    }
}

#[test]
fn a_user_who_is_deleted_during_an_exchange_cannot_finish_it() {
    let node = Node::start(&[]);
    let mut wire = node.connect("SCRAM-SHA-256");
    let (_, proof) = start_scram(&mut wire, ScramMechanism::Sha256, "alice", PASSWORD);
    let deletions = vec![ScramCredentialDeletion { name: "alice".into(), mechanism: 1, ..Default::default() }];
    node.alter_users(&AlterUserScramCredentialsRequest { deletions, ..Default::default() });
    assert_eq!(authenticate(&mut wire, proof).error_code, ErrorCode::SaslAuthenticationFailed);
}

#[test]
fn users_in_the_jaas_configuration_replace_the_scram_users_for_plain() {
    let jaas = "listener.name.sasl_plaintext.plain.sasl.jaas.config=\
                org.apache.kafka.common.security.plain.PlainLoginModule required user_carol=\"a b\";";
    let node = Node::start(&["listener.name.sasl_plaintext.sasl.enabled.mechanisms=PLAIN", jaas]);
    let is_accepted =
        |(user, password)| !authenticate(&mut node.connect("PLAIN"), plain(user, password)).error_code.is_error();
    assert_eq!([("carol", "a b"), ("carol", "a"), ("alice", PASSWORD)].map(is_accepted), [true, false, false]);
}

#[test]
fn a_reserved_name_in_the_jaas_configuration_is_accepted_only_if_super_users_lists_it() {
    let jaas = "listener.name.sasl_plaintext.plain.sasl.jaas.config=\
                org.apache.kafka.common.security.plain.PlainLoginModule required \
                user_carol=\"a\" user_ANONYMOUS=\"a\" user_local-operator=\"a\";";
    let mechanisms = "listener.name.sasl_plaintext.sasl.enabled.mechanisms=PLAIN";
    let node = Node::start(&[mechanisms, jaas, "super.users=User:ANONYMOUS"]);
    let is_accepted = |user| !authenticate(&mut node.connect("PLAIN"), plain(user, "a")).error_code.is_error();
    assert_eq!(["carol", "ANONYMOUS", "local-operator"].map(is_accepted), [true, true, false]);
}

#[test]
fn an_expired_session_ends_waiting_and_new_requests_but_can_be_renewed() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS, "connections.max.reauth.ms=2000"]);
    let topic = node.create_topic();
    let [mut renewing, mut producer, mut waiting] = [(); 3].map(|()| node.log_in("alice"));
    waiting.send(17, &fetch(topic, 2 * TIMEOUT));
    assert_closed(waiting); // the other two sessions began earlier, so they have expired too
    producer.send(13, &produce_request(topic, 0, batch(b"late")));
    assert_closed(producer);
    assert_eq!(node.metric("expired_connections_killed_count"), 2);

    assert_eq!(handshake(&mut renewing, 1, "PLAIN").error_code, ErrorCode::None);
    assert_eq!(authenticate(&mut renewing, plain("alice", PASSWORD)).session_lifetime_ms, 2000);
    let response = renewing.call(17, &fetch(topic, Duration::ZERO));
    assert_eq!(response.responses[0].partitions[0].high_watermark, 0, "the late record should not be appended");
    renewing.send(17, &fetch(topic, 2 * TIMEOUT));
    assert_closed(renewing);
    assert_eq!(node.metric("successful_reauthentication_total"), 1);
}

#[test]
fn an_illegal_sasl_request_closes_an_expired_session() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS, "connections.max.reauth.ms=2000"]);
    let topic = node.create_topic();
    let [mut stray, mut outdated, mut restarting, mut waiting] = [(); 4].map(|()| node.log_in("alice"));
    assert_eq!(handshake(&mut restarting, 1, "PLAIN").error_code, ErrorCode::None);
    waiting.send(17, &fetch(topic, 2 * TIMEOUT));
    assert_closed(waiting); // the other sessions began earlier, so they have expired too
    assert_eq!(authenticate(&mut stray, plain("alice", PASSWORD)).error_code, ErrorCode::IllegalSaslState);
    assert_eq!(handshake(&mut outdated, 0, "PLAIN").error_code, ErrorCode::IllegalSaslState);
    assert_eq!(handshake(&mut restarting, 1, "PLAIN").error_code, ErrorCode::IllegalSaslState);
    for wire in [stray, outdated, restarting] {
        assert_closed(wire);
    }
}

#[test]
fn a_failed_reauthentication_closes_the_connection() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS, "connections.max.reauth.ms=600000"]);
    for attempt in [plain("bob", PASSWORD), plain("alice", "wrong")] {
        let mut wire = node.log_in("alice");
        assert_eq!(handshake(&mut wire, 1, "PLAIN").error_code, ErrorCode::None);
        let retry = framed(2, 8, &message(plain("alice", PASSWORD)));
        wire.send_bytes(&[framed(2, 7, &message(attempt)), retry].concat()).unwrap();
        let response = wire.read_response_to::<SaslAuthenticateRequest>(2, 7);
        assert_eq!(response.error_code, ErrorCode::SaslAuthenticationFailed);
        assert_closed(wire);
    }
    let mut wire = node.log_in("alice");
    handshake(&mut wire, 1, "SCRAM-SHA-256");
    let (_, proof) = start_scram(&mut wire, ScramMechanism::Sha256, "alice", PASSWORD);
    assert_eq!(authenticate(&mut wire, proof).error_code, ErrorCode::SaslAuthenticationFailed);
    assert_closed(wire);
    assert_eq!(node.metric("failed_reauthentication_total"), 3);
}

fn signing_key(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

pub(super) fn key_set(id: u8) -> String {
    let x = BASE64_URL_SAFE_NO_PAD.encode(signing_key(id).public_key());
    json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": x}]}).to_string()
}

/// Builds a token that expires after `lifetime_ms`, and that is too large for the other mechanisms.
pub(super) fn token(key_id: u8, lifetime_ms: i64) -> String {
    token_for("alice", key_id, lifetime_ms)
}

pub(super) fn token_for(subject: &str, key_id: u8, lifetime_ms: i64) -> String {
    let header = json!({"alg": "EdDSA", "kid": key_id.to_string()});
    let claims = json!({"sub": subject, "exp": (now().0 + lifetime_ms) / 1000, "groups": "g".repeat(10_000)});
    let signed = [header, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signing_key(key_id).sign(signed.as_bytes())))
}

fn start_with_oauth(url: &str, more: &[&str]) -> Node {
    let url = format!("sasl.oauthbearer.jwks.endpoint.url={url}");
    Node::start_in(TempDir::new().unwrap(), &[&["sasl.enabled.mechanisms=OAUTHBEARER", &url], more].concat())
}

#[test]
fn a_token_needs_a_known_key_and_limits_the_session() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("keys.json");
    std::fs::write(&path, key_set(1)).unwrap();
    let node = start_with_oauth(&format!("file://{}", path.display()), &["sasl.oauthbearer.clock.skew.seconds=600"]);
    assert!((1..=3_600_000).contains(&node.try_token(&token(1, 3_600_000)).session_lifetime_ms), "exp limits it");
    assert_eq!(node.try_token(&token(1, -700_000)).error_code, ErrorCode::SaslAuthenticationFailed);
    let mut wire = node.connect("OAUTHBEARER");
    assert_eq!(authenticate(&mut wire, bearer(&token(1, -1_000))).session_lifetime_ms, 1);
    wire.send(12, &MetadataRequest::default());
    assert_closed(wire);

    let is_accepted = |key_id| !node.try_token(&token(key_id, 3_600_000)).error_code.is_error();
    std::fs::write(&path, key_set(2)).unwrap();
    assert_eq!([2, 1].map(is_accepted), [true, false], "an unknown key should cause a reload");
    std::fs::write(&path, key_set(3)).unwrap();
    assert_eq!([3, 2].map(is_accepted), [false, true], "a second reload should not follow within a minute");
}

/// Serves the current contents of `response` over HTTPS, and returns the URL.
fn serve_https(ca: &TestCa, response: Arc<Mutex<String>>) -> String {
    let certificate = ca.issue("issuer");
    let key = PrivateKeyDer::from_pem_slice(certificate.key_pem.as_bytes()).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![certificate.certificate_der.into()], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}/keys", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let mut stream = rustls::StreamOwned::new(rustls::ServerConnection::new(config.clone()).unwrap(), socket);
            let head: Vec<_> =
                BufReader::new(&mut stream).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
            if head.first().is_some_and(|line| line == "GET /keys HTTP/1.1") {
                let response = response.lock().unwrap().clone();
                drop(stream.write_all(response.as_bytes()).and_then(|()| stream.flush()));
            }
        }
    });
    url
}

#[test]
fn keys_are_downloaded_only_from_a_trusted_server_and_survive_its_failures() {
    let ok = |body: String| format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let (dir, ca, response) = (TempDir::new().unwrap(), TestCa::new("CA"), Arc::new(Mutex::new(ok(key_set(1)))));
    let url = serve_https(&ca, Arc::clone(&response));
    let start = |ca: &TestCa, file: &str| {
        let jaas = format!(
            "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
             ssl.truststore.type=PEM ssl.truststore.location=\"{}\";",
            ca.write(&dir.path().join(file))
        );
        start_with_oauth(&url, &[&jaas, "sasl.oauthbearer.jwks.endpoint.refresh.ms=100"])
    };
    let wait_for_error = |node: &mut Node, text: &str| {
        poll_until(text, || node.server.wait_for_event("sasl.keys_load_failed").to_string(), |it| it.contains(text));
    };
    wait_for_error(&mut start(&TestCa::new("another CA"), "other.pem"), "UnknownIssuer");

    let mut node = start(&ca, "ca.pem");
    let is_accepted = |node: &Node, key_id| !node.try_token(&token(key_id, 3_600_000)).error_code.is_error();
    assert!(is_accepted(&node, 1), "the keys should have been downloaded");
    let redirect = format!("HTTP/1.1 302 Found\r\nLocation: {url}\r\nContent-Length: 0\r\n\r\n");
    for (bad, error) in [(redirect, "302"), (ok(key_set(2) + &" ".repeat(1 << 20)), "length limit")] {
        *response.lock().unwrap() = bad;
        wait_for_error(&mut node, error);
        assert!(is_accepted(&node, 1), "the previous keys should stay in use");
    }
    *response.lock().unwrap() = ok(key_set(2));
    poll_until("the removed key is rejected", || is_accepted(&node, 1), |is_accepted| !is_accepted);
    assert!(is_accepted(&node, 2), "the new key should be in use");
}

#[test]
fn a_quota_of_a_user_throttles_only_that_user() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    let topic_id = node.create_topic();
    let set_quota = "quota set --user alice producer_byte_rate=1 --admin".split(' ');
    let output = Command::new(DOHLE).args(set_quota).arg(&node.admin).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    wait_for_first_quota(&node.admin);
    WireClient::connect(&node.open).produce(topic_id, 0, b"sent without a login");

    // All connections have the same client id and address, so only the login distinguishes them.
    let request = produce_request(topic_id, 0, batch(&[0; 1_000]));
    let is_throttled = |user| node.log_in(user).call_latest(&request).throttle_time_ms > 0;
    assert_eq!(["bob", "alice", "bob"].map(is_throttled), [false, true, false]);
}

/// Some clients send ApiVersions only before they log in, so the node must check it on both kinds of listener.
#[test]
fn a_client_that_expects_another_cluster_or_node_must_rebootstrap() {
    let node = Node::start(&[]);
    let metadata = WireClient::connect(&node.open).call(12, &MetadataRequest::default());
    let ours = metadata.cluster_id.unwrap().to_string();
    for address in [&node.open, &node.sasl] {
        let call = |cluster_id: &str, node_id| {
            let request = ApiVersionsRequest {
                client_software_name: "test".into(),
                client_software_version: "1".into(),
                cluster_id: Some(cluster_id.into()),
                node_id,
                ..Default::default()
            };
            let response = WireClient::connect(address).call(5, &request);
            (response.error_code, response.api_keys.len())
        };
        assert!(matches!(call(&ours, 1), (ErrorCode::None, 1..)), "{address}");
        assert_eq!(call(&ours, 2), (ErrorCode::RebootstrapRequired, 0));
        assert_eq!(call("MkU3OEVBNTcwNTJENDM2Qk", 1), (ErrorCode::RebootstrapRequired, 0));
    }
    let sample = r#"kafka_network_requestmetrics_errors_total{request="ApiVersions",error="REBOOTSTRAP_REQUIRED"} 4"#;
    let metrics = || http_text(&node.admin, "/metrics").unwrap().1;
    poll_until("the errors are counted", metrics, |text| text.lines().any(|line| line == sample));
}
