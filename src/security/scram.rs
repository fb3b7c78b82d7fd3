//! SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677), for both the server and the client.
//!
//! ```text
//! client-first   n,,n=USER,r=CLIENT_NONCE
//! server-first   r=CLIENT_NONCE SERVER_NONCE,s=SALT,i=ITERATIONS
//! client-final   c=biws,r=CLIENT_NONCE SERVER_NONCE,p=PROOF
//! server-final   v=SIGNATURE
//! ```
//!
//! The password never crosses the network, and the server stores only keys that are derived from it. As in Kafka, there
//! is no channel binding, and names and passwords are used as UTF-8 without normalization. Callers supply all
//! randomness.

use std::num::NonZeroU32;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::metadata::users::{ScramCredential, ScramMechanism, Users};

#[cfg(test)]
mod tests;

/// The iteration count that Kafka's tools use by default. It is also the lowest that Kafka accepts.
pub const DEFAULT_ITERATIONS: u32 = 4_096;
/// The highest iteration count that the SCRAM client accepts from a server. Kafka stores no credential with more.
const MAX_ITERATIONS: u32 = 16_384;

/// The reason why a SCRAM exchange failed. It never contains a part of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScramError {
    #[error("the SCRAM message is malformed")]
    Malformed,
    #[error("the authorization id differs from the user name")]
    AuthorizationId,
    #[error("delegation tokens are not supported")]
    DelegationToken,
    #[error("the SCRAM message belongs to another exchange")]
    WrongNonce,
    #[error("the user is unknown or the password is wrong")]
    WrongProof,
    #[error("the server asked for an unsafe SCRAM iteration count")]
    Iterations,
    #[error("the server could not prove that it knows the user's credential")]
    WrongSignature,
}

/// Derives the salted password with PBKDF2. This takes milliseconds, so a server must run it on a worker.
pub fn salt_password(mechanism: ScramMechanism, password: impl AsRef<[u8]>, salt: &[u8], iterations: u32) -> Vec<u8> {
    let (algorithm, length) = match mechanism {
        ScramMechanism::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, digest::SHA256_OUTPUT_LEN),
        ScramMechanism::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, digest::SHA512_OUTPUT_LEN),
    };
    let mut salted_password = vec![0; length];
    let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    pbkdf2::derive(algorithm, iterations, salt, password.as_ref(), &mut salted_password);
    salted_password
}

/// Builds the credential that a server stores for a salted password.
pub fn credential(mechanism: ScramMechanism, salted_password: &[u8], salt: &[u8], iterations: u32) -> ScramCredential {
    ScramCredential {
        salt: salt.to_vec(),
        iterations,
        stored_key: hash(mechanism, &client_key(mechanism, salted_password)),
        server_key: sign(mechanism, salted_password, b"Server Key"),
    }
}

/// Returns whether `credential` was derived from `password`. This is as slow as [`salt_password`].
pub fn verify_password(credential: &ScramCredential, mechanism: ScramMechanism, password: impl AsRef<[u8]>) -> bool {
    let salted_password = salt_password(mechanism, password, &credential.salt, credential.iterations);
    is_equal(&hash(mechanism, &client_key(mechanism, &salted_password)), &credential.stored_key)
}

/// Turns random bytes into a salt that looks like those of Kafka's tools: a 130-bit number in base 36.
///
/// Real and decoy salts must have the same form, or the form would reveal whether a user exists.
pub fn new_salt(random: [u8; 32]) -> Vec<u8> {
    let mut number = random[..17].to_vec();
    number[0] &= 0b11;
    let mut salt = Vec::new();
    while salt.is_empty() || number.iter().any(|byte| *byte != 0) {
        let remainder = number.iter_mut().fold(0, |remainder, byte| {
            let dividend = remainder << 8 | usize::from(*byte);
            *byte = (dividend / 36) as u8;
            dividend % 36
        });
        salt.insert(0, b"0123456789abcdefghijklmnopqrstuvwxyz"[remainder]);
    }
    salt
}

/// Builds a credential for a user who does not exist. No password matches it.
///
/// The salt depends only on `secret`, the mechanism and the name, so repeated attempts see the same salt, as they would
/// for a real user. The iteration count is the one that most of `users` have.
pub(crate) fn decoy_credential(users: &Users, mechanism: ScramMechanism, secret: &[u8], user: &str) -> ScramCredential {
    let tag = sign(mechanism, secret, user.as_bytes());
    let random = *tag.first_chunk().expect("a SHA-2 tag should have at least 32 bytes");
    let no_key = vec![0; tag.len()];
    ScramCredential {
        salt: new_salt(random),
        iterations: users.usual_iterations(mechanism).unwrap_or(DEFAULT_ITERATIONS),
        stored_key: no_key.clone(),
        server_key: no_key,
    }
}

