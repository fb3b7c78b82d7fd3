//! The certificate, the secret file and the passwords of a simulated cluster.
//!
//! The TLS library draws its own random numbers, so the encrypted bytes differ between two runs of a seed. Only their
//! lengths can affect the simulation. Ed25519 signatures have a fixed length, unlike the ECDSA signatures of the
//! certificates that nodes generate, so the nodes are configured with an Ed25519 certificate.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::LazyLock;

use aws_lc_rs::signature::Ed25519KeyPair;
use base64::prelude::{BASE64_STANDARD, Engine};
use dohle::base::World;
use dohle::client::{ClientRuntime, ClientSecurity};
use dohle::config::RawSetting;
use dohle::metadata::security::ADMIN_USER;
use dohle::metadata::users::ScramMechanism;
use rcgen::{CertificateParams, KeyPair};

use super::LOGIN_LIFETIME;
use crate::cluster::node::NAMES;
use crate::cluster::{Protection, Workload};

pub const MECHANISM: ScramMechanism = ScramMechanism::Sha256;
pub const ADMIN_PASSWORD: &str = "sesame";

/// A self-signed certificate for all nodes, and its private key. Both are in Base64.
static CERTIFICATE_AND_KEY: LazyLock<(String, String)> = LazyLock::new(|| {
    let key = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).expect("failed to derive the key");
    let key = key.to_pkcs8v1().expect("failed to encode the key");
    let pair = KeyPair::try_from(key.as_ref()).expect("failed to parse the key");
    let certificate = CertificateParams::new(NAMES.map(String::from)).and_then(|params| params.self_signed(&pair));
    (BASE64_STANDARD.encode(certificate.expect("failed to sign the certificate").der()), BASE64_STANDARD.encode(key))
});

fn pem(label: &str, base64: &str) -> String {
    format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----")
}

pub fn write_secret(world: &World, path: &str) -> io::Result<()> {
    let ((certificate, key), peer) = (&*CERTIFICATE_AND_KEY, BASE64_STANDARD.encode([2; 32]));
    let authority = format!("ca.certificate={certificate}\nca.key={key}");
    let text = format!("peer.secret={peer}\n{authority}\nadmin.password={ADMIN_PASSWORD}\nend\n");
    world.disk.replace_private(Path::new(path), text.as_bytes())
}

/// Returns the security settings of a node. If the cluster is locked from the start, also writes the secret file, which
/// a disk wipe may have removed.
pub fn prepare_node(world: &World, workload: Workload) -> io::Result<Vec<RawSetting>> {
    if !workload.is_secured() {
        return Ok(Vec::new());
    }
    let (certificate, key) = &*CERTIFICATE_AND_KEY;
    let mut settings = vec![
        format!("ssl.keystore.certificate.chain={}", pem("CERTIFICATE", certificate)),
        format!("ssl.keystore.key={}", pem("PRIVATE KEY", key)),
        format!("connections.max.reauth.ms={}", LOGIN_LIFETIME.as_millis()),
    ];
    if workload.protection == Protection::Locked {
        write_secret(world, "/cluster.secret")?;
        settings.push("dohle.secret.file=/cluster.secret".to_owned());
    }
    Ok(settings.iter().map(|it| RawSetting::from_set_arg(it).expect("the setting is a key=value pair")).collect())
}

/// Returns the client settings that trust the nodes' certificate.
pub fn trust() -> BTreeMap<String, String> {
    [("ssl.truststore.certificates".to_owned(), pem("CERTIFICATE", &CERTIFICATE_AND_KEY.0))].into()
}

/// Returns the runtime of a client that logs in with SCRAM over TLS.
pub fn runtime(world: &World, user: &str, password: &str) -> ClientRuntime {
    let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
    let jaas = format!("{module} required username=\"{user}\" password=\"{password}\";");
    let login = [("security.protocol", "SASL_SSL"), ("sasl.mechanism", MECHANISM.name()), ("sasl.jaas.config", &jaas)];
    let mut properties = trust();
    properties.extend(login.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let security = ClientSecurity::from_properties(world, &properties).expect("invalid client properties");
    ClientRuntime { security, ..ClientRuntime::from(world) }
}

pub fn admin_runtime(world: &World) -> ClientRuntime {
    runtime(world, ADMIN_USER, ADMIN_PASSWORD)
}

/// Returns the password that a restricted user has after this number of changes. It is also used as the salt, so that
/// the model can tell from a stored credential which password it belongs to.
pub fn password(user: &str, changes: u64) -> String {
    format!("{user}-password-{changes}")
}

/// Returns whether `text` contains a password that any user has ever had.
pub fn contains_password(text: &str) -> bool {
    text.contains(ADMIN_PASSWORD) || text.contains("-password-")
}
