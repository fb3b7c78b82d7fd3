//! The secret file, which is the only thing that the nodes of a secure cluster have to share.
//!
//! The file is text, with one `key=value` pair per line. Its last line is `end`, so a file that is still being copied
//! is never mistaken for a complete one with fewer secrets.

use std::fmt;

use aws_lc_rs::hkdf;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::scram;
use crate::base::entropy::Entropy;
use crate::metadata::security::ADMIN_USER;
use crate::metadata::users::{ScramCredential, ScramMechanism};

/// Maximum number of peer secrets in a secret file. A rotation needs two, and the rest allow for unfinished rotations.
pub(crate) const MAX_PEER_SECRETS: usize = 4;

/// The name of the secret file in the data directory, which is used unless `dohle.secret.file` is set.
pub const SECRET_FILE: &str = "cluster.secret";

const HEADER: &str = "# The secret of a Dohle cluster. Whoever can read this file controls the cluster.\n";
const END: &str = "end";

/// Kafka's default number of SCRAM iterations. The generated password is too long to guess, so more would not help.
const SCRAM_ITERATIONS: u32 = 4096;

/// The contents of a secret file.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    /// The secrets with which nodes authenticate each other, newest first. There are several only during a rotation.
    pub peer_secrets: Vec<PeerSecret>,
    /// The self-signed certificate of the authority that signs each node's certificate, in DER format.
    pub ca_certificate: Vec<u8>,
    /// The private key of the cluster's certificate authority, in PKCS#8 format.
    pub ca_key: Vec<u8>,
    /// The password that the `admin` user gets when the cluster is secured.
    pub admin_password: String,
}

/// Random bytes from which nodes derive the key that they authenticate with.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerSecret([u8; 32]);

/// A short identifier of a `PeerSecret`. It reveals nothing about the secret, so it is safe to send and print.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Fingerprint(pub [u8; 8]);

/// The reason why a secret file could not be parsed. The message never quotes the file's contents.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error("it is incomplete, or is not a Dohle secret file")]
    Incomplete,
    #[error("line {0} is invalid")]
    InvalidLine(usize),
    #[error("it has no {0}")]
    MissingKey(&'static str),
    #[error("it has more than {MAX_PEER_SECRETS} peer secrets")]
    TooManySecrets,
}

impl ClusterSecret {
    pub fn parse(bytes: &[u8]) -> Result<Self, SecretError> {
        let text = str::from_utf8(bytes).ok().and_then(|text| text.trim_end().strip_suffix(END));
        let text = text.filter(|text| text.ends_with('\n')).ok_or(SecretError::Incomplete)?;
        let mut peer_secrets = Vec::new();
        let mut ca_certificate = None;
        let mut ca_key = None;
        let mut password = None;
        let lines = (1..).zip(text.lines().map(str::trim));
        for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
            let invalid = || SecretError::InvalidLine(number);
            let (key, value) = line.split_once('=').ok_or_else(invalid)?;
            let decode = || BASE64.decode(value).map_err(|_| invalid());
            match key {
                "peer.secret" => peer_secrets.push(PeerSecret(decode()?.try_into().map_err(|_| invalid())?)),
                "ca.certificate" => ca_certificate = Some(decode()?),
                "ca.key" => ca_key = Some(decode()?),
                // Letters and digits need no escaping in `client.properties`.
                "admin.password" if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_alphanumeric()) => {
                    password = Some(value.to_owned());
                }
                _ => return Err(invalid()),
            }
        }
        match peer_secrets.len() {
            0 => Err(SecretError::MissingKey("peer.secret")),
            count if count > MAX_PEER_SECRETS => Err(SecretError::TooManySecrets),
            _ => Ok(Self {
                peer_secrets,
                ca_certificate: ca_certificate.ok_or(SecretError::MissingKey("ca.certificate"))?,
                ca_key: ca_key.ok_or(SecretError::MissingKey("ca.key"))?,
                admin_password: password.ok_or(SecretError::MissingKey("admin.password"))?,
            }),
        }
    }

    /// Returns the text of the secret file.
    pub fn encode(&self) -> String {
        let line = |key: &str, bytes: &[u8]| format!("{key}={}\n", BASE64.encode(bytes));
        let peers: String = self.peer_secrets.iter().map(|secret| line("peer.secret", &secret.0)).collect();
        let authority = line("ca.certificate", &self.ca_certificate) + &line("ca.key", &self.ca_key);
        format!("{HEADER}{peers}{authority}admin.password={}\n{END}\n", self.admin_password)
    }

    /// Returns the fingerprints of the peer secrets, newest first.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.peer_secrets.iter().map(PeerSecret::fingerprint).collect()
    }

    /// Derives the initial SCRAM credentials of the `admin` user. This takes a few milliseconds.
    pub fn admin_credentials(&self, entropy: &dyn Entropy) -> Vec<(ScramMechanism, ScramCredential)> {
        let derive = |mechanism| {
            let salt = scram::new_salt(random_bytes(entropy));
            let salted = scram::salt_password(mechanism, &self.admin_password, &salt, SCRAM_ITERATIONS);
            (mechanism, scram::credential(mechanism, &salted, &salt, SCRAM_ITERATIONS))
        };
        [ScramMechanism::Sha256, ScramMechanism::Sha512].map(derive).into()
    }

    /// Returns the certificate of the cluster's certificate authority in PEM format.
    pub fn ca_pem(&self) -> String {
        let encoded = BASE64.encode(&self.ca_certificate);
        let lines: Vec<_> = encoded.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    }

    /// Returns the text of a `client.properties` file with which Kafka's tools log in as `admin`. It refers to no other
    /// file, so it also works on another machine.
    pub fn client_properties(&self) -> String {
        format!(
            "# Logs in to a Dohle cluster as a super user. Keep this file private.\n\
             security.protocol=SASL_SSL\n\
             sasl.mechanism=SCRAM-SHA-512\n\
             sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"{ADMIN_USER}\" password=\"{}\";\n\
             ssl.truststore.type=PEM\n\
             ssl.truststore.certificates={}\n",
            self.admin_password,
            self.ca_pem().trim_end().replace('\n', "\\n"),
        )
    }
}