/// The state of a SCRAM server that has sent its challenge and is waiting for the client's proof.
pub struct ScramServer {
    mechanism: ScramMechanism,
    user: String,
    /// The GS2 header of the client's first message. The client must repeat it in its final message.
    header: String,
    nonce: String,
    /// The client's first message without its GS2 header, followed by the server's reply. The client's proof signs it.
    transcript: String,
}

impl ScramServer {
    /// Handles the client's first message, and returns the server's state and its reply. `lookup` returns the
    /// credential for a user name. For an unknown user, it returns a fake credential that no password matches.
    pub fn start(
        mechanism: ScramMechanism,
        message: &[u8],
        random: &[u8],
        lookup: impl FnOnce(&str) -> ScramCredential,
    ) -> Result<(Self, Vec<u8>), ScramError> {
        let message = str::from_utf8(message).map_err(|_| ScramError::Malformed)?;
        let (authorization_id, bare) =
            message.strip_prefix("n,").and_then(|rest| rest.split_once(',')).ok_or(ScramError::Malformed)?;
        let mut fields = bare.split(',');
        let user = unescape(attribute(fields.next(), "n=")?)?;
        let client_nonce = attribute(fields.next(), "r=")?;
        if !client_nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ScramError::Malformed);
        }

        // With this extension, the name is the id of a delegation token, and must not be looked up as a user.
        if fields.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true")) {
            return Err(ScramError::DelegationToken);
        }

        // Acting as another user is not supported. Ignoring the request would give the client a different identity than
        // it requested.
        if !authorization_id.is_empty() && unescape(attribute(Some(authorization_id), "a=")?)? != user {
            return Err(ScramError::AuthorizationId);
        }

        // An unknown user gets a challenge like any other, so the reply does not reveal who exists. The server's random
        // part of the nonce makes a recorded proof useless in another exchange.
        let credential = lookup(&user);
        let nonce = format!("{client_nonce}{}", to_nonce(random));
        let reply = format!("r={nonce},s={},i={}", STANDARD.encode(&credential.salt), credential.iterations);
        let header = format!("n,{authorization_id},");
        let transcript = format!("{bare},{reply}");
        Ok((Self { mechanism, user, header, nonce, transcript }, reply.into_bytes()))
    }

    /// Returns the name that the client claims. It is not proven until [`Self::finish`] succeeds.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Checks the proof in the client's final message against the user's credential, and returns the reply.
    pub fn finish(&self, message: &[u8], credential: &ScramCredential) -> Result<Vec<u8>, ScramError> {
        let message = str::from_utf8(message).map_err(|_| ScramError::Malformed)?;
        let (without_proof, proof) = message.rsplit_once(",p=").ok_or(ScramError::Malformed)?;

        // The transcript omits the header of the first message. The client repeats it here, where the proof covers it,
        // so that a change to the header is noticed.
        let mut fields = without_proof.split(',');
        if decode(attribute(fields.next(), "c=")?)? != self.header.as_bytes() {
            return Err(ScramError::Malformed);
        }

        // librdkafka before 2.6.1 repeats its own part of the nonce, so only the end is compared, as in Kafka.
        if !attribute(fields.next(), "r=")?.ends_with(&self.nonce) {
            return Err(ScramError::WrongNonce);
        }

        // The proof is the client key XOR a signature of the transcript. Undoing the XOR gives that key, whose hash
        // must be the stored key (RFC 5802, section 3). `xor` ignores surplus bytes, so the length needs its own check.
        let transcript = format!("{},{without_proof}", self.transcript);
        let proof = decode(proof)?;
        let signature = sign(self.mechanism, &credential.stored_key, transcript.as_bytes());
        let stored_key = hash(self.mechanism, &xor(&proof, &signature));
        if proof.len() != signature.len() || !is_equal(&stored_key, &credential.stored_key) {
            return Err(ScramError::WrongProof);
        }
        Ok(server_final(self.mechanism, &credential.server_key, &transcript))
    }
}

/// The client's side of an exchange. Call its methods in order, with the server's replies.
pub struct ScramClient {
    mechanism: ScramMechanism,
    password: Vec<u8>,
    nonce: String,
    /// The client's first message without its GS2 header (`client-first-message-bare` in RFC 5802).
    bare: String,
    /// The final message that the server must send to prove that it knows the user's credential. It is `None` until the
    /// client has computed its own proof.
    expected: Option<Vec<u8>>,
}

impl ScramClient {
    /// Starts an exchange. `random` should have at least 16 random bytes.
    pub fn new(mechanism: ScramMechanism, user: &str, password: impl AsRef<[u8]>, random: &[u8]) -> Self {
        let nonce = to_nonce(random);
        let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        Self { mechanism, password: password.as_ref().to_vec(), nonce, bare, expected: None }
    }

