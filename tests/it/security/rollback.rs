//! Tests that no password works while a node's metadata may be outdated, for example after a restore.
//!
//! A real node repairs its metadata within moments, so the test opens ports whose security state it controls.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use dohle::admin::port::{AdminGate, AdminPort, NodeServices};
use dohle::config::listener::Protocol;
use dohle::config::{NodeConfig, RawSetting};
use dohle::host;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialUpsertion,
};
use dohle::metadata::security::SecurityStage;
use dohle::metadata::users::ScramMechanism;
use dohle::node::RunningNode;
use dohle::quorum::SetOnce;
use dohle::security::scram;
use dohle::server::kafka::listener::{BoundListener, KafkaPort};
use dohle::server::registry::SchemaRegistry;
use dohle::server::security::NodeSecurity;
use dohle::telemetry::Health;
use tokio::sync::watch;
use tokio::task::block_in_place;

use super::admin::basic;
use super::sasl::{authenticate, handshake, plain, start_scram};
use crate::cluster::free_address;
use crate::kafka_api::WireClient;

const USER: &str = "mallory";
const PASSWORD: &str = "planted";
const MECHANISMS: [&str; 2] = ["PLAIN", "SCRAM-SHA-256"];

fn create_user(address: &str) {
    let upsertion = ScramCredentialUpsertion {
        name: USER.into(),
        mechanism: ScramMechanism::Sha256.code(),
        iterations: 4096,
        salt: "salt".into(),
        salted_password: scram::salt_password(ScramMechanism::Sha256, PASSWORD, b"salt", 4096).into(),
        ..Default::default()
    };
    let request = AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() };
    assert_eq!(WireClient::connect(address).call_latest(&request).results[0].error_code, ErrorCode::None);
}

fn log_in_with(mechanism: &str, address: &str) -> ErrorCode {
    let mut wire = WireClient::connect(address);
    assert_eq!(handshake(&mut wire, 1, mechanism).error_code, ErrorCode::None);
    let message = match mechanism {
        "PLAIN" => plain(USER, PASSWORD),
        _ => start_scram(&mut wire, ScramMechanism::Sha256, USER, PASSWORD).1,
    };
    authenticate(&mut wire, message).error_code
}

/// Returns the result of a login with each mechanism.
fn log_in(address: &str) -> [ErrorCode; 2] {
    MECHANISMS.map(|mechanism| log_in_with(mechanism, address))
}

/// Returns the HTTP status of a request for the metrics.
fn scrape(address: &str) -> u16 {
    let (mut stream, authorization) = (TcpStream::connect(address).unwrap(), basic(USER, PASSWORD));
    write!(stream, "GET /metrics HTTP/1.1\r\nConnection: close\r\nAuthorization: {authorization}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response[9..12].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_password_works_while_the_metadata_is_outdated_or_rolled_back() {
    let (world, data) = (host::world(), tempfile::tempdir().unwrap());
    let [open, sasl, admin] = [(); 3].map(|()| free_address());
    let flags = [
        RawSetting::flag("--data-dir", data.path().to_str().unwrap()),
        RawSetting::flag("--listen", &open),
        RawSetting::flag("--peer-listen", "127.0.0.1:0"),
        RawSetting::flag("--admin-listen", "127.0.0.1:0"),
        RawSetting::from_set_arg("sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256").unwrap(),
    ];
    let (config, _) = NodeConfig::load(None, [], &flags);
    let node = RunningNode::start(&world, &config).await.unwrap();
    node.ready().await;
    block_in_place(|| create_user(&open));

    let (broker, security) = (node.broker().unwrap(), NodeSecurity::open(&world, &config.settings));
    let bound = BoundListener {
        name: "PLAINTEXT".to_owned(),
        is_address_guessed: false,
        protocol: Protocol::SaslPlaintext,
        tls: None,
        listener: world.network.listen(&sasl).await.unwrap(),
    };
    let _kafka_port = KafkaPort::open(broker, &[world.executor.reactor("test")], vec![bound], security.clone());
    let gate = AdminGate::new(&world, &config, security.clone(), &[]).unwrap();
    let mut admin_port =
        AdminPort::open(&world, world.network.listen(&admin).await.unwrap(), Health::default(), gate).await;
    let (_images, images) = watch::channel(broker.image());
    let cluster = node.membership().cluster;
    // The admin port is that of a node without a broker.
    let services = NodeServices {
        cluster,
        node: node.membership().node,
        schema_registry: SchemaRegistry::without_broker(&world, cluster, images.clone()),
        images,
        broker: None,
        controller: SetOnce::default(),
        kafka: None,
        remote: None,
        quorum: Box::new(|| Box::pin(async { None })),
        security: security.clone(),
    };
    admin_port.attach(&world, services);

    block_in_place(|| {
        security.updates().is_admin_locked.send_replace(true);
        assert_eq!(scrape(&admin), 503, "the node has not caught up yet");

        // A node that is still catching up can know a stage that its broker lacks. A login must wait for the broker,
        // because clients do not retry a rejected password. The test ends the difference by lowering the stage.
        security.updates().stage.send_replace(SecurityStage::Audit);
        let (sender, early_logins) = mpsc::sync_channel(MECHANISMS.len());
        thread::scope(|scope| {
            for mechanism in &MECHANISMS {
                scope.spawn(|| sender.send(log_in_with(mechanism, &sasl)));
            }
            assert_eq!(early_logins.recv_timeout(Duration::from_millis(500)), Err(RecvTimeoutError::Timeout));
            security.updates().stage.send_replace(SecurityStage::Open);
            security.updates().is_caught_up.send_replace(true);
        });
        assert_eq!(early_logins.try_iter().collect::<Vec<_>>(), [ErrorCode::None; 2]);
        assert_eq!((log_in(&sasl), scrape(&admin)), ([ErrorCode::None; 2], 200));

        // The metadata is still at the stage `Open`.
        security.updates().stage.send_replace(SecurityStage::Audit);
        assert_eq!((log_in(&sasl), scrape(&admin)), ([ErrorCode::SaslAuthenticationFailed; 2], 503));
    });
    Box::pin(node.stop()).await;
}