impl PeerSecret {
    pub fn generate(entropy: &dyn Entropy) -> Self {
        Self(random_bytes(entropy))
    }

    pub fn fingerprint(&self) -> Fingerprint {
        let derived = self.derive(b"fingerprint");
        Fingerprint(std::array::from_fn(|index| derived[index]))
    }

    /// Returns the seed of the Ed25519 key with which nodes authenticate each other.
    pub fn key_seed(&self) -> [u8; 32] {
        self.derive(b"ed25519 key")
    }

    fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        let mut derived = [0; 32];
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, b"dohle peer secret").extract(&self.0);
        let expanded = key.expand(&[purpose], hkdf::HKDF_SHA256).and_then(|output| output.fill(&mut derived));
        expanded.expect("the buffer should have the length of a SHA-256 hash");
        derived
    }
}

/// Returns a password of 128 random bits, in hexadecimal.
pub(crate) fn generate_password(entropy: &dyn Entropy) -> String {
    format!("{:032x}", u128::from_be_bytes(random_bytes(entropy)))
}

fn random_bytes<const N: usize>(entropy: &dyn Entropy) -> [u8; N] {
    let mut bytes = [0; N];
    entropy.fill(&mut bytes);
    bytes
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> ClusterSecret {
        ClusterSecret {
            peer_secrets: vec![PeerSecret([1; 32]), PeerSecret([2; 32])],
            ca_certificate: vec![3; 100],
            ca_key: vec![4; 50],
            admin_password: "friend".to_owned(),
        }
    }

    #[test]
    fn only_the_complete_file_is_accepted() {
        let text = example().encode();
        assert!(ClusterSecret::parse(text.as_bytes()) == Ok(example()));
        assert!(ClusterSecret::parse(text.replace('\n', "\r\n").as_bytes()) == Ok(example()));
        for length in 0..text.trim_end().len() {
            assert_eq!(ClusterSecret::parse(&text.as_bytes()[..length]).err(), Some(SecretError::Incomplete));
        }
    }

    #[test]
    fn invalid_files_are_rejected() {
        let error = |from: &str, to: &str| ClusterSecret::parse(example().encode().replace(from, to).as_bytes()).err();
        assert_eq!(error("peer.secret=", "#"), Some(SecretError::MissingKey("peer.secret")));
        assert_eq!(error("ca.key=", "#"), Some(SecretError::MissingKey("ca.key")));
        assert_eq!(error("peer.secret=", "peer.secret=AAAA"), Some(SecretError::InvalidLine(2)));
        assert_eq!(error("friend", "a\"b"), Some(SecretError::InvalidLine(6)));
        assert_eq!(error("friend", ""), Some(SecretError::InvalidLine(6)));
    }

    /// Checks that key derivation from a peer secret does not change, because nodes of different releases must agree on
    /// it. The expected value was computed with Python's `hmac`.
    #[test]
    fn derivation_is_stable_and_the_fingerprint_is_not_part_of_the_key() {
        let secret = PeerSecret([1; 32]);
        assert_eq!(secret.fingerprint().to_string(), "667f7eb27c20be6a");
        assert_ne!(secret.key_seed()[..8], secret.fingerprint().0);
    }
}