    pub fn first_message(&self) -> Vec<u8> {
        format!("n,,{}", self.bare).into_bytes()
    }

    /// Answers the server's first message with the proof. This is as slow as [`salt_password`].
    pub fn final_message(&mut self, server_first: &[u8]) -> Result<Vec<u8>, ScramError> {
        let server_first = str::from_utf8(server_first).map_err(|_| ScramError::Malformed)?;
        let mut fields = server_first.split(',');
        let nonce = attribute(fields.next(), "r=")?;
        let salt = decode(attribute(fields.next(), "s=")?)?;
        let iterations = attribute(fields.next(), "i=")?.parse().map_err(|_| ScramError::Malformed)?;

        // Without this client's nonce, an impostor could replay the messages of an earlier exchange.
        if !nonce.starts_with(&self.nonce) {
            return Err(ScramError::WrongNonce);
        }

        // The server has proved nothing yet. With a low count, it could cheaply guess the password from the proof. With
        // a high one, it could keep this client busy for a very long time.
        if !(DEFAULT_ITERATIONS..=MAX_ITERATIONS).contains(&iterations) {
            return Err(ScramError::Iterations);
        }

        let mechanism = self.mechanism;
        let salted_password = salt_password(mechanism, &self.password, &salt, iterations);
        let credential = credential(mechanism, &salted_password, &salt, iterations);
        let without_proof = format!("c=biws,r={nonce}"); // `biws` is the header `n,,` in Base64
        let transcript = format!("{},{server_first},{without_proof}", self.bare);
        let signature = sign(mechanism, &credential.stored_key, transcript.as_bytes());
        let proof = xor(&client_key(mechanism, &salted_password), &signature);
        self.expected = Some(server_final(mechanism, &credential.server_key, &transcript));
        Ok(format!("{without_proof},p={}", STANDARD.encode(proof)).into_bytes())
    }

    /// Checks the server's final message, which proves that the server knows the user's credential.
    pub fn verify(&self, server_final: &[u8]) -> Result<(), ScramError> {
        let signature = server_final.split(|byte| *byte == b',').next().unwrap_or_default();
        let is_genuine = self.expected.as_ref().is_some_and(|expected| is_equal(expected, signature));
        if is_genuine { Ok(()) } else { Err(ScramError::WrongSignature) }
    }
}

fn server_final(mechanism: ScramMechanism, server_key: &[u8], transcript: &str) -> Vec<u8> {
    format!("v={}", STANDARD.encode(sign(mechanism, server_key, transcript.as_bytes()))).into_bytes()
}

/// Returns the value of a field that must start with `prefix` and must not be empty.
fn attribute<'a>(field: Option<&'a str>, prefix: &str) -> Result<&'a str, ScramError> {
    field.and_then(|field| field.strip_prefix(prefix)).filter(|value| !value.is_empty()).ok_or(ScramError::Malformed)
}

/// Decodes a name, in which `=2C` stands for a comma and `=3D` for an equals sign.
pub(super) fn unescape(name: &str) -> Result<String, ScramError> {
    let is_valid = name.split('=').skip(1).all(|rest| rest.starts_with("2C") || rest.starts_with("3D"));
    if !is_valid || name.contains('\0') {
        return Err(ScramError::Malformed);
    }
    Ok(name.replace("=2C", ",").replace("=3D", "="))
}

fn to_nonce(random: &[u8]) -> String {
    random.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn decode(text: &str) -> Result<Vec<u8>, ScramError> {
    STANDARD.decode(text).map_err(|_| ScramError::Malformed)
}

fn client_key(mechanism: ScramMechanism, salted_password: &[u8]) -> Vec<u8> {
    sign(mechanism, salted_password, b"Client Key")
}

fn hmac_algorithm(mechanism: ScramMechanism) -> hmac::Algorithm {
    match mechanism {
        ScramMechanism::Sha256 => hmac::HMAC_SHA256,
        ScramMechanism::Sha512 => hmac::HMAC_SHA512,
    }
}

fn sign(mechanism: ScramMechanism, key: &[u8], message: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac_algorithm(mechanism), key), message).as_ref().to_vec()
}

fn hash(mechanism: ScramMechanism, message: &[u8]) -> Vec<u8> {
    digest::digest(hmac_algorithm(mechanism).digest_algorithm(), message).as_ref().to_vec()
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}

/// Returns whether two byte strings are equal, comparing them in constant time.
pub(crate) fn is_equal(left: &[u8], right: &[u8]) -> bool {
    verify_slices_are_equal(left, right).is_ok()
}
